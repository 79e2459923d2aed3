//! Runs members of the ticket protocol with a store, a link and the system's clocks.
//!
//! The protocol core (`tierce-ticket`) decides, and this crate carries the decisions out. A
//! [`Host`] is one process, with one socket, one journal thread, and any number of members. An
//! arbitrator has one member for each tenant. Each member is a task that owns its core. Other code
//! talks to it through a [`MemberHandle`], and gets [`MemberEvent`]s from it.
//!
//! The core relies on this crate for these guarantees:
//! - Writes are carried out in order.
//! - No message leaves before the write that it depends on is durable.
//! - A failed write ends the member for good (R6).
//! - The clocks are read again for every step. A timer only wakes the task.
//!
//! This crate decides nothing about tickets, and a member's task never waits for room in a queue.
//! If a queue is full, protocol messages are dropped, because the protocol tolerates their loss.
//! Holder commands must not be lost, so an overflow of those stops the member.

#![warn(clippy::disallowed_methods)]

mod boot_marker;
mod clocks;
mod disk_probe;
mod host;
mod journal;
mod key;
mod machine;
mod task;

pub use clocks::now;
pub use host::{
    ConfiguredPeer, Host, HostError, HostOptions, MemberOptions, store_rollback_advice,
};
pub use journal::{SiteJournal, SiteJournalRequest, SiteWriteAck};
pub use key::SigningKey;
pub use machine::{MachineIdentity, MachineRecord};
pub use task::diagnostics::{
    DiagnosticMessage, EchoResponse, JournalInfo, MAX_DESCRIPTION_BYTES, MoveCheckRequest,
};
pub use task::links::{PeerConnectivity, connection_timers};
pub use task::{
    MemberCounters, MemberCountersSnapshot, MemberEvent, MemberHandle, MemberUnavailable,
};
