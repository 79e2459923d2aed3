//! A ticket's lease on one machine. All instants are durations since its boot.

use std::time::Duration;

use crate::mutants::{Bug, is_active};

/// The instants at which a ticket's resources end, unless a renewal comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The term of the grant.
    pub term: u64,
    /// D − W − B: the stops begin, and nothing may start.
    pub stop_at: Duration,
    /// D − W: the egress rule drops all packets.
    pub cut_at: Duration,
    /// The ticket also covers something that is no member, such as a store or the root file
    /// system. Empty cgroups then do not prove its stop.
    pub has_non_members: bool,
}

impl Lease {
    /// A lease without end, for resources that must outlast the loss of their ticket.
    pub fn endless(term: u64) -> Self {
        let never = Duration::from_nanos(u64::MAX);
        Self { term, stop_at: never, cut_at: never, has_non_members: true }
    }

    /// The [`kill_time`] of this lease.
    pub fn kill_at(&self) -> Duration {
        kill_time(self.stop_at, self.cut_at)
    }

    /// Whether the stop of all members is the stop of everything under `term` (C3).
    pub fn ends_with_members(&self, term: u64) -> bool {
        self.term == term && !self.has_non_members && !is_active(Bug::ResetDespiteProof)
    }
}

/// The middle of the stop budget. The cgroups are killed then, and other stops get the rest (C4).
pub fn kill_time(stop_at: Duration, cut_at: Duration) -> Duration {
    if is_active(Bug::KillsLate) {
        cut_at
    } else if is_active(Bug::KillsEarly) {
        stop_at
    } else {
        stop_at + cut_at.saturating_sub(stop_at) / 2
    }
}

/// Whether a resource may start at `now` (C6). `lease` is `None` if it is missing or unreadable.
pub fn permits_start(lease: Option<Lease>, now: Duration) -> bool {
    match lease {
        Some(lease) => now < lease.stop_at || is_active(Bug::StartIgnoresClock),
        None => is_active(Bug::StartWithoutLease),
    }
}
