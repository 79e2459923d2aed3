//! Runs the ring on encrypted links between a site's nodes.
//!
//! The ring itself is the state machine in `tierce-ring`. This crate gives it authenticated
//! datagrams, knowledge of which nodes reach each other, and a ring number that survives restarts.
//! The ring runs on its own thread, so that neither a disk nor the rest of the program can delay
//! the token. The other nodes would exclude a node that delays it.
//!
//! The thread needs no real-time priority to stay in the ring on a busy machine. If messages must
//! be delivered within a millisecond while all CPUs are busy, set `CPUSchedulingPolicy=` in the
//! service's unit. A lower `nice` value made no difference in measurements.
//!
//! - [`link`]: the sans-I/O protocol for authenticated datagrams over one to eight networks.
//! - `store`: keeps the ring number on disk.
//! - `sockets`: sends and receives UDP datagrams.
//! - `task`: executes the effects of the links and the ring, in order.
//! - [`Membership`]: the handle to the thread. Its [`EventStream`] yields deliveries and views.
//!
//! Invariants:
//! - `nothing-waits`: there is no sleep, disk write or lock between a datagram and its answer.
//! - `read-before-judged`: after this process has paused, it reads the sockets before it checks any
//!   timeout.
//! - `one-order`: a listener gets deliveries and views in the ring's order without a gap, or is
//!   told that it has fallen behind.

#![warn(clippy::disallowed_methods)]
#![deny(unsafe_code)]

pub mod limits;
pub mod link;

mod error;
mod handle;
mod readiness;
mod settings;
mod sockets;
mod store;
mod task;

pub use error::MembershipError;
pub use handle::{Event, EventStream, Membership, Message, Status};
pub use link::SiteKey;
pub use settings::Settings;
