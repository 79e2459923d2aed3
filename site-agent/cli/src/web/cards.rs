//! The last section of the page: alarms, drills and decisions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use maud::{Markup, html};
use tierce_output::html::cards::{render_card, render_list};
use tierce_remedy::Tierce;

use super::page::render_age;
use crate::dashboard::Dashboard;
use crate::format::format_time_with_age;

/// Cards without content are omitted.
pub(super) fn render_cards_section(board: &Dashboard, now: SystemTime) -> Markup {
    html! {
        (render_card("Alarms", &board.alarms, Tierce::Status, |alarm| html! {
            (render_age(&alarm.raised_at, now)) (alarm.text)
        }))
        @if !board.tickets.is_empty() { (render_drills(board, now)) }
        (render_card("Decisions", &board.decisions, Tierce::TicketsHistory, |decision| html! {
            (render_age(&decision.decided_at, now))
            @if let Some(ticket) = &decision.ticket { b { (ticket) } " " }
            (decision.description)
        }))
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
