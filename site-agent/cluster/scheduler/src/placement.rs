//! The placement: the node and the next role of each resource, and the scores that led there.
//!
//! `assign` decides it. Later stages read it through `Sealed`.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::{Deref, Index};

use tierce_cib::values::INFINITY;

use crate::arena::{Arena, NodeIx, RscIx, index_by};
use crate::facts::Facts;
use crate::model::{
    NodeChoiceRationale, NodeScore, NodeScores, PromotionDecision, Requires, ResourceKind, Role,
};
use crate::options::PlacementStrategy;
use crate::score_row::RankCriterion;
use crate::status::Status;

/// The node and next role of every resource (`placement[rsc]`), and the resulting load of every
/// node (`placement[node]`).
pub(crate) struct Placement<'a> {
    rscs: Arena<RscIx, RscPlacement>,
    nodes: Arena<NodeIx, NodeLoad<'a>>,
    /// The outermost resources, in the order in which they are assigned.
    pub assignment_order: Vec<RscIx>,
}

index_by!(Placement<'_>, rscs, RscIx, RscPlacement);

impl<'a> Index<NodeIx> for Placement<'a> {
    type Output = NodeLoad<'a>;

    fn index(&self, node: NodeIx) -> &NodeLoad<'a> {
        &self.nodes[node]
    }
}

#[derive(Default)]
pub(crate) struct RscPlacement {
    /// A group takes the node of its first assigned member.
    pub assigned_node: Option<NodeIx>,
    /// For a group, clone or bundle, the nodes that its members or instances are assigned to.
    pub member_nodes: Vec<NodeIx>,
    pub next_role: Role,
    /// `next_role` became `Started` only because the resource got a node.
    pub role_set_by_assignment: bool,
    /// Constraint scores, adjusted for colocations, capacity and instance limits.
    pub scores: NodeScores,
    /// Why the node was chosen and how the others ranked, kept for explanations.
    pub choice_rationale: Option<NodeChoiceRationale>,
    /// Set only for instances of a promotable clone.
    pub promotion_decision: Option<PromotionDecision>,
    /// The configured priority. For an instance, promotion scores change it.
    pub priority: i32,
    /// The final promotion score, by which instances are sorted.
    pub promotion_score: i32,
    /// True until placement has decided on this resource.
    pub is_undecided: bool,
    /// Set during the resource's assignment, to break colocation cycles.
    pub is_being_assigned: bool,
    /// Set while colocation scores are merged through this resource, to break cycles.
    pub is_merging_scores: bool,
}

pub(crate) struct NodeLoad<'a> {
    pub primitive_count: u32,
    /// Keyed by utilization attribute name.
    pub free_capacity: HashMap<&'a str, i64>,
}

impl<'a> Placement<'a> {
    /// A placement in which nothing has a node or a score yet.
    pub(crate) fn unassigned(facts: &Facts<'a>) -> Self {
        let rscs = facts.rscs.keys().map(|rsc| RscPlacement {
            next_role: facts.rscs[rsc].requested_role,
            priority: facts.rscs[rsc].priority,
            is_undecided: true,
            ..RscPlacement::default()
        });
        let load = |node| NodeLoad {
            primitive_count: 0,
            free_capacity: facts.nodes[node].utilization.clone(),
        };
        Self {
            rscs: rscs.collect(),
            nodes: facts.nodes.keys().map(load).collect(),
            assignment_order: facts.top_level_rscs.clone(),
        }
    }

    pub(crate) fn assign(&mut self, facts: &Facts<'a>, rsc: RscIx, node: NodeIx) {
        let r = &mut self[rsc];
        r.assigned_node = Some(node);
        if r.next_role == Role::Unknown {
            r.next_role = Role::Started;
            r.role_set_by_assignment = true;
        }
        self.nodes[node].primitive_count += 1;
        self.adjust_free_capacity(facts, rsc, node, -1);
    }

    /// Undoes the assignment of a resource and of everything in it.
    pub(crate) fn unassign(&mut self, facts: &Facts<'a>, rsc: RscIx) {
        for child in &facts.rscs[rsc].children {
            self.unassign(facts, *child);
        }
        let r = &mut self[rsc];
        r.is_undecided = true;
        r.member_nodes.clear();
        let Some(node) = r.assigned_node.take() else { return };
        if r.role_set_by_assignment || r.next_role == Role::Stopped {
            r.next_role = facts.rscs[rsc].target_role;
            r.role_set_by_assignment = false;
        }
        if facts.rscs[rsc].kind == ResourceKind::Primitive {
            self.nodes[node].primitive_count = self.nodes[node].primitive_count.saturating_sub(1);
            self.adjust_free_capacity(facts, rsc, node, 1);
        }
    }

    fn adjust_free_capacity(&mut self, facts: &Facts<'a>, rsc: RscIx, node: NodeIx, sign: i64) {
        for (name, need) in &facts.rscs[rsc].utilization {
            if let Some(free) = self.nodes[node].free_capacity.get_mut(name) {
                *free += sign * need;
            }
        }
    }
}

/// Read-only placement queries, shared by `assign` and the later stages.
#[derive(Clone, Copy)]
pub(crate) struct PlacementView<'s, 'a> {
    pub facts: &'s Facts<'a>,
    pub status: &'s Status,
    pub placement: &'s Placement<'a>,
}

impl<'a> Deref for PlacementView<'_, 'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        self.facts
    }
}

impl PlacementView<'_, '_> {
    fn is_node_usable(&self, node: NodeIx) -> bool {
        self.status.can_run_resources(self.facts, node)
    }

    /// A group, clone or bundle has the highest next role of its members.
    pub(crate) fn next_role_of(&self, rsc: RscIx) -> Role {
        let r = &self.rscs[rsc];
        if r.kind == ResourceKind::Primitive {
            return self.placement[rsc].next_role;
        }
        r.children.iter().map(|c| self.next_role_of(*c)).max().unwrap_or_default()
    }

    /// A node is available if it is allowed, has a non-negative score and can run resources.
    pub(crate) fn is_node_available(&self, scores: &[NodeScore], node: NodeIx) -> bool {
        let entry = scores[node.0 as usize];
        entry.is_allowed && entry.score >= 0 && self.is_node_usable(node)
    }

    pub(crate) fn has_available_node(&self, scores: &[NodeScore]) -> bool {
        self.nodes.keys().any(|n| self.is_node_available(scores, n))
    }

    /// Returns the allowed nodes, best first. The `active` node wins ties, except under the
    /// `minimal` strategy.
    pub(crate) fn ranked_allowed_nodes(
        &self,
        scores: &[NodeScore],
        active: Option<NodeIx>,
    ) -> Vec<NodeIx> {
        let mut nodes: Vec<NodeIx> =
            self.nodes.keys().filter(|n| scores[n.0 as usize].is_allowed).collect();
        nodes.sort_by(|a, b| self.compare_nodes(scores, active, *a, *b).0);
        nodes
    }

    /// Orders the better node first, and returns the criterion that decided.
    pub(crate) fn compare_nodes(
        &self,
        scores: &[NodeScore],
        active: Option<NodeIx>,
        a: NodeIx,
        b: NodeIx,
    ) -> (Ordering, RankCriterion) {
        let weight =
            |n: NodeIx| if self.is_node_usable(n) { scores[n.0 as usize].score } else { -INFINITY };
        let by_weight = weight(b).cmp(&weight(a));
        if by_weight != Ordering::Equal {
            return (by_weight, RankCriterion::Score);
        }
        let by_name = (self.nodes[a].name.cmp(&self.nodes[b].name), RankCriterion::Name);
        // The `minimal` strategy breaks every tie by node name, which packs resources onto the same
        // nodes wherever they run now.
        if self.options.placement_strategy == PlacementStrategy::Minimal {
            return by_name;
        }
        if self.options.placement_strategy == PlacementStrategy::Balanced {
            let order = self.compare_capacity(a, b);
            if order != Ordering::Equal {
                return (order, RankCriterion::FreeCapacity);
            }
        }
        let by_count = self.placement[a].primitive_count.cmp(&self.placement[b].primitive_count);
        if by_count != Ordering::Equal {
            return (by_count, RankCriterion::FewerResources);
        }
        match active {
            Some(node) if node == a => (Ordering::Less, RankCriterion::CurrentNode),
            Some(node) if node == b => (Ordering::Greater, RankCriterion::CurrentNode),
            _ => by_name,
        }
    }

    /// Compares free capacity. The node that leads in more kinds of capacity comes first.
    pub(crate) fn compare_capacity(&self, a: NodeIx, b: NodeIx) -> Ordering {
        let (x, y) = (&self.placement[a].free_capacity, &self.placement[b].free_capacity);
        let mut result = 0_i32;
        for (name, amount) in x {
            match amount.cmp(&y.get(name).copied().unwrap_or(0)) {
                Ordering::Greater => result -= 1,
                Ordering::Less => result += 1,
                Ordering::Equal => {}
            }
        }
        for (name, amount) in y {
            if !x.contains_key(name) && *amount > 0 {
                result += 1;
            }
        }
        result.cmp(&0)
    }

    /// Picks one of the nodes that run the resource. During a partial migration this is the source.
    pub(crate) fn current_node(&self, rsc: RscIx) -> Option<NodeIx> {
        let r = &self.rscs[rsc];
        if let Some(p) = self.status[rsc].partial_migration {
            return Some(p.source);
        }
        if r.stop_unexpected
            && r.running_on.len() > 1
            && let Some(n) = self.placement[rsc].assigned_node.filter(|n| r.running_on.contains(n))
        {
            return Some(n);
        }
        // A resource that does not require fencing is assumed to be inactive on lost nodes, so
        // prefer a node that is online and clean.
        if r.running_on.len() > 1 && r.requires <= Requires::Quorum {
            return r
                .running_on
                .iter()
                .find(|n| self.status.is_online_and_clean(**n))
                .or(r.running_on.first())
                .copied();
        }
        r.running_on.first().copied()
    }
}
