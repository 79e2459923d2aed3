//! Interleaving: orderings between two clones that hold instance by instance, on the same node.

use super::update::{ChangeableFlags, ChangedEdgeEnds, Worklist};
use crate::action::{Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::ResourceKind;

impl Transition<'_> {
    /// Returns true if an edge between two clones or bundles applies per pair of instances.
    pub(super) fn is_interleaved(&self, first: ActIx, then: ActIx) -> bool {
        let (Some(a), Some(b)) = (self.actions[first].rsc, self.actions[then].rsc) else {
            return false;
        };
        let has_instances =
            |r: RscIx| matches!(self.rscs[r].kind, ResourceKind::Clone | ResourceKind::Bundle);
        if a == b || !has_instances(a) || !has_instances(b) {
            return false;
        }
        // The `interleave` setting of the dependent clone decides. That is the clone of `then`,
        // except for stops and demotions, where the dependent acts first.
        let is_stopping = matches!(self.underlying_task(first), Task::Stop | Task::Demote);
        if is_stopping { self.rscs[a].interleave } else { self.rscs[b].interleave }
    }

    /// Maps a completion or post-notification to the task that it reports, such as `running` to
    /// `start`.
    fn underlying_task(&self, ix: ActIx) -> Task {
        let task = self.actions[ix].task;
        if !matches!(task, Task::Notify | Task::Notified) {
            return task.initiating_task();
        }
        self.notification_barriers
            .iter()
            .find(|n| n.post_notify_confirmed == ix || n.post_notify == ix)
            .map_or(task, |n| n.task)
    }

    pub(super) fn propagate_interleaved(
        &mut self,
        first: ActIx,
        then: ActIx,
        node: Option<NodeIx>,
        filter: ChangeableFlags,
        bit: u32,
        worklist: &mut Worklist,
    ) -> ChangedEdgeEnds {
        let mut changed = ChangedEdgeEnds::default();
        let (Some(first_rsc), Some(then_rsc)) = (self.actions[first].rsc, self.actions[then].rsc)
        else {
            return changed;
        };
        let first_task = self.underlying_task(first);
        let then_task = self.actions[then].task;
        let current = matches!(first_task, Task::Stop | Task::Demote);
        for instance in self.instances_of(then_rsc) {
            let Some(partner) = self.find_partner_instance(instance, first_rsc, current) else {
                let blocks =
                    bit == flag::UNRUNNABLE_FIRST_BLOCKS || bit == flag::THEN_IMPLIES_FIRST;
                if !current
                    && blocks
                    && !self.placement[instance].member_nodes.is_empty()
                        | self.placement[instance].assigned_node.is_some()
                {
                    self.stop_unpaired_instance(instance, worklist);
                    changed.then_changed = true;
                }
                continue;
            };
            let (partner, instance) =
                self.substitute_inner_instances(partner, first_task, instance, then_task);
            let inside = |r: RscIx| self.replica_of(r).is_some_and(|x| x.inner_instance == Some(r));
            let (first_node, then_node) =
                (node.filter(|_| !inside(partner)), node.filter(|_| !inside(instance)));
            let first_action = self
                .find_action(
                    partner,
                    first_task.completion_if_collective(self.rscs[partner].kind, true),
                    first_node,
                )
                .or_else(|| self.find_action(partner, first_task, first_node));
            let then_action = self.find_action(instance, then_task, then_node);
            let (Some(first_action), Some(then_action)) = (first_action, then_action) else {
                continue;
            };
            self.add_edge_if_missing(first_action, then_action, bit, worklist);
            let first_flags = self.effective_flags(first_action, node);
            let c = self.propagate_ordering_flag(
                first_action,
                then_action,
                node,
                first_flags,
                filter,
                bit,
                worklist,
            );
            self.enqueue_changed_ends(first_action, then_action, c, worklist);
            changed.merge(ChangedEdgeEnds {
                first_changed: c.first_changed,
                then_changed: c.then_changed,
            });
        }
        changed
    }

    /// Replaces a bundle's container by its inner instance: for `first` unless the task is a stop,
    /// and for `then` if it is a promotion or demotion.
    fn substitute_inner_instances(
        &self,
        first: RscIx,
        first_task: Task,
        then: RscIx,
        then_task: Task,
    ) -> (RscIx, RscIx) {
        let inside = |rsc: RscIx| {
            self.replica_of(rsc).filter(|r| r.container == rsc).and_then(|r| r.inner_instance)
        };
        let first_in = inside(first).filter(|_| first_task.initiating_task() != Task::Stop);
        let then_in = inside(then)
            .filter(|_| matches!(then_task.initiating_task(), Task::Promote | Task::Demote));
        (first_in.unwrap_or(first), then_in.unwrap_or(then))
    }

    fn add_edge_if_missing(
        &mut self,
        first: ActIx,
        then: ActIx,
        flags: u32,
        worklist: &mut Worklist,
    ) {
        let present =
            self.actions[then].predecessors.iter().any(|e| e.first == first && e.flags == flags);
        if !present {
            self.add_edge(first, then, flags);
            worklist.push(then);
        }
    }

    /// An interleaved instance cannot run without a partner on its node, so its starts are blocked
    /// and its stops become required.
    fn stop_unpaired_instance(&mut self, instance: RscIx, worklist: &mut Worklist) {
        for part in self.unassign_instance(instance) {
            for ix in self.rsc_actions[part.0 as usize].clone() {
                let a = &mut self.actions[ix];
                match a.task {
                    Task::Start | Task::Promote | Task::Monitor
                        if a.interval_ms > 0 || a.task != Task::Monitor =>
                    {
                        a.runnable = false;
                        worklist.push(ix);
                        for after in self.actions[ix].successors.clone() {
                            worklist.push(after);
                        }
                    }
                    Task::Stop => {
                        a.optional = false;
                        worklist.push(ix);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Finds the active instance of `clone` on the same node as `instance`. With `current`,
    /// compares the nodes where they run now, otherwise the assigned ones.
    fn find_partner_instance(&self, instance: RscIx, clone: RscIx, current: bool) -> Option<RscIx> {
        let node_of = |rsc: RscIx| -> Option<NodeIx> {
            if current {
                return self.running_nodes(rsc).first().copied();
            }
            self.placement[rsc].assigned_node
        };
        let matches = |node: NodeIx| {
            self.instances_of(clone).into_iter().find(|c| {
                let role = if current {
                    self.current_role_of(*c)
                } else {
                    self.placement_view().next_role_of(*c)
                };
                node_of(*c) == Some(node) && role.is_active()
            })
        };
        if let Some(node) = node_of(instance) {
            return matches(node);
        }
        let row = &self.placement[instance].scores;
        self.placement_view().ranked_allowed_nodes(row, None).into_iter().find_map(matches)
    }
}

impl Task {
    /// Returns the completion marker, such as `Running` for `Start`, if `wait` is set and the
    /// resource is not a primitive.
    fn completion_if_collective(self, kind: ResourceKind, wait: bool) -> Self {
        if wait && kind != ResourceKind::Primitive { self.completion_task() } else { self }
    }
}
