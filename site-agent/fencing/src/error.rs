//! Errors that are found before anything is switched.

use tierce_remedy::{Diagnose, Diagnosis, remedy};

/// Errors of configuration and of the fencer itself. What goes wrong at a device is a
/// [`Failure`](crate::Failure), and part of the [`Outcome`](crate::Outcome).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum FencingError {
    InvalidAgent {
        device: String,
        agent: String,
    },
    /// A parameter is malformed or unsafe.
    InvalidParameter {
        device: String,
        name: String,
        reason: String,
        remedy: String,
    },
    InvalidLevel {
        level: u8,
        /// A node name or a pattern.
        target: String,
        reason: String,
    },
    /// A device name is duplicated, or there are too many devices.
    InvalidConfiguration {
        reason: String,
    },
    ConfirmationRefused {
        node: String,
        reason: String,
        remedy: &'static str,
    },
    NoSuchDevice(String),
    FencerStopped,
}

impl Diagnose for FencingError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::InvalidAgent { device, agent } => {
                Diagnosis::new(format!("device {device}: {agent:?} names no fence agent"))
                    .with_effect("the device is not used")
                    .with_remedy(remedy!("write stonith:fence_NAME or stonith:external/NAME"))
            }
            Self::InvalidParameter { device, name, reason, remedy } => {
                Diagnosis::new(format!("device {device}: {name}: {reason}"))
                    .with_effect("the device is not used")
                    .with_remedy(remedy!("{remedy}"))
            }
            Self::InvalidLevel { level, target, reason } => {
                Diagnosis::new(format!("fencing level {level} of {target}: {reason}"))
                    .with_effect("no device is used")
                    .with_remedy(remedy!("correct the topology"))
            }
            Self::InvalidConfiguration { reason: problem } => Diagnosis::new(problem)
                .with_effect("no device is used")
                .with_remedy(remedy!("correct the configuration")),
            Self::ConfirmationRefused { node, reason, remedy } => {
                Diagnosis::new(format!("not confirmed: {reason}"))
                    .with_effect(format!("the state of {node} is unchanged"))
                    .with_remedy(remedy!("{remedy}"))
            }
            Self::NoSuchDevice(device) => {
                Diagnosis::new(format!("there is no fence device {device}"))
                    .with_effect("nothing was done")
                    .with_remedy(remedy!("see the list of devices"))
            }
            Self::FencerStopped => Diagnosis::new("the fencer has stopped")
                .with_effect("nothing was done")
                .with_remedy(remedy!("start it again")),
        }
    }
}
