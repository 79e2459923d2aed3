//! The daemon's limits, timeouts and intervals.
//!
//! The limits of the network link are in `tierce_link::limits`, and those of the ticket protocol in
//! `tierce_ticket::limits`.

use std::time::Duration;

/// Enough for 5,000 tenants with three sites each.
pub(crate) const MAX_LINK_CONNECTIONS: usize = 16_384;
pub(crate) const LINK_EVENT_QUEUE_CAPACITY: usize = 4_096;
/// The lease renewal period that the arbitrator assumes for a tenant's connections, until the
/// tenant has a ledger with its own lease times.
pub(crate) const RENEWAL_PERIOD_FOR_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of lost lease renewals that the idle timeout for connections allows for, at one
/// renewal per `RENEWAL_PERIOD_FOR_IDLE_TIMEOUT`.
pub(crate) const LOST_RENEWALS_FOR_IDLE_TIMEOUT: u32 = 6;

pub(crate) const MAX_CONTROL_CLIENTS: usize = 16;
/// Limits a request on the control socket, and a join string read from standard input. Valid ones
/// are far shorter.
pub(crate) const MAX_REQUEST_BYTES: u64 = 64 * 1024;
pub(crate) const CONTROL_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the reply to a control command may take. Removing a tenant is slow, because it waits
/// for the tenant's last journal write.
pub(crate) const CONTROL_REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// This many tenants, in name order, get metric series of their own. The rest are summed under the
/// label `_others`. Each tenant adds up to 17 series.
pub(crate) const MAX_TENANTS_WITH_OWN_METRICS: usize = 2_000;
pub(crate) const SNAPSHOT_CACHE_TTL: Duration = Duration::from_millis(500);
pub(crate) const MEMBER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const MAX_ALARMS_PER_TENANT: usize = 8;
/// A tenant's alarms trigger at most one flight recorder dump in this interval.
pub(crate) const MIN_RECORDER_DUMP_INTERVAL: Duration = Duration::from_mins(10);
pub(crate) const MAX_ALARM_OR_REASON_BYTES: usize = 600;

/// How often the maintenance loop scans the tenants for changed files, expiring certificates and
/// due restarts.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// The maintenance scan pauses after this many tenant directories, to leave CPU time for the
/// protocol.
pub(crate) const TENANTS_PER_SCAN_BATCH: usize = 16;
pub(crate) const TENANT_SCAN_PAUSE: Duration = Duration::from_millis(5);
pub(crate) const TENANT_SCANS_PER_QUOTA_CHECK: u32 = 5;
/// With one scan per `MAINTENANCE_INTERVAL`, refused connections are logged at most once a minute.
pub(crate) const TENANT_SCANS_PER_REFUSAL_LOG: u32 = 30;
/// The wait before the first restart of a tenant whose member or disk has failed. Each further
/// failure doubles it. A restart also waits until the disk has room.
pub(crate) const INITIAL_TENANT_RESTART_DELAY: Duration = Duration::from_secs(2);
/// Caps the backoff, so that a tenant recovers without an operator once the disk works again.
pub(crate) const MAX_TENANT_RESTART_DELAY: Duration = Duration::from_mins(5);
/// A tenant that has been served for this long counts as recovered, and its retry delay is reset.
/// If the disk were still bad, the tenant's first writes would have failed by then.
pub(crate) const BACKOFF_RESET_UPTIME: Duration = Duration::from_secs(10);
pub(crate) const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_hours(1);
pub(crate) const CRL_FETCH_INTERVAL: Duration = Duration::from_hours(1);
/// The revocation list is fetched soon after a membership change, because removing a member also
/// revokes its certificates.
pub(crate) const CRL_FETCH_DELAY_AFTER_RECONFIG: Duration = Duration::from_secs(10);
pub(crate) const MAX_CONCURRENT_CA_REQUESTS: usize = 4;
/// A tenant's member is stopped when its store exceeds this multiple of the quota. This protects
/// the disk, which all tenants share.
pub(crate) const STORE_QUOTA_STOP_FACTOR: u64 = 2;

pub(crate) const MEMBER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for all members to stop. The daemon's whole shutdown must fit into two seconds,
/// including `LINK_SHUTDOWN_TIMEOUT` and `RUNTIME_SHUTDOWN_TIMEOUT`.
pub(crate) const STOP_ALL_MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the shutdown waits for the peers to learn that their connections are closed.
pub(crate) const LINK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// The shutdown abandons threads that are still busy after this time, such as in name resolution.
pub(crate) const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);
/// Starting a member is retried, because the tenant's previous member may still hold the store's
/// lock.
pub(crate) const MEMBER_START_ATTEMPTS: u32 = 100;
pub(crate) const MEMBER_START_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The daemon retries locking the data directory at startup, because a `tenant` subcommand may
/// briefly hold the lock.
pub(crate) const DATA_DIR_LOCK_ATTEMPTS: u32 = 40;
pub(crate) const DATA_DIR_LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The watchdog and `/healthz` detect a stuck main loop by missing heartbeats.
pub(crate) const MAIN_LOOP_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Threads for blocking work: opening stores, resolving names.
pub(crate) const MAX_BLOCKING_THREADS: usize = 8;
