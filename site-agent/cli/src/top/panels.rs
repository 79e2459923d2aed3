//! The panels below the tickets: holders, routes and names, nodes, drills, the log, copies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, Borders, Paragraph};
use tierce_remedy::Tierce;

use super::draw::{Look, panel_title};
use super::screen::Panel;
use crate::board::{Board, TicketRow, Window};
use crate::format::{moment, plain, when};
use crate::status::{copy_paint, copy_words};
use crate::table::Paint;

/// Width of a ticket's name beside its lane.
const NAME: usize = 16;
/// Colours of sites; their letters say the same.
const SITES: [Color; 4] = [Color::Blue, Color::Yellow, Color::Magenta, Color::Cyan];

/// Draws one of them.
pub(super) fn draw(
    frame: &mut Frame<'_>,
    area: Rect,
    board: &Board,
    shown: &[&TicketRow],
    panel: Panel,
    now: SystemTime,
    look: Look,
) {
    let block = Block::new().borders(Borders::TOP).title(panel_title(panel));
    let inner = block.inner(area);
    let (width, height) = (usize::from(inner.width), usize::from(inner.height));
    let mut lines = match panel {
        Panel::Lanes => lanes(board, shown, width, height, look),
        Panel::Ways => ways(board, look),
        Panel::Nodes => nodes(board, look),
        Panel::Drills => drills(board, now),
        Panel::Log => log(board, now, look),
        Panel::Copies => copies(shown, look),
    };
    if lines.len() > height && height > 0 {
        let more = lines.len() - height + 1;
        lines.truncate(height - 1);
        lines.push(Line::from(format!("and {more} more")));
    }
    frame.render_widget(Paragraph::new(Text::from(lines)).block(block), area);
}

/// Letters of their own for sites: the first of the name that is free.
fn letters(sites: &[&str]) -> Vec<char> {
    let mut taken: Vec<char> = Vec::new();
    for site in sites {
        let own = site.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase());
        let free = own.chain('0'..='9').find(|c| !taken.contains(c));
        taken.push(free.unwrap_or('?'));
    }
    taken
}

fn lanes(
    board: &Board,
    shown: &[&TicketRow],
    width: usize,
    height: usize,
    look: Look,
) -> Vec<Line<'static>> {
    let shown = Board::liveliest(shown, height.saturating_sub(1));
    let window = Board::window(&shown, board.heard_ms);
    let sites = board.lane_sites(&shown);
    let letters = letters(&sites);
    let name = shown.iter().map(|t| t.view.name.chars().count()).max().unwrap_or(0).min(NAME);
    let mut legend = vec![Span::raw(format!("the last {}: ", window.words()))];
    for (i, (site, letter)) in sites.iter().zip(&letters).enumerate() {
        legend.push(Span::styled(format!("{letter}"), site_style(i, look)));
        legend.push(Span::raw(format!(" {}  ", plain(site))));
    }
    legend.push(Span::raw("· nobody"));
    let mut lines = vec![Line::from(legend)];
    for t in shown {
        let own: String = plain(&t.view.name).chars().take(name).collect();
        let mut spans = vec![Span::raw(format!("{own:<name$} "))];
        let word = if t.overlaps.is_empty() { "" } else { " OVERLAP" };
        let slots = width.saturating_sub(name + 1 + word.len());
        spans.extend(lane(t, window, slots, (&sites, &letters), look));
        spans.push(Span::styled(word, look.of(Paint::Bad)));
        lines.push(Line::from(spans));
    }
    lines
}

fn site_style(i: usize, look: Look) -> Style {
    if look.0 { Style::new().fg(Color::Black).bg(SITES[i % SITES.len()]) } else { Style::new() }
}

/// A letter for each slot of time: who held it last in it. An overlap outweighs all.
fn lane(
    t: &TicketRow,
    window: Window,
    slots: usize,
    (sites, letters): (&[&str], &[char]),
    look: Look,
) -> Vec<Span<'static>> {
    let place = |at_ms: u64| (window.place(at_ms) * slots as f64) as usize;
    let mut line: Vec<(char, Style)> = vec![('·', Style::new()); slots];
    let mut fill = |from_ms: u64, to_ms: u64, what: (char, Style)| {
        let from = place(from_ms).min(slots.saturating_sub(1));
        let to = place(to_ms).max(from + 1).min(slots);
        for slot in line.get_mut(from..to).unwrap_or_default() {
            *slot = what;
        }
    };
    for bar in t.bars.iter().filter(|b| window.shows(b.from_ms, b.to_ms)) {
        if let Some(i) = sites.iter().position(|site| *site == bar.site) {
            let to = bar.to_ms.unwrap_or(window.to_ms);
            fill(bar.from_ms, to, (letters[i], site_style(i, look)));
        }
    }
    let bad = look.of(Paint::Bad).add_modifier(Modifier::REVERSED);
    for o in t.overlaps.iter().filter(|o| window.shows(o.from_ms, Some(o.to_ms))) {
        fill(o.from_ms, o.to_ms, ('X', bad));
    }
    let mut spans: Vec<Span<'static>> = Vec::new();
    for run in line.chunk_by(|a, b| a == b) {
        let (letter, style) = run[0];
        spans.push(Span::styled(letter.to_string().repeat(run.len()), style));
    }
    spans
}

fn ways(board: &Board, look: Look) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for r in &board.routes {
        let told = r.metric.map_or("not announced".to_owned(), |m| format!("metric {m}"));
        let text = format!("{} {} by {} to {}, {told}  ", r.ticket, r.prefix, r.by, r.router);
        lines.push(Line::from(vec![Span::raw(plain(&text)), look.mark(r.grade, &r.state)]));
    }
    for n in &board.names {
        let site = n.site.as_deref().unwrap_or("nobody");
        let text = format!("{} is at {site} {} by {}  ", n.name, n.addresses.join(" "), n.server);
        lines.push(Line::from(vec![Span::raw(plain(&text)), look.mark(n.grade, &n.state)]));
    }
    or(lines, "no route and no name follows a ticket here")
}

fn copies(shown: &[&TicketRow], look: Look) -> Vec<Line<'static>> {
    let all = shown.iter().flat_map(|t| t.view.copies.iter().map(move |copy| (&t.view.name, copy)));
    let lines = all.map(|(ticket, copy)| {
        Line::from(vec![
            Span::raw(plain(&format!("{ticket} at {}  ", copy.site))),
            look.mark(copy_paint(copy.state), copy.state.word()),
            Span::raw(plain(&format!("  {}", copy_words(copy)))),
        ])
    });
    or(lines.collect(), "none of these tickets has data")
}

fn or(lines: Vec<Line<'static>>, nothing: &'static str) -> Vec<Line<'static>> {
    if lines.is_empty() { vec![Line::from(nothing)] } else { lines }
}

fn nodes(board: &Board, look: Look) -> Vec<Line<'static>> {
    let Some(ring) = &board.ring else {
        return vec![Line::from("this site has no nodes of its own, or none answers here")];
    };
    let (grade, word) =
        if ring.quorate { (Paint::Good, "quorate") } else { (Paint::Bad, "without quorum") };
    let why = Span::raw(format!(": {}", plain(&ring.why)));
    let mut lines = vec![Line::from(vec![look.mark(grade, word), why])];
    for node in &ring.nodes {
        let acts = board.acting.as_ref() == Some(&node.name);
        let (grade, word) = match &node.absent {
            None if acts => (Paint::Good, "in the ring, acts for the site"),
            None => (Paint::Good, "in the ring"),
            Some(why) => (Paint::Bad, why.as_str()),
        };
        let name = Span::raw(format!(" {}", plain(word)));
        lines.push(Line::from(vec![look.mark(grade, &node.name), name]));
    }
    lines
}

fn drills(board: &Board, now: SystemTime) -> Vec<Line<'static>> {
    let never = board.tickets.len().saturating_sub(board.drills.len());
    let mut lines = Vec::new();
    if never > 0 {
        let what = format!("never tried: {}", Tierce::DrillSwitchOver(&"NAME"));
        lines.push(Line::from(format!("{never} of {} {what}", board.tickets.len())));
    }
    lines.extend(board.drills.iter().map(|d| {
        let at = UNIX_EPOCH + Duration::from_millis(d.at_ms);
        Line::from(format!("{} passed {}", plain(&d.ticket), moment(at, now)))
    }));
    or(lines, "there are no tickets")
}

/// How long ago it was: there is no room for the moment itself.
fn ago(at: &str, now: SystemTime) -> String {
    let whole = when(at, now);
    let short = whole.split_once(" (").map(|(_, ago)| ago.trim_end_matches(')').to_owned());
    format!("{:>11}", short.unwrap_or(whole))
}

fn log(board: &Board, now: SystemTime, look: Look) -> Vec<Line<'static>> {
    let alarm = |a: &tierce_api::control::AlarmView| {
        let at = Span::raw(ago(&a.at, now) + "  ");
        Line::from(vec![at, look.mark(Paint::Warn, &a.text)])
    };
    let mut lines: Vec<Line<'static>> = board.alarms.iter().take(4).map(alarm).collect();
    lines.extend(board.decisions.iter().map(|d| {
        let ticket = d.ticket.as_deref().unwrap_or("");
        Line::from(format!("{}  {} {}", ago(&d.at, now), plain(ticket), plain(&d.what)))
    }));
    or(lines, "nothing was decided yet")
}
