//! Stores the values of node attributes that wait for their delay (`attrd_updater --delay`).
//!
//! They are in the status section, so that they survive a change of the coordinator, but outside
//! `<node_state>`, so that no plan sees them. The coordinator writes the values of all nodes
//! together. So if all nodes lose their gateway, no resource moves to the node that notices last.

use tierce_cib::xml::{Document, Element, NodeId};

/// A child of `<status>` that Pacemaker does not have. It exists only while a value waits.
pub const DAMPENED_VALUES_ELEMENT: &str = "dampened_attributes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DampenedValue<'a> {
    pub node: &'a str,
    pub name: &'a str,
    /// `None` will remove the attribute.
    pub value: Option<&'a str>,
    pub delay_ms: u64,
}

fn find_list(doc: &Document) -> Option<Element<'_>> {
    doc.root().child("status")?.child(DAMPENED_VALUES_ELEMENT)
}

fn parse_entry(entry: Element<'_>) -> Option<DampenedValue<'_>> {
    Some(DampenedValue {
        node: entry.attr("node")?,
        name: entry.attr("attribute")?,
        value: entry.attr("value"),
        delay_ms: entry.attr("delay-ms")?.parse().ok()?,
    })
}

/// Yields at most one value for each node and attribute.
pub fn dampened_values(doc: &Document) -> impl Iterator<Item = DampenedValue<'_>> {
    find_list(doc).into_iter().flat_map(Element::children).filter_map(parse_entry)
}

pub(crate) fn store(doc: &mut Document, status: NodeId, dampened: DampenedValue<'_>) {
    discard(doc, dampened.node, Some(dampened.name));
    let list = find_list(doc).map(Element::node_id);
    let list = list.unwrap_or_else(|| doc.append_element(status, DAMPENED_VALUES_ELEMENT));
    let entry = doc.append_element(list, "dampened_value");
    doc.set_attr(entry, "node", dampened.node);
    doc.set_attr(entry, "attribute", dampened.name);
    doc.set_attr(entry, "delay-ms", &dampened.delay_ms.to_string());
    if let Some(value) = dampened.value {
        doc.set_attr(entry, "value", value);
    }
}

/// Discards the node's waiting value of `name`, or with `None` all its waiting values.
pub(crate) fn discard(doc: &mut Document, node: &str, name: Option<&str>) {
    remove_matching(doc, |entry| entry.node == node && name.is_none_or(|name| name == entry.name));
}

/// Removes the waiting values of `name`, and returns each with the name of its node.
pub(crate) fn take(doc: &mut Document, name: &str) -> Vec<(String, Option<String>)> {
    let values = dampened_values(doc).filter(|entry| entry.name == name);
    let values = values.map(|entry| (entry.node.to_owned(), entry.value.map(str::to_owned)));
    let values = values.collect();
    remove_matching(doc, |entry| entry.name == name);
    values
}

fn remove_matching(doc: &mut Document, matches: impl Fn(DampenedValue<'_>) -> bool) {
    let Some(list) = find_list(doc) else { return };
    let entries = list.children().filter(|entry| parse_entry(*entry).is_none_or(&matches));
    let mut obsolete: Vec<NodeId> = entries.map(Element::node_id).collect();
    if obsolete.len() == list.children().count() {
        obsolete = vec![list.node_id()];
    }
    for element in obsolete {
        doc.remove(element);
    }
}
