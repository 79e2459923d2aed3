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
use tierce_executor::protection::ProtectionPolicy;
use tierce_guard_client::GuardMode;
pub use tierce_ring::Timing;
use tierce_ring::{NodeId, TieBreaker};
use tierce_store::secret;
use tierce_sys::fs::AtomicWrite;
use tierce_transport::SiteKey;

/// Where the socket is if nobody says.
pub const USUAL_SOCKET: &str = "/run/tierce/site.sock";

/// The name of the file in which the agent hands the settings over.
pub const FILE_NAME: &str = "node.toml";
/// The directory in the node's folder that holds the journal of the site's agent.
pub const JOURNAL_DIR: &str = "journal";

/// See the module.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct File {
    /// This node's name.
    pub node: String,
    /// Where CIB and the ring's number are kept.
    pub folder: PathBuf,
    /// Socket for questions.
    pub control: PathBuf,
    /// Files with the site's keys, the newest last.
    pub keys: Vec<PathBuf>,
    /// Where metrics and health are served; a local address.
    pub metrics: Option<SocketAddr>,
    /// A node considers the ring broken after this long without the token; default 600.
    pub token_ms: Option<u64>,
    /// One of two nodes suffices; for sites with fencing.
    #[serde(default)]
    pub two_node: bool,
    /// No quorum before all nodes were seen once.
    #[serde(default)]
    pub wait_for_all: bool,
    /// Of two halves the one with the lowest number goes on.
    #[serde(default)]
    pub tie_breaker: bool,
    /// Where OCF agents are; default `/usr/lib/ocf`.
    pub ocf_root: Option<PathBuf>,
    /// Where `fence_*` agents are; default `/usr/sbin`.
    pub fence_agents: Option<PathBuf>,
    /// The node's guard.
    #[serde(default)]
    pub guard: GuardSettings,
    /// How the node announces its own crash. `None`: it does not.
    pub dump: Option<DumpSettings>,
    /// Who decides between halves.
    pub arbitrator: Option<ArbitratorSettings>,
    /// All nodes of the site.
    pub nodes: Vec<One>,
    /// The policies against which the node checks the CIB's resources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tickets: Vec<ProtectionPolicy>,
}

/// How the site's nodes reach the tenant's arbitrator. It matters only if the number of votes is
/// even, because an odd number cannot split in half.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArbitratorSettings {
    /// Its name.
    pub name: String,
    /// Its addresses, `host:port`.
    pub addresses: Vec<String>,
    /// Folder of the site's certificate.
    pub pki: PathBuf,
}

/// The node's guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct GuardSettings {
    /// What the guard does if a stop does not finish in time, in the syntax of `tierce-guard`.
    /// "off" disables the guard.
    pub last_resort: GuardMode,
    /// How long before the end of the lease the guard does that. A watchdog device must fire within
    /// this time. Default 1000.
    pub margin_ms: u64,
    /// The shared disks of SBD, whose watchdog has the margin as its timeout. Empty: diskless.
    /// `None`: no SBD.
    pub sbd: Option<Vec<PathBuf>>,
    /// Tenant and site. The node uses no SBD disk of another site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sbd_site: Option<String>,
}

impl Default for GuardSettings {
    fn default() -> Self {
        Self { last_resort: GuardMode::KILL, margin_ms: 1_000, sbd: None, sbd_site: None }
    }
}

impl GuardSettings {
    /// W.
    pub fn margin(&self) -> Duration {
        Duration::from_millis(self.margin_ms)
    }
}

/// How a node announces its own crash. [`tierce_fencing::Dump`] explains the times and the NMI.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct DumpSettings {
    /// The command that reloads the crash kernel; default `kdump-config reload`.
    pub loader: Vec<String>,
    /// Default 30 s.
    pub grace_ms: u32,
    /// Default 5 s.
    pub drain_ms: u32,
    /// Default 10 min.
    pub timeout_ms: u32,
    /// Default false.
    pub nmi: bool,
}

impl Default for DumpSettings {
    fn default() -> Self {
        let loader = ["kdump-config", "reload"].map(str::to_owned).into();
        Self { loader, grace_ms: 30_000, drain_ms: 5_000, timeout_ms: 600_000, nmi: false }
    }
}

/// A node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct One {
    /// Its name, as the CIB has it.
    pub name: String,
    /// Its number.
    pub id: u32,
    /// Its addresses, one for each network, in the same order on all nodes.
    pub addresses: Vec<SocketAddr>,
    /// Its votes; default 1.
    #[serde(default = "one")]
    pub votes: u32,
}

impl One {
    /// Networks are told apart by their place in the list.
    fn shares_a_network_with(&self, other: &Self) -> bool {
        self.addresses.iter().zip(&other.addresses).any(|(ours, theirs)| ours == theirs)
    }
}

fn one() -> u32 {
    1
}

/// What is wrong with a file.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// It cannot be read, or is no such file.
    #[error("{path}: {why}; nothing was started; correct the file")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        why: String,
    },
    /// It names a node that it does not describe.
    #[error("this node is {0:?}, and no [[nodes]] has that name; nothing was started")]
    Unlisted(String),
    /// What only a start can change.
    #[error(
        "`{0}` has changed, which a running node cannot take in; nothing was changed; restart it"
    )]
    Fixed(&'static str),
    /// Nodes that disagree on it could form two quorate rings, or fence each other.
    #[error(
        "{0}, and all nodes must agree on that; nothing was changed; stop tierce-agent on all \
         nodes of the site, change their files, then start it again"
    )]
    Shared(String),
    /// The node that was removed still takes part.
    #[error("{0} is still in the ring; nothing was changed; stop tierce-agent on {0} first")]
    InRing(String),
    /// The old and the new majority might have no node in common.
    #[error(
        "more than one node was added or removed; nothing was changed; add or remove one node, \
         reload all nodes, then take the next"
    )]
    Several,
    /// Strangers could read it.
    #[error(
        "metrics: {0} is not a local address, and metrics have no authentication; nothing was \
         started; use 127.0.0.1:PORT"
    )]
    Open(SocketAddr),
    /// No ring can work with it.
    #[error(transparent)]
    Ring(#[from] tierce_transport::MembershipError),
}

/// A setting with which the ring or SBD cannot work.
#[derive(Debug, Error)]
pub enum InvalidSetting {
    /// The ring could not tell these two nodes apart.
    #[error("{0} and {1} have the same name or id")]
    DuplicateNode(String, String),
    /// SBD runs in the guard, which is switched off.
    #[error("SBD needs the last resort `watchdog`")]
    NoWatchdog,
    /// The watchdog's timeout is fractional, or shorter than this many seconds.
    #[error("with this token-ms, SBD needs a watchdog timeout of {0} or more whole seconds")]
    WatchdogTimeout(u64),
    /// Neither node of a split pair would reset itself.
    #[error("with `two-node`, SBD needs a disk: both nodes keep their quorum")]
    DisklessPair,
    /// The path of an SBD disk depends on the working directory.
    #[error("{0} is no absolute path")]
    RelativeDisk(PathBuf),
    /// One SBD disk would count twice towards the majority.
    #[error("a disk is named twice")]
    DuplicateDisk,
    /// The guard rejects the resulting command line.
    #[error(transparent)]
    GuardOptions(#[from] tierce_guard::options::OptionsError),
}

impl File {
    /// Reads a file.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let wrong = |why: String| SettingsError::File { path: path.to_owned(), why };
        let text = std::fs::read_to_string(path).map_err(|e| wrong(e.to_string()))?;
        let file: Self = toml::from_str(&text).map_err(|e| wrong(e.to_string()))?;
        if let Some(open) = file.metrics.filter(|at| !at.ip().is_loopback()) {
            return Err(SettingsError::Open(open));
        }
        file.id()?;
        file.check().map_err(|e| wrong(e.to_string()))?;
        Ok(file)
    }

    /// Writes the file atomically, unless it is current: a full disk must not keep the node down.
    pub fn write(&self, path: &Path) -> std::io::Result<()> {
        let text = toml::to_string(self).map_err(std::io::Error::other)?;
        let text =
            format!("# The agent derives this file from agent.toml. Do not edit it.\n{text}");
        if std::fs::read_to_string(path).is_ok_and(|current| current == text) {
            return Ok(());
        }
        AtomicWrite::durable().write(path, text.as_bytes())
    }

    /// Finds what would fail only at the start of the ring, or at the first takeover.
    fn check(&self) -> Result<(), InvalidSetting> {
        for (at, node) in self.nodes.iter().enumerate() {
            let same = |other: &&One| other.id == node.id || other.name == node.name;
            if let Some(other) = self.nodes[..at].iter().find(same) {
                return Err(InvalidSetting::DuplicateNode(other.name.clone(), node.name.clone()));
            }
        }
        self.sbd_options().map(drop)
    }

    /// The guard's options for SBD. `Err`: why SBD cannot work with these settings.
    pub fn sbd_options(&self) -> Result<Vec<OsString>, InvalidSetting> {
        let Some(disks) = &self.guard.sbd else { return Ok(Vec::new()) };
        let (margin, ring) = (self.guard.margin(), self.timing().bound());
        if self.guard.last_resort == GuardMode::Off {
            return Err(InvalidSetting::NoWatchdog);
        }
        if margin.subsec_millis() != 0 || margin < 3 * ring {
            let least = (3 * ring).as_secs() + 1;
            return Err(InvalidSetting::WatchdogTimeout(least));
        }
        if disks.is_empty() && self.two_node {
            return Err(InvalidSetting::DisklessPair);
        }
        if let Some(disk) = disks.iter().find(|disk| !disk.is_absolute()) {
            return Err(InvalidSetting::RelativeDisk(disk.clone()));
        }
        if disks.iter().collect::<BTreeSet<_>>().len() < disks.len() {
            return Err(InvalidSetting::DuplicateDisk);
        }
        let (seconds, ring) = (margin.as_secs().to_string(), ring.as_millis().to_string());
        let words = ["--sbd", &self.node, "--watchdog-timeout", &seconds, "--sbd-ring-ms", &ring];
        let mut words: Vec<OsString> = words.map(OsString::from).into();
        words.extend(disks.iter().flat_map(|disk| ["--sbd-disk".into(), disk.into()]));
        words.extend(self.guard.sbd_site.iter().flat_map(|s| ["--sbd-site".into(), s.into()]));
        let rest = ["--socket", "-", "--last-resort", &self.guard.last_resort.to_string()]
            .map(OsString::from);
        tierce_guard::options::parse(words.iter().cloned().chain(rest))?;
        Ok(words)
    }

    /// Whether a ring can work with these nodes and votes, whatever its keys are.
    pub fn check_without_keys(&self) -> Result<(), SettingsError> {
        let mut settings = Self { keys: Vec::new(), ..self.clone() }.membership()?;
        settings.keys.extend(self.keys.iter().filter_map(|_| SiteKey::new(&[1; 32]).ok()));
        settings.check()?;
        Ok(())
    }

    /// Settings for a machine outside any site, for running resource agents there by hand.
    pub fn alone(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            folder: "/var/lib/tierce/site".into(),
            control: USUAL_SOCKET.into(),
            keys: Vec::new(),
            token_ms: None,
            two_node: false,
            wait_for_all: false,
            tie_breaker: false,
            ocf_root: None,
            fence_agents: None,
            metrics: None,
            guard: GuardSettings::default(),
            dump: None,
            arbitrator: None,
            nodes: Vec::new(),
            tickets: Vec::new(),
        }
    }

    /// The directory for all that a stop reads or writes. It lies beside the control socket, in
    /// `/run`, so that no stop waits for a disk.
    pub fn runtime_dir(&self) -> PathBuf {
        self.control.with_extension("d")
    }

    /// This node's number.
    pub fn id(&self) -> Result<NodeId, SettingsError> {
        let own = self.nodes.iter().find(|node| node.name == self.node);
        own.map(|node| NodeId(node.id)).ok_or_else(|| SettingsError::Unlisted(self.node.clone()))
    }

    /// The times of its ring.
    pub fn timing(&self) -> Timing {
        let token = self.token_ms.map(Duration::from_millis);
        token.map_or_else(Timing::default, |token| Timing { token })
    }

    /// Who is a node of the site.
    pub(crate) fn node_list(&self) -> NodeList {
        self.nodes.iter().map(|node| (node.id, node.name.clone())).collect()
    }

    /// Whether a running node can switch to the new file while the other nodes keep the old one.
    /// `ring`: the ids of the nodes in its ring.
    pub fn may_become(&self, new: &Self, ring: &[NodeId]) -> Result<(), SettingsError> {
        let fixed = [
            ("node", self.node == new.node),
            ("folder", self.folder == new.folder),
            ("control", self.control == new.control),
            // Whether two rings can be quorate decides what the site's agent may do.
            ("two-node", self.two_node == new.two_node),
            ("ocf-root", self.ocf_root == new.ocf_root),
            ("fence-agents", self.fence_agents == new.fence_agents),
            ("metrics", self.metrics == new.metrics),
            ("guard", self.guard == new.guard),
            ("arbitrator", self.arbitrator == new.arbitrator),
        ];
        if let Some((key, _)) = fixed.iter().find(|(_, same)| !same) {
            return Err(SettingsError::Fixed(key));
        }
        if self.timing() != new.timing() {
            return Err(SettingsError::Shared("`token-ms` has changed".to_owned()));
        }
        let mut kept = 0;
        for old in &self.nodes {
            let (name, in_ring) = (&old.name, ring.contains(&NodeId(old.id)));
            let what = match new.nodes.iter().find(|new| new.name == *name || new.id == old.id) {
                None if in_ring => return Err(SettingsError::InRing(name.clone())),
                None => continue,
                Some(new) if (&new.name, new.id) != (name, old.id) => "its name or id",
                Some(new) if new.votes != old.votes => "its votes",
                Some(new) if in_ring && !old.shares_a_network_with(new) => "all its addresses",
                Some(_) => {
                    kept += 1;
                    continue;
                }
            };
            return Err(SettingsError::Shared(format!("the node {name} has changed {what}")));
        }
        if self.nodes.len() + new.nodes.len() > 2 * kept + 1 {
            return Err(SettingsError::Several);
        }
        Ok(())
    }

    /// What the membership is told.
    pub fn membership(&self) -> Result<tierce_transport::Settings, SettingsError> {
        let mut ring = tierce_ring::Settings::new(self.id()?, []);
        ring.nodes = self.nodes.iter().map(|node| (NodeId(node.id), node.votes)).collect();
        ring.timing = self.timing();
        ring.votes.two_node = self.two_node;
        ring.votes.wait_for_all = self.wait_for_all;
        let votes: u32 = self.nodes.iter().map(|node| node.votes).sum();
        ring.votes.arbitrator = u32::from(self.arbitrator.is_some() && votes.is_multiple_of(2));
        ring.votes.tie_breaker = self.tie_breaker.then_some(TieBreaker::Lowest);
        let key = |path: &PathBuf| {
            let wrong = |why: String| SettingsError::File { path: path.clone(), why };
            let secret = secret::read(path).map_err(|e| wrong(e.to_string()))?;
            SiteKey::new(&secret).map_err(|e| wrong(e.to_string()))
        };
        let addresses = self.nodes.iter().map(|node| (NodeId(node.id), node.addresses.clone()));
        Ok(tierce_transport::Settings {
            ring,
            addresses: addresses.collect(),
            keys: self.keys.iter().map(key).collect::<Result<_, _>>()?,
            folder: self.folder.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, set_permissions, write};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_reload_refuses_what_could_split_the_ring() {
        let node = |id: u32| One {
            name: format!("n{id}"),
            id,
            addresses: vec![format!("10.0.0.{id}:5411").parse().unwrap()],
            votes: 1,
        };
        let old = File { nodes: [1, 2, 3].map(node).into(), ..File::alone("n1") };
        let reloaded = |change: &dyn Fn(&mut File)| {
            let mut new = old.clone();
            change(&mut new);
            old.may_become(&new, &[NodeId(1), NodeId(2)]).err().map(|e| e.to_string())
        };
        assert_eq!(reloaded(&|new| new.nodes.push(node(4))), None);
        assert_eq!(reloaded(&|new| new.nodes.truncate(2)), None);
        assert_eq!(reloaded(&|new| new.nodes[2].addresses = node(9).addresses), None);
        assert_eq!(reloaded(&|new| new.nodes[1].addresses.extend(node(9).addresses)), None);
        let refused = |why: &str, change: &dyn Fn(&mut File)| {
            assert!(reloaded(change).is_some_and(|said| said.contains(why)), "{why}");
        };
        refused("token-ms", &|new| new.token_ms = Some(5_000));
        refused("its votes", &|new| new.nodes[0].votes = 3);
        refused("name or id", &|new| new.nodes[2].id = 7);
        refused("all its addresses", &|new| new.nodes[1].addresses = node(9).addresses);
        refused("n2 is still in the ring", &|new| drop(new.nodes.remove(1)));
        refused("more than one", &|new| new.nodes.extend([4, 5].map(node)));
        refused("more than one", &|new| new.nodes[2] = node(4));
    }

    #[test]
    fn a_ring_whose_key_others_may_read_does_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("site.key");
        let text = format!(
            "node = \"n1\"\nfolder = \"/f\"\ncontrol = \"/c\"\nkeys = [{key:?}]\n\
             [[nodes]]\nname = \"n1\"\nid = 1\naddresses = [\"127.0.0.1:5411\"]\n"
        );
        let file: File = toml::from_str(&text).unwrap();
        set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        write(&key, [7; 32]).unwrap();
        set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
        assert!(file.membership().unwrap_err().to_string().contains("chmod 600"));
        set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        file.membership().unwrap();
    }
}
