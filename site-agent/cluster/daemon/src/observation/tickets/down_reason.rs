//! The reasons why a resource is down, with their messages and remedies.

use std::collections::BTreeSet;

use tierce_api::finding::Finding;
use tierce_cib::values::INFINITY;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_scheduler::{
    NodeExplanation, NodeOutcome, ResourceExplanation, ScoreContribution, ScoreSource,
    UnusableReason,
};

/// Why a resource is not serving. If several reasons apply, only the earliest variant is reported,
/// so causes are declared before their effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DownReason {
    NodeLost { node: String },
    NoCarrier { node: String, interface: String },
    Disabled { resource_id: String },
    Unmanaged,
    Failed,
    AwaitingRecovery,
    InTransition,
    Unpromoted,
    NodeOnStandby { node: String },
    NoEligibleNode { causes: String },
}

impl DownReason {
    /// Derives from the scheduler's explanation why no node can run a stopped resource.
    pub(super) fn from_explanation(explanation: &ResourceExplanation) -> Self {
        let is_standby = |node: &&NodeExplanation| {
            matches!(node.outcome, NodeOutcome::Unusable(UnusableReason::Standby))
        };
        if let Some(node) = explanation.nodes.iter().find(is_standby) {
            return Self::NodeOnStandby { node: node.node.clone() };
        }
        let reason = |node: &NodeExplanation| match node.outcome {
            NodeOutcome::NotConsidered => explanation.placement_reason.to_owned(),
            NodeOutcome::Unusable(cause) => cause.to_string(),
            outcome => {
                let ban = node.contributions.iter().rev().find(|part| part.score <= -INFINITY);
                ban.map_or_else(|| outcome.to_string(), |part| part.source.to_string())
            }
        };
        let reasons: BTreeSet<String> = explanation.nodes.iter().map(reason).collect();
        Self::NoEligibleNode { causes: reasons.into_iter().collect::<Vec<_>>().join("; ") }
    }

    pub(super) fn describe(&self, resource: &str) -> String {
        match self {
            Self::NodeLost { node } => {
                format!("{resource} was on {node}, which is lost and not known to be off")
            }
            Self::NoCarrier { node, interface } => {
                format!("{resource} is on {interface} of {node}, which has no carrier")
            }
            Self::Disabled { .. } => format!("{resource} is disabled (target-role)"),
            Self::Unmanaged => format!("{resource} is down, and in maintenance or unmanaged"),
            Self::Failed => {
                format!("{resource} has failed, and its cluster does not start it again")
            }
            Self::AwaitingRecovery => format!("{resource} has failed and is not recovered yet"),
            Self::InTransition => format!("{resource} is being started or stopped"),
            Self::Unpromoted => format!("no copy of {resource} is promoted"),
            Self::NodeOnStandby { node } => {
                format!("{resource} has no node to run on, and {node} is on standby")
            }
            Self::NoEligibleNode { causes } => format!("{resource} is stopped: {causes}"),
        }
    }

    pub(super) fn to_finding(&self, resource: &str) -> Finding {
        let hint = match self {
            Self::NodeLost { node } => {
                remedy!(
                    "wait for its fencing; if that fails, and you see that it is off: {}",
                    Tierce::NodesConfirmOff(&node)
                )
            }
            Self::NoCarrier { node, .. } => {
                remedy!("check the cable, or: {}", Tierce::NodesStandby(&node))
            }
            Self::Disabled { resource_id } => Remedy::from(Tierce::ClusterStart(&resource_id)),
            Self::Unmanaged => remedy!("start it by hand, or do what {} says", Tierce::Cluster),
            Self::Failed | Self::AwaitingRecovery => {
                remedy!("repair it, then: {}", Tierce::ClusterCleanup(&resource))
            }
            Self::InTransition => remedy!("wait: {}", Tierce::StatusWatch),
            Self::NodeOnStandby { node } => Remedy::from(Tierce::NodesOnline(&node)),
            Self::Unpromoted | Self::NoEligibleNode { .. } => {
                remedy!(
                    "{} > cib.xml; {}",
                    Tierce::CibShow,
                    Tierce::CibExplain(&resource, &"cib.xml")
                )
            }
        };
        Finding::not_running(self.describe(resource), hint)
    }
}

/// Returns true if no node may run a stopped resource, and a fault excludes at least one of them.
/// Standby, maintenance and the bans of a move command are an operator's decisions. One of them is
/// enough for false, because the other nodes may have been excluded long before it.
pub(super) fn is_stranded_by_fault(explanation: &ResourceExplanation) -> bool {
    use UnusableReason::{Maintenance, Offline, Standby, StandbyOnFail};
    let is_ban_by_command = |part: &ScoreContribution| {
        part.score <= -INFINITY
            && matches!(&part.source, ScoreSource::Location { id } if id.starts_with("cli-"))
    };
    let is_excluded = |node: &NodeExplanation| match node.outcome {
        _ if node.contributions.iter().any(is_ban_by_command) => false,
        NodeOutcome::Unusable(reason) => !matches!(reason, Maintenance | Standby),
        outcome => matches!(outcome, NodeOutcome::Banned | NodeOutcome::NotAllowed),
    };
    let is_ban_by_rule = |part: &ScoreContribution| {
        part.score <= -INFINITY && matches!(&part.source, ScoreSource::Location { .. })
    };
    let has_fault = |node: &NodeExplanation| match node.outcome {
        NodeOutcome::Unusable(reason) => matches!(reason, Offline | StandbyOnFail),
        _ => node.contributions.iter().any(is_ban_by_rule),
    };
    explanation.nodes.iter().all(is_excluded) && explanation.nodes.iter().any(has_fault)
}
