//! The viewer's choices, as the query string of the page's address.
//!
//! Every choice is in the address. So the page works without a script, a view can be bookmarked,
//! and the stream of events takes the same query as the page.

use form_urlencoded::{Serializer, parse};

use crate::board::{Order, Pick};

/// Tickets on one page.
pub(super) const PAGE: usize = 50;
/// Longest filter: a name has 64 characters at the most.
const MAX_FILTER: usize = 200;

/// What is chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) pick: Pick,
    /// The first ticket that is shown.
    pub(super) from: usize,
    /// The ticket whose details are shown.
    pub(super) ticket: Option<String>,
}

impl View {
    /// Reads an address's words; those that mean nothing are left out.
    pub(super) fn read(query: &str) -> Self {
        let mut view = Self::default();
        for (name, value) in parse(query.as_bytes()) {
            match name.as_ref() {
                "q" => view.pick.filter = value.chars().take(MAX_FILTER).collect(),
                "sort" => view.pick.order = Order::of(&value),
                "down" => view.pick.down = true,
                "from" => view.from = value.parse().unwrap_or(0),
                "ticket" if !value.is_empty() => view.ticket = Some(value.into_owned()),
                _ => {}
            }
        }
        view
    }

    /// The same as words of an address.
    pub(super) fn address(&self) -> String {
        let mut words = Serializer::for_suffix("?".to_owned(), 1);
        if !self.pick.filter.is_empty() {
            words.append_pair("q", &self.pick.filter);
        }
        if self.pick.order != Order::default() {
            words.append_pair("sort", self.pick.order.word());
        }
        if self.pick.down {
            words.append_pair("down", "1");
        }
        if self.from > 0 {
            words.append_pair("from", &self.from.to_string());
        }
        if let Some(ticket) = &self.ticket {
            words.append_pair("ticket", ticket);
        }
        words.finish()
    }

    /// The same with another filter.
    pub(super) fn filtered(&self, filter: &str) -> Self {
        let pick = Pick { filter: filter.to_owned(), ..self.pick.clone() };
        Self { pick, from: 0, ticket: None }
    }

    /// The same in another order; the present one is turned round.
    pub(super) fn ordered(&self, order: Order) -> Self {
        let down = self.pick.order == order && !self.pick.down;
        let pick = Pick { order, down, ..self.pick.clone() };
        Self { pick, from: 0, ticket: self.ticket.clone() }
    }

    /// The same from another ticket on.
    pub(super) fn from(&self, from: usize) -> Self {
        Self { from, ..self.clone() }
    }

    /// The same with the details of a ticket, or without any.
    pub(super) fn about(&self, ticket: Option<&str>) -> Self {
        Self { ticket: ticket.map(str::to_owned), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_says_what_was_chosen_whatever_is_in_it() {
        let odd = "a&b=c\" <é> +%";
        let view = View::default().filtered(odd).ordered(Order::Since).from(50).about(Some(odd));
        let address = view.address();
        assert!(!address.contains(['"', '<', ' ']), "{address}");
        assert_eq!(View::read(&address[1..]), view);
        let again = view.ordered(Order::Since);
        assert!(again.pick.down && again.from == 0);
        assert!(!again.ordered(Order::Since).pick.down);
    }

    #[test]
    fn words_that_mean_nothing_are_left_out() {
        let none = View::read("sort=x&from=-1&ticket=&=&&%ff&what=ever");
        assert_eq!(none, View::default());
        assert_eq!(none.address(), "?");
    }
}
