//! Replays the cassettes that `tierce_fencing` records, on virtual time.
//!
//! A recording of a real device thus becomes a permanent test. A test can also add a [`Fault`] that
//! nobody would cause in a real rack.
//!
//! The unit tests of `tierce_fencing` link a second copy of that crate through this one. So
//! [`CassettePlayer`] and [`ipmi::Bmc`] take text and octets, and none of its types.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]
#![forbid(unsafe_code)]

pub mod ipmi;
mod player;
pub mod redfish;

pub use player::{CassettePlayer, Fault, ReplayedOutput};
