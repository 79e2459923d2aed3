//! The operations of a batch: their preconditions and their effects.
//!
//! Each returns the event that it caused. If a precondition fails, it returns the reason and
//! changes nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::state::{
    FreeReason, Handover, Hold, Ownership, RegistryEvent, Session, SessionState, Ticket,
};
use super::{ActiveGrant, ProposedGrant, Registry, SkipReason, TicketChange};
use crate::entry::{
    Entry, FenceTarget, FenceVote, Note, Op, Proof, ResolvedAttributeScope, TicketPolicy,
};
use crate::ids::{AttributeName, Incarnation, MemberName, SessionId, Term, TicketId, TicketName};
use crate::{limits, rules};

impl Registry {
    pub(super) fn apply_op(&mut self, entry: &Entry, op: &Op) -> Result<RegistryEvent, SkipReason> {
        match op {
            Op::OpenSession { site, incarnation, supersedes } => {
                self.open_session(entry, site, *incarnation, *supersedes)
            }
            Op::CloseSession { session } => self.close_session(*session),
            Op::Expire { session, votes } => self.expire_session(entry, *session, votes),
            Op::Grant { ticket, to, automatic } => {
                self.grant_ticket(entry, *ticket, *to, *automatic)
            }
            Op::Release { ticket, session, term } => {
                self.release_ticket(entry, *ticket, *session, *term)
            }
            Op::Handover { ticket, term, to, note } => {
                self.start_handover(entry, *ticket, *term, to.as_ref(), note)
            }
            Op::CancelHandover { ticket, term, note } => {
                self.cancel_handover(entry, *ticket, *term, note)
            }
            Op::ForcedRevoke { ticket, term, note } => {
                self.start_forced_revoke(entry, *ticket, *term, note)
            }
            Op::ExpireTicket { ticket, term, votes } => {
                self.expire_ticket(entry, *ticket, *term, votes)
            }
            Op::ConfirmDown { session, proof, note } => {
                self.confirm_session_down(entry, *session, *proof, note)
            }
            Op::SetTicket { name, policy } => self.create_or_update_ticket(entry, name, policy),
            Op::RemoveTicket { ticket } => self.remove_ticket(*ticket),
            Op::Hold { ticket, note } => {
                let t = self.ticket_mut(*ticket)?;
                t.hold = Some(Hold::Operator(note.clone()));
                t.push_history(entry, TicketChange::HeldInPlace(note.clone()));
                Ok(RegistryEvent::HoldChanged { ticket: *ticket, is_held: true })
            }
            Op::Resume { ticket } => {
                let t = self.ticket_mut(*ticket)?;
                t.hold.take().ok_or(SkipReason::NoHold)?;
                t.push_history(entry, TicketChange::Resumed);
                Ok(RegistryEvent::HoldChanged { ticket: *ticket, is_held: false })
            }
            Op::ProposeTakeover { ticket, to, note } => {
                let t = self.ticket_mut(*ticket)?;
                t.proposed_grant = Some(ProposedGrant { to: to.clone(), note: note.clone() });
                t.push_history(
                    entry,
                    TicketChange::Proposed { to: to.clone(), note: note.clone() },
                );
                Ok(RegistryEvent::Proposed { ticket: *ticket, to: to.clone(), mode: t.policy.mode })
            }
            Op::SetAttribute { scope, name, value } => {
                self.set_attribute(scope, name, value.as_ref())
            }
            Op::RecordChange(record) => self.append_to_trail(entry.index, record),
            Op::RecordSite { site, update } => self.update_site_record(site, update),
            Op::RecordTicket { ticket, site, update } => {
                self.update_ticket_record(*ticket, site, update).and_then(|event| {
                    if let RegistryEvent::Lapsed { lapse, .. } = event {
                        let change = TicketChange::Lapsed { site: site.clone(), lapse };
                        self.ticket_mut(*ticket)?.push_history(entry, change);
                    }
                    Ok(event)
                })
            }
            Op::DeclareSite { site, state, note } => {
                if !self.voting_site_names().contains(site) {
                    return Err(SkipReason::NoSuchSite(site.clone()));
                }
                let s = self.sites.entry(site.clone()).or_default();
                s.state = *state;
                s.note.clone_from(note);
                Ok(RegistryEvent::SiteDeclared { site: site.clone(), state: *state })
            }
            Op::AddKey(key) => self.add_key(key),
            Op::SetKeyList(update) => Ok(self.set_key_list(update)),
            Op::ReplaceKey(signed) => self.replace_key(signed),
            Op::Signed(_) => Err(SkipReason::BareStatement),
            Op::Data { ticket, op } => self.apply_data_op(*ticket, op),
        }
    }

    pub(super) fn ticket_mut(&mut self, ticket: TicketId) -> Result<&mut Ticket, SkipReason> {
        self.tickets.get_mut(&ticket).map(Box::as_mut).ok_or(SkipReason::NoSuchTicket(ticket))
    }

    fn open_session(
        &mut self,
        entry: &Entry,
        site: &MemberName,
        incarnation: Incarnation,
        supersedes: Option<SessionId>,
    ) -> Result<RegistryEvent, SkipReason> {
        if !self.voting_site_names().contains(site) {
            return Err(SkipReason::NoSuchSite(site.clone()));
        }
        let same_incarnation = |s: &Session| s.site == *site && s.incarnation == incarnation;
        let open = self.open_sessions().find(|(_, s)| same_incarnation(s)).map(|(id, _)| id);
        if open.is_some() && open != supersedes {
            return Err(SkipReason::SessionAlreadyOpen);
        }
        let id = SessionId(entry.index.0);
        if self.sessions.contains_key(&id) {
            return Err(SkipReason::SecondSessionInEntry);
        }
        let mut superseded = None;
        if let Some(old) = supersedes
            && let Some(s) = self.sessions.get_mut(&old)
            && s.state == SessionState::Open
            && s.site == *site
        {
            s.end(SessionState::Closed);
            superseded = Some(old);
            for t in self.tickets.values_mut() {
                if let Ownership::Held { session, .. } = &mut t.ownership
                    && *session == old
                {
                    *session = id;
                }
            }
        }
        let session = Session {
            site: site.clone(),
            incarnation,
            state: SessionState::Open,
            revoked_grants: BTreeSet::new(),
        };
        self.sessions.insert(id, session);
        self.record_session_owner(id);
        Ok(RegistryEvent::SessionOpened { session: id, site: site.clone(), supersedes: superseded })
    }

    fn close_session(&mut self, session: SessionId) -> Result<RegistryEvent, SkipReason> {
        if self.tickets_held_by(session).next().is_some() {
            return Err(SkipReason::SessionHoldsTickets);
        }
        let s = self.require_open_session_mut(session)?;
        s.end(SessionState::Closed);
        Ok(RegistryEvent::SessionClosed { session, site: s.site.clone() })
    }

    fn require_open_session_mut(&mut self, session: SessionId) -> Result<&mut Session, SkipReason> {
        match self.sessions.get_mut(&session) {
            Some(s) if s.state == SessionState::Open => Ok(s),
            _ => Err(SkipReason::SessionNotOpen(session)),
        }
    }

    /// Requires votes for exactly this target from a majority of the current configuration (R8).
    fn verify_fence_votes(
        &self,
        target: FenceTarget,
        votes: &[FenceVote],
    ) -> Result<Proof, SkipReason> {
        if votes.len() > limits::MAX_VOTERS || votes.iter().any(|v| v.target != target) {
            return Err(SkipReason::VoteTargetMismatch);
        }
        let voters: BTreeSet<_> = votes.iter().map(|v| v.voter).collect();
        if !rules::r8_has_enough_votes(&self.configuration.voter_ids(), voters.iter()) {
            return Err(SkipReason::TooFewVotes);
        }
        let has_device_proof = votes.iter().any(|v| self.proves_power_off(v));
        Ok(if has_device_proof { Proof::Fenced } else { Proof::Lapsed })
    }

    fn expire_session(
        &mut self,
        entry: &Entry,
        session: SessionId,
        votes: &[FenceVote],
    ) -> Result<RegistryEvent, SkipReason> {
        let proof = self.verify_fence_votes(FenceTarget::Session(session), votes)?;
        let s = self.require_open_session_mut(session)?;
        s.end(SessionState::Expired(proof));
        let site = s.site.clone();
        let mut tickets = 0;
        for t in self.tickets.values_mut() {
            if t.holder().is_some_and(|grant| grant.session == session) {
                tickets += 1;
                t.mark_lost(entry, session, &site, proof);
            }
        }
        Ok(RegistryEvent::SessionExpired { session, site, proof, lost_tickets: tickets })
    }

    fn grant_ticket(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        to: SessionId,
        automatic: bool,
    ) -> Result<RegistryEvent, SkipReason> {
        let site = self.require_open_session_mut(to)?.site.clone();
        let term = Term::new(self.configuration.generation, entry.index);
        let t = self.ticket_mut(ticket)?;
        if rules::r9_refuses_grant(t.holder().is_some()) {
            return Err(SkipReason::HasHolder(t.name.clone()));
        }
        if let Some(missing) = t.unmet_regrant_condition() {
            return Err(SkipReason::ProofMissing(t.name.clone(), missing));
        }
        if term <= t.last_term {
            return Err(SkipReason::SecondGrantInEntry);
        }
        let (proof, moved) = match &t.ownership {
            Ownership::Free { reason: FreeReason::Released { by }, .. } => {
                (Proof::Released, *by != site)
            }
            Ownership::Free { reason: FreeReason::Lost { proof, site: from, .. }, .. } => {
                (*proof, *from != site)
            }
            _ => (Proof::New, false),
        };
        if automatic && moved && !t.policy.min_move_interval.is_zero() {
            t.hold = Some(Hold::OneMoveWindow { move_index: entry.index });
        }
        t.last_term = term;
        t.proposed_grant = None;
        t.ownership = Ownership::Held {
            session: to,
            site: site.clone(),
            term,
            proof,
            handover: None,
            forced_revoke: false,
        };
        t.changed_at_ms = entry.wall_ms;
        t.push_history(entry, TicketChange::Granted { site: site.clone(), term, proof });
        Ok(RegistryEvent::Granted { ticket, session: to, site, term, proof, automatic })
    }

    /// Fails unless the ticket is held under exactly this term.
    fn held_ticket_mut(&mut self, ticket: TicketId, term: Term) -> Result<&mut Ticket, SkipReason> {
        let t = self.ticket_mut(ticket)?;
        match t.holder() {
            Some(ActiveGrant { term: held_term, .. }) if held_term == term => Ok(t),
            Some(ActiveGrant { term: held_term, .. }) => Err(SkipReason::TermMismatch {
                ticket: t.name.clone(),
                held: held_term,
                requested: term,
            }),
            None => Err(SkipReason::NotHeld(t.name.clone())),
        }
    }

    fn release_ticket(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        session: SessionId,
        term: Term,
    ) -> Result<RegistryEvent, SkipReason> {
        let t = self.held_ticket_mut(ticket, term)?;
        let Ownership::Held { session: holder, site, handover, .. } = &t.ownership else {
            return Err(SkipReason::NotHeld(t.name.clone()));
        };
        if *holder != session {
            let (ticket, holder) = (t.name.clone(), *holder);
            return Err(SkipReason::SessionMismatch { ticket, holder, requested: session });
        }
        let by = site.clone();
        let needs_holder = handover.as_ref().is_none_or(|h| h.to.is_some());
        let successor = handover.as_ref().and_then(|h| h.to.clone());
        t.ownership = Ownership::Free {
            reason: FreeReason::Released { by: by.clone() },
            needs_holder,
            successor,
        };
        t.changed_at_ms = entry.wall_ms;
        t.push_history(entry, TicketChange::Released { site: by.clone(), term });
        Ok(RegistryEvent::Released { ticket, site: by, term })
    }

    fn start_handover(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        term: Term,
        to: Option<&MemberName>,
        note: &Note,
    ) -> Result<RegistryEvent, SkipReason> {
        let t = self.held_ticket_mut(ticket, term)?;
        let Ownership::Held { site, handover, .. } = &mut t.ownership else {
            return Err(SkipReason::NotHeld(t.name.clone()));
        };
        if Some(&*site) == to {
            return Err(SkipReason::AlreadyHolder(site.clone()));
        }
        if let Some(h) = handover {
            return Err(SkipReason::HandoverInProgress(h.to.clone()));
        }
        *handover = Some(Handover { to: to.cloned(), note: note.clone() });
        let from = site.clone();
        let change = TicketChange::HandoverStarted {
            from: from.clone(),
            to: to.cloned(),
            note: note.clone(),
        };
        t.push_history(entry, change);
        Ok(RegistryEvent::HandoverStarted { ticket, term, from, to: to.cloned() })
    }

    fn cancel_handover(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        term: Term,
        note: &Note,
    ) -> Result<RegistryEvent, SkipReason> {
        let t = self.held_ticket_mut(ticket, term)?;
        let Ownership::Held { handover, forced_revoke: false, .. } = &mut t.ownership else {
            return Err(SkipReason::ForcedRevokeInProgress);
        };
        handover.take().ok_or(SkipReason::NoHandover)?;
        t.push_history(entry, TicketChange::HandoverCancelled(note.clone()));
        Ok(RegistryEvent::HandoverCancelled { ticket, term, note: note.clone() })
    }

    fn start_forced_revoke(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        term: Term,
        note: &Note,
    ) -> Result<RegistryEvent, SkipReason> {
        let session = self.held_ticket_mut(ticket, term)?.holder().map(|grant| grant.session);
        if session.is_some_and(|s| self.unrenewable_grants(s).len() >= limits::MAX_FORCED_REVOKES) {
            return Err(SkipReason::TooManyForcedRevokes);
        }
        let t = self.held_ticket_mut(ticket, term)?;
        let Ownership::Held { forced_revoke, handover, .. } = &mut t.ownership else {
            return Err(SkipReason::NotHeld(t.name.clone()));
        };
        if *forced_revoke {
            return Err(SkipReason::ForcedRevokeInProgress);
        }
        *forced_revoke = true;
        if handover.is_none() {
            *handover = Some(Handover { to: None, note: note.clone() });
        }
        t.push_history(entry, TicketChange::ForcedRevokeStarted(note.clone()));
        Ok(RegistryEvent::ForcedRevokeStarted { ticket, term })
    }

    fn expire_ticket(
        &mut self,
        entry: &Entry,
        ticket: TicketId,
        term: Term,
        votes: &[FenceVote],
    ) -> Result<RegistryEvent, SkipReason> {
        let proof = self.verify_fence_votes(FenceTarget::Ticket(ticket, term), votes)?;
        let t = self.held_ticket_mut(ticket, term)?;
        let Ownership::Held { session, site, forced_revoke: true, .. } = &t.ownership else {
            return Err(SkipReason::NoForcedRevoke);
        };
        let (session, site) = (*session, site.clone());
        t.mark_lost(entry, session, &site, proof);
        if let Ok(s) = self.require_open_session_mut(session) {
            rules::r3_remember_revoked_grant(&mut s.revoked_grants, (ticket, term));
        }
        Ok(RegistryEvent::TicketLost { ticket, site, term, proof })
    }

    fn confirm_session_down(
        &mut self,
        entry: &Entry,
        session: SessionId,
        new_proof: Proof,
        note: &Note,
    ) -> Result<RegistryEvent, SkipReason> {
        if !matches!(new_proof, Proof::Fenced | Proof::Operator) {
            return Err(SkipReason::NotPowerOffProof(new_proof));
        }
        match self.sessions.get_mut(&session).map(|s| &mut s.state) {
            Some(SessionState::Expired(p)) => *p = new_proof,
            // A closed session may have lost a ticket by forced revoke while it was open. That
            // ticket can still be waiting for the proof.
            Some(SessionState::Closed) => {}
            _ => return Err(SkipReason::SessionNotEnded(session)),
        }
        for t in self.tickets.values_mut() {
            if let Ownership::Free { reason: FreeReason::Lost { session: s, proof, .. }, .. } =
                &mut t.ownership
                && *s == session
            {
                *proof = new_proof;
                t.push_history(
                    entry,
                    TicketChange::ConfirmedDown { proof: new_proof, note: note.clone() },
                );
            }
        }
        Ok(RegistryEvent::ProofImproved { session, proof: new_proof })
    }

    fn create_or_update_ticket(
        &mut self,
        entry: &Entry,
        name: &TicketName,
        policy: &TicketPolicy,
    ) -> Result<RegistryEvent, SkipReason> {
        if let Some(id) = self.ticket_ids_by_name.get(name).copied() {
            let t = self.ticket_mut(id)?;
            // A grant can overtake the command, which was checked while the ticket was free (L5).
            if t.policy.is_lent && !policy.is_lent && t.holder().is_some() {
                return Err(SkipReason::HasHolder(name.clone()));
            }
            t.policy = policy.clone();
            t.push_history(entry, TicketChange::PolicyChanged);
            return Ok(RegistryEvent::TicketSet { ticket: id, is_new: false });
        }
        if self.tickets.len() >= limits::MAX_TICKETS {
            return Err(SkipReason::TooManyTickets);
        }
        let id = self.next_ticket_id;
        self.next_ticket_id = TicketId(id.0 + 1);
        let mut t = Ticket {
            id,
            name: name.clone(),
            policy: policy.clone(),
            ownership: Ownership::Free {
                reason: FreeReason::NeverGranted,
                needs_holder: false,
                successor: None,
            },
            last_term: Term(0),
            hold: None,
            proposed_grant: None,
            attributes: BTreeMap::new(),
            records: BTreeMap::new(),
            changed_at_ms: entry.wall_ms,
            history: VecDeque::new(),
            data: None,
        };
        t.push_history(entry, TicketChange::Created);
        self.tickets.insert(id, Box::new(t));
        self.ticket_ids_by_name.insert(name.clone(), id);
        Ok(RegistryEvent::TicketSet { ticket: id, is_new: true })
    }

    fn remove_ticket(&mut self, ticket: TicketId) -> Result<RegistryEvent, SkipReason> {
        let t = self.ticket_mut(ticket)?;
        if t.holder().is_some() {
            return Err(SkipReason::HasHolder(t.name.clone()));
        }
        if let Some(missing) = t.unmet_regrant_condition() {
            return Err(SkipReason::ProofMissing(t.name.clone(), missing));
        }
        let name = t.name.clone();
        self.tickets.remove(&ticket);
        self.ticket_ids_by_name.remove(&name);
        Ok(RegistryEvent::TicketRemoved { ticket, name })
    }

    fn set_attribute(
        &mut self,
        scope: &ResolvedAttributeScope,
        name: &AttributeName,
        value: Option<&String>,
    ) -> Result<RegistryEvent, SkipReason> {
        if value.is_some_and(|v| v.len() > limits::MAX_ATTRIBUTE_VALUE_BYTES) {
            return Err(SkipReason::ValueTooLong);
        }
        let sites = self.voting_site_names();

        match scope {
            ResolvedAttributeScope::Site(site) => {
                if !sites.contains(site) {
                    return Err(SkipReason::NoSuchSite(site.clone()));
                }
                let attributes = &mut self.sites.entry(site.clone()).or_default().attributes;
                update_attribute_map(attributes, name.clone(), value)
                    .ok_or(SkipReason::TooManyAttributes)?;
            }
            ResolvedAttributeScope::TicketAt(ticket, site) => {
                if !sites.contains(site) {
                    return Err(SkipReason::NoSuchSite(site.clone()));
                }
                let attributes = &mut self.ticket_mut(*ticket)?.attributes;
                update_attribute_map(attributes, (site.clone(), name.clone()), value)
                    .ok_or(SkipReason::TooManyAttributes)?;
            }
        }
        Ok(RegistryEvent::AttributeSet { scope: scope.clone(), name: name.clone() })
    }
}

/// A `value` of `None` removes the key. Returns `None` if the map has no room for a new key.
fn update_attribute_map<K: Ord>(
    map: &mut BTreeMap<K, String>,
    key: K,
    value: Option<&String>,
) -> Option<()> {
    match value {
        None => {
            map.remove(&key);
        }
        Some(v) => {
            if !map.contains_key(&key) && map.len() >= limits::MAX_ATTRIBUTES {
                return None;
            }
            map.insert(key, v.clone());
        }
    }
    Some(())
}
