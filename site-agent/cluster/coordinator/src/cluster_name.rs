//! Keeps the option `cluster-name`, which rules read as `#cluster-name` and `#site-name`.
//!
//! With it, one configuration can give each site its own addresses. The coordinator writes the
//! site's name there unless an administrator has set another.

use tierce_cib::nvset::BOOTSTRAP_SET_ID;
use tierce_cib::xml::{Document, Element, NodeId};

const OPTION: &str = "cluster-name";

fn find_options(doc: &Document) -> Option<Element<'_>> {
    doc.root().child("configuration")?.child("crm_config")
}

fn find_pair(doc: &Document) -> Option<Element<'_>> {
    find_options(doc)?
        .descendants()
        .find(|e| e.name() == "nvpair" && e.attr("name") == Some(OPTION))
}

pub(crate) fn read(doc: &Document) -> Option<&str> {
    find_pair(doc)?.attr("value")
}

/// False also if the document has no section to which a name could be written.
pub(crate) fn is_missing(doc: &Document) -> bool {
    find_options(doc).is_some() && read(doc).is_none()
}

/// The result depends only on the arguments, so all replicas stay identical.
pub(crate) fn write(doc: &mut Document, name: &str) {
    let pair = find_pair(doc).map(Element::node_id);
    if let Some(pair) = pair.or_else(|| append_pair(doc)) {
        doc.set_attr(pair, "value", name);
    }
}

fn append_pair(doc: &mut Document) -> Option<NodeId> {
    let options = find_options(doc)?;
    let set = options.children().find(|set| set.id() == Some(BOOTSTRAP_SET_ID));
    let (options, set) = (options.node_id(), set.map(Element::node_id));
    let set = set.unwrap_or_else(|| {
        let set = doc.append_element(options, "cluster_property_set");
        doc.set_attr(set, "id", BOOTSTRAP_SET_ID);
        set
    });
    let pair = doc.append_element(set, "nvpair");
    doc.set_attr(pair, "id", &format!("{BOOTSTRAP_SET_ID}-{OPTION}"));
    doc.set_attr(pair, "name", OPTION);
    Some(pair)
}

pub(crate) fn is_used_by_rules(doc: &Document) -> bool {
    let mut elements = doc.root().children_named("configuration").flat_map(Element::descendants);
    elements.any(|e| matches!(e.attr("attribute"), Some("#cluster-name" | "#site-name")))
}
