//! The commands that operators and agents send to the ledger, and their outcomes.

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

use crate::configuration::Role;
use crate::data::DataOp;
use crate::entry::{Note, Policy, Proof, Scope, SiteState};
use crate::ids::{AttributeName, LogIndex, MemberName, StoreId, Term, TicketId, TicketName};
use crate::limits::{MAX_ADDRESSES, MAX_STATEMENTS};
use crate::report::{SiteUpdate, TicketUpdate};
use crate::signature::Signed;
use crate::timing::Timing;

/// A command. Each is decided by one ledger entry at most.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // fields repeat those of the operations
pub enum Command {
    /// Makes a ticket or changes its policy.
    SetTicket { name: TicketName, policy: Policy },
    /// Removes a free ticket.
    RemoveTicket { name: TicketName },
    /// Grants a free ticket to a site.
    Grant { name: TicketName, to: MemberName },
    /// Asks the holder to stop and give the ticket up.
    Revoke { name: TicketName, note: Note },
    /// Takes the ticket from a holder that lives but does not give it up. This needs a majority.
    ForcedRevoke { name: TicketName, note: Note },
    /// Hands the ticket over to another site.
    Move { name: TicketName, to: MemberName, note: Note },
    /// Calls a handover off.
    CancelMove { name: TicketName, note: Note },
    /// No automatic move until `Resume`.
    Hold { name: TicketName, note: Note },
    /// Ends a hold.
    Resume { name: TicketName },
    /// Sets or removes an attribute.
    SetAttribute { scope: AttributeScope, name: AttributeName, value: Option<String> },
    /// Declares what a site is.
    DeclareSite { site: MemberName, state: SiteState, note: Note },
    /// An operator or a device confirms that the nodes of an ended session are down.
    ConfirmDown { site: MemberName, proof: Proof, note: Note },
    /// Admits a member that lost its store, or a new one (R5a, R11).
    Admit {
        name: MemberName,
        role: Role,
        store: StoreId,
        #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_ADDRESSES>")]
        addresses: Vec<String>,
    },
    /// Removes a voter (R11).
    Remove { name: MemberName },
    /// Changes the lease times.
    SetTiming(Timing),
    /// A read (ReadIndex). It is answered when this member's registry has caught up with the ledger
    /// as of the request.
    Read,
    /// This site goes on alone: an operator says that all other members are gone for good.
    /// Never sent.
    GoAlone,
    /// What a site asks for with its signature (R21). The note belongs to a proof of power-off.
    Signed {
        #[serde(deserialize_with = "crate::bounded::list::<_, _, MAX_STATEMENTS>")]
        statements: Vec<Signed>,
        note: Note,
    },
    /// This site of a pair takes a ticket without the other one. Never sent.
    ForceGrant { name: TicketName },
    /// This site stops a ticket's services now, and revokes it when it can. Never sent.
    LocalRevoke { name: TicketName },
    /// A decision on the ticket's data (D1 to D8).
    Data { name: TicketName, op: Box<DataOp> },
    /// Changes the record of a site.
    RecordSite { site: MemberName, update: Box<SiteUpdate> },
    /// Changes the record of a ticket at a site.
    RecordTicket { name: TicketName, site: MemberName, update: Box<TicketUpdate> },
    /// A holder's own move, which applies only to `term` and overrides no other handover. With
    /// `force`, it is the forced revoke of the handover to `to` that is under way.
    HandOver { name: TicketName, term: Term, to: MemberName, force: bool, note: Note },
}

impl Command {
    /// Returns a [`Command::RecordTicket`].
    pub fn record_ticket(name: &TicketName, site: &MemberName, update: TicketUpdate) -> Self {
        Self::RecordTicket { name: name.clone(), site: site.clone(), update: Box::new(update) }
    }
}

/// Scope of an attribute, by names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeScope {
    /// A site as a whole.
    Site(MemberName),
    /// A ticket at a site.
    TicketAt(TicketName, MemberName),
}

impl AttributeScope {
    /// With the ticket's number, once it is known.
    pub(crate) fn resolve(&self, id: impl Fn(&TicketName) -> Option<TicketId>) -> Option<Scope> {
        match self {
            AttributeScope::Site(s) => Some(Scope::Site(s.clone())),
            AttributeScope::TicketAt(t, s) => id(t).map(|t| Scope::TicketAt(t, s.clone())),
        }
    }
}

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Decided at this index. A grant also returns its term. A move, revoke or forced revoke has
    /// only begun; the registry shows when it ends.
    Done {
        /// Ledger index of the decision (for reads: as new as this).
        index: LogIndex,
        /// Term of a grant.
        term: Option<Term>,
    },
    /// Not done, and nothing has changed.
    Refused(Refusal),
    /// It may or may not be decided: the leader was lost, or the wait ended.
    Unknown {
        /// Why.
        why: String,
    },
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{what}; next: {next}")]
pub struct Refusal {
    /// Which kind.
    pub code: RefusalCode,
    /// What stands against it.
    pub what: String,
    /// What to do.
    pub next: Remedy,
}

/// Kinds of refusals; exit codes follow from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalCode {
    /// No leader, so no majority.
    NoQuorum,
    /// No such ticket, site or session.
    NoSuch,
    /// Not in this state.
    NotNow,
    /// Would be unsafe.
    Unsafe,
    /// Malformed or out of bounds.
    Invalid,
    /// A bound of the member is reached; later it may work.
    Busy,
}

impl Refusal {
    pub(crate) fn new(code: RefusalCode, what: impl Into<String>, next: impl Into<Remedy>) -> Self {
        Self { code, what: what.into(), next: next.into() }
    }
}
