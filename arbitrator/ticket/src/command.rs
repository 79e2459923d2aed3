//! The commands that operators and agents send to the ledger, and their outcomes.

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

use crate::configuration::Role;
use crate::data::DataOp;
use crate::entry::{Note, Proof, ResolvedAttributeScope, SiteState, TicketPolicy};
use crate::ids::{AttributeName, LogIndex, MemberName, StoreId, Term, TicketId, TicketName};
use crate::limits::{MAX_ADDRESSES_PER_MEMBER, MAX_STATEMENTS_PER_COMMAND};
use crate::report::{SiteUpdate, TicketUpdate};
use crate::signature::SignedStatement;
use crate::timing::Timing;
use crate::trail::ChangeRecord;

/// A request to change or read the registry. At most one ledger entry decides each command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates the ticket, or replaces the policy of an existing one.
    SetTicket {
        name: TicketName,
        policy: TicketPolicy,
    },
    /// Refused while a site holds the ticket.
    RemoveTicket {
        name: TicketName,
    },
    /// Grants a free ticket to a site.
    Grant {
        name: TicketName,
        to: MemberName,
    },
    /// Asks the holder to stop and give the ticket up.
    Revoke {
        name: TicketName,
        note: Note,
    },
    /// Lets the lease of a live holder expire if it does not release the ticket. Needs a majority.
    ForcedRevoke {
        name: TicketName,
        note: Note,
    },
    /// The holder stops the service and releases the ticket, which is then granted to `to`.
    Move {
        name: TicketName,
        to: MemberName,
        note: Note,
    },
    CancelMove {
        name: TicketName,
        note: Note,
    },
    /// Suspends automatic moves until `Resume`.
    Hold {
        name: TicketName,
        note: Note,
    },
    Resume {
        name: TicketName,
    },
    /// A `value` of `None` removes the attribute.
    SetAttribute {
        scope: AttributeScope,
        name: AttributeName,
        value: Option<String>,
    },
    DeclareSite {
        site: MemberName,
        state: SiteState,
        note: Note,
    },
    /// An operator or a fence device confirms that the nodes of the site's ended session are down.
    ConfirmDown {
        site: MemberName,
        proof: Proof,
        note: Note,
    },
    /// Admits a member that lost its store, or a new one (R5a, R11).
    Admit {
        name: MemberName,
        role: Role,
        store: StoreId,
        #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_ADDRESSES_PER_MEMBER>")]
        addresses: Vec<String>,
    },
    /// Removes a voter (R11).
    Remove {
        name: MemberName,
    },
    SetTiming(Timing),
    /// A linearizable read, like Raft's ReadIndex. It is answered once this member's registry
    /// includes everything that was committed when the request was made.
    Read,
    /// Disaster recovery: an operator declares all other members permanently lost, and this site
    /// becomes the only voter. Handled locally and never forwarded.
    RecoverAlone,
    /// Submits statements that a site has signed (R21). If one of them confirms a power-off, `note`
    /// describes the proof.
    Signed {
        #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_STATEMENTS_PER_COMMAND>")]
        statements: Vec<SignedStatement>,
        note: Note,
    },
    /// In a cluster of two sites without an arbitrator, grants the ticket to this site without the
    /// other site's vote. Handled locally and never forwarded to the leader.
    ForceGrant {
        name: TicketName,
    },
    /// Stops the ticket's services at this site now, and revokes the ticket once a majority is
    /// reachable. Handled locally and never forwarded to the leader.
    LocalRevoke {
        name: TicketName,
    },
    /// Changes the ledger's record of the ticket's replicated data, such as a copy's report or
    /// promotion (D1 to D10).
    Data {
        name: TicketName,
        op: Box<DataOp>,
    },
    RecordSite {
        site: MemberName,
        update: Box<SiteUpdate>,
    },
    RecordTicket {
        name: TicketName,
        site: MemberName,
        update: Box<TicketUpdate>,
    },
    /// A move that the holder itself requests. It applies only while the ticket has `term`, and
    /// does not replace another handover. With `force`, it turns the ongoing handover to `to` into
    /// a forced revoke.
    HandOver {
        name: TicketName,
        term: Term,
        to: MemberName,
        force: bool,
        note: Note,
    },
    /// Adds a record to the audit trail. A repetition of a recent record has no effect.
    RecordChange(Box<ChangeRecord>),
}

impl Command {
    pub fn from_ticket_update(name: &TicketName, site: &MemberName, update: TicketUpdate) -> Self {
        Self::RecordTicket { name: name.clone(), site: site.clone(), update: Box::new(update) }
    }
}

/// Like `ResolvedAttributeScope`, but identifies the ticket by name instead of by id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeScope {
    Site(MemberName),
    TicketAt(TicketName, MemberName),
}

impl AttributeScope {
    /// Returns `None` if the scope names an unknown ticket.
    pub(crate) fn resolve(
        &self,
        lookup_ticket: impl Fn(&TicketName) -> Option<TicketId>,
    ) -> Option<ResolvedAttributeScope> {
        match self {
            AttributeScope::Site(s) => Some(ResolvedAttributeScope::Site(s.clone())),
            AttributeScope::TicketAt(t, s) => {
                lookup_ticket(t).map(|t| ResolvedAttributeScope::TicketAt(t, s.clone()))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The command was committed. `term` is set for a grant. A move, revoke or forced revoke has
    /// only begun at this point, and the registry shows when it ends.
    Done {
        /// The entry that decided the command. For a read, the registry is at least this recent.
        index: LogIndex,
        term: Option<Term>,
    },
    /// The command had no effect.
    Refused(Refusal),
    /// The leader was lost or the command timed out, so it may or may not take effect.
    Unknown { reason: String },
}

impl core::fmt::Display for CommandOutcome {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Done { .. } => f.write_str("committed"),
            Self::Refused(refusal) => write!(f, "refused: {refusal}"),
            Self::Unknown { reason } => write!(f, "result unknown: {reason}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}; next: {remedy}")]
pub struct Refusal {
    pub code: RefusalCode,
    pub reason: String,
    pub remedy: Remedy,
}

/// Determines the exit code of the command line tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalCode {
    /// No leader is known, so no majority is reachable.
    NoQuorum,
    /// No such ticket, site or session.
    #[serde(rename = "no-such")]
    NotFound,
    /// The current state of the ticket, site or cluster does not allow the command.
    #[serde(rename = "not-now")]
    WrongState,
    Unsafe,
    /// Malformed or out of bounds.
    Invalid,
    /// The member has reached a capacity limit. A retry may succeed.
    Busy,
}

impl Refusal {
    pub(crate) fn new(
        code: RefusalCode,
        reason: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self { code, reason: reason.into(), remedy: remedy.into() }
    }
}
