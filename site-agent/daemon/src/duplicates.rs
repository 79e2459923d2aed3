//! Applies the rule of [`tierce_cib::duplicates`] to `agent.toml`. `Config::load` compares only
//! names, because an emergency stop must not wait for unit files or agents.

use std::collections::BTreeSet;

use tierce_cib::agents::{AgentParameter, InstalledAgents};
use tierce_cib::duplicates::{
    ResourceDefinition, find_newly_duplicated_services, normalize_unit_name,
};
use tierce_config::Config;
use tierce_executor::unit_names::resolve_unit_names;
use tierce_executor::{Executor, ResourceSpec, Settings};
use tierce_sys::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::limits::RELOAD_DUPLICATE_CHECK_TIMEOUT;
use crate::processes::executor_settings;

fn resource_definitions(config: &Config) -> Vec<ResourceDefinition<'_>> {
    let resources = config.tickets.iter().flat_map(|ticket| &ticket.resources);
    resources
        .map(|resource| ResourceDefinition {
            id: &resource.id,
            agent: resource.agent.clone(),
            parameters: resource.params.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect(),
        })
        .collect()
}

fn unit_agents(resources: &[ResourceDefinition<'_>]) -> BTreeSet<String> {
    let units = resources.iter().filter(|r| normalize_unit_name(&r.agent).is_some());
    units.map(|r| r.agent.clone()).collect()
}

fn describe_new_duplicates(
    old: &[ResourceDefinition<'_>],
    new: &[ResourceDefinition<'_>],
    installed: &InstalledAgents,
) -> Vec<String> {
    let duplicates = find_newly_duplicated_services(old, new, installed);
    duplicates.iter().map(|duplicate| format!("{duplicate}; keep one resource for it")).collect()
}

/// Describes each unit that resources share through an alias. Blocks on the file system.
pub(crate) fn describe_duplicated_units(config: &Config) -> Vec<String> {
    let resources = resource_definitions(config);
    let unit_by_agent = resolve_unit_names(&unit_agents(&resources));
    let installed = InstalledAgents { unit_by_agent, ..InstalledAgents::default() };
    describe_new_duplicates(&[], &resources, &installed)
}

/// Fails if `new` adds a second resource for a service, or if that cannot be ruled out in time.
pub(crate) async fn reject_new_duplicates(old: &Config, new: &Config) -> Result<(), String> {
    let (before, after) = (resource_definitions(old), resource_definitions(new));
    let deadline = Instant::now() + RELOAD_DUPLICATE_CHECK_TIMEOUT;
    check_changed_resources(&executor_settings(new), &before, &after, deadline).await
}

/// Reads only what the verdict needs, so that a slow disk or agent blocks no unrelated change.
async fn check_changed_resources(
    settings: &Settings,
    old: &[ResourceDefinition<'_>],
    new: &[ResourceDefinition<'_>],
    deadline: Instant,
) -> Result<(), String> {
    let mut installed = InstalledAgents::default();
    let (old_units, new_units) = (unit_agents(old), unit_agents(new));
    if new_units.len() > 1 && !new_units.is_subset(&old_units) {
        let units = &old_units | &new_units;
        let read = timeout_at(deadline, spawn_blocking(move || resolve_unit_names(&units))).await;
        installed.unit_by_agent = read.ok().and_then(Result::ok).ok_or(
            "a new unit may be an alias of another, and the unit files were not read in time; \
             reload when the disk has recovered",
        )?;
    }
    for resource in new {
        let ResourceDefinition { id, agent, .. } = resource;
        if !is_added_ocf_copy(resource, old, new)
            || installed.parameters_by_agent.contains_key(agent)
        {
            continue;
        }
        let fetched = timeout_at(deadline, Box::pin(fetch_parameters(settings, agent))).await;
        let fetched = fetched.unwrap_or_else(|_| Err(format!("{agent} gave no metadata in time")));
        let parameters = fetched.map_err(|reason| {
            format!(
                "{id} and another resource have equal params, and may manage one service: \
                 {reason}; repair the agent's meta-data action, or make the params differ"
            )
        })?;
        installed.parameters_by_agent.insert(agent.clone(), parameters);
    }
    let duplicates = describe_new_duplicates(old, new, &installed);
    if duplicates.is_empty() { Ok(()) } else { Err(duplicates.join("\n")) }
}

/// Existing copies may change their values together. A further parameter may be a unique one.
fn is_added_ocf_copy(
    resource: &ResourceDefinition<'_>,
    old: &[ResourceDefinition<'_>],
    new: &[ResourceDefinition<'_>],
) -> bool {
    let ids = ids_of_copies(resource, new);
    resource.agent.starts_with("ocf:")
        && !resource.parameters.is_empty()
        && ids.len() > ids_of_copies(resource, old).len().max(1)
        && !old.iter().any(|r| {
            r.agent == resource.agent
                && parameter_names(r) == parameter_names(resource)
                && ids_of_copies(r, old) == ids
        })
}

fn parameter_names<'a>(resource: &ResourceDefinition<'a>) -> Vec<&'a str> {
    resource.parameters.iter().map(|(name, _)| *name).collect()
}

fn ids_of_copies<'a>(
    resource: &ResourceDefinition<'_>,
    all: &[ResourceDefinition<'a>],
) -> Vec<&'a str> {
    all.iter()
        .filter(|r| r.agent == resource.agent && r.parameters == resource.parameters)
        .map(|r| r.id)
        .collect()
}

async fn fetch_parameters(settings: &Settings, agent: &str) -> Result<Vec<AgentParameter>, String> {
    let spec = ResourceSpec::new("described", agent).map_err(|e| e.to_string())?;
    let executor = Executor::new(settings.clone()).map_err(|e| e.to_string())?;
    let metadata = Box::pin(executor.fetch_metadata(&spec)).await.map_err(|e| e.to_string())?;
    let parameters = metadata.parameters.into_iter().map(|parameter| AgentParameter {
        name: parameter.name,
        unique: parameter.unique,
        ..AgentParameter::default()
    });
    Ok(parameters.collect())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Adds the second resource, which must fail, and then reloads without a change.
    async fn refusal_of_second(agents: [&str; 2], time_limit: Duration) -> String {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { agent_state_dir: dir.path().to_owned(), ..Settings::new("n1") };
        let all = [("a", agents[0]), ("b", agents[1])].map(|(id, agent)| ResourceDefinition {
            id,
            agent: agent.to_owned(),
            parameters: [("ip", "192.0.2.1")].into(),
        });
        let deadline = Instant::now() + time_limit;
        let added = check_changed_resources(&settings, &all[..1], &all, deadline).await;
        assert_eq!(check_changed_resources(&settings, &all, &all, deadline).await, Ok(()));
        added.unwrap_err()
    }

    #[tokio::test]
    async fn only_an_added_duplicate_is_refused() {
        let text = refusal_of_second(["systemd:web", "lsb:web"], Duration::from_mins(1)).await;
        assert!(text.contains("a and b manage the same service web"), "{text}");
    }

    #[tokio::test]
    async fn missing_metadata_refuses_only_an_added_copy() {
        let text = refusal_of_second(["ocf:absent:ip"; 2], Duration::from_mins(1)).await;
        assert!(text.contains("may manage one service"), "{text}");
    }

    #[test]
    fn equal_edit_of_existing_copies_adds_none() {
        let [old, new] = ["1", "2"].map(|value| {
            ["a", "b"].map(|id| ResourceDefinition {
                id,
                agent: "ocf:absent:job".to_owned(),
                parameters: [("delay", value)].into(),
            })
        });
        assert!(!is_added_ocf_copy(&new[0], &old, &new));
        assert!(is_added_ocf_copy(&new[0], &old[..1], &new));
    }

    #[test]
    fn stalled_read_refuses_only_an_added_unit() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().max_blocking_threads(1).build().unwrap();
        let (_release, stall) = std::sync::mpsc::channel::<()>();
        let _task = runtime.spawn_blocking(move || stall.recv());
        let text = runtime.block_on(refusal_of_second(["systemd:a", "systemd:b"], Duration::ZERO));
        assert!(text.contains("not read in time"), "{text}");
    }
}
