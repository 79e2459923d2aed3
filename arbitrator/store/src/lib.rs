//! The durable state of one voter.
//!
//! # Overview
//! A [`Store`] is a directory that belongs to one voter of one tenant. It keeps opaque records,
//! each with a kind and some bytes. [`Writer`] is a thread that owns many stores and commits their
//! batches in groups.
//!
//! # Why our own journal
//! If a voter forgets a vote or a promise in a power cut, two sites can get the same ticket. So a
//! write is acknowledged only after `fdatasync`, and a store that may have lost something must say
//! so. We tested general-purpose databases: they lost acknowledged writes, or did not open again.
//! An append-only log with `fdatasync` did neither, and a ledger is a log anyway.
//!
//! # Files of a store
//! - `segment-000000000007`: a header block, then batches of records. One segment is live; older
//!   ones are kept for audits.
//! - `control.0`, `control.1`: who owns the store, which segment is live, how often it was opened.
//! - `pulse`: the lock, a test that the disk still takes durable writes, and the newest known
//!   acknowledgement.
//! - `creating`: exists only during [`Store::create`]. A store with this file counts as missing.
//!
//! # Invariants
//! - **acknowledged-is-durable**: `append` returns only after `fdatasync`.
//! - **all-or-nothing**: a batch is recovered completely or not at all.
//! - **never-cut-acknowledged**: recovery truncates only what a power cut can leave of the *one*
//!   batch in flight: sectors that are either complete or still zero. Anything else is damage: a
//!   bad sector, a gap, a later batch, or an end before a known acknowledgement. A damaged store is
//!   refused, and its voter loses its vote (R5a).
//! - **no-second-try**: after a failed write or sync, the kernel may have dropped the data and
//!   forgotten the error. So the store refuses all further writes (it is *poisoned*), and its voter
//!   has to stop (R6).
//! - **no-shared-block**: each batch starts in a new block. The block of an acknowledged batch is
//!   never written again, so a torn write cannot damage it.
//!
//! # Assumptions
//! A 512-byte sector is written completely or not at all, and data is on disk when `fdatasync`
//! returns. Each sector has a checksum, so a torn sector is detected, and the store is refused.
//!
//! # Limitations
//! A directory that was restored from a backup or a VM snapshot passes every local test. So the
//! *incarnation* durably counts every opening, and peers are told. A peer that has seen a higher
//! incarnation of this store id, or the same one twice, knows that this is an older copy. It must
//! not count its votes.

#![warn(clippy::disallowed_methods)]
#![deny(unsafe_code)]

mod control;
mod disk;
mod error;
mod ids;
pub mod limits;
mod pulse;
mod record;
mod replay;
pub mod secret;
mod sector;
mod segment;
mod store;
mod sync;
mod writer;

pub use control::check_format_version;
pub use disk::check_free_space;
pub use error::StoreError;
pub use ids::{Owner, Seq, StoreUuid};
pub use record::{OwnedRecord, RecordRef};
pub use replay::{Replay, RetainedRecord};
pub use store::{RecoveredState, Retention, Store};
pub use writer::{StoreKey, SubmitError, WriteCompletion, WriteKind, Writer};
