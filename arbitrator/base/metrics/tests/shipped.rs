//! Checks that the documentation page, the alert rules and the dashboard match the list of metrics.
#![allow(clippy::unwrap_used)] // clippy exempts tests, but not their helpers

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tierce_metrics::{agent, arbitrator, node};
use tierce_tests::skip::has_programs;

const GENERATED_TABLES_BEGIN: &str = "<!-- from the code: begin -->\n";
const GENERATED_TABLES_END: &str = "<!-- from the code: end -->\n";

fn repo_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(name)
}

fn read_repo_file(name: &str) -> String {
    std::fs::read_to_string(repo_path(name)).unwrap()
}

fn render_metric_tables() -> String {
    let mut out = String::new();
    for (heading, metrics) in [
        ("The agent of a site", agent::ALL),
        ("The arbitrator", arbitrator::ALL),
        ("A node of a site of many nodes", node::ALL),
    ] {
        let _ = writeln!(
            out,
            "\n### {heading}\n\n| metric | type | unit | labels | |\n|---|---|---|---|---|"
        );
        for m in metrics {
            let (kind, unit, labels) =
                (m.kind.as_str(), m.unit().unwrap_or(""), m.labels.join(", "));
            let _ = writeln!(out, "| `{}` | {kind} | {unit} | {labels} | {} |", m.name, m.help);
        }
    }
    out.push('\n');
    out
}

#[test]
fn metrics_doc_is_up_to_date() {
    let page = read_repo_file("docs/reference/metrics.md");
    let (before, rest) = page.split_once(GENERATED_TABLES_BEGIN).unwrap();
    let (_, after) = rest.split_once(GENERATED_TABLES_END).unwrap();
    let expected = format!(
        "{before}{GENERATED_TABLES_BEGIN}{}{GENERATED_TABLES_END}{after}",
        render_metric_tables()
    );
    if std::env::var_os("TIERCE_WRITE").is_some() {
        std::fs::write(repo_path("docs/reference/metrics.md"), &expected).unwrap();
        return;
    }
    let hint = "metrics.md is out of date; run: TIERCE_WRITE=1 cargo test -p tierce-metrics";
    assert!(page == expected, "{hint}");
}

#[test]
fn metrics_have_unique_names_and_valid_help() {
    for all in [agent::ALL, arbitrator::ALL, node::ALL] {
        let names: BTreeSet<&str> = all.iter().map(|m| m.name).collect();
        assert_eq!(names.len(), all.len());
        assert!(all.iter().all(|m| !m.help.is_empty() && !m.help.contains(['\n', '|'])));
    }
}

fn find_metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|w| w.starts_with("tierce_") || w.starts_with("ha_cluster_")).collect()
}

fn find_undeclared_metrics(text: &str) -> Vec<&str> {
    let listed: BTreeSet<&str> =
        [agent::ALL, arbitrator::ALL, node::ALL].concat().iter().map(|m| m.name).collect();
    find_metric_names(text).into_iter().filter(|name| !listed.contains(name)).collect()
}

fn assert_promtool_passes(args: &[&str], file: &Path) {
    // promtool writes a temporary database for each test. That is faster on tmpfs than on a disk.
    let memory = Path::new("/dev/shm");
    let temporary = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let out = Command::new("promtool").args(args).arg(file).env("TMPDIR", temporary).output();
    let out = out.unwrap();
    let output =
        String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "promtool {args:?}: {output}");
}

#[test]
fn alert_rules_use_declared_metrics_and_are_annotated_and_tested() {
    let rules = read_repo_file("deploy/prometheus/tierce.rules.yml");
    let rule_lines: Vec<&str> =
        rules.lines().filter(|l| !l.trim_start().starts_with('#')).collect();
    assert_eq!(find_undeclared_metrics(&rule_lines.join("\n")), [""; 0]);
    let rule_tests = read_repo_file("deploy/prometheus/tests.yml");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        let name = alert.lines().next().unwrap();
        for part in ["severity: ", "summary: ", "effect: ", "next: "] {
            assert!(alert.contains(part), "{name} has no {part}");
        }
        assert!(
            rule_tests.contains(&format!("alertname=\"{name}\"")),
            "{name} is never seen to fire"
        );
    }
    if has_programs(&["promtool"]) {
        assert_promtool_passes(
            &["check", "rules"],
            &repo_path("deploy/prometheus/tierce.rules.yml"),
        );
        assert_promtool_passes(&["test", "rules"], &repo_path("deploy/prometheus/tests.yml"));
    }
}

/// Grafana's variables are replaced, so that each query is valid PromQL.
fn dashboard_queries(dashboard: &Value) -> Vec<String> {
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().filter_map(|p| p["targets"].as_array()).flatten();
    let expressions = targets.map(|t| t["expr"].as_str().unwrap());
    expressions.map(|e| e.replace("$__rate_interval", "1m").replace("$tenant", ".*")).collect()
}

#[test]
fn dashboard_queries_are_valid_and_use_declared_metrics() {
    let dashboard: Value =
        serde_json::from_str(&read_repo_file("deploy/grafana/tierce.json")).unwrap();
    let queries = dashboard_queries(&dashboard);
    assert!(queries.len() > 20 && !queries.iter().any(|e| e.contains('$')), "{queries:#?}");
    assert_eq!(find_undeclared_metrics(&queries.join("\n")), [""; 0]);
    if has_programs(&["promtool"]) {
        // Wrap each query in a recording rule for promtool. JSON is valid YAML.
        let rules = queries.iter().enumerate();
        let rules = rules.map(|(n, expr)| json!({ "record": format!("board:{n}"), "expr": expr }));
        let groups = json!({ "groups": [{ "name": "board", "rules": rules.collect::<Vec<_>>() }] });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), groups.to_string()).unwrap();
        assert_promtool_passes(&["check", "rules"], file.path());
    }
}
