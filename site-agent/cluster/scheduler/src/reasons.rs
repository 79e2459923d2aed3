//! Explanations of placement decisions and actions.
//!
//! Nothing is recomputed here. The scheduling pass records the contributions to each score, the
//! criterion that chose each node, and the action and constraint that required or blocked each
//! action. This module only formats those records.

use std::fmt;

use tierce_cib::values::add_scores;

use crate::action::{ConstraintRef, NO_NODE_REASON, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, LocIx, NodeIx, RscIx};
use crate::model::{LocationOrigin, NodeScore, PromotionDecision, UnusableReason};
use crate::plan::Plan;
use crate::score_row::{
    BuiltinScoreRule, ChoiceReason, NodeChoiceRationale, RankCriterion, ScoreCause,
};

/// The decisions about one resource and their reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceExplanation {
    /// Includes the instance number for a clone instance.
    pub resource: String,
    pub active_on: Vec<String>,
    /// The current role: `Stopped`, `Started`, `Unpromoted` or `Promoted`.
    pub role: &'static str,
    /// Also false during maintenance.
    pub managed: bool,
    /// The resource has failed and has not been recovered yet.
    pub failed: bool,
    pub next_role: &'static str,
    pub assigned_node: Option<String>,
    /// A sentence that explains why the resource got its node, or no node.
    pub placement_reason: &'static str,
    /// For an instance of a promotable clone: its promotion score, and a sentence that explains the
    /// decision.
    pub promotion: Option<(i32, &'static str)>,
    /// All nodes, sorted by name.
    pub nodes: Vec<NodeExplanation>,
    /// The scheduled actions, and those that are required but blocked.
    pub actions: Vec<ActionExplanation>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeExplanation {
    pub node: String,
    /// In an asymmetric cluster, a node is allowed only if a constraint names it.
    pub is_allowed: bool,
    /// The final score. 1,000,000 is INFINITY.
    pub score: i32,
    pub contributions: Vec<ScoreContribution>,
    pub outcome: NodeOutcome,
}

impl NodeExplanation {
    /// Should equal `score`. Returns `None` if a running total is inconsistent, which indicates a
    /// scheduler bug.
    pub fn sum_contributions(&self) -> Option<i32> {
        self.contributions.iter().try_fold(0, |sum, part| {
            let is_clamped = matches!(part.source, ScoreSource::ColocationDependent { .. })
                && part.running_total == 1;
            let is_pinned =
                part.source == ScoreSource::Builtin(BuiltinScoreRule::PinnedToContainer);
            (is_clamped || is_pinned || add_scores(sum, part.score) == part.running_total)
                .then_some(part.running_total)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOutcome {
    Chosen,
    /// Another node ranked higher. Holds a description of the deciding criterion.
    Outranked(&'static str),
    /// The node's score is negative.
    Banned,
    /// The node cannot run any resource.
    Unusable(UnusableReason),
    /// The cluster is asymmetric and no constraint names the node.
    NotAllowed,
    /// No nodes were compared, for example because the resource is unmanaged or all resources must
    /// stop.
    NotConsidered,
}

impl fmt::Display for NodeOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chosen => f.write_str("chosen"),
            Self::Outranked(reason) => write!(f, "not chosen: {reason}"),
            Self::Banned => f.write_str("can not be used: its score is below zero"),
            Self::Unusable(reason) => write!(f, "can not be used: {reason}"),
            Self::NotAllowed => f.write_str("can not be used: no constraint allows it"),
            Self::NotConsidered => f.write_str("not considered"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScoreContribution {
    pub score: i32,
    /// Normally the sum of the contributions so far. There are two exceptions: the total becomes 1
    /// where a dependent's preference would turn a positive score negative, and pinning a resource
    /// to its container overwrites the total.
    pub running_total: i32,
    pub source: ScoreSource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScoreSource {
    Location {
        id: String,
    },
    /// A required ticket is not granted or is in standby.
    Ticket {
        id: String,
        ticket: String,
        /// True if the ticket is granted but in standby, false if it is not granted.
        standby: bool,
    },
    /// A cause in the status section, such as an earlier failure or node health.
    Status(&'static str),
    /// The placement of a resource that this one is colocated or anti-colocated with.
    ColocationPrimary {
        /// The constraint id, or `#group-members` within a group.
        id: String,
        resource: String,
    },
    /// The node preferences of a resource that is colocated or anti-colocated with this one.
    ColocationDependent {
        id: String,
        resource: String,
    },
    /// A scheduler rule that needs no constraint.
    Builtin(BuiltinScoreRule),
}

impl ScoreSource {
    /// Returns a one-word category for machine-readable output.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Location { .. } => "location",
            Self::Ticket { .. } => "ticket",
            Self::Status(_) => "status",
            Self::ColocationPrimary { .. } => "colocation",
            Self::ColocationDependent { .. } => "wanted",
            Self::Builtin(rule) => rule.kind(),
        }
    }

    pub fn constraint_id(&self) -> Option<&str> {
        match self {
            Self::Location { id }
            | Self::Ticket { id, .. }
            | Self::ColocationPrimary { id, .. }
            | Self::ColocationDependent { id, .. } => Some(id),
            _ => None,
        }
    }
}

impl fmt::Display for ScoreSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Location { id } => write!(f, "location constraint {id}"),
            Self::Ticket { id, ticket, standby: true } => {
                write!(f, "ticket {ticket} is on standby (constraint {id})")
            }
            Self::Ticket { id, ticket, standby: false } => {
                write!(f, "ticket {ticket} is not granted to this site (constraint {id})")
            }
            Self::Status(description) => f.write_str(description),
            Self::ColocationPrimary { id, resource } if id == GROUP_COLOCATION_ID => {
                write!(f, "follows group member {resource}")
            }
            Self::ColocationPrimary { id, resource } => {
                write!(f, "colocation {id}: depends on the placement of {resource}")
            }
            Self::ColocationDependent { id, resource } if id == GROUP_COLOCATION_ID => {
                write!(f, "node preference of group member {resource}")
            }
            Self::ColocationDependent { id, resource } => {
                write!(f, "colocation {id}: node preference of {resource}")
            }
            Self::Builtin(rule) => rule.fmt(f),
        }
    }
}

impl BuiltinScoreRule {
    fn kind(self) -> &'static str {
        match self {
            Self::Stickiness => "stickiness",
            Self::MigrationThreshold => "failures",
            Self::Promotion => "promotion",
            Self::NodeInstanceLimit => "instances",
            Self::SurplusInstance => "surplus",
            Self::InsufficientCapacity => "capacity",
            Self::StopRequested => "target-role",
            Self::ExclusiveDiscovery => "discovery",
            Self::PinnedToContainer => "container",
        }
    }
}

impl fmt::Display for BuiltinScoreRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stickiness => "resource-stickiness: it runs there",
            Self::MigrationThreshold => "it failed there as often as migration-threshold allows",
            Self::Promotion => "promotion score",
            Self::NodeInstanceLimit => "the node has reached its instance limit",
            Self::SurplusInstance => "enough other instances are already placed",
            Self::InsufficientCapacity => "the node has too little free capacity",
            Self::StopRequested => "it is to be stopped: target-role, or a failure that stops it",
            Self::ExclusiveDiscovery => "resource-discovery is exclusive to other nodes",
            Self::PinnedToContainer => "a bundle's container runs only its own inner resource",
        })
    }
}

const GROUP_COLOCATION_ID: &str = "#group-members";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionExplanation {
    /// For example `web_start_0`.
    pub key: String,
    pub node: Option<String>,
    /// False if the action is required but blocked.
    pub is_scheduled: bool,
    pub reason: Option<String>,
    /// The key of the action that required or blocked this one.
    pub caused_by: Option<String>,
    /// The id of the constraint that links this action to `caused_by`.
    pub constraint: Option<String>,
}

impl Plan<'_> {
    /// Returns `None` for an unknown resource. The members of a clone, group or bundle are placed
    /// individually, so call this for each id that `primitive_ids` returns.
    pub fn explain(&self, resource: &str) -> Option<ResourceExplanation> {
        let transition = &self.transition;
        let rsc = transition.rsc_by_id.get(resource).copied()?;
        let r = &transition.rscs[rsc];
        let name = |n: &NodeIx| transition.nodes[*n].name.to_string();
        let verdict =
            match transition.placement[rsc].choice_rationale.as_ref().map(|choice| choice.reason) {
                Some(ChoiceReason::Unmanaged) if transition.status[rsc].awaits_fence_device => {
                    NO_FENCE_DEVICE_REASON
                }
                verdict => verdict.map_or(MEMBERS_PLACED_INDIVIDUALLY_REASON, describe_choice),
            };
        let assigned = transition.placement[rsc]
            .assigned_node
            .filter(|_| transition.placement[rsc].next_role.is_active());
        Some(ResourceExplanation {
            resource: r.id.clone(),
            active_on: transition.running_nodes(rsc).iter().map(name).collect(),
            role: transition.current_role_of(rsc).as_str(),
            managed: transition.status[rsc].managed,
            failed: transition.status[rsc].failed,
            next_role: transition.placement_view().next_role_of(rsc).as_str(),
            assigned_node: assigned.as_ref().map(name),
            placement_reason: verdict,
            promotion: transition.explain_promotion(rsc),
            nodes: transition
                .nodes
                .keys()
                .map(|n| transition.explain_node(rsc, n, assigned))
                .collect(),
            actions: transition.rsc_actions[rsc.0 as usize]
                .iter()
                .filter_map(|ix| transition.explain_action_if_required(*ix))
                .collect(),
        })
    }

    /// Expands a group, clone or bundle into its primitives, and the id of a cloned primitive into
    /// its instances. Empty for an unknown id.
    pub fn primitive_ids(&self, resource: &str) -> Vec<String> {
        let transition = &self.transition;
        let mut primitives = Vec::new();
        if let Some(rsc) = transition.rsc_by_id.get(resource) {
            transition.collect_primitives(*rsc, &mut primitives);
        } else if let Some(clone) = transition.clone_by_member_id.get(resource) {
            transition.collect_primitives(*clone, &mut primitives);
            primitives.retain(|p| transition.rscs[*p].base_id == resource);
        }
        primitives.iter().map(|p| transition.rscs[*p].id.clone()).collect()
    }

    /// Includes groups, clones, bundles and clone instances.
    pub fn resource_ids(&self) -> impl Iterator<Item = &str> {
        self.transition.rscs.keys().map(|r| self.transition.rscs[r].id.as_str())
    }
}

const MEMBERS_PLACED_INDIVIDUALLY_REASON: &str = "its members are placed individually";
const NO_FENCE_DEVICE_REASON: &str =
    "fencing is enabled and there is no fence device: it is left as it is";

fn describe_choice(verdict: ChoiceReason) -> &'static str {
    match verdict {
        ChoiceReason::BestRanked => "the node with the best score",
        ChoiceReason::CurrentNode => "it runs there, and no node is better",
        ChoiceReason::PreferredNode => "the instance runs there and is kept",
        ChoiceReason::Unmanaged => "it is not managed: it is left as it is",
        ChoiceReason::StopAll => "stop-all-resources is set",
        ChoiceReason::NoNodeAvailable => "no node can take it",
    }
}

fn describe_criterion(criterion: RankCriterion) -> &'static str {
    match criterion {
        RankCriterion::Score => "a lower score",
        RankCriterion::FreeCapacity => "less free capacity",
        RankCriterion::FewerResources => "more resources are there already",
        RankCriterion::CurrentNode => "it already runs on the chosen node",
        RankCriterion::Name => "tie broken by node name",
    }
}

fn describe_promotion(decision: PromotionDecision) -> &'static str {
    match decision {
        PromotionDecision::Promoted => "it is promoted",
        PromotionDecision::LimitReached => {
            "not promoted: higher-ranked instances already fill promoted-max"
        }
        PromotionDecision::NoneAllowed => {
            "not promoted: promoted-max or the loss of quorum forbids any promotion"
        }
        PromotionDecision::NoNode => "not promoted: the instance or one of its members has no node",
        PromotionDecision::Unmanaged => "not promoted: it is not managed",
        PromotionDecision::NegativeScore => "not promoted: its promotion score is below zero",
        PromotionDecision::TicketMissing => {
            "not promoted: its ticket is not granted, or on standby"
        }
        PromotionDecision::NodeUnusable => "not promoted: its node cannot run resources",
        PromotionDecision::NodeLimitReached => {
            "not promoted: its node has reached promoted-node-max"
        }
    }
}

impl fmt::Display for UnusableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unclean => "the node's state is not known, it is to be fenced",
            Self::Offline => "the node is offline",
            Self::ShuttingDown => "the node is shutting down",
            Self::Pending => "the node is still joining",
            Self::Standby => "the node is on standby",
            Self::StandbyOnFail => "the node is on standby since something failed there",
            Self::Maintenance => "the node is in maintenance",
        })
    }
}

fn describe_status_cause(id: &str) -> &'static str {
    match id {
        "node-health" => "health of the node",
        "not_managed_default" => "it is not managed and is active on this node",
        "multiple-active" => "it is active on several nodes, and is to be stopped on all",
        "__orphan_do_not_run__" => "it is not in the configuration any more",
        "on-fail" => "an operation failed whose on-fail is stop",
        "hard-error" => "an operation returned a hard error on this node",
        "fatal-error" => "an operation returned a fatal error, which bans it from all nodes",
        "__no_fencing__" => "it cannot start because there is no fence device",
        "__stop_fail__" => "a stop failed there",
        "__action_migration_auto__" => "an operation failed there whose on-fail is migrate",
        _ => "the result of an earlier operation",
    }
}

impl Transition<'_> {
    fn explain_node(&self, rsc: RscIx, node: NodeIx, assigned: Option<NodeIx>) -> NodeExplanation {
        let r = &self.placement[rsc];
        let entry = r.scores[node.0 as usize];
        let parts = r.scores.contributions.iter().filter(|p| p.node == node);
        NodeExplanation {
            node: self.nodes[node].name.to_string(),
            is_allowed: entry.is_allowed,
            score: entry.score,
            contributions: parts
                .map(|p| ScoreContribution {
                    score: p.score,
                    running_total: p.running_total,
                    source: self.score_source(p.cause),
                })
                .collect(),
            outcome: self.node_outcome(node, entry, r.choice_rationale.as_ref(), assigned),
        }
    }

    fn node_outcome(
        &self,
        node: NodeIx,
        entry: NodeScore,
        choice: Option<&NodeChoiceRationale>,
        assigned: Option<NodeIx>,
    ) -> NodeOutcome {
        if assigned == Some(node) {
            return NodeOutcome::Chosen;
        }
        if let Some(reason) = self.nodes[node].unusable_reason(&self.status[node]) {
            return NodeOutcome::Unusable(reason);
        }
        if !entry.is_allowed {
            return NodeOutcome::NotAllowed;
        }
        if entry.score < 0 {
            return NodeOutcome::Banned;
        }
        let lost = choice.and_then(|c| c.outranked_nodes.iter().find(|(n, _)| *n == node));
        lost.map_or(NodeOutcome::NotConsidered, |(_, criterion)| {
            NodeOutcome::Outranked(describe_criterion(*criterion))
        })
    }

    /// A member of a cloned group reports the score and decision of its instance.
    fn explain_promotion(&self, rsc: RscIx) -> Option<(i32, &'static str)> {
        std::iter::successors(Some(rsc), |ancestor| self.rscs[*ancestor].parent).find_map(
            |ancestor| {
                let r = &self.placement[ancestor];
                r.promotion_decision.map(|reason| (r.promotion_score, describe_promotion(reason)))
            },
        )
    }

    fn score_source(&self, cause: ScoreCause) -> ScoreSource {
        match cause {
            ScoreCause::Location(ix) => self.location_score_source(ix),
            ScoreCause::ColocationPrimary(ix) => {
                let col = &self.constraints.colocations[ix];
                let resource = self.rscs[col.primary].id.clone();
                ScoreSource::ColocationPrimary { id: col.id.to_string(), resource }
            }
            ScoreCause::ColocationDependent(ix) => {
                let col = &self.constraints.colocations[ix];
                let resource = self.rscs[col.dependent].id.clone();
                ScoreSource::ColocationDependent { id: col.id.to_string(), resource }
            }
            ScoreCause::Builtin(rule) => ScoreSource::Builtin(rule),
        }
    }

    fn location_score_source(&self, ix: LocIx) -> ScoreSource {
        let location = &self.constraints.locations[ix];
        match location.origin {
            LocationOrigin::Constraint => ScoreSource::Location { id: location.id.to_string() },
            LocationOrigin::Status => ScoreSource::Status(describe_status_cause(&location.id)),
            LocationOrigin::Ticket(position) => {
                let constraint = &self.constraints.ticket_constraints[position];
                let (id, ticket) = (constraint.id.to_owned(), constraint.ticket.to_owned());
                let standby = self.tickets.get(constraint.ticket).is_some_and(|t| t.granted);
                ScoreSource::Ticket { id, ticket, standby }
            }
        }
    }

    /// Returns `None` for an action that is neither scheduled nor required.
    pub(crate) fn explain_action_if_required(&self, ix: ActIx) -> Option<ActionExplanation> {
        let a = &self.actions[ix];
        let is_scheduled = self.is_in_graph(ix);
        if !is_scheduled && (a.optional || a.is_blocking_placeholder) {
            return None;
        }
        // An optional monitor is already running and needs no explanation.
        if a.task == Task::Monitor && a.optional {
            return None;
        }
        Some(self.explain_action(ix))
    }

    /// Returns the ticket constraint that bans the resource or one of its ancestors.
    pub(crate) fn find_ticket_ban(&self, rsc: RscIx) -> Option<ScoreSource> {
        let mut ancestors = std::iter::successors(Some(rsc), |r| self.rscs[*r].parent);
        ancestors.find_map(|r| {
            let of_ticket = |ix: &&LocIx| {
                matches!(self.constraints.locations[**ix].origin, LocationOrigin::Ticket(_))
            };
            self.constraints[r]
                .locations
                .iter()
                .find(of_ticket)
                .map(|ix| self.location_score_source(*ix))
        })
    }

    pub(crate) fn explain_action(&self, ix: ActIx) -> ActionExplanation {
        let a = &self.actions[ix];
        let nowhere = a.reason.as_deref() == Some(NO_NODE_REASON);
        let ticket = a.rsc.filter(|_| nowhere).and_then(|r| self.find_ticket_ban(r));
        ActionExplanation {
            key: a.key.to_string(),
            node: a.node.map(|n| self.nodes[n].name.to_string()),
            is_scheduled: self.is_in_graph(ix),
            reason: ticket.map(|t| t.to_string()).or_else(|| a.reason.clone()),
            caused_by: a.cause.map(|b| self.actions[b.action].key.to_string()),
            constraint: a.cause.and_then(|b| b.constraint).map(|constraint| match constraint {
                ConstraintRef::Order(ix) => {
                    self.constraints.order_xml[ix].id().unwrap_or("").to_owned()
                }
                ConstraintRef::Colocation(ix) => self.constraints.colocations[ix].id.to_string(),
            }),
        }
    }
}
