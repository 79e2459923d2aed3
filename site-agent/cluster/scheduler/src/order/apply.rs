//! Resolves orderings between operations into edges between actions.

use crate::Error;
use crate::action::{OrderEndpoint, PendingOrder, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, RscIx};
use crate::model::{ResourceKind, Role};

impl Transition<'_> {
    /// Creates the edges of all orderings and propagates flags until they are stable.
    pub(crate) fn apply_orderings(&mut self) -> Result<(), Error> {
        let orders = self.take_orderings_with_migrations();
        for order in &orders {
            self.create_ordering_edges(order);
        }
        self.current_order_constraint = None;
        self.copy_stop_orderings_to_probes(&orders);
        self.propagate_flags()?;
        self.block_surplus_promotions()?;
        self.order_probes_before_restarts();
        Ok(())
    }

    fn create_ordering_edges(&mut self, order: &PendingOrder) {
        self.current_order_constraint = order.constraint;
        let firsts = match order.first {
            OrderEndpoint::Action(ix) => vec![ix],
            OrderEndpoint::Operation(rsc, Task::Stop, _)
                if order.flags == flag::ORDERED
                    && self.rscs[rsc].kind == ResourceKind::Bundle
                    && self.inner_clone_notifies(rsc)
                    && self.is_endpoint_outside_resource(rsc, order.then) =>
            {
                // An optional ordering does not make an outside resource wait for the stop of a
                // bundle whose inner clone uses notifications.
                return;
            }
            // As in Pacemaker, an ordering that needs only some of its inputs waits for the action
            // of a group or clone to begin, not to complete.
            OrderEndpoint::Operation(rsc, task, interval)
                if order.flags & flag::COUNTS_TOWARD_MIN_RUNNABLE != 0
                    && self.rscs[rsc].kind != ResourceKind::Primitive =>
            {
                self.find_actions(rsc, task, interval)
            }
            OrderEndpoint::Operation(rsc, task, interval) => {
                self.resolve_first_actions(rsc, task, interval, order.then)
            }
        };
        for first in firsts {
            match order.then {
                OrderEndpoint::Action(then) => {
                    self.add_edge_unless_to_own_container(first, then, order.flags);
                }
                OrderEndpoint::Operation(rsc, task, interval) => {
                    let mut flags = order.flags;
                    // The stop that cleans up a dangling migration does not imply a start.
                    let a = &self.actions[first];
                    if a.rsc == Some(rsc)
                        && a.node.is_some_and(|n| self.rscs[rsc].dangling_migrations.contains(&n))
                    {
                        flags &= !flag::FIRST_IMPLIES_THEN;
                    }
                    for then in self.find_actions(rsc, task, interval) {
                        if !self.actions[then].is_blocking_placeholder {
                            self.add_edge_unless_to_own_container(first, then, flags);
                        }
                    }
                }
            }
        }
    }

    /// Skips an edge from an action on a guest node to that guest's container, because stopping the
    /// container stops everything in it. An edge with `KEEP_GUEST_TO_CONTAINER` is added anyway.
    fn add_edge_unless_to_own_container(&mut self, first: ActIx, then: ActIx, flags: u32) {
        let guest = self.actions[first].node.and_then(|n| self.nodes[n].connection);
        let container = guest.and_then(|c| self.rscs[c].container);
        let nested = container.is_some() && container == self.actions[then].rsc;
        if !nested || flags & flag::KEEP_GUEST_TO_CONTAINER != 0 {
            self.add_edge(first, then, flags);
        }
    }

    /// Returns the actions of `rsc` that `then` must wait for. If `rsc` is a group or clone,
    /// outside resources wait for its completion, and its members only for its beginning. If a
    /// needed start, stop, promotion or demotion does not exist, a placeholder is created.
    fn resolve_first_actions(
        &mut self,
        rsc: RscIx,
        task: Task,
        interval: u64,
        then: OrderEndpoint,
    ) -> Vec<ActIx> {
        let task = self.task_to_wait_for(rsc, task, then);
        if task.initiating_task() != task
            && self.is_endpoint_outside_resource(rsc, then)
            && let Some(notified) = self.post_notify_confirmation(rsc, task.initiating_task())
        {
            return vec![notified];
        }
        let found = self.find_actions(rsc, task, interval);
        if !found.is_empty() {
            return found;
        }
        let role = self.current_role_of(rsc);
        match task.initiating_task() {
            Task::Stop if role <= Role::Stopped => return Vec::new(),
            Task::Demote if role < Role::Promoted => return Vec::new(),
            Task::Start | Task::Stop | Task::Promote | Task::Demote => {}
            _ => return Vec::new(),
        }
        if self.rscs[rsc].kind == ResourceKind::Primitive {
            // The action will not run. The placeholder blocks the actions that require it.
            let ix = self.ensure_op(rsc, task, interval, None, true);
            self.actions[ix].is_blocking_placeholder = true;
            vec![ix]
        } else {
            vec![self.ensure_pseudo_op(rsc, task, true)]
        }
    }

    fn task_to_wait_for(&self, rsc: RscIx, task: Task, then: OrderEndpoint) -> Task {
        let r = &self.rscs[rsc];
        if r.kind == ResourceKind::Primitive
            || r.kind == ResourceKind::Bundle && self.inner_clone_notifies(rsc)
        {
            // Wait for the task itself. A primitive has no completion action such as `running`. A
            // bundle has one, but it is not used with notifications, because those complete on the
            // inner clone.
            return task;
        }
        if self.is_endpoint_outside_resource(rsc, then) { task.completion_task() } else { task }
    }

    fn is_endpoint_outside_resource(&self, rsc: RscIx, end: OrderEndpoint) -> bool {
        let other = match end {
            OrderEndpoint::Action(ix) => self.actions[ix].rsc,
            OrderEndpoint::Operation(rsc, ..) => Some(rsc),
        };
        other.is_none_or(|o| !self.is_same_or_descendant(o, rsc))
    }

    /// Takes all orderings and adds equivalent ones for the `migrate_to` and `migrate_from` of
    /// migratable resources.
    fn take_orderings_with_migrations(&mut self) -> Vec<PendingOrder> {
        let orders = std::mem::take(&mut self.pending_orders);
        let mut expanded = Vec::with_capacity(orders.len());
        for order in orders {
            if let (
                OrderEndpoint::Operation(first, first_task, _),
                OrderEndpoint::Operation(then, then_task, _),
            ) = (order.first, order.then)
                && !self.is_same_or_descendant(first, then)
                && !self.is_same_or_descendant(then, first)
            {
                self.push_migration_orderings(
                    (first, first_task),
                    (then, then_task),
                    &order,
                    &mut expanded,
                );
            }
            expanded.push(order);
        }
        expanded
    }

    fn push_migration_orderings(
        &self,
        (first, first_task): (RscIx, Task),
        (then, then_task): (RscIx, Task),
        order: &PendingOrder,
        expanded: &mut Vec<PendingOrder>,
    ) {
        let (flags, origin) = (order.flags, order.constraint);
        let can_migrate =
            |r: RscIx| self.rscs[r].kind == ResourceKind::Primitive && self.status[r].allow_migrate;
        let mut add = |x: (RscIx, Task), y: (RscIx, Task), flags: u32| {
            let (first, then) =
                (OrderEndpoint::Operation(x.0, x.1, 0), OrderEndpoint::Operation(y.0, y.1, 0));
            expanded.push(PendingOrder { first, then, flags, constraint: origin });
        };
        match (first_task, then_task) {
            (Task::Start, Task::Start) => {
                if can_migrate(first) && can_migrate(then) {
                    add((first, Task::MigrateFrom), (then, Task::MigrateTo), flags);
                }
                if can_migrate(then) {
                    let flags = if can_migrate(first) {
                        flags | flag::UNLESS_FIRST_MIGRATES
                    } else {
                        flags
                    };
                    add((first, Task::Start), (then, Task::MigrateTo), flags);
                }
            }
            (Task::Stop, Task::Start) if can_migrate(then) => {
                let flags =
                    if can_migrate(first) { flags | flag::UNLESS_FIRST_MIGRATES } else { flags };
                add((first, Task::Stop), (then, Task::MigrateTo), flags);
            }
            (Task::Stop, Task::Stop) if can_migrate(then) => {
                let flags =
                    if can_migrate(first) { flags | flag::UNLESS_FIRST_MIGRATES } else { flags };
                add((first, Task::Stop), (then, Task::MigrateTo), flags);
                add((first, Task::Stop), (then, Task::MigrateFrom), flags);
            }
            (Task::Promote, Task::Start) if can_migrate(then) => {
                add((first, Task::Promote), (then, Task::MigrateTo), flags);
            }
            (Task::Demote, Task::Stop) if can_migrate(then) => {
                add((first, Task::Demote), (then, Task::MigrateTo), flags);
                add((first, Task::Demote), (then, Task::MigrateFrom), flags);
            }
            _ => {}
        }
    }

    /// Returns true if `rsc` is `ancestor` or one of its descendants.
    pub(super) fn is_same_or_descendant(&self, rsc: RscIx, ancestor: RscIx) -> bool {
        let mut current = Some(rsc);
        while let Some(r) = current {
            if r == ancestor {
                return true;
            }
            current = self.rscs[r].parent;
        }
        false
    }
}
