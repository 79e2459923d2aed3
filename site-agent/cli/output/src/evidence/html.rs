//! report.html: one self-contained file, for light and dark themes.
//!
//! The picture has a time axis and one lane per site. A bar shows when the service certainly ran
//! there, with one bar per term. The client's view is below, with the length of every gap. Faults
//! are vertical lines, and the phases are on top. Simultaneous bars of two sites are an overlap.

use std::ops::Range;

use maud::{Markup, html};
use tierce_api::check::Check;

use super::report::{DEMO, Report};
use super::timeline::Kind;
use crate::format::ms;
use crate::html::timeline::{Bar, BarKind, Timeline, Track};
use crate::html::{document, mark};
use crate::table::Paint;

/// About half a pixel. A wider minimum could look like an overlap.
const MIN_BAR_WIDTH: f64 = 0.0005;
/// Answers within this of each other are drawn as one bar, or within so many periods.
const JOINED_MS: f64 = 60.0;
const JOINED_PERIODS: f64 = 2.5;
/// A gap this long gets its number.
const NUMBERED_MS: f64 = 100.0;

/// Renders the report as a complete HTML document.
pub fn page(r: &Report) -> String {
    let title = if r.kind == DEMO { "demo".to_owned() } else { format!("drill {}", r.drill) };
    let body = html! {
        main.report {
            h1 { "tierce " (title) ": " (mark(grade(r.passed()), r.verdict.word())) }
            p { (r.summary) "." }
            p.dim { (about(r)) }
            @if let Some(aim) = &r.aim { p { "Aim: " (aim) } }
            @if let Some(scope) = &r.scope { p { (scope.hypothesis) } }
            @if let Some(why) = &r.stopped_early { p.mark.bad { "Ended early: " (why) } }
            @if let Some(left) = &r.left { p.mark.bad { "Left behind: " (left) } }
            @for what in &r.not_tried { p { "Not tried: " (what) } }
            @if !r.lanes.is_empty() || !r.answers_ms.is_empty() {
                h2 { "What ran where" }
                div.card.scroll { div.lane { (timeline(r)) } }
                p.dim {
                    "A bar in a site's lane: the service certainly ran there, from its start to "
                    "the last time that it was seen; the number is the grant's term. Dashed: "
                    "something was broken, repaired or moved on purpose. " (r.answers_are)
                }
            }
            (checks("Preflight", &r.preflight))
            @if !r.phases.is_empty() { (phases(r)) }
            (checks("Validation", &r.validation))
            (score(r))
            @if !r.losses.is_empty() { (losses(r)) }
            h2 { "Figures" }
            div.scroll { table {
                @for (name, value) in figures(r) { tr { th { (name) } td.w { (value) } } }
            } }
            details {
                summary { "All events" }
                div.scroll { table { @for event in &r.events { tr {
                    td.n { (format!("{:.3} s", event.t_ms / 1e3)) }
                    td.dim { (event.kind.word()) }
                    td { (event.text) }
                } } } }
            }
        }
    };
    document(&html! { title { "tierce " (title) ": " (r.verdict.word()) } }, &body)
}

fn grade(passed: bool) -> Paint {
    if passed { Paint::Good } else { Paint::Bad }
}

fn result(passed: bool) -> Markup {
    mark(grade(passed), if passed { "ok" } else { "FAILED" })
}

fn about(r: &Report) -> String {
    let version = |name: &str| r.versions.get(name).map_or("?", String::as_str);
    let mut parts = vec![r.finished.clone(), format!("{:.1} s", r.took_ms / 1e3)];
    parts.extend(r.profile.as_ref().map(|p| format!("profile {p}")));
    parts.extend(r.seed.map(|s| format!("seed {s}")));
    parts.extend([r.operator.clone(), format!("tierce {}", version("tierce"))]);
    parts.push(format!("Linux {}", version("kernel")));
    parts.extend(r.digest.as_ref().map(|d| format!("configuration {d}")));
    parts.join("; ")
}

fn position(r: &Report, at_ms: f64) -> f64 {
    at_ms / r.took_ms.max(1.0)
}

fn bar(r: &Report, kind: BarKind, ms: Range<f64>, tooltip: String) -> Bar {
    Bar::new(kind, position(r, ms.start)..position(r, ms.end), MIN_BAR_WIDTH, tooltip)
}

fn timeline(r: &Report) -> Timeline {
    let phases = (1_u32..).zip(&r.phases).map(|(number, p)| {
        let kind = if p.passed { BarKind::Phase } else { BarKind::FailedPhase };
        let tooltip = format!(
            "{}: {:.0} ms without service, predicted {:.0} ms, at most {:.0} ms",
            p.name, p.rto_ms, p.predicted_ms, p.most_ms
        );
        bar(r, kind, p.start_ms..p.end_ms, tooltip)
            .label(format!("{number} {}", p.name))
            .label(number.to_string())
    });
    let mut tracks = vec![Track::Bars("phase".to_owned(), phases.collect())];
    for (row, site) in r.sites.iter().enumerate() {
        let bars = r.lanes.iter().filter(|lane| lane.site == *site).map(|lane| {
            let tooltip = format!("{site}, term {}", lane.term);
            bar(r, BarKind::Held(row), lane.from_ms..lane.to_ms, tooltip)
                .label(lane.term.to_string())
        });
        tracks.push(Track::Bars(site.clone(), bars.collect()));
    }
    tracks.extend(client_tracks(r));
    tracks.push(axis(r));
    let faults = r.events.iter().filter(|event| event.kind == Kind::Fault);
    let overlays = faults.map(|e| bar(r, BarKind::Fault, e.t_ms..e.t_ms, e.text.clone())).collect();
    Timeline { description: "lanes of the service".to_owned(), min_pixels: 900.0, tracks, overlays }
}

/// The client's answers with the gaps between them, and the lengths of the long gaps.
fn client_tracks(r: &Report) -> [Track; 2] {
    let joined = JOINED_MS.max(r.period_ms * JOINED_PERIODS);
    let (mut bars, mut captions, mut previous_end) = (Vec::new(), Vec::new(), None);
    for run in r.answers_ms.chunk_by(|a, b| b - a <= joined) {
        let (start, end) = (run[0], run[run.len() - 1]);
        bars.push(bar(r, BarKind::Answered, start..end, format!("{} answers", run.len())));
        let Some(gap_start) = previous_end.replace(end) else { continue };
        let gap = start - gap_start;
        let tooltip = format!("{gap:.0} ms without an answer");
        bars.push(bar(r, BarKind::Outage, gap_start..start, tooltip));
        if gap >= NUMBERED_MS {
            captions.push((position(r, gap_start + gap / 2.0), format!("{gap:.0} ms")));
        }
    }
    let name = if r.kind == DEMO { "client" } else { "outside" };
    [Track::Bars(name.to_owned(), bars), Track::Captions(captions)]
}

fn axis(r: &Report) -> Track {
    const MAX_TICKS: u32 = 25;
    let seconds = r.took_ms / 1e3;
    let shortest = seconds / f64::from(MAX_TICKS);
    let steps = [1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 120.0, 300.0];
    let step = steps.into_iter().find(|step| *step >= shortest).unwrap_or(shortest);
    let ticks = (0..=MAX_TICKS).map(|n| f64::from(n) * step).filter(|tick| *tick <= seconds);
    Track::Captions(ticks.map(|tick| (position(r, tick * 1e3), format!("{tick:.0} s"))).collect())
}

fn checks(title: &str, checks: &[Check]) -> Markup {
    html! {
        @if !checks.is_empty() {
            h2 { (title) }
            div.scroll { table { @for check in checks {
                tr { td { (check.name) } td { (result(check.passed())) } td.w { (check.outcome) } }
            } } }
        }
    }
}

fn score(r: &Report) -> Markup {
    let Some(score) = &r.score else { return Markup::default() };
    html! {
        h2 { "Score: " (score.total) " of 100" }
        div.scroll { table { @for part in &score.parts { tr {
            td { (part.name) }
            td.n { @if part.of > 0.0 { (part.points) " of " (part.of) } @else { "n/a" } }
            td.w { (part.why) }
        } } } }
    }
}

fn losses(r: &Report) -> Markup {
    html! {
        h2 { "What a loss would do" }
        div.scroll { table {
            thead { tr {
                th { "without" } th { "ticket" } th { "goes to" } th { "by itself" }
                th.n { "outage" } th { "because" }
            } }
            @for loss in &r.losses { tr {
                td { (loss.site) }
                td { (loss.ticket) }
                td { (loss.to.as_deref().unwrap_or("nobody")) }
                td { (mark(grade(loss.unattended), if loss.unattended { "yes" } else { "no" })) }
                td.n { (loss.predicted_ms.map_or_else(|| "open".to_owned(), ms)) }
                td.w { (loss.why) @if !loss.next.is_empty() { "; next: " (loss.next) } }
            } }
        } }
    }
}

fn phases(r: &Report) -> Markup {
    html! {
        h2 { "Phases" }
        div.scroll { table {
            thead { tr {
                th.n { "#" } th { "phase" } th { "served by" } th.n { "without service" }
                th.n { "predicted" } th.n { "at most" } th.n { "allowance" }
                th.n { "writes lost" } th { "result" } th { "the bound is" }
            } }
            @for (index, phase) in r.phases.iter().enumerate() { tr {
                td.n { (index + 1) }
                td { (phase.name) }
                td { (phase.site) ", term " (phase.term) }
                @for time in [phase.rto_ms, phase.predicted_ms, phase.most_ms, phase.allowance_ms] {
                    td.n { (format!("{time:.0} ms")) }
                }
                td.n { (phase.writes_lost()) }
                td { (result(phase.passed)) " " (phase.wrong.join("; ")) }
                td.dim.w { (phase.prediction) }
            } }
        } }
        @for phase in r.phases.iter().filter(|phase| !phase.layers.is_empty()) {
            h2 { (phase.name) ": what happened when" }
            div.scroll { table {
                thead { tr { th.n { "after" } th { "where" } th { "what" } } }
                @for layer in &phase.layers { tr {
                    td.n { (format!("{:.1} ms", layer.after_ms)) }
                    td { (layer.place) }
                    td { (layer.what) }
                } }
            } }
        }
    }
}

fn figures(r: &Report) -> Vec<(String, String)> {
    let mut rows: Vec<(String, String)> = Vec::new();
    let mut say = |name: &str, value: String| rows.push((name.to_owned(), value));
    if !r.phases.is_empty() {
        say("overlap", format!("{} ms", r.overlap_ms));
        say("answers under an overruled term", r.stale_answers.to_string());
    }
    if let Some(n) = r.records {
        say("records", format!("{} due, {} sent, {} answered", n.wanted, n.sent, n.answered));
        say("answers to the witness", n.witnessed.to_string());
        let (carried, cut) = (r.datagrams_carried, r.datagrams_cut);
        say("datagrams between the members", format!("{carried} carried, {cut} lost to cuts"));
    }
    for p in &r.probes {
        let site = p.site.as_ref().map_or_else(String::new, |s| format!(" (for {s})"));
        let error = p.last_error.as_ref();
        let error = error.map_or_else(String::new, |e| format!("; last error: {e}"));
        let text = format!(
            "{} of {} answered; {:.0} ms without an answer at the most{error}",
            p.answered, p.sent, p.longest_gap_ms
        );
        say(&format!("{}{site}", p.target), text);
    }
    for (name, value) in &r.timing {
        let text = value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
        say(name, text);
    }
    for (name, value) in &r.versions {
        say(name, value.clone());
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_from_outside_stays_text() {
        let page = page(&super::super::report::tests::sample());
        for bad in ["<moves>", "<b>", "<script>", "\u{1b}", "\u{0}"] {
            assert!(!page.contains(bad), "{bad}");
        }
        assert!(page.contains("web &lt;moves&gt; &amp; &quot;returns&quot;"), "{page}");
        assert!(page.contains("<li>rome</li>") && page.contains("class=\"s1\""), "{page}");
    }

    #[test]
    fn answers_become_bars_and_gaps_with_their_numbers() {
        let answers_ms = vec![0.0, 10.0, 20.0, 600.0, 610.0];
        let out =
            page(&Report { answers_ms, period_ms: 10.0, ..super::super::report::tests::sample() });
        assert_eq!(out.matches("class=\"client\"").count(), 2);
        assert!(out.contains(">580 ms</text>"), "{out}");
    }
}
