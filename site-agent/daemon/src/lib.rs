//! The agent of a site. It votes, holds the site's session and runs its resources.
//!
//! The protocol (`tierce-ticket`) makes the decisions. The member driver (`tierce-member`) carries
//! the protocol's messages and keeps its journal. This crate does the rest of a site's work: it
//! reads agent.toml, starts and stops the resources that depend on tickets, answers operators on
//! the control socket, and releases the tickets at shutdown.
//!
//! | module | what it does |
//! |---|---|
//! | `cli` | the command line of the daemon |
//! | `backend` | what differs between one machine, Tierce's own nodes, and Pacemaker |
//! | `early` | holds the boot until this machine may mount its root file system |
//! | `data` | the data driver, and the resource agent [`primary`] |
//! | `handler`, `processes` | runs third-party programs, and finds the processes of a ticket |
//! | `agent` | the main loop between member and runner |
//! | [`runner`] | starts and stops resources on this node, as the holder commands |
//! | [`routes`] | announces the routes of tickets through built-in speakers or a running daemon |
//! | `snapshot`, `view` | a snapshot of the member's state, and its presentation to operators |
//! | `copy_facts` | the ledger state that the task of a data copy needs |
//! | `keys` | keeps the ledger's list of keys current, and renews certificates |
//! | `control` | the control socket |
//! | `alerts` | sends events to the configured alert hooks |
//! | `history` | stores ledger decisions for queries |
//! | `health` | this site's faults, as published to the other sites |
//! | `comparison` | the keys in which the sites' configurations differ |
//! | `authority` | joins and revocations |
//! | `lending` | starts the HTTP API, and tells it what the ledger says |
//! | `metrics` | Prometheus and health |
//! | [`report`] | collects this machine's part of a diagnostic report |
//! | `limits` | timeouts, intervals and size limits |

#![warn(clippy::disallowed_methods)]

mod address_claims;
mod agent;
mod alerts;
mod authority;
mod backend;
mod background_write;
mod capabilities;
mod cli;
mod clock;
mod clones;
mod comparison;
mod control;
mod copy_facts;
mod data;
mod duplicates;
mod early;
mod endpoint_report;
mod format;
mod handler;
mod health;
mod history;
mod keys;
mod lending;
pub mod limits;
mod metrics;
mod outage_timing;
mod path_mtu;
mod processes;
mod reload;
pub mod report;
pub mod routes;
pub mod runner;
pub mod samba;
mod shared;
mod shared_services;
mod snapshot;
mod start_backoff;
mod stores;
mod trail;
mod unit_job;
mod view;

pub use cli::{AgentArgs, AgentCommand, Cli, run};
pub use data::check::{check_data_stores, check_drbd};
pub use data::primary;
pub use health::{describe_missing_prerequisites, stale_gate_addresses};
pub use stores::{has_ledger, unknown_data_format_finding};

/// A valid agent.toml with three members and one ticket.
#[cfg(test)]
const VALID_TEST_CONFIG: &str = include_str!("../../config/tests/sound.toml");
