//! Reads the metadata of resource agents, and the real names of units.

use std::collections::BTreeSet;

use tierce_cib::agents::{AgentParameter, InstalledAgents};
use tierce_executor::unit_names::resolve_unit_names;
use tierce_executor::{AgentMetadata, Executor, ResourceSpec};

/// Resolves the aliases of the units among `agents`, and fetches the parameters of the OCF agents.
/// Leaves out an agent that gives no metadata. Waits for a stalled disk.
pub async fn identify_agents(executor: &Executor, agents: BTreeSet<String>) -> InstalledAgents {
    let mut installed = InstalledAgents::default();
    if agents.is_empty() {
        return installed;
    }
    for name in agents.iter().filter(|name| name.starts_with("ocf:")) {
        if let Some(metadata) = Box::pin(fetch_resource_agent_metadata(executor, name)).await {
            installed.parameters_by_agent.insert(name.clone(), to_agent_parameters(metadata));
        }
    }
    let units = tierce_sys::task::spawn_blocking(move || resolve_unit_names(&agents)).await;
    InstalledAgents { unit_by_agent: units.unwrap_or_default(), ..installed }
}

pub(crate) async fn fetch_resource_agent_metadata(
    executor: &Executor,
    name: &str,
) -> Option<AgentMetadata> {
    let spec = ResourceSpec::new("described", name).ok()?;
    executor.cached_metadata(&spec).await.map(|metadata| (*metadata).clone())
}

pub(crate) fn to_agent_parameters(metadata: AgentMetadata) -> Vec<AgentParameter> {
    let parameters = metadata.parameters.into_iter().map(|parameter| AgentParameter {
        required: parameter.required && parameter.default.is_none_or(|text| text.is_empty()),
        unique: parameter.unique,
        name: parameter.name,
        obsoletes: parameter.obsoleted_name,
    });
    parameters.collect()
}
