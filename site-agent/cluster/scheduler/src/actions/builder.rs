//! Helpers that create, find and order actions.

use std::borrow::Cow;

use crate::action::{Action, OrderEndpoint, PendingOrder, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{NodeKind, Requires};
use crate::options::NoQuorumPolicy;
use crate::unpack::operation::OpOptions;

/// Formats Pacemaker's operation key, such as `db_monitor_10000`.
pub(crate) fn op_key(id: &str, task: Task, interval_ms: u64) -> String {
    format!("{id}_{}_{interval_ms}", task.as_str())
}

fn activates_resource(task: Task) -> bool {
    matches!(task, Task::Start | Task::Promote | Task::MigrateTo)
}

impl<'a> Transition<'a> {
    /// The action is required and runnable, and is not added to the transition yet.
    pub(crate) fn new_action(key: impl Into<Cow<'a, str>>, task: Task) -> Action<'a> {
        Action {
            rsc: None,
            node: None,
            task,
            interval_ms: 0,
            key: key.into(),
            optional: false,
            runnable: true,
            pseudo: false,
            migratable: false,
            always_in_graph: false,
            needs_only_some_inputs: false,
            min_runnable_inputs: 0,
            target_rc: None,
            meta: Vec::new(),
            priority: 0,
            reason: None,
            cause: None,
            must_reschedule: false,
            implied_by_fencing: false,
            is_migration_step: false,
            is_blocking_placeholder: false,
            predecessors: Vec::new(),
            successors: Vec::new(),
        }
    }

    /// Returns the cluster-wide pseudo action with this name, and creates it if it does not exist
    /// yet.
    pub(crate) fn ensure_cluster_pseudo_action(&mut self, name: &str) -> ActIx {
        if let Some(ix) = self.cluster_pseudo_actions.get(name) {
            return *ix;
        }
        let mut action = Self::new_action(name.to_owned(), Task::Pseudo);
        action.pseudo = true;
        let ix = self.actions.push(action);
        self.cluster_pseudo_actions.insert(name.to_owned(), ix);
        ix
    }

    pub(crate) fn find_actions(&self, rsc: RscIx, task: Task, interval_ms: u64) -> Vec<ActIx> {
        self.rsc_actions[rsc.0 as usize]
            .iter()
            .copied()
            .filter(|a| {
                let action = &self.actions[*a];
                action.task == task && action.interval_ms == interval_ms
            })
            .collect()
    }

    /// Ignores recurring operations. A `node` of `None` matches any node.
    pub(crate) fn find_action(
        &self,
        rsc: RscIx,
        task: Task,
        node: Option<NodeIx>,
    ) -> Option<ActIx> {
        self.rsc_actions[rsc.0 as usize].iter().copied().find(|a| {
            let action = &self.actions[*a];
            action.task == task
                && action.interval_ms == 0
                && (node.is_none() || action.node == node)
        })
    }

    /// Finds or creates an operation. An existing one can become required, but never optional
    /// again.
    pub(crate) fn ensure_op(
        &mut self,
        rsc: RscIx,
        task: Task,
        interval_ms: u64,
        node: Option<NodeIx>,
        optional: bool,
    ) -> ActIx {
        let existing = self.rsc_actions[rsc.0 as usize].iter().copied().find(|a| {
            let action = &self.actions[*a];
            action.task == task && action.interval_ms == interval_ms && action.node == node
        });
        let ix = match existing {
            Some(ix) => ix,
            None => self.create_optional_op(rsc, task, interval_ms, node),
        };
        if !optional {
            self.actions[ix].optional = false;
        }
        ix
    }

    fn create_optional_op(
        &mut self,
        rsc: RscIx,
        task: Task,
        interval_ms: u64,
        node: Option<NodeIx>,
    ) -> ActIx {
        let mut action = Self::new_action(op_key(&self.rscs[rsc].id, task, interval_ms), task);
        action.rsc = Some(rsc);
        action.node = node;
        action.interval_ms = interval_ms;
        action.optional = true;
        action.priority = 0;
        self.mark_unrunnable_if_blocked(&mut action, rsc);
        let ix = self.actions.push(action);
        self.rsc_actions[rsc.0 as usize].push(ix);
        ix
    }

    /// Finds or creates a pseudo action of a group, clone or bundle, which has no node. An existing
    /// one can become required, but never optional again.
    pub(crate) fn ensure_pseudo_op(&mut self, rsc: RscIx, task: Task, optional: bool) -> ActIx {
        if let Some(ix) = self.find_action(rsc, task, None) {
            if !optional {
                self.actions[ix].optional = false;
            }
            return ix;
        }
        let mut action = Self::new_action(op_key(&self.rscs[rsc].id, task, 0), task);
        action.rsc = Some(rsc);
        action.pseudo = true;
        action.optional = optional;
        let ix = self.actions.push(action);
        self.rsc_actions[rsc.0 as usize].push(ix);
        ix
    }

    /// Marks `action` unrunnable if the node's state, fencing or quorum rule it out. A stop on an
    /// unreachable node also marks that node for fencing.
    fn mark_unrunnable_if_blocked(&mut self, action: &mut Action<'a>, rsc: RscIx) {
        let Some(node) = action.node else {
            action.runnable = false;
            return;
        };
        let n = &self.nodes[node];
        if !self.status.is_reachable(self, node) {
            action.runnable = false;
            if action.task == Task::Stop {
                self.stop_by_fencing(rsc, node);
            }
            return;
        }
        if n.is_join_pending {
            action.runnable = false;
            return;
        }
        if self.are_starts_disabled() && self.status[rsc].managed && activates_resource(action.task)
        {
            action.runnable = false;
            return;
        }
        if self.task_prerequisite(rsc, action.task) == Requires::Nothing {
            if self.nodes[node].kind == NodeKind::Guest && !self.status.can_fence(self, node) {
                // The guest's host is offline and cannot be fenced.
                action.runnable = false;
            }
            return;
        }
        if self.quorate {
            return;
        }
        match self.options.no_quorum_policy {
            NoQuorumPolicy::Ignore => {}
            NoQuorumPolicy::Demote if !self.is_in_promotable_clone(rsc) => {
                action.runnable = false;
                action.reason = Some("no quorum".into());
            }
            NoQuorumPolicy::Freeze | NoQuorumPolicy::Demote => {
                let resource = &self.rscs[rsc];
                let demote = self.options.no_quorum_policy == NoQuorumPolicy::Demote;
                // Without quorum, a changed definition stops the resource but does not restart it.
                if resource.running_on.is_empty()
                    || self.restart_or_reload[rsc].restart_reason.is_some()
                    || (action.task != Task::Start && self.placement[rsc].next_role > resource.role)
                    || (demote && action.task == Task::Promote)
                {
                    action.runnable = false;
                    action.reason = Some("no quorum".into());
                }
            }
            NoQuorumPolicy::Stop | NoQuorumPolicy::Fence => {
                action.runnable = false;
                action.reason = Some("no quorum".into());
            }
        }
    }

    /// The `requires` meta-attribute applies only to starts, promotions and migrations.
    pub(crate) fn task_prerequisite(&self, rsc: RscIx, task: Task) -> Requires {
        if activates_resource(task) { self.rscs[rsc].requires } else { Requires::Nothing }
    }

    /// Returns `None` for an action without a resource.
    pub(crate) fn action_op_options(&self, action: &Action<'a>) -> Option<OpOptions<'a>> {
        let rsc = action.rsc?;
        Some(self.effective_op_options(rsc, action.task.as_str(), action.interval_ms))
    }

    /// Ignores self-edges and duplicates with the same flags.
    pub(crate) fn add_edge(&mut self, first: ActIx, then: ActIx, flags: u32) {
        if first == then {
            return;
        }
        if let Some(edge) = self.actions[then]
            .predecessors
            .iter_mut()
            .find(|e| e.first == first && e.flags == flags)
        {
            edge.flags |= flags;
            edge.constraint = edge.constraint.or(self.current_order_constraint);
            return;
        }
        let edge =
            crate::action::OrderingEdge { first, flags, constraint: self.current_order_constraint };
        self.actions[then].predecessors.push(edge);
        self.actions[first].successors.push(then);
    }

    /// Queues an ordering that `apply_orderings` later turns into edges. Unlike `add_edge`, it may
    /// therefore name operations that do not exist yet.
    pub(crate) fn add_order(&mut self, first: OrderEndpoint, then: OrderEndpoint, flags: u32) {
        self.pending_orders.push(PendingOrder {
            first,
            then,
            flags,
            constraint: self.current_order_constraint,
        });
    }
}
