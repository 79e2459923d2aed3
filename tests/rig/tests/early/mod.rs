//! Tests of early start, in which the initramfs waits for a ticket before it mounts the root file
//! system. They boot images built by dracut and mkinitramfs (docs/evidence/early-start.md).

mod pair;

use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use pair::{
    EXAMPLE_CONFIG, GUEST_TIMEOUT, GuestPair, LEASE_DURATION, MOUNT_ALLOWED_MESSAGE,
    MOUNTED_MESSAGE, MountIntervals, console_lines_with, program_path, wait_for_console_line,
};
use tierce_rig::guest::{ExitCause, Guest, GuestBuilder, GuestImage, HANG_KERNEL_COMMAND};
use tierce_rig::{MonoTime, Random, poll_until};

/// Writes `text` to a temporary file, and runs the program `name` with `args` and that file's path.
/// Returns whether it succeeded, and its stdout followed by its stderr.
fn run_with_config(name: &str, args: &[&str], text: &str) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let out = Command::new(program_path(name)).args(args).arg(file.path()).output().unwrap();
    (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
}

#[test]
fn config_check_refuses_each_unsafe_setting_of_a_root_ticket() {
    let (is_valid, output) = run_with_config("tierce", &["config", "check"], EXAMPLE_CONFIG);
    assert!(is_valid && output.contains("paused virtual machine"), "{output}");
    let resource = "resource = [{ id = \"a\", agent = \"lsb:a\" }]\nmode";
    let fence = "fence = [{ site = \"rome\", device = [{ machine = \"a\", agent = \"fence_apc\" \
                 }] }]\nprofile";
    for (from, to, expected) in [
        ("\"watchdog\"", "\"kill\"", "only a watchdog"),
        ("\"watchdog\"", "\"sysrq\"", "only a watchdog"),
        ("guard =", "#", "only a watchdog"),
        ("\"watchdog\"", "\"watchdog\", spawn = true", "the only guard"),
        ("\"6s\"", "\"500ms\"", "at least one second"),
        ("\"fence\"", "\"freeze\"", "must reset"),
        ("{ name = \"zurich\"", "#", "needs a majority"),
        ("profile", "cluster = {}\nprofile", "one machine"),
        ("mode", resource, "nothing else"),
        ("[[ticket]]", "[[ticket]]\nname = \"web\"\n[[ticket]]", "nothing else"),
        ("profile", "data = \"/srv\"\nprofile", "own disk"),
        ("profile", "pki = \"/etc/tierce\"\nprofile", "own disk"),
        ("10.77.0.254", "zurich.example", "no host names"),
        ("profile", fence, "lacks this file's fence agent"),
    ] {
        let (is_valid, output) =
            run_with_config("tierce", &["config", "check"], &EXAMPLE_CONFIG.replace(from, to));
        assert!(!is_valid && output.contains(expected), "{to}: {output}");
    }
}

#[test]
fn agent_refuses_root_ticket_if_initramfs_did_not_wait() {
    let (succeeded, output) = run_with_config("tierce-agent", &["run", "--config"], EXAMPLE_CONFIG);
    assert!(!succeeded && output.contains("the initramfs did not wait for it"), "{output}");
}

#[test]
#[ignore = "sensitive to timing: tests/run guests"]
fn agent_outside_guest_joins_within_two_seconds_of_boot() {
    if !tierce_rig::has_root_and_programs(&[]) {
        return;
    }
    let pair = GuestPair::without_images("lan");
    let wait_for_join = |log: &Path| {
        let read = || std::fs::read_to_string(log).unwrap();
        let open =
            poll_until(LEASE_DURATION, || read().contains("session opened").then(MonoTime::now));
        open.unwrap_or_else(|| panic!("{}", read()))
    };
    let mut agents = [0, 1].map(|site| Some(pair.start_agent_on_host(site)));
    for (_, log) in agents.iter().flatten() {
        wait_for_join(log);
    }
    let times = [0, 1, 0, 1, 0, 1].map(|site| {
        agents[site] = None;
        sleep(Duration::from_secs(10)); // simulates the boot time of firmware and kernel
        let started_at = MonoTime::now();
        wait_for_join(&agents[site].insert(pair.start_agent_on_host(site)).1)
            .duration_since(started_at)
            .as_millis()
    });
    println!("start to joined, ms: {times:?}");
    assert!(times.iter().all(|ms| *ms <= 2_000));
}

fn run_in_guest(guest: &Guest, command: &str) -> String {
    guest.run(command).unwrap_or_else(|e| panic!("{e}\n{:#?}", console_lines_with(guest, "")))
}

/// Returns a shell command substitution, to be expanded in the guest.
fn pid_lookup_shell_expr(name: &str) -> String {
    format!("$(ps -o pid,args | awk '$2 == \"{name}\" || $3 == \"{name}\" {{ print $1 }}')")
}

fn wait_for_exit(guest: &Guest) -> ExitCause {
    guest
        .wait_for_exit(GUEST_TIMEOUT)
        .unwrap_or_else(|| {
            panic!("the guest is still running: {:#?}", console_lines_with(guest, ""))
        })
        .cause
}

#[test]
#[ignore = "it boots three guests: tests/run guests"]
fn dracut_guest_holds_ticket_from_initramfs_through_shutdown() {
    let Some(pair) = GuestPair::new("dracut") else { return };
    let [paris, rome] = pair.first_boot_and_grant_root();
    let has_early_agent = || {
        !run_in_guest(&paris, &format!("echo {}", pid_lookup_shell_expr("@tierce-agent")))
            .is_empty()
    };
    let term_and_guard = || {
        let term = "until tierce tickets show root 2>&1 | grep ^term; do sleep 1; done";
        run_in_guest(
            &paris,
            &format!("{term}; ls -d /proc/{}/fd", pid_lookup_shell_expr("@tierce-guard")),
        )
    };
    let outlasts_a_lease = || {
        assert_eq!(
            paris.wait_for_exit(LEASE_DURATION),
            None,
            "{:#?}",
            console_lines_with(&paris, "")
        );
    };
    run_in_guest(&paris, "systemctl start tierce-agent");
    let before = term_and_guard();
    outlasts_a_lease();
    assert!(!has_early_agent());

    // An agent whose config marks no ticket as `root` would release the ticket while the root file
    // system is mounted, so the agent must refuse such a config.
    run_in_guest(
        &paris,
        "sed -i 's/^root/#root/' /var/lib/tierce/agent.toml; systemctl stop tierce-agent",
    );
    assert!(
        paris
            .run_with_status("tierce-agent run")
            .unwrap()
            .1
            .contains("the file has no root ticket")
    );
    outlasts_a_lease();
    assert!(has_early_agent());
    run_in_guest(
        &paris,
        "sed -i 's/^#root/root/' /var/lib/tierce/agent.toml; systemctl start tierce-agent",
    );
    assert_eq!(term_and_guard(), before);

    // Make the shutdown continue for more than a lease after the agent's unit has stopped.
    let unit =
        format!("[Service]\nRemainAfterExit=yes\nExecStop=/bin/sleep {}", LEASE_DURATION.as_secs());
    run_in_guest(
        &paris,
        &format!("echo '{unit}' >/etc/systemd/system/slow.service; systemctl start slow"),
    );
    paris
        .run_without_waiting("until tierce tickets move root --to rome --yes; do sleep 1; done")
        .unwrap();
    let requested_at = wait_for_console_line(&paris, "rebooting to give the root ticket up");
    assert_eq!(wait_for_exit(&paris), ExitCause::Reset);
    assert!(
        MonoTime::now().duration_since(requested_at) >= LEASE_DURATION
            && pair.is_root_cleanly_unmounted(),
        "{:#?}",
        console_lines_with(&paris, "")
    );
    pair.fsck_root_image().unwrap();
    let mut mounts = MountIntervals::default();
    mounts.power_off_and_record(&paris);
    let paris = pair.boot(0, "");
    wait_for_console_line(&rome, MOUNTED_MESSAGE);
    wait_for_console_line(&paris, "joined; rome holds it");
    assert!(mounts.power_off_and_record(&rome) && !mounts.power_off_and_record(&paris));
    assert_eq!((mounts.count(), mounts.count_overlaps()), (2, 0));
}

#[test]
#[ignore = "it boots seven guests: tests/run guests"]
fn faulty_guest_resets_before_peer_mounts_root() {
    let Some(pair) = GuestPair::new("initramfs-tools") else { return };
    let (mut guests, mut mounts) = (pair.first_boot_and_grant_root(), MountIntervals::default());
    let faults = [
        ("a cut cable", None),
        ("a frozen agent", Some(format!("kill -STOP {}", pid_lookup_shell_expr("@tierce-agent")))),
        ("a killed guard", Some(format!("kill -KILL {}", pid_lookup_shell_expr("@tierce-guard")))),
        ("a hung kernel", Some(HANG_KERNEL_COMMAND.to_owned())),
    ];
    for (round, (fault, command)) in faults.into_iter().enumerate() {
        let (holder, other, started_at) = (round % 2, 1 - round % 2, MonoTime::now());
        match command {
            Some(command) => drop(guests[holder].run_without_waiting(&command).unwrap()),
            None => pair.set_link_up(holder, false),
        }
        let next =
            wait_for_console_line(&guests[other], MOUNT_ALLOWED_MESSAGE).duration_since(started_at);
        let end = guests[holder].wait_for_exit(Duration::ZERO).expect("both have root");
        let after = end.exited_at.duration_since(started_at);
        println!("{fault}: {:?} after {after:.1?}; the next mount after {next:.1?}", end.cause);
        mounts.power_off_and_record(&guests[holder]);
        guests[other].wait_for_shell().unwrap();
        pair.set_link_up(holder, true);
        guests[holder] = pair.boot(holder, "");
        wait_for_console_line(&guests[holder], "joined");
    }
    let [paris, rome] = guests;
    paris.run_without_waiting("tierce tickets revoke root --yes").unwrap();
    assert_eq!(wait_for_exit(&paris), ExitCause::Reset);
    assert_eq!(
        console_lines_with(&rome, "nobody holds it"),
        [""; 0],
        "it was released while root was mounted"
    );
    wait_for_console_line(&rome, "nobody holds it");
    assert!(mounts.power_off_and_record(&paris) && !mounts.power_off_and_record(&rome));
    assert_eq!((mounts.count(), mounts.count_overlaps()), (5, 0));
    pair.fsck_root_image().unwrap();
}

#[test]
#[ignore = "it builds and boots a guest for minutes: tests/run guests"]
fn guest_seeing_two_state_disks_does_not_mount_root() {
    let Some(pair) = GuestPair::new("initramfs-tools") else { return };
    // A clone has the same UUID.
    std::fs::copy(pair.state_image_path(0), pair.state_image_path(1)).unwrap();
    let paris = pair.guest_builder(0).disk(&pair.state_image_path(1)).boot().unwrap();
    wait_for_console_line(&paris, "root is not mounted: 2 disks have the label tierce-state");
    wait_for_console_line(&paris, "this shell has no ticket");
}

pub(crate) fn env_u64(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|value| value.parse().unwrap())
}

/// Returns `None` unless both lines have already appeared.
fn ms_between_console_lines(guest: &Guest, from: &str, to: &str) -> Option<u128> {
    let at = |text| guest.wait_for_console_line(text, Duration::ZERO).ok().map(|(at, _)| at);
    Some(at(to)?.duration_since(at(from)?).as_millis())
}

#[test]
#[ignore = "it boots a guest for each of TIERCE_CUTS power cuts: tests/run guests"]
fn two_guests_never_both_mount_root_through_power_cuts() {
    let Some(pair) = GuestPair::new("initramfs-tools") else { return };
    let seed = env_u64("TIERCE_SEED").unwrap_or_else(Random::fresh_seed);
    println!("TIERCE_SEED={seed}");
    let (mut guests, mut mounts, mut random) =
        (pair.first_boot_and_grant_root(), MountIntervals::default(), Random::new(seed));
    let holder = |guests: &[Guest; 2]| {
        let found = poll_until(GUEST_TIMEOUT, || {
            guests.iter().position(|g| !console_lines_with(g, MOUNT_ALLOWED_MESSAGE).is_empty())
        });
        found.unwrap_or_else(|| {
            panic!("no holder: {:#?}", guests.each_ref().map(|g| console_lines_with(g, "")))
        })
    };
    let (mut takeovers, mut times) = (0, [const { Vec::new() }; 3]);
    for cut in 1..=env_u64("TIERCE_CUTS").unwrap_or(3) {
        // After a random delay, the power cut hits the holder during its fsck, its mount or its
        // writes. The other guest may still be booting.
        let old = holder(&guests);
        sleep(random.duration_up_to(Duration::from_secs(8)));
        let cuts_both = random.chance(0.2);
        let victims = &[old, 1 - old][..=usize::from(cuts_both)];
        for guest in victims.iter().map(|site| &guests[*site]) {
            assert_eq!(
                guest.wait_for_exit(Duration::ZERO),
                None,
                "{:#?}",
                console_lines_with(guest, "")
            );
            mounts.power_off_and_record(guest);
            // Do not time the first boots, which waited for a manual grant.
            if console_lines_with(guest, "tickets grant").is_empty() {
                times[0].extend(ms_between_console_lines(
                    guest,
                    "looking for this machine's",
                    "joined",
                ));
                times[2].extend(ms_between_console_lines(
                    guest,
                    MOUNT_ALLOWED_MESSAGE,
                    MOUNTED_MESSAGE,
                ));
            }
        }
        pair.fsck_root_image().unwrap();
        // If only the holder lost power, wait for the takeover half of the time. Otherwise restore
        // the power at once.
        if !cuts_both && random.chance(0.5) {
            let allowed = wait_for_console_line(&guests[1 - old], MOUNT_ALLOWED_MESSAGE);
            times[1].push(allowed.duration_since(pair.last_grant_time()).as_millis());
        }
        for site in victims {
            guests[*site] = pair.boot(*site, "");
        }
        takeovers += usize::from(holder(&guests) != old);
        let overlaps = mounts.count_overlaps();
        println!("{cut} cuts and clean checks, {takeovers} takeovers, {overlaps} overlaps");
        assert_eq!(overlaps, 0, "{mounts:?}");
    }
    for guest in &guests {
        mounts.power_off_and_record(guest);
    }
    assert_eq!(mounts.count_overlaps(), 0, "{mounts:?}");
    pair.fsck_root_image().unwrap();
    let names = ["network to joined", "grant to allowed", "allowed to init"];
    for (phase, mut times) in names.into_iter().zip(times) {
        times.sort_unstable();
        println!("{phase}, ms: {times:?}");
    }
}

#[test]
#[ignore = "it boots two guests: tests/run guests"]
fn overlap_check_and_fsck_detect_guests_mounting_without_ticket() {
    let Some(pair) = GuestPair::new("initramfs-tools") else { return };
    let plan = GuestBuilder::new(
        "rogue",
        GuestImage::new().with_kernel_module("crc32c_generic").with_kernel_module("ext4"),
    );
    let guests = [(); 2].map(|()| plan.clone().disk(&pair.root_image_path()).boot().unwrap());
    pair.fsck_root_image().unwrap();
    for guest in &guests {
        run_in_guest(
            guest,
            "mkdir /mnt; mount -t ext4 /dev/vda /mnt && ls -lR /mnt >/mnt/list && sync",
        );
        run_in_guest(guest, &format!("echo {MOUNTED_MESSAGE} >/dev/console"));
        wait_for_console_line(guest, MOUNTED_MESSAGE);
    }
    let mut mounts = MountIntervals::default();
    for (guest, dir) in guests.iter().zip(["data", "tmp"]) {
        run_in_guest(guest, &format!("cp /bin/busybox /mnt/{dir}; umount /mnt"));
        mounts.power_off_and_record(guest);
    }
    assert_eq!(mounts.count_overlaps(), 1);
    assert!(pair.fsck_root_image().is_err());
}
