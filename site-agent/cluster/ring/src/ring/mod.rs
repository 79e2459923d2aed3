//! One node of the ring: its state, its inputs and its effects.
//!
//! A node without a ring looks for one (`gather`). In a ring, it forwards the token (`token`).
//! Messages and quorum carry over from one ring to the next (`install`). `state` has the state of
//! one ring.
//!
//! Invariants, which `tests/simulator.rs` checks after every event:
//! - **ONE ORDER** All nodes deliver a ring's messages in the same order, once, and only in that
//!   ring or in the transition after it.
//! - **TOGETHER** Nodes that go from one ring to the next together deliver the same messages.
//! - **SAFE** A safe message is delivered by every live member, or by none.
//! - **ONE QUORUM** No node treats its ring as quorate while another ring without it is quorate
//!   (`quorum_lease`).
//! - **NEW NUMBERS** A ring number is never reused, even after a crash, because it comes from a
//!   range that is reserved on disk.
//!
//! Further reading: Amir, Moser, Melliar-Smith, Agarwal, Ciarfella, "The Totem single-ring ordering
//! and membership protocol", ACM TOCS 13(4), 1995.

mod gather;
mod install;
mod state;
mod token;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::gather::{Connectivity, GatherState};
use self::state::RingState;
use crate::groups::ProcessGroups;
use crate::ids::{NodeId, NodeSet, RingId, Time};
use crate::io::{
    Alarm, Counters, Effect, GroupName, Guarantee, Input, Phase, Quorum, QuorumReason, Status,
    SubmitRefusal, View,
};
use crate::limits::{
    MAX_APP_STATE_BYTES, MAX_PAYLOAD_BYTES, MAX_QUEUED_MESSAGES, MAX_SEND_QUEUE_BYTES, MAX_SEQ,
};
use crate::outbox::Outbox;
use crate::quorum_lease::QuorumLease;
use crate::settings::{Settings, SettingsError, Timing};
use crate::wire::body::MessageBody;
use crate::wire::{FormationStage, MemberProgress, Packet};

/// The protocol state machine of one node. The crate documentation shows how to drive it.
#[derive(Debug)]
pub struct Ring {
    settings: Settings,
    configured_nodes: NodeSet,
    phase: Phase,
    started_at: Time,
    /// Identifies this run of the node. Grows with every restart.
    incarnation: u64,
    report_version_counter: u64,
    /// The highest ring sequence number that this node has used.
    highest_ring_seq: u64,
    /// Ring sequence numbers up to this one are reserved on disk, and may be used.
    reserved_ring_seq: u64,
    /// The number in the last `Effect::Persist`, which may not be durable yet.
    requested_ring_seq_reservation: u64,
    connectivity: Connectivity,
    gather_state: GatherState,
    /// The last installed ring. It is kept while the next one is gathered and formed.
    current_ring: RingState,
    forming_ring: Option<RingState>,
    outbox: Outbox,
    /// This node's state and the old ring's frames, to be sent while a ring is forming.
    recovery_outbox: Outbox,
    /// The senders whose messages in `current_ring` must be delivered even if an earlier frame is
    /// lost for good. See step 3 in the documentation of the `install` module.
    obligation_set: NodeSet,
    process_groups: ProcessGroups,
    app_state: Bytes,
    quorum_lease: QuorumLease,
    lent_lease: Option<LentLease>,
    quorum: Quorum,
    view: Option<View>,
    /// This node has not been in a quorate ring since it started. See the `votes` module.
    is_newcomer: bool,
    leave_deadline: Option<Time>,
    /// Prevents the same alarm from being raised for every new ring.
    last_votes_mismatch_alarm: Option<Alarm>,
    /// The result of `poll_deadline` after the last step. If the next step comes much later, the
    /// process must have been paused.
    next_step_due_at: Option<Time>,
    now: Time,
    counters: Counters,
    pending_effects: VecDeque<Effect>,
}

/// A quorum lease that another process relies on, and that therefore cannot be released early.
#[derive(Clone, Copy, Debug)]
struct LentLease {
    ring_seq: u64,
    expires_at: Time,
}

impl Ring {
    /// `persisted_seq` is the number of the last `Effect::Persist` that became durable in any
    /// earlier run, or zero if there was none.
    ///
    /// # Errors
    ///
    /// Fails if `Settings::validate` rejects `settings`.
    pub fn new(settings: Settings, persisted_seq: u64, now: Time) -> Result<Self, SettingsError> {
        settings.validate()?;
        let (local_id, nodes) = (settings.local_id, settings.node_ids());
        let persisted_seq = persisted_seq.min(MAX_SEQ / 2);
        let incarnation = persisted_seq + 1;
        let alone = NodeSet::from([local_id]);
        // Start in a ring of this node alone. Nodes that come from the same ring assume that they
        // have delivered the same messages, and no peer may assume that of a restarted node.
        let current =
            RingState::new(RingId { seq: incarnation, representative: local_id }, &alone, local_id);
        let quorum = Quorum {
            quorate: false,
            votes: 0,
            expected_votes: 0,
            needed_votes: 0,
            reason: QuorumReason::TooFewVotes,
        };
        let mut ring = Self {
            phase: Phase::Starting,
            started_at: now,
            incarnation,
            report_version_counter: 0,
            highest_ring_seq: incarnation,
            reserved_ring_seq: persisted_seq,
            requested_ring_seq_reservation: persisted_seq,
            connectivity: Connectivity { clique: alone.clone(), ..Connectivity::default() },
            gather_state: GatherState::default(),
            current_ring: current,
            forming_ring: None,
            outbox: Outbox::default(),
            recovery_outbox: Outbox::default(),
            obligation_set: alone,
            process_groups: ProcessGroups::default(),
            app_state: Bytes::new(),
            quorum_lease: QuorumLease::new(&nodes, persisted_seq, now, settings.timing),
            lent_lease: None,
            quorum,
            view: None,
            is_newcomer: true,
            leave_deadline: None,
            last_votes_mismatch_alarm: None,
            next_step_due_at: None,
            now,
            counters: Counters::default(),
            pending_effects: VecDeque::new(),
            configured_nodes: nodes,
            settings,
        };
        ring.reserve_ring_seqs();
        Ok(ring)
    }

    fn local_id(&self) -> NodeId {
        self.settings.local_id
    }

    /// The timeouts of the least patient member of the forming or current ring.
    fn ring_timing(&self) -> Timing {
        let ring = self.forming_ring.as_ref().unwrap_or(&self.current_ring);
        ring.shortest_token_timeout
            .map_or(self.settings.timing, |token_timeout| Timing { token_timeout })
    }

    /// Defaults to the sum of the votes of all configured nodes and the arbitrator.
    fn expected_votes(&self) -> u32 {
        let node_votes = || self.settings.node_votes.iter().map(|n| n.1).sum::<u32>();
        let rules = &self.settings.vote_rules;
        rules.expected_votes.unwrap_or_else(|| node_votes() + rules.arbitrator_votes)
    }

    /// Processes one input. Afterwards the caller must drain `poll_effect`.
    pub fn step(&mut self, now: Time, input: Input) {
        if self.phase == Phase::Left {
            return;
        }
        self.now = now;
        let overdue =
            self.next_step_due_at.take().map_or(Duration::ZERO, |due| now.duration_since(due));
        if overdue > self.settings.timing.token_timeout / 2 {
            self.pending_effects.push_back(Effect::Alarm(Alarm::Paused(overdue)));
        }
        // Check the lease before handling the input, because it may have expired while the process
        // was paused.
        if self.quorum_lease_deadline().is_some_and(|until| until <= now) {
            self.lose_quorum(QuorumReason::NoRing);
        }
        self.expire_hold_downs(now);
        self.handle_input(now, input);
        match self.phase {
            Phase::Starting | Phase::Left => {}
            Phase::Gathering => self.advance_gathering(now),
            Phase::Operational | Phase::Forming => self.release_held_token_if_due(now),
        }
        if self.connectivity.next_join_broadcast_at.is_some_and(|at| at <= now) {
            self.broadcast_join(now);
        }
        self.finish_leaving_if_ready(now);
        self.next_step_due_at = self.poll_deadline();
    }

    fn handle_input(&mut self, now: Time, input: Input) {
        match input {
            Input::Tick => self.resend_token_or_declare_it_lost(now),
            Input::Received { from, bytes } => self.handle_packet(now, from, bytes),
            Input::Reachability { node, is_reachable } => {
                self.handle_reachability(now, node, is_reachable);
            }
            Input::Submit { tag, group, payload, guarantee } => {
                match self.queue_app_message(tag, group, payload, guarantee) {
                    Ok(()) => self.request_token(now),
                    Err(reason) => self.pending_effects.push_back(Effect::Refused { tag, reason }),
                }
            }
            Input::JoinGroup { group, process } => {
                self.submit_group_change(now, group, process, true);
            }
            Input::LeaveGroup { group, process } => {
                self.submit_group_change(now, group, process, false);
            }
            Input::Persisted { seq } => self.confirm_ring_seq_reservation(now, seq),
            Input::ArbitratorVote { ring, expires_at: until } => {
                if ring == self.current_ring.id && self.phase == Phase::Operational {
                    let latest =
                        self.current_ring.arbitrator_vote_deadline.map_or(until, |v| v.max(until));
                    self.current_ring.arbitrator_vote_deadline =
                        Some(latest).filter(|until| *until > now);
                    self.reevaluate_quorum(now);
                    self.request_token(now);
                }
            }
            Input::SetAppState(app_state) => {
                self.app_state = app_state.slice(..app_state.len().min(MAX_APP_STATE_BYTES));
            }
            Input::Reconfigure(settings) => self.reconfigure(now, settings),
            Input::AbsentNodesOff { ring } => {
                if ring == self.current_ring.id {
                    self.current_ring.are_absent_nodes_off = true;
                    if self.phase == Phase::Operational {
                        self.reevaluate_quorum(now);
                        self.request_token(now);
                    }
                }
            }
            Input::Leave => {
                self.leave_deadline =
                    self.leave_deadline.or(Some(now + self.settings.timing.base_interval()));
                self.request_token(now);
            }
        }
    }

    fn handle_packet(&mut self, now: Time, from: NodeId, bytes: Bytes) {
        if self.phase == Phase::Starting
            || !self.configured_nodes.contains(&from)
            || from == self.local_id()
        {
            return;
        }
        self.mark_responsive(now, from);
        match Packet::decode(bytes) {
            Ok(Packet::Join(join)) => self.handle_join(now, from, &join),
            Ok(Packet::Token(token)) => self.handle_token(now, token),
            Ok(Packet::Data(data)) => self.handle_data_packet(data),
            Ok(Packet::Wake(ring)) => self.handle_token_request(now, ring),
            Err(reason) => self.report_malformed_packet(from, reason),
        }
    }

    fn report_malformed_packet(&mut self, from: NodeId, reason: &'static str) {
        self.counters.malformed_packets += 1;
        // Back off exponentially, so that a faulty peer cannot flood the log.
        if self.counters.malformed_packets.is_power_of_two() {
            self.pending_effects.push_back(Effect::Alarm(Alarm::MalformedPacket { from, reason }));
        }
    }

    fn queue_app_message(
        &mut self,
        tag: u64,
        group: Option<GroupName>,
        payload: Bytes,
        guarantee: Guarantee,
    ) -> Result<(), SubmitRefusal> {
        if self.leave_deadline.is_some() {
            return Err(SubmitRefusal::Leaving);
        }
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(SubmitRefusal::PayloadTooLong);
        }
        let bytes = self.outbox.unsent_bytes() + payload.len();
        if self.outbox.len() >= MAX_QUEUED_MESSAGES || bytes > MAX_SEND_QUEUE_BYTES {
            return Err(SubmitRefusal::QueueFull);
        }
        let body = MessageBody::App { tag, group, payload };
        self.outbox.push(body.encode(), guarantee == Guarantee::Safe);
        Ok(())
    }

    fn submit_group_change(&mut self, now: Time, group: GroupName, process: u32, is_join: bool) {
        if self.process_groups.record_local_join_or_leave(&group, process, is_join) {
            self.outbox.push(MessageBody::GroupChange { group, process, is_join }.encode(), false);
            self.request_token(now);
        }
    }

    fn confirm_ring_seq_reservation(&mut self, now: Time, seq: u64) {
        self.reserved_ring_seq =
            self.reserved_ring_seq.max(seq.min(self.requested_ring_seq_reservation));
        if self.phase == Phase::Starting && self.reserved_ring_seq > self.incarnation {
            self.start_gathering(now, "node startup");
        }
    }

    fn reconfigure(&mut self, now: Time, settings: Settings) {
        let invalid = settings.validate().err();
        let id_changed =
            (settings.local_id != self.local_id()).then_some(SettingsError::LocalIdChanged);
        if let Some(e) = invalid.or(id_changed) {
            return self.pending_effects.push_back(Effect::Alarm(Alarm::SettingsRejected(e)));
        }
        self.settings = settings;
        let previous_nodes =
            std::mem::replace(&mut self.configured_nodes, self.settings.node_ids());
        // The proof does not cover a node that is new in the settings.
        self.current_ring.are_absent_nodes_off &= self.configured_nodes == previous_nodes;
        let nodes = &self.configured_nodes;
        self.connectivity.node_reports.retain(|n, _| nodes.contains(n));
        self.connectivity.reachable_peers.retain(|n| nodes.contains(n));
        if self.phase != Phase::Starting {
            let votes = self.settings.votes_of(self.local_id());
            let body = MessageBody::VotesChanged { votes, expected_votes: self.expected_votes() };
            self.outbox.push(body.encode(), false);
            self.request_token(now);
            self.connectivity.join_rebroadcasts_remaining = 3;
            self.recompute_clique(now);
            self.schedule_join_broadcast(now);
        }
    }

    /// Completes a requested leave once all members have this node's messages, or at
    /// `leave_deadline`. Leaves at once if the ring is not operational.
    fn finish_leaving_if_ready(&mut self, now: Time) {
        let Some(until) = self.leave_deadline else { return };
        let is_flushed = self.outbox.is_empty()
            && self.current_ring.frame_buffer.stable_up_to()
                >= self.current_ring.last_sent_frame_seq;
        if self.phase != Phase::Operational || is_flushed || until <= now {
            self.lose_quorum(QuorumReason::Left);
            self.phase = Phase::Left;
            self.forming_ring = None;
            // Announce the departure three times, because packets can be lost. If no announcement
            // arrives, the other nodes have to wait for the token timeout.
            (0..3).for_each(|_| self.broadcast_join(now));
            self.pending_effects.push_back(Effect::Left);
        }
    }

    /// Called on every token visit. Implements the rules BELIEF and BOUND, which the `quorum_lease`
    /// module describes.
    fn renew_lease_and_bind_vote(&mut self, now: Time) {
        let timing = self.ring_timing();
        let quorate = self
            .forming_ring
            .as_ref()
            .map_or(self.quorum.quorate, |forming| forming.would_be_quorate);
        let ring = self.forming_ring.as_mut().unwrap_or(&mut self.current_ring);
        ring.members_confirmed_at = ring.token_forwarded_at;
        self.quorum_lease.bind_vote(now, ring.id.seq, &ring.members, self.settings.timing);
        self.quorum_lease.renew(now, ring.members_confirmed_at.filter(|_| quorate), timing);
    }

    fn quorum_lease_deadline(&self) -> Option<Time> {
        let until = self.quorum_lease.deadline()?;
        Some(if let QuorumReason::Arbitrator(end) = self.quorum.reason {
            until.min(end)
        } else {
            until
        })
    }

    /// Lends the quorum lease to another process, which may rely on it until it ends. This node
    /// then does not release the lease early, because that process might not learn of it in time.
    /// Returns the ring and the end of the lease, or `None` without quorum.
    pub fn lend_quorum_lease(&mut self, now: Time) -> Option<(RingId, Time)> {
        let until = self.quorate_until(now)?;
        self.lent_lease = Some(LentLease { ring_seq: self.current_ring.id.seq, expires_at: until });
        Some((self.current_ring.id, until))
    }

    /// Allows the lease to be released early again. Call this only when no process relies on the
    /// result of `lend_quorum_lease` any more.
    pub fn reclaim_quorum_lease(&mut self) {
        self.lent_lease = None;
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.pending_effects.pop_front()
    }

    /// The latest time for the next `Input::Tick`, or `None` if no timer is pending.
    pub fn poll_deadline(&self) -> Option<Time> {
        if self.phase == Phase::Left {
            return None;
        }
        let ring = self.forming_ring.as_ref().unwrap_or(&self.current_ring);
        let mut deadlines = vec![
            self.quorum_lease_deadline(),
            self.leave_deadline,
            self.connectivity.next_join_broadcast_at,
        ];
        match self.phase {
            Phase::Operational | Phase::Forming => deadlines.extend([
                ring.token_loss_deadline,
                ring.unacked_token.as_ref().map(|sent| sent.resend_at),
                ring.held_token.as_ref().map(|held| held.release_at),
            ]),
            Phase::Gathering => deadlines.push(Some(self.next_gather_tick_at())),
            Phase::Starting | Phase::Left => {}
        }
        deadlines.into_iter().flatten().min()
    }

    /// True if the last view was quorate and the quorum lease has not expired.
    pub fn is_quorate(&self, now: Time) -> bool {
        self.quorate_until(now).is_some()
    }

    /// The end of the quorum lease, or `None` if this node is not quorate at `now`.
    pub fn quorate_until(&self, now: Time) -> Option<Time> {
        self.quorum_lease_deadline().filter(|until| *until > now)
    }

    pub fn queued_message_count(&self) -> usize {
        self.outbox.len()
    }

    /// The last view, with the quorum as it is now.
    pub fn view(&self) -> Option<&View> {
        self.view.as_ref()
    }

    pub fn status(&self, now: Time) -> Status {
        let view = self.view.clone().map(|view| View { absent_nodes: self.absent_nodes(), ..view });
        let current = &self.current_ring;
        let sent = current.frame_buffer.received_up_to();
        let is_open = self.phase == Phase::Operational && current.stage == FormationStage::Open;
        let unacked = |m: &MemberProgress| (m.node, sent.saturating_sub(m.received_up_to));
        Status {
            phase: self.phase,
            view,
            quorate_until: self.quorate_until(now),
            reachable_peers_by_node: self
                .connectivity
                .node_reports
                .iter()
                .map(|(n, r)| (*n, r.reachable_nodes.clone()))
                .collect(),
            unacked_frames: if is_open {
                current.member_progress.iter().map(unacked).collect()
            } else {
                BTreeMap::new()
            },
            queued_messages: self.outbox.len(),
            counters: self.counters,
        }
    }
}
