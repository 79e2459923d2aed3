//! Computes the patch between two CIBs.

use super::PathStep;
use crate::canonical;
use crate::version::{InvalidVersion, Version};
use crate::xml::{Document, Element, Node, NodeId};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiffError {
    #[error(transparent)]
    MissingVersion(#[from] InvalidVersion),
    #[error("the root elements are <{0}> and <{1}>: both have to be the same element")]
    RootMismatch(String, String),
    #[error(
        "the changed children of <{0}> cannot be addressed by a path: give them ids, \
         or replace the whole document"
    )]
    UnaddressableChange(String),
}

/// The patch that turns `old` into `new`. It has no changes if they are equal.
///
/// # Errors
///
/// Fails if the root elements differ, a version is missing, or a changed child of the root cannot
/// be addressed by a path.
pub fn diff(old: &Document, new: &Document) -> Result<Document, DiffError> {
    let (from, to) = (old.root(), new.root());
    if PathStep::from_element(from) != PathStep::from_element(to) {
        return Err(DiffError::RootMismatch(from.name().to_owned(), to.name().to_owned()));
    }
    let versions =
        [("source", Version::from_element(from)?), ("target", Version::from_element(to)?)];
    let Some(changes) = diff_elements(from, to, &PathStep::from_element(from).to_xpath()) else {
        return Err(DiffError::UnaddressableChange(from.name().to_owned()));
    };
    let mut patch = Document::new("diff");
    let root = patch.root().node_id();
    patch.set_attr(root, "format", "2");
    patch.set_attr(root, "digest", &canonical::patch_digest(to));
    let version = patch.append_element(root, "version");
    for (name, numbers) in versions {
        let element = patch.append_element(version, name);
        for (name, number) in numbers.to_attributes() {
            patch.set_attr(element, name, &number.to_string());
        }
    }
    for change in changes.deletions.iter().chain(&changes.non_deletions) {
        change.append_to_patch(&mut patch, root);
    }
    Ok(patch)
}

/// The changes to one subtree. Deletions are kept apart because they come first in the patch.
#[derive(Default)]
struct ChangeSet<'a> {
    deletions: Vec<Change<'a>>,
    non_deletions: Vec<Change<'a>>,
}

enum Change<'a> {
    /// `position` is set only for a comment.
    Delete {
        path: String,
        position: Option<usize>,
    },
    Modify {
        path: String,
        from: Element<'a>,
        to: Element<'a>,
    },
    Create {
        path: String,
        position: usize,
        node: Node<'a>,
    },
    Move {
        path: String,
        position: usize,
    },
}

impl Change<'_> {
    fn append_to_patch(&self, patch: &mut Document, root: NodeId) {
        let change = patch.append_element(root, "change");
        let (operation, path, position) = match self {
            Change::Delete { path, position } => ("delete", path, *position),
            Change::Modify { path, .. } => ("modify", path, None),
            Change::Create { path, position, .. } => ("create", path, Some(*position)),
            Change::Move { path, position } => ("move", path, Some(*position)),
        };
        patch.set_attr(change, "operation", operation);
        patch.set_attr(change, "path", path);
        if let Some(position) = position {
            patch.set_attr(change, "position", &position.to_string());
        }
        match self {
            Change::Create { node: Node::Element(element), .. } => {
                patch.insert_copy(change, None, *element);
            }
            Change::Create { node: Node::Comment(_, text), .. } => {
                patch.insert_comment(change, None, text);
            }
            Change::Modify { from, to, .. } => write_attribute_changes(patch, change, *from, *to),
            _ => {}
        }
    }
}

fn write_attribute_changes(
    patch: &mut Document,
    change: NodeId,
    from: Element<'_>,
    to: Element<'_>,
) {
    let list = patch.append_element(change, "change-list");
    let entry = |patch: &mut Document, name: &str, operation: &str| {
        let attr = patch.append_element(list, "change-attr");
        patch.set_attr(attr, "name", name);
        patch.set_attr(attr, "operation", operation);
        attr
    };
    for (name, _) in from.attrs().filter(|(name, _)| to.attr(name).is_none()) {
        entry(patch, name, "unset");
    }
    for (name, value) in to.attrs().filter(|(name, value)| from.attr(name) != Some(value)) {
        let attr = entry(patch, name, "set");
        patch.set_attr(attr, "value", value);
    }
    let result = patch.append_element(change, "change-result");
    let element = patch.append_element(result, to.name());
    for (name, value) in to.attrs() {
        patch.set_attr(element, name, value);
    }
}

/// The key by which a child of the old element is paired with its counterpart in the new element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChildMatchKey {
    /// A path selects this child unambiguously.
    Addressable(PathStep),
    /// A comment, or an element that no path selects. It is identified by its canonical text.
    Unaddressable(String),
}

/// Returns `None` if a changed child cannot be addressed. The caller must then replace the whole
/// element.
fn diff_elements<'a>(from: Element<'a>, to: Element<'a>, path: &str) -> Option<ChangeSet<'a>> {
    let mut changes = ChangeSet::default();
    // Most of a large CIB is unchanged, and a test for equality is much faster than a diff.
    if subtrees_equal(from, to) {
        return Some(changes);
    }
    if !from.attrs().eq(to.attrs()) {
        changes.non_deletions.push(Change::Modify { path: path.to_owned(), from, to });
    }
    let (old, new) = keyed_children(from, to);
    // Diff the children that exist on both sides, and replace those that cannot be diffed.
    let by_key = |list: &[(ChildMatchKey, Node<'a>)]| -> BTreeMap<PathStep, Element<'a>> {
        let named = list.iter().filter_map(|(child, node)| match (child, node) {
            (ChildMatchKey::Addressable(key), Node::Element(element)) => {
                Some((key.clone(), *element))
            }
            _ => None,
        });
        named.collect()
    };
    let (before, after) = (by_key(&old), by_key(&new));
    let mut replaced = Vec::new();
    let mut nested_changes = Vec::new();
    for (child, _) in &new {
        let ChildMatchKey::Addressable(key) = child else {
            continue;
        };
        let (Some(old_child), Some(new_child)) = (before.get(key), after.get(key)) else {
            continue;
        };
        match diff_elements(*old_child, *new_child, &format!("{path}{}", key.to_xpath())) {
            Some(changes) => nested_changes.push(changes),
            None => replaced.push(key.clone()),
        }
    }
    let is_kept = |child: &ChildMatchKey| match child {
        ChildMatchKey::Addressable(key) => after.contains_key(key) && !replaced.contains(key),
        ChildMatchKey::Unaddressable(_) => true,
    };
    diff_child_lists(&old, &new, path, &is_kept, &mut changes)?;
    for mut nested in nested_changes {
        changes.deletions.append(&mut nested.deletions);
        changes.non_deletions.append(&mut nested.non_deletions);
    }
    Some(changes)
}

fn subtrees_equal(left: Element<'_>, right: Element<'_>) -> bool {
    let mut pairs = vec![(left, right)];
    while let Some((left, right)) = pairs.pop() {
        if left.name() != right.name() || !left.attrs().eq(right.attrs()) {
            return false;
        }
        let mut right_nodes = right.child_nodes();
        for node in left.child_nodes() {
            match (node, right_nodes.next()) {
                (Node::Element(left), Some(Node::Element(right))) => pairs.push((left, right)),
                (Node::Comment(_, left), Some(Node::Comment(_, right))) if left == right => {}
                _ => return false,
            }
        }
        if right_nodes.next().is_some() {
            return false;
        }
    }
    true
}

type KeyedChildren<'a> = Vec<(ChildMatchKey, Node<'a>)>;

/// Returns the children of `from` and of `to`. Corresponding children get equal keys.
fn keyed_children<'a>(
    from: Element<'a>,
    to: Element<'a>,
) -> (KeyedChildren<'a>, KeyedChildren<'a>) {
    let mut counts: BTreeMap<PathStep, (usize, usize)> = BTreeMap::new();
    let mut names: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for child in from.children() {
        counts.entry(PathStep::from_element(child)).or_default().0 += 1;
        names.entry(child.name()).or_default().0 += 1;
    }
    for child in to.children() {
        counts.entry(PathStep::from_element(child)).or_default().1 += 1;
        names.entry(child.name()).or_default().1 += 1;
    }
    let is_unique = |count: Option<&(usize, usize)>| count.is_none_or(|(a, b)| *a <= 1 && *b <= 1);
    let classify = |node: Node<'a>| -> (ChildMatchKey, Node<'a>) {
        let child = match node {
            Node::Comment(_, text) => ChildMatchKey::Unaddressable(format!("<!--{text}-->")),
            Node::Element(element) => {
                let key = PathStep::from_element(element);
                // A path without an id means the first element of that name, so there must be only
                // one. With an id, no other element may have the same name and id. A quote or slash
                // in an id breaks the path.
                let is_addressable = match &key.id {
                    None => {
                        is_unique(names.get(element.name()))
                            && !only_some_children_have_id(from, to, element.name())
                    }
                    Some(id) => is_unique(counts.get(&key)) && !id.contains(['\'', '/']),
                };
                if is_addressable {
                    ChildMatchKey::Addressable(key)
                } else {
                    ChildMatchKey::Unaddressable(canonical::serialize(element))
                }
            }
        };
        (child, node)
    };
    (from.child_nodes().map(classify).collect(), to.child_nodes().map(classify).collect())
}

/// Returns `true` if, across both elements, some children called `name` have an id and some do not.
fn only_some_children_have_id(from: Element<'_>, to: Element<'_>, name: &str) -> bool {
    let mut siblings = from.children().chain(to.children()).filter(|child| child.name() == name);
    let first = siblings.next().map(|child| child.id().is_some());
    siblings.any(|child| Some(child.id().is_some()) != first)
}

/// Adds the deletions, creations and moves among one element's children to `changes`. Returns
/// `None` if they would affect an element that no path can name.
fn diff_child_lists<'a>(
    old: &KeyedChildren<'a>,
    new: &KeyedChildren<'a>,
    path: &str,
    is_kept: &dyn Fn(&ChildMatchKey) -> bool,
    changes: &mut ChangeSet<'a>,
) -> Option<()> {
    let unaddressable = |list: &KeyedChildren<'a>| -> Vec<ChildMatchKey> {
        let children = list.iter().map(|(child, _)| child);
        children.filter(|child| matches!(child, ChildMatchKey::Unaddressable(_))).cloned().collect()
    };
    let (before, after) = (unaddressable(old), unaddressable(new));
    let only_comments = old.iter().all(|(child, node)| {
        matches!(child, ChildMatchKey::Addressable(_)) || matches!(node, Node::Comment(..))
    });
    // First try to leave the comments and the unaddressable elements where they are. If that fails,
    // delete and recreate all comments. An unaddressable element cannot be deleted, so the diff
    // gives up if the old list has one.
    if before == after
        && let Some(mut planned) = plan_deletes_moves_and_creates(old, new, path, is_kept)
    {
        changes.deletions.append(&mut planned.deletions);
        changes.non_deletions.append(&mut planned.non_deletions);
        return Some(());
    }
    if !only_comments {
        return None;
    }
    let is_kept_and_addressable =
        |child: &ChildMatchKey| matches!(child, ChildMatchKey::Addressable(_)) && is_kept(child);
    let mut planned = plan_deletes_moves_and_creates(old, new, path, &is_kept_and_addressable)?;
    changes.deletions.append(&mut planned.deletions);
    changes.non_deletions.append(&mut planned.non_deletions);
    Some(())
}

/// Returns the deletions, moves and creations that turn the list `old` into `new`. An old child for
/// which `is_kept` is false is deleted. Returns `None` if an unaddressable child would have to
/// move.
fn plan_deletes_moves_and_creates<'a>(
    old: &KeyedChildren<'a>,
    new: &KeyedChildren<'a>,
    path: &str,
    is_kept: &dyn Fn(&ChildMatchKey) -> bool,
) -> Option<ChangeSet<'a>> {
    let mut changes = ChangeSet::default();
    let mut current: Vec<&ChildMatchKey> = Vec::new();
    for (child, _) in old {
        if is_kept(child) {
            current.push(child);
            continue;
        }
        changes.deletions.push(match child {
            ChildMatchKey::Addressable(key) => {
                Change::Delete { path: format!("{path}{}", key.to_xpath()), position: None }
            }
            ChildMatchKey::Unaddressable(_) => {
                Change::Delete { path: format!("{path}/comment"), position: Some(current.len()) }
            }
        });
    }
    let kept: std::collections::BTreeSet<&ChildMatchKey> = current.iter().copied().collect();
    for (position, (child, node)) in new.iter().enumerate() {
        if current.get(position) == Some(&child) {
            continue;
        }
        if kept.contains(child) && is_kept(child) {
            let ChildMatchKey::Addressable(key) = child else {
                return None;
            };
            let from = current.iter().skip(position).position(|other| *other == child)? + position;
            current.remove(from);
            let path = format!("{path}{}", key.to_xpath());
            changes.non_deletions.push(Change::Move { path, position });
        } else {
            changes.non_deletions.push(Change::Create {
                path: path.to_owned(),
                position,
                node: *node,
            });
        }
        current.insert(position, child);
    }
    Some(changes)
}
