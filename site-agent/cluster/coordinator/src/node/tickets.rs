//! Grants, renews and releases leased tickets, for which several sites compete. A node starts a
//! ticket's resources only while the lease lasts (invariant `in-time`). A release is confirmed only
//! when nothing runs under the ticket any more.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_cib::values::is_true;
use tierce_cib::xml::Element;
use tierce_ring::Guarantee;
use tierce_scheduler::Operation;
use tierce_scheduler::history::StatusChange;

use crate::io::{ChangeError, ClockReading, Effect, HeldLease};
use crate::limits::{LEASE_WAIT_TIMEOUT, MAX_LEASE_PULL_INTERVAL, MIN_LEASE_PULL_INTERVAL};
use crate::message::{Message, NodeCommand};
use crate::replica::RingQuorumState;

use super::{Node, OperationAwaitingLease};

/// Set on a ticket that is granted with a lease.
const HAS_LEASE_ATTRIBUTE: &str = "timed";
/// Milliseconds from when the ticket's resources start to stop until its lease expires.
const STOP_WINDOW_ATTRIBUTE: &str = "rest";
/// Set from the request of a release until nothing runs under the ticket.
const RELEASING_ATTRIBUTE: &str = "releasing";
/// Holds the last term that was released, so that a late renewal cannot grant that term again (rule
/// R17 of the ticket protocol).
const RELEASED_TERM_ATTRIBUTE: &str = "released";
/// Set while the ticket is on standby for a planned release.
const DRAINING_ATTRIBUTE: &str = "draining";

fn ticket_attribute_change(ticket: &str, attribute: &str, value: Option<String>) -> StatusChange {
    StatusChange::TicketAttribute {
        ticket: ticket.to_owned(),
        attribute: attribute.to_owned(),
        value,
    }
}

/// Returns the changes that put a ticket on standby for a planned release, or that end this
/// standby.
fn draining_attribute_changes(ticket: &str, draining: bool) -> Vec<StatusChange> {
    let set =
        |attribute| ticket_attribute_change(ticket, attribute, draining.then(|| "true".to_owned()));
    vec![set(DRAINING_ATTRIBUTE), set("standby")]
}

fn ticket_revocation_change(ticket: &str) -> StatusChange {
    ticket_attribute_change(ticket, "granted", Some("false".to_owned()))
}

fn numeric_attribute(ticket: Element<'_>, attribute: &str) -> Option<u64> {
    ticket.attr(attribute)?.parse().ok()
}

impl Node {
    fn ticket_states(&self) -> impl Iterator<Item = Element<'_>> {
        let status = self.replica.cib().root().child("status");
        let tickets = status.and_then(|s| s.child("tickets")).into_iter();
        tickets.flat_map(|t| t.children_named("ticket_state"))
    }

    pub(super) fn hold_ticket(&mut self, request_id: u64, lease: &HeldLease) {
        let HeldLease { ticket, term, stop_window, .. } = lease;
        let term = *term;
        let state = self.ticket_states().find(|t| t.id() == Some(ticket));
        let current_term = state.and_then(|t| numeric_attribute(t, "term"));
        let released = state.and_then(|t| numeric_attribute(t, RELEASED_TERM_ATTRIBUTE));
        let refusal = match (current_term, released) {
            _ if self.replica.is_awaiting_snapshot() => Some(ChangeError::Joining),
            _ if !self.ring_quorum_state().is_quorate => Some(ChangeError::NoQuorum),
            (Some(current_term), _) if current_term > term => {
                Some(ChangeError::StaleTerm { term, current_term })
            }
            (_, Some(released)) if released >= term => Some(ChangeError::TermReleased { term }),
            _ => None,
        };
        if let Some(error) = refusal {
            return self.respond(request_id, Err(error));
        }
        self.leases.insert_local_lease(lease.clone());
        let is_draining = self.is_draining(ticket);
        if self.is_granted_under_term(ticket, term) && !is_draining {
            return self.respond(request_id, Ok(()));
        }
        let mut changes = vec![
            ticket_attribute_change(ticket, "term", Some(term.to_string())),
            ticket_attribute_change(
                ticket,
                STOP_WINDOW_ATTRIBUTE,
                Some(stop_window.as_millis().to_string()),
            ),
            ticket_attribute_change(ticket, HAS_LEASE_ATTRIBUTE, Some("true".to_owned())),
            ticket_attribute_change(ticket, "granted", Some("true".to_owned())),
        ];
        if is_draining {
            changes.extend(draining_attribute_changes(ticket, false));
        }
        self.submit_ticket_request(request_id, changes);
    }

    fn submit_ticket_request(&mut self, request_id: u64, changes: Vec<StatusChange>) {
        let tag = self.submit_status_in_ring(changes);
        self.request_ids_by_tag.insert(tag, request_id);
    }

    fn is_granted_under_term(&self, ticket: &str, term: u64) -> bool {
        self.terms_by_granted_ticket.get(ticket) == Some(&Some(term))
    }

    fn is_draining(&self, ticket: &str) -> bool {
        self.ticket_states().any(|t| t.id() == Some(ticket) && is_true(t.attr(DRAINING_ATTRIBUTE)))
    }

    pub(super) fn extend_lease(&mut self, lease: HeldLease) {
        if !self.replica.is_awaiting_snapshot()
            && self.ring_quorum_state().is_quorate
            && self.is_granted_under_term(&lease.ticket, lease.term)
        {
            self.leases.insert_local_lease(lease);
        }
    }

    pub(super) fn drain_ticket(
        &mut self,
        clock: ClockReading,
        request_id: u64,
        ticket: String,
        term: u64,
    ) {
        if !self.is_granted_under_term(&ticket, term) {
            return self.revoke_ticket(clock, request_id, ticket, Some(term));
        }
        let changes = draining_attribute_changes(&ticket, true);
        self.start_ticket_release(clock, request_id, ticket, Some(term), changes);
    }

    pub(super) fn revoke_ticket(
        &mut self,
        clock: ClockReading,
        request_id: u64,
        ticket: String,
        term: Option<u64>,
    ) {
        let changes = vec![ticket_revocation_change(&ticket)];
        self.start_ticket_release(clock, request_id, ticket, term, changes);
    }

    /// Begins a release. `changes` makes the scheduler stop the ticket's resources.
    fn start_ticket_release(
        &mut self,
        clock: ClockReading,
        request_id: u64,
        ticket: String,
        requested_term: Option<u64>,
        mut changes: Vec<StatusChange>,
    ) {
        self.leases.last_release_request_times.insert(ticket.clone(), clock.monotonic);
        if self.replica.is_awaiting_snapshot() {
            return self.respond(request_id, Err(ChangeError::Joining));
        }
        // An agent that has lost its role does not know that its successor has renewed the lease.
        if self.is_agent_stopping
            && let Some(node) = self.active_agent_node().filter(|node| *node != self.name)
        {
            return self.respond(request_id, Err(ChangeError::AgentReplaced(node.to_owned())));
        }
        let state = self.ticket_states().find(|t| t.id() == Some(&ticket));
        let term = state.and_then(|t| numeric_attribute(t, "term")).unwrap_or(0);
        if requested_term.is_some_and(|requested_term| requested_term < term) {
            // The requested term has already been superseded, so it counts as released. The current
            // term must stay granted.
            return self.respond(request_id, Ok(()));
        }
        changes.push(ticket_attribute_change(
            &ticket,
            RELEASED_TERM_ATTRIBUTE,
            Some(term.to_string()),
        ));
        changes.push(ticket_attribute_change(
            &ticket,
            RELEASING_ATTRIBUTE,
            Some("true".to_owned()),
        ));
        self.submit_status_in_ring(changes);
        self.release_request_ids_by_ticket.entry(ticket).or_default().push(request_id);
    }

    /// Call this when the node loses its replica, because the other nodes then ignore its releases.
    pub(super) fn fail_pending_releases(&mut self) {
        let pending = std::mem::take(&mut self.release_request_ids_by_ticket);
        for request_id in pending.into_values().flatten() {
            self.respond(request_id, Err(ChangeError::Joining));
        }
    }

    /// Allows the ticket's released term to be held again. A request made before the latest release
    /// is refused, because it would undo that release (rule R17 of the ticket protocol).
    pub(super) fn reopen_released_term(
        &mut self,
        request_id: u64,
        ticket: &str,
        requested_at: Duration,
        now: Duration,
    ) {
        let overtaken = self
            .leases
            .last_release_request_times
            .get(ticket)
            .is_some_and(|released| requested_at <= *released);
        if overtaken || requested_at + LEASE_WAIT_TIMEOUT < now || !self.is_local_agent_active() {
            return self.respond(request_id, Err(ChangeError::StaleReopen));
        }
        if self.replica.is_awaiting_snapshot() {
            return self.respond(request_id, Err(ChangeError::Joining));
        }
        self.submit_ticket_request(
            request_id,
            vec![ticket_attribute_change(ticket, RELEASED_TERM_ATTRIBUTE, None)],
        );
    }

    /// True while the ticket is granted, or its release has not finished.
    pub fn is_ticket_in_use(&self, ticket: &str) -> bool {
        let state = self.ticket_states().find(|t| t.id() == Some(ticket));
        state.is_some_and(|t| is_true(t.attr("granted")) || is_true(t.attr(RELEASING_ATTRIBUTE)))
    }

    /// A replica from disk has no status, so a stalled or absent node may run resources of which it
    /// knows nothing. The agent must then wait for the old lease (R5e), which it skips if it gets a
    /// deadline. The journal is confirmed only after that wait.
    pub(super) fn forget_deadline_during_cold_start(&mut self) {
        if self.replica.is_awaiting_snapshot() {
            self.leases.was_journal_complete = false;
        } else if self.journal().is_complete {
            self.leases.was_journal_complete = true;
        } else if !self.leases.was_journal_complete {
            self.leases.last_deadline = None;
        }
    }

    /// The end of the lease that was extended last, even if it has passed. `None` while the site
    /// waits for the lease from before its cold start.
    pub fn last_lease_deadline(&self) -> Option<Duration> {
        self.leases.last_deadline.map(|deadline| Duration::from_nanos(deadline.as_nanos()))
    }

    /// Omits granted tickets whose remaining time this node has not learned yet.
    pub fn held_leases(&self) -> Vec<HeldLease> {
        let lookup = |(ticket, term): (&str, u64)| {
            let lease = self.leases.lease_for_term(ticket, term)?;
            let state = self.ticket_states().find(|t| t.id() == Some(ticket))?;
            let stop_window =
                Duration::from_millis(numeric_attribute(state, STOP_WINDOW_ATTRIBUTE)?);
            // The grant's window would outlast the lease after the lease times have been shortened.
            Some(HeldLease { stop_window: stop_window.min(lease.stop_window), ..lease })
        };
        self.leased_tickets().filter_map(lookup).collect()
    }

    /// Writes changes to the status, and returns the tickets whose resources must stop.
    pub(super) fn apply_status_and_find_lost_tickets(
        &mut self,
        changes: &[StatusChange],
        ring: RingQuorumState,
    ) -> Vec<String> {
        let lost = self.tickets_revoked_or_released_by(changes);
        self.replica.apply_status_changes(changes, ring);
        if changes.iter().any(|change| matches!(change, StatusChange::TicketAttribute { .. })) {
            self.refresh_granted_tickets();
        }
        // Clear the `timed` attribute of revoked tickets, so that an operator can later grant them
        // by hand, without a lease.
        let revoked =
            lost.iter().filter(|ticket| !self.terms_by_granted_ticket.contains_key(*ticket));
        let untimed: Vec<_> = revoked
            .map(|ticket| ticket_attribute_change(ticket, HAS_LEASE_ATTRIBUTE, None))
            .collect();
        self.replica.apply_status_changes(&untimed, ring);
        lost
    }

    /// A ticket without a lease was granted by hand, and never expires.
    pub fn tickets_granted_without_lease(&self) -> impl Iterator<Item = &str> {
        self.terms_by_granted_ticket
            .iter()
            .filter(|(_, term)| term.is_none())
            .map(|(ticket, _)| ticket.as_str())
    }

    /// Rereads the grants from the CIB, and drops the leases of tickets that are no longer granted.
    pub(super) fn refresh_granted_tickets(&mut self) {
        let granted = self.ticket_states().filter(|t| is_true(t.attr("granted"))).filter_map(|t| {
            let term = numeric_attribute(t, "term").unwrap_or(0);
            Some((t.id()?.to_owned(), is_true(t.attr(HAS_LEASE_ATTRIBUTE)).then_some(term)))
        });
        let granted = granted.collect();
        let before = std::mem::replace(&mut self.terms_by_granted_ticket, granted);
        for ticket in
            before.keys().filter(|ticket| !self.terms_by_granted_ticket.contains_key(*ticket))
        {
            self.leases.forget_lease(ticket);
        }
    }

    /// Returns whether all the tickets that the operation requires allow it to start. Returns
    /// `None` if one is granted, but this node knows no valid lease for it yet.
    pub fn tickets_allow_operation(&self, operation: &Operation, now: Duration) -> Option<bool> {
        let mut allowed = Some(true);
        for ticket in &operation.required_tickets {
            match self.terms_by_granted_ticket.get(ticket) {
                None => return Some(false),
                Some(None) => {}
                // The operation may have been sent before the drain began. The plan for the drain
                // does not know of it and would not stop the resource again, so the operation is
                // refused.
                Some(_) if self.is_draining(ticket) => return Some(false),
                Some(Some(term))
                    if self.leases.revocation_time(ticket, *term).is_some_and(|end| now < end) => {}
                Some(Some(_)) => allowed = None,
            }
        }
        allowed
    }

    /// Starts the operation if its tickets allow it, and abandons it if they do not. While a lease
    /// is still unknown, the operation is deferred, and it is abandoned at `deadline`.
    pub(super) fn start_or_defer_operation(
        &mut self,
        call: u64,
        operation: Box<Operation>,
        now: Duration,
        deadline: Duration,
    ) {
        match self.tickets_allow_operation(&operation, now) {
            None if now < deadline => {
                self.operations_awaiting_lease.push(OperationAwaitingLease {
                    abandon_at: deadline,
                    call_id: call,
                    operation,
                });
            }
            Some(true) => {
                self.running_operations.insert(call, operation.clone());
                let command = NodeCommand::Operation(operation);
                self.pending_effects.push_back(Effect::Execute { call, command });
            }
            None => {
                let description = format!("{} of {}", operation.record.task, operation.record.rsc);
                self.raise_alarm(format!(
                    "skipped {description}: the remaining lease time of its ticket is unknown"
                ));
                self.abandon_operation(call, &operation);
            }
            Some(false) => self.abandon_operation(call, &operation),
        }
    }

    /// Reports an operation that never started as failed, and clears the resource's history on this
    /// node.
    pub(super) fn abandon_operation(&mut self, call: u64, operation: &Operation) {
        let (node, rsc) = (operation.record.node.clone(), operation.record.rsc.clone());
        let changes = vec![StatusChange::DeleteHistory { node, instance: rsc.clone(), rsc }];
        self.submit_to_ring(
            &Message::CommandResult { call, succeeded: false, changes },
            Guarantee::Agreed,
        );
    }

    /// Returns when to query the remaining lease time next. Queries become more frequent near the
    /// end of a lease, so that a last-moment renewal is not missed.
    pub(super) fn next_lease_pull_at(&self) -> Option<Duration> {
        let due = |(ticket, term)| {
            let Some(last_pull_at) = self.leases.last_pull_at() else { return Duration::ZERO };
            let remaining = self
                .leases
                .revocation_time(ticket, term)
                .map(|end| end.saturating_sub(last_pull_at));
            last_pull_at
                + remaining.map_or(MAX_LEASE_PULL_INTERVAL, |remaining| {
                    (remaining / 3).clamp(MIN_LEASE_PULL_INTERVAL, MAX_LEASE_PULL_INTERVAL)
                })
        };
        self.leased_tickets().map(due).min()
    }

    pub(super) fn pull_leases(&mut self, now: Duration) {
        let (node, pull_id) = (self.name.clone(), self.leases.start_pull(now));
        self.submit_to_ring(&Message::LeasePull { node, pull_id }, Guarantee::Agreed);
    }

    /// Revokes tickets whose lease is running out, queries the remaining lease time if that is due,
    /// and retries the operations that wait for a lease.
    pub(super) fn run_lease_timers(&mut self, now: Duration) {
        let expired = |(ticket, term): &(&str, u64)| {
            self.leases.revocation_time(ticket, *term).is_some_and(|end| end <= now)
        };
        let expired: Vec<String> =
            self.leased_tickets().filter(expired).map(|(t, _)| t.to_owned()).collect();
        for ticket in expired {
            self.leases.forget_lease(&ticket);
            // A joining node has missed the renewals. The other nodes enforce their own leases, and
            // the guard enforces this one.
            if self.replica.is_awaiting_snapshot() {
                continue;
            }
            self.raise_alarm(format!("the lease of {ticket} has expired: stopping its resources"));
            self.submit_status_in_ring(vec![ticket_revocation_change(&ticket)]);
        }
        if self.ring_view.is_some() && self.next_lease_pull_at().is_some_and(|due| due <= now) {
            self.pull_leases(now);
        }
        if self.leases.poll_announcement(now) {
            self.submit_to_ring(&Message::LeaseExtended, Guarantee::Agreed);
        }
        for OperationAwaitingLease { abandon_at: deadline, call_id: call, operation } in
            std::mem::take(&mut self.operations_awaiting_lease)
        {
            self.start_or_defer_operation(call, operation, now, deadline);
        }
    }

    /// Responds to all requests that wait for the release of `ticket`. A drained ticket is still
    /// granted at this point, so it is revoked here if its resources have stopped.
    pub(super) fn finish_ticket_release(
        &mut self,
        ticket: &str,
        result: &Result<(), ChangeError>,
        ring: RingQuorumState,
    ) {
        if result.is_ok() {
            let mut changes = vec![ticket_attribute_change(ticket, RELEASING_ATTRIBUTE, None)];
            if self.is_draining(ticket) {
                changes.push(ticket_revocation_change(ticket));
                changes.extend(draining_attribute_changes(ticket, false));
            }
            self.apply_status_and_find_lost_tickets(&changes, ring);
        }
        for request_id in self.release_request_ids_by_ticket.remove(ticket).unwrap_or_default() {
            self.respond(request_id, result.clone());
        }
    }

    /// Returns the tickets whose release has begun but not finished. A new coordinator continues
    /// these releases.
    pub(super) fn releasing_tickets(&self) -> BTreeSet<String> {
        let releasing = self.ticket_states().filter(|t| is_true(t.attr(RELEASING_ATTRIBUTE)));
        releasing.filter_map(|t| t.id().map(str::to_owned)).collect()
    }

    /// Call this before `changes` are applied, because a revocation counts only if the CIB still
    /// shows the ticket as granted.
    fn tickets_revoked_or_released_by(&self, changes: &[StatusChange]) -> Vec<String> {
        let granted = |name: &str| {
            self.ticket_states().any(|t| t.id() == Some(name) && is_true(t.attr("granted")))
        };
        let lost = changes.iter().filter_map(|change| match change {
            StatusChange::TicketAttribute { ticket, attribute, value }
                if attribute == "granted" =>
            {
                (!is_true(value.as_deref()) && granted(ticket)).then(|| ticket.clone())
            }
            StatusChange::TicketAttribute { ticket, attribute, value: Some(_) }
                if attribute == RELEASING_ATTRIBUTE =>
            {
                Some(ticket.clone())
            }
            _ => None,
        });
        lost.collect()
    }

    /// Yields the name and term of each ticket that is granted with a lease.
    pub(super) fn leased_tickets(&self) -> impl Iterator<Item = (&str, u64)> {
        self.terms_by_granted_ticket
            .iter()
            .filter_map(|(ticket, term)| Some((ticket.as_str(), (*term)?)))
    }
}
