//! Tests that only a successful stop action confirms a stop, and that no stop overlaps the next
//! start.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_agent::runner::{RunnerEvent, executor_settings, stop_ticket};
use tierce_executor::record::{ResourceRecord, ResourceRecordStore};
use tierce_executor::{ResourceSpec, Settings, lock_with_timeout};
use tierce_tests::skip::has_root;
use tierce_tests::wait::wait_for_async;
use tierce_ticket::holder::StopReason;

use super::rig::{RunnerFixture, WAIT_TIMEOUT, build_runtime, dummy_ticket_toml};
use super::start_agent_holding_web_ticket;

/// Creates a fixture with a service that counts as running while the file `serving` exists. The
/// service's monitor wrongly reports "not running" as soon as a stop has begun. The stop succeeds
/// only if the shell command `drain` does.
fn fixture_with_draining_stop(drain: &str) -> RunnerFixture {
    let ticket = "[[ticket]]\nname = 'web'\nresource = [{ id = 'job', agent = 'ocf:test:job' }]\n";
    let mut fixture = RunnerFixture::new("off", ticket);
    let config = format!(
        "ocf-root = '{}'\n{}",
        fixture.dir.path().display(),
        fixture.read_file("agent.toml")
    );
    fs::write(fixture.path("agent.toml"), config).unwrap();
    fs::create_dir_all(fixture.path("resource.d/test")).unwrap();
    let script = format!(
        "cd DIR; case $1 in start) touch pid serving;; monitor) [ -e pid ] || exit 7;; \
         stop) rm -f pid; {drain} && rm -f serving;; esac"
    );
    fixture.install_script("resource.d/test/job", &script);
    fixture
}

#[test]
fn timed_out_stop_is_retried_until_it_succeeds() {
    let fixture = fixture_with_draining_stop("sleep 2");
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.stop_web_ticket(7, StopReason::LeaseEnding);
        site.wait_until_web_stopped(7).await;
        assert!(!fixture.path("serving").exists());
        site.start_web_ticket(8);
        site.wait_until_web_started(8).await;
        assert!(fixture.path("serving").exists());
    });
}

#[test]
fn failed_stop_raises_alarm_unless_guard_is_also_stopping() {
    for guard_stops in [true, false] {
        let fixture = fixture_with_draining_stop("! mkdir failed");
        build_runtime().block_on(async {
            let mut site = fixture.start_runner();
            site.spawn_lease_renewal();
            site.start_web_ticket(7);
            site.wait_until_web_started(7).await;
            let path = executor_settings(&fixture.load_config())
                .agent_state_dir
                .join("tierce-web.lock.emergency");
            let _lock = lock_with_timeout(&path, Duration::ZERO).await.filter(|_| guard_stops);
            site.stop_web_ticket(7, StopReason::Handover);
            site.wait_until_web_stopped(7).await;
            let has_alarm =
                site.received_events.iter().any(|e| matches!(e, RunnerEvent::StopFailed { .. }));
            assert_eq!(has_alarm, !guard_stops);
        });
    }
}

#[test]
fn lease_expiry_aborts_planned_stop() {
    let fixture = fixture_with_draining_stop("sleep 60");
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.renew_lease();
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_for_event("the failed stop", |e| matches!(e, RunnerEvent::StopFailed { .. }))
            .await;
    });
}

#[test]
fn not_running_probe_does_not_count_as_confirmed_stop() {
    let fixture = fixture_with_draining_stop("[ -e drained ]");
    drop(start_agent_holding_web_ticket(&fixture));
    build_runtime().block_on(async {
        assert!(stop_ticket(&fixture.load_config(), "web").await.is_err());
        let mut site = fixture.start_runner();
        site.wait_for_web_status("the probe", |run| {
            run.resources.iter().any(|r| !r.last_result.is_empty())
        })
        .await;
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_for_event("the failed stop", |e| matches!(e, RunnerEvent::StopFailed { .. }))
            .await;
        fs::write(fixture.path("drained"), "").unwrap();
        site.wait_until_web_stopped(7).await;
        assert!(!fixture.path("serving").exists());
        stop_ticket(&fixture.load_config(), "web").await.unwrap();
    });
}

#[test]
fn removed_resource_that_may_be_running_blocks_ticket_stop() {
    for fault in ["failing stop", "uninstalled agent", "unreadable record"] {
        let mut fixture = fixture_with_draining_stop("false");
        drop(start_agent_holding_web_ticket(&fixture));
        fixture.install_script("resource.d/test/new", "[ $1 != monitor ] || exit 7");
        let config =
            fixture.read_file("agent.toml").replace("job'", "new'").replace("job\"", "new\"");
        fs::write(fixture.path("agent.toml"), config).unwrap();
        let record = executor_settings(&fixture.load_config())
            .agent_state_dir
            .join("tierce-records/paris/job");
        match fault {
            "uninstalled agent" => fs::remove_file(fixture.path("resource.d/test/job")).unwrap(),
            "unreadable record" => fs::write(&record, "").unwrap(),
            _ => {}
        }
        build_runtime().block_on(async {
            assert!(stop_ticket(&fixture.load_config(), "web").await.is_err(), "{fault}");
            let mut site = fixture.start_runner();
            site.spawn_lease_renewal();
            site.start_web_ticket(7);
            site.wait_until_web_started(7).await;
            let findings = site.handle.view().await.findings;
            assert!(findings[0].to_string().ends_with(record.to_str().unwrap()), "{findings:?}");
            site.stop_web_ticket(7, StopReason::Handover);
            site.wait_for_event(fault, |e| matches!(e, RunnerEvent::StopFailed { .. })).await;
            fs::remove_file(&record).unwrap();
            site.wait_until_web_stopped(7).await;
            assert!(site.handle.view().await.findings.is_empty());
        });
    }
}

#[test]
fn renamed_resource_finishes_slow_stop_before_restart() {
    let mut fixture = fixture_with_draining_stop("sleep 2");
    drop(start_agent_holding_web_ticket(&fixture));
    let script = "case $1 in start) [ ! -e DIR/serving ];; monitor) exit 7;; esac";
    fixture.install_script("resource.d/test/new", script);
    let config = fixture.read_file("agent.toml").replace("job'", "new'").replace("job\"", "new\"");
    fs::write(fixture.path("agent.toml"), config).unwrap();
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        assert!(site.handle.view().await.findings.is_empty());
    });
}

#[test]
fn start_waits_for_guard_stop_command() {
    let ticket = dummy_ticket_toml(&["a"]).replace("200ms", "0s");
    let mut fixture = RunnerFixture::new("record", &ticket);
    fixture.install_script(
        "late-stop",
        "touch DIR/begun; sleep 2; rm -f DIR/a.state; touch DIR/ended",
    );
    fixture.guard_stop_command = Some(vec![fixture.path("late-stop").display().to_string()]);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        wait_for_async("the guard's stop", WAIT_TIMEOUT, async || fixture.path("begun").exists())
            .await;
        site.spawn_lease_renewal();
        site.stop_web_ticket(7, StopReason::LeaseEnding);
        site.wait_until_web_stopped(7).await;
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        assert!(fixture.path("ended").exists() && fixture.path("a.state").exists());
    });
    assert_eq!(fixture.read_file("record"), "");
}

#[test]
fn pacemaker_stop_ticket_does_not_wait_for_revocation() {
    let tickets = "[cluster]\nmanager = 'pacemaker'\n[[ticket]]\nname = 'web'\n";
    let mut fixture = RunnerFixture::new("record", tickets);
    let config =
        fixture.read_file("agent.toml").replace("\"3s\"", "\"30s\"").replace("\"1s\"", "\"4s\"");
    fs::write(fixture.path("agent.toml"), config).unwrap();
    let budget = fixture.load_config().timing().stop_budget;
    assert_eq!(budget, Duration::from_secs(4));
    let cib = "<cib validate-with=\"pacemaker-3.9\"><configuration><crm_config/><nodes/>\
               <resources/><constraints/></configuration><status/></cib>";
    fixture.install_script("cibadmin", &format!("echo '{cib}'"));
    fixture.install_script("crm_node", "echo n1");
    fixture.install_script("attrd_updater", "true");
    fixture.install_script("crm_ticket", "exec /bin/sleep 60");
    let mut stop = Command::new(env!("CARGO_BIN_EXE_tierce-agent"));
    stop.args(["stop-ticket", "--ticket", "web", "--config"]).arg(fixture.path("agent.toml"));
    let started_at = Instant::now();
    assert!(stop.env("PATH", fixture.dir.path()).status().unwrap().success());
    assert!(started_at.elapsed() < budget);
}

#[test]
fn stop_ticket_uses_resource_records_when_pacemaker_hangs() {
    if !has_root() {
        return;
    }
    let mut fixture = fixture_with_draining_stop("true");
    let ocf_root = format!("ocf-root = '{}'\n", fixture.dir.path().display());
    fixture.write_config("[cluster]\nmanager = 'pacemaker'\n[[ticket]]\nname = 'web'\n");
    let config =
        fixture.read_file("agent.toml").replace("\"3s\"", "\"30s\"").replace("\"1s\"", "\"4s\"");
    fs::write(fixture.path("agent.toml"), ocf_root + &config).unwrap();
    fixture.install_script("attrd_updater", "exec /bin/sleep 60");
    let config = fixture.load_config();
    let stop = || {
        // The command gets its own PID namespace, so that it does not see the Pacemaker processes
        // of other tests.
        let mut stop = Command::new("unshare");
        stop.args(["--pid", "--fork", "--mount-proc", "env"]);
        stop.arg(format!("PATH={}", fixture.dir.path().display()));
        stop.args([env!("CARGO_BIN_EXE_tierce-agent"), "stop-ticket", "--ticket", "web"]);
        stop.arg("--config").arg(fixture.path("agent.toml")).status().unwrap().success()
    };
    assert!(!stop(), "Pacemaker has never listed its resources");
    fs::create_dir_all(config.data.join("pacemaker")).unwrap();
    fs::write(config.data.join("pacemaker/web"), "").unwrap();
    assert!(stop(), "Pacemaker listed no resources");

    let records =
        ResourceRecordStore::new(&Settings::new(format!("{}-{}", config.tenant, config.site)));
    let job = ResourceSpec::new("job", "ocf:test:job").unwrap();
    records.insert(&ResourceRecord::new(&job, vec!["web".to_owned()])).unwrap();
    fs::write(fixture.path("serving"), "").unwrap();
    let started_at = Instant::now();
    assert!(stop() && !fixture.path("serving").exists());
    assert!(started_at.elapsed() < config.timing().stop_budget);
    fs::write(records.path("job", false), "{").unwrap();
    assert!(!stop(), "the record is unreadable");
    fs::remove_dir_all(records.path("", false)).unwrap();
}

#[test]
fn agent_refuses_unit_with_private_mount_namespace() {
    if !has_root() {
        return;
    }
    // The outer shell is PID 1 of a new PID namespace and stands in for systemd. The agent checks
    // its mount namespace before it opens its config file, so an error about `/none` means that the
    // check passed.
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

#[test]
fn overflowed_runner_requests_a_restart_and_still_stops_its_resources() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a"]));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        // The runner shares this thread, so it cannot drain its queue meanwhile.
        for _ in 0..=tierce_agent::runner::limits::MAX_QUEUED_COMMANDS {
            let (ticket, name) = (tierce_ticket::ids::TicketId(99), "other".to_owned());
            site.handle.send_command(tierce_agent::runner::RunnerCommand::Prepare { ticket, name });
        }
        site.wait_for_event("the report", |e| matches!(e, RunnerEvent::CommandsDropped)).await;
        site.stop_web_ticket(7, StopReason::NoLongerHeld);
        site.wait_until_web_stopped(7).await;
        site.handle.shutdown().await;
    });
}
