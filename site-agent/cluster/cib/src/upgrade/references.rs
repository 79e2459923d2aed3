//! Temporarily inlines `id-ref` references to sets while settings are translated.
//!
//! The translation of a set depends on where it is used, so each reference needs its own copy.

use crate::ids::IdIndex;
use crate::xml::{Document, Element, NodeId};
use std::collections::BTreeSet;

const NVPAIR_SET_ELEMENTS: [&str; 3] =
    ["cluster_property_set", "instance_attributes", "meta_attributes"];

/// A copy of a set that has replaced an `id-ref` to that set.
pub(super) struct InlinedSet {
    copy: NodeId,
    referenced_set: NodeId,
}

/// Replaces each `id-ref` to a set with a copy of that set. The copy and its descendants get new
/// ids, because ids must be unique.
pub(super) fn inline_references(old: &Document) -> (Document, Vec<InlinedSet>) {
    let mut doc = old.clone();
    let ids = IdIndex::new(old);
    let mut used_ids: BTreeSet<String> = BTreeSet::new();
    let mut inlined = Vec::new();
    for element in super::configuration_section(old).into_iter().flat_map(Element::descendants) {
        let is_reference =
            NVPAIR_SET_ELEMENTS.contains(&element.name()) && element.attr("id-ref").is_some();
        let Some(set) = ids.resolve_ref(element).filter(|_| is_reference) else { continue };
        let Some(parent) = element.parent() else { continue };
        let copy = doc.insert_copy(parent.node_id(), Some(element.node_id()), set);
        doc.remove(element.node_id());
        let source_id = set.id().unwrap_or_default();
        let mut name = |prefix: String, id: &str| {
            let mut name = format!("{prefix}{id}");
            while !used_ids.insert(name.clone()) {
                name.push('_');
            }
            name
        };
        let copy_id = name("_cibtr-2_".to_owned(), source_id);
        let descendant_ids: Vec<(NodeId, String)> = { doc.element(copy).descendants() }
            .filter_map(|e| Some((e.node_id(), name(format!("__cibtr-2_{source_id}__"), e.id()?))))
            .collect();
        doc.set_attr(copy, "id", &copy_id);
        for (node, id) in descendant_ids {
            doc.set_attr(node, "id", &id);
        }
        inlined.push(InlinedSet { copy, referenced_set: set.node_id() });
    }
    (doc, inlined)
}

/// Turns an inlined copy back into an `id-ref` if, after the translation, it still equals the set
/// that it was copied from.
pub(super) fn restore_references(doc: &mut Document, inlined: &[InlinedSet], original: &Document) {
    for InlinedSet { copy, referenced_set: source } in inlined {
        let (element, set) = (doc.element(*copy), doc.element(*source));
        let Some(parent) = element.parent().map(Element::node_id) else { continue };
        if set.parent().is_none() || !equal_ignoring_ids(element, set) {
            continue;
        }
        let id = original.element(*source).id().unwrap_or_default();
        let reference = doc.insert_element(parent, Some(*copy), original.element(*source).name());
        doc.set_attr(reference, "id-ref", id);
        doc.remove(*copy);
    }
}

fn equal_ignoring_ids(left: Element<'_>, right: Element<'_>) -> bool {
    let shape = |root: Element<'_>| {
        let elements = std::iter::once(root).chain(root.descendants());
        let summarize = |e: Element<'_>| {
            let attrs = e.attrs().filter(|(name, _)| *name != "id");
            let attrs: Vec<(String, String)> =
                attrs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            (e.name().to_owned(), e.children().count(), attrs)
        };
        elements.map(summarize).collect::<Vec<_>>()
    };
    shape(left) == shape(right)
}
