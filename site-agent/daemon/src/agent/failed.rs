//! A ticket whose service does not start here, or does not keep running.
//!
//! [`crate::handover`] decides what becomes of it.
//! The site hands the ticket on, or back to where it came from. Then it refuses the ticket for a
//! while, so that the ticket does not go round in circles. If no other site takes the ticket, this
//! site tries again after the same time. `tierce tickets resume` ends the wait. So does the loss of
//! another site.
//!
//! A service that clients cannot reach after its start counts as failed too, but only if another
//! site has no known fault. Otherwise it keeps running, so that it answers right after the repair.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tierce_ticket::command::{Command, Outcome};
use tierce_ticket::ids::{MemberName, Term, TicketId, TicketName};
use tierce_ticket::registry::Holding;
use tierce_ticket::report::{Fault, StartReport};

use super::Agent;
use crate::abilities::would_not_stop;
use crate::handover::{Decision, HandoverCause, HandoverRecord, Situation, decide};
use crate::health::{fitness, is_automatic, takers};
use crate::limits::{HAND_OVER_AGAIN, REACH_WAIT, RETRY_FIRST, RETRY_LONGEST};
use crate::runner::{self, RunnerOrder};
use crate::shared::{Blocked, Shared, Unreached, note};

impl Agent {
    pub(super) fn start_failed(&mut self, ticket: TicketId, term: Term, why: &str) {
        let is_success = |report: &StartReport| report.term == term && report.result.is_ok();
        let has_run = self.shared.state().told.get(&ticket).is_some_and(is_success);
        let cause = if has_run { HandoverCause::CrashLoop } else { HandoverCause::StartFailed };
        self.cannot_serve(ticket, term, cause, why);
    }

    fn cannot_serve(&mut self, ticket: TicketId, term: Term, cause: HandoverCause, why: &str) {
        let (name, told) = (self.shared.ticket_name(ticket), self.for_others(why));
        let mut state = self.shared.state();
        state.start_failures += 1;
        let failures = &mut state.measured.entry(ticket).or_default().failed_starts;
        let before = std::mem::replace(failures, failures.saturating_add(1));
        let retry_at = Some(Instant::now() + back_off(before));
        state
            .blocked
            .insert(ticket, Blocked { term, cause, why: told.clone(), retry_at, offered: None });
        drop(state);
        self.report_readiness();
        self.tell_result(ticket, &StartReport::failed(term, &told));
        if before == 0 {
            let text = format!("{name}: {cause} here (term {term}): {why}");
            self.trouble(&format!("start-failed-{name}"), text);
        }
        self.offer_failed();
    }

    /// Gives up the services that clients have not reached since their start.
    pub(super) async fn fail_unreached(&mut self) {
        let late = |_: &TicketId, u: &mut Unreached| u.started.elapsed() >= REACH_WAIT;
        let late: Vec<_> = self.shared.state().unreached.extract_if(.., late).collect();
        for (ticket, Unreached { term, from, .. }) in late {
            let read = self
                .shared
                .member
                .read(move |m, _| m.registry()?.ticket(ticket)?.fault_at(&m.settings().name));
            let Some(fault) = read.await.flatten().filter(Fault::cuts_off_clients) else {
                continue;
            };
            let cause = HandoverCause::Unreachable;
            let decision = evaluate(&self.shared, ticket, term, cause, from.clone()).await;
            if matches!(decision, Some((_, Decision::Move(_)))) {
                self.moved_from.extend(from.map(|from| (ticket, from)));
                let why = format!("clients cannot reach it: {}", fault.reason);
                self.cannot_serve(ticket, term, cause, &why);
            }
        }
    }

    /// Ends the waits that are over.
    pub(super) fn retry_failed(&mut self) {
        // A frozen ticket outlives its lease, but somebody may have forced it elsewhere by now.
        if runner::now() < self.deadline {
            let now = Instant::now();
            self.retry(|_, at| at <= now);
        }
    }

    /// Accepts these tickets again, and starts those that are still here.
    pub(super) fn retry(&mut self, which: impl Fn(TicketId, Instant) -> bool) {
        let due = |id: &TicketId, b: &mut Blocked| b.retry_at.is_some_and(|at| which(*id, at));
        let due: Vec<_> = self.shared.state().blocked.extract_if(.., due).collect();
        for (ticket, _) in &due {
            self.shared.runner.order(RunnerOrder::Retry { ticket: *ticket });
        }
        if !due.is_empty() {
            self.report_readiness();
        }
    }

    /// `tierce tickets resume`, typed at any site, removes the record of a failed start.
    pub(super) async fn retry_if_resumed(&mut self, ticket: TicketId) {
        if !self.shared.state().blocked.contains_key(&ticket) {
            return;
        }
        let me = self.shared.name.clone();
        let told = self.shared.member.read(move |m, _| m.registry()?.ticket(ticket)?.start_at(&me));
        if told.await == Some(None) {
            self.retry(|id, _| id == ticket);
        }
    }

    /// Considers a hand-over of each ticket that this site cannot serve, now and then.
    pub(super) fn offer_failed(&mut self) {
        let now = Instant::now();
        for (ticket, blocked) in &mut self.shared.state().blocked {
            if blocked.offered.is_none_or(|at| now.duration_since(at) >= HAND_OVER_AGAIN) {
                blocked.offered = Some(now);
                let from = self.moved_from.get(ticket).cloned();
                tokio::spawn(hand_over(self.shared.clone(), *ticket, blocked.clone(), from));
            }
        }
    }
}

async fn hand_over(
    shared: Arc<Shared>,
    ticket: TicketId,
    blocked: Blocked,
    from: Option<MemberName>,
) {
    let Blocked { term, cause, why, .. } = blocked;
    let Some((name, decision)) = evaluate(&shared, ticket, term, cause, from).await else { return };
    let note = note(&format!("{cause} at {}: ", shared.name), &why, "");
    let (alarm, to, force) = match decision {
        Decision::Stay => return,
        Decision::Move(to) => (format!("{name} is handed over to {to}"), to, false),
        Decision::ForcedRevoke(to) => (format!("{name} is revoked by force"), to, true),
    };
    let outcome = shared.member.command(Command::HandOver { name, term, to, force, note }).await;
    if !matches!(outcome, Outcome::Done { .. }) {
        return tracing::info!(ticket = shared.ticket_name(ticket), ?outcome, "not handed over");
    }
    shared.alarm(format!("{alarm}: {cause} here"));
    let handovers = &mut shared.state().handovers;
    let record = HandoverRecord::new(handovers.get(&ticket).copied(), term, Instant::now());
    handovers.insert(ticket, record);
}

/// The wait after a failed start, given the number of earlier failures.
fn back_off(failures: u32) -> Duration {
    RETRY_FIRST.saturating_mul(2u32.saturating_pow(failures)).min(RETRY_LONGEST)
}

/// Collects the facts and decides. `from` is the site that the ticket was moved from. Returns
/// `None` if the term is over, or if the ledger already has what this cause could ask for.
async fn evaluate(
    shared: &Shared,
    ticket: TicketId,
    term: Term,
    cause: HandoverCause,
    from: Option<MemberName>,
) -> Option<(TicketName, Decision)> {
    let stop_failed = cause == HandoverCause::StopFailed;
    let ends_with_lease =
        stop_failed && shared.runner.view_of(&shared.ticket_name(ticket)).await?.ends_with_lease;
    let last = shared.state().handovers.get(&ticket).copied();
    let read = shared.member.read(move |m, now| {
        let (registry, me) = (m.registry()?, &m.settings().name);
        let t = registry.ticket(ticket).filter(|t| t.last_term == term)?;
        let Holding::Held { handover, forced_revoke: false, .. } = &t.holding else { return None };
        let sites = match handover {
            None if !stop_failed => takers(registry, t, from.as_ref()),
            Some(handover) if stop_failed => vec![handover.to.clone()?],
            _ => return None,
        };
        let sites = sites.iter().filter(|s| *s != me && m.eligibility(now, ticket, s).is_ok());
        let situation = Situation {
            cause,
            candidates: sites.map(|site| (site.clone(), fitness(t, site))).collect(),
            is_automatic: is_automatic(t),
            in_maintenance: would_not_stop(registry, t, me),
            is_backing_off: last.is_some_and(|last| last.is_backing_off(Instant::now())),
            is_own_handover: last.is_some_and(|last| last.term == Some(term)),
            regrant: t.policy.regrant,
            ends_with_lease,
        };
        Some((t.name.clone(), decide(&situation)))
    });
    read.await.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_up_to_a_minute() {
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|n| back_off(n).as_secs()), [10, 20, 40, 60, 60]);
    }
}
