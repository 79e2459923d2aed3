//! Minimizes a CIB by greedily removing elements while a disagreement persists.

use std::collections::BTreeSet;

use anyhow::Result;
use tierce_cib::xml::{Document, Element, NodeId};

/// Limits how long shrinking takes, because each attempted removal runs both schedulers.
const MAX_REMOVAL_ATTEMPTS: usize = 600;

/// Returns the smallest CIB found that satisfies `reproduces`. `text` itself must satisfy it.
pub(crate) fn shrink_cib(
    text: &str,
    mut reproduces: impl FnMut(&str) -> Result<bool>,
) -> Result<String> {
    let mut best = text.to_owned();
    let mut attempts = 0;
    loop {
        let mut has_shrunk = false;
        let document = Document::parse(best.clone())?;
        let mut removed: BTreeSet<NodeId> = BTreeSet::new();
        let mut current = document.clone();
        for id in removal_candidates(&document) {
            // Skip descendants of elements that were already removed.
            let is_removed = |e: Element<'_>| {
                std::iter::successors(Some(e), |e| e.parent())
                    .any(|e| removed.contains(&e.node_id()))
            };
            if is_removed(document.element(id)) {
                continue;
            }
            let mut candidate = current.clone();
            candidate.remove(id);
            remove_dangling_references(&mut candidate);
            attempts += 1;
            if attempts > MAX_REMOVAL_ATTEMPTS {
                return Ok(current.to_xml());
            }
            if reproduces(&candidate.to_xml())? {
                current = candidate;
                removed.insert(id);
                has_shrunk = true;
            }
        }
        best = current.to_xml();
        if !has_shrunk {
            return Ok(best);
        }
    }
}

/// Sorted by depth, so that large subtrees are tried first.
fn removal_candidates(document: &Document) -> Vec<NodeId> {
    let required =
        ["cib", "configuration", "status", "crm_config", "nodes", "resources", "constraints"];
    let depth = |e: Element<'_>| std::iter::successors(e.parent(), |e| e.parent()).count();
    let mut candidates: Vec<_> = document
        .root()
        .descendants()
        .filter(|e| !required.contains(&e.name()))
        .map(|e| (depth(e), e.node_id()))
        .collect();
    candidates.sort_unstable();
    candidates.into_iter().map(|(_, id)| id).collect()
}

/// Removes elements that refer to a deleted resource, repeating until none is left.
fn remove_dangling_references(document: &mut Document) {
    let existing: BTreeSet<String> = document
        .root()
        .descendants()
        .filter(|e| ["primitive", "group", "clone", "template", "tag"].contains(&e.name()))
        .filter_map(|e| e.id().map(str::to_owned))
        .collect();
    let dangles = |e: &Element<'_>| {
        let referenced = match e.name() {
            "rsc_location" | "rsc_ticket" => vec![e.attr("rsc")],
            "rsc_colocation" => vec![e.attr("rsc"), e.attr("with-rsc")],
            "rsc_order" => vec![e.attr("first"), e.attr("then")],
            "resource_ref" | "obj_ref" => vec![e.id()],
            // The history of a removed resource must go too, or the scheduler would treat the
            // resource as an orphan and plan differently.
            "lrm_resource" => vec![e.id().and_then(|id| id.split(':').next())],
            // An empty clone or group is invalid.
            "clone" | "group" => {
                let inner = ["primitive", "group"];
                return !e.children().any(|c| inner.contains(&c.name()));
            }
            _ => return false,
        };
        referenced.into_iter().flatten().any(|n| !existing.contains(n))
    };
    let dangling: Vec<NodeId> =
        document.root().descendants().filter(dangles).map(Element::node_id).collect();
    if !dangling.is_empty() {
        for id in dangling {
            document.remove(id);
        }
        remove_dangling_references(document);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrink_removes_irrelevant_resources_and_their_constraints() {
        let text = concat!(
            r#"<cib><configuration><resources><primitive id="a"><operations><op id="m"/>"#,
            r#"</operations></primitive><primitive id="b"/><primitive id="c"/></resources>"#,
            r#"<constraints><rsc_order id="o" first="b" then="c"/></constraints></configuration>"#,
            "<status/></cib>",
        );
        let small = shrink_cib(text, |t| Ok(t.contains(r#"<primitive id="a""#))).unwrap();
        assert_eq!(
            small,
            concat!(
                r#"<cib><configuration><resources><primitive id="a"></primitive></resources>"#,
                "<constraints></constraints></configuration><status/></cib>",
            )
        );
    }
}
