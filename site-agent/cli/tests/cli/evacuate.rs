//! `tierce sites evacuate` with real daemons.

mod lab;

use std::fmt::Write as _;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tierce_tests::wait::wait_for;

use super::loopback::{LoopbackCluster, WAIT_TIMEOUT, retry_until_success};
use super::support::{CommandOutput, run_tierce_at};

const TICKET_GROUPS: [&str; 4] = ["storage", "db", "app", "web"];

/// Logs the beginning and end of each start and stop. Files named `hang-*` and `fail-*` block or
/// fail the matching action.
const RESOURCE_AGENT_SCRIPT: &str = r#"#!/bin/sh
[ "$1" = meta-data ] && exec echo '<resource-agent name="slow"><parameters/><actions/>
</resource-agent>'
cd "$OCF_ROOT/.." || exit 1
it=${OCF_RESOURCE_INSTANCE%%-*}-$OCF_RESKEY_site
case "$1" in
monitor) [ -f "runs-$it" ] || exit 7 ;;
start | stop)
  [ "$1" = stop ] && [ ! -f "runs-$it" ] && exit 0
  [ -f "fail-$1-$it" ] && exit 1
  echo "begin $1-$it" >> log
  while [ -f "hang-$1-$it" ]; do sleep 0.05; done
  [ "$1" = stop ] && takes=$OCF_RESKEY_stop_takes
  sleep "${takes:-$OCF_RESKEY_takes}"
  if [ "$1" = start ]; then : > "runs-$it"; else rm "runs-$it"; fi
  echo "end $1-$it" >> log ;;
esac
"#;

fn run_tierce_line(socket: &Path, line: &str) -> CommandOutput {
    run_tierce_at(socket, &line.split(' ').collect::<Vec<_>>())
}

/// The tickets of a group: web, web1, web2 and so on.
fn ticket_names(group: &str, size: usize) -> Vec<String> {
    [group.to_owned()].into_iter().chain((1..size).map(|n| format!("{group}{n}"))).collect()
}

fn install_resource_agent(dir: &Path) {
    let script = dir.join("ocf/resource.d/test/slow");
    fs::create_dir_all(script.parent().unwrap()).unwrap();
    fs::write(&script, RESOURCE_AGENT_SCRIPT).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Grants `group_size` tickets per group to paris. Each group depends on the previous one. A start
/// or stop takes about `action_secs`.
fn start_cluster(groups: &[&str], group_size: usize, action_secs: f64) -> LoopbackCluster {
    let mut file = "[timing]\npromise = \"4s\"\nstop-budget = \"2s\"\n".to_owned();
    for (g, group) in groups.iter().enumerate() {
        let after = Vec::from_iter(groups[..g].last().map(|first| format!("all-{first}")));
        for (n, name) in ticket_names(group, group_size).iter().enumerate() {
            let duration = action_secs * (0.6 + 0.1 * (g + n) as f64);
            // The resource id includes `group_size` and `action_secs`, so that tests with different
            // parameters use different ids. Agents store each id's parameters in /run, which all
            // tests share.
            let _ = write!(
                file,
                "[[ticket]]\nname = \"{name}\"\nmode = \"auto\"\ngroup = \"all-{group}\"\n\
                 accept-uncontained = ['*']\n\
                 after = {after:?}\n[[ticket.resource]]\nid \
                 = \"{name}-{group_size}-{action_secs}\"\n\
                 agent = \"ocf:test:slow\"\n\
                 params = {{ site = \"{{site}}\", takes = \"{duration:.2}\" }}\n"
            );
        }
    }
    let cluster = LoopbackCluster::start(&file, install_resource_agent);
    for group in groups {
        std::thread::scope(|scope| {
            for name in ticket_names(group, group_size) {
                let (paris, line) =
                    (&cluster.paris_socket, format!("tickets grant {name} --to paris"));
                scope.spawn(move || {
                    retry_until_success("the grant", || run_tierce_line(paris, &line))
                });
            }
        });
    }
    retry_until_success("rome is ready", || {
        run_tierce_line(&cluster.rome_socket, "sites evacuate paris --plan")
    });
    cluster
}

fn declared_state_of_paris(cluster: &LoopbackCluster) -> Value {
    cluster.run_json_at_paris(&["status", "--linear"]);
    cluster.run_json_at_paris(&["sites", "--name", "paris"])["members"][0]["declared"].clone()
}

/// A running evacuation or failback of paris, in which one resource action hangs until the test
/// unblocks it.
struct StalledEvacuation<'a> {
    cluster: &'a LoopbackCluster,
    blocked_action: &'a str,
    child: Child,
}

impl<'a> StalledEvacuation<'a> {
    fn start(cluster: &'a LoopbackCluster, action: &'a str, socket: &Path, verb: &str) -> Self {
        fs::write(cluster.path("log"), "").unwrap();
        fs::write(cluster.path(&format!("hang-{action}")), "").unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tierce"))
            .args(["-o", "json", "sites", verb, "paris", "--socket"])
            .arg(socket)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(cluster.path("said")).unwrap())
            .spawn()
            .unwrap();
        wait_for(action, WAIT_TIMEOUT, || read_file(cluster, "log").contains(action));
        Self { cluster, blocked_action: action, child }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).unwrap();
    }

    fn unblock_and_wait(self) -> CommandOutput {
        fs::remove_file(self.cluster.path(&format!("hang-{}", self.blocked_action))).unwrap();
        let output = self.child.wait_with_output().unwrap();
        CommandOutput {
            stderr: read_file(self.cluster, "said"),
            ..CommandOutput::from_output(&output, &[])
        }
    }
}

fn read_file(cluster: &LoopbackCluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap()
}

/// Asserts that each of the 20 services stopped at `from` before it started at `to`, and that it
/// began to stop only after the whole previous group had started.
fn assert_move_order(log: &str, from: &str, to: &str) {
    assert_eq!(log.lines().count(), 20 * 4, "{log}");
    let log_offset =
        |event, name: &String, site| log.find(&format!("{event}-{name}-{site}")).unwrap();
    let mut previous_group_end = 0;
    for group in TICKET_GROUPS.map(|group| ticket_names(group, 5)) {
        for name in &group {
            assert!(
                previous_group_end <= log_offset("begin stop", name, from),
                "{name} is early: {log}"
            );
            assert!(
                log_offset("end stop", name, from) < log_offset("begin start", name, to),
                "{log}"
            );
        }
        previous_group_end =
            group.iter().map(|name| log_offset("end start", name, to)).max().unwrap();
    }
}

/// True if the run's duration lies between `min_factor` times the predicted lower bound and
/// `max_factor` times the predicted upper bound.
fn is_within_prediction(report: &Value, min_factor: f64, max_factor: f64) -> bool {
    let time = &report["plan"]["predicted"];
    let [low, took] = [&time["low_ms"], &report["took_ms"]].map(|ms| ms.as_f64().unwrap());
    let high =
        if time["basis"] == "unknown" { f64::INFINITY } else { time["high_ms"].as_f64().unwrap() };
    println!("took {took} ms, predicted {time}, moves {}", report["moves"]);
    (low * min_factor..=high * max_factor).contains(&took)
}

#[test]
fn evacuation_and_failback_keep_order_and_predicted_time() {
    let cluster = start_cluster(&TICKET_GROUPS, 5, 0.25);
    let plan = run_tierce_line(&cluster.paris_socket, "sites evacuate paris --plan")
        .assert_success()
        .stdout;
    assert!(plan.contains("some stops were never measured"), "{plan}");
    for (n, basis) in ["stop-budget", "estimated", "measured"].into_iter().enumerate() {
        let (from, to, verb, state) =
            [("paris", "rome", "evacuate", "outage"), ("rome", "paris", "failback", "normal")]
                [n % 2];
        fs::write(cluster.path("log"), "").unwrap();
        // The third run goes through rome, to check that it plans with the durations measured in
        // the runs through paris.
        let socket = [&cluster.paris_socket, &cluster.rome_socket][n / 2];
        let run = run_tierce_line(socket, &format!("-o json sites {verb} paris")).assert_success();
        assert!(run.stderr.contains("step 4 of 4"), "{run:#?}");
        assert_eq!(declared_state_of_paris(&cluster), state);
        assert_move_order(&read_file(&cluster, "log"), from, to);
        assert_eq!(run.parse_json()["plan"]["predicted"]["basis"], basis);
        assert!(is_within_prediction(&run.parse_json(), 0.3, 3.0));
    }
}

#[test]
fn failed_stop_or_start_leaves_later_tickets_in_place() {
    let cluster = start_cluster(&["db", "web"], 1, 0.0);
    run_tierce_line(&cluster.paris_socket, "sites evacuate zurich").assert_failure(105);
    run_tierce_line(&cluster.paris_socket, "sites evacuate paris --except bd").assert_failure(105);
    run_tierce_line(&cluster.paris_socket, "sites evacuate paris --to paris").assert_failure(113);
    assert!(
        run_tierce_line(&cluster.paris_socket, "sites evacuate paris --plan -o yaml")
            .assert_success()
            .stdout
            .contains("to: \"rome\"")
    );

    fs::write(cluster.path("fail-stop-db-paris"), "").unwrap();
    let run = run_tierce_line(&cluster.rome_socket, "sites evacuate paris").assert_failure(1);
    println!("{}{}", run.stderr, run.stdout);
    assert!(run.stderr.contains("db does not stop at paris") && run.stdout.contains("not begun"));
    run_tierce_line(&cluster.rome_socket, "sites evacuate paris").assert_failure(113);
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites evacuate paris --only all-web")
            .assert_failure(113)
            .stderr
            .contains("run first")
    );
    assert!(
        !read_file(&cluster, "log").contains("rome") && cluster.path("runs-web-paris").exists()
    );
    fs::remove_file(cluster.path("fail-stop-db-paris")).unwrap();
    wait_for("the move ends", WAIT_TIMEOUT, || cluster.path("runs-db-rome").exists());
    retry_until_success("the way back", || {
        run_tierce_line(&cluster.rome_socket, "sites failback paris")
    });

    fs::write(cluster.path("fail-start-db-rome"), "").unwrap();
    let report = run_tierce_line(&cluster.rome_socket, "sites evacuate paris -o json")
        .assert_failure(1)
        .parse_json();
    assert_eq!(report["moves"]["db"]["result"], "failed");
    assert_eq!(report["holders"]["web"], "paris");
    wait_for("rome hands db back", WAIT_TIMEOUT, || cluster.path("runs-db-paris").exists());
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites evacuate paris --except db")
            .assert_success()
            .stdout
            .contains("paris keeps db")
    );
    assert!(cluster.path("runs-web-rome").exists());
    assert_eq!(declared_state_of_paris(&cluster), "normal");
}

#[test]
fn evacuation_is_exclusive_and_resumable_after_signal() {
    let cluster = start_cluster(&["db", "web"], 1, 0.0);
    let first =
        StalledEvacuation::start(&cluster, "start-db-rome", &cluster.paris_socket, "evacuate");
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites evacuate rome")
            .assert_failure(113)
            .stderr
            .contains("another evacuation")
    );
    first.signal(Signal::SIGHUP);
    first.signal(Signal::SIGINT);
    wait_for("the signal arrives", WAIT_TIMEOUT, || {
        read_file(&cluster, "said").contains("ending after this step")
    });
    let split = json!({ "db": "rome", "web": "paris" });
    assert_eq!(first.unblock_and_wait().assert_failure(130).parse_json()["holders"], split);
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites evacuate paris")
            .assert_success()
            .stdout
            .contains("1 of 1 tickets")
    );

    let killed =
        StalledEvacuation::start(&cluster, "start-db-paris", &cluster.paris_socket, "failback");
    killed.signal(Signal::SIGKILL);
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites failback paris")
            .assert_failure(113)
            .stderr
            .contains("--break-lock")
    );
    let break_lock = "sites failback paris --break-lock";
    assert!(
        run_tierce_line(&cluster.paris_socket, break_lock)
            .assert_failure(113)
            .stderr
            .contains("db must run first")
    );
    killed.unblock_and_wait();
    retry_until_success("the way back", || run_tierce_line(&cluster.rome_socket, break_lock));

    let overruled =
        StalledEvacuation::start(&cluster, "start-db-rome", &cluster.paris_socket, "evacuate");
    run_tierce_line(&cluster.rome_socket, &format!("{break_lock} --except db")).assert_success();
    assert_eq!(overruled.unblock_and_wait().assert_failure(113).parse_json()["holders"], split);

    // Evacuate both sites at once. One command must be refused, because the tickets would otherwise
    // swap sites.
    fs::write(cluster.path("hang-start-db-paris"), "").unwrap();
    fs::write(cluster.path("hang-start-web-rome"), "").unwrap();
    let (result_tx, results) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            result_tx.send(run_tierce_line(&cluster.paris_socket, "sites evacuate paris"))
        });
        scope
            .spawn(|| result_tx.send(run_tierce_line(&cluster.rome_socket, "sites evacuate rome")));
        assert!(results.recv().unwrap().assert_failure(113).stderr.contains("another evacuation"));
        fs::remove_file(cluster.path("hang-start-db-paris")).unwrap();
        fs::remove_file(cluster.path("hang-start-web-rome")).unwrap();
    });
}

#[test]
fn failback_works_after_source_site_is_lost_mid_evacuation() {
    let mut cluster = start_cluster(&["db", "web"], 1, 0.0);
    let paris = cluster.site_agents[0].take();
    let running =
        StalledEvacuation::start(&cluster, "start-db-rome", &cluster.paris_socket, "evacuate");
    drop(paris);
    fs::remove_file(cluster.path("runs-web-paris")).unwrap();
    assert_eq!(running.unblock_and_wait().assert_failure(112).parse_json()["holders"], json!({}));
    wait_for("web fails over", WAIT_TIMEOUT, || cluster.path("runs-web-rome").exists());
    retry_until_success("the outage", || {
        run_tierce_line(&cluster.rome_socket, "sites evacuate paris --break-lock")
    });
    assert!(
        run_tierce_line(&cluster.rome_socket, "sites failback paris")
            .assert_failure(113)
            .stderr
            .contains("not connected")
    );
    cluster.start_site(0);
    retry_until_success("the way back", || {
        run_tierce_line(&cluster.rome_socket, "sites failback paris")
    });
    assert!(cluster.path("runs-db-paris").exists() && cluster.path("runs-web-paris").exists());
    assert_eq!(
        run_tierce_line(
            &cluster.rome_socket,
            "sites failback paris --plan -o \
             json"
        )
        .parse_json()["records"],
        json!([])
    );
}

#[test]
fn tickets_return_if_target_site_is_lost_mid_evacuation() {
    let mut cluster = start_cluster(&["db", "web"], 1, 0.0);
    let rome = cluster.site_agents[1].take();
    let running =
        StalledEvacuation::start(&cluster, "start-db-rome", &cluster.paris_socket, "evacuate");
    drop(rome);
    let report = running.unblock_and_wait().assert_failure(113).parse_json();
    assert_eq!(report["holders"], json!({ "db": "paris", "web": "paris" }));
    wait_for("db fails over", WAIT_TIMEOUT, || cluster.path("runs-db-paris").exists());
    assert!(!read_file(&cluster, "log").contains("web"));
}
