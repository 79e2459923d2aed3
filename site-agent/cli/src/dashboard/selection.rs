//! Filters and sorts the tickets, in the same way for the terminal and the web page.

use std::cmp::Ordering;
use tierce_api::control::{FailoverMode, TicketState};

use super::view::TicketRow;
use crate::table::Tone;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SortKey {
    /// Tickets that need attention come first.
    #[default]
    Urgency,
    Name,
    State,
    Site,
    /// The newest change comes first.
    LastChange,
}

impl SortKey {
    /// In the order in which `tierce top` cycles through them.
    pub(crate) const ALL: [Self; 5] =
        [Self::Urgency, Self::Name, Self::State, Self::Site, Self::LastChange];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Urgency => "trouble",
            Self::Name => "name",
            Self::State => "state",
            Self::Site => "site",
            Self::LastChange => "since",
        }
    }

    pub(crate) fn parse_or_default(name: &str) -> Self {
        Self::ALL.into_iter().find(|order| order.as_str() == name).unwrap_or_default()
    }

    /// Wraps around after the last key.
    pub(crate) fn next(self) -> Self {
        let index = Self::ALL.iter().position(|order| *order == self).unwrap_or_default();
        Self::ALL[(index + 1) % Self::ALL.len()]
    }
}

/// The viewer's filter and sort settings for the ticket list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TicketSelection {
    /// Search terms separated by whitespace. Each must occur in a ticket's name, state, site or
    /// mode, ignoring case.
    pub(crate) filter: String,
    pub(crate) sort_key: SortKey,
    pub(crate) is_reversed: bool,
}

impl TicketSelection {
    /// Ties are broken by ticket name.
    pub(crate) fn filter_and_sort<'a>(&self, tickets: &'a [TicketRow]) -> Vec<&'a TicketRow> {
        let terms: Vec<String> = self.filter.split_whitespace().map(str::to_lowercase).collect();
        let mut selected: Vec<&TicketRow> =
            tickets.iter().filter(|t| matches_filter(t, &terms)).collect();
        selected.sort_by(|a, b| {
            let order = self.compare(a, b);
            let order = if self.is_reversed { order.reverse() } else { order };
            order.then_with(|| a.view.name.cmp(&b.view.name))
        });
        selected
    }

    fn compare(&self, a: &TicketRow, b: &TicketRow) -> Ordering {
        match self.sort_key {
            SortKey::Urgency => urgency_rank(a).cmp(&urgency_rank(b)),
            SortKey::Name => a.view.name.cmp(&b.view.name),
            SortKey::State => a.state_label().cmp(b.state_label()),
            // Tickets without a holder come last.
            SortKey::Site => {
                (a.view.site.is_none(), &a.view.site).cmp(&(b.view.site.is_none(), &b.view.site))
            }
            SortKey::LastChange => b.view.since.cmp(&a.view.since),
        }
    }
}

fn matches_filter(t: &TicketRow, terms: &[String]) -> bool {
    let mode = t.view.policy.mode.map_or("", FailoverMode::word);
    let texts = [&t.view.name, t.state_label(), t.view.site.as_deref().unwrap_or_default(), mode];
    terms.iter().all(|word| texts.iter().any(|text| text.to_lowercase().contains(word)))
}

/// Rank 0 is the most urgent.
fn urgency_rank(t: &TicketRow) -> u8 {
    match (t.has_ongoing_overlap(), t.grade, t.view.state) {
        (true, ..) => 0,
        (_, Tone::Bad, _) => 1,
        (_, Tone::Warn, _) => 2,
        (_, _, TicketState::Handover | TicketState::Stopping) => 3,
        (_, _, TicketState::Hold) => 4,
        (_, Tone::Plain, _) => 5,
        (_, Tone::Good, _) => 6,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Dashboard;
    use super::super::sample;
    use super::*;

    fn sample_dashboard() -> Dashboard {
        let mut snapshot = sample::healthy_snapshot(5);
        snapshot.status.tickets[3].state = TicketState::Blocked;
        snapshot.status.tickets[4].state = TicketState::Suspect;
        "2026-01-02T03:59:00Z".clone_into(&mut snapshot.status.tickets[2].since);
        Dashboard::from_snapshot(snapshot)
    }

    fn selected_names(dashboard: &Dashboard, selection: &TicketSelection) -> Vec<String> {
        selection
            .filter_and_sort(&dashboard.tickets)
            .into_iter()
            .map(|t| t.view.name.clone())
            .collect()
    }

    #[test]
    fn tickets_sort_by_key_and_direction() {
        let dashboard = sample_dashboard();
        let sorted_by = |order, is_reversed| {
            selected_names(
                &dashboard,
                &TicketSelection { sort_key: order, is_reversed, ..TicketSelection::default() },
            )
        };
        assert_eq!(sorted_by(SortKey::Urgency, false)[..2], ["db-0003", "db-0004"]);
        assert_eq!(sorted_by(SortKey::LastChange, false)[0], "db-0002");
        assert_eq!(sorted_by(SortKey::Name, true)[0], "web");
        assert_eq!(sorted_by(SortKey::Site, false)[4], "web", "paris before rome");
    }

    #[test]
    fn filter_requires_every_term_to_match() {
        let dashboard = sample_dashboard();
        let filtered = |filter: &str| {
            selected_names(
                &dashboard,
                &TicketSelection { filter: filter.to_owned(), ..TicketSelection::default() },
            )
        };
        assert_eq!(filtered("DB blocked"), ["db-0003"]);
        assert_eq!(filtered("rome held"), ["web"]);
        assert_eq!(filtered("  ").len(), 5);
        assert!(filtered("nothing").is_empty());
    }

    #[test]
    fn sort_keys_round_trip_by_name_and_cycle() {
        let mut order = SortKey::Urgency;
        for _ in SortKey::ALL {
            assert_eq!(SortKey::parse_or_default(order.as_str()), order);
            order = order.next();
        }
        assert_eq!(
            (order, SortKey::parse_or_default("<script>")),
            (SortKey::Urgency, SortKey::Urgency)
        );
    }
}
