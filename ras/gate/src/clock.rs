//! Deadlines on `CLOCK_BOOTTIME`, and the jump between the clocks that a suspend causes.

use crate::limits::CLOCK_JUMP_THRESHOLD;
use std::time::Duration;
use tierce_sys::clock::{boottime, monotonic};

/// An instant of `CLOCK_BOOTTIME` on this node, in nanoseconds: the end of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deadline(pub u64);

impl Deadline {
    #[must_use]
    pub fn after(duration: Duration) -> Self {
        Self(u64::try_from(boottime().saturating_add(duration).as_nanos()).unwrap_or(u64::MAX))
    }

    /// Rounds down to whole milliseconds. Returns zero once the deadline has passed.
    #[must_use]
    pub fn remaining(self) -> Duration {
        let nanos = self.0.saturating_sub(boottime().as_nanos() as u64);
        Duration::from_millis(nanos / 1_000_000)
    }
}

/// Tracks how far `CLOCK_BOOTTIME` is ahead of `CLOCK_MONOTONIC`: the time spent suspended.
#[derive(Debug)]
pub(crate) struct SuspendDetector {
    baseline_offset_ns: Option<u64>,
}

impl SuspendDetector {
    pub(crate) fn new() -> Self {
        Self { baseline_offset_ns: read_boottime_offset_ns() }
    }

    /// Returns the size of the jump if the offset between the clocks has changed by more than
    /// `CLOCK_JUMP_THRESHOLD`. The new offset then becomes the baseline, so each jump is reported
    /// once.
    pub(crate) fn detect_clock_jump(&mut self) -> Option<Duration> {
        let offset_ns = read_boottime_offset_ns()?;
        self.detect_jump_from_baseline(offset_ns)
    }

    fn detect_jump_from_baseline(&mut self, offset_ns: u64) -> Option<Duration> {
        let baseline = self.baseline_offset_ns.unwrap_or(offset_ns);
        let jump = Duration::from_nanos(offset_ns.abs_diff(baseline));
        if jump > CLOCK_JUMP_THRESHOLD {
            self.baseline_offset_ns = Some(offset_ns);
            return Some(jump);
        }
        // Keep the baseline, so that small steps accumulate until they count as a jump.
        self.baseline_offset_ns = Some(baseline);
        None
    }
}

/// Returns `CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`, or `None` if this thread was delayed between
/// the readings on every attempt.
fn read_boottime_offset_ns() -> Option<u64> {
    for _ in 0..5 {
        let first = monotonic().as_nanos() as u64;
        let boot = boottime().as_nanos() as u64;
        let second = monotonic().as_nanos() as u64;
        if second.saturating_sub(first) < 5_000_000 {
            return Some(boot.saturating_sub(first));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_rounds_down_and_saturates_at_zero() {
        let remaining = Deadline::after(Duration::from_millis(500)).remaining();
        assert!(
            remaining < Duration::from_millis(500) && remaining > Duration::from_millis(300),
            "{remaining:?}"
        );
        assert_eq!(remaining.subsec_nanos() % 1_000_000, 0);
        assert_eq!(Deadline(1).remaining(), Duration::ZERO);
    }

    #[test]
    fn small_clock_steps_accumulate_and_jump_is_reported_once() {
        let ms = 1_000_000;
        let mut detector = SuspendDetector { baseline_offset_ns: Some(1000 * ms) };
        assert_eq!(detector.detect_jump_from_baseline(1000 * ms), None);
        assert_eq!(detector.detect_jump_from_baseline(1030 * ms), None);
        assert_eq!(detector.detect_jump_from_baseline(1060 * ms), Some(Duration::from_millis(60)));
        assert_eq!(detector.detect_jump_from_baseline(1060 * ms), None);
        assert_eq!(
            SuspendDetector::new().detect_clock_jump(),
            None,
            "the machine was not suspended"
        );
    }
}
