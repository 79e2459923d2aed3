//! Read access to a document.

use super::{Document, NO_NODE, NodeId, NodeRecord, flag};

/// A cheap, copyable handle to an element.
#[derive(Clone, Copy)]
pub struct Element<'a> {
    doc: &'a Document,
    node: u32,
}

/// A child of an element. Comments are included because positions in a patch count them. Text is
/// not.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    Element(Element<'a>),
    Comment(NodeId, &'a str),
}

impl<'a> Node<'a> {
    pub fn node_id(self) -> NodeId {
        match self {
            Node::Element(element) => element.node_id(),
            Node::Comment(id, _) => id,
        }
    }

    pub fn as_element(self) -> Option<Element<'a>> {
        match self {
            Node::Element(element) => Some(element),
            Node::Comment(..) => None,
        }
    }
}

impl std::fmt::Debug for Element<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "<{}", self.name())?;
        self.attrs().try_for_each(|(name, value)| write!(f, " {name}={value:?}"))?;
        f.write_str(">")
    }
}

/// Compares identity, not content.
impl PartialEq for Element<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.node == other.node && std::ptr::eq(self.doc, other.doc)
    }
}

impl Eq for Element<'_> {}

impl<'a> Element<'a> {
    pub(super) fn new(doc: &'a Document, node: u32) -> Element<'a> {
        Element { doc, node }
    }

    fn node_record(self) -> &'a NodeRecord {
        self.doc.node_record(self.node)
    }

    pub fn document(self) -> &'a Document {
        self.doc
    }

    pub fn node_id(self) -> NodeId {
        NodeId(self.node)
    }

    pub fn name(self) -> &'a str {
        self.doc.names.resolve(self.node_record().name_id)
    }

    /// The `id` XML attribute, which is unrelated to `node_id`.
    pub fn id(self) -> Option<&'a str> {
        self.attr("id")
    }

    pub fn attr(self, name: &str) -> Option<&'a str> {
        let doc = self.doc;
        let found = doc.attrs_of(self.node).iter().find(|attr| doc.attr_name(**attr) == name);
        found.map(|attr| doc.attr_value(*attr))
    }

    /// Yields names and decoded values in document order.
    pub fn attrs(self) -> impl Iterator<Item = (&'a str, &'a str)> + 'a {
        let doc = self.doc;
        let attrs = doc.attrs_of(self.node).iter();
        attrs.map(move |attr| (doc.attr_name(*attr), doc.attr_value(*attr)))
    }

    /// Skips comments.
    pub fn children(self) -> impl Iterator<Item = Element<'a>> + 'a {
        self.child_nodes().filter_map(Node::as_element)
    }

    pub fn children_named(self, name: &'a str) -> impl Iterator<Item = Element<'a>> + 'a {
        let name_id = self.doc.names.lookup(name);
        self.children().filter(move |child| Some(child.node_record().name_id) == name_id)
    }

    /// Returns the first match if several children have this name.
    pub fn child(self, name: &str) -> Option<Element<'a>> {
        self.children().find(|child| child.name() == name)
    }

    /// Unlike `children`, includes comments.
    pub fn child_nodes(self) -> impl Iterator<Item = Node<'a>> + 'a {
        let doc = self.doc;
        let first = Some(self.node_record().first_child).filter(|node| *node != NO_NODE);
        let chain = std::iter::successors(first, move |node| {
            Some(doc.node_record(*node).next_sibling).filter(|next| *next != NO_NODE)
        });
        chain.map(move |node| doc.node(node))
    }

    pub fn parent(self) -> Option<Element<'a>> {
        let parent = self.node_record().parent;
        (parent != NO_NODE).then(|| Element::new(self.doc, parent))
    }

    /// Yields elements in document order, excluding `self`.
    pub fn descendants(self) -> impl Iterator<Item = Element<'a>> + 'a {
        let (doc, root) = (self.doc, self.node);
        let mut current = root;
        std::iter::from_fn(move || {
            loop {
                current = next_in_subtree(doc, root, current)?;
                if !doc.node_record(current).has_flag(flag::IS_COMMENT) {
                    return Some(Element::new(doc, current));
                }
            }
        })
    }

    /// The 1-based source line of the start tag, or 0 for an element created by an edit.
    pub fn line(self) -> u32 {
        let record = self.node_record();
        if record.has_flag(flag::CREATED_BY_EDIT) {
            0
        } else {
            self.doc.line_number_at(record.source_start)
        }
    }

    /// Returns whether the element directly contains text other than whitespace.
    pub fn has_text(self) -> bool {
        self.node_record().has_flag(flag::HAS_TEXT)
    }
}

/// Advances a pre-order traversal of the subtree at `root`.
fn next_in_subtree(doc: &Document, root: u32, current: u32) -> Option<u32> {
    let record = doc.node_record(current);
    if record.first_child != NO_NODE {
        return Some(record.first_child);
    }
    let mut ancestor = current;
    while ancestor != root {
        let record = doc.node_record(ancestor);
        if record.next_sibling != NO_NODE {
            return Some(record.next_sibling);
        }
        ancestor = record.parent;
    }
    None
}

impl Document {
    pub(super) fn node(&self, node: u32) -> Node<'_> {
        if self.node_record(node).has_flag(flag::IS_COMMENT) {
            Node::Comment(NodeId(node), self.comment_text(node))
        } else {
            Node::Element(Element::new(self, node))
        }
    }

    /// A comment created by an edit has no source, so it stores its text as its only attribute.
    fn comment_text(&self, node: u32) -> &str {
        let record = self.node_record(node);
        if record.has_flag(flag::CREATED_BY_EDIT) {
            self.attrs_of(node).first().map_or("", |attr| self.attr_value(*attr))
        } else {
            &self.source[record.source_start as usize + "<!--".len()
                ..record.source_end as usize - "-->".len()]
        }
    }
}
