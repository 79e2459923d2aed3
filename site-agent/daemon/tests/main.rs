//! Integration tests of agent processes and of the runner, with real resources and injected faults.
#![allow(clippy::unwrap_used)] // the helpers are test code too

mod agent;
mod bad_input;
mod bad_machine;
mod cib_kill;
mod clones;
mod moves;
mod protection;
mod reload;
mod runner;
mod runner_dns;
mod runner_endpoints;
mod runner_networks;
mod runner_routes;
