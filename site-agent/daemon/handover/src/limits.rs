//! The times that keep a ticket from bouncing between sites.

use std::time::Duration;

/// How often a site reconsiders handing over a failed ticket. A failed stop also gets at least this
/// long to recover before a forced revoke.
pub const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// When a ticket returns after a handover, this site initially keeps it this long before it hands
/// it over again.
pub const INITIAL_HANDOVER_BACKOFF: Duration = Duration::from_secs(20);
/// The backoff doubles with each handover, up to this limit.
pub const MAX_HANDOVER_BACKOFF: Duration = Duration::from_mins(10);
/// The backoff returns to its initial value if this site has needed no handover for this long.
pub const HANDOVER_BACKOFF_RESET_AFTER: Duration = Duration::from_hours(1);
/// An outage is timed anew after a longer gap between two observations, because it may have ended
/// meanwhile.
pub const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(5);
/// After a start, routes have this long to reach all sites before a probe's failure counts.
pub const ROUTE_CONVERGENCE_TIME: Duration = Duration::from_secs(10);
