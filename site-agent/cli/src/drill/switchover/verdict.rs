//! Checks the state after each move and at the end, and gives the verdict.

use tierce_api::check::Check;
use tierce_api::control::{PolicyView, TicketView};
use tierce_api::control::{Proof, TicketState};
use tierce_remedy::Tierce;

use super::super::switch::log_checks;
use super::{AbortReason, DrillOutcome, Switchover};
use crate::evidence::clock::to_fractional_ms;
use crate::evidence::report::Verdict;
use crate::evidence::score::{Score, ScoreInputs};

impl Switchover<'_> {
    /// Checks that the service runs at `to` under a higher term, and that `from` stopped it and
    /// released the ticket first.
    pub(super) fn check_completed_move(
        &self,
        before: &TicketView,
        after: &TicketView,
        from: &str,
        to: &str,
    ) -> Vec<Check> {
        let observations = self.watcher.observations();
        let site_index = |name: &str| self.sites.iter().position(|s| s == name);
        let is_running = observations.last_serving_sample().map(|h| h.site_index) == site_index(to)
            && after.site.as_deref() == Some(to);
        let (term, old_term) = (after.term.unwrap_or(0), before.term.unwrap_or(0));
        let proof = after.proof.map_or("unknown", Proof::word);
        let released = after.proof == Some(Proof::Released);
        let is_watched = site_index(from).is_some_and(|p| observations.is_site_polled(p));
        let end = observations
            .self_reported_instance_spans()
            .into_iter()
            .rev()
            .find(|l| Some(l.site_index) == site_index(from));
        let start = observations
            .all_instance_spans()
            .into_iter()
            .rev()
            .find(|l| Some(l.site_index) == site_index(to));
        let stopped = match (is_watched, end, start) {
            (true, Some(end), Some(start)) => end.end < start.start,
            (true, ..) => true,
            (false, ..) => released,
        };
        let basis = match (is_watched, released) {
            (true, _) => format!("{from} reported the stop before {to} started"),
            (false, true) => {
                format!("the ledger shows that {from} stopped the service and released the ticket")
            }
            (false, false) => format!("{from} was not watched and has not released it"),
        };
        let show = Tierce::TicketsShow(&after.name);
        vec![
            Check::from_condition(
                &format!("runs at {to}"),
                is_running,
                format!("{} by {to}", after.state),
                show,
            ),
            Check::from_condition(&format!("stopped at {from}"), stopped, basis, show),
            Check::from_condition(
                "term grew",
                term > old_term,
                format!("{old_term} to {term}"),
                show,
            ),
            Check::from_condition(
                "proof",
                released,
                format!("proof that the previous holder stopped: {proof}"),
                show,
            ),
        ]
    }

    /// Checks that the ticket is back at its home site, not on hold, and has its original policy.
    pub(super) async fn validate_final_state(&mut self) -> Result<(), AbortReason> {
        let after = self.read_ticket().await?;
        let state = after.state;
        let is_at_home = after.site.as_deref() == Some(self.home_site.as_str());
        let same = |a: &PolicyView, b: &PolicyView| a == b;
        let show = Tierce::TicketsShow(&after.name);
        let checks = vec![
            Check::from_condition(
                "at home",
                is_at_home && state == TicketState::Held,
                format!("{state} by {}", after.site.as_deref().unwrap_or("nobody")),
                Tierce::TicketsMovePlan(&after.name, &self.home_site),
            ),
            Check::from_condition(
                "free to move",
                !after.held_in_place,
                after.reason.clone(),
                Tierce::TicketsResume(&after.name),
            ),
            Check::from_condition(
                "policy",
                same(&after.policy, &self.initial_ticket.policy),
                if same(&after.policy, &self.initial_ticket.policy) {
                    "as before"
                } else {
                    "it differs"
                },
                show,
            ),
        ];
        log_checks(&checks, self.timeline);
        self.report.validation.extend(checks);
        Ok(())
    }

    /// Fills in the report's measurements, score and verdict. Downgrades `Passed` to `Failed` if
    /// the evidence does not support it.
    pub(super) fn finalize_report(
        &mut self,
        outcome: DrillOutcome,
        member_names: &[String],
    ) -> DrillOutcome {
        let observations = self.watcher.observations();
        let (overlap, stale) = observations.overlap_and_stale_term_count();
        let report = &mut *self.report;
        (report.overlap_ms, report.stale_answers) = (to_fractional_ms(overlap), stale);
        report.add_instances(&observations.all_instance_spans(), self.timeline);
        report.answers_ms = observations
            .response_timestamps()
            .into_iter()
            .map(|at| self.timeline.offset_ms(at))
            .collect();
        let (source, period) = observations.describe_response_source();
        (report.answers_legend, report.period_ms) = (source, to_fractional_ms(period));
        report.probes = observations.member_and_probe_reports(member_names);
        if outcome == DrillOutcome::Refused {
            return outcome;
        }
        let mut observers: Vec<(String, bool)> = (0..self.sites.len())
            .filter(|i| [&self.home_site, &self.target_site].contains(&&self.sites[*i]))
            .map(|i| (format!("{}'s own agent", self.sites[i]), observations.is_site_polled(i)))
            .collect();
        let probed = self.drill.has_service_probe();
        observers.push(("the service itself (--probe)".to_owned(), probed));
        let back = super::move_phase_name(&self.home_site, &self.home_site);
        let back = report.phases.iter().find(|p| p.name == back).map(|p| p.passed);
        let ran_twice = !overlap.is_zero() || stale > 0;
        let answers = observations.direct_observation_count();
        report.score = Some(Score::new(&ScoreInputs {
            ran_at_two_sites: ran_twice,
            response_count: answers,
            phases: &report.phases,
            switched_back_as_predicted: self
                .drill
                .level
                .moves_ticket()
                .then_some(back == Some(true)),
            vantage_points: &observers,
        }));
        let passed_phases = report.phases.iter().filter(|p| p.passed).count();
        let is_valid = report.validation.iter().filter(|c| !c.passed()).count() == 0;
        let has_passed = outcome == DrillOutcome::Passed
            && passed_phases == report.phases.len()
            && is_valid
            && answers > 0;
        let outcome = match outcome {
            DrillOutcome::Passed if !has_passed || ran_twice => DrillOutcome::Failed,
            other => other,
        };
        report.verdict = match outcome {
            DrillOutcome::Passed => Verdict::Passed,
            DrillOutcome::Aborted(_) => Verdict::Aborted,
            _ => Verdict::Failed,
        };
        let safety = match (ran_twice, answers) {
            (true, _) => format!("it ran twice: overlap {} ms", report.overlap_ms),
            (false, 0) => "no site reported on its own resources".to_owned(),
            (false, n) => format!("it never ran twice (overlap 0 ms, {n} answers)"),
        };
        let phases = report.phases.len();
        report.summary = format!(
            "{}: {safety}; {passed_phases} of {phases} phases as predicted{}",
            report.verdict.as_str(),
            if is_valid { "" } else { "; a validation check failed" }
        );
        outcome
    }
}
