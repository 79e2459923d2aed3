//! Blocks the boot until the root file system may be mounted, and prints on the console why the
//! boot is waiting.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use super::{
    BootStateFile, EarlyStartError, KEEPER_FILE_LIST_PATH, STATE_FILE_POLL_INTERVAL, boot_identity,
    early_config_path, is_root_mount_allowed, keeper,
};
use tierce_config::Config;

/// The status is repeated, because an operator may connect to the console later.
const STATUS_REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// Returns `Ok` only when this site holds the ticket and the guard watches it.
pub(crate) fn wait_for_root_ticket(timeout: Option<Duration>) -> Result<(), EarlyStartError> {
    if !Path::new(KEEPER_FILE_LIST_PATH).exists() {
        return Err(EarlyStartError::NoInitramfs);
    }
    let config = Config::load(&early_config_path()).map_err(Box::new)?;
    let (Some(ticket), Some(identity)) = (config.root_ticket(), boot_identity(&config)) else {
        return Err(EarlyStartError::NoRootTicket(early_config_path()));
    };
    let (site, ticket) = (config.site.clone(), ticket.name.clone());
    let mut keeper =
        start_keeper(&identity).map_err(|e| EarlyStartError::Io("the keeper did not start", e))?;
    let started_at = Instant::now();
    let (mut last_status, mut printed_at) = (String::new(), started_at);
    while !BootStateFile::MountAllowed.exists() {
        if keeper.as_mut().is_some_and(|keeper| !matches!(keeper.try_wait(), Ok(None))) {
            return Err(EarlyStartError::KeeperExited(keeper::read_keeper_log_tail()));
        }
        if timeout.is_some_and(|timeout| started_at.elapsed() >= timeout) {
            return Err(EarlyStartError::Timeout { site, ticket, reason: last_status });
        }
        let status = BootStateFile::BootStatus.read();
        if !status.is_empty()
            && (status != last_status || printed_at.elapsed() >= STATUS_REPEAT_INTERVAL)
        {
            println!("tierce: {site} waits for ticket {ticket}: {status}");
            (last_status, printed_at) = (status, Instant::now());
        }
        std::thread::sleep(STATE_FILE_POLL_INTERVAL);
    }
    if BootStateFile::RebootRequested.exists() {
        return Err(EarlyStartError::MustReboot { site, ticket });
    }
    // Drop the page cache, because the previous holder may have changed blocks of the shared disk
    // that this machine read while it waited.
    fs::write("/proc/sys/vm/drop_caches", "1")
        .map_err(|e| EarlyStartError::Io("dropping caches", e))?;
    println!("tierce: {site} holds ticket {ticket}: root may be mounted");
    Ok(())
}

/// Returns `None` if an earlier call has started the keeper.
#[expect(clippy::disallowed_methods, reason = "starts a daemon")]
fn start_keeper(identity: &str) -> io::Result<Option<Child>> {
    if !Path::new(BootStateFile::DIR).exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(BootStateFile::DIR)?;
        BootStateFile::MountPending.open_or_create()?;
    }
    if is_root_mount_allowed() || BootStateFile::KeeperLock.try_lock().is_none() {
        return Ok(None);
    }
    fs::write(BootStateFile::BootIdentity.path(), identity)?;
    super::write_boot_status("the agent starts");
    keeper::agent_command("@tierce-keeper")?.arg("early-keeper").spawn().map(Some)
}
