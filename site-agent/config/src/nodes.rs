//! The nodes of a site in the agent's file, and the settings that follow for the node process.
//!
//! An operator writes one file. The node process (`tierce-site-node`) reads a smaller one, which
//! the agent derives from it.

use std::fmt::Write as _;
use std::net::SocketAddr;

use tierce_cluster::settings::{ArbitratorSettings, DumpSettings, File, GuardSettings, One};
use tierce_guard::LastResortSpec;
use tierce_guard_client::GuardMode;
use toml::Value;

use crate::types::{
    ClusterConfig, Config, DumpConfig, MEMBER_PORT, MemberConfig, NodeConfig, SiteKind,
};

/// Name of the node's socket. It lies beside the agent's.
pub const NODE_SOCKET: &str = "site.sock";

impl NodeConfig {
    /// Where other members reach its agent by default.
    pub fn member_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.addresses.first()?.ip(), MEMBER_PORT))
    }
}

impl From<DumpConfig> for DumpSettings {
    fn from(dump: DumpConfig) -> Self {
        let usual = Self::default();
        Self {
            loader: dump.loader.unwrap_or(usual.loader),
            grace_ms: dump.grace_ms.unwrap_or(usual.grace_ms),
            drain_ms: dump.drain_ms.unwrap_or(usual.drain_ms),
            timeout_ms: dump.timeout_ms.unwrap_or(usual.timeout_ms),
            nmi: dump.nmi.unwrap_or(usual.nmi),
        }
    }
}

impl Config {
    /// This site's entry among the members.
    pub fn own_member(&self) -> Option<&MemberConfig> {
        self.members.iter().find(|member| member.name == self.site)
    }

    /// The nodes that the file lists for this site.
    pub fn own_nodes(&self) -> &[NodeConfig] {
        self.own_member().map_or(&[], |member| &member.nodes)
    }

    /// Fills in the defaults that depend on other keys.
    pub(crate) fn complete(&mut self) {
        if self.root_ticket().is_some() {
            self.guard.spawn.get_or_insert(false);
        }
        if self.data.as_os_str().is_empty() {
            self.data = "/var/lib/tierce".into();
            self.control.get_or_insert_with(|| "/run/tierce/control.sock".into());
        }
        for member in self.members.iter_mut().filter(|member| member.addresses.is_empty()) {
            let of_nodes = member.nodes.iter().filter_map(NodeConfig::member_address);
            member.addresses = of_nodes.map(|address| address.to_string()).collect();
        }
        if !self.own_nodes().is_empty() {
            let socket = self.control_path().with_file_name(NODE_SOCKET);
            self.cluster.get_or_insert_default().socket.get_or_insert(socket);
        }
    }

    /// The last resort on this machine, whether the agent or the node process runs the guard.
    pub fn last_resort(&self) -> GuardMode {
        match (&self.guard.of_node, &self.sbd) {
            _ if !matches!(self.site_kind(), SiteKind::Nodes(_)) => self.guard.mode(),
            (Some(configured), _) => configured.clone(),
            (None, Some(_)) => GuardMode::On(LastResortSpec::default_watchdog()),
            (None, None) => GuardMode::KILL,
        }
    }

    /// The settings of the node process. `None`: the file lists no nodes for this site.
    pub fn node_settings(&self) -> Option<File> {
        let cluster = self.cluster.clone().filter(|_| !self.own_nodes().is_empty())?;
        let node = |node: &NodeConfig| One {
            name: node.name.clone(),
            id: node.id,
            addresses: node.addresses.clone(),
            votes: node.votes.unwrap_or(1),
        };
        let arbitrator = self.members.iter().find(|m| cluster.arbitrator.as_ref() == Some(&m.name));
        let usual = self.sbd.as_ref().map_or_else(GuardSettings::default, |sbd| GuardSettings {
            margin_ms: self.timing().watchdog.as_millis() as u64,
            sbd: Some(sbd.disks.clone()),
            sbd_site: Some(format!("{}/{}", self.tenant, self.site)),
            ..GuardSettings::default()
        });
        Some(File {
            node: self.node.clone()?,
            folder: cluster.folder.unwrap_or_else(|| self.data.join("site")),
            control: cluster.socket?,
            keys: cluster.keys.unwrap_or_else(|| vec![self.data.join("site.key")]),
            metrics: cluster.metrics,
            token_ms: cluster.token_ms,
            two_node: cluster.two_node == Some(true),
            wait_for_all: cluster.wait_for_all == Some(true),
            tie_breaker: cluster.tie_breaker == Some(true),
            ocf_root: self.ocf_root.clone(),
            fence_agents: cluster.fence_agents,
            guard: GuardSettings {
                last_resort: self.last_resort(),
                margin_ms: cluster.guard_margin_ms.unwrap_or(usual.margin_ms),
                ..usual
            },
            dump: cluster.dump.map(DumpSettings::from),
            arbitrator: arbitrator.map(|member| ArbitratorSettings {
                name: member.name.clone(),
                addresses: member.addresses.clone(),
                pki: self.pki_dir(),
            }),
            nodes: self.own_nodes().iter().map(node).collect(),
            tickets: self.protection_policies(),
        })
    }

    /// The configuration as its file states it: `[guard]` names the node's last resort again.
    #[must_use]
    pub fn as_written(mut self) -> Self {
        if !self.own_nodes().is_empty() {
            self.guard.last_resort = self.guard.of_node.take();
        }
        self
    }
}

/// The keys of the agent's file that say the same as the settings of a node, with their places.
pub fn node_keys(file: &File) -> String {
    let (set, usual) = (|on: bool| on.then_some(true), GuardSettings::default());
    let cluster = ClusterConfig {
        socket: Some(file.control.clone()),
        folder: Some(file.folder.clone()),
        keys: Some(file.keys.clone()),
        metrics: file.metrics,
        token_ms: file.token_ms,
        two_node: set(file.two_node),
        wait_for_all: set(file.wait_for_all),
        tie_breaker: set(file.tie_breaker),
        arbitrator: file.arbitrator.as_ref().map(|arbitrator| arbitrator.name.clone()),
        fence_agents: file.fence_agents.clone(),
        guard_margin_ms: Some(file.guard.margin_ms).filter(|ms| *ms != usual.margin_ms),
        ..ClusterConfig::default()
    };
    let mut text = format!("# At the top of agent.toml:\nnode = {}\n", Value::from(&*file.node));
    if let Some(root) = &file.ocf_root {
        let _ = writeln!(text, "ocf-root = {}", Value::from(&*root.to_string_lossy()));
    }
    text += "\n# In the [[member]] of this site:\nnodes = [\n";
    for node in &file.nodes {
        let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
        let (name, addresses) = (Value::from(&*node.name), Value::from(addresses));
        let votes =
            if node.votes == 1 { String::new() } else { format!(", votes = {}", node.votes) };
        let id = node.id;
        let _ = writeln!(text, "  {{ name = {name}, id = {id}, addresses = {addresses}{votes} }},");
    }
    let cluster = toml::to_string(&cluster).unwrap_or_default();
    let _ = write!(text, "]\n\n# At the end:\n[cluster]\n{cluster}");
    if file.guard.last_resort != usual.last_resort {
        let last_resort = Value::from(file.guard.last_resort.to_string());
        let _ = writeln!(text, "\n[guard]\nlast-resort = {last_resort}");
    }
    text
}

/// Two sites of two nodes, and an arbitrator.
#[cfg(test)]
pub(crate) const NODES: &str = r#"tenant = "shop"
site = "paris"
node = "p2"
profile = "lan"
guard = { last-resort = "sysrq" }
cluster = { arbitrator = "zurich" }
ticket = [{ name = "web" }]

[[member]]
name = "paris"
role = "site"
nodes = [
  { name = "p1", id = 1, addresses = ["10.0.0.1", "10.1.0.1:5500"] },
  { name = "p2", id = 2, addresses = ["10.0.0.2", "10.1.0.2:5500"] },
]

[[member]]
name = "rome"
role = "site"
nodes = [
  { name = "r1", id = 1, addresses = ["10.0.1.1"] },
  { name = "r2", id = 2, addresses = ["10.0.1.2"] },
]

[[member]]
name = "zurich"
role = "arbitrator"
addresses = ["10.0.2.1:9930"]
"#;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::ConfigError;

    fn parse(text: &str) -> Result<Config, ConfigError> {
        Config::parse(text, Path::new("/none/agent.toml"))
    }

    #[test]
    fn one_file_has_all_that_agent_and_node_need() {
        let config = parse(NODES).unwrap();
        assert_eq!(config.members[1].addresses, ["10.0.1.1:9930", "10.0.1.2:9930"]);
        let node = config.node_settings().unwrap();
        assert_eq!(node.control, Path::new("/run/tierce/site.sock"));
        assert_eq!(node.keys, [Path::new("/var/lib/tierce/site.key")]);
        assert_eq!(node.nodes[1].addresses[0].to_string(), "10.0.0.2:5411");
        assert_eq!(node.nodes[1].addresses[1].port(), 5500);
        assert_eq!(node.arbitrator.unwrap().addresses, ["10.0.2.1:9930"]);
        assert_eq!(node.guard.last_resort.name(), "sysrq");
        assert_eq!(config.guard.last_resort, Some(GuardMode::Off), "the node has the guard");
    }

    #[test]
    fn the_keys_for_an_import_give_the_same_settings() {
        let text =
            NODES.replace("{ arbitrator", "{ token-ms = 900, wait-for-all = true, arbitrator");
        let old = parse(&text.replace("id = 2,", "id = 2, votes = 3,")).unwrap().node_settings();
        let keys = node_keys(old.as_ref().unwrap());
        let member = "tenant = 'shop'\nsite = 'paris'\nprofile = 'lan'\n\
                      [[member]]\nname = 'paris'\nrole = 'site'";
        let others = &NODES[NODES.find("[[member]]\nname = \"rome\"").unwrap()..];
        let moved = keys.replace("# In the [[member]] of this site:", member)
            + others
            + "[[ticket]]\nname = 'web'";
        let written = |file: Option<File>| toml::to_string(&file.unwrap()).unwrap();
        assert_eq!(written(parse(&moved).unwrap().node_settings()), written(old));
    }

    #[test]
    fn sbd_takes_its_watchdog_from_the_lease_times_and_refuses_what_cannot_work() {
        let sbd = "sbd = { disks = [\"/dev/sdb\"] }\ntiming = { watchdog = \"5s\" }";
        let text =
            NODES.replace("guard = { last-resort = \"sysrq\" }", sbd).replace("lan", "cautious");
        let guard = parse(&text).unwrap().node_settings().unwrap().guard;
        assert_eq!((guard.last_resort.name(), guard.margin_ms), ("watchdog", 5_000));
        for (from, to, word) in [
            ("5s", "2s", "whole seconds"),
            ("cautious", "lan", "s\" in [timing] is enough"),
            ("5s", "4500ms", "whole seconds"),
            ("/dev/sdb", "sdb", "absolute"),
            ("name = \"p1\"", "name = \"P2\"", "share a slot"),
            ("\"/dev/sdb\"", "\"/a\", \"/b\", \"/c\", \"/d\"", "three"),
            ("\"/dev/sdb\"", "\"/a\", \"/a\"", "twice"),
            ("sbd =", "guard = { last-resort = \"kill\" }\nsbd =", "needs the last resort"),
            ("{ arbitrator", "{ guard-margin-ms = 9000, arbitrator", "guard-margin-ms"),
        ] {
            let refused = parse(&text.replacen(from, to, 1)).expect_err(to).to_string();
            assert!(refused.contains(word), "{to}: {refused}");
        }
    }

    #[test]
    fn faults_in_the_nodes_are_refused() {
        for (from, to, word) in [
            ("node = \"p2\"\n", "", "p1, p2"),
            ("{ arbitrator", "{ dump = { loader = [] }, arbitrator", "no program"),
            ("{ arbitrator", "{ dump = { grace-ms = 30 }, arbitrator", "milliseconds"),
            ("node = \"p2\"", "node = \"r1\"", "p1, p2"),
            ("\"r2\", id = 2", "\"r2\", id = 1", "same name or id"),
            ("\"r2\"", "\"p1\"", "appears twice"),
            ("\"10.0.1.2\"", "\"r2.example\"", "no IP address"),
            ("[\"10.0.1.2\"]", "[]", "no address"),
            ("\"10.1.0.2:5500\"", "\"10.1.0.1:5500\"", "twice"),
            ("arbitrator = \"zurich\"", "arbitrator = \"rome\"", "no arbitrator"),
            ("arbitrator = \"zurich\"", "manager = \"pacemaker\"", "Pacemaker"),
            ("site = \"paris\"", "site = \"zurich\"", "lists no nodes"),
        ] {
            let refused = parse(&NODES.replacen(from, to, 1)).expect_err(to).to_string();
            assert!(refused.contains(word), "{to}: {refused}");
        }
    }
}
