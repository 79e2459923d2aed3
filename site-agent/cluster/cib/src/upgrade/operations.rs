//! Upgrades operations to schema 3: cluster settings move from parameters to meta-attributes, and
//! `requires` moves to the resource.

use super::settings::node_ids;
use super::{add_nvpair, has_rule, remove_empty_sets};
use crate::xml::{Document, Element, NodeId};

/// The cluster reads these settings, not the agent, so they move to `meta_attributes`.
const OP_META_ATTRIBUTES: [&str; 7] =
    ["interval-origin", "start-delay", "enabled", "on-fail", "record-pending", "role", "timeout"];
/// Before schema 3, any operation could set `requires`, but it took effect only on these.
const OPS_HONORING_REQUIRES: [&str; 2] = ["start", "promote"];

pub(super) fn translate_operations(doc: &mut Document, resource: Element<'_>) {
    let operations = resource.children_named("operations");
    let ops: Vec<Element<'_>> =
        operations.flat_map(|section| section.children_named("op")).collect();
    move_requires_to_resource(doc, resource, &ops);
    for op in ops {
        let sets: Vec<Element<'_>> = unconditional_sets(op, "instance_attributes").collect();
        for (n, set) in sets.iter().enumerate() {
            for pair in set.children_named("nvpair") {
                let name = pair.attr("name").unwrap_or_default();
                if !OP_META_ATTRIBUTES.contains(&name) {
                    continue;
                }
                let is_overridden = sets[n + 1..].iter().any(|later| has_nvpair(*later, name));
                if is_overridden || has_meta_attribute(resource, name) {
                    doc.remove(pair.node_id());
                } else {
                    let meta_set = get_or_create_meta_set(doc, op);
                    doc.move_node(pair.node_id(), meta_set, None);
                }
            }
        }
        let sets = op.children().filter(|set| set.name().ends_with("_attributes"));
        remove_empty_sets(doc, &node_ids(&sets.collect::<Vec<_>>()));
    }
}

/// Returns the sets without a rule. Pairs under a rule are not translated, because moving them
/// would lose their condition. Validation reports them instead.
fn unconditional_sets<'a>(parent: Element<'a>, name: &'a str) -> impl Iterator<Item = Element<'a>> {
    parent.children_named(name).filter(|set| !has_rule(*set))
}

fn has_nvpair(set: Element<'_>, name: &str) -> bool {
    set.children_named("nvpair").any(|pair| pair.attr("name") == Some(name))
}

fn has_meta_attribute(resource: Element<'_>, name: &str) -> bool {
    unconditional_sets(resource, "meta_attributes").any(|set| has_nvpair(set, name))
}

fn get_or_create_meta_set(doc: &mut Document, op: Element<'_>) -> NodeId {
    if let Some(set) = unconditional_sets(op, "meta_attributes").next() {
        return set.node_id();
    }
    let name = format!("_2TO3_{}-meta", op.id().unwrap_or_default());
    let existing = doc.element(op.node_id()).children().find(|set| set.id() == Some(&name));
    if let Some(existing) = existing.map(Element::node_id) {
        return existing;
    }
    let set = doc.append_element(op.node_id(), "meta_attributes");
    doc.set_attr(set, "id", &name);
    set
}

/// If several start or promote operations set `requires`, the last one wins. The operation's XML
/// attribute takes precedence over `meta_attributes`, and those over `instance_attributes`.
fn move_requires_to_resource(doc: &mut Document, resource: Element<'_>, ops: &[Element<'_>]) {
    let is_starting =
        |op: &Element<'_>| OPS_HONORING_REQUIRES.contains(&op.attr("name").unwrap_or_default());
    let in_sets = |name: &'static str| {
        let sets =
            ops.iter().flat_map(move |op| unconditional_sets(*op, name).map(move |set| (*op, set)));
        let pairs = sets
            .flat_map(|(op, set)| set.children_named("nvpair").map(move |pair| (op, set, pair)));
        pairs.filter(|(_, _, pair)| pair.attr("name") == Some("requires")).collect::<Vec<_>>()
    };
    let (meta, parameters) = (in_sets("meta_attributes"), in_sets("instance_attributes"));
    let mut from_attribute = ops.iter().rev().filter(|op| is_starting(op));
    let from_attribute = from_attribute.find_map(|op| Some((op, op.attr("requires")?)));
    let last = |candidates: &[(Element<'_>, Element<'_>, Element<'_>)]| {
        let found = candidates.iter().rfind(|(op, ..)| is_starting(op));
        found.map(|(_, set, pair)| {
            let id_of = |e: &Element<'_>| e.id().unwrap_or_default().to_owned();
            (
                format!("_2TO3_{}", id_of(set)),
                id_of(pair),
                pair.attr("value").unwrap_or_default().to_owned(),
            )
        })
    };
    let found = match from_attribute {
        Some((op, value)) => {
            let (id, op) = (resource.id().unwrap_or_default(), op.id().unwrap_or_default());
            let pair = format!("_2TO3_{op}-meta-requires");
            Some((format!("_2TO3_{id}-meta"), pair, value.to_owned()))
        }
        None => last(&meta).or_else(|| last(&parameters)),
    };
    for op in ops {
        doc.remove_attr(op.node_id(), "requires");
    }
    for (_, _, pair) in meta.iter().chain(&parameters) {
        doc.remove(pair.node_id());
    }
    if let Some((id, pair, value)) = found.filter(|_| !has_meta_attribute(resource, "requires")) {
        let set = doc.append_element(resource.node_id(), "meta_attributes");
        doc.set_attr(set, "id", &id);
        add_nvpair(doc, set, &pair, "requires", &value);
    }
}
