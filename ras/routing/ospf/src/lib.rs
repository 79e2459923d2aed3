//! OSPF switch-over: the holder of a ticket announces the service's route, and the newest term
//! wins.
//!
//! The speaker makes a host of the site join an OSPF area without ever carrying transit traffic. It
//! has priority 0, so it never becomes the designated router. It sets the H-bit (RFC 8770) and the
//! highest link costs, so no path leads through the host.
//!
//! The speaker announces the service's prefixes as external routes, with a metric made from the
//! ticket's term ([`metric`]). A newer term is always the better route. So the routers themselves
//! overrule the stale route of a site that is cut off and cannot withdraw it.
//!
//! The speaker stores only its own LSAs, including those that an earlier run left behind. It
//! acknowledges the LSAs of others and discards them. That is safe for a router that has one link,
//! floods nothing and computes no routes, and it keeps memory use bounded. The speaker takes no
//! part in graceful restart (RFC 3623), in either role, because that would keep a dead site's route
//! alive.
//!
//! RFC 8770 wants a host to announce external routes only with the worst metric, to avoid transit
//! traffic. We deviate from that: these routes end at the host, and their metrics select the
//! holder.
//!
//! A router notices a dead host after the dead interval. With a BFD session, it notices within a
//! fraction of a second (`ras/routing/bfd`; in FRR: `ip ospf bfd`). A route with a newer term wins
//! at once, even before the router has noticed that the old holder is dead.
//!
//! - [`metric`] (core): maps terms to metrics, and refuses to wrap around.
//! - [`wire`] (core): packets, LSAs, checksums and authentication.
//! - `database` (core): our own LSAs, with sequence numbers, timers and acknowledgements.
//! - `neighbour` (core): one neighbour, from its first hello to Full.
//! - [`config`], [`speaker`] (core): the speaker. [`driver`] gives it a raw socket and a clock.
//! - [`anomaly`]: why a router on the link is not a neighbour.
//!
//! Invariants:
//! - A term outside the configured range is an error. It never wraps around.
//! - A prefix is never announced with an older term than before.
//! - If an LSA changes too early for the routers, the change waits and is not lost.
//! - Nothing that a neighbour sends can make this crate panic or use unbounded memory.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

pub mod anomaly;
pub mod config;
mod database;
pub mod driver;
pub mod error;
pub mod limits;
mod link;
pub mod metric;
mod neighbour;
pub mod speaker;
pub mod wire;

pub use anomaly::{Anomaly, TopologyFault, TopologyState};
pub use config::{AnnounceMethod, AreaKind, NetworkKind, OspfConfig};
pub use database::FloodState;
pub use driver::{SpeakerHandle, SpeakerStatus};
pub use error::OspfError;
pub use ipnet::Ipv4Net;
pub use metric::{Metric, OspfTerm};
pub use neighbour::NeighbourState;
pub use speaker::{AnnouncementStatus, InterfaceState, LossReason, NeighbourStatus, Speaker};
pub use wire::auth::{AuthAlgorithm, OspfAuthKey};
