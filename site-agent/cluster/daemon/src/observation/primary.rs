//! Finds the `ocf:tierce:primary` resources in a site's CIB.

use std::collections::BTreeMap;

use tierce_cib::xml::{Document, Element};

/// The agent's provider is `tierce`.
pub const AGENT_TYPE: &str = "primary";

/// The node attribute with the score of a node's copy.
pub fn copy_score_attribute(ticket: &str) -> String {
    format!("tierce-copy-{}", ticket.replace('/', "."))
}

pub fn count_by_ticket(doc: &Document) -> BTreeMap<String, usize> {
    let elements = doc.root().child("configuration").into_iter().flat_map(Element::descendants);
    let mut counts = BTreeMap::new();
    for rsc in elements
        .filter(|e| (e.attr("provider"), e.attr("type")) == (Some("tierce"), Some(AGENT_TYPE)))
    {
        let pair = rsc.descendants().find(|pair| pair.attr("name") == Some("ticket"));
        let ticket = pair.and_then(|pair| pair.attr("value")).unwrap_or_default();
        *counts.entry(ticket.to_owned()).or_default() += 1;
    }
    counts
}
