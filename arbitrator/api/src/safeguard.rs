//! What keeps a resource from running at two sites if its stop action fails or hangs.

use serde::{Deserialize, Serialize};

/// The strongest protection of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Safeguard {
    /// Tierce kills its cgroup, and the kernel drops its packets.
    Cgroup,
    /// It is one of Tierce's own agents or database drivers.
    Agent,
    /// The guard resets the machine.
    Reset,
    /// A takeover waits for proof that the site is off.
    Fencing,
    /// Nothing, and the operator has accepted that.
    Accepted,
    /// Nothing, but only an operator starts a takeover.
    Operator,
    /// Nothing, although the ticket is automatic.
    Missing,
}

impl Safeguard {
    /// Whether it excludes an overlap without an operator's care.
    pub fn is_enforced(self) -> bool {
        matches!(self, Self::Cgroup | Self::Agent | Self::Reset | Self::Fencing)
    }

    /// A phrase that continues "protected by".
    pub fn description(self) -> &'static str {
        match self {
            Self::Cgroup => "its cgroup",
            Self::Agent => "Tierce's own agent",
            Self::Reset => "a reset of the machine",
            Self::Fencing => "proof that the site is off",
            Self::Accepted => "nothing: the risk is accepted",
            Self::Operator => "the operator who grants the ticket",
            Self::Missing => "nothing",
        }
    }
}

/// The protection of one resource at the site that answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafeguardView {
    /// The id of the resource, in agent.toml or in the CIB.
    pub resource: String,
    /// What protects it.
    pub safeguard: Safeguard,
    /// Whether it is contained and why, for people.
    pub containment: String,
}
