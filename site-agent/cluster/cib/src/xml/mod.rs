//! XML documents that are read fast, edited in place, and written back byte for byte.
//!
//! People edit a CIB, so their comments, quotes and line breaks must survive. A document therefore
//! keeps its source text, and each element records its position in it. Writing copies the source of
//! everything that was not edited. Only new elements and start tags with changed attributes are
//! generated.
//!
//! A CIB is also large: the status of 32 nodes with 5,000 resources has 72 MiB. So nodes and
//! attributes are fixed-size records in flat arenas, and names are interned. A value is a range of
//! the source, unless it had to be decoded or was set later.
//!
//! Invariants:
//! - `parse(x).to_xml() == x`, always.
//! - `parse(d.to_xml())` has the elements, attributes and comments of `d`, after any edits.
//! - The parser never recurses, expands only character references and XML's five predefined
//!   entities, and refuses a DOCTYPE. So the cost of a hostile text is at most proportional to its
//!   length ([`limits`]).
//! - Node ids stay valid through every edit. A removed node just becomes unreachable.

mod edit;
mod element;
mod error;
pub mod limits;
mod names;
mod parse;
mod write;

use std::sync::{Arc, OnceLock};

pub use element::{Element, Node};
pub use error::{ParseError, ParseErrorKind};
use names::NameInterner;
pub use parse::is_valid_name;
pub use write::{escape_into, escaped};

/// The null value of parent, child and sibling links.
const NO_NODE: u32 = u32::MAX;

/// Identifies an element or a comment within one document and its clones. Parsed nodes are numbered
/// in document order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(u32);

impl NodeId {
    /// Indices are dense and start at 0, so they can index a side table.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// Bits of `NodeRecord::flags`.
mod flag {
    pub(super) const IS_COMMENT: u16 = 1;
    /// The node was added by an edit and has no source text.
    pub(super) const CREATED_BY_EDIT: u16 = 2;
    /// The start tag must be regenerated on write.
    pub(super) const ATTRIBUTES_CHANGED: u16 = 4;
    /// The node or one of its descendants differs from the source.
    pub(super) const DIRTY: u16 = 8;
    /// The element directly contains character data other than whitespace.
    pub(super) const HAS_TEXT: u16 = 16;
}

/// An element or comment. Links are arena indices, and positions are byte offsets in the source.
#[derive(Clone, Debug)]
struct NodeRecord {
    name_id: u32,
    parent: u32,
    first_child: u32,
    last_child: u32,
    prev_sibling: u32,
    next_sibling: u32,
    first_attr_index: u32,
    attr_count: u16,
    flags: u16,
    /// Start of the whitespace or text before the node, which is the end of the previous tag.
    leading_text_start: u32,
    source_start: u32,
    /// Where the text before the end tag starts: after the last child, or after the start tag if
    /// there is no child.
    trailing_text_start: u32,
    source_end: u32,
}

impl NodeRecord {
    fn has_flag(&self, flag: u16) -> bool {
        self.flags & flag != 0
    }
}

/// The value is a range of the source, or of `Document::owned_values` if `name_id` has
/// `OWNED_VALUE_BIT` set.
#[derive(Clone, Copy, Debug)]
struct AttrRecord {
    name_id: u32,
    value_start: u32,
    value_len: u32,
}

const OWNED_VALUE_BIT: u32 = 1 << 31;

/// An editable XML tree that retains its source text.
#[derive(Clone, Debug)]
pub struct Document {
    source: Arc<String>,
    /// The attribute values that are not a slice of the source, concatenated: those that had to be
    /// decoded, and those that an edit has set.
    owned_values: String,
    names: NameInterner,
    nodes: Vec<NodeRecord>,
    attrs: Vec<AttrRecord>,
    root: u32,
    /// Built lazily on the first request for a line number.
    newline_offsets: OnceLock<Vec<u32>>,
}

impl Document {
    /// Creates a document with an empty root element.
    pub fn new(root_name: &str) -> Document {
        let mut names = NameInterner::default();
        let name = names.intern(root_name);
        let mut root = NodeRecord::without_source(name, NO_NODE);
        root.flags |= flag::DIRTY;
        Document {
            source: Arc::default(),
            owned_values: String::new(),
            names,
            nodes: vec![root],
            attrs: Vec::new(),
            root: 0,
            newline_offsets: OnceLock::new(),
        }
    }

    /// Parses `text` and keeps it as the document's source.
    ///
    /// # Errors
    ///
    /// Fails if the text is not well-formed XML, has a DOCTYPE, declares an encoding other than
    /// UTF-8 or ASCII, or exceeds the [`limits`].
    pub fn parse(text: impl Into<String>) -> Result<Document, ParseError> {
        parse::parse(text.into())
    }

    pub fn root(&self) -> Element<'_> {
        self.element(NodeId(self.root))
    }

    /// Looks up an element in constant time.
    ///
    /// # Panics
    ///
    /// Panics if `id` is out of range or refers to a comment.
    pub fn element(&self, id: NodeId) -> Element<'_> {
        assert!(!self.node_record(id.0).has_flag(flag::IS_COMMENT), "node {} is a comment", id.0);
        Element::new(self, id.0)
    }

    /// Includes removed nodes, so this bounds every `NodeId::index`.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Heap size of the arenas and owned values, excluding the source text.
    pub fn tree_heap_bytes(&self) -> usize {
        self.nodes.capacity() * size_of::<NodeRecord>()
            + self.attrs.capacity() * size_of::<AttrRecord>()
            + self.owned_values.capacity()
    }

    fn node_record(&self, node: u32) -> &NodeRecord {
        &self.nodes[node as usize]
    }

    fn node_record_mut(&mut self, node: u32) -> &mut NodeRecord {
        &mut self.nodes[node as usize]
    }

    fn attrs_of(&self, node: u32) -> &[AttrRecord] {
        let record = self.node_record(node);
        let start = record.first_attr_index as usize;
        &self.attrs[start..start + usize::from(record.attr_count)]
    }

    fn attr_name(&self, attr: AttrRecord) -> &str {
        self.names.resolve(attr.name_id & !OWNED_VALUE_BIT)
    }

    fn attr_value(&self, attr: AttrRecord) -> &str {
        let range = attr.value_start as usize..(attr.value_start + attr.value_len) as usize;
        if attr.name_id & OWNED_VALUE_BIT == 0 {
            &self.source[range]
        } else {
            &self.owned_values[range]
        }
    }

    fn line_number_at(&self, offset: u32) -> u32 {
        let lines = self.newline_offsets.get_or_init(|| {
            self.source
                .bytes()
                .zip(0u32..)
                .filter(|(b, _)| *b == b'\n')
                .map(|(_, newline)| newline)
                .collect()
        });
        lines.partition_point(|newline| *newline < offset) as u32 + 1
    }
}

impl NodeRecord {
    fn without_source(name: u32, parent: u32) -> NodeRecord {
        NodeRecord {
            name_id: name,
            parent,
            first_child: NO_NODE,
            last_child: NO_NODE,
            prev_sibling: NO_NODE,
            next_sibling: NO_NODE,
            first_attr_index: 0,
            attr_count: 0,
            flags: flag::CREATED_BY_EDIT | flag::DIRTY,
            leading_text_start: 0,
            source_start: 0,
            trailing_text_start: 0,
            source_end: 0,
        }
    }
}

#[cfg(test)]
mod tests;
