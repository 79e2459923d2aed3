//! Formats elements, lists and spelling suggestions for diagnostics.

use crate::xml::Element;

/// Shows the tag with its identifying attribute, such as `<primitive id="db">`.
pub(crate) fn element_label(element: Element<'_>) -> String {
    let name = element.name();
    for key in ["id", "id-ref", "uname", "name"] {
        if let Some(value) = element.attr(key) {
            return format!("<{name} {key}={value:?}>");
        }
    }
    format!("<{name}>")
}

/// Returns the entry of `known` with the smallest edit distance to `word`. The distance may be at
/// most 1, plus 1 for every four characters of `word`.
pub(crate) fn closest_match<'k>(
    word: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> Option<&'k str> {
    let max_distance = 1 + word.chars().count() / 4;
    known
        .into_iter()
        .map(|known| (strsim::osa_distance(word, known), known))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

pub(crate) fn did_you_mean(word: &str, known: &[&str]) -> Option<String> {
    closest_match(word, known.iter().copied())
        .map(|suggestion| format!("did you mean {suggestion}?"))
}

/// Truncates a long list with an ellipsis. An empty list becomes "none".
pub(crate) fn join_with_commas(items: &[&str]) -> String {
    const MAX_LISTED_ITEMS: usize = 20;
    if items.is_empty() {
        return "none".to_owned();
    }
    let joined = items[..items.len().min(MAX_LISTED_ITEMS)].join(", ");
    if items.len() > MAX_LISTED_ITEMS { format!("{joined}, …") } else { joined }
}
