//! `tierce run` and the HTTP API on real agents (L1 to L8 in docs/explanation/protocol.md).

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tierce_api::control::{ControlOp, Health};
use tierce_api::query::GetStatus;
use tierce_rig::MonoTime;
use tierce_rig::lending::{API_PORT, BorrowerFault, Cluster, LendingRig, TICKET, Workload};
use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::{ARBITRATOR, LeasePreset, TwoSiteRig};
use tierce_tests::wait::wait_for;

const TIMEOUT: Duration = Duration::from_mins(1);
const WITNESS_RESOURCE: &str = "accept-uncontained = ['*']\n[[ticket.resource]]\nid = 'store'\n\
    agent = 'ocf:rig:witness'\nparams.log = '{dir}/billing-{site}.witness'\n";

/// Returns `None` if the test must be skipped.
fn start(lease: LeasePreset, lend: &str, resources: &str) -> Option<LendingRig> {
    let can_run = crate::rig::has_root_and_tun_device();
    can_run.then(|| LendingRig::with_machines(lease, lend, resources).unwrap())
}

/// Starts one borrower at each site, and waits until that of the first site runs.
fn serve_at_first_site(rig: &mut LendingRig, workload: Workload) {
    (0..2).for_each(|site| rig.add_borrower(site, workload).unwrap());
    rig.grant(0).unwrap();
    rig.wait("the first command", LendingRig::running_borrower).unwrap();
}

fn machines(rig: &mut LendingRig) -> &mut TwoSiteRig {
    let Cluster::Machines(machines) = &mut rig.cluster else { unreachable!() };
    machines
}

fn move_to(rig: &LendingRig, site: usize) {
    rig.wait("the move", |rig| rig.move_to(site, TIMEOUT)?.ok()).unwrap();
}

/// Returns the exit code, and stdout with stderr.
fn run_to_end(rig: &LendingRig, site: usize, command: Command) -> (Option<i32>, String) {
    let log = rig.path("output");
    let _ = fs::remove_file(&log);
    let mut process = rig.machine(site).start_process("command", command, &log).unwrap();
    let status = wait_for("the command's end", TIMEOUT, || process.exit_status());
    (status.code(), fs::read_to_string(log).unwrap())
}

fn run_if_held(rig: &LendingRig, site: usize, script: &str) -> (Option<i32>, String) {
    let mut command = rig.run_command(site);
    command.args(["--if-held", "--", "sh", "-c", script]);
    run_to_end(rig, site, command)
}

/// Sends a request from another machine. Returns the status code and the body.
fn curl(rig: &LendingRig, site: usize, path: &str, options: &[&str]) -> (u16, Value) {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-w", "%{http_code}"]).args(options);
    let scheme = if options.contains(&"-k") { "https" } else { "http" };
    curl.arg(format!("{scheme}://{}:{API_PORT}{path}", VirtualNetwork::address(site)));
    let output = String::from_utf8(rig.machine(ARBITRATOR).run(curl).unwrap().stdout).unwrap();
    let (body, code) = output.split_at(output.len() - 3);
    (code.parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}

fn authorization(rig: &LendingRig, site: usize) -> String {
    let credential: Value =
        serde_json::from_slice(&fs::read(rig.credential_path(site)).unwrap()).unwrap();
    format!("Authorization: Bearer {}", credential["token"].as_str().unwrap())
}

fn play_each_fault(rig: &mut LendingRig, faults: &[BorrowerFault]) {
    for (index, fault) in faults.iter().enumerate() {
        rig.play_fault(*fault, rig.lease_duration * 3 / 2, index % 2 == 1).unwrap();
        assert_eq!(
            rig.overlap_since(MonoTime(0)),
            Duration::ZERO,
            "{fault:?}: {}",
            rig.log_tails()
        );
    }
}

#[test]
fn no_fault_lets_two_commands_run() {
    let Some(mut rig) = start(LeasePreset::METRO_FAST, "{ stop-timeout = '1s' }", "") else {
        return;
    };
    serve_at_first_site(&mut rig, Workload::Daemon);
    (0..2).for_each(|site| rig.add_borrower(site, Workload::Plain).unwrap());
    play_each_fault(&mut rig, &BorrowerFault::ALL);
    assert!(rig.runs().len() > 6, "most faults must end the command");
}

#[test]
fn borrower_outlives_a_change_of_the_acting_node() {
    if !crate::rig::has_root_and_tun_device() {
        return;
    }
    let mut rig = LendingRig::with_nodes("{}").unwrap();
    serve_at_first_site(&mut rig, Workload::Plain);
    play_each_fault(&mut rig, &[BorrowerFault::StopAgent]);
    assert_eq!(rig.runs().len(), 1, "{}", rig.log_tails());
    move_to(&rig, 1);
    rig.wait("the next command", |rig| rig.running_borrower().filter(|b| *b == 1)).unwrap();
    assert_eq!(rig.overlap_since(MonoTime(0)), Duration::ZERO);
}

#[test]
fn borrowers_run_only_while_the_resources_do_and_outlive_a_restart() {
    let Some(mut rig) = start(LeasePreset::LAN, "{}", WITNESS_RESOURCE) else { return };
    serve_at_first_site(&mut rig, Workload::Plain);
    play_each_fault(&mut rig, &[BorrowerFault::RestartAgent]);
    assert_eq!(rig.runs().len(), 1, "{}", rig.log_tails());

    // Nobody confirms this borrower's end, so the resource must wait for its time to run out.
    nix::sys::signal::kill(rig.borrowers[0].processes()[0], Signal::SIGSTOP).unwrap();
    move_to(&rig, 1);
    rig.wait("the next command", |rig| rig.running_borrower().filter(|b| *b == 1)).unwrap();
    let ([old_store, new_store], runs) = (machines(&mut rig).witness_runs(TICKET), rig.runs());
    assert!(runs[0].ended_at < old_store[0].ended_at, "{runs:?} {old_store:?}");
    assert!(new_store[0].started_at < runs[1].started_at, "{runs:?} {new_store:?}");
}

#[test]
fn planned_move_does_not_wait_for_the_lease() {
    let Some(mut rig) = start(LeasePreset::WAN, "{}", "") else { return };
    serve_at_first_site(&mut rig, Workload::Plain);
    for site in [1, 0].repeat(5) {
        move_to(&rig, site);
        rig.wait("the next command", |rig| rig.running_borrower().filter(|b| *b == site)).unwrap();
    }
    let runs = rig.runs();
    let mut gaps: Vec<_> =
        runs.windows(2).map(|pair| pair[1].started_at.duration_since(pair[0].ended_at)).collect();
    gaps.sort();
    println!("from the old command's end to the new one's start: {gaps:?}");
    assert_eq!((gaps.len(), rig.overlap_since(MonoTime(0))), (10, Duration::ZERO));
    assert!(gaps[5] < Duration::from_secs(1), "{gaps:?}");
}

#[test]
fn command_gets_environment_and_signals_and_passes_its_exit_code_on() {
    let Some(mut rig) = start(LeasePreset::WAN, "{ on-demand = true }", "") else { return };
    rig.grant(0).unwrap();
    let term = rig.wait("the term", |rig| rig.ticket(0)?.term).unwrap();
    let script = "echo $TIERCE_TICKET $TIERCE_SITE $TIERCE_TERM $(id -u); exit 3";
    assert_eq!(run_if_held(&rig, 0, script), (Some(3), format!("billing paris {term} 65534\n")));
    assert_eq!(run_if_held(&rig, 1, script), (Some(0), String::new()));

    let (mut command, log) = (rig.run_command(0), rig.path("signals"));
    let script = "trap 'echo hup' HUP; trap 'exit 7' TERM; echo up; while :; do sleep 0.1; done";
    command.args(["--", "sh", "-c", script]);
    let mut process = rig.machine(0).start_process("worker", command, &log).unwrap();
    for (line, signal) in [("\nup\n", Signal::SIGHUP), ("\nhup\n", Signal::SIGTERM)] {
        wait_for(line, TIMEOUT, || {
            format!("\n{}", fs::read_to_string(&log).unwrap()).contains(line)
        });
        assert_eq!(run_if_held(&rig, 0, "true").0, Some(75), "the only seat is taken");
        process.signal(signal).unwrap();
    }
    assert_eq!(wait_for("its end", TIMEOUT, || process.exit_status()).code(), Some(7));

    let mut missing_program = rig.run_command(0);
    missing_program.args(["--", "no-such-program"]);
    assert_eq!(run_to_end(&rig, 0, missing_program).0, Some(127));
    let mut unknown_ticket = Command::new(rig.path("tierce-run"));
    unknown_ticket.args(["payroll", "--", "true"]).env("TIERCE_CREDENTIAL", rig.credential_path(0));
    assert_eq!(run_to_end(&rig, 0, unknown_ticket).0, Some(105));
    machines(&mut rig).kill_daemon(1);
    assert_eq!(run_if_held(&rig, 1, "true").0, Some(102));
}

#[test]
fn lease_needs_tls_and_a_valid_credential_of_that_site() {
    const LEASE: &str = "/v1/tickets/billing/lease";
    let Some(mut rig) = start(LeasePreset::LAN, "{ seats = 2 }", "") else { return };
    serve_at_first_site(&mut rig, Workload::Plain);
    let status = |rig: &LendingRig, site| curl(rig, site, "/v1/tickets/billing", &[]);
    rig.wait("the API says so", |rig| (status(rig, 0).0 == 200).then_some(())).unwrap();
    let (code, standby) = status(&rig, 1);
    assert_eq!((code, &standby["state"]), (503, &"standby".into()));

    let [own, foreign] = [0, 1].map(|site| authorization(&rig, site));
    let body = r#"{"borrower": "0123456789abcdef"}"#;
    assert_eq!(curl(&rig, 0, LEASE, &["-H", &own, "-d", body]).0, 403);
    assert_eq!(curl(&rig, 0, LEASE, &["-k", "-d", body]).0, 401);
    assert_eq!(curl(&rig, 0, LEASE, &["-k", "-H", &foreign, "-d", body]).0, 401);
    assert_eq!(curl(&rig, 0, LEASE, &["-k", "-H", &own, "-d", "{"]).0, 400);
    let (code, grant) = curl(&rig, 0, LEASE, &["-k", "-H", &own, "-d", body]);
    assert!(code == 200 && grant["kill_in_ms"].as_u64().unwrap() < 6_000, "{grant}");

    let revoke =
        ControlOp::RevokeCredential { name: TICKET.into(), credential: "borrower-1".into() };
    rig.call(0, &revoke).unwrap().unwrap();
    let version = status(&rig, 0).1["version"].as_str().unwrap().to_owned();
    let changed = rig.wait("the state changes", |rig| {
        let (code, body) = curl(rig, 0, &format!("/v1/tickets/billing?after={version}"), &[]);
        (code == 503).then_some(body)
    });
    assert_eq!(changed.unwrap()["state"], "starting");
    rig.wait("the command ends", |rig| rig.running_borrower().is_none().then_some(())).unwrap();
}

#[test]
fn site_without_a_borrower_gets_no_ticket_and_hands_its_own_on() {
    let Some(mut rig) = start(LeasePreset::LAN, "{ start-timeout = '8s' }", "") else { return };
    let blocker = rig.wait("the reason", |rig| {
        rig.ticket(0)?.grant_blockers.remove("paris").filter(|text| text.contains("borrower"))
    });
    assert!(blocker.unwrap().contains("run billing"));
    serve_at_first_site(&mut rig, Workload::Plain);
    nix::sys::signal::kill(rig.borrowers[0].processes()[0], Signal::SIGTERM).unwrap();
    rig.wait("status is critical", |rig| {
        let status = rig.call(1, &GetStatus { linear: false })?.ok()?;
        (status.health == Health::Critical && status.summary.contains("borrower")).then_some(())
    })
    .unwrap();
    rig.wait("the handover", |rig| rig.running_borrower().filter(|b| *b == 1)).unwrap();
}

/// Each borrower counts its starts in one file.
fn borrowers_and_a_flood_move_no_ticket(count: usize) {
    let Some(mut rig) = start(LeasePreset::WAN, "{ seats = 1000 }", "") else { return };
    serve_at_first_site(&mut rig, Workload::Plain);
    let (log, term) =
        (rig.path("many.log"), rig.wait("a term", |rig| rig.ticket(0)?.term).unwrap());
    let borrower = |_| {
        let mut command = rig.run_command(0);
        command.args(["--", "sleep", "infinity"]);
        rig.machine(0).start_process("borrower", command, &log).unwrap()
    };
    let _borrowers: Vec<_> = (1..count).map(borrower).collect();
    let running = |rig: &LendingRig| Some(rig.ticket(0)?.borrowers?.running as usize);
    rig.wait("all run", |rig| running(rig).filter(|running| *running == count)).unwrap();

    let (is_over, namespace) = (AtomicBool::new(false), rig.machine(ARBITRATOR).namespace());
    let flood = |payload: &[u8]| {
        let (address, mut open, mut total) =
            ((VirtualNetwork::address(0), API_PORT), Vec::new(), 0);
        while !is_over.load(Ordering::Relaxed) {
            open.drain(..open.len().saturating_sub(200));
            if let Ok(mut stream) = TcpStream::connect_timeout(&address.into(), TIMEOUT / 60) {
                let _ = stream.write_all(payload);
                open.push(stream);
                total += 1;
            }
        }
        total
    };
    let payloads: [&[u8]; 3] = [b"", b"\x16\x03\x01", b"GET /v1/tickets/billing HTTP/1.1\r\n\r\n"];
    let connections: usize = std::thread::scope(|scope| {
        let threads = payloads.map(|p| scope.spawn(move || namespace.run_inside(|| flood(p))));
        std::thread::sleep(rig.lease_duration);
        is_over.store(true, Ordering::Relaxed);
        threads.into_iter().map(|thread| thread.join().unwrap().unwrap()).sum()
    });
    println!("{count} borrowers, {connections} connections");
    assert!(connections > 500);
    assert_eq!((rig.ticket(0).unwrap().term, running(&rig)), (Some(term), Some(count)));
    assert!(!fs::read_to_string(log).unwrap().contains("stopping"));
}

#[test]
#[ignore = "slow"]
fn flood_of_connections_stops_no_borrower() {
    borrowers_and_a_flood_move_no_ticket(20);
}

#[test]
#[ignore = "runs 4,000 processes: tests/run long api"]
fn thousand_borrowers_move_no_ticket() {
    borrowers_and_a_flood_move_no_ticket(1_000);
}

#[test]
#[ignore = "needs schemathesis: tests/run long api"]
fn api_matches_its_openapi_file() {
    let lend = "{ seats = 1000, on-demand = true }";
    let Some(rig) = start(LeasePreset::WAN, lend, "") else { return };
    rig.grant(0).unwrap();
    let mut tester = Command::new(std::env::var_os("TIERCE_SCHEMATHESIS").unwrap());
    tester.args(["run", &format!("https://127.0.0.1:{API_PORT}/v1/openapi.json")]);
    tester.args(["--tls-verify=false", "--checks=all", "-H", &authorization(&rig, 0)]);
    tester.env("NO_PROXY", "*");
    let log = rig.path("schemathesis.log");
    let mut process = rig.machine(0).start_process("tester", tester, &log).unwrap();
    let status = wait_for("its end", TIMEOUT * 4, || process.exit_status());
    println!("{}", fs::read_to_string(log).unwrap());
    assert!(status.success());
}

#[test]
fn reload_changes_lending_only_while_the_ticket_is_free() {
    let Some(mut rig) = start(LeasePreset::LAN, "{ on-demand = true }", "") else { return };
    rig.grant(0).unwrap();
    let paths = [0, 1].map(|site| machines(&mut rig).config_path(site));
    let reload = |site: usize, from: &str, to: &str| {
        fs::write(&paths[site], fs::read_to_string(&paths[site]).unwrap().replace(from, to))
            .unwrap();
        rig.call(site, &ControlOp::Reload).unwrap()
    };
    let refusal = reload(0, "\nlend =", "\n#lend =").unwrap_err();
    assert!(refusal.error.contains("tickets revoke billing"), "{refusal:?}");

    let revoke = ControlOp::Revoke { name: TICKET.into(), note: String::new(), wait_ms: 20_000 };
    rig.call(0, &revoke).unwrap().unwrap();
    // The other site judges a reload by its own copy of the ledger.
    rig.wait("rome catches up", |rig| rig.call(1, &GetStatus { linear: true })?.ok()).unwrap();
    (0..2).for_each(|site| drop(reload(site, "\nlend =", "\n#lend =").unwrap()));
    rig.wait("113", |rig| (run_if_held(rig, 1, "true").0 == Some(113)).then_some(())).unwrap();
    (0..2).for_each(|site| drop(reload(site, "\n#lend =", "\nlend =").unwrap()));
    rig.grant(0).unwrap();
    assert_eq!([0, 1].map(|site| run_if_held(&rig, site, "exit 3").0), [Some(3), Some(0)]);
}

#[test]
fn daemon_in_a_container_ends_whichever_processes_are_frozen() {
    // The container outlives the first two moves. The first process and the keeper are frozen last.
    assert_moves_end_daemon_in_container(false, &[0, 1, 2]);
}

#[test]
fn group_only_ends_daemon_of_a_frozen_first_process() {
    assert_moves_end_daemon_in_container(true, &[1]);
}

fn assert_moves_end_daemon_in_container(is_group_only: bool, frozen_counts: &[usize]) {
    let lend = "{ stop-timeout = '1s' }";
    let Some(mut rig) = start(LeasePreset::THREE_SECONDS, lend, "") else { return };
    serve_at_first_site(&mut rig, Workload::DaemonInContainer { is_group_only });
    for (site, &frozen_count) in (0..2).cycle().zip(frozen_counts) {
        let frozen = &rig.borrowers[site].processes()[1..][..frozen_count];
        let signal = |signal| frozen.iter().map(move |pid| nix::sys::signal::kill(*pid, signal));
        signal(Signal::SIGSTOP).for_each(Result::unwrap);
        move_to(&rig, 1 - site);
        let has_moved = |rig: &LendingRig| rig.borrowers[1 - site].witness.is_running();
        rig.wait("the next command", |rig| has_moved(rig).then_some(())).unwrap();
        // A witness counts as running for a moment after its end. The overlap below is exact.
        wait_for("the old command's end", TIMEOUT, || !rig.borrowers[site].witness.is_running());
        signal(Signal::SIGCONT).for_each(drop);
    }
    assert_eq!(rig.overlap_since(MonoTime(0)), Duration::ZERO);
}

#[test]
fn move_after_a_restart_keeps_the_borrower_running_while_it_waits() {
    let Some(mut rig) = start(LeasePreset::WAN, "{}", "") else { return };
    serve_at_first_site(&mut rig, Workload::Plain);
    rig.play_fault(BorrowerFault::RestartAgent, Duration::from_secs(2), false).unwrap();
    move_to(&rig, 1);
    rig.wait("the next command", |rig| rig.running_borrower().filter(|b| *b == 1)).unwrap();
    let runs = rig.runs();
    assert!(
        runs[1].started_at.duration_since(runs[0].ended_at) < rig.lease_duration / 4,
        "{runs:?}"
    );
}

#[test]
fn status_names_a_credential_with_old_addresses_until_it_is_revoked() {
    let Some(mut rig) = start(LeasePreset::LAN, "{ on-demand = true }", "") else { return };
    let is_named = |rig: &LendingRig| {
        let status = rig.call(0, &GetStatus { linear: false })?.ok()?;
        Some(status.findings.iter().any(|finding| finding.text.contains("credential borrower-1")))
    };
    assert_eq!(is_named(&rig), Some(false));
    let path = machines(&mut rig).config_path(0);
    let config = fs::read_to_string(&path).unwrap().replace(&format!(":{API_PORT}"), ":9936");
    fs::write(path, config).unwrap();
    machines(&mut rig).kill_daemon(0);
    machines(&mut rig).start_daemon(0).unwrap();
    rig.wait("the finding", |rig| is_named(rig).filter(|is_named| *is_named)).unwrap();
    let revoke =
        ControlOp::RevokeCredential { name: TICKET.into(), credential: "borrower-1".into() };
    rig.wait("the revocation", |rig| rig.call(0, &revoke)?.ok()).unwrap();
    rig.wait("its end", |rig| is_named(rig).filter(|is_named| !is_named)).unwrap();
}

#[test]
fn leftover_processes_get_a_moment_and_no_more() {
    let Some(rig) = start(LeasePreset::WAN, "{ on-demand = true }", "") else { return };
    rig.grant(0).unwrap();
    let filter = "(sleep 0.2; echo late) & exit 0";
    assert_eq!(run_if_held(&rig, 0, filter), (Some(0), "late\n".to_owned()));
    let stubborn = "trap '' TERM; sleep 600 & trap 'exit 4' TERM; echo up; wait";
    let (mut command, log) = (rig.run_command(0), rig.path("stubborn"));
    command.args(["--", "sh", "-c", stubborn]);
    let mut process = rig.machine(0).start_process("worker", command, &log).unwrap();
    wait_for("its start", TIMEOUT, || fs::read_to_string(&log).unwrap().contains("up\n"));
    process.signal(Signal::SIGTERM).unwrap();
    assert_eq!(wait_for("its end", TIMEOUT, || process.exit_status()).code(), Some(4));
    assert_ne!(run_if_held(&rig, 0, "echo $$"), run_if_held(&rig, 0, "echo $$"));
}

#[test]
fn move_lets_a_pool_drain_and_reports_the_job_that_it_skips() {
    let Some(rig) = start(LeasePreset::WAN, "{ seats = 3, on-demand = true }", "") else { return };
    rig.grant(0).unwrap();
    let (log, finish) = (rig.path("workers"), rig.path("finish"));
    let wait_for_line =
        |line| wait_for(line, TIMEOUT, || fs::read_to_string(&log).unwrap().contains(line));
    let pool = "trap 'echo draining; wait; exit' TERM
        (echo pool up; until [ -e $0 ]; do sleep 0.1; done; echo task done) & wait";
    let shell = "(trap 'echo child stopped; exit' TERM; echo shell up; sleep 600 & wait); true";
    let _workers = [(pool, "pool up"), (shell, "shell up")].map(|(script, line)| {
        let mut command = rig.run_command(0);
        command.args(["--", "sh", "-c", script]).arg(&finish);
        let process = rig.machine(0).start_process("worker", command, &log).unwrap();
        wait_for_line(line);
        process
    });
    rig.move_to(1, Duration::from_millis(1));
    wait_for_line("draining");
    wait_for_line("child stopped");
    assert_eq!(run_if_held(&rig, 0, "true").0, Some(75));
    fs::write(finish, "").unwrap();
    wait_for_line("task done");
}
