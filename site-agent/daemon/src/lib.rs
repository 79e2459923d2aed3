//! The agent of a site. It votes, holds the site's session and runs its resources.
//!
//! The protocol (`tierce-ticket`) decides. The member driver (`tierce-member`) carries its messages
//! and keeps its journal. This crate does the rest of a site's work. It reads the site's file, has
//! the runner start and stop the tickets' dependents, answers operators on the control socket, and
//! leaves cleanly when asked.
//!
//! | module | what it does |
//! |---|---|
//! | `cli` | the command line of the daemon |
//! | `backend` | what differs between one machine, Tierce's own nodes, and Pacemaker |
//! | `early` | holds the boot until this machine may mount its root file system |
//! | `data` | the data driver, and the resource agent [`primary`] |
//! | `handler`, `processes` | runs third-party programs, and finds the processes of a ticket |
//! | `agent` | the main loop between member and runner |
//! | [`runner`] | everything that happens on this node because of orders |
//! | [`routes`] | announces the routes of tickets through built-in speakers or a running daemon |
//! | `facts`, `view` | what the member knows, and what an operator reads of it |
//! | `copy_facts` | what the task of a copy needs to know from the member |
//! | `control` | the control socket |
//! | `alerts` | the events that the file's hooks get |
//! | `history` | decisions, kept for questions |
//! | `health` | what is wrong at this site, in the form in which the other sites read it |
//! | `authority` | joins and revocations |
//! | `metrics` | Prometheus and health |
//! | [`report`] | what this machine can tell of what happened |
//! | `limits` | every bound |

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod abilities;
mod agent;
mod alerts;
mod authority;
mod backend;
mod cli;
mod clock;
mod control;
mod copy_facts;
mod data;
mod early;
mod facts;
mod format;
mod handler;
mod handover;
mod health;
mod heap;
mod history;
pub mod limits;
mod metrics;
mod processes;
pub mod report;
pub mod routes;
pub mod runner;
pub mod samba;
mod shared;
mod stores;
mod view;

pub use cli::{AgentArgs, AgentCommand, Cli, run};
pub use data::primary;
pub use health::{foreign_gates, missing_here};
pub use stores::find_unknown_format;

/// A valid agent.toml with three members and one ticket.
#[cfg(test)]
const SOUND: &str = include_str!("../../config/tests/sound.toml");
