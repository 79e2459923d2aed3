//! What the guard's stop command does to a running node.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use tierce_cluster::settings::File;
use tierce_rig::cluster::node_settings;
use tierce_rig::{Disk, Programs, own_mounts};
use tierce_tests::wait::Wait;

use super::machines::{Cluster, NODES, SOON, may_run, pairs};
use super::service::{places, runs, under_ticket};

#[test]
fn a_stop_by_the_guard_leaves_the_commands_of_the_node_alone() {
    if !may_run(&[]) {
        return;
    }
    let cluster = Cluster::new(0);
    cluster.is_whole();
    let name = || cluster.called(0, "crm_node", &["-n"]);
    let before = name().unwrap();
    let mut stop = Command::new(Programs::find().unwrap().path("tierce-agent").unwrap());
    stop.args(["stop-ticket", "--ticket", "web", "--node"]).arg(cluster.path("n1/node.toml"));
    cluster.machines.nodes[0].machine().run(stop).unwrap();
    assert_eq!(name(), Some(before));
}

#[test]
fn an_unreadable_note_is_rewritten_or_reported_and_never_counts_as_stopped() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let cluster = Cluster::new(0);
    cluster.is_whole();
    cluster.change(0, |doc| under_ticket(&cluster, doc));
    cluster.ask(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = runs(&cluster, |_| true);
    let path = |name: &str| cluster.path(&format!("n{}/{name}", node + 1));
    let confirms_stop = || {
        let mut stop = Command::new(Programs::find().unwrap().path("tierce-agent").unwrap());
        stop.args(["stop-ticket", "--ticket", "other", "--node"]).arg(path("node.toml"));
        cluster.machines.nodes[node].machine().run(stop).is_ok()
    };
    let directory =
        format!("/run/resource-agents/tierce-records/{}", tierce_rig::cluster::Cluster::name(node));
    let await_report = |expected: bool| {
        let is_reported =
            || Some(cluster.ask(0, &["cib"])?.contains(&format!("{directory}/unknown")));
        Wait::new("the report", SOON).until(|| (is_reported()? == expected).then_some(()));
    };

    let notes = cluster.machines.nodes[node].machine().file(&directory).unwrap();
    let unknown = notes.join("unknown");
    std::fs::write(&unknown, "{").unwrap();
    assert!(!confirms_stop(), "the note may belong to any ticket");
    await_report(true);
    std::fs::remove_file(unknown).unwrap();
    await_report(false);

    let known = notes.join("web");
    let intact = std::fs::read(&known).unwrap();
    std::fs::write(&known, "{").unwrap();
    Wait::new("a new note", SOON)
        .until(|| std::fs::read(&known).ok().filter(|note| *note == intact));
    assert!(confirms_stop());
    assert_eq!(places(&cluster), [node]);
}

#[test]
fn node_and_stop_command_stop_a_resource_while_their_disk_is_frozen() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy", "/sbin/mkfs.ext4"]) {
        return;
    }
    own_mounts().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let folder = |n: usize| directory.path().join(n.to_string());
    let mut disks: Vec<_> = (0..NODES).map(|n| Disk::new(&folder(n)).unwrap()).collect();
    let cluster = Cluster::with_files(0, |n, home, key| File {
        folder: folder(n),
        ..node_settings(n, 0..NODES, home, key)
    });
    cluster.is_whole();
    cluster.change(0, |doc| under_ticket(&cluster, doc));
    cluster.ask(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = runs(&cluster, |_| true);
    let (other, machine) = ((node + 1) % NODES, || cluster.machines.nodes[node].machine());

    // It is dropped before the machines, because a process that waits for it cannot be killed.
    let disk = disks.remove(node);
    // The change makes the node write its CIB.
    disk.hang().unwrap();
    cluster.change(other, |doc| {
        let options =
            doc.root().child("configuration").unwrap().child("crm_config").unwrap().node_id();
        pairs(doc, options, ("cluster_property_set", "more"), &[("batch-limit", "9")]);
    });
    cluster.ask(other, &["ticket", "t", "release"]).expect("the node stops the resource");
    assert!(places(&cluster).is_empty());

    cluster.ask(other, &["ticket", "t", "hold", "8", "300000"]).unwrap();
    runs(&cluster, |place| place == node);
    let (pid, _) = machine()
        .processes()
        .into_iter()
        .find(|(_, name)| name.starts_with("tierce-site"))
        .unwrap();
    cluster.machines.nodes[node].hang(true).unwrap();
    kill(pid, Signal::SIGSTOP).unwrap();
    let mut stop = Command::new(Programs::find().unwrap().path("tierce-agent").unwrap());
    stop.args(["stop-ticket", "--ticket", "t", "--node", "/run/tierce/site.d/node.toml"]);
    let mut stop = machine().start("stop", stop, &cluster.path("stop.log")).unwrap();
    let status = tierce_tests::wait::until(SOON, || stop.ended());
    disk.go_on();
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
    assert!(places(&cluster).is_empty());
}
