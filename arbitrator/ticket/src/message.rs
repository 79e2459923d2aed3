//! The messages between members. The wire crate handles their encoding.
//!
//! The sender's name comes from its certificate, never from the message. The receiver checks `from`
//! against that name. It refuses a message from another cluster, or with another member's ID,
//! before it changes any state.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::command::{Command, CommandOutcome};
use crate::configuration::{FoundingConfiguration, Role};
use crate::data::ProgressMark;
use crate::durable::StoreProgress;
use crate::entry::FenceTarget;
use crate::ids::{
    ClusterId, ConfigIndex, CopyName, Incarnation, MemberId, RenewalSeq, RequestId, SessionId,
    StoreId, Term, TicketId,
};
use crate::ledger::{LedgerMessage, Snapshot};
use crate::limits;
use crate::signature::{PublicKey, Signature, SignedProgress, SignedStatement};
use crate::time::{ClockId, VoterTime};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// All zero until the sender has joined a cluster.
    pub cluster: ClusterId,
    /// Zero until the sender has been admitted.
    pub from: MemberId,
    /// The open count and record count of the sender's store at the time of sending (R5b). The open
    /// count lets the receiver recognize a late message from before a restart. All zero if not
    /// reported.
    pub age: StoreProgress,
    /// Covers `age` and the sender's incarnation. The receiver keeps it as evidence (R5d).
    pub age_signature: Signature,
    pub message: Message,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Unreliable delivery, used for renewals and their responses.
    Datagram,
    /// Ordered delivery without duplicates, for as long as the connection lasts.
    Stream,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Sent first on every connection, and again whenever its content changes.
    Hello(Hello),
    /// Sent by the founder to distribute the first entry of a new cluster's ledger.
    Founding(FoundingConfiguration),
    /// Sent by the leader to a new member, with the member's ID and initial state (R5a).
    Admitted {
        assigned_id: MemberId,
        snapshot: Snapshot,
    },
    Ledger(LedgerMessage),
    Renew(RenewRequest),
    RenewResponse(RenewResponse),
    /// Asks for a fence vote (R2). Sent by the leader, and by a site that considers switching
    /// another site off.
    FenceRequest {
        target: FenceTarget,
    },
    /// The voter's timers do not allow a fence vote yet. The vote follows as `Message::Signed`.
    FencePending {
        target: FenceTarget,
        #[serde(deserialize_with = "crate::bounded::duration")]
        remaining: Duration,
    },
    /// A command that a member forwards to the leader.
    Command {
        /// Assigned by the member at which the command was submitted.
        request: RequestId,
        command: Command,
    },
    CommandResult {
        /// Echoed from `Message::Command`.
        request: RequestId,
        outcome: CommandOutcome,
    },
    /// Replaces the sender's previous readiness report.
    Readiness(Readiness),
    /// An admitted member sends its public key until the ledger has recorded it (R21).
    Key(PublicKey),
    /// A fence vote, or a proof of power-off, which also asks for a vote.
    Signed(SignedStatement),
    /// Repeated for as long as the sender's disk is stalled (S3). The ledger cannot carry this
    /// report, because it may be unable to commit.
    DiskStalled,
    /// A site asks a voter to remember the position of one of its copies (D9). Without a mark, it
    /// only asks what the voter remembers of any copy.
    Progress {
        ticket: TicketId,
        copy: CopyName,
        mark: Option<ProgressMark>,
    },
    /// What the voter remembers after a `Progress`.
    RememberedProgress {
        ticket: TicketId,
        copy: CopyName,
        mark: ProgressMark,
    },
}

/// The handshake, which identifies the sender's role, store and configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub role: Role,
    pub store: StoreId,
    /// The public key of the sender's store. The founder copies it into the founding entry (R21).
    pub key: PublicKey,
    /// A store that reappears with a lower count has been rolled back (R5b).
    pub store_open_count: u64,
    pub incarnation: Incarnation,
    /// Covers the settings that must be equal at all sites. Zero for arbitrators.
    pub config_digest: [u8; 16],
    /// The newest configuration that the sender knows to be committed.
    pub config_index: ConfigIndex,
    /// The sender's wall clock in milliseconds since 1970, to warn operators of skew.
    pub wall_ms: u64,
    /// Set if this message responds to the receiver's `Hello`. It names the incarnation that sent
    /// that `Hello`, because a response from before a restart says nothing about the current
    /// incarnation.
    pub reply: Option<(Incarnation, StoreVerdict)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreVerdict {
    /// The store belongs to the cluster, and the responder has seen no newer copy of it.
    Known {
        /// How long the responder's promises to the receiver's sessions still last (R5e).
        #[serde(deserialize_with = "crate::bounded::duration")]
        remaining_promise: Duration,
    },
    /// The responder has seen this store with higher counters, so it was rolled back or cloned
    /// (R5c).
    Outdated { evidence: SignedProgress },
    /// The store does not belong to the cluster, so its member must be admitted first (R5a).
    Unknown,
}

/// One renewal covers all tickets of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRequest {
    pub session: SessionId,
    pub seq: RenewalSeq,
}

/// A voter's promise or refusal (R1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewResponse {
    pub session: SessionId,
    /// Echoed from the request, so that the holder can count the lease from the time of sending
    /// (R12).
    pub seq: RenewalSeq,
    /// The voter's clock when it answered. The holder uses it to detect clock drift.
    pub voter_time: VoterTime,
    pub clock_id: ClockId,
    pub verdict: RenewVerdict,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenewVerdict {
    /// The voter will not fence the session for `promise`, counted from receipt of the renewal
    /// (R1).
    Promised {
        /// The promise time, called T in docs/explanation/protocol.md.
        #[serde(deserialize_with = "crate::bounded::duration")]
        promise: Duration,
        /// Newest configuration in the voter's log.
        config_index: ConfigIndex,
        /// The session's tickets that the promise does not cover, because of a forced revoke.
        #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_FORCED_REVOKES }>")]
        revoking: Vec<(TicketId, Term)>,
    },
    Refused(RenewRefusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenewRefusal {
    /// The voter has not applied the opening of the session. Its log may be behind.
    UnknownSession,
    /// The voter has voted to fence the session (R3).
    Fenced,
    SessionEnded,
    /// The voter's store is not confirmed yet, or a durable write must complete first.
    NotReady,
}

/// A site's report on its ability to take tickets over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// The session that would receive the grants.
    pub session: SessionId,
    /// If set, the site cannot take over any ticket.
    pub not_ready_reason: Option<String>,
    /// Tickets that are not listed are ready.
    #[serde(deserialize_with = "crate::bounded::list::<_, _, { limits::MAX_TICKETS }>")]
    pub tickets: Vec<(TicketId, TicketReadiness)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketReadiness {
    pub blocked_reason: Option<String>,
}
