//! Unpacks `rsc_order` constraints, adding the reverse ordering for symmetrical ones.

use tierce_cib::values;
use tierce_cib::xml::Element;

use super::{MinRunnableBarrier, constraint_id};
use crate::action::{OrderEndpoint, PendingOrder, Task, flag};
use crate::arena::{GateIx, RscIx};
use crate::constraints::ConstraintBuilder;
use crate::model::ResourceKind;

/// The `kind` attribute of an `rsc_order`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderKind {
    Optional,
    Mandatory,
    Serialize,
}

/// A symmetrical constraint yields a `Forward` ordering and a `Backward` one with inverse tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderSymmetry {
    Asymmetric,
    Forward,
    Backward,
}

/// One side of an `rsc_order`.
#[derive(Clone, Copy)]
struct ResourceTask {
    rsc: RscIx,
    task: Task,
}

pub(crate) fn order_flags(kind: OrderKind, first: Task, symmetry: OrderSymmetry) -> u32 {
    let activates = matches!(first, Task::Start | Task::Promote);
    match (kind, symmetry) {
        (OrderKind::Optional, _) => flag::ORDERED,
        (OrderKind::Serialize, _) => flag::SERIALIZE,
        (OrderKind::Mandatory, OrderSymmetry::Asymmetric) => flag::ORDERED | flag::ASYMMETRIC,
        (OrderKind::Mandatory, OrderSymmetry::Forward) if activates => {
            flag::ORDERED | flag::FIRST_IMPLIES_THEN | flag::UNRUNNABLE_FIRST_BLOCKS
        }
        (OrderKind::Mandatory, OrderSymmetry::Forward) => flag::ORDERED | flag::FIRST_IMPLIES_THEN,
        (OrderKind::Mandatory, OrderSymmetry::Backward) => flag::ORDERED | flag::THEN_IMPLIES_FIRST,
    }
}

pub(crate) fn parse_order_kind(xml: Element<'_>) -> OrderKind {
    match xml.attr("kind") {
        Some(k) if k.eq_ignore_ascii_case("optional") => OrderKind::Optional,
        Some(k) if k.eq_ignore_ascii_case("serialize") => OrderKind::Serialize,
        Some(_) => OrderKind::Mandatory,
        None => match xml.attr("score").and_then(values::parse_score) {
            Some(0) => OrderKind::Optional,
            _ => OrderKind::Mandatory,
        },
    }
}

impl<'a> ConstraintBuilder<'_, 'a> {
    pub(super) fn unpack_order(&mut self, xml: Element<'a>) {
        let kind = parse_order_kind(xml);
        let symmetrical = match xml.attr("symmetrical").and_then(values::parse_bool) {
            Some(configured) => configured && kind != OrderKind::Serialize,
            None => kind != OrderKind::Serialize,
        };
        let sets: Vec<Element<'a>> = xml
            .children_named("resource_set")
            .filter_map(|s| self.id_index.resolve_ref(s))
            .collect();
        if !sets.is_empty() {
            self.unpack_order_sets(xml, &sets, kind, symmetrical);
            return;
        }
        let (Some(first), Some(then)) = (xml.attr("first"), xml.attr("then")) else { return };
        let first_task =
            xml.attr("first-action").and_then(Task::from_constraint_action).unwrap_or(Task::Start);
        let then_task =
            xml.attr("then-action").and_then(Task::from_constraint_action).unwrap_or(first_task);
        let require_all = xml.attr("require-all").and_then(values::parse_bool) != Some(false);
        for first_rsc in self.expand_resource_id(first) {
            for then_rsc in self.expand_resource_id(then) {
                self.add_pair_orderings(
                    xml,
                    ResourceTask { rsc: first_rsc, task: first_task },
                    ResourceTask { rsc: then_rsc, task: then_task },
                    kind,
                    symmetrical,
                    require_all,
                );
            }
        }
    }

    fn add_pair_orderings(
        &mut self,
        xml: Element<'a>,
        first: ResourceTask,
        then: ResourceTask,
        kind: OrderKind,
        symmetrical: bool,
        require_all: bool,
    ) {
        let symmetry = if symmetrical { OrderSymmetry::Forward } else { OrderSymmetry::Asymmetric };
        let forward = order_flags(kind, first.task, symmetry);
        let resource = &self.rscs[first.rsc];
        let minimum = if resource.kind != ResourceKind::Clone {
            0
        } else if resource.clone_min > 0 {
            resource.clone_min
        } else {
            u32::from(!require_all)
        };
        if minimum > 0 && matches!(first.task, Task::Start | Task::Promote) {
            self.order_after_min_instances(constraint_id(xml), first, then, forward, minimum);
        } else {
            self.add_order(
                OrderEndpoint::Operation(first.rsc, first.task, 0),
                OrderEndpoint::Operation(then.rsc, then.task, 0),
                forward,
            );
        }
        if !symmetrical {
            return;
        }
        if let (Some(inverse_first), Some(inverse_then)) =
            (first.task.inverse(), then.task.inverse())
        {
            let mut backward = order_flags(kind, inverse_then, OrderSymmetry::Backward);
            let activates = matches!(inverse_first, Task::Start | Task::Promote);
            if minimum > 0 || activates {
                // In two cases the reverse ordering must only sequence the actions, without
                // requiring either. First, with a minimum of instances, stopping one instance must
                // not stop the dependents while enough others run. Second, if the reverse ordering
                // ends in a start or promotion, that action must not force the earlier one.
                backward &= flag::ORDERED;
            }
            self.add_order(
                OrderEndpoint::Operation(then.rsc, inverse_then, 0),
                OrderEndpoint::Operation(first.rsc, inverse_first, 0),
                backward,
            );
        }
    }

    /// Puts a pseudo action between the instances of `first` and `then`, so that `then` can run
    /// once `minimum` instances are runnable.
    fn order_after_min_instances(
        &mut self,
        id: &str,
        first: ResourceTask,
        then: ResourceTask,
        forward: u32,
        minimum: u32,
    ) {
        let barrier = self.ensure_min_runnable_barrier(format!("clone-one-or-more:{id}"), minimum);
        for instance in self.rscs[first.rsc].children.clone() {
            self.add_order(
                OrderEndpoint::Operation(instance, first.task, 0),
                OrderEndpoint::Action(barrier),
                flag::COUNTS_TOWARD_MIN_RUNNABLE | flag::FIRST_IMPLIES_THEN & forward,
            );
        }
        self.add_order(
            OrderEndpoint::Action(barrier),
            OrderEndpoint::Operation(then.rsc, then.task, 0),
            flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
        );
    }

    pub(super) fn add_order(
        &mut self,
        first: OrderEndpoint<GateIx>,
        then: OrderEndpoint<GateIx>,
        flags: u32,
    ) {
        self.constraints.orders.push(PendingOrder {
            first,
            then,
            flags,
            constraint: self.current_order_constraint,
        });
    }

    /// Finds or creates the pseudo action `name`, which is runnable once `minimum` of its
    /// predecessors are.
    pub(super) fn ensure_min_runnable_barrier(&mut self, name: String, minimum: u32) -> GateIx {
        let barriers = &mut self.constraints.min_runnable_barriers;
        let ix = *self.barrier_by_name.entry(name).or_insert_with_key(|name| {
            barriers.push(MinRunnableBarrier { name: name.clone(), min_runnable: minimum })
        });
        barriers[ix].min_runnable = minimum;
        ix
    }
}
