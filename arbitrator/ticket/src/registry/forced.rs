//! Registry changes that bypass the majority (disaster recovery and forced grants), and the
//! restrictions on ordinary grants that follow from them.

use std::collections::BTreeMap;

use tierce_remedy::Tierce;

use super::{
    ActiveGrant, FreeReason, Ownership, Registry, SessionState, Ticket, TicketChange,
    TouchedTickets,
};
use crate::entry::{Entry, EntryPayload, LossPolicy, Op, Proof};
use crate::generation::GENERATION_GAP;
use crate::ids::{
    ConfigIndex, Incarnation, LogIndex, MemberId, MemberName, RaftTerm, SessionId, Term, TicketId,
    TicketName,
};

/// The reason why an ordinary grant could run a service at two sites. Each message includes the
/// remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverlapRisk {
    #[error(
        "{peer_site} has not rejoined since a forced grant; wait for it, or at {local_site}: {}",
        Tierce::TicketsGrantForce(.ticket, .local_site)
    )]
    NotRejoined { ticket: TicketName, peer_site: MemberName, local_site: MemberName },
    #[error(
        "{0} may still run it (loss policy freeze); grant it to {0} and move it, or \
         if {0} is off: {command}",
        command = Tierce::SitesConfirmOff(.0)
    )]
    Frozen(MemberName),
}

impl Registry {
    /// Begins the next generation, with `local_id` as its only voter and the others as learners.
    /// Returns a no-op entry at the generation's first index, for use in the tickets' histories.
    /// Returns `None` if `local_id` is not a member with a key, or the generations are exhausted.
    fn start_next_generation(
        &mut self,
        local_id: MemberId,
        raft_term: RaftTerm,
        wall_ms: u64,
    ) -> Option<Entry> {
        self.member_key(local_id)?; // a learner without a key could never open a session
        let configuration = &mut self.configuration;
        let generation = configuration.next_generation(local_id, raft_term)?;
        let index = LogIndex(
            self.last_applied.0
                + GENERATION_GAP * u64::from(generation.0 - configuration.generation.0),
        );
        configuration.generation = generation;
        configuration.learners.append(&mut configuration.voters);
        configuration.voters.extend(configuration.learners.remove_entry(&local_id));
        (self.last_applied, self.config_index) = (index, ConfigIndex(index.0));
        Some(Entry {
            index,
            raft_term: generation.first_raft_term(),
            wall_ms,
            payload: EntryPayload::Noop,
        })
    }

    /// Disaster recovery: leaves `local_id` as the only member, ends all sessions and frees all
    /// tickets.
    pub(crate) fn into_single_member(
        mut self,
        local_id: MemberId,
        raft_term: RaftTerm,
        wall_ms: u64,
    ) -> Option<Self> {
        let entry = self.start_next_generation(local_id, raft_term, wall_ms)?;
        self.configuration.learners = BTreeMap::new();
        for s in self.sessions.values_mut() {
            s.end(SessionState::Expired(Proof::Operator));
        }
        for t in self.tickets.values_mut() {
            t.free_with_operator_proof(&entry);
        }
        self.prune_ended_sessions();
        self.update_ticket_indexes(&TouchedTickets::all());
        Some(self)
    }

    /// Grants `ticket` to the local site, whose agent runs as `incarnation`, in a new generation.
    ///
    /// All other tickets keep their holders, but get a term of the new generation too. The other
    /// site may have forced one of them in a lower generation, and that ticket's term must not
    /// decrease when the sites rejoin.
    pub(crate) fn with_forced_grant(
        mut self,
        (local_id, incarnation): (MemberId, Incarnation),
        ticket: TicketId,
        raft_term: RaftTerm,
        wall_ms: u64,
    ) -> Option<Self> {
        let site = self.configuration.member(local_id)?.name.clone();
        let is_first_force = self
            .configuration
            .site_lagging_after_forced_grant()
            .is_none_or(|(other, _)| other == local_id);
        let entry = self.start_next_generation(local_id, raft_term, wall_ms)?;
        // Skip one member id on purpose. The other site is now a learner, and the gap lets
        // `Configuration::site_lagging_after_forced_grant` tell it from a learner that is being
        // admitted, which has the newest id.
        self.configuration.next_member_id.0 += 1;
        let new_term = Term::new(self.configuration.generation, entry.index);
        for t in self.tickets.values_mut() {
            t.last_term = new_term;
            if t.id == ticket {
                t.push_history(&entry, TicketChange::ForcedGrant(site.clone()));
                t.free_with_operator_proof(&entry);
            } else if let Ownership::Held { term, proof, .. } = &mut t.ownership {
                *term = new_term;
                if is_first_force && *proof == Proof::Operator {
                    *proof = Proof::Lapsed; // an earlier confirmation does not cover this partition
                }
                t.push_history(&entry, TicketChange::NewTerm(new_term));
            }
        }
        let apply_op = |registry: &mut Self, op| {
            let (index, payload) = (registry.last_applied.next(), EntryPayload::Batch(vec![op]));
            registry.apply_trusted_entry(&Entry { index, payload, ..entry.clone() });
        };
        let supersedes = self.newest_open_session(&site);
        if supersedes.and_then(|s| self.session(s)).is_none_or(|s| s.incarnation != incarnation) {
            apply_op(&mut self, Op::OpenSession { site: site.clone(), incarnation, supersedes });
        }
        let to = self.newest_open_session(&site)?;
        apply_op(&mut self, Op::Grant { ticket, to, automatic: false });
        if let Ownership::Held { proof, .. } = &mut self.tickets.get_mut(&ticket)?.ownership {
            *proof = Proof::Operator;
        }
        self.update_ticket_indexes(&TouchedTickets::all());
        Some(self)
    }

    /// Returns the tickets that both sites held, if both have forced a grant and the local site
    /// yields to `winner`.
    pub(crate) fn tickets_overruled_by(&self, winner: &Self, local_id: MemberId) -> Vec<TicketId> {
        let (Some((_, other)), Some((loser, local))) = (
            self.configuration.site_lagging_after_forced_grant(),
            winner.configuration.site_lagging_after_forced_grant(),
        ) else {
            return Vec::new();
        };
        let held_by_both = |t: &&Ticket| {
            t.holding_or_releasing_site() == Some(&local.name)
                && winner.ticket(t.id).and_then(Ticket::holding_or_releasing_site)
                    == Some(&other.name)
        };
        let is_loser = loser == local_id && other.name != local.name;
        self.tickets().filter(|t| is_loser && held_by_both(t)).map(|t| t.id).collect()
    }

    /// Returns false if the other site of a pair has not rejoined since a forced grant, unless
    /// `ticket` was granted by force. That site may have forced any other ticket for itself.
    pub(crate) fn may_start_services_of(&self, ticket: TicketId) -> bool {
        let forced =
            |t: &Ticket| matches!(t.ownership, Ownership::Held { proof: Proof::Operator, .. });
        self.configuration.site_lagging_after_forced_grant().is_none()
            || self.ticket(ticket).is_some_and(forced)
    }

    /// Returns true if the session may be expired for missing renewals. Only a pair of sites has
    /// exceptions. A session that holds a ticket with loss policy `freeze` outlives a partition.
    /// And after a forced grant, the absent site keeps its other tickets until it rejoins.
    pub(crate) fn may_expire_session(&self, session: SessionId) -> bool {
        let frozen = |t: &Ticket| t.policy.on_loss == LossPolicy::Freeze;
        let configuration = &self.configuration;
        // If a site was admitted again with an empty store, it cannot supersede its old session.
        // That session must always be allowed to expire.
        let is_orphan = self
            .keyring
            .session_owners
            .get(&session)
            .is_some_and(|id| configuration.member(*id).is_none());
        !configuration.is_two_sites_without_arbitrator()
            || is_orphan
            || (configuration.site_lagging_after_forced_grant().is_none()
                && !self.tickets_held_by(session).any(frozen))
    }

    pub(crate) fn overlap_risk(&self, ticket: &Ticket, to: &MemberName) -> Option<OverlapRisk> {
        if let Some((_, other)) = self.configuration.site_lagging_after_forced_grant() {
            let local = self.configuration.voters.values().next()?.name.clone();
            return Some(OverlapRisk::NotRejoined {
                ticket: ticket.name.clone(),
                peer_site: other.name.clone(),
                local_site: local,
            });
        }
        let Ownership::Free { reason: FreeReason::Lost { site, proof: Proof::Lapsed, .. }, .. } =
            &ticket.ownership
        else {
            return None;
        };
        let frozen = ticket.policy.on_loss == LossPolicy::Freeze;
        (frozen && site != to && self.configuration.member_id(site).is_some())
            .then(|| OverlapRisk::Frozen(site.clone()))
    }
}

impl Ticket {
    /// Returns the site that was overruled after both sites of a pair had held this ticket during a
    /// partition. The mark stays until an operator has checked the data.
    pub fn diverged_site(&self) -> Option<&MemberName> {
        self.records.iter().find_map(|(site, record)| record.diverged.then_some(site))
    }

    fn holding_or_releasing_site(&self) -> Option<&MemberName> {
        match &self.ownership {
            Ownership::Held { site, .. }
            | Ownership::Free { reason: FreeReason::Released { by: site }, .. } => Some(site),
            Ownership::Free { .. } => None,
        }
    }

    /// Records an operator's confirmation that no other site runs the ticket's services.
    fn free_with_operator_proof(&mut self, entry: &Entry) {
        if let Some(ActiveGrant { session, site, .. }) = self.holder() {
            let site = site.clone();
            self.mark_lost(entry, session, &site, Proof::Operator);
        } else if let Ownership::Free { reason: FreeReason::Lost { proof, .. }, .. } =
            &mut self.ownership
        {
            *proof = Proof::Operator;
        }
    }
}
