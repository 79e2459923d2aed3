//! Token handling.
//!
//! On each visit, a node retransmits the frames that others lack, and numbers and sends its queued
//! messages. It records its progress and its missing frames in the token, and forwards the token
//! before it delivers anything. After two idle rotations, the representative holds the token
//! briefly. A node that wants to send requests it with a wake packet.
//!
//! For each member, the token records the number up to which that member has received all frames.
//! Every member has the frames up to the lowest of these numbers, so safe messages up to there can
//! be delivered.
//!
//! The same token forms a ring, in stages:
//! 1. Every node enters.
//! 2. Every node sends its state, and then the frames of old rings that others lack.
//! 3. Every node confirms that it has everything.
//! 4. A node that then sees the ring open installs it (`install`).
//!
//! If the token is lost at any stage, the node returns to `gather`, with the old ring unchanged.

use core::time::Duration;

use super::Ring;
use super::state::{HeldToken, RingState, UnackedToken};
use crate::ids::{NodeId, Time};
use crate::io::{Effect, Phase, QuorumReason, Recipients};
use crate::limits::MAX_PACKET_BYTES;
use crate::wire::body::{MemberState, MessageBody};
use crate::wire::{
    DATA_HEADER_BYTES, DataPacket, FormationStage, Frame, MAX_FRAME_HEADER_BYTES, Packet, Token,
};

/// Bounds the work of one step in a singleton ring, whose member passes the token to itself.
const MAX_TOKEN_VISITS_PER_STEP: usize = 64;

impl Ring {
    pub(super) fn forming_or_current_ring_mut(&mut self) -> &mut RingState {
        self.forming_ring.as_mut().unwrap_or(&mut self.current_ring)
    }

    pub(super) fn handle_token(&mut self, now: Time, token: Token) {
        let is_in_ring = matches!(self.phase, Phase::Operational | Phase::Forming);
        let state = self.forming_or_current_ring_mut();
        if is_in_ring && token.ring == state.id {
            let same_members = token.member_progress.iter().map(|m| &m.node).eq(&state.members);
            if token.hop_count > state.token_hop_count && same_members {
                self.validate_and_accept_token(now, token);
            } else if token.hop_count + 1 == state.token_hop_count
                && !state.has_resent_token_early
                && let Some(unacked) = &mut state.unacked_token
            {
                // The predecessor has resent the token, so it has seen no progress since. The copy
                // that this node forwarded may have been lost, so resend it now.
                unacked.resend_at = now;
                state.has_resent_token_early = true;
                self.resend_token_or_declare_it_lost(now);
            }
            return;
        }
        let can_enter = matches!(self.phase, Phase::Gathering | Phase::Forming);
        let members = token.members();
        let matches_clique =
            members == self.connectivity.clique && members.contains(&self.local_id());
        if !can_enter
            || !matches_clique
            || token.stage != FormationStage::Entering
            || token.ring.seq <= self.highest_ring_seq
        {
            return;
        }
        if token.ring.seq > self.reserved_ring_seq {
            // The ring's number is not reserved on disk yet, so drop the token. It will be
            // retransmitted, and by then the reservation should be durable.
            return self.reserve_ring_seqs();
        }
        if self.phase == Phase::Forming {
            self.start_gathering(now, "a member started another ring");
        }
        self.enter_forming_phase(now, token.ring, &members);
        self.validate_and_accept_token(now, token);
    }

    pub(super) fn validate_and_accept_token(&mut self, now: Time, token: Token) {
        let (local_id, token_timeout) = (self.local_id(), self.settings.timing.token_timeout);
        let state = self.forming_or_current_ring_mut();
        if state.is_token_inconsistent(&token, local_id) {
            return self.start_gathering(now, "the token is inconsistent with the local state");
        }
        if state.track_missing_frame_age(now) > token_timeout {
            return self.start_gathering(now, "no member retransmitted a missing frame");
        }
        let was_held = usize::from(state.idle_token_visits) >= state.members.len()
            && state.id.representative != local_id;
        if let Some(forwarded_at) = state.token_forwarded_at.filter(|_| !was_held) {
            state.token_rotation_time = now.duration_since(forwarded_at);
        }
        state.token_hop_count = token.hop_count;
        state.unacked_token = None;
        state.held_token = None;
        self.run_token_visit(now, token);
    }

    fn run_token_visit(&mut self, now: Time, mut token: Token) {
        self.counters.token_visits += 1;
        self.record_token_visit(now);
        token.shortest_timeout = token.shortest_timeout.min(self.settings.timing.token_timeout);
        self.forming_or_current_ring_mut().shortest_token_timeout = Some(token.shortest_timeout);
        self.renew_lease_and_bind_vote(now);
        if self.phase == Phase::Operational && self.quorum.quorate {
            // The open token has gone round, so each member has installed this ring, and no longer
            // counts any of the others as off.
            self.is_newcomer = false;
            self.current_ring.member_states.values_mut().for_each(|s| s.is_newcomer = false);
        }
        let before = token.clone();
        let backlogged = token
            .member_progress
            .iter()
            .filter(|m| m.has_backlog && m.node != self.settings.local_id)
            .count();
        let mut budget = self.settings.send_window_bytes / (1 + backlogged);
        let state = self.forming_or_current_ring_mut();
        state.sync_arbitrator_vote_with_token(now, &mut token);
        let mut frames = state.serve_retransmit_requests(&mut token, &mut budget);
        self.counters.frames_resent += frames.len() as u64;
        while token.stage != FormationStage::Open {
            let done = self.run_forming_stage(&mut token, &mut frames, &mut budget);
            self.write_progress_into_token(now, &mut token, done);
            if !token.member_progress.iter().all(|m| m.is_stage_done)
                || self.should_wait_for_bound_votes(&token)
            {
                break;
            }
            token.stage = match token.stage {
                FormationStage::Entering => FormationStage::Exchange,
                FormationStage::Exchange => FormationStage::Closing,
                FormationStage::Closing | FormationStage::Open => FormationStage::Open,
            };
            token.member_progress.iter_mut().for_each(|m| m.is_stage_done = false);
        }
        if token.stage == FormationStage::Open {
            if self.forming_ring.as_ref().is_some_and(|forming| !forming.is_recovery_complete()) {
                return self
                    .start_gathering(now, "the ring was opened before recovery was complete");
            }
            if self.phase == Phase::Forming {
                self.install_ring(now, &token.member_progress);
            }
            let (local_id, max_fragment) = (self.local_id(), self.max_fragment_bytes());
            let limits = (max_fragment, &mut budget);
            let new = self.current_ring.take_and_number_frames(
                &mut self.outbox,
                local_id,
                &mut token,
                limits,
            );
            self.counters.messages_sent += new.iter().filter(|f| f.is_last_fragment).count() as u64;
            frames.extend(new);
            self.write_progress_into_token(now, &mut token, false);
        }
        let state = self.forming_or_current_ring_mut();
        state.request_retransmits(&mut token);
        let stable_seq = token.member_progress.iter().map(|m| m.received_up_to).min().unwrap_or(0);
        state.frame_buffer.mark_stable_up_to(stable_seq);
        state.frame_seq_at_last_token_visit = token.last_frame_seq;
        let has_changed = before.last_frame_seq != token.last_frame_seq
            || before.stage != token.stage
            || before.member_progress != token.member_progress
            || !(before.retransmit_requests.is_empty() && token.retransmit_requests.is_empty());
        token.idle_visits = if has_changed { 0 } else { token.idle_visits.saturating_add(1) };
        state.idle_token_visits = token.idle_visits;
        if token.stage == FormationStage::Exchange
            && usize::from(token.idle_visits) > 2 * token.member_progress.len()
        {
            return self.start_gathering(now, "a member's state is missing after the exchange");
        }
        self.broadcast_frames(&frames);
        self.forward_or_hold_token(now, token);
        if self.phase == Phase::Operational {
            self.deliver_ready_frames();
            self.reevaluate_quorum(now);
            if self.should_form_new_ring(now) {
                self.start_gathering(now, "connectivity between the nodes changed");
            }
        }
    }

    /// Returns whether this node has finished the token's current stage.
    fn run_forming_stage(
        &mut self,
        token: &mut Token,
        frames: &mut Vec<Frame>,
        budget: &mut usize,
    ) -> bool {
        match token.stage {
            FormationStage::Entering => true,
            FormationStage::Exchange => {
                if self.forming_ring.as_ref().is_some_and(|n| !n.has_sent_member_state) {
                    let state = MessageBody::MemberState(self.local_member_state());
                    self.recovery_outbox.push(state.encode(), false);
                }
                self.take_and_number_recovery_frames(token, frames, budget);
                let Some(forming) = &mut self.forming_ring else { return false };
                forming.has_sent_member_state = true;
                if forming.member_states.len() == forming.members.len()
                    && !forming.has_queued_old_frames
                {
                    forming.has_queued_old_frames = true;
                    self.queue_old_ring_frames();
                    self.take_and_number_recovery_frames(token, frames, budget);
                }
                self.forming_ring.as_ref().is_some_and(|n| n.has_queued_old_frames)
                    && self.recovery_outbox.is_empty()
            }
            FormationStage::Closing | FormationStage::Open => {
                let Some(forming) = &mut self.forming_ring else { return false };
                forming.last_recovery_frame_seq = Some(token.last_frame_seq);
                let has_all_frames = forming.frame_buffer.received_up_to() == token.last_frame_seq;
                self.process_recovery_frames();
                if let Some(forming) = self.forming_ring.as_ref().filter(|_| has_all_frames) {
                    // From now on other members may install the ring, and deliver messages on the
                    // assumption that this node will deliver them too.
                    self.obligation_set.extend(forming.obligation_set(self.current_ring.id));
                }
                has_all_frames
            }
        }
    }

    fn take_and_number_recovery_frames(
        &mut self,
        token: &mut Token,
        frames: &mut Vec<Frame>,
        budget: &mut usize,
    ) {
        let (local_id, max_fragment) = (self.local_id(), self.max_fragment_bytes());
        if let Some(forming) = &mut self.forming_ring {
            frames.extend(forming.take_and_number_frames(
                &mut self.recovery_outbox,
                local_id,
                token,
                (max_fragment, budget),
            ));
        }
        self.process_recovery_frames();
    }

    fn local_member_state(&self) -> MemberState {
        MemberState {
            previous_ring: self.current_ring.id,
            received_up_to: self.current_ring.frame_buffer.received_up_to(),
            stable_up_to: self.current_ring.frame_buffer.stable_up_to(),
            obligation_set: self.obligation_set.clone(),
            votes: self.settings.votes_of(self.local_id()),
            expected_votes: self.expected_votes(),
            is_newcomer: self.is_newcomer,
            app_state: self.app_state.clone(),
            group_memberships: self.process_groups.local_memberships(),
        }
    }

    /// Queues the frames of the old ring that some member may lack. The member with the longest
    /// gapless run of frames sends that run. Any later frame may be sent by each member that has
    /// it.
    fn queue_old_ring_frames(&mut self) {
        let Some(forming) = &self.forming_ring else { return };
        let old = self.current_ring.id;
        let transitional = forming.members_from_ring(old);
        let received_up_to =
            |n: &NodeId| forming.member_states.get(n).map_or(0, |s| s.received_up_to);
        let min_received = transitional.iter().map(received_up_to).min().unwrap_or(0);
        let max_received = transitional.iter().map(received_up_to).max().unwrap_or(0);
        let retransmitter =
            transitional.iter().find(|n| received_up_to(n) == max_received).copied();
        for seq in self.current_ring.frame_buffer.lowest_seq().max(min_received + 1)
            ..=self.current_ring.frame_buffer.highest_seq()
        {
            if (seq > max_received || retransmitter == Some(self.local_id()))
                && !forming.recovered_frame_seqs.contains(&seq)
                && let Some(frame) = self.current_ring.frame_buffer.get(seq)
            {
                self.recovery_outbox.push_old_ring_frame(old, frame);
            }
        }
    }

    /// Collects the members' states, and moves recovered frames into the old ring's buffer.
    pub(super) fn process_recovery_frames(&mut self) {
        let Some(forming) = &mut self.forming_ring else { return };
        while forming
            .last_recovery_frame_seq
            .is_none_or(|close| forming.frame_buffer.processed_up_to < close)
        {
            let Some(frame) =
                forming.frame_buffer.get(forming.frame_buffer.processed_up_to + 1).cloned()
            else {
                break;
            };
            forming.frame_buffer.processed_up_to += 1;
            if let Some(old) = frame.old_ring_origin {
                if old.ring == self.current_ring.id {
                    let (seq, sender) = (old.seq, old.sender);
                    forming.recovered_frame_seqs.insert(seq);
                    self.current_ring.frame_buffer.insert(Frame {
                        seq,
                        sender,
                        old_ring_origin: None,
                        ..frame
                    });
                }
            } else if let Some(bytes) = forming.reassembler.push(&frame)
                && let Ok(MessageBody::MemberState(state)) = MessageBody::decode(bytes)
            {
                forming.member_states.insert(frame.sender, state);
            }
        }
    }

    fn write_progress_into_token(&mut self, now: Time, token: &mut Token, done: bool) {
        let local_id = self.local_id();
        let forming = self.forming_ring.is_some();
        let outbox = if forming { &self.recovery_outbox } else { &self.outbox };
        let backlogged = !outbox.is_empty();
        let state = self.forming_ring.as_mut().unwrap_or(&mut self.current_ring);
        let is_vote_free = self.quorum_lease.may_vote_count_in_ring(
            now,
            &state.members,
            &self.connectivity.node_reports,
        );
        if let Some(progress) = token.member_progress.iter_mut().find(|m| m.node == local_id) {
            progress.received_up_to = state.frame_buffer.received_up_to().min(token.last_frame_seq);
            progress.is_stage_done |= done;
            progress.has_backlog = backlogged;
            progress.is_vote_free = is_vote_free;
        }
        state.member_progress.clone_from(&token.member_progress);
    }

    fn max_fragment_bytes(&self) -> usize {
        self.settings.max_datagram_bytes - DATA_HEADER_BYTES - MAX_FRAME_HEADER_BYTES
    }

    /// Packs as many frames into each datagram as fit.
    fn broadcast_frames(&mut self, frames: &[Frame]) {
        let max_bytes = self.settings.max_datagram_bytes;
        let state = self.forming_ring.as_ref().unwrap_or(&self.current_ring);
        if state.other_members.is_empty() {
            return;
        }
        let mut rest = frames;
        while !rest.is_empty() {
            let mut bytes = DATA_HEADER_BYTES;
            let fits = |f: &&Frame| {
                bytes += MAX_FRAME_HEADER_BYTES + f.fragment.len();
                bytes <= max_bytes
            };
            let n = rest.iter().take_while(fits).count().max(1);
            let (batch, later) = rest.split_at(n);
            rest = later;
            let data = DataPacket {
                ring: state.id,
                token_hop_count: state.token_hop_count,
                frames: batch.to_vec(),
            };
            let bytes = Packet::Data(data).encode();
            assert!(bytes.len() <= MAX_PACKET_BYTES, "a frame fits a packet");
            self.pending_effects.push_back(Effect::Send {
                to: Recipients::Many(state.other_members.clone()),
                bytes,
            });
        }
    }

    /// Only the representative holds the token, and only while the ring is idle or a singleton.
    fn forward_or_hold_token(&mut self, now: Time, mut token: Token) {
        let (local_id, timing) = (self.local_id(), self.ring_timing());
        let has_bound_votes = self.quorum.reason == QuorumReason::VotesBound;
        let forming = self.forming_ring.is_some();
        let state = self.forming_or_current_ring_mut();
        let member_count = state.members.len();
        let idle_visits = usize::from(token.idle_visits);
        let hold_time = match token.stage {
            // Only a token visit can show that the bindings have ended.
            FormationStage::Open if has_bound_votes && idle_visits >= 2 * member_count => {
                timing.connectivity_settle_time() / 4
            }
            FormationStage::Open if idle_visits >= 2 * member_count => timing.token_hold_time(),
            // An idle ring in this stage is just waiting for the quorum leases of absent nodes to
            // expire, so slow the token down.
            FormationStage::Closing if idle_visits >= member_count => {
                timing.connectivity_settle_time() / 4
            }
            _ => Duration::ZERO,
        };
        let successor = state.successor(local_id);
        let should_hold =
            state.id.representative == local_id && !hold_time.is_zero() && !state.is_token_wanted;
        state.is_token_wanted = false;
        if successor == local_id || should_hold {
            if successor == local_id {
                state.token_forwarded_at = Some(now);
            }
            state.token_loss_deadline = None;
            state.held_token = Some(HeldToken { token, release_at: now + hold_time });
            return;
        }
        token.hop_count += 1;
        state.token_hop_count = token.hop_count;
        state.token_forwarded_at = Some(now);
        let timeout = if forming { timing.token_timeout / 2 } else { timing.token_loss_timeout() };
        state.token_loss_deadline = Some(now + timeout);
        // In an idle ring, the token may be slow to return because the representative holds it. So
        // the other members wait longer before they resend it.
        let may_be_held = idle_visits >= member_count && state.id.representative != local_id;
        let max_delay = timing.token_hold_time() * 2;
        let resend_delay = if may_be_held {
            max_delay
        } else {
            timing.token_resend_interval().max(state.token_rotation_time * 2).min(max_delay)
        };
        state.has_resent_token_early = false;
        let bytes = Packet::Token(token).encode();
        state.unacked_token =
            Some(UnackedToken { packet: bytes.clone(), successor, resend_at: now + resend_delay });
        self.pending_effects.push_back(Effect::Send { to: Recipients::One(successor), bytes });
    }

    pub(super) fn handle_data_packet(&mut self, data: DataPacket) {
        let is_in_ring = matches!(self.phase, Phase::Operational | Phase::Forming);
        let state = self.forming_or_current_ring_mut();
        if is_in_ring && data.ring == state.id {
            if data.token_hop_count >= state.token_hop_count {
                state.unacked_token = None;
            }
            for frame in data.frames {
                if state.members.contains(&frame.sender) {
                    state.frame_buffer.insert(frame);
                }
            }
            if self.phase == Phase::Forming {
                self.process_recovery_frames();
            } else {
                self.deliver_ready_frames();
            }
        } else if self.phase == Phase::Gathering && data.ring == self.current_ring.id {
            // Keep late frames of the broken ring. That is safe because this node has not yet told
            // the next ring which frames it has.
            let members = &self.current_ring.members;
            let known = data.frames.into_iter().filter(|f| members.contains(&f.sender));
            known.for_each(|f| self.current_ring.frame_buffer.insert(f));
        }
    }

    /// Releases the token if it is held here. Otherwise wakes the representative of an idle ring.
    pub(super) fn request_token(&mut self, now: Time) {
        if self.phase != Phase::Operational {
            return;
        }
        let state = &mut self.current_ring;
        if let Some(held) = &mut state.held_token {
            held.release_at = now;
        } else if usize::from(state.idle_token_visits) >= state.members.len()
            && !state.is_token_wanted
        {
            state.is_token_wanted = true;
            let (id, to) = (state.id, state.id.representative);
            if to != self.settings.local_id {
                let bytes = Packet::Wake(id).encode();
                self.pending_effects.push_back(Effect::Send { to: Recipients::One(to), bytes });
            }
        }
    }

    pub(super) fn handle_token_request(&mut self, now: Time, ring: crate::ids::RingId) {
        if self.phase == Phase::Operational && ring == self.current_ring.id {
            self.current_ring.is_token_wanted = true;
            if let Some(held) = &mut self.current_ring.held_token {
                held.release_at = now;
            }
        }
    }

    pub(super) fn release_held_token_if_due(&mut self, now: Time) {
        for _ in 0..MAX_TOKEN_VISITS_PER_STEP {
            let state = self.forming_or_current_ring_mut();
            let Some(held) = state.held_token.take_if(|held| held.release_at <= now) else {
                return;
            };
            state.is_token_wanted = true;
            self.run_token_visit(now, held.token);
        }
    }

    /// Retransmits an unacknowledged token, and starts gathering once the token counts as lost.
    pub(super) fn resend_token_or_declare_it_lost(&mut self, now: Time) {
        if !matches!(self.phase, Phase::Operational | Phase::Forming) {
            return;
        }
        let resend = self.settings.timing.token_resend_interval();
        let state = self.forming_or_current_ring_mut();
        if state.token_loss_deadline.is_some_and(|at| at <= now) {
            self.counters.tokens_lost += 1;
            return self.start_gathering(now, "the token was lost");
        }
        let retransmission =
            state.unacked_token.as_mut().filter(|sent| sent.resend_at <= now).map(|sent| {
                sent.resend_at = now + resend;
                (sent.packet.clone(), sent.successor)
            });
        if let Some((bytes, to)) = retransmission {
            self.counters.tokens_resent += 1;
            self.pending_effects.push_back(Effect::Send { to: Recipients::One(to), bytes });
        }
    }
}
