//! BGP switch-over: the holder of a ticket announces the service's route, and the newest term wins.
//!
//! A dead site's route disappears only after the hold time, and a site that is cut off cannot
//! withdraw its route at all. So the new holder does not wait. Every announcement carries the
//! ticket's term as its MED ([`med`]), and a newer term is always the better route. The routers
//! themselves overrule a stale route within milliseconds. Sessions never use graceful restart,
//! because it makes a router keep a dead site's route for seconds.
//!
//! - [`med`]: maps terms to MEDs, and refuses to wrap around.
//! - [`wire`]: framing, OPEN, UPDATE and NOTIFICATION, on top of the netgauze codec.
//! - [`session`]: the state machine of one connection, for either side, without I/O.
//! - [`offer`]: the roles holder, draining and standby, and their route attributes.
//! - [`config`], [`speaker`]: the announce-only speaker, without I/O. [`driver`] gives it a socket,
//!   a clock and, if configured, BFD.
//! - [`speaker_group`]: one to eight peers behind one handle.
//! - [`tcp_security`]: signed segments and TTL security.
//! - [`anomaly`], [`preflight()`]: reports problems with a peer, even before a ticket depends on
//!   the session.
//!
//! Invariants:
//! - Our OPEN never offers graceful restart.
//! - A term outside the configured range is an error. It never wraps around.
//! - A prefix is never announced with an older term than before.
//! - No route outlives its session.
//! - Nothing that a peer sends can make this crate panic.

#![warn(clippy::disallowed_methods)]
#![deny(unsafe_code)]

pub mod anomaly;
pub mod config;
mod conflict;
pub mod connection;
pub mod driver;
pub mod error;
pub mod limits;
pub mod med;
mod notation;
pub mod offer;
mod preflight;
pub mod session;
pub mod speaker;
pub mod speaker_group;
pub mod tcp_security;
pub mod wire;

pub use anomaly::Anomaly;
pub use config::{SpeakerConfig, assign_common_next_hops};
pub use driver::{SpeakerHandle, SpeakerStatus};
pub use error::BgpError;
pub use ipnet::{IpNet, Ipv4Net, Ipv6Net};
pub use med::{Asn, BgpTerm, Med, MedBase};
pub use notation::{Community, NotationError, PeerAddress};
pub use offer::{RouteOffer, RouteRole};
pub use preflight::preflight;
pub use session::{DownReason, GracefulRestartPolicy, NegotiatedParams};
pub use speaker::{Speaker, SpeakerState};
pub use speaker_group::{PrefixCoverage, SpeakerGroup};
pub use tcp_security::{TcpAoAlgorithm, TcpAuth, TcpAuthKey};
pub use tierce_bfd::driver::select_source;
pub use tierce_bfd::{BfdConfig, HopMode};
