//! Tests `tierce route`. `route test` runs against a BGP router and against a scripted agent, and
//! `route setup` must print the configuration for a routing daemon.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tempfile::{TempDir, tempdir};
use tierce_api::check::Check;
use tierce_api::control::{Reply, RoutePeer, RouteView, StatusView, TicketView};
use tierce_bgp::Asn;
use tierce_remedy::Tierce;
use tierce_servers::bgp::{Collector, CollectorConfig};

use super::support::{ScriptedDaemon, reply_with, run_tierce, run_tierce_at};

/// Starts a BGP router in AS 65000 on loopback, and returns its address. The router runs until the
/// test process ends.
fn spawn_bgp_router() -> SocketAddr {
    let (address_tx, address_rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let config = CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
            let collector = Collector::bind(config).await.unwrap().spawn();
            address_tx.send(collector.local_addr()).unwrap();
            std::future::pending::<()>().await;
        });
    });
    address_rx.recv_timeout(Duration::from_secs(20)).unwrap()
}

fn write_config_with_route(dir: &TempDir, route: &str) -> String {
    let text = super::loopback::lone_site_config(dir.path(), route);
    let path = dir.path().join("agent.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn write_bgp_config(dir: &TempDir, router: SocketAddr, peer_asn: u32) -> String {
    let route = format!(
        "[ticket.bgp]\nlocal-as = 65001\nrouter-id = \"10.0.0.1\"\nprefix = \"192.0.2.10/32\"\n\
         next-hop = \"127.0.0.1\"\n[[ticket.bgp.peer]]\naddress = \"{router}\"\nas = {peer_asn}\n"
    );
    write_config_with_route(dir, &route)
}

#[test]
fn route_test_without_agent_connects_with_configured_settings() {
    let (dir, router) = (tempdir().unwrap(), spawn_bgp_router());
    let config = write_bgp_config(&dir, router, 65_000);
    let success = run_tierce(&["route", "test", "web", "--config", &config]).assert_success();
    assert!(
        success.stdout.contains(&router.to_string()) && success.stdout.contains("up"),
        "{success:#?}"
    );

    let config = write_bgp_config(&dir, router, 65_009);
    let line = ["route", "test", "--config", &config, "--timeout", "5s", "-o", "json"];
    let wrong = run_tierce(&line);
    assert_eq!(wrong.exit_code, 1, "{wrong:#?}");
    assert_eq!(wrong.parse_json()["routes"][0]["works"], false);
    assert!(wrong.stdout.contains("AS65000"), "the router's real number: {wrong:#?}");

    run_tierce(&["route", "test", "mail", "--config", &config]).assert_failure(105);
}

#[test]
fn route_setup_prints_routing_daemon_config() {
    let dir = tempdir().unwrap();
    let route = "[ticket.router]\ndaemon = \"frr\"\nprefix = \"192.0.2.10/32\"\n";
    let lines = run_tierce(&["route", "setup", "--config", &write_config_with_route(&dir, route)])
        .assert_success();
    assert!(
        lines.stdout.contains("# ticket web") && lines.stdout.contains("route-map"),
        "{lines:#?}"
    );
    let wrong = route.replace("frr", "quagga");
    let config = write_config_with_route(&dir, &wrong);
    run_tierce(&["route", "setup", "--config", &config]).assert_failure(78);
    let check = run_tierce(&["config", "check", &config]);
    assert!(format!("{check:?}").contains("bird, frr, gobgp, exabgp"), "{check:#?}");
}

fn status_reply_with_bgp_peer(is_peer_up: bool) -> Reply {
    let peer = RoutePeer {
        name: "192.0.2.254:179".to_owned(),
        up: is_peer_up,
        metric: is_peer_up.then_some(4_294_967_286),
        lacks_address_family: false,
        state: if is_peer_up { "holder" } else { "down: refused" }.to_owned(),
    };
    let check = Check::weak("speaker", "it restarts gracefully", Tierce::RouteTest);
    let route = RouteView {
        prefix: "192.0.2.10/32".to_owned(),
        announcer: "BGP, AS65001".to_owned(),
        peers: vec![peer],
        checks: vec![check],
    };
    let ticket =
        TicketView { name: "web".to_owned(), routes: vec![route], ..TicketView::default() };
    Reply::Status(Box::new(StatusView { tickets: vec![ticket], ..StatusView::default() }))
}

#[test]
fn route_commands_report_bgp_sessions_of_running_agent() {
    let dir = tempdir().unwrap();
    let script = vec![
        vec![reply_with(status_reply_with_bgp_peer(true))],
        vec![reply_with(status_reply_with_bgp_peer(true))],
        vec![reply_with(status_reply_with_bgp_peer(false))],
    ];
    let daemon = ScriptedDaemon::new(Path::new(dir.path()), script);
    let output = run_tierce_at(&daemon.socket, &["route", "show"]).assert_success();
    for expected in ["4294967286", "holder", "weak: web", "restarts gracefully; next: tierce route"]
    {
        assert!(output.stdout.contains(expected), "{expected}: {output:#?}");
    }
    run_tierce_at(&daemon.socket, &["route", "test", "web"]).assert_success();
    let down = run_tierce_at(&daemon.socket, &["route", "test", "web"]);
    assert_eq!(down.exit_code, 1, "{down:#?}");
}
