//! A reload has the effect of a restart, or names the key that it cannot apply.

use std::cell::RefCell;

use serde_json::{Value, json};
use tierce_config::Config;

use crate::agent::asking::{formed, grant, move_to, must, quorate, revoke, text, until};
use crate::agent::cluster::{Cluster, SITES, may_run};

const AUTO: &str = "mode = \"auto\"";
const FREEZE: &str = "loss-policy = \"freeze\"";

/// A new value for each key of the file. Changes that a reload accepts stay in the file.
const FILE_CHANGES: &[&str] = &[
    "tenant = 'other'",
    "site = 'rome'",
    "node = 'n1'",
    "data = 'other'",
    "pki = 'other'",
    "ca = 'other'",
    "listen = '127.0.0.1:1'",
    "control = 'other'",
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
    "recorder = 'other'",
    "alert = [{ name = 'log', program = ['/bin/true'] }]",
    "fence = [{ site = 'rome', device = [{ machine = 'rome', agent = 'fence_dummy' }] }]",
    "ticket = [{ name = 'web', gate = [{ handler = ['/bin/true'] }] }, { name = 'db' }]",
];

/// The same for each key of a ticket.
const TICKET_CHANGES: &[&str] = &[
    "resource = [{ id = 'other', agent = 'ocf:heartbeat:Dummy' }]",
    "loss-policy = 'freeze'",
    "loss-policy = 'fence'",
    "stop-budget = '300ms'",
    "mode = 'confirm'",
    "regrant = 'operator'",
    "prefer = ['rome', 'paris']",
    "one-move-per = '5m'",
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
];

#[test]
fn a_reload_equals_a_restart_or_names_the_key() {
    if !may_run() {
        return;
    }
    let [paris, _] = SITES;
    let mut cluster = Cluster::new(|_, text| text);
    let path = cluster.path("paris.toml");
    let config = serde_json::to_value(Config::load(&path).unwrap()).unwrap();
    for (table, changes) in [(&config, FILE_CHANGES), (&config["ticket"][0], TICKET_CHANGES)] {
        for key in table.as_object().unwrap().keys() {
            assert!(changes.iter().any(|c| c.starts_with(&format!("{key} ="))), "add {key}");
        }
    }
    let env = [("TIERCE_LOG", "info,tierce_agent::runner::service=trace".to_owned())];
    cluster.start_with(paris, &env);
    let mut ignored = Vec::new();
    for change in FILE_CHANGES.iter().chain(TICKET_CHANGES) {
        settings_in_force(&cluster);
        let original = std::fs::read_to_string(&path).unwrap();
        let mut file: toml::Value = toml::from_str(&original).unwrap();
        let table = if FILE_CHANGES.contains(change) { &mut file } else { &mut file["ticket"][0] };
        table.as_table_mut().unwrap().extend(toml::from_str::<toml::Table>(change).unwrap());
        std::fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
        let (key, _) = change.split_once(' ').unwrap();
        let reply = reload(&cluster, paris);
        if reply["reply"] == "error" {
            println!("{change}: {}", reply["error"]);
            if !text(&reply, "error").contains(key) {
                ignored.push(key);
            }
            std::fs::write(&path, original).unwrap();
            continue;
        }
        let reloaded = settings_in_force(&cluster);
        cluster.kill(paris);
        std::fs::write(cluster.path("paris.log"), "").unwrap();
        cluster.start_with(paris, &env);
        if settings_in_force(&cluster) != reloaded {
            ignored.push(key);
        }
    }
    assert!(ignored.is_empty(), "a reload neither applies nor names {ignored:?}");
}

/// The runner's fingerprint, the digest of the shared keys, and the number of alerts at paris.
fn settings_in_force(cluster: &Cluster) -> (String, Value, usize) {
    // A status needs an answer of the runner, so the runner has logged its settings by then.
    let status = until(cluster, "paris", "an answer", |s| s["reply"] == "status");
    let log = cluster.log("paris");
    let fingerprint = log.rsplit_once("fingerprint ").expect("a fingerprint").1[..16].to_owned();
    let alerts = must(cluster, "paris", &json!({"ask": "alerts", "test": false}), "alerts");
    (fingerprint, status["digest"].clone(), alerts["hooks"].as_array().unwrap().len())
}

/// Reloads, and tries again while the first probes of a new agent are under way.
fn reload(cluster: &Cluster, site: &str) -> Value {
    let reply = RefCell::new(Value::Null);
    until(cluster, site, "the end of the probes", |_| {
        reply.replace(cluster.ask(site, &json!({"ask": "reload"})));
        !text(&reply.borrow(), "error").contains("is being probed")
    });
    reply.into_inner()
}

#[test]
fn the_guard_stops_a_ticket_that_a_reload_has_changed_from_freeze_to_stop() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let mut cluster = formed(|_, text| text.replace("metro-fast", "lan").replace(AUTO, FREEZE));
    must(&cluster, paris, &grant(paris, 20_000), "done");
    for site in SITES {
        cluster.edit(site, FREEZE, AUTO);
        let refused = reload(&cluster, site);
        assert!(text(&refused, "error").contains("loss-policy"), "{refused}");
    }
    must(&cluster, paris, &revoke(), "done");
    for site in SITES {
        assert_eq!(reload(&cluster, site)["reply"], "done");
        until(&cluster, rome, "the new policy", |s| s["tickets"][0]["policy"]["mode"] == "auto");
    }
    must(&cluster, paris, &grant(paris, 20_000), "done");
    cluster.kill(paris);
    until(&cluster, rome, "the takeover", |_| cluster.runs_at(rome));
    cluster.never_both();
}

#[test]
fn a_site_starts_nothing_while_only_its_file_says_freeze() {
    if !may_run() {
        return;
    }
    let [paris, rome] = SITES;
    let manual = "mode = \"manual\"";
    let mut cluster = formed(|_, text| text.replace("metro-fast", "lan").replace(AUTO, manual));
    cluster.terminate(rome);
    cluster.edit(rome, manual, FREEZE);
    cluster.start(rome);
    until(&cluster, rome, "rome is back", |s| quorate(s) && s["tickets"][0]["sites"][rome] == "");
    let refused = must(&cluster, rome, &grant(rome, 20_000), "error");
    assert!(refused.to_string().contains("loss-policy") && !cluster.runs_at(rome), "{refused}");

    cluster.edit(rome, FREEZE, manual);
    assert_eq!(reload(&cluster, rome)["reply"], "done");
    until(&cluster, rome, "the start", |_| cluster.runs_at(rome));
    must(&cluster, rome, &move_to(paris), "done");
}
