//! Tests agent processes with a faulty store, certificate, configuration, handler or resource. Each
//! fault must be reported with a remedy, and must never cause an unsafe move.
//! docs/reference/specification.md lists the faults and their tests.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::agent::cluster::{self, AgentCluster, SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    WAIT_TIMEOUT, expect_reply, fetch_web_ticket, grant_request, is_cluster_formed, move_request,
    revoke_request, start_cluster, str_field, unchanged_config, wait_for_status,
};
use serde_json::{Value, json};
use tierce_link::{Ca, Name, Role, Tenant};
use tierce_tests::wait::Wait;

fn copy_dir(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(done.is_ok_and(|s| s.success()), "{} is not copied", from.display());
}

/// Finds the boot marker files, in which the machine remembers how far `store` was written. A
/// marker is named after the store's id in hex, so this searches the store's files for those bytes.
fn find_boot_markers(store: &Path) -> Vec<PathBuf> {
    let contents: Vec<Vec<u8>> =
        list_dir(store).iter().map(|f| fs::read(f).expect("readable")).collect();
    let belongs_to_store = |mark: &PathBuf| {
        let name = mark.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let byte = |offset: usize| u8::from_str_radix(name.get(offset..offset + 2)?, 16).ok();
        let id: Option<Vec<u8>> = (0..name.len()).step_by(2).map(byte).collect();
        id.is_some_and(|id| contents.iter().any(|f| f.windows(id.len()).any(|w| w == id)))
    };
    let dirs = ["/run/tierce/marks", "/dev/shm/tierce-0/marks"];
    let found: Vec<PathBuf> =
        dirs.iter().flat_map(|p| list_dir(Path::new(p))).filter(belongs_to_store).collect();
    assert!(!found.is_empty(), "no mark file for {}", store.display());
    found
}

fn list_dir(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path()).collect()
}

fn newest_segment_path(store: &Path) -> PathBuf {
    let names = fs::read_dir(store).expect("a store").flatten().map(|e| e.path());
    let segments = names.filter(|p| p.to_string_lossy().contains("segment-"));
    segments.max().expect("a segment")
}

fn alarms_json(status: &Value) -> String {
    status["alarms"].to_string()
}

fn fetch_status(cluster: &AgentCluster, site: &str) -> Value {
    cluster.control_request(site, &json!({"ask": "status", "linear": false}))
}

fn find_member(status: &Value, name: &str) -> Value {
    let members = status["members"].as_array().cloned().unwrap_or_default();
    members.into_iter().find(|m| m["name"] == name).unwrap_or_default()
}

fn wait_for_log(cluster: &AgentCluster, site: &str, expected: &str) {
    Wait::new(&format!("{site} logs {expected:?}"), WAIT_TIMEOUT)
        .with_diagnostics(|| cluster.log_tails())
        .until(|| cluster.read_log(site).contains(expected));
}

type CorruptStoreFn = fn(&Path, &Path);

#[test]
fn damaged_or_foreign_store_fails_startup_with_remedy() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(unchanged_config);
    for site in [paris, rome] {
        assert_eq!(cluster.terminate_agent(site), Some(0), "{}", cluster.log_tails());
    }
    let (store, intact) = (cluster.temp_path("paris/store"), cluster.temp_path("good"));
    copy_dir(&store, &intact);
    let cases: [(&str, CorruptStoreFn, &str, &str); 5] = [
        (
            "damaged",
            |store, _| {
                let path = newest_segment_path(store);
                let mut bytes = fs::read(&path).expect("read");
                let end = bytes.len().min(65_536);
                bytes[..end].iter_mut().for_each(|b| *b ^= 0x5a);
                fs::write(path, bytes).expect("written");
            },
            "is damaged at byte",
            "re-admit the member",
        ),
        (
            "cut off",
            |store, _| {
                let file = fs::File::options().write(true).open(newest_segment_path(store));
                let file = file.expect("opened");
                file.set_len(file.metadata().expect("known").len() / 2 + 1_000).expect("cut");
            },
            "truncated",
            "re-admit the member",
        ),
        (
            "without its segment",
            |store, _| fs::remove_file(newest_segment_path(store)).expect("removed"),
            "it is missing",
            "re-admit the member",
        ),
        (
            "another site's",
            |store, other| {
                fs::remove_dir_all(store).expect("removed");
                copy_dir(other, store);
            },
            "the store belongs to",
            "check tenant, member name and data directory",
        ),
        (
            "of a later release",
            |store, _| {
                for name in ["control.0", "control.1"] {
                    fs::write(
                        store.join(name),
                        tierce_tests::stores::control_file_with_version(99),
                    )
                    .expect("written");
                }
            },
            "the store has format 99",
            "run the release that wrote it",
        ),
    ];
    let other = cluster.temp_path("rome/store");
    for (case, corrupt, error, next) in cases {
        fs::remove_dir_all(&store).expect("removed");
        copy_dir(&intact, &store);
        corrupt(&store, &other);
        let (code, stderr) = cluster.run_agent_command(&["run", "--foreground"], "paris.toml");
        let part = |name: &str| stderr.lines().find(|l| l.starts_with(name)).unwrap_or_default();
        let expected = if case == "of a later release" { 78 } else { 1 };
        assert_eq!(code, Some(expected), "{case}: {stderr}");
        assert!(part("error: ").contains(error), "{case}: {stderr}");
        assert!(part("effect: ").contains("the agent was not started; "), "{case}: {stderr}");
        assert!(part("safer: ").contains(next), "{case}: {stderr}");
        assert!(!part("inspect: ").is_empty(), "{case}: {stderr}");
    }
    // The agent starts normally once its intact store is restored.
    fs::remove_dir_all(&store).expect("removed");
    copy_dir(&intact, &store);
    for site in [paris, rome] {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster with the good store", is_cluster_formed);
}

#[test]
fn stale_or_wiped_store_is_excluded_until_readmitted() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(unchanged_config);
    let (store, older) = (cluster.temp_path("rome/store"), cluster.temp_path("older"));
    assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());
    copy_dir(&store, &older);
    cluster.start_agent(rome);
    wait_for_status(&cluster, rome, "rome is back", is_cluster_formed);
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    expect_reply(&cluster, paris, &revoke_request(), "done");
    assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());

    // Restore the older copy. The agent must refuse it, because the boot marker file records the
    // newer writes (R5c).
    fs::remove_dir_all(&store).expect("removed");
    copy_dir(&older, &store);
    cluster.start_agent(rome);
    assert_eq!(cluster.wait_for_exit(rome), Some(1), "{}", cluster.log_tails());
    let log = cluster.read_log(rome);
    assert!(log.contains("is an older copy: it ends with record"), "{log}");
    assert!(log.contains("have the member re-admitted: tierce sites admit"), "{log}");

    // Delete the boot marker file, as a reboot would. The stale copy then passes all local checks,
    // so only the peers can detect it.
    fs::remove_dir_all(&store).expect("removed");
    copy_dir(&older, &store);
    for mark in find_boot_markers(&store) {
        fs::remove_file(mark).expect("forgotten");
    }
    cluster.start_agent(rome);
    // The alarm comes from the lease's thread, so it can arrive after the new state.
    let out = wait_for_status(&cluster, rome, "rome detects its stale store", |s| {
        s["standing"] == "out" && alarms_json(s).contains("this store is an older copy")
    });
    assert!(alarms_json(&out).contains("re-admit this member under a new store"), "{out:#}");
    let peer_status = wait_for_status(&cluster, paris, "an alarm at paris", |s| {
        alarms_json(s).contains("older copy")
    });
    assert!(
        alarms_json(&peer_status).contains("rome came with an older copy of its store"),
        "{peer_status:#}"
    );
    let refused = cluster.control_request(paris, &grant_request(rome, 2_000));
    assert_eq!(str_field(&refused, "reply"), "error", "{refused}");

    // The cluster does not recognize an empty store either.
    cluster.kill_agent(rome);
    fs::remove_dir_all(&store).expect("removed");
    cluster.start_agent(rome);
    let out = wait_for_status(&cluster, rome, "an alarm about the unknown store", |s| {
        alarms_json(s).contains("does not know this store")
    });
    assert!(alarms_json(&out).contains("next: tierce sites admit"), "{out:#}");
    let refused = cluster.control_request(paris, &grant_request(rome, 2_000));
    assert_eq!(str_field(&refused, "reply"), "error", "{refused}");

    let admit = json!({"ask": "admit", "member": rome});
    expect_reply(&cluster, paris, &admit, "done");
    wait_for_status(&cluster, rome, "it takes part again", |s| s["standing"] == "taking-part");
    wait_for_status(&cluster, paris, "it has a session", is_cluster_formed);
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    assert!(cluster.resource_runs_at(rome));
    // The readmitted member gets a new id, so that the old id never votes again.
    let peer_status = fetch_status(&cluster, paris);
    assert!(find_member(&peer_status, rome)["number"].as_u64() > Some(3), "{peer_status:#}");
}

#[test]
fn foreign_ca_certificate_is_refused_and_logged_by_both_sites() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(unchanged_config);
    let name = Name::new(rome).expect("a name");
    let other = Ca::init(&cluster.temp_path("other"), &Tenant::new("test").expect("a name"));
    let pki = cluster.temp_path("rome/pki");
    fs::remove_dir_all(&pki).expect("removed");
    other.expect("an authority").issue_to_dir(Role::Site, &name, &pki).expect("a certificate");
    for site in SITES {
        cluster.start_agent(site);
    }
    for site in [paris, rome] {
        wait_for_log(&cluster, site, "wrong-ca; join this member to the tenant's own authority");
    }
    // Wait for the arbitrator's connection, to show that only rome is refused.
    let status = wait_for_status(&cluster, paris, "zurich", |s| {
        find_member(s, "zurich")["connected"] == true
    });
    assert_eq!(find_member(&status, rome)["connected"], false, "{status:#}");
}

#[test]
fn expired_certificate_of_unlisted_key_is_refused_and_explained() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(unchanged_config);
    let ca = Ca::open(&cluster.temp_path("ca")).expect("an authority");
    let short_lived_ca = ca.with_certificate_lifetime(Duration::from_secs(1));
    short_lived_ca.rotate_member_credentials(&cluster.temp_path("rome/pki")).expect("rotated");
    std::thread::sleep(Duration::from_millis(2_100));
    for site in SITES {
        cluster.start_agent(site);
    }
    for site in [paris, rome] {
        wait_for_log(&cluster, site, "expired; check the wall clocks, then invite");
    }
    let status = wait_for_status(&cluster, rome, "the refusal is explained", |s| {
        str_field(s, "summary").contains("refuses the certificate of rome: it has expired")
    });
    assert!(str_field(&status, "next").contains("tierce invite rome"), "{status:#}");
    assert!(status["certificate_days"].as_f64() <= Some(0.0), "{status:#}");
    // The agent loads a rotated certificate at its next start, and is accepted again.
    let ca = Ca::open(&cluster.temp_path("ca")).expect("an authority");
    ca.rotate_member_credentials(&cluster.temp_path("rome/pki")).expect("rotated");
    cluster.kill_agent(rome);
    cluster.start_agent(rome);
    wait_for_status(&cluster, paris, "the cluster is founded", is_cluster_formed);
}

#[test]
fn removed_member_is_revoked_and_cannot_reconnect() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(|site, text| match site {
        "paris" => {
            let data = text.lines().find(|l| l.starts_with("data = ")).expect("its folder");
            let ca = data.replace("data = ", "ca = ").replace("/paris\"", "/ca\"");
            format!("{ca}\n{text}")
        }
        _ => text,
    });
    let remove_self = json!({"ask": "remove-member", "member": paris});
    let refused = expect_reply(&cluster, paris, &remove_self, "error");
    assert!(str_field(&refused, "safer").starts_with("at another site: "), "{refused}");
    let removed =
        expect_reply(&cluster, paris, &json!({"ask": "remove-member", "member": rome}), "done");
    assert!(str_field(&removed, "text").contains("are revoked"), "{removed}");
    wait_for_log(&cluster, rome, "revoked");
    wait_for_status(&cluster, paris, "the others go on", |s| s["quorate"] == true);
    cluster.kill_agent(rome);
    cluster.start_agent(rome);
    wait_for_log(&cluster, paris, "connection refused: revoked");
}

#[test]
fn config_mismatch_blocks_formation_but_later_only_alarms() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let (same, other) = ("one-move-per = \"0s\"", "one-move-per = \"1s\"");
    let mut cluster = AgentCluster::new(|site, text| match site {
        "rome" => text.replace(same, other),
        _ => text,
    });
    for site in SITES {
        cluster.start_agent(site);
    }
    let assert_mismatch_reported = |cluster: &AgentCluster| {
        for (here, there) in [(paris, rome), (rome, paris)] {
            let status = wait_for_status(cluster, here, "the difference is named", |s| {
                find_member(s, there)["same_config"] == false
                    && alarms_json(s)
                        .contains(&format!("{there} has a different configuration file"))
            });
            assert!(alarms_json(&status).contains("tierce config diff"), "{status:#}");
        }
    };
    assert_mismatch_reported(&cluster);
    assert_eq!(
        fetch_status(&cluster, paris)["standing"],
        "unformed",
        "formed despite different files"
    );

    cluster.kill_agent(rome);
    cluster.replace_in_config(rome, other, same);
    cluster.start_agent(rome);
    wait_for_status(&cluster, paris, "founded on one file", is_cluster_formed);
    // After formation a mismatch blocks nothing, because the ledger's policy is authoritative.
    cluster.replace_in_config(rome, same, other);
    expect_reply(&cluster, rome, &json!({"ask": "reload"}), "done");
    assert_mismatch_reported(&cluster);
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    expect_reply(&cluster, paris, &move_request(paris), "done");
}

#[test]
fn unreadable_config_exits_with_restartable_code() {
    let (code, output) =
        AgentCluster::new(|_, text| text).run_agent_command(&["run", "--foreground"], ".");
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("Is a directory"), "{output}");
}

#[test]
fn unsafe_lease_times_fail_startup_and_show_the_numbers() {
    let cluster = AgentCluster::new(|_, text| {
        let unsafe_timing =
            "timing = { promise = \"1s\", watchdog = \"600ms\", stop-budget = \"500ms\" }";
        text.replace(
            "profile = \"metro-fast\"",
            &format!("profile = \"metro-fast\"\n{unsafe_timing}"),
        )
    });
    let (code, stderr) = cluster.run_agent_command(&["run", "--foreground"], "paris.toml");
    assert_eq!(code, Some(78), "{stderr}");
    // The error must show both sides of the violated inequality: the time needed for a stop (stop
    // budget, watchdog timeout with drift, and wake-up), and the usable lease.
    for word in ["I2", "1126 ms", "960.198 ms", "raise the promise time T"] {
        assert!(stderr.contains(word), "{word} is not in {stderr}");
    }
    assert!(stderr.contains("effect: nothing was started"), "{stderr}");
    assert!(!cluster.temp_path("paris/store").exists(), "a store was created");
}

pub(crate) fn write_script(cluster: &AgentCluster, path: &str, body: &str) {
    let path = cluster.temp_path(path);
    fs::create_dir_all(path.parent().expect("a directory")).expect("made");
    fs::write(&path, format!("#!/bin/sh\n{body}\n")).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("executable");
}

/// Returns the parent of the configured data directory.
pub(crate) fn cluster_dir_from_config(text: &str) -> String {
    let line = text.lines().find_map(|l| l.strip_prefix("data = \"")).expect("a data directory");
    line.trim_end_matches('"').rsplit_once('/').expect("a path").0.to_owned()
}

#[test]
fn hanging_handler_blocks_grants_to_its_site_with_reason() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|site, text| match site {
        "rome" => {
            let gate = format!(
                "[[ticket.gate]]\nhandler = [\"{}/hang\"]\ntimeout = \"300ms\"\n\
                 interval = \"400ms\"\n",
                cluster_dir_from_config(&text)
            );
            text + &gate
        }
        _ => text,
    });
    let pass_flag = cluster.temp_path("calm").display().to_string();
    let pids = cluster.temp_path("pids").display().to_string();
    write_script(
        &cluster,
        "hang",
        &format!("[ -e {pass_flag} ] && exit 0\necho $$ >>{pids}\nsleep 1000"),
    );
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    let reason = |s: &Value| s["tickets"][0]["sites"][rome].as_str().unwrap_or_default().to_owned();
    let status =
        wait_for_status(&cluster, paris, "the reason", |s| reason(s).contains("still running"));
    assert!(reason(&status).contains("hang was still running after 300ms"), "{status:#}");
    let refused = cluster.control_request(paris, &grant_request(rome, 2_000));
    assert_eq!(refused["code"], 113, "{refused}");
    assert!(refused.to_string().contains("still running after 300ms"), "{refused}");
    // The hanging handler must not delay grants to other sites, or leave processes behind.
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    fs::write(&pass_flag, "").expect("written");
    wait_for_status(&cluster, paris, "rome may hold", |s| reason(s).is_empty());
    expect_reply(&cluster, paris, &move_request(rome), "done");
    for pid in fs::read_to_string(&pids).expect("it was asked").lines() {
        let state = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        assert!(state.is_empty() || state.contains(") Z "), "handler {pid} still runs: {state}");
    }
}

/// Returns an OCF agent whose `stop` hangs for as long as its daemon is alive.
fn ocf_agent_with_hanging_stop(dir: &str) -> String {
    format!(
        r#"alive() {{ kill -0 "$(cat {dir}/daemon 2>/dev/null)" 2>/dev/null; }}
case $1 in
start) alive && exit 0; setsid sleep 1000 </dev/null >/dev/null 2>&1 & echo $! >{dir}/daemon;;
stop) alive || exit 0; sleep 1000;;
monitor|status) alive || exit 7;;
meta-data) cat <<'END'
<?xml version="1.0"?>
<resource-agent name="stubborn" version="1.0"><version>1.0</version>
<parameters/><actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s"/><action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
END
;;
esac"#
    )
}

#[test]
fn failed_stop_keeps_ticket_until_forced_revoke_kills_resource() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    // Use the `lan` profile (6 s promise, 2 s stop budget), so that a busy machine loses no lease
    // during the test.
    let mut cluster = AgentCluster::new(|site, text| match site {
        "rome" => {
            let dir = cluster_dir_from_config(&text);
            let text = text
                .replace("metro-fast", "lan")
                .replace("ocf:heartbeat:Dummy", "ocf:test:stubborn")
                .replace(
                    &format!("params = {{ state = \"{dir}/rome.state\" }}\n"),
                    "stop-timeout = \"2s\"\n",
                )
                .replace(&format!("record:{dir}/rome.record"), "kill");
            format!("ocf-root = \"{dir}/ocf\"\n{text}")
        }
        _ => text.replace("metro-fast", "lan"),
    });
    let root = cluster.temp_path("").display().to_string();
    let root = root.trim_end_matches('/');
    write_script(&cluster, "ocf/resource.d/test/stubborn", &ocf_agent_with_hanging_stop(root));
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", is_cluster_formed);
    let is_daemon_alive = || {
        let pid = fs::read_to_string(cluster.temp_path("daemon")).unwrap_or_default();
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        !stat.is_empty() && !stat.contains(") Z ")
    };
    expect_reply(&cluster, paris, &grant_request(rome, 20_000), "done");
    assert!(is_daemon_alive(), "granted and does not run");

    // The stop fails, so the ticket is not released, however long the command waits.
    let mut revocation = revoke_request();
    revocation["wait_ms"] = 20_000.into();
    let refused = cluster.control_request(paris, &revocation);
    assert!(refused["code"] == 1 && refused.to_string().contains("does not stop"), "{refused}");
    let held = fetch_web_ticket(&cluster, paris);
    assert_eq!(str_field(&held, "site"), rome, "{held:#}");
    assert!(is_daemon_alive(), "it was ended before its lease was over");
    wait_for_status(&cluster, rome, "an alarm", |s| alarms_json(s).contains("stop"));

    // In a forced revoke the voters stop extending the lease, and the guard kills the daemon before
    // it expires.
    let socket = cluster.temp_path("paris/control.sock");
    let forced_revoke =
        json!({"ask": "forced-revoke", "name": "web", "note": "it hangs", "wait_ms": 30_000});
    let revocation =
        std::thread::spawn(move || cluster::send_control_request(&socket, &forced_revoke));
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while fetch_web_ticket(&cluster, paris)["site"] == rome {
        assert!(Instant::now() < deadline, "it never expires\n{}", cluster.log_tails());
    }
    assert!(!is_daemon_alive(), "the ticket is free while it runs\n{}", cluster.log_tails());
    let events = fs::read_to_string(cluster.temp_path("rome/guard.events")).unwrap_or_default();
    assert!(events.contains("killed ticket="), "{events}");
    let done = revocation.join().expect("asked");
    assert_eq!(str_field(&done, "reply"), "done", "{done}\n{}", cluster.log_tails());
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    assert!(cluster.resource_runs_at(paris) && !is_daemon_alive());
    let forced_revoke = json!({"ask": "history", "name": "web", "limit": 20});
    let history = expect_reply(&cluster, paris, &forced_revoke, "history")["decisions"].to_string();
    // After the kill, the agent's release races with the expiry of the lease.
    let ends = ["expired", "lapsed", "released by rome"];
    assert!(ends.iter().any(|end| history.contains(end)), "{history}");
}
