//! Timeouts and retry intervals for the resources of a ticket.

use std::time::Duration;

/// Applies to planned stops. Exceeds systemd's default of 90 s, so that systemd times out first.
pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(100);
/// Added to a unit's `TimeoutStopSec` to derive the default stop timeout.
pub const UNIT_STOP_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// Caps the stop timeout that is derived from a unit's `TimeoutStopSec`, which may be `infinity`.
pub const MAX_UNIT_STOP_TIMEOUT: Duration = Duration::from_hours(1);
/// A running resource's restart count is reset this long after its last failure.
pub const RESTART_COUNT_EXPIRY: Duration = Duration::from_mins(10);
/// A resource that was last seen stopped longer ago than this is probed again before its start.
pub const MAX_PROBE_AGE_AT_START: Duration = Duration::from_secs(10);
/// A standby probes at the resource's monitor interval, but never more often than this.
pub const MIN_STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before a failed stop is retried, until `OVERDUE_STOP_RETRY_INTERVAL` takes over.
pub const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The slower retry interval for a stop that keeps failing after the guard's last resort is due. A
/// planned stop switches to this interval once the stop has lasted this long.
pub const OVERDUE_STOP_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// When a planned or overdue stop is retried, its timeout grows to the time spent stopping so far.
/// This constant caps that growth.
pub const MAX_STOP_RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// An urgent stop action gets this much time even if less of the stop budget remains, because a
/// shorter timeout would only abort the action halfway.
pub const MIN_URGENT_STOP_TIMEOUT: Duration = Duration::from_millis(50);
