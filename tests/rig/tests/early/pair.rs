//! Two QEMU guests that share one root disk. Each also has its own state disk, and their arbitrator
//! runs on the host.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tierce_rig::builder::{ClusterBuilder, DaemonPlacement};
use tierce_rig::guest::{self, Guest, GuestBuilder, GuestLan, Kernel, WatchdogKind};
use tierce_rig::{ChildProcess, MonoTime, Programs, monotonic_from_rfc3339, poll_until};

pub(super) const GUEST_TIMEOUT: Duration = Duration::from_mins(5);
pub(super) const SITE_NAMES: [&str; 2] = ["paris", "rome"];
/// Printed by the initramfs before it checks and mounts root.
pub(super) const MOUNT_ALLOWED_MESSAGE: &str = "root may be mounted";
/// Printed by the init process on the shared root file system.
pub(super) const MOUNTED_MESSAGE: &str = "root is mounted";
pub(super) const EXAMPLE_CONFIG: &str =
    include_str!("../../../../deploy/files/usr/share/doc/tierce/examples/early-start.toml");
/// Must match `timing.promise` in `EXAMPLE_CONFIG`.
pub(super) const LEASE_DURATION: Duration = Duration::from_secs(30);

pub(super) struct GuestPair {
    _arbitrator: ChildProcess,
    lan: GuestLan,
    dir: TempDir,
}

pub(super) fn program_path(name: &str) -> PathBuf {
    Programs::locate().unwrap().path(name).unwrap()
}

fn run_expecting_success(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "{command:?}\n{stdout}{}", String::from_utf8_lossy(&out.stderr));
    stdout
}

impl GuestPair {
    /// Builds the disk images, and an initramfs with `tool` ("dracut" or "initramfs-tools").
    /// Returns `None` if the test must be skipped.
    pub(super) fn new(tool: &str) -> Option<Self> {
        if !guest::can_run_guests()
            || !tierce_rig::has_root_and_programs(&["/usr/bin/dracut", "/usr/sbin/mkinitramfs"])
        {
            return None;
        }
        // Use the slow profile, because a guest on a busy host can stall for seconds.
        let pair = Self::without_images("wan");
        let (dir, agent) = (pair.dir.path(), program_path("tierce-agent"));
        run_expecting_success(
            Command::new("unshare")
                .args(["-m", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/early/images.sh"), tool])
                .args([agent.parent().unwrap(), Kernel::fetch().unwrap().dir(), dir])
                .env("GUEST_SHELL", guest::SERIAL_SHELL_SCRIPT),
        );
        for site in SITE_NAMES {
            fs::hard_link(dir.join("tierce"), dir.join(site).join("tierce")).unwrap();
            let args = format!("-q -L tierce-state -d {site} {site}.img 256M");
            run_expecting_success(Command::new("mkfs.ext4").current_dir(dir).args(args.split(' ')));
        }
        Some(pair)
    }

    /// Writes the sites' config and starts the arbitrator. The result has no disk images, so it can
    /// only start agents on the host.
    pub(super) fn without_images(profile: &str) -> Self {
        let dir = tierce_rig::create_temp_dir("early").unwrap();
        let addresses = [1, 2, 254].map(|n| format!("10.77.0.{n}:9930").parse().unwrap());
        let builder = ClusterBuilder::new("shop", profile).standard_members(&addresses);
        let builder = builder.placement(DaemonPlacement::Loopback, dir.path());
        let programs = Programs::locate().unwrap();
        builder.enroll_members(&programs).unwrap();
        for site in SITE_NAMES {
            let file = EXAMPLE_CONFIG.replace("site = \"paris\"", &format!("site = \"{site}\""));
            let file = file.replace("\"lan\"", &format!("{profile:?}")) + "one-move-per = \"0s\"\n";
            fs::write(dir.path().join(site).join("agent.toml"), file).unwrap();
        }
        let lan = GuestLan::new().unwrap();
        let mut daemon = builder.daemon_command(&programs, "zurich").unwrap();
        lan.namespace().enter_on_spawn(&mut daemon).unwrap();
        let log = dir.path().join("zurich.log");
        daemon.env("TIERCE_LOG", "tierce_arbitrator=debug");
        Self { _arbitrator: ChildProcess::spawn(&mut daemon, &log).unwrap(), lan, dir }
    }

    /// Starts a site's agent on the host, with an empty /run as after a boot. `root = true` is
    /// removed from the config, because a root ticket needs a watchdog and the host has none.
    /// Returns the agent and the path of its log.
    pub(super) fn start_agent_on_host(&self, site: usize) -> (ChildProcess, PathBuf) {
        let (dir, address) =
            (self.dir.path().join(SITE_NAMES[site]), GuestLan::guest_address(site as u8 + 1));
        self.lan
            .namespace()
            .run_ip(&["address", "replace", &address.to_string(), "dev", "lo"])
            .unwrap();
        let file = fs::read_to_string(dir.join("agent.toml")).unwrap();
        let file = file.replace("root = true", "").replace("\"watchdog\"", "\"off\"");
        let file = format!("data = \".\"\nlisten = \"{address}:9930\"\n{file}");
        fs::write(dir.join("host.toml"), file).unwrap();
        let script = "mount -t tmpfs run /run && exec $0 run --config host.toml";
        let mut agent = Command::new("unshare");
        agent.args(["-m", "sh", "-c", script]).arg(program_path("tierce-agent")).current_dir(&dir);
        self.lan.namespace().enter_on_spawn(&mut agent).unwrap();
        let log = dir.join("log");
        fs::write(&log, "").unwrap();
        (ChildProcess::spawn(&mut agent, &log).unwrap(), log)
    }

    /// Reads the time from the arbitrator's log, and panics if no grant is logged.
    pub(super) fn last_grant_time(&self) -> MonoTime {
        let log = fs::read_to_string(self.dir.path().join("zurich.log")).unwrap();
        let line = log.lines().rfind(|line| line.contains("decided: Granted")).unwrap();
        line.split(['"', ' ']).find_map(monotonic_from_rfc3339).unwrap()
    }

    pub(super) fn root_image_path(&self) -> PathBuf {
        self.dir.path().join("root.img")
    }

    /// `arguments` is appended to the kernel command line.
    pub(super) fn boot(&self, site: usize, arguments: &str) -> Guest {
        self.guest_builder(site).kernel_arg(arguments).boot().unwrap()
    }

    pub(super) fn state_image_path(&self, site: usize) -> PathBuf {
        self.dir.path().join(format!("{}.img", SITE_NAMES[site]))
    }

    pub(super) fn guest_builder(&self, site: usize) -> GuestBuilder {
        let number = site as u8 + 1;
        GuestBuilder::new(SITE_NAMES[site], guest::GuestImage::new())
            .initramfs(&self.dir.path().join("initramfs"))
            .memory_mib(1024)
            .disk(&self.state_image_path(site))
            .disk(&self.root_image_path())
            .watchdog(WatchdogKind::Hardware)
            .network(&self.lan, number)
            .kernel_arg(&format!(
                "ip={}:::255.255.255.0::eth0:off",
                GuestLan::guest_address(number)
            ))
            // Clear `panic`, because initramfs-tools opens no rescue shell if it has a value.
            .kernel_arg("root=/dev/vdb ro nohibernate net.ifnames=0 systemd.show_status=0 panic=")
    }

    /// Performs the first boot as in docs/how-to/early-start.md. On return, paris has mounted root.
    pub(super) fn first_boot_and_grant_root(&self) -> [Guest; 2] {
        let untouched = fs::read(self.root_image_path()).unwrap();
        let [paris, rome] = [self.boot(0, "rd.tierce.timeout=1"), self.boot(1, "")];
        let wait_for_timeouts = |count| {
            let has_timed_out =
                || console_lines_with(&paris, "did not get ticket root in time").len() == count;
            let ended = || {
                paris.wait_for_exit(Duration::ZERO).is_some()
                    || !console_lines_with(&paris, MOUNTED_MESSAGE).is_empty()
            };
            poll_until(GUEST_TIMEOUT, || (has_timed_out() || ended()).then_some(()));
            assert!(has_timed_out(), "{:#?}", console_lines_with(&paris, ""));
        };
        wait_for_timeouts(1);
        wait_for_console_line(
            &rome,
            "joined; nobody holds it; next: tierce tickets grant root --to rome",
        );
        type_in_shell(&paris, "exit");
        wait_for_timeouts(2);
        assert!(
            fs::read(self.root_image_path()).unwrap() == untouched,
            "root was written without a ticket"
        );
        type_in_shell(
            &paris,
            "until tierce tickets grant root --to paris --yes; do sleep 1; done; exit",
        );
        wait_for_console_line(&rome, "joined; paris holds it");
        paris.wait_for_shell().unwrap();
        [paris, rome]
    }

    pub(super) fn set_link_up(&self, site: usize, up: bool) {
        let (tap, state) = (format!("guest{}", site + 1), if up { "up" } else { "down" });
        self.lan.namespace().run_ip(&["link", "set", &tap, state]).unwrap();
    }

    /// Copies the root image, replays the copy's journal and checks the copy. No guest may have the
    /// root file system mounted.
    pub(super) fn fsck_root_image(&self) -> Result<(), String> {
        let copy = self.dir.path().join("copy.img");
        fs::copy(self.root_image_path(), &copy).unwrap();
        let e2fsck = |args: &[&str]| Command::new("e2fsck").args(args).arg(&copy).output();
        e2fsck(&["-p", "-E", "journal_only"]).unwrap();
        let out = e2fsck(&["-f", "-n"]).unwrap();
        if out.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&out.stdout).into()) }
    }

    /// True if the journal needs no recovery, so the last holder shut down cleanly.
    pub(super) fn is_root_cleanly_unmounted(&self) -> bool {
        !run_expecting_success(Command::new("dumpe2fs").arg("-h").arg(self.root_image_path()))
            .contains("needs_recovery")
    }
}

/// Waits until a shell answers on the console, and types a command.
fn type_in_shell(guest: &Guest, command: &str) {
    let before = console_lines_with(guest, "shell 42").len();
    let response = poll_until(GUEST_TIMEOUT, || {
        guest.type_on_console("echo shell $((6 * 7))").unwrap();
        poll_until(Duration::from_secs(3), || {
            (console_lines_with(guest, "shell 42").len() > before).then_some(())
        })
    });
    assert!(response.is_some(), "no shell: {:#?}", console_lines_with(guest, ""));
    guest.type_on_console(command).unwrap();
}

pub(super) fn wait_for_console_line(guest: &Guest, text: &str) -> MonoTime {
    guest.wait_for_console_line(text, GUEST_TIMEOUT).unwrap_or_else(|e| panic!("{e}")).0
}

pub(super) fn console_lines_with(guest: &Guest, needle: &str) -> Vec<String> {
    guest
        .console_lines()
        .into_iter()
        .map(|(_, line)| line)
        .filter(|line| line.contains(needle))
        .collect()
}

/// For each boot, the interval on the host's clock in which root may have been mounted.
#[derive(Debug, Default)]
pub(super) struct MountIntervals(Vec<(MonoTime, MonoTime)>);

impl MountIntervals {
    /// Powers the guest off if it still runs. If it had mounted root or been allowed to, records
    /// the interval from then until its exit, and returns true.
    pub(super) fn power_off_and_record(&mut self, guest: &Guest) -> bool {
        let _ = guest.power_off();
        let end = guest.wait_for_exit(GUEST_TIMEOUT).unwrap().exited_at;
        let is_mount_line = |(_, line): &(MonoTime, String)| {
            line.contains(MOUNT_ALLOWED_MESSAGE) || line.contains(MOUNTED_MESSAGE)
        };
        let interval =
            guest.console_lines().into_iter().find(is_mount_line).map(|(at, _)| (at, end));
        self.0.extend(interval);
        interval.is_some()
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn count_overlaps(&self) -> usize {
        let earlier = |n: usize| self.0[..n].iter().map(move |other| (self.0[n], *other));
        (0..self.0.len()).flat_map(earlier).filter(|(a, b)| a.0 < b.1 && b.0 < a.1).count()
    }
}
