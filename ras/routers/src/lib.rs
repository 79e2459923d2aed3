//! Routing daemons that run already: BIRD, FRR, GoBGP and ExaBGP, driven over their own sockets.
//!
//! Where a site has a routing daemon, the service's route goes out through it. Scripts around such
//! daemons start a program for each command (30 to 250 ms under load), edit files and reload them,
//! and believe that what was typed was announced. Here a connection is open and checked long before
//! a grant, announcing is a few messages on it, and [`Router::proof`] tells what each neighbour has
//! really been told.
//!
//! Every route carries the ticket's term as its metric, so that a newer one overrules a stale one
//! by itself. A term changes while the route is up; so for each daemon the way was chosen by which
//! a new metric reaches an announced route in place,
//! without a reload and without touching a session:
//!
//! | daemon | how | call | until the neighbour has it |
//! |---|---|---|---|
//! | BIRD, BGP | a route in a kernel table of its own, whose window the filter makes the metric | 0.11 ms | 0.23 ms |
//! | BIRD, OSPF | the same | 0.24 ms | 0.42 ms |
//! | FRR, BGP | a `network` line with a route map of its own, over `bgpd.vty` | 1.1 ms | 52 ms |
//! | FRR, OSPF | an entry in the route map of `redistribute connected`, over `ospfd.vty` | 1.2 ms | 1.9 ms |
//! | GoBGP | `AddPath` over gRPC | 0.32 ms | 0.42 ms |
//! | ExaBGP | `announce route` over its pipes | 0.38 ms | 0.86 ms |
//!
//! (Medians of 20 newer terms by `tests/daemons`, two cores under a load of 18, BIRD as the
//! neighbour; for OSPF until the LSA is in its database.)
//!
//! What a daemon announces outlives the agent that told it to. So a route is never what keeps two
//! sites apart: that is the gate, and the newer term. With FRR the kernel's lifetime of the address
//! takes the route along as well.
//!
//! Invariants: *in place*: a newer metric replaces the older one, the prefix is never withdrawn in
//! between; *repeatable*: every call says how things shall be and may be repeated after any error;
//! *bounded*: nothing waits past the caller's deadline; *own answers*: a connection on which an
//! answer is missing is not used again; nothing that a daemon sends can make this crate panic.

#![forbid(unsafe_code)]

pub mod bird;
mod daemon;
mod error;
pub mod exabgp;
pub mod frr;
pub mod gobgp;
pub mod limits;
mod link;
mod route;
mod router;

pub use daemon::{Bird, Daemon, ExaBgp, Frr, GoBgp, Speaks};
pub use error::RouterError;
pub use ipnet::IpNet;
pub use route::{Check, Finding, Grade, Peer, Proof, Route};
pub use router::Router;
