//! The runner's queue bounds, timeouts and defaults.

use std::time::Duration;

/// Allows four commands for each of the 16,384 tickets that a site may hold. An overflow means that
/// the loop is stuck, and the runner stops reporting liveness (R15).
pub const MAX_QUEUED_COMMANDS: usize = 65_536;
pub const EVENT_CHANNEL_CAPACITY: usize = 256;
/// Beyond this many queued events, a newer event about a ticket replaces an older one, so the queue
/// cannot grow much further.
pub const MAX_QUEUED_EVENTS: usize = 32_768;
/// Further history lines are dropped until the agent has received some.
pub const MAX_QUEUED_HISTORY_LINES: usize = 4_096;
/// Limits the stop actions of all tickets together. Starts and monitors do not count towards it, so
/// they cannot use up the permits that stops need.
pub const MAX_CONCURRENT_STOPS: usize = 256;
pub const MAX_CONCURRENT_HANDLERS: usize = 32;

pub const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(20);
/// Also applies to probes.
pub const DEFAULT_MONITOR_TIMEOUT: Duration = Duration::from_secs(20);
pub const DEFAULT_MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// After this many restarts of a resource, its next failure makes the site give up on running the
/// ticket.
pub const DEFAULT_MAX_RESTARTS: u32 = 3;

/// Generous, because a cluster may have to finish other transitions before it starts a service.
pub const CLUSTER_SERVICE_START_TIMEOUT: Duration = Duration::from_mins(10);
pub const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub const DEFAULT_HANDLER_TIMEOUT: Duration = Duration::from_secs(5);
pub const DEFAULT_HANDLER_INTERVAL: Duration = Duration::from_secs(10);

/// Time for one attempt to write the DNS records; the start does not wait longer for it.
pub const DNS_UPDATE_TIMEOUT: Duration = Duration::from_secs(2);
/// A late DNS update that meets a newer term fails the start only within this time. After it, the
/// service has clients, and the record is only reported.
pub const DNS_START_CONFIRMATION_TIME: Duration = Duration::from_secs(30);
/// The time limit for retries and checks at Route 53. It is longer than [`DNS_UPDATE_TIMEOUT`],
/// because a distant or throttled API may never answer the update's three requests in that time,
/// and because no start waits for a retry.
pub const ROUTE53_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for retries and checks at a name server.
pub const DNS_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// A failed DNS update is repeated after this long, for as long as the ticket is held. So is a
/// check whose result differs from what status says.
pub const DNS_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often a holder reads a name back, and a standby tests it. Both use one interval, so that a
/// standby knows of a shared fault about when the holder looks for a better site.
pub const DNS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Checks must fail for this long before status reports them. A name server restarts faster.
pub const DNS_FAILURE_GRACE: Duration = Duration::from_secs(4);
/// A new reason for the same kind of error is reported once it has been steady for this long.
pub const DNS_REASON_SETTLE_TIME: Duration = Duration::from_secs(10);
pub const MAX_CONCURRENT_DNS_CHECKS: usize = 64;
/// Replaces [`DNS_CHECK_INTERVAL`], because AWS allows an account only five requests a second.
pub const ROUTE53_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The least time between two checks at Route 53. A check has two requests, so a site uses a fifth
/// of the account's rate at most, however many names it has.
pub const ROUTE53_CHECK_SPACING: Duration = Duration::from_secs(2);
/// How often a standby tests its permission to write. Each test is an error in CloudTrail.
pub const ROUTE53_WRITE_TEST_INTERVAL: Duration = Duration::from_mins(5);
/// How long the other authoritative servers may lack new records. Notified secondaries follow
/// within 5 s, even if their primary batches notifications.
pub const DNS_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Bounds how long the agent and the guard's stop command wait for each other on the same ticket.
pub const TICKET_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// A ticket's processes are scanned again this long after a start, because daemons leave their
/// parent's process group.
pub const PROCESS_RESCAN_DELAY: Duration = Duration::from_millis(200);
/// Includes the time for replaying the copy's log.
pub const DEFAULT_PROMOTE_TIMEOUT: Duration = Duration::from_mins(1);
/// How often the runner checks that the holder's copy is still the primary.
pub const PRIMARY_MONITOR_INTERVAL: Duration = Duration::from_secs(2);
