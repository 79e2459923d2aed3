//! Draws who served when, as text for the terminal and as the picture timeline.svg.

use std::fmt::Write as _;
use std::ops::Range;

use maud::{PreEscaped, html};
use tierce_output::evidence::report::{InstanceReport, Report};

use super::cluster::SITES;

const TEXT_COLUMNS: usize = 68;

const WIDTH: f64 = 860.0;
const MARGIN: f64 = 20.0;
const PLOT_LEFT: f64 = 68.0;
const PLOT_TOP: f64 = 104.0;
const LANE_HEIGHT: f64 = 24.0;
/// The room for the labels between the sites and the nodes.
const GROUP_GAP: f64 = 44.0;

/// The picture has its own background, because a page's theme may differ from the browser's.
const STYLE: &str = "\
text{font:13px sans-serif;fill:#1f2328}.title{font-size:16px;font-weight:bold}.note{fill:#59636e}\
.card{fill:#fff;stroke:#d1d9e0}.lane{fill:#eff2f5}.serves{fill:#1a7f5a}line{stroke:#818b98}\
@media(prefers-color-scheme:dark){text{fill:#f0f6fc}.note{fill:#9ea7b3}\
.card{fill:#0d1117;stroke:#3d444d}.lane{fill:#1c222b}.serves{fill:#3fb98a}}";

pub(super) fn format_seconds(ms: f64) -> String {
    format!("{:.2} s", ms / 1e3)
}

/// Returns the start of the first phase, and the time from there to the end of the last one.
fn time_range_ms(report: &Report) -> Option<(f64, f64)> {
    let start = report.phases.first()?.start_ms;
    Some((start, report.phases.last()?.end_ms - start))
}

fn instances_at<'a>(report: &'a Report, site: &'a str) -> impl Iterator<Item = &'a InstanceReport> {
    report.instances.iter().filter(move |instance| instance.site == site)
}

/// The witness first watches the sites, and then the nodes. Outside that time, a lane stays blank.
fn watched_range_ms(report: &Report, lane: usize) -> Range<f64> {
    let at_sites = SITES.iter().flat_map(|site| instances_at(report, site));
    let switch = at_sites.map(|instance| instance.to_ms).fold(0.0, f64::max);
    if report.sites.len() == SITES.len() {
        0.0..f64::MAX
    } else if lane < SITES.len() {
        0.0..switch
    } else {
        switch..f64::MAX
    }
}

/// Each column shows one instant, so a quick handover never looks like an overlap.
pub(super) fn render_text(report: &Report) -> String {
    let Some((start, length)) = time_range_ms(report) else { return String::new() };
    let step = length / TEXT_COLUMNS as f64;
    let mut numbers = String::new();
    for (index, phase) in report.phases.iter().enumerate() {
        let column = ((phase.start_ms - start) / step).round() as usize;
        numbers = format!("{numbers:<column$}{}", index + 1);
    }
    let mut out = format!("\nWho served (#) in these {:.0} seconds:\n", length / 1e3);
    let _ = writeln!(out, "  scenario  {numbers}");
    for (lane, site) in report.sites.iter().enumerate() {
        let watched = watched_range_ms(report, lane);
        let mark = |column: usize| {
            let at = start + (column as f64 + 0.5) * step;
            let serves = instances_at(report, site).any(|i| (i.from_ms..i.to_ms).contains(&at));
            if serves {
                '#'
            } else if watched.contains(&at) {
                '.'
            } else {
                ' '
            }
        };
        let marks: String = (0..TEXT_COLUMNS).map(mark).collect();
        let _ = writeln!(out, "  {site:<8}  {}", marks.trim_end());
    }
    out
}

/// Returns `None` if no phase has ended.
pub(super) fn render_svg(report: &Report) -> Option<String> {
    let (start, length) = time_range_ms(report)?;
    let plot_width = WIDTH - PLOT_LEFT - MARGIN;
    let x = |ms: f64| (PLOT_LEFT + ((ms - start) / length).clamp(0.0, 1.0) * plot_width).round();
    let y = |lane: usize| {
        PLOT_TOP + lane as f64 * LANE_HEIGHT + if lane < SITES.len() { 0.0 } else { GROUP_GAP }
    };
    let (sites_bottom, bottom) = (y(SITES.len()) - GROUP_GAP, y(report.sites.len()));
    // Labels alternate above and below the sites, because a phase can be narrower than its label.
    let place_label = |index: usize, site: &str| {
        let (above, below) = (PLOT_TOP - 36.0, sites_bottom + 2.0);
        if !SITES.contains(&site) {
            (below, below..bottom - 6.0)
        } else if index.is_multiple_of(2) {
            (above, above..sites_bottom - 6.0)
        } else {
            (below, PLOT_TOP..below + 30.0)
        }
    };
    let height = bottom + 30.0;
    let tick_seconds = 5 * (length / 50e3).ceil().max(1.0) as usize;
    let svg = html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(WIDTH) height=(height)
            viewBox={ "0 0 " (WIDTH) " " (height) } {
            title { (report.summary) }
            style { (PreEscaped(STYLE)) }
            rect.card x="0.5" y="0.5" width=(WIDTH - 1.0) height=(height - 1.0) rx="6" {}
            text.title x=(MARGIN) y="30" { "Who served, in one run of the demo" }
            text.note x=(MARGIN) y="50" {
                "Each scenario shows the client's longest pause. Time in two places at once: "
                (report.overlap_ms) " ms."
            }
            @for (lane, site) in report.sites.iter().enumerate() {
                @let watched = watched_range_ms(report, lane);
                @let (left, right) = (x(watched.start), x(watched.end));
                text x=(left - 10.0) y=(y(lane) + 14.0) text-anchor="end" { (site) }
                rect.lane x=(left) y=(y(lane)) width=(right - left) height="18" {}
                @if lane == SITES.len() + 1 {
                    text.note x=(left - 90.0) y=(y(lane) + 14.0) text-anchor="end" {
                        "Then a separate site of three nodes, with a service of its own:"
                    }
                }
                @for instance in instances_at(report, site) {
                    @let (left, right) = (x(instance.from_ms), x(instance.to_ms));
                    rect.serves x=(left) y=(y(lane)) width=(right - left) height="18" {}
                }
            }
            @for (index, phase) in report.phases.iter().enumerate() {
                @let (left, (top, line)) = (x(phase.start_ms), place_label(index, &phase.site));
                line x1=(left) x2=(left) y1=(line.start) y2=(line.end) {}
                text x=(left + 4.0) y=(top + 11.0) { (phase.name) }
                text.note x=(left + 4.0) y=(top + 27.0) { (format_seconds(phase.rto_ms)) }
            }
            @for second in (0..=(length / 1e3) as usize).step_by(tick_seconds) {
                text.note x=(x(start + second as f64 * 1e3)) y=(bottom + 14.0)
                    text-anchor="middle" { (second) " s" }
            }
        }
    };
    Some(svg.into_string() + "\n")
}

#[cfg(test)]
mod tests {
    use tierce_output::evidence::phase::PhaseReport;

    use super::*;

    #[test]
    fn text_shows_two_sites_in_one_column_only_for_an_overlap() {
        let count_marks = |paris_until| {
            let instance = |site: &str, from_ms, to_ms| InstanceReport {
                site: site.to_owned(),
                term: 1,
                from_ms,
                to_ms,
            };
            let report = Report {
                sites: SITES.map(str::to_owned).into(),
                phases: vec![PhaseReport { end_ms: 680.0, ..PhaseReport::default() }],
                instances: vec![
                    instance("paris", 0.0, paris_until),
                    instance("rome", 102.0, 680.0),
                ],
                ..Report::default()
            };
            render_text(&report).replace("(#)", "").matches('#').count()
        };
        assert_eq!(count_marks(101.0), TEXT_COLUMNS);
        assert_eq!(count_marks(120.0), TEXT_COLUMNS + 2);
        assert_eq!(count_marks(70.0), TEXT_COLUMNS - 3);
    }
}
