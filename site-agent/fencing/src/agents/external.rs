//! Runs the STONITH plug-ins of Linux-HA Heartbeat (`external/*`). They get the device's parameters
//! in the environment, and the action and the node as arguments.
//!
//! A plug-in reports whether it could send its command, not what happened to the node. So it proves
//! nothing by itself, unless its [`AgentMetadata`] has `supports_status_after`.

use std::sync::Arc;

use super::AgentDirs;
use super::fence::AgentOutputError;
use crate::core::{DeviceCommand, DeviceResponse, PowerState};
use crate::failure::{Failure, FailureKind};
use crate::io::process::Invocation;
use crate::metadata::{AgentMetadata, STATUS_AFTER_PARAMETER};
use crate::request::AgentAction;

pub(super) fn build_invocation(
    dirs: &AgentDirs,
    name: &str,
    command: &DeviceCommand,
) -> Result<Invocation, Failure> {
    let action_name = match command.action {
        AgentAction::Metadata => "getinfo-xml",
        AgentAction::Monitor => "status",
        AgentAction::List => "gethosts",
        AgentAction::Off => "off",
        AgentAction::On => "on",
        AgentAction::Reboot => "reset",
        AgentAction::Status | AgentAction::Diag => {
            let message =
                "heartbeat plug-ins cannot report a node's power state, or send it an NMI";
            return Err(Failure::new(FailureKind::Unsupported, message));
        }
    };
    let mut invocation = super::base_invocation(dirs, dirs.heartbeat_plugins.join(name), command);
    invocation.arguments.push(
        command.device.action_name_override(command.action).unwrap_or(action_name).to_owned(),
    );
    if matches!(command.action, AgentAction::Off | AgentAction::On | AgentAction::Reboot) {
        invocation.arguments.push(command.plug.clone());
    }
    // Makes the plug-ins' log helper write to stderr instead of to a log daemon.
    let log = [("HA_LOGD", "no"), ("HA_LOGFACILITY", "none"), ("HA_LOGFILE", "/dev/stderr")];
    invocation.environment.extend(log.map(|(name, value)| (name.to_owned(), value.to_owned())));
    if command.metadata.as_ref().is_some_and(|d| d.supports_status_after) {
        invocation.environment.push((STATUS_AFTER_PARAMETER.to_owned(), "1".to_owned()));
    }
    let parameters = command.device.parameters.iter();
    invocation.environment.extend(parameters.map(|(name, value)| (name.clone(), value.clone())));
    Ok(invocation)
}

/// Returns `None` if the plug-in exited with a failure code.
pub(super) fn parse_response(
    command: &DeviceCommand,
    name: &str,
    code: i32,
    stdout: &str,
) -> Result<Option<DeviceResponse>, AgentOutputError> {
    if code != 0 {
        return Ok(None);
    }
    let reports_status = command.metadata.as_ref().is_some_and(|d| d.supports_status_after);
    Ok(Some(match command.action {
        AgentAction::Metadata => {
            DeviceResponse::Metadata(Arc::new(AgentMetadata::parse_heartbeat_plugin(name, stdout)?))
        }
        AgentAction::List => {
            let hosts = stdout.split_whitespace().map(str::to_owned);
            DeviceResponse::PlugList(Some(Arc::new(hosts.collect())))
        }
        AgentAction::Off
            if reports_status && stdout.lines().any(|line| line.trim() == "Status: OFF") =>
        {
            DeviceResponse::Power(PowerState::Off)
        }
        _ => DeviceResponse::Success,
    }))
}
