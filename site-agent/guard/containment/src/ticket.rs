//! One ticket's part of the registry.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use nix::fcntl::OFlag;
use nix::unistd::{UnlinkatFlags, unlinkat};
use tierce_enforcement::stop::CgroupState;

use crate::lease::LeaseFile;
use crate::no_alloc::{for_each_entry, open_at, open_formatted};
use crate::registry::Summary;
use crate::rule::LeaseMap;
use crate::{Error, Lease, RUNTIME_DIRECTORY, cgroup};

/// The directory with a ticket's lease and members. No public method allocates or waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketDirectory {
    /// The hash of the owner.
    pub owner: u64,
    /// The hash of the owner and the ticket's name.
    pub ticket: u64,
}

impl TicketDirectory {
    /// The last lease that was published. `None` if it is missing or unreadable.
    pub fn lease(self) -> Option<Lease> {
        self.lease_file().map(|file| file.lease)
    }

    /// Kills the cgroups of all members that are not spared. Returns how many had a process.
    pub fn kill_all(self) -> usize {
        self.kill(|member| !member.is_spared)
    }

    /// Kills the cgroups of the contained members. Returns how many had a process.
    pub fn kill_contained(self) -> usize {
        self.kill(|member| member.is_contained)
    }

    /// Whether all that the ticket covers is contained, and has no process (C3). It is `false` if
    /// anything is unreadable, or if the lease has another term.
    pub fn proves_stop(self, term: u64) -> bool {
        self.lease().is_some_and(|lease| lease.ends_with_members(term)) && self.have_members_ended()
    }

    /// Whether each member is contained, and has no process. `false` if anything is unreadable.
    pub fn have_members_ended(self) -> bool {
        self.all_members(|name, member| {
            let is_populated = member.cgroup.and_then(|path| cgroup::is_populated(path).ok());
            let is_contained = member.is_contained && self.is_verified(name);
            CgroupState { is_contained, is_populated }.proves_stop()
        })
    }

    /// See [`crate::Registry::set_verified`].
    fn is_verified(self, name: &CStr) -> bool {
        let marks = self.open("../unverified", OFlag::O_PATH);
        let mark = marks.and_then(|marks| open_at(marks, name, OFlag::O_PATH));
        mark.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    fn kill(self, is_selected: impl Fn(&Summary<'_>) -> bool) -> usize {
        let mut count = 0;
        self.all_members(|name, member| {
            if let Some(path) = member.cgroup.filter(|_| is_selected(member)) {
                let is_populated = cgroup::is_populated(path).unwrap_or(true);
                if is_populated
                    && let Ok(marks) = self.open("../unverified", OFlag::O_PATH)
                    && let Ok(mark) = open_at(&marks, name, OFlag::O_RDONLY)
                    && matches!(mark.read_at(&mut [0], 0), Ok(0))
                {
                    let _ = unlinkat(marks, name, UnlinkatFlags::NoRemoveDir); // a stop may race
                }
                count += usize::from(is_populated && cgroup::kill(path).is_ok());
            }
            true
        });
        count
    }

    /// Visits each readable member. Returns whether all are readable and satisfy `visit`.
    fn all_members(self, mut visit: impl FnMut(&CStr, &Summary<'_>) -> bool) -> bool {
        let Ok(members) = self.open("members", OFlag::O_DIRECTORY) else { return false };
        let mut all = true;
        let listing = for_each_entry(&members, |name| {
            let mut record = [0; 1024];
            let file = open_at(&members, name, OFlag::O_RDONLY);
            let size = file.and_then(|file| file.read_at(&mut record, 0)).unwrap_or(0);
            all &= Summary::parse(&record[..size]).is_some_and(|member| visit(name, &member));
        });
        all && listing.is_ok()
    }

    pub(crate) fn lease_file(self) -> Option<LeaseFile> {
        LeaseFile::read(&self.open("lease", OFlag::O_RDONLY).ok()?)
    }

    pub(crate) fn lease_map(self) -> Result<Option<LeaseMap>, Error> {
        LeaseMap::open(self.lease_file().map_or(0, |file| file.map_id), self.ticket)
    }

    pub(crate) fn open(self, name: &str, flags: OFlag) -> io::Result<File> {
        open_formatted(format_args!("{self}/{name}"), flags)
    }

    pub(crate) fn path(self) -> PathBuf {
        self.to_string().into()
    }
}

/// The path.
impl std::fmt::Display for TicketDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{RUNTIME_DIRECTORY}/{:016x}/{:016x}", self.owner, self.ticket)
    }
}
