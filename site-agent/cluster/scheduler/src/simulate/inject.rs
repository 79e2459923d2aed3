//! Injection of synthetic events into the CIB before scheduling: operation results, and changes to
//! quorum, the watchdog, tickets and nodes.

use std::fmt::Write as _;

use tierce_cib::xml::{Document, NodeId};

use super::options::SimulationRequest;
use crate::Error;
use crate::action::Task;
use crate::history::{self, OperationRecord, StatusChange};

/// Returns one line of `crm_simulate` output per event.
pub(crate) fn inject_requested_events(
    doc: &mut Document,
    request: &SimulationRequest,
) -> Result<String, Error> {
    let mut text = String::new();
    let root = doc.root().node_id();
    if let Some(quorum) = &request.quorum_override {
        let _ = writeln!(text, "  * Setting quorum: {quorum}");
        doc.set_attr(root, "have-quorum", quorum);
    }
    if let Some(watchdog) = &request.watchdog_override {
        let _ = writeln!(text, "  * Setting watchdog: {watchdog}");
        set_cluster_option(doc, "have-watchdog", watchdog);
    }
    for node in &request.nodes_to_bring_up {
        let _ = writeln!(text, "  * Bringing node {node} online");
        let state = ensure_node_state(doc, node)?;
        for (k, v) in
            [("in_ccm", "true"), ("crmd", "online"), ("join", "member"), ("expected", "member")]
        {
            doc.set_attr(state, k, v);
        }
    }
    for node in &request.nodes_to_take_down {
        let _ = writeln!(text, "  * Taking node {node} offline");
        let state = ensure_node_state(doc, node)?;
        history::mark_node_down(doc, state);
        let lrm: Vec<NodeId> = doc
            .element(state)
            .children_named("lrm")
            .map(tierce_cib::xml::Element::node_id)
            .collect();
        for l in lrm {
            doc.remove(l);
        }
    }
    for node in &request.nodes_to_fail {
        let _ = writeln!(text, "  * Failing node {node}");
        let state = ensure_node_state(doc, node)?;
        doc.set_attr(state, "in_ccm", "false");
    }
    for (list, verb, attribute, value) in [
        (&request.tickets_to_grant, "Granting ticket", "granted", "true"),
        (&request.tickets_to_revoke, "Revoking ticket", "granted", "false"),
        (&request.tickets_to_standby, "Making ticket standby:", "standby", "true"),
        (&request.tickets_to_activate, "Activating ticket", "standby", "false"),
    ] {
        for ticket in list {
            let _ = writeln!(text, "  * {verb} {ticket}");
            set_ticket_attribute(doc, ticket, attribute, value);
        }
    }
    for spec in &request.injected_results {
        inject_operation_result(doc, spec, &mut text)?;
    }
    Ok(text)
}

fn set_cluster_option(doc: &mut Document, name: &str, value: &str) {
    let root = doc.root().node_id();
    let configuration = ensure_child(doc, root, "configuration");
    let config = ensure_child(doc, configuration, "crm_config");
    let set = ensure_child(doc, config, "cluster_property_set");
    history::set_nvpair(doc, set, name, value);
}

fn ensure_child(doc: &mut Document, parent: NodeId, name: &str) -> NodeId {
    match doc.element(parent).child(name).map(tierce_cib::xml::Element::node_id) {
        Some(c) => c,
        None => doc.append_element(parent, name),
    }
}

fn set_ticket_attribute(doc: &mut Document, ticket: &str, attribute: &str, value: &str) {
    let root = doc.root().node_id();
    let status = ensure_child(doc, root, "status");
    history::set_ticket_attribute(doc, status, ticket, attribute, Some(value));
}

fn ensure_node_state(doc: &mut Document, node: &str) -> Result<NodeId, Error> {
    let root = doc.root().node_id();
    let status = ensure_child(doc, root, "status");
    let found = doc
        .element(status)
        .children_named("node_state")
        .find(|s| s.attr("uname") == Some(node) || s.id() == Some(node))
        .map(tierce_cib::xml::Element::node_id);
    if let Some(state) = found {
        return Ok(state);
    }
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    let configured_id = nodes
        .iter()
        .flat_map(|n| n.children_named("node"))
        .find(|n| n.attr("uname") == Some(node))
        .and_then(tierce_cib::xml::Element::id)
        .map(str::to_owned);
    let Some(id) = configured_id else {
        return Err(Error::InvalidConfig {
            reason: "no such node".into(),
            location: format!("node {node}"),
        });
    };
    let state = doc.append_element(status, "node_state");
    doc.set_attr(state, "id", &id);
    doc.set_attr(state, "uname", node);
    Ok(state)
}

/// `spec` has the form `RSC_TASK_INTERVAL@NODE=RC`.
fn inject_operation_result(doc: &mut Document, spec: &str, text: &mut String) -> Result<(), Error> {
    let malformed = || Error::InvalidConfig {
        reason: "not of the form RSC_TASK_INTERVAL@NODE=RC".into(),
        location: format!("op-inject {spec}"),
    };
    let (key, rest) = spec.split_once('@').ok_or_else(malformed)?;
    let (node, rc) = rest.split_once('=').ok_or_else(malformed)?;
    let rc: i32 = rc.parse().map_err(|_| malformed())?;
    let (head, interval) = key.rsplit_once('_').ok_or_else(malformed)?;
    let interval: u64 = interval.parse().map_err(|_| malformed())?;
    let tasks = [
        Task::MigrateTo,
        Task::MigrateFrom,
        Task::Start,
        Task::Stop,
        Task::Monitor,
        Task::Promote,
        Task::Demote,
    ];
    let (rsc, task) = tasks
        .into_iter()
        .find_map(|task| Some((head.strip_suffix(task.as_str())?.strip_suffix('_')?, task)))
        .ok_or_else(malformed)?;
    ensure_node_state(doc, node)?;
    let base = crate::unpack::fail_count::strip_instance_number(rsc);
    let found =
        doc.root().child("configuration").and_then(|c| c.child("resources")).and_then(|r| {
            r.descendants()
                .find(|e| e.name() == "primitive" && (e.id() == Some(rsc) || e.id() == Some(base)))
        });
    let Some(primitive) = found else {
        return Err(Error::InvalidConfig {
            reason: "no such resource".into(),
            location: format!("op-inject {spec}"),
        });
    };
    let attr = |name: &str| primitive.attr(name).unwrap_or("").to_owned();
    let record = OperationRecord {
        node: node.to_owned(),
        node_id: node.to_owned(),
        is_remote_node: false,
        rsc: primitive.id().unwrap_or(rsc).to_owned(),
        instance: rsc.to_owned(),
        class: attr("class"),
        provider: attr("provider"),
        agent: attr("type"),
        container: None,
        task,
        interval_ms: interval,
        rc,
        target_rc: 0,
        op_status: None,
        extra_attributes: Vec::new(),
        digest: None,
        timestamp: 0,
    };
    let _ = writeln!(text, "  * Injecting {key}@{node}={rc} into the configuration");
    let fail = StatusChange::CountFailure {
        node: node.to_owned(),
        rsc: record.rsc.clone(),
        op: format!("{task}_{interval}"),
        timestamp: 0,
        increment: None,
    };
    let mut edits = vec![StatusChange::OperationResult(Box::new(record))];
    if rc != 0 && !(task == Task::Monitor && interval == 0 && rc == 7) {
        edits.push(fail);
    }
    history::apply_status_changes(doc, &edits);
    Ok(())
}
