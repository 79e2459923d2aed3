//! Classifies whether killing a resource's cgroup ends all its effects. Performs no I/O.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::{AgentClass, AgentName};

/// Whether killing a resource's cgroup ends all its effects. This decides how the resource can be
/// terminated if its stop action fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Containment {
    /// The operator has declared that killing the cgroup is sufficient.
    Declared,
    /// A service unit for which Tierce has observed no effects outside the cgroup.
    Assumed,
    /// One of Tierce's own agents, which has its own protection and gets no cgroup.
    SelfProtected,
    /// Only a reset or a fence device can terminate the resource.
    Uncontained(UncontainedReason),
}

impl Containment {
    /// Only for a contained resource does an empty cgroup prove the stop.
    pub fn is_contained(self) -> bool {
        matches!(self, Self::Declared | Self::Assumed)
    }

    /// Returns `true` if an automatic takeover of the resource's ticket requires a safeguard: a
    /// machine reset, fencing, or the operator's acceptance of the risk.
    pub fn needs_safeguard(self) -> bool {
        matches!(self, Self::Uncontained(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UncontainedReason {
    /// The configuration has `contained = false`.
    Declared,
    /// The resource is an OCF agent or init script without a `contained` setting. Tierce cannot
    /// know what such a script does.
    Undeclared,
    /// The machine has no usable cgroup v2, or Tierce is not root.
    NoCgroups,
    StartedByPacemaker,
    /// The effects of the resource's start are unknown, or it runs outside its cgroup.
    Adopted,
    /// The kernel has refused the egress rule, so packets could leave after the lease.
    NoEgressRule,
    /// The ticket covers only the promotion, so the processes outlive the lease.
    PromotionOnly,
    /// With the loss policy `freeze`, no guard terminates the resource.
    FreezePolicy,
    /// The kernel serves the data store, so it has no process.
    BlockDevice,
    /// The systemd unit has effects outside its cgroup.
    #[serde(rename = "unit")]
    UnitEscape(CgroupEscape),
}

/// A sign that a unit has effects outside its cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CgroupEscape {
    /// A mount, or another unit type whose effect is not a process.
    NotAService,
    /// The unit is active without a process.
    NoMainProcess,
    /// A process of the unit is a client of a container or VM manager.
    ManagerClient,
    /// A process of the unit has opened a login session.
    LoginSession,
    /// An `su` session appeared while the unit started, possibly an administrator's.
    NewSession,
    /// A mount appeared while the unit started.
    Mount,
    /// An IP address appeared while the unit started.
    Address,
}

/// What this machine has observed about a resource's containment. The default describes a script
/// for which nothing suggests effects outside its cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainmentObservation {
    /// Makes the resource uncontained, even if the operator has declared otherwise.
    pub obstacle: Option<UncontainedReason>,
    pub is_unit: bool,
    /// Refutes the assumption that a unit is contained. `contained = true` overrides this evidence.
    pub escape: Option<CgroupEscape>,
}

/// `declared` is the resource's `contained` setting.
pub fn classify_containment(
    agent: &AgentName,
    declared: Option<bool>,
    observation: &ContainmentObservation,
) -> Containment {
    let reason = match (declared, *observation) {
        _ if is_self_protected(agent) => return Containment::SelfProtected,
        (Some(false), _) => UncontainedReason::Declared,
        (_, ContainmentObservation { obstacle: Some(reason), .. }) => reason,
        (Some(true), _) => return Containment::Declared,
        (None, ContainmentObservation { is_unit: false, .. }) => UncontainedReason::Undeclared,
        (None, ContainmentObservation { escape: Some(escape), .. }) => {
            UncontainedReason::UnitEscape(escape)
        }
        (None, _) => return Containment::Assumed,
    };
    Containment::Uncontained(reason)
}

pub(crate) fn is_self_protected(agent: &AgentName) -> bool {
    matches!(&agent.class, AgentClass::Ocf { provider } if provider == "tierce")
}

impl fmt::Display for Containment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Declared => f.write_str("contained (declared)"),
            Self::Assumed => f.write_str("contained (assumed)"),
            Self::SelfProtected => f.write_str("protected by its agent"),
            Self::Uncontained(reason) => write!(f, "not contained: {reason}"),
        }
    }
}

impl fmt::Display for UncontainedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Declared => "it is configured as uncontained",
            Self::Undeclared => "its script may have effects other than processes",
            Self::NoCgroups => "Tierce cannot use cgroup v2 on this machine",
            Self::StartedByPacemaker => "Pacemaker starts it",
            Self::Adopted => "Tierce did not observe its start, or it runs outside its cgroup",
            Self::NoEgressRule => "the kernel cannot drop its packets after the lease",
            Self::PromotionOnly => "the ticket covers only its promotion",
            Self::FreezePolicy => "its loss policy is freeze",
            Self::BlockDevice => "it is a block device",
            Self::UnitEscape(escape) => return escape.fmt(f),
        })
    }
}

impl fmt::Display for CgroupEscape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAService => "its unit is not a service",
            Self::NoMainProcess => "its unit has no main process",
            Self::ManagerClient => "it uses a container or VM manager",
            Self::LoginSession | Self::NewSession => "it opens a login session",
            Self::Mount => "a mount appeared when it started",
            Self::Address => "an address appeared when it started",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Containment::{Assumed, Declared, SelfProtected, Uncontained};

    #[test]
    fn declaration_overrides_escape_but_not_obstacle() {
        let program = ContainmentObservation::default();
        let unit = ContainmentObservation { is_unit: true, ..program };
        let mounts = ContainmentObservation { escape: Some(CgroupEscape::Mount), ..unit };
        let adopted = ContainmentObservation { obstacle: Some(UncontainedReason::Adopted), ..unit };
        for (agent, declared, observation, expected) in [
            ("ocf:tierce:vip", Some(true), adopted, SelfProtected),
            ("ocf:heartbeat:nginx", None, program, Uncontained(UncontainedReason::Undeclared)),
            ("ocf:heartbeat:nginx", Some(true), program, Declared),
            ("systemd:web", None, unit, Assumed),
            ("systemd:web", Some(false), unit, Uncontained(UncontainedReason::Declared)),
            (
                "systemd:web",
                None,
                mounts,
                Uncontained(UncontainedReason::UnitEscape(CgroupEscape::Mount)),
            ),
            ("systemd:web", Some(true), mounts, Declared),
            ("systemd:web", Some(true), adopted, Uncontained(UncontainedReason::Adopted)),
        ] {
            assert_eq!(
                classify_containment(&agent.parse().unwrap(), declared, &observation),
                expected
            );
        }
    }
}
