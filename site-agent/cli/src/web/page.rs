//! Renders the web page on the server. The browser script (page.js) only swaps in sections rendered
//! here, so the page has the same content without JavaScript.

use std::time::SystemTime;

use maud::{Markup, html};
use tierce_api::control::Role;
use tierce_output::html::cards::{render_headroom, render_overview};
use tierce_output::html::{css_class, status_badge, timeline};

use super::view::{TICKETS_PER_PAGE, ViewOptions};
use super::{cards, details, lanes};
use crate::dashboard::{Dashboard, MemberRow, SortKey, Staleness, TicketRow};
use crate::format::{format_millis, format_utc, timestamp_and_age};
use crate::table::Tone;

/// A step that is a `tierce` command is wrapped in `<code>`.
pub(super) fn render_next_step(step: &str) -> Markup {
    html! { @if step.starts_with("tierce ") { code { (step) } } @else { (step) } }
}

/// The age of a time stamp, with the exact time as its tooltip.
pub(super) fn render_age(timestamp: &str, now: SystemTime) -> Markup {
    match timestamp_and_age(timestamp, now) {
        Some((moment, ago)) => html! { time title=(moment) { (ago) } " " },
        None if timestamp.is_empty() => Markup::default(),
        None => html! { time { (timestamp) } " " },
    }
}

pub(super) fn render_document(board: &Dashboard, view: &ViewOptions, now: SystemTime) -> String {
    let head = html! {
        title { (board.verdict) " · " (board.tenant) " · tierce" }
        link rel="icon" href="/icon.svg";
        script src="/page.js" defer {}
        noscript { meta http-equiv="refresh" content="5"; }
    };
    let body = html! {
        a.skip href="#tickets" { "Skip to the tickets" }
        p.stale id="lost" role="alert" hidden {}
        (timeline::overlap_hatch_pattern())
        @for (id, content) in render_sections(board, view, now) {
            // The form is outside the updated sections, so that an update keeps what is being
            // typed.
            @if id == "tickets" { (render_filter_form(view)) }
            section id=(id) { (content) }
        }
        footer {
            kbd { "/" } " filter " kbd { "j" } " " kbd { "k" } " tickets "
            kbd { "Enter" } " details " kbd { "Esc" } " back · read only · "
            a href="/api/snapshot" { "JSON" }
        }
    };
    tierce_output::html::render_document(&head, &body)
}

/// The sections that the script updates, each with its `id`, in the order of the page.
pub(super) fn render_sections(
    board: &Dashboard,
    view: &ViewOptions,
    now: SystemTime,
) -> [(&'static str, Markup); 7] {
    let selected = view.filter_and_order.filter_and_sort(&board.tickets);
    [
        ("head", render_header(board, now)),
        ("sites", render_sites(&board.sites)),
        ("lanes", lanes::render_holder_timelines(board, &selected)),
        ("ticket", details::render_ticket_details(board, view, now)),
        ("tickets", render_tickets(board, &selected, view, now)),
        ("overview", render_overview(&board.overview)),
        ("more", cards::render_cards_section(board, now)),
    ]
}

fn render_header(board: &Dashboard, now: SystemTime) -> Markup {
    let has_response = board.received_ms > 0;
    html! {
        @if let Some(Staleness { since, reason }) = board.staleness(now) {
            p.stale role="alert" {
                b { "Stale since " @if has_response { (format_utc(since)) } @else { "the \
                     beginning" } }
                ": " (reason)
            }
        }
        div.verdict.(css_class(board.grade)) {
            i aria-hidden="true" { (board.grade.symbol()) }
            div {
                h1 { (board.headline) }
                @if !board.next_step.is_empty() {
                    p { "Next: " (render_next_step(&board.next_step)) }
                }
            }
        }
        p.about {
            @if has_response {
                "tenant " b { (board.tenant) } " · seen from " b { (board.member) }
                @if let Some(leader) = &board.leader { " · leader " (leader) }
                " · takeover within " (format_millis(board.worst_takeover_ms)) " at worst"
            }
        }
    }
}

fn render_sites(sites: &[MemberRow]) -> Markup {
    html! {
        h2 { "Sites and links" }
        ul.sites {
            @for site in sites {
                li.(css_class(site.grade)) {
                    h3 { (site.name) " " small { (site.role) } }
                    p { (status_badge(site.grade, &site.state)) }
                    p.dim {
                        @if site.role == Role::Site {
                            "holds " b { (site.held_tickets) }
                            @if site.held_tickets == 1 { " ticket" } @else { " tickets" }
                            @if site.rtt_ms.is_some() { " · " }
                        }
                        @if let Some(rtt) = site.rtt_ms {
                            "round trip " b { (format!("{rtt:.1} ms")) }
                        }
                    }
                    @if let Some(headroom) = &site.headroom { (render_headroom(headroom)) }
                }
            }
        }
    }
}

fn render_filter_form(view: &ViewOptions) -> Markup {
    html! {
        form id="filter" role="search" {
            label for="q" { "Tickets" }
            input id="q" name="q" type="search" value=(view.filter_and_order.filter)
                autocomplete="off" placeholder="name, state, site or mode";
            input type="hidden" name="sort" value=(view.filter_and_order.sort_key.as_str());
            button { "Filter" }
        }
    }
}

fn render_tickets(
    board: &Dashboard,
    selected: &[&TicketRow],
    view: &ViewOptions,
    now: SystemTime,
) -> Markup {
    let current = |filter: &str| (view.filter_and_order.filter == filter).then_some("true");
    // Clamp to the last page, in case the list has shrunk since the offset was chosen.
    let from = view
        .first_ticket_index
        .min(selected.len().saturating_sub(1) / TICKETS_PER_PAGE * TICKETS_PER_PAGE);
    html! {
        p.states {
            a href=(view.with_filter("").to_query()) aria-current=[current("")] {
                "all " (board.tickets.len())
            }
            @for (state, count) in &board.ticket_counts {
                a href=(view.with_filter(state).to_query()) aria-current=[current(state)] {
                    (status_badge(state.parse().map_or(Tone::Bad, Tone::from_ticket_state), state))
                    " " (count)
                }
            }
        }
        @if board.tickets.is_empty() {
            p.dim { "There are no tickets." }
        } @else if selected.is_empty() {
            p.dim { "No ticket matches the filter." }
        } @else {
            table {
                thead { tr {
                    (render_column_header(view, SortKey::Name, "Ticket"))
                    (render_column_header(view, SortKey::State, "State"))
                    (render_column_header(view, SortKey::Site, "Site"))
                    (render_column_header(view, SortKey::LastChange, "Since"))
                    (render_column_header(view, SortKey::Urgency, "Because"))
                    th scope="col" { "Next" }
                } }
                tbody {
                    @for t in selected.iter().skip(from).take(TICKETS_PER_PAGE) {
                        (render_ticket_row(t, view, now))
                    }
                }
            }
            @if selected.len() > TICKETS_PER_PAGE {
                (render_pagination(view, from, selected.len()))
            }
        }
    }
}

fn render_column_header(view: &ViewOptions, order: SortKey, heading: &str) -> Markup {
    let (direction, arrow) =
        match (view.filter_and_order.sort_key == order, view.filter_and_order.is_reversed) {
            (false, _) => ("none", ""),
            (true, false) => ("ascending", " ▴"),
            (true, true) => ("descending", " ▾"),
        };
    let tooltip = (order == SortKey::Urgency).then_some("tickets that need attention come first");
    html! {
        th scope="col" aria-sort=(direction) {
            a id={ "by-" (order.as_str()) } href=(view.with_toggled_sort(order).to_query())
                title=[tooltip]
            {
                (heading) (arrow)
            }
        }
    }
}

fn render_ticket_row(t: &TicketRow, view: &ViewOptions, now: SystemTime) -> Markup {
    let name = &t.view.name;
    html! {
        tr.(css_class(t.grade)) {
            th scope="row" {
                a.t id={ "t-" (name) } href=(view.with_detail_ticket(Some(name)).to_query()) {
                    (name)
                }
            }
            td { (status_badge(t.grade, t.state_label())) }
            td {
                (t.view.site.as_deref().unwrap_or("–"))
                @if let Some(term) = t.view.term { " " small { "term " (term) } }
            }
            td { (t.format_state_age(now).unwrap_or_default()) }
            td.w { (t.state_reason()) }
            td.w { span.dim[t.grade == Tone::Good] { (render_next_step(&t.next_step())) } }
        }
    }
}

fn render_pagination(view: &ViewOptions, from: usize, total: usize) -> Markup {
    let (previous, to) =
        (from.saturating_sub(TICKETS_PER_PAGE), total.min(from + TICKETS_PER_PAGE));
    html! {
        nav aria-label="pages" {
            (from + 1) " to " (to) " of " (total)
            @if from > 0 {
                " "
                a id="earlier" href=(view.with_first_ticket_index(previous).to_query()) {
                    "‹ previous"
                }
            }
            @if to < total {
                " "
                a id="later" href=(view.with_first_ticket_index(to).to_query()) { "next ›" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use tierce_remedy::{Remedy, remedy};

    use super::*;
    use crate::dashboard::sample;

    fn sample_time() -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(sample::NOW_MS)
    }

    #[test]
    fn copies_card_shows_lag_and_estimated_loss() {
        let board = Dashboard::from_snapshot(sample::healthy_snapshot(3));
        let page = render_document(&board, &ViewOptions::default(), sample_time());
        assert!(page.contains("1MiB behind; a failover loses up to 3MiB (estimate)"), "{page}");
    }

    #[test]
    fn untrusted_text_is_escaped_everywhere() {
        let payload = "\"><script>alert(1)</script>'&\u{1b}[31m";
        let mut snapshot = sample::healthy_snapshot(3);
        let ticket = &mut snapshot.status.tickets[0];
        for field in [&mut ticket.name, &mut ticket.reason, &mut ticket.until, &mut ticket.since] {
            payload.clone_into(field);
        }
        ticket.remedy = remedy!("{payload}");
        ticket.site = Some(payload.to_owned());
        ticket.routes[0].peers[0].state = payload.to_owned();
        ticket.copies[0].detail = payload.to_owned();
        ticket.resources[0].last_result = payload.to_owned();
        ticket.grant_blockers.insert(payload.to_owned(), payload.to_owned());
        snapshot.status.members[0].name = payload.to_owned();
        snapshot.status.members[1].refusal_reason = Some(payload.to_owned());
        snapshot.status.reason = payload.to_owned();
        snapshot.status.remedy = remedy!("{} {payload}", tierce_remedy::PROGRAM_NAME);
        snapshot.status.tenant = payload.to_owned();
        snapshot.status.alarms[0].text = payload.to_owned();
        snapshot.unreachable_observers = vec![payload.to_owned()];
        let mut decisions = (*snapshot.decisions).clone();
        decisions[0].description = payload.to_owned();
        decisions[1].ticket = Some(payload.to_owned());
        snapshot.decisions = decisions.into();
        let board = Dashboard::from_snapshot(snapshot);
        let mut view = ViewOptions::default().with_detail_ticket(Some(payload));
        for filter in ["", payload] {
            view.filter_and_order.filter = filter.to_owned();
            let page = render_document(&board, &view, sample_time());
            assert!(!page.contains("<script>") && !page.contains('\u{1b}'), "{page}");
            assert!(!page.contains("\"\"&gt;") && page.contains("&lt;script&gt;"), "{page}");
            assert_eq!(page.matches("<script").count(), 1, "only the page's own script tag");
        }
    }

    #[test]
    fn thousand_tickets_are_paginated() {
        let board = Dashboard::from_snapshot(sample::healthy_snapshot(1_000));
        let rows = |view: &ViewOptions| {
            let page = render_document(&board, view, sample_time());
            assert!(page.len() < 100_000, "{} bytes", page.len());
            (page.matches("<th scope=\"row\">").count(), page)
        };
        let (count, page) = rows(&ViewOptions::default());
        assert!(count == TICKETS_PER_PAGE && page.contains("1 to 50 of 1000"), "{page}");
        assert!(page.contains("href=\"?from=50\""), "{page}");
        let (count, page) = rows(&ViewOptions::default().with_first_ticket_index(990));
        assert!(count == TICKETS_PER_PAGE && page.contains("951 to 1000 of 1000"), "{page}");
        let (count, page) = rows(&ViewOptions::default().with_filter("nothing"));
        assert!(count == 0 && page.contains("No ticket matches the filter."), "{page}");
    }

    #[test]
    fn page_without_agent_is_stale_and_unknown() {
        let error =
            crate::failure::Failure::new(69, "no agent", "", Remedy::default(), Remedy::default())
                .view;
        let page = render_document(
            &Dashboard::default().with_poll_error(*error),
            &ViewOptions::default(),
            sample_time(),
        );
        assert!(page.contains("<b>Stale since the beginning</b>: no agent"), "{page}");
        assert!(page.contains("<h1>unknown: no agent has answered yet</h1>"), "{page}");
    }
}
