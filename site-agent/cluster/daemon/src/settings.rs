//! The settings of a node process.
//!
//! The agent derives them from agent.toml, and hands them over in a file that nobody edits. The
//! guard's stop command reads that file too, so a broken edit of agent.toml cannot hinder a stop.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tierce_coordinator::NodeList;
pub use tierce_coordinator::limits::REVOKE_LEAD_TIME;
use tierce_executor::protection::ProtectionPolicy;
use tierce_guard_client::GuardMode;
use tierce_ring::NodeId;
pub use tierce_ring::Timing;
use tierce_store::secret;
use tierce_sys::fs::AtomicWrite;
use tierce_transport::SiteKey;

pub const DEFAULT_CONTROL_SOCKET: &str = "/run/tierce/site.sock";

/// The name of the file through which the agent passes [`NodeSettings`] to the node process.
pub const NODE_SETTINGS_FILE_NAME: &str = "node.toml";
/// The subdirectory of the node's state directory that holds the journal of the site's agent.
pub const AGENT_JOURNAL_DIR: &str = "journal";
/// SBD's watchdog timeout must last this many of the ring's vote bindings, so that a change of the
/// membership resets no node.
pub const SBD_WATCHDOG_FACTOR: u32 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeSettings {
    /// This node's name.
    pub node: String,
    /// The site's name, which is the default of the CIB's option `cluster-name`.
    pub cluster_name: Option<String>,
    /// Holds the CIB and the ring sequence number.
    #[serde(rename = "folder")]
    pub state_dir: PathBuf,
    #[serde(rename = "control")]
    pub control_socket: PathBuf,
    /// Files with the site's keys, the newest last.
    #[serde(rename = "keys")]
    pub key_files: Vec<PathBuf>,
    /// Serves metrics and health checks. Must be a loopback address, because there is no
    /// authentication.
    #[serde(rename = "metrics")]
    pub metrics_address: Option<SocketAddr>,
    /// A node considers the ring broken after this long without the token; default 600.
    pub token_ms: Option<u64>,
    /// One of two nodes is quorate on its own. Only safe with fencing.
    #[serde(default)]
    pub two_node: bool,
    /// The longest fencing that the site's lease outlasts. `None` if the lease never waits for one.
    pub max_fencing_ms: Option<u64>,
    /// Defaults to `/usr/lib/ocf`.
    pub ocf_root: Option<PathBuf>,
    /// Defaults to `/run/resource-agents`. The demo sets it, because its nodes share one machine
    /// and need no root.
    pub agent_state_dir: Option<PathBuf>,
    /// Defaults to `/usr/sbin`.
    #[serde(rename = "fence-agents")]
    pub fence_agent_dir: Option<PathBuf>,
    #[serde(default)]
    pub guard: GuardSettings,
    /// `None` disables crash announcements from this node's crash kernel.
    pub dump: Option<DumpSettings>,
    /// Breaks the tie when the site splits into two equal halves.
    pub arbitrator: Option<ArbitratorSettings>,
    pub nodes: Vec<NodeEntry>,
    /// The policies against which the node checks the CIB's resources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "tickets")]
    pub ticket_policies: Vec<ProtectionPolicy>,
}

/// How the site's nodes reach the tenant's arbitrator. It matters only if the number of votes is
/// even, because an odd number cannot split in half.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArbitratorSettings {
    pub name: String,
    /// Each entry is `host:port`.
    pub addresses: Vec<String>,
    /// Holds the site's certificate.
    #[serde(rename = "pki")]
    pub pki_dir: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct GuardSettings {
    /// What the guard does if a stop does not finish in time, in the syntax of `tierce-guard`.
    /// "off" disables the guard.
    pub last_resort: GuardMode,
    /// How long before the end of the lease the guard applies its last resort. A watchdog device
    /// must fire within this time. Default 1000.
    pub margin_ms: u64,
    /// An empty list selects diskless SBD, and `None` disables SBD. The SBD watchdog uses
    /// `margin_ms` as its timeout.
    #[serde(rename = "sbd")]
    pub sbd_disks: Option<Vec<PathBuf>>,
    /// Identifies the tenant and site, so that the node never uses another site's SBD disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sbd_site: Option<String>,
}

impl Default for GuardSettings {
    fn default() -> Self {
        Self { last_resort: GuardMode::KILL, margin_ms: 1_000, sbd_disks: None, sbd_site: None }
    }
}

impl GuardSettings {
    /// Returns how long before the end of a lease the guard applies its last resort. This is the
    /// watchdog timeout W of docs/explanation/protocol.md.
    pub fn last_resort_margin(&self) -> Duration {
        Duration::from_millis(self.margin_ms)
    }
}

/// How a node announces its own crash, so that a fencing does not destroy its crash dump. Other
/// nodes receive the times as [`tierce_fencing::KdumpParameters`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct DumpSettings {
    /// The command that reloads the crash kernel; default `kdump-config reload`.
    #[serde(rename = "loader")]
    pub reload_command: Vec<String>,
    /// How long a fencing waits for the crash kernel's first announcement. Default: 30 s.
    pub grace_ms: u32,
    /// How long the crash kernel must have run before its announcement proves that the node has
    /// stopped. Default: 5 s.
    pub drain_ms: u32,
    /// The node's power is cut if its dump makes no progress for this long. Default: 10 min.
    pub timeout_ms: u32,
    /// Whether to crash a silent node with a non-maskable interrupt, so that it leaves a dump.
    /// Default: false.
    pub nmi: bool,
}

impl Default for DumpSettings {
    fn default() -> Self {
        let loader = ["kdump-config", "reload"].map(str::to_owned).into();
        Self {
            reload_command: loader,
            grace_ms: 30_000,
            drain_ms: 5_000,
            timeout_ms: 600_000,
            nmi: false,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Must match the node's name in the CIB.
    pub name: String,
    pub id: u32,
    /// One address for each network, in the same order on all nodes.
    pub addresses: Vec<SocketAddr>,
    #[serde(default = "default_votes")]
    pub votes: u32,
}

impl NodeEntry {
    /// Compares addresses pairwise, because the position in the list identifies the network.
    fn shares_address_with(&self, other: &Self) -> bool {
        self.addresses.iter().zip(&other.addresses).any(|(ours, theirs)| ours == theirs)
    }
}

fn default_votes() -> u32 {
    1
}

#[derive(Debug, Error)]
pub enum SettingsError {
    /// A settings file or key file is unreadable or invalid.
    #[error("{path}: {reason}; nothing was started; correct the file")]
    InvalidFile { path: PathBuf, reason: String },
    #[error("this node is {0:?}, and no [[nodes]] has that name; nothing was started")]
    LocalNodeNotListed(String),
    #[error("`{0}` has changed, and cannot be reloaded; nothing was changed; restart the node")]
    RestartRequired(&'static str),
    /// A reload changes a setting that all nodes must share. Nodes that disagree on it could form
    /// two quorate rings, or fence each other.
    #[error(
        "{0}, and all nodes must agree on that; nothing was changed; stop tierce-agent on all \
         nodes of the site, change their files, then start it again"
    )]
    SiteRestartRequired(String),
    #[error("{0} is still in the ring; nothing was changed; stop tierce-agent on {0} first")]
    RemovedNodeInRing(String),
    /// A reload adds or removes several nodes at once. This is refused, because a majority of the
    /// old nodes and a majority of the new ones might have no node in common.
    #[error(
        "more than one node was added or removed; nothing was changed; add or remove one node, \
         reload all nodes, then repeat for the next one"
    )]
    MultipleNodesChanged,
    #[error(
        "metrics: {0} is not a local address, and metrics have no authentication; nothing was \
         started; use 127.0.0.1:PORT"
    )]
    MetricsNotLoopback(SocketAddr),
    #[error(transparent)]
    Membership(#[from] tierce_transport::MembershipError),
}

/// A setting with which the ring or SBD cannot work.
#[derive(Debug, Error)]
pub enum InvalidSetting {
    /// The ring could not tell these two nodes apart.
    #[error("{0} and {1} have the same name or id")]
    DuplicateNode(String, String),
    /// SBD is enabled while the guard is off. This cannot work, because SBD runs inside the guard.
    #[error("SBD needs the last resort `watchdog`")]
    NoWatchdog,
    /// The watchdog's timeout is too short or not a whole number of seconds. The value is the
    /// minimum to tell the operator, in seconds.
    #[error("with this token-ms, SBD needs a watchdog timeout of {0} or more whole seconds")]
    InvalidWatchdogTimeout(u64),
    /// Diskless SBD is combined with `two-node`. This cannot work, because diskless SBD resets an
    /// isolated node only when it loses quorum, and both nodes of a split pair keep their quorum.
    #[error("two nodes without an arbitrator need an SBD disk: both keep their quorum")]
    DisklessPair,
    /// The path of an SBD disk depends on the working directory.
    #[error("{0} is not an absolute path")]
    RelativeDiskPath(PathBuf),
    /// An SBD disk is listed twice, so it would count twice towards the majority of disks.
    #[error("a disk is named twice")]
    DuplicateDisk,
    /// The guard's argument parser rejects the command line that is built from the SBD settings.
    #[error(transparent)]
    GuardOptions(#[from] tierce_guard::options::OptionsError),
}

impl NodeSettings {
    /// Reads and validates a settings file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or parsed, the metrics address is not on loopback, this
    /// node is not listed, two nodes share a name or id, or the SBD settings are invalid.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let file_error =
            |reason: String| SettingsError::InvalidFile { path: path.to_owned(), reason };
        let text = std::fs::read_to_string(path).map_err(|e| file_error(e.to_string()))?;
        let settings: Self = toml::from_str(&text).map_err(|e| file_error(e.to_string()))?;
        if let Some(public_address) =
            settings.metrics_address.filter(|address| !address.ip().is_loopback())
        {
            return Err(SettingsError::MetricsNotLoopback(public_address));
        }
        settings.node_id()?;
        settings.validate().map_err(|e| file_error(e.to_string()))?;
        Ok(settings)
    }

    /// Writes the settings to `path` atomically. The write is skipped if the file is up to date, so
    /// that a node can still start when its disk is full.
    ///
    /// # Errors
    ///
    /// Fails if the settings cannot be serialized or the file cannot be written.
    pub fn write(&self, path: &Path) -> std::io::Result<()> {
        let text = toml::to_string(self).map_err(std::io::Error::other)?;
        let text =
            format!("# The agent derives this file from agent.toml. Do not edit it.\n{text}");
        if std::fs::read_to_string(path).is_ok_and(|current| current == text) {
            return Ok(());
        }
        AtomicWrite::durable().write(path, text.as_bytes())
    }

    /// Rejects settings that would otherwise fail only when the ring starts, or at the first
    /// takeover.
    fn validate(&self) -> Result<(), InvalidSetting> {
        for (index, node) in self.nodes.iter().enumerate() {
            let is_duplicate = |other: &&NodeEntry| other.id == node.id || other.name == node.name;
            if let Some(other) = self.nodes[..index].iter().find(is_duplicate) {
                return Err(InvalidSetting::DuplicateNode(other.name.clone(), node.name.clone()));
            }
        }
        self.sbd_guard_args().map(drop)
    }

    /// Builds the guard's command-line arguments for SBD. The list is empty if SBD is disabled.
    ///
    /// # Errors
    ///
    /// Fails if the guard is off or rejects the arguments, the margin is unusable as a watchdog
    /// timeout, a two-node site has no disk, or a disk path is relative or repeated.
    pub fn sbd_guard_args(&self) -> Result<Vec<OsString>, InvalidSetting> {
        let Some(disks) = &self.guard.sbd_disks else { return Ok(Vec::new()) };
        let (margin, ring_bound) =
            (self.guard.last_resort_margin(), self.ring_timing().vote_binding_duration());
        if self.guard.last_resort == GuardMode::Off {
            return Err(InvalidSetting::NoWatchdog);
        }
        if margin.subsec_millis() != 0 || margin < SBD_WATCHDOG_FACTOR * ring_bound {
            let min_seconds = (SBD_WATCHDOG_FACTOR * ring_bound).as_secs() + 1;
            return Err(InvalidSetting::InvalidWatchdogTimeout(min_seconds));
        }
        if disks.is_empty() && self.two_node {
            return Err(InvalidSetting::DisklessPair);
        }
        if let Some(disk) = disks.iter().find(|disk| !disk.is_absolute()) {
            return Err(InvalidSetting::RelativeDiskPath(disk.clone()));
        }
        if disks.iter().collect::<BTreeSet<_>>().len() < disks.len() {
            return Err(InvalidSetting::DuplicateDisk);
        }
        let (seconds, ring_bound) =
            (margin.as_secs().to_string(), ring_bound.as_millis().to_string());
        let args =
            ["--sbd", &self.node, "--watchdog-timeout", &seconds, "--sbd-ring-ms", &ring_bound];
        let mut args: Vec<OsString> = args.map(OsString::from).into();
        args.extend(disks.iter().flat_map(|disk| ["--sbd-disk".into(), disk.into()]));
        args.extend(self.guard.sbd_site.iter().flat_map(|s| ["--sbd-site".into(), s.into()]));
        let required_args = ["--socket", "-", "--last-resort", &self.guard.last_resort.to_string()]
            .map(OsString::from);
        tierce_guard::options::parse_args(args.iter().cloned().chain(required_args))?;
        Ok(args)
    }

    /// Validates the nodes and votes with dummy keys, so the key files need not exist.
    ///
    /// # Errors
    ///
    /// Fails if this node is not listed, or the transport rejects the membership settings.
    pub fn validate_membership_without_keys(&self) -> Result<(), SettingsError> {
        let mut settings = Self { key_files: Vec::new(), ..self.clone() }.membership_settings()?;
        settings.keys.extend(self.key_files.iter().filter_map(|_| SiteKey::new(&[1; 32]).ok()));
        settings.validate()?;
        Ok(())
    }

    /// Settings for a machine outside any site, for running resource agents there by hand.
    pub fn standalone(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            cluster_name: None,
            state_dir: "/var/lib/tierce/site".into(),
            control_socket: DEFAULT_CONTROL_SOCKET.into(),
            key_files: Vec::new(),
            token_ms: None,
            two_node: false,
            max_fencing_ms: None,
            ocf_root: None,
            agent_state_dir: None,
            fence_agent_dir: None,
            metrics_address: None,
            guard: GuardSettings::default(),
            dump: None,
            arbitrator: None,
            nodes: Vec::new(),
            ticket_policies: Vec::new(),
        }
    }

    /// Returns the directory for the files that are needed to stop a ticket's resources. It is next
    /// to the control socket, normally in `/run`, so that a stop never waits for a disk.
    pub fn runtime_dir(&self) -> PathBuf {
        self.control_socket.with_extension("d")
    }

    /// Everything that reads or writes the node's resource records starts from these settings.
    pub(crate) fn base_executor_settings(&self) -> tierce_executor::Settings {
        let mut settings = tierce_executor::Settings::new(&self.node);
        if let Some(dir) = &self.agent_state_dir {
            settings.agent_state_dir.clone_from(dir);
        }
        settings
    }

    /// Looks up this node in `nodes`.
    ///
    /// # Errors
    ///
    /// Fails if no entry has this node's name.
    pub fn node_id(&self) -> Result<NodeId, SettingsError> {
        let local = self.nodes.iter().find(|node| node.name == self.node);
        local
            .map(|node| NodeId(node.id))
            .ok_or_else(|| SettingsError::LocalNodeNotListed(self.node.clone()))
    }

    pub fn ring_timing(&self) -> Timing {
        let token = self.token_ms.map(Duration::from_millis);
        token.map_or_else(Timing::default, |token| Timing { token_timeout: token })
    }

    pub(crate) fn total_votes(&self) -> u32 {
        self.nodes.iter().map(|node| node.votes).sum()
    }

    /// True if half of the votes has no quorum until the tie is decided.
    pub(crate) fn needs_tie_vote(&self) -> bool {
        !self.two_node && self.total_votes().is_multiple_of(2)
    }

    pub(crate) fn node_list(&self) -> NodeList {
        self.nodes.iter().map(|node| (node.id, node.name.clone())).collect()
    }

    /// Checks that a running node can switch to `new` while the other nodes keep the old settings.
    ///
    /// # Errors
    ///
    /// Fails if a changed setting needs a restart of the node or of the whole site, a removed node
    /// is still in the ring, or more than one node was added or removed.
    pub fn require_reloadable(
        &self,
        new: &Self,
        ring_members: &[NodeId],
    ) -> Result<(), SettingsError> {
        let arbitrators = self.arbitrator.as_ref().zip(new.arbitrator.as_ref());
        let changes_arbitrator = arbitrators.is_some_and(|(old, new)| old.name != new.name);
        let non_reloadable = [
            ("node", self.node == new.node),
            ("folder", self.state_dir == new.state_dir),
            ("control", self.control_socket == new.control_socket),
            // `two-node` needs a restart, because it lets two rings be quorate at once, which
            // changes when an agent may act for the site.
            ("two-node", self.two_node == new.two_node),
            ("ocf-root", self.ocf_root == new.ocf_root),
            ("agent-state-dir", self.agent_state_dir == new.agent_state_dir),
            ("fence-agents", self.fence_agent_dir == new.fence_agent_dir),
            ("metrics", self.metrics_address == new.metrics_address),
            ("guard", self.guard == new.guard),
            // The absent half may still ask the old arbitrator.
            ("arbitrator", ring_members.len() == self.nodes.len() || !changes_arbitrator),
        ];
        if let Some((key, _)) = non_reloadable.iter().find(|(_, same)| !same) {
            return Err(SettingsError::RestartRequired(key));
        }
        if self.ring_timing() != new.ring_timing() {
            return Err(SettingsError::SiteRestartRequired("`token-ms` has changed".to_owned()));
        }
        let mut unchanged_nodes = 0;
        for old in &self.nodes {
            let (name, in_ring) = (&old.name, ring_members.contains(&NodeId(old.id)));
            let changed_property =
                match new.nodes.iter().find(|new| new.name == *name || new.id == old.id) {
                    None if in_ring => return Err(SettingsError::RemovedNodeInRing(name.clone())),
                    None => continue,
                    Some(new) if (&new.name, new.id) != (name, old.id) => "its name or id",
                    Some(new) if new.votes != old.votes => "its votes",
                    Some(new) if in_ring && !old.shares_address_with(new) => "all its addresses",
                    Some(_) => {
                        unchanged_nodes += 1;
                        continue;
                    }
                };
            return Err(SettingsError::SiteRestartRequired(format!(
                "the node {name} has changed {changed_property}"
            )));
        }
        if self.nodes.len() + new.nodes.len() > 2 * unchanged_nodes + 1 {
            return Err(SettingsError::MultipleNodesChanged);
        }
        Ok(())
    }

    /// Builds the transport's settings, reading the site keys from their files.
    ///
    /// # Errors
    ///
    /// Fails if this node is not listed, or a key file is unreadable, invalid or accessible to
    /// other users.
    pub fn membership_settings(&self) -> Result<tierce_transport::Settings, SettingsError> {
        let mut ring = tierce_ring::Settings::new(self.node_id()?, []);
        ring.node_votes = self.nodes.iter().map(|node| (NodeId(node.id), node.votes)).collect();
        ring.timing = self.ring_timing();
        ring.vote_rules.two_node = self.two_node;
        ring.vote_rules.arbitrator_votes = u32::from(self.needs_tie_vote());
        let read_key = |path: &PathBuf| {
            let file_error =
                |reason: String| SettingsError::InvalidFile { path: path.clone(), reason };
            let secret = secret::read(path).map_err(|e| file_error(e.to_string()))?;
            SiteKey::new(&secret).map_err(|e| file_error(e.to_string()))
        };
        let next_key = self.key_files.last().map(|key| next_ring_key_file(key));
        let next_key = next_key.filter(|file| file.exists());
        let addresses = self.nodes.iter().map(|node| (NodeId(node.id), node.addresses.clone()));
        Ok(tierce_transport::Settings {
            ring,
            addresses: addresses.collect(),
            keys: self.key_files.iter().chain(&next_key).map(read_key).collect::<Result<_, _>>()?,
            state_dir: self.state_dir.clone(),
        })
    }
}

/// The file with the key that is about to replace `key_file`. Meanwhile a node accepts both.
pub fn next_ring_key_file(key_file: &Path) -> PathBuf {
    key_file.with_added_extension("next")
}

/// The id under which a node shows this key, or `None` if the key has an invalid length.
pub fn ring_key_id(key: &[u8]) -> Option<String> {
    SiteKey::new(key).ok().map(|key| key.id().to_string())
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn reload_rejects_changes_that_could_split_the_ring() {
        let node = |id: u32| NodeEntry {
            name: format!("n{id}"),
            id,
            addresses: vec![format!("10.0.0.{id}:5411").parse().unwrap()],
            votes: 1,
        };
        let old =
            NodeSettings { nodes: [1, 2, 3].map(node).into(), ..NodeSettings::standalone("n1") };
        let reload_error = |change: &dyn Fn(&mut NodeSettings)| {
            let mut new = old.clone();
            change(&mut new);
            old.require_reloadable(&new, &[NodeId(1), NodeId(2)]).err().map(|e| e.to_string())
        };
        assert_eq!(reload_error(&|new| new.nodes.push(node(4))), None);
        assert_eq!(reload_error(&|new| new.nodes.truncate(2)), None);
        assert_eq!(reload_error(&|new| new.nodes[2].addresses = node(9).addresses), None);
        assert_eq!(reload_error(&|new| new.nodes[1].addresses.extend(node(9).addresses)), None);
        let assert_refused = |reason: &str, change: &dyn Fn(&mut NodeSettings)| {
            assert!(
                reload_error(change).is_some_and(|message| message.contains(reason)),
                "{reason}"
            );
        };
        assert_refused("token-ms", &|new| new.token_ms = Some(5_000));
        assert_refused("its votes", &|new| new.nodes[0].votes = 3);
        assert_refused("name or id", &|new| new.nodes[2].id = 7);
        assert_refused("all its addresses", &|new| new.nodes[1].addresses = node(9).addresses);
        assert_refused("n2 is still in the ring", &|new| drop(new.nodes.remove(1)));
        assert_refused("more than one", &|new| new.nodes.extend([4, 5].map(node)));
        assert_refused("more than one", &|new| new.nodes[2] = node(4));
    }

    #[test]
    fn world_readable_key_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("site.key");
        let text = format!(
            "node = \"n1\"\nfolder = \"/f\"\ncontrol = \"/c\"\nkeys = [{key:?}]\n\
             [[nodes]]\nname = \"n1\"\nid = 1\naddresses = [\"127.0.0.1:5411\"]\n"
        );
        let settings: NodeSettings = toml::from_str(&text).unwrap();
        set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        write(&key, [7; 32]).unwrap();
        set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
        assert!(settings.membership_settings().unwrap_err().to_string().contains("chmod 600"));
        set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        settings.membership_settings().unwrap();
    }
}
