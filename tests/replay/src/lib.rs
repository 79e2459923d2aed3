//! Replays cassettes on virtual time. A cassette is a recording, made by `tierce_fencing`, of the
//! requests to a fence device and its responses.
//!
//! A recording of a real device thus becomes a permanent test. A test can also add a [`Fault`] that
//! nobody would cause in a real rack.
//!
//! The unit tests of `tierce_fencing` link a second copy of that crate through this one, and the
//! types of the two copies are incompatible. [`CassettePlayer`] and [`ipmi::Bmc`] therefore take
//! only strings and bytes.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]
#![forbid(unsafe_code)]

pub mod ipmi;
mod player;
pub mod redfish;

pub use player::{CassettePlayer, Fault, ReplayedOutput};
