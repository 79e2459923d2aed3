//! The errors of data drivers and of copy tasks.

use std::time::Duration;

use tierce_remedy::Verb;
use tierce_ticket::data::CopyRole;
use tierce_ticket::ids::CopyName;

use super::primary::request::AgentCallError;
use crate::handler::ProgramError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DriverError {
    #[error("{0} failed: {1}")]
    ActionFailed(&'static str, ProgramError),
    #[error("{0} was still running after {1:?}")]
    Timeout(&'static str, Duration),
    #[error("the driver's answer is not valid: {0}")]
    MalformedResponse(#[from] serde_json::Error),
    #[error("the driver's answer does not match the request")]
    UnexpectedResponse,
    #[error("the server has restarted since its promotion, and its role is unknown")]
    Restarted,
    #[error("{0} failed: {1}")]
    Refused(&'static str, tierce_driver_protocol::Failure),
    #[error("the driver's answer to position is not valid: {0}")]
    InconsistentPosition(&'static str),
    #[error("[ticket.data.sites] has no address for {0}")]
    NoAddress(CopyName),
    #[error("a driver cannot commit to the ledger")]
    NotADriverStep,
    #[error("cannot update the store's containment: {0}")]
    Containment(#[from] tierce_containment::Error),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    LocalAgent(#[from] AgentCallError),
    #[error("the site's agent does not answer: {0}")]
    SiteUnreachable(Box<dyn std::error::Error + Send + Sync>),
    /// Holds the ledger's reason for a refusal or an unknown outcome.
    #[error("{0}")]
    NotCommitted(String),
    #[error("the ledger has not answered")]
    LedgerTimeout,
    #[error("the ledger does not have this ticket's data yet")]
    NotInLedger,
    #[error("the ticket has no [ticket.data] any more")]
    NotConfigured,
    #[error("this agent manages no copies")]
    NoTask,
    #[error("the copy was not ready within {0:?}")]
    NotReady(Duration),
    #[error("the copy has no data")]
    CopyEmpty,
    #[error("the storage or the server of the copy finishes no writes")]
    CopyStuck,
    #[error("its server has ended without a demotion, so nobody knows which writes it has")]
    HistoryLost,
    #[error("the copy is paused")]
    Paused,
    #[error("the copy cannot be promoted: its state is {0}")]
    NotPromotable(CopyRole),
    #[error("this copy is the primary; type the command on the other copy's machine")]
    IsPrimary,
    #[error("no other copy runs as the primary")]
    NoLivePrimary,
    #[error("this copy is in use, and has not diverged")]
    InUseAndNotDiverged,
    #[error("this copy has no known fork to rewind to; use {}", Verb::TicketsReseed)]
    NoForkToRewindTo,
}

/// Marks a failed start in the ledger that `CopyError::into_start_failure` calls temporary.
pub(crate) const COPY_UNFIT_PREFIX: &str = "the copy was not fit: ";

/// Ends the reason of a promotion that has used up its time, and may only have been slow.
pub(crate) const PROMOTION_TIMEOUT_SUFFIX: &str = "; a retry doubles the start-timeout";

impl CopyError {
    /// Describes why a promotion has not begun. The cause is temporary if it is surely gone once
    /// the copy follows another primary, and the ledger would let it take over.
    pub(crate) fn into_start_failure(self) -> String {
        match self {
            Self::NotCommitted(_)
            | Self::LedgerTimeout
            | Self::CopyEmpty
            | Self::HistoryLost
            | Self::Paused
            | Self::NotPromotable(_)
            | Self::Driver(DriverError::Refused("start" | "position", _)) => {
                format!("{COPY_UNFIT_PREFIX}{self}")
            }
            _ => self.to_string(),
        }
    }
}
