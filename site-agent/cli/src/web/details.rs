//! Renders the section of the web page that shows the selected ticket's state, resources and latest
//! decisions.

use std::time::SystemTime;

use maud::{Markup, Render, html};
use tierce_api::control::{FailoverMode, ResourceState};
use tierce_output::html::status_badge;

use super::page::{render_age, render_next_step};
use super::view::ViewOptions;
use crate::dashboard::{Dashboard, TicketRow};
use crate::format::{format_budget_millis, format_rfc3339_with_age};
use crate::status::format_headroom;
use crate::table::Tone;

const MAX_DECISIONS_IN_DETAILS: usize = 10;

/// Returns empty markup if the viewer has not selected a ticket.
pub(super) fn render_ticket_details(
    board: &Dashboard,
    view: &ViewOptions,
    now: SystemTime,
) -> Markup {
    let Some(name) = &view.detail_ticket else { return Markup::default() };
    let decisions =
        board.decisions.iter().filter(|decision| decision.ticket.as_ref() == Some(name));
    html! {
        article {
            h2 {
                (name) " "
                a id="back" href=(view.with_detail_ticket(None).to_query()) { "close" }
            }
            @if let Some(ticket) = board.find_ticket(name) {
                dl { (render_properties(ticket, now)) }
                ol.log {
                    @for decision in decisions.take(MAX_DECISIONS_IN_DETAILS) {
                        li { (render_age(&decision.decided_at, now)) (decision.description) }
                    }
                }
            } @else {
                p.dim { "There is no such ticket." }
            }
        }
    }
}

/// A property without a value is left out.
fn render_property(name: &str, value: impl Render) -> Markup {
    let value = html! { (value) };
    html! { @if !value.0.is_empty() { dt { (name) } dd { (value) } } }
}

fn render_properties(ticket: &TicketRow, now: SystemTime) -> Markup {
    let view = &ticket.view;
    let state_tone = |state| match state {
        ResourceState::Running => Tone::Good,
        ResourceState::Failed | ResourceState::Unknown => Tone::Bad,
        _ => Tone::Plain,
    };
    html! {
        (render_property("state", status_badge(ticket.grade, ticket.state_label())))
        dt { "site" }
        dd {
            (view.site.as_deref().unwrap_or("none"))
            @if let Some(n) = view.term { ", term " (n) }
        }
        (render_property("since", format_rfc3339_with_age(&view.since, now)))
        (render_property("until", &view.until))
        (render_property("because", ticket.state_reason()))
        (render_property("next", render_next_step(&ticket.next_step())))
        (render_property("blip budget", format!("a network outage shorter than {} never moves the \
             ticket", format_budget_millis(view.blip_budget_ms))))
        @if let Some(headroom) = &view.headroom {
            (render_property("headroom", format_headroom(headroom, now)))
        }
        (render_property("mode", view.policy.mode.map_or("", FailoverMode::word)))
        (render_property("protection", view.protection.join(", ")))
        @for (site, obstacle) in &view.grant_blockers {
            dt { "at " (site) }
            @if obstacle.is_empty() {
                dd { (status_badge(Tone::Good, "nothing stands against a grant")) }
            } @else {
                dd { (status_badge(Tone::Warn, obstacle)) }
            }
        }
        @for resource in &view.resources {
            dt { "resource " (resource.id) }
            dd {
                (status_badge(state_tone(resource.state), resource.state.word()))
                @if !resource.last_result.is_empty() { ": " (resource.last_result) }
            }
        }
    }
}
