//! The mechanisms that keep a resource from running at two sites if its stop action fails or hangs.

use serde::{Deserialize, Serialize};

/// The strongest protection of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Safeguard {
    /// Tierce kills the resource's cgroup, and the kernel drops its packets.
    Cgroup,
    /// The resource uses one of Tierce's own agents or database drivers.
    #[serde(rename = "agent")]
    BuiltinAgent,
    /// The guard resets the machine.
    Reset,
    /// A takeover waits for proof that the site is off.
    Fencing,
    /// Unprotected, with the operator's explicit consent.
    #[serde(rename = "accepted")]
    RiskAccepted,
    /// Unprotected, but only an operator starts a takeover.
    #[serde(rename = "operator")]
    ManualTakeover,
    /// Unprotected, although takeovers are automatic.
    Missing,
}

impl Safeguard {
    /// Returns true if the safeguard prevents an overlap without relying on an operator.
    pub fn is_enforced(self) -> bool {
        matches!(self, Self::Cgroup | Self::BuiltinAgent | Self::Reset | Self::Fencing)
    }

    /// A phrase that continues "protected by".
    pub fn description(self) -> &'static str {
        match self {
            Self::Cgroup => "its cgroup",
            Self::BuiltinAgent => "Tierce's own agent",
            Self::Reset => "a reset of the machine",
            Self::Fencing => "proof that the site is off",
            Self::RiskAccepted => "nothing: the risk is accepted",
            Self::ManualTakeover => "the operator who grants the ticket",
            Self::Missing => "nothing",
        }
    }
}

/// The protection of one resource at the responding site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SafeguardView {
    /// The id of the resource, in agent.toml or in the CIB.
    pub resource: String,
    pub safeguard: Safeguard,
    /// Explains to operators why the resource is or is not contained.
    pub containment: String,
}
