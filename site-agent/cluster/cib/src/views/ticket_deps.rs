//! The tickets that each resource depends on, directly or through other resources.
//!
//! A ticket constraint on one resource also affects others: the later members of its group, the
//! resources that must be colocated with it, and those that must start after it. All of these count
//! as depending on the ticket.

use std::collections::{BTreeMap, BTreeSet};

use super::constraints::{
    Constraint, ConstraintOperands, ConstraintSpec, ConstraintTarget, ResourceRef, ResourceSet,
    parse_constraints, tag_members,
};
use super::resources::{Resource, ResourceKind, top_level_resources};
use crate::ids::IdIndex;
use crate::values::{INFINITY, parse_bool, parse_score};
use crate::xml::{Document, Element};

/// What the loss of a ticket does to a resource, ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TicketLossEffect {
    /// Running instances are left alone.
    Freeze,
    /// Only the promoted role depends on the ticket.
    Demote,
    Stop,
}

/// The tickets that one primitive or bundle depends on. Groups and clones have no such entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketDependencies<'a> {
    /// The outermost enclosing resource, or the resource itself if it has no parent.
    pub top_level_id: &'a str,
    pub loss_effect_by_ticket: BTreeMap<&'a str, TicketLossEffect>,
}

/// `dependent` cannot run without `primary`.
struct ResourceDependency<'a> {
    dependent: &'a str,
    primary: &'a str,
    limits_only_promoted_role: bool,
    needs_promoted_primary: bool,
}

/// Returns an entry for every primitive and bundle except fence devices, keyed by id.
pub fn ticket_dependencies(doc: &Document) -> BTreeMap<&str, TicketDependencies<'_>> {
    DependencyGraph::from_document(doc, &IdIndex::new(doc)).propagate_tickets()
}

/// Resolves ids of resources, tags and templates to the primitives and bundles that they stand for.
/// Ignores fence devices and all other names.
pub fn resolve_to_primitives<'a>(
    doc: &'a Document,
    names: impl IntoIterator<Item = &'a str>,
) -> BTreeSet<&'a str> {
    let ids = IdIndex::new(doc);
    let graph = DependencyGraph::from_document(doc, &ids);
    names.into_iter().flat_map(|name| graph.expand_to_leaves(name)).collect()
}

/// Adds the primitives and bundles that cannot run without one of `resources`, also indirectly.
pub fn with_dependents<'a>(
    doc: &'a Document,
    mut resources: BTreeSet<&'a str>,
) -> BTreeSet<&'a str> {
    let dependencies = DependencyGraph::from_document(doc, &IdIndex::new(doc)).dependencies;
    let mut changed = true;
    while std::mem::take(&mut changed) {
        for dependency in &dependencies {
            changed |=
                resources.contains(dependency.primary) && resources.insert(dependency.dependent);
        }
    }
    resources
}

/// The value `none` declares that a resource intentionally runs without a ticket.
pub const TICKET_EXEMPTION_META_ATTRIBUTE: &str = "tierce-ticket";

/// A true value declares that killing the resource's cgroup ends all its effects.
pub const CONTAINED_META_ATTRIBUTE: &str = "tierce-contained";

/// A true value declares that a DRBD resource replicates only between the nodes of its own site.
pub const SITE_LOCAL_META_ATTRIBUTE: &str = "tierce-site-local";

/// Returns the ids of the resources whose meta-attribute `name` matches, and of all their
/// descendants.
pub fn resources_with_meta_attribute<'a>(
    doc: &'a Document,
    name: &str,
    matches_value: impl Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let section = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let has_meta = |e: &Element<'_>| {
        let mut pairs = e.children_named("meta_attributes").flat_map(Element::children);
        pairs.any(|pair| {
            pair.attr("name") == Some(name) && pair.attr("value").is_some_and(&matches_value)
        })
    };
    let found = section.into_iter().flat_map(Element::descendants).filter(has_meta);
    found.flat_map(|e| e.descendants().chain([e])).filter_map(Element::id).collect()
}

/// Returns the top-level resources with a member that depends on no ticket and is not exempted by
/// `tierce-ticket=none`.
pub fn resources_without_ticket(doc: &Document) -> BTreeSet<&str> {
    let exempt = resources_with_meta_attribute(doc, TICKET_EXEMPTION_META_ATTRIBUTE, |value| {
        value == "none"
    });
    let ticketless = ticket_dependencies(doc)
        .into_iter()
        .filter(|(id, t)| t.loss_effect_by_ticket.is_empty() && !exempt.contains(id));
    ticketless.map(|(_, entry)| entry.top_level_id).collect()
}

struct DependencyGraph<'i, 'a> {
    ids: &'i IdIndex<'a>,
    tickets_by_resource: BTreeMap<&'a str, TicketDependencies<'a>>,
    /// Maps a resource's id to the primitives and bundles in it, and a template's id to the
    /// primitives that use it. A primitive or bundle is in its own list.
    leaf_resources_by_id: BTreeMap<&'a str, Vec<&'a str>>,
    dependencies: Vec<ResourceDependency<'a>>,
}

fn is_promoted_role_or_action(role: Option<&str>) -> bool {
    role.is_some_and(|role| ["promoted", "master", "promote"].contains(&&*role.to_lowercase()))
}

/// A constraint on a stop or demotion does not create a dependency.
fn is_stop_or_demote(role: Option<&str>) -> bool {
    role.is_some_and(|role| ["stop", "stopped", "demote"].contains(&&*role.to_lowercase()))
}

fn is_false(value: Option<&str>) -> bool {
    value.and_then(parse_bool) == Some(false)
}

/// If a group is ordered or colocated, each member depends on the previous one. Groups are both by
/// default.
fn is_ordered_or_colocated(group: Element<'_>) -> bool {
    let is_off = |name| {
        let mut pairs = group.children_named("meta_attributes").flat_map(Element::children);
        pairs.any(|pair| pair.attr("name") == Some(name) && is_false(pair.attr("value")))
    };
    !is_off("ordered") || !is_off("collocated")
}

impl<'i, 'a> DependencyGraph<'i, 'a> {
    fn from_document(doc: &'a Document, ids: &'i IdIndex<'a>) -> Self {
        let mut graph = Self {
            ids,
            tickets_by_resource: BTreeMap::new(),
            leaf_resources_by_id: BTreeMap::new(),
            dependencies: vec![],
        };
        for top in top_level_resources(doc, ids) {
            graph.add_resource(top, top.id(), &mut Vec::new());
        }
        for constraint in parse_constraints(doc, ids) {
            graph.add_constraint(&constraint);
        }
        graph
    }

    fn add_resource(&mut self, resource: Resource<'a>, top: &'a str, ancestors: &mut Vec<&'a str>) {
        if resource.attr("class") == Some("stonith") {
            return;
        }
        let id = resource.id();
        ancestors.push(id);
        if matches!(resource.kind, ResourceKind::Primitive | ResourceKind::Bundle) {
            self.tickets_by_resource.insert(
                id,
                TicketDependencies { top_level_id: top, loss_effect_by_ticket: BTreeMap::new() },
            );
            let template = resource.template.and_then(Element::id);
            for owner in ancestors.iter().copied().chain(template) {
                self.leaf_resources_by_id.entry(owner).or_default().push(id);
            }
        }
        let mut previous: Option<&str> = None;
        for member in resource.children(self.ids) {
            self.add_resource(member, top, ancestors);
            if resource.kind == ResourceKind::Group
                && is_ordered_or_colocated(resource.element)
                && let Some(previous) = previous.replace(member.id())
            {
                let member = ResourceRef { id: member.id(), role_or_action: None };
                self.add_dependency(member, ResourceRef { id: previous, role_or_action: None });
            }
        }
        ancestors.pop();
    }

    /// Resolves the id of a resource, tag or template to primitives and bundles.
    fn expand_to_leaves(&self, id: &'a str) -> Vec<&'a str> {
        let tagged = tag_members(id, self.ids).unwrap_or_else(|| vec![id]);
        tagged
            .into_iter()
            .filter_map(|id| self.leaf_resources_by_id.get(id))
            .flatten()
            .copied()
            .collect()
    }

    fn add_dependency(&mut self, dependent: ResourceRef<'a>, primary: ResourceRef<'a>) {
        if is_stop_or_demote(dependent.role_or_action) || is_stop_or_demote(primary.role_or_action)
        {
            return;
        }
        let (only_when_promoted, needs_promoted_primary) = (
            is_promoted_role_or_action(dependent.role_or_action),
            is_promoted_role_or_action(primary.role_or_action),
        );
        for from in self.expand_to_leaves(dependent.id) {
            for to in self.expand_to_leaves(primary.id) {
                self.dependencies.push(ResourceDependency {
                    dependent: from,
                    primary: to,
                    limits_only_promoted_role: only_when_promoted,
                    needs_promoted_primary,
                });
            }
        }
    }

    fn add_constraint(&mut self, constraint: &Constraint<'a>) {
        let attr = |name| constraint.element.attr(name);
        match &constraint.spec {
            ConstraintSpec::Ticket { target: operands, ticket, loss_policy } => {
                let named: Vec<ResourceRef<'a>> = match operands {
                    ConstraintTarget::Single(role) => vec![*role],
                    ConstraintTarget::Pattern(_) => Vec::new(),
                    ConstraintTarget::Sets(sets) => sets.iter().flat_map(member_refs).collect(),
                };
                for role in named {
                    let effect = match () {
                        () if *loss_policy == Some("freeze") => TicketLossEffect::Freeze,
                        () if is_promoted_role_or_action(role.role_or_action) => {
                            TicketLossEffect::Demote
                        }
                        () => TicketLossEffect::Stop,
                    };
                    for id in self.expand_to_leaves(role.id) {
                        self.add_ticket_dependency(id, ticket, effect);
                    }
                }
            }
            _ if constraint.element.child("lifetime").is_some() => {}
            ConstraintSpec::Colocation { operands, score: strength }
                if strength.is_none_or(|text| parse_score(text) == Some(INFINITY)) =>
            {
                match operands {
                    ConstraintOperands::Pair(dependent, primary) => {
                        self.add_dependency(*dependent, *primary);
                    }
                    // In a colocation, each set depends on the next set, whereas within a set each
                    // member depends on the previous member.
                    ConstraintOperands::Sets(sets) => self.add_set_dependencies(sets, false),
                }
            }
            ConstraintSpec::Order { operands, kind }
                if kind.is_none_or(|kind| kind == "Mandatory")
                    && attr("score").is_none_or(|text| parse_score(text) != Some(0))
                    && !is_false(attr("symmetrical")) =>
            {
                match operands {
                    ConstraintOperands::Pair(first, then) => {
                        self.add_dependency(
                            ResourceRef {
                                id: then.id,
                                role_or_action: then.role_or_action.or(first.role_or_action),
                            },
                            *first,
                        );
                    }
                    ConstraintOperands::Sets(sets) => self.add_set_dependencies(sets, true),
                }
            }
            _ => {}
        }
    }

    /// With `is_forward`, later sets depend on earlier ones. Otherwise the reverse holds.
    fn add_set_dependencies(&mut self, sets: &[ResourceSet<'a>], is_forward: bool) {
        let is_mandatory_sequence = |set: &&ResourceSet<'a>| {
            let attr = |name| set.element.attr(name);
            !is_false(attr("sequential"))
                && attr("kind").is_none_or(|kind| kind == "Mandatory")
                && attr("score").is_none_or(|text| parse_score(text) == Some(INFINITY))
        };
        for set in sets.iter().filter(is_mandatory_sequence) {
            let members: Vec<ResourceRef<'a>> = member_refs(set).collect();
            for pair in members.windows(2) {
                self.add_dependency(pair[1], pair[0]);
            }
        }
        for pair in sets.windows(2) {
            let (primary, dependent) =
                if is_forward { (&pair[0], &pair[1]) } else { (&pair[1], &pair[0]) };
            if is_false(primary.element.attr("require-all")) {
                continue;
            }
            for (from, to) in
                member_refs(dependent).flat_map(|a| member_refs(primary).map(move |b| (a, b)))
            {
                self.add_dependency(from, to);
            }
        }
    }

    /// Makes the resource `id` depend on `ticket`. If it already does, the more severe effect is
    /// kept. Returns true if anything changed.
    fn add_ticket_dependency(
        &mut self,
        id: &str,
        ticket: &'a str,
        effect: TicketLossEffect,
    ) -> bool {
        let Some(entry) = self.tickets_by_resource.get_mut(id) else { return false };
        let previous = entry.loss_effect_by_ticket.get(ticket).copied();
        if previous >= Some(effect) {
            return false;
        }
        entry.loss_effect_by_ticket.insert(ticket, effect);
        true
    }

    fn propagate_tickets(mut self) -> BTreeMap<&'a str, TicketDependencies<'a>> {
        let dependencies = std::mem::take(&mut self.dependencies);
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for ResourceDependency {
                dependent,
                primary,
                limits_only_promoted_role: only_when_promoted,
                needs_promoted_primary,
            } in &dependencies
            {
                let tickets = self
                    .tickets_by_resource
                    .get(primary)
                    .map(|entry| entry.loss_effect_by_ticket.clone());
                for (ticket, effect) in tickets.into_iter().flatten() {
                    let effect = match effect {
                        TicketLossEffect::Demote if !needs_promoted_primary => continue,
                        TicketLossEffect::Demote | TicketLossEffect::Stop
                            if *only_when_promoted =>
                        {
                            TicketLossEffect::Demote
                        }
                        TicketLossEffect::Demote => TicketLossEffect::Stop,
                        effect => effect,
                    };
                    changed |= self.add_ticket_dependency(dependent, ticket, effect);
                }
            }
        }
        self.tickets_by_resource
    }
}

/// Each member inherits the set's `role` or `action`.
fn member_refs<'a>(set: &ResourceSet<'a>) -> impl Iterator<Item = ResourceRef<'a>> + use<'a> {
    let role = set.element.attr("role").or_else(|| set.element.attr("action"));
    set.member_ids.clone().into_iter().map(move |id| ResourceRef { id, role_or_action: role })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fixture has primitives `a` to `d`, group `g` of `e` and `f`, and clone `h` of `i`. In
    /// the result, `!` marks a demotion and `?` a freeze.
    fn format_ticket_dependents(constraints: &str) -> String {
        let primitive = |id: &str| format!("<primitive id='{id}' class='lsb' type='x'/>");
        let plain: String = ["a", "b", "c", "d"].map(primitive).concat();
        let text = format!(
            "<cib><configuration><resources>{plain}<group id='g'>{}{}</group>\
             <clone id='h'>{}</clone><primitive id='p' class='stonith' type='x'/></resources>\
             <constraints>{constraints}</constraints>\
             <tags><tag id='t'><obj_ref id='a'/><obj_ref id='b'/></tag></tags>\
             </configuration></cib>",
            primitive("e"),
            primitive("f"),
            primitive("i")
        );
        let doc = Document::parse(text).unwrap();
        let dependencies = ticket_dependencies(&doc);
        assert!(!dependencies.contains_key("p") && dependencies["e"].top_level_id == "g");
        let suffix = |effect: &TicketLossEffect| match effect {
            TicketLossEffect::Stop => "",
            TicketLossEffect::Demote => "!",
            TicketLossEffect::Freeze => "?",
        };
        let format_entry = |(id, entry): (&&str, &TicketDependencies<'_>)| {
            entry
                .loss_effect_by_ticket
                .values()
                .map(|effect| format!("{id}{}", suffix(effect)))
                .collect::<Vec<_>>()
                .concat()
        };
        dependencies.iter().map(format_entry).collect()
    }

    #[test]
    fn unordered_uncolocated_group_does_not_propagate_ticket() {
        let text = "<cib><configuration><resources><group id='g'><meta_attributes>\
            <nvpair name='ordered' value='false'/><nvpair name='collocated' value='no'/>\
            </meta_attributes><primitive id='a'/><primitive id='b'/></group></resources>\
            <constraints><rsc_ticket id='1' rsc='a' ticket='T'/></constraints>\
            </configuration></cib>";
        assert_eq!(resources_without_ticket(&Document::parse(text).unwrap()), ["g"].into());
        assert!(
            resources_without_ticket(&Document::parse(text.replace("'no'", "'yes'")).unwrap())
                .is_empty()
        );
    }

    #[test]
    fn ticket_propagates_along_mandatory_dependencies() {
        let ticket = |rsc: &str, extra_attrs: &str| {
            format!("<rsc_ticket id='1' rsc='{rsc}' ticket='T' {extra_attrs}/>")
        };
        let plain_ticket = |rsc: &str| ticket(rsc, "");
        for (constraints, expected) in [
            (String::new(), ""),
            (plain_ticket("a"), "a"),
            (plain_ticket("t"), "ab"),
            (plain_ticket("g"), "ef"),
            (plain_ticket("e"), "ef"),
            (plain_ticket("f"), "f"),
            (
                plain_ticket("a")
                    + "<rsc_colocation id='2' rsc='b' with-rsc='a' score='INFINITY'/>",
                "ab",
            ),
            (
                plain_ticket("a")
                    + "<rsc_colocation id='2' rsc='a' with-rsc='b' score='INFINITY'/>",
                "a",
            ),
            (plain_ticket("a") + "<rsc_colocation id='2' rsc='b' with-rsc='a' score='100'/>", "a"),
            (plain_ticket("a") + "<rsc_order id='2' first='a' then='g'/>", "aef"),
            (plain_ticket("a") + "<rsc_order id='2' first='a' then='g' kind='Optional'/>", "a"),
            (plain_ticket("a") + "<rsc_order id='2' first='a' then='b' first-action='stop'/>", "a"),
            (plain_ticket("a") + "<rsc_order id='2' first='a' then='b' then-action='stop'/>", "a"),
            (plain_ticket("a") + "<rsc_order id='2' first='a' then='b' symmetrical='0'/>", "a"),
            (
                plain_ticket("a")
                    + "<rsc_order id='2'><resource_set id='s'><resource_ref id='a'/>\
                       <resource_ref id='b'/></resource_set><resource_set id='u'>\
                       <resource_ref id='c'/></resource_set></rsc_order>",
                "abc",
            ),
            (
                "<rsc_ticket id='1' ticket='T'><resource_set id='s'><resource_ref id='b'/>\
                 <resource_ref id='g'/></resource_set></rsc_ticket>"
                    .to_owned(),
                "bef",
            ),
            (ticket("a", "loss-policy='freeze'"), "a?"),
            (
                ticket("h", "rsc-role='Promoted'")
                    + "<rsc_colocation id='2' rsc='a' with-rsc='h' with-rsc-role='Promoted' \
                        score='INFINITY'/>\
                       <rsc_colocation id='3' rsc='b' with-rsc='h' score='INFINITY'/>",
                "ai!",
            ),
        ] {
            assert_eq!(format_ticket_dependents(&constraints), expected, "{constraints}");
        }
    }
}
