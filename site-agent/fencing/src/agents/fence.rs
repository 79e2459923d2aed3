//! The FenceAgentAPI: options are lines on stdin, and the response is an exit code and a message.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use super::AgentDirs;
use crate::core::{DeviceCommand, DeviceResponse, PowerState};
use crate::device::PlugArgument;
use crate::io::process::Invocation;
use crate::limits::MAX_PLUGS;
use crate::metadata::{AgentMetadata, MetadataError, STATUS_AFTER_PARAMETER};
use crate::reliability::OffReliability;
use crate::request::AgentAction;

pub(crate) fn build_invocation(
    dirs: &AgentDirs,
    name: &str,
    command: &DeviceCommand,
) -> Invocation {
    let mut input = String::new();
    // If an option is repeated, the agent uses the last value. So the node, plug and action are
    // written last, where no configured parameter can override them.
    let mut push_option = |name: &str, value: &str| {
        let _ = writeln!(input, "{name}={value}");
    };
    for (name, value) in &command.device.parameters {
        push_option(name, value);
    }
    let metadata = command.metadata.as_deref();
    if let Some(node) = &command.node
        && matches!(
            command.action,
            AgentAction::Status
                | AgentAction::Off
                | AgentAction::On
                | AgentAction::Reboot
                | AgentAction::Diag
        )
    {
        push_option("nodename", node);
        for name in plug_parameter_names(&command.device.plug_argument, metadata) {
            push_option(name, &command.plug);
        }
        if command.action == AgentAction::Off && metadata.is_some_and(|d| d.supports_status_after) {
            push_option(STATUS_AFTER_PARAMETER, "1");
        }
    }
    push_option(
        "action",
        command.device.action_name_override(command.action).unwrap_or(command.action.as_str()),
    );
    Invocation {
        stdin: input,
        ..super::base_invocation(dirs, dirs.fence_agents.join(name), command)
    }
}

/// Returns the parameter in which the agent gets the plug, if any. Older agents call it `port` and
/// newer ones `plug`, so by default the agent's metadata decides.
fn plug_parameter_names<'a>(
    configured: &'a PlugArgument,
    metadata: Option<&AgentMetadata>,
) -> Vec<&'a str> {
    match configured {
        PlugArgument::None => Vec::new(),
        PlugArgument::Named(name) => vec![name],
        PlugArgument::FromMetadata => {
            let is_declared =
                |name: &&str| metadata.is_none_or(|d| d.parameter_names.contains(*name));
            ["plug", "port"].into_iter().find(is_declared).into_iter().collect()
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum AgentOutputError {
    #[error("the agent succeeded but printed no evidence of the reset")]
    MissingResetProof,
    #[error("exit code {0} does not match the power state that the agent printed")]
    ContradictoryPower(i32),
    #[error("more than {MAX_PLUGS} plugs")]
    TooManyPlugs,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

/// Returns `None` if the agent reported a failure, and an error if the output is inconsistent.
pub(super) fn parse_response(
    command: &DeviceCommand,
    code: i32,
    stdout: &str,
) -> Result<Option<DeviceResponse>, AgentOutputError> {
    let has_line = |expected: &str| stdout.lines().any(|line| line.trim() == expected);
    let power = match (has_line("Status: ON"), has_line("Status: OFF")) {
        (true, false) => Some(PowerState::On),
        (false, true) => Some(PowerState::Off),
        _ => None,
    };
    let response = match (command.action, code) {
        (AgentAction::Off | AgentAction::Reboot, 0)
            if command.device.off_reliability == OffReliability::SelfReset =>
        {
            DeviceResponse::SelfReset(
                crate::sbd::parse_reset_proof(stdout).ok_or(AgentOutputError::MissingResetProof)?,
            )
        }
        (AgentAction::Status, 0) if power == Some(PowerState::On) => {
            DeviceResponse::Power(PowerState::On)
        }
        (AgentAction::Status, 2) if power == Some(PowerState::Off) => {
            DeviceResponse::Power(PowerState::Off)
        }
        (AgentAction::Status, 0 | 2) => {
            return Err(AgentOutputError::ContradictoryPower(code));
        }
        (AgentAction::Monitor, 0 | 2)
        | (AgentAction::On | AgentAction::Reboot | AgentAction::Diag, 0) => DeviceResponse::Success,
        (AgentAction::Off, 0) => {
            let reports_status = command.metadata.as_ref().is_some_and(|d| d.supports_status_after);
            match power.filter(|_| reports_status) {
                Some(power) => DeviceResponse::Power(power),
                None if has_line("Success: Powered OFF") => DeviceResponse::SwitchedOff,
                None if has_line("Success: Already OFF") => DeviceResponse::AlreadyOff,
                None => DeviceResponse::Success,
            }
        }
        (AgentAction::List, 0) => DeviceResponse::PlugList(parse_plug_list(stdout)?.map(Arc::new)),
        (AgentAction::Metadata, 0) => {
            DeviceResponse::Metadata(Arc::new(AgentMetadata::parse_fence_agent(stdout)?))
        }
        _ => return Ok(None),
    };
    Ok(Some(response))
}

/// Collects both columns of the `plug,name` lines. Returns `None` if the device has no plugs to
/// list.
fn parse_plug_list(stdout: &str) -> Result<Option<BTreeSet<String>>, AgentOutputError> {
    let text = stdout.trim();
    if text == "N/A" || text.starts_with("NOTICE:") {
        return Ok(None);
    }
    let mut plugs = BTreeSet::new();
    for line in text.lines() {
        let (plug, name) = line.split_once(',').unwrap_or((line, ""));
        let names = [plug.trim(), name.trim()].into_iter().filter(|name| !name.is_empty());
        plugs.extend(names.map(str::to_owned));
        if plugs.len() > MAX_PLUGS {
            return Err(AgentOutputError::TooManyPlugs);
        }
    }
    Ok(Some(plugs))
}
