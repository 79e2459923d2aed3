//! The state of remote and guest nodes. A remote node is online while its connection runs. A guest
//! also needs its container.
//!
//! Node histories are therefore unpacked in dependency order. The histories of cluster nodes show
//! which connections are up. The histories of the connected nodes are unpacked next, and so on for
//! nested nodes.

use tierce_cib::xml::Element;

use crate::Error;
use crate::arena::{NodeIx, RscIx};
use crate::facts::StrayContainer;
use crate::model::{NodeKind, Role};
use crate::unpack::UnpackedCluster;

impl<'a> UnpackedCluster<'a> {
    pub(super) fn unpack_all_histories(
        &mut self,
        node_states: &[(NodeIx, Element<'a>)],
    ) -> Result<(), Error> {
        let mut remaining: Vec<(NodeIx, Element<'a>)> = node_states.to_vec();
        let mut evaluated = Vec::new();
        loop {
            self.link_removed_connections();
            let Some(next) = remaining.iter().position(|(node, _)| self.can_unpack_history(*node))
            else {
                break;
            };
            let (node, xml) = remaining.remove(next);
            if self.nodes[node].is_remote_or_guest() {
                self.inherit_connection_maintenance(node);
                self.update_remote_node_status(node);
                evaluated.push(node);
                self.status[node].shutting_down |= self.is_shutdown_requested(node);
            }
            self.unpack_node_history(node, xml)?;
        }
        if self.is_fencing_enabled() {
            // With fencing, unreachable nodes are assumed to still run their resources, so their
            // histories count too.
            for (node, xml) in remaining {
                if self.nodes[node].is_remote_or_guest() {
                    self.inherit_connection_maintenance(node);
                    self.update_remote_node_status(node);
                    evaluated.push(node);
                }
                self.unpack_node_history(node, xml)?;
            }
        }
        self.mark_containers_for_recovery();
        for node in self.nodes.keys() {
            let n = &self.nodes[node];
            if !n.is_remote_or_guest() {
                continue;
            }
            if self.status[node].shutting_down
                && let Some(connection) = n.connection
            {
                self.rscs[connection].requested_role = Role::Stopped;
            }
            if !evaluated.contains(&node) {
                self.update_remote_node_status(node);
            }
        }
        Ok(())
    }

    /// An unmanaged connection could not be re-established after a failure, so its node is treated
    /// as in maintenance.
    fn inherit_connection_maintenance(&mut self, node: NodeIx) {
        let connection = self.nodes[node].connection;
        self.nodes[node].maintenance |= connection.is_some_and(|c| !self.status[c].managed);
    }

    /// The history of a remote or guest node normally has to wait until other histories show that
    /// its connection, and a guest's container, are started.
    fn can_unpack_history(&self, node: NodeIx) -> bool {
        let n = &self.nodes[node];
        let connected = n.connection.is_some_and(|c| self.rscs[c].role == Role::Started);
        match n.kind {
            NodeKind::Member => {
                self.status[node].online || self.is_fencing_enabled() || self.options.shutdown_lock
            }
            NodeKind::Remote => connected || self.options.shutdown_lock && n.connection.is_some(),
            NodeKind::Guest => {
                let container = n.connection.and_then(|c| self.rscs[c].container);
                connected && container.is_some_and(|x| self.rscs[x].role == Role::Started)
            }
        }
    }

    /// Links connections that exist only in the history to their nodes and containers.
    fn link_removed_connections(&mut self) {
        for node in self.nodes.keys() {
            if !self.nodes[node].is_connection_removed {
                continue;
            }
            let name = self.nodes[node].name.as_ref();
            let Some(rsc) = self.rsc_by_id.get(name).copied() else { continue };
            self.nodes[node].connection = Some(rsc);
            self.rscs[rsc].remote_node = Some(node);
            let container = self.rscs[rsc].xml.attr("container");
            let container = container.and_then(|c| self.rsc_by_id.get(c).copied());
            if let Some(container) = container.filter(|_| self.rscs[rsc].container.is_none()) {
                self.rscs[rsc].container = Some(container);
                self.rscs[container].hosted_resources.push(rsc);
            }
        }
    }

    fn update_remote_node_status(&mut self, node: NodeIx) {
        let Some(connection) = self.nodes[node].connection else {
            self.status[node].online = false;
            return;
        };
        let c = &self.facts.rscs[connection];
        let container = c.container;
        if c.role == Role::Started && c.requested_role == Role::Stopped {
            self.status[node].shutting_down = true;
        }
        // A guest is reached from the node that runs its connection, which may differ from its
        // container's node.
        let host = match c.running_on.as_slice() {
            [only] if container.is_some() => Some(*only),
            _ => None,
        };
        let container_is = |role: Role| container.is_some_and(|x| self.rscs[x].role == role);
        let host_lost = host.is_some_and(|h| !self.status[h].online && self.status[h].unclean);
        let c = &self.rscs[connection];
        let (online, reset) = if container.is_some_and(|x| self.status[x].failed) {
            (false, Some(true))
        } else if self.status[connection].failed {
            (false, None)
        } else if c.role == Role::Stopped || container_is(Role::Stopped) {
            (false, Some(false))
        } else if host_lost {
            (false, Some(true))
        } else {
            (c.role == Role::Started, None)
        };
        let n = &mut self.status[node];
        n.online = online;
        n.requires_remote_reset = reset.unwrap_or(n.requires_remote_reset);
    }

    /// Marks each container for a restart if a resource in it has failed.
    ///
    /// There is one exception, for containers outside bundles. If the failure happened on a node
    /// where the container is not known to run, a stray instance may be left on that node. That
    /// instance is recorded for a stop, and the container is not restarted.
    fn mark_containers_for_recovery(&mut self) {
        for (container, node) in std::mem::take(&mut self.containers_to_recover) {
            let guest = self.replica_of(container).is_none();
            if guest && !self.rscs[container].running_on.contains(&node) {
                self.record_stray_container(container, node);
            } else {
                self.rscs[container].has_failed_hosted_resource = true;
            }
        }
    }

    fn record_stray_container(&mut self, container: RscIx, node: NodeIx) {
        if self.stray_containers.iter().any(|s| (s.container, s.node) == (container, node)) {
            return;
        }
        let can_stop = if self.status.is_reachable(self, node) {
            let n = &self.nodes[node];
            !n.is_join_pending && (n.kind != NodeKind::Guest || self.status.can_fence(self, node))
        } else {
            self.status.mark_for_fencing_to_stop(&self.facts, container, node);
            false
        };
        self.stray_containers.push(StrayContainer { container, node, can_stop });
    }

    /// Only queues the request. `mark_containers_for_recovery` handles it once all histories are
    /// unpacked and the container's node is known.
    pub(super) fn request_container_restart(&mut self, rsc: RscIx, node: NodeIx) {
        self.status[rsc].failed = true;
        if let Some(container) = self.rscs[rsc].container {
            self.containers_to_recover.push((container, node));
        }
    }
}
