//! Finds the `ocf:tierce:primary` resources in a site's CIB.

use std::collections::BTreeMap;

use tierce_cib::xml::{Document, Element};

/// The `type` attribute of an `ocf:tierce:primary` resource in the CIB.
pub const PRIMARY_AGENT_TYPE: &str = "primary";

/// Returns the name of the node attribute that scores the node's copy of the ticket's data as a
/// candidate for primary.
pub fn data_copy_score_attribute(ticket: &str) -> String {
    format!("tierce-copy-{}", ticket.replace('/', "."))
}

pub fn count_primary_resources_by_ticket(doc: &Document) -> BTreeMap<String, usize> {
    let elements = doc.root().child("configuration").into_iter().flat_map(Element::descendants);
    let mut counts = BTreeMap::new();
    for rsc in elements.filter(|e| {
        (e.attr("provider"), e.attr("type")) == (Some("tierce"), Some(PRIMARY_AGENT_TYPE))
    }) {
        let pair = rsc.descendants().find(|pair| pair.attr("name") == Some("ticket"));
        let ticket = pair.and_then(|pair| pair.attr("value")).unwrap_or_default();
        *counts.entry(ticket.to_owned()).or_default() += 1;
    }
    counts
}
