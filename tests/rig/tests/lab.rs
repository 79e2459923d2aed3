//! End-to-end tests of the built-in lab: moves, takeovers, the drill and cleanup.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tierce_rig::lab::{Fault, FaultKind, Lab, Topology, find_handovers};
use tierce_rig::{MonoTime, Programs};

const SERVICE_REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns false, and records the test as skipped, without root privileges or a required program.
fn has_prerequisites() -> bool {
    tierce_tests::skip::has_root_and_programs(&[
        "/usr/lib/frr/bgpd",
        "/usr/sbin/named",
        "/usr/sbin/knotd",
        "/usr/sbin/unbound",
        "/usr/bin/dig",
    ])
}

fn ensure_cli_built() -> std::path::PathBuf {
    let programs = Programs::locate().unwrap();
    if programs.path("tierce").is_err() {
        let mut build = Command::new(std::env::var("CARGO").unwrap_or("cargo".into()));
        build.args(["build", "-q", "-p", "tierce"]);
        if Path::new(env!("CARGO_BIN_EXE_tierce-rig-tool")).parent().unwrap().ends_with("release") {
            build.arg("--release");
        }
        assert!(build.status().is_ok_and(|s| s.success()), "tierce is not built");
    }
    programs.path("tierce").unwrap()
}

fn apply_fault(lab: &mut Lab, kind: FaultKind, target: &str) {
    lab.apply_fault(&Fault { kind, target: target.to_owned() }).unwrap();
}

/// Waits for a reply that `site` sent after `from`, and prints the delay.
fn assert_site_replies(lab: &Lab, site: &str, from: MonoTime) {
    let reply = lab.udp_probe().unwrap().wait_for_reply_from(site, from, SERVICE_REPLY_TIMEOUT);
    let reply = reply
        .unwrap_or_else(|| panic!("no reply from {site}; files in {}", lab.directory().display()));
    eprintln!(
        "{site} answers after {:.1} ms, term {}",
        reply.received_at.ms_since(from),
        reply.term
    );
}

#[test]
fn lab_survives_move_cut_and_power_off_and_cleans_up() {
    if !has_prerequisites() {
        return;
    }
    let tierce = ensure_cli_built();
    let started_at = MonoTime::now();
    let topology = Topology::built_in().unwrap();
    let mut lab = Lab::build(&topology, &mut |step| eprintln!("{step}")).unwrap();
    eprintln!("up after {:.0} ms", MonoTime::now().ms_since(started_at));
    assert_site_replies(&lab, "paris", MonoTime::now());

    let from = MonoTime::now();
    let mut move_ticket = Command::new(&tierce);
    move_ticket.args(["tickets", "move", "web", "--to", "rome", "--yes"]);
    lab.machine("paris").unwrap().run(move_ticket).unwrap();
    assert_site_replies(&lab, "rome", from);

    let from = MonoTime::now();
    apply_fault(&mut lab, FaultKind::Cut, "rome");
    assert_site_replies(&lab, "paris", from);
    apply_fault(&mut lab, FaultKind::Heal, "rome");

    // The client can resolve the service's name through the resolver.
    let mut dig = Command::new("dig");
    dig.args(["+short", "+tries=5", "web.lab.test"]);
    let stdout = lab.machine("client").unwrap().run(dig).unwrap().stdout;
    assert_eq!(String::from_utf8_lossy(&stdout).trim(), "192.0.2.10");

    // Give rome time to recover from the cut, because the next takeover needs its vote.
    std::thread::sleep(Duration::from_secs(3));
    let from = MonoTime::now();
    apply_fault(&mut lab, FaultKind::PowerOff, "paris");
    assert_site_replies(&lab, "rome", from);

    let replies = lab.udp_probe().unwrap().replies_since(started_at);
    let moves = find_handovers(&replies);
    eprintln!("{moves:#?}");
    assert!(moves.len() >= 3 && moves.iter().all(|m| m.overlapping_reply_count == 0), "{moves:?}");

    let (lab_dir, status) = (lab.directory().to_owned(), lab.status());
    let init_pids: Vec<i32> = status.nodes.iter().filter_map(|n| n.init_pid).collect();
    assert_eq!(init_pids.len(), status.nodes.len() - 1, "paris has no power");
    drop(lab);
    assert!(!lab_dir.exists());
    let is_dead = |pid: &i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.is_empty() || stat.contains(") Z")
    };
    assert!(init_pids.iter().all(is_dead), "a machine outlived its lab");
}

#[test]
#[ignore = "slow"]
fn drill_passes_and_reports_timing_of_each_layer() {
    if !has_prerequisites() {
        return;
    }
    // `tests/run long lab-drill` checks the default allowance, without other tests beside it.
    let args = ["lab", "drill", "-o", "json", "--allowance", &ALLOWANCE_MS.to_string()];
    let out = Command::new(ensure_cli_built()).args(args).output().unwrap();
    let stderr = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "{stderr}");
    let report: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(report["verdict"], "passed", "{stderr}");
    assert_eq!((&report["overlap_ms"], &report["stale_answers"]), (&0.0.into(), &0.into()));
    let phases = report["phases"].as_array().unwrap();
    let has_writes = |p: &serde_json::Value| p["writes"]["acknowledged"].as_u64() > Some(0);
    assert!(phases.iter().all(has_writes) && phases[0]["writes"]["lost"] == 0, "{report:#}");
    let moved: Vec<bool> =
        phases.iter().map(|p| !p["layers"].as_array().unwrap().is_empty()).collect();
    assert_eq!(moved, [true, true, false, true], "{stderr}");
    for phase in phases.iter().filter(|p| p["name"] != "arbitrator lost") {
        let layers = phase["layers"].as_array().unwrap();
        let after = |prefix: &str| {
            let found = layers.iter().find(|l| l["what"].as_str().unwrap().starts_with(prefix));
            found.unwrap_or_else(|| panic!("{prefix}: {phase}"))["after_ms"].as_f64().unwrap()
        };
        let order = ["the ticket is granted", "web started", "routes announced", "first answer"];
        assert!(order.map(after).is_sorted(), "{phase}");
        after("DNS updated");
        after("first page over HTTP");
    }
}

/// Covers the polling of the agents and the routers' own work, on a busy machine.
const ALLOWANCE_MS: u64 = 3_000;

fn query_json(lab: &Lab, site: &str, args: &[&str]) -> serde_json::Value {
    let mut tierce = Command::new(ensure_cli_built());
    tierce.args(args).args(["-o", "json"]);
    let output = lab.machine(site).unwrap().run(tierce).unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

fn wait_until_status_is_ok(lab: &Lab) {
    let tierce = ensure_cli_built();
    let check = |site: &str| {
        let mut status = Command::new(&tierce);
        status.args(["status", "--check"]);
        lab.machine(site).unwrap().run(status).map(drop)
    };
    tierce_tests::wait::Wait::new("status ok", Duration::from_mins(1))
        .with_interval(Duration::from_millis(500))
        .until(|| check("paris").and_then(|()| check("rome")));
}

fn assert_reply_within(lab: &Lab, site: &str, from: MonoTime, bound_ms: u64) {
    let limit = Duration::from_millis(bound_ms + ALLOWANCE_MS);
    let reply = lab.udp_probe().unwrap().wait_for_reply_from(site, from, limit);
    let reply = reply.unwrap_or_else(|| {
        panic!(
            "no reply from {site} within {bound_ms} ms: {:#}",
            query_json(lab, site, &["status"])
        )
    });
    eprintln!("{site} answers after {:.0} of {bound_ms} ms", reply.received_at.ms_since(from));
}

/// `uplinks` are the links of paris. Clients must survive the loss of all but the last one.
fn assert_lost_uplink_and_lost_site_are_answered_in_time(topology: &str, uplinks: &[&str]) {
    if !has_prerequisites() {
        return;
    }
    let mut lab = Lab::build(&Topology::built_in_named(topology).unwrap(), &mut |_| {}).unwrap();
    let started_at = MonoTime::now();
    wait_until_status_is_ok(&lab);
    let status = query_json(&lab, "paris", &["status"]);
    let number = |value: &serde_json::Value| value.as_u64().unwrap_or_else(|| panic!("{status:#}"));
    let ticket = &status["tickets"][0];
    let route_expiry_ms = number(&ticket["route_expiry_ms"]);

    let (last_uplink, other_uplinks) = uplinks.split_last().unwrap();
    for uplink in other_uplinks {
        apply_fault(&mut lab, FaultKind::Cut, uplink);
        assert_reply_within(&lab, "paris", MonoTime::now(), route_expiry_ms);
    }
    apply_fault(&mut lab, FaultKind::Cut, last_uplink);
    assert_reply_within(
        &lab,
        "rome",
        MonoTime::now(),
        number(&ticket["handover_bounds_ms"]["bgp"]),
    );

    apply_fault(&mut lab, FaultKind::Heal, "paris");
    wait_until_status_is_ok(&lab);
    apply_fault(&mut lab, FaultKind::PowerOff, "rome");
    let bound_ms = number(&status["worst_takeover_ms"]).max(route_expiry_ms);
    assert_reply_within(&lab, "paris", MonoTime::now(), bound_ms);
    let moves = find_handovers(&lab.udp_probe().unwrap().replies_since(started_at));
    assert!(moves.iter().all(|m| m.overlapping_reply_count == 0), "{moves:?}");
}

#[test]
#[ignore = "slow"]
fn sites_with_an_as_each_answer_lost_uplink_and_lost_site() {
    assert_lost_uplink_and_lost_site_are_answered_in_time("as-per-site", &["paris:eth1"]);
}

#[test]
#[ignore = "slow"]
fn sites_with_two_uplinks_answer_lost_uplinks_and_lost_site() {
    let uplinks = ["paris:eth1", "paris:eth2"];
    assert_lost_uplink_and_lost_site_are_answered_in_time("two-uplinks", &uplinks);
}

#[test]
#[ignore = "slow"]
fn sites_without_ipv4_answer_lost_uplink_and_lost_site() {
    assert_lost_uplink_and_lost_site_are_answered_in_time("ipv6-only", &["paris:eth1"]);
}
