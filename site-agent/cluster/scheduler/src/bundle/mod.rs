//! Bundles: container replicas, and a clone of the resource that runs inside them.
//!
//! `implied` has already written a bundle's parts into the document. The bundle's children are the
//! addresses, containers and connections of all replicas, followed by the clone. Instance N of the
//! clone runs only on the guest node of replica N.

mod actions;
mod assign;
mod constraints;
mod unpack;

use crate::arena::{NodeIx, RscIx};
use crate::facts::Facts;
use crate::model::{Replica, ResourceKind};

impl Facts<'_> {
    /// Returns the bundle and the replica that provide a bundle node.
    pub(crate) fn replica_of_node(&self, node: NodeIx) -> Option<(RscIx, Replica)> {
        if !self.nodes[node].is_bundle_node {
            return None;
        }
        let bundle = self.rscs[self.nodes[node].connection?].parent?;
        let replica = self.rscs[bundle].replicas.iter().find(|r| r.guest_node == Some(node))?;
        Some((bundle, *replica))
    }

    /// `rsc` may be the replica's container, address, connection or inner instance.
    pub(crate) fn replica_of(&self, rsc: RscIx) -> Option<Replica> {
        let mut parent = self.rscs[rsc].parent;
        while let Some(ancestor) = parent {
            if self.rscs[ancestor].kind == ResourceKind::Bundle {
                return self.rscs[ancestor].replicas.iter().copied().find(|r| {
                    r.container == rsc
                        || [r.ip, r.connection, r.inner_instance]
                            .into_iter()
                            .flatten()
                            .any(|part| part == rsc)
                });
            }
            parent = self.rscs[ancestor].parent;
        }
        None
    }

    pub(crate) fn inner_clone_notifies(&self, bundle: RscIx) -> bool {
        self.rscs[bundle].inner_clone.is_some_and(|c| self.rscs[c].notify)
    }

    /// For a bundle, the containers count as its instances.
    pub(crate) fn instances_of(&self, rsc: RscIx) -> Vec<RscIx> {
        match self.rscs[rsc].kind {
            ResourceKind::Bundle => self.rscs[rsc].replicas.iter().map(|r| r.container).collect(),
            _ => self.rscs[rsc].children.clone(),
        }
    }

    /// The inner clone's `clone-node-max` takes precedence over `replicas-per-host`.
    pub(crate) fn max_replicas_per_host(&self, bundle: RscIx) -> u32 {
        self.rscs[bundle].inner_clone.map_or_else(
            || self.configured_replicas_per_host(bundle),
            |clone| self.rscs[clone].clone_node_max.max(1),
        )
    }

    /// Defaults to 1.
    pub(crate) fn configured_replicas_per_host(&self, bundle: RscIx) -> u32 {
        let engine = self.rscs[bundle].xml.children().find(|c| c.attr("image").is_some());
        let value = engine.and_then(|e| e.attr("replicas-per-host"));
        value.and_then(|w| w.parse().ok()).unwrap_or(1)
    }

    /// The guest node that runs inside `container`. Returns `None` for a bundle's container.
    pub(crate) fn guest_node_of(&self, container: RscIx) -> Option<NodeIx> {
        self.rscs[container]
            .hosted_resources
            .iter()
            .filter(|f| self.replica_of(**f).is_none())
            .find_map(|f| self.rscs[*f].remote_node)
    }
}
