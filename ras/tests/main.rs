//! Integration tests of the resource agents: invoked directly, and under a real Pacemaker.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod agents;
mod common;
mod pacemaker;
