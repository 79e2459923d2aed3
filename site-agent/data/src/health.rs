//! Tells a stuck store from a busy one (O1, O2).

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use tierce_driver_api::Profile;
use tierce_ticket::data::{CopyRole, StoreHealth};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
// Other errors, such as a missing directory, say nothing about the storage.
const DEVICE_FAULTS: [Errno; 2] = [Errno::EIO, Errno::EROFS];
const SPACE_FAULTS: [Errno; 2] = [Errno::ENOSPC, Errno::EDQUOT];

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
    pub(crate) fn start_if_due(&mut self, profile: &Profile, is_store_down: bool) {
        if self.pending.is_some()
            || self.last_started_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL)
            || is_store_down && self.unconfirmed_since.is_none()
        {
            return;
        }
        let profile = profile.clone();
        let write = move || are_volumes_writable(&profile);
        if let Ok(thread) = std::thread::Builder::new().spawn(write) {
            (self.pending, self.last_started_at) = (Some(thread), Some(Instant::now()));
            self.unconfirmed_since = self.unconfirmed_since.or(self.last_started_at);
        }
    }
}

fn are_volumes_writable(profile: &Profile) -> bool {
    let fails_with = |directory: &Path, faults: &[Errno]| {
        let errno = write_durably(directory).err().and_then(|error| error.raw_os_error());
        errno.is_some_and(|errno| faults.contains(&Errno::from_raw(errno)))
    };
    let mut essential = profile.extra_storage.iter().chain([&profile.directory]);
    let mut tablespaces =
        profile.tablespace_links.iter().flat_map(fs::read_dir).flatten().flatten();
    !essential.any(|directory| fails_with(directory, &[DEVICE_FAULTS, SPACE_FAULTS].concat()))
        && !tablespaces.any(|link| fails_with(&link.path(), &DEVICE_FAULTS))
}

/// The file has no name, so that no backup or rewind meets it.
fn write_durably(directory: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(b"tierce")?;
    file.sync_data()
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
