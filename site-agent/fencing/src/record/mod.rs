//! Records a fence agent's exchanges with a real device, and turns them into a device file for the
//! fence simulator. Secrets are removed.
//!
//! Data flow: the unmodified agent runs with `tap.py` → `dialogue` (requests and responses) →
//! `sensitive` and `redact` (pseudonyms) → `device_file` (rules, and the labels for "on" and
//! "off").
//!
//! For operators: docs/how-to/fence-record.md.

mod device_file;
mod dialogue;
mod redact;
mod sensitive;

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use device_file::SimulatorDeviceFile;
use dialogue::Dialogue;
use redact::Pseudonymizer;
pub use redact::Replacement;

use crate::agents::{self, AgentDirs, fence, python};
use crate::core::{DeviceCommand, DeviceResponse, OperationId, PowerState};
use crate::device::{Agent, Device, Outlet};
use crate::failure::{Failure, FailureKind};
use crate::io::process;
use crate::metadata::AgentMetadata;
use crate::parameter;
use crate::program::canonical_parameter_name;
use crate::request::AgentAction;

/// The node name that the agent gets during a recording. Agents expect one, but it need not be
/// real.
const PLACEHOLDER_NODE: &str = "n1";
/// The prefix of the output line in which `tap.py` prints the agent's recorded traffic as JSON.
const TRAFFIC_LINE_PREFIX: &str = "\nTap: ";

/// One plug of a device that is to be recorded.
#[derive(Clone, Debug)]
pub struct RecordingTarget {
    outlet: Outlet,
    /// False for a BMC, which has no plugs.
    has_plug: bool,
}

/// The result of a recording: a device file for the fence simulator, and a report of what was
/// redacted in it.
#[derive(Clone, Debug)]
pub struct Recording {
    /// TOML, as docs/how-to/fence-simulator.md describes it.
    pub device_file_toml: String,
    pub replacements: Vec<Replacement>,
    /// The words that the operator should review for private data. They remain in the device file,
    /// and do not occur in the agent's source code.
    pub unredacted_words: Vec<String>,
    /// A warning for the operator if `status` did not report the expected power state. The device
    /// file contains the responses anyway.
    pub power_state_warning: Option<String>,
}

#[derive(Clone, Debug)]
struct AgentRun {
    action: AgentAction,
    dialogue: Dialogue,
}

fn unsupported_failure(message: impl AsRef<str>) -> Failure {
    Failure::new(FailureKind::Unsupported, message)
}

#[derive(Debug, thiserror::Error)]
pub enum RecordingTargetError {
    /// The parameter is `action` or starts with `pcmk_`, and so has no meaning in a recording.
    #[error("{0} has no meaning here; name the plug with plug=PLUG")]
    ReservedParameter(String),
    /// The agent would strip characters from this parameter's value.
    #[error("{0} is in quotes or ends with a space; remove the quotes or the space")]
    QuotedValue(String),
    #[error("{0} is given twice, perhaps under two names")]
    DuplicateParameter(String),
    #[error("{0} has failed, or has printed nothing")]
    ScriptFailed(String),
    #[error("a recording covers one plug; name only one")]
    SeveralPlugs,
    /// The agent or a parameter failed the checks of `Device::new`.
    #[error(transparent)]
    Device(#[from] crate::FencingError),
}

impl RecordingTarget {
    /// Runs each `*_script` parameter once and substitutes its output, so that the agent gets
    /// exactly the text that is later redacted.
    ///
    /// # Errors
    ///
    /// Fails if a parameter is reserved, quoted, duplicated or invalid, if a script fails, or if
    /// `plug` names several plugs. The error never contains a secret.
    pub fn new(agent: &str, parameters: &[(String, String)]) -> Result<Self, RecordingTargetError> {
        let mut by_name = BTreeMap::new();
        for (name, value) in parameters {
            if name.starts_with("pcmk_") || name == "action" {
                return Err(RecordingTargetError::ReservedParameter(name.clone()));
            }
            let (name, value) = match name.replace('-', "_").strip_suffix("_script") {
                Some(secret) if parameter::unquote(value) == value => {
                    (secret.into(), run_password_script(name, value)?)
                }
                _ => (name.clone(), value.clone()),
            };
            if parameter::unquote(&value) != value {
                return Err(RecordingTargetError::QuotedValue(name));
            }
            let canonical =
                if name == "port" { "plug".to_owned() } else { canonical_parameter_name(&name) };
            if by_name.insert(canonical, (name.clone(), value)).is_some() {
                return Err(RecordingTargetError::DuplicateParameter(name));
            }
        }
        let has_plug = by_name.contains_key("plug");
        let node = ("pcmk_host_list".to_owned(), PLACEHOLDER_NODE.to_owned());
        let device = Device::new("to record", agent, by_name.into_values().chain([node]));
        match <[Outlet; 1]>::try_from(Arc::new(device?).outlets_for(PLACEHOLDER_NODE)) {
            Ok([outlet]) => Ok(Self { outlet, has_plug }),
            Err(_) => Err(RecordingTargetError::SeveralPlugs),
        }
    }

    /// The plug, or the device's address if there is no plug.
    pub fn display_name(&self) -> &str {
        let address = self.outlet.device.address().filter(|_| !self.has_plug);
        address.unwrap_or(&self.outlet.plug)
    }

    /// True if switching the plug that is being recorded might cut the power of `node`, judging by
    /// the configuration of `device`. In doubt, returns `true`.
    pub fn may_power_node(&self, device: &Device, node: &str) -> bool {
        let (recorded, configured) = (&self.outlet.device, Arc::new(device.clone()));
        let same_device = match (recorded.address(), configured.address()) {
            (Some(recorded), Some(configured)) => may_be_same_host(recorded, configured),
            _ => recorded.agent == configured.agent,
        };
        let same_plug = |candidate: &Outlet| candidate.plug.eq_ignore_ascii_case(&self.outlet.plug);
        let outlets = configured.outlets_for(node);
        same_device && outlets.iter().any(|outlet| !self.has_plug || same_plug(outlet))
    }

    /// Runs `monitor`, `list` and `status`. With `cycle_power`, also switches the plug off and on.
    /// `texts_to_hide` are redacted like passwords. `on_progress` is called with `None` before each
    /// action, and with the result after it.
    ///
    /// Failed actions are recorded too, because they show how an unusual device behaves.
    ///
    /// # Errors
    ///
    /// Fails if the agent does not accept the parameters, or the device does not respond to
    /// `status` at all. Nothing has been switched in these cases.
    pub async fn record(
        &self,
        dirs: &AgentDirs,
        cycle_power: bool,
        texts_to_hide: &[String],
        on_progress: impl Fn(AgentAction, Option<&str>),
    ) -> Result<Recording, Failure> {
        let secrets = collect_secrets(&self.outlet.device.parameters);
        let mut active = ActiveRecording {
            target: self,
            agent_dirs: dirs,
            secrets,
            metadata: None,
            runs: Vec::new(),
        };
        let metadata = active.fetch_metadata_and_validate_target(cycle_power).await?;
        let mut run_action = async |action| {
            on_progress(action, None);
            let response = active.run_action(action).await;
            on_progress(action, Some(&format_response(&response)));
            response
        };
        let mut plug_names = BTreeSet::new();
        for action in [AgentAction::Monitor, AgentAction::List]
            .into_iter()
            .filter(|action| metadata.supports(*action))
        {
            match run_action(action).await {
                Ok(DeviceResponse::PlugList(Some(plugs))) => plug_names.clone_from(&plugs),
                // More attempts with a wrong password could lock the account.
                Err(failure) if failure.kind.is_permanent() && action == AgentAction::Monitor => {
                    return Err(failure);
                }
                _ => {}
            }
        }
        if !self.has_plug && !plug_names.is_empty() {
            return Err(unsupported_failure("this device has plugs; name one with plug=PLUG"));
        }
        let initial_status = run_action(AgentAction::Status).await;
        let power_state_warning = match &initial_status {
            Ok(DeviceResponse::Power(PowerState::On)) if cycle_power => {
                let mut statuses = Vec::new();
                for action in [AgentAction::Off, AgentAction::On] {
                    let _ = run_action(action).await; // the next status shows the effect
                    statuses.push(run_action(AgentAction::Status).await);
                }
                if statuses[1] == initial_status {
                    (statuses[0] != Ok(DeviceResponse::Power(PowerState::Off)))
                        .then_some("the agent has not seen the plug off; it is on now")
                } else {
                    Some("THE PLUG MAY STILL BE OFF; check it, and switch it on by hand")
                }
            }
            Ok(_) if cycle_power => {
                Some("the agent does not see the plug on, so nothing was switched")
            }
            Ok(_) => None,
            Err(_) => Some("the agent cannot read the power state, and nothing was switched"),
        };
        if !active.runs.iter().any(|run| run.action == AgentAction::Status) {
            initial_status?;
        }
        plug_names.extend(self.has_plug.then(|| self.outlet.plug.clone()));
        let recording = active.into_recording(&metadata, &plug_names, texts_to_hide)?;
        Ok(Recording { power_state_warning: power_state_warning.map(str::to_owned), ..recording })
    }
}

fn format_response(response: &Result<DeviceResponse, Failure>) -> String {
    match response {
        Ok(DeviceResponse::Power(PowerState::On)) => "the agent says \"on\"".to_owned(),
        Ok(DeviceResponse::Power(PowerState::Off)) => "the agent says \"off\"".to_owned(),
        Ok(_) => "done".to_owned(),
        Err(failure) => format!("failed: {}", failure.message),
    }
}

struct ActiveRecording<'a> {
    target: &'a RecordingTarget,
    agent_dirs: &'a AgentDirs,
    secrets: Vec<String>,
    metadata: Option<Arc<AgentMetadata>>,
    runs: Vec<AgentRun>,
}

impl ActiveRecording<'_> {
    /// Fails if the agent lacks an action that the recording needs, or does not know one of the
    /// target's parameters. An unknown parameter is dangerous, because a password under a mistyped
    /// name would not be redacted.
    async fn fetch_metadata_and_validate_target(
        &mut self,
        cycle_power: bool,
    ) -> Result<Arc<AgentMetadata>, Failure> {
        let DeviceResponse::Metadata(metadata) = self.run_action(AgentAction::Metadata).await?
        else {
            return Err(unsupported_failure("the agent returned no metadata"));
        };
        let needed: &[AgentAction] =
            if cycle_power { &[AgentAction::Off, AgentAction::On] } else { &[] };
        if let Some(action) =
            needed.iter().chain([&AgentAction::Status]).find(|v| !metadata.supports(**v))
        {
            return Err(unsupported_failure(format!("the agent has no action {action}")));
        }
        let mut names = self.target.outlet.device.parameters.keys();
        if let Some(name) = names.find(|n| !metadata.parameter_names.contains(&n.replace('-', "_")))
        {
            return Err(unsupported_failure(format!("the agent has no parameter {name}")));
        }
        // An agent with `port_as_ip` ignores the plug and switches the machine at `ip`, which may
        // not be the machine that the operator means.
        if self.target.has_plug && metadata.parameter_names.contains("port_as_ip") {
            return Err(unsupported_failure(
                "this agent has no plugs; use ip=ADDRESS without plug",
            ));
        }
        self.metadata = Some(Arc::clone(&metadata));
        Ok(metadata)
    }

    async fn run_action(&mut self, action: AgentAction) -> Result<DeviceResponse, Failure> {
        let Outlet { device, plug, .. } = self.target.outlet.clone();
        let command = DeviceCommand {
            id: OperationId(0),
            action,
            node: self.target.has_plug.then(|| PLACEHOLDER_NODE.into()),
            plug,
            metadata: self.metadata.clone(),
            // Allow twice the usual time, because `tap.py` waits for the end of each response and
            // so slows the agent down.
            deadline: Instant::now() + 2 * device.timeout_for(action),
            device,
        };
        let no_python = || {
            unsupported_failure(
                "only agents in Python can be recorded; Tierce's BMC agents have record_file",
            )
        };
        let Agent::Fence(name) = &command.device.agent else { return Err(no_python()) };
        let mut invocation = fence::build_invocation(self.agent_dirs, name, &command);
        if action != AgentAction::Metadata {
            invocation = python::invocation_with_prelude(&invocation, include_str!("tap.py"), &[])
                .ok_or_else(no_python)?;
        }
        let mut output =
            process::run_invocation(invocation, command.deadline, std::future::pending()).await;
        let tapped =
            output.stdout.rfind(TRAFFIC_LINE_PREFIX).map(|offset| output.stdout.split_off(offset));
        let dialogue = tapped.and_then(|line| {
            Dialogue::from_tap_json(&line[TRAFFIC_LINE_PREFIX.len()..], &self.secrets)
        });
        self.runs.extend(dialogue.map(|dialogue| AgentRun { action, dialogue }));
        match agents::interpret_output(&command, &output) {
            DeviceResponse::Failed(Failure { kind, message }) => {
                Err(Failure::new(kind, tierce_trace::mask_secrets(&message, &self.secrets)))
            }
            response => Ok(response),
        }
    }

    fn into_recording(
        mut self,
        metadata: &AgentMetadata,
        plug_names: &BTreeSet<String>,
        texts_to_hide: &[String],
    ) -> Result<Recording, Failure> {
        let RecordingTarget { outlet: Outlet { device, plug, .. }, has_plug } = self.target;
        let source = std::fs::read(self.agent_dirs.fence_agents.join(device.agent.to_string()));
        let mut pseudonymizer =
            Pseudonymizer::new(String::from_utf8_lossy(&source.unwrap_or_default()));
        pseudonymizer
            .mark_cloud_hosts_public(self.runs.iter().flat_map(|run| &run.dialogue.http_hosts));
        pseudonymizer.learn_parameters(&device.parameters, &self.secrets);
        pseudonymizer.learn_plug_names(plug_names, texts_to_hide);
        pseudonymizer.learn_from_runs(
            &self.runs.iter().map(|run| run.dialogue.requests_and_responses()).collect::<Vec<_>>(),
        );
        let mut file =
            SimulatorDeviceFile::new(device, has_plug.then_some(plug), metadata, &self.runs)?;
        let texts = self.runs.iter_mut().flat_map(|run| run.dialogue.redactable_texts_mut());
        for text in texts.chain(file.redactable_texts_mut()) {
            *text = pseudonymizer.redact(text);
        }
        let text = file.into_toml(&self.runs)?;
        Ok(Recording {
            device_file_toml: text,
            replacements: pseudonymizer.replacements(),
            unredacted_words: pseudonymizer.unredacted_words(),
            power_state_warning: None,
        })
    }
}

#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
fn run_password_script(name: &str, script: &str) -> Result<String, RecordingTargetError> {
    let output = Command::new("/bin/sh").args(["-c", script]).stderr(Stdio::inherit()).output();
    let output = output.ok().filter(|output| output.status.success());
    let text = output.and_then(|output| String::from_utf8(output.stdout).ok());
    let text = text.map(|text| text.trim_end().to_owned()).filter(|text| !text.is_empty());
    text.ok_or_else(|| RecordingTargetError::ScriptFailed(name.to_owned()))
}

/// Returns the values of the secret parameters, and the passwords that are embedded in URLs.
fn collect_secrets(parameters: &BTreeMap<String, String>) -> Vec<String> {
    let secret = |(name, value): (&String, &String)| {
        let in_url = || Some(value.split_once("://")?.1.rsplit_once('@')?.0.split_once(':')?.1);
        if parameter::is_secret_name(name) {
            Some(value.clone())
        } else {
            in_url().map(str::to_owned)
        }
    };
    parameters.iter().filter_map(secret).filter(|secret| !secret.is_empty()).collect()
}

/// True if the names are equal or resolve to a common address. The DNS lookups may block.
fn may_be_same_host(first: &str, second: &str) -> bool {
    use std::net::ToSocketAddrs as _;
    let resolve = |host| (host, 0).to_socket_addrs().into_iter().flatten().collect::<BTreeSet<_>>();
    first.eq_ignore_ascii_case(second) || !resolve(first).is_disjoint(&resolve(second))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apc_target(parameters: &[(&str, &str)]) -> Result<RecordingTarget, RecordingTargetError> {
        let owned =
            parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        RecordingTarget::new("fence_apc", &owned.collect::<Vec<_>>())
    }

    #[test]
    fn may_power_node_compares_resolved_address_and_plug() {
        let map = [("ipaddr", "localhost"), ("pcmk_host_map", "n1:1,7;n2:2")];
        let strip = Device::new("strip", "fence_apc_snmp", map).unwrap();
        let seven = apc_target(&[("ip", "127.0.0.1"), ("plug", "7")]).unwrap();
        assert!(seven.may_power_node(&strip, "n1") && !seven.may_power_node(&strip, "n2"));
        assert!(
            !apc_target(&[("ip", "192.0.2.1"), ("plug", "7")])
                .unwrap()
                .may_power_node(&strip, "n1")
        );
        let bmc = apc_target(&[("ip", "127.0.0.1")]).unwrap();
        assert!(bmc.may_power_node(&strip, "n2") && !bmc.may_power_node(&strip, "n3"));
        assert_eq!((seven.display_name(), bmc.display_name()), ("7", "127.0.0.1"));
    }

    #[test]
    fn secrets_include_script_output_and_url_password() {
        let given = [("passwd_script", "echo a$$"), ("session_url", "http://me:b@host")];
        let parameters = &apc_target(&given).unwrap().outlet.device.parameters;
        assert_eq!(collect_secrets(parameters), [&parameters["passwd"], "b"]);
    }

    #[test]
    fn ambiguous_or_reserved_parameters_are_rejected() {
        assert!(apc_target(&[("ip", "a"), ("ipaddr", "b")]).is_err());
        for parameter in [
            ("plug", "1,2"),
            ("pcmk_host_map", "n1:1"),
            ("action", "off"),
            ("ip", "\"a\""),
            ("password", "a "),
            ("password_script", "\"echo a\""),
            ("password_script", "true"),
        ] {
            assert!(apc_target(&[parameter]).is_err(), "{parameter:?}");
        }
    }
}
