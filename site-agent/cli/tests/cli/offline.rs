//! Tests the commands that need no daemon: configuration, certificates and recordings.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::support::{CommandOutput, run_tierce};
use tempfile::tempdir;
use tierce_tests::skip::has_programs;

const VALID_CONFIG: &str = r#"tenant = "shop"
site = "paris"
data = "/var/lib/tierce"
listen = "0.0.0.0:7800"
profile = "metro-fast"

[[member]]
name = "paris"
role = "site"
addresses = ["paris.example:7800"]

[[member]]
name = "rome"
role = "site"
addresses = ["rome.example:7800"]

[[member]]
name = "zurich"
role = "arbitrator"
addresses = ["zurich.example:7801"]

[[ticket]]
name = "web"
mode = "auto"
prefer = ["paris", "rome"]
stop-budget = "300ms"
accept-uncontained = ["dummy"]

[[ticket.resource]]
id = "dummy"
agent = "ocf:heartbeat:Dummy"
params = { state = "/run/dummy" }
"#;

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn config_check_accepts_valid_file_and_prints_timing_rules() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    std::fs::write(&file, VALID_CONFIG).unwrap();
    let run = run_tierce(&["config", "check", path_str(&file)]).assert_success();
    for rule in ["I1  holds", "I2  holds", "I3  holds", "I5  holds", "0 errors", "digest "] {
        assert!(run.stdout.contains(rule), "{rule}: {run:#?}");
    }
    let json = run_tierce(&["config", "check", "--config", path_str(&file), "-o", "json"])
        .assert_success()
        .parse_json();
    assert_eq!(json["sound"], true);
    let digest = run_tierce(&["config", "digest", path_str(&file)]).assert_success().stdout;
    assert_eq!(digest.trim(), json["digest"]);
    let normalized = run_tierce(&["config", "show", path_str(&file)]).assert_success().stdout;
    // The output of `config show` is itself a configuration, with the same digest.
    let normalized_file = dir.path().join("again.toml");
    std::fs::write(&normalized_file, normalized).unwrap();
    assert_eq!(
        run_tierce(&["config", "digest", path_str(&normalized_file)]).assert_success().stdout,
        digest
    );
}

#[test]
fn invalid_config_exits_78_and_reports_line_of_each_error() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let bad = VALID_CONFIG
        .replace("mode = \"auto\"", "mode = \"atuo\"")
        .replace("site = \"paris\"", "site = \"oslo\"")
        .replace("profile = \"metro-fast\"", "timing = { promise = \"1s\" }");
    std::fs::write(&file, bad).unwrap();
    let run = run_tierce(&["config", "check", path_str(&file)]).assert_failure(78);
    let error_prefix = |line: usize| format!("{}:{line}: error: ", path_str(&file));
    for (line, expected) in [(2, "oslo"), (5, "I2"), (24, "did you mean `auto`?")] {
        let found =
            run.stdout.lines().any(|l| l.starts_with(&error_prefix(line)) && l.contains(expected));
        assert!(found, "line {line}, {expected}: {run:#?}");
    }
    assert!(run.stdout.contains("FAILS"), "{run:#?}");
    let run = run_tierce(&["config", "check", path_str(&file), "-o", "json"]).assert_failure(78);
    assert_eq!(run.parse_json()["sound"], false);
    assert_eq!(run.parse_json()["error"]["code"], 78);
}

#[test]
fn unaccepted_uncontained_resource_exits_78_with_fix() {
    let dir = tempdir().unwrap();
    let (file, line) = (dir.path().join("agent.toml"), r#"accept-uncontained = ["dummy"]"#);
    let check = |content: &str| {
        std::fs::write(&file, content).unwrap();
        run_tierce(&["config", "check", path_str(&file)])
    };
    let bare = VALID_CONFIG.replace(line, "");
    assert!(check(&bare).assert_failure(78).stderr.contains(line));
    check(&bare.replace("ocf:heartbeat:Dummy", "systemd:srv.mount")).assert_failure(78);
    check(&bare.replace("ocf:heartbeat:Dummy", "systemd:web")).assert_success();
    check(&format!("{bare}contained = true")).assert_success();
    check(&format!("{bare}[guard]\nlast-resort = 'sysrq'")).assert_success();
}

#[test]
fn unknown_key_exits_78_with_position_and_suggestion() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    std::fs::write(&file, VALID_CONFIG.replace("prefer =", "prefered =")).unwrap();
    let run = run_tierce(&["config", "check", path_str(&file)]).assert_failure(78);
    assert!(run.stderr.contains("line 25, column 1"), "{run:#?}");
    assert!(run.stderr.contains("did you mean `prefer`?"), "{run:#?}");
    run_tierce(&["config", "show", path_str(&file)]).assert_failure(78);
    run_tierce(&["config", "check", path_str(&dir.path().join("none.toml"))]).assert_failure(78);
}

#[test]
fn node_commands_refer_to_pacemaker_tools_under_pacemaker() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let (head, _) = VALID_CONFIG.split_once("[[ticket.resource]]").unwrap();
    std::fs::write(&file, format!("{head}\n[cluster]\nmanager = \"pacemaker\"\n")).unwrap();
    let run = |args: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        let socket = dir.path().join("none.sock");
        command.env_remove("USER");
        command.args(args).arg("--node-socket").arg(socket).env("TIERCE_CONFIG", &file);
        CommandOutput::from_output(&command.output().unwrap(), args).assert_failure(105)
    };
    for (args, alternative) in [
        (&["cluster"][..], "crm_mon -1, or pcs status"),
        (&["nodes", "standby", "n2"], "crm_standby --node n2 --update on"),
        (&["nodes", "confirm-off", "n2", "--note", "looked"], "stonith_admin --confirm n2"),
        (&["nodes"], "corosync-quorumtool"),
    ] {
        let run = run(args);
        assert!(run.stderr.contains(&format!("safer: {alternative}")), "{run:#?}");
    }
}

#[test]
fn authority_invites_lists_issues_rotates_and_revokes() {
    let dir = tempdir().unwrap();
    let ca = dir.path().join("ca");
    let member = dir.path().join("paris");
    let (ca, member) = (path_str(&ca), path_str(&member));
    run_tierce(&["pki", "init", "--tenant", "shop", "--dir", ca]).assert_success();
    run_tierce(&["pki", "init", "--tenant", "shop", "--dir", ca]).assert_failure(1);

    let address = "paris.example:7800";
    let invite = ["invite", "rome", "--ca", ca, "--role", "site", "--address"];
    let run = run_tierce(&[&invite[..], &[address, "--ttl", "1h"]].concat()).assert_success();
    // The invitation must be the only thing on stdout.
    assert!(run.stdout.starts_with("tierce1-") && run.stdout.lines().count() == 1, "{run:#?}");
    run_tierce(&[&invite[..], &[address, "--ttl", "365d"]].concat()).assert_failure(64);
    run_tierce(&[&invite[..], &["no-port"]].concat()).assert_failure(64);

    run_tierce(&["pki", "issue", "--ca", ca, "--role", "site", "--name", "paris", "--dir", member])
        .assert_success();
    run_tierce(&[
        "pki", "issue", "--ca", ca, "--role", "site", "--name", "Paris!", "--dir", member,
    ])
    .assert_failure(64);
    run_tierce(&["pki", "issue", "--ca", ca, "--role", "boss", "--name", "a", "--dir", member])
        .assert_failure(64);
    let reissue =
        ["pki", "issue", "--ca", ca, "--role", "site", "--name", "paris", "--dir", member];
    let key = || std::fs::read(dir.path().join("paris/key.pem")).unwrap();
    let before = key();
    assert!(run_tierce(&reissue).assert_failure(113).stderr.contains("--force"));
    assert_eq!(key(), before);
    run_tierce(&[&reissue[..], &["--force"]].concat()).assert_success();
    assert_ne!(key(), before);
    run_tierce(&["pki", "rotate", "--ca", ca, "--member-dir", member]).assert_success();

    let json = run_tierce(&["pki", "--ca", ca, "-o", "json"]).assert_success().parse_json();
    let states: Vec<&str> = json["certificates"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|c| c["state"].as_str())
        .collect();
    assert_eq!(states, ["replaced", "replaced", "good"]);
    assert_eq!(json["invitations"][0]["state"], "open");
    let run = run_tierce(&["pki", "--ca", ca]).assert_success();
    assert!(run.stdout.contains("rome") && run.stdout.contains("open"), "{run:#?}");
    let member_view =
        run_tierce(&["pki", "--dir", member, "-o", "json"]).assert_success().parse_json();
    assert_eq!(member_view["identity"], "tierce://shop/site/paris");

    let serial = json["certificates"][0]["serial"].as_str().unwrap();
    run_tierce(&["pki", "revoke", "--ca", ca, "--serial", serial]).assert_success();
    run_tierce(&["pki", "revoke", "--ca", ca, "--serial", serial]).assert_failure(105);
    run_tierce(&["pki", "revoke", "--ca", ca, "--name", "paris"]).assert_success();
    run_tierce(&["pki", "revoke", "--ca", ca]).assert_failure(64);
}

#[test]
fn pki_commands_default_to_directories_from_config() {
    let dir = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let (ca, pki, file) = (path("ca"), path("pki"), path("agent.toml"));
    let run = |args: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.args(args).env("TIERCE_CONFIG", &file);
        CommandOutput::from_output(&command.output().unwrap(), args)
    };
    assert!(run(&["pki"]).assert_failure(64).stderr.contains("--ca with the authority's folder"));
    run_tierce(&["pki", "init", "--tenant", "shop", "--dir", path_str(&ca)]).assert_success();
    let identity_args = ["--role", "site", "--name", "paris", "--dir", path_str(&pki)];
    run_tierce(&[&["pki", "issue", "--ca", path_str(&ca)][..], &identity_args].concat())
        .assert_success();
    let dir_settings = format!("pki = {pki:?}\nca = {ca:?}\n");
    std::fs::write(&file, format!("{dir_settings}{VALID_CONFIG}")).unwrap();
    assert!(run(&["pki"]).assert_success().stdout.contains("authority"));
    assert!(run(&["pki", "rotate"]).assert_success().stdout.contains("renewed"));
    assert!(run(&["config", "check"]).assert_success().stdout.contains("0 errors, 0 warnings"));
    std::fs::write(pki.join("crl.pem"), "no list").unwrap();
    assert!(run(&["config", "check"]).assert_failure(78).stdout.contains("crl.pem"));
    std::fs::write(&file, format!("pki = {pki:?}\n{VALID_CONFIG}")).unwrap();
    std::fs::remove_file(pki.join("crl.pem")).unwrap();
    assert!(run(&["pki"]).assert_success().stdout.contains("certificate of"));
}

#[test]
fn join_fails_cleanly_if_invalid_expired_or_unreachable() {
    let dir = tempdir().unwrap();
    let ca = dir.path().join("ca");
    let to = dir.path().join("rome");
    run_tierce(&["pki", "init", "--tenant", "shop", "--dir", path_str(&ca)]).assert_success();
    run_tierce(&["join", "nonsense", "--dir", path_str(&to)]).assert_failure(64);
    // Bind and release a port, to get one on which nothing listens.
    let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let invite = |ttl: &str| {
        let args = ["invite", "rome", "--ca", path_str(&ca), "--role", "site"];
        run_tierce(&[&args[..], &["--address", &free, "--ttl", ttl]].concat())
            .assert_success()
            .stdout
    };
    let short = invite("1s");
    std::thread::sleep(std::time::Duration::from_millis(2_100));
    run_tierce(&["join", short.trim(), "--dir", path_str(&to)]).assert_failure(110);
    run_tierce(&["join", invite("1h").trim(), "--dir", path_str(&to)]).assert_failure(69);
    assert!(!to.exists(), "a failed join left something behind");
}

#[test]
fn trace_show_merges_recordings_and_reports_invalid_files() {
    use tierce_trace::{Recorder, RecorderOptions};
    let dir = tempdir().unwrap();
    let paris = Recorder::create(RecorderOptions::new("agent@paris", dir.path())).unwrap();
    let rome = Recorder::create(RecorderOptions::new("agent@rome", dir.path())).unwrap();
    paris.record("test", &[("message", "first".into())]);
    rome.record("test", &[("message", "second".into())]);
    let run = run_tierce(&["trace", "show", path_str(dir.path())]).assert_success();
    let (first, second) = (run.stdout.find("first").unwrap(), run.stdout.find("second").unwrap());
    assert!(first < second && run.stdout.contains("agent@rome"), "{run:#?}");
    let run = run_tierce(&["trace", "show", path_str(dir.path()), "--json", "--last", "1"])
        .assert_success();
    let line: serde_json::Value = serde_json::from_str(run.stdout.trim()).unwrap();
    assert_eq!(line["fields"]["message"], "second", "{run:#?}");
    let invalid = dir.path().join("none.tfr");
    std::fs::write(&invalid, "no recording").unwrap();
    let run = run_tierce(&["trace", "show", path_str(&invalid), path_str(paris.ring_file_path())])
        .assert_failure(1);
    assert!(run.stdout.contains("first"), "the good one is not shown: {run:#?}");
    let empty = tempdir().unwrap();
    run_tierce(&["trace", "show", path_str(empty.path())]).assert_failure(105);
}

/// Builds the JSON lines of a site that starts, sees rome connect and disconnect, and stops.
fn sample_event_lines() -> Vec<String> {
    use tierce_ticket::configuration::Role;
    use tierce_ticket::durable::StoreProgress;
    use tierce_ticket::ids::{ClusterId, Incarnation, StoreId};
    use tierce_ticket::member::{Input, MemberSettings};
    use tierce_ticket::replay::{RecordedEvent, RecordedEventKind, Replayer, fingerprint_effects};
    use tierce_ticket::time::{ClockReadings, HolderTime, VoterTime};

    let settings = MemberSettings {
        name: "paris".parse().unwrap(),
        role: Role::Site,
        store: StoreId([1; 16]),
        store_age: StoreProgress { open_count: 1, record_count: 0 },
        store_known_intact: false,
        store_origin: tierce_ticket::member::StoreOrigin::SameBoot,
        incarnation: Incarnation([1; 16]),
        seed: 1,
        config_digest: [7; 16],
        founding_plan: None,
        new_cluster_id: ClusterId([9; 16]),
    };
    let kinds = [
        RecordedEventKind::Start { settings, records: Vec::new() },
        RecordedEventKind::Input(Input::PeerUp("rome".parse().unwrap())),
        RecordedEventKind::Input(Input::PeerDown("rome".parse().unwrap())),
        RecordedEventKind::Exit,
    ];
    let mut replayer = Replayer::default();
    let mut lines = Vec::new();
    for (n, kind) in (1..).zip(kinds) {
        let at_ns = n * 1_000_000_000;
        let now = ClockReadings {
            voter: VoterTime::from_nanos(at_ns),
            holder: HolderTime::from_nanos(at_ns),
            wall_ms: n,
        };
        let member = "paris".parse().unwrap();
        let mut event = RecordedEvent { at_ns, member, now, kind, effects_fingerprint: 0 };
        event.effects_fingerprint =
            fingerprint_effects(&replayer.replay_event(&event).unwrap().effects);
        lines.push(serde_json::to_string(&event).unwrap());
    }
    lines
}

#[test]
fn replay_honours_breakpoints_and_detects_divergence() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("events");
    let mut lines = sample_event_lines();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let run =
        run_tierce(&["trace", "replay", path_str(&file), "--break", "PeerUp"]).assert_success();
    assert!(run.stdout.contains("-> to rome (after write 1): Hello"), "{run:#?}");
    assert_eq!(run.stdout.matches("*** no cluster yet").count(), 1, "{run:#?}");
    assert!(run.stdout.ends_with("4 events, each with the recorded effects\n"), "{run:#?}");
    let run = run_tierce(&["trace", "replay", path_str(&file), "--break-at", "3", "--until", "3"])
        .assert_success();
    assert_eq!(run.stdout.matches("***").count(), 1, "{run:#?}");
    let run = run_tierce(&["trace", "replay", path_str(&file), "-o", "json"]).assert_success();
    let last: serde_json::Value = serde_json::from_str(run.stdout.lines().last().unwrap()).unwrap();
    assert_eq!(last["events"], 4, "{run:#?}");
    assert!(last["differs_from_line"].is_null(), "{run:#?}");

    // Change an input, so that the replay produces other effects than the recorded ones. This
    // imitates a recording from another version of Tierce.
    lines[1] = lines[1].replace("rome", "oslo");
    std::fs::write(&file, lines.join("\n")).unwrap();
    let run = run_tierce(&["trace", "replay", path_str(&file)]).assert_failure(1);
    assert!(run.stderr.contains("diverges from the recording at line 2"), "{run:#?}");

    // Three invalid inputs: a truncated line, a missing start event, and a missing file.
    std::fs::write(&file, format!("{}\n{{", lines[0])).unwrap();
    let run = run_tierce(&["trace", "replay", path_str(&file)]).assert_failure(78);
    assert!(run.stderr.contains("line 2 of"), "{run:#?}");
    std::fs::write(&file, &lines[1]).unwrap();
    let run = run_tierce(&["trace", "replay", path_str(&file)]).assert_failure(78);
    assert!(run.stderr.contains("lacks its beginning"), "{run:#?}");
    run_tierce(&["trace", "replay", path_str(&dir.path().join("none"))]).assert_failure(105);
}

#[test]
fn new_ring_key_has_mode_600_and_never_overwrites() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("site.key");
    run_tierce(&["pki", "new-ring-key", path_str(&file)]).assert_success();
    let key = std::fs::read(&file).unwrap();
    assert!(key.len() == 32 && key != [0; 32]);
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let again = run_tierce(&["pki", "new-ring-key", path_str(&file)]).assert_failure(113);
    assert!(again.stderr.contains("nothing was changed"), "{}", again.stderr);
    assert_eq!(std::fs::read(&file).unwrap(), key);
}

#[test]
fn cluster_try_passes_agent_toml_parameters_to_resource_agent() {
    if !has_programs(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let (head, _) = VALID_CONFIG.split_once("[[ticket.resource]]").unwrap();
    let resource =
        "[[ticket.resource]]\nid = 'app'\nagent = 'ocf:heartbeat:Dummy'\nparams = { fake = 'x' }";
    std::fs::write(&file, head.replace("/var/lib/tierce", path_str(dir.path())) + resource)
        .unwrap();
    let run = |id| {
        let args = ["cluster", "try", id, "monitor"];
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        CommandOutput::from_output(
            &command.args(args).env("TIERCE_CONFIG", &file).output().unwrap(),
            &args,
        )
    };
    let output = run("app");
    assert!(
        output.stdout.contains("Dummy monitor") && output.stdout.contains("fake=x"),
        "{output:#?}"
    );
    run("other").assert_failure(105);
}
