//! The real command on files: configurations, certificates, recordings. No daemon.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::support::{Run, tierce};
use tempfile::tempdir;
use tierce_tests::skip::has_programs;

const SOUND: &str = r#"tenant = "shop"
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

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_sound_file_is_accepted_with_its_inequalities_in_words() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    std::fs::write(&file, SOUND).unwrap();
    let run = tierce(&["config", "check", text(&file)]).ok();
    for rule in ["I1  holds", "I2  holds", "I3  holds", "I5  holds", "0 errors", "digest "] {
        assert!(run.out.contains(rule), "{rule}: {run:#?}");
    }
    let json = tierce(&["config", "check", "--config", text(&file), "-o", "json"]).ok().json();
    assert_eq!(json["sound"], true);
    let digest = tierce(&["config", "digest", text(&file)]).ok().out;
    assert_eq!(digest.trim(), json["digest"]);
    let shown = tierce(&["config", "show", text(&file)]).ok().out;
    // What is shown is a file that comes to the same.
    let again = dir.path().join("again.toml");
    std::fs::write(&again, shown).unwrap();
    assert_eq!(tierce(&["config", "digest", text(&again)]).ok().out, digest);
}

#[test]
fn an_unsound_file_is_78_with_every_finding_at_its_line() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let bad = SOUND
        .replace("mode = \"auto\"", "mode = \"atuo\"")
        .replace("site = \"paris\"", "site = \"oslo\"")
        .replace("profile = \"metro-fast\"", "timing = { promise = \"1s\" }");
    std::fs::write(&file, bad).unwrap();
    let run = tierce(&["config", "check", text(&file)]).failed(78);
    let at = |line: usize| format!("{}:{line}: error: ", text(&file));
    for (line, word) in [(2, "oslo"), (5, "I2"), (24, "did you mean `auto`?")] {
        let found = run.out.lines().any(|l| l.starts_with(&at(line)) && l.contains(word));
        assert!(found, "line {line}, {word}: {run:#?}");
    }
    assert!(run.out.contains("FAILS"), "{run:#?}");
    let run = tierce(&["config", "check", text(&file), "-o", "json"]).failed(78);
    assert_eq!(run.json()["sound"], false);
    assert_eq!(run.json()["error"]["code"], 78);
}

#[test]
fn an_uncontained_resource_without_a_choice_is_78_with_the_line_to_write() {
    let dir = tempdir().unwrap();
    let (file, line) = (dir.path().join("agent.toml"), r#"accept-uncontained = ["dummy"]"#);
    let check = |content: &str| {
        std::fs::write(&file, content).unwrap();
        tierce(&["config", "check", text(&file)])
    };
    let bare = SOUND.replace(line, "");
    assert!(check(&bare).failed(78).err.contains(line));
    check(&bare.replace("ocf:heartbeat:Dummy", "systemd:srv.mount")).failed(78);
    check(&bare.replace("ocf:heartbeat:Dummy", "systemd:web")).ok();
    check(&format!("{bare}contained = true")).ok();
    check(&format!("{bare}[guard]\nlast-resort = 'sysrq'")).ok();
}

#[test]
fn an_unknown_key_is_78_with_its_line_and_the_word_that_was_meant() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    std::fs::write(&file, SOUND.replace("prefer =", "prefered =")).unwrap();
    let run = tierce(&["config", "check", text(&file)]).failed(78);
    assert!(run.err.contains("line 25, column 1"), "{run:#?}");
    assert!(run.err.contains("did you mean `prefer`?"), "{run:#?}");
    tierce(&["config", "show", text(&file)]).failed(78);
    tierce(&["config", "check", text(&dir.path().join("none.toml"))]).failed(78);
}

#[test]
fn commands_for_own_nodes_name_pacemakers_where_it_runs_the_nodes() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let (head, _) = SOUND.split_once("[[ticket.resource]]").unwrap();
    std::fs::write(&file, format!("{head}\n[cluster]\nmanager = \"pacemaker\"\n")).unwrap();
    let run = |words: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        let socket = dir.path().join("none.sock");
        command.env_remove("USER");
        command.args(words).arg("--node-socket").arg(socket).env("TIERCE_CONFIG", &file);
        Run::of(&command.output().unwrap(), words).failed(105)
    };
    for (words, instead) in [
        (&["cluster"][..], "crm_mon -1, or pcs status"),
        (&["nodes", "standby", "n2"], "crm_standby --node n2 --update on"),
        (&["nodes", "confirm-off", "n2", "--note", "looked"], "stonith_admin --confirm n2"),
        (&["nodes"], "corosync-quorumtool"),
    ] {
        let run = run(words);
        assert!(run.err.contains(&format!("safer: {instead}")), "{run:#?}");
    }
}

#[test]
fn an_authority_invites_lists_issues_rotates_and_revokes() {
    let dir = tempdir().unwrap();
    let ca = dir.path().join("ca");
    let member = dir.path().join("paris");
    let (ca, member) = (text(&ca), text(&member));
    tierce(&["pki", "init", "--tenant", "shop", "--dir", ca]).ok();
    tierce(&["pki", "init", "--tenant", "shop", "--dir", ca]).failed(1);

    let address = "paris.example:7800";
    let invite = ["invite", "rome", "--ca", ca, "--role", "site", "--address"];
    let run = tierce(&[&invite[..], &[address, "--ttl", "1h"]].concat()).ok();
    // stdout is the string and nothing else.
    assert!(run.out.starts_with("tierce1-") && run.out.lines().count() == 1, "{run:#?}");
    tierce(&[&invite[..], &[address, "--ttl", "365d"]].concat()).failed(64);
    tierce(&[&invite[..], &["no-port"]].concat()).failed(64);

    tierce(&["pki", "issue", "--ca", ca, "--role", "site", "--name", "paris", "--dir", member])
        .ok();
    tierce(&["pki", "issue", "--ca", ca, "--role", "site", "--name", "Paris!", "--dir", member])
        .failed(64);
    tierce(&["pki", "issue", "--ca", ca, "--role", "boss", "--name", "a", "--dir", member])
        .failed(64);
    let again = ["pki", "issue", "--ca", ca, "--role", "site", "--name", "paris", "--dir", member];
    let key = || std::fs::read(dir.path().join("paris/key.pem")).unwrap();
    let before = key();
    assert!(tierce(&again).failed(113).err.contains("--force"));
    assert_eq!(key(), before);
    tierce(&[&again[..], &["--force"]].concat()).ok();
    assert_ne!(key(), before);
    tierce(&["pki", "rotate", "--ca", ca, "--member-dir", member]).ok();

    let json = tierce(&["pki", "--ca", ca, "-o", "json"]).ok().json();
    let states: Vec<&str> = json["certificates"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|c| c["state"].as_str())
        .collect();
    assert_eq!(states, ["replaced", "replaced", "good"]);
    assert_eq!(json["invitations"][0]["state"], "open");
    let run = tierce(&["pki", "--ca", ca]).ok();
    assert!(run.out.contains("rome") && run.out.contains("open"), "{run:#?}");
    let own = tierce(&["pki", "--dir", member, "-o", "json"]).ok().json();
    assert_eq!(own["identity"], "tierce://shop/site/paris");

    let serial = json["certificates"][0]["serial"].as_str().unwrap();
    tierce(&["pki", "revoke", "--ca", ca, "--serial", serial]).ok();
    tierce(&["pki", "revoke", "--ca", ca, "--serial", serial]).failed(105);
    tierce(&["pki", "revoke", "--ca", ca, "--name", "paris"]).ok();
    tierce(&["pki", "revoke", "--ca", ca]).failed(64);
}

#[test]
fn certificates_are_listed_and_renewed_without_a_folder_where_the_agents_file_names_one() {
    let dir = tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let (ca, pki, file) = (at("ca"), at("pki"), at("agent.toml"));
    let run = |words: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.args(words).env("TIERCE_CONFIG", &file);
        Run::of(&command.output().unwrap(), words)
    };
    assert!(run(&["pki"]).failed(64).err.contains("--ca with the authority's folder"));
    tierce(&["pki", "init", "--tenant", "shop", "--dir", text(&ca)]).ok();
    let who = ["--role", "site", "--name", "paris", "--dir", text(&pki)];
    tierce(&[&["pki", "issue", "--ca", text(&ca)][..], &who].concat()).ok();
    let folders = format!("pki = {pki:?}\nca = {ca:?}\n");
    std::fs::write(&file, format!("{folders}{SOUND}")).unwrap();
    assert!(run(&["pki"]).ok().out.contains("authority"));
    assert!(run(&["pki", "rotate"]).ok().out.contains("renewed"));
    assert!(run(&["config", "check"]).ok().out.contains("0 errors, 0 warnings"));
    std::fs::write(pki.join("crl.pem"), "no list").unwrap();
    assert!(run(&["config", "check"]).failed(78).out.contains("crl.pem"));
    std::fs::write(&file, format!("pki = {pki:?}\n{SOUND}")).unwrap();
    std::fs::remove_file(pki.join("crl.pem")).unwrap();
    assert!(run(&["pki"]).ok().out.contains("certificate of"));
}

#[test]
fn a_join_that_cannot_succeed_says_why_before_or_after_asking() {
    let dir = tempdir().unwrap();
    let ca = dir.path().join("ca");
    let to = dir.path().join("rome");
    tierce(&["pki", "init", "--tenant", "shop", "--dir", text(&ca)]).ok();
    tierce(&["join", "nonsense", "--dir", text(&to)]).failed(64);
    // A port that nobody listens on: taken once, and given up.
    let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let invite = |ttl: &str| {
        let args = ["invite", "rome", "--ca", text(&ca), "--role", "site"];
        tierce(&[&args[..], &["--address", &free, "--ttl", ttl]].concat()).ok().out
    };
    let short = invite("1s");
    std::thread::sleep(std::time::Duration::from_millis(2_100));
    tierce(&["join", short.trim(), "--dir", text(&to)]).failed(110);
    tierce(&["join", invite("1h").trim(), "--dir", text(&to)]).failed(69);
    assert!(!to.exists(), "a failed join left something behind");
}

#[test]
fn recordings_are_merged_and_what_is_none_is_told() {
    use tierce_trace::{Recorder, RecorderOptions};
    let dir = tempdir().unwrap();
    let paris = Recorder::create(RecorderOptions::new("agent@paris", dir.path())).unwrap();
    let rome = Recorder::create(RecorderOptions::new("agent@rome", dir.path())).unwrap();
    paris.record("test", &[("message", "first".into())]);
    rome.record("test", &[("message", "second".into())]);
    let run = tierce(&["trace", "show", text(dir.path())]).ok();
    let (first, second) = (run.out.find("first").unwrap(), run.out.find("second").unwrap());
    assert!(first < second && run.out.contains("agent@rome"), "{run:#?}");
    let run = tierce(&["trace", "show", text(dir.path()), "--json", "--last", "1"]).ok();
    let line: serde_json::Value = serde_json::from_str(run.out.trim()).unwrap();
    assert_eq!(line["fields"]["message"], "second", "{run:#?}");
    let none = dir.path().join("none.tfr");
    std::fs::write(&none, "no recording").unwrap();
    let run = tierce(&["trace", "show", text(&none), text(paris.path())]).failed(1);
    assert!(run.out.contains("first"), "the good one is not shown: {run:#?}");
    let empty = tempdir().unwrap();
    tierce(&["trace", "show", text(empty.path())]).failed(105);
}

/// A site that hears of another and of a stranger's cluster, as a recording: one event a line.
fn recording() -> Vec<String> {
    use tierce_ticket::configuration::Role;
    use tierce_ticket::durable::Age;
    use tierce_ticket::ids::{ClusterId, Incarnation, StoreId};
    use tierce_ticket::member::{Input, MemberSettings};
    use tierce_ticket::replay::{Event, Stage, What, fingerprint};
    use tierce_ticket::time::{HolderTime, Now, VoterTime};

    let settings = MemberSettings {
        name: "paris".parse().unwrap(),
        role: Role::Site,
        store: StoreId([1; 16]),
        age: Age { opened: 1, written: 0 },
        continued: false,
        boot: Incarnation([1; 16]),
        seed: 1,
        digest: [7; 16],
        plan: None,
        new_cluster: ClusterId([9; 16]),
    };
    let whats = [
        What::Start { settings, records: Vec::new() },
        What::Input(Input::PeerUp("rome".parse().unwrap())),
        What::Input(Input::PeerDown("rome".parse().unwrap())),
        What::End,
    ];
    let mut stage = Stage::default();
    let mut lines = Vec::new();
    for (n, what) in (1..).zip(whats) {
        let at_ns = n * 1_000_000_000;
        let now = Now {
            voter: VoterTime::from_nanos(at_ns),
            holder: HolderTime::from_nanos(at_ns),
            wall_ms: n,
        };
        let member = "paris".parse().unwrap();
        let mut event = Event { at_ns, member, now, what, effects: 0 };
        event.effects = fingerprint(&stage.play(&event).unwrap().effects);
        lines.push(serde_json::to_string(&event).unwrap());
    }
    lines
}

#[test]
fn a_recording_is_lived_through_again_and_stops_where_it_is_told_to() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("events");
    let mut lines = recording();
    std::fs::write(&file, lines.join("\n")).unwrap();
    let run = tierce(&["trace", "replay", text(&file), "--break", "PeerUp"]).ok();
    assert!(run.out.contains("-> to rome (after write 1): Hello"), "{run:#?}");
    assert_eq!(run.out.matches("*** no cluster yet").count(), 1, "{run:#?}");
    assert!(run.out.ends_with("4 events, each with the recorded effects\n"), "{run:#?}");
    let run = tierce(&["trace", "replay", text(&file), "--break-at", "3", "--until", "3"]).ok();
    assert_eq!(run.out.matches("***").count(), 1, "{run:#?}");
    let run = tierce(&["trace", "replay", text(&file), "-o", "json"]).ok();
    let last: serde_json::Value = serde_json::from_str(run.out.lines().last().unwrap()).unwrap();
    assert_eq!(last["events"], 4, "{run:#?}");
    assert!(last["differs_from_line"].is_null(), "{run:#?}");

    // Another version would do something else: said, and no success.
    lines[1] = lines[1].replace("rome", "oslo");
    std::fs::write(&file, lines.join("\n")).unwrap();
    let run = tierce(&["trace", "replay", text(&file)]).failed(1);
    assert!(run.err.contains("the recorded one from line 2 on"), "{run:#?}");

    // Damaged, without its beginning, not there.
    std::fs::write(&file, format!("{}\n{{", lines[0])).unwrap();
    let run = tierce(&["trace", "replay", text(&file)]).failed(78);
    assert!(run.err.contains("line 2 of"), "{run:#?}");
    std::fs::write(&file, &lines[1]).unwrap();
    let run = tierce(&["trace", "replay", text(&file)]).failed(78);
    assert!(run.err.contains("lacks its beginning"), "{run:#?}");
    tierce(&["trace", "replay", text(&dir.path().join("none"))]).failed(105);
}

#[test]
fn the_rings_key_is_made_for_its_owner_alone_and_never_over_another() {
    let dir = tempdir().unwrap();
    let file = dir.path().join("site.key");
    tierce(&["pki", "new-ring-key", text(&file)]).ok();
    let key = std::fs::read(&file).unwrap();
    assert!(key.len() == 32 && key != [0; 32]);
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let again = tierce(&["pki", "new-ring-key", text(&file)]).failed(113);
    assert!(again.err.contains("nothing was changed"), "{}", again.err);
    assert_eq!(std::fs::read(&file).unwrap(), key);
}

#[test]
fn a_resource_of_a_single_machine_is_tried_with_what_its_file_says() {
    if !has_programs(&["/usr/lib/ocf/resource.d/heartbeat/Dummy"]) {
        return;
    }
    let dir = tempdir().unwrap();
    let file = dir.path().join("agent.toml");
    let (head, _) = SOUND.split_once("[[ticket.resource]]").unwrap();
    let resource =
        "[[ticket.resource]]\nid = 'app'\nagent = 'ocf:heartbeat:Dummy'\nparams = { fake = 'x' }";
    std::fs::write(&file, head.replace("/var/lib/tierce", text(dir.path())) + resource).unwrap();
    let run = |id| {
        let words = ["cluster", "try", id, "monitor"];
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_tierce"));
        Run::of(&command.args(words).env("TIERCE_CONFIG", &file).output().unwrap(), &words)
    };
    let tried = run("app");
    assert!(tried.out.contains("Dummy monitor") && tried.out.contains("fake=x"), "{tried:#?}");
    run("other").failed(105);
}
