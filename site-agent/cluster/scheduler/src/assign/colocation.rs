//! Applies colocation constraints to node scores and promotion priorities.

use tierce_cib::values::{INFINITY, add_scores};

use crate::arena::{ColIx, NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{Colocation, NodeScore, NodeScores, ResourceKind, Role};
use crate::score_row::ScoreCause;

/// Marks a node whose positive score a merge would turn negative. The node counts as unavailable
/// during the merge and gets a score of 1 afterwards.
const TEMPORARY_BAN_SCORE: i32 = -100 * INFINITY;

#[derive(Clone, Copy, Default)]
pub(crate) struct ScoreMergeOptions {
    /// Also merge the scores of the resources that the source depends on. By default, those of its
    /// dependents are merged.
    pub follow_primaries: bool,
    /// The merge may lower a non-negative score, but not below zero.
    pub keep_non_negative: bool,
    /// Discard the merge if it would leave no node available.
    pub keep_a_node_available: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ColocationEffect {
    Nothing,
    Location,
    Role,
}

impl<'a> Placer<'_, 'a> {
    /// The value of the colocation's `node-attribute`. A bundle node uses its container's host.
    pub(crate) fn colocation_attribute_value(
        &self,
        node: NodeIx,
        col: &Colocation<'a>,
    ) -> Option<&str> {
        let node = self.bundle_host_or_node(node);
        if col.node_attribute == "#uname" {
            return Some(self.nodes[node].name.as_ref());
        }
        self.node_attribute(node, col.node_attribute)
    }

    /// Maps a bundle node to its container's assigned host, and any other node to itself.
    fn bundle_host_or_node(&self, node: NodeIx) -> NodeIx {
        let host =
            self.replica_of_node(node).and_then(|(_, r)| self.placement[r.container].assigned_node);
        host.unwrap_or(node)
    }

    /// Includes the colocations inherited from enclosing groups, clones and bundles. The result is
    /// sorted in the order in which the colocations must be applied.
    pub(crate) fn colocations_as_dependent(&self, rsc: RscIx) -> Vec<ColIx> {
        let mut colocations = self.constraints[rsc].colocations_as_dependent.clone();
        let mut current = rsc;
        while let Some(parent) = self.rscs[current].parent {
            match self.rscs[parent].kind {
                ResourceKind::Group => {
                    // Only the first member inherits the group's colocations. If it is unmanaged
                    // and the group is not cloned, the other members do too.
                    let first = self.rscs[parent].children.first().copied();
                    let cloned = self.rscs[parent].parent.is_some();
                    let first_decides = cloned || first.is_none_or(|f| self.status[f].managed);
                    if first != Some(current) && first_decides {
                        break;
                    }
                    colocations.extend(&self.constraints[parent].colocations_as_dependent);
                    // This member places the whole group, so it must satisfy the other members'
                    // mandatory colocations.
                    for other in self.rscs[parent].children.iter().filter(|m| **m != current) {
                        colocations.extend(
                            self.constraints[*other].colocations_as_dependent.iter().filter(|ix| {
                                let c = &self.constraints.colocations[**ix];
                                c.score >= INFINITY && self.rscs[c.primary].parent != Some(parent)
                            }),
                        );
                    }
                }
                ResourceKind::Bundle if !self.inherits_bundle_colocations(parent, rsc) => break,
                _ => colocations.extend(&self.constraints[parent].colocations_as_dependent),
            }
            current = parent;
        }
        self.sort_colocations_by_priority(&mut colocations, true);
        colocations
    }

    /// Includes inherited colocations. In a group, only the last member inherits them.
    pub(crate) fn colocations_as_primary(&self, rsc: RscIx) -> Vec<ColIx> {
        let mut colocations = self.constraints[rsc].colocations_as_primary.clone();
        let mut current = rsc;
        while let Some(parent) = self.rscs[current].parent {
            match self.rscs[parent].kind {
                ResourceKind::Group => {
                    if self.rscs[parent].children.last() != Some(&current) {
                        break;
                    }
                    colocations.extend(&self.constraints[parent].colocations_as_primary);
                }
                ResourceKind::Bundle if !self.inherits_bundle_colocations(parent, rsc) => break,
                _ => colocations.extend(&self.constraints[parent].colocations_as_primary),
            }
            current = parent;
        }
        self.sort_colocations_by_priority(&mut colocations, false);
        colocations
    }

    /// True if the bundle's colocations apply to `part`. They always apply to containers. They also
    /// apply to a promotable inner clone and its assigned instances, for choosing roles.
    fn inherits_bundle_colocations(&self, bundle: RscIx, part: RscIx) -> bool {
        let r = &self.rscs[bundle];
        if r.replicas.iter().any(|replica| replica.container == part) {
            return true;
        }
        let inside = r.inner_clone.is_some_and(|c| c == part || self.rscs[part].parent == Some(c));
        inside
            && r.promotable
            && (Some(part) == r.inner_clone || !self.placement[part].is_undecided)
    }

    fn sort_colocations_by_priority(&self, colocations: &mut [ColIx], by_primary: bool) {
        let other = |c: ColIx| {
            let col = &self.constraints.colocations[c];
            if by_primary { col.primary } else { col.dependent }
        };
        let kind_rank = |r: RscIx| match self.rscs[r].kind {
            ResourceKind::Clone => 0,
            ResourceKind::Bundle => 1,
            ResourceKind::Group => 2,
            ResourceKind::Primitive => 3,
        };
        colocations.sort_by(|a, b| {
            let (x, y) = (other(*a), other(*b));
            let (p, q) = (&self.rscs[x], &self.rscs[y]);
            self.placement[y]
                .priority
                .cmp(&self.placement[x].priority)
                .then_with(|| kind_rank(x).cmp(&kind_rank(y)))
                .then_with(|| q.promotable.cmp(&p.promotable))
                .then_with(|| p.id.cmp(&q.id))
        });
    }

    fn is_promotable_instance(&self, rsc: RscIx) -> bool {
        self.rscs[rsc]
            .parent
            .is_some_and(|p| self.rscs[p].kind == ResourceKind::Clone && self.rscs[p].promotable)
    }

    /// Decides whether `col` affects the dependent's node, its role or neither. The node is
    /// affected only while the primary is assigned and the dependent is not. `preview` waives that
    /// condition.
    pub(crate) fn colocation_effect(
        &self,
        dependent: RscIx,
        primary: RscIx,
        col: &Colocation<'a>,
        preview: bool,
    ) -> ColocationEffect {
        if !preview && self.placement[primary].is_undecided {
            return ColocationEffect::Nothing;
        }
        let promotable_instance = self.is_promotable_instance(dependent);
        if col.dependent_role >= Some(Role::Unpromoted)
            && promotable_instance
            && !self.placement[dependent].is_undecided
        {
            return ColocationEffect::Role;
        }
        if !preview && !self.placement[dependent].is_undecided {
            return ColocationEffect::Nothing;
        }
        if let Some(role) = col.dependent_role
            && role != self.placement_view().next_role_of(dependent)
        {
            return ColocationEffect::Nothing;
        }
        if let Some(role) = col.primary_role
            && role != self.placement_view().next_role_of(primary)
        {
            return ColocationEffect::Nothing;
        }
        ColocationEffect::Location
    }

    /// Adjusts the dependent's node scores or promotion priority to the primary's assignment.
    pub(crate) fn apply_colocation(&mut self, dependent: RscIx, primary: RscIx, ix: ColIx) {
        let kind = self.rscs[dependent].kind;
        match kind {
            ResourceKind::Primitive => {}
            ResourceKind::Group
                if self.is_promotable_instance(dependent)
                    && !self.placement[dependent].is_undecided => {}
            ResourceKind::Group => {
                // The other members follow the first, so only its scores need to change.
                if let Some(first) = self.rscs[dependent].children.first().copied() {
                    self.apply_colocation(first, primary, ix);
                }
                return;
            }
            ResourceKind::Clone | ResourceKind::Bundle => return,
        }
        match self.rscs[primary].kind {
            ResourceKind::Primitive => self.colocate_with_primitive(dependent, primary, ix),
            ResourceKind::Group => self.colocate_with_group(dependent, primary, ix),
            ResourceKind::Clone | ResourceKind::Bundle => {
                self.colocate_with_clone(dependent, primary, ix);
            }
        }
        self.placement[dependent].scores.attribute_changes_to(ScoreCause::ColocationPrimary(ix));
    }

    fn colocate_with_group(&mut self, dependent: RscIx, group: RscIx, ix: ColIx) {
        if self.placement[group].is_undecided {
            return;
        }
        let children = &self.rscs[group].children;
        let member = if self.constraints.colocations[ix].score >= INFINITY {
            // A mandatory colocation needs the whole group active, which the last member implies.
            children.last().copied()
        } else {
            children.first().copied()
        };
        if let Some(member) = member {
            self.apply_colocation(dependent, member, ix);
        }
    }

    fn colocate_with_primitive(&mut self, dependent: RscIx, primary: RscIx, ix: ColIx) {
        let col = self.constraints.colocations[ix].clone();
        match self.colocation_effect(dependent, primary, &col, false) {
            ColocationEffect::Location => self.apply_colocation_to_scores(dependent, primary, &col),
            ColocationEffect::Role => self.apply_colocation_to_priority(dependent, primary, &col),
            ColocationEffect::Nothing => {}
        }
    }

    fn apply_colocation_to_scores(
        &mut self,
        dependent: RscIx,
        primary: RscIx,
        col: &Colocation<'a>,
    ) {
        let primary_node = self.placement[primary].assigned_node;
        if primary_node.is_none() && col.score < 0 {
            return;
        }
        let value =
            primary_node.and_then(|n| self.colocation_attribute_value(n, col)).map(str::to_owned);
        let mut scores = self.placement[dependent].scores.clone();
        for node in self.nodes.keys() {
            let entry = &mut scores[node.0 as usize];
            if !entry.is_allowed {
                continue;
            }
            if primary_node.is_none() {
                entry.score = add_scores(entry.score, -col.score);
            } else if self.colocation_attribute_value(node, col).map(str::to_owned) == value {
                if col.score < INFINITY {
                    entry.score = add_scores(entry.score, col.score);
                }
            } else if col.score >= INFINITY {
                entry.score = add_scores(entry.score, -col.score);
            }
        }
        if col.score <= -INFINITY
            || col.score >= INFINITY
            || self.placement_view().has_available_node(&scores)
        {
            self.placement[dependent].scores = scores;
        }
    }

    /// For an assigned instance, a role colocation changes the promotion priority instead of node
    /// scores.
    fn apply_colocation_to_priority(
        &mut self,
        dependent: RscIx,
        primary: RscIx,
        col: &Colocation<'a>,
    ) {
        let Some(dependent_node) = self.placement[dependent].assigned_node else {
            return;
        };
        let mut score = col.score;
        let Some(primary_node) = self.placement[primary].assigned_node else {
            if col.primary_role.is_some() || col.score > 0 {
                let placement = &mut self.placement[dependent];
                if col.score >= 0 {
                    placement.priority = add_scores(placement.priority, -col.score);
                }
            }
            return;
        };
        let same = self.colocation_attribute_value(primary_node, col)
            == self.colocation_attribute_value(dependent_node, col);
        if !same {
            if score >= INFINITY && col.dependent_role == Some(Role::Promoted) {
                self.placement[dependent].priority = -INFINITY;
            }
            return;
        }
        if let Some(role) = col.primary_role
            && role != self.placement[primary].next_role
        {
            return;
        }
        if col.dependent_role == Some(Role::Unpromoted) {
            score = -score;
        }
        let placement = &mut self.placement[dependent];
        placement.priority = add_scores(placement.priority, score);
    }

    fn best_score_with_attribute(
        &self,
        scores: &NodeScores,
        col: &Colocation<'a>,
        value: Option<&str>,
    ) -> i32 {
        let mut best = -INFINITY;
        for node in self.nodes.keys() {
            let entry = scores[node.0 as usize];
            if entry.is_allowed
                && entry.score > best
                && self.is_node_usable(node)
                && self.colocation_attribute_value(node, col) == value
            {
                best = entry.score;
            }
        }
        best
    }

    /// True if the dependent has only one allowed node and the primary's stickiness is finite. For
    /// a group, its own scores count, not its members'.
    fn can_dependent_displace_primary(&self, col: &Colocation<'a>) -> bool {
        let scores = &self.placement[col.dependent].scores;
        let has_single_node =
            scores.iter().filter(|entry| entry.is_allowed && entry.score >= 0).count() == 1;
        has_single_node && self.rscs[col.primary].stickiness < INFINITY
    }

    fn add_weighted_scores(
        &self,
        source: RscIx,
        target: &mut NodeScores,
        col: &Colocation<'a>,
        factor: f64,
        keep_non_negative: bool,
    ) {
        let can_displace = self.can_dependent_displace_primary(col);
        let source = &self.placement[source].scores;
        for node in self.nodes.keys() {
            if !target[node.0 as usize].is_allowed {
                continue;
            }
            let score = if col.node_attribute == "#uname" {
                let at = self.bundle_host_or_node(node);
                let entry = source[at.0 as usize];
                if entry.is_allowed && self.is_node_usable(at) { entry.score } else { -INFINITY }
            } else {
                self.best_score_with_attribute(
                    source,
                    col,
                    self.colocation_attribute_value(node, col),
                )
            };
            if factor < 0.0 && score < 0 && !can_displace {
                // A negative score times a negative factor must not become a preference, unless the
                // dependent needs the primary to vacate its only node.
                continue;
            }
            let at: &mut NodeScore = &mut target[node.0 as usize];
            if at.score == TEMPORARY_BAN_SCORE {
                continue;
            }
            let weighted = f64::from(score) * factor;
            let mut delta = (if weighted < 0.0 { weighted - 0.5 } else { weighted + 0.5 }) as i64;
            if delta == 0 && score != 0 {
                if factor > 0.0 {
                    delta = 1;
                } else if factor < 0.0 {
                    delta = -1;
                }
            }
            let delta = delta.clamp(i64::from(-INFINITY), i64::from(INFINITY)) as i32;
            let new = add_scores(delta, at.score);
            if keep_non_negative && new < 0 && at.score > 0 {
                at.score = TEMPORARY_BAN_SCORE;
                continue;
            }
            if keep_non_negative && new < 0 && at.score == 0 {
                continue;
            }
            at.score = new;
        }
    }

    /// Adds the node scores of `source`, weighted by `factor`, to `scores`. Recurses along
    /// colocations and stops at cycles.
    pub(crate) fn merge_colocated_scores(
        &mut self,
        source: RscIx,
        target: RscIx,
        scores: &mut NodeScores,
        col: Option<ColIx>,
        factor: f64,
        options: ScoreMergeOptions,
    ) {
        if self.placement[source].is_merging_scores {
            return;
        }
        match self.rscs[source].kind {
            // A clone contributes its own scores, not the locations of its instances.
            ResourceKind::Primitive | ResourceKind::Clone => {}
            ResourceKind::Group => {
                return self.merge_group_scores(source, target, scores, col, factor, options);
            }
            ResourceKind::Bundle => {
                if let Some(first) = self.instances_of(source).first().copied() {
                    self.merge_colocated_scores(first, target, scores, col, factor, options);
                }
                return;
            }
        }
        self.placement[source].is_merging_scores = true;
        let mut merged = scores.clone();
        let implicit;
        let constraint = if let Some(ix) = col {
            &self.constraints.colocations[ix]
        } else {
            implicit = Colocation {
                id: "".into(),
                dependent: source,
                primary: target,
                dependent_role: None,
                primary_role: None,
                node_attribute: "#uname",
                score: 0,
                influence: true,
            };
            &implicit
        };
        let is_own_scores = col.is_none() && source == target;
        if !is_own_scores {
            self.add_weighted_scores(
                source,
                &mut merged,
                constraint,
                factor,
                options.keep_non_negative,
            );
        }
        if options.keep_a_node_available && !self.placement_view().has_available_node(&merged) {
            self.placement[source].is_merging_scores = false;
            return;
        }
        if self.placement_view().has_available_node(&merged) {
            let colocations = if options.follow_primaries {
                self.colocations_as_dependent(source)
            } else {
                self.colocations_as_primary(source)
            };
            for ix in colocations {
                let c = self.constraints.colocations[ix].clone();
                let (other, next_factor) = if options.follow_primaries {
                    (c.primary, factor * f64::from(c.score) / f64::from(INFINITY))
                } else {
                    if !self.dependent_influences_primary(&c) {
                        continue;
                    }
                    (c.dependent, factor * f64::from(c.score) / f64::from(INFINITY))
                };
                if options.follow_primaries && c.primary_role == Some(Role::Promoted) {
                    continue;
                }
                self.merge_colocated_scores(
                    other,
                    target,
                    &mut merged,
                    Some(ix),
                    next_factor,
                    ScoreMergeOptions { keep_a_node_available: true, ..options },
                );
            }
        }
        if options.keep_non_negative {
            for entry in &mut merged {
                if entry.score == TEMPORARY_BAN_SCORE {
                    entry.score = 1;
                }
            }
        }
        *scores = merged;
        self.placement[source].is_merging_scores = false;
    }

    /// True if the dependent's preferences affect the primary. With `influence=false`, they do so
    /// only while the primary is inactive.
    pub(crate) fn dependent_influences_primary(&self, col: &Colocation<'a>) -> bool {
        // A bundle's connection must not move a healthy container: connecting from another node is
        // free, but a move interrupts the service.
        let primary = &self.rscs[col.primary];
        let is_healthy = !self.status[col.primary].failed && primary.running_on.len() == 1;
        if is_healthy
            && self.replica_of(col.dependent).is_some_and(|r| r.connection == Some(col.dependent))
        {
            return false;
        }
        col.influence || self.running_nodes(col.primary).is_empty()
    }

    fn merge_group_scores(
        &mut self,
        group: RscIx,
        target: RscIx,
        scores: &mut NodeScores,
        col: Option<ColIx>,
        factor: f64,
        options: ScoreMergeOptions,
    ) {
        let children = self.rscs[group].children.clone();
        // Each member is colocated with the one before it. The recursion therefore reaches all
        // members from the last one when following primaries, and from the first one otherwise.
        let (Some(first), Some(last)) = (children.first().copied(), children.last().copied())
        else {
            return;
        };
        self.placement[group].is_merging_scores = true;
        if options.follow_primaries {
            self.merge_colocated_scores(last, target, scores, col, factor, options);
        } else {
            self.merge_colocated_scores(first, target, scores, col, factor, options);
        }
        self.placement[group].is_merging_scores = false;
    }
}
