//! Only a successful stop confirms a stop, and no stop outlasts the next start.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_agent::runner::{RunnerEvent, executor_settings, stop_ticket};
use tierce_executor::record::{Records, ResourceRecord};
use tierce_executor::{ResourceSpec, Settings, turn};
use tierce_tests::skip::has_root;
use tierce_tests::wait::wait_for_async;
use tierce_ticket::holder::StopReason;

use super::rig::{LONG, RunnerPlace, dummies, runtime};
use super::running_agent;

/// A service that runs while the file `serving` exists. Its monitor reports "not running" as soon
/// as a stop has begun. The stop succeeds if the shell command `drain` does.
fn draining_service(drain: &str) -> RunnerPlace {
    let ticket = "[[ticket]]\nname = 'web'\nresource = [{ id = 'job', agent = 'ocf:test:job' }]\n";
    let mut place = RunnerPlace::new("off", ticket);
    let config =
        format!("ocf-root = '{}'\n{}", place.dir.path().display(), place.text("agent.toml"));
    fs::write(place.path("agent.toml"), config).unwrap();
    fs::create_dir_all(place.path("resource.d/test")).unwrap();
    let script = format!(
        "cd DIR; case $1 in start) touch pid serving;; monitor) [ -e pid ] || exit 7;; \
         stop) rm -f pid; {drain} && rm -f serving;; esac"
    );
    place.script("resource.d/test/job", &script);
    place
}

#[test]
fn a_stop_that_needs_more_than_its_timeout_is_repeated_until_it_succeeds() {
    let place = draining_service("sleep 2");
    runtime().block_on(async {
        let mut site = place.start();
        site.keep_lease();
        site.run(7);
        site.started(7).await;
        site.stop(7, StopReason::LeaseEnding);
        site.stopped(7).await;
        assert!(!place.path("serving").exists());
        site.run(8);
        site.started(8).await;
        assert!(place.path("serving").exists());
    });
}

#[test]
fn a_stop_that_fails_once_is_an_alarm_unless_the_guard_stops_too() {
    for guard_stops in [true, false] {
        let place = draining_service("! mkdir failed");
        runtime().block_on(async {
            let mut site = place.start();
            site.keep_lease();
            site.run(7);
            site.started(7).await;
            let path = executor_settings(&place.config()).rsctmp.join("tierce-web.lock.emergency");
            let _lock = turn(&path, Duration::ZERO).await.filter(|_| guard_stops);
            site.stop(7, StopReason::Handover);
            site.stopped(7).await;
            let has_alarm = site.seen.iter().any(|e| matches!(e, RunnerEvent::StopFailed { .. }));
            assert_eq!(has_alarm, !guard_stops);
        });
    }
}

#[test]
fn the_end_of_the_lease_cuts_a_planned_stop_short() {
    let place = draining_service("sleep 60");
    runtime().block_on(async {
        let mut site = place.start();
        site.run(7);
        site.started(7).await;
        site.lease();
        site.stop(7, StopReason::Handover);
        site.until("the failed stop", |e| matches!(e, RunnerEvent::StopFailed { .. })).await;
    });
}

#[test]
fn neither_the_guard_nor_the_next_agent_takes_a_probe_for_a_stop() {
    let place = draining_service("[ -e drained ]");
    drop(running_agent(&place));
    runtime().block_on(async {
        assert!(stop_ticket(&place.config(), "web").await.is_err());
        let mut site = place.start();
        site.view_until("the probe", |run| run.resources.iter().any(|r| !r.last.is_empty())).await;
        site.stop(7, StopReason::Handover);
        site.until("the failed stop", |e| matches!(e, RunnerEvent::StopFailed { .. })).await;
        fs::write(place.path("drained"), "").unwrap();
        site.stopped(7).await;
        assert!(!place.path("serving").exists());
        stop_ticket(&place.config(), "web").await.unwrap();
    });
}

#[test]
fn a_removed_resource_that_may_still_run_keeps_its_ticket() {
    for fault in ["failing stop", "uninstalled agent", "unreadable record"] {
        let mut place = draining_service("false");
        drop(running_agent(&place));
        place.script("resource.d/test/new", "[ $1 != monitor ] || exit 7");
        let config = place.text("agent.toml").replace("job'", "new'").replace("job\"", "new\"");
        fs::write(place.path("agent.toml"), config).unwrap();
        let record = executor_settings(&place.config()).rsctmp.join("tierce-records/paris/job");
        match fault {
            "uninstalled agent" => fs::remove_file(place.path("resource.d/test/job")).unwrap(),
            "unreadable record" => fs::write(&record, "").unwrap(),
            _ => {}
        }
        runtime().block_on(async {
            assert!(stop_ticket(&place.config(), "web").await.is_err(), "{fault}");
            let mut site = place.start();
            site.keep_lease();
            site.run(7);
            site.started(7).await;
            let findings = site.runner.view().await.concerns;
            assert!(findings[0].to_string().ends_with(record.to_str().unwrap()), "{findings:?}");
            site.stop(7, StopReason::Handover);
            site.until(fault, |e| matches!(e, RunnerEvent::StopFailed { .. })).await;
            fs::remove_file(&record).unwrap();
            site.stopped(7).await;
            assert!(site.runner.view().await.concerns.is_empty());
        });
    }
}

#[test]
fn a_renamed_resource_finishes_its_slow_stop_before_it_starts_again() {
    let mut place = draining_service("sleep 2");
    drop(running_agent(&place));
    let script = "case $1 in start) [ ! -e DIR/serving ];; monitor) exit 7;; esac";
    place.script("resource.d/test/new", script);
    let config = place.text("agent.toml").replace("job'", "new'").replace("job\"", "new\"");
    fs::write(place.path("agent.toml"), config).unwrap();
    runtime().block_on(async {
        let mut site = place.start();
        site.keep_lease();
        site.run(7);
        site.started(7).await;
        assert!(site.runner.view().await.concerns.is_empty());
    });
}

#[test]
fn a_start_waits_for_the_stop_command_of_the_guard() {
    let ticket = dummies(&["a"]).replace("200ms", "0s");
    let mut place = RunnerPlace::new("record", &ticket);
    place.script("late-stop", "touch DIR/begun; sleep 2; rm -f DIR/a.state; touch DIR/ended");
    place.stop_command = Some(vec![place.path("late-stop").display().to_string()]);
    runtime().block_on(async {
        let mut site = place.start();
        site.run(7);
        site.started(7).await;
        wait_for_async("the guard's stop", LONG, async || place.path("begun").exists()).await;
        site.keep_lease();
        site.stop(7, StopReason::LeaseEnding);
        site.stopped(7).await;
        site.run(7);
        site.started(7).await;
        assert!(place.path("ended").exists() && place.path("a.state").exists());
    });
    assert_eq!(place.text("record"), "");
}

#[test]
fn the_guard_of_a_pacemaker_node_does_not_wait_for_the_revocation() {
    let tickets = "[cluster]\nmanager = 'pacemaker'\n[[ticket]]\nname = 'web'\n";
    let mut place = RunnerPlace::new("record", tickets);
    let config = place.text("agent.toml").replace("\"3s\"", "\"30s\"").replace("\"1s\"", "\"4s\"");
    fs::write(place.path("agent.toml"), config).unwrap();
    let budget = place.config().timing().stop_budget;
    assert_eq!(budget, Duration::from_secs(4));
    let cib = "<cib validate-with=\"pacemaker-3.9\"><configuration><crm_config/><nodes/>\
               <resources/><constraints/></configuration><status/></cib>";
    place.script("cibadmin", &format!("echo '{cib}'"));
    place.script("crm_node", "echo n1");
    place.script("attrd_updater", "true");
    place.script("crm_ticket", "exec /bin/sleep 60");
    let mut stop = Command::new(env!("CARGO_BIN_EXE_tierce-agent"));
    stop.args(["stop-ticket", "--ticket", "web", "--config"]).arg(place.path("agent.toml"));
    let began = Instant::now();
    assert!(stop.env("PATH", place.dir.path()).status().unwrap().success());
    assert!(began.elapsed() < budget);
}

#[test]
fn the_guard_of_a_pacemaker_node_goes_by_its_records_while_pacemaker_hangs() {
    if !has_root() {
        return;
    }
    let mut place = draining_service("true");
    let ocf_root = format!("ocf-root = '{}'\n", place.dir.path().display());
    place.write("[cluster]\nmanager = 'pacemaker'\n[[ticket]]\nname = 'web'\n");
    let config = place.text("agent.toml").replace("\"3s\"", "\"30s\"").replace("\"1s\"", "\"4s\"");
    fs::write(place.path("agent.toml"), ocf_root + &config).unwrap();
    place.script("attrd_updater", "exec /bin/sleep 60");
    let config = place.config();
    let stop = || {
        // Other tests run Pacemaker, and this command must not see their processes.
        let mut stop = Command::new("unshare");
        stop.args(["--pid", "--fork", "--mount-proc", "env"]);
        stop.arg(format!("PATH={}", place.dir.path().display()));
        stop.args([env!("CARGO_BIN_EXE_tierce-agent"), "stop-ticket", "--ticket", "web"]);
        stop.arg("--config").arg(place.path("agent.toml")).status().unwrap().success()
    };
    assert!(!stop(), "Pacemaker has never listed its resources");
    fs::create_dir_all(config.data.join("pacemaker")).unwrap();
    fs::write(config.data.join("pacemaker/web"), "").unwrap();
    assert!(stop(), "it has listed none");

    let records = Records::new(&Settings::new(format!("{}-{}", config.tenant, config.site)));
    let job = ResourceSpec::new("job", "ocf:test:job").unwrap();
    records.insert(&ResourceRecord::new(&job, vec!["web".to_owned()])).unwrap();
    fs::write(place.path("serving"), "").unwrap();
    let began = Instant::now();
    assert!(stop() && !place.path("serving").exists());
    assert!(began.elapsed() < config.timing().stop_budget);
    fs::write(records.path("job", false), "{").unwrap();
    assert!(!stop(), "the record is unreadable");
    fs::remove_dir_all(records.path("", false)).unwrap();
}

#[test]
fn the_agent_refuses_a_unit_with_its_own_mount_namespace() {
    if !has_root() {
        return;
    }
    // The shell is PID 1. The agent checks its namespace before it misses its file.
    let stderr = |wrapper: &str, main_pid: &str| {
        let agent = env!("CARGO_BIN_EXE_tierce-agent");
        let script = format!(
            "{wrapper} sh -c 'SYSTEMD_EXEC_PID={main_pid} exec {agent} run --config /none'; exit"
        );
        let mut init = Command::new("unshare");
        init.args(["--pid", "--fork", "--mount-proc", "sh", "-c", &script]);
        String::from_utf8(init.output().unwrap().stderr).unwrap()
    };
    assert!(stderr("unshare --mount", "$$").contains("mount namespace"));
    assert!(stderr("", "$$").contains("/none"));
    assert!(stderr("unshare --mount", "1").contains("/none"), "a demo is not a unit");
}
