//! The types that a daemon and its local clients share: the requests and views of the control
//! socket ([`control`]), faults and their remedies ([`finding`], [`check`]), and the notation for
//! durations and percentages ([`units`]).
#![forbid(unsafe_code)]

mod certificates;
pub mod check;
pub mod control;
mod copies;
pub mod credential;
pub mod differences;
pub mod headroom;
pub mod health;
pub mod query;
pub mod safeguard;
mod states;
pub mod units;

pub use tierce_ticket::finding;
