//! Writes operation results, membership and failures into the status section of a CIB.
//!
//! Executors, the membership layer and administrators all express their updates as a
//! `StatusChange`. Applying the same changes in the same order gives identical bytes on every node.
//! The simulator records its results the same way.

mod operations;
mod orphans;

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use tierce_cib::values::{add_scores, format_score, parse_score};
use tierce_cib::views::orphans::is_ticket_orphan;
use tierce_cib::xml::{Document, NodeId};

use crate::action::Task;
use crate::dampening::{self, DampenedValue};
use operations::write_operation_record;
pub use orphans::GuardedOrphan;
use orphans::delete_history;

/// Older entries are dropped from the status.
const MAX_FENCING_HISTORY_ENTRIES: usize = 64;

/// The `op-status` of a history entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpStatus {
    Pending,
    /// The agent exited, and `rc-code` holds its result.
    Done,
    TimedOut,
    /// The operation ended in an error or was cancelled.
    Failed,
    NotInstalled,
}

impl OpStatus {
    fn status_code(self) -> &'static str {
        match self {
            Self::Pending => "-1",
            Self::Done => "0",
            Self::TimedOut => "2",
            Self::Failed => "4",
            Self::NotInstalled => "7",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    pub node: String,
    /// The node's id in the CIB.
    pub node_id: String,
    pub is_remote_node: bool,
    /// The id under which the history is stored. Anonymous instances omit their number.
    pub rsc: String,
    /// A second id under which to look for existing history, because older histories include the
    /// instance number.
    pub instance: String,
    /// The resource agent's standard, such as `ocf` or `systemd`.
    pub class: String,
    /// Empty unless the class is `ocf`.
    pub provider: String,
    pub agent: String,
    /// Written as the `container` attribute of a new `<lrm_resource>`.
    pub container: Option<String>,
    pub task: Task,
    /// 0 for a non-recurring operation.
    pub interval_ms: u64,
    /// An OCF exit code. Any value other than `target_rc` is a failure.
    pub rc: i32,
    pub target_rc: i32,
    /// `None` derives the status from `rc` and `target_rc`.
    pub op_status: Option<OpStatus>,
    /// Copied to the `<lrm_rsc_op>` element.
    pub extra_attributes: Vec<(String, String)>,
    /// Digest of the parameters, which later plans use to detect a changed definition.
    pub digest: Option<String>,
    /// Unix seconds.
    pub timestamp: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodePresence {
    Member,
    /// The node is in the membership but has not completed its join.
    Joining,
    /// The node vanished without shutting down, so its resources may still be running.
    Lost,
    /// The node shut down cleanly and runs no resources.
    Left,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusChange {
    /// Also records a pending operation.
    OperationResult(Box<OperationRecord>),
    /// Marks the node as down and deletes its history and transient attributes.
    Fenced {
        node: String,
    },
    /// The attributes of a completed fencing, kept only for display.
    FencingHistoryEntry(Vec<(String, String)>),
    /// Sets the attributes `#node-unfenced` and `#digests-all`.
    Unfenced {
        node: String,
        /// Identifies the definitions of the devices that have unfenced the node.
        device_digests: String,
    },
    /// Makes the resource's state on the node unknown, so that it is probed again.
    /// Spares a deleted resource that ran under a ticket, because no probe would find it again.
    DeleteHistory {
        node: String,
        /// The resource's name in the history.
        rsc: String,
        /// The id with the instance number, which older histories use.
        instance: String,
    },
    /// Removes a recurring operation from the history, but keeps its last failure.
    Cancelled {
        node: String,
        /// The resource's name in the history.
        rsc: String,
        task: String,
        interval_ms: u64,
    },
    /// Updates the `fail-count-*` and `last-failure-*` node attributes.
    CountFailure {
        node: String,
        rsc: String,
        /// The operation's name and interval in milliseconds, such as `monitor_10000`.
        op: String,
        /// Unix seconds.
        timestamp: i64,
        /// The amount to add to the count. The simulator passes `None`, which sets the count to
        /// INFINITY for a start or stop, and otherwise to 1.
        increment: Option<i32>,
    },
    /// Removes the fail counts and the last-failure history entry.
    ClearFailures {
        node: String,
        rsc: String,
        /// `None` clears the failures of all operations.
        op: Option<String>,
    },
    NodePresence {
        node: String,
        presence: NodePresence,
    },
    TicketAttribute {
        ticket: String,
        /// `granted`, `standby`, `last-granted` or a custom name.
        attribute: String,
        /// `None` removes the attribute.
        value: Option<String>,
    },
    /// A node attribute that is discarded when the node leaves or is fenced.
    TransientAttribute {
        node: String,
        name: String,
        /// `None` removes the attribute.
        value: Option<String>,
    },
    Quorum(bool),
    /// Like `TransientAttribute`, but plans see the value only after `FlushDampened`. It replaces
    /// a value that is still waiting.
    DampenedAttribute {
        node: String,
        name: String,
        /// `None` removes the attribute.
        value: Option<String>,
        delay_ms: u64,
    },
    /// Writes the waiting values of this attribute, on all nodes at once.
    FlushDampened {
        name: String,
    },
    /// Like `DeleteHistory`, for a resource that is known to have stopped. It spares no history.
    DeleteHistoryAfterStop {
        node: String,
        rsc: String,
        instance: String,
    },
    /// Resets the status of a joining node, so that its resources are probed again. Spares the same
    /// histories as `DeleteHistory`.
    ResetJoiningNode {
        node: String,
    },
    /// Has no effect if the resource is configured, or has a history on that node.
    RestoreOrphan(Box<GuardedOrphan>),
    /// Like `DeleteHistoryAfterStop`, on an operator's word. The node's guard forgets it too.
    ConfirmOrphanStop {
        node: String,
        rsc: String,
    },
}

/// Caches element lookups, by node name, during one `apply_status_changes` call.
#[derive(Default)]
struct StatusElementCache {
    node_states: HashMap<String, NodeId>,
    resource_histories: HashMap<(String, String), NodeId>,
    lrm_resources_elements: HashMap<String, NodeId>,
    last_call_ids: HashMap<String, i64>,
}

/// A transient attribute of a node that has left: the resources that it has not stopped, separated
/// by spaces. They stay unmanaged until the node returns or is confirmed off.
pub const LEFT_RUNNING_ATTR: &str = "tierce-left-running";

/// Applies the changes in order, creating `<status>` if it is missing.
pub fn apply_status_changes(doc: &mut Document, changes: &[StatusChange]) {
    let status = if let Some(s) = doc.root().child("status") {
        s.node_id()
    } else {
        let root = doc.root().node_id();
        doc.append_element(root, "status")
    };
    let mut index = StatusElementCache::default();
    for change in changes {
        match change {
            StatusChange::OperationResult(record) => {
                write_operation_record(doc, status, &mut index, record);
            }
            StatusChange::Fenced { node } => reset_node_state(doc, status, &mut index, node),
            StatusChange::ResetJoiningNode { node } => {
                orphans::reset_joining_node(doc, status, &mut index, node);
            }
            StatusChange::FencingHistoryEntry(attributes) => {
                append_fencing_history(doc, status, attributes);
            }
            StatusChange::Unfenced { node, device_digests } => {
                if let Some(state) = find_node_state(doc, status, &mut index, node) {
                    let set = ensure_transient_attributes(doc, state);
                    set_nvpair(doc, set, "#node-unfenced", "1");
                    set_nvpair(doc, set, "#digests-all", device_digests);
                }
            }
            StatusChange::DeleteHistory { node, rsc, instance }
            | StatusChange::DeleteHistoryAfterStop { node, rsc, instance } => {
                let has_stopped = matches!(change, StatusChange::DeleteHistoryAfterStop { .. });
                delete_history(doc, status, &mut index, node, (rsc, instance), has_stopped);
            }
            StatusChange::ConfirmOrphanStop { node, rsc } => {
                delete_history(doc, status, &mut index, node, (rsc, rsc), true);
            }
            StatusChange::RestoreOrphan(orphan) => orphan.restore(doc, status, &mut index),
            StatusChange::Cancelled { node, rsc, task, interval_ms } => {
                if let Some(entry) =
                    find_resource_history(doc, status, &mut index, node, (rsc, rsc))
                {
                    remove_operation(doc, entry, task, *interval_ms);
                }
            }
            StatusChange::CountFailure { node, rsc, op, timestamp, increment } => {
                if let Some(state) = find_node_state(doc, status, &mut index, node) {
                    let set = ensure_transient_attributes(doc, state);
                    let name = format!("fail-count-{rsc}#{op}");
                    let previous = doc.element(set).children_named("nvpair");
                    let previous = previous.filter(|p| p.attr("name") == Some(&name)).last();
                    let previous =
                        previous.and_then(|p| parse_score(p.attr("value")?)).unwrap_or(0);
                    let value = match increment {
                        Some(increment) => format_score(add_scores(previous, *increment)),
                        None if op.starts_with("start") || op.starts_with("stop") => {
                            "INFINITY".to_owned()
                        }
                        None => "1".to_owned(),
                    };
                    set_nvpair(doc, set, &name, &value);
                    set_nvpair(
                        doc,
                        set,
                        &format!("last-failure-{rsc}#{op}"),
                        &timestamp.to_string(),
                    );
                }
            }
            StatusChange::ClearFailures { node, rsc, op } => {
                if let Some(state) = find_node_state(doc, status, &mut index, node) {
                    clear_failures(doc, state, rsc, op.as_deref());
                }
            }
            StatusChange::NodePresence { node, presence } => {
                let state = ensure_node_state(doc, status, &mut index, node);
                set_presence(doc, state, *presence);
                if *presence == NodePresence::Left {
                    reset_node_state(doc, status, &mut index, node);
                }
            }
            StatusChange::TicketAttribute { ticket, attribute, value } => {
                set_ticket_attribute(doc, status, ticket, attribute, value.as_deref());
            }
            StatusChange::TransientAttribute { node, name, value } => {
                dampening::discard(doc, node, Some(name));
                let state = ensure_node_state(doc, status, &mut index, node);
                set_transient_attribute(doc, state, name, value.as_deref());
            }
            StatusChange::DampenedAttribute { node, name, value, delay_ms } => {
                let (value, delay_ms) = (value.as_deref(), *delay_ms);
                dampening::store(doc, status, DampenedValue { node, name, value, delay_ms });
            }
            StatusChange::FlushDampened { name } => {
                for (node, value) in dampening::take(doc, name) {
                    let state = ensure_node_state(doc, status, &mut index, &node);
                    set_transient_attribute(doc, state, name, value.as_deref());
                }
            }
            StatusChange::Quorum(has_quorum) => {
                let root = doc.root().node_id();
                doc.set_attr(root, "have-quorum", if *has_quorum { "1" } else { "0" });
            }
        }
    }
}

fn set_transient_attribute(doc: &mut Document, state: NodeId, name: &str, value: Option<&str>) {
    let set = ensure_transient_attributes(doc, state);
    match value {
        Some(value) => set_nvpair(doc, set, name, value),
        None => remove_nvpairs(doc, set, |known| known == name),
    }
}

/// `<fencings>` is a Tierce extension. Pacemaker keeps its fencing history outside the CIB.
fn append_fencing_history(doc: &mut Document, status: NodeId, attributes: &[(String, String)]) {
    let list = doc.element(status).child("fencings").map(tierce_cib::xml::Element::node_id);
    let list = list.unwrap_or_else(|| doc.append_element(status, "fencings"));
    let entry = doc.append_element(list, "fencing");
    for (name, value) in attributes {
        doc.set_attr(entry, name, value);
    }
    let entries: Vec<NodeId> =
        doc.element(list).children().map(tierce_cib::xml::Element::node_id).collect();
    for old in entries.iter().rev().skip(MAX_FENCING_HISTORY_ENTRIES) {
        doc.remove(*old);
    }
}

fn ensure_node_state(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
) -> NodeId {
    if let Some(found) = find_node_state(doc, status, index, node) {
        return found;
    }
    let state = doc.append_element(status, "node_state");
    let id = configured_node_id(doc, node);
    doc.set_attr(state, "id", &id);
    doc.set_attr(state, "uname", node);
    index.node_states.insert(node.to_owned(), state);
    state
}

fn set_presence(doc: &mut Document, state: NodeId, presence: NodePresence) {
    let values = match presence {
        NodePresence::Member => ["true", "online", "member", "member"],
        NodePresence::Joining => ["true", "online", "down", "member"],
        // The empty string leaves `expected` unchanged. A node that is down although it is expected
        // to be a member counts as unclean.
        NodePresence::Lost => ["false", "offline", "down", ""],
        NodePresence::Left => ["false", "offline", "down", "down"],
    };
    for (name, value) in ["in_ccm", "crmd", "join", "expected"].into_iter().zip(values) {
        if !value.is_empty() {
            doc.set_attr(state, name, value);
        }
    }
}

pub(crate) fn set_ticket_attribute(
    doc: &mut Document,
    status: NodeId,
    ticket: &str,
    attribute: &str,
    value: Option<&str>,
) {
    let child = |doc: &mut Document, parent: NodeId, name: &str| {
        let found = doc.element(parent).child(name).map(tierce_cib::xml::Element::node_id);
        found.unwrap_or_else(|| doc.append_element(parent, name))
    };
    let tickets = child(doc, status, "tickets");
    let found = doc
        .element(tickets)
        .children_named("ticket_state")
        .find(|t| t.id() == Some(ticket))
        .map(tierce_cib::xml::Element::node_id);
    let state = found.unwrap_or_else(|| {
        let t = doc.append_element(tickets, "ticket_state");
        doc.set_attr(t, "id", ticket);
        t
    });
    match value {
        Some(value) => doc.set_attr(state, attribute, value),
        None => {
            doc.remove_attr(state, attribute);
        }
    }
}

fn remove_nvpairs(doc: &mut Document, set: NodeId, matches_name: impl Fn(&str) -> bool) {
    let obsolete: Vec<NodeId> = doc
        .element(set)
        .children_named("nvpair")
        .filter(|p| p.attr("name").is_some_and(&matches_name))
        .map(tierce_cib::xml::Element::node_id)
        .collect();
    for pair in obsolete {
        doc.remove(pair);
    }
}

fn clear_failures(doc: &mut Document, state: NodeId, rsc: &str, op: Option<&str>) {
    let set = ensure_transient_attributes(doc, state);
    remove_nvpairs(doc, set, |name| {
        let rest = name.strip_prefix("fail-count-").or_else(|| name.strip_prefix("last-failure-"));
        let (subject, failed_op) = match rest {
            Some(rest) => rest.split_once('#').unwrap_or((rest, "")),
            None => return false,
        };
        subject == rsc && op.is_none_or(|op| op == failed_op)
    });
    // A probe that found an orphan running counts as its last failure, and may be its only entry.
    if doc.element(state).descendants().any(|e| e.id() == Some(rsc) && is_ticket_orphan(e)) {
        return;
    }
    // Remove the last-failure history entry too. If it recorded outdated parameters, every later
    // plan would otherwise schedule another cleanup.
    let last_failure_id = format!("{rsc}_last_failure_0");
    let subject = op.map(|op| format!("{rsc}_{op}"));
    let obsolete: Vec<NodeId> = doc
        .element(state)
        .descendants()
        .filter(|e| e.name() == "lrm_rsc_op" && e.id() == Some(&last_failure_id))
        .filter(|e| {
            subject.as_deref().is_none_or(|subject| e.attr("operation_key") == Some(subject))
        })
        .map(tierce_cib::xml::Element::node_id)
        .collect();
    for entry in obsolete {
        doc.remove(entry);
    }
}

fn find_node_state(
    doc: &Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
) -> Option<NodeId> {
    if let Some(found) = index.node_states.get(node) {
        return Some(*found);
    }
    let found = doc
        .element(status)
        .children_named("node_state")
        .find(|s| match s.attr("uname") {
            Some(name) => name == node,
            None => s.id() == Some(&configured_node_id(doc, node)),
        })
        .map(tierce_cib::xml::Element::node_id)?;
    index.node_states.insert(node.to_owned(), found);
    Some(found)
}

fn ensure_lrm_resources_element(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    record: &OperationRecord,
) -> NodeId {
    if let Some(list) = index.lrm_resources_elements.get(&record.node) {
        return *list;
    }
    let state = find_node_state(doc, status, index, &record.node).unwrap_or_else(|| {
        let state = doc.append_element(status, "node_state");
        doc.set_attr(state, "id", &record.node_id);
        doc.set_attr(state, "uname", &record.node);
        if record.is_remote_node {
            doc.set_attr(state, "remote_node", "true");
        }
        index.node_states.insert(record.node.clone(), state);
        state
    });
    let lrm =
        if let Some(l) = doc.element(state).child("lrm").map(tierce_cib::xml::Element::node_id) {
            l
        } else {
            let l = doc.append_element(state, "lrm");
            doc.set_attr(l, "id", &record.node_id);
            l
        };
    let list = match doc.element(lrm).child("lrm_resources").map(tierce_cib::xml::Element::node_id)
    {
        Some(l) => l,
        None => doc.append_element(lrm, "lrm_resources"),
    };
    index.lrm_resources_elements.insert(record.node.clone(), list);
    let entries: Vec<(String, NodeId)> = doc
        .element(list)
        .children_named("lrm_resource")
        .filter_map(|r| r.id().map(|id| (id.to_owned(), r.node_id())))
        .collect();
    for (id, found) in entries {
        index.resource_histories.entry((record.node.clone(), id)).or_insert(found);
    }
    list
}

/// Older histories are keyed by `instance`, and newer ones by `rsc`, without the instance number.
fn find_resource_history(
    doc: &Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
    (rsc, instance): (&str, &str),
) -> Option<NodeId> {
    for name in [instance, rsc] {
        if let Some(found) = index.resource_histories.get(&(node.to_owned(), name.to_owned())) {
            return Some(*found);
        }
    }
    let state = find_node_state(doc, status, index, node)?;
    let find = |name: &str| {
        doc.element(state)
            .children_named("lrm")
            .flat_map(|l| l.children_named("lrm_resources"))
            .flat_map(|l| l.children_named("lrm_resource"))
            // If ids are duplicated, the last element is the one that gets updated.
            .filter(|r| r.id() == Some(name))
            .last()
            .map(tierce_cib::xml::Element::node_id)
    };
    find(instance).or_else(|| find(rsc))
}

/// Keeps the operation's last-failure entry.
fn remove_operation(doc: &mut Document, entry: NodeId, task: &str, interval_ms: u64) {
    let same = |o: &tierce_cib::xml::Element<'_>| {
        o.attr("operation") == Some(task)
            && !o.id().is_some_and(|id| id.ends_with("_last_failure_0"))
            && o.attr("interval").and_then(tierce_cib::values::parse_leading_integer)
                == Some(interval_ms.cast_signed())
    };
    let old = doc.element(entry).children_named("lrm_rsc_op").filter(same);
    let old: Vec<NodeId> = old.map(tierce_cib::xml::Element::node_id).collect();
    for o in old {
        doc.remove(o);
    }
}

fn reset_node_state(
    doc: &mut Document,
    status: NodeId,
    index: &mut StatusElementCache,
    node: &str,
) {
    dampening::discard(doc, node, None);
    let Some(state) = find_node_state(doc, status, index, node) else {
        let state = doc.append_element(status, "node_state");
        let id = configured_node_id(doc, node);
        doc.set_attr(state, "id", &id);
        doc.set_attr(state, "uname", node);
        mark_node_down(doc, state);
        return;
    };
    let obsolete: Vec<NodeId> = doc
        .element(state)
        .children()
        .filter(|c| matches!(c.name(), "lrm" | "transient_attributes"))
        .map(tierce_cib::xml::Element::node_id)
        .collect();
    for child in obsolete {
        doc.remove(child);
    }
    index.lrm_resources_elements.remove(node);
    index.resource_histories.retain(|(n, _), _| n != node);
    mark_node_down(doc, state);
}

fn configured_node_id(doc: &Document, name: &str) -> String {
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    nodes
        .iter()
        .flat_map(|n| n.children_named("node"))
        .find(|n| n.attr("uname") == Some(name))
        .and_then(tierce_cib::xml::Element::id)
        .unwrap_or(name)
        .to_owned()
}

pub(crate) fn mark_node_down(doc: &mut Document, state: NodeId) {
    let remote = doc.element(state).attr("remote_node").is_some();
    doc.set_attr(state, "in_ccm", "false");
    doc.set_attr(state, "crmd", "offline");
    doc.set_attr(state, "join", "down");
    doc.set_attr(state, "expected", "down");
    if remote {
        doc.set_attr(state, "node_fenced", "1");
    }
}

/// Returns the `<instance_attributes>` inside the node's `<transient_attributes>`.
pub(crate) fn ensure_transient_attributes(doc: &mut Document, state: NodeId) -> NodeId {
    let transient = if let Some(h) =
        doc.element(state).child("transient_attributes").map(tierce_cib::xml::Element::node_id)
    {
        h
    } else {
        let id = doc.element(state).id().unwrap_or("").to_owned();
        let h = doc.append_element(state, "transient_attributes");
        doc.set_attr(h, "id", &id);
        h
    };
    if let Some(s) =
        doc.element(transient).child("instance_attributes").map(tierce_cib::xml::Element::node_id)
    {
        s
    } else {
        let id = format!("status-{}", doc.element(transient).id().unwrap_or(""));
        let s = doc.append_element(transient, "instance_attributes");
        doc.set_attr(s, "id", &id);
        s
    }
}

/// Updates the `<nvpair>` with this name, or creates it.
pub(crate) fn set_nvpair(doc: &mut Document, set: NodeId, name: &str, value: &str) {
    let found = doc
        .element(set)
        .children_named("nvpair")
        .find(|p| p.attr("name") == Some(name))
        .map(tierce_cib::xml::Element::node_id);
    let pair = found.unwrap_or_else(|| {
        let id = format!("{}-{name}", doc.element(set).id().unwrap_or(""));
        let p = doc.append_element(set, "nvpair");
        doc.set_attr(p, "id", &id);
        doc.set_attr(p, "name", name);
        p
    });
    doc.set_attr(pair, "value", value);
}
