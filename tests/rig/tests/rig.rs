//! Self-tests of the rig: the switch, machines, disks, the witness and the two-site cluster.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_rig::net::{LinkRule, PayloadPattern, VirtualNetwork};
use tierce_rig::tierce::{TwoSiteOptions, TwoSiteRig, other_site};
use tierce_rig::{
    Disk, Machine, MonoTime, Programs, StopBehavior, Witness, poll_until, unshare_mounts,
};
use tierce_tests::skip::{has_root, require_or_skip};
use tierce_tests::wait::wait_for;

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Records the test as skipped if it returns false.
pub(crate) fn has_root_and_tun_device() -> bool {
    let tun = "/dev/net/tun";
    has_root()
        && require_or_skip(std::path::Path::new(tun).exists(), tun, "load the kernel module tun")
}

fn rig_tool_path() -> PathBuf {
    env!("CARGO_BIN_EXE_tierce-rig-tool").into()
}

fn bind_udp_socket(net: &VirtualNetwork, machine: usize) -> UdpSocket {
    let bound = net
        .namespace(machine)
        .run_inside(|| UdpSocket::bind((VirtualNetwork::address(machine), 7)).unwrap());
    let socket = bound.unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

fn send_numbered_datagrams(from: &UdpSocket, to: usize, numbers: impl IntoIterator<Item = u32>) {
    for number in numbers {
        from.send_to(&number.to_be_bytes(), (VirtualNetwork::address(to), 7)).unwrap();
    }
}

/// Reads until the socket times out.
fn receive_numbered_datagrams(socket: &UdpSocket) -> Vec<u32> {
    let mut numbers = Vec::new();
    let mut bytes = [0; 4];
    while socket.recv_from(&mut bytes).is_ok() {
        numbers.push(u32::from_be_bytes(bytes));
    }
    numbers
}

#[test]
fn one_ms_link_delay_gives_median_round_trip_of_2_to_4_ms() {
    if !has_root_and_tun_device() {
        return;
    }
    let net = VirtualNetwork::new(2, &LinkRule::with_delay(Duration::from_millis(1)), 1).unwrap();
    let mut trips = net.measure_round_trips(0, 1, 200).unwrap();
    trips.sort_unstable();
    eprintln!("2 ms round trip: {:?} .. {:?} .. {:?}", trips[0], trips[100], trips[199]);
    assert!(trips[0] >= Duration::from_millis(2), "{:?}", trips[0]);
    // The upper bound is loose, because each round trip waits for several threads to wake up, and
    // the host may be busy.
    assert!(trips[100] < Duration::from_millis(4), "{:?}", trips[100]);
}

#[test]
fn switch_applies_cut_loss_duplication_reorder_and_drop_rules() {
    if !has_root_and_tun_device() {
        return;
    }
    let net = VirtualNetwork::new(3, &LinkRule::default(), 2).unwrap();
    let [a, b] = [bind_udp_socket(&net, 0), bind_udp_socket(&net, 1)];
    let set = |rule: LinkRule| net.switch().set_rule(0, 1, rule);

    send_numbered_datagrams(&a, 1, 0..50);
    assert_eq!(receive_numbered_datagrams(&b), (0..50).collect::<Vec<_>>(), "in order, once");

    set(LinkRule { is_cut: true, ..LinkRule::default() });
    send_numbered_datagrams(&a, 1, 0..5);
    send_numbered_datagrams(&b, 0, 0..5);
    assert_eq!(
        (receive_numbered_datagrams(&b).len(), receive_numbered_datagrams(&a).len()),
        (0, 5),
        "cut one way"
    );
    net.isolate(1);
    send_numbered_datagrams(&b, 0, 0..5);
    assert_eq!(receive_numbered_datagrams(&a).len(), 0, "cut both ways");
    net.end_isolation(1);

    let before = net.switch().traffic(0, 1);
    set(LinkRule { loss_probability: 0.3, ..LinkRule::default() });
    let send_batch = |n: u32| {
        // Send in batches of 100, because a socket buffers only about 200 datagrams.
        send_numbered_datagrams(&a, 1, n * 100..n * 100 + 100);
        receive_numbered_datagrams(&b).len()
    };
    let arrived: usize = (0..10).map(send_batch).sum();
    let counted = net.switch().traffic(0, 1) - before;
    assert!((600..800).contains(&arrived), "{arrived} of 1000 at 30 % loss");
    assert_eq!((counted.packets, counted.bytes), (1_000, 32_000));
    assert_eq!(counted.dropped_packets as usize, 1_000 - arrived);

    set(LinkRule { duplicate_probability: 1.0, ..LinkRule::default() });
    send_numbered_datagrams(&a, 1, 0..20);
    assert_eq!(receive_numbered_datagrams(&b).len(), 40, "all of them twice");

    let max_delay = Duration::from_millis(20);
    set(LinkRule { reorder_probability: 0.5, max_reorder_delay: max_delay, ..LinkRule::default() });
    send_numbered_datagrams(&a, 1, 0..100);
    let received = receive_numbered_datagrams(&b);
    assert!(received.len() == 100 && !received.is_sorted(), "{received:?}");

    let jitter = Duration::from_millis(5);
    set(LinkRule { jitter, ..LinkRule::default() });
    send_numbered_datagrams(&a, 1, 0..100);
    assert!(receive_numbered_datagrams(&b).is_sorted(), "jitter alone reordered");

    set(LinkRule {
        drop_pattern: Some(PayloadPattern { offset: 3, bytes: vec![7] }),
        ..LinkRule::default()
    });
    send_numbered_datagrams(&a, 1, 0..10);
    assert_eq!(receive_numbered_datagrams(&b).len(), 9, "the matching datagram is dropped");
}

#[test]
fn injected_recorded_packets_bypass_link_rules() {
    if !has_root_and_tun_device() {
        return;
    }
    let net = VirtualNetwork::new(3, &LinkRule::default(), 8).unwrap();
    let [a, b] = [bind_udp_socket(&net, 0), bind_udp_socket(&net, 1)];
    net.switch().start_recording();
    send_numbered_datagrams(&a, 1, 0..3);
    assert_eq!(receive_numbered_datagrams(&b), [0, 1, 2]);
    let recording = net.switch().take_recording();
    let packets: Vec<_> = recording.iter().filter(|p| (p.from, p.to) == (0, 1)).collect();
    assert_eq!(packets.len(), 3, "{recording:?}");
    net.isolate(1);
    assert!(packets.iter().all(|p| net.switch().inject_packet(1, &p.bytes)));
    assert_eq!(receive_numbered_datagrams(&b), [0, 1, 2], "once more, though it is cut off");
    assert!(net.switch().take_recording().is_empty(), "the recording has ended");
}

#[test]
fn machine_has_own_pid_namespace_and_power_off_kills_all() {
    if !has_root_and_tun_device() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let net = VirtualNetwork::new(2, &LinkRule::default(), 3).unwrap();
    let mut machine = Machine::new("paris", &rig_tool_path(), net.namespace(0)).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", "setsid sleep 100 & echo $$ $(ls /proc | grep -c '^[0-9]'); ip addr; wait"]);
    let log = dir.path().join("log");
    let _running = machine.start_process("a shell", shell, &log).unwrap();
    let output = poll_until(WAIT_TIMEOUT, || {
        let text = std::fs::read_to_string(&log).unwrap();
        text.contains("10.77.0.1/24").then_some(text)
    });
    let numbers: Vec<u32> =
        output.unwrap().lines().next().unwrap().split(' ').map(|n| n.parse().unwrap()).collect();
    assert!(numbers.iter().all(|n| *n < 20), "process numbers are its own: {numbers:?}");
    wait_for("the process runs", WAIT_TIMEOUT, || {
        machine.processes().iter().any(|(_, n)| n == "sleep")
    });
    let sleeper = machine.processes().into_iter().find(|(_, n)| n == "sleep").unwrap().0;
    machine.power_off();
    let state = std::fs::read_to_string(format!("/proc/{sleeper}/stat")).unwrap_or_default();
    assert!(state.is_empty() || state.contains(") Z"), "it outlived the machine: {state}");
    assert!(!machine.is_on() && machine.processes().is_empty());
    machine.power_on().unwrap();
    assert!(machine.run(Command::new("true")).is_ok());
    assert!(machine.run(Command::new("false")).is_err());
}

#[test]
fn witness_records_end_time_after_stop_and_power_off() {
    if !has_root_and_tun_device() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let net = VirtualNetwork::new(1, &LinkRule::default(), 4).unwrap();
    let mut machine = Machine::new("paris", &rig_tool_path(), net.namespace(0)).unwrap();
    let agent = dir.path().join("witness");
    std::os::unix::fs::symlink(rig_tool_path(), &agent).unwrap();
    let witness = Witness::new(dir.path().join("w.log"));
    let run_action = |machine: &Machine, action: &str| {
        let mut command = Command::new(&agent);
        command.arg(action).env("OCF_RESKEY_log", witness.log_path());
        machine.run(command).is_ok()
    };
    assert!(!run_action(&machine, "monitor"), "it runs before it was started");
    let started_at = MonoTime::now();
    assert!(
        run_action(&machine, "start")
            && run_action(&machine, "start")
            && run_action(&machine, "monitor")
    );
    assert!(witness.is_running());
    let requested_at = Instant::now();
    assert!(run_action(&machine, "stop") && !run_action(&machine, "monitor"));
    let stopped = MonoTime::now();
    eprintln!("a stop takes {:?}", requested_at.elapsed());
    assert!(run_action(&machine, "start"));
    std::thread::sleep(Duration::from_millis(50));
    let powered_off_at = MonoTime::now();
    machine.power_off();
    let runs = witness.run_history();
    assert_eq!(runs.len(), 2, "{runs:?}");
    assert!(started_at < runs[0].started_at && runs[0].ended_at < stopped, "{runs:?}");
    let error_ms = runs[1].ended_at.ms_since(powered_off_at);
    assert!(
        (-50.0..50.0).contains(&error_ms),
        "killed at {powered_off_at}, said to have lived {error_ms} ms more"
    );
    assert_eq!(
        witness.completed_actions().iter().filter(|a| a.is_start).count(),
        2,
        "a no-op start is not logged"
    );
}

#[test]
fn freed_disk_space_stays_free_after_power_cut() {
    if !has_root_and_tun_device() {
        return;
    }
    unshare_mounts().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (mount_point, megabyte) = (dir.path().join("disk"), vec![1; 1 << 20]);
    let disk = Disk::new(&mount_point).unwrap();
    disk.fill().unwrap();
    assert!(std::fs::write(mount_point.join("one"), &megabyte).is_err());
    disk.remove_filler().unwrap();
    disk.cut_power().unwrap();
    disk.remount().unwrap();
    std::fs::write(mount_point.join("two"), &megabyte).unwrap();
}

#[test]
fn disk_remount_waits_for_open_file_to_close() {
    if !has_root_and_tun_device() {
        return;
    }
    unshare_mounts().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mount_point = dir.path().join("disk");
    let disk = Disk::new(&mount_point).unwrap();
    let open_file = std::fs::File::open(&mount_point).unwrap();
    let closer = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(300));
        drop(open_file);
    });
    disk.cut_power().unwrap();
    disk.remount().unwrap();
    closer.join().unwrap();
    std::fs::write(mount_point.join("one"), "back").unwrap();
}

pub(crate) fn ensure_programs_built() {
    for name in ["tierce", "tierce-agent", "tierce-guard", "tierce-driver", "tierce-arbitrator"] {
        Programs::build_if_missing(name).unwrap();
    }
}

#[test]
fn isolated_holder_is_taken_over_without_overlap() {
    if !has_root_and_tun_device() {
        return;
    }
    ensure_programs_built();
    let seed = 5;
    let cluster = TwoSiteRig::start(TwoSiteOptions::one_ticket("web", seed)).unwrap();
    let started_at = MonoTime::now();
    cluster.grant("web", 0).unwrap();
    let holder = cluster.wait_for_stable_holder("web").unwrap();
    let mut grants = cluster.watch_grants(other_site(holder));
    let cut_at = MonoTime::now();
    cluster.net().isolate(holder);
    let granted = grants
        .wait_for_grant(WAIT_TIMEOUT)
        .unwrap_or_else(|| panic!("none\n{}", cluster.log_tails()));
    eprintln!("cut -> granted: {:.1} ms", granted.ms_since(cut_at));
    wait_for("the takeover", WAIT_TIMEOUT, || {
        cluster.witness(other_site(holder), "web").is_running()
    });
    cluster.net().end_isolation(holder);
    cluster.wait_for_stable_holder("web").unwrap();
    assert_eq!(
        cluster.overlap_since("web", started_at),
        Duration::ZERO,
        "{:?}",
        cluster.witness_runs("web")
    );
    assert!(
        cluster.witness_runs("web").iter().all(|runs| !runs.is_empty()),
        "it ran at both sites"
    );
}

#[test]
fn member_rejoins_after_switching_builds() {
    if !has_root_and_tun_device() {
        return;
    }
    ensure_programs_built();
    let dir = tempfile::tempdir().unwrap();
    let current = Programs::locate_with_required_binaries().unwrap();
    let builds = vec![current.clone(), current.copy_to(dir.path().join("previous")).unwrap()];
    let mut cluster = TwoSiteRig::start(TwoSiteOptions {
        installable_builds: builds,
        ..TwoSiteOptions::one_ticket("web", 8)
    })
    .unwrap();
    // Wait for four log entries: at least two connections, each logged at both ends.
    let is_connected =
        || cluster.wire_version_counts().get("tierce/1").is_some_and(|n| *n >= 4).then_some(());
    poll_until(WAIT_TIMEOUT, is_connected)
        .unwrap_or_else(|| panic!("{:?}", cluster.wire_version_counts()));
    cluster.wait_until_formed().unwrap();
    cluster.grant("web", 0).unwrap();
    cluster.switch_to_next_build(tierce_rig::tierce::ARBITRATOR).unwrap();
    cluster.wait_until_formed().unwrap();
    cluster.move_ticket("web", 1).unwrap();
    cluster.wait_for_stable_holder("web").unwrap();
}

#[test]
fn witness_stop_fails_or_delays_as_configured() {
    if !has_root_and_tun_device() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let net = VirtualNetwork::new(1, &LinkRule::default(), 9).unwrap();
    let machine = Machine::new("paris", &rig_tool_path(), net.namespace(0)).unwrap();
    let agent = dir.path().join("witness");
    std::os::unix::fs::symlink(rig_tool_path(), &agent).unwrap();
    let witness = Witness::new(dir.path().join("w.log"));
    let run_action = |action: &str| {
        let mut command = Command::new(&agent);
        command.arg(action).env("OCF_RESKEY_log", witness.log_path());
        machine.run(command).is_ok()
    };
    assert!(run_action("start"));
    witness.set_stop_behavior(StopBehavior::Fails).unwrap();
    assert!(!run_action("stop") && run_action("monitor"), "a stop that fails leaves it running");
    witness.set_stop_behavior(StopBehavior::Delayed(Duration::from_millis(80))).unwrap();
    let requested_at = Instant::now();
    assert!(run_action("stop") && !run_action("monitor"));
    assert!(requested_at.elapsed() >= Duration::from_millis(80));
    assert_eq!(witness.faulty_stop_count(), 2);
}

#[test]
fn witness_detects_overlap_without_guard() {
    if !has_root_and_tun_device() {
        return;
    }
    ensure_programs_built();
    let options = TwoSiteOptions { has_guard: false, ..TwoSiteOptions::one_ticket("web", 6) };
    let mut cluster = TwoSiteRig::start(options).unwrap();
    let started_at = MonoTime::now();
    cluster.grant("web", 0).unwrap();
    let holder = cluster.wait_for_stable_holder("web").unwrap();
    cluster.kill_daemon(holder);
    let has_taken_over = || cluster.witness(other_site(holder), "web").is_running().then_some(());
    poll_until(WAIT_TIMEOUT, has_taken_over)
        .unwrap_or_else(|| panic!("no takeover\n{}", cluster.log_tails()));
    std::thread::sleep(Duration::from_millis(100));
    let overlap = cluster.overlap_since("web", started_at);
    eprintln!("without a guard: {overlap:?} so far");
    assert!(overlap > Duration::from_millis(50), "the rig must detect the overlap");
}
