//! Propagates the `optional`, `runnable` and `migratable` flags along ordering edges until a fixed
//! point is reached.

mod reasons;

use std::collections::VecDeque;

use super::collective::ActionFlags;
use crate::Error;
use crate::action::{OrderingEdge, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey, ColIx, NodeIx, RscIx};
use crate::model::{ResourceKind, Role};

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct ChangedEdgeEnds {
    pub first_changed: bool,
    pub then_changed: bool,
}

impl ChangedEdgeEnds {
    pub(super) fn merge(&mut self, other: Self) {
        self.first_changed |= other.first_changed;
        self.then_changed |= other.then_changed;
    }
}

/// Selects the action flags that a propagation step may change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeableFlags {
    Optional,
    Runnable,
    Both,
}

impl ChangeableFlags {
    pub(super) fn includes_optional(self) -> bool {
        self != Self::Runnable
    }
    pub(super) fn includes_runnable(self) -> bool {
        self != Self::Optional
    }
}

/// Bounds the average number of visits, so that a propagation bug gives an error instead of an
/// endless loop.
const MAX_VISITS_PER_ACTION: usize = 800;

/// A FIFO queue of actions to revisit. An action is queued at most once at a time.
pub(super) struct Worklist {
    queue: VecDeque<ActIx>,
    queued: Vec<bool>,
}

impl Worklist {
    pub(super) fn push(&mut self, ix: ActIx) {
        if self.queued.len() <= ix.position() {
            self.queued.resize(ix.position() + 1, false);
        }
        if !self.queued[ix.position()] {
            self.queued[ix.position()] = true;
            self.queue.push_back(ix);
        }
    }

    fn pop(&mut self) -> Option<ActIx> {
        let ix = self.queue.pop_front()?;
        self.queued[ix.position()] = false;
        Some(ix)
    }
}

impl Transition<'_> {
    /// Runs until no flag changes. Fails if the flags do not converge, which indicates a scheduler
    /// bug.
    pub(super) fn propagate_flags(&mut self) -> Result<(), Error> {
        let mut worklist =
            Worklist { queue: VecDeque::new(), queued: vec![false; self.actions.len()] };
        for ix in self.actions.keys() {
            worklist.push(ix);
        }
        for ix in self.actions.keys() {
            // The loop below blocks colocated dependents only when an action becomes unrunnable, so
            // handle the actions that are already unrunnable here.
            self.block_colocated_dependents(ix, &mut worklist);
        }
        self.block_colocated_with_blocked_members(&mut worklist);
        // Each flag changes only a few times, so correct propagation stays far below this budget.
        let mut budget = MAX_VISITS_PER_ACTION * (self.actions.len() + 10);
        while let Some(then) = worklist.pop() {
            self.propagate_incoming_edges(then, &mut worklist);
            budget -= 1;
            if budget == 0 {
                return Err(Error::NoConvergence { action: self.actions[then].key.to_string() });
            }
        }
        Ok(())
    }

    fn propagate_incoming_edges(&mut self, then: ActIx, worklist: &mut Worklist) {
        let old_then = (self.actions[then].optional, self.actions[then].runnable);
        let requires_any = self.actions[then].needs_only_some_inputs;
        let mut changed_then = false;
        let edges: Vec<OrderingEdge> = self.actions[then].predecessors.clone();
        if requires_any {
            let enough = self.has_enough_runnable_inputs(then, &edges);
            if self.actions[then].runnable != enough {
                self.actions[then].runnable = enough;
            }
        }
        for (i, edge) in edges.into_iter().enumerate() {
            let first = edge.first;
            self.current_order_constraint = edge.constraint;
            // Disable an `ONLY_ON_SAME_NODE` edge between actions on different nodes. A group's
            // start has no node, so its edges always stay in force.
            let nodes = self.actions[first].node.zip(self.actions[then].node);
            if edge.flags & flag::ONLY_ON_SAME_NODE != 0 && nodes.is_some_and(|(a, b)| a != b) {
                self.actions[then].predecessors[i].flags = 0;
                continue;
            }
            if edge.flags & flag::THEN_CANCELS_FIRST != 0 && !self.actions[then].optional {
                self.actions[first].optional = true;
            }
            let old_first = (self.actions[first].optional, self.actions[first].runnable);
            let first_flags = self.flags_for_ordering(first, self.effective_action_node(then));
            let mut changed = self.propagate_edge(first, then, first_flags, edge.flags, worklist);
            if (self.actions[first].optional, self.actions[first].runnable) != old_first {
                changed.first_changed = true;
            }
            if old_first.1 && !self.actions[first].runnable && !self.is_cloned_group_action(first) {
                self.block_colocated_dependents(first, worklist);
            }
            let waits = edge.flags & flag::UNRUNNABLE_FIRST_BLOCKS != 0 && !first_flags.runnable;
            let constraint =
                edge.constraint.is_some() && !self.are_resources_colocated(first, then);
            if waits && constraint && self.is_cloned_group_action(then) {
                self.block_colocated_dependents(then, worklist);
            }
            if changed.first_changed {
                for after in self.actions[first].successors.clone() {
                    worklist.push(after);
                }
                worklist.push(first);
            }
            changed_then |= changed.then_changed;
        }
        self.current_order_constraint = None;
        let new_then = (self.actions[then].optional, self.actions[then].runnable);
        if changed_then || new_then != old_then {
            if old_then.1 && !new_then.1 {
                self.block_colocated_dependents(then, worklist);
            }
            self.enqueue_successors(then, worklist);
            worklist.push(then);
        }
    }

    pub(super) fn enqueue_successors(&self, ix: ActIx, worklist: &mut Worklist) {
        for after in &self.actions[ix].successors {
            worklist.push(*after);
        }
        // The flags of an enclosing group's or clone's actions are derived from this action, so
        // revisit those actions too.
        let mut ancestor = self.actions[ix].rsc.and_then(|r| self.rscs[r].parent);
        let task = self.actions[ix].task;
        while let Some(parent) = ancestor {
            for t in [task.initiating_task(), task.initiating_task().completion_task()] {
                if let Some(parent_action) = self.find_action(parent, t, None) {
                    worklist.push(parent_action);
                    for after in &self.actions[parent_action].successors {
                        worklist.push(*after);
                    }
                }
            }
            ancestor = self.rscs[parent].parent;
        }
    }

    fn has_enough_runnable_inputs(&mut self, then: ActIx, edges: &[OrderingEdge]) -> bool {
        let mut count = 0;
        for edge in edges {
            if edge.flags & flag::COUNTS_TOWARD_MIN_RUNNABLE != 0 {
                let rsc = self.actions[edge.first].rsc;
                // As in Pacemaker, a group counts as runnable regardless of its members.
                let counts = rsc.is_some_and(|r| self.rscs[r].kind == ResourceKind::Group)
                    || self.effective_flags(edge.first, None).runnable;
                count += u32::from(counts);
            }
        }
        count >= self.actions[then].min_runnable_inputs.max(1)
    }

    /// A group's start has no node of its own and uses the group's assigned node.
    fn effective_action_node(&self, ix: ActIx) -> Option<NodeIx> {
        let a = &self.actions[ix];
        let group = a.rsc.filter(|r| self.rscs[*r].kind == ResourceKind::Group);
        let is_start = matches!(a.task, Task::Start | Task::Running);
        a.node.or_else(|| group.filter(|_| is_start).and_then(|g| self.placement[g].assigned_node))
    }

    fn propagate_edge(
        &mut self,
        first: ActIx,
        then: ActIx,
        first_flags: ActionFlags,
        flags: u32,
        worklist: &mut Worklist,
    ) -> ChangedEdgeEnds {
        let mut changed = ChangedEdgeEnds::default();
        let mut node = self.actions[then].node;
        let mut flags = flags;
        if flags & flag::FIRST_IMPLIES_SAME_NODE_THEN != 0 {
            flags |= flag::FIRST_IMPLIES_THEN;
            if self.actions[first].node.is_some() {
                node = self.actions[first].node;
            }
        }
        for (bit, filter) in [
            (flag::FIRST_IMPLIES_THEN, ChangeableFlags::Optional),
            (flag::RESTART_PAIR, ChangeableFlags::Both),
            (flag::THEN_IMPLIES_FIRST, ChangeableFlags::Optional),
            (flag::PROMOTED_THEN_IMPLIES_FIRST, ChangeableFlags::Optional),
            (flag::UNRUNNABLE_FIRST_BLOCKS, ChangeableFlags::Runnable),
            (flag::CONTAINER_START_BEFORE_PROBE, ChangeableFlags::Runnable),
            (flag::UNMIGRATABLE_THEN_BLOCKS, ChangeableFlags::Both),
            (flag::MIGRATION_FALLBACK, ChangeableFlags::Both),
            (flag::ASYMMETRIC, ChangeableFlags::Runnable),
        ] {
            if flags & bit == 0 {
                continue;
            }
            if bit == flag::CONTAINER_START_BEFORE_PROBE {
                let running =
                    self.actions[first].rsc.is_some_and(|r| !self.rscs[r].running_on.is_empty());
                if running {
                    continue;
                }
            }
            if bit == flag::THEN_IMPLIES_FIRST && self.is_clone_action(then) {
                // The clone's action forces `first` only if it is required on the node of `first`.
                // A clone's stop never forces it here, because stopping one instance leaves the
                // clone available on other nodes.
                let first_node = self.actions[first].node;
                let then_stops = self.actions[then].task.initiating_task() == Task::Stop;
                if first_node.is_some()
                    && (then_stops || self.flags_for_ordering(then, first_node).optional)
                {
                    let clone_stops =
                        !self.actions[then].optional && !self.actions[then].migratable;
                    if clone_stops && self.actions[first].migratable {
                        self.actions[first].migratable = false;
                        changed.first_changed = true;
                    }
                    continue;
                }
            }
            if bit == flag::THEN_IMPLIES_FIRST && self.is_noop_group_stop(first) {
                continue;
            }
            if bit == flag::THEN_IMPLIES_FIRST
                && self.is_primitive_action(first)
                && self.actions[then].rsc.is_some()
            {
                changed.merge(self.propagate_between_actions(
                    first,
                    then,
                    first_flags,
                    filter,
                    bit,
                    worklist,
                ));
                continue;
            }
            let owner = if bit == flag::THEN_IMPLIES_FIRST { first } else { then };
            if self.actions[owner].rsc.is_none() {
                changed.merge(self.propagate_without_resource(first, then, first_flags, bit));
            } else {
                let bit = if bit == flag::CONTAINER_START_BEFORE_PROBE {
                    flag::UNRUNNABLE_FIRST_BLOCKS
                } else {
                    bit
                };
                changed.merge(self.propagate_ordering_flag(
                    first,
                    then,
                    node,
                    first_flags,
                    filter,
                    bit,
                    worklist,
                ));
            }
        }
        if flags & flag::ORDERED != 0 && self.is_interleaved(first, then) {
            changed.merge(self.propagate_ordering_flag(
                first,
                then,
                node,
                first_flags,
                ChangeableFlags::Runnable,
                flag::ORDERED,
                worklist,
            ));
        }
        changed.merge(self.block_after_unrunnable_stop(first, then, flags));
        if flags & flag::FIRST_IMPLIES_THEN_GRAPHED != 0 && !first_flags.optional {
            self.actions[then].always_in_graph = true;
        }
        if flags & flag::THEN_IMPLIES_FIRST_GRAPHED != 0 && !self.actions[then].optional {
            self.actions[first].always_in_graph = true;
        }
        changed
    }

    /// A required stop that cannot run blocks the stops and starts that have a mandatory ordering
    /// after it.
    fn block_after_unrunnable_stop(
        &mut self,
        first: ActIx,
        then: ActIx,
        flags: u32,
    ) -> ChangedEdgeEnds {
        let mandatory = flags & (flag::FIRST_IMPLIES_THEN | flag::THEN_IMPLIES_FIRST) != 0;
        let (first_action, then_action) = (&self.actions[first], &self.actions[then]);
        let unrelated = first_action.rsc.zip(then_action.rsc).is_some_and(|(a, b)| {
            !self.is_same_or_descendant(b, a) && !self.is_same_or_descendant(a, b)
        });
        let waits = then_action.task == Task::Stop
            || then_action.task == Task::Start && flags & flag::FIRST_IMPLIES_THEN != 0;
        let follows_stop = first_action.task == Task::Stop && waits && unrelated;
        let mut changed = ChangedEdgeEnds::default();
        // The stop of a blocked resource always blocks `then`. Any other stop blocks `then` only if
        // its resource is managed and `then` is not a stop implied by fencing.
        let blocked = first_action.rsc.is_some_and(|r| self.status[r].blocked);
        let unmanaged = first_action.rsc.is_some_and(|r| !self.status[r].managed);
        let blockable =
            then_action.runnable && (blocked || !then_action.implied_by_fencing && !unmanaged);
        if mandatory
            && follows_stop
            && !first_action.optional
            && !first_action.runnable
            && !then_action.optional
            && blockable
        {
            let reason = format!("unrunnable {}", self.format_resource_and_task(first));
            let cause = self.ordering_cause(first);
            let then_action = &mut self.actions[then];
            then_action.runnable = false;
            if then_action.reason.is_none() {
                then_action.reason = Some(reason);
                then_action.cause = Some(cause);
            }
            changed.then_changed = true;
        }
        changed
    }

    /// The stop of a failed, unmanaged primitive never runs, so it must not force other resources
    /// to stop.
    fn is_stop_of_failed_unmanaged(&self, stop: ActIx) -> bool {
        let a = &self.actions[stop];
        a.task == Task::Stop
            && a.rsc.is_some_and(|r| {
                let s = &self.status[r];
                s.failed && !s.managed && !s.blocked && self.rscs[r].kind == ResourceKind::Primitive
            })
    }

    /// True if a colocation makes the resource of the action `dependent` depend on the resource of
    /// the action `primary`.
    fn are_resources_colocated(&self, dependent: ActIx, primary: ActIx) -> bool {
        let (dependent, primary) = (self.actions[dependent].rsc, self.actions[primary].rsc);
        let with = |c: &ColIx| Some(self.constraints.colocations[*c].dependent) == dependent;
        primary.is_some_and(|p| self.constraints[p].colocations_as_primary.iter().any(with))
    }

    /// Returns true for an action of a clone whose instances are groups. Such a clone is a special
    /// case for colocation: its dependents are blocked when a constraint keeps the clone from
    /// starting, but not merely because no instance can start.
    pub(super) fn is_cloned_group_action(&self, ix: ActIx) -> bool {
        let instance = |r: RscIx| self.rscs[r].children.first().map(|i| self.rscs[*i].kind);
        self.is_clone_action(ix)
            && self.actions[ix].rsc.and_then(instance) == Some(ResourceKind::Group)
    }

    fn is_clone_action(&self, ix: ActIx) -> bool {
        self.actions[ix].rsc.is_some_and(|r| self.rscs[r].kind == ResourceKind::Clone)
    }

    /// Returns true for the `stopped` action of a group in which no member has to stop.
    fn is_noop_group_stop(&self, ix: ActIx) -> bool {
        let a = &self.actions[ix];
        let Some(group) = a.rsc.filter(|r| self.rscs[*r].kind == ResourceKind::Group) else {
            return false;
        };
        a.task == Task::Stopped
            && !self.rscs[group].children.iter().any(|m| self.has_required_action(*m, Task::Stop))
    }

    fn has_required_action(&self, rsc: RscIx, task: Task) -> bool {
        self.find_actions(rsc, task, 0).iter().any(|a| !self.actions[*a].optional)
    }

    fn is_primitive_action(&self, ix: ActIx) -> bool {
        self.actions[ix].rsc.is_some_and(|r| self.rscs[r].kind == ResourceKind::Primitive)
    }

    fn propagate_without_resource(
        &mut self,
        first: ActIx,
        then: ActIx,
        first_flags: ActionFlags,
        bit: u32,
    ) -> ChangedEdgeEnds {
        let mut changed = ChangedEdgeEnds::default();
        match bit {
            flag::FIRST_IMPLIES_THEN if !first_flags.optional && self.actions[then].optional => {
                self.actions[then].optional = false;
                changed.then_changed = true;
            }
            flag::UNRUNNABLE_FIRST_BLOCKS
                if !first_flags.runnable && self.actions[then].runnable =>
            {
                self.actions[then].runnable = false;
                changed.then_changed = true;
            }
            flag::THEN_IMPLIES_FIRST
                if !self.actions[then].optional && self.actions[first].optional =>
            {
                self.actions[first].optional = false;
                changed.first_changed = true;
            }
            _ => {}
        }
        changed
    }

    /// Applies the ordering flag `bit` between `first` and `then`. If `then` belongs to a group,
    /// clone or bundle, the flag is also applied to the actions of its members.
    #[expect(clippy::too_many_arguments, reason = "an edge has this many parts")]
    pub(super) fn propagate_ordering_flag(
        &mut self,
        first: ActIx,
        then: ActIx,
        node: Option<NodeIx>,
        first_flags: ActionFlags,
        filter: ChangeableFlags,
        bit: u32,
        worklist: &mut Worklist,
    ) -> ChangedEdgeEnds {
        let Some(rsc) = self.actions[then].rsc else {
            return self.propagate_without_resource(first, then, first_flags, bit);
        };
        match self.rscs[rsc].kind {
            ResourceKind::Primitive => {
                self.propagate_between_actions(first, then, first_flags, filter, bit, worklist)
            }
            ResourceKind::Group => {
                let mut changed =
                    self.propagate_between_actions(first, then, first_flags, filter, bit, worklist);
                let task = self.actions[then].task;
                for member in self.rscs[rsc].children.clone() {
                    if let Some(action) = self.find_action(member, task, node) {
                        let c = self.propagate_ordering_flag(
                            first,
                            action,
                            node,
                            first_flags,
                            filter,
                            bit,
                            worklist,
                        );
                        self.enqueue_changed_ends(first, action, c, worklist);
                        changed.merge(c);
                    }
                }
                changed
            }
            ResourceKind::Clone | ResourceKind::Bundle => {
                if self.is_interleaved(first, then) {
                    return self.propagate_interleaved(first, then, node, filter, bit, worklist);
                }
                let mut changed =
                    self.propagate_between_actions(first, then, first_flags, filter, bit, worklist);
                let task = self.actions[then].task;
                if matches!(task, Task::Notify | Task::Notified) {
                    // Do not descend into the instances. The only notify actions that they have at
                    // this point report a stop by fencing, which is unrelated to this ordering.
                    return changed;
                }
                for instance in self.instances_for_task(rsc, task) {
                    let at = if self.rscs[instance].kind == ResourceKind::Primitive {
                        node
                    } else {
                        None
                    };
                    let Some(action) = self.find_action(instance, task, at) else { continue };
                    if !self.effective_flags(action, node).runnable {
                        continue;
                    }
                    let c = self.propagate_ordering_flag(
                        first,
                        action,
                        node,
                        first_flags,
                        filter,
                        bit,
                        worklist,
                    );
                    self.enqueue_changed_ends(first, action, c, worklist);
                    changed.merge(c);
                }
                changed
            }
        }
    }

    pub(super) fn enqueue_changed_ends(
        &self,
        first: ActIx,
        then: ActIx,
        changed: ChangedEdgeEnds,
        worklist: &mut Worklist,
    ) {
        if changed.then_changed {
            worklist.push(then);
            self.enqueue_successors(then, worklist);
        }
        if changed.first_changed {
            worklist.push(first);
            self.enqueue_successors(first, worklist);
        }
    }

    fn propagate_between_actions(
        &mut self,
        first: ActIx,
        then: ActIx,
        first_flags: ActionFlags,
        filter: ChangeableFlags,
        bit: u32,
        worklist: &mut Worklist,
    ) -> ChangedEdgeEnds {
        let old_first = self.raw_action_flags(first);
        let old_then = self.raw_action_flags(then);
        match bit {
            flag::ASYMMETRIC => self.propagate_asymmetric(first, then),
            flag::THEN_IMPLIES_FIRST => {
                let moves_live =
                    self.actions[then].is_migration_step && self.actions[then].migratable;
                if !self.actions[then].optional
                    && !moves_live
                    && !self.is_stop_of_failed_unmanaged(then)
                {
                    self.actions[first].optional = false;
                    if self.actions[first].migratable && !self.actions[then].migratable {
                        self.actions[first].migratable = false;
                    }
                }
            }
            flag::PROMOTED_THEN_IMPLIES_FIRST => {
                let promoted =
                    self.actions[then].rsc.is_some_and(|r| self.rscs[r].role == Role::Promoted);
                if promoted && !self.actions[then].optional {
                    self.actions[first].optional = false;
                }
            }
            flag::UNMIGRATABLE_THEN_BLOCKS => {
                let t = &self.actions[then];
                if !(t.migratable && t.runnable) {
                    self.actions[first].runnable = false;
                }
            }
            flag::MIGRATION_FALLBACK if !self.actions[first].runnable => {
                self.actions[then].migratable = false;
                self.actions[then].pseudo = false;
            }
            flag::UNRUNNABLE_FIRST_BLOCKS
                if filter.includes_runnable()
                    && self.actions[then].runnable
                    && !first_flags.runnable =>
            {
                self.actions[then].runnable = false;
                self.actions[then].migratable = false;
            }
            flag::FIRST_IMPLIES_THEN
                if filter.includes_optional()
                    && !first_flags.optional
                    && !self.actions[first].migratable =>
            {
                self.actions[then].optional = false;
            }
            flag::RESTART_PAIR => self.propagate_restart(first, then),
            _ => {}
        }
        let changed = ChangedEdgeEnds {
            first_changed: old_first != self.raw_action_flags(first),
            then_changed: old_then != self.raw_action_flags(then),
        };
        if changed.then_changed {
            self.record_reason_on_later_action(first, then, bit);
            self.enqueue_successors(then, worklist);
        }
        if changed.first_changed {
            self.record_reason_on_earlier_action(first, then, bit);
            self.enqueue_successors(first, worklist);
        }
        changed
    }

    fn raw_action_flags(&self, ix: ActIx) -> ActionFlags {
        let a = &self.actions[ix];
        ActionFlags { optional: a.optional, runnable: a.runnable, migratable: a.migratable }
    }

    fn propagate_asymmetric(&mut self, first: ActIx, then: ActIx) {
        if self.actions[first].runnable {
            return;
        }
        let Some(rsc) = self.actions[then].rsc else { return };
        if self.actions[then].optional {
            let role = self.current_role_of(rsc);
            let task = self.actions[then].task;
            if role == Role::Stopped && task == Task::Stop {
                return;
            }
            if role >= Role::Started && task == Task::Start {
                let node = self.actions[then].node;
                let running = &self.rscs[rsc].running_on;
                if self.rscs[rsc].kind != ResourceKind::Primitive
                    || running.len() == 1 && running.first().copied() == node
                {
                    return;
                }
            }
        }
        self.actions[then].optional = false;
        self.actions[then].runnable = false;
    }

    /// A required or unrunnable start makes the stop required. A required stop that cannot run
    /// blocks the start.
    fn propagate_restart(&mut self, stop: ActIx, start: ActIx) {
        let s = &self.actions[start];
        let same_resource = s.rsc.is_some() && s.rsc == self.actions[stop].rsc;
        let managed = s.rsc.is_some_and(|r| self.status[r].managed);
        let needed = !s.optional;
        let impossible = !s.runnable && managed && same_resource;
        if !needed && !impossible {
            return;
        }
        if self.actions[stop].runnable {
            self.actions[stop].optional = false;
        }
        if needed {
            self.actions[stop].optional = false;
        }
        if !self.actions[start].migratable {
            self.actions[stop].migratable = false;
        }
        if !self.actions[stop].optional && !self.actions[stop].runnable {
            self.actions[start].runnable = false;
        }
    }
}
