//! The alarms that a member raises. Their `Display` text is what the operator reads.

use tierce_remedy::Tierce;

use crate::durable::StoreProgress;
use crate::ids::{LogIndex, MemberName, Term};
use crate::registry::Forgery;

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Alarm {
    /// This member's store was restored from an older copy, or a clone of it has run elsewhere
    /// (R5d).
    #[error(
        "this store is an older copy: it is at {local_counters}, but {reported_by} has seen \
         {observed_counters}; it refuses to take part; move it away and re-admit this member \
         under a new store"
    )]
    StoreRolledBack {
        local_counters: StoreProgress,
        observed_counters: StoreProgress,
        reported_by: MemberName,
    },
    /// A peer has called this store an older copy, without evidence that this member has signed.
    #[error(
        "{reported_by} falsely claims that this store has lost records; the claim has no effect, \
         and that member is compromised or faulty; next: {} (docs/explanation/trust.md)",
        Tierce::SitesRemove(reported_by)
    )]
    FalseAccusation { reported_by: MemberName },
    /// R5e: too few voters have confirmed a store that another machine has used.
    #[error(
        "this store comes from another machine, which may still run; it takes no part until more \
         voters answer; next: start them, or switch that machine off for good, delete the file \
         store.machine beside the store, and restart this member (docs/explanation/trust.md)"
    )]
    StoreOnOtherMachine,
    /// Fewer than a majority of the other voters say that this member was removed.
    #[error(
        "{reported_by} reports that this member was removed; that counts once a majority of the \
         other voters agrees; if they still list it, {reported_by} is compromised or faulty; \
         next: {} at another site",
        Tierce::Sites
    )]
    RemovalReported { reported_by: MemberName },
    /// The cluster does not know this member's store, because the member is new or has lost its
    /// former store (R5a).
    #[error(
        "the cluster exists and does not know this store (reported by {reported_by}); until it is \
         admitted this member takes no part; next: {} at a member in service",
        Tierce::SitesAdmit(&"NAME")
    )]
    NotAdmitted { reported_by: MemberName },
    #[error(
        "{member} came with an older copy of its store (now at {claimed_counters}, earlier at \
         {observed_counters}); refused (R5c)"
    )]
    PeerStoreRolledBack {
        member: MemberName,
        claimed_counters: StoreProgress,
        observed_counters: StoreProgress,
    },
    #[error("this member was removed from the cluster's configuration; it takes no part any more")]
    Removed,
    #[error(
        "this member's certificates were revoked: it was removed, or another site went on \
         alone; it takes no part any more and stops what depends on its tickets; \
         next: docs/how-to/disaster.md"
    )]
    CertificatesRevoked,
    /// Only the settings that must be equal at all sites are compared.
    #[error(
        "{member} has a different configuration file: digest {peer_digest}, here {local_digest}; \
         compare with {}",
        Tierce::ConfigDiff
    )]
    ConfigMismatch { member: MemberName, peer_digest: String, local_digest: String },
    #[error(
        "the wall clock of {member} differs by {skew_ms} ms; failover is not affected, but logs \
         will not line up"
    )]
    WallClockSkew {
        member: MemberName,
        /// Positive if the peer's clock is ahead.
        skew_ms: i64,
    },
    #[error(
        "the clock of {member} differs by {excess_us} us over {interval_ms} ms beyond the bound \
         rho; one of the two machines was paused, or its clock has a wrong rate"
    )]
    VoterClockDrift {
        member: MemberName,
        /// How far the difference exceeds what the allowed clock drift explains. Positive if the
        /// voter's clock is ahead.
        excess_us: i64,
        interval_ms: u64,
    },
    #[error(
        "this node's clock is not to be trusted: it runs slower than those of a majority, beyond \
         the bound rho; the site gives up its tickets until the rate is right again"
    )]
    LocalClockDistrusted,
    #[error("this node's clock has the right rate again, and the site can hold tickets")]
    LocalClockRecovered,
    /// R21: an entry has an operation without the signature that it needs.
    #[error(
        "decision {index} in the ledger forges {forgery}; the forgery had no effect; the leader \
         that wrote it is compromised or faulty; next: find the leader of that time in the \
         log, and remove it: {} (docs/explanation/trust.md)",
        Tierce::SitesRemove(&"NAME")
    )]
    ForgedEntry {
        index: LogIndex,
        /// If the entry has several forged operations, only the first is reported.
        forgery: Forgery,
    },
    /// R21: the ledger's key for this member differs from the one in its store.
    #[error(
        "the ledger has a wrong signing key for this member, so others could sign in its name; \
         it takes no part; next: check the other members (docs/explanation/trust.md), start this \
         one with an \
         empty store, and run {}",
        Tierce::SitesAdmit(&"NAME")
    )]
    WrongSigningKey,
    /// R21: a snapshot lacks a key that this member knows.
    #[error(
        "the leader sent a snapshot that drops or replaces signing keys; this member refused it \
         and takes no part; next: stop that leader (docs/explanation/trust.md), then restart this \
         member"
    )]
    SnapshotDropsKeys,
    #[error("the ledger refused an impossible request: {0}")]
    LedgerViolation(String),
    /// The failover controller has granted tickets without an operator. There is one alarm per
    /// entry and new holder, so that a lost site with thousands of tickets does not cause a flood.
    #[error("{} granted to {to} automatically (term {term})", format_ticket_list(tickets, *more))]
    TicketsMoved {
        /// At most `MAX_TICKETS_PER_ALARM` names.
        tickets: Vec<String>,
        /// The number of moved tickets that are not listed.
        more: usize,
        to: MemberName,
        term: Term,
    },
    /// Somebody has founded a second cluster under the same authority.
    #[error(
        "{member} belongs to another cluster of this tenant, so services may run twice; next: \
         stop the members of the wrong cluster: {} (docs/how-to/disaster.md)",
        Tierce::PkiRevoke(&"DIR", &"NAME")
    )]
    PeerInOtherCluster { member: MemberName },
}

fn format_ticket_list(tickets: &[String], more: usize) -> String {
    let list = tickets.join(", ");
    match (tickets.len(), more) {
        (1, 0) => format!("ticket {list}"),
        (_, 0) => format!("tickets {list}"),
        _ => format!("tickets {list} and {more} more"),
    }
}
