//! The third stage, which computes the `Placement`.
//!
//! Top-level resources are assigned in priority order. A colocation places its *dependent* relative
//! to its *primary*, so a resource's primaries are assigned before it. The primaries' locations and
//! the dependents' preferences are merged into the resource's node scores, and the best node is
//! chosen.

mod clone;
mod colocation;
mod group;
mod instances;
mod node_selection;
mod primitive;
mod promotable;
mod utilization;

use std::ops::Deref;

use crate::arena::{NodeIx, RscIx};
use crate::constraints::Constraints;
use crate::facts::Facts;
use crate::feedback::Sealed;
use crate::model::{ResourceKind, Role};
use crate::options::PlacementStrategy;
use crate::placement::{Placement, PlacementView};
use crate::status::Status;

/// Chooses a node and a next role for every resource.
pub(crate) fn place_resources<'a>(
    facts: &Facts<'a>,
    constraints: &mut Sealed<Constraints<'a>>,
    status: &mut Sealed<Status>,
) -> Sealed<Placement<'a>> {
    let mut placement = Placement::unassigned(facts);
    for rsc in facts.rscs.keys() {
        placement[rsc].scores = constraints[rsc].node_scores.clone();
    }
    let mut placer = Placer { facts, constraints, status, placement };
    placer.assign_all();
    placer.set_default_next_roles();
    Sealed::new(placer.placement)
}

/// Working state of the placement stage. After this stage, only `feedback.rs` can change the
/// placement.
pub(crate) struct Placer<'s, 'a> {
    pub facts: &'s Facts<'a>,
    pub constraints: &'s mut Sealed<Constraints<'a>>,
    pub status: &'s mut Sealed<Status>,
    pub placement: Placement<'a>,
}

impl<'a> Deref for Placer<'_, 'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        self.facts
    }
}

impl<'a> Placer<'_, 'a> {
    fn placement_view(&self) -> PlacementView<'_, 'a> {
        PlacementView { facts: self.facts, status: self.status, placement: &self.placement }
    }

    fn is_node_usable(&self, node: NodeIx) -> bool {
        self.status.can_run_resources(self.facts, node)
    }

    /// A primitive without a next role becomes `Started` if assigned, and `Stopped` otherwise.
    fn set_default_next_roles(&mut self) {
        for rsc in self.rscs.keys() {
            let placement = &mut self.placement[rsc];
            if placement.next_role == Role::Unknown
                && self.facts.rscs[rsc].kind == ResourceKind::Primitive
            {
                placement.next_role =
                    if placement.assigned_node.is_some() { Role::Started } else { Role::Stopped };
            }
        }
    }

    /// Connections to remote nodes are assigned first, because they determine which remote nodes
    /// are online.
    fn assign_all(&mut self) {
        if self.options.placement_strategy != PlacementStrategy::Default {
            self.sort_resources_by_assignment_rank();
        }
        let top_level = self.placement.assignment_order.clone();
        for rsc in top_level {
            if self.rscs[rsc].remote_node.is_some() {
                // A partially migrated connection prefers its migration target.
                let prefer = self.status[rsc].partial_migration.map(|p| p.target);
                self.assign_resource(rsc, prefer, true);
            }
        }
        let top_level = self.placement.assignment_order.clone();
        for rsc in top_level {
            self.assign_resource(rsc, None, true);
        }
    }

    /// Assigns `rsc` after its colocation primaries, and returns its node. Clones and bundles
    /// always return `None`. If no node fits and `stop_if_fail` is false, a primitive is left
    /// undecided instead of being stopped.
    pub(crate) fn assign_resource(
        &mut self,
        rsc: RscIx,
        prefer: Option<NodeIx>,
        stop_if_fail: bool,
    ) -> Option<NodeIx> {
        match self.rscs[rsc].kind {
            ResourceKind::Primitive => self.assign_primitive(rsc, prefer, stop_if_fail),
            ResourceKind::Group => self.assign_group(rsc, prefer, stop_if_fail),
            ResourceKind::Clone => {
                self.assign_clone(rsc);
                None
            }
            ResourceKind::Bundle => {
                self.assign_bundle(rsc);
                None
            }
        }
    }
}
