//! Timeouts and limits of the link to the guard.

use std::time::Duration;

/// The first delay between attempts to connect to the guard. It doubles with each attempt.
pub const MIN_RECONNECT_BACKOFF: Duration = Duration::from_millis(10);
pub const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(2);
/// The lower bound for `GuardTiming::response_timeout`.
pub const MIN_GUARD_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before a refused ticket is armed again.
pub const REARM_DELAY: Duration = Duration::from_millis(100);
/// The link reports a ticket as refused after this many refusals in a row.
pub const ARM_REFUSALS_BEFORE_REPORT: u32 = 50;
/// At most this many requests await a reply at once, so that they cannot fill the socket's buffer.
pub const MAX_PENDING_REQUESTS: usize = 64;
/// `KernelLeases::publish` skips an unchanged lease for this long. After that it writes the lease
/// again, in case the lease file was deleted.
pub const LEASE_REPUBLISH_INTERVAL: Duration = Duration::from_millis(250);
