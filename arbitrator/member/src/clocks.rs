//! The system's clocks. They are read through libc, so that a test can replace them.

use tierce_sys::clock::{boottime, monotonic, unix_time};
use tierce_ticket::time::{ClockReadings, HolderTime, VoterTime};

/// Voter time is the monotonic clock. Holder time is the boot-time clock, which also advances
/// during suspend.
pub fn now() -> ClockReadings {
    ClockReadings {
        voter: VoterTime::from_nanos(monotonic().as_nanos() as u64),
        holder: HolderTime::from_nanos(boottime().as_nanos() as u64),
        wall_ms: unix_time().as_millis() as u64,
    }
}
