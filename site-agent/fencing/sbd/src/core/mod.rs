//! SBD as state machines. Instants are durations on the machine's own clock. No two machines
//! compare their clocks.
//!
//! * [`format`](mod@format): header, slots and mailboxes.
//! * [`timeouts`]: all timeouts, derived from the watchdog timeout.
//! * [`receiver`]: one node on one disk.
//! * [`watchdog`]: whether that node may pet its watchdog.
//! * [`sender`]: one fencing on all disks, up to its proof.
//!
//! Invariant, which `tests.rs` checks with disks that fail and processes that freeze:
//! *NO FALSE PROOF*: when the sender has its proof, the boot that it names has ended.

pub mod format;
pub mod receiver;
pub mod sender;
#[cfg(test)]
mod tests;
pub mod timeouts;
pub mod watchdog;

/// The limit per node is the same as in sbd.
pub const MAX_DISKS: usize = 3;

/// A pill counts as delivered once it is on this many of the victim's disks.
pub const fn write_quorum(disk_count: usize) -> usize {
    disk_count / 2 + 1
}

/// A node must be able to read this many disks. They intersect every write quorum, so the node sees
/// each delivered pill.
pub const fn read_quorum(disk_count: usize) -> usize {
    disk_count.div_ceil(2)
}
