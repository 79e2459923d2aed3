//! Every bound of the runner, in one place, with its reason.

use std::time::Duration;

/// Orders that may wait for the runner's loop: four for each of the 16,384 tickets that a site may
/// hold. More means that the loop is stuck, and the runner stops reporting that it is alive (R15).
pub const MAX_ORDERS: usize = 65_536;
/// Events that may wait in the channel to the agent.
pub const EVENT_CHANNEL: usize = 256;
/// Events that may wait for room in that channel. Beyond this, a newer event about a ticket
/// replaces an older one, so the queue cannot grow much further.
pub const MAX_EVENTS: usize = 32_768;
/// History lines among them; more are dropped.
pub const MAX_NOTES: usize = 4_096;
/// Stops at a time. They never wait behind starts and monitors.
pub const MAX_STOPS: usize = 256;
/// Handlers at a time.
pub const MAX_HANDLERS: usize = 32;

/// Default time for a start.
pub const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Default time for a monitor or probe.
pub const MONITOR_TIMEOUT: Duration = Duration::from_secs(20);
/// Default spacing of monitors.
pub const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// Default number of failures that are answered by a restart.
pub const RESTARTS: u32 = 3;

/// A cluster may be busy with something else for long before it starts a service.
pub const CLUSTER_START: Duration = Duration::from_mins(10);
/// Time between two looks at the cluster of the site's nodes.
pub const CLUSTER_WATCH: Duration = Duration::from_millis(500);

/// Default time for a handler.
pub const HANDLER_TIMEOUT: Duration = Duration::from_secs(5);
/// Default spacing of a handler's runs.
pub const HANDLER_INTERVAL: Duration = Duration::from_secs(10);

/// Time for one attempt to write the DNS records; the start does not wait longer for it.
pub const DNS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a later attempt at Route 53. No start waits for it, and a distant or throttled API may
/// never answer three requests within [`DNS_TIMEOUT`].
pub const ROUTE53_TIMEOUT: Duration = Duration::from_secs(20);
/// A failed DNS update is repeated after this long, for as long as the ticket is held.
pub const DNS_RETRY: Duration = Duration::from_secs(2);
/// How long to poll the other authoritative servers for new records. Notified secondaries follow
/// within 5 s, even if their primary batches notifications.
pub const DNS_FOLLOW: Duration = Duration::from_secs(10);

/// How long a stop by the guard waits for the agent's own stop of the same ticket.
pub const LOCK_WAIT: Duration = Duration::from_millis(500);
/// The delay after a start before its daemons are looked up again, as they leave their parent's
/// process group.
pub const SETTLED: Duration = Duration::from_millis(200);
/// The default time for replaying a copy's log and promoting it.
pub const PROMOTE_TIMEOUT: Duration = Duration::from_mins(1);
/// How often the runner checks that the holder's copy is still the primary.
pub const PRIMARY_MONITOR: Duration = Duration::from_secs(2);
