//! Edits a document.
//!
//! Each edit marks the node and its ancestors as changed. Marking stops at the first ancestor that
//! is marked already, so many edits in one place are cheap.

use super::{
    AttrRecord, Document, Element, NO_NODE, Node, NodeId, NodeRecord, OWNED_VALUE_BIT, flag,
};

impl Document {
    pub fn append_element(&mut self, parent: NodeId, name: &str) -> NodeId {
        self.insert_element(parent, None, name)
    }

    /// Inserts before the child `before`, or appends if that is `None`.
    pub fn insert_element(&mut self, parent: NodeId, before: Option<NodeId>, name: &str) -> NodeId {
        let name = self.names.intern(name);
        self.insert_new_node(NodeRecord::without_source(name, NO_NODE), parent, before)
    }

    /// Adds a comment as a child of `parent`. A comment cannot contain two hyphens in a row, so a
    /// space is put between them.
    pub fn insert_comment(&mut self, parent: NodeId, before: Option<NodeId>, text: &str) -> NodeId {
        let mut text = text.to_owned();
        while text.contains("--") {
            text = text.replace("--", "- -");
        }
        if text.ends_with('-') {
            text.push(' ');
        }
        let mut record = NodeRecord::without_source(self.names.intern("#comment"), NO_NODE);
        record.flags |= flag::IS_COMMENT;
        let name = record.name_id;
        let id = self.insert_new_node(record, parent, before);
        let value = self.new_owned_attr(name, &text);
        self.append_attr(id.0, value);
        id
    }

    /// Deep-copies the elements and comments of `original`. Character data is not copied.
    pub fn insert_copy(
        &mut self,
        parent: NodeId,
        before: Option<NodeId>,
        original: Element<'_>,
    ) -> NodeId {
        let root_copy = self.insert_shallow_copy(parent, before, original);
        let mut stack = vec![(original, root_copy)];
        while let Some((from, to)) = stack.pop() {
            for node in from.child_nodes() {
                match node {
                    Node::Element(child) => {
                        let copy = self.insert_shallow_copy(to, None, child);
                        stack.push((child, copy));
                    }
                    Node::Comment(_, text) => {
                        self.insert_comment(to, None, text);
                    }
                }
            }
        }
        root_copy
    }

    fn insert_shallow_copy(
        &mut self,
        parent: NodeId,
        before: Option<NodeId>,
        original: Element<'_>,
    ) -> NodeId {
        let id = self.insert_element(parent, before, original.name());
        for (name, value) in original.attrs() {
            let name = self.names.intern(name);
            let value = self.new_owned_attr(name, value);
            self.append_attr(id.0, value);
        }
        id
    }

    /// An existing attribute keeps its position. A new one is appended.
    pub fn set_attr(&mut self, id: NodeId, attribute: &str, value: &str) {
        let name = self.names.intern(attribute);
        let start = self.node_record(id.0).first_attr_index as usize;
        let index =
            self.attrs_of(id.0).iter().position(|attr| attr.name_id & !OWNED_VALUE_BIT == name);
        let Some(index) = index else {
            let attr = self.new_owned_attr(name, value);
            self.append_attr(id.0, attr);
            return self.mark_attributes_changed(id.0);
        };
        let old = self.attrs[start + index];
        if self.attr_value(old) == value {
            return;
        }
        let range = old.value_start as usize..(old.value_start + old.value_len) as usize;
        if old.name_id & OWNED_VALUE_BIT != 0 && old.value_len as usize == value.len() {
            self.owned_values.replace_range(range, value);
        } else {
            self.attrs[start + index] = self.new_owned_attr(name, value);
        }
        self.mark_attributes_changed(id.0);
    }

    /// Returns true if the attribute existed.
    pub fn remove_attr(&mut self, id: NodeId, attribute: &str) -> bool {
        let record = self.node_record(id.0);
        let start = record.first_attr_index as usize;
        let end = start + usize::from(record.attr_count);
        let found = self.attrs_of(id.0).iter().position(|a| self.attr_name(*a) == attribute);
        let Some(index) = found else {
            return false;
        };
        self.attrs.copy_within(start + index + 1..end, start + index);
        self.node_record_mut(id.0).attr_count -= 1;
        self.mark_attributes_changed(id.0);
        true
    }

    /// Detaches a node and its subtree. Their ids stay valid.
    ///
    /// # Panics
    ///
    /// Panics if `id` is the root element.
    pub fn remove(&mut self, id: NodeId) {
        assert!(id.0 != self.root, "the root element can not be removed");
        let parent = self.node_record(id.0).parent;
        if parent != NO_NODE {
            self.unlink_from_parent(id.0);
            self.mark_dirty(parent);
        }
    }

    /// Moves a subtree into `parent`, before the child `before` or at the end.
    ///
    /// # Panics
    ///
    /// Panics if `parent` is the node itself or one of its descendants.
    pub fn move_node(&mut self, id: NodeId, parent: NodeId, before: Option<NodeId>) {
        let mut ancestor = parent.0;
        while ancestor != NO_NODE {
            assert!(ancestor != id.0, "cannot move a node into its own subtree");
            ancestor = self.node_record(ancestor).parent;
        }
        if before == Some(id) {
            return;
        }
        self.remove(id);
        self.link_into_parent(id.0, parent.0, before.map_or(NO_NODE, |node| node.0));
        self.mark_dirty(parent.0);
    }

    fn insert_new_node(
        &mut self,
        record: NodeRecord,
        parent: NodeId,
        before: Option<NodeId>,
    ) -> NodeId {
        let node = u32::try_from(self.nodes.len()).expect("a document has fewer than 2^32 nodes");
        self.nodes.push(record);
        self.link_into_parent(node, parent.0, before.map_or(NO_NODE, |node| node.0));
        self.mark_dirty(parent.0);
        NodeId(node)
    }

    fn link_into_parent(&mut self, node: u32, parent: u32, before: u32) {
        let prev = if before == NO_NODE {
            self.node_record(parent).last_child
        } else {
            assert!(self.node_record(before).parent == parent, "`before` is a child of the parent");
            self.node_record(before).prev_sibling
        };
        let record = self.node_record_mut(node);
        (record.parent, record.prev_sibling, record.next_sibling) = (parent, prev, before);
        *if prev == NO_NODE {
            &mut self.node_record_mut(parent).first_child
        } else {
            &mut self.node_record_mut(prev).next_sibling
        } = node;
        *if before == NO_NODE {
            &mut self.node_record_mut(parent).last_child
        } else {
            &mut self.node_record_mut(before).prev_sibling
        } = node;
    }

    fn unlink_from_parent(&mut self, node: u32) {
        let NodeRecord { parent, prev_sibling: prev, next_sibling: next, .. } =
            *self.node_record(node);
        *if prev == NO_NODE {
            &mut self.node_record_mut(parent).first_child
        } else {
            &mut self.node_record_mut(prev).next_sibling
        } = next;
        *if next == NO_NODE {
            &mut self.node_record_mut(parent).last_child
        } else {
            &mut self.node_record_mut(next).prev_sibling
        } = prev;
        let record = self.node_record_mut(node);
        (record.parent, record.prev_sibling, record.next_sibling) = (NO_NODE, NO_NODE, NO_NODE);
    }

    /// Appends to `owned_values`. The returned attribute is not attached to a node yet.
    fn new_owned_attr(&mut self, name: u32, value: &str) -> AttrRecord {
        let start =
            u32::try_from(self.owned_values.len()).expect("less than 4 GiB of values are set");
        self.owned_values.push_str(value);
        AttrRecord {
            name_id: name | OWNED_VALUE_BIT,
            value_start: start,
            value_len: value.len() as u32,
        }
    }

    /// Adds an attribute to `node`. A node's attributes must be contiguous in `attrs`, so they are
    /// first copied to the end of that vector if they are not there already.
    fn append_attr(&mut self, node: u32, attr: AttrRecord) {
        let record = self.node_record(node);
        let start = record.first_attr_index as usize;
        let end = start + usize::from(record.attr_count);
        if end != self.attrs.len() {
            let new_start = self.attrs.len();
            self.attrs.extend_from_within(start..end);
            self.node_record_mut(node).first_attr_index =
                u32::try_from(new_start).expect("a document has fewer than 2^32 attributes");
        }
        self.attrs.push(attr);
        let record = self.node_record_mut(node);
        record.attr_count =
            record.attr_count.checked_add(1).expect("an element has fewer than 2^16 attributes");
    }

    fn mark_attributes_changed(&mut self, node: u32) {
        self.node_record_mut(node).flags |= flag::ATTRIBUTES_CHANGED;
        self.mark_dirty(node);
    }

    fn mark_dirty(&mut self, node: u32) {
        let mut ancestor = node;
        while ancestor != NO_NODE && !self.node_record(ancestor).has_flag(flag::DIRTY) {
            let record = self.node_record_mut(ancestor);
            record.flags |= flag::DIRTY;
            ancestor = record.parent;
        }
    }
}
