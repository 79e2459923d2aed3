//! Tests that the guard follows changes to ticket constraints, that manually started resources are
//! stopped, and that a scheduled drill runs once per site.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tierce_cluster::control::call_node;
use tierce_cluster::request::{PushCib, UpdateStatus};
use tierce_rig::Programs;
use tierce_rig::cluster::BmcCluster;
use tierce_rig::sites::{ClusterStack, MultiNodeRig, NODES_PER_SITE, site_machine_indices};

use super::harness::has_prerequisites;
use super::operator_commands::{fetch_cib, run_tierce_cli};
use super::sites::{
    configure_service_and_grant_ticket, default_rig_options, start_sites_with_extra_resources,
    wait_until,
};

fn signal_program(sites: &MultiNodeRig, n: usize, program: &str, signal: Signal) {
    for (pid, name) in sites.bmc(n).lock_machine().processes() {
        if name.starts_with(program) {
            let _ = kill(pid, signal);
        }
    }
}

#[test]
fn guard_of_frozen_node_stops_only_resources_under_ticket() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let dummy = |id: &str, managed: bool| {
        format!(
            r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="Dummy">
<meta_attributes id="{id}-m"><nvpair id="{id}-i" name="is-managed" value="{managed}"/>
</meta_attributes></primitive>"#
        )
    };
    let resources = [dummy("tied", true), dummy("untied", true), dummy("found", false)].concat();
    let constraints = r#"<rsc_ticket id="u" rsc="untied" ticket="web" loss-policy="stop"/>"#;
    let (sites, _) = start_sites_with_extra_resources(
        &default_rig_options(0, ClusterStack::Tierce),
        &resources,
        constraints,
    );
    let cli = |args: &str| run_tierce_cli(&sites, 0, args).unwrap();
    let file =
        |n: usize, path: &str| sites.bmc(n).lock_machine().path_seen_from_host(path).unwrap();
    let state_file = |n, id: &str| file(n, &format!("/run/resource-agents/Dummy-{id}.state"));
    let running_on = |id: &str| site_machine_indices(0).find(|n| state_file(*n, id).exists());
    let is_recorded = |n, id| {
        let path = format!("/run/resource-agents/tierce-records/{}/{id}", BmcCluster::node_name(n));
        std::fs::read_to_string(file(n, &path)).is_ok_and(|text| text.contains(r#"["web"]"#))
    };
    let tied = wait_until(&sites, "it runs without a ticket", || running_on("tied"));
    let untied = wait_until(&sites, "it runs under the ticket", || running_on("untied"));
    assert!(is_recorded(untied, "untied") && !is_recorded(tied, "tied"));

    std::fs::write(state_file(tied, "tied"), "first life").unwrap();
    cli("cluster set tied --ticket web");
    wait_until(&sites, "the tied one is adopted", || is_recorded(tied, "tied").then_some(()));

    // Simulate a manual start, and make the cluster probe the resource.
    std::fs::write(state_file(tied, "found"), "").unwrap();
    cli("cluster set found --ticket web");
    let (node, rsc, instance) = (BmcCluster::node_name(tied), "found".into(), "found".into());
    let forget = tierce_scheduler::history::StatusChange::DeleteHistory { node, rsc, instance };
    let socket = file(0, "/run/tierce/site.sock");
    call_node(&socket, UpdateStatus(vec![forget])).unwrap();
    wait_until(&sites, "the found one is adopted", || is_recorded(tied, "found").then_some(()));

    let mut doc = fetch_cib(&sites, 0);
    let constraint = doc.root().descendants().find(|e| e.id() == Some("u")).unwrap().node_id();
    doc.remove(constraint);
    call_node(&socket, PushCib { cib: doc.to_xml(), force: true }).unwrap();
    wait_until(&sites, "the untied one is forgotten", || {
        (!is_recorded(untied, "untied")).then_some(())
    });
    assert_eq!(std::fs::read_to_string(state_file(tied, "tied")).unwrap(), "first life");

    for n in site_machine_indices(0) {
        signal_program(&sites, n, "tierce-site", Signal::SIGSTOP);
    }
    wait_until(&sites, "the other site serves", || {
        sites
            .machines_running_witness("web")
            .into_iter()
            .find(|n| site_machine_indices(1).contains(n))
    });
    assert_eq!(["tied", "found", "untied"].map(running_on), [None, None, Some(untied)]);
}

#[test]
fn scheduled_drill_runs_once_per_site_across_handover() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, _) =
        start_sites_with_extra_resources(&default_rig_options(0, ClusterStack::Tierce), "", "");
    let dir = tempfile::tempdir().unwrap();
    let write_drill = |name| {
        std::fs::write(dir.path().join(name), "level = 'plan'\n[schedule]\nevery = '7d'\n")
            .unwrap();
    };
    let timer_runs_drill = |n: usize| {
        let file = |path| sites.bmc(n).lock_machine().path_seen_from_host(path).unwrap();
        let mut command = Command::new(
            Programs::locate_with_required_binaries().unwrap().path("tierce").unwrap(),
        );
        command.args(["--yes", "drill", "run-due", "--dir"]).arg(dir.path());
        command.arg("--kept").arg(dir.path().join(n.to_string()));
        command.env("TIERCE_SITE_SOCKET", file("/run/tierce/site.sock"));
        command.arg("--socket").arg(file("/run/tierce/agent.sock"));
        let out = command.output().unwrap();
        assert!(out.status.success() || !out.stdout.is_empty(), "{out:?}");
        !out.stdout.is_empty()
    };
    write_drill("first.toml");
    let (first, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(0));
    assert_eq!(
        [1, 0, 2].map(|n| timer_runs_drill((first + n) % NODES_PER_SITE)),
        [false, true, false]
    );
    signal_program(&sites, first, "tierce-agent", Signal::SIGTERM);
    let (next, _) = wait_until(&sites, "another acts", || {
        sites.find_active_agent(0).filter(|(n, _)| *n != first)
    });
    assert!(!timer_runs_drill(next), "the site has run it");
    write_drill("second.toml");
    assert!(timer_runs_drill(next));
}

#[test]
fn kill_last_resort_terminates_daemon_on_frozen_node() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let sites = MultiNodeRig::start(&default_rig_options(0, ClusterStack::Tierce)).unwrap();
    let script = "#!/bin/sh\ncase $1 in\n\
                  start) ln -sf /bin/sleep /run/daemon\n\
                  env -i setsid /run/daemon 1h </dev/null >/dev/null 2>&1 & touch /run/on;;\n\
                  stop) exec sleep 1000;;\nstatus) test -e /run/on || exit 3;;\nesac";
    for n in site_machine_indices(0).chain(site_machine_indices(1)) {
        let line = format!(
            "mount -t tmpfs none /etc/init.d && echo '{script}' >/etc/init.d/d && chmod +x \
             /etc/init.d/d"
        );
        sites.run_shell(n, &line).unwrap();
    }
    let constraint = r#"<rsc_ticket id="d-web" rsc="d" ticket="web" loss-policy="stop"/>"#;
    let (sites, _) = configure_service_and_grant_ticket(
        sites,
        r#"<primitive id="d" class="lsb" type="d"/>"#,
        constraint,
    );
    let runs = |n: &usize| {
        sites.bmc(*n).lock_machine().processes().iter().any(|(_, name)| name == "daemon")
    };
    let host = wait_until(&sites, "the daemon runs", || site_machine_indices(0).find(runs));
    std::thread::sleep(Duration::from_secs(2));
    for n in site_machine_indices(0) {
        signal_program(&sites, n, "tierce-site", Signal::SIGSTOP);
    }
    wait_until(&sites, "the other site runs it", || site_machine_indices(1).find(runs));
    assert!(!runs(&host), "it runs at both sites");
}

#[test]
fn manually_started_resource_is_stopped_at_holder_and_standby() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let resource = r#"<primitive id="d" class="ocf" provider="heartbeat" type="Dummy"/>"#;
    let constraint = r#"<rsc_ticket id="d-web" rsc="d" ticket="web" loss-policy="stop"/>"#;
    let (sites, _) = start_sites_with_extra_resources(
        &default_rig_options(0, ClusterStack::Tierce),
        resource,
        constraint,
    );
    let state_file = |n: usize| {
        sites
            .bmc(n)
            .lock_machine()
            .path_seen_from_host("/run/resource-agents/Dummy-d.state")
            .unwrap()
    };
    let hosts = || {
        site_machine_indices(0)
            .chain(site_machine_indices(1))
            .filter(|n| state_file(*n).exists())
            .collect::<Vec<_>>()
    };
    let first = wait_until(&sites, "it runs", || hosts().first().copied());
    wait_until(&sites, "the standby has probed it", || {
        fetch_cib(&sites, 1).to_xml().contains("d_last_0").then_some(())
    });
    for n in [(first + 1) % NODES_PER_SITE, site_machine_indices(1).start] {
        std::fs::write(state_file(n), "").unwrap();
    }
    wait_until(&sites, "one copy is left", || {
        matches!(hosts()[..], [n] if n < NODES_PER_SITE).then_some(())
    });
}
