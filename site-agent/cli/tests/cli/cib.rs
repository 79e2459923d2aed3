//! Tests `tierce cib` and `tierce crm-simulate` on CIB files and on a node's store.

use std::io::Write as _;
use std::path::Path;

use super::support::{CommandOutput, run_tierce};
use tempfile::{TempDir, tempdir};
use tierce_tests::skip::has_programs;

const SAMPLE_CIB: &str = concat!(
    r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="7" num_updates="3">
  <!-- ours -->
  <configuration>
    <crm_config><cluster_property_set id="o">"#,
    r#"<nvpair id="p" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
    <nodes>
      <node id="1" uname="n1"/>
    </nodes>
    <resources>
      <primitive id="web" class="systemd" type="httpd">
        <operations>
          <op id="web-monitor" name="monitor" interval="10s" timeout="20s"/>
        </operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_location id="l" rsc="web" node="n1" score="100"/>
    </constraints>
  </configuration>
  <status/>
</cib>
"#,
);

/// Runs `tierce` and asserts only its exit code. Unlike `assert_failure`, this does not require
/// Tierce's usual error message on stderr.
fn run_expecting_code(args: &[&str], code: i32) -> CommandOutput {
    let run = run_tierce(args);
    assert_eq!(run.exit_code, code, "{run:#?}");
    run
}

struct TempFiles(TempDir);

impl TempFiles {
    fn new() -> Self {
        Self(tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }
}

#[test]
fn show_prints_cib_verbatim_and_evaluates_xpath() {
    let files = TempFiles::new();
    let cib = files.write("cib.xml", SAMPLE_CIB);
    assert_eq!(run_tierce(&["cib", "show", &cib]).assert_success().stdout, SAMPLE_CIB);
    let section =
        run_tierce(&["cib", "show", &cib, "--section", "constraints"]).assert_success().stdout;
    assert!(section.starts_with("<constraints>") && section.contains("rsc=\"web\""), "{section}");
    assert_eq!(
        run_tierce(&["cib", "show", "--xpath", "//op/@interval", &cib]).assert_success().stdout,
        "10s\n"
    );
    let json = run_tierce(&["cib", "show", "--xpath", "//primitive", &cib, "-o", "json"])
        .assert_success()
        .parse_json();
    assert_eq!((&json["found"][0]["id"], &json["found"][0]["line"]), (&"web".into(), &9.into()));
    run_tierce(&["cib", "show", "--xpath", "//nothing", &cib]).assert_failure(105);
    run_tierce(&["cib", "show", "--xpath", "//a[contains(@x,'y')]", &cib]).assert_failure(64);
    run_tierce(&["cib", "show", &cib, "--section", "constraint"]).assert_failure(105);
    run_tierce(&["cib", "show", &files.path("none.xml")]).assert_failure(105);
    let broken = files.write("broken.xml", "<cib>\n<a></cib>");
    let run = run_tierce(&["cib", "show", &broken]).assert_failure(78);
    assert!(run.stderr.contains("line 2, column 4: found </cib>, expected </a>"), "{run:#?}");
}

#[test]
fn verify_suggests_correction_for_invalid_value() {
    let files = TempFiles::new();
    let wrong = files.write("wrong.xml", &SAMPLE_CIB.replace("value=\"false\"", "value=\"flase\""));
    let run = run_expecting_code(&["cib", "verify", &wrong], 78);
    assert!(
        run.stdout.contains("line 4: <nvpair id=\"p\">: stonith-enabled=\"flase\""),
        "{run:#?}"
    );
    assert!(run.stdout.contains("did you mean false?"), "{run:#?}");
}

#[test]
fn upgrade_to_schema_4_converts_master_to_promotable_clone() {
    let files = TempFiles::new();
    let old = SAMPLE_CIB.replace("<primitive ", "<master id=\"m\"><primitive ");
    let old = files.write("old.xml", &old.replace("</primitive>", "</primitive></master>"));
    let run = run_tierce(&["cib", "upgrade", &old, "--to", "pacemaker-4.0"]).assert_success();
    assert!(
        run.stdout.contains("<clone id=\"m\">") && run.stdout.contains("promotable"),
        "{run:#?}"
    );
}

#[test]
fn verify_reports_errors_and_warnings_with_line_numbers() {
    let files = TempFiles::new();
    let cib = files.write("cib.xml", SAMPLE_CIB);
    assert!(
        run_tierce(&["cib", "verify", &cib])
            .assert_success()
            .stdout
            .contains("valid by pacemaker-3.9")
    );
    let bad = SAMPLE_CIB
        .replace("rsc=\"web\" node=\"n1\"", "rsc=\"wed\" node=\"n2\"")
        .replace("type=", "typ=");
    let bad = files.write("bad.xml", &bad);
    let run = run_expecting_code(&["cib", "verify", &bad], 78);
    for line in [
        "line 9: <primitive id=\"web\">: unknown attribute typ (did you mean type?)",
        "line 16: <rsc_location id=\"l\">: rsc=\"wed\" is not a known resource",
        "line 16: warning: <rsc_location id=\"l\">: node=\"n2\" is not a known node",
    ] {
        assert!(run.stdout.contains(line), "{line}: {run:#?}");
    }
    let json = run_expecting_code(&["cib", "verify", &bad, "-o", "json"], 78).parse_json();
    assert_eq!(json["valid"], false);
    let warned = files.write("warned.xml", &SAMPLE_CIB.replace("node=\"n1\"", "node=\"n2\""));
    run_tierce(&["cib", "verify", &warned]).assert_success();
    run_expecting_code(&["cib", "verify", &warned, "--strict"], 78);
    let port = files.write("port.xml", &SAMPLE_CIB.replace("<cib ", "<cib remote-tls-port=\"1\" "));
    let run = run_expecting_code(&["cib", "verify", &port, "--strict"], 78);
    assert!(run.stdout.contains("do not carry out remote-tls-port"), "{run:#?}");
    let cycle = SAMPLE_CIB
        .replace("</resources>", r#"<primitive id="db" class="systemd" type="x"/></resources>"#);
    let cycle = cycle.replace(
        "</constraints>",
        r#"<rsc_order id="o1" first="web" then="db"/><rsc_order id="o2" first="db" then="web"/>
           </constraints>"#,
    );
    let run = run_tierce(&["cib", "verify", &files.write("ring.xml", &cycle)]).assert_success();
    assert!(
        run.stdout.contains(
            "warning: <rsc_order id=\"o1\">: this ordering forms a cycle with <rsc_order id=\"o2\">"
        ),
        "{run:#?}"
    );
    let old = files.write("old.xml", &SAMPLE_CIB.replace("pacemaker-3.9", "pacemaker-2.10"));
    let run = run_tierce(&["cib", "verify", &old]).assert_success();
    assert!(run.stdout.contains("translated from pacemaker-2.10"), "{run:#?}");
    let run = run_tierce(&["cib", "upgrade", &old]).assert_success();
    assert_eq!(run.stdout, SAMPLE_CIB.replace("pacemaker-3.9", "pacemaker-3.0"));
    let renamed = SAMPLE_CIB.replace("stonith-enabled", "stonith_enabled");
    let renamed = files.write("renamed.xml", &renamed.replace("pacemaker-3.9", "pacemaker-2.0"));
    let run = run_tierce(&["cib", "upgrade", &renamed]).assert_success();
    assert!(run.stdout.contains("name=\"stonith-enabled\" value=\"false\""), "{run:#?}");
}

/// The input imitates a scheduler file from 2012: compressed with bzip2, and in schema 1.2.
#[test]
fn all_commands_read_compressed_legacy_cib() {
    const LEGACY_CIB: &str = r#"<cib validate-with="pacemaker-1.2" crm_feature_set="3.0.5"
  admin_epoch="0"  epoch="7" num_updates="3" have-quorum="1">
<configuration><crm_config><cluster_property_set id="o">
<nvpair id="o1" name="default-resource-stickiness" value="100"/>
<nvpair id="o2" name="expected-quorum-votes" value="2"/>
<nvpair id="o3" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
<nodes><node id="n1" uname="n1" type="normal"/></nodes>
<resources><primitive id="web" class="ocf" provider="heartbeat" type="Dummy"/></resources>
<constraints><rsc_ticket id="t" rsc="web" ticket="web"/></constraints></configuration><status/>
</cib>
"#;
    let files = TempFiles::new();
    let compressed = files.path("pe-input-7.bz2");
    let file = std::fs::File::create(&compressed).unwrap();
    let mut encoder = bzip2::write::BzEncoder::new(file, bzip2::Compression::best());
    encoder.write_all(LEGACY_CIB.as_bytes()).unwrap();
    encoder.finish().unwrap();
    let compressed = compressed.as_str();
    assert_eq!(run_tierce(&["cib", "show", compressed]).assert_success().stdout, LEGACY_CIB);
    let run = run_tierce(&["cib", "upgrade", compressed]).assert_success();
    assert!(
        run.stdout.contains("pacemaker-3.0") && run.stdout.contains("\"resource-stickiness\""),
        "{run:#?}"
    );
    assert!(run.stderr.contains("expected-quorum-votes"), "{run:#?}");
    let run = run_tierce(&["cib", "upgrade", compressed, "--to", "pacemaker-3.9"]).assert_success();
    assert!(run.stdout.contains("validate-with=\"pacemaker-3.9\""), "{run:#?}");
    for (args, expected) in [
        (&["cib", "verify", compressed][..], "translated from pacemaker-1.2"),
        (&["cib", "show", "--resources", compressed], "ocf:heartbeat:Dummy"),
        (&["cib", "explain", "web", compressed], "web"),
        (&["plan", compressed], "start web on n1"),
        (&["plan", "--simulate", compressed, "--what-if", "node n1 up"], "web"),
        (&["crm-simulate", "-x", compressed, "-S"], "web"),
        (&["config", "import", "cib", compressed], "stop-budget"),
    ] {
        let run = run_tierce(args).assert_success();
        assert!(run.stdout.contains(expected), "{run:#?}");
    }
    // Writing in place would leave plain text in a `.bz2` file, which other tools cannot read.
    run_tierce(&["crm-simulate", "-x", compressed, "-S", "--in-place"]).assert_failure(64);
}

/// Uses the metadata of the installed resource agents, and is skipped without them.
#[test]
fn verify_suggests_correction_for_unknown_agent_or_parameter() {
    if !has_programs(&["/usr/lib/ocf/resource.d/heartbeat/IPaddr2"]) {
        return;
    }
    let files = TempFiles::new();
    let write_cib = |agent: &str, parameter: &str| {
        let web = format!(
            r#"class="ocf" provider="{agent}"><instance_attributes id="i">
               <nvpair id="i1" name="{parameter}" value="192.0.2.1"/></instance_attributes>"#
        );
        files.write("cib.xml", &SAMPLE_CIB.replace(r#"class="systemd" type="httpd">"#, &web))
    };
    let verify = |agent: &str, parameter: &str| {
        run_tierce(&["cib", "verify", &write_cib(agent, parameter)]).assert_success().stdout
    };
    let heartbeat_agent = |kind: &str| format!("heartbeat\" type=\"{kind}");
    assert!(!verify(&heartbeat_agent("IPaddr2"), "ip").contains("IPaddr2"));
    let output = verify(&heartbeat_agent("IPaddr2"), "ipp");
    assert!(
        output.contains("did you mean ip?") && output.contains("needs the parameter ip"),
        "{output}"
    );
    assert!(
        verify(&heartbeat_agent("IPadr2"), "ip").contains("did you mean ocf:heartbeat:IPaddr2?")
    );
    let absent = verify("acme\" type=\"turbine", "ip");
    assert!(absent.contains("not on this machine") && absent.contains(" 0 warnings"), "{absent}");
}

#[test]
fn diff_and_patch_round_trip() {
    let files = TempFiles::new();
    let (old, new) = (
        files.write("old.xml", SAMPLE_CIB),
        files.write(
            "new.xml",
            &SAMPLE_CIB.replace("epoch=\"7\"", "epoch=\"8\"").replace("20s", "30s"),
        ),
    );
    assert_eq!(run_tierce(&["cib", "diff", &old, &old]).assert_success().stdout, "");
    let run = run_expecting_code(&["cib", "diff", &old, &new], 1);
    assert!(run.stdout.contains("op web-monitor: timeout \"20s\" -> \"30s\""), "{run:#?}");
    let patch = run_expecting_code(&["cib", "diff", &old, &new, "--patch"], 1).stdout;
    let patch = files.write("patch.xml", &patch);
    let result = run_tierce(&["cib", "patch", &old, &patch]).assert_success().stdout;
    assert_eq!(result, std::fs::read_to_string(&new).unwrap());
    let link = format!("{old}.link");
    std::os::unix::fs::symlink(&old, &link).unwrap();
    assert!(
        run_tierce(&["cib", "patch", &link, &patch, "--write"]).stderr.contains("symbolic link")
    );
    run_tierce(&["cib", "patch", &old, &patch, "--write"]).assert_success();
    assert_eq!(std::fs::read_to_string(&old).unwrap(), result);
    let run = run_tierce(&["cib", "patch", &old, &patch]).assert_failure(113);
    assert!(run.stderr.contains("begins at version 0.7.3"), "{run:#?}");
}

#[test]
fn show_reads_node_store_and_rejects_manual_edits() {
    use tierce_cluster::store::{CibStore, VersionPolicy};
    let files = TempFiles::new();
    let store = files.path("store");
    run_tierce(&["cib", "show", "--store", &store]).assert_failure(105);
    let doc = tierce_cib::xml::Document::parse(SAMPLE_CIB.replace("20s", "30s")).unwrap();
    CibStore::open(Path::new(&store)).unwrap().write(&doc, VersionPolicy::AllowAny).unwrap();
    let query = run_tierce(&["cib", "show", "--store", &store, "--xpath", "//op/@timeout"])
        .assert_success();
    assert_eq!(query.stdout, "30s\n");
    let cib_file = Path::new(&store).join("cib.xml");
    let text = std::fs::read_to_string(&cib_file).unwrap();
    std::fs::write(&cib_file, text.replace("30s", "40s")).unwrap();
    let run = run_tierce(&["cib", "show", "--store", &store]).assert_failure(78);
    assert!(run.stderr.contains("was edited by hand"), "{run:#?}");
    assert!(run.stderr.contains("safer: move the file away"), "{run:#?}");
}

#[test]
fn show_lists_resources_and_prints_graph() {
    let files = TempFiles::new();
    let cib = files.write("cib.xml", SAMPLE_CIB);
    let run = run_tierce(&["cib", "show", "--resources", &cib]).assert_success();
    assert_eq!(run.stdout, "primitive web (systemd:httpd)\n    monitor interval=10s timeout=20s\n");
    let json = run_tierce(&["cib", "show", "--resources", &cib, "-o", "json"])
        .assert_success()
        .parse_json();
    assert_eq!(json["resources"][0]["agent"], "systemd:httpd");
    let dot = run_tierce(&["cib", "show", "--graph", &cib]).assert_success().stdout;
    assert!(dot.starts_with("digraph cib {") && dot.contains("\"web\" -> \"node n1\""), "{dot}");
}

#[test]
fn crm_simulate_prints_transition_and_rejects_invalid_cib() {
    let files = TempFiles::new();
    let cib = files.write("cib.xml", SAMPLE_CIB);
    let (graph, dot) = (files.path("graph.xml"), files.path("graph.dot"));
    let run =
        run_tierce(&["crm-simulate", "-x", &cib, "-S", "-G", &graph, "-D", &dot]).assert_success();
    let parts =
        ["Current cluster status:", "Transition Summary:", "web\t(systemd:httpd):\t Stopped"];
    for part in parts {
        assert!(run.stdout.contains(part), "{part}: {run:#?}");
    }
    assert!(std::fs::read_to_string(&graph).unwrap().starts_with("<transition_graph"));
    assert!(std::fs::read_to_string(&dot).unwrap().contains("digraph"));

    let wrong = files.write("wrong.xml", &SAMPLE_CIB.replace("type=\"httpd\"", "typ=\"httpd\""));
    // As with Pacemaker's tools, `CIB_file` replaces the live CIB.
    let live = ["crm-simulate", "-L", "-S"];
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"))
        .args(live)
        .env("CIB_file", &cib)
        .output()
        .unwrap();
    assert_eq!(CommandOutput::from_output(&output, &live).assert_success().stdout, run.stdout);
    run_expecting_code(&["crm-simulate", "-L", "-X"], 64);

    let run = run_expecting_code(&["crm-simulate", "-x", &wrong, "-S"], 78);
    assert!(run.stdout.is_empty(), "{run:#?}");
    for part in ["not valid by pacemaker-3.9", "line 9", "type is missing", "tierce cib verify"] {
        assert!(run.stderr.contains(part), "{part}: {run:#?}");
    }
    run_expecting_code(&["crm-simulate", "-x", &files.path("none.xml"), "-S"], 105);
    run_expecting_code(&["crm-simulate", "--no-such-option"], 64);
}
