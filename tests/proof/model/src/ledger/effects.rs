//! Executes the ledgers' effects as a real member must: a message that depends on a journal record
//! is sent only once that record is durable.

use std::collections::VecDeque;
use std::sync::Arc;

use tierce_ticket::ids::MemberId;
use tierce_ticket::ledger::{LedgerEffect, LedgerMessage};

use super::envelope::{Envelope, can_have_effect, truncate_snapshot_part};
use super::history::{CoverageEvent, Violation};
use super::node::{MIN_ELECTION_TIMEOUT, MessageAwaitingSync, Node};
use super::scope::{BudgetedAction, Scope};
use super::state::LedgerCluster;
use crate::mutant::Mutant;

impl LedgerCluster {
    /// Messages that are ready to send go to `outbox`. With `sync_now`, all writes become durable.
    pub(super) fn drain_effects(
        &mut self,
        i: usize,
        sync_now: bool,
        mutant: Option<Mutant>,
        outbox: &mut VecDeque<Envelope>,
    ) {
        loop {
            while let Some(effect) = self.node_mut(i).ledger.poll_effect() {
                self.execute_effect(i, effect, mutant);
                if self.violation.is_some() {
                    return;
                }
            }
            self.release_messages_after_sync(i, mutant, outbox);
            let reports_early = mutant == Some(Mutant::WrittenIsDurable);
            let node = self.node_mut(i);
            if reports_early {
                node.ledger.on_persisted(node.clock, node.written_record_count());
            }
            if sync_now && !node.unsynced_records.is_empty() {
                self.sync_oldest_record(i);
            } else if !self.nodes[i].ledger.has_effects() {
                return;
            }
        }
    }

    /// Makes the oldest unsynced record of node `i` durable, and notifies its ledger. Records a
    /// violation if the record cannot be replayed.
    pub fn sync_oldest_record(&mut self, i: usize) {
        let node = self.node_mut(i);
        let replayed = node.sync_oldest_record();
        node.ledger.on_persisted(node.clock, node.synced_record_count);
        if !replayed {
            self.violation = Some(Violation::JournalReplayFailed);
        }
    }

    fn execute_effect(&mut self, i: usize, effect: LedgerEffect, mutant: Option<Mutant>) {
        match effect {
            LedgerEffect::Persist(record) => self.node_mut(i).unsynced_records.push_back(record),
            LedgerEffect::Send { to, message, needs_persist } => {
                let early_send_mutant = match message {
                    LedgerMessage::VoteReply { .. } => Mutant::VoteSentBeforeSync,
                    _ => Mutant::AppendAckedBeforeSync,
                };
                let node = self.node_mut(i);
                let waits = needs_persist && mutant != Some(early_send_mutant);
                let required_records = if waits { node.written_record_count() } else { 0 };
                node.messages_awaiting_sync.push_back(MessageAwaitingSync {
                    required_synced_records: required_records,
                    to,
                    message,
                });
            }
            LedgerEffect::Commit { up_to: upto } => self.verify_and_record_commit(i, upto),
            LedgerEffect::InstallSnapshot(snapshot) => self.verify_and_apply_snapshot(i, &snapshot),
            LedgerEffect::BecameLeader { raft_term } => {
                let (id, history) = (self.nodes[i].id, Arc::make_mut(&mut self.history));
                if history.leaders_by_term.insert(raft_term, id).is_some() {
                    self.violation = Some(Violation::TwoLeadersInTerm);
                } else if history.leaders_by_term.len() > 1 {
                    self.mark_coverage(CoverageEvent::SecondLeaderElected);
                }
                self.node_mut(i).read_round = 0;
            }
            LedgerEffect::ReadReady { context, index } => {
                let min_index =
                    Arc::make_mut(&mut self.history).min_index_by_pending_read.remove(&context);
                self.mark_coverage(CoverageEvent::ReadAnswered);
                if min_index.is_some_and(|floor| index < floor) {
                    self.violation = Some(Violation::StaleRead);
                }
            }
            LedgerEffect::ReadFailed { context } => {
                Arc::make_mut(&mut self.history).min_index_by_pending_read.remove(&context);
                self.mark_coverage(CoverageEvent::ReadFailed);
            }
            LedgerEffect::Alarm(_) => self.violation = Some(Violation::AlarmRaised),
            LedgerEffect::BecameFollower { .. } => {}
        }
    }

    /// Moves messages to `outbox` once the records that they depend on are durable.
    fn release_messages_after_sync(
        &mut self,
        i: usize,
        mutant: Option<Mutant>,
        outbox: &mut VecDeque<Envelope>,
    ) {
        let node = self.node_mut(i);
        let (from, synced) = (node.id, node.synced_record_count);
        let synced = if mutant == Some(Mutant::WrittenIsDurable) {
            node.written_record_count()
        } else {
            synced
        };
        let (ready, held): (VecDeque<_>, _) = std::mem::take(&mut node.messages_awaiting_sync)
            .into_iter()
            .partition(|m| m.required_synced_records <= synced);
        node.messages_awaiting_sync = held;
        outbox.extend(
            ready.into_iter().map(|m| Envelope::new(from, m.to, truncate_snapshot_part(m.message))),
        );
    }

    /// Applies `input` to node `i`, executes the resulting effects and checks the invariants.
    pub fn step_node(
        &mut self,
        scope: &Scope,
        i: usize,
        mutant: Option<Mutant>,
        input: impl FnOnce(&mut Node),
    ) {
        input(self.node_mut(i));
        let mut outbox = VecDeque::new();
        self.finish_node_step(scope, i, mutant, &mut outbox);
        while let Some(envelope) = outbox.pop_front()
            && self.violation.is_none()
        {
            let is_pre_vote = matches!(envelope.message, LedgerMessage::PreVote { .. });
            let is_pre_vote_reply = matches!(envelope.message, LedgerMessage::PreVoteReply { .. });
            if scope.delivers_pre_votes_separately || !(is_pre_vote || is_pre_vote_reply) {
                self.enqueue_message(scope, envelope);
                continue;
            }
            let to = envelope.to.0 as usize - 1;
            let Envelope { from, message, .. } = envelope;
            let node = self.node_mut(to);
            if is_pre_vote {
                node.advance_clock(MIN_ELECTION_TIMEOUT);
            }
            node.ledger.receive(node.clock, from, message);
            self.finish_node_step(scope, to, mutant, &mut outbox);
        }
        self.drop_obsolete_messages();
        self.check_leader_completeness();
    }

    fn finish_node_step(
        &mut self,
        scope: &Scope,
        i: usize,
        mutant: Option<Mutant>,
        outbox: &mut VecDeque<Envelope>,
    ) {
        let sync_now = scope.syncs_immediately || !self.may_crash(scope, i);
        self.drain_effects(i, sync_now, mutant, outbox);
        if self.violation.is_some() {
            return;
        }
        if mutant.is_none() {
            self.nodes[i].ledger.assert_invariants();
        }
        self.node_mut(i).update_digest();
    }

    pub fn may_crash(&self, scope: &Scope, i: usize) -> bool {
        self.remaining_budget[BudgetedAction::Crash as usize] > 0
            && scope.initiating_nodes.contains(&i)
    }

    fn enqueue_message(&mut self, scope: &Scope, envelope: Envelope) {
        if scope.drops_superseded_messages {
            self.messages_in_flight.retain(|old| !envelope.supersedes(old));
        }
        if !self.messages_in_flight.iter().any(|m| m.digest == envelope.digest) {
            self.messages_in_flight.push(Arc::new(envelope));
        }
    }

    fn drop_obsolete_messages(&mut self) {
        let nodes = &self.nodes;
        self.messages_in_flight.retain(|m| {
            let node_by_id = |id: MemberId| &nodes[id.0 as usize - 1];
            can_have_effect(m, node_by_id(m.from), node_by_id(m.to))
        });
    }
}
