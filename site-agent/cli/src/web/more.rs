//! The sections below the tickets: alarms, copies, routes and names, nodes, drills, decisions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use maud::{Markup, html};
use tierce_output::html::mark;
use tierce_remedy::Tierce;

use super::page::time;
use crate::board::Board;
use crate::format::moment;
use crate::status::{copy_paint, copy_words};
use crate::table::Paint;

/// Lines of each list: a wall has room for so many, and the command shows the rest.
const LINES: usize = 12;

/// All cards that have something to show.
pub(super) fn section(board: &Board, now: SystemTime) -> Markup {
    html! {
        (card("To look at", &board.alarms, Tierce::Status, |alarm| html! {
            (time(&alarm.at, now)) (alarm.text)
        }))
        (copies(board))
        (card("Routes", &board.routes, Tierce::Route, |route| html! {
            b { (route.ticket) } " " (route.prefix) " "
            span.dim {
                (route.by) " to " (route.router) ", "
                @if let Some(metric) = route.metric { "metric " (metric) } @else { "not announced" }
            }
            " " (mark(route.grade, &route.state))
        }))
        (card("Names", &board.names, Tierce::Dns, |name| html! {
            b { (name.name) } " " (name.site.as_deref().unwrap_or("nobody")) " "
            span.dim { (name.addresses.join(" ")) " by " (name.server) }
            " " (mark(name.grade, &name.state))
        }))
        (nodes(board))
        @if !board.tickets.is_empty() { (drills(board, now)) }
        (card("Decisions", &board.decisions, Tierce::TicketsHistory, |decision| html! {
            (time(&decision.at, now))
            @if let Some(ticket) = &decision.ticket { b { (ticket) } " " }
            (decision.what)
        }))
    }
}

fn card<T>(title: &str, items: &[T], command: Tierce<'_>, line: impl Fn(&T) -> Markup) -> Markup {
    html! { @if !items.is_empty() { section.card { h2 { (title) } (list(items, command, line)) } } }
}

/// The first items, and the command that shows the rest.
fn list<T>(items: &[T], command: Tierce<'_>, line: impl Fn(&T) -> Markup) -> Markup {
    html! {
        ul.rows { @for item in items.iter().take(LINES) { li { (line(item)) } } }
        @if items.len() > LINES {
            p.dim { "and " (items.len() - LINES) " more: " code { (command) } }
        }
    }
}

fn copies(board: &Board) -> Markup {
    let views = board.tickets.iter().map(|t| &t.view);
    let mut all: Vec<_> = views.flat_map(|t| t.copies.iter().map(move |c| (&t.name, c))).collect();
    all.sort_by_key(|(_, copy)| copy_paint(copy.state) == Paint::Good);
    card("Copies of data", &all, Tierce::Status, |(ticket, copy)| {
        html! {
            b { (ticket) } " at " (copy.site) " " (mark(copy_paint(copy.state), copy.state.word()))
            " " span.dim { (copy_words(copy)) }
        }
    })
}

fn nodes(board: &Board) -> Markup {
    let Some(ring) = &board.ring else { return Markup::default() };
    let quorum = if ring.quorate {
        mark(Paint::Good, "quorate")
    } else {
        mark(Paint::Bad, "without quorum")
    };
    let nodes = list(&ring.nodes, Tierce::Nodes, |node| {
        let acts = board.acting.as_ref() == Some(&node.name);
        let state = match &node.absent {
            None if acts => mark(Paint::Good, "in the ring, acts for the site"),
            None => mark(Paint::Good, "in the ring"),
            Some(why) => mark(Paint::Bad, why),
        };
        html! { b { (node.name) } " " (state) }
    });
    html! { section.card { h2 { "Nodes of this site" } p { (quorum) ": " (ring.why) } (nodes) } }
}

fn drills(board: &Board, now: SystemTime) -> Markup {
    let untried = board.tickets.len() - board.drills.len();
    html! {
        section.card {
            h2 { "Drills that passed" }
            (list(&board.drills, Tierce::TicketsShow(&"NAME"), |drill| html! {
                b { (drill.ticket) } " "
                (moment(UNIX_EPOCH + Duration::from_millis(drill.at_ms), now))
            }))
            @if untried > 0 {
                p.dim {
                    (untried) " never tried: " code { (Tierce::DrillSwitchOver(&"NAME")) }
                }
            }
        }
    }
}
