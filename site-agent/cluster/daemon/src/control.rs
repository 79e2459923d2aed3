//! The client and the server of the node's control socket. A connection carries one request.

use std::io;
use std::path::Path;
use std::time::Duration;

use tierce_cib::xml::Document;
pub use tierce_coordinator::{Consequence, Held};
use tierce_fencing::Confirmation;
use tierce_hooks::HookView;
use tierce_rpc::{Call, CallError, Connection, FrameError, Limits, Server};
use tokio::sync::oneshot;

pub use crate::error::{ControlError, NodeError};
use crate::handle::{Ack, Ask, Site, serve_agent};
use crate::limits::{ANSWER, ASKS, MAX_ASK_BYTES};
use crate::observation::{SiteObservation, observe};
use crate::request::{
    CompareCib, ConfirmNodeDown, GetAlertAgents, GetFencings, GetMembership, GetState, HoldTickets,
    ObserveTickets, ReloadSettings, Request, State, TestDevices,
};
use crate::settings::File;
pub use crate::settings::USUAL_SOCKET;
use crate::view::{FencingView, MembershipView, Trial};

/// A client that waits this long gets the node's own report of a timeout.
pub const CALL_TIMEOUT: Duration = ANSWER.saturating_add(Duration::from_secs(1));

/// Calls the node at `socket`, and blocks for up to [`CALL_TIMEOUT`].
pub fn call_node<C: Call<Error = NodeError>>(
    socket: &Path,
    call: C,
) -> Result<C::Response, ControlError> {
    tierce_rpc::blocking::call(socket, call, CALL_TIMEOUT)
        .map_err(|error| control_error(error, socket, CALL_TIMEOUT))
}

/// Calls the node at `socket`, and waits for up to `timeout`.
pub async fn call_node_async<C: Call<Error = NodeError>>(
    socket: &Path,
    call: C,
    timeout: Duration,
) -> Result<C::Response, ControlError> {
    tierce_rpc::call(socket, call, timeout).await.map_err(|e| control_error(e, socket, timeout))
}

fn control_error(error: CallError<NodeError>, socket: &Path, timeout: Duration) -> ControlError {
    match error {
        CallError::Refused(error) => ControlError::Refused(error),
        error if error.is_timeout() => ControlError::TimedOut(timeout),
        error => {
            ControlError::Nobody { path: socket.display().to_string(), why: error.to_string() }
        }
    }
}

/// How the node at a socket is.
pub fn state(path: &Path) -> Result<State, ControlError> {
    call_node(path, GetState)
}

/// Who is in the ring of the node at a socket.
pub fn membership(path: &Path) -> Result<MembershipView, ControlError> {
    call_node(path, GetMembership)
}

/// Asks the node at a socket for its findings against this CIB's configuration.
pub fn compare(path: &Path, cib: &Document) -> Result<Vec<Consequence>, ControlError> {
    call_node(path, CompareCib(cib.write()))
}

/// Which nodes of its site were switched off, as the node at a socket knows.
pub fn fencings(path: &Path) -> Result<Vec<FencingView>, ControlError> {
    call_node(path, GetFencings)
}

/// Has the node at a socket try all fence devices.
pub fn try_devices(path: &Path) -> Result<Vec<Trial>, ControlError> {
    call_node(path, TestDevices)
}

/// The alert agents of the node at a socket. `test` first queues an event for each of them.
pub fn alerts(path: &Path, test: bool) -> Result<Vec<HookView>, ControlError> {
    call_node(path, GetAlertAgents { test })
}

/// Binds the control socket. The caller holds the node's lock.
pub fn bind(socket: &Path) -> io::Result<Server> {
    let limits = Limits {
        connections: ASKS,
        request_bytes: MAX_ASK_BYTES,
        request_timeout: ANSWER,
        reply_timeout: ANSWER,
    };
    Server::bind(socket, limits)
}

/// Answers one client. A request is carried out even if its client has hung up.
pub async fn serve(site: Site, mut connection: Connection) -> io::Result<()> {
    let request = match connection.receive().await {
        Ok(request) => request,
        Err(FrameError::Closed | FrameError::TimedOut) => return Ok(()),
        Err(e) => return connection.send(Err::<(), _>(NodeError::Malformed(e.to_string()))).await,
    };
    let site = &site;
    // Each arm has its own type of response, which `respond` checks.
    macro_rules! dispatch {
        ($($variant:ident($call:pat) => $handler:expr,)+) => {
            match request {
                Request::AttachAgent(_) => serve_agent(site, &mut connection).await,
                $(Request::$variant(call) => {
                    connection.respond(call, |$call| in_time(async move { $handler.await })).await
                })+
            }
        };
    }
    dispatch! {
        GetCib(_) => query(site, Ask::Cib),
        GetChangedCib(call) => changed_xml(site, call.0),
        ObserveTickets(call) => observe_tickets(site, call),
        GetState(_) => query(site, Ask::State),
        GetMembership(_) => query(site, Ask::Membership),
        GetFencings(_) => query(site, Ask::Fencings),
        GetAlertAgents(call) => query(site, |reply| Ask::Alerts(call.test, reply)),
        GetTicketUse(call) => query(site, |reply| Ask::Uses(call.0, reply)),
        CompareCib(call) => {
            let cib = parse_cib(call.0)?;
            query(site, |reply| Ask::Compare(cib, reply))
        },
        PatchCib(call) => change(site, |ack| Ask::Patch(call.0, ack)),
        PushCib(call) => {
            let cib = parse_cib(call.cib)?;
            change(site, |ack| Ask::Push(cib, call.force, ack))
        },
        UpdateStatus(call) => change(site, |ack| Ask::Status(call.0, ack)),
        FenceNode(call) => change(site, |ack| Ask::Fence(call.0, ack)),
        PowerOnNode(call) => change(site, |ack| Ask::PowerOn(call.0, ack)),
        ConfirmNodeDown(ConfirmNodeDown { node, by, note, ignore_power_state }) => {
            change(site, |ack| Ask::Down(Confirmation { node, by, note, ignore_power_state }, ack))
        },
        TestDevices(_) => query(site, Ask::TryDevices),
        ReportStopped(call) => notify(site, Ask::Stopped(call.0)),
        HoldTickets(call) => hold(site, call),
        ExtendLeases(call) => notify(site, Ask::Extend(call.0)),
        DrainTicket(call) => change(site, |ack| Ask::Drain(call.ticket, call.term, ack)),
        ReleaseTicket(call) => change(site, |ack| Ask::Release(call.ticket, call.term, ack)),
        ReopenTicket(call) => change(site, |ack| Ask::Reopen(call.ticket, call.requested_at, ack)),
        ReloadSettings(call) => reload(site, call),
        ForgetJournal(_) => change(site, Ask::Forget),
    }
}

async fn in_time<T>(work: impl Future<Output = Result<T, NodeError>>) -> Result<T, NodeError> {
    tokio::time::timeout(ANSWER, work).await.unwrap_or(Err(NodeError::TimedOut))
}

async fn notify(site: &Site, message: Ask) -> Result<(), NodeError> {
    site.ask(message).await.map_err(|_| NodeError::Ended)
}

async fn query<T>(
    site: &Site,
    message: impl FnOnce(oneshot::Sender<T>) -> Ask,
) -> Result<T, NodeError> {
    site.answer(message).await.map_err(|_| NodeError::Ended)
}

async fn change(site: &Site, message: impl FnOnce(Ack) -> Ask) -> Result<(), NodeError> {
    query(site, message).await?
}

fn parse_cib(xml: String) -> Result<Box<Document>, NodeError> {
    Document::parse(xml).map(Box::new).map_err(|e| NodeError::InvalidCib(e.to_string()))
}

async fn changed_xml(site: &Site, version: Option<String>) -> Result<Option<String>, NodeError> {
    Ok(query(site, |reply| Ask::NewCib(version, reply)).await?.map(|cib| cib.write()))
}

async fn observe_tickets(
    site: &Site,
    ObserveTickets { tickets, unless_version }: ObserveTickets,
) -> Result<Option<SiteObservation>, NodeError> {
    let Some(cib) = query(site, |reply| Ask::NewCib(unless_version, reply)).await? else {
        return Ok(None);
    };
    // The work has its own copy of the CIB. Its panic must not end the node, which would be fenced.
    let work = move || tierce_trace::contain(|| observe(cib, &tickets));
    // Planning takes a while, and this thread passes the leases on.
    let result = tokio::task::spawn_blocking(work).await.map_err(|_| NodeError::Ended)?;
    let result = result.map_err(|panic| NodeError::Observation(panic.to_string()))?;
    result.map(Some).map_err(|error| NodeError::Observation(error.to_string()))
}

async fn hold(site: &Site, HoldTickets(leases): HoldTickets) -> Result<(), NodeError> {
    for lease in leases {
        let ticket = lease.ticket.clone();
        change(site, |ack| Ask::Hold(lease, ack)).await.map_err(|error| match error {
            NodeError::Change(reason) => NodeError::Lease(ticket, reason),
            other => other,
        })?;
    }
    Ok(())
}

/// Gives the running node the settings in a file. After an error, it keeps the old ones.
pub async fn reload(site: &Site, ReloadSettings(path): ReloadSettings) -> Result<(), NodeError> {
    let file = Box::new(File::read(&path).map_err(|e| NodeError::Reload(e.to_string()))?);
    let result = query(site, |reply| Ask::Reload(file, reply)).await?;
    result.map_err(|e| NodeError::Reload(e.to_string()))
}
