//! Presents the sites' headroom and the tickets' lapses, and warns of a profile that is too tight.

use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_api::headroom::{HeadroomView, LapseView};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::headroom::{full_headroom, max_safe_delay};
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::Ticket;

use super::AgentSnapshot;
use crate::format::{format_duration, format_utc, saturating_millis};

impl AgentSnapshot {
    /// Without a `stop_budget`, the profile's applies.
    pub(crate) fn headroom_view(
        &self,
        site: &MemberName,
        stop_budget: Option<Duration>,
    ) -> Option<HeadroomView> {
        let (report, timing) = (self.local.headroom.get(site)?, self.member_state.ledger_timing()?);
        let full = full_headroom(&timing, stop_budget.unwrap_or(timing.stop_budget));
        let ordinary_delay = report.slowest_ordinary.map_or(Duration::ZERO, |sample| sample.delay);
        Some(HeadroomView {
            least_ms: saturating_millis(full.saturating_sub(report.slowest.delay)),
            full_ms: saturating_millis(full),
            at: format_utc(report.slowest.wall_ms),
            cause: report.slowest.cause,
            ordinary_delay_ms: saturating_millis(ordinary_delay),
            tight: ordinary_delay > max_safe_delay(&timing),
        })
    }

    pub(super) fn headroom_warnings(&self) -> Vec<Finding> {
        let warning = |site: &MemberName| {
            let view = self.headroom_view(site, None).filter(|view| view.tight)?;
            let sample = self.local.headroom.get(site)?.slowest_ordinary?;
            let text = format!(
                "{site} has little headroom: a renewal was {} late at {} ({}), and a delay of {} \
                 stops its services",
                format_duration(sample.delay),
                format_utc(sample.wall_ms / 1_000 * 1_000),
                sample.cause,
                format_duration(Duration::from_millis(view.full_ms))
            );
            Some(Finding::site_fault(text, remedy!("at {site}: {}", Tierce::ConfigAdvise)))
        };
        self.member_state.voting_sites().iter().filter_map(warning).collect()
    }
}

pub(super) fn last_lapse_view(ticket: &Ticket) -> Option<LapseView> {
    let lapses =
        ticket.records.iter().filter_map(|(site, record)| Some((site, record.last_lapse?)));
    let (site, lapse) = lapses.max_by_key(|(_, lapse)| lapse.wall_ms)?;
    Some(LapseView {
        site: site.to_string(),
        duration_ms: saturating_millis(lapse.duration),
        cause: lapse.cause,
        ended_at: format_utc(lapse.wall_ms),
    })
}
