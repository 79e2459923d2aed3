//! The requests of the node's control socket, and their responses.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_coordinator::{Consequence, Held};
use tierce_hooks::HookView;
use tierce_scheduler::history::Change;

use crate::error::NodeError;
use crate::limits::MAX_FRAME;
use crate::observation::SiteObservation;
use crate::view::{FencingView, MembershipView, NodeRole, Trial};

tierce_rpc::protocol! {
    /// A request to a node.
    pub enum Request: error = NodeError, max_reply_bytes = MAX_FRAME;
    GetCib => String,
    GetChangedCib => Option<String>,
    ObserveTickets => Option<SiteObservation>,
    GetState => State,
    GetMembership => MembershipView,
    GetFencings => Vec<FencingView>,
    GetAlertAgents => Vec<HookView>,
    GetTicketUse => TicketUse,
    CompareCib => Vec<Consequence>,
    PatchCib => (),
    PushCib => (),
    UpdateStatus => (),
    FenceNode => (),
    PowerOnNode => (),
    ConfirmNodeDown => (),
    TestDevices => Vec<Trial>,
    ReportStopped => (),
    HoldTickets => (),
    ExtendLeases => (),
    DrainTicket => (),
    ReleaseTicket => (),
    ReopenTicket => (),
    ReloadSettings => (),
    ForgetJournal => (),
    AttachAgent => (),
}

/// Reads this node's CIB as XML, including the status.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetCib;

/// Like [`GetCib`], but returns `None` if the CIB still has this version (`0.12.3`).
#[derive(Debug, Serialize, Deserialize)]
pub struct GetChangedCib(pub Option<String>);

/// Evaluates this node's CIB for the site's agent.
#[derive(Debug, Serialize, Deserialize)]
pub struct ObserveTickets {
    /// The names of the site's tickets.
    pub tickets: Vec<String>,
    /// The response is `None` if the CIB still has this version (`0.12.3`).
    pub unless_version: Option<String>,
}

/// Reads the node's role and its view of the site.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetState;

/// Reads who is in the ring, who is not, and why.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetMembership;

/// Lists the site's fencings, the newest last.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetFencings;

/// Reads the state of the CIB's alert agents on this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetAlertAgents {
    /// Queue a test event for each of them first.
    pub test: bool,
}

/// Asks whether anything may run under this ticket.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetTicketUse(pub String);

/// Lists the findings against the configuration in this XML. It changes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct CompareCib(pub String);

/// Applies this v2 patchset. The response comes when every member has it.
#[derive(Debug, Serialize, Deserialize)]
pub struct PatchCib(pub String);

/// Replaces the configuration. The response comes when every member has it.
#[derive(Debug, Serialize, Deserialize)]
pub struct PushCib {
    /// The new CIB as XML. Its status is ignored.
    pub cib: String,
    /// Apply it despite any findings.
    pub force: bool,
}

/// Changes the CIB's status. The response comes when this node's copy has the changes.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpdateStatus(pub Vec<Change>);

/// Requests a power cycle of this node. The response does not prove that it is off.
#[derive(Debug, Serialize, Deserialize)]
pub struct FenceNode(pub String);

/// Switches this node on. It must be known to be off.
#[derive(Debug, Serialize, Deserialize)]
pub struct PowerOnNode(pub String);

/// Records an operator's confirmation that a machine is off.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConfirmNodeDown {
    /// The node's name.
    pub node: String,
    /// The operator's name.
    pub by: String,
    /// How the operator knows.
    pub note: String,
    /// Accept it even if a device reports that the machine has power.
    pub ignore_power_state: bool,
}

/// Tests all fence devices without switching anything.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestDevices;

/// Reports that the guard has stopped these resources on this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportStopped(pub Vec<String>);

/// Begins or extends these leases, up to the first refusal. Times are on `CLOCK_BOOTTIME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct HoldTickets(pub Vec<Held>);

/// Extends these leases if their tickets are still granted. Times are on `CLOCK_BOOTTIME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExtendLeases(pub Vec<Held>);

/// Like [`ReleaseTicket`], but the ticket stays on standby until its resources have stopped. The
/// caller sends [`ExtendLeases`] meanwhile, and repeats this request if it times out.
#[derive(Debug, Serialize, Deserialize)]
pub struct DrainTicket {
    /// The ticket's name.
    pub ticket: String,
    /// A newer term than this is left alone.
    pub term: u64,
}

/// Releases a ticket. The response comes when nothing runs under it any more.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReleaseTicket {
    /// The ticket's name.
    pub ticket: String,
    /// A newer term than this is left alone. `None` releases any term.
    pub term: Option<u64>,
}

/// Lets the acting agent hold a ticket again under the term that it has released.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReopenTicket {
    /// The ticket's name.
    pub ticket: String,
    /// The time of the request, on `CLOCK_BOOTTIME`.
    pub requested_at: Duration,
}

/// Makes the node take its nodes and keys from this file.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReloadSettings(pub PathBuf);

/// Discards the journal of the site's agent.
#[derive(Debug, Serialize, Deserialize)]
pub struct ForgetJournal;

/// Turns the connection into the stream between a node and its agent. It has no reply.
#[derive(Debug, Serialize, Deserialize)]
pub struct AttachAgent;

/// The response to [`GetTicketUse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketUse {
    /// The ticket is not granted here, and no release is under way.
    Idle,
    /// Resources may run under the ticket.
    Active,
}

/// The response to [`GetState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Its name.
    pub node: String,
    /// Its part in the site.
    pub role: NodeRole,
    /// Number of the node that coordinates.
    pub coordinator: Option<u32>,
    /// Whether it belongs to a quorate partition.
    pub quorate: bool,
    /// The ring, as corosync's tools write it.
    pub ring: Option<String>,
    /// Names of its members.
    pub members: Vec<String>,
    /// Whether nothing is left to do; known to the coordinator alone.
    pub settled: Option<bool>,
    /// What somebody should look at, the newest last.
    pub alarms: Vec<String>,
    /// The node whose agent acts for the site.
    pub acting: Option<String>,
    /// Nodes that are not switched off, although that was asked for, and why.
    pub spared: Vec<String>,
}
