//! Kernel enforcement of leases: cgroups and a BPF packet filter for the resources of each ticket.
//!
//! Each resource has a parent `Cgroup`. A BPF program on that cgroup, the *egress rule*, drops its
//! packets once the lease expires, even if no Tierce process is running. Agent, executor and guard
//! share a `Registry` on tmpfs, so they depend neither on each other nor on D-Bus or a disk:
//!
//! - The holder of the lease has a [`LeasePublisher`] for each ticket.
//! - The executor calls [`Registry::enroll`] before a start, and [`Registry::withdraw`] after the
//!   proof of a stop.
//! - A replicated server (`ReplicaContainment`) is enrolled only while it may be the primary.
//! - The guard kills a ticket's cgroups through its [`TicketDirectory`], without allocating.
//! - Before a systemd unit starts, [`TicketDirectory::read_lease`] is used to check that the lease
//!   is still valid.
//!
//! All instants are durations on this process's `CLOCK_BOOTTIME`.

#![warn(clippy::disallowed_methods)]

mod bpf;
mod bytecode;
mod cgroup;
mod cgroup_ids;
mod egress_rule;
mod lease;
mod no_alloc;
mod process_sockets;
mod process_stat;
mod registration;
mod registry;
mod replica;
mod sock_diag;
mod ticket;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::errno::Errno;

pub use cgroup::{Cgroup, CgroupProcsFile, find_cgroup_root};
pub use lease::LeasePublisher;
pub use process_sockets::{has_listener, shut_down_connections};
pub use process_stat::ProcessStat;
pub use registration::GuardRegistration;
pub use registry::{EnrolledResource, EnrollmentOutcome, Registry, RepairedItem};
pub use replica::ReplicaContainment;
pub use sock_diag::{reset_connections_in_all_namespaces, reset_connections_of_address};
pub use ticket::TicketDirectory;
pub use tierce_enforcement::lease::Lease;

const RUNTIME_DIRECTORY: &str = "/run/tierce/containment";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Cgroups and BPF need root.
    #[error("Tierce does not run as root")]
    NotRoot,
    #[error("no writable cgroup v2 file system is mounted")]
    NoCgroupHierarchy,
    #[error("the kernel lacks cgroup.kill, which came with Linux 5.14")]
    CgroupKillUnsupported,
    /// The egress rule cannot be attached until the ticket's lease has been published.
    #[error("this machine has no lease of ticket {0}")]
    NoLease(String),
    /// A `bpf(2)` call failed. A common cause is a container's seccomp filter.
    #[error("the kernel refuses the egress rule: bpf: {0}")]
    Bpf(#[from] Errno),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
}

impl Error {
    fn with_path(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File(path.to_owned(), source)
    }
}

/// Checks that root privileges, cgroup v2 and BPF are available, without leaving any state behind.
///
/// # Errors
///
/// Returns `NotRoot`, `NoCgroupHierarchy` or `Bpf` for the first missing prerequisite, and `File`
/// if `/proc` is unreadable.
pub fn check_kernel_support() -> Result<(), Error> {
    find_cgroup_root()?;
    egress_rule::load_egress_program(&egress_rule::LeaseMap::create(0)?, None)?;
    Ok(())
}

/// Returns `true` if cgroups work but `bpf(2)` is forbidden or missing, as in most containers.
/// Resources are then contained without the egress rule.
pub fn lacks_bpf() -> bool {
    static LACKS_BPF: LazyLock<bool> = LazyLock::new(|| {
        matches!(check_kernel_support(), Err(Error::Bpf(Errno::EPERM | Errno::ENOSYS)))
    });
    *LACKS_BPF
}

/// The FNV-1a hash. It names cgroups and runtime directories, which outlive an upgrade of Tierce,
/// so its result must never change.
fn stable_hash(seed: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    seed.to_le_bytes().iter().chain(bytes).fold(0xcbf2_9ce4_8422_2325, step)
}

/// Maps `ENOENT` to `None`, and also `ENODEV`, which the kernel returns for a cgroup that was
/// removed while open.
fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(None),
        result => result.map(Some),
    }
}

fn create_private_directory(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(Error::with_path(path))
}
