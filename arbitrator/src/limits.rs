//! The daemon's limits, timeouts and intervals.
//!
//! The link has its own (`tierce_link::limits`), the protocol too (`tierce_ticket::limits`).

use std::time::Duration;

/// Enough for 5,000 tenants with three sites each.
pub(crate) const MAX_CONNECTIONS: usize = 16_384;
pub(crate) const EVENT_QUEUE_CAPACITY: usize = 4_096;
/// The renewal period from which the link's idle timeout is derived. Both sides announce an idle
/// timeout, and the shorter one applies. So that the site's applies, this period must be longer
/// than that of the slowest profile (cautious: P = 8 s).
pub(crate) const MAX_RENEWAL_PERIOD: Duration = Duration::from_secs(10);
/// Determines the link's idle timeout, together with `MAX_RENEWAL_PERIOD`.
pub(crate) const MAX_LOST_RENEWALS: u32 = 6;

pub(crate) const MAX_CONTROL_CLIENTS: usize = 16;
/// Ample, because the longest request only names a tenant.
pub(crate) const MAX_REQUEST_BYTES: u64 = 64 * 1024;
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Generous, because removing a tenant waits for its last journal write.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Tenants with metric series of their own, the first by name; the rest is added up under the
/// label `_others`. 2,000 tenants make some 20,000 series.
pub(crate) const MAX_LABELLED_TENANTS: usize = 2_000;
pub(crate) const STATS_CACHE_TTL: Duration = Duration::from_millis(500);
pub(crate) const MEMBER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const MAX_ALARMS_PER_TENANT: usize = 8;
/// Applies per tenant, to the flight recorder dumps that alarms trigger.
pub(crate) const MIN_DUMP_INTERVAL: Duration = Duration::from_mins(10);
pub(crate) const MAX_REASON_BYTES: usize = 600;

/// The length of one round of checks on files, quotas and certificates.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// The scan pauses after this many tenant directories, to leave CPU time for the protocol.
pub(crate) const SCAN_BATCH_SIZE: usize = 16;
pub(crate) const SCAN_BATCH_PAUSE: Duration = Duration::from_millis(5);
pub(crate) const ROUNDS_PER_QUOTA_CHECK: u32 = 5;
/// Once a minute.
pub(crate) const ROUNDS_PER_REFUSAL_LOG: u32 = 30;
/// The first wait before retrying a tenant that a disk fault has stopped. Each retry doubles it.
/// There is no retry until the disk has room.
pub(crate) const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Caps the backoff, so that a tenant recovers without an operator once the disk works again.
pub(crate) const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);
/// A tenant that has been served for this long has recovered, and its next failure counts as new.
/// If its disk were still bad, its first decisions would have stopped it.
pub(crate) const BACKOFF_RESET_UPTIME: Duration = Duration::from_secs(10);
pub(crate) const MIN_CERT_RENEWAL_DELAY: Duration = Duration::from_secs(5);
pub(crate) const MAX_CERT_RENEWAL_DELAY: Duration = Duration::from_hours(1);
pub(crate) const CRL_FETCH_INTERVAL: Duration = Duration::from_hours(1);
/// Short, because removing a member also revokes its certificates.
pub(crate) const CRL_FETCH_DELAY_AFTER_RECONFIG: Duration = Duration::from_secs(10);
pub(crate) const MAX_CONCURRENT_CA_REQUESTS: usize = 4;
/// The multiple of its store quota at which a tenant's member is stopped. All tenants share the
/// disk.
pub(crate) const STORE_STOP_FACTOR: u64 = 2;

pub(crate) const MEMBER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The whole shutdown, including the link and the runtime, must fit into two seconds.
pub(crate) const STOP_ALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the connection close to reach the peers.
pub(crate) const LINK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// Threads that may still be busy (name resolution) are left behind after this time.
pub(crate) const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
/// A tenant's previous member task may still hold the store when the next one starts.
pub(crate) const MEMBER_START_ATTEMPTS: u32 = 100;
pub(crate) const MEMBER_START_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A tenant command may briefly hold the lock of the data directory when the daemon starts.
pub(crate) const LOCK_ATTEMPTS: u32 = 40;
pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The watchdog and `/healthz` detect a stuck main loop by missing heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Threads for blocking work: opening stores, resolving names.
pub(crate) const MAX_BLOCKING_THREADS: usize = 8;
