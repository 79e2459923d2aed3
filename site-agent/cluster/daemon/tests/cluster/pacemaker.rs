//! Two sites with real two-node Pacemaker clusters, the typical setup of an existing installation.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use tierce_api::control::{ControlOp, TicketState};
use tierce_api::query::GetStatus;
use tierce_rig::sites::{ClusterStack, MEMBER_NAMES, MultiNodeRig, site_machine_indices};

use super::harness::has_prerequisites;
use super::planned_moves::{
    crash_service_until_ticket_moves, start_sites_and_move_slow_stopping_service,
};
use super::sites::{default_rig_options, start_sites_with_service, wait_until};

/// The duration of an unrelated operation that blocks Pacemaker. It exceeds every lease in these
/// tests.
const PACEMAKER_BUSY_SECS: u64 = 14;

fn node_running_service_at_site(sites: &MultiNodeRig, site: usize) -> Option<usize> {
    sites
        .machines_running_witness("web")
        .into_iter()
        .find(|n| site_machine_indices(site).contains(n))
}

fn assert_service_runs_never_overlapped(sites: &MultiNodeRig) {
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}{}{}{}",
        sites.find_overlapping_witness_runs("web"),
        sites.format_diagnostics(0),
        sites.format_diagnostics(1),
        sites.log_tails()
    );
}

/// Moves the service to the site's second node, whose agent is not the active one, and returns that
/// node.
fn move_service_to_passive_agent_node(sites: &MultiNodeRig, site: usize) -> usize {
    let [active, follower] =
        [site_machine_indices(site).start, site_machine_indices(site).start + 1];
    let name = tierce_rig::cluster::BmcCluster::node_name(follower);
    wait_until(sites, "the follower forwards requests", || {
        sites.call_agent(follower, &GetStatus { linear: false })?.is_ok().then_some(())
    });
    let move_command = format!("crm_resource --resource web --move --node {name}");
    wait_until(sites, "the follower may run it", || {
        sites.run_shell(active, &move_command)?;
        Some(())
    });
    wait_until(sites, "the follower runs it", || {
        node_running_service_at_site(sites, site).filter(|n| *n == follower)
    })
}

fn move_ticket_to(sites: &MultiNodeRig, site: usize) {
    let request = ControlOp::Move {
        name: "web".into(),
        to: MEMBER_NAMES[site].into(),
        note: String::new(),
        wait_ms: 50_000,
    };
    // Retry on exit code 113, which means that the target site has not yet confirmed that the
    // ticket's resources are stopped there.
    wait_until(sites, "the move", || {
        match sites.call_agent(site_machine_indices(1 - site).start, &request)? {
            Ok(_) => Some(()),
            Err(e) if e.exit_code == 113 => None,
            Err(e) => panic!("{e:?}{}", sites.log_tails()),
        }
    });
}

#[test]
fn service_runs_never_overlap_despite_manual_grants_and_agent_failures() {
    if !has_prerequisites(&tierce_rig::pacemaker::REQUIRED_PROGRAMS) {
        return;
    }
    let (sites, _) = start_sites_with_service(&default_rig_options(0, ClusterStack::Pacemaker));
    let [paris, rome] = [0, 1].map(|site| site_machine_indices(site).start);
    assert!(node_running_service_at_site(&sites, 0).is_some(), "{}", sites.log_tails());

    // Grant the ticket manually at the standby site.
    sites.run_shell(rome, "crm_ticket --ticket web --grant --force").unwrap();
    wait_until(&sites, "the manual grant is revoked", || {
        let granted = sites.run_shell(rome, "crm_ticket --ticket web --get-attr granted")?;
        (granted.trim() == "false").then_some(())
    });
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(node_running_service_at_site(&sites, 1), None, "{}", sites.log_tails());
    assert_service_runs_never_overlapped(&sites);
    // The agent adds location constraints named `tierce-guard-*` to the CIB. It must restore them
    // after a deletion or a change, and remove one that it does not need.
    let constraints =
        || sites.run_shell(rome, "cibadmin --query --scope constraints").unwrap_or_default();
    let is_intact = |text: &str| {
        text.contains("tierce-guard-web-web")
            && text.contains("-INFINITY")
            && !text.contains("left-over")
    };
    let leftover = "<rsc_location id='tierce-guard-left-over' rsc='web' node='x' score='0'/>";
    for change in [
        "--force --delete-all --xpath \"//rsc_location[starts-with(@id,'tierce-guard-')]\""
            .to_owned(),
        "--modify --xml-text \"<rule id='tierce-guard-web-web-rule' score='-100'/>\"".to_owned(),
        format!("--create --scope constraints --xml-text \"{leftover}\""),
    ] {
        assert!(is_intact(&constraints()), "{}", constraints());
        sites.run_shell(rome, &format!("cibadmin {change}")).unwrap_or_else(|| panic!("{change}"));
        wait_until(&sites, "the constraints are repaired", || {
            is_intact(&constraints()).then_some(())
        });
    }
    // Revoke the ticket manually at the holder.
    sites.run_shell(paris, "crm_ticket --ticket web --revoke --force").unwrap();
    std::thread::sleep(Duration::from_secs(1));
    wait_until(&sites, "it is granted again", || node_running_service_at_site(&sites, 0));

    // In a planned move, the service stops at the old site before it starts at the new one.
    move_ticket_to(&sites, 1);
    assert!(
        node_running_service_at_site(&sites, 1).is_some(),
        "it serves when the command ends{}",
        sites.log_tails()
    );

    // Freeze the holder's agent, so that only the guards can revoke the ticket.
    for (pid, name) in sites.bmc(rome).lock_machine().processes() {
        if name.starts_with("tierce-agent") || name == "sh" {
            kill(pid, Signal::SIGSTOP).unwrap();
        }
    }
    wait_until(&sites, "taken over from a frozen agent", || {
        node_running_service_at_site(&sites, 0)
    });
    assert_eq!(
        node_running_service_at_site(&sites, 1),
        None,
        "its guard has ended it{}",
        sites.log_tails()
    );

    // Cut the power of the active agent's node while the service runs on the site's other node.
    // That node must stop the service before the other site takes over.
    move_service_to_passive_agent_node(&sites, 0);
    for (pid, _) in sites.bmc(rome).lock_machine().processes() {
        let _ = kill(pid, Signal::SIGCONT);
    }
    wait_until(&sites, "the other site can take over", || {
        let status = sites.find_active_agent(1)?.1;
        status.tickets.iter().any(|t| t.name == "web" && t.state == TicketState::Held).then_some(())
    });
    sites.bmc(paris).lock_machine().power_off();
    wait_until(&sites, "the other site takes over", || node_running_service_at_site(&sites, 1));
    assert_service_runs_never_overlapped(&sites);

    // An isolated holder must stop the service.
    for n in site_machine_indices(1) {
        sites.net().isolate(n);
    }
    wait_until(&sites, "a site that is cut off ends it", || {
        sites.machines_running_witness("web").is_empty().then_some(())
    });
    assert_service_runs_never_overlapped(&sites);
}

#[test]
fn expired_lease_stops_service_while_pacemaker_is_busy() {
    if !has_prerequisites(
        &[
            &tierce_rig::pacemaker::REQUIRED_PROGRAMS[..],
            &["/usr/lib/ocf/resource.d/heartbeat/Delay"],
        ]
        .concat(),
    ) {
        return;
    }
    let sites = MultiNodeRig::start(&default_rig_options(0, ClusterStack::Pacemaker)).unwrap();
    let (resource, constraint) = sites.witness_resource_and_constraint_xml("web");
    for site in 0..2 {
        sites
            .configure_cib(
                site,
                &format!("{resource}{}", MultiNodeRig::slow_resource_xml(PACEMAKER_BUSY_SECS)),
                &constraint,
            )
            .unwrap();
    }
    let request =
        ControlOp::Grant { name: "web".into(), to: MEMBER_NAMES[0].into(), wait_ms: 20_000 };
    wait_until(&sites, "the first site has the ticket", || {
        sites.call_agent(site_machine_indices(0).start, &request)?.is_ok().then_some(())
    });
    move_service_to_passive_agent_node(&sites, 0);

    sites.set_slow_resource_started(0, true).unwrap();
    sites.set_site_isolated(0, true);
    let cut = Instant::now();
    wait_until(&sites, "the other site takes over", || node_running_service_at_site(&sites, 1));
    assert!(
        cut.elapsed() < Duration::from_secs(PACEMAKER_BUSY_SECS),
        "the takeover must happen while Pacemaker is busy"
    );
    assert_service_runs_never_overlapped(&sites);
    sites.set_site_isolated(0, false);
    // Move the ticket back while Pacemaker is busy again. The move must not return until the
    // service runs at the target.
    wait_until(&sites, "the first site is back", || {
        let status = sites.find_active_agent(0)?.1;
        status.tickets.iter().any(|t| t.name == "web" && t.state == TicketState::Held).then_some(())
    });
    // Retry, because the agent recovers before Pacemaker accepts commands on every node.
    wait_until(&sites, "the slow service is told to stop", || {
        sites.set_slow_resource_started(0, false)
    });
    // Wait for the probes first, because a busy Pacemaker would postpone them. Without their
    // results, the site cannot confirm that the service has stopped there, and would refuse the
    // move.
    wait_until(&sites, "both nodes have probed the service", || {
        let status =
            sites.run_shell(site_machine_indices(0).start, "cibadmin --query --scope status")?;
        let probed = status.matches("<lrm_resource id=\"web\"").count();
        (probed == ClusterStack::Pacemaker.node_indices(0).len()).then_some(())
    });
    sites.set_slow_resource_started(0, true).unwrap();
    move_ticket_to(&sites, 0);
    assert!(node_running_service_at_site(&sites, 0).is_some(), "{}", sites.log_tails());
    assert_service_runs_never_overlapped(&sites);
}

#[test]
#[ignore = "slow"]
fn a_slow_move_fences_no_node_and_a_crash_loop_moves_the_ticket() {
    if has_prerequisites(&tierce_rig::pacemaker::REQUIRED_PROGRAMS) {
        crash_service_until_ticket_moves(&start_sites_and_move_slow_stopping_service(
            ClusterStack::Pacemaker,
        ));
    }
}
