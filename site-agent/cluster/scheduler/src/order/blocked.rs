//! Blocks starts and promotions whose mandatory colocation cannot be satisfied.

use tierce_cib::values::INFINITY;

use super::update::Worklist;
use crate::action::{ActionCause, ConstraintRef, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{Colocation, ResourceKind, Role};

impl Colocation<'_> {
    fn dependent_task(&self) -> Task {
        if self.dependent_role == Some(Role::Promoted) { Task::Promote } else { Task::Start }
    }
}

impl Transition<'_> {
    /// A blocked member leaves its group or clone incomplete. Resources that must run with that
    /// group or clone therefore cannot start on the member's node.
    pub(super) fn block_colocated_with_blocked_members(&mut self, worklist: &mut Worklist) {
        for rsc in self.rscs.keys() {
            let is_blocked =
                self.rscs[rsc].kind == ResourceKind::Primitive && self.status[rsc].blocked;
            let Some(node) = self.rscs[rsc].running_on.first().copied().filter(|_| is_blocked)
            else {
                continue;
            };
            let mut ancestor = self.rscs[rsc].parent;
            while let Some(collective) = ancestor {
                for col in self.constraints[collective].colocations_as_primary.clone() {
                    let colocation = &self.constraints.colocations[col];
                    if colocation.score >= INFINITY && colocation.primary_role.is_none() {
                        let (dependent, task) = (colocation.dependent, colocation.dependent_task());
                        let by = self.ensure_op(rsc, Task::Start, 0, Some(node), true);
                        let cause = ActionCause {
                            action: by,
                            constraint: Some(ConstraintRef::Colocation(col)),
                        };
                        self.block_task_recursively(dependent, task, Some(node), cause, worklist);
                    }
                }
                ancestor = self.rscs[collective].parent;
            }
        }
    }

    /// If `ix` is an unrunnable start or promotion, blocks the resources that have a mandatory
    /// colocation with its resource.
    pub(super) fn block_colocated_dependents(&mut self, ix: ActIx, worklist: &mut Worklist) {
        let a = &self.actions[ix];
        let Some(rsc) = a.rsc else { return };
        let promote = match a.task {
            Task::Start => false,
            Task::Promote => true,
            _ => return,
        };
        if a.runnable {
            return;
        }
        let mut top = rsc;
        // Colocations with the enclosing group count too, but not those with an enclosing clone.
        if let Some(parent) = self.rscs[rsc].parent
            && self.rscs[parent].kind == ResourceKind::Group
        {
            top = parent;
        }
        for source in [Some(rsc), Some(top).filter(|t| *t != rsc)].into_iter().flatten() {
            for col in self.constraints[source].colocations_as_primary.clone() {
                let colocation = &self.constraints.colocations[col];
                if colocation.score < INFINITY {
                    continue;
                }
                if promote != (colocation.primary_role == Some(Role::Promoted)) {
                    continue;
                }
                let (dependent, task) = (colocation.dependent, colocation.dependent_task());
                let cause =
                    ActionCause { action: ix, constraint: Some(ConstraintRef::Colocation(col)) };
                self.block_task_recursively(dependent, task, None, cause, worklist);
            }
        }
    }

    /// Makes `task` unrunnable for every primitive in `rsc`, on `node` or, for `None`, on all
    /// nodes.
    fn block_task_recursively(
        &mut self,
        rsc: RscIx,
        task: Task,
        node: Option<NodeIx>,
        cause: ActionCause,
        worklist: &mut Worklist,
    ) {
        if self.rscs[rsc].kind != ResourceKind::Primitive {
            for child in self.rscs[rsc].children.clone() {
                self.block_task_recursively(child, task, node, cause, worklist);
            }
            // The members of a cloned group do not pass the block on to the clone's dependents.
            if task == Task::Start
                && node.is_none()
                && self.status[rsc].managed
                && let Some(start) = self.find_action(rsc, task, None)
                && self.is_cloned_group_action(start)
                && self.actions[start].runnable
            {
                self.actions[start].runnable = false;
                self.enqueue_successors(start, worklist);
                self.block_colocated_dependents(start, worklist);
            }
            return;
        }
        for action in self.find_actions(rsc, task, 0) {
            let on_node = node.is_none() || self.actions[action].node == node;
            if self.actions[action].runnable && on_node {
                let reason = self.format_resource_and_task(cause.action);
                let a = &mut self.actions[action];
                a.runnable = false;
                if a.reason.is_none() {
                    a.reason = Some(format!("colocation with {reason}"));
                    a.cause = Some(cause);
                }
                worklist.push(action);
                self.enqueue_successors(action, worklist);
                self.block_colocated_dependents(action, worklist);
            }
        }
    }
}
