//! Resource specifications, agent names and actions, and their validation.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;

use crate::limits::{DEFAULT_ACTION_TIMEOUT, MAX_NAME_BYTES, MAX_PARAMS_PER_RESOURCE};
use crate::{Error, Result};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AgentClass {
    /// An Open Cluster Framework agent.
    Ocf {
        /// The subdirectory of `resource.d`.
        provider: String,
    },
    /// An init script. Under systemd, its unit is used instead.
    Lsb,
    Systemd,
    /// The init script of that name if one exists, otherwise the systemd unit.
    Service,
}

/// An agent's full name, as in `ocf:heartbeat:IPaddr2`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AgentName {
    pub class: AgentClass,
    /// The last component of the name, such as `IPaddr2`.
    pub agent_type: String,
}

impl FromStr for AgentName {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || Error::InvalidAgentName { found: text.to_owned() };
        let (class, rest) = text.split_once(':').ok_or_else(invalid)?;
        let (class, agent_type) = match class {
            "ocf" => {
                let (provider, agent_type) = rest.split_once(':').ok_or_else(invalid)?;
                validate_file_name("provider", provider)?;
                (AgentClass::Ocf { provider: provider.to_owned() }, agent_type)
            }
            "lsb" => (AgentClass::Lsb, rest),
            "systemd" => (AgentClass::Systemd, rest),
            "service" => (AgentClass::Service, rest),
            _ => return Err(invalid()),
        };
        validate_file_name("agent", agent_type)?;
        if class == AgentClass::Systemd && crate::full_unit_name(agent_type).contains("@.") {
            return Err(Error::MissingUnitInstance { template: agent_type.to_owned() });
        }
        Ok(Self { class, agent_type: agent_type.to_owned() })
    }
}

impl fmt::Display for AgentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.class {
            AgentClass::Ocf { provider } => write!(f, "ocf:{provider}:{}", self.agent_type),
            AgentClass::Lsb => write!(f, "lsb:{}", self.agent_type),
            AgentClass::Systemd => write!(f, "systemd:{}", self.agent_type),
            AgentClass::Service => write!(f, "service:{}", self.agent_type),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActionTimeouts {
    pub start: Duration,
    pub stop: Duration,
    /// Also applies to all other actions except start and stop.
    pub monitor: Duration,
}

impl Default for ActionTimeouts {
    fn default() -> Self {
        Self {
            start: DEFAULT_ACTION_TIMEOUT,
            stop: DEFAULT_ACTION_TIMEOUT,
            monitor: DEFAULT_ACTION_TIMEOUT,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceSpec {
    /// The resource's id, unique on this node.
    pub id: String,
    pub agent: AgentName,
    /// Parameters for the agent (OCF only).
    pub params: BTreeMap<String, String>,
    pub timeouts: ActionTimeouts,
    pub monitor_interval: Duration,
    /// The operator's declaration of whether killing the resource's processes ends all its effects.
    pub declared_contained: Option<bool>,
}

impl ResourceSpec {
    /// A resource without parameters and with the default timeouts.
    ///
    /// # Errors
    ///
    /// Fails if `id` or `agent` is not a valid name.
    pub fn new(id: impl Into<String>, agent: &str) -> Result<Self> {
        let spec = Self {
            id: id.into(),
            agent: agent.parse()?,
            params: BTreeMap::new(),
            timeouts: ActionTimeouts::default(),
            monitor_interval: Duration::from_secs(10),
            declared_contained: None,
        };
        spec.validate()?;
        Ok(spec)
    }

    #[must_use]
    pub fn with_param(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.params.insert(name.into(), value.into());
        self
    }

    /// Checks that all names are safe in paths and environment variables. The executor repeats the
    /// check before each action.
    ///
    /// # Errors
    ///
    /// Fails on an invalid name, on a NUL in a value, or with more than `MAX_PARAMS_PER_RESOURCE`
    /// parameters.
    pub fn validate(&self) -> Result<()> {
        // Clone instances are named "id:0".
        validate_name("resource id", &self.id, &[':'])?;
        validate_file_name("agent", &self.agent.agent_type)?;
        if let AgentClass::Ocf { provider } = &self.agent.class {
            validate_file_name("provider", provider)?;
        }
        if self.params.len() > MAX_PARAMS_PER_RESOURCE {
            return Err(Error::InvalidSetting {
                setting: "number of parameters",
                found: self.params.len().to_string(),
                allowed: format!("up to {MAX_PARAMS_PER_RESOURCE}"),
            });
        }
        for (name, value) in &self.params {
            validate_env_var("parameter", name, value)?;
        }
        Ok(())
    }

    pub(crate) fn timeout_for(&self, action: Action) -> Duration {
        match action {
            Action::Start => self.timeouts.start,
            Action::Stop => self.timeouts.stop,
            _ => self.timeouts.monitor,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Start,
    Stop,
    Monitor,
    Promote,
    Demote,
    /// Informs a clone instance about actions on the other instances.
    Notify,
    /// The source node's half of a live migration.
    MigrateTo,
    /// The target node's half of a live migration.
    MigrateFrom,
    /// Applies changed parameters without a restart (`reload-agent`).
    Reload,
    /// The `reload` action of agents older than OCF 1.1.
    LegacyReload,
    ValidateAll,
    MetaData,
}

impl Action {
    /// Returns the argument that is passed to the agent.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Monitor => "monitor",
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Notify => "notify",
            Self::MigrateTo => "migrate_to",
            Self::MigrateFrom => "migrate_from",
            Self::Reload => "reload-agent",
            Self::LegacyReload => "reload",
            Self::ValidateAll => "validate-all",
            Self::MetaData => "meta-data",
        }
    }

    /// A read-only action starts nothing, so a stop may interrupt it.
    pub const fn is_read_only(self) -> bool {
        matches!(self, Self::Monitor | Self::ValidateAll | Self::MetaData)
    }

    /// Includes more than starts, because many agents restart their daemon to change its role or
    /// its parameters.
    pub(crate) const fn may_leave_daemon(self) -> bool {
        !self.is_read_only() && !matches!(self, Self::Stop | Self::MigrateTo)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Options for a single invocation of an action.
#[derive(Debug, Clone, Default)]
pub struct ActionContext {
    /// Additional variables, such as `TIERCE_TICKET` and `TIERCE_TERM`.
    pub env: BTreeMap<String, String>,
    /// The tickets that the resource depends on, for a start, a promotion or a probe. A start
    /// without tickets gets no cgroup, except for an instance of a promotable clone.
    pub tickets: Vec<String>,
    /// Depth of a monitor (`OCF_CHECK_LEVEL`).
    pub check_level: Option<u32>,
    /// A probe is a one-off monitor, which the agent sees with interval zero.
    pub is_probe: bool,
    /// Overrides the resource's timeout.
    pub timeout: Option<Duration>,
    /// An operator has supplied the parameters, which override those recorded at the start.
    pub is_run_by_operator: bool,
}

impl ActionContext {
    pub(crate) fn validate(&self) -> Result<()> {
        self.env.iter().try_for_each(|(name, value)| validate_env_var("variable", name, value))
    }
}

/// Names become path components, so they must not be able to escape the directory.
fn validate_file_name(kind: &'static str, name: &str) -> Result<()> {
    validate_name(kind, name, &[])
}

fn validate_name(kind: &'static str, name: &str, also_allowed: &[char]) -> Result<()> {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@' | '\\');
    let all_safe = name.chars().all(|c| is_safe(c) || also_allowed.contains(&c));
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with('.') || !all_safe {
        return Err(Error::InvalidName {
            kind,
            found: name.to_owned(),
            hint: "use letters, digits and . _ - @, without a leading dot",
        });
    }
    Ok(())
}

fn validate_env_var(kind: &'static str, name: &str, value: &str) -> Result<()> {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(is_safe) {
        let hint = "use letters, digits and . _ -";
        return Err(Error::InvalidName { kind, found: name.to_owned(), hint });
    }
    if value.contains('\0') {
        let hint = "its value may not contain a zero byte";
        return Err(Error::InvalidName { kind, found: name.to_owned(), hint });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_names_round_trip() {
        for name in ["ocf:heartbeat:Dummy", "lsb:foo", "systemd:foo@1.service", "service:foo"] {
            assert_eq!(name.parse::<AgentName>().unwrap().to_string(), name);
        }
        let dummy: AgentName = "ocf:heartbeat:Dummy".parse().unwrap();
        assert_eq!(dummy.class, AgentClass::Ocf { provider: "heartbeat".into() });
    }

    #[test]
    fn malformed_and_path_traversing_names_are_rejected() {
        for name in [
            "",
            "Dummy",
            "ocf:Dummy",
            "ocf::Dummy",
            "ocf:heartbeat:",
            "lsb:",
            "lsb:../sh",
            "ocf:..:Dummy",
            "ocf:a/b:Dummy",
            "lsb:a b",
            "upstart:x",
            "stonith:x",
            "lsb:x:y",
        ] {
            assert!(name.parse::<AgentName>().is_err(), "{name:?} was accepted");
        }
        assert!(ResourceSpec::new("a/b", "lsb:x").is_err());
        let spec = ResourceSpec::new("web:0", "lsb:x").unwrap();
        assert!(spec.clone().with_param("ip=", "x").validate().is_err());
        assert!(spec.clone().with_param("ip", "a\0b").validate().is_err());
        assert!(spec.with_param("ip", "a b=c\n").validate().is_ok());
    }
}
