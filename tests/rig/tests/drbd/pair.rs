//! Two QEMU guests with ext4 on DRBD under one ticket. Their arbitrator runs on the host.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tierce_rig::builder::{ClusterBuilder, DaemonPlacement};
use tierce_rig::guest::{Guest, GuestBuilder, GuestImage, GuestLan, Kernel, SERIAL_SHELL_SCRIPT};
use tierce_rig::{ChildProcess, MonoTime, Programs};
use tierce_tests::wait::{Observation, Wait, ok_if};
use tierce_ticket::timing::Profile;

pub(super) const SITES: [&str; 2] = ["paris", "rome"];
const TIMEOUT: Duration = Duration::from_mins(3);
const FILE_SYSTEM_BYTES: usize = 14 << 20;

const DRBD_CONFIG: &str = r#"global { usage-count no; }
resource r0 {
  net { protocol C; ping-int 2; ping-timeout 30; connect-int 4; ko-count 2; }
  disk { fencing resource-and-stonith; c-plan-ahead 0; resync-rate 50M; }
  handlers { fence-peer "/usr/local/bin/tierce-driver drbd-fence-peer"; }
  volume 0 { device minor 0; disk /dev/vdb; meta-disk internal; }
  volume 99 { device minor 1; disk /dev/vdc; meta-disk internal; }
  on paris { address 10.78.0.1:7788; }
  on rome { address 10.78.0.2:7788; }
}
"#;

const TICKET_CONFIG: &str = r#"
[[ticket]]
name = "files"
mode = "auto"
one-move-per = "0s"
data = { driver = "drbd", max-loss = "0", params.resource = "r0", stuck-timeout = "3m" }
resource = [{ id = "files", agent = "ocf:test:files", start-timeout = "1m" }]
"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Replication,
    OtherAgent,
    Arbitrator,
}

#[derive(Clone, Debug)]
pub(super) struct Acknowledgement {
    pub(super) at: MonoTime,
    pub(super) site: usize,
    pub(super) id: String,
}

pub(super) struct DiskPair {
    guests: [Option<Guest>; 2],
    /// The time, the site and the text of the console lines of all finished boots.
    past_lines: Vec<(MonoTime, usize, String)>,
    /// The writes whose loss an operator has accepted.
    pub(super) abandoned_writes: BTreeSet<String>,
    _arbitrator: ChildProcess,
    lan: GuestLan,
    dir: TempDir,
}

/// A guest on a busy host can stall for seconds. `TIERCE_BUSY_HOST=1` triples the lease.
fn profile() -> Profile {
    if std::env::var_os("TIERCE_BUSY_HOST").is_some() { Profile::Cautious } else { Profile::Wan }
}

pub(super) fn lease() -> Duration {
    profile().timing().promise
}

fn run_on_host(dir: &Path, line: &str) -> String {
    let out = Command::new("sh").args(["-ec", line]).current_dir(dir).output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "{line}\n{stdout}{}", String::from_utf8_lossy(&out.stderr));
    stdout
}

fn write_initramfs(programs: &Programs, path: &Path) {
    let tools = fs::read_dir(Kernel::fetch().unwrap().dir().join("drbd")).unwrap();
    let ours = ["tierce", "tierce-agent", "tierce-guard", "tierce-driver"];
    let ours = ours.map(|name| programs.path(name).unwrap());
    let image = tools.map(|tool| tool.unwrap().path()).chain(ours);
    let image = image.fold(GuestImage::new(), GuestImage::with_program);
    ["virtio_pci", "virtio_blk", "virtio_net", "crc32c_generic", "ext4", "drbd"]
        .into_iter()
        .fold(image, GuestImage::with_kernel_module)
        .with_file("/etc/drbd.conf", DRBD_CONFIG)
        .with_file("/usr/lib/ocf/resource.d/test/files", include_str!("files.sh"))
        .with_file("/boot.sh", include_str!("boot.sh"))
        .write_initramfs(&format!("/boot.sh\n{SERIAL_SHELL_SCRIPT}"), path)
        .unwrap();
}

impl DiskPair {
    /// Returns when both guests run and have equal disks. Their agents have not started yet.
    pub(super) fn new() -> Self {
        let (dir, programs) = (tierce_rig::create_temp_dir("drbd").unwrap(), Programs::locate());
        let (programs, lan) = (programs.unwrap(), GuestLan::new().unwrap());
        let addresses = [1, 2, 254].map(|n| format!("10.77.0.{n}:9930").parse().unwrap());
        let builder =
            ClusterBuilder::new("shop", &profile().to_string()).standard_members(&addresses);
        let builder = builder.with_guard_settings("sysrq", &[]).append_toml(TICKET_CONFIG);
        let configs = SITES.map(|site| builder.render_agent_config(site));
        let builder = builder.placement(DaemonPlacement::Loopback, dir.path());
        builder.enroll_members(&programs).unwrap();
        run_on_host(dir.path(), &format!("mkfs.ext4 -q fs {}k", FILE_SYSTEM_BYTES >> 10));
        for (site, config) in SITES.iter().zip(configs) {
            fs::write(dir.path().join(site).join("agent.toml"), config).unwrap();
            let make_disks = format!(
                "mkdir -p {site}.d/drbd; mv {site} {site}.d/tierce; chmod 700 {site}.d/tierce
                mkfs.ext4 -q -d {site}.d {site}.state 512M
                cp fs {site}.data; truncate -s 16M {site}.data; truncate -s 4M {site}.stamp"
            );
            run_on_host(dir.path(), &make_disks);
        }
        write_initramfs(&programs, &dir.path().join("initramfs"));
        let mut daemon = builder.daemon_command(&programs, "zurich").unwrap();
        lan.namespace().enter_on_spawn(&mut daemon).unwrap();
        let mut pair = Self {
            guests: [None, None],
            past_lines: Vec::new(),
            abandoned_writes: BTreeSet::new(),
            _arbitrator: ChildProcess::spawn(&mut daemon, &dir.path().join("zurich.log")).unwrap(),
            lan,
            dir,
        };
        pair.repair();
        for site in 0..2 {
            pair.run(site, "drbdadm create-md --force r0 && drbdadm up r0");
        }
        pair.wait_for_output(0, "drbdadm cstate r0", "Connected\nConnected");
        pair.run(0, "for v in 0 99; do drbdadm new-current-uuid --clear-bitmap r0/$v; done");
        pair
    }

    pub(super) fn start_agents_and_grant(&self) {
        for site in 0..2 {
            self.run(site, "touch /var/lib/is-set-up; sync");
            self.guest(site).spawn_in_background("setsid tierce-agent run").unwrap();
        }
        Self::wait("the grant", || {
            self.guest(0).run("tierce tickets grant files --to paris --yes")
        });
    }

    fn disk_path(&self, site: usize, kind: &str) -> PathBuf {
        self.dir.path().join(SITES[site]).with_extension(kind)
    }

    pub(super) fn guest(&self, site: usize) -> &Guest {
        self.guests[site].as_ref().unwrap()
    }

    pub(super) fn try_run(&self, site: usize, command: &str) -> (i32, String) {
        self.guest(site).run_with_status(command).unwrap_or_else(|e| (-1, e.to_string()))
    }

    pub(super) fn run(&self, site: usize, command: &str) -> String {
        let (status, output) = self.try_run(site, command);
        assert_eq!(status, 0, "at {}: {command}\n{output}", SITES[site]);
        output
    }

    pub(super) fn wait<O: Observation>(what: &str, poll: impl FnMut() -> O) -> O::Value {
        Wait::new(what, TIMEOUT).with_interval(Duration::from_secs(1)).until(poll)
    }

    pub(super) fn wait_for_output(&self, site: usize, command: &str, text: &str) -> String {
        Self::wait(&format!("`{command}` prints {text:?} at {}", SITES[site]), || {
            ok_if(self.try_run(site, command).1, |output| output.contains(text))
        })
    }

    /// Does nothing if the guest is off.
    pub(super) fn power_off(&mut self, site: usize) {
        if let Some(guest) = self.guests[site].take() {
            let _ = guest.power_off(); // it may have been reset
            guest.wait_for_exit(TIMEOUT).unwrap();
            let lines = guest.console_lines().into_iter();
            self.past_lines.extend(lines.map(|(at, line)| (at, site, line)));
        }
    }

    /// Restores all links, and boots the guests that are off.
    pub(super) fn repair(&mut self) {
        let mut booting = Vec::new();
        for (site, name) in SITES.into_iter().enumerate() {
            if self.guests[site].as_ref().is_some_and(|g| g.wait_for_exit(Duration::ZERO).is_none())
            {
                self.try_run(site, "arp -n | awk -F'[()]' '/PERM/ {print $2}' | xargs -rn1 arp -d");
                continue;
            }
            self.power_off(site);
            let builder = GuestBuilder::new(name, GuestImage::new())
                .initramfs(&self.dir.path().join("initramfs"))
                .memory_mib(768)
                .network(&self.lan, site as u8 + 1)
                .kernel_arg(&format!("norandmaps SITE={name} NUMBER={}", site + 1));
            let disks = ["state", "data", "stamp"].map(|kind| self.disk_path(site, kind));
            let builder = disks.iter().fold(builder, |builder, disk| builder.disk(disk));
            self.guests[site] = Some(builder.boot().unwrap());
            booting.push(site);
        }
        for site in booting {
            self.guest(site).wait_for_shell().unwrap();
        }
    }

    /// Drops the packets that `site` sends on these paths, by means of a wrong hardware address.
    pub(super) fn cut(&self, site: usize, routes: &[Route]) {
        self.run(site, &Self::cut_command(site, routes));
    }

    pub(super) fn cut_command(site: usize, routes: &[Route]) -> String {
        let commands = routes.iter().map(|route| {
            let address = match route {
                Route::Replication => format!("10.78.0.{}", 2 - site),
                Route::OtherAgent => format!("10.77.0.{}", 2 - site),
                Route::Arbitrator => GuestLan::HOST_ADDRESS.to_string(),
            };
            format!("arp -s {address} 02:00:00:00:00:01")
        });
        commands.collect::<Vec<_>>().join(" && ")
    }

    /// The console lines of all boots, oldest first.
    pub(super) fn console_lines(&self) -> Vec<(MonoTime, usize, String)> {
        let mut lines = self.past_lines.clone();
        for (site, guest) in self.guests.iter().enumerate() {
            let current = guest.iter().flat_map(Guest::console_lines);
            lines.extend(current.map(|(at, line)| (at, site, line)));
        }
        lines.sort_by_key(|line| line.0);
        lines
    }

    pub(super) fn print_console_tail(&self, line_count: usize) {
        let lines = self.console_lines();
        let lines: Vec<_> = lines.iter().filter(|line| !line.2.contains("<ack ")).collect();
        for (at, site, line) in &lines[lines.len().saturating_sub(line_count)..] {
            println!("{at} {}: {line}", SITES[*site]);
        }
    }

    pub(super) fn acknowledgements(&self) -> Vec<Acknowledgement> {
        let parse = |(at, site, line): (MonoTime, usize, String)| {
            let id = line.split_once("<ack ")?.1.split_once('>')?.0.to_owned();
            // A message of the kernel can land in the middle of the line.
            let is_whole = id.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
            is_whole.then_some(Acknowledgement { at, site, id })
        };
        self.console_lines().into_iter().filter_map(parse).collect()
    }

    /// Returns the first write after `start` that `site`, or any site, has acknowledged.
    pub(super) fn wait_for_write(&self, site: Option<usize>, start: MonoTime) -> Acknowledgement {
        Self::wait(&format!("a write at {:?}", site.map(|site| SITES[site])), || {
            let mut writes = self.acknowledgements().into_iter();
            writes.find(|write| write.at > start && site.is_none_or(|site| site == write.site))
        })
    }

    /// Waits until one site writes and the other could take over. Returns the former.
    pub(super) fn wait_until_healthy(&self) -> usize {
        Self::wait("a synchronous standby", || {
            let holder = self.wait_for_write(None, MonoTime::now()).site;
            // An emulated `tierce status` is costly, so the cheap conditions come first.
            let command = "[ -e /run/tierce-drbd/r0/awaits-peer ] &&
                [ $(grep -c UpToDate/UpToDate /proc/drbd) = 2 ] && tierce status";
            let is_healthy = |text: &String| {
                text.contains("synchronous") && text.contains("\nnext: nothing to do")
            };
            ok_if(self.try_run(holder, command).1, is_healthy).map(|_| holder)
        })
    }

    /// Checks that both disks are equal, pass `e2fsck`, and have each acknowledged write. Returns
    /// the number of those writes.
    pub(super) fn verify_disks(&self, holder: usize) -> usize {
        let writes = self.acknowledgements();
        self.run(holder, "fsfreeze --freeze /mnt");
        let images = [0, 1].map(|site| fs::read(self.disk_path(site, "data")).unwrap());
        self.run(holder, "fsfreeze --unfreeze /mnt");
        let [first, second] = images.each_ref().map(|image| &image[..FILE_SYSTEM_BYTES]);
        assert!(first == second, "the disks differ");
        fs::write(self.dir.path().join("copy"), first).unwrap();
        run_on_host(self.dir.path(), "e2fsck -fn copy");
        let log = run_on_host(self.dir.path(), "debugfs -R 'cat /log' copy");
        let stored: BTreeSet<_> = log.lines().collect();
        let is_lost =
            |id: &&String| !stored.contains(&***id) && !self.abandoned_writes.contains(*id);
        let lost: Vec<_> = writes.iter().map(|write| &write.id).filter(is_lost).collect();
        assert!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
        writes.len()
    }
}

impl Drop for DiskPair {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_console_tail(400);
            for site in (0..2).filter(|site| self.guests[*site].is_some()) {
                println!("{}", self.try_run(site, "cat /proc/drbd; tierce status").1);
            }
        }
    }
}
