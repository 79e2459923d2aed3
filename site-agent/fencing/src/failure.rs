//! Failures of fence devices, grouped into kinds by what the operator must do about them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_FAILURE_MESSAGE_CHARS;

/// Third-party agents use the same exit code for every failure, so the kind is derived from their
/// error message. An unrecognized message gives [`FailureKind::NoReading`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureKind {
    /// The device rejected the user, password or key.
    Credentials,
    Untrusted,
    Unreachable,
    /// The device does not have this plug, or not for this node.
    NoSuchPlug,
    /// The device rejected a valid command, for example for lack of privilege.
    Refused,
    TimedOut,
    /// The device accepted the command, but the power did not change.
    VerifyFailed,
    /// The agent could not read the power state, or failed with an unrecognized message.
    NoReading,
    /// The agent reports "off", but also does so for running machines, or cannot check at all.
    Unproven,
    /// A heuristic such as `fence_heuristics_ping` forbids the local node to fence.
    HeldBack,
    /// The agent lacks the action, or rejects a parameter.
    Unsupported,
    /// The agent, or a program that it needs, is not on this node.
    NotInstalled,
    /// The agent crashed, or its response is malformed.
    Broken,
    /// The command was cancelled, for example because a fencing needed the device.
    Interrupted,
}

impl FailureKind {
    const ALL: [Self; 14] = [
        Self::Credentials,
        Self::Untrusted,
        Self::Unreachable,
        Self::NoSuchPlug,
        Self::Refused,
        Self::TimedOut,
        Self::VerifyFailed,
        Self::NoReading,
        Self::Unproven,
        Self::HeldBack,
        Self::Unsupported,
        Self::NotInstalled,
        Self::Broken,
        Self::Interrupted,
    ];

    /// The label in messages, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Credentials => "credentials",
            Self::Untrusted => "untrusted",
            Self::Unreachable => "unreachable",
            Self::NoSuchPlug => "no-such-plug",
            Self::Refused => "refused",
            Self::TimedOut => "timed-out",
            Self::VerifyFailed => "verify-failed",
            Self::NoReading => "no-reading",
            Self::Unproven => "unproven",
            Self::HeldBack => "held-back",
            Self::Unsupported => "unsupported",
            Self::NotInstalled => "not-installed",
            Self::Broken => "broken",
            Self::Interrupted => "interrupted",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Credentials => "check the address, user and password in the device's parameters",
            Self::Untrusted => "configure a file with the certificate of the device or its CA",
            Self::Unreachable => "check the device's address, cable and power",
            Self::NoSuchPlug => "correct pcmk_host_map, or name the nodes in pcmk_host_list",
            Self::Refused => "give the device's user the right to switch power",
            Self::TimedOut => "see whether the device hangs, and restart it if so",
            Self::VerifyFailed => "check which outlet really feeds the node",
            Self::NoReading => "run the agent by hand with action=status and verbose=1",
            Self::Unproven => "check the machine, or add a device that reports the power state",
            Self::HeldBack => "check this node's own network: it may be the one that is cut off",
            Self::Unsupported => "add a device that supports this action",
            Self::NotInstalled => "install the package that has the agent",
            Self::Broken => "check the agent's version, and run it by hand",
            Self::Interrupted => "no action needed; it is retried",
        }
    }

    /// After a permanent failure, neither a retry nor a status check is attempted.
    pub(crate) const fn is_permanent(self) -> bool {
        matches!(
            self,
            Self::Credentials
                | Self::Untrusted
                | Self::NoSuchPlug
                | Self::Unsupported
                | Self::NotInstalled
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    pub kind: FailureKind,
    /// Comes from the device, the agent or the operating system. Secrets are masked.
    pub message: String,
}

impl Failure {
    /// Trims the message and truncates it to `MAX_FAILURE_MESSAGE_CHARS`.
    pub fn new(kind: FailureKind, message: impl AsRef<str>) -> Self {
        Self {
            kind,
            message: message.as_ref().trim().chars().take(MAX_FAILURE_MESSAGE_CHARS).collect(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.kind.as_str(), self.message, self.kind.remedy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_through_its_name() {
        for kind in FailureKind::ALL {
            assert_eq!(FailureKind::from_name(kind.as_str()), Some(kind));
        }
        assert_eq!(FailureKind::from_name("ok"), None);
    }
}
