//! Publishes a ticket's lease to other processes through a file, and to the kernel through a BPF
//! map.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use nix::fcntl::OFlag;

use crate::egress_rule::LeaseMap;
use crate::{Error, Lease, TicketDirectory, create_private_directory, stable_hash};

pub(crate) fn saturating_nanos(instant: Duration) -> u64 {
    instant.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// The content of a ticket's `lease` file. The file is overwritten in place, so that a full tmpfs
/// cannot prevent a renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseFile {
    pub(crate) lease: Lease,
    /// Zero if the ticket has no `LeaseMap`.
    pub(crate) lease_map_id: u32,
}

impl LeaseFile {
    fn encode(&self) -> [[u8; 8]; 6] {
        let Lease { term, stop_at, egress_cutoff_at: cut_at, has_unenrolled_dependents } =
            self.lease;
        let (stop_at, cut_at) = (saturating_nanos(stop_at), saturating_nanos(cut_at));
        let mut words =
            [0, term, stop_at, cut_at, has_unenrolled_dependents.into(), self.lease_map_id.into()]
                .map(u64::to_le_bytes);
        words[0] = stable_hash(0, words.as_flattened()).to_le_bytes();
        words
    }

    /// Does not allocate. A read that races with a write fails the checksum and is retried.
    pub(crate) fn read(file: &File) -> Option<Self> {
        (0..16).find_map(|_| {
            let mut words = [[0; 8]; 6];
            file.read_exact_at(words.as_flattened_mut(), 0).ok()?;
            let [_, term, stop_at, cut_at, has_unenrolled_dependents, map_id] =
                words.map(u64::from_le_bytes);
            let [stop_at, cut_at] = [stop_at, cut_at].map(Duration::from_nanos);
            let lease = Lease {
                term,
                stop_at,
                egress_cutoff_at: cut_at,
                has_unenrolled_dependents: has_unenrolled_dependents != 0,
            };
            Some(Self { lease, lease_map_id: map_id as u32 }).filter(|file| file.encode() == words)
        })
    }
}

/// Publishes the lease of one ticket. The last lease stays in force when the publisher is gone.
#[derive(Debug)]
pub struct LeasePublisher {
    directory: TicketDirectory,
    lease_map: Option<LeaseMap>,
}

impl LeasePublisher {
    /// Performs no I/O. The first `publish` reuses the BPF map of an earlier publisher, so that
    /// rules already attached see the renewals.
    pub fn new(directory: TicketDirectory) -> Self {
        Self { directory, lease_map: None }
    }

    /// Replaces the lease without blocking. A new term after an expiry mutes all earlier
    /// connections.
    ///
    /// # Errors
    ///
    /// Fails if the BPF map or the lease file cannot be written. Missing BPF support is not an
    /// error here, because each enrollment reports it.
    pub fn publish(&mut self, lease: Lease) -> Result<(), Error> {
        let directory = self.directory;
        let mut map_id = 0;
        if self.lease_map.is_none() {
            // Start with the map id from the old lease file. If opening the map fails temporarily,
            // the new file must still name the map that the attached rules use.
            map_id = directory.read_lease_file().map_or(0, |file| file.lease_map_id);
            let existing_map = directory.open_lease_map().transpose();
            self.lease_map =
                existing_map.unwrap_or_else(|| LeaseMap::create(directory.ticket_hash)).ok();
        }
        if let Some(map) = &self.lease_map {
            map.set_lease(lease.term, lease.egress_cutoff_at)?;
            map_id = map.id();
        }
        let content = LeaseFile { lease, lease_map_id: map_id }.encode();
        let write = || {
            let file = directory.open_file("lease", OFlag::O_WRONLY | OFlag::O_CREAT)?;
            file.write_all_at(content.as_flattened(), 0)
        };
        write().or_else(|_| {
            create_private_directory(&directory.path())?;
            write().map_err(Error::with_path(&directory.path()))
        })
    }
}
