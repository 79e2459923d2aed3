//! The release of a ticket: the steps that stop its resources, and what these steps leave running.
//!
//! A site may give a ticket back only when none of the ticket's resources is active. The controller
//! therefore runs these steps before all others, and the release waits for no other step. See "When
//! a ticket is lost" in docs/explanation/scheduler.md.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_cib::views::orphans::ran_under_ticket;

use crate::action::Task;
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey as _, NodeIx, RscIx};
use crate::jobs::Operation;
use crate::model::{ResourceKind, Role};
use crate::plan::Plan;

/// The part of a plan that stops a ticket's resources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleasePlan {
    /// The numbers (see `Plan::steps`) of the stopping steps and all their prerequisites.
    pub step_numbers: Vec<usize>,
    /// The ticket's resources that may still be active after these steps.
    pub remaining_resources: Vec<RemainingResource>,
}

/// A resource that the plan cannot stop, and which therefore prevents the release of its ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingResource {
    pub resource: String,
    pub node: String,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOperation {
    pub active: bool,
    /// A stop, or a demotion if only the promoted role needs the ticket.
    pub operation: Operation,
}

impl Plan<'_> {
    pub fn release_plan(&self, ticket: &str) -> ReleasePlan {
        let transition = &self.transition;
        let mut pending = Vec::new();
        let mut release = ReleasePlan::default();
        for (primitive, demote_only) in transition.primitives_needing_ticket(ticket) {
            self.collect_stop_actions(
                primitive,
                demote_only,
                &mut pending,
                &mut release.remaining_resources,
            );
        }
        release
            .remaining_resources
            .sort_by(|a, b| (&a.resource, &a.node).cmp(&(&b.resource, &b.node)));
        release.remaining_resources.dedup();
        let mut needed = vec![false; transition.actions.len()];
        while let Some(action) = pending.pop() {
            if !std::mem::replace(&mut needed[action.position()], true) {
                pending.extend(self.action_inputs(action));
            }
        }
        for (i, synapse) in self.topological_order().into_iter().enumerate() {
            if needed[self.graph.synapses[synapse].action.position()] {
                release.step_numbers.push(i + 1);
            }
        }
        release
    }

    /// Returns the configured id and the node of each resource that needs `ticket`, and whose state
    /// there is unknown until a probe or a fencing has ended.
    pub fn unprobed_resources(&self, ticket: &str) -> Vec<(String, String)> {
        let transition = &self.transition;
        let mut unprobed = Vec::new();
        for (primitive, _) in transition.primitives_needing_ticket(ticket) {
            for node in transition.nodes.keys() {
                if transition.find_probe_or_fencing(primitive, node).is_some() {
                    let id = transition.rscs[primitive].base_id.to_owned();
                    unprobed.push((id, transition.nodes[node].name.to_string()));
                }
            }
        }
        unprobed
    }

    /// True if a deleted resource still runs under `ticket`.
    pub fn has_active_orphan(&self, ticket: &str) -> bool {
        !self.transition.active_orphans_of_ticket(ticket).is_empty()
    }

    /// Returns how long the stops of the deleted resources that still run under `ticket` may take.
    /// The timeouts add up, because a limit on concurrent actions may serialize the stops.
    pub fn orphan_stop_timeout(&self, ticket: &str) -> Duration {
        let transition = &self.transition;
        let mut total = Duration::ZERO;
        for orphan in transition.active_orphans_of_ticket(ticket) {
            let nodes = transition.rscs[orphan].running_on.iter();
            let stops = nodes.filter_map(|n| transition.find_action(orphan, Task::Stop, Some(*n)));
            let timeouts = stops.map(|ix| transition.action_timeout_ms(&transition.actions[ix]));
            total += Duration::from_millis(timeouts.max().unwrap_or(0));
        }
        total
    }

    /// Returns the history ids of the deleted resources that are active on `node`.
    pub fn active_orphans_on(&self, node: &str) -> BTreeSet<String> {
        let transition = &self.transition;
        let node = transition.nodes.keys().find(|n| transition.nodes[*n].name == node);
        let orphans = transition.rscs.keys().filter(|rsc| transition.status[*rsc].removed);
        orphans
            .filter(|rsc| node.is_some_and(|n| transition.rscs[*rsc].running_on.contains(&n)))
            .map(|rsc| transition.resource_id_in_history(rsc, node))
            .collect()
    }

    /// Returns the history ids of the deleted resources that the cluster still has to stop, on any
    /// node. Empty with `stop-removed-resources=false`.
    pub fn orphans_awaiting_stop(&self) -> BTreeSet<String> {
        let transition = &self.transition;
        let mut ids = BTreeSet::new();
        if transition.options.stop_removed_resources {
            for rsc in transition.rscs.keys().filter(|rsc| transition.status[*rsc].removed) {
                let nodes = transition.rscs[rsc].running_on.iter();
                ids.extend(nodes.map(|node| transition.resource_id_in_history(rsc, Some(*node))));
            }
        }
        ids
    }

    /// Considers only active resources that need `ticket`. Resources in maintenance count as
    /// unmanaged.
    pub fn has_active_unmanaged_resource(&self, ticket: &str) -> bool {
        let transition = &self.transition;
        transition.primitives_needing_ticket(ticket).into_iter().any(|(primitive, demote_only)| {
            let resource = &transition.rscs[primitive];
            let active = !resource.running_on.is_empty()
                && (!demote_only || resource.role == Role::Promoted);
            active && !transition.status[primitive].managed
        })
    }

    /// Returns the operations that stop a ticket's resources on `node`, for a caller that cannot
    /// wait for the cluster.
    ///
    /// Active resources come first, in the reverse order of `primitives_needing_ticket`. Inactive,
    /// unmanaged and blocked resources are included too. Empty for an unknown node.
    pub fn stop_operations(&self, ticket: &str, node: &str) -> Vec<StopOperation> {
        let transition = &self.transition;
        let Some(node_ix) = transition.nodes.keys().find(|n| transition.nodes[*n].name == node)
        else {
            return Vec::new();
        };
        let mut stops: Vec<StopOperation> = Vec::new();
        for (primitive, demote_only) in
            transition.primitives_needing_ticket(ticket).into_iter().rev()
        {
            let resource = &transition.rscs[primitive];
            let active = resource.running_on.contains(&node_ix)
                && (!demote_only || resource.role == Role::Promoted);
            stops.push(StopOperation {
                active,
                operation: transition.stop_or_demote_operation(primitive, node_ix, demote_only),
            });
        }
        // Anonymous clone instances share a history id. Sort so that deduplication keeps the active
        // one.
        stops.sort_by_key(|stop| !stop.active);
        let mut seen = BTreeSet::new();
        stops.retain(|stop| seen.insert(stop.operation.record.rsc.clone()));
        stops
    }

    pub(crate) fn action_inputs(&self, ix: ActIx) -> &[ActIx] {
        let found = self.graph.synapses.binary_search_by_key(&ix, |s| s.action);
        found.map_or(&[], |index| &self.graph.synapses[index].inputs)
    }

    /// Adds either an action or a remaining resource for each node on which the primitive is or may
    /// be active.
    fn collect_stop_actions(
        &self,
        primitive: RscIx,
        demote_only: bool,
        actions: &mut Vec<ActIx>,
        remaining: &mut Vec<RemainingResource>,
    ) {
        let transition = &self.transition;
        let resource = &transition.rscs[primitive];
        let active =
            resource.running_on.iter().filter(|_| !demote_only || resource.role == Role::Promoted);
        let active = active
            .map(|node| (*node, transition.find_stopping_action(primitive, *node, demote_only)));
        let unknown = transition
            .nodes
            .keys()
            .filter_map(|node| Some((node, transition.find_probe_or_fencing(primitive, node)?)));
        for (node, step) in active.chain(unknown) {
            match step {
                Ok(ix) => actions.push(ix),
                Err(reason) => remaining.push(RemainingResource {
                    resource: resource.id.clone(),
                    node: transition.nodes[node].name.to_string(),
                    reason: reason.to_string(),
                }),
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NoStopReason<'t> {
    #[error("its stop failed, and it is blocked")]
    StopFailed,
    #[error("it is in maintenance")]
    Maintenance,
    #[error("it is blocked, or frozen by its loss-policy")]
    Blocked,
    #[error("it is not managed")]
    Unmanaged,
    #[error("it was deleted, but stop-removed-resources (stop-orphan-resources) is false")]
    OrphanLeftRunning,
    /// The action is required but cannot run. Holds the recorded reason, if any.
    #[error("it can not be stopped: {}", .0.unwrap_or("its node can not be reached"))]
    Unrunnable(Option<&'t str>),
    #[error("no stop is scheduled for it")]
    NotScheduled,
    #[error("it has no history there, and neither a probe nor a fencing is possible")]
    StateUnknown,
}

impl Transition<'_> {
    /// Returns each primitive with a flag that is true if only its promotion needs the ticket.
    /// Primitives that a ticket constraint names come before those that need the ticket indirectly.
    fn primitives_needing_ticket(&self, ticket: &str) -> Vec<(RscIx, bool)> {
        let mut dependents = Vec::new();
        for rsc in self.rscs.keys() {
            let uses = self.constraints[rsc].ticket_constraint_indexes.iter();
            let uses = uses.map(|index| &self.constraints.ticket_constraints[*index]);
            for constraint in uses.filter(|constraint| constraint.ticket == ticket) {
                let mut parts = Vec::new();
                self.collect_primitives(rsc, &mut parts);
                dependents.extend(
                    parts
                        .into_iter()
                        .map(|primitive| (primitive, constraint.role == Some(Role::Promoted))),
                );
            }
        }
        let named: BTreeSet<_> = dependents.iter().copied().collect();
        for primitive in
            self.rscs.keys().filter(|rsc| self.rscs[*rsc].kind == ResourceKind::Primitive)
        {
            let needed = self.needed_tickets(primitive).find(|(name, _)| *name == ticket);
            dependents.extend(
                needed
                    .map(|(_, demote_only)| (primitive, demote_only))
                    .filter(|n| !named.contains(n)),
            );
        }
        dependents.extend(self.active_orphans_of_ticket(ticket).into_iter().map(|o| (o, false)));
        dependents
    }

    fn active_orphans_of_ticket(&self, ticket: &str) -> Vec<RscIx> {
        let is_match = |rsc: &RscIx| {
            let resource = &self.rscs[*rsc];
            self.status[*rsc].removed
                && !resource.running_on.is_empty()
                && resource.history.iter().any(|(_, xml)| ran_under_ticket(*xml, ticket))
        };
        self.rscs.keys().filter(is_match).collect()
    }

    /// A resource without history on `node` may still be active there, because a cleanup deletes
    /// history. Finds the probe or fencing that settles this, or an error if it cannot run. Returns
    /// `None` if the resource's state is not in doubt.
    fn find_probe_or_fencing(
        &self,
        rsc: RscIx,
        node: NodeIx,
    ) -> Option<Result<ActIx, NoStopReason<'_>>> {
        if self.rscs[rsc].running_on.contains(&node) {
            return None;
        }
        let lost = self.status[node].unclean && !self.nodes[node].is_unseen;
        let action = if lost && self.needs_probe(rsc, node) {
            self.fence_actions.get(node.0 as usize).copied().flatten()
        } else {
            Some(self.find_action(rsc, Task::Monitor, Some(node))?)
        };
        Some(action.filter(|ix| self.is_in_graph(*ix)).ok_or(NoStopReason::StateUnknown))
    }

    /// Falls back to the fencing of `node` if the graph has no stop or demotion there.
    pub(crate) fn find_stopping_action(
        &self,
        rsc: RscIx,
        node: NodeIx,
        demote_only: bool,
    ) -> Result<ActIx, NoStopReason<'_>> {
        let task = if demote_only { Task::Demote } else { Task::Stop };
        let action = self.find_action(rsc, task, Some(node));
        if let Some(ix) = action.filter(|ix| self.is_in_graph(*ix)) {
            return Ok(ix);
        }
        if let Some(fence) = self.fence_actions.get(node.0 as usize).copied().flatten()
            && self.is_in_graph(fence)
        {
            return Ok(fence);
        }
        let resource = &self.rscs[rsc];
        let required = action.filter(|ix| !self.actions[*ix].optional);
        Err(if resource.stop_failed && self.status[rsc].blocked {
            NoStopReason::StopFailed
        } else if self.status[rsc].removed && !self.options.stop_removed_resources {
            NoStopReason::OrphanLeftRunning
        } else if resource.maintenance || self.nodes[node].maintenance {
            NoStopReason::Maintenance
        } else if self.status[rsc].blocked {
            NoStopReason::Blocked
        } else if !self.status[rsc].managed {
            NoStopReason::Unmanaged
        } else if let Some(ix) = required {
            NoStopReason::Unrunnable(self.actions[ix].reason.as_deref())
        } else {
            NoStopReason::NotScheduled
        })
    }
}
