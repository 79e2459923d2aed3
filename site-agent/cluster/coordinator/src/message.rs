//! The messages between nodes. The ring delivers them in the same order to all.

use serde::{Deserialize, Serialize};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Operation, RemainingResource};

use crate::fencing_policy::WithheldFencing;
use crate::lease::RemainingLease;
use crate::node_list::NodeList;
use crate::site_file::SiteFileChange;

/// Do not log this: its `Display` prints only the name of a variant.
pub(crate) type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, !>;
pub(crate) type EncodeError = postcard::SerializerError<!, !>;

/// Every message is broadcast. Those with a `to` field name the node that must act.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Part of a snapshot of the replica. Ignored if it is delivered in a later ring than
    /// `ring_seq`.
    SnapshotChunk {
        ring_seq: u64,
        bytes: Vec<u8>,
        is_last: bool,
        stamp: ReplicaStamp,
    },
    Status(Vec<StatusChange>),
    /// A v2 patchset for the configuration.
    Patch(String),
    /// Sent by the coordinator. All nodes apply `pending_change`, and the node `to` executes the
    /// command.
    Command {
        call: u64,
        to: String,
        command: NodeCommand,
        pending_change: Option<Box<StatusChange>>,
    },
    /// All nodes apply `changes`, and the coordinator completes the call.
    CommandResult {
        call: u64,
        succeeded: bool,
        changes: Vec<StatusChange>,
    },
    /// A recurring operation returned a different result than on its last run.
    MonitorChanged {
        description: String,
        changes: Vec<StatusChange>,
    },
    /// Every node computes its CIB's digest at this point in the message order.
    DigestMark,
    /// The digest of the coordinator's CIB at the last `DigestMark`. Each node compares it with its
    /// own.
    Digest(String),
    /// The replica of `node` differs from the coordinator's. The coordinator responds with a
    /// snapshot taken at this point in the message order.
    SnapshotRequest {
        node: String,
    },
    /// A node is about to leave, with nothing running.
    Leaving {
        node: String,
    },
    /// Makes the other nodes pull at once, so that their leases never lag behind a renewal (I6). It
    /// carries no time, because it may be delayed.
    LeaseExtended,
    /// Queries the remaining time of the leases. Only a node on which a process holds a lease
    /// responds.
    LeasePull {
        node: String,
        pull_id: u64,
    },
    /// Tells the node `to` the time left on the sender's leases. That node counts it from when it
    /// sent the pull `pull_id`.
    LeaseResponse {
        to: String,
        pull_id: u64,
        leases: Vec<RemainingLease>,
    },
    /// Reports the end of a ticket's release. `result` is `Ok` if nothing runs under the ticket any
    /// more, and otherwise lists the resources that could not be stopped.
    ReleaseFinished {
        ticket: String,
        result: Result<(), Vec<RemainingResource>>,
    },
    /// Sets the option `cluster-name`, unless the CIB has it by now.
    SetMissingClusterName(String),
    /// A node's agent wants to become active. `store_id` is used if the journal has no id yet.
    /// `ring_seq` is the quorate ring in which the node sent the claim.
    AgentClaim {
        node: String,
        store_id: [u8; 16],
        ring_seq: u64,
    },
    /// Part of a journal write. `open_count` identifies the activation of the writing agent. The
    /// chunk is ignored if an agent has been activated again since then.
    JournalChunk {
        open_count: u64,
        bytes: Vec<u8>,
        is_last: bool,
    },
    /// The other members of the ticket ledger have confirmed that nothing is missing from this
    /// site's journal.
    JournalComplete {
        open_count: u64,
    },
    /// The active agent has exited, so another one may take over. `open_count` is the journal's
    /// open count at that agent's activation, so a late message cannot end a later activation.
    AgentResigned {
        open_count: u64,
    },
    /// Deletes the journal on all nodes, so the next agent starts with an empty one.
    DiscardJournal,
    /// Carries the site's actual nodes. The coordinator sends it when the CIB lists different
    /// nodes, so that all replicas correct their CIB in the same way.
    ReconcileNodes(NodeList),
    /// Replaces the list of planned fencings that the coordinator withholds.
    WithheldFencings(Vec<WithheldFencing>),
    SiteFile(SiteFileChange),
    /// The sender still executes this fencing, even if it is no longer the coordinator.
    FencingHeartbeat {
        call: u64,
        /// Describes the fencing to nodes that have missed its start.
        history_entry: Box<StatusChange>,
    },
    /// Like `Status`, for changes of tickets and quorum that the sender has decided in the ring
    /// `ring_seq`. Ignored if the sender has lost its replica since then: it was frozen or cut off,
    /// and the other nodes have continued without it.
    StatusInRing {
        ring_seq: u64,
        changes: Vec<StatusChange>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCommand {
    /// Run a resource agent. With an interval, repeat it and report when the result changes.
    Operation(Box<Operation>),
    CancelRecurring {
        /// The resource's id in the operation history.
        rsc: String,
        task: String,
        interval_ms: u64,
    },
    /// Kill the processes of a running operation.
    Interrupt {
        call: u64,
    },
    Leave,
}

/// When partitions merge, the replica with the greater stamp wins. The field order is the
/// comparison order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaStamp {
    /// The last quorate ring in which the replica was changed.
    pub(crate) last_quorate_ring: u64,
    /// The CIB's `admin_epoch` and `epoch`.
    pub(crate) config_version: [u64; 2],
    /// The journal's `records_written` and `open_count`. An outdated node that runs alone opens the
    /// journal and updates its status, but takes no part in the ledger.
    pub(crate) journal_position: (u64, u64),
    /// The CIB's `num_updates`.
    pub(crate) status_version: u64,
    /// A hash over every version that the replica has had. It tells apart replicas that reached the
    /// same version by different paths.
    pub(crate) history_hash: u64,
}

/// The data that a node announces about itself in every ring view.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAnnouncement {
    pub(crate) name: String,
    /// `None` while the node waits for a snapshot.
    pub(crate) stamp: Option<ReplicaStamp>,
    pub(crate) is_coordinator: bool,
    /// True until the node has joined its first ring. Until then its replica is the one loaded from
    /// disk, which may differ from that of every other node.
    pub(crate) is_newly_started: bool,
}
