//! Selects the best node for a primitive and records the assignment.

use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{NodeScores, Role};
use crate::score_row::{ChoiceReason, NodeChoiceRationale};

impl Placer<'_, '_> {
    /// `prefer` wins if it is usable and scores no less than the best node.
    pub(crate) fn assign_best_node(
        &mut self,
        rsc: RscIx,
        prefer: Option<NodeIx>,
    ) -> Option<NodeIx> {
        let mut scores = self.placement[rsc].scores.clone();
        let most_capacity = self.ban_nodes_without_capacity(rsc, &mut scores);
        let prefer = prefer.or(most_capacity);
        let active = self.placement_view().current_node(rsc);
        let nodes = self.placement_view().ranked_allowed_nodes(&scores, active);
        let score = |n: NodeIx| scores[n.0 as usize].score;
        if let (Some(preferred), Some(best)) = (prefer, nodes.first().copied()) {
            let is_allowed = scores[preferred.0 as usize].is_allowed;
            if is_allowed
                && score(preferred) >= 0
                && score(preferred) >= score(best)
                && self.is_node_usable(preferred)
            {
                self.record_choice_rationale(
                    rsc,
                    &scores,
                    active,
                    &nodes,
                    ChoiceReason::PreferredNode,
                );
                self.set_assignment(rsc, Some(preferred), false, true);
                return self.placement[rsc].assigned_node;
            }
        }
        let mut chosen = nodes.first().copied();
        let mut reason = ChoiceReason::BestRanked;
        if let (Some(best), Some(running)) = (chosen, active) {
            // The current node wins a tie between positive scores, except for instances of a unique
            // clone, which spread out.
            let spread = self.rscs[rsc].parent.is_some_and(|p| self.rscs[p].globally_unique);
            if !spread
                && score(best) > 0
                && self.is_node_usable(best)
                && self.is_node_usable(running)
                && scores[running.0 as usize].is_allowed
                && score(running) == score(best)
            {
                chosen = Some(running);
                reason = ChoiceReason::CurrentNode;
            }
        }
        self.record_choice_rationale(rsc, &scores, active, &nodes, reason);
        self.set_assignment(rsc, chosen, false, true);
        self.placement[rsc].assigned_node
    }

    /// Records why the best node beat each other node, for explanations. This cannot be computed
    /// afterwards, because later assignments change the load and capacity of the nodes.
    fn record_choice_rationale(
        &mut self,
        rsc: RscIx,
        scores: &NodeScores,
        active: Option<NodeIx>,
        nodes: &[NodeIx],
        reason: ChoiceReason,
    ) {
        let Some((best, others)) = nodes.split_first() else {
            self.placement[rsc].choice_rationale = Some(NodeChoiceRationale {
                reason: ChoiceReason::NoNodeAvailable,
                outranked_nodes: Vec::new(),
            });
            return;
        };
        let outranked = others
            .iter()
            .map(|other| {
                (*other, self.placement_view().compare_nodes(scores, active, *best, *other).1)
            })
            .collect();
        let reason = if self.placement_view().is_node_available(scores, *best) {
            reason
        } else {
            ChoiceReason::NoNodeAvailable
        };
        self.placement[rsc].choice_rationale =
            Some(NodeChoiceRationale { reason, outranked_nodes: outranked });
    }

    /// An unusable or banned node is treated as `None` unless `force` is set.
    pub(crate) fn set_assignment(
        &mut self,
        rsc: RscIx,
        node: Option<NodeIx>,
        force: bool,
        stop_if_fail: bool,
    ) {
        let eligible = node.filter(|n| {
            let entry = self.placement[rsc].scores[n.0 as usize];
            force || (self.is_node_usable(*n) && entry.is_allowed && entry.score >= 0)
        });
        if eligible.is_none() && !stop_if_fail {
            return;
        }
        self.unassign_keeping_role(rsc);
        let placement = &mut self.placement[rsc];
        placement.is_undecided = false;
        let Some(node) = eligible else {
            placement.next_role = Role::Stopped;
            placement.role_set_by_assignment = false;
            return;
        };
        self.placement.assign(self.facts, rsc, node);
    }

    fn unassign_keeping_role(&mut self, rsc: RscIx) {
        if self.placement[rsc].assigned_node.is_some() {
            let role = self.placement[rsc].next_role;
            self.placement.unassign(self.facts, rsc);
            self.placement[rsc].next_role = role;
        }
    }
}
