//! Reads and edits the `nvpair` sets of a CIB element.

use tierce_cib::xml::{Document, Element, NodeId};

/// Selects the `nvpair` sets with one XML tag below a CIB element. An element can have several such
/// sets, which are read as one list.
#[derive(Clone, Debug)]
pub(crate) struct NvPairSets {
    pub(crate) parent: NodeId,
    /// The XML tag of the sets, such as `meta_attributes`.
    pub(crate) set_tag: &'static str,
    /// New pairs go into the set with this id, unless `set_id_filter` names another. The set is
    /// created on demand.
    pub(crate) default_set_id: String,
    /// Restricts reads and writes to the set with this id.
    pub(crate) set_id_filter: Option<String>,
}

impl NvPairSets {
    fn matching_sets<'a>(&'a self, doc: &'a Document) -> impl Iterator<Item = Element<'a>> {
        let sets = doc.element(self.parent).children_named(self.set_tag);
        sets.filter(|set| self.set_id_filter.as_deref().is_none_or(|only| set.id() == Some(only)))
    }

    /// Returns names and values in document order.
    pub(crate) fn pairs<'a>(&'a self, doc: &'a Document) -> Vec<(&'a str, &'a str)> {
        let pairs = self.matching_sets(doc).flat_map(|set| set.children_named("nvpair"));
        pairs
            .filter_map(|pair| Some((pair.attr("name")?, pair.attr("value").unwrap_or(""))))
            .collect()
    }

    pub(crate) fn get<'a>(&'a self, doc: &'a Document, name: &str) -> Option<&'a str> {
        self.pairs(doc).into_iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    fn find_nvpair_elements(&self, doc: &Document, name: &str) -> Vec<NodeId> {
        let pairs = self.matching_sets(doc).flat_map(|set| set.children_named("nvpair"));
        pairs.filter(|pair| pair.attr("name") == Some(name)).map(Element::node_id).collect()
    }

    /// Updates the first pair with this name, or creates one.
    pub(crate) fn set(&self, doc: &mut Document, name: &str, value: &str) {
        if let Some(pair) = self.find_nvpair_elements(doc, name).first() {
            return doc.set_attr(*pair, "value", value);
        }
        let id = self.set_id_filter.as_ref().unwrap_or(&self.default_set_id);
        let existing = doc.element(self.parent).children_named(self.set_tag);
        let existing = { existing }.find(|set| set.id() == Some(id)).map(Element::node_id);
        let set = existing.unwrap_or_else(|| {
            let set = doc.append_element(self.parent, self.set_tag);
            doc.set_attr(set, "id", id);
            set
        });
        let pair = doc.append_element(set, "nvpair");
        doc.set_attr(pair, "id", &sanitize_xml_id(&format!("{id}-{name}")));
        doc.set_attr(pair, "name", name);
        doc.set_attr(pair, "value", value);
    }

    /// Removes every pair with this name. Returns false if there was none.
    pub(crate) fn unset(&self, doc: &mut Document, name: &str) -> bool {
        let found = self.find_nvpair_elements(doc, name);
        for pair in &found {
            doc.remove(*pair);
        }
        !found.is_empty()
    }
}

/// Replaces each character that an XML id may not contain with a dot.
pub(super) fn sanitize_xml_id(id: &str) -> String {
    let allowed = |c: char| c.is_alphanumeric() || "._-".contains(c);
    id.chars().map(|c| if allowed(c) { c } else { '.' }).collect()
}

/// Returns the child of `<configuration>` with this name, creating it if necessary.
pub(crate) fn get_or_create_config_section(doc: &mut Document, name: &str) -> NodeId {
    let child = |doc: &mut Document, parent: NodeId, name: &str| {
        let found = doc.element(parent).child(name).map(Element::node_id);
        found.unwrap_or_else(|| doc.append_element(parent, name))
    };
    let root = doc.root().node_id();
    let configuration = child(doc, root, "configuration");
    child(doc, configuration, name)
}
