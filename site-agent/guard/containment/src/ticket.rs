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
use crate::registry::EnrollmentHeader;
use crate::{Error, Lease, RUNTIME_DIRECTORY, cgroup};

/// The directory on tmpfs with a ticket's lease and its enrolled resources. No public method
/// allocates or blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketDirectory {
    pub owner_hash: u64,
    /// The hash of the ticket's name, seeded with `owner_hash`.
    pub ticket_hash: u64,
}

impl TicketDirectory {
    /// Returns `None` if the lease file is missing or unreadable.
    pub fn read_lease(self) -> Option<Lease> {
        self.read_lease_file().map(|file| file.lease)
    }

    /// Kills the cgroups of all enrolled resources except kill-exempt ones. Returns how many had a
    /// process.
    pub fn kill_non_exempt_cgroups(self) -> usize {
        self.kill_matching_cgroups(|member| !member.is_kill_exempt)
    }

    /// Kills the cgroups of the contained resources. Returns how many had a process.
    pub fn kill_contained_cgroups(self) -> usize {
        self.kill_matching_cgroups(|member| member.is_contained)
    }

    /// Returns `true` if everything under the ticket is contained and has no process (rule C3 in
    /// docs/explanation/safety.md). Returns `false` if anything is unreadable or the lease has a
    /// different term.
    pub fn proves_stop(self, term: u64) -> bool {
        self.read_lease().is_some_and(|lease| lease.covers_only_enrolled_resources(term))
            && self.are_enrolled_resources_stopped()
    }

    /// A resource counts as stopped if it is contained, its daemon cannot have left its cgroup, and
    /// that cgroup is empty. A resource whose record is unreadable counts as running.
    pub fn are_enrolled_resources_stopped(self) -> bool {
        self.all_enrollments_satisfy(|name, member| {
            let is_populated = member.cgroup.and_then(|path| cgroup::is_populated(path).ok());
            let is_contained = member.is_contained && self.is_verified_in_cgroup(name);
            CgroupState { is_contained, is_populated }.proves_stop()
        })
    }

    /// True unless the resource's daemon may be running outside its cgroup; see
    /// `Registry::set_verified_in_cgroup`.
    fn is_verified_in_cgroup(self, name: &CStr) -> bool {
        let markers = self.open_file("../unverified", OFlag::O_PATH);
        let marker = markers.and_then(|markers| open_at(markers, name, OFlag::O_PATH));
        marker.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    fn kill_matching_cgroups(self, is_selected: impl Fn(&EnrollmentHeader<'_>) -> bool) -> usize {
        let mut count = 0;
        self.all_enrollments_satisfy(|name, member| {
            if let Some(path) = member.cgroup.filter(|_| is_selected(member)) {
                let is_populated = cgroup::is_populated(path).unwrap_or(true);
                if is_populated
                    && let Ok(markers) = self.open_file("../unverified", OFlag::O_PATH)
                    && let Ok(marker) = open_at(&markers, name, OFlag::O_RDONLY)
                    && matches!(marker.read_at(&mut [0], 0), Ok(0))
                {
                    // The cgroup has a process, so the daemon counts as verified to be in it.
                    // Errors are ignored, because a concurrent stop may have removed the marker
                    // already.
                    let _ = unlinkat(markers, name, UnlinkatFlags::NoRemoveDir);
                }
                count += usize::from(is_populated && cgroup::kill(path).is_ok());
            }
            true
        });
        count
    }

    /// Calls `visit` for every enrolled resource, even after a call has returned `false`. An
    /// unreadable record makes the result `false`.
    fn all_enrollments_satisfy(
        self,
        mut visit: impl FnMut(&CStr, &EnrollmentHeader<'_>) -> bool,
    ) -> bool {
        let Ok(members) = self.open_file("members", OFlag::O_DIRECTORY) else { return false };
        let mut all_satisfied = true;
        let listing = for_each_entry(&members, |name| {
            let mut record = [0; 1024];
            let file = open_at(&members, name, OFlag::O_RDONLY);
            let size = file.and_then(|file| file.read_at(&mut record, 0)).unwrap_or(0);
            all_satisfied &=
                EnrollmentHeader::parse(&record[..size]).is_some_and(|member| visit(name, &member));
        });
        all_satisfied && listing.is_ok()
    }

    pub(crate) fn read_lease_file(self) -> Option<LeaseFile> {
        LeaseFile::read(&self.open_file("lease", OFlag::O_RDONLY).ok()?)
    }

    pub(crate) fn open_lease_map(self) -> Result<Option<LeaseMap>, Error> {
        LeaseMap::open(self.read_lease_file().map_or(0, |file| file.lease_map_id), self.ticket_hash)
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
