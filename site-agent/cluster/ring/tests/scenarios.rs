//! Scripted scenarios: how long membership changes take, and which disturbances cause none.
//!
//! Times are virtual, so they are reproducible. By default, a packet takes 50 to 150 µs, and a node
//! detects a cut link within 200 ms and a repaired link within 80 ms.

use crate::sim::{MS, PACKET_TYPE_OFFSET, SimConfig, Simulation};
use tierce_ring::{
    AbsenceReason, GroupMember, GroupName, Input, NodeId, Phase, QuorumReason, VoteRules,
};

fn node_ids(numbers: &[u32]) -> Vec<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn form_ring(config: SimConfig) -> Simulation {
    let mut sim = Simulation::new(config);
    let all = sim.configured_node_ids();
    let formed = sim.run_until(3_000 * MS, |sim| sim.is_ring_formed(&all));
    assert!(formed.is_some(), "{} nodes form a ring within three seconds", all.len());
    sim.run_for(500 * MS);
    sim
}

/// Returns the elapsed time in ms. Panics after five seconds.
fn run_until_formed(sim: &mut Simulation, ids: &[NodeId]) -> u64 {
    let start = sim.now;
    let done = sim.run_until(start + 5_000 * MS, |sim| sim.is_ring_formed(ids));
    (done.expect("the nodes form a ring") - start) / MS
}

fn is_quorate(sim: &Simulation, id: u32) -> bool {
    sim.nodes[&NodeId(id)].view_history.last().is_some_and(|v| v.1.quorum.quorate)
}

fn total_view_count(sim: &Simulation) -> usize {
    sim.nodes.values().map(|n| n.view_history.len()).sum()
}

#[test]
fn crash_yields_one_view_within_900_ms_at_any_ring_size() {
    for n in [3, 5, 16, 32] {
        let mut sim = form_ring(SimConfig::fault_free(n));
        sim.crash(NodeId(2));
        let survivors: Vec<NodeId> =
            sim.configured_node_ids().into_iter().filter(|n| *n != NodeId(2)).collect();
        let before = sim.nodes[&NodeId(1)].view_history.len();
        let elapsed = run_until_formed(&mut sim, &survivors);
        eprintln!("{n} nodes: {elapsed} ms");
        assert!(elapsed <= 900 && is_quorate(&sim, 1), "{n} nodes: {elapsed} ms");
        assert_eq!(
            sim.nodes[&NodeId(1)].view_history.len(),
            before + 1,
            "no inquorate view in between"
        );
    }
}

#[test]
fn short_token_timeout_detects_crash_within_300_ms() {
    let mut sim = form_ring(SimConfig { token_timeout_ms: 180, ..SimConfig::fault_free(3) });
    sim.crash(NodeId(1));
    let elapsed = run_until_formed(&mut sim, &node_ids(&[2, 3]));
    eprintln!("{elapsed} ms");
    assert!(elapsed <= 300 && is_quorate(&sim, 2), "{elapsed} ms");
}

#[test]
fn crash_is_repaired_within_the_published_bound() {
    for (token_timeout_ms, nodes) in [(600, 3), (1_600, 3), (1_600, 32), (16_000, 5)] {
        let mut sim = form_ring(SimConfig { token_timeout_ms, ..SimConfig::fault_free(nodes) });
        // Traffic renews the vote bindings at the last moment, which is the worst case.
        sim.submit_message(NodeId(1), 100);
        sim.run_for(MS);
        sim.crash(NodeId(1));
        sim.run_for(sim.settings(NodeId(2)).timing.max_reformation_time().as_nanos() as u64);
        assert!(
            sim.is_ring_formed(&sim.configured_node_ids()[1..]) && is_quorate(&sim, 2),
            "{token_timeout_ms} ms, {nodes} nodes"
        );
    }
}

#[test]
fn node_with_longer_token_timeout_loses_quorum_as_early_as_its_peers() {
    let mut sim =
        form_ring(SimConfig { extra_token_timeout_ms: 15_000, ..SimConfig::fault_free(3) });
    assert!(is_quorate(&sim, 1));
    sim.partition(&node_ids(&[1]));
    sim.run_for(800 * MS);
    assert!(!is_quorate(&sim, 1));
}

#[test]
fn healed_partition_merges_within_500_ms() {
    let mut sim = form_ring(SimConfig::fault_free(5));
    sim.partition(&node_ids(&[4, 5]));
    sim.run_for(3_000 * MS);
    assert!(sim.is_ring_formed(&node_ids(&[1, 2, 3])) && sim.is_ring_formed(&node_ids(&[4, 5])));
    assert!(is_quorate(&sim, 1) && !is_quorate(&sim, 4));
    sim.cut_links.clear();
    let elapsed = run_until_formed(&mut sim, &node_ids(&[1, 2, 3, 4, 5]));
    eprintln!("{elapsed} ms");
    assert!(elapsed <= 500 && is_quorate(&sim, 4), "{elapsed} ms");
}

#[test]
fn pause_below_90_percent_of_token_timeout_keeps_view() {
    let mut sim = form_ring(SimConfig { loss_per_mille: 5, ..SimConfig::fault_free(5) });
    let before = total_view_count(&sim);
    for round in 0..200 {
        let node = NodeId(1 + round % 5);
        let time = sim.rng.range(10, 540) * MS;
        sim.pause(node, time);
        sim.submit_message(NodeId(1 + (round + 1) % 5), 100);
        sim.run_for(time + 300 * MS);
    }
    assert_eq!(total_view_count(&sim), before, "a pause caused a view change");
    assert!(sim.oracle.undelivered_to_own_sender().is_empty());
}

#[test]
fn cut_link_excludes_one_node_and_reports_missing_path() {
    let mut sim = form_ring(SimConfig::fault_free(3));
    sim.cut_link(NodeId(1), NodeId(2));
    let elapsed = run_until_formed(&mut sim, &node_ids(&[1, 3]));
    eprintln!("{elapsed} ms");
    // The token cannot pass from 1 to 2, so detection takes the token timeout.
    assert!(elapsed <= 750 && is_quorate(&sim, 1) && is_quorate(&sim, 3), "{elapsed} ms");
    sim.run_for(500 * MS);
    let view = sim.nodes[&NodeId(2)].view_history.last().expect("a view").1.clone();
    assert_eq!((view.member_ids().len(), view.quorum.reason), (1, QuorumReason::TooFewVotes));
    let status = sim.nodes[&NodeId(1)].ring.as_ref().expect("it runs");
    let absent = status.status(tierce_ring::Time::default()).view.expect("a view").absent_nodes;
    assert_eq!(absent, [(NodeId(2), AbsenceReason::NoPath(node_ids(&[1])))]);
    let before = total_view_count(&sim);
    sim.submit_message(NodeId(3), 100);
    sim.run_for(10_000 * MS);
    assert!(sim.oracle.undelivered_to_own_sender().is_empty(), "the others go on");
    assert_eq!(total_view_count(&sim), before, "the excluded node disturbed the ring");
    sim.cut_links.clear();
    assert!(run_until_formed(&mut sim, &node_ids(&[1, 2, 3])) <= 500);
}

#[test]
fn cut_link_off_the_token_path_is_detected_within_500_ms() {
    let mut sim = form_ring(SimConfig::fault_free(5));
    sim.cut_link(NodeId(1), NodeId(3));
    let elapsed = run_until_formed(&mut sim, &node_ids(&[1, 2, 4, 5]));
    eprintln!("{elapsed} ms");
    assert!(elapsed <= 500 && is_quorate(&sim, 1), "{elapsed} ms");
}

#[test]
fn graceful_leave_reforms_ring_within_100_ms() {
    let mut sim = form_ring(SimConfig::fault_free(3));
    sim.submit_message(NodeId(3), 500);
    sim.send_input(NodeId(3), Input::Leave);
    let elapsed = run_until_formed(&mut sim, &node_ids(&[1, 2]));
    eprintln!("{elapsed} ms");
    assert!(elapsed <= 100 && is_quorate(&sim, 1), "{elapsed} ms");
    let view = &sim.nodes[&NodeId(1)].view_history.last().expect("a view").1;
    assert_eq!(view.absent_nodes, [(NodeId(3), AbsenceReason::Left)]);
}

#[test]
fn message_in_idle_ring_is_delivered_without_token_hold_delay() {
    let mut sim = form_ring(SimConfig::fault_free(3));
    for node in [1, 2, 3] {
        for safe in [false, false, true] {
            sim.submit_message(NodeId(node), 64);
            sim.run_for(400 * MS);
            let elapsed = sim.nodes[&NodeId(node)].last_delivery_latency / 1_000;
            eprintln!("node {node}, safe {safe}: {elapsed} µs");
            assert!(elapsed <= if safe { 1_500 } else { 500 }, "node {node}: {elapsed} µs");
        }
    }
}

#[test]
fn arbitrator_keeps_exactly_one_half_quorate() {
    let votes = VoteRules { arbitrator_votes: 1, ..VoteRules::default() };
    let mut sim = form_ring(SimConfig { vote_rules: votes, ..SimConfig::fault_free(4) });
    sim.partition(&node_ids(&[1, 2]));
    let start = sim.now;
    let has_one_winner = |sim: &Simulation| {
        let sides = [[1, 2], [3, 4]].map(|s| s.iter().all(|n| is_quorate(sim, *n)));
        sim.is_ring_formed(&node_ids(&[1, 2]))
            && sim.is_ring_formed(&node_ids(&[3, 4]))
            && sides[0] != sides[1]
    };
    let done = sim.run_until(start + 5_000 * MS, has_one_winner).expect("one side goes on");
    eprintln!("{} ms", (done - start) / MS);
    assert!((done - start) / MS <= 2_000);
    let (won, lost) = if is_quorate(&sim, 1) { ([1, 2], [3, 4]) } else { ([3, 4], [1, 2]) };
    sim.run_for(5_000 * MS);
    assert!(won.iter().all(|n| is_quorate(&sim, *n)), "the verdict is renewed");
    assert!(!lost.iter().any(|n| is_quorate(&sim, *n)));
}

#[test]
fn group_membership_is_consistent_and_drops_crashed_node() {
    let mut sim = form_ring(SimConfig::fault_free(3));
    let group = GroupName::new("cib").expect("a name");
    for n in 1..=3 {
        sim.send_input(NodeId(n), Input::JoinGroup { group: group.clone(), process: 7 });
    }
    sim.run_for(200 * MS);
    let member = |n| GroupMember { node: NodeId(n), process: 7 };
    for n in sim.configured_node_ids() {
        assert_eq!(sim.nodes[&n].groups[&group], [member(1), member(2), member(3)]);
    }
    sim.crash(NodeId(1));
    run_until_formed(&mut sim, &node_ids(&[2, 3]));
    sim.start_node(NodeId(1));
    run_until_formed(&mut sim, &node_ids(&[1, 2, 3]));
    for n in sim.configured_node_ids() {
        assert_eq!(sim.nodes[&n].groups[&group], [member(2), member(3)], "at node {n}");
    }
}

/// Node 1 may be quorate by the proof that node 2 was off, so the arbitrator cannot help node 2.
#[test]
fn restarted_half_is_quorate_only_by_proof() {
    for (two_node, arbitrator_votes) in [(true, 0), (false, 1)] {
        let vote_rules = VoteRules { two_node, arbitrator_votes, ..VoteRules::default() };
        let mut sim = form_ring(SimConfig { vote_rules, ..SimConfig::fault_free(2) });
        sim.run_for(200 * MS);
        sim.cut_link(NodeId(1), NodeId(2));
        sim.crash(NodeId(2));
        sim.run_for(2_000 * MS);
        sim.start_node(NodeId(2));
        sim.run_for(2_000 * MS);
        let view = &sim.nodes[&NodeId(2)].view_history.last().expect("a view").1;
        let ring = view.ring;
        assert_eq!(view.quorum.reason, QuorumReason::NeedsProof);
        let expires_at = tierce_ring::Time::from_nanos(u64::MAX / 2);
        sim.send_input(NodeId(2), Input::ArbitratorVote { ring, expires_at });
        assert!(is_quorate(&sim, 1) && !is_quorate(&sim, 2));
        sim.crash(NodeId(1));
        sim.send_input(NodeId(2), Input::AbsentNodesOff { ring });
        assert!(is_quorate(&sim, 2));
    }
}

/// Node 3 sends a message that no node receives, and crashes. That leaves a gap in the sequence
/// numbers before the later messages of nodes 1 and 2. Only one of these two nodes installs the
/// next ring, and delivers those messages as it does so. They were sent as `Safe`, so the other
/// node must deliver them too.
#[test]
fn messages_after_gap_are_delivered_despite_aborted_install() {
    const TOKEN_STAGE_OFFSET: usize = 22;
    let mut sim = form_ring(SimConfig::fault_free(3));
    for n in [1, 1, 2, 2] {
        sim.submit_message(NodeId(n), 50);
        sim.run_for(100 * MS);
    }
    sim.drop_filter = Some(|sender, bytes| sender == NodeId(3) && bytes[PACKET_TYPE_OFFSET] == 3);
    sim.submit_message(NodeId(3), 50);
    let sent = |sim: &Simulation| {
        let ring = sim.nodes[&NodeId(3)].ring.as_ref();
        ring.is_some_and(|r| r.status(tierce_ring::Time::default()).counters.messages_sent == 1)
    };
    let end = sim.now + 100 * MS;
    sim.run_until(end, sent).expect("node 3 sends its message");
    sim.submit_message(NodeId(1), 50); // each node's third message is safe
    sim.submit_message(NodeId(2), 50);
    sim.run_for(20 * MS);
    sim.crash(NodeId(3));
    sim.drop_filter =
        Some(|_, bytes| bytes[PACKET_TYPE_OFFSET] == 2 && bytes[TOKEN_STAGE_OFFSET] == 3);
    let installed =
        |sim: &Simulation| (1..=2).any(|n| sim.nodes[&NodeId(n)].view_history.len() == 2);
    let end = sim.now + 2_000 * MS;
    sim.run_until(end, installed).expect("one of them installs the ring");
    assert!(sim.oracle.transitional_delivery_count >= 2, "one node delivers past the gap");
    sim.cut_link(NodeId(1), NodeId(2));
    sim.drop_filter = None;
    sim.run_for(3_000 * MS);
    assert!(sim.is_ring_formed(&node_ids(&[1])) && sim.is_ring_formed(&node_ids(&[2])));
    assert!(sim.oracle.transitional_delivery_count >= 4, "both nodes deliver past the gap");
}

/// Node 3 sends a message and crashes. The message reaches only node 1, and only after node 1 has
/// announced to the next ring which frames it has. Node 1 must not deliver it, because node 2 never
/// will.
#[test]
fn frame_arriving_after_state_exchange_is_not_delivered() {
    let mut sim = form_ring(SimConfig::fault_free(3));
    sim.submit_message(NodeId(2), 50);
    sim.run_for(100 * MS);
    sim.delayed_data_path = Some((NodeId(3), NodeId(1), 740 * MS));
    sim.submit_message(NodeId(3), 50);
    sim.run_for(2 * MS);
    sim.crash(NodeId(3));
    sim.run_for(730 * MS);
    let ring = sim.nodes[&NodeId(1)].ring.as_ref().expect("it runs");
    let phase = ring.status(tierce_ring::Time::default()).phase;
    assert_eq!(phase, Phase::Forming, "the next ring waits for the lease of node 3 to expire");
    run_until_formed(&mut sim, &node_ids(&[1, 2]));
    assert_eq!(
        sim.oracle.delivery_count,
        3 + 1,
        "the first one three times, the second by its sender"
    );
}

#[test]
fn simulation_is_deterministic() {
    let run = || {
        let config = SimConfig {
            seed: 5,
            loss_per_mille: 50,
            late_packets_per_mille: 20,
            has_clock_drift: true,
            ..SimConfig::fault_free(5)
        };
        let mut sim = Simulation::new(config);
        for n in 0..40 {
            sim.submit_message(NodeId(1 + n % 5), 300);
            sim.run_for(50 * MS);
        }
        (sim.packets_sent, sim.oracle.delivery_count, total_view_count(&sim))
    };
    assert_eq!(run(), run());
}

#[test]
fn infiniband_doc_matches_simulated_latencies() {
    let row = |latency: (u64, u64)| {
        let mut times = [const { Vec::new() }; 3];
        for seed in 1..=21 {
            let mut sim = form_ring(SimConfig {
                seed,
                latency_range_us: latency,
                ..SimConfig::fault_free(3)
            });
            let node = NodeId(1 + seed as u32 % 3);
            // Column 0 holds the latencies of `Agreed` messages, and column 1 those of `Safe` ones.
            // `submit_message` sends every third message as `Safe`.
            for column in [0, 0, 1] {
                sim.submit_message(node, 100);
                sim.run_for(400 * MS);
                times[column].push(sim.nodes[&node].last_delivery_latency / 1_000);
            }
            sim.crash(NodeId(2));
            times[2].push(run_until_formed(&mut sim, &node_ids(&[1, 3])));
        }
        let [agreed, safe, death] = times.map(|times| times.into_iter().max().unwrap_or(0));
        format!("| {} to {} µs | {agreed} µs | {safe} µs | {death} ms |\n", latency.0, latency.1)
    };
    let table = [(1, 3), (10, 30), (50, 150)].map(row).concat();
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/evidence/infiniband.md");
    let page = std::fs::read_to_string(page).unwrap_or_default();
    assert!(page.contains(&table), "docs/evidence/infiniband.md must have these rows:\n{table}");
}
