//! Arbitrators as real processes: their tenants, their troubles, and what the system sees of them.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod floods;
mod process;
mod tenants;
mod trouble;
