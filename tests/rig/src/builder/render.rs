//! Renders `agent.toml`, without I/O. Values stay on one line each, so that a test can edit them.

use std::fmt;

use toml::{Table, Value, toml};

use super::{ClusterBuilder, DaemonPlacement, Member, MemberKind, Node, TicketBuilder};
use crate::bmc::fence_ipmilan_params;

pub(super) fn toml_line(key: &str, value: impl Into<Value>) -> String {
    format!("{key} = {}\n", value.into())
}

pub(super) fn toml_table(pairs: &[(&str, impl AsRef<str>)]) -> Table {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), value.as_ref().into())).collect()
}

impl fmt::Display for TicketBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n[[ticket]]\n{}{}", self.ticket_keys_toml, self.resources_toml)
    }
}

impl Member {
    pub(super) fn nodes(&self) -> &[Node] {
        match &self.kind {
            MemberKind::NativeCluster(nodes) | MemberKind::Pacemaker(nodes) => nodes,
            MemberKind::SingleMachine | MemberKind::Arbitrator => &[],
        }
    }

    fn render_member_table(&self) -> String {
        let role = if self.kind == MemberKind::Arbitrator { "arbitrator" } else { "site" };
        let addresses: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        let mut text = String::from("\n[[member]]\n");
        text.extend([
            toml_line("name", &*self.name),
            toml_line("role", role),
            toml_line("addresses", addresses),
        ]);
        if let MemberKind::NativeCluster(nodes) = &self.kind {
            let entries = nodes.iter().cloned().map(
                |Node { name, id, votes, ring_address: address, .. }| {
                    toml! { name = name id = id votes = votes addresses = [(address.to_string())] }
                },
            );
            text += &toml_line("nodes", entries.collect::<Vec<_>>());
        }
        text
    }

    fn render_fence_table(&self) -> Option<String> {
        let device = |node: &Node| {
            let keys = toml_line("machine", &*node.name) + &toml_line("agent", "fence_ipmilan");
            let params = toml_line("params", toml_table(&fence_ipmilan_params(node.bmc_address?)));
            Some(format!("[[fence.device]]\n{keys}{params}"))
        };
        let devices: String = self.nodes().iter().filter_map(device).collect();
        let site = toml_line("site", &*self.name);
        (!devices.is_empty()).then(|| format!("\n[[fence]]\n{site}{devices}"))
    }
}

impl ClusterBuilder {
    pub(super) fn member_for_machine(&self, machine: &str) -> &Member {
        let has_machine =
            |m: &&Member| m.name == machine || m.nodes().iter().any(|n| n.name == machine);
        self.members
            .iter()
            .find(has_machine)
            .unwrap_or_else(|| panic!("{machine} is not in the cluster"))
    }

    /// Renders `agent.toml`. `machine` is the name of a node or of a single-machine site.
    ///
    /// # Panics
    /// If the cluster has no such machine.
    pub fn render_agent_config(&self, machine: &str) -> String {
        let site = self.member_for_machine(machine);
        let mut text = toml_line("tenant", &*self.tenant)
            + &toml_line("site", "{site}")
            + &self.top_level_toml;
        if self.ca_sites.contains(&&*site.name) {
            text += &toml_line("ca", "{dir}/ca");
        }
        if self.placement.is_some() && site.kind == MemberKind::SingleMachine {
            text += &toml_line("data", "{dir}/{site}");
        } else if self.placement.is_some() {
            text.extend([
                toml_line("data", "{dir}/{machine}/agent"),
                toml_line("pki", "{dir}/{site}/pki"),
            ]);
        }
        if self.placement == Some(DaemonPlacement::Loopback) {
            text += &toml_line("listen", site.addresses[0].to_string());
            text += &toml_line("recorder", "{dir}/{machine}/recorder");
        } else if self.placement.is_some() {
            text += &toml_line("recorder", "/run/tierce/recorder");
        }
        let mut cluster = String::new();
        if let MemberKind::NativeCluster(_) = site.kind {
            text += &toml_line("node", machine);
            cluster.extend(self.placement.map(|_| toml_line("folder", "{dir}/{machine}")));
            cluster.extend(self.placement.map(|_| toml_line("keys", vec!["{dir}/{site}.key"])));
            cluster.extend(self.token_ms.map(|ms| toml_line("token-ms", ms)));
            cluster.extend(self.fence_agent_dir.map(|dir| toml_line("fence-agents", dir)));
            cluster.extend(self.is_two_node.then(|| toml_line("two-node", true)));
        } else if let MemberKind::Pacemaker(nodes) = &site.kind {
            cluster =
                toml_line("manager", "pacemaker") + &toml_line("follows", nodes[0].name != machine);
        }
        text.extend((!cluster.is_empty()).then(|| format!("\n[cluster]\n{cluster}")));
        text.extend(self.members.iter().map(Member::render_member_table));
        let others = self.members.iter().filter(|member| member.name != site.name);
        text.extend(others.filter_map(Member::render_fence_table));
        let text = (text + &self.trailing_toml).replace("{dir}", &self.dir.to_string_lossy());
        text.replace("{site}", &site.name).replace("{machine}", machine)
    }
}
