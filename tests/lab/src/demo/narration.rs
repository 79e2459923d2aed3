//! The demo's default output: plain sentences for a reader who does not know Tierce yet.

use std::fmt::Write as _;

use tierce_output::evidence::phase::PhaseReport;
use tierce_output::evidence::report::Report;
use tierce_output::evidence::writes::WriteStats;

use super::chart::{format_seconds, render_text};

pub(super) const INTRODUCTION: &str = "\
Two sites, paris and rome, share one service. The arbitrator zurich only votes.
All three are real processes on this machine. A client writes 100 times a second.
";

/// `previous_site` served when the phase began.
pub(super) fn describe_result(phase: &PhaseReport, previous_site: &str) -> String {
    let mut out = String::new();
    for step in &phase.milestones {
        let after = format_seconds(step.after_ms);
        let _ = writeln!(out, "   After {after}, {} {}.", step.location, step.description);
    }
    let _ = writeln!(
        out,
        "   {}: {} {}. The longest pause was {} (limit {}).",
        if phase.passed { "ok" } else { "FAILED" },
        phase.site,
        if phase.site == previous_site { "kept the service" } else { "took over" },
        format_seconds(phase.rto_ms),
        format_seconds(phase.bound_ms + phase.allowance_ms)
    );
    if let Some(WriteStats { lost: Some(lost @ 1..), max_lost, .. }) = phase.writes {
        let site = &phase.site;
        let _ =
            writeln!(out, "   Writes lost before they reached {site}: {lost} (limit {max_lost}).");
    }
    for failure in &phase.failures {
        let _ = writeln!(out, "   Cause: {failure}.");
    }
    out
}

pub(super) fn summarize(report: &Report) -> String {
    let mut out = render_text(report);
    if let Some(reason) = &report.abort_reason {
        let _ = writeln!(out, "\nThe demo ended early: {reason}");
    }
    let _ = if report.passed() {
        let count = report.phases.len();
        writeln!(out, "\nAll {count} scenarios passed. No service ever ran in two places at once.")
    } else {
        writeln!(out, "\n{}\nTo repeat it: {}", report.summary, report.rerun_command)
    };
    if !report.phases.iter().all(PhaseReport::is_outage_within_bound) {
        out += "Other load on this machine lengthens the pauses. --allowance raises the limits.\n";
    }
    out + "Add --verbose to see each event, or --keep to try the cluster yourself.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_shows_the_enforced_limit_and_each_failure() {
        let mut phase = PhaseReport {
            site: "rome".to_owned(),
            rto_ms: 30.0,
            bound_ms: 10.0,
            allowance_ms: 500.0,
            passed: true,
            ..PhaseReport::default()
        };
        assert_eq!(
            describe_result(&phase, "rome"),
            "   ok: rome kept the service. The longest pause was 0.03 s (limit 0.51 s).\n"
        );
        (phase.passed, phase.failures) = (false, vec!["there was no new grant".to_owned()]);
        let text = describe_result(&phase, "paris");
        assert!(text.contains("FAILED: rome took over") && text.contains("no new grant"), "{text}");
    }
}
