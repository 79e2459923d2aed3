//! Reloading the node list and the site keys on running nodes.

use tierce_cluster::settings::NodeSettings;
use tierce_rig::cluster::node_settings;
use tierce_rig::poll_until;
use tierce_tests::wait::wait_for;

use super::harness::{NODE_COUNT, TestCluster, WAIT_TIMEOUT, has_prerequisites};

#[test]
fn reload_adds_node_and_rotates_key_without_disruption() {
    if !has_prerequisites(&[]) {
        return;
    }
    // The settings of the first two nodes do not list the third.
    let cluster =
        TestCluster::with_per_node_member_lists(0, |n| if n == 2 { 0..NODE_COUNT } else { 0..2 });
    let members = |n: usize| Some(cluster.query_node_state(n)?["members"].as_array()?.len());
    poll_until(WAIT_TIMEOUT, || (members(0)? == 2).then_some(()))
        .unwrap_or_else(|| panic!("{}", cluster.format_diagnostics()));

    let key = cluster.shared_path("key");
    for n in 0..2 {
        let dir = cluster.shared_path(&format!("n{}", n + 1));
        cluster.reload_settings(n, |_| node_settings(n, 0..NODE_COUNT, &dir, &key));
    }
    cluster.wait_until_all_nodes_joined();

    // Distribute the new key to all nodes before removing the old one.
    let new_key = cluster.shared_path("next");
    tierce_rig::sites::write_secret_key(&new_key, [8; 32]).unwrap();
    let active_key = |n: usize| {
        let membership: serde_json::Value =
            serde_json::from_str(&cluster.call_node_cli(n, &["membership"])?).ok()?;
        Some(membership["key"].as_str()?.to_owned())
    };
    let initial_key = active_key(0).unwrap();
    let ring = cluster.query_node_state(0).unwrap()["ring"].clone();
    for n in 0..NODE_COUNT {
        cluster.reload_settings(n, |file| NodeSettings {
            key_files: vec![key.clone(), new_key.clone()],
            ..file
        });
    }
    for n in 0..NODE_COUNT {
        cluster
            .reload_settings(n, |file| NodeSettings { key_files: vec![new_key.clone()], ..file });
    }
    poll_until(WAIT_TIMEOUT, || {
        (0..NODE_COUNT).all(|n| active_key(n).is_some_and(|key| key != initial_key)).then_some(())
    })
    .unwrap_or_else(|| panic!("{}", cluster.format_diagnostics()));
    assert_eq!(
        cluster.query_node_state(0).unwrap()["ring"],
        ring,
        "the key rotation must not change the ring{}",
        cluster.format_diagnostics()
    );

    // A setting that needs a restart is refused, and the node keeps running.
    cluster.reload_settings(1, |file| NodeSettings { two_node: true, ..file });
    wait_for("the change is logged", WAIT_TIMEOUT, || {
        cluster.format_diagnostics().contains("`two-node` has changed")
    });
    cluster.wait_until_all_nodes_joined();
}
