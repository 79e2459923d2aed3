//! Decides whether the end of a resource's cgroup is the end of all its effects. It does no I/O.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::spec::{AgentName, Class};

/// What ends a resource if its stop action does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Containment {
    /// Its cgroup, as the operator has declared.
    Declared,
    /// Its cgroup: it is a service unit, and Tierce has seen nothing leave it.
    Assumed,
    /// One of Tierce's own agents, which has its own protection and gets no cgroup.
    SelfProtected,
    /// Only a reset or a fence device.
    Uncontained(Reason),
}

impl Containment {
    /// Whether an empty cgroup proves that the resource has stopped.
    pub fn is_contained(self) -> bool {
        matches!(self, Self::Declared | Self::Assumed)
    }

    /// Whether an automatic ticket needs a reset, fencing or the operator's acceptance for it.
    pub fn needs_choice(self) -> bool {
        matches!(self, Self::Uncontained(_))
    }
}

/// The reason why a resource is not contained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The operator has declared that it is not.
    Declared,
    /// Tierce cannot know what an OCF agent or an init script does.
    Undeclared,
    /// The machine has no usable cgroup v2, or Tierce is not root.
    NoCgroups,
    /// Pacemaker starts it.
    Foreign,
    /// It was found running outside its cgroup.
    Adopted,
    /// The kernel has refused the rule that drops its packets after the lease.
    NoRule,
    /// The ticket covers only its promotion, so its processes outlive the lease.
    Promotion,
    /// Its loss policy is freeze, so no guard ends it.
    FreezePolicy,
    /// Its unit has effects outside the cgroup.
    Unit(Escape),
}

/// A sign that a unit has effects outside its cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Escape {
    /// It is a mount or another type of unit whose effect is no process.
    NotAService,
    /// It is active without a process.
    NoMainProcess,
    /// One of its processes is a client of a container or VM manager.
    ManagerClient,
    /// One of its processes has opened a login session.
    LoginSession,
    /// A session of `su` has appeared with its start. It may be an administrator's.
    NewSession,
    /// A mount has appeared with its start.
    Mount,
    /// An address has appeared with its start.
    Address,
}

/// What is known of a resource on one machine. The default is a program without any obstacle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// What keeps the kernel from ending the resource. No declaration overrides it.
    pub obstacle: Option<Reason>,
    /// systemd runs it as a unit.
    pub is_unit: bool,
    /// What speaks against the assumption that the unit is contained.
    pub escape: Option<Escape>,
}

/// Classifies a resource. `declared` is the operator's `contained`.
pub fn classify(
    agent: &AgentName,
    declared: Option<bool>,
    observation: &Observation,
) -> Containment {
    let reason = match (declared, *observation) {
        _ if is_self_protected(agent) => return Containment::SelfProtected,
        (Some(false), _) => Reason::Declared,
        (_, Observation { obstacle: Some(reason), .. }) => reason,
        (Some(true), _) => return Containment::Declared,
        (None, Observation { is_unit: false, .. }) => Reason::Undeclared,
        (None, Observation { escape: Some(escape), .. }) => Reason::Unit(escape),
        (None, _) => return Containment::Assumed,
    };
    Containment::Uncontained(reason)
}

pub(crate) fn is_self_protected(agent: &AgentName) -> bool {
    matches!(&agent.class, Class::Ocf { provider } if provider == "tierce")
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

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Declared => "the configuration says so",
            Self::Undeclared => "its script may have effects other than processes",
            Self::NoCgroups => "Tierce cannot use cgroup v2 on this machine",
            Self::Foreign => "Pacemaker starts it",
            Self::Adopted => "it was found running outside its cgroup",
            Self::NoRule => "the kernel cannot drop its packets after the lease",
            Self::Promotion => "the ticket covers only its promotion",
            Self::FreezePolicy => "its loss policy is freeze",
            Self::Unit(escape) => return escape.fmt(f),
        })
    }
}

impl fmt::Display for Escape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAService => "its unit is not a service",
            Self::NoMainProcess => "its unit has no main process",
            Self::ManagerClient => "it uses a container or VM manager",
            Self::LoginSession | Self::NewSession => "it opens a login session",
            Self::Mount => "a mount appeared with its start",
            Self::Address => "an address appeared with its start",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Containment::{Assumed, Declared, SelfProtected, Uncontained};

    #[test]
    fn a_declaration_overrides_an_assumption_but_no_obstacle() {
        let program = Observation::default();
        let unit = Observation { is_unit: true, ..program };
        let mounts = Observation { escape: Some(Escape::Mount), ..unit };
        let adopted = Observation { obstacle: Some(Reason::Adopted), ..unit };
        for (agent, declared, observation, expected) in [
            ("ocf:tierce:vip", Some(true), adopted, SelfProtected),
            ("ocf:heartbeat:nginx", None, program, Uncontained(Reason::Undeclared)),
            ("ocf:heartbeat:nginx", Some(true), program, Declared),
            ("systemd:web", None, unit, Assumed),
            ("systemd:web", Some(false), unit, Uncontained(Reason::Declared)),
            ("systemd:web", None, mounts, Uncontained(Reason::Unit(Escape::Mount))),
            ("systemd:web", Some(true), mounts, Declared),
            ("systemd:web", Some(true), adopted, Uncontained(Reason::Adopted)),
        ] {
            assert_eq!(classify(&agent.parse().unwrap(), declared, &observation), expected);
        }
    }
}
