//! Tests that belong to no single crate: the rules of the house in `tests/house.rs`; and what the
//! fuzz targets of all crates share ([`fuzz`], [`memory`]),
//! and tests of what daemons tell ([`scrape`]). [`route53`] stands in for that service.

pub mod fuzz;
pub mod memory;
pub mod route53;
pub mod scrape;
