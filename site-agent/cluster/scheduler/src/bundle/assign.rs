//! Assigns a bundle. Its containers are assigned first, like the instances of a clone. Each
//! replica's address, connection and inner instance follow, and roles are chosen last.

use crate::arena::RscIx;
use crate::assign::Placer;
use crate::model::Replica;
use crate::score_row::BuiltinScoreRule;
use tierce_cib::values::INFINITY;

impl Placer<'_, '_> {
    pub(crate) fn assign_bundle(&mut self, bundle: RscIx) {
        if !self.placement[bundle].is_undecided || self.placement[bundle].is_being_assigned {
            return;
        }
        self.placement[bundle].is_being_assigned = true;
        let replicas = self.rscs[bundle].replicas.clone();
        let per_host = self.max_replicas_per_host(bundle);
        self.assign_instances(bundle, replicas.len() as u32, per_host);
        if let Some(clone) = self.rscs[bundle].inner_clone {
            self.placement[clone].is_being_assigned = true;
        }
        for replica in &replicas {
            self.assign_replica(replica);
        }
        if let Some(clone) = self.rscs[bundle].inner_clone {
            // Allow the clone on all of its bundle nodes, regardless of past failures.
            for node in self.nodes.keys() {
                let inside = replicas.iter().any(|r| r.guest_node == Some(node));
                self.placement[clone].scores[node.0 as usize].score =
                    if inside { 0 } else { -INFINITY };
            }
            self.placement[clone].scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
            self.placement[clone].is_being_assigned = false;
            self.assign_resource(clone, None, true);
        }
        self.placement[bundle].is_undecided = false;
        self.placement[bundle].is_being_assigned = false;
    }

    fn assign_replica(&mut self, replica: &Replica) {
        let host = self.placement[replica.container].assigned_node;
        if let Some(ip) = replica.ip {
            self.assign_resource(ip, host, true);
        }
        if let Some(remote) = replica.connection {
            if let Some(host_connection) = host.and_then(|h| self.nodes[h].connection) {
                self.colocate_connections(remote, host_connection);
            }
            self.assign_resource(remote, None, true);
        }
        if let Some(child) = replica.inner_instance {
            for node in self.nodes.keys() {
                let is_own_node = replica.guest_node == Some(node);
                let threshold_reached =
                    is_own_node && self.resource_to_ban_for_failures(child, node).is_some();
                let entry = &mut self.placement[child].scores[node.0 as usize];
                if !is_own_node {
                    entry.score = -INFINITY;
                } else if !threshold_reached {
                    entry.score = INFINITY;
                }
            }
            self.placement[child].scores.attribute_changes_to(BuiltinScoreRule::PinnedToContainer);
            self.assign_resource(child, replica.guest_node, true);
        }
    }
}
