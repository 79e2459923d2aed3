//! The holder's tick, which decides when each ticket runs, stops and is released (R13, R14, R17).

use std::collections::BTreeMap;

use super::{Holder, HolderCommand, HolderRequest, ServicePhase, StopReason, WakeCondition};
use crate::ids::{Term, TicketId};
use crate::registry::{Ownership, Registry};
use crate::rules;
use crate::time::{HolderTime, earlier_deadline};

impl Holder {
    /// Queues the renewals, deadline updates, starts, stops and releases that are due.
    pub fn tick(&mut self, now: HolderTime, registry: &Registry) {
        self.update_clock_trust(now);
        self.update_previous_lease(now);
        self.renew_or_open_session(now, registry);
        self.announce_deadlines();
        if self.earliest_parked_stop().is_some_and(|t| now >= t) {
            self.wake_all_tickets();
        }
        while self.release_retries.first().is_some_and(|(retry_at, _)| now >= *retry_at) {
            let Some((_, id)) = self.release_retries.pop_first() else { break };
            self.wake_ticket(id);
        }
        let ids: Vec<TicketId> = self.tickets_checked_each_tick.iter().copied().collect();
        for id in ids {
            let awaits_release = self.run_stop_or_release_ticket(now, id, registry);
            self.park_if_idle(id, awaits_release);
        }
        if self.is_leaving
            && self.held_tickets.is_empty()
            && let Some(session) = self.session
            && now >= self.next_session_request_at
        {
            self.next_session_request_at = now + self.timing.renew_interval;
            self.queued_requests.push_back(HolderRequest::CloseSession(session));
        }
    }

    /// Returns when the first of the running tickets that ticks skip must begin to stop. That is
    /// the one with the longest stop budget (R14).
    fn earliest_parked_stop(&self) -> Option<HolderTime> {
        let (longest, _) = self.parked_count_by_stop_budget.last_key_value()?;
        Some(self.latest_stop_start(*longest, self.lease_deadline))
    }

    /// Makes the next tick evaluate the ticket. Call this whenever its state may have changed.
    pub(super) fn wake_ticket(&mut self, id: TicketId) {
        let Some(held) = self.held_tickets.get_mut(&id) else { return };
        self.tickets_checked_each_tick.insert(id);
        match held.wake_condition.take() {
            Some(WakeCondition::LeaseEnding(budget)) => {
                if let Some(count) = self.parked_count_by_stop_budget.get_mut(&budget) {
                    *count -= 1;
                }
                self.parked_count_by_stop_budget.retain(|_, count| *count > 0);
            }
            Some(WakeCondition::ReleaseRetry(retry_at)) => {
                self.release_retries.remove(&(retry_at, id));
            }
            Some(WakeCondition::InputOnly) | None => {}
        }
    }

    pub(super) fn wake_all_tickets(&mut self) {
        self.parked_count_by_stop_budget.clear();
        self.release_retries.clear();
        for (id, held) in &mut self.held_tickets {
            held.wake_condition = None;
            self.tickets_checked_each_tick.insert(*id);
        }
    }

    /// Excludes a ticket from ticks until a timer or an input wakes it. `awaits_release` means that
    /// the ticket is stopped and only needs to be released.
    fn park_if_idle(&mut self, id: TicketId, awaits_release: bool) {
        let retry_interval = self.timing.response_timeout();
        let Some(held) = self.held_tickets.get_mut(&id) else { return };
        let condition = match (held.phase, held.release_requested_at) {
            _ if !held.lease_ends_before_revoke.is_empty() => return,
            (ServicePhase::Stopped, Some(requested_at)) if awaits_release => {
                WakeCondition::ReleaseRetry(requested_at + retry_interval)
            }
            (ServicePhase::Stopped | ServicePhase::Inherited, _) => return,
            (ServicePhase::Running, _) if !held.runs_without_lease => {
                WakeCondition::LeaseEnding(held.stop_budget)
            }
            (ServicePhase::Running | ServicePhase::Stopping, _) => WakeCondition::InputOnly,
        };
        held.wake_condition = Some(condition);
        self.tickets_checked_each_tick.remove(&id);
        match condition {
            WakeCondition::LeaseEnding(budget) => {
                *self.parked_count_by_stop_budget.entry(budget).or_default() += 1;
            }
            WakeCondition::ReleaseRetry(retry_at) => {
                self.release_retries.insert((retry_at, id));
            }
            WakeCondition::InputOnly => {}
        }
    }

    /// Each ticket must either be checked on every tick, or have a wake condition that matches its
    /// phase and is recorded in the timers that will wake it.
    pub(super) fn assert_parking_invariants(&self) {
        let mut count = BTreeMap::new();
        for (id, held) in &self.held_tickets {
            assert_eq!(
                held.wake_condition.is_none(),
                self.tickets_checked_each_tick.contains(id),
                "parked or awake"
            );
            let Some(condition) = held.wake_condition else { continue };
            assert!(
                held.lease_ends_before_revoke.is_empty(),
                "a ticket under a forced revoke is parked"
            );
            match condition {
                WakeCondition::LeaseEnding(budget) => {
                    assert_eq!(
                        (held.phase, held.runs_without_lease),
                        (ServicePhase::Running, false)
                    );
                    assert_eq!(budget, held.stop_budget);
                    *count.entry(budget).or_default() += 1;
                }
                WakeCondition::ReleaseRetry(retry_at) => {
                    assert_eq!(held.phase, ServicePhase::Stopped);
                    assert!(
                        self.release_retries.contains(&(retry_at, *id)),
                        "release retry is missing"
                    );
                }
                WakeCondition::InputOnly => {
                    assert!(
                        held.phase == ServicePhase::Stopping
                            || (held.phase == ServicePhase::Running && held.runs_without_lease)
                    );
                }
            }
        }
        assert_eq!(count, self.parked_count_by_stop_budget, "wrong count of parked tickets");
        assert!(self.tickets_checked_each_tick.iter().all(|id| self.held_tickets.contains_key(id)));
        let waits = |(retry_at, id): &(HolderTime, TicketId)| {
            self.held_tickets.get(id).is_some_and(|held| {
                held.wake_condition == Some(WakeCondition::ReleaseRetry(*retry_at))
            })
        };
        assert!(self.release_retries.iter().all(waits), "stale release retry");
    }

    /// Queues the lease deadlines that have changed. Those of tickets under a forced revoke come
    /// first, so that the guard excludes these tickets before it extends the session's deadline.
    fn announce_deadlines(&mut self) {
        let frozen = |id: &TicketId| {
            let held = self
                .held_tickets
                .get(id)
                .filter(|held| !held.lease_ends_before_revoke.is_empty())?;
            let deadline = self.ticket_deadline(held)?;
            (held.announced_deadline != Some(deadline)).then_some((*id, deadline))
        };
        let changed: Vec<(TicketId, HolderTime)> =
            self.tickets_checked_each_tick.iter().filter_map(frozen).collect();
        for (ticket, deadline) in changed {
            self.queued_commands.push_back(HolderCommand::SetTicketDeadline { ticket, deadline });
            if let Some(held) = self.held_tickets.get_mut(&ticket) {
                held.announced_deadline = Some(deadline);
            }
        }
        if self.lease_deadline != self.announced_deadline
            && let Some(deadline) = self.lease_deadline
        {
            let deadline = rules::r14_guard_deadline(deadline, &self.timing);
            self.queued_commands.push_back(HolderCommand::SetSessionDeadline { deadline });
        }
        self.announced_deadline = self.lease_deadline;
    }

    /// Decides what one ticket may do now. Returns true if it is stopped and only needs a release.
    fn run_stop_or_release_ticket(
        &mut self,
        now: HolderTime,
        id: TicketId,
        registry: &Registry,
    ) -> bool {
        let Some(held) = self.held_tickets.get(&id) else { return false };
        let (term, phase) = (held.term, held.phase);
        if phase == ServicePhase::Inherited && self.awaits_previous_lease() {
            return false;
        }
        let deadline = self.ticket_deadline(held);
        let stop_at = self.latest_stop_start(held.stop_budget, deadline);
        let holding = registry.ticket(id).map(|t| &t.ownership);
        let ignores_lease = held.runs_without_lease
            && (phase == ServicePhase::Running || self.locally_revoked_tickets.contains(&id));
        let reason = self
            .reason_to_stop(now, stop_at, holding)
            .filter(|w| !ignores_lease || *w != StopReason::LeaseEnding);
        let release_due = held
            .release_requested_at
            .is_none_or(|t| now.since(t) >= self.timing.response_timeout());
        let must_release = matches!(
            reason,
            Some(
                StopReason::Handover
                    | StopReason::RevokedByForce
                    | StopReason::Leaving
                    | StopReason::ClockDistrusted
            )
        );
        // A locally revoked ticket stops now, and is released once the ledger has the revoke.
        let reason = reason
            .or_else(|| self.locally_revoked_tickets.contains(&id).then_some(StopReason::Handover));
        let session = self.session;
        let Some(held) = self.held_tickets.get_mut(&id) else { return false };
        // A requested release may take effect at any time, even after the handover was cancelled.
        // The ticket therefore never runs again under this term, and must be released and granted
        // anew (R17).
        let is_releasing = rules::r17_has_term_ended(held.release_requested_at.is_some());
        let is_being_revoked = !held.lease_ends_before_revoke.is_empty();
        match (phase, reason) {
            (ServicePhase::Stopped, _) if is_releasing && release_due => {
                if let Some(session) = session {
                    held.release_requested_at = Some(now);
                    self.queued_requests.push_back(HolderRequest::Release(id, session, term));
                }
            }
            (ServicePhase::Stopped, _) if is_releasing => {}
            // Do not start while a voter reports a forced revoke, even if the local log does not
            // show it yet. The node forgot the ticket's own deadline when the ticket stopped, so a
            // restart would run it under the session's later deadline.
            (ServicePhase::Stopped | ServicePhase::Inherited, None)
                if rules::r13_refuses_start(is_being_revoked) => {}
            (ServicePhase::Stopped | ServicePhase::Inherited, None)
                if !registry.may_start_services_of(id) => {}
            (ServicePhase::Stopped | ServicePhase::Inherited, None) => {
                held.phase = ServicePhase::Running;
                self.queued_commands.push_back(rules::r18_run_command(id, term));
            }
            // Stop explicitly, even before this session has a deadline. This ticket may run without
            // a lease, so the guard would never stop it.
            (ServicePhase::Inherited, Some(stop_reason))
                if held.runs_without_lease && stop_reason != StopReason::LeaseEnding =>
            {
                held.phase = ServicePhase::Stopping;
                self.queued_commands.push_back(HolderCommand::Stop {
                    ticket: id,
                    term,
                    reason: stop_reason,
                    deadline: stop_at,
                });
            }
            // Leave inherited services alone until this session has a lease. Meanwhile the guard
            // still enforces the previous session's deadline.
            (ServicePhase::Inherited, Some(StopReason::LeaseEnding)) => {}
            (ServicePhase::Inherited, Some(_)) if deadline.is_none() => {}
            (ServicePhase::Running | ServicePhase::Inherited, Some(stop_reason)) => {
                held.phase = ServicePhase::Stopping;
                if must_release
                    && rules::r17_may_release(held.phase == ServicePhase::Stopped)
                    && let Some(session) = session
                {
                    self.queued_requests.push_back(HolderRequest::Release(id, session, term));
                }
                self.queued_commands.push_back(HolderCommand::Stop {
                    ticket: id,
                    term,
                    reason: stop_reason,
                    deadline: stop_at,
                });
            }
            (ServicePhase::Stopped, Some(_)) if must_release => {
                if let Some(session) = session {
                    held.release_requested_at = Some(now);
                    self.queued_requests.push_back(HolderRequest::Release(id, session, term));
                }
            }
            _ => {}
        }
        phase == ServicePhase::Stopped && must_release
    }

    fn reason_to_stop(
        &self,
        now: HolderTime,
        stop_at: HolderTime,
        holding: Option<&Ownership>,
    ) -> Option<StopReason> {
        if let Some(reason) = &self.out_of_service_reason {
            return Some(StopReason::OutOfService(reason.clone()));
        }
        match holding {
            Some(Ownership::Held { forced_revoke: true, .. }) => {
                return Some(StopReason::RevokedByForce);
            }
            Some(Ownership::Held { handover: Some(_), .. }) => return Some(StopReason::Handover),
            Some(Ownership::Held { .. }) => {}
            _ => return Some(StopReason::NoLongerHeld),
        }
        if self.is_leaving {
            return Some(StopReason::Leaving);
        }
        if self.distrusts_clock {
            return Some(StopReason::ClockDistrusted);
        }
        rules::r14_must_stop(now, stop_at).then_some(StopReason::LeaseEnding)
    }

    /// Called when the resource runner has confirmed that none of the ticket's resources runs
    /// (R17).
    pub fn confirm_stopped(&mut self, ticket: TicketId, term: Term) {
        if let Some(held) = self.held_tickets.get_mut(&ticket)
            && held.term == term
            && held.phase == ServicePhase::Stopping
        {
            held.phase = ServicePhase::Stopped;
            self.wake_ticket(ticket);
        }
    }

    pub fn next_tick_at(&self) -> Option<HolderTime> {
        let next = if self.has_left {
            None
        } else if self.session.is_some() {
            Some(self.renewal_due_at())
        } else {
            Some(self.next_session_request_at)
        };
        let awake =
            self.tickets_checked_each_tick.iter().filter_map(|id| self.held_tickets.get(id));
        awake
            .filter(|held| held.phase == ServicePhase::Running && !held.runs_without_lease)
            .map(|held| self.latest_stop_start(held.stop_budget, self.ticket_deadline(held)))
            .chain(self.earliest_parked_stop())
            .chain(self.previous_lease_end())
            .chain(self.release_retries.first().map(|(retry_at, _)| *retry_at))
            .fold(next, |n, t| earlier_deadline(n, Some(t)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::super::HeldTicket;
    use super::*;
    use crate::ids::Incarnation;
    use crate::timing::Profile;

    const TICKET_COUNT: usize = if cfg!(miri) { 30 } else { 1_000 };

    fn running_ticket(budget: Duration) -> HeldTicket {
        HeldTicket {
            term: Term(1),
            stop_budget: budget,
            runs_without_lease: false,
            phase: ServicePhase::Running,
            lease_ends_before_revoke: BTreeMap::new(),
            fixed_revoke_deadline: None,
            release_requested_at: None,
            announced_deadline: None,
            wake_condition: None,
        }
    }

    /// Ticket 1 has the longest stop budget.
    fn holder_with_running_tickets() -> Holder {
        let timing = Profile::MetroFast.timing();
        let site = "paris".parse().unwrap();
        let mut holder = Holder::new(site, Incarnation::default(), timing);
        holder.lease_deadline = Some(HolderTime::from_nanos(5_000_000_000));
        for n in 1..=TICKET_COUNT as u32 {
            let budget = Duration::from_millis(if n == 1 { 300 } else { 100 });
            holder.held_tickets.insert(TicketId(n), running_ticket(budget));
            holder.wake_ticket(TicketId(n));
            holder.park_if_idle(TicketId(n), false);
        }
        holder.assert_parking_invariants();
        holder
    }

    #[test]
    fn running_tickets_stay_parked_until_longest_stop_budget_is_due() {
        let mut holder = holder_with_running_tickets();
        assert_eq!(
            (holder.tickets_checked_each_tick.len(), holder.parked_count_by_stop_budget.len()),
            (0, 2),
            "all tickets are parked"
        );
        let stretched = holder.timing.watchdog_with_drift();
        let first =
            holder.lease_deadline.unwrap().minus(stretched).minus(Duration::from_millis(300));
        assert_eq!(holder.earliest_parked_stop(), Some(first), "R14, for the longest budget");
        // A renewal postpones the stop without waking any ticket.
        holder.lease_deadline = holder.lease_deadline.map(|d| d + Duration::from_secs(1));
        assert_eq!(holder.earliest_parked_stop(), Some(first + Duration::from_secs(1)));
        assert!(holder.tickets_checked_each_tick.is_empty());
    }

    #[test]
    fn waking_one_ticket_leaves_others_parked() {
        let mut holder = holder_with_running_tickets();
        holder.wake_ticket(TicketId(1));
        holder.assert_parking_invariants();
        assert_eq!(holder.tickets_checked_each_tick, BTreeSet::from([TicketId(1)]));
        assert_eq!(
            holder.parked_count_by_stop_budget,
            BTreeMap::from([(Duration::from_millis(100), TICKET_COUNT - 1)])
        );
        holder.wake_ticket(TicketId(1));
        holder.assert_parking_invariants(); // waking is idempotent
        holder.wake_all_tickets();
        holder.assert_parking_invariants();
        assert_eq!(
            (holder.tickets_checked_each_tick.len(), holder.parked_count_by_stop_budget.len()),
            (TICKET_COUNT, 0)
        );
    }

    #[test]
    fn ticket_awaiting_release_is_parked_until_retry() {
        let mut holder = holder_with_running_tickets();
        let requested_at = HolderTime::from_nanos(1_000_000_000);
        let t = holder.held_tickets.get_mut(&TicketId(7)).unwrap();
        (t.phase, t.release_requested_at) = (ServicePhase::Stopped, Some(requested_at));
        holder.wake_ticket(TicketId(7));
        holder.park_if_idle(TicketId(7), true);
        let retry_at = requested_at + holder.timing.response_timeout();
        assert_eq!(holder.release_retries, BTreeSet::from([(retry_at, TicketId(7))]));
        holder.assert_parking_invariants();
        holder.wake_ticket(TicketId(7));
        holder.assert_parking_invariants();
        assert!(holder.release_retries.is_empty());
        holder.park_if_idle(TicketId(7), false);
        assert!(
            holder.tickets_checked_each_tick.contains(&TicketId(7)),
            "a ticket that may restart stays awake"
        );
    }

    #[test]
    fn ticket_under_forced_revoke_is_never_parked() {
        let mut holder = holder_with_running_tickets();
        holder
            .held_tickets
            .get_mut(&TicketId(3))
            .unwrap()
            .lease_ends_before_revoke
            .insert(crate::ids::MemberId(1), None);
        holder.wake_ticket(TicketId(3));
        holder.park_if_idle(TicketId(3), false);
        assert!(holder.tickets_checked_each_tick.contains(&TicketId(3)));
        holder.assert_parking_invariants();
    }
}
