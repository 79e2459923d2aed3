//! Defaults and bounds of the settings.

use std::time::Duration;

/// Time for one step of switching a whole site off, levels of its devices included. Timeouts in
/// the parameters of a device extend it.
pub const SWITCH_OFF_WITHIN: Duration = Duration::from_mins(1);
/// Default TTL of DNS records, seconds.
pub const DNS_TTL: u32 = 5;
/// Default hold time of BGP.
pub const BGP_HOLD: Duration = Duration::from_secs(9);
/// A `max-loss` in time must exceed the lease by this. The primary's report and the standby's are
/// each up to one poll old, and the standby needs some room to lag.
pub const LOSS_TIME_MARGIN: Duration = Duration::from_secs(4);
/// The longest `max-loss` in time. The primary's agent keeps a sample for each second of it.
pub const LOSS_TIME_LONGEST: Duration = Duration::from_hours(1);
/// The default time for a planned demotion. Clients may be unable to write meanwhile.
pub(crate) const DEMOTE_TIMEOUT: Duration = Duration::from_secs(20);
