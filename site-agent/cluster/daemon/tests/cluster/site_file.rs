//! The nodes of a site share `agent.toml`, and the sites name their differences (Y4).

use std::fs;

use nix::sys::signal::{Signal, kill};
use tierce_rig::cluster::BmcCluster;
use tierce_rig::sites::{ClusterStack, MultiNodeRig, site_machine_indices};

use super::harness::has_prerequisites;
use super::sites::{default_rig_options, start_sites_with_service, wait_until};

const SECOND_TICKET: &str = "\n[[ticket]]\nname = 'db'\n";

fn read_file(sites: &MultiNodeRig, n: usize) -> String {
    fs::read_to_string(sites.machine_file_path(n, "agent.toml")).unwrap()
}

/// Returns the output, whatever the exit code.
fn run_tierce(sites: &MultiNodeRig, n: usize, args: &str) -> String {
    let programs = tierce_rig::Programs::locate_with_required_binaries().unwrap();
    let (tierce, file) =
        (programs.path("tierce").unwrap(), sites.machine_file_path(n, "agent.toml"));
    let socket = "--socket /run/tierce/agent.sock";
    let variables = format!("TIERCE_CONFIG='{file}' TIERCE_NOTE=typed-on-{n}");
    let line = format!("{variables} '{}' {socket} {args} 2>&1; true", tierce.display());
    sites.run_shell(n, &line).unwrap()
}

fn write_file(sites: &MultiNodeRig, n: usize, text: &str) {
    fs::write(sites.machine_file_path(n, "agent.toml"), text).unwrap();
}

pub(super) fn signal_agent(sites: &MultiNodeRig, n: usize, signal: Signal) {
    let processes = sites.bmc(n).lock_machine().processes();
    for (pid, _) in processes.iter().filter(|(_, name)| name.starts_with("tierce-agent")) {
        kill(*pid, signal).unwrap();
    }
}

pub(super) fn reload_with(sites: &MultiNodeRig, n: usize, text: &str) -> String {
    write_file(sites, n, text);
    run_tierce(sites, n, "config reload")
}

fn wait_for_output(sites: &MultiNodeRig, n: usize, args: &str, expected: &str) {
    wait_until(sites, expected, || run_tierce(sites, n, args).contains(expected).then_some(()));
}

#[test]
fn one_reload_reaches_all_nodes_and_the_sites_name_their_differences() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, host) = start_sites_with_service(&default_rig_options(0, ClusterStack::Tierce));
    let (active, _) = sites.find_active_agent(0).unwrap();
    let absent = site_machine_indices(0).find(|n| ![host, active].contains(n)).unwrap();
    let standby = site_machine_indices(0).find(|n| ![absent, active].contains(n)).unwrap();
    let rome = site_machine_indices(1).start;
    let (original, file_of_absent) = (read_file(&sites, standby), read_file(&sites, absent));

    let refusal = reload_with(&sites, standby, &original.replace("\"web\"", "\"www\""));
    assert!(refusal.contains("does not have this ticket any more"), "{refusal}");
    let refusal = reload_with(&sites, standby, &original.replace("accept-uncontained", "# "));
    assert!(
        refusal.contains("accept-uncontained") && refusal.contains("old settings"),
        "{refusal}"
    );

    // An agent that cannot start stands for a node that is off, without the time of a fencing.
    write_file(&sites, absent, "broken");
    signal_agent(&sites, absent, Signal::SIGKILL);
    write_file(&sites, standby, &(original + SECOND_TICKET));
    signal_agent(&sites, standby, Signal::SIGHUP);
    wait_for_output(&sites, rome, "status", "ticket.db is present at paris and missing at rome");
    wait_until(&sites, "the active node has written the file", || {
        read_file(&sites, active).ends_with(SECOND_TICKET).then_some(())
    });
    assert!(!read_file(&sites, rome).contains(SECOND_TICKET), "nothing is pushed to another site");
    write_file(&sites, absent, &file_of_absent);
    let expected = file_of_absent + SECOND_TICKET;
    wait_until(&sites, "the absent node has the ticket, and its own keys", || {
        (read_file(&sites, absent) == expected).then_some(())
    });

    // A node that cannot take the next change is named, until its own file is repaired.
    let file_of_active = read_file(&sites, active);
    write_file(&sites, active, "broken");
    let edited = read_file(&sites, standby) + "mode = 'observe'\n";
    let outcome = reload_with(&sites, standby, &edited);
    let name = BmcCluster::node_name(active);
    assert!(outcome.contains(&format!("on {name}, the file is not in force")), "{outcome}");
    wait_for_output(&sites, rome, "status", &format!("agent.toml is not in force on {name}"));
    write_file(&sites, active, &file_of_active);
    let outcome =
        reload_with(&sites, rome, &(read_file(&sites, rome) + SECOND_TICKET + "mode = 'observe'"));
    let nodes: Vec<_> = site_machine_indices(1).map(BmcCluster::node_name).collect();
    assert!(outcome.contains(&format!("in force on {}", nodes.join(", "))), "{outcome}");
    wait_until(&sites, "the files agree", || {
        let status = run_tierce(&sites, rome, "status");
        (status.contains("MEMBERS")
            && !status.contains("differ in shared")
            && !status.contains("agent.toml is not"))
        .then_some(())
    });
    assert_eq!(sites.witness("web").run_history().len(), 1, "{}", sites.log_tails());
    let repeated = format!("reload, repeated on {}", nodes[1]);
    wait_until(&sites, "the trail names the caller of a repeated reload", || {
        let (history, note) =
            (run_tierce(&sites, rome, "tickets history"), format!("typed-on-{rome}"));
        history.lines().any(|line| line.contains(&repeated) && line.contains(&note)).then_some(())
    });

    run_tierce(&sites, rome, "--yes tickets set db --mode confirm");
    wait_for_output(&sites, rome, "status", "ticket.db.mode is confirm in the ledger and observe");

    run_tierce(&sites, rome, "--yes cluster add service extra ocf:heartbeat:Dummy --ticket web");
    let difference = "ticket.web.resource.extra is missing at paris";
    wait_for_output(&sites, active, "status", difference);
    wait_for_output(&sites, active, "tickets move web --to rome --plan", difference);
    let accepted = "accept-differences = ['ticket.web.resource.extra']\n".to_owned();
    reload_with(&sites, rome, &(accepted + &read_file(&sites, rome)));
    wait_until(&sites, "the difference is accepted", || {
        (!run_tierce(&sites, active, "status").contains(difference)).then_some(())
    });
    assert!(run_tierce(&sites, active, "config diff").contains("ticket.web.resource.extra"));
}

#[test]
fn file_that_no_reload_has_accepted_stops_nothing_and_replaces_no_file() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, _) = start_sites_with_service(&default_rig_options(0, ClusterStack::Tierce));
    let (first, _) = sites.find_active_agent(0).unwrap();
    let others: Vec<_> = site_machine_indices(0).filter(|n| *n != first).collect();
    let read_copy = |n, suffix: &str| {
        fs::read_to_string(sites.machine_file_path(n, &format!("agent.toml.{suffix}"))).ok()
    };
    // All files lose the ticket. One agent restarts with that, and another becomes active.
    let edits: Vec<_> = site_machine_indices(0)
        .map(|n| read_file(&sites, n).replace("\"web\"", "\"www\""))
        .collect();
    let outcome = reload_with(&sites, first, &read_file(&sites, first));
    assert!(outcome.contains("the file is in force on"), "{outcome}");
    for n in site_machine_indices(0) {
        write_file(&sites, n, &edits[n]);
    }
    signal_agent(&sites, first, Signal::SIGKILL);
    wait_until(&sites, "the restarted agent has the ticket again", || {
        read_file(&sites, first).contains("\"web\"").then_some(())
    });
    assert_eq!(read_copy(first, "previous.1").as_ref(), Some(&edits[first]));
    wait_for_output(&sites, first, "config diff", "daemon of rome");
    let outcome = reload_with(&sites, first, &(read_file(&sites, first) + SECOND_TICKET));
    assert!(outcome.contains("the file is in force on"), "{outcome}");
    for &n in &others {
        assert!(read_file(&sites, n).ends_with(SECOND_TICKET));
        assert_eq!(read_copy(n, "previous.1").as_ref(), Some(&edits[n]));
    }

    // A key that needs a restart reaches no other file.
    let (restarted, refusing) = (others[0], others[1]);
    let (key, before) = ("status-group = 'root'\n", read_file(&sites, refusing));
    write_file(&sites, restarted, &(key.to_owned() + &read_file(&sites, restarted)));
    signal_agent(&sites, restarted, Signal::SIGKILL);
    let refused = wait_until(&sites, "the file is refused", || read_copy(refusing, "refused"));
    assert!(refused.starts_with(key) && read_file(&sites, refusing) == before);
    wait_for_output(&sites, refusing, "config diff", "status-group may not change");

    // A later edit on a node that has refused the file takes its place.
    reload_with(&sites, refusing, &(before + "mode = 'observe'\n"));
    wait_until(&sites, "the later edit has spread", || {
        read_file(&sites, first).ends_with("mode = 'observe'\n").then_some(())
    });
    assert_eq!(read_copy(refusing, "refused"), None);
    assert_eq!(sites.machines_running_witness("web").len(), 1);
    assert_eq!(sites.witness("web").run_history().len(), 1, "{}", sites.log_tails());
}
