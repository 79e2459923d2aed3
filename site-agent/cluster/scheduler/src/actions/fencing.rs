//! Node fencing and shutdown actions, and their orderings with resource actions.

use crate::action::{Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{NodeKind, Requires, ResourceKind};

impl Transition<'_> {
    /// Schedules fencing for unclean nodes and shutdown for nodes that requested it.
    pub(crate) fn schedule_fencing_and_shutdowns(&mut self) {
        self.fence_actions = vec![None; self.nodes.len()];
        let mut fences: Vec<ActIx> = Vec::new();
        let (mut dc_fence, mut dc_shutdown) = (None, None);
        let mut shutdowns = Vec::new();
        let mut previous: Option<ActIx> = None;
        let managed = self.has_managed_resources();
        for node in self.nodes.keys() {
            let n = &self.nodes[node];
            if n.kind == NodeKind::Guest {
                if self.status[node].requires_remote_reset
                    && managed
                    && self.status.can_fence(self, node)
                {
                    self.schedule_guest_fencing(node);
                }
                continue;
            }
            if self.status[node].unclean && managed && self.status.can_fence(self, node) {
                let fence = self.ensure_fence_action(node);
                self.order_resources_after_fencing(fence, node);
                self.keep_connection_failures_until_fenced(fence, node);
                if is_coordinator(self, node) {
                    dc_fence = Some(fence);
                } else {
                    if !self.options.concurrent_fencing
                        && let Some(before) = previous
                    {
                        self.add_edge(before, fence, flag::ORDERED);
                    }
                    previous = Some(fence);
                    fences.push(fence);
                }
            } else if self.status[node].online
                && self.status[node].shutting_down
                && !n.is_remote_or_guest()
            {
                let shutdown = self.create_shutdown_action(node);
                if is_coordinator(self, node) {
                    dc_shutdown = Some(shutdown);
                } else {
                    shutdowns.push(shutdown);
                }
            }
        }
        if let Some(shutdown) = dc_shutdown {
            for other in &shutdowns {
                self.add_edge(*other, shutdown, flag::ORDERED);
            }
            for fence in &fences {
                self.add_edge(*fence, shutdown, flag::ORDERED);
            }
        }
        if let Some(fence) = dc_fence {
            // The coordinator is fenced last, because it is the node that executes the transition.
            if self.options.concurrent_fencing {
                for other in &fences {
                    self.add_edge(*other, fence, flag::ORDERED);
                }
            } else if let Some(last) = fences.last() {
                self.add_edge(*last, fence, flag::ORDERED);
            }
            if let Some(shutdown) = dc_shutdown {
                self.add_edge(fence, shutdown, flag::ORDERED);
            }
        }
    }

    /// The failure of its connection is the reason to fence a remote node. If `reconnect_interval`
    /// cleared it first, the next plan might not repeat a fencing that has failed.
    fn keep_connection_failures_until_fenced(&mut self, fence: ActIx, node: NodeIx) {
        let Some(connection) = self.nodes[node].connection else { return };
        if self.rscs[connection].has_reconnect_interval {
            for clear in self.find_actions(connection, Task::ClearFailcount, 0) {
                self.add_edge(fence, clear, flag::ORDERED);
            }
        }
    }

    /// No node is fenced while all resources are unmanaged, because an administrator may be working
    /// there. Only top-level resources count, regardless of their members.
    fn has_managed_resources(&self) -> bool {
        self.placement.assignment_order.iter().any(|r| self.status[*r].managed)
    }

    fn ensure_fence_action(&mut self, node: NodeIx) -> ActIx {
        if let Some(ix) = self.fence_actions[node.0 as usize] {
            return ix;
        }
        let op = if self.options.fencing_action == "off" { "off" } else { "reboot" };
        let mut action =
            Self::new_action(format!("stonith-{}-{op}", self.nodes[node].name), Task::Fence);
        action.node = Some(node);
        action.meta.push(("stonith_action".into(), op.to_owned()));
        let reason =
            self.status[node].fence_reason.clone().unwrap_or_else(|| "node is unclean".into());
        action.reason = Some(reason);
        if self.options.priority_fencing_delay_ms > 0
            && self.nodes[node].priority_fencing_delay_applies
        {
            let delay = self.priority_fencing_delay_secs(node);
            if delay > 0 {
                action.meta.push(("priority_fencing_delay".into(), delay.to_string()));
            }
        }
        let ix = self.actions.push(action);
        self.fence_actions[node.0 as usize] = Some(ix);
        ix
    }

    /// In an even split, fencing of the highest-priority node is delayed so that it wins the race.
    fn priority_fencing_delay_secs(&self, node: NodeIx) -> u64 {
        let members: Vec<NodeIx> =
            self.nodes.keys().filter(|n| self.nodes[*n].kind == NodeKind::Member).collect();
        let online = members.iter().filter(|n| self.status[**n].online).count();
        if online * 2 > members.len() && members.len() > 2 || online * 2 < members.len() {
            return 0;
        }
        let priorities: Vec<i32> =
            members.iter().map(|n| self.nodes[*n].fencing_priority).collect();
        let (low, high) = (
            priorities.iter().min().copied().unwrap_or(0),
            priorities.iter().max().copied().unwrap_or(0),
        );
        if low == high || self.nodes[node].fencing_priority < high {
            return 0;
        }
        self.options.priority_fencing_delay_ms / 1000
    }

    fn schedule_guest_fencing(&mut self, node: NodeIx) {
        let mut action =
            Self::new_action(format!("stonith-{}-off", self.nodes[node].name), Task::Fence);
        action.node = Some(node);
        action.pseudo = true;
        let connection = self.nodes[node].connection;
        let container = connection.and_then(|c| self.rscs[c].container);
        let stop = container.and_then(|c| {
            self.find_actions(c, Task::Stop, 0).into_iter().find(|a| !self.actions[*a].optional)
        });
        let will_start = container.is_some_and(|c| {
            self.find_actions(c, Task::Start, 0).iter().any(|a| self.actions[*a].node.is_some())
        });
        let op = if will_start { "reboot" } else { "off" };
        action.key = format!("stonith-{}-{op}", self.nodes[node].name).into();
        action.meta.push(("stonith_action".into(), op.to_owned()));
        action.reason = Some("guest is unclean".into());
        let ix = self.actions.push(action);
        self.fence_actions[node.0 as usize] = Some(ix);
        let host = container.and_then(|c| self.rscs[c].running_on.first().copied());
        let host = host.filter(|h| self.status[*h].unclean && self.status.can_fence(self, *h));
        if let Some(host) = host {
            // Fencing the host also fences its guest.
            let fence = self.ensure_fence_action(host);
            self.add_edge(fence, ix, flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS);
        } else if let Some(stop) = stop {
            self.add_edge(stop, ix, flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS);
        } else if let Some(stop) = connection.and_then(|c| self.find_action(c, Task::Stop, None)) {
            self.add_edge(stop, ix, flag::ORDERED);
        }
        self.order_resources_after_fencing(ix, node);
    }

    fn create_shutdown_action(&mut self, node: NodeIx) -> ActIx {
        let mut action =
            Self::new_action(format!("do_shutdown-{}", self.nodes[node].name), Task::Shutdown);
        action.node = Some(node);
        let shutdown = self.actions.push(action);
        for ix in self.actions.keys() {
            let a = &self.actions[ix];
            let Some(rsc) = a.rsc else { continue };
            if a.task != Task::Stop || a.node != Some(node) {
                continue;
            }
            let r = &self.rscs[rsc];
            if r.maintenance || self.nodes[node].maintenance {
                continue;
            }
            if !self.status[rsc].managed && !self.status[rsc].blocked {
                // An unmanaged resource will not be stopped, so the shutdown must not wait for it.
                continue;
            }
            self.add_edge(ix, shutdown, flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS);
        }
        shutdown
    }

    fn order_resources_after_fencing(&mut self, fence: ActIx, target: NodeIx) {
        for rsc in self.rscs.keys() {
            let r = &self.rscs[rsc];
            if r.kind != ResourceKind::Primitive || !self.status[rsc].managed {
                continue;
            }
            self.order_starts_after_fencing(rsc, fence, target);
            self.imply_stops_by_fencing(rsc, fence, target);
        }
    }

    fn order_starts_after_fencing(&mut self, rsc: RscIx, fence: ActIx, target: NodeIx) {
        let actions: Vec<ActIx> = self.rsc_actions[rsc.0 as usize].clone();
        for ix in actions {
            let task = self.actions[ix].task;
            match self.task_prerequisite(rsc, task) {
                Requires::Nothing => {}
                Requires::Fencing | Requires::Unfencing => self.add_edge(fence, ix, flag::ORDERED),
                Requires::Quorum => {
                    let hosts_target = self.nodes[target]
                        .connection
                        .is_some_and(|c| self.rscs[c].container == Some(rsc));
                    let is_allowed = !hosts_target
                        && !self.nodes[target].is_bundle_node
                        && self.placement[rsc].scores[target.0 as usize].is_allowed;
                    if task == Task::Start
                        && is_allowed
                        && !self.is_state_known_for_fencing(rsc, target)
                    {
                        self.add_edge(fence, ix, flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS);
                    }
                }
            }
        }
    }

    /// True if the history gives the state of `rsc` on `node`. For an anonymous clone of a
    /// primitive, the history of any instance suffices. A member of a cloned group needs its own.
    fn is_state_known_for_fencing(&self, rsc: RscIx, node: NodeIx) -> bool {
        let parent = self.rscs[rsc].parent;
        let cloned = parent.is_some_and(|p| self.rscs[p].kind == ResourceKind::Clone);
        self.rscs[rsc].state_known_on.contains(&node) || cloned && self.is_state_known_on(rsc, node)
    }

    fn imply_stops_by_fencing(&mut self, rsc: RscIx, fence: ActIx, target: NodeIx) {
        let r = &self.rscs[rsc];
        let guest = self.nodes[target].kind == NodeKind::Guest;
        let implicit = r.requires >= Requires::Fencing || guest;
        let on_target = |c: &Self, task: Task| -> Vec<ActIx> {
            c.rsc_actions[rsc.0 as usize]
                .iter()
                .copied()
                .filter(|a| c.actions[*a].task == task && c.actions[*a].node == Some(target))
                .collect()
        };
        for stop in on_target(self, Task::Stop) {
            let a = &mut self.actions[stop];
            a.pseudo = true;
            a.runnable = true;
            if implicit {
                a.implied_by_fencing = true;
                if self.replica_of(rsc).is_none_or(|r| r.inner_instance != Some(rsc)) {
                    // The stop of an instance inside a bundle is excluded from this edge. For such
                    // an instance, only the stop of its clone waits for the fencing (see below).
                    self.add_edge(fence, stop, flag::ORDERED | flag::KEEP_GUEST_TO_CONTAINER);
                }
                // The stop of the enclosing top-level resource also waits for the fencing. If `rsc`
                // is itself top-level, its last stop action is used.
                let top = self.top_level_of(rsc);
                let top_level_stop =
                    self.rsc_actions[top.0 as usize].iter().rev().copied().find(|a| {
                        self.actions[*a].task == Task::Stop
                            && (top == rsc || self.actions[*a].node.is_none())
                    });
                if let Some(top_level_stop) = top_level_stop {
                    self.add_edge(fence, top_level_stop, flag::KEEP_GUEST_TO_CONTAINER);
                }
            }
            if self.rscs[rsc].notify {
                self.notify_of_fenced_stop(rsc, fence);
            }
        }
        let failed = self.status[rsc].failed;
        for demote in on_target(self, Task::Demote) {
            let n = &self.status[target];
            if !n.online || n.unclean || failed {
                let a = &mut self.actions[demote];
                a.pseudo = true;
                a.runnable = true;
                if implicit && self.replica_of(rsc).is_none_or(|r| r.inner_instance != Some(rsc)) {
                    self.add_edge(fence, demote, flag::ORDERED | flag::KEEP_GUEST_TO_CONTAINER);
                }
            }
        }
    }
}

fn is_coordinator(transition: &Transition<'_>, node: NodeIx) -> bool {
    transition.nodes[node].is_dc
}
