//! Keeps a member's log current while its replies wait for a slow disk (S3).
//!
//! The leader answers a request with an ordinary append, and changes nothing in its record of the
//! member's progress. So the member counts towards no commit, no read and no quorum check.

use super::message::{AppendEntries, LedgerMessage};
use super::{Ledger, RoleState};
use crate::ids::{LogIndex, MemberId, RaftTerm};
use crate::time::VoterTime;

impl Ledger {
    /// Asks the leader for the entries after the local commit index, or all voters if no leader is
    /// known.
    pub fn request_catch_up(&mut self) {
        let (raft_term, commit_index) = (self.hard_state.raft_term, self.commit_index);
        for to in self.configuration().0.voter_ids() {
            if to != self.settings.local_id && self.leader.is_none_or(|leader| leader == to) {
                self.send(to, LedgerMessage::CatchUp { raft_term, commit_index });
            }
        }
    }

    /// Allows or forbids new campaigns. A current leadership is not affected.
    pub fn set_may_lead(&mut self, now: VoterTime, may_lead: bool) {
        let was_allowed = std::mem::replace(&mut self.settings.may_lead, may_lead);
        if may_lead && !was_allowed && self.next_tick_at().is_none() {
            self.advance_clock(now);
            self.restart_election_timer();
        }
    }

    pub(super) fn on_catch_up(&mut self, from: MemberId, sender_term: RaftTerm, after: LogIndex) {
        let RoleState::Leader(leader_state) = &self.role_state else { return };
        let (raft_term, round) = (self.hard_state.raft_term, leader_state.read_round);
        // The sender rejects appends of this Raft term, and its rejections wait for its disk. A
        // newer generation is different: it must not take effect before it is durable.
        if sender_term > raft_term && sender_term.generation() == raft_term.generation() {
            return self.advance_raft_term(sender_term);
        }
        // A committed entry is the same in both logs, so the append cannot be a mismatch.
        if after < self.log.last_index()
            && let Some(prev_raft_term) = self.log.raft_term_at(after)
        {
            let append = AppendEntries {
                raft_term,
                prev_index: after,
                prev_raft_term,
                entries: self.log.next_append_batch(after.next()),
                commit_index: self.commit_index,
                round,
            };
            self.send(from, LedgerMessage::Append(append));
        }
    }
}
