//! Scheduler integration tests: the shared regression cases, small hand-built clusters and
//! malformed input.
#![allow(clippy::unwrap_used)] // all of it is test code

mod bad_input;
mod cases;
mod monitor;
mod needless_actions;
mod nodes;
mod optional_sections;
mod placement;
mod promoted;
mod reasons;
mod rules;
mod tickets;
mod timeouts;
