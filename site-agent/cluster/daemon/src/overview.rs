//! What `tierce cluster` shows, and the requests with which a user without root reads it.
//!
//! The agent answers these requests on a socket of its own. So the CIB, which has passwords, never
//! reaches such a user.

use std::path::Path;

use serde::{Deserialize, Serialize};
use tierce_api::finding::Finding;
use tierce_cib::xml::{Document, Element};

use crate::commands::run_pacemaker_command;
use crate::control::{ControlError, NodeError, query_node_state};
use crate::limits::MAX_AGENT_FRAME_BYTES;
use crate::observation::findings_from_cib;
use crate::request::NodeState;
use crate::view::MembershipView;

tierce_rpc::protocol! {
    pub enum ReaderRequest: error = NodeError, max_reply_bytes = MAX_AGENT_FRAME_BYTES;
    ReadMembership => MembershipView,
    ReadOverview => ClusterOverview,
}

/// Reads what `tierce nodes` shows, without secrets.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadMembership;

/// Reads what `tierce cluster` shows, without secrets.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReadOverview;

#[derive(Debug, Serialize, Deserialize)]
pub struct ClusterOverview {
    pub state: NodeState,
    /// The output of `crm_mon -1`.
    pub text: String,
    /// The latest failure of each resource on each node.
    pub failures: Vec<String>,
    pub findings: Vec<Finding>,
}

impl ClusterOverview {
    /// Blocks for two calls of the node at `socket`, whose CIB is `cib`.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable, or its CIB cannot be evaluated.
    pub fn read(socket: &Path, cib: &Document) -> Result<Self, ControlError> {
        let state = query_node_state(socket)?;
        let text = run_pacemaker_command("crm_mon", &["-1".to_owned()], socket)
            .map_err(|e| ControlError::Refused(NodeError::ObservationFailed(e.to_string())))?;
        let (failures, findings) = (describe_failed_actions(cib), findings_from_cib(cib));
        Ok(Self { state, text, failures, findings })
    }
}

/// Describes the latest failure of each resource on each node since the last cleanup, one per line.
fn describe_failed_actions(cib: &Document) -> Vec<String> {
    let status = cib.root().child("status").into_iter();
    let nodes = status.flat_map(|status| status.children_named("node_state"));
    let mut lines = Vec::new();
    for node in nodes {
        let is_last_failure =
            |e: &Element<'_>| e.id().is_some_and(|id| id.ends_with("_last_failure_0"));
        for failed in node.descendants().filter(is_last_failure) {
            let attr = |name| failed.attr(name).unwrap_or_default();
            // `_last_failure_0` also records results that are not failures: a probe that found the
            // resource running, and the degraded codes 190 and 191.
            if matches!((attr("interval"), attr("rc-code")), ("0", "0" | "8") | (_, "190" | "191"))
            {
                continue;
            }
            let rsc = failed.id().and_then(|id| id.strip_suffix("_last_failure_0"));
            let reason = match attr("exit-reason") {
                "" => format!("it returned {}", attr("rc-code")),
                reason => reason.to_owned(),
            };
            lines.push(format!(
                "{} of {} on {}: {reason}",
                attr("operation"),
                rsc.unwrap_or_default(),
                node.attr("uname").unwrap_or_default(),
            ));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_actions_include_exit_reason_and_skip_probes() {
        let cib = r#"<cib><status><node_state uname="n1"><lrm><lrm_resources><lrm_resource id="web">
<lrm_rsc_op id="web_last_0" operation="stop" rc-code="0"/>
<lrm_rsc_op id="web_last_failure_0" operation="start" rc-code="1" exit-reason="no disk"/>
<lrm_rsc_op id="db_last_failure_0" operation="monitor" interval="0" rc-code="0"/>
</lrm_resource></lrm_resources></lrm></node_state></status></cib>"#;
        let cib = Document::parse(cib.to_owned()).unwrap();
        assert_eq!(describe_failed_actions(&cib), ["start of web on n1: no disk"]);
    }
}
