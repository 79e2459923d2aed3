//! Tests of the rig's QEMU guests: disks, network, watchdogs and exit detection.

use std::net::UdpSocket;
use std::time::Duration;

use tierce_rig::MonoTime;
use tierce_rig::guest::{
    ExitCause, GuestBuilder, GuestImage, GuestLan, WatchdogKind, can_run_guests,
};

const GUEST_EVENT_TIMEOUT: Duration = Duration::from_mins(1);

#[test]
#[ignore = "by hand: tests/run guests"]
fn guest_shares_disk_and_network_with_host_and_panics_on_nmi() {
    if !can_run_guests() {
        return;
    }
    let (dir, lan) = (tierce_rig::create_temp_dir("disk").unwrap(), GuestLan::new().unwrap());
    let disk = dir.path().join("disk");
    std::fs::write(&disk, [b'h'; 4096]).unwrap();
    let plan = GuestBuilder::new("g1", GuestImage::new().with_program("/bin/bash"))
        .disk(&disk)
        .network(&lan, 1);
    let guest = plan.kernel_arg("unknown_nmi_panic").boot().unwrap();
    assert_eq!(guest.run("hostname\necho 'a\\b' \"$((1 + 1))\"").unwrap(), "g1\na\\b 2");
    assert_eq!(guest.run_with_status("echo no >&2; exit 3").unwrap(), (3, "no".to_owned()));
    assert_eq!(guest.run("head -c 2 /dev/vda; echo g | dd of=/dev/vda; sync").unwrap()[..2], *"hh");
    assert_eq!(std::fs::read(&disk).unwrap()[..3], *b"g\nh");

    let socket = lan
        .namespace()
        .run_inside(|| UdpSocket::bind((GuestLan::HOST_ADDRESS, 7)))
        .unwrap()
        .unwrap();
    socket.set_read_timeout(Some(GUEST_EVENT_TIMEOUT)).unwrap();
    guest
        .spawn_in_background(&format!(
            "bash -c 'echo x >/dev/udp/{}/7; echo sent'",
            GuestLan::HOST_ADDRESS
        ))
        .unwrap();
    assert_eq!(socket.recv_from(&mut [0; 8]).unwrap().1.ip(), GuestLan::guest_address(1));
    guest.wait_for_console_line("sent", GUEST_EVENT_TIMEOUT).unwrap();

    assert_eq!(guest.wait_for_exit(Duration::ZERO), None);
    guest.inject_nmi().unwrap();
    assert_eq!(guest.wait_for_exit(GUEST_EVENT_TIMEOUT).unwrap().cause, ExitCause::Panic);
    assert!(guest.run("true").is_err());
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn guest_reports_watchdog_reset_and_power_off_exits() {
    if !can_run_guests() {
        return;
    }
    let starve_watchdog = "watchdog -T 1 -t 60 /dev/watchdog";
    for (watchdog, command, expected) in [
        (WatchdogKind::Hardware, starve_watchdog, ExitCause::Watchdog),
        (WatchdogKind::Software, starve_watchdog, ExitCause::Reset),
        (WatchdogKind::Software, "poweroff -f", ExitCause::PowerOff),
    ] {
        let started_at = MonoTime::now();
        let guest = GuestBuilder::new("g1", GuestImage::new()).watchdog(watchdog).boot().unwrap();
        println!(
            "booted in {:.1?}, with {:.1?} of CPU",
            MonoTime::now().duration_since(started_at),
            guest.cpu_time()
        );
        let sent_at = guest.run_without_waiting(command).unwrap();
        let end = guest.wait_for_exit(GUEST_EVENT_TIMEOUT).unwrap();
        assert_eq!(end.cause, expected, "{:?}", guest.console_lines());
        assert!(sent_at < end.exited_at && end.exited_at < MonoTime::now());
    }
}
