//! A passive BGP peer that keeps routes and selects the best. Only [`Collector`] does I/O.

mod collector;
mod rib;

pub use collector::{Collector, CollectorConfig, CollectorHandle, PeerStatus};
pub use rib::{BestRouteChange, PeerId, Rib, Route};
