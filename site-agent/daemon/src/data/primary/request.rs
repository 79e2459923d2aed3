//! The RPC protocol between local programs and the copy tasks of a node's agent.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_rpc::{Call, CallError, Client};
use tierce_ticket::data::RejoinPolicy;
use tokio::time::{Instant, sleep};

use super::Promotion;
use crate::data::CopyError;
use crate::limits::{AGENT_RESTART_TIMEOUT, INTRA_SITE_RECONNECT_DELAY};

tierce_rpc::protocol! {
    pub(crate) enum Request: error = Refusal, max_reply_bytes = 16 << 20;
    Promote => Promotion,
    Ping => (),
    ReportDemoted => (),
    RejoinCopy => String,
}

/// Asks for permission to promote the copy of the named ticket. The copy's task then pauses until
/// the client closes the connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Promote(pub(crate) String);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ping;

/// Reports that this ticket's primary was demoted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportDemoted(pub(crate) String);

/// Rewinds or reseeds a copy. The response tells the operator what was saved.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RejoinCopy {
    pub(crate) ticket: String,
    pub(crate) method: RejoinPolicy,
}

/// An error that the agent sends to its client.
#[derive(Debug, Serialize, Deserialize, Error)]
pub(crate) enum Refusal {
    #[error("this node has no copy of {0} in [ticket.data.sites]")]
    NoCopy(String),
    #[error("the CIB has several resources for the primary of {0}")]
    SeveralPrimaries(String),
    #[error("the copy is being rewound or seeded")]
    Seeding,
    /// The copy's task has refused, or its driver has failed.
    #[error("{0}")]
    TaskFailed(String),
}

impl From<CopyError> for Refusal {
    fn from(error: CopyError) -> Self {
        Self::TaskFailed(error.to_string())
    }
}

#[derive(Debug, Error)]
pub(crate) enum AgentCallError {
    #[error("the agent of this node does not answer: {0}")]
    Unreachable(CallError<Refusal>),
    #[error(transparent)]
    Refused(Refusal),
}

/// Returns the socket on which the agent serves copy requests. It lies next to `socket`, the
/// control socket of the node process.
pub(crate) fn copy_socket_path(socket: &Path) -> PathBuf {
    socket.with_extension("copies")
}

/// Calls the agent on this node, and retries the connection in case the agent is restarting.
/// `socket` is the control socket of the node process. Also returns the connection, because a
/// promotion permit lasts only while it is open.
pub(crate) async fn call_agent<C: Call<Error = Refusal>>(
    socket: &Path,
    call: C,
) -> Result<(C::Response, Client), AgentCallError> {
    let deadline = Instant::now() + AGENT_RESTART_TIMEOUT;
    let mut client = loop {
        match Client::connect(&copy_socket_path(socket)).await {
            Ok(client) => break client,
            Err(_) if Instant::now() < deadline => sleep(INTRA_SITE_RECONNECT_DELAY).await,
            Err(e) => return Err(AgentCallError::Unreachable(CallError::NotSent(e))),
        }
    };
    match client.call(call).await {
        Ok(response) => Ok((response, client)),
        Err(CallError::Refused(refusal)) => Err(AgentCallError::Refused(refusal)),
        Err(error) => Err(AgentCallError::Unreachable(error)),
    }
}
