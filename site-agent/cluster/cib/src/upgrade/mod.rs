//! Translates configurations of schemas before 3.0 to schema 3.
//!
//! Schema 2.0 changed the syntax of access rights, and 3.0 renamed or moved many settings.
//! Pacemaker translates both when it reads a file, and so do we. The result is the same, down to
//! the ids of new elements, so either tool can upgrade a file. `tests/oracle/upgrade.rs` compares
//! it with `cibadmin --upgrade`.
//!
//! A configuration that schema 3.0 already accepts keeps its content, because it has the same
//! meaning there.

mod acls;
mod operations;
mod references;
mod schema_v4;
mod settings;

pub use schema_v4::upgrade_to_v4;

use crate::schema::{Problem, SchemaVersion, Severity};
use crate::xml::{Document, Element, NodeId};

#[derive(Clone, Debug)]
pub struct UpgradedCib {
    /// After `upgrade`, the document declares the oldest 3.x schema that accepts it.
    pub doc: Document,
    /// Warnings about settings that the translation has dropped.
    pub warnings: Vec<Problem>,
}

/// Translates a configuration older than 3.0 to schema 3.
///
/// # Errors
///
/// Fails if no 3.x schema accepts the result. The error holds the validation problems of the
/// attempt that had the fewest.
pub fn upgrade(doc: &Document) -> Result<UpgradedCib, Vec<Problem>> {
    let acls_only = UpgradedCib { doc: acls::translate_acls(doc), warnings: Vec::new() };
    let renamed = settings::translate_settings(&acls_only.doc);
    let mut candidates = [acls_only, renamed];
    let mut fewest_problems: Option<Vec<Problem>> = None;
    // Try every 3.x schema, because a hand-edited file may use newer features than it declares.
    for schema in SchemaVersion::all_v3() {
        for index in 0..candidates.len() {
            let doc = &mut candidates[index].doc;
            let root = doc.root().node_id();
            doc.set_attr(root, "validate-with", &schema.to_string());
            let problems = schema.validate(doc);
            if problems.is_empty() {
                let [acls_only, renamed] = candidates;
                return Ok(if index == 0 { acls_only } else { renamed });
            }
            if fewest_problems
                .as_ref()
                .is_none_or(|fewest_problems| problems.len() < fewest_problems.len())
            {
                fewest_problems = Some(problems);
            }
        }
    }
    Err(fewest_problems.unwrap_or_default())
}

fn dropped_setting_warning(element: Element<'_>, message: String, hint: &str) -> Problem {
    Problem { severity: Severity::Warning, ..Problem::new(element, message, hint) }
}

fn configuration_section(doc: &Document) -> Option<Element<'_>> {
    doc.root().child("configuration")
}

fn has_rule(set: Element<'_>) -> bool {
    set.child("rule").is_some()
}

fn add_nvpair(doc: &mut Document, set: NodeId, id: &str, name: &str, value: &str) {
    let pair = doc.append_element(set, "nvpair");
    for (attribute, value) in [("id", id), ("name", name), ("value", value)] {
        doc.set_attr(pair, attribute, value);
    }
}

/// Removes each of `sets` that has no child elements. A set with an `id-ref` is kept, because its
/// content is in the set that it refers to.
fn remove_empty_sets(doc: &mut Document, sets: &[NodeId]) {
    for set in sets {
        let element = doc.element(*set);
        let is_empty = element.attr("id-ref").is_none() && element.children().next().is_none();
        if is_empty && element.parent().is_some() {
            doc.remove(*set);
        }
    }
}

#[cfg(test)]
mod tests;
