//! The requests that the fencer accepts.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Switches the node off and leaves it off.
    Off,
    /// Switches the node off, verifies that, and switches it on. The outcome does not wait for the
    /// power to return.
    Reboot,
    On,
    /// Restores a joining node's access to storage or the network, on each device that can cut it
    /// off.
    Unfence,
    /// Only reads the power state.
    Status,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Reboot => "reboot",
            Self::On => "on",
            Self::Unfence => "unfence",
            Self::Status => "status",
        })
    }
}

/// The delay before the first command. If two nodes fence each other, different delays let one of
/// them survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencingDelay {
    /// The devices' configured delay plus this much (`priority-fencing-delay`).
    ConfiguredPlus(Duration),
    /// No delay at all, even if the devices configure one. Use this if the target cannot fence the
    /// local node in return.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub node: String,
    pub action: Action,
    /// Free text for logs and the history.
    pub reason: String,
    /// The time limit for the verdict, including delays.
    pub timeout: Duration,
    pub delay: FencingDelay,
}

impl Request {
    /// The request uses the devices' configured delays.
    pub fn new(node: &str, action: Action, reason: &str, timeout: Duration) -> Self {
        let (node, reason) = (node.to_owned(), reason.to_owned());
        Self { node, action, reason, timeout, delay: FencingDelay::ConfiguredPlus(Duration::ZERO) }
    }
}

/// The actions of an agent. Fence agents and heartbeat plug-ins name them differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AgentAction {
    Metadata,
    /// Checks the health of the device itself.
    Monitor,
    /// Lists the device's plugs.
    List,
    /// Reads the power state of one plug.
    Status,
    Off,
    On,
    /// Off and on in one command. Used only for SBD and for agents that cannot report the power
    /// state.
    Reboot,
    /// Sends a non-maskable interrupt, which crashes the machine's kernel.
    Diag,
}

impl AgentAction {
    pub(crate) const ALL: [Self; 8] = [
        Self::Metadata,
        Self::Monitor,
        Self::List,
        Self::Status,
        Self::Off,
        Self::On,
        Self::Reboot,
        Self::Diag,
    ];

    /// The action's name in the FenceAgentAPI.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Monitor => "monitor",
            Self::List => "list",
            Self::Status => "status",
            Self::Off => "off",
            Self::On => "on",
            Self::Reboot => "reboot",
            Self::Diag => "diag",
        }
    }

    pub(crate) const fn cuts_power(self) -> bool {
        matches!(self, Self::Off | Self::Reboot)
    }
}

impl fmt::Display for AgentAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
