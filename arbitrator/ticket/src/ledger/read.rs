//! Linearizable reads (ReadIndex), without a leader lease.
//!
//! The leader records the commit index and starts a new round of heartbeats. The read completes
//! when a majority has acknowledged that round or a later one. If another leader had been elected
//! before the read, a majority would have left this Raft term and would not acknowledge. No clock
//! is involved.

use super::message::ReadRound;
use super::{Ledger, LedgerEffect, NotLeader, RoleState};
use crate::ids::LogIndex;
use crate::limits::MAX_PENDING_COMMANDS;
use crate::quorum;
use crate::rules;
use crate::time::VoterTime;

#[derive(Clone, Debug)]
pub(super) struct PendingRead {
    pub(super) caller_token: u64,
    pub(super) round: ReadRound,
    pub(super) required_commit_index: LogIndex,
}

impl Ledger {
    /// Starts a linearizable read. Its result arrives as a `ReadReady` or `ReadFailed` effect with
    /// the same `context`.
    ///
    /// # Errors
    ///
    /// Fails if this member is not the leader.
    pub fn request_read(&mut self, now: VoterTime, context: u64) -> Result<(), NotLeader> {
        self.advance_clock(now);
        let RoleState::Leader(leader_state) = &mut self.role_state else {
            return Err(NotLeader { leader: self.leader });
        };
        if leader_state.pending_reads.len() >= MAX_PENDING_COMMANDS {
            self.effects.push_back(LedgerEffect::ReadFailed { context });
            return Ok(());
        }
        leader_state.read_round = ReadRound(leader_state.read_round.0 + 1);
        // A new leader's commit index may be too low until its no-op entry is committed, so the
        // read waits for that entry too.
        let index = self.commit_index.max(leader_state.noop_index);
        leader_state.pending_reads.push_back(PendingRead {
            caller_token: context,
            round: leader_state.read_round,
            required_commit_index: index,
        });
        self.follower_ids().into_iter().for_each(|to| self.send_heartbeat(to));
        self.complete_confirmed_reads();
        self.flush_state_changes();
        Ok(())
    }

    /// A read is ready once a majority has acknowledged its round and its index is committed.
    pub(super) fn complete_confirmed_reads(&mut self) {
        let RoleState::Leader(leader_state) = &mut self.role_state else { return };
        if leader_state.pending_reads.is_empty() {
            return;
        }
        let voters = self.log.configuration().0.voter_ids();
        let confirmed = quorum::highest_reached_by_majority(&voters, |m| {
            let local = (m == self.settings.local_id).then_some(leader_state.read_round);
            local.or_else(|| leader_state.follower_progress.get(&m).and_then(|p| p.acked_round))
        });
        let Some(confirmed) = rules::r7_confirmed_read_round(confirmed, leader_state.read_round)
        else {
            return;
        };
        let commit = self.commit_index;
        while let Some(r) = leader_state
            .pending_reads
            .pop_front_if(|r| r.round <= confirmed && r.required_commit_index <= commit)
        {
            let PendingRead { caller_token: context, required_commit_index: index, .. } = r;
            self.effects.push_back(LedgerEffect::ReadReady { context, index });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::ids::MemberId;

    fn filter_read_results(effects: &[LedgerEffect]) -> Vec<LedgerEffect> {
        let read = |e: &&LedgerEffect| {
            matches!(e, LedgerEffect::ReadReady { .. } | LedgerEffect::ReadFailed { .. })
        };
        effects.iter().filter(read).cloned().collect()
    }

    #[test]
    fn read_waits_for_majority_to_acknowledge_its_round() {
        let mut node = leader_of_three();
        persist_all(&mut node, 201);
        node.receive(at_ms(202), MemberId(2), matched_reply(1, 2, 0));
        node.request_read(at_ms(203), 77).unwrap();
        assert_eq!(filter_read_results(&drain_effects(&mut node)), []);
        node.receive(at_ms(204), MemberId(3), matched_reply(1, 2, 0));
        assert_eq!(
            filter_read_results(&drain_effects(&mut node)),
            [],
            "an answer to what was asked before the read"
        );
        node.receive(at_ms(205), MemberId(3), matched_reply(1, 2, 1));
        let ready = LedgerEffect::ReadReady { context: 77, index: LogIndex(2) };
        assert_eq!(filter_read_results(&drain_effects(&mut node)), [ready]);
    }

    #[test]
    fn read_waits_for_new_leaders_noop_to_commit() {
        let mut node = leader_of_three();
        node.request_read(at_ms(201), 1).unwrap();
        node.receive(at_ms(202), MemberId(2), matched_reply(1, 1, 1));
        assert_eq!(filter_read_results(&drain_effects(&mut node)), []);
        persist_all(&mut node, 203);
        node.receive(at_ms(204), MemberId(2), matched_reply(1, 2, 1));
        let ready = LedgerEffect::ReadReady { context: 1, index: LogIndex(2) };
        assert_eq!(filter_read_results(&drain_effects(&mut node)), [ready]);
    }

    #[test]
    fn pending_reads_fail_when_leader_steps_down() {
        let mut node = leader_of_three();
        node.request_read(at_ms(201), 1).unwrap();
        drain_effects(&mut node);
        node.receive(at_ms(202), MemberId(2), append_request(2, (1, 0), &[], 1));
        assert_eq!(
            filter_read_results(&drain_effects(&mut node)),
            [LedgerEffect::ReadFailed { context: 1 }]
        );
        assert_eq!(node.request_read(at_ms(203), 2), Err(NotLeader { leader: Some(MemberId(2)) }));
    }
}
