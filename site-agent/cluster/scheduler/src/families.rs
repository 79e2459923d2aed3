//! Partitions resources into sets that can affect each other.
//!
//! Resources belong to the same *family* if a group, clone, bundle, ordering or colocation links
//! them, if they share a container, or if they compete for node capacity. The result of an
//! operation matters only to its own family, so other families need not wait for it.

use std::collections::BTreeMap;

use tierce_cib::xml::Element;

use crate::options::PlacementStrategy;
use crate::plan::Plan;

/// An arbitrary number that identifies a family, which is a set of resources that can affect each
/// other. `None` means that the family is unknown, so the resource may affect all others.
pub type FamilyId = Option<usize>;

/// Tells which resources can affect each other. The default value knows no resource, so every
/// resource may affect all others.
#[derive(Debug, Clone, Default)]
pub struct ResourceFamilies {
    family_by_resource: BTreeMap<String, usize>,
    family_by_remote_node: BTreeMap<String, FamilyId>,
    ticket_by_family: BTreeMap<usize, String>,
}

/// Turns the id of a clone's instance, such as `web:1`, into its configured id. Keeps any other id.
pub fn strip_instance_number(id: &str) -> &str {
    id.split_once(':').map_or(id, |(configured, _)| configured)
}

impl ResourceFamilies {
    /// Also accepts an instance id such as `db:1`.
    pub fn family_of(&self, resource: &str) -> FamilyId {
        self.family_by_resource.get(strip_instance_number(resource)).copied()
    }

    /// The family of the resource that connects to `node`. Returns `None` unless `node` is a remote
    /// or guest node.
    pub fn connection_family(&self, node: &str) -> Option<FamilyId> {
        self.family_by_remote_node.get(node).copied()
    }

    /// Returns a ticket that `resource` or another member of its family depends on. If there are
    /// several, it is the one in the first ticket constraint of the member with the lowest resource
    /// index that has such a constraint.
    pub fn family_ticket(&self, resource: &str) -> Option<&str> {
        self.ticket_by_family.get(&self.family_of(resource)?).map(String::as_str)
    }
}

impl Plan<'_> {
    pub fn resource_families(&self) -> ResourceFamilies {
        let transition = &self.transition;
        let mut families = ResourceFamilies {
            family_by_resource: self.assign_family_ids(),
            ..ResourceFamilies::default()
        };
        for rsc in transition.rscs.keys() {
            let resource = &transition.rscs[rsc];
            let family = families.family_of(&resource.id);
            if let Some(node) = resource.remote_node {
                families
                    .family_by_remote_node
                    .insert(transition.nodes[node].name.to_string(), family);
            }
            if let (Some(family), Some(index)) =
                (family, transition.constraints[rsc].ticket_constraint_indexes.first())
            {
                families.ticket_by_family.entry(family).or_insert_with(|| {
                    transition.constraints.ticket_constraints[*index].ticket.to_owned()
                });
            }
        }
        families
    }

    fn assign_family_ids(&self) -> BTreeMap<String, usize> {
        let c = &self.transition;
        let configuration = c.doc.root().child("configuration");
        let section_elements = |name| {
            configuration.and_then(|c| c.child(name)).into_iter().flat_map(Element::descendants)
        };
        // The top-level resources that each resource, template and tag stands for.
        let mut tops: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        let mut parents = Vec::new();
        let section = configuration.and_then(|c| c.child("resources"));
        for (index, top) in section.into_iter().flat_map(Element::children).enumerate() {
            parents.push(index);
            let inner =
                top.descendants().filter(|e| matches!(e.name(), "primitive" | "group" | "clone"));
            for name in inner.chain([top]).flat_map(|e| [e.id(), e.attr("template")]).flatten() {
                tops.entry(name).or_default().push(index);
            }
        }
        for tag in section_elements("tags").filter(|e| e.name() == "tag") {
            let tagged = tag.children().filter_map(|e| tops.get(e.id()?));
            let tagged = tagged.flatten().copied().collect();
            tops.insert(tag.id().unwrap_or_default(), tagged);
        }
        let mut join = |names: &mut dyn Iterator<Item = &str>| {
            let mut first = None;
            for top in names.filter_map(|name| tops.get(name)).flatten() {
                let representative = find_union_root(&mut parents, *top);
                parents[representative] = *first.get_or_insert(representative);
            }
        };
        let sets = section_elements("constraints").filter(|e| e.name() == "resource_set");
        let sets: BTreeMap<_, _> = sets.filter_map(|set| Some((set.id()?, set))).collect();
        let joins = |e: &Element<'_>| matches!(e.name(), "rsc_order" | "rsc_colocation");
        for constraint in section_elements("constraints").filter(joins) {
            let named = ["rsc", "with-rsc", "first", "then"].map(|name| constraint.attr(name));
            let shared = constraint.children().filter_map(|set| sets.get(set.attr("id-ref")?));
            let listed = shared.copied().chain([constraint]).flat_map(Element::descendants);
            join(&mut listed.map(Element::id).chain(named).flatten());
        }
        let resources = || c.rscs.keys().map(|rsc| &c.rscs[rsc]);
        for resource in resources() {
            if let Some(container) = resource.container {
                join(&mut [resource.base_id, c.rscs[container].base_id].into_iter());
            }
        }
        if c.options.placement_strategy != PlacementStrategy::Default {
            join(
                &mut resources()
                    .filter(|resource| !resource.utilization.is_empty())
                    .map(|resource| resource.base_id),
            );
        }
        let family = |(name, tops): (&str, Vec<usize>)| {
            Some((name.to_owned(), find_union_root(&mut parents, *tops.first()?)))
        };
        tops.into_iter().filter_map(family).collect()
    }
}

fn find_union_root(parents: &mut [usize], mut index: usize) -> usize {
    while parents[index] != index {
        parents[index] = parents[parents[index]];
        index = parents[index];
    }
    index
}
