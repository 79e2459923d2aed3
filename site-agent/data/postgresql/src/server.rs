//! The files, programs and processes of one data directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use tierce_driver_api::tools::{Account, blocking, run, sibling, write_file};
use tierce_driver_api::{Context as _, HelperClient, Profile, Result, StoreSpec};

use crate::conf_file::{self, AUTO_CONF};
use crate::control::{ControlData, LockFile, PostmasterStatus};
use crate::hba_bypass::HbaBypass;
use crate::lsn::history_file;
use crate::session::{ConnectionRefused, Session, SessionKind};

const MIN_VERSION: u32 = 15;

/// `synchronous_standby_names` at a standby. After a promotion by hand, no commit is acknowledged.
pub const NO_TICKET: &str = "FIRST 1 (\"no-ticket\")";
/// A history file with this text only keeps PostgreSQL from choosing its number.
pub(crate) const PLACEHOLDER: &str = "reserved by tierce";
/// A server does not start without its `hba_file`, and names the path in its error.
pub(crate) const MISSING_HBA_FILE: &str = "/dev/null/only Tierce may start this server now";

#[derive(Clone, Debug)]
pub struct LocalServer {
    pub directory: PathBuf,
    /// The usual place of `directory`. The files beside it are named after it.
    pub home: PathBuf,
    pub user: String,
    pub helper: HelperClient,
    pub(crate) hba_bypass: HbaBypass,
    programs: Option<PathBuf>,
}

#[expect(clippy::missing_errors_doc, reason = "each passes on the error of a file or the server")]
impl LocalServer {
    /// Returns a profile without a unit.
    pub fn profile(spec: &StoreSpec) -> Result<Profile> {
        let directory: PathBuf = spec
            .param("directory")
            .filter(|directory| directory.starts_with('/'))
            .map(|directory| Path::new(directory).components().collect())
            .context("params.directory must be the absolute path of the data directory")?;
        Ok(Profile {
            user: spec.param("user").unwrap_or("postgres").to_owned(),
            extra_storage: vec![directory.join("pg_wal")],
            tablespace_links: Some(directory.join("pg_tblspc")),
            directory,
            process_names: &["postgres", "postmaster"],
            directory_option: "-D ",
            stop_signal: Some(nix::sys::signal::Signal::SIGINT),
            ..Profile::default()
        })
    }

    pub fn new(spec: &StoreSpec, helper: HelperClient) -> Result<Self> {
        let Profile { directory, user, .. } = Self::profile(spec)?;
        let (user, programs) = (Account::resolve(&user)?.name, spec.param("programs"));
        let programs = programs.map(PathBuf::from);
        let hba_bypass = HbaBypass::default();
        Ok(Self { home: directory.clone(), directory, user, helper, hba_bypass, programs })
    }

    /// The same server with its data in another place.
    #[must_use]
    pub fn at(&self, directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), ..self.clone() }
    }

    /// Returns `HOME.SUFFIX`.
    pub fn beside(&self, suffix: &str) -> PathBuf {
        sibling(&self.home, suffix)
    }

    /// The major version of the data, or else the one in the directory's name.
    pub fn version(&self) -> Option<u32> {
        let parent = || self.home.parent()?.file_name()?.to_str()?.parse().ok();
        self.data_version().or_else(parent)
    }

    /// After a crash in an exclusive backup, an older server never opens as a standby (0099).
    pub fn find_version_problem(&self) -> Option<String> {
        (self.version()? < MIN_VERSION)
            .then(|| format!("Tierce needs PostgreSQL {MIN_VERSION} or later"))
    }

    pub(crate) fn data_version(&self) -> Option<u32> {
        fs::read_to_string(self.directory.join("PG_VERSION")).ok()?.trim().parse().ok()
    }

    /// The timeline of the base backup from which the copy was made. A rewind's label has none.
    pub(crate) fn backup_timeline(&self) -> Option<u32> {
        let label = fs::read_to_string(self.directory.join("backup_label.old")).ok()?;
        label.lines().find_map(|line| line.strip_prefix("START TIMELINE: "))?.parse().ok()
    }

    /// One of PostgreSQL's programs, in the version of the data and with English messages.
    pub fn command(&self, program: &str) -> Command {
        let packaged =
            self.version().into_iter().chain((MIN_VERSION..40).rev()).flat_map(|version| {
                [format!("/usr/lib/postgresql/{version}/bin"), format!("/usr/pgsql-{version}/bin")]
            });
        let folders = self.programs.iter().cloned().chain(packaged.map(PathBuf::from));
        let path = folders.map(|folder| folder.join(program)).find(|path| path.exists());
        let mut command = Command::new(path.unwrap_or_else(|| program.into()));
        command.env("LC_MESSAGES", "C").env_remove("LC_ALL").env_remove("LANGUAGE");
        command
    }

    /// Does not wait for the effect of `action`.
    pub(crate) async fn pg_ctl(&self, action: &str) -> Result<()> {
        let mut command = self.command("pg_ctl");
        run(command.args([action, "--no-wait", "-D"]).arg(&self.directory)).await.map(drop)
    }

    pub async fn control_data(&self) -> Result<ControlData> {
        run(self.command("pg_controldata").arg(&self.directory)).await?.parse()
    }

    pub fn lock_file(&self) -> Option<LockFile> {
        LockFile::parse(&fs::read_to_string(self.directory.join("postmaster.pid")).ok()?)
    }

    pub async fn is_running(&self) -> Result<bool> {
        self.helper.is_running(&self.directory).await
    }

    /// Removes `postmaster.pid` if `is_stale` accepts its content. Returns false if a server runs.
    pub async fn remove_lock_file_if_stopped(
        &self,
        is_stale: impl FnOnce(&[u8]) -> bool,
    ) -> Result<bool> {
        let path = self.directory.join("postmaster.pid");
        let content = fs::read(&path).ok();
        if self.is_running().await? {
            return Ok(false);
        }
        // A changed file belongs to a server that somebody else is starting.
        if content.as_deref().is_some_and(is_stale) && content == fs::read(&path).ok() {
            remove_file(&path).await?;
        }
        Ok(true)
    }

    /// Returns true if the postmaster shuts down, is stopped by a signal, or waits for a disk. A
    /// login would tell that too, but it starts a process.
    pub(crate) fn is_postmaster_blocked(&self) -> bool {
        self.lock_file().is_some_and(|lock| {
            read_process_field(lock.pid, "State:").is_some_and(|state| {
                lock.status == PostmasterStatus::Stopping || matches!(state, 'T' | 't' | 'D')
            })
        })
    }

    /// Logs in as a WAL sender if `max_connections` is used up.
    pub async fn connect(&self) -> Result<Session> {
        match self.connect_as(SessionKind::Ordinary).await {
            Err(error) if error.is::<ConnectionRefused>() => {
                self.connect_as(SessionKind::WalSender).await
            }
            result => result,
        }
    }

    pub(crate) async fn connect_as(&self, kind: SessionKind) -> Result<Session> {
        crate::maintenance_db::connect(|name| Session::connect_to_database(self, kind, name)).await
    }

    /// The timeline that the running server writes or replays.
    pub async fn timeline(&self) -> Result<u32> {
        self.connect_as(SessionKind::WalSender).await?.timeline().await
    }

    pub fn is_marked_standby(&self) -> bool {
        self.directory.join("standby.signal").exists()
    }

    /// PostgreSQL reads `standby.signal` only when it starts. So a primary can have the file, and
    /// then returns as a standby after any crash or reboot, whoever starts it (D3).
    pub async fn mark_standby(&self) -> Result<()> {
        let directory = self.directory.clone();
        blocking(move || {
            fs::File::options().append(true).create(true).open(directory.join("standby.signal"))?;
            Ok(tierce_sys::fs::sync_dir(&directory)?)
        })
        .await
        .context("cannot create standby.signal")
    }

    /// Removes `standby.signal` from a stopped server. Until `unblock_start`, it starts only in
    /// single-user mode or with an `hba_file` on its command line, so a crash yields no primary.
    pub(crate) async fn block_start(&self) -> Result<()> {
        let line = conf_file::format_line("hba_file", MISSING_HBA_FILE);
        conf_file::edit(&self.directory.join(AUTO_CONF), |text| {
            [conf_file::without(text, |_, old| old == line).as_slice(), line.as_bytes()].concat()
        })
        .await?;
        remove_file(&self.directory.join("standby.signal")).await
    }

    /// Lets a stopped server start, as a standby.
    pub async fn unblock_start(&self) -> Result<()> {
        self.mark_standby().await?;
        remove_file(&self.directory.join("recovery.signal")).await?;
        let is_block = |_: &str, line: &str| line.contains(MISSING_HBA_FILE);
        let file = self.directory.join(AUTO_CONF);
        conf_file::edit(&file, |text| conf_file::without(text, is_block)).await.map(drop)
    }

    /// Sets [`NO_TICKET`] for a server that does not run.
    pub async fn forbid_commits(&self) -> Result<()> {
        self.write_synchronous_names(NO_TICKET).await
    }

    pub(crate) async fn write_synchronous_names(&self, names: &str) -> Result<()> {
        let name = "synchronous_standby_names";
        conf_file::edit(&self.directory.join(AUTO_CONF), |text| {
            let kept = conf_file::without(text, |setting, _| setting == name);
            [kept, conf_file::format_line(name, names).into_bytes()].concat()
        })
        .await
        .map(drop)
    }

    /// PostgreSQL takes the first free number for its new timeline, so this occupies those between
    /// `current` and `wanted`.
    pub async fn reserve_timelines(&self, current: u32, wanted: u32) -> Result<()> {
        for timeline in current.saturating_add(1)..wanted {
            let file = self.directory.join("pg_wal").join(history_file(timeline));
            if !file.exists() {
                write_file(&file, placeholder_history(current)).await?;
            }
        }
        Ok(())
    }

    /// A promotion that did not finish leaves placeholders, which PostgreSQL would try to follow.
    pub async fn remove_placeholders(&self) -> Result<()> {
        let wal_dir = self.directory.join("pg_wal");
        for timeline in list_stems(&wal_dir, ".history")?.iter().rev() {
            let file = wal_dir.join(format!("{timeline}.history"));
            if !fs::read_to_string(&file).is_ok_and(|text| text.contains(PLACEHOLDER)) {
                break;
            }
            remove_file(&file).await?;
        }
        Ok(())
    }
}

/// Returns the first word after `label` in `/proc/PID/status`, as proc_pid_status(5) defines it.
pub(crate) fn read_process_field<T: FromStr>(pid: i32, label: &str) -> Option<T> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(label))?;
    value.split_whitespace().next()?.parse().ok()
}

/// Returns the title that PostgreSQL has given a process, without its padding.
pub(crate) fn read_process_title(pid: i32) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    Some(String::from_utf8_lossy(&bytes).trim_end_matches(['\0', ' ']).to_owned())
}

pub(crate) fn placeholder_history(parent: u32) -> String {
    format!("{parent}\t0/0\t{PLACEHOLDER}\n")
}

/// Lists the names that end with `suffix`, without it and in order. A missing folder has none.
pub(crate) fn list_stems(folder: &Path, suffix: &str) -> Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| folder.display().to_string())?,
    };
    let mut stems = Vec::new();
    for entry in entries {
        stems.extend(entry?.file_name().to_string_lossy().strip_suffix(suffix).map(str::to_owned));
    }
    stems.sort();
    Ok(stems)
}

/// A missing file is no error.
pub(crate) async fn remove_file(path: &Path) -> Result<()> {
    match tokio::fs::remove_file(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| path.display().to_string()),
    }
}

pub(crate) fn available_bytes(path: &Path) -> Result<u64> {
    let volume = nix::sys::statvfs::statvfs(path)?;
    Ok(volume.blocks_available().saturating_mul(volume.fragment_size()))
}
