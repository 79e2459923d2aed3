//! Tests planned moves between single-machine sites, and the handovers that a failure causes.

use serde_json::json;

use crate::agent::cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    expect_reply, fetch_web_ticket, grant_request, is_cluster_formed, move_request, start_cluster,
    str_field, wait_for_status,
};
use crate::bad_input::{cluster_dir_from_config, write_script};

/// Paris's resource agent runs the shell commands in `prelude` before each action.
fn start_cluster_held_by_paris(
    prelude: &str,
    edit_config: impl Fn(String) -> String,
) -> AgentCluster {
    let mut cluster = AgentCluster::new(|site, text| {
        let text = text.replace("metro-fast", "lan");
        if site != "paris" {
            return text;
        }
        let root = format!("ocf-root = '{}/ocf'\n", cluster_dir_from_config(&text));
        root + &edit_config(text.replace("heartbeat:Dummy", "test:job"))
    });
    let body = format!(
        "cd {}; {prelude}\ncase $1 in start) touch paris.state;; stop) rm -f paris.state;; \
         monitor) [ -e paris.state ] || exit 7;; esac",
        cluster.temp_path("").display()
    );
    write_script(&cluster, "ocf/resource.d/test/job", &body);
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, "paris", "the cluster", is_cluster_formed);
    expect_reply(&cluster, "paris", &grant_request("paris", 20_000), "done");
    cluster
}

#[test]
fn a_move_and_a_shutdown_wait_for_a_stop_that_outlasts_the_lease() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let slow_stop = "[ $1 = stop -a -e paris.state ] && echo begun >>stops && sleep 9";
    let mut cluster = start_cluster_held_by_paris(slow_stop, |text| text);
    let plan =
        expect_reply(&cluster, paris, &json!({"ask": "plan", "name": "web", "to": rome}), "plan");
    expect_reply(&cluster, rome, &move_request(rome), "done");
    assert!(plan.to_string().contains("within 100 s"), "{plan}");
    expect_reply(&cluster, rome, &move_request(paris), "done");
    assert_eq!(cluster.terminate_agent(paris), Some(0), "{}", cluster.log_tails());
    wait_for_status(&cluster, rome, "rome takes over", |_| cluster.resource_runs_at(rome));
    assert_eq!(std::fs::read_to_string(cluster.temp_path("stops")).unwrap(), "begun\nbegun\n");
    assert_eq!(cluster.recorded_last_resort(paris), None);
}

#[test]
fn a_move_to_an_unfit_site_needs_force_or_a_repair() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = start_cluster(|_, text| text.replace("metro-fast", "lan"));
    let replace_agent = |site, from, to| {
        cluster.replace_in_config(site, from, to);
        expect_reply(&cluster, site, &json!({"ask": "reload"}), "done");
    };
    let break_standby = |standby, holder| {
        replace_agent(standby, "Dummy", "Absent");
        wait_for_status(&cluster, holder, "the report", |s| {
            s["findings"].to_string().contains("Absent")
        });
    };
    let term = expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done")["term"].clone();
    break_standby(rome, paris);
    let mut request = move_request(rome);
    request["wait_ms"] = 1_000.into();
    let refused = expect_reply(&cluster, paris, &request, "error");
    assert!(str_field(&refused, "error").contains("rome could not run it"), "{refused}");
    assert!(fetch_web_ticket(&cluster, paris)["term"] == term && cluster.resource_runs_at(paris));

    // The ledger still shows rome's fault for a moment after the repair. The move must wait for the
    // newer report instead of failing.
    replace_agent(rome, "Absent", "Dummy");
    let term = expect_reply(&cluster, paris, &move_request(rome), "done")["term"].as_u64();

    break_standby(paris, rome);
    let mut request = move_request(paris);
    request["ask"] = "force-move".into();
    expect_reply(&cluster, rome, &request, "error");
    wait_for_status(&cluster, rome, "the ticket has moved and come back", |s| {
        s["tickets"][0]["term"].as_u64() > term && cluster.resource_runs_at(rome)
    });
}

/// Shell commands for `start_cluster_held_by_paris` that make each monitor fail while the file
/// `fault` exists.
const FAILING_MONITOR_PRELUDE: &str = "[ $1 = monitor -a -e fault ] && exit 1";

fn with_fast_monitor(text: &str) -> String {
    text.replace(r#"monitor-interval = "1s""#, "monitor-interval = '100ms'")
}

#[test]
fn a_crash_loop_moves_the_ticket_once_its_hold_has_ended() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster =
        start_cluster_held_by_paris(FAILING_MONITOR_PRELUDE, |text| with_fast_monitor(&text));
    expect_reply(&cluster, paris, &json!({"ask": "hold", "name": "web", "note": "test"}), "done");
    std::fs::write(cluster.temp_path("fault"), "").unwrap();
    wait_for_status(&cluster, rome, "the finding", |s| {
        s["findings"].to_string().contains("start-failed")
    });
    let view = fetch_web_ticket(&cluster, paris);
    assert!(view["site"] == paris && view.to_string().contains("keep failing"), "{view:#}");
    expect_reply(&cluster, paris, &json!({"ask": "resume", "name": "web"}), "done");
    wait_for_status(&cluster, rome, "rome takes over", |_| cluster.resource_runs_at(rome));
}

#[test]
fn failed_stop_forces_handover_only_if_guard_resets_machine() {
    if !has_root_and_dummy_agent() {
        return;
    }
    // Once the file `fault` exists, the service ends and every action fails, so no stop can be
    // confirmed.
    let prelude = "[ -e fault ] && { rm -f paris.state; exit 1; }";
    let resetting = start_cluster_held_by_paris(prelude, |text| with_fast_monitor(&text));
    // With the last resort `kill`, nothing is certain to end the uncontained resource.
    let unprotected = start_cluster_held_by_paris(prelude, |text| {
        with_fast_monitor(&text)
            .replace(&format!("record:{}/paris.record", cluster_dir_from_config(&text)), "kill")
    });
    for cluster in [&unprotected, &resetting] {
        std::fs::write(cluster.temp_path("fault"), "").unwrap();
    }
    wait_for_status(&resetting, "rome", "rome takes over", |_| resetting.resource_runs_at("rome"));
    assert!(resetting.recorded_last_resort("paris").is_some(), "{}", resetting.log_tails());
    assert_eq!(fetch_web_ticket(&unprotected, "rome")["site"], "paris");
    assert!(!unprotected.read_log("paris").contains("by force"), "{}", unprotected.log_tails());
}

/// The tickets `web` and `www` both have a resource for the service, whose agent finds only the
/// instance that it has started under the same id.
#[test]
fn service_under_two_tickets_runs_at_one_site_and_fails_over() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = AgentCluster::new(|_, text| {
        let text = text.replace("heartbeat:Dummy", "test:job");
        let ticket = &text[text.find("[[ticket]]").unwrap()..];
        let twin = ticket.replace("\"web\"", "\"www\"").replace("\"dummy\"", "\"twin\"");
        format!("ocf-root = '{}/ocf'\n{text}\n{twin}", cluster_dir_from_config(&text))
    });
    let body = r#"own=$OCF_RESKEY_state.$OCF_RESOURCE_INSTANCE
case $1 in
start) touch $own $OCF_RESKEY_state;;
stop) rm -f $own $OCF_RESKEY_state;;
monitor) [ -e $own ] || exit 7;;
meta-data) echo '<resource-agent name="job"><parameters>
<parameter name="state" unique="1"/></parameters></resource-agent>';;
esac"#;
    write_script(&cluster, "ocf/resource.d/test/job", body);
    for site in SITES {
        cluster.start_agent(site);
    }
    wait_for_status(&cluster, paris, "the cluster", |s| {
        is_cluster_formed(s) && s["tickets"][1].is_object()
    });
    let runs = |cluster: &AgentCluster, site: &str| {
        ["dummy", "twin"].map(|id| cluster.temp_path(&format!("{site}.state.{id}")).exists())
    };
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let mut second_grant = grant_request(rome, 20_000);
    second_grant["name"] = "www".into();
    let refused = cluster.control_request(rome, &second_grant);
    cluster.assert_no_overlap();
    assert!(str_field(&refused, "error").contains("paris may run"), "{refused}");
    wait_for_status(&cluster, rome, "the second ticket joins the first", |s| {
        runs(&cluster, paris) == [true; 2]
            && s["findings"].to_string().contains("different tickets")
    });

    // A move of one ticket is refused before it stops anything, but both fail over together.
    wait_for_status(&cluster, paris, "rome is unfit for web", |s| {
        s["findings"].to_string().contains("as twin")
    });
    let mut request = move_request(rome);
    request["wait_ms"] = 1_000.into();
    let refused = expect_reply(&cluster, paris, &request, "error");
    assert!(str_field(&refused, "error").contains("rome could not run it"), "{refused}");
    cluster.kill_agent(paris);
    wait_for_status(&cluster, rome, "the takeover", |_| runs(&cluster, rome) == [true; 2]);
    // Later tests must not find the record of the second resource.
    assert_eq!(cluster.terminate_agent(rome), Some(0), "{}", cluster.log_tails());
}
