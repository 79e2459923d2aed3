//! End-to-end tests of two agent processes and an arbitrator on loopback.
//!
//! The resource is the unmodified `Dummy` agent from Debian's resource-agents. Its state file shows
//! where it runs, and every poll asserts that it does not run at both sites. The arbitrator runs in
//! a thread of the test process.

mod authority;
pub(crate) mod cluster;
pub(crate) mod requests;

use std::io::{BufRead as _, BufReader};
use std::time::{Duration, Instant};

use cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use requests::{
    WAIT_TIMEOUT, expect_reply, fetch_web_ticket, first_ticket_holder, grant_request,
    is_cluster_formed, move_request, revoke_request, start_cluster, str_field, unchanged_config,
    wait_for_status,
};
use serde_json::Value;
use tierce_bgp::Asn;
use tierce_servers::bgp::{Collector, CollectorConfig};
use tierce_tests::wait::Wait;

/// The count is lower in debug builds, because they check the invariants of all tickets after every
/// step.
const SCALE_TEST_TICKET_COUNT: usize = if cfg!(debug_assertions) { 50 } else { 1_000 };

#[test]
fn cluster_forms_grants_moves_fails_over_and_shuts_down() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(unchanged_config);
    cluster.start_agent(paris);
    // The cluster cannot form without rome, so the verdict is unknown and grants are refused.
    let alone = wait_for_status(&cluster, paris, "an answer", |s| s["reply"] == "status");
    assert_eq!((str_field(&alone, "verdict"), &alone["quorate"]), ("unknown", &Value::Bool(false)));
    let early = cluster.control_request(paris, &grant_request(paris, 1_000));
    assert_eq!(early["code"], 106, "{early}");
    cluster.start_agent(rome);
    for site in SITES {
        wait_for_status(
            &cluster,
            site,
            "a cluster with both sessions and the file's ticket",
            is_cluster_formed,
        );
    }

    // A grant replies "done" only after the resource runs.
    let sent_at = Instant::now();
    let done = expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    eprintln!(
        "grant to this site: {} ms ({} ms by the agent)",
        sent_at.elapsed().as_millis(),
        done["took_ms"]
    );
    assert!(cluster.resource_runs_at(paris), "the grant returned before the resource ran");
    let first_term = done["term"].as_u64().expect("a grant has a term");
    let duplicate_grant = cluster.control_request(paris, &grant_request(rome, 1_000));
    assert_eq!(duplicate_grant["code"], 113, "{duplicate_grant}");
    let view = fetch_web_ticket(&cluster, rome);
    assert_eq!((str_field(&view, "state"), str_field(&view, "site")), ("held", paris));

    // A move replies "done" only after the resource runs at the new holder.
    let plan = serde_json::json!({"ask": "plan", "name": "web", "to": rome});
    let plan = expect_reply(&cluster, paris, &plan, "plan");
    assert!(plan["refused"].is_null() && plan["steps"].as_array().unwrap().len() == 4, "{plan}");
    let sent_at = Instant::now();
    let done = expect_reply(&cluster, paris, &move_request(rome), "done");
    eprintln!(
        "planned move: {} ms; predicted outage {} ms",
        sent_at.elapsed().as_millis(),
        plan["outage_ms"]
    );
    assert!(cluster.resource_runs_at(rome) && !cluster.resource_runs_at(paris));
    let second_term = done["term"].as_u64().expect("a move has a term");
    assert!(second_term > first_term, "terms grow (R18)");

    // The holder's agent is killed: the other site takes over by itself.
    let killed_at = Instant::now();
    cluster.kill_agent(rome);
    wait_for_status(&cluster, paris, "takeover after SIGKILL", |s| {
        first_ticket_holder(s) == Some(paris) && cluster.resource_runs_at(paris)
    });
    eprintln!("SIGKILL of the holder -> runs elsewhere: {} ms", killed_at.elapsed().as_millis());

    // The killed site restarts from its store and rejoins as a standby.
    cluster.start_agent(rome);
    wait_for_status(&cluster, rome, "the dead site is back", is_cluster_formed);
    let state = fetch_web_ticket(&cluster, rome);
    assert_eq!(str_field(&state, "site"), paris, "{state}");

    // Restart the new holder's agent. If it is back within its lease, the ticket and its term must
    // not change.
    let before = fetch_web_ticket(&cluster, paris)["term"].clone();
    cluster.kill_agent(paris);
    cluster.start_agent(paris);
    wait_for_status(&cluster, paris, "the holder's agent is back and its resources run", |s| {
        // A restarted member can answer before it has applied the latest grant again.
        s["quorate"] == true
            && s["tickets"][0]["term"].as_u64() >= before.as_u64()
            && first_ticket_holder(s).is_some()
            && cluster.resource_runs_at(first_ticket_holder(s).unwrap())
    });
    let after = fetch_web_ticket(&cluster, paris);
    eprintln!(
        "restart of the holder: {} term {} -> {} term {}",
        paris, before, after["site"], after["term"]
    );
    if after["site"] == paris {
        assert_eq!(after["term"], before, "the same grant was adopted");
    }

    // The grant, the move and the takeover must each be in the history.
    let request = serde_json::json!({"ask": "history", "name": "web", "limit": 100});
    let history = expect_reply(&cluster, paris, &request, "history");
    let grants = history["decisions"].as_array().unwrap().iter();
    let grants = grants.filter(|d| str_field(d, "what").starts_with("granted to")).count();
    assert!(grants >= 3, "{history:#}");

    // A revoke replies "done" only after the stop and the release.
    wait_for_status(&cluster, paris, "a holder", |s| first_ticket_holder(s).is_some());
    expect_reply(&cluster, rome, &revoke_request(), "done");
    let runs = SITES.map(|site| cluster.resource_runs_at(site));
    assert_eq!(runs, [false, false], "released while it still ran\n{}", cluster.log_tails());

    // On SIGTERM the holder releases its ticket before it exits.
    expect_reply(&cluster, rome, &grant_request(rome, 20_000), "done");
    assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());
    assert!(!cluster.resource_runs_at(rome));
    wait_for_status(&cluster, paris, "the ticket given up went to the other site", |s| {
        first_ticket_holder(s) == Some(paris) && cluster.resource_runs_at(paris)
    });
    assert_eq!(cluster.terminate_agent(paris), Some(0), "{}", cluster.log_tails());
    cluster.assert_no_overlap();
    eprintln!("last resorts: {:?}", SITES.map(|site| cluster.recorded_last_resort(site)));
}

#[test]
fn a_frozen_holder_is_stopped_by_its_guard_before_another_site_runs() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = start_cluster(unchanged_config);
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    cluster.signal_agent(rome, nix::sys::signal::Signal::SIGSTOP);
    let frozen_at = Instant::now();
    Wait::new("the takeover", WAIT_TIMEOUT)
        .with_interval(Duration::from_millis(2))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| {
            cluster.assert_no_overlap();
            cluster.resource_runs_at(paris)
        });
    eprintln!("SIGSTOP of the holder -> runs elsewhere: {} ms", frozen_at.elapsed().as_millis());
    std::thread::sleep(Duration::from_secs(3).saturating_sub(frozen_at.elapsed()));
    cluster.signal_agent(rome, nix::sys::signal::Signal::SIGCONT);
    // The resumed agent must recognize the new holder and start nothing.
    wait_for_status(&cluster, rome, "the thawed agent sees the new holder", |s| {
        is_cluster_formed(s) && first_ticket_holder(s) == Some(paris)
    });
    for _ in 0..100 {
        cluster.assert_no_overlap();
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(cluster.resource_runs_at(paris));
    // The last resort is only printed, not asserted to be absent, because on a busy machine the
    // guard may miss its stop deadline.
    eprintln!("last resort: {:?}", cluster.recorded_last_resort(rome));
}

/// The revoke is sent while the holder's agent is dead. The restarted agent finds it in the ledger
/// while the previous agent's resources still run.
#[test]
fn restarted_agent_stops_resources_before_completing_revoke() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    // The `lan` profile's promises last 6 s, which lets the agent restart within its lease.
    let mut cluster = start_cluster(|_, text| text.replace("metro-fast", "lan"));
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    cluster.kill_agent(paris);
    wait_for_status(&cluster, rome, "another leader", |s| {
        s["quorate"] == true && s["leader"].as_str().is_some_and(|l| l != paris)
    });
    let (socket, request) = (cluster.temp_path("rome/control.sock"), revoke_request());
    let revoke_thread =
        std::thread::spawn(move || cluster::send_control_request(&socket, &request));
    cluster.start_agent(paris);
    while !revoke_thread.is_finished() {
        cluster.assert_no_overlap();
        std::thread::sleep(Duration::from_millis(1));
    }
    let still_runs = cluster.resource_runs_at(paris);
    let reply = revoke_thread.join().expect("asked");
    assert_eq!(str_field(&reply, "reply"), "done", "{reply}\n{}", cluster.log_tails());
    let history_request = serde_json::json!({"ask": "history", "name": "web", "limit": 2});
    // The history is written asynchronously, so it may lag behind the reply.
    let final_entry = || {
        let history = expect_reply(&cluster, rome, &history_request, "history");
        let mut rows = history["decisions"].as_array()?.iter();
        let last = rows.find(|row| row["change"].is_null())?["what"].to_string();
        Some(last).filter(|last| !last.contains("begun"))
    };
    let last = (0..500).find_map(|_| {
        final_entry().or_else(|| {
            std::thread::sleep(Duration::from_millis(10));
            None
        })
    });
    let last =
        last.unwrap_or_else(|| panic!("the handover never finished\n{}", cluster.log_tails()));
    assert!(last.contains("released by paris"), "it did not come back in time: {last}");
    assert!(!still_runs, "released while it still ran (R17)\n{}", cluster.log_tails());
}

#[test]
fn failed_start_hands_ticket_to_other_site() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = start_cluster(|site, text| match site {
        "rome" => text.replace("rome.state", "nowhere/rome.state"),
        _ => text,
    });
    let reply = cluster.control_request(paris, &grant_request(rome, 20_000));
    assert_eq!(str_field(&reply, "reply"), "error", "a start that failed was called done: {reply}");
    assert!([1, 113].contains(&reply["code"].as_u64().unwrap_or(0)), "{reply}");
    wait_for_status(&cluster, paris, "it was handed over", |s| {
        first_ticket_holder(s) == Some(paris) && cluster.resource_runs_at(paris)
    });
    let view = fetch_web_ticket(&cluster, paris);
    let reason = view["sites"][rome].as_str().unwrap_or_default();
    assert!(reason.contains("did not start"), "{view:#}");
    let alarms =
        cluster.control_request(rome, &serde_json::json!({"ask": "status", "linear": true}));
    assert!(alarms["alarms"].to_string().contains("did not start here"), "{alarms:#}");
    // Moves to rome are refused while its start failure stands.
    let refused = cluster.control_request(paris, &move_request(rome));
    assert_eq!(refused["code"], 113, "{refused}");
}

#[test]
fn cluster_survives_arbitrator_loss_but_stops_without_majority() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(unchanged_config);
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    cluster.stop_arbitrator();
    wait_for_status(&cluster, paris, "the loss is seen", |s| str_field(s, "verdict") == "degraded");
    expect_reply(&cluster, paris, &move_request(rome), "done");
    cluster.kill_agent(paris);
    wait_for_status(&cluster, rome, "no majority", |s| str_field(s, "verdict") == "unknown");
    let status = wait_for_status(&cluster, rome, "the lease has ended", |s| {
        s["tickets"][0]["state"] == "unknown" && !cluster.resource_runs_at(rome)
    });
    assert_eq!(status["tickets"][0]["site"], Value::Null, "{status}");
    let refused =
        cluster.control_request(rome, &serde_json::json!({"ask": "status", "linear": true}));
    assert_eq!(refused["code"], 106, "{refused}");
    cluster.start_agent(paris);
    wait_for_status(&cluster, rome, "a majority again, and the holder goes on", |s| {
        s["quorate"] == true && first_ticket_holder(s).is_some_and(|h| cluster.resource_runs_at(h))
    });
}

#[test]
fn agent_locks_data_serves_health_and_validates_requests() {
    use std::os::unix::fs::PermissionsExt;
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().unwrap();
    let metrics = format!("profile = \"metro-fast\"\nmetrics = \"{port}\"");
    let cluster = start_cluster(|site, text| match site {
        "paris" => text.replace("profile = \"metro-fast\"", &metrics),
        _ => text,
    });
    // A second agent must refuse to run on the same data directory.
    let (code, output) = cluster.run_agent_command(&["run"], "paris.toml");
    assert!(code == Some(1) && output.contains("another agent uses"), "{code:?} {output}");
    let mode = cluster.temp_path("paris/control.sock").metadata().expect("a socket").permissions();
    assert_eq!(mode.mode() & 0o777, 0o600);

    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    assert!(cluster::http_get(port, "/readyz").starts_with("HTTP/1.1 200"));
    assert!(cluster::http_get(port, "/healthz").starts_with("HTTP/1.1 200"));

    // A reload applies a policy change, but refuses to remove a running ticket or change lease
    // times.
    let reload = serde_json::json!({"ask": "reload"});
    cluster.replace_in_config(paris, "mode = \"auto\"", "mode = \"confirm\"");
    expect_reply(&cluster, paris, &reload, "done");
    wait_for_status(&cluster, rome, "the policy is the cluster's", |s| {
        s["tickets"][0]["policy"]["mode"] == "confirm"
    });
    cluster.replace_in_config(paris, "[[ticket]]\nname = \"web\"", "[[ticket]]\nname = \"shop\"");
    let refused = cluster.control_request(paris, &reload);
    assert!(
        refused["code"] == 78 && str_field(&refused, "error").contains("web runs here"),
        "{refused}"
    );
    cluster.replace_in_config(paris, "[[ticket]]\nname = \"shop\"", "[[ticket]]\nname = \"web\"");
    cluster.replace_in_config(paris, "profile = \"metro-fast\"", "profile = \"lan\"");
    let refused = cluster.control_request(paris, &reload);
    assert!(
        refused["code"] == 78 && str_field(&refused, "error").contains("lease times"),
        "{refused}"
    );
    cluster.replace_in_config(paris, "site = \"paris\"", "sitte = \"paris\"");
    let (code, output) = cluster.run_agent_command(&["run"], "paris.toml");
    assert!(code == Some(78) && output.contains("did you mean `site`"), "{code:?} {output}");

    // An unsupported request and an unknown ticket each have their own error code.
    let bad = cluster.control_request(paris, &serde_json::json!({"ask": "tenant-list"}));
    assert_eq!(bad["code"], 64, "{bad}");
    let none =
        cluster.control_request(paris, &serde_json::json!({"ask": "ticket", "name": "nothing"}));
    assert_eq!(none["code"], 105, "{none}");
}

#[test]
fn many_tickets_keep_status_fast_and_memory_bounded() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let add_tickets = |_: &str, text: String| {
        let more = (0..SCALE_TEST_TICKET_COUNT)
            .map(|n| format!("[[ticket]]\nname = \"t{n:04}\"\nmode = \"auto\"\n"));
        more.fold(text, |text, ticket| text + &ticket)
    };
    let started_at = Instant::now();
    let mut cluster = start_cluster(add_tickets);
    let all =
        |s: &Value| s["tickets"].as_array().is_some_and(|t| t.len() == SCALE_TEST_TICKET_COUNT + 1);
    wait_for_status(&cluster, rome, "all tickets are made", all);
    eprintln!(
        "{SCALE_TEST_TICKET_COUNT} tickets made {} ms after the start",
        started_at.elapsed().as_millis()
    );
    for n in 0..SCALE_TEST_TICKET_COUNT {
        let request = serde_json::json!({
            "ask": "grant",
            "name": format!("t{n:04}"),
            "to": rome,
            "wait_ms": 20_000,
        });
        expect_reply(&cluster, rome, &request, "done");
    }
    eprintln!(
        "{SCALE_TEST_TICKET_COUNT} grants one after another: {} ms after the start",
        started_at.elapsed().as_millis()
    );
    let sent_at = Instant::now();
    expect_reply(&cluster, rome, &serde_json::json!({"ask": "status", "linear": true}), "status");
    let status = sent_at.elapsed();
    let (cpu, rss) = cluster.measure_cpu_and_rss(rome, Duration::from_secs(2));
    eprintln!("status: {} ms; RSS {rss} KiB; CPU at rest {cpu:.1} %", status.as_millis());
    assert!(status < Duration::from_secs(2), "{status:?}");
    assert!(rss < 64 * 1024, "{rss} KiB");
    // One decision moves all of the dead site's tickets.
    let killed_at = Instant::now();
    cluster.kill_agent(rome);
    wait_for_status(&cluster, paris, "all tickets went to the other site", |s| {
        s["tickets"].as_array().is_some_and(|t| {
            t.iter().filter(|t| t["site"] == paris).count() >= SCALE_TEST_TICKET_COUNT
        })
    });
    eprintln!(
        "SIGKILL of a holder of {SCALE_TEST_TICKET_COUNT} -> all granted: {} ms",
        killed_at.elapsed().as_millis()
    );
}

#[test]
fn new_lease_times_apply_once_all_sites_configure_them() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let mut cluster = start_cluster(unchanged_config);
    let [paris, rome] = SITES;
    let promise = |s: &Value| s["timing"]["T"].as_str().map(str::to_owned);
    let status = serde_json::json!({"ask": "status", "linear": false});
    let before = promise(&cluster.control_request(paris, &status)).expect("the lease times");
    for site in [paris, rome] {
        cluster.terminate_agent(site);
        cluster.replace_in_config(site, "profile = ", "timing = { promise = \"7s\" }\nprofile = ");
        cluster.start_agent(site);
        wait_for_status(&cluster, site, "both sites are there", is_cluster_formed);
        if site == paris {
            assert_eq!(
                promise(&cluster.control_request(paris, &status)),
                Some(before.clone()),
                "one file"
            );
        }
    }
    wait_for_status(&cluster, paris, "the new times", |s| promise(s).as_deref() == Some("7 s"));
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    cluster.assert_no_overlap();
}

/// Returns the addresses of the name server and the router. Both run until the test process exits.
fn spawn_dns_and_bgp_servers() -> [std::net::SocketAddr; 2] {
    let (address_tx, address_rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let any = "127.0.0.1:0".parse().expect("an address");
            let zone = tierce_dns::Name::from_ascii("demo.test.").expect("a name");
            let dns_server = tierce_servers::dns::EmbeddedNameServer::bind(any, &zone, &[])
                .await
                .expect("a name server");
            let router = CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
            let router = Collector::bind(router).await.expect("a router").spawn();
            address_tx
                .send([dns_server.local_addr(), router.local_addr()])
                .expect("the test waits");
            dns_server.serve(std::future::pending()).await;
        });
    });
    address_rx.recv_timeout(Duration::from_secs(20)).expect("the servers start")
}

#[test]
fn scrape_exports_all_ticket_route_and_dns_metrics() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, _] = SITES;
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().unwrap();
    let [dns_server, router] = spawn_dns_and_bgp_servers();
    let [_, romes_router] = spawn_dns_and_bgp_servers();
    let cluster = start_cluster(|site, text| {
        let (text, router) = if site == paris {
            (text.replace("profile =", &format!("metrics = \"{port}\"\nprofile =")), router)
        } else {
            (text, romes_router)
        };
        format!(
            "{text}[ticket.dns]\nserver = \"{dns_server}\"\nzone = \"demo.test\"\n\
             name = \"www.demo.test\"\naddresses = [\"192.0.2.10\"]\n\
             [ticket.bgp]\nlocal-as = 65001\nrouter-id = \"10.0.0.1\"\n\
             prefix = \"192.0.2.10/32\"\nnext-hop = \"192.0.2.1\"\n[[ticket.bgp.peer]]\n\
             address = \"{router}\"\nas = 65000\n"
        )
    });
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let expected = [
        r#"tierce_ticket_held{tenant="test",site="paris",ticket="web"} 1"#.to_owned(),
        r#"tierce_ticket_state{tenant="test",site="paris",ticket="web",state="held"} 1"#.to_owned(),
        r#"tierce_quorum{tenant="test",site="paris"} 1"#.to_owned(),
        r#"tierce_verdict{tenant="test",site="paris",verdict="ok"} 1"#.to_owned(),
        r#"tierce_guard_up{tenant="test",site="paris"} 1"#.to_owned(),
        format!(r#"ticket="web",prefix="192.0.2.10/32",router="{router}"}} 1"#),
        format!(r#"ticket="web",server="{dns_server}"}} 1"#),
    ];
    let scraped = Wait::new("all metrics", Duration::from_secs(20))
        .with_interval(Duration::from_millis(200))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| {
            let scraped = cluster::http_get(port, "/metrics");
            match expected.iter().find(|line| !scraped.contains(line.as_str())) {
                Some(missing) => Err(format!("{missing} is not in\n{scraped}")),
                None => Ok(scraped),
            }
        });
    assert!(!scraped.contains("tierce_findings"), "all is well: {scraped}");
    let listed = tierce_metrics::agent::ALL.iter().map(|m| m.name);
    // The copy metrics are absent because this ticket has no data. The PostgreSQL tests cover them.
    // It is not lent either; the page on borrowers covers that metric.
    let absent = [
        "tierce_findings",
        "tierce_copy_state",
        "tierce_copy_health",
        "tierce_copy_loss_bytes",
        "tierce_copy_loss_transactions",
        "tierce_copy_loss_since_timestamp_seconds",
        "tierce_borrowers",
    ];
    tierce_tests::scrape::assert_valid_metrics(
        &scraped,
        listed.filter(|name| !absent.contains(name)),
    );
}

#[test]
fn standby_without_the_holders_route_is_unfit() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, _] = SITES;
    let [_, router] = spawn_dns_and_bgp_servers();
    let route = format!(
        "[ticket.bgp]\nlocal-as = 65001\nrouter-id = '10.0.0.1'\nprefix = '192.0.2.10/32'\n\
         next-hop = '192.0.2.1'\n[[ticket.bgp.peer]]\naddress = '{router}'\nas = 65000\n"
    );
    let cluster = start_cluster(|site, text| if site == paris { text + &route } else { text });
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let text = "rome could not take web over: it lacks a route for 192.0.2.10/32, which paris has";
    wait_for_status(&cluster, paris, "the finding", |status| status.to_string().contains(text));
}

#[test]
fn standby_agent_serves_metrics_and_reports_not_ready() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, _] = SITES;
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().unwrap();
    let mut cluster = AgentCluster::new(|_, text| {
        // Remove the resource, because a multi-node site defines its resources in the cluster. The
        // node's socket does not exist, so the agent stays on standby.
        let (text, _) = text.split_once("[[ticket.resource]]").expect("a resource");
        let nodes =
            format!("metrics = \"{port}\"\ncluster = {{ socket = \"/nowhere\" }}\nprofile =");
        text.replace("profile =", &nodes)
    });
    cluster.start_agent(paris);
    Wait::new("the metrics port", Duration::from_secs(20))
        .with_interval(Duration::from_millis(50))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| std::net::TcpStream::connect(port));
    let scraped = cluster::http_get(port, "/metrics");
    assert!(scraped.contains(r#"tierce_agent_acting{tenant="test",site="paris"} 0"#), "{scraped}");
    assert!(cluster::http_get(port, "/readyz").starts_with("HTTP/1.1 503"));
}

/// Each connection takes a few kilobytes of kernel memory. `TIERCE_CONNECTIONS` overrides the
/// count.
const IDLE_CONNECTION_COUNT: usize = 20_000;
/// Leaves 100 file descriptors for other uses.
fn max_connections_per_process() -> usize {
    use nix::sys::resource::{Resource, getrlimit};
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    // Stay well below the roughly 28,000 ephemeral ports that one pair of addresses has.
    (usize::try_from(limit).unwrap_or(usize::MAX) - 100).min(15_000)
}

#[test]
fn child_process_holds_idle_connections() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    use nix::sys::socket::sockopt::IpBindAddressNoPort;
    use nix::sys::socket::{
        AddressFamily, SockFlag, SockType, SockaddrIn, bind, connect, setsockopt, socket,
    };
    use std::os::fd::AsRawFd as _;
    let Ok(spec) = std::env::var("TIERCE_TEST_CONNECT") else { return };
    let [port, number, count] = spec.split(' ').collect::<Vec<_>>()[..] else { return };
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit).expect("the file limit is raised");
    let to = SockaddrIn::new(127, 0, 0, 1, port.parse().expect("a port"));
    let open = |n: usize| {
        // Spread the connections over many source addresses. If one address had most of its ports
        // in use, the kernel would search for a free one for seconds.
        let from = SockaddrIn::new(127, 1, n as u8, number.parse().expect("a number"), 0);
        let kind = (SockType::Stream, SockFlag::SOCK_NONBLOCK);
        let fd = socket(AddressFamily::Inet, kind.0, kind.1, None).expect("a socket");
        setsockopt(&fd, IpBindAddressNoPort, &true).expect("the port is chosen when it connects");
        bind(fd.as_raw_fd(), &from).expect("an address");
        let _ = connect(fd.as_raw_fd(), &to); // nonblocking, so it returns EINPROGRESS
        fd
    };
    let held: Vec<_> = (0..count.parse::<usize>().expect("a number")).map(open).collect();
    println!("\nheld {}", held.len());
    std::thread::sleep(Duration::from_mins(1));
}

#[test]
fn idle_connections_of_local_users_have_no_effect_on_tickets() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let expected = std::env::var("TIERCE_CONNECTIONS")
        .map_or(IDLE_CONNECTION_COUNT, |n| n.parse().expect("a number"));
    let [paris, _] = SITES;
    let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().unwrap();
    let mut cluster = start_cluster(|site, text| match site {
        "paris" => text.replace("profile =", &format!("metrics = \"{port}\"\nprofile =")),
        _ => text,
    });
    let granted = expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let limit = max_connections_per_process();
    let child = |number: usize| {
        let count = limit.min(expected - number * limit);
        std::process::Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "agent::child_process_holds_idle_connections", "--nocapture"])
            .env("TIERCE_TEST_CONNECT", format!("{} {} {count}", port.port(), number + 1))
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("a process")
    };
    let mut children: Vec<_> = (0..expected.div_ceil(limit)).map(child).collect();
    let held = children.iter_mut().map(|child| {
        let output = BufReader::new(child.stdout.as_mut().expect("it is read")).lines();
        let mut counts = output.filter_map(|line| line.ok()?.strip_prefix("held ")?.parse().ok());
        counts.next().unwrap_or(0)
    });
    assert_eq!(held.sum::<usize>(), expected);
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(5) {
        let request = serde_json::json!({"ask": "status", "linear": false});
        let status = expect_reply(&cluster, paris, &request, "status");
        assert_eq!(
            (first_ticket_holder(&status), &status["quorate"]),
            (Some(paris), &Value::Bool(true))
        );
        cluster.assert_no_overlap();
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(cluster.agent_is_alive(paris));
    assert_eq!(fetch_web_ticket(&cluster, paris)["term"], granted["term"], "it was never lost");
    for child in &mut children {
        assert!(child.try_wait().expect("asked").is_none(), "its connections are still there");
        child.kill().expect("killed");
        child.wait().expect("gone");
    }
}

#[test]
fn site_without_resources_and_missing_fence_device_are_reported() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = start_cluster(|site, text| match text.split_once("[[ticket.resource]]") {
        Some((before, _)) if site == "rome" => before.to_owned(),
        _ => text,
    });
    let wait_for_finding = |expected: &str| {
        for site in SITES {
            wait_for_status(&cluster, site, expected, |s| {
                s["findings"].to_string().contains(expected)
            });
        }
    };
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    wait_for_finding("rome could not take web over: it has no resource");
    let refused = expect_reply(&cluster, paris, &move_request(rome), "error");
    assert!(refused["code"] == 113 && cluster.resource_runs_at(paris), "{refused}");
    let policy = serde_json::json!({"regrant": "fenced"});
    let fenced = serde_json::json!({"ask": "set-ticket", "name": "web", "policy": policy});
    expect_reply(&cluster, paris, &fenced, "done");
    wait_for_finding("no site can switch paris off");
}
