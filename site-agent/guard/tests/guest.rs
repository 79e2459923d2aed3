//! Tests the last resorts that reset a machine, each in a virtual machine.
//!
//! This test binary acts as the agent inside the guest and prints each renewal. The host checks
//! that the guest goes down before the deadline of the last renewal.

use std::path::Path;
use std::time::Duration;

use tierce_guard::{ArmEntry, ClientRole, GuardClient, Lease, Term, Ticket, boottime_now};
use tierce_rig::guest::{ExitCause, Guest, GuestBuilder, GuestImage, WatchdogKind, can_run_guests};

const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(3);
/// One second longer than the watchdog timeout, because an emulator may fire late.
const WATCHDOG_MARGIN: Duration = Duration::from_secs(4);
const STOP_BUDGET: Duration = Duration::from_secs(2);
const LEASE_DURATION: Duration = Duration::from_secs(10);
/// Allowance for scheduling delays on a busy host.
const TIMING_TOLERANCE: Duration = Duration::from_secs(2);
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const GUARD_SOCKET_PATH: &str = "/run/guard";
const RENEWAL_CONSOLE_TEXT: &str = "renewing";

/// Subprocess entry point, not a test: an agent whose stop command hangs.
#[test]
fn agent_subprocess_main() {
    if std::env::var_os("TIERCE_GUEST_AGENT").is_none() {
        return;
    }
    let mut client = GuardClient::connect(Path::new(GUARD_SOCKET_PATH)).unwrap();
    let lease = || {
        let deadline = boottime_now().saturating_add(LEASE_DURATION);
        println!("{RENEWAL_CONSOLE_TEXT}");
        Lease { stop_at: deadline.saturating_sub(WATCHDOG_MARGIN + STOP_BUDGET), deadline }
    };
    client.send_hello(ClientRole::Agent, WATCHDOG_MARGIN).unwrap();
    client.set_stop_command(Ticket(1), &[b"/bin/sleep", b"1000"]).unwrap();
    client.arm(&[ArmEntry { ticket: Ticket(1), term: Term(7), lease: lease() }]).unwrap();
    while client.renew_all(lease()).is_ok() {
        while let Ok(Some(_)) = client.try_recv() {}
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// Returns the guest and the guard's process ID. Without a `watchdog`, the last resort is sysrq.
fn boot_guest_with_guard(watchdog: Option<WatchdogKind>) -> (Guest, String) {
    let image = GuestImage::new().with_program(env!("CARGO_BIN_EXE_tierce-guard"));
    let mut builder = GuestBuilder::new("n1", image.with_program(std::env::current_exe().unwrap()));
    if let Some(watchdog) = watchdog {
        builder = builder.watchdog(watchdog);
    }
    let guest = builder.boot().unwrap();
    let last_resort = if watchdog.is_some() { "watchdog" } else { "sysrq" };
    let options =
        format!("--last-resort {last_resort} --watchdog-timeout {}", WATCHDOG_TIMEOUT.as_secs());
    let guard = guest
        .spawn_in_background(&format!("tierce-guard --socket {GUARD_SOCKET_PATH} {options}"))
        .unwrap();
    guest.run(&format!("until [ -e {GUARD_SOCKET_PATH} ]; do sleep 0.1; done")).unwrap();
    (guest, guard)
}

/// Starts the agent, and returns its process ID.
fn spawn_renewing_agent(guest: &Guest) -> String {
    let test = "/usr/local/bin/tests-* --exact guest::agent_subprocess_main --nocapture";
    let agent = guest.spawn_in_background(&format!("TIERCE_GUEST_AGENT=1 {test}")).unwrap();
    guest.wait_for_console_line(RENEWAL_CONSOLE_TEXT, WAIT_TIMEOUT).unwrap();
    agent
}

/// Also asserts that the guest goes down before the deadline of the last renewed lease.
fn assert_command_resets_guest(
    guest: &Guest,
    command: &str,
    expected_exit: ExitCause,
    within: Duration,
) {
    // A busy emulator may take seconds to start a command, so the timing starts at the `echo`.
    guest.run_without_waiting(&format!("echo begins; {command}")).unwrap();
    let sent_at = guest.wait_for_console_line("begins", WAIT_TIMEOUT).unwrap().0;
    let end = guest
        .wait_for_exit(WAIT_TIMEOUT)
        .unwrap_or_else(|| panic!("the guest is still running: {:?}", guest.console_lines()));
    let console = guest.console_lines();
    // Use the last renewal before the command, because a later one may not have reached the guard.
    let renewed_at = console
        .iter()
        .rfind(|(at, line)| *at <= sent_at && line.contains(RENEWAL_CONSOLE_TEXT))
        .unwrap()
        .0;
    let (elapsed, remaining_ms) = (
        end.exited_at.duration_since(sent_at),
        (renewed_at + LEASE_DURATION).ms_since(end.exited_at),
    );
    println!(
        "{command}: {expected_exit:?} after {elapsed:.2?}, {remaining_ms:.0} ms before the deadline"
    );
    assert_eq!(end.cause, expected_exit, "{console:?}");
    assert!(elapsed <= within + TIMING_TOLERANCE && remaining_ms > 0.0, "{console:?}");
}

#[test]
fn watchdog_fires_only_after_guard_is_frozen() {
    if !can_run_guests() {
        return;
    }
    let (guest, guard) = boot_guest_with_guard(Some(WatchdogKind::Hardware));
    assert_eq!(guest.wait_for_exit(WATCHDOG_TIMEOUT * 2), None, "no agent has connected yet");
    spawn_renewing_agent(&guest);
    assert_eq!(guest.wait_for_exit(WATCHDOG_TIMEOUT * 2), None);
    assert_command_resets_guest(
        &guest,
        &format!("kill -STOP {guard}"),
        ExitCause::Watchdog,
        WATCHDOG_TIMEOUT,
    );
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn killed_guard_causes_watchdog_reset() {
    for (watchdog, expected_exit) in
        [(WatchdogKind::Hardware, ExitCause::Watchdog), (WatchdogKind::Software, ExitCause::Reset)]
    {
        if !can_run_guests() {
            return;
        }
        let (guest, guard) = boot_guest_with_guard(Some(watchdog));
        spawn_renewing_agent(&guest);
        assert_command_resets_guest(
            &guest,
            &format!("kill -KILL {guard}"),
            expected_exit,
            WATCHDOG_TIMEOUT,
        );
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn hardware_watchdog_resets_hung_kernel() {
    if !can_run_guests() {
        return;
    }
    let (guest, _) = boot_guest_with_guard(Some(WatchdogKind::Hardware));
    spawn_renewing_agent(&guest);
    assert_command_resets_guest(
        &guest,
        tierce_rig::guest::HANG_KERNEL_COMMAND,
        ExitCause::Watchdog,
        WATCHDOG_TIMEOUT,
    );
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn hung_stop_causes_sysrq_reset_before_deadline() {
    for watchdog in [None, Some(WatchdogKind::Hardware)] {
        if !can_run_guests() {
            return;
        }
        let (guest, _) = boot_guest_with_guard(watchdog);
        let agent = spawn_renewing_agent(&guest);
        assert_command_resets_guest(
            &guest,
            &format!("kill -KILL {agent}"),
            ExitCause::Reset,
            LEASE_DURATION.saturating_sub(WATCHDOG_MARGIN),
        );
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn clean_exit_disables_watchdog() {
    if !can_run_guests() {
        return;
    }
    let (guest, guard) = boot_guest_with_guard(Some(WatchdogKind::Hardware));
    guest
        .run(&format!("kill {guard}; while [ -e /proc/{guard}/exe ]; do sleep 0.1; done"))
        .unwrap();
    assert_eq!(guest.wait_for_exit(WATCHDOG_TIMEOUT * 3), None);
}
