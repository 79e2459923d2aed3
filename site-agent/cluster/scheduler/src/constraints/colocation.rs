//! Unpacks `rsc_colocation` constraints and adds the implicit colocations of groups.

use tierce_cib::values;
use tierce_cib::xml::Element;

use super::constraint_id;
use crate::action::{OrderEndpoint, Task, flag};
use crate::arena::RscIx;
use crate::constraints::ConstraintBuilder;
use crate::model::{Colocation, ResourceKind, Role};

impl<'a> ConstraintBuilder<'_, 'a> {
    pub(super) fn unpack_colocation(&mut self, xml: Element<'a>) {
        let influence = xml.attr("influence").and_then(values::parse_bool);
        let sets: Vec<Element<'a>> = xml
            .children_named("resource_set")
            .filter_map(|s| self.id_index.resolve_ref(s))
            .collect();
        let score = xml.attr("score").and_then(values::parse_score).unwrap_or(0);
        if !sets.is_empty() {
            for set in &sets {
                self.colocate_within_set(xml, *set, score, influence);
            }
            for pair in sets.windows(2) {
                self.colocate_sets(xml, pair[0], pair[1], score, influence);
            }
            return;
        }
        let (Some(dependent_id), Some(primary_id)) = (xml.attr("rsc"), xml.attr("with-rsc")) else {
            return;
        };
        let dependents = self.expand_resource_id(dependent_id);
        let primaries = self.expand_resource_id(primary_id);
        let role = |name: &str| xml.attr(name).and_then(Role::parse);
        for dependent in &dependents {
            for primary in &primaries {
                self.add_configured_colocation(
                    xml,
                    *dependent,
                    *primary,
                    role("rsc-role"),
                    role("with-rsc-role"),
                    score,
                    influence,
                );
            }
        }
    }

    #[expect(clippy::too_many_arguments, reason = "these are the parts of a colocation")]
    pub(crate) fn add_configured_colocation(
        &mut self,
        xml: Element<'a>,
        dependent: RscIx,
        primary: RscIx,
        dependent_role: Option<Role>,
        primary_role: Option<Role>,
        score: i32,
        influence: Option<bool>,
    ) {
        if score == 0 || dependent == primary {
            return;
        }
        let attribute = xml.attr("node-attribute").unwrap_or("#uname");
        let influence = influence.unwrap_or(self.rscs[dependent].critical);
        let specific_role =
            |r: Option<Role>| r.filter(|r| *r != Role::Started && *r != Role::Unknown);
        let (dependent_role, primary_role) =
            (specific_role(dependent_role), specific_role(primary_role));
        let col = Colocation {
            id: constraint_id(xml).into(),
            dependent,
            primary,
            dependent_role,
            primary_role,
            node_attribute: attribute,
            score,
            influence,
        };
        self.add_colocation_with_orders(col);
    }

    /// Only a mandatory anti-colocation implies orderings.
    pub(crate) fn add_colocation_with_orders(&mut self, col: Colocation<'a>) {
        let (dependent, primary) = (col.dependent, col.primary);
        if col.score <= -values::INFINITY {
            // Either resource must leave a node before the other arrives there.
            self.add_anti_colocation_orders(
                (dependent, col.dependent_role),
                (primary, col.primary_role),
            );
            self.add_anti_colocation_orders(
                (primary, col.primary_role),
                (dependent, col.dependent_role),
            );
        }
        self.constraints.add_colocation(col);
    }

    fn add_anti_colocation_orders(
        &mut self,
        first: (RscIx, Option<Role>),
        then: (RscIx, Option<Role>),
    ) {
        let leave_tasks: &[Task] = match first.1 {
            Some(Role::Promoted) => &[Task::Demote],
            Some(Role::Unpromoted) => &[Task::Stop, Task::Promote],
            _ => &[Task::Stop],
        };
        let enter_tasks: &[Task] = match then.1 {
            Some(Role::Promoted) => &[Task::Promote],
            Some(Role::Unpromoted) => &[Task::Start, Task::Demote],
            _ => &[Task::Start],
        };
        for leave in leave_tasks {
            for enter in enter_tasks {
                self.add_order(
                    OrderEndpoint::Operation(first.0, *leave, 0),
                    OrderEndpoint::Operation(then.0, *enter, 0),
                    flag::ONLY_ON_SAME_NODE,
                );
            }
        }
    }

    fn resource_set_members(&self, set: Element<'a>) -> Vec<RscIx> {
        set.children_named("resource_ref")
            .filter_map(tierce_cib::xml::Element::id)
            .flat_map(|id| self.expand_resource_id(id))
            .collect()
    }

    fn colocate_within_set(
        &mut self,
        xml: Element<'a>,
        set: Element<'a>,
        default_score: i32,
        influence: Option<bool>,
    ) {
        let score = set.attr("score").and_then(values::parse_score).unwrap_or(default_score);
        if score == 0 {
            return;
        }
        let role = set.attr("role").and_then(Role::parse);
        let members = self.resource_set_members(set);
        let sequential = set.attr("sequential").and_then(values::parse_bool) != Some(false);
        if !sequential {
            return;
        }
        if score > 0 {
            // Each member depends on its predecessor.
            for pair in members.windows(2) {
                self.add_configured_colocation(xml, pair[1], pair[0], role, role, score, influence);
            }
            return;
        }
        // Anti-colocation is not transitive, so each member avoids all earlier members.
        for (i, dependent) in members.iter().enumerate() {
            for primary in &members[..i] {
                self.add_configured_colocation(
                    xml, *dependent, *primary, role, role, score, influence,
                );
            }
        }
    }

    /// Colocates `dependent_set` with `primary_set`. One member stands for a sequential set,
    /// because the colocations within the set make the other members follow it.
    fn colocate_sets(
        &mut self,
        xml: Element<'a>,
        dependent_set: Element<'a>,
        primary_set: Element<'a>,
        score: i32,
        influence: Option<bool>,
    ) {
        if score == 0 {
            return;
        }
        let sequential =
            |s: Element<'a>| s.attr("sequential").and_then(values::parse_bool) != Some(false);
        let role = |s: Element<'a>| s.attr("role").and_then(Role::parse);
        let dependents = self.resource_set_members(dependent_set);
        let primaries = self.resource_set_members(primary_set);
        let (dependent_role, primary_role) = (role(dependent_set), role(primary_set));
        match (sequential(dependent_set), sequential(primary_set)) {
            // The dependent set follows its first member, and the last member of the primary set
            // runs only if all of that set does.
            (true, true) => {
                if let (Some(dependent), Some(primary)) = (dependents.first(), primaries.last()) {
                    self.add_configured_colocation(
                        xml,
                        *dependent,
                        *primary,
                        dependent_role,
                        primary_role,
                        score,
                        influence,
                    );
                }
            }
            (true, false) => {
                if let Some(dependent) = dependents.first() {
                    for primary in &primaries {
                        self.add_configured_colocation(
                            xml,
                            *dependent,
                            *primary,
                            dependent_role,
                            primary_role,
                            score,
                            influence,
                        );
                    }
                }
            }
            (false, true) => {
                if let Some(primary) = primaries.last() {
                    for dependent in &dependents {
                        self.add_configured_colocation(
                            xml,
                            *dependent,
                            *primary,
                            dependent_role,
                            primary_role,
                            score,
                            influence,
                        );
                    }
                }
            }
            (false, false) => {
                for dependent in &dependents {
                    for primary in &primaries {
                        self.add_configured_colocation(
                            xml,
                            *dependent,
                            *primary,
                            dependent_role,
                            primary_role,
                            score,
                            influence,
                        );
                    }
                }
            }
        }
    }

    /// Each member depends on its predecessor, unless the group has `collocated=false`.
    pub(crate) fn colocate_group_members(&mut self) {
        for group in self.rscs.keys() {
            if self.rscs[group].kind != ResourceKind::Group {
                continue;
            }
            let children = self.rscs[group].children.clone();
            let colocated = self.rscs[group]
                .meta
                .get("collocated")
                .is_none_or(|w| values::parse_bool(w) != Some(false));
            if !colocated {
                continue;
            }
            for pair in children.windows(2) {
                let influence = self.rscs[pair[1]].critical;
                let col = Colocation {
                    id: "#group-members".into(),
                    dependent: pair[1],
                    primary: pair[0],
                    dependent_role: None,
                    primary_role: None,
                    node_attribute: "#uname",
                    score: values::INFINITY,
                    influence,
                };
                self.add_colocation_with_orders(col);
            }
        }
    }
}
