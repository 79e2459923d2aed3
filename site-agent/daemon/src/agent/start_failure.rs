//! Handles a ticket whose service fails to start here, or does not keep running.
//!
//! The module `handover` decides if the ticket moves on, or back to its previous holder. The site
//! then refuses the ticket for a while, so that the ticket does not circulate between sites. If no
//! other site takes the ticket, this site retries after the same delay. `tierce tickets resume` or
//! the loss of another site ends the delay.
//!
//! A service that clients cannot reach after its start counts as failed too, but only if another
//! site has no known fault. Otherwise it keeps running, so that it answers right after the repair.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::ids::{MemberName, Term, TicketId, TicketName};
use tierce_ticket::registry::Ownership;
use tierce_ticket::report::{Fault, StartReport};

use super::Agent;
use crate::capabilities::has_unmanaged_resources;
use crate::handover::{
    HandoverCause, HandoverDecision, HandoverInputs, LastHandover, decide_handover,
};
use crate::health::{handover_candidates, may_move_automatically, site_fitness};
use crate::limits::{
    HANDOVER_RETRY_INTERVAL, MAX_START_RETRY_DELAY, MIN_START_RETRY_DELAY,
    SERVICE_REACHABILITY_TIMEOUT,
};
use crate::runner::{self, RunnerCommand};
use crate::shared::{AgentContext, PendingReachability, TicketFailure, format_truncated_note};

impl Agent {
    pub(super) fn handle_start_failure(&mut self, ticket: TicketId, term: Term, reason: &str) {
        let is_success = |report: &StartReport| report.term == term && report.result.is_ok();
        let has_run = self.shared.state().start_reports.get(&ticket).is_some_and(is_success);
        let cause = if has_run { HandoverCause::CrashLoop } else { HandoverCause::StartFailed };
        self.block_failed_ticket(ticket, term, cause, reason);
    }

    fn block_failed_ticket(
        &mut self,
        ticket: TicketId,
        term: Term,
        cause: HandoverCause,
        reason: &str,
    ) {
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

    /// Treats a service as failed if clients have been unable to reach it since its start, and
    /// another site can take it.
    pub(super) async fn fail_unreachable_services(&mut self) {
        let overdue = |_: &TicketId, u: &mut PendingReachability| {
            u.started_at.elapsed() >= SERVICE_REACHABILITY_TIMEOUT
        };
        let overdue: Vec<_> =
            self.shared.state().pending_reachability.extract_if(.., overdue).collect();
        for (ticket, PendingReachability { term, moved_from: from, .. }) in overdue {
            let read = self.shared.member.inspect(move |member, _| {
                member.registry()?.ticket(ticket)?.reported_fault(&member.settings().name)
            });
            let Some(fault) = read.await.flatten().filter(Fault::cuts_off_clients) else {
                continue;
            };
            let cause = HandoverCause::Unreachable;
            let decision = evaluate_handover(&self.shared, ticket, term, cause, from.clone()).await;
            if matches!(decision, Some((_, HandoverDecision::Move(_)))) {
                self.move_source_sites.extend(from.map(|from| (ticket, from)));
                let reason = format!("clients cannot reach it: {}", fault.reason);
                self.block_failed_ticket(ticket, term, cause, &reason);
            }
        }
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

pub(super) async fn try_hand_over(
    shared: Arc<AgentContext>,
    ticket: TicketId,
    term: Term,
    cause: HandoverCause,
    reason: String,
    from: Option<MemberName>,
) {
    let Some((name, decision)) = evaluate_handover(&shared, ticket, term, cause, from).await else {
        return;
    };
    let note = format_truncated_note(&format!("{cause} at {}: ", shared.member_name), &reason, "");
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
    let record = LastHandover::new(handovers.get(&ticket).copied(), term, Instant::now());
    handovers.insert(ticket, record);
}

/// `failures` does not include the failure that has just happened.
fn start_retry_delay(failures: u32) -> Duration {
    MIN_START_RETRY_DELAY.saturating_mul(2u32.saturating_pow(failures)).min(MAX_START_RETRY_DELAY)
}

/// Decides whether a failed ticket should leave this site. `from` is the site that the ticket was
/// moved from.
///
/// Returns `None` if there is nothing to decide: `term` is over, a forced revoke is under way, or a
/// handover is under way. A failed stop is the exception to the last case: it is evaluated only
/// during a handover to another site.
async fn evaluate_handover(
    shared: &AgentContext,
    ticket: TicketId,
    term: Term,
    cause: HandoverCause,
    from: Option<MemberName>,
) -> Option<(TicketName, HandoverDecision)> {
    let stop_failed = cause == HandoverCause::StopFailed;
    let ends_with_lease = stop_failed
        && shared
            .runner
            .ticket_status(&shared.ticket_name(ticket))
            .await?
            .failed_stop_ends_with_lease;
    let last = shared.state().last_handovers.get(&ticket).copied();
    let read = shared.member.inspect(move |member, now| {
        let (registry, local_site) = (member.registry()?, &member.settings().name);
        let t = registry.ticket(ticket).filter(|t| t.last_term == term)?;
        let Ownership::Held { handover, forced_revoke: false, .. } = &t.ownership else {
            return None;
        };
        // Without a majority that can write, the move would begin only after the disks recover.
        if cause == HandoverCause::DiskStalled
            && (member.disk_stall(now).is_none() || !member.has_writable_majority(now))
        {
            return None;
        }
        let sites = match handover {
            None if !stop_failed => handover_candidates(registry, t, from.as_ref()),
            Some(handover) if stop_failed => vec![handover.to.clone()?],
            _ => return None,
        };
        let sites = sites
            .iter()
            .filter(|s| *s != local_site && member.eligible_session_at(now, ticket, s).is_ok());
        // A move waits for a copy that lags, but a stuck primary cannot send it the rest (O2).
        let sites = sites.filter(|site| {
            cause != HandoverCause::StoreStuck
                || t.takeover_loss_at_site(site, &registry.voting_site_names()).is_ok()
        });
        let situation = HandoverInputs {
            cause,
            candidates: sites.map(|site| (site.clone(), site_fitness(t, site))).collect(),
            may_move_automatically: may_move_automatically(t),
            in_maintenance: has_unmanaged_resources(registry, t, local_site),
            is_backing_off: last.is_some_and(|last| last.is_backing_off(Instant::now())),
            is_requested_by_this_site: last.is_some_and(|last| last.ending_term == Some(term)),
            regrant_condition: t.policy.regrant,
            stops_on_lease_expiry: ends_with_lease,
        };
        Some((t.name.clone(), decide_handover(&situation)))
    });
    read.await.flatten()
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
