//! The RPC protocol between local programs and the copy tasks of a node's agent.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_rpc::{Call, CallError, Client};
use tierce_ticket::data::RejoinPolicy;
use tokio::time::{Instant, sleep};

use super::Promotion;
use crate::data::CopyError;
use crate::limits::{AGENT_RESTART_TIMEOUT, RECONNECT_DELAY};

tierce_rpc::protocol! {
    pub(crate) enum Request: error = Refusal, max_reply_bytes = 16 << 20;
    Promote => Promotion,
    Ping => (),
    ReportDemoted => (),
    RejoinCopy => String,
}

/// Asks for permission to promote this ticket's copy. Its task waits until the connection ends.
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
pub(crate) enum AgentError {
    #[error("the agent of this node does not answer: {0}")]
    Unreachable(CallError<Refusal>),
    #[error(transparent)]
    Refused(Refusal),
}

/// `socket` is the socket of the node process.
pub(crate) fn copy_socket_path(socket: &Path) -> PathBuf {
    socket.with_extension("copies")
}

/// Calls the agent on this node, which may be restarting. `socket` is that of the node process.
/// Returns the response and the open connection.
pub(crate) async fn call_agent<C: Call<Error = Refusal>>(
    socket: &Path,
    call: C,
) -> Result<(C::Response, Client), AgentError> {
    let deadline = Instant::now() + AGENT_RESTART_TIMEOUT;
    let mut client = loop {
        match Client::connect(&copy_socket_path(socket)).await {
            Ok(client) => break client,
            Err(_) if Instant::now() < deadline => sleep(RECONNECT_DELAY).await,
            Err(e) => return Err(AgentError::Unreachable(CallError::NotSent(e))),
        }
    };
    match client.call(call).await {
        Ok(response) => Ok((response, client)),
        Err(CallError::Refused(refusal)) => Err(AgentError::Refused(refusal)),
        Err(error) => Err(AgentError::Unreachable(error)),
    }
}
