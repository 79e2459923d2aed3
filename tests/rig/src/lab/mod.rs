//! Builds a network of machines, routers and name servers from one topology file.
//!
//! The downtime of a move depends on third-party routers, timers and caches, so the lab runs the
//! real daemons, each on its own machine. Users explore it with `tierce lab up`, and the benchmarks
//! count packets in the same setup.
//!
//! A link is a veth pair. A link with delay, loss or a rate limit passes through the rig's switch
//! instead. When such a link is cut, neither end loses carrier, as in most failures between sites.
//!
//! Invariants: no process or namespace outlives the process that owns the lab, even if it is
//! killed. Missing packages and errors in the topology file are reported before anything is
//! created.

mod control;
mod daemons;
mod enter;
mod fault;
mod plan;
mod probe;
mod status;
mod topology;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tierce_tests::wait::poll_until;

pub use control::{LabClient, LabRequest, LabResponse, LabServer, RefusalKind, list_running_labs};
pub use enter::run_in_machine;
pub use fault::{Fault, FaultKind};
pub use plan::{LabInterface, NetworkPlan, PlannedNode};
pub use probe::{Handover, ProbeReply, ServiceProbe, find_handovers};
pub use status::{HandoverView, LabStatus, LinkView, NodeView, ServiceView};
pub use topology::{
    DEFAULT_TOPOLOGY, DaemonKind, LabLinkConfig, LabNodeConfig, LabNodeKind, Service, ServiceStore,
    Topology, built_in_topology_text,
};

use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::files::{create_temp_dir, log_tail, remove_orphaned_dirs};
use crate::limits::{
    DAEMON_RESPONSE_TIMEOUT, DAEMON_START_TIMEOUT, HTTP_PROBE_INTERVAL, UDP_PROBE_INTERVAL,
};
use crate::machine::Machine;
use crate::net::{Namespace, SwitchedLinks};
use crate::proc::ChildProcess;
use crate::programs::Programs;
use crate::witness::Witness;
use daemons::{BootSteps, DaemonSpec, NodeConfigContext, ReadinessCheck};

const TEMP_DIR_LABEL: &str = "lab-";

#[derive(Debug)]
struct RunningNode {
    // Declared first, so that the processes are dropped before their machine.
    daemons: Vec<(String, ChildProcess)>,
    is_frozen: bool,
    machine: Machine,
    boot_steps: BootSteps,
}

#[derive(Clone, Copy, Debug)]
enum LinkBackend {
    Veth,
    /// Holds the link's index in `Lab::switched_links`.
    Switched(usize),
}

/// Dropping the lab kills its processes, and removes its network and files.
#[derive(Debug)]
pub struct Lab {
    // The fields are in drop order: the probe, the nodes, the network, the files.
    udp_probe: Option<ServiceProbe>,
    nodes: Vec<RunningNode>,
    switched_links: Option<SwitchedLinks>,
    link_backends: Vec<LinkBackend>,
    /// Indexed by link. Set only by an injected cut.
    is_link_cut: Vec<bool>,
    /// Pairs of nodes that cannot reach each other, by node index with the lower one first. Both
    /// nodes of a pair can still reach all other nodes.
    partitioned_pairs: BTreeSet<[usize; 2]>,
    namespaces: Vec<std::sync::Arc<Namespace>>,
    plan: NetworkPlan,
    programs: Programs,
    dir: TempDir,
}

impl Lab {
    /// Returns once the daemons run and, if the lab has sites and a client, the service responds.
    /// Calls `on_progress` before each phase.
    pub fn build(topology: &Topology, on_progress: &mut dyn FnMut(&str)) -> Result<Self> {
        let plan = NetworkPlan::from_topology(topology);
        daemons::check_programs_installed(&plan)?;
        let programs = Programs::locate()?;
        remove_orphaned_dirs(TEMP_DIR_LABEL);
        let dir = create_temp_dir(TEMP_DIR_LABEL)?;
        for planned_node in &plan.nodes {
            let created = std::fs::create_dir(dir.path().join(&planned_node.name));
            created.map_err(RigError::io("creating a node's directory"))?;
        }
        on_progress("cables and addresses");
        let namespaces = plan.nodes.iter().map(|_| Namespace::new().map(Into::into));
        let namespaces = namespaces.collect::<Result<Vec<std::sync::Arc<Namespace>>>>()?;
        let (backends, switched_links) = create_links(&plan, &namespaces)?;
        let mut lab = Self {
            udp_probe: None,
            nodes: Vec::new(),
            switched_links,
            is_link_cut: vec![false; backends.len()],
            partitioned_pairs: BTreeSet::new(),
            link_backends: backends,
            namespaces,
            plan,
            programs,
            dir,
        };
        (0..lab.plan.nodes.len()).try_for_each(|node| lab.configure_network(node))?;
        daemons::provision_cluster(&lab.plan, lab.dir.path(), &lab.programs)?;
        on_progress("machines and daemons");
        for node in 0..lab.plan.nodes.len() {
            lab.boot_node(node)?;
        }
        lab.start_udp_probe()?;
        if let Some(first) =
            lab.plan.nodes_of_kind(LabNodeKind::Site).next().map(|p| p.name.clone())
        {
            on_progress("the cluster forms");
            let machine = lab.machine(&first)?;
            daemons::grant_ticket(&lab.plan, machine, &lab.programs)?;
            let probe = lab.udp_probe.as_ref();
            poll_until(DAEMON_RESPONSE_TIMEOUT, || {
                probe.is_none_or(|p| p.last_reply().is_some()).then_some(())
            })
            .ok_or_else(|| {
                lab.timeout_error("the service answers", DAEMON_RESPONSE_TIMEOUT, &first)
            })?;
        }
        Ok(lab)
    }

    pub fn plan(&self) -> &NetworkPlan {
        &self.plan
    }

    pub fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn directory(&self) -> &Path {
        self.dir.path()
    }

    fn node_index(&self, node: &str) -> Result<usize> {
        let names = || self.plan.nodes.iter().map(|p| p.name.as_str()).collect::<Vec<_>>();
        let not_found =
            || RigError::NotFound { name: node.to_owned(), available: names().join(", ") };
        self.plan.node_index(node).ok_or_else(not_found)
    }

    pub fn node_plan(&self, node: &str) -> Result<&PlannedNode> {
        Ok(&self.plan.nodes[self.node_index(node)?])
    }

    pub fn machine(&self, node: &str) -> Result<&Machine> {
        Ok(&self.nodes[self.node_index(node)?].machine)
    }

    pub fn namespace(&self, node: &str) -> Result<&Namespace> {
        Ok(&self.namespaces[self.node_index(node)?])
    }

    pub fn service_address(&self) -> SocketAddr {
        SocketAddr::new(self.plan.service.address, self.plan.service.port)
    }

    /// Returns the probe that polls the service for as long as the lab runs. Fails if the topology
    /// has no client node.
    pub fn udp_probe(&self) -> Result<&ServiceProbe> {
        self.udp_probe.as_ref().ok_or_else(|| RigError::NotFound {
            name: "client".to_owned(),
            available: "none; add a node of kind client to probe the service".to_owned(),
        })
    }

    fn timeout_error(&self, condition: &str, timeout: Duration, node: &str) -> RigError {
        let entries = std::fs::read_dir(self.file_path(node)).into_iter().flatten().flatten();
        let logs = entries.map(|e| e.path()).filter(|p| p.extension().is_some_and(|x| x == "log"));
        RigError::TimedOut {
            condition: condition.to_owned(),
            timeout,
            log_tails: logs.map(|l| log_tail(&l)).collect(),
        }
    }

    /// Applies addresses and routes with one `ip -batch` file, which is kept for inspection.
    fn configure_network(&self, node: usize) -> Result<()> {
        let (planned_node, namespace) = (&self.plan.nodes[node], &self.namespaces[node]);
        let mut text = String::new();
        for port in &planned_node.interfaces {
            // Duplicate address detection would delay each start by seconds.
            let flags = if port.address.addr().is_ipv6() { " nodad" } else { "" };
            let _ = writeln!(text, "address replace {} dev {}{flags}", port.address, port.name);
        }
        for (network, hop) in self.plan.static_routes(node) {
            let _ = writeln!(text, "route replace {network} via {hop}");
        }
        let file = self.file_path(&planned_node.name).join("network");
        let context = || RigError::io(format!("configuring the network of {}", planned_node.name));
        std::fs::write(&file, text).map_err(context())?;
        if planned_node.config.kind == LabNodeKind::Router {
            let forward = || match self.plan.service.address {
                IpAddr::V4(_) => std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"),
                IpAddr::V6(_) => std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1"),
            };
            namespace.run_inside(forward)?.map_err(context())?;
        }
        let result = namespace.run_ip(&["-force", "-batch", &file.display().to_string()]);
        // Ignore the error if a link is cut. Adding a route over that link fails, but `-force` has
        // still applied all other commands.
        let has_cut_link =
            !planned_node.interfaces.iter().all(|p| self.should_link_be_up(p.link_index));
        if has_cut_link { Ok(()) } else { result }
    }

    /// Must be called in the order of node indices, because it appends to `nodes`.
    fn boot_node(&mut self, node: usize) -> Result<()> {
        let context = NodeConfigContext {
            plan: &self.plan,
            node_index: node,
            lab_dir: self.dir.path(),
            programs: &self.programs,
        };
        let boot_steps = daemons::configure_node(&context)?;
        let tool = self.programs.rig_tool_path()?;
        let machine = Machine::new(&self.plan.nodes[node].name, &tool, &self.namespaces[node])?;
        self.nodes.push(RunningNode { daemons: Vec::new(), is_frozen: false, machine, boot_steps });
        self.start_node_programs(node)
    }

    fn start_node_programs(&mut self, node: usize) -> Result<()> {
        let planned_node = &self.plan.nodes[node];
        let machine = &self.nodes[node].machine;
        machine.run(shell_command(&self.prepare_resolver_mounts()?))?;
        machine.run(shell_command(self.nodes[node].boot_steps.setup_script))?;
        for line in &planned_node.config.exec {
            machine.run(shell_command(line))?;
        }
        for program in &self.nodes[node].boot_steps.daemons.clone() {
            self.start_daemon_and_await_ready(node, program)?;
        }
        self.run_post_start_commands(node)
    }

    fn run_post_start_commands(&self, node: usize) -> Result<()> {
        let running = &self.nodes[node];
        for args in &running.boot_steps.post_start_commands {
            let mut command = Command::new(&args[0]);
            command.args(&args[1..]);
            running.machine.run(command)?;
        }
        Ok(())
    }

    /// Writes `hosts` and `resolv.conf`, and returns a shell command that bind-mounts them into
    /// `/etc`.
    fn prepare_resolver_mounts(&self) -> Result<String> {
        let lines = self.plan.nodes.iter().map(|p| format!("{} {}\n", p.primary_ip(), p.name));
        let hosts = lines.fold("127.0.0.1 localhost\n".to_owned(), |all, line| all + &line);
        let resolver =
            self.plan.nodes_of_kind(LabNodeKind::Resolver).next().map(PlannedNode::primary_ip);
        let resolver = resolver.map_or(String::new(), |ip| format!("nameserver {ip}\n"));
        let mut command = "true".to_owned();
        for (file, text) in [("hosts", hosts), ("resolv.conf", resolver)] {
            let path = self.file_path(file);
            std::fs::write(&path, text).map_err(RigError::io("writing hosts and resolv.conf"))?;
            let _ = write!(command, " && mount --bind '{}' /etc/{file}", path.display());
        }
        Ok(command)
    }

    fn start_daemon_and_await_ready(&mut self, node: usize, program: &DaemonSpec) -> Result<()> {
        let mut command = Command::new(&program.argv[0]);
        command.args(&program.argv[1..]).envs(program.env.iter().map(|(k, v)| (k, v)));
        let name = self.plan.nodes[node].name.clone();
        self.spawn_on_node(&name, program.name, command)?;
        let Some(ready) = &program.readiness_check else { return Ok(()) };
        let namespace = &self.namespaces[node];
        let running = &mut self.nodes[node];
        let is_ready = poll_until(DAEMON_START_TIMEOUT, || {
            let ended = running.daemons.last_mut().is_some_and(|(_, p)| p.exit_status().is_some());
            let up = match ready {
                ReadinessCheck::UnixSocket(path) => running
                    .machine
                    .path_seen_from_host(path)
                    .is_some_and(|p| UnixStream::connect(p).is_ok()),
                ReadinessCheck::ServesZone(address) => namespace
                    .run_inside(|| daemons::dns::serves_zone(*address).unwrap_or(false))
                    .is_ok_and(|up| up),
                ReadinessCheck::TcpPort(address) => {
                    namespace.run_inside(|| TcpStream::connect(address).is_ok()).is_ok_and(|up| up)
                }
            };
            (up || ended).then_some(up)
        });
        if is_ready == Some(true) {
            return Ok(());
        }
        Err(self.timeout_error(
            &format!("{} starts on {name}", program.name),
            DAEMON_START_TIMEOUT,
            &name,
        ))
    }

    /// The program dies when the node loses power. Its output goes to `<node>/<name>.log` in the
    /// lab's directory.
    pub fn spawn_on_node(&mut self, node: &str, name: &str, command: Command) -> Result<()> {
        let (index, log) =
            (self.node_index(node)?, self.file_path(node).join(format!("{name}.log")));
        let running = &mut self.nodes[index];
        let process = running.machine.start_process(name, command, &log)?;
        running.daemons.retain(|(other, _)| other != name);
        running.daemons.push((name.to_owned(), process));
        Ok(())
    }

    /// Starts the witness service on `node` as if it held the ticket under `term`. This is for
    /// nodes that have no agent to start it.
    pub fn start_witness(&mut self, node: &str, term: u64) -> Result<Witness> {
        let witness = Witness::new(self.file_path(node).join("service"));
        let mut command = Command::new(self.programs.rig_tool_path()?);
        command
            .arg0(crate::multicall::WITNESS_PROGRAM_NAME)
            .arg("serve")
            .env("TIERCE_TERM", term.to_string());
        command.env("OCF_RESKEY_log", witness.log_path()).env("OCF_RESKEY_site", node);
        command.env("OCF_RESKEY_answer", self.service_address().to_string());
        self.spawn_on_node(node, "service", command)?;
        poll_until(DAEMON_RESPONSE_TIMEOUT, || witness.is_running().then_some(())).ok_or_else(
            || self.timeout_error("the service starts", DAEMON_RESPONSE_TIMEOUT, node),
        )?;
        Ok(witness)
    }

    fn start_udp_probe(&mut self) -> Result<()> {
        if let Some(client) = self.plan.nodes_of_kind(LabNodeKind::Client).next() {
            let namespace = self.namespace(&client.name)?;
            self.udp_probe = Some(ServiceProbe::start_udp(
                namespace,
                self.service_address(),
                UDP_PROBE_INTERVAL,
            )?);
        }
        Ok(())
    }

    /// Polls the service from the client node until the returned probe is dropped.
    pub fn start_http_probe(&self) -> Result<ServiceProbe> {
        let client =
            self.plan.nodes_of_kind(LabNodeKind::Client).next().map_or("a client", |c| &c.name);
        ServiceProbe::start_http(
            self.namespace(client)?,
            self.service_address(),
            HTTP_PROBE_INTERVAL,
        )
    }

    pub fn status(&mut self) -> LabStatus {
        let planned_nodes = self.plan.nodes.iter().zip(&mut self.nodes);
        let nodes =
            planned_nodes.map(|(planned_node, running)| node_view(planned_node, running)).collect();
        LabStatus {
            name: self.plan.name.clone(),
            directory: self.dir.path().display().to_string(),
            nodes,
            links: (0..self.link_backends.len()).map(|link| self.link_view(link)).collect(),
            partitions: self
                .partitioned_pairs
                .iter()
                .map(|p| p.map(|n| self.plan.nodes[n].name.clone()))
                .collect(),
            service: self.service_view(),
        }
    }

    fn link_view(&self, link: usize) -> LinkView {
        let switched_links = self.switched_links.as_ref();
        let switched = match self.link_backends[link] {
            LinkBackend::Switched(n) => switched_links.map(|r| (r.rule(n), r.traffic(n))),
            LinkBackend::Veth => None,
        };
        let (rule, count) = switched.clone().unwrap_or_default();
        LinkView {
            endpoints: self.plan.links[link].endpoints.clone(),
            cut: !self.should_link_be_up(link),
            switched: switched.is_some(),
            delay_ms: rule.delay.as_secs_f64() * 1e3,
            jitter_ms: rule.jitter.as_secs_f64() * 1e3,
            loss_percent: rule.loss_probability * 100.0,
            packets: switched.as_ref().map(|_| count.packets),
            dropped: switched.as_ref().map(|_| count.dropped_packets),
        }
    }

    fn service_view(&self) -> ServiceView {
        let last = self.udp_probe.as_ref().and_then(ServiceProbe::last_reply);
        let now = MonoTime::now();
        let replies =
            self.udp_probe.as_ref().map_or_else(Vec::new, |p| p.replies_since(MonoTime::default()));
        let view = |h: Handover| HandoverView {
            from: h.from_site.to_string(),
            to: h.to_site.to_string(),
            term: h.new_term,
            ago_ms: now.ms_since(h.first_reply_at),
            loss_ms: h.outage.as_secs_f64() * 1e3,
            overlap: h.overlapping_reply_count,
        };
        ServiceView {
            address: self.service_address().to_string(),
            site: last.as_ref().map(|l| l.site.to_string()),
            term: last.as_ref().map(|l| l.term),
            last_reply_age_ms: last.map(|l| now.ms_since(l.received_at)),
            requests_sent: self.udp_probe.as_ref().map_or(0, ServiceProbe::requests_sent),
            handovers: find_handovers(&replies).into_iter().map(view).collect(),
        }
    }
}

fn node_view(planned_node: &PlannedNode, running: &mut RunningNode) -> NodeView {
    let (mut ended, mut alive) = (Vec::new(), Vec::new());
    for (name, process) in &mut running.daemons {
        let list = if process.exit_status().is_some() { &mut ended } else { &mut alive };
        list.push(name.clone());
    }
    let state = match (running.machine.is_on(), running.is_frozen) {
        (false, _) => "off",
        (true, true) => "frozen",
        (true, false) => "on",
    };
    NodeView {
        name: planned_node.name.clone(),
        kind: planned_node.config.kind.as_str().to_owned(),
        state: state.to_owned(),
        addresses: planned_node
            .interfaces
            .iter()
            .map(|p| format!("{} {}", p.name, p.address))
            .collect(),
        init_pid: running.machine.init_pid().map(nix::unistd::Pid::as_raw),
        running_daemons: alive,
        exited_daemons: ended,
    }
}

fn shell_command(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// Creates a veth pair for each plain link. All links that need the switch share one
/// `SwitchedLinks`.
fn create_links(
    plan: &NetworkPlan,
    namespaces: &[std::sync::Arc<Namespace>],
) -> Result<(Vec<LinkBackend>, Option<SwitchedLinks>)> {
    let (mut backends, mut switched) = (Vec::new(), Vec::new());
    for link in &plan.links {
        let end = |side: usize| {
            let (node, port) = link.split_endpoints()[side];
            plan.node_index(node).map(|n| (&*namespaces[n], port))
        };
        let (Some(a), Some(b)) = (end(0), end(1)) else { continue };
        if let Some(rule) = link.link_rule_if_switched() {
            backends.push(LinkBackend::Switched(switched.len()));
            switched.push(([a, b], rule));
        } else {
            a.0.connect_veth(a.1, b.0, b.1)?;
            backends.push(LinkBackend::Veth);
        }
    }
    let switched_links =
        if switched.is_empty() { None } else { Some(SwitchedLinks::new(&switched, 0)?) };
    Ok((backends, switched_links))
}
