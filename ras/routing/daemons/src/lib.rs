//! Announces routes through a site's own routing daemon: BIRD, FRR, GoBGP or ExaBGP.
//!
//! Typical failover scripts start a program for each command (30 to 250 ms under load), edit files
//! and reload them. They also assume that a command has had its effect. This crate opens and checks
//! a connection long before a grant, so an announcement is just a few messages.
//! [`RouterClient::query_exports`] shows what each neighbour has really been sent.
//!
//! Every route carries the ticket's term as its metric, so a newer route overrules a stale one. The
//! term can change while the route is up. So for each daemon we use a method that changes the
//! metric in place, without a reload and without disturbing a session:
//!
//! | daemon | how | call | until the neighbour has it |
//! |---|---|---|---|
//! | BIRD, BGP | a kernel route; the metric is in its `window` attribute | 0.11 ms | 0.23 ms |
//! | BIRD, OSPF | the same | 0.24 ms | 0.42 ms |
//! | FRR, BGP | a `network` line with a route map of its own, over `bgpd.vty` | 1.1 ms | 52 ms |
//! | FRR, OSPF | the route map of `redistribute connected`, over `ospfd.vty` | 1.2 ms | 1.9 ms |
//! | GoBGP | `AddPath` over gRPC | 0.32 ms | 0.42 ms |
//! | ExaBGP | `announce route` over its pipes | 0.38 ms | 0.86 ms |
//!
//! The times are medians of 20 term changes, measured by `tests/daemons` on two cores at a load
//! average of 18, with BIRD as the neighbour. For OSPF, the time ends when the LSA is in BIRD's
//! database.
//!
//! A daemon keeps announcing a route after the agent has died, until the guard withdraws it. Safety
//! never depends on that withdrawal, because the old holder's gate blocks its traffic. With FRR,
//! the route also disappears when the lifetime of the service address ends.
//!
//! Invariants:
//! - *in place*: a newer metric replaces the older one. The prefix is never withdrawn in between.
//! - *repeatable*: every call is idempotent, and may be repeated after any error.
//! - *bounded*: nothing waits past the caller's deadline.
//! - *matched responses*: a connection that has missed a response is not used again.
//! - Nothing that a daemon sends can make this crate panic.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod bird;
mod control_socket;
mod error;
pub mod exabgp;
pub mod frr;
pub mod gobgp;
pub mod limits;
mod route;
mod router;
mod settings;

pub use error::RouterError;
pub use ipnet::IpNet;
pub use route::{
    ExportReport, PeerExportStatus, PreflightAssessment, PreflightCheck, PreflightGrade, Route,
};
pub use router::RouterClient;
pub use settings::{
    BirdSettings, DaemonSettings, ExaBgpSettings, FrrSettings, GoBgpSettings, RoutingProtocol,
};
