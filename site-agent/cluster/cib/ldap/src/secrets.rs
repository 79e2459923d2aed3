//! Redacts secrets before a CIB is exported to LDAP, and restores them from the site's CIB on
//! import.

use std::collections::BTreeMap;

use tierce_cib::xml::{Document, Element, Node};

/// A marker attribute that lists the names of an element's redacted attributes. No schema allows
/// the marker, so a site refuses a CIB whose secrets were not restored.
pub const REDACTION_MARKER_ATTR: &str = "tierce-withheld";

pub type SecretNamePredicate = fn(&str) -> bool;

/// Detects credentials, URLs that could carry a token, secret options and private keys.
fn contains_secret(text: &str, is_secret: SecretNamePredicate) -> bool {
    let word_has_secret = |word: &str| match word.split_once("://") {
        Some((scheme, rest)) => {
            let is_http = scheme.to_ascii_lowercase().contains("http");
            rest.contains(['@', '?', '#']) || is_http && rest.trim_end_matches('/').contains('/')
        }
        None => {
            word.rsplit_once('@').is_some_and(|(user, _)| user.contains([':', '/']))
                || word.starts_with('-') && is_secret(word.split('=').next().unwrap_or(word))
        }
    };
    let ends_with_key = |before: &str| {
        let mut words = before.rsplit(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
        words.find(|word| !word.is_empty()).is_some_and(is_secret)
    };
    text.split_whitespace().any(word_has_secret)
        || text.rsplit(['=', ':']).skip(1).any(ends_with_key)
        || text.contains("PRIVATE KEY")
}

fn id_or_element_name(element: Element<'_>) -> String {
    element.id().unwrap_or(element.name()).to_owned()
}

/// Blanks each value and removes each comment that looks like a secret. Returns labels for the
/// affected elements.
pub fn redact(doc: &mut Document, is_secret: SecretNamePredicate) -> Vec<String> {
    // Comments outside the root element cannot be edited, so all of them are dropped.
    if let Ok(inner) = Document::parse(doc.root().to_xml() + "\n") {
        *doc = inner;
    }
    let (source, mut redacted) = (doc.clone(), Vec::new());
    for element in [source.root()].into_iter().chain(source.root().descendants()) {
        let setting = element.attr("name").unwrap_or_default();
        let needs_redaction = |(name, value): &(&str, &str)| match *name {
            // Never redact the map of hosts to fence plugs, so that its changes stay visible. An
            // entry such as `auth-1:3` would be mistaken for a secret.
            "value" if setting == "pcmk_host_map" => false,
            "value" => !value.is_empty() && is_secret(setting) || contains_secret(value, is_secret),
            "description" | "options" | "run-command" => contains_secret(value, is_secret),
            _ => value.contains("://") && contains_secret(value, is_secret),
        };
        let names: Vec<&str> =
            element.attrs().filter(needs_redaction).map(|(name, _)| name).collect();
        for name in &names {
            doc.set_attr(element.node_id(), name, "");
        }
        if !names.is_empty() {
            doc.set_attr(element.node_id(), REDACTION_MARKER_ATTR, &names.join(" "));
            redacted.push(id_or_element_name(element));
        }
        for node in element.child_nodes() {
            if let Node::Comment(id, text) = node
                && (contains_secret(text, is_secret) || text.split([' ', '"', '\'']).any(is_secret))
            {
                doc.remove(id);
                redacted.push(format!("a comment in {}", id_or_element_name(element)));
            }
        }
    }
    redacted
}

pub fn redacted_element_ids(doc: &Document) -> Vec<String> {
    doc.root()
        .descendants()
        .filter(|e| e.attr(REDACTION_MARKER_ATTR).is_some())
        .map(id_or_element_name)
        .collect()
}

/// Identifies the element from which a redacted value is restored. The id alone is not enough,
/// because an edited CIB could then move a password into another parameter.
fn restore_lookup_key(element: Element<'_>) -> [Option<&str>; 4] {
    let owner = element.parent().and_then(Element::id);
    [Some(element.name()), element.id(), element.attr("name"), owner]
}

/// Copies redacted values from the matching elements of `current`. An element without a unique
/// match keeps its `REDACTION_MARKER_ATTR`.
pub fn restore(doc: &mut Document, current: &Document) {
    let mut by_key = BTreeMap::new();
    for element in current.root().descendants().filter(|e| e.attr(REDACTION_MARKER_ATTR).is_none())
    {
        by_key
            .entry(restore_lookup_key(element))
            .and_modify(|ambiguous| *ambiguous = None)
            .or_insert(Some(element));
    }
    let source = doc.clone();
    for element in source.root().descendants() {
        let Some(names) = element.attr(REDACTION_MARKER_ATTR) else { continue };
        let Some(Some(original)) = by_key.get(&restore_lookup_key(element)) else { continue };
        let values = names.split(' ').map(|name| Some((name, original.attr(name)?)));
        let Some(values) = values.collect::<Option<Vec<_>>>() else { continue };
        for (name, value) in values {
            doc.set_attr(element.node_id(), name, value);
        }
        doc.remove_attr(element.node_id(), REDACTION_MARKER_ATTR);
    }
}
