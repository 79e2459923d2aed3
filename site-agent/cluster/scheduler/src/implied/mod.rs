//! Expansion of the resources that a configuration implies but does not list.
//!
//! A guest node implies a connection. A bundle implies containers, addresses, connections and a
//! clone of its inner resource. These are added to the document before unpacking, so that later
//! stages treat them as ordinary resources. A marker attribute allows removing them again before
//! the document is saved.

mod bundle;
mod container;
mod guest;

use tierce_cib::xml::{Document, Element, NodeId};

use crate::Error;

/// Set on each generated element, and on the root of an expanded document.
const IMPLIED_ATTRIBUTE: &str = "implied";

pub(crate) const REPLICA_ELEMENT: &str = "replica";

pub(crate) fn is_implied(element: Element<'_>) -> bool {
    element.attr(IMPLIED_ATTRIBUTE).is_some()
}

/// Adds the resources that guest nodes and bundles imply. Idempotent.
pub(crate) fn add_implied_resources(doc: &mut Document) -> Result<(), Error> {
    if doc.root().attr(IMPLIED_ATTRIBUTE).is_some() {
        return Ok(());
    }
    let Some(resources) = resources_section(doc) else { return Ok(()) };
    let guests = guest::parse_guests(doc.element(resources));
    let bundles = bundle::parse_bundles(doc.element(resources))?;
    if guests.is_empty() && bundles.is_empty() {
        return Ok(());
    }
    for definition in &guests {
        definition.append_connection(doc, resources);
    }
    for definition in &bundles {
        definition.append_implied_resources(doc);
    }
    let root = doc.root().node_id();
    doc.set_attr(root, IMPLIED_ATTRIBUTE, "true");
    Ok(())
}

pub(crate) fn remove_implied_resources(doc: &mut Document) {
    let root = doc.root().node_id();
    if !doc.remove_attr(root, IMPLIED_ATTRIBUTE) {
        return;
    }
    let Some(resources) = resources_section(doc) else { return };
    let marked: Vec<NodeId> = doc
        .element(resources)
        .children()
        .flat_map(|e| std::iter::once(e).chain(e.children()))
        .filter(|e| is_implied(*e))
        .map(Element::node_id)
        .collect();
    for id in marked {
        doc.remove(id);
    }
}

fn resources_section(doc: &Document) -> Option<NodeId> {
    Some(doc.root().child("configuration")?.child("resources")?.node_id())
}

struct ImpliedPrimitive {
    id: String,
    provider: &'static str,
    agent: String,
    parameters: Vec<(&'static str, String)>,
    meta: Vec<(&'static str, String)>,
    operations: Vec<ImpliedOperation>,
}

struct ImpliedOperation {
    name: &'static str,
    interval: &'static str,
    timeout: Option<String>,
}

impl ImpliedPrimitive {
    fn append_to(&self, doc: &mut Document, parent: NodeId) -> NodeId {
        let primitive = doc.append_element(parent, "primitive");
        doc.set_attr(primitive, "id", &self.id);
        doc.set_attr(primitive, "class", "ocf");
        doc.set_attr(primitive, "provider", self.provider);
        doc.set_attr(primitive, "type", &self.agent);
        doc.set_attr(primitive, IMPLIED_ATTRIBUTE, "true");
        append_nvset(doc, primitive, "meta_attributes", &self.id, &self.meta);
        append_nvset(doc, primitive, "instance_attributes", &self.id, &self.parameters);
        let list = doc.append_element(primitive, "operations");
        for ImpliedOperation { name, interval, timeout } in &self.operations {
            let op = doc.append_element(list, "op");
            doc.set_attr(op, "id", &format!("{}-{name}-interval-{interval}", self.id));
            doc.set_attr(op, "name", name);
            doc.set_attr(op, "interval", interval);
            if let Some(timeout) = timeout {
                doc.set_attr(op, "timeout", timeout);
            }
        }
        primitive
    }

    fn remote_connection(node: &str, container: &str) -> Self {
        Self {
            id: node.to_owned(),
            provider: "pacemaker",
            agent: "remote".to_owned(),
            parameters: Vec::new(),
            meta: vec![("container", container.to_owned())],
            operations: vec![ImpliedOperation {
                name: "monitor",
                interval: "30s",
                timeout: Some("30s".to_owned()),
            }],
        }
    }
}

fn append_nvset(
    doc: &mut Document,
    parent: NodeId,
    element: &str,
    id: &str,
    pairs: &[(&'static str, String)],
) {
    if pairs.is_empty() {
        return;
    }
    let set = doc.append_element(parent, element);
    doc.set_attr(set, "id", &format!("{id}-{element}"));
    for (name, value) in pairs {
        let pair = doc.append_element(set, "nvpair");
        doc.set_attr(pair, "id", &format!("{id}-{element}-{name}"));
        doc.set_attr(pair, "name", name);
        doc.set_attr(pair, "value", value);
    }
}

/// Ignores rules, templates, parents and defaults, so it can be used before unpacking.
pub(crate) fn direct_meta_attribute<'a>(element: Element<'a>, name: &str) -> Option<&'a str> {
    element
        .children_named("meta_attributes")
        .flat_map(|set| set.children_named("nvpair"))
        .find(|pair| pair.attr("name") == Some(name))
        .and_then(|pair| pair.attr("value"))
}
