//! A member's state of one ring: either the current ring, or the one that is forming.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::ids::{NodeId, NodeSet, RingId, Time};
use crate::limits::{MAX_FRAMES_IN_FLIGHT, MAX_RETRANSMIT_REQUESTS};
use crate::outbox::Outbox;
use crate::retransmit::{Reassembler, RetransmitBuffer};
use crate::settings::Timing;
use crate::wire::body::MemberState;
use crate::wire::{FormationStage, Frame, MAX_FRAME_HEADER_BYTES, MemberProgress, Token};

#[derive(Debug)]
pub(super) struct RingState {
    pub(super) id: RingId,
    /// In the order in which the token visits them.
    pub(super) members: Vec<NodeId>,
    pub(super) other_members: Arc<[NodeId]>,
    pub(super) frame_buffer: RetransmitBuffer,
    pub(super) reassembler: Reassembler,
    pub(super) member_states: BTreeMap<NodeId, MemberState>,
    pub(super) stage: FormationStage,
    /// The number of the last frame sent in `FormationStage::Exchange`. `None` before
    /// `FormationStage::Closing`.
    pub(super) last_recovery_frame_seq: Option<u64>,
    pub(super) has_sent_member_state: bool,
    pub(super) has_queued_old_frames: bool,
    pub(super) oldest_gap: Option<FrameGap>,
    /// The sequence numbers, in this node's previous ring, of the frames that some member has
    /// already resent in this ring. This node need not resend them.
    pub(super) recovered_frame_seqs: BTreeSet<u64>,
    /// The hop count of the token that was last accepted or forwarded. Used to detect duplicates.
    pub(super) token_hop_count: u64,
    pub(super) frame_seq_at_last_token_visit: u64,
    pub(super) idle_token_visits: u16,
    pub(super) token_forwarded_at: Option<Time>,
    /// The start of the token's last complete rotation. All members were present at that time.
    pub(super) members_confirmed_at: Option<Time>,
    /// `Token::shortest_timeout` at the last visit.
    pub(super) shortest_token_timeout: Option<Duration>,
    pub(super) last_sent_frame_seq: u64,
    /// Kept for retransmission until a later token or data packet shows that the token arrived.
    pub(super) unacked_token: Option<UnackedToken>,
    /// True if this node has resent the current token before its resend timer expired. It does so
    /// once, when a duplicate from its predecessor suggests that the token was lost.
    pub(super) has_resent_token_early: bool,
    /// How long the token took to go round the ring. Rotations of an idle ring are not measured if
    /// the representative may have held the token.
    pub(super) token_rotation_time: Duration,
    /// The ring is considered broken if the token has not returned by this time.
    pub(super) token_loss_deadline: Option<Time>,
    pub(super) held_token: Option<HeldToken>,
    /// Set when a node has something to send. The representative then forwards the token instead of
    /// holding it.
    pub(super) is_token_wanted: bool,
    /// Copied from the token at its last visit.
    pub(super) member_progress: Vec<MemberProgress>,
    pub(super) arbitrator_vote_deadline: Option<Time>,
    pub(super) are_absent_nodes_off: bool,
    /// True if the members have enough votes for quorum. The quorum lease of the old ring then
    /// continues while this ring forms (see the `quorum_lease` module).
    pub(super) would_be_quorate: bool,
}

/// The frame that follows `after_seq` is missing.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameGap {
    after_seq: u64,
    noticed_at: Time,
}

#[derive(Debug)]
pub(super) struct UnackedToken {
    pub(super) packet: Bytes,
    pub(super) successor: NodeId,
    pub(super) resend_at: Time,
}

/// A token that this node keeps because the ring is idle or has no other member.
#[derive(Debug)]
pub(super) struct HeldToken {
    pub(super) token: Token,
    pub(super) release_at: Time,
}

impl RingState {
    pub(super) fn new(id: RingId, members: &NodeSet, local_id: NodeId) -> Self {
        Self {
            id,
            members: members.iter().copied().collect(),
            other_members: members.iter().copied().filter(|n| *n != local_id).collect(),
            frame_buffer: RetransmitBuffer::default(),
            reassembler: Reassembler::default(),
            member_states: BTreeMap::new(),
            stage: FormationStage::Entering,
            last_recovery_frame_seq: None,
            has_sent_member_state: false,
            has_queued_old_frames: false,
            oldest_gap: None,
            recovered_frame_seqs: BTreeSet::new(),
            token_hop_count: 0,
            frame_seq_at_last_token_visit: 0,
            idle_token_visits: 0,
            token_forwarded_at: None,
            members_confirmed_at: None,
            shortest_token_timeout: None,
            last_sent_frame_seq: 0,
            unacked_token: None,
            has_resent_token_early: false,
            token_rotation_time: Duration::ZERO,
            token_loss_deadline: None,
            held_token: None,
            is_token_wanted: false,
            member_progress: Vec::new(),
            arbitrator_vote_deadline: None,
            are_absent_nodes_off: false,
            would_be_quorate: false,
        }
    }

    pub(super) fn initial_token(&self, timing: Timing) -> Token {
        let progress = |n: &NodeId| MemberProgress {
            node: *n,
            received_up_to: 0,
            is_stage_done: false,
            has_backlog: false,
            is_vote_free: false,
        };
        Token {
            ring: self.id,
            hop_count: 1,
            stage: FormationStage::Entering,
            last_frame_seq: 0,
            idle_visits: 0,
            shortest_timeout: timing.token_timeout,
            arbitrator_vote_remaining_ms: 0,
            member_progress: self.members.iter().map(progress).collect(),
            retransmit_requests: Vec::new(),
        }
    }

    /// The token travels in ascending order of node ids, and wraps around.
    pub(super) fn successor(&self, local_id: NodeId) -> NodeId {
        let next = self.members.iter().find(|n| **n > local_id).or(self.members.first());
        next.copied().unwrap_or(local_id)
    }

    /// True if the token has values that are impossible when all nodes follow the protocol.
    pub(super) fn is_token_inconsistent(&self, token: &Token, local_id: NodeId) -> bool {
        let received_up_to = self.frame_buffer.received_up_to();
        let acked = token
            .member_progress
            .iter()
            .find(|m| m.node == local_id)
            .map_or(0, |m| m.received_up_to);
        token.last_frame_seq > received_up_to + MAX_FRAMES_IN_FLIGHT
            || token.last_frame_seq < received_up_to
            || acked > received_up_to
    }

    /// Updates `oldest_gap`, and returns how long the first missing frame has been missing, or zero
    /// if none is. A long time suggests that no member can retransmit the frame.
    pub(super) fn track_missing_frame_age(&mut self, now: Time) -> Duration {
        let received_up_to = self.frame_buffer.received_up_to();
        if self.frame_seq_at_last_token_visit <= received_up_to {
            self.oldest_gap = None;
        } else if self.oldest_gap.is_none_or(|gap| gap.after_seq != received_up_to) {
            self.oldest_gap = Some(FrameGap { after_seq: received_up_to, noticed_at: now });
        }
        self.oldest_gap.map_or(Duration::ZERO, |gap| now.duration_since(gap.noticed_at))
    }

    /// True once every member's state and all recovered frames have been processed.
    pub(super) fn is_recovery_complete(&self) -> bool {
        self.last_recovery_frame_seq == Some(self.frame_buffer.processed_up_to)
            && self.member_states.len() == self.members.len()
    }

    pub(super) fn members_from_ring(&self, old_ring: RingId) -> NodeSet {
        self.member_states
            .iter()
            .filter(|(_, s)| s.previous_ring == old_ring)
            .map(|(n, _)| *n)
            .collect()
    }

    /// Returns the senders whose messages in `old_ring` must be delivered even if an earlier frame
    /// is lost for good. See step 3 in the documentation of the `install` module.
    pub(super) fn obligation_set(&self, old_ring: RingId) -> NodeSet {
        let transitional = self.members_from_ring(old_ring);
        let states = transitional.iter().filter_map(|n| self.member_states.get(n));
        states
            .flat_map(|s| s.obligation_set.iter().copied())
            .chain(transitional.iter().copied())
            .collect()
    }

    /// Returns the frames that the token requests and this node has, until the byte `budget` is
    /// used up. Removes the served requests from the token.
    pub(super) fn serve_retransmit_requests(
        &self,
        token: &mut Token,
        budget: &mut usize,
    ) -> Vec<Frame> {
        let mut frames = Vec::new();
        token.retransmit_requests.retain(|seq| match self.frame_buffer.get(*seq) {
            Some(frame) if *budget > 0 => {
                *budget = budget.saturating_sub(frame.fragment.len() + MAX_FRAME_HEADER_BYTES);
                frames.push(frame.clone());
                false
            }
            _ => true,
        });
        frames
    }

    /// Takes frames from `outbox` and numbers them from the token, as far as the byte budget and
    /// `MAX_FRAMES_IN_FLIGHT` allow. Returns the frames to send.
    pub(super) fn take_and_number_frames(
        &mut self,
        outbox: &mut Outbox,
        local_id: NodeId,
        token: &mut Token,
        (max_fragment, budget): (usize, &mut usize),
    ) -> Vec<Frame> {
        let stable_seq = token.member_progress.iter().map(|m| m.received_up_to).min().unwrap_or(0);
        let mut frames = Vec::new();
        while *budget > 0 && token.last_frame_seq < stable_seq + MAX_FRAMES_IN_FLIGHT {
            let Some(frame) =
                outbox.take_next_frame(token.last_frame_seq + 1, local_id, max_fragment)
            else {
                break;
            };
            token.last_frame_seq += 1;
            self.last_sent_frame_seq = token.last_frame_seq;
            *budget = budget.saturating_sub(frame.fragment.len() + MAX_FRAME_HEADER_BYTES);
            self.frame_buffer.insert(frame.clone());
            frames.push(frame);
        }
        frames
    }

    /// Adds retransmit requests to the token for the frames that this node lacks. Frames sent since
    /// the token's previous visit are not requested yet, because they may still be on their way.
    pub(super) fn request_retransmits(&self, token: &mut Token) {
        let free_slots = MAX_RETRANSMIT_REQUESTS.saturating_sub(token.retransmit_requests.len());
        let requested = &token.retransmit_requests;
        let missing = self
            .frame_buffer
            .missing_seqs(self.frame_seq_at_last_token_visit)
            .filter(|h| !requested.contains(h));
        let missing: Vec<u64> = missing.take(free_slots).collect();
        token.retransmit_requests.extend(missing);
    }

    /// Updates the local deadline of the arbitrator's vote from the token, and writes the remaining
    /// time back into the token.
    ///
    /// The token's value was written at some moment after this node last forwarded it. Counting
    /// from `token_forwarded_at` therefore never overestimates the deadline.
    pub(super) fn sync_arbitrator_vote_with_token(&mut self, now: Time, token: &mut Token) {
        if let Some(forwarded_at) =
            self.token_forwarded_at.filter(|_| token.arbitrator_vote_remaining_ms > 0)
        {
            let until =
                forwarded_at + Duration::from_millis(token.arbitrator_vote_remaining_ms.into());
            self.arbitrator_vote_deadline =
                Some(self.arbitrator_vote_deadline.map_or(until, |v| v.max(until)));
        }
        self.arbitrator_vote_deadline = self.arbitrator_vote_deadline.filter(|until| *until > now);
        let remaining_ms =
            self.arbitrator_vote_deadline.map_or(0, |until| until.duration_since(now).as_millis());
        token.arbitrator_vote_remaining_ms = u32::try_from(remaining_ms).unwrap_or(u32::MAX);
    }
}
