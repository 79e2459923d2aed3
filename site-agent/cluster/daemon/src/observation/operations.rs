//! Reads finished actions from a CIB. Pacemaker runs them itself, so the agent can log them only by
//! comparing two observations.

use std::collections::BTreeSet;

use tierce_cib::xml::{Document, Element};
use tierce_executor::ActionLogEntry;

/// A resource operation that Pacemaker has finished. The time and the call id are declared first,
/// so that the derived `Ord` sorts operations chronologically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FinishedOperation {
    last_rc_change_unix_seconds: u64,
    call_id: u64,
    node: String,
    resource: String,
    action: String,
    exit_code: i32,
    expected_exit_code: i32,
    exit_reason: String,
    duration_ms: u64,
}

impl FinishedOperation {
    /// Returns `None` for a probe, and for a pending action, whatever its call id.
    fn from_lrm_rsc_op(operation: Element<'_>) -> Option<Self> {
        let number = |name: &str| operation.attr(name)?.parse::<u64>().ok();
        let action = operation.attr("operation")?;
        let is_probe = action == "monitor" && number("interval") == Some(0);
        if is_probe || operation.attr("op-status") == Some("-1") {
            return None;
        }
        Some(Self {
            last_rc_change_unix_seconds: number("last-rc-change").unwrap_or(0),
            call_id: number("call-id")?,
            node: operation.attr("on_node")?.to_owned(),
            resource: operation.parent()?.attr("id")?.to_owned(),
            action: action.to_owned(),
            exit_code: operation.attr("rc-code")?.parse().ok()?,
            expected_exit_code: operation
                .attr("transition-key")?
                .split(':')
                .nth(2)?
                .parse()
                .ok()?,
            exit_reason: operation.attr("exit-reason").unwrap_or_default().to_owned(),
            duration_ms: number("exec-time").unwrap_or(0),
        })
    }

    /// Logs a failure or a change of state, and nothing for a successful monitor.
    pub fn log(&self) {
        let Self { action, resource, node, duration_ms, .. } = self;
        let entry =
            ActionLogEntry { action, resource, node, ticket: None, duration_ms: *duration_ms };
        if self.exit_code == self.expected_exit_code {
            entry.log_success("scheduled by Pacemaker");
        } else {
            entry.log_failure_with_exit_code(self.exit_code, &self.exit_reason);
        }
    }
}

/// Returns each result once, although Pacemaker records a failure twice.
pub fn read_operation_results(cib: &Document) -> BTreeSet<FinishedOperation> {
    let operations = cib.root().descendants().filter(|element| element.name() == "lrm_rsc_op");
    operations.filter_map(FinishedOperation::from_lrm_rsc_op).collect()
}

/// Keeps the `previous` results of nodes that have none in `current`. Pacemaker can erase a node's
/// history and restore it at the next join, and the restored results must not look new.
pub fn keep_results_of_nodes_without_history(
    previous: BTreeSet<FinishedOperation>,
    current: &mut BTreeSet<FinishedOperation>,
) {
    let nodes: BTreeSet<_> = current.iter().map(|result| result.node.clone()).collect();
    current.extend(previous.into_iter().filter(|result| !nodes.contains(&result.node)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_pending_actions_and_duplicates_are_skipped() {
        let operations = [("monitor", 1), ("start", 2), ("start", 2), ("stop", -1)];
        let operations = operations.map(|(action, call)| {
            format!(
                r#"<lrm_rsc_op operation="{action}" call-id="{call}" on_node="n1" interval="0"
                   rc-code="1" transition-key="4:2:0:x" exec-time="30"/>"#
            )
        });
        let xml = format!(r#"<lrm_resource id="web">{}</lrm_resource>"#, operations.concat());
        let pending = xml.replace("rc-code", "op-status='-1' rc-code");
        assert!(read_operation_results(&Document::parse(pending).unwrap()).is_empty());
        let results = read_operation_results(&Document::parse(xml).unwrap());
        let actions: Vec<_> = results.iter().map(|r| (&*r.resource, &*r.action)).collect();
        assert_eq!(actions, [("web", "start")]);
    }
}
