//! Planned moves and crash loops, with the same scenario for Tierce's nodes and for Pacemaker.

use std::time::{Duration, Instant};

use tierce_api::control::ControlOp;
use tierce_rig::cluster::BmcCluster;
use tierce_rig::sites::{ClusterStack, MEMBER_NAMES, MultiNodeRig, site_machine_indices};

use super::harness::has_prerequisites;
use super::sites::{default_rig_options, start_sites_with_extra_resources, wait_until};

/// How long the slow resource takes to stop. It exceeds the lease of the `lan` profile, so the site
/// must keep renewing during the stop.
const SLOW_STOP_SECS: u64 = 7;

/// Moves a ticket whose resource stops slowly, and checks that no node is fenced. The resource runs
/// on the second node, which under Pacemaker does not have the active agent.
pub fn start_sites_and_move_slow_stopping_service(manager: ClusterStack) -> MultiNodeRig {
    let resource = format!(
        r#"<primitive id="slow" class="ocf" provider="heartbeat" type="Delay">
<instance_attributes id="slow-p"><nvpair id="slow-1" name="startdelay" value="0"/>
<nvpair id="slow-2" name="mondelay" value="0"/>
<nvpair id="slow-3" name="stopdelay" value="{SLOW_STOP_SECS}"/></instance_attributes></primitive>"#
    );
    let constraints = format!(
        r##"<rsc_ticket id="slow-t" rsc="slow" ticket="web" loss-policy="fence"/>
<rsc_location id="slow-l" rsc="slow"><rule id="slow-r" score="INFINITY">
<expression id="slow-e" attribute="#uname" operation="eq" value="{}"/></rule></rsc_location>"##,
        BmcCluster::node_name(1)
    );
    let (sites, _) =
        start_sites_with_extra_resources(&default_rig_options(0, manager), &resource, &constraints);
    let agents = || -> Vec<_> {
        let processes =
            manager.node_indices(0).flat_map(|n| sites.bmc(n).lock_machine().processes());
        processes.filter(|(_, name)| name.starts_with("tierce-agent")).collect()
    };
    let agents_before = agents();
    let (name, to) = ("web".into(), MEMBER_NAMES[1].into());
    let request = ControlOp::Move { name, to, note: String::new(), wait_ms: 50_000 };
    let started_at = Instant::now();
    wait_until(&sites, "the move", || match sites.call_agent(0, &request)? {
        Ok(_) => Some(()),
        Err(error) if error.exit_code == 113 => None,
        Err(error) => panic!("{error:?}{}", sites.log_tails()),
    });
    assert!(started_at.elapsed() >= Duration::from_secs(SLOW_STOP_SECS), "{}", sites.log_tails());
    assert_eq!(agents(), agents_before, "a node has lost its power{}", sites.log_tails());
    assert!(
        sites.machines_running_witness("web").iter().any(|n| site_machine_indices(1).contains(n)),
        "{}",
        sites.log_tails()
    );
    assert!(sites.find_overlapping_witness_runs("web").is_none(), "{}", sites.log_tails());
    sites
}

/// Kills the service at the second site after each start, until the ticket has left.
pub fn crash_service_until_ticket_moves(sites: &MultiNodeRig) {
    wait_until(sites, "the crash loop moves the ticket", || {
        let host = *sites.machines_running_witness("web").first()?;
        if site_machine_indices(1).contains(&host) {
            // Wait a moment, because a kill before the first monitor could count as a failed start
            // instead of a crash.
            std::thread::sleep(Duration::from_millis(300));
            sites.run_shell(host, "kill -KILL $(cat /run/resource-agents/witness*.pid)");
        }
        site_machine_indices(0).contains(&host).then_some(())
    });
}

#[test]
fn a_slow_move_fences_no_node_and_a_crash_loop_moves_the_ticket() {
    if has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Delay"]) {
        crash_service_until_ticket_moves(&start_sites_and_move_slow_stopping_service(
            ClusterStack::Tierce,
        ));
    }
}
