//! Errors that are found before anything is switched.

/// Errors of configuration and of the fencer itself. What goes wrong at a device is a
/// [`Failure`](crate::Failure), and part of the [`Outcome`](crate::Outcome).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FencingError {
    /// The agent's name cannot be read.
    #[error(
        "device {device}: {found:?} names no fence agent; the device is not used; write \
         stonith:fence_NAME or stonith:external/NAME"
    )]
    Agent {
        /// The device.
        device: String,
        /// The name as given.
        found: String,
    },
    /// A parameter makes no sense or would be dangerous.
    #[error("device {device}: {name}: {why}; the device is not used; {next}")]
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
    #[error("fencing level {level} of {target}: {why}; no device is used; correct the topology")]
    Level {
        /// Its number.
        level: u8,
        /// Node or pattern.
        target: String,
        /// What is wrong.
        why: String,
    },
    /// Something was given twice, or too much of it.
    #[error("{what}; nothing is used; correct the configuration")]
    Configuration {
        /// What is wrong.
        what: String,
    },
    /// A confirmation that is not accepted.
    #[error("not confirmed: {why}; {node} counts as before; {next}")]
    Confirmation {
        /// The node.
        node: String,
        /// What is wrong.
        why: String,
        /// What to do.
        next: &'static str,
    },
    /// There is no such device.
    #[error("there is no fence device {0}; nothing was done; see the list of devices")]
    NoSuchDevice(String),
    /// The fencer has ended.
    #[error("fencing has ended with its process; nothing was done; start it again")]
    Ended,
}
