//! Watches for paths to other members that would not carry a new connection.

use std::sync::Arc;
use std::time::Duration;

use tierce_link::Tenant;
use tierce_ticket::ids::MemberName;
use tokio::time::sleep;

use crate::shared::AgentContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn monitor_path_mtus(shared: Arc<AgentContext>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let peers = find_peers_with_small_mtu(&shared).await;
        shared.state().peers_with_small_mtu = peers;
    }
}

pub(crate) async fn find_peers_with_small_mtu(shared: &AgentContext) -> Vec<MemberName> {
    let Ok(tenant) = Tenant::new(&shared.config().tenant) else { return Vec::new() };
    let peers = shared.host.link().find_peers_with_small_mtu(&tenant).await;
    peers.iter().filter_map(|name| name.as_str().parse().ok()).collect()
}
