//! Where agents are and how they are run on this node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::limits::{DEFAULT_PARALLEL, MAX_PARALLEL, TERM_GRACE};
use crate::spec::{AgentName, Class};
use crate::systemd::unit_name;
use crate::tag::Tag;
use crate::{Error, Result};

/// How systemd is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bus {
    /// The system bus.
    System,
    /// A bus at this D-Bus address: labs and tests.
    Address(String),
}

/// The executor's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This node's name, which agents are told.
    pub node: String,
    /// Tells this executor's processes from those of another one on the same machine.
    pub owner: String,
    /// Where OCF agents are; usually `/usr/lib/ocf`.
    pub ocf_root: PathBuf,
    /// Where init scripts are.
    pub lsb_dir: PathBuf,
    /// Where agents keep their state until reboot (`HA_RSCTMP`): on tmpfs, one per node. Two
    /// nodes on one machine (a lab) must not share it.
    pub rsctmp: PathBuf,
    /// The agents' `PATH`.
    pub path: String,
    /// Actions at once, beside stops.
    pub max_parallel: usize,
    /// Between TERM and KILL.
    pub term_grace: Duration,
    /// Network namespace in which agents run (such as `/run/netns/paris`); ours when none.
    pub enter_netns: Option<PathBuf>,
    /// How systemd is reached.
    pub bus: Bus,
    /// systemd's folder of runtime units, which exists only if systemd has booted the machine.
    /// Init scripts then run as their units, and each unit gets a drop-in. `None` turns both off.
    pub runtime_unit_dir: Option<PathBuf>,
    /// Pacemaker starts the resources. The executor only confines their units, and stops them.
    pub is_foreign: bool,
}

impl Settings {
    /// The usual places of a Linux system.
    pub fn new(node: impl Into<String>) -> Self {
        let node = node.into();
        Self {
            owner: node.clone(),
            node,
            ocf_root: "/usr/lib/ocf".into(),
            lsb_dir: "/etc/init.d".into(),
            rsctmp: "/run/resource-agents".into(),
            path: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".into(),
            max_parallel: DEFAULT_PARALLEL,
            term_grace: TERM_GRACE,
            enter_netns: None,
            bus: Bus::System,
            runtime_unit_dir: Some("/run/systemd/system".into()),
            is_foreign: false,
        }
    }

    /// The tag of the actions that have this ticket in `TIERCE_TICKET`.
    pub fn tag(&self, ticket: &str) -> Tag {
        Tag::new(&self.owner, ticket)
    }

    /// The file that an agent is; none: systemd is asked to run the unit.
    pub fn program(&self, agent: &AgentName) -> Option<PathBuf> {
        match &agent.class {
            Class::Ocf { provider } => {
                let folder = self.ocf_root.join("resource.d").join(provider);
                Some(folder.join(&agent.agent_type))
            }
            Class::Lsb if self.unit(agent).is_none() => Some(self.lsb_dir.join(&agent.agent_type)),
            Class::Lsb | Class::Systemd | Class::Service => None,
        }
    }

    /// The full name of the unit that an agent stands for. `None` if the executor runs a program.
    pub(crate) fn unit(&self, agent: &AgentName) -> Option<String> {
        let name = agent.agent_type.as_str();
        match agent.class {
            Class::Ocf { .. } => None,
            Class::Systemd => Some(unit_name(name)),
            Class::Service if !self.lsb_dir.join(name).is_file() => Some(unit_name(name)),
            Class::Lsb | Class::Service if self.is_foreign => None,
            // The script would ask systemd, and report a deactivating unit as stopped.
            Class::Lsb | Class::Service => self
                .drop_in_dir()
                .map(|_| format!("{}.service", name.strip_suffix(".sh").unwrap_or(name))),
        }
    }

    /// Whether systemd has generated this agent's `unit` from its init script.
    pub(crate) fn wraps_init_script(&self, agent: &AgentName, unit: &str) -> bool {
        let is_generated = |dir: &Path| dir.with_file_name("generator.late").join(unit).is_file();
        matches!(agent.class, Class::Lsb | Class::Service)
            && self.lsb_dir.join(&agent.agent_type).is_file()
            && self.drop_in_dir().is_some_and(is_generated)
    }

    /// [`Self::runtime_unit_dir`], if systemd has booted this machine.
    pub(crate) fn drop_in_dir(&self) -> Option<&Path> {
        self.runtime_unit_dir.as_deref().filter(|dir| dir.is_dir())
    }

    pub(crate) fn check(&self) -> Result<()> {
        if !(1..=MAX_PARALLEL).contains(&self.max_parallel) {
            return Err(Error::Setting {
                what: "parallel actions",
                found: self.max_parallel.to_string(),
                allowed: format!("1 to {MAX_PARALLEL}"),
            });
        }
        if self.node.is_empty() || self.node.contains('\0') {
            return Err(Error::Setting {
                what: "node name",
                found: format!("{:?}", self.node),
                allowed: "a name".to_owned(),
            });
        }
        Ok(())
    }
}
