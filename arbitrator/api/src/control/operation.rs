//! The operations that a client can request over the control socket.

use serde::{Deserialize, Serialize};
use tierce_ticket::data::DataOp;

use super::{
    ChangeRecord, LogAmount, Maintenance, PolicyView, RejoinPolicy, RestartMode, SiteState,
};
use crate::units::Span;

/// An operation that a client requests. The daemon validates all names.
///
/// Sent directly as an RPC call, it returns a `CommandSuccess`. The variants that return
/// something else are `non_exhaustive`, so that other crates must use their typed forms in the
/// module `query`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case", deny_unknown_fields)]
pub enum ControlOp {
    /// With `linear`, the read is linearizable, and is refused without a majority.
    #[non_exhaustive]
    Status {
        linear: bool,
    },
    /// Returns a `TicketView` with all details.
    #[non_exhaustive]
    Ticket {
        name: String,
    },
    /// Creates a ticket or updates its policy. Omitted fields keep their value or default.
    SetTicket {
        name: String,
        policy: PolicyView,
    },
    /// Refused while the ticket has a holder.
    RemoveTicket {
        name: String,
    },
    /// Completes when the resources run at the site, or after `wait_ms`.
    Grant {
        name: String,
        to: String,
        wait_ms: u64,
    },
    /// Completes when the holder has stopped the resources and released the ticket.
    Revoke {
        name: String,
        note: String,
        wait_ms: u64,
    },
    /// Makes the voters let the lease expire. This is for a holder that does not release the
    /// ticket.
    ForcedRevoke {
        name: String,
        note: String,
        wait_ms: u64,
    },
    /// Completes when the resources run at the successor.
    Move {
        name: String,
        to: String,
        note: String,
        wait_ms: u64,
    },
    /// Like `Move`, but proceeds even if the successor reports a fault or the holder would not stop
    /// a resource.
    ForceMove {
        name: String,
        to: String,
        note: String,
        wait_ms: u64,
    },
    CancelMove {
        name: String,
        note: String,
    },
    /// Suspends automatic moves of the ticket until `Resume`.
    Hold {
        name: String,
        note: String,
    },
    /// Allows a takeover that loses up to `amount` of the data. `None` accepts any loss.
    AcceptLoss {
        name: String,
        to: String,
        amount: Option<LogAmount>,
    },
    /// Rewinds or reseeds this site's copy. Completes when the copy follows the primary.
    Rejoin {
        name: String,
        how: RejoinPolicy,
    },
    /// Enters a new `[ticket.data]` into the ledger before the other sites have it.
    ConfigureData {
        name: String,
    },
    /// Completes when the ledger has the new state. The copy's agent then acts on it.
    MaintainCopy {
        name: String,
        copy: String,
        state: Maintenance,
    },
    /// A node's agent polls the `CopyFacts` of all tickets. `unless` lists the `state_hash` values
    /// that the agent already has. The response waits up to a second for one of them to change.
    #[non_exhaustive]
    Copies {
        node: String,
        unless: Vec<u64>,
    },
    /// The agent of a node commits an operation on its copy, and gets that ticket's `CopyFacts`.
    #[non_exhaustive]
    CommitCopy {
        name: String,
        op: Box<DataOp>,
    },
    Resume {
        name: String,
    },
    /// Returns a `PlanView` of a move or grant to `to`, or of a revoke if `to` is `None`. Changes
    /// nothing.
    #[non_exhaustive]
    Plan {
        name: String,
        to: Option<String>,
    },
    /// Returns up to `limit` decisions, newest first. With `name`, only those about that ticket.
    #[non_exhaustive]
    History {
        name: Option<String>,
        limit: u32,
    },
    /// Sets or removes an attribute of a site, or of a ticket at a site.
    SetAttribute {
        site: String,
        ticket: Option<String>,
        name: String,
        value: Option<String>,
    },
    /// Returns a new `Credential` for borrowers of the ticket at this site. `None` chooses a name.
    #[non_exhaustive]
    IssueCredential {
        name: String,
        credential: Option<String>,
    },
    /// The credential's borrowers at this site get no further renewal.
    RevokeCredential {
        name: String,
        credential: String,
    },
    /// Records a passed drill that began at `site`. `at` counts seconds since 1970.
    RecordDrill {
        name: String,
        site: String,
        at: u64,
    },
    /// Records whether the ticket was evacuated from `site`. If so, a later failback returns it
    /// there.
    RecordEvacuated {
        name: String,
        site: String,
        evacuated: bool,
    },
    /// Takes the lock that keeps two evacuations from running at the same time. If `note` is
    /// `None`, releases the lock instead.
    SetEvacuationLock {
        site: String,
        id: u64,
        note: Option<String>,
    },
    DeclareSite {
        site: String,
        state: SiteState,
        note: String,
    },
    /// An operator confirms that a lost site is down.
    ConfirmDown {
        site: String,
        note: String,
    },
    /// Admits a member with a new store (R5a).
    Admit {
        member: String,
    },
    /// Removes a member from the voters of the cluster.
    RemoveMember {
        member: String,
    },
    /// Ends all trust in a former node of this site, and replaces the secrets that it knew.
    RetireNode {
        node: String,
        /// Otherwise the node must have a listed key, so that a typing error replaces no secret.
        was_in_cib: bool,
    },
    /// This site creates a new certificate authority and moves all members to it. If the site of
    /// the old authority is not connected, it is removed.
    NewAuthority,
    /// This site continues alone, because all other members are permanently lost. `unsigned` allows
    /// this even if the site lacks the directory of the certificate authority. It then cannot sign
    /// the order that tells the other members to stop if they return.
    GoAlone {
        unsigned: bool,
    },
    /// Saves a copy of the flight recorder. The response has the path.
    Dump {
        reason: String,
    },
    /// Returns the state of each alert hook. With `test`, first queues a test event for each hook.
    #[non_exhaustive]
    Alerts {
        test: bool,
    },
    /// Probes the links to all members, and their disks, for this long.
    #[non_exhaustive]
    MeasureLinks {
        duration: Span,
    },
    /// Enters a record into the audit trail. Only an agent itself may send this.
    RecordChange {
        record: Box<ChangeRecord>,
    },
    /// Rereads the configuration file.
    Reload,
    /// Restarts this machine's daemon, unless that could stop a service (S6).
    Restart {
        mode: RestartMode,
    },
    /// Shuts the daemon down. With `release`, the daemon first gives up its tickets.
    Stop {
        release: bool,
    },
    #[non_exhaustive]
    TenantList,
    /// The tenant's member directory must already exist in the data directory.
    TenantAdd {
        tenant: String,
    },
    /// The tenant's data is kept unless `purge` is set.
    TenantRemove {
        tenant: String,
        purge: bool,
    },
    /// In a cluster of only two sites, this site takes the ticket without a majority. Completes
    /// when the resources run.
    ForceGrant {
        name: String,
        wait_ms: u64,
    },
    /// This site stops the ticket's resources without a majority; ends when they have stopped.
    LocalRevoke {
        name: String,
        wait_ms: u64,
    },
}
