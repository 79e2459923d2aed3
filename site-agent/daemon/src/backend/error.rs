//! The errors of backend requests and of configuration reloads.

use std::io;

use tierce_cluster::control::{ControlError, NodeError};
use tierce_executor::emergency::UnconfirmedStopError;
use tierce_remedy::Tierce;

/// A failed backend request. Resources may still be running after any of these errors.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackendError {
    #[error("the first check of the cluster has not finished")]
    ClusterNotYetObserved,
    #[error(transparent)]
    Node(#[from] ControlError),
    #[error("cannot evaluate the CIB: {0}")]
    InvalidCib(Box<dyn std::error::Error + Send + Sync>),
    #[error("this node's clock is out of range")]
    ClockOutOfRange,
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("{0} is still starting it")]
    StillStarting(&'static str),
    /// The service is down for this reason, and another start may help.
    #[error("{0}")]
    ServiceDown(String),
    /// The service is down for this reason, and another start would not help.
    #[error("{0}")]
    Unstartable(String),
    #[error("still active: {}", .0.join(", "))]
    StillActive(Vec<String>),
    #[error("active without the ticket: {}", .0.join(", "))]
    ActiveWithoutTicket(Vec<String>),
    #[error("no response from {}, which may still run it", .0.join(", "))]
    UnresponsiveFollowers(Vec<String>),
    #[error("Pacemaker has not stopped it yet: {}", .0.join(", "))]
    StopPending(Vec<String>),
    #[error("{0} does not answer")]
    CommandTimeout(&'static str),
    #[error("{0}: {1}; is Pacemaker installed here?")]
    CommandNotStarted(&'static str, io::Error),
    #[error("{program}: {stderr}")]
    CommandFailed { program: &'static str, code: Option<i32>, stderr: String },
    #[error("cannot record this node's resources: {0}")]
    ResourceRecordNotWritten(io::Error),
    #[error("agent.toml and the CIB both have a resource {0}; rename one")]
    DuplicateResourceId(String),
    #[error("Pacemaker has never listed its resources, so they may still run; start Pacemaker")]
    ResourcesNeverListed,
    #[error(transparent)]
    Executor(#[from] tierce_executor::Error),
    #[error(transparent)]
    MayStillRun(#[from] UnconfirmedStopError),
}

impl BackendError {
    /// Wraps an error from parsing a CIB or from running the scheduler on it.
    pub(super) fn invalid_cib(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::InvalidCib(Box::new(error))
    }
}

/// A failed configuration reload. The agent keeps its previous configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error(transparent)]
    Config(#[from] Box<tierce_config::ConfigError>),
    #[error(transparent)]
    Tenant(#[from] tierce_link::IdentityError),
    #[error(
        "the file or one of its key files was not read in time, so nothing has changed; the disk \
         is slow; when it has recovered: {}",
        Tierce::ConfigReload
    )]
    ReadTimeout,
    /// Each entry explains a change that a running agent cannot apply.
    #[error("{}", .0.join("\n"))]
    UnsupportedChanges(Vec<String>),
    #[error(
        "{0} runs here, and the file does not have this ticket any more; stop it first: {next}",
        next = Tierce::TicketsRevoke(.0)
    )]
    RunningTicketRemoved(String),
    #[error(
        "{0} runs here, and the file changes its data's driver or params; stop it first: {next}",
        next = Tierce::TicketsRevoke(.0)
    )]
    DataStoreChanged(String),
    #[error(
        "{0} is held, and the file adds or removes its `lend`; stop it first: {next}",
        next = Tierce::TicketsRevoke(.0)
    )]
    LendingChanged(String),
    #[error(
        "{resource} may run under {ticket}, and the file assigns it to another ticket; stop it \
         first: {}", Tierce::TicketsRevoke(.ticket)
    )]
    ResourceReassigned { resource: String, ticket: String },
    #[error(
        "the primary of {ticket} runs on this node, and the file changes or removes its copy; \
         move it first: {}", Tierce::NodesStandby(.node)
    )]
    PrimaryCopyReconfigured { ticket: String, node: String },
    #[error("{0}")]
    Unprotected(tierce_api::finding::Finding),
    #[error("{0}")]
    AddressConflict(tierce_api::finding::Finding),
    #[error("{0}")]
    AddressNotClaimed(crate::address_claims::ClaimError),
    #[error("loss-policy may not change while {0} is being probed; try again")]
    LossPolicyChangedDuringProbe(String),
    #[error(
        "loss-policy may not change while {0} is in use; stop it first: {next}",
        next = Tierce::TicketsRevoke(.0)
    )]
    LossPolicyChangedInUse(String),
    #[error("{0}: {1}")]
    Write(std::path::PathBuf, io::Error),
    #[error("the node keeps its settings: {0}")]
    NodeRefused(NodeError),
    #[error(transparent)]
    Node(ControlError),
    #[error("the member is busy; nothing was changed, try again")]
    MemberBusy,
    #[error("the member is busy; try again")]
    AddressesNotApplied,
    /// Unlike the other errors, this one leaves the rest of the new file in force.
    #[error("{0}")]
    EndpointsNotApplied(String),
}
