//! The messages between members ([`codec`]), and between a daemon and its local clients on the
//! control socket ([`control`]). It also has the notation for durations and shares ([`units`]),
//! which files, commands and answers all use.
#![forbid(unsafe_code)]

pub mod codec;
mod compat;
pub mod control;
pub mod finding;
mod states;
pub mod units;

pub use codec::{
    ALPN_V2, ALPN_V3, ALPN_V4, Decoded, MAX_MESSAGE_BYTES, Version, WireError, decode, encode,
};
