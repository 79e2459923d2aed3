//! The part of the cluster's state that scheduling itself can change.
//!
//! `unpack` reads the status from the CIB. It is kept apart from the immutable `Facts`, because
//! Pacemaker's rules revise it later: a stop that cannot run makes its node unclean, for example.
//! Later stages receive it wrapped in `Sealed`, through which only the `feedback` module can write,
//! so all such revisions are in that module.

use crate::arena::{Arena, NodeIx, RscIx, index_by};
use crate::facts::Facts;
use crate::model::{NodeKind, PartialMigration, ResourceKind};
use crate::options::NoQuorumPolicy;

/// The status of all nodes and resources: `status[node]`, `status[rsc]`.
#[derive(Clone, Default)]
pub(crate) struct Status {
    /// One entry for each node of the facts.
    pub nodes: Arena<NodeIx, NodeStatus>,
    /// One entry for each resource of the facts.
    pub rscs: Arena<RscIx, RscStatus>,
}

index_by!(Status, nodes, NodeIx, NodeStatus);
index_by!(Status, rscs, RscIx, RscStatus);

#[derive(Debug, Clone, Default)]
pub(crate) struct NodeStatus {
    /// Also true for a remote node whose connection is about to start.
    pub online: bool,
    /// The node's state is unknown, so it must be fenced.
    pub unclean: bool,
    pub shutting_down: bool,
    /// This remote or guest node must be fenced before it is used again.
    pub requires_remote_reset: bool,
    /// If the node is marked for fencing several times, this is the first reason given.
    pub fence_reason: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RscStatus {
    /// The cluster may start and stop the resource.
    pub managed: bool,
    /// The resource is unmanaged only because the cluster has no fence device.
    pub awaits_fence_device: bool,
    /// A failure or a lost ticket forbids any action on the resource.
    pub blocked: bool,
    /// The resource is no longer configured, or is an instance beyond `clone-max`.
    pub removed: bool,
    /// The resource needs recovery.
    pub failed: bool,
    /// Starts as `allow-migrate`, and is cleared when live migration becomes impossible.
    pub allow_migrate: bool,
    pub partial_migration: Option<PartialMigration>,
}

impl Status {
    pub(crate) fn can_run_resources(&self, facts: &Facts<'_>, node: NodeIx) -> bool {
        facts.nodes[node].unusable_reason(&self[node]).is_none()
    }

    pub(crate) fn is_online_and_clean(&self, node: NodeIx) -> bool {
        self[node].online && !self[node].unclean
    }

    /// An offline guest counts as reachable unless it must be fenced, because its container may
    /// start first.
    pub(crate) fn is_reachable(&self, facts: &Facts<'_>, node: NodeIx) -> bool {
        self[node].online
            || facts.nodes[node].kind == NodeKind::Guest && !self[node].requires_remote_reset
    }

    /// A guest can be fenced if each host of its container is online or can be fenced. Any other
    /// node needs a fence device. Without quorum, a partition may fence only online nodes, unless
    /// `no-quorum-policy=ignore` or `fence-remote-without-quorum` applies.
    pub(crate) fn can_fence(&self, facts: &Facts<'_>, node: NodeIx) -> bool {
        let n = &facts.nodes[node];
        if n.kind == NodeKind::Guest {
            return n.connection.and_then(|c| facts.rscs[c].container).is_none_or(|container| {
                let hosts = &facts.rscs[container].running_on;
                hosts.iter().all(|h| self[*h].online || self.can_fence(facts, *h))
            });
        }
        if !facts.is_fencing_enabled() || !facts.has_fence_device {
            return false;
        }
        if facts.quorate || facts.options.no_quorum_policy == NoQuorumPolicy::Ignore {
            return true;
        }
        if n.kind == NodeKind::Remote && facts.options.fence_remote_without_quorum {
            return true;
        }
        self[node].online
    }

    /// Marks the node as unclean, or the container of a guest as failed. A node that is marked
    /// several times keeps the first `reason`.
    pub(crate) fn mark_for_fencing(&mut self, facts: &Facts<'_>, node: NodeIx, reason: &str) {
        let n = &facts.nodes[node];
        if n.kind == NodeKind::Guest {
            // A guest is fenced by restarting its container, so mark the container as failed.
            let container = n.connection.and_then(|c| facts.rscs[c].container);
            if let Some(container) = container.filter(|c| !self[*c].failed && self[*c].managed) {
                self[container].failed = true;
                self[node].requires_remote_reset = true;
            }
            return;
        }
        if n.connection.is_some_and(|c| !self[c].managed) {
            // A node behind an unmanaged connection is never fenced.
            return;
        }
        let status = &mut self[node];
        status.requires_remote_reset |= n.kind == NodeKind::Remote;
        status.unclean = true;
        status.fence_reason.get_or_insert_with(|| reason.to_owned());
    }

    /// Marks an unreachable node for fencing if a managed primitive must stop there.
    pub(crate) fn mark_for_fencing_to_stop(&mut self, facts: &Facts<'_>, rsc: RscIx, node: NodeIx) {
        if self[rsc].managed
            && !self[node].unclean
            && facts.rscs[rsc].kind == ResourceKind::Primitive
        {
            self.mark_for_fencing(facts, node, "stop is unrunnable");
        }
    }
}
