//! Tests the store against disk faults, power cuts and killed processes, and measures its cost.
//!
//! Run the tests with `cargo nextest`, which gives each its own process. Under `cargo test`, a
//! forked child inherits the store locks of other tests until it calls `exec`, which can fail them.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod full_disk;
mod latency;
mod power_cut;
mod sigkill;
mod torn_writes;
mod validation;
mod writer;
