//! Renders the lanes: one timeline per ticket that shows which site held it when. An overlap is
//! hatched and labelled.

use maud::{Markup, html};
use tierce_api::control::TicketState;
use tierce_output::html::timeline::{Bar, BarKind, TimelineChart, Track};

use crate::dashboard::{Dashboard, TicketRow, TimeWindow};
use crate::format::{format_millis, format_utc};

/// The narrowest visible bar, as a fraction of the timeline's width.
const MIN_BAR_WIDTH_FRACTION: f64 = 0.004;
/// Wider than `MIN_BAR_WIDTH_FRACTION`, so that even a brief overlap stands out.
const MIN_OVERLAP_WIDTH_FRACTION: f64 = 0.02;
const MAX_TICKET_TIMELINES: usize = 8;

/// Only the `MAX_TICKET_TIMELINES` most recently changed tickets get a timeline.
pub(super) fn render_holder_timelines(board: &Dashboard, selected: &[&TicketRow]) -> Markup {
    let visible = Dashboard::select_timeline_tickets(selected, MAX_TICKET_TIMELINES);
    if visible.is_empty() {
        return Markup::default();
    }
    let window = Dashboard::timeline_window(&visible, board.received_ms);
    let sites = board.timeline_site_names(&visible);
    html! {
        h2 {
            "Who held what "
            small {
                "in the last " (window.width_label())
                @if selected.len() > visible.len() { ", the " (visible.len()) " that changed last" }
            }
        }
        div.lanes {
            @for ticket in &visible { (render_ticket_timeline(ticket, &sites, window)) }
            p.axis {
                span { (format_axis_time(window.from_ms)) }
                span { (format_axis_time(window.to_ms)) }
            }
        }
    }
}

/// Formats Unix milliseconds as `MM-DD HH:MMZ`.
fn format_axis_time(at_ms: u64) -> String {
    let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(at_ms);
    let full = format_utc(at);
    full.get(5..16).map_or(full.clone(), |short| format!("{short}Z"))
}

fn render_ticket_timeline(ticket: &TicketRow, sites: &[&str], window: TimeWindow) -> Markup {
    let interval = |from_ms, to_ms| window.fraction_at(from_ms)..window.fraction_at(to_ms);
    let tracks = sites.iter().enumerate().map(|(row, &site)| {
        let terms = ticket
            .holder_periods
            .iter()
            .filter(|b| b.site == site && window.intersects(b.from_ms, b.to_ms));
        let bars = terms.map(|b| {
            let is_certain = b.to_ms.is_some() || ticket.view.state != TicketState::Unknown;
            let kind = if is_certain { BarKind::Held(row) } else { BarKind::Unconfirmed(row) };
            let interval = interval(b.from_ms, b.to_ms.unwrap_or(window.to_ms));
            let term = format!("term {}", b.term);
            Bar::new(kind, interval, MIN_BAR_WIDTH_FRACTION, format!("{site}, {term}"))
                .with_label_candidate(term)
        });
        Track::Bars(site.to_owned(), bars.collect())
    });
    let overlaps = ticket.overlaps.iter().filter(|o| window.intersects(o.from_ms, Some(o.to_ms)));
    let overlays = overlaps.clone().map(|o| {
        let tooltip =
            format!("OVERLAP: ran at several sites for {}", format_millis(o.to_ms - o.from_ms));
        Bar::new(
            BarKind::Overlap,
            interval(o.from_ms, o.to_ms),
            MIN_OVERLAP_WIDTH_FRACTION,
            tooltip,
        )
    });
    let holder = ticket.view.site.as_deref().unwrap_or("nobody");
    let timeline = TimelineChart {
        description: format!("{} is held by {holder}", ticket.view.name),
        min_width_px: 280.0,
        tracks: tracks.collect(),
        overlays: overlays.collect(),
    };
    html! {
        div.lane {
            h3 {
                (ticket.view.name)
                @for overlap in overlaps {
                    " "
                    b.overlap {
                        i aria-hidden="true" { "■" }
                        " OVERLAP " (format_millis(overlap.to_ms - overlap.from_ms))
                        @if overlap.is_ongoing { " (now)" } @else { " (over)" }
                    }
                }
            }
            (timeline)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dashboard::sample;

    #[test]
    fn timeline_has_track_per_holder_and_marks_overlap() {
        let board = Dashboard::from_snapshot(sample::snapshot_with_overlap(2));
        let selected: Vec<&TicketRow> = board.tickets.iter().collect();
        let html = render_holder_timelines(&board, &selected).into_string();
        assert!(html.contains("<li>paris</li><li>rome</li>"), "{html}");
        assert!(html.contains("<title>paris, term 6</title>"), "{html}");
        assert!(html.contains("<title>rome, term 9</title>"), "{html}");
        assert!(html.contains("OVERLAP 5 min (now)") && html.contains("url(#hatch)"), "{html}");
        let healthy = Dashboard::from_snapshot(sample::healthy_snapshot(2));
        let selected: Vec<&TicketRow> = healthy.tickets.iter().collect();
        assert!(!render_holder_timelines(&healthy, &selected).into_string().contains("OVERLAP"));
    }
}
