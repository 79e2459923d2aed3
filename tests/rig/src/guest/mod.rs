//! Guests: machines with a kernel of their own, under QEMU.
//!
//! Namespaces share the host's kernel, so they cannot test a watchdog, a kernel panic or a reset. A
//! guest can. It runs Debian's kernel and busybox from memory, with KVM where that works and
//! emulated otherwise. `tests/guest.sh` downloads the kernel and busybox into the target directory
//! on first use.
//!
//! A [`GuestBuilder`] describes a guest, and [`GuestBuilder::boot`] starts it. A reset ends the
//! [`Guest`]. To simulate the reboot, call `boot` again on the same builder.
//!
//! An emulated boot costs seconds of CPU time, so most tests with guests are marked as ignored.
//! They have `guest` in their names, and `tests/run guests` runs them all. `TIERCE_CONSOLES=1`
//! prints the guests' consoles.

mod image;
mod running;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

pub use image::{GuestImage, Kernel};
pub use running::{ExitCause, Guest, GuestExit, SERIAL_SHELL_SCRIPT};

use crate::error::Result;
use crate::net::Namespace;

const QEMU_PATH: &str = "/usr/bin/qemu-system-x86_64";
const BRIDGE_NAME: &str = "guests";

/// Checks the CPU flags rather than `/dev/kvm`. Some cloud machines offer that device without
/// hardware virtualization, and a stock guest kernel hangs on it.
fn has_hardware_virtualization() -> bool {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    cpuinfo.split_whitespace().any(|flag| matches!(flag, "vmx" | "svm"))
}

/// Returns a kernel argument that tells the guest the host's TSC frequency. Without it the guest
/// would measure the frequency, which can be far off on a busy host and make its clock drift.
fn tsc_frequency_argument() -> Option<String> {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let bogomips = cpuinfo.lines().find(|line| line.starts_with("bogomips"))?;
    let twice_mhz: f64 = bogomips.rsplit(' ').next()?.parse().ok()?;
    Some(format!("tsc_early_khz={:.0}", twice_mhz * 500.0))
}

/// Disables kernel features that are slow under emulation, and turns a panic into a reset.
pub const KERNEL_ARGUMENTS: &str = "console=ttyS0 quiet panic=-1 mitigations=off rodata=off \
    cryptomgr.notests no_timer_check tsc=reliable init_on_alloc=0 audit=0 lsm=capability \
    ipv6.disable=1 8250.nr_uarts=2 iomem=relaxed nox2apic \
    initcall_blacklist=tracer_init_tracefs,trace_eval_init,\
    init_blk_tracer,init_kprobe_trace,ftrace_check_for_weak_functions,cubictcp_register,\
    load_system_certificate_list,crypto_kdf108_init,slab_sysfs_init,i8042_init";

/// A command for [`Guest::run_without_waiting`] that hangs the kernel, by making the local APIC
/// block every interrupt but the NMI. It first sleeps for half a second, so that pending console
/// output gets out.
pub const HANG_KERNEL_COMMAND: &str = "sleep 0.5; devmem 0xfee00080 32 0xf0";

/// Checks for root, QEMU and the image tools, and reports a skipped test if one is missing.
pub fn can_run_guests() -> bool {
    tierce_tests::skip::has_root_and_programs(&[
        QEMU_PATH,
        "/usr/bin/apt-get",
        "/usr/bin/strip",
        "/sbin/depmod",
    ])
}

/// The driver behind the guest's `/dev/watchdog`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogKind {
    /// An emulated Intel 6300ESB. It resets a guest whose kernel hangs, too.
    Hardware,
    /// The kernel's `softdog`.
    Software,
}

/// A network of guests and their host: a bridge in a namespace of its own.
#[derive(Clone, Debug)]
pub struct GuestLan {
    namespace: Arc<Namespace>,
}

impl GuestLan {
    /// The host's address, inside [`GuestLan::namespace`].
    pub const HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

    pub fn new() -> Result<Self> {
        let namespace = Namespace::new()?;
        // Set a fixed MAC address. A bridge otherwise takes one from its ports, and may change it
        // when a guest is added or removed.
        namespace.run_ip(&[
            "link",
            "add",
            BRIDGE_NAME,
            "address",
            "52:54:00:00:00:fe",
            "type",
            "bridge",
        ])?;
        namespace.run_ip(&[
            "address",
            "add",
            &format!("{}/24", Self::HOST_ADDRESS),
            "dev",
            BRIDGE_NAME,
        ])?;
        namespace.run_ip(&["link", "set", BRIDGE_NAME, "up"])?;
        Ok(Self { namespace: Arc::new(namespace) })
    }

    /// `number` must be between 1 and 253.
    pub fn guest_address(number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, number)
    }

    /// Sockets and programs on the host must be in this namespace to reach the guests.
    pub fn namespace(&self) -> &Arc<Namespace> {
        &self.namespace
    }

    /// Returns the name of the guest's TAP device, which is reused across boots.
    fn ensure_tap(&self, number: u8) -> Result<String> {
        let tap = format!("guest{number}");
        if self.namespace.run_ip(&["link", "show", &tap]).is_err() {
            self.namespace.run_ip(&["tuntap", "add", &tap, "mode", "tap"])?;
            self.namespace.run_ip(&["link", "set", &tap, "master", BRIDGE_NAME, "up"])?;
        }
        Ok(tap)
    }
}

/// Can be booted repeatedly, to simulate reboots of one machine.
#[derive(Clone, Debug)]
pub struct GuestBuilder {
    hostname: String,
    image: GuestImage,
    initramfs: Option<PathBuf>,
    memory_mib: u32,
    kernel_args: Vec<String>,
    disks: Vec<PathBuf>,
    watchdog: Option<WatchdogKind>,
    lan_and_guest_number: Option<(GuestLan, u8)>,
}

impl GuestBuilder {
    /// A guest with this host name, one processor, 256 MiB, and the programs of `image`.
    pub fn new(name: &str, image: GuestImage) -> Self {
        Self {
            hostname: name.to_owned(),
            image,
            initramfs: None,
            memory_mib: 256,
            kernel_args: tsc_frequency_argument().into_iter().collect(),
            disks: Vec::new(),
            watchdog: None,
            lan_and_guest_number: None,
        }
    }

    /// Boots this initramfs instead of the image. The initramfs must load the kernel modules and
    /// set the IP address itself. [`GuestBuilder::boot`] then does not wait for a shell: see
    /// [`Guest::wait_for_shell`].
    #[must_use]
    pub fn initramfs(mut self, path: &Path) -> Self {
        self.initramfs = Some(path.to_owned());
        self
    }

    /// The memory must hold the image twice, plus 100 MiB for the kernel.
    #[must_use]
    pub fn memory_mib(mut self, mib: u32) -> Self {
        self.memory_mib = mib;
        self
    }

    #[must_use]
    pub fn kernel_arg(mut self, argument: &str) -> Self {
        self.kernel_args.push(argument.to_owned());
        self
    }

    /// Adds a raw file or block device as `/dev/vda`, `/dev/vdb` and so on. The host and other
    /// guests may use it at the same time. It is opened with `O_DIRECT`.
    #[must_use]
    pub fn disk(mut self, path: &Path) -> Self {
        self.image = self.image.with_kernel_module("virtio_pci").with_kernel_module("virtio_blk");
        self.disks.push(path.to_owned());
        self
    }

    /// Adds `/dev/watchdog`.
    #[must_use]
    pub fn watchdog(mut self, kind: WatchdogKind) -> Self {
        self.image = self.image.with_kernel_module(match kind {
            WatchdogKind::Hardware => "i6300esb",
            WatchdogKind::Software => "softdog",
        });
        self.watchdog = Some(kind);
        self
    }

    /// Adds `eth0` on `lan`. Its IP address is what [`GuestLan::guest_address`] returns for
    /// `number`.
    #[must_use]
    pub fn network(mut self, lan: &GuestLan, number: u8) -> Self {
        self.image = self.image.with_kernel_module("virtio_pci").with_kernel_module("virtio_net");
        self.lan_and_guest_number = Some((lan.clone(), number));
        self
    }

    /// Starts the guest, and returns when its shell answers. With a custom initramfs, it returns as
    /// soon as QEMU runs.
    pub fn boot(&self) -> Result<Guest> {
        let kernel = Kernel::fetch()?;
        let dir = crate::create_temp_dir("guest")?;
        let mut script = vec![format!("hostname {}", self.hostname)];
        let mut qemu = Command::new(QEMU_PATH);
        if has_hardware_virtualization() {
            qemu.args(["-accel", "kvm"]);
        }
        qemu.args(["-accel", "tcg", "-cpu", "qemu64,+rdrand"])
            .args(["-machine", "pc,usb=off,smm=off,vmport=off", "-nodefaults", "-no-reboot"])
            .args(["-display", "none", "-m", &self.memory_mib.to_string()])
            .args(["-append", &format!("{KERNEL_ARGUMENTS} {}", self.kernel_args.join(" "))])
            .arg("-kernel")
            .arg(kernel.vmlinux_path());
        for disk in &self.disks {
            let file = disk.display().to_string().replace(',', ",,");
            let options = "format=raw,if=virtio,cache=none,file.locking=off,werror=report";
            qemu.args(["-drive", &format!("file={file},{options}")]);
        }
        if self.watchdog == Some(WatchdogKind::Hardware) {
            qemu.args(["-device", "i6300esb"]);
        }
        if let Some((lan, number)) = &self.lan_and_guest_number {
            let tap =
                format!("tap,id=n,ifname={},script=no,downscript=no", lan.ensure_tap(*number)?);
            let nic = format!("virtio-net-pci,netdev=n,romfile=,mac=52:54:00:00:00:{number:02x}");
            qemu.args(["-netdev", &tap, "-device", &nic]);
            lan.namespace.enter_on_spawn(&mut qemu)?;
            script.push(format!(
                "ifconfig eth0 {} netmask 255.255.255.0",
                GuestLan::guest_address(*number)
            ));
        }
        if let Some(initramfs) = &self.initramfs {
            qemu.arg("-initrd").arg(initramfs);
            return Guest::start(qemu, dir);
        }
        script.push(SERIAL_SHELL_SCRIPT.to_owned());
        let archive = dir.path().join("initramfs");
        self.image.write_initramfs(&script.join("\n"), &archive)?;
        qemu.arg("-initrd").arg(archive);
        let guest = Guest::start(qemu, dir)?;
        guest.wait_for_shell().map(|()| guest)
    }
}
