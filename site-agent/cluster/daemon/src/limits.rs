//! Timeouts, intervals and size limits of the node process.

use std::time::Duration;

/// Bounds both the control socket's connections and the command queue of the node's task.
pub const MAX_PENDING_REQUESTS: usize = 64;
/// Sized for a CIB patchset.
pub const MAX_REQUEST_BYTES: usize = 16 << 20;
pub const DISK_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Applies separately to receiving, handling and responding to a control request.
pub const CONTROL_TIMEOUT: Duration = Duration::from_secs(20);
/// A command is retried when a concurrent configuration change invalidates its patch.
pub const MAX_PATCH_ATTEMPTS: usize = 20;
/// A fencing without a proof by then has failed. SBD can extend this time.
pub const FENCING_TIMEOUT: Duration = Duration::from_secs(50);
/// How long devices have to report a machine's power before an operator's confirmation counts.
pub const POWER_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces `POWER_CHECK_TIMEOUT` if no fencing attempt has found the machine powered on.
pub const QUICK_POWER_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// For device actions that an operator requests. Must be less than `CONTROL_TIMEOUT`.
pub const MANUAL_DEVICE_TIMEOUT: Duration = Duration::from_secs(18);
/// Applies to fence devices that have no monitor operation.
pub const DEFAULT_DEVICE_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The pause before `tierce-dump` is started again.
pub const DUMP_RESTART_DELAY: Duration = Duration::from_mins(1);
/// At this interval, a node compares its health with its fault attributes in the CIB.
pub const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than an agent's restart, so that a restart is not reported as a fault.
pub const AGENT_MISSING_THRESHOLD: Duration = Duration::from_secs(3);
/// A ring link that is silent for this long is reported as faulty.
pub const LINK_DOWN_THRESHOLD: Duration = Duration::from_secs(2);
/// A node that leaves waits at most this long for another node's agent to take over.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// The part of `HANDOVER_TIMEOUT` in which the local agent may renew once more.
pub const FINAL_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The guard's stop command waits at most this long for the node, which may be frozen.
pub const STOP_REPORT_TIMEOUT: Duration = Duration::from_millis(20);
/// Overrides shorter intervals in the CIB.
pub const MIN_RECURRING_INTERVAL: Duration = Duration::from_millis(100);
/// The agent's writes that may be in flight, and the messages that may be queued for it.
pub const MAX_PENDING_WRITES: usize = 4_096;
/// A frame between agent and node must be able to carry the whole journal.
pub const MAX_FRAME_BYTES: usize = 128 << 20;
/// The active agent must receive a new deadline several times within the period for which its ring
/// may be silent.
pub const AGENT_DEADLINE_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
pub const AGENT_EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
pub const GUARD_QUEUE_CAPACITY: usize = 256;
/// Allows a missing guard one second to start and one to respond.
pub const GUARD_ARM_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks whether the guard has stopped an action's resource.
pub const GUARD_STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time for which the node's task sleeps without waking the core.
pub const MAX_IDLE_SLEEP: Duration = Duration::from_secs(5);
/// Applies after a failed request for a verdict.
pub const ARBITRATOR_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Concurrent scrapers share one rendering of the metrics for this long.
pub const METRICS_CACHE_TTL: Duration = Duration::from_secs(1);
/// Bounds a fence agent's `-o metadata` call.
pub const METADATA_TIMEOUT: Duration = Duration::from_secs(10);
pub const MAX_METADATA_BYTES: usize = 1 << 20;
/// Stops do not count. By default the controller issues at most half as many, so that a takeover or
/// a demotion does not queue behind slow actions.
pub const MAX_PARALLEL_ACTIONS: usize = 64;
/// Each of this many renewals after an action scans for processes, because a daemon may fork again
/// after its start.
pub const PROCESS_SCANS_PER_ACTION: u32 = 8;
/// The pause between scans for resources that were started outside the cluster.
pub const STRAY_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Exceeds the 10 s for which the guard waits for its SBD disks.
pub const SBD_START_TIMEOUT: Duration = Duration::from_secs(12);

/// A new node or device is reported as faulty if SBD still cannot fence with it after this time.
pub const SBD_SETTLE_TIME: Duration = Duration::from_secs(4);

/// Connections to the lock socket. One CTDB needs up to four.
pub const MAX_LOCK_CLIENTS: usize = 256;
/// A claim fails if the ring has not ordered it within this time.
pub const LOCK_CLAIM_TIMEOUT: Duration = Duration::from_millis(700);
/// CTDB's helper answers within this time. A slow helper makes CTDB start a second election.
pub const LOCK_RESPONSE_TIMEOUT: Duration = Duration::from_millis(900);
pub const MAX_LOCK_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The first process scan runs this long after an action, even without a renewal.
pub const PROCESS_SCAN_DELAY: Duration = Duration::from_millis(200);
