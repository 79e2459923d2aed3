//! Keeps the lease deadline in a file, so that it survives a restart of the agent.
//!
//! A restarted agent leaves running services alone for a while, expecting a command to run them.
//! That grace period must not outlast the previous agent's lease, even on a machine without a
//! guard. The file is written at every renewal and never synced, because it need not survive a
//! reboot. The boot ID in the file shows whether the machine has rebooted.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::backend::AgentRole;

/// The number of digits in `u64::MAX`. With a fixed width, each write fully overwrites the previous
/// one.
const DEADLINE_DIGITS: usize = 20;
const CLEAN_SHUTDOWN_MARKER: &str = "runner.stopped";
/// Short, because a service that somebody has started by hand keeps running for this long.
const GRACE_AFTER_CLEAN_SHUTDOWN: Duration = Duration::from_secs(1);

pub(crate) struct LeaseDeadlineFile {
    file: Option<File>,
    boot_id: String,
}

impl LeaseDeadlineFile {
    /// Also returns the previous agent's last deadline, if that was written during this boot.
    pub(crate) fn open(runtime_dir: &Path) -> (Self, Option<HolderTime>) {
        let path = runtime_dir.join("runner.lease");
        let boot_id = tierce_sys::boot_id().unwrap_or_default();
        let previous_deadline = std::fs::read_to_string(&path).ok().and_then(|text| {
            let (recorded_boot_id, nanos) = text.trim().split_once(' ')?;
            (recorded_boot_id == boot_id && !boot_id.is_empty()).then(|| nanos.parse().ok())?
        });
        let _ = std::fs::create_dir_all(runtime_dir); // the open below reports a failure
        let open = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        if let Err(error) = &open {
            tracing::warn!(path = %path.display(), %error, "cannot save the lease deadline");
        }
        (Self { file: open.ok(), boot_id }, previous_deadline.map(HolderTime::from_nanos))
    }

    pub(crate) fn write_deadline(&self, deadline: HolderTime) {
        if let Some(file) = &self.file {
            let line = format!(
                "{} {:0width$}\n",
                self.boot_id,
                deadline.as_nanos(),
                width = DEADLINE_DIGITS
            );
            // A failure is ignored, because the guard enforces the deadline as well.
            let _ = file.write_all_at(line.as_bytes(), 0);
        }
    }
}

/// Returns the time until which services found at startup may keep running without a command.
///
/// That is one promise duration from `now`, or earlier if they must begin to stop in time for
/// `previous_deadline`, the end of the previous agent's lease (R13). An elected agent ignores
/// `previous_deadline`, because its predecessor may have run on another node, and the nodes enforce
/// the lease themselves.
pub(super) fn startup_grace_deadline(
    role: AgentRole<'_>,
    timing: &Timing,
    now: HolderTime,
    previous_deadline: Option<HolderTime>,
) -> HolderTime {
    let latest = now + timing.promise;
    match (role, previous_deadline) {
        (AgentRole::Elected(_), _) | (_, None) => latest,
        (_, Some(deadline)) => {
            deadline.minus(timing.watchdog_with_drift()).minus(timing.stop_budget).min(latest)
        }
    }
}

/// Tells the next agent that all resources were confirmed stopped when this one ended.
pub(super) fn mark_clean_shutdown(runtime_dir: &Path) {
    // Without the marker, the next agent assumes a crash, which is safe.
    let _ = std::fs::write(runtime_dir.join(CLEAN_SHUTDOWN_MARKER), "");
}

/// Leaves time for the probes if nothing runs under the old lease. An urgent stop would cancel
/// them, and can exceed a short stop budget even for a service that is already stopped.
///
/// Removes the marker, so that it cannot apply to a later crash.
pub(super) fn extend_grace_after_clean_shutdown(
    runtime_dir: &Path,
    now: HolderTime,
    deadline: HolderTime,
) -> HolderTime {
    let was_clean = std::fs::remove_file(runtime_dir.join(CLEAN_SHUTDOWN_MARKER)).is_ok();
    if was_clean { deadline.max(now + GRACE_AFTER_CLEAN_SHUTDOWN) } else { deadline }
}

#[cfg(test)]
mod tests {
    use tierce_ticket::timing::Profile;

    use super::*;

    #[test]
    fn deadline_survives_restart_but_not_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let (file, previous_deadline) = LeaseDeadlineFile::open(dir.path());
        assert_eq!(previous_deadline, None);
        file.write_deadline(HolderTime::from_nanos(5_000_000_000));
        file.write_deadline(HolderTime::from_nanos(17));
        assert_eq!(LeaseDeadlineFile::open(dir.path()).1, Some(HolderTime::from_nanos(17)));
        std::fs::write(dir.path().join("runner.lease"), "another-boot 00000000000000000017\n")
            .unwrap();
        assert_eq!(LeaseDeadlineFile::open(dir.path()).1, None);
        std::fs::write(dir.path().join("runner.lease"), "garbage").unwrap();
        assert_eq!(LeaseDeadlineFile::open(dir.path()).1, None);
    }

    #[test]
    fn clean_shutdown_extends_grace_of_next_start_only() {
        let dir = tempfile::tempdir().unwrap();
        let (expired, now) = (HolderTime::from_nanos(1), HolderTime::from_nanos(2));
        let start = || extend_grace_after_clean_shutdown(dir.path(), now, expired);
        mark_clean_shutdown(dir.path());
        assert_eq!(start(), now + GRACE_AFTER_CLEAN_SHUTDOWN);
        assert_eq!(start(), expired, "after a crash, the old lease applies");
    }

    #[test]
    fn only_elected_agent_ignores_stale_deadline() {
        let timing = Profile::Lan.timing();
        let (now, old) =
            (HolderTime::from_nanos(900_000_000_000), HolderTime::from_nanos(100_000_000_000));
        let deadline_for = |role| startup_grace_deadline(role, &timing, now, Some(old));
        assert!(deadline_for(AgentRole::Permanent) < now, "its lease is long over");
        assert!(deadline_for(AgentRole::Follower) < now, "each node has its own agent and guard");
        assert_eq!(deadline_for(AgentRole::Elected(Path::new("site.sock"))), now + timing.promise);
    }
}
