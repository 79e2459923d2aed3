//! Computes the membership of the next ring from the connectivity that the nodes report.
//!
//! A ring needs a path between any two of its members. If a path is missing, the nodes are split
//! into cliques: first the best fully connected set, then the best set among the rest, and so on.
//! All nodes compute this from the same reports, so one missing path excludes only one node.
//!
//! Sets are ranked by these criteria, in order: quorate, larger, more members from the same
//! previous ring, lower node ids. The search is exhaustive, up to `MAX_CLIQUE_SEARCH_STEPS`. It
//! represents each set as a 32-bit mask, because a site has at most 32 nodes.

use std::collections::BTreeMap;

use crate::ids::{NodeId, NodeSet, RingId};
use crate::limits::{MAX_CLIQUE_SEARCH_STEPS, MAX_NODES};
use crate::wire::NodeReport;

/// Returns the clique that contains `local_id`. If that node has no report or has left, it is the
/// only member.
pub(crate) fn local_clique(reports: &BTreeMap<NodeId, NodeReport>, local_id: NodeId) -> NodeSet {
    let graph = ConnectivityGraph::new(reports);
    let Some(index) = graph.node_reports.iter().position(|r| r.node == local_id) else {
        return NodeSet::from([local_id]);
    };
    let mut remaining = graph.all_nodes_mask();
    loop {
        let best = graph.best_clique(remaining);
        if best >> index & 1 == 1 {
            return graph.node_ids_in_mask(best);
        }
        assert!(best & remaining != 0, "the best clique must not be empty");
        remaining &= !best;
    }
}

struct ConnectivityGraph<'a> {
    node_reports: Vec<&'a NodeReport>,
    /// For each node, a bit mask of the nodes with which it has a path in both directions.
    neighbor_masks: Vec<u32>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CliqueRank {
    has_vote_majority: bool,
    size: u32,
    max_members_from_same_ring: usize,
    /// The clique's bit mask with its bits in reverse order. Low node ids thus become the most
    /// significant bits, so they win if all other criteria are equal.
    low_id_preference: u32,
}

impl<'a> ConnectivityGraph<'a> {
    fn new(reports: &'a BTreeMap<NodeId, NodeReport>) -> Self {
        let nodes: Vec<&NodeReport> =
            reports.values().filter(|r| !r.has_left).take(MAX_NODES).collect();
        let bit = |n: &NodeId| nodes.binary_search_by_key(n, |r| r.node).map_or(0, |i| 1u32 << i);
        let reachable: Vec<u32> =
            nodes.iter().map(|r| r.reachable_nodes.iter().map(bit).sum()).collect();
        let is_connected =
            |a: usize, b: usize| a != b && reachable[a] >> b & 1 == 1 && reachable[b] >> a & 1 == 1;
        let neighbors = |a| (0..nodes.len()).filter(|b| is_connected(a, *b)).map(|b| 1 << b).sum();
        let neighbors = (0..nodes.len()).map(neighbors).collect();
        Self { node_reports: nodes, neighbor_masks: neighbors }
    }

    fn all_nodes_mask(&self) -> u32 {
        (0..self.node_reports.len()).map(|i| 1 << i).sum()
    }

    fn reports_in_mask(&self, mask: u32) -> impl Iterator<Item = &'a NodeReport> + Clone {
        self.node_reports
            .iter()
            .enumerate()
            .filter(move |(i, _)| mask >> i & 1 == 1)
            .map(|(_, r)| *r)
    }

    fn node_ids_in_mask(&self, mask: u32) -> NodeSet {
        self.reports_in_mask(mask).map(|r| r.node).collect()
    }

    fn rank_clique(&self, mask: u32) -> CliqueRank {
        let members = self.reports_in_mask(mask);
        let votes: u32 = members.clone().map(|r| r.votes).sum();
        let expected = members.clone().map(|r| r.expected_votes).max().unwrap_or(0);
        let mut rings: BTreeMap<RingId, usize> = BTreeMap::new();
        members.for_each(|r| *rings.entry(r.installed_ring).or_default() += 1);
        CliqueRank {
            has_vote_majority: votes * 2 > expected,
            size: mask.count_ones(),
            max_members_from_same_ring: rings.into_values().max().unwrap_or(0),
            low_id_preference: mask.reverse_bits(),
        }
    }

    /// Returns the clique with the highest `CliqueRank` that the search finds among `candidates`.
    /// Both sets are bit masks, in which bit `i` stands for `node_reports[i]`.
    fn best_clique(&self, candidates: u32) -> u32 {
        let mut found = (None, 0);
        let mut steps_remaining = MAX_CLIQUE_SEARCH_STEPS;
        self.bron_kerbosch(0, candidates, 0, &mut found, &mut steps_remaining);
        found.1
    }

    /// Visits, with pivoting, the maximal cliques that contain `mask`, some of `candidates` and
    /// none of `excluded`. Keeps the best in `found`, and stops when `steps_remaining` runs out.
    fn bron_kerbosch(
        &self,
        mask: u32,
        mut candidates: u32,
        mut excluded: u32,
        found: &mut (Option<CliqueRank>, u32),
        steps_remaining: &mut u32,
    ) {
        if candidates | excluded == 0 {
            let rank = self.rank_clique(mask);
            if found.0.as_ref().is_none_or(|best| rank > *best) {
                *found = (Some(rank), mask);
            }
            return;
        }
        let pivot = indices_of_set_bits(candidates | excluded)
            .max_by_key(|i| (self.neighbor_masks[*i] & candidates).count_ones());
        let skip = pivot.map_or(0, |p| self.neighbor_masks[p]);
        for i in indices_of_set_bits(candidates & !skip) {
            if *steps_remaining == 0 && found.0.is_some() {
                return;
            }
            *steps_remaining = steps_remaining.saturating_sub(1);
            let neighbors = self.neighbor_masks[i];
            self.bron_kerbosch(
                mask | 1 << i,
                candidates & neighbors,
                excluded & neighbors,
                found,
                steps_remaining,
            );
            candidates &= !(1 << i);
            excluded |= 1 << i;
        }
    }
}

fn indices_of_set_bits(mask: u32) -> impl Iterator<Item = usize> {
    (0..32).filter(move |i| mask >> i & 1 == 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Nodes `1..=n` are fully connected except for `cuts`. Their previous ring is 1 unless `rings`
    /// lists another.
    fn build_reports(
        n: u32,
        cuts: &[(u32, u32)],
        rings: &[(u32, u64)],
    ) -> BTreeMap<NodeId, NodeReport> {
        let cut = |a, b| cuts.contains(&(a, b)) || cuts.contains(&(b, a));
        let report = |a| {
            let seq = rings.iter().find(|r| r.0 == a).map_or(1, |r| r.1);
            let report = NodeReport {
                node: NodeId(a),
                version: crate::wire::ReportVersion { incarnation: 1, counter: 1 },
                reachable_nodes: (1..=n).filter(|b| !cut(a, *b)).map(NodeId).collect(),
                proposed_members: None,
                installed_ring: RingId { seq, representative: NodeId(1) },
                highest_ring_seq: seq,
                lease_released_up_to_ring_seq: 0,
                votes: 1,
                expected_votes: n,
                has_left: false,
            };
            (NodeId(a), report)
        };
        (1..=n).map(report).collect()
    }

    fn all_cliques(reports: &BTreeMap<NodeId, NodeReport>) -> Vec<Vec<u32>> {
        let clique_of = |n: &NodeId| local_clique(reports, *n).into_iter().map(|n| n.0).collect();
        let mut cliques: Vec<Vec<u32>> = reports.keys().map(clique_of).collect();
        cliques.sort();
        cliques.dedup();
        cliques
    }

    #[test]
    fn one_missing_path_excludes_the_higher_node_id() {
        assert_eq!(all_cliques(&build_reports(3, &[(1, 2)], &[])), [vec![1, 3], vec![2]]);
        assert_eq!(all_cliques(&build_reports(5, &[(1, 2)], &[])), [vec![1, 3, 4, 5], vec![2]]);
    }

    #[test]
    fn existing_member_is_preferred_to_newcomer_with_lower_id() {
        assert_eq!(all_cliques(&build_reports(3, &[(1, 2)], &[(1, 7)])), [vec![1], vec![2, 3]]);
    }

    #[test]
    fn partition_yields_two_cliques() {
        let cuts = [(1, 3), (1, 4), (1, 5), (2, 3), (2, 4), (2, 5)];
        assert_eq!(all_cliques(&build_reports(5, &cuts, &[])), [vec![1, 2], vec![3, 4, 5]]);
    }

    #[test]
    fn worst_case_graph_of_32_nodes_yields_maximum_clique() {
        // Group the nodes in threes, and cut all paths within each group. Any choice of one node
        // per group is then a maximal clique, which gives more than 3^10 of them.
        let cuts: Vec<_> = (1..=32u32)
            .flat_map(|a| (a + 1..=32).map(move |b| (a, b)))
            .filter(|(a, b)| (a - 1) / 3 == (b - 1) / 3)
            .collect();
        assert_eq!(local_clique(&build_reports(32, &cuts, &[]), NodeId(1)).len(), 11);
    }

    proptest! {
        #[test]
        fn best_clique_matches_brute_force(
            cuts in proptest::collection::vec((1..=7u32, 1..=7u32), 0..14)
        ) {
            let cuts: Vec<_> = cuts.into_iter().filter(|(a, b)| a != b).collect();
            let reports = build_reports(7, &cuts, &[]);
            let graph = ConnectivityGraph::new(&reports);
            let is_clique = |mask: &u32| {
                indices_of_set_bits(*mask).all(|i| mask & !(1 << i) & !graph.neighbor_masks[i] == 0)
            };
            let best = (1..1u32 << 7).filter(is_clique).max_by_key(|s| graph.rank_clique(*s));
            prop_assert_eq!(Some(graph.best_clique(graph.all_nodes_mask())), best);
        }
    }
}
