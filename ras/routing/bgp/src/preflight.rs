//! Finds problems with a prefix before a ticket depends on it.
//!
//! The test connects a speaker with the real settings, compares both OPENs, and brings BFD up. It
//! announces nothing. If a speaker is already running, ask that one instead: the router would
//! refuse a second session from the same host, and the test would learn nothing else.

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
use crate::speaker::{Speaker, State};
use crate::wire::Notification;

/// Connects to the peer with these settings, and lists what would prevent a fast and safe
/// switch-over of the prefix. The last finding is [`Anomaly::Ready`] if the session works.
pub async fn preflight(config: &SpeakerConfig, prefix: IpNet, deadline: Instant) -> Vec<Anomaly> {
    match Speaker::spawn(config.clone()) {
        Ok(speaker) => {
            let findings = speaker.preflight(prefix, deadline).await;
            speaker.shutdown("preflight check finished").await;
            findings
        }
        Err(error) => vec![Anomaly::InvalidSettings(error)],
    }
}

impl SpeakerHandle {
    /// Runs the preflight checks on this running speaker, without disturbing its session.
    pub async fn preflight(&self, prefix: IpNet, deadline: Instant) -> Vec<Anomaly> {
        let config = self.config();
        let mut findings = Vec::new();
        if let Err(error) = config.checked_med(prefix, config.med_base.0) {
            findings.push(Anomaly::InvalidSettings(error));
        }
        findings.extend(check_next_hop_is_local(config, prefix));

        let mut watch = self.watch_status();
        let is_settled = |status: &SpeakerStatus| {
            status.state == State::Established
                || status.last_down_reason.as_ref().is_some_and(is_permanent_failure)
        };
        // A timeout needs no handling here, because the status is evaluated either way.
        let _ = timeout_at(deadline.into(), watch.wait_for(is_settled)).await;
        let status = watch.borrow().clone();
        findings.extend(status.anomalies);
        match status.negotiated.filter(|_| status.state == State::Established) {
            Some(peer) => {
                self.check_established_session(prefix, peer, deadline, &mut findings).await;
            }
            None => findings.push(Anomaly::NoSession(status.last_down_reason)),
        }
        findings
    }

    async fn check_established_session(
        &self,
        prefix: IpNet,
        peer: NegotiatedParams,
        deadline: Instant,
        findings: &mut Vec<Anomaly>,
    ) {
        let is_ipv6 = matches!(prefix, IpNet::V6(_));
        let missing = Anomaly::FamilyNotNegotiated { is_ipv6 };
        if !(if is_ipv6 { peer.supports_ipv6 } else { peer.supports_ipv4 })
            && !findings.contains(&missing)
        {
            findings.push(missing);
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
                    findings.push(Anomaly::BfdSlow { negotiated, configured });
                }
                (None, Some(bfd)) => {
                    findings.push(Anomaly::BfdDown { anomalies: bfd.anomalies });
                }
                // BFD is either fast enough, or failed to start, which the speaker has already
                // reported.
                _ => {}
            }
        }
        findings.push(Anomaly::Ready { peer, bfd_detection_time: detection_time });
    }
}

fn is_permanent_failure(reason: &DownReason) -> bool {
    match reason {
        DownReason::RefusedLocally(_) | DownReason::ConnectFailed(ErrorKind::ConnectionRefused) => {
            true
        }
        // A collision is temporary: the router may still hold a connection that has just closed.
        DownReason::NotificationReceived(notification) => {
            (notification.code, notification.subcode) != Notification::CONNECTION_COLLISION
        }
        _ => false,
    }
}

/// The next hop must be this host, or traffic would not follow the ticket.
fn check_next_hop_is_local(config: &SpeakerConfig, prefix: IpNet) -> Option<Anomaly> {
    let next_hop = match prefix {
        IpNet::V4(_) => IpAddr::V4(config.next_hop_v4?),
        IpNet::V6(_) => IpAddr::V6(config.next_hop_v6?),
    };
    let bind_result = UdpSocket::bind((next_hop, 0));
    let is_remote = bind_result.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    is_remote.then_some(Anomaly::NextHopNotLocal { next_hop })
}
