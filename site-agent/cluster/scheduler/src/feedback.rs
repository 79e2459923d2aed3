//! Every place where a stage revises the result of an earlier stage.
//!
//! Pacemaker's scheduler is not a pure pipeline, and our plans must equal its plans. An earlier
//! result therefore reaches a later stage as `Sealed`: any module can read it, and only this module
//! can write it. Each revision is a method of the one stage that may make it, so the compiler keeps
//! this list complete. Keep it in step with "Feedback loops" in docs/explanation/scheduler.md.
//!
//! No revision makes a stage run again. A decision that was made before a revision stands, and the
//! next plan sees the consequences.

use std::ops::Deref;

use tierce_cib::values::INFINITY;

use crate::actions::Transition;
use crate::arena::{ArenaKey as _, NodeIx, RscIx};
use crate::assign::Placer;
use crate::constraints::ConstraintBuilder;
use crate::model::{Colocation, Role};

/// The result of a finished stage, which only this module can modify.
pub(crate) struct Sealed<T>(T);

impl<T> Sealed<T> {
    pub(crate) fn new(result: T) -> Self {
        Self(result)
    }
}

impl<T> Deref for Sealed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// Constraints revise the status. The other constraints, and all later stages, see the revision.
impl ConstraintBuilder<'_, '_> {
    /// Applies `loss-policy="fence"` to a node that runs a resource without its ticket.
    pub(crate) fn fence_for_lost_ticket(&mut self, node: NodeIx) {
        self.status.0.mark_for_fencing(self.facts, node, "deadman ticket was lost");
    }

    /// Applies `loss-policy="freeze"`, under which the cluster neither stops nor starts the
    /// resource.
    pub(crate) fn freeze_without_ticket(&mut self, rsc: RscIx) {
        let status = &mut self.status.0[rsc];
        (status.managed, status.blocked) = (false, true);
    }

    /// Makes the resource unmanaged because fencing is enabled without a device. Unpacking cannot
    /// do this, because a resource that has lost its ticket must still stop, and only the
    /// constraints tell which those are.
    pub(crate) fn unmanage_for_missing_fence_device(&mut self, rsc: RscIx) {
        let status = &mut self.status.0[rsc];
        (status.managed, status.awaits_fence_device) = (false, true);
    }
}

/// Placement revises its own input. Resources that are placed afterwards see the revision.
impl Placer<'_, '_> {
    /// If `rsc` is the connection to a remote or guest node, updates that node's status. The node
    /// counts as online if the connection is assigned and will run. Otherwise it counts as shutting
    /// down, unless it is a bundle node.
    pub(crate) fn update_remote_node_status(&mut self, rsc: RscIx) {
        let Some(node) = self.rscs[rsc].remote_node else { return };
        let (n, status) = (&self.facts.nodes[node], &mut self.status.0[node]);
        let connection = &self.placement[rsc];
        if connection.assigned_node.is_some() && connection.next_role != Role::Stopped {
            status.online = true;
            status.unclean &= !n.is_unseen;
        } else {
            // A bundle node is not marked as shutting down, so its instance stays assigned to it.
            // The instance still cannot start, because its start is ordered after that of the
            // connection.
            status.shutting_down |= !n.is_bundle_node;
        }
    }

    /// Sets whether an unmanaged instance counts as beyond `clone-max`. A surplus instance that was
    /// unmanaged only for lack of a fence device becomes managed so that it can stop, because the
    /// clone keeps enough other instances.
    pub(crate) fn set_surplus_instance(&mut self, rsc: RscIx, surplus: bool) {
        let status = &mut self.status.0[rsc];
        status.removed = surplus;
        status.managed |= surplus && status.awaits_fence_device;
        for child in &self.facts.rscs[rsc].children {
            self.set_surplus_instance(*child, surplus);
        }
    }

    /// Called when a bundle's container is placed on a remote node. The connection to the container
    /// (`inner`) must then run on the same cluster node as the connection to its host (`outer`).
    pub(crate) fn colocate_connections(&mut self, inner: RscIx, outer: RscIx) {
        self.constraints.0.add_colocation(Colocation {
            id: "#replica-remote-with-host-remote".into(),
            dependent: inner,
            primary: outer,
            dependent_role: None,
            primary_role: None,
            node_attribute: "#uname",
            score: INFINITY,
            influence: true,
        });
    }
}

/// Actions revise the status and the placement. Actions that are created or ordered afterwards see
/// the revision, and so do the graph and the reports.
impl Transition<'_> {
    /// Called when a remote or guest node's container has failed or its connection cannot be
    /// recovered.
    pub(crate) fn mark_for_fencing(&mut self, node: NodeIx, reason: &str) {
        self.status.0.mark_for_fencing(&self.facts, node, reason);
    }

    /// Marks an unreachable node for fencing, which is the only way to stop a resource there.
    pub(crate) fn stop_by_fencing(&mut self, rsc: RscIx, node: NodeIx) {
        self.status.0.mark_for_fencing_to_stop(&self.facts, rsc, node);
    }

    /// Makes the resource stop and start instead of migrating. Called when it is active on several
    /// nodes, or when its migration in progress does not fit the placement.
    pub(crate) fn forbid_migration(&mut self, rsc: RscIx) {
        let status = &mut self.status.0[rsc];
        (status.allow_migrate, status.partial_migration) = (false, None);
    }

    /// Called when `resource-discovery="exclusive"` keeps a clone from being probed on `node`. The
    /// node is no longer allowed for the instances, so they do not wait for its fencing or
    /// unfencing.
    pub(crate) fn disallow_instances_on_node(&mut self, clone: RscIx, node: NodeIx) {
        for instance in &self.facts.rscs[clone].children {
            self.placement.0[*instance].scores[node.position()].is_allowed = false;
        }
    }

    /// Takes the node away from an instance of an interleaved clone, because the other clone has no
    /// instance there. Returns the instance's primitives that were assigned.
    ///
    /// This is the only change of `assigned_node` and `next_role` after placement. It can only stop
    /// a resource: it never starts, moves or promotes one.
    pub(crate) fn unassign_instance(&mut self, instance: RscIx) -> Vec<RscIx> {
        let mut primitives = self.primitives_in(instance);
        let placement = &mut self.placement.0;
        primitives.retain(|primitive| placement[*primitive].assigned_node.is_some());
        for primitive in &primitives {
            placement.unassign(&self.facts, *primitive);
            placement[*primitive].is_undecided = false;
            placement[*primitive].next_role = Role::Stopped;
        }
        placement[instance].assigned_node = None;
        placement[instance].member_nodes.clear();
        primitives
    }
}
