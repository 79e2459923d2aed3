//! Tests the links on a simulated network, and the `Membership` handle over loopback sockets. Tests
//! with separate node processes are in the workspace's `tests/ring-node`.
#![allow(clippy::unwrap_used)] // all of it is test code

mod handle;
mod links;
