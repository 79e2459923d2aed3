//! Defaults and bounds of the settings.

use std::time::Duration;

/// The shortest timeout for powering one machine of another site on or off, across all fencing
/// levels. `FenceConfig::power_switch_timeout` raises it for devices with long timeouts.
pub const MIN_SITE_FENCE_TIMEOUT: Duration = Duration::from_mins(1);
pub const DEFAULT_DNS_TTL_SECS: u32 = 5;
pub const DEFAULT_BGP_HOLD_TIME: Duration = Duration::from_secs(9);
/// Outlasts the restart of a router's daemon. With the default hold time of BGP, a lost uplink is
/// answered after about 20 s.
pub const DEFAULT_HANDOVER_DELAY: Duration = Duration::from_secs(12);
pub(crate) const MIN_HANDOVER_DELAY: Duration = Duration::from_secs(3);
pub(crate) const DEFAULT_PROBE_INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const MAX_PROBES_PER_TICKET: usize = 8;
/// A `max-loss` that is given as a time must exceed the promise duration by at least this margin.
/// The positions reported by the primary and the standby can each be one polling interval old, and
/// the standby needs some room to lag.
pub const DATA_LOSS_TIME_MARGIN: Duration = Duration::from_secs(4);
/// The upper bound of a `max-loss` that is given as a time. It bounds memory, because the primary's
/// agent remembers one log position for each second of `max-loss`.
pub const MAX_DATA_LOSS_TIME: Duration = Duration::from_hours(1);
/// How long the planned demotion of a primary database may take, unless `[ticket.data]` sets
/// `stop-timeout`. Clients may be unable to write during the demotion.
pub(crate) const DEFAULT_DEMOTE_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const DEFAULT_STUCK_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const MIN_STUCK_TIMEOUT: Duration = Duration::from_secs(1);
