//! The node's dead man's switch. If a ticket's lease is not renewed, it stops the ticket's services
//! (its *dependents*), and resets the node if they do not stop in time.
//!
//! An agent that holds a ticket promises that none of its services runs past the lease deadline.
//! This process keeps that promise if the agent is killed, frozen or starved (`tierce status` calls
//! this protection L2). It is deliberately small and needs only a socket and a clock. It has no
//! async runtime, locks its memory, allocates nothing after the start, and uses real-time
//! scheduling where permitted.
//!
//! - `core`: the deadline state machine, without clock or I/O. It enforces rules R13 and R14 of
//!   docs/explanation/protocol.md: services run only under a lease, and stop before it ends.
//! - `wire`, `client`: the protocol between agent and guard, and its client.
//! - `stop_runner`: runs stop commands in parallel, without allocating.
//! - `last_resort`: watchdog device, sysrq, kill, or a recording for tests.
//! - `sbd`: resets the node when its SBD disks or its ring require it.
//! - `daemon`: the event loop.
//! - `options`: the command line.
//!
//! Behaviour that may surprise an operator:
//! - If the agent is gone, the guard stops nothing until the lease requires it, because the agent
//!   may restart in time.
//! - While it guards anything, the guard refuses SIGTERM and SIGINT and logs that. Stop the agent
//!   first. `--force` overrides this and leaves the node unguarded. A watchdog device then keeps
//!   running, and resets the node. Without an agent, it exits after it has stopped the last ticket.
//! - A guard that was itself delayed past the time for the last resort first reads the renewals
//!   that wait in its socket. It resets the node only if none of them helps.
//! - The last resort is skipped if all resources of the ticket are contained and have no process.
//! - A restarted guard inherits the tickets whose lease is on tmpfs. The agent still registers all
//!   tickets again.

#![warn(clippy::disallowed_methods)]

#[forbid(unsafe_code)]
pub mod client;
#[forbid(unsafe_code)]
pub mod core;
#[forbid(unsafe_code)]
pub mod daemon;
pub mod last_resort;
pub mod limits;
mod log;
#[forbid(unsafe_code)]
pub mod options;
#[forbid(unsafe_code)]
mod sbd;
#[forbid(unsafe_code)]
mod startup;
pub mod stop_runner;
mod sys;
#[forbid(unsafe_code)]
pub mod wire;

pub use client::{ClientError, GuardClient};
pub use core::{BootTime, Lease, Term, Ticket};
pub use daemon::{Daemon, GuardError, run};
pub use last_resort::LastResortSpec;
pub use options::{Options, main_with_args};
pub use sys::boottime_now;
pub use wire::{
    Ack, AckCode, ArmEntry, ClientRole, InterventionKind, Reply, SbdRingReport, SbdStatus, Status,
    TicketListEntry,
};
