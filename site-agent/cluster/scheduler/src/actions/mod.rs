//! The fourth stage: the actions that take each resource and node to its placement.
//!
//! All possible actions are created, including optional ones such as the stop and start of a
//! resource that stays. An ordering may still require them. `order` then decides which actions are
//! required and which can run.

mod builder;
mod collective;
mod definition_changes;
mod fencing;
mod migration;
mod notify;
mod primitive;
mod probes;
mod recurring;
mod unfencing;

use std::collections::HashMap;
use std::ops::Deref;

use crate::Error;
use crate::action::{Action, OrderEndpoint, PendingOrder, Task};
use crate::arena::{ActIx, Arena, ArenaKey as _, GateIx, NodeIx, OrdIx, RscIx};
use crate::constraints::Constraints;
use crate::facts::{Facts, FrozenFacts};
use crate::feedback::Sealed;
use crate::params::Params;
use crate::placement::{Placement, PlacementView};
use crate::status::Status;
use builder::op_key;
use notify::NotifyBarriers;

/// The actions and their orderings, with the results of the earlier stages.
pub(crate) struct Transition<'a> {
    pub facts: FrozenFacts<'a>,
    pub status: Sealed<Status>,
    pub constraints: Sealed<Constraints<'a>>,
    pub placement: Sealed<Placement<'a>>,

    pub actions: Arena<ActIx, Action<'a>>,
    /// Indexed by resource position.
    pub rsc_actions: Vec<Vec<ActIx>>,
    pub restart_or_reload: Arena<RscIx, RestartOrReload>,
    /// Orderings that `apply_orderings` turns into edges once all actions exist.
    pub pending_orders: Vec<PendingOrder>,
    /// The `rsc_order` that is being applied. It is recorded on each new ordering and edge, so that
    /// explanations can name the constraint.
    pub current_order_constraint: Option<OrdIx>,
    /// Indexed by node position. Empty until `schedule_fencing_and_shutdowns` runs.
    pub fence_actions: Vec<Option<ActIx>>,
    pub notification_barriers: Vec<NotifyBarriers>,
    pub unfence_actions: HashMap<NodeIx, ActIx>,
    /// Pseudo actions of the whole cluster, by name.
    cluster_pseudo_actions: HashMap<String, ActIx>,
    /// Cancellations of recurring operations that are no longer configured.
    orphaned_op_cancels: Vec<ActIx>,
}

/// The restart or reload that a resource needs even if it stays on its node.
pub(crate) struct RestartOrReload {
    /// `Some` forces a restart. The reason may be empty.
    pub restart_reason: Option<&'static str>,
    /// The node where only reloadable parameters have changed.
    pub reload_node: Option<NodeIx>,
}

impl<'a> Deref for Transition<'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        &self.facts
    }
}

impl<'a> Transition<'a> {
    /// Creates the actions that do not depend on placement: the pseudo actions of ordering
    /// constraints, and the cancellations and stops that a changed or removed definition requires.
    /// This must precede placement, because a stop on an unreachable node makes that node unclean.
    pub(crate) fn before_placement(
        facts: FrozenFacts<'a>,
        constraints: Sealed<Constraints<'a>>,
        status: Sealed<Status>,
    ) -> Self {
        let restart_or_reload = |rsc| RestartOrReload {
            restart_reason: facts.rscs[rsc].has_failed_hosted_resource.then_some(""),
            reload_node: None,
        };
        let mut transition = Self {
            placement: Sealed::new(Placement::unassigned(&facts)),
            actions: Arena::default(),
            rsc_actions: vec![Vec::new(); facts.rscs.len()],
            restart_or_reload: facts.rscs.keys().map(restart_or_reload).collect(),
            pending_orders: Vec::new(),
            current_order_constraint: None,
            fence_actions: Vec::new(),
            notification_barriers: Vec::new(),
            unfence_actions: HashMap::new(),
            cluster_pseudo_actions: HashMap::new(),
            orphaned_op_cancels: Vec::new(),
            facts,
            status,
            constraints,
        };
        transition.stop_stray_containers();
        transition.import_constraint_orders();
        transition.clear_expired_shutdown_locks();
        transition.reconcile_history_with_config();
        transition.schedule_orphan_cleanup();
        transition
    }

    /// Creates the actions that depend on `placement`, then decides which of all actions run.
    pub(crate) fn schedule_actions(
        mut self,
        placement: Sealed<Placement<'a>>,
    ) -> Result<Self, Error> {
        self.placement = placement;
        self.drop_cancels_implied_by_stop();
        self.create_probes();
        for rsc in self.placement.assignment_order.clone() {
            self.create_actions(rsc);
        }
        self.create_reloads();
        self.add_internal_orderings();
        self.order_remote_node_actions();
        self.schedule_fencing_and_shutdowns();
        self.apply_orderings()?;
        self.create_notifications();
        Ok(self)
    }

    fn stop_stray_containers(&mut self) {
        for stray in self.stray_containers.clone() {
            let stop = self.add_required_op_unchecked(stray.container, Task::Stop, stray.node);
            stop.runnable = stray.can_stop;
            stop.reason = Some("its connection failed there".into());
        }
    }

    /// Copies the constraints' orderings into `pending_orders`, and creates a pseudo action for
    /// each `MinRunnableBarrier` that they name.
    fn import_constraint_orders(&mut self) {
        let mut gates = Vec::new();
        for gate in self.constraints.min_runnable_barriers.keys() {
            let ix = self.ensure_cluster_pseudo_action(
                &self.constraints.min_runnable_barriers[gate].name.clone(),
            );
            self.actions[ix].needs_only_some_inputs = true;
            self.actions[ix].min_runnable_inputs =
                self.constraints.min_runnable_barriers[gate].min_runnable;
            gates.push(ix);
        }
        let resolve_gate = |endpoint: OrderEndpoint<GateIx>| match endpoint {
            OrderEndpoint::Action(gate) => OrderEndpoint::Action(gates[gate.position()]),
            OrderEndpoint::Operation(rsc, task, interval) => {
                OrderEndpoint::Operation(rsc, task, interval)
            }
        };
        self.pending_orders.extend(self.constraints.orders.iter().map(|order| PendingOrder {
            first: resolve_gate(order.first),
            then: resolve_gate(order.then),
            flags: order.flags,
            constraint: order.constraint,
        }));
    }

    /// A shutdown lock is stored in the resource's history on the node. An expired lock is
    /// therefore cleared by deleting that history, which works even if the node is down.
    fn clear_expired_shutdown_locks(&mut self) {
        for (rsc, node) in self.expired_shutdown_locks.clone() {
            self.add_required_op_unchecked(rsc, Task::ForgetHistory, node);
        }
    }

    /// Adds a required action without checking whether it can run.
    fn add_required_op_unchecked(
        &mut self,
        rsc: RscIx,
        task: Task,
        node: NodeIx,
    ) -> &mut Action<'a> {
        let mut action = Self::new_action(op_key(&self.rscs[rsc].id, task, 0), task);
        (action.rsc, action.node) = (Some(rsc), Some(node));
        let ix = self.actions.push(action);
        self.rsc_actions[rsc.position()].push(ix);
        &mut self.actions[ix]
    }

    pub(crate) fn placement_view(&self) -> PlacementView<'_, 'a> {
        PlacementView { facts: &self.facts, status: &self.status, placement: &self.placement }
    }

    fn assigned_container_host(&self, rsc: RscIx) -> Option<NodeIx> {
        self.placement[self.rscs[rsc].container?].assigned_node
    }

    /// Resolves the agent's parameters using the planned host of the resource's container.
    pub(crate) fn agent_parameters(&self, rsc: RscIx, node: Option<NodeIx>) -> Params {
        self.facts.agent_parameters(rsc, node, self.assigned_container_host(rsc))
    }

    /// The inputs of an operation's digest, using the planned host of the resource's container.
    pub(crate) fn parameters_for_digest(
        &self,
        rsc: RscIx,
        node: NodeIx,
        task: &str,
        interval: u64,
    ) -> Params {
        self.facts.parameters_for_digest(
            rsc,
            node,
            task,
            interval,
            self.assigned_container_host(rsc),
        )
    }
}
