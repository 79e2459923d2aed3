//! Nodes, resources and constraints as plain data. They refer to each other by index.
//!
//! Only `unpack` writes a `Node` or a `Resource`. What later stages decide about them is in the
//! tables of those stages. Strings are borrowed from the document, except the names of instances.

use std::borrow::Cow;
use std::collections::HashMap;

use tierce_cib::nvset::NvPairs;
use tierce_cib::xml::Element;

use crate::action::Task;
use crate::arena::{NodeIx, RscIx};
pub(crate) use crate::score_row::{
    NodeChoiceRationale, NodeScore, NodeScores, PromotionDecision, ResourceDiscovery,
};
use crate::status::NodeStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) enum Role {
    #[default]
    Unknown,
    Stopped,
    /// Active. Used for resources that are not promotable.
    Started,
    Unpromoted,
    Promoted,
}

impl Role {
    /// Ignores case, and accepts the legacy names `Master` and `Slave`.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let is = |w: &str| name.eq_ignore_ascii_case(w);
        Some(match () {
            () if is("Stopped") => Self::Stopped,
            () if is("Started") => Self::Started,
            () if is("Unpromoted") || is("Slave") => Self::Unpromoted,
            () if is("Promoted") || is("Master") => Self::Promoted,
            () => return None,
        })
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown",
            Self::Stopped => "Stopped",
            Self::Started => "Started",
            Self::Unpromoted => "Unpromoted",
            Self::Promoted => "Promoted",
        }
    }

    pub(crate) fn is_active(self) -> bool {
        self > Self::Stopped
    }
}

/// The recovery after a failed operation. Variants are ordered by severity, and the most severe of
/// several failures wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) enum OnFail {
    #[default]
    Ignore,
    /// Demote the instance without stopping it.
    Demote,
    Restart,
    /// Fence or restart the remote connection.
    ResetRemote,
    RestartContainer,
    /// Ban the resource from the node (`on-fail=migrate`).
    Ban,
    /// Take no further action on the resource.
    Block,
    /// Stop the resource and ban it from all nodes.
    Stop,
    Standby,
    Fence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeKind {
    Member,
    /// Reached by a connection resource.
    Remote,
    /// A remote node that runs inside a cluster resource, such as a virtual machine.
    Guest,
}

/// Ordered from worst to best, so `min` gives the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeHealth {
    Red,
    Yellow,
    /// Also used if the node has no health attributes.
    Green,
}

#[derive(Debug, Clone)]
pub(crate) struct Node<'a> {
    pub id: Cow<'a, str>,
    pub name: Cow<'a, str>,
    pub kind: NodeKind,
    /// `in_ccm` of the node's `node_state`.
    pub in_membership: bool,
    /// The status section has no usable state for this node.
    pub is_unseen: bool,
    /// The node has not finished joining the cluster.
    pub is_join_pending: bool,
    pub expected_up: bool,
    /// Also set for a pending node, and by `on-fail=standby`.
    pub standby: bool,
    /// An operation with `on-fail=standby` failed on this node.
    pub standby_on_fail: bool,
    /// Resources that are active on this node are unmanaged.
    pub maintenance: bool,
    pub is_dc: bool,
    /// The worst value among the node's `#health*` attributes.
    pub health: NodeHealth,
    pub discovery_enabled: bool,
    /// The guest node of a bundle replica. Only the bundle's inner resource may run on it.
    pub is_bundle_node: bool,
    /// The node is listed in the `nodes` section.
    pub is_configured: bool,
    /// The node's connection resource appears in the history but is no longer configured.
    pub is_connection_removed: bool,
    /// The node has been fenced and has not rejoined since.
    pub was_fenced: bool,
    /// The connection resource of a remote node.
    pub connection: Option<RscIx>,
    /// Transient attributes override permanent ones.
    pub attributes: HashMap<&'a str, Cow<'a, str>>,
    /// Total capacity by name.
    pub utilization: HashMap<&'a str, i64>,
    pub active_resources: Vec<RscIx>,
    /// Ranks the node for `priority-fencing-delay`. Nothing computes it yet, so it is always 0.
    pub fencing_priority: i32,
    /// `priority-fencing-delay` applies, because the node dropped out of the membership.
    pub priority_fencing_delay_applies: bool,
    pub fail_counts: Vec<FailCount<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnusableReason {
    /// The node's state is unknown until it is fenced.
    Unclean,
    Offline,
    ShuttingDown,
    /// The node has not finished joining the cluster.
    Pending,
    Standby,
    /// An operation with `on-fail=standby` failed on the node.
    StandbyOnFail,
    Maintenance,
}

impl Node<'_> {
    pub(crate) fn unusable_reason(&self, status: &NodeStatus) -> Option<UnusableReason> {
        Some(if status.unclean {
            UnusableReason::Unclean
        } else if !status.online {
            UnusableReason::Offline
        } else if status.shutting_down {
            UnusableReason::ShuttingDown
        } else if self.standby && self.is_join_pending {
            UnusableReason::Pending
        } else if self.standby_on_fail {
            UnusableReason::StandbyOnFail
        } else if self.standby && !self.is_bundle_node {
            // A bundle's guest node runs the inner resource even in standby.
            UnusableReason::Standby
        } else if self.maintenance {
            UnusableReason::Maintenance
        } else {
            return None;
        })
    }
}

/// One `fail-count-…` attribute.
#[derive(Debug, Clone)]
pub(crate) struct FailCount<'a> {
    /// The resource's name, with an instance number where it has one.
    pub resource: &'a str,
    /// The operation's name and interval in milliseconds, such as `monitor_10000`.
    pub operation: &'a str,
    pub count: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceKind {
    Primitive,
    Group,
    /// A clone, promotable or not.
    Clone,
    Bundle,
}

/// The precondition for starting a resource (`requires`), ordered from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requires {
    Nothing,
    Quorum,
    /// Lost nodes must be fenced first.
    Fencing,
    /// The resource's node must also be unfenced first.
    Unfencing,
}

/// The recovery for a resource that is found active on several nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MultipleActive {
    /// Stop the resource on all nodes, then start it on one.
    StopStart,
    /// Stop the resource on all nodes and leave it stopped.
    StopOnly,
    /// Leave the resource running on all nodes, unmanaged.
    Block,
    /// Stop the resource everywhere except on its assigned node.
    StopUnexpected,
}

#[derive(Debug, Clone)]
pub(crate) struct OpConfig<'a> {
    pub xml: Element<'a>,
    pub name: &'a str,
    pub task: Task,
    /// 0 for a non-recurring operation.
    pub interval_ms: u64,
    pub role: Option<Role>,
    pub enabled: bool,
}

/// A live migration whose `migrate_to` has succeeded and whose `migrate_from` has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartialMigration {
    pub source: NodeIx,
    pub target: NodeIx,
}

#[derive(Debug, Clone)]
pub(crate) struct Resource<'a> {
    /// Includes the instance number for a clone instance, as in `db:0`.
    pub id: String,
    /// The id without an instance number. The history records anonymous instances under this id.
    pub base_id: &'a str,
    pub xml: Element<'a>,
    pub template: Option<Element<'a>>,
    pub kind: ResourceKind,
    /// The enclosing group, clone or bundle.
    pub parent: Option<RscIx>,
    /// The members of a group, the instances of a clone, or the parts of a bundle.
    pub children: Vec<RscIx>,
    /// The clone instance number. Members of a cloned group share the number of their group.
    pub instance_number: Option<u32>,
    /// The resource agent's standard, such as `ocf`.
    pub class: &'a str,
    /// The OCF provider, such as `pacemaker`. Empty for other standards.
    pub provider: &'a str,
    pub agent: &'a str,
    /// Effective meta-attributes, including inherited values and defaults.
    pub meta: NvPairs<'a>,
    pub ops: Vec<OpConfig<'a>>,

    /// Also set if the cluster, or a node that runs the resource, is in maintenance.
    pub maintenance: bool,
    /// An operation with `on-fail=demote` failed, so recovery needs no stop.
    pub recover_by_demotion: bool,
    pub failure_ignored: bool,
    pub stop_failed: bool,
    pub start_pending: bool,
    /// Describes the operation in flight for status output, such as `Starting`.
    pub pending_op_label: Option<&'static str>,
    /// This container must restart because a resource inside it failed.
    pub has_failed_hosted_resource: bool,
    /// Set by `multiple-active="stop_unexpected"`: if the resource is active on several nodes, it
    /// keeps running on its assigned node.
    pub stop_unexpected: bool,
    /// The default `influence` of this resource's colocations.
    pub critical: bool,
    /// The clone's instances are not interchangeable.
    pub globally_unique: bool,
    /// Clone instances receive `notify` operations around each other's role changes.
    pub notify: bool,
    /// Instances start one after another.
    pub ordered: bool,
    /// Orderings with another clone apply only between instances on the same node.
    pub interleave: bool,
    pub promotable: bool,
    pub is_fence_device: bool,
    pub requires: Requires,
    pub priority: i32,
    /// Added to the score of the node that runs the resource.
    pub stickiness: i32,
    /// The fail count at which the resource is banned from a node. 0 disables the ban.
    pub migration_threshold: i32,
    /// Seconds until failures expire. 0 means never.
    pub failure_timeout_secs: i64,
    /// After a failure, this connection is not retried until the failure has expired.
    pub has_reconnect_interval: bool,
    pub multiple_active: MultipleActive,
    pub clone_max: u32,
    pub clone_node_max: u32,
    /// The number of instances that must be runnable before resources ordered after the clone can
    /// start.
    pub clone_min: u32,
    pub promoted_max: u32,
    pub promoted_node_max: u32,
    /// Required capacity by name.
    pub utilization: HashMap<&'a str, i64>,
    /// The resource that hosts this one, from the `container` meta-attribute.
    pub container: Option<RscIx>,
    /// The resources whose `container` is this one.
    pub hosted_resources: Vec<RscIx>,
    /// Set if this resource is the connection of a remote or guest node.
    pub remote_node: Option<NodeIx>,
    pub replicas: Vec<Replica>,
    /// Set only for a bundle that contains a primitive.
    pub inner_clone: Option<RscIx>,
    /// The shutdown lock from the history: the node, and the lock time in seconds since the Unix
    /// epoch.
    pub recorded_shutdown_lock: Option<(NodeIx, i64)>,

    pub role: Role,
    /// The role that `target-role` and past failures ask for; `Unknown` leaves it to placement.
    pub requested_role: Role,
    /// `Unknown` if `target-role` imposes no limit.
    pub target_role: Role,
    pub running_on: Vec<NodeIx>,
    /// The nodes whose history establishes the resource's state, active or not.
    pub state_known_on: Vec<NodeIx>,
    /// The nodes on which an unfinished migration still requires a stop.
    pub dangling_migrations: Vec<NodeIx>,
    /// The resource's `lrm_resource` element on each node.
    pub history: Vec<(NodeIx, Element<'a>)>,
    /// The elements of `history` by which the resource is active. A node can have several elements
    /// for an anonymous clone, one for each instance number that it has ever used.
    pub active_history: Vec<(NodeIx, Element<'a>)>,

    /// The id in the history, if it differs from `id`.
    pub id_in_history: Option<&'a str>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica {
    pub ip: Option<RscIx>,
    pub container: RscIx,
    pub connection: Option<RscIx>,
    /// The instance of the bundle's inner clone that runs in this container.
    pub inner_instance: Option<RscIx>,
    pub guest_node: Option<NodeIx>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocationOrigin {
    /// An `rsc_location` element of the configuration.
    Constraint,
    /// A ticket that is not granted or is in standby. Holds the index of the ticket constraint.
    Ticket(usize),
    /// Derived from the status section. The location's id identifies the cause.
    Status,
}

/// A location constraint with its rules evaluated to node scores.
#[derive(Debug, Clone)]
pub(crate) struct Location<'a> {
    /// Shown in explanations.
    pub id: Cow<'a, str>,
    pub origin: LocationOrigin,
    /// `None` applies to all roles.
    pub role: Option<Role>,
    pub node_scores: Vec<(NodeIx, i32)>,
    pub discovery: ResourceDiscovery,
}

impl<'a> Location<'a> {
    /// `reason` becomes the id, which `reasons::describe_status_cause` turns into an explanation.
    pub(crate) fn from_status(reason: &'a str, node_scores: Vec<(NodeIx, i32)>) -> Self {
        Self {
            id: reason.into(),
            origin: LocationOrigin::Status,
            role: None,
            node_scores,
            discovery: ResourceDiscovery::Always,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Colocation<'a> {
    pub id: Cow<'a, str>,
    pub dependent: RscIx,
    pub primary: RscIx,
    pub dependent_role: Option<Role>,
    pub primary_role: Option<Role>,
    /// The node attribute whose value must be equal on the nodes of both resources.
    pub node_attribute: &'a str,
    pub score: i32,
    /// If false, the dependent's node preferences affect the primary's placement only while the
    /// primary is inactive.
    pub influence: bool,
}

/// The `loss-policy` of an `rsc_ticket` constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossPolicy {
    Stop,
    Demote,
    Fence,
    /// Leave active resources running and block actions on them.
    Freeze,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TicketState {
    pub granted: bool,
    pub standby: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct TicketConstraint<'a> {
    pub id: &'a str,
    pub ticket: &'a str,
    /// With `Promoted`, only promotion needs the ticket.
    pub role: Option<Role>,
    pub loss_policy: LossPolicy,
}
