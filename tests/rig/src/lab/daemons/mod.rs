//! Config files, command lines and readiness checks for the daemons on lab nodes.
//!
//! The generated files are plain text, in one directory per node, so that an operator can see how
//! to configure a real router or name server.

mod bird;
pub(super) mod dns;
mod frr;
mod tierce;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub(super) use tierce::{grant_ticket, provision_cluster};

use super::plan::{NetworkPlan, PlannedNode};
use super::topology::{DaemonKind, LabNodeKind};
use crate::error::{Result, RigError};
use crate::programs::Programs;

#[derive(Clone, Debug)]
pub(super) enum ReadinessCheck {
    /// The path is resolved in the machine's mount namespace.
    UnixSocket(&'static str),
    /// The name server at this address answers a query for the zone's SOA. An open port is not
    /// enough, because BIND answers SERVFAIL until it has loaded the zone.
    ServesZone(SocketAddr),
    TcpPort(SocketAddr),
}

#[derive(Clone, Debug)]
pub(super) struct DaemonSpec {
    pub(super) name: &'static str,
    pub(super) argv: Vec<String>,
    pub(super) env: Vec<(&'static str, String)>,
    pub(super) readiness_check: Option<ReadinessCheck>,
}

impl DaemonSpec {
    fn new(name: &'static str, path: &str, args: &[&str]) -> Self {
        let args = std::iter::once(path).chain(args.iter().copied()).map(str::to_owned).collect();
        Self { name, argv: args, env: Vec::new(), readiness_check: None }
    }

    fn with_readiness_check(mut self, ready: ReadinessCheck) -> Self {
        self.readiness_check = Some(ready);
        self
    }
}

/// The steps that start a node, in the order of the fields.
#[derive(Clone, Debug, Default)]
pub(super) struct BootSteps {
    pub(super) setup_script: &'static str,
    pub(super) daemons: Vec<DaemonSpec>,
    pub(super) post_start_commands: Vec<Vec<String>>,
}

impl BootSteps {
    fn single_daemon(program: DaemonSpec) -> Self {
        Self { daemons: vec![program], ..Self::default() }
    }
}

struct BgpNeighbor {
    address: IpAddr,
    asn: u32,
    is_router: bool,
}

/// The inputs for generating the config files of one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeConfigContext<'a> {
    pub(super) plan: &'a NetworkPlan,
    pub(super) node_index: usize,
    pub(super) lab_dir: &'a Path,
    pub(super) programs: &'a Programs,
}

impl<'a> NodeConfigContext<'a> {
    fn planned_node(&self) -> &'a PlannedNode {
        &self.plan.nodes[self.node_index]
    }

    /// The lab's address family, as BIRD and FRR spell it.
    fn family(&self) -> &'static str {
        if self.plan.service.address.is_ipv4() { "ipv4" } else { "ipv6" }
    }

    fn node_dir(&self) -> PathBuf {
        self.lab_dir.join(&self.planned_node().name)
    }

    fn file_path(&self, file: &str) -> String {
        self.node_dir().join(file).display().to_string()
    }

    /// Writes `text` to `file` in the node's directory, and returns the path. If the topology gives
    /// the node a `startup-config`, returns that path instead and writes nothing.
    fn write_config(&self, file: &str, text: &str) -> Result<String> {
        if let Some(custom_config) = &self.planned_node().config.startup_config {
            return Ok(custom_config.display().to_string());
        }
        let path = self.file_path(file);
        std::fs::write(&path, text).map_err(RigError::io(format!("writing {path}")))?;
        Ok(path)
    }

    /// Every directly linked node that has an AS number is a neighbour.
    fn bgp_neighbors(&self) -> Vec<BgpNeighbor> {
        let ports = self.planned_node().interfaces.iter();
        let to_neighbor = |port: &super::plan::LabInterface| {
            let peer = &self.plan.nodes[port.peer_node_index];
            Some(BgpNeighbor {
                address: port.peer_ip,
                asn: peer.asn?,
                is_router: peer.config.kind == LabNodeKind::Router,
            })
        };
        ports.filter_map(to_neighbor).collect()
    }

    /// Skips links to nodes that cannot speak OSPF. Empty unless this node has `ospf` set.
    fn ospf_interfaces(&self) -> Vec<&'a str> {
        let can_speak_ospf = |k: LabNodeKind| {
            matches!(k, LabNodeKind::Router | LabNodeKind::Site | LabNodeKind::Linux)
        };
        let ports =
            self.planned_node().interfaces.iter().filter(|_| self.planned_node().config.ospf);
        ports
            .filter(|p| can_speak_ospf(self.plan.nodes[p.peer_node_index].config.kind))
            .map(|p| p.name.as_str())
            .collect()
    }
}

/// Writes the node's config files to its directory, but starts nothing.
pub(super) fn configure_node(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    match (context.planned_node().config.kind, context.planned_node().config.daemon_or_default()) {
        (LabNodeKind::Router, _) if !context.planned_node().config.bgp => Ok(BootSteps::default()),
        (LabNodeKind::Router, Some(DaemonKind::Bird)) => bird::configure(context),
        (LabNodeKind::Router, _) => frr::configure(context),
        (LabNodeKind::NameServer, Some(DaemonKind::Knot)) => dns::configure_knot(context),
        (LabNodeKind::NameServer, _) => dns::configure_bind(context),
        (LabNodeKind::Resolver, _) => dns::configure_unbound(context),
        (LabNodeKind::Site, _) => tierce::configure_site(context),
        (LabNodeKind::Arbitrator, _) => tierce::configure_arbitrator(context),
        (LabNodeKind::Client | LabNodeKind::Linux, _) => Ok(BootSteps::default()),
    }
}

/// Returns pairs of an executable's path and the Debian package that provides it.
fn required_programs(planned_node: &PlannedNode) -> &'static [(&'static str, &'static str)] {
    match (planned_node.config.kind, planned_node.config.daemon_or_default()) {
        (LabNodeKind::Router, _) if !planned_node.config.bgp => &[],
        (LabNodeKind::Router, Some(DaemonKind::Bird)) => &[(bird::BIRD_PATH, "bird2")],
        (LabNodeKind::Router, _) => &[(frr::BGPD_PATH, "frr"), (frr::VTYSH_PATH, "frr")],
        (LabNodeKind::NameServer, Some(DaemonKind::Knot)) => &[(dns::KNOTD_PATH, "knot")],
        (LabNodeKind::NameServer, _) => &[(dns::NAMED_PATH, "bind9")],
        (LabNodeKind::Resolver, _) => &[(dns::UNBOUND_PATH, "unbound")],
        _ => &[],
    }
}

/// The error names the package to install for the first missing program.
pub(super) fn check_programs_installed(plan: &NetworkPlan) -> Result<()> {
    let required = plan.nodes.iter().flat_map(required_programs);
    let missing = { required }.find(|(program, _)| !Path::new(program).is_file());
    missing.map_or(Ok(()), |(program, package)| {
        let remedy = format!("apt-get install {package}");
        Err(RigError::ProgramMissing { path: program.into(), remedy })
    })
}
