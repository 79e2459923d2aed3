//! One node of a site, without I/O: its copy of the CIB, and its part in carrying plans out.
//!
//! All nodes see the same messages in the same order ([`tierce_ring`]), and each applies them to
//! its own copy of the CIB. So there is no master copy that could be lost, and no node that could
//! know otherwise: who joins gets a copy from those who were there. One member coordinates: it
//! plans, and tells the others what to do ([`tierce_controller`]). When it dies, the next one has
//! the same CIB, and goes on.
//!
//! | module | what it does |
//! |---|---|
//! | `message` | what nodes tell each other |
//! | `replica` | the copy: changes, and how it comes to be the same everywhere |
//! | `io` | what it is told, and what it wants done |
//! | `node` | views, orders and answers, the coordinator |
//! | `compare` | what a new configuration would do, said before it is taken |
//! | `node_list` | who is a node of the site, and a CIB that says so |
//! | `spare` | who is not switched off, whatever the plan says |
//! | `node/tickets` | tickets that are held for a time, and given back |
//! | `node/agent`, `journal` | which node's agent acts for the site, and the agent's journal |
//! | `lease` | how much of that time is left here |
//!
//! Invariants:
//! - `same`: nodes that have delivered the same messages have the same CIB; they compare digests
//!   from time to time, and who differs takes a copy;
//! - `acknowledged-stays`: a change of the configuration is told as done when every member has it;
//! - `one-agent`: one agent acts for the site at a time, and it has every write that an earlier one
//!   was told of as durable;
//! - `in-time`: nothing is started under a ticket that is held for a time unless this node knows of
//!   time left, and when that is over it takes the ticket back, whoever else is there;
//! - `names-are-the-rings`: nothing is ordered from, or done to, who is no node of the site;
//! - `rest-has-quorum`: no plan switches so many members off that the others could not go on;
//! - `own-lineage`: of two parts of a site that meet, the one that was quorate last goes on, and
//!   the other takes its copy and is probed anew.

#![forbid(unsafe_code)]

mod compare;
mod io;
mod journal;
mod lease;
pub mod limits;
mod message;
mod node;
mod node_list;
mod replica;
mod spare;

pub use compare::{By, Finding, compare};
pub use io::{Clock, Effect, Held, Input, Refused, Role};
pub use journal::{Head, Journal, Record, Write};
pub use message::Order;
pub use node::{Kept, Node};
pub use node_list::NodeList;
pub use replica::to_keep;
pub use spare::{Because, Spared};
