//! Ledger entries and the operations in them.
//!
//! A batch is applied atomically. The expiry of a lost site's session and all resulting grants go
//! into one batch (R10), so even 10,000 tickets are taken over in one round of replication.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::configuration::{Configuration, FoundingConfiguration};
use crate::data::DataOp;
use crate::ids::{
    AttributeName, Incarnation, LogIndex, MemberId, MemberName, RaftTerm, SessionId, Term,
    TicketId, TicketName,
};
use crate::limits;
use crate::report::{SiteUpdate, TicketUpdate};
use crate::signature::{KeyListUpdate, MemberKey, SignedStatement};
use crate::trail::ChangeRecord;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's position in the ledger. Index 1 holds the founding configuration.
    pub index: LogIndex,
    /// The Raft term of the leader that appended this entry.
    pub raft_term: RaftTerm,
    /// The leader's wall clock at the append. For display only.
    pub wall_ms: u64,
    pub payload: EntryPayload,
}

impl Entry {
    /// Approximates memory use, in units of one small operation. At least 1.
    pub(crate) fn memory_weight(&self) -> usize {
        match &self.payload {
            EntryPayload::Batch(ops) => ops.iter().map(Op::memory_weight).sum::<usize>().max(1),
            EntryPayload::Noop | EntryPayload::Founding(_) | EntryPayload::Configuration(_) => 1,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EntryPayload {
    /// A new leader's first entry (R7).
    Noop,
    /// A new configuration. It takes effect when it is appended.
    Configuration(Box<Configuration>),
    /// Decisions on sessions and tickets, applied in order within one step.
    Batch(
        #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_BATCH_OPS }>")]
        Vec<Op>,
    ),
    /// The first entry of the ledger. It is written when the cluster is founded, before there is a
    /// leader.
    Founding(Box<FoundingConfiguration>),
}

impl EntryPayload {
    /// The configuration that this entry puts into force, if any.
    pub fn configuration(&self) -> Option<&Configuration> {
        match self {
            Self::Founding(founding) => Some(&founding.configuration),
            Self::Configuration(configuration) => Some(configuration),
            Self::Noop | Self::Batch(_) => None,
        }
    }
}

crate::keywords! {
    /// Must be met before the ticket of a lost holder is granted again.
    #[derive(Default)]
    pub enum RegrantCondition {
        /// The voters' promises to the old holder have run out.
        #[default]
        Lapse = "lapse",
        /// A fence device confirmed the power-off of every node that could run dependents.
        Fenced = "fenced",
        /// An operator confirmed that the old holder is down.
        Operator = "operator",
    }

    /// The degree of automation of a takeover.
    #[derive(Default)]
    pub enum FailoverMode {
        /// Only an operator starts a takeover.
        #[default]
        Manual = "manual",
        /// Only records what `auto` would have done.
        Observe = "observe",
        /// Asks an operator, and does nothing without an answer.
        Confirm = "confirm",
        /// Tierce takes over automatically.
        Auto = "auto",
    }

    /// The action on a site's dependent resources when it loses the ticket.
    #[derive(Default)]
    pub enum LossPolicy {
        #[default]
        Stop = "stop",
        Fence = "fence",
        /// The resources keep running unguarded. Only manual tickets allow this, and status warns
        /// of it.
        Freeze = "freeze",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TicketPolicy {
    pub mode: FailoverMode,
    /// Proof needed before the ticket of a lost holder is granted again.
    pub regrant: RegrantCondition,
    pub on_loss: LossPolicy,
    /// The sites that may hold the ticket, best first. Empty means all sites, ordered by name.
    #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_VOTERS }>")]
    pub preferred_sites: Vec<MemberName>,
    /// For this long after an automatic move, the ticket's new site is preferred to all others.
    /// Zero disables that.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub min_move_interval: Duration,
    /// Attributes that a site must have, with the value, to be granted the ticket.
    #[serde(deserialize_with = "crate::bounded::map::<_, _, _, { limits::MAX_ATTRIBUTES }>")]
    pub required_attributes: BTreeMap<AttributeName, String>,
    /// The time that the ticket's resources have to stop (the stop budget B). It is at most the
    /// cluster's `Timing::stop_budget`.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub stop_budget: Duration,
    /// The holder lends its lease to programs on other machines, which no proof of power-off
    /// covers (L5).
    pub is_lent: bool,
}

crate::keywords! {
    /// The proof that a grant relies on. The audit history records it.
    pub enum Proof {
        /// The ticket has never had a holder.
        New = "new",
        /// The last holder confirmed that its resources had stopped, and released the ticket (R17).
        Released = "released",
        /// A majority's promises had run out (R8).
        Lapsed = "lapsed",
        /// Power-off of every node, confirmed by a device.
        Fenced = "fenced",
        /// Power-off confirmed by an operator.
        Operator = "operator",
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FenceTarget {
    Session(SessionId),
    /// One term of a ticket under a forced revoke. The holder's session stays open.
    Ticket(TicketId, Term),
}

/// A voter's durable commitment never to promise the target again (R2, R3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FenceVote {
    pub voter: MemberId,
    pub target: FenceTarget,
    /// `Lapsed` if the voter's promise ran out. `Fenced` or `Operator` if a proof of power-off let
    /// it vote without waiting for that.
    pub basis: Proof,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ResolvedAttributeScope {
    Site(MemberName),
    TicketAt(TicketId, MemberName),
}

crate::keywords! {
    #[derive(Default)]
    pub enum SiteState {
        #[default]
        Normal = "normal",
        /// Planned outage. The site is granted no tickets.
        Outage = "outage",
        /// An operator guarantees that the site is down. It is granted no tickets.
        Disaster = "disaster",
        /// Deliberately isolated. The site is granted no tickets.
        Disconnect = "disconnect",
    }
}

/// Text for the history, such as why a move is stalled or who asked for it.
pub type Note = String;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// A site's agent begins a session. With `supersedes`, the tickets of that session (which must
    /// be open and of the same site) are handed over within the site, terms unchanged.
    OpenSession {
        site: MemberName,
        incarnation: Incarnation,
        supersedes: Option<SessionId>,
    },
    /// A site voluntarily ends a session that holds no tickets.
    CloseSession {
        session: SessionId,
    },
    /// Ends a session on the evidence of a majority's fence votes (R8).
    Expire {
        session: SessionId,
        #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_VOTERS }>")]
        votes: Vec<FenceVote>,
    },
    /// Grants the ticket to the session `to`. The new term consists of the current generation and
    /// this entry's index (R9).
    Grant {
        ticket: TicketId,
        to: SessionId,
        automatic: bool,
    },
    /// The holder gives the ticket up after confirming that its dependents have stopped (R17).
    Release {
        ticket: TicketId,
        session: SessionId,
        term: Term,
    },
    /// Asks the holder to stop and release. A move names the successor; a revoke names nobody.
    Handover {
        ticket: TicketId,
        term: Term,
        to: Option<MemberName>,
        note: Note,
    },
    /// The holder keeps the ticket, unless it has already requested the release (R17).
    CancelHandover {
        ticket: TicketId,
        term: Term,
        note: Note,
    },
    /// Begins a forced revoke from a live holder. A voter that has applied this no longer extends
    /// the ticket's lease.
    ForcedRevoke {
        ticket: TicketId,
        term: Term,
        note: Note,
    },
    /// Completes a forced revoke on the evidence of a majority's fence votes.
    ExpireTicket {
        ticket: TicketId,
        term: Term,
        #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_VOTERS }>")]
        votes: Vec<FenceVote>,
    },
    /// Proof that every node of an ended session is down, for tickets that wait for one.
    ConfirmDown {
        session: SessionId,
        proof: Proof,
        note: Note,
    },
    /// Creates the ticket, or replaces the policy of an existing one.
    SetTicket {
        name: TicketName,
        policy: TicketPolicy,
    },
    /// Applies only to a ticket without a holder.
    RemoveTicket {
        ticket: TicketId,
    },
    /// No automatic move of this ticket until `Resume`.
    Hold {
        ticket: TicketId,
        note: Note,
    },
    /// Allows automatic moves again, after an operator's hold or after the ticket's
    /// `min_move_interval`.
    Resume {
        ticket: TicketId,
    },
    /// Records what `auto` would have done (mode `observe`), or asks an operator (mode `confirm`).
    ProposeTakeover {
        ticket: TicketId,
        to: MemberName,
        note: Note,
    },
    /// Sets an attribute; `None` removes it.
    SetAttribute {
        scope: ResolvedAttributeScope,
        name: AttributeName,
        value: Option<String>,
    },
    DeclareSite {
        site: MemberName,
        state: SiteState,
        note: Note,
    },
    /// Records the public key of a member that was admitted after the founding.
    AddKey(MemberKey),
    /// Evidence for other operations in the same entry. Has no effect by itself.
    Signed(Box<SignedStatement>),
    /// Changes the record of the ticket's replicated data, such as a copy's report or promotion (D1
    /// to D9).
    Data {
        ticket: TicketId,
        op: Box<DataOp>,
    },
    RecordSite {
        site: MemberName,
        update: Box<SiteUpdate>,
    },
    RecordTicket {
        ticket: TicketId,
        site: MemberName,
        update: Box<TicketUpdate>,
    },
    RecordChange(Box<ChangeRecord>),
    SetKeyList(Box<KeyListUpdate>),
    /// Holds a `Statement::ReplaceKey`, which the registry keeps as evidence for snapshots.
    ReplaceKey(Box<SignedStatement>),
}

impl Op {
    pub fn as_signed(&self) -> Option<&SignedStatement> {
        if let Self::Signed(signed) = self { Some(signed) } else { None }
    }

    fn memory_weight(&self) -> usize {
        match self {
            Self::Signed(signed) | Self::ReplaceKey(signed) => signed.memory_weight(),
            Self::SetKeyList(update) => update.memory_weight(),
            Self::Data { .. } => limits::DATA_OP_WEIGHT,
            Self::RecordSite { update, .. } => update.memory_weight(),
            Self::RecordTicket { update, .. } => update.memory_weight(),
            Self::RecordChange(record) => 8 * (1 + record.changes.len()),
            _ => 1,
        }
    }
}
