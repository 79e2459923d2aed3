//! Early start: a machine mounts its root file system only with a ticket
//! (docs/how-to/early-start.md).
//!
//! - `wait` runs in the initramfs. It starts the keeper, and returns when root may be mounted.
//! - `keeper` runs until power-off. It starts the guard once. It also runs the *early agent*, the
//!   agent from the initramfs, whenever the regular agent from the real root file system is not
//!   running.
//! - This module has the state that these processes share: a few files on a tmpfs.

mod keeper;
mod wait;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};
use tierce_config::{Config, INITRAMFS_DATA_DIR};

pub(crate) use keeper::run_keeper;
pub(crate) use wait::wait_for_root_ticket;

/// Lists the programs and libraries that the keeper needs, one path per line. The list exists only
/// in an initramfs.
const KEEPER_FILE_LIST_PATH: &str = "/etc/tierce-early.files";
const STATE_FILE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The regular agent waits this long for the early agent, which came from the initramfs, to exit.
const EARLY_AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum EarlyStartError {
    #[error("this command runs only in an initramfs: docs/how-to/early-start.md")]
    NoInitramfs,
    #[error(transparent)]
    Config(#[from] Box<tierce_config::ConfigError>),
    #[error("{0} has no ticket with `root = true`")]
    NoRootTicket(PathBuf),
    #[error("ticket {0} has `root = true`, but the initramfs did not wait for it")]
    BootedWithoutTicket(String),
    #[error("this machine booted with {booted}; the file has {configured}")]
    IdentityChanged { booted: String, configured: String },
    #[error("another agent runs on this machine, and did not exit")]
    AgentStillRunning,
    #[error("a keeper is already running, or this is not an initramfs")]
    KeeperAlreadyRunning,
    #[error("the keeper has ended:\n{0}")]
    KeeperExited(String),
    #[error("the guard has ended")]
    GuardExited,
    #[error("{site} did not get ticket {ticket} in time: {reason}")]
    Timeout { site: String, ticket: String, reason: String },
    #[error("{site} must give ticket {ticket} up; reboot this machine")]
    MustReboot { site: String, ticket: String },
    #[error("{0}: {1}")]
    Io(&'static str, io::Error),
}

/// A file on tmpfs through which the waiting boot process, the keeper and the agents share state.
#[derive(Clone, Copy)]
enum BootStateFile {
    /// Exists until the mount is allowed. Without this file, the agent assumes that root is mounted
    /// and keeps the ticket, so deleting state files can never release the ticket.
    MountPending,
    /// `MountPending` is renamed to this when the agent allows the mount.
    MountAllowed,
    /// The machine must reboot to give the ticket up.
    RebootRequested,
    /// The text that the console shows while the boot waits.
    BootStatus,
    BootIdentity,
    KeeperLock,
    /// Locked by the regular agent while it runs. The keeper runs the early agent only while this
    /// lock is free.
    RegularAgentLock,
    /// The output of the keeper, the guard and the early agent.
    Log,
}

impl BootStateFile {
    const DIR: &str = "/run/tierce/early";

    fn path(self) -> PathBuf {
        Path::new(Self::DIR).join(match self {
            Self::MountPending => "unmounted",
            Self::MountAllowed => "allowed",
            Self::RebootRequested => "reboot",
            Self::BootStatus => "waits",
            Self::BootIdentity => "identity",
            Self::KeeperLock => "keeper.lock",
            Self::RegularAgentLock => "successor.lock",
            Self::Log => "log",
        })
    }

    fn exists(self) -> bool {
        self.path().exists()
    }

    fn read(self) -> String {
        fs::read_to_string(self.path()).unwrap_or_default()
    }

    fn open_or_create(self) -> io::Result<File> {
        File::options().create(true).append(true).open(self.path())
    }

    fn try_lock(self) -> Option<Flock<File>> {
        Flock::lock(self.open_or_create().ok()?, FlockArg::LockExclusiveNonblock).ok()
    }
}

/// Once true, this stays true until the next boot.
pub(crate) fn is_root_mount_allowed() -> bool {
    !BootStateFile::MountPending.exists()
}

/// Lets the initramfs mount the root file system. Call this only once the guard is watching the
/// root ticket's lease.
#[expect(clippy::disallowed_methods, reason = "the name of the file is the state")]
pub(crate) fn allow_root_mount() -> io::Result<()> {
    fs::rename(BootStateFile::MountPending.path(), BootStateFile::MountAllowed.path())
}

/// Asks the keeper to reboot the machine.
pub(crate) fn request_reboot() {
    if let Err(e) = BootStateFile::RebootRequested.open_or_create() {
        tracing::error!("cannot request a reboot: {e}; reboot this machine manually");
    }
}

/// The waiting process in the initramfs prints the status on the console.
pub(crate) fn write_boot_status(status: &str) {
    let _ = fs::write(BootStateFile::BootStatus.path(), status); // informational only
}

/// Describes the settings that all agents of one boot must share. Returns `None` without a root
/// ticket or a data directory.
fn boot_identity(config: &Config) -> Option<String> {
    let (ticket, device) = (&config.root_ticket()?.name, fs::metadata(&config.data).ok()?.dev());
    let (site, guard) = (&config.site, config.guard_socket());
    Some(format!(
        "site {site}, ticket {ticket}, guard {}, data on device {device}",
        guard.display()
    ))
}

/// Returns the path of agent.toml on the machine's own disk, which is readable before the root file
/// system is mounted.
fn early_config_path() -> PathBuf {
    Path::new(INITRAMFS_DATA_DIR).join("agent.toml")
}

/// Checks that the configuration matches this boot, and waits for the early agent (the one from the
/// initramfs) to exit. The keeper restarts the early agent when the returned lock is dropped.
/// Returns `None` if the machine has no root ticket, or if this process is itself the early agent.
pub(crate) fn take_over_from_early_agent(
    config: &Config,
    is_data_dir_unlocked: impl Fn() -> bool,
) -> Result<Option<Flock<File>>, EarlyStartError> {
    let booted = BootStateFile::BootIdentity.read();
    match (booted.is_empty(), config.root_ticket()) {
        (true, None) => return Ok(None),
        (true, Some(ticket)) => {
            return Err(EarlyStartError::BootedWithoutTicket(ticket.name.clone()));
        }
        (false, _) if boot_identity(config).as_ref() == Some(&booted) => {}
        (false, _) => {
            let configured = boot_identity(config).unwrap_or_else(|| "no root ticket".to_owned());
            return Err(EarlyStartError::IdentityChanged { booted, configured });
        }
    }
    if std::env::args_os().next().is_some_and(|name| name == keeper::EARLY_AGENT_PROCESS_NAME) {
        return Ok(None);
    }
    let (started_at, mut lock) = (Instant::now(), None);
    while started_at.elapsed() < EARLY_AGENT_EXIT_TIMEOUT {
        lock = lock.or_else(|| BootStateFile::RegularAgentLock.try_lock());
        if lock.is_some() && is_data_dir_unlocked() {
            return Ok(lock);
        }
        std::thread::sleep(STATE_FILE_POLL_INTERVAL);
    }
    Err(EarlyStartError::AgentStillRunning)
}
