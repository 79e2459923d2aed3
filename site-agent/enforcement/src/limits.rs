//! Every bound of this crate, with its reason.

use std::time::Duration;

/// Default time for a planned stop. It exceeds systemd's default of 90 s, so systemd acts first.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(100);
/// A unit with a longer `TimeoutStopSec` gets that time and this margin by default.
pub const UNIT_STOP_MARGIN: Duration = Duration::from_secs(10);
/// The greatest such default. It stands for `TimeoutStopSec=infinity`.
pub const MAX_UNIT_STOP_TIMEOUT: Duration = Duration::from_hours(1);
/// A resource that was well for this long has its failures forgiven.
pub const FORGIVE_AFTER: Duration = Duration::from_mins(10);
/// A result of a probe is good for a start within this time.
pub const PROBE_FRESH: Duration = Duration::from_secs(10);
/// A standby probes a resource at its monitor interval, but not more often than this.
pub const STANDBY_PROBE: Duration = Duration::from_secs(2);
/// A failed stop is repeated after this long, until the last resort is due.
pub const STOP_RETRY: Duration = Duration::from_millis(200);
/// And after that, for as long as it fails.
pub const STOP_RETRY_LATE: Duration = Duration::from_secs(5);
/// A late retry gets as long as the stop has taken so far, up to this.
pub const MAX_STOP_RETRY_TIMEOUT: Duration = Duration::from_mins(10);
/// A stop gets at least this long, however little is left: less would only kill it half way.
pub const MIN_STOP: Duration = Duration::from_millis(50);
