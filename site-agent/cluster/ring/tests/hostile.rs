//! Tests that arbitrary packets from a faulty member, in any phase of a ring, cause no panic or
//! endless loop, and that the ring recovers.

use std::collections::VecDeque;

use bytes::Bytes;
use tierce_ring::{Effect, Input, NodeId, Phase, Recipients, Ring, Settings, Time};
use tierce_tests::fuzz;

const VICTIM: NodeId = NodeId(1);
const ATTACKER: NodeId = NodeId(2);

/// Two nodes connected without latency or loss.
struct NodePair {
    now_ns: u64,
    rings: [Ring; 2],
    pending_inputs: VecDeque<(usize, Input)>,
    /// These genuine packets are the samples that the fuzzer mutates.
    packets_sent_by_attacker: Vec<Bytes>,
}

impl NodePair {
    fn new() -> Self {
        let ring = |local_id| {
            let settings = Settings::new(local_id, [VICTIM, ATTACKER]);
            Ring::new(settings, 0, Time::from_nanos(1)).expect("good settings")
        };
        let mut pair = Self {
            now_ns: 1,
            rings: [ring(VICTIM), ring(ATTACKER)],
            pending_inputs: VecDeque::new(),
            packets_sent_by_attacker: vec![],
        };
        pair.drain_effects();
        pair.pending_inputs.extend([
            (0, Input::Reachability { node: ATTACKER, is_reachable: true }),
            (1, Input::Reachability { node: VICTIM, is_reachable: true }),
        ]);
        pair
    }

    fn drain_effects(&mut self) {
        for index in 0..2 {
            while let Some(effect) = self.rings[index].poll_effect() {
                match effect {
                    Effect::Send { to, bytes } => {
                        let to =
                            if let Recipients::One(n) = to { n } else { [ATTACKER, VICTIM][index] };
                        if index == 1 {
                            self.packets_sent_by_attacker.push(bytes.clone());
                        }
                        let from = [VICTIM, ATTACKER][index];
                        self.pending_inputs
                            .push_back((to.0 as usize - 1, Input::Received { from, bytes }));
                    }
                    Effect::Persist { seq } => {
                        self.pending_inputs.push_back((index, Input::Persisted { seq }));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Delivers one pending input or, if there is none, advances to the next deadline.
    fn deliver_input_or_tick(&mut self) {
        let now = Time::from_nanos(self.now_ns);
        if let Some((index, input)) = self.pending_inputs.pop_front() {
            self.rings[index].step(now, input);
        } else {
            let next = self.rings.iter().filter_map(Ring::poll_deadline).min();
            self.now_ns = self.now_ns.max(next.map_or(0, Time::as_nanos)) + 1_000;
            let now = Time::from_nanos(self.now_ns);
            self.rings.iter_mut().for_each(|r| r.step(now, Input::Tick));
        }
        self.drain_effects();
    }

    fn victim_phase(&self) -> Phase {
        self.rings[0].status(Time::from_nanos(self.now_ns)).phase
    }
}

#[test]
fn ring_recovers_from_fuzzed_packets_without_panic() {
    // Seed the fuzzer with the packets of a normal start and one fragmented message.
    let mut pair = NodePair::new();
    (0..120).for_each(|_| pair.deliver_input_or_tick());
    assert_eq!(pair.victim_phase(), Phase::Operational);
    let payload = Bytes::from_static(&[7; 3_000]);
    let guarantee = tierce_ring::Guarantee::Safe;
    let submit = Input::Submit { tag: 1, group: None, payload, guarantee };
    pair.rings[1].step(Time::from_nanos(pair.now_ns), submit);
    (0..60).for_each(|_| pair.deliver_input_or_tick());
    let samples: Vec<Vec<u8>> = pair.packets_sent_by_attacker.iter().map(|b| b.to_vec()).collect();

    bolero::check!().for_each(|bytes: &[u8]| {
        let events = bytes.first().map_or(0, |b| usize::from(*b) / 2);
        let mut pair = NodePair::new();
        (0..events).for_each(|_| pair.deliver_input_or_tick());
        for input in fuzz::raw_and_mutated(&samples, bytes.get(1..).unwrap_or_default()) {
            let hostile = Input::Received { from: ATTACKER, bytes: input.into() };
            pair.rings[0].step(Time::from_nanos(pair.now_ns), hostile);
            pair.drain_effects();
            pair.deliver_input_or_tick();
        }
        let has_recovered = (0..3_000).any(|_| {
            pair.deliver_input_or_tick();
            pair.victim_phase() == Phase::Operational
        });
        assert!(has_recovered, "the ring did not recover");
    });
}
