//! Announces the routes that follow tickets, for the site's agent and for the resource agents.
//!
//! An [`Announcer`] sends a prefix through one [`Backend`]: our own BGP speakers, our own OSPF
//! speaker, or a routing daemon that already runs. The caller only chooses the [`Advertisement`],
//! from which the metric follows. [`preflight()`] tests a backend before a ticket depends on it.
//!
//! The backends behave differently when this process dies. The sessions of the built-in speakers
//! die with it, so the routers drop the route. A routing daemon keeps announcing it until another
//! process calls [`DaemonConfig::withdraw_for_failed_owner`]. Both are safe, because the gate stops
//! traffic to a site whose lease has expired.

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

mod announcer;
mod backend;
mod connection;
mod drift;
mod preflight;
mod reconciler;
mod status;
#[cfg(test)]
mod tests;

pub use announcer::Announcer;
pub use backend::{Advertisement, AnnounceError, Backend, DaemonConfig};
pub use drift::RouteDrift;
pub use preflight::preflight;
pub use status::{Diagnostic, DiagnosticSubject, Peer, RouteStatus, SessionState};
pub use tierce_routing_daemons::{IpNet, PreflightGrade};
