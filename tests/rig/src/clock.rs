//! Timestamps that are comparable across all processes of the rig.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use jiff::Timestamp;
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Nanoseconds of `CLOCK_MONOTONIC`, which all rig machines on a host share.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct MonoTime(pub u64);

fn read_clock_ns(clock: ClockId) -> u64 {
    clock_gettime(clock).map_or(0, |t| {
        let seconds = u64::try_from(t.tv_sec()).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(t.tv_nsec()).unwrap_or(0)
    })
}

impl MonoTime {
    pub fn now() -> Self {
        Self(read_clock_ns(ClockId::CLOCK_MONOTONIC))
    }

    /// Saturates at zero if `earlier` is in fact later.
    pub fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Negative if `other` is later than `self`.
    pub fn ms_since(self, other: Self) -> f64 {
        (i128::from(self.0) - i128::from(other.0)) as f64 / 1e6
    }
}

impl Add<Duration> for MonoTime {
    type Output = Self;

    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for MonoTime {
    type Output = Self;

    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for MonoTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}", self.0 as f64 / 1e9)
    }
}

/// Converts a log line's timestamp, using the current offset between the wall clock and the
/// monotonic clock. The result is wrong if the wall clock was stepped since the line was logged.
pub fn monotonic_from_rfc3339(text: &str) -> Option<MonoTime> {
    let wall_ns = text.parse::<Timestamp>().ok()?.as_nanosecond();
    let offset_ns = i128::from(read_clock_ns(ClockId::CLOCK_REALTIME))
        - i128::from(read_clock_ns(ClockId::CLOCK_MONOTONIC));
    u64::try_from(wall_ns - offset_ns).ok().map(MonoTime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_timestamp_converts_to_monotonic_time() {
        let text = Timestamp::now().to_string();
        let error_ms = monotonic_from_rfc3339(&text).unwrap().ms_since(MonoTime::now());
        assert!(error_ms.abs() < 50.0, "{error_ms} ms");
        assert_eq!(monotonic_from_rfc3339("yesterday"), None);
    }
}
