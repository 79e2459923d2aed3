//! Hashes the state that determines a ledger's future behaviour, so that the model checker can
//! recognize states that it has visited.
//!
//! A deadline is hashed only if it changes what a call does, and only as "passed" or "not passed".
//! This applies to the last contact with a leader, the delay between changes of voters (R11), and
//! the timeouts of a snapshot part and of a leadership transfer. The times of elections and
//! heartbeats are omitted, because the model lets them happen at any moment. Record counts are
//! hashed relative to the last durable record.

use std::hash::{Hash, Hasher};

use super::follower::IncomingSnapshot;
use super::leader::LeaderState;
use super::progress::{FollowerProgress, ReplicationMode};
use super::{Ledger, PersistProgress, RoleState};
use crate::ids::LogIndex;
use crate::time::VoterTime;

impl Ledger {
    /// Hashes all state that affects future behaviour.
    ///
    /// # Panics
    ///
    /// Panics if the driver has not drained all effects.
    pub fn hash_state(&self, now: VoterTime, hasher: &mut impl Hasher) {
        let Self {
            settings,
            now: _,
            hard_state,
            hard_state_dirty,
            log,
            commit_index,
            persist_progress,
            role_state: state,
            leader,
            announced_leader,
            last_leader_contact,
            election_deadline,
            election_timer_resets: _, // only randomizes election timeouts
            incoming_snapshot,
            voters_changed_at,
            latest_entry_wall_ms: wall_ms,
            effects,
        } = self;
        assert!(effects.is_empty(), "effects are drained after each call");
        (
            settings.local_id,
            settings.may_lead,
            hard_state_dirty,
            commit_index,
            leader,
            announced_leader,
            wall_ms,
        )
            .hash(hasher);
        (hard_state.raft_term, hard_state.voted_for, hard_state.commit_hint).hash(hasher);
        let is_recent = |t: VoterTime| now.since(t) < settings.min_election_timeout;
        (last_leader_contact.is_some_and(is_recent), election_deadline.is_some()).hash(hasher);
        let waits = |t: VoterTime| now.since(t) < settings.voter_change_delay;
        voters_changed_at.is_some_and(waits).hash(hasher);
        (log.snapshot_index(), log.base_index(), log.raft_term_at(log.base_index())).hash(hasher);
        log.entries_between(LogIndex(0), log.last_index()).for_each(|e| e.hash(hasher));
        persist_progress.hash_state(hasher);
        if let Some(IncomingSnapshot { transfer_id: identity, bytes }) = incoming_snapshot {
            (identity, bytes).hash(hasher);
        }
        match state {
            RoleState::Follower => 0_u8.hash(hasher),
            RoleState::PreCandidate(tally) => (1_u8, &tally.granted_by).hash(hasher),
            RoleState::Candidate(tally) => {
                let records_until_vote = tally
                    .self_vote_record_number
                    .saturating_sub(persist_progress.durable_record_count);
                (2_u8, &tally.granted_by, records_until_vote).hash(hasher);
            }
            RoleState::Leader(leader_state) => {
                3_u8.hash(hasher);
                self.hash_leader_state(leader_state, now, hasher);
            }
        }
    }

    fn hash_leader_state(
        &self,
        leader_state: &LeaderState,
        now: VoterTime,
        hasher: &mut impl Hasher,
    ) {
        let LeaderState {
            follower_progress: progress,
            noop_index: noop,
            read_round: round,
            pending_reads: reads,
            next_heartbeat_at: _,
            transfer,
        } = leader_state;
        (noop, round).hash(hasher);
        for r in reads {
            (r.caller_token, r.round, r.required_commit_index).hash(hasher);
        }
        if let Some(t) = transfer {
            (t.successor, t.timeout_now_sent, t.deadline <= now).hash(hasher);
        }
        for (id, p) in progress {
            // `last_reply_at` is omitted: it only decides when a leader steps down, and the model
            // lets that happen at any moment.
            let FollowerProgress {
                match_index: matched,
                next_index: next,
                mode,
                last_reply_at: _,
                acked_round: round,
                sent_commit_index,
            } = p;
            (id, matched, next, round, sent_commit_index).hash(hasher);
            match mode {
                ReplicationMode::Probe { is_awaiting_reply: is_pending } => {
                    (0_u8, is_pending).hash(hasher);
                }
                ReplicationMode::Stream { inflight_last_indexes: inflight } => {
                    (1_u8, inflight).hash(hasher);
                }
                ReplicationMode::Snapshot { snapshot, offset, sent_at } => {
                    let overdue = now.since(*sent_at) >= self.settings.min_election_timeout;
                    (2_u8, snapshot.last_index, offset, overdue).hash(hasher);
                }
            }
        }
    }
}

impl PersistProgress {
    fn hash_state(&self, hasher: &mut impl Hasher) {
        let Self {
            emitted_record_count: emitted,
            durable_record_count: durable,
            durable_index: index,
            pending_records: pending,
        } = self;
        (emitted - durable, index).hash(hasher);
        for (n, covers) in pending {
            (n.saturating_sub(*durable), covers).hash(hasher);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hash::DefaultHasher;

    use super::super::testing::*;
    use super::super::{DurableLedger, LedgerSettings};
    use super::*;

    fn state_digest(node: &Ledger, now: u64) -> u64 {
        let mut h = DefaultHasher::new();
        node.hash_state(at_ms(now), &mut h);
        h.finish()
    }

    #[test]
    fn digest_ignores_seed_and_clock_but_tracks_leader_contact() {
        let mut node = founding_ledger(3);
        drain_effects(&mut node);
        let other = LedgerSettings { seed: 99, ..settings_for(1) };
        let mut same = Ledger::new(
            other,
            DurableLedger::from_founding(config_with_voters(3).with_simulated_keys()),
            at_ms(5_000),
        );
        drain_effects(&mut same);
        assert_eq!(
            state_digest(&node, 0),
            state_digest(&same, 5_000),
            "clock and seed are irrelevant"
        );
        node.receive(at_ms(1), crate::ids::MemberId(2), append_request(1, (1, 0), &[], 1));
        drain_effects(&mut node);
        let with_live_leader = state_digest(&node, 2);
        assert_eq!(with_live_leader, state_digest(&node, 100));
        assert_ne!(
            with_live_leader,
            state_digest(&node, 101),
            "a leader heard lately is a reason to refuse votes"
        );
    }
}
