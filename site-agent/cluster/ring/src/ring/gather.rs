//! The gather phase: agreeing on the members of the next ring.
//!
//! Nodes broadcast *join* messages. A join reports which nodes the sender reaches and which ring it
//! proposes. It also relays the other nodes' reports, so a lost packet or a missing path hides no
//! node. All nodes compute the same proposal from the reports (`clique`). When all members of a
//! proposal agree on it, the one with the lowest id starts the ring.
//!
//! A node reports the peers that its links reach, except those that send no joins while gathering,
//! because a process can hang although its links work. Members of an operational ring also send
//! joins while they reach a non-member. That is how rings merge, and how an excluded node learns
//! why it has to wait.

use std::collections::BTreeMap;

use super::Ring;
use super::state::RingState;
use crate::clique;
use crate::ids::{NodeId, NodeSet, RingId, Time};
use crate::io::{Alarm, Effect, Phase, QuorumReason, Recipients};
use crate::limits::{MAX_REPORTED_RING_SEQ_LEAD, MAX_SEQ, RING_SEQS_PER_RESERVATION};
use crate::votes::Voter;
use crate::wire::{JoinMessage, NodeReport, Packet, ReportVersion};

const FORMATION_ATTEMPTS_PER_ALARM: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Connectivity {
    pub(super) node_reports: BTreeMap<NodeId, NodeReport>,
    /// The peers that the transport reports as reachable, through `Input::Reachability`.
    pub(super) reachable_peers: NodeSet,
    /// Peers that are left out of this node's report until their next ring packet arrives. A peer
    /// is added when its reachability changes, or when it stays silent for a whole consensus
    /// timeout.
    pub(super) unresponsive_peers: NodeSet,
    /// Lost members, with the end of their `Timing::rejoin_hold_down`.
    pub(super) held_down_peers: BTreeMap<NodeId, Time>,
    /// The membership that this node would propose, computed from `node_reports`.
    pub(super) clique: NodeSet,
    pub(super) clique_changed_at: Time,
    /// When `clique` began to differ from the current ring's members.
    pub(super) clique_diverged_at: Time,
    pub(super) token_visits_since_clique_change: u32,
    /// When the token last returned after being away for at least a quarter of the base interval.
    pub(super) token_steady_since: Time,
    pub(super) last_token_visit_at: Time,
    pub(super) next_join_broadcast_at: Option<Time>,
    pub(super) last_join_broadcast_at: Time,
    pub(super) join_rebroadcasts_remaining: u8,
}

#[derive(Debug, Default)]
pub(super) struct GatherState {
    /// A node whose report is newer than this has sent a join since gathering started.
    report_versions_at_start: BTreeMap<NodeId, ReportVersion>,
    /// A node whose report is no newer than this at `consensus_deadline` counts as unresponsive.
    report_versions_at_last_timeout: BTreeMap<NodeId, ReportVersion>,
    pub(super) consensus_deadline: Time,
    /// The number of attempts to form a ring since one was last operational.
    pub(super) formation_attempts: u32,
}

impl Ring {
    /// Gives up the current or forming ring, and looks for the next one.
    pub(super) fn start_gathering(&mut self, now: Time, reason: &'static str) {
        if self.phase == Phase::Operational {
            self.outbox.rewind_partly_sent_message();
            self.gather_state.formation_attempts = 0;
        }
        self.current_ring.held_token = None;
        self.current_ring.unacked_token = None;
        self.current_ring.token_loss_deadline = None;
        self.forming_ring = None;
        self.recovery_outbox = crate::outbox::Outbox::default();
        self.phase = Phase::Gathering;
        self.gather_state.formation_attempts += 1;
        if self.gather_state.formation_attempts.is_multiple_of(FORMATION_ATTEMPTS_PER_ALARM) {
            let attempts = self.gather_state.formation_attempts;
            self.pending_effects
                .push_back(Effect::Alarm(Alarm::FormationFailed { attempts, reason }));
        }
        let versions: BTreeMap<_, _> =
            self.connectivity.node_reports.iter().map(|(n, r)| (*n, r.version)).collect();
        self.gather_state.report_versions_at_start.clone_from(&versions);
        self.gather_state.report_versions_at_last_timeout = versions;
        self.gather_state.consensus_deadline = now + self.ring_timing().consensus_timeout();
        self.connectivity.clique_changed_at = now;
        self.recompute_clique(now);
        self.broadcast_join(now);
    }

    /// Holds down the `previous` members that the new ring lacks, unless they left gracefully.
    pub(super) fn hold_down_lost_members(&mut self, now: Time, previous: &NodeSet) {
        let (until, members) =
            (now + self.ring_timing().rejoin_hold_down(), &self.current_ring.members);
        let Connectivity { held_down_peers, node_reports, .. } = &mut self.connectivity;
        let lost = previous.iter().filter(|n| !node_reports.get(n).is_some_and(|r| r.has_left));
        held_down_peers.extend(lost.map(|n| (*n, until)));
        held_down_peers.retain(|n, until| *until > now && !members.contains(n));
    }

    pub(super) fn expire_hold_downs(&mut self, now: Time) {
        let held_count = self.connectivity.held_down_peers.len();
        self.connectivity
            .held_down_peers
            .retain(|_, until| *until > now && self.quorum.reason != QuorumReason::TooFewVotes);
        if self.connectivity.held_down_peers.len() < held_count {
            self.recompute_clique(now);
            self.schedule_join_broadcast(now);
        }
    }

    fn responsive_nodes(&self) -> NodeSet {
        let responsive = self
            .connectivity
            .reachable_peers
            .difference(&self.connectivity.unresponsive_peers)
            .copied();
        let is_held_down =
            |n: &NodeId| self.quorum.quorate && self.connectivity.held_down_peers.contains_key(n);
        responsive
            .filter(|n| self.configured_nodes.contains(n) && !is_held_down(n))
            .chain([self.local_id()])
            .collect()
    }

    fn local_report_version(&self) -> ReportVersion {
        ReportVersion { incarnation: self.incarnation, counter: self.report_version_counter }
    }

    fn next_local_report(&mut self) -> NodeReport {
        self.report_version_counter += 1;
        let forming = self.forming_ring.as_ref().map(|n| n.id.seq);
        // Compute up to which ring this node has given up its quorum lease. Exclude any ring on
        // which it has a lease, may still acquire one, or has lent one.
        let released_up_to =
            if self.quorum_lease.deadline().is_some() || self.phase == Phase::Operational {
                self.current_ring.id.seq.saturating_sub(1)
            } else {
                forming.map_or(self.highest_ring_seq, |seq| seq.saturating_sub(1))
            };
        let lent = self.lent_lease.filter(|lease| self.now < lease.expires_at);
        let released_up_to = lent
            .map_or(released_up_to, |lease| released_up_to.min(lease.ring_seq.saturating_sub(1)));
        NodeReport {
            node: self.local_id(),
            version: self.local_report_version(),
            reachable_nodes: self.responsive_nodes(),
            proposed_members: (self.phase == Phase::Gathering)
                .then(|| self.connectivity.clique.clone()),
            installed_ring: self.current_ring.id,
            highest_ring_seq: self.highest_ring_seq,
            lease_released_up_to_ring_seq: released_up_to,
            votes: self.settings.votes_of(self.local_id()),
            expected_votes: self.expected_votes(),
            has_left: self.phase == Phase::Left,
        }
    }

    pub(super) fn recompute_clique(&mut self, now: Time) {
        let report = self.next_local_report();
        self.connectivity.node_reports.insert(self.local_id(), report);
        let clique = clique::local_clique(&self.connectivity.node_reports, self.local_id());
        if clique != self.connectivity.clique {
            if self.connectivity.clique.iter().eq(&self.current_ring.members) {
                self.connectivity.clique_diverged_at = now;
            }
            self.connectivity.clique = clique;
            self.connectivity.clique_changed_at = now;
            self.connectivity.token_visits_since_clique_change = 0;
            self.schedule_join_broadcast(now);
        }
    }

    /// The join goes out as soon as possible, but at least an eighth of the join interval after the
    /// previous one.
    pub(super) fn schedule_join_broadcast(&mut self, now: Time) {
        let at = now.max(
            self.connectivity.last_join_broadcast_at
                + self.settings.timing.join_broadcast_interval() / 8,
        );
        self.connectivity.next_join_broadcast_at =
            Some(self.connectivity.next_join_broadcast_at.map_or(at, |c| c.min(at)));
    }

    /// Sends all known reports to every reachable node, and schedules the next join if one is
    /// needed.
    pub(super) fn broadcast_join(&mut self, now: Time) {
        let local = self.next_local_report();
        self.connectivity.node_reports.insert(local.node, local.clone());
        let relayed = self.connectivity.node_reports.values().filter(|r| r.node != local.node);
        let packet = Packet::Join(JoinMessage::new([&local].into_iter().chain(relayed)));
        let to: std::sync::Arc<[NodeId]> =
            self.connectivity.reachable_peers.iter().copied().collect();
        self.connectivity.last_join_broadcast_at = now;
        let timing = self.settings.timing;
        let members = &self.current_ring.members;
        let reaches_non_member =
            self.connectivity.reachable_peers.iter().any(|n| !members.contains(n));
        self.connectivity.next_join_broadcast_at = if self.phase == Phase::Gathering {
            Some(now + timing.join_broadcast_interval())
        } else if self.connectivity.join_rebroadcasts_remaining > 0 {
            self.connectivity.join_rebroadcasts_remaining -= 1;
            Some(now + timing.join_broadcast_interval())
        } else {
            reaches_non_member.then(|| now + timing.base_interval() / 3)
        };
        if !to.is_empty() {
            self.pending_effects
                .push_back(Effect::Send { to: Recipients::Many(to), bytes: packet.encode() });
        }
    }

    pub(super) fn handle_reachability(&mut self, now: Time, node: NodeId, is_reachable: bool) {
        if node == self.local_id() {
            return;
        }
        if is_reachable {
            self.connectivity.reachable_peers.insert(node);
        } else {
            self.connectivity.reachable_peers.remove(&node);
        }
        // A process can hang although its link works, so treat the node as unresponsive until its
        // next ring packet arrives.
        self.connectivity.unresponsive_peers.insert(node);
        if !matches!(self.phase, Phase::Starting | Phase::Left) {
            self.connectivity.join_rebroadcasts_remaining = 3;
            self.recompute_clique(now);
            self.schedule_join_broadcast(now);
        }
    }

    /// Called for every packet from `from`. Even a malformed packet shows that its process runs.
    pub(super) fn mark_responsive(&mut self, now: Time, from: NodeId) {
        if self.connectivity.unresponsive_peers.remove(&from)
            && self.connectivity.reachable_peers.contains(&from)
        {
            self.recompute_clique(now);
        }
    }

    pub(super) fn handle_join(&mut self, now: Time, from: NodeId, join: &JoinMessage) {
        if join.reports.first().is_none_or(|r| r.node != from) {
            return self.report_malformed_packet(
                from,
                "join message does not start with the sender's report",
            );
        }
        let mut graph_changed = false;
        let mut updated = NodeSet::new();
        for packed in &join.reports {
            if packed.node == self.local_id() && packed.version > self.local_report_version() {
                // A peer relays a report of this node that is newer than the local version, so this
                // node must have lost its stored state. Continue from that version, because the
                // peers ignore older reports.
                self.incarnation = packed.version.incarnation;
                self.report_version_counter = packed.version.counter;
                self.schedule_join_broadcast(now);
            }
            let known = self
                .connectivity
                .node_reports
                .get(&packed.node)
                .is_some_and(|r| r.version >= packed.version);
            if !known
                && self.configured_nodes.contains(&packed.node)
                && packed.node != self.local_id()
            {
                let changed =
                    self.store_report_if_valid(join.unpack_report(packed, &self.configured_nodes));
                graph_changed |= changed == Some(true);
                updated.extend(changed.map(|_| packed.node));
            }
        }
        self.reserve_ring_seqs();
        let sender_reaches_us = self
            .connectivity
            .node_reports
            .get(&from)
            .is_some_and(|r| r.reachable_nodes.contains(&self.local_id()));
        if !sender_reaches_us {
            // The sender treats this node as unresponsive until it receives a ring packet from it,
            // so send one soon.
            self.schedule_join_broadcast(now);
        }
        if graph_changed {
            self.recompute_clique(now);
            self.connectivity.join_rebroadcasts_remaining =
                self.connectivity.join_rebroadcasts_remaining.max(1);
        }
        let sender_is_gathering = updated.contains(&from)
            && self.connectivity.node_reports[&from].proposed_members.is_some();
        match self.phase {
            Phase::Operational => {
                let members = &self.current_ring.members;
                let member_left = updated
                    .iter()
                    .any(|n| members.contains(n) && self.has_left_ring(self.current_ring.id, *n));
                let has_better_clique = !self.connectivity.clique.iter().eq(members)
                    && self.connectivity.clique.contains(&from);
                if member_left || (sender_is_gathering && has_better_clique) {
                    self.start_gathering(now, "a node left or proposed another ring");
                } else if sender_is_gathering {
                    self.schedule_join_broadcast(now);
                }
            }
            Phase::Forming => {
                let Some(forming) = &self.forming_ring else { return };
                let (id, members) = (forming.id, forming.members.clone());
                let refuses = |n: &NodeId| {
                    let report = &self.connectivity.node_reports[n];
                    let proposes_other =
                        report.proposed_members.as_ref().is_some_and(|p| !p.iter().eq(&members));
                    self.has_left_ring(id, *n)
                        || (id.representative == self.local_id() && proposes_other)
                };
                if updated.iter().any(|n| members.contains(n) && refuses(n)) {
                    self.start_gathering(now, "a member abandoned the forming ring");
                } else if sender_is_gathering {
                    self.schedule_join_broadcast(now);
                }
            }
            _ => {}
        }
    }

    pub(super) fn record_token_visit(&mut self, now: Time) {
        let connectivity = &mut self.connectivity;
        connectivity.token_visits_since_clique_change =
            connectivity.token_visits_since_clique_change.saturating_add(1);
        if now >= connectivity.last_token_visit_at + self.settings.timing.base_interval() / 4 {
            connectivity.token_steady_since = now;
        }
        connectivity.last_token_visit_at = now;
    }

    /// True if the operational ring should be replaced, because the computed clique differs from
    /// its members. The clique must have been unchanged for two token visits. It must also have
    /// been either unchanged for `connectivity_settle_time`, or different from the members for four
    /// times that long.
    ///
    /// The token must also have circulated steadily for a while. After a member has paused briefly,
    /// its links still look cut for a moment, and that must not exclude it.
    pub(super) fn should_form_new_ring(&self, now: Time) -> bool {
        let (connectivity, settle) =
            (&self.connectivity, self.settings.timing.connectivity_settle_time());
        let settled = (now >= connectivity.clique_changed_at + settle
            || now >= connectivity.clique_diverged_at + settle * 4)
            && now >= connectivity.token_steady_since + self.settings.timing.base_interval() / 3;
        !connectivity.clique.iter().eq(&self.current_ring.members)
            && connectivity.token_visits_since_clique_change >= 2
            && settled
    }

    /// True if `node` has announced its departure, has entered a ring later than `ring`, or has
    /// abandoned `ring` to gather.
    fn has_left_ring(&self, ring: RingId, node: NodeId) -> bool {
        self.connectivity.node_reports.get(&node).is_some_and(|r| {
            r.has_left
                || r.highest_ring_seq > ring.seq
                || (r.highest_ring_seq == ring.seq && r.proposed_members.is_some())
        })
    }

    /// Returns `None` if the report is outdated or implausible. Otherwise stores it, and returns
    /// whether the clique must be recomputed.
    fn store_report_if_valid(&mut self, report: NodeReport) -> Option<bool> {
        let node = report.node;
        // Ignore a member's delayed report from before this ring was formed.
        let is_member =
            self.phase == Phase::Operational && self.current_ring.members.contains(&node);
        if (is_member && report.highest_ring_seq < self.current_ring.id.seq)
            || report.highest_ring_seq > self.highest_ring_seq + MAX_REPORTED_RING_SEQ_LEAD
        {
            return None;
        }
        let graph = |r: &NodeReport| (r.installed_ring, r.votes, r.expected_votes, r.has_left);
        let same = |old: &NodeReport| {
            graph(old) == graph(&report) && old.reachable_nodes == report.reachable_nodes
        };
        let changed = !self.connectivity.node_reports.get(&node).is_some_and(same);
        self.connectivity.node_reports.insert(node, report);
        Some(changed)
    }

    /// Reserves more ring sequence numbers on disk once half of the last reservation is used, so
    /// that forming a ring need not wait for the disk.
    pub(super) fn reserve_ring_seqs(&mut self) {
        let highest_seq = self
            .connectivity
            .node_reports
            .values()
            .map(|r| r.highest_ring_seq)
            .max()
            .unwrap_or(0)
            .max(self.highest_ring_seq);
        if highest_seq + RING_SEQS_PER_RESERVATION / 2 > self.requested_ring_seq_reservation
            && self.requested_ring_seq_reservation < MAX_SEQ - RING_SEQS_PER_RESERVATION
        {
            self.requested_ring_seq_reservation =
                highest_seq.max(self.requested_ring_seq_reservation) + RING_SEQS_PER_RESERVATION;
            self.pending_effects
                .push_back(Effect::Persist { seq: self.requested_ring_seq_reservation });
        }
    }

    /// Excludes silent nodes at the consensus timeout, and gives up quorum early if the proposed
    /// ring would not be quorate. If this node has the lowest id in the proposal, starts the ring
    /// once all its members agree.
    pub(super) fn advance_gathering(&mut self, now: Time) {
        if now >= self.gather_state.consensus_deadline {
            let silent = |n: &NodeId| {
                let version = self.connectivity.node_reports.get(n).map(|r| r.version);
                *n != self.local_id()
                    && version <= self.gather_state.report_versions_at_last_timeout.get(n).copied()
            };
            let silent: NodeSet = self.responsive_nodes().into_iter().filter(silent).collect();
            self.gather_state.report_versions_at_last_timeout =
                self.connectivity.node_reports.iter().map(|(n, r)| (*n, r.version)).collect();
            self.gather_state.consensus_deadline = now + self.ring_timing().consensus_timeout();
            if !silent.is_empty() {
                self.connectivity.unresponsive_peers.extend(silent);
                self.recompute_clique(now);
            }
        }
        let settled = now
            >= self.connectivity.clique_changed_at
                + self.settings.timing.connectivity_settle_time() / 2;
        if settled
            && self.quorum_lease.deadline().is_some()
            && !self.would_be_quorate(&self.connectivity.clique)
        {
            // The next ring will not be quorate. Release the lease now and announce that, so that
            // other nodes need not wait for it to expire.
            self.lose_quorum(QuorumReason::TooFewVotes);
            self.schedule_join_broadcast(now);
        }
        if self.connectivity.clique.first() == Some(&self.local_id()) && self.can_start_ring(now) {
            self.start_ring(now);
        }
    }

    pub(super) fn next_gather_tick_at(&self) -> Time {
        let (timing, since) = (self.settings.timing, self.connectivity.clique_changed_at);
        let times = [
            since + timing.connectivity_settle_time() / 2,
            since + timing.connectivity_settle_time(),
            self.started_at + timing.base_interval(),
            self.gather_state.consensus_deadline,
        ];
        times
            .into_iter()
            .filter(|at| *at > self.now)
            .min()
            .unwrap_or(self.gather_state.consensus_deadline)
    }

    fn has_reported_since_gathering_began(&self, node: NodeId) -> bool {
        let version = self.connectivity.node_reports.get(&node).map(|r| r.version);
        node == self.local_id()
            || version > self.gather_state.report_versions_at_start.get(&node).copied()
    }

    fn can_start_ring(&self, now: Time) -> bool {
        let (clique, reports) = (&self.connectivity.clique, &self.connectivity.node_reports);
        let timing = self.settings.timing;
        let agrees = |n: &NodeId| {
            *n == self.local_id()
                || (self.has_reported_since_gathering_began(*n)
                    && reports[n].proposed_members.as_ref() == Some(clique))
        };
        if !clique.iter().all(agrees)
            || !self
                .responsive_nodes()
                .into_iter()
                .all(|n| self.has_reported_since_gathering_began(n))
        {
            return false;
        }
        // Wait before excluding a reachable node, because some reports may still be missing.
        let is_connected = |a: &NodeReport, b: &NodeReport| {
            a.reachable_nodes.contains(&b.node) && b.reachable_nodes.contains(&a.node)
        };
        let excludes_reachable = clique.iter().any(|n| {
            reports
                .values()
                .any(|r| !r.has_left && !clique.contains(&r.node) && is_connected(&reports[n], r))
        });
        if excludes_reachable
            && now < self.connectivity.clique_changed_at + timing.connectivity_settle_time()
        {
            return false;
        }
        // When the whole site starts, its links come up one by one. Wait up to one base interval
        // for all nodes, rather than form a ring with only some of them.
        let is_cold_start =
            clique.iter().all(|n| reports[n].installed_ring.seq == reports[n].version.incarnation);
        !is_cold_start
            || clique.len() == self.configured_nodes.len()
            || now >= self.started_at + timing.base_interval()
    }

    fn start_ring(&mut self, now: Time) {
        let clique = self.connectivity.clique.clone();
        let highest_seq = clique
            .iter()
            .filter_map(|n| self.connectivity.node_reports.get(n))
            .map(|r| r.highest_ring_seq)
            .max();
        let seq = highest_seq.unwrap_or(0).max(self.highest_ring_seq) + 1;
        if seq > self.reserved_ring_seq {
            return self.reserve_ring_seqs();
        }
        self.enter_forming_phase(now, RingId { seq, representative: self.local_id() }, &clique);
        if let Some(forming) = &self.forming_ring {
            let token = forming.initial_token(self.settings.timing);
            self.validate_and_accept_token(now, token);
        }
    }

    pub(super) fn enter_forming_phase(&mut self, now: Time, id: RingId, members: &NodeSet) {
        assert!(
            id.seq > self.highest_ring_seq && id.seq <= self.reserved_ring_seq,
            "ring seq must be unused and reserved"
        );
        self.highest_ring_seq = id.seq;
        let mut forming = RingState::new(id, members, self.local_id());
        forming.would_be_quorate = self.would_be_quorate(members);
        forming.token_loss_deadline = Some(now + self.settings.timing.token_timeout / 2);
        self.forming_ring = Some(forming);
        self.phase = Phase::Forming;
        self.counters.rings_attempted += 1;
    }

    /// Predicts whether a ring of `members` would be quorate, from the votes in their reports. The
    /// prediction ignores the arbitrator, newcomers, and votes that are still bound to an
    /// earlier ring.
    fn would_be_quorate(&self, members: &NodeSet) -> bool {
        let voter = |n: &NodeId| {
            let report = self.connectivity.node_reports.get(n)?;
            let (votes, expected) = (report.votes, report.expected_votes);
            Some(Voter { votes, expected_votes: expected, is_newcomer: false, is_vote_free: true })
        };
        let voters: Vec<Voter> = members.iter().filter_map(voter).collect();
        self.evaluate_quorum_without_tie_vote(&voters).quorate
    }
}
