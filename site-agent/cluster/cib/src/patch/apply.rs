//! Applies a patch, and verifies the versions and the digest that it carries.

use super::PathStep;
use crate::canonical;
use crate::version::{InvalidVersion, Version};
use crate::xml::{Document, Element, Node, NodeId, is_valid_name};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("a patch of format {0} is not supported: make one of format 2 (crm_diff since 2.1)")]
    UnsupportedFormat(String),
    #[error("the patch begins at version {expected}, the CIB has {found}: get the whole CIB")]
    SourceVersionMismatch { expected: Version, found: Version },
    #[error(transparent)]
    MissingVersion(#[from] InvalidVersion),
    #[error("line {line}: {reason}: the patch is truncated or was edited")]
    Malformed {
        /// Line of the change in the patch.
        line: u32,
        reason: String,
    },
    #[error("line {line}: {path} is not in the CIB: the patch is for another CIB")]
    PathNotFound {
        /// Line of the change in the patch.
        line: u32,
        path: String,
    },
    #[error("the result has version {found}, the patch ends at {expected}: get the whole CIB")]
    TargetVersionMismatch { expected: Version, found: Version },
    #[error("the result has digest {found}, the patch says {expected}: get the whole CIB")]
    DigestMismatch { expected: String, found: String },
}

/// Returns a patched copy of `doc`.
///
/// # Errors
///
/// Fails if the patch is malformed or not in format 2, if a path is not in the CIB, if a version is
/// missing, or if a version or the digest does not match.
pub fn apply(doc: &Document, patch: &Document) -> Result<Document, ApplyError> {
    let root = patch.root();
    match (root.name(), root.attr("format")) {
        ("diff", Some("2")) => {}
        ("diff", format) => {
            return Err(ApplyError::UnsupportedFormat(format.unwrap_or("1").to_owned()));
        }
        (name, _) => return Err(malformed_patch_error(root, format!("<{name}> is not a patch"))),
    }
    let version = root.child("version");
    if let Some(source) = version.and_then(|version| version.child("source")) {
        let (expected, found) =
            (Version::from_element(source)?, Version::from_element(doc.root())?);
        if expected != found {
            return Err(ApplyError::SourceVersionMismatch { expected, found });
        }
    }
    let mut result = doc.clone();
    apply_changes(&mut result, root)?;
    if let Some(target) = version.and_then(|version| version.child("target")) {
        let (expected, found) =
            (Version::from_element(target)?, Version::from_element(result.root())?);
        if expected != found {
            return Err(ApplyError::TargetVersionMismatch { expected, found });
        }
    }
    if let Some(expected) = root.attr("digest") {
        let found = canonical::patch_digest(result.root());
        if expected != found {
            return Err(ApplyError::DigestMismatch { expected: expected.to_owned(), found });
        }
    }
    Ok(result)
}

fn malformed_patch_error(change: Element<'_>, reason: impl Into<String>) -> ApplyError {
    ApplyError::Malformed { line: change.line(), reason: reason.into() }
}

/// A change that is deferred until all deletions and modifications are done.
enum DeferredInsertion<'p> {
    Create { parent: NodeId, node: Node<'p> },
    Move { parent: NodeId, node: NodeId },
}

fn apply_changes(doc: &mut Document, patch: Element<'_>) -> Result<(), ApplyError> {
    let mut insertions = Vec::new();
    for change in patch.children_named("change") {
        let path = change
            .attr("path")
            .ok_or_else(|| malformed_patch_error(change, "a change without path"))?;
        let position = match change.attr("position") {
            None => None,
            Some(text) => {
                let number = text.parse::<usize>();
                Some(number.map_err(|_| {
                    malformed_patch_error(change, format!("invalid position {text:?}"))
                })?)
            }
        };
        let operation = change.attr("operation").unwrap_or("");
        // In a deletion, `position` selects the comment to delete, because comments have no id. In
        // a creation or a move it is the destination, so it must not affect the path lookup.
        let comment_position = position.filter(|_| operation == "delete");
        let target = match resolve_path(doc, path, comment_position) {
            Some(target) => target,
            // As in Pacemaker, deleting a missing element is not an error.
            None if operation == "delete" && path.starts_with('/') => continue,
            None => {
                let (line, path) = (change.line(), path.to_owned());
                return Err(ApplyError::PathNotFound { line, path });
            }
        };
        match operation {
            "delete" => {
                if target == doc.root().node_id() {
                    return Err(malformed_patch_error(change, "it deletes the root"));
                }
                doc.remove(target);
            }
            "modify" => modify_attributes(doc, target, change)?,
            "create" => {
                let node = change.child_nodes().next();
                let node =
                    node.ok_or_else(|| malformed_patch_error(change, "nothing to create"))?;
                insertions.push((
                    position.unwrap_or(usize::MAX),
                    DeferredInsertion::Create { parent: target, node },
                ));
            }
            "move" => {
                let parent = parent_of(doc, target)
                    .ok_or_else(|| malformed_patch_error(change, "it moves the root"))?;
                let position = position
                    .ok_or_else(|| malformed_patch_error(change, "a move without position"))?;
                insertions.push((position, DeferredInsertion::Move { parent, node: target }));
            }
            other => {
                return Err(malformed_patch_error(change, format!("unknown operation {other:?}")));
            }
        }
    }
    // Take out all moved elements before inserting any, because positions refer to the result.
    for (_, insertion) in &insertions {
        if let DeferredInsertion::Move { node, .. } = insertion {
            doc.remove(*node);
        }
    }
    insertions.sort_by_key(|(position, _)| *position);
    for (position, insertion) in insertions {
        insert_at_position(doc, position, &insertion);
    }
    Ok(())
}

fn insert_at_position(doc: &mut Document, position: usize, insertion: &DeferredInsertion<'_>) {
    let node_at_position = |doc: &Document, parent: NodeId| {
        doc.element(parent).child_nodes().map(Node::node_id).nth(position)
    };
    match insertion {
        DeferredInsertion::Create { parent, node: Node::Element(element) } => {
            let before = node_at_position(doc, *parent);
            doc.insert_copy(*parent, before, *element);
        }
        DeferredInsertion::Create { parent, node: Node::Comment(_, text) } => {
            let before = node_at_position(doc, *parent);
            doc.insert_comment(*parent, before, text);
        }
        DeferredInsertion::Move { parent, node } => {
            let before = node_at_position(doc, *parent);
            doc.move_node(*node, *parent, before);
        }
    }
}

fn parent_of(doc: &Document, node: NodeId) -> Option<NodeId> {
    doc.element(node).parent().map(Element::node_id)
}

/// Uses the change's `change-result` child if present, which also determines the order of the
/// attributes. Otherwise applies `change-list`.
fn modify_attributes(
    doc: &mut Document,
    id: NodeId,
    change: Element<'_>,
) -> Result<(), ApplyError> {
    if let Some(result) = change.child("change-result").and_then(|result| result.children().next())
    {
        let old: Vec<String> = doc.element(id).attrs().map(|(name, _)| name.to_owned()).collect();
        if result.attrs().map(|(name, _)| name).eq(old.iter().map(String::as_str)) {
            result.attrs().for_each(|(name, value)| doc.set_attr(id, name, value));
            return Ok(());
        }
        for name in old {
            doc.remove_attr(id, &name);
        }
        result.attrs().for_each(|(name, value)| doc.set_attr(id, name, value));
        return Ok(());
    }
    let list = change
        .child("change-list")
        .ok_or_else(|| malformed_patch_error(change, "a modification without change-list"))?;
    for attr in list.children_named("change-attr") {
        let name = attr.attr("name").filter(|name| is_valid_name(name));
        let name =
            name.ok_or_else(|| malformed_patch_error(attr, "a change-attr without a name"))?;
        match (attr.attr("operation"), attr.attr("value")) {
            (Some("set"), Some(value)) => doc.set_attr(id, name, value),
            (Some("unset"), _) => {
                doc.remove_attr(id, name);
            }
            _ => {
                return Err(malformed_patch_error(
                    attr,
                    "a change-attr that neither sets nor unsets",
                ));
            }
        }
    }
    Ok(())
}

/// A path that ends in `/comment` selects the comment at `position`.
fn resolve_path(doc: &Document, path: &str, position: Option<usize>) -> Option<NodeId> {
    let mut steps = parse_path(path)?;
    let last = steps.last()?;
    let is_comment = last.name == "comment" && last.id.is_none() && position.is_some();
    if is_comment {
        steps.pop();
    }
    let mut current = doc.root();
    let (first, rest) = steps.split_first()?;
    if !first.matches(current) {
        return None;
    }
    for step in rest {
        current = current.children().find(|child| step.matches(*child))?;
    }
    if !is_comment {
        return Some(current.node_id());
    }
    let node = current.child_nodes().nth(position?)?;
    matches!(node, Node::Comment(..)).then(|| node.node_id())
}

/// Accepts paths such as `/cib/configuration/resources/primitive[@id='a']`.
fn parse_path(path: &str) -> Option<Vec<PathStep>> {
    let mut steps = Vec::new();
    let mut rest = path;
    while let Some(step) = rest.strip_prefix('/') {
        let end = step.find(['/', '[']).unwrap_or(step.len());
        let name = step[..end].to_owned();
        rest = &step[end..];
        let mut id = None;
        if let Some(quoted) = rest.strip_prefix("[@id='") {
            let end = quoted.find("']")?;
            id = Some(quoted[..end].to_owned());
            rest = &quoted[end + "']".len()..];
        }
        steps.push(PathStep { name, id });
    }
    rest.is_empty().then_some(steps)
}
