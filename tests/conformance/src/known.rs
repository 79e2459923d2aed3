//! Known differences from Pacemaker. docs/explanation/scheduler.md gives the reason for each.
//!
//! A difference is classified by experiment. Each kind has an edit that removes its cause from the
//! CIB and nothing else. The difference is of that kind only if both schedulers agree after the
//! edit.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tierce_cib::xml::{Document, Element, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KnownDifference {
    /// Without a fence device, Pacemaker keeps a resource running after the loss of its ticket.
    TicketWithoutFencing,
    /// Given two orderings of the same pair, Pacemaker keeps only one, which may be the weaker.
    DuplicateOrdering,
    /// Pacemaker keeps an interleaved clone away from only one instance of an anti-colocated clone.
    InterleavedAntiColocation,
    /// A guest node in maintenance cannot be fenced after its host is lost. Pacemaker then stops
    /// the fence devices permanently.
    GuestInMaintenance,
}

impl KnownDifference {
    pub(crate) const ALL: [Self; 4] = [
        Self::TicketWithoutFencing,
        Self::DuplicateOrdering,
        Self::InterleavedAntiColocation,
        Self::GuestInMaintenance,
    ];

    /// Must match the name in docs/explanation/scheduler.md.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::TicketWithoutFencing => "ticket without fencing",
            Self::DuplicateOrdering => "ordered twice",
            Self::InterleavedAntiColocation => "interleaved apart",
            Self::GuestInMaintenance => "guest in maintenance",
        }
    }

    /// Returns the edited CIB, or `None` if the CIB does not contain the cause.
    pub(crate) fn remove_cause_from_cib(self, text: &str) -> Result<Option<String>> {
        let mut document = Document::parse(text.to_owned())?;
        let changed = match self {
            Self::TicketWithoutFencing => remove_tickets_if_unfenceable(&mut document),
            Self::DuplicateOrdering => {
                remove_selected_elements(&mut document, find_duplicate_orders)
            }
            Self::InterleavedAntiColocation => {
                remove_selected_elements(&mut document, find_anti_colocated_interleaves)
            }
            Self::GuestInMaintenance => {
                remove_selected_elements(&mut document, find_guest_maintenance_nvpairs)
            }
        };
        Ok(changed.then(|| document.to_xml()))
    }
}

fn remove_selected_elements(document: &mut Document, select: fn(&Document) -> Vec<NodeId>) -> bool {
    let selected = select(document);
    for id in &selected {
        document.remove(*id);
    }
    !selected.is_empty()
}

/// Removes all ticket constraints if fencing is enabled but there is neither a fence device nor a
/// watchdog. Returns `true` if the CIB changed.
fn remove_tickets_if_unfenceable(document: &mut Document) -> bool {
    let option = |name: &str| {
        let pairs = document.root().descendants().filter(|e| e.name() == "nvpair");
        pairs.filter(|e| e.attr("name") == Some(name)).find_map(|e| e.attr("value"))
    };
    let devices = document.root().descendants().any(|e| e.attr("class") == Some("stonith"));
    if option("stonith-enabled") == Some("false") || option("have-watchdog").is_some() || devices {
        return false;
    }
    remove_selected_elements(document, |document| {
        elements_named(document, "rsc_ticket").map(Element::node_id).collect()
    })
}

fn elements_named<'d>(
    document: &'d Document,
    name: &'static str,
) -> impl Iterator<Item = Element<'d>> {
    document.root().descendants().filter(move |e| e.name() == name)
}

/// Returns each `rsc_order` whose two resources are already ordered by an earlier constraint, or by
/// a constraint with resource sets. Constraints with sets are never returned, because they may
/// order other resources too.
fn find_duplicate_orders(document: &Document) -> Vec<NodeId> {
    let members = |order: Element<'_>| -> BTreeSet<String> {
        let references = order.descendants().filter(|e| e.name() == "resource_ref");
        references.filter_map(|e| e.id().map(str::to_owned)).collect()
    };
    let sets: Vec<BTreeSet<String>> = elements_named(document, "rsc_order").map(members).collect();
    let mut seen: BTreeMap<(String, String), usize> = BTreeMap::new();
    let mut duplicates = Vec::new();
    for e in elements_named(document, "rsc_order") {
        let (Some(first), Some(then)) = (e.attr("first"), e.attr("then")) else { continue };
        let in_a_set = sets.iter().any(|set| set.contains(first) && set.contains(then));
        let mut pair = [first.to_owned(), then.to_owned()];
        pair.sort();
        let [a, b] = pair;
        let count = seen.entry((a, b)).or_default();
        *count += 1;
        if *count > 1 || in_a_set {
            duplicates.push(e.node_id());
        }
    }
    duplicates
}

/// Returns the `interleave` nvpairs of clones that have a `-INFINITY` colocation with another
/// clone.
fn find_anti_colocated_interleaves(document: &Document) -> Vec<NodeId> {
    let clones: BTreeSet<&str> =
        elements_named(document, "clone").filter_map(Element::id).collect();
    let apart: BTreeSet<&str> = elements_named(document, "rsc_colocation")
        .filter(|c| c.attr("score") == Some("-INFINITY"))
        .filter(|c| c.attr("with-rsc").is_some_and(|primary| clones.contains(primary)))
        .filter_map(|c| c.attr("rsc"))
        .collect();
    elements_named(document, "clone")
        .filter(|c| c.id().is_some_and(|id| apart.contains(id)))
        .flat_map(Element::descendants)
        .filter(|e| e.attr("name") == Some("interleave"))
        .map(Element::node_id)
        .collect()
}

/// Returns the `maintenance` and `is-managed` nvpairs of guest nodes and of their VM resources.
/// Returns nothing if the CIB has no fence device.
fn find_guest_maintenance_nvpairs(document: &Document) -> Vec<NodeId> {
    if !document.root().descendants().any(|e| e.attr("class") == Some("stonith")) {
        return Vec::new();
    }
    let pairs = || elements_named(document, "nvpair");
    let guests = pairs().filter(|e| e.attr("name") == Some("remote-node"));
    let guests: BTreeSet<&str> = guests.filter_map(|e| e.attr("value")).collect();
    let nodes = elements_named(document, "node").chain(elements_named(document, "node_state"));
    let nodes = nodes.filter(|node| node.attr("uname").is_some_and(|name| guests.contains(name)));
    let is_guest = |e: &Element<'_>| e.descendants().any(|p| p.attr("name") == Some("remote-node"));
    nodes
        .chain(elements_named(document, "primitive").filter(is_guest))
        .flat_map(Element::descendants)
        .filter(|e| matches!(e.attr("name"), Some("maintenance" | "is-managed")))
        .map(Element::node_id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_cib(resources: &str, constraints: &str) -> String {
        format!(
            "<cib><configuration><resources>{resources}</resources><constraints>{constraints}</\
             constraints></configuration></cib>"
        )
    }

    #[test]
    fn remove_cause_leaves_unrelated_elements_untouched() {
        let device = r#"<primitive id="f" class="stonith" type="x"/>"#;
        let ticket = r#"<rsc_ticket id="t" rsc="a" ticket="T"/>"#;
        let without = |kind: KnownDifference, text: &str| kind.remove_cause_from_cib(text).unwrap();
        let changed =
            without(KnownDifference::TicketWithoutFencing, &build_cib("", ticket)).unwrap();
        assert!(!changed.contains("rsc_ticket"), "{changed}");
        assert_eq!(
            without(KnownDifference::TicketWithoutFencing, &build_cib(device, ticket)),
            None
        );
        assert_eq!(without(KnownDifference::TicketWithoutFencing, &build_cib("", "")), None);

        let order =
            |id: &str, then: &str| format!(r#"<rsc_order id="{id}" first="a" then="{then}"/>"#);
        let twice = order("one", "b") + &order("two", "b");
        let changed = without(KnownDifference::DuplicateOrdering, &build_cib("", &twice)).unwrap();
        assert!(changed.contains("one") && !changed.contains("two"), "{changed}");
        let set = r#"<rsc_order id="two"><resource_set id="s"><resource_ref id="a"/>
            <resource_ref id="b"/></resource_set></rsc_order>"#;
        let changed =
            without(KnownDifference::DuplicateOrdering, &build_cib("", &(order("one", "b") + set)))
                .unwrap();
        assert!(!changed.contains("one") && changed.contains("two"), "{changed}");
        assert_eq!(
            without(KnownDifference::DuplicateOrdering, &build_cib("", &(order("one", "c") + set))),
            None
        );
        let clone = |id: &str| {
            format!(
                r#"<clone id="{id}"><meta_attributes id="{id}-m">
                   <nvpair id="{id}-i" name="interleave" value="true"/></meta_attributes></clone>"#
            )
        };
        let both = clone("k") + &clone("l");
        let apart = r#"<rsc_colocation id="c" rsc="k" with-rsc="l" score="-INFINITY"/>"#;
        let changed =
            without(KnownDifference::InterleavedAntiColocation, &build_cib(&both, apart)).unwrap();
        assert!(!changed.contains("k-i") && changed.contains("l-i"), "{changed}");
        let together = apart.replace("-INF", "INF");
        assert_eq!(
            without(KnownDifference::InterleavedAntiColocation, &build_cib(&both, &together)),
            None
        );

        let once = order("one", "b") + &order("two", "c");
        assert_eq!(without(KnownDifference::DuplicateOrdering, &build_cib("", &once)), None);
    }
}
