//! Asynchronous requests to daemons, for demos and drills that do other work meanwhile. Each
//! request has a time limit. Ordinary commands use the blocking `crate::client` instead.

use std::path::Path;
use std::time::Duration;

use tierce_api::control::{ErrorView, MemberView, Role, StatusView};
use tierce_api::query::{ControlCall, GetStatus};
use tierce_rpc::CallError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryError {
    /// The daemon refused the request, or could not complete it.
    Refused(Box<ErrorView>),
    /// The daemon was unreachable, timed out, disconnected, or sent an unexpected response.
    NoResponse(String),
}

impl std::fmt::Display for QueryError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused(view) => f.write_str(&view.error),
            Self::NoResponse(reason) => f.write_str(reason),
        }
    }
}

/// Sends one request on a new connection.
///
/// # Errors
///
/// Fails if the daemon refuses the request, or no valid response arrives within `timeout`.
pub async fn call_daemon<C: ControlCall>(
    socket: &Path,
    call: C,
    timeout: Duration,
) -> Result<C::Response, QueryError> {
    tierce_rpc::call(socket, call, timeout).await.map_err(|error| match error {
        CallError::Refused(view) => QueryError::Refused(Box::new(view)),
        e if e.is_timeout() => {
            QueryError::NoResponse(format!("no answer within {} ms", timeout.as_millis()))
        }
        e => QueryError::NoResponse(format!("the control socket: {e}")),
    })
}

/// Fetches the daemon's status. With `linearizable`, it reflects every decision that the ledger had
/// committed before this call.
///
/// # Errors
///
/// Fails like `call_daemon`.
pub async fn fetch_status(
    socket: &Path,
    linearizable: bool,
    timeout: Duration,
) -> Result<Box<StatusView>, QueryError> {
    call_daemon(socket, GetStatus { linear: linearizable }, timeout).await.map(Box::new)
}

/// True if there is a majority, all members are connected, all sites have a session, and the
/// reporting site has a promise from every other member.
pub fn is_cluster_ready(view: &StatusView) -> bool {
    view.quorate && describe_unready_members(view).is_empty()
}

/// Returns an empty string if all members are ready.
pub fn describe_unready_members(view: &StatusView) -> String {
    let is_unready = |m: &MemberView| {
        let is_local = m.name == view.member;
        !m.connected
            || m.refusal_reason.is_some()
            || (m.role == Role::Site && m.session.is_none())
            || (!is_local && m.promise_left_ms.unwrap_or(0) == 0)
    };
    let names: Vec<&str> =
        view.members.iter().filter(|m| is_unready(m)).map(|m| m.name.as_str()).collect();
    if names.is_empty() { String::new() } else { format!("(not complete: {})", names.join(", ")) }
}
