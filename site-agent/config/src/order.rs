//! Computes and validates the order in which an evacuation moves tickets, from their `group` and
//! `after` keys.

use std::collections::{BTreeMap, BTreeSet};

use tierce_api::control::EvacuationOrderView;
use tierce_ticket::ids::TicketName;

use crate::check::ConfigChecker;
use crate::error_context::closest_match;
use crate::types::{Config, TicketConfig};

impl TicketConfig {
    fn has_evacuation_constraint(&self) -> bool {
        self.group.is_some() || !self.after.is_empty()
    }
}

impl Config {
    /// Returns each ticket's place in an evacuation. Tickets that set neither `group` nor `after`
    /// are left out.
    pub fn evacuation_order(&self) -> BTreeMap<String, EvacuationOrderView> {
        let ranks = topological_ranks(&self.tickets);
        let view = |ticket: &TicketConfig| EvacuationOrderView {
            group: ticket.group.clone(),
            after: ticket.after.iter().cloned().collect(),
            rank: ranks.get(ticket.name.as_str()).copied().unwrap_or_default(),
        };
        self.tickets
            .iter()
            .filter(|ticket| ticket.has_evacuation_constraint())
            .map(|ticket| (ticket.name.clone(), view(ticket)))
            .collect()
    }
}

/// Ranks ticket and group names with Kahn's algorithm. A ticket's rank is the length of the longest
/// chain of tickets that must move before it. A group has the highest rank of its tickets. Names
/// that are in a cycle, or depend on one, are missing from the result.
fn topological_ranks(tickets: &[TicketConfig]) -> BTreeMap<&str, u32> {
    #[derive(Default)]
    struct Vertex<'a> {
        in_degree: usize,
        rank: u32,
        successors_with_distance: Vec<(&'a str, u32)>,
    }
    let mut vertices: BTreeMap<&str, Vertex<'_>> = BTreeMap::new();
    for ticket in tickets {
        let after = ticket.after.iter().map(|predecessor| (predecessor, &ticket.name, 1));
        for (predecessor, successor, distance) in
            after.chain(ticket.group.iter().map(|g| (&ticket.name, g, 0)))
        {
            vertices
                .entry(predecessor)
                .or_default()
                .successors_with_distance
                .push((successor, distance));
            vertices.entry(successor).or_default().in_degree += 1;
        }
    }
    let mut ready: Vec<&str> =
        vertices.iter().filter(|(_, n)| n.in_degree == 0).map(|n| *n.0).collect();
    let mut ranks = BTreeMap::new();
    while let Some((name, vertex)) = ready.pop().and_then(|name| vertices.remove_entry(name)) {
        ranks.insert(name, vertex.rank);
        for (successor, distance) in vertex.successors_with_distance {
            let next = vertices.entry(successor).or_default();
            next.rank = next.rank.max(vertex.rank + distance);
            next.in_degree -= 1;
            ready.extend((next.in_degree == 0).then_some(successor));
        }
    }
    ranks
}

impl ConfigChecker {
    pub(crate) fn check_evacuation_order(&mut self, config: &Config) {
        let tickets: BTreeSet<&str> =
            config.tickets.iter().map(|ticket| ticket.name.as_str()).collect();
        let mut known = tickets.clone();
        known.extend(config.tickets.iter().filter_map(|ticket| ticket.group.as_deref()));
        let ranks = topological_ranks(&config.tickets);
        for ticket in &config.tickets {
            let location = |key: &str| format!("[[ticket]] {}, {key}", ticket.name);
            if let Some(group) = ticket.group.as_deref() {
                if let Err(e) = group.parse::<TicketName>() {
                    let message = format!("the name is invalid: {}", e.reason);
                    self.report_error(&location("group"), message, format!("use {}", e.allowed));
                } else if tickets.contains(group) {
                    let message = format!("`{group}` is also the name of a ticket");
                    self.report_error(&location("group"), message, "give the group another name");
                }
            }
            for predecessor in &ticket.after {
                if !known.contains(predecessor.as_str()) {
                    let hint = match closest_match(
                        predecessor,
                        &known.iter().copied().collect::<Vec<_>>(),
                    ) {
                        Some(suggestion) => format!("did you mean `{suggestion}`?"),
                        None => "name a ticket or a group of this file".to_owned(),
                    };
                    self.report_error(
                        &location("after"),
                        format!("`{predecessor}` is neither a ticket nor a group"),
                        hint,
                    );
                } else if !ranks.contains_key(predecessor.as_str()) {
                    let message = format!("`{predecessor}` leads into a cycle");
                    self.report_error(
                        &location("after"),
                        message,
                        "a ticket must not come after itself or its group",
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::valid_config;
    use crate::{DiagnosticLevel, check_config};

    /// Each tuple is a name, a group and space-separated predecessors.
    fn config_with_tickets(tickets: &[(&str, &str, &str)]) -> Config {
        let tickets = tickets.iter().map(|&(name, group, after)| TicketConfig {
            name: name.to_owned(),
            group: (!group.is_empty()).then(|| group.to_owned()),
            after: after.split_whitespace().map(str::to_owned).collect(),
            ..TicketConfig::default()
        });
        Config { tickets: tickets.collect(), ..valid_config() }
    }

    #[test]
    fn ticket_ordered_after_group_ranks_behind_all_its_members() {
        let config = config_with_tickets(&[
            ("a", "", "g d"),
            ("b", "g", "c"),
            ("c", "g", ""),
            ("d", "", ""),
        ]);
        assert!(check_config(&config).iter().all(|f| f.level != DiagnosticLevel::Error));
        assert_eq!(
            config.evacuation_order().values().map(|o| o.rank).collect::<Vec<_>>(),
            [2, 1, 0]
        );
    }

    #[test]
    fn cycles_and_unknown_or_ambiguous_names_are_errors() {
        for (tickets, expected) in [
            (&[("a", "", "a")][..], "cycle"),
            (&[("a", "g", "b"), ("b", "", "g")], "cycle"),
            (&[("a", "", "b")], "neither a ticket nor a group"),
            (&[("a", "b", ""), ("b", "", "")], "also the name"),
            (&[("a", "g h", "")], "invalid"),
        ] {
            let diagnostics = check_config(&config_with_tickets(tickets));
            assert!(
                diagnostics
                    .iter()
                    .any(|f| f.level == DiagnosticLevel::Error && f.message.contains(expected))
            );
        }
    }

    #[test]
    fn digest_depends_on_predecessors_but_not_their_order() {
        let digest = |after| {
            config_with_tickets(&[("a", "", after), ("b", "", ""), ("c", "", "")])
                .shared_settings_digest()
        };
        assert_eq!(digest("b c"), digest("c b"));
        assert_ne!(digest("b"), digest("c"));
    }
}
