//! Aggregates the verdicts of all cases, and decides whether the run passes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use crate::CibSource;
use crate::compare::{DiffKind, PlanDiff};
use crate::known::KnownDifference;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct CaseLabel {
    /// The seed, plus the state number in a scenario. Also used in file names.
    pub(crate) name: String,
    /// The row of the report: a tier or a cluster name.
    pub(crate) report_group: String,
    /// The preceding event with a leading comma, or empty for a random CIB.
    pub(crate) event_suffix: String,
}

pub(crate) enum ComparisonVerdict {
    Same,
    Differs(PlanDiff),
    /// The difference is documented in docs/explanation/scheduler.md.
    KnownDifference(KnownDifference),
    /// Tierce rejected the CIB with an error message.
    RefusedByTierce(String),
    /// Tierce crashed or hung, which always fails the run.
    CrashedOrHung(String),
    /// Pacemaker produced no plan, so the case is left out of the agreement rate.
    PacemakerFailed(String),
}

#[derive(Default)]
pub(crate) struct AgreementStats {
    counts_by_group: BTreeMap<String, VerdictCounts>,
    known_diff_counts_by_name: BTreeMap<&'static str, u64>,
    pacemaker_failures_by_reason: BTreeMap<String, u64>,
    refusals_by_reason: BTreeMap<String, u64>,
    has_crashed_or_hung: bool,
    progress_printed_at: Duration,
}

#[derive(Clone, Copy, Default)]
struct VerdictCounts {
    identical_plans: u64,
    known_diffs: u64,
    action_diffs: u64,
    ordering_diffs: u64,
    status_only_diffs: u64,
    refused_by_tierce: u64,
    crashed_or_hung: u64,
    unsafe_diffs: u64,
    /// Unlike `status_only_diffs`, includes cases whose actions or order differ too.
    final_status_diffs: u64,
    second_primaries: u64,
    missing_fences: u64,
    missing_stops: u64,
}

impl VerdictCounts {
    fn total(&self) -> u64 {
        self.identical_plans
            + self.known_diffs
            + self.action_diffs
            + self.ordering_diffs
            + self.status_only_diffs
            + self.refused_by_tierce
            + self.crashed_or_hung
    }

    /// Returns the percentage of compared cases that agree, given the number that do not. Returns 0
    /// if no case was compared.
    fn agreement_percent(&self, disagreements: u64) -> f64 {
        let total = self.total();
        if total == 0 { 0.0 } else { 100.0 * (total - disagreements) as f64 / total as f64 }
    }

    fn plan_agreement_percent(&self) -> f64 {
        self.agreement_percent(self.total() - self.identical_plans - self.known_diffs)
    }

    fn final_status_agreement_percent(&self) -> f64 {
        self.agreement_percent(
            self.final_status_diffs + self.refused_by_tierce + self.crashed_or_hung,
        )
    }

    fn combined_with(&self, other: &Self) -> Self {
        Self {
            identical_plans: self.identical_plans + other.identical_plans,
            known_diffs: self.known_diffs + other.known_diffs,
            action_diffs: self.action_diffs + other.action_diffs,
            ordering_diffs: self.ordering_diffs + other.ordering_diffs,
            status_only_diffs: self.status_only_diffs + other.status_only_diffs,
            refused_by_tierce: self.refused_by_tierce + other.refused_by_tierce,
            crashed_or_hung: self.crashed_or_hung + other.crashed_or_hung,
            unsafe_diffs: self.unsafe_diffs + other.unsafe_diffs,
            final_status_diffs: self.final_status_diffs + other.final_status_diffs,
            second_primaries: self.second_primaries + other.second_primaries,
            missing_fences: self.missing_fences + other.missing_fences,
            missing_stops: self.missing_stops + other.missing_stops,
        }
    }

    fn record_diff(&mut self, diff: &PlanDiff) {
        self.unsafe_diffs += u64::from(diff.is_unsafe());
        self.final_status_diffs += u64::from(!diff.has_same_final_status());
        self.second_primaries += u64::from(diff.allows_second_primary());
        self.missing_fences += u64::from(diff.is_action_missing("stonith"));
        self.missing_stops += u64::from(diff.is_action_missing("_stop_0"));
        match diff.most_severe_kind() {
            Some(DiffKind::Actions) => self.action_diffs += 1,
            Some(DiffKind::Ordering) => self.ordering_diffs += 1,
            Some(DiffKind::FinalStatus) | None => self.status_only_diffs += 1,
        }
    }
}

impl AgreementStats {
    pub(crate) fn record_verdict(&mut self, case: &CaseLabel, verdict: ComparisonVerdict) {
        let counts = self.counts_by_group.entry(case.report_group.clone()).or_default();
        let message = match verdict {
            ComparisonVerdict::Same => {
                counts.identical_plans += 1;
                return;
            }
            ComparisonVerdict::PacemakerFailed(reason) => {
                *self.pacemaker_failures_by_reason.entry(reason).or_default() += 1;
                return;
            }
            ComparisonVerdict::RefusedByTierce(reason) => {
                counts.refused_by_tierce += 1;
                *self.refusals_by_reason.entry(reason.clone()).or_default() += 1;
                format!("refused: {reason}")
            }
            ComparisonVerdict::KnownDifference(known) => {
                counts.known_diffs += 1;
                *self.known_diff_counts_by_name.entry(known.name()).or_default() += 1;
                format!("known: {}", known.name())
            }
            ComparisonVerdict::Differs(diff) => {
                counts.record_diff(&diff);
                diff.format_lines().join("; ")
            }
            ComparisonVerdict::CrashedOrHung(reason) => {
                counts.crashed_or_hung += 1;
                self.has_crashed_or_hung = true;
                format!("TIERCE FAILED: {reason}")
            }
        };
        println!("seed {}, {}{}: {message}", case.name, case.report_group, case.event_suffix);
    }

    pub(crate) fn print_progress_if_due(&mut self, elapsed: Duration) {
        if elapsed >= self.progress_printed_at + PROGRESS_INTERVAL {
            self.progress_printed_at = elapsed;
            let total = self.totals();
            eprintln!(
                "{} compared in {:.0} s, {:.2} % the same",
                total.total(),
                elapsed.as_secs_f64(),
                total.plan_agreement_percent()
            );
        }
    }

    fn totals(&self) -> VerdictCounts {
        self.counts_by_group
            .values()
            .fold(VerdictCounts::default(), |a, counts| a.combined_with(counts))
    }

    /// Returns `true` if the run passes. `min_agreement` is in percent.
    pub(crate) fn print_report_and_judge_run(
        &self,
        source: CibSource,
        min_agreement: f64,
        elapsed: Duration,
    ) -> bool {
        println!(
            "{:<9} compared     same known  acts order final refused broken unsafe  agreement",
            match source {
                CibSource::Random => "tier",
                CibSource::Events => "cluster",
            }
        );
        let sum = self.totals();
        for (name, counts) in self.counts_by_group.iter().chain([(&"all".to_owned(), &sum)]) {
            println!(
                "{name:<9} {:>8} {:>8} {:>5} {:>5} {:>5} {:>5} {:>7} {:>6} {:>6} {:>8.2} %",
                counts.total(),
                counts.identical_plans,
                counts.known_diffs,
                counts.action_diffs,
                counts.ordering_diffs,
                counts.status_only_diffs,
                counts.refused_by_tierce,
                counts.crashed_or_hung,
                counts.unsafe_diffs,
                counts.plan_agreement_percent()
            );
        }
        for (name, n) in &self.known_diff_counts_by_name {
            println!("known, {n} times: {name}");
        }
        for (label, reasons) in [
            ("ours refused", &self.refusals_by_reason),
            ("the peer had no answer", &self.pacemaker_failures_by_reason),
        ] {
            for (reason, n) in reasons {
                println!("{label}, {n} times: {reason}");
            }
        }
        println!(
            "the same final state: {:.2} %; second primaries: {}; missing fences: {}; missing \
             stops: {}",
            sum.final_status_agreement_percent(),
            sum.second_primaries,
            sum.missing_fences,
            sum.missing_stops
        );
        // Require plans for 90 % of the cases, so that a broken Pacemaker cannot yield a vacuous
        // pass.
        let peer_failures: u64 = self.pacemaker_failures_by_reason.values().sum();
        let answered = sum.total() > 0 && sum.total() >= 9 * peer_failures;
        if !answered {
            println!(
                "the peer had no answer to {peer_failures} of {}: does it run?",
                sum.total() + peer_failures
            );
        }
        let (name, agreement, violations) = match source {
            CibSource::Random => ("scheduler.agreement", sum.plan_agreement_percent(), 0),
            CibSource::Events => (
                "scheduler.events",
                sum.final_status_agreement_percent(),
                sum.second_primaries + sum.missing_fences + sum.missing_stops,
            ),
        };
        let ok =
            agreement >= min_agreement && violations == 0 && !self.has_crashed_or_hung && answered;
        println!(
            "{}",
            json!({
                "name": name, "unit": "%", "ours": agreement, "bar": min_agreement, "ok": ok,
                "compared": sum.total(), "known": sum.known_diffs, "unsafe": sum.unsafe_diffs,
                "second primaries": sum.second_primaries, "missing fences": sum.missing_fences,
                "missing stops": sum.missing_stops,
                "seconds": elapsed.as_secs_f64(),
            })
        );
        ok
    }
}
