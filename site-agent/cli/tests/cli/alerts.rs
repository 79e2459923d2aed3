//! Tests the packaged alert hooks with real daemons and real mail, HTTP and syslog servers.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::loopback::{LoopbackCluster, WAIT_TIMEOUT, retry_until_success};
use super::support::run_tierce_at;

const WORKSPACE_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The lease is long enough for a loaded machine. The hook blocks while the file `hang` exists.
const HANGING_HOOK_CONFIG: &str = "
[timing]
promise = '6s'
[[ticket]]
name = 'web'
mode = 'auto'
stop-budget = '300ms'
[[alert]]
name = 'hangs'
program = ['/bin/sh', '-c', 'while [ -e {dir}/hang ]; do sleep 0.5; done']
timeout = '1h'
";

fn packaged_hooks_config(ports: &[&str]) -> String {
    let hooks = format!("{WORKSPACE_ROOT}/deploy/files/usr/share/tierce/alerts");
    let [mail, web, syslog] = ports else { panic!("{ports:?}") };
    format!(
        r#"
[[alert]]
name = 'mail'
program = ['{hooks}/mail']
recipient = 'ops@example.net'
params.sendmail = 'msmtp --host=127.0.0.1 --port={mail}'
on = ['site']
[[alert]]
name = 'chat'
program = ['{hooks}/webhook']
recipient = 'http://127.0.0.1:{web}/hook'
params.header = 'X-Key: a"b\c'
[[alert]]
name = 'log'
program = ['{hooks}/syslog']
recipient = '127.0.0.1:{syslog}'
"#
    )
}

#[test]
fn packaged_hooks_report_failover_while_another_hook_hangs() {
    if !tierce_rig::has_root_and_programs(&["/usr/bin/msmtp", "/usr/bin/aiosmtpd", "/usr/bin/curl"])
    {
        return;
    }
    let mut cluster =
        LoopbackCluster::start(HANGING_HOOK_CONFIG, |dir| fs::write(dir.join("hang"), "").unwrap());
    let (dir, paris, rome) =
        (cluster.path(""), cluster.paris_socket.clone(), cluster.rome_socket.clone());
    let mut sink = Command::new("/usr/bin/python3");
    sink.arg(format!("{WORKSPACE_ROOT}/tests/alert-sink.py")).arg(&dir);
    let mut sink = sink.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let ports = BufReader::new(sink.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let wait_for_text = |expected: &str, text: &dyn Fn() -> String| {
        let found = tierce_rig::poll_until(WAIT_TIMEOUT, || {
            std::thread::sleep(std::time::Duration::from_millis(50));
            text().contains(expected).then_some(())
        });
        assert!(found.is_some(), "no {expected} in {}\n{}", text(), read("paris.log"));
    };
    let wait_for_alert = |name, expected| wait_for_text(expected, &|| read(name));
    let extra_config = packaged_hooks_config(&ports.split(' ').collect::<Vec<_>>());
    fs::write(dir.join("paris.toml"), read("paris.toml") + &extra_config).unwrap();
    run_tierce_at(&paris, &["config", "reload"]).assert_success();

    // The file `broken` makes the HTTP sink fail paris's webhook. Rome's status must report that
    // failure.
    fs::write(dir.join("broken"), "").unwrap();
    retry_until_success("the grant", || {
        run_tierce_at(&paris, &["tickets", "grant", "web", "--to", "rome"])
    });
    wait_for_text("paris: the alert chat fails: exit code 1", &|| {
        run_tierce_at(&rome, &["status"]).stdout
    });
    let test_run = run_tierce_at(&paris, &["alerts", "test", "--timeout", "2s"]);
    assert!(test_run.exit_code == 1 && test_run.stdout.contains("status 503"), "{test_run:?}");
    fs::remove_file(dir.join("broken")).unwrap();

    cluster.site_agents[1] = None;
    wait_for_alert("web", "web: granted to paris automatically");
    wait_for_alert("web", "degraded: rome cannot be reached");
    wait_for_alert("syslog", "of rome expired");
    wait_for_alert("mail", "of rome expired");
    assert!(read("syslog").lines().any(|l| l.starts_with("<28>") && l.contains("expired")));
    let mail = read("mail");
    assert!(mail.contains("RCPT ops@example.net") && mail.contains("Subject: [shop] session"));
    assert!(!mail.contains("granted"), "{mail}");
    let grants = || {
        let all = read("web");
        let all = all.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.filter(|e| e["change"] == "granted" && e["site"] == "paris").collect::<Vec<_>>()
    };
    let term = cluster.run_json_at_paris(&["tickets", "show", "web"])["term"].to_string();
    assert_eq!(grants()[0]["term"], term);
    let hanging_hook = &cluster.run_json_at_paris(&["alerts"])["alerts"][1];
    assert!(
        hanging_hook["sent"] == 0 && hanging_hook["waiting"].as_u64() > Some(3),
        "{hanging_hook}"
    );

    fs::remove_file(dir.join("hang")).unwrap();
    run_tierce_at(&paris, &["alerts", "test"]).assert_success();
    assert!(!run_tierce_at(&paris, &["status"]).stdout.contains("the alert"));

    // A restarted agent replays the ledger, but must not repeat any alert.
    let id = grants()[0]["id"].clone();
    cluster.site_agents[0] = None;
    fs::remove_dir_all(dir.join("paris/index")).unwrap();
    cluster.start_site(0);
    retry_until_success("the agent", || run_tierce_at(&paris, &["status", "--linear"]));
    run_tierce_at(&paris, &["alerts", "test"]).assert_success();
    assert_eq!(grants().iter().filter(|event| event["id"] == id).count(), 1);
    sink.wait().unwrap();
}

/// `ipmitool_path` does not exist, so the fence agent fails at once.
const FAILING_FENCE_CONFIG: &str = "
[[fence]]
site = 'rome'
[[fence.device]]
machine = 'r1'
agent = 'fence_ipmilan'
params = { ip = '127.0.0.1', ipport = '9', username = 'u', password = 'p', ipmitool_path = '/no' }
[[alert]]
name = 'log'
on = ['fencing']
program = ['/bin/sh', '-c', 'echo $TIERCE_ALERT_CHANGE $TIERCE_ALERT_SITE >>LOG']
";

#[test]
fn hook_receives_fencing_failure_and_operator_confirmation() {
    if !tierce_rig::has_root_and_programs(&["/usr/sbin/fence_ipmilan"]) {
        return;
    }
    let mut cluster = LoopbackCluster::start(
        &HANGING_HOOK_CONFIG.replace("mode =", "regrant = 'fenced'\nmode ="),
        |_| (),
    );
    let (paris, file, log) =
        (cluster.paris_socket.clone(), cluster.path("paris.toml"), cluster.path("log"));
    let extra_config = FAILING_FENCE_CONFIG.replace("LOG", log.to_str().unwrap());
    fs::write(&file, fs::read_to_string(&file).unwrap() + &extra_config).unwrap();
    run_tierce_at(&paris, &["config", "reload"]).assert_success();
    retry_until_success("the grant", || {
        run_tierce_at(&paris, &["tickets", "grant", "web", "--to", "rome"])
    });
    let wait_for_alert = |expected: &str| {
        let poll = || fs::read_to_string(&log).ok().filter(|all| all.contains(expected));
        let found = tierce_rig::poll_until(2 * WAIT_TIMEOUT, poll);
        assert!(found.is_some(), "no {expected}: {}", run_tierce_at(&paris, &["status"]).stdout);
    };
    cluster.site_agents[1] = None;
    wait_for_alert("failed rome");
    let confirm = ["--yes", "sites", "confirm-off", "rome", "--note", "it has burnt"];
    retry_until_success("the proof", || run_tierce_at(&paris, &confirm));
    wait_for_alert("proved");
}
