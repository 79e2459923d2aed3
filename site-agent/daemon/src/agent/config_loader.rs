//! Does the part of a reload that may wait for a disk or a resolver, away from the main loop.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use tierce_config::{Config, ResourceConfig};
use tierce_executor::unit_names::resolve_unit_name;
use tierce_executor::{Executor, ResourceSpec, Settings};
use tierce_link::resolver::Resolver;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::startup::peer_addresses;
use crate::backend::ReloadError;
use crate::limits::{RELOAD_LOOKUP_TIMEOUT, RELOAD_READ_TIMEOUT};
use crate::processes::executor_settings;
use crate::routes::PreloadedBackends;

/// Reads the file, unless `parsed` stands for it, and the key files of its routes.
pub(super) async fn load_config(
    path: PathBuf,
    parsed: Option<Config>,
) -> Result<(Config, PreloadedBackends), ReloadError> {
    let load = spawn_blocking(move || {
        let config = parsed.map_or_else(|| Config::load(&path), Ok).map_err(Box::new)?;
        let backends = PreloadedBackends::load(&config);
        Ok((config, backends))
    });
    let loaded = timeout(RELOAD_READ_TIMEOUT, load).await.ok().and_then(Result::ok);
    loaded.ok_or(ReloadError::ReadTimeout)?
}

/// Describes a service for which `new` adds a second resource, by the rules of
/// [`tierce_cib::duplicates`]. A check that does not end in time refuses nothing.
pub(super) async fn find_duplicated_service(old: &Config, new: &Config) -> Option<String> {
    let [before, after] = [old, new].map(|config| {
        config.tickets.iter().flat_map(|ticket| &ticket.resources).cloned().collect::<Vec<_>>()
    });
    if before == after {
        return None;
    }
    let search = Box::pin(find_added_duplicate(executor_settings(new), before, after));
    timeout(RELOAD_LOOKUP_TIMEOUT, search).await.ok()?
}

async fn find_added_duplicate(
    settings: Settings,
    old: Vec<ResourceConfig>,
    new: Vec<ResourceConfig>,
) -> Option<String> {
    let [before, after] = spawn_blocking(move || [old, new].map(ids_by_service)).await.ok()?;
    for (service, ids) in &after {
        let (name, params) = service;
        if ids.len() > before.get(service).map_or(1, Vec::len)
            && !before.values().any(|known| known == ids)
            && (!name.starts_with("ocf:") || has_unique_parameter(&settings, name, params).await)
        {
            let ids = ids.join(" and ");
            return Some(format!("{ids} manage the same service {name}; keep one resource for it"));
        }
    }
    None
}

type Parameters = BTreeMap<String, String>;

/// The key is a unit, or an OCF agent with its parameters.
fn ids_by_service(resources: Vec<ResourceConfig>) -> BTreeMap<(String, Parameters), Vec<String>> {
    let mut ids: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for resource in resources {
        let service = match resolve_unit_name(&resource.agent) {
            Some(unit) => (unit, Parameters::new()),
            None if resource.params.is_empty() => continue,
            None => (resource.agent, resource.params),
        };
        ids.entry(service).or_default().push(resource.id);
    }
    ids
}

async fn has_unique_parameter(settings: &Settings, agent: &str, params: &Parameters) -> bool {
    let Ok(spec) = ResourceSpec::new("described", agent) else { return false };
    let Ok(executor) = Executor::new(settings.clone()) else { return false };
    let Some(metadata) = executor.cached_metadata(&spec).await else { return false };
    metadata.parameters.iter().any(|known| known.unique && params.contains_key(&known.name))
}

/// Returns a member whose new addresses are all in a family that `socket` lacks.
pub(super) async fn find_unreachable_member(
    old: &Config,
    new: &Config,
    socket: SocketAddr,
) -> Option<String> {
    let (old_peers, deadline) = (peer_addresses(old), Instant::now() + RELOAD_LOOKUP_TIMEOUT);
    for peer in peer_addresses(new).into_iter().filter(|peer| !old_peers.contains(peer)) {
        if is_unreachable_from(socket, &peer.addresses, deadline).await {
            return Some(peer.name.to_string());
        }
    }
    None
}

/// A name that does not resolve by `deadline` counts as reachable, because it may be.
async fn is_unreachable_from(socket: SocketAddr, addresses: &[String], deadline: Instant) -> bool {
    if socket.ip() == Ipv6Addr::UNSPECIFIED {
        return false;
    }
    for address in addresses {
        let targets = timeout_at(deadline, Resolver::global().resolve(address)).await;
        let targets = targets.unwrap_or_default();
        if targets.is_empty() || targets.iter().any(|t| t.is_ipv4() == socket.is_ipv4()) {
            return false;
        }
    }
    !addresses.is_empty()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn name_with_addresses_of_the_other_family_is_unreachable() {
        // The system's resolver reads this short form as 127.0.0.1, whatever its hosts file says.
        let (name, deadline) = (["127.1:9930".to_owned()], Instant::now() + Duration::from_mins(1));
        for (socket, expected) in [("[::1]:1", true), ("[::]:1", false), ("0.0.0.0:1", false)] {
            let socket = socket.parse().unwrap();
            assert_eq!(is_unreachable_from(socket, &name, deadline).await, expected, "{socket}");
        }
    }

    #[tokio::test]
    async fn only_an_added_duplicate_is_refused() {
        let resources = ["systemd:web", "lsb:web"].map(|agent| {
            let fields = serde_json::json!({"id": agent, "agent": agent});
            serde_json::from_value::<ResourceConfig>(fields).unwrap()
        });
        for (count, is_refused) in [(1, true), (2, false)] {
            let (old, new) = (resources[..count].to_vec(), resources.to_vec());
            let found = Box::pin(find_added_duplicate(Settings::new("n1"), old, new)).await;
            assert_eq!(found.is_some(), is_refused);
        }
    }
}
