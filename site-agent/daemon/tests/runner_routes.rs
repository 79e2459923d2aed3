//! Tests that a route ends with the lease and is repaired, with real BIRD and the embedded
//! collector in a private network namespace.

use std::process::{Child, Command};
use std::time::Duration;

use tierce_agent::runner::RunnerEvent;
use tierce_api::check::Check;
use tierce_api::finding::Cause;
use tierce_bgp::{Asn, IpNet};
use tierce_servers::bgp::{Collector, CollectorConfig};
use tierce_tests::skip::{has_root, has_root_and_programs};
use tierce_tests::wait::wait_for_async;

use crate::runner::rig::{RunnerFixture, TestRunner, WAIT_TIMEOUT, build_runtime};
use crate::runner_endpoints::{enter_new_network_namespace, spawn_bird};

const PREFIX: &str = "192.0.2.10/32";
const BIRD_TICKET_TOML: &str = "[[ticket]]\nname = 'web'\n[ticket.router]\ndaemon = 'bird'\n\
    prefix = '192.0.2.10/32'\nsocket = 'DIR/bird.ctl'\n";

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn prefix() -> IpNet {
    PREFIX.parse().unwrap()
}

fn collector_config() -> CollectorConfig {
    CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9))
}

fn run_ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn has_kernel_route() -> bool {
    run_ip("route show table 7411").contains("192.0.2.10")
}

async fn wait_for_repair(site: &mut TestRunner, text: &str) {
    site.wait_for_event(text, |event| {
        let RunnerEvent::ReconcilerReported(repairs) = event else { return false };
        repairs.iter().any(|r| r.description.contains(text) && r.ticket.as_deref() == Some("web"))
    })
    .await;
}

#[test]
fn daemon_route_survives_a_restart_and_ends_with_the_lease_of_a_dead_agent() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let fixture = RunnerFixture::new("record", BIRD_TICKET_TOML);
    let _bird = start_bird(&fixture, "127.0.0.1:9".parse().unwrap());
    for is_restart in [false, true] {
        // Dropping the runtime kills the agent.
        build_runtime().block_on(async {
            let mut site = fixture.start_runner();
            site.spawn_lease_renewal();
            for _ in 0..if is_restart { 200 } else { 0 } {
                assert!(has_kernel_route(), "the restart has withdrawn the route");
                tokio::time::sleep(Duration::from_millis(10)).await;
                site.start_web_ticket(7);
            }
            site.start_web_ticket(7);
            site.wait_until_web_started(7).await;
            wait_for_async("the route", WAIT_TIMEOUT, async || has_kernel_route()).await;
        });
    }
    tierce_tests::wait::wait_for("the guard's withdrawal", WAIT_TIMEOUT, || !has_kernel_route());
    assert_eq!(fixture.read_file("record"), "");
}

fn start_bird(fixture: &RunnerFixture, edge: std::net::SocketAddr) -> KillOnDrop {
    let route = fixture.load_config().tickets[0].routes().remove(0);
    let required_config = tierce_agent::routes::required_daemon_config(&route).unwrap().unwrap();
    KillOnDrop(spawn_bird(fixture, &required_config, edge))
}

#[test]
fn stray_and_deleted_routes_are_repaired_and_reported() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let fixture = RunnerFixture::new("off", BIRD_TICKET_TOML);
    build_runtime().block_on(async {
        let collector = Collector::bind(collector_config()).await.unwrap().spawn();
        let is_announced = || collector.best_route(&prefix()).is_some();
        let add_route = || run_ip(&format!("route add blackhole {PREFIX} table 7411 window 9"));
        let _bird = start_bird(&fixture, collector.local_addr());
        add_route();
        wait_for_async("an earlier agent's route", WAIT_TIMEOUT, async || is_announced()).await;
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        wait_for_async("its withdrawal", WAIT_TIMEOUT, async || !is_announced()).await;

        add_route();
        wait_for_repair(&mut site, "had returned").await;
        assert!(!is_announced());

        site.start_web_ticket(7);
        site.wait_for_web_status("the export", |status| {
            status.routes[0].peers.iter().any(|peer| peer.metric == Some(u32::MAX - 7))
        })
        .await;
        run_ip("route flush table 7411");
        wait_for_repair(&mut site, "was removed or changed").await;
        assert!(is_announced());
        assert_eq!(site.handle.view().await.repair_counts["route"], 2);
    });
}

#[test]
fn route_inside_an_exported_aggregate_is_a_finding_but_no_outage() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let fixture = RunnerFixture::new("off", BIRD_TICKET_TOML);
    build_runtime().block_on(async {
        let collector = Collector::bind(collector_config()).await.unwrap().spawn();
        let _bird = start_bird(&fixture, collector.local_addr());
        let site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        wait_for_async("the route", WAIT_TIMEOUT, async || {
            collector.best_route(&prefix()).is_some()
        })
        .await;
        let exports_only_static = fixture.read_file("bird.conf").replace(
            "if proto = \"tierce4_kernel\" then { bgp_med",
            "if source = RTS_STATIC then accept; if false then { bgp_med",
        );
        for (static_route, is_outage) in [("192.0.2.0/24", false), ("198.51.100.0/24", true)] {
            let protocol = format!("protocol static {{ ipv4; route {static_route} blackhole; }}");
            std::fs::write(fixture.path("bird.conf"), format!("{exports_only_static}{protocol}"))
                .unwrap();
            let mut birdc = Command::new("/usr/sbin/birdc");
            birdc.arg("-s").arg(fixture.path("bird.ctl")).arg("configure").output().unwrap();
            site.wait_for_web_status(static_route, |status| {
                let failures = || status.routes[0].checks.iter().filter_map(Check::failure);
                failures().any(|finding| finding.cause == Cause::Unreachable) == is_outage
                    && failures().any(|finding| finding.text.contains("192.0.2.0/24")) != is_outage
            })
            .await;
        }
    });
}

#[test]
fn ospf_announcer_starts_once_its_interface_exists() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace();
    let ticket = format!(
        "[[ticket]]\nname = 'web'\n[ticket.ospf]\ninterface = 'late0'\nrouter-id = '10.0.0.1'\n\
         prefix = '{PREFIX}'\n"
    );
    let fixture = RunnerFixture::new("off", &ticket);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        let lacks_interface = |status: &tierce_agent::runner::LocalTicketStatus| {
            let mut checks = status.routes.iter().flat_map(|route| &route.checks);
            checks.any(|check| check.text().contains("no such interface"))
        };
        site.wait_for_web_status("the fault", lacks_interface).await;
        run_ip("link add late0 up type veth peer name late1");
        run_ip("address add 10.0.0.1/24 dev late0");
        wait_for_repair(&mut site, "has started").await;
        let status = site.handle.ticket_status("web").await.unwrap();
        assert!(!lacks_interface(&status) && status.failure_reason.is_none(), "{status:?}");
    });
}

#[test]
fn corrected_bgp_key_file_brings_the_session_up() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let key_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key_file, "wrong").unwrap();
    let ticket = format!(
        "[[ticket]]\nname = 'web'\n[ticket.bgp]\nlocal-as = 65001\nrouter-id = '10.0.0.1'\n\
         prefix = '{PREFIX}'\nnext-hop = '192.0.2.1'\n[[ticket.bgp.peer]]\n\
         address = '127.0.0.2:179'\nas = 65000\nkey-file = '{}'\n",
        key_file.path().display()
    );
    let fixture = RunnerFixture::new("off", &ticket);
    let router = "router id 10.0.0.2; protocol device {}\nprotocol bgp { local 127.0.0.2 as 65000; \
        neighbor 127.0.0.1 as 65001; multihop; passive; password \"right\"; \
        ipv4 { import all; export none; }; }\n";
    std::fs::write(fixture.path("bird.conf"), router).unwrap();
    let mut bird = Command::new("/usr/sbin/bird");
    bird.current_dir(fixture.dir.path()).args(["-f", "-c", "bird.conf", "-s", "bird.ctl"]);
    let _bird = KillOnDrop(bird.spawn().unwrap());
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.wait_for_web_status("the speaker", |status| !status.routes.is_empty()).await;
        std::fs::write(&key_file, "right").unwrap();
        wait_for_repair(&mut site, "changed key file").await;
        site.wait_for_web_status("the session", |status| status.routes[0].peers[0].up).await;
    });
}

#[test]
fn first_bgp_key_applies_once_the_router_has_ended_the_session() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let key_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key_file, "secret").unwrap();
    let ticket = format!(
        "[[ticket]]\nname = 'web'\n[ticket.bgp]\nlocal-as = 65001\nrouter-id = '10.0.0.1'\n\
         prefix = '{PREFIX}'\nnext-hop = '192.0.2.1'\n[[ticket.bgp.peer]]\n\
         address = '127.0.0.2:179'\nas = 65000\n"
    );
    let fixture = RunnerFixture::new("off", &ticket);
    let start_router = |options: &str| {
        let config = format!(
            "router id 10.0.0.2; protocol device {{}}\nprotocol bgp {{ local 127.0.0.2 as 65000; \
             neighbor 127.0.0.1 as 65001; multihop; passive; {options} \
             ipv4 {{ import all; export none; }}; }}\n"
        );
        std::fs::write(fixture.path("bird.conf"), config).unwrap();
        let mut bird = Command::new("/usr/sbin/bird");
        bird.current_dir(fixture.dir.path()).args(["-f", "-c", "bird.conf", "-s", "bird.ctl"]);
        KillOnDrop(bird.spawn().unwrap())
    };
    let router = start_router("");
    build_runtime().block_on(async {
        let site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_for_web_status("the route", |s| s.routes[0].peers[0].metric.is_some()).await;
        fixture.write_config(&format!("{ticket}key-file = '{}'\n", key_file.path().display()));
        let config = fixture.load_config();
        site.handle.reconfigure(config.tickets.clone(), config.timing());
        site.wait_for_web_status("the waiting change", |s| s.has_pending_settings).await;
        drop(router);
        let _router = start_router("password \"secret\";");
        site.wait_for_web_status("the route with the key", |status| {
            !status.has_pending_settings && status.routes[0].peers[0].metric.is_some()
        })
        .await;
    });
}
