//! The SBD protocol as state machines without I/O. A point in time is a `Duration` on the local
//! clock. Times from different machines are never compared.
//!
//! * [`format`](mod@format): header, slots and mailboxes.
//! * [`timeouts`]: the polling intervals, and the timeouts derived from the watchdog timeout.
//! * [`receiver`]: reads one node's mailbox on one disk, and writes its heartbeat.
//! * [`watchdog`]: decides whether that node may pet its watchdog.
//! * [`sender`]: writes a poison pill to all disks, and waits for proof of the reset.
//!
//! Invariant, which `tests.rs` checks with disks that fail and processes that freeze:
//! *NO FALSE PROOF*: when the sender reports a proof, the targeted boot of the victim has ended.

pub mod format;
pub mod receiver;
pub mod sender;
#[cfg(test)]
mod tests;
pub mod timeouts;
pub mod watchdog;

/// The most disks that one node can use. ClusterLabs sbd has the same limit.
pub const MAX_DISKS: usize = 3;

/// A pill counts as delivered once it is on this many of the victim's disks.
pub const fn write_quorum(disk_count: usize) -> usize {
    disk_count / 2 + 1
}

/// A node may rely on its disks only while it can read this many. Any such set shares a disk with
/// every write quorum, so the node sees each delivered pill.
pub const fn read_quorum(disk_count: usize) -> usize {
    disk_count.div_ceil(2)
}
