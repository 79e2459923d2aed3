//! Status updates that a real cluster makes but `crm_simulate` does not.

use std::collections::BTreeSet;

use tierce_cib::xml::{Document, Element, NodeId};
use tierce_tests::random::Random;

use super::edit::{elements_named, get_or_create_child, nvpair_value, set_transient_attribute};
use super::inject::active_role;

/// Lowers operation and failure times that lie after `now_secs` to that time. `crm_simulate`
/// records the host's real time, which would make scenarios irreproducible.
pub(super) fn clamp_timestamps(doc: &mut Document, now_secs: u64) {
    let is_future = |value: Option<&str>| {
        value.and_then(|v| v.parse::<u64>().ok()).is_some_and(|at| at > now_secs)
    };
    let operations = elements_named(doc, "lrm_rsc_op")
        .filter(|e| is_future(e.attr("last-rc-change")))
        .map(|e| (e.node_id(), "last-rc-change"));
    let failures = elements_named(doc, "nvpair")
        .filter(|e| e.attr("name").is_some_and(|n| n.starts_with("last-failure-")))
        .filter(|e| is_future(e.attr("value")))
        .map(|e| (e.node_id(), "value"));
    let timestamps: Vec<(NodeId, &str)> = operations.chain(failures).collect();
    for (id, attribute) in timestamps {
        doc.set_attr(id, attribute, &now_secs.to_string());
    }
}

/// Emulates resource agents, which set a promotion score on start and delete it on stop.
pub(super) fn update_promotion_scores(rng: &mut Random, doc: &mut Document) {
    let promotable: Vec<String> = elements_named(doc, "primitive")
        .filter(|p| {
            p.parent().is_some_and(|c| {
                c.name() == "bundle" || nvpair_value(c, "promotable") == Some("true")
            })
        })
        .filter_map(|p| p.id().map(str::to_owned))
        .collect();
    let states: Vec<NodeId> = elements_named(doc, "node_state").map(Element::node_id).collect();
    for state in states {
        for id in &promotable {
            let name = format!("master-{id}");
            let node_state = doc.element(state);
            let has_score = node_state
                .child("transient_attributes")
                .and_then(|t| nvpair_value(t, &name))
                .is_some();
            let current_role = node_state
                .descendants()
                .filter(|e| e.name() == "lrm_resource" && e.id() == Some(id))
                .find_map(active_role);
            let score = match current_role {
                Some("promoted") if !has_score => Some("150"),
                Some(_) if !has_score => Some(rng.pick(&["100", "100", "90", "5"])),
                None if has_score => None,
                _ => continue,
            };
            set_transient_attribute(doc, state, &name, score);
        }
    }
}

/// Without `#node-unfenced`, the scheduler would unfence the nodes again in every transition.
pub(super) fn mark_nodes_unfenced(doc: &mut Document, now_secs: u64) {
    if !elements_named(doc, "nvpair").any(|p| p.attr("name") == Some("provides")) {
        return;
    }
    let members: Vec<NodeId> = elements_named(doc, "node_state")
        .filter(|s| s.attr("crmd") == Some("online"))
        .filter(|s| s.descendants().any(|e| active_role(e).is_some()))
        .map(Element::node_id)
        .collect();
    for state in members {
        set_transient_attribute(doc, state, "#node-unfenced", Some(&now_secs.to_string()));
    }
}

/// Removes cancelled monitors and all `cancel` and `notify` operations. `crm_simulate` records
/// them, but a real cluster's history does not contain them.
pub(super) fn prune_operation_histories(doc: &mut Document) {
    let call = |o: Element<'_>| o.attr("call-id").and_then(|c| c.parse::<u32>().ok());
    let mut obsolete = Vec::new();
    for resource in elements_named(doc, "lrm_resource") {
        for operation in resource.children() {
            let task = operation.attr("operation");
            if task == Some("cancel") {
                let interval = operation.attr("interval");
                let cancelled = resource.children().filter(|o| {
                    o.attr("operation") == Some("monitor")
                        && o.attr("interval") == interval
                        && call(*o) < call(operation)
                });
                obsolete.extend(cancelled.map(Element::node_id));
            }
            if matches!(task, Some("cancel" | "notify")) {
                obsolete.push(operation.node_id());
            }
        }
    }
    for id in obsolete {
        doc.remove(id);
    }
}

/// Emulates the controller, which keeps a `node_state` for each remote or guest node that it
/// connects to.
pub(super) fn update_remote_node_states(doc: &mut Document) {
    let members: BTreeSet<String> =
        elements_named(doc, "node").filter_map(|n| n.attr("uname").map(str::to_owned)).collect();
    let connected: BTreeSet<String> = elements_named(doc, "lrm_resource")
        .filter(|r| r.attr("type") == Some("remote") && active_role(*r).is_some())
        .filter_map(|r| r.id().map(str::to_owned))
        .collect();
    let root = doc.root().node_id();
    let status = get_or_create_child(doc, root, "status");
    for name in &connected {
        if !elements_named(doc, "node_state").any(|s| s.attr("uname") == Some(name)) {
            let state = doc.append_element(status, "node_state");
            doc.set_attr(state, "id", name);
            doc.set_attr(state, "uname", name);
        }
    }
    let remote: Vec<(NodeId, bool)> = elements_named(doc, "node_state")
        .filter_map(|s| Some((s.node_id(), s.attr("uname")?)))
        .filter(|(_, name)| !members.contains(*name))
        .map(|(id, name)| (id, connected.contains(name)))
        .collect();
    for (state, is_connected) in remote {
        doc.set_attr(state, "remote_node", "true");
        doc.set_attr(state, "in_ccm", if is_connected { "true" } else { "false" });
        let fenced = !is_connected && doc.element(state).attr("expected") == Some("down");
        doc.set_attr(state, "node_fenced", if fenced { "1" } else { "0" });
    }
}
