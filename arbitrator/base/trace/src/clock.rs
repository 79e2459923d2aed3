//! The two clocks of a record: the time since boot, which never jumps, and the wall clock.
//!
//! Both are read through libc, so that tools which fake a process's time affect them.

use tierce_sys::clock::{boottime, unix_time};

/// Supplies the timestamps of records. Tests can shift its wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecorderClock {
    wall_offset_ns: i64,
}

impl RecorderClock {
    pub const fn system() -> Self {
        Self { wall_offset_ns: 0 }
    }

    /// The machine's clocks, with the wall clock off by this many seconds. Labs and tests use it to
    /// show that the order of records survives that.
    pub const fn with_wall_offset(seconds: i64) -> Self {
        Self { wall_offset_ns: seconds.saturating_mul(1_000_000_000) }
    }

    /// Nanoseconds since boot, suspended time included.
    pub(crate) fn boot_ns() -> u64 {
        boottime().as_nanos() as u64
    }

    /// Nanoseconds since 1970, UTC.
    pub(crate) fn wall_ns(self) -> u64 {
        (unix_time().as_nanos() as u64).saturating_add_signed(self.wall_offset_ns)
    }
}
