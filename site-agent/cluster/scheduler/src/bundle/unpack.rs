//! Unpacks a bundle's replicas and inner clone from its XML element.

use std::collections::HashMap;

use tierce_cib::xml::Element;

use crate::Error;
use crate::arena::RscIx;
use crate::implied::{REPLICA_ELEMENT, is_implied};
use crate::model::Replica;
use crate::unpack::UnpackedCluster;

impl<'a> UnpackedCluster<'a> {
    /// Also unpacks the inner clone, and pairs its instances with the replicas by position.
    pub(crate) fn unpack_replicas(
        &mut self,
        bundle: RscIx,
        templates: &HashMap<&'a str, Element<'a>>,
    ) -> Result<(), Error> {
        let xml = self.rscs[bundle].xml;
        for replica_xml in xml.children_named(REPLICA_ELEMENT) {
            let (mut ip, mut container, mut remote) = (None, None, None);
            for part in replica_xml.children_named("primitive") {
                let ix = self.unpack_resource(part, Some(bundle), None, templates)?;
                if self.rscs[ix].is_remote_connection() {
                    remote = Some(ix);
                } else if self.rscs[ix].agent == "IPaddr2" {
                    ip = Some(ix);
                } else {
                    container = Some(ix);
                }
            }
            if let Some(container) = container {
                let replica = Replica {
                    ip,
                    container,
                    connection: remote,
                    inner_instance: None,
                    guest_node: None,
                };
                self.rscs[bundle].replicas.push(replica);
            }
        }
        let inner = xml.children_named("clone").find(|c| is_implied(*c));
        if let Some(clone) = inner {
            let clone = self.unpack_resource(clone, Some(bundle), None, templates)?;
            self.rscs[bundle].inner_clone = Some(clone);
            let (interleave, promotable) =
                (self.rscs[clone].interleave, self.rscs[clone].promotable);
            let r = &mut self.rscs[bundle];
            (r.interleave, r.promotable) = (interleave, promotable);
            for (index, instance) in self.rscs[clone].children.clone().into_iter().enumerate() {
                let Some(replica) = self.rscs[bundle].replicas.get_mut(index) else { continue };
                replica.inner_instance = Some(instance);
                // The instance consumes the host's capacity, so its container is charged for it.
                let (container, utilization) =
                    (replica.container, std::mem::take(&mut self.rscs[instance].utilization));
                self.rscs[container].utilization = utilization;
            }
        }
        Ok(())
    }

    /// Must run after the connections have been linked to their guest nodes.
    pub(crate) fn link_replicas_to_nodes(&mut self) {
        for bundle in self.rscs.keys() {
            for index in 0..self.rscs[bundle].replicas.len() {
                let remote = self.rscs[bundle].replicas[index].connection;
                self.rscs[bundle].replicas[index].guest_node =
                    remote.and_then(|r| self.rscs[r].remote_node);
            }
        }
    }
}
