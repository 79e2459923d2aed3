//! BFD integration tests: over loopback, against real routers, and with fuzzed input.
#![allow(clippy::unwrap_used)] // all of it is test code

mod common;
mod fuzzing;
mod routers;
mod sockets;
