//! Anonymous network namespaces. The kernel frees one when no process or file descriptor refers to
//! it any more.

use std::fs::{File, OpenOptions};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::sched::{CloneFlags, setns, unshare};

use crate::error::{Result, RigError};
use crate::limits::{INTERFACE_TX_QUEUE_LEN, TUN_INTERFACE};

#[derive(Debug)]
pub struct Namespace {
    fd: OwnedFd,
}

impl Namespace {
    /// The namespace contains only the loopback interface, which is up.
    pub fn new() -> Result<Self> {
        let creator = std::thread::spawn(|| -> std::io::Result<File> {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        });
        let handle = creator.join().unwrap_or_else(|_| Err(std::io::ErrorKind::Other.into()));
        let handle = handle.map_err(RigError::io("creating a network namespace"))?;
        let namespace = Self { fd: handle.into() };
        namespace.run_ip(&["link", "set", "lo", "up"])?;
        Ok(namespace)
    }

    /// Runs `work` on a temporary thread. Sockets that it creates stay in the namespace.
    pub fn run_inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&self.fd, CloneFlags::CLONE_NEWNET)
                    .map_err(RigError::io("entering a network namespace"))?;
                Ok(work())
            });
            inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Runs iproute2's `ip` in the namespace.
    pub fn run_ip(&self, args: &[&str]) -> Result<()> {
        let mut command = Command::new("ip");
        command.args(args);
        self.enter_on_spawn(&mut command)?;
        let context = format!("ip {} (package iproute2)", args.join(" "));
        crate::proc::require_success(context, command.output()).map(drop)
    }

    pub fn enter_on_spawn(&self, command: &mut Command) -> Result<()> {
        let handle =
            self.fd.try_clone().map_err(RigError::io("duplicating a namespace descriptor"))?;
        // SAFETY: runs in the child between fork and exec; one system call on an open handle.
        unsafe {
            command.pre_exec(move || Ok(setns(&handle, CloneFlags::CLONE_NEWNET)?));
        }
        Ok(())
    }

    /// Both ends are brought up, without addresses.
    pub fn connect_veth(&self, name: &str, peer: &Self, peer_name: &str) -> Result<()> {
        // The namespace has no name, so `ip` identifies it by the ID of a thread inside.
        peer.run_inside(|| {
            let thread = nix::unistd::gettid().to_string();
            let pair = ["link", "add", name, "type", "veth", "peer", "name", peer_name];
            self.run_ip(&[&pair[..], &["netns", &thread]].concat())
        })??;
        self.run_ip(&["link", "set", name, "up"])?;
        peer.run_ip(&["link", "set", peer_name, "up"])
    }

    /// Creates `TUN_INTERFACE`, assigns `address`/24 and brings it up.
    pub(super) fn open_tun(&self, address: Ipv4Addr) -> Result<File> {
        let tun = self.run_inside(|| open_tun_tap_device(TUN_INTERFACE, libc::IFF_TUN))?;
        let tun = tun.map_err(RigError::io("/dev/net/tun"))?;
        let queue = INTERFACE_TX_QUEUE_LEN.to_string();
        self.run_ip(&["address", "add", &format!("{address}/24"), "dev", TUN_INTERFACE])?;
        self.run_ip(&["link", "set", TUN_INTERFACE, "txqueuelen", &queue, "up"])?;
        Ok(tun)
    }

    /// The device is brought up without addresses.
    pub(super) fn open_tap(&self, name: &str) -> Result<File> {
        let tap = self.run_inside(|| open_tun_tap_device(name, libc::IFF_TAP))?;
        let tap = tap.map_err(RigError::io("/dev/net/tun"))?;
        self.run_ip(&[
            "link",
            "set",
            name,
            "txqueuelen",
            &INTERFACE_TX_QUEUE_LEN.to_string(),
            "up",
        ])?;
        Ok(tap)
    }
}

fn open_tun_tap_device(name: &str, kind: libc::c_int) -> std::io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open("/dev/net/tun")?;
    // SAFETY: all-zero bytes are a valid `ifreq`, which is plain numbers.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes().take(libc::IFNAMSIZ - 1)) {
        *to = from.cast_signed();
    }
    request.ifr_ifru.ifru_flags = (kind | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the file is /dev/net/tun and the request lives through the call.
    let status = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if status < 0 { Err(std::io::Error::last_os_error()) } else { Ok(file) }
}
