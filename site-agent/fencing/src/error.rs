//! Errors that are found before anything is switched.

use tierce_remedy::{Diagnose, Diagnosis, remedy};

/// Errors of configuration and of the fencer itself. What goes wrong at a device is a
/// [`Failure`](crate::Failure), and part of the [`Outcome`](crate::Outcome).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum FencingError {
    /// The agent's name cannot be read.
    Agent {
        /// The device.
        device: String,
        /// The name as given.
        found: String,
    },
    /// A parameter makes no sense or would be dangerous.
    Parameter {
        /// The device.
        device: String,
        /// The parameter.
        name: String,
        /// What is wrong.
        why: String,
        /// What to write instead.
        next: String,
    },
    /// A level of the topology makes no sense.
    Level {
        /// Its number.
        level: u8,
        /// Node or pattern.
        target: String,
        /// What is wrong.
        why: String,
    },
    /// Something was given twice, or too much of it.
    Configuration {
        /// What is wrong.
        what: String,
    },
    /// A confirmation that is not accepted.
    Confirmation {
        /// The node.
        node: String,
        /// What is wrong.
        why: String,
        /// What to do.
        next: &'static str,
    },
    /// There is no such device.
    NoSuchDevice(String),
    /// The fencer has ended.
    Ended,
}

impl Diagnose for FencingError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Agent { device, found } => {
                Diagnosis::new(format!("device {device}: {found:?} names no fence agent"))
                    .effect("the device is not used")
                    .remedy(remedy!("write stonith:fence_NAME or stonith:external/NAME"))
            }
            Self::Parameter { device, name, why, next } => {
                Diagnosis::new(format!("device {device}: {name}: {why}"))
                    .effect("the device is not used")
                    .remedy(remedy!("{next}"))
            }
            Self::Level { level, target, why } => {
                Diagnosis::new(format!("fencing level {level} of {target}: {why}"))
                    .effect("no device is used")
                    .remedy(remedy!("correct the topology"))
            }
            Self::Configuration { what } => Diagnosis::new(what)
                .effect("nothing is used")
                .remedy(remedy!("correct the configuration")),
            Self::Confirmation { node, why, next } => {
                Diagnosis::new(format!("not confirmed: {why}"))
                    .effect(format!("{node} counts as before"))
                    .remedy(remedy!("{next}"))
            }
            Self::NoSuchDevice(device) => {
                Diagnosis::new(format!("there is no fence device {device}"))
                    .effect("nothing was done")
                    .remedy(remedy!("see the list of devices"))
            }
            Self::Ended => Diagnosis::new("fencing has ended with its process")
                .effect("nothing was done")
                .remedy(remedy!("start it again")),
        }
    }
}
