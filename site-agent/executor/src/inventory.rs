//! The resources of a ticket at one site, as the input of [`crate::protection`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::containment::{
    CgroupEscape, Containment, ContainmentObservation, UncontainedReason, classify_containment,
};
use crate::{AgentName, Settings};

/// These unit types have an effect that is not a process, so a cgroup cannot contain them.
const NON_PROCESS_UNIT_SUFFIXES: [&str; 3] = [".mount", ".automount", ".swap"];

/// The id under which an [`Inventory`] lists the database or volume that a data driver manages.
pub const DATA_STORE_RESOURCE_ID: &str = "primary";

/// Everything that must stop when one site loses one ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The resources that have an agent. Groups and clones have no entries.
    pub resources: Vec<Resource>,
    /// The sum of the configured stop timeouts along the longest chain of uncontained resources.
    pub stop_chain_duration: Duration,
    /// The ids of the systemd units that have no recurring monitor.
    pub unmonitored_units: Vec<String>,
    /// The ids of the resources in a CIB that control DRBD, unless they are declared site-local.
    pub drbd_resources: Vec<String>,
    /// Set if a machine of the site forbids the `bpf` system call. Its contained resources then
    /// have no egress rule to drop their packets after the lease (rule C7).
    pub lacks_bpf: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    pub id: String,
    /// For a resource in a CIB, the id of its outermost group or clone, or else its own id. `None`
    /// for a resource in agent.toml.
    pub top_level_id: Option<String>,
    pub containment: Containment,
    /// Uncontained only because of a machine's current state, not because of the configuration or
    /// unit file.
    pub is_uncontained_by_machine_state: bool,
}

impl Resource {
    /// For a resource from agent.toml, which belongs to no group or clone.
    pub fn new(id: &str, containment: Containment) -> Self {
        Self {
            id: id.to_owned(),
            top_level_id: None,
            containment,
            is_uncontained_by_machine_state: false,
        }
    }

    /// Takes over `observed` only if it makes a contained resource uncontained.
    pub fn downgrade_containment(&mut self, observed: Containment) {
        let Containment::Uncontained(reason) = observed else { return };
        if self.containment.is_contained() {
            self.containment = observed;
            self.is_uncontained_by_machine_state = match reason {
                UncontainedReason::UnitEscape(escape) => {
                    matches!(
                        escape,
                        CgroupEscape::Mount | CgroupEscape::Address | CgroupEscape::NewSession
                    )
                }
                _ => true,
            };
        }
    }
}

/// Recognizes the OCF agents, the init script and the units that start or promote DRBD.
pub fn is_drbd_agent(agent: &str) -> bool {
    let name = agent.rsplit(':').next().and_then(|name| name.split(['@', '.']).next());
    matches!(name, Some("drbd" | "drbd-promote" | "drbd-services"))
}

pub fn is_systemd_unit(agent: &str) -> bool {
    agent
        .parse::<AgentName>()
        .is_ok_and(|agent| Settings::new("").agent_unit_name(&agent).is_some())
}

/// Unlike Tierce, Pacemaker runs init scripts directly, so they do not count as units here.
pub fn is_unit_under_pacemaker(agent: &str) -> bool {
    let settings = Settings { is_pacemaker_managed: true, ..Settings::new("") };
    agent.parse::<AgentName>().is_ok_and(|agent| settings.agent_unit_name(&agent).is_some())
}

/// Classifies a resource before its first probe, assuming that cgroups work. Contacts no daemon. An
/// invalid agent name counts as undeclared.
pub fn expected_containment(agent: &str, declared: Option<bool>) -> Containment {
    let Ok(agent) = agent.parse::<AgentName>() else {
        return Containment::Uncontained(UncontainedReason::Undeclared);
    };
    let settings = Settings::new("");
    let unit = settings.agent_unit_name(&agent);
    let escape = unit.as_deref().and_then(|unit| {
        if NON_PROCESS_UNIT_SUFFIXES.iter().any(|suffix| unit.ends_with(suffix)) {
            return Some(CgroupEscape::NotAService);
        }
        settings.wraps_init_script(&agent, unit).then_some(CgroupEscape::NoMainProcess)
    });
    classify_containment(
        &agent,
        declared,
        &ContainmentObservation { obstacle: None, is_unit: unit.is_some(), escape },
    )
}
