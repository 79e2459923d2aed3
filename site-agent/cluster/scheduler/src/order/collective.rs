//! Derives the flags of a group's, clone's or bundle's action from the actions of its members.

use crate::action::Task;
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::ResourceKind;
use crate::options::NoQuorumPolicy;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ActionFlags {
    pub optional: bool,
    pub runnable: bool,
    pub migratable: bool,
}

impl Transition<'_> {
    /// For the action of a group, clone or bundle, combines the flags of its members' actions,
    /// restricted to `node` if given. This may also make the action itself required or unrunnable.
    /// Other actions return their own flags.
    pub(super) fn effective_flags(&mut self, ix: ActIx, node: Option<NodeIx>) -> ActionFlags {
        let a = &self.actions[ix];
        let own_flags =
            ActionFlags { optional: a.optional, runnable: a.runnable, migratable: a.migratable };
        let Some(rsc) = a.rsc else { return own_flags };
        if matches!(a.task, Task::Notify | Task::Notified)
            && self.rscs[rsc].kind == ResourceKind::Clone
        {
            let notification = self.notification_barriers.iter().find(|n| {
                n.post_notify_confirmed == ix
                    || n.post_notify == ix
                    || n.pre_notify == Some(ix)
                    || n.pre_notify_confirmed == Some(ix)
            });
            let Some(task) = notification.map(|n| n.task) else { return own_flags };
            let flags = self.aggregate_instance_flags(ix, rsc, task, node);
            return ActionFlags { runnable: flags.runnable && own_flags.runnable, ..flags };
        }
        if !matches!(
            a.task.initiating_task(),
            Task::Start | Task::Stop | Task::Promote | Task::Demote
        ) {
            return own_flags;
        }
        match self.rscs[rsc].kind {
            ResourceKind::Primitive => own_flags,
            ResourceKind::Group => self.aggregate_group_flags(ix, rsc, node),
            ResourceKind::Clone | ResourceKind::Bundle => {
                let task = self.actions[ix].task;
                self.aggregate_instance_flags(ix, rsc, task, node)
            }
        }
    }

    fn aggregate_group_flags(
        &mut self,
        ix: ActIx,
        group: RscIx,
        node: Option<NodeIx>,
    ) -> ActionFlags {
        let task = self.actions[ix].task.initiating_task();
        // One runnable member is enough for a group's start. Its completion needs all members.
        let is_start = self.actions[ix].task == Task::Start;
        let mut any_runnable = false;
        let mut combined = ActionFlags { optional: true, runnable: true, migratable: false };
        for member in self.rscs[group].children.clone() {
            if let Some(action) = self.find_action(member, task, node) {
                let flags = self.effective_flags(action, node);
                if !flags.optional {
                    combined.optional = false;
                    self.actions[ix].optional = false;
                }
                any_runnable |= flags.runnable;
                if !flags.runnable && !is_start && self.actions[ix].task != Task::Stop {
                    combined.runnable = false;
                    self.actions[ix].runnable = false;
                }
            } else if !is_start && task != Task::Stop && task != Task::Demote {
                combined.runnable = false;
            }
        }
        if is_start && !any_runnable {
            combined.runnable = false;
            if node.is_none() {
                self.actions[ix].runnable = false;
            }
        }
        combined
    }

    /// In a bundle, the containers start and stop, and the inner instances perform all other tasks.
    pub(super) fn instances_for_task(&self, rsc: RscIx, task: Task) -> Vec<RscIx> {
        let inside = !matches!(task.initiating_task(), Task::Start | Task::Stop);
        match self.rscs[rsc].inner_clone.filter(|_| inside) {
            Some(clone) => self.rscs[clone].children.clone(),
            None => self.instances_of(rsc),
        }
    }

    fn aggregate_instance_flags(
        &mut self,
        ix: ActIx,
        clone: RscIx,
        collective_task: Task,
        node: Option<NodeIx>,
    ) -> ActionFlags {
        let mut combined = ActionFlags { optional: true, runnable: true, migratable: false };
        let mut any_runnable = false;
        let is_frozen_start = collective_task.initiating_task() == Task::Start
            && !self.quorate
            && self.options.no_quorum_policy == NoQuorumPolicy::Freeze;
        for instance in self.instances_for_task(clone, collective_task) {
            let is_primitive = self.rscs[instance].kind == ResourceKind::Primitive;
            let (node_filter, task) = if is_primitive {
                (node, collective_task.initiating_task())
            } else {
                (None, collective_task)
            };
            let Some(action) = self.find_action(instance, task, node_filter) else { continue };
            let flags = self.effective_flags(action, node);
            // A start that waits for quorum changes nothing. If it counted, every plan would
            // restart the clone's dependents.
            let stays_as_it_is = is_frozen_start
                && !flags.runnable
                && !self.any_primitive_will_run(instance, Task::Stop);
            if !flags.optional && !stays_as_it_is {
                combined.optional = false;
                self.actions[ix].optional = false;
            }
            any_runnable |= flags.runnable;
        }
        if !any_runnable {
            combined.runnable = false;
            if node.is_none() {
                self.actions[ix].runnable = false;
            }
        }
        combined
    }

    /// For a clone, only the instances on `node` decide whether the action is optional, but an
    /// instance on any node makes it runnable.
    pub(super) fn flags_for_ordering(&mut self, ix: ActIx, node: Option<NodeIx>) -> ActionFlags {
        let overall = self.effective_flags(ix, None);
        let clone = self.actions[ix].rsc.is_some_and(|r| self.rscs[r].kind == ResourceKind::Clone);
        if node.is_none() || !clone {
            return overall;
        }
        let mut on_node = self.effective_flags(ix, node);
        if overall.runnable {
            on_node.runnable = true;
        }
        on_node
    }
}
