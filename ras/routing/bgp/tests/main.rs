//! BGP integration tests: against an in-process router, against real routers, and with fuzzed
//! input.
#![allow(clippy::unwrap_used)] // A panic in a helper only fails the test.

mod collector;
mod common;
mod fuzzing;
mod routers;
mod session_protection;
mod speaker_group;
