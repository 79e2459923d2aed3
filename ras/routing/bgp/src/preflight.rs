//! Finds problems with a prefix before a ticket depends on it.
//!
//! The preflight connects a speaker with the real settings, checks the peer's OPEN, and brings BFD
//! up. It announces nothing. If a speaker is already running, use `SpeakerHandle::preflight`
//! instead, because the router would refuse a second session from the same host.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Instant;

use ipnet::IpNet;
use tokio::time::timeout_at;

use crate::anomaly::Anomaly;
use crate::config::SpeakerConfig;
use crate::driver::{SpeakerHandle, SpeakerStatus};
use crate::limits::PREFLIGHT_BFD_TIMEOUT;
use crate::session::{DownReason, NegotiatedParams};
use crate::speaker::{Speaker, SpeakerState};
use crate::wire::Notification;

/// Connects to the peer with these settings, and lists what would prevent a fast and safe
/// switch-over of the prefix. The last entry is `Anomaly::SessionReady` if the session works.
pub async fn preflight(config: &SpeakerConfig, prefix: IpNet, deadline: Instant) -> Vec<Anomaly> {
    match Speaker::spawn(config.clone()) {
        Ok(speaker) => {
            let anomalies = speaker.preflight(prefix, deadline).await;
            speaker.shutdown("preflight check finished").await;
            anomalies
        }
        Err(error) => vec![Anomaly::InvalidSettings(error)],
    }
}

impl SpeakerHandle {
    /// Runs the preflight checks on this running speaker, without disturbing its session.
    pub async fn preflight(&self, prefix: IpNet, deadline: Instant) -> Vec<Anomaly> {
        let config = self.config();
        let mut anomalies = Vec::new();
        if let Err(error) = config.checked_med_for_prefix(prefix, config.med_base.0) {
            anomalies.push(Anomaly::InvalidSettings(error));
        }
        anomalies.extend(check_next_hop_is_local(config, prefix));

        let mut watch = self.watch_status();
        let is_settled = |status: &SpeakerStatus| {
            status.state == SpeakerState::Established
                || status.last_down_reason.as_ref().is_some_and(is_permanent_failure)
        };
        // A timeout needs no handling here, because the status is evaluated either way.
        let _ = timeout_at(deadline.into(), watch.wait_for(is_settled)).await;
        let status = watch.borrow().clone();
        anomalies.extend(status.anomalies);
        match status.negotiated_params.filter(|_| status.state == SpeakerState::Established) {
            Some(peer) => {
                self.preflight_family_and_bfd(prefix, peer, deadline, &mut anomalies).await;
            }
            None => anomalies.push(Anomaly::NoSession(status.last_down_reason)),
        }
        anomalies
    }

    async fn preflight_family_and_bfd(
        &self,
        prefix: IpNet,
        peer: NegotiatedParams,
        deadline: Instant,
        anomalies: &mut Vec<Anomaly>,
    ) {
        let is_ipv6 = matches!(prefix, IpNet::V6(_));
        let missing = Anomaly::FamilyNotNegotiated { is_ipv6 };
        if !(if is_ipv6 { peer.supports_ipv6 } else { peer.supports_ipv4 })
            && !anomalies.contains(&missing)
        {
            anomalies.push(missing);
        }
        let mut detection_time = None;
        if let Some(config) = &self.config().bfd {
            let mut watch = self.watch_status();
            let negotiated = |status: &SpeakerStatus| status.bfd.as_ref()?.peer_detection_time;
            let deadline = deadline.min(Instant::now() + PREFLIGHT_BFD_TIMEOUT);
            let up = watch.wait_for(|status| negotiated(status).is_some());
            let _ = timeout_at(deadline.into(), up).await;
            let status = watch.borrow().clone();
            detection_time = negotiated(&status);
            let configured = config.detection_time();
            match (detection_time, status.bfd) {
                (Some(negotiated), _) if negotiated > configured => {
                    anomalies.push(Anomaly::BfdSlow { negotiated, configured });
                }
                (None, Some(bfd)) => {
                    anomalies.push(Anomaly::BfdDown { anomalies: bfd.anomalies });
                }
                // Nothing to add: either BFD is fast enough, or it failed to start and the speaker
                // has already reported that.
                _ => {}
            }
        }
        anomalies.push(Anomaly::SessionReady {
            negotiated_params: peer,
            bfd_detection_time: detection_time,
        });
    }
}

fn is_permanent_failure(reason: &DownReason) -> bool {
    match reason {
        DownReason::RefusedLocally(_)
        | DownReason::SessionInUse
        | DownReason::ConnectFailed(ErrorKind::ConnectionRefused) => true,
        // A collision is temporary: the router may still hold a connection that has just closed.
        DownReason::NotificationReceived(notification) => {
            (notification.code, notification.subcode) != Notification::CONNECTION_COLLISION
        }
        _ => false,
    }
}

/// The next hop must be an address of this host, or the router would not send the service's traffic
/// here. Binding a socket to the address shows whether it is local.
fn check_next_hop_is_local(config: &SpeakerConfig, prefix: IpNet) -> Option<Anomaly> {
    let next_hop = match prefix {
        IpNet::V4(_) => IpAddr::V4(config.next_hop_v4?),
        IpNet::V6(_) => IpAddr::V6(config.next_hop_v6?),
    };
    // A link-local address cannot be bound without its interface, which gives another error.
    let bind_result = UdpSocket::bind((next_hop, 0));
    let is_remote = bind_result.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    is_remote.then_some(Anomaly::NextHopNotLocal { next_hop })
}
