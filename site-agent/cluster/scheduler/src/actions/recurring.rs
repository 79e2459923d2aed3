//! Starts and cancels recurring monitors to match each resource's next role and node.

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{OpConfig, Role};

impl<'a> Transition<'a> {
    pub(super) fn create_recurring_ops(&mut self, rsc: RscIx) {
        let ops: Vec<OpConfig<'a>> = self.rscs[rsc]
            .ops
            .iter()
            .filter(|o| {
                o.interval_ms > 0
                    && o.enabled
                    && !matches!(o.task, Task::Start | Task::Stop | Task::Promote | Task::Demote)
            })
            .cloned()
            .collect();
        // Operations that share a name and interval are all ignored.
        let is_duplicate = |o: &OpConfig<'a>| {
            ops.iter().filter(|p| p.name == o.name && p.interval_ms == o.interval_ms).count() > 1
        };
        let ops: Vec<OpConfig<'a>> = ops.iter().filter(|o| !is_duplicate(o)).cloned().collect();
        if ops.is_empty() {
            return;
        }
        let resource = &self.rscs[rsc];
        let blocked = self.status[rsc].blocked;
        let maintained =
            resource.maintenance || (!self.status[rsc].managed && self.options.maintenance_mode);
        let node = self.placement[rsc].assigned_node;
        let in_maintenance = node.is_some_and(|n| self.nodes[n].maintenance);
        if blocked {
            return;
        }
        for op in &ops {
            if op.role == Some(Role::Stopped) {
                if !maintained && !in_maintenance {
                    self.schedule_stopped_role_monitors(rsc, op);
                }
            } else if !maintained
                && !in_maintenance
                && self.placement[rsc].next_role != Role::Stopped
            {
                self.schedule_active_role_monitor(rsc, op);
            }
        }
    }

    fn is_monitor_active(&self, rsc: RscIx, node: NodeIx, op: &OpConfig<'a>) -> bool {
        self.rsc_actions[rsc.0 as usize].iter().any(|a| {
            let action = &self.actions[*a];
            action.interval_ms == op.interval_ms
                && action.node == Some(node)
                && action.task == Task::Monitor
                && !action.must_reschedule
        })
    }

    fn schedule_active_role_monitor(&mut self, rsc: RscIx, op: &OpConfig<'a>) {
        let resource = &self.rscs[rsc];
        let (node, next, role) =
            (self.placement[rsc].assigned_node, self.placement[rsc].next_role, resource.role);
        let already_active = node.is_some_and(|n| self.is_monitor_active(rsc, n, op));
        let role_matches = match op.role {
            None => next != Role::Promoted,
            Some(wanted) => wanted == next,
        };
        if !role_matches {
            if already_active {
                let then = match role {
                    Role::Promoted => Some(Task::Demote),
                    Role::Unpromoted | Role::Started if next == Role::Promoted => {
                        Some(Task::Promote)
                    }
                    Role::Unpromoted | Role::Started if next == Role::Stopped => Some(Task::Stop),
                    _ => None,
                };
                if let Some(node) = node {
                    self.schedule_cancel(rsc, node, Task::Monitor.as_str(), op.interval_ms, then);
                }
            }
            return;
        }
        let start = node.and_then(|n| self.find_action(rsc, Task::Start, Some(n)));
        let monitor = self.ensure_op(rsc, Task::Monitor, op.interval_ms, node, already_active);
        if start.is_some_and(|s| !self.actions[s].runnable)
            || node.is_none_or(|n| !self.status.is_online_and_clean(n))
        {
            self.actions[monitor].runnable = false;
        }
        if next == Role::Promoted {
            self.actions[monitor].target_rc = Some(8);
        }
        self.add_monitor_orderings(rsc, monitor);
    }

    fn add_monitor_orderings(&mut self, rsc: RscIx, monitor: ActIx) {
        if !self.status[rsc].managed {
            return;
        }
        let (next, role) = (self.placement[rsc].next_role, self.rscs[rsc].role);
        let mandatory = flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS;
        self.add_order(
            OrderEndpoint::Operation(rsc, Task::Start, 0),
            OrderEndpoint::Action(monitor),
            mandatory,
        );
        self.add_order(
            OrderEndpoint::Operation(rsc, Task::Reload, 0),
            OrderEndpoint::Action(monitor),
            mandatory,
        );
        if next == Role::Promoted {
            self.add_order(
                OrderEndpoint::Operation(rsc, Task::Promote, 0),
                OrderEndpoint::Action(monitor),
                flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
            );
        } else if role == Role::Promoted {
            self.add_order(
                OrderEndpoint::Operation(rsc, Task::Demote, 0),
                OrderEndpoint::Action(monitor),
                flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
            );
        }
    }

    /// If `then` is given, that operation of the resource waits for the cancellation.
    pub(crate) fn schedule_cancel(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        task: &str,
        interval: u64,
        then: Option<Task>,
    ) -> ActIx {
        let key = format!("{}_{task}_{interval}", self.rscs[rsc].id);
        let existing = self.rsc_actions[rsc.0 as usize].iter().copied().find(|a| {
            let candidate = &self.actions[*a];
            candidate.task == Task::Cancel && candidate.node == Some(node) && candidate.key == key
        });
        let ix = if let Some(ix) = existing {
            ix
        } else {
            let mut action = Self::new_action(key, Task::Cancel);
            action.rsc = Some(rsc);
            action.node = Some(node);
            action.runnable = self.status.is_online_and_clean(node);
            action.meta.push(("interval".into(), interval.to_string()));
            action.meta.push(("operation".into(), task.to_owned()));
            let ix = self.actions.push(action);
            self.rsc_actions[rsc.0 as usize].push(ix);
            ix
        };
        if let Some(then) = then {
            self.add_order(
                OrderEndpoint::Action(ix),
                OrderEndpoint::Operation(rsc, then, 0),
                flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
            );
        }
        ix
    }

    /// Schedules a monitor with `role=Stopped` on the nodes where the resource will not run, and
    /// cancels it on the node where it will. Anonymous clones get no such monitors.
    fn schedule_stopped_role_monitors(&mut self, rsc: RscIx, op: &OpConfig<'a>) {
        let unique = !self.is_in_anonymous_clone(rsc);
        if !unique {
            return;
        }
        let next = self.placement[rsc]
            .assigned_node
            .filter(|_| self.placement[rsc].next_role != Role::Stopped);
        if let Some(node) = next
            && self.is_monitor_active(rsc, node, op)
        {
            let then = self.placement[rsc].next_role.is_active().then_some(Task::Start);
            self.schedule_cancel(rsc, node, Task::Monitor.as_str(), op.interval_ms, then);
        }
        for node in self.nodes.keys() {
            if Some(node) == next {
                continue;
            }
            let n = &self.nodes[node];
            let in_maintenance = n.maintenance && self.rscs[rsc].running_on.contains(&node);
            if (!self.status.is_online_and_clean(node) || in_maintenance || n.is_join_pending)
                && !self.is_monitor_active(rsc, node, op)
            {
                continue;
            }
            let already_active = self.is_monitor_active(rsc, node, op);
            let monitor =
                self.ensure_op(rsc, Task::Monitor, op.interval_ms, Some(node), already_active);
            self.actions[monitor].target_rc = Some(7);
            self.actions[monitor].meta.push(("role".into(), "Stopped".into()));
            let stops = self.find_actions(rsc, Task::Stop, 0);
            let probes: Vec<ActIx> = self
                .find_actions(rsc, Task::Monitor, 0)
                .into_iter()
                .filter(|a| self.actions[*a].node == Some(node))
                .collect();
            let managed = self.status[rsc].managed;
            for probe in probes.into_iter().filter(|_| managed) {
                self.add_order(
                    OrderEndpoint::Action(probe),
                    OrderEndpoint::Action(monitor),
                    flag::UNRUNNABLE_FIRST_BLOCKS | flag::ORDERED,
                );
            }
            for stop in stops {
                if !self.actions[stop].runnable && self.actions[stop].node == Some(node) {
                    self.actions[monitor].runnable = false;
                }
                if self.actions[stop].node == Some(node) && self.status[rsc].managed {
                    let mandatory = flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS;
                    self.add_order(
                        OrderEndpoint::Action(stop),
                        OrderEndpoint::Action(monitor),
                        mandatory,
                    );
                }
            }
            if !self.status.is_online_and_clean(node) {
                self.actions[monitor].runnable = false;
            }
        }
    }
}
