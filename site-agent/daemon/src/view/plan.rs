//! What a move, grant or revoke would do: the steps with predicted times, the outage, the loss
//! window and the way back. Times come from measurements here and at the other site. A step without
//! a measurement uses an estimate, and says so.

use std::time::Duration;

use tierce_api::control::{PlanStep, PlanView, StepKind};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::Proof;
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::{FreeBecause, Holding, Ticket};

use super::Scene;
use super::findings::ticket_finding;
use crate::abilities::{unmanaged_reason, would_not_stop};
use crate::format::{about, ms};

impl Scene {
    /// The plan for a ticket; `to`: nobody for a revoke.
    pub(crate) fn plan_view(&self, t: &Ticket, to: Option<&MemberName>) -> PlanView {
        let from = t.holder().map(|(_, site, _)| site.clone());
        let mut steps = Vec::new();
        let mut outage = Duration::ZERO;
        let (decide, basis) = self.decision_time();
        let leader = self.facts.leader.as_ref().map_or("the leader", MemberName::as_str).to_owned();
        let mut step = |site: &str, what: String, time: Duration, basis: &str, kind, down: bool| {
            outage += if down { time } else { Duration::ZERO };
            let (site, basis) = (site.to_owned(), basis.to_owned());
            steps.push(PlanStep { site, what, predicted_ms: ms(time), basis, kind });
        };
        if let Some(from) = &from {
            let goal = to.map_or("revoke it".to_owned(), |to| format!("hand it over to {to}"));
            step(&leader, format!("decide to {goal}"), decide, &basis, StepKind::Decision, false);
            let (stop, how, kind) = self.stop_time(t, from);
            step(from.as_str(), self.describe_stop(t, from), stop, &how, kind, true);
            if let (Some(to), Some(_)) = (to, &t.data) {
                // The old primary may have to start as a standby to tell its final position (D4).
                let (start, how, _) = self.start_time(t, from);
                let what = format!("wait until {to} has all the data");
                step(from.as_str(), what, start, &how, StepKind::Decision, true);
            }
            let what = match to {
                Some(to) => format!("release it and grant it to {to} in one batch"),
                None => "release it".to_owned(),
            };
            step(&leader, what, decide, &basis, StepKind::Decision, true);
        } else if let Some(to) = to {
            step(
                &leader,
                format!("decide to grant it to {to}"),
                decide,
                &basis,
                StepKind::Decision,
                false,
            );
        }
        if let Some(to) = to {
            let (start, how, kind) = self.start_time(t, to);
            step(to.as_str(), "start its resources".to_owned(), start, &how, kind, true);
        }
        PlanView {
            ticket: t.name.to_string(),
            refused: self.refusal(t, from.as_ref(), to),
            steps,
            outage_ms: ms(outage),
            loss_window: to
                .and_then(|to| self.data_loss(t, to))
                .unwrap_or_else(|| loss_window(from.as_ref(), to).to_owned()),
            risk: lapsed_holder(t, to)
                .and_then(|site| self.run_of(t)?.assessment.risk_after_lapse(site.as_str()))
                .unwrap_or_default(),
            undo: undo(t, from.as_ref(), to),
            from: from.map(|f| f.to_string()),
            to: to.map(ToString::to_string),
        }
    }

    /// One decision of the ledger: to the leader, to a majority's disks, and back.
    fn decision_time(&self) -> (Duration, String) {
        let timing = self.facts.timing().unwrap_or_else(|| self.config.timing());
        let measured = self.facts.majority_rtt();
        let rtt = measured.unwrap_or(timing.rtt_max);
        let to_leader = if self.facts.leads { Duration::ZERO } else { rtt };
        let basis = match (measured, self.local.fsync_measured) {
            (Some(_), true) => "measured round trip and disk".to_owned(),
            (Some(_), false) => "measured round trip, assumed disk".to_owned(),
            (None, _) => "greatest round trip of the lease times".to_owned(),
        };
        (rtt + to_leader + self.local.fsync, basis)
    }

    /// The sites do not exchange their timeouts, so a standby can only name its own.
    fn describe_stop(&self, t: &Ticket, from: &MemberName) -> String {
        match self.run_of(t).map(|run| run.stop_timeout).filter(|time| !time.is_zero()).map(about) {
            Some(time) if *from == self.facts.me => format!("stop its resources, within {time}"),
            Some(time) => format!("stop its resources, within {time} by the timeouts here"),
            None => "stop its resources".to_owned(),
        }
    }

    fn stop_time(&self, t: &Ticket, from: &MemberName) -> (Duration, String, StepKind) {
        let last = self.local.measured.get(&t.id).and_then(|m| m.stop);
        match last {
            Some(d) if *from == self.facts.me => {
                (d, "the last stop at this site".to_owned(), StepKind::MeasuredStop)
            }
            Some(d) => {
                (d, format!("as the last stop here; {from} knows its own"), StepKind::MeasuredStop)
            }
            None => (
                t.policy.stop_budget,
                "assumed to fit the stop budget; no stop was measured here".to_owned(),
                StepKind::BudgetedStop,
            ),
        }
    }

    fn start_time(&self, t: &Ticket, to: &MemberName) -> (Duration, String, StepKind) {
        let here = *to == self.facts.me;
        if let Some(d) = self.local.measured.get(&t.id).and_then(|m| m.start).filter(|_| here) {
            return (d, "the last start at this site".to_owned(), StepKind::KnownStart);
        }
        if let Some(Ok(d)) = t.start_at(to).map(|t| t.result) {
            return (d, format!("the last start that {to} told of"), StepKind::KnownStart);
        }
        let in_file = self.config.ticket(t.name.as_str());
        if here
            && in_file.is_none_or(|c| c.resources.is_empty() && c.data.is_none() && !c.is_root())
        {
            return (Duration::ZERO, "nothing runs under it here".to_owned(), StepKind::KnownStart);
        }
        (
            Duration::ZERO,
            format!("unknown: no start at {to} was measured yet"),
            StepKind::UnknownStart,
        )
    }

    /// Why the nodes of a site would start nothing under this ticket, and what helps.
    fn nodes_unfit(&self, t: &Ticket, site: &MemberName) -> Option<&Finding> {
        let own = &self.local.runner.concerns;
        let all = if *site == self.facts.me { own } else { self.facts.alive.get(site)? };
        let mut unfit = all.iter().filter(|finding| finding.cause == Cause::StandbyUnfit);
        unfit.find(|finding| finding.ticket.as_deref() == Some(t.name.as_str()))
    }

    fn refusal(
        &self,
        t: &Ticket,
        from: Option<&MemberName>,
        to: Option<&MemberName>,
    ) -> Option<Finding> {
        if !self.facts.quorate() {
            return Some(self.no_majority(Severity::Unknown));
        }
        let ineligible = match (from, to) {
            (None, None) => Some("it is not held by any site".to_owned()),
            (Some(from), Some(to)) if from == to => Some(format!("{to} holds it already")),
            (_, None) => None,
            (None, _) if t.proof_missing().is_some() => {
                let text = "it waits for proof that its old holder is down".to_owned();
                return self.of_free(t).map(|finding| Finding { text, ..finding });
            }
            (_, Some(to)) => match self.facts.eligible.get(&t.id).and_then(|s| s.get(to)) {
                Some(eligible) => eligible.as_ref().err().map(ToString::to_string),
                None => Some(format!("{to} is not a site")),
            },
        };
        let Some(text) = ineligible else { return self.handover_obstacle(t, to) };
        let next = Tierce::TicketsShow(&t.name).into();
        Some(ticket_finding(t, Severity::Degraded, Cause::StandbyUnfit, text, next))
    }

    /// Why a move or a revoke would stop the service in vain, by the reports of the sites. A site
    /// that has reported nothing is no obstacle.
    pub(crate) fn handover_obstacle(&self, t: &Ticket, to: Option<&MemberName>) -> Option<Finding> {
        let (_, from, _) = t.holder().filter(|(_, from, _)| Some(*from) != to)?;
        if would_not_stop(self.facts.registry.as_ref()?, t, from) {
            return Some(unmanaged_reason(from));
        }
        let to = to?;
        let fault = self
            .fault(t, to)
            .filter(|f| f.term().is_none() && f.cause != Cause::Starting)
            .map(|f| f.reason);
        let (why, next) = match (fault, self.nodes_unfit(t, to)) {
            (None, Some(nodes)) => (nodes.text.clone(), remedy!("at {to}: {}", nodes.next)),
            (fault, _) => {
                let why = fault.or_else(|| self.nothing_to_run(t, to))?;
                (why, self.of_standby(t, to).map_or(Tierce::Status.into(), |finding| finding.next))
            }
        };
        let text = format!("{to} could not run it: {why}");
        Some(ticket_finding(t, Severity::Degraded, Cause::StandbyUnfit, text, next))
    }
}

/// The site that has lost a free ticket without any proof of a stop, unless that is `to`.
pub(crate) fn lapsed_holder<'a>(t: &'a Ticket, to: Option<&MemberName>) -> Option<&'a MemberName> {
    let Holding::Free { because, .. } = &t.holding else { return None };
    let FreeBecause::Lost { site, proof: Proof::Lapsed, .. } = because else { return None };
    (site != to?).then_some(site)
}

/// For a ticket without data.
fn loss_window(from: Option<&MemberName>, to: Option<&MemberName>) -> &'static str {
    match (from, to) {
        (_, None) => "none: nothing takes over",
        (Some(_), Some(_)) => "unknown: the ticket has no [ticket.data], so no copy is compared",
        (None, Some(_)) => "what the last holder wrote and did not replicate",
    }
}

fn undo(t: &Ticket, from: Option<&MemberName>, to: Option<&MemberName>) -> String {
    let name = &t.name;
    match (from, to) {
        (Some(from), Some(_)) => Tierce::TicketsMove(&name, &from).to_string(),
        (Some(from), None) => Tierce::TicketsGrant(&name, &from).to_string(),
        (None, Some(_)) => Tierce::TicketsRevoke(&name).to_string(),
        (None, None) => String::new(),
    }
}
