//! Integration tests of the flight recorder and the log: causal order, crash survival and
//! redaction.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod archive;
mod causal_order;
mod common;
mod process;
mod redact;
mod survival;
