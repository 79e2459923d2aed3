//! The store under everything that disks, power and processes do, and what it costs.
//!
//! For `cargo nextest`, which gives each test a process of its own. In a common one (`cargo test`)
//! a child that is just being started holds the other tests' stores locked for a moment.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod full_disk;
mod index;
mod killed;
mod measured;
mod power_cut;
mod refused;
mod torn;
mod writer;
