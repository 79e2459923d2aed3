//! The interface of the `Node` state machine: the inputs that its driver feeds in, and the effects
//! that the driver must execute.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::ControllerEvent;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_ring::{Delivery, Guarantee, SubmitRefusal, View, VoteRules};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Operation, OperationResult, RemainingResource};

use crate::compare::Consequence;
use crate::journal::{Journal, JournalHead, JournalWrite};
use crate::message::NodeCommand;
use crate::node_list::NodeList;

/// The `result` of a fencing history entry ends with this text while the fencing is in progress. Do
/// not change the text, because nodes of other releases write it too.
pub const FENCING_PENDING_SUFFIX: &str = "begun, and nobody has told how it ended";

#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    /// Time since a fixed origin. All deadlines use this clock.
    pub monotonic: Duration,
    /// Used for date-based rules and history entries.
    pub wall: Moment,
}

/// The lease under which the site holds a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLease {
    pub ticket: String,
    /// The term under which the ticket was granted to the site. A lease whose term is older than
    /// the one in the CIB is refused.
    pub term: u64,
    /// When the ticket's resources start to stop unless the lease is renewed, on
    /// `ClockReading::monotonic`. An absolute time works because the lease holder runs on the same
    /// machine as this node. Unlike a duration, it stays correct if the request is delayed.
    pub stop_at: Duration,
    /// The time from `stop_at` until the lease expires and another site may start the resources.
    pub stop_window: Duration,
    /// The largest drift of any clock, in parts per million. The other nodes shorten their copy of
    /// the lease to allow for it (rule R16 of the ticket protocol).
    pub max_drift_ppm: u32,
}

/// The node responds to each input that has a `request_id` with an `Effect::Respond` that carries
/// the same id.
#[derive(Debug)]
pub enum Input {
    ViewChanged(View),
    Delivered(Delivery),
    /// The ring has rejected the `Effect::Submit` with this tag.
    SubmitRefused {
        tag: u64,
        reason: SubmitRefusal,
    },
    /// The result of a `NodeCommand::Operation` that ran on this node.
    OperationFinished {
        call: u64,
        result: OperationResult,
    },
    /// The result of a fencing, of a command other than an operation, or of an operation that was
    /// cancelled before it started.
    CommandFinished {
        call: u64,
        succeeded: bool,
    },
    /// A recurring operation on this node returned a different result than on its last run.
    MonitorChanged {
        operation: Box<Operation>,
        result: OperationResult,
    },
    /// Changes the configuration with a v2 patchset.
    Patch {
        request_id: u64,
        patchset: String,
    },
    /// Replaces the whole configuration, unless `Node::predict_consequences` finds a blocking
    /// consequence.
    Push {
        request_id: u64,
        /// The status section is ignored.
        cib: Box<Document>,
        /// Skips the check for blocking consequences.
        force: bool,
    },
    /// Changes the status section, such as tickets or node attributes. The response comes when the
    /// local replica has the changes.
    UpdateStatus {
        request_id: u64,
        changes: Vec<StatusChange>,
    },
    /// The response comes when the request is recorded in the CIB, not when the node is off.
    RequestFencing {
        request_id: u64,
        node: String,
    },
    /// True while the ring lacks quorum only because a tie is being decided. Resources keep running
    /// meanwhile, and nothing starts. Send it before the view that it concerns.
    TiePending(bool),
    /// The driver has fenced this absent node to decide a tie.
    FencedToBreakTie(String),
    /// A local process starts or renews a lease for the site. The response comes when the CIB shows
    /// the ticket as granted.
    HoldTicket {
        request_id: u64,
        lease: HeldLease,
    },
    /// Revokes a ticket. The response comes when nothing runs under it any more.
    ReleaseTicket {
        request_id: u64,
        ticket: String,
        /// The term to release; a newer term is left alone. `None` releases any term.
        term: Option<u64>,
    },
    /// Like [`Input::ReleaseTicket`], but the ticket stays granted and on standby until nothing
    /// runs under it. So no `loss-policy` applies, unless the lease ends meanwhile.
    DrainTicket {
        request_id: u64,
        ticket: String,
        /// The term to release; a newer term is left alone.
        term: u64,
    },
    /// Renews the lease of a ticket that is granted under this term. It never grants a ticket.
    ExtendLease(HeldLease),
    /// Allows a released term to be held again. The active agent sends this to restart a service
    /// that it had stopped on the nodes while the site kept the ticket.
    ReopenTicket {
        request_id: u64,
        ticket: String,
        /// When the agent made the request, on `ClockReading::monotonic`. A request that predates
        /// the ticket's latest release is refused.
        requested_at: Duration,
    },
    /// Reports whether a local agent is connected. `Some` means that one waits to become active,
    /// and carries a random id to use if the journal has no id yet. `None` means that the agent has
    /// exited. A restarted agent is reported with another `Some`.
    AgentPresence(Option<[u8; 16]>),
    /// The active agent writes to its journal; [`Effect::JournalReplicated`] follows.
    WriteJournal {
        write_id: u64,
        write: JournalWrite,
    },
    /// The other members of the ticket ledger have confirmed that nothing is missing from this
    /// site's journal.
    JournalConfirmedComplete,
    /// The response says only that the ring has delivered the change, which may have had no effect.
    ChangeSiteFile {
        request_id: u64,
        change: crate::site_file::SiteFileChange,
    },
    /// Deletes the site's journal, which is obsolete once the site is no longer a voter of the
    /// ledger. Refused while an agent is active.
    DiscardJournal {
        request_id: u64,
    },
    /// The node has reloaded its settings. Carries the site's nodes and vote rules as now
    /// configured.
    NodeListChanged(NodeList, VoteRules),
    /// Announces a clean departure, after all local resources have stopped.
    Leave,
    Tick,
}

/// The driver must execute effects in the order in which they are polled.
#[derive(Debug)]
pub enum Effect {
    /// Broadcast a message through the ring.
    Submit {
        /// The driver returns this tag with the delivery or the refusal.
        tag: u64,
        payload: Bytes,
        guarantee: Guarantee,
    },
    /// Replaces the data that the ring announces for this node in the next view.
    SetNodeAnnouncement(Bytes),
    /// Run a command on this node, and report `Input::OperationFinished` or
    /// `Input::CommandFinished`.
    Execute {
        call: u64,
        command: NodeCommand,
    },
    /// Fence `node`, and report `Input::CommandFinished`.
    Fence {
        call: u64,
        node: String,
        /// `off`, `reboot`, or `on` for unfencing.
        action: String,
        reason: String,
    },
    /// Write the CIB to disk. Emitted when the configuration or the fencing history has changed,
    /// and after a snapshot was installed.
    PersistCib,
    /// The local agent may act for the site from now on, as long as the ring is quorate.
    ActivateAgent(Box<Journal>),
    /// Stop the local agent, for the given reason. The driver reports `Input::AgentPresence` once
    /// the agent has exited.
    StopAgent(String),
    /// Write this change of the journal to disk, with the journal's new head.
    PersistJournal(JournalHead, JournalWrite),
    /// All members have this write. The driver acknowledges it to the agent once it is also on the
    /// local disk.
    JournalReplicated {
        write_id: u64,
        /// The value of `JournalHead::records_written` after this write.
        last_record: u64,
    },
    Respond {
        request_id: u64,
        result: Result<(), ChangeError>,
    },
    /// Only the coordinator emits these events.
    ControllerEvent(ControllerEvent),
    /// Cancel all pending and recurring operations on this node. They are obsolete, because the
    /// node is about to replace its replica with a snapshot from another node.
    CancelOperations,
    /// An operator has confirmed that the deleted resource with this id has stopped on this node.
    ForgetResource(String),
    RoleChanged(Role),
    /// A problem that needs an operator's attention.
    Alarm(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node waits for a snapshot of the CIB.
    Joining,
    /// The node executes the coordinator's commands.
    Member,
    /// The node also runs the scheduler and the controller (Pacemaker's DC).
    Coordinator,
}

impl Role {
    /// Returns the role's name as it appears in logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Member => "member",
            Self::Coordinator => "coordinator",
        }
    }
}

/// The transient attribute of a node that runs nothing, because an earlier coordinator may still
/// switch it off. It only informs the operator.
pub const INHERITED_FENCING_ATTR: &str = "tierce-inherited-fencing";

/// The reason why a change was not made, or was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum ChangeError {
    /// The ring has no quorum. A change that only a minority has could be lost when the partitions
    /// merge.
    NoQuorum,
    /// The request is for `term`, but the ticket has already been granted under a newer term.
    StaleTerm {
        term: u64,
        current_term: u64,
    },
    /// A released term can be held again only after the active agent has reopened it.
    TermReleased {
        term: u64,
    },
    /// The journal cannot be discarded while the agent of `node` is active.
    JournalInUse {
        node: String,
    },
    /// The new configuration would have effects that are probably unintended.
    BlockingConsequences(Vec<Consequence>),
    /// No patch could be computed from the live to the new configuration. The text comes from the
    /// CIB library.
    DiffFailed(String),
    /// The patch is malformed, or was made for another version of the CIB.
    PatchRejected(String),
    /// The ring rejected the message, for this reason.
    NotSubmitted(String),
    /// The request to reopen a term is too old, or predates the ticket's latest release, or the
    /// local agent is no longer active.
    StaleReopen,
    /// The local agent is exiting, and the agent on the named node has taken its role over.
    AgentReplaced(String),
    /// Fencing the named node would leave the site without quorum.
    NeededForQuorum(String),
    /// These resources may still run under the ticket that was to be released.
    StillActive(Vec<RemainingResource>),
    /// The ring broke before this node could confirm that all members have the change, so the
    /// change may or may not take effect.
    OutcomeUnknown,
    PatchTouchesStatus,
    /// This node has not received the site's CIB yet.
    Joining,
    /// The change deletes a resource that may run under a ticket, but has no history on `node`.
    DeletesUnprobedResource {
        resource: String,
        node: String,
    },
}

impl Diagnose for ChangeError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::NoQuorum => {
                Diagnosis::nothing_changed("the site has no quorum: a change could be lost")
            }
            Self::StaleTerm { term, current_term: known } => Diagnosis::nothing_changed(format!(
                "term {term} is outdated: the site already has term {known}"
            )),
            Self::TermReleased { term } => {
                Diagnosis::nothing_changed(format!("term {term} was already released"))
            }
            Self::JournalInUse { node } => Diagnosis::nothing_changed(format!(
                "the agent of {node} is active and uses this journal"
            ))
            .with_remedy(remedy!(
                "if it is an older copy: stop tierce-agent on all nodes, start it, and repeat this"
            )),
            Self::BlockingConsequences(consequences) => {
                Diagnosis::nothing_changed(format_consequences(consequences))
            }
            Self::DiffFailed(reason) => Diagnosis::nothing_changed(reason),
            Self::PatchRejected(reason) | Self::NotSubmitted(reason) => Diagnosis::new(reason),
            Self::StaleReopen => Diagnosis::nothing_changed(
                "the request is outdated, or this node's agent is not active",
            ),
            Self::AgentReplaced(node) => {
                Diagnosis::nothing_changed(format!("the agent on {node} now acts for this site"))
            }
            Self::NeededForQuorum(node) => {
                Diagnosis::nothing_changed(format!("without {node} the site would have no quorum"))
            }
            Self::StillActive(resources) if resources.is_empty() => {
                Diagnosis::new("a stop or the fencing of its node has failed")
            }
            Self::StillActive(resources) => Diagnosis::new(format!(
                "resources are still active: {}",
                format_active_resources(resources)
            )),
            Self::OutcomeUnknown => Diagnosis::new("the site lost quorum during the change")
                .with_effect("the change may or may not take effect")
                .with_remedy(remedy!("check the CIB once all nodes have rejoined")),
            Self::DeletesUnprobedResource { resource, node } => Diagnosis::nothing_changed(format!(
                "{resource} cannot be deleted yet: it may run on {node}, and would not be stopped"
            ))
            .with_remedy(remedy!("repeat this when {node} has probed it, or has been fenced")),
            Self::PatchTouchesStatus => {
                Diagnosis::nothing_changed("a patch must not change the status")
                    .with_remedy(remedy!("see {}", Tierce::TicketsHelp))
            }
            Self::Joining => {
                Diagnosis::nothing_changed("this node is joining and has no copy of the CIB yet")
            }
        }
    }
}

fn format_consequences(consequences: &[Consequence]) -> String {
    consequences.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn format_active_resources(resources: &[RemainingResource]) -> String {
    let describe = |r: &RemainingResource| format!("{} on {}: {}", r.resource, r.node, r.reason);
    resources.iter().map(describe).collect::<Vec<_>>().join(", ")
}
