//! Tells a stuck store from a busy one (O1, O2).

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use tierce_ticket::data::{CopyRole, StoreHealth};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Combines a driver's answer with the worker's knowledge. A store stays stuck after its server has
/// been killed, so that it does not get the ticket back.
pub(crate) fn classify(role: CopyRole, reported: StoreHealth, is_stalled: bool) -> StoreHealth {
    match (role, reported) {
        _ if is_stalled => StoreHealth::Stuck,
        (CopyRole::Stopped | CopyRole::Empty, _) => StoreHealth::Down,
        (CopyRole::Unknown, StoreHealth::Serving) => StoreHealth::Unknown,
        _ => reported,
    }
}

/// Makes small durable writes to the store's volumes, one at a time.
#[derive(Default)]
pub(crate) struct StorageProbe {
    pending: Option<std::thread::JoinHandle<bool>>,
    last_started_at: Option<Instant>,
    /// The start of the first write since the last one that succeeded.
    unconfirmed_since: Option<Instant>,
}

impl StorageProbe {
    /// Returns the time for which writes have hung or failed.
    pub(crate) fn stall_time(&mut self) -> Duration {
        let finished = self.pending.take_if(|write| write.is_finished());
        if finished.is_some_and(|write| write.join().unwrap_or(true)) {
            self.unconfirmed_since = None;
        }
        self.unconfirmed_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Leaves the healthy volume of a stopped store alone, because an operator may unmount it.
    pub(crate) fn start_if_due(&mut self, directories: Vec<PathBuf>, is_store_down: bool) {
        if self.pending.is_some()
            || self.last_started_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL)
            || is_store_down && self.unconfirmed_since.is_none()
        {
            return;
        }
        let write = move || !directories.iter().any(|d| write_durably(d).is_err_and(is_fault));
        if let Ok(thread) = std::thread::Builder::new().spawn(write) {
            (self.pending, self.last_started_at) = (Some(thread), Some(Instant::now()));
            self.unconfirmed_since = self.unconfirmed_since.or(self.last_started_at);
        }
    }
}

/// The file has no name, so that no backup or rewind meets it.
fn write_durably(directory: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(b"tierce")?;
    file.sync_data()
}

/// Other errors, such as a missing directory, say nothing about the storage.
#[expect(clippy::needless_pass_by_value, reason = "`is_err_and` passes it so")]
fn is_fault(error: io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EIO | Errno::EROFS | Errno::ENOSPC | Errno::EDQUOT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_makes_a_store_stuck() {
        use StoreHealth::{Busy, Down, Serving, Stuck, Unknown};
        for (role, reported, expected) in [
            (CopyRole::Primary, Serving, Serving),
            (CopyRole::Primary, Busy, Busy),
            (CopyRole::Unknown, Busy, Busy),
            (CopyRole::Unknown, Serving, Unknown),
            (CopyRole::Stopped, Serving, Down),
        ] {
            assert_eq!(classify(role, reported, false), expected);
            assert_eq!(classify(role, reported, true), Stuck);
        }
    }
}
