//! Helpers for finding and editing CIB elements.

use tierce_cib::xml::{Document, Element, NodeId};

pub(super) fn get_or_create_child(doc: &mut Document, parent: NodeId, name: &str) -> NodeId {
    let found = doc.element(parent).child(name).map(Element::node_id);
    found.unwrap_or_else(|| doc.append_element(parent, name))
}

/// Sets the pair in the first child of `parent` whose tag is `set`, such as `meta_attributes`, and
/// creates that child if needed. A `value` of `None` removes the pair.
pub(super) fn set_nvpair(
    doc: &mut Document,
    parent: NodeId,
    set: &str,
    name: &str,
    value: Option<&str>,
) {
    let owner = doc.element(parent);
    // New IDs start with the parent's tag, because the parent's ID may be a number and an XML ID
    // must not start with a digit.
    let owner = format!("{}-{}", owner.name(), owner.id().unwrap_or_default());
    let existing = doc.element(parent).child(set).map(Element::node_id);
    let set = existing.unwrap_or_else(|| {
        // Insert the set as the first child, which is where hand-written configurations have it.
        let first = doc.element(parent).children().next().map(Element::node_id);
        let created = doc.insert_element(parent, first, set);
        doc.set_attr(created, "id", &format!("{owner}-{set}"));
        created
    });
    let old = doc.element(set).children().find(|p| p.attr("name") == Some(name));
    let old = old.map(Element::node_id);
    match (value, old) {
        (Some(value), Some(old)) => doc.set_attr(old, "value", value),
        (None, Some(old)) => doc.remove(old),
        (None, None) => {}
        (Some(value), None) => {
            let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
            let id: String = format!("{owner}-{name}").chars().map(sanitize).collect();
            let pair = doc.append_element(set, "nvpair");
            doc.set_attr(pair, "id", &id);
            doc.set_attr(pair, "name", name);
            doc.set_attr(pair, "value", value);
        }
    }
}

/// Searches only the sets directly below `parent`, not those of nested resources.
pub(super) fn nvpair_value<'d>(parent: Element<'d>, name: &str) -> Option<&'d str> {
    let mut pairs = parent.children().flat_map(Element::children);
    pairs.find(|p| p.name() == "nvpair" && p.attr("name") == Some(name))?.attr("value")
}

pub(super) fn elements_named<'d>(
    doc: &'d Document,
    name: &'static str,
) -> impl Iterator<Item = Element<'d>> {
    doc.root().descendants().filter(move |e| e.name() == name)
}

/// `state` is the node's `node_state` element. `None` removes the attribute.
pub(super) fn set_transient_attribute(
    doc: &mut Document,
    state: NodeId,
    name: &str,
    value: Option<&str>,
) {
    let id = doc.element(state).id().unwrap_or_default().to_owned();
    let parent = get_or_create_child(doc, state, "transient_attributes");
    doc.set_attr(parent, "id", &id);
    set_nvpair(doc, parent, "instance_attributes", name, value);
}
