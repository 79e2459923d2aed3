//! Tests `tierce report` on a running cluster, and after the local agent has died.

use tierce_trace::ReportArchive;

use super::loopback::{LoopbackCluster, path_str, retry_until_success};
use super::support::run_tierce;

const TICKET_WITH_SECRET: &str = "[[ticket]]\nname = \"web\"\nmode = \"auto\"\naccept-uncontained \
     = ['*']\n\
     [[ticket.resource]]\nid = \"web\"\nagent = \"ocf:heartbeat:Dummy\"\n\
     params = { passwd = \"s3cret\" }\n";

fn install_dummy_agent(dir: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt as _;
    let provider_dir = dir.join("ocf/resource.d/heartbeat");
    std::fs::create_dir_all(&provider_dir).unwrap();
    let agent = provider_dir.join("Dummy");
    std::fs::write(&agent, "#!/bin/sh\n[ \"$1\" != monitor ] || exit 7\n").unwrap();
    std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn report_collects_all_members_and_redacts_secrets() {
    let mut cluster = LoopbackCluster::start(TICKET_WITH_SECRET, install_dummy_agent);
    let (config, archive) = (cluster.path("paris.toml"), cluster.path("report.tar.gz"));
    let args = ["report", "--config", path_str(&config), "--to", path_str(&archive), "-o", "json"];
    let run = run_tierce(&args).assert_success();
    let view = run.parse_json();
    let members = view["members"].as_array().unwrap();
    let dirs: Vec<_> = members.iter().map(|m| m["folder"].as_str().unwrap()).collect();
    assert_eq!(dirs, ["paris", "rome", "zurich"], "{run:#?}");

    let report = ReportArchive::open(&archive).unwrap();
    let read_entry =
        |name: &str| String::from_utf8_lossy(report.file_content(name).unwrap()).into_owned();
    assert!(read_entry("rome/status.json").contains("\"member\":\"rome\""));
    assert!(read_entry("rome/agent.toml").contains("passwd = \"[removed "));
    assert!(read_entry("zurich/arbitrator.json").contains("\"name\":\"shop\""));
    let timeline = read_entry("timeline.txt");
    for process in ["agent@paris", "agent@rome", "arbitrator@"] {
        assert!(timeline.contains(process), "{process} is not in {timeline}");
    }
    for (name, bytes) in report.files() {
        assert!(!bytes.windows(6).any(|w| w == b"s3cret"), "{name} has a secret");
    }
    let trace = run_tierce(&["trace", "show", path_str(&archive)]).assert_success();
    assert!(trace.stdout.contains("agent@rome"), "{trace:#?}");

    // An existing report is never overwritten. A new one can be created even with the local agent
    // and another member down.
    run_tierce(&args).assert_failure(1);
    let second_archive = cluster.path("again.tar.gz");
    cluster.site_agents[0] = None;
    cluster.arbitrator = None;
    let args =
        ["report", "--config", path_str(&config), "--to", path_str(&second_archive), "-o", "json"];
    let view = retry_until_success("a report", || run_tierce(&args)).parse_json();
    let is_included = |name: &str| {
        let entries = view["members"].as_array().unwrap().iter();
        entries.filter(|m| m["member"] == name).any(|m| m["folder"] == name)
    };
    assert!(is_included("paris") && is_included("rome") && !is_included("zurich"), "{view:#}");
}
