//! Tests the announcer against the embedded BGP collector, and against a daemon that is down.

use std::assert_matches;
use std::net::Ipv4Addr;
use std::time::Duration;

use tierce_bgp::{Asn, SpeakerConfig};
use tierce_routing_daemons::{DaemonSettings, FrrSettings, RouterError, RoutingProtocol};
use tierce_servers::bgp::{Collector, CollectorConfig};
use tierce_tests::wait::wait_for_async;
use tokio::time::Instant;

use crate::Advertisement::{Draining, Holder, Standby, Withdrawn};
use crate::{AnnounceError, Announcer, Backend, DaemonConfig, IpNet, PreflightGrade};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

fn service_prefix() -> IpNet {
    "192.0.2.10/32".parse().unwrap()
}

fn unreachable_daemon_config(protocol: RoutingProtocol) -> DaemonConfig {
    DaemonConfig {
        daemon: DaemonSettings::Frr(FrrSettings {
            socket_dir: "/nonexistent".into(),
            protocol,
            ..FrrSettings::default()
        }),
        protocol,
        base_term: 5,
        next_hops: vec!["2001:db8::1".parse().unwrap(), "10.0.0.1".parse().unwrap()],
        bgp_communities: vec![7],
    }
}

#[tokio::test]
async fn peer_receives_exactly_the_requested_advertisement() {
    let router = CollectorConfig::loopback(Asn(65_000), WAIT_TIMEOUT);
    let router = Collector::bind(router).await.unwrap().spawn();
    let id = Ipv4Addr::new(10, 0, 0, 1);
    let mut config = SpeakerConfig::new(router.local_addr(), Asn(65_000), Asn(65_001), id);
    config.next_hop_v4 = Some(id);
    let backend = Backend::Bgp(vec![config]);
    let announcer = Announcer::spawn(backend.clone()).unwrap();
    let peer_has_route = |expected| {
        announcer.cached_route_status(service_prefix()).peers[0].has_expected_route(
            &backend,
            service_prefix(),
            expected,
        )
    };
    let steps = [Standby, Holder(7), Draining(7), Holder(8), Withdrawn];
    for step in steps {
        announcer.request_advertisement(service_prefix(), step).unwrap();
        wait_for_async("the router's table", WAIT_TIMEOUT, async || {
            router.best_route(&service_prefix()).map(|route| route.med.0)
                == backend.expected_metric(service_prefix(), step)
                && steps
                    .iter()
                    .all(|other| peer_has_route(*other) == (*other == step && step != Withdrawn))
        })
        .await;
    }
}

#[tokio::test]
async fn unreachable_daemon_fails_advertisement_and_appears_in_status() {
    let spawn = || {
        Announcer::spawn(Backend::Daemon(unreachable_daemon_config(RoutingProtocol::Bgp))).unwrap()
    };
    for step in [Holder(7), Withdrawn] {
        let result = spawn()
            .advertise_and_wait(&[service_prefix()], step, Instant::now() + WAIT_TIMEOUT)
            .await;
        assert_matches!(result, Err(AnnounceError::Daemon(RouterError::Unreachable { .. })));
    }
    let announcer = spawn();
    announcer.request_advertisement(service_prefix(), Holder(7)).unwrap();
    wait_for_async("the error", WAIT_TIMEOUT, async || {
        announcer
            .cached_route_status(service_prefix())
            .diagnostics
            .iter()
            .any(|d| d.grade == PreflightGrade::Bad)
    })
    .await;
}

#[tokio::test]
async fn refreshed_status_shows_an_unreachable_daemon() {
    let backend = Backend::Daemon(unreachable_daemon_config(RoutingProtocol::Bgp));
    let announcer = Announcer::spawn(backend).unwrap();
    announcer.request_advertisement(service_prefix(), Withdrawn).unwrap();
    let refresh = announcer.refresh_route_status(service_prefix()).unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, refresh).await.unwrap();
    let diagnostics = announcer.cached_route_status(service_prefix()).diagnostics;
    assert!(diagnostics.iter().any(|d| d.grade == PreflightGrade::Bad), "{diagnostics:?}");
}

#[test]
fn daemon_route_is_built_only_if_protocol_can_express_it() {
    let bgp = unreachable_daemon_config(RoutingProtocol::Bgp);
    let route = bgp.build_route(service_prefix(), Draining(7)).unwrap().unwrap();
    assert_eq!((route.metric, route.next_hop), (u32::MAX - 2, Some(bgp.next_hops[1])));
    assert_eq!(route.communities, [7, 0xffff_0000]);
    assert!(bgp.build_route(service_prefix(), Holder(4)).is_err(), "the term is below the base");
    for step in [Standby, Draining(7)] {
        let result =
            unreachable_daemon_config(RoutingProtocol::Ospf).build_route(service_prefix(), step);
        assert_matches!(result, Err(AnnounceError::StandbyOrDrainNeedsBgp));
    }
}

#[test]
fn prefix_that_the_ospf_speaker_refuses_is_missing() {
    let prefix: tierce_ospf::Ipv4Net = "192.0.2.0/24".parse().unwrap();
    let speaker = tierce_ospf::SpeakerStatus {
        topology: tierce_ospf::TopologyState::Consistent,
        interface_state: tierce_ospf::InterfaceState::Attached,
        state_since: Instant::now().into_std(),
        link_error: None,
        neighbours: [].into(),
        announcements: [].into(),
        last_lost_neighbour: None,
        anomalies: vec![tierce_ospf::Anomaly::TooManyPrefixes { prefix }],
    };
    let diagnose = |prefix| crate::RouteStatus::from_ospf(&speaker, prefix).diagnostics.remove(0);
    let missing = crate::DiagnosticSubject::Drift(crate::RouteDrift::Missing);
    assert_eq!(diagnose(IpNet::V4(prefix)).subject, missing);
    assert_eq!(diagnose(service_prefix()).grade, PreflightGrade::Weak);
}
