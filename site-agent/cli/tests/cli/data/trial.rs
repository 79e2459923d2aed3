//! Tests that `tierce drill run rehearse` starts the service on a snapshot at the standby site,
//! without affecting production.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use tierce_api::control::CopyState::{Primary, Standby, Synchronous};
use tierce_api::control::Health;
use tierce_rig::ChildProcess;
use tierce_rig::data_store::{PARIS, ROME};

use super::ReplicationScenario;

/// During a trial, the start action also runs the file named by the `script` parameter.
const RESOURCE_AGENT_SCRIPT: &str = r#"#!/bin/sh
state=$HA_RSCTMP/$OCF_RESOURCE_INSTANCE.runs
case $1 in
start) [ -z "$TIERCE_TRIAL" ] || sh -e "$OCF_RESKEY_script" || exit 1; touch "$state" ;;
stop) rm -f "$state" ;;
monitor) [ -e "$state" ] || exit 7 ;;
meta-data) echo '<resource-agent name="service"><parameters/><actions/></resource-agent>' ;;
esac
"#;
const PSQL_COMMAND_PREFIX: &str = "psql -h @pg -U postgres -AtXc";

impl ReplicationScenario {
    /// The output goes to `trial.out`, and the report to the directory `report`.
    fn start_trial(&self, site: usize, args: &[&str]) -> ChildProcess {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command
            .env("TIERCE_CONFIG", self.cluster.config_path(site))
            .env("DATA", self.data_dir(site));
        command
            .arg("--socket")
            .arg(self.cluster.control_socket(site))
            .args(["drill", "run", "rehearse"]);
        let (scratch, log) =
            (self.cluster.shared_path("scratch"), self.cluster.shared_path("trial.out"));
        fs::create_dir_all(&scratch).unwrap();
        fs::write(&log, "").unwrap();
        command.args(args).arg("--scratch").arg(scratch);
        command.arg("--report").arg(self.cluster.shared_path("report"));
        self.cluster.machine(site).start_process("trial", command, &log).unwrap()
    }

    /// Waits for the end of a trial, checks its exit code and summary, and returns its report.
    fn expect_trial_result(&self, mut trial: ChildProcess, code: i32, summary: &str) -> Value {
        let exit_status = self.wait_until(ROME, "the trial ends", || trial.exit_status());
        let output = fs::read_to_string(self.cluster.shared_path("trial.out")).unwrap();
        println!("{output}");
        let report = fs::read(self.cluster.shared_path("report/report.json")).unwrap();
        let report: Value = serde_json::from_slice(&report).unwrap();
        assert_eq!(exit_status.code(), Some(code));
        assert!(report["summary"].as_str().unwrap().contains(summary), "{summary}");
        report
    }

    /// Runs a trial of the ticket db at rome, and asserts that it passes. `write` and `read` are
    /// the shell commands for `--write` and `--read`.
    pub(super) fn assert_trial_passes(&self, write: &str, read: &str) {
        let trial = self.start_trial(ROME, &["--ticket", "db", "--write", write, "--read", read]);
        self.expect_trial_result(trial, 0, "passed: db would recover at rome");
    }

    /// Counts what a trial could leave behind at rome: processes in nested PID namespaces, loop
    /// devices, and files in the scratch directory.
    fn count_trial_leftovers(&self) -> [usize; 3] {
        let scratch = self.cluster.shared_path("scratch");
        let count = |line: &str| self.run_shell(ROME, line).unwrap().lines().count();
        [
            count("grep -hsE '^NSpid:\\s+[0-9]+\\s+[0-9]+' /proc/[0-9]*/status; true"),
            count(&format!("grep -s {} /sys/block/*/loop/backing_file; true", scratch.display())),
            fs::read_dir(scratch).unwrap().count(),
        ]
    }

    fn wait_for_cleanup(&self) {
        self.wait_until(ROME, "nothing remains", || {
            (self.count_trial_leftovers() == [0; 3]).then_some(())
        });
    }

    fn set_trial_start_script(&self, text: &str) {
        fs::write(self.cluster.shared_path("script"), text).unwrap();
    }

    /// Returns once the trial's copy is promoted. The start of its resource then hangs.
    fn start_hanging_trial(&self) -> ChildProcess {
        self.set_trial_start_script("setsid sleep 600");
        let trial = self.start_trial(ROME, &["--ticket", "db"]);
        self.wait_until(ROME, "the copy is promoted", || {
            let output = fs::read_to_string(self.cluster.shared_path("trial.out")).unwrap();
            output.contains("ok: promote the copy").then_some(())
        });
        assert_matches!(
            self.count_trial_leftovers(),
            [(5..), 1, 0],
            "{:?}",
            self.count_trial_leftovers()
        );
        trial
    }
}

/// Starts the PostgreSQL scenario. The ticket db also gets an address, and at rome a resource. A
/// second ticket, web, has two resources and no data.
fn start_scenario() -> Option<ReplicationScenario> {
    let scenario = ReplicationScenario::start("postgresql", "max-loss = \"0\"")?;
    let agent = scenario.cluster.shared_path("ocf/resource.d/rig/service");
    fs::write(&agent, RESOURCE_AGENT_SCRIPT).unwrap();
    fs::set_permissions(agent, fs::Permissions::from_mode(0o755)).unwrap();
    let resource = |id: &str| {
        format!(
            "[[ticket.resource]]\nid = '{id}'\nagent = 'ocf:rig:service'\nstart-timeout = '5m'\n\
             params.script = '{}'\n",
            scenario.cluster.shared_path("script").display()
        )
    };
    let web = format!("[[ticket]]\nname = 'web'\n{}{}", resource("front"), resource("mail"));
    let at_rome = format!("[ticket.address]\nip = '10.77.0.99'\n{}{web}", resource("app"));
    let at_paris = format!("[ticket.address]\nip = '10.77.0.99'\ngate = 'off'\n{web}");
    for (site, extra) in [(PARIS, &at_paris), (ROME, &at_rome)] {
        let file = fs::read_to_string(scenario.cluster.config_path(site)).unwrap();
        fs::write(scenario.cluster.config_path(site), file + extra).unwrap();
        scenario.run_tierce_checked(site, "config reload");
    }
    scenario.wait_until(PARIS, "web is granted", || {
        scenario.run_tierce(PARIS, "tickets grant web --to paris").0.then_some(())
    });
    scenario.wait_for_copy_states(PARIS, [Primary, Synchronous]);
    Some(scenario)
}

#[test]
fn trial_sees_data_and_is_isolated_from_production() {
    let Some(scenario) = start_scenario() else { return };
    // The tablespace goes under `/run`, because the rig's machines share all other directories and
    // each site needs its own.
    for site in [PARIS, ROME] {
        scenario.run_shell(site, "install -d -o postgres /run/space").unwrap();
    }
    scenario.run_database_statement(PARIS, "create tablespace space location '/run/space'");
    let table = "create table drill tablespace space as select 42::int8 n";
    scenario
        .run_database_statement(PARIS, &format!("set synchronous_commit = remote_apply; {table}"));
    scenario.expect_trial_result(scenario.start_trial(PARIS, &["--ticket", "db"]), 113, "try rome");

    // A trial must refuse to mount a snapshot over a directory that root owns, because the data
    // store's user chooses the snapshot's paths.
    scenario.run_shell(ROME, "chown root /run/space && chmod 755 /run/space").unwrap();
    scenario.set_trial_start_script("true");
    scenario.expect_trial_result(
        scenario.start_trial(ROME, &["--ticket", "db"]),
        1,
        "/run/space: its owner differs",
    );
    scenario.run_shell(ROME, "chown postgres /run/space").unwrap();

    // Each of these commands succeeds on the machine itself, and must fail inside the trial.
    let tierce = env!("CARGO_BIN_EXE_tierce");
    let escapes = [
        "pg_isready -h 10.77.0.1".to_owned(),
        format!("{tierce} --socket {} tickets", scenario.cluster.control_socket(ROME).display()),
        "grep -qsx tierce-agent /proc/[0-9]*/comm".to_owned(),
        "test -e /run/secret".to_owned(),
        "test -e /dev/loop-control".to_owned(),
        "test -w /proc/sys/vm/swappiness".to_owned(),
        "unshare --mount true".to_owned(),
    ];
    scenario
        .run_shell(ROME, &format!("set -ex; touch /run/secret; {}", escapes.join("; ")))
        .unwrap();
    let refused = escapes.map(|line| format!("if {line}; then echo '{line}' >&2; exit 1; fi\n"));
    let files = [
        scenario.data_dir(ROME).join("leak"),
        scenario.cluster.shared_path("leak"),
        "/run/leak".into(),
    ];
    let files = files.map(|file| file.display().to_string()).join(" ");
    let has_data = format!("{PSQL_COMMAND_PREFIX} 'table drill' | grep -x 42");
    scenario.set_trial_start_script(&format!("{}{has_data}\ntouch {files}\n", refused.concat()));
    let write = format!("{PSQL_COMMAND_PREFIX} \"insert into drill values ($TIERCE_NUMBER)\"");
    let read = format!("{PSQL_COMMAND_PREFIX} 'table drill'");
    let probe = "tcp://10.77.0.99:5432";
    let args = ["--ticket", "db", "--probe", probe, "--write", &write, "--read", &read];
    let mut trial = scenario.start_trial(ROME, &args);
    scenario.wait_until(ROME, "production stays ok", || {
        assert_eq!(
            scenario.cluster.status(PARIS).unwrap().health,
            Health::Ok,
            "{}",
            scenario.collect_diagnostics(PARIS)
        );
        std::thread::sleep(std::time::Duration::from_millis(50));
        trial.exit_status()
    });
    let report =
        scenario.expect_trial_result(trial, 0, "passed: db would recover at rome in about");
    assert_eq!(report["score"]["total"], 100);
    let steps = report["phases"][0]["layers"].as_array().unwrap();
    let steps: Vec<_> = steps[1..].iter().map(|step| step["what"].as_str().unwrap()).collect();
    assert_eq!(steps, ["promote the copy", "start app", &format!("probe {probe}")]);
    scenario.wait_for_cleanup();
    scenario
        .run_shell(ROME, &format!("for file in {files}; do ! test -e $file || exit; done"))
        .unwrap();
    for site in [PARIS, ROME] {
        assert_eq!(scenario.run_database_statement(site, "table drill"), "42\n");
    }

    // Try the ticket web, which has no data: with a skipped resource, with a failing probe, and
    // with a failing start.
    scenario.set_trial_start_script("true");
    let web = |extra: &[&str]| scenario.start_trial(ROME, &[&["--ticket", "web"], extra].concat());
    let report = scenario.expect_trial_result(
        web(&["--skip", "mail"]),
        1,
        "add the resources that were not tried",
    );
    assert_eq!(report["verdict"], "not verified");
    assert_eq!(report["not_tried"][0], "mail (it is skipped)");
    // The real standby listens at this address, but the trial must not reach it.
    let silent = web(&["--probe", "tcp://10.77.0.2:5432", "--budget", "200ms"]);
    scenario.expect_trial_result(
        silent,
        1,
        "failed: probe tcp://10.77.0.2:5432: 10.77.0.2: connection refused",
    );
    scenario.set_trial_start_script("echo no licence >&2; false");
    assert_eq!(
        scenario.expect_trial_result(web(&[]), 1, "failed: start front")["score"]["total"],
        0
    );

    scenario.wait_for_acked_writes(PARIS);
    assert_eq!((scenario.count_lost_writes(PARIS), scenario.acked_writes(ROME).len()), (0, 0));

    // The trial reads agent.toml itself, so the following edits need no `config reload`.
    scenario.set_trial_start_script("true");
    let file = fs::read_to_string(scenario.cluster.config_path(ROME)).unwrap();
    let extra = "[ticket.dns]\nserver = '10.77.0.3:53'\nzone = 'shop.test'\nname = 'db.shop.test'\n\
                addresses = ['10.77.0.98']\n[[ticket.resource]]\nid = 'unit'\nagent = 'systemd:x'\n\
                [ticket.address]";
    fs::write(scenario.cluster.config_path(ROME), file.replace("[ticket.address]", extra)).unwrap();
    let named =
        scenario.start_trial(ROME, &["--ticket", "db", "--probe", "tcp://db.shop.test:5432"]);
    assert_eq!(
        scenario.expect_trial_result(named, 0, "passed")["not_tried"][0],
        "unit (it needs systemd)"
    );
    fs::write(scenario.cluster.config_path(ROME), file.replace("\"postgresql\"", "\"patroni\""))
        .unwrap();
    scenario.expect_trial_result(
        scenario.start_trial(ROME, &["--ticket", "db"]),
        113,
        "patroni cannot take a snapshot",
    );
}

#[test]
#[ignore = "slow"]
fn aborted_trial_cleans_up_and_yields_to_failover() {
    let Some(mut scenario) = start_scenario() else { return };
    let trial = scenario.start_hanging_trial();
    trial.signal(Signal::SIGINT).unwrap();
    scenario.expect_trial_result(trial, 130, "aborted");
    scenario.wait_for_cleanup();

    // Stop the real standby during a trial. The driver must restart it, and not mistake the trial's
    // server for it.
    let mut trial = scenario.start_hanging_trial();
    let server = || scenario.run_shell(ROME, "head -n 1 $DATA/postmaster.pid").ok();
    let before = server().unwrap();
    scenario.run_shell(ROME, &format!("kill -INT {before}")).unwrap();
    scenario
        .wait_until(ROME, "the agent starts the standby", || server().filter(|now| *now != before));
    assert!(trial.exit_status().is_none());
    trial.kill();
    scenario.wait_for_cleanup();

    scenario.wait_until(ROME, "it streams", || {
        (scenario.run_database_statement(PARIS, "select sync_state from pg_stat_replication")
            == "sync\n")
            .then_some(())
    });
    scenario.wait_for_copy_states(ROME, [Primary, Synchronous]);
    let trial = scenario.start_hanging_trial();
    scenario.cluster.power_off(PARIS);
    scenario.expect_trial_result(trial, 1, "aborted: the trial was killed");
    scenario.wait_for_acked_writes(ROME);
    scenario.wait_for_cleanup();
    assert_eq!(scenario.count_lost_writes(ROME), 0);
}

/// The demo store uses a custom driver, and keeps its data in a single file.
#[test]
fn custom_driver_supports_trials() {
    let Some(scenario) = ReplicationScenario::start("demo", "max-loss = \"1MiB\"") else { return };
    scenario.wait_for_copy_states(PARIS, [Primary, Standby]);
    scenario.run_database_statement(PARIS, "put 42");
    scenario.wait_until(ROME, "rome has it", || {
        scenario.run_database_statement(ROME, "numbers").contains("42").then_some(())
    });
    // A drill's numbers are too large for the demo store, so they go to a separate file.
    let store = "TIERCE_PARAM_listen=10.77.0.2:7000 $DATA.bin/demo-store";
    let write =
        format!("{store} numbers | grep 42 && {store} put 43 && echo $TIERCE_NUMBER >>/run/n");
    scenario.assert_trial_passes(&write, "cat /run/n");
    assert!(!scenario.run_database_statement(ROME, "numbers").contains("43"));
    assert!(!fs::read_to_string(scenario.data_dir(ROME)).unwrap().contains("43"));
}
