//! The last decisions on a ticket, as part of the replicated state.
//!
//! The ledger stores no display text. The agent formats each `TicketChange`.

use serde::{Deserialize, Serialize};

use crate::entry::{Note, Proof};
use crate::headroom::Lapse;
use crate::ids::{LogIndex, MemberName, Term};

/// One entry of a ticket's recent history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub index: LogIndex,
    /// The leader's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    pub change: TicketChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketChange {
    Created,
    PolicyChanged,
    Granted {
        site: MemberName,
        term: Term,
        proof: Proof,
    },
    Released {
        site: MemberName,
        term: Term,
    },
    /// The holder's lease ended without a release.
    Lost {
        site: MemberName,
        proof: Proof,
    },
    /// A device or an operator confirmed that the old holder is down.
    ConfirmedDown {
        proof: Proof,
        note: Note,
    },
    /// The holder was asked to release the ticket. `to` is `None` for a revoke.
    HandoverStarted {
        from: MemberName,
        to: Option<MemberName>,
        note: Note,
    },
    HandoverCancelled(Note),
    /// The voters stopped extending the ticket's lease.
    ForcedRevokeStarted(Note),
    /// An operator stopped automatic moves.
    HeldInPlace(Note),
    /// Automatic moves are allowed again.
    Resumed,
    /// The failover controller chose a new holder, but did not grant the ticket because its mode is
    /// `observe` or `confirm`.
    Proposed {
        to: MemberName,
        note: Note,
    },
    /// This site of a pair took the ticket without a majority.
    ForcedGrant(MemberName),
    /// The ticket kept its holder and received a term of a new generation.
    NewTerm(Term),
    /// The services stopped because the lease was renewed too late, and run at `site` again.
    Lapsed {
        site: MemberName,
        lapse: Lapse,
    },
}
