//! The sections below the tickets: alarms, copies, routes and names, nodes, drills, decisions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use maud::{Markup, html};
use tierce_output::html::status_badge;
use tierce_remedy::Tierce;

use super::page::render_age;
use crate::dashboard::Dashboard;
use crate::format::format_time_with_age;
use crate::status::{format_copy_detail, tone_for_copy_state};
use crate::table::Tone;

/// Keeps a card small enough for a wall display.
const MAX_CARD_ROWS: usize = 12;

/// Cards without content are omitted.
pub(super) fn render_cards_section(board: &Dashboard, now: SystemTime) -> Markup {
    html! {
        (render_card("Alarms", &board.alarms, Tierce::Status, |alarm| html! {
            (render_age(&alarm.raised_at, now)) (alarm.text)
        }))
        (render_copies(board))
        (render_card("Routes", &board.routes, Tierce::Route, |route| html! {
            b { (route.ticket) } " " (route.prefix) " "
            span.dim {
                (route.announced_by) " to " (route.router) ", "
                @if let Some(metric) = route.metric { "metric " (metric) } @else { "not announced" }
            }
            " " (status_badge(route.grade, &route.state))
        }))
        (render_card("Names", &board.dns_rows, Tierce::Dns, |name| html! {
            b { (name.name) } " " (name.site.as_deref().unwrap_or("nobody")) " "
            span.dim { (name.addresses.join(" ")) " by " (name.server) }
            " " (status_badge(name.grade, &name.state))
        }))
        (render_nodes(board))
        @if !board.tickets.is_empty() { (render_drills(board, now)) }
        (render_card("Decisions", &board.decisions, Tierce::TicketsHistory, |decision| html! {
            (render_age(&decision.decided_at, now))
            @if let Some(ticket) = &decision.ticket { b { (ticket) } " " }
            (decision.description)
        }))
    }
}

fn render_card<T>(
    title: &str,
    items: &[T],
    command: Tierce<'_>,
    render_item: impl Fn(&T) -> Markup,
) -> Markup {
    html! {
        @if !items.is_empty() {
            section.card { h2 { (title) } (render_list(items, command, render_item)) }
        }
    }
}

/// Beyond `MAX_CARD_ROWS` items, refers the viewer to `command` for the rest.
fn render_list<T>(items: &[T], command: Tierce<'_>, render_item: impl Fn(&T) -> Markup) -> Markup {
    html! {
        ul.rows { @for item in items.iter().take(MAX_CARD_ROWS) { li { (render_item(item)) } } }
        @if items.len() > MAX_CARD_ROWS {
            p.dim { "and " (items.len() - MAX_CARD_ROWS) " more: " code { (command) } }
        }
    }
}

fn render_copies(board: &Dashboard) -> Markup {
    let views = board.tickets.iter().map(|t| &t.view);
    let mut rows: Vec<_> = views.flat_map(|t| t.copies.iter().map(move |c| (&t.name, c))).collect();
    rows.sort_by_key(|(_, copy)| tone_for_copy_state(copy.state) == Tone::Good);
    render_card("Copies of data", &rows, Tierce::Status, |(ticket, copy)| {
        html! {
            b { (ticket) } " at " (copy.site) " "
            (status_badge(tone_for_copy_state(copy.state), copy.state.word()))
            " " span.dim { (format_copy_detail(copy)) }
        }
    })
}

fn render_nodes(board: &Dashboard) -> Markup {
    let Some(ring) = &board.ring else { return Markup::default() };
    let quorum = if ring.quorate {
        status_badge(Tone::Good, "quorate")
    } else {
        status_badge(Tone::Bad, "without quorum")
    };
    let nodes = render_list(&ring.nodes, Tierce::Nodes, |node| {
        let is_acting = board.active_node.as_ref() == Some(&node.name);
        let state = match &node.absence_reason {
            None if is_acting => status_badge(Tone::Good, "in the ring, acts for the site"),
            None => status_badge(Tone::Good, "in the ring"),
            Some(reason) => status_badge(Tone::Bad, reason),
        };
        html! { b { (node.name) } " " (state) }
    });
    html! {
        section.card {
            h2 { "Nodes of this site" }
            p { (quorum) ": " (ring.quorum_reason) }
            (nodes)
        }
    }
}

fn render_drills(board: &Dashboard, now: SystemTime) -> Markup {
    let undrilled_count = board.tickets.len() - board.drills.len();
    html! {
        section.card {
            h2 { "Drills that passed" }
            (render_list(&board.drills, Tierce::TicketsShow(&"NAME"), |drill| html! {
                b { (drill.ticket) } " "
                (format_time_with_age(UNIX_EPOCH + Duration::from_millis(drill.at_ms), now))
            }))
            @if undrilled_count > 0 {
                p.dim {
                    (undrilled_count) " without a passed drill: "
                    code { (Tierce::DrillSwitchOver(&"NAME")) }
                }
            }
        }
    }
}
