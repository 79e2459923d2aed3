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

use super::support::{Run, tierce_at};
use super::world::{Cluster, PATIENCE, until};

const GROUPS: [&str; 4] = ["storage", "db", "app", "web"];

/// Logs when a start or stop begins and ends. Files make it wait or fail.
const AGENT: &str = r#"#!/bin/sh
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

fn at(socket: &Path, line: &str) -> Run {
    tierce_at(socket, &line.split(' ').collect::<Vec<_>>())
}

/// The tickets of a group: web, web1, web2 and so on.
fn members(group: &str, size: usize) -> Vec<String> {
    [group.to_owned()].into_iter().chain((1..size).map(|n| format!("{group}{n}"))).collect()
}

fn install_agent(dir: &Path) {
    let script = dir.join("ocf/resource.d/test/slow");
    fs::create_dir_all(script.parent().unwrap()).unwrap();
    fs::write(&script, AGENT).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Paris runs these groups, each after the one before. A start or stop takes about `seconds`.
fn cluster(groups: &[&str], size: usize, seconds: f64) -> Cluster {
    let mut file = "[timing]\npromise = \"4s\"\nstop-budget = \"2s\"\n".to_owned();
    for (g, group) in groups.iter().enumerate() {
        let after = Vec::from_iter(groups[..g].last().map(|first| format!("all-{first}")));
        for (n, name) in members(group, size).iter().enumerate() {
            // Agents remember the parameters of an id in /run, which all tests share.
            let takes = seconds * (0.6 + 0.1 * (g + n) as f64);
            let _ = write!(
                file,
                "[[ticket]]\nname = \"{name}\"\nmode = \"auto\"\ngroup = \"all-{group}\"\n\
                 accept-uncontained = ['*']\n\
                 after = {after:?}\n[[ticket.resource]]\nid = \"{name}-{size}-{seconds}\"\n\
                 agent = \"ocf:test:slow\"\n\
                 params = {{ site = \"{{site}}\", takes = \"{takes:.2}\" }}\n"
            );
        }
    }
    let c = Cluster::form(&file, install_agent);
    for group in groups {
        std::thread::scope(|scope| {
            for name in members(group, size) {
                let (paris, line) = (&c.paris, format!("tickets grant {name} --to paris"));
                scope.spawn(move || until("the grant", || at(paris, &line)));
            }
        });
    }
    until("rome is ready", || at(&c.rome, "sites evacuate paris --plan"));
    c
}

fn declared(c: &Cluster) -> Value {
    c.json(&["status", "--linear"]);
    c.json(&["sites", "--name", "paris"])["members"][0]["declared"].clone()
}

/// An evacuation of paris, during which one action hangs.
struct Running<'a> {
    c: &'a Cluster,
    action: &'a str,
    child: Child,
}

impl<'a> Running<'a> {
    fn until(c: &'a Cluster, action: &'a str, socket: &Path, verb: &str) -> Self {
        fs::write(c.at("log"), "").unwrap();
        fs::write(c.at(&format!("hang-{action}")), "").unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tierce"))
            .args(["-o", "json", "sites", verb, "paris", "--socket"])
            .arg(socket)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(c.at("said")).unwrap())
            .spawn()
            .unwrap();
        wait_for(action, PATIENCE, || read(c, "log").contains(action));
        Self { c, action, child }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).unwrap();
    }

    fn finish(self) -> Run {
        fs::remove_file(self.c.at(&format!("hang-{}", self.action))).unwrap();
        let output = self.child.wait_with_output().unwrap();
        Run { err: read(self.c, "said"), ..Run::of(&output, &[]) }
    }
}

fn read(c: &Cluster, file: &str) -> String {
    fs::read_to_string(c.at(file)).unwrap()
}

/// Each of the 20 services stops before it starts elsewhere, and after the previous group runs.
fn assert_order(log: &str, from: &str, to: &str) {
    assert_eq!(log.lines().count(), 20 * 4, "{log}");
    let when = |what, name: &String, site| log.find(&format!("{what}-{name}-{site}")).unwrap();
    let mut before = 0;
    for group in GROUPS.map(|group| members(group, 5)) {
        for name in &group {
            assert!(before <= when("begin stop", name, from), "{name} is early: {log}");
            assert!(when("end stop", name, from) < when("begin start", name, to), "{log}");
        }
        before = group.iter().map(|name| when("end start", name, to)).max().unwrap();
    }
}

/// Whether an evacuation took between `least` and `most` times its prediction.
fn is_as_predicted(report: &Value, least: f64, most: f64) -> bool {
    let time = &report["plan"]["predicted"];
    let [low, high, took] =
        [&time["low_ms"], &time["high_ms"], &report["took_ms"]].map(|ms| ms.as_f64().unwrap());
    println!("took {took} ms, predicted {time}");
    (low * least..=high * most).contains(&took)
}

#[test]
fn twenty_tickets_leave_and_return_in_order_and_in_the_predicted_time() {
    let c = cluster(&GROUPS, 5, 0.25);
    let plan = at(&c.paris, "sites evacuate paris --plan").ok().out;
    assert!(plan.contains("some stops were never measured"), "{plan}");
    for (n, basis) in ["stop-budget", "estimated", "measured"].into_iter().enumerate() {
        let (from, to, verb, state) =
            [("paris", "rome", "evacuate", "outage"), ("rome", "paris", "failback", "normal")]
                [n % 2];
        fs::write(c.at("log"), "").unwrap();
        // Each site plans with what the other one has measured.
        let socket = [&c.paris, &c.rome][n / 2];
        let run = at(socket, &format!("-o json sites {verb} paris")).ok();
        assert!(run.err.contains("step 4 of 4"), "{run:#?}");
        assert_eq!(declared(&c), state);
        assert_order(&read(&c, "log"), from, to);
        assert_eq!(run.json()["plan"]["predicted"]["basis"], basis);
        assert!(is_as_predicted(&run.json(), 0.3, 3.0));
    }
}

#[test]
fn a_failed_stop_or_start_keeps_the_later_tickets_in_place() {
    let c = cluster(&["db", "web"], 1, 0.0);
    at(&c.paris, "sites evacuate zurich").failed(105);
    at(&c.paris, "sites evacuate paris --except bd").failed(105);
    at(&c.paris, "sites evacuate paris --to paris").failed(113);
    assert!(at(&c.paris, "sites evacuate paris --plan -o yaml").ok().out.contains("to: \"rome\""));

    fs::write(c.at("fail-stop-db-paris"), "").unwrap();
    let run = at(&c.rome, "sites evacuate paris").failed(1);
    println!("{}{}", run.err, run.out);
    assert!(run.err.contains("db does not stop at paris") && run.out.contains("not begun"));
    at(&c.rome, "sites evacuate paris").failed(113);
    assert!(
        at(&c.rome, "sites evacuate paris --only all-web").failed(113).err.contains("run first")
    );
    assert!(!read(&c, "log").contains("rome") && c.at("runs-web-paris").exists());
    fs::remove_file(c.at("fail-stop-db-paris")).unwrap();
    wait_for("the move ends", PATIENCE, || c.at("runs-db-rome").exists());
    until("the way back", || at(&c.rome, "sites failback paris"));

    fs::write(c.at("fail-start-db-rome"), "").unwrap();
    let report = at(&c.rome, "sites evacuate paris -o json").failed(1).json();
    assert_eq!(report["moves"]["db"]["result"], "failed");
    assert_eq!(report["holders"]["web"], "paris");
    wait_for("rome hands db back", PATIENCE, || c.at("runs-db-paris").exists());
    assert!(at(&c.rome, "sites evacuate paris --except db").ok().out.contains("paris keeps db"));
    assert!(c.at("runs-web-rome").exists());
    assert_eq!(declared(&c), "normal");
}

#[test]
fn one_evacuation_runs_at_a_time_and_continues_after_a_signal() {
    let c = cluster(&["db", "web"], 1, 0.0);
    let first = Running::until(&c, "start-db-rome", &c.paris, "evacuate");
    assert!(at(&c.rome, "sites evacuate rome").failed(113).err.contains("another evacuation"));
    first.signal(Signal::SIGHUP);
    first.signal(Signal::SIGINT);
    wait_for("the signal arrives", PATIENCE, || {
        read(&c, "said").contains("ending after this step")
    });
    let split = json!({ "db": "rome", "web": "paris" });
    assert_eq!(first.finish().failed(130).json()["holders"], split);
    assert!(at(&c.rome, "sites evacuate paris").ok().out.contains("1 of 1 tickets"));

    let killed = Running::until(&c, "start-db-paris", &c.paris, "failback");
    killed.signal(Signal::SIGKILL);
    assert!(at(&c.rome, "sites failback paris").failed(113).err.contains("--break-lock"));
    let again = "sites failback paris --break-lock";
    assert!(at(&c.paris, again).failed(113).err.contains("db must run first"));
    killed.finish();
    until("the way back", || at(&c.rome, again));

    let overruled = Running::until(&c, "start-db-rome", &c.paris, "evacuate");
    at(&c.rome, &format!("{again} --except db")).ok();
    assert_eq!(overruled.finish().failed(113).json()["holders"], split);

    // Two opposite commands begin together. If both ran, the tickets would change places.
    fs::write(c.at("hang-start-db-paris"), "").unwrap();
    fs::write(c.at("hang-start-web-rome"), "").unwrap();
    let (tell, ended) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| tell.send(at(&c.paris, "sites evacuate paris")));
        scope.spawn(|| tell.send(at(&c.rome, "sites evacuate rome")));
        assert!(ended.recv().unwrap().failed(113).err.contains("another evacuation"));
        fs::remove_file(c.at("hang-start-db-paris")).unwrap();
        fs::remove_file(c.at("hang-start-web-rome")).unwrap();
    });
}

#[test]
fn the_way_back_survives_the_loss_of_the_site_during_its_evacuation() {
    let mut c = cluster(&["db", "web"], 1, 0.0);
    let paris = c.sites[0].take();
    let running = Running::until(&c, "start-db-rome", &c.paris, "evacuate");
    drop(paris);
    fs::remove_file(c.at("runs-web-paris")).unwrap();
    assert_eq!(running.finish().failed(112).json()["holders"], json!({}));
    wait_for("web fails over", PATIENCE, || c.at("runs-web-rome").exists());
    until("the outage", || at(&c.rome, "sites evacuate paris --break-lock"));
    assert!(at(&c.rome, "sites failback paris").failed(113).err.contains("not connected"));
    c.start_site(0);
    until("the way back", || at(&c.rome, "sites failback paris"));
    assert!(c.at("runs-db-paris").exists() && c.at("runs-web-paris").exists());
    assert_eq!(at(&c.rome, "sites failback paris --plan -o json").json()["records"], json!([]));
}

#[test]
fn the_site_takes_its_tickets_back_if_the_new_site_is_lost() {
    let mut c = cluster(&["db", "web"], 1, 0.0);
    let rome = c.sites[1].take();
    let running = Running::until(&c, "start-db-rome", &c.paris, "evacuate");
    drop(rome);
    let report = running.finish().failed(113).json();
    assert_eq!(report["holders"], json!({ "db": "paris", "web": "paris" }));
    wait_for("db fails over", PATIENCE, || c.at("runs-db-paris").exists());
    assert!(!read(&c, "log").contains("web"));
}
