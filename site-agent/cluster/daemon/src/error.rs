//! Errors of the node process and of its control socket.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_coordinator::ChangeError;
use tierce_fencing::sbd::SbdObstacle;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_transport::MembershipError;

use crate::limits::CONTROL_REQUEST_TIMEOUT;
use crate::settings::SettingsError;
use crate::store::StoreError;

/// A failure to start, reload or reach the node's task, or to stop a ticket's resources.
#[derive(Debug, Error)]
pub enum NodeRuntimeError {
    #[error("the lock socket cannot be opened beside the control socket: {0}")]
    LockSocketBind(std::io::Error),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The CIB cannot be loaded from or saved to disk.
    #[error(transparent)]
    CibStore(#[from] StoreError),
    /// The journal of the site's agent cannot be read.
    #[error(
        "{0}; nothing was started; move the directory \"journal\" away, and this node will copy \
         the journal from the others"
    )]
    JournalUnreadable(tierce_store::StoreError),
    /// The node cannot join the ring.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// The executor for resource agents cannot be created.
    #[error("{0}; nothing was started")]
    Executor(#[from] tierce_executor::Error),
    /// The link to the guard cannot be set up, or the guard has not started SBD.
    #[error("the guard: {0}; nothing was started")]
    GuardSetup(std::io::Error),
    /// The symlinks for the Pacemaker commands cannot be created.
    #[error(
        "{}: {source}; cannot create the commands for resource agents, so nothing was started",
        .dir.display()
    )]
    CommandLinkCreation { dir: PathBuf, source: std::io::Error },
    /// The stop of some resources is not confirmed, so they may still run. The inner error says
    /// which.
    #[error("not stopped: {0}")]
    ResourcesNotStopped(tierce_executor::emergency::UnconfirmedStopError),
    #[error("{}", NodeError::TaskExited)]
    TaskExited,
}

/// A failed call on the control socket, as the client sees it.
#[derive(Debug, Error)]
#[error("{}", self.diagnose())]
pub enum ControlError {
    Unreachable {
        path: String,
        reason: String,
    },
    /// The node has not answered within this time. It may still carry the request out.
    TimedOut(Duration),
    /// Another process holds the lock of this node's agent.
    AgentAlreadyRunning,
    /// The node has answered with an error.
    #[error(transparent)]
    Refused(NodeError),
}

impl Diagnose for ControlError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Unreachable { path, reason } => {
                Diagnosis::nothing_changed(format!("no node of a site answers at {path}: {reason}"))
                    .with_remedy(remedy!("is it running?"))
            }
            Self::TimedOut(timeout) => {
                Diagnosis::new(format!("the node did not answer within {timeout:?}"))
                    .with_effect("it may still carry the request out")
                    .with_remedy(remedy!("check the node's state"))
            }
            Self::AgentAlreadyRunning => {
                Diagnosis::new("another agent of the site runs on this node")
                    .with_effect("nothing was done")
                    .with_remedy(remedy!("stop it first"))
            }
            Self::Refused(error) => error.diagnose(),
        }
    }
}

/// An error that a node sends to its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{}", self.diagnose())]
pub enum NodeError {
    MalformedRequest(String),
    /// The request's XML cannot be parsed.
    InvalidCib(String),
    /// The node could not derive the state of the tickets' services from its CIB. Carries the
    /// reason.
    ObservationFailed(String),
    /// The site has not finished the request in time.
    TimedOut,
    TaskExited,
    /// The reload failed for the given reason, and the node keeps its old settings.
    ReloadFailed(String),
    #[error(transparent)]
    ChangeRefused(#[from] ChangeError),
    /// The site has refused the lease of this ticket.
    LeaseRefused(String, ChangeError),
    /// The site has no node of this name.
    UnknownNode(String),
    /// An operator's confirmation that the named node is down was refused, because the node is
    /// still a member of the ring.
    StillInRing(String),
    /// The fencer has rejected an operator's confirmation, for this reason.
    ConfirmationRejected(Diagnosis),
    /// Fencing is turned off in the CIB, or no fence device is configured correctly.
    FencingDisabled,
    /// The fencing was refused, because a precondition for fencing the node through this SBD device
    /// is not met.
    SbdUnusable {
        device: String,
        /// The node that was to be fenced.
        node: String,
        /// The missing precondition.
        obstacle: SbdObstacle,
    },
    /// Carries the name of the node that no device covers.
    NoFenceDevice(String),
    /// The fencing was refused, because none of the node's fence devices can prove that it is off.
    NoProof {
        /// The node that was to be fenced.
        node: String,
        devices: Vec<String>,
    },
    /// The site has no device that could switch a node on.
    NoPowerSwitch,
    /// A request to power the named node on was refused, because the node is not known to be off.
    /// Powering it on could invalidate the proof of a fencing in progress.
    NotKnownOff(String),
    /// No fence device succeeded in powering on the named node.
    PowerOnFailed(String),
}

impl Diagnose for NodeError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::MalformedRequest(reason) => {
                Diagnosis::nothing_changed(format!("the request cannot be read: {reason}"))
            }
            Self::InvalidCib(reason) => {
                Diagnosis::nothing_changed(format!("invalid CIB: {reason}"))
            }
            Self::ObservationFailed(reason) | Self::ReloadFailed(reason) => Diagnosis::new(reason),
            Self::TimedOut => {
                Diagnosis::new(format!("not answered within {CONTROL_REQUEST_TIMEOUT:?}"))
                    .with_effect("the site may still do it")
                    .with_remedy(remedy!("check the site's state"))
            }
            Self::TaskExited => {
                Diagnosis::new("the node process has stopped").with_remedy(remedy!("see its log"))
            }
            Self::ChangeRefused(error) => error.diagnose(),
            Self::LeaseRefused(ticket, refusal) => {
                refusal.diagnose().with_subject(format!("ticket {ticket}"))
            }
            Self::UnknownNode(node) => {
                Diagnosis::nothing_changed(format!("there is no node {node}"))
            }
            Self::StillInRing(node) => {
                Diagnosis::nothing_changed(format!("{node} is in the ring: it is not down"))
            }
            Self::ConfirmationRejected(diagnosis) => diagnosis.clone(),
            Self::FencingDisabled => Diagnosis::nothing_changed(
                "fencing is off, or no fence device is configured correctly",
            ),
            Self::SbdUnusable { device, node, obstacle } => {
                Diagnosis::nothing_changed(format!("{device} cannot fence {node}: {obstacle}"))
                    .with_remedy(obstacle.remedy(device))
            }
            Self::NoFenceDevice(node) => {
                Diagnosis::nothing_changed(format!("no fence device covers {node}"))
                    .with_remedy(remedy!("docs/how-to/fencing.md lists suitable devices"))
            }
            Self::NoProof { node, devices } => Diagnosis::nothing_changed(format!(
                "{} cannot prove that {node} is off",
                devices.join(" and ")
            ))
            .with_remedy(remedy!("docs/how-to/fencing.md lists suitable devices")),
            Self::NoPowerSwitch => Diagnosis::nothing_changed("this site has no fence device")
                .with_remedy(remedy!("press the power button")),
            Self::NotKnownOff(node) => {
                Diagnosis::nothing_changed(format!("{node} is not known to be off"))
                    .with_remedy(remedy!("see {}", Tierce::Cluster))
            }
            Self::PowerOnFailed(node) => Diagnosis::new(format!("no device has switched {node}"))
                .with_effect("it may still be off")
                .with_remedy(remedy!("{} says why", Tierce::FenceTest)),
        }
    }
}
