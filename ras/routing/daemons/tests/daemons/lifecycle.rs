//! Runs the same route lifecycle against every daemon.

use std::time::{Duration, Instant};

use tierce_routing_daemons::{
    DaemonSettings, PreflightCheck, PreflightGrade, Route, RoutingProtocol,
};
use tierce_tests::wait::{Wait, wait_for, wait_for_async};

use super::lab::{
    Lab, WAIT_TIMEOUT, connect_once_daemon_listens, default_deadline, wait_for_peer_up,
};
use super::sites::{SERVICE_V4, SERVICE_V6, SiteDaemon};

/// How often the test announces a newer term over BGP. It measures the latency of each change.
const BGP_TERM_CHANGE_COUNT: u32 = 20;
/// Only one, because OSPF requires 5 s between changes (MinLSInterval in RFC 2328). Set
/// `TIERCE_OSPF_TERMS=20` for a measurement.
const DEFAULT_OSPF_TERM_CHANGE_COUNT: u32 = 1;
const INITIAL_MED: u32 = u32::MAX - 7;
const INITIAL_E2_METRIC: u32 = 0xff_fffe - 7;

#[test]
fn bird_announces_with_the_term_as_med() {
    let Some(lab) = Lab::new(&[]) else { return };
    // Put the service address on an interface too, to check that BIRD still prefers the route that
    // carries the term.
    lab.site_namespace.run_ip(&["address", "add", SERVICE_V4, "dev", "lo"]).unwrap();
    let site = SiteDaemon::bird(&lab, RoutingProtocol::Bgp, "");
    assert_route_lifecycles(&lab, &site, &[SERVICE_V4, SERVICE_V6], INITIAL_MED);
}

#[test]
fn bird_announces_with_the_term_as_ospf_metric() {
    let Some(lab) = Lab::new(&[]) else { return };
    assert_route_lifecycles(
        &lab,
        &SiteDaemon::bird(&lab, RoutingProtocol::Ospf, ""),
        &[SERVICE_V4],
        INITIAL_E2_METRIC,
    );
}

#[test]
fn frr_announces_with_the_term_as_med() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    assert_route_lifecycles(
        &lab,
        &SiteDaemon::frr_bgp(&lab, ""),
        &[SERVICE_V4, SERVICE_V6],
        INITIAL_MED,
    );
}

#[test]
fn frr_announces_with_the_term_as_ospf_metric() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    assert_route_lifecycles(
        &lab,
        &SiteDaemon::frr_ospf(&lab, ""),
        &[SERVICE_V4],
        INITIAL_E2_METRIC,
    );
}

#[test]
fn bird_announces_by_ospf_v3() {
    let Some(lab) = Lab::new(&[]) else { return };
    let site = SiteDaemon::bird(&lab, RoutingProtocol::Ospf, "");
    assert_route_lifecycles(&lab, &site, &[SERVICE_V6], INITIAL_E2_METRIC);
}

#[test]
fn frr_announces_by_ospf_v3() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospf6d"]) else { return };
    assert_route_lifecycles(&lab, &SiteDaemon::frr_ospf_v3(&lab), &[SERVICE_V6], INITIAL_E2_METRIC);
}

#[test]
fn gobgp_announces_with_the_term_as_med() {
    let Some(lab) = Lab::new(&["/usr/bin/gobgpd"]) else { return };
    assert_route_lifecycles(
        &lab,
        &SiteDaemon::gobgp(&lab, ""),
        &[SERVICE_V4, SERVICE_V6],
        INITIAL_MED,
    );
}

#[test]
fn exabgp_announces_with_the_term_as_med() {
    let Some(lab) = Lab::new(&["/usr/sbin/exabgp"]) else { return };
    assert_route_lifecycles(
        &lab,
        &SiteDaemon::exabgp(&lab, ""),
        &[SERVICE_V4, SERVICE_V6],
        INITIAL_MED,
    );
}

fn ospf_term_change_count() -> u32 {
    std::env::var("TIERCE_OSPF_TERMS")
        .map_or(DEFAULT_OSPF_TERM_CHANGE_COUNT, |terms| terms.parse().unwrap())
}

fn assert_route_lifecycles(
    lab: &Lab,
    site: &SiteDaemon<'_>,
    services: &[&str],
    initial_metric: u32,
) {
    lab.run_at_site(async || {
        site.start();
        for service in services {
            let restart = || {
                site.stop();
                site.start();
            };
            assert_route_lifecycle(
                lab,
                site.daemon_settings.clone(),
                &build_route(site, service, initial_metric),
                restart,
            )
            .await;
        }
        site.stop();
    });
}

fn build_route(site: &SiteDaemon<'_>, service: &str, metric: u32) -> Route {
    let mut route = Route::new(service.parse().unwrap(), metric);
    // The session is IPv4, so these daemons need an explicit IPv6 next hop.
    if service == SERVICE_V6
        && matches!(site.daemon_settings, DaemonSettings::ExaBgp(_) | DaemonSettings::GoBgp(_))
    {
        route.next_hop = Some("2001:db8:9::1".parse().unwrap());
    }
    route
}

/// Covers preflight, announcement, in-place term changes, a daemon restart and withdrawal.
async fn assert_route_lifecycle(
    lab: &Lab,
    daemon: DaemonSettings,
    route: &Route,
    restart: impl FnOnce(),
) {
    let (prefix, newest) = (route.prefix, route.metric);
    let with_metric = |metric| Route { metric, ..route.clone() };
    let name = daemon.name();
    let mut router = connect_once_daemon_listens(daemon).await;
    wait_for_peer_up(&mut router, prefix).await;
    let unannounced = if prefix.addr().is_ipv4() { "192.0.2.99/32" } else { "2001:db8::99/128" };
    assert!(!router.originates(unannounced.parse().unwrap(), default_deadline()).await.unwrap());
    let assessments = wait_for_async("the adjacency is in the LSAs", WAIT_TIMEOUT, async || {
        let all = router.preflight(prefix, default_deadline()).await.unwrap();
        all.iter().all(|assessment| assessment.check != PreflightCheck::Topology).then_some(all)
    })
    .await;
    println!("{name}: {assessments:#?}");
    assert!(
        assessments.iter().all(|assessment| assessment.grade != PreflightGrade::Bad),
        "{assessments:#?}"
    );

    router.announce(&with_metric(newest), default_deadline()).await.unwrap();
    wait_for("the neighbour has the route", WAIT_TIMEOUT, || {
        lab.metric_at_neighbour(prefix) == Some(newest)
    });
    let report = router.query_exports(prefix, default_deadline()).await.unwrap();
    assert_eq!(report.count_peers_with_metric(newest), 1, "{report:?}");
    assert!(router.originates(prefix, default_deadline()).await.unwrap());

    let (terms, pause) = match newest {
        INITIAL_E2_METRIC => (ospf_term_change_count(), Duration::from_millis(5_100)),
        _ => (BGP_TERM_CHANGE_COUNT, Duration::ZERO),
    };
    let withdrawals = lab.withdrawal_count();
    let (mut call_times, mut propagation_times) = (Vec::new(), Vec::new());
    for metric in (newest - terms..newest).rev() {
        tokio::time::sleep(pause).await;
        let started_at = Instant::now();
        router.announce(&with_metric(metric), default_deadline()).await.unwrap();
        call_times.push(started_at.elapsed());
        Wait::new("the neighbour has the newer term", WAIT_TIMEOUT)
            .with_proportional_interval()
            .until(|| lab.metric_at_neighbour(prefix) == Some(metric));
        propagation_times.push(started_at.elapsed());
    }
    call_times.sort();
    propagation_times.sort();
    let (middle, last) = (call_times.len() / 2, call_times.len() - 1);
    println!(
        "{name} {prefix}: call median {:?} worst {:?}; at the neighbour median {:?} worst {:?}",
        call_times[middle], call_times[last], propagation_times[middle], propagation_times[last]
    );
    assert_eq!(lab.withdrawal_count(), withdrawals, "the route was withdrawn between terms");

    restart();
    wait_for_peer_up(&mut router, prefix).await;
    let newest = newest - terms - 1;
    router.announce(&with_metric(newest), default_deadline()).await.unwrap();
    wait_for("the neighbour has it after a restart", WAIT_TIMEOUT, || {
        lab.metric_at_neighbour(prefix) == Some(newest)
    });

    router.withdraw(prefix, default_deadline()).await.unwrap();
    wait_for("the neighbour has lost it", WAIT_TIMEOUT, || {
        lab.metric_at_neighbour(prefix).is_none()
    });
    let report = router.query_exports(prefix, default_deadline()).await.unwrap();
    assert!(
        report.count_peers_up() == 1 && report.peers[0].advertised_metric.is_none(),
        "{report:?}"
    );
    router.withdraw(prefix, default_deadline()).await.unwrap();
}
