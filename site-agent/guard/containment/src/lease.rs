//! A ticket's lease, as the other processes and the kernel learn it.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use nix::fcntl::OFlag;

use crate::rule::LeaseMap;
use crate::{Error, Lease, TicketDirectory, create_private_directory, hash};

pub(crate) fn nanoseconds(instant: Duration) -> u64 {
    instant.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// The file `lease`. It is overwritten in place, so that a full tmpfs cannot stop a renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseFile {
    pub(crate) lease: Lease,
    /// The id of the ticket's [`LeaseMap`], or zero.
    pub(crate) map_id: u32,
}

impl LeaseFile {
    fn encode(&self) -> [[u8; 8]; 6] {
        let Lease { term, stop_at, cut_at, has_non_members } = self.lease;
        let (stop_at, cut_at) = (nanoseconds(stop_at), nanoseconds(cut_at));
        let mut words = [0, term, stop_at, cut_at, has_non_members.into(), self.map_id.into()]
            .map(u64::to_le_bytes);
        words[0] = hash(0, words.as_flattened()).to_le_bytes();
        words
    }

    /// It does not allocate. A read that overlaps a write fails the checksum, and is repeated.
    pub(crate) fn read(file: &File) -> Option<Self> {
        (0..16).find_map(|_| {
            let mut words = [[0; 8]; 6];
            file.read_exact_at(words.as_flattened_mut(), 0).ok()?;
            let [_, term, stop_at, cut_at, has_non_members, map_id] = words.map(u64::from_le_bytes);
            let [stop_at, cut_at] = [stop_at, cut_at].map(Duration::from_nanos);
            let lease = Lease { term, stop_at, cut_at, has_non_members: has_non_members != 0 };
            Some(Self { lease, map_id: map_id as u32 }).filter(|file| file.encode() == words)
        })
    }
}

/// Publishes the lease of one ticket. The last lease stays in force when the publisher is gone.
#[derive(Debug)]
pub struct Publisher {
    directory: TicketDirectory,
    map: Option<LeaseMap>,
}

impl Publisher {
    /// Its first lease continues the one that an earlier process has published.
    pub fn new(directory: TicketDirectory) -> Self {
        Self { directory, map: None }
    }

    /// Replaces the lease, in a few system calls that do not wait. A new term after a lapse mutes
    /// all earlier connections. A lack of BPF is no error here: each enrollment reports it.
    pub fn publish(&mut self, lease: Lease) -> Result<(), Error> {
        let directory = self.directory;
        let mut map_id = 0;
        if self.map.is_none() {
            // After a passing error, the file must still name the map that the rules use.
            map_id = directory.lease_file().map_or(0, |file| file.map_id);
            let earlier = directory.lease_map().transpose();
            self.map = earlier.unwrap_or_else(|| LeaseMap::create(directory.ticket)).ok();
        }
        if let Some(map) = &self.map {
            map.set(lease.term, lease.cut_at)?;
            map_id = map.id();
        }
        let content = LeaseFile { lease, map_id }.encode();
        let write = || {
            let file = directory.open("lease", OFlag::O_WRONLY | OFlag::O_CREAT)?;
            file.write_all_at(content.as_flattened(), 0)
        };
        write().or_else(|_| {
            create_private_directory(&directory.path())?;
            write().map_err(Error::at(&directory.path()))
        })
    }
}
