//! Tests that a node restores what somebody has deleted: the nftables rules that guard its service
//! addresses (the gate), and the entries under `/run/tierce/containment`.

use std::process::Command;
use std::time::Duration;

use tierce_rig::Programs;
use tierce_tests::wait::wait_for;

use super::harness::{TestCluster, WAIT_TIMEOUT, has_prerequisites};
use super::service::{add_service_under_ticket, wait_for_service};

#[test]
fn node_restores_deleted_gate_rules_and_containment_entry() {
    if !has_prerequisites(&["/usr/lib/ocf/resource.d/heartbeat/Dummy", "/usr/sbin/nft"]) {
        return;
    }
    let cluster = TestCluster::new(0);
    cluster.wait_until_all_nodes_joined();
    cluster.edit_cib(0, |doc| add_service_under_ticket(&cluster, doc));
    cluster.call_node_cli(0, &["ticket", "t", "hold", "7", "300000"]).unwrap();
    let (node, _) = wait_for_service(&cluster, |_| true);
    let agent = Programs::build_if_missing("tierce-ra").unwrap();
    std::os::unix::fs::symlink(agent, cluster.shared_path("gate")).unwrap();
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).env("GATE", cluster.shared_path("gate"));
        cluster.machines.nodes[node].lock_machine().run(command)
    };
    shell("OCF_RESOURCE_INSTANCE=open OCF_RESKEY_ip=192.0.2.1 $GATE start").unwrap();
    shell("OCF_RESOURCE_INSTANCE=shut OCF_RESKEY_ip=192.0.2.2 $GATE stop").unwrap();

    let entry = "/run/tierce/containment/*/*/members/web*";
    shell(&format!("nft flush ruleset; rm {entry}")).unwrap();
    let check_restored =
        format!("ls {entry}; nft get element inet tierce guarded4 {{ 192.0.2.2 }}");
    wait_for("the repairs", Duration::from_secs(1), || shell(&check_restored));
    shell("nft get element inet tierce open4 { 192.0.2.1 }").unwrap();
    shell("nft get element inet tierce open4 { 192.0.2.2 }").unwrap_err();
    wait_for("the alarms", WAIT_TIMEOUT, || {
        let alarms = cluster.query_node_state(node).unwrap()["alarms"].to_string();
        alarms.contains("the gate of 192.0.2.2") && alarms.contains("of web was removed")
    });
}
