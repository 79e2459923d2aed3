//! The cluster state in the XML format of Pacemaker's `crm_mon`.
//!
//! Resource agents match whole lines of this output to find their own role and the online nodes.
//! The names and the order of attributes are therefore part of the format.

use tierce_cib::time::Moment;
use tierce_cib::xml::{Document, NodeId};

use super::resources::{displayed_pending_label, displayed_role, is_disabled};
use crate::Error;
use crate::arena::{NodeIx, RscIx};
use crate::model::{NodeHealth, NodeKind, ResourceKind, Role};
use crate::plan::normalize_cib;
use crate::unpack::UnpackedCluster;

/// Reports the state that the CIB records at `now`, without scheduling anything.
///
/// # Errors
///
/// Fails if `doc` is not a valid CIB, or uses an unsupported feature or a schema that cannot be
/// upgraded.
pub fn crm_mon_xml(mut doc: Document, now: Moment) -> Result<Document, Error> {
    normalize_cib(&mut doc)?;
    let cluster = crate::unpack::unpack(&doc, now)?;
    let mut out = Document::new("crm_mon");
    let root = out.root().node_id();
    out.set_attr(root, "version", env!("CARGO_PKG_VERSION"));
    write_summary(&cluster, &mut out, root);
    let nodes = out.append_element(root, "nodes");
    for node in cluster.nodes.keys() {
        write_node(&cluster, node, &mut out, nodes);
    }
    let resources = out.append_element(root, "resources");
    for rsc in &cluster.top_level_rscs {
        write_resource(&cluster, *rsc, &mut out, resources);
    }
    write_node_attributes(&cluster, &mut out, root);
    write_node_histories(&cluster, &mut out, root);
    write_tickets(&cluster, &mut out, root);
    Ok(out)
}

type XmlAttribute<'a> = (&'a str, &'a str);

fn append_element(
    out: &mut Document,
    parent: NodeId,
    name: &str,
    attributes: &[XmlAttribute<'_>],
) -> NodeId {
    let element = out.append_element(parent, name);
    for (name, value) in attributes {
        out.set_attr(element, name, value);
    }
    element
}

fn bool_str(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

fn write_summary(cluster: &UnpackedCluster<'_>, out: &mut Document, root: NodeId) {
    let summary = out.append_element(root, "summary");
    append_element(out, summary, "stack", &[("type", "tierce")]);
    let quorum = ("with_quorum", bool_str(cluster.quorate));
    match cluster.coordinator {
        Some(dc) => {
            let dc = &cluster.nodes[dc];
            let attributes = [("present", "true"), ("name", &*dc.name), ("id", &*dc.id), quorum];
            append_element(out, summary, "current_dc", &attributes)
        }
        None => append_element(out, summary, "current_dc", &[("present", "false")]),
    };
    append_element(out, summary, "last_update", &[("time", &cluster.now.to_utc().to_string())]);
    let members = cluster.nodes.keys().filter(|n| cluster.nodes[*n].is_configured).count();
    append_element(out, summary, "nodes_configured", &[("number", &members.to_string())]);
    let primitives = || {
        cluster
            .rscs
            .keys()
            .filter(|resource| cluster.rscs[*resource].kind == ResourceKind::Primitive)
    };
    let count = |predicate: &dyn Fn(&RscIx) -> bool| {
        primitives().filter(|resource| predicate(resource)).count().to_string()
    };
    let numbers = [
        ("number", &*count(&|_| true)),
        ("disabled", &count(&|resource| is_disabled(cluster, *resource))),
        ("blocked", &count(&|resource| cluster.status[*resource].blocked)),
    ];
    append_element(out, summary, "resources_configured", &numbers);
}

fn write_node(cluster: &UnpackedCluster<'_>, node: NodeIx, out: &mut Document, parent: NodeId) {
    let n = &cluster.nodes[node];
    let health = match n.health {
        NodeHealth::Red => "red",
        NodeHealth::Yellow => "yellow",
        NodeHealth::Green => "green",
    };
    let kind = match n.kind {
        NodeKind::Member => "member",
        NodeKind::Remote | NodeKind::Guest => "remote",
    };
    let running = n.active_resources.len().to_string();
    let attributes = [
        ("name", &*n.name),
        ("id", &*n.id),
        ("online", bool_str(cluster.status[node].online)),
        ("standby", bool_str(n.standby)),
        ("standby_onfail", bool_str(n.standby_on_fail)),
        ("maintenance", bool_str(n.maintenance)),
        ("pending", bool_str(n.is_join_pending)),
        ("unclean", bool_str(cluster.status[node].unclean)),
        ("health", health),
        ("shutdown", bool_str(cluster.status[node].shutting_down)),
        ("expected_up", bool_str(n.expected_up)),
        ("is_dc", bool_str(n.is_dc)),
        ("resources_running", &running),
        ("type", kind),
    ];
    append_element(out, parent, "node", &attributes);
}

fn write_resource(cluster: &UnpackedCluster<'_>, rsc: RscIx, out: &mut Document, parent: NodeId) {
    let resource = &cluster.rscs[rsc];
    let idle = resource.running_on.is_empty() && resource.role <= Role::Stopped;
    let (managed, disabled) =
        (bool_str(cluster.status[rsc].managed), bool_str(is_disabled(cluster, rsc)));
    let bool_attr = |name: &'static str, flag: bool| (name, bool_str(flag));
    let element = match resource.kind {
        ResourceKind::Primitive if cluster.status[rsc].removed && idle => return,
        ResourceKind::Primitive => return write_primitive(cluster, rsc, out, parent),
        ResourceKind::Group => {
            let members = resource.children.len().to_string();
            let attributes = [
                ("id", resource.id.as_str()),
                ("number_resources", &members),
                bool_attr("maintenance", resource.maintenance),
                ("managed", managed),
                ("disabled", disabled),
            ];
            append_element(out, parent, "group", &attributes)
        }
        ResourceKind::Clone => {
            let attributes = [
                ("id", resource.id.as_str()),
                bool_attr("multi_state", resource.promotable),
                bool_attr("unique", resource.globally_unique),
                bool_attr("maintenance", resource.maintenance),
                ("managed", managed),
                ("disabled", disabled),
                bool_attr("failed", cluster.status[rsc].failed),
                bool_attr("failure_ignored", resource.failure_ignored),
            ];
            append_element(out, parent, "clone", &attributes)
        }
        ResourceKind::Bundle => {
            let image = resource.xml.children().find_map(|e| e.attr("image")).unwrap_or("");
            let attributes = [
                ("id", resource.id.as_str()),
                ("image", image),
                bool_attr("unique", cluster.configured_replicas_per_host(rsc) > 1),
                bool_attr("maintenance", resource.maintenance),
                ("managed", managed),
                bool_attr("failed", cluster.status[rsc].failed),
            ];
            let bundle = append_element(out, parent, "bundle", &attributes);
            for (number, replica) in resource.replicas.iter().enumerate() {
                let replica_element =
                    append_element(out, bundle, "replica", &[("id", &number.to_string())]);
                let parts = [
                    replica.ip,
                    replica.inner_instance,
                    Some(replica.container),
                    replica.connection,
                ];
                for part in parts.into_iter().flatten() {
                    write_primitive(cluster, part, out, replica_element);
                }
            }
            return;
        }
    };
    for child in &resource.children {
        write_resource(cluster, *child, out, element);
    }
}

fn write_primitive(cluster: &UnpackedCluster<'_>, rsc: RscIx, out: &mut Document, parent: NodeId) {
    let resource = &cluster.rscs[rsc];
    let pending = displayed_pending_label(cluster, rsc);
    let role =
        pending.filter(|p| *p != "Monitoring").unwrap_or_else(|| displayed_role(cluster, rsc));
    let agent = match resource.provider {
        "" => format!("{}:{}", resource.class, resource.agent),
        provider => format!("{}:{provider}:{}", resource.class, resource.agent),
    };
    // A resource may still run on an unclean node, but not on a node that is known to be down.
    let runs = |n: &NodeIx| {
        cluster.status[*n].online || cluster.status[*n].unclean || !cluster.status[rsc].managed
    };
    let active = resource.running_on.iter().any(runs);
    let node_count = resource.running_on.len().to_string();
    let mut attributes = vec![
        (
            "id",
            if cluster.is_in_anonymous_clone(rsc) {
                resource.base_id
            } else {
                resource.id.as_str()
            },
        ),
        ("resource_agent", &*agent),
        ("role", role),
        ("active", bool_str(active)),
        ("orphaned", bool_str(cluster.status[rsc].removed)),
        ("blocked", bool_str(cluster.status[rsc].blocked)),
        ("maintenance", bool_str(resource.maintenance)),
        ("managed", bool_str(cluster.status[rsc].managed)),
        ("failed", bool_str(cluster.status[rsc].failed)),
        ("failure_ignored", bool_str(resource.failure_ignored)),
        ("nodes_running_on", &*node_count),
    ];
    if let Some(target_role) = resource.meta.get("target-role") {
        attributes.insert(3, ("target_role", target_role));
    }
    if let Some(pending) = pending {
        attributes.push(("pending", pending));
    }
    let element = append_element(out, parent, "resource", &attributes);
    for node in &resource.running_on {
        let n = &cluster.nodes[*node];
        let cached = bool_str(cluster.status[*node].online);
        append_element(
            out,
            element,
            "node",
            &[("name", &*n.name), ("id", &*n.id), ("cached", cached)],
        );
    }
}

fn write_node_attributes(cluster: &UnpackedCluster<'_>, out: &mut Document, root: NodeId) {
    let section = out.append_element(root, "node_attributes");
    for node in
        cluster.nodes.keys().filter(|n| cluster.status[*n].online).map(|n| &cluster.nodes[n])
    {
        let node_element = append_element(out, section, "node", &[("name", &*node.name)]);
        let mut visible: Vec<(&str, &str)> =
            node.attributes.iter().map(|(name, value)| (*name, &**value)).collect();
        visible.retain(|(name, _)| !name.starts_with('#') && !name.starts_with("fail-count-"));
        visible.retain(|(name, _)| !name.starts_with("last-failure-"));
        visible.sort_unstable();
        for (name, value) in visible {
            append_element(out, node_element, "attribute", &[("name", name), ("value", value)]);
        }
    }
}

fn write_node_histories(cluster: &UnpackedCluster<'_>, out: &mut Document, root: NodeId) {
    let section = out.append_element(root, "node_history");
    for node in cluster.nodes.keys().filter(|n| cluster.status[*n].online) {
        let node_element =
            append_element(out, section, "node", &[("name", &*cluster.nodes[node].name)]);
        for rsc in cluster.rscs.keys() {
            let resource = &cluster.rscs[rsc];
            let entries = resource.history.iter().filter(|(on, _)| *on == node);
            for (_, xml) in entries {
                let id = xml.id().unwrap_or_default();
                let threshold = resource.migration_threshold.to_string();
                let mut attributes = vec![
                    ("id", id),
                    ("orphan", bool_str(cluster.status[rsc].removed)),
                    ("migration-threshold", &threshold),
                ];
                let count = cluster.recorded_fail_count(rsc, node).to_string();
                if count != "0" {
                    attributes.push(("fail-count", &count));
                }
                append_element(out, node_element, "resource_history", &attributes);
            }
        }
    }
}

fn write_tickets(cluster: &UnpackedCluster<'_>, out: &mut Document, root: NodeId) {
    let status = cluster.doc.root().child("status").and_then(|s| s.child("tickets"));
    let states: Vec<_> = status.iter().flat_map(|t| t.children_named("ticket_state")).collect();
    if states.is_empty() {
        return;
    }
    let section = out.append_element(root, "tickets");
    for state in states {
        let is = |name: &str| tierce_cib::values::is_true(state.attr(name));
        let granted = if is("granted") { "granted" } else { "revoked" };
        let id = state.id().unwrap_or_default();
        let attributes = [("id", id), ("status", granted), ("standby", bool_str(is("standby")))];
        append_element(out, section, "ticket", &attributes);
    }
}
