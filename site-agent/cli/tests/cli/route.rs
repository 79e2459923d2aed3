//! `tierce route` with a router that takes sessions, with a running agent,
//! and for a daemon's set-up.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tempfile::{TempDir, tempdir};
use tierce_api::check::Check;
use tierce_api::control::{Reply, RoutePeer, RouteView, StatusView, TicketView};
use tierce_bgp::Asn;
use tierce_remedy::Tierce;
use tierce_servers::bgp::{Collector, CollectorConfig};

use super::support::{Daemon, say, tierce, tierce_at};

/// A router of AS 65000; it ends with the test's process.
fn router() -> SocketAddr {
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let config = CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
            let collector = Collector::bind(config).await.unwrap().spawn();
            tell.send(collector.local_addr()).unwrap();
            std::future::pending::<()>().await;
        });
    });
    told.recv_timeout(Duration::from_secs(20)).unwrap()
}

fn file(dir: &TempDir, route: &str) -> String {
    let text = super::world::lone_site_config(dir.path(), route);
    let path = dir.path().join("agent.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn bgp(dir: &TempDir, router: SocketAddr, number: u32) -> String {
    let route = format!(
        "[ticket.bgp]\nlocal-as = 65001\nrouter-id = \"10.0.0.1\"\nprefix = \"192.0.2.10/32\"\n\
         next-hop = \"127.0.0.1\"\n[[ticket.bgp.peer]]\naddress = \"{router}\"\nas = {number}\n"
    );
    file(dir, &route)
}

#[test]
fn a_route_is_tested_with_its_real_settings_where_no_agent_runs() {
    let (dir, router) = (tempdir().unwrap(), router());
    let config = bgp(&dir, router, 65_000);
    let well = tierce(&["route", "test", "web", "--config", &config]).ok();
    assert!(well.out.contains(&router.to_string()) && well.out.contains("up"), "{well:#?}");

    let config = bgp(&dir, router, 65_009);
    let line = ["route", "test", "--config", &config, "--timeout", "5s", "-o", "json"];
    let wrong = tierce(&line);
    assert_eq!(wrong.code, 1, "{wrong:#?}");
    assert_eq!(wrong.json()["routes"][0]["works"], false);
    assert!(wrong.out.contains("AS65000"), "the router's real number: {wrong:#?}");

    tierce(&["route", "test", "mail", "--config", &config]).failed(105);
}

#[test]
fn the_lines_that_a_sites_own_daemon_needs_are_printed() {
    let dir = tempdir().unwrap();
    let route = "[ticket.router]\ndaemon = \"frr\"\nprefix = \"192.0.2.10/32\"\n";
    let lines = tierce(&["route", "setup", "--config", &file(&dir, route)]).ok();
    assert!(lines.out.contains("# ticket web") && lines.out.contains("route-map"), "{lines:#?}");
    let wrong = route.replace("frr", "quagga");
    let config = file(&dir, &wrong);
    tierce(&["route", "setup", "--config", &config]).failed(78);
    let said = tierce(&["config", "check", &config]);
    assert!(format!("{said:?}").contains("bird, frr, gobgp, exabgp"), "{said:#?}");
}

fn status(up: bool) -> Reply {
    let peer = RoutePeer {
        name: "192.0.2.254:179".to_owned(),
        up,
        metric: up.then_some(4_294_967_286),
        state: if up { "holder" } else { "down: refused" }.to_owned(),
    };
    let check = Check::weak("speaker", "it restarts gracefully", Tierce::RouteTest);
    let route = RouteView {
        prefix: "192.0.2.10/32".to_owned(),
        by: "BGP, AS65001".to_owned(),
        peers: vec![peer],
        checks: vec![check],
    };
    let ticket =
        TicketView { name: "web".to_owned(), routes: vec![route], ..TicketView::default() };
    Reply::Status(Box::new(StatusView { tickets: vec![ticket], ..StatusView::default() }))
}

#[test]
fn a_running_agent_is_asked_for_its_own_sessions() {
    let dir = tempdir().unwrap();
    let script = vec![vec![say(status(true))], vec![say(status(true))], vec![say(status(false))]];
    let daemon = Daemon::new(Path::new(dir.path()), script);
    let shown = tierce_at(&daemon.socket, &["route", "show"]).ok();
    for word in ["4294967286", "holder", "weak: web", "restarts gracefully; next: tierce route"] {
        assert!(shown.out.contains(word), "{word}: {shown:#?}");
    }
    tierce_at(&daemon.socket, &["route", "test", "web"]).ok();
    let down = tierce_at(&daemon.socket, &["route", "test", "web"]);
    assert_eq!(down.code, 1, "{down:#?}");
}
