//! The handle of a running node, and the commands that it sends to the node's task.

use std::io;
use std::time::Duration;

use tierce_cib::xml::Document;
use tierce_coordinator::{Consequence, HeldLease};
use tierce_fencing::Confirmation;
use tierce_rpc::Connection;
use tierce_scheduler::history::StatusChange;
use tokio::sync::{mpsc, oneshot};

use crate::agent::{AgentToNode, NodeToAgent, read_frame, write_frame};
use crate::error::{NodeError, NodeRuntimeError};
use crate::limits::MAX_PENDING_WRITES;
use crate::request::{NodeState, TicketUse};
use crate::settings::NodeSettings;
use crate::view::{FenceTestResult, FencingCounts, FencingView, MembershipView};

/// Receives the result of a change.
pub(crate) type Ack = oneshot::Sender<Result<(), NodeError>>;

#[derive(Debug)]
pub enum NodeCommand {
    /// Responds with the XML of the local copy, including the status section.
    GetCib(oneshot::Sender<String>),
    /// Responds with `None` if the CIB still has the given version.
    GetCibIfChanged(Option<String>, oneshot::Sender<Option<Document>>),
    GetState(oneshot::Sender<NodeState>),
    /// The response also lists the absent nodes, with reasons.
    GetMembership(oneshot::Sender<MembershipView>),
    GetMetricsData(oneshot::Sender<(Document, FencingCounts, tierce_reconciler::RepairCounts)>),
    /// Applies a v2 patchset. Acknowledged once every member has it.
    PatchCib(String, Ack),
    /// Lists the consequences of this configuration without applying it.
    CompareCib(Box<Document>, oneshot::Sender<Vec<Consequence>>),
    /// Replaces the configuration; `true` forces the change. Acknowledged once every member has it.
    PushCib(Box<Document>, bool, Ack),
    /// Changes tickets or attributes in the status section. Acknowledged once the CIB has them.
    UpdateStatus(Vec<StatusChange>, Ack),
    /// Acknowledged once the site has accepted the request.
    FenceNode(String, Ack),
    /// Acknowledged once a device has powered the node on.
    PowerOnNode(String, Ack),
    /// Switches no power.
    TestFenceDevices(oneshot::Sender<Vec<FenceTestResult>>),
    /// The guard has stopped these resources on this node.
    ReportStopped(Vec<String>),
    /// Passes a ticket's lease to the site. Acknowledged once the site has it.
    HoldTicket(HeldLease, Ack),
    /// Queries whether resources may run under the ticket, or are still running.
    GetTicketUse(String, oneshot::Sender<TicketUse>),
    /// Ticket and term. Acknowledged once no resource runs under the ticket.
    ReleaseTicket(String, Option<u64>, Ack),
    /// Like `ReleaseTicket`, but as a planned stop under the given term.
    DrainTicket(String, u64, Ack),
    /// Renews the leases of tickets that are still granted.
    ExtendLeases(Vec<HeldLease>),
    /// Allows a released term to be used again. Carries the time of the agent's request.
    ReopenTicket(String, Duration, Ack),
    /// Carries the channel to the agent. The response is an id for the connection.
    AgentConnected(mpsc::Sender<NodeToAgent>, oneshot::Sender<u64>),
    /// The number is the connection id that `AgentConnected` returned.
    AgentMessage(u64, AgentToNode),
    AgentDisconnected(u64),
    /// `true` first sends each alert agent a test event.
    GetAlertAgents(bool, oneshot::Sender<Vec<tierce_hooks::AlertHookView>>),
    GetFencings(oneshot::Sender<Vec<FencingView>>),
    /// An operator has verified that a machine is off. Acknowledged once the site has recorded
    /// that.
    ConfirmNodeDown(Confirmation, Ack),
    DiscardJournal(Ack),
    /// Applies a changed node list or new keys.
    ReloadSettings(Box<NodeSettings>, oneshot::Sender<Result<(), NodeRuntimeError>>),
    /// Stops everything here and leaves the site. The sender is dropped when the node has left.
    Leave(oneshot::Sender<()>),
}

/// A running node. It leaves the ring when all its handles are dropped. The other nodes must then
/// fence it or find what it still runs.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(crate) commands: mpsc::Sender<NodeCommand>,
}

impl NodeHandle {
    /// Queues a command. Any response arrives on the channel inside it.
    ///
    /// # Errors
    ///
    /// Fails if the node's task has exited.
    pub async fn send(&self, command: NodeCommand) -> Result<(), NodeRuntimeError> {
        self.commands.send(command).await.map_err(|_| NodeRuntimeError::TaskExited)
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
    let (sender, mut receiver) = mpsc::channel(MAX_PENDING_WRITES);
    let broken_pipe = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    let connection_id = handle
        .request(|connection_id| NodeCommand::AgentConnected(sender, connection_id))
        .await
        .map_err(broken_pipe)?;
    let (reader, writer) = connection.upgrade();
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
