//! Timeouts, intervals and size limits of the node process.

use std::time::Duration;

/// Bounds both the control socket's connections and the command queue of the node's task.
pub const MAX_PENDING_CONTROL_REQUESTS: usize = 64;
/// The size limit of a request on the control socket. It is large, because a request can carry a
/// whole CIB or a patchset.
pub const MAX_CONTROL_REQUEST_BYTES: usize = 16 << 20;
pub const DISK_WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Applies separately to receiving, handling and responding to a control request.
pub const CONTROL_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How many times a command such as `crm_attribute` tries to submit its patch, when concurrent
/// configuration changes keep invalidating it.
pub const MAX_PATCH_ATTEMPTS: usize = 20;
/// A fencing fails if no device proves within this time that the node has stopped. A node with SBD
/// or crash dumps can get more time.
pub const FENCING_TIMEOUT: Duration = Duration::from_secs(50);
/// When an operator confirms that a node is off, the fence devices get this long to object that it
/// still has power.
pub const CONFIRM_OFF_POWER_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces `CONFIRM_OFF_POWER_QUERY_TIMEOUT` if no recent fencing attempt has found the machine
/// powered on.
pub const SHORT_CONFIRM_OFF_POWER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a fence device action that an operator requests. It must be less than
/// `CONTROL_REQUEST_TIMEOUT`, so that the result still reaches the operator.
pub const MANUAL_FENCE_ACTION_TIMEOUT: Duration = Duration::from_secs(18);
/// How long a change of the CIB waits for unit files and agents' metadata, to rule out duplicates.
pub const DUPLICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a fence device is checked if the CIB gives it no monitor operation.
pub const DEFAULT_FENCE_DEVICE_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The pause before `tierce-dump watch`, which prepares the crash kernel, is restarted after a
/// failure.
pub const CRASH_DUMP_HELPER_RESTART_DELAY: Duration = Duration::from_mins(1);
/// How often a node checks itself for faults and updates its `tierce-fault-*` attributes in the
/// CIB.
pub const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A node reports a fault after this long without an agent. An ordinary restart of the agent takes
/// less.
pub const MISSING_AGENT_REPORT_DELAY: Duration = Duration::from_secs(3);
/// A ring link that is silent for this long is reported as faulty.
pub const SILENT_RING_LINK_REPORT_DELAY: Duration = Duration::from_secs(2);
/// A restarted peer can look like a clone for a moment, so the fault must outlast its retention.
pub const CLONED_PEER_REPORT_DELAY: Duration =
    tierce_transport::limits::FAULT_RETENTION.saturating_add(Duration::from_secs(10));
/// A node that leaves waits at most this long for another node's agent to take over.
pub const AGENT_HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// A leaving node waits at most this long for its agent to renew the lease once more, and then
/// stops the agent. The wait counts towards `AGENT_HANDOVER_TIMEOUT`.
pub const RENEWAL_BEFORE_LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the guard's stop command waits when it tells the node which resources it has stopped.
/// The time is short, because the node may be frozen.
pub const GUARD_STOP_NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(20);
/// A recurring operation repeats at most this often, even if the CIB gives a shorter interval.
pub const MIN_RECURRING_OPERATION_INTERVAL: Duration = Duration::from_millis(100);
/// Bounds both the journal writes in flight and the messages queued for the agent.
pub const MAX_PENDING_JOURNAL_WRITES: usize = 4_096;
/// The size limit of a frame between agent and node. It is large, because one frame must be able to
/// carry the whole journal.
pub const MAX_AGENT_FRAME_BYTES: usize = 128 << 20;
/// How often the node extends the time until which its agent may act. Each extension lasts only as
/// long as the ring's quorum lease, so several must fit into that lease.
pub const AGENT_DEADLINE_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
pub const AGENT_EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
pub const GUARD_COMMAND_QUEUE_CAPACITY: usize = 256;
/// How long an operation waits for an unavailable guard to arm its ticket. This gives the guard one
/// second to start and one to respond.
pub const GUARD_ARM_TIMEOUT: Duration = Duration::from_secs(2);
/// While an action runs under a ticket, the node checks at this interval whether the guard has
/// meanwhile stopped the resource.
pub const GUARD_STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The node's event loop wakes up at least this often, even if the `Node` state machine has no
/// deadline.
pub const MAX_EVENT_LOOP_SLEEP: Duration = Duration::from_secs(5);
/// The pause before the arbitrator is asked again to break a tie, after a request has failed.
pub const ARBITRATOR_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause between the fencings of a tie, once `fencing-max-attempts` of them have failed.
pub const TIE_FENCING_RETRY_INTERVAL: Duration = Duration::from_mins(15);
/// A tied half fences only after it has given the arbitrator this long to answer.
pub const ARBITRATOR_ANSWER_TIME: Duration = Duration::from_millis(400);
/// Resources keep running for at most this long while a tie is undecided.
pub const MAX_PENDING_TIE_TIME: Duration = Duration::from_secs(30);
/// Two halves that may fence each other take turns of this length. A fence device must cut the
/// power within one turn.
pub const FENCING_TURN: Duration = Duration::from_secs(5);
/// A half that waits for its turn asks this often whether the other half has power.
pub const POWER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The rendered metrics page is reused for all scrapes within this time.
pub const METRICS_CACHE_TTL: Duration = Duration::from_secs(1);
/// Bounds a fence agent's `-o metadata` call.
pub const FENCE_AGENT_METADATA_TIMEOUT: Duration = Duration::from_secs(10);
pub const MAX_FENCE_AGENT_METADATA_BYTES: usize = 1 << 20;
/// How many resource actions other than stops may run at once on a node. By default the controller
/// issues at most half as many, so that a takeover or a demotion does not queue behind slow
/// actions.
pub const MAX_PARALLEL_ACTIONS: usize = 64;
/// After an action, this many lease renewals each trigger a scan for the processes that the guard
/// may have to kill. One scan is not enough, because a daemon may fork again after its start.
pub const PROCESS_SCANS_PER_ACTION: u32 = 8;
/// The pause between scans for resources that were started outside the cluster.
pub const STRAY_RESOURCE_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// How long a starting node waits for its guard to run SBD. It must exceed the 10 s for which the
/// guard waits for its SBD disks.
pub const SBD_START_TIMEOUT: Duration = Duration::from_secs(12);

/// An SBD fault is reported only after it has lasted this long, because SBD needs some time before
/// it can fence a new node or use a new device.
pub const SBD_FAULT_REPORT_DELAY: Duration = Duration::from_secs(4);

/// The limit on connections to the lock socket. One CTDB instance opens up to four.
pub const MAX_LOCK_CLIENTS: usize = 256;
/// An attempt to take a cluster lock fails if the ring has not delivered the claim within this
/// time.
pub const LOCK_CLAIM_TIMEOUT: Duration = Duration::from_millis(700);
/// How long `tierce-ctdb-lock` waits for the node when it first takes the lock. The time is short,
/// because CTDB starts a second election if its helper is slow.
pub const LOCK_RESPONSE_TIMEOUT: Duration = Duration::from_millis(900);
pub const MAX_LOCK_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The first scan for processes that the guard may have to kill runs at most this long after a
/// resource action, even if no lease renewal triggers one.
pub const PROCESS_SCAN_DELAY_AFTER_ACTION: Duration = Duration::from_millis(200);
