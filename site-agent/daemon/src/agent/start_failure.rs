//! Handles a ticket whose service fails to start here, or does not keep running.
//!
//! `tierce_handover` decides if the ticket moves on, or back to its previous holder. The site
//! then refuses the ticket for a while, so that the ticket does not circulate between sites. If no
//! other site takes the ticket, this site retries after the same delay. `tierce tickets resume` or
//! the loss of another site ends the delay. A primary that keeps crashing gets no delay if no other
//! site may take over, because it serves clients and standbys between its crashes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tierce_handover::limits::HANDOVER_RETRY_INTERVAL;
use tierce_handover::{
    HandoverCause, HandoverContext, HandoverDecision, LastHandover, collect_handover_inputs,
    decide_handover,
};
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::ids::{MemberName, Term, TicketId, TicketName};
use tierce_ticket::member::Member;
use tierce_ticket::registry::Ticket;
use tierce_ticket::report::StartReport;

use super::Agent;
use crate::capabilities::{has_unmanaged_resources, sites_lacking_resources};
use crate::format::format_truncated_note;
use crate::limits::{MAX_START_RETRY_DELAY, MIN_START_RETRY_DELAY};
use crate::runner::{self, RunPhase, RunnerCommand};
use crate::shared::{AgentContext, TicketFailure};

impl Agent {
    pub(super) fn handle_start_failure(&mut self, ticket: TicketId, term: Term, reason: &str) {
        let is_success = |report: &StartReport| report.term == term && report.result.is_ok();
        let has_run = self.shared.state().start_reports.get(&ticket).is_some_and(is_success);
        let cause = if has_run { HandoverCause::CrashLoop } else { HandoverCause::StartFailed };
        let (name, redacted) = (self.shared.ticket_name(ticket), self.redact_for_ledger(reason));
        let mut state = self.shared.state();
        state.start_failures += 1;
        let failures =
            &mut state.start_stop_stats.entry(ticket).or_default().consecutive_failed_starts;
        let previous_failures = std::mem::replace(failures, failures.saturating_add(1));
        let retry_at = Some(Instant::now() + start_retry_delay(previous_failures));
        state.ticket_failures.insert(
            ticket,
            TicketFailure {
                term,
                cause,
                reason: redacted.clone(),
                retry_at,
                handover_considered_at: None,
            },
        );
        drop(state);
        self.send_readiness_to_member();
        self.publish_start_result(ticket, &StartReport::failed(term, &redacted));
        if previous_failures == 0 {
            let text = format!("{name}: {cause} here (term {term}): {reason}");
            self.raise_alarm_with_dump(&format!("start-failed-{name}"), text);
        }
        self.hand_over_blocked_tickets();
    }

    pub(super) fn retry_due_failed_starts(&mut self) {
        // Retry only while the lease is valid. With loss policy freeze, this site keeps a ticket
        // after its lease has ended, but an operator may have forced it to another site by then.
        if runner::now() < self.lease_deadline {
            let now = Instant::now();
            self.retry_blocked_tickets(|_, at| at <= now);
        }
    }

    /// Unblocks the selected tickets, and restarts those that this site still holds.
    pub(super) fn retry_blocked_tickets(
        &mut self,
        should_retry: impl Fn(TicketId, Instant) -> bool,
    ) {
        let due = |id: &TicketId, b: &mut TicketFailure| {
            b.retry_at.is_some_and(|at| should_retry(*id, at))
        };
        let due: Vec<_> = self.shared.state().ticket_failures.extract_if(.., due).collect();
        for (ticket, _) in &due {
            self.shared.runner.send_command(RunnerCommand::RetryStart { ticket: *ticket });
        }
        if !due.is_empty() {
            self.send_readiness_to_member();
        }
    }

    /// Retries a blocked ticket if the ledger no longer records its failed start. An operator
    /// removes that record with `tierce tickets resume`, at any site.
    pub(super) async fn retry_if_resumed(&mut self, ticket: TicketId) {
        if !self.shared.state().ticket_failures.contains_key(&ticket) {
            return;
        }
        let local_site = self.shared.member_name.clone();
        let start_report = self
            .shared
            .member
            .inspect(move |member, _| member.registry()?.ticket(ticket)?.start_report(&local_site));
        if start_report.await == Some(None) {
            self.retry_blocked_tickets(|id, _| id == ticket);
        }
    }

    /// Tries to move the tickets that have failed here to another site. Each ticket is considered
    /// at most once per `HANDOVER_RETRY_INTERVAL`.
    pub(super) fn hand_over_blocked_tickets(&mut self) {
        let now = Instant::now();
        for (ticket, blocked) in &mut self.shared.state().ticket_failures {
            if blocked
                .handover_considered_at
                .is_none_or(|at| now.duration_since(at) >= HANDOVER_RETRY_INTERVAL)
            {
                blocked.handover_considered_at = Some(now);
                let from = self.move_source_sites.get(ticket).cloned();
                let TicketFailure { term, cause, reason, .. } = blocked.clone();
                tokio::spawn(try_hand_over(
                    self.shared.clone(),
                    *ticket,
                    term,
                    cause,
                    reason,
                    from,
                ));
            }
        }
    }
}

/// Asks for a handover if the ticket should leave this site. `from` is the site that the ticket was
/// moved from.
pub(super) async fn try_hand_over(
    shared: Arc<AgentContext>,
    ticket: TicketId,
    term: Term,
    cause: HandoverCause,
    reason: String,
    from: Option<MemberName>,
) {
    let stops_on_lease_expiry = cause == HandoverCause::StopFailed && {
        let status = shared.runner.ticket_status(&shared.ticket_name(ticket)).await;
        status.is_some_and(|s| s.phase == RunPhase::StopFailed && s.stops_on_lease_expiry)
    };
    let mut context = HandoverContext {
        moved_from: from,
        last_handover: shared.state().last_handovers.get(&ticket).copied(),
        stops_on_lease_expiry,
        ..HandoverContext::default()
    };
    let decision = shared.member.inspect(move |member, now| {
        let ticket = member.registry()?.ticket(ticket)?;
        add_site_reports(&mut context, member, ticket);
        let inputs = collect_handover_inputs(member, now, (ticket, term), cause, &context)?;
        Some((decide_handover(&inputs), ticket.data.is_some() && inputs.candidates.is_empty()))
    });
    let Some((decision, is_only_primary)) = decision.await.flatten() else { return };
    if is_only_primary
        && let Some(failure) = shared.state().ticket_failures.get_mut(&ticket)
        && (failure.term, failure.cause) == (term, HandoverCause::CrashLoop)
    {
        failure.retry_at = Some(Instant::now());
    }
    request_handover(&shared, (ticket, term), cause, &reason, decision).await;
}

/// Fills in what the sites have published about their resources.
pub(super) fn add_site_reports(context: &mut HandoverContext, member: &Member, ticket: &Ticket) {
    let Some(registry) = member.registry() else { return };
    context.in_maintenance = has_unmanaged_resources(registry, ticket, &member.settings().name);
    context.sites_lacking_resources = sites_lacking_resources(registry, ticket);
}

/// Writes `decision` to the ledger, and begins the backoff. `reason` must be redacted.
pub(super) async fn request_handover(
    shared: &AgentContext,
    (ticket, term): (TicketId, Term),
    cause: HandoverCause,
    reason: &str,
    decision: HandoverDecision,
) {
    let Ok(name) = shared.ticket_name(ticket).parse::<TicketName>() else { return };
    let note = format_truncated_note(&cause.note_prefix(&shared.member_name), reason, "");
    let (alarm, to, force) = match decision {
        HandoverDecision::Stay => return,
        HandoverDecision::Move(to) => (format!("{name} is handed over to {to}"), to, false),
        HandoverDecision::ForcedRevoke(to) => (format!("{name} is revoked by force"), to, true),
    };
    let outcome =
        shared.member.execute_command(Command::HandOver { name, term, to, force, note }).await;
    if !matches!(outcome, CommandOutcome::Done { .. }) {
        return tracing::warn!(
            ticket = shared.ticket_name(ticket),
            reason = %outcome,
            "cannot hand over the failed ticket"
        );
    }
    shared.raise_alarm(format!("{alarm}: {cause} here"));
    let handovers = &mut shared.state().last_handovers;
    let record = LastHandover::new(handovers.get(&ticket).copied(), term, runner::now());
    handovers.insert(ticket, record);
}

/// `failures` does not include the failure that has just happened.
fn start_retry_delay(failures: u32) -> Duration {
    MIN_START_RETRY_DELAY.saturating_mul(2u32.saturating_pow(failures)).min(MAX_START_RETRY_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_doubles_up_to_one_minute() {
        assert_eq!(
            [0, 1, 2, 3, u32::MAX].map(|n| start_retry_delay(n).as_secs()),
            [10, 20, 40, 60, 60]
        );
    }
}
