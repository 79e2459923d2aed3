//! Guests have what the rig says that they have.

use std::net::UdpSocket;
use std::time::Duration;

use tierce_rig::Mono;
use tierce_rig::guest::{How, Image, Lan, Plan, Watchdog, may_run};

const LONG: Duration = Duration::from_mins(1);

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_guest_shares_a_disk_and_a_network_with_its_host_and_an_nmi_can_panic_it() {
    if !may_run() {
        return;
    }
    let (dir, lan) = (tierce_rig::directory("disk").unwrap(), Lan::new().unwrap());
    let disk = dir.path().join("disk");
    std::fs::write(&disk, [b'h'; 4096]).unwrap();
    let plan = Plan::new("g1", Image::new().program("/bin/bash")).disk(&disk).network(&lan, 1);
    let guest = plan.argument("unknown_nmi_panic").boot().unwrap();
    assert_eq!(guest.run("hostname\necho 'a\\b' \"$((1 + 1))\"").unwrap(), "g1\na\\b 2");
    assert_eq!(guest.status("echo no >&2; exit 3").unwrap(), (3, "no".to_owned()));
    assert_eq!(guest.run("head -c 2 /dev/vda; echo g | dd of=/dev/vda; sync").unwrap()[..2], *"hh");
    assert_eq!(std::fs::read(&disk).unwrap()[..3], *b"g\nh");

    let socket = lan.space().with(|| UdpSocket::bind((Lan::HOST, 7))).unwrap().unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    guest.spawn(&format!("bash -c 'echo x >/dev/udp/{}/7; echo sent'", Lan::HOST)).unwrap();
    assert_eq!(socket.recv_from(&mut [0; 8]).unwrap().1.ip(), Lan::address(1));
    guest.said("sent", LONG).unwrap();

    assert_eq!(guest.ended(Duration::ZERO), None);
    guest.nmi().unwrap();
    assert_eq!(guest.ended(LONG).unwrap().how, How::Panic);
    assert!(guest.run("true").is_err());
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn a_guest_tells_how_it_ended() {
    if !may_run() {
        return;
    }
    let unfed = "watchdog -T 1 -t 60 /dev/watchdog";
    for (watchdog, command, how) in [
        (Watchdog::Hardware, unfed, How::Watchdog),
        (Watchdog::Software, unfed, How::Reset),
        (Watchdog::Software, "poweroff -f", How::PowerOff),
    ] {
        let begun = Mono::now();
        let guest = Plan::new("g1", Image::new()).watchdog(watchdog).boot().unwrap();
        println!("booted in {:.1?}, with {:.1?} of CPU", Mono::now().since(begun), guest.cpu());
        let sent = guest.send(command).unwrap();
        let end = guest.ended(LONG).unwrap();
        assert_eq!(end.how, how, "{:?}", guest.console());
        assert!(sent < end.at && end.at < Mono::now());
    }
}
