//! Tells a restarted server, which has lost its promotion, from a primary that does not answer.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tierce_containment::ProcessStat;
use tierce_sys::clock::boottime;

use super::driver::DataDriver;

/// The unit of the times in `/proc`.
const MILLIS_PER_TICK: u64 = 10;

/// Returns milliseconds since boot, rounded down.
fn read_process_start(pid: i32) -> Option<u64> {
    Some(ProcessStat::read(pid)?.start_ticks * MILLIS_PER_TICK)
}

fn have_all_started_after(pids: &[i32], millis: u64) -> bool {
    !pids.is_empty() && pids.iter().all(|pid| read_process_start(*pid) > Some(millis))
}

impl DataDriver {
    /// The file says when the server was last the primary, in milliseconds since boot. Only root
    /// can write it in `/run`. A script has none, because its server may restart as the primary.
    fn last_primary_path(&self) -> Option<PathBuf> {
        (self.registry_key.is_some() && !self.is_script())
            .then(|| self.pause_marker.with_extension("last-primary"))
    }

    pub(super) fn record_primary_time(&self) {
        if let Some(path) = self.last_primary_path()
            && fs::write(&path, boottime().as_millis().to_string()).is_err()
        {
            // An old time could condemn a working primary.
            let _ = fs::remove_file(path);
        }
    }

    /// Returns true only with proof that the server has started since it was last the primary.
    pub(super) async fn has_restarted(&self, time_limit: Duration) -> bool {
        let text = self.last_primary_path().and_then(|path| fs::read_to_string(path).ok());
        let Some(millis) = text.and_then(|text| text.parse::<u64>().ok()) else { return false };
        let pids = Box::pin(self.server_pids(time_limit)).await;
        pids.is_some_and(|pids| have_all_started_after(&pids, millis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_processes_prove_a_restart() {
        let pid = std::process::id().cast_signed();
        let now = u64::try_from(boottime().as_millis()).unwrap();
        assert!(have_all_started_after(&[pid], 0));
        assert!(!have_all_started_after(&[pid], now));
        assert!(!have_all_started_after(&[pid, i32::MAX], 0));
        assert!(!have_all_started_after(&[], 0));
    }
}
