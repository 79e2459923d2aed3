//! Formats the report as text for a terminal.

use std::fmt::Write as _;

use tierce_api::check::Check;

use super::report::Report;
use crate::format::{escape_controls, format_millis};
use crate::table::{Cell, Table, Tone};

/// The summary that follows the live timeline at the end of a run.
pub fn format_scorecard(report: &Report) -> String {
    let mut out = String::new();
    write_phases(&mut out, report);
    write_checks(&mut out, "\nvalidation", &report.validation, false);
    write_loss_forecasts(&mut out, report, false);
    out.push('\n');
    if let Some(records) = report.records {
        let _ = write!(
            out,
            "records: {} due, {} sent, {} answered; ",
            records.due, records.sent, records.answered
        );
    }
    if !report.phases.is_empty() {
        let (overlap, stale) = (report.overlap_ms, report.stale_answers);
        let _ = writeln!(out, "overlap {overlap} ms; stale answers {stale}");
    }
    write_untested(&mut out, &report.untested);
    if let Some(score) = &report.score {
        let _ = writeln!(out, "{}", escape_controls(&score.format_summary()));
    }
    for (label, text) in [("ended early", &report.abort_reason), ("left", &report.leftovers)] {
        if let Some(text) = text {
            let _ = writeln!(out, "{label}: {}", escape_controls(text));
        }
    }
    let _ = writeln!(out, "{}", escape_controls(&report.summary));
    if !report.rerun_command.is_empty() {
        let command = escape_controls(&report.rerun_command);
        let _ = writeln!(out, "took {:.1} s; to repeat: {command}", report.duration_ms / 1e3);
    }
    out
}

/// Adds the title, preflight checks and probes to the scorecard, for showing a saved report.
pub fn format_full_report(report: &Report, colour: bool) -> String {
    let mut out = String::new();
    let file_label =
        if report.name.is_empty() { String::new() } else { format!(" {}:", report.name) };
    let level = format!("drill{file_label} {} (L{})", report.drill, report.level);
    let title =
        if report.kind == super::report::DEMO_REPORT_KIND { "demo".to_owned() } else { level };
    let _ = writeln!(out, "{}: {}", escape_controls(&title), report.verdict.as_str());
    let version = report.versions.get("tierce").map_or("", String::as_str);
    let metadata = format!("{}, {}, tierce {version}", report.finished, report.operator);
    let _ = writeln!(out, "{}", escape_controls(&metadata));
    if let Some(aim) = &report.aim {
        let _ = writeln!(out, "aim: {}", escape_controls(aim));
    }
    if let Some(s) = &report.scope {
        let _ = writeln!(out, "{}", escape_controls(&s.hypothesis));
    }
    write_checks(&mut out, "\npreflight", &report.preflight, colour);
    for probe in &report.probes {
        let target = escape_controls(&probe.target);
        let _ = write!(
            out,
            "\nprobe {target}: {} of {} answered, longest gap {:.0} ms",
            probe.answered, probe.sent, probe.longest_gap_ms
        );
    }
    if !report.probes.is_empty() {
        out.push('\n');
    }
    out + &format_scorecard(report)
}

fn write_phases(out: &mut String, report: &Report) {
    if report.phases.is_empty() {
        return;
    }
    let width =
        report.phases.iter().map(|phase| phase.name.chars().count()).max().unwrap_or(0).max(16);
    let _ = writeln!(
        out,
        "\n{:<width$}  {:<15}  {:>15}  {:>9}  {:>9}  {:>13}  result",
        "phase", "served by", "without service", "predicted", "limit", "writes lost"
    );
    for phase in &report.phases {
        let place = escape_controls(&format!("{}, term {}", phase.site, phase.term));
        let _ = writeln!(
            out,
            "{:<width$}  {place:<15}  {:>12.0} ms  {:>6.0} ms  {:>6.0} ms  {:>13}  {}",
            escape_controls(&phase.name),
            phase.rto_ms,
            phase.predicted_ms,
            phase.bound_ms + phase.allowance_ms,
            phase.format_lost_writes(),
            if phase.passed { "ok" } else { "FAILED" }
        );
    }
    let _ = writeln!(out, "a limit is the predicted worst case plus the allowance for other load");
    for phase in report.phases.iter().filter(|phase| !phase.milestones.is_empty()) {
        let _ = writeln!(out, "\n{}, after", escape_controls(&phase.name));
        for milestone in &phase.milestones {
            let (place, description) =
                (escape_controls(&milestone.location), escape_controls(&milestone.description));
            let _ = writeln!(out, "{:>10.1} ms  {place:<8}  {description}", milestone.after_ms);
        }
    }
}

pub fn write_untested(out: &mut String, untested: &[String]) {
    for description in untested {
        let _ = writeln!(out, "not tried: {}", escape_controls(description));
    }
}

/// Writes nothing, not even the title, if `checks` is empty.
pub fn write_checks(out: &mut String, title: &str, checks: &[Check], colour: bool) {
    if checks.is_empty() {
        return;
    }
    let table = Table::from_checks(checks);
    let _ = write!(out, "{title}\n{}", table.render(colour));
}

pub fn write_loss_forecasts(out: &mut String, report: &Report, colour: bool) {
    let mut table =
        Table::new(&["WITHOUT", "TICKET", "GOES TO", "BY ITSELF", "OUTAGE", "BECAUSE", "NEXT"]);
    for forecast in &report.loss_forecasts {
        let unattended = if forecast.unattended {
            Cell::with_tone("yes", Tone::Good)
        } else {
            Cell::with_tone("no", Tone::Warn)
        };
        let outage = forecast.predicted_ms.map_or("until a person acts".to_owned(), format_millis);
        table.push_row(vec![
            (&forecast.site).into(),
            (&forecast.ticket).into(),
            forecast.next_holder.as_ref().into(),
            unattended,
            outage.into(),
            (&forecast.reason).into(),
            forecast.remedy.to_string().into(),
        ]);
    }
    let _ = write!(out, "{}", table.render(colour));
}
