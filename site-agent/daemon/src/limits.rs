//! The agent's timeouts, intervals and size limits. The runner's are in `runner::limits`, the
//! protocol's in `tierce_ticket::limits`.

use std::time::Duration;

pub const FOLLOWER_RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Concurrent clients of the control socket. A client that waits for a move occupies a slot.
pub const MAX_CLIENTS: usize = 64;
/// Large enough for a policy with 64 required attributes of maximum length.
pub const MAX_REQUEST_BYTES: usize = 256 * 1024;
pub const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(10);
pub const REPLY_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
pub const MAX_CLIENT_WAIT: Duration = Duration::from_hours(24);
/// Also the delay before the first progress message, so quick commands send none.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A grant waits this long for a ticket that the file has and the ledger lacks.
pub const TICKET_CREATION_TIMEOUT: Duration = Duration::from_secs(4);
/// The loss of a site is one entry for all of its tickets, and their resources wait while log lines
/// are written. The history records all events.
pub const MAX_LOGGED_EVENTS_PER_ENTRY: usize = 64;
pub const POWER_RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Equals the number of dumps that the flight recorder allows in a burst.
pub const MAX_PENDING_DUMPS: usize = 4;
/// The free space that an automatic dump needs: four times its size.
pub const MIN_FREE_BYTES_FOR_DUMP: u64 = 16 * 1024 * 1024;
/// Freed blocks of at least this size return to the system. It is glibc's initial value.
pub const MMAP_THRESHOLD_BYTES: i32 = 128 * 1024;
/// One arena for the main thread, and one for all others.
pub const MAX_MALLOC_ARENAS: i32 = 2;
pub const HEAP_TRIM_INTERVAL: Duration = Duration::from_secs(10);
pub const MAX_HISTORY_RESULTS: u32 = 10_000;

pub const DISK_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Requested from the service manager at each disk space check, so that the agent does not appear
/// hung.
pub const START_TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Long enough for the active role to move to another node.
pub const RELAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The relay tries the last active node for this long before it tries all nodes.
pub const RELAY_LAST_ACTIVE_TIMEOUT: Duration = Duration::from_millis(250);
/// An agent that hands over to another node waits at most this long for one more renewal.
pub const FINAL_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Applies to connections within a site, to the node process or to an agent.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(100);
pub const UPLINK_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A probe result counts only after this many consecutive probes agree.
pub const UPLINK_PROBE_THRESHOLD: u32 = 3;
pub const UPLINK_RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
/// An agent is active at least this long before it yields. By then the CIB shows the other standby
/// agents.
pub const MIN_ACTIVE_DURATION: Duration = Duration::from_secs(7);
/// Equals the number of writes that a member may have in flight.
pub const MAX_PENDING_JOURNAL_WRITES: usize = 2_048;

/// Only the first tickets by name get their own metric series, about fifteen each. Totals cover all
/// tickets.
pub const MAX_LABELLED_TICKETS: usize = 1_000;
/// Metrics are cached, so that many scrapers cost no more than one.
pub const SCRAPE_CACHE_TTL: Duration = Duration::from_secs(1);

/// Alarms kept for status.
pub const MAX_ALARMS: usize = 64;
/// Bounds the reload and stop requests that wait for the main loop.
pub const MAX_PENDING_LOOP_REQUESTS: usize = 16;
/// Holds twice the writes caused by the loss of a site that has every ticket.
pub const HISTORY_QUEUE_CAPACITY: usize = 1_024;
/// How often the history's file is synced. This bounds what must be rebuilt after a power cut.
pub const HISTORY_SYNC_INTERVAL: Duration = Duration::from_mins(1);

/// The most tickets for which status shows each site's eligibility. For the rest, use
/// `tickets show`. Each costs a few microseconds on the member's task, which must renew leases.
pub const MAX_ELIGIBILITY_TICKETS: usize = 256;
/// Bounds the ledger commands that the agent itself issues, to create tickets and report results.
pub const MAX_COMMANDS_IN_FLIGHT: usize = 32;
pub const MAX_START_REPORT_ATTEMPTS: u32 = 5;
/// Registry changes and ticket losses are collected for this long, and then handled together.
pub const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The period of the main loop's housekeeping and of most background checks.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Applies while the configured lease timing differs from the ledger's.
pub(crate) const TIMING_RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Also the minimum time that a failed stop gets to recover.
pub const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A site keeps a ticket that has come back this long before it tries a site that has failed too.
pub const HANDOVER_BACKOFF: Duration = Duration::from_secs(20);
/// The backoff doubles with each handover, up to this limit.
pub const MAX_HANDOVER_BACKOFF: Duration = Duration::from_mins(10);
/// A handover counts as successful if this site needs no other one for this long.
pub const HANDOVER_BACKOFF_RESET_AFTER: Duration = Duration::from_hours(1);
/// The delay doubles with each failed start.
pub const MIN_START_RETRY_DELAY: Duration = Duration::from_secs(10);
/// A repaired service restarts within this time, without an operator.
pub const MAX_START_RETRY_DELAY: Duration = Duration::from_mins(1);
/// How long a move or a revoke waits for a site to withdraw a fault. A repaired standby needs one
/// probe at the default interval, and a round of publishing.
pub const REPORT_REFRESH_TIMEOUT: Duration = Duration::from_secs(12);
pub const MIN_PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// Limits one status response, because the loss of a site can cause a finding for each ticket.
pub const MAX_FINDINGS: usize = 100;
/// A starting agent sends no alerts for older events.
pub const MAX_ALERT_BACKLOG_AGE: Duration = Duration::from_mins(1);
pub const MAX_ALERT_POLL_INTERVAL: Duration = Duration::from_secs(5);
pub const FENCE_MONITOR_INTERVAL: Duration = Duration::from_mins(1);
/// After its stops have ended or failed, a leaving agent waits for one stop budget and this long.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// The service manager's watchdog is fed only if the member responds within this time.
pub const MEMBER_LIVENESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Used until a disk write has been measured.
pub const ASSUMED_FSYNC_LATENCY: Duration = Duration::from_millis(2);

/// A source that takes longer is left out of a diagnostic report.
pub const REPORT_QUERY_TIMEOUT: Duration = Duration::from_secs(4);
pub const MAX_REPORT_OUTPUT_BYTES: usize = 8 << 20;
/// Clients must reach a service within this time after its start, or the ticket moves away.
pub const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(10);

/// Each poll that finds a change costs one ledger entry.
pub const COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Used right after the ticket or a site has changed.
pub const COPY_FAST_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The first grant waits this long for a copy whose server is starting.
pub const COPY_STARTUP_TIMEOUT: Duration = Duration::from_mins(1);
/// Does not apply to long actions, such as a rewind or a seed.
pub const DRIVER_ACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, a copy task stops waiting for the ledger and observes the store again.
pub const COPY_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for each kind of action, with a report after it.
pub const MAX_COPY_STEPS_PER_POLL: usize = 12;
/// Applies to a refused promotion or report. The delays add up to 2.5 s.
pub const MAX_COMMIT_RETRIES: u32 = 6;
/// The number of polls from which the write rate for an estimated ceiling is computed.
pub const WRITE_RATE_SAMPLES: usize = 10;
/// The distance to the ceiling of an idle primary, if `max-loss` is zero or a time.
pub const MIN_HEADROOM_BYTES: u64 = 64 * 1024;
/// Replaces `MIN_HEADROOM_BYTES` for a store that counts transactions.
pub const MIN_HEADROOM_TRANSACTIONS: u64 = 100;
/// A planned move is cancelled if the successor's copy has not caught up by then (D4).
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// A release other than a planned move waits this long for a standby. Must be less than
/// `SHUTDOWN_GRACE`.
pub const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// A node's copies count as unknown when its agent has sent no request for this long.
pub const NODE_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node compares the ranks of its copies with its CIB attributes at this interval.
pub const RANK_SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// `ocf:tierce:primary` waits this long for an agent that is restarting.
pub const AGENT_RESTART_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, because a stop of `ocf:tierce:primary` may be waiting for the monitor.
pub const AGENT_PING_TIMEOUT: Duration = Duration::from_millis(200);
/// The monitor of `ocf:tierce:primary` fails when the agent has not responded for this long.
pub const AGENT_UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The monitor of `ocf:tierce:primary` tolerates an election in the store's own cluster for this
/// long.
pub const STORE_ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// An elected copy keeps its rank this long while its state is unknown. Patroni's minimum `ttl` is
/// longer, so a dead member delays no election.
pub const ELECTION_GRACE: Duration = Duration::from_secs(15);
/// A demotion on a node waits this long for a start of the store that is in progress.
pub const DEMOTE_LOCK_TIMEOUT: Duration = Duration::from_millis(500);
pub const MAX_REJOIN_RETRY_DELAY: Duration = Duration::from_secs(30);
pub const REJOIN_TIMEOUT: Duration = Duration::from_hours(72);

/// Output beyond this size is discarded.
pub const MAX_HANDLER_OUTPUT_BYTES: usize = 4_096;
/// Applies to a handler that is a directory.
pub const MAX_HANDLER_PROGRAMS: usize = 64;
pub const MAX_PENDING_COPY_REQUESTS: usize = 4;
pub const COPY_TASK_START_POLL_INTERVAL: Duration = Duration::from_millis(50);
