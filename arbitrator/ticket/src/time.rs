//! Local instants. The two clocks have separate types, so they cannot be mixed up.
//!
//! A holder reads `CLOCK_BOOTTIME`, which counts suspend. So a holder that slept sees that it is
//! late. A voter reads `CLOCK_MONOTONIC`, which does not. So a voter that slept waits longer. Both
//! err on the safe side. Wall-clock time is only shown to people, and decides nothing.

use core::fmt;
use core::ops::{Add, Sub};
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::Incarnation;

macro_rules! instant_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(Serialize, Deserialize)]
        pub struct $name(u64);

        impl $name {
            pub const fn from_nanos(ns: u64) -> Self {
                Self(ns)
            }
            pub const fn as_nanos(self) -> u64 {
                self.0
            }
            /// Saturates at zero if `earlier` is later than `self`.
            pub fn since(self, earlier: Self) -> Duration {
                Duration::from_nanos(self.0.saturating_sub(earlier.0))
            }
            /// Saturates at the clock's zero.
            #[must_use]
            pub fn minus(self, d: Duration) -> Self {
                Self(self.0.saturating_sub(saturating_nanos(d)))
            }
        }

        impl Add<Duration> for $name {
            type Output = Self;
            fn add(self, d: Duration) -> Self {
                Self(self.0.saturating_add(saturating_nanos(d)))
            }
        }

        impl Sub for $name {
            type Output = Duration;
            fn sub(self, earlier: Self) -> Duration {
                self.since(earlier)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 / 1000 % 1_000_000)
            }
        }
    };
}

instant_type!(
    /// An instant on the clock that a voter uses to time its promises, `CLOCK_MONOTONIC`.
    VoterTime
);
instant_type!(
    /// An instant on the clock that a holder uses to time its lease, `CLOCK_BOOTTIME`.
    HolderTime
);

impl VoterTime {
    /// A placeholder that the holder's check for clock drift ignores. The model checker uses it to
    /// switch that check off.
    pub const UNKNOWN: Self = Self(0);
}

/// Names the clock that a [`VoterTime`] was read from (S4). It changes at each start of a member,
/// and thus with each boot, and whenever a site's vote moves to another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockId(pub [u8; 8]);

impl From<Incarnation> for ClockId {
    /// Keeps half of the random bytes, because a renewal response must fit into one datagram.
    fn from(Incarnation([_, _, _, _, _, _, _, _, half @ ..]): Incarnation) -> Self {
        Self(half)
    }
}

fn saturating_nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

/// The times of all clocks, read once for one step of a state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReadings {
    /// `CLOCK_MONOTONIC`.
    pub voter: VoterTime,
    /// `CLOCK_BOOTTIME`.
    pub holder: HolderTime,
    /// Milliseconds since 1970, for display only. No decision depends on it.
    pub wall_ms: u64,
}

/// When a state machine must next be ticked, on each of the two clocks. Either deadline may come
/// first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WakeDeadlines {
    pub on_voter_clock: Option<VoterTime>,
    pub on_holder_clock: Option<HolderTime>,
}

impl WakeDeadlines {
    /// `None` if neither deadline is set.
    pub fn time_until_next(&self, now: ClockReadings) -> Option<Duration> {
        let v = self.on_voter_clock.map(|t| t.since(now.voter));
        let h = self.on_holder_clock.map(|t| t.since(now.holder));
        match (v, h) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }
}

/// Returns the other deadline if one is `None`. `Option::min` would return `None` in that case.
pub(crate) fn earlier_deadline<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
