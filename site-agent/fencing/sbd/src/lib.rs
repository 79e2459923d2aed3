//! Storage-based death (SBD): a node resets itself when a shared disk or its ring says so.
//!
//! Each node has a slot and a mailbox on one to three shared disks. It pets its watchdog only while
//! it finds its mailbox empty, or while its ring has quorum. To fence a node, another one writes a
//! *poison pill* into that mailbox. The node reads the pill and resets itself. If it cannot read,
//! it stops petting, and the watchdog resets it.
//!
//! The disk format is that of ClusterLabs/sbd. In addition, each node's *receiver*, which reads its
//! mailbox, writes a heartbeat into bytes that sbd leaves unused. So the *sender* of a pill knows
//! whether the receiver runs, and need not wait for the worst case.
//!
//! * [`core`]: the format, the timeouts, the receiver and the sender, without I/O or a clock.
//! * [`Disk`]: direct reads and writes of whole sectors.
//! * `send_pill`: drives the sender. The guard drives the receiver.
//! * [`admin`]: formats disks, lists their slots, and sends harmless messages.
//!
//! For operators: docs/how-to/sbd.md. Why it is safe:
//! docs/decisions/0037-sbd-answers-in-free-octets.md.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod admin;
pub mod core;
mod disk;
mod send;

pub use disk::{Disk, DiskError};
pub use send::{UnprovenResetError, send_pill};
