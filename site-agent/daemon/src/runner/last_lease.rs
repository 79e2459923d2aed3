//! The only state that the runner keeps across a restart: the deadline of its lease.
//!
//! A restarted agent leaves running services alone for a while, expecting an order to run them.
//! That grace period must not outlast the previous agent's lease, with or without a guard. The file
//! is written at every renewal and never synced. It must survive the process but not a reboot, and
//! the boot ID in it shows whether the machine has rebooted.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::backend::AgentRole;

/// Digits of the largest instant.
const WIDTH: usize = 20;

/// The file.
pub(crate) struct Memory {
    file: Option<File>,
    boot: String,
}

impl Memory {
    /// Opens it and says what the agent before had: the deadline of its last lease in this boot.
    pub(crate) fn open(runtime_dir: &Path) -> (Self, Option<HolderTime>) {
        let path = runtime_dir.join("runner.lease");
        let boot = tierce_sys::boot_id().unwrap_or_default();
        let before = std::fs::read_to_string(&path).ok().and_then(|text| {
            let (of, at) = text.trim().split_once(' ')?;
            (of == boot && !boot.is_empty()).then(|| at.parse().ok())?
        });
        let open = OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        if let Err(error) = &open {
            tracing::warn!(path = %path.display(), %error, "the lease is not remembered");
        }
        (Self { file: open.ok(), boot }, before.map(HolderTime::from_nanos))
    }

    /// Remembers the deadline in force.
    pub(crate) fn keep(&self, deadline: HolderTime) {
        if let Some(file) = &self.file {
            let line = format!("{} {:0WIDTH$}\n", self.boot, deadline.as_nanos());
            let _ = file.write_all_at(line.as_bytes(), 0); // the guard is what enforces
        }
    }
}

/// Until when running services are left alone without an order. This never exceeds `before`, the
/// previous agent's lease (R13). That limit does not apply at a site of many nodes: the previous
/// agent ran on another machine, and the nodes themselves stop what has no lease.
pub(super) fn grace(
    role: AgentRole<'_>,
    timing: &Timing,
    now: HolderTime,
    before: Option<HolderTime>,
) -> HolderTime {
    let longest = now + timing.promise;
    match (role, before) {
        (AgentRole::Elected(_), _) | (_, None) => longest,
        (_, Some(deadline)) => {
            deadline.minus(timing.watchdog_stretched()).minus(timing.stop_budget).min(longest)
        }
    }
}

#[cfg(test)]
mod tests {
    use tierce_ticket::timing::Profile;

    use super::*;

    #[test]
    fn the_last_lease_is_remembered_within_a_boot_and_not_beyond() {
        let dir = tempfile::tempdir().unwrap();
        let (memory, before) = Memory::open(dir.path());
        assert_eq!(before, None);
        memory.keep(HolderTime::from_nanos(5_000_000_000));
        memory.keep(HolderTime::from_nanos(17));
        assert_eq!(Memory::open(dir.path()).1, Some(HolderTime::from_nanos(17)));
        std::fs::write(dir.path().join("runner.lease"), "another-boot 00000000000000000017\n")
            .unwrap();
        assert_eq!(Memory::open(dir.path()).1, None);
        std::fs::write(dir.path().join("runner.lease"), "garbage").unwrap();
        assert_eq!(Memory::open(dir.path()).1, None);
    }

    #[test]
    fn what_an_agent_on_another_machine_has_left_is_not_ended_by_an_old_memory() {
        let timing = Profile::Lan.timing();
        let (now, old) =
            (HolderTime::from_nanos(900_000_000_000), HolderTime::from_nanos(100_000_000_000));
        let at = |role| grace(role, &timing, now, Some(old));
        assert!(at(AgentRole::Permanent) < now, "its lease is long over");
        assert!(at(AgentRole::Follower) < now, "each node has its own agent and guard");
        assert_eq!(at(AgentRole::Elected(Path::new("site.sock"))), now + timing.promise);
    }
}
