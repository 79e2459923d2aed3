//! Assigns clone instances and bundle containers to nodes.
//!
//! Active instances that may stay on their node are assigned first, so that unrelated changes do
//! not shuffle them.

use std::cmp::Ordering;

use tierce_cib::values::INFINITY;

use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{NodeScores, ResourceKind, Role};
use crate::score_row::BuiltinScoreRule;

impl Placer<'_, '_> {
    /// Assigns up to `max` instances, at most `per_node` on each node.
    pub(crate) fn assign_instances(&mut self, clone: RscIx, max: u32, per_node: u32) {
        self.reselect_surplus_instances(clone);
        for entry in &mut self.placement[clone].scores {
            entry.instance_count = 0;
        }
        let scores = self.placement[clone].scores.clone();
        let available = self
            .nodes
            .keys()
            .filter(|n| self.placement_view().is_node_available(&scores, *n))
            .count() as u32;
        let even_share = (max / available.max(1)).max(1);
        let order = self.instances_in_assignment_order(clone);
        let mut assigned = 0;
        for instance in &order {
            if assigned >= max {
                break;
            }
            if let Some(node) = self.current_node_if_keepable(clone, *instance, even_share)
                && self.try_keep_on_current_node(clone, *instance, node, per_node, max - assigned)
            {
                assigned += 1;
            }
        }
        for instance in order {
            if !self.placement[instance].is_undecided {
                continue;
            }
            if assigned >= max || self.status[instance].removed {
                self.ban_surplus_instance(instance);
                self.assign_resource(instance, None, true);
                continue;
            }
            if self.assign_instance(clone, instance, per_node) {
                assigned += 1;
            }
        }
    }

    fn ban_surplus_instance(&mut self, rsc: RscIx) {
        self.ban_from_all_nodes(rsc, BuiltinScoreRule::SurplusInstance);
        for child in self.rscs[rsc].children.clone() {
            self.ban_surplus_instance(child);
        }
    }

    /// The current node of a healthy instance, if the clone may use it and has fewer than
    /// `even_share` instances there.
    fn current_node_if_keepable(
        &self,
        clone: RscIx,
        instance: RscIx,
        even_share: u32,
    ) -> Option<NodeIx> {
        if !self.placement[instance].is_undecided
            || self.status[instance].removed
            || self.status[instance].blocked
            || self.status[instance].failed
        {
            return None;
        }
        let nodes = self.running_nodes(instance);
        let [node] = nodes.as_slice() else { return None };
        let node = *node;
        if !self.is_node_usable(node) {
            return None;
        }
        let entry = self.placement[clone].scores[node.0 as usize];
        if !entry.is_allowed || entry.score < 0 || entry.instance_count >= even_share {
            return None;
        }
        Some(node)
    }

    /// Tries to assign the instance to `node`, where it runs. If another node scores better, a slot
    /// there is counted as taken by a later instance, and the assignment is retried. Returns false,
    /// with the instance's scores restored, if it cannot stay.
    fn try_keep_on_current_node(
        &mut self,
        clone: RscIx,
        instance: RscIx,
        node: NodeIx,
        per_node: u32,
        remaining: u32,
    ) -> bool {
        let saved = self.snapshot_scores(instance);
        let counts = self.placement[clone].scores.clone();
        let mut kept = false;
        for _ in 0..remaining {
            self.ban_from_full_nodes(clone, instance, per_node);
            let chosen = self.assign_resource(instance, Some(node), false);
            if chosen == Some(node) {
                kept = true;
                break;
            }
            self.placement.unassign(self.facts, instance);
            self.restore_scores(&saved);
            let Some(better) = chosen else { break };
            self.placement[clone].scores[better.0 as usize].instance_count += 1;
        }
        self.placement[clone].scores = counts;
        if !kept {
            self.placement.unassign(self.facts, instance);
            self.restore_scores(&saved);
            return false;
        }
        self.record_instance_on_node(clone, node);
        true
    }

    fn record_instance_on_node(&mut self, clone: RscIx, node: NodeIx) {
        self.placement[clone].scores[node.0 as usize].instance_count += 1;
        if !self.placement[clone].member_nodes.contains(&node) {
            self.placement[clone].member_nodes.push(node);
        }
    }

    /// Returns true if the instance got a node.
    fn assign_instance(&mut self, clone: RscIx, instance: RscIx, per_node: u32) -> bool {
        if !self.placement[instance].is_undecided || self.placement[instance].is_being_assigned {
            return false;
        }
        self.ban_from_full_nodes(clone, instance, per_node);
        let Some(node) = self.assign_resource(instance, None, true) else { return false };
        self.record_instance_on_node(clone, node);
        true
    }

    fn snapshot_scores(&self, rsc: RscIx) -> Vec<(RscIx, NodeScores)> {
        let mut scores_by_rsc = vec![(rsc, self.placement[rsc].scores.clone())];
        for child in &self.rscs[rsc].children {
            scores_by_rsc.extend(self.snapshot_scores(*child));
        }
        scores_by_rsc
    }

    fn restore_scores(&mut self, scores_by_rsc: &[(RscIx, NodeScores)]) {
        for (rsc, scores) in scores_by_rsc {
            self.placement[*rsc].scores.clone_from(scores);
        }
    }

    /// Bans the instance from nodes that already have `per_node` instances, and from nodes that the
    /// clone itself may not use.
    fn ban_from_full_nodes(&mut self, clone: RscIx, instance: RscIx, per_node: u32) {
        for node in self.nodes.keys() {
            let entry = self.placement[clone].scores[node.0 as usize];
            if !entry.is_allowed || entry.score < 0 || entry.instance_count >= per_node {
                self.ban_subtree_from_full_node(instance, node);
            }
        }
    }

    fn ban_subtree_from_full_node(&mut self, rsc: RscIx, node: NodeIx) {
        let scores = &mut self.placement[rsc].scores;
        scores[node.0 as usize].score = -INFINITY;
        scores.attribute_changes_to(BuiltinScoreRule::NodeInstanceLimit);
        for child in self.rscs[rsc].children.clone() {
            self.ban_subtree_from_full_node(child, node);
        }
    }

    pub(crate) fn instances_in_assignment_order(&mut self, clone: RscIx) -> Vec<RscIx> {
        let mut instances = self.instances_of(clone);
        let scores_by_rsc: Vec<(RscIx, NodeScores)> =
            instances.iter().map(|i| (*i, self.instance_node_scores(*i))).collect();
        let scores = |i: RscIx| {
            &scores_by_rsc.iter().find(|(r, _)| *r == i).expect("each instance has a row").1
        };
        // Surplus instances sort last, wherever they run.
        let surplus = |i: RscIx| self.status[i].removed;
        instances.sort_by(|a, b| {
            let order = surplus(*a).cmp(&surplus(*b));
            order.then_with(|| {
                self.compare_for_assignment_order(clone, *a, *b, scores(*a), scores(*b))
            })
        });
        instances
    }

    /// A cloned group is represented by the scores of its first member.
    fn instance_node_scores(&mut self, instance: RscIx) -> NodeScores {
        let first = self.rscs[instance].children.first().copied().unwrap_or(instance);
        self.placement[first].scores.clone()
    }

    fn compare_for_assignment_order(
        &self,
        clone: RscIx,
        a: RscIx,
        b: RscIx,
        scores_a: &NodeScores,
        scores_b: &NodeScores,
    ) -> Ordering {
        let nodes_a = self.running_nodes(a);
        let nodes_b = self.running_nodes(b);
        // Instances that are active on several nodes sort first.
        if nodes_a.len() > 1 || nodes_b.len() > 1 {
            let order = nodes_b.len().cmp(&nodes_a.len());
            if order != Ordering::Equal {
                return order;
            }
        }
        let first = |nodes: &[NodeIx]| nodes.first().copied();
        let (node_a, node_b) = (first(&nodes_a), first(&nodes_b));
        // An instance on a banned node sorts after inactive instances, which may replace it.
        let is_banned = |node: Option<NodeIx>, scores: &NodeScores| {
            node.is_some_and(|n| !scores[n.0 as usize].is_allowed || scores[n.0 as usize].score < 0)
        };
        let order = is_banned(node_a, scores_a)
            .cmp(&is_banned(node_b, scores_b))
            .then_with(|| self.placement[b].priority.cmp(&self.placement[a].priority))
            .then_with(|| node_b.is_some().cmp(&node_a.is_some()));
        if order != Ordering::Equal {
            return order;
        }
        let is_allowed = |n: NodeIx| self.placement[clone].scores[n.0 as usize].is_allowed;
        let score = |n: NodeIx, scores: &NodeScores| scores[n.0 as usize].score;
        let failed = |r: RscIx| self.has_instance_failed(r);
        let (Some(x), Some(y)) = (node_a, node_b) else {
            return self.compare_by_best_scores(a, b, scores_a, scores_b);
        };
        let usable = self.is_node_usable(y).cmp(&self.is_node_usable(x));
        // Among unusable nodes, one that is merely on standby sorts before one that is unclean,
        // offline or shutting down.
        let is_leaving = |node: NodeIx| {
            let node = &self.status[node];
            node.unclean || !node.online || node.shutting_down
        };
        usable
            .then_with(|| is_leaving(x).cmp(&is_leaving(y)))
            .then_with(|| is_allowed(y).cmp(&is_allowed(x)))
            .then_with(|| self.compare_nodes_by_clone_score(clone, x, y))
            .then_with(|| failed(a).cmp(&failed(b)))
            .then_with(|| score(y, scores_b).cmp(&score(x, scores_a)))
            .then_with(|| self.compare_by_best_scores(a, b, scores_a, scores_b))
    }

    fn compare_nodes_by_clone_score(&self, clone: RscIx, x: NodeIx, y: NodeIx) -> Ordering {
        if x == y {
            return Ordering::Equal;
        }
        let scores = &self.placement[clone].scores;
        scores[y.0 as usize].score.cmp(&scores[x.0 as usize].score)
    }

    fn has_instance_failed(&self, rsc: RscIx) -> bool {
        let r = &self.rscs[rsc];
        if r.kind == ResourceKind::Primitive {
            return self.status[rsc].failed && r.role != Role::Unknown;
        }
        r.children.iter().any(|c| self.has_instance_failed(*c))
    }

    /// Higher scores sort first. The instance number breaks ties.
    fn compare_by_best_scores(
        &self,
        a: RscIx,
        b: RscIx,
        scores_a: &NodeScores,
        scores_b: &NodeScores,
    ) -> Ordering {
        let sorted_scores = |node_scores: &NodeScores| {
            let usable = self
                .nodes
                .keys()
                .filter(|n| node_scores[n.0 as usize].is_allowed && self.is_node_usable(*n));
            let mut scores: Vec<i32> = usable.map(|n| node_scores[n.0 as usize].score).collect();
            scores.sort_unstable_by(|x, y| y.cmp(x));
            scores
        };
        sorted_scores(scores_b)
            .cmp(&sorted_scores(scores_a))
            .then_with(|| self.compare_by_instance_number(a, b))
    }

    fn compare_by_instance_number(&self, a: RscIx, b: RscIx) -> Ordering {
        self.rscs[a].instance_number.cmp(&self.rscs[b].instance_number)
    }

    /// If more unmanaged instances run than `clone-max` allows, unpacking has marked some as
    /// surplus. This moves the mark to the running instances that come last in assignment order.
    fn reselect_surplus_instances(&mut self, clone: RscIx) {
        let mut surplus = self.rscs[clone].children.clone();
        let is_unmanaged =
            |i: &RscIx| self.primitives_in(*i).iter().all(|part| !self.status[*part].managed);
        surplus.retain(|i| {
            self.status[*i].removed && !self.running_nodes(*i).is_empty() && is_unmanaged(i)
        });
        if surplus.is_empty() {
            return;
        }
        for instance in &surplus {
            self.set_surplus_instance(*instance, false);
        }
        let mut order = self.instances_in_assignment_order(clone);
        order.retain(|i| !self.running_nodes(*i).is_empty());
        for instance in order.into_iter().rev().take(surplus.len()) {
            self.set_surplus_instance(instance, true);
        }
    }
}
