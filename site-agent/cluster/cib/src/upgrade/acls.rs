//! Translates access rights from schema 1 to schema 2.

use super::configuration_section;
use crate::xml::{Document, Element, NodeId};

/// Schema 1 has one element name for each kind of permission.
const LEGACY_PERMISSION_ELEMENTS: [&str; 3] = ["read", "write", "deny"];

/// A user with direct permissions gets a generated role, `auto-<id>`, that holds them.
pub(super) fn translate_acls(old: &Document) -> Document {
    let mut doc = old.clone();
    let Some(acls) = configuration_section(old).and_then(|c| c.child("acls")) else { return doc };
    let parent = acls.node_id();
    for user in acls.children_named("acl_user") {
        let before = Some(user.node_id());
        let target = insert_renamed_copy(&mut doc, parent, before, user, "acl_target");
        for role in user.children_named("role_ref") {
            insert_renamed_copy(&mut doc, target, None, role, "role");
        }
        if legacy_permissions(user).next().is_some() {
            let name = format!("auto-{}", user.id().unwrap_or_default());
            let role = doc.append_element(target, "role");
            doc.set_attr(role, "id", &name);
            let role = doc.insert_element(parent, before, "acl_role");
            doc.set_attr(role, "id", &name);
            for legacy in legacy_permissions(user) {
                add_translated_permission(&mut doc, role, None, legacy);
            }
        }
        doc.remove(user.node_id());
    }
    for role in acls.children_named("acl_role") {
        for legacy in legacy_permissions(role) {
            add_translated_permission(&mut doc, role.node_id(), Some(legacy.node_id()), legacy);
            doc.remove(legacy.node_id());
        }
    }
    doc
}

fn legacy_permissions(parent: Element<'_>) -> impl Iterator<Item = Element<'_>> {
    parent.children().filter(|legacy| LEGACY_PERMISSION_ELEMENTS.contains(&legacy.name()))
}

/// Copies only the attributes, not the children.
fn insert_renamed_copy(
    doc: &mut Document,
    parent: NodeId,
    before: Option<NodeId>,
    element: Element<'_>,
    name: &str,
) -> NodeId {
    let copy = doc.insert_element(parent, before, name);
    for (name, value) in element.attrs() {
        doc.set_attr(copy, name, value);
    }
    copy
}

fn add_translated_permission(
    doc: &mut Document,
    role: NodeId,
    before: Option<NodeId>,
    legacy: Element<'_>,
) {
    let permission = doc.insert_element(role, before, "acl_permission");
    let mut set = |name: &str, value: Option<&str>| {
        if let Some(value) = value {
            doc.set_attr(permission, name, value);
        }
    };
    set("id", legacy.id());
    set("kind", Some(legacy.name()));
    let attribute = legacy.attr("attribute");
    if let Some(reference) = legacy.attr("ref") {
        set("reference", Some(reference));
    } else if let Some(tag) = legacy.attr("tag") {
        set("object-type", Some(tag));
        set("attribute", attribute);
    } else {
        let path = legacy.attr("xpath").unwrap_or_default();
        let path = attribute.map_or_else(|| path.to_owned(), |name| format!("{path}[@{name}]"));
        set("xpath", Some(&path));
    }
}
