//! Keeps the history of a deleted resource that ran under a ticket, because no probe finds it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_cib::views::orphans::{annotate_orphan, configured_primitive_ids, is_ticket_orphan};
use tierce_cib::xml::{Document, NodeId};

use super::{
    OperationRecord, StatusElementCache, configured_node_id, ensure_node_state,
    find_resource_history, reset_node_state, write_operation_record,
};
use crate::action::Task;
use crate::strip_instance_number;

/// A deleted resource that the guard of `node` still watches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardedOrphan {
    pub node: String,
    /// The resource's name in the history.
    pub rsc: String,
    /// The agent's full name, such as `ocf:heartbeat:IPaddr2`.
    pub agent: String,
    pub tickets: Vec<String>,
    pub stop_timeout: Duration,
    /// Unix seconds.
    pub timestamp: i64,
}

impl GuardedOrphan {
    pub(super) fn restore(
        &self,
        doc: &mut Document,
        status: NodeId,
        index: &mut StatusElementCache,
    ) {
        let (node, rsc) = (self.node.as_str(), self.rsc.as_str());
        if configured_primitive_ids(doc).contains(strip_instance_number(rsc))
            || find_resource_history(doc, status, index, node, (rsc, rsc)).is_some()
        {
            return;
        }
        let (class, name) = self.agent.split_once(':').unwrap_or_default();
        let (provider, agent) =
            name.split_once(':').filter(|_| class == "ocf").unwrap_or(("", name));
        let start = OperationRecord {
            node: node.to_owned(),
            node_id: configured_node_id(doc, node),
            is_remote_node: false,
            rsc: rsc.to_owned(),
            instance: rsc.to_owned(),
            class: class.to_owned(),
            provider: provider.to_owned(),
            agent: agent.to_owned(),
            container: None,
            task: Task::Start,
            interval_ms: 0,
            rc: 0,
            target_rc: 0,
            op_status: None,
            extra_attributes: Vec::new(),
            digest: None,
            timestamp: self.timestamp,
        };
        write_operation_record(doc, status, index, &start);
        if let Some(history) = find_resource_history(doc, status, index, node, (rsc, rsc)) {
            annotate_orphan(doc, history, &self.tickets.join(" "), Some(self.stop_timeout));
        }
    }
}

pub(super) fn delete_history(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
    (rsc, instance): (&str, &str),
    has_stopped: bool,
) {
    if let Some(found) = find_resource_history(doc, status, index, node, (rsc, instance))
        && (has_stopped || !is_ticket_orphan(doc.element(found)))
    {
        doc.remove(found);
        index.resource_histories.retain(|_, r| *r != found);
    }
}

pub(super) fn reset_joining_node(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
) {
    let state = ensure_node_state(doc, status, index, node);
    let mut orphans = Document::new("lrm_resources");
    let list = orphans.root().node_id();
    for history in doc.element(state).descendants().filter(|e| is_ticket_orphan(*e)) {
        orphans.insert_copy(list, None, history);
    }
    reset_node_state(doc, status, index, node);
    if orphans.root().child("lrm_resource").is_some() {
        let (id, lrm) = (configured_node_id(doc, node), doc.append_element(state, "lrm"));
        doc.set_attr(lrm, "id", &id);
        doc.insert_copy(lrm, None, orphans.root());
    }
}
