//! Tests that a reload either has the same effect as a restart, or fails and names the key that it
//! cannot apply.

use std::cell::RefCell;

use serde_json::{Value, json};
use tierce_config::Config;

use crate::agent::cluster::{AgentCluster, SITES, has_root_and_dummy_agent};
use crate::agent::requests::{
    expect_reply, grant_request, is_cluster_formed, move_request, revoke_request, start_cluster,
    str_field, wait_for_status,
};

const AUTO_MODE_TOML: &str = "mode = \"auto\"";
const FREEZE_POLICY_TOML: &str = "loss-policy = \"freeze\"";

/// A new value for each top-level key of agent.toml. The changes that a reload accepts accumulate
/// during the test.
const TOP_LEVEL_CONFIG_EDITS: &[&str] = &[
    "tenant = 'other'",
    "site = 'rome'",
    "node = 'n1'",
    "data = 'other'",
    "pki = 'other'",
    "ca = 'other'",
    "listen = '127.0.0.1:1'",
    "control = 'other'",
    "status-group = 'root'",
    "metrics = '127.0.0.1:1'",
    "profile = 'wan'",
    "timing = { promise = '7s' }",
    "member = [{ name = 'paris', role = 'site', addresses = ['127.0.0.1:1'] }, \
     { name = 'lyon', role = 'site', addresses = ['127.0.0.1:2'] }, \
     { name = 'nice', role = 'site', addresses = ['127.0.0.1:3'] }]",
    "cluster = { manager = 'pacemaker' }",
    "guard = { last-resort = 'off' }",
    "sbd = { disks = [] }",
    "ocf-root = '/usr/lib/ocf/../ocf'",
    "max-disk-stall = '1m'",
    "recorder = 'other'",
    "alert = [{ name = 'log', program = ['/bin/true'] }]",
    "fence = [{ site = 'rome', device = [{ machine = 'rome', agent = 'fence_dummy' }] }]",
    "ticket = [{ name = 'web', gate = [{ handler = ['/bin/true'] }] }, { name = 'db' }]",
    "accept-differences = ['ticket.db.address']",
    "api = '127.0.0.1:19935'",
];

/// A new value for each key of `[[ticket]]`. The test fails if a key is missing here.
const TICKET_CONFIG_EDITS: &[&str] = &[
    "resource = [{ id = 'other', agent = 'ocf:heartbeat:Dummy' }]",
    "loss-policy = 'freeze'",
    "loss-policy = 'fence'",
    "stop-budget = '300ms'",
    "mode = 'confirm'",
    "regrant = 'operator'",
    "prefer = ['rome', 'paris']",
    "one-move-per = '5m'",
    "handover-after = '30s'",
    "probe = [{ url = 'tcp://127.0.0.1:1' }]",
    "move-on-remote-probes = true",
    "require = { power = 'good' }",
    "accept-uncontained = ['other']",
    "group = 'shop'",
    "after = ['db']",
    "root = true",
    "gate = [{ handler = ['/bin/false'] }]",
    "address = { ip = '192.0.2.10', gate = 'off' }",
    "dns = { server = '127.0.0.1:1', zone = 'test', name = 'a.test', addresses = ['192.0.2.10'] }",
    "bgp = { local-as = 65001, router-id = '10.0.0.1', prefix = '192.0.2.10/32', \
     next-hop = '192.0.2.1', peer = [{ address = '127.0.0.1:1', as = 65000 }] }",
    "ospf = { interface = 'absent0', router-id = '10.0.0.1', prefix = '192.0.2.10/32' }",
    "router = { daemon = 'gobgp', socket = '127.0.0.1:1', prefix = '192.0.2.10/32' }",
    "name = 'www'",
    "data = { driver = '/bin/false', max-loss = '0', sites = { rome = 'rome' } }",
    "lend = { seats = 2 }",
];

#[test]
fn reload_applies_each_key_like_restart_or_refuses_it_by_name() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, _] = SITES;
    let mut cluster = AgentCluster::new(|_, text| text);
    let path = cluster.temp_path("paris.toml");
    let config = serde_json::to_value(Config::load(&path).unwrap()).unwrap();
    for (table, changes) in
        [(&config, TOP_LEVEL_CONFIG_EDITS), (&config["ticket"][0], TICKET_CONFIG_EDITS)]
    {
        for key in table.as_object().unwrap().keys() {
            assert!(changes.iter().any(|c| c.starts_with(&format!("{key} ="))), "add {key}");
        }
    }
    let env = [("TIERCE_LOG", "info,tierce_agent::runner::settings_reload=trace".to_owned())];
    cluster.start_agent_with_env(paris, &env);
    let mut ignored = Vec::new();
    for change in TOP_LEVEL_CONFIG_EDITS.iter().chain(TICKET_CONFIG_EDITS) {
        fetch_settings_fingerprint(&cluster, 1);
        let original = std::fs::read_to_string(&path).unwrap();
        let mut file: toml::Value = toml::from_str(&original).unwrap();
        let table = if TOP_LEVEL_CONFIG_EDITS.contains(change) {
            &mut file
        } else {
            &mut file["ticket"][0]
        };
        table.as_table_mut().unwrap().extend(toml::from_str::<toml::Table>(change).unwrap());
        std::fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
        let (key, _) = change.split_once(' ').unwrap();
        let reply = reload_after_probes(&cluster, paris);
        if reply["reply"] == "error" {
            println!("{change}: {}", reply["error"]);
            if !str_field(&reply, "error").contains(key) {
                ignored.push(key);
            }
            std::fs::write(&path, original).unwrap();
            continue;
        }
        let reloaded = fetch_settings_fingerprint(&cluster, 2);
        cluster.kill_agent(paris);
        std::fs::write(cluster.temp_path("paris.log"), "").unwrap();
        cluster.start_agent_with_env(paris, &env);
        if fetch_settings_fingerprint(&cluster, 1) != reloaded {
            ignored.push(key);
        }
    }
    assert!(ignored.is_empty(), "a reload neither applies nor names {ignored:?}");
}

/// Returns what identifies the settings in force at paris: the runner's fingerprint, the
/// configuration digest and the number of alert hooks. The log has its own thread, so this waits
/// until it shows that the runner has loaded its settings `load_count` times.
fn fetch_settings_fingerprint(cluster: &AgentCluster, load_count: usize) -> (String, Value, usize) {
    let status = wait_for_status(cluster, "paris", "the fingerprint", |s| {
        s["reply"] == "status"
            && cluster.read_log("paris").matches("have the fingerprint ").count() >= load_count
    });
    let log = cluster.read_log("paris");
    let fingerprint = log.rsplit_once("fingerprint ").expect("a fingerprint").1[..16].to_owned();
    let alerts = expect_reply(cluster, "paris", &json!({"ask": "alerts", "test": false}), "alerts");
    (fingerprint, status["digest"].clone(), alerts["hooks"].as_array().unwrap().len())
}

/// Asks the agent of `site` to reload, and returns its reply. Retries while the agent refuses
/// because it is still probing its resources after startup.
fn reload_after_probes(cluster: &AgentCluster, site: &str) -> Value {
    let reply = RefCell::new(Value::Null);
    wait_for_status(cluster, site, "the end of the probes", |_| {
        reply.replace(cluster.control_request(site, &json!({"ask": "reload"})));
        !str_field(&reply.borrow(), "error").contains("is being probed")
    });
    reply.into_inner()
}

#[test]
fn the_guard_stops_a_ticket_that_a_reload_has_changed_from_freeze_to_stop() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = start_cluster(|_, text| {
        text.replace("metro-fast", "lan").replace(AUTO_MODE_TOML, FREEZE_POLICY_TOML)
    });
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    for site in SITES {
        cluster.replace_in_config(site, FREEZE_POLICY_TOML, AUTO_MODE_TOML);
        let refused = reload_after_probes(&cluster, site);
        assert!(str_field(&refused, "error").contains("loss-policy"), "{refused}");
    }
    expect_reply(&cluster, paris, &revoke_request(), "done");
    for site in SITES {
        assert_eq!(reload_after_probes(&cluster, site)["reply"], "done");
        wait_for_status(&cluster, rome, "the new policy", |s| {
            s["tickets"][0]["policy"]["mode"] == "auto"
        });
    }
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    cluster.kill_agent(paris);
    wait_for_status(&cluster, rome, "the takeover", |_| cluster.resource_runs_at(rome));
    cluster.assert_no_overlap();
}

#[test]
fn site_starts_nothing_while_its_freeze_policy_differs_from_ledger() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let manual = "mode = \"manual\"";
    let mut cluster =
        start_cluster(|_, text| text.replace("metro-fast", "lan").replace(AUTO_MODE_TOML, manual));
    cluster.terminate_agent(rome);
    cluster.replace_in_config(rome, manual, FREEZE_POLICY_TOML);
    cluster.start_agent(rome);
    wait_for_status(&cluster, rome, "rome is back", |s| {
        is_cluster_formed(s) && s["tickets"][0]["sites"][rome] == ""
    });
    let refused = expect_reply(&cluster, rome, &grant_request(rome, 20_000), "error");
    assert!(
        refused.to_string().contains("loss-policy") && !cluster.resource_runs_at(rome),
        "{refused}"
    );

    cluster.replace_in_config(rome, FREEZE_POLICY_TOML, manual);
    assert_eq!(reload_after_probes(&cluster, rome)["reply"], "done");
    wait_for_status(&cluster, rome, "the start", |_| cluster.resource_runs_at(rome));
    expect_reply(&cluster, rome, &move_request(paris), "done");
}

#[test]
fn reload_that_waits_for_its_file_costs_no_lease() {
    if !has_root_and_dummy_agent() {
        return;
    }
    let [paris, rome] = SITES;
    let cluster = start_cluster(|_, text| text.replace("metro-fast", "lan"));
    expect_reply(&cluster, paris, &grant_request(paris, 20_000), "done");
    // Opening a pipe without a writer blocks, as a file on a hung disk does.
    let path = cluster.temp_path("paris.toml");
    std::fs::remove_file(&path).unwrap();
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let refused = reload_after_probes(&cluster, paris);
    assert!(str_field(&refused, "error").contains("the disk is slow"), "{refused}");
    assert!(cluster.resource_runs_at(paris) && !cluster.resource_runs_at(rome));
}
