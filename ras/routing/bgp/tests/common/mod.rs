//! Helpers for the BGP tests: they configure sites, start a collector and wait for a status.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tierce_bgp::{
    Asn, BgpTerm, IpNet, MedBase, SpeakerConfig, SpeakerHandle, SpeakerState, SpeakerStatus,
};
use tierce_servers::bgp::{Collector, CollectorConfig, CollectorHandle, PeerId};
use tokio::time::{Instant, timeout};

pub(crate) const ROUTER_AS: Asn = Asn(65_000);
pub(crate) const BASE_TERM: BgpTerm = BgpTerm(1_000);

pub(crate) fn service_prefix() -> IpNet {
    "192.0.2.10/32".parse().unwrap()
}

pub(crate) fn default_wait_deadline() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

pub(crate) fn peer_id(site: u8) -> PeerId {
    PeerId(Ipv4Addr::new(10, 0, 0, site))
}

pub(crate) fn next_hop(site: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, site)
}

/// Each site has its own AS number, 65000 + `site`.
pub(crate) fn site_speaker_config(site: u8, router: SocketAddr) -> SpeakerConfig {
    let mut config =
        SpeakerConfig::new(router, ROUTER_AS, Asn(65_000 + u32::from(site)), peer_id(site).0);
    config.next_hop_v4 = Some(next_hop(site));
    config.next_hop_v6 = Some(Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, site.into()));
    config.med_base = MedBase(BASE_TERM);
    config
}

pub(crate) async fn spawn_collector(hold_time: Duration) -> CollectorHandle {
    let config = CollectorConfig::loopback(ROUTER_AS, hold_time);
    Collector::bind(config).await.unwrap().spawn()
}

pub(crate) async fn wait_for_status(
    speaker: &SpeakerHandle,
    predicate: impl FnMut(&SpeakerStatus) -> bool,
) -> SpeakerStatus {
    let mut status = speaker.watch_status();
    let result = timeout(Duration::from_secs(20), status.wait_for(predicate)).await;
    result.expect("timed out waiting for the speaker status").unwrap().clone()
}

pub(crate) async fn wait_until_established(speaker: &SpeakerHandle) -> SpeakerStatus {
    wait_for_status(speaker, |status| status.state == SpeakerState::Established).await
}
