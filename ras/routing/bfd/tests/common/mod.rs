//! Helpers for the BFD tests: they configure sessions, start routers and wait for a status.

pub(crate) mod link;

use std::time::Duration;

use link::{ROUTER_IP, RouterLink, SITE_IP};
use tierce_bfd::{BfdConfig, BfdSessionHandle, SessionState, SessionStatus};
use tokio::time::timeout;

pub(crate) async fn wait_for_status(
    session: &BfdSessionHandle,
    predicate: impl Fn(&SessionStatus) -> bool,
) -> SessionStatus {
    let mut status = session.watch_status();
    let result =
        timeout(Duration::from_secs(20), status.wait_for(|current| predicate(current))).await;
    let Ok(result) = result else {
        panic!("timed out waiting for the session status: {:?}", *session.watch_status().borrow())
    };
    result.unwrap().clone()
}

pub(crate) async fn wait_until_up(session: &BfdSessionHandle) -> SessionStatus {
    wait_for_status(session, |status| status.state == SessionState::Up).await
}

pub(crate) fn session_config(interval_ms: u64) -> BfdConfig {
    let mut config = BfdConfig::new(ROUTER_IP.parse().unwrap());
    config.packet_interval = Duration::from_millis(interval_ms);
    config
}

/// Returns the link to the started router, and the birdc command that lists its BFD sessions.
pub(crate) fn start_bird_peer(interval_ms: u64) -> (RouterLink, &'static str) {
    let mut link = RouterLink::new();
    link.start_bird(&format!(
        "protocol bfd {{\n  interface \"eth0\" {{ min rx interval {interval_ms} ms; \
         min tx interval {interval_ms} ms; multiplier 3; }};\n  \
         neighbor {SITE_IP} dev \"eth0\" local {ROUTER_IP};\n}}\n"
    ));
    (link, "show bfd sessions")
}

/// Returns the link to the started router, and the vtysh command that lists its BFD sessions.
pub(crate) fn start_frr_peer(interval_ms: u64) -> (RouterLink, &'static str) {
    let mut link = RouterLink::new();
    let config = format!(
        "bfd\n peer {SITE_IP} local-address {ROUTER_IP}\n  detect-multiplier 3\n  \
         receive-interval {interval_ms}\n  transmit-interval {interval_ms}\n exit\n!\n"
    );
    let control = link.path_arg("bfdd.sock");
    link.start_frr_daemon("bfdd", &config, &["--bfdctl", &control]);
    (link, "show bfd peers")
}
