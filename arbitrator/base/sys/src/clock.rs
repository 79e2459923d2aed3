//! The kernel's clocks. They are read through libc, so that tests can fake them. No read allocates.
//!
//! Linux has had these clocks since 2.6.39. If one is unreadable all the same, the read panics,
//! because no substitute value is safe. Returning zero would extend a lease, and returning a time
//! in the far future would end a promise early.

use std::time::{Duration, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// Returns `CLOCK_BOOTTIME`, which counts through a suspend. Use it for a time that must not end
/// late, such as a holder's lease.
pub fn boottime() -> Duration {
    try_boottime().expect("Linux has CLOCK_BOOTTIME")
}

/// Like [`boottime`], but returns `None` instead of panicking. This is for the guard, which must
/// stop the services even if the clock fails.
pub fn try_boottime() -> Option<Duration> {
    clock_gettime(ClockId::CLOCK_BOOTTIME).ok().map(Duration::from)
}

/// Returns `CLOCK_MONOTONIC`, which stands still during a suspend. Use it for a time that must not
/// end early, such as a voter's promise.
pub fn monotonic() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux has CLOCK_MONOTONIC").into()
}

/// Returns the time since 1970 UTC, or zero if the clock is set earlier. It can jump either way,
/// so no lease may depend on it.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
