//! Derives the settings of the node process from `agent.toml`.
//!
//! An operator writes one file. The node process (`tierce-site-node`) reads a smaller one, which
//! the agent derives from it.

use std::fmt::Write as _;
use std::net::SocketAddr;

use tierce_cluster::settings::{
    ArbitratorSettings, DumpSettings, GuardSettings, NodeEntry, NodeSettings,
};
use tierce_guard::LastResortSpec;
use tierce_guard_client::GuardMode;
use tierce_ticket::configuration::Role;
use toml::Value;

use crate::types::{
    ClusterConfig, Config, DEFAULT_MEMBER_PORT, DumpConfig, MemberConfig, NodeConfig, SiteKind,
};

/// The default file name of the node process's socket, which is created next to the agent's control
/// socket.
pub const NODE_SOCKET_NAME: &str = "site.sock";

impl NodeConfig {
    /// Returns the IP of the node's first ring address with `DEFAULT_MEMBER_PORT`, or `None` if the
    /// node has no ring address.
    pub fn default_agent_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.addresses.first()?.ip(), DEFAULT_MEMBER_PORT))
    }
}

impl From<DumpConfig> for DumpSettings {
    fn from(dump: DumpConfig) -> Self {
        let defaults = Self::default();
        Self {
            reload_command: dump.loader.unwrap_or(defaults.reload_command),
            grace_ms: dump.grace_ms.unwrap_or(defaults.grace_ms),
            drain_ms: dump.drain_ms.unwrap_or(defaults.drain_ms),
            timeout_ms: dump.timeout_ms.unwrap_or(defaults.timeout_ms),
            nmi: dump.nmi.unwrap_or(defaults.nmi),
        }
    }
}

impl Config {
    pub fn local_member(&self) -> Option<&MemberConfig> {
        self.members.iter().find(|member| member.name == self.site)
    }

    /// Empty unless Tierce manages this site's nodes.
    pub fn local_site_nodes(&self) -> &[NodeConfig] {
        self.local_member().map_or(&[], |member| &member.nodes)
    }

    fn local_site_votes(&self) -> impl Iterator<Item = u32> {
        self.local_site_nodes().iter().map(|node| node.votes.unwrap_or(1))
    }

    fn named_or_first_arbitrator(&self) -> Option<&MemberConfig> {
        let named = self.cluster.as_ref().and_then(|cluster| cluster.arbitrator.as_ref());
        let arbitrators = self.members.iter().filter(|member| member.role == Role::Arbitrator);
        arbitrators.filter(|m| named.is_none_or(|name| *name == m.name)).min_by_key(|m| &m.name)
    }

    /// True if both nodes of this site keep their quorum in a split, and fencing decides.
    pub(crate) fn is_two_node(&self) -> bool {
        self.cluster.as_ref().and_then(|cluster| cluster.two_node).unwrap_or_else(|| {
            self.local_site_votes().eq([1, 1]) && self.named_or_first_arbitrator().is_none()
        })
    }

    /// Returns the arbitrator that decides between two halves of this site, if it can split evenly.
    pub fn tie_arbitrator(&self) -> Option<&MemberConfig> {
        let votes: u32 = self.local_site_votes().fold(0, u32::saturating_add);
        let can_tie = votes > 0 && votes.is_multiple_of(2) && !self.is_two_node();
        self.named_or_first_arbitrator().filter(|_| can_tie)
    }

    /// Fills in the defaults that depend on other keys.
    pub(crate) fn fill_derived_defaults(&mut self) {
        if self.root_ticket().is_some() {
            self.guard.spawn.get_or_insert(false);
        }
        if self.data.as_os_str().is_empty() {
            self.data = "/var/lib/tierce".into();
            self.control.get_or_insert_with(|| "/run/tierce/control.sock".into());
        }
        for member in self.members.iter_mut().filter(|member| member.addresses.is_empty()) {
            let node_addresses = member.nodes.iter().filter_map(NodeConfig::default_agent_address);
            member.addresses = node_addresses.map(|address| address.to_string()).collect();
        }
        if !self.local_site_nodes().is_empty() {
            let socket = self.control_socket().with_file_name(NODE_SOCKET_NAME);
            self.cluster.get_or_insert_default().socket.get_or_insert(socket);
        }
    }

    /// The last resort on this machine, whether the agent or the node process runs the guard.
    pub fn effective_last_resort(&self) -> GuardMode {
        match (&self.guard.node_last_resort, &self.sbd) {
            _ if !matches!(self.site_kind(), SiteKind::Nodes(_)) => self.guard.mode(),
            (Some(configured), _) => configured.clone(),
            (None, Some(_)) => GuardMode::On(LastResortSpec::default_watchdog()),
            (None, None) => GuardMode::KILL,
        }
    }

    /// Returns `None` if the file lists no nodes for this site.
    pub fn node_settings(&self) -> Option<NodeSettings> {
        let cluster = self.cluster.clone().filter(|_| !self.local_site_nodes().is_empty())?;
        let node = |node: &NodeConfig| NodeEntry {
            name: node.name.clone(),
            id: node.id,
            addresses: node.addresses.clone(),
            votes: node.votes.unwrap_or(1),
        };
        let defaults = self.sbd.as_ref().map_or_else(GuardSettings::default, |sbd| GuardSettings {
            sbd_disks: Some(sbd.disks.clone()),
            sbd_site: Some(format!("{}/{}", self.tenant, self.site)),
            ..GuardSettings::default()
        });
        Some(NodeSettings {
            node: self.node.clone()?,
            cluster_name: Some(self.site.clone()),
            state_dir: cluster.cib_dir.unwrap_or_else(|| self.data.join("site")),
            control_socket: cluster.socket?,
            key_files: cluster.key_files.unwrap_or_else(|| vec![self.data.join("site.key")]),
            metrics_address: cluster.metrics_address,
            token_ms: self.node_timing().map(|nodes| nodes.token.as_millis() as u64),
            two_node: self.is_two_node(),
            max_fencing_ms: self
                .node_timing()
                .and_then(|nodes| Some(nodes.max_fencing_time()?.as_millis() as u64)),
            ocf_root: self.ocf_root.clone(),
            agent_state_dir: None,
            fence_agent_dir: cluster.fence_agent_dir,
            guard: GuardSettings {
                last_resort: self.effective_last_resort(),
                margin_ms: cluster
                    .guard_margin_ms
                    .unwrap_or(self.timing().watchdog.as_millis() as u64),
                ..defaults
            },
            dump: cluster.dump.map(DumpSettings::from),
            arbitrator: self.tie_arbitrator().map(|member| ArbitratorSettings {
                name: member.name.clone(),
                addresses: member.addresses.clone(),
                pki_dir: self.pki_dir(),
            }),
            nodes: self.local_site_nodes().iter().map(node).collect(),
            ticket_policies: self.protection_policies(),
        })
    }

    /// Restores `guard.last_resort` to the value in the config file. At a site with `nodes`,
    /// `parse` moves that value to `node_last_resort` and leaves `off` in its place.
    #[must_use]
    pub fn with_last_resort_restored(mut self) -> Self {
        if !self.local_site_nodes().is_empty() {
            self.guard.last_resort = self.guard.node_last_resort.take();
        }
        self
    }
}

/// Renders a node's settings as `agent.toml` fragments, with comments that say where each belongs.
pub fn node_settings_to_toml_fragments(settings: &NodeSettings) -> String {
    let (if_enabled, defaults) = (|on: bool| on.then_some(true), GuardSettings::default());
    let cluster = ClusterConfig {
        socket: Some(settings.control_socket.clone()),
        cib_dir: Some(settings.state_dir.clone()),
        key_files: Some(settings.key_files.clone()),
        metrics_address: settings.metrics_address,
        token_ms: settings.token_ms,
        two_node: if_enabled(settings.two_node),
        arbitrator: settings.arbitrator.as_ref().map(|arbitrator| arbitrator.name.clone()),
        fence_agent_dir: settings.fence_agent_dir.clone(),
        guard_margin_ms: Some(settings.guard.margin_ms).filter(|ms| *ms != defaults.margin_ms),
        ..ClusterConfig::default()
    };
    let mut text =
        format!("# At the top of agent.toml:\nnode = {}\n", Value::from(&*settings.node));
    if let Some(root) = &settings.ocf_root {
        let _ = writeln!(text, "ocf-root = {}", Value::from(&*root.to_string_lossy()));
    }
    text += "\n# In the [[member]] of this site:\nnodes = [\n";
    for node in &settings.nodes {
        let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
        let (name, addresses) = (Value::from(&*node.name), Value::from(addresses));
        let votes =
            if node.votes == 1 { String::new() } else { format!(", votes = {}", node.votes) };
        let id = node.id;
        let _ = writeln!(text, "  {{ name = {name}, id = {id}, addresses = {addresses}{votes} }},");
    }
    let cluster = toml::to_string(&cluster).unwrap_or_default();
    let _ = write!(text, "]\n\n# At the end:\n[cluster]\n{cluster}");
    if settings.guard.last_resort != defaults.last_resort {
        let last_resort = Value::from(settings.guard.last_resort.to_string());
        let _ = writeln!(text, "\n[guard]\nlast-resort = {last_resort}");
    }
    text
}

/// Two sites of two nodes, and an arbitrator.
#[cfg(test)]
pub(crate) const MULTI_NODE_TOML: &str = r#"tenant = "shop"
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

    fn parse_config(text: &str) -> Result<Config, ConfigError> {
        Config::parse(text, Path::new("/none/agent.toml"))
    }

    #[test]
    fn node_settings_are_derived_from_agent_config() {
        let config = parse_config(MULTI_NODE_TOML).unwrap();
        assert_eq!(config.members[1].addresses, ["10.0.1.1:9930", "10.0.1.2:9930"]);
        let node = config.node_settings().unwrap();
        assert_eq!(node.control_socket, Path::new("/run/tierce/site.sock"));
        assert_eq!(node.key_files, [Path::new("/var/lib/tierce/site.key")]);
        assert_eq!(node.nodes[1].addresses[0].to_string(), "10.0.0.2:5411");
        assert_eq!(node.nodes[1].addresses[1].port(), 5500);
        assert_eq!(node.arbitrator.unwrap().addresses, ["10.0.2.1:9930"]);
        assert_eq!(node.guard.last_resort.name(), "sysrq");
        assert_eq!(config.guard.last_resort, Some(GuardMode::Off), "the node has the guard");
    }

    #[test]
    fn arbitrator_breaks_ties_by_default() {
        let plain = MULTI_NODE_TOML.replace("cluster = { arbitrator = \"zurich\" }\n", "");
        let without_arbitrator = &plain[..plain.find("[[member]]\nname = \"zurich").unwrap()];
        for (text, arbitrator, two_node) in [
            (plain.as_str(), Some("zurich"), false),
            (&format!("cluster.two-node = true\n{plain}"), None, true),
            (without_arbitrator, None, true),
            (&plain.replace("id = 2,", "id = 2, votes = 2,"), None, false),
        ] {
            let node = parse_config(text).unwrap().node_settings().unwrap();
            assert_eq!(node.arbitrator.map(|a| a.name).as_deref(), arbitrator, "{text}");
            assert_eq!((node.two_node, node.max_fencing_ms.is_some()), (two_node, two_node));
        }
    }

    #[test]
    fn formatted_node_settings_round_trip() {
        let text = MULTI_NODE_TOML.replace("{ arbitrator", "{ token-ms = 900, arbitrator");
        let old =
            parse_config(&text.replace("id = 2,", "id = 2, votes = 3,")).unwrap().node_settings();
        let keys = node_settings_to_toml_fragments(old.as_ref().unwrap());
        let member = "tenant = 'shop'\nsite = 'paris'\nprofile = 'lan'\n\
                      [[member]]\nname = 'paris'\nrole = 'site'";
        let others =
            &MULTI_NODE_TOML[MULTI_NODE_TOML.find("[[member]]\nname = \"rome\"").unwrap()..];
        let moved = keys.replace("# In the [[member]] of this site:", member)
            + others
            + "[[ticket]]\nname = 'web'";
        let serialize = |file: Option<NodeSettings>| toml::to_string(&file.unwrap()).unwrap();
        assert_eq!(serialize(parse_config(&moved).unwrap().node_settings()), serialize(old));
    }

    #[test]
    fn sbd_uses_timing_watchdog_and_rejects_invalid_settings() {
        let sbd = "sbd = { disks = [\"/dev/sdb\"] }\ntiming = { watchdog = \"5s\" }";
        let text = MULTI_NODE_TOML
            .replace("guard = { last-resort = \"sysrq\" }", sbd)
            .replace("lan", "cautious");
        let guard = parse_config(&text).unwrap().node_settings().unwrap().guard;
        assert_eq!((guard.last_resort.name(), guard.margin_ms), ("watchdog", 5_000));
        for (from, to, expected) in [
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
            let message = parse_config(&text.replacen(from, to, 1)).expect_err(to).to_string();
            assert!(message.contains(expected), "{to}: {message}");
        }
    }

    #[test]
    fn invalid_node_settings_are_rejected() {
        for (from, to, expected) in [
            ("node = \"p2\"\n", "", "p1, p2"),
            ("{ arbitrator", "{ dump = { loader = [] }, arbitrator", "no program"),
            ("{ arbitrator", "{ dump = { grace-ms = 30 }, arbitrator", "milliseconds"),
            ("node = \"p2\"", "node = \"r1\"", "p1, p2"),
            ("\"r2\", id = 2", "\"r2\", id = 1", "same name or id"),
            ("\"r2\"", "\"p1\"", "appears twice"),
            ("\"10.0.1.2\"", "\"r2.example\"", "not an IP address"),
            ("[\"10.0.1.2\"]", "[]", "no address"),
            ("\"10.1.0.2:5500\"", "\"10.1.0.1:5500\"", "twice"),
            ("arbitrator = \"zurich\"", "arbitrator = \"rome\"", "not an arbitrator"),
            ("arbitrator = \"zurich\"", "manager = \"pacemaker\"", "Pacemaker"),
            ("{ arbitrator", "{ two-node = true, arbitrator", "asks no arbitrator"),
            ("site = \"paris\"", "site = \"zurich\"", "lists no nodes"),
        ] {
            let message =
                parse_config(&MULTI_NODE_TOML.replacen(from, to, 1)).expect_err(to).to_string();
            assert!(message.contains(expected), "{to}: {message}");
        }
    }
}
