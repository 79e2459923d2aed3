//! Random failures and operator actions, applied as edits to a CIB.

use tierce_cib::xml::{Document, Element, NodeId};
use tierce_tests::random::Random;

use super::cluster::mark_node_freshly_started;
use super::edit::{elements_named, nvpair_value, set_nvpair, set_transient_attribute};

/// Applies an event at the given Unix time in seconds. Returns its description, or `None` if the
/// event is impossible in the CIB's current state.
type ApplyEventFn = fn(&mut Random, &mut Document, u64) -> Option<String>;

/// Pairs of weight and event. The chance that an event is drawn is proportional to its weight.
const WEIGHTED_EVENTS: &[(u64, ApplyEventFn)] = &[
    (4, toggle_cluster_maintenance),
    (6, toggle_node_maintenance),
    (8, toggle_resource_maintenance),
    (9, toggle_standby),
    (20, fail_monitor),
    (14, crash_node),
    (16, rejoin_node),
    (3, remove_resource),
    (10, move_ban_or_clear_resource),
    (7, toggle_ticket),
    (4, toggle_resource_disabled),
    (4, request_shutdown),
    (8, clean_up_failure),
];

/// Returns the event's description, or an empty string if 20 draws found no applicable event.
pub(super) fn apply_random_event(rng: &mut Random, doc: &mut Document, now_secs: u64) -> String {
    for _ in 0..20 {
        if let Some(description) = rng.pick_weighted(WEIGHTED_EVENTS)(rng, doc, now_secs) {
            return description;
        }
    }
    String::new()
}

fn last_operation(resource: Element<'_>) -> Option<Element<'_>> {
    resource.children().find(|o| o.id().is_some_and(|id| id.ends_with("_last_0")))
}

pub(super) fn call_id(operation: Element<'_>) -> u32 {
    operation.attr("call-id").and_then(|c| c.parse().ok()).unwrap_or_default()
}

/// Derives the role from the last operation in an `lrm_resource` element: `"promoted"`,
/// `"started"`, or `None` if that operation was a stop, failed or found the resource inactive.
pub(super) fn active_role(resource: Element<'_>) -> Option<&'static str> {
    let last = last_operation(resource)?;
    match (last.attr("operation")?, last.attr("rc-code")?) {
        ("promote", "0") | ("monitor", "8") => Some("promoted"),
        ("start" | "demote" | "migrate_from" | "monitor", "0") => Some("started"),
        _ => None,
    }
}

fn pick_random<T: Clone>(rng: &mut Random, candidates: &[T]) -> Option<T> {
    (!candidates.is_empty()).then(|| candidates[rng.index(candidates.len())].clone())
}

/// Removes the pair if it already has `value`, and sets it otherwise. Returns `"ends"` or
/// `"begins"` respectively, for use in the event's description.
fn toggle_nvpair(
    doc: &mut Document,
    parent: NodeId,
    set: &str,
    name: &str,
    value: &str,
) -> &'static str {
    let was_set = nvpair_value(doc.element(parent), name) == Some(value);
    set_nvpair(doc, parent, set, name, (!was_set).then_some(value));
    if was_set { "ends" } else { "begins" }
}

fn toggle_cluster_maintenance(_: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let options = elements_named(doc, "crm_config").next()?.node_id();
    let change = toggle_nvpair(doc, options, "cluster_property_set", "maintenance-mode", "true");
    Some(format!("maintenance of the cluster {change}"))
}

fn pick_node(rng: &mut Random, doc: &Document) -> Option<(NodeId, String)> {
    let candidates: Vec<_> = elements_named(doc, "node")
        .filter_map(|n| Some((n.node_id(), n.attr("uname")?.to_owned())))
        .collect();
    pick_random(rng, &candidates)
}

fn toggle_node_maintenance(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let (node, name) = pick_node(rng, doc)?;
    let change = toggle_nvpair(doc, node, "instance_attributes", "maintenance", "true");
    Some(format!("maintenance of node {name} {change}"))
}

fn toggle_standby(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let (node, name) = pick_node(rng, doc)?;
    let change = toggle_nvpair(doc, node, "instance_attributes", "standby", "on");
    Some(format!("standby of {name} {change}"))
}

/// Picks a top-level resource or a group member, but never a fence device.
fn pick_resource(rng: &mut Random, doc: &Document) -> Option<(NodeId, String)> {
    let candidates: Vec<_> = elements_named(doc, "resources")
        .flat_map(Element::descendants)
        .filter(|e| ["primitive", "group", "clone", "bundle"].contains(&e.name()))
        .filter(|e| e.attr("class") != Some("stonith"))
        .filter(|e| e.parent().is_some_and(|p| ["resources", "group"].contains(&p.name())))
        .filter_map(|e| Some((e.node_id(), e.id()?.to_owned())))
        .collect();
    pick_random(rng, &candidates)
}

fn toggle_resource_maintenance(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let (resource, name) = pick_resource(rng, doc)?;
    let (option, value) = rng.pick(&[("maintenance", "true"), ("is-managed", "false")]);
    let change = toggle_nvpair(doc, resource, "meta_attributes", option, value);
    Some(format!("{option}={value} of {name} {change}"))
}

fn toggle_resource_disabled(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let (resource, name) = pick_resource(rng, doc)?;
    let change = toggle_nvpair(doc, resource, "meta_attributes", "target-role", "Stopped");
    Some(format!("target-role=Stopped of {name} {change}"))
}

/// Records the failure of a running resource's recurring monitor, and raises its fail count.
fn fail_monitor(rng: &mut Random, doc: &mut Document, now_secs: u64) -> Option<String> {
    let candidates: Vec<NodeId> = elements_named(doc, "lrm_rsc_op")
        .filter(|o| o.attr("operation") == Some("monitor") && o.attr("interval") != Some("0"))
        .filter(|o| o.attr("op-status") == Some("0") && o.parent().and_then(active_role).is_some())
        .filter(|o| o.parent().and_then(last_operation).is_some_and(|l| call_id(l) < call_id(*o)))
        .map(Element::node_id)
        .collect();
    let monitor = pick_random(rng, &candidates)?;
    let operation = doc.element(monitor);
    let resource = operation.parent()?;
    let name = resource.id()?.to_owned();
    let state = operation.parent()?.parent()?.parent()?.parent()?;
    let node = state.attr("uname").or(state.id())?.to_owned();
    let state = state.node_id();
    let key = operation.attr("transition-key")?.to_owned();
    let interval = operation.attr("interval")?.to_owned();
    let next = resource.children().map(call_id).max().unwrap_or_default() + 1;
    let id = format!("{name}_last_failure_0");
    let old = resource.children().find(|o| o.id() == Some(&id)).map(Element::node_id);
    let resource = resource.node_id();
    let copy = doc.element(monitor).to_xml();
    let copy = Document::parse(copy).ok()?;
    let failure = doc.insert_copy(resource, None, copy.root());
    if let Some(old) = old {
        doc.remove(old);
    }
    let (rc, status) = rng.pick(&[("7", "0"), ("7", "0"), ("1", "0"), ("1", "2")]);
    for (attribute, value) in [
        ("id", id.as_str()),
        ("rc-code", rc),
        ("op-status", status),
        ("transition-magic", &format!("{status}:{rc};{key}")),
        ("call-id", &next.to_string()),
        ("last-rc-change", &now_secs.to_string()),
    ] {
        doc.set_attr(failure, attribute, value);
    }
    let base = name.split(':').next()?;
    let count = format!("fail-count-{base}#monitor_{interval}");
    let before =
        doc.element(state).child("transient_attributes").and_then(|t| nvpair_value(t, &count));
    let next = before.and_then(|n| n.parse::<u32>().ok()).unwrap_or_default() + 1;
    set_transient_attribute(doc, state, &count, Some(&next.to_string()));
    let last_failure = format!("last-failure-{base}#monitor_{interval}");
    set_transient_attribute(doc, state, &last_failure, Some(&now_secs.to_string()));
    Some(format!("monitor of {name} on {node} failed"))
}

/// Selects either the online or the offline nodes. Remote nodes are never included.
fn node_state_elements(doc: &Document, online: bool) -> Vec<NodeId> {
    elements_named(doc, "node_state")
        .filter(|s| elements_named(doc, "node").any(|n| n.id() == s.id()))
        .filter(|s| (s.attr("crmd") == Some("online")) == online)
        .map(Element::node_id)
        .collect()
}

/// Makes the first online node the coordinator (DC). Quorum needs a majority of the nodes, except
/// that a two-node cluster keeps it with one node.
fn update_dc_and_quorum(doc: &mut Document) {
    let (online, offline) = (node_state_elements(doc, true), node_state_elements(doc, false).len());
    let quorum = online.len() > offline || online.len() + offline == 2;
    let first = online.first().and_then(|s| doc.element(*s).id()).unwrap_or_default().to_owned();
    let root = doc.root().node_id();
    doc.set_attr(root, "dc-uuid", &first);
    doc.set_attr(root, "have-quorum", if quorum { "1" } else { "0" });
}

fn take_node_offline(rng: &mut Random, doc: &mut Document, expected: &str) -> Option<String> {
    let online = node_state_elements(doc, true);
    if online.len() < 2 {
        return None;
    }
    let state = pick_random(rng, &online)?;
    for (name, value) in
        [("in_ccm", "false"), ("crmd", "offline"), ("join", "down"), ("expected", expected)]
    {
        doc.set_attr(state, name, value);
    }
    update_dc_and_quorum(doc);
    doc.element(state).attr("uname").map(str::to_owned)
}

fn crash_node(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    take_node_offline(rng, doc, "member").map(|name| format!("{name} is lost"))
}

/// Only sets the `shutdown` attribute. The next plan stops the node's resources.
fn request_shutdown(rng: &mut Random, doc: &mut Document, now_secs: u64) -> Option<String> {
    let online = node_state_elements(doc, true);
    let state = pick_random(rng, &online).filter(|_| online.len() > 1)?;
    set_transient_attribute(doc, state, "shutdown", Some(&now_secs.to_string()));
    Some(format!("{} shuts down", doc.element(state).attr("uname")?))
}

/// Usually simulates a reboot. Sometimes the history is kept, as after a network outage.
fn rejoin_node(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let state = pick_random(rng, &node_state_elements(doc, false))?;
    let has_history = doc.element(state).descendants().any(|e| e.name() == "lrm_rsc_op");
    let how = if has_history && rng.chance_percent(20) {
        for (name, value) in
            [("in_ccm", "true"), ("crmd", "online"), ("join", "member"), ("expected", "member")]
        {
            doc.set_attr(state, name, value);
        }
        "with its history"
    } else {
        mark_node_freshly_started(doc, state);
        "restarted"
    };
    update_dc_and_quorum(doc);
    Some(format!("{} is back, {how}", doc.element(state).attr("uname")?))
}

/// Also removes the constraints that refer to the resource, as pcs and crmsh do.
fn remove_resource(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let (resource, name) = pick_resource(rng, doc)?;
    let element = doc.element(resource);
    let alone = element.parent().is_some_and(|p| p.name() == "group")
        && element.parent()?.children_named("primitive").count() == 1;
    if alone {
        return None; // an empty group is invalid
    }
    let removed_ids: Vec<String> = element
        .descendants()
        .filter_map(|e| e.id().map(str::to_owned))
        .chain([name.clone()])
        .collect();
    let refers_to_removed = |e: Element<'_>| {
        let attributes = ["rsc", "with-rsc", "first", "then"];
        attributes.iter().any(|a| e.attr(a).is_some_and(|v| removed_ids.iter().any(|g| g == v)))
    };
    let constraints: Vec<NodeId> = elements_named(doc, "constraints")
        .flat_map(Element::children)
        .filter(|c| refers_to_removed(*c))
        .map(Element::node_id)
        .collect();
    for constraint in constraints {
        doc.remove(constraint);
    }
    doc.remove(resource);
    Some(format!("{name} is removed"))
}

/// Adds or removes a `cli-*` constraint, like `crm_resource --move`, `--ban` or `--clear`.
fn move_ban_or_clear_resource(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let constraints = elements_named(doc, "constraints").next()?.node_id();
    let old: Vec<(NodeId, String)> = elements_named(doc, "rsc_location")
        .filter_map(|c| Some((c.node_id(), c.id()?.to_owned())))
        .filter(|(_, id)| id.starts_with("cli-"))
        .collect();
    if let Some((constraint, id)) = pick_random(rng, &old).filter(|_| rng.chance_percent(50)) {
        doc.remove(constraint);
        return Some(format!("{id} is cleared"));
    }
    let (_, node) = pick_node(rng, doc)?;
    let (resource, name) = pick_resource(rng, doc)?;
    let promotable = nvpair_value(doc.element(resource), "promotable") == Some("true");
    let (id, score) = if rng.chance_percent(50) {
        (format!("cli-prefer-{name}"), "INFINITY")
    } else {
        (format!("cli-ban-{name}-on-{node}"), "-INFINITY")
    };
    if let Some((same, _)) = old.iter().find(|(_, i)| *i == id) {
        doc.remove(*same);
    }
    let constraint = doc.append_element(constraints, "rsc_location");
    let role = if promotable { "Promoted" } else { "Started" };
    for (attribute, value) in
        [("id", id.as_str()), ("rsc", &name), ("role", role), ("node", &node), ("score", score)]
    {
        doc.set_attr(constraint, attribute, value);
    }
    Some(format!("{id} ({node})"))
}

fn toggle_ticket(rng: &mut Random, doc: &mut Document, now_secs: u64) -> Option<String> {
    let candidates: Vec<NodeId> =
        elements_named(doc, "ticket_state").map(Element::node_id).collect();
    let ticket = pick_random(rng, &candidates)?;
    let granted = doc.element(ticket).attr("granted") == Some("true");
    doc.set_attr(ticket, "granted", if granted { "false" } else { "true" });
    if !granted {
        doc.set_attr(ticket, "last-granted", &now_secs.to_string());
    }
    Some(format!("the ticket is {}", if granted { "lost" } else { "granted" }))
}

/// Deletes a failed resource's history and fail counts on one node, which triggers a new probe.
fn clean_up_failure(rng: &mut Random, doc: &mut Document, _: u64) -> Option<String> {
    let candidates: Vec<NodeId> = elements_named(doc, "lrm_rsc_op")
        .filter(|o| o.id().is_some_and(|id| id.ends_with("_last_failure_0")))
        .filter_map(|o| o.parent().map(Element::node_id))
        .collect();
    let resource = pick_random(rng, &candidates)?;
    let element = doc.element(resource);
    let name = element.id()?.to_owned();
    let state = element.parent()?.parent()?.parent()?;
    let node = state.attr("uname").or(state.id())?.to_owned();
    let base = name.split(':').next()?;
    let prefixes = [format!("fail-count-{base}#"), format!("last-failure-{base}#")];
    let counts: Vec<NodeId> = state
        .descendants()
        .filter(|e| e.attr("name").is_some_and(|n| prefixes.iter().any(|o| n.starts_with(o))))
        .map(Element::node_id)
        .collect();
    doc.remove(resource);
    for count in counts {
        doc.remove(count);
    }
    Some(format!("{name} on {node} is cleaned up"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toggling_standby_twice_removes_the_attribute() {
        let text = r#"<cib><configuration><crm_config/><nodes><node id="1" uname="n1"/></nodes>
            </configuration></cib>"#;
        let mut doc = Document::parse(text).unwrap();
        let rng = &mut crate::seeded_rng(1);
        assert!(toggle_standby(rng, &mut doc, 0).unwrap().ends_with("begins"));
        assert!(doc.to_xml().contains(r#"name="standby" value="on""#));
        assert!(toggle_standby(rng, &mut doc, 0).unwrap().ends_with("ends"));
        assert!(!doc.to_xml().contains("standby"));
        assert_eq!(crash_node(rng, &mut doc, 0), None, "no node would remain online");
    }
}
