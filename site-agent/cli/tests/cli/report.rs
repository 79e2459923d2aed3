//! A report of a running cluster, and of one whose agent here is dead.

use tierce_trace::Parcel;

use super::support::tierce;
use super::world::{Cluster, text, until};

const TICKETS: &str = "[[ticket]]\nname = \"web\"\nmode = \"auto\"\naccept-uncontained = ['*']\n\
     [[ticket.resource]]\nid = \"web\"\nagent = \"ocf:heartbeat:Dummy\"\n\
     params = { passwd = \"s3cret\" }\n";

fn ocf(dir: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt as _;
    let folder = dir.join("ocf/resource.d/heartbeat");
    std::fs::create_dir_all(&folder).unwrap();
    let agent = folder.join("Dummy");
    std::fs::write(&agent, "#!/bin/sh\n[ \"$1\" != monitor ] || exit 7\n").unwrap();
    std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_report_has_what_every_member_knows_and_no_secret() {
    let mut cluster = Cluster::form(TICKETS, ocf);
    let (config, to) = (cluster.at("paris.toml"), cluster.at("report.tar.gz"));
    let args = ["report", "--config", text(&config), "--to", text(&to), "-o", "json"];
    let run = tierce(&args).ok();
    let view = run.json();
    let members = view["members"].as_array().unwrap();
    let folders: Vec<_> = members.iter().map(|m| m["folder"].as_str().unwrap()).collect();
    assert_eq!(folders, ["paris", "rome", "zurich"], "{run:#?}");

    let report = Parcel::open(&to).unwrap();
    let has = |name: &str| String::from_utf8_lossy(report.get(name).unwrap()).into_owned();
    assert!(has("rome/status.json").contains("\"member\":\"rome\""));
    assert!(has("rome/agent.toml").contains("passwd = \"[removed "));
    assert!(has("zurich/arbitrator.json").contains("\"name\":\"shop\""));
    let timeline = has("timeline.txt");
    for process in ["agent@paris", "agent@rome", "arbitrator@"] {
        assert!(timeline.contains(process), "{process} is not in {timeline}");
    }
    for (name, bytes) in report.files() {
        assert!(!bytes.windows(6).any(|w| w == b"s3cret"), "{name} has a secret");
    }
    let shown = tierce(&["trace", "show", text(&to)]).ok();
    assert!(shown.out.contains("agent@rome"), "{shown:#?}");

    // It is never written over, and also made when the agent is dead and somebody does not answer.
    tierce(&args).failed(1);
    let again = cluster.at("again.tar.gz");
    cluster.sites[0] = None;
    cluster.arbitrator = None;
    let args = ["report", "--config", text(&config), "--to", text(&again), "-o", "json"];
    let view = until("a report", || tierce(&args)).json();
    let told = |name: &str| {
        let all = view["members"].as_array().unwrap().iter();
        all.filter(|m| m["member"] == name).any(|m| m["folder"] == name)
    };
    assert!(told("paris") && told("rome") && !told("zurich"), "{view:#}");
}
