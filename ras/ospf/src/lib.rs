//! OSPF switch-over: the holder of a ticket announces the service's route, and the newest wins.
//!
//! A host of the site joins its area as one that is never on the way: priority 0, so that it never
//! becomes the designated router; the H-bit (RFC 8770) and the highest link costs, so that nobody
//! looks for a way through it. It announces the service's prefixes as external routes whose metric
//! is made from the ticket's term ([`metric`]). A newer term is always the better route, and a
//! stale one, of a site that was cut off and can take nothing back,
//! is overruled by the routers themselves.
//!
//! What it keeps of the area is its own: the LSAs that it originated, and those that an earlier
//! life of it left behind. LSAs of others are acknowledged and forgotten. A router may do so when
//! it has one link, passes nothing on and computes no routes; and nobody can fill the memory of one
//! who does. It does not help anybody through a graceful restart (RFC 3623), nor asks for such
//! help: that would keep a dead site's route alive, on purpose.
//!
//! RFC 8770 would have a host announce external routes at the worst metric alone, to keep transit
//! away. These routes end at the host, and which one is followed rests on their metrics.
//!
//! A router notices a dead host after the dead interval, or within a fraction of a second with a
//! BFD session beside this (`ras/bfd`; FRR: `ip ospf bfd`). A newer term waits for neither.
//!
//! - [`metric`] (core): terms, and the mapping to metrics that refuses to wrap.
//! - [`wire`] (core): packets, LSAs, checksums, authentication.
//! - `database` (core): our own LSAs, their numbers, intervals and acknowledgements.
//! - `neighbour` (core): one neighbour, from its first hello to Full.
//! - [`config`], [`speaker`] (core): the speaker; [`driver`] gives it a raw socket and a clock.
//! - [`finding`]: why a router on the link is no neighbour, by name.
//!
//! Invariants: a term outside the configured range is an error and never a wrapped number; a prefix
//! is never announced with an older term than before; a change of an LSA that comes too early for
//! the routers waits and is not lost; nothing a neighbour sends can make this crate panic or grow.

#![forbid(unsafe_code)]

pub mod config;
mod database;
pub mod driver;
pub mod error;
pub mod finding;
pub mod limits;
mod link;
pub mod metric;
mod neighbour;
pub mod speaker;
pub mod wire;

pub use config::{AreaKind, Method, NetworkKind, OspfConfig};
pub use database::Spread;
pub use driver::{SpeakerHandle, SpeakerStatus};
pub use error::OspfError;
pub use finding::Finding;
pub use ipnet::Ipv4Net;
pub use metric::{Metric, OspfTerm};
pub use neighbour::NeighbourState;
pub use speaker::{Announced, InterfaceState, Lost, NeighbourStatus, Speaker};
pub use wire::auth::{Algorithm, Key};
