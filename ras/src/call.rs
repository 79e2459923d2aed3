//! One call of an agent: the cluster manager's request, and the replies that it understands.
//!
//! The request comes in the environment (OCF resource agent API 1.1). Parameters are
//! `OCF_RESKEY_name`, and the manager's own values are `OCF_RESKEY_CRM_meta_name`. The reply is an
//! exit code and a one-line reason, which Pacemaker shows beside the failed action.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tierce_cib::values::parse_exact_duration;
use tokio::time::Instant;

use crate::limits::{DEFAULT_ACTION_TIMEOUT, MAX_LIST_PARAM_ITEMS, TIMEOUT_RESERVE_DIVISOR};
use crate::metadata::AgentMetadata;

/// Exit codes of the OCF resource agent API 1.1, as far as they are used here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum OcfCode {
    Ok = 0,
    /// Something failed; trying again, here or elsewhere, may help.
    GenericError = 1,
    Unimplemented = 3,
    /// The manager does not retry on this node, but does on others.
    PermissionDenied = 4,
    /// Something is missing on this node.
    NotInstalled = 5,
    /// The parameters are invalid on every node.
    NotConfigured = 6,
    NotRunning = 7,
    Promoted = 8,
    FailedPromoted = 9,
    /// The resource is running, but needs an operator's attention.
    Degraded = 190,
    DegradedPromoted = 191,
}

/// The state of a resource, as a monitor found it or an action left it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    Running,
    Promoted,
    Degraded { promoted: bool, reason: String },
    Stopped,
}

/// A failed action. The reason states what happened, its effect and the next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct ActionError {
    pub(crate) code: OcfCode,
    pub(crate) reason: String,
}

impl ActionError {
    pub(crate) fn new(code: OcfCode, reason: impl Into<String>) -> Self {
        Self { code, reason: reason.into() }
    }

    pub(crate) fn generic(reason: impl Into<String>) -> Self {
        Self::new(OcfCode::GenericError, reason)
    }

    pub(crate) fn not_configured(reason: impl Into<String>) -> Self {
        Self::new(OcfCode::NotConfigured, reason)
    }
}

impl From<std::io::Error> for ActionError {
    fn from(error: std::io::Error) -> Self {
        Self::generic(error.to_string())
    }
}

pub(crate) type Result<T, E = ActionError> = std::result::Result<T, E>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Start,
    Stop,
    Monitor,
    Promote,
    Demote,
    Notify,
    ReloadAgent,
    ValidateAll,
    MetaData,
    /// Not an OCF action: runs the long-lived keeper process, which holds routing sessions or
    /// supervises CTDB. The `start` action spawns it.
    RunKeeper,
    /// Not an OCF action: repeats the announcements of a new address in the background. The `vip`
    /// agent's `start` spawns it.
    RepeatAnnouncements,
}

impl Action {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "start" => Self::Start,
            "stop" => Self::Stop,
            "monitor" | "status" => Self::Monitor,
            "promote" => Self::Promote,
            "demote" => Self::Demote,
            "notify" => Self::Notify,
            "reload-agent" => Self::ReloadAgent,
            "validate-all" => Self::ValidateAll,
            "meta-data" => Self::MetaData,
            "keep" => Self::RunKeeper,
            "announce" => Self::RepeatAnnouncements,
            _ => return None,
        })
    }
}

/// The parameters and context of one invocation by the cluster manager.
#[derive(Debug, Clone)]
pub(crate) struct AgentCall {
    pub(crate) metadata: &'static AgentMetadata,
    pub(crate) resource_name: String,
    /// Earlier than the manager's timeout, to leave time for reporting a failure.
    pub(crate) deadline: Instant,
    /// The time between two monitors. `None` for a probe.
    pub(crate) monitor_interval: Option<Duration>,
    /// Set for a monitor of the role `Stopped`.
    pub(crate) expects_stopped: bool,
    /// `OCF_CHECK_LEVEL`: 0 for a cheap check, 10 for a thorough one.
    pub(crate) check_level: u32,
    /// The resource is an instance of a promotable clone.
    pub(crate) is_promotable: bool,
    /// Holds locks, sockets and state files. It is empty after a boot.
    pub(crate) state_dir: PathBuf,
    parameters: BTreeMap<String, String>,
}

impl AgentCall {
    /// Reads the environment. Unset variables get their usual values, so agents can be called by
    /// hand.
    pub(crate) fn from_env(
        metadata: &'static AgentMetadata,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Self {
        let mut parameters = BTreeMap::new();
        let mut others = BTreeMap::new();
        for (name, value) in environment {
            match name.strip_prefix("OCF_RESKEY_") {
                Some(name) if !is_manager_variable(name) => {
                    parameters.insert(name.to_owned(), value.trim().to_owned());
                }
                _ => {
                    others.insert(name, value);
                }
            }
        }
        let number = |name: &str| others.get(name).and_then(|v| v.trim().parse::<u64>().ok());
        let ms = |name| number(name).filter(|n| *n > 0).map(Duration::from_millis);
        let timeout = ms("OCF_RESKEY_CRM_meta_timeout").unwrap_or(DEFAULT_ACTION_TIMEOUT);
        let promoted = ["OCF_RESKEY_CRM_meta_promoted_max", "OCF_RESKEY_CRM_meta_master_max"];
        let dir = others.get("HA_RSCTMP").filter(|dir| !dir.is_empty());
        let instance = others.get("OCF_RESOURCE_INSTANCE").filter(|name| !name.is_empty());
        Self {
            metadata,
            resource_name: instance.cloned().unwrap_or_else(|| "default".to_owned()),
            deadline: Instant::now()
                + timeout / TIMEOUT_RESERVE_DIVISOR * (TIMEOUT_RESERVE_DIVISOR - 1),
            expects_stopped: others.get("OCF_RESKEY_CRM_meta_role").is_some_and(|r| r == "Stopped"),
            monitor_interval: ms("OCF_RESKEY_CRM_meta_interval"),
            check_level: number("OCF_CHECK_LEVEL").unwrap_or(0) as u32,
            is_promotable: promoted.iter().any(|name| number(name).is_some_and(|max| max > 0)),
            state_dir: dir.map_or_else(|| PathBuf::from("/run/resource-agents"), PathBuf::from),
            parameters,
        }
    }

    pub(crate) fn parameters(&self) -> &BTreeMap<String, String> {
        &self.parameters
    }

    pub(crate) fn with_parameters(&self, parameters: BTreeMap<String, String>) -> Self {
        Self { parameters, ..self.clone() }
    }

    /// Lists only the parameters that the environment sets, including unknown ones.
    pub(crate) fn parameter_names(&self) -> impl Iterator<Item = &str> {
        self.parameters.keys().map(String::as_str)
    }

    /// Falls back to the default from the meta-data if the parameter is unset or empty.
    pub(crate) fn raw_param(&self, name: &str) -> Option<&str> {
        let given = self.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty());
        given.or_else(|| self.metadata.find_parameter(name)?.default)
    }

    /// `expected` describes a valid value, for the error message.
    pub(crate) fn optional_param<T: FromStr>(
        &self,
        name: &str,
        expected: &str,
    ) -> Result<Option<T>> {
        self.raw_param(name).map(|text| Self::parse_value(name, text, expected)).transpose()
    }

    pub(crate) fn required_param<T: FromStr>(&self, name: &str, expected: &str) -> Result<T> {
        self.optional_param(name, expected)?.ok_or_else(|| self.missing_param_error(name))
    }

    /// Values are separated by whitespace or commas.
    pub(crate) fn list_param<T: FromStr>(&self, name: &str, expected: &str) -> Result<Vec<T>> {
        let items = self.raw_param(name).unwrap_or_default().split([' ', ',', '\t', '\n']);
        let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
        if items.len() > MAX_LIST_PARAM_ITEMS {
            return Err(ActionError::not_configured(format!(
                "{name} has more than {MAX_LIST_PARAM_ITEMS} values; nothing was done; shorten it"
            )));
        }
        items.into_iter().map(|item| Self::parse_value(name, item, expected)).collect()
    }

    /// Returns a value for each of the `count` items in the list `of`. A single value applies to
    /// all.
    pub(crate) fn parallel_list_param<T: FromStr + Clone>(
        &self,
        name: &str,
        expected: &str,
        (of, count): (&str, usize),
    ) -> Result<Vec<Option<T>>> {
        let values: Vec<T> = self.list_param(name, expected)?;
        match values.len() {
            0 | 1 => Ok(vec![values.first().cloned(); count]),
            length if length == count => Ok(values.into_iter().map(Some).collect()),
            _ => Err(ActionError::not_configured(format!(
                "{name} needs one value, or one for each value of {of}; nothing was done"
            ))),
        }
    }

    /// Accepts the spellings that other OCF agents accept, in any letter case. An unset parameter
    /// without a default is false.
    pub(crate) fn bool_param(&self, name: &str) -> Result<bool> {
        match self.raw_param(name).unwrap_or_default().to_ascii_lowercase().as_str() {
            "yes" | "true" | "1" | "on" => Ok(true),
            "" | "no" | "false" | "0" | "off" => Ok(false),
            other => Err(Self::invalid_param_error(name, other, "yes or no")),
        }
    }

    /// A number without a unit means seconds.
    pub(crate) fn duration_param(&self, name: &str) -> Result<Option<Duration>> {
        let Some(text) = self.raw_param(name) else { return Ok(None) };
        let time = parse_exact_duration(text)
            .ok_or_else(|| Self::invalid_param_error(name, text, "a time such as 30s"))?;
        Ok(Some(time))
    }

    pub(crate) fn missing_param_error(&self, name: &str) -> ActionError {
        let description = self.metadata.find_parameter(name).map_or("", |p| p.short_description);
        ActionError::not_configured(format!(
            "{name} is not set ({description}); nothing was done; set it"
        ))
    }

    fn parse_value<T: FromStr>(name: &str, text: &str, expected: &str) -> Result<T> {
        text.parse().map_err(|_| Self::invalid_param_error(name, text, expected))
    }

    fn invalid_param_error(name: &str, text: &str, expected: &str) -> ActionError {
        ActionError::not_configured(format!(
            "{name}={text:?} is not {expected}; nothing was done; correct it"
        ))
    }

    pub(crate) fn state_file_path(&self, extension: &str) -> PathBuf {
        self.state_file_path_for(self.metadata.name, &self.resource_name, extension)
    }

    pub(crate) fn state_file_path_for(
        &self,
        agent: &str,
        instance: &str,
        extension: &str,
    ) -> PathBuf {
        // A valid resource name has no slash, but this one is unchecked. Replace slashes, so that
        // the path stays inside the state directory.
        let instance = instance.replace('/', "_");
        self.state_dir.join(format!("tierce-{agent}-{instance}.{extension}"))
    }

    /// Returns the time `limit` from now, capped at the action's deadline.
    pub(crate) fn capped_deadline(&self, limit: Duration) -> Instant {
        self.deadline.min(Instant::now() + limit)
    }
}

/// The cluster manager sets these `OCF_RESKEY_` variables itself; they are not resource parameters.
fn is_manager_variable(name: &str) -> bool {
    name.starts_with("CRM_meta_") || name == "crm_feature_set" || name.starts_with("trace_")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::gate::METADATA;
    use tierce_tests::fuzz;

    fn call_with_env(variables: &[(&str, &str)]) -> AgentCall {
        AgentCall::from_env(
            &METADATA,
            variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())),
        )
    }

    #[test]
    fn deadline_precedes_manager_timeout() {
        let call = call_with_env(&[("OCF_RESKEY_CRM_meta_timeout", "10000")]);
        let remaining = call.deadline - Instant::now();
        assert!(
            remaining <= Duration::from_secs(9) && remaining > Duration::from_secs(8),
            "{remaining:?}"
        );
    }

    #[test]
    fn manager_variables_are_not_parameters() {
        let call = call_with_env(&[
            ("OCF_RESKEY_ip", " 192.0.2.1, 192.0.2.2 "),
            ("OCF_RESKEY_CRM_meta_interval", "10000"),
            ("OCF_RESKEY_crm_feature_set", "3.16.1"),
            ("OCF_RESKEY_CRM_meta_master_max", "1"),
        ]);
        assert_eq!(call.parameter_names().collect::<Vec<_>>(), ["ip"]);
        assert_eq!(call.list_param::<std::net::IpAddr>("ip", "an address").unwrap().len(), 2);
        assert_eq!(call.monitor_interval, Some(Duration::from_secs(10)));
        assert!(call.is_promotable);
    }

    #[test]
    fn durations_parse_like_pacemaker() {
        let ms = |n| Some(Duration::from_millis(n));
        let cases =
            [("30", ms(30_000)), ("500ms", ms(500)), ("2min", ms(120_000)), ("1 s", ms(1000))];
        for (text, expected) in cases {
            assert_eq!(parse_exact_duration(text), expected, "{text}");
        }
        for text in ["", "s", "-1", "1.5s", "1 week", "99999999999"] {
            assert_eq!(parse_exact_duration(text), None, "{text}");
        }
    }

    #[test]
    fn arbitrary_environment_never_panics() {
        let samples =
            ["ip=192.0.2.1\0lease=30s", "lease=99999999999999999999h", "ip=,,;\0lease=1d"]
                .map(|text| text.as_bytes().to_vec());
        bolero::check!().for_each(|bytes: &[u8]| {
            for bytes in fuzz::raw_and_mutated(&samples, bytes) {
                let text = String::from_utf8_lossy(&bytes).into_owned();
                let variables = text.split('\0').filter_map(|pair| pair.split_once('='));
                let variables = variables.map(|(n, v)| (format!("OCF_RESKEY_{n}"), v.to_owned()));
                let call = AgentCall::from_env(&METADATA, variables);
                let _ = call.metadata.validate_parameters(&call);
                let _ = call.list_param::<std::net::IpAddr>("ip", "an address");
                let _ = (
                    call.duration_param("lease"),
                    call.bool_param("lease"),
                    call.state_file_path("note"),
                );
            }
        });
    }
}
