//! A site of three nodes, with a ring, a CIB and a fence device.
//!
//! The site is separate from the cluster of the other scenarios, whose lease of a second is shorter
//! than a fencing. It runs only node processes, so its service has no ticket.

mod power;
mod scenario;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};

use nix::unistd::Pid;
use tierce_cluster::control::call_node_async;
use tierce_cluster::request::{GetCib, GetState, PushCib};
use tierce_cluster::settings::{NODE_SETTINGS_FILE_NAME, NodeEntry, NodeSettings};
use tierce_rig::builder::write_secret_key;

pub(crate) use power::run_fence_agent;
pub(super) use scenario::{NodeScenario, run_node_scenario};

use super::cluster::{DemoError, error_context, find_free_ports, shell_quote, write_script};
use super::limits::{CLUSTER_SETTLE_TIMEOUT, DAEMON_REQUEST_TIMEOUT, RING_TOKEN_TIMEOUT};

/// This binary acts as the node process when it is called under this name.
pub(crate) const NODE_PROGRAM_NAME: &str = "tierce-site-node";
pub(super) const NODE_SITE: &str = "london";
pub(super) const NODES: [&str; 3] = ["london-1", "london-2", "london-3"];

/// The demo's cleanup ends the site's processes, because its directory is in the demo's.
pub(super) struct NodeSite {
    dir: PathBuf,
    ports: [u16; NODES.len()],
}

impl NodeSite {
    /// Writes the key, the fence agent, and each node's settings and resource agent.
    fn create(dir: PathBuf) -> io::Result<Self> {
        let site = Self { dir, ports: find_free_ports()? };
        let exe = std::env::current_exe()?;
        DirBuilder::new().mode(0o700).create(&site.dir)?;
        symlink(&exe, site.dir.join(NODE_PROGRAM_NAME))?;
        let fence = format!("{} demo-fence {}", shell_quote(&exe), shell_quote(&site.dir));
        write_script(&site.dir.join("fence_demo"), &fence)?;
        let (key_file, mut key) = (site.dir.join("site.key"), [0; 32]);
        File::open("/dev/urandom")?.read_exact(&mut key)?;
        write_secret_key(&key_file, key)?;
        for (node, name) in NODES.into_iter().enumerate() {
            let dir = site.node_dir(node);
            let service = format!(
                "{} demo-service \"$1\" --site {name} --listen {} --pidfile {} --owner {}",
                shell_quote(&exe),
                site.service_addrs()[node],
                shell_quote(&dir.join("service.pid")),
                std::process::id()
            );
            write_script(&dir.join("ocf/resource.d/tierce/demo-service"), &service)?;
            let settings = toml::to_string(&site.node_settings(node, &key_file));
            fs::write(dir.join(NODE_SETTINGS_FILE_NAME), settings.map_err(io::Error::other)?)?;
        }
        Ok(site)
    }

    fn node_settings(&self, node: usize, key_file: &Path) -> NodeSettings {
        let entry = |n: usize| NodeEntry {
            name: NODES[n].to_owned(),
            id: n as u32 + 1,
            addresses: vec![(Ipv4Addr::LOCALHOST, self.ports[n]).into()],
            votes: 1,
        };
        NodeSettings {
            cluster_name: Some(NODE_SITE.to_owned()),
            state_dir: self.node_dir(node),
            control_socket: self.control_socket(node),
            key_files: vec![key_file.to_owned()],
            token_ms: Some(RING_TOKEN_TIMEOUT.as_millis() as u64),
            ocf_root: Some(self.node_dir(node).join("ocf")),
            agent_state_dir: Some(self.node_dir(node).join("resource-agents")),
            fence_agent_dir: Some(self.dir.clone()),
            nodes: (0..NODES.len()).map(entry).collect(),
            ..NodeSettings::standalone(NODES[node])
        }
    }

    fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.join(NODES[node])
    }

    pub(super) fn control_socket(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("site.sock")
    }

    /// Each node has its own address, so that a second copy could run and would be seen.
    pub(super) fn service_addrs(&self) -> [SocketAddr; NODES.len()] {
        self.ports.map(|port| (Ipv4Addr::new(127, 0, 0, 4), port).into())
    }

    fn power_on_all(&self) -> io::Result<Vec<Pid>> {
        (0..NODES.len()).map(|node| power::power_on(&self.node_dir(node))).collect()
    }

    /// True if all nodes are in one ring, and its coordinator has no work left.
    async fn is_settled(&self) -> bool {
        let mut has_idle_coordinator = false;
        for node in 0..NODES.len() {
            let socket = self.control_socket(node);
            match call_node_async(&socket, GetState, DAEMON_REQUEST_TIMEOUT).await {
                Ok(state) if state.quorate && state.members.len() == NODES.len() => {
                    has_idle_coordinator |= state.settled == Some(true);
                }
                _ => return false,
            }
        }
        has_idle_coordinator
    }

    /// Adds the fence device and the service to the CIB.
    async fn add_resources(&self) -> Result<(), DemoError> {
        let socket = self.control_socket(0);
        let cib = call_node_async(&socket, GetCib, CLUSTER_SETTLE_TIMEOUT).await;
        let cib = cib.map_err(error_context("cannot read the CIB"))?;
        let cib = cib.replacen("<resources/>", include_str!("resources.xml"), 1);
        call_node_async(&socket, PushCib { cib, force: false }, CLUSTER_SETTLE_TIMEOUT)
            .await
            .map_err(error_context("cannot change the CIB"))
    }
}
