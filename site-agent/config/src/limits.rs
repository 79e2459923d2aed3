//! Defaults and bounds of the settings.

use std::time::Duration;

/// Covers one step of fencing a site, including all device levels. Timeouts in a device's
/// parameters extend it.
pub const MIN_SITE_FENCE_TIMEOUT: Duration = Duration::from_mins(1);
pub const DEFAULT_DNS_TTL_SECS: u32 = 5;
pub const DEFAULT_BGP_HOLD_TIME: Duration = Duration::from_secs(9);
/// A `max-loss` in time must exceed the lease by this. The primary's report and the standby's are
/// each up to one poll old, and the standby needs some room to lag.
pub const LOSS_TIME_MARGIN: Duration = Duration::from_secs(4);
/// The longest `max-loss` in time. The primary's agent keeps a sample for each second of it.
pub const MAX_LOSS_TIME: Duration = Duration::from_hours(1);
/// The default time for a planned demotion. Clients may be unable to write meanwhile.
pub(crate) const DEFAULT_DEMOTE_TIMEOUT: Duration = Duration::from_secs(20);
