//! Tests drill files with real daemons: checks, runs, stored reports and schedules.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::{TempDir, tempdir};

use super::drill::{
    FakeHttpService, assert_held_without_operator_hold, start_cluster, wait_for_preflight,
};
use super::loopback::{LoopbackCluster, path_str};
use super::support::{CommandOutput, run_tierce, run_tierce_at};

struct DrillDirectories {
    drills_dir: TempDir,
    reports_dir: TempDir,
}

impl DrillDirectories {
    fn new() -> Self {
        Self { drills_dir: tempdir().unwrap(), reports_dir: tempdir().unwrap() }
    }

    fn write_drill(&self, name: &str, content: &str) -> PathBuf {
        let path = self.drills_dir.path().join(format!("{name}.toml"));
        std::fs::write(&path, content).unwrap();
        path
    }

    /// Runs `tierce drill [VERB] --dir DIR --kept DIR`, with JSON output.
    fn run_subcommand(&self, socket: &Path, verb: &[&str]) -> CommandOutput {
        let dir_args = [
            "--dir",
            path_str(self.drills_dir.path()),
            "--kept",
            path_str(self.reports_dir.path()),
        ];
        let line = [&["--yes", "-o", "json", "drill"][..], verb, &dir_args].concat();
        run_tierce_at(socket, &line)
    }

    fn run_drill(&self, socket: &Path, file: &Path) -> CommandOutput {
        let line = ["--yes", "-o", "json", "drill", "run", path_str(file), "--kept"];
        run_tierce_at(socket, &[&line[..], &[path_str(self.reports_dir.path())]].concat())
    }

    fn count_reports(&self, name: &str) -> usize {
        std::fs::read_dir(self.reports_dir.path().join(name)).into_iter().flatten().count()
    }
}

fn find_by_name<'a>(list: &'a Value, name: &str) -> &'a Value {
    let rows = list.as_array().unwrap();
    rows.iter().find(|entry| entry["name"] == name).unwrap_or_else(|| panic!("{name}: {list:#}"))
}

/// Returns a drill file for a short switch-over. Its large `allowance` keeps the timing checks from
/// failing when other tests and builds slow the machine down.
fn switch_over_toml(cluster: &LoopbackCluster, extra: &str) -> String {
    let observer = path_str(&cluster.rome_socket);
    format!(
        "level = 'switch-over'\nticket = 'web'\nhold = '500ms'\nbaseline = '500ms'\n\
         observers = ['{observer}']\n{extra}\n[expect]\nallowance = '20s'\n"
    )
}

#[test]
fn due_switch_over_runs_only_if_unattended_and_stores_report() {
    let cluster = start_cluster();
    let (drill_dirs, service) = (DrillDirectories::new(), FakeHttpService::start());
    let probes = format!("hypothesis = 'it goes'\nprobes = ['{}']", service.url);
    let daily = "[schedule]\nevery = '1d'\n";
    let web = drill_dirs
        .write_drill("web", &(switch_over_toml(&cluster, &probes) + "outage = '30s'\n" + daily));
    wait_for_preflight(&cluster);
    run_tierce_at(&cluster.paris_socket, &["drill", "run", "--check", path_str(&web)])
        .assert_success();

    // Without `unattended = true`, the scheduler does not move the ticket.
    let run = drill_dirs.run_subcommand(&cluster.paris_socket, &["run-due"]).assert_success();
    assert!(run.stderr.contains("web is due and waits for a person"), "{run:#?}");
    assert_eq!((drill_dirs.count_reports("web"), run.stdout.as_str()), (0, ""));
    let due =
        drill_dirs.run_subcommand(&cluster.paris_socket, &["due"]).assert_success().parse_json();
    assert_eq!(find_by_name(&due["due"], "web")["unattended"], false, "{due:#}");

    // An operator may still run the drill by hand.
    let report = drill_dirs.run_drill(&cluster.paris_socket, &web).assert_success().parse_json();
    assert_eq!(
        (&report["verdict"], &report["name"]),
        (&"passed".into(), &"web".into()),
        "{report:#}"
    );
    assert_eq!((&report["aim"], &report["overlap_ms"]), (&"it goes".into(), &0.0.into()));
    assert!(report["validation"].to_string().contains("expected outage"), "{report:#}");
    let after = cluster.run_json_at_paris(&["tickets", "show", "web"]);
    assert_held_without_operator_hold(&after);
    assert!(after["drilled_at"].is_u64(), "no drill date: {after:#}");
    let listing =
        drill_dirs.run_subcommand(&cluster.paris_socket, &[]).assert_success().parse_json();
    let listing = find_by_name(&listing["files"], "web");
    assert_eq!(
        (&listing["last"]["verdict"], &listing["next"]["due"]),
        (&"passed".into(), &false.into())
    );

    // An unattended drill with an impossible outage limit runs, and fails.
    let strict = switch_over_toml(&cluster, "unattended = true") + "outage = '0s'\n" + daily;
    drill_dirs.write_drill("strict", &strict);
    wait_for_preflight(&cluster);
    let run = drill_dirs.run_subcommand(&cluster.paris_socket, &["run-due"]);
    assert_eq!((run.exit_code, &run.parse_json()["verdict"]), (1, &"failed".into()), "{run:#?}");
    assert!(run.parse_json()["summary"].as_str().unwrap().contains("expected outage"), "{run:#?}");
    assert_eq!((drill_dirs.count_reports("strict"), drill_dirs.count_reports("web")), (1, 1));
    // Even a failed run counts, so the drill is no longer due.
    assert_eq!(
        drill_dirs.run_subcommand(&cluster.paris_socket, &["run-due"]).assert_success().stdout,
        ""
    );

    // The report compares the latest run with earlier ones.
    wait_for_preflight(&cluster);
    drill_dirs.run_drill(&cluster.paris_socket, &web).assert_success();
    let line = ["drill", "report", "web", "--kept", path_str(drill_dirs.reports_dir.path())];
    let page = run_tierce(&line).assert_success().stdout;
    assert!(page.contains("drill web: switch-over (L4): passed"), "{page}");
    assert!(page.contains("median of 1 before"), "{page}");
    let json = run_tierce(&[&line[..], &["-o", "json"]].concat()).assert_success().parse_json();
    assert_eq!(json["trend"].as_array().unwrap().len(), 2);
}

#[test]
fn drill_is_refused_if_blocked_concurrent_or_not_marked_as_canary() {
    let cluster = start_cluster();
    let drill_dirs = DrillDirectories::new();
    let term = || cluster.run_json_at_paris(&["tickets", "show", "web"])["term"].clone();
    let before = term();
    let always = "[schedule]\nevery = '1d'\n[[blocked]]\nfrom = '2020-01-01'\nwhy = 'a freeze'\n";
    let file = drill_dirs
        .write_drill("frozen", &(switch_over_toml(&cluster, "unattended = true") + always));
    assert!(
        drill_dirs
            .run_drill(&cluster.paris_socket, &file)
            .assert_failure(113)
            .stderr
            .contains("a freeze")
    );
    assert_eq!(
        drill_dirs.run_subcommand(&cluster.paris_socket, &["run-due"]).assert_success().stdout,
        ""
    );
    let schedule = drill_dirs
        .run_subcommand(&cluster.paris_socket, &["schedule"])
        .assert_success()
        .parse_json();
    let frozen = find_by_name(&schedule["schedule"], "frozen");
    assert!(frozen["because"].as_str().unwrap().contains("a freeze"), "{schedule:#}");

    // A canary drill requires the attribute `tierce.canary=yes`.
    let service = FakeHttpService::start();
    let canary = switch_over_toml(&cluster, &format!("probes = ['{}']", service.url))
        .replace("switch-over", "canary");
    let canary = drill_dirs.write_drill("canary", &canary);
    wait_for_preflight(&cluster);
    let run = drill_dirs.run_drill(&cluster.paris_socket, &canary).assert_failure(113);
    assert!(
        run.stderr.contains("tierce sites set paris --attribute tierce.canary=yes"),
        "{run:#?}"
    );
    assert_eq!((drill_dirs.count_reports("canary"), &term()), (1, &before));
    let mark =
        ["--yes", "sites", "set", "paris", "--attribute", "tierce.canary=yes", "--ticket", "web"];
    run_tierce_at(&cluster.paris_socket, &mark).assert_success();
    wait_for_preflight(&cluster);
    let report = drill_dirs.run_drill(&cluster.paris_socket, &canary).assert_success().parse_json();
    assert_eq!((&report["verdict"], &report["level"]), (&"passed".into(), &3.into()), "{report:#}");
    assert_eq!(drill_dirs.count_reports("canary"), 1, "the refused run's report is replaced");

    // An observe drill moves nothing, but excludes other drills while it runs.
    let (before, long) = (term(), ["--hold", "1h", "--ticket", "web"]);
    let socket = ["--socket", path_str(&cluster.paris_socket), "drill", "run", "observe"];
    let spawn_observer = || {
        std::process::Command::new(env!("CARGO_BIN_EXE_tierce"))
            .args([&socket[..], &long].concat())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap()
    };
    wait_for_preflight(&cluster);
    let mut first = spawn_observer();
    let short = ["drill", "run", "observe", "--ticket", "web", "--hold", "100ms"];
    let short =
        [&short[..], &["--baseline", "100ms", "--allowance", "20000", "--probe", &service.url]]
            .concat();
    let started_at = std::time::Instant::now();
    let run = loop {
        let run = run_tierce_at(&cluster.paris_socket, &short);
        if run.exit_code == 113 || started_at.elapsed() > super::loopback::WAIT_TIMEOUT {
            break run;
        }
        // If the short drill took the lock first, the background drill was refused and must be
        // restarted.
        if first.try_wait().unwrap().is_some() {
            first = spawn_observer();
        }
    };
    first.kill().unwrap();
    first.wait().unwrap();
    assert!(run.assert_failure(113).stderr.contains("another drill is under way"));
    wait_for_preflight(&cluster);
    let run = run_tierce_at(&cluster.paris_socket, &short).assert_success();
    assert!(run.stdout.contains("passed: it never ran twice"), "{run:#?}");
    assert_eq!(term(), before, "the ticket moved");
}

#[test]
fn due_lab_drill_runs_despite_invalid_sibling_files() {
    let drill_dirs = DrillDirectories::new();
    let missing_socket = drill_dirs.drills_dir.path().join("none.sock");
    drill_dirs.write_drill(
        "lab",
        "level = 'lab'\n[lab]\nfaults = ['kill']\nseed = 7\n[expect]\nallowance = '20s'\n\
         [schedule]\nevery = '7d'\n",
    );
    let invalid = drill_dirs.write_drill("wrong", "level = 'lab'\nfault = 'cut'\n");
    let duplicate = drill_dirs.write_drill("twin", "name = 'lab'\nlevel = 'lab'\n");
    let refused = run_tierce(&["drill", "run", "--check", path_str(&invalid)]).assert_failure(78);
    assert!(refused.stderr.contains("line 2") && refused.stderr.contains("fault"), "{refused:#?}");
    run_tierce(&["drill", "run", "--check", path_str(&duplicate)]).assert_success();

    let run = drill_dirs.run_subcommand(&missing_socket, &["run-due"]);
    assert_eq!(run.exit_code, 78, "the invalid file must fail the command: {run:#?}");
    assert!(
        run.stderr.contains("wrong.toml") && run.stderr.contains("has the same name"),
        "{run:#?}"
    );
    let report = run.parse_json();
    assert_eq!(
        (&report["verdict"], &report["name"]),
        (&"passed".into(), &"lab".into()),
        "{report:#}"
    );
    assert_eq!(
        report["again"],
        format!("tierce drill run {}/lab.toml", path_str(drill_dirs.drills_dir.path()))
    );
    let list = drill_dirs.run_subcommand(&missing_socket, &[]).assert_success().parse_json();
    assert_eq!(find_by_name(&list["files"], "lab")["last"]["verdict"], "passed", "{list:#}");
    assert_eq!(
        drill_dirs.run_subcommand(&missing_socket, &["run-due"]).assert_failure(78).stdout,
        ""
    );
}
