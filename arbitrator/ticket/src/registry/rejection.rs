//! The reasons why an operation in a committed entry has no effect. All members find the same
//! reason.

use serde::{Deserialize, Serialize};

use crate::data::DataOpError;
use crate::entry::{Proof, RegrantCondition};
use crate::ids::{MemberName, SessionId, Term, TicketId, TicketName};
use crate::limits;

/// The state did not allow the operation. This happens to honest leaders, for example in a race.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SkipReason {
    #[error("{0} is not a site of this cluster")]
    NoSuchSite(MemberName),
    #[error("there is no ticket number {0}")]
    NoSuchTicket(TicketId),
    #[error("a signed statement is not an operation")]
    BareStatement,
    #[error("the audit trail has this record already")]
    AlreadyRecorded,

    #[error("this incarnation has a session already")]
    SessionAlreadyOpen,
    #[error("a ledger entry can open only one session")]
    SecondSessionInEntry,
    #[error("the session still holds tickets")]
    SessionHoldsTickets,
    #[error("session {0} is not open")]
    SessionNotOpen(SessionId),
    #[error("session {0} has not ended")]
    SessionNotEnded(SessionId),
    #[error("the votes are for a different fence target (R8)")]
    VoteTargetMismatch,
    #[error("no majority of fence votes (R8)")]
    TooFewVotes,
    #[error("{0} is no proof of power-off")]
    NotPowerOffProof(Proof),

    #[error("{0} has a holder (R9)")]
    HasHolder(TicketName),
    #[error("{0} waits for proof ({1:?}) that its old holder is down")]
    ProofMissing(TicketName, RegrantCondition),
    #[error("a ledger entry can grant a ticket only once")]
    SecondGrantInEntry,
    #[error("{0} is not held")]
    NotHeld(TicketName),
    #[error("{ticket} is held under term {held}, not {requested}")]
    TermMismatch { ticket: TicketName, held: Term, requested: Term },
    #[error("session {holder} holds {ticket}, not {requested}")]
    SessionMismatch { ticket: TicketName, holder: SessionId, requested: SessionId },
    #[error("{0} already holds the ticket")]
    AlreadyHolder(MemberName),
    #[error("a handover to {} is under way", .0.as_ref().map_or("nobody", MemberName::as_str))]
    HandoverInProgress(Option<MemberName>),
    #[error("no handover is under way")]
    NoHandover,
    #[error("a forced revoke is under way")]
    ForcedRevokeInProgress,
    #[error("no forced revoke is under way")]
    NoForcedRevoke,
    #[error("the ticket is not on hold")]
    NoHold,

    #[error(transparent)]
    Data(#[from] DataOpError),

    #[error("one session has too many forced revokes")]
    TooManyForcedRevokes,
    #[error("the limit of {} tickets has been reached", limits::MAX_TICKETS)]
    TooManyTickets,
    #[error("the limit of {} attributes has been reached", limits::MAX_ATTRIBUTES)]
    TooManyAttributes,
    #[error("too many evacuations have begun at this site")]
    TooManyEvacuations,
    #[error("the limit of {} credentials has been reached", limits::MAX_CREDENTIALS)]
    TooManyCredentials,
    #[error("a credential with the name {0} exists")]
    CredentialExists(crate::ids::CredentialName),
    #[error("the value is too long")]
    ValueTooLong,

    #[error("{0} needs no key")]
    KeyNotNeeded(MemberName),
    #[error("another site has changed the list of keys meanwhile")]
    KeyListOutdated,
    #[error("the signer has replaced its key meanwhile")]
    SignerKeyReplaced,
    #[error("the session or its member is gone")]
    OwnerGone,
    #[error("the signer is not a voting site")]
    SignerNotVoting,
    #[error("the site has opened another session since")]
    OpeningOutdated,
    #[error("the session of the site's earlier store has to expire first")]
    EarlierStoreHasSession,
}

/// The kind of claim that an entry makes without the required signature (R21). An honest leader
/// never writes such an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Forgery {
    #[error("the opening of a session")]
    SessionOpen,
    #[error("the closing of a session")]
    SessionClose,
    #[error("the release of a ticket")]
    Release,
    #[error("a fence vote")]
    Vote,
    #[error("a proof of power-off")]
    PowerOff,
    #[error("a second key for a member")]
    SecondKey,
    #[error("the key of a new member")]
    NewKey,
    #[error("the list of the machines' keys")]
    KeyList,
}
