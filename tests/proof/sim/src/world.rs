//! The simulator's event loop, which steps the members and executes their effects.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt::Write as _;
use std::time::Duration;

use tierce_tests::random::Random;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::MemberRecord;
use tierce_ticket::entry::Op;
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{
    LogIndex, MemberName, PersistId, RequestId, SessionId, StoreId, Term, TicketId,
};
use tierce_ticket::ledger::Ledger;
use tierce_ticket::member::{Alarm, Effect, Input, Member};
use tierce_ticket::message::{Envelope, Lane, Message, Readiness};
use tierce_ticket::mutants::{Bug, is_active};
use tierce_ticket::registry::{RegistryEvent, ReleaseCondition};
use tierce_ticket::replay::{RecordedEvent, RecordedEventKind, fingerprint_effects};
use tierce_ticket::time::{ClockReadings, HolderTime, VoterTime};
use tierce_ticket::timing::{Profile, Timing};

use crate::NANOS_PER_MS;
use crate::clock::Clock;
use crate::disk::DiskHealth;
use crate::helpers::member_name;
use crate::history::HistoryChecker;
use crate::invariants::{SentFenceVotes, assert_run_matches_grant};
use crate::network::Network;
use crate::node::{DeferredSend, Node, QueuedMessage};

/// A healthy cluster peaks at a few hundred member steps per virtual second. Exceeding this limit
/// indicates a message or timer storm.
const MAX_MEMBER_STEPS_PER_SECOND: u64 = 50_000;

#[derive(Debug)]
pub(crate) enum SimEvent {
    Deliver { from: usize, to: usize, link_generation: u64, bytes: Vec<u8> },
    Persisted { node: usize, incarnation: u64, id: PersistId },
    TimerFired { node: usize, timer_id: u64 },
    ReportLiveness { node: usize, incarnation: u64 },
    StopDone { node: usize, incarnation: u64, ticket: TicketId, term: Term },
    GuardCheck { node: usize },
    FencingDone { requester: usize, incarnation: u64, site: usize, sessions: BTreeSet<SessionId> },
    PowerRestored { node: usize, incarnation: u64 },
}

#[derive(Debug)]
struct ScheduledEvent {
    due_ns: u64,
    seq: u64,
    event: SimEvent,
}
impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        (self.due_ns, self.seq) == (other.due_ns, other.seq)
    }
}
impl Eq for ScheduledEvent {}
impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.due_ns, other.seq).cmp(&(self.due_ns, self.seq)) // earliest first out of a max-heap
    }
}

/// Appends a line to the log. The arguments are evaluated only if logging is enabled.
macro_rules! sim_log {
    ($world:expr, $($line:tt)*) => {
        if $world.logging {
            let line = format!($($line)*);
            $world.append_log(&line);
        }
    };
}
pub(crate) use sim_log;

/// A simulated cluster. Methods identify a node by its index in `nodes`.
#[derive(Debug)]
pub struct World {
    /// Simulation time in nanoseconds. Each node's clock drifts relative to it.
    pub now: u64,
    /// Sites first (a, b, …), then arbitrators (y, z, x).
    pub nodes: Vec<Node>,
    pub rng: Random,
    /// The lease times at founding. Later changes through the ledger do not update this field.
    pub timing: Timing,
    pub max_timer_delay_ns: u64,
    pub network: Network,
    pub fence_failure_percent: u64,
    pub history_checker: HistoryChecker,
    pub sent_fence_votes: SentFenceVotes,
    pub latest_terms: BTreeMap<TicketId, Term>,
    /// The members' inputs, for `tierce trace replay`. Set this to `Some` to start recording.
    pub recorded_events: Option<Vec<RecordedEvent>>,
    pub logging: bool,
    pub log: String,
    /// If true, the test does not fail when members apply different entries (invariant HIST) or
    /// raise forgery alarms.
    pub has_malicious_leader: bool,
    pub(crate) forged_entries: Vec<(LogIndex, Vec<Op>)>,
    /// Tickets that the guard never kills, as under the loss policy `freeze`.
    pub unguarded_tickets: BTreeSet<TicketId>,
    /// These tickets may run at two sites at once without failing the test (invariant EXCL),
    /// because an operator's command has accepted that risk.
    pub tickets_allowed_to_overlap: BTreeSet<TicketId>,
    /// The term under which the first ticket must keep running (invariant AVAIL).
    pub(crate) required_term: Option<Term>,
    pub member_step_count: u64,
    event_queue: BinaryHeap<ScheduledEvent>,
    last_event_seq: u64,
    /// Incremented whenever a member starts or the network heals, to model new connections. A
    /// message of an older generation that waits at a frozen or paused node is dropped half of the
    /// time.
    pub(crate) link_generation: u64,
    pub(crate) next_request_id: u64,
    /// The highest term seen, by node index, incarnation and ticket.
    pub(crate) observed_terms: BTreeMap<(usize, u64, TicketId), Term>,
    pub(crate) term_holders: BTreeMap<(TicketId, Term), MemberName>,
    current_second: u64,
    steps_this_second: u64,
}

impl World {
    /// Starts all nodes on a low-latency network, with logging enabled. Their clocks drift within
    /// the permitted rate error ρ.
    pub fn new(seed: u64, sites: usize, arbitrators: usize) -> Self {
        let network = Network::healthy((1, 3));
        let mut world =
            Self::new_stopped(seed, sites, arbitrators, Profile::MetroFast.timing(), network);
        world.logging = true;
        world.start_all_members();
        world
    }

    pub fn new_stopped(
        seed: u64,
        sites: usize,
        arbitrators: usize,
        timing: Timing,
        network: Network,
    ) -> Self {
        let mut rng = Random::new(seed);
        let mut nodes = Vec::new();
        for i in 0..sites + arbitrators {
            let role = if i < sites { Role::Site } else { Role::Arbitrator };
            let letter = if i < sites { b'a' + i as u8 } else { b"yzx"[i - sites] };
            let rate = match rng.below(3) {
                0 => 1_000_000 - u64::from(timing.rho_ppm),
                1 => 1_000_000 + u64::from(timing.rho_ppm),
                _ => 1_000_000,
            };
            let clock = Clock::new(rate, rng.below(1_000_000) * NANOS_PER_MS);
            let node_name = member_name(&(letter as char).to_string());
            nodes.push(Node::new(node_name, role, clock, StoreId([i as u8 + 1; 16])));
        }
        Self {
            now: 1_000 * NANOS_PER_MS,
            nodes,
            rng,
            timing,
            max_timer_delay_ns: 3 * NANOS_PER_MS,
            network,
            fence_failure_percent: 0,
            history_checker: HistoryChecker::default(),
            sent_fence_votes: SentFenceVotes::default(),
            latest_terms: BTreeMap::new(),
            recorded_events: None,
            logging: false,
            log: String::new(),
            has_malicious_leader: false,
            forged_entries: Vec::new(),
            unguarded_tickets: BTreeSet::new(),
            tickets_allowed_to_overlap: BTreeSet::new(),
            required_term: None,
            member_step_count: 0,
            event_queue: BinaryHeap::new(),
            last_event_seq: 0,
            link_generation: 0,
            next_request_id: 1,
            observed_terms: BTreeMap::new(),
            term_holders: BTreeMap::new(),
            current_second: 0,
            steps_this_second: 0,
        }
    }

    pub fn start_all_members(&mut self) {
        for i in 0..self.nodes.len() {
            self.start_member(i);
        }
    }

    pub fn node_index(&self, node_name: &str) -> usize {
        self.nodes.iter().position(|n| n.name.as_str() == node_name).expect("a node of this name")
    }

    pub fn local_time(&self, i: usize) -> ClockReadings {
        let ns = self.nodes[i].clock.local_time_at(self.now);
        ClockReadings {
            voter: VoterTime::from_nanos(ns),
            holder: HolderTime::from_nanos(ns),
            wall_ms: self.now / NANOS_PER_MS,
        }
    }

    pub(crate) fn schedule_event(&mut self, at: u64, event: SimEvent) {
        self.last_event_seq += 1;
        let at = at.max(self.now);
        self.event_queue.push(ScheduledEvent { due_ns: at, seq: self.last_event_seq, event });
    }

    pub(crate) fn append_log(&mut self, line: &str) {
        let _ = writeln!(self.log, "{:>10.3} {line}", self.now as f64 / 1e9);
    }

    /// Feeds one input to the member on node `i`, executes its effects and checks the invariants.
    /// Does nothing if the member is down.
    pub fn step_member(&mut self, i: usize, input: Input) {
        let clock = self.local_time(i);
        let Some(m) = &mut self.nodes[i].member else { return };
        self.member_step_count += 1;
        let second = self.now / (1_000 * NANOS_PER_MS);
        if self.current_second != second {
            (self.current_second, self.steps_this_second) = (second, 0);
        }
        self.steps_this_second += 1;
        assert!(
            self.steps_this_second < MAX_MEMBER_STEPS_PER_SECOND,
            "a storm of messages or timers: {clock:?} {:?} {:?} {:?}",
            m.poll_deadline(clock),
            m.ledger().and_then(Ledger::next_tick_at),
            m.holder().and_then(Holder::next_tick_at),
        );
        let event = self.recorded_events.as_ref().map(|_| RecordedEventKind::Input(input.clone()));
        m.step(clock, input);
        self.record_replay_event(i, clock, event);
        let Some(m) = &self.nodes[i].member else { return };
        m.assert_invariants(clock);
        self.process_member_output(i);
    }

    /// Does nothing unless recording is on. The event includes a fingerprint of the member's
    /// effects. Computing it drains them from the member, so they are kept in `pending_effects` for
    /// execution.
    pub(crate) fn record_replay_event(
        &mut self,
        i: usize,
        now: ClockReadings,
        kind: Option<RecordedEventKind>,
    ) {
        let (Some(events), Some(kind)) = (&mut self.recorded_events, kind) else { return };
        let n = &mut self.nodes[i];
        let new_effects =
            n.member.as_mut().map(|m| std::iter::from_fn(|| m.poll_effect()).collect());
        let new_effects: Vec<Effect> = new_effects.unwrap_or_default();
        let effects = fingerprint_effects(&new_effects);
        n.pending_effects.extend(new_effects);
        events.push(RecordedEvent {
            at_ns: self.now,
            member: n.name.clone(),
            now,
            kind,
            effects_fingerprint: effects,
        });
    }

    fn deliver(&mut self, from: usize, to: usize, envelope: Envelope) {
        let from = self.nodes[from].name.clone();
        if let Message::Hello(h) = &envelope.message {
            sim_log!(
                self,
                "{:<6} hello from {from} {:?} {} written {}",
                self.nodes[to].name,
                h.reply,
                h.store_open_count,
                envelope.age.record_count
            );
        }
        self.step_member(to, Input::Received { from, envelope });
    }

    pub(crate) fn deliver_queued(
        &mut self,
        from: usize,
        to: usize,
        link_generation: u64,
        envelope: Envelope,
    ) {
        if link_generation == self.link_generation || self.rng.chance_percent(50) {
            self.deliver(from, to, envelope);
        }
    }

    pub(crate) fn process_member_output(&mut self, i: usize) {
        while let Some(effect) = self.next_effect(i) {
            self.execute_effect(i, effect);
        }
        self.report_readiness(i);
        let clock = self.local_time(i);
        let n = &mut self.nodes[i];
        if let Some(m) = n.member.as_ref().filter(|m| m.is_store_verified()) {
            n.disk.is_from_other_machine = false;
            n.disk.boot_marker_record_count = Some(m.durable_record_count());
        }
        if let Some(m) = &self.nodes[i].member {
            let wake = m.poll_deadline(clock);
            let v = wake.on_voter_clock.map(VoterTime::as_nanos);
            let h = wake.on_holder_clock.map(HolderTime::as_nanos);
            if let Some(at) = v.into_iter().chain(h).min() {
                // Real timers fire late, never early.
                let late = self.rng.below(self.max_timer_delay_ns) + 1;
                let at = self.nodes[i].clock.sim_time_at(at) + late;
                self.nodes[i].current_timer_id += 1;
                let timer_id = self.nodes[i].current_timer_id;
                self.schedule_event(at, SimEvent::TimerFired { node: i, timer_id });
            }
        }
        self.assert_mutual_exclusion();
        self.assert_availability(None);
    }

    fn next_effect(&mut self, i: usize) -> Option<Effect> {
        let n = &mut self.nodes[i];
        let waiting = n.pending_effects.pop_front();
        waiting.or_else(|| n.member.as_mut().and_then(Member::poll_effect))
    }

    fn report_readiness(&mut self, i: usize) {
        let n = &mut self.nodes[i];
        let session = n.member.as_ref().and_then(Member::holder).and_then(Holder::session);
        if session.is_some() && session != n.readiness_sent_for && !n.withholds_readiness_report {
            n.readiness_sent_for = session;
            let not_ready = (!n.is_ready_for_takeover).then(|| "the test says so".to_owned());
            let report = Readiness {
                session: session.unwrap_or_default(),
                not_ready_reason: not_ready,
                tickets: vec![],
            };
            self.step_member(i, Input::Readiness(report));
        }
    }

    fn execute_effect(&mut self, i: usize, effect: Effect) {
        let incarnation = self.nodes[i].incarnation;
        match effect {
            Effect::Persist { id, records } => self.start_disk_write(i, id, records, false),
            Effect::Checkpoint { id, records } => self.start_disk_write(i, id, records, true),
            Effect::Send { to, lane, envelope, after_persist: after } => {
                let to = self.node_index(to.as_str());
                match after {
                    Some(a) if a > self.nodes[i].disk.last_acked_write => {
                        let send =
                            DeferredSend { required_write: a, recipient: to, lane, envelope };
                        self.nodes[i].deferred_sends.push(send);
                    }
                    _ => self.send_message(i, to, lane, &envelope),
                }
            }
            Effect::HolderCommand(command) => {
                let n = &self.nodes[i];
                if let Some(registry) = n.member.as_ref().and_then(Member::registry) {
                    assert_run_matches_grant(n.name.as_str(), &command, registry);
                }
                self.assert_availability(Some(&command));
                self.execute_holder_command(i, incarnation, &command);
            }
            Effect::CommandFinished { request, outcome } => {
                sim_log!(self, "{:<6} outcome {} {outcome:?}", self.nodes[i].name, request.0);
                self.history_checker.record_outcome(self.now, request, &outcome);
                self.nodes[i].command_outcomes.insert(request, outcome);
            }
            Effect::Alarm(a) => {
                sim_log!(self, "{:<6} alarm   {a}", self.nodes[i].name);
                let is_false_alarm = match &a {
                    Alarm::ForgedEntry { index, .. } => {
                        self.forged_entries.iter().all(|(at, _)| at != index)
                    }
                    other => matches!(other, Alarm::WrongSigningKey | Alarm::SnapshotDropsKeys),
                };
                assert!(
                    !is_false_alarm || self.has_malicious_leader,
                    "forgery alarm without a malicious leader: {a}"
                );
                self.nodes[i].alarms.push(a);
            }
            Effect::EntryApplied { index, mut events, .. } => {
                sim_log!(self, "{:<6} applies {index}: {events:?}", self.nodes[i].name);
                if self.forged_entries.iter().any(|(at, _)| *at == index) {
                    events.retain(|e| {
                        !matches!(e, RegistryEvent::Skipped { .. } | RegistryEvent::Forged { .. })
                    });
                }
                // Compare the members' entries only under an honest leader, because a malicious one
                // may send each member a different log (docs/explanation/trust.md).
                if !self.has_malicious_leader {
                    self.history_checker.record_applied_entry(
                        self.nodes[i].name.as_str(),
                        index,
                        &events,
                    );
                }
                self.assert_terms_consistent(i);
            }
            Effect::LeaderChanged(l) => {
                sim_log!(
                    self,
                    "{:<6} follows {}",
                    self.nodes[i].name,
                    l.as_ref().map_or("nobody", MemberName::as_str)
                );
            }
            Effect::PowerOffSite { site, sessions } => self.start_fencing(i, &site, sessions),
            Effect::RegistryReplaced => self.assert_terms_consistent(i),
            Effect::Reconfigured => {}
        }
    }

    fn start_disk_write(
        &mut self,
        i: usize,
        id: PersistId,
        records: Vec<MemberRecord>,
        is_checkpoint: bool,
    ) {
        let now = self.now;
        let latency_ns = NANOS_PER_MS / 5 + self.rng.below(self.nodes[i].disk.max_latency_ns);
        let n = &mut self.nodes[i];
        let fails = n.disk.health == DiskHealth::Failing;
        if fails && !is_active(Bug::WriteErrorIgnored) {
            return self.crash_member(i); // a failed write terminates the member (R6)
        }
        n.disk.queue_write(id, if fails { Vec::new() } else { records }, is_checkpoint && !fails);
        let completes_at = n.disk.busy_until.max(now) + latency_ns;
        n.disk.busy_until = completes_at;
        let incarnation = n.incarnation;
        self.schedule_event(completes_at, SimEvent::Persisted { node: i, incarnation, id });
    }

    fn send_message(&mut self, from: usize, to: usize, lane: Lane, envelope: &Envelope) {
        let forged = self.substitute_forgeries(envelope);
        let envelope = forged.as_ref().unwrap_or(envelope);
        if let Message::Admitted { snapshot, .. } = &envelope.message {
            let fits = snapshot.state.len() <= tierce_ticket::limits::SNAPSHOT_PART_BYTES;
            assert!(fits, "a large snapshot must be sent in parts");
        }
        if envelope.from.0 == 0 && matches!(envelope.message, Message::Hello(_)) {
            let durable =
                self.nodes[from].disk.durable_records().contains(&MemberRecord::SigningKey);
            assert!(durable, "R21: a new member announces a key that a crash would lose");
        }
        self.sent_fence_votes
            .record_vote_or_verify_promise(self.nodes[from].disk.store_id, &envelope.message);
        let is_datagram = lane == Lane::Datagram;
        let arrivals = self.network.sample_delays(&mut self.rng, from, to, is_datagram);
        for after in arrivals {
            let bytes = tierce_wire::encode_envelope(0, envelope).expect("the envelope encodes");
            let event =
                SimEvent::Deliver { from, to, link_generation: self.link_generation, bytes };
            self.schedule_event(self.now + after, event);
        }
    }

    /// If no event is due by `until`, advances the time to `until` and returns `false`.
    pub fn run_next_event(&mut self, until: u64) -> bool {
        if self.event_queue.peek().is_none_or(|d| d.due_ns > until) {
            self.now = until;
            return false;
        }
        let Some(due) = self.event_queue.pop() else { return false };
        self.now = due.due_ns;
        match due.event {
            SimEvent::Deliver { from, to, link_generation, bytes } => {
                self.deliver_or_queue_message(from, to, link_generation, &bytes);
            }
            SimEvent::Persisted { node, incarnation, id } => {
                self.handle_write_completed(node, incarnation, id);
            }
            SimEvent::TimerFired { node, timer_id } => {
                if self.nodes[node].current_timer_id == timer_id && self.nodes[node].is_responsive()
                {
                    self.step_member(node, Input::Tick);
                }
            }
            SimEvent::ReportLiveness { node, incarnation } => {
                let n = &self.nodes[node];
                if n.incarnation == incarnation && n.is_responsive() && n.role == Role::Site {
                    if !self.nodes[node].is_runner_hung {
                        self.step_member(node, Input::Healthy);
                    }
                    let next_at = self.now + self.timing.renew_interval.as_nanos() as u64;
                    self.schedule_event(next_at, SimEvent::ReportLiveness { node, incarnation });
                }
            }
            SimEvent::StopDone { node, incarnation, ticket, term } => {
                let n = &mut self.nodes[node];
                if n.incarnation == incarnation && n.is_responsive() && !n.is_runner_hung {
                    if n.running_services.get(&ticket).is_some_and(|r| r.term == term) {
                        n.running_services.remove(&ticket);
                    }
                    let t = n.member.as_ref().and_then(|m| m.registry()?.ticket(ticket));
                    let release = t.map(|t| t.release_condition(&n.name, term, false));
                    if matches!(release, Some(ReleaseCondition::AfterSuccessor(_))) {
                        self.schedule_event(
                            self.now + 5 * NANOS_PER_MS,
                            SimEvent::StopDone { node, incarnation, ticket, term },
                        );
                    } else {
                        self.step_member(node, Input::Stopped { ticket, term });
                    }
                } else if n.incarnation == incarnation && n.member.is_some() {
                    let next_at = self.now + 5 * NANOS_PER_MS;
                    self.schedule_event(
                        next_at,
                        SimEvent::StopDone { node, incarnation, ticket, term },
                    );
                }
            }
            SimEvent::GuardCheck { node } => self.enforce_guard_deadlines(node),
            SimEvent::FencingDone { requester, incarnation, site, sessions } => {
                self.complete_fencing(requester, incarnation, site, sessions);
            }
            SimEvent::PowerRestored { node, incarnation } => {
                self.boot_after_fencing(node, incarnation);
            }
        }
        true
    }

    fn deliver_or_queue_message(
        &mut self,
        from: usize,
        to: usize,
        link_generation: u64,
        bytes: &[u8],
    ) {
        if self.network.blocked_links.contains(&(from, to)) || self.nodes[to].member.is_none() {
            return;
        }
        let envelope = tierce_wire::decode_envelope(bytes).expect("the frame decodes").envelope;
        if self.nodes[to].is_responsive() {
            self.deliver(from, to, envelope);
        } else {
            let queued = QueuedMessage { sender: from, link_generation, envelope };
            self.nodes[to].message_backlog.push(queued);
        }
    }

    fn handle_write_completed(&mut self, node: usize, incarnation: u64, id: PersistId) {
        if self.nodes[node].incarnation != incarnation {
            return;
        }
        if !self.nodes[node].is_responsive() {
            // A frozen or paused process learns of the completed write only when it resumes.
            let next_at = self.now + 5 * NANOS_PER_MS;
            return self.schedule_event(next_at, SimEvent::Persisted { node, incarnation, id });
        }
        let n = &mut self.nodes[node];
        if id <= n.disk.last_acked_write {
            return; // the completion of a later write has already covered this one
        }
        n.disk.complete_writes_through(id);
        let deferred = std::mem::take(&mut n.deferred_sends);
        let (ready, waiting): (Vec<_>, Vec<_>) =
            deferred.into_iter().partition(|send| send.required_write <= id);
        n.deferred_sends = waiting;
        for send in ready {
            self.send_message(node, send.recipient, send.lane, &send.envelope);
        }
        self.step_member(node, Input::Persisted(id));
    }

    /// Removes and returns the matching messages in flight on the directed link (from, to). The
    /// caller can drop them or deliver them late.
    pub fn intercept_messages(
        &mut self,
        link: (usize, usize),
        predicate: impl Fn(&Message) -> bool,
    ) -> Vec<Envelope> {
        let mut taken = Vec::new();
        self.event_queue.retain(|due| match &due.event {
            SimEvent::Deliver { from, to, bytes, .. } if (*from, *to) == link => {
                let decoded = tierce_wire::decode_envelope(bytes).expect("the frame decodes");
                let stays = !predicate(&decoded.envelope.message);
                if !stays {
                    taken.push(decoded.envelope);
                }
                stays
            }
            _ => true,
        });
        taken
    }

    pub fn run_for_ms(&mut self, ms: u64) {
        self.run_for(Duration::from_millis(ms));
    }

    pub fn run_for(&mut self, duration: Duration) {
        let until = self.now + duration.as_nanos() as u64;
        while self.run_next_event(until) {}
    }

    /// Returns `false` if `condition` does not hold within `timeout_ms` of virtual time.
    pub fn run_until(
        &mut self,
        timeout_ms: u64,
        mut condition: impl FnMut(&World) -> bool,
    ) -> bool {
        let until = self.now + timeout_ms * NANOS_PER_MS;
        loop {
            if condition(self) {
                return true;
            }
            if !self.run_next_event(until) {
                return condition(self);
            }
        }
    }

    pub(crate) fn allocate_request_id(&mut self) -> RequestId {
        self.next_request_id += 1;
        RequestId(self.next_request_id - 1)
    }
}
