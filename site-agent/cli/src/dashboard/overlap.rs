//! Detects a service that runs at two sites at once.
//!
//! An agent's answer is slightly out of date, and a planned move takes only a few hundredths of a
//! second. So one sighting at both sites may just be a move. It counts as an overlap only if two
//! queries in a row see it, under the same term.
//!
//! Shorter overlaps go unnoticed here. The start and stop times that agents report cannot reveal
//! them, because an agent that was frozen does not know when the guard stopped its service. Drills
//! detect them from the service's own responses instead.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tierce_api::control::{ResourceState, StatusView};

use super::limits::MAX_RECORDED_OVERLAPS;

/// A period in which a ticket's resources ran at several sites at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Overlap {
    pub(crate) ticket: String,
    pub(crate) sites: BTreeSet<String>,
    /// Milliseconds since 1970.
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    /// True if the latest poll still observed the overlap.
    #[serde(rename = "now")]
    pub(crate) is_ongoing: bool,
}

/// The sites at which one poll found a ticket's resources running, and the ticket's term at that
/// time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RunningSites {
    term: Option<u64>,
    sites: BTreeSet<String>,
}

/// Detects overlaps by comparing consecutive polls. Nothing is polled while the dashboard has no
/// viewer, so overlaps in that time are missed.
#[derive(Clone, Debug, Default)]
pub(super) struct OverlapDetector {
    previous_running_sites: BTreeMap<String, RunningSites>,
    previous_poll_at_ms: u64,
    overlaps: Vec<Overlap>,
}

impl OverlapDetector {
    /// `status` comes from the local agent. `others` come from the agents of other sites, which the
    /// operator has named with `--observer`.
    pub(super) fn record_poll(&mut self, at_ms: u64, status: &StatusView, others: &[StatusView]) {
        let running = find_tickets_running_at_several_sites(status, others);
        for overlap in &mut self.overlaps {
            overlap.is_ongoing = false;
        }
        for (ticket, current) in &running {
            let Some(previous) = self
                .previous_running_sites
                .get(ticket)
                .filter(|previous| previous.term == current.term)
            else {
                continue;
            };
            let sites: BTreeSet<String> =
                current.sites.intersection(&previous.sites).cloned().collect();
            if sites.len() > 1 {
                self.record_overlap(ticket, sites, at_ms);
            }
        }
        (self.previous_running_sites, self.previous_poll_at_ms) = (running, at_ms);
    }

    fn record_overlap(&mut self, ticket: &str, sites: BTreeSet<String>, at_ms: u64) {
        let since = self.previous_poll_at_ms;
        let open = self
            .overlaps
            .iter_mut()
            .find(|o| o.ticket == ticket && o.sites == sites && o.to_ms == since);
        if let Some(open) = open {
            (open.to_ms, open.is_ongoing) = (at_ms, true);
            return;
        }
        if self.overlaps.len() >= MAX_RECORDED_OVERLAPS {
            self.overlaps.remove(0);
        }
        let ticket = ticket.to_owned();
        self.overlaps.push(Overlap {
            ticket,
            sites,
            from_ms: since,
            to_ms: at_ms,
            is_ongoing: true,
        });
    }

    /// Oldest first, including overlaps that have ended.
    pub(super) fn overlaps(&self) -> &[Overlap] {
        &self.overlaps
    }
}

/// If the holder's agent was not queried, the holder is assumed to run the resources. So any other
/// site that runs them counts as a second one. That is a fault in any case, because only the holder
/// may run them.
fn find_tickets_running_at_several_sites(
    status: &StatusView,
    others: &[StatusView],
) -> BTreeMap<String, RunningSites> {
    let all = || std::iter::once(status).chain(others);
    let queried: BTreeSet<&str> = all().map(|s| s.member.as_str()).collect();
    let mut by_ticket: BTreeMap<String, RunningSites> = BTreeMap::new();
    for t in &status.tickets {
        let holder = t.site.iter().filter(|site| !queried.contains(site.as_str()));
        let running = RunningSites { term: t.term, sites: holder.cloned().collect() };
        by_ticket.insert(t.name.clone(), running);
    }
    for member_status in all() {
        for t in member_status
            .tickets
            .iter()
            .filter(|t| t.resources.iter().any(|r| r.state == ResourceState::Running))
        {
            if let Some(running) = by_ticket.get_mut(&t.name) {
                running.sites.insert(member_status.member.clone());
            }
        }
    }
    by_ticket.retain(|_, running| running.sites.len() > 1);
    by_ticket
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{ResourceView, TicketView};

    use super::*;

    fn sample_status(member: &str, holder: &str, term: u64, running: bool) -> StatusView {
        let state = if running { ResourceState::Running } else { ResourceState::Stopped };
        let resource = ResourceView { state, ..ResourceView::default() };
        let ticket = TicketView {
            name: "web".to_owned(),
            site: Some(holder.to_owned()),
            term: Some(term),
            resources: vec![resource],
            ..TicketView::default()
        };
        StatusView { member: member.to_owned(), tickets: vec![ticket], ..StatusView::default() }
    }

    #[test]
    fn two_consecutive_polls_at_both_sites_record_overlap() {
        let mut detector = OverlapDetector::default();
        let (paris, rome) =
            (sample_status("paris", "rome", 9, true), sample_status("rome", "rome", 9, true));
        detector.record_poll(1_000, &paris, std::slice::from_ref(&rome));
        assert!(detector.overlaps().is_empty(), "a single poll proves nothing");
        detector.record_poll(2_000, &paris, std::slice::from_ref(&rome));
        detector.record_poll(3_000, &paris, std::slice::from_ref(&rome));
        let [overlap] = detector.overlaps() else { panic!("{:?}", detector.overlaps()) };
        assert_eq!(
            (overlap.from_ms, overlap.to_ms, overlap.is_ongoing, overlap.sites.len()),
            (1_000, 3_000, true, 2)
        );
        detector.record_poll(4_000, &sample_status("paris", "rome", 9, false), &[rome]);
        let [overlap] = detector.overlaps() else { panic!("{:?}", detector.overlaps()) };
        assert_eq!((overlap.to_ms, overlap.is_ongoing), (3_000, false), "an ended overlap is kept");
    }

    #[test]
    fn move_between_polls_is_not_an_overlap() {
        let mut detector = OverlapDetector::default();
        // Each agent is queried at a different moment, and every time the ticket moves in between.
        detector.record_poll(
            1_000,
            &sample_status("paris", "rome", 9, true),
            &[sample_status("rome", "rome", 9, true)],
        );
        detector.record_poll(
            2_000,
            &sample_status("paris", "paris", 12, true),
            &[sample_status("rome", "rome", 9, true)],
        );
        detector.record_poll(
            3_000,
            &sample_status("paris", "rome", 15, true),
            &[sample_status("rome", "rome", 15, true)],
        );
        assert!(detector.overlaps().is_empty(), "{:?}", detector.overlaps());
    }

    #[test]
    fn running_beside_unqueried_holder_is_an_overlap() {
        let mut detector = OverlapDetector::default();
        for at in [1_000, 2_000] {
            detector.record_poll(at, &sample_status("paris", "rome", 9, true), &[]);
        }
        assert_eq!(detector.overlaps().len(), 1);
        let mut detector = OverlapDetector::default();
        for at in [1_000, 2_000] {
            detector.record_poll(at, &sample_status("paris", "paris", 9, true), &[]);
        }
        assert!(detector.overlaps().is_empty(), "only the holder runs the resource");
    }
}
