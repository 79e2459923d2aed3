//! Two three-node sites: a ticket stays at its site when single nodes fail, and moves when the
//! whole site fails.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tierce_api::control::{ControlOp, TicketState};
use tierce_rig::poll_until;
use tierce_rig::sites::{
    ClusterStack, MEMBER_NAMES, MultiNodeOptions, MultiNodeRig, NODES_PER_SITE,
    site_machine_indices,
};

use super::harness::{WAIT_TIMEOUT, has_prerequisites};

pub fn wait_until<T>(
    sites: &MultiNodeRig,
    description: &str,
    poll: impl FnMut() -> Option<T>,
) -> T {
    let started_at = Instant::now();
    let found = poll_until(WAIT_TIMEOUT, poll)
        .unwrap_or_else(|| panic!("{description}: timed out{}", sites.log_tails()));
    eprintln!("{description}: {:?}", started_at.elapsed());
    found
}

pub fn default_rig_options(reboot_secs: u32, manager: ClusterStack) -> MultiNodeOptions {
    let (tickets, profile) = (vec!["web".into()], "lan".into());
    MultiNodeOptions {
        tickets,
        timing_profile: profile,
        boot_delay_secs: reboot_secs,
        network_seed: 1,
        cluster_stack: manager,
        ..MultiNodeOptions::default()
    }
}

/// Starts both sites and grants the ticket to the first. Also returns the machine that runs the
/// service.
pub fn start_sites_with_service(options: &MultiNodeOptions) -> (MultiNodeRig, usize) {
    start_sites_with_extra_resources(options, "", "")
}

/// Like `start_sites_with_service`, with additional resources and constraints as XML.
pub fn start_sites_with_extra_resources(
    options: &MultiNodeOptions,
    resources: &str,
    constraints: &str,
) -> (MultiNodeRig, usize) {
    configure_service_and_grant_ticket(
        MultiNodeRig::start(options).unwrap(),
        resources,
        constraints,
    )
}

/// Like `start_sites_with_extra_resources`, for sites that are already running.
pub fn configure_service_and_grant_ticket(
    sites: MultiNodeRig,
    resources: &str,
    constraints: &str,
) -> (MultiNodeRig, usize) {
    let (resource, constraint) = sites.witness_resource_and_constraint_xml("web");
    let (resource, constraint) = (resource + resources, constraint + constraints);
    for site in 0..2 {
        sites.configure_cib(site, &resource, &constraint).unwrap();
    }
    let request =
        ControlOp::Grant { name: "web".into(), to: MEMBER_NAMES[0].into(), wait_ms: 20_000 };
    wait_until(&sites, "the first site has the ticket", || {
        let (acting, _) = sites.find_active_agent(0)?;
        // The grant fails until the site has a session.
        sites.call_agent(acting, &request)?.is_ok().then_some(())
    });
    let host = wait_until(&sites, "the service runs", || {
        sites.machines_running_witness("web").first().copied()
    });
    (sites, host)
}

#[test]
fn ticket_survives_node_loss_and_moves_on_site_loss() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let options = default_rig_options(5, ClusterStack::Tierce);
    let (sites, host) = start_sites_with_service(&options);
    let term = sites.ticket_view(0, "web").unwrap().term;
    let (first, _) = sites.find_active_agent(0).unwrap();

    // Cut the power of the active agent's node. Another node's agent must keep the ticket under the
    // same term.
    sites.bmc(first).lock_machine().power_off();
    wait_until(&sites, "another agent acts", || {
        sites.find_active_agent(0).filter(|(n, _)| *n != first)
    });
    wait_until(&sites, "the ticket is still held", || {
        let ticket = sites.ticket_view(0, "web")?;
        let known = (ticket.site.as_deref(), ticket.term);
        assert_eq!(known, (Some(MEMBER_NAMES[0]), term), "{}", sites.log_tails());
        (ticket.state == TicketState::Held).then_some(())
    });
    std::thread::sleep(Duration::from_secs(8)); // Outlasts the dead agent's last lease.
    wait_until(&sites, "the service runs on", || {
        sites.machines_running_witness("web").first().copied()
    });
    assert_eq!(sites.ticket_view(0, "web").unwrap().term, term, "{}", sites.log_tails());
    if host != first {
        assert_eq!(
            sites.witness("web").run_history().len(),
            1,
            "it was not stopped{}",
            sites.log_tails()
        );
    }

    // Cut the power of the whole site. Now the other site must take over.
    for n in site_machine_indices(0) {
        sites.bmc(n).lock_machine().power_off();
    }
    wait_until(&sites, "the other site has it", || {
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(1).contains(n))
    });
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}{}",
        sites.find_overlapping_witness_runs("web"),
        sites.log_tails()
    );
}

#[test]
fn stopped_service_is_reported_and_failed_start_moves_ticket() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, host) = start_sites_with_service(&default_rig_options(5, ClusterStack::Tierce));
    let set = |args: &[&str]| {
        let socket =
            sites.bmc(host).lock_machine().path_seen_from_host("/run/tierce/site.sock").unwrap();
        let args: Vec<String> =
            ["--resource", "web"].iter().chain(args).map(|w| (*w).to_owned()).collect();
        tierce_cluster::commands::run_pacemaker_command("crm_resource", &args, &socket).unwrap();
    };
    let ticket = || sites.ticket_view(0, "web");
    set(&["--meta", "--set-parameter", "target-role", "--parameter-value", "Stopped"]);
    wait_until(&sites, "status says that nothing runs, and why", || {
        ticket().filter(|t| t.state == TicketState::Blocked && t.reason.contains("target-role"))
    });
    set(&["--meta", "--delete-parameter", "target-role"]);
    wait_until(&sites, "it runs again", || {
        ticket().filter(|t| {
            t.state == TicketState::Held && !sites.machines_running_witness("web").is_empty()
        })
    });

    // An unwritable log path makes every start at this site fail.
    let log = sites.witness("web").log_path().display().to_string();
    set(&["--set-parameter", "log", "--parameter-value", "/nowhere/log"]);
    wait_until(&sites, "the other site runs it", || {
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(1).contains(n))
    });
    set(&["--set-parameter", "log", "--parameter-value", &log]);
    let (name, to, note) = ("web".into(), MEMBER_NAMES[0].into(), "it is repaired".into());
    let request = ControlOp::Move { name, to, note, wait_ms: 20_000 };
    wait_until(&sites, "the repaired site takes it back", || {
        let (acting, _) = sites.find_active_agent(0)?;
        let _ = sites.call_agent(acting, &ControlOp::Resume { name: "web".into() });
        let _ = sites.call_agent(acting, &request);
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(0).contains(n))
    });
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}{}",
        sites.find_overlapping_witness_runs("web"),
        sites.log_tails()
    );
}

#[test]
fn partitioned_site_is_fenced_when_ticket_requires_proof() {
    if !has_prerequisites(&["/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let (sites, host) = start_sites_with_service(&MultiNodeOptions {
        takeover_requires_fencing: true,
        ..default_rig_options(1, ClusterStack::Tierce)
    });
    sites.set_site_isolated(0, true);
    wait_until(&sites, "a machine of the other site runs it", || {
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(1).contains(n))
    });
    let off = |n: usize| sites.bmc(n).lock_machine().processes().is_empty();
    eprintln!(
        "machines without power: {:?}",
        site_machine_indices(0).filter(|n| off(*n)).collect::<Vec<_>>()
    );
    sites.set_site_isolated(0, false);
    wait_until(&sites, "the first site has its power back", || {
        site_machine_indices(0).all(|n| sites.is_fully_joined(n)).then_some(())
    });
    let incarnations = sites.witness("web").run_history();
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{incarnations:?} first at {host}{}",
        sites.log_tails()
    );
    let ticket = sites.ticket_view(1, "web").unwrap();
    assert!(ticket.reason.contains("fence"), "{ticket:?}{}", sites.log_tails());
}

#[test]
#[ignore = "slow"]
fn rolling_upgrade_does_not_move_ticket() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    // `tests/run upgrade` sets this variable to a directory with the programs of an earlier
    // release.
    let previous: Option<PathBuf> = std::env::var_os("TIERCE_PREVIOUS").map(Into::into);
    // The test uses the `wan` timing profile, because its lease outlasts an agent hand-over even on
    // a loaded test host.
    let options = MultiNodeOptions {
        previous_release_dir: previous,
        timing_profile: "wan".into(),
        ..default_rig_options(0, ClusterStack::Tierce)
    };
    let (mut sites, _) = start_sites_with_service(&options);
    let term = sites.ticket_view(0, "web").unwrap().term;
    // `TIERCE_ROUNDS` repeats the upgrade, for the longer manual runs that docs/evidence/site.md
    // reports.
    let rounds = std::env::var("TIERCE_ROUNDS").map_or(1, |n| n.parse().unwrap());
    for n in (0..rounds).flat_map(|_| site_machine_indices(0)) {
        let starts_since = |before: usize| sites.witness("web").run_history().len() - before;
        let (host, start_count) =
            (sites.machines_running_witness("web").first().copied(), starts_since(0));
        sites.upgrade_node(n).unwrap_or_else(|e| panic!("{e}{}", sites.log_tails()));
        wait_until(&sites, &format!("machine {n} is back, and the ticket is where it was"), || {
            let members = sites.run_program(
                n,
                "tierce-site-node",
                &["ask", &sites.node_config_path(n), "state"],
            )?;
            let state: serde_json::Value = serde_json::from_str(&members).ok()?;
            let ticket = sites.ticket_view(0, "web")?;
            assert_eq!(ticket.term, term, "{}", sites.log_tails());
            let all_joined = state["members"].as_array()?.len() == site_machine_indices(0).len();
            (all_joined
                && ticket.state == TicketState::Held
                && !sites.machines_running_witness("web").is_empty())
            .then_some(())
        });
        // The service restarts once if its own node is upgraded, and never for another node's
        // upgrade.
        let moves = usize::from(host == Some(n));
        let incarnations = sites.witness("web").run_history();
        assert_eq!(
            starts_since(start_count),
            moves,
            "of {host:?}, by {n}: {incarnations:?}{}",
            sites.log_tails()
        );
    }
    sites.upgrade_arbitrator().unwrap();
    wait_until(&sites, "the arbitrator votes again", || {
        let (_, status) = sites.find_active_agent(0)?;
        let arbitrator =
            status.members.into_iter().find(|member| member.name == MEMBER_NAMES[2])?;
        arbitrator.promise_left_ms.filter(|remaining| arbitrator.connected && *remaining > 0)
    });
    for n in site_machine_indices(1) {
        sites.upgrade_node(n).unwrap();
        wait_until(&sites, &format!("machine {n} is back"), || {
            sites.is_fully_joined(n).then_some(())
        });
    }
    let ticket = wait_until(&sites, "the site's agent answers", || sites.ticket_view(0, "web"));
    assert_eq!(ticket.term, term, "{}", sites.log_tails());

    // No node may have failed to decode a message from the other release.
    for n in 0..2 * NODES_PER_SITE {
        let log = |name| std::fs::read_to_string(sites.machine_file_path(n, name)).unwrap();
        let log = log("node.log") + &log("agent.log");
        let decode_errors: Vec<&str> = log
            .lines()
            .filter(|line| {
                line.contains("talks oddly") || line.contains("sent an undecodable message")
            })
            .collect();
        assert!(decode_errors.is_empty(), "{decode_errors:#?}");
    }

    // A takeover must still work after the upgrade.
    for n in site_machine_indices(0) {
        sites.bmc(n).lock_machine().power_off();
    }
    wait_until(&sites, "the other site has it", || {
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(1).contains(n))
    });
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}{}",
        sites.find_overlapping_witness_runs("web"),
        sites.log_tails()
    );
}

#[test]
fn arbitrator_gives_quorum_to_one_half_of_split_site() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, _) = start_sites_with_service(&MultiNodeOptions {
        allows_even_split: true,
        ..default_rig_options(5, ClusterStack::Tierce)
    });
    let term = sites.ticket_view(0, "web").unwrap().term;
    let quorate = |n: usize| {
        let file = sites.node_config_path(n);
        let membership = sites.run_program(n, "tierce-site-node", &["ask", &file, "membership"]);
        let membership: Option<serde_json::Value> =
            membership.and_then(|text| serde_json::from_str(&text).ok());
        membership.is_some_and(|membership| membership["quorate"] == true)
    };
    let first = site_machine_indices(0).start;
    // Cuts or restores the links between the site's two halves: the first node, which has half of
    // the votes, and the other two. Both halves still reach the other site and the arbitrator.
    let cut = |cut: bool| {
        sites.net().switch().update_rules(|from, to, rule| {
            let inside =
                site_machine_indices(0).contains(&from) && site_machine_indices(0).contains(&to);
            if inside && (from == first) != (to == first) {
                rule.is_cut = cut;
            }
        });
    };
    // Both halves lack quorum only briefly, until the arbitrator chooses one. Polling could miss
    // that, so the test reads the logs.
    let log = |n: usize| std::fs::read_to_string(sites.machine_file_path(n, "agent.log")).unwrap();
    let before = [first, first + 1].map(|n| (n, log(n).len()));
    cut(true);
    let sides = || [quorate(first), quorate(first + 1) && quorate(first + 2)];
    // Log lines start with a timestamp, so they compare chronologically.
    let (lost, regained) = wait_until(&sites, "both halves wait, and one gets a verdict", || {
        let [a, b] = before.map(|(n, from)| log(n).split_off(from));
        let views = |quorate: bool| {
            let needle = format!("quorate={quorate}");
            [&a, &b].map(|log| log.lines().find(|line| line.contains(&needle)).map(str::to_owned))
        };
        let [a, b] = views(false);
        Some((a?.max(b?), views(true).into_iter().flatten().min()?))
    });
    assert!(lost < regained, "a half went on while the other had quorum{}", sites.log_tails());
    wait_until(&sites, "one half goes on", || (sides()[0] != sides()[1]).then_some(()));
    wait_until(&sites, "with the service", || {
        sites.machines_running_witness("web").first().copied()
    });
    cut(false);
    wait_until(&sites, "the site is whole again", || {
        site_machine_indices(0).all(|n| sites.is_fully_joined(n)).then_some(())
    });
    // The site's agent may have moved to the other half, and does not answer until it has started.
    let ticket = wait_until(&sites, "its agent answers", || sites.ticket_view(0, "web"));
    assert_eq!(ticket.term, term, "{}", sites.log_tails());

    // Cut the power of the first node, which has half of the site's votes. The other two must keep
    // quorum with the arbitrator's help.
    sites.bmc(first).lock_machine().power_off();
    wait_until(&sites, "the other half goes on", || {
        let file = sites.node_config_path(first + 1);
        let state = sites.run_program(first + 1, "tierce-site-node", &["ask", &file, "state"])?;
        let state: serde_json::Value = serde_json::from_str(&state).ok()?;
        (state["quorate"] == true && state["members"].as_array()?.len() == 2).then_some(())
    });
    wait_until(&sites, "with the service", || {
        sites.machines_running_witness("web").into_iter().find(|n| *n != first)
    });
    assert!(
        sites.find_overlapping_witness_runs("web").is_none(),
        "{:?}{}",
        sites.find_overlapping_witness_runs("web"),
        sites.log_tails()
    );
}
