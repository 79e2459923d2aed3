//! Tests the migration from booth and back. The real `boothd` serves as the reference parser.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::tempdir;
use tierce_rig::booth::{BoothCluster, BoothOptions, ConfigValidator, MEMBER_NAMES};
use tierce_rig::builder::{ClusterBuilder, DaemonPlacement, MemberKind, machine_address};
use tierce_tests::skip::{has_programs, has_root_and_programs};
use tierce_tests::wait::Wait;

use super::support::run_tierce;

const BOOTHD: &str = "/usr/sbin/boothd";

const BOOTH_CONF: &str = r#"# the shop
authfile = /etc/booth/authkey
site = "10.0.0.1"
site = "10.0.0.2"
arbitrator = "10.0.0.3"
ticket = "web"
  # databases stop slowly
  acquire-after = 20
"#;

const MEMBER_NAME_ARGS: [&str; 6] =
    ["--name", "10.0.0.1=paris", "--name", "10.0.0.2=rome", "--name", "10.0.0.3=zurich"];

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn booth_conf_round_trips_through_import_and_export() {
    let dir = tempdir().unwrap();
    let [conf, agent, exported] =
        ["booth.conf", "agent.toml", "back.conf"].map(|f| dir.path().join(f));
    std::fs::write(&conf, BOOTH_CONF).unwrap();
    let import = |extra: &[&str]| {
        run_tierce(
            &[
                &["config", "import", "booth", path_str(&conf), "--site", "paris"],
                &MEMBER_NAME_ARGS[..],
                extra,
            ]
            .concat(),
        )
    };
    let run = import(&["--to", path_str(&agent)]).assert_success();
    assert_eq!(run.stdout, "", "--to must suppress stdout");
    for part in ["LINE", "authfile", "certificates", "TAKEOVER BEFORE", "626 s", "64 s"] {
        assert!(run.stderr.contains(part), "{part}: {run:#?}");
    }
    run_tierce(&["config", "check", path_str(&agent)]).assert_success();
    let overwrite = import(&["--to", path_str(&agent)]).assert_failure(113);
    assert!(overwrite.stderr.contains("agent.toml.new, then: diff"), "{overwrite:#?}");
    let imported = import(&[]).assert_success().stdout;
    assert_eq!(imported, std::fs::read_to_string(&agent).unwrap());
    let json = import(&["-o", "json"]).assert_success().parse_json();
    assert_eq!(json["file"], imported);
    assert_eq!(json["tickets"][0]["before"]["takeoverMs"], 626_000);
    assert_eq!(json["findings"][0]["key"], "authfile");

    let run =
        run_tierce(&["config", "export", "booth", path_str(&agent), "--to", path_str(&exported)])
            .assert_success();
    assert!(run.stderr.contains("if booth's address moved among a site's nodes"), "{run:#?}");
    let reimported =
        run_tierce(&["config", "import", "booth", path_str(&exported), "--site", "paris"])
            .assert_success()
            .stdout;
    assert_eq!(reimported, imported);
    if has_programs(&[BOOTHD]) {
        assert_eq!(ConfigValidator::new().unwrap().rejection_reason(&exported).unwrap(), None);
    }
}

#[test]
fn import_derives_stop_budget_from_cib_timeouts() {
    let dir = tempdir().unwrap();
    let [conf, cib] = ["booth.conf", "cib.xml"].map(|f| dir.path().join(f));
    std::fs::write(&conf, BOOTH_CONF).unwrap();
    let import = |stop: &str| {
        let xml = format!(
            "<cib><configuration><resources><primitive id='a' class='ocf' provider='heartbeat' \
             type='Dummy'>
<operations><op id='s' name='stop' interval='0' \
             timeout='{stop}'/></operations></primitive></resources>
<constraints><rsc_ticket id='t' rsc='a' ticket='web'/></constraints></configuration></cib>"
        );
        std::fs::write(&cib, xml).unwrap();
        let args = ["config", "import", "booth", path_str(&conf), "--site", "10.0.0.1", "--cib"];
        run_tierce(&[&args[..], &[path_str(&cib)]].concat()).assert_success()
    };
    assert!(import("3s").stdout.contains("stop-budget = \"3s\""));
    let long = import("40s");
    assert!(!long.stdout.contains("stop-budget"), "{long:#?}");
    assert!(long.stderr.contains("WARNING: web: not carried over: 40 s is more"), "{long:#?}");
}

#[test]
fn export_warns_of_lease_times_that_booth_cannot_express() {
    let dir = tempdir().unwrap();
    let agent = dir.path().join("agent.toml");
    let config = include_str!("../../../../deploy/files/usr/share/doc/tierce/examples/agent.toml");
    std::fs::write(&agent, format!("{config}\n[timing]\npromise = \"7s\"\n")).unwrap();
    let run = run_tierce(&["config", "export", "booth", path_str(&agent)]).assert_success();
    assert!(run.stderr.contains("keep the old agent.toml"), "{run:#?}");
}

#[test]
fn import_rejects_invalid_input_with_diagnosis() {
    let dir = tempdir().unwrap();
    let conf = dir.path().join("booth.conf");
    std::fs::write(&conf, BOOTH_CONF.replace("acquire-after", "aquire-after")).unwrap();
    let import = |source: &str, extra: &[&str]| {
        run_tierce(&[&["config", "import", source, path_str(&conf)], extra].concat())
    };
    let run = import("booth", &["--site", "10.0.0.1"]).assert_failure(78);
    assert!(run.stderr.contains("line 8") && run.stderr.contains("`acquire-after`"), "{run:#?}");
    import("corosync", &["--node", "n1"]).assert_failure(78);
    import("cib", &[]).assert_failure(78);
    std::fs::write(&conf, BOOTH_CONF).unwrap();
    let run = import("booth", &[]).assert_failure(64);
    assert!(run.stderr.contains("site-1 (10.0.0.1), site-2 (10.0.0.2)"), "{run:#?}");
}

#[test]
fn import_accepts_and_rejects_same_files_as_boothd() {
    if !has_programs(&[BOOTHD]) {
        return;
    }
    let (dir, booth) = (tempdir().unwrap(), ConfigValidator::new().unwrap());
    let conf = dir.path().join("booth.conf");
    for (extra, is_accepted) in [
        ("", true),
        ("ticket='a' # x", true),
        ("ticket=\"a\" x", false),
        ("ticket=\"a", false),
        ("ticket", false),
        ("ticket=", false),
        ("ticket=a_b", false),
        ("ticket=a\nticket=a", false),
        ("expire=600", false),
        ("ticket=a\nexpire=600 # x", false),
        ("ticket=a\nexpire=600s", false),
        ("ticket=a\nexpire=12 ms", false),
        ("ticket=a\nexpire=110", false),
        ("ticket=a\nexpire=111", true),
        ("ticket=a\nexpire\t=\t120000ms\t", true),
        ("ticket=a\nexpire=3000000", false),
        ("ticket=a\nretries=0xa", true),
        ("ticket=a\nretries=2", false),
        ("ticket=a\nmode=whatever", true),
        ("ticket=a\nweights=1, 2;3", true),
        ("ticket=a\nweights=1,x", false),
        ("ticket=a\nattr-prereq=auto x eq", false),
        ("ticket=a\nattr-prereq=auto x eq 1 more", true),
        ("ticket=a\nattr-prereq=auto x gt 1", false),
        ("ticket=__defaults__\nacquire-after=5\nticket=a", true),
        ("ticket=__defaults__\nexpire=5\nticket=a\nexpire=600", false),
        ("transport=udp\ntransport=udp", false),
        ("transport=tcp", false),
        ("site=10.0.0.1", false),
        ("sites=10.0.0.4", false),
        ("[ticket]", false),
    ] {
        std::fs::write(
            &conf,
            format!("site=10.0.0.1\nsite=10.0.0.2\narbitrator=10.0.0.3\n{extra}\n"),
        )
        .unwrap();
        let refusal = booth.rejection_reason(&conf).unwrap();
        assert_eq!(refusal.is_none(), is_accepted, "booth on {extra:?}: {refusal:?}");
        let run = run_tierce(&["config", "import", "booth", path_str(&conf), "--site", "10.0.0.1"]);
        assert_eq!(run.exit_code, if is_accepted { 0 } else { 78 }, "{extra:?}: {run:#?}");
    }
}

/// Returns stdout, or the error text if the command fails.
fn run_tierce_on_member(booth: &BoothCluster, member: usize, args: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
    command.args(args);
    let out = booth.machine(member).run(command);
    out.map_or_else(|e| e.to_string(), |out| String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Covers the second step of docs/how-to/moving.md: Tierce runs beside booth with the imported
/// configuration, and makes the same decisions without managing any resource.
#[test]
fn shadow_cluster_fails_over_like_running_booth() {
    if !has_root_and_programs(&[BOOTHD]) {
        return;
    }
    let (expire, timeout) = (Duration::from_secs(5), Duration::from_millis(500));
    let mut booth =
        BoothCluster::new(BoothOptions { expire, timeout, ..BoothOptions::with_1s_lease(7) })
            .unwrap();
    booth.reset_and_start().unwrap();
    booth.grant(0, "t0").unwrap();

    let dir = tempdir().unwrap();
    let path = |name: &str| -> PathBuf { dir.path().join(name) };
    let programs = tierce_rig::Programs::locate().unwrap();
    let builder =
        ClusterBuilder::new("booth", "lan").placement(DaemonPlacement::Machines, dir.path());
    let builder = builder
        .member(MEMBER_NAMES[0], MemberKind::SingleMachine, &[machine_address(0)])
        .member(MEMBER_NAMES[1], MemberKind::SingleMachine, &[machine_address(1)])
        .member(MEMBER_NAMES[2], MemberKind::Arbitrator, &[machine_address(2)]);
    builder.enroll_members(&programs).unwrap();
    let names = [0, 1, 2]
        .map(|n| format!("{}={}", tierce_rig::net::VirtualNetwork::address(n), MEMBER_NAMES[n]));
    let mut daemons = Vec::new();
    for (n, name) in MEMBER_NAMES.iter().enumerate().rev() {
        let (data, command) = (path(name), builder.daemon_command(&programs, name).unwrap());
        if n < 2 {
            let (conf, file) =
                (booth.file_path(name).join("booth.conf"), path(&format!("{name}.toml")));
            let import =
                ["config", "import", "booth", path_str(&conf), "--site", name, "--manager"];
            let name_args = names.iter().flat_map(|name| ["--name", name.as_str()]);
            let args: Vec<&str> = import.into_iter().chain(["none"]).chain(name_args).collect();
            let config = run_tierce(&args).assert_success().stdout;
            std::fs::write(&file, config.replace("/var/lib/tierce", path_str(&data))).unwrap();
        }
        let log = path(&format!("{name}.log"));
        daemons.push(booth.machine(n).start_process("tierce", command, &log).unwrap());
    }
    let socket = |n: usize| path(MEMBER_NAMES[n]).join("control.sock").display().to_string();
    let query = |booth: &BoothCluster, n: usize, args: &[&str]| {
        run_tierce_on_member(booth, n, &[&["--socket", &socket(n)], args].concat())
    };
    let holder = |booth: &BoothCluster, n: usize| {
        let output = query(booth, n, &["-o", "json", "tickets", "show", "t0"]);
        let view: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
        (view["state"] == "held").then(|| view["site"].as_str().map(str::to_owned)).flatten()
    };
    let logs = || {
        MEMBER_NAMES.map(|m| std::fs::read_to_string(path(&format!("{m}.log"))).unwrap()).concat()
    };
    let wait_until = |description: &str, condition: &dyn Fn() -> bool| {
        Wait::new(description, super::loopback::WAIT_TIMEOUT)
            .with_interval(Duration::from_millis(200))
            .with_diagnostics(logs)
            .until(condition);
    };
    // Grant the ticket to the site that already holds it in booth.
    wait_until("the grant", &|| {
        query(&booth, 0, &["tickets", "grant", "t0", "--to", "a"]);
        holder(&booth, 1).as_deref() == Some("a")
    });
    assert!(booth.reports_holder(1, "t0", 0), "{}", booth.list_tickets(1));

    booth.net().isolate(0);
    wait_until("both move it", &|| {
        booth.reports_holder(1, "t0", 1) && holder(&booth, 1).as_deref() == Some("b")
    });
    let history = query(&booth, 1, &["tickets", "history", "t0"]);
    assert!(history.contains("granted to b automatically"), "{history}");
}
