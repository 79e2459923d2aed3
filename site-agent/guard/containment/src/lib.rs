//! Tells the kernel what belongs to a ticket, and until when it may send.
//!
//! Each resource has a parent [`Cgroup`]. A BPF program on it, the *egress rule*, drops its packets
//! after the lease, even if no process of Tierce runs. The parties meet in a [`Registry`] on tmpfs,
//! so they need neither each other nor D-Bus nor a disk:
//!
//! - The holder of the lease has a [`Publisher`] for each ticket.
//! - The executor calls [`Registry::enroll`] before a start, and [`Registry::withdraw`] after the
//!   proof of a stop.
//! - A [`Replica`] is enrolled only while it may be the primary.
//! - The guard kills through a [`TicketDirectory`], which never allocates.
//! - Each start of a unit first compares [`TicketDirectory::lease`] with the clock.
//!
//! All instants are durations on this process's `CLOCK_BOOTTIME`.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod bpf;
mod bytecode;
mod cgroup;
mod descendants;
mod descriptors;
mod lease;
mod no_alloc;
mod registration;
mod registry;
mod replica;
mod rule;
mod sockets;
mod ticket;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::errno::Errno;

pub use cgroup::{Cgroup, Entrance, hierarchy};
pub use lease::Publisher;
pub use registration::Registration;
pub use registry::{Enrollment, Member, Registry, Repair};
pub use replica::Replica;
pub use ticket::TicketDirectory;
pub use tierce_enforcement::lease::Lease;

const RUNTIME_DIRECTORY: &str = "/run/tierce/containment";

/// The reason why the kernel does not contain a resource.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Cgroups and BPF need root.
    #[error("Tierce does not run as root")]
    NotRoot,
    /// The mount table has no writable cgroup v2 hierarchy for this cgroup namespace.
    #[error("no writable cgroup v2 file system is mounted")]
    NoHierarchy,
    /// The kernel cannot kill a cgroup.
    #[error("the kernel lacks cgroup.kill, which came with Linux 5.14")]
    NoKill,
    /// The egress rule needs the lease of this ticket.
    #[error("this machine has no lease of ticket {0}")]
    NoLease(String),
    /// The kernel or a container's filter has refused a call of `bpf`.
    #[error("the kernel refuses the egress rule: bpf: {0}")]
    Bpf(#[from] Errno),
    /// A file of the registry or of a cgroup is unusable.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
}

impl Error {
    fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File(path.to_owned(), source)
    }
}

/// Checks that this process has root, cgroup v2 and BPF. It leaves nothing behind.
pub fn probe() -> Result<(), Error> {
    hierarchy()?;
    rule::load(&rule::LeaseMap::create(0)?, None)?;
    Ok(())
}

/// Whether this process has cgroups but may not call `bpf`, as in most containers. Its resources
/// are then contained without the egress rule.
pub fn lacks_bpf() -> bool {
    static LACKS_BPF: LazyLock<bool> =
        LazyLock::new(|| matches!(probe(), Err(Error::Bpf(Errno::EPERM | Errno::ENOSYS))));
    *LACKS_BPF
}

/// FNV-1a. It must be the same in every release, because services outlive an upgrade.
fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    seed.to_le_bytes().iter().chain(bytes).fold(0xcbf2_9ce4_8422_2325, step)
}

/// Turns "not found" into `None`. A cgroup that is removed while it is open gives `ENODEV`.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(None),
        result => result.map(Some),
    }
}

fn create_private_directory(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::at(path))
}
