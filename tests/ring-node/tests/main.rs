//! Integration tests of the ring with real processes and network faults.
#![allow(clippy::unwrap_used)] // all of it is test code

mod lab;
mod nodes;
