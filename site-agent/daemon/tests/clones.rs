//! Tests a copy of a site's machine that runs beside the original.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tierce_rig::ChildProcess;
use tierce_rig::builder::free_loopback_addresses;
use tierce_tests::wait::{ok_if, wait_for};

use crate::agent::cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    expect_reply, grant_request, is_cluster_formed, move_request, start_cluster, str_field,
    unchanged_config, wait_for_status,
};

/// Copies the files of paris into the folder `clone`. Returns the clone's address.
fn copy_paris(cluster: &AgentCluster) -> String {
    let (from, to) = (cluster.temp_path("paris"), cluster.temp_path("clone"));
    assert!(Command::new("cp").arg("-a").arg(&from).arg(&to).status().unwrap().success());
    let address = free_loopback_addresses(1).unwrap()[0].to_string();
    let text = fs::read_to_string(cluster.temp_path("paris.toml")).unwrap();
    let mut config: toml::Table =
        text.replace(from.to_str().unwrap(), to.to_str().unwrap()).parse().unwrap();
    config.insert("listen".into(), address.as_str().into());
    config.insert("guard".into(), toml::toml! { last-resort = "off" }.into());
    fs::write(cluster.temp_path("clone.toml"), config.to_string()).unwrap();
    address
}

/// The clone gets its own `/run`, as another machine has.
fn start_clone(cluster: &AgentCluster) -> ChildProcess {
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", r#"mount -t tmpfs none /run && exec "$@""#, "-"]);
    command.args([env!("CARGO_BIN_EXE_tierce-agent"), "run", "--foreground", "--config"]);
    command.arg(cluster.temp_path("clone.toml"));
    ChildProcess::spawn(&mut command, &cluster.temp_path("clone.log")).unwrap()
}

fn has_finding(status: &Value, text: &str) -> bool {
    status["findings"].to_string().contains(text)
}

#[test]
fn clone_is_named_and_never_replaces_the_original() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(unchanged_config);
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    let address = copy_paris(&cluster);
    let clone = start_clone(&cluster);
    let status = wait_for_status(&cluster, paris, "the original learns of its clone", |status| {
        has_finding(status, &format!("a clone of paris runs at {address}"))
    });
    let original = status["members"][0]["addresses"][0].as_str().unwrap().to_owned();
    assert!(has_finding(&status, &format!("paris itself is at {original}")), "{status:#}");
    wait_for_status(&cluster, "clone", "the clone knows", |s| has_finding(s, "clone of paris"));
    expect_reply(&cluster, paris, &move_request(rome), "done");

    // A clone that lacks the original's address is refused even while the original is away.
    drop(clone);
    assert_eq!(cluster.terminate_agent(paris), Some(0));
    fs::remove_dir_all(cluster.temp_path("clone")).unwrap();
    let address = copy_paris(&cluster);
    let home = cluster.temp_path("clone/home-addresses.json");
    assert!(fs::read_to_string(&home).unwrap().contains(&original));
    cluster.replace_in_config("clone", &format!("\"{original}\""), "\"192.0.2.1:9930\"");
    fs::write(&home, json!([["192.0.2.1:9930", "192.0.2.1"]]).to_string()).unwrap();
    let _clone = start_clone(&cluster);
    wait_for_status(&cluster, rome, "rome refuses the clone", |status| {
        has_finding(status, &format!("a clone of paris runs at {address}"))
    });
    let refusal =
        expect_reply(&cluster, "clone", &json!({"ask": "go-alone", "unsigned": true}), "error");
    assert!(str_field(&refusal, "error").contains("clone of paris"), "{refusal}");
    cluster.start_agent(paris);
    wait_for_status(&cluster, paris, "the original is back", is_cluster_formed);
    // The status may still show the old session, and a move is refused until the new one is open.
    wait_for("the move back", Duration::from_mins(1), || {
        let reply = cluster.control_request(paris, &move_request(paris));
        ok_if(reply, |reply| str_field(reply, "reply") == "done")
    });
    assert!(!cluster.resource_runs_at("clone"));
}
