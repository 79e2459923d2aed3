//! Tests a backend before a ticket depends on it.

use tierce_bgp::{Anomaly, IpNet, SpeakerConfig};
use tierce_ospf::{NeighbourState, OspfConfig, Speaker, SpeakerStatus};
use tierce_routing_daemons::{PreflightGrade, RouterClient};
use tokio::time::{Instant, timeout_at};

use crate::backend::{AnnounceError, Backend};
use crate::status::{Diagnostic, Peer, RouteStatus, SessionState};

/// Checks whether `backend` could announce `prefix`, without announcing it. The built-in BGP and
/// OSPF backends connect to the configured routers. The daemon backend queries the running routing
/// daemon.
///
/// Do not call this for a built-in backend that is already running on this host, because a router
/// accepts only one session per host.
///
/// # Errors
///
/// Fails if the test cannot start: the OSPF speaker cannot be spawned or cannot carry `prefix`, or
/// the daemon does not respond or is still starting. Failed checks are returned as diagnostics.
pub async fn preflight(
    backend: &Backend,
    prefix: IpNet,
    deadline: Instant,
) -> Result<RouteStatus, AnnounceError> {
    match backend {
        Backend::Bgp(configs) => Ok(preflight_bgp(configs, prefix, deadline).await),
        Backend::Ospf(config) => {
            backend.validate(prefix)?;
            preflight_ospf(config, prefix, deadline).await
        }
        Backend::Daemon(config) => {
            let mut router = RouterClient::open(config.daemon.clone(), deadline).await?;
            let findings = router.preflight(prefix, deadline).await?;
            // If this query fails, report that as a diagnostic instead of returning early, because
            // `findings` may explain the failure.
            let report = router.query_exports(prefix, deadline).await;
            let error =
                report.as_ref().err().map(|error| Diagnostic::new(PreflightGrade::Bad, error));
            let mut status = RouteStatus::from_daemon(report.unwrap_or_default(), &findings);
            status.diagnostics.extend(error);
            Ok(status)
        }
    }
}

async fn preflight_bgp(configs: &[SpeakerConfig], prefix: IpNet, deadline: Instant) -> RouteStatus {
    let mut status = RouteStatus::default();
    for config in configs.iter().filter(|config| config.carries(prefix)) {
        let peer = config.peer_address();
        let findings = tierce_bgp::preflight(config, prefix, deadline.into_std()).await;
        let is_up = findings.iter().any(|finding| matches!(finding, Anomaly::SessionReady { .. }));
        let lacks_family = findings
            .contains(&Anomaly::FamilyNotNegotiated { is_ipv6: matches!(prefix, IpNet::V6(_)) });
        let (session, severity) = if lacks_family {
            (SessionState::FamilyNotNegotiated, PreflightGrade::Bad)
        } else if is_up {
            (SessionState::Up(None), PreflightGrade::Weak)
        } else {
            (SessionState::Down(None), PreflightGrade::Bad)
        };
        status.diagnostics.extend(findings.iter().map(|finding| {
            let grade = if finding.is_problem() { severity } else { PreflightGrade::Good };
            Diagnostic::for_peer(&peer, grade, finding)
        }));
        status.peers.push(Peer { name: peer.to_string(), session, advertised_metric: None });
    }
    status
}

async fn preflight_ospf(
    config: &OspfConfig,
    prefix: IpNet,
    deadline: Instant,
) -> Result<RouteStatus, AnnounceError> {
    let speaker = Speaker::spawn(config.clone())?;
    let mut updates = speaker.watch_status();
    let is_adjacent = |status: &SpeakerStatus| {
        status.neighbours.values().any(|neighbour| neighbour.state == NeighbourState::Full)
    };
    // A timeout is not an error here: the status read below shows how far each neighbour got.
    let _ = timeout_at(deadline, updates.wait_for(is_adjacent)).await;
    let mut status = RouteStatus::from_ospf(&updates.borrow(), prefix);
    speaker.shutdown().await;
    if !status.peers.iter().any(Peer::is_up) {
        status
            .diagnostics
            .push(Diagnostic::new(PreflightGrade::Bad, "no router became a full neighbour"));
    }
    Ok(status)
}
