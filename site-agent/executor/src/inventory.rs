//! The resources of a ticket at one site, as the input of [`crate::protection`].

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::containment::{Containment, Escape, Observation, Reason, classify};
use crate::{AgentName, Settings};

/// The suffixes of the units whose effect is no process.
const PASSIVE_UNITS: [&str; 3] = [".mount", ".automount", ".swap"];

/// The id under which an [`Inventory`] lists the store of a data driver.
pub const PRIMARY: &str = "primary";

/// All that ends with one ticket at one site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The resources that have an agent. Groups and clones have no entries.
    pub resources: Vec<Resource>,
    /// The sum of the configured stop timeouts along the longest chain of uncontained resources.
    pub stop_chain: Duration,
    /// The ids of the systemd units that have no recurring monitor.
    pub unmonitored_units: Vec<String>,
    /// A machine of the site contains its resources without the egress rule (C7).
    pub lacks_bpf: bool,
}

/// One resource of an [`Inventory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// Its id.
    pub id: String,
    /// In a CIB: the id of its outermost group or clone, or its own. `None` in agent.toml.
    pub top_level: Option<String>,
    /// What is known of it.
    pub containment: Containment,
    /// The state of a machine makes it uncontained, and not its configuration or its unit file.
    pub is_circumstantial: bool,
}

impl Resource {
    /// Returns a resource of agent.toml.
    pub fn new(id: &str, containment: Containment) -> Self {
        Self { id: id.to_owned(), top_level: None, containment, is_circumstantial: false }
    }

    /// Adds what an executor has observed. That can only make the resource uncontained.
    pub fn observe(&mut self, observed: Containment) {
        let Containment::Uncontained(reason) = observed else { return };
        if self.containment.is_contained() {
            self.containment = observed;
            self.is_circumstantial = match reason {
                Reason::Unit(escape) => {
                    matches!(escape, Escape::Mount | Escape::Address | Escape::NewSession)
                }
                _ => true,
            };
        }
    }
}

/// Whether systemd runs this agent on this machine.
pub fn is_unit(agent: &str) -> bool {
    agent.parse::<AgentName>().is_ok_and(|agent| Settings::new("").unit(&agent).is_some())
}

/// Whether Pacemaker starts this agent through systemd. It runs an init script itself.
pub fn is_foreign_unit(agent: &str) -> bool {
    let settings = Settings { is_foreign: true, ..Settings::new("") };
    agent.parse::<AgentName>().is_ok_and(|agent| settings.unit(&agent).is_some())
}

/// Classifies a resource before its first probe, for a machine with cgroups. It asks no daemon, and
/// only checks whether systemd runs the agent. An invalid agent name counts as undeclared.
pub fn expected_containment(agent: &str, declared: Option<bool>) -> Containment {
    let Ok(agent) = agent.parse::<AgentName>() else {
        return Containment::Uncontained(Reason::Undeclared);
    };
    let settings = Settings::new("");
    let unit = settings.unit(&agent);
    let escape = unit.as_deref().and_then(|unit| {
        if PASSIVE_UNITS.iter().any(|suffix| unit.ends_with(suffix)) {
            return Some(Escape::NotAService);
        }
        settings.wraps_init_script(&agent, unit).then_some(Escape::NoMainProcess)
    });
    classify(&agent, declared, &Observation { obstacle: None, is_unit: unit.is_some(), escape })
}
