//! The guard's allocation-free access to one ticket's directory in the registry.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use nix::fcntl::OFlag;
use nix::unistd::{UnlinkatFlags, unlinkat};
use tierce_enforcement::stop::CgroupState;

use crate::egress_rule::LeaseMap;
use crate::lease::LeaseFile;
use crate::no_alloc::{for_each_entry, open_at, open_formatted_path};
use crate::registry::RecordHeader;
use crate::{Error, Lease, RUNTIME_DIRECTORY, cgroup};

/// The directory with a ticket's lease and members. No public method allocates or blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketDirectory {
    pub owner_hash: u64,
    /// The hash of the owner and the ticket's name.
    pub ticket_hash: u64,
}

impl TicketDirectory {
    /// Returns `None` if the lease file is missing or unreadable.
    pub fn read_lease(self) -> Option<Lease> {
        self.read_lease_file().map(|file| file.lease)
    }

    /// Kills the cgroups of all members except kill-exempt ones. Returns how many had a process.
    pub fn kill_all(self) -> usize {
        self.kill_matching(|member| !member.is_kill_exempt)
    }

    /// Kills the cgroups of the contained members. Returns how many had a process.
    pub fn kill_contained(self) -> usize {
        self.kill_matching(|member| member.is_contained)
    }

    /// Returns `true` if everything under the ticket is contained and has no process (rule C3 in
    /// docs/safety.md). Returns `false` if anything is unreadable or the lease has a different
    /// term.
    pub fn proves_stop(self, term: u64) -> bool {
        self.read_lease().is_some_and(|lease| lease.covers_only_members(term))
            && self.are_members_stopped()
    }

    /// A member counts as stopped if it is contained, its daemon cannot have left its cgroup, and
    /// that cgroup is empty. Unreadable members count as running.
    pub fn are_members_stopped(self) -> bool {
        self.all_members_satisfy(|name, member| {
            let is_populated = member.cgroup.and_then(|path| cgroup::is_populated(path).ok());
            let is_contained = member.is_contained && self.is_verified(name);
            CgroupState { is_contained, is_populated }.proves_stop()
        })
    }

    /// True unless the member's daemon may be running outside its cgroup; see
    /// [`crate::Registry::set_verified`].
    fn is_verified(self, name: &CStr) -> bool {
        let markers = self.open_file("../unverified", OFlag::O_PATH);
        let marker = markers.and_then(|markers| open_at(markers, name, OFlag::O_PATH));
        marker.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    fn kill_matching(self, is_selected: impl Fn(&RecordHeader<'_>) -> bool) -> usize {
        let mut count = 0;
        self.all_members_satisfy(|name, member| {
            if let Some(path) = member.cgroup.filter(|_| is_selected(member)) {
                let is_populated = cgroup::is_populated(path).unwrap_or(true);
                if is_populated
                    && let Ok(markers) = self.open_file("../unverified", OFlag::O_PATH)
                    && let Ok(marker) = open_at(&markers, name, OFlag::O_RDONLY)
                    && matches!(marker.read_at(&mut [0], 0), Ok(0))
                {
                    // A concurrent stop may have removed the marker already.
                    let _ = unlinkat(markers, name, UnlinkatFlags::NoRemoveDir);
                }
                count += usize::from(is_populated && cgroup::kill(path).is_ok());
            }
            true
        });
        count
    }

    /// Does not short-circuit: every readable member is visited. An unreadable one makes the result
    /// `false`.
    fn all_members_satisfy(self, mut visit: impl FnMut(&CStr, &RecordHeader<'_>) -> bool) -> bool {
        let Ok(members) = self.open_file("members", OFlag::O_DIRECTORY) else { return false };
        let mut all_satisfied = true;
        let listing = for_each_entry(&members, |name| {
            let mut record = [0; 1024];
            let file = open_at(&members, name, OFlag::O_RDONLY);
            let size = file.and_then(|file| file.read_at(&mut record, 0)).unwrap_or(0);
            all_satisfied &=
                RecordHeader::parse(&record[..size]).is_some_and(|member| visit(name, &member));
        });
        all_satisfied && listing.is_ok()
    }

    pub(crate) fn read_lease_file(self) -> Option<LeaseFile> {
        LeaseFile::read(&self.open_file("lease", OFlag::O_RDONLY).ok()?)
    }

    pub(crate) fn open_lease_map(self) -> Result<Option<LeaseMap>, Error> {
        LeaseMap::open(self.read_lease_file().map_or(0, |file| file.map_id), self.ticket_hash)
    }

    pub(crate) fn open_file(self, name: &str, flags: OFlag) -> io::Result<File> {
        open_formatted_path(format_args!("{self}/{name}"), flags)
    }

    pub(crate) fn path(self) -> PathBuf {
        self.to_string().into()
    }
}

/// Writes the directory's path without allocating.
impl std::fmt::Display for TicketDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{RUNTIME_DIRECTORY}/{:016x}/{:016x}", self.owner_hash, self.ticket_hash)
    }
}
