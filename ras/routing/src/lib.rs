//! Announces the routes that follow tickets, for the site's agent and for the resource agents.
//!
//! An [`Announcer`] sends a prefix through one [`Backend`]: our own BGP speakers, our own OSPF
//! speaker, or a routing daemon that already runs. The caller only names the [`Advertisement`].
//! [`preflight()`] tests a backend before a ticket depends on it.
//!
//! The backend matters when the process dies. Our own sessions die with it, and the routers drop
//! the route. A daemon keeps announcing. Safety depends on neither: the gate keeps two sites apart,
//! and a newer term overrules an older one.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod announcer;
mod backend;
mod connection;
mod preflight;
mod reconciler;
mod status;
#[cfg(test)]
mod tests;

pub use announcer::Announcer;
pub use backend::{Advertisement, AnnounceError, Backend, DaemonConfig};
pub use preflight::preflight;
pub use status::{Diagnostic, Peer, RouteStatus, SessionState, Subject};
pub use tierce_routing_daemons::{Grade, IpNet};
