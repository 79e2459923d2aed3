//! Why a node does not run, or does not answer.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_coordinator::Refused;
use tierce_fencing::sbd::Obstacle;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_transport::MembershipError;

use crate::limits::ANSWER;
use crate::settings::SettingsError;
use crate::store::StoreError;

/// Why a node does not run.
#[derive(Debug, Error)]
pub enum SiteError {
    /// The socket for locks cannot be opened.
    #[error("the lock socket cannot be opened beside the control socket: {0}")]
    Locks(std::io::Error),
    /// Its file is wrong.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// Its CIB cannot be read or kept.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The journal of the site's agent cannot be read.
    #[error(
        "{0}; nothing was started; move the folder \"journal\" away, and this node takes the \
         others' copy"
    )]
    Journal(tierce_store::StoreError),
    /// It cannot join the ring.
    #[error(transparent)]
    Membership(#[from] MembershipError),
    /// Agents cannot be run.
    #[error("{0}; nothing was started")]
    Executor(#[from] tierce_executor::Error),
    /// The node's guard cannot be spoken to.
    #[error("the guard: {0}; nothing was started")]
    Guard(std::io::Error),
    /// The commands that agents call cannot be made.
    #[error(
        "{}: {source}; agents could not speak to the cluster, so nothing was started",
        .folder.display()
    )]
    Commands {
        /// Where they should be.
        folder: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// These resources may still run. Each entry names one, with the result of its stop.
    #[error("not stopped: {0}")]
    NotStopped(tierce_executor::emergency::MayStillRun),
    /// It has ended.
    #[error("{}", NodeError::Ended)]
    Ended,
}

/// Why there is no answer.
#[derive(Debug, Error)]
#[error("{}", self.diagnose())]
pub enum ControlError {
    /// Nobody answers.
    Nobody {
        /// The socket.
        path: String,
        /// What the system said.
        why: String,
    },
    /// The node has not answered within this time. It may still carry the request out.
    TimedOut(Duration),
    /// Another process holds the lock of this node's agent.
    AgentRunning,
    /// The node has answered with an error.
    #[error(transparent)]
    Refused(NodeError),
}

impl Diagnose for ControlError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Nobody { path, why } => {
                Diagnosis::unchanged(format!("no node of a site answers at {path}: {why}"))
                    .remedy(remedy!("is it running?"))
            }
            Self::TimedOut(timeout) => {
                Diagnosis::new(format!("the node did not answer within {timeout:?}"))
                    .effect("it may still carry the request out")
                    .remedy(remedy!("ask for its state"))
            }
            Self::AgentRunning => Diagnosis::new("another agent of the site runs on this node")
                .effect("nothing was done")
                .remedy(remedy!("stop it first")),
            Self::Refused(error) => error.diagnose(),
        }
    }
}

/// An error that a node sends to its client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{}", self.diagnose())]
pub enum NodeError {
    /// The request cannot be decoded.
    Malformed(String),
    /// The request's XML cannot be parsed.
    InvalidCib(String),
    /// The node cannot evaluate its CIB, for this reason.
    Observation(String),
    /// The site has not finished the request in time.
    TimedOut,
    /// The node's task has ended.
    Ended,
    /// The node keeps its old settings, for this reason.
    Reload(String),
    /// The site has refused a change.
    #[error(transparent)]
    Change(#[from] Refused),
    /// The site has refused the lease of this ticket.
    Lease(String, Refused),
    /// The site has no node of this name.
    UnknownNode(String),
    /// The node that an operator has confirmed as down is a member of the ring.
    InRing(String),
    /// The fencer has rejected an operator's confirmation, for this reason.
    ConfirmationRejected(Diagnosis),
    /// The site cannot fence any node.
    FencingDisabled,
    /// An SBD device could give no proof.
    SbdUnusable {
        /// The device's name.
        device: String,
        /// The node that was to be fenced.
        node: String,
        /// The missing precondition.
        obstacle: Obstacle,
    },
    /// No fence device covers this node.
    NoDeviceFor(String),
    /// The node's devices can switch it, but cannot prove the result.
    NoProof {
        /// The node that was to be fenced.
        node: String,
        /// The names of its devices.
        devices: Vec<String>,
    },
    /// The site has no device that could switch a node on.
    NoPowerSwitch,
    /// Power for this node could falsify the proof of a running fencing.
    NotKnownOff(String),
    /// The devices have failed to switch this node.
    NotSwitched(String),
}

impl Diagnose for NodeError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Malformed(reason) => {
                Diagnosis::unchanged(format!("the request cannot be read: {reason}"))
            }
            Self::InvalidCib(reason) => Diagnosis::unchanged(format!("this is no CIB: {reason}")),
            Self::Observation(reason) | Self::Reload(reason) => Diagnosis::new(reason),
            Self::TimedOut => Diagnosis::new(format!("not answered within {ANSWER:?}"))
                .effect("the site may still do it")
                .remedy(remedy!("ask for its state")),
            Self::Ended => {
                Diagnosis::new("this node of the site has ended").remedy(remedy!("see its log"))
            }
            Self::Change(error) => error.diagnose(),
            Self::Lease(ticket, refusal) => refusal.diagnose().context(format!("ticket {ticket}")),
            Self::UnknownNode(node) => Diagnosis::unchanged(format!("there is no node {node}")),
            Self::InRing(node) => {
                Diagnosis::unchanged(format!("{node} is in the ring: it is not down"))
            }
            Self::ConfirmationRejected(diagnosis) => diagnosis.clone(),
            Self::FencingDisabled => {
                Diagnosis::unchanged("fencing is off, or no fence device is configured rightly")
            }
            Self::SbdUnusable { device, node, obstacle } => {
                Diagnosis::unchanged(format!("{device} cannot fence {node}: {obstacle}"))
                    .remedy(obstacle.next_step(device))
            }
            Self::NoDeviceFor(node) => {
                Diagnosis::unchanged(format!("no fence device is for {node}"))
                    .remedy(remedy!("docs/fencing.md says which devices can"))
            }
            Self::NoProof { node, devices } => Diagnosis::unchanged(format!(
                "{} cannot prove that {node} is off",
                devices.join(" and ")
            ))
            .remedy(remedy!("docs/fencing.md says which devices can")),
            Self::NoPowerSwitch => Diagnosis::unchanged("this site has no fence device")
                .remedy(remedy!("press the power button")),
            Self::NotKnownOff(node) => {
                Diagnosis::unchanged(format!("{node} is not known to be off"))
                    .remedy(remedy!("see {}", Tierce::Cluster))
            }
            Self::NotSwitched(node) => Diagnosis::new(format!("no device has switched {node}"))
                .effect("it may still be off")
                .remedy(remedy!("{} says why", Tierce::FenceTest)),
        }
    }
}
