//! The cluster status section of `crm_simulate` output.

use std::fmt::Write as _;

use super::options::SimulationRequest;
use super::{optional_sections, resources};
use crate::arena::NodeIx;
use crate::model::{NodeHealth, NodeKind, ResourceKind};
use crate::unpack::UnpackedCluster;

/// A `title` that starts with a newline suppresses the count of disabled and blocked resources.
pub(crate) fn render_cluster_status(
    cluster: &UnpackedCluster<'_>,
    title: &str,
    request: &SimulationRequest,
) -> String {
    let mut out = String::new();
    let ResourceCounts { total, disabled, blocked } = count_primitives(cluster);
    if !title.starts_with('\n') && (disabled > 0 || blocked > 0) {
        let _ = writeln!(
            out,
            "{disabled} of {total} resource instances DISABLED and {blocked} BLOCKED from further \
             action due to failure\n"
        );
    }
    let _ = writeln!(out, "{title}\n  * Node List:");
    write_node_list(cluster, &mut out);
    out.push_str("\n  * Full List of Resources:\n");
    for rsc in &cluster.top_level_rscs {
        resources::render_resource(cluster, *rsc, 2, &mut out);
    }
    optional_sections::write_requested_sections(cluster, request, &mut out);
    out
}

struct ResourceCounts {
    total: usize,
    disabled: usize,
    blocked: usize,
}

fn count_primitives(cluster: &UnpackedCluster<'_>) -> ResourceCounts {
    let (mut total, mut disabled, mut blocked) = (0, 0, 0);
    for rsc in cluster.rscs.keys() {
        let r = &cluster.rscs[rsc];
        if r.kind != ResourceKind::Primitive {
            continue;
        }
        total += 1;
        if resources::is_disabled(cluster, rsc) {
            disabled += 1;
        }
        if cluster.status[rsc].blocked {
            blocked += 1;
        }
    }
    ResourceCounts { total, disabled, blocked }
}

fn write_node_list(cluster: &UnpackedCluster<'_>, out: &mut String) {
    let (mut online, mut offline) = (Vec::new(), Vec::new());
    let (mut remote_on, mut remote_off, mut guest_on) = (Vec::new(), Vec::new(), Vec::new());
    let mut special = String::new();
    for node in cluster.nodes.keys() {
        let n = &cluster.nodes[node];
        let label = format_node_state(cluster, node);
        let name = n.name.as_ref();
        match (label.as_str(), n.kind) {
            ("online", NodeKind::Member) => online.push(name),
            ("online", NodeKind::Remote) => remote_on.push(name),
            ("online", NodeKind::Guest) => guest_on.push(name),
            ("OFFLINE", NodeKind::Member) => offline.push(name),
            ("OFFLINE", NodeKind::Remote) => remote_off.push(name),
            ("OFFLINE", NodeKind::Guest) => {}
            (label, NodeKind::Member) => {
                let _ = writeln!(special, "    * Node {name}: {label}");
            }
            (label, NodeKind::Remote) => {
                let _ = writeln!(special, "    * RemoteNode {name}: {label}");
            }
            (label, NodeKind::Guest) => {
                let _ = writeln!(special, "    * GuestNode {name}: {label}");
            }
        }
    }
    out.push_str(&special);
    for (label, list) in [
        ("Online", online),
        ("OFFLINE", offline),
        ("RemoteOnline", remote_on),
        ("RemoteOFFLINE", remote_off),
        ("GuestOnline", guest_on),
    ] {
        if !list.is_empty() {
            let _ = writeln!(out, "    * {label}: [ {} ]", list.join(" "));
        }
    }
}

pub(super) fn format_node_state(cluster: &UnpackedCluster<'_>, node: NodeIx) -> String {
    let n = &cluster.nodes[node];
    let active = !n.active_resources.is_empty();
    let base = if cluster.status[node].unclean {
        if cluster.status[node].online {
            "UNCLEAN (online)"
        } else if n.is_join_pending {
            "UNCLEAN (pending)"
        } else {
            "UNCLEAN (offline)"
        }
    } else if n.is_join_pending {
        "pending"
    } else if n.standby_on_fail && cluster.status[node].online {
        "standby (on-fail)"
    } else if n.standby {
        match (cluster.status[node].online, active) {
            (true, true) => "standby (with active resources)",
            (true, false) => "standby",
            (false, _) => "OFFLINE (standby)",
        }
    } else if n.maintenance {
        if cluster.status[node].online { "maintenance" } else { "OFFLINE (maintenance)" }
    } else if cluster.status[node].online {
        "online"
    } else {
        "OFFLINE"
    };
    match n.health {
        NodeHealth::Red => format!("{base} (health is RED)"),
        NodeHealth::Yellow => format!("{base} (health is YELLOW)"),
        NodeHealth::Green => base.to_owned(),
    }
}
