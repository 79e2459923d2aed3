//! The second stage, which evaluates location, colocation, ordering and ticket constraints.
//!
//! As in Pacemaker, a constraint that names an unknown resource is ignored. `tierce cib verify`
//! reports such mistakes as errors.

mod ban;
mod colocation;
mod health;
mod location;
mod no_fence_device;
mod order_sets;
mod ordering;
mod preferences;
mod shutdown_locks;
mod ticket;

use std::collections::HashMap;
use std::ops::Deref;

use tierce_cib::xml::Element;

use crate::action::{PendingOrder, Task};
use crate::arena::{Arena, ColIx, GateIx, LocIx, NodeIx, OrdIx, RscIx, index_by};
use crate::facts::Facts;
use crate::feedback::Sealed;
use crate::model::{Colocation, Location, NodeScores, Role, TicketConstraint};
use crate::status::Status;

/// All constraints, both configured and implied. `constraints[rsc]` gives those of a resource.
#[derive(Default)]
pub(crate) struct Constraints<'a> {
    rscs: Arena<RscIx, RscConstraints>,
    /// Locations, with their rules evaluated.
    pub locations: Arena<LocIx, Location<'a>>,
    pub colocations: Arena<ColIx, Colocation<'a>>,
    pub ticket_constraints: Vec<TicketConstraint<'a>>,
    pub orders: Vec<PendingOrder<GateIx>>,
    /// The `rsc_order` elements that the orderings come from.
    pub order_xml: Arena<OrdIx, Element<'a>>,
    pub min_runnable_barriers: Arena<GateIx, MinRunnableBarrier>,
}

index_by!(Constraints<'_>, rscs, RscIx, RscConstraints);

#[derive(Default)]
pub(crate) struct RscConstraints {
    /// Scores from locations, stickiness and failures. Placement starts from a copy.
    pub node_scores: NodeScores,
    pub locations: Vec<LocIx>,
    pub colocations_as_dependent: Vec<ColIx>,
    pub colocations_as_primary: Vec<ColIx>,
    /// Indices into `Constraints::ticket_constraints`.
    pub ticket_constraint_indexes: Vec<usize>,
    /// The resource is probed only on nodes with `resource-discovery="exclusive"`.
    pub has_exclusive_discovery: bool,
    /// The node that a shutdown lock ties the resource to, and the time of the shutdown in seconds
    /// since 1970.
    pub shutdown_lock: Option<(NodeIx, i64)>,
}

/// A pseudo action that waits for some of several actions (`clone-min`, `require-all=false`).
pub(crate) struct MinRunnableBarrier {
    /// The pseudo action's key in the graph.
    pub name: String,
    /// The pseudo action is runnable once this many of its predecessors are.
    pub min_runnable: u32,
}

impl<'a> Constraints<'a> {
    /// Adds a colocation, without the orderings that it may imply.
    pub(crate) fn add_colocation(&mut self, col: Colocation<'a>) {
        let (dependent, primary) = (col.dependent, col.primary);
        let ix = self.colocations.push(col);
        self[dependent].colocations_as_dependent.push(ix);
        self[primary].colocations_as_primary.push(ix);
    }

    /// The tickets that `rsc` needs for `task`, directly or through resources that it depends on.
    /// Empty unless `task` is a start, promotion or `migrate_from`.
    pub(crate) fn tickets_required_for(
        &self,
        facts: &Facts<'_>,
        rsc: Option<RscIx>,
        task: Task,
    ) -> Vec<String> {
        let mut tickets = Vec::new();
        let mut current =
            rsc.filter(|_| matches!(task, Task::Start | Task::Promote | Task::MigrateFrom));
        if let Some(rsc) = current.filter(|_| !self.ticket_constraints.is_empty()) {
            let needed = facts.needed_tickets(rsc);
            let needed = needed.filter(|(_, promoted)| !promoted || task == Task::Promote);
            tickets.extend(needed.map(|(ticket, _)| ticket.to_owned()));
        }
        while let Some(rsc) = current {
            for position in &self[rsc].ticket_constraint_indexes {
                let constraint = &self.ticket_constraints[*position];
                let applies = constraint.role != Some(Role::Promoted) || task == Task::Promote;
                if applies && !tickets.iter().any(|known| known == constraint.ticket) {
                    tickets.push(constraint.ticket.to_owned());
                }
            }
            current = facts.rscs[rsc].parent;
        }
        tickets
    }
}

pub(crate) fn evaluate_constraints<'a>(
    facts: &Facts<'a>,
    status: &mut Sealed<Status>,
) -> Sealed<Constraints<'a>> {
    let mut builder = ConstraintBuilder {
        facts,
        status,
        constraints: Constraints::default(),
        current_order_constraint: None,
        barrier_by_name: HashMap::new(),
    };
    let scores = builder.initial_node_scores();
    for rsc in facts.rscs.keys() {
        let (allowed, lock) = (scores.clone(), facts.rscs[rsc].recorded_shutdown_lock);
        builder.constraints.rscs.push(RscConstraints {
            node_scores: allowed,
            shutdown_lock: lock,
            ..RscConstraints::default()
        });
    }
    for (rsc, location) in &facts.locations_from_history {
        builder.add_location(*rsc, location.clone());
    }
    builder.pin_inner_instances_to_replicas();
    builder.apply_node_health();
    builder.unpack_constraints();
    builder.unmanage_resources_if_no_fence_device();
    builder.colocate_group_members();
    builder.apply_shutdown_locks();
    builder.compute_base_node_scores();
    builder.add_container_constraints();
    Sealed::new(builder.constraints)
}

/// Working state of the constraint stage. After this stage, only `feedback.rs` can change the
/// constraints.
pub(crate) struct ConstraintBuilder<'s, 'a> {
    pub facts: &'s Facts<'a>,
    pub status: &'s mut Sealed<Status>,
    pub constraints: Constraints<'a>,
    /// The `rsc_order` that is being read.
    current_order_constraint: Option<OrdIx>,
    barrier_by_name: HashMap<String, GateIx>,
}

impl<'a> Deref for ConstraintBuilder<'_, 'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        self.facts
    }
}

impl<'a> ConstraintBuilder<'_, 'a> {
    fn unpack_constraints(&mut self) {
        let section = self.doc.root().child("configuration").and_then(|c| c.child("constraints"));
        let Some(section) = section else { return };
        for xml in section.children() {
            match xml.name() {
                _ if !self.is_within_lifetime(xml) => {}
                "rsc_location" => self.unpack_location(xml),
                "rsc_colocation" => self.unpack_colocation(xml),
                "rsc_order" => {
                    self.current_order_constraint = Some(self.constraints.order_xml.push(xml));
                    self.unpack_order(xml);
                    self.current_order_constraint = None;
                }
                "rsc_ticket" => self.unpack_ticket(xml),
                _ => {}
            }
        }
    }

    /// A constraint without a `<lifetime>` always applies.
    fn is_within_lifetime(&self, constraint: Element<'a>) -> bool {
        let Some(lifetime) = constraint.child("lifetime") else { return true };
        let context = self.rule_context();
        lifetime.children().any(|rule| context.evaluate_rule(rule, &self.id_index))
    }

    /// An id inside a clone resolves to the clone. Orphaned resources resolve to `None`.
    pub(crate) fn resolve_resource(&self, id: &str) -> Option<RscIx> {
        if let Some(clone) = self.clone_by_member_id.get(id) {
            return Some(*clone);
        }
        let rsc = self.rsc_by_id.get(id).copied()?;
        if self.status[rsc].removed {
            return None;
        }
        Some(rsc)
    }

    /// Expands a template or tag to its resources, without duplicates.
    pub(crate) fn expand_resource_id(&self, id: &str) -> Vec<RscIx> {
        if let Some(rsc) = self.resolve_resource(id) {
            return vec![rsc];
        }
        let names = self.template_users.get(id).or_else(|| self.tag_members.get(id));
        let mut resources = Vec::new();
        for name in names.into_iter().flatten() {
            let expanded = match self.resolve_resource(name) {
                Some(rsc) => vec![rsc],
                None if *name != id && self.template_users.contains_key(name) => {
                    self.expand_resource_id(name)
                }
                None => Vec::new(),
            };
            for rsc in expanded {
                if !resources.contains(&rsc) {
                    resources.push(rsc);
                }
            }
        }
        resources
    }
}

/// Empty if the element has no id.
pub(crate) fn constraint_id(xml: Element<'_>) -> &str {
    xml.id().unwrap_or("")
}
