//! Tells the runner which prefixes the other sites announce, so that no standby route attracts
//! their clients (decision 0082).

use std::sync::Arc;

use tierce_config::{Config, TicketConfig};
use tierce_ticket::registry::Registry;
use tokio::time::{sleep, timeout};

use crate::endpoint_report::RemotePrefixes;
use crate::limits::{HOUSEKEEPING_INTERVAL, MIN_HEALTH_PUBLISH_INTERVAL};
use crate::shared::AgentContext;
use crate::snapshot::MemberSnapshot;

pub(super) fn has_standby_route(config: &Config) -> bool {
    config
        .tickets
        .iter()
        .flat_map(TicketConfig::routes)
        .any(|route| route.is_announced_on_standby())
}

/// Runs until the member has ended. A site without a majority announces no standby route, because
/// it cannot take over, and would miss a change of the holder's prefix.
pub(super) async fn monitor_remote_prefixes(shared: Arc<AgentContext>) {
    let mut changed = shared.state_change_counter.subscribe();
    let mut config = shared.config();
    let mut is_needed = has_standby_route(&config);
    loop {
        sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        let _ = timeout(HOUSEKEEPING_INTERVAL, changed.changed()).await;
        if !Arc::ptr_eq(&config, &shared.config()) {
            config = shared.config();
            is_needed = has_standby_route(&config);
        }
        if refresh_remote_prefixes(&shared, is_needed).await.is_none() {
            return;
        }
    }
}

/// Passes the ledger's prefixes to the runner if they may have changed. Returns `None` if the
/// member does not answer.
pub(super) async fn refresh_remote_prefixes(shared: &AgentContext, is_needed: bool) -> Option<()> {
    let mut known_index = shared.remote_prefixes_index.lock().await;
    let read_at = *known_index;
    if !is_needed && read_at.is_none() {
        return Some(());
    }
    let read = shared.member.inspect(move |member, now| {
        let registry = member.registry().filter(|_| {
            is_needed
                && MemberSnapshot::capture_without_tickets(member, now).reaches_majority()
                && (read_at.is_some() || member.is_caught_up())
        });
        let applied = registry.map(Registry::last_applied);
        let prefixes = |registry| RemotePrefixes::by_ticket(registry, &member.settings().name);
        (applied != read_at).then(|| (applied, registry.map(prefixes)))
    });
    if let Some((applied, prefixes)) = read.await? {
        shared.runner.set_remote_prefixes(prefixes);
        *known_index = applied;
    }
    Some(())
}
