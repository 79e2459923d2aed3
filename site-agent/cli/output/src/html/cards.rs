//! The cards that the web page and the reports share: nodes, copies, routes, names and headroom.

use maud::{Markup, Render, html};
use tierce_api::headroom::HeadroomView;
use tierce_remedy::Tierce;

use super::{css_class, status_badge};
use crate::format::format_millis;
use crate::overview::{ClusterOverview, format_copy_detail, tone_for_copy_state};
use crate::table::Tone;

/// Keeps a card small enough for a wall display.
const MAX_CARD_ROWS: usize = 12;

/// Renders nothing without items.
pub fn render_card<T>(
    title: impl Render,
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
pub fn render_list<T>(
    items: &[T],
    command: Tierce<'_>,
    render_item: impl Fn(&T) -> Markup,
) -> Markup {
    html! {
        ul.rows { @for item in items.iter().take(MAX_CARD_ROWS) { li { (render_item(item)) } } }
        @if items.len() > MAX_CARD_ROWS {
            p.dim { "and " (items.len() - MAX_CARD_ROWS) " more: " code { (command) } }
        }
    }
}

/// Renders one card each for the nodes, copies, routes and names, if the cluster has any.
pub fn render_overview(overview: &ClusterOverview) -> Markup {
    let copies = overview.copies.iter().flat_map(|(t, copies)| copies.iter().map(move |c| (t, c)));
    let copies = sort_faults_first(copies, |(_, copy)| tone_for_copy_state(copy.state));
    let routes = sort_faults_first(&overview.routes, |route| route.grade);
    let names = sort_faults_first(&overview.names, |name| name.grade);
    let routes_title = html! { "Routes " small { "from " (overview.member) } };
    html! {
        (render_nodes(overview))
        (render_card("Copies of data", &copies, Tierce::Status, |(ticket, copy)| html! {
            span { strong { (ticket) } " at " (copy.site) }
            (status_badge(tone_for_copy_state(copy.state), copy.state.word()))
            p.dim { (format_copy_detail(copy)) }
        }))
        (render_card(routes_title, &routes, Tierce::Route, |route| html! {
            span { strong { (route.ticket) } " " (route.prefix) }
            (status_badge(route.grade, &route.state))
            p.dim {
                (route.announced_by) @if !route.router.is_empty() { " to " (route.router) } ", "
                @if let Some(metric) = route.metric { "metric " (metric) } @else { "not announced" }
            }
        }))
        (render_card("Names", &names, Tierce::Dns, |name| html! {
            span { strong { (name.name) } @if let Some(site) = &name.site { " at " (site) } }
            (status_badge(name.grade, &name.state))
            p.dim {
                @if !name.addresses.is_empty() { (name.addresses.join(" ")) ", from " }
                "server " (name.server)
            }
        }))
    }
}

/// A card shows only its first rows, and must not hide a fault.
fn sort_faults_first<T>(rows: impl IntoIterator<Item = T>, tone: impl Fn(&T) -> Tone) -> Vec<T> {
    let mut rows: Vec<T> = rows.into_iter().collect();
    rows.sort_by_key(|row| (tone(row) != Tone::Bad, tone(row) != Tone::Warn));
    rows
}

fn render_nodes(overview: &ClusterOverview) -> Markup {
    let Some(nodes) = &overview.nodes else { return Markup::default() };
    let (tone, quorum) =
        if nodes.quorate { (Tone::Good, "quorate") } else { (Tone::Bad, "without quorum") };
    let members = sort_faults_first(&nodes.members, |node| node.grade);
    html! {
        section.card {
            h2 { "Nodes " small { "of " (overview.member) } }
            (render_list(&members, Tierce::Nodes, |node| html! {
                strong { (node.name) } (status_badge(node.grade, &node.state))
            }))
            p.dim { (status_badge(tone, quorum)) ": " (nodes.quorum_reason) }
        }
    }
}

/// Renders the least headroom of the last hour as a text and a gauge.
pub fn render_headroom(headroom: &HeadroomView) -> Markup {
    let percent = (headroom.least_ms.saturating_mul(100) / headroom.full_ms.max(1)).min(100);
    // Restarts and rare outages use headroom too, but status does not warn of them.
    let tone = match percent {
        _ if headroom.tight => Tone::Warn,
        0..50 => Tone::Plain,
        _ => Tone::Good,
    };
    let tooltip = "the time that was left until a stop when a renewal arrived";
    html! {
        div.headroom.(css_class(tone)) title=(tooltip) {
            p.dim {
                "lease headroom " strong { (format_millis(headroom.least_ms)) }
                " of " (format_millis(headroom.full_ms))
                @if headroom.tight { " " (status_badge(tone, "low")) }
            }
            svg aria-hidden="true" width="100%" height="6" {
                rect.track width="100%" height="6" rx="3" {}
                rect.gauge width={ (percent) "%" } height="6" rx="3" {}
            }
            small.dim {
                "the least in the last hour"
                @if tone != Tone::Good { ", cause " (headroom.cause.word()) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::RouteRow;

    #[test]
    fn full_card_still_shows_the_fault() {
        let route =
            |grade, state: &str| RouteRow { grade, state: state.into(), ..RouteRow::default() };
        let mut routes = vec![route(Tone::Good, "announced"); MAX_CARD_ROWS];
        routes.push(route(Tone::Bad, "no session"));
        let page = render_overview(&ClusterOverview { routes, ..ClusterOverview::default() }).0;
        assert!(page.contains("no session") && page.contains("and 1 more"), "{page}");
    }
}
