//! Decides whether a ring is quorate: the rules of votequorum, as a function of its members'
//! states.

use crate::ids::{NodeId, NodeSet, Time};
use crate::io::{Quorum, QuorumReason};
use crate::settings::{TieBreaker, VoteRules};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) node: NodeId,
    pub(crate) votes: u32,
    pub(crate) expected_votes: u32,
    /// The member has not seen all nodes since it started or lost quorum.
    pub(crate) is_waiting_for_all: bool,
    /// The member's vote is not bound to any node outside this ring (see `quorum_lease`).
    pub(crate) is_vote_free: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct QuorumContext<'a> {
    pub(crate) rules: &'a VoteRules,
    pub(crate) configured_nodes: &'a NodeSet,
    /// Empty if no member has been in a quorate ring.
    pub(crate) last_quorate_members: &'a NodeSet,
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
    let arbitrator =
        if context.arbitrator_vote_deadline.is_some() { rules.arbitrator_votes } else { 0 };
    // The tie-breaking node counts only if its own vote is free. While that vote is bound to an
    // earlier ring, the node may still be breaking a tie in favour of that ring.
    let tie = |votes: u32, counts: fn(&Voter) -> bool| {
        let is_present = |node: &NodeId| members.iter().any(|m| m.node == *node && counts(m));
        tie_breaker_node(context)
            .filter(|node| votes > 0 && votes * 2 == expected && is_present(node))
    };
    // `wait_for_all` blocks quorum only while nodes are missing and no member has seen all of them
    // yet.
    if rules.waits_for_all()
        && present + rules.arbitrator_votes < expected
        && members.iter().all(|m| m.is_waiting_for_all)
    {
        return outcome(present, false, QuorumReason::WaitingForAll);
    }
    if free >= needed {
        let reason = if needed == 1 && expected == 2 {
            QuorumReason::TwoNode
        } else {
            QuorumReason::Majority
        };
        outcome(free, true, reason)
    } else if let Some(node) = tie(free, |m| m.is_vote_free) {
        outcome(free, true, QuorumReason::TieBreaker(node))
    } else if let Some(until) =
        context.arbitrator_vote_deadline.filter(|_| free + arbitrator >= needed)
    {
        outcome(free + arbitrator, true, QuorumReason::Arbitrator(until))
    } else if present + arbitrator >= needed || tie(present, |_| true).is_some() {
        outcome(free, false, QuorumReason::VotesBound)
    } else if present + rules.arbitrator_votes >= needed {
        outcome(present, false, QuorumReason::NeedsArbitrator)
    } else {
        outcome(present, false, QuorumReason::TooFewVotes)
    }
}

/// Returns the node whose partition wins a tie. With a list, that is the first listed node that was
/// in the last quorate ring. It need not be in this ring, because it may still be running in the
/// other partition.
fn tie_breaker_node(context: &QuorumContext<'_>) -> Option<NodeId> {
    match context.rules.tie_breaker.as_ref()? {
        TieBreaker::LowestId => context.configured_nodes.first().copied(),
        TieBreaker::HighestId => context.configured_nodes.last().copied(),
        TieBreaker::List(list) => {
            let is_present = |n: &&NodeId| {
                context.last_quorate_members.is_empty() || context.last_quorate_members.contains(n)
            };
            list.iter().find(is_present).copied()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_ids_up_to(n: u32) -> NodeSet {
        (1..=n).map(NodeId).collect()
    }

    fn voter(node: u32, expected: u32) -> Voter {
        Voter {
            node: NodeId(node),
            votes: 1,
            expected_votes: expected,
            is_waiting_for_all: false,
            is_vote_free: true,
        }
    }

    /// Returns (quorate, needed votes, reason) for `members` of a site of `n` nodes with one vote
    /// each.
    fn quorum_outcome(rules: &VoteRules, n: u32, members: &[u32]) -> (bool, u32, QuorumReason) {
        let nodes = node_ids_up_to(n);
        let context = QuorumContext {
            rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let expected = rules.expected_votes.unwrap_or(n + rules.arbitrator_votes);
        let members: Vec<Voter> = members.iter().map(|m| voter(*m, expected)).collect();
        let quorum = evaluate_quorum(&context, &members);
        (quorum.quorate, quorum.needed_votes, quorum.reason)
    }

    #[test]
    fn quorum_needs_strict_majority() {
        let rules = VoteRules::default();
        for (n, members, quorate, needed) in [
            (1, vec![1], true, 1),
            (2, vec![1], false, 2),
            (3, vec![1, 2], true, 2),
            (3, vec![3], false, 2),
            (4, vec![1, 2], false, 3),
            (5, vec![1, 2, 3], true, 3),
            (32, (1..=16).collect(), false, 17),
        ] {
            let reason = if quorate { QuorumReason::Majority } else { QuorumReason::TooFewVotes };
            assert_eq!(
                quorum_outcome(&rules, n, &members),
                (quorate, needed, reason),
                "{members:?} of {n}"
            );
        }
    }

    #[test]
    fn expected_votes_are_max_of_expectations_and_present_votes() {
        let rules = VoteRules::default();
        let nodes = node_ids_up_to(5);
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let quorum = evaluate_quorum(&context, &[voter(1, 3), voter(2, 5)]);
        assert_eq!((quorum.quorate, quorum.expected_votes, quorum.needed_votes), (false, 5, 3));
        let quorum =
            evaluate_quorum(&context, &[voter(1, 1), voter(2, 1), voter(3, 1), voter(4, 1)]);
        assert_eq!((quorum.quorate, quorum.expected_votes, quorum.needed_votes), (true, 4, 3));
    }

    #[test]
    fn two_node_is_quorate_alone_after_both_were_seen() {
        let rules = VoteRules { two_node: true, ..VoteRules::default() };
        assert_eq!(quorum_outcome(&rules, 2, &[2]), (true, 1, QuorumReason::TwoNode));
        let nodes = node_ids_up_to(2);
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let waiting = Voter { is_waiting_for_all: true, ..voter(2, 2) };
        assert_eq!(
            evaluate_quorum(&context, std::slice::from_ref(&waiting)).reason,
            QuorumReason::WaitingForAll
        );
        let both = [Voter { node: NodeId(1), ..waiting.clone() }, waiting];
        assert!(evaluate_quorum(&context, &both).quorate);
    }

    #[test]
    fn wait_for_all_ends_if_one_member_has_seen_all_nodes() {
        let rules = VoteRules { wait_for_all: true, ..VoteRules::default() };
        let nodes = node_ids_up_to(3);
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let waiting = |n| Voter { is_waiting_for_all: true, ..voter(n, 3) };
        assert_eq!(
            evaluate_quorum(&context, &[waiting(1), waiting(2)]).reason,
            QuorumReason::WaitingForAll
        );
        assert!(evaluate_quorum(&context, &[waiting(1), voter(2, 3)]).quorate);
        assert!(evaluate_quorum(&context, &[waiting(1), waiting(2), waiting(3)]).quorate);
    }

    #[test]
    fn half_of_votes_is_quorate_with_tie_breaker() {
        let list = || TieBreaker::List(vec![NodeId(3), NodeId(1)]);
        for (breaker, members, node) in [
            (TieBreaker::LowestId, [1, 4], Some(1)),
            (TieBreaker::LowestId, [2, 3], None),
            (TieBreaker::HighestId, [1, 4], Some(4)),
            (list(), [2, 3], Some(3)),
            (list(), [1, 2], None), // node 3 was in the last quorate ring, so its side wins
        ] {
            let rules = VoteRules { tie_breaker: Some(breaker), ..VoteRules::default() };
            let reason =
                node.map_or(QuorumReason::TooFewVotes, |n| QuorumReason::TieBreaker(NodeId(n)));
            assert_eq!(
                quorum_outcome(&rules, 4, &members),
                (node.is_some(), 3, reason),
                "{members:?}"
            );
        }
    }

    #[test]
    fn half_of_votes_is_quorate_only_with_arbitrator_vote() {
        let rules = VoteRules { arbitrator_votes: 1, ..VoteRules::default() };
        assert_eq!(quorum_outcome(&rules, 4, &[1, 2]).2, QuorumReason::NeedsArbitrator);
        assert_eq!(quorum_outcome(&rules, 4, &[1]).2, QuorumReason::TooFewVotes);
        assert_eq!(quorum_outcome(&rules, 4, &[1, 2, 3]).2, QuorumReason::Majority);
        let (nodes, until) = (node_ids_up_to(4), Time::from_nanos(9));
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: Some(until),
        };
        let quorum = evaluate_quorum(&context, &[voter(1, 5), voter(2, 5)]);
        assert_eq!(
            (quorum.quorate, quorum.votes, quorum.reason),
            (true, 3, QuorumReason::Arbitrator(until))
        );
    }

    #[test]
    fn bound_vote_does_not_count() {
        let rules = VoteRules::default();
        let nodes = node_ids_up_to(3);
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let bound = Voter { is_vote_free: false, ..voter(2, 3) };
        assert_eq!(
            evaluate_quorum(&context, &[voter(1, 3), bound]).reason,
            QuorumReason::VotesBound
        );
    }

    #[test]
    fn tie_breaker_with_bound_vote_does_not_break_tie() {
        let rules = VoteRules { tie_breaker: Some(TieBreaker::LowestId), ..VoteRules::default() };
        let nodes = node_ids_up_to(4);
        let context = QuorumContext {
            rules: &rules,
            configured_nodes: &nodes,
            last_quorate_members: &nodes,
            arbitrator_vote_deadline: None,
        };
        let bound = Voter { is_vote_free: false, ..voter(1, 4) };
        let quorum = evaluate_quorum(&context, &[bound.clone(), voter(2, 4), voter(3, 4)]);
        assert!(!quorum.quorate, "1 and 4 may be quorate through the same tie breaker: {quorum:?}");
        let free = Voter { is_vote_free: true, ..bound };
        assert!(
            evaluate_quorum(
                &context,
                &[free, voter(2, 4), Voter { is_vote_free: false, ..voter(3, 4) }]
            )
            .quorate
        );
    }
}
