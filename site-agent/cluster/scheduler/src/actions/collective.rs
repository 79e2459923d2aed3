//! Pseudo actions and internal orderings of groups and clones.

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::RscIx;
use crate::model::ResourceKind;

/// Bounds the number of earlier instances that one instance of an ordered clone is linked to.
const MAX_ORDERED_PREDECESSORS: usize = 100;

impl Transition<'_> {
    pub(super) fn create_group_actions(&mut self, group: RscIx) {
        for child in self.rscs[group].children.clone() {
            self.create_actions(child);
        }
        self.ensure_pseudo_op(group, Task::Start, true);
        self.ensure_pseudo_op(group, Task::Running, true);
        self.ensure_pseudo_op(group, Task::Stop, true);
        self.ensure_pseudo_op(group, Task::Stopped, true);
        if self.is_in_promotable_clone(group) {
            for task in [Task::Demote, Task::Demoted, Task::Promote, Task::Promoted] {
                self.ensure_pseudo_op(group, task, true);
            }
        }
    }

    pub(super) fn create_clone_actions(&mut self, clone: RscIx) {
        for child in self.rscs[clone].children.clone() {
            self.create_actions(child);
        }
        let starting = self.any_primitive_will_run(clone, Task::Start);
        let stopping = self.any_primitive_will_run(clone, Task::Stop);
        self.ensure_pseudo_op(clone, Task::Start, !starting);
        let running = self.ensure_pseudo_op(clone, Task::Running, !starting);
        self.actions[running].priority = 1_000_000;
        let stop = self.ensure_pseudo_op(clone, Task::Stop, !stopping);
        // Dependents may migrate live unless an instance restarts.
        self.actions[stop].migratable = !self.any_primitive_restarts(clone);
        let stopped = self.ensure_pseudo_op(clone, Task::Stopped, !stopping);
        self.actions[stopped].priority = 1_000_000;
        if self.rscs[clone].promotable {
            let promoting = self.any_primitive_will_run(clone, Task::Promote);
            let demoting = self.any_primitive_will_run(clone, Task::Demote);
            self.ensure_pseudo_op(clone, Task::Promote, !promoting);
            let promoted = self.ensure_pseudo_op(clone, Task::Promoted, !promoting);
            self.actions[promoted].priority = 1_000_000;
            self.ensure_pseudo_op(clone, Task::Demote, !demoting);
            let demoted = self.ensure_pseudo_op(clone, Task::Demoted, !demoting);
            self.actions[demoted].priority = 1_000_000;
        }
        self.create_clone_notify_barriers(clone);
    }

    /// True if any primitive under `rsc` has a required, runnable action for `task`.
    pub(crate) fn any_primitive_will_run(&self, rsc: RscIx, task: Task) -> bool {
        let mut primitives = Vec::new();
        self.collect_primitives(rsc, &mut primitives);
        primitives.iter().any(|p| {
            self.find_actions(*p, task, 0)
                .iter()
                .any(|a| !self.actions[*a].optional && self.actions[*a].runnable)
        })
    }

    fn any_primitive_restarts(&self, rsc: RscIx) -> bool {
        let mut primitives = Vec::new();
        self.collect_primitives(rsc, &mut primitives);
        primitives.iter().any(|p| {
            let is_required =
                |task| self.find_actions(*p, task, 0).iter().any(|a| !self.actions[*a].optional);
            is_required(Task::Stop) && is_required(Task::Start)
        })
    }

    /// Adds the orderings that each resource implies without any constraint.
    pub(crate) fn add_internal_orderings(&mut self) {
        for rsc in self.rscs.keys() {
            match self.rscs[rsc].kind {
                ResourceKind::Primitive => self.add_primitive_orderings(rsc),
                ResourceKind::Group => self.add_group_orderings(rsc),
                ResourceKind::Clone => self.add_clone_orderings(rsc),
                ResourceKind::Bundle => self.add_bundle_orderings(rsc),
            }
        }
    }

    fn add_group_orderings(&mut self, group: RscIx) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        let completion_flags = flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS;
        self.add_order(op(group, Task::Stopped), op(group, Task::Start), flag::ORDERED);
        self.add_order(op(group, Task::Stop), op(group, Task::Stopped), completion_flags);
        self.add_order(op(group, Task::Start), op(group, Task::Running), completion_flags);
        let ordered = self.is_ordered_group(group);
        let promotable = self.is_in_promotable_clone(group);
        let mut last: Option<RscIx> = None;
        let mut last_active: Option<RscIx> = None;
        for member in self.rscs[group].children.clone() {
            self.order_member_within_group(group, member, promotable);
            if let Some(previous) = last.filter(|_| ordered) {
                self.order_adjacent_members(previous, member, last_active, promotable);
            }
            last = Some(member);
            if !self.rscs[member].running_on.is_empty() {
                last_active = Some(member);
            }
        }
    }

    /// The `ordered` meta-attribute defaults to true.
    pub(crate) fn is_ordered_group(&self, group: RscIx) -> bool {
        let value = self.rscs[group].meta.get("ordered");
        value.is_none_or(|w| tierce_cib::values::parse_bool(w) != Some(false))
    }

    /// `member` starts after `previous` and stops before it.
    fn order_adjacent_members(
        &mut self,
        previous: RscIx,
        member: RscIx,
        last_active: Option<RscIx>,
        promotable: bool,
    ) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        let mandatory = flag::ORDERED | flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS;
        self.add_order(op(previous, Task::Start), op(member, Task::Start), mandatory);
        // A member that cannot stop blocks the stop of the member that it depends on.
        self.add_order(
            op(member, Task::Stop),
            op(previous, Task::Stop),
            flag::ORDERED | flag::THEN_IMPLIES_FIRST | flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        let is_running = |r: RscIx| !self.rscs[r].running_on.is_empty();
        if !is_running(previous) && is_running(member) {
            // An inactive earlier member may start only after the later member has stopped.
            self.add_order(
                op(member, Task::Stop),
                op(previous, Task::Start),
                flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
            );
            if let Some(active) = last_active.filter(|a| *a != previous) {
                self.add_order(op(member, Task::Stop), op(active, Task::Stop), flag::ORDERED);
            }
        }
        if promotable {
            self.add_order(op(previous, Task::Promote), op(member, Task::Promote), mandatory);
            self.add_order(op(member, Task::Demote), op(previous, Task::Demote), flag::ORDERED);
        }
    }

    fn order_member_within_group(&mut self, group: RscIx, member: RscIx, promotable: bool) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        let entry_flags =
            flag::ORDERED | flag::THEN_IMPLIES_FIRST_GRAPHED | flag::THEN_IMPLIES_FIRST;
        let started_flags = flag::FIRST_IMPLIES_THEN
            | flag::UNRUNNABLE_FIRST_BLOCKS
            | flag::FIRST_IMPLIES_THEN_GRAPHED;
        let stopped_flags = flag::FIRST_IMPLIES_THEN | flag::FIRST_IMPLIES_THEN_GRAPHED;
        self.add_order(op(group, Task::Start), op(member, Task::Start), entry_flags);
        self.add_order(op(member, Task::Start), op(group, Task::Running), started_flags);
        self.add_order(op(group, Task::Stop), op(member, Task::Stop), entry_flags);
        self.add_order(op(member, Task::Stop), op(group, Task::Stopped), stopped_flags);
        if promotable {
            self.add_order(op(group, Task::Demote), op(member, Task::Demote), entry_flags);
            self.add_order(op(member, Task::Demote), op(group, Task::Demoted), stopped_flags);
            self.add_order(op(group, Task::Promote), op(member, Task::Promote), entry_flags);
            self.add_order(op(member, Task::Promote), op(group, Task::Promoted), started_flags);
        }
    }

    fn add_clone_orderings(&mut self, clone: RscIx) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        let ordered = self.rscs[clone].ordered;
        self.add_order(op(clone, Task::Stopped), op(clone, Task::Start), flag::ORDERED);
        self.add_order(
            op(clone, Task::Start),
            op(clone, Task::Running),
            flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        self.add_order(
            op(clone, Task::Stop),
            op(clone, Task::Stopped),
            flag::UNRUNNABLE_FIRST_BLOCKS,
        );
        if self.rscs[clone].promotable {
            self.add_order(op(clone, Task::Demoted), op(clone, Task::Promote), flag::ORDERED);
            self.add_order(op(clone, Task::Demoted), op(clone, Task::Start), flag::ORDERED);
            self.add_order(op(clone, Task::Demoted), op(clone, Task::Stop), flag::ORDERED);
            self.add_order(op(clone, Task::Running), op(clone, Task::Promote), flag::ORDERED);
            self.add_order(op(clone, Task::Stopped), op(clone, Task::Promote), flag::ORDERED);
            self.add_order(
                op(clone, Task::Demote),
                op(clone, Task::Demoted),
                flag::UNRUNNABLE_FIRST_BLOCKS,
            );
            self.add_order(
                op(clone, Task::Promote),
                op(clone, Task::Promoted),
                flag::UNRUNNABLE_FIRST_BLOCKS,
            );
        }
        let instances = self.rscs[clone].children.clone();
        for (n, instance) in instances.iter().copied().enumerate() {
            self.add_order(
                op(clone, Task::Start),
                op(instance, Task::Start),
                flag::UNRUNNABLE_FIRST_BLOCKS | flag::THEN_IMPLIES_FIRST_GRAPHED,
            );
            self.add_order(
                op(instance, Task::Start),
                op(clone, Task::Running),
                flag::FIRST_IMPLIES_THEN_GRAPHED,
            );
            self.add_order(
                op(clone, Task::Stop),
                op(instance, Task::Stop),
                flag::THEN_IMPLIES_FIRST_GRAPHED,
            );
            self.add_order(
                op(instance, Task::Stop),
                op(clone, Task::Stopped),
                flag::FIRST_IMPLIES_THEN_GRAPHED,
            );
            if self.rscs[clone].promotable {
                self.add_order(
                    op(clone, Task::Promote),
                    op(instance, Task::Promote),
                    flag::UNRUNNABLE_FIRST_BLOCKS | flag::THEN_IMPLIES_FIRST_GRAPHED,
                );
                self.add_order(
                    op(instance, Task::Promote),
                    op(clone, Task::Promoted),
                    flag::FIRST_IMPLIES_THEN_GRAPHED,
                );
                self.add_order(
                    op(clone, Task::Demote),
                    op(instance, Task::Demote),
                    flag::THEN_IMPLIES_FIRST_GRAPHED,
                );
                self.add_order(
                    op(instance, Task::Demote),
                    op(clone, Task::Demoted),
                    flag::FIRST_IMPLIES_THEN_GRAPHED,
                );
            }
            if ordered {
                self.order_after_earlier_instances(instance, &instances[..n]);
            }
        }
    }

    /// Makes `instance` start after the `earlier` instances and stop before them. An edge to its
    /// direct predecessor is not enough, because an instance with nothing to do is left out of the
    /// graph and would break the chain.
    fn order_after_earlier_instances(&mut self, instance: RscIx, earlier: &[RscIx]) {
        let op = |rsc: RscIx, task: Task| OrderEndpoint::Operation(rsc, task, 0);
        let Some(last) = earlier.last().copied() else { return };
        for previous in self.instances_back_to_last_scheduled(earlier, Task::Start) {
            self.add_order(op(previous, Task::Start), op(instance, Task::Start), flag::ORDERED);
        }
        for previous in self.instances_back_to_last_scheduled(earlier, Task::Stop) {
            self.add_order(op(instance, Task::Stop), op(previous, Task::Stop), flag::ORDERED);
        }
        if self.is_in_promotable_clone(instance) {
            self.add_order(op(last, Task::Promote), op(instance, Task::Promote), flag::ORDERED);
            self.add_order(op(instance, Task::Demote), op(last, Task::Demote), flag::ORDERED);
        }
    }

    /// Walks `earlier` backwards, up to and including the first instance that will run `task`.
    fn instances_back_to_last_scheduled(&self, earlier: &[RscIx], task: Task) -> Vec<RscIx> {
        let mut predecessors = Vec::new();
        for previous in earlier.iter().rev().copied().take(MAX_ORDERED_PREDECESSORS) {
            predecessors.push(previous);
            if self.any_primitive_will_run(previous, task) {
                break;
            }
        }
        predecessors
    }
}
