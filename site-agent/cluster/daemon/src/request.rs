//! The requests of the node's control socket, and their responses.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_coordinator::{Consequence, HeldLease};
use tierce_hooks::AlertHookView;
use tierce_scheduler::history::StatusChange;

use crate::error::NodeError;
use crate::limits::MAX_AGENT_FRAME_BYTES;
use crate::observation::SiteObservation;
use crate::site_file::{SiteFile, SiteFileChange, SiteFileStatus};
use crate::view::{FenceTestResult, FencingView, MembershipView, NodeRole};

tierce_rpc::protocol! {
    pub enum Request: error = NodeError, max_reply_bytes = MAX_AGENT_FRAME_BYTES;
    GetCib => String,
    GetChangedCib => Option<String>,
    ObserveTickets => Option<SiteObservation>,
    GetState => NodeState,
    GetMembership => MembershipView,
    GetFencings => Vec<FencingView>,
    GetAlertAgents => Vec<AlertHookView>,
    GetTicketUse => TicketUse,
    CompareCib => Vec<Consequence>,
    PatchCib => (),
    PushCib => (),
    UpdateStatus => (),
    FenceNode => (),
    PowerOnNode => (),
    ConfirmNodeDown => (),
    TestDevices => Vec<FenceTestResult>,
    ReportStopped => (),
    HoldTickets => (),
    ExtendLeases => (),
    DrainTicket => (),
    ReleaseTicket => (),
    ReopenTicket => (),
    ReloadSettings => (),
    ReloadRingKeys => (),
    GetSiteFileStatus => Option<SiteFileStatus>,
    GetSiteFile => Option<SiteFile>,
    ChangeSiteFile => (),
    ForgetJournal => (),
    AttachAgent => (),
}

/// Reads this node's CIB as XML, including the status.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetCib;

/// Like [`GetCib`], but returns `None` if the CIB still has the given version, such as `0.12.3`.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetChangedCib(pub Option<String>);

/// Evaluates this node's CIB for the site's agent.
#[derive(Debug, Serialize, Deserialize)]
pub struct ObserveTickets {
    pub tickets: Vec<String>,
    /// The response is `None` if the CIB still has this version, such as `0.12.3`.
    pub unless_version: Option<String>,
}

/// Reads the node's role and its view of the site.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetState;

/// Reads the ring's members and quorum, and the reason why each other node is absent.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetMembership;

/// Lists the site's fencings, the newest last.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetFencings;

/// Reads the state of the CIB's alert agents on this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetAlertAgents {
    /// If true, the node queues a test event for each alert agent before it responds.
    pub send_test_event: bool,
}

/// Asks whether resources may be running under the named ticket at this site.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetTicketUse(pub String);

/// Lists the consequences of replacing the configuration with this XML, without applying it.
#[derive(Debug, Serialize, Deserialize)]
pub struct CompareCib(pub String);

/// Applies a patchset in Pacemaker's version 2 format. The response comes when every node of the
/// ring has the change.
#[derive(Debug, Serialize, Deserialize)]
pub struct PatchCib(pub String);

/// Replaces the CIB's configuration. The response comes when every node of the ring has the new
/// configuration.
#[derive(Debug, Serialize, Deserialize)]
pub struct PushCib {
    /// The new CIB as XML. Its status is ignored.
    pub cib: String,
    /// Apply the configuration despite consequences that would otherwise block it.
    pub force: bool,
}

/// Changes the CIB's status. The response comes when this node's copy has the changes.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpdateStatus(pub Vec<StatusChange>);

/// Requests a power cycle of the named node. The response does not prove that the node is off.
#[derive(Debug, Serialize, Deserialize)]
pub struct FenceNode(pub String);

/// Powers on the named node, which must be known to be off.
#[derive(Debug, Serialize, Deserialize)]
pub struct PowerOnNode(pub String);

/// Records an operator's confirmation that a machine is off.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConfirmNodeDown {
    pub node: String,
    pub operator: String,
    /// The operator's justification, stored as the reason in the fencing history.
    pub note: String,
    /// Accept the confirmation even if a fence device reports that the machine has power.
    pub ignore_power_state: bool,
}

/// Tests all fence devices, without switching any machine on or off.
#[derive(Debug, Serialize, Deserialize)]
pub struct TestDevices;

/// Reports that the guard has stopped these resources on this node.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportStopped(pub Vec<String>);

/// Starts or extends these leases in order, and stops at the first refusal. Times are on
/// `CLOCK_BOOTTIME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct HoldTickets(pub Vec<HeldLease>);

/// Extends these leases if their tickets are still granted. Times are on `CLOCK_BOOTTIME`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExtendLeases(pub Vec<HeldLease>);

/// Like [`ReleaseTicket`], but the ticket stays on standby until its resources have stopped. The
/// caller sends [`ExtendLeases`] meanwhile, and repeats this request if it times out.
#[derive(Debug, Serialize, Deserialize)]
pub struct DrainTicket {
    pub ticket: String,
    /// The request has no effect if the ticket is held under a newer term.
    pub term: u64,
}

/// Releases a ticket. The response comes when nothing runs under it any more.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReleaseTicket {
    pub ticket: String,
    /// The request has no effect if the ticket is held under a newer term. `None` releases any
    /// term.
    pub term: Option<u64>,
}

/// Allows the site's active agent to hold a released ticket again under the same term.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReopenTicket {
    pub ticket: String,
    /// The time of the request, on `CLOCK_BOOTTIME`.
    pub requested_at: Duration,
}

/// Reloads the node list and the site keys from this settings file.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReloadSettings(pub PathBuf);

/// Reads the ring's key files again, and changes no setting.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReloadRingKeys;

/// Asks which version of `agent.toml` the site has, and which nodes run with it. The response is
/// `None` while the node joins a ring.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetSiteFileStatus;

/// Reads the site's `agent.toml`.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetSiteFile;

/// The response comes when the ring has delivered the change, which may have had no effect.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeSiteFile(pub SiteFileChange);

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
pub struct NodeState {
    pub node: String,
    pub role: NodeRole,
    /// The coordinator's node id, if known.
    pub coordinator: Option<u32>,
    pub quorate: bool,
    /// The ring id in corosync's notation. `None` until the first ring has formed.
    pub ring: Option<String>,
    pub members: Vec<String>,
    /// True if the coordinator has no work left. `None` on all other nodes.
    pub settled: Option<bool>,
    /// Recent problems that need an operator's attention, newest last.
    pub alarms: Vec<String>,
    /// The node whose agent acts for the site.
    #[serde(rename = "acting")]
    pub active_agent_node: Option<String>,
    /// The other members of the ledger have accepted the site's journal.
    pub is_journal_confirmed: bool,
    /// One message for each node whose fencing the coordinator withholds, with the reason.
    #[serde(rename = "spared")]
    pub withheld_fencings: Vec<String>,
}
