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
    /// Off, and on again once it was seen off. The answer comes with the proof, not with the power.
    Reboot,
    /// On.
    On,
    /// On at each device that wants it when a node joins: those that cut it off from storage.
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

/// How long to wait before the first order, so that of two nodes that fence each other one wins.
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

/// What an agent can be told. Agents of either family have words of their own for it.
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
    /// Off and on in one, unseen. Only for devices that cannot tell the power state.
    Reboot,
}

impl Verb {
    pub(crate) const ALL: [Self; 7] = [
        Self::Describe,
        Self::Monitor,
        Self::List,
        Self::Status,
        Self::Off,
        Self::On,
        Self::Reboot,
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
