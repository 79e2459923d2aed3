//! Integration tests that run the arbitrator as a real process.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod fault_isolation;
mod floods;
mod process;
mod supervisor;
