//! Cross-checks an agent's "off" against the raw power state that the device sent.
//!
//! Many agents report "off" for every state but "on", even for a guest that hangs in its shutdown
//! or for a truncated response. This check can only reject an "off". It never makes the "off" of an
//! unreliable agent count as proof, because even a guest whose raw state is "shut off" may run on
//! another host.

use std::sync::Arc;

use regex_lite::Regex;

use super::python;
use crate::core::{DeviceCommand, DeviceResponse, PowerState};
use crate::device::{Agent, Device};
use crate::failure::{Failure, FailureKind};
use crate::io::process::Invocation;

/// The prefix of the line in which `confirm.py` prints the device's raw power state.
const RAW_POWER_STATE_PREFIX: &str = "Device: ";

struct RawPowerStatePattern {
    agents: &'static [&'static str],
    /// Extracts the raw state from the device's response. It uses Python's syntax, and its only
    /// capture group is the state.
    capture_regex: &'static str,
    /// The device is off only if this matches the entire captured state.
    off_regex: &'static str,
}

/// Matches any OID with its value. The OID need not be specific, because the last match is used and
/// the SNMP agents read the power state last.
const SNMP_VARBIND_REGEX: &str = r"^(\.[\d.]+ [^\r\n]*)";

/// How each device spells "off", according to the vendors' MIBs and manuals and the constants in
/// the agents.
const RAW_POWER_STATE_PATTERNS: &[RawPowerStatePattern] = &[
    RawPowerStatePattern {
        agents: &["fence_amt"],
        capture_regex: r"Powerstate:\s*(\w*)",
        off_regex: "S5",
    },
    RawPowerStatePattern {
        agents: &["fence_apc_snmp", "fence_tripplite_snmp"],
        capture_regex: SNMP_VARBIND_REGEX,
        off_regex: r"\.1\.3\.6\.1\.4\.1\.(318\S+ 2|850\S+ 1)",
    },
    RawPowerStatePattern {
        agents: &["fence_cisco_mds", "fence_ifmib"],
        capture_regex: SNMP_VARBIND_REGEX,
        off_regex: r"\S+ 2",
    },
    RawPowerStatePattern {
        agents: &["fence_cisco_ucs"],
        capture_regex: r#"operPower="([\w-]*)""#,
        off_regex: "off",
    },
    RawPowerStatePattern {
        agents: &["fence_emerson"],
        capture_regex: SNMP_VARBIND_REGEX,
        off_regex: r"\S+ 1",
    },
    RawPowerStatePattern {
        agents: &["fence_ibmblade", "fence_intelmodular", "fence_ipdu"],
        capture_regex: SNMP_VARBIND_REGEX,
        off_regex: r"\S+ 0",
    },
    RawPowerStatePattern {
        agents: &[
            "fence_ilo_mp",
            "fence_ilo_ssh",
            "fence_ilo3_ssh",
            "fence_ilo4_ssh",
            "fence_ilo5_ssh",
        ],
        capture_regex: r"(?i)EnabledState=(\w*)",
        off_regex: "(?i)disabled",
    },
    RawPowerStatePattern {
        agents: &["fence_lpar"],
        capture_regex: r"(?:,state=|(?:^|: )[^,=\s]+,)([\w -]*),",
        off_regex: "Not Activated|Ready",
    },
    // These agents report "off" if the victim's reservation key is not listed, which is also true
    // of a truncated list. So require at least one key: a complete list has the local node's.
    RawPowerStatePattern {
        agents: &["fence_mpath", "fence_scsi"],
        capture_regex: r"keys? follows?:\s+(0x\w+)",
        off_regex: r"0x\w+",
    },
    RawPowerStatePattern {
        agents: &["fence_skalar"],
        capture_regex: r#"^ {16}"status": "(\w*)""#,
        off_regex: "STOPPED|DELETED",
    },
    RawPowerStatePattern {
        agents: &["fence_virsh"],
        capture_regex: r"(?:^|\r|: )(shut off|in shutdown|crashed|pmsuspended|dying)\r*$",
        off_regex: "shut off",
    },
    RawPowerStatePattern {
        agents: &["fence_vmware_rest"],
        capture_regex: r"'power_state': '(\w*)'",
        off_regex: "POWERED_OFF",
    },
];

/// These agents need a second check, because ipmitool prints "off" if a BMC responds without data.
const IPMITOOL_AGENTS: &[&str] = &[
    "fence_idrac",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
    "fence_ipmilan",
    "fence_ipmilanplus",
];

fn is_one_of(agent: &Agent, names: &[&str]) -> bool {
    matches!(agent, Agent::Fence(name) if names.contains(&name.as_str()))
}

fn raw_state_pattern(agent: &Agent) -> Option<&'static RawPowerStatePattern> {
    RAW_POWER_STATE_PATTERNS.iter().find(|state| is_one_of(agent, state.agents))
}

/// Makes a status check also print the device's raw state. Has no effect unless the agent is a
/// Python script with a known pattern.
pub(super) fn with_raw_state_capture(agent: &Agent, invocation: Invocation) -> Invocation {
    let prelude = include_str!("confirm.py");
    raw_state_pattern(agent)
        .and_then(|state| {
            python::invocation_with_prelude(&invocation, prelude, &[state.capture_regex])
        })
        .unwrap_or(invocation)
}

/// Returns a failure if `stdout` has a raw state line that does not mean "off".
pub(super) fn failure_if_raw_state_not_off(device: &Device, stdout: &str) -> Option<Failure> {
    let raw_state =
        stdout.lines().rev().find_map(|line| line.strip_prefix(RAW_POWER_STATE_PREFIX))?;
    let off = Regex::new(&format!("^(?:{})$", raw_state_pattern(&device.agent)?.off_regex));
    let raw_state = match raw_state {
        _ if off.is_ok_and(|off| off.is_match(raw_state)) => return None,
        "" => "the device's answer has no power state".to_owned(),
        _ => format!("the device says {:?}", device.redact_secrets(raw_state)),
    };
    Some(unconfirmed_off_failure(&device.agent, &raw_state))
}

fn unconfirmed_off_failure(agent: &Agent, detail: &str) -> Failure {
    Failure::new(FailureKind::Unproven, format!("{agent} says \"off\", but {detail}"))
}

/// Builds the same status check for `fence_tierce_ipmi`. Returns `None` if the agent does not use
/// ipmitool, or if the device needs bridging or a Kg key, which the native client does not support.
pub(super) fn native_ipmi_recheck_command(command: &DeviceCommand) -> Option<DeviceCommand> {
    let mut device = Device::clone(&command.device);
    let is_unsupported =
        |name: &String| name == "target" || name.ends_with("_kg") || name.ends_with("-kg");
    if !is_one_of(&device.agent, IPMITOOL_AGENTS) || device.parameters.keys().any(is_unsupported) {
        return None;
    }
    device.agent = Agent::Fence("fence_tierce_ipmi".to_owned());
    // Keep the login short: a BMC without IPMI 2.0 never answers the native client, and would delay
    // the verdict by the whole timeout.
    device.parameters.remove("login-timeout");
    device.parameters.insert("login_timeout".to_owned(), "1".to_owned());
    Some(DeviceCommand { device: Arc::new(device), ..command.clone() })
}

/// Returns a failure if the native client contradicts the "off" of `agent`. A failed login does not
/// count as a contradiction.
pub(super) fn failure_if_recheck_contradicts_off(
    agent: &Agent,
    response: &DeviceResponse,
) -> Option<Failure> {
    match response {
        DeviceResponse::Power(PowerState::On) => {
            Some(unconfirmed_off_failure(agent, "the BMC says \"on\" when asked again"))
        }
        DeviceResponse::Failed(Failure { kind: FailureKind::NoReading, message }) => {
            Some(unconfirmed_off_failure(agent, message))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mismatch_message(agent: &str, stdout: &str) -> Option<String> {
        let device = Device::new("d", agent, [("password", "hunter2")]).unwrap();
        super::failure_if_raw_state_not_off(&device, stdout).map(|failure| failure.message)
    }

    #[test]
    fn only_raw_off_state_confirms_off() {
        assert_eq!(mismatch_message("fence_virsh", "Status: OFF\n\nDevice: shut off\n"), None);
        let message =
            mismatch_message("fence_virsh", "Status: OFF\n\nDevice: in shutdown\n").unwrap();
        assert_eq!(message, "fence_virsh says \"off\", but the device says \"in shutdown\"");
        assert!(mismatch_message("fence_virsh", "Device: \n").unwrap().contains("no power state"));
        assert!(!mismatch_message("fence_virsh", "Device: hunter2\n").unwrap().contains("hunter2"));
    }

    #[test]
    fn snmp_off_value_depends_on_vendor() {
        for (varbind, off) in [("318.4 2", true), ("318.4 1", false), ("850.4 1", true)] {
            let stdout = format!("Device: .1.3.6.1.4.1.{varbind}\n");
            assert_eq!(mismatch_message("fence_apc_snmp", &stdout).is_none(), off, "{varbind}");
        }
    }

    #[test]
    fn docs_list_every_cross_checked_agent() {
        let page = include_str!("../../../../docs/how-to/fencing.md");
        let (_, part) = page.split_once("### The device must confirm it").unwrap();
        let part = part.split("\n## ").next().unwrap();
        for agent in
            RAW_POWER_STATE_PATTERNS.iter().flat_map(|state| state.agents).chain(IPMITOOL_AGENTS)
        {
            assert!(part.contains(&format!("`{agent}`")), "{agent}");
        }
    }
}
