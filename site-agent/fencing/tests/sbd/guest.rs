//! SBD in guests, where a reset is real: our guard with a hardware watchdog, and Debian's `sbd`.

use std::time::Duration;

use tierce_rig::guest::{Guest, How, Image, Plan, Watchdog};
use tierce_rig::{Mono, until};
use tierce_sbd::core::format::{Command, Message, State, Write};
use tierce_sbd::{Disk, admin};

use super::{Disks, SBD, SOON, guard_program, name, shell};

const FENCE: &str = "--plug=n1 --assume_watchdog=1 --power_timeout=60";

fn may_run() -> bool {
    super::may_run() && tierce_rig::guest::may_run()
}

fn boot(disks: &Disks, image: Image) -> Guest {
    let plan = Plan::new("n1", image).watchdog(Watchdog::Hardware);
    plan.disk(disks.all[0].path()).boot().unwrap()
}

/// A guest with our guard and a watchdog of 5 s, and the guard's process ID.
fn ours() -> (Disks, Guest, String) {
    let disks = Disks::new(&[512], 5);
    let guest = boot(&disks, Image::new().program(guard_program()));
    let guard = "tierce-guard --socket /run/g --last-resort watchdog --sbd n1 --sbd-disk /dev/vda";
    let guard = guest.spawn(guard).unwrap();
    disks.armed("n1");
    (disks, guest, guard)
}

/// A guest with Debian's sbd, on a disk that we have created.
fn theirs() -> (Disks, Guest) {
    let disks = Disks::new(&[512], 5);
    let guest =
        boot(&disks, Image::new().program(SBD).file("/etc/passwd", "root:x:0:0::/:/bin/sh"));
    let sbd = "mkdir -p /dev/shm; SBD_SYNC_RESOURCE_STARTUP=no SBD_PACEMAKER=no \
               sbd -d /dev/vda -P -P -n n1 -w /dev/watchdog -p /run/pid watch >/dev/console 2>&1";
    guest.run(sbd).unwrap();
    let ping = || admin::ping(&mut Disk::new(disks.all[0].path()), name("n1"), name("host")).ok();
    until(SOON, ping).expect("sbd does not answer a test");
    (disks, guest)
}

/// Fences the guest. It must have ended in this way before the proof.
fn fences(disks: &Disks, guest: &Guest, more: &str, (evidence, how): (&str, How)) {
    let sent = Mono::now();
    let said = disks.agent(&format!("{FENCE} {more}")).unwrap();
    let proved = Mono::now();
    let end = guest.ended(SOON).unwrap_or_else(|| panic!("it runs: {:?}", guest.console()));
    let (reset, proof) = (end.at.ms_since(sent), proved.ms_since(sent));
    println!("{more}: {evidence}; {:?} after {reset:.0} ms, proof after {proof:.0} ms", end.how);
    assert!(said.contains(evidence) && reset < proof, "{said}");
    assert_eq!(end.how, how);
}

#[test]
fn a_pill_resets_the_machine_before_the_proof() {
    if !may_run() {
        return;
    }
    let (disks, guest, _) = ours();
    let refused = disks.agent("-o reboot --plug=n1").unwrap_err();
    assert!(refused.contains("virtual machine"), "{refused}");
    assert_eq!(guest.ended(Duration::from_secs(6)), None, "it pets while its mailbox is empty");
    fences(&disks, &guest, "-o reboot", ("answered", How::Reset));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn the_watchdog_resets_a_silent_machine_before_the_proof() {
    if !may_run() {
        return;
    }
    for fault in ["kill -STOP GUARD", "kill -KILL GUARD", tierce_rig::guest::HANG] {
        let (disks, guest, guard) = ours();
        guest.send(&fault.replace("GUARD", &guard)).unwrap();
        std::thread::sleep(Duration::from_secs(1));
        fences(&disks, &guest, "-o reboot", ("silent", How::Watchdog));
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_disk_that_hangs_resets_the_machine() {
    if !may_run() {
        return;
    }
    // A frozen file system blocks every write to the loop device that lies in it.
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().join("frozen");
    let _mounted = tierce_rig::Disk::new(&at).unwrap();
    let disk = tierce_rig::SharedDisk::new(&at.join("image"), 512).unwrap();
    admin::create(&mut Disk::new(disk.path()), Duration::from_secs(5)).unwrap();
    let disks = Disks { all: vec![disk], dir: tempfile::tempdir().unwrap() };
    let guest = boot(&disks, Image::new().program(guard_program()));
    let guard = "tierce-guard --socket /run/g --last-resort watchdog --sbd n1 --sbd-disk /dev/vda";
    guest.spawn(guard).unwrap();
    disks.armed("n1");
    shell(&format!("fsfreeze --freeze {}", at.display()));
    let hung = Mono::now();
    std::thread::sleep(Duration::from_secs(9));
    shell(&format!("fsfreeze --unfreeze {}", at.display()));
    let end = guest.ended(SOON).expect("it runs");
    println!("a hung disk: {:?} after {:.0} ms", end.how, end.at.ms_since(hung));
    assert!(end.at.since(hung) < Duration::from_secs(8));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn our_receiver_obeys_sbd() {
    if !may_run() {
        return;
    }
    for (message, how) in [("reset", How::Reset), ("off", How::PowerOff), ("crashdump", How::Panic)]
    {
        let (disks, guest, _) = ours();
        shell(&format!("{SBD} -d {} ping n1", disks.path(0)));
        let _sender = disks.sbd_sends("n1", message);
        assert_eq!(guest.ended(SOON).map(|end| end.how), Some(how));
    }
    let (disks, guest, _) = ours();
    let _sender = disks.sbd_sends("n1", "exit");
    assert_eq!(guest.ended(Duration::from_secs(10)), None, "the watchdog has stopped");
    assert_eq!(disks.slot("n1"), Some((State::Clean, false)));
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn sbd_obeys_our_sender() {
    if !may_run() {
        return;
    }
    for (more, how) in
        [("-o reboot", How::Reset), ("-o off", How::PowerOff), ("--crashdump=1", How::Panic)]
    {
        let (disks, guest) = theirs();
        assert_eq!(disks.agent(&format!("{FENCE} -o status")).as_deref(), Ok("Status: ON\n"));
        fences(&disks, &guest, more, ("msgwait", how));
    }
    let (disks, guest) = theirs();
    let exit = Message { command: Command::Exit, from: name("host"), number: None, boot: None };
    Disk::new(disks.all[0].path()).write(&Write::mailbox(0, Some(&exit))).unwrap();
    assert_eq!(guest.ended(Duration::from_secs(10)), None, "the watchdog has stopped");
    assert_eq!(guest.run("ps | grep -c '[s]bd:' || true").unwrap(), "0");
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn sbd_needs_longer_for_its_own_node() {
    if !may_run() {
        return;
    }
    let (disks, guest) = theirs();
    let sent = Mono::now();
    shell(&format!("{SBD} -d {} message n1 reset", disks.path(0)));
    let (done, end) = (Mono::now().ms_since(sent), guest.ended(SOON).unwrap());
    println!("sbd: reset after {:.0} ms, done after {done:.0} ms", end.at.ms_since(sent));
    assert!(done > 10_000.0);
}
