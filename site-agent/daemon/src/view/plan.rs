//! Predicts the steps, outage and data loss of a move, grant or revoke, and the command that undoes
//! it. Durations come from measurements at both sites. A step without a measurement is marked as an
//! estimate.

use std::time::Duration;

use tierce_api::control::{PlanStep, PlanStepKind, PlanView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::Proof;
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::{ActiveGrant, FreeReason, Ownership, Ticket};

use super::AgentSnapshot;
use super::findings::ticket_finding;
use crate::capabilities::{has_unmanaged_resources, unmanaged_resource_finding};
use crate::format::{format_duration, saturating_millis};

struct StepEstimate {
    duration: Duration,
    /// Tells the operator which measurement or assumption `duration` comes from.
    basis: String,
    kind: PlanStepKind,
}

impl StepEstimate {
    fn new(kind: PlanStepKind, duration: Duration, basis: impl Into<String>) -> Self {
        Self { duration, basis: basis.into(), kind }
    }
}

impl AgentSnapshot {
    /// Plans a move or a grant to `to`, or a revoke if `to` is `None`.
    pub(crate) fn plan_view(&self, ticket: &Ticket, to: Option<&MemberName>) -> PlanView {
        let from = ticket.holder().map(|grant| grant.site.clone());
        let mut steps = Vec::new();
        let mut outage = Duration::ZERO;
        let decision = self.estimate_ledger_commit();
        let leader =
            self.member_state.leader.as_ref().map_or("the leader", MemberName::as_str).to_owned();
        let mut add_step =
            |site: &str, description: String, estimate: &StepEstimate, is_outage: bool| {
                outage += if is_outage { estimate.duration } else { Duration::ZERO };
                let (site, basis) = (site.to_owned(), estimate.basis.clone());
                steps.push(PlanStep {
                    site,
                    description,
                    predicted_ms: saturating_millis(estimate.duration),
                    basis,
                    kind: estimate.kind,
                });
            };
        if let Some(from) = &from {
            if to.is_some() && ticket.data.is_some() {
                let basis = "at least; a checkpoint or a lagging standby takes longer";
                let preparation =
                    StepEstimate::new(PlanStepKind::Decision, decision.duration * 2, basis);
                let description = "prepare the database, while clients still write".to_owned();
                add_step(from.as_str(), description, &preparation, false);
            }
            let goal = to.map_or("revoke it".to_owned(), |to| format!("hand it over to {to}"));
            add_step(&leader, format!("decide to {goal}"), &decision, false);
            add_step(
                from.as_str(),
                self.describe_stop_step(ticket, from),
                &self.estimate_stop(ticket, from),
                true,
            );
            if let (Some(to), Some(_)) = (to, &ticket.data) {
                // The catch-up is estimated as one start, because the old primary may have to start
                // as a standby to report its final position (D4).
                let catch_up = StepEstimate {
                    kind: PlanStepKind::Decision,
                    ..self.estimate_start(ticket, from)
                };
                let description = format!("wait until {to} has all the data");
                add_step(from.as_str(), description, &catch_up, true);
            }
            let description = match to {
                Some(to) => format!("release it and grant it to {to} in one batch"),
                None => "release it".to_owned(),
            };
            add_step(&leader, description, &decision, true);
        } else if let Some(to) = to {
            add_step(&leader, format!("decide to grant it to {to}"), &decision, false);
        }
        if let Some(to) = to {
            add_step(
                to.as_str(),
                "start its resources".to_owned(),
                &self.estimate_start(ticket, to),
                true,
            );
        }
        PlanView {
            ticket: ticket.name.to_string(),
            refusal: self.predicted_refusal(ticket, from.as_ref(), to),
            steps,
            outage_ms: saturating_millis(outage),
            loss_window: to
                .and_then(|to| self.describe_data_loss(ticket, to))
                .unwrap_or_else(|| describe_untracked_data_loss(from.as_ref(), to).to_owned()),
            risk: lapsed_previous_holder(ticket, to)
                .and_then(|site| {
                    self.local_ticket_status(ticket)?
                        .protection_assessment
                        .describe_overlap_risk(site.as_str())
                })
                .or_else(|| {
                    let risks = [self.describe_move_risk(ticket), describe_probe_risk(ticket, to)];
                    let risks = risks.into_iter().flatten().filter(|risk| !risk.is_empty());
                    Some(risks.collect::<Vec<_>>().join("; "))
                })
                .unwrap_or_default(),
            differences: to.map_or_default(|to| self.service_differences(ticket, to)),
            undo: undo_command(ticket, from.as_ref(), to),
            from: from.map(|f| f.to_string()),
            to: to.map(ToString::to_string),
        }
    }

    /// A commit takes a round trip to the leader (unless this member leads), a round trip to a
    /// majority, and one fsync.
    fn estimate_ledger_commit(&self) -> StepEstimate {
        let timing = self.member_state.ledger_timing().unwrap_or_else(|| self.config.timing());
        let measured = self.member_state.majority_rtt();
        let rtt = measured.unwrap_or(timing.rtt_max);
        let to_leader = if self.member_state.is_leader { Duration::ZERO } else { rtt };
        let basis = match (measured, self.local.is_fsync_measured) {
            (Some(_), true) => "measured round trip and disk".to_owned(),
            (Some(_), false) => "measured round trip, assumed disk".to_owned(),
            (None, _) => "the configured rtt-max".to_owned(),
        };
        StepEstimate::new(PlanStepKind::Decision, rtt + to_leader + self.local.fsync_latency, basis)
    }

    /// Describes the stop step with its time limit. Sites do not exchange their stop timeouts, so a
    /// standby quotes its own and says so.
    fn describe_stop_step(&self, ticket: &Ticket, from: &MemberName) -> String {
        match self
            .local_ticket_status(ticket)
            .map(|run| run.stop_timeout)
            .filter(|time| !time.is_zero())
            .map(format_duration)
        {
            Some(time) if *from == self.member_state.local_name => {
                format!("stop its resources, within {time}")
            }
            Some(time) => format!("stop its resources, within {time} by the timeouts here"),
            None => "stop its resources".to_owned(),
        }
    }

    fn estimate_stop(&self, ticket: &Ticket, from: &MemberName) -> StepEstimate {
        let last = self.local.start_stop_stats.get(&ticket.id).and_then(|m| m.last_stop_duration);
        match last {
            Some(duration) if *from == self.member_state.local_name => StepEstimate::new(
                PlanStepKind::MeasuredStop,
                duration,
                "the last stop at this site",
            ),
            Some(duration) => {
                let basis = format!("the last stop at this site; {from} may differ");
                StepEstimate::new(PlanStepKind::MeasuredStop, duration, basis)
            }
            None => StepEstimate::new(
                PlanStepKind::BudgetedStop,
                ticket.policy.stop_budget,
                "assumed to fit the stop budget; no stop was measured here",
            ),
        }
    }

    fn estimate_start(&self, ticket: &Ticket, to: &MemberName) -> StepEstimate {
        let is_local = *to == self.member_state.local_name;
        if let Some(duration) = self
            .local
            .start_stop_stats
            .get(&ticket.id)
            .and_then(|m| m.last_start_duration)
            .filter(|_| is_local)
        {
            return StepEstimate::new(
                PlanStepKind::KnownStart,
                duration,
                "the last start at this site",
            );
        }
        if let Some(Ok(duration)) = ticket.start_report(to).map(|report| report.result) {
            return StepEstimate::new(
                PlanStepKind::KnownStart,
                duration,
                format!("the last start that {to} reported"),
            );
        }
        let configured = self.config.ticket(ticket.name.as_str());
        if is_local
            && self.config.cluster.is_none()
            && configured.is_none_or(|c| {
                c.resources.is_empty()
                    && c.data.is_none()
                    && c.lend.is_none()
                    && !c.is_root_fs_ticket()
            })
        {
            return StepEstimate::new(
                PlanStepKind::KnownStart,
                Duration::ZERO,
                "nothing runs under it here",
            );
        }
        StepEstimate::new(
            PlanStepKind::UnknownStart,
            Duration::ZERO,
            format!("unknown: no start at {to} was measured yet"),
        )
    }

    /// Ignores the findings of a site without a session, because they are stale.
    fn site_findings(&self, site: &MemberName) -> Option<&[Finding]> {
        if *site == self.member_state.local_name {
            Some(&self.local.runner.findings)
        } else {
            self.member_state.live_site_findings.get(site).map(Vec::as_slice)
        }
    }

    fn reported_site_finding(
        &self,
        ticket: &Ticket,
        site: &MemberName,
        cause: Cause,
    ) -> Option<&Finding> {
        let mut matching =
            self.site_findings(site)?.iter().filter(|finding| finding.cause == cause);
        matching.find(|finding| finding.ticket.as_deref() == Some(ticket.name.as_str()))
    }

    fn predicted_refusal(
        &self,
        ticket: &Ticket,
        from: Option<&MemberName>,
        to: Option<&MemberName>,
    ) -> Option<Finding> {
        if !self.member_state.is_quorate() {
            return Some(self.no_majority_finding(Severity::Unknown));
        }
        let ineligible = match (from, to) {
            (None, None) => Some("it is not held by any site".to_owned()),
            (Some(from), Some(to)) if from == to => Some(format!("{to} holds it already")),
            (_, None) => None,
            (None, _) if ticket.unmet_regrant_condition().is_some() => {
                let text = "it waits for proof that its old holder is down".to_owned();
                return self.free_ticket_finding(ticket).map(|finding| Finding { text, ..finding });
            }
            (_, Some(to)) => {
                match self.member_state.eligibility.get(&ticket.id).and_then(|s| s.get(to)) {
                    Some(eligible) => eligible.as_ref().err().map(ToString::to_string),
                    None => Some(format!("{to} is not a site")),
                }
            }
        };
        let Some(text) = ineligible else {
            // A copy without an error is about to connect, and the move waits for that.
            return self.handover_blocker(ticket, to).or_else(|| {
                self.replication_blocker(ticket, to?, |report| report.driver_error.is_some())
            });
        };
        let remedy = Tierce::TicketsShow(&ticket.name).into();
        Some(ticket_finding(ticket, Severity::Degraded, Cause::StandbyUnfit, text, remedy))
    }

    /// Returns a finding if the sites' reports show that the holder would not stop the service, or
    /// that `to` could not serve it. A site that has reported nothing is no obstacle.
    pub(crate) fn handover_blocker(
        &self,
        ticket: &Ticket,
        to: Option<&MemberName>,
    ) -> Option<Finding> {
        let ActiveGrant { site: from, .. } =
            ticket.holder().filter(|grant| Some(grant.site) != to)?;
        if has_unmanaged_resources(self.member_state.registry.as_ref()?, ticket, from) {
            return Some(unmanaged_resource_finding(from));
        }
        let to = to?;
        if let Some(finding) = self.reported_site_finding(ticket, from, Cause::NameNotWritten) {
            return Some(finding.clone());
        }
        if let Some(finding) = self.promotion_blocker(ticket, to) {
            return Some(finding);
        }
        let fault = self
            .current_fault(ticket, to)
            .filter(|f| f.term().is_none() && f.cause != Cause::Starting)
            .map(|f| f.reason);
        let unfit_nodes = self.reported_site_finding(ticket, to, Cause::StandbyUnfit);
        let (reason, remedy) = match (fault, unfit_nodes) {
            (None, Some(nodes)) => (nodes.text.clone(), remedy!("at {to}: {}", nodes.remedy)),
            (fault, _) => {
                let Some(reason) = fault.or_else(|| self.no_resources_reason(ticket, to)) else {
                    return self.disabled_resource_blocker(ticket, to);
                };
                (
                    reason,
                    self.standby_fault_finding(ticket, to)
                        .map_or(Tierce::Status.into(), |finding| finding.remedy),
                )
            }
        };
        let text = format!("{to} could not run it: {reason}");
        Some(ticket_finding(ticket, Severity::Degraded, Cause::StandbyUnfit, text, remedy))
    }
}

/// The cause may be the holder, which a move would cure, so it is no reason to refuse.
fn describe_probe_risk(ticket: &Ticket, to: Option<&MemberName>) -> Option<String> {
    let (to, holder) = (to?, ticket.holder()?.site);
    ticket.reported_probe_failure(to).filter(|_| to != holder)?;
    Some(format!(
        "the probe at {to} fails; if its own network is the cause, clients lose the service"
    ))
}

/// For a free ticket, returns the previous holder if its lease merely expired, with no proof that
/// its service stopped. Returns `None` if `to` is that site or is `None`.
pub(crate) fn lapsed_previous_holder<'a>(
    ticket: &'a Ticket,
    to: Option<&MemberName>,
) -> Option<&'a MemberName> {
    let Ownership::Free { reason: free_reason, .. } = &ticket.ownership else { return None };
    let FreeReason::Lost { site, proof: Proof::Lapsed, .. } = free_reason else { return None };
    (site != to?).then_some(site)
}

fn describe_untracked_data_loss(
    from: Option<&MemberName>,
    to: Option<&MemberName>,
) -> &'static str {
    match (from, to) {
        (_, None) => "none: nothing takes over",
        (Some(_), Some(_)) => "unknown: the ticket has no [ticket.data], so no copy is compared",
        (None, Some(_)) => "what the last holder wrote and did not replicate",
    }
}

fn undo_command(ticket: &Ticket, from: Option<&MemberName>, to: Option<&MemberName>) -> String {
    let name = &ticket.name;
    match (from, to) {
        (Some(from), Some(_)) => Tierce::TicketsMove(&name, &from).to_string(),
        (Some(from), None) => Tierce::TicketsGrant(&name, &from).to_string(),
        (None, Some(_)) => Tierce::TicketsRevoke(&name).to_string(),
        (None, None) => String::new(),
    }
}
