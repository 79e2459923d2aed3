//! Compares the outcome of one phase of a drill with the prediction made beforehand.

use std::fmt::Write as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_api::control::{PlanStepKind, PlanView};

use super::clock::{MonotonicTime, to_fractional_ms};
use super::timeline::{EventCategory, Timeline};
use super::writes::WriteStats;

/// Returns `None` unless the plan's last step is a start whose duration is known.
pub fn known_start_duration(plan: &PlanView) -> Option<Duration> {
    let last = plan.steps.last()?;
    let known = last.kind == PlanStepKind::KnownStart;
    known.then(|| Duration::from_millis(last.predicted_ms))
}

/// Picks the plan with the fewest guesses among several sites' plans for one move. Each site has
/// measured only its own starts and stops, and uses upper bounds for the other's.
pub fn most_reliable_plan(plans: impl IntoIterator<Item = PlanView>) -> Option<PlanView> {
    plans.into_iter().min_by_key(|plan| (known_start_duration(plan).is_none(), plan.outage_ms))
}

/// Estimates the likely outage of a move. For a stop that was never measured, the plan assumes the
/// full stop budget; this replaces it with half the duration of a start, if that is shorter.
/// `default_start` is used if the plan does not know the start's duration.
pub fn typical_outage(plan: &PlanView, default_start: Duration) -> Duration {
    let known = known_start_duration(plan);
    let budgets = plan.steps.iter().filter(|s| s.kind == PlanStepKind::BudgetedStop);
    let mut typical = Duration::from_millis(plan.outage_ms);
    for budget in budgets {
        let length = Duration::from_millis(budget.predicted_ms);
        typical = typical.saturating_sub(length) + (known.unwrap_or(default_start) / 2).min(length);
    }
    typical + known.map_or(default_start, |_| Duration::ZERO)
}

/// How long clients are expected to be without the service.
#[derive(Clone, Debug, Default)]
pub struct OutagePrediction {
    /// The median: the outage is as likely to be longer as shorter.
    pub typical: Duration,
    /// The upper bound. A step that was never measured is assumed to use its full time budget.
    pub max: Duration,
    /// Explains to the reader how `max` was derived.
    pub max_explanation: String,
}

impl OutagePrediction {
    pub fn describe(&self) -> String {
        let (typical, max) = (self.typical.as_millis(), self.max.as_millis());
        let basis = &self.max_explanation;
        format!("predicted: {typical} ms; limit: {max} ms ({basis}) plus the allowance")
    }
}

#[derive(Clone, Debug)]
pub struct ActivePhase {
    pub name: String,
    pub started_at: MonotonicTime,
    /// The site that served when the phase started.
    pub initial_site: String,
    pub initial_term: u64,
    /// The site that must serve at the end of the phase. If it is `initial_site`, the term must
    /// stay the same; otherwise the term must grow.
    pub expected_site: String,
    pub prediction: OutagePrediction,
    /// The phase still passes if its outage exceeds `prediction.max` by at most this much.
    pub allowed_overrun: Duration,
}

#[derive(Clone, Debug)]
pub struct PhaseOutcome {
    pub ended_at: MonotonicTime,
    pub longest_outage: Duration,
    /// The site that serves at the end of the phase.
    pub final_site: String,
    pub final_term: u64,
    /// Failures that the caller has detected. Any entry fails the phase.
    pub failures: Vec<String>,
    /// In chronological order.
    pub milestones: Vec<Milestone>,
    /// `None` if the run does not check for lost writes.
    pub writes: Option<WriteStats>,
}

/// One step of the recovery in a phase, such as the grant of the ticket, with its time and place.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Milestone {
    /// Measured from the event that triggered the phase.
    pub after_ms: f64,
    #[serde(rename = "place")]
    pub location: String,
    #[serde(rename = "what")]
    pub description: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PhaseReport {
    pub name: String,
    /// Measured from the start of the run.
    pub start_ms: f64,
    /// Measured from the start of the run.
    pub end_ms: f64,
    /// The longest outage, as observed from outside.
    pub rto_ms: f64,
    /// The median outage that was predicted before the phase started.
    pub predicted_ms: f64,
    /// The predicted upper bound of the outage.
    #[serde(default)]
    #[serde(rename = "most_ms")]
    pub bound_ms: f64,
    /// How far the outage may exceed `bound_ms` without failing the phase. This absorbs scheduling
    /// delays on a busy machine, and the observers' polling interval.
    pub allowance_ms: f64,
    /// Explains how the bound was derived.
    #[serde(rename = "prediction")]
    pub bound_basis: String,
    pub expected_site: String,
    /// The site that served at the end of the phase.
    pub site: String,
    pub term: u64,
    pub passed: bool,
    #[serde(rename = "wrong")]
    pub failures: Vec<String>,
    /// In chronological order. Empty if the run did not trace them.
    #[serde(default)]
    #[serde(rename = "layers")]
    pub milestones: Vec<Milestone>,
    /// `None` if the run does not check for lost writes.
    #[serde(default)]
    pub writes: Option<WriteStats>,
}

impl ActivePhase {
    pub fn expects_same_site(&self) -> bool {
        self.expected_site == self.initial_site
    }

    pub fn evaluate(self, outcome: PhaseOutcome, timeline: &Timeline) -> PhaseReport {
        let mut failures = outcome.failures;
        if outcome.final_site != self.expected_site {
            failures.push(format!(
                "the service runs at {}, expected {}",
                outcome.final_site, self.expected_site
            ));
        }
        if self.expects_same_site() && outcome.final_term != self.initial_term {
            let (old_term, new_term) = (self.initial_term, outcome.final_term);
            failures
                .push(format!("the ticket was granted again: term {new_term} after {old_term}"));
        }
        if !self.expects_same_site() && outcome.final_term <= self.initial_term {
            failures.push("there was no new grant".to_owned());
        }
        let limit = self.prediction.max + self.allowed_overrun;
        if outcome.longest_outage > limit {
            let (gap, limit) = (to_fractional_ms(outcome.longest_outage), to_fractional_ms(limit));
            failures.push(format!("{gap:.0} ms without service, {limit:.0} ms allowed"));
        }
        failures.extend(outcome.writes.and_then(|writes| writes.failure_reason()));
        PhaseReport {
            name: self.name,
            start_ms: timeline.offset_ms(self.started_at),
            end_ms: timeline.offset_ms(outcome.ended_at),
            rto_ms: to_fractional_ms(outcome.longest_outage),
            predicted_ms: to_fractional_ms(self.prediction.typical),
            bound_ms: to_fractional_ms(self.prediction.max),
            allowance_ms: to_fractional_ms(self.allowed_overrun),
            bound_basis: self.prediction.max_explanation,
            expected_site: self.expected_site,
            site: outcome.final_site,
            term: outcome.final_term,
            passed: failures.is_empty(),
            failures,
            milestones: outcome.milestones,
            writes: outcome.writes,
        }
    }
}

impl PhaseReport {
    pub fn log_result(&self, timeline: &Timeline) {
        let mark = if self.passed { "ok" } else { "FAILED" };
        let mut text = format!(
            "{mark}: {:.0} ms without service (predicted {:.0}, limit {:.0}), {} serves, term {}",
            self.rto_ms,
            self.predicted_ms,
            self.bound_ms + self.allowance_ms,
            self.site,
            self.term
        );
        if let Some(WriteStats { lost: Some(lost @ 1..), loss_window_ms: lost_ms, .. }) =
            self.writes
        {
            let _ = write!(text, "; writes lost: {lost} (RPO {lost_ms:.0} ms)");
        }
        for failure in &self.failures {
            text += "; ";
            text += failure;
        }
        timeline.log(EventCategory::Phase, text);
    }

    pub fn format_lost_writes(&self) -> String {
        self.writes.map_or("-".to_owned(), |writes| writes.format_loss())
    }

    /// True if the outage was at most `bound_ms` plus `allowance_ms`. The phase may still have
    /// failed for another reason.
    pub fn is_outage_within_bound(&self) -> bool {
        self.rto_ms <= self.bound_ms + self.allowance_ms
    }
}

#[cfg(test)]
mod tests {
    use tierce_api::control::PlanStep;

    use super::super::timeline::TimelineOutput;
    use super::*;

    fn evaluate_phase(expected: &str, site: &str, term: u64, gap_ms: u64) -> PhaseReport {
        let phase = ActivePhase {
            name: "move".to_owned(),
            started_at: MonotonicTime::now(),
            initial_site: "paris".to_owned(),
            initial_term: 7,
            expected_site: expected.to_owned(),
            prediction: OutagePrediction {
                typical: Duration::from_millis(60),
                max: Duration::from_millis(100),
                max_explanation: "the plan".to_owned(),
            },
            allowed_overrun: Duration::from_millis(50),
        };
        let (gap, site) = (Duration::from_millis(gap_ms), site.to_owned());
        let (failures, milestones) = (Vec::new(), Vec::new());
        let outcome = PhaseOutcome {
            ended_at: MonotonicTime::now(),
            longest_outage: gap,
            final_site: site,
            final_term: term,
            failures,
            milestones,
            writes: None,
        };
        phase.evaluate(outcome, &Timeline::new(TimelineOutput::Silent))
    }

    #[test]
    fn move_needs_expected_site_higher_term_and_bounded_outage() {
        assert!(evaluate_phase("rome", "rome", 8, 150).passed);
        for (site, term, gap) in [("paris", 8, 10), ("rome", 7, 10), ("rome", 8, 151)] {
            let report = evaluate_phase("rome", site, term, gap);
            assert!(!report.passed && report.failures.len() == 1, "{report:?}");
        }
    }

    #[test]
    fn typical_outage_replaces_stop_budget_with_estimate() {
        let ms = Duration::from_millis;
        let step = |kind, predicted_ms| PlanStep { kind, predicted_ms, ..PlanStep::default() };
        let plan = |stop, start| PlanView {
            outage_ms: 360,
            steps: vec![step(stop, 350), step(start, 10)],
            ..PlanView::default()
        };
        let budget = PlanStepKind::BudgetedStop;
        assert_eq!(
            typical_outage(&plan(PlanStepKind::MeasuredStop, PlanStepKind::KnownStart), ms(30)),
            ms(360)
        );
        assert_eq!(typical_outage(&plan(budget, PlanStepKind::KnownStart), ms(30)), ms(15));
        assert_eq!(typical_outage(&plan(budget, PlanStepKind::UnknownStart), ms(30)), ms(55));
    }

    #[test]
    fn phase_without_move_fails_if_term_changes() {
        assert!(evaluate_phase("paris", "paris", 7, 0).passed);
        let report = evaluate_phase("paris", "paris", 9, 0);
        assert_eq!(report.failures, ["the ticket was granted again: term 9 after 7"]);
        assert!(report.is_outage_within_bound());
        assert!(!evaluate_phase("paris", "paris", 7, 151).is_outage_within_bound());
    }
}
