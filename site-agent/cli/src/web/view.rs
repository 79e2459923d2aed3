//! The viewer's choices, encoded as the query string of the page's URL.
//!
//! Because every choice is in the URL, the page works without a script, a view can be bookmarked,
//! and the event stream takes the same query as the page.

use form_urlencoded::{Serializer, parse};

use crate::dashboard::{SortKey, TicketSelection};

pub(super) const TICKETS_PER_PAGE: usize = 50;
/// Leaves ample room for a name, which has at most 64 characters.
const MAX_FILTER_CHARS: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ViewOptions {
    pub(super) filter_and_order: TicketSelection,
    /// Index of the page's first ticket in the filtered and sorted list.
    pub(super) first_ticket_index: usize,
    /// `None` hides the details section.
    pub(super) detail_ticket: Option<String>,
}

impl ViewOptions {
    /// Ignores unknown parameters, and uses the default for invalid values.
    pub(super) fn from_query(query: &str) -> Self {
        let mut view = Self::default();
        for (name, value) in parse(query.as_bytes()) {
            match name.as_ref() {
                "q" => {
                    view.filter_and_order.filter = value.chars().take(MAX_FILTER_CHARS).collect();
                }
                "sort" => view.filter_and_order.sort_key = SortKey::parse_or_default(&value),
                "down" => view.filter_and_order.is_reversed = true,
                "from" => view.first_ticket_index = value.parse().unwrap_or(0),
                "ticket" if !value.is_empty() => view.detail_ticket = Some(value.into_owned()),
                _ => {}
            }
        }
        view
    }

    /// The result starts with `?`, and omits parameters that have their default value.
    pub(super) fn to_query(&self) -> String {
        let mut query = Serializer::for_suffix("?".to_owned(), 1);
        if !self.filter_and_order.filter.is_empty() {
            query.append_pair("q", &self.filter_and_order.filter);
        }
        if self.filter_and_order.sort_key != SortKey::default() {
            query.append_pair("sort", self.filter_and_order.sort_key.as_str());
        }
        if self.filter_and_order.is_reversed {
            query.append_pair("down", "1");
        }
        if self.first_ticket_index > 0 {
            query.append_pair("from", &self.first_ticket_index.to_string());
        }
        if let Some(ticket) = &self.detail_ticket {
            query.append_pair("ticket", ticket);
        }
        query.finish()
    }

    /// Returns these options with a new filter, on the first page and with the details closed.
    pub(super) fn with_filter(&self, filter: &str) -> Self {
        let selection =
            TicketSelection { filter: filter.to_owned(), ..self.filter_and_order.clone() };
        Self { filter_and_order: selection, first_ticket_index: 0, detail_ticket: None }
    }

    /// Choosing the current order again reverses its direction. Returns to the first page.
    pub(super) fn with_toggled_sort(&self, order: SortKey) -> Self {
        let descending =
            self.filter_and_order.sort_key == order && !self.filter_and_order.is_reversed;
        let selection = TicketSelection {
            sort_key: order,
            is_reversed: descending,
            ..self.filter_and_order.clone()
        };
        Self {
            filter_and_order: selection,
            first_ticket_index: 0,
            detail_ticket: self.detail_ticket.clone(),
        }
    }

    pub(super) fn with_first_ticket_index(&self, offset: usize) -> Self {
        Self { first_ticket_index: offset, ..self.clone() }
    }

    pub(super) fn with_detail_ticket(&self, ticket: Option<&str>) -> Self {
        Self { detail_ticket: ticket.map(str::to_owned), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_round_trips_special_characters() {
        let special = "a&b=c\" <é> +%";
        let view = ViewOptions::default()
            .with_filter(special)
            .with_toggled_sort(SortKey::LastChange)
            .with_first_ticket_index(50)
            .with_detail_ticket(Some(special));
        let query = view.to_query();
        assert!(!query.contains(['"', '<', ' ']), "{query}");
        assert_eq!(ViewOptions::from_query(&query[1..]), view);
        let reversed = view.with_toggled_sort(SortKey::LastChange);
        assert!(reversed.filter_and_order.is_reversed && reversed.first_ticket_index == 0);
        assert!(!reversed.with_toggled_sort(SortKey::LastChange).filter_and_order.is_reversed);
    }

    #[test]
    fn from_query_ignores_invalid_parameters() {
        let view = ViewOptions::from_query("sort=x&from=-1&ticket=&=&&%ff&what=ever");
        assert_eq!(view, ViewOptions::default());
        assert_eq!(view.to_query(), "?");
    }
}
