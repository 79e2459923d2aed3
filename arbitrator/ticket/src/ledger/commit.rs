//! Committing entries, and compacting the log.
//!
//! An entry of the leader's own Raft term is committed when a majority of the newest configuration
//! has it on disk. That also commits all earlier entries. The leader tells the followers at once.

use std::sync::Arc;

use super::durable::{LedgerRecord, Snapshot};
use super::message::LedgerMessage;
use super::progress::ReplicationMode;
use super::{Ledger, LedgerEffect, RoleState};
use crate::ids::{LogIndex, MemberId};
use crate::quorum;
use crate::rules;
use crate::time::VoterTime;

impl Ledger {
    /// At the leader: commits the entries that a majority now has.
    pub(super) fn advance_commit(&mut self) {
        let RoleState::Leader(leader_state) = &self.role_state else { return };
        let voters = self.log.configuration().0.voter_ids();
        let replicated = quorum::highest_reached_by_majority(&voters, |m| {
            let local =
                (m == self.settings.local_id).then_some(self.persist_progress.durable_index);
            local.or_else(|| {
                leader_state.follower_progress.get(&m).map(|progress| progress.match_index)
            })
        });
        let replicated =
            rules::r7_replicated_index(replicated, self.persist_progress.durable_index);
        let Some(up_to) = replicated.filter(|i| *i > self.commit_index) else { return };
        if !rules::r7_may_commit_by_replica_count(
            self.log.raft_term_at(up_to),
            self.hard_state.raft_term,
        ) {
            return; // An entry of an older Raft term commits only with a later, current one.
        }
        self.commit_up_to(up_to);
        for to in self.follower_ids() {
            self.send_entries(to);
            self.send_commit_index(to);
        }
        self.update_follower_set();
        self.complete_confirmed_reads();
        self.step_down_if_removed();
    }

    /// Writes the current commit index to the journal, where it is normally allowed to lag. Call
    /// this before writing a record that depends on the commit index, such as a fence vote.
    pub fn persist_commit_index(&mut self, now: VoterTime) {
        self.advance_clock(now);
        self.hard_state_dirty |= self.hard_state.commit_hint < self.commit_index;
        self.flush_state_changes();
    }

    pub(super) fn commit_up_to(&mut self, up_to: LogIndex) {
        assert!(up_to >= self.commit_index, "the commit index never falls");
        assert!(up_to <= self.log.last_index(), "the commit index is within the log");
        if up_to == self.commit_index {
            return;
        }
        let mut changes = self.log.configuration_changes(self.commit_index, up_to);
        if changes.any(|(old, new)| !old.voters.is_empty() && old.voter_ids() != new.voter_ids()) {
            self.voters_changed_at = Some(self.now);
        }
        self.commit_index = up_to;
        self.incoming_snapshot.take_if(|i| i.last_index() <= up_to);
        self.effects.push_back(LedgerEffect::Commit { up_to });
    }

    /// Sends a new commit index at once, so that the follower need not wait for the next heartbeat.
    /// Skips a follower that is being probed or is receiving a snapshot.
    pub(super) fn send_commit_index(&mut self, to: MemberId) {
        let RoleState::Leader(leader_state) = &self.role_state else { return };
        let Some(progress) = leader_state.follower_progress.get(&to) else { return };
        if progress.sent_commit_index < self.commit_index
            && matches!(progress.mode, ReplicationMode::Stream { .. })
        {
            self.send_heartbeat(to);
        }
    }

    /// A removed leader leads until its removal is committed. Then it asks the voter with the most
    /// complete log to campaign.
    fn step_down_if_removed(&mut self) {
        let (configuration, index) = self.log.configuration();
        if index.0 > self.commit_index.0 || configuration.is_voter(self.settings.local_id) {
            return;
        }
        let RoleState::Leader(leader_state) = &self.role_state else { return };
        let voters =
            leader_state.follower_progress.iter().filter(|(m, _)| configuration.is_voter(**m));
        let successor: Option<MemberId> =
            voters.max_by_key(|(_, progress)| progress.match_index).map(|(m, _)| *m);
        if let Some(successor) = successor {
            let raft_term = self.hard_state.raft_term;
            self.send(successor, LedgerMessage::TimeoutNow { raft_term });
        }
        self.step_down();
    }

    /// Replaces the entries up to `up_to` by `state`, the result of applying them. Does nothing if
    /// the current snapshot already covers `up_to`.
    pub fn compact(&mut self, up_to: LogIndex, state: Vec<u8>) {
        assert!(up_to <= self.commit_index, "only committed entries may be compacted");
        if up_to <= self.log.snapshot_index() {
            return;
        }
        let (configuration, config_index) = self.log.configuration_at(up_to);
        let snapshot = Snapshot {
            last_index: up_to,
            last_raft_term: self.log.raft_term_at(up_to).unwrap_or_default(),
            configuration: configuration.clone(),
            config_index,
            state,
        };
        self.persist_hard_state_if_needed();
        self.log.compact(Arc::new(snapshot.clone()));
        self.persist_record(LedgerRecord::Snapshot(snapshot), up_to);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::super::{DurableLedger, LedgerRole};
    use super::*;
    use crate::ids::RaftTerm;

    #[test]
    fn old_term_entry_commits_only_with_current_term_entry() {
        let mut node = founding_ledger(3);
        node.receive(at_ms(1), MemberId(2), append_request(1, (1, 0), &[(2, 1), (3, 1)], 1));
        persist_all(&mut node, 1);
        node.tick(at_ms(400));
        let reply = LedgerMessage::PreVoteReply { raft_term: RaftTerm(2), granted: true };
        node.receive(at_ms(400), MemberId(3), reply);
        persist_all(&mut node, 400);
        let reply = LedgerMessage::VoteReply { raft_term: RaftTerm(2), granted: true };
        node.receive(at_ms(400), MemberId(3), reply);
        assert_eq!((node.role(), node.last_index()), (LedgerRole::Leader, LogIndex(4)));
        persist_all(&mut node, 401);
        node.receive(at_ms(402), MemberId(3), matched_reply(2, 3, 0));
        assert_eq!(
            node.commit_index(),
            LogIndex(1),
            "a majority holds entry 3, but it is of Raft term 1"
        );
        node.receive(at_ms(403), MemberId(3), matched_reply(2, 4, 0));
        assert_eq!(node.commit_index(), LogIndex(4));
        drain_effects(&mut node);
    }

    #[test]
    fn commit_index_is_sent_to_followers_immediately() {
        let mut node = leader_of_three();
        persist_all(&mut node, 201);
        node.receive(at_ms(202), MemberId(3), matched_reply(1, 1, 0));
        drain_effects(&mut node);
        node.receive(at_ms(203), MemberId(2), matched_reply(1, 2, 0));
        let effects = drain_effects(&mut node);
        assert_eq!(effects[0], LedgerEffect::Commit { up_to: LogIndex(2) });
        let lines = [2, 3].map(|to| format!("{to}: append Raft term 1 after 2@1 commit 2 round 0"));
        assert_eq!(format_sent_messages(&effects), lines);
    }

    #[test]
    fn compaction_keeps_log_tail_and_survives_restart() {
        let mut node = founding_ledger(3);
        for i in 0..30 {
            let positions: Vec<_> = (0..50).map(|k| (2 + 50 * i + k, 1)).collect();
            let prev = (1 + 50 * i, u64::from(i > 0));
            node.receive(at_ms(1), MemberId(2), append_request(1, prev, &positions, 1 + 50 * i));
        }
        let mut durable = DurableLedger::from_founding(config_with_voters(3).with_simulated_keys());
        node.compact(LogIndex(1_400), vec![1, 2, 3]);
        for e in drain_effects(&mut node) {
            if let LedgerEffect::Persist(r) = e {
                durable.replay(r).unwrap();
            }
        }
        assert!(node.entry(LogIndex(376)).is_none() && node.entry(LogIndex(377)).is_some());
        let mut restarted = Ledger::new(settings_for(1), durable, at_ms(9));
        assert_eq!(
            (restarted.last_index(), restarted.snapshot()),
            (node.last_index(), node.snapshot())
        );
        let LedgerEffect::InstallSnapshot(s) = drain_effects(&mut restarted).remove(0) else {
            panic!()
        };
        assert_eq!(s.state, [1, 2, 3]);
        let fresh = Ledger::new(settings_for(1), node.checkpoint_state(), at_ms(9));
        assert_eq!(fresh.last_index(), node.last_index());
        fresh.assert_invariants();
    }

    #[test]
    fn removed_leader_transfers_leadership_after_removal_commits() {
        let mut node = leader_of_three();
        persist_all(&mut node, 201);
        for_each([2, 3], |m| node.receive(at_ms(202), MemberId(m), matched_reply(1, 2, 0)));
        let mut next = node.configuration().0.clone();
        next.voters.remove(&MemberId(1));
        assert_eq!(node.propose_configuration(at_ms(203), 0, next), Ok(LogIndex(3)));
        persist_all(&mut node, 203);
        node.receive(at_ms(204), MemberId(2), matched_reply(1, 3, 0));
        assert_eq!(
            (node.commit_index(), node.role()),
            (LogIndex(2), LedgerRole::Leader),
            "two of two are needed"
        );
        drain_effects(&mut node);
        node.receive(at_ms(205), MemberId(3), matched_reply(1, 3, 0));
        assert_eq!((node.commit_index(), node.role()), (LogIndex(3), LedgerRole::Follower));
        assert!(
            format_sent_messages(&drain_effects(&mut node))
                .contains(&"3: campaign now, Raft term is 1".to_owned())
        );
    }
}
