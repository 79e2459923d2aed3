//! The log view: which tickets the registry shows as this session's (R13), and successions named.

use std::collections::BTreeMap;

use super::{HeldTicket, Holder, Order, Phase, StopReason};
use crate::entry::{LossPolicy, Mode};
use crate::ids::TicketId;
use crate::registry::{Holding, Registry, Ticket, Touched};
use crate::rules;
use crate::time::HolderTime;

impl Holder {
    /// Reads the registry after entries were applied (R13: only this member's own log counts).
    /// `touched` has the tickets that the entries may have changed.
    pub fn registry_changed(&mut self, now: HolderTime, registry: &Registry, touched: &Touched) {
        self.note_final(registry);
        let other_session = self.find_session(now, registry);
        if !touched.all && !other_session {
            for id in &touched.tickets {
                self.look_at(*id, registry);
            }
            return;
        }
        let known: Vec<TicketId> = self.tickets.keys().copied().collect();
        for id in known {
            self.look_at(id, registry);
        }
        for t in registry.tickets() {
            if !self.tickets.contains_key(&t.id) {
                self.look_at(t.id, registry);
            }
        }
        let gone = |id: &TicketId| registry.ticket(*id).is_some();
        self.prepared.retain(gone);
    }

    /// One ticket, as the log view shows it.
    fn look_at(&mut self, id: TicketId, registry: &Registry) {
        let ticket = registry.ticket(id);
        let ours = ticket.and_then(|t| {
            let (session, _, term) = t.holder()?;
            (Some(session) == self.session).then_some((t, term, session))
        });
        if ticket.and_then(Ticket::holder).is_none_or(|(_, site, _)| *site != self.site) {
            self.withheld.remove(&id);
        }
        // A forced grant gives all tickets new terms. What runs here is adopted, not restarted.
        let known = self.tickets.get(&id).zip(ours);
        let adopted =
            known.is_some_and(|(h, (_, term, _))| term.generation() > h.term.generation());
        if adopted {
            self.wake(id);
            self.tickets.remove(&id);
        }
        if let Some(h) = self.tickets.get(&id)
            && ours.is_none_or(|(_, term, _)| term != h.term)
        {
            self.lose(id);
        }
        if let Some((t, term, session)) = ours {
            let freeze = t.policy.loss == LossPolicy::Freeze && t.policy.mode == Mode::Manual;
            let inherited = adopted || term.index().0 < session.0;
            self.wake(id);
            let held = self.tickets.entry(id).or_insert(HeldTicket {
                term,
                stop_budget: t.policy.stop_budget,
                freeze,
                phase: if inherited { Phase::Inherited } else { Phase::Stopped },
                frozen: BTreeMap::new(),
                capped: None,
                release_asked: None,
                told_deadline: None,
                rests: None,
            });
            (held.stop_budget, held.freeze) = (t.policy.stop_budget, freeze);
            self.restless.insert(id);
        }
        if self.session.is_some() {
            self.note_succession(id, ticket);
        }
    }

    /// Gives up a ticket that the log no longer shows as ours under the known term.
    fn lose(&mut self, ticket: TicketId) {
        self.wake(ticket);
        self.restless.remove(&ticket);
        let Some(h) = self.tickets.remove(&ticket) else { return };
        let term = h.term;
        if h.phase != Phase::Stopped {
            let by = self.stop_at(h.stop_budget, self.ticket_deadline(&h));
            let why = StopReason::NotOurs;
            self.orders.push_back(Order::Stop { ticket, term, why, by });
        }
        self.orders.push_back(Order::Forget { ticket, term });
    }

    fn note_succession(&mut self, id: TicketId, ticket: Option<&Ticket>) {
        let named = ticket.is_some_and(|t| {
            matches!(&t.holding, Holding::Held { handover: Some(h), .. }
                if h.to.as_ref() == Some(&self.site))
        });
        if !named {
            self.prepared.remove(&id);
        } else if self.prepared.insert(id) {
            self.orders.extend(rules::r13_successor_orders(id, ticket.map(|t| t.last_term)));
        }
    }

    /// Finds this holder's session in the registry. Returns true if it has changed.
    fn find_session(&mut self, now: HolderTime, registry: &Registry) -> bool {
        let ours = registry
            .open_sessions()
            .filter(|(_, s)| s.site == self.site && s.incarnation == self.incarnation)
            .map(|(id, _)| id)
            .last();
        if ours == self.session {
            return false;
        }
        if ours.is_some() {
            // The old session's deadline stays valid. The voters count the new session as promised
            // from its opening, and none of them extends the old one any more.
            let rolled = self.session.is_some() && self.supersede == self.session;
            self.cap_frozen();
            self.inherited = if rolled { self.deadline } else { None };
            self.next_renewal = now;
        } else {
            self.inherited = None;
            self.left |= self.leaving;
        }
        self.supersede = None;
        self.session = ours;
        self.leases.clear();
        self.reckon();
        self.wake_all();
        true
    }

    /// Fixes the deadlines of tickets under a forced revoke. The deadline that a new session
    /// inherits must not apply to them.
    pub(super) fn cap_frozen(&mut self) {
        let capped = |(id, h): (&TicketId, &HeldTicket)| {
            let frozen = !h.frozen.is_empty() && h.capped.is_none();
            frozen.then(|| (*id, self.ticket_deadline(h).unwrap_or_default()))
        };
        let caps: Vec<(TicketId, HolderTime)> = self.tickets.iter().filter_map(capped).collect();
        for (id, cap) in caps {
            if let Some(h) = self.tickets.get_mut(&id) {
                h.capped = Some(cap);
            }
        }
    }
}
