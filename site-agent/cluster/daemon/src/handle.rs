//! The handle of a running node, and the commands that it sends to the node's task.

use std::io;
use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Consequence, HeldLease};
use tierce_fencing::NodeOffConfirmation;
use tierce_rpc::Connection;
use tierce_scheduler::history::StatusChange;
use tokio::sync::{mpsc, oneshot};

use crate::agent::{AgentToNode, NodeToAgent, read_frame, write_frame};
use crate::error::{NodeError, NodeRuntimeError};
use crate::limits::MAX_PENDING_JOURNAL_WRITES;
use crate::request::{NodeState, TicketUse};
use crate::settings::NodeSettings;
use crate::site_file::{SiteFile, SiteFileChange, SiteFileStatus};
use crate::view::{FenceTestResult, FencingCounts, FencingView, MembershipView};

/// The channel on which the node's task reports whether a requested change succeeded.
pub(crate) type AckSender = oneshot::Sender<Result<(), NodeError>>;

#[derive(Debug)]
pub enum NodeCommand {
    /// Responds with this node's copy of the CIB as XML, including the status section.
    GetCib(oneshot::Sender<String>),
    /// Responds with `None` if the CIB still has the given version.
    GetCibIfChanged(Option<String>, oneshot::Sender<Option<Document>>),
    GetState(oneshot::Sender<NodeState>),
    /// The response also lists the absent nodes, with reasons.
    GetMembership(oneshot::Sender<MembershipView>),
    GetMetricsData(oneshot::Sender<(Document, FencingCounts, tierce_reconciler::RepairCounts)>),
    /// Applies a v2 patchset. Acknowledged once every member has it.
    PatchCib(String, AckSender),
    /// Lists the consequences of this configuration without applying it.
    CompareCib(Box<Document>, oneshot::Sender<Vec<Consequence>>),
    /// Replaces the configuration. The `bool` says whether to force the change. Acknowledged once
    /// every member has the new configuration.
    PushCib(Box<Document>, bool, AckSender),
    /// Changes tickets or attributes in the status section. Acknowledged once the CIB has them.
    UpdateStatus(Vec<StatusChange>, AckSender),
    /// Requests the fencing of the named node. Acknowledged once the site has accepted the request,
    /// which does not mean that the node is off yet.
    FenceNode(String, AckSender),
    /// Acknowledged once a device has powered the node on.
    PowerOnNode(String, AckSender),
    /// Checks that the fence devices respond and can report each node's power state. No machine is
    /// switched on or off.
    TestFenceDevices(oneshot::Sender<Vec<FenceTestResult>>),
    /// Tells the node that the guard's stop command has stopped the resources with these ids.
    ReportStopped(Vec<String>),
    /// Passes a ticket's lease from the agent to the site's nodes, so that they may run the
    /// ticket's resources. Acknowledged once the site has the lease.
    HoldTicket(HeldLease, AckSender),
    /// Queries whether resources may run under the ticket, or are still running.
    GetTicketUse(String, oneshot::Sender<TicketUse>),
    /// Releases the named ticket, unless it is held under a newer term than the given one.
    /// Acknowledged once no resource runs under the ticket.
    ReleaseTicket(String, Option<u64>, AckSender),
    /// Like `ReleaseTicket`, but the ticket stays granted and on standby until its resources have
    /// stopped, so that its lease can be extended meanwhile.
    DrainTicket(String, u64, AckSender),
    /// Renews the leases of tickets that are still granted.
    ExtendLeases(Vec<HeldLease>),
    /// Lets the agent hold the named ticket again under a term that it has released. The `Duration`
    /// is the time of the agent's request, on `CLOCK_BOOTTIME`.
    ReopenTicket(String, Duration, AckSender),
    /// The site agent on this node has connected. Carries the channel for messages to that agent.
    /// The response is an id for the connection.
    AgentConnected(mpsc::Sender<NodeToAgent>, oneshot::Sender<u64>),
    /// The number is the connection id that `AgentConnected` returned.
    AgentMessage(u64, AgentToNode),
    AgentDisconnected(u64),
    /// Responds with the status of each alert agent. If the `bool` is true, the node first sends a
    /// test event to every alert agent.
    GetAlertAgents(bool, oneshot::Sender<Vec<tierce_hooks::AlertHookView>>),
    GetFencings(oneshot::Sender<Vec<FencingView>>),
    /// An operator has verified that a machine is off. Acknowledged once the site has recorded
    /// that.
    ConfirmNodeDown(NodeOffConfirmation, AckSender),
    GetSiteFileStatus(oneshot::Sender<Option<SiteFileStatus>>),
    GetSiteFile(oneshot::Sender<Option<SiteFile>>),
    ChangeSiteFile(SiteFileChange, AckSender),
    DiscardJournal(AckSender),
    /// Applies a changed node list or new keys.
    ReloadSettings(Box<NodeSettings>, oneshot::Sender<Result<(), NodeRuntimeError>>),
    ReloadRingKeys(oneshot::Sender<Result<(), NodeRuntimeError>>),
    /// Stops this node's resources and leaves the ring. The sender is dropped when the node has
    /// left.
    Leave(oneshot::Sender<()>),
}

/// A handle for sending commands to a running node.
///
/// If all handles are dropped, the node leaves the ring without stopping its resources, and may be
/// fenced. Send `NodeCommand::Leave` for a clean shutdown.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(crate) command_tx: mpsc::Sender<NodeCommand>,
    pub(crate) trail: crate::trail::Spool,
    pub(crate) executor: tierce_executor::Executor,
}

impl NodeHandle {
    /// Queues a command. Any response arrives on the channel inside it.
    ///
    /// # Errors
    ///
    /// Fails if the node's task has exited.
    pub async fn send(&self, command: NodeCommand) -> Result<(), NodeRuntimeError> {
        self.command_tx.send(command).await.map_err(|_| NodeRuntimeError::TaskExited)
    }

    /// Builds a command around a response channel, sends it, and waits for the response.
    ///
    /// # Errors
    ///
    /// Fails if the node's task has exited, or drops the channel without responding.
    pub async fn request<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> NodeCommand,
    ) -> Result<T, NodeRuntimeError> {
        let (sender, receiver) = oneshot::channel();
        self.send(command(sender)).await?;
        receiver.await.map_err(|_| NodeRuntimeError::TaskExited)
    }
}

/// Relays messages between the node's task and its agent until either side closes.
pub(crate) async fn serve_agent(
    handle: &NodeHandle,
    connection: &mut Connection,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel(MAX_PENDING_JOURNAL_WRITES);
    let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    let connection_id = handle
        .request(|connection_id| NodeCommand::AgentConnected(sender, connection_id))
        .await
        .map_err(broken_pipe)?;
    let (reader, writer) = connection.raw_stream();
    let inbound = async {
        loop {
            let incoming = read_frame(reader).await?;
            handle
                .send(NodeCommand::AgentMessage(connection_id, incoming))
                .await
                .map_err(broken_pipe)?;
        }
    };
    let outbound = async {
        while let Some(outgoing) = receiver.recv().await {
            write_frame(writer, &outgoing).await?;
        }
        Ok(())
    };
    let result: io::Result<()> =
        tokio::select! { result = inbound => result, result = outbound => result };
    handle.send(NodeCommand::AgentDisconnected(connection_id)).await.map_err(broken_pipe)?;
    result
}
