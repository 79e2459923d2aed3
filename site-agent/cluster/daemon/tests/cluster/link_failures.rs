//! Link failures at a site whose ring has two networks.

use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use tierce_api::control::{ControlOp, TicketState};
use tierce_cluster::interfaces::all_targets_lack_route_or_carrier;
use tierce_rig::net::{Namespace, VirtualNetwork};
use tierce_rig::sites::{
    ARBITRATOR_INDEX, ClusterStack, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};
use tierce_tests::wait::wait_for;

use super::harness::{WAIT_TIMEOUT, has_prerequisites};
use super::operator_commands::run_tierce_cli;
use super::sites::{configure_service_and_grant_ticket, default_rig_options, wait_until};

const ADDRESS_RESOURCE_XML: &str = concat!(
    r#"<primitive id="ip-p2" class="ocf" provider="heartbeat" type="IPaddr2">"#,
    r#"
<instance_attributes id="i"><nvpair id="i1" name="ip" value="10.78.0.100"/>
<nvpair id="i2" name="arp_count" value="1"/></instance_attributes></primitive>"#,
);
const ADDRESS_COLOCATION_XML: &str =
    r#"<rsc_colocation id="b" rsc="ip-p2" with-rsc="web" score="INFINITY"/>"#;

fn run_ip_command(namespace: &Namespace, args: &str) {
    namespace.run_ip(&args.split(' ').collect::<Vec<_>>()).unwrap();
}

#[test]
fn machine_is_cut_off_only_when_no_link_has_carrier() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (local, remote) = (Namespace::new().unwrap(), Namespace::new().unwrap());
    for n in 0..2 {
        local.connect_veth(&format!("eth{n}"), &remote, &format!("port{n}")).unwrap();
        run_ip_command(&local, &format!("address add 10.{n}.0.1/24 dev eth{n}"));
    }
    let targets = ["10.0.0.2:1", "10.1.0.2:1"].map(|target| target.parse().unwrap());
    let is_cut_off = |n: usize| {
        local
            .run_inside(|| all_targets_lack_route_or_carrier([0; 4].into(), &targets[..n]))
            .unwrap()
    };
    wait_for("the link is up", WAIT_TIMEOUT, || !is_cut_off(1));
    run_ip_command(&remote, "link set port0 down");
    wait_for("only one link is down", WAIT_TIMEOUT, || is_cut_off(1) && !is_cut_off(2));
    run_ip_command(&local, "address flush dev eth1");
    assert!(is_cut_off(2) && !is_cut_off(0));
}

/// Gives the first site a second network, and restarts its nodes.
fn add_second_network(sites: &MultiNodeRig) {
    let switch = sites.net().namespace(ARBITRATOR_INDEX);
    run_ip_command(switch, "link add switch up type bridge");
    for n in site_machine_indices(0) {
        wait_until(sites, "the node runs", || sites.is_fully_joined(n).then_some(()));
        sites.net().namespace(n).connect_veth("eth1", switch, &format!("port{n}")).unwrap();
        run_ip_command(switch, &format!("link set port{n} master switch"));
        run_ip_command(
            sites.net().namespace(n),
            &format!("address add 10.78.0.{}/24 dev eth1", n + 1),
        );
        let mut file = std::fs::read_to_string(sites.machine_file_path(n, "agent.toml")).unwrap();
        for other in site_machine_indices(0) {
            let first = format!("\"{}:5411\"", VirtualNetwork::address(other));
            file = file.replace(&first, &format!("{first}, \"10.78.0.{}:5411\"", other + 1));
        }
        std::fs::write(sites.machine_file_path(n, "agent.toml"), file).unwrap();
    }
    site_machine_indices(0).for_each(|n| super::site_file::signal_agent(sites, n, Signal::SIGHUP));
    for (pid, name) in site_machine_indices(0).flat_map(|n| sites.bmc(n).lock_machine().processes())
    {
        if name.starts_with("tierce-site") {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

#[test]
fn link_failure_is_reported_and_site_keeps_ticket() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/IPaddr2"]) {
        return;
    }
    // The test defaults to the `wan` profile, because its lease outlasts an agent hand-over even on
    // a loaded host.
    let profile = std::env::var("TIERCE_PROFILE").unwrap_or_else(|_| "wan".to_owned());
    let sites = MultiNodeRig::start(&MultiNodeOptions {
        timing_profile: profile,
        ..default_rig_options(0, ClusterStack::Tierce)
    })
    .unwrap();
    add_second_network(&sites);
    let (sites, host) =
        configure_service_and_grant_ticket(sites, ADDRESS_RESOURCE_XML, ADDRESS_COLOCATION_XML);
    let term = wait_until(&sites, "the ticket is known", || sites.ticket_view(0, "web")?.term);
    let wait_for_remote_finding = |text: &str, next: &str| {
        wait_until(&sites, text, || {
            let mut findings = sites.find_active_agent(1)?.1.findings.into_iter();
            findings.find(|f| f.text.contains(text) && f.remedy.contains(next))
        });
    };
    let acting = || sites.find_active_agent(0).map(|(n, _)| n);
    let first = wait_until(&sites, "an agent acts", acting);

    // Take down the link that carries the service address. The hold keeps the ticket from moving
    // before the operator has acted.
    let hold = ControlOp::Hold { name: "web".into(), note: "cable".into() };
    sites.call_agent(first, &hold).unwrap().unwrap();
    let (node, switch) = (VirtualNetwork::address(host), sites.net().namespace(ARBITRATOR_INDEX));
    run_ip_command(switch, &format!("link set port{host} down"));
    let remedy = format!("nodes standby {node}");
    wait_for_remote_finding(&format!("ip-p2 is on eth1 of {node}, which has no carrier"), &remedy);
    wait_for_remote_finding(&format!("node {node} does not reach"), "tierce nodes");
    let status = run_tierce_cli(&sites, host, "cluster").unwrap();
    assert!(
        status.starts_with("critical: web does not run") && status.contains(&remedy),
        "{status}"
    );
    run_tierce_cli(&sites, host, &remedy).unwrap();
    run_ip_command(switch, &format!("link set port{host} up"));
    wait_until(&sites, "all is well on another node", || {
        sites.machines_running_witness("web").into_iter().find(|n| *n != host)?;
        run_tierce_cli(&sites, (host + 1) % NODES_PER_SITE, "cluster")
            .ok()
            .filter(|s| s.starts_with("quorate"))
    });
    assert_eq!(wait_until(&sites, "an agent acts", acting), first, "{}", sites.log_tails());

    sites.call_agent(first, &ControlOp::Resume { name: "web".into() }).unwrap().unwrap();

    // Cut the active agent's node off from the other sites. Another node's agent must take over,
    // without a new term or a restart of the service.
    let (start_count, disconnected_at) = (sites.witness("web").run_history().len(), Instant::now());
    run_ip_command(sites.net().namespace(first), "route flush 10.77.0.0/24");
    wait_until(&sites, "another agent acts", || acting().filter(|n| *n != first));
    wait_for_remote_finding(
        "on ring network 1",
        &format!("on {}:", VirtualNetwork::address(first)),
    );
    wait_for_remote_finding(
        &format!("node {} has no agent", VirtualNetwork::address(first)),
        "ip link",
    );
    let ticket = wait_until(&sites, "it is held", || {
        sites.ticket_view(0, "web").filter(|t| t.state == TicketState::Held)
    });
    let found = (ticket.term, sites.witness("web").run_history().len());
    assert_eq!(
        found,
        (Some(term), start_count),
        "{:?}{}",
        disconnected_at.elapsed(),
        sites.log_tails()
    );

    // When every node loses its route to the other sites, the agents must not keep handing the
    // active role to each other. This check is slow, so it runs only if `TIERCE_ROUNDS` is set.
    if std::env::var_os("TIERCE_ROUNDS").is_some() {
        site_machine_indices(0)
            .for_each(|n| run_ip_command(sites.net().namespace(n), "route flush 10.77.0.0/24"));
        std::thread::sleep(WAIT_TIMEOUT / 2);
        let log = |n| std::fs::read_to_string(sites.machine_file_path(n, "agent.log")).unwrap();
        let logs: String = site_machine_indices(0).map(log).collect();
        assert!(logs.matches("no longer active: this node has no link").count() <= 2, "{logs}");
        wait_until(&sites, "an agent acts", acting);
    }
}
