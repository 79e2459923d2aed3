//! BFD: a router learns within a fraction of a second that a site is gone.
//!
//! A BGP session takes seconds to notice silence. BFD (RFC 5880) sends small packets several times
//! a second in both directions, and counts the missing ones. It runs in the process that holds the
//! ticket's lease, on purpose. If that process dies or hangs, the packets stop. The router then
//! drops the routes, even though the host and the link still work.
//!
//! - [`packet`]: encodes and decodes control packets.
//! - [`session`]: the state machine and its timers, without I/O or a clock.
//! - [`config`]: settings, and the detection time that they give ([`BfdConfig::detection_time`]).
//! - [`driver`]: a session's sockets and its task.
//! - [`conflict`], [`socket_table`]: detect the sessions of other programs on this host.
//!
//! This crate supports single-hop (RFC 5881, port 3784) and multi-hop (RFC 5883, port 4784)
//! sessions. It does not use echo mode, demand mode or authentication. If a peer asks for one of
//! them, the session either behaves as the RFC says or reports an [`Anomaly`].
//!
//! Invariants:
//! - `never-admin-down`: a session always ends with Down, diagnostic "path down". AdminDown would
//!   tell the router to keep the routes (RFC 5882 section 3.2). A site that shuts down or loses its
//!   ticket wants the opposite.
//! - `slow-until-up`: a session that is not up sends at most about one periodic packet a second
//!   (RFC 5880 section 6.8.3).
//! - `read-before-judged`: the socket is drained before a timer may declare the peer dead.
//! - No packet from a peer makes this crate panic, or keep more than a few anomalies.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod config;
pub mod conflict;
pub mod driver;
pub mod error;
pub mod limits;
pub mod packet;
pub mod session;
pub mod socket_table;

pub use config::{BfdConfig, HopMode};
pub use driver::BfdSessionHandle;
pub use error::{Anomaly, BfdError};
pub use packet::{ControlPacket, DecodeError, DiagnosticCode, SessionState};
pub use session::{BfdSession, PathLoss, SessionStatus};
