//! The actions that take a primitive from its current role and node to its next ones.

use crate::action::{NO_NODE_REASON, OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{NodeIx, RscIx};
use crate::model::{Requires, ResourceKind, Role};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RoleChangeStep {
    Start(Role),
    Stop,
    Promote,
    Demote,
}

/// Returns `None` if no further step is needed or `from` is unknown.
fn next_role_step(from: Role, to: Role) -> Option<RoleChangeStep> {
    match (from, to) {
        (Role::Promoted, Role::Promoted) | (Role::Unknown, _) => None,
        (Role::Promoted, _) => Some(RoleChangeStep::Demote),
        (Role::Unpromoted | Role::Started, Role::Promoted) => Some(RoleChangeStep::Promote),
        (Role::Unpromoted | Role::Started, Role::Stopped | Role::Unknown)
        | (Role::Unpromoted, Role::Started) => Some(RoleChangeStep::Stop),
        (Role::Unpromoted | Role::Started, _) | (Role::Stopped, Role::Stopped | Role::Unknown) => {
            None
        }
        (Role::Stopped, Role::Started) => Some(RoleChangeStep::Start(Role::Started)),
        (Role::Stopped, Role::Unpromoted | Role::Promoted) => {
            Some(RoleChangeStep::Start(Role::Unpromoted))
        }
    }
}

impl RoleChangeStep {
    fn resulting_role(self) -> Role {
        match self {
            Self::Start(role) => role,
            Self::Stop => Role::Stopped,
            Self::Promote => Role::Promoted,
            Self::Demote => Role::Unpromoted,
        }
    }
}

impl Transition<'_> {
    /// Recurses into the members of a group, clone or bundle.
    pub(crate) fn create_actions(&mut self, rsc: RscIx) {
        match self.rscs[rsc].kind {
            ResourceKind::Primitive => self.create_primitive_actions(rsc),
            ResourceKind::Group => self.create_group_actions(rsc),
            ResourceKind::Clone => self.create_clone_actions(rsc),
            ResourceKind::Bundle => self.create_bundle_actions(rsc),
        }
    }

    fn create_primitive_actions(&mut self, rsc: RscIx) {
        let next = self.placement[rsc].assigned_node;
        for node in self.rscs[rsc].dangling_migrations.clone() {
            let stop = self.ensure_op(rsc, Task::Stop, 0, Some(node), false);
            self.actions[stop].reason.get_or_insert_with(|| "dangling migration".into());
        }
        let running = self.rscs[rsc].running_on.clone();
        let current = self.placement_view().current_node(rsc);
        let (mut need_stop, mut need_promote) = (false, false);
        let partial = self.status[rsc].partial_migration;
        if let Some(migration) = partial {
            let continues = self.is_migration_allowed(rsc, migration.source)
                && next == Some(migration.target)
                && running.len() == 2
                && running.contains(&migration.source)
                && running.contains(&migration.target);
            if !continues {
                self.forbid_migration(rsc);
                need_stop = true;
            }
        } else if self.active_node_count(rsc) > 1 {
            let resource = &self.status[rsc];
            if resource.managed {
                // A resource that is active on several nodes is stopped on all of them. With
                // `stop_unexpected`, `schedule_stop` spares the assigned node.
                need_stop = true;
                self.forbid_migration(rsc);
            }
        }
        let resource = &self.rscs[rsc];
        let stays =
            current.is_some() && current == next && self.placement[rsc].next_role > Role::Stopped;
        if resource.start_pending && stays && self.status[rsc].managed {
            // Repeating a pending start is harmless, and gives dependents an action to wait for.
            let start = self.ensure_op(rsc, Task::Start, 0, current, true);
            self.actions[start].always_in_graph = true;
        }
        let resource = &self.rscs[rsc];
        if let (Some(c), Some(n)) = (current, next)
            && c != n
            && self.placement[rsc].next_role > Role::Stopped
        {
            need_stop = true;
        } else if self.status[rsc].failed {
            if resource.stop_failed || !self.recovers_by_demotion(rsc) {
                need_stop = true;
            }
            if self.placement[rsc].next_role == Role::Promoted {
                need_promote = true;
            }
            if !need_stop && next.is_some() {
                // The failed resource stays active. An optional start gives the actions that are
                // ordered after its start a runnable predecessor.
                self.ensure_op(rsc, Task::Start, 0, next, true);
            }
        } else if self.status[rsc].blocked
            || (self.restart_or_reload[rsc].restart_reason.is_some()
                && current.is_some()
                && self.status[rsc].managed)
        {
            need_stop = true;
            need_promote = self.placement[rsc].next_role == Role::Promoted;
        } else if resource.role > Role::Started && current.is_some() && next.is_some() {
            let start = self.ensure_op(rsc, Task::Start, 0, next, true);
            if !self.actions[start].optional {
                need_promote = true;
            }
        }
        self.schedule_restart(rsc, current, need_stop, need_promote);
        self.schedule_role_change(rsc);
        self.create_recurring_ops(rsc);
        self.plan_migration(rsc, current);
    }

    /// True if a monitor of the promoted role failed with `on-fail=demote`, so no stop is needed.
    fn recovers_by_demotion(&self, rsc: RscIx) -> bool {
        let resource = &self.rscs[rsc];
        self.status[rsc].failed && resource.role == Role::Promoted && resource.recover_by_demotion
    }

    /// Unclean and offline nodes count only if the resource requires fencing.
    fn active_node_count(&self, rsc: RscIx) -> usize {
        let resource = &self.rscs[rsc];
        if resource.requires > Requires::Quorum {
            return resource.running_on.len();
        }
        resource.running_on.iter().filter(|n| self.status.is_online_and_clean(**n)).count()
    }

    /// Creates the actions that stop the resource and bring it back to its current role. They stay
    /// optional unless `need_stop` or `need_promote` is set, or an ordering requires them later.
    fn schedule_restart(
        &mut self,
        rsc: RscIx,
        current: Option<NodeIx>,
        need_stop: bool,
        need_promote: bool,
    ) {
        let Some(current) = current else { return };
        let current_role = self.rscs[rsc].role;
        let mut role = current_role;
        while role != Role::Stopped {
            let Some(role_step) = next_role_step(role, Role::Stopped) else { break };
            role = role_step.resulting_role();
            // `on-fail=demote` requires the demotion even without a stop.
            let demote = role_step == RoleChangeStep::Demote
                && need_promote
                && self.rscs[rsc].recover_by_demotion;
            self.schedule_role_step(rsc, role_step, Some(current), !need_stop && !demote);
        }
        let target = current_role;
        // Restore the current role, but stop at the next role if that is lower.
        while role < self.placement[rsc].next_role && role != target && !self.status[rsc].blocked {
            let Some(role_step) = next_role_step(role, target) else { break };
            role = role_step.resulting_role();
            // An unmanaged resource is not restarted, so its start must not trigger dependents.
            let mut required = need_stop && self.status[rsc].managed;
            if role_step == RoleChangeStep::Promote && need_promote {
                required = true;
            }
            let next = self.placement[rsc].assigned_node;
            self.schedule_role_step(rsc, role_step, next, !required);
        }
    }

    fn schedule_role_change(&mut self, rsc: RscIx) {
        let mut role = self.rscs[rsc].role;
        let target = self.placement[rsc].next_role;
        let next = self.placement[rsc].assigned_node;
        for _ in 0..4 {
            let Some(role_step) = next_role_step(role, target) else { break };
            role = role_step.resulting_role();
            self.schedule_role_step(rsc, role_step, next, false);
        }
    }

    fn schedule_role_step(
        &mut self,
        rsc: RscIx,
        role_step: RoleChangeStep,
        node: Option<NodeIx>,
        optional: bool,
    ) {
        match role_step {
            RoleChangeStep::Stop => self.schedule_stop(rsc, optional),
            RoleChangeStep::Start(_) => {
                let start = self.ensure_op(rsc, Task::Start, 0, node, optional);
                self.order_after_unfencing(start, flag::FIRST_IMPLIES_THEN);
                let resource = &self.rscs[rsc];
                if resource.stop_unexpected
                    && resource.running_on.len() > 1
                    && node.is_some_and(|n| resource.running_on.contains(&n))
                {
                    // The resource already runs on this node and is not stopped there, so the start
                    // has nothing to execute.
                    self.actions[start].pseudo = true;
                }
            }
            RoleChangeStep::Promote => self.schedule_promote(rsc, node, optional),
            RoleChangeStep::Demote => {
                for n in self.rscs[rsc].running_on.clone() {
                    self.ensure_op(rsc, Task::Demote, 0, Some(n), optional);
                }
            }
        }
    }

    fn schedule_stop(&mut self, rsc: RscIx, optional: bool) {
        let resource = &self.rscs[rsc];
        let (partial, assigned, unexpected, managed) = (
            self.status[rsc].partial_migration,
            self.placement[rsc].assigned_node,
            resource.stop_unexpected,
            self.status[rsc].managed,
        );
        for node in resource.running_on.clone() {
            if let Some(migration) = partial
                && migration.target == node
                && assigned == Some(node)
            {
                // Do not stop the resource on the target of a migration that is to be completed.
                continue;
            }
            if unexpected && assigned == Some(node) && self.rscs[rsc].running_on.len() > 1 {
                // `stop_unexpected` stops the resource only on the other nodes.
                continue;
            }
            let stop = self.ensure_op(rsc, Task::Stop, 0, Some(node), optional);
            if assigned.is_none() {
                self.actions[stop].reason.get_or_insert_with(|| NO_NODE_REASON.into());
            }
            if !managed {
                self.actions[stop].runnable = false;
            }
            self.order_stop_before_unfencing(stop);
            if self.options.remove_after_stop {
                self.schedule_resource_delete(rsc, node, false);
            }
        }
    }

    fn schedule_promote(&mut self, rsc: RscIx, node: Option<NodeIx>, optional: bool) {
        let starts = self.find_actions(rsc, Task::Start, 0);
        let ready = starts.iter().all(|a| self.actions[*a].runnable);
        if ready {
            self.ensure_op(rsc, Task::Promote, 0, node, optional);
            return;
        }
        let promote = self.ensure_op(rsc, Task::Promote, 0, node, optional);
        self.actions[promote].runnable = false;
    }

    /// Deletes the resource's history between its stop and start. Skipped if the resource has
    /// failed or the node is offline or unclean.
    pub(crate) fn schedule_resource_delete(&mut self, rsc: RscIx, node: NodeIx, optional: bool) {
        if self.status[rsc].failed || self.status[node].unclean || !self.status[node].online {
            return;
        }
        let delete = self.ensure_op(rsc, Task::Delete, 0, Some(node), optional);
        self.add_order(
            OrderEndpoint::Operation(rsc, Task::Stop, 0),
            OrderEndpoint::Action(delete),
            flag::ORDERED | flag::FIRST_IMPLIES_THEN,
        );
        self.add_order(
            OrderEndpoint::Action(delete),
            OrderEndpoint::Operation(rsc, Task::Start, 0),
            flag::ORDERED | flag::FIRST_IMPLIES_THEN,
        );
    }

    pub(crate) fn add_primitive_orderings(&mut self, rsc: RscIx) {
        self.add_container_orderings(rsc);
        let op = |task| OrderEndpoint::Operation(rsc, task, 0);
        let restart = flag::ORDERED | flag::FIRST_IMPLIES_THEN | flag::RESTART_PAIR;
        if !self.status[rsc].managed {
            return;
        }
        self.add_order(op(Task::Stop), op(Task::Start), restart);
        if self.is_in_promotable_clone(rsc) || self.rscs[rsc].role > Role::Unpromoted {
            self.add_order(
                op(Task::Demote),
                op(Task::Stop),
                flag::ORDERED | flag::PROMOTED_THEN_IMPLIES_FIRST,
            );
            self.add_order(
                op(Task::Start),
                op(Task::Promote),
                flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
            );
            self.add_order(op(Task::Demote), op(Task::Promote), flag::ORDERED);
        }
        self.add_capacity_orderings(rsc);
        self.add_unfencing_orderings(rsc);
    }

    /// With a utilization strategy, starts on a node wait for the stops that free its capacity.
    fn add_capacity_orderings(&mut self, rsc: RscIx) {
        if self.options.placement_strategy == crate::options::PlacementStrategy::Default
            || self.rscs[rsc].utilization.is_empty()
        {
            return;
        }
        let (running, next) =
            (self.rscs[rsc].running_on.clone(), self.placement[rsc].assigned_node);
        for node in running {
            let name = format!("load_stopped_{}", self.nodes[node].name);
            let capacity_freed = self.ensure_cluster_pseudo_action(&name);
            self.actions[capacity_freed].node = Some(node);
            self.add_order(
                OrderEndpoint::Operation(rsc, Task::Stop, 0),
                OrderEndpoint::Action(capacity_freed),
                flag::WAIT_FOR_CAPACITY,
            );
        }
        if let Some(node) = next {
            let name = format!("load_stopped_{}", self.nodes[node].name);
            let capacity_freed = self.ensure_cluster_pseudo_action(&name);
            self.actions[capacity_freed].node = Some(node);
            self.add_order(
                OrderEndpoint::Action(capacity_freed),
                OrderEndpoint::Operation(rsc, Task::Start, 0),
                flag::WAIT_FOR_CAPACITY,
            );
            self.add_order(
                OrderEndpoint::Action(capacity_freed),
                OrderEndpoint::Operation(rsc, Task::MigrateTo, 0),
                flag::WAIT_FOR_CAPACITY,
            );
        }
    }
}
