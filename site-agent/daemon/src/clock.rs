//! The holder's clock. It is read through libc, so that a test can fake it.

use tierce_sys::clock::{boottime, unix_time};
use tierce_ticket::time::HolderTime;

/// Reads `CLOCK_BOOTTIME`, which keeps counting during suspend.
pub(crate) fn now() -> HolderTime {
    HolderTime::from_nanos(boottime().as_nanos() as u64)
}

/// Only for display and for booth's environment variables, never for lease decisions.
pub(crate) fn to_unix_seconds(at: HolderTime) -> u64 {
    (unix_time() + at.since(now())).as_secs()
}
