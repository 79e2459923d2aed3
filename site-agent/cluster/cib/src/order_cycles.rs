//! Finds cycles among ordering constraints. The actions in a cycle can never all complete.
//!
//! Pacemaker accepts such a configuration, and its transition ends when it reaches the cycle. Our
//! scheduler refuses the plan at that point. So this check warns in advance.
//!
//! All kinds of ordering count except `Serialize`, because even an optional one applies when both
//! actions are scheduled. An action of a group, clone or bundle begins before those of its members,
//! and ends after them. A symmetrical ordering applies in reverse to the opposite actions.

use std::collections::HashMap;

use petgraph::algo::kosaraju_scc;
use petgraph::graph::{DiGraph, NodeIndex};
use petgraph::visit::EdgeRef as _;

use crate::format;
use crate::ids::IdIndex;
use crate::schema::{Problem, Severity};
use crate::values;
use crate::views::constraints::{
    Constraint, ConstraintOperands, ConstraintSpec, ResourceSet, parse_constraints, tag_members,
};
use crate::views::resources::{Resource, ResourceKind, top_level_resources};
use crate::xml::{Document, Element};

const MAX_CONSTRAINTS_PER_WARNING: usize = 8;

/// Returns one warning per cycle, located at the cycle's first constraint.
pub fn find_cycle_warnings<'a>(doc: &'a Document, ids: &IdIndex<'a>) -> Vec<Problem> {
    let mut graph = OrderGraph::default();
    for resource in top_level_resources(doc, ids) {
        graph.add_implicit_orderings(&resource, ids);
    }
    let all_constraints = parse_constraints(doc, ids);
    for (constraint_index, constraint) in all_constraints.iter().enumerate() {
        graph.add_constraint(constraint_index, constraint, ids);
    }
    let cycles = graph.find_cycles();
    cycles
        .into_iter()
        .map(|cycle| {
            cycle_warning(
                &cycle
                    .iter()
                    .map(|constraint_index| all_constraints[*constraint_index].element)
                    .collect::<Vec<_>>(),
            )
        })
        .collect()
}

fn cycle_warning(cycle: &[Element<'_>]) -> Problem {
    let labels: Vec<String> = cycle
        .iter()
        .skip(1)
        .take(MAX_CONSTRAINTS_PER_WARNING)
        .map(|order| format!("{} (line {})", format::element_label(*order), order.line()))
        .collect();
    let ellipsis = if cycle.len() > MAX_CONSTRAINTS_PER_WARNING + 1 { ", …" } else { "" };
    let message = if labels.is_empty() {
        "this ordering makes an action wait for itself".to_owned()
    } else {
        format!("this ordering forms a cycle with {}{ellipsis}", labels.join(", "))
    };
    let problem = Problem::new(cycle[0], message, "remove or reverse one ordering in the cycle");
    Problem { severity: Severity::Warning, ..problem }
}

/// Each action has two graph nodes, so that a parent's action can enclose those of its members.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ActionBoundary {
    Begin,
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Action {
    Start,
    Stop,
    Promote,
    Demote,
}

impl Action {
    const ALL: [Self; 4] = [Self::Start, Self::Stop, Self::Promote, Self::Demote];

    fn from_name(name: Option<&str>) -> Option<Self> {
        Some(match name {
            None | Some("start") => Self::Start,
            Some("stop") => Self::Stop,
            Some("promote") => Self::Promote,
            Some("demote") => Self::Demote,
            Some(_) => return None,
        })
    }

    fn inverse(self) -> Self {
        match self {
            Self::Start => Self::Stop,
            Self::Stop => Self::Start,
            Self::Promote => Self::Demote,
            Self::Demote => Self::Promote,
        }
    }

    /// Group members start and promote from first to last, and stop and demote in reverse.
    fn runs_first_to_last_in_group(self) -> bool {
        matches!(self, Self::Start | Self::Promote)
    }
}

/// The beginning or end of an action on the resource with this id.
type ActionEvent<'a> = (&'a str, Action, ActionBoundary);

/// An edge points to the event that must wait. Its weight is the index of its constraint, or `None`
/// for an implicit ordering.
#[derive(Default)]
struct OrderGraph<'a> {
    graph: DiGraph<(), Option<usize>>,
    node_by_event: HashMap<ActionEvent<'a>, NodeIndex>,
}

impl<'a> OrderGraph<'a> {
    fn get_or_add_node(&mut self, event: ActionEvent<'a>) -> NodeIndex {
        let graph = &mut self.graph;
        *self.node_by_event.entry(event).or_insert_with(|| graph.add_node(()))
    }

    fn add_implicit_edge(&mut self, first: ActionEvent<'a>, then: ActionEvent<'a>) {
        let (first, then) = (self.get_or_add_node(first), self.get_or_add_node(then));
        self.graph.add_edge(first, then, None);
    }

    /// Adds the orderings that hold without any constraint: a parent's action encloses those of its
    /// members, a start precedes a promotion, a demotion precedes a stop, and the members of an
    /// ordered group act in sequence.
    fn add_implicit_orderings(&mut self, resource: &Resource<'a>, ids: &IdIndex<'a>) {
        let id = resource.id();
        let mut children = resource.children(ids);
        for child in &children {
            self.add_implicit_orderings(child, ids);
        }
        for action in Action::ALL {
            self.add_implicit_edge(
                (id, action, ActionBoundary::Begin),
                (id, action, ActionBoundary::End),
            );
            for child in &children {
                self.add_implicit_edge(
                    (id, action, ActionBoundary::Begin),
                    (child.id(), action, ActionBoundary::Begin),
                );
                self.add_implicit_edge(
                    (child.id(), action, ActionBoundary::End),
                    (id, action, ActionBoundary::End),
                );
            }
        }
        for (first, then) in [(Action::Start, Action::Promote), (Action::Demote, Action::Stop)] {
            self.add_implicit_edge(
                (id, first, ActionBoundary::End),
                (id, then, ActionBoundary::Begin),
            );
        }
        if resource.kind != ResourceKind::Group || !is_group_ordered(resource) {
            return;
        }
        for is_reversed in [false, true] {
            for pair in children.windows(2) {
                for action in Action::ALL
                    .into_iter()
                    .filter(|action| action.runs_first_to_last_in_group() != is_reversed)
                {
                    let (first, then) = (pair[0].id(), pair[1].id());
                    self.add_implicit_edge(
                        (first, action, ActionBoundary::End),
                        (then, action, ActionBoundary::Begin),
                    );
                }
            }
            children.reverse();
        }
    }

    fn add_constraint(
        &mut self,
        constraint_index: usize,
        constraint: &Constraint<'a>,
        ids: &IdIndex<'a>,
    ) {
        let ConstraintSpec::Order { operands, kind } = &constraint.spec else { return };
        if *kind == Some("Serialize") {
            return;
        }
        let symmetrical = constraint.element.attr("symmetrical").and_then(values::parse_bool);
        let is_symmetrical = symmetrical.unwrap_or(true);
        match operands {
            ConstraintOperands::Pair(first, then) => {
                let Some(first_action) = Action::from_name(first.role_or_action) else { return };
                let Some(then_action) = then
                    .role_or_action
                    .map_or(Some(first_action), |name| Action::from_name(Some(name)))
                else {
                    return;
                };
                self.add_ordering(
                    constraint_index,
                    is_symmetrical,
                    (&expand_tag(first.id, ids), first_action),
                    (&expand_tag(then.id, ids), then_action),
                );
            }
            ConstraintOperands::Sets(sets) => {
                self.add_set_orderings(constraint_index, is_symmetrical, sets, ids);
            }
        }
    }

    fn add_set_orderings(
        &mut self,
        constraint_index: usize,
        is_symmetrical: bool,
        sets: &[ResourceSet<'a>],
        ids: &IdIndex<'a>,
    ) {
        let mut previous_set: Option<(Vec<&'a str>, Action)> = None;
        for set in sets {
            let Some(action) = Action::from_name(set.element.attr("action")) else { return };
            let flag = |name: &str| set.element.attr(name).and_then(values::parse_bool);
            let members: Vec<&'a str> =
                set.member_ids.iter().flat_map(|member| expand_tag(member, ids)).collect();
            if flag("sequential").unwrap_or(true) {
                for pair in members.windows(2) {
                    self.add_ordering(
                        constraint_index,
                        is_symmetrical,
                        (&pair[..1], action),
                        (&pair[1..], action),
                    );
                }
            }
            if let Some((first_ids, first)) = previous_set {
                self.add_ordering(
                    constraint_index,
                    is_symmetrical,
                    (&first_ids, first),
                    (&members, action),
                );
            }
            // With `require-all=false`, the next set does not wait for any particular member.
            let requires_all = flag("require-all").unwrap_or(true);
            previous_set = requires_all.then_some((members, action));
        }
    }

    fn add_ordering(
        &mut self,
        constraint_index: usize,
        is_symmetrical: bool,
        (first_ids, first_action): (&[&'a str], Action),
        (then_ids, then_action): (&[&'a str], Action),
    ) {
        self.add_edges_via_barrier(
            constraint_index,
            (first_ids, first_action),
            (then_ids, then_action),
        );
        if is_symmetrical {
            self.add_edges_via_barrier(
                constraint_index,
                (then_ids, then_action.inverse()),
                (first_ids, first_action.inverse()),
            );
        }
    }

    /// Orders every resource in `first_ids` before every resource in `then_ids`. The edges go
    /// through one extra graph node, so that their number is the sum of the two lengths, not the
    /// product.
    fn add_edges_via_barrier(
        &mut self,
        constraint_index: usize,
        (first_ids, first_action): (&[&'a str], Action),
        (then_ids, then_action): (&[&'a str], Action),
    ) {
        let barrier = self.graph.add_node(());
        for first in first_ids {
            let first = self.get_or_add_node((first, first_action, ActionBoundary::End));
            self.graph.add_edge(first, barrier, Some(constraint_index));
        }
        for then in then_ids {
            let then = self.get_or_add_node((then, then_action, ActionBoundary::Begin));
            self.graph.add_edge(barrier, then, Some(constraint_index));
        }
    }

    /// Returns the sorted constraint indices of each cycle. A cycle of starts and the mirrored
    /// cycle of stops are listed once.
    fn find_cycles(&self) -> Vec<Vec<usize>> {
        let mut component_of = vec![0; self.graph.node_count()];
        let components = kosaraju_scc(&self.graph);
        for (number, nodes) in components.iter().enumerate() {
            for node in nodes {
                component_of[node.index()] = number;
            }
        }
        let mut cycles = vec![Vec::new(); components.len()];
        for edge in self.graph.edge_references() {
            let (first, then) =
                (component_of[edge.source().index()], component_of[edge.target().index()]);
            if let Some(constraint_index) = edge.weight()
                && first == then
            {
                cycles[first].push(*constraint_index);
            }
        }
        for cycle in &mut cycles {
            cycle.sort_unstable();
            cycle.dedup();
        }
        cycles.retain(|cycle| !cycle.is_empty());
        cycles.sort();
        cycles.dedup();
        cycles
    }
}

fn is_group_ordered(group: &Resource<'_>) -> bool {
    let sets = group.element.children_named("meta_attributes");
    let mut pairs = sets.flat_map(|set| set.children_named("nvpair").collect::<Vec<_>>());
    let setting = pairs.find(|pair| pair.attr("name") == Some("ordered"));
    setting.and_then(|pair| pair.attr("value")).and_then(values::parse_bool).unwrap_or(true)
}

/// Returns the tagged resources, or just `id` if it is not a tag.
fn expand_tag<'a>(id: &'a str, ids: &IdIndex<'a>) -> Vec<&'a str> {
    tag_members(id, ids).unwrap_or_else(|| vec![id])
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESOURCES_XML: &str =
        "<resources><primitive id='a'/><primitive id='b'/><primitive id='c'/>
        <group id='g'><primitive id='m'/><primitive id='n'/></group>
        <clone id='k'><group id='h'><primitive id='p'/></group></clone></resources>
        <tags><tag id='t'><obj_ref id='a'/><obj_ref id='b'/></tag></tags>";

    fn cycle_warnings(orders: &str) -> Vec<String> {
        let text = format!(
            "<cib><configuration>{RESOURCES_XML}<constraints>{orders}</constraints>\
             </configuration></cib>"
        );
        let doc = Document::parse(text).unwrap();
        find_cycle_warnings(&doc, &IdIndex::new(&doc)).iter().map(ToString::to_string).collect()
    }

    fn order_xml(id: &str, first: &str, then: &str, attributes: &str) -> String {
        format!("\n<rsc_order id='{id}' first='{first}' then='{then}' {attributes}/>")
    }

    #[test]
    fn acyclic_orderings_produce_no_warning() {
        let acyclic = [
            order_xml("1", "a", "b", "")
                + &order_xml("2", "b", "c", "")
                + &order_xml("3", "a", "c", ""),
            order_xml("1", "m", "a", "") + &order_xml("2", "a", "n", ""),
            order_xml("1", "g", "a", "") + &order_xml("2", "a", "k", ""),
            order_xml("1", "a", "b", "") + &order_xml("2", "b", "a", "kind='Serialize'"),
            order_xml("1", "a", "b", "symmetrical='false'")
                + &order_xml(
                    "2",
                    "a",
                    "b",
                    "first-action='stop' then-action='stop' symmetrical='false'",
                ),
            order_xml("1", "k", "a", "")
                + &order_xml("2", "a", "k", "first-action='start' then-action='promote'"),
        ];
        for orders in acyclic {
            assert_eq!(cycle_warnings(&orders), Vec::<String>::new(), "{orders}");
        }
    }

    #[test]
    fn cycle_is_reported_once_with_all_constraints() {
        let stops = "first-action='stop' then-action='stop'";
        let cyclic = [
            (order_xml("1", "a", "b", "") + &order_xml("2", "b", "a", "kind='Optional'"), 2),
            (
                order_xml("1", "a", "b", "")
                    + &order_xml("2", "b", "c", "")
                    + &order_xml("3", "c", "a", ""),
                3,
            ),
            (order_xml("1", "g", "a", "") + &order_xml("2", "a", "n", ""), 2),
            (order_xml("1", "n", "a", "") + &order_xml("2", "a", "m", ""), 2),
            (order_xml("1", "p", "a", "") + &order_xml("2", "a", "k", ""), 2),
            (order_xml("1", "n", "m", ""), 1),
            (order_xml("1", "a", "b", "") + &order_xml("2", "a", "b", stops), 2),
            (order_xml("1", "t", "c", "") + &order_xml("2", "c", "b", ""), 2),
            (
                "\n<rsc_order id='1'><resource_set id='s'><resource_ref \
                 id='a'/><resource_ref id='b'/>\
                 </resource_set></rsc_order>"
                    .to_owned()
                    + &order_xml("2", "b", "a", ""),
                2,
            ),
        ];
        for (orders, count) in cyclic {
            let warnings = cycle_warnings(&orders);
            assert_eq!(warnings.len(), 1, "{orders}: {warnings:?}");
            assert!(warnings[0].contains("warning: <rsc_order id=\"1\">"), "{warnings:?}");
            assert_eq!(warnings[0].matches("line ").count(), count, "{orders}: {warnings:?}");
        }
    }

    #[test]
    fn set_without_require_all_forms_no_cycle() {
        let set = "\n<rsc_order id='1'><resource_set id='s' sequential='false' require-all='false'>\
            <resource_ref id='a'/><resource_ref id='b'/></resource_set>\
            <resource_set id='u'><resource_ref id='c'/></resource_set></rsc_order>";
        assert_eq!(
            cycle_warnings(&(set.to_owned() + &order_xml("2", "c", "a", ""))),
            Vec::<String>::new()
        );
    }
}
