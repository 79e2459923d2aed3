//! A test site whose machines each run a real ring daemon. This crate's tests use it, and so does
//! `tierce-bench membership`, which also runs corosync on it.
//!
//! The machines are connected by kernel bridges. The ring's token circulates ten thousand times a
//! second, so the rig's userspace switch would distort the measurements.

#![allow(dead_code, reason = "each of the two users needs a part of it")]

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tierce_rig::net::Namespace;
use tierce_rig::{
    ChildProcess, LineFollower, Machine, MonoTime, Programs, create_temp_dir, poll_until,
};

/// Generous, because builds may be running on the same host.
const FORMATION_TIMEOUT: Duration = Duration::from_mins(1);

/// The inputs that a daemon needs to configure and start one node.
pub(crate) struct NodeContext<'a> {
    pub(crate) machine: &'a Machine,
    /// Node IDs start at 1.
    pub(crate) node_id: usize,
    pub(crate) node_count: usize,
    pub(crate) network_count: usize,
    /// Shared by all machines of the site.
    dir: &'a Path,
}

impl NodeContext<'_> {
    pub(crate) fn file_path(&self, extension: &str) -> PathBuf {
        self.dir.join(format!("{}.{extension}", self.node_id))
    }

    /// The daemon logs each view here as `view t=NANOSECONDS members=1,2,3 quorate=1`.
    pub(crate) fn view_log_path(&self) -> PathBuf {
        self.file_path("views")
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Load {
    /// Sends one message at a time. The result has `p50_us`, `p99_us` and `max_us`.
    Ping { size: usize, count: usize, gap: Duration },
    /// Sends as fast as possible. The result has `msgs_s`.
    Flood { size: usize, time: Duration },
}

impl Load {
    pub(crate) fn to_request(self) -> String {
        match self {
            Self::Ping { size, count, gap } => format!("ping {size} {count} {}", gap.as_micros()),
            Self::Flood { size, time } => format!("flood {size} {}", time.as_secs_f64()),
        }
    }
}

/// A membership implementation under test: Tierce's or corosync.
pub(crate) trait RingDaemon {
    /// The first returned process must be the daemon itself.
    fn start(&self, context: &NodeContext<'_>) -> anyhow::Result<Vec<ChildProcess>>;
    /// Blocks until the load has run, and returns a line of `key=value` results.
    fn run_load(&self, context: &NodeContext<'_>, load: Load) -> anyhow::Result<String>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedView {
    pub(crate) installed_at: MonoTime,
    pub(crate) members: Vec<usize>,
    pub(crate) quorate: bool,
}

/// `line` consists of `key=value` pairs separated by whitespace.
pub(crate) fn field_value<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split_whitespace().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

/// Nodes are numbered from 1, networks from 0.
pub(crate) struct RingSite<D> {
    pub(crate) daemon: D,
    nodes: Vec<Node>,
    network_count: usize,
    bridge_namespace: Namespace,
    dir: TempDir,
}

struct Node {
    machine: Machine,
    processes: Vec<ChildProcess>,
}

pub(crate) fn node_address(network: usize, node: usize) -> String {
    format!("10.78.{network}.{node}")
}

impl<D: RingDaemon> RingSite<D> {
    /// Creates the machines and networks, but starts no daemon.
    pub(crate) fn new(daemon: D, nodes: usize, networks: usize) -> anyhow::Result<Self> {
        let tool = Programs::locate()?.rig_tool_path()?;
        let hub = Namespace::new()?;
        for network in 0..networks {
            let bridge = format!("br{network}");
            hub.run_ip(&["link", "add", &bridge, "type", "bridge", "mcast_snooping", "0"])?;
            hub.run_ip(&["link", "set", &bridge, "up"])?;
        }
        let mut site = Self {
            daemon,
            nodes: Vec::new(),
            network_count: networks,
            bridge_namespace: hub,
            dir: create_temp_dir("ring-")?,
        };
        for node in 1..=nodes {
            let namespace = Arc::new(Namespace::new()?);
            for network in 0..networks {
                let interface = format!("eth{network}");
                site.bridge_namespace.connect_veth(
                    &bridge_port_name(network, node),
                    &namespace,
                    &interface,
                )?;
                site.set_connected(network, node, true)?;
                let address = node_address(network, node) + "/24";
                namespace.run_ip(&["address", "add", &address, "dev", &interface])?;
                // After a cut, the kernel must resolve its neighbours again. The default ARP retry
                // of one second would distort the measurements of every daemon.
                let table = ["ntable", "change", "name", "arp_cache", "dev", &interface];
                namespace.run_ip(&[&table[..], &["retrans", "100"]].concat())?;
            }
            let machine = Machine::new(&format!("node{node}"), &tool, &namespace)?;
            site.nodes.push(Node { machine, processes: Vec::new() });
        }
        Ok(site)
    }

    /// Starts all daemons, and waits until they form one ring.
    pub(crate) fn start_ring(daemon: D, nodes: usize, networks: usize) -> anyhow::Result<Self> {
        let mut site = Self::new(daemon, nodes, networks)?;
        let started_at = MonoTime::now();
        (1..=nodes).try_for_each(|node| site.start_node(node))?;
        site.wait_for_full_ring(started_at)?;
        Ok(site)
    }

    pub(crate) fn node_ids(&self) -> Vec<usize> {
        (1..=self.nodes.len()).collect()
    }

    pub(crate) fn node_context(&self, node: usize) -> NodeContext<'_> {
        let machine = &self.nodes[node - 1].machine;
        let (nodes, networks) = (self.nodes.len(), self.network_count);
        NodeContext {
            machine,
            node_id: node,
            node_count: nodes,
            network_count: networks,
            dir: self.dir.path(),
        }
    }

    pub(crate) fn start_node(&mut self, node: usize) -> anyhow::Result<()> {
        let procs = self.daemon.start(&self.node_context(node));
        self.nodes[node - 1].processes = procs.with_context(|| format!("starting node {node}"))?;
        Ok(())
    }

    pub(crate) fn daemon_process(&mut self, node: usize) -> &mut ChildProcess {
        &mut self.nodes[node - 1].processes[0]
    }

    pub(crate) fn run_load(&self, node: usize, load: Load) -> anyhow::Result<String> {
        self.daemon.run_load(&self.node_context(node), load)
    }

    /// Disconnects the node first, so that peers get no notice. Returns the time of the fault.
    pub(crate) fn power_off(&mut self, node: usize) -> anyhow::Result<MonoTime> {
        let at = MonoTime::now();
        (0..self.network_count).try_for_each(|network| self.set_connected(network, node, false))?;
        let node = &mut self.nodes[node - 1];
        node.machine.power_off();
        node.processes.clear();
        Ok(at)
    }

    pub(crate) fn power_on(&mut self, node: usize) -> anyhow::Result<()> {
        (0..self.network_count).try_for_each(|network| self.set_connected(network, node, true))?;
        self.nodes[node - 1].machine.power_on()?;
        self.start_node(node)
    }

    /// Adds the node's port to the network's bridge, or removes it. The node's interface keeps its
    /// carrier, so the node gets no notice of a disconnection.
    pub(crate) fn set_connected(
        &self,
        network: usize,
        node: usize,
        is_connected: bool,
    ) -> anyhow::Result<()> {
        let (port, bridge) = (bridge_port_name(network, node), format!("br{network}"));
        let setting: &[&str] = if is_connected { &["master", &bridge] } else { &["nomaster"] };
        Ok(self.bridge_namespace.run_ip(&[&["link", "set", &port], setting].concat())?)
    }

    /// Isolated `nodes` cannot reach each other, but still reach all other nodes.
    pub(crate) fn set_isolated(
        &self,
        network: usize,
        nodes: &[usize],
        is_isolated: bool,
    ) -> anyhow::Result<()> {
        let setting = if is_isolated { "on" } else { "off" };
        for node in nodes {
            let port = bridge_port_name(network, *node);
            self.bridge_namespace.run_ip(&[
                "link",
                "set",
                &port,
                "type",
                "bridge_slave",
                "isolated",
                setting,
            ])?;
        }
        Ok(())
    }

    pub(crate) fn observed_views(&self, node: usize) -> Vec<ObservedView> {
        let lines =
            LineFollower::from_start(self.node_context(node).view_log_path()).read_new_lines();
        let parse_view = |line: &String| {
            let line = line.strip_prefix("view ")?;
            let members = field_value(line, "members")?.split(',').filter_map(|n| n.parse().ok());
            Some(ObservedView {
                installed_at: MonoTime(field_value(line, "t")?.parse().ok()?),
                members: members.collect(),
                quorate: field_value(line, "quorate")? == "1",
            })
        };
        lines.iter().filter_map(parse_view).collect()
    }

    /// Waits until each of `members` has logged a quorate view of exactly these members after
    /// `since`. Returns the time at which the last of them did.
    pub(crate) fn wait_for_ring(
        &self,
        members: &[usize],
        since: MonoTime,
        timeout: Duration,
    ) -> Option<MonoTime> {
        let first_match = |node: &usize| {
            let is_match =
                |s: &ObservedView| s.installed_at >= since && s.quorate && s.members == members;
            self.observed_views(*node).into_iter().find(is_match).map(|s| s.installed_at)
        };
        poll_until(timeout, || {
            members.iter().map(first_match).collect::<Option<Vec<_>>>()?.into_iter().max()
        })
    }

    /// The timeout error includes the log tails of all nodes.
    pub(crate) fn wait_for_full_ring(&self, since: MonoTime) -> anyhow::Result<MonoTime> {
        let ring = self.wait_for_ring(&self.node_ids(), since, FORMATION_TIMEOUT);
        ring.with_context(|| {
            let logs = self.node_ids().into_iter().map(|node| self.log_tail(node));
            format!("no ring of all nodes within {FORMATION_TIMEOUT:?}{}", logs.collect::<String>())
        })
    }

    fn log_tail(&self, node: usize) -> String {
        const TAIL_LINES: usize = 8;
        let context = self.node_context(node);
        let files = [context.view_log_path(), context.file_path("log")]
            .map(|file| LineFollower::from_start(file).read_new_lines());
        let last = files
            .iter()
            .flat_map(|lines| lines.iter().skip(lines.len().saturating_sub(TAIL_LINES)));
        last.fold(format!("\n--- node {node}"), |logs, line| logs + "\n" + line)
    }
}

fn bridge_port_name(network: usize, node: usize) -> String {
    format!("n{node}w{network}")
}

#[derive(Clone, Debug, Default)]
pub(crate) struct TierceDaemon {
    /// `None` leaves `token-ms` out of the config file, so the ring uses its default timeout.
    pub(crate) token_timeout: Option<Duration>,
}

impl TierceDaemon {
    pub(crate) fn write_config(
        &self,
        context: &NodeContext<'_>,
        secret: &[u8],
    ) -> anyhow::Result<PathBuf> {
        let (key, file) = (context.file_path("key"), context.file_path("toml"));
        std::fs::write(&key, secret)?;
        let mut text = String::new();
        writeln!(text, "node = {}\nkeys = [\"{}\"]", context.node_id, key.display())?;
        writeln!(text, "folder = \"{}\"", context.file_path("state").display())?;
        writeln!(text, "control = \"{}\"", context.file_path("sock").display())?;
        if let Some(token) = self.token_timeout {
            writeln!(text, "token-ms = {}", token.as_millis())?;
        }
        for node in 1..=context.node_count {
            let addresses =
                (0..context.network_count).map(|network| node_address(network, node) + ":5411");
            let addresses = addresses.collect::<Vec<_>>();
            writeln!(text, "[[nodes]]\nid = {node}\naddresses = {addresses:?}")?;
        }
        std::fs::write(&file, text)?;
        Ok(file)
    }

    pub(crate) fn query(context: &NodeContext<'_>, request: &str) -> anyhow::Result<String> {
        let mut stream = UnixStream::connect(context.file_path("sock"))?;
        writeln!(stream, "{request}")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(!response.starts_with("error="), "node {}: {request}: {response}", context.node_id);
        Ok(response)
    }
}

impl RingDaemon for TierceDaemon {
    fn start(&self, context: &NodeContext<'_>) -> anyhow::Result<Vec<ChildProcess>> {
        // Keep a config that the test has written itself.
        let file = context.file_path("toml");
        if !file.exists() {
            self.write_config(context, &[7; 32])?;
        }
        let mut command = Command::new(Programs::locate()?.path("tierce-ring-node")?);
        command.arg(file);
        Ok(vec![context.machine.start_process(
            "tierce-ring-node",
            command,
            &context.view_log_path(),
        )?])
    }

    fn run_load(&self, context: &NodeContext<'_>, load: Load) -> anyhow::Result<String> {
        Self::query(context, &load.to_request())
    }
}
