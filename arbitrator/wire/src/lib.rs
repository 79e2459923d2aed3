//! What goes over the wire between members ([`codec`]), and over the control socket between a
//! daemon and its local clients ([`control`]). How people write durations and shares is here as
//! well ([`units`]), because files, commands and answers have them alike.
#![forbid(unsafe_code)]

pub mod codec;
mod compat;
pub mod control;
pub mod finding;
mod states;
pub mod units;

pub use codec::{ALPN_V2, ALPN_V3, Decoded, MAX_MESSAGE_BYTES, Version, WireError, decode, encode};
