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

fn has_standby_route(config: &Config) -> bool {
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
    let mut read_at = None;
    loop {
        sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        let _ = timeout(HOUSEKEEPING_INTERVAL, changed.changed()).await;
        if !Arc::ptr_eq(&config, &shared.config()) {
            config = shared.config();
            is_needed = has_standby_route(&config);
        }
        if !is_needed && read_at.is_none() {
            continue;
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
        let Some(change) = read.await else { return };
        if let Some((applied, prefixes)) = change {
            shared.runner.set_remote_prefixes(prefixes);
            read_at = applied;
        }
    }
}
