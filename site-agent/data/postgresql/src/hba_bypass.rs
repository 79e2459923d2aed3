//! Lets the driver log in although `pg_hba.conf` no longer admits it.
//!
//! Without a session, Tierce can neither promote a server nor drop its lost standby. A lasting rule
//! would lock out those who log in to the same role with a password. So a copy of the file with one
//! more rule stands in for it during one login. The driver's user owns the server's files anyway.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_driver_api::tools::{run, sibling, wait_until, write_file};
use tierce_driver_api::{Context as _, Result, ensure};
use tierce_sys::fs::{AtomicWrite, sync_dir};

const RULE_COMMENT: &str = " # Tierce adds this line for one login\n";
/// For the turn of another login, and then for the server's reload.
const WAIT_LIMIT: Duration = Duration::from_secs(2);
/// Each attempt reloads the server twice, and a role without `LOGIN` fails them all.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The server refuses the driver's user, or asks it for a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AccessDenied(pub(crate) String);

#[derive(Debug, Default)]
struct BypassState {
    failed_at: Option<Instant>,
    has_checked_leftover: bool,
}

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct HbaBypass(Arc<Mutex<BypassState>>);

impl HbaBypass {
    fn state(&self) -> MutexGuard<'_, BypassState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Repeats `log_in` while a rule admits `user`. Returns `None` if that does not help.
    pub(crate) async fn log_in<T>(
        &self,
        directory: &Path,
        postmaster: Pid,
        user: &str,
        log_in: impl AsyncFn() -> Result<T>,
    ) -> Option<Result<T>> {
        if self.state().failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return None;
        }
        let mut outcome = None;
        if let Ok(path) = find_hba_file(directory).await
            && let Ok(_rule) = TemporaryRule::add(path, postmaster, user).await
        {
            let is_answered = async || {
                outcome = Some(log_in().await)
                    .filter(|result| !result.as_ref().is_err_and(|e| e.is::<AccessDenied>()));
                Ok(outcome.is_some())
            };
            let _ = wait_until(WAIT_LIMIT, is_answered).await; // `outcome` has the result
        }
        self.state().failed_at = outcome.is_none().then(Instant::now);
        outcome
    }

    /// Removes a rule that a killed driver has left. It calls `hba_file` until it has looked once.
    pub(crate) async fn remove_leftover(
        &self,
        postmaster: Pid,
        hba_file: impl AsyncFnOnce() -> Result<PathBuf>,
    ) -> Result<()> {
        if !self.state().has_checked_leftover {
            let path = hba_file().await?.canonicalize()?;
            if spare_path(&path).try_exists()? {
                drop(TemporaryRule::lock(path, postmaster).await?);
            }
            self.state().has_checked_leftover = true;
        }
        Ok(())
    }
}

/// Asks a second `postgres` with the running one's options, which may name any file.
async fn find_hba_file(directory: &Path) -> Result<PathBuf> {
    let options = fs::read(directory.join("postmaster.opts"))?;
    let mut parts = options.trim_ascii_end().split(|byte| *byte == b'"');
    let program = parts.next().unwrap_or_default().trim_ascii_end();
    let mut command = Command::new(OsStr::from_bytes(program));
    command.args(parts.step_by(2).map(OsStr::from_bytes)).args(["-C", "hba_file"]);
    let path = run(command.env("PGDATA", directory)).await?;
    Ok(Path::new(path.trim_end()).canonicalize()?)
}

/// Holds the file that is not in force.
fn spare_path(path: &Path) -> PathBuf {
    sibling(path, "tierce-spare")
}

/// The original keeps its owner and mode, and a crash leaves one of the two in force.
fn exchange_with_spare(path: &Path) -> Result<()> {
    Ok(renameat2(AT_FDCWD, path, AT_FDCWD, &spare_path(path), RenameFlags::RENAME_EXCHANGE)?)
}

/// Keeps an edit that somebody has made since the rule was added.
fn restore(path: &Path) -> Result<()> {
    let (current, spare) = (fs::read(path)?, spare_path(path));
    let lines = current.split_inclusive(|byte| *byte == b'\n');
    let kept: Vec<u8> =
        lines.filter(|line| !line.ends_with(RULE_COMMENT.as_bytes())).flatten().copied().collect();
    if kept != current {
        if fs::read(&spare).is_ok_and(|original| original == kept) {
            exchange_with_spare(path)?;
        } else {
            AtomicWrite::durable().keep_permissions().write(path, kept)?;
        }
    }
    if spare.try_exists()? {
        sync_dir(path.parent().unwrap_or(path))?;
        fs::remove_file(spare)?;
    }
    Ok(())
}

/// Restores the file when it is dropped, so also if the login is cancelled.
struct TemporaryRule {
    path: PathBuf,
    postmaster: Pid,
    /// The driver has several processes.
    _folder_lock: File,
}

impl TemporaryRule {
    async fn lock(path: PathBuf, postmaster: Pid) -> Result<Self> {
        let folder = File::open(path.parent().context("hba_file names no file")?)?;
        let is_locked = wait_until(WAIT_LIMIT, async || Ok(folder.try_lock().is_ok())).await?;
        ensure!(is_locked, "another login does not end");
        Ok(Self { path, postmaster, _folder_lock: folder })
    }

    async fn add(path: PathBuf, postmaster: Pid, user: &str) -> Result<Self> {
        let rule = Self::lock(path, postmaster).await?;
        restore(&rule.path)?;
        let line = format!("local all \"{user}\" peer{RULE_COMMENT}");
        let content = [line.into_bytes(), fs::read(&rule.path)?].concat();
        write_file(&spare_path(&rule.path), content).await?;
        exchange_with_spare(&rule.path)?;
        kill(postmaster, Signal::SIGHUP)?;
        Ok(rule)
    }
}

impl Drop for TemporaryRule {
    fn drop(&mut self) {
        // After a failure, the rule's comment explains it, and the next driver removes it.
        let _ = restore(&self.path);
        let _ = kill(self.postmaster, Signal::SIGHUP); // the server may have ended
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const ORIGINAL: &str = "local all all scram-sha-256";

    #[tokio::test]
    async fn file_is_restored_and_keeps_a_concurrent_edit() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pg_hba.conf");
        fs::write(&path, ORIGINAL).unwrap();
        let inode = path.metadata().unwrap().ino();
        let add_rule = || TemporaryRule::add(path.clone(), Pid::this(), "postgres");
        let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());

        let rule = add_rule().await.unwrap();
        assert!(fs::read_to_string(&path).unwrap().starts_with("local all \"postgres\" peer #"));
        drop(rule);
        assert_eq!(fs::read_to_string(&path).unwrap(), ORIGINAL);
        assert_eq!(path.metadata().unwrap().ino(), inode);

        let rule = add_rule().await.unwrap();
        fs::write(&path, fs::read_to_string(&path).unwrap() + " # edited").unwrap();
        drop(rule);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{ORIGINAL} # edited"));
        assert!(!spare_path(&path).exists());
    }

    #[tokio::test]
    async fn rule_of_a_killed_driver_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pg_hba.conf");
        fs::write(&path, format!("local all postgres peer{RULE_COMMENT}{ORIGINAL}")).unwrap();
        fs::write(spare_path(&path), ORIGINAL).unwrap();
        let _hangups = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup());
        HbaBypass::default().remove_leftover(Pid::this(), async || Ok(path.clone())).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), ORIGINAL);
        assert!(!spare_path(&path).exists());
    }
}
