//! Draws one frame of `tierce top`. Whatever a colour shows is also shown by a word or a symbol, so
//! the screen is readable without colour.

use std::fmt::Write as _;
use std::time::SystemTime;
use tierce_api::control::Role;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Borders, Cell, Paragraph, Row, Table, Wrap};

use super::panels;
use super::screen::{Panel, ScreenState};
use crate::dashboard::{Dashboard, MemberRow, Staleness, TicketRow};
use crate::format::{escape_controls, format_millis, format_rfc3339_with_age, format_utc};
use crate::table::Tone;
use crate::tickets::format_ticket;

/// The height of the lower panel in lines, including its title.
const LOWER_PANEL_HEIGHT: u16 = 9;
const MAX_DECISIONS_IN_DETAILS: usize = 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Theme {
    pub(super) use_colour: bool,
}

impl Theme {
    pub(super) fn style_for(self, tone: Tone) -> Style {
        let colour = match tone {
            Tone::Plain => return Style::new(),
            Tone::Good => Color::Green,
            Tone::Warn => Color::Yellow,
            Tone::Bad => Color::Red,
        };
        let style = if self.use_colour { Style::new().fg(colour) } else { Style::new() };
        if tone == Tone::Bad { style.add_modifier(Modifier::BOLD) } else { style }
    }

    /// Prefixes `label` with the severity symbol, so that it is readable without colour.
    pub(super) fn status_badge(self, tone: Tone, label: &str) -> Span<'static> {
        Span::styled(format!("{} {}", tone.symbol(), escape_controls(label)), self.style_for(tone))
    }
}

fn dim_style() -> Style {
    Style::new().add_modifier(Modifier::DIM)
}

pub(super) fn draw_frame(
    frame: &mut Frame<'_>,
    dashboard: &Dashboard,
    screen: &mut ScreenState,
    now: SystemTime,
    colour: bool,
) {
    let theme = Theme { use_colour: colour };
    let head = header_lines(dashboard, now, theme);
    let sites = site_lines(&dashboard.sites, frame.area().width, theme);
    let area = frame.area();
    // A small terminal drops the panel, to leave room for the tickets.
    let panel = if area.height >= 20 { LOWER_PANEL_HEIGHT } else { 0 };
    let [top, links, body, below, foot] = Layout::vertical([
        Constraint::Length(head.len() as u16),
        Constraint::Length(sites.len() as u16),
        Constraint::Min(3),
        Constraint::Length(panel),
        Constraint::Length(1),
    ])
    .areas(area);
    frame.render_widget(Text::from(head), top);
    frame.render_widget(Text::from(sites), links);
    let visible = screen.ticket_filter_and_order.filter_and_sort(&dashboard.tickets);
    let selected = screen.selected_index(&visible);
    if let (Some(line), Some(ticket)) = (screen.details_scroll, visible.get(selected)) {
        let area = body.union(below);
        screen.details_scroll =
            Some(draw_ticket_details(frame, area, dashboard, ticket, line, now));
    } else {
        draw_ticket_table(frame, body, &visible, selected, screen, now, theme);
        if panel > 0 {
            panels::draw_panel(frame, below, dashboard, &visible, screen.active_panel, now, theme);
        }
    }
    frame.render_widget(key_help_line(screen), foot);
}

fn header_lines(dashboard: &Dashboard, now: SystemTime, theme: Theme) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    if let Some(Staleness { since, reason }) = dashboard.staleness(now) {
        let text = format!(" STALE since {}: {} ", format_utc(since), escape_controls(&reason));
        lines.push(Line::styled(text, theme.style_for(Tone::Bad).add_modifier(Modifier::REVERSED)));
    }
    let sentence = format!("{} {}", dashboard.grade.symbol(), escape_controls(&dashboard.headline));
    let style = theme.style_for(dashboard.grade).add_modifier(Modifier::BOLD);
    lines.push(Line::styled(sentence, style));
    lines.push(Line::from(format!("next: {}", escape_controls(&dashboard.next_step))));
    let about = format!(
        "{}, seen from {} at {}; takeover within {} at worst",
        escape_controls(&dashboard.tenant),
        escape_controls(&dashboard.member),
        format_utc(now),
        format_millis(dashboard.worst_takeover_ms)
    );
    lines.push(Line::styled(about, dim_style()));
    lines
}

/// Packs as many sites per line as fit in `width`, and keeps at most four lines.
fn site_lines(sites: &[MemberRow], width: u16, theme: Theme) -> Vec<Line<'static>> {
    let mut lines: Vec<Line<'static>> = Vec::new();
    for s in sites {
        let mut facts =
            if s.grade == Tone::Good { String::new() } else { format!(": {}", s.state) };
        if let Some(rtt) = s.rtt_ms {
            let _ = write!(facts, " {rtt:.1} ms");
        }
        if s.role == Role::Site {
            let _ = write!(facts, ", holds {}", s.held_tickets);
        }
        if let Some(headroom) = &s.headroom {
            let _ = write!(facts, ", headroom {}", format_millis(headroom.least_ms));
            if headroom.tight {
                let _ = write!(facts, " (LOW: {})", headroom.cause);
            }
        }
        let mark = theme.status_badge(s.grade, &s.name);
        let rest = Span::raw(escape_controls(&facts) + "   ");
        let needed = mark.width() + rest.width();
        match lines.last_mut().filter(|line| line.width() + needed <= usize::from(width) + 3) {
            Some(line) => line.spans.extend([mark, rest]),
            None => lines.push(Line::from(vec![mark, rest])),
        }
    }
    lines.truncate(4);
    lines
}

fn draw_ticket_table(
    frame: &mut Frame<'_>,
    area: Rect,
    visible: &[&TicketRow],
    selected: usize,
    screen: &mut ScreenState,
    now: SystemTime,
    theme: Theme,
) {
    let order = screen.ticket_filter_and_order.sort_key.as_str();
    let reversed = if screen.ticket_filter_and_order.is_reversed { ", reversed" } else { "" };
    let plural = if visible.len() == 1 { "" } else { "s" };
    let mut title = format!(" {} ticket{plural}, by {order}{reversed} ", visible.len());
    if screen.is_editing_filter || !screen.ticket_filter_and_order.filter.is_empty() {
        let cursor = if screen.is_editing_filter { "_" } else { "" };
        let _ =
            write!(title, "/{}{cursor} ", escape_controls(&screen.ticket_filter_and_order.filter));
    }
    let block = Block::new().borders(Borders::TOP).title(title);
    screen.rows_per_page = usize::from(block.inner(area).height.saturating_sub(1));
    let page_size = screen.rows_per_page.max(1);
    // Scroll only as far as needed to keep the selection visible, so that rows do not jump.
    screen.first_visible_row =
        screen.first_visible_row.clamp((selected + 1).saturating_sub(page_size), selected);
    screen.first_visible_row =
        screen.first_visible_row.min(visible.len().saturating_sub(page_size));
    let rows =
        visible.iter().enumerate().skip(screen.first_visible_row).take(page_size).map(|(i, t)| {
            let row = ticket_row(t, now, theme);
            if i == selected {
                row.style(Style::new().add_modifier(Modifier::REVERSED))
            } else {
                row
            }
        });
    let name = visible.iter().map(|t| t.view.name.chars().count()).max().unwrap_or(6).clamp(6, 24);
    let site = visible.iter().filter_map(|t| t.view.site.as_ref()).map(|s| s.chars().count()).max();
    let widths = [
        Constraint::Length(name as u16),
        Constraint::Length(15),
        Constraint::Length(site.unwrap_or(4).clamp(4, 14) as u16),
        Constraint::Length(7),
        Constraint::Fill(1),
    ];
    let head = Row::new(["TICKET", "STATE", "SITE", "SINCE", "BECAUSE"]).style(dim_style());
    frame.render_widget(Table::new(rows, widths).header(head).column_spacing(1).block(block), area);
}

fn ticket_row(t: &TicketRow, now: SystemTime, theme: Theme) -> Row<'static> {
    Row::new([
        Cell::from(escape_controls(&t.view.name)),
        Cell::from(theme.status_badge(t.grade, t.state_label())),
        Cell::from(t.view.site.as_deref().map_or("-".to_owned(), escape_controls)),
        Cell::from(t.format_state_age(now).unwrap_or_default()),
        Cell::from(escape_controls(&t.state_reason())),
    ])
}

/// Returns `scroll` clamped to the length of the text.
fn draw_ticket_details(
    frame: &mut Frame<'_>,
    area: Rect,
    dashboard: &Dashboard,
    t: &TicketRow,
    scroll: u16,
    now: SystemTime,
) -> u16 {
    let mut text = String::new();
    for o in &t.overlaps {
        let sites: Vec<&str> = o.sites.iter().map(String::as_str).collect();
        let (sites, duration) = (sites.join(" and "), format_millis(o.to_ms - o.from_ms));
        let _ = writeln!(
            text,
            "OVERLAP      it ran at {} at once for {duration}",
            escape_controls(&sites)
        );
    }
    text += &format_ticket(&t.view, false, now);
    let decisions =
        dashboard.decisions.iter().filter(|d| d.ticket.as_deref() == Some(t.view.name.as_str()));
    let decisions: Vec<String> = decisions
        .take(MAX_DECISIONS_IN_DETAILS)
        .map(|d| {
            format!(
                "{}  {}\n",
                format_rfc3339_with_age(&d.decided_at, now),
                escape_controls(&d.description)
            )
        })
        .collect();
    if !decisions.is_empty() {
        let _ = write!(text, "\nDECISIONS\n{}", decisions.concat());
    }
    let lines = text.lines().count() as u16;
    let scroll = scroll.min(lines.saturating_sub(area.height.saturating_sub(2)));
    let block = Block::bordered().title(format!(" {} ", escape_controls(&t.view.name)));
    let page = Paragraph::new(text).wrap(Wrap { trim: false }).scroll((scroll, 0)).block(block);
    frame.render_widget(page, area);
    scroll
}

fn key_help_line(screen: &ScreenState) -> Line<'static> {
    let keys = if screen.is_editing_filter {
        "filter by name, state, site or mode; Enter applies, Esc clears"
    } else if screen.details_scroll.is_some() {
        "↑↓ scroll   Esc back   q quit"
    } else {
        "↑↓ select  Enter details  / filter  s sort  r reverse  Tab panel  q quit"
    };
    Line::styled(keys, dim_style())
}

/// Lists all panel names, with the active one in brackets.
pub(super) fn format_panel_tab_bar(panel: Panel) -> String {
    let label = |p: &Panel| {
        if *p == panel { format!("[{}]", p.label()) } else { p.label().to_owned() }
    };
    format!(" {} ", Panel::ALL.iter().map(label).collect::<Vec<_>>().join("  "))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use tierce_remedy::Remedy;

    use super::*;
    use crate::dashboard::sample;

    fn render_to_test_backend(
        dashboard: &Dashboard,
        screen: &mut ScreenState,
        size: (u16, u16),
        colour: bool,
    ) -> TestBackend {
        let now = UNIX_EPOCH + Duration::from_millis(sample::NOW_MS);
        let mut terminal = Terminal::new(TestBackend::new(size.0, size.1)).unwrap();
        terminal.draw(|frame| draw_frame(frame, dashboard, screen, now, colour)).unwrap();
        terminal.backend().clone()
    }

    fn render_text(dashboard: &Dashboard, screen: &mut ScreenState, size: (u16, u16)) -> String {
        render_to_test_backend(dashboard, screen, size, false).to_string()
    }

    #[test]
    fn essential_information_fits_80_by_24() {
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(1_000));
        let text = render_text(&dashboard, &mut ScreenState::default(), (80, 24));
        for label in [
            "● ok: 3 members agree, 1000 of 1000 tickets are held",
            "next: nothing to do",
            "● paris",
            "● rome 11.4 ms, holds 334",
            "1000 tickets, by trouble",
            "● held",
            "[lanes]",
            "p paris",
            "q quit",
        ] {
            assert!(text.contains(label), "{label}:\n{text}");
        }
        // A ticket's row shows the age of its state and the reason.
        let row = text.lines().find(|l| l.contains("db-0001")).unwrap();
        assert!(row.contains("20 min") && row.contains("granted to paris"), "{row}");
    }

    #[test]
    fn overlap_is_visible_without_colour() {
        let dashboard = Dashboard::from_snapshot(sample::snapshot_with_overlap(3));
        let text = render_text(&dashboard, &mut ScreenState::default(), (80, 24));
        for label in ["■ critical: OVERLAP: web runs at paris and rome at once", "■ OVERLAP", "XX"]
        {
            assert!(text.contains(label), "{label}:\n{text}");
        }
        let coloured = |colour| {
            let backend =
                render_to_test_backend(&dashboard, &mut ScreenState::default(), (80, 24), colour);
            backend.buffer().content().iter().any(|c| c.fg != Color::Reset || c.bg != Color::Reset)
        };
        assert!(coloured(true) && !coloured(false));
    }

    #[test]
    fn all_panels_and_details_render_at_any_size() {
        let dashboards = [
            sample::healthy_snapshot(3),
            sample::snapshot_with_overlap(40),
            sample::healthy_snapshot(0),
        ];
        for dashboard in
            dashboards.map(Dashboard::from_snapshot).into_iter().chain([Dashboard::default()])
        {
            for size in [(80, 24), (200, 60), (40, 12), (10, 5), (1, 1)] {
                for panel in Panel::ALL {
                    for details in [None, Some(0), Some(u16::MAX)] {
                        let mut screen = ScreenState {
                            details_scroll: details,
                            active_panel: panel,
                            ..ScreenState::default()
                        };
                        render_text(&dashboard, &mut screen, size);
                    }
                }
            }
        }
        let dashboard = Dashboard::from_snapshot(sample::healthy_snapshot(3));
        let panel = |panel| {
            render_text(
                &dashboard,
                &mut ScreenState { active_panel: panel, ..ScreenState::default() },
                (100, 24),
            )
        };
        assert!(panel(Panel::RoutesAndNames).contains("192.0.2.10/32"));
        assert!(panel(Panel::Copies).contains("a failover loses up to 3MiB (estimate)"));
        assert!(panel(Panel::Drills).contains("2 of 3 never tried"));
        assert!(panel(Panel::Log).contains("released by paris, term 6"));
        let mut screen = ScreenState { details_scroll: Some(0), ..ScreenState::default() };
        screen.ticket_filter_and_order.filter = "web".to_owned();
        let text = render_text(&dashboard, &mut screen, (100, 60));
        for label in ["because", "next", "DECISIONS", "handover from paris to rome begun"] {
            assert!(text.contains(label), "{label}:\n{text}");
        }
    }

    #[test]
    fn unreachable_agent_shows_stale_banner_first() {
        let error =
            crate::failure::Failure::new(69, "no answer", "", Remedy::default(), Remedy::default())
                .view;
        let dashboard =
            Dashboard::from_snapshot(sample::healthy_snapshot(3)).with_poll_error(*error);
        let text = render_text(&dashboard, &mut ScreenState::default(), (80, 24));
        let first = text.lines().next().unwrap();
        assert!(first.contains("STALE since 2026-01-02 04:00:00Z: no answer"), "{text}");
    }
}
