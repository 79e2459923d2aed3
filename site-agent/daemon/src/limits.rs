//! The agent's timeouts, intervals and size limits. The runner's are in `runner::limits`, the
//! protocol's in `tierce_ticket::limits`.

use std::time::Duration;

pub const FOLLOWER_RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Concurrent clients of the control socket. A client that waits for a move occupies a slot.
pub const MAX_CONTROL_CLIENTS: usize = 64;
/// Large enough for a policy with 64 required attributes of maximum length.
pub const MAX_CONTROL_REQUEST_BYTES: usize = 256 * 1024;
pub const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(10);
pub const REPLY_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
pub const MAX_CLIENT_WAIT: Duration = Duration::from_hours(24);
/// The time between progress messages to a waiting client. The first one is delayed as well, so
/// quick commands send none.
pub const PROGRESS_MESSAGE_INTERVAL: Duration = Duration::from_secs(1);
/// A grant waits this long for a ticket that is in agent.toml but not yet in the ledger. A new
/// cluster needs about 4 s to elect a leader and create its tickets.
pub const TICKET_CREATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The loss of a site is one ledger entry with events for all of its tickets. Logging them all
/// would delay the starts of their resources. The history still records every event.
pub const MAX_LOGGED_EVENTS_PER_ENTRY: usize = 64;
pub const POWER_RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Equals the number of dumps that the flight recorder allows in a burst.
pub const MAX_PENDING_RECORDER_DUMPS: usize = 4;
/// An automatic dump of the flight recorder is skipped below this free space, which is four times
/// the size of a dump.
pub const MIN_FREE_BYTES_FOR_DUMP: u64 = 16 * 1024 * 1024;
pub const MAX_HISTORY_RESULTS: u32 = 10_000;

pub const DISK_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// While the agent waits for disk space, it extends systemd's start timeout by this much at each
/// check, so that systemd does not kill it.
pub const SYSTEMD_START_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// A standby agent tries this long to reach the active agent, or for as long as the active role
/// may take to move to another node.
pub const RELAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A standby agent that relays a request first tries the node that was active last. After this time
/// it tries all nodes.
pub const LAST_ACTIVE_NODE_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// An agent that hands over to another node waits at most this long for one more renewal.
pub const RENEWAL_WAIT_BEFORE_RESIGNING: Duration = Duration::from_secs(1);
/// Applies to connections within a site, to the node process or to an agent.
pub const INTRA_SITE_RECONNECT_DELAY: Duration = Duration::from_millis(100);
pub const UPLINK_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A node counts as cut off only after this many consecutive failed probes. A cut-off node also
/// needs this many polls without an active agent before it becomes a candidate again.
pub const UPLINK_FAILED_PROBE_THRESHOLD: u32 = 3;
/// The close frames leave at once. A longer wait would count against the blip budget of a restart.
pub const LINK_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(20);
/// A cut-off agent stays active at least this long before it yields, so that the CIB has time to
/// show which other agents can take over.
pub const MIN_ACTIVE_TIME_BEFORE_YIELDING: Duration = Duration::from_secs(7);
/// Equals the number of writes that a member may have in flight.
pub const MAX_PENDING_JOURNAL_WRITES: usize = 2_048;

/// Only the first tickets by name get their own metric series, about fifteen each. Totals cover all
/// tickets.
pub const MAX_TICKETS_WITH_OWN_METRICS: usize = 1_000;
/// Metrics are cached, so that many scrapers cost no more than one.
pub const SCRAPE_CACHE_TTL: Duration = Duration::from_secs(1);

/// The number of recent alarms that the status output can show.
pub const MAX_RETAINED_ALARMS: usize = 64;
/// Bounds the reload and stop requests that wait for the main loop.
pub const MAX_PENDING_MAIN_LOOP_REQUESTS: usize = 16;
/// A write is one ledger entry or one repair. The capacity is twice the number of writes caused by
/// the loss of a site that holds the maximum number of tickets.
pub const HISTORY_QUEUE_CAPACITY: usize = 1_024;
/// How often the history database is synced. This bounds the rows that a power cut can lose.
pub const HISTORY_SYNC_INTERVAL: Duration = Duration::from_mins(1);

/// The status output shows each site's eligibility for at most this many tickets; `tickets show`
/// covers the rest. The limit exists because each ticket costs a few microseconds on the member's
/// task, which must also renew leases.
pub const MAX_TICKETS_SHOWING_ELIGIBILITY: usize = 256;
/// Bounds the ledger commands that the agent itself issues, to create tickets and report results.
pub const MAX_LEDGER_COMMANDS_IN_FLIGHT: usize = 32;
pub const MAX_START_REPORT_ATTEMPTS: u32 = 5;
/// Registry changes and ticket losses are collected for this long, and then handled together.
pub const TICKET_CHANGE_BATCH_DELAY: Duration = Duration::from_millis(20);
/// The period of the main loop's housekeeping and of most background checks.
pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// While the configured lease timing differs from the ledger's, the agent tries this often to write
/// it to the ledger.
pub(crate) const LEASE_TIMING_SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the blocking threads of probes. Probes by name and by address each have this many.
pub const MAX_CONCURRENT_PROBES: usize = 16;
/// The delay doubles with each failed start.
pub const MIN_START_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Caps the retry delay, so that a repaired service restarts within this time without an operator.
pub const MAX_START_RETRY_DELAY: Duration = Duration::from_mins(1);
/// How long a move or a revoke waits for a site to withdraw a reported fault. A repaired standby
/// needs this time to run one probe at the default interval and to publish the result.
pub const FAULT_WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a move waits for its target to test its endpoints. A silent name server fails its
/// test sooner. It leaves no time for a second request to a silent target.
pub const MOVE_CHECK_TIMEOUT: Duration = FAULT_WITHDRAWAL_TIMEOUT;
/// How long a move waits for the holder's objection. A move away from a hung holder must go on.
pub const HOLDER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces [`MOVE_CHECK_TIMEOUT`] if the client's wait is even shorter than this.
pub const MIN_MOVE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
pub const MIN_HEALTH_PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// Limits a status response, a metrics scrape and a batch of alerts, because the loss of a site can
/// cause a finding for each ticket.
pub const MAX_REPORTED_FINDINGS: usize = 100;
/// A newly started agent sends no alerts for events that are older than this.
pub const MAX_ALERT_BACKLOG_AGE: Duration = Duration::from_mins(1);
pub const MAX_ALERT_POLL_INTERVAL: Duration = Duration::from_secs(5);
pub const FENCE_DEVICE_MONITOR_INTERVAL: Duration = Duration::from_mins(1);
/// During a graceful shutdown, the agent waits for the release of its tickets for one stop budget
/// plus this time, counted from the end of the last stop.
pub const SHUTDOWN_RELEASE_GRACE: Duration = Duration::from_secs(5);
/// The service manager's watchdog is fed only if the member responds within this time.
pub const MEMBER_TASK_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time estimates use this value until a journal write has been measured.
pub const ASSUMED_FSYNC_LATENCY: Duration = Duration::from_millis(2);

/// The time limit for each command and query that contributes to a diagnostic report.
pub const DIAGNOSTIC_QUERY_TIMEOUT: Duration = Duration::from_secs(4);
pub const MAX_DIAGNOSTIC_OUTPUT_BYTES: usize = 8 << 20;
/// How long the report of a start waits for a routing daemon to send the route. It covers two
/// checks of OSPF, which may hold a change back.
pub const EXPORT_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);
pub const EXPORT_CONFIRMATION_INTERVAL: Duration = Duration::from_millis(50);
/// A router may answer a new route by ending the session. The loss of all sessions this soon after
/// a move undoes the move at once.
pub const ROUTE_REJECTION_WINDOW: Duration = Duration::from_secs(2);
/// For this many times `handover-after`, a service that clients have never reached since its start
/// counts as a failed start, and may return to the site that it came from.
pub const UNCONFIRMED_START_DELAYS: u32 = 3;

/// The normal time between observations of a data store. Each poll that finds a change costs one
/// ledger entry.
pub const COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between observations of a data store right after a change of the ticket's state, and
/// for a busy primary. It is also the first delay of a copy's retries.
pub const COPY_FAST_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The first grant waits this long for a copy whose server is starting.
pub const COPY_STARTUP_TIMEOUT: Duration = Duration::from_mins(1);
/// Does not apply to long actions, such as a rewind or a seed.
pub const DRIVER_ACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, a copy task stops waiting for the ledger and observes the store again.
pub const COPY_LEDGER_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough to run each kind of driver action once, each followed by a report to the ledger.
pub const MAX_COPY_STEPS_PER_POLL: usize = 12;
/// Limits the retries when a copy's promotion or report fails. The doubling delays add up to 2.5 s.
pub const MAX_COPY_COMMIT_RETRIES: u32 = 6;
/// A primary's write rate is estimated from this many recent polls. The estimate decides how far
/// ahead of its log the ceiling is set.
pub const WRITE_RATE_SAMPLES: usize = 10;
/// The minimum distance from the end of a primary's log to its ceiling, if `max-loss` is zero or a
/// duration.
pub const MIN_CEILING_HEADROOM_BYTES: u64 = 64 * 1024;
/// Replaces `MIN_CEILING_HEADROOM_BYTES` for a store that counts transactions.
pub const MIN_CEILING_HEADROOM_TRANSACTIONS: u64 = 100;
/// A planned move is cancelled if the successor's copy has not caught up within this time (D4).
pub const SUCCESSOR_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Before a move, the successor gets two polls to report its position, however short the wait (O5).
pub const MIN_CATCH_UP_TIMEOUT: Duration = COPY_POLL_INTERVAL.saturating_mul(2);
/// How long a primary may prepare a move while clients still write (O5).
pub const MOVE_PREPARATION_TIMEOUT: Duration = Duration::from_mins(5);
/// The same before a shutdown. PostgreSQL may need 30 s to copy a slot, and gets half of this time.
pub const SHUTDOWN_PREPARATION_TIMEOUT: Duration = Duration::from_mins(1);
/// After that, a shutdown waits this long for rollbacks. systemd forces a reboot after 30 minutes.
pub const SHUTDOWN_ROLLBACK_TIMEOUT: Duration = Duration::from_mins(15);
/// A shutdown does not prepare a store that needs longer to answer.
pub const SHUTDOWN_OBSERVATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The preparation of a move waits this long for new reports from the target's standbys.
pub const SUCCESSOR_REPORT_TIMEOUT: Duration = Duration::from_secs(6);
/// A target's driver reports an obstacle if its checks for a move take longer.
pub const PROMOTION_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Outside a planned move, the release of a ticket waits this long for a standby to receive the
/// last writes. Must be less than `SHUTDOWN_RELEASE_GRACE`.
pub const LAST_WRITES_REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
/// A node's promotion waits this long for the old primary's agent to report after its stop (D4).
/// It is half of the default start timeout of `ocf:tierce:primary`.
pub const DEMOTION_REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Another node has this long to replace a stuck primary, before the ticket leaves the site.
pub const STUCK_PRIMARY_SITE_GRACE: Duration = Duration::from_secs(15);
/// A node's copies count as unknown when its agent has sent no request for this long, and for
/// longer than the ring waits for a silent node.
pub const NODE_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node publishes the rank of each of its copies (its preference for promotion) as a CIB
/// attribute, and checks this often that the attributes are up to date.
pub const COPY_RANK_SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// `ocf:tierce:primary` waits this long for an agent that is restarting.
pub const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(2);
/// The monitor of `ocf:tierce:primary` waits only this long for the agent, because a stop may be
/// queued behind the monitor.
pub const AGENT_PING_TIMEOUT: Duration = Duration::from_millis(200);
/// The monitor of `ocf:tierce:primary` fails when the agent has not responded for this long.
pub const AGENT_UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The monitor of `ocf:tierce:primary` tolerates an election in the store's own cluster for this
/// long.
pub const STORE_ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// A copy that the store's own cluster has elected keeps its rank this long while its state is
/// unknown. This is shorter than Patroni's minimum `ttl`, so a dead leader loses its rank before
/// Patroni elects another.
pub const UNKNOWN_STORE_LEADER_GRACE: Duration = Duration::from_secs(15);
/// A demotion on a node waits this long for a start of the store that is in progress.
pub const DEMOTE_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
pub const MAX_COPY_REJOIN_RETRY_DELAY: Duration = Duration::from_secs(30);
pub const STORE_RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
pub const STORE_RECONCILE_TIMEOUT: Duration = Duration::from_mins(10);
pub const LONG_DRIVER_ACTION_TIMEOUT: Duration = Duration::from_hours(72);

/// Output beyond this size is discarded.
pub const MAX_HANDLER_OUTPUT_BYTES: usize = 4_096;
/// The maximum number of executables in a handler directory.
pub const MAX_HANDLER_PROGRAMS: usize = 64;
pub const MAX_PENDING_COPY_REQUESTS: usize = 4;
pub const COPY_TASK_START_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Outlasts the freeze for a snapshot, and the failover of a storage path.
pub const DEFAULT_MAX_DISK_STALL: Duration = Duration::from_secs(30);
/// How long the main loop waits for a write to the data directory. It is within the blip budget of
/// every profile.
pub const BACKGROUND_WRITE_WAIT: Duration = Duration::from_millis(50);
/// How long a reload waits for its file and the routes' keys. No ticket starts meanwhile.
pub(crate) const RELOAD_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reload waits for unit files and agents' metadata, to rule out duplicate resources.
pub(crate) const RELOAD_DUPLICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a reload waits for the addresses of the members' new names.
pub(crate) const RELOAD_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reload waits for the ledger to record new service addresses.
pub(crate) const RELOAD_CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// The same wait for a start. It outlasts lost commands, because a failed start moves the ticket.
pub(crate) const START_CLAIM_TIMEOUT: Duration =
    tierce_ticket::limits::COMMAND_TIMEOUT.saturating_mul(3);
/// How long a start waits for another site to release a ticket that shares a service with it.
pub(crate) const SHARED_SERVICE_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for a new agent's first search for such services.
pub(crate) const SHARED_SERVICE_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long that search leaves out an OCF agent that has given no metadata.
pub(crate) const METADATA_RETRY_DELAY: Duration = Duration::from_mins(1);
/// How long a reload waits for the certificate's files. Renewals go on meanwhile.
pub const CERTIFICATE_RELOAD_WAIT: Duration = Duration::from_secs(1);

/// How often an agent asks its node whether the site has a newer `agent.toml`.
pub const SITE_FILE_POLL_INTERVAL: Duration = Duration::from_millis(250);
pub const SITE_FILE_CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a node tries again to put the site's file in force.
pub const SITE_FILE_RETRY_DELAY: Duration = Duration::from_secs(3);
/// How long a ring must have had quorum before a node shares an edited file.
pub const SITE_FILE_RESTORE_GRACE: Duration = Duration::from_secs(2);
/// An outdated node delays its activation at most this long to get the site's file.
pub const SITE_FILE_CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Status names a node that has not confirmed the site's file after this time.
pub const SITE_FILE_LAG_REPORT_DELAY: Duration = Duration::from_secs(10);
/// How long a reload on standby waits for the active agent to tell the ledger's policies.
pub const STANDBY_POLICY_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How many replaced copies of `agent.toml` a node keeps.
pub const MAX_PREVIOUS_SITE_FILES: usize = 8;
/// A site repeats its description this often, because a full queue drops it.
pub const DESCRIPTION_RESEND_INTERVAL: Duration = Duration::from_mins(5);
/// Applies separately to the differences between sites, and to those from the ledger.
pub const MAX_REPORTED_DIFFERENCES: usize = 256;
pub const MAX_DIFFERENCE_WARNINGS: usize = 8;

/// The time for a standby's clean shutdown and its start, when an operator restarts it.
pub(crate) const STANDBY_RESTART_TIMEOUT: Duration = Duration::from_mins(10);

/// How long status shows why such a restart has failed, so that the waiting command can read it.
pub(crate) const RESTART_ERROR_HOLD_TIME: Duration = Duration::from_secs(5);
