//! Configures Tierce's agents and arbitrator in a lab, with one ticket whose endpoints are the
//! service address, its BGP route and its DNS name.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use tierce_tests::wait::poll_until;

use super::dns::ZONE;
use super::{BgpNeighbor, BootSteps, DaemonSpec, NodeConfigContext, PlannedNode, ReadinessCheck};
use crate::builder::{
    ClusterBuilder, DEFAULT_MEMBER_PORT, DaemonPlacement, MemberKind, TicketBuilder,
};
use crate::error::{Result, RigError};
use crate::lab::plan::NetworkPlan;
use crate::lab::topology::{LabNodeKind, ServiceStore};
use crate::limits::CLUSTER_FORMATION_TIMEOUT;
use crate::machine::Machine;
use crate::net::unspecified_address_like;
use crate::programs::Programs;

/// The default path, so that `tierce status` works on a site without options.
const CONTROL_SOCKET: &str = "/run/tierce/control.sock";

/// Issues the member certificates and links the resource agents and the data driver. Does nothing
/// in a lab without an arbitrator.
pub(in crate::lab) fn provision_cluster(
    plan: &NetworkPlan,
    lab_dir: &Path,
    programs: &Programs,
) -> Result<()> {
    if plan.nodes_of_kind(LabNodeKind::Arbitrator).next().is_none() {
        return Ok(());
    }
    cluster_builder(plan, lab_dir).enroll_members(programs)?;
    if let Some(store) = plan.service.store {
        let linked =
            std::os::unix::fs::symlink(programs.path("tierce-lab")?, lab_dir.join(store.driver));
        linked.map_err(RigError::io("linking the data driver"))?;
    }
    programs.link_resource_agents(lab_dir)
}

fn cluster_builder(plan: &NetworkPlan, lab_dir: &Path) -> ClusterBuilder {
    let mut builder =
        ClusterBuilder::new("lab", "metro-fast").placement(DaemonPlacement::Machines, lab_dir);
    for planned_node in
        plan.nodes_of_kind(LabNodeKind::Site).chain(plan.nodes_of_kind(LabNodeKind::Arbitrator))
    {
        let is_site = planned_node.config.kind == LabNodeKind::Site;
        let kind = if is_site { MemberKind::SingleMachine } else { MemberKind::Arbitrator };
        builder = builder.member(
            &planned_node.name,
            kind,
            &[SocketAddr::new(planned_node.primary_ip(), DEFAULT_MEMBER_PORT)],
        );
    }
    builder
        .private_ocf_root()
        .with_setting("control", CONTROL_SOCKET)
        .with_setting("metrics", "127.0.0.1:9931")
}

pub(super) fn configure_arbitrator(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let command = cluster_builder(context.plan, context.lab_dir)
        .daemon_command(context.programs, &context.planned_node().name)?;
    let program = context.programs.path("tierce-arbitrator")?.display().to_string();
    let mut daemon = DaemonSpec::new("arbitrator", &program, &[]);
    daemon.argv.extend(command.get_args().map(|argument| argument.display().to_string()));
    daemon.env.push(("RUNTIME_DIRECTORY", "/run/tierce".to_owned()));
    Ok(BootSteps::single_daemon(daemon))
}

pub(super) fn configure_site(context: &NodeConfigContext<'_>) -> Result<BootSteps> {
    let path = |name| context.programs.path(name).map(|path| path.display().to_string());
    let planned_node = context.planned_node();
    let builder = cluster_builder(context.plan, context.lab_dir)
        .with_guard_settings("kill", &[&path("tierce-guard")?]);
    let file = context.write_config(
        "agent.toml",
        &builder
            .append_toml(&render_ticket_config(context, planned_node))
            .render_agent_config(&planned_node.name),
    )?;
    let agent = DaemonSpec::new("agent", &path("tierce-agent")?, &["run", "--config", &file]);
    Ok(BootSteps::single_daemon(
        agent.with_readiness_check(ReadinessCheck::UnixSocket(CONTROL_SOCKET)),
    ))
}

fn render_ticket_config(context: &NodeConfigContext<'_>, planned_node: &PlannedNode) -> String {
    let service = &context.plan.service;
    let (ticket, address) = (&service.ticket, service.address);
    let interface = match &planned_node.interfaces[..] {
        [only] => &only.name,
        _ => "lo",
    };
    let (log, listen_address) =
        (context.file_path("service"), SocketAddr::new(address, service.port).to_string());
    let params = [("log", &*log), ("site", &planned_node.name), ("answer", &listen_address)];
    let mut text = format!(
        "{}\n[ticket.address]\nip = \"{address}\"\ninterface = \"{interface}\"\n\
         gate = \"preferred\"\n",
        TicketBuilder::automatic(ticket).resource(ticket, "ocf:rig:witness", &params)
    );
    if service.probe {
        let _ = write!(text, "\n[[ticket.probe]]\nurl = \"http://{listen_address}/\"\n");
    }
    if let Some(ServiceStore { driver, port, max_loss_bytes: max_loss }) = service.store {
        let _ = write!(
            text,
            "\n[ticket.data]\ndriver = \"{}\"\nmax-loss = \"{max_loss}B\"\nrejoin = \"rewind\"\n\
             params = {{ user = \"root\", file = \"{}\", listen = \"{}\" }}\n",
            context.lab_dir.join(driver).display(),
            context.file_path("records"),
            SocketAddr::new(unspecified_address_like(address), port),
        );
        for other in context.plan.nodes_of_kind(LabNodeKind::Site) {
            let copy = SocketAddr::new(other.primary_ip(), port);
            let _ = writeln!(text, "sites.\"{}\" = \"{copy}\"", other.name);
        }
    }
    if let Some(primary) = context.name_server_ips().first() {
        let primary = SocketAddr::new(*primary, 53);
        let _ = write!(
            text,
            "\n[ticket.dns]\nserver = \"{primary}\"\nzone = \"{ZONE}.\"\n\
             name = \"{ticket}.{ZONE}.\"\naddresses = [\"{address}\"]\nttl = 1\n"
        );
    }
    let mut routers = context.bgp_neighbors();
    routers.retain(|neighbor| neighbor.is_router);
    if let Some(local_as) = planned_node.asn.filter(|_| !routers.is_empty()) {
        let _ = write!(
            text,
            "\n[ticket.bgp]\nlocal-as = {local_as}\nrouter-id = \"{}\"\n\
             prefix = \"{}\"\nhold-time = \"{}s\"\n",
            planned_node.router_id(),
            ipnet::IpNet::from(address),
            context.plan.bgp_hold_time.as_secs()
        );
        for BgpNeighbor { address, asn, .. } in routers {
            let peer = SocketAddr::new(address, 179);
            let _ = write!(text, "[[ticket.bgp.peer]]\naddress = \"{peer}\"\nas = {asn}\n");
        }
    }
    text
}

/// Grants the ticket to the site on `machine`, retrying until the cluster has formed.
pub(in crate::lab) fn grant_ticket(
    plan: &NetworkPlan,
    machine: &Machine,
    programs: &Programs,
) -> Result<()> {
    let (ticket, tierce) = (&plan.service.ticket, programs.path("tierce")?);
    let mut last_error = None;
    let granted = poll_until(CLUSTER_FORMATION_TIMEOUT, || {
        let mut grant = Command::new(&tierce);
        grant.args(["tickets", "grant", ticket, "--to", machine.name(), "--yes"]);
        machine.run(grant).map_err(|e| last_error = Some(e)).ok()
    });
    match (granted, last_error) {
        (Some(_), _) => Ok(()),
        (None, Some(e)) => Err(e),
        (None, None) => Err(RigError::MachineOff(machine.name().to_owned())),
    }
}
