//! Tests agent processes on a machine with a faulty clock, disk or firewall. A wall clock step must
//! have no effect, a holder with a drifting clock must stop its services, and so must one whose
//! disk fails. docs/reference/specification.md lists the faults and their tests.
//!
//! The tests manipulate clocks by preloading libfaketime.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::agent::cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    WAIT_TIMEOUT, expect_reply, fetch_web_ticket, first_ticket_holder, grant_request,
    is_cluster_formed, move_request, str_field, wait_for_status,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tierce_tests::skip::{INSTALL_PACKAGES_REMEDY, require_or_skip};
use tierce_tests::wait::Wait;

/// The sites share one network namespace, so only rome sets an address. Paris lists this one,
/// because a site without any would be unfit.
const UNUSED_ADDRESS_TOML: &str = "[ticket.address]\nip = '192.0.2.11'\ngate = 'off'\n";

/// Reports the test as skipped if the library is not installed.
fn find_libfaketime() -> Option<PathBuf> {
    let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|e| e.path());
    let library = dirs.map(|p| p.join("faketime/libfaketimeMT.so.1")).find(|p| p.is_file());
    require_or_skip(library.is_some(), "libfaketime", INSTALL_PACKAGES_REMEDY).then_some(library?)
}

/// Offsets the wall clock by the value in `file`. The monotonic clocks stay real.
fn fake_wall_clock_env(library: &Path, file: &Path) -> Vec<(&'static str, String)> {
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Replaces the file atomically, because libfaketime may read it at any time.
fn set_wall_clock_offset(clock: &Path, offset: &str) {
    let new = clock.with_extension("new");
    fs::write(&new, format!("{offset}\n")).expect("written");
    fs::rename(new, clock).expect("set");
}

/// Scales all clocks, including the monotonic ones.
fn fake_clock_rate_env(library: &Path, rate: &str) -> Vec<(&'static str, String)> {
    vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME", format!("+0 x{rate}")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "0".to_owned()),
    ]
}

fn alarm_texts(status: &Value) -> Vec<String> {
    let entries = status["alarms"].as_array().cloned().unwrap_or_default();
    entries.iter().map(|a| str_field(a, "text").to_owned()).collect()
}

fn fetch_status(cluster: &AgentCluster, site: &str) -> Value {
    cluster.control_request(site, &json!({"ask": "status", "linear": false}))
}

/// The `lan` profile's promises last 6 s, so neither a busy machine nor the overhead of libfaketime
/// costs a lease.
fn with_lan_profile(text: &str) -> String {
    text.replace("metro-fast", "lan")
}

#[test]
fn wall_clock_step_affects_neither_lease_nor_handshakes() {
    let Some(library) = find_libfaketime().filter(|_| has_root_and_dummy_agent()) else { return };
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|_, text| with_lan_profile(&text));
    let clock = cluster.temp_path("clock");
    set_wall_clock_offset(&clock, "+0");
    let env = fake_wall_clock_env(&library, &clock);
    cluster.start_agent_with_env(paris, &env);
    cluster.start_agent(rome);
    for site in SITES {
        wait_for_status(&cluster, site, "the cluster", is_cluster_formed);
    }
    let done = expect_reply(&cluster, rome, &grant_request(paris, 20_000), "done");
    let term = &done["term"];
    for offset in ["+3600", "-3600"] {
        set_wall_clock_offset(&clock, offset);
        // Wait longer than a lease, so that any timer based on the wall clock would expire.
        let started_at = Instant::now();
        while started_at.elapsed() < Duration::from_secs(8) {
            assert!(
                cluster.resource_runs_at(paris),
                "{offset}: it was stopped\n{}",
                cluster.log_tails()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        let view = fetch_web_ticket(&cluster, rome);
        assert_eq!((str_field(&view, "site"), &view["term"]), (paris, term), "{offset}: {view:#}");
        // Force new handshakes. They succeed because certificates are backdated by more than an
        // hour.
        assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());
        cluster.start_agent(rome);
        wait_for_status(&cluster, rome, "rome is let in again", is_cluster_formed);
        // The only effect is an alarm about the skew, which helps in comparing the sites' logs.
        let with_alarms = wait_for_status(&cluster, rome, "a note", |s| !alarm_texts(s).is_empty());
        for alarm in alarm_texts(&with_alarms) {
            assert!(alarm.contains("the wall clock of paris differs by"), "{offset}: {alarm}");
        }
    }
    let entries = alarm_texts(&fetch_status(&cluster, paris));
    assert!(entries.iter().all(|a| a.contains("the wall clock of rome differs by")), "{entries:?}");
    assert!(cluster.resource_runs_at(paris));
    let log = cluster.read_log(paris);
    assert!(!log.contains("the guard is stopping") && !log.contains("the guard stops"), "{log}");
}

#[test]
fn holder_with_slow_clock_stops_before_takeover() {
    let Some(library) = find_libfaketime().filter(|_| has_root_and_dummy_agent()) else { return };
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|_, text| text);
    // Paris's clock runs 2.5 % slow. Its lag exceeds the tolerance, which is 1 % for each clock
    // plus a fixed slack, every four seconds. The third time proves the wrong rate.
    cluster.start_agent_with_env(paris, &fake_clock_rate_env(&library, "0.975"));
    cluster.start_agent(rome);
    wait_for_status(&cluster, rome, "the cluster", is_cluster_formed);
    expect_reply(&cluster, rome, &grant_request(paris, 20_000), "done");
    Wait::new("paris distrusts its clock", Duration::from_mins(1))
        .with_interval(Duration::from_millis(200))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| fetch_status(&cluster, paris)["distrusts_clock"] == true);
    let with_alarms = wait_for_status(&cluster, paris, "the clock alarm", |s| {
        alarm_texts(s).iter().any(|a| a.contains("this node's clock is not to be trusted"))
    });
    let entries = alarm_texts(&with_alarms).join("\n");
    for expected in [
        "it runs slower than those of a majority",
        "the site gives up its tickets",
        "the clock of rome differs by",
        "the clock of zurich differs by",
    ] {
        assert!(entries.contains(expected), "{expected} is not in {entries}");
    }
    // `wait_for_status` asserts on every poll that the resource does not run at both sites.
    wait_for_status(&cluster, rome, "it runs elsewhere", |s| {
        first_ticket_holder(s) == Some(rome) && cluster.resource_runs_at(rome)
    });
    assert!(!cluster.resource_runs_at(paris));
    wait_for_status(&cluster, rome, "the other site says why", |s| {
        let findings = s["findings"].to_string();
        findings.contains("paris: the clock runs slower") && findings.contains("paris: its clock")
    });
    // A restart with a correct clock makes paris eligible again.
    assert_eq!(cluster.terminate_agent(paris), Some(0), "{}", cluster.log_tails());
    cluster.start_agent(paris);
    wait_for_status(&cluster, paris, "paris is back", is_cluster_formed);
    expect_reply(&cluster, rome, &move_request(paris), "done");
    assert!(cluster.resource_runs_at(paris));
}

#[test]
fn voter_with_fast_clock_raises_alarm_and_moves_no_ticket() {
    let Some(library) = find_libfaketime().filter(|_| has_root_and_dummy_agent()) else { return };
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|_, text| with_lan_profile(&text));
    cluster.start_agent(paris);
    cluster.start_agent_with_env(rome, &fake_clock_rate_env(&library, "1.05"));
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    let done = expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let expected = "the clock of rome differs by";
    wait_for_status(&cluster, paris, "it is named", |s| {
        alarm_texts(s).iter().any(|a| a.contains(expected))
    });
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(4) {
        assert!(
            cluster.resource_runs_at(paris) && !cluster.resource_runs_at(rome),
            "{}",
            cluster.log_tails()
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    let view = fetch_web_ticket(&cluster, paris);
    assert_eq!((str_field(&view, "site"), &view["term"]), (paris, &done["term"]), "{view:#}");
    // Disagreement with a single voter must not make any site distrust its own clock.
    for site in SITES {
        let entries = alarm_texts(&fetch_status(&cluster, site)).join("\n");
        assert!(!entries.contains("is not to be trusted"), "{site}: {entries}");
        assert!(
            !entries.contains("the clock of zurich differs by") || site == rome,
            "{site}: {entries}"
        );
    }
}

/// Moves this thread, and every process that it spawns, into new network and mount namespaces.
fn unshare_namespaces() {
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root can unshare");
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(None::<&str>, "/", None::<&str>, private, None::<&str>).expect("root can mount");
    let up = Command::new("ip").args(["link", "set", "lo", "up"]).status();
    assert!(up.is_ok_and(|s| s.success()), "cannot bring lo up");
}

fn capture_stdout(argv: &[&str]) -> String {
    let out = Command::new(argv[0]).args(&argv[1..]).output().expect("it runs");
    String::from_utf8_lossy(&out.stdout).into_owned()
}

fn address_assigned_and_gate_open() -> (bool, bool) {
    let rules = capture_stdout(&["nft", "list", "table", "inet", "tierce"]);
    let address =
        capture_stdout(&["ip", "-4", "addr", "show", "dev", "lo"]).contains("192.0.2.10/32");
    (address, rules.contains("192.0.2.10 timeout") || rules.contains("192.0.2.10 expires"))
}

/// Returns a cluster in which rome serves, with its store on a disk of its own.
fn start_holder_with_own_disk() -> Option<(AgentCluster, tierce_rig::Disk)> {
    if !has_root_and_dummy_agent() || !tierce_rig::has_root_and_programs(&["/sbin/mkfs.ext4"]) {
        return None;
    }
    unshare_namespaces();
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|site, text| match site {
        "rome" => {
            text + "[ticket.address]\nip = \"192.0.2.10\"\ninterface = \"lo\"\n\
                gate = \"required\"\n"
        }
        _ => text + UNUSED_ADDRESS_TOML,
    });
    let disk = tierce_rig::Disk::new(&cluster.temp_path("rome/store")).expect("a disk");
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    assert!(cluster.resource_runs_at(rome));
    assert_eq!(address_assigned_and_gate_open(), (true, true));
    Some((cluster, disk))
}

#[test]
fn holder_with_full_disk_serves_on_and_catches_up_when_space_is_free() {
    let Some((mut cluster, disk)) = start_holder_with_own_disk() else { return };
    let [paris, rome] = SITES;
    let term = fetch_web_ticket(&cluster, paris)["term"].clone();
    disk.fill().expect("filled");
    // Each decision takes a block of the space that the journal has preallocated.
    for n in 0..50 {
        let request = json!({
            "ask": "set-attribute", "site": paris, "ticket": null,
            "name": "counter", "value": n.to_string(),
        });
        let _ = cluster.control_request(paris, &request);
    }
    let is_stalled = |status: &Value| status.to_string().contains("the disk of rome is stalled");
    wait_for_status(&cluster, paris, "the finding", is_stalled);
    assert!(cluster.read_log(rome).contains("the journal waits for disk space"));
    assert!(cluster.resource_runs_at(rome), "{}", cluster.log_tails());

    disk.remove_filler().expect("removed");
    wait_for_status(&cluster, paris, "the end of the stall", |status| !is_stalled(status));
    assert!(cluster.agent_is_alive(rome) && cluster.resource_runs_at(rome));
    assert_eq!(fetch_web_ticket(&cluster, paris)["term"], term);
}

#[test]
fn failed_write_shuts_gate_and_stops_agent_which_then_waits_for_space() {
    let Some((mut cluster, disk)) = start_holder_with_own_disk() else { return };
    let [paris, rome] = SITES;
    disk.cut_power().expect("all further writes fail");
    Wait::new("the agent's end", WAIT_TIMEOUT).with_interval(Duration::from_millis(50)).until(
        || {
            cluster.assert_no_overlap();
            !cluster.agent_is_alive(rome)
        },
    );
    let (address, gate) = address_assigned_and_gate_open();
    assert_eq!((address, gate), (false, false), "after its end\n{}", cluster.log_tails());
    assert!(!cluster.resource_runs_at(rome), "it still runs\n{}", cluster.log_tails());
    assert_eq!(cluster.wait_for_exit(rome), Some(1), "{}", cluster.log_tails());
    let log = cluster.read_log(rome);
    for expected in [
        "member stopped voting",
        "read the kernel log for this disk",
        "stopping all resources after a fatal error",
    ] {
        assert!(log.contains(expected), "{expected:?} was not logged\n{log}");
    }
    let dumps = fs::read_dir(cluster.temp_path("rome/dumps")).expect("dumps").flatten();
    let names: Vec<_> = dumps.map(|e| e.file_name().to_string_lossy().into_owned()).collect();
    assert!(names.iter().any(|n| n.contains("fatal")), "{names:?}");
    wait_for_status(&cluster, paris, "it runs elsewhere", |s| {
        first_ticket_holder(s) == Some(paris)
    });
    wait_for_status(&cluster, paris, "it runs elsewhere", |_| cluster.resource_runs_at(paris));
    disk.remount().expect("mounted");
    disk.fill().expect("filled");

    // After a restart the agent waits for disk space, reports that, and still obeys SIGTERM. Once
    // space is free, it resumes from its acknowledged state.
    for starts in 1..=2 {
        cluster.start_agent(rome);
        Wait::new("the log names the lack of space", WAIT_TIMEOUT)
            .with_interval(Duration::from_millis(50))
            .with_diagnostics(|| cluster.log_tails())
            .until(|| cluster.read_log(rome).matches("KiB are needed").count() >= starts);
        assert!(cluster.agent_is_alive(rome), "it does not wait\n{}", cluster.log_tails());
        let reply =
            expect_reply(&cluster, rome, &json!({"ask": "status", "linear": false}), "error");
        assert!(
            reply["code"] == 112 && reply.to_string().contains("waits for disk space"),
            "{reply}"
        );
        if starts == 1 {
            assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());
        }
    }
    disk.remove_filler().expect("removed");
    wait_for_status(&cluster, paris, "rome has begun", |_| {
        cluster.read_log(rome).contains("space is available")
    });
    wait_for_status(&cluster, rome, "rome is back", is_cluster_formed);
    assert_eq!(fetch_status(&cluster, rome)["standing"], "taking-part");
}

#[test]
fn ticket_moves_on_if_granted_site_has_interface_down() {
    if !has_root_and_dummy_agent() {
        return;
    }
    unshare_namespaces();
    let add =
        std::process::Command::new("ip").args(["link", "add", "dark", "type", "veth"]).status();
    assert!(add.expect("ip runs").success());
    let address = "[ticket.address]\nip = \"192.0.2.10\"\ninterface = \"dark\"\n";
    let mut cluster = AgentCluster::new(|site, text| {
        text + if site == "rome" { address } else { UNUSED_ADDRESS_TOML }
    });
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, "rome", "the cluster", is_cluster_formed);
    let reply = expect_reply(&cluster, "rome", &grant_request("rome", 25_000), "error");
    assert!(reply["code"] == 1 && reply.to_string().contains("dark is down"), "{reply}");
    wait_for_status(&cluster, "paris", "the other site serves", |s| {
        first_ticket_holder(s) == Some("paris") && cluster.resource_runs_at("paris")
    });
}

/// Freezes the disk that has the holder's data directory and log, and asserts that the other site
/// takes over without overlap and without the guard's last resort.
fn assert_takeover_with_frozen_disk(agent_is_frozen: bool) {
    if !has_root_and_dummy_agent() || !tierce_rig::has_root_and_programs(&["/sbin/mkfs.ext4"]) {
        return;
    }
    unshare_namespaces();
    let [paris, rome] = SITES;
    // Move the flight recorder off the disk that will be frozen. A real installation keeps it in
    // /run.
    let mut cluster = AgentCluster::new(|_, text| {
        let text = with_lan_profile(&text).replace("/recorder", ".recorder");
        format!("max-disk-stall = '1h'\n{text}")
    });
    let [data, original] = [paris, "original"].map(|name| cluster.temp_path(name));
    fs::rename(&data, &original).expect("renamed");
    let disk = tierce_rig::Disk::new(&data).expect("a disk");
    Command::new("cp").arg("-aT").args([&original, &data]).status().expect("cp runs");
    std::os::unix::fs::symlink(data.join("log"), cluster.temp_path("paris.log")).expect("a link");
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, rome, "the cluster", is_cluster_formed);
    expect_reply(&cluster, rome, &grant_request(paris, 20_000), "done");

    if agent_is_frozen {
        cluster.signal_agent(paris, Signal::SIGSTOP);
    }
    disk.freeze().expect("frozen");
    if !agent_is_frozen {
        let frozen_at = Instant::now();
        for site in SITES {
            wait_for_status(&cluster, site, "the finding", |status| {
                status.to_string().contains("the disk of paris is stalled")
            });
        }
        Wait::new("more than a lease", WAIT_TIMEOUT).until(|| {
            assert!(cluster.resource_runs_at(paris), "{}", cluster.log_tails());
            frozen_at.elapsed() > Duration::from_secs(7)
        });
        cluster.replace_in_config(paris, "'1h'", "'5s'");
        expect_reply(&cluster, paris, &json!({"ask": "reload"}), "done");
    }
    Wait::new("the takeover", Duration::from_mins(1))
        .with_diagnostics(|| cluster.log_tails())
        .until(|| {
            cluster.assert_no_overlap();
            cluster.resource_runs_at(rome)
        });
    assert!(!cluster.resource_runs_at(paris));
    assert_eq!(cluster.recorded_last_resort(paris), None);
    if !agent_is_frozen {
        assert!(fetch_status(&cluster, paris)["member"] == paris, "the agent still answers");
    }
    disk.thaw();
    drop(cluster);
}

#[test]
fn a_holder_with_a_frozen_disk_serves_until_its_limit_and_then_hands_over() {
    assert_takeover_with_frozen_disk(false);
}

#[test]
fn the_guard_stops_the_service_while_agent_and_disk_are_frozen() {
    assert_takeover_with_frozen_disk(true);
}

#[test]
fn a_standby_restores_its_gate_and_has_a_finding_while_it_cannot() {
    if !has_root_and_dummy_agent() {
        return;
    }
    unshare_namespaces();
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|site, text| match site {
        "rome" => {
            format!("metrics = \"127.0.0.1:9931\"\n{text}[ticket.address]\nip = \"192.0.2.10\"\n")
        }
        _ => text + UNUSED_ADDRESS_TOML,
    });
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let is_guarded =
        || capture_stdout(&["nft", "list set inet tierce guarded4"]).contains("192.0.2.10");

    capture_stdout(&["nft", "flush ruleset"]);
    Wait::new("the gate", Duration::from_secs(1)).until(is_guarded);
    assert_eq!(address_assigned_and_gate_open(), (false, false));
    let history = json!({"ask": "history", "name": "web", "limit": 9});
    Wait::new("history and log", WAIT_TIMEOUT).with_diagnostics(|| cluster.log_tails()).until(
        || {
            let reports =
                [cluster.control_request(rome, &history).to_string(), cluster.read_log(rome)];
            reports.iter().all(|report| report.contains("the gate of 192.0.2.10 was removed"))
        },
    );
    let metrics = crate::agent::cluster::http_get(([127, 0, 0, 1], 9931).into(), "/metrics");
    assert!(metrics.contains("kind=\"gate\"} 1"), "{metrics}");

    // Block the repair with a set that has the gate's name but another type.
    capture_stdout(&[
        "nft",
        "flush ruleset; add table inet tierce; add set inet tierce open4 { type mark; }",
    ]);
    let has_finding = |status: &Value| status.to_string().contains("a gate cannot be restored");
    wait_for_status(&cluster, paris, "the finding", has_finding);
    capture_stdout(&["nft", "delete table inet tierce"]);
    wait_for_status(&cluster, paris, "the end of the finding", |status| !has_finding(status));
    assert!(is_guarded());
}

#[test]
fn small_mtu_is_named_and_restart_is_refused_until_it_is_raised() {
    if !has_root_and_dummy_agent() {
        return;
    }
    unshare_namespaces();
    let [paris, _] = SITES;
    let mut cluster = AgentCluster::new(|_, text| with_lan_profile(&text));
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");

    capture_stdout(&[
        "nft",
        "table inet mtu { chain input { type filter hook input priority 0; \
         udp length 1181-1500 drop; }; }",
    ]);
    let restart = json!({"ask": "restart", "mode": "dry-run"});
    let reply = expect_reply(&cluster, paris, &restart, "error");
    assert!(reply.to_string().contains("drops large packets"), "{reply}");
    Wait::new("the finding", Duration::from_secs(40))
        .with_interval(Duration::from_millis(200))
        .until(|| fetch_status(&cluster, paris).to_string().contains("drops large packets"));
    assert!(cluster.resource_runs_at(paris));

    capture_stdout(&["nft", "delete table inet mtu"]);
    let reply = cluster.control_request(paris, &restart);
    assert!(!reply.to_string().contains("drops large packets"), "{reply}");
}
