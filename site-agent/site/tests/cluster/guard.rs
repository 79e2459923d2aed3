//! What the guard's stop command does to a running node.

use std::process::Command;

use tierce_rig::Programs;

use super::machines::{Cluster, may_run};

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
    stop.args(["stop-ticket", "--ticket", "web", "--node"]).arg(cluster.path("n1/site.toml"));
    cluster.machines.nodes[0].machine().run(stop).unwrap();
    assert_eq!(name(), Some(before));
}
