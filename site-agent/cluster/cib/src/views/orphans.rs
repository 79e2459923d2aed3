//! What the status remembers of an *orphan*, a resource that was deleted from the configuration.
//!
//! The deletion also removes the resource's ticket constraints, but a release must still wait for
//! its stop. So its `lrm_resource` elements keep its tickets and its stop timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use super::teardown::{TIMEOUT_NODE_ATTRIBUTE_PREFIX, configured_stop_timeouts};
use super::ticket_deps::ticket_dependencies;
use crate::xml::{Document, Element, NodeId};

/// Ticket names, separated by spaces.
const TICKETS_ATTRIBUTE: &str = "tierce-tickets";
/// Milliseconds.
const STOP_TIMEOUT_ATTRIBUTE: &str = "tierce-stop-timeout";

/// `history` is an `lrm_resource` element.
pub fn ran_under_ticket(history: Element<'_>, ticket: &str) -> bool {
    history.attr(TICKETS_ATTRIBUTE).is_some_and(|list| list.split(' ').any(|name| name == ticket))
}

/// True for the `lrm_resource` element of an orphan that ran under any ticket.
pub fn is_ticket_orphan(history: Element<'_>) -> bool {
    history.attr(TICKETS_ATTRIBUTE).is_some()
}

/// `history` is an `lrm_resource` element. Returns `None` if the resource had the default timeout.
pub fn former_stop_timeout_ms(history: Element<'_>) -> Option<u64> {
    history.attr(STOP_TIMEOUT_ATTRIBUTE)?.parse().ok()
}

/// Annotates the history of each resource that needs a ticket in `old` and is missing from `new`.
/// Removes the annotations of a resource that is configured again.
pub fn annotate_orphans(old: &Document, new: &mut Document) {
    let (before, after) = (ticket_dependencies(old), ticket_dependencies(new));
    if before.keys().eq(after.keys()) {
        return;
    }
    let timeouts = configured_stop_timeouts(old);
    let (mut configured, mut deleted) = (Vec::new(), Vec::new());
    for node in new.root().child("status").into_iter().flat_map(Element::children) {
        for history in node.descendants().filter(|e| e.name() == "lrm_resource") {
            let Some(id) = history.id().and_then(|id| id.split(':').next()) else { continue };
            if after.contains_key(id) {
                configured.push(history.node_id());
            } else if let Some(needs) = before.get(id)
                && !needs.loss_effect_by_ticket.is_empty()
            {
                let tickets: Vec<&str> = needs.loss_effect_by_ticket.keys().copied().collect();
                let timeout = timeouts.get(id).copied().or_else(|| unit_stop_timeout(node, id));
                deleted.push((history.node_id(), tickets.join(" "), timeout));
            }
        }
    }
    for history in configured {
        new.remove_attr(history, TICKETS_ATTRIBUTE);
        new.remove_attr(history, STOP_TIMEOUT_ATTRIBUTE);
    }
    for (history, tickets, timeout) in deleted {
        annotate_orphan(new, history, &tickets, timeout);
    }
}

/// `history` is an `lrm_resource` element. Spaces separate the names in `tickets`.
pub fn annotate_orphan(
    doc: &mut Document,
    history: NodeId,
    tickets: &str,
    stop_timeout: Option<Duration>,
) {
    doc.set_attr(history, TICKETS_ATTRIBUTE, tickets);
    if let Some(timeout) = stop_timeout {
        doc.set_attr(history, STOP_TIMEOUT_ATTRIBUTE, &timeout.as_millis().to_string());
    }
}

pub fn configured_primitive_ids(doc: &Document) -> BTreeSet<&str> {
    let resources = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let elements = resources.into_iter().flat_map(Element::descendants);
    elements.filter(|e| e.name() == "primitive").filter_map(Element::id).collect()
}

fn unit_stop_timeout(node_state: Element<'_>, id: &str) -> Option<Duration> {
    let name = format!("{TIMEOUT_NODE_ATTRIBUTE_PREFIX}stop-{id}");
    let pair = node_state.descendants().find(|e| e.attr("name") == Some(name.as_str()))?;
    pair.attr("value")?.parse().ok().map(Duration::from_millis)
}
