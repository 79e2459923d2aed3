//! Chooses the instances to promote, and applies colocations whose primary is a clone.
//!
//! An instance's promotion score comes from a node attribute that its agent sets. Location and
//! colocation constraints on the promoted role adjust it, and the highest scores win.

use tierce_cib::values::{self, INFINITY, add_scores};

use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{Colocation, NodeScores, Resource, ResourceKind, Role};
use crate::options::NoQuorumPolicy;
use crate::score_row::{BuiltinScoreRule, PromotionDecision};

impl<'a> Placer<'_, 'a> {
    /// Adds positive promotion scores to node scores, so that instances prefer nodes where they
    /// could be promoted.
    pub(super) fn add_promotion_scores(&mut self, clone: RscIx) {
        for instance in self.rscs[clone].children.clone() {
            for node in self.nodes.keys() {
                let entry = self.placement[instance].scores[node.0 as usize];
                if !entry.is_allowed || entry.score < 0 {
                    continue;
                }
                if let Some(score) = self.promotion_score(instance, node).filter(|s| *s > 0) {
                    self.placement[instance].scores.add_score(
                        node,
                        score,
                        BuiltinScoreRule::Promotion,
                    );
                    if let Some(first) = self.rscs[instance].children.first().copied() {
                        self.placement[first].scores.add_score(
                            node,
                            score,
                            BuiltinScoreRule::Promotion,
                        );
                    }
                    // Raise the priority, so that the best promotion candidate is assigned first.
                    let r = &mut self.placement[instance];
                    r.priority = r.priority.max(score);
                }
            }
        }
    }

    /// Reads the `master-<id>` node attribute. A group has the sum of its members' scores.
    pub(crate) fn promotion_score(&self, instance: RscIx, node: NodeIx) -> Option<i32> {
        if self.rscs[instance].kind == ResourceKind::Group {
            let mut sum = None;
            for member in &self.rscs[instance].children {
                if let Some(s) = self.promotion_score(*member, node) {
                    sum = Some(sum.unwrap_or(0) + s);
                }
            }
            return sum;
        }
        if !self.promotion_score_applies(instance, node) {
            return None;
        }
        let r = &self.rscs[instance];
        let node = self.node_for_attribute_lookup(instance, node);
        // The agent names the attribute after the resource id in its history.
        let attribute = format!("master-{}", r.id_in_history.unwrap_or(&r.id));
        let value = self.node_attribute(node, &attribute);
        let value = if value.is_none() && self.is_in_anonymous_clone(instance) {
            self.node_attribute(node, &format!("master-{}", r.base_id))
        } else {
            value
        };
        // An unparsable value counts as 0, not as a missing score.
        value.map(|value| values::parse_score(value).unwrap_or(0))
    }

    /// A bundled instance uses its host's attributes if `container-attribute-target` is `host`.
    fn node_for_attribute_lookup(&self, instance: RscIx, node: NodeIx) -> NodeIx {
        let on_host =
            self.rscs[instance].meta.get("container-attribute-target").is_some_and(|w| w == "host");
        let container = self.replica_of(instance).filter(|_| on_host).map(|r| r.container);
        container
            .and_then(|c| {
                self.placement[c].assigned_node.or(self.rscs[c].running_on.first().copied())
            })
            .unwrap_or(node)
    }

    /// The instances of an anonymous clone share one promotion score attribute per node. The score
    /// applies to an instance that is active on the node, was probed there, or has no history at
    /// all. If no instance is active there but one was probed, the score applies to all.
    fn promotion_score_applies(&self, instance: RscIx, node: NodeIx) -> bool {
        if !self.is_in_anonymous_clone(instance) {
            return true;
        }
        let Some(clone) = self.enclosing_clone(instance) else { return false };
        let siblings = self.counterparts_in_instances(clone, instance);
        let active = siblings.iter().find(|s| self.rscs[**s].running_on.contains(&node));
        if active == Some(&instance) {
            return true;
        }
        let r = &self.rscs[instance];
        let fresh = r.running_on.is_empty() && r.state_known_on.is_empty();
        let probed = |s: &RscIx| self.rscs[*s].state_known_on.contains(&node);
        if !(fresh || probed(&instance) || active.is_none() && siblings.iter().any(probed)) {
            return false;
        }
        // The score on a stopped bundle node is ignored, because it is left over from the previous
        // container.
        let n = &self.nodes[node];
        !n.is_bundle_node || n.connection.is_none_or(|c| self.rscs[c].role == Role::Started)
    }

    pub(super) fn choose_promoted_instances(&mut self, clone: RscIx) {
        for instance in self.rscs[clone].children.clone() {
            self.set_promotion_priority(clone, instance);
        }
        let order = self.rank_for_promotion(clone);
        let mut max = self.rscs[clone].promoted_max;
        if !self.quorate && self.options.no_quorum_policy == NoQuorumPolicy::Demote {
            max = 0;
        }
        for entry in &mut self.placement[clone].scores {
            entry.instance_count = 0;
        }
        let mut promoted = 0;
        for instance in order {
            let node = if promoted < max {
                self.node_if_promotable(clone, instance)
            } else {
                Err(if max == 0 {
                    PromotionDecision::NoneAllowed
                } else {
                    PromotionDecision::LimitReached
                })
            };
            self.placement[instance].promotion_decision =
                Some(node.err().unwrap_or(PromotionDecision::Promoted));
            let role = if node.is_ok() { Role::Promoted } else { Role::Unpromoted };
            let pinned = self.is_promoted_and_unmanaged(instance);
            self.set_instance_next_role(instance, role);
            if node.is_ok() || pinned {
                promoted += 1;
            }
            let stays = self.running_nodes(instance).first().copied().filter(|_| pinned);
            if let Some(node) = node.ok().or(stays) {
                self.placement[clone].scores[node.0 as usize].instance_count += 1;
            }
        }
    }

    /// The cluster cannot demote an unmanaged instance, so a promoted one always counts against
    /// `promoted-max`.
    fn is_promoted_and_unmanaged(&self, instance: RscIx) -> bool {
        self.primitives_in(instance).into_iter().any(|part| {
            let r = &self.rscs[part];
            r.role == Role::Promoted && !self.status[part].managed && !r.running_on.is_empty()
        })
    }

    fn set_instance_next_role(&mut self, instance: RscIx, role: Role) {
        for child in self.rscs[instance].children.clone() {
            self.set_instance_next_role(child, role);
        }
        let r = &self.rscs[instance];
        let role =
            if self.placement[instance].assigned_node.is_none() { Role::Stopped } else { role };
        if role == Role::Promoted || self.placement[instance].next_role != Role::Stopped {
            let unmanaged = r.kind == ResourceKind::Primitive && !self.status[instance].managed;
            if !unmanaged {
                self.placement[instance].next_role = role;
            }
        }
    }

    fn set_promotion_priority(&mut self, clone: RscIx, instance: RscIx) {
        let node = self.placement[instance].assigned_node;
        let mut score = -1;
        if let Some(node) = node {
            score = self.promotion_score(instance, node).unwrap_or(-1);
            if self.rscs[instance].kind == ResourceKind::Group
                && self.promotion_score(instance, node).is_none()
            {
                score = -1;
            }
        }
        self.placement[instance].priority = score;
        let next_role = self.placement_view().next_role_of(instance);
        match next_role {
            Role::Stopped => {
                self.placement[instance].promotion_score = -INFINITY;
            }
            Role::Unpromoted => {
                // `target-role=Unpromoted` forbids promotion.
                self.placement[instance].priority = -INFINITY;
            }
            _ => {}
        }
        if let Some(node) = node {
            let location_score = self.promoted_location_score(clone, instance, node);
            let r = &mut self.placement[instance];
            r.priority = add_scores(r.priority, location_score);
        }
        for ix in self.colocations_as_dependent(instance) {
            let col = self.constraints.colocations[ix].clone();
            if col.dependent_role.is_some() {
                self.assign_resource(col.primary, None, true);
                self.apply_colocation(instance, col.primary, ix);
            }
        }
        self.placement[instance].promotion_score = self.placement[instance].priority;
    }

    /// Sums the promoted-role location scores of the instance, its clone and its bundle.
    fn promoted_location_score(&self, clone: RscIx, instance: RscIx, node: NodeIx) -> i32 {
        let mut sum = 0;
        let bundle = self.rscs[clone].parent;
        for rsc in [bundle, Some(clone), Some(instance)].into_iter().flatten() {
            for ix in &self.constraints[rsc].locations {
                let location = &self.constraints.locations[*ix];
                if location.role == Some(Role::Promoted) {
                    for (n, score) in &location.node_scores {
                        if *n == node {
                            sum = add_scores(sum, *score);
                        }
                    }
                }
            }
        }
        sum
    }

    fn rank_for_promotion(&mut self, clone: RscIx) -> Vec<RscIx> {
        let mut scores: NodeScores = self.placement[clone].scores.clone();
        for instance in self.rscs[clone].children.clone() {
            if let Some(node) = self.placement[instance].assigned_node {
                let weight = self.placement[instance].promotion_score;
                if weight >= 0 {
                    let entry = &mut scores[node.0 as usize];
                    entry.score = add_scores(entry.score, weight);
                }
            }
        }
        self.merge_promoted_dependent_scores(clone, &mut scores);
        for instance in self.rscs[clone].children.clone() {
            if let Some(node) = self.placement[instance].assigned_node {
                let stopped = self.placement_view().next_role_of(instance) == Role::Stopped;
                let instance_weight = self.placement[instance].promotion_score;
                let weight = if self.is_promoted_and_unmanaged(instance) {
                    INFINITY
                } else if stopped {
                    -INFINITY
                } else if instance_weight < 0 {
                    instance_weight
                } else {
                    scores[node.0 as usize].score
                };
                self.placement[instance].promotion_score = weight;
            } else {
                self.placement[instance].promotion_score = -INFINITY;
            }
        }
        let mut instances = self.rscs[clone].children.clone();
        let mut order = self.instances_in_assignment_order(clone);
        order.retain(|i| instances.contains(i));
        instances = order;
        instances.sort_by(|a, b| {
            let (x, y) = (&self.placement[*a], &self.placement[*b]);
            y.promotion_score
                .cmp(&x.promotion_score)
                .then_with(|| self.current_role_of(*b).cmp(&self.current_role_of(*a)))
        });
        // Unmanaged promoted instances sort first, because they count against `promoted-max`
        // whatever their score.
        instances.sort_by_key(|instance| !self.is_promoted_and_unmanaged(*instance));
        instances
    }

    /// Adds to `scores` the node preferences of the resources that are colocated with the clone's
    /// promoted role.
    fn merge_promoted_dependent_scores(&mut self, clone: RscIx, scores: &mut NodeScores) {
        for ix in self.colocations_as_primary(clone) {
            let col = self.constraints.colocations[ix].clone();
            if col.primary_role != Some(Role::Promoted) || !self.dependent_influences_primary(&col)
            {
                continue;
            }
            let factor = f64::from(col.score) / f64::from(INFINITY);
            let options = super::colocation::ScoreMergeOptions {
                keep_a_node_available: true,
                keep_non_negative: true,
                ..Default::default()
            };
            self.merge_colocated_scores(col.dependent, clone, scores, Some(ix), factor, options);
        }
    }

    /// Returns the instance's node, or the reason why it cannot be promoted.
    fn node_if_promotable(
        &self,
        clone: RscIx,
        instance: RscIx,
    ) -> Result<NodeIx, PromotionDecision> {
        let r = &self.rscs[instance];
        let node = self.placement[instance].assigned_node.ok_or(PromotionDecision::NoNode)?;
        if r.kind == ResourceKind::Group {
            let blocked = r.children.iter().any(|c| self.placement[*c].assigned_node.is_none());
            if blocked {
                return Err(PromotionDecision::NoNode);
            }
        }
        let mut primitives = Vec::new();
        self.collect_primitives(instance, &mut primitives);
        let managed = primitives.iter().all(|p| self.status[*p].managed);
        if !managed {
            let promoted = self.current_role_of(instance) == Role::Promoted;
            return if promoted { Ok(node) } else { Err(PromotionDecision::Unmanaged) };
        }
        if self.placement[instance].priority < 0 {
            return Err(PromotionDecision::NegativeScore);
        }
        if self.lacks_required_ticket(instance) {
            return Err(PromotionDecision::TicketMissing);
        }
        let container = self.nodes[node].connection.and_then(|c| self.rscs[c].container);
        if !self.is_node_usable(node)
            || container.is_some_and(|c| self.placement[c].assigned_node.is_none())
        {
            return Err(PromotionDecision::NodeUnusable);
        }
        let entry = self.placement[clone].scores[node.0 as usize];
        if entry.instance_count >= self.rscs[clone].promoted_node_max {
            return Err(PromotionDecision::NodeLimitReached);
        }
        Ok(node)
    }

    /// An interleaved dependent is paired with one instance. Any other dependent is scored against
    /// all instances.
    pub(super) fn colocate_with_clone(
        &mut self,
        dependent: RscIx,
        clone: RscIx,
        ix: crate::arena::ColIx,
    ) {
        if self.placement[clone].is_undecided {
            return;
        }
        let mut col = self.constraints.colocations[ix].clone();
        if !self.rscs[clone].promotable && col.score >= INFINITY {
            // No instance could ever have the role, so the dependent would never run.
            col.primary_role = None;
        }
        if self.rscs[clone].promotable
            && col.primary_role.is_some()
            && self.rscs[dependent].parent.is_some_and(|p| self.rscs[p].promotable)
            && col.dependent_role == Some(Role::Promoted)
            && !self.placement[dependent].is_undecided
        {
            self.colocate_promotion_with_role(dependent, clone, &col);
            return;
        }
        if self.is_interleaved_colocation(dependent, clone, col.score)
            && self.placement[dependent].is_undecided
        {
            let instances: Vec<(RscIx, NodeIx)> = self
                .instances_of(clone)
                .into_iter()
                .filter_map(|i| self.placement[i].assigned_node.map(|n| (i, n)))
                .filter(|(i, _)| self.next_role_matches(*i, col.primary_role))
                .collect();
            // Pair with the instance on the dependent's best node.
            let scores = &self.placement[dependent].scores;
            let partner_node = self
                .placement_view()
                .ranked_allowed_nodes(scores, None)
                .into_iter()
                .find_map(|node| instances.iter().find(|(_, instance_node)| *instance_node == node))
                // Use a group's last member, which is unassigned if any earlier member cannot
                // start.
                .and_then(|(i, instance_node)| match self.rscs[*i].children.last() {
                    Some(last) => self.placement[*last].assigned_node,
                    None => Some(*instance_node),
                });
            for node in self.nodes.keys().filter(|node| Some(*node) != partner_node) {
                let entry = &mut self.placement[dependent].scores[node.0 as usize];
                if entry.is_allowed {
                    entry.score = -INFINITY;
                }
            }
            return;
        }
        if !self.placement[dependent].is_undecided {
            self.colocate_promotion_with_clone(dependent, clone, &col);
            return;
        }
        if let Some(role) = col.dependent_role
            && role != self.placement_view().next_role_of(dependent)
        {
            return;
        }
        let mut instances = self.instances_of(clone);
        instances.retain(|i| {
            self.next_role_matches(*i, col.primary_role)
                && !self.is_blocked_for_colocation(*i, col.score)
        });
        let mut hosts: Vec<_> =
            instances.into_iter().map(|i| self.placement[i].assigned_node).collect();
        if col.score >= INFINITY {
            let hosts: Vec<NodeIx> = hosts.into_iter().flatten().collect();
            self.ban_nodes_not_matching_hosts(dependent, &hosts, &col);
        } else {
            // Add the score for each instance's node. The order matters, because a finite score
            // that would leave no node available is skipped, so use the order of assignment.
            let order = &self.placement[clone].member_nodes;
            let assignment_index = |host: &NodeIx| order.iter().position(|n| n == host);
            hosts.sort_by_key(|host| {
                host.as_ref().and_then(assignment_index).unwrap_or(order.len())
            });
            for host in hosts {
                self.add_instance_colocation_score(dependent, host, &col);
            }
        }
    }

    /// Interleaving needs a mandatory colocation and the same `clone-node-max` on both sides.
    pub(super) fn is_interleaved_colocation(&self, rsc: RscIx, clone: RscIx, score: i32) -> bool {
        let (primary, parent) = (&self.rscs[clone], self.rscs[rsc].parent.map(|p| &self.rscs[p]));
        let interleaved = |parent: &Resource<'_>| {
            parent.kind == ResourceKind::Clone
                && parent.interleave
                && parent.clone_node_max == primary.clone_node_max
        };
        let has_instances = matches!(primary.kind, ResourceKind::Clone | ResourceKind::Bundle);
        score >= INFINITY && has_instances && parent.is_some_and(interleaved)
    }

    /// A failed and blocked instance cannot satisfy a positive colocation, but still counts for an
    /// anti-colocation.
    fn is_blocked_for_colocation(&self, rsc: RscIx, score: i32) -> bool {
        let r = &self.rscs[rsc];
        let inside = score >= INFINITY
            && r.children.iter().any(|c| self.is_blocked_for_colocation(*c, score));
        score > 0 && (self.status[rsc].blocked && self.status[rsc].failed || inside)
    }

    /// Bans every node whose colocation attribute matches none of `hosts`.
    fn ban_nodes_not_matching_hosts(
        &mut self,
        dependent: RscIx,
        hosts: &[NodeIx],
        col: &Colocation<'a>,
    ) {
        let values: Vec<Option<String>> = hosts
            .iter()
            .map(|n| self.colocation_attribute_value(*n, col).map(str::to_owned))
            .collect();
        for node in self.nodes.keys() {
            let is_colocated =
                values.contains(&self.colocation_attribute_value(node, col).map(str::to_owned));
            let entry = &mut self.placement[dependent].scores[node.0 as usize];
            if entry.is_allowed && !is_colocated {
                entry.score = -INFINITY;
            }
        }
    }

    /// Adds the colocation score to the nodes that match `host`, the node of one primary instance.
    /// If that instance has no node, a positive colocation lowers the score of every node.
    fn add_instance_colocation_score(
        &mut self,
        dependent: RscIx,
        host: Option<NodeIx>,
        col: &Colocation<'a>,
    ) {
        let mut scores = self.placement[dependent].scores.clone();
        for node in self.nodes.keys() {
            let score = match host {
                None => (-col.score).min(0),
                Some(host) => {
                    let is_colocated = self.colocation_attribute_value(node, col)
                        == self.colocation_attribute_value(host, col);
                    if is_colocated { col.score } else { 0 }
                }
            };
            let entry = &mut scores[node.0 as usize];
            if entry.is_allowed {
                entry.score = add_scores(entry.score, score);
            }
        }
        if col.score <= -INFINITY || self.placement_view().has_available_node(&scores) {
            self.placement[dependent].scores = scores;
        }
    }

    fn next_role_matches(&self, instance: RscIx, role: Option<Role>) -> bool {
        // A bundle's container takes the role of the instance inside it.
        let inside = self.replica_of(instance).and_then(|r| r.inner_instance);
        role.is_none_or(|r| self.placement_view().next_role_of(inside.unwrap_or(instance)) == r)
    }

    /// Adds the colocation score to an assigned dependent's promotion priority, once for each
    /// colocated instance of `clone`.
    fn colocate_promotion_with_clone(
        &mut self,
        dependent: RscIx,
        clone: RscIx,
        col: &Colocation<'a>,
    ) {
        let Some(node) = self.placement[dependent].assigned_node else { return };
        let mandatory =
            col.score >= INFINITY && !self.is_interleaved_colocation(dependent, clone, col.score);
        if col.dependent_role != Some(Role::Promoted) || mandatory {
            return;
        }
        for instance in self.instances_of(clone) {
            let is_colocated = self.placement[instance].assigned_node.is_some_and(|n| {
                self.colocation_attribute_value(n, col)
                    == self.colocation_attribute_value(node, col)
            });
            if is_colocated && self.next_role_matches(instance, col.primary_role) {
                let r = &mut self.placement[dependent];
                r.priority = add_scores(r.priority, col.score);
            }
        }
    }

    fn colocate_promotion_with_role(
        &mut self,
        dependent: RscIx,
        clone: RscIx,
        col: &Colocation<'a>,
    ) {
        let Some(node) = self.placement[dependent].assigned_node else { return };
        let is_colocated = self.instances_of(clone).iter().any(|i| {
            self.next_role_matches(*i, col.primary_role)
                && self.placement[*i].assigned_node.is_some_and(|n| {
                    self.colocation_attribute_value(n, col)
                        == self.colocation_attribute_value(node, col)
                })
        });
        let r = &mut self.placement[dependent];
        if is_colocated {
            r.priority = add_scores(r.priority, col.score);
        } else if col.score >= INFINITY {
            r.priority = -INFINITY;
        }
    }

    /// Includes the tickets of enclosing groups, clones and bundles. A ticket on standby counts as
    /// missing.
    fn lacks_required_ticket(&self, mut rsc: RscIx) -> bool {
        loop {
            let denied = self.constraints[rsc].ticket_constraint_indexes.iter().any(|t| {
                let state = self
                    .tickets
                    .get(self.constraints.ticket_constraints[*t].ticket)
                    .cloned()
                    .unwrap_or_default();
                !state.granted || state.standby
            });
            if denied {
                return true;
            }
            match self.rscs[rsc].parent {
                Some(parent) => rsc = parent,
                None => return false,
            }
        }
    }
}
