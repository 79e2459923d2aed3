//! The clock on which this site measures its leases. It is read through libc, so that a test can
//! fake it.

use tierce_sys::clock::{boottime, unix_time};
use tierce_ticket::time::HolderTime;

/// Reads `CLOCK_BOOTTIME`, which keeps counting during suspend.
pub(crate) fn now() -> HolderTime {
    HolderTime::from_nanos(boottime().as_nanos() as u64)
}

/// Use the result only for display and for the booth-compatible environment variables. The wall
/// clock can jump, so it must never decide about a lease.
pub(crate) fn to_unix_seconds(at: HolderTime) -> u64 {
    (unix_time() + at.since(now())).as_secs()
}
