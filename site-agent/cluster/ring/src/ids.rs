//! The ring's basic value types: node ids, ring ids, and instants of the driver's clock.

use core::fmt;
use core::ops::Add;
use core::time::Duration;
use std::collections::BTreeSet;

/// A node's number, as assigned in the site's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

pub type NodeSet = BTreeSet<NodeId>;

/// Identifies one configuration of the ring. Never reused: `seq` only grows, even across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RingId {
    /// Greater than the sequence number of every earlier ring of any member.
    pub seq: u64,
    /// The member with the lowest node id, which formed the ring.
    pub representative: NodeId,
}

impl fmt::Display for RingId {
    /// Uses the format of corosync's tools.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.representative, self.seq)
    }
}

/// An instant of the driver's clock: nanoseconds since any fixed moment.
///
/// The clock must keep counting during suspend (`CLOCK_BOOTTIME`), so that a node that resumes
/// notices if its quorum lease has expired meanwhile.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(u64);

impl Time {
    pub const fn from_nanos(ns: u64) -> Self {
        Self(ns)
    }
    pub const fn as_nanos(self) -> u64 {
        self.0
    }
    /// Returns zero if `earlier` is later than `self`.
    pub fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 / 1000 % 1_000_000)
    }
}
