//! Updates the holder's session, held tickets and incoming moves from the registry (R13).

use std::collections::BTreeMap;

use super::{HeldTicket, Holder, HolderCommand, ServicePhase, StopReason};
use crate::entry::{FailoverMode, LossPolicy};
use crate::ids::TicketId;
use crate::registry::{ActiveGrant, Ownership, Registry, Ticket, TouchedTickets};
use crate::rules;
use crate::time::HolderTime;

impl Holder {
    /// Reads the registry after entries were applied (R13: only this member's own log counts).
    /// `touched` has the tickets that the entries may have changed.
    pub fn on_registry_changed(
        &mut self,
        now: HolderTime,
        registry: &Registry,
        touched: &TouchedTickets,
    ) {
        self.update_committed_config(registry);
        let session_changed = self.sync_session(now, registry);
        if !touched.affects_all && !session_changed {
            for id in &touched.tickets {
                self.sync_ticket(*id, registry);
            }
            return;
        }
        let known: Vec<TicketId> = self.held_tickets.keys().copied().collect();
        for id in known {
            self.sync_ticket(id, registry);
        }
        for t in registry.tickets() {
            if !self.held_tickets.contains_key(&t.id) {
                self.sync_ticket(t.id, registry);
            }
        }
        let exists = |id: &TicketId| registry.ticket(*id).is_some();
        self.incoming_move_tickets.retain(exists);
    }

    fn sync_ticket(&mut self, id: TicketId, registry: &Registry) {
        let ticket = registry.ticket(id);
        let local_grant = ticket.and_then(|t| {
            let ActiveGrant { session, term, .. } = t.holder()?;
            (Some(session) == self.session).then_some((t, term, session))
        });
        if ticket.and_then(Ticket::holder).is_none_or(|grant| *grant.site != self.site) {
            self.locally_revoked_tickets.remove(&id);
        }
        // A forced grant gives all tickets new terms. Running services are adopted, not restarted.
        let known = self.held_tickets.get(&id).zip(local_grant);
        let adopted =
            known.is_some_and(|(h, (_, term, _))| term.generation() > h.term.generation());
        if adopted {
            self.wake_ticket(id);
            self.held_tickets.remove(&id);
        }
        if let Some(h) = self.held_tickets.get(&id)
            && local_grant.is_none_or(|(_, term, _)| term != h.term)
        {
            self.drop_lost_ticket(id);
        }
        if let Some((t, term, session)) = local_grant {
            let runs_without_lease =
                t.policy.on_loss == LossPolicy::Freeze && t.policy.mode == FailoverMode::Manual;
            let inherited = adopted || term.index().0 < session.0;
            self.wake_ticket(id);
            let held = self.held_tickets.entry(id).or_insert(HeldTicket {
                term,
                stop_budget: t.policy.stop_budget,
                runs_without_lease,
                phase: if inherited { ServicePhase::Inherited } else { ServicePhase::Stopped },
                lease_ends_before_revoke: BTreeMap::new(),
                fixed_revoke_deadline: None,
                release_requested_at: None,
                announced_deadline: None,
                wake_condition: None,
            });
            (held.stop_budget, held.runs_without_lease) =
                (t.policy.stop_budget, runs_without_lease);
            self.tickets_checked_each_tick.insert(id);
        }
        if self.session.is_some() {
            self.prepare_if_successor(id, ticket);
        }
    }

    /// Gives up a ticket that the log no longer shows as ours under the known term.
    fn drop_lost_ticket(&mut self, ticket: TicketId) {
        self.wake_ticket(ticket);
        self.tickets_checked_each_tick.remove(&ticket);
        let Some(held) = self.held_tickets.remove(&ticket) else { return };
        let term = held.term;
        if held.phase != ServicePhase::Stopped {
            let deadline = self.latest_stop_start(held.stop_budget, self.ticket_deadline(&held));
            let reason = StopReason::NoLongerHeld;
            self.queued_commands.push_back(HolderCommand::Stop { ticket, term, reason, deadline });
        }
        self.queued_commands.push_back(HolderCommand::Forget { ticket, term });
    }

    fn prepare_if_successor(&mut self, id: TicketId, ticket: Option<&Ticket>) {
        let is_successor = ticket.is_some_and(|t| {
            matches!(&t.ownership, Ownership::Held { handover: Some(h), .. }
                if h.to.as_ref() == Some(&self.site))
        });
        if !is_successor {
            self.incoming_move_tickets.remove(&id);
        } else if self.incoming_move_tickets.insert(id) {
            self.queued_commands
                .extend(rules::r13_prepare_handover_successor(id, ticket.map(|t| t.last_term)));
        }
    }

    /// Finds this holder's session in the registry. Returns true if it has changed.
    fn sync_session(&mut self, now: HolderTime, registry: &Registry) -> bool {
        let current_session = registry
            .open_sessions()
            .filter(|(_, s)| s.site == self.site && s.incarnation == self.incarnation)
            .map(|(id, _)| id)
            .last();
        if current_session == self.session {
            return false;
        }
        if current_session.is_some() {
            // If this holder replaced its own session, the old deadline stays valid. That is safe
            // because the voters count the new session as promised from its opening, and no longer
            // extend the old one.
            let is_rollover = self.session.is_some() && self.session_to_supersede == self.session;
            self.fix_forced_revoke_deadlines();
            self.carried_over_deadline = if is_rollover { self.lease_deadline } else { None };
            (self.session_opened_at, self.next_renewal_at) = (now, now);
        } else {
            self.carried_over_deadline = None;
            self.has_left |= self.is_leaving;
        }
        self.session_to_supersede = None;
        self.session = current_session;
        self.leases_by_voter.clear();
        self.recompute_lease_deadline();
        self.wake_all_tickets();
        true
    }

    /// Freezes the deadline of each ticket under a forced revoke, so that a `carried_over_deadline`
    /// set afterwards does not extend it.
    pub(super) fn fix_forced_revoke_deadlines(&mut self) {
        let capped = |(id, held): (&TicketId, &HeldTicket)| {
            let frozen =
                !held.lease_ends_before_revoke.is_empty() && held.fixed_revoke_deadline.is_none();
            frozen.then(|| (*id, self.ticket_deadline(held).unwrap_or_default()))
        };
        let caps: Vec<(TicketId, HolderTime)> =
            self.held_tickets.iter().filter_map(capped).collect();
        for (id, cap) in caps {
            if let Some(held) = self.held_tickets.get_mut(&id) {
                held.fixed_revoke_deadline = Some(cap);
            }
        }
    }
}
