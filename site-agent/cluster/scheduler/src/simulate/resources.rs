//! The resource list of `crm_simulate`: one line per resource, with clone instances in the same
//! state collapsed into node lists.

mod bundle;

use std::fmt::Write as _;

use tierce_cib::values;

use crate::arena::{NodeIx, RscIx};
use crate::model::{ResourceKind, Role};
use crate::unpack::UnpackedCluster;
use crate::unpack::nodes::natural_cmp;

/// Returns true if `target-role` stops the resource or forbids its promotion.
pub(crate) fn is_disabled(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> bool {
    let resource = &cluster.rscs[rsc];
    match resource.meta.get("target-role").and_then(Role::parse) {
        Some(Role::Stopped) => true,
        Some(Role::Unpromoted) => cluster.is_in_promotable_clone(rsc),
        _ => false,
    }
}

/// Pacemaker's `crm_simulate` omits a group, clone or bundle whose active members are all unmanaged
/// and on offline nodes. `ClusterSnapshot` still reports those members.
fn is_hidden_collective(cluster: &UnpackedCluster<'_>, collective: RscIx) -> bool {
    let mut primitives = Vec::new();
    cluster.collect_primitives(collective, &mut primitives);
    let mut places = primitives
        .iter()
        .flat_map(|p| cluster.rscs[*p].running_on.iter().map(move |n| (*p, *n)))
        .peekable();
    places.peek().is_some()
        && places.all(|(p, n)| {
            !cluster.status[p].managed && !cluster.status[p].blocked && !cluster.status[n].online
        })
}

/// A resource on a cleanly offline node counts as stopped, unless it is unmanaged.
fn may_be_active(cluster: &UnpackedCluster<'_>, instance: RscIx) -> bool {
    let mut primitives = Vec::new();
    cluster.collect_primitives(instance, &mut primitives);
    primitives.iter().any(|p| {
        let resource = &cluster.rscs[*p];
        resource.running_on.iter().any(|n| {
            cluster.status[*n].online || cluster.status[*n].unclean || !cluster.status[*p].managed
        })
    })
}

pub(crate) fn render_resource(
    cluster: &UnpackedCluster<'_>,
    rsc: RscIx,
    depth: usize,
    out: &mut String,
) {
    let resource = &cluster.rscs[rsc];
    if resource.kind != ResourceKind::Primitive && is_hidden_collective(cluster, rsc) {
        return;
    }
    match resource.kind {
        ResourceKind::Primitive => {
            let gone = cluster.status[rsc].removed
                && resource.running_on.is_empty()
                && resource.role <= Role::Stopped;
            if gone || crate::implied::is_implied(resource.xml) && !cluster.status[rsc].removed {
                return;
            }
            write_primitive_line(cluster, rsc, depth, out);
        }
        ResourceKind::Group => {
            let suffix = format_enabled_flags(&[
                (is_disabled(cluster, rsc), "disabled"),
                (!cluster.status[rsc].managed && !resource.maintenance, "unmanaged"),
                (resource.maintenance, "maintenance"),
            ]);
            let _ = writeln!(out, "{}* Resource Group: {}{suffix}:", indent(depth), resource.id);
            // A group lists all members, even those that are removed and stopped.
            for child in &resource.children {
                write_primitive_line(cluster, *child, depth + 1, out);
            }
        }
        ResourceKind::Clone => render_clone(cluster, rsc, depth, out),
        ResourceKind::Bundle => bundle::render_bundle(cluster, rsc, depth, out),
    }
}

fn indent(depth: usize) -> String {
    "  ".repeat(depth)
}

fn format_enabled_flags(list: &[(bool, &str)]) -> String {
    let on: Vec<&str> = list.iter().filter(|(set, _)| *set).map(|(_, w)| *w).collect();
    if on.is_empty() { String::new() } else { format!(" ({})", on.join(", ")) }
}

fn format_agent(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> String {
    let resource = &cluster.rscs[rsc];
    if resource.provider.is_empty() {
        format!("{}:{}", resource.class, resource.agent)
    } else {
        format!("{}:{}:{}", resource.class, resource.provider, resource.agent)
    }
}

pub(super) fn displayed_role(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> &'static str {
    let resource = &cluster.rscs[rsc];
    match resource.role {
        Role::Started if cluster.is_in_promotable_clone(rsc) => "Unpromoted",
        Role::Unknown => "Stopped",
        other => other.as_str(),
    }
}

fn write_primitive_line(cluster: &UnpackedCluster<'_>, rsc: RscIx, depth: usize, out: &mut String) {
    let resource = &cluster.rscs[rsc];
    let name =
        if cluster.is_in_anonymous_clone(rsc) { resource.base_id } else { resource.id.as_str() };
    let node = match resource.running_on.as_slice() {
        [] => resource.recorded_shutdown_lock.map(|(n, _)| n),
        [only] => Some(*only),
        _ => None,
    };
    write_resource_line(cluster, rsc, name, node, depth, out);
}

fn write_resource_line(
    cluster: &UnpackedCluster<'_>,
    rsc: RscIx,
    name: &str,
    location: Option<NodeIx>,
    depth: usize,
    out: &mut String,
) {
    let resource = &cluster.rscs[rsc];
    let _ = write!(out, "{}* {name}\t({}):\t ", indent(depth), format_agent(cluster, rsc));
    let mut state = String::new();
    if cluster.status[rsc].removed {
        state.push_str("ORPHANED ");
    }
    if cluster.status[rsc].failed && resource.role > Role::Unpromoted {
        let _ = write!(state, "FAILED {}", displayed_role(cluster, rsc));
    } else if cluster.status[rsc].failed {
        state.push_str("FAILED");
    } else if let Some(pending) = displayed_pending_label(cluster, rsc) {
        if pending == "Monitoring" {
            state.push_str(displayed_role(cluster, rsc));
        } else {
            state.push_str(pending);
        }
    } else {
        state.push_str(displayed_role(cluster, rsc));
        if resource.role <= Role::Stopped
            && let Some(rc) = probe_failure_reason(cluster, rsc)
        {
            let _ = write!(state, " ({rc}) ");
        }
    }
    if let Some(node) = location {
        let _ = write!(state, " {}", cluster.nodes[node].name);
    }
    out.push_str(&state);
    let unclean = location.is_some_and(|n| !cluster.status[n].online && cluster.status[n].unclean);
    let monitoring =
        displayed_pending_label(cluster, rsc) == Some("Monitoring") && !cluster.status[rsc].failed;
    let disabled = is_disabled(cluster, rsc);
    let list = format_enabled_flags(&[
        (unclean, "UNCLEAN"),
        (monitoring, "Monitoring"),
        (resource.recorded_shutdown_lock.is_some() && resource.running_on.is_empty(), "LOCKED"),
        (disabled, "disabled"),
        (cluster.status[rsc].blocked, "blocked"),
        (
            !cluster.status[rsc].managed && !cluster.status[rsc].blocked && !resource.maintenance,
            "unmanaged",
        ),
        (resource.maintenance && !cluster.status[rsc].blocked, "maintenance"),
        (resource.failure_ignored && !cluster.status[rsc].failed, "failure ignored"),
    ]);
    out.push_str(&list);
    if resource.running_on.len() > 1 {
        let names: Vec<&str> =
            resource.running_on.iter().map(|n| cluster.nodes[*n].name.as_ref()).collect();
        let _ = write!(out, " [ {} ]", names.join(" "));
    }
    out.push('\n');
}

fn probe_failure_reason(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> Option<&'static str> {
    let (_, _, op) = cluster.failed_ops.iter().rfind(|(_, resource, op)| {
        *resource == rsc
            && op.attr("operation") == Some("monitor")
            && matches!(op.attr("interval"), None | Some("0"))
    })?;
    Some(match op.attr("rc-code").and_then(values::parse_leading_integer)? {
        1 => "Error",
        2 => "Invalid parameter",
        3 => "Unimplemented",
        4 => "Insufficient privileges",
        5 => "Not installed",
        6 => "Not configured",
        9 => "Promoted failed",
        _ => return None,
    })
}

/// Returns the label of the pending operation, such as `Starting`. A pending probe yields `None`.
pub(super) fn displayed_pending_label(
    cluster: &UnpackedCluster<'_>,
    rsc: RscIx,
) -> Option<&'static str> {
    cluster.rscs[rsc].pending_op_label.filter(|p| *p != "Checking")
}

/// Returns true if the instance can appear in a node list instead of on a line of its own.
fn can_collapse_into_node_list(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> bool {
    let resource = &cluster.rscs[rsc];
    if resource.kind != ResourceKind::Primitive {
        let nodes = cluster.running_nodes(rsc);
        return nodes.len() <= 1
            && resource.children.iter().all(|m| can_collapse_into_node_list(cluster, *m))
            && (resource.children.iter().all(|m| cluster.rscs[*m].role.is_active())
                || resource.children.iter().all(|m| !cluster.rscs[*m].role.is_active()));
    }
    let pending = displayed_pending_label(cluster, rsc).is_some();
    let on_offline_node = resource.running_on.iter().any(|n| !cluster.status[*n].online);
    !cluster.status[rsc].failed
        && !cluster.status[rsc].removed
        && !pending
        && !on_offline_node
        && resource.running_on.len() <= 1
}

fn is_blocked_or_unmanaged(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> bool {
    let resource = &cluster.rscs[rsc];
    if resource.kind == ResourceKind::Primitive {
        return cluster.status[rsc].blocked || !cluster.status[rsc].managed;
    }
    resource.children.iter().any(|m| is_blocked_or_unmanaged(cluster, *m))
}

fn render_clone(cluster: &UnpackedCluster<'_>, rsc: RscIx, depth: usize, out: &mut String) {
    let resource = &cluster.rscs[rsc];
    let inner = resource.children.first().map_or("", |i| cluster.rscs[*i].base_id);
    let suffix = format_enabled_flags(&[
        (resource.promotable, "promotable"),
        (resource.globally_unique, "unique"),
        (is_disabled(cluster, rsc), "disabled"),
        (!cluster.status[rsc].managed && !resource.maintenance, "unmanaged"),
        (resource.maintenance, "maintenance"),
    ]);
    let _ = writeln!(out, "{}* Clone Set: {} [{inner}]{suffix}:", indent(depth), resource.id);
    let (mut promoted, mut started): (Vec<NodeIx>, Vec<NodeIx>) = (Vec::new(), Vec::new());
    for instance in &resource.children {
        let i = &cluster.status[*instance];
        let nodes = cluster.running_nodes(*instance);
        let active = may_be_active(cluster, *instance);
        let failed = nodes.is_empty() && has_failed_primitive(cluster, *instance);
        let needs_own_line = resource.globally_unique
            || !can_collapse_into_node_list(cluster, *instance) && (active || failed);
        if i.removed && !active {
            continue;
        }
        if needs_own_line || (active && is_blocked_or_unmanaged(cluster, *instance)) {
            render_instance(cluster, *instance, depth + 1, out);
        } else if let Some(node) = nodes.first().filter(|_| active) {
            if cluster.current_role_of(*instance) == Role::Promoted {
                promoted.push(*node);
            } else {
                started.push(*node);
            }
        }
    }
    let list = |label: &str, mut nodes: Vec<NodeIx>, out: &mut String| {
        if nodes.is_empty() {
            return;
        }
        nodes.sort_by(|a, b| natural_cmp(&cluster.nodes[*a].name, &cluster.nodes[*b].name));
        nodes.dedup();
        let names: Vec<&str> = nodes.iter().map(|n| cluster.nodes[*n].name.as_ref()).collect();
        let _ = writeln!(out, "{}* {label}: [ {} ]", indent(depth + 1), names.join(" "));
    };
    let listed = promoted.len() + started.len();
    list("Promoted", promoted, out);
    let active = if resource.promotable { "Unpromoted" } else { "Started" };
    list(active, started, out);
    if !resource.globally_unique {
        let mut running = Vec::new();
        collect_active_nodes(cluster, rsc, &mut running);
        // Decide which nodes to list as stopped. A symmetric cluster lists all. An opt-in cluster
        // lists the nodes for which the history gave the clone a score, or, if there are no such
        // scores, the nodes on which the clone's state is known.
        let scores: Vec<_> =
            cluster.locations_from_history.iter().filter(|(of, _)| *of == rsc).collect();
        let has_score =
            |n: NodeIx| scores.iter().any(|(_, l)| l.node_scores.iter().any(|(at, _)| *at == n));
        let is_known = |n: NodeIx| {
            if scores.is_empty() { is_state_known_on(cluster, rsc, n) } else { has_score(n) }
        };
        let is_listed = |n: NodeIx| cluster.options.symmetric_cluster || is_known(n);
        let stopped: Vec<NodeIx> = cluster
            .nodes
            .keys()
            .filter(|n| !running.contains(n) && !cluster.nodes[*n].is_connection_removed)
            // Bundle nodes are listed only if the `nodes` section names them.
            .filter(|n| !cluster.nodes[*n].is_bundle_node || cluster.nodes[*n].is_configured)
            .filter(|n| is_listed(*n))
            .collect();
        // The clone's own `target-role` overrides that of its instances.
        let has_target_role = resource.meta.get("target-role").and_then(Role::parse).is_some();
        let disabled = is_disabled(cluster, rsc)
            || !has_target_role
                && resource.children.iter().any(|instance| is_disabled(cluster, *instance));
        let label = if disabled { "Stopped (disabled)" } else { "Stopped" };
        if resource.clone_max as usize > listed {
            list(label, stopped, out);
        }
    }
}

/// Skips unmanaged resources on nodes that have left, because their state is unknown.
fn collect_active_nodes(cluster: &UnpackedCluster<'_>, rsc: RscIx, nodes: &mut Vec<NodeIx>) {
    let resource = &cluster.rscs[rsc];
    let state_is_known = cluster.status[rsc].managed || cluster.status[rsc].blocked;
    let is_present = |n: &NodeIx| cluster.status[*n].online || cluster.nodes[*n].in_membership;
    nodes.extend(resource.running_on.iter().filter(|n| state_is_known || is_present(n)));
    for child in &resource.children {
        collect_active_nodes(cluster, *child, nodes);
    }
}

fn is_state_known_on(cluster: &UnpackedCluster<'_>, rsc: RscIx, node: NodeIx) -> bool {
    let resource = &cluster.rscs[rsc];
    resource.state_known_on.contains(&node)
        || resource.children.iter().any(|i| is_state_known_on(cluster, *i, node))
}

fn has_failed_primitive(cluster: &UnpackedCluster<'_>, rsc: RscIx) -> bool {
    let resource = &cluster.rscs[rsc];
    if resource.kind == ResourceKind::Primitive {
        return cluster.status[rsc].failed;
    }
    resource.children.iter().any(|m| has_failed_primitive(cluster, *m))
}

fn render_instance(cluster: &UnpackedCluster<'_>, rsc: RscIx, depth: usize, out: &mut String) {
    render_resource(cluster, rsc, depth, out);
}
