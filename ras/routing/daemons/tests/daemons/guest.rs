//! Tests VRFs in a guest, because the host's kernel may lack them. The guest runs this test binary.

use std::time::Duration;

use tierce_rig::guest::{GuestBuilder, GuestImage, can_run_guests};
use tierce_routing_daemons::{PreflightGrade, Route, RoutingProtocol};
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::wait_for;

use super::lab::{
    Lab, WAIT_TIMEOUT, connect_once_daemon_listens, default_deadline, wait_for_peer_up,
};
use super::sites::{SERVICE_V4, SERVICE_V6, SiteDaemon, parse_prefix};

const DAEMON_ENV_VAR: &str = "TIERCE_VRF_DAEMON";
const PROGRAMS: [&str; 6] = [
    "/usr/bin/ip",
    "/usr/sbin/bird",
    "/usr/lib/frr/zebra",
    "/usr/lib/frr/bgpd",
    "/usr/lib/frr/ospfd",
    "/usr/lib/frr/ospf6d",
];
const CASE_TIMEOUT: Duration = Duration::from_mins(5);

/// Subprocess entry point, not a test: announces and withdraws a route inside a VRF.
#[test]
fn vrf_subprocess_main() {
    let Ok(daemon) = std::env::var(DAEMON_ENV_VAR) else { return };
    let mut lab = Lab::new(&[]).unwrap();
    lab.move_site_into_vrf("red");
    let site = match daemon.as_str() {
        "bird" => SiteDaemon::bird(&lab, RoutingProtocol::Bgp, ""),
        "bgpd" => SiteDaemon::frr_bgp(&lab, ""),
        "ospfd" => SiteDaemon::frr_ospf(&lab, ""),
        _ => SiteDaemon::frr_ospf_v3(&lab),
    };
    let service = if daemon == "ospf6d" { SERVICE_V6 } else { SERVICE_V4 };
    lab.run_at_site(async || {
        site.start();
        let route = Route::new(parse_prefix(service), 7);
        let mut router = connect_once_daemon_listens(site.daemon_settings.clone()).await;
        wait_for_peer_up(&mut router, route.prefix).await;
        let assessments = router.preflight(route.prefix, default_deadline()).await.unwrap();
        assert!(assessments.iter().all(|a| a.grade != PreflightGrade::Bad), "{assessments:?}");
        router.announce(&route, default_deadline()).await.unwrap();
        wait_for("the route", WAIT_TIMEOUT, || lab.metric_at_neighbour(route.prefix) == Some(7));
        let report = router.query_exports(route.prefix, default_deadline()).await.unwrap();
        assert_eq!(report.count_peers_with_metric(7), 1, "{report:?}");
        assert!(router.originates(route.prefix, default_deadline()).await.unwrap());
        router.withdraw(route.prefix, default_deadline()).await.unwrap();
        wait_for("the withdrawal", WAIT_TIMEOUT, || {
            lab.metric_at_neighbour(route.prefix).is_none()
        });
    });
}

#[test]
#[ignore = "boots an emulated machine"]
fn bird_and_frr_announce_inside_a_vrf() {
    if !can_run_guests() || !has_root_and_programs(&PROGRAMS) {
        return;
    }
    let image = PROGRAMS.into_iter().fold(GuestImage::new(), GuestImage::with_program);
    let image = image
        .with_program(std::env::current_exe().unwrap())
        .with_kernel_module("vrf")
        .with_kernel_module("veth")
        .with_file("/etc/passwd", "root:x:0:0::/:/bin/sh\nfrr:x:99:99::/:/bin/false\n")
        .with_file("/etc/group", "root:x:0:\nfrr:x:99:\nfrrvty:x:98:frr\n");
    let builder = GuestBuilder::new("site", image).memory_mib(512).kernel_arg("ipv6.disable=0");
    for daemon in ["bird", "bgpd", "ospfd", "ospf6d"] {
        let guest = builder.boot().unwrap();
        guest.run("mkdir -p /usr/lib/frr /var/tmp && chmod 1777 /tmp /var/tmp").unwrap();
        for path in PROGRAMS {
            guest.run(&format!("ln -sf /usr/local/bin/$(basename {path}) {path}")).unwrap();
        }
        let test = "/usr/local/bin/tests-* --exact daemons::guest::vrf_subprocess_main";
        let script = format!("sh -c '{DAEMON_ENV_VAR}={daemon} {test}; echo {daemon} ended: $?'");
        guest.spawn_in_background(&script).unwrap();
        let (_, line) =
            guest.wait_for_console_line(&format!("{daemon} ended"), CASE_TIMEOUT).unwrap();
        let console: Vec<_> = guest.console_lines().into_iter().map(|(_, line)| line).collect();
        assert!(line.trim_end().ends_with(": 0"), "{}", console.join("\n"));
    }
}
