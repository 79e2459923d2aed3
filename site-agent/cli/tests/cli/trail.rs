//! Tests the audit trail and the read-only group on a cluster of real daemons.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output};

use nix::unistd::Group;
use serde_json::{Value, json};
use tierce_output::client::CONFIG_ENV_VAR;
use tierce_tests::wait::{Wait, ok_if};

use crate::loopback::{LoopbackCluster, WAIT_TIMEOUT, retry_until_success};
use crate::support::run_tierce_at;

const TICKET: &str = r#"
[[ticket]]
name = "web"
[[ticket.probe]]
url = "http://127.0.0.1:1/health?token=hunter2first"
from = "holder"
"#;

fn tierce(program: &Path, socket: &Path, args: &str) -> Command {
    let mut command = Command::new(program);
    command.arg("--socket").arg(socket).arg("--yes").args(args.split(' '));
    command
}

fn all_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn edit_config(cluster: &LoopbackCluster, site: &str, edit: impl Fn(String) -> String) {
    let path = cluster.path(&format!("{site}.toml"));
    fs::write(&path, edit(fs::read_to_string(&path).unwrap())).unwrap();
}

/// Waits until the history of paris has a record of `action`.
fn find_record(cluster: &LoopbackCluster, action: &str) -> Value {
    Wait::new(action, WAIT_TIMEOUT).until(|| {
        let history = cluster.run_json_at_paris(&["tickets", "history", "--limit", "200"]);
        let rows = history["decisions"].as_array().unwrap().iter();
        let found: Vec<_> = rows.filter(|row| row["change"]["action"] == action).collect();
        ok_if(&found, |found| found.len() == 1)
            .map(|found| found[0]["change"].clone())
            .map_err(|_| history.to_string())
    })
}

#[test]
fn history_has_user_machine_note_and_values_of_each_change() {
    let mut cluster = LoopbackCluster::start(TICKET, |_| {});
    let (program, rome) = (Path::new(env!("CARGO_BIN_EXE_tierce")), cluster.rome_socket.clone());
    let run = |args: &str| {
        let mut command = tierce(program, &rome, args);
        command.env("SUDO_USER", "mallory").env("TIERCE_NOTE", "CHG-0").output().unwrap()
    };
    retry_until_success("a grant", || {
        run_tierce_at(&rome, &["--yes", "tickets", "grant", "web", "--to", "paris"])
    });
    edit_config(&cluster, "rome", |text| text.replace("hunter2first", "hunter2second"));
    for (args, action, note, (subject, old, new)) in [
        (
            "tickets move web --to rome --note CHG-1",
            "move web to rome",
            "CHG-1",
            ("holder", "paris", "rome"),
        ),
        ("tickets hold web --note CHG-2", "hold web", "CHG-2", ("held", "false", "true")),
        ("tickets resume web", "resume web", "CHG-0", ("held", "true", "false")),
        (
            "tickets set web --mode confirm",
            "set-ticket web",
            "CHG-0",
            ("mode", "manual", "confirm"),
        ),
    ] {
        let output = run(args);
        assert!(output.status.success(), "{args}: {}", all_output(&output));
        let record = find_record(&cluster, action);
        assert_eq!(record["changes"], json!([{"subject": subject, "old": old, "new": new}]));
        assert_eq!((&record["site"], &record["note"]), (&json!("rome"), &json!(note)));
        let actor = &record["actor"];
        assert_eq!(actor["uid"], nix::unistd::geteuid().as_raw());
        assert!(actor["claimed_user"] == "mallory" && actor["user"] != "mallory", "{actor}");
        assert_eq!(actor["machine"].as_str(), nix::unistd::gethostname().unwrap().to_str());
    }
    assert!(!run("tickets move web --to oslo").status.success());

    assert!(run("config reload").status.success());
    let reload = find_record(&cluster, "reload");
    assert_eq!(reload["changes"][0]["subject"], "ticket.web.probe.0.url", "{reload}");

    // A change without a majority reaches the others later.
    (cluster.site_agents[0], cluster.arbitrator) = (None, None);
    let output = run("tickets revoke web --force");
    assert!(output.status.success(), "{}", all_output(&output));
    cluster.start_site(0);
    retry_until_success("a majority", || {
        run_tierce_at(&cluster.paris_socket, &["status", "--linear"])
    });
    assert_eq!(find_record(&cluster, "local-revoke web")["changes"][0]["old"], "rome");
    let table = run_tierce_at(&cluster.paris_socket, &["tickets", "history"]).stdout;
    assert!(table.contains("holder: paris -> rome; note: CHG-1"), "{table}");
    assert!(!table.contains("oslo") && !table.contains("hunter2"), "{table}");
}

#[test]
fn history_has_invitations_and_changes_of_the_authority() {
    let cluster = LoopbackCluster::start(TICKET, |_| {});
    let run = |args: &str| {
        let program = Path::new(env!("CARGO_BIN_EXE_tierce"));
        let mut command = tierce(program, &cluster.paris_socket, args);
        command.env(CONFIG_ENV_VAR, cluster.path("paris.toml")).env("TIERCE_NOTE", "CHG-2");
        let output = command.output().unwrap();
        (output.status.success(), all_output(&output))
    };
    assert!(!run("invite lima").0);
    let [ca, key, dir] = ["ca", "new.key", "oslo"].map(|f| cluster.path(f).display().to_string());
    for (args, action) in [
        (format!("invite oslo --ca {ca} --role site --address 127.0.0.1:1"), "invite oslo"),
        (format!("pki new-ring-key {key}"), "pki new-ring-key"),
        (
            format!("pki issue --name riga --ca {ca} --role site --dir {dir}"),
            "pki issue riga as site",
        ),
    ] {
        let (is_success, text) = run(&args);
        assert!(is_success, "{args}: {text}");
        let record = find_record(&cluster, action);
        assert_eq!((&record["site"], &record["note"]), (&json!("paris"), &json!("CHG-2")));
        assert_eq!(record["actor"]["uid"], nix::unistd::geteuid().as_raw());
    }
    assert!(!run("tickets history").1.contains("lima"));
}

#[test]
fn status_group_reads_without_secrets_and_changes_nothing() {
    if !tierce_tests::skip::has_root_and_programs(&[]) {
        return;
    }
    let mut cluster = LoopbackCluster::start(TICKET, |_| {});
    let group = Group::from_name("daemon").unwrap().unwrap();
    edit_config(&cluster, "paris", |text| format!("status-group = \"daemon\"\n{text}"));
    cluster.site_agents[0] = None;
    cluster.start_site(0);
    // The build directory may be closed to other users.
    let (program, socket) = (cluster.path("tierce"), cluster.paris_socket.clone());
    fs::copy(env!("CARGO_BIN_EXE_tierce"), &program).unwrap();
    fs::set_permissions(cluster.path(""), Permissions::from_mode(0o755)).unwrap();
    let run_as = |gid: u32, args: &str| {
        let output = tierce(&program, &socket, args).uid(65_534).gid(gid).output().unwrap();
        (output.status.success(), all_output(&output))
    };
    let read = |args: &str| run_as(group.gid.as_raw(), args);
    Wait::new("a reader's status", WAIT_TIMEOUT)
        .until(|| ok_if(read("status --linear"), |r| r.0).map_err(|r| r.1));
    assert!(run_tierce_at(&socket, &["-o", "json", "status"]).stdout.contains("hunter2first"));
    for args in ["-o json status", "-o json tickets show web", "tickets history"] {
        let (is_success, text) = read(args);
        assert!(is_success && text.contains("web") && !text.contains("hunter2"), "{text}");
        let (is_success, text) = run_as(65_534, args);
        assert!(!is_success && text.contains("access denied"), "{text}");
    }
    for args in ["tickets hold web", "tickets set web --mode auto", "config reload"] {
        let (is_success, text) = read(args);
        assert!(!is_success && text.contains("access denied"), "{args}: {text}");
    }
    assert_eq!(cluster.run_json_at_paris(&["status"])["tickets"][0]["held_in_place"], false);

    // Readers that take every connection do not keep root out.
    let status_socket = cluster.path("paris-status/control.sock");
    let connect = |_| std::os::unix::net::UnixStream::connect(&status_socket).unwrap();
    let _idle: Vec<_> = (0..100).map(connect).collect();
    run_tierce_at(&socket, &["tickets", "hold", "web"]).assert_success();
}
