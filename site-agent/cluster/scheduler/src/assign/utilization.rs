//! Placement by node capacity and resource utilization.

use std::cmp::{Ordering, Reverse};
use std::collections::HashMap;

use tierce_cib::values::INFINITY;

use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{NodeScore, NodeScores, ResourceKind};
use crate::options::PlacementStrategy;
use crate::score_row::BuiltinScoreRule;

/// Sort key for the assignment order. Fields compare in order, and higher values sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AssignmentRank {
    priority: Reverse<i32>,
    current_node_score: Reverse<i32>,
    node_scores: Vec<Reverse<i32>>,
}

impl<'a> Placer<'_, 'a> {
    /// Bans the nodes that cannot fit the resource plus everything that must run with it. If no
    /// node fits them all, only the resource itself has to fit, and the node with the most free
    /// capacity is returned as a tie-breaker.
    pub(super) fn ban_nodes_without_capacity(
        &mut self,
        rsc: RscIx,
        scores: &mut [NodeScore],
    ) -> Option<NodeIx> {
        if self.options.placement_strategy == PlacementStrategy::Default {
            return None;
        }
        let demand = self.colocated_utilization(rsc);
        let mut most_capacity: Option<NodeIx> = None;
        let mut fits_all = false;
        for node in
            self.nodes.keys().filter(|n| self.placement_view().is_node_available(scores, *n))
        {
            fits_all |= self.has_capacity(node, &demand);
            if most_capacity.is_none_or(|best| {
                self.placement_view().compare_capacity(node, best) == Ordering::Less
            }) {
                most_capacity = Some(node);
            }
        }
        let required = if fits_all { demand } else { self.rscs[rsc].utilization.clone() };
        for node in self.nodes.keys() {
            if scores[node.0 as usize].is_allowed && !self.has_capacity(node, &required) {
                scores[node.0 as usize].score = -INFINITY;
                if !fits_all || self.is_node_usable(node) {
                    self.placement[rsc].scores[node.0 as usize].score = -INFINITY;
                    self.placement[rsc]
                        .scores
                        .attribute_changes_to(BuiltinScoreRule::InsufficientCapacity);
                }
            }
        }
        most_capacity.filter(|n| !fits_all && self.placement_view().is_node_available(scores, *n))
    }

    /// A capacity that the node does not define counts as 0.
    fn has_capacity(&self, node: NodeIx, demand: &HashMap<&'a str, i64>) -> bool {
        let free = |name: &str| self.placement[node].free_capacity.get(name).copied().unwrap_or(0);
        demand.iter().all(|(name, amount)| *amount <= 0 || free(name) >= *amount)
    }

    /// Sums the utilization of `rsc` and of all unassigned resources that mandatory colocations
    /// connect it to.
    fn colocated_utilization(&self, rsc: RscIx) -> HashMap<&'a str, i64> {
        let mut sum = self.rscs[rsc].utilization.clone();
        let mut pending = vec![rsc];
        let mut visited = vec![rsc];
        while let Some(current) = pending.pop() {
            let primaries = self.colocations_as_dependent(current).into_iter().map(|ix| (ix, true));
            let dependents = self.colocations_as_primary(current).into_iter().map(|ix| (ix, false));
            for (ix, dependent) in primaries.chain(dependents) {
                let c = &self.constraints.colocations[ix];
                let other = if dependent { c.primary } else { c.dependent };
                if c.score >= INFINITY && !visited.contains(&other) {
                    self.add_colocated_utilization(other, &mut sum, &mut pending, &mut visited);
                }
            }
        }
        sum
    }

    /// Adds the utilization of the unassigned primitives in `rsc` to `sum`. A clone contributes one
    /// instance, and its colocations are not followed, because other instances may satisfy them.
    fn add_colocated_utilization(
        &self,
        rsc: RscIx,
        sum: &mut HashMap<&'a str, i64>,
        pending: &mut Vec<RscIx>,
        visited: &mut Vec<RscIx>,
    ) {
        visited.push(rsc);
        let resource = &self.rscs[rsc];
        let is_clone = matches!(resource.kind, ResourceKind::Clone | ResourceKind::Bundle);
        let mut parts = Vec::new();
        if !is_clone {
            self.collect_primitives(rsc, &mut parts);
        } else if let Some(first) =
            self.instances_of(rsc).first().filter(|c| self.placement[**c].is_undecided)
        {
            self.collect_primitives(*first, &mut parts);
        }
        for part in parts {
            if part != rsc && visited.contains(&part) {
                continue;
            }
            if self.placement[part].is_undecided {
                for (name, amount) in &self.rscs[part].utilization {
                    *sum.entry(*name).or_insert(0) += amount;
                }
            }
            if !is_clone {
                visited.push(part);
                pending.push(part);
            }
        }
    }

    /// Reorders the top-level resources by `AssignmentRank`, because earlier ones get capacity
    /// first.
    pub(super) fn sort_resources_by_assignment_rank(&mut self) {
        let mut keyed: Vec<(AssignmentRank, RscIx)> = Vec::new();
        let mut nodes: Vec<NodeIx> = self.nodes.keys().collect();
        nodes.sort_by(|a, b| self.compare_nodes_without_scores(*a, *b));
        for rsc in self.placement.assignment_order.clone() {
            let scores = self.scores_merged_with_primaries(rsc);
            let score_on = |n: NodeIx| {
                let entry = scores[n.0 as usize];
                if entry.is_allowed { entry.score } else { -INFINITY }
            };
            let current = self.running_nodes(rsc);
            let rank = AssignmentRank {
                priority: Reverse(self.placement[rsc].priority),
                current_node_score: Reverse(current.first().map_or(-INFINITY, |n| score_on(*n))),
                node_scores: nodes.iter().map(|n| Reverse(score_on(*n))).collect(),
            };
            keyed.push((rank, rsc));
        }
        keyed.sort_by(|a, b| a.0.cmp(&b.0));
        self.placement.assignment_order = keyed.into_iter().map(|k| k.1).collect();
    }

    /// Usable nodes sort first, then by free capacity under `balanced`, then by name.
    fn compare_nodes_without_scores(&self, a: NodeIx, b: NodeIx) -> Ordering {
        let usable = self.is_node_usable(b).cmp(&self.is_node_usable(a));
        let capacity = || match self.options.placement_strategy {
            PlacementStrategy::Balanced => self.placement_view().compare_capacity(a, b),
            _ => Ordering::Equal,
        };
        usable.then_with(capacity).then_with(|| self.nodes[a].name.cmp(&self.nodes[b].name))
    }

    /// The node scores of `rsc`, merged with those of the resources that it is colocated with. A
    /// group is represented by its last member.
    fn scores_merged_with_primaries(&mut self, rsc: RscIx) -> NodeScores {
        let resource = &self.rscs[rsc];
        let last =
            resource.children.last().copied().filter(|_| resource.kind == ResourceKind::Group);
        let representative = last.unwrap_or(rsc);
        let mut scores = self.placement[representative].scores.clone();
        let options =
            super::colocation::ScoreMergeOptions { follow_primaries: true, ..Default::default() };
        self.merge_colocated_scores(
            representative,
            representative,
            &mut scores,
            None,
            1.0,
            options,
        );
        scores
    }
}
