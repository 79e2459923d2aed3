//! The change from one ring to the next: the remaining deliveries, and the new view.
//!
//! This implements extended virtual synchrony (Moser, Amir, Melliar-Smith, Agarwal; ICDCS 1994).
//! Nodes that move from one ring to the next together do this:
//!
//! 1. They deliver as usual the messages that the whole old ring is known to have, and agreed
//!    messages with no gap before them.
//! 2. They deliver the rest as *transitional*. All nodes that move together have these by now.
//! 3. If no node has some frame any more, they deliver later messages only from certain senders.
//!    These are the nodes that move together, and nodes with which a member tried to form a ring
//!    and gave up, because those may have completed that ring. None of these senders ever had the
//!    lost frame, so none of their messages depends on it.
//! 4. They deliver the view as one event. By then every member has the state of all others, so the
//!    view also decides groups and quorum.

use std::collections::{BTreeMap, BTreeSet};

use super::Ring;
use super::state::RingState;
use crate::ids::{NodeId, NodeSet, RingId, Time};
use crate::io::{
    AbsenceReason, Alarm, Delivery, Effect, GroupMember, GroupName, Guarantee, Member, Phase,
    Quorum, QuorumReason, View,
};
use crate::retransmit::Reassembler;
use crate::votes::{QuorumContext, Voter, evaluate_quorum};
use crate::wire::body::MessageBody;
use crate::wire::{FormationStage, Frame, MemberProgress, Token};

impl Ring {
    /// Makes the forming ring the current one: delivers the rest of the old ring, and emits the new
    /// views. Recovery must be complete.
    pub(super) fn install_ring(&mut self, now: Time, progress: &[MemberProgress]) {
        let Some(mut forming) = self.forming_ring.take() else { return };
        let old_ring = self.current_ring.id;
        let transitional = forming.members_from_ring(old_ring);
        let stable =
            transitional.iter().map(|n| forming.member_states[n].stable_up_to).max().unwrap_or(0);
        self.deliver_old_ring_frames(stable, &forming.obligation_set(old_ring));

        forming.stage = FormationStage::Open;
        forming.reassembler = Reassembler::default();
        forming.member_progress = progress.to_vec();
        let before: NodeSet = self.current_ring.members.iter().copied().collect();
        self.current_ring = forming;
        self.phase = Phase::Operational;
        self.gather_state.formation_attempts = 0;
        self.obligation_set = NodeSet::from([self.local_id()]);
        self.counters.rings_installed += 1;
        self.move_member_reports_to_current_ring();
        self.hold_down_lost_members(now, &before);
        self.recompute_clique(now);
        self.connectivity.token_visits_since_clique_change = 0;
        self.schedule_join_broadcast(now);

        let members = self.current_ring.members.iter().copied().collect::<NodeSet>();
        self.quorum = self.evaluate_current_quorum();
        self.sync_lease_with_quorum(now);
        let view = View {
            ring: self.current_ring.id,
            members: self.members_for_view(),
            joined: members.difference(&before).copied().collect(),
            left: before.difference(&members).copied().collect(),
            transitional_members: transitional.into_iter().collect(),
            quorum: self.quorum,
            absent_nodes: self.absent_nodes(),
        };
        self.view = Some(view.clone());
        self.pending_effects.push_back(Effect::View(view));
        self.rebuild_process_groups();
        self.alarm_on_expected_votes_mismatch();
    }

    /// Updates the members' stored reports to show them in the new ring. The reports were sent
    /// during gathering, so they still carry a proposal and the previous ring.
    fn move_member_reports_to_current_ring(&mut self) {
        for n in &self.current_ring.members {
            if let Some(report) = self.connectivity.node_reports.get_mut(n) {
                report.proposed_members = None;
                report.installed_ring = self.current_ring.id;
                report.highest_ring_seq = report.highest_ring_seq.max(self.current_ring.id.seq);
            }
        }
    }

    fn rebuild_process_groups(&mut self) {
        let mut announced: BTreeMap<GroupName, BTreeSet<GroupMember>> = BTreeMap::new();
        for (node, state) in &self.current_ring.member_states {
            for (group, processes) in &state.group_memberships {
                let members = processes.iter().map(|p| GroupMember { node: *node, process: *p });
                announced.entry(group.clone()).or_default().extend(members);
            }
        }
        let views = self.process_groups.replace_all_memberships(self.current_ring.id, &announced);
        self.pending_effects.extend(views.into_iter().map(Effect::GroupView));
    }

    fn alarm_on_expected_votes_mismatch(&mut self) {
        let ours = self.expected_votes();
        let mismatch =
            self.current_ring.member_states.iter().find(|(_, s)| s.expected_votes != ours);
        if let Some((node, state)) = mismatch {
            let alarm =
                Alarm::ExpectedVotesMismatch { node: *node, theirs: state.expected_votes, ours };
            if self.last_votes_mismatch_alarm.as_ref() != Some(&alarm) {
                self.last_votes_mismatch_alarm = Some(alarm.clone());
                self.pending_effects.push_back(Effect::Alarm(alarm));
            }
        }
    }

    fn members_for_view(&self) -> Vec<Member> {
        let member = |(node, s): (&NodeId, &crate::wire::body::MemberState)| Member {
            node: *node,
            votes: s.votes,
            previous_ring: s.previous_ring,
            app_state: s.app_state.clone(),
        };
        self.current_ring.member_states.iter().map(member).collect()
    }

    /// Delivers received frames in order. Stops at the first missing frame, or at the first frame
    /// that needs safe delivery and that some member may still lack.
    pub(super) fn deliver_ready_frames(&mut self) {
        let ring = self.current_ring.id;
        loop {
            let buffer = &mut self.current_ring.frame_buffer;
            let Some(frame) = buffer.get(buffer.processed_up_to + 1) else { break };
            if frame.needs_safe_delivery && frame.seq > buffer.stable_up_to() {
                break;
            }
            let frame = frame.clone();
            buffer.processed_up_to += 1;
            self.deliver_frame(ring, &frame, false);
        }
    }

    /// Delivers the frames of the old ring that were still undelivered when it broke (steps 1 to 3
    /// of the module documentation). All members of the old ring have the frames up to `stable`.
    fn deliver_old_ring_frames(&mut self, stable: u64, obligation_set: &NodeSet) {
        let ring = self.current_ring.id;
        let (mut transitional, mut lost) = (false, false);
        for seq in self.current_ring.frame_buffer.processed_up_to + 1
            ..=self.current_ring.frame_buffer.highest_seq()
        {
            let Some(frame) = self.current_ring.frame_buffer.get(seq).cloned() else {
                (transitional, lost) = (true, true);
                continue;
            };
            transitional |= frame.needs_safe_delivery && seq > stable;
            if !lost || obligation_set.contains(&frame.sender) {
                self.deliver_frame(ring, &frame, transitional);
            }
        }
    }

    fn deliver_frame(&mut self, ring: RingId, frame: &Frame, transitional: bool) {
        let Some(bytes) = self.current_ring.reassembler.push(frame) else { return };
        let sender = frame.sender;
        match MessageBody::decode(bytes) {
            Ok(MessageBody::App { tag, group, payload }) => {
                if group
                    .as_ref()
                    .is_some_and(|g| !self.process_groups.has_member_on(g, self.local_id()))
                {
                    return;
                }
                self.counters.messages_delivered += 1;
                self.pending_effects.push_back(Effect::Deliver(Delivery {
                    ring,
                    seq: frame.seq,
                    sender,
                    group,
                    payload,
                    guarantee: if frame.needs_safe_delivery {
                        Guarantee::Safe
                    } else {
                        Guarantee::Agreed
                    },
                    is_transitional: transitional,
                    local_tag: (sender == self.local_id()).then_some(tag),
                }));
            }
            Ok(MessageBody::GroupChange { group, process, is_join }) => {
                let member = GroupMember { node: sender, process };
                let view = self.process_groups.apply_join_or_leave(ring, group, member, is_join);
                self.pending_effects.extend(view.map(Effect::GroupView));
            }
            Ok(MessageBody::VotesChanged { votes, expected_votes: expected }) => {
                if let Some(state) = self.current_ring.member_states.get_mut(&sender) {
                    (state.votes, state.expected_votes) = (votes, expected);
                }
            }
            Ok(MessageBody::MemberState(_)) => {}
            Err(reason) => self.report_malformed_packet(sender, reason),
        }
    }

    pub(super) fn evaluate_quorum_without_tie_vote(&self, voters: &[Voter]) -> Quorum {
        let rules = &self.settings.vote_rules;
        let context =
            QuorumContext { rules, are_absent_nodes_off: false, arbitrator_vote_deadline: None };
        evaluate_quorum(&context, voters)
    }

    fn ring_members_as_voters(ring: &RingState, progress: &[MemberProgress]) -> Vec<Voter> {
        let voter = |(node, s): (&NodeId, &crate::wire::body::MemberState)| Voter {
            votes: s.votes,
            expected_votes: s.expected_votes,
            is_newcomer: s.is_newcomer,
            is_vote_free: progress.iter().any(|m| m.is_vote_free && m.node == *node),
        };
        ring.member_states.iter().map(voter).collect()
    }

    fn evaluate_current_quorum(&self) -> Quorum {
        let current = &self.current_ring;
        let context = QuorumContext {
            rules: &self.settings.vote_rules,
            are_absent_nodes_off: current.are_absent_nodes_off,
            arbitrator_vote_deadline: current.arbitrator_vote_deadline,
        };
        evaluate_quorum(&context, &Self::ring_members_as_voters(current, &current.member_progress))
    }

    /// True if the forming ring lacks quorum only because some votes are still bound to an earlier
    /// ring. Its installation is then delayed, so that the members do not see a brief inquorate
    /// view.
    pub(super) fn should_wait_for_bound_votes(&self, token: &Token) -> bool {
        let Some(forming) =
            self.forming_ring.as_ref().filter(|_| token.stage == FormationStage::Closing)
        else {
            return false;
        };
        let voters = Self::ring_members_as_voters(forming, &token.member_progress);
        self.evaluate_quorum_without_tie_vote(&voters).reason == QuorumReason::VotesBound
    }

    /// Emits a view if the ring has gained or lost quorum, or if another `QuorumReason` applies
    /// now. A mere extension of the arbitrator's vote emits none.
    pub(super) fn reevaluate_quorum(&mut self, now: Time) {
        let previous = self.quorum;
        self.quorum = self.evaluate_current_quorum();
        let kind = std::mem::discriminant::<QuorumReason>;
        if previous.quorate == self.quorum.quorate
            && kind(&previous.reason) == kind(&self.quorum.reason)
        {
            return;
        }
        self.sync_lease_with_quorum(now);
        if previous.quorate
            || self.quorum.quorate
            || kind(&previous.reason) != kind(&self.quorum.reason)
        {
            self.emit_view_for_quorum_change();
        }
    }

    fn sync_lease_with_quorum(&mut self, now: Time) {
        let timing = self.ring_timing();
        let confirmed_at = self.current_ring.members_confirmed_at.unwrap_or(now);
        if self.quorum.quorate && !self.quorum_lease.start_or_extend(now, confirmed_at, timing) {
            // The token was away for so long that others may have gone on without this node.
            self.quorum = Quorum { quorate: false, reason: QuorumReason::NoRing, ..self.quorum };
        }
        if !self.quorum.quorate {
            self.quorum_lease.release();
        }
    }

    /// Releases the quorum lease and emits an inquorate view. Does nothing if no lease is held.
    pub(super) fn lose_quorum(&mut self, reason: QuorumReason) {
        if self.quorum_lease.release() {
            self.quorum = Quorum { quorate: false, reason, ..self.quorum };
            self.emit_view_for_quorum_change();
        }
    }

    fn emit_view_for_quorum_change(&mut self) {
        let (quorum, absent) = (self.quorum, self.absent_nodes());
        if let Some(view) = &mut self.view {
            view.quorum = quorum;
            view.absent_nodes = absent;
            (view.joined, view.left) = (Vec::new(), Vec::new());
            view.transitional_members = view.members.iter().map(|m| m.node).collect();
            self.pending_effects.push_back(Effect::View(view.clone()));
        }
    }

    pub(super) fn absent_nodes(&self) -> Vec<(NodeId, AbsenceReason)> {
        let reports = &self.connectivity.node_reports;
        let reaches =
            |a: &NodeId, b: &NodeId| reports.get(a).is_some_and(|r| r.reachable_nodes.contains(b));
        let members = &self.current_ring.members;
        let reason = |n: &NodeId| {
            if reports.get(n).is_some_and(|r| r.has_left) {
                return AbsenceReason::Left;
            }
            if self.connectivity.reachable_peers.contains(n)
                && self.connectivity.unresponsive_peers.contains(n)
            {
                return AbsenceReason::Unresponsive;
            }
            if !members.iter().any(|m| reaches(m, n)) {
                return AbsenceReason::Unreachable;
            }
            let cut = members.iter().filter(|m| !(reaches(m, n) && reaches(n, m)));
            let cut: Vec<NodeId> = cut.copied().collect();
            if cut.is_empty() { AbsenceReason::Joining } else { AbsenceReason::NoPath(cut) }
        };
        let outside = self.configured_nodes.iter().filter(|n| !members.contains(n));
        outside.map(|n| (*n, reason(n))).collect()
    }
}
