//! Tests the store against disk faults, power cuts and killed processes, and measures its cost.
//!
//! Run them with `cargo nextest`, which gives each test its own process. Under `cargo test`, a
//! child that is just starting briefly holds the locks of the other tests' stores.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod full_disk;
mod latency;
mod power_cut;
mod sigkill;
mod torn_writes;
mod validation;
mod writer;
