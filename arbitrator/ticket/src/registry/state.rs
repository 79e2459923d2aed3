//! The registry's sessions, tickets and sites, and the events that applying an entry produces.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Decision, Forgery, SkipReason, TicketChange};
use crate::data::{DataEvent, ReplicationState};
use crate::entry::{
    Entry, FailoverMode, Note, Proof, RegrantCondition, ResolvedAttributeScope, SiteState,
    TicketPolicy,
};
use crate::headroom::Lapse;
use crate::ids::{
    AttributeName, ConfigIndex, Incarnation, LogIndex, MemberName, SessionId, Term, TicketId,
    TicketName,
};
use crate::limits;
use crate::report::{SiteReport, TicketRecord};
use crate::rules;
use crate::trail::ChangeRecord;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub site: MemberName,
    pub incarnation: Incarnation,
    pub state: SessionState,
    /// The grants that the session lost to forced revokes. The site may not know yet, however long
    /// ago that was, so every renewal response lists them while the session is open.
    pub revoked_grants: BTreeSet<(TicketId, Term)>,
}

impl Session {
    /// Also forgets the revoked grants. They were kept only for renewal responses, and no voter
    /// renews an ended session.
    pub(super) fn end(&mut self, state: SessionState) {
        self.state = state;
        self.revoked_grants.clear();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionState {
    /// Only an open session may hold tickets.
    Open,
    /// The site closed the session, or superseded it with a new one.
    Closed,
    Expired(Proof),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    Free {
        reason: FreeReason,
        /// True if the ticket was lost or given up, but not revoked. Automatic modes then look for
        /// a holder.
        needs_holder: bool,
        /// The site that an operator named. It receives the ticket in any mode.
        successor: Option<MemberName>,
    },
    Held {
        session: SessionId,
        site: MemberName,
        /// Fencing token of this grant.
        term: Term,
        /// The evidence that no previous holder still runs the services.
        proof: Proof,
        handover: Option<Handover>,
        /// While set, no voter extends the ticket's lease.
        forced_revoke: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// `None` for a revoke.
    pub to: Option<MemberName>,
    /// The requester and the reason, for operators.
    pub note: Note,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreeReason {
    NeverGranted,
    Released {
        by: MemberName,
    },
    /// The holder's lease ended without a release.
    Lost {
        /// The last holder's session.
        session: SessionId,
        /// The last holder's site.
        site: MemberName,
        /// Best proof so far that the old holder runs nothing.
        proof: Proof,
    },
}

/// Suspends automatic moves of a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Lasts until an operator resumes the ticket.
    Operator(Note),
    /// The ticket has moved automatically, and the policy's minimum time between moves has not
    /// passed.
    OneMoveWindow { move_index: LogIndex },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub id: TicketId,
    pub name: TicketName,
    pub policy: TicketPolicy,
    pub ownership: Ownership,
    /// The newest term ever granted.
    pub last_term: Term,
    pub hold: Option<Hold>,
    /// The takeover that was chosen but not carried out, because the failover mode is `observe` or
    /// `confirm`. The next grant clears it.
    pub proposed_grant: Option<ProposedGrant>,
    pub attributes: BTreeMap<(MemberName, AttributeName), String>,
    /// The records are boxed to save memory, because even a `BTreeMap` with one entry reserves room
    /// for eleven values.
    pub records: BTreeMap<MemberName, Box<TicketRecord>>,
    /// The leader's wall clock at the last change of ownership, for display only.
    pub changed_at_ms: u64,
    /// Oldest first. The oldest decision is dropped when the limit is reached.
    pub history: VecDeque<Decision>,
    /// The replication state. `None` unless data is configured for the ticket.
    pub data: Option<Box<ReplicationState>>,
}

/// A grant that the failover controller has chosen, but leaves to an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedGrant {
    pub to: MemberName,
    pub note: Note,
}

/// A ticket's holder according to the ledger. The lease may have run out since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ActiveGrant<'a> {
    pub session: SessionId,
    pub site: &'a MemberName,
    pub term: Term,
}

impl Ticket {
    pub fn holder(&self) -> Option<ActiveGrant<'_>> {
        match &self.ownership {
            Ownership::Held { session, site, term, .. } => {
                Some(ActiveGrant { session: *session, site, term: *term })
            }
            Ownership::Free { .. } => None,
        }
    }

    /// The proof that the policy still requires for a new grant, if any.
    pub fn unmet_regrant_condition(&self) -> Option<RegrantCondition> {
        let Ownership::Free { reason: FreeReason::Lost { proof, .. }, .. } = &self.ownership else {
            return None;
        };
        Some(self.policy.regrant).filter(|required| !rules::fence_proof_suffices(*required, *proof))
    }

    pub fn needs_holder(&self) -> bool {
        matches!(self.ownership, Ownership::Free { needs_holder: true, .. })
    }

    /// The leader must look for a holder for a ticket that needs one, and must end a hold after an
    /// automatic move when its time is up.
    pub(super) fn needs_check_each_tick(&self) -> bool {
        self.needs_holder() || matches!(self.hold, Some(Hold::OneMoveWindow { .. }))
    }

    pub(super) fn is_in_forced_revoke(&self) -> bool {
        matches!(self.ownership, Ownership::Held { forced_revoke: true, .. })
    }

    /// Returns the subset of `sites` that the policy allows, most preferred first.
    pub fn ranked_sites<'a>(&'a self, sites: &'a [MemberName]) -> Vec<&'a MemberName> {
        if self.policy.preferred_sites.is_empty() {
            sites.iter().collect()
        } else {
            self.policy.preferred_sites.iter().filter(|s| sites.contains(s)).collect()
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Declared by an operator.
    pub state: SiteState,
    /// The operator's reason for `state`.
    pub note: Note,
    /// Attributes that apply to all tickets at this site. Those for one ticket are in
    /// `Ticket::attributes`.
    pub attributes: BTreeMap<AttributeName, String>,
    /// The site's last report on itself.
    pub report: Option<Box<SiteReport>>,
    /// The evacuations that commands at this site are running, by the id of the command.
    pub evacuation_locks: BTreeMap<u64, Note>,
}

impl Ticket {
    pub(super) fn mark_lost(
        &mut self,
        entry: &Entry,
        session: SessionId,
        site: &MemberName,
        proof: Proof,
    ) {
        let reason = FreeReason::Lost { session, site: site.clone(), proof };
        let handover = match &self.ownership {
            Ownership::Held { handover, .. } => handover.as_ref(),
            Ownership::Free { .. } => None,
        };
        let needs_holder = handover.is_none_or(|h| h.to.is_some());
        let successor = handover.and_then(|h| h.to.clone());
        self.ownership = Ownership::Free { reason, needs_holder, successor };
        self.changed_at_ms = entry.wall_ms;
        self.push_history(entry, TicketChange::Lost { site: site.clone(), proof });
    }

    pub(super) fn push_history(&mut self, entry: &Entry, change: TicketChange) {
        if self.history.len() >= limits::MAX_HISTORY_PER_TICKET {
            self.history.pop_front();
        }
        self.history.push_back(Decision { index: entry.index, wall_ms: entry.wall_ms, change });
    }
}

/// An effect of applying an entry. All members derive the same events.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RegistryEvent {
    ConfigurationChanged {
        index: ConfigIndex,
    },
    SessionOpened {
        session: SessionId,
        site: MemberName,
        supersedes: Option<SessionId>,
    },
    SessionClosed {
        session: SessionId,
        site: MemberName,
    },
    SessionExpired {
        session: SessionId,
        site: MemberName,
        proof: Proof,
        lost_tickets: usize,
    },
    Granted {
        ticket: TicketId,
        session: SessionId,
        site: MemberName,
        term: Term,
        proof: Proof,
        automatic: bool,
    },
    Released {
        ticket: TicketId,
        site: MemberName,
        term: Term,
    },
    HandoverStarted {
        ticket: TicketId,
        term: Term,
        from: MemberName,
        to: Option<MemberName>,
    },
    HandoverCancelled {
        ticket: TicketId,
        term: Term,
        note: Note,
    },
    ForcedRevokeStarted {
        ticket: TicketId,
        term: Term,
    },
    TicketLost {
        ticket: TicketId,
        site: MemberName,
        term: Term,
        proof: Proof,
    },
    ProofImproved {
        session: SessionId,
        proof: Proof,
    },
    TicketSet {
        ticket: TicketId,
        is_new: bool,
    },
    TicketRemoved {
        ticket: TicketId,
        name: TicketName,
    },
    HoldChanged {
        ticket: TicketId,
        is_held: bool,
    },
    Proposed {
        ticket: TicketId,
        to: MemberName,
        mode: FailoverMode,
    },
    AttributeSet {
        scope: ResolvedAttributeScope,
        name: AttributeName,
    },
    /// A site has issued or revoked a borrower's credential.
    CredentialsChanged {
        ticket: TicketId,
    },
    RecordUpdated {
        scope: ResolvedAttributeScope,
    },
    /// The services stopped because the lease was renewed too late, and run at `site` again.
    Lapsed {
        ticket: TicketId,
        site: MemberName,
        lapse: Lapse,
    },
    /// An operator has cleared a failed start, so the site may try again.
    StartCleared {
        ticket: TicketId,
        site: MemberName,
    },
    SiteDeclared {
        site: MemberName,
        state: SiteState,
    },
    /// An operation was not valid, and changed nothing.
    #[serde(skip)] // never written to the history
    Skipped {
        op_index: usize,
        reason: SkipReason,
    },
    KeyAdded {
        member: MemberName,
    },
    KeyListChanged,
    KeyReplaced {
        member: MemberName,
    },
    /// An operation lacked a required signature, and changed nothing (R21).
    Forged {
        op_index: usize,
        forgery: Forgery,
    },
    Data {
        ticket: TicketId,
        event: DataEvent,
    },
    /// An operator has removed a member permanently.
    MemberRemoved {
        name: MemberName,
    },
    ChangeRecorded(Box<ChangeRecord>),
}

/// The tickets that the applied entries may have changed. It lets callers update their own state
/// without scanning all tickets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TouchedTickets {
    /// Any ticket may have changed, because a session has changed or the registry was replaced.
    pub affects_all: bool,
    pub tickets: BTreeSet<TicketId>,
}

impl TouchedTickets {
    pub fn all() -> Self {
        Self { affects_all: true, tickets: BTreeSet::new() }
    }

    pub fn from_events(events: &[RegistryEvent]) -> Self {
        let mut touched = Self::default();
        for event in events {
            touched.add_event(event);
        }
        touched
    }

    pub fn add_event(&mut self, event: &RegistryEvent) {
        match event {
            RegistryEvent::SessionOpened { .. }
            | RegistryEvent::SessionClosed { .. }
            | RegistryEvent::SessionExpired { .. }
            | RegistryEvent::ProofImproved { .. } => self.affects_all = true,
            RegistryEvent::Granted { ticket, .. }
            | RegistryEvent::Released { ticket, .. }
            | RegistryEvent::HandoverStarted { ticket, .. }
            | RegistryEvent::HandoverCancelled { ticket, .. }
            | RegistryEvent::ForcedRevokeStarted { ticket, .. }
            | RegistryEvent::TicketLost { ticket, .. }
            | RegistryEvent::TicketSet { ticket, .. }
            | RegistryEvent::TicketRemoved { ticket, .. }
            | RegistryEvent::HoldChanged { ticket, .. }
            | RegistryEvent::Proposed { ticket, .. }
            | RegistryEvent::StartCleared { ticket, .. }
            | RegistryEvent::CredentialsChanged { ticket }
            | RegistryEvent::RecordUpdated { scope: ResolvedAttributeScope::TicketAt(ticket, _) }
            | RegistryEvent::AttributeSet {
                scope: ResolvedAttributeScope::TicketAt(ticket, _),
                ..
            } => {
                self.tickets.insert(*ticket);
            }
            RegistryEvent::ConfigurationChanged { .. }
            | RegistryEvent::RecordUpdated { scope: ResolvedAttributeScope::Site(_) }
            | RegistryEvent::AttributeSet { scope: ResolvedAttributeScope::Site(_), .. }
            | RegistryEvent::Lapsed { .. }
            | RegistryEvent::SiteDeclared { .. }
            | RegistryEvent::MemberRemoved { .. }
            | RegistryEvent::Data { .. }
            | RegistryEvent::KeyAdded { .. }
            | RegistryEvent::ChangeRecorded(_)
            | RegistryEvent::KeyListChanged
            | RegistryEvent::KeyReplaced { .. }
            | RegistryEvent::Forged { .. }
            | RegistryEvent::Skipped { .. } => {}
        }
    }
}
