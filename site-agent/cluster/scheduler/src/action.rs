//! Actions and the orderings between them.
//!
//! An action is *optional* until something requires it, and *runnable* until something blocks it.
//! An ordering's flags say which of these properties propagate between its `first` and `then`
//! actions. Task names are Pacemaker's.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::arena::{ActIx, ColIx, NodeIx, OrdIx, RscIx};

/// Pacemaker's stop reason for a resource that could not be assigned to any node.
pub(crate) const NO_NODE_REASON: &str = "node availability";

/// The kind of an action. `Running`, `Stopped`, `Promoted` and `Demoted` are pseudo actions that
/// mark the completion of an operation of a group, clone or bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    Start,
    Running,
    Stop,
    Stopped,
    Promote,
    Promoted,
    Demote,
    Demoted,
    /// Checks a resource. With an interval of zero, it is a probe.
    Monitor,
    /// Applies changed parameters without a restart.
    Reload,
    /// Cancels a recurring operation.
    Cancel,
    /// Removes a resource and its history from an online node.
    Delete,
    ClearFailcount,
    /// Runs a live migration on its source node.
    MigrateTo,
    /// Completes a live migration on its target node.
    MigrateFrom,
    /// Notifies an instance before or after an operation of its clone.
    Notify,
    /// Marks the end of a round of notifications.
    Notified,
    /// Fences or unfences a node.
    Fence,
    /// Lets a node leave the cluster.
    Shutdown,
    /// Deletes a resource's history on a node directly in the CIB, even if the node is down.
    ForgetHistory,
    /// A cluster-wide pseudo action, identified only by its key.
    Pseudo,
    /// An externally reported failure. Occurs only in operation history.
    AsyncMonitor,
    /// A configured or recorded operation that does not affect resource state. Never scheduled.
    Other,
}

impl std::fmt::Display for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

impl Task {
    /// The operation name that Pacemaker uses in transition graphs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Running => "running",
            Self::Stop => "stop",
            Self::Stopped => "stopped",
            Self::Promote => "promote",
            Self::Promoted => "promoted",
            Self::Demote => "demote",
            Self::Demoted => "demoted",
            Self::Monitor => "monitor",
            Self::Reload => "reload-agent",
            Self::Cancel => "cancel",
            Self::Delete => "delete",
            Self::ClearFailcount => "clear_failcount",
            Self::MigrateTo => "migrate_to",
            Self::MigrateFrom => "migrate_from",
            Self::Notify => "notify",
            Self::Notified => "notified",
            Self::Fence => "stonith",
            Self::Shutdown => "do_shutdown",
            Self::ForgetHistory => "lrm_delete",
            Self::Pseudo => "pseudo",
            Self::AsyncMonitor => "asyncmon",
            Self::Other => "other",
        }
    }

    /// Unknown names map to `Other`, because a CIB may use any operation name.
    pub(crate) fn from_operation_name(name: &str) -> Self {
        match name {
            "start" => Self::Start,
            "stop" => Self::Stop,
            "monitor" => Self::Monitor,
            "promote" => Self::Promote,
            "demote" => Self::Demote,
            "migrate_to" => Self::MigrateTo,
            "migrate_from" => Self::MigrateFrom,
            "asyncmon" => Self::AsyncMonitor,
            _ => Self::Other,
        }
    }

    /// Accepts only `start`, `stop`, `promote` and `demote`.
    pub(crate) fn from_constraint_action(name: &str) -> Option<Self> {
        Some(Self::from_operation_name(name)).filter(|task| task.inverse().is_some())
    }

    /// The task that a symmetrical ordering uses in its reverse direction.
    pub(crate) fn inverse(self) -> Option<Self> {
        Some(match self {
            Self::Start => Self::Stop,
            Self::Stop => Self::Start,
            Self::Promote => Self::Demote,
            Self::Demote => Self::Promote,
            _ => return None,
        })
    }

    /// Maps `Start` to `Running` and so on. Tasks without a completion marker map to themselves.
    pub(crate) fn completion_task(self) -> Self {
        match self {
            Self::Start => Self::Running,
            Self::Stop => Self::Stopped,
            Self::Promote => Self::Promoted,
            Self::Demote => Self::Demoted,
            other => other,
        }
    }

    /// Maps a completion marker back to its operation, such as `Running` to `Start`. Other tasks
    /// map to themselves.
    pub(crate) fn initiating_task(self) -> Self {
        match self {
            Self::Running => Self::Start,
            Self::Stopped => Self::Stop,
            Self::Promoted => Self::Promote,
            Self::Demoted => Self::Demote,
            other => other,
        }
    }
}

/// Bits of an ordering's `flags`. `first` and `then` are the earlier and the later action.
pub(crate) mod flag {
    /// Only sequences the actions. Neither requires or blocks the other.
    pub(crate) const ORDERED: u32 = 1;
    /// If `first` is required, `then` becomes required.
    pub(crate) const FIRST_IMPLIES_THEN: u32 = 1 << 1;
    /// If `then` is required, `first` becomes required.
    pub(crate) const THEN_IMPLIES_FIRST: u32 = 1 << 2;
    /// If `first` is unrunnable, `then` becomes unrunnable.
    pub(crate) const UNRUNNABLE_FIRST_BLOCKS: u32 = 1 << 3;
    /// Like `THEN_IMPLIES_FIRST`, but only while the resource of `then` is promoted.
    pub(crate) const PROMOTED_THEN_IMPLIES_FIRST: u32 = 1 << 4;
    /// Links a resource's stop to its start. A required or unrunnable start requires the stop.
    pub(crate) const RESTART_PAIR: u32 = 1 << 5;
    /// Comes from a mandatory ordering with `symmetrical="false"`.
    pub(crate) const ASYMMETRIC: u32 = 1 << 6;
    /// The ordering is ignored if the actions are on different nodes.
    pub(crate) const ONLY_ON_SAME_NODE: u32 = 1 << 7;
    /// `first` counts towards the `min_runnable_inputs` of `then`.
    pub(crate) const COUNTS_TOWARD_MIN_RUNNABLE: u32 = 1 << 8;
    /// If `first` is required, `then` appears in the graph even if optional.
    pub(crate) const FIRST_IMPLIES_THEN_GRAPHED: u32 = 1 << 9;
    /// If `then` is required, `first` appears in the graph even if optional.
    pub(crate) const THEN_IMPLIES_FIRST_GRAPHED: u32 = 1 << 10;
    /// A required `then` supersedes `first`, as a stop supersedes a reload.
    pub(crate) const THEN_CANCELS_FIRST: u32 = 1 << 11;
    /// Makes starts and migrations wait for the stops that free capacity on their target node.
    /// Dropped if it would form a cycle.
    pub(crate) const WAIT_FOR_CAPACITY: u32 = 1 << 12;
    /// Keeps the actions from running concurrently. Dropped if it would form a cycle.
    pub(crate) const SERIALIZE: u32 = 1 << 13;
    /// Like `FIRST_IMPLIES_THEN`, but only if both actions are on the same node.
    pub(crate) const FIRST_IMPLIES_SAME_NODE_THEN: u32 = 1 << 14;
    /// `first` becomes unrunnable if `then` can no longer be part of a live migration.
    pub(crate) const UNMIGRATABLE_THEN_BLOCKS: u32 = 1 << 15;
    /// Orders a container's start before the probe of its connection. An unrunnable start blocks
    /// the probe unless the container is already running.
    pub(crate) const CONTAINER_START_BEFORE_PROBE: u32 = 1 << 16;
    /// Keeps the ordering even if `first` runs on a guest node and `then` acts on that guest's
    /// container. Without this flag, such an edge is dropped.
    pub(crate) const KEEP_GUEST_TO_CONTAINER: u32 = 1 << 17;
    /// If the migration in `first` is unrunnable, the pseudo start in `then` becomes a real start.
    pub(crate) const MIGRATION_FALLBACK: u32 = 1 << 18;
    /// The ordering is ignored if `first` is part of a live migration.
    pub(crate) const UNLESS_FIRST_MIGRATES: u32 = 1 << 19;
}

/// One end of an ordering that has not been resolved to an edge yet. Constraints are read before
/// any action exists, so in that stage `A` is the index of a `MinRunnableBarrier` instead of an
/// action.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OrderEndpoint<A = ActIx> {
    Action(A),
    /// All actions of a resource with this task and interval in milliseconds.
    Operation(RscIx, Task, u64),
}

/// An ordering whose endpoints have not been resolved to edges yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingOrder<A = ActIx> {
    pub first: OrderEndpoint<A>,
    pub then: OrderEndpoint<A>,
    /// Bits from the `flag` module.
    pub flags: u32,
    /// The `rsc_order` that this ordering comes from, or `None` if the scheduler added it.
    pub constraint: Option<OrdIx>,
}

/// An incoming edge, stored in the later action.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderingEdge {
    pub first: ActIx,
    /// Bits from the `flag` module.
    pub flags: u32,
    /// The `rsc_order` that this edge comes from, or `None` if the scheduler added it.
    pub constraint: Option<OrdIx>,
}

/// The other action that made an action required or unrunnable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActionCause {
    pub action: ActIx,
    /// `None` if an implicit ordering links the two actions.
    pub constraint: Option<ConstraintRef>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConstraintRef {
    Order(OrdIx),
    Colocation(ColIx),
}

#[derive(Debug, Clone)]
pub(crate) struct Action<'a> {
    /// `None` for node actions and cluster-wide pseudo actions.
    pub rsc: Option<RscIx>,
    /// `None` for most pseudo actions, and for operations of an unassigned resource.
    pub node: Option<NodeIx>,
    pub task: Task,
    pub interval_ms: u64,
    /// Identifies the operation in the graph, for example `db_monitor_10000`.
    pub key: Cow<'a, str>,
    /// An optional action is left out of the graph unless `always_in_graph` is set.
    pub optional: bool,
    /// An unrunnable action is always left out of the graph.
    pub runnable: bool,
    /// A pseudo action executes nothing and only orders other actions.
    pub pseudo: bool,
    /// The action is compatible with a live migration. Orderings may clear this.
    pub migratable: bool,
    /// Includes a runnable action in the graph even while it is optional.
    pub always_in_graph: bool,
    /// The action needs only `min_runnable_inputs` of its predecessors to be runnable.
    pub needs_only_some_inputs: bool,
    pub min_runnable_inputs: u32,
    /// The expected OCF exit code of a probe or monitor. `None` means success.
    pub target_rc: Option<i32>,
    /// Written to the graph as `CRM_meta_*` attributes.
    pub meta: Vec<(Cow<'static, str>, String)>,
    pub priority: i32,
    /// Why the action is required or blocked, as printed in the transition summary.
    pub reason: Option<String>,
    /// The machine-readable counterpart of `reason`.
    pub cause: Option<ActionCause>,
    /// Schedules a recurring operation again although the history shows it as running, for example
    /// because its definition changed.
    pub must_reschedule: bool,
    /// The stop became a pseudo action because its node is being fenced.
    pub implied_by_fencing: bool,
    /// The operation will not happen. The action exists only because an ordering names it, so that
    /// it can block the actions that depend on it.
    pub is_blocking_placeholder: bool,
    pub is_migration_step: bool,
    pub predecessors: Vec<OrderingEdge>,
    /// The actions that list this one in their `predecessors`. The edge flags are stored there.
    pub successors: Vec<ActIx>,
}
