//! Operation history entries and their chronological order.

use std::cmp::Ordering;

use tierce_cib::values;
use tierce_cib::xml::Element;

use crate::action::Task;

/// A parsed `lrm_rsc_op` element.
#[derive(Clone, Copy)]
pub(crate) struct HistoryEntry<'a> {
    pub xml: Element<'a>,
    /// Distinguishes operations that share `Task::Other`.
    pub operation_name: &'a str,
    pub task: Task,
    pub interval_ms: u64,
    pub call_id: i64,
    pub rc: i64,
    pub op_status: i64,
    pub target_rc: Option<i64>,
    pub transition_id: i64,
    /// Seconds since the Unix epoch, or 0 if unknown.
    pub last_rc_change: i64,
}

impl<'a> HistoryEntry<'a> {
    pub(crate) fn from_xml(xml: Element<'a>) -> Option<Self> {
        let number = |name: &str| xml.attr(name).and_then(values::parse_leading_integer);
        let key = xml.attr("transition-key").or_else(|| {
            xml.attr("transition-magic").and_then(|m| m.split_once(';')).map(|(_, key)| key)
        });
        let mut parts = key.unwrap_or("").split(':');
        let _action = parts.next();
        let transition_id = parts.next().and_then(values::parse_leading_integer).unwrap_or(-1);
        let target_rc = parts.next().and_then(values::parse_leading_integer);
        let name = xml.attr("operation")?;
        Some(Self {
            xml,
            operation_name: name,
            task: Task::from_operation_name(name),
            interval_ms: number("interval").unwrap_or(0).max(0) as u64,
            call_id: number("call-id").unwrap_or(0),
            rc: number("rc-code").unwrap_or(193),
            op_status: number("op-status").unwrap_or(-1),
            target_rc,
            transition_id,
            last_rc_change: number("last-rc-change").unwrap_or(0),
        })
    }

    pub(crate) fn is_probe(&self) -> bool {
        self.task == Task::Monitor && self.interval_ms == 0
    }

    /// Returns true if a probe found the agent not installed, or its parameters invalid, on this
    /// node.
    pub(crate) fn probe_found_agent_unusable(&self) -> bool {
        self.is_probe() && (matches!(self.rc, 2 | 5) || self.op_status == 7)
    }

    /// Valid only for entries of the same node, because call ids are per node.
    pub(crate) fn cmp_chronological(&self, other: &Self) -> Ordering {
        if self.call_id >= 0 && other.call_id >= 0 && self.call_id != other.call_id {
            return self.call_id.cmp(&other.call_id);
        }
        if self.call_id == other.call_id && self.call_id >= 0 {
            return self.last_rc_change.cmp(&other.last_rc_change);
        }
        // An operation in flight has no call id: it is newer, unless its transition is older.
        match (self.call_id < 0, other.call_id < 0) {
            (true, false) if self.transition_id >= other.transition_id => Ordering::Greater,
            (true, false) => Ordering::Less,
            (false, true) if other.transition_id >= self.transition_id => Ordering::Less,
            (false, true) => Ordering::Greater,
            _ => self.transition_id.cmp(&other.transition_id),
        }
    }

    /// Compares entries of different nodes: by timestamp, then transition, then call id.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        if self.last_rc_change > 0
            && other.last_rc_change > 0
            && self.last_rc_change != other.last_rc_change
        {
            return self.last_rc_change > other.last_rc_change;
        }
        if self.transition_id >= 0
            && other.transition_id >= 0
            && self.transition_id != other.transition_id
        {
            return self.transition_id > other.transition_id;
        }
        self.call_id > other.call_id
    }
}

/// Returns the index of the entry that last started the resource, or `None` if it has stopped
/// since. If no start is recorded, a role change or a successful monitor counts as one. Returns
/// index 0 if there is neither such an entry nor a stop.
pub(crate) fn last_start_index(entries: &[HistoryEntry<'_>]) -> Option<usize> {
    let (mut start, mut stop, mut implied) = (None, None, None);
    for (i, e) in entries.iter().enumerate() {
        match e.task {
            // Only a stop whose `op-status` is 0 (done) counts.
            Task::Stop if e.op_status == 0 => stop = Some(i),
            Task::Start | Task::MigrateFrom => start = Some(i),
            Task::Monitor if start <= stop && implied <= stop && (e.rc == 0 || e.rc == 8) => {
                implied = Some(i);
            }
            Task::Promote | Task::Demote => implied = Some(i),
            _ => {}
        }
    }
    let start = start.or(implied);
    (stop.is_none() || stop <= start).then(|| start.unwrap_or(0))
}
