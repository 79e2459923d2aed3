//! The last resorts that reset a machine, each in a guest with a kernel of its own.
//!
//! The agent is this test program, started in the guest. It prints when it renews, and the host
//! compares the end of the guest with the last deadline that it has read.

use std::path::Path;
use std::time::Duration;

use tierce_guard::{ArmEntry, GuardClient, Lease, Role, Term, Ticket, boot_now};
use tierce_rig::guest::{Guest, How, Image, Plan, Watchdog, may_run};

/// The watchdog's timeout.
const TIMEOUT: Duration = Duration::from_secs(3);
/// W. It is a second longer than the timeout, because an emulator may be late.
const W: Duration = Duration::from_secs(4);
const B: Duration = Duration::from_secs(2);
const H: Duration = Duration::from_secs(10);
/// What a busy host may add to a time.
const SLACK: Duration = Duration::from_secs(2);
const LONG: Duration = Duration::from_mins(1);
const SOCKET: &str = "/run/guard";
const RENEWING: &str = "renewing";

/// Not a test by itself: the agent in the guest. Its ticket's stop command hangs.
#[test]
fn role_of_an_agent() {
    if std::env::var_os("TIERCE_GUEST_AGENT").is_none() {
        return;
    }
    let mut client = GuardClient::connect(Path::new(SOCKET)).unwrap();
    let lease = || {
        let deadline = boot_now().after(H);
        println!("{RENEWING}");
        Lease { stop_at: deadline.before(W + B), deadline }
    };
    client.hello(Role::Agent, W).unwrap();
    client.set_stop(Ticket(1), &[b"/bin/sleep", b"1000"]).unwrap();
    client.arm(&[ArmEntry { ticket: Ticket(1), term: Term(7), lease: lease() }]).unwrap();
    while client.arm_all(lease()).is_ok() {
        while let Ok(Some(_)) = client.recv() {}
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// A guest with a guard, and the guard's process ID.
fn guarded(watchdog: Option<Watchdog>) -> (Guest, String) {
    let image = Image::new().program(env!("CARGO_BIN_EXE_tierce-guard"));
    let mut plan = Plan::new("n1", image.program(std::env::current_exe().unwrap()));
    if let Some(watchdog) = watchdog {
        plan = plan.watchdog(watchdog);
    }
    let guest = plan.boot().unwrap();
    let resort = if watchdog.is_some() { "watchdog" } else { "sysrq" };
    let options = format!("--last-resort {resort} --watchdog-timeout {}", TIMEOUT.as_secs());
    let guard = guest.spawn(&format!("tierce-guard --socket {SOCKET} {options}")).unwrap();
    guest.run(&format!("until [ -e {SOCKET} ]; do sleep 0.1; done")).unwrap();
    (guest, guard)
}

/// Starts the agent, and returns its process ID.
fn renew(guest: &Guest) -> String {
    let test = "/usr/local/bin/tests-* --exact guest::role_of_an_agent --nocapture";
    let agent = guest.spawn(&format!("TIERCE_GUEST_AGENT=1 {test}")).unwrap();
    guest.said(RENEWING, LONG).unwrap();
    agent
}

/// Does something to the guest, which must then end in this way and within this time.
fn ends(guest: &Guest, command: &str, how: How, within: Duration) {
    // A busy emulator may take seconds to begin a command.
    guest.send(&format!("echo begins; {command}")).unwrap();
    let sent = guest.said("begins", LONG).unwrap().0;
    let end = guest.ended(LONG).unwrap_or_else(|| panic!("it runs: {:?}", guest.console()));
    let console = guest.console();
    // A later renewal may not have reached the guard.
    let renewed =
        console.iter().rfind(|(at, line)| *at <= sent && line.contains(RENEWING)).unwrap().0;
    let (took, left) = (end.at.since(sent), (renewed + H).ms_since(end.at));
    println!("{command}: {how:?} after {took:.2?}, {left:.0} ms before the deadline");
    assert_eq!(end.how, how, "{console:?}");
    assert!(took <= within + SLACK && left > 0.0, "{console:?}");
}

#[test]
fn a_guard_pets_from_its_start_and_a_frozen_one_is_reset() {
    if !may_run() {
        return;
    }
    let (guest, guard) = guarded(Some(Watchdog::Hardware));
    assert_eq!(guest.ended(TIMEOUT * 2), None, "no agent has connected yet");
    renew(&guest);
    assert_eq!(guest.ended(TIMEOUT * 2), None);
    ends(&guest, &format!("kill -STOP {guard}"), How::Watchdog, TIMEOUT);
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_killed_guard_is_reset() {
    for (watchdog, how) in [(Watchdog::Hardware, How::Watchdog), (Watchdog::Software, How::Reset)] {
        if !may_run() {
            return;
        }
        let (guest, guard) = guarded(Some(watchdog));
        renew(&guest);
        ends(&guest, &format!("kill -KILL {guard}"), how, TIMEOUT);
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_hung_kernel_is_reset_by_the_hardware() {
    if !may_run() {
        return;
    }
    let (guest, _) = guarded(Some(Watchdog::Hardware));
    renew(&guest);
    ends(&guest, tierce_rig::guest::HANG, How::Watchdog, TIMEOUT);
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_hung_stop_is_ended_by_sysrq_before_the_deadline() {
    for watchdog in [None, Some(Watchdog::Hardware)] {
        if !may_run() {
            return;
        }
        let (guest, _) = guarded(watchdog);
        let agent = renew(&guest);
        ends(&guest, &format!("kill -KILL {agent}"), How::Reset, H.saturating_sub(W));
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_clean_end_stops_the_watchdog() {
    if !may_run() {
        return;
    }
    let (guest, guard) = guarded(Some(Watchdog::Hardware));
    guest
        .run(&format!("kill {guard}; while [ -e /proc/{guard}/exe ]; do sleep 0.1; done"))
        .unwrap();
    assert_eq!(guest.ended(TIMEOUT * 3), None);
}
