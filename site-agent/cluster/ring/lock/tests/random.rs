//! Tests the locks on real rings in virtual time, with random link cuts, freezes and restarts.
//! `TIERCE_LOCK_SEEDS` sets the number of runs.
#![allow(clippy::unwrap_used)] // all of it is test code

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tierce_lock::{ClaimId, LockTable};
use tierce_ring::{Effect, GroupView, Input, NodeId, Recipients, Ring, Settings, Time, Timing};
use tierce_tests::random::Random;

const TIMING: Timing = Timing { token_timeout: Duration::from_millis(200) };
const FAULT_PHASE_MS: u64 = 8_000;
const RUN_DURATION_MS: u64 = 12_000;

struct SimNode {
    ring: Ring,
    locks: LockTable,
    pending_ring_inputs: Vec<Input>,
    pending_group_views: VecDeque<GroupView>,
    reachable_peers: BTreeSet<usize>,
    persisted_ring_seq: u64,
    frozen_until_ms: u64,
    /// Until this time, the lock table and its client are not stepped, but the ring keeps running.
    locks_stalled_until_ms: u64,
    claim: Option<ClaimId>,
}

fn node_id(n: usize) -> NodeId {
    NodeId(n as u32 + 1)
}

fn time_from_ms(now_ms: u64) -> Time {
    Time::from_nanos(now_ms * 1_000_000)
}

fn boot_node(n: usize, count: usize, persisted_seq: u64, at: u64) -> SimNode {
    let settings =
        Settings { timing: TIMING, ..Settings::new(node_id(n), (0..count).map(node_id)) };
    let (ring, locks) =
        (Ring::new(settings, persisted_seq, time_from_ms(at)).unwrap(), LockTable::new(node_id(n)));
    let (inbox, views, reached) = Default::default();
    SimNode {
        ring,
        locks,
        pending_ring_inputs: inbox,
        pending_group_views: views,
        reachable_peers: reached,
        persisted_ring_seq: persisted_seq,
        frozen_until_ms: at,
        locks_stalled_until_ms: 0,
        claim: None,
    }
}

struct Simulation {
    rng: Random,
    nodes: Vec<SimNode>,
    cut_links: BTreeSet<(usize, usize)>,
    /// The end of the lock lease of each node's client. It is kept outside `SimNode`, because a
    /// client still relies on its lease when its node restarts.
    lease_deadlines: Vec<Duration>,
    grant_times_ms: Vec<u64>,
}

impl Simulation {
    fn inject_random_fault(&mut self, now_ms: u64) {
        let count = self.nodes.len();
        let [any, other] = [0; 2].map(|_| self.rng.below(count as u64) as usize);
        let claimant = self.nodes.iter().position(|node| node.claim.is_some());
        let n = claimant.filter(|_| self.rng.below(2) == 0).unwrap_or(any);
        match self.rng.below(8) {
            0 | 1 => self.cut_links.extend((0..count).flat_map(|m| [(n, m), (m, n)])),
            2 => self.cut_links.extend([(n, other), (other, n)]),
            3 => {
                self.nodes[n].frozen_until_ms =
                    self.nodes[n].frozen_until_ms.max(now_ms + self.rng.below(700));
            }
            4 => {
                let start = now_ms + TIMING.vote_binding_duration().as_millis() as u64;
                self.nodes[n] = boot_node(n, count, self.nodes[n].persisted_ring_seq, start);
            }
            _ => self.cut_links.clear(),
        }
    }

    fn step_ring(&mut self, n: usize, now_ms: u64) {
        let (count, node) = (self.nodes.len(), &mut self.nodes[n]);
        for m in (0..count).filter(|m| *m != n) {
            let is_reachable = !self.cut_links.contains(&(n, m));
            if is_reachable != node.reachable_peers.contains(&m) && self.rng.below(20) == 0 {
                node.reachable_peers = &node.reachable_peers ^ &BTreeSet::from([m]);
                node.pending_ring_inputs
                    .push(Input::Reachability { node: node_id(m), is_reachable });
            }
        }
        for input in node.pending_ring_inputs.drain(..) {
            node.ring.step(time_from_ms(now_ms), input);
        }
        if node.ring.poll_deadline().is_some_and(|at| at <= time_from_ms(now_ms)) {
            node.ring.step(time_from_ms(now_ms), Input::Tick);
        }
        while let Some(effect) = self.nodes[n].ring.poll_effect() {
            match effect {
                Effect::Send { to, bytes } => {
                    let to = match to {
                        Recipients::One(one) => vec![one],
                        Recipients::Many(many) => many.to_vec(),
                    };
                    for m in to.iter().map(|node| node.0 as usize - 1) {
                        if n == m || (!self.cut_links.contains(&(n, m)) && self.rng.below(50) > 0) {
                            let packet = Input::Received { from: node_id(n), bytes: bytes.clone() };
                            self.nodes[m].pending_ring_inputs.push(packet);
                        }
                    }
                }
                Effect::Persist { seq } => {
                    self.nodes[n].persisted_ring_seq = seq;
                    self.nodes[n].pending_ring_inputs.push(Input::Persisted { seq });
                }
                Effect::GroupView(view) => self.nodes[n].pending_group_views.push_back(view),
                _ => {}
            }
        }
    }

    fn step_lock_client(&mut self, n: usize, now_ms: u64) {
        let node = &mut self.nodes[n];
        node.pending_group_views.drain(..).for_each(|view| node.locks.handle_group_view(&view));
        match node.claim {
            None => node.claim = node.locks.try_claim(&"a".to_owned().try_into().unwrap()),
            Some(claim) if node.locks.is_pending(claim) => {}
            Some(claim) => {
                let now = Duration::from_millis(now_ms);
                let lent = node
                    .ring
                    .lend_quorum_lease(time_from_ms(now_ms))
                    .map(|(ring, end)| (ring, end.duration_since(time_from_ms(0))));
                let until =
                    node.locks.renew_claim(claim, now, lent).filter(|_| self.rng.below(40) > 0);
                self.grant_times_ms
                    .extend((until.is_some() && self.lease_deadlines[n] <= now).then_some(now_ms));
                self.lease_deadlines[n] = until.unwrap_or_default();
                if until.is_none() {
                    node.locks.release(claim);
                    node.claim = None;
                }
            }
        }
        node.pending_ring_inputs.extend(std::iter::from_fn(|| node.locks.poll_ring_input()));
        let is_long_stall = now_ms < FAULT_PHASE_MS && self.rng.below(30) == 0;
        node.locks_stalled_until_ms =
            now_ms + self.rng.below(if is_long_stall { 1000 } else { 20 });
    }
}

#[test]
fn lock_is_exclusive_under_faults_and_granted_after_healing() {
    let seeds = std::env::var("TIERCE_LOCK_SEEDS").map_or(15, |seeds| seeds.parse().unwrap());
    let mut grants = 0;
    for seed in 0..seeds {
        let count = 3 + seed as usize % 3;
        let mut world = Simulation {
            rng: Random::new(seed),
            nodes: (0..count).map(|n| boot_node(n, count, 0, 1)).collect(),
            cut_links: BTreeSet::new(),
            lease_deadlines: vec![Duration::ZERO; count],
            grant_times_ms: Vec::new(),
        };
        for now_ms in 1..RUN_DURATION_MS {
            if now_ms >= FAULT_PHASE_MS {
                world.cut_links.clear();
            } else if world.rng.below(250) == 0 {
                world.inject_random_fault(now_ms);
            }
            for n in 0..count {
                if now_ms >= world.nodes[n].frozen_until_ms {
                    world.step_ring(n, now_ms);
                    if now_ms >= world.nodes[n].locks_stalled_until_ms {
                        world.step_lock_client(n, now_ms);
                    }
                }
            }
            let holders =
                world.lease_deadlines.iter().filter(|end| Duration::from_millis(now_ms) < **end);
            assert!(
                holders.count() <= 1,
                "seed {seed}, at {now_ms} ms: {:?}",
                world.lease_deadlines
            );
        }
        let held =
            world.lease_deadlines.iter().any(|end| Duration::from_millis(RUN_DURATION_MS) < *end);
        assert!(
            held || world.grant_times_ms.last() > Some(&FAULT_PHASE_MS),
            "seed {seed}: nobody gets the lock"
        );
        grants += world.grant_times_ms.len();
    }
    eprintln!("{seeds} runs, {grants} grants");
}
