//! Writes an operation's result into the history of its resource.

use tierce_cib::xml::{Document, NodeId};

use super::{
    OpStatus, OperationRecord, StatusElementCache, ensure_lrm_resources_element,
    find_resource_history, remove_operation,
};
use crate::action::Task;

pub(super) fn write_operation_record(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    record: &OperationRecord,
) {
    let list = ensure_lrm_resources_element(doc, status, index, record);
    let found =
        find_resource_history(doc, status, index, &record.node, (&record.rsc, &record.instance));
    let entry = found.unwrap_or_else(|| {
        let entry = doc.append_element(list, "lrm_resource");
        doc.set_attr(entry, "id", &record.rsc);
        doc.set_attr(entry, "class", &record.class);
        if !record.provider.is_empty() {
            doc.set_attr(entry, "provider", &record.provider);
        }
        doc.set_attr(entry, "type", &record.agent);
        if let Some(container) = &record.container {
            doc.set_attr(entry, "container", container);
        }
        entry
    });
    if found.is_none() {
        index.resource_histories.insert((record.node.clone(), record.rsc.clone()), entry);
    }
    let failed = record.rc != record.target_rc && record.op_status != Some(OpStatus::Pending);
    let id = if failed && record.task != Task::Stop && record.interval_ms > 0
        || failed && record.task == Task::Monitor
    {
        format!("{}_last_failure_0", record.rsc)
    } else if record.interval_ms == 0 && record.task != Task::Monitor {
        format!("{}_last_0", record.rsc)
    } else {
        operation_key(record)
    };
    let last_call_id = doc
        .element(entry)
        .children()
        .filter_map(|o| o.attr("call-id").and_then(tierce_cib::values::parse_leading_integer))
        .max()
        .unwrap_or(0);
    let call_id = index.last_call_ids.entry(record.node.clone()).or_insert(0);
    *call_id = (*call_id).max(last_call_id) + 1;
    let call_id = *call_id;
    remove_operation(doc, entry, record.task.as_str(), record.interval_ms);
    // A failed start or promotion is also written as `_last_failure_0`, because the recovery stop
    // overwrites `_last_0`. The exit reason, `on-fail` and `failure-timeout` need the failure to
    // stay in the history. A cancelled operation does not count as failed.
    let is_cancelled = record.op_status == Some(OpStatus::Failed);
    if failed && !is_cancelled && matches!(record.task, Task::Start | Task::Promote) {
        write_history_entry(doc, entry, &format!("{}_last_failure_0", record.rsc), call_id, record);
    }
    write_history_entry(doc, entry, &id, call_id, record);
}

fn operation_key(record: &OperationRecord) -> String {
    format!("{}_{}_{}", record.rsc, record.task, record.interval_ms)
}

/// Writes one `lrm_rsc_op`, in place of an older one with that id.
fn write_history_entry(
    doc: &mut Document,
    entry: NodeId,
    id: &str,
    call_id: i64,
    record: &OperationRecord,
) {
    let old = doc.element(entry).children_named("lrm_rsc_op").filter(|o| o.id() == Some(id));
    let old: Vec<NodeId> = old.map(tierce_cib::xml::Element::node_id).collect();
    for o in old {
        doc.remove(o);
    }
    let op = doc.append_element(entry, "lrm_rsc_op");
    doc.set_attr(op, "id", id);
    doc.set_attr(op, "operation_key", &operation_key(record));
    doc.set_attr(op, "operation", record.task.as_str());
    let transition_key = format!("-1:0:{}:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx", record.target_rc);
    let probe = record.task == Task::Monitor && record.interval_ms == 0;
    let derived_status =
        if record.rc != record.target_rc && !probe { OpStatus::Failed } else { OpStatus::Done };
    let status_code = record.op_status.unwrap_or(derived_status).status_code();
    doc.set_attr(op, "transition-key", &transition_key);
    doc.set_attr(op, "transition-magic", &format!("{status_code}:{};{transition_key}", record.rc));
    doc.set_attr(op, "call-id", &call_id.to_string());
    doc.set_attr(op, "rc-code", &record.rc.to_string());
    doc.set_attr(op, "op-status", status_code);
    doc.set_attr(op, "interval", &record.interval_ms.to_string());
    doc.set_attr(op, "last-rc-change", &record.timestamp.to_string());
    if let Some(digest) = &record.digest {
        doc.set_attr(op, "op-digest", digest);
    }
    doc.set_attr(op, "on_node", &record.node);
    // Without both times, `crm_mon` reports a failure in XML that pcs rejects.
    doc.set_attr(op, "exec-time", "0");
    doc.set_attr(op, "queue-time", "0");
    for (k, v) in &record.extra_attributes {
        doc.set_attr(op, k, v);
    }
}
