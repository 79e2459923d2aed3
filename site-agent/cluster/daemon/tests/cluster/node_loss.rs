//! Inequality I6 with real processes, and with the token timeout that the profile `lan` gives.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::sites::{
    ARBITRATOR_INDEX, ClusterStack, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
};

use super::handover::{
    REDIS_CONSTRAINTS_XML, REDIS_RESOURCE_XML, connect_to_redis, wait_until_serving,
};
use super::harness::has_prerequisites;
use super::operator_commands::run_tierce_cli;
use super::sites::{default_rig_options, start_sites_with_extra_resources, wait_until};

/// The ring tolerates 1555 ms. The rest is for a test process that wakes late.
const PAUSE: Duration = Duration::from_millis(1_200);
/// Without a renewal, the service would have stopped after this long.
const LAPSE_TIME: Duration = Duration::from_secs(4);

fn pause_machine(sites: &MultiNodeRig, n: usize) {
    let processes = sites.bmc(n).lock_machine().processes();
    for (signal, wait) in [(Signal::SIGSTOP, PAUSE), (Signal::SIGCONT, PAUSE / 2)] {
        for (pid, _) in &processes {
            let _ = kill(*pid, signal);
        }
        sleep(wait);
    }
}

#[test]
fn client_survives_pause_of_each_node_and_death_of_acting_node() {
    if !has_prerequisites(&["/usr/bin/redis-server", "/usr/lib/ocf/resource.d/heartbeat/anything"])
    {
        return;
    }
    let options = MultiNodeOptions {
        uses_profile_token: true,
        ..default_rig_options(60, ClusterStack::Tierce)
    };
    let (sites, _) =
        start_sites_with_extra_resources(&options, REDIS_RESOURCE_XML, REDIS_CONSTRAINTS_XML);
    let (acting, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(0));
    if wait_until_serving(&sites) == acting {
        let to = VirtualNetwork::address((acting + 1) % NODES_PER_SITE);
        run_tierce_cli(&sites, acting, &format!("cluster move server --to {to}")).unwrap();
    }
    let (_, mut client) = wait_until(&sites, "another node serves", || {
        let connection =
            sites.net().namespace(ARBITRATOR_INDEX).run_inside(connect_to_redis).ok()?;
        connection.filter(|(host, _)| *host != acting)
    });

    for n in 0..NODES_PER_SITE {
        pause_machine(&sites, n);
    }
    assert!((0..NODES_PER_SITE).all(|n| sites.is_fully_joined(n)), "{}", sites.log_tails());
    assert_eq!(sites.find_active_agent(0).map(|(n, _)| n), Some(acting));

    sites.bmc(acting).lock_machine().power_off();
    sleep(LAPSE_TIME);
    assert!(client.send_command("INCR requests").is_some(), "{}", sites.log_tails());
}

/// A fork waits in the kernel while another process changes its cgroup.
#[test]
fn node_keeps_ring_and_service_while_its_forks_are_slow() {
    if !has_prerequisites(&["/usr/bin/strace"]) {
        return;
    }
    let options = MultiNodeOptions {
        uses_profile_token: true,
        ..default_rig_options(60, ClusterStack::Tierce)
    };
    let (sites, host) = start_sites_with_extra_resources(&options, "", "");
    let processes = sites.bmc(host).lock_machine().processes();
    let (node, _) = processes.iter().find(|(_, name)| name.contains("tierce-site-nod")).unwrap();
    let strace = "12 strace -f -e trace=clone -e inject=clone:delay_enter=5s -p";
    let trace = Command::new("timeout").args(strace.split(' ')).arg(node.to_string()).output();
    let trace = String::from_utf8(trace.unwrap().stderr).unwrap();

    let logs = sites.log_tails();
    assert!(kill(*node, None).is_ok(), "the node was fenced{logs}");
    assert!(trace.contains("(DELAYED)"), "{trace}");
    assert!(!logs.contains("the guard is stopping"), "{logs}");
    assert_eq!(sites.machines_running_witness("web"), [host], "{logs}");
}
