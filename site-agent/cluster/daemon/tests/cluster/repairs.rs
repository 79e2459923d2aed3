//! A node restores the protections that somebody removes.

use std::process::Command;
use std::time::Duration;

use tierce_rig::Programs;
use tierce_tests::wait::wait_for;

use super::machines::{Cluster, SOON, may_run};
use super::service::{runs, under_ticket};

#[test]
fn a_node_restores_open_and_shut_gates_and_the_containment_of_a_resource() {
    if !may_run(&["/usr/lib/ocf/resource.d/heartbeat/Dummy", "/usr/sbin/nft"]) {
        return;
    }
    let cluster = Cluster::new(0);
    cluster.is_whole();
    cluster.change(0, |doc| under_ticket(&cluster, doc));
    cluster.ask(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = runs(&cluster, |_| true);
    let agent = Programs::ensure_built("tierce-ra").unwrap();
    std::os::unix::fs::symlink(agent, cluster.path("gate")).unwrap();
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).env("GATE", cluster.path("gate"));
        cluster.machines.nodes[node].machine().run(command)
    };
    shell("OCF_RESKEY_ip=192.0.2.1 $GATE start; OCF_RESKEY_ip=192.0.2.2 $GATE stop").unwrap();

    let entry = "/run/tierce/containment/*/*/members/web*";
    shell(&format!("nft flush ruleset; rm {entry}")).unwrap();
    let is_back = format!("ls {entry}; nft get element inet tierce guarded4 {{ 192.0.2.2 }}");
    wait_for("the repairs", Duration::from_secs(1), || shell(&is_back));
    shell("nft get element inet tierce open4 { 192.0.2.1 }").unwrap();
    shell("nft get element inet tierce open4 { 192.0.2.2 }").unwrap_err();
    wait_for("the alarms", SOON, || {
        let alarms = cluster.state(node).unwrap()["alarms"].to_string();
        alarms.contains("the gate of 192.0.2.2") && alarms.contains("of web was removed")
    });
}
