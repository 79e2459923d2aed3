//! Orderings within a resource set and between consecutive sets.

use tierce_cib::values;
use tierce_cib::xml::Element;

use super::constraint_id;
use super::ordering::{OrderKind, OrderSymmetry, order_flags};
use crate::action::{OrderEndpoint, Task, flag};
use crate::arena::RscIx;
use crate::constraints::ConstraintBuilder;

struct OrderSet {
    members: Vec<RscIx>,
    task: Task,
    sequential: bool,
    require_all: bool,
}

impl OrderSet {
    /// The members that a neighbouring set is ordered against: the first or last of a sequential
    /// set, otherwise all.
    fn boundary_members(&self, last: bool) -> Vec<RscIx> {
        if !self.sequential {
            return self.members.clone();
        }
        let member = if last { self.members.last() } else { self.members.first() };
        member.copied().into_iter().collect()
    }
}

impl<'a> ConstraintBuilder<'_, 'a> {
    pub(super) fn unpack_order_sets(
        &mut self,
        xml: Element<'a>,
        sets: &[Element<'a>],
        kind: OrderKind,
        symmetrical: bool,
    ) {
        let mut previous: Option<OrderSet> = None;
        for element in sets {
            let set = self.parse_order_set(*element);
            let set_kind =
                element.attr("kind").map_or(kind, |_| super::ordering::parse_order_kind(*element));
            let set_symmetrical =
                element.attr("symmetrical").and_then(values::parse_bool).unwrap_or(symmetrical);
            self.order_within_set(&set, set_kind, set_symmetrical && kind != OrderKind::Serialize);
            if let Some(before) = &previous {
                self.order_between_sets(constraint_id(xml), before, &set, kind, symmetrical);
            }
            previous = Some(set);
        }
    }

    fn parse_order_set(&self, set: Element<'a>) -> OrderSet {
        let members = set
            .children_named("resource_ref")
            .filter_map(tierce_cib::xml::Element::id)
            .flat_map(|id| self.expand_resource_id(id))
            .collect();
        let is_enabled = |name: &str| set.attr(name).and_then(values::parse_bool) != Some(false);
        OrderSet {
            members,
            task: set.attr("action").and_then(Task::from_constraint_action).unwrap_or(Task::Start),
            sequential: is_enabled("sequential"),
            require_all: is_enabled("require-all"),
        }
    }

    fn order_within_set(&mut self, set: &OrderSet, kind: OrderKind, symmetrical: bool) {
        let symmetry = if symmetrical { OrderSymmetry::Forward } else { OrderSymmetry::Asymmetric };
        if kind == OrderKind::Serialize {
            let edge_flags = order_flags(kind, set.task, symmetry);
            for (i, first) in set.members.iter().enumerate() {
                for then in set.members.iter().skip(i + 1) {
                    self.add_order(
                        OrderEndpoint::Operation(*first, set.task, 0),
                        OrderEndpoint::Operation(*then, set.task, 0),
                        edge_flags,
                    );
                }
            }
            return;
        }
        if !set.sequential {
            return;
        }
        for pair in set.members.windows(2) {
            let edge_flags = order_flags(kind, set.task, symmetry);
            self.add_order(
                OrderEndpoint::Operation(pair[0], set.task, 0),
                OrderEndpoint::Operation(pair[1], set.task, 0),
                edge_flags,
            );
            if symmetrical && let Some(inverse) = set.task.inverse() {
                let edge_flags = order_flags(kind, inverse, OrderSymmetry::Backward);
                self.add_order(
                    OrderEndpoint::Operation(pair[1], inverse, 0),
                    OrderEndpoint::Operation(pair[0], inverse, 0),
                    edge_flags,
                );
            }
        }
    }

    fn order_between_sets(
        &mut self,
        id: &str,
        first_set: &OrderSet,
        then_set: &OrderSet,
        kind: OrderKind,
        symmetrical: bool,
    ) {
        let symmetry = if symmetrical { OrderSymmetry::Forward } else { OrderSymmetry::Asymmetric };
        let forward = order_flags(kind, first_set.task, symmetry);
        if first_set.require_all {
            for a in first_set.boundary_members(true) {
                for b in then_set.boundary_members(false) {
                    self.add_order(
                        OrderEndpoint::Operation(a, first_set.task, 0),
                        OrderEndpoint::Operation(b, then_set.task, 0),
                        forward,
                    );
                }
            }
        } else {
            let barrier = self.ensure_min_runnable_barrier(
                format!("one-or-more:{id}:{}", self.constraints.min_runnable_barriers.len()),
                1,
            );
            for member in &first_set.members {
                self.add_order(
                    OrderEndpoint::Operation(*member, first_set.task, 0),
                    OrderEndpoint::Action(barrier),
                    flag::COUNTS_TOWARD_MIN_RUNNABLE | flag::FIRST_IMPLIES_THEN & forward,
                );
            }
            for member in &then_set.members {
                self.add_order(
                    OrderEndpoint::Action(barrier),
                    OrderEndpoint::Operation(*member, then_set.task, 0),
                    flag::ORDERED | flag::UNRUNNABLE_FIRST_BLOCKS,
                );
            }
        }
        if symmetrical
            && let (Some(inverse_first), Some(inverse_then)) =
                (first_set.task.inverse(), then_set.task.inverse())
        {
            let backward = order_flags(kind, inverse_then, OrderSymmetry::Backward);
            let (mut firsts, mut thens) =
                (then_set.boundary_members(false), first_set.boundary_members(true));
            if !first_set.require_all {
                (firsts, thens) = (then_set.members.clone(), first_set.members.clone());
            }
            for b in &firsts {
                for a in &thens {
                    self.add_order(
                        OrderEndpoint::Operation(*b, inverse_then, 0),
                        OrderEndpoint::Operation(*a, inverse_first, 0),
                        backward,
                    );
                }
            }
        }
    }
}
