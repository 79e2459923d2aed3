//! The panels below the tickets: holders, routes and names, nodes, drills, the log, copies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Borders, Paragraph};
use tierce_output::overview::{format_copy_detail, tone_for_copy_state};
use tierce_remedy::Tierce;

use super::draw::{Theme, format_panel_tab_bar};
use super::screen::Panel;
use crate::dashboard::{Dashboard, TicketRow, TimeWindow};
use crate::format::{escape_controls, format_rfc3339_with_age, format_time_with_age};
use crate::table::Tone;

/// In characters. Longer ticket names are truncated beside their timeline.
const MAX_TICKET_NAME_WIDTH: usize = 16;
/// The colours of the sites in the timeline. They repeat from the fifth site on, which is harmless
/// because each site also has its own letter.
const SITE_COLOURS: [Color; 4] = [Color::Blue, Color::Yellow, Color::Magenta, Color::Cyan];

/// Lines that do not fit are replaced by "and N more".
pub(super) fn draw_panel(
    frame: &mut Frame<'_>,
    area: Rect,
    dashboard: &Dashboard,
    visible: &[&TicketRow],
    panel: Panel,
    now: SystemTime,
    theme: Theme,
) {
    let block = Block::new().borders(Borders::TOP).title(format_panel_tab_bar(panel));
    let inner = block.inner(area);
    let (width, height) = (usize::from(inner.width), usize::from(inner.height));
    let mut lines = match panel {
        Panel::HolderTimeline => holder_timeline_lines(dashboard, visible, width, height, theme),
        Panel::RoutesAndNames => route_and_dns_lines(dashboard, theme),
        Panel::Nodes => node_lines(dashboard, theme),
        Panel::Drills => drill_lines(dashboard, now),
        Panel::Log => log_lines(dashboard, now, theme),
        Panel::Copies => data_copy_lines(visible, theme),
    };
    if lines.len() > height && height > 0 {
        let more = lines.len() - height + 1;
        lines.truncate(height - 1);
        lines.push(Line::from(format!("and {more} more")));
    }
    frame.render_widget(Paragraph::new(Text::from(lines)).block(block), area);
}

/// Each site gets the first unused character of its name, or else a digit.
fn assign_site_letters(sites: &[&str]) -> Vec<char> {
    let mut taken: Vec<char> = Vec::new();
    for site in sites {
        let candidates =
            site.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase());
        let free = candidates.chain('0'..='9').find(|c| !taken.contains(c));
        taken.push(free.unwrap_or('?'));
    }
    taken
}

fn holder_timeline_lines(
    dashboard: &Dashboard,
    visible: &[&TicketRow],
    width: usize,
    height: usize,
    theme: Theme,
) -> Vec<Line<'static>> {
    let visible = Dashboard::select_timeline_tickets(visible, height.saturating_sub(1));
    let window = Dashboard::timeline_window(&visible, dashboard.received_ms);
    let sites = dashboard.timeline_site_names(&visible);
    let letters = assign_site_letters(&sites);
    let name_width = visible
        .iter()
        .map(|t| t.view.name.chars().count())
        .max()
        .unwrap_or(0)
        .min(MAX_TICKET_NAME_WIDTH);
    let mut legend = vec![Span::raw(format!("the last {}: ", window.width_label()))];
    for (i, (site, letter)) in sites.iter().zip(&letters).enumerate() {
        legend.push(Span::styled(format!("{letter}"), site_style(i, theme)));
        legend.push(Span::raw(format!(" {}  ", escape_controls(site))));
    }
    legend.push(Span::raw("· nobody"));
    let mut lines = vec![Line::from(legend)];
    for t in visible {
        let ticket_name: String = escape_controls(&t.view.name).chars().take(name_width).collect();
        let mut spans = vec![Span::raw(format!("{ticket_name:<name_width$} "))];
        let label = if t.overlaps.is_empty() { "" } else { " OVERLAP" };
        let slots = width.saturating_sub(name_width + 1 + label.len());
        spans.extend(timeline_spans(t, window, slots, (&sites, &letters), theme));
        spans.push(Span::styled(label, theme.style_for(Tone::Bad)));
        lines.push(Line::from(spans));
    }
    lines
}

fn site_style(i: usize, theme: Theme) -> Style {
    if theme.use_colour {
        Style::new().fg(Color::Black).bg(SITE_COLOURS[i % SITE_COLOURS.len()])
    } else {
        Style::new()
    }
}

/// Each time slot shows the letter of its last holder, or `X` if an overlap touches it.
fn timeline_spans(
    t: &TicketRow,
    window: TimeWindow,
    slots: usize,
    (sites, letters): (&[&str], &[char]),
    theme: Theme,
) -> Vec<Span<'static>> {
    let slot_at = |at_ms: u64| (window.fraction_at(at_ms) * slots as f64) as usize;
    let mut line: Vec<(char, Style)> = vec![('·', Style::new()); slots];
    let mut fill = |from_ms: u64, to_ms: u64, cell: (char, Style)| {
        let from = slot_at(from_ms).min(slots.saturating_sub(1));
        let to = slot_at(to_ms).max(from + 1).min(slots);
        for slot in line.get_mut(from..to).unwrap_or_default() {
            *slot = cell;
        }
    };
    for bar in t.holder_periods.iter().filter(|b| window.intersects(b.from_ms, b.to_ms)) {
        if let Some(i) = sites.iter().position(|site| *site == bar.site) {
            let to = bar.to_ms.unwrap_or(window.to_ms);
            fill(bar.from_ms, to, (letters[i], site_style(i, theme)));
        }
    }
    let bad = theme.style_for(Tone::Bad).add_modifier(Modifier::REVERSED);
    for o in t.overlaps.iter().filter(|o| window.intersects(o.from_ms, Some(o.to_ms))) {
        fill(o.from_ms, o.to_ms, ('X', bad));
    }
    let mut spans: Vec<Span<'static>> = Vec::new();
    for run in line.chunk_by(|a, b| a == b) {
        let (letter, style) = run[0];
        spans.push(Span::styled(letter.to_string().repeat(run.len()), style));
    }
    spans
}

fn route_and_dns_lines(dashboard: &Dashboard, theme: Theme) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for r in &dashboard.routes {
        let announcement = r.metric.map_or("not announced".to_owned(), |m| format!("metric {m}"));
        let text = format!(
            "{} {} by {} to {}, {announcement}  ",
            r.ticket, r.prefix, r.announced_by, r.router
        );
        lines.push(Line::from(vec![
            Span::raw(escape_controls(&text)),
            theme.status_badge(r.grade, &r.state),
        ]));
    }
    for n in &dashboard.dns_rows {
        let site = n.site.as_deref().unwrap_or("nobody");
        let text = format!("{} is at {site} {} by {}  ", n.name, n.addresses.join(" "), n.server);
        lines.push(Line::from(vec![
            Span::raw(escape_controls(&text)),
            theme.status_badge(n.grade, &n.state),
        ]));
    }
    lines_or_placeholder(lines, "no ticket has a route or a DNS name here")
}

fn data_copy_lines(visible: &[&TicketRow], theme: Theme) -> Vec<Line<'static>> {
    let all =
        visible.iter().flat_map(|t| t.view.copies.iter().map(move |copy| (&t.view.name, copy)));
    let lines = all.map(|(ticket, copy)| {
        Line::from(vec![
            Span::raw(escape_controls(&format!("{ticket} at {}  ", copy.site))),
            theme.status_badge(tone_for_copy_state(copy.state), copy.state.word()),
            Span::raw(escape_controls(&format!("  {}", format_copy_detail(copy)))),
        ])
    });
    lines_or_placeholder(lines.collect(), "none of these tickets has data")
}

fn lines_or_placeholder(
    lines: Vec<Line<'static>>,
    placeholder: &'static str,
) -> Vec<Line<'static>> {
    if lines.is_empty() { vec![Line::from(placeholder)] } else { lines }
}

fn node_lines(dashboard: &Dashboard, theme: Theme) -> Vec<Line<'static>> {
    let Some(ring) = &dashboard.overview.nodes else {
        return vec![Line::from("this site has no nodes of its own, or none answers here")];
    };
    let (grade, label) =
        if ring.quorate { (Tone::Good, "quorate") } else { (Tone::Bad, "without quorum") };
    let reason = Span::raw(format!(": {}", escape_controls(&ring.quorum_reason)));
    let mut lines = vec![Line::from(vec![theme.status_badge(grade, label), reason])];
    for node in &ring.members {
        let state = Span::raw(format!(" {}", escape_controls(&node.state)));
        lines.push(Line::from(vec![theme.status_badge(node.grade, &node.name), state]));
    }
    lines
}

fn drill_lines(dashboard: &Dashboard, now: SystemTime) -> Vec<Line<'static>> {
    let untested = dashboard.tickets.len().saturating_sub(dashboard.drills.len());
    let mut lines = Vec::new();
    if untested > 0 {
        let hint = format!("never tried: {}", Tierce::DrillSwitchOver(&"NAME"));
        lines.push(Line::from(format!("{untested} of {} {hint}", dashboard.tickets.len())));
    }
    lines.extend(dashboard.drills.iter().map(|d| {
        let at = UNIX_EPOCH + Duration::from_millis(d.at_ms);
        Line::from(format!(
            "{} passed {}",
            escape_controls(&d.ticket),
            format_time_with_age(at, now)
        ))
    }));
    lines_or_placeholder(lines, "there are no tickets")
}

/// Keeps only the relative time, because the panel has no room for the timestamp.
fn format_age(at: &str, now: SystemTime) -> String {
    let whole = format_rfc3339_with_age(at, now);
    let short = whole.split_once(" (").map(|(_, ago)| ago.trim_end_matches(')').to_owned());
    format!("{:>11}", short.unwrap_or(whole))
}

fn log_lines(dashboard: &Dashboard, now: SystemTime, theme: Theme) -> Vec<Line<'static>> {
    let alarm = |a: &tierce_api::control::AlarmView| {
        let at = Span::raw(format_age(&a.raised_at, now) + "  ");
        Line::from(vec![at, theme.status_badge(Tone::Warn, &a.text)])
    };
    let mut lines: Vec<Line<'static>> = dashboard.alarms.iter().take(4).map(alarm).collect();
    lines.extend(dashboard.decisions.iter().map(|d| {
        let ticket = d.ticket.as_deref().unwrap_or("");
        Line::from(format!(
            "{}  {} {}",
            format_age(&d.decided_at, now),
            escape_controls(ticket),
            escape_controls(&d.description)
        ))
    }));
    lines_or_placeholder(lines, "nothing was decided yet")
}
