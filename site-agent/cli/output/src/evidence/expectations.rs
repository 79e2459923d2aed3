//! Checks a finished drill against the pass criteria in its drill file: a maximum outage and a
//! minimum score.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_api::check::Check;
use tierce_remedy::remedy;

use super::report::{Report, Verdict};
use crate::format::format_duration;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectations {
    /// The name of the drill's file. Empty if the drill has no file.
    pub name: String,
    /// What the drill is meant to confirm, as free text. The report shows it as the aim.
    pub hypothesis: Option<String>,
    pub max_outage: Option<Duration>,
    pub min_score: Option<u32>,
    /// Overrides the report's default command for repeating the drill.
    pub rerun_command: Option<String>,
}

impl Expectations {
    /// Adds a check for each expectation to a report that already has its verdict, and changes the
    /// verdict to failed if one is not met. Also copies the drill's name, hypothesis and rerun
    /// command into the report.
    pub fn evaluate_into_report(&self, report: &mut Report) {
        report.name.clone_from(&self.name);
        report.aim.clone_from(&self.hypothesis);
        if let Some(command) = &self.rerun_command {
            report.rerun_command.clone_from(command);
        }
        if ![Verdict::Passed, Verdict::Failed].contains(&report.verdict) {
            return; // an aborted or refused run has no results to compare
        }
        let mut checks = Vec::new();
        if let Some(limit) = self.max_outage {
            let outage_ms = report.longest_outage_ms();
            let text = format!("was {outage_ms:.0} ms; the limit is {}", format_duration(limit));
            let next = remedy!("shorten the slowest phase, or raise the limit in the drill's file");
            let is_met = outage_ms <= limit.as_secs_f64() * 1e3;
            checks.push(Check::from_condition("expected outage", is_met, text, next));
        }
        if let (Some(min_score), Some(score)) = (self.min_score, &report.score) {
            let text = format!("{}; expected: {min_score}", score.total);
            let next = remedy!("improve the parts of the score that have lost points");
            checks.push(Check::from_condition(
                "expected score",
                score.total >= min_score,
                text,
                next,
            ));
        }
        let unmet: Vec<String> = checks
            .iter()
            .filter(|c| !c.passed())
            .map(|c| format!("{} {}", c.name, c.text()))
            .collect();
        report.validation.extend(checks);
        if !unmet.is_empty() {
            let unmet = unmet.join("; ");
            report.summary = match report.verdict {
                Verdict::Passed => {
                    format!("{}: {unmet}; all else passed", Verdict::Failed.as_str())
                }
                _ => format!("{}; {unmet}", report.summary),
            };
            report.verdict = Verdict::Failed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::phase::PhaseReport;
    use super::super::report::DRILL_REPORT_KIND;
    use super::*;

    fn evaluated_report(expectations: &Expectations, verdict: Verdict) -> Report {
        let mut report = Report::new(DRILL_REPORT_KIND, "switch-over", 4);
        let phase = |rto_ms| PhaseReport { rto_ms, ..PhaseReport::default() };
        report.phases = vec![phase(20.0), phase(120.0), phase(80.0)];
        report.verdict = verdict;
        report.summary = format!("{}: all is well", verdict.as_str());
        expectations.evaluate_into_report(&mut report);
        report
    }

    #[test]
    fn exceeded_outage_limit_fails_report_with_reason() {
        let expectations = |ms| Expectations {
            max_outage: Some(Duration::from_millis(ms)),
            ..Expectations::default()
        };
        let report = evaluated_report(&expectations(120), Verdict::Passed);
        assert!(report.passed() && report.validation.len() == 1, "{report:?}");
        let report = evaluated_report(&expectations(119), Verdict::Passed);
        assert_eq!(report.verdict, Verdict::Failed);
        assert!(
            report.summary.starts_with("failed: expected outage was 120 ms"),
            "{}",
            report.summary
        );
        assert!(report.summary.ends_with("all else passed"), "{}", report.summary);
        let report = evaluated_report(&expectations(119), Verdict::Failed);
        assert!(
            report.summary.starts_with("failed: all is well; expected outage"),
            "{}",
            report.summary
        );
    }

    #[test]
    fn aborted_or_refused_run_skips_expectations() {
        let expectations = Expectations {
            max_outage: Some(Duration::ZERO),
            name: "web".to_owned(),
            ..Expectations::default()
        };
        for verdict in [Verdict::Aborted, Verdict::Refused] {
            let report = evaluated_report(&expectations, verdict);
            assert!(
                report.validation.is_empty() && report.verdict == verdict && report.name == "web"
            );
        }
    }
}
