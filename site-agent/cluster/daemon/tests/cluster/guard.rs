//! Tests the guard's `stop-ticket` command against a running node.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use tierce_cluster::settings::NodeSettings;
use tierce_rig::cluster::node_settings;
use tierce_rig::{Disk, Programs, unshare_mounts};
use tierce_tests::wait::Wait;

use super::harness::{NODE_COUNT, TestCluster, WAIT_TIMEOUT, add_nvpair_set, has_prerequisites};
use super::service::{add_service_under_ticket, nodes_running_service, wait_for_service};

#[test]
fn crm_node_still_works_after_stop_ticket_command() {
    if !has_prerequisites(&[]) {
        return;
    }
    let cluster = TestCluster::new(0);
    cluster.wait_until_all_nodes_joined();
    let name = || cluster.run_pacemaker_command(0, "crm_node", &["-n"]);
    let before = name().unwrap();
    let mut stop = Command::new(
        Programs::locate_with_required_binaries().unwrap().path("tierce-agent").unwrap(),
    );
    stop.args(["stop-ticket", "--ticket", "web", "--node"])
        .arg(cluster.shared_path("n1/node.toml"));
    cluster.machines.nodes[0].lock_machine().run(stop).unwrap();
    assert_eq!(name(), Some(before));
}

#[test]
fn corrupt_resource_record_fails_stop_ticket_until_repaired() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let cluster = TestCluster::new(0);
    cluster.wait_until_all_nodes_joined();
    cluster.edit_cib(0, |doc| add_service_under_ticket(&cluster, doc));
    cluster.call_node_cli(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = wait_for_service(&cluster, |_| true);
    let path = |name: &str| cluster.shared_path(&format!("n{}/{name}", node + 1));
    let confirms_stop = || {
        let mut stop = Command::new(
            Programs::locate_with_required_binaries().unwrap().path("tierce-agent").unwrap(),
        );
        stop.args(["stop-ticket", "--ticket", "other", "--node"]).arg(path("node.toml"));
        cluster.machines.nodes[node].lock_machine().run(stop).is_ok()
    };
    let directory = format!(
        "/run/resource-agents/tierce-records/{}",
        tierce_rig::cluster::BmcCluster::node_name(node)
    );
    let await_report = |expected: bool| {
        let is_reported =
            || Some(cluster.call_node_cli(0, &["cib"])?.contains(&format!("{directory}/unknown")));
        Wait::new("the report", WAIT_TIMEOUT).until(|| (is_reported()? == expected).then_some(()));
    };

    let record_dir =
        cluster.machines.nodes[node].lock_machine().path_seen_from_host(&directory).unwrap();
    let unknown = record_dir.join("unknown");
    std::fs::write(&unknown, "{").unwrap();
    assert!(!confirms_stop(), "the record may belong to any ticket");
    await_report(true);
    std::fs::remove_file(unknown).unwrap();
    await_report(false);

    let known = record_dir.join("web");
    let intact = std::fs::read(&known).unwrap();
    std::fs::write(&known, "{").unwrap();
    Wait::new("the rewritten record", WAIT_TIMEOUT)
        .until(|| std::fs::read(&known).ok().filter(|record| *record == intact));
    assert!(confirms_stop());
    assert_eq!(nodes_running_service(&cluster), [node]);
}

#[test]
fn node_and_guard_command_both_stop_resource_while_disk_hangs() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy", "/sbin/mkfs.ext4"]) {
        return;
    }
    unshare_mounts().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let state_dir = |n: usize| directory.path().join(n.to_string());
    let mut disks: Vec<_> = (0..NODE_COUNT).map(|n| Disk::new(&state_dir(n)).unwrap()).collect();
    let cluster = TestCluster::with_settings(0, |n, home, key| NodeSettings {
        state_dir: state_dir(n),
        ..node_settings(n, 0..NODE_COUNT, home, key)
    });
    cluster.wait_until_all_nodes_joined();
    cluster.edit_cib(0, |doc| add_service_under_ticket(&cluster, doc));
    cluster.call_node_cli(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = wait_for_service(&cluster, |_| true);
    let (other, machine) =
        ((node + 1) % NODE_COUNT, || cluster.machines.nodes[node].lock_machine());

    // `disk` is declared after `cluster` so that it is dropped first, which thaws it. Dropping
    // `cluster` could not kill processes that are still blocked on a frozen disk.
    let disk = disks.remove(node);
    // Freeze the disk, then change the configuration, so that the node's write of its CIB hangs.
    disk.freeze().unwrap();
    cluster.edit_cib(other, |doc| {
        let options =
            doc.root().child("configuration").unwrap().child("crm_config").unwrap().node_id();
        add_nvpair_set(doc, options, ("cluster_property_set", "more"), &[("batch-limit", "9")]);
    });
    cluster.call_node_cli(other, &["ticket", "t", "release"]).expect("the node stops the resource");
    assert!(nodes_running_service(&cluster).is_empty());

    cluster.call_node_cli(other, &["ticket", "t", "hold", "8", "300000"]).unwrap();
    wait_for_service(&cluster, |host| host == node);
    let (pid, _) = machine()
        .processes()
        .into_iter()
        .find(|(_, name)| name.starts_with("tierce-site"))
        .unwrap();
    cluster.machines.nodes[node].set_hung(true).unwrap();
    kill(pid, Signal::SIGSTOP).unwrap();
    let mut stop = Command::new(
        Programs::locate_with_required_binaries().unwrap().path("tierce-agent").unwrap(),
    );
    stop.args(["stop-ticket", "--ticket", "t", "--node", "/run/tierce/site.d/node.toml"]);
    let mut stop = machine().start_process("stop", stop, &cluster.shared_path("stop.log")).unwrap();
    let status = tierce_tests::wait::poll_until(WAIT_TIMEOUT, || stop.exit_status());
    disk.thaw();
    assert!(status.is_some_and(|status| status.success()), "{status:?}");
    assert!(nodes_running_service(&cluster).is_empty());
}
