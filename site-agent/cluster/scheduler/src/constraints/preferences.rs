//! The scores that a resource has before any other resource is placed.

use tierce_cib::values::INFINITY;

use crate::arena::{NodeIx, RscIx};
use crate::constraints::ConstraintBuilder;
use crate::model::{NodeScore, NodeScores, ResourceDiscovery, ResourceKind};
use crate::score_row::BuiltinScoreRule;

impl ConstraintBuilder<'_, '_> {
    /// A symmetric cluster allows every node, and an opt-in cluster none.
    pub(super) fn initial_node_scores(&self) -> NodeScores {
        let mut scores =
            NodeScores::filled(NodeScore::new(self.options.symmetric_cluster), self.nodes.len());
        for node in self.nodes.keys().filter(|n| self.nodes[*n].is_connection_removed) {
            scores[node.0 as usize].is_allowed = false;
        }
        for node in self.nodes.keys().filter(|n| self.nodes[*n].is_bundle_node) {
            // A bundle node runs only its own bundle's instance.
            scores[node.0 as usize].score = -INFINITY;
            scores[node.0 as usize].discovery = ResourceDiscovery::Never;
        }
        scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
        scores
    }

    /// Applies locations, exclusive discovery, stickiness and `migration-threshold`.
    pub(crate) fn compute_base_node_scores(&mut self) {
        self.apply_locations();
        for rsc in self.rscs.keys() {
            if self.rscs[rsc].kind != ResourceKind::Primitive {
                continue;
            }
            self.apply_exclusive_discovery(rsc);
            self.apply_stickiness(rsc);
            self.apply_migration_threshold(rsc);
        }
    }

    /// `resource-discovery="exclusive"` on some nodes bans the resource from all others.
    fn apply_exclusive_discovery(&mut self, rsc: RscIx) {
        if !self.constraints[rsc].has_exclusive_discovery
            && !self.constraints[self.top_level_of(rsc)].has_exclusive_discovery
        {
            return;
        }
        for entry in &mut self.constraints[rsc].node_scores {
            if entry.discovery != ResourceDiscovery::Exclusive {
                entry.score = -INFINITY;
            }
        }
        self.constraints[rsc]
            .node_scores
            .attribute_changes_to(BuiltinScoreRule::ExclusiveDiscovery);
    }

    fn apply_stickiness(&mut self, rsc: RscIx) {
        let r = &self.rscs[rsc];
        if !self.status[rsc].managed || r.stickiness < 1 || r.running_on.len() != 1 {
            return;
        }
        let node = r.running_on[0];
        let entry = &mut self.constraints[rsc].node_scores[node.0 as usize];
        if entry.is_allowed || self.facts.options.symmetric_cluster {
            entry.is_allowed = true;
            let stickiness = self.rscs[rsc].stickiness;
            self.constraints[rsc].node_scores.add_score(
                node,
                stickiness,
                BuiltinScoreRule::Stickiness,
            );
        }
    }

    fn apply_migration_threshold(&mut self, rsc: RscIx) {
        for node in self.nodes.keys() {
            let cleared =
                self.fail_count_resets.iter().any(|reset| reset.rsc == rsc && reset.node == node);
            if !cleared && let Some(banned) = self.resource_to_ban_for_failures(rsc, node) {
                self.ban_for_migration_threshold(banned, node);
            }
        }
    }

    /// Also bans all members of a group, clone or bundle.
    fn ban_for_migration_threshold(&mut self, rsc: RscIx, node: NodeIx) {
        if self.constraints[rsc].node_scores[node.0 as usize].is_allowed {
            self.constraints[rsc].node_scores.add_score(
                node,
                -INFINITY,
                BuiltinScoreRule::MigrationThreshold,
            );
        }
        for child in self.rscs[rsc].children.clone() {
            self.ban_for_migration_threshold(child, node);
        }
    }
}
