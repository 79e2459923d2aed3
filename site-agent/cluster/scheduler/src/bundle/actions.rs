//! Probes, pseudo actions and internal orderings of bundles.

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{NodeIx, RscIx};
use crate::model::Replica;

impl Transition<'_> {
    /// Returns true if any probe was scheduled.
    pub(crate) fn schedule_bundle_probes(&mut self, bundle: RscIx, node: NodeIx) -> bool {
        let mut scheduled = false;
        let one_per_host = self.max_replicas_per_host(bundle) == 1;
        let replicas = self.rscs[bundle].replicas.clone();
        for replica in &replicas {
            if let Some(child) = replica.inner_instance.filter(|_| replica.guest_node == Some(node))
            {
                scheduled |= self.schedule_probes(child, node);
            }
            if let Some(ip) = replica.ip {
                scheduled |= self.schedule_probes(ip, node);
            }
            if self.schedule_probes(replica.container, node) {
                scheduled = true;
                let is_assigned = self.placement[replica.container].assigned_node.is_some();
                if let (Some(probe), Some(clone)) = (
                    self.find_probe_on_node(replica.container, node),
                    self.rscs[bundle].inner_clone.filter(|_| is_assigned),
                ) {
                    let start = OrderEndpoint::Operation(clone, Task::Start, 0);
                    self.add_order(OrderEndpoint::Action(probe), start, flag::ORDERED);
                }
                if one_per_host {
                    self.order_probe_before_other_replicas(replica, &replicas, node);
                }
            }
            if let Some(remote) = replica.connection
                && self.schedule_probes(remote, node)
            {
                scheduled = true;
                // The probe waits for the container's start, because the connection's address is
                // known only once the container runs.
                let probe = self.find_probe_on_node(remote, node);
                if let Some(probe) = probe {
                    let start = OrderEndpoint::Operation(replica.container, Task::Start, 0);
                    self.add_order(
                        start,
                        OrderEndpoint::Action(probe),
                        flag::CONTAINER_START_BEFORE_PROBE,
                    );
                }
            }
        }
        scheduled
    }

    fn find_probe_on_node(&self, rsc: RscIx, node: NodeIx) -> Option<crate::arena::ActIx> {
        self.find_actions(rsc, Task::Monitor, 0)
            .into_iter()
            .find(|a| self.actions[*a].node == Some(node))
    }

    /// With one replica per host, no container may start on a node before the others were probed
    /// there.
    fn order_probe_before_other_replicas(
        &mut self,
        probed: &Replica,
        replicas: &[Replica],
        node: NodeIx,
    ) {
        let Some(probe) = self.find_probe_on_node(probed.container, node) else { return };
        for other in replicas.iter().filter(|r| r.container != probed.container) {
            let start = OrderEndpoint::Operation(other.container, Task::Start, 0);
            self.add_order(
                OrderEndpoint::Action(probe),
                start,
                flag::ORDERED | flag::ONLY_ON_SAME_NODE,
            );
        }
    }

    pub(crate) fn create_bundle_actions(&mut self, bundle: RscIx) {
        for replica in self.rscs[bundle].replicas.clone() {
            for part in
                [replica.ip, Some(replica.container), replica.connection].into_iter().flatten()
            {
                self.create_actions(part);
            }
        }
        let containers = self.instances_of(bundle);
        let starts = containers.iter().any(|c| self.any_primitive_will_run(*c, Task::Start));
        let stops = containers.iter().any(|c| self.any_primitive_will_run(*c, Task::Stop));
        for (task, required) in [
            (Task::Start, starts),
            (Task::Running, starts),
            (Task::Stop, stops),
            (Task::Stopped, stops),
        ] {
            self.ensure_pseudo_op(bundle, task, !required);
        }
        let Some(clone) = self.rscs[bundle].inner_clone else { return };
        self.create_actions(clone);
        if self.rscs[clone].promotable {
            for task in [Task::Promote, Task::Promoted, Task::Demote, Task::Demoted] {
                self.ensure_pseudo_op(bundle, task, true);
            }
        }
    }

    pub(crate) fn add_bundle_orderings(&mut self, bundle: RscIx) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        self.add_order(
            op(bundle, Task::Start),
            op(bundle, Task::Running),
            flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        self.add_order(
            op(bundle, Task::Stop),
            op(bundle, Task::Stopped),
            flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        if let Some(clone) = self.rscs[bundle].inner_clone {
            self.add_inner_clone_orderings(bundle, clone);
        }
        let promotable = self.rscs[bundle].promotable;
        for replica in self.rscs[bundle].replicas.clone() {
            let container = replica.container;
            let graph_flags = if promotable { 0 } else { flag::THEN_IMPLIES_FIRST_GRAPHED };
            self.add_order(
                op(bundle, Task::Start),
                op(container, Task::Start),
                flag::UNRUNNABLE_FIRST_BLOCKS | graph_flags,
            );
            if let Some(child) = replica.inner_instance {
                self.add_order(
                    op(bundle, Task::Stop),
                    op(child, Task::Stop),
                    flag::THEN_IMPLIES_FIRST_GRAPHED,
                );
            }
            self.add_order(
                op(bundle, Task::Stop),
                op(container, Task::Stop),
                flag::THEN_IMPLIES_FIRST_GRAPHED,
            );
            self.add_order(
                op(container, Task::Start),
                op(bundle, Task::Running),
                flag::FIRST_IMPLIES_THEN_GRAPHED,
            );
            self.add_order(
                op(container, Task::Stop),
                op(bundle, Task::Stopped),
                flag::FIRST_IMPLIES_THEN_GRAPHED,
            );
            if let Some(ip) = replica.ip {
                let start_flags = flag::UNRUNNABLE_FIRST_BLOCKS | flag::KEEP_GUEST_TO_CONTAINER;
                self.add_order(op(ip, Task::Start), op(container, Task::Start), start_flags);
                // Restarting the address does not restart the container.
                let stop_flags = flag::ORDERED | flag::KEEP_GUEST_TO_CONTAINER;
                self.add_order(op(container, Task::Stop), op(ip, Task::Stop), stop_flags);
            }
        }
    }

    fn add_inner_clone_orderings(&mut self, bundle: RscIx, clone: RscIx) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        // Keep a promotable bundle's start out of the graph if no instance starts.
        let starts = self.find_action(clone, Task::Start, None);
        let hide_start =
            self.rscs[clone].promotable && starts.is_none_or(|s| self.actions[s].optional);
        let graph_flags = if hide_start { flag::ORDERED } else { flag::THEN_IMPLIES_FIRST_GRAPHED };
        self.add_order(op(bundle, Task::Start), op(clone, Task::Start), graph_flags);
        self.add_order(
            op(clone, Task::Running),
            op(bundle, Task::Running),
            flag::FIRST_IMPLIES_THEN_GRAPHED,
        );
        if !self.rscs[bundle].replicas.is_empty() {
            self.add_order(
                op(bundle, Task::Stop),
                op(clone, Task::Stop),
                flag::THEN_IMPLIES_FIRST_GRAPHED,
            );
            self.add_order(
                op(clone, Task::Stopped),
                op(bundle, Task::Stopped),
                flag::FIRST_IMPLIES_THEN_GRAPHED,
            );
        }
        if !self.rscs[clone].promotable {
            return;
        }
        for (first, then) in [
            (Task::Stopped, Task::Start),
            (Task::Demoted, Task::Start),
            (Task::Stopped, Task::Promote),
            (Task::Demoted, Task::Stop),
            (Task::Demoted, Task::Promote),
            (Task::Running, Task::Promote),
        ] {
            self.add_order(op(bundle, first), op(bundle, then), flag::ORDERED);
        }
        for (begin, end) in [(Task::Promote, Task::Promoted), (Task::Demote, Task::Demoted)] {
            self.add_order(op(bundle, begin), op(clone, begin), flag::THEN_IMPLIES_FIRST_GRAPHED);
            self.add_order(op(clone, end), op(bundle, end), flag::FIRST_IMPLIES_THEN_GRAPHED);
            self.add_order(op(bundle, begin), op(bundle, end), flag::UNRUNNABLE_FIRST_BLOCKS);
        }
    }

    /// A container starts before the resources in it and stops after them.
    pub(crate) fn add_container_orderings(&mut self, rsc: RscIx) {
        let Some(container) = self.rscs[rsc].container else { return };
        let inside = self.replica_of(rsc).is_some_and(|r| r.inner_instance == Some(rsc));
        if inside || self.rscs[rsc].remote_node.is_none() && self.guest_node_of(container).is_some()
        {
            // The resource is already ordered against the guest node's connection, and the
            // connection against the container.
            return;
        }
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        self.add_order(
            op(container, Task::Start),
            op(rsc, Task::Start),
            flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        self.add_order(op(rsc, Task::Stop), op(container, Task::Stop), flag::THEN_IMPLIES_FIRST);
    }
}
