//! Runs in the crash kernel, and tells the other nodes that it does.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_kdump::{Message, Stage};
use tierce_remedy::Tierce;

use crate::identity::{Identity, PLACES};

/// The memory of the kernel that has crashed. Only a crash kernel has this file.
const VMCORE: &str = "/proc/vmcore";
/// The pause between two announcements.
const PAUSE: Duration = Duration::from_millis(200);
/// Progress is measured at every so many announcements, because that reads much of `/proc`.
const MEASURE_EVERY: u64 = 5;
/// How often the end is announced.
const REPEATS: usize = 3;
/// Where Pacemaker's `fence_kdump` listens.
const FENCE_KDUMP_PORT: u16 = 7410;
/// Its datagram: a magic number and the version, in the machine's byte order.
const FENCE_KDUMP: [u32; 2] = [0x1B30_2A40, 1];

/// Announces the crash until the machine ends. It may start before the network is up.
pub(crate) fn dumping() -> io::Result<()> {
    let own = identity()?;
    let mut writers = BTreeMap::new();
    for round in 1.. {
        send(&own, Stage::Dumping, writers.values().sum());
        if round % MEASURE_EVERY == 0 {
            writers.extend(written_by_readers_of(Path::new(VMCORE)));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Announces that the machine may lose its power now.
pub(crate) fn ended() -> io::Result<()> {
    let own = identity()?;
    nix::unistd::sync();
    for _ in 0..REPEATS {
        send(&own, Stage::Ended, 0);
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

fn identity() -> io::Result<Identity> {
    if !Path::new(VMCORE).exists() {
        return Err(io::Error::other(
            "this is no crash kernel; nothing was sent; see docs/crash-dumps.md",
        ));
    }
    let text = PLACES.iter().find_map(|place| fs::read_to_string(place).ok());
    text.as_deref().and_then(Identity::parse).ok_or_else(|| {
        io::Error::other(format!(
            "this crash kernel has no key; nothing was sent; after the reboot: {}",
            Tierce::Doctor
        ))
    })
}

fn send(own: &Identity, stage: Stage, written: u64) {
    let uptime = tierce_sys::clock::monotonic();
    let signed =
        Message { node: &own.node, boot: &own.boot, stage, uptime, written }.sign(&own.key);
    let plain = FENCE_KDUMP.map(u32::to_ne_bytes).concat();
    for peer in &own.peers {
        // Each peer has a new socket, so datagrams that wait for a dead one hold up no other.
        let any = if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // Sending fails until the network is up.
        let _ = UdpSocket::bind(any).and_then(|socket| {
            socket.send_to(&signed, peer)?;
            socket.send_to(&plain, SocketAddr::new(peer.ip(), FENCE_KDUMP_PORT))
        });
    }
}

/// The bytes that each process has written that has this file open. That measures a dump's
/// progress, whether it goes to a disk, a pipe or the network.
fn written_by_readers_of(file: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    entries(Path::new("/proc")).filter_map(move |process| {
        process.file_name().to_str()?.parse::<u32>().ok()?;
        let process = process.path();
        let mut open = entries(&process.join("fd"));
        open.find(|fd| fs::read_link(fd.path()).is_ok_and(|target| target == file))?;
        let counters = fs::read_to_string(process.join("io")).ok()?;
        let written = counters.lines().find_map(|line| line.strip_prefix("wchar: "))?;
        Some((process, written.parse().ok()?))
    })
}
