//! Tests fencing with real kernel crashes. Some nodes are virtual machines (guests) with a crash
//! kernel, and the others run on the host.
//!
//! The fence agent is a script that only records the requested actions, and the test performs them.
//! The tests print the figures of docs/evidence/crash-dumps.md.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tierce_cib::canonical::on_disk_digest;
use tierce_cib::xml::Document;
use tierce_cluster::settings::NodeSettings;
use tierce_guard_client::GuardMode;
use tierce_rig::cluster::node_settings;
use tierce_rig::guest::{
    Guest, GuestBuilder, GuestImage, GuestLan, HANG_KERNEL_COMMAND, KERNEL_ARGUMENTS, Kernel,
};
use tierce_rig::{LineFollower, MonoTime, Programs, poll_until};

const NODE_BINARY: &str = env!("CARGO_BIN_EXE_tierce-site-node");
const KEXEC_PATH: &str = "/sbin/kexec";
const MAKEDUMPFILE_PATH: &str = "/usr/bin/makedumpfile";
const FENCE_KDUMP_PATH: &str = "/usr/sbin/fence_kdump";
const GUEST_WAIT_TIMEOUT: Duration = Duration::from_mins(4);
/// The fencing must wait this long for the first crash announcement, because the crash kernel boots
/// slowly under emulation.
const LONG_CRASH_GRACE_PERIOD_TOML: &str = "grace-ms = 200000";
const CRASH_KERNEL_COMMAND: &str = "echo c >/proc/sysrq-trigger";

const FENCE_AGENT_SCRIPT: &str = r#"#!/bin/sh
cd "${0%/*}" && eval "$(grep -E '^(action|nodename)=')"
case $action in
metadata) echo '<resource-agent name="fence_guest"><parameters><parameter name="status_after"/>
	</parameters><actions><action name="on"/><action name="off"/><action name="status"/>
	<action name="monitor"/><action name="diag"/></actions></resource-agent>' ;;
status) if [ -e "$nodename.off" ]; then echo Status: OFF; exit 2; else echo Status: ON; fi ;;
off) touch "$nodename.off"; echo Status: OFF ;;
on | diag) touch "$nodename.$action" ;;
esac
"#;

/// The cluster is asymmetric, so that no node starts or monitors the fence device.
const INITIAL_CIB: &str = concat!(
    r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="9" num_updates="0">"#,
    r#"
<configuration><crm_config><cluster_property_set id="o">
<nvpair id="o1" name="startup-fencing" value="false"/>
<nvpair id="o3" name="symmetric-cluster" value="false"/>
<nvpair id="o2" name="stonith-timeout" value="10min"/></cluster_property_set></crm_config><nodes/>
<resources><primitive id="bmc" class="stonith" type="fence_guest"><instance_attributes id="p">
<nvpair id="p1" name="pcmk_host_list" value="n1 n2"/></instance_attributes>
</primitive></resources><constraints/></configuration><status/></cib>"#,
);

fn has_prerequisites() -> bool {
    tierce_rig::guest::can_run_guests()
        && tierce_rig::has_root_and_programs(&[KEXEC_PATH, MAKEDUMPFILE_PATH, FENCE_KDUMP_PATH])
}

fn tierce_dump_path() -> PathBuf {
    Programs::locate().unwrap().path("tierce-dump").unwrap()
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A site whose first `guest_count` nodes are virtual machines. Another `guest_count + 1` nodes run
/// on the host, so the site keeps its quorum when all guests crash.
struct GuestSite {
    _host_nodes: Vec<KillOnDrop>,
    guest_count: u8,
    lan: GuestLan,
    temp_dir: TempDir,
}

impl GuestSite {
    fn new(guests: u8) -> Self {
        let (lan, dir) = (GuestLan::new().unwrap(), tierce_rig::create_temp_dir("dumps").unwrap());
        let site = Self { _host_nodes: Vec::new(), guest_count: guests, lan, temp_dir: dir };
        tierce_rig::sites::write_secret_key(&site.temp_path("key"), [7; 32]).unwrap();
        fs::write(site.temp_path("fence_guest"), FENCE_AGENT_SCRIPT).unwrap();
        fs::set_permissions(site.temp_path("fence_guest"), fs::Permissions::from_mode(0o755))
            .unwrap();
        let log =
            fs::File::options().append(true).create(true).open(site.temp_path("log")).unwrap();
        let start = |n: u8| {
            let (file, state_dir) =
                (site.temp_path(&format!("n{n}.toml")), site.temp_path(&format!("n{n}")));
            site.settings_of_node(n, site.temp_dir.path()).write(&file).unwrap();
            fs::create_dir(&state_dir).unwrap();
            fs::write(state_dir.join("cib.xml"), INITIAL_CIB).unwrap();
            let digest = on_disk_digest(Document::parse(INITIAL_CIB).unwrap().root());
            fs::write(state_dir.join("cib.xml.sig"), digest).unwrap();
            let mut node = Command::new(NODE_BINARY);
            node.arg("run").arg(file).stderr(log.try_clone().unwrap());
            // `wait_for_fencing_verdict` reads the verdict from a debug line.
            node.env("TIERCE_LOG", "info,tierce_cluster::task::fencing=debug");
            node.env("TIERCE_LOG_FORMAT", "json");
            site.lan.namespace().enter_on_spawn(&mut node).unwrap();
            KillOnDrop(node.spawn().unwrap())
        };
        let hosts = (guests + 1..=2 * guests + 1).map(start).collect();
        Self { _host_nodes: hosts, ..site }
    }

    fn temp_path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    fn settings_of_node(&self, n: u8, dir: &Path) -> NodeSettings {
        let (name, nodes) = (format!("n{n}"), usize::from(2 * self.guest_count + 1));
        let mut file = node_settings((n - 1).into(), 0..nodes, &dir.join(&name), &dir.join("key"));
        for (node, id) in file.nodes.iter_mut().zip(1..) {
            let ip = if id <= self.guest_count {
                GuestLan::guest_address(id)
            } else {
                GuestLan::HOST_ADDRESS
            };
            node.name = format!("n{id}");
            node.addresses = vec![format!("{ip}:54{id}1").parse().unwrap()];
        }
        file.control_socket = dir.join(format!("{name}.sock"));
        file.guard.last_resort = GuardMode::Off;
        NodeSettings {
            node: name,
            fence_agent_dir: Some(dir.to_owned()),
            token_ms: Some(3_000),
            ..file
        }
    }

    /// Places the node's settings, key and fence agent in the guest's `/site`.
    fn guest_builder(&self, n: u8, image: GuestImage, dump: &str) -> GuestBuilder {
        let dump = Some(toml::from_str(&format!("drain-ms = 1000\n{dump}")).unwrap());
        let settings =
            toml::to_string(&NodeSettings { dump, ..self.settings_of_node(n, Path::new("/site")) })
                .unwrap();
        let image = image
            .with_file("/site/node.toml", settings)
            .with_file("/site/fence_guest", FENCE_AGENT_SCRIPT);
        let image = image.with_file("/site/key", fs::read(self.temp_path("key")).unwrap());
        GuestBuilder::new(&format!("n{n}"), image)
            .network(&self.lan, n)
            .kernel_arg("unknown_nmi_panic")
    }

    /// Boots guest `n` with a minimal initramfs for its crash kernel, and waits until the node has
    /// published the key of its crash announcements.
    fn boot_guest(&self, n: u8, dump: &str) -> Guest {
        let script = format!(
            "tierce-dump announce & sleep 1
            echo NETWORK; ifconfig eth0 {} netmask 255.255.255.0
            makedumpfile -F -d 31 /proc/vmcore >/dev/null && sleep 5 && echo COMPLETE
            tierce-dump done; sleep 1000",
            GuestLan::guest_address(n)
        );
        let image =
            GuestImage::new().with_program(tierce_dump_path()).with_program(MAKEDUMPFILE_PATH);
        image
            .with_kernel_module("virtio_pci")
            .with_kernel_module("virtio_net")
            .write_initramfs(&script, &self.temp_path("img"))
            .unwrap();
        let loader = format!(
            "#!/bin/sh\nkexec -p -u; kexec -p -i /vmlinuz --initrd=/dump.img \
             --append='{KERNEL_ARGUMENTS} nr_cpus=1 reset_devices nokaslr'"
        );
        let image = (GuestImage::new()
            .with_program(NODE_BINARY)
            .with_program(tierce_dump_path())
            .with_program(KEXEC_PATH))
        .with_file("/vmlinuz", fs::read(Kernel::fetch().unwrap().bzimage_path()).unwrap())
        .with_file("/dump.img", fs::read(self.temp_path("img")).unwrap())
        .with_file("/usr/local/bin/kdump-config", loader);
        let builder =
            self.guest_builder(n, image, dump).memory_mib(512).kernel_arg("crashkernel=160M");
        let guest = builder.boot().unwrap();
        guest.run("chmod 600 /site/key; kdump-config load").unwrap();
        guest.spawn_in_background("tierce-site-node run /site/node.toml").unwrap();
        self.wait_for_crash_announcement_key(n, &guest, "");
        guest
    }

    /// Waits until node `n` has published a new key for its crash announcements, which shows as a
    /// `tierce-boot` attribute that differs from `old`. Returns the attribute's new value.
    fn wait_for_crash_announcement_key(&self, n: u8, guest: &Guest, old: &str) -> String {
        let poll = || {
            std::thread::sleep(Duration::from_millis(500));
            let mut query = Command::new(NODE_BINARY);
            query
                .arg("ask")
                .arg(self.temp_path(&format!("n{}.toml", self.guest_count + 1)))
                .arg("cib");
            let cib = Document::parse(String::from_utf8(query.output().ok()?.stdout).ok()?).ok()?;
            let published = tierce_cluster::findings::transient_attributes(&cib, &format!("n{n}"));
            assert!(
                !published.contains_key("tierce-fault-dump"),
                "{published:?} {}",
                self.format_diagnostics(guest)
            );
            published.get("tierce-boot").map(ToString::to_string).filter(|boot| boot != old)
        };
        let boot = poll_until(GUEST_WAIT_TIMEOUT, poll)
            .unwrap_or_else(|| panic!("no key: {}", self.format_diagnostics(guest)));
        std::thread::sleep(Duration::from_secs(2)); // Lets the other nodes start listening.
        boot
    }

    fn read_host_nodes_log(&self) -> String {
        fs::read_to_string(self.temp_path("log")).unwrap()
    }

    fn format_diagnostics(&self, guest: &Guest) -> String {
        let console: Vec<String> =
            guest.console_lines().into_iter().map(|(_, line)| line).collect();
        format!("{}\n--- the guest\n{}", self.read_host_nodes_log(), console.join("\n"))
    }

    /// Returns the time at which the fencing verdict appeared, and its log line.
    fn wait_for_fencing_verdict(&self, n: u8, guest: &Guest) -> (MonoTime, String) {
        let (mut log, node) =
            (LineFollower::from_start(self.temp_path("log")), format!(r#""node":"n{n}""#));
        let is_verdict = |line: &String| line.contains(r#""verdict""#) && line.contains(&node);
        let line =
            poll_until(GUEST_WAIT_TIMEOUT, || log.read_new_lines().into_iter().find(is_verdict));
        (
            MonoTime::now(),
            line.unwrap_or_else(|| panic!("no verdict: {}", self.format_diagnostics(guest))),
        )
    }

    /// Returns the time at which the fence agent's marker file appeared.
    fn wait_for_fence_action(&self, n: u8, action: &str, guest: &Guest) -> MonoTime {
        let file = self.temp_path(&format!("n{n}.{action}"));
        let observed_at = poll_until(GUEST_WAIT_TIMEOUT, || file.exists().then(MonoTime::now));
        observed_at.unwrap_or_else(|| panic!("no {action}: {}", self.format_diagnostics(guest)))
    }

    /// Checks that the crash is proved, and that the power stays on until the dump is complete.
    fn assert_crash_proved_and_dumped(&self, n: u8, guest: &Guest) {
        let (proved, line) = self.wait_for_fencing_verdict(n, guest);
        assert!(line.contains("Crashed"), "{}", self.format_diagnostics(guest));
        let off = self.wait_for_fence_action(n, "off", guest);
        let complete = guest.wait_for_console_line("COMPLETE", Duration::ZERO).unwrap().0;
        assert!(complete < off, "{}", self.format_diagnostics(guest));
        self.wait_for_fence_action(n, "on", guest);
        let network = guest.wait_for_console_line("NETWORK", Duration::ZERO).unwrap().0;
        let (proof, off, cpu) =
            (proved.ms_since(network), off.ms_since(complete), guest.cpu_time());
        println!("proof {proof:.0} ms after the network; off {off:.0} ms after its end; {cpu:.0?}");
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn crashed_node_is_proved_dead_and_stays_powered_until_dump_ends() {
    if !has_prerequisites() {
        return;
    }
    let site = GuestSite::new(1);
    let guest = site.boot_guest(1, LONG_CRASH_GRACE_PERIOD_TOML);
    // Reload the crash kernel as the distribution's tools do. That discards its key, so the node
    // must install and publish a new one.
    let first = site.wait_for_crash_announcement_key(1, &guest, "");
    guest.run("kdump-config reload").unwrap();
    site.wait_for_crash_announcement_key(1, &guest, &first);
    assert_eq!(guest.run("ls /run/tierce-dump").unwrap(), "", "no copy of the key stays");
    assert_eq!(
        guest.run_with_status("tierce-dump announce").unwrap().0,
        1,
        "this kernel has not crashed"
    );

    let mut peer = Command::new(FENCE_KDUMP_PATH);
    peer.args(["-o", "off", "-t", "200", "-n", &GuestLan::guest_address(1).to_string()])
        .stdout(Stdio::null());
    site.lan.namespace().enter_on_spawn(&mut peer).unwrap();
    let mut peer = KillOnDrop(peer.spawn().unwrap());
    guest.run_without_waiting(CRASH_KERNEL_COMMAND).unwrap();
    site.assert_crash_proved_and_dumped(1, &guest);
    assert!(peer.0.wait().unwrap().success(), "fence_kdump must also receive the announcement");
}

/// Returns `0..n` for a test that repeats `n` times. `n` is `TIERCE_ROUNDS`, or 10 if that is
/// unset.
fn repetition_range() -> std::ops::Range<u32> {
    0..std::env::var("TIERCE_ROUNDS").map_or(10, |rounds| rounds.parse().unwrap())
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn simultaneous_crashes_are_both_proved() {
    for _ in repetition_range().step_by(2).filter(|_| has_prerequisites()) {
        let site = GuestSite::new(2);
        let guests = [1, 2].map(|n| (n, site.boot_guest(n, LONG_CRASH_GRACE_PERIOD_TOML)));
        for (_, guest) in &guests {
            guest.inject_nmi().unwrap();
        }
        std::thread::scope(|scope| {
            for (n, guest) in &guests {
                scope.spawn(|| site.assert_crash_proved_and_dumped(*n, guest));
            }
        });
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn hard_locked_node_dumps_after_nmi() {
    for _ in repetition_range().filter(|_| has_prerequisites()) {
        let site = GuestSite::new(1);
        let guest = site.boot_guest(1, "nmi = true\ngrace-ms = 60000");
        guest.run_without_waiting(HANG_KERNEL_COMMAND).unwrap();
        site.wait_for_fence_action(1, "diag", &guest);
        guest.inject_nmi().unwrap();
        site.assert_crash_proved_and_dumped(1, &guest);
    }
}

#[test]
#[ignore = "by hand: tests/run guests"]
fn powered_off_node_is_fenced_without_grace_period() {
    if !has_prerequisites() {
        return;
    }
    let site = GuestSite::new(1);
    let guest = site.boot_guest(1, LONG_CRASH_GRACE_PERIOD_TOML);
    fs::write(site.temp_path("n1.off"), "").unwrap();
    guest.power_off().unwrap();
    let cut = MonoTime::now();
    let (proved, line) = site.wait_for_fencing_verdict(1, &guest);
    println!("{line}");
    assert!(line.contains("PowerOff") && proved.duration_since(cut) < Duration::from_mins(1));
}

/// Uses Debian's real `kdump-config`, initramfs and dump service together with Tierce's systemd
/// unit, instead of the minimal crash kernel image of the other tests.
#[test]
#[ignore = "by hand: tests/run guests"]
fn debians_kdump_tools_announce_the_crash_and_save_the_dump() {
    if !has_prerequisites() {
        return;
    }
    let site = GuestSite::new(1);
    let disk = site.temp_path("disk");
    let mut build_root =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/deploy/kdump-root.sh"));
    build_root
        .arg(&disk)
        .arg(Kernel::fetch().unwrap().dir())
        .arg(NODE_BINARY)
        .arg(tierce_dump_path());
    assert!(build_root.status().unwrap().success());
    let image = GuestImage::new().with_kernel_module("crc32c_generic").with_kernel_module("ext4");
    let builder =
        site.guest_builder(1, image, LONG_CRASH_GRACE_PERIOD_TOML).disk(&disk).memory_mib(768);
    let builder = builder.kernel_arg("crashkernel=256M root=/dev/vda net.ifnames=0 fsck.mode=skip");
    let guest = builder.boot().unwrap();
    guest.run("mkdir /mnt; mount -t ext4 /dev/vda /mnt").unwrap();
    guest.run("for d in dev proc sys; do mount -o bind /$d /mnt/$d; done").unwrap();
    guest
        .run("chmod 600 /site/key; cp -a /site /mnt; chroot /mnt /sbin/kdump-config load")
        .unwrap();
    let node = "chroot /mnt /usr/bin/tierce-site-node run /site/node.toml";
    guest.spawn_in_background(&format!("PATH=/usr/sbin:/usr/bin:/bin {node}")).unwrap();
    site.wait_for_crash_announcement_key(1, &guest, "");
    guest.run("sync").unwrap();
    let crashed = guest.run_without_waiting(CRASH_KERNEL_COMMAND).unwrap();
    let (proved, line) = site.wait_for_fencing_verdict(1, &guest);
    assert!(line.contains("Crashed"), "{}", site.format_diagnostics(&guest));
    let end = guest
        .wait_for_exit(GUEST_WAIT_TIMEOUT)
        .unwrap_or_else(|| panic!("no reboot: {}", site.format_diagnostics(&guest)));
    guest.wait_for_console_line("saved vmcore", Duration::ZERO).unwrap();
    assert!(!site.temp_path("n1.off").exists());
    println!(
        "proof {:.1?}, reboot {:.1?} after the crash",
        proved.duration_since(crashed),
        end.exited_at.duration_since(crashed)
    );
}
