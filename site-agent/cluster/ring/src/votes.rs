//! Decides whether a ring is quorate, as a function of its members' states.
//!
//! A ring with exactly half of the votes needs the arbitrator's vote, or the proof that the other
//! half is off. The two never favour different halves: a node that was off is a *newcomer* until it
//! has been in a quorate ring, and the arbitrator's vote does not count for a ring with a newcomer.

use crate::ids::Time;
use crate::io::{Quorum, QuorumReason};
use crate::settings::VoteRules;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) votes: u32,
    pub(crate) expected_votes: u32,
    /// The member has not been in a quorate ring since it started.
    pub(crate) is_newcomer: bool,
    /// The member's vote is not bound to any node outside this ring (see `quorum_lease`).
    pub(crate) is_vote_free: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct QuorumContext<'a> {
    pub(crate) rules: &'a VoteRules,
    pub(crate) are_absent_nodes_off: bool,
    /// When the arbitrator's vote for this ring expires. `None` if the ring does not have that
    /// vote.
    pub(crate) arbitrator_vote_deadline: Option<Time>,
}

pub(crate) fn evaluate_quorum(context: &QuorumContext<'_>, members: &[Voter]) -> Quorum {
    let rules = context.rules;
    let present: u32 = members.iter().map(|m| m.votes).sum();
    let expected = members.iter().map(|m| m.expected_votes).max().unwrap_or(0).max(present);
    let needed = if rules.two_node && expected <= 2 { 1 } else { expected / 2 + 1 };
    let outcome = |votes, quorate, reason| Quorum {
        quorate,
        votes,
        expected_votes: expected,
        needed_votes: needed,
        reason,
    };

    let free: u32 = members.iter().filter(|m| m.is_vote_free).map(|m| m.votes).sum();
    let is_tied = present * 2 + rules.arbitrator_votes == expected
        && (rules.two_node || rules.arbitrator_votes > 0);
    let has_newcomer = members.iter().any(|m| m.is_newcomer);
    let (tie_votes, reason) = match context.arbitrator_vote_deadline {
        _ if !is_tied => (0, QuorumReason::Majority),
        _ if context.are_absent_nodes_off => (rules.arbitrator_votes, QuorumReason::AbsentNodesOff),
        _ if has_newcomer => return outcome(present, false, QuorumReason::NeedsProof),
        _ if rules.two_node => (0, QuorumReason::TwoNode),
        Some(until) => (rules.arbitrator_votes, QuorumReason::Arbitrator(until)),
        None => return outcome(present, false, QuorumReason::NeedsArbitrator),
    };
    if free + tie_votes >= needed {
        outcome(free + tie_votes, true, reason)
    } else if present + tie_votes >= needed {
        outcome(free, false, QuorumReason::VotesBound)
    } else {
        outcome(present, false, QuorumReason::TooFewVotes)
    }
}

#[cfg(test)]
mod tests {
    use QuorumReason::{
        AbsentNodesOff, Arbitrator, Majority, NeedsArbitrator, NeedsProof, TooFewVotes, TwoNode,
        VotesBound,
    };

    use super::*;

    fn voter(expected_votes: u32) -> Voter {
        Voter { votes: 1, expected_votes, is_newcomer: false, is_vote_free: true }
    }

    fn context(rules: &VoteRules) -> QuorumContext<'_> {
        QuorumContext { rules, are_absent_nodes_off: false, arbitrator_vote_deadline: None }
    }

    #[test]
    fn quorum_needs_strict_majority() {
        for (nodes, present, quorate, needed) in [
            (1, 1, true, 1),
            (2, 1, false, 2),
            (3, 2, true, 2),
            (3, 1, false, 2),
            (4, 2, false, 3),
            (5, 3, true, 3),
            (32, 16, false, 17),
        ] {
            let members = vec![voter(nodes); present];
            let quorum = evaluate_quorum(&context(&VoteRules::default()), &members);
            assert_eq!(
                (quorum.quorate, quorum.needed_votes, quorum.reason),
                (quorate, needed, if quorate { Majority } else { TooFewVotes }),
                "{present} of {nodes}"
            );
        }
    }

    #[test]
    fn expected_votes_are_max_of_expectations_and_present_votes() {
        let rules = VoteRules::default();
        let quorum = evaluate_quorum(&context(&rules), &[voter(3), voter(5)]);
        assert_eq!((quorum.quorate, quorum.expected_votes, quorum.needed_votes), (false, 5, 3));
        let quorum = evaluate_quorum(&context(&rules), &vec![voter(1); 4]);
        assert_eq!((quorum.quorate, quorum.expected_votes, quorum.needed_votes), (true, 4, 3));
    }

    #[test]
    fn two_node_is_quorate_alone_unless_it_is_a_newcomer() {
        let rules = VoteRules { two_node: true, ..VoteRules::default() };
        let newcomer = || Voter { is_newcomer: true, ..voter(2) };
        for (members, are_absent_nodes_off, expected) in [
            (vec![voter(2)], false, (true, TwoNode)),
            (vec![newcomer()], false, (false, NeedsProof)),
            (vec![newcomer()], true, (true, AbsentNodesOff)),
            (vec![newcomer(), newcomer()], false, (true, Majority)),
        ] {
            let context = QuorumContext { are_absent_nodes_off, ..context(&rules) };
            let quorum = evaluate_quorum(&context, &members);
            assert_eq!((quorum.quorate, quorum.reason), expected, "{members:?}");
        }
    }

    #[test]
    fn half_of_votes_needs_the_arbitrator_or_a_proof() {
        let rules = VoteRules { arbitrator_votes: 1, ..VoteRules::default() };
        let until = Time::from_nanos(9);
        let newcomer = || Voter { is_newcomer: true, ..voter(5) };
        let bound = || Voter { is_vote_free: false, ..voter(5) };
        for (members, has_vote, are_absent_nodes_off, expected) in [
            (vec![voter(5), voter(5)], false, false, (false, NeedsArbitrator)),
            (vec![voter(5), voter(5)], true, false, (true, Arbitrator(until))),
            (vec![voter(5), newcomer()], true, false, (false, NeedsProof)),
            (vec![voter(5), newcomer()], false, true, (true, AbsentNodesOff)),
            (vec![voter(5), bound()], true, true, (false, VotesBound)),
            (vec![voter(5)], true, true, (false, TooFewVotes)),
            (vec![newcomer(); 3], false, false, (true, Majority)),
        ] {
            let arbitrator_vote_deadline = has_vote.then_some(until);
            let context =
                QuorumContext { rules: &rules, are_absent_nodes_off, arbitrator_vote_deadline };
            let quorum = evaluate_quorum(&context, &members);
            assert_eq!((quorum.quorate, quorum.reason), expected, "{members:?}");
        }
    }
}
