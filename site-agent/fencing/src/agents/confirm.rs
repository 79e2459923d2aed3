//! Confirms an agent's "off" with the device's own answer.
//!
//! Many agents say "off" for every answer but "on". That includes a guest that hangs in its
//! shutdown, and an answer that was cut. The check here only ever refuses an "off". It never turns
//! a doubtful one into a proof: a guest that is "shut off" may run on another host.

use std::sync::Arc;

use regex_lite::Regex;

use super::python;
use crate::core::{Answer, Order, Power};
use crate::device::{Agent, Device};
use crate::failure::{Failure, FailureKind};
use crate::io::process::Call;

/// The start of the line that confirm.py prints.
const MARK: &str = "Device: ";

/// How the power state looks in a device's answers.
struct State {
    agents: &'static [&'static str],
    /// A regular expression in Python's syntax. Its only group is the state.
    find: &'static str,
    /// A regular expression for a whole state that means "off".
    off: &'static str,
}

/// An OID and its value. The agents read the state last.
const SNMP: &str = r"^(\.[\d.]+ [^\r\n]*)";

/// The sources are the vendors' MIBs and manuals, and the constants in the agents.
const STATES: &[State] = &[
    State { agents: &["fence_amt"], find: r"Powerstate:\s*(\w*)", off: "S5" },
    State {
        agents: &["fence_apc_snmp", "fence_tripplite_snmp"],
        find: SNMP,
        off: r"\.1\.3\.6\.1\.4\.1\.(318\S+ 2|850\S+ 1)",
    },
    State { agents: &["fence_cisco_mds", "fence_ifmib"], find: SNMP, off: r"\S+ 2" },
    State { agents: &["fence_cisco_ucs"], find: r#"operPower="([\w-]*)""#, off: "off" },
    State { agents: &["fence_emerson"], find: SNMP, off: r"\S+ 1" },
    State {
        agents: &["fence_ibmblade", "fence_intelmodular", "fence_ipdu"],
        find: SNMP,
        off: r"\S+ 0",
    },
    State {
        agents: &[
            "fence_ilo_mp",
            "fence_ilo_ssh",
            "fence_ilo3_ssh",
            "fence_ilo4_ssh",
            "fence_ilo5_ssh",
        ],
        find: r"(?i)EnabledState=(\w*)",
        off: "(?i)disabled",
    },
    State {
        agents: &["fence_lpar"],
        find: r"(?:,state=|(?:^|: )[^,=\s]+,)([\w -]*),",
        off: "Not Activated|Ready",
    },
    // A node is cut off if its key is absent. A whole answer has at least the asking node's key.
    State {
        agents: &["fence_mpath", "fence_scsi"],
        find: r"keys? follows?:\s+(0x\w+)",
        off: r"0x\w+",
    },
    State { agents: &["fence_skalar"], find: r#"^ {16}"status": "(\w*)""#, off: "STOPPED|DELETED" },
    State {
        agents: &["fence_virsh"],
        find: r"(?:^|\r|: )(shut off|in shutdown|crashed|pmsuspended|dying)\r*$",
        off: "shut off",
    },
    State { agents: &["fence_vmware_rest"], find: r"'power_state': '(\w*)'", off: "POWERED_OFF" },
];

/// These run ipmitool, which says "off" if a BMC answers without data.
const IPMITOOL: &[&str] = &[
    "fence_idrac",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
    "fence_ipmilan",
    "fence_ipmilanplus",
];

fn is_among(agent: &Agent, names: &[&str]) -> bool {
    matches!(agent, Agent::Fence(name) if names.contains(&name.as_str()))
}

fn state(agent: &Agent) -> Option<&'static State> {
    STATES.iter().find(|state| is_among(agent, state.agents))
}

/// A status check that also prints the device's own state, if we know how that looks.
pub(super) fn observed(agent: &Agent, call: Call) -> Call {
    let prelude = include_str!("confirm.py");
    state(agent)
        .and_then(|state| python::with_prelude(&call, prelude, &[state.find]))
        .unwrap_or(call)
}

/// Why the output of such a check does not confirm its "off", if so.
pub(super) fn objection(device: &Device, stdout: &str) -> Option<Failure> {
    let said = stdout.lines().rev().find_map(|line| line.strip_prefix(MARK))?;
    let off = Regex::new(&format!("^(?:{})$", state(&device.agent)?.off));
    let said = match said {
        _ if off.is_ok_and(|off| off.is_match(said)) => return None,
        "" => "the device's answer has no power state".to_owned(),
        _ => format!("the device says {:?}", device.redacted(said)),
    };
    Some(refusal(&device.agent, &said))
}

fn refusal(agent: &Agent, said: &str) -> Failure {
    Failure::new(FailureKind::Unproven, format!("{agent} says \"off\", but {said}"))
}

/// The same status check with our own IPMI client, if it would ask the same controller.
pub(super) fn by_own_client(order: &Order) -> Option<Order> {
    let mut device = Device::clone(&order.device);
    let foreign =
        |name: &String| name == "target" || name.ends_with("_kg") || name.ends_with("-kg");
    if !is_among(&device.agent, IPMITOOL) || device.parameters.keys().any(foreign) {
        return None;
    }
    device.agent = Agent::Fence("fence_tierce_ipmi".to_owned());
    // A BMC without IPMI 2.0 does not answer.
    device.parameters.remove("login-timeout");
    device.parameters.insert("login_timeout".to_owned(), "1".to_owned());
    Some(Order { device: Arc::new(device), ..order.clone() })
}

/// Why that client's answer speaks against the "off" of `agent`. A BMC that refuses the client
/// says nothing against it.
pub(super) fn objection_of_own_client(agent: &Agent, answer: &Answer) -> Option<Failure> {
    match answer {
        Answer::Power(Power::On) => Some(refusal(agent, "the BMC says \"on\" when asked again")),
        Answer::Failed(Failure { kind: FailureKind::NoReading, said }) => {
            Some(refusal(agent, said))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objection(agent: &str, stdout: &str) -> Option<String> {
        let device = Device::new("d", agent, [("password", "hunter2")]).unwrap();
        super::objection(&device, stdout).map(|failure| failure.said)
    }

    #[test]
    fn only_the_word_for_off_confirms() {
        assert_eq!(objection("fence_virsh", "Status: OFF\n\nDevice: shut off\n"), None);
        let said = objection("fence_virsh", "Status: OFF\n\nDevice: in shutdown\n").unwrap();
        assert_eq!(said, "fence_virsh says \"off\", but the device says \"in shutdown\"");
        assert!(objection("fence_virsh", "Device: \n").unwrap().contains("no power state"));
        assert!(!objection("fence_virsh", "Device: hunter2\n").unwrap().contains("hunter2"));
    }

    #[test]
    fn the_number_for_off_depends_on_the_vendor() {
        for (said, off) in [("318.4 2", true), ("318.4 1", false), ("850.4 1", true)] {
            let stdout = format!("Device: .1.3.6.1.4.1.{said}\n");
            assert_eq!(objection("fence_apc_snmp", &stdout).is_none(), off, "{said}");
        }
    }

    #[test]
    fn the_page_names_each_agent_whose_off_is_confirmed() {
        let page = include_str!("../../../../docs/fencing.md");
        let (_, part) = page.split_once("### The device must confirm it").unwrap();
        let part = part.split("\n## ").next().unwrap();
        for agent in STATES.iter().flat_map(|state| state.agents).chain(IPMITOOL) {
            assert!(part.contains(&format!("`{agent}`")), "{agent}");
        }
    }
}
