//! Two sites of two nodes, with the token timeout that the profile `lan` gives.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tierce_api::control::ControlOp;
use tierce_api::query::GetStatus;
use tierce_cluster::commands::run_pacemaker_command;
use tierce_cluster::control::query_fencing_history;
use tierce_rig::sites::{ARBITRATOR_INDEX, ClusterStack, MultiNodeOptions, MultiNodeRig};

use super::harness::has_prerequisites;
use super::operator_commands::run_tierce_cli;
use super::sites::{default_rig_options, start_sites_with_service, wait_until};

/// Without a renewal, the service would have stopped after this long.
const LAPSE_TIME: Duration = Duration::from_secs(5);

/// Returns the rig, the machine that serves, and the idle one. A fenced node does not return.
fn start_pairs(ignores_arbitrator: bool) -> (MultiNodeRig, usize, usize) {
    let (sites, host) = start_sites_with_service(&MultiNodeOptions {
        has_two_nodes: true,
        ignores_arbitrator,
        uses_profile_token: true,
        ..default_rig_options(600, ClusterStack::Tierce)
    });
    sleep(Duration::from_secs(4)); // Both nodes learn for certain which one serves.
    (sites, host, 1 - host)
}

fn wait_for_fencing(sites: &MultiNodeRig, n: usize) {
    wait_until(sites, "the idle node is fenced", || {
        let history = run_tierce_cli(sites, 1 - n, "fence history").ok()?;
        history.contains("without power").then_some(())
    });
}

fn assert_service_never_stopped(sites: &MultiNodeRig, host: usize) {
    let runs = (sites.machines_running_witness("web"), sites.witness("web").run_history().len());
    assert_eq!(runs, (vec![host], 1), "{}", sites.log_tails());
}

#[test]
fn death_of_idle_node_interrupts_nothing_and_survivor_needs_no_arbitrator() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(false);
    sites.bmc(idle).lock_machine().power_off();
    wait_for_fencing(&sites, idle);
    sites.net().isolate(ARBITRATOR_INDEX);
    sleep(LAPSE_TIME);
    assert_service_never_stopped(&sites, host);
}

#[test]
fn cut_without_reachable_arbitrator_leaves_the_serving_node_on() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(false);
    sites.net().isolate(ARBITRATOR_INDEX);
    sites.set_link_cut(host, idle, true);
    wait_for_fencing(&sites, idle);
    wait_until(&sites, "the site serves", || {
        (sites.machines_running_witness("web") == [host]).then_some(())
    });
    assert_eq!(sites.bmc(host).ipmi_power_off_count(), 0, "{}", sites.log_tails());
}

#[test]
fn tie_during_maintenance_fences_no_node() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(false);
    run_tierce_cli(&sites, host, "cluster set --maintenance on").unwrap();
    sites.net().isolate(ARBITRATOR_INDEX);
    // Outside maintenance, a node without power is fenced at once.
    sites.bmc(idle).lock_machine().power_off();
    sleep(3 * LAPSE_TIME);
    let history = run_tierce_cli(&sites, host, "fence history").unwrap();
    assert!(!history.contains("without power"), "{history}");
}

#[test]
fn two_node_cut_spares_the_serving_node_and_a_lone_node_starts_after_confirm_off() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(true);
    sites.set_link_cut(host, idle, true);
    wait_for_fencing(&sites, idle);
    assert_eq!(sites.bmc(host).ipmi_power_off_count(), 0, "{}", sites.log_tails());

    for n in [host, idle] {
        sites.bmc(n).power_off().unwrap();
    }
    std::fs::remove_file(sites.machine_file_path(host, "booted")).unwrap(); // Skips the boot delay.
    sites.power_on(host).unwrap();
    let idle_name = tierce_rig::cluster::BmcCluster::node_name(idle);
    wait_until(&sites, "the confirmation is accepted", || {
        sites.bmc(host).lock_machine().init_pid()?;
        run_tierce_cli(&sites, host, &format!("nodes confirm-off {idle_name} --note looked")).ok()
    });
    wait_until(&sites, "the lone node acts for its site", || sites.find_active_agent(0));
}

#[test]
#[ignore = "slow"]
fn tie_stops_fencing_after_the_configured_number_of_attempts() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(false);
    let socket = sites.bmc(host).lock_machine().path_seen_from_host("/run/tierce/site.sock");
    let socket = &socket.unwrap();
    let limit = ["-n", "stonith-max-attempts", "-v", "1"].map(str::to_owned);
    run_pacemaker_command("crm_attribute", &limit, socket).unwrap();
    let timeouts = "pcmk_off_timeout=1s pcmk_reboot_timeout=1s";
    run_tierce_cli(&sites, host, &format!("cluster set power-{idle} {timeouts}")).unwrap();
    let attempts = || query_fencing_history(socket).unwrap().len();
    sites.bmc(idle).set_ignore_power_commands(true);
    sites.net().isolate(ARBITRATOR_INDEX);
    sites.net().isolate(idle);
    let cut_at = Instant::now();
    wait_until(&sites, "the first attempt has failed", || (attempts() > 0).then_some(()));
    sleep(cut_at.elapsed()); // A second attempt would take less than the first one.
    assert_eq!(attempts(), 1, "{}", sites.log_tails());
}

#[test]
fn outdated_node_that_was_started_alone_yields_to_its_returning_peer() {
    if !has_prerequisites(&[]) {
        return;
    }
    let (sites, host, idle) = start_pairs(false);
    let boot = |n| {
        let _ = std::fs::remove_file(sites.machine_file_path(n, "booted")); // Skips the boot delay.
        sites.power_on(n).unwrap();
    };
    sites.bmc(idle).lock_machine().power_off();
    wait_for_fencing(&sites, idle);
    run_tierce_cli(&sites, host, &format!("cluster set power-{idle} pcmk_off_timeout=17s"))
        .unwrap();
    let hold = ControlOp::Hold { name: "web".to_owned(), note: String::new() };
    wait_until(&sites, "the site has voted alone", || sites.call_agent(host, &hold)?.ok());
    sleep(LAPSE_TIME); // The renewals tell both other members how far the journal has come.
    for n in [host, idle] {
        sites.bmc(n).power_off().unwrap();
    }
    boot(idle);
    let host_name = tierce_rig::cluster::BmcCluster::node_name(host);
    wait_until(&sites, "the confirmation is accepted", || {
        sites.bmc(idle).lock_machine().init_pid()?;
        run_tierce_cli(&sites, idle, &format!("nodes confirm-off {host_name} --note looked")).ok()
    });
    wait_until(&sites, "the site is refused", || {
        let status = sites.call_agent(idle, &GetStatus { linear: false })?.ok()?;
        status.reason.contains("older copy").then_some(())
    });

    boot(host);
    wait_until(&sites, "the site votes again", || sites.find_active_agent(0));
    let cib = run_tierce_cli(&sites, idle, "cib show").unwrap();
    assert!(cib.contains("17s"), "{cib}");
}
