//! Injects random faults into whole rings, and checks the invariants at every delivery and view.
//!
//! ```text
//! cargo test --release -p tierce-ring simulator::            # the default seeds
//! RING_SEEDS=0..20000 cargo test --release -p tierce-ring simulator::
//! RING_TRACE=1 RING_SEEDS=17..18 cargo test --release -p tierce-ring simulator:: -- --nocapture
//! ```

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use crate::sim::{MS, SimConfig, Simulation};
use tierce_ring::{GroupName, Input, NodeId, VoteRules};
use tierce_tests::random::Random;

const DEFAULT_SEEDS: std::ops::Range<u64> = 0..150;

fn random_config(seed: u64) -> SimConfig {
    let mut rng = Random::new(seed ^ 0xabcd);
    let nodes = match rng.range(0, 20) {
        0 => 1,
        1 | 2 => 2,
        3..=8 => 3,
        9..=11 => 4,
        12..=15 => 5,
        16..=18 => rng.range(6, 10),
        _ => rng.range(10, 33),
    } as u32;
    let mut votes = VoteRules::default();
    if rng.range(0, 8) < 4 && nodes.is_multiple_of(2) {
        votes.arbitrator_votes = 1;
    }
    let min_latency = rng.range(50, 1_000);
    SimConfig {
        seed,
        node_count: nodes,
        token_timeout_ms: if rng.chance_per_mille(300) {
            200
        } else if seed.is_multiple_of(5) {
            1_600
        } else {
            600
        },
        extra_token_timeout_ms: if seed.is_multiple_of(7) { 1_000 } else { 0 },
        vote_rules: votes,
        datagram_bytes: 1_100 + rng.range(0, 3) as usize * 4_000,
        latency_range_us: (min_latency, min_latency + rng.range(50, 2_000)),
        loss_per_mille: if rng.chance_per_mille(500) { rng.range(0, 100) } else { 0 },
        duplicate_per_mille: if rng.chance_per_mille(300) { 100 } else { 0 },
        late_packets_per_mille: if rng.chance_per_mille(400) { rng.range(1, 40) } else { 0 },
        has_clock_drift: rng.chance_per_mille(500),
        lost_pings_until_link_down: rng.range(3, 13) as u8,
    }
}

/// Counts events by kind, to show that the runs exercised each fault.
type EventCounts = BTreeMap<&'static str, u64>;

fn inject_random_fault(sim: &mut Simulation, is_config_fixed: &mut bool) -> &'static str {
    // Add or remove nodes only under plain majority rules. With an arbitrator, the quorate halves
    // before and after the change need not share a node.
    *is_config_fixed |= sim.config.vote_rules.arbitrator_votes > 0;
    let node_ids = sim.configured_node_ids();
    let node = *sim.rng.choose(&node_ids).expect("there is a node");
    let other = *sim.rng.choose(&node_ids).expect("there is a node");
    let is_running = sim.nodes[&node].ring.is_some();
    match sim.rng.range(0, 15) {
        0 | 1 if is_running => {
            sim.crash(node);
            "crash"
        }
        2..=4 if !is_running => {
            sim.start_node(node);
            "restart"
        }
        2 if is_running => {
            sim.crash(node);
            sim.start_node(node);
            "restart at once"
        }
        5 | 6 => {
            let side: Vec<NodeId> =
                node_ids.into_iter().filter(|_| sim.rng.chance_per_mille(500)).collect();
            sim.partition(&side);
            "split"
        }
        7 => {
            sim.cut_link(node, other);
            "path cut"
        }
        8 => {
            sim.cut_links.insert((node, other));
            "path cut one way"
        }
        9..=11 => {
            sim.cut_links.clear();
            "heal"
        }
        12 => {
            let time = sim.rng.range(10, 2 * sim.config.token_timeout_ms) * MS;
            sim.pause(node, time);
            "pause"
        }
        13 if is_running && sim.rng.chance_per_mille(500) => {
            sim.send_input(node, Input::Leave);
            "leave"
        }
        13 if is_running => {
            sim.node_mut(node).max_disk_latency = 2_000 * MS;
            "slow disk"
        }
        14 if !*is_config_fixed && sim.rng.chance_per_mille(300) && node_ids.len() < 32 => {
            *is_config_fixed = true;
            let new = NodeId(sim.configured_nodes.last().map_or(1, |n| n.0 + 1));
            sim.configured_nodes.insert(new);
            sim.start_node(new);
            sim.schedule_settings_reloads();
            "node added"
        }
        14 if !*is_config_fixed && sim.rng.chance_per_mille(300) && node_ids.len() > 2 => {
            *is_config_fixed = true;
            if is_running {
                sim.crash(node);
            }
            sim.configured_nodes.remove(&node);
            sim.schedule_settings_reloads();
            "node removed"
        }
        _ => "nothing",
    }
}

fn submit_random_load(sim: &mut Simulation) {
    let node_ids = sim.configured_node_ids();
    for _ in 0..sim.rng.range(0, 12) {
        let node = *sim.rng.choose(&node_ids).expect("there is a node");
        let bytes = if sim.rng.chance_per_mille(50) { 9_000 } else { sim.rng.range(20, 200) };
        sim.submit_message(node, bytes as usize);
    }
    if sim.rng.chance_per_mille(200) {
        let node = *sim.rng.choose(&node_ids).expect("there is a node");
        let group = GroupName::new(["a", "b"][sim.rng.range(0, 2) as usize]).expect("a name");
        let process = sim.rng.range(1, 3) as u32;
        let is_join = sim.rng.chance_per_mille(600);
        sim.send_input(
            node,
            if is_join {
                Input::JoinGroup { group, process }
            } else {
                Input::LeaveGroup { group, process }
            },
        );
    }
}

fn simulate_faults_for_seed(seed: u64, coverage: &mut EventCounts) {
    let mut sim = Simulation::new(random_config(seed));
    // Large rings are slow to simulate, and rarely find bugs that small rings miss.
    let rounds = if sim.config.node_count > 9 { 5 } else { 10 + sim.rng.range(0, 25) };
    let mut is_config_fixed = false;
    for _ in 0..rounds {
        // Short intervals make many faults hit while a ring is forming.
        let max_interval_ms = if sim.rng.chance_per_mille(400) { 60 } else { 1_200 };
        let until = sim.now + sim.rng.range(1, max_interval_ms) * MS;
        while sim.now < until {
            submit_random_load(&mut sim);
            let pause = sim.rng.range(1, 2 + max_interval_ms / 10) * MS;
            sim.run_for(pause);
        }
        *coverage.entry(inject_random_fault(&mut sim, &mut is_config_fixed)).or_default() += 1;
    }
    heal_and_verify_recovery(&mut sim);
    *coverage.entry("deliveries").or_default() += sim.oracle.delivery_count;
    *coverage.entry("deliveries in a transition").or_default() +=
        sim.oracle.transitional_delivery_count;
    *coverage.entry("rings").or_default() += sim.oracle.ring_install_count;
}

/// After healing, all nodes must form one stable quorate ring, and no message may be lost.
fn heal_and_verify_recovery(sim: &mut Simulation) {
    sim.cut_links.clear();
    (
        sim.config.loss_per_mille,
        sim.config.late_packets_per_mille,
        sim.config.duplicate_per_mille,
    ) = (0, 0, 0);
    for n in sim.configured_node_ids() {
        if sim.nodes[&n].is_leaving && sim.nodes[&n].ring.is_some() {
            sim.crash(n);
        }
        if sim.nodes[&n].ring.is_none() {
            sim.start_node(n);
        }
        sim.node_mut(n).max_disk_latency = 5 * MS;
        let settings = sim.settings(n);
        sim.send_input(n, Input::Reconfigure(settings));
    }
    sim.log(NodeId(0), "all faults healed");
    let (node_ids, from, token) =
        (sim.configured_node_ids(), sim.now, sim.config.token_timeout_ms * MS);
    // Allow three extra seconds, because earlier pauses and slow disk writes may still be running.
    let formed_at =
        sim.run_until(from + 3_000 * MS + 4 * token, |sim| sim.is_ring_formed(&node_ids));
    assert!(
        formed_at.is_some(),
        "{} nodes do not find each other: {:?}",
        node_ids.len(),
        sim.describe_nodes()
    );
    sim.run_for(3_000 * MS);
    assert!(sim.is_ring_formed(&node_ids), "the ring broke up again: {:?}", sim.describe_nodes());
    let views: usize = sim.nodes.values().map(|n| n.view_history.len()).sum();
    let mut lost = sim.oracle.undelivered_to_own_sender();
    lost.retain(|m| sim.configured_nodes.contains(&m.0));
    assert!(lost.is_empty(), "never delivered to their own senders: {lost:?}");
    let quorate = |n: &NodeId| sim.nodes[n].view_history.last().is_some_and(|v| v.1.quorum.quorate);
    assert!(node_ids.iter().all(quorate), "all nodes must be quorate");
    let groups = |n: &NodeId| {
        let groups = &sim.nodes[n].groups;
        groups.iter().filter(|g| !g.1.is_empty()).map(|(g, m)| (g.clone(), m.clone())).collect()
    };
    let first: Vec<_> = groups(&node_ids[0]);
    assert!(node_ids.iter().all(|n| groups(n) == first), "groups are the same everywhere");
    sim.run_for(2_000 * MS);
    let views_after: usize = sim.nodes.values().map(|n| n.view_history.len()).sum();
    assert_eq!(views, views_after, "the view changed without a fault");
}

#[test]
fn random_faults_preserve_total_order_and_ring_recovers() {
    let seeds = std::env::var("RING_SEEDS").map_or(DEFAULT_SEEDS, |text| {
        let (a, b) = text.split_once("..").expect("RING_SEEDS=A..B");
        a.parse().expect("a number")..b.parse().expect("a number")
    });
    let is_default_run = seeds == DEFAULT_SEEDS;
    let (mut coverage, mut failed) = (EventCounts::new(), Vec::new());
    for seed in seeds {
        let result = catch_unwind(|| {
            let mut coverage = EventCounts::from([("runs", 1)]);
            simulate_faults_for_seed(seed, &mut coverage);
            coverage
        });
        let Ok(run_coverage) = result else {
            eprintln!(
                "to reproduce: RING_TRACE=1 RING_SEEDS={seed}..{} cargo test --release \
                 -p tierce-ring simulator:: -- --nocapture",
                seed + 1
            );
            failed.push(seed);
            if failed.len() >= 10 {
                break;
            }
            continue;
        };
        for (kind, n) in run_coverage {
            *coverage.entry(kind).or_default() += n;
        }
    }
    eprintln!("{coverage:?}");
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
    for kind in ["crash", "restart", "split", "path cut", "pause", "leave", "node added"] {
        assert!(!is_default_run || coverage.contains_key(kind), "fault never injected: {kind}");
    }
}
