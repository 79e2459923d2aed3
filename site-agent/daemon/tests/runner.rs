//! Tests the runner with the distribution's resource agents, a real guard and real processes.
//!
//! In the fixture, a promise lasts 3 s, the watchdog timeout is 300 ms and the stop budget is 1 s.
//! Each test plays the ticket's holder: it sends commands and lease renewals to the runner, and
//! checks which resources run.

pub(crate) mod rig;
mod stops;

use std::time::{Duration, Instant};

use rig::{RunnerFixture, TestRunner, WAIT_TIMEOUT, WEB_TICKET, build_runtime, dummy_ticket_toml};
use tierce_agent::runner::{RunPhase, RunnerCommand, RunnerEvent};
use tierce_api::control::ResourceState;
use tierce_tests::wait::wait_for_async;
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{SessionId, Term, TicketId};
use tierce_ticket::message::Readiness;

const RESOURCE_IDS: [&str; 3] = ["a", "b", "c"];

fn running_resources(fixture: &RunnerFixture) -> Vec<&'static str> {
    RESOURCE_IDS.into_iter().filter(|n| fixture.path(&format!("{n}.state")).exists()).collect()
}

/// Starts a runner and has it run the ticket `web` under term 7. Dropping the returned runtime ends
/// the runner's tasks, which simulates a killed agent.
fn start_agent_holding_web_ticket(fixture: &RunnerFixture) -> tokio::runtime::Runtime {
    let agent = build_runtime();
    agent.block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.renew_lease();
    });
    agent
}

#[test]
fn guarded_resources_start_in_order_and_stop_in_reverse() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&RESOURCE_IDS));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        assert_eq!(running_resources(&fixture), RESOURCE_IDS);
        assert_eq!(site.resource_history_lines(), ["a: started", "b: started", "c: started"]);
        let status =
            site.wait_for_web_status("the guard's line", |r| r.phase == RunPhase::Running).await;
        assert_eq!(status.protection_descriptions, ["L0 agent timer", "L2 guard (record)"]);
        assert!(status.resources.iter().all(|r| r.state == ResourceState::Running), "{status:?}");
        assert!(
            fixture.read_guard_events().is_empty()
                || !fixture.read_guard_events().contains("stop ticket")
        );

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert_eq!(running_resources(&fixture), [""; 0]);
        assert_eq!(site.resource_history_lines()[3..], ["c: stopped", "b: stopped", "a: stopped"]);
        site.handle.shutdown().await;
    });
    // The guard exits together with the agent, because it has no ticket left to watch.
    build_runtime().block_on(wait_for_async("the guard's end", WAIT_TIMEOUT, async || {
        fixture.read_guard_events().contains("end guarded=0")
    }));
    assert_eq!(fixture.read_file("record"), "");
}

#[test]
fn guard_stops_resources_of_killed_agent_before_deadline() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a", "b"]));
    let first_agent = build_runtime();
    let deadline = first_agent.block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.renew_lease();
        let deadline = rig::holder_clock_now() + Duration::from_millis(2_920);
        tokio::time::sleep(Duration::from_millis(300)).await;
        deadline
    });
    assert_eq!(running_resources(&fixture), ["a", "b"]);
    drop(first_agent); // Simulates a kill: ends all tasks and closes all sockets of the agent.
    build_runtime().block_on(wait_for_async("the guard's stop", WAIT_TIMEOUT, async || {
        running_resources(&fixture).is_empty()
    }));
    let remaining = deadline.since(rig::holder_clock_now());
    println!("stopped {remaining:?} before the deadline");
    assert!(remaining > Duration::ZERO, "stopped in time");
    build_runtime().block_on(wait_for_async("the guard's stop event", WAIT_TIMEOUT, async || {
        fixture.read_guard_events().contains("stopped ticket=4 term=7")
    }));
    assert_eq!(fixture.read_file("record"), "", "no reset was needed");
}

/// The guard's stop command uses the copy of the configuration that the agent saved at startup.
#[test]
fn guard_stops_resources_despite_broken_config_file() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a", "b"]));
    let valid_config = fixture.read_file("agent.toml");
    let first_agent = start_agent_holding_web_ticket(&fixture);
    std::fs::write(fixture.path("agent.toml"), "site = \"").unwrap();
    drop(first_agent);
    build_runtime().block_on(wait_for_async("the guard's stop", WAIT_TIMEOUT, async || {
        running_resources(&fixture).is_empty()
    }));
    std::fs::write(fixture.path("agent.toml"), valid_config).unwrap();
}

#[test]
fn restarted_agent_stops_resources_removed_from_config() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a", "b"]));
    let first_agent = start_agent_holding_web_ticket(&fixture);
    drop(first_agent);
    fixture.write_config(&dummy_ticket_toml(&["b", "c"])); // As if `a` had been renamed to `c`.
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(9);
        site.wait_until_web_started(9).await;
        assert_eq!(running_resources(&fixture), ["b", "c"]);
    });
}

#[test]
fn failed_stop_is_reported_and_triggers_last_resort() {
    let ticket = "[[ticket]]\nname = \"web\"\n[[ticket.resource]]\nid = \"stubborn\"\n\
                  agent = \"lsb:stubborn\"\nmonitor-interval = \"0s\"\n";
    let mut fixture = RunnerFixture::new("record", ticket);
    let body = "case $1 in start) touch DIR/runs;; stop) [ ! -e DIR/runs ] || sleep 60;; \
                status) test -e DIR/runs || exit 3;; esac";
    fixture.install_script("stubborn", body);
    fixture.guard_stop_command = Some(vec!["/bin/false".to_owned()]); // the guard's stop fails too
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.renew_lease();
        // Wait until only the stop budget and the watchdog timeout remain of the lease, which is
        // when a holder would order the stop.
        tokio::time::sleep(Duration::from_millis(1_600)).await;
        site.stop_web_ticket(7, StopReason::LeaseEnding);
        let failed =
            |e: &RunnerEvent| matches!(e, RunnerEvent::StopFailed { ticket: WEB_TICKET, .. });
        let event = site.wait_for_event("the failed stop", failed).await;
        let RunnerEvent::StopFailed { reason, .. } = event else { unreachable!("matched above") };
        assert!(reason.contains("stubborn does not stop"), "{reason}");
        wait_for_async("the last resort", WAIT_TIMEOUT, async || {
            fixture.read_file("record").contains("reset ticket=4 term=7")
        })
        .await;
        let status =
            site.wait_for_web_status("the phase", |r| r.phase == RunPhase::StopFailed).await;
        assert_eq!(status.term, Term(7));
        // The runner retries the stop indefinitely, and confirms it once it succeeds.
        std::fs::remove_file(fixture.path("runs")).unwrap();
        site.wait_until_web_stopped(7).await;
        // The last resort is irreversible, so the guard refuses any later start.
        site.spawn_lease_renewal();
        site.start_web_ticket(8);
        let event = site
            .wait_for_event("the failed start", |e| matches!(e, RunnerEvent::StartFailed { .. }))
            .await;
        assert!(
            format!("{event:?}").contains("the node guard refuses to arm the ticket (Busy)"),
            "{event:?}"
        );
        assert!(!fixture.path("runs").exists());
    });
}

#[test]
fn restarted_agent_leaves_unresumed_ticket_for_guard_to_stop() {
    let tickets = dummy_ticket_toml(&["a"])
        + &dummy_ticket_toml(&["b"])
            .replace("name = \"web\"", "name = \"db\"")
            .replace("b.state", "db.state");
    let fixture = RunnerFixture::new("record", &tickets);
    let db = TicketId(5);
    let run_db = |site: &TestRunner, term| {
        let name = "db".to_owned();
        site.handle.send_command(RunnerCommand::Run { ticket: db, name, term: Term(term) });
    };
    let first_agent = build_runtime();
    first_agent.block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        run_db(&site, 8);
        site.wait_for_event("db", |e| {
            matches!(e, RunnerEvent::Started { ticket: TicketId(5), .. })
        })
        .await;
        site.renew_lease();
        tokio::time::sleep(Duration::from_millis(100)).await;
    });
    drop(first_agent);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        // Only `web` is resumed, under its old term. `db` gets no command.
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        wait_for_async("the guard's stop of db", WAIT_TIMEOUT, async || {
            fixture.read_guard_events().contains("stop ticket=5 term=8")
        })
        .await;
        wait_for_async("its end", WAIT_TIMEOUT, async || !fixture.path("db.state").exists()).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(running_resources(&fixture), ["a"]);
        assert!(
            !fixture.read_guard_events().contains("stop ticket=4"),
            "{}",
            fixture.read_guard_events()
        );
    });
}

#[test]
fn last_resort_kill_terminates_daemon_after_failed_stop() {
    let ticket = "[[ticket]]\nname = \"web\"\n[[ticket.resource]]\nid = \"daemon\"\n\
                  agent = \"lsb:daemon\"\nmonitor-interval = \"0s\"\n";
    let mut fixture = RunnerFixture::new("kill", ticket);
    // `env -i` clears the daemon's environment, as nginx does. The guard therefore cannot find the
    // process by the ticket's environment variables.
    let body = "case $1 in start) env -i setsid sleep 1000 </dev/null >/dev/null 2>&1 & \
                echo $! >DIR/pid;; stop) exit 1;; \
                status) kill -0 $(cat DIR/pid 2>/dev/null) 2>/dev/null || exit 3;; esac";
    fixture.install_script("daemon", body);
    fixture.guard_stop_command = Some(vec!["/bin/false".to_owned()]);
    let first_agent = build_runtime();
    first_agent.block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let line = "L2 guard (kill)".to_owned();
        site.wait_for_web_status("the guard's line", |r| r.protection_descriptions.contains(&line))
            .await;
        site.renew_lease();
        tokio::time::sleep(Duration::from_millis(500)).await;
    });
    let pid = fixture.read_file("pid").trim().to_owned();
    let alive = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        !stat.is_empty() && !stat.contains(") Z ")
    };
    assert!(alive(), "the daemon runs");
    drop(first_agent);
    build_runtime().block_on(wait_for_async("the daemon's end", WAIT_TIMEOUT, async || !alive()));
    // The guard logs the kill only after carrying it out, so the event may not be there yet.
    let recorded = || fixture.read_guard_events().contains("killed ticket=4 groups=");
    build_runtime()
        .block_on(wait_for_async("the guard's record", WAIT_TIMEOUT, async || recorded()));
}

#[test]
fn restarted_agent_adopts_resources_or_stops_them_after_grace() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a", "b"]));
    let first_agent = start_agent_holding_web_ticket(&fixture);
    drop(first_agent);
    let state_mtime = || std::fs::metadata(fixture.path("a.state")).unwrap().modified().unwrap();
    let before = state_mtime();
    let second_agent = build_runtime();
    second_agent.block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(9);
        site.wait_until_web_started(9).await;
        assert_eq!(site.resource_history_lines(), [""; 0], "adopted, not started");
        assert_eq!(state_mtime(), before);
        let status =
            site.wait_for_web_status("armed", |r| r.protection_descriptions.len() == 2).await;
        assert_eq!(status.term, Term(9));
    });
    drop(second_agent);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        let started_at = Instant::now();
        let stopped = |e: &RunnerEvent| match e {
            RunnerEvent::HistoryLine { resource, message, .. } => {
                resource == "a" && message == "stopped"
            }
            _ => false,
        };
        site.wait_for_event("the end of the grace", stopped).await;
        println!("stopped {:?} after the start", started_at.elapsed());
        assert!(started_at.elapsed() > Duration::from_secs(1), "stopped within the grace period");
        assert_eq!(running_resources(&fixture), [""; 0]);
    });
}

#[test]
fn a_stop_during_a_start_cancels_it() {
    let ticket = "[[ticket]]\nname = \"web\"\n[[ticket.resource]]\nid = \"slow\"\n\
                  agent = \"ocf:heartbeat:Delay\"\n\
                  params = { startdelay = \"30\", stopdelay = \"0\", mondelay = \"0\" }\n\
                  start-timeout = \"60s\"\n";
    let fixture = RunnerFixture::new("record", ticket);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_for_web_status("the start", |r| {
            r.resources.iter().any(|r| r.state == ResourceState::Starting)
        })
        .await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let started_at = Instant::now();
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        println!("cancelled and stopped in {:?}", started_at.elapsed());
        assert!(started_at.elapsed() < Duration::from_secs(15));
        assert!(!site.received_events.iter().any(|e| matches!(e, RunnerEvent::Started { .. })));
        assert!(site.received_events.iter().all(|e| !matches!(e, RunnerEvent::StartFailed { .. })));
    });
}

#[test]
fn failed_resource_is_restarted_up_to_limit_then_reported_as_failed_start() {
    let tickets =
        dummy_ticket_toml(&["a"]).replace("monitor-interval", "restarts = 1\nmonitor-interval");
    let fixture = RunnerFixture::new("record", &tickets);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        std::fs::remove_file(fixture.path("a.state")).unwrap();
        site.wait_for_event(
            "the restart",
            |e| matches!(e, RunnerEvent::HistoryLine { message, .. } if message == "stopped"),
        )
        .await;
        wait_for_async("it runs again", WAIT_TIMEOUT, async || {
            running_resources(&fixture) == ["a"]
        })
        .await;
        site.wait_for_web_status("running", |r| r.resources[0].state == ResourceState::Running)
            .await;
        std::fs::remove_file(fixture.path("a.state")).unwrap();
        let event = site
            .wait_for_event("giving up", |e| matches!(e, RunnerEvent::StartFailed { .. }))
            .await;
        let RunnerEvent::StartFailed { reason, term, .. } = event else {
            unreachable!("matched above")
        };
        assert_eq!(term, Term(7));
        assert_eq!(reason, "the monitor of a failed: it is not running");
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
    });
}

#[test]
fn stale_and_duplicate_commands_are_ignored() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a"]));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.start_web_ticket(7);
        site.start_web_ticket(6);
        site.stop_web_ticket(6, StopReason::NoLongerHeld);
        let name = "web".to_owned();
        site.handle.send_command(RunnerCommand::Forget { ticket: WEB_TICKET, name, term: Term(5) });
        tokio::time::sleep(Duration::from_millis(500)).await;
        let status =
            site.wait_for_web_status("still running", |r| r.phase == RunPhase::Running).await;
        assert_eq!(status.term, Term(7));
        assert_eq!(running_resources(&fixture), ["a"]);
        assert_eq!(site.resource_history_lines(), ["a: started"]);
    });
}

fn readiness_from_event(event: &RunnerEvent) -> Option<&Readiness> {
    match event {
        RunnerEvent::Readiness(r) => Some(r),
        _ => None,
    }
}

fn first_ticket_blocked_reason(event: &RunnerEvent) -> &str {
    let found = readiness_from_event(event).and_then(|r| r.tickets.first());
    found.and_then(|(_, r)| r.blocked_reason.as_deref()).unwrap_or_default()
}

fn set_session_id_and_known_tickets(site: &TestRunner) {
    site.handle.send_command(RunnerCommand::SetSession(SessionId(3)));
    site.handle.send_command(RunnerCommand::SetKnownTickets(vec![(WEB_TICKET, "web".to_owned())]));
}

#[test]
fn hanging_before_acquire_handler_blocks_readiness_and_is_killed() {
    let ticket = "[[ticket]]\nname = \"web\"\n[[ticket.gate]]\nhandler = [\"DIR/hang\"]\n\
                  timeout = \"1s\"\ninterval = \"1100ms\"\n";
    let mut fixture = RunnerFixture::new("off", ticket);
    fixture.install_script(
        "hang",
        "[ -e DIR/calm ] && exit 0\necho $$ >DIR/pid\nsleep 1000 & sleep 1000",
    );
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        set_session_id_and_known_tickets(&site);
        let event = site
            .wait_for_event("the refusal", |e| {
                first_ticket_blocked_reason(e).contains("still running")
            })
            .await;
        assert!(
            first_ticket_blocked_reason(&event).contains("hang was still running after 1s"),
            "{event:?}"
        );
        assert_eq!(readiness_from_event(&event).unwrap().session, SessionId(3));
        let group: i32 = fixture.read_file("pid").trim().parse().unwrap();
        let has_exited =
            || nix::sys::signal::killpg(nix::unistd::Pid::from_raw(group), None).is_err();
        std::fs::write(fixture.path("calm"), "").unwrap();
        site.wait_for_event("the consent", |e| {
            readiness_from_event(e).is_some_and(|r| r.tickets.is_empty())
        })
        .await;
        wait_for_async("the end of what it started", WAIT_TIMEOUT, async || has_exited()).await;
    });
}

#[test]
fn before_acquire_handlers_receive_booth_and_tierce_env_vars() {
    let ticket = "[[ticket]]\nname = \"web\"\n\
                  [[ticket.gate]]\nhandler = [\"DIR/ask\", \"word\"]\ninterval = \"200ms\"\n";
    let mut fixture = RunnerFixture::new("off", ticket);
    fixture.install_script(
        "ask",
        "env >DIR/env.new; echo \"ARG=$1\" >>DIR/env.new; mv DIR/env.new DIR/env",
    );
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        set_session_id_and_known_tickets(&site);
        site.wait_for_event("consent", |e| {
            readiness_from_event(e).is_some_and(|r| r.tickets.is_empty())
        })
        .await;
        wait_for_async("the handler's run", WAIT_TIMEOUT, async || fixture.path("env").exists())
            .await;
        let env = fixture.read_file("env");
        let config = format!("BOOTH_CONF_PATH={}", fixture.path("agent.toml").display());
        for line in [
            "BOOTH_TICKET=web",
            "BOOTH_LOCAL=paris",
            "BOOTH_TICKET_EXPIRES=0",
            "TIERCE_TICKET=web",
            "TIERCE_SITE=paris",
            "TIERCE_TERM=0",
            "ARG=word",
            &config,
        ] {
            assert!(env.lines().any(|l| l == line), "{line} is missing in {env}");
        }
        assert!(env.contains("BOOTH_CONF_NAME=") && !env.contains("CARGO"), "{env}");
        site.renew_lease();
        site.start_web_ticket(8);
        site.wait_until_web_started(8).await;
        wait_for_async("the term", WAIT_TIMEOUT, async || {
            fixture.read_file("env").contains("TIERCE_TERM=8")
        })
        .await;
        let expires = fixture.read_file("env");
        let expires = expires.lines().find_map(|l| l.strip_prefix("BOOTH_TICKET_EXPIRES="));
        assert!(expires.unwrap().parse::<u64>().unwrap() > 1_700_000_000);
    });
}

#[test]
fn killed_guard_is_reported_restarted_and_rearmed() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a"]));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let mut client = tierce_guard::GuardClient::connect(&fixture.path("guard.sock")).unwrap();
        client.request_status().unwrap();
        let reply = loop {
            if let Some(reply) = client.recv_timeout(Duration::from_secs(5)).unwrap() {
                break reply;
            }
        };
        let tierce_guard::Reply::Status(status) = reply else { panic!("{reply:?}") };
        assert_eq!(status.armed_count, 1);
        let pid = nix::unistd::Pid::from_raw(status.pid.cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
        let started_at = Instant::now();
        site.wait_for_event("the loss", |e| matches!(e, RunnerEvent::GuardLost(_))).await;
        site.wait_for_event("the return", |e| matches!(e, RunnerEvent::GuardRestored)).await;
        let line = "L2 guard (record)".to_owned();
        site.wait_for_web_status("armed again", |r| r.protection_descriptions.contains(&line))
            .await;
        println!("guarded again {:?} after the kill", started_at.elapsed());
        assert_eq!(running_resources(&fixture), ["a"]);
        assert_eq!(site.resource_history_lines(), ["a: started"], "the resource was not restarted");
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
    });
}

#[test]
fn missing_guard_blocks_start_but_disabled_guard_does_not() {
    let fixture = RunnerFixture::new("record", &dummy_ticket_toml(&["a"]));
    let text = fixture.read_file("agent.toml").replace("tierce-guard\"", "no-such-guard\"");
    std::fs::write(fixture.path("agent.toml"), text).unwrap();
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        let lost =
            site.wait_for_event("the loss", |e| matches!(e, RunnerEvent::GuardLost(_))).await;
        assert!(format!("{lost:?}").contains("cannot be started"), "{lost:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
        let status = site.wait_for_web_status("waiting", |r| r.phase == RunPhase::Starting).await;
        assert!(
            status.protection_descriptions.iter().any(|l| l.starts_with("no L2 guard: ")),
            "{status:?}"
        );
        assert_eq!(running_resources(&fixture), [""; 0]);
    });
    let fixture = RunnerFixture::new("off", &dummy_ticket_toml(&["a"]));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let status = site.wait_for_web_status("running", |r| r.phase == RunPhase::Running).await;
        assert_eq!(status.protection_descriptions, ["L0 agent timer", "no L2 guard: it is off"]);
    });
}

#[test]
fn runner_obeys_stop_despite_freeze_policy_and_needs_guard_for_fence_policy() {
    let freeze = dummy_ticket_toml(&["a"])
        .replace("name = \"web\"", "name = \"web\"\nloss-policy = \"freeze\"");
    let fixture = RunnerFixture::new("record", &freeze);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let status = site.wait_for_web_status("running", |r| r.phase == RunPhase::Running).await;
        assert!(status.protection_descriptions[0].starts_with("FREEZE"), "{status:?}");
        // The runner must obey this stop although its own config says `freeze`. The holder sends it
        // only if the policy in the ledger is not `freeze`, and then another site may start the
        // service.
        site.stop_web_ticket(7, StopReason::LeaseEnding);
        site.wait_until_web_stopped(7).await;
        assert_eq!(running_resources(&fixture), [""; 0]);
    });
    let fence = dummy_ticket_toml(&["a"])
        .replace("name = \"web\"", "name = \"web\"\nloss-policy = \"fence\"");
    let fixture = RunnerFixture::new("off", &fence);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        let event = site
            .wait_for_event("the failed start", |e| matches!(e, RunnerEvent::StartFailed { .. }))
            .await;
        assert!(format!("{event:?}").contains("loss-policy fence needs the node guard"));
        assert_eq!(running_resources(&fixture), [""; 0]);
    });
}

#[test]
fn many_tickets_without_resources_start_cheaply_and_runner_stays_responsive() {
    const TICKET_COUNT: u32 = 10_000;
    let rss = || {
        let text = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = text.lines().find_map(|l| l.strip_prefix("VmRSS:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    let fixture = RunnerFixture::new("off", "");
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        let name = |id: u32| format!("ticket-{id}");
        site.wait_for_event("life", |e| matches!(e, RunnerEvent::Alive)).await;
        let before = rss();
        let started_at = Instant::now();
        let known = (1..=TICKET_COUNT).map(|id| (TicketId(id), name(id))).collect();
        site.handle.send_command(RunnerCommand::SetKnownTickets(known));
        for id in 1..=TICKET_COUNT {
            let ticket = TicketId(id);
            site.handle.send_command(RunnerCommand::Run { ticket, name: name(id), term: Term(1) });
        }
        let last = |e: &RunnerEvent| {
            matches!(e, RunnerEvent::Started { ticket, .. } if *ticket == TicketId(TICKET_COUNT))
        };
        site.wait_for_event("the last", last).await;
        let (elapsed, rss_growth) = (started_at.elapsed(), rss() - before);
        println!("{TICKET_COUNT} tickets up in {elapsed:?}, {rss_growth} kB more");
        assert!(elapsed < Duration::from_secs(5), "{elapsed:?}");
        assert!(rss_growth < 16 * 1024, "{rss_growth} kB");
        let started = |e: &&RunnerEvent| matches!(e, RunnerEvent::Started { .. });
        assert_eq!(site.received_events.iter().filter(started).count(), TICKET_COUNT as usize);
        assert_eq!(site.handle.view().await.held_bare_ticket_count, TICKET_COUNT);
        // A site renews its lease only while its runner responds (R15). So `Alive` must arrive at
        // least once per renewal interval of 200 ms, which makes ten in two seconds.
        let (mut alive, started_at) = (0, Instant::now());
        while started_at.elapsed() < Duration::from_secs(2) {
            site.wait_for_event("life", |e| matches!(e, RunnerEvent::Alive)).await;
            alive += 1;
        }
        assert!(alive >= 10, "{alive}");
    });
}

#[test]
fn an_unreadable_start_record_keeps_the_guard_from_confirming_a_stop() {
    let fixture = RunnerFixture::new("off", &dummy_ticket_toml(&["a", "b"]));
    drop(start_agent_holding_web_ticket(&fixture));
    let state = tierce_agent::runner::executor_settings(&fixture.load_config()).agent_state_dir;
    let record = state.join("tierce-records/paris/b");
    let intact = std::fs::read(&record).unwrap();
    let stop = || {
        build_runtime().block_on(tierce_agent::runner::stop_ticket(&fixture.load_config(), "web"))
    };
    // Once `b` is removed from the config, or its parameters are changed, only its start record
    // says how to stop the running instance.
    for tickets in
        [dummy_ticket_toml(&["a"]), dummy_ticket_toml(&["a", "b"]).replace("b.state", "c.state")]
    {
        fixture.write_config(&tickets);
        for length in [0, intact.len() - 1] {
            std::fs::write(&record, &intact[..length]).unwrap();
            let error = stop().expect_err("b still runs").to_string();
            assert!(error.contains(record.to_str().unwrap()), "{error}");
            assert_eq!(running_resources(&fixture), ["b"]);
        }
    }
    std::fs::write(&record, intact).unwrap();
    stop().unwrap();
    assert!(running_resources(&fixture).is_empty());
}
