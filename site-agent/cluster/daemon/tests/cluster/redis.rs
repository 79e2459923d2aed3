//! Failover of a real Redis with two replicas, managed by its unmodified resource agent. When the
//! primary loses power, a replica takes over with every fully replicated write.

use std::time::Instant;

use tierce_cib::xml::Document;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::poll_until;
use tierce_rig::redis::{RESOURCE_AGENT_PATH, RedisClient};

use super::harness::{
    NODE_COUNT, TestCluster, WAIT_TIMEOUT, add_fence_devices, add_nvpair_set, add_primitive,
    has_prerequisites,
};

/// The data is stored in each machine's own `/run`, so a power loss erases it.
const REDIS_CONF: &str = "port 6379\nbind 0.0.0.0\nprotected-mode no\ndir /run/redis\nsave \"\"\n";

fn add_redis_clone(cluster: &TestCluster, doc: &mut Document) {
    let resources = add_fence_devices(cluster, doc);
    let clone = doc.append_element(resources, "clone");
    doc.set_attr(clone, "id", "store-copies");
    add_nvpair_set(
        doc,
        clone,
        ("meta_attributes", "store-copies"),
        &[("promotable", "true"), ("notify", "true")],
    );
    let file = cluster.shared_path("redis.conf").display().to_string();
    let parameters = [("config", file.as_str()), ("rundir", "/run/redis"), ("user", "root")];
    let replica_monitor: &[_] = &[("interval", "2s"), ("timeout", "20s")];
    let primary_monitor: &[_] = &[("interval", "1s"), ("timeout", "20s"), ("role", "Promoted")];
    let store = ("store", ["ocf", "heartbeat", "redis"]);
    add_primitive(doc, clone, store, &parameters, &[replica_monitor, primary_monitor]);
}

/// Connects from a network namespace outside the cluster.
fn connect_client(cluster: &TestCluster, n: usize) -> Option<RedisClient> {
    cluster
        .machines
        .external_namespace()
        .run_inside(|| RedisClient::connect(VirtualNetwork::address(n)))
        .unwrap()
}

/// Returns true if both replicas have acknowledged the write.
fn write_and_await_replicas(client: &mut RedisClient, key: u32) -> bool {
    client.send_command(&format!("SET key{key} {key}")).as_deref() == Some("+OK")
        && client.wait_for_replicas(2)
}

/// Returns the first machine, other than `excluded`, that accepts a write of `key`.
fn wait_for_primary(
    cluster: &TestCluster,
    excluded: Option<usize>,
    key: u32,
    require_replication: bool,
) -> usize {
    let accepts_write = |n: &usize| {
        let mut client = connect_client(cluster, *n)?;
        let accepted = if require_replication {
            write_and_await_replicas(&mut client, key)
        } else {
            client.send_command(&format!("SET key{key} {key}")).as_deref() == Some("+OK")
        };
        accepted.then_some(*n)
    };
    let found = poll_until(WAIT_TIMEOUT, || {
        (0..NODE_COUNT).filter(|n| Some(*n) != excluded).find_map(|n| accepts_write(&n))
    });
    found.unwrap_or_else(|| panic!("no primary\n{}", cluster.format_diagnostics()))
}

#[test]
#[ignore = "slow"]
fn redis_failover_preserves_acknowledged_writes() {
    if !has_prerequisites(&[RESOURCE_AGENT_PATH, "/usr/bin/redis-server"]) {
        return;
    }
    // The reboot takes 15 s, as on a real machine. After an instant reboot, the resource agent
    // would promote the old primary again although its data is gone.
    let cluster = TestCluster::new(15);
    cluster.wait_until_all_nodes_joined();
    std::fs::write(cluster.shared_path("redis.conf"), REDIS_CONF).unwrap();
    cluster.edit_cib(0, |doc| add_redis_clone(&cluster, doc));
    let first = wait_for_primary(&cluster, None, 0, true);
    let mut client = connect_client(&cluster, first).unwrap();
    let acknowledged: Vec<u32> =
        (1..500).filter(|key| write_and_await_replicas(&mut client, *key)).collect();
    assert!(acknowledged.len() > 400, "{} of 499 writes reached all replicas", acknowledged.len());

    cluster.machines.nodes[first].lock_machine().power_off();
    let powered_off_at = Instant::now();
    let second = wait_for_primary(&cluster, Some(first), 1_000, false);
    eprintln!(
        "machine {second} takes writes {:?} after {first} lost its power",
        powered_off_at.elapsed()
    );
    let mut client = self::connect_client(&cluster, second).unwrap();
    let lost = acknowledged
        .iter()
        .filter(|key| client.get(&format!("key{key}")) != Some(key.to_string().into_bytes()));
    assert_eq!(lost.count(), 0, "{}", cluster.format_diagnostics());

    // The old primary reboots without data and rejoins as a replica.
    assert_eq!(
        wait_for_primary(&cluster, Some(first), 1_001, true),
        second,
        "{}",
        cluster.format_diagnostics()
    );
}
