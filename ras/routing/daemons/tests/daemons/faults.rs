//! Tests that misconfigured, hung and stopped daemons cause specific errors or preflight results,
//! and that no call waits past its deadline.

use std::assert_matches;
use std::io::Write as _;
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_routing_daemons::{
    PreflightCheck, PreflightGrade, Route, RouterClient, RouterError, RoutingProtocol,
};
use tierce_tests::wait::{wait_for, wait_for_async};
use tokio::time::Instant;

use super::lab::{
    Lab, WAIT_TIMEOUT, connect_once_daemon_listens, default_deadline, wait_for_peer_up,
};
use super::sites::{SERVICE_V4, SERVICE_V6, SiteDaemon, parse_prefix};

/// Runs the preflight once the daemon's neighbour is up. Also asserts that each failed check names
/// a remedy.
async fn failed_preflight_checks(site: &SiteDaemon<'_>) -> Vec<PreflightCheck> {
    let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
    wait_for_peer_up(&mut router, parse_prefix(SERVICE_V4)).await;
    let assessments = router.preflight(parse_prefix(SERVICE_V4), default_deadline()).await.unwrap();
    let bad = assessments.iter().filter(|assessment| assessment.grade == PreflightGrade::Bad);
    assert!(bad.clone().all(|assessment| !assessment.remedy.is_empty()), "{assessments:#?}");
    // A new adjacency is not in the LSAs yet.
    bad.map(|assessment| assessment.check).filter(|c| *c != PreflightCheck::Topology).collect()
}

#[test]
fn preflight_finds_graceful_restart_in_bird() {
    let Some(lab) = Lab::new(&[]) else { return };
    let site = SiteDaemon::bird(&lab, RoutingProtocol::Bgp, "graceful restart on;");
    lab.run_at_site(async || {
        site.start();
        assert_eq!(failed_preflight_checks(&site).await, [PreflightCheck::GracefulRestart]);
    });
}

#[test]
fn preflight_finds_graceful_restart_and_a_missing_policy_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    let options = "router bgp 65001\n neighbor 10.9.0.2 graceful-restart\nexit\n";
    let site = SiteDaemon::frr_bgp(&lab, options);
    lab.run_at_site(async || {
        site.start();
        assert_eq!(
            failed_preflight_checks(&site).await,
            [PreflightCheck::GracefulRestart, PreflightCheck::ExportPolicy]
        );
    });
}

#[test]
fn preflight_predicts_the_outbound_lists_of_frr() {
    let lists = "access-list NO seq 5 deny any\naccess-list NO seq 6 permit 0.0.0.0/0\n\
                 access-list YES permit 0.0.0.0/0\nip prefix-list NO permit 10.0.0.0/8\n\
                 route-map NO permit 10\n match ip address NO\nexit\n\
                 route-map YES deny 10\n match ip address prefix-list NO\nexit\n\
                 route-map YES permit 20\n match ip address YES\nexit\n";
    for (filter, is_denied) in [
        ("distribute-list NO", true),
        ("distribute-list MISSING", true),
        ("distribute-list YES", false),
        ("prefix-list NO", true),
        ("route-map NO", true),
        ("route-map YES", false),
    ] {
        let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
        let options = format!(
            "{lists}router bgp 65001\n no bgp ebgp-requires-policy\n address-family ipv4 unicast\n \
             neighbor 10.9.0.2 {filter} out\n exit-address-family\nexit\n"
        );
        let site = SiteDaemon::frr_bgp(&lab, &options);
        lab.run_at_site(async || {
            site.start();
            let failed = failed_preflight_checks(&site).await;
            assert_eq!(failed.contains(&PreflightCheck::ExportPolicy), is_denied, "{filter}");
        });
    }
}

#[test]
fn preflight_finds_a_conditional_advertisement_that_withholds_the_prefix() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    let options = "ip prefix-list A permit 192.0.2.10/32\nip prefix-list B permit 203.0.113.0/24\n\
        route-map A permit 10\n match ip address prefix-list A\nexit\n\
        route-map B permit 10\n match ip address prefix-list B\nexit\n\
        router bgp 65001\n no bgp ebgp-requires-policy\n bgp conditional-advertisement timer 5\n \
        address-family ipv4 unicast\n neighbor 10.9.0.2 advertise-map A exist-map B\n \
        exit-address-family\nexit\n";
    let site = SiteDaemon::frr_bgp(&lab, options);
    lab.run_at_site(async || {
        site.start();
        let is_withheld = async |prefix| {
            let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
            let result = router.preflight(parse_prefix(prefix), default_deadline()).await;
            result.iter().flatten().any(|check| check.message.contains("advertise-map A"))
        };
        wait_for_async("FRR's first scan", WAIT_TIMEOUT, async || is_withheld(SERVICE_V4).await)
            .await;
        assert!(!is_withheld("192.0.2.11/32").await);
    });
}

#[test]
fn preflight_finds_a_stub_area_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    let site = SiteDaemon::frr_ospf(&lab, "router ospf\n area 0.0.0.1 stub\nexit\n");
    let config = std::fs::read_to_string(lab.file_path("ospfd.conf")).unwrap();
    lab.write_file("ospfd.conf", &config.replace("ospf area 0", "ospf area 1"));
    lab.run_at_site(async || {
        site.start();
        wait_for_async("the preflight names the stub area", WAIT_TIMEOUT, async || {
            let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
            let result = router.preflight(parse_prefix(SERVICE_V4), default_deadline()).await;
            result.iter().flatten().any(|assessment| assessment.message.contains("stub areas"))
        })
        .await;
    });
}

#[test]
fn preflight_finds_what_hides_the_prefix_from_ospf_in_frr() {
    for (line, expected) in [
        ("summary-address 192.0.2.0/24", Some(PreflightCheck::Metric)),
        ("summary-address 192.0.2.0/24 no-advertise", Some(PreflightCheck::Configuration)),
        ("summary-address 192.0.3.0/24 no-advertise", None),
        ("distribute-list NO out connected", Some(PreflightCheck::ExportPolicy)),
        ("distribute-list YES out connected", None),
        ("distribute-list MISSING out connected", None),
    ] {
        let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
        let lists = "access-list NO permit 192.0.3.0/24\naccess-list YES permit 192.0.2.0/24\n";
        let options = format!("{lists}router ospf\n {line}\nexit\n");
        let site = SiteDaemon::frr_ospf(&lab, &options);
        lab.run_at_site(async || {
            site.start();
            assert_eq!(failed_preflight_checks(&site).await, expected.as_slice(), "{line}");
        });
    }
}

/// Replaces `point_to_point` in the site's file `config_name` with the other network type.
fn assert_network_type_mismatch_is_found(
    lab: &Lab,
    site: &SiteDaemon<'_>,
    (config_name, point_to_point): (&str, &str),
    prefix: &str,
) {
    let config = std::fs::read_to_string(lab.file_path(config_name)).unwrap();
    assert!(config.contains(point_to_point));
    lab.write_file(config_name, &config.replace(point_to_point, "broadcast"));
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, parse_prefix(prefix)).await;
        // Matching routers fail the check too until they have renewed their LSAs.
        tokio::time::sleep(Duration::from_secs(11)).await;
        let checks = router.preflight(parse_prefix(prefix), default_deadline()).await.unwrap();
        assert!(checks.iter().any(|c| c.check == PreflightCheck::Topology), "{checks:#?}");
    });
}

#[test]
fn preflight_finds_another_ospf_network_type_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    let site = SiteDaemon::frr_ospf(&lab, "");
    assert_network_type_mismatch_is_found(
        &lab,
        &site,
        ("ospfd.conf", "point-to-point"),
        SERVICE_V4,
    );
}

#[test]
fn preflight_finds_another_ospf_network_type_in_bird() {
    let Some(lab) = Lab::new(&[]) else { return };
    let site = SiteDaemon::bird(&lab, RoutingProtocol::Ospf, "");
    assert_network_type_mismatch_is_found(&lab, &site, ("site.conf", "ptp"), SERVICE_V4);
}

#[test]
fn preflight_finds_another_ospf_v3_network_type_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospf6d"]) else { return };
    let site = SiteDaemon::frr_ospf_v3(&lab);
    assert_network_type_mismatch_is_found(
        &lab,
        &site,
        ("ospf6d.conf", "point-to-point"),
        SERVICE_V6,
    );
}

#[test]
fn preflight_finds_a_dead_zebra() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    let site = SiteDaemon::frr_bgp(&lab, "router bgp 65001\n bgp suppress-fib-pending\nexit\n");
    lab.run_at_site(async || {
        site.start();
        let is_reported =
            async || failed_preflight_checks(&site).await.contains(&PreflightCheck::Version);
        assert!(!is_reported().await);
        site.kill_zebra();
        wait_for_async("the preflight names zebra", WAIT_TIMEOUT, is_reported).await;
    });
}

#[test]
fn preflight_finds_an_address_in_an_ospf_area_and_graceful_restart_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    let options = "interface lo\n ip ospf area 0\nexit\nrouter ospf\n graceful-restart\nexit\n";
    let site = SiteDaemon::frr_ospf(&lab, options);
    lab.run_at_site(async || {
        site.start();
        assert_eq!(
            failed_preflight_checks(&site).await,
            [PreflightCheck::GracefulRestart, PreflightCheck::Configuration]
        );
    });
}

#[test]
fn preflight_finds_a_service_address_as_router_id_in_frr() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    let site = SiteDaemon::frr_ospf(&lab, "");
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, parse_prefix(SERVICE_V4)).await;
        for (prefix, is_id) in [(SERVICE_V4, false), ("10.9.0.1/32", true)] {
            let checks = router.preflight(parse_prefix(prefix), default_deadline()).await.unwrap();
            assert_eq!(checks.iter().any(|check| check.message.contains("router id")), is_id);
        }
    });
}

#[test]
fn preflight_finds_graceful_restart_in_gobgp() {
    let Some(lab) = Lab::new(&["/usr/bin/gobgpd"]) else { return };
    let options = "  [neighbors.graceful-restart.config]\n    enabled = true\n    \
        restart-time = 120\n";
    let site = SiteDaemon::gobgp(&lab, options);
    lab.run_at_site(async || {
        site.start();
        assert_eq!(failed_preflight_checks(&site).await, [PreflightCheck::GracefulRestart]);
    });
}

fn assert_session_without_ipv4_fails_preflight(lab: &Lab, site: &SiteDaemon<'_>) {
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, parse_prefix(SERVICE_V6)).await;
        let checks = router.preflight(parse_prefix(SERVICE_V4), default_deadline()).await.unwrap();
        let peers = checks.iter().find(|assessment| assessment.check == PreflightCheck::Peers);
        assert_eq!(peers.unwrap().grade, PreflightGrade::Bad, "{checks:#?}");
    });
}

#[test]
fn preflight_finds_a_session_without_the_family_in_gobgp() {
    let Some(lab) = Lab::without_bgp_ipv4(&["/usr/bin/gobgpd"]) else { return };
    assert_session_without_ipv4_fails_preflight(&lab, &SiteDaemon::gobgp(&lab, ""));
}

#[test]
fn preflight_finds_a_session_without_the_family_in_exabgp() {
    let Some(lab) = Lab::without_bgp_ipv4(&["/usr/sbin/exabgp"]) else { return };
    assert_session_without_ipv4_fails_preflight(&lab, &SiteDaemon::exabgp(&lab, ""));
}

fn assert_opening_fails_as_not_started(lab: &Lab, site: &SiteDaemon<'_>, requirement: &str) {
    lab.run_at_site(async || {
        site.start();
        let error = wait_for_async("the daemon answers", WAIT_TIMEOUT, async || {
            let result = RouterClient::open(site.daemon_settings.clone(), default_deadline()).await;
            result.err().filter(|error| error.to_string().contains(requirement))
        })
        .await;
        assert_matches!(error, RouterError::NotStarted { .. });
    });
}

#[test]
fn gobgp_without_its_configuration_has_not_started() {
    let Some(lab) = Lab::new(&["/usr/bin/gobgpd"]) else { return };
    let site = SiteDaemon::unconfigured_gobgp(&lab);
    assert_opening_fails_as_not_started(&lab, &site, "[global.config]");
}

#[test]
fn frr_without_its_configuration_has_not_started() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    let site = SiteDaemon::frr_bgp(&lab, "");
    lab.write_file("bgpd.conf", "hostname site\n");
    assert_opening_fails_as_not_started(&lab, &site, "router bgp");
}

#[test]
fn preflight_finds_graceful_restart_in_exabgp() {
    let Some(lab) = Lab::new(&["/usr/sbin/exabgp"]) else { return };
    let site = SiteDaemon::exabgp(&lab, "capability { graceful-restart 120; }");
    lab.run_at_site(async || {
        site.start();
        assert_eq!(failed_preflight_checks(&site).await, [PreflightCheck::GracefulRestart]);
    });
}

#[test]
fn frr_aggregate_that_suppresses_the_route_is_found() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    let options = "router bgp 65001\n no bgp ebgp-requires-policy\n address-family ipv4 unicast\n \
        aggregate-address 192.0.2.0/24 summary-only\n exit-address-family\nexit\n";
    let site = SiteDaemon::frr_bgp(&lab, options);
    lab.run_at_site(async || {
        site.start();
        let (prefix, aggregate) = (parse_prefix(SERVICE_V4), parse_prefix("192.0.2.0/24"));
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, prefix).await;
        assert_eq!(router.find_exported_aggregate(prefix, default_deadline()).await, Ok(None));
        router.announce(&Route::new(prefix, 7), default_deadline()).await.unwrap();
        wait_for_async("the aggregate", WAIT_TIMEOUT, async || {
            router.find_exported_aggregate(prefix, default_deadline()).await == Ok(Some(aggregate))
        })
        .await;
        assert_eq!(lab.metric_at_neighbour(prefix), None);
    });
}

/// Deletes the service address by hand. This simulates the end of its lifetime in the kernel after
/// the agent has died.
fn assert_address_removal_withdraws_route(lab: &Lab, site: &SiteDaemon<'_>) {
    lab.run_at_site(async || {
        site.start();
        let route = Route::new(parse_prefix(SERVICE_V4), 7);
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, route.prefix).await;
        router.announce(&route, default_deadline()).await.unwrap();
        wait_for("the neighbour has the route", WAIT_TIMEOUT, || {
            lab.metric_at_neighbour(route.prefix) == Some(7)
        });
        lab.site_namespace.run_ip(&["address", "delete", SERVICE_V4, "dev", "lo"]).unwrap();
        wait_for("the route is gone", WAIT_TIMEOUT, || {
            lab.metric_at_neighbour(route.prefix).is_none()
        });
    });
}

#[test]
fn frr_withdraws_bgp_route_when_address_is_removed() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/bgpd"]) else { return };
    assert_address_removal_withdraws_route(&lab, &SiteDaemon::frr_bgp(&lab, ""));
}

#[test]
fn frr_withdraws_ospf_route_when_address_is_removed() {
    let Some(lab) = Lab::new(&["/usr/lib/frr/zebra", "/usr/lib/frr/ospfd"]) else { return };
    assert_address_removal_withdraws_route(&lab, &SiteDaemon::frr_ospf(&lab, ""));
}

#[test]
fn hung_or_stopped_daemon_fails_call_by_deadline() {
    let Some(lab) = Lab::new(&[]) else { return };
    let site = SiteDaemon::bird(&lab, RoutingProtocol::Bgp, "");
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        let route = Route::new(parse_prefix(SERVICE_V4), 7);
        site.send_signal(Signal::SIGSTOP);
        let started_at = Instant::now();
        let error =
            router.announce(&route, started_at + Duration::from_millis(200)).await.unwrap_err();
        assert_matches!(error, RouterError::ResponseTimeout { .. });
        assert!(started_at.elapsed() < Duration::from_secs(2), "{:?}", started_at.elapsed());
        site.send_signal(Signal::SIGCONT);
        // The late response to the timed-out call must not be matched to this one.
        router
            .announce(&Route::new(parse_prefix(SERVICE_V4), 6), default_deadline())
            .await
            .unwrap();
        site.stop();
        let started_at = Instant::now();
        let error =
            router.announce(&route, started_at + Duration::from_millis(200)).await.unwrap_err();
        assert_matches!(error, RouterError::Unreachable { .. });
        assert!(started_at.elapsed() < Duration::from_secs(2), "{:?}", started_at.elapsed());
        let error =
            RouterClient::open(site.daemon_settings.clone(), default_deadline()).await.unwrap_err();
        assert_matches!(error, RouterError::Unreachable { .. });
    });
}

#[test]
fn unconfigured_bird_reports_missing_config_and_leaves_no_kernel_route() {
    let Some(lab) = Lab::new(&[]) else { return };
    let site = SiteDaemon::unconfigured_bird(&lab);
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        let error = router
            .announce(&Route::new(parse_prefix(SERVICE_V4), 7), default_deadline())
            .await
            .unwrap_err();
        assert_matches!(error, RouterError::MissingConfig { .. });
        assert!(
            lab.site_namespace.run_ip(&["route", "delete", SERVICE_V4, "table", "7411"]).is_err()
        );
        let assessments =
            router.preflight(parse_prefix(SERVICE_V4), default_deadline()).await.unwrap();
        let bad = assessments.iter().filter(|assessment| assessment.grade == PreflightGrade::Bad);
        let bad: Vec<PreflightCheck> = bad.map(|assessment| assessment.check).collect();
        assert_eq!(bad, [PreflightCheck::Configuration, PreflightCheck::Peers]);
        // The fixture's `protocol kernel` exports all routes into the forwarding table, so the
        // preflight must advise rejecting the ticket's route there.
        let weak =
            assessments.iter().find(|assessment| assessment.grade == PreflightGrade::Weak).unwrap();
        assert!(weak.remedy.contains("reject"), "{weak}");
    });
}

#[test]
fn exabgp_responses_to_other_clients_are_discarded() {
    let Some(lab) = Lab::new(&["/usr/sbin/exabgp"]) else { return };
    let site = SiteDaemon::exabgp(&lab, "");
    lab.run_at_site(async || {
        site.start();
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, parse_prefix(SERVICE_V4)).await;
        for round in 0..5 {
            // Leave four unread error responses in the pipe, ahead of a valid command.
            let mut pipe =
                std::fs::File::options().write(true).open(lab.file_path("run/lab.in")).unwrap();
            pipe.write_all(b"nonsense\nnonsense\nnonsense\nnonsense\n").unwrap();
            let route = Route::new(parse_prefix(SERVICE_V4), 100 - round);
            if router.announce(&route, default_deadline()).await.is_err() {
                // The call mistook one of those error responses for its own. A second call must
                // resynchronize and succeed.
                router.announce(&route, default_deadline()).await.unwrap();
            }
            wait_for("the route is there", WAIT_TIMEOUT, || {
                lab.metric_at_neighbour(route.prefix) == Some(route.metric)
            });
        }
    });
}

#[test]
fn full_exabgp_pipe_causes_write_timeout() {
    let Some(lab) = Lab::new(&["/usr/sbin/exabgp"]) else { return };
    let site = SiteDaemon::exabgp(&lab, "");
    // A reader that never reads simulates a hung ExaBGP.
    let pipe = std::fs::File::options().read(true).write(true).open(lab.file_path("run/lab.in"));
    let mut pipe = pipe.unwrap();
    pipe.write_all(&vec![b'\n'; 65_536]).unwrap();
    lab.run_at_site(async || {
        let deadline = Instant::now() + Duration::from_millis(100);
        let error = RouterClient::open(site.daemon_settings.clone(), deadline).await.unwrap_err();
        assert_matches!(error, RouterError::WriteTimeout { .. });
    });
}

#[test]
fn exabgp_withdraws_while_a_frozen_client_holds_its_pipes() {
    let Some(lab) = Lab::new(&["/usr/sbin/exabgp"]) else { return };
    let site = SiteDaemon::exabgp(&lab, "");
    lab.run_at_site(async || {
        site.start();
        let route = Route::new(parse_prefix(SERVICE_V4), 7);
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, route.prefix).await;
        router.announce(&route, default_deadline()).await.unwrap();
        wait_for("the route", WAIT_TIMEOUT, || lab.metric_at_neighbour(route.prefix) == Some(7));
        let pipe =
            std::fs::File::options().read(true).write(true).open(lab.file_path("run/lab.out"));
        let pipe = pipe.unwrap();
        pipe.lock().unwrap();
        site.daemon_settings.send_unconfirmed_withdrawal(route.prefix).unwrap();
        wait_for("the withdrawal", WAIT_TIMEOUT, || {
            lab.metric_at_neighbour(route.prefix).is_none()
        });
        drop(pipe);
        assert!(!router.originates(route.prefix, default_deadline()).await.unwrap());
    });
}
