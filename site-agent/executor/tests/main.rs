//! Integration tests that run agents, init scripts and units through the executor.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod cgroups;
mod common;
mod emergency;
mod init_scripts;
mod misbehaviour;
mod orphans;
mod real_agents;
mod units;
