//! Runs one node of a site.
//!
//! The sans-I/O cores decide on ring membership (`tierce-ring`), and on the CIB and the actions
//! that follow from it (`tierce-coordinator`, `tierce-controller`, `tierce-scheduler`). This crate
//! provides their I/O: the ring's thread, resource agents, fence devices and the disk.
//!
//! | module | what it does |
//! |---|---|
//! | `cli` | the command line of `tierce-site-node` |
//! | `handle` | sends commands to the node's task |
//! | `task` | carries out the node's effects, and returns the results to it |
//! | `actions` | runs resource operations through the executor, and repeats recurring ones |
//! | `alerts` | runs the CIB's alert agents |
//! | `guard` | has the node's guard stop a ticket's resources in time if this process does not |
//! | `ticket_resources` | records what runs under tickets, so that another process can stop it |
//! | `devices` | fence devices and topology, parsed from the CIB |
//! | [`agent`], `journal` | lets the site's agent act, and keeps its journal |
//! | `arbitrator` | asks whether this half of the site may continue |
//! | `locks`, `ctdb_lock` | locks on the ring's quorum, and CTDB's helper that takes one |
//! | [`control`], [`request`] | the control socket, and its typed requests |
//! | [`commands`] | Pacemaker's command names, which agents call |
//! | [`findings`] | findings about the cluster's health, for `tierce status` |
//! | [`observation`] | the state of each ticket's service, for the site's agent |
//! | [`inventory`] | which resources of a CIB are contained |
//! | [`interfaces`] | the carrier and the addresses of interfaces |
//! | [`store`] | the CIB on disk: intact after any crash, with ten versions |
//! | [`metrics`] | Prometheus metrics |
//! | [`settings`] | the node's settings file |
//! | [`view`] | the membership, as shown to people and programs |
//!
//! Invariants:
//! - `nothing-twice`: an operation runs once per command, and a cancelled command gets a response.
//! - `proof-or-nothing`: a fencing counts only when a device proves that the machine has stopped.
//! - `kept-first`: a change of the configuration is acknowledged only when it is on this node's
//!   disk too.

#![warn(clippy::disallowed_methods)]

pub mod agent;
pub mod commands;
pub mod control;
pub mod findings;
pub mod interfaces;
pub mod inventory;
pub mod limits;
pub mod metrics;
pub mod observation;
pub mod overview;
pub mod promotion_timeout;
pub mod repairs;
pub mod request;
mod request_record;
pub mod settings;
pub mod site_file;
pub mod store;
pub mod trail;
pub mod view;

mod actions;
mod alerts;
mod arbitrator;
mod cli;
mod ctdb_lock;
mod devices;
mod duplicates;
mod error;
mod guard;
mod handle;
mod installed;
mod journal;
mod locks;
mod metadata;
mod task;
mod ticket_resources;
mod tie;

pub use actions::run_manual_action;
pub use cli::run_command_line;
pub use devices::{fencing_config_errors, parse_fence_devices};
pub use error::NodeRuntimeError;
pub use handle::{NodeCommand, NodeHandle};
pub use installed::discover_installed_agents;
pub use metadata::identify_agents;
pub use request::NodeState;
pub use ticket_resources::{resource_record_for_operation, stop_ticket_resources};
