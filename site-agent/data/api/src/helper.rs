//! A driver's requests to its root helper, which checks each of them against the `Profile`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Error, Result, anyhow};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{AccessFlags, Pid, access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::tools::blocking;

#[derive(Debug, Serialize, Deserialize)]
pub enum HelperRequest {
    /// Lists the server's processes in a data directory.
    FindServer {
        directory: PathBuf,
        first_match_only: bool,
    },
    /// Answers true if the server has a process, but no listening socket.
    CheckListeners,
    /// Fails unless the profile's restart barrier is in place.
    VerifyRestartBarrier,
    DisconnectClients {
        max_count: usize,
    },
    ReadSecret(PathBuf),
    ChangeFile(FileChange),
    ReconcileUnit {
        is_config_safe: bool,
    },
    /// Starts the unit, and answers false if the machine has no usable one.
    StartUnit,
    /// Starts `/bin/sh` with these arguments, as the store's user and in the server's cgroup.
    StartProgram(Vec<String>),
    CreateRuntimeDir,
}

/// A change of a directory entry. Root makes it only in a folder that root alone controls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum FileChange {
    /// Creates a directory of the store's user with this mode, unless it exists.
    CreateDir(PathBuf, u32),
    /// Creates an empty file of the store's user with this mode, unless it exists.
    CreateFile(PathBuf, u32),
    Rename(PathBuf, PathBuf),
    /// Removes a file or a whole tree, if it exists.
    Remove(PathBuf),
}

impl FileChange {
    /// Makes the change with this process's rights, and returns true if it has created something.
    ///
    /// # Errors
    ///
    /// Fails if a system call does.
    pub fn apply(&self) -> std::io::Result<bool> {
        use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
        match self {
            Self::CreateDir(path, _) | Self::CreateFile(path, _)
                if path.symlink_metadata().is_ok() =>
            {
                Ok(false)
            }
            Self::CreateDir(path, mode) => {
                fs::DirBuilder::new().mode(mode & 0o775).create(path).map(|()| true)
            }
            Self::CreateFile(path, mode) => {
                let mut options = fs::File::options();
                options.write(true).create_new(true).mode(mode & 0o664).open(path).map(|_| true)
            }
            Self::Rename(from, to) => tierce_sys::fs::rename_durably(from, to).map(|()| false),
            Self::Remove(path) => match path.symlink_metadata() {
                Ok(entry) if entry.is_dir() => fs::remove_dir_all(path).map(|()| false),
                Ok(_) => fs::remove_file(path).map(|()| false),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
                Err(error) => Err(error),
            },
        }
    }

    pub fn paths(&self) -> Vec<&Path> {
        match self {
            Self::CreateDir(path, _) | Self::CreateFile(path, _) | Self::Remove(path) => vec![path],
            Self::Rename(from, to) => vec![from, to],
        }
    }
}

/// The connection to the root helper. Clones share it.
#[derive(Clone, Debug)]
pub struct HelperClient {
    stream: Arc<Mutex<BufReader<UnixStream>>>,
    unit_warning: Arc<Mutex<Option<String>>>,
}

impl HelperClient {
    pub fn new(helper: UnixStream) -> Self {
        Self { stream: Arc::new(Mutex::new(BufReader::new(helper))), unit_warning: Arc::default() }
    }

    /// A thread makes the exchange, so that a cancelled call still consumes its reply.
    async fn call<T: DeserializeOwned>(&self, request: HelperRequest) -> Result<T> {
        let helper = Arc::clone(&self.stream);
        let reply = blocking(move || {
            let mut helper = helper.lock().unwrap_or_else(PoisonError::into_inner);
            helper.get_mut().write_all((serde_json::to_string(&request)? + "\n").as_bytes())?;
            let mut reply = String::new();
            helper.read_line(&mut reply)?;
            Ok(reply)
        });
        let reply: Result<T, String> =
            serde_json::from_str(&reply.await?).context("the driver's helper has ended")?;
        reply.map_err(Error::msg)
    }

    /// Lists all processes of the server in `directory`, whoever has started them.
    ///
    /// # Errors
    ///
    /// Fails if `/proc` cannot be read.
    pub async fn server_pids(&self, directory: &Path) -> Result<Vec<i32>> {
        self.call(HelperRequest::FindServer {
            directory: directory.into(),
            first_match_only: false,
        })
        .await
    }

    /// Unlike `server_pids`, this does not search `/proc` while a known process lives.
    ///
    /// # Errors
    ///
    /// Fails if `/proc` cannot be read.
    pub async fn is_running(&self, directory: &Path) -> Result<bool> {
        let request =
            HelperRequest::FindServer { directory: directory.into(), first_match_only: true };
        Ok(!self.call::<Vec<i32>>(request).await?.is_empty())
    }

    /// Returns true only if the server surely runs, and surely admits no client.
    pub async fn runs_without_listener(&self) -> bool {
        self.call(HelperRequest::CheckListeners).await.unwrap_or(false)
    }

    /// Works even if the store's user has lost its access to the data directory.
    ///
    /// # Errors
    ///
    /// Fails if the server could restart as a primary, or if the profile has no restart barrier.
    pub async fn verify_restart_barrier(&self) -> Result<()> {
        self.call(HelperRequest::VerifyRestartBarrier).await
    }

    /// Ends the TCP connections that were the last to fill the server, without its cooperation.
    ///
    /// # Errors
    ///
    /// Fails if the helper may not trace the server.
    pub async fn disconnect_clients(&self, max_count: usize) -> Result<()> {
        self.call(HelperRequest::DisconnectClients { max_count }).await
    }

    /// Signals all processes of the server, as the store's user.
    ///
    /// # Errors
    ///
    /// Fails if one of them belongs to another user.
    pub async fn signal_server(&self, directory: &Path, signal: Signal) -> Result<()> {
        let pids = self.server_pids(directory).await?;
        pids.into_iter().try_for_each(|pid| match kill(Pid::from_raw(pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(_) => Err(anyhow!("process {pid} of the server belongs to another user")),
        })
    }

    /// Reads a file as root if the profile lists it and root alone controls its path. Otherwise the
    /// store's user reads it.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read.
    pub async fn read_secret(&self, path: &Path) -> Result<String> {
        match self.call(HelperRequest::ReadSecret(path.into())).await? {
            Some(secret) => Ok(secret),
            None => fs::read_to_string(path).with_context(|| path.display().to_string()),
        }
    }

    /// Has root make the change if it may, and otherwise makes it as the store's user.
    ///
    /// # Errors
    ///
    /// Fails if the change does.
    pub async fn change_file(&self, change: FileChange) -> Result<()> {
        let path = change.paths()[0].display().to_string();
        let request = HelperRequest::ChangeFile(change.clone());
        if !self.call::<bool>(request).await.context(path.clone())? {
            blocking(move || Ok(change.apply()?)).await.context(path)?;
        }
        Ok(())
    }

    /// Keeps the profile's unit from starting a writable server, also before the agent runs (D3).
    /// `is_config_safe` is true if the server's own files start it as a standby.
    pub async fn reconcile_unit(&self, is_config_safe: bool) {
        let result = self.call::<()>(HelperRequest::ReconcileUnit { is_config_safe }).await;
        *self.unit_warning.lock().unwrap_or_else(PoisonError::into_inner) =
            result.err().map(|error| error.to_string());
    }

    /// Says that the last `reconcile_unit` has blocked the unit, or why it has failed.
    pub fn unit_warning(&self) -> Option<String> {
        self.unit_warning.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Starts the profile's unit (O6). Without one, it starts `command` in the server's cgroup, and
    /// appends its output to `log`. On return the server has a process, unless it has failed.
    ///
    /// `command` must be the server itself, in the foreground.
    ///
    /// # Errors
    ///
    /// Fails if systemd refuses, or the log cannot be written.
    pub async fn start_server(&self, command: Command, log: &Path) -> Result<()> {
        if self.call(HelperRequest::StartUnit).await? {
            return Ok(());
        }
        self.change_file(FileChange::CreateFile(log.into(), 0o640)).await?;
        access(log, AccessFlags::W_OK).with_context(|| log.display().to_string())?;
        // The shell opens the log, so that root follows no link of the store's user.
        let script = r#"exec >>"$0" 2>&1; cd "$1" && shift && exec env "$@""#;
        let directory = command.get_current_dir().unwrap_or(Path::new("/"));
        let mut arguments = vec!["-c".to_owned(), script.to_owned()];
        arguments.extend([log, directory].map(|path| path.display().to_string()));
        arguments.extend(
            command.get_envs().filter_map(|(name, value)| {
                Some(format!("{}={}", name.display(), value?.display()))
            }),
        );
        let words = [command.get_program()].into_iter().chain(command.get_args());
        arguments.extend(words.map(|word| word.display().to_string()));
        self.call(HelperRequest::StartProgram(arguments)).await
    }

    /// Returns a folder of the store's user that has a stable path, and is empty after a reboot.
    ///
    /// # Errors
    ///
    /// Fails if the folder cannot be created.
    pub async fn runtime_dir(&self) -> Result<PathBuf> {
        self.call(HelperRequest::CreateRuntimeDir).await
    }
}
