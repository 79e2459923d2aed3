//! A deterministic simulation of whole rings on virtual time. Times are in nanoseconds unless
//! stated otherwise.

pub(crate) mod oracle;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tierce_ring::{
    Alarm, Effect, GroupMember, GroupName, GroupView, Guarantee, Input, NodeId, Phase,
    QuorumReason, Recipients, Ring, RingId, Settings, SubmitRefusal, Time, View, VoteRules,
};
use tierce_tests::random::Random;

use self::oracle::{MessageId, VirtualSynchronyOracle, is_sent_as_safe};

pub(crate) const MS: u64 = 1_000_000;
const PING_INTERVAL: u64 = 40 * MS;
const PINGS_UNTIL_LINK_UP: u8 = 2;
/// The byte at this offset is 2 for a token and 3 for data.
pub(crate) const PACKET_TYPE_OFFSET: usize = 1;
const ARBITRATOR_VOTE_DURATION: u64 = 1_000 * MS;

#[derive(Clone, Debug)]
pub(crate) struct SimConfig {
    pub(crate) seed: u64,
    pub(crate) node_count: u32,
    pub(crate) token_timeout_ms: u64,
    /// Nodes with an odd id have a token timeout that is longer by this much.
    pub(crate) extra_token_timeout_ms: u64,
    pub(crate) vote_rules: VoteRules,
    pub(crate) datagram_bytes: usize,
    /// The minimum and maximum one-way latency, both inclusive.
    pub(crate) latency_range_us: (u64, u64),
    pub(crate) loss_per_mille: u64,
    pub(crate) duplicate_per_mille: u64,
    /// A late packet is delayed by up to 400 ms on top of the normal latency.
    pub(crate) late_packets_per_mille: u64,
    /// Clocks run up to half a percent fast or slow.
    pub(crate) has_clock_drift: bool,
    pub(crate) lost_pings_until_link_down: u8,
}

impl SimConfig {
    pub(crate) fn fault_free(nodes: u32) -> Self {
        Self {
            seed: 1,
            node_count: nodes,
            token_timeout_ms: 600,
            extra_token_timeout_ms: 0,
            vote_rules: VoteRules::default(),
            datagram_bytes: 1_350,
            latency_range_us: (50, 150),
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            late_packets_per_mille: 0,
            has_clock_drift: false,
            lost_pings_until_link_down: 5,
        }
    }
}

enum Event {
    Packet { from: NodeId, to: NodeId, bytes: Bytes },
    Tick(NodeId),
    ProbeLinks(NodeId),
    RingSeqPersisted { node: NodeId, incarnation: u64, seq: u64 },
    Reconfigure(NodeId),
    AbsentNodesOff(NodeId, RingId),
    PauseEnded(NodeId, u64),
    ArbitratorVoteRequest { node: NodeId, ring: RingId, requested_at: u64 },
    ArbitratorVoteGranted { node: NodeId, ring: RingId, requested_at: u64 },
}

#[derive(Default)]
struct LinkState {
    is_up: bool,
    /// Consecutive pings whose result disagreed with `is_up`.
    pings_contradicting_state: u8,
}

pub(crate) struct SimNode {
    pub(crate) ring: Option<Ring>,
    persisted_ring_seq: u64,
    /// The quorum lease lent to another process: its end on this node's clock, and the view for
    /// which it was lent.
    lent_quorum_lease: Option<(Time, View)>,
    incarnation: u64,
    submitted_count: u64,
    pub(crate) is_leaving: bool,
    paused_at: u64,
    paused_until: u64,
    inputs_during_pause: VecDeque<Input>,
    next_tick_at: Option<u64>,
    clock_offset: u64,
    clock_drift_ppm: i64,
    links: BTreeMap<NodeId, LinkState>,
    pub(crate) max_disk_latency: u64,
    pub(crate) view_history: Vec<(u64, View)>,
    pub(crate) groups: BTreeMap<GroupName, Vec<GroupMember>>,
    pub(crate) alarms: Vec<Alarm>,
    /// The time from submission to local delivery of this node's latest delivered message, in ns.
    pub(crate) last_delivery_latency: u64,
    submit_times_by_tag: BTreeMap<u64, u64>,
}

pub(crate) struct Simulation {
    pub(crate) now: u64,
    pub(crate) config: SimConfig,
    pub(crate) rng: Random,
    pub(crate) nodes: BTreeMap<NodeId, SimNode>,
    pub(crate) configured_nodes: BTreeSet<NodeId>,
    /// Each (sender, receiver) pair blocks packets in that direction only.
    pub(crate) cut_links: BTreeSet<(NodeId, NodeId)>,
    /// Gets the sender and the packet, and returns true to drop it. Applies on top of random loss.
    pub(crate) drop_filter: Option<fn(NodeId, &[u8]) -> bool>,
    /// (sender, receiver, delay): the sender's data packets reach only this receiver, after the
    /// delay.
    pub(crate) delayed_data_path: Option<(NodeId, NodeId, u64)>,
    pub(crate) oracle: VirtualSynchronyOracle,
    pub(crate) packets_sent: u64,
    event_queue: BinaryHeap<Reverse<(u64, u64)>>,
    pending_events_by_id: BTreeMap<u64, Event>,
    last_event_id: u64,
    arbitrator_vote: Option<(RingId, u64)>,
    is_logging_enabled: bool,
}

impl Simulation {
    pub(crate) fn new(config: SimConfig) -> Self {
        let mut sim = Self {
            now: MS,
            rng: Random::new(config.seed),
            nodes: BTreeMap::new(),
            configured_nodes: (1..=config.node_count).map(NodeId).collect(),
            cut_links: BTreeSet::new(),
            drop_filter: None,
            delayed_data_path: None,
            oracle: VirtualSynchronyOracle::default(),
            packets_sent: 0,
            event_queue: BinaryHeap::new(),
            pending_events_by_id: BTreeMap::new(),
            last_event_id: 0,
            arbitrator_vote: None,
            is_logging_enabled: std::env::var_os("RING_TRACE").is_some(),
            config,
        };
        for n in sim.configured_nodes.clone() {
            sim.start_node(n);
        }
        sim
    }

    pub(crate) fn settings(&self, local_id: NodeId) -> Settings {
        let mut s = Settings::new(local_id, self.configured_nodes.iter().copied());
        let extra_ms = self.config.extra_token_timeout_ms * u64::from(local_id.0 % 2);
        s.timing.token_timeout = Duration::from_millis(self.config.token_timeout_ms + extra_ms);
        s.vote_rules = self.config.vote_rules.clone();
        s.max_datagram_bytes = self.config.datagram_bytes;
        s
    }

    fn schedule_event(&mut self, at: u64, event: Event) {
        self.last_event_id += 1;
        self.event_queue.push(Reverse((at, self.last_event_id)));
        self.pending_events_by_id.insert(self.last_event_id, event);
    }

    fn local_time(&self, node: NodeId, at: u64) -> Time {
        let n = &self.nodes[&node];
        let skew = i128::from(at) * i128::from(n.clock_drift_ppm) / 1_000_000;
        Time::from_nanos((i128::from(at) + skew + i128::from(n.clock_offset)) as u64)
    }

    /// A restarted node keeps only its persisted ring sequence number.
    pub(crate) fn start_node(&mut self, id: NodeId) {
        let (offset, ppm) = if self.config.has_clock_drift {
            (self.rng.range(0, 1 << 40), self.rng.range(0, 10_000).cast_signed() - 5_000)
        } else {
            (0, 0)
        };
        let old = self.nodes.remove(&id);
        assert!(old.as_ref().is_none_or(|o| o.ring.is_none()), "{id} runs already");
        let (persisted_seq, incarnation) =
            old.map_or((0, 1), |o| (o.persisted_ring_seq, o.incarnation + 1));
        let node = SimNode {
            ring: None,
            persisted_ring_seq: persisted_seq,
            lent_quorum_lease: None,
            incarnation,
            submitted_count: 0,
            is_leaving: false,
            paused_at: 0,
            paused_until: 0,
            inputs_during_pause: VecDeque::new(),
            next_tick_at: None,
            clock_offset: offset,
            clock_drift_ppm: ppm,
            links: BTreeMap::new(),
            max_disk_latency: 5 * MS,
            view_history: Vec::new(),
            groups: BTreeMap::new(),
            alarms: Vec::new(),
            last_delivery_latency: 0,
            submit_times_by_tag: BTreeMap::new(),
        };
        self.nodes.insert(id, node);
        let settings = self.settings(id);
        let now = self.local_time(id, self.now);
        let ring = Ring::new(settings, persisted_seq, now).expect("the settings are good");
        self.node_mut(id).ring = Some(ring);
        self.oracle.record_node_start(id, incarnation, self.now);
        self.log(id, &format!("starts with {persisted_seq}"));
        let first = self.now + self.rng.range(0, PING_INTERVAL);
        self.schedule_event(first, Event::ProbeLinks(id));
        self.drain_effects(id);
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        self.log(id, "crashes");
        let node = self.node_mut(id);
        node.ring = None;
        node.inputs_during_pause.clear();
        node.paused_until = 0;
    }

    /// Inputs are queued during the pause, as packets would be in a socket.
    pub(crate) fn pause(&mut self, id: NodeId, duration: u64) {
        self.log(id, &format!("pauses for {} ms", duration / MS));
        let until = self.now + duration;
        self.node_mut(id).paused_until = until;
        self.node_mut(id).paused_at = self.now;
        self.schedule_event(until, Event::PauseEnded(id, until));
    }

    pub(crate) fn cut_link(&mut self, a: NodeId, b: NodeId) {
        self.cut_links.extend([(a, b), (b, a)]);
    }

    pub(crate) fn partition(&mut self, side: &[NodeId]) {
        for a in self.nodes.keys().copied().collect::<Vec<_>>() {
            for b in side {
                if !side.contains(&a) {
                    self.cut_link(a, *b);
                }
            }
        }
    }

    /// Each node reloads its settings at a random time within 300 ms.
    pub(crate) fn schedule_settings_reloads(&mut self) {
        for n in self.configured_nodes.clone() {
            let at = self.now + self.rng.range(0, 300 * MS);
            self.schedule_event(at, Event::Reconfigure(n));
        }
    }

    pub(crate) fn submit_message(&mut self, id: NodeId, bytes: usize) {
        let now = self.now;
        let node = self.node_mut(id);
        if node.ring.is_none() || node.paused_until > now {
            return;
        }
        node.submitted_count += 1;
        node.submit_times_by_tag.insert(node.submitted_count, now);
        let m = (id, node.incarnation, node.submitted_count);
        let mut payload = Vec::with_capacity(bytes.max(20));
        payload.extend(m.0.0.to_be_bytes());
        payload.extend(m.1.to_be_bytes());
        payload.extend(m.2.to_be_bytes());
        payload.resize(bytes.max(20), m.2 as u8);
        let guarantee = if is_sent_as_safe(m.2) { Guarantee::Safe } else { Guarantee::Agreed };
        self.oracle.record_submission(m);
        self.step_node(
            id,
            Input::Submit { tag: m.2, group: None, payload: payload.into(), guarantee },
        );
    }

    pub(crate) fn send_input(&mut self, id: NodeId, input: Input) {
        if matches!(input, Input::Leave) {
            // The borrower of the lease stops before its node leaves.
            let node = self.node_mut(id);
            (node.is_leaving, node.lent_quorum_lease) = (true, None);
            node.ring.iter_mut().for_each(Ring::reclaim_quorum_lease);
        }
        self.step_node(id, input);
    }

    pub(crate) fn run_for(&mut self, duration: u64) {
        self.run_until(self.now + duration, |_| false);
    }

    /// Returns the time at which `done` became true, or `None` if `end` came first.
    pub(crate) fn run_until(&mut self, end: u64, done: impl Fn(&Self) -> bool) -> Option<u64> {
        loop {
            if done(self) {
                return Some(self.now);
            }
            let Some(Reverse((at, event_id))) = self.event_queue.peek().copied() else { break };
            if at > end {
                break;
            }
            self.event_queue.pop();
            self.now = at;
            let event =
                self.pending_events_by_id.remove(&event_id).expect("each event happens once");
            self.handle_event(event);
        }
        self.now = end;
        None
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Packet { from, to, bytes } => {
                if !self.cut_links.contains(&(from, to)) {
                    self.step_node(to, Input::Received { from, bytes });
                }
            }
            Event::Tick(id) => {
                if self.nodes[&id].next_tick_at == Some(self.now) {
                    self.node_mut(id).next_tick_at = None;
                    self.step_node(id, Input::Tick);
                }
            }
            Event::ProbeLinks(id) => self.probe_links(id),
            Event::RingSeqPersisted { node, incarnation, seq } => {
                let n = self.node_mut(node);
                if n.incarnation == incarnation && n.ring.is_some() {
                    n.persisted_ring_seq = n.persisted_ring_seq.max(seq);
                    self.step_node(node, Input::Persisted { seq });
                }
            }
            Event::Reconfigure(id) => {
                let settings = self.settings(id);
                self.step_node(id, Input::Reconfigure(settings));
            }
            Event::AbsentNodesOff(id, ring) => self.step_node(id, Input::AbsentNodesOff { ring }),
            Event::PauseEnded(id, until) => {
                if self.node_mut(id).paused_until == until {
                    self.node_mut(id).paused_until = 0;
                    while let Some(input) = self.node_mut(id).inputs_during_pause.pop_front() {
                        self.step_node(id, input);
                    }
                    // After a long pause, the node's own links time out as well.
                    if self.now - self.nodes[&id].paused_at
                        >= PING_INTERVAL * u64::from(self.config.lost_pings_until_link_down)
                    {
                        for other in self.configured_nodes.clone().into_iter().filter(|n| *n != id)
                        {
                            self.node_mut(id).links.insert(other, LinkState::default());
                            self.step_node(
                                id,
                                Input::Reachability { node: other, is_reachable: false },
                            );
                        }
                    }
                    self.step_node(id, Input::Tick);
                }
            }
            Event::ArbitratorVoteRequest { node, ring, requested_at } => {
                let now = self.now;
                let other = self.arbitrator_vote.is_some_and(|(r, until)| r != ring && until > now);
                if !other {
                    self.arbitrator_vote = Some((ring, now + ARBITRATOR_VOTE_DURATION));
                    self.schedule_event(
                        now + 2 * MS,
                        Event::ArbitratorVoteGranted { node, ring, requested_at },
                    );
                } else if self.nodes[&node].view_history.last().is_some_and(|v| v.1.ring == ring) {
                    self.schedule_event(
                        now + 50 * MS,
                        Event::ArbitratorVoteRequest { node, ring, requested_at: now + 48 * MS },
                    );
                }
            }
            Event::ArbitratorVoteGranted { node, ring, requested_at } => {
                // The node treats the vote as one percent shorter than the arbitrator does, so that
                // it stops using the vote in time even if its clock is slow.
                let until = self.local_time(node, requested_at)
                    + Duration::from_nanos(ARBITRATOR_VOTE_DURATION / 100 * 99);
                self.step_node(node, Input::ArbitratorVote { ring, expires_at: until });
                let view = self.nodes[&node].view_history.last();
                if view.is_some_and(|v| v.1.ring == ring) && self.nodes[&node].ring.is_some() {
                    let next = self.now + ARBITRATOR_VOTE_DURATION / 3;
                    self.schedule_event(
                        next,
                        Event::ArbitratorVoteRequest { node, ring, requested_at: next - 2 * MS },
                    );
                }
            }
        }
    }

    /// Simulates one round of pings from the node. Its ring is told that a peer's reachability has
    /// changed only after several consecutive rounds have shown the change.
    fn probe_links(&mut self, id: NodeId) {
        if self.node_mut(id).ring.is_none() {
            return;
        }
        let is_responsive = |w: &Self, n: &NodeId| {
            w.nodes.get(n).is_some_and(|n| n.ring.is_some() && n.paused_until <= w.now)
        };
        if is_responsive(self, &id) {
            for other in self.configured_nodes.clone().into_iter().filter(|n| *n != id) {
                let cut =
                    self.cut_links.contains(&(id, other)) || self.cut_links.contains(&(other, id));
                let up = is_responsive(self, &other) && !cut;
                let threshold =
                    if up { PINGS_UNTIL_LINK_UP } else { self.config.lost_pings_until_link_down };
                let link = self.node_mut(id).links.entry(other).or_default();
                link.pings_contradicting_state =
                    if up == link.is_up { 0 } else { link.pings_contradicting_state + 1 };
                if link.pings_contradicting_state >= threshold {
                    *link = LinkState { is_up: up, pings_contradicting_state: 0 };
                    self.step_node(id, Input::Reachability { node: other, is_reachable: up });
                }
            }
        }
        let next = self.now + PING_INTERVAL;
        self.schedule_event(next, Event::ProbeLinks(id));
    }

    pub(crate) fn node_mut(&mut self, id: NodeId) -> &mut SimNode {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    fn step_node(&mut self, id: NodeId, input: Input) {
        let now = self.now;
        let local = self.local_time(id, now);
        let node = self.node_mut(id);
        if node.paused_until > now {
            if !matches!(input, Input::Tick) && node.inputs_during_pause.len() < 5_000 {
                node.inputs_during_pause.push_back(input);
            }
            return;
        }
        let Some(ring) = &mut node.ring else { return };
        ring.step(local, input);
        self.drain_effects(id);
    }

    fn drain_effects(&mut self, id: NodeId) {
        while let Some(effect) = self.node_mut(id).ring.as_mut().and_then(Ring::poll_effect) {
            self.execute_effect(id, effect);
        }
        let node = &self.nodes[&id];
        let Some(at) = node.ring.as_ref().and_then(Ring::poll_deadline) else { return };
        let wait = i64::try_from(at.duration_since(self.local_time(id, self.now)).as_nanos())
            .unwrap_or(i64::MAX);
        let ppm = node.clock_drift_ppm;
        // Fire slightly late, never early, like a real timer.
        let at = self.now + (wait - wait / 1_000 * ppm / 1_000).cast_unsigned() + 1_000;
        if self.nodes[&id].next_tick_at != Some(at) {
            self.node_mut(id).next_tick_at = Some(at);
            self.schedule_event(at, Event::Tick(id));
        }
    }

    fn execute_effect(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to: Recipients::One(to), bytes } => self.send_packet(id, to, &bytes),
            Effect::Send { to: Recipients::Many(to), bytes } => {
                to.iter().for_each(|to| self.send_packet(id, *to, &bytes));
            }
            Effect::Persist { seq } => {
                let node = self.node_mut(id);
                let (incarnation, disk) = (node.incarnation, node.max_disk_latency);
                let at = self.now + self.rng.range(disk / 5, disk);
                self.schedule_event(at, Event::RingSeqPersisted { node: id, incarnation, seq });
            }
            Effect::Deliver(d) => {
                let part = |a, b| d.payload[a..b].try_into().expect("eight bytes");
                let m: MessageId = (
                    NodeId(u32::from_be_bytes(d.payload[..4].try_into().expect("four"))),
                    u64::from_be_bytes(part(4, 12)),
                    u64::from_be_bytes(part(12, 20)),
                );
                if d.local_tag == Some(m.2) && m.1 == self.nodes[&id].incarnation {
                    let now = self.now;
                    let node = self.node_mut(id);
                    node.last_delivery_latency =
                        node.submit_times_by_tag.remove(&m.2).map_or(0, |at| now - at);
                }
                self.oracle.record_and_verify_delivery(id, m, &d);
                self.lend_quorum_lease_if_even_id(id);
            }
            Effect::View(view) => self.handle_view(id, view),
            Effect::GroupView(GroupView { group, members, .. }) => {
                self.node_mut(id).groups.insert(group, members);
            }
            Effect::Alarm(alarm) => {
                self.log(id, &format!("{alarm:?}"));
                self.node_mut(id).alarms.push(alarm);
            }
            Effect::Refused { tag, reason } => {
                assert_eq!(reason, SubmitRefusal::Leaving, "{id}: submission {tag}");
                let incarnation = self.nodes[&id].incarnation;
                self.oracle.record_refusal((id, incarnation, tag));
            }
            Effect::Left => self.crash(id),
        }
    }

    fn handle_view(&mut self, id: NodeId, view: View) {
        let members: Vec<u32> = view.members.iter().map(|m| m.node.0).collect();
        let q = view.quorum;
        self.log(id, &format!("view {} {members:?} {} {:?}", view.ring, q.quorate, q.reason));
        self.oracle.record_and_verify_view(id, &view, self.now);
        if view.quorum.reason == QuorumReason::NeedsArbitrator {
            let (ring, requested_at) = (view.ring, self.now);
            self.schedule_event(
                self.now + 2 * MS,
                Event::ArbitratorVoteRequest { node: id, ring, requested_at },
            );
        }
        // A fencing proves that the absent nodes are off. They may start again at any time.
        let is_off = |n: &NodeId| self.nodes.get(n).is_none_or(|node| node.ring.is_none());
        if self.config.vote_rules.arbitrator_votes > 0
            && view.ring.seq.is_multiple_of(2)
            && view.absent_nodes.iter().all(|(n, _)| is_off(n))
        {
            self.schedule_event(self.now + 20 * MS, Event::AbsentNodesOff(id, view.ring));
        }
        let quorate = view.quorum.quorate;
        let now = self.now;
        self.node_mut(id).view_history.push((now, view));
        self.lend_quorum_lease_if_even_id(id);
        let rules = &self.config.vote_rules;
        if quorate && !rules.two_node {
            self.assert_no_conflicting_quorum_leases();
        }
    }

    /// Simulates a process on the node that borrows the quorum lease. Only nodes with an even id
    /// have one, so that runs cover both lending and non-lending nodes.
    fn lend_quorum_lease_if_even_id(&mut self, id: NodeId) {
        let local = self.local_time(id, self.now);
        let node = self.node_mut(id);
        let lends = id.0.is_multiple_of(2) && !node.is_leaving;
        let lent = node.ring.as_mut().filter(|_| lends).and_then(|r| r.lend_quorum_lease(local));
        if let (Some((ring, until)), Some((_, view))) = (lent, node.view_history.last())
            && ring == view.ring
        {
            node.lent_quorum_lease = Some((until, view.clone()));
        }
    }

    /// A node with a valid lease on an older ring must be a member of every newer quorate ring.
    fn assert_no_conflicting_quorum_leases(&self) {
        let quorate_view = |(id, n): (&NodeId, &SimNode)| {
            let quorate = n.ring.as_ref()?.is_quorate(self.local_time(*id, self.now));
            quorate
                .then(|| (*id, n.view_history.last().expect("a quorate node has a view").1.clone()))
        };
        let lent = |(id, n): (&NodeId, &SimNode)| {
            let (until, view) = n.ring.as_ref().and(n.lent_quorum_lease.clone())?;
            (self.local_time(*id, self.now) < until).then_some((*id, view))
        };
        let leases: Vec<(NodeId, View)> = self
            .nodes
            .iter()
            .filter_map(quorate_view)
            .chain(self.nodes.iter().filter_map(lent))
            .collect();
        for (old, a) in &leases {
            for (new, b) in &leases {
                let is_exclusive = a.ring >= b.ring || b.member_ids().contains(old);
                assert!(
                    is_exclusive,
                    "{old} has a lease on {}, while {new} is in {} without it",
                    a.ring, b.ring
                );
            }
        }
    }

    fn send_packet(&mut self, from: NodeId, to: NodeId, bytes: &Bytes) {
        assert_ne!(from, to, "nobody sends to itself");
        self.packets_sent += 1;
        if self.drop_filter.is_some_and(|lose| lose(from, bytes)) {
            return;
        }
        if let Some((_, receiver, duration)) =
            self.delayed_data_path.filter(|s| s.0 == from && bytes[PACKET_TYPE_OFFSET] == 3)
        {
            if to == receiver {
                self.schedule_event(
                    self.now + duration,
                    Event::Packet { from, to, bytes: bytes.clone() },
                );
            }
            return;
        }
        if !self.nodes.contains_key(&to) || self.rng.chance_per_mille(self.config.loss_per_mille) {
            return;
        }
        let copies = 1 + u64::from(self.rng.chance_per_mille(self.config.duplicate_per_mille));
        for _ in 0..copies {
            let (min, max) = self.config.latency_range_us;
            let mut latency = self.rng.range(min, max + 1) * 1_000;
            if self.rng.chance_per_mille(self.config.late_packets_per_mille) {
                latency += self.rng.range(0, 400 * MS);
            }
            let at = self.now + latency;
            self.schedule_event(at, Event::Packet { from, to, bytes: bytes.clone() });
        }
    }

    pub(crate) fn log(&self, id: NodeId, message: &str) {
        if self.is_logging_enabled {
            eprintln!("{:>10.3} {id:>3} {message}", self.now as f64 / MS as f64);
        }
    }

    /// True if exactly these nodes are operational in one ring, and agree on its quorum.
    pub(crate) fn is_ring_formed(&self, ids: &[NodeId]) -> bool {
        let ring = |n: &NodeId| {
            let node = self.nodes.get(n)?;
            let ring = node.ring.as_ref()?;
            let phase = ring.status(Time::default()).phase;
            let view = &node.view_history.last().filter(|_| phase == Phase::Operational)?.1;
            view.member_ids().iter().eq(ids).then_some((view.ring, view.quorum.quorate))
        };
        let first = ids.first().and_then(ring);
        first.is_some() && ids.iter().all(|n| ring(n) == first)
    }

    pub(crate) fn configured_node_ids(&self) -> Vec<NodeId> {
        self.configured_nodes.iter().copied().collect()
    }
}

impl Simulation {
    pub(crate) fn describe_nodes(&self) -> Vec<(NodeId, String)> {
        let describe = |(n, node): (&NodeId, &SimNode)| {
            let phase = node.ring.as_ref().map(|r| r.status(Time::default()).phase);
            let ring = node.view_history.last().map(|v| (v.1.ring.to_string(), v.1.members.len()));
            (*n, format!("{phase:?} {ring:?}"))
        };
        self.nodes.iter().map(describe).collect()
    }
}
