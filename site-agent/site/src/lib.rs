//! Runs one node of a site.
//!
//! The cores decide: who is in the ring (`tierce-ring`), what the CIB says and what is to be done
//! about it (`tierce-node`, `tierce-controller`, `tierce-scheduler`). This crate gives them the
//! world: the ring's thread, resource agents, fence devices, a disk.
//!
//! | module | what it does |
//! |---|---|
//! | `handle` | how others ask the node's task |
//! | `task` | carries the node's effects out, and brings it the answers |
//! | `actions` | operations through the executor; recurring ones until they are cancelled |
//! | `guard` | has the node's guard stop in time what tickets allow, if this process does not |
//! | `ticket_resources` | records what runs under tickets, so that another process can stop it |
//! | `devices` | fence devices and topology, as the CIB has them |
//! | [`agent`], `journal` | lets the site's agent act, and keeps its journal |
//! | `arbitrator` | has it decided whether this half of the site goes on |
//! | [`control`] | the socket on which it is asked |
//! | [`commands`] | Pacemaker's command names, which agents call |
//! | [`concerns`] | what is wrong in a cluster, for `tierce status` |
//! | [`links`] | which interfaces have no carrier |
//! | [`store`] | the CIB on disk: whole after any crash, ten versions |
//! | [`metrics`] | what a scraper is told |
//! | [`settings`] | a node's file |
//! | [`view`] | the membership, as people and programs are shown it |
//!
//! Invariants:
//! - `nothing-twice`: an operation runs once for each order;
//!   an order that was cancelled is answered;
//! - `proof-or-nothing`: a fencing counts only when a device has proved that the machine has
//!   stopped;
//! - `kept-first`: a change of the configuration is told as made when it is on this node's disk,
//!   too.

pub mod agent;
pub mod commands;
pub mod concerns;
pub mod control;
pub mod limits;
pub mod links;
pub mod metrics;
pub mod settings;
pub mod store;
pub mod view;

mod actions;
mod arbitrator;
mod devices;
mod error;
mod guard;
mod handle;
mod installed;
mod journal;
mod task;
mod ticket_resources;

pub use actions::attempt;
pub use error::SiteError;
pub use handle::{Ask, Site, State};
pub use installed::installed;
pub use ticket_resources::stop_ticket;
