//! Fuzzes the packet and message decoders in isolation. `tests/hostile.rs` sends fuzzed packets to
//! a running ring.

use std::collections::BTreeMap;

use bytes::Bytes;
use tierce_tests::{fuzz, golden};

use super::body::{MemberState, MessageBody};
use super::*;
use crate::io::GroupName;

fn node_set(ids: &[u32]) -> NodeSet {
    ids.iter().copied().map(NodeId).collect()
}

fn sample_packets() -> Vec<Vec<u8>> {
    let ring = RingId { seq: 7, representative: NodeId(1) };
    let report = |n| NodeReport {
        node: NodeId(n),
        version: ReportVersion { incarnation: 1, counter: 5 },
        reachable_nodes: node_set(&[1, 2, 300]),
        proposed_members: (n == 2).then(|| node_set(&[1, 2])),
        installed_ring: ring,
        highest_ring_seq: 8,
        lease_released_up_to_ring_seq: 6,
        votes: 1,
        expected_votes: 3,
        has_left: n == 300,
    };
    let progress = |n| MemberProgress {
        node: NodeId(n),
        received_up_to: 9,
        is_stage_done: true,
        has_backlog: false,
        is_vote_free: n == 1,
    };
    let origin = Some(FrameOrigin { ring, seq: 3, sender: NodeId(9) });
    let frame = |origin| Frame {
        seq: 4,
        sender: NodeId(2),
        needs_safe_delivery: true,
        is_first_fragment: true,
        is_last_fragment: false,
        old_ring_origin: origin,
        fragment: Bytes::from_static(b"piece"),
    };
    let token = Token {
        ring,
        hop_count: 77,
        stage: FormationStage::Closing,
        last_frame_seq: 10,
        idle_visits: 3,
        shortest_timeout: Duration::from_millis(600),
        arbitrator_vote_remaining_ms: 500,
        member_progress: [1, 2, 300].map(progress).to_vec(),
        retransmit_requests: vec![4, 6],
    };
    let frames = vec![frame(None), frame(origin)];
    let samples = [
        Packet::Join(JoinMessage::new([report(1), report(2), report(300)].iter())),
        Packet::Token(token),
        Packet::Data(DataPacket { ring, token_hop_count: 5, frames }),
        Packet::Wake(ring),
    ];
    samples.iter().map(|p| p.encode().to_vec()).collect()
}

fn sample_bodies() -> Vec<Vec<u8>> {
    let group = GroupName::new("cib").expect("a name");
    let state = MemberState {
        previous_ring: RingId { seq: 7, representative: NodeId(1) },
        received_up_to: 9,
        stable_up_to: 8,
        obligation_set: node_set(&[1, 2]),
        votes: 1,
        expected_votes: 3,
        is_newcomer: true,
        app_state: Bytes::from_static(b"0.12.3"),
        group_memberships: BTreeMap::from([(group.clone(), vec![7, 8])]),
    };
    let payload = Bytes::from_static(b"hello");
    let samples = [
        MessageBody::App { tag: 4, group: Some(group.clone()), payload: payload.clone() },
        MessageBody::App { tag: 5, group: None, payload },
        MessageBody::GroupChange { group, process: 7, is_join: true },
        MessageBody::MemberState(state),
        MessageBody::VotesChanged { votes: 1, expected_votes: 5 },
    ];
    samples.iter().map(|b| b.encode().to_vec()).collect()
}

#[test]
fn packets_and_bodies_match_golden_bytes() {
    golden::assert_same_bytes("bytes/ring-packets.hex", &sample_packets());
    golden::assert_same_bytes("bytes/ring-bodies.hex", &sample_bodies());
    let stages = [
        FormationStage::Entering,
        FormationStage::Exchange,
        FormationStage::Closing,
        FormationStage::Open,
    ];
    assert_eq!(stages.map(|stage| stage as u8), [0, 1, 2, 3], "{}", golden::ADVICE);
}

#[test]
fn fuzzed_packet_is_rejected_or_round_trips() {
    let samples = sample_packets();
    for s in &samples {
        assert!(Packet::decode(s.clone().into()).is_ok(), "samples must decode");
    }
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            if let Ok(packet) = Packet::decode(input.into()) {
                assert_eq!(Packet::decode(packet.encode()), Ok(packet));
            }
        }
    });
}

#[test]
fn fuzzed_body_is_rejected_or_round_trips() {
    let samples = sample_bodies();
    for s in &samples {
        assert!(MessageBody::decode(s.clone().into()).is_ok(), "samples must decode");
    }
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            if let Ok(body) = MessageBody::decode(input.into()) {
                assert_eq!(MessageBody::decode(body.encode()), Ok(body));
            }
        }
    });
}
