//! The clock of demos and drills, `CLOCK_MONOTONIC`. The demo's service timestamps its responses
//! with the same clock. It runs on the same machine, so the times are comparable.

use std::time::Duration;

use tierce_sys::clock::{boottime, monotonic};

/// An instant, as nanoseconds on `CLOCK_MONOTONIC`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MonotonicTime(pub u64);

impl MonotonicTime {
    pub fn now() -> Self {
        Self(monotonic().as_nanos() as u64)
    }

    /// Converts a flight recorder timestamp, which uses `CLOCK_BOOTTIME` and so includes suspend.
    pub fn from_boottime_ns(boot_ns: u64) -> Self {
        Self(boot_ns.saturating_sub(boottime().saturating_sub(monotonic()).as_nanos() as u64))
    }

    /// Returns zero if `earlier` is later than `self`.
    pub fn duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Rounds to whole microseconds.
pub fn to_fractional_ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}
