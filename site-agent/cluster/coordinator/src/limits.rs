//! The node's size limits, intervals and timeouts.

/// A joining node raises an alarm if it has to buffer more messages than this before its snapshot
/// arrives.
pub const BUFFERED_MESSAGES_ALARM_THRESHOLD: usize = 10_000;
pub const MESSAGES_PER_CIB_DIGEST_CHECK: u64 = 500;
/// The size limit leaves ample room: a checkpoint of ten thousand tickets takes a few megabytes.
pub const MAX_JOURNAL_WRITE_BYTES: usize = 64 << 20;
/// Snapshots and journal writes are split into chunks of at most this size. Each chunk is sent in a
/// ring message of its own.
pub const MAX_CHUNK_BYTES: usize = 1 << 20;
/// The coordinator plans again after this long at the latest (`cluster-recheck-interval`).
pub const CLUSTER_RECHECK_INTERVAL: std::time::Duration = std::time::Duration::from_mins(15);
/// A shorter `cluster-recheck-interval` counts as this, so that the coordinator is not always busy.
pub const MIN_CLUSTER_RECHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
/// How long after first gaining quorum the coordinator waits before it fences a node that it has
/// never seen. After a power cut all machines boot at once, and some take a minute longer.
pub const BOOT_GRACE_PERIOD: std::time::Duration = std::time::Duration::from_mins(2);
/// A fencing of an earlier coordinator counts as ended after this time without a heartbeat. The
/// driver normally allows 25 s for a fencing's turn, and 50 s for its devices.
pub const RUNNING_FENCING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(80);
/// A fencing can outlast `RUNNING_FENCING_TIMEOUT`, for example if it waits for a crash dump.
pub const FENCING_HEARTBEAT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(20);
/// If a tie is undecided for this long, the arbitrator may have favoured the other half meanwhile.
/// This is less than the arbitrator's grant lasts.
pub const MAX_UNCONTESTED_TIE_TIME: std::time::Duration = std::time::Duration::from_secs(2);
/// A configuration push is sent as a patch against one CIB version. If the CIB changes while the
/// patch is in flight, the patch is rebuilt and resent, at most this many times.
pub const MAX_PUSH_RETRIES: u32 = 50;
/// One renewal extends the leases of all tickets. This delay lets one message announce them all.
pub const LEASE_ANNOUNCEMENT_DELAY: std::time::Duration = std::time::Duration::from_millis(2);
/// A node queries the remaining lease time at least this often, even without an announcement.
pub const MAX_LEASE_PULL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(400);
/// A node queries the remaining lease time more often as the lease nears its end, down to this
/// interval.
pub const MIN_LEASE_PULL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);
/// How many of its latest lease queries a node remembers. It ignores responses to older ones.
pub const MAX_PENDING_LEASE_PULLS: usize = 32;
/// How long an operation waits for this node to learn the remaining lease time of the operation's
/// ticket. The operation is then abandoned, long before the coordinator's call times out.
///
/// This is also the maximum age of an `Input::ReopenTicket` request.
pub const LEASE_WAIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// A node revokes an expiring ticket this long before `HeldLease::stop_at`, when the guard would
/// intervene. The margin is for delivering the revocation, planning, and dispatching the stops on a
/// busy machine.
pub const REVOKE_LEAD_TIME: std::time::Duration = std::time::Duration::from_millis(200);
/// The nodes share no larger `agent.toml`, because it travels in one ring message.
pub const MAX_SITE_FILE_BYTES: usize = MAX_CHUNK_BYTES;
