//! A ticket's lease on one machine. All instants are durations since the machine booted.

use std::time::Duration;

use crate::mutants::{Bug, is_active};

/// The times at which a ticket's resources are stopped and cut off, unless the lease is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    pub term: u64,
    /// Resources are stopped from this time on, and none may start. Equals the lease deadline minus
    /// the watchdog margin and the stop budget (D − W − B).
    pub stop_at: Duration,
    /// The egress rule drops the resources' outgoing packets from this time on. Equals the lease
    /// deadline minus the watchdog margin (D − W).
    pub egress_cutoff_at: Duration,
    /// Set if the ticket also covers something that is not in the containment registry, such as a
    /// data store or the root file system. Empty cgroups then do not prove that everything stopped.
    pub has_unenrolled_dependents: bool,
}

impl Lease {
    /// Returns a lease that never expires, for resources that must keep running after the loss of
    /// their ticket.
    pub fn endless(term: u64) -> Self {
        let never = Duration::from_nanos(u64::MAX);
        Self { term, stop_at: never, egress_cutoff_at: never, has_unenrolled_dependents: true }
    }

    pub fn kill_at(&self) -> Duration {
        cgroup_kill_time(self.stop_at, self.egress_cutoff_at)
    }

    /// Returns `true` if the containment registry lists everything that runs under `term`, so that
    /// stopping the registry's members stops the whole ticket (rule C3).
    pub fn covers_only_enrolled_resources(&self, term: u64) -> bool {
        self.term == term && !self.has_unenrolled_dependents && !is_active(Bug::ResetDespiteProof)
    }
}

/// Returns the middle of the stop budget. Killing cgroups then leaves the second half for the
/// resources that need a stop action, such as a mount (rule C4).
pub fn cgroup_kill_time(stop_at: Duration, cutoff_at: Duration) -> Duration {
    if is_active(Bug::KillsLate) {
        cutoff_at
    } else if is_active(Bug::KillsEarly) {
        stop_at
    } else {
        stop_at + cutoff_at.saturating_sub(stop_at) / 2
    }
}

/// Fails closed (C6): a missing or unreadable lease, passed as `None`, forbids the start.
pub fn permits_start(lease: Option<Lease>, now: Duration) -> bool {
    match lease {
        Some(lease) => now < lease.stop_at || is_active(Bug::StartIgnoresClock),
        None => is_active(Bug::StartWithoutLease),
    }
}
