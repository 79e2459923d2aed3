//! Tests `tierce plan`, its simulation and `tierce cib explain`, including malformed input.

use std::time::Instant;

use super::support::{run_tierce, run_tierce_with_memory_limit};
use tempfile::{TempDir, tempdir};

/// Describes two nodes. `web` depends on ticket T, and `db` is colocated with and ordered after
/// `web`. Both run on n1.
fn cib_xml(constraints: &str) -> String {
    let history = |rc: u8, task: &str| {
        let op = |id: &str| {
            format!(
                r#"<lrm_resource id="{id}" class="ocf" provider="pacemaker" type="Dummy">
<lrm_rsc_op id="{id}_{task}_0" operation_key="{id}_{task}_0"
operation="{task}" interval="0" call-id="1" rc-code="{rc}" op-status="0"
  transition-key="1:1:{rc}:00000000-0000-0000-0000-000000000000"
transition-magic="0:{rc};1:1:{rc}:00000000-0000-0000-0000-000000000000"/></lrm_resource>"#
            )
        };
        op("web") + &op("db")
    };
    let (up, down) = (history(0, "start"), history(7, "monitor"));
    format!(
        r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="7" num_updates="3"
  have-quorum="1" dc-uuid="1" execution-date="1700000000">
<configuration><crm_config><cluster_property_set id="o">
<nvpair id="o-f" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"/><node id="2" uname="n2"/></nodes>
<resources><primitive id="web" class="ocf" provider="pacemaker" type="Dummy"/>
<primitive id="db" class="ocf" provider="pacemaker" type="Dummy"/></resources><constraints>
<rsc_ticket id="needs" rsc="web" ticket="T" loss-policy="stop"/>
<rsc_order id="after" first="web" then="db"/>
<rsc_colocation id="along" rsc="db" with-rsc="web" score="INFINITY"/>
{constraints}</constraints></configuration><status>
<node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member">
<lrm id="1"><lrm_resources>{up}</lrm_resources></lrm></node_state>
<node_state id="2" uname="n2" in_ccm="true" crmd="online" join="member" expected="member">
<lrm id="2"><lrm_resources>{down}</lrm_resources></lrm></node_state>
<tickets><ticket_state id="T" granted="true"/></tickets></status></cib>
"#
    )
}

struct TempFiles(TempDir);

impl TempFiles {
    fn new() -> Self {
        Self(tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.path(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }
}

#[test]
fn plan_reports_no_changes_or_ordered_actions() {
    let files = TempFiles::new();
    let settled = files.write("rest.xml", &cib_xml(""));
    assert!(
        run_tierce(&["plan", &settled, "--check"])
            .assert_success()
            .stdout
            .starts_with("Nothing is to be done.")
    );
    let away = r#"<rsc_location id="away" rsc="web" node="n1" score="-INFINITY"/>"#;
    let moved = files.write("moved.xml", &cib_xml(away));
    let (dot, svg) = (files.path("g.dot"), files.path("g.svg"));
    let run = run_tierce(&["plan", &moved, "--dot", &dot, "--svg", &svg]).assert_success();
    assert!(run.stdout.contains("4 actions: move 2."), "{}", run.stdout);
    let step = |needle: &str| {
        run.stdout.find(needle).unwrap_or_else(|| panic!("{needle}: {}", run.stdout))
    };
    assert!(step("stop db on n1") < step("stop web on n1"));
    assert!(step("start web on n2") < step("start db on n2"));
    assert!(std::fs::read_to_string(dot).unwrap().contains("digraph"));
    let drawn = tierce_cib::xml::Document::parse(std::fs::read_to_string(svg).unwrap()).unwrap();
    assert_eq!(drawn.root().name(), "svg");
    let checked = run_tierce(&["plan", &moved, "--check"]);
    assert_eq!(checked.exit_code, 1);
    let json = run_tierce(&["plan", &moved, "-o", "json"]).assert_success().parse_json();
    assert_eq!(json["changes"].as_array().unwrap().len(), 2);
    assert_eq!(json["steps"].as_array().unwrap().len(), 4);
}

#[test]
fn missing_fence_device_is_reported_first() {
    let files = TempFiles::new();
    let fencing = r#"name="stonith-enabled" value="true""#;
    let text = cib_xml("").replace(r#"name="stonith-enabled" value="false""#, fencing);
    let cib = files.write("cib.xml", &text);
    for args in [
        ["plan"].as_slice(),
        &["plan", "--simulate"],
        &["cib", "verify"],
        &["cib", "explain", "web"],
    ] {
        let run = run_tierce(&[args, &[&cib]].concat());
        assert_eq!(
            run.exit_code,
            if args[args.len() - 1] == "verify" { 78 } else { 0 },
            "{run:#?}"
        );
        let first = run.stdout.lines().next().unwrap();
        assert!(first.contains("there is no fence device"), "{run:#?}");
        assert!(!run.stdout.contains("not managed"), "{run:#?}");
    }
    assert_eq!(
        run_tierce(&["plan", &cib, "--check"]).exit_code,
        1,
        "blocked resources fail --check"
    );
}

#[test]
fn simulate_applies_what_if_events_and_shows_result() {
    let files = TempFiles::new();
    let cib = files.write("cib.xml", &cib_xml(""));
    let run =
        run_tierce(&["plan", "--simulate", &cib, "--what-if", "ticket T revoked"]).assert_success();
    assert!(run.stdout.contains("Revoking ticket T"), "{}", run.stdout);
    assert!(
        run.stdout.contains("  web: stopped\n") && run.stdout.contains("  db: stopped\n"),
        "{}",
        run.stdout
    );
    let json = run_tierce(&["plan", "--simulate", &cib, "--what-if", "node n1 down", "-o", "json"])
        .assert_success()
        .parse_json();
    let after = json["after"]["resources"].as_array().unwrap();
    assert!(after.iter().all(|r| r["nodes"][0] == "n2"), "{json:#}");
    let twice = [
        "plan",
        "--simulate",
        &cib,
        "--what-if",
        "node n1 down",
        "--what-if",
        "web start on n2 fails",
    ];
    let run = run_tierce(&twice);
    assert_eq!(run.exit_code, 1);
    assert!(run.stdout.contains("A step failed"), "{}", run.stdout);
    let run = run_tierce(&["plan", "--simulate", &cib, "--what-if", "web promote on n2 fails"])
        .assert_success();
    assert!(run.stdout.contains("has no promote of web on n2"), "{}", run.stdout);
    let invalid =
        run_tierce(&["plan", "--simulate", &cib, "--what-if", "node n1 burns"]).assert_failure(64);
    assert!(invalid.stderr.contains("is not a valid event"), "{}", invalid.stderr);
    run_tierce(&["plan", "--simulate", &cib, "--what-if", "node n9 down"]).assert_failure(78);
}

#[test]
fn explain_lists_scores_and_deciding_constraints() {
    let files = TempFiles::new();
    let location = r#"<rsc_location id="likes" rsc="web" node="n2" score="50"/>"#;
    let cib = files.write("cib.xml", &cib_xml(location));
    let run = run_tierce(&["cib", "explain", "web", &cib]).assert_success();
    for part in [
        "web is started on n1; it is to be started on n2",
        "+50",
        "location constraint likes",
        "a lower score",
    ] {
        assert!(run.stdout.contains(part), "{part}: {}", run.stdout);
    }
    let single_node = run_tierce(&["cib", "explain", "db", &cib, "--node", "n1"]).assert_success();
    assert!(
        single_node.stdout.contains("colocation along") && !single_node.stdout.contains("  n2: "),
        "{}",
        single_node.stdout
    );
    let json =
        run_tierce(&["cib", "explain", "db", &cib, "-o", "json"]).assert_success().parse_json();
    let nodes = json["explained"][0]["nodes"].as_array().unwrap();
    assert!(nodes[0]["parts"].as_array().unwrap().iter().any(|p| p["constraint"] == "along"));
    run_tierce(&["cib", "explain", "wed", &cib]).assert_failure(105);
    run_tierce(&["cib", "explain", "web", &cib, "--node", "n9"]).assert_failure(105);
}

#[test]
fn malformed_cib_fails_fast_with_line_number() {
    let files = TempFiles::new();
    let valid_cib = cib_xml("");
    let order = |id: &str, first: &str, then: &str| {
        format!("<rsc_order id=\"{id}\" first=\"{first}\" then=\"{then}\"/>\n")
    };
    let looped = cib_xml(&order("back", "db", "web")).replace("start", "stop");
    let cases = [
        ("cut", valid_cib[..valid_cib.len() / 2].to_owned()),
        ("reference", valid_cib.replace("first=\"web\"", "first=\"wed\"")),
        ("loop", looped),
        ("nested", "<a>".repeat(100_000_000 / 3)),
        ("attribute", valid_cib.replace("score=\"INFINITY\"", "score=\"many\"")),
    ];
    for (name, text) in cases {
        let file = files.write(name, &text);
        let started_at = Instant::now();
        // The memory limit is four times the size of the largest input, because it must also cover
        // the program itself and address space that is reserved but unused.
        let run = run_tierce_with_memory_limit(400, &["crm-simulate", "-x", &file, "-S"])
            .assert_failure(78);
        assert!(run.stderr.contains("line "), "{name}: {}", run.stderr);
        // The target is one second on an idle machine. Five are allowed, because other tests run at
        // the same time.
        assert!(started_at.elapsed().as_secs() < 5, "{name} took {:?}", started_at.elapsed());
        assert_eq!(run_tierce(&["plan", &file]).exit_code, 78, "{name}");
    }
}

#[test]
fn plan_names_missing_ticket_as_reason_for_stop() {
    let files = TempFiles::new();
    let text = cib_xml("").replace(r#"granted="true""#, r#"granted="false""#);
    let lost = files.write("lost.xml", &text);
    let out = run_tierce(&["plan", &lost]).assert_success().stdout;
    let line =
        |needle: &str| out.lines().find(|l| l.contains(needle)).unwrap_or_default().to_owned();
    assert!(
        line("Stop ").contains("ticket T is not granted to this site (constraint needs)"),
        "{out}"
    );
    assert!(line("stop web").contains("ticket T"), "{out}");
    // `crm-simulate` keeps Pacemaker's wording.
    let simulated = run_tierce(&["crm-simulate", "-S", "-x", &lost]).assert_success().stdout;
    assert!(
        simulated.contains("due to node availability") && !simulated.contains("ticket T is"),
        "{simulated}"
    );
}

#[test]
fn cib_without_status_is_planned_as_fresh_cluster() {
    let (files, valid_cib) = (TempFiles::new(), cib_xml(""));
    let extra = r#"<primitive id="bmc" class="stonith" type="fence_dummy"/>
<primitive id="cron" class="ocf" provider="pacemaker" type="Dummy"/></resources>"#;
    let bare = valid_cib.split("<status>").next().unwrap().replace("false", "true");
    let file = files.write("bare.xml", &(bare.replace("</resources>", extra) + "</cib>"));
    let out = run_tierce(&["plan", &file]).assert_success().stdout;
    assert!(out.contains("start web on") && !out.to_lowercase().contains("fence"), "{out}");
    let out = run_tierce(&["cib", "verify", &file]).stdout;
    assert!(out.contains("cron depends on no ticket") && !out.contains("db depends"), "{out}");
}
