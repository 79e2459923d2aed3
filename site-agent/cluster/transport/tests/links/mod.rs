//! Tests the links on a simulated network with virtual time.

mod sim;

use std::time::Duration;

use sim::{InFlightDatagram, SimNetwork, node_address, test_key};
use tierce_ring::NodeId;
use tierce_tests::random::Random;
use tierce_transport::limits::{PATH_FAILBACK_DELAY, SAFE_DATAGRAM_BYTES};
use tierce_transport::link::{Input, LinkFault, PathHealth, Reachability};

#[test]
fn handshake_is_immediate_and_small_and_large_messages_arrive() {
    let mut net = SimNetwork::new(3, 1);
    net.run_for_ms(2);
    for (a, b) in [(1, 2), (2, 3), (3, 1)] {
        assert_eq!(
            (net.reachability(a, b), net.reachability(b, a)),
            (Reachability::Bidirectional, Reachability::Bidirectional)
        );
    }
    let large = vec![7; 50_000];
    net.send_message(1, &[2, 3], b"small");
    net.send_message(1, &[2, 3], &large);
    net.send_message(1, &[2], b"for one");
    net.run_for_ms(1);
    let both = vec![(1, b"small".to_vec()), (1, large)];
    assert_eq!(net.node_mut(3).received_messages, both);
    assert_eq!(net.node_mut(2).received_messages, [both, vec![(1, b"for one".to_vec())]].concat());
}

#[test]
fn cut_path_fails_over_and_fails_back_once_stable() {
    let mut net = SimNetwork::new(2, 2);
    let in_use = |net: &SimNetwork| {
        let peer = &net.nodes[&1].links.peer_statuses(net.now)[0];
        peer.paths.iter().map(|path| path.in_use).collect::<Vec<_>>()
    };
    net.run_for_ms(1_000);
    assert_eq!(in_use(&net), [true, false]);
    net.delivery_filter = Box::new(|f| f.path != 0);
    net.run_for_ms(300);
    net.send_message(1, &[2], b"over the other one");
    net.run_for_ms(1);
    assert_eq!(net.node_mut(2).received_messages.len(), 1);
    assert_eq!(in_use(&net), [false, true]);
    net.delivery_filter = Box::new(|_| true);
    net.run_for_ms(1_000);
    assert_eq!(in_use(&net), [false, true]);
    net.run_for_ms(PATH_FAILBACK_DELAY.as_millis() as u64);
    assert_eq!(in_use(&net), [true, false]);
    // The peer stayed reachable throughout: the only change is the initial handshake.
    assert_eq!(net.node_mut(1).reachability_changes.len(), 1);
}

#[test]
fn one_way_path_is_distinguished_from_dead_path() {
    let mut net = SimNetwork::new(3, 1);
    net.run_for_ms(1_000);
    let cut_at = net.now;
    net.delivery_filter = Box::new(|f| (f.from, f.to) != (1, 2) && f.from != 3);
    net.run_for_ms(1_000);
    assert_eq!(net.reachability(1, 2), Reachability::ReceiveOnly);
    assert_eq!(net.reachability(2, 1), Reachability::Unreachable);
    assert_eq!(net.reachability(1, 3), Reachability::Unreachable);
    // The loss should be detected within the token timeout.
    let detected = net.nodes[&2]
        .reachability_changes
        .iter()
        .find(|(_, peer, r)| (*peer, *r) == (1, Reachability::Unreachable));
    assert!(detected.unwrap().0.duration_since(cut_at) <= Duration::from_millis(600));
}

#[test]
fn healed_path_recovers_within_one_ping_interval() {
    let mut net = SimNetwork::new(2, 1);
    net.run_for_ms(500);
    net.delivery_filter = Box::new(|_| false);
    net.run_for_ms(5_050);
    assert_eq!(
        (net.reachability(1, 2), net.reachability(2, 1)),
        (Reachability::Unreachable, Reachability::Unreachable)
    );
    net.delivery_filter = Box::new(|_| true);
    net.run_for_ms(102);
    assert_eq!(
        (net.reachability(1, 2), net.reachability(2, 1)),
        (Reachability::Bidirectional, Reachability::Bidirectional)
    );
}

#[test]
fn leaving_node_becomes_unreachable_immediately() {
    let mut net = SimNetwork::new(2, 2);
    net.run_for_ms(500);
    let now = net.now;
    net.node_mut(1).links.step(now, Input::Leave);
    let node = net.nodes.remove(&1).unwrap();
    net.nodes.insert(1, node);
    net.run_for_ms(1);
    assert_eq!(net.reachability(2, 1), Reachability::Unreachable);
}

#[test]
fn mtu_black_hole_is_reported_and_smaller_datagrams_are_used() {
    let mut net = SimNetwork::new(2, 1);
    net.delivery_filter = Box::new(|f| f.bytes.len() <= 1_472);
    net.run_for_ms(2_000);
    assert_eq!(net.nodes[&1].links.peer_statuses(net.now)[0].paths[0].max_datagram_bytes, 1_452);
    net.delivery_filter = Box::new(|f| f.bytes.len() <= 1_400);
    net.send_message(1, &[2], &[9; 5_000]);
    net.run_for_ms(1_000);
    let hole = LinkFault::MtuBlackHole { node: NodeId(2), path: 0, size: 1_452 };
    assert_eq!(net.node_mut(1).faults, [hole]);
    assert_eq!(
        net.nodes[&1].links.peer_statuses(net.now)[0].paths[0].max_datagram_bytes,
        SAFE_DATAGRAM_BYTES
    );
    net.send_message(1, &[2], &[9; 5_000]);
    net.run_for_ms(1);
    assert_eq!(net.node_mut(2).received_messages.len(), 1);
    assert_eq!(net.node_mut(1).reachability_changes.len(), 1, "the path was never down");
}

#[test]
fn replayed_datagrams_are_rejected_even_after_restart() {
    let mut net = SimNetwork::new(2, 1);
    net.captured_datagrams = Some(Vec::new());
    net.run_for_ms(300);
    net.send_message(1, &[2], b"fire");
    net.run_for_ms(300);
    let capture = net.captured_datagrams.take().unwrap();
    let replay = |net: &mut SimNetwork| {
        let to_2 = capture.iter().filter(|f| f.to == 2);
        to_2.for_each(|f| {
            net.deliver_immediately(InFlightDatagram { arrives_at: net.now, ..f.clone() });
        });
    };
    replay(&mut net);
    assert_eq!(net.node_mut(2).received_messages.len(), 1);
    // Replay first while the original sender is alive, and then after it is gone.
    net.restart_node(2);
    replay(&mut net);
    net.run_for_ms(200);
    replay(&mut net);
    assert!(net.node_mut(2).received_messages.is_empty());
    net.nodes.remove(&1);
    net.restart_node(2);
    replay(&mut net);
    net.run_for_ms(1_000);
    replay(&mut net);
    assert!(net.node_mut(2).received_messages.is_empty());
    assert_eq!(net.reachability(2, 1), Reachability::Unreachable);
}

#[test]
fn restarted_node_exchanges_messages_immediately() {
    let mut net = SimNetwork::new(2, 1);
    net.run_for_ms(500);
    net.restart_node(1);
    net.run_for_ms(2);
    net.send_message(1, &[2], b"again");
    net.send_message(2, &[1], b"hello");
    net.run_for_ms(1);
    assert_eq!(
        (net.node_mut(2).received_messages.len(), net.node_mut(1).received_messages.len()),
        (1, 1)
    );
}

#[test]
fn wrong_key_duplicate_id_and_crossed_paths_are_reported() {
    let mut net = SimNetwork::new(3, 2);
    net.reconfigure(3, |settings| settings.keys = vec![test_key(9)]);
    net.run_for_ms(500);
    let (source, node) = (node_address(3, 0), NodeId(3));
    let fault = LinkFault::UnknownKey { source, node, key: test_key(9).id() };
    assert!(net.node_mut(1).faults.contains(&fault), "{:?}", net.nodes[&1].faults);
    assert_eq!(
        (net.reachability(1, 3), net.reachability(1, 2)),
        (Reachability::Unreachable, Reachability::Bidirectional)
    );

    let mut net = SimNetwork::new(3, 1);
    net.reconfigure(3, |settings| {
        settings.local_id = NodeId(2);
        settings.peers[1].0 = NodeId(3);
    });
    let settings = net.nodes[&3].settings.clone();
    net.start_node(3, settings);
    net.run_for_ms(1_000);
    let duplicate_peer = LinkFault::DuplicatePeerId { node: NodeId(2), source: node_address(3, 0) };
    assert!(net.node_mut(1).faults.contains(&duplicate_peer), "{:?}", net.nodes[&1].faults);
    let duplicate_local = LinkFault::DuplicateLocalId { source: node_address(3, 0) };
    assert!(net.node_mut(2).faults.contains(&duplicate_local), "{:?}", net.nodes[&2].faults);
    assert_eq!(net.reachability(1, 2), Reachability::Bidirectional);

    let mut net = SimNetwork::new(2, 2);
    net.reconfigure(1, |settings| settings.peers[0].1.reverse());
    net.run_for_ms(500);
    let crossed = LinkFault::CrossedPaths { node: NodeId(1), remote_path: 0, local_path: 1 };
    assert!(net.node_mut(2).faults.contains(&crossed), "{:?}", net.nodes[&2].faults);
}

#[test]
fn version_mismatch_is_reported() {
    let mut net = SimNetwork::new(2, 1);
    net.captured_datagrams = Some(Vec::new());
    net.run_for_ms(50);
    let mut datagram = net.captured_datagrams.take().unwrap().remove(0).bytes;
    datagram[2] = 2;
    let at = net.now;
    net.deliver_immediately(InFlightDatagram {
        arrives_at: at,
        from: 2,
        to: 1,
        path: 0,
        bytes: datagram,
    });
    assert_eq!(
        net.node_mut(1).faults,
        [LinkFault::VersionMismatch { source: node_address(2, 0), version: 2 }]
    );
}

#[test]
fn rolling_key_rotation_loses_no_messages() {
    let mut net = SimNetwork::new(3, 1);
    net.run_for_ms(500);
    let mut sent = 0;
    let steps = [
        (1, vec![1, 2]),
        (2, vec![1, 2]),
        (3, vec![1, 2]),
        (3, vec![2]),
        (1, vec![2]),
        (2, vec![2]),
    ];
    for (node, keys) in steps {
        net.reconfigure(node, |settings| settings.keys = keys.into_iter().map(test_key).collect());
        for _ in 0..5 {
            net.send_message(1, &[2, 3], b"all the time");
            sent += 1;
            net.run_for_ms(50);
        }
    }
    assert_eq!(
        (net.node_mut(2).received_messages.len(), net.node_mut(3).received_messages.len()),
        (sent, sent)
    );
    for node in [1, 2, 3] {
        assert_eq!(net.nodes[&node].links.active_key(), test_key(2).id());
        assert!(net.nodes[&node].faults.is_empty(), "{:?}", net.nodes[&node].faults);
    }
}

#[test]
fn adding_path_and_removing_peer_loses_no_messages() {
    let mut net = SimNetwork::new(3, 1);
    net.run_for_ms(500);
    for node in [1, 2] {
        net.reconfigure(node, |settings| {
            settings.peers.retain(|(id, _)| *id != NodeId(3));
            settings.peers[0].1.push(node_address(3 - node, 1));
        });
        net.send_message(1, &[2], b"all the time");
        net.run_for_ms(1);
    }
    net.run_for_ms(500);
    assert_eq!(net.node_mut(2).received_messages.len(), 2);
    let peers = net.nodes[&1].links.peer_statuses(net.now);
    assert_eq!(peers.len(), 1);
    assert!(peers[0].paths.iter().all(|path| path.health == PathHealth::Up), "{peers:?}");
    assert!(net.node_mut(1).faults.iter().all(|f| matches!(f, LinkFault::UnknownNode { .. })));
}

#[test]
fn flood_of_unverified_pings_is_rate_limited() {
    let mut net = SimNetwork::new(2, 1);
    net.captured_datagrams = Some(Vec::new());
    net.run_for_ms(50);
    let mut datagram = net.captured_datagrams.take().unwrap().remove(0).bytes;
    for n in 0..10_000_u32 {
        // Each ping claims a new incarnation, which would need its own key derivation.
        datagram[16..20].copy_from_slice(&n.to_be_bytes());
        let (at, datagram) = (net.now, datagram.clone());
        net.deliver_immediately(InFlightDatagram {
            arrives_at: at,
            from: 2,
            to: 1,
            path: 0,
            bytes: datagram,
        });
    }
    let dropped = net.node_mut(1).links.drop_counters();
    assert!(dropped.unverified > 9_000 && dropped.invalid < 1_000, "{dropped:?}");
    assert_eq!(net.reachability(1, 2), Reachability::Bidirectional);
}

#[test]
fn ten_percent_loss_for_an_hour_causes_at_most_one_flap() {
    let mut net = SimNetwork::new(2, 1);
    let mut rng = Random::new(0);
    net.delivery_filter = Box::new(move |_| !rng.chance_percent(10));
    net.run_for_ms(3_600_000);
    assert!(
        net.node_mut(1).reachability_changes.len() <= 3,
        "{:?}",
        net.nodes[&1].reachability_changes
    );
}

#[test]
fn fuzzed_datagrams_cause_no_panic_or_delivery() {
    let mut net = SimNetwork::new(2, 1);
    net.captured_datagrams = Some(Vec::new());
    net.run_for_ms(200);
    let samples: Vec<_> =
        net.captured_datagrams.take().unwrap().into_iter().map(|f| f.bytes).collect();
    let net = std::sync::Mutex::new(net);
    let net = std::panic::AssertUnwindSafe(&net);
    bolero::check!().for_each(move |bytes: &[u8]| {
        let mut net = net.lock().unwrap();
        for datagram in tierce_tests::fuzz::raw_and_mutated(&samples, bytes) {
            let (at, from) = (net.now, 77);
            net.deliver_immediately(InFlightDatagram {
                arrives_at: at,
                from,
                to: 1,
                path: 0,
                bytes: datagram,
            });
            assert!(net.node_mut(1).received_messages.is_empty());
        }
    });
}
