//! The guard follows the configuration, and a drill runs once per site.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tierce_cluster::control::call_node;
use tierce_cluster::request::{PushCib, UpdateStatus};
use tierce_rig::Programs;
use tierce_rig::cluster::Cluster;
use tierce_rig::sites::{Manager, NODES, Sites, machines};

use super::daily::{cib, tierce};
use super::machines::may_run;
use super::sites::{plan, serve, served_with, wait};

fn signal(sites: &Sites, n: usize, program: &str, signal: Signal) {
    for (pid, name) in sites.node(n).machine().processes() {
        if name.starts_with(program) {
            let _ = kill(pid, signal);
        }
    }
}

#[test]
fn the_guard_of_a_frozen_node_stops_what_was_tied_or_found_and_not_what_was_untied() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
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
    let (sites, _) = served_with(&plan(0, Manager::Tierce), &resources, constraints);
    let typed = |words: &str| tierce(&sites, 0, words).unwrap();
    let file = |n: usize, path: &str| sites.node(n).machine().file(path).unwrap();
    let mark = |n, id: &str| file(n, &format!("/run/resource-agents/Dummy-{id}.state"));
    let runs = |id: &str| machines(0).find(|n| mark(*n, id).exists());
    let noted = |n, id| {
        let path = format!("/run/resource-agents/tierce-records/{}/{id}", Cluster::name(n));
        std::fs::read_to_string(file(n, &path)).is_ok_and(|text| text.contains(r#"["web"]"#))
    };
    let tied = wait(&sites, "it runs without a ticket", || runs("tied"));
    let untied = wait(&sites, "it runs under the ticket", || runs("untied"));
    assert!(noted(untied, "untied") && !noted(tied, "tied"));

    std::fs::write(mark(tied, "tied"), "first life").unwrap();
    typed("cluster set tied --ticket web");
    wait(&sites, "the tied one is adopted", || noted(tied, "tied").then_some(()));

    // Somebody starts a resource by hand, and the cluster probes it.
    std::fs::write(mark(tied, "found"), "").unwrap();
    typed("cluster set found --ticket web");
    let (node, rsc, instance) = (Cluster::name(tied), "found".into(), "found".into());
    let forget = tierce_scheduler::history::Change::Forget { node, rsc, instance };
    let socket = file(0, "/run/tierce/site.sock");
    call_node(&socket, UpdateStatus(vec![forget])).unwrap();
    wait(&sites, "the found one is adopted", || noted(tied, "found").then_some(()));

    let mut doc = cib(&sites, 0);
    let constraint = doc.root().descendants().find(|e| e.id() == Some("u")).unwrap().node_id();
    doc.remove(constraint);
    call_node(&socket, PushCib { cib: doc.write(), force: true }).unwrap();
    wait(&sites, "the untied one is forgotten", || (!noted(untied, "untied")).then_some(()));
    assert_eq!(std::fs::read_to_string(mark(tied, "tied")).unwrap(), "first life");

    for n in machines(0) {
        signal(&sites, n, "tierce-site", Signal::SIGSTOP);
    }
    wait(&sites, "the other site serves", || {
        sites.places("web").into_iter().find(|n| machines(1).contains(n))
    });
    assert_eq!(["tied", "found", "untied"].map(runs), [None, None, Some(untied)]);
}

#[test]
fn timers_on_all_nodes_run_a_drill_once_also_after_a_hand_over() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let (sites, _) = served_with(&plan(0, Manager::Tierce), "", "");
    let dir = tempfile::tempdir().unwrap();
    let put = |name| {
        std::fs::write(dir.path().join(name), "level = 'plan'\n[schedule]\nevery = '7d'\n")
            .unwrap();
    };
    // Whether the timer of a machine runs a drill.
    let timer = |n: usize| {
        let file = |path| sites.node(n).machine().file(path).unwrap();
        let mut command = Command::new(Programs::find().unwrap().path("tierce").unwrap());
        command.args(["--yes", "drill", "run-due", "--dir"]).arg(dir.path());
        command.arg("--kept").arg(dir.path().join(n.to_string()));
        command.env("TIERCE_SITE_SOCKET", file("/run/tierce/site.sock"));
        command.arg("--socket").arg(file("/run/tierce/agent.sock"));
        let out = command.output().unwrap();
        assert!(out.status.success() || !out.stdout.is_empty(), "{out:?}");
        !out.stdout.is_empty()
    };
    put("first.toml");
    let (first, _) = wait(&sites, "an agent acts", || sites.acting(0));
    assert_eq!([1, 0, 2].map(|n| timer((first + n) % NODES)), [false, true, false]);
    signal(&sites, first, "tierce-agent", Signal::SIGTERM);
    let (next, _) = wait(&sites, "another acts", || sites.acting(0).filter(|(n, _)| *n != first));
    assert!(!timer(next), "the site has run it");
    put("second.toml");
    assert!(timer(next));
}

#[test]
fn the_last_resort_kill_ends_a_daemon_of_a_frozen_node() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let sites = Sites::start(&plan(0, Manager::Tierce)).unwrap();
    let script = "#!/bin/sh\ncase $1 in\n\
                  start) ln -sf /bin/sleep /run/daemon\n\
                  env -i setsid /run/daemon 1h </dev/null >/dev/null 2>&1 & touch /run/on;;\n\
                  stop) exec sleep 1000;;\nstatus) test -e /run/on || exit 3;;\nesac";
    for n in machines(0).chain(machines(1)) {
        let line = format!(
            "mount -t tmpfs none /etc/init.d && echo '{script}' >/etc/init.d/d && chmod +x \
             /etc/init.d/d"
        );
        sites.shell(n, &line).unwrap();
    }
    let tie = r#"<rsc_ticket id="d-web" rsc="d" ticket="web" loss-policy="stop"/>"#;
    let (sites, _) = serve(sites, r#"<primitive id="d" class="lsb" type="d"/>"#, tie);
    let runs =
        |n: &usize| sites.node(*n).machine().processes().iter().any(|(_, name)| name == "daemon");
    let place = wait(&sites, "the daemon runs", || machines(0).find(runs));
    std::thread::sleep(Duration::from_secs(2));
    for n in machines(0) {
        signal(&sites, n, "tierce-site", Signal::SIGSTOP);
    }
    wait(&sites, "the other site runs it", || machines(1).find(runs));
    assert!(!runs(&place), "it runs at both sites");
}

#[test]
fn a_copy_that_was_started_by_hand_is_stopped_at_the_holder_and_at_the_standby() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let resource = r#"<primitive id="d" class="ocf" provider="heartbeat" type="Dummy"/>"#;
    let tie = r#"<rsc_ticket id="d-web" rsc="d" ticket="web" loss-policy="stop"/>"#;
    let (sites, _) = served_with(&plan(0, Manager::Tierce), resource, tie);
    let mark =
        |n: usize| sites.node(n).machine().file("/run/resource-agents/Dummy-d.state").unwrap();
    let places =
        || machines(0).chain(machines(1)).filter(|n| mark(*n).exists()).collect::<Vec<_>>();
    let first = wait(&sites, "it runs", || places().first().copied());
    wait(&sites, "the standby has probed it", || {
        cib(&sites, 1).write().contains("d_last_0").then_some(())
    });
    for n in [(first + 1) % NODES, machines(1).start] {
        std::fs::write(mark(n), "").unwrap();
    }
    wait(&sites, "one copy is left", || matches!(places()[..], [n] if n < NODES).then_some(()));
}
