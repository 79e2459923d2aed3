//! The web page and a drill's report show nodes, copies, routes, names and headroom in Chromium.
//!
//! The agent and the node are fakes, so that one page has healthy and broken parts of each kind.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use tierce_api::control::{
    CopyState, CopyView, Health, RoutePeer, RouteView, StatusView, TicketState,
};
use tierce_api::headroom::{DelayCause, HeadroomView};
use tierce_cluster::request::Request;
use tierce_config::NODE_SOCKET_NAME;
use tierce_output::client::CONFIG_ENV_VAR;
use tierce_tests::skip::has_programs;
use tierce_tests::wait::{ok_if, wait_for};

use super::browser::{Browser, spawn_fake_agent};
use super::dashboards::{WebServer, sample_history, sample_status, timestamp_ago};
use super::dns::DnsFixture;
use super::loopback::{WAIT_TIMEOUT, path_str};
use super::support::CommandOutput;

const EXPECTED_TEXTS: &[&str] = &[
    "lease headroom 580 ms of 600 ms",
    "lease headroom 120 ms of 600 ms ▲ low the least in the last hour, cause disk",
    "Nodes of paris paris-3 ■ no packet arrives paris-1 ● in the ring",
    "web at paris ■ diverged",
    "web at rome ● primary",
    "web 2001:db8:1234:5678:9abc:def0:1234:5678/128 ■ no session",
    "BGP to 192.0.2.1, metric 100",
    "www.demo.test. at rome ● in sync 192.0.2.10",
];

fn degraded_status() -> StatusView {
    let mut status = StatusView { health: Health::Degraded, quorate: true, ..sample_status(3) };
    status.reason = "the copy of web at paris has diverged".into();
    for (member, least_ms) in status.members.iter_mut().zip([580, 120]) {
        member.headroom = Some(HeadroomView {
            least_ms,
            full_ms: 600,
            at: timestamp_ago(60),
            cause: DelayCause::Disk,
            ordinary_delay_ms: 600 - least_ms,
            tight: least_ms < 300,
        });
    }
    let copy = |site: &str, state| CopyView { site: site.into(), state, ..CopyView::default() };
    status.tickets[0].copies =
        vec![copy("rome", CopyState::Primary), copy("paris", CopyState::Diverged)];
    let peer = |name: &str, up: bool, state: &str| RoutePeer {
        name: name.into(),
        up,
        metric: up.then_some(100),
        lacks_address_family: false,
        state: state.into(),
    };
    status.tickets[0].routes = vec![RouteView {
        prefix: "2001:db8:1234:5678:9abc:def0:1234:5678/128".into(),
        announcer: "BGP".into(),
        peers: vec![peer("192.0.2.1", true, "announced"), peer("192.0.2.2", false, "no session")],
        checks: Vec::new(),
    }];
    status.tickets[1].state = TicketState::Unknown;
    status.tickets[2].state = TicketState::Suspect;
    status.tickets[2].name = "longname".repeat(8);
    status
}

/// Answers only the request for the membership.
fn spawn_fake_node(socket: &Path) {
    let nodes = [(1, None), (2, None), (3, Some("no packet arrives"))].map(|(id, absent)| {
        json!({ "name": format!("paris-{id}"), "id": id, "votes": 1, "absent": absent,
            "paths": [] })
    });
    let reply = json!({ "Ok": {
        "node": "paris-1", "quorate": true, "awaitsProof": false, "why": "2 of 3 votes",
        "votes": 2, "needed": 2, "expected": 3, "nodes": nodes, "key": "", "findings": [],
    }});
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut line = String::new();
            let _ = BufReader::new(&stream).read_line(&mut line);
            if let Ok(Request::GetMembership(_)) = serde_json::from_str(&line) {
                let _ = writeln!(stream, "{reply}");
            }
        }
    });
}

#[test]
fn page_and_report_show_the_cluster_on_all_displays() {
    if !has_programs(&["chromedriver"]) {
        return;
    }
    let dns = DnsFixture::new();
    dns.point_dns_name_at_rome(900);
    let config = dns.config_path();
    let dir = Path::new(&config).parent().unwrap();
    let socket = dir.join("control.sock");
    spawn_fake_agent(&socket, degraded_status(), sample_history(3));
    spawn_fake_node(&dir.join(NODE_SOCKET_NAME));

    let args = ["--socket", path_str(&socket), "-o", "json", "drill", "run", "plan", "--report"];
    let mut drill = Command::new(env!("CARGO_BIN_EXE_tierce"));
    drill.env(CONFIG_ENV_VAR, &config).args(args).arg(dir);
    // On a busy machine, the node or the name server can miss the report's short timeouts.
    wait_for("a complete report", WAIT_TIMEOUT, || {
        let report = CommandOutput::from_output(&drill.output().unwrap(), &args).parse_json();
        ok_if(report["cluster"].clone(), |cluster| {
            cluster["nodes"].is_object() && cluster["names"][0]["site"] == "rome"
        })
    });

    let server = WebServer::start(&socket, &["--listen", "127.0.0.1:0", "--config", &config]);
    let browser = Browser::start();
    browser.open(&format!("{}?ticket=web", server.url));
    browser.assert_legible_on_all_displays("page", EXPECTED_TEXTS);
    browser.open(&format!("file://{}/report.html", dir.display()));
    browser.assert_legible_on_all_displays("plan", EXPECTED_TEXTS);

    // The check itself must notice a damaged page.
    browser.evaluate_javascript(
        "document.querySelector('h1').style = 'color: var(--line); margin-left: 200vw'",
    );
    let problems = browser.legibility_problems().join("\n");
    for expected in ["scrolls sideways", "cut off: tierce", "contrast 1."] {
        assert!(problems.contains(expected), "{expected}: {problems}");
    }
}
