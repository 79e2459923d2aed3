//! Leadership transfer, so that a planned stop does not cost an election timeout.
//!
//! The leader stops taking decisions, brings the successor's log up to date and asks it to campaign
//! at once. This is best effort: after the maximum election timeout, the leader resumes its work.

use super::message::LedgerMessage;
use super::{Ledger, RoleState};
use crate::ids::{MemberId, RaftTerm};
use crate::time::VoterTime;

#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    pub(super) successor: MemberId,
    pub(super) deadline: VoterTime,
    pub(super) timeout_now_sent: bool,
}

impl Ledger {
    /// Does nothing unless this member leads and `to` is another voter.
    pub fn transfer_leadership(&mut self, now: VoterTime, to: MemberId) {
        self.advance_clock(now);
        let is_other_voter =
            to != self.settings.local_id && self.log.configuration().0.is_voter(to);
        let deadline = self.now + self.settings.max_election_timeout;
        if let RoleState::Leader(leader_state) = &mut self.role_state
            && is_other_voter
        {
            leader_state.transfer =
                Some(LeadershipTransfer { successor: to, deadline, timeout_now_sent: false });
            self.send_entries(to);
            self.send_timeout_now_if_caught_up();
        }
        self.flush_state_changes();
    }

    /// Proposals are rejected while this is true.
    pub fn is_transferring_leadership(&self) -> bool {
        matches!(&self.role_state, RoleState::Leader(leader) if leader.transfer.is_some())
    }

    /// Asks the successor to campaign once its log is complete.
    pub(super) fn send_timeout_now_if_caught_up(&mut self) {
        let (raft_term, last) = (self.hard_state.raft_term, self.log.last_index());
        let RoleState::Leader(leader_state) = &mut self.role_state else { return };
        let Some(transfer) =
            leader_state.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent)
        else {
            return;
        };
        if leader_state
            .follower_progress
            .get(&transfer.successor)
            .is_some_and(|p| p.match_index == last)
        {
            transfer.timeout_now_sent = true;
            let to = transfer.successor;
            self.send(to, LedgerMessage::TimeoutNow { raft_term });
        }
    }

    pub(super) fn on_timeout_now(&mut self, from: MemberId, raft_term: RaftTerm) {
        let is_from_leader = raft_term == self.hard_state.raft_term && self.leader == Some(from);
        if is_from_leader && self.may_campaign() {
            self.start_campaign(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::LedgerRole;
    use super::super::testing::*;
    use super::*;

    #[test]
    fn transfer_waits_for_successor_log_and_times_out() {
        let mut node = leader_of_three();
        persist_all(&mut node, 200);
        for_each([2, 3], |m| node.receive(at_ms(201), MemberId(m), matched_reply(1, 2, 0)));
        node.propose(at_ms(202), 0, vec![]).unwrap();
        node.transfer_leadership(at_ms(203), MemberId(3));
        assert!(
            !format_sent_messages(&drain_effects(&mut node))
                .iter()
                .any(|s| s.contains("campaign now"))
        );
        assert!(node.propose(at_ms(204), 0, vec![]).is_err(), "no decisions while handing over");
        node.receive(at_ms(205), MemberId(3), matched_reply(1, 3, 0));
        assert!(
            format_sent_messages(&drain_effects(&mut node))
                .contains(&"3: campaign now, Raft term is 1".to_owned())
        );
        node.receive(at_ms(206), MemberId(2), matched_reply(1, 3, 0));
        node.receive(at_ms(300), MemberId(2), matched_reply(1, 3, 0));
        node.tick(at_ms(403));
        assert!(node.propose(at_ms(403), 0, vec![]).is_ok(), "the transfer has timed out");
        drain_effects(&mut node);
    }

    #[test]
    fn transfer_to_self_or_non_voter_is_ignored() {
        let mut node = leader_of_three();
        persist_all(&mut node, 200);
        for_each([2, 3], |m| node.receive(at_ms(201), MemberId(m), matched_reply(1, 2, 0)));
        for successor in [1, 9] {
            node.transfer_leadership(at_ms(202), MemberId(successor));
            assert!(node.propose(at_ms(202), 0, vec![]).is_ok(), "{successor} is handed nothing");
        }
        drain_effects(&mut node);
    }

    #[test]
    fn timeout_now_starts_campaign_only_if_sent_by_leader() {
        let mut node = founding_ledger(3);
        node.receive(at_ms(1), MemberId(2), append_request(1, (1, 0), &[(2, 1)], 2));
        node.receive(at_ms(2), MemberId(3), LedgerMessage::TimeoutNow { raft_term: RaftTerm(1) });
        assert_eq!(node.role(), LedgerRole::Follower);
        drain_effects(&mut node);
        node.receive(at_ms(3), MemberId(2), LedgerMessage::TimeoutNow { raft_term: RaftTerm(1) });
        assert_eq!(node.role(), LedgerRole::Candidate);
        let requests = [2, 3].map(|to| format!("{to}: vote? Raft term 2 log 2@1 transfer"));
        assert_eq!(format_sent_messages(&drain_effects(&mut node)), requests);
    }
}
