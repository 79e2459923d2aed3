//! Runs the ring on encrypted links between a site's nodes.
//!
//! The ring itself is `tierce-ring`, a state machine. This crate gives it datagrams that are
//! authentic, evidence of who reaches whom, a number that survives restarts, and a thread of its
//! own, so that neither a disk nor whatever else the program does can hold up the token: a node
//! that is slow here is a node that the others give up.
//!
//! The thread has no real-time priority, and needs none to stay in the ring on a busy machine.
//! Where messages must be back within a millisecond on a machine whose CPUs are all taken, the unit
//! of the service can give it one (`CPUSchedulingPolicy=`);
//! a nicer `nice` was measured and changes nothing.
//!
//! - [`link`] (core): authenticated datagrams over one to eight networks. No I/O, no clock.
//! - `store`: the ring's number on disk; `sockets`: UDP.
//! - `task`: carries out what the two cores want, in their order.
//! - [`Membership`]: the handle. [`Events`]: deliveries and views, in one order.
//!
//! Invariants:
//! - `nothing-waits`: no sleep, no write to disk and no lock between a datagram and its answer.
//! - `read-before-judged`: after a pause of this process the sockets are read before time counts.
//! - `one-order`: a listener has deliveries and views in the ring's order without a gap, or is told
//!   that it has lost its place.

#![deny(unsafe_code)]

pub mod limits;
pub mod link;

mod error;
mod handle;
mod settings;
mod sockets;
mod store;
mod task;
mod waiting;

pub use error::MembershipError;
pub use handle::{Event, Events, Membership, Message, Status};
pub use link::SiteKey;
pub use settings::Settings;
