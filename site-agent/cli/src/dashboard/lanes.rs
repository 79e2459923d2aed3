//! Derives each ticket's past holders from the ledger's decisions, for the timeline lanes.
//!
//! Decisions can be missing, if the agent's history could not keep up or does not reach back far
//! enough. That makes a holder's period inaccurate, but never makes two periods overlap.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;
use tierce_api::control::{DecisionView, HolderChange, Role, TicketState, TicketView};

use super::overlap::Overlap;
use super::view::{Dashboard, TicketRow};

/// An interval in which a site held a ticket, drawn as one bar.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct HolderPeriod {
    pub(crate) site: String,
    pub(crate) term: u64,
    /// Milliseconds since 1970, by the wall clock of the ledger's leader.
    pub(crate) from_ms: u64,
    /// `None` while the site is believed to still hold the ticket.
    pub(crate) to_ms: Option<u64>,
}

/// Converts an RFC 3339 timestamp. Returns `None` if it is invalid or before 1970.
pub(super) fn parse_unix_ms(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<Timestamp>().ok()?.as_millisecond()).ok()
}

/// Returns the periods of each ticket, oldest first. `decisions` must be newest first, as the agent
/// sends them.
pub(super) fn holder_periods(
    decisions: &[DecisionView],
    tickets: &[TicketView],
) -> BTreeMap<String, Vec<HolderPeriod>> {
    let mut by_ticket: BTreeMap<&str, Vec<HolderPeriod>> = BTreeMap::new();
    for decision in decisions.iter().rev() {
        let Some(at_ms) = parse_unix_ms(&decision.decided_at) else { continue };
        match (decision.holder_change.clone(), decision.ticket.as_deref()) {
            (HolderChange::Granted { site, term }, Some(ticket)) => {
                let periods = by_ticket.entry(ticket).or_default();
                close_last_period(periods, at_ms, |_| true);
                periods.push(HolderPeriod { site, term, from_ms: at_ms, to_ms: None });
            }
            (HolderChange::Ended { site, term }, Some(ticket)) => {
                let periods = by_ticket.entry(ticket).or_default();
                close_last_period(periods, at_ms, |period| {
                    period.site == site && period.term == term
                });
            }
            (HolderChange::SiteLost { site }, _) => {
                for periods in by_ticket.values_mut() {
                    close_last_period(periods, at_ms, |period| period.site == site);
                }
            }
            _ => {}
        }
    }
    tickets
        .iter()
        .map(|t| (t.name.clone(), reconcile_with_ticket(t, by_ticket.remove(t.name.as_str()))))
        .collect()
}

fn close_last_period(
    periods: &mut [HolderPeriod],
    at_ms: u64,
    matches: impl Fn(&HolderPeriod) -> bool,
) {
    if let Some(last) =
        periods.last_mut().filter(|period| period.to_ms.is_none() && matches(period))
    {
        last.to_ms = Some(at_ms.max(last.from_ms));
    }
}

/// Corrects the end of `periods` so that it agrees with the ticket's current holder. The periods
/// come from the history, which may lag or have gaps.
fn reconcile_with_ticket(t: &TicketView, periods: Option<Vec<HolderPeriod>>) -> Vec<HolderPeriod> {
    let mut periods = periods.unwrap_or_default();
    let Some(since) = parse_unix_ms(&t.since) else { return periods };
    match (&t.site, t.term) {
        (Some(site), Some(term)) if periods.last().is_none_or(|period| period.term != term) => {
            close_last_period(&mut periods, since, |_| true);
            periods.push(HolderPeriod { site: site.clone(), term, from_ms: since, to_ms: None });
        }
        (Some(_), Some(_)) => {}
        // Without a majority the holder is unknown, so keep the last known one.
        _ if t.state == TicketState::Unknown => {}
        _ => close_last_period(&mut periods, since, |_| true),
    }
    periods
}

/// The range of the timeline's axis, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TimeWindow {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

impl TimeWindow {
    /// The selectable widths in ascending order, with their labels.
    const WIDTHS: [(Duration, &'static str); 6] = [
        (Duration::from_mins(10), "10 minutes"),
        (Duration::from_hours(1), "hour"),
        (Duration::from_hours(6), "6 hours"),
        (Duration::from_hours(24), "day"),
        (Duration::from_hours(7 * 24), "week"),
        (Duration::from_hours(30 * 24), "30 days"),
    ];
    /// The window is widened, up to 30 days, until it includes this many of the latest changes.
    const HOLDER_CHANGES_TO_COVER: usize = 6;

    /// Returns the narrowest window ending at `now_ms` that includes the latest changes, up to 30
    /// days.
    pub(crate) fn covering_recent_changes<'a>(
        periods: impl Iterator<Item = &'a HolderPeriod>,
        overlaps: impl Iterator<Item = &'a Overlap>,
        now_ms: u64,
    ) -> Self {
        let ends = periods.flat_map(|period| [Some(period.from_ms), period.to_ms]).flatten();
        let mut changes: Vec<u64> = ends.chain(overlaps.map(|o| o.from_ms)).collect();
        changes.sort_unstable_by(|a, b| b.cmp(a));
        changes.dedup();
        let oldest =
            changes.into_iter().take(Self::HOLDER_CHANGES_TO_COVER).next_back().unwrap_or(now_ms);
        // Add 5 %, because a change at the very edge would be invisible.
        let age = now_ms.saturating_sub(oldest) * 21 / 20;
        let fits = |width: &&(Duration, &str)| width.0.as_millis() >= u128::from(age);
        let (width, _) = Self::WIDTHS.iter().find(fits).unwrap_or(&Self::WIDTHS[5]);
        let width = u64::try_from(width.as_millis()).unwrap_or(u64::MAX);
        Self { from_ms: now_ms.saturating_sub(width), to_ms: now_ms }
    }

    pub(crate) fn width_label(self) -> &'static str {
        let width = Duration::from_millis(self.to_ms - self.from_ms);
        Self::WIDTHS.iter().find(|w| w.0 >= width).map_or("30 days", |w| w.1)
    }

    /// Maps `at_ms` to a position from 0 to 1, clamped to the window.
    pub(crate) fn fraction_at(self, at_ms: u64) -> f64 {
        let at = at_ms.clamp(self.from_ms, self.to_ms) - self.from_ms;
        at as f64 / (self.to_ms - self.from_ms).max(1) as f64
    }

    /// A `to_ms` of `None` means that the interval is still open.
    pub(crate) fn intersects(self, from_ms: u64, to_ms: Option<u64>) -> bool {
        from_ms <= self.to_ms && to_ms.is_none_or(|to| to >= self.from_ms)
    }
}

impl Dashboard {
    /// Selects up to `max_count` tickets for the timeline, which has no room for thousands of
    /// lanes. Tickets with overlaps are preferred, then those whose holder changed last. The result
    /// keeps the order of `tickets`.
    pub(crate) fn select_timeline_tickets<'a>(
        tickets: &[&'a TicketRow],
        max_count: usize,
    ) -> Vec<&'a TicketRow> {
        let last_change = |t: &TicketRow| {
            let overlap = t.overlaps.iter().map(|o| o.to_ms).max();
            let change =
                t.holder_periods.last().map(|period| period.to_ms.unwrap_or(period.from_ms));
            (overlap, change)
        };
        let mut indices: Vec<usize> = (0..tickets.len()).collect();
        indices.sort_by_key(|index| std::cmp::Reverse(last_change(tickets[*index])));
        indices.truncate(max_count);
        indices.sort_unstable();
        indices.into_iter().map(|index| tickets[index]).collect()
    }

    pub(crate) fn timeline_window(tickets: &[&TicketRow], now_ms: u64) -> TimeWindow {
        let periods = tickets.iter().flat_map(|t| &t.holder_periods);
        TimeWindow::covering_recent_changes(
            periods,
            tickets.iter().flat_map(|t| &t.overlaps),
            now_ms,
        )
    }

    /// Returns the sites that need a track: all current sites, then any other former holder of
    /// `tickets`.
    pub(crate) fn timeline_site_names<'a>(&'a self, tickets: &[&'a TicketRow]) -> Vec<&'a str> {
        let members = self.sites.iter().filter(|s| s.role == Role::Site).map(|s| s.name.as_str());
        let mut sites: Vec<&str> = members.collect();
        for period in tickets.iter().flat_map(|t| &t.holder_periods) {
            if !sites.contains(&period.site.as_str()) {
                sites.push(&period.site);
            }
        }
        sites
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_decision(minute: u32, ticket: Option<&str>, holder: HolderChange) -> DecisionView {
        DecisionView {
            index: u64::from(minute),
            change: None,
            decided_at: format!("2026-01-02T03:{minute:02}:00Z"),
            ticket: ticket.map(str::to_owned),
            description: String::new(),
            holder_change: holder,
        }
    }

    fn granted(site: &str, term: u64) -> HolderChange {
        HolderChange::Granted { site: site.to_owned(), term }
    }

    fn ended(site: &str, term: u64) -> HolderChange {
        HolderChange::Ended { site: site.to_owned(), term }
    }

    fn sample_ticket(site: Option<&str>, term: u64, minute: u32, state: TicketState) -> TicketView {
        TicketView {
            name: "web".to_owned(),
            site: site.map(str::to_owned),
            term: site.map(|_| term),
            since: format!("2026-01-02T03:{minute:02}:00Z"),
            state,
            ..TicketView::default()
        }
    }

    fn period_summaries(
        decisions: &[DecisionView],
        ticket: TicketView,
    ) -> Vec<(String, u64, bool)> {
        let mut newest_first = decisions.to_vec();
        newest_first.reverse();
        let periods = holder_periods(&newest_first, &[ticket]).remove("web").unwrap();
        periods
            .into_iter()
            .map(|period| (period.site, period.term, period.to_ms.is_none()))
            .collect()
    }

    #[test]
    fn grant_opens_period_and_release_or_site_loss_closes_it() {
        let decisions = [
            sample_decision(1, Some("web"), granted("paris", 6)),
            sample_decision(2, Some("web"), HolderChange::Unchanged),
            sample_decision(3, Some("web"), ended("paris", 6)),
            sample_decision(3, Some("web"), granted("rome", 9)),
            sample_decision(5, None, HolderChange::SiteLost { site: "rome".to_owned() }),
            sample_decision(6, Some("web"), granted("paris", 12)),
            sample_decision(8, Some("web"), ended("paris", 12)),
        ];
        let periods = holder_periods(
            &decisions.iter().rev().cloned().collect::<Vec<_>>(),
            &[sample_ticket(None, 0, 8, TicketState::Free)],
        );
        let minutes: Vec<_> = periods["web"]
            .iter()
            .map(|b| (b.site.as_str(), b.term, b.to_ms.map(|to| (to - b.from_ms) / 60_000)))
            .collect();
        assert_eq!(minutes, [("paris", 6, Some(2)), ("rome", 9, Some(2)), ("paris", 12, Some(2))]);
    }

    #[test]
    fn ticket_status_overrides_incomplete_history() {
        let old = [sample_decision(1, Some("web"), granted("paris", 6))];
        let paris = |open| ("paris".to_owned(), 6, open);
        assert_eq!(
            period_summaries(&old, sample_ticket(Some("paris"), 6, 1, TicketState::Held)),
            [paris(true)]
        );
        let moved = period_summaries(&old, sample_ticket(Some("rome"), 9, 4, TicketState::Held));
        assert_eq!(moved, [paris(false), ("rome".to_owned(), 9, true)], "periods must not overlap");
        assert_eq!(
            period_summaries(&old, sample_ticket(None, 0, 4, TicketState::Free)),
            [paris(false)]
        );
        assert_eq!(
            period_summaries(&old, sample_ticket(None, 0, 4, TicketState::Unknown)),
            [paris(true)],
            "the last known holder is kept"
        );
        assert_eq!(
            period_summaries(&[], sample_ticket(Some("rome"), 9, 4, TicketState::Held)).len(),
            1
        );
        assert!(period_summaries(&[], sample_ticket(None, 0, 0, TicketState::Free)).is_empty());
    }

    #[test]
    fn window_widens_to_cover_recent_changes() {
        let period =
            |from_ms, to_ms| HolderPeriod { site: "paris".to_owned(), term: 1, from_ms, to_ms };
        let now = 100 * 24 * 3_600_000;
        let minutes = |n: u64| now - n * 60_000;
        let around = |periods: &[HolderPeriod]| {
            TimeWindow::covering_recent_changes(periods.iter(), std::iter::empty(), now)
        };
        assert_eq!(around(&[]).width_label(), "10 minutes");
        assert_eq!(around(&[period(minutes(3), None)]).width_label(), "10 minutes");
        assert_eq!(around(&[period(minutes(50), Some(minutes(3)))]).width_label(), "hour");
        let w = around(&[period(minutes(60 * 24 * 90), None)]);
        assert_eq!(w.width_label(), "30 days");
        assert!((w.fraction_at(now) - 1.0).abs() < 1e-9 && w.fraction_at(0).abs() < 1e-9);
        assert!(w.intersects(0, None) && !w.intersects(0, Some(1)));
    }
}
