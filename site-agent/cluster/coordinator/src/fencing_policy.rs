//! Decides which nodes are not switched off, whatever the configuration and the plan say.
//!
//! A site that switches off its own majority has no service left to protect. A plan that asks for
//! that nearly always comes from a mistake, such as a wrong file or parameter. So a plan may switch
//! off live members only while the rest keeps quorum.
//!
//! A node that has not been seen since the site started is also spared for a grace period, because
//! it is probably still booting.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use tierce_remedy::Tierce;
use tierce_ring::{Quorum, VoteRules};

/// A fencing that the plan calls for, but that the coordinator does not execute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithheldFencing {
    pub node: String,
    pub fencing_reason: String,
    pub withhold_reason: WithholdReason,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WithholdReason {
    /// The node has not been seen since the site started, and the boot grace period is still
    /// running.
    MayBeBooting {
        /// The end of the grace period, as Unix time in seconds.
        until: i64,
    },
    /// Switching off all of `targets` would leave the remaining nodes without quorum.
    WouldLoseQuorum {
        /// All online nodes that the plan would fence.
        targets: Vec<String>,
    },
}

impl fmt::Display for WithheldFencing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, fencing_reason: reason, withhold_reason } = self;
        match withhold_reason {
            WithholdReason::MayBeBooting { until } => {
                let seconds_of_day = until.rem_euclid(24 * 3600);
                let (hour, minute, second) =
                    (seconds_of_day / 3600, seconds_of_day / 60 % 60, seconds_of_day % 60);
                write!(
                    f,
                    "{node} was not seen since the site began and may be booting: the site waits \
                     until {hour:02}:{minute:02}:{second:02} UTC, then fences it; if you know that \
                     it is off: {}",
                    Tierce::NodesConfirmOff(&node)
                )
            }
            WithholdReason::WouldLoseQuorum { targets: all } => write!(
                f,
                "{node} is not switched off ({reason}): without {} the site would have no quorum; \
                 check whether the last configuration change was intended",
                all.join(", ")
            ),
        }
    }
}

#[derive(Debug)]
pub(crate) struct FencingContext<'a> {
    pub(crate) vote_rules: &'a VoteRules,
    pub(crate) quorum: Quorum,
    pub(crate) votes_by_online_node: BTreeMap<&'a str, u32>,
    pub(crate) nodes_unseen_since_site_start: BTreeSet<&'a str>,
    /// Nodes whose fencing was requested explicitly, through the `terminate` attribute.
    pub(crate) explicitly_requested_targets: BTreeSet<&'a str>,
    /// When the boot grace period ends, as Unix time in seconds. `None` outside that period.
    pub(crate) boot_grace_end: Option<i64>,
}

impl FencingContext<'_> {
    /// Half of the votes suffices, because the fencing itself decides the tie.
    fn has_quorum_without(&self, excluded: &[&str]) -> bool {
        let remaining =
            self.votes_by_online_node.iter().filter(|(name, _)| !excluded.contains(name));
        let votes: u32 = remaining.map(|(_, votes)| votes).sum();
        votes > 0 && votes + self.vote_rules.arbitrator_votes >= self.quorum.needed_votes
    }
}

/// Returns the planned fencings that must not be executed. `planned` maps the name of each target
/// node to the scheduler's reason for fencing it.
pub(crate) fn select_fencings_to_withhold(
    context: &FencingContext<'_>,
    planned: &BTreeMap<String, String>,
) -> Vec<WithheldFencing> {
    let online = planned
        .keys()
        .map(String::as_str)
        .filter(|name| context.votes_by_online_node.contains_key(name));
    let online: Vec<&str> = online.collect();
    let requested =
        online.iter().copied().filter(|name| context.explicitly_requested_targets.contains(name));
    let requested: Vec<&str> = requested.collect();
    // If fencing all online targets would cost quorum, allow just those that an operator has
    // requested, provided that the other nodes keep quorum.
    let allowed: &[&str] = match () {
        () if online.is_empty() || context.has_quorum_without(&online) => &online,
        () if !requested.is_empty() && context.has_quorum_without(&requested) => &requested,
        () => &[],
    };
    let withhold_reason = |name: &str| {
        if online.contains(&name) {
            let all_targets = || online.iter().map(|name| (*name).to_owned()).collect();
            return (!allowed.contains(&name))
                .then(|| WithholdReason::WouldLoseQuorum { targets: all_targets() });
        }
        let may_be_booting = context.nodes_unseen_since_site_start.contains(name)
            && !context.explicitly_requested_targets.contains(name);
        context
            .boot_grace_end
            .filter(|_| may_be_booting)
            .map(|until| WithholdReason::MayBeBooting { until })
    };
    let withheld = |(node, reason): (&String, &String)| {
        let (node, reason) = (node.clone(), reason.clone());
        withhold_reason(&node).map(|withhold_reason| WithheldFencing {
            node,
            fencing_reason: reason,
            withhold_reason,
        })
    };
    planned.iter().filter_map(withheld).collect()
}

#[cfg(test)]
mod tests {
    use tierce_ring::QuorumReason;

    use super::*;

    /// Each node has one vote. The boot grace period is running, and node n9 has not been seen
    /// since the site started.
    fn nodes_spared_from_fencing(
        rules: &VoteRules,
        node_count: u32,
        alive: &[u32],
        planned: &[u32],
    ) -> Vec<String> {
        let name = |n: &u32| format!("n{n}");
        let expected = node_count + rules.arbitrator_votes;
        let needed = if rules.two_node { 1 } else { expected / 2 + 1 };
        let quorum = Quorum {
            quorate: true,
            votes: 0,
            expected_votes: expected,
            needed_votes: needed,
            reason: QuorumReason::Majority,
        };
        let names: Vec<String> = alive.iter().map(name).collect();
        let context = FencingContext {
            vote_rules: rules,
            quorum,
            votes_by_online_node: names.iter().map(|name| (name.as_str(), 1)).collect(),
            nodes_unseen_since_site_start: BTreeSet::from(["n9"]),
            explicitly_requested_targets: BTreeSet::new(),
            boot_grace_end: Some(100),
        };
        let planned = planned.iter().map(|n| (name(n), "why".to_owned())).collect();
        select_fencings_to_withhold(&context, &planned)
            .into_iter()
            .map(|withheld| withheld.node)
            .collect()
    }

    #[test]
    fn fencing_is_withheld_if_remaining_nodes_would_lose_quorum() {
        let rules = VoteRules::default();
        assert_eq!(nodes_spared_from_fencing(&rules, 3, &[1, 2, 3], &[2]), [""; 0]);
        assert_eq!(nodes_spared_from_fencing(&rules, 3, &[1, 2, 3], &[1, 2]), ["n1", "n2"]);
        assert_eq!(
            nodes_spared_from_fencing(&rules, 3, &[1, 2], &[2, 3]),
            ["n2"],
            "3 is dead already"
        );
        assert_eq!(nodes_spared_from_fencing(&rules, 5, &[1, 2, 3, 4, 5], &[1, 5]), [""; 0]);
        assert_eq!(nodes_spared_from_fencing(&rules, 1, &[1], &[1]), ["n1"]);
    }

    #[test]
    fn half_may_be_fenced_only_if_vote_rules_keep_other_half_quorate() {
        let (all, plain) = ([1, 2], VoteRules::default());
        assert_eq!(
            nodes_spared_from_fencing(&plain, 2, &all, &[2]),
            ["n2"],
            "1 would have no quorum without it"
        );
        let two_node = VoteRules { two_node: true, ..plain.clone() };
        let arbitrator = VoteRules { arbitrator_votes: 1, ..plain };
        for rules in [two_node, arbitrator] {
            assert_eq!(nodes_spared_from_fencing(&rules, 2, &all, &[2]), [""; 0]);
            assert_eq!(nodes_spared_from_fencing(&rules, 2, &all, &all), ["n1", "n2"]);
        }
    }

    #[test]
    fn unseen_node_is_not_fenced_during_boot_grace() {
        let rules = VoteRules::default();
        assert_eq!(nodes_spared_from_fencing(&rules, 9, &[1, 2, 3, 4, 5], &[8, 9]), ["n9"]);
        let withheld = WithheldFencing {
            node: "n9".to_owned(),
            fencing_reason: String::new(),
            withhold_reason: WithholdReason::MayBeBooting { until: 1_700_000_000 },
        };
        assert!(withheld.to_string().contains("until 22:13:20 UTC"), "{withheld}");
    }
}
