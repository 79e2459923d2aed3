//! Planned moves between single machines, and the moves that a failure causes.

use serde_json::json;

use crate::agent::asking::{formed, grant, move_to, must, quorate, text, ticket, until};
use crate::agent::cluster::{Cluster, SITES, may_run};
use crate::bad_input::{dir_in, script};

/// Paris serves. Its resource runs the shell commands `prelude` before each action.
fn serve_at_paris(prelude: &str, change: impl Fn(String) -> String) -> Cluster {
    let mut cluster = Cluster::new(|site, text| {
        let text = text.replace("metro-fast", "lan");
        if site != "paris" {
            return text;
        }
        let root = format!("ocf-root = '{}/ocf'\n", dir_in(&text));
        root + &change(text.replace("heartbeat:Dummy", "test:job"))
    });
    let body = format!(
        "cd {}; {prelude}\ncase $1 in start) touch paris.state;; stop) rm -f paris.state;; \
         monitor) [ -e paris.state ] || exit 7;; esac",
        cluster.path("").display()
    );
    script(&cluster, "ocf/resource.d/test/job", &body);
    for site in SITES {
        cluster.start(site);
    }
    until(&cluster, "paris", "the cluster", quorate);
    must(&cluster, "paris", &grant("paris", 20_000), "done");
    cluster
}

#[test]
fn a_move_and_a_shutdown_wait_for_a_stop_that_outlasts_the_lease() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let slow_stop = "[ $1 = stop -a -e paris.state ] && echo begun >>stops && sleep 9";
    let mut cluster = serve_at_paris(slow_stop, |text| text);
    let plan = must(&cluster, paris, &json!({"ask": "plan", "name": "web", "to": rome}), "plan");
    must(&cluster, rome, &move_to(rome), "done");
    assert!(plan.to_string().contains("within 100 s"), "{plan}");
    must(&cluster, rome, &move_to(paris), "done");
    assert_eq!(cluster.terminate(paris), Some(0), "{}", cluster.logs());
    until(&cluster, rome, "rome takes over", |_| cluster.runs_at(rome));
    assert_eq!(std::fs::read_to_string(cluster.path("stops")).unwrap(), "begun\nbegun\n");
    assert_eq!(cluster.last_resort_of(paris), None);
}

#[test]
fn a_move_to_an_unfit_site_needs_force_or_a_repair() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = formed(|_, text| text.replace("metro-fast", "lan"));
    let replace_agent = |site, from, to| {
        cluster.edit(site, from, to);
        must(&cluster, site, &json!({"ask": "reload"}), "done");
    };
    let break_standby = |standby, holder| {
        replace_agent(standby, "Dummy", "Absent");
        until(&cluster, holder, "the report", |s| s["findings"].to_string().contains("Absent"));
    };
    let term = must(&cluster, paris, &grant(paris, 20_000), "done")["term"].clone();
    break_standby(rome, paris);
    let mut request = move_to(rome);
    request["wait_ms"] = 1_000.into();
    let refused = must(&cluster, paris, &request, "error");
    assert!(text(&refused, "error").contains("rome could not run it"), "{refused}");
    assert!(ticket(&cluster, paris)["term"] == term && cluster.runs_at(paris));

    // The report of the fault outlasts the repair for a moment.
    replace_agent(rome, "Absent", "Dummy");
    let term = must(&cluster, paris, &move_to(rome), "done")["term"].as_u64();

    break_standby(paris, rome);
    let mut request = move_to(paris);
    request["ask"] = "force-move".into();
    must(&cluster, rome, &request, "error");
    until(&cluster, rome, "the ticket has moved and come back", |s| {
        s["tickets"][0]["term"].as_u64() > term && cluster.runs_at(rome)
    });
}

/// Paris's resource fails each monitor while the file `fault` exists.
const CRASH: &str = "[ $1 = monitor -a -e fault ] && exit 1";

fn monitor_often(text: &str) -> String {
    text.replace(r#"monitor-interval = "1s""#, "monitor-interval = '100ms'")
}

#[test]
fn a_crash_loop_moves_the_ticket_once_its_hold_has_ended() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = serve_at_paris(CRASH, |text| monitor_often(&text));
    must(&cluster, paris, &json!({"ask": "hold", "name": "web", "note": "test"}), "done");
    std::fs::write(cluster.path("fault"), "").unwrap();
    until(&cluster, rome, "the finding", |s| s["findings"].to_string().contains("start-failed"));
    let view = ticket(&cluster, paris);
    assert!(view["site"] == paris && view.to_string().contains("keep failing"), "{view:#}");
    must(&cluster, paris, &json!({"ask": "resume", "name": "web"}), "done");
    until(&cluster, rome, "rome takes over", |_| cluster.runs_at(rome));
}

#[test]
fn a_handover_whose_stop_fails_is_forced_only_if_the_guard_resets_the_machine() {
    if !may_run() {
        return;
    }
    // The service has ended, but its stop fails, so nothing proves that.
    let prelude = "[ -e fault ] && { rm -f paris.state; exit 1; }";
    let resetting = serve_at_paris(prelude, |text| monitor_often(&text));
    // This site has only accepted the risk.
    let unprotected = serve_at_paris(prelude, |text| {
        monitor_often(&text).replace(&format!("record:{}/paris.record", dir_in(&text)), "kill")
    });
    for cluster in [&unprotected, &resetting] {
        std::fs::write(cluster.path("fault"), "").unwrap();
    }
    until(&resetting, "rome", "rome takes over", |_| resetting.runs_at("rome"));
    assert!(resetting.last_resort_of("paris").is_some(), "{}", resetting.logs());
    assert_eq!(ticket(&unprotected, "rome")["site"], "paris");
    assert!(!unprotected.log("paris").contains("by force"), "{}", unprotected.logs());
}
