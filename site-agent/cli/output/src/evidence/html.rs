//! report.html: one self-contained file, for light and dark themes.
//!
//! The picture has a time axis and one lane per site. A bar shows when the service certainly ran
//! there, with one bar per term. The client's view is below, with the length of long gaps. Faults
//! and phases are on top. Simultaneous bars of two sites are an overlap.

use std::ops::Range;

use maud::{Markup, html};
use tierce_api::check::Check;

use super::report::{DEMO_REPORT_KIND, Report, Verdict};
use super::timeline::EventCategory;
use crate::format::format_millis;
use crate::html::cards::{render_headroom, render_overview};
use crate::html::timeline::{Bar, BarKind, TimelineChart, Track};
use crate::html::{css_class, render_document, status_badge};
use crate::overview::ClusterOverview;
use crate::table::Tone;

/// A fraction of the time axis, about half a pixel. With a wider minimum, short bars could appear
/// to overlap those of another site.
const MIN_BAR_WIDTH: f64 = 0.0005;
/// Consecutive responses are drawn as one bar if they are at most this far apart, or at most
/// `MAX_GAP_WITHIN_BAR_POLLS` polling periods.
const MAX_GAP_WITHIN_BAR_MS: f64 = 60.0;
const MAX_GAP_WITHIN_BAR_POLLS: f64 = 2.5;
const MIN_LABELED_GAP_MS: f64 = 100.0;
/// A fraction of the time axis.
const GAP_LABEL_WIDTH: f64 = 0.07;

pub fn render_html(report: &Report) -> String {
    let title = if report.kind == DEMO_REPORT_KIND {
        "demo".to_owned()
    } else {
        format!("drill {}", report.drill)
    };
    let tone = match report.verdict {
        Verdict::Passed => Tone::Good,
        Verdict::NotVerified | Verdict::Refused => Tone::Warn,
        Verdict::Failed | Verdict::Aborted => Tone::Bad,
    };
    let body = html! {
        main.report {
            div.verdict.(css_class(tone)) {
                i aria-hidden="true" { (tone.symbol()) }
                div {
                    h1 { "tierce " (title) ": " (report.verdict.as_str()) }
                    p { (report.summary) }
                }
            }
            p.about { (format_run_metadata(report)) }
            @if let Some(aim) = &report.aim { p { "Aim: " (aim) } }
            @if let Some(scope) = &report.scope { p { (scope.hypothesis) } }
            @if let Some(reason) = &report.abort_reason { p.mark.bad { "Ended \
                 early: " (reason) } }
            @if let Some(leftovers) = &report.leftovers { p.mark.bad { "Left \
                 behind: " (leftovers) } }
            @for step in &report.untested { p { "Not tried: " (step) } }
            @if !report.instances.is_empty() || !report.answers_ms.is_empty() {
                h2 { "What ran where" }
                div.card { div.lane { (build_timeline(report)) } }
                p.dim {
                    "A bar in a site's lane: the service certainly ran there, from its start to "
                    "the last time that it was seen; the number is the grant's term. A fault: "
                    "something was broken, repaired or moved on purpose. " (report.answers_legend)
                }
            }
            @if !report.phases.is_empty() { (render_phases(report)) }
            @if !report.loss_forecasts.is_empty() { (render_site_loss_forecasts(report)) }
            @if let Some(cluster) = &report.cluster { (render_cluster(cluster)) }
            (render_score(report))
            h2 { "Evidence" }
            (render_checks("Preflight", &report.preflight))
            (render_checks("Validation", &report.validation))
            @if !report.phases.is_empty() { (render_phase_details(report)) }
            details {
                summary { "Figures" }
                table { @for (name, value) in statistics_rows(report) {
                    tr { th.w { (name) } td.w { (value) } }
                } }
            }
            @if !report.events.is_empty() { details {
                summary { "All events" }
                table { @for event in &report.events { tr {
                    td.n { (format!("{:.3} s", event.offset_ms / 1e3)) }
                    td.dim { (event.kind.as_str()) }
                    td.w { (event.text) }
                } } }
            } }
        }
    };
    render_document(&html! { title { "tierce " (title) ": " (report.verdict.as_str()) } }, &body)
}

fn result_tone(passed: bool) -> Tone {
    if passed { Tone::Good } else { Tone::Bad }
}

fn result_badge(passed: bool) -> Markup {
    status_badge(result_tone(passed), if passed { "ok" } else { "FAILED" })
}

fn format_run_metadata(report: &Report) -> String {
    let version = |name: &str| report.versions.get(name).map_or("?", String::as_str);
    let mut parts = vec![report.finished.clone(), format!("{:.1} s", report.duration_ms / 1e3)];
    parts.extend(report.profile.as_ref().map(|p| format!("profile {p}")));
    parts.extend(report.seed.map(|s| format!("seed {s}")));
    parts.extend([report.operator.clone(), format!("tierce {}", version("tierce"))]);
    parts.push(format!("Linux {}", version("kernel")));
    parts.extend(report.config_digest.as_ref().map(|d| format!("configuration {d}")));
    parts.join(" · ")
}

fn fraction_of_run(report: &Report, at_ms: f64) -> f64 {
    at_ms / report.duration_ms.max(1.0)
}

fn build_bar(report: &Report, kind: BarKind, ms: Range<f64>, tooltip: String) -> Bar {
    Bar::new(
        kind,
        fraction_of_run(report, ms.start)..fraction_of_run(report, ms.end),
        MIN_BAR_WIDTH,
        tooltip,
    )
}

fn build_timeline(report: &Report) -> TimelineChart {
    let phases = (1_u32..).zip(&report.phases).map(|(number, p)| {
        let kind = if p.passed { BarKind::PassedPhase } else { BarKind::FailedPhase };
        let tooltip = format!(
            "{}: {:.0} ms without service, predicted {:.0} ms, at most {:.0} ms",
            p.name, p.rto_ms, p.predicted_ms, p.bound_ms
        );
        build_bar(report, kind, p.start_ms..p.end_ms, tooltip)
            .with_label_candidate(format!("{number} {}", p.name))
            .with_label_candidate(number.to_string())
    });
    let faults = report.events.iter().filter(|event| event.kind == EventCategory::Fault);
    let faults =
        faults.map(|e| build_bar(report, BarKind::Fault, e.offset_ms..e.offset_ms, e.text.clone()));
    let mut tracks = vec![
        Track::Bars("phase".to_owned(), phases.collect()),
        Track::Bars("fault".to_owned(), faults.collect()),
    ];
    for (row, site) in report.sites.iter().enumerate() {
        let bars = report.instances.iter().filter(|lane| lane.site == *site).map(|lane| {
            // A service without a ticket has no term.
            if lane.term == 0 {
                return build_bar(
                    report,
                    BarKind::Held(row),
                    lane.from_ms..lane.to_ms,
                    site.clone(),
                );
            }
            let tooltip = format!("{site}, term {}", lane.term);
            build_bar(report, BarKind::Held(row), lane.from_ms..lane.to_ms, tooltip)
                .with_label_candidate(lane.term.to_string())
        });
        tracks.push(Track::Bars(site.clone(), bars.collect()));
    }
    tracks.extend(build_availability_tracks(report));
    tracks.push(time_axis(report));
    TimelineChart {
        description: "lanes of the service".to_owned(),
        min_width_px: 900.0,
        tracks,
        overlays: Vec::new(),
    }
}

/// Returns a track of responses and outages, and a track that labels the long outages.
fn build_availability_tracks(report: &Report) -> [Track; 2] {
    let merge_gap_ms = MAX_GAP_WITHIN_BAR_MS.max(report.period_ms * MAX_GAP_WITHIN_BAR_POLLS);
    let (mut bars, mut gaps, mut previous_end) = (Vec::new(), Vec::new(), None);
    for run in report.answers_ms.chunk_by(|a, b| b - a <= merge_gap_ms) {
        let (start, end) = (run[0], run[run.len() - 1]);
        bars.push(build_bar(
            report,
            BarKind::Available,
            start..end,
            format!("{} answers", run.len()),
        ));
        let Some(gap_start) = previous_end.replace(end) else { continue };
        let gap = start - gap_start;
        let tooltip = format!("{gap:.0} ms without an answer");
        bars.push(build_bar(report, BarKind::Outage, gap_start..start, tooltip));
        if gap >= MIN_LABELED_GAP_MS {
            gaps.push((fraction_of_run(report, gap_start + gap / 2.0), gap));
        }
    }
    let name = if report.kind == DEMO_REPORT_KIND { "client" } else { "outside" };
    [Track::Bars(name.to_owned(), bars), Track::Captions(label_gaps(gaps))]
}

/// Takes each gap's position and milliseconds. Where labels would collide, the longest gap wins.
fn label_gaps(mut gaps: Vec<(f64, f64)>) -> Vec<(f64, String)> {
    gaps.sort_by(|a, b| b.1.total_cmp(&a.1));
    let mut labels: Vec<(f64, String)> = Vec::new();
    for (position, ms) in gaps {
        if labels.iter().all(|(other, _)| (other - position).abs() >= GAP_LABEL_WIDTH) {
            labels.push((position, format!("{ms:.0} ms")));
        }
    }
    labels
}

fn time_axis(report: &Report) -> Track {
    const MAX_TICKS: u32 = 10;
    let seconds = report.duration_ms / 1e3;
    let shortest = seconds / f64::from(MAX_TICKS);
    let steps = [1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 120.0, 300.0];
    let step = steps.into_iter().find(|step| *step >= shortest).unwrap_or(shortest);
    let ticks = (0..=MAX_TICKS).map(|n| f64::from(n) * step).filter(|tick| *tick <= seconds);
    Track::Captions(
        ticks.map(|tick| (fraction_of_run(report, tick * 1e3), format!("{tick:.0} s"))).collect(),
    )
}

fn render_cluster(cluster: &ClusterOverview) -> Markup {
    html! {
        h2 { "The cluster " small { "seen from " (cluster.member) " at " (cluster.observed_at) } }
        ul.sites { @for (site, headroom) in &cluster.headroom {
            li { h3 { (site) } (render_headroom(headroom)) }
        } }
        div id="overview" { (render_overview(cluster)) }
    }
}

/// The list is folded unless a check has failed.
fn render_checks(title: &str, checks: &[Check]) -> Markup {
    let passed_count = checks.iter().filter(|check| check.passed()).count();
    let all_passed = passed_count == checks.len();
    let result = format!("{passed_count} of {} passed", checks.len());
    html! {
        @if !checks.is_empty() { details open[!all_passed] {
            summary { (title) " " (status_badge(result_tone(all_passed), &result)) }
            table { @for check in checks { tr {
                th.w { (check.name) }
                td { (result_badge(check.passed())) }
                td.w { (check.outcome) }
            } } }
        } }
    }
}

fn render_score(report: &Report) -> Markup {
    let Some(score) = &report.score else { return Markup::default() };
    html! {
        h2 { "Score: " (score.total) " of 100" }
        table { @for part in &score.parts { tr {
            th { (part.name) }
            td.n {
                @if part.max_points > 0.0 { (part.points) " of " (part.max_points) } @else { "n/a" }
            }
            td.w { (part.explanation) }
        } } }
    }
}

/// Each cell carries its heading, because a narrow screen shows a row as a list.
fn render_table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [Markup; N]>,
) -> Markup {
    html! {
        table.columns {
            thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
            @for row in rows { tr {
                @for (heading, cell) in headings.iter().zip(row) {
                    td data-heading=(heading) { span { (cell) } }
                }
            } }
        }
    }
}

fn render_site_loss_forecasts(report: &Report) -> Markup {
    let headings = ["without", "ticket", "goes to", "by itself", "outage", "because"];
    let rows = report.loss_forecasts.iter().map(|loss| {
        [
            html! { (loss.site) },
            html! { (loss.ticket) },
            html! { (loss.next_holder.as_deref().unwrap_or("nobody")) },
            status_badge(result_tone(loss.unattended), if loss.unattended { "yes" } else { "no" }),
            html! { (loss.predicted_ms.map_or_else(|| "open".to_owned(), format_millis)) },
            html! { (loss.reason) @if !loss.remedy.is_empty() { "; next: " (loss.remedy) } },
        ]
    });
    html! { h2 { "Impact of losing a site" } (render_table(headings, rows)) }
}

fn render_millis(ms: f64) -> Markup {
    html! { (format!("{ms:.0}\u{a0}ms")) }
}

fn render_phases(report: &Report) -> Markup {
    let headings =
        ["phase", "served by", "without service", "predicted", "limit", "writes lost", "result"];
    let rows = (1_u32..).zip(&report.phases).map(|(number, phase)| {
        [
            html! { (number) " " (phase.name) },
            html! { (phase.site) @if phase.term > 0 { " " small { "term " (phase.term) } } },
            html! { strong { (render_millis(phase.rto_ms)) } },
            render_millis(phase.predicted_ms),
            render_millis(phase.bound_ms + phase.allowance_ms),
            html! { (phase.format_lost_writes()) },
            html! { (result_badge(phase.passed)) " " (phase.failures.join("; ")) },
        ]
    });
    html! { h2 { "Phases" } (render_table(headings, rows)) }
}

fn render_phase_details(report: &Report) -> Markup {
    let limits = report.phases.iter().map(|phase| {
        [
            html! { (phase.name) },
            render_millis(phase.bound_ms),
            render_millis(phase.allowance_ms),
            html! { (phase.bound_basis) },
        ]
    });
    html! {
        details {
            summary { "Limits: each is a bound plus an allowance" }
            (render_table(["phase", "bound", "allowance", "basis of the bound"], limits))
        }
        @for phase in report.phases.iter().filter(|phase| !phase.milestones.is_empty()) {
            details {
                summary { (phase.name) ": what happened when" }
                table { @for milestone in &phase.milestones { tr {
                    td.n { (format!("after {:.1} ms", milestone.after_ms)) }
                    td.dim { (milestone.location) }
                    td.w { (milestone.description) }
                } } }
            }
        }
    }
}

fn statistics_rows(report: &Report) -> Vec<(String, String)> {
    let mut rows: Vec<(String, String)> = Vec::new();
    let mut add_row = |name: &str, value: String| rows.push((name.to_owned(), value));
    if !report.phases.is_empty() {
        add_row("overlap", format!("{} ms", report.overlap_ms));
        add_row("answers under a superseded term", report.stale_answers.to_string());
    }
    if let Some(n) = report.records {
        add_row("records", format!("{} due, {} sent, {} answered", n.due, n.sent, n.answered));
        add_row("answers to the witness", n.witnessed.to_string());
        let (carried, cut) = (report.datagrams_carried, report.datagrams_cut);
        add_row("datagrams between the members", format!("{carried} carried, {cut} lost to cuts"));
    }
    for p in &report.probes {
        let site = p.site.as_ref().map_or_else(String::new, |s| format!(" (for {s})"));
        let error = p.last_error.as_ref();
        let error = error.map_or_else(String::new, |e| format!("; last error: {e}"));
        let text = format!(
            "{} of {} answered; longest gap {:.0} ms{error}",
            p.answered, p.sent, p.longest_gap_ms
        );
        add_row(&format!("{}{site}", p.target), text);
    }
    for (name, value) in &report.timing {
        let text = value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
        add_row(name, text);
    }
    for (name, value) in &report.versions {
        add_row(name, value.clone());
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_text_is_escaped() {
        let page = render_html(&super::super::report::tests::sample_report());
        for bad in ["<moves>", "<b>", "<script>", "\u{1b}", "\u{0}"] {
            assert!(!page.contains(bad), "{bad}");
        }
        assert!(page.contains("web &lt;moves&gt; &amp; &quot;returns&quot;"), "{page}");
        assert!(page.contains("<li>rome</li>") && page.contains("class=\"s1\""), "{page}");
    }

    #[test]
    fn longest_of_neighbouring_gaps_gets_the_label() {
        let labels = label_gaps(vec![(0.1, 120.0), (0.12, 900.0), (0.5, 110.0)]);
        assert_eq!(labels, [(0.12, "900 ms".to_owned()), (0.5, "110 ms".to_owned())]);
    }

    #[test]
    fn responses_merge_into_bars_and_long_gaps_are_labeled() {
        let answers_ms = vec![0.0, 10.0, 20.0, 600.0, 610.0];
        let out = render_html(&Report {
            answers_ms,
            period_ms: 10.0,
            ..super::super::report::tests::sample_report()
        });
        assert_eq!(out.matches("class=\"client\"").count(), 2);
        assert!(out.contains(">580 ms</text>"), "{out}");
    }
}
