//! Node states and resource locations as structured data.

use crate::model::ResourceKind;
use crate::unpack::UnpackedCluster;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ClusterSnapshot {
    /// Each node's name and its lowercase state, such as `online`.
    pub node_states: Vec<(String, String)>,
    /// All primitives. Inactive ones are omitted if they are removed or have an instance number
    /// above 0.
    pub resources: Vec<ResourceSnapshot>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceSnapshot {
    /// Includes the instance number for a clone instance.
    pub id: String,
    /// `Stopped`, `Started`, `Unpromoted` or `Promoted`.
    pub role: &'static str,
    pub active_on: Vec<String>,
}

pub(super) fn capture(cluster: &UnpackedCluster<'_>) -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::default();
    for node in cluster.nodes.keys() {
        let state = super::status::format_node_state(cluster, node);
        snapshot.node_states.push((cluster.nodes[node].name.to_string(), state.to_lowercase()));
    }
    for rsc in cluster.rscs.keys() {
        let resource = &cluster.rscs[rsc];
        let idle = resource.running_on.is_empty();
        if resource.kind != ResourceKind::Primitive
            || idle
                && (cluster.status[rsc].removed || resource.instance_number.is_some_and(|n| n > 0))
        {
            continue;
        }
        snapshot.resources.push(ResourceSnapshot {
            id: resource.id.clone(),
            role: if idle { "Stopped" } else { resource.role.as_str() },
            active_on: resource
                .running_on
                .iter()
                .map(|n| cluster.nodes[*n].name.to_string())
                .collect(),
        });
    }
    snapshot
}
