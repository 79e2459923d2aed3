//! Timeouts and retry intervals for the resources of a ticket.

use std::time::Duration;

/// Applies to planned stops. Exceeds systemd's default of 90 s, so that systemd times out first.
pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(100);
/// Added to a unit's `TimeoutStopSec` to derive the default stop timeout.
pub const UNIT_STOP_MARGIN: Duration = Duration::from_secs(10);
/// Caps the derived timeout of a unit with `TimeoutStopSec=infinity`.
pub const MAX_UNIT_STOP_TIMEOUT: Duration = Duration::from_hours(1);
/// A running resource's restart count is reset this long after its last failure.
pub const FAILURE_EXPIRY: Duration = Duration::from_mins(10);
/// An older probe is repeated before a start.
pub const MAX_PROBE_AGE: Duration = Duration::from_secs(10);
/// A standby probes at the resource's monitor interval, but never more often than this.
pub const MIN_STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Applies until the last resort is due.
pub const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Applies once the last resort is due, for as long as the stop keeps failing.
pub const OVERDUE_STOP_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A late retry's timeout equals the time that the stop has taken so far, up to this limit.
pub const MAX_STOP_RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// Applies even if less budget remains, because a shorter timeout would only abort the stop
/// halfway.
pub const MIN_STOP_TIMEOUT: Duration = Duration::from_millis(50);
