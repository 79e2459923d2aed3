//! What it proves when an agent says that a machine is off.
//!
//! Some agents report "off" only for a machine that is off. Others report it for every state but
//! "on". That includes a suspended guest that may resume at any moment, and an outlet whose state
//! the device does not know. Some agents never touch the machine at all. The FenceAgentAPI does not
//! distinguish them, so this table does. It is based on the code of Debian's fence-agents 4.12.
//! tests/devices/known.toml has the source of each doubt, and the simulator checks the two against
//! each other: docs/fence-simulator.md.

use std::collections::BTreeMap;

use crate::device::Agent;
use crate::text;

/// What an agent's word is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Worth {
    /// It says "off" only if the machine is off, whoever switched it.
    Knows,
    /// It also says "off" for these states. That counts only if it switched a running machine off.
    Confuses(&'static str),
    /// Like the previous case, but it switches an outlet. An outlet that seems to be off can be
    /// switched on for a moment, to see it go off. A suspended machine would resume instead.
    Outlet(&'static str),
    /// It does not switch the machine. It must succeed, but other devices give the level's proof.
    Aside,
    /// Like the previous case, and nothing else in its level runs until it has succeeded.
    Gate,
    /// The node resets itself. The agent gives the proof, and nobody checks the power.
    Resets,
    /// Nobody has looked at how it reads the power.
    Unknown,
}

const SUSPENDED: Worth = Worth::Confuses("is suspended");
const UNKNOWN_STATE: Worth = Worth::Confuses("is in any state but \"on\"");
const PORT: Worth = Worth::Confuses("has a port that the switch tests or cannot read");
const PENDING: Worth = Worth::Outlet("has an outlet that the device cannot read");

/// Sorted by name. docs/fencing.md has the same table, and a test checks that it is complete.
const AGENTS: &[(&str, Worth)] = &[
    ("fence_aliyun", Worth::Knows),
    ("fence_alom", Worth::Knows),
    ("fence_amt", Worth::Confuses("sleeps")),
    ("fence_apc", Worth::Outlet("has an outlet with \"OFF\" in its name")),
    ("fence_apc_snmp", PENDING),
    ("fence_aws", Worth::Knows),
    ("fence_azure_arm", Worth::Knows),
    ("fence_bladecenter", Worth::Knows),
    ("fence_brocade", Worth::Knows),
    ("fence_cdu", Worth::Knows),
    ("fence_cisco_mds", PORT),
    ("fence_cisco_ucs", UNKNOWN_STATE),
    ("fence_compute", Worth::Aside),
    ("fence_crosslink", Worth::Aside),
    ("fence_cyberpower_ssh", Worth::Confuses("is on outlet 1 of a strip with ten or more")),
    ("fence_docker", Worth::Knows),
    ("fence_drac", Worth::Confuses("has \"off\" in its name or elsewhere in its chassis")),
    ("fence_drac5", Worth::Knows),
    ("fence_dummy", Worth::Aside),
    ("fence_eaton_snmp", Worth::Knows),
    ("fence_ecloud", UNKNOWN_STATE),
    ("fence_emerson", PENDING),
    ("fence_eps", Worth::Knows),
    ("fence_evacuate", Worth::Aside),
    ("fence_gce", Worth::Knows),
    ("fence_hds_cb", Worth::Knows),
    ("fence_hpblade", Worth::Knows),
    ("fence_ibm_powervs", Worth::Knows),
    ("fence_ibm_vpc", Worth::Knows),
    ("fence_ibmblade", Worth::Confuses("sleeps")),
    ("fence_ibmz", UNKNOWN_STATE),
    ("fence_idrac", Worth::Knows),
    ("fence_ifmib", PORT),
    ("fence_ilo", Worth::Knows),
    ("fence_ilo2", Worth::Knows),
    ("fence_ilo3", Worth::Knows),
    ("fence_ilo3_ssh", UNKNOWN_STATE),
    ("fence_ilo4", Worth::Knows),
    ("fence_ilo4_ssh", UNKNOWN_STATE),
    ("fence_ilo5", Worth::Knows),
    ("fence_ilo5_ssh", UNKNOWN_STATE),
    ("fence_ilo_moonshot", Worth::Knows),
    ("fence_ilo_mp", UNKNOWN_STATE),
    ("fence_ilo_ssh", UNKNOWN_STATE),
    ("fence_imm", Worth::Knows),
    ("fence_intelmodular", UNKNOWN_STATE),
    ("fence_ipdu", PENDING),
    ("fence_ipmilan", Worth::Knows),
    ("fence_ipmilanplus", Worth::Knows),
    ("fence_ironic", Worth::Knows),
    ("fence_kdump", Worth::Aside),
    ("fence_kubevirt", Worth::Confuses("runs where its cluster has lost it")),
    ("fence_ldom", Worth::Knows),
    ("fence_lindypdu", Worth::Knows),
    ("fence_lpar", Worth::Confuses("is suspended or migrates")),
    ("fence_mpath", Worth::Confuses("never had a key")),
    ("fence_netio", Worth::Knows),
    ("fence_openstack", Worth::Knows),
    ("fence_powerman", Worth::Knows),
    ("fence_pve", Worth::Knows),
    ("fence_raritan", Worth::Knows),
    ("fence_raritan_px3", Worth::Knows),
    ("fence_redfish", Worth::Knows),
    ("fence_rhevm", Worth::Confuses("is answered for in a form that it cannot read")),
    ("fence_rsa", Worth::Knows),
    ("fence_rsb", Worth::Knows),
    ("fence_sanbox2", Worth::Knows),
    ("fence_sbd", Worth::Aside),
    ("fence_scsi", Worth::Confuses("never had a key")),
    ("fence_skalar", SUSPENDED),
    ("fence_tierce_ipmi", Worth::Knows),
    ("fence_tierce_redfish", Worth::Knows),
    ("fence_tierce_sbd", Worth::Resets),
    ("fence_tripplite_snmp", PENDING),
    ("fence_vbox", SUSPENDED),
    ("fence_virsh", Worth::Confuses("is suspended, has crashed or is shutting down")),
    ("fence_vmware", SUSPENDED),
    ("fence_vmware_rest", SUSPENDED),
    ("fence_vmware_soap", SUSPENDED),
    ("fence_vmware_vcloud", SUSPENDED),
    ("fence_watchdog", Worth::Aside),
    ("fence_wti", Worth::Knows),
    ("fence_xenapi", Worth::Knows),
    ("fence_zvmip", Worth::Knows),
];

/// The `list` of these agents crashes, shows other names than `plug` takes, or fails for more than
/// 1,000 guests. So it cannot confirm a plug. It does not have to: each of them fails for a plug
/// that its device does not have.
const NO_LIST: &[&str] = &[
    "fence_cdu",
    "fence_cisco_ucs",
    "fence_lindypdu",
    "fence_raritan",
    "fence_raritan_px3",
    "fence_vmware_rest",
    "fence_vmware_vcloud",
];

/// Whether a plug must be on this agent's list before its "off" counts.
pub(crate) fn needs_list(agent: &Agent) -> bool {
    !matches!(agent, Agent::Fence(name) if NO_LIST.contains(&name.as_str()))
}

impl Worth {
    /// Of an agent with these parameters.
    pub(crate) fn of(agent: &Agent, parameters: &BTreeMap<String, String>) -> Self {
        let Agent::Fence(name) = agent else { return Self::Unknown };
        if name.starts_with("fence_heuristics_") {
            return Self::Gate;
        }
        let at = AGENTS.binary_search_by_key(&name.as_str(), |(agent, _)| agent);
        match at.map_or(Self::Unknown, |at| AGENTS[at].1) {
            Self::Knows if is_set(parameters, "missing_as_off") => {
                Self::Confuses("has moved to where the device does not see it")
            }
            worth => worth,
        }
    }

    /// Whether it can have the proof that its level needs.
    pub(crate) fn proves(self) -> bool {
        !matches!(self, Self::Aside | Self::Gate)
    }
}

/// Whether a flag among an agent's parameters is set. Agents accept both spellings of its name.
pub(crate) fn is_set(parameters: &BTreeMap<String, String>, name: &str) -> bool {
    let on = |value: &str| matches!(value.to_lowercase().as_str(), "1" | "yes" | "on" | "true");
    parameters
        .iter()
        .any(|(one, value)| one.replace('-', "_") == name && on(text::as_read(value.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worth(agent: &str, parameters: &[(&str, &str)]) -> Worth {
        let own = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Worth::of(&Agent::Fence(agent.to_owned()), &own.collect())
    }

    #[test]
    fn every_agent_is_found_and_stands_in_the_documentation() {
        let page = include_str!("../../../docs/fencing.md");
        let names: Vec<&str> = page.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        assert!(AGENTS.is_sorted_by_key(|(agent, _)| agent), "or some are not found");
        for (agent, of_agent) in AGENTS {
            assert_eq!(worth(agent, &[]), *of_agent);
            assert!(names.contains(agent), "{agent}");
        }
    }

    #[test]
    fn who_is_not_known_is_not_believed_and_parameters_can_spoil_an_agent() {
        assert_eq!(worth("fence_of_somebody", &[]), Worth::Unknown);
        assert_eq!(Worth::of(&Agent::External("ssh".to_owned()), &BTreeMap::new()), Worth::Unknown);
        assert_eq!(worth("fence_heuristics_ping", &[]), Worth::Gate);
        assert_eq!(worth("fence_hpblade", &[("missing-as-off", "0")]), Worth::Knows);
        let spoilt = worth("fence_hpblade", &[("missing-as-off", "1")]);
        assert!(matches!(spoilt, Worth::Confuses(_)), "{spoilt:?}");
    }
}
