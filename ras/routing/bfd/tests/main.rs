//! BFD integration tests: over loopback, against real routers, and with fuzzed input.
#![allow(clippy::unwrap_used)] // A panic in a helper only fails the test.

mod common;
mod fuzzing;
mod routers;
mod sockets;
