//! Runs one node of a site.
//!
//! The cores decide who is in the ring (`tierce-ring`), what the CIB says and what to do about it
//! (`tierce-coordinator`, `tierce-controller`, `tierce-scheduler`). This crate provides their I/O:
//! the ring's thread, resource agents, fence devices and the disk.
//!
//! | module | what it does |
//! |---|---|
//! | `handle` | how others ask the node's task |
//! | `task` | carries out the node's effects, and returns the results to it |
//! | `actions` | operations through the executor; recurring ones until they are cancelled |
//! | `alerts` | runs the CIB's alert agents |
//! | `guard` | has the node's guard stop a ticket's resources in time if this process does not |
//! | `ticket_resources` | records what runs under tickets, so that another process can stop it |
//! | `devices` | fence devices and topology, as the CIB has them |
//! | [`agent`], `journal` | lets the site's agent act, and keeps its journal |
//! | `arbitrator` | asks whether this half of the site may continue |
//! | `locks`, [`ctdb_lock()`] | locks on the ring's quorum, and CTDB's helper that takes one |
//! | [`control`], [`request`] | the control socket, and its typed requests |
//! | [`commands`] | Pacemaker's command names, which agents call |
//! | [`concerns`] | what is wrong in a cluster, for `tierce status` |
//! | [`observation`] | the state of each ticket's service, for the site's agent |
//! | [`inventory`] | which resources of a CIB are contained |
//! | [`links`] | which interfaces have no carrier |
//! | [`store`] | the CIB on disk: intact after any crash, with ten versions |
//! | [`metrics`] | Prometheus metrics |
//! | [`settings`] | a node's file |
//! | [`view`] | the membership, as shown to people and programs |
//!
//! Invariants:
//! - `nothing-twice`: an operation runs once per order, and a cancelled order is answered.
//! - `proof-or-nothing`: a fencing counts only when a device proves that the machine has stopped.
//! - `kept-first`: a change of the configuration is acknowledged only when it is on this node's
//!   disk too.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod agent;
pub mod commands;
pub mod concerns;
pub mod control;
pub mod inventory;
pub mod limits;
pub mod links;
pub mod metrics;
pub mod observation;
pub mod repairs;
pub mod request;
pub mod settings;
pub mod store;
pub mod view;

mod actions;
mod alerts;
mod arbitrator;
mod ctdb_lock;
mod devices;
mod error;
mod guard;
mod handle;
mod installed;
mod journal;
mod locks;
mod task;
mod ticket_resources;

pub use actions::attempt;
pub use ctdb_lock::ctdb_lock;
pub use devices::{fence_devices, fencing_errors};
pub use error::SiteError;
pub use handle::{Ask, Site};
pub use installed::installed;
pub use request::State;
pub use ticket_resources::{resource_record, stop_ticket};
