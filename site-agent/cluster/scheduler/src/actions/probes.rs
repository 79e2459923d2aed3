//! Probes: one-time monitors that discover a resource's state on a node before any start.

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{NodeKind, ResourceDiscovery, ResourceKind, Role};

impl Transition<'_> {
    /// Probes resources of unknown state on each clean online node with resource discovery enabled.
    /// Also marks offline remote nodes for fencing if their connection cannot be recovered.
    pub(crate) fn create_probes(&mut self) {
        if !self.options.startup_probes {
            return;
        }
        let top = self.placement.assignment_order.clone();
        for node in self.nodes.keys() {
            if !self.status[node].online && self.is_connection_unrecoverable(node) {
                self.mark_for_fencing(node, "the connection is unrecoverable");
            }
            let n = &self.nodes[node];
            if !self.status.is_online_and_clean(node) || !n.discovery_enabled {
                continue;
            }
            for rsc in &top {
                self.schedule_probes(*rsc, node);
            }
        }
    }

    /// Returns true if any probe was scheduled.
    pub(crate) fn schedule_probes(&mut self, rsc: RscIx, node: NodeIx) -> bool {
        let resource = &self.rscs[rsc];
        match resource.kind {
            ResourceKind::Group => {
                let mut scheduled = false;
                for child in resource.children.clone() {
                    scheduled |= self.schedule_probes(child, node);
                }
                scheduled
            }
            ResourceKind::Clone => self.schedule_clone_probes(rsc, node),
            ResourceKind::Bundle => self.schedule_bundle_probes(rsc, node),
            ResourceKind::Primitive => self.schedule_primitive_probe(rsc, node),
        }
    }

    fn schedule_clone_probes(&mut self, clone: RscIx, node: NodeIx) -> bool {
        let resource = &self.rscs[clone];
        if self.constraints[clone].has_exclusive_discovery
            && self.placement[clone].scores[node.0 as usize].discovery
                != ResourceDiscovery::Exclusive
        {
            self.disallow_instances_on_node(clone, node);
            return false;
        }
        let children = resource.children.clone();
        if resource.globally_unique {
            let mut scheduled = false;
            for child in children {
                scheduled |= self.schedule_probes(child, node);
            }
            return scheduled;
        }
        // The instances of an anonymous clone are interchangeable, so only one is probed. Prefer
        // one that is active on the node, then one with history there, then the assigned one, then
        // any that is still configured.
        let local = children.iter().copied().find(|c| self.running_nodes(*c).contains(&node));
        let local =
            local.or_else(|| children.iter().copied().find(|c| self.has_any_history_on(*c, node)));
        let planned =
            children.iter().copied().find(|c| self.placement[*c].assigned_node == Some(node));
        let stays = || children.iter().copied().find(|c| !self.status[*c].removed);
        let chosen = local.or(planned).or_else(stays);
        chosen.is_some_and(|c| self.schedule_probes(c, node))
    }

    fn has_any_history_on(&self, instance: RscIx, node: NodeIx) -> bool {
        let resource = &self.rscs[instance];
        resource.state_known_on.contains(&node)
            || resource.children.iter().any(|m| self.has_any_history_on(*m, node))
    }

    /// For an anonymous clone, the history of any instance counts.
    pub(super) fn is_state_known_on(&self, rsc: RscIx, node: NodeIx) -> bool {
        if self.rscs[rsc].state_known_on.contains(&node) {
            return true;
        }
        if self.is_in_anonymous_clone(rsc)
            && let Some(clone) = self.enclosing_clone(rsc)
        {
            return self
                .counterparts_in_instances(clone, rsc)
                .iter()
                .any(|s| self.rscs[*s].state_known_on.contains(&node));
        }
        false
    }

    /// True if the resource could be active on the node and no history gives its state.
    pub(crate) fn needs_probe(&self, rsc: RscIx, node: NodeIx) -> bool {
        let resource = &self.rscs[rsc];
        let n = &self.nodes[node];
        if self.status[rsc].removed {
            return false;
        }
        if n.is_remote_or_guest() && (resource.is_fence_device || resource.remote_node.is_some()) {
            return false;
        }
        if resource.container.is_some() && resource.remote_node.is_none() {
            // A resource inside a container needs no probe, because it can be active only where its
            // container is.
            return false;
        }
        let has_guest_node =
            self.replica_of(rsc).is_some_and(|replica| replica.connection.is_some());
        if n.kind == NodeKind::Guest && has_guest_node {
            let child = self.replica_of(rsc).and_then(|replica| replica.inner_instance);
            if child != Some(rsc) {
                return false;
            }
        }
        if n.is_remote_or_guest() && self.guest_node_of(rsc).is_some() {
            // The container of a guest node cannot itself run on a remote or guest node.
            return false;
        }
        if n.kind == NodeKind::Guest && self.is_guest_down_or_restarting(node) {
            return false;
        }
        if self.is_state_known_on(rsc, node) {
            return false;
        }
        let discover = self.placement[rsc].scores[node.0 as usize].discovery;
        let exclusive = self.constraints[rsc].has_exclusive_discovery
            || self.constraints[self.top_level_of(rsc)].has_exclusive_discovery;
        if exclusive && discover != ResourceDiscovery::Exclusive {
            return false;
        }
        discover != ResourceDiscovery::Never
    }

    /// No resource survives in a guest whose container stops, fails or moves, so probing there is
    /// pointless.
    fn is_guest_down_or_restarting(&self, guest: NodeIx) -> bool {
        let container = self.nodes[guest].connection.and_then(|c| self.rscs[c].container);
        container.is_none_or(|c| {
            let (now, next) = (&self.rscs[c], &self.placement[c]);
            let stays = next.assigned_node.is_some_and(|n| now.running_on.contains(&n));
            let stopped = now.role == Role::Stopped || next.next_role == Role::Stopped;
            stopped || self.status[c].failed || !stays
        })
    }

    fn schedule_primitive_probe(&mut self, rsc: RscIx, node: NodeIx) -> bool {
        if !self.needs_probe(rsc, node) {
            return false;
        }
        let probe = self.ensure_op(rsc, Task::Monitor, 0, Some(node), false);
        let resource = &self.rscs[rsc];
        let target_rc = if !resource.running_on.contains(&node) {
            Some(7)
        } else if resource.role == Role::Promoted {
            Some(8)
        } else {
            None
        };
        self.actions[probe].target_rc = target_rc;
        self.order_after_unfencing(probe, flag::ORDERED);
        self.order_starts_after_probe(rsc, probe);
        true
    }

    /// Makes the resource's start and reload wait for `probe`. If the resource is part of a clone,
    /// the start of the whole clone waits.
    fn order_starts_after_probe(&mut self, rsc: RscIx, probe: ActIx) {
        let top = self.enclosing_clone(rsc).unwrap_or(rsc);
        let mut flags = flag::ORDERED;
        if !self.actions[probe].runnable {
            // An unrunnable probe blocks the start of inactive resources, but leaves active ones
            // alone.
            let blocks = flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS;
            if top == rsc {
                if self.rscs[rsc].running_on.is_empty() {
                    flags = blocks;
                }
            } else {
                for instance in self.rscs[top].children.clone() {
                    if !self.running_nodes(instance).is_empty() {
                        continue;
                    }
                    self.add_order(
                        OrderEndpoint::Action(probe),
                        OrderEndpoint::Operation(instance, Task::Start, 0),
                        blocks,
                    );
                }
            }
        }
        self.add_order(
            OrderEndpoint::Action(probe),
            OrderEndpoint::Operation(top, Task::Start, 0),
            flags,
        );
        self.add_order(
            OrderEndpoint::Action(probe),
            OrderEndpoint::Operation(rsc, Task::Reload, 0),
            flag::ORDERED,
        );
    }
}
