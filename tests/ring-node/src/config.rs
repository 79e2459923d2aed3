//! The node's TOML config file.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use tierce_ring::NodeId;
use tierce_transport::{Settings, SiteKey};

use crate::BoxError;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct NodeConfig {
    #[serde(rename = "node")]
    node_id: u32,
    /// The directory in which the node keeps the ring's sequence number across restarts.
    #[serde(rename = "folder")]
    state_dir: PathBuf,
    #[serde(rename = "control")]
    pub(crate) control_socket: PathBuf,
    /// The newest key comes last.
    #[serde(rename = "keys")]
    key_files: Vec<PathBuf>,
    #[serde(rename = "token-ms")]
    token_timeout_ms: Option<u64>,
    #[serde(default)]
    #[serde(rename = "deliveries")]
    pub(crate) print_deliveries: bool,
    #[serde(default)]
    two_node: bool,
    nodes: Vec<NodeEntry>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    id: u32,
    addresses: Vec<SocketAddr>,
    #[serde(default = "default_votes")]
    votes: u32,
}

fn default_votes() -> u32 {
    1
}

impl NodeConfig {
    pub(crate) fn load(path: &Path) -> Result<Self, BoxError> {
        let text = std::fs::read_to_string(path);
        let text = text.map_err(|error| format!("{}: {error}", path.display()))?;
        toml::from_str(&text).map_err(|error| format!("{}: {error}", path.display()).into())
    }

    pub(crate) fn build_transport_settings(&self) -> Result<Settings, BoxError> {
        let mut ring = tierce_ring::Settings::new(NodeId(self.node_id), []);
        ring.node_votes = self.nodes.iter().map(|node| (NodeId(node.id), node.votes)).collect();
        if let Some(ms) = self.token_timeout_ms {
            ring.timing.token_timeout = Duration::from_millis(ms);
        }
        ring.vote_rules.two_node = self.two_node;
        let read_key = |path: &PathBuf| -> Result<SiteKey, BoxError> {
            let secret = std::fs::read(path);
            let secret = secret.map_err(|error| format!("{}: {error}", path.display()))?;
            Ok(SiteKey::new(&secret)?)
        };
        let addresses = self.nodes.iter().map(|node| (NodeId(node.id), node.addresses.clone()));
        Ok(Settings {
            ring,
            addresses: addresses.collect(),
            keys: self.key_files.iter().map(read_key).collect::<Result<_, _>>()?,
            state_dir: self.state_dir.clone(),
        })
    }
}
