//! The requests that the fencer accepts.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// What shall become of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Off, and it stays off.
    Off,
    /// Off, and on again once it was seen off. The answer does not wait for the power to return.
    Reboot,
    /// On.
    On,
    /// Lets a joining node back in, at each device that cuts nodes off from storage.
    Unfence,
    /// Nothing; only a look.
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

/// The delay before the first command, so that one of two nodes that fence each other wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// What the devices say, and this much more (`priority-fencing-delay`).
    Plus(Duration),
    /// None at all: the node is known not to fight back.
    None,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The node.
    pub node: String,
    /// What shall become of it.
    pub action: Action,
    /// Why, for people and the history.
    pub reason: String,
    /// Time until the verdict, delays included.
    pub within: Duration,
    /// Before the first order.
    pub delay: Delay,
}

impl Request {
    /// A request with the devices' own delays.
    pub fn new(node: &str, action: Action, reason: &str, within: Duration) -> Self {
        let (node, reason) = (node.to_owned(), reason.to_owned());
        Self { node, action, reason, within, delay: Delay::Plus(Duration::ZERO) }
    }
}

/// The commands for an agent. Each family has its own names for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Say what you can.
    Describe,
    /// Is the device well?
    Monitor,
    /// Which plugs are there?
    List,
    /// Has this plug power?
    Status,
    /// Switch it off.
    Off,
    /// Switch it on.
    On,
    /// Off and on in one command, without a check. Only for devices that cannot report the power.
    Reboot,
    /// Send a non-maskable interrupt, which crashes the machine's kernel.
    Diag,
}

impl Verb {
    pub(crate) const ALL: [Self; 8] = [
        Self::Describe,
        Self::Monitor,
        Self::List,
        Self::Status,
        Self::Off,
        Self::On,
        Self::Reboot,
        Self::Diag,
    ];

    /// The word of the FenceAgentAPI.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Describe => "metadata",
            Self::Monitor => "monitor",
            Self::List => "list",
            Self::Status => "status",
            Self::Off => "off",
            Self::On => "on",
            Self::Reboot => "reboot",
            Self::Diag => "diag",
        }
    }

    /// Whether it can take power away.
    pub(crate) const fn cuts(self) -> bool {
        matches!(self, Self::Off | Self::Reboot)
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}
