//! Tests SBD in virtual machines, which really get reset. The victim runs either `tierce-guard` or
//! Debian's `sbd`, with an emulated hardware watchdog.

use std::time::Duration;

use tierce_rig::guest::{ExitCause, Guest, GuestBuilder, GuestImage, WatchdogKind};
use tierce_rig::{MonoTime, poll_until};
use tierce_sbd::core::format::{MailboxCommand, MailboxMessage, SectorWrite, WatchdogState};
use tierce_sbd::{Disk, admin};

use super::{DEBIAN_SBD_PATH, SbdFixture, WAIT_TIMEOUT, guard_program_path, run_shell, slot_name};

const COMMON_AGENT_ARGS: &str = "--plug=n1 --assume_watchdog=1 --power_timeout=60";

fn has_guest_prerequisites() -> bool {
    super::has_sbd_prerequisites() && tierce_rig::guest::can_run_guests()
}

fn boot_guest(disks: &SbdFixture, image: GuestImage) -> Guest {
    let plan = GuestBuilder::new("n1", image).watchdog(WatchdogKind::Hardware);
    plan.disk(disks.disks[0].device_path()).boot().unwrap()
}

/// Boots a guest and waits until its guard has armed the watchdog, whose timeout is 5 s. The
/// returned string is the guard's process ID.
fn boot_with_guard() -> (SbdFixture, Guest, String) {
    let disks = SbdFixture::new(&[512], 5);
    let guest = boot_guest(&disks, GuestImage::new().with_program(guard_program_path()));
    let guard = "tierce-guard --socket /run/g --last-resort watchdog --sbd n1 --sbd-disk /dev/vda";
    let guard = guest.spawn_in_background(guard).unwrap();
    disks.wait_until_armed("n1");
    (disks, guest, guard)
}

/// Tierce formats the disk, so this also checks that Debian's `sbd` accepts Tierce's header.
fn boot_with_debian_sbd() -> (SbdFixture, Guest) {
    let disks = SbdFixture::new(&[512], 5);
    let guest = boot_guest(
        &disks,
        GuestImage::new()
            .with_program(DEBIAN_SBD_PATH)
            .with_file("/etc/passwd", "root:x:0:0::/:/bin/sh"),
    );
    let sbd = "mkdir -p /dev/shm; SBD_SYNC_RESOURCE_STARTUP=no SBD_PACEMAKER=no \
               sbd -d /dev/vda -P -P -n n1 -w /dev/watchdog -p /run/pid watch >/dev/console 2>&1";
    guest.run(sbd).unwrap();
    let ping = || {
        admin::ping_node(
            &mut Disk::new(disks.disks[0].device_path()),
            slot_name("n1"),
            slot_name("host"),
        )
        .ok()
    };
    poll_until(WAIT_TIMEOUT, ping).expect("sbd does not answer a test");
    (disks, guest)
}

/// Fences the guest, and asserts that it ended in the expected way before the agent reported its
/// proof.
fn fence_and_assert_exit_before_proof(
    disks: &SbdFixture,
    guest: &Guest,
    extra_args: &str,
    (evidence, expected_end): (&str, ExitCause),
) {
    let sent = MonoTime::now();
    let output = disks.run_agent(&format!("{COMMON_AGENT_ARGS} {extra_args}")).unwrap();
    let proved = MonoTime::now();
    let end = guest
        .wait_for_exit(WAIT_TIMEOUT)
        .unwrap_or_else(|| panic!("the guest is still running: {:?}", guest.console_lines()));
    let (reset, proof) = (end.exited_at.ms_since(sent), proved.ms_since(sent));
    println!(
        "{extra_args}: {evidence}; {:?} after {reset:.0} ms, proof after {proof:.0} ms",
        end.cause
    );
    assert!(output.contains(evidence) && reset < proof, "{output}");
    assert_eq!(end.cause, expected_end);
}

#[test]
fn pill_resets_machine_before_proof() {
    if !has_guest_prerequisites() {
        return;
    }
    let (disks, guest, _) = boot_with_guard();
    let refused = disks.run_agent("-o reboot --plug=n1").unwrap_err();
    assert!(refused.contains("virtual machine"), "{refused}");
    assert_eq!(
        guest.wait_for_exit(Duration::from_secs(6)),
        None,
        "it pets while its mailbox is empty"
    );
    fence_and_assert_exit_before_proof(&disks, &guest, "-o reboot", ("answered", ExitCause::Reset));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn watchdog_resets_silent_machine_before_proof() {
    if !has_guest_prerequisites() {
        return;
    }
    for fault in ["kill -STOP GUARD", "kill -KILL GUARD", tierce_rig::guest::HANG_KERNEL_COMMAND] {
        let (disks, guest, guard) = boot_with_guard();
        guest.run_without_waiting(&fault.replace("GUARD", &guard)).unwrap();
        std::thread::sleep(Duration::from_secs(1));
        fence_and_assert_exit_before_proof(
            &disks,
            &guest,
            "-o reboot",
            ("silent", ExitCause::Watchdog),
        );
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn hung_disk_resets_machine() {
    if !has_guest_prerequisites() {
        return;
    }
    // Freezing a file system blocks every write to a loop device whose image is stored on it.
    let dir = tempfile::tempdir().unwrap();
    let mount_point = dir.path().join("frozen");
    let _mounted = tierce_rig::Disk::new(&mount_point).unwrap();
    let disk = tierce_rig::SharedDisk::new(&mount_point.join("image"), 512).unwrap();
    admin::initialize_disk(&mut Disk::new(disk.device_path()), Duration::from_secs(5)).unwrap();
    let disks = SbdFixture { disks: vec![disk], dir: tempfile::tempdir().unwrap() };
    let guest = boot_guest(&disks, GuestImage::new().with_program(guard_program_path()));
    let guard = "tierce-guard --socket /run/g --last-resort watchdog --sbd n1 --sbd-disk /dev/vda";
    guest.spawn_in_background(guard).unwrap();
    disks.wait_until_armed("n1");
    run_shell(&format!("fsfreeze --freeze {}", mount_point.display()));
    let hung = MonoTime::now();
    std::thread::sleep(Duration::from_secs(9));
    run_shell(&format!("fsfreeze --unfreeze {}", mount_point.display()));
    let end = guest.wait_for_exit(WAIT_TIMEOUT).expect("the guest is still running");
    println!("a hung disk: {:?} after {:.0} ms", end.cause, end.exited_at.ms_since(hung));
    assert!(end.exited_at.duration_since(hung) < Duration::from_secs(8));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn guard_executes_messages_from_debian_sbd() {
    if !has_guest_prerequisites() {
        return;
    }
    for (message, expected_end) in
        [("reset", ExitCause::Reset), ("off", ExitCause::PowerOff), ("crashdump", ExitCause::Panic)]
    {
        let (disks, guest, _) = boot_with_guard();
        run_shell(&format!("{DEBIAN_SBD_PATH} -d {} ping n1", disks.disk_path(0)));
        let _sender = disks.spawn_debian_sbd_sender("n1", message);
        assert_eq!(guest.wait_for_exit(WAIT_TIMEOUT).map(|end| end.cause), Some(expected_end));
    }
    let (disks, guest, _) = boot_with_guard();
    let _sender = disks.spawn_debian_sbd_sender("n1", "exit");
    assert_eq!(guest.wait_for_exit(Duration::from_secs(10)), None, "the watchdog has stopped");
    assert_eq!(disks.read_slot_state("n1"), Some((WatchdogState::Stopped, false)));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn debian_sbd_executes_messages_from_native_agent() {
    if !has_guest_prerequisites() {
        return;
    }
    for (extra_args, expected_end) in [
        ("-o reboot", ExitCause::Reset),
        ("-o off", ExitCause::PowerOff),
        ("--crashdump=1", ExitCause::Panic),
    ] {
        let (disks, guest) = boot_with_debian_sbd();
        assert_eq!(
            disks.run_agent(&format!("{COMMON_AGENT_ARGS} -o status")).as_deref(),
            Ok("Status: ON\n")
        );
        fence_and_assert_exit_before_proof(&disks, &guest, extra_args, ("msgwait", expected_end));
    }
    let (disks, guest) = boot_with_debian_sbd();
    let exit = MailboxMessage {
        command: MailboxCommand::Exit,
        sender: slot_name("host"),
        nonce: None,
        target_boot_id: None,
    };
    Disk::new(disks.disks[0].device_path())
        .write_sector(&SectorWrite::for_mailbox(0, Some(&exit)))
        .unwrap();
    assert_eq!(guest.wait_for_exit(Duration::from_secs(10)), None, "the watchdog has stopped");
    assert_eq!(guest.run("ps | grep -c '[s]bd:' || true").unwrap(), "0");
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn debian_sbd_sender_takes_over_ten_seconds() {
    if !has_guest_prerequisites() {
        return;
    }
    let (disks, guest) = boot_with_debian_sbd();
    let sent = MonoTime::now();
    run_shell(&format!("{DEBIAN_SBD_PATH} -d {} message n1 reset", disks.disk_path(0)));
    let (done, end) = (MonoTime::now().ms_since(sent), guest.wait_for_exit(WAIT_TIMEOUT).unwrap());
    println!("sbd: reset after {:.0} ms, done after {done:.0} ms", end.exited_at.ms_since(sent));
    assert!(done > 10_000.0);
}
