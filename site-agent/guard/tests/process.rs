//! Runs a real guard against agents that are killed or frozen, and checks that the services under
//! their tickets (the dependents) stop.
//!
//! The agent is a subprocess of this test binary. An unrenewed ticket is stopped 800 ms after its
//! last renewal, and the last resort is taken at 1.6 s.

use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tierce_guard::{
    Ack, AckCode, ArmEntry, BootTime, ClientRole, GuardClient, InterventionKind, Lease, Reply,
    Status, Term, Ticket, boottime_now,
};
use tierce_tests::random::Random;
use tierce_tests::wait::wait_for;

const LEASE_DURATION: Duration = Duration::from_secs(2);
const STOP_BUDGET: Duration = Duration::from_millis(800);
const WATCHDOG_MARGIN: Duration = Duration::from_millis(400);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const SUBPROCESS_ROLE_ENV_VAR: &str = "TIERCE_GUARD_TEST_ROLE";

fn lease_starting_at(sent: BootTime) -> Lease {
    let deadline = sent.saturating_add(LEASE_DURATION);
    Lease { stop_at: deadline.saturating_sub(WATCHDOG_MARGIN + STOP_BUDGET), deadline }
}

fn send_signal(pid: u32, signal: i32) {
    // SAFETY: kill touches no memory; the pid is that of a child not yet waited for.
    assert_eq!(unsafe { libc::kill(pid.cast_signed(), signal) }, 0);
}

struct KillOnDrop(Child);

impl KillOnDrop {
    fn pid(&self) -> u32 {
        self.0.id()
    }

    fn is_alive(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct GuardFixture {
    dir: TempDir,
    guard: KillOnDrop,
}

impl GuardFixture {
    fn new(extra_args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let record = format!("record:{}", dir.path().join("record").display());
        Self::with_last_resort(dir, &record, extra_args)
    }

    fn with_last_resort(dir: TempDir, last_resort: &str, extra_args: &[&str]) -> Self {
        let guard = spawn_guard(dir.path(), last_resort, extra_args);
        let mut fixture = Self { dir, guard };
        wait_for("the guard's socket", WAIT_TIMEOUT, || {
            assert!(fixture.guard.is_alive(), "the guard ended early");
            GuardClient::connect(&fixture.file_path("socket")).is_ok()
        });
        fixture
    }

    fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.file_path(name)).unwrap_or_default()
    }

    /// Returns `CLOCK_BOOTTIME` nanoseconds for each event that contains `text`.
    fn event_timestamps(&self, text: &str) -> Vec<u64> {
        let stamp = |line: &str| line.split(' ').next().unwrap().parse().unwrap();
        self.read_file("events").lines().filter(|line| line.contains(text)).map(stamp).collect()
    }

    fn connect_client(&self, role: ClientRole) -> TestClient {
        let mut client = GuardClient::connect(&self.file_path("socket")).unwrap();
        let seq = client.send_hello(role, WATCHDOG_MARGIN).unwrap();
        let mut agent = TestClient { client, events: vec![] };
        assert_eq!(agent.wait_for_ack(seq).code, AckCode::Accepted);
        agent
    }

    /// Returns a shell script that kills the process `victim` and appends the ticket and the term
    /// to the file `stopped`.
    fn stop_script_killing(&self, victim: u32) -> String {
        let log_path = self.file_path("stopped");
        format!("kill -9 {victim}; echo $TIERCE_TICKET_ID $TIERCE_TERM >> {}", log_path.display())
    }

    /// Starts an agent that arms ticket 1 in term 7, with `script` as the stop command, and renews
    /// the lease until the agent is killed.
    fn spawn_agent(&self, script: &str) -> KillOnDrop {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "process::agent_subprocess_main", "--nocapture"]);
        command
            .env(SUBPROCESS_ROLE_ENV_VAR, "agent")
            .env("DIR", self.dir.path())
            .env("SCRIPT", script);
        let agent = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
        wait_for("the agent's first renewals", WAIT_TIMEOUT, || self.file_path("lease").exists());
        agent
    }

    fn last_renewed_lease(&self) -> Lease {
        let text = self.read_file("lease");
        let mut numbers = text.split_whitespace().map(|word| word.parse().unwrap());
        let mut next = || BootTime(numbers.next().unwrap());
        Lease { stop_at: next(), deadline: next() }
    }
}

fn spawn_guard(dir: &Path, last_resort: &str, extra_args: &[&str]) -> KillOnDrop {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tierce-guard"));
    command.arg("--socket").arg(dir.join("socket")).args(["--last-resort", last_resort]);
    command.arg("--events").arg(dir.join("events")).args(extra_args);
    KillOnDrop(command.spawn().unwrap())
}

fn spawn_dummy_service() -> KillOnDrop {
    KillOnDrop(Command::new("sleep").arg("1000").process_group(0).spawn().unwrap())
}

/// Collects unsolicited events while waiting for replies.
struct TestClient {
    client: GuardClient,
    events: Vec<(InterventionKind, Ticket, Term)>,
}

impl TestClient {
    fn wait_for_reply(&mut self, is_expected: impl Fn(&Reply) -> bool) -> Reply {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no reply");
            match self.client.recv_timeout(Duration::from_millis(100)).unwrap() {
                Some(Reply::Event { kind, ticket, term }) => {
                    self.events.push((kind, ticket, term));
                }
                Some(reply) if is_expected(&reply) => return reply,
                _ => {}
            }
        }
    }

    fn wait_for_ack(&mut self, seq: u32) -> Ack {
        let reply = self.wait_for_reply(|reply| matches!(reply, Reply::Ack(ack) if ack.seq == seq));
        let Reply::Ack(ack) = reply else { unreachable!("filtered") };
        ack
    }

    fn query_status(&mut self) -> Status {
        self.client.request_status().unwrap();
        let Reply::Status(status) = self.wait_for_reply(|reply| matches!(reply, Reply::Status(_)))
        else {
            unreachable!("filtered")
        };
        status
    }

    fn wait_for_event(&mut self, kind: InterventionKind) {
        let start = Instant::now();
        while !self.events.iter().any(|event| event.0 == kind) {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no {kind:?}, but {:?}", self.events);
            let reply = self.client.recv_timeout(Duration::from_millis(100)).unwrap();
            if let Some(Reply::Event { kind, ticket, term }) = reply {
                self.events.push((kind, ticket, term));
            }
        }
    }

    fn set_stop_script(&mut self, ticket: u32, script: &str) {
        let argv: [&[u8]; 3] = [b"/bin/sh", b"-c", script.as_bytes()];
        let seq = self.client.set_stop_command(Ticket(ticket), &argv).unwrap();
        assert_eq!(self.wait_for_ack(seq).code, AckCode::Accepted);
    }

    fn arm(&mut self, ticket: u32, term: u64, lease: Lease) -> Ack {
        let entry = ArmEntry { ticket: Ticket(ticket), term: Term(term), lease };
        let seq = self.client.arm(&[entry]).unwrap();
        self.wait_for_ack(seq)
    }
}

/// Subprocess entry point, not a test: the agent that `spawn_agent` starts.
#[test]
fn agent_subprocess_main() {
    if std::env::var(SUBPROCESS_ROLE_ENV_VAR).as_deref() != Ok("agent") {
        return;
    }
    let dir = PathBuf::from(std::env::var_os("DIR").unwrap());
    let mut client = GuardClient::connect(&dir.join("socket")).unwrap();
    client.send_hello(ClientRole::Agent, WATCHDOG_MARGIN).unwrap();
    let script = std::env::var("SCRIPT").unwrap();
    let argv: [&[u8]; 3] = [b"/bin/sh", b"-c", script.as_bytes()];
    client.set_stop_command(Ticket(1), &argv).unwrap();
    let lease = lease_starting_at(boottime_now());
    client.arm(&[ArmEntry { ticket: Ticket(1), term: Term(7), lease }]).unwrap();
    loop {
        let lease = lease_starting_at(boottime_now());
        client.renew_all(lease).unwrap();
        while client.try_recv().unwrap().is_some() {}
        let line = format!("{} {}", lease.stop_at.0, lease.deadline.0);
        fs::write(dir.join("lease.new"), line).unwrap();
        fs::rename(dir.join("lease.new"), dir.join("lease")).unwrap();
        std::thread::sleep(RENEWAL_INTERVAL);
    }
}

fn assert_dependents_stop_after_agent_signal(signal_number: i32) {
    let fixture = GuardFixture::new(&[]);
    let mut victim = spawn_dummy_service();
    let agent = fixture.spawn_agent(&fixture.stop_script_killing(victim.pid()));
    std::thread::sleep(Duration::from_millis(300));
    send_signal(agent.pid(), signal_number);
    let started_at = Instant::now();
    wait_for("the dependent's end", WAIT_TIMEOUT, || !victim.is_alive());
    let (ended_at, lease) = (boottime_now(), fixture.last_renewed_lease());
    println!(
        "signal {signal_number}: dependent gone {:?} after it, {} ms before the deadline",
        started_at.elapsed(),
        (lease.deadline.0 - ended_at.0) / 1_000_000
    );
    assert!(
        ended_at < lease.deadline.saturating_sub(WATCHDOG_MARGIN),
        "stopped before the last resort was due"
    );
    wait_for("the confirmation", WAIT_TIMEOUT, || {
        !fixture.event_timestamps("stopped ticket=1 term=7").is_empty()
    });
    assert_eq!(fixture.read_file("stopped"), "1 7\n");
    let started_at = fixture.event_timestamps("stop ticket=1 term=7");
    assert_eq!(started_at.len(), 1);
    // The `lease` file may lag one renewal behind the guard, so `stop_at` is only a lower bound.
    assert!(started_at[0] >= lease.stop_at.0, "never while the lease is valid");
    assert_eq!(fixture.read_file("record"), "", "no reset was asked for");
}

#[test]
fn dependents_are_stopped_in_time_when_the_agent_is_killed() {
    assert_dependents_stop_after_agent_signal(libc::SIGKILL);
}

#[test]
fn dependents_are_stopped_in_time_when_the_agent_is_frozen() {
    assert_dependents_stop_after_agent_signal(libc::SIGSTOP);
}

#[test]
fn renewals_prevent_stop_and_reset() {
    let fixture = GuardFixture::new(&[]);
    let mut victim = spawn_dummy_service();
    let mut agent = fixture.spawn_agent(&fixture.stop_script_killing(victim.pid()));
    std::thread::sleep(LEASE_DURATION * 3);
    assert!(victim.is_alive() && agent.is_alive());
    assert_eq!(
        fixture.event_timestamps("stop ticket").len() + fixture.event_timestamps("reset").len(),
        0
    );
}

#[test]
fn hung_stop_triggers_last_resort_before_deadline() {
    let fixture = GuardFixture::new(&[]);
    let pid_file = fixture.file_path("hung");
    let agent = fixture.spawn_agent(&format!("echo $$ > {}; exec sleep 1000", pid_file.display()));
    send_signal(agent.pid(), libc::SIGKILL);
    wait_for("the record of a reset", WAIT_TIMEOUT, || !fixture.read_file("record").is_empty());
    let (record, lease) = (fixture.read_file("record"), fixture.last_renewed_lease());
    assert!(record.ends_with("reset ticket=1 term=7 reason=stop-hung\n"), "{record}");
    let reset_at: u64 = record.split(' ').next().unwrap().parse().unwrap();
    println!(
        "reset {} us after D - W",
        (reset_at - lease.deadline.saturating_sub(WATCHDOG_MARGIN).0) / 1000
    );
    assert!(
        reset_at >= lease.deadline.saturating_sub(WATCHDOG_MARGIN).0 && reset_at < lease.deadline.0
    );
    let hung = fs::read_to_string(pid_file).unwrap();
    let proc = format!("/proc/{}/stat", hung.trim());
    wait_for("the end of the hung command", WAIT_TIMEOUT, || !Path::new(&proc).exists());
}

#[test]
fn blocked_exec_does_not_delay_last_resort() {
    let fixture = GuardFixture::new(&[]);
    let program = fixture.file_path("stop");
    fs::copy("/bin/true", &program).unwrap();
    // A file lease (see fcntl(2)) blocks the guard's `exec` of the program for 45 s. Clearing the
    // file's owner keeps the kernel from sending SIGIO to this test.
    let file = fs::File::open(&program).unwrap();
    for (command, argument) in [(libc::F_SETLEASE, libc::F_WRLCK), (libc::F_SETOWN, 0)] {
        // SAFETY: both commands take an integer, and the file is open.
        let apply = || unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0;
        wait_for("the file lease", WAIT_TIMEOUT, apply);
    }
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.client.set_stop_command(Ticket(1), &[program.as_os_str().as_encoded_bytes()]).unwrap();
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::Accepted);
    wait_for("the record of a reset", WAIT_TIMEOUT, || {
        fixture.read_file("record").contains("reason=stop-hung")
    });
}

#[test]
fn missing_stop_program_reports_stop_failed() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.client.set_stop_command(Ticket(1), &[b"/nonexistent"]).unwrap();
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::Accepted);
    agent.wait_for_event(InterventionKind::StopFailed);
}

#[test]
fn failed_stop_is_retried_until_success() {
    let fixture = GuardFixture::new(&[]);
    let tries = fixture.file_path("tries").display().to_string();
    let agent = fixture.spawn_agent(&format!("echo x >> {tries}; [ $(wc -l < {tries}) -ge 2 ]"));
    send_signal(agent.pid(), libc::SIGKILL);
    wait_for("the confirmation", WAIT_TIMEOUT, || {
        !fixture.event_timestamps("stopped ticket=1").is_empty()
    });
    assert_eq!(fixture.event_timestamps("stop-failed ticket=1").len(), 1);
    assert_eq!(fixture.read_file("record"), "");
}

#[test]
fn guard_frozen_past_deadline_resets_on_resume() {
    let fixture = GuardFixture::new(&[]);
    let agent = fixture.spawn_agent("exit 0");
    send_signal(fixture.guard.pid(), libc::SIGSTOP);
    send_signal(agent.pid(), libc::SIGKILL);
    let lease = fixture.last_renewed_lease();
    wait_for("the deadline", WAIT_TIMEOUT, || {
        boottime_now() > lease.deadline.saturating_add(RENEWAL_INTERVAL * 2)
    });
    assert_eq!(fixture.read_file("record"), "");
    send_signal(fixture.guard.pid(), libc::SIGCONT);
    let continued = Instant::now();
    wait_for("the record of a reset", WAIT_TIMEOUT, || !fixture.read_file("record").is_empty());
    println!("reset {:?} after SIGCONT", continued.elapsed());
    assert!(fixture.read_file("record").contains("reason=overslept"));
}

#[test]
fn frozen_guard_reads_queued_renewals_instead_of_resetting() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.spawn_agent("exit 0");
    send_signal(fixture.guard.pid(), libc::SIGSTOP);
    std::thread::sleep(LEASE_DURATION + RENEWAL_INTERVAL * 3);
    send_signal(fixture.guard.pid(), libc::SIGCONT);
    std::thread::sleep(RENEWAL_INTERVAL * 3);
    assert!(agent.is_alive());
    assert_eq!(
        fixture.event_timestamps("stop ticket").len() + fixture.event_timestamps("reset").len(),
        0
    );
}

#[test]
fn malformed_packets_and_observer_disarm_are_rejected() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.set_stop_script(1, "exit 0");
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::Accepted);
    let mut observer = fixture.connect_client(ClientRole::Observer);
    let seq = observer.client.disarm(&[(Ticket(1), Term(7))]).unwrap();
    assert_eq!(observer.wait_for_ack(seq).code, AckCode::NotAllowed);
    let before = agent.query_status().dropped_packet_count;
    let raw = GuardClient::connect(&fixture.file_path("socket")).unwrap();
    let mut bytes = [0u8; 4000];
    for round in 0..200u32 {
        Random::new(round.into()).fill_bytes(&mut bytes);
        if round % 2 == 0 {
            bytes[..8].copy_from_slice(b"TGRD\x01\0\x02\xff"); // valid header, wrong length
        }
        send_raw_packet(&raw, &bytes[..=(round as usize * 19 % 4000)]);
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let dropped = loop {
        let status = agent.query_status();
        if status.dropped_packet_count >= before + 200 || Instant::now() > deadline {
            break status.dropped_packet_count - before;
        }
    };
    assert_eq!(dropped, 200);
    assert_eq!(agent.query_status().armed_count, 1);
}

fn send_raw_packet(client: &GuardClient, bytes: &[u8]) {
    let fd = client.as_fd().as_raw_fd();
    // Wait for buffer space: the socket is non-blocking, and a busy guard may not have drained it.
    let mut poll_fds = [nix::poll::PollFd::new(client.as_fd(), nix::poll::PollFlags::POLLOUT)];
    nix::poll::poll(&mut poll_fds, 10_000_u16).unwrap();
    // SAFETY: the slice is valid for its length and send only reads it.
    let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), 0) };
    assert_eq!(sent, bytes.len().cast_signed());
}

#[test]
fn second_guard_on_same_socket_fails_to_start() {
    let fixture = GuardFixture::new(&[]);
    let mut second = spawn_guard(fixture.dir.path(), "kill", &[]);
    assert_eq!(second.0.wait().unwrap().code(), Some(69));
    fixture.connect_client(ClientRole::Agent);
}

#[test]
fn reconnecting_agent_keeps_ticket_armed() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.set_stop_script(1, "exit 0");
    let first = lease_starting_at(boottime_now());
    agent.arm(1, 7, first);
    drop(agent);
    wait_for("the guard's notice", WAIT_TIMEOUT, || {
        fixture.event_timestamps("agent-gone guarded=1").len() == 1
    });
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.client.request_ticket_list(Ticket(0)).unwrap();
    let reply = agent.wait_for_reply(|reply| matches!(reply, Reply::TicketList { .. }));
    let Reply::TicketList { entries, .. } = reply else { unreachable!("filtered") };
    assert_eq!((entries.len(), entries[0].term, entries[0].lease), (1, Term(7), first));
    agent.set_stop_script(1, "exit 0");
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::Accepted);
    wait_for("the first deadline", WAIT_TIMEOUT, || {
        let seq = agent.client.renew_all(lease_starting_at(boottime_now())).unwrap();
        assert_eq!(agent.wait_for_ack(seq).code, AckCode::Accepted);
        boottime_now() > first.deadline
    });
    assert_eq!(agent.query_status().armed_count, 1);
    assert_eq!(fixture.event_timestamps("stop ticket").len(), 0);
    // A new agent replaces one that is still connected.
    let mut newer = fixture.connect_client(ClientRole::Agent);
    assert_eq!(newer.query_status().armed_count, 1);
    let start = Instant::now();
    while agent.client.recv_timeout(Duration::from_millis(50)).is_ok() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the previous agent was not disconnected");
    }
}

#[test]
fn stale_term_and_unregistered_ticket_are_rejected() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::NoStopCommand);
    agent.set_stop_script(1, "exit 0");
    assert_eq!(agent.arm(1, 7, lease_starting_at(boottime_now())).code, AckCode::Accepted);
    assert_eq!(agent.arm(1, 6, lease_starting_at(boottime_now())).code, AckCode::StaleTerm);
    let seq = agent.client.disarm(&[(Ticket(1), Term(6))]).unwrap();
    let ack = agent.wait_for_ack(seq);
    assert_eq!((ack.code, ack.armed_count), (AckCode::StaleTerm, 1));
    agent.wait_for_event(InterventionKind::Stopped);
    let stopped = (InterventionKind::Stopped, Ticket(1), Term(7));
    assert_eq!(agent.events, [(InterventionKind::StopStarted, Ticket(1), Term(7)), stopped]);
}

#[test]
fn sigterm_is_refused_while_guarding_unless_forced() {
    let mut fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.set_stop_script(1, "exit 0");
    agent.arm(1, 7, lease_starting_at(boottime_now()));
    send_signal(fixture.guard.pid(), libc::SIGTERM);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        fixture.event_timestamps("end-refused guarded=1").len() == 1
    });
    assert!(fixture.guard.is_alive());
    let seq = agent.client.disarm(&[(Ticket(1), Term(7))]).unwrap();
    assert_eq!(agent.wait_for_ack(seq).code, AckCode::Accepted);
    send_signal(fixture.guard.pid(), libc::SIGTERM);
    assert_eq!(fixture.guard.0.wait().unwrap().code(), Some(0));
    assert!(!fixture.file_path("socket").exists(), "the socket is removed");

    let mut fixture = GuardFixture::new(&["--force"]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.set_stop_script(1, "exit 0");
    agent.arm(1, 7, lease_starting_at(boottime_now()));
    send_signal(fixture.guard.pid(), libc::SIGTERM);
    assert_eq!(fixture.guard.0.wait().unwrap().code(), Some(0));
}

#[test]
fn guard_without_agent_follows_refused_sigterm_after_its_stop() {
    let mut fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    let marker = fixture.file_path("stopped");
    agent.set_stop_script(1, &format!(": >{}", marker.display()));
    agent.arm(1, 7, lease_starting_at(boottime_now()));
    drop(agent);
    wait_for("the agent's end", WAIT_TIMEOUT, || {
        !fixture.event_timestamps("agent-gone").is_empty()
    });
    send_signal(fixture.guard.pid(), libc::SIGTERM);
    wait_for("the guard's exit", WAIT_TIMEOUT, || !fixture.guard.is_alive());
    assert!(marker.exists(), "the guard stops the ticket first");
}

#[test]
fn kill_last_resort_kills_only_registered_groups() {
    let fixture = GuardFixture::with_last_resort(tempfile::tempdir().unwrap(), "kill", &[]);
    let (mut victim, mut bystander) = (spawn_dummy_service(), spawn_dummy_service());
    let mut agent = fixture.connect_client(ClientRole::Agent);
    agent.set_stop_script(1, "exec sleep 1000");
    let group = [victim.pid().cast_signed()];
    let seq = agent.client.set_process_groups(Ticket(1), &group).unwrap();
    assert_eq!(agent.wait_for_ack(seq).code, AckCode::Accepted);
    let lease = lease_starting_at(boottime_now());
    agent.arm(1, 7, lease);
    wait_for("the dependent's end", WAIT_TIMEOUT, || !victim.is_alive());
    let ended_at = boottime_now();
    assert!(
        ended_at >= lease.deadline.saturating_sub(WATCHDOG_MARGIN) && ended_at < lease.deadline
    );
    assert!(bystander.is_alive());
    agent.wait_for_event(InterventionKind::Reset);
    let status = agent.query_status();
    assert_eq!(
        (status.armed_count, status.stopping_count, status.reset_requested_count),
        (0, 0, 0),
        "no longer guarded"
    );
}

#[test]
fn startup_errors_report_exit_code_and_reason() {
    let dir = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce-guard"));
        let output = command.current_dir(dir.path()).args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, text) = run(&["--socket", "s"]);
    assert_eq!(code, Some(64));
    assert!(text.contains("--last-resort is missing"), "{text}");
    let (code, text) = run(&["--socket", "s", "--last-resort", "watchdog:/nonexistent"]);
    assert_eq!(code, Some(78), "{text}");
    assert!(text.contains("/nonexistent"), "{text}");
    let (code, text) = run(&["--socket", "missing/s", "--last-resort", "kill"]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("unguarded"), "{text}");
}

#[test]
fn full_ticket_table_renews_with_one_packet_and_rejects_new_tickets() {
    let fixture = GuardFixture::new(&[]);
    let mut agent = fixture.connect_client(ClientRole::Agent);
    let status = fs::read_to_string(format!("/proc/{}/status", fixture.guard.pid())).unwrap();
    println!("one guard at rest: {}", rss_line(&status));
    let long_lease = Lease {
        stop_at: boottime_now().saturating_add(WAIT_TIMEOUT),
        deadline: boottime_now().saturating_add(WAIT_TIMEOUT * 2),
    };
    let mut armed = 0;
    for ticket_count in [1000u32, 16_384] {
        for ticket in armed..ticket_count {
            agent.set_stop_script(ticket, "exit 0");
        }
        let entries: Vec<_> = (armed..ticket_count)
            .map(|ticket| ArmEntry { ticket: Ticket(ticket), term: Term(1), lease: long_lease })
            .collect();
        for chunk in entries.chunks(tierce_guard::limits::MAX_BATCH_ENTRIES) {
            let seq = agent.client.arm(chunk).unwrap();
            assert_eq!(agent.wait_for_ack(seq).code, AckCode::Accepted);
        }
        armed = ticket_count;
        let mut times: Vec<Duration> = (0..200)
            .map(|_| {
                let start = Instant::now();
                let seq = agent.client.renew_all(long_lease).unwrap();
                assert_eq!(agent.wait_for_ack(seq).armed_count, ticket_count);
                start.elapsed()
            })
            .collect();
        times.sort_unstable();
        let status = fs::read_to_string(format!("/proc/{}/status", fixture.guard.pid())).unwrap();
        println!("{ticket_count} tickets: renewal median {:?}, {}", times[100], rss_line(&status));
    }
    let argv: [&[u8]; 1] = [b"/bin/true"];
    let seq = agent.client.set_stop_command(Ticket(99_999), &argv).unwrap();
    assert_eq!(
        agent.wait_for_ack(seq).code,
        AckCode::TableFull,
        "guarded tickets are never displaced"
    );
    std::io::stdout().flush().unwrap();
}

fn rss_line(status: &str) -> String {
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}
