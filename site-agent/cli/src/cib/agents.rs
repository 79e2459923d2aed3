//! Checks a configuration against the agents that are installed on this machine.

use tierce_cib::agents::{
    AgentCheckReport, InstalledAgents, check_agents_and_parameters, configured_agents,
};
use tierce_cib::schema::Problem;
use tierce_cib::xml::Document;

use crate::node;

#[derive(Debug, thiserror::Error)]
pub(super) enum AgentQueryError {
    #[error(transparent)]
    AsyncRuntime(#[from] std::io::Error),
    #[error(transparent)]
    Discovery(tierce_cluster::NodeRuntimeError),
}

/// Fetches the metadata of the resource agents that `doc` uses.
fn query_installed_agents(doc: &Document) -> Result<InstalledAgents, AgentQueryError> {
    let node = node::load_node_settings();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (runtime, used) = (runtime?, configured_agents(doc));
    runtime
        .block_on(tierce_cluster::discover_installed_agents(&node, &used))
        .map_err(AgentQueryError::Discovery)
}

pub(super) fn check_against_agent_metadata(
    doc: &Document,
) -> Result<AgentCheckReport, AgentQueryError> {
    Ok(check_agents_and_parameters(doc, &query_installed_agents(doc)?))
}

/// Returns the problems and missing resource agents that `new` has and `old` does not. The report
/// is empty if the installed agents cannot be queried, so any mistake then shows only when a node
/// runs the resource.
pub(crate) fn find_introduced_agent_problems(old: &Document, new: &Document) -> AgentCheckReport {
    let Ok(installed) = query_installed_agents(new) else { return AgentCheckReport::default() };
    let before = check_agents_and_parameters(old, &installed);
    let mut report = check_agents_and_parameters(new, &installed);
    let same =
        |a: &Problem, b: &Problem| (&a.element_label, &a.message) == (&b.element_label, &b.message);
    report.problems.retain(|problem| !before.problems.iter().any(|old| same(old, problem)));
    report.missing_agents.retain(|agent| !before.missing_agents.contains(agent));
    report
}

pub(super) fn missing_agents_notice(report: &AgentCheckReport) -> Option<String> {
    let names: Vec<&str> = report.missing_agents.iter().map(String::as_str).collect();
    let prefix = "not on this machine, so their parameters were not checked";
    (!names.is_empty()).then(|| format!("{prefix}: {}", names.join(", ")))
}
