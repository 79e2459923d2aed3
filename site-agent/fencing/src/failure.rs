//! Why a device could not be used, grouped by what the operator has to do next.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::MAX_SAID;

/// The kind of a failure. Shipped agents use the same exit code for every failure, so the kind is
/// read from their output. If that does not help, it is [`FailureKind::NoReading`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureKind {
    /// User, password or key are not accepted.
    Credentials,
    /// The device's certificate is not one that can be trusted.
    Untrusted,
    /// Nobody answers at the address.
    Unreachable,
    /// The device does not have this plug, or not for this node.
    NoSuchPlug,
    /// The device understood and does not want to.
    Refused,
    /// No answer in time.
    TimedOut,
    /// The order was accepted, and the power did not change.
    VerifyFailed,
    /// The agent could not read the power state and does not say why.
    NoReading,
    /// The agent says "off", but it also says that of running machines, or cannot check at all.
    Unproven,
    /// A heuristic says that this node should not fence anybody.
    HeldBack,
    /// The agent has no such action.
    Unsupported,
    /// The agent, or a program that it needs, is not on this node.
    NotInstalled,
    /// The answer makes no sense.
    Broken,
    /// Something more urgent needed the device.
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

    /// One word for people, logs and metrics.
    pub const fn word(self) -> &'static str {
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

    /// The kind with this word.
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.word() == word)
    }

    /// What to do about it.
    pub const fn next_step(self) -> &'static str {
        match self {
            Self::Credentials => "check the address, user and password in the device's parameters",
            Self::Untrusted => "name a file with the device's certificate or its authority's",
            Self::Unreachable => "look at the device's address, cable and power",
            Self::NoSuchPlug => "correct pcmk_host_map, or name the nodes in pcmk_host_list",
            Self::Refused => "give the device's user the right to switch power",
            Self::TimedOut => "see whether the device hangs, and restart it if so",
            Self::VerifyFailed => "see which outlet really feeds the node",
            Self::NoReading => "run the agent by hand with action=status and verbose=1",
            Self::Unproven => "look at the machine, or add a device that can tell",
            Self::HeldBack => "look at this node's own network: it may be the one that is cut off",
            Self::Unsupported => "use a device that can do this beside it",
            Self::NotInstalled => "install the package that has the agent",
            Self::Broken => "see which version of the agent runs; run it by hand",
            Self::Interrupted => "nothing; it is repeated",
        }
    }

    /// Whether it is pointless to retry, or to check if the command worked anyway.
    pub(crate) const fn is_final(self) -> bool {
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

/// One failure of one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Failure {
    /// Its kind.
    pub kind: FailureKind,
    /// What the device, its agent or the system said; without secrets.
    pub said: String,
}

impl Failure {
    /// A failure. A long message is truncated.
    pub fn new(kind: FailureKind, said: impl AsRef<str>) -> Self {
        Self { kind, said: said.as_ref().trim().chars().take(MAX_SAID).collect() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.kind.word(), self.said, self.kind.next_step())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_found_by_its_own_word() {
        for kind in FailureKind::ALL {
            assert_eq!(FailureKind::of_word(kind.word()), Some(kind));
        }
        assert_eq!(FailureKind::of_word("ok"), None);
    }
}
