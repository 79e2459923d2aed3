//! The client and the server of the node's control socket. A connection carries one request.

use std::io;
use std::path::Path;
use std::time::Duration;

use tierce_cib::patch::apply;
use tierce_cib::xml::Document;
pub use tierce_coordinator::{Consequence, HeldLease};
use tierce_fencing::NodeOffConfirmation;
use tierce_hooks::AlertHookView;
use tierce_rpc::{Call, CallError, Connection, FrameError, Server, ServerLimits};
use tokio::sync::oneshot;

use crate::duplicates::{predict_duplicates, reject_duplicates};
pub use crate::error::{ControlError, NodeError};
use crate::handle::{AckSender, NodeCommand, NodeHandle, serve_agent};
use crate::limits::{
    CONTROL_REQUEST_TIMEOUT, MAX_CONTROL_REQUEST_BYTES, MAX_PENDING_CONTROL_REQUESTS,
};
use crate::observation::{SiteObservation, observe_site};
use crate::request::{
    CompareCib, ConfirmNodeDown, GetAlertAgents, GetFencings, GetMembership, GetState, HoldTickets,
    NodeState, ObserveTickets, ReloadSettings, Request, TestDevices,
};
use crate::request_record::PendingRecord;
pub use crate::settings::DEFAULT_CONTROL_SOCKET;
use crate::settings::NodeSettings;
use crate::view::{FenceTestResult, FencingView, MembershipView};

/// How long a client waits for a response. It exceeds the node's `CONTROL_REQUEST_TIMEOUT`, so that
/// the node can still report its own timeout.
pub const NODE_CALL_TIMEOUT: Duration =
    CONTROL_REQUEST_TIMEOUT.saturating_add(Duration::from_secs(1));

/// Calls the node at `socket`, and blocks for up to [`NODE_CALL_TIMEOUT`].
///
/// # Errors
///
/// Fails if the node is unreachable, does not respond in time, or responds with an error.
pub fn call_node<C: Call<Error = NodeError>>(
    socket: &Path,
    call: C,
) -> Result<C::Response, ControlError> {
    tierce_rpc::blocking::call(socket, call, NODE_CALL_TIMEOUT)
        .map_err(|error| to_control_error(error, socket, NODE_CALL_TIMEOUT))
}

/// Calls the node at `socket`, and waits for up to `timeout`.
///
/// # Errors
///
/// Fails if the node is unreachable, does not respond in time, or responds with an error.
pub async fn call_node_async<C: Call<Error = NodeError>>(
    socket: &Path,
    call: C,
    timeout: Duration,
) -> Result<C::Response, ControlError> {
    tierce_rpc::call(socket, call, timeout).await.map_err(|e| to_control_error(e, socket, timeout))
}

fn to_control_error(error: CallError<NodeError>, socket: &Path, timeout: Duration) -> ControlError {
    match error {
        CallError::Refused(error) => ControlError::Refused(error),
        error if error.is_timeout() => ControlError::TimedOut(timeout),
        error => ControlError::Unreachable {
            path: socket.display().to_string(),
            reason: error.to_string(),
        },
    }
}

/// Fetches the node's role, quorum and members. Blocks for up to [`NODE_CALL_TIMEOUT`].
///
/// # Errors
///
/// Fails if the node is unreachable, has stopped, or does not respond in time.
pub fn query_node_state(socket: &Path) -> Result<NodeState, ControlError> {
    call_node(socket, GetState)
}

/// Fetches the node's view of its ring. Blocks for up to [`NODE_CALL_TIMEOUT`].
///
/// # Errors
///
/// Fails if the node is unreachable, has stopped, or does not respond in time.
pub fn query_membership(socket: &Path) -> Result<MembershipView, ControlError> {
    call_node(socket, GetMembership)
}

/// Returns the consequences of replacing the configuration with that of `cib`, without applying it.
///
/// # Errors
///
/// Fails if the node is unreachable, cannot parse `cib`, or does not respond in time.
pub fn preview_cib_change(socket: &Path, cib: &Document) -> Result<Vec<Consequence>, ControlError> {
    call_node(socket, CompareCib(cib.to_xml()))
}

/// Fetches the site's fencing history, as far as this node knows it.
///
/// # Errors
///
/// Fails if the node is unreachable, has stopped, or does not respond in time.
pub fn query_fencing_history(socket: &Path) -> Result<Vec<FencingView>, ControlError> {
    call_node(socket, GetFencings)
}

/// Makes the node test all fence devices, without switching any power.
///
/// # Errors
///
/// Fails if the node is unreachable or does not respond in time. Failed tests are part of the `Ok`
/// value.
pub fn test_fence_devices(socket: &Path) -> Result<Vec<FenceTestResult>, ControlError> {
    call_node(socket, TestDevices)
}

/// Fetches the state of the CIB's alert agents. If `test` is true, the node first sends a test
/// event to each agent.
///
/// # Errors
///
/// Fails if the node is unreachable, has stopped, or does not respond in time.
pub fn query_alert_agents(socket: &Path, test: bool) -> Result<Vec<AlertHookView>, ControlError> {
    call_node(socket, GetAlertAgents { send_test_event: test })
}

/// Binds the control socket. The caller must hold the node's instance lock, or it could take the
/// socket away from a running node process.
///
/// # Errors
///
/// Fails if the socket cannot be created at this path.
pub fn bind_control_socket(socket: &Path) -> io::Result<Server> {
    let limits = ServerLimits {
        max_connections: MAX_PENDING_CONTROL_REQUESTS,
        max_request_bytes: MAX_CONTROL_REQUEST_BYTES,
        request_timeout: CONTROL_REQUEST_TIMEOUT,
        reply_timeout: CONTROL_REQUEST_TIMEOUT,
    };
    Server::bind(socket, limits)
}

/// Serves one request, which is executed even if the client has hung up.
///
/// # Errors
///
/// Fails if the response cannot be written, or the connection of an attached agent breaks.
pub async fn serve_connection(handle: NodeHandle, mut connection: Connection) -> io::Result<()> {
    let request = match connection.receive().await {
        Ok(request) => request,
        Err(FrameError::Closed | FrameError::TimedOut) => return Ok(()),
        Err(e) => {
            return connection.send(Err::<(), _>(NodeError::MalformedRequest(e.to_string()))).await;
        }
    };
    let handle = &handle;
    let record = PendingRecord::begin(handle, &request, connection.peer()).await;
    // This is a macro, because each request has a different response type and so needs its own call
    // of `respond`.
    macro_rules! dispatch {
        ($($variant:ident($call:pat) => $handler:expr,)+) => {
            match request {
                Request::AttachAgent(_) => serve_agent(handle, &mut connection).await,
                $(Request::$variant(call) => {
                    connection.respond(call, |$call| async move {
                        let result = with_request_timeout(async move { $handler.await }).await;
                        if let Some(record) = record {
                            record.finish(result.as_ref().err());
                        }
                        result
                    }).await
                })+
            }
        };
    }
    dispatch! {
        GetCib(_) => query_node(handle, NodeCommand::GetCib),
        GetChangedCib(call) => cib_xml_if_changed(handle, call.0),
        ObserveTickets(call) => observe_tickets(handle, call),
        GetState(_) => query_node(handle, NodeCommand::GetState),
        GetMembership(_) => query_node(handle, NodeCommand::GetMembership),
        GetFencings(_) => query_node(handle, NodeCommand::GetFencings),
        GetAlertAgents(call) => {
            query_node(handle, |reply| NodeCommand::GetAlertAgents(call.send_test_event, reply))
        },
        GetTicketUse(call) => query_node(handle, |reply| NodeCommand::GetTicketUse(call.0, reply)),
        CompareCib(call) => compare_cib(handle, parse_cib(call.0)?),
        PatchCib(call) => patch_cib(handle, call.0),
        PushCib(call) => push_cib(handle, parse_cib(call.cib)?, call.force),
        UpdateStatus(call) => submit_change(handle, |ack| NodeCommand::UpdateStatus(call.0, ack)),
        FenceNode(call) => submit_change(handle, |ack| NodeCommand::FenceNode(call.0, ack)),
        PowerOnNode(call) => submit_change(handle, |ack| NodeCommand::PowerOnNode(call.0, ack)),
        ConfirmNodeDown(ConfirmNodeDown { node, operator, note, ignore_power_state }) => {
            let confirmation = NodeOffConfirmation { node, operator, note, ignore_power_state };
            submit_change(handle, |ack| NodeCommand::ConfirmNodeDown(confirmation, ack))
        },
        TestDevices(_) => query_node(handle, NodeCommand::TestFenceDevices),
        ReportStopped(call) => notify_node(handle, NodeCommand::ReportStopped(call.0)),
        HoldTickets(call) => hold_tickets(handle, call),
        ExtendLeases(call) => notify_node(handle, NodeCommand::ExtendLeases(call.0)),
        DrainTicket(call) => {
            submit_change(handle, |ack| NodeCommand::DrainTicket(call.ticket, call.term, ack))
        },
        ReleaseTicket(call) => {
            submit_change(handle, |ack| NodeCommand::ReleaseTicket(call.ticket, call.term, ack))
        },
        ReopenTicket(call) => submit_change(handle, |ack| {
            NodeCommand::ReopenTicket(call.ticket, call.requested_at, ack)
        }),
        ReloadSettings(call) => reload_settings(handle, call),
        ReloadRingKeys(_) => reload_ring_keys(handle),
        GetSiteFileStatus(_) => query_node(handle, NodeCommand::GetSiteFileStatus),
        GetSiteFile(_) => query_node(handle, NodeCommand::GetSiteFile),
        ChangeSiteFile(call) => {
            submit_change(handle, |ack| NodeCommand::ChangeSiteFile(call.0, ack))
        },
        ForgetJournal(_) => submit_change(handle, NodeCommand::DiscardJournal),
    }
}

async fn compare_cib(
    handle: &NodeHandle,
    cib: Box<Document>,
) -> Result<Vec<Consequence>, NodeError> {
    let new = cib.clone();
    let duplicates = Box::pin(predict_duplicates(handle, |_| Some(*new))).await?;
    let mut consequences = query_node(handle, |reply| NodeCommand::CompareCib(cib, reply)).await?;
    consequences.extend(duplicates);
    Ok(consequences)
}

async fn patch_cib(handle: &NodeHandle, patchset: String) -> Result<(), NodeError> {
    let text = patchset.clone();
    reject_duplicates(handle, |live| apply(live, &Document::parse(text).ok()?).ok()).await?;
    submit_change(handle, |ack| NodeCommand::PatchCib(patchset, ack)).await
}

async fn push_cib(handle: &NodeHandle, cib: Box<Document>, force: bool) -> Result<(), NodeError> {
    let new = cib.clone();
    reject_duplicates(handle, |_| Some(*new)).await?;
    submit_change(handle, |ack| NodeCommand::PushCib(cib, force, ack)).await
}

async fn reload_ring_keys(handle: &NodeHandle) -> Result<(), NodeError> {
    let result = query_node(handle, NodeCommand::ReloadRingKeys).await?;
    result.map_err(|e| NodeError::ReloadFailed(e.to_string()))
}

async fn with_request_timeout<T>(
    work: impl Future<Output = Result<T, NodeError>>,
) -> Result<T, NodeError> {
    tokio::time::timeout(CONTROL_REQUEST_TIMEOUT, work).await.unwrap_or(Err(NodeError::TimedOut))
}

async fn notify_node(handle: &NodeHandle, message: NodeCommand) -> Result<(), NodeError> {
    handle.send(message).await.map_err(|_| NodeError::TaskExited)
}

async fn query_node<T>(
    handle: &NodeHandle,
    message: impl FnOnce(oneshot::Sender<T>) -> NodeCommand,
) -> Result<T, NodeError> {
    handle.request(message).await.map_err(|_| NodeError::TaskExited)
}

async fn submit_change(
    handle: &NodeHandle,
    message: impl FnOnce(AckSender) -> NodeCommand,
) -> Result<(), NodeError> {
    query_node(handle, message).await?
}

fn parse_cib(xml: String) -> Result<Box<Document>, NodeError> {
    Document::parse(xml).map(Box::new).map_err(|e| NodeError::InvalidCib(e.to_string()))
}

async fn cib_xml_if_changed(
    handle: &NodeHandle,
    version: Option<String>,
) -> Result<Option<String>, NodeError> {
    let changed = query_node(handle, |reply| NodeCommand::GetCibIfChanged(version, reply)).await?;
    let Some(cib) = changed else { return Ok(None) };
    // A large CIB must not block this thread, which also forwards lease renewals.
    tierce_sys::task::spawn_blocking(move || Some(cib.to_xml()))
        .await
        .map_err(|_| NodeError::TaskExited)
}

async fn observe_tickets(
    handle: &NodeHandle,
    ObserveTickets { tickets, unless_version }: ObserveTickets,
) -> Result<Option<SiteObservation>, NodeError> {
    let Some(cib) =
        query_node(handle, |reply| NodeCommand::GetCibIfChanged(unless_version, reply)).await?
    else {
        return Ok(None);
    };
    // A panic is caught, because it would end the node process and get the node fenced. That is
    // safe here: `observe_site` works on its own copy of the CIB.
    let work = move || tierce_trace::contain_panic(|| observe_site(cib, &tickets));
    // `observe_site` runs the scheduler, which is slow. It must not block this thread, which also
    // forwards lease renewals.
    let result = tierce_sys::task::spawn_blocking(work).await.map_err(|_| NodeError::TaskExited)?;
    let result = result.map_err(|panic| NodeError::ObservationFailed(panic.to_string()))?;
    result.map(Some).map_err(|error| NodeError::ObservationFailed(error.to_string()))
}

async fn hold_tickets(
    handle: &NodeHandle,
    HoldTickets(leases): HoldTickets,
) -> Result<(), NodeError> {
    let mut result = Ok(());
    for lease in leases {
        let ticket = lease.ticket.clone();
        match submit_change(handle, |ack| NodeCommand::HoldTicket(lease, ack)).await {
            // The other tickets still need their leases.
            Err(NodeError::ChangeRefused(reason)) => {
                result = result.and(Err(NodeError::LeaseRefused(ticket, reason)));
            }
            other => other?,
        }
    }
    result
}

/// Applies a settings file to the running node.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid, or the node rejects it or has stopped. The old
/// settings then stay in effect.
pub async fn reload_settings(
    handle: &NodeHandle,
    ReloadSettings(path): ReloadSettings,
) -> Result<(), NodeError> {
    let settings =
        Box::new(NodeSettings::read(&path).map_err(|e| NodeError::ReloadFailed(e.to_string()))?);
    let result = query_node(handle, |reply| NodeCommand::ReloadSettings(settings, reply)).await?;
    result.map_err(|e| NodeError::ReloadFailed(e.to_string()))
}
