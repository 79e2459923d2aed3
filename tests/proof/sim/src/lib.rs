//! Deterministic simulation of a cluster on virtual time.
//!
//! Each seed runs on one thread with a fixed order of events, so a failure replays exactly. The
//! simulator uses the daemons' own [`tierce_ticket::member::Member`] and the real wire codec. It
//! models:
//! - clocks that drift within the permitted rate error ρ, or beyond it to exercise the detection of
//!   faulty clocks (`clock`);
//! - a network that delays, drops, duplicates, reorders and partitions (`network`);
//! - disks that lose unsynced writes, fill up, fail and get corrupted (`disk`);
//! - nodes that crash, freeze, lose power, or are paused together with their clocks;
//! - guards that kill the services one watchdog timeout before the lease deadline (D − W).
//!
//! These invariants are asserted after every event:
//! - EXCL: at most one site runs services under a ticket (`enforcement`);
//! - EPOCH: a ticket's term only grows, and all members agree on the holder of a term;
//! - HIST: all members apply the same entries (`history`);
//! - a voter never promises a session that it voted to fence, even after a restart (`invariants`);
//! - AVAIL: no service stops while all faults are within the budgets (`availability`);
//! - the members' internal invariants.
//!
//! The seed determines a fault `plan`. After the faults, the cluster must recover within bounded
//! virtual time and keep every acknowledged decision (`simulation`). A failing plan is minimized
//! before it is printed (`shrink`). `replication` adds data to the ticket, and `site` simulates the
//! inside of one machine. `grey_failures` adds holders that keep their lease but cannot serve.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]

pub mod availability;
pub mod byzantine;
pub mod clock;
pub mod disk;
pub mod enforcement;
mod fencing;
mod forge;
pub mod grey_failures;
mod helpers;
pub mod history;
pub mod invariants;
mod lifecycle;
pub mod network;
pub mod node;
pub mod plan;
pub mod replication;
pub mod rule_tests;
pub mod shrink;
pub mod simulation;
pub mod site;
pub mod world;

pub use helpers::{log_tail, member_name, permissive_ticket_policy, ticket_name};
pub use world::World;

/// The simulator counts virtual time in nanoseconds.
pub const NANOS_PER_MS: u64 = 1_000_000;
