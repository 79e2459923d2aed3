//! Runs fence agents and heartbeat plug-ins behind one interface.
//!
//! | | FenceAgentAPI (`fence_*`) | heartbeat plug-ins (`external/*`) |
//! |---|---|---|
//! | input | lines on stdin | environment, arguments |
//! | target | a plug, and the node's name | the node's name |
//! | power state | `status` | not available |
//! | health of the device | `monitor` | `status` |
//! | plugs | `list` | `gethosts` |
//!
//! An exit code alone never proves that a machine is off: the output must confirm it. An agent
//! exits with 2 for "off", but Python also exits with 2 if it cannot open the agent's file.

mod confirm;
mod external;
mod failures;
pub(crate) mod fence;
pub(crate) mod python;

use std::path::PathBuf;

use crate::core::{DeviceCommand, DeviceResponse, PowerState};
use crate::device::Agent;
use crate::failure::{Failure, FailureKind};
use crate::fencer::FencerSettings;
use crate::io::CassetteKey;
use crate::io::process::{Invocation, ProcessExit, ProcessOutput};
use crate::reliability::OffReliability;
use crate::request::AgentAction;
use crate::{parameter, sbd};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentDirs {
    pub fence_agents: PathBuf,
    pub heartbeat_plugins: PathBuf,
    /// The `PATH` in the environment of every agent.
    pub search_path: String,
}

impl Default for AgentDirs {
    fn default() -> Self {
        let path = "/usr/share/cluster-glue:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:\
                    /sbin:/bin";
        Self {
            fence_agents: "/usr/sbin".into(),
            heartbeat_plugins: "/usr/lib/stonith/plugins/external".into(),
            search_path: path.to_owned(),
        }
    }
}

/// Runs the device's agent for `command`. If an agent based on ipmitool reports "off", the native
/// IPMI client checks that again, because ipmitool also prints "off" for an empty response.
pub(crate) async fn execute_command(
    settings: &FencerSettings,
    command: &DeviceCommand,
    stop: impl Future<Output = ()>,
) -> DeviceResponse {
    if command.device.off_reliability == OffReliability::SelfReset {
        return sbd::execute_command(settings, command, stop).await;
    }
    let mut stop = std::pin::pin!(stop);
    let response = run_agent(settings, command, "", &mut stop).await;
    if response == DeviceResponse::Power(PowerState::Off)
        && let Some(recheck) = confirm::native_ipmi_recheck_command(command)
    {
        let recheck = run_agent(settings, &recheck, "", stop).await;
        return confirm::failure_if_recheck_contradicts_off(&command.device.agent, &recheck)
            .map_or(response, DeviceResponse::Failed);
    }
    response
}

/// `extra_input` holds `name=value` lines, which are appended to the agent's stdin.
pub(crate) async fn run_agent(
    FencerSettings { agent_dirs: dirs, io_mode, .. }: &FencerSettings,
    command: &DeviceCommand,
    extra_input: &str,
    stop: impl Future<Output = ()>,
) -> DeviceResponse {
    let mut invocation = match &command.device.agent {
        Agent::Fence(name) => fence::build_invocation(dirs, name, command),
        Agent::External(name) => match external::build_invocation(dirs, name, command) {
            Ok(invocation) => invocation,
            Err(failure) => return DeviceResponse::Failed(failure),
        },
    };
    invocation.stdin.push_str(extra_input);
    if command.action == AgentAction::Status {
        invocation = confirm::with_raw_state_capture(&command.device.agent, invocation);
    }
    let output =
        io_mode.run_process(&cassette_key_for(command), invocation, command.deadline, stop).await;
    interpret_output(command, &output)
}

pub(crate) fn cassette_key_for(command: &DeviceCommand) -> CassetteKey {
    let changes_power =
        matches!(command.action, AgentAction::Off | AgentAction::On | AgentAction::Reboot);
    let plug = match command.action {
        AgentAction::Metadata | AgentAction::Monitor | AgentAction::List => "",
        AgentAction::Status
        | AgentAction::Off
        | AgentAction::On
        | AgentAction::Reboot
        | AgentAction::Diag => &command.plug,
    };
    let line = format!("{} {} {plug}", command.device.name(), command.action);
    CassetteKey { request: line.trim_end().to_owned(), changes_power }
}

fn base_invocation(dirs: &AgentDirs, program: PathBuf, command: &DeviceCommand) -> Invocation {
    let parameters = &command.device.parameters;
    let secrets = parameters.iter().filter(|(name, _)| parameter::is_secret_name(name));
    let secrets =
        secrets.map(|(_, value)| parameter::unquote(value)).filter(|value| !value.is_empty());
    Invocation {
        program,
        arguments: Vec::new(),
        environment: [("PATH", dirs.search_path.as_str()), ("LC_ALL", "C"), ("HOME", "/root")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        stdin: String::new(),
        secrets: secrets.map(str::to_owned).collect(),
        is_urgent: command.action != AgentAction::Monitor,
    }
}

/// Converts an agent's exit status and output into a response. Secrets are masked in failure
/// messages.
pub(crate) fn interpret_output(command: &DeviceCommand, output: &ProcessOutput) -> DeviceResponse {
    let fail = |kind, detail: &str| {
        DeviceResponse::Failed(Failure::new(kind, command.device.redact_secrets(detail)))
    };
    let code = match &output.exit {
        ProcessExit::Exited(code) => *code,
        ProcessExit::Signaled(signal) => {
            return fail(FailureKind::Broken, &format!("the agent was killed by signal {signal}"));
        }
        ProcessExit::TimedOut => {
            let detail = format!(
                "the agent timed out; last output: {}",
                failures::extract_error_line(output)
            );
            return fail(FailureKind::TimedOut, &detail);
        }
        ProcessExit::Cancelled => {
            return fail(FailureKind::Interrupted, "the command was cancelled");
        }
        ProcessExit::SpawnFailed { not_found: true, reason } => {
            return fail(FailureKind::NotInstalled, reason);
        }
        ProcessExit::SpawnFailed { not_found: false, reason } => {
            return fail(FailureKind::Broken, reason);
        }
    };
    if output.is_stdout_truncated {
        return fail(FailureKind::Broken, "the agent's output exceeds the size limit");
    }
    let response = match &command.device.agent {
        Agent::Fence(_) => fence::parse_response(command, code, &output.stdout),
        Agent::External(name) => external::parse_response(command, name, code, &output.stdout),
    };
    match response {
        Ok(Some(off @ DeviceResponse::Power(PowerState::Off))) => {
            confirm::failure_if_raw_state_not_off(&command.device, &output.stdout)
                .map_or(off, DeviceResponse::Failed)
        }
        Ok(Some(response)) => response,
        Ok(None) => {
            let detail = failures::extract_error_line(output);
            match failures::parse_tierce_agent_error(&detail) {
                Some((kind, message)) => fail(kind, message),
                None => fail(
                    failures::classify_error_message(&detail),
                    &format!("{detail} (code {code})"),
                ),
            }
        }
        Err(reason) => fail(FailureKind::Broken, &reason.to_string()),
    }
}

#[cfg(test)]
mod tests;
