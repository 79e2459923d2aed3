//! The constraints that containers imply, for bundles and for guest nodes.

use tierce_cib::values::INFINITY;

use crate::arena::RscIx;
use crate::constraints::ConstraintBuilder;
use crate::model::{Colocation, ResourceDiscovery, ResourceKind};
use crate::score_row::BuiltinScoreRule;

const OWN_GUEST_NODE_SCORE: i32 = 500;

impl ConstraintBuilder<'_, '_> {
    /// Limits each bundle's inner clone to the bundle's guest nodes, and each instance to the guest
    /// node of its own replica.
    pub(crate) fn pin_inner_instances_to_replicas(&mut self) {
        let rscs = &self.facts.rscs;
        for bundle in rscs.keys() {
            let Some(clone) = rscs[bundle].inner_clone else { continue };
            for entry in &mut self.constraints[clone].node_scores {
                entry.is_allowed = false;
            }
            for replica in &rscs[bundle].replicas {
                let (Some(node), Some(child)) = (replica.guest_node, replica.inner_instance) else {
                    continue;
                };
                for entry in &mut self.constraints[child].node_scores {
                    entry.is_allowed = false;
                }
                for (rsc, score) in [(child, OWN_GUEST_NODE_SCORE), (clone, 0)] {
                    let scores = &mut self.constraints[rsc].node_scores;
                    let entry = &mut scores[node.0 as usize];
                    entry.is_allowed = true;
                    entry.score = score;
                    entry.discovery = ResourceDiscovery::Exclusive;
                    scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
                }
            }
        }
    }

    /// Colocates addresses, connections and inner resources with their container, and keeps remote
    /// nodes from nesting.
    pub(crate) fn add_container_constraints(&mut self) {
        for rsc in self.rscs.keys() {
            if self.rscs[rsc].kind != ResourceKind::Primitive {
                continue;
            }
            let connection = self.rscs[rsc].is_remote_connection();
            if connection || self.rscs[rsc].is_fence_device {
                self.ban_from_remote_nodes(rsc);
            }
            if let Some(replica) = self.replica_of(rsc).filter(|r| r.ip == Some(rsc)) {
                self.add_colocation_with_orders(Colocation {
                    id: "#address-with-container".into(),
                    dependent: rsc,
                    primary: replica.container,
                    dependent_role: None,
                    primary_role: None,
                    node_attribute: "#uname",
                    score: INFINITY,
                    influence: true,
                });
            }
            let Some(container) = self.rscs[rsc].container else { continue };
            if self.replica_of(rsc).is_some_and(|r| r.inner_instance == Some(rsc)) {
                continue;
            }
            let bundled = self.replica_of(rsc).is_some();
            if connection && !self.options.symmetric_cluster {
                self.inherit_container_nodes(rsc, container);
            }
            if connection && !bundled {
                self.ban_from_remote_nodes(container);
            }
            let guest = self.guest_node_of(container).filter(|_| !connection);
            if let Some(node) = guest {
                // The resource may run only on its container's guest node.
                for (n, entry) in self.constraints[rsc].node_scores.iter_mut().enumerate() {
                    if n != node.0 as usize {
                        entry.score = -INFINITY;
                    }
                }
                self.constraints[rsc]
                    .node_scores
                    .attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
                continue;
            }
            self.add_colocation_with_orders(Colocation {
                id: "#resource-with-container".into(),
                dependent: rsc,
                primary: container,
                dependent_role: None,
                primary_role: None,
                node_attribute: "#uname",
                score: if bundled { 10_000 } else { INFINITY },
                influence: true,
            });
        }
    }

    /// In an opt-in cluster, a connection is allowed wherever its container is.
    fn inherit_container_nodes(&mut self, rsc: RscIx, container: RscIx) {
        for node in self.nodes.keys() {
            let listed = self.constraints[container].node_scores[node.0 as usize].is_allowed;
            let entry = &mut self.constraints[rsc].node_scores[node.0 as usize];
            if listed && !entry.is_allowed {
                entry.is_allowed = true;
                entry.score =
                    if self.facts.nodes[node].is_remote_or_guest() { -INFINITY } else { 0 };
            }
        }
        self.constraints[rsc].node_scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
    }

    fn ban_from_remote_nodes(&mut self, rsc: RscIx) {
        for node in self.nodes.keys() {
            if self.nodes[node].is_remote_or_guest() {
                self.constraints[rsc].node_scores[node.0 as usize].score = -INFINITY;
            }
        }
        self.constraints[rsc].node_scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
    }
}
