//! The ticket protocol. It decides which site may run a service, and ensures that two sites never
//! run it at the same time.
//!
//! The crate consists of state machines without I/O, clocks, threads, randomness or logging. They
//! take inputs with a local time and return effects. The same code runs in the daemons, the model
//! checker and the simulator. Comments cite the rules R1 to R21 and D1 to D10, and the inequalities
//! I1 to I5, from docs/explanation/protocol.md. `rules.rs` has a function for each decision that a
//! rule makes, together with the mutants that break it.
//!
//! Start with [`member`]. It is one member of one cluster, and combines these parts:
//!
//! | part | what it does |
//! |---|---|
//! | [`ledger`] | the replicated log of decisions (R7, R11); uses no clock for safety |
//! | [`registry`] | the state that decisions produce: sessions, tickets, attributes (R8 to R10) |
//! | [`promise`] | a voter's leases to sessions, and its fence votes (R1 to R4) |
//! | [`failover`] | the leader's duties: expire, grant, revoke by force |
//! | [`holder`] | a site's session: deadline, run and stop (R12 to R18) |
//! | [`data`] | the copies of a database, and what a takeover would lose (D1 to D10) |
//! | [`report`] | the sites' reports on themselves, with their [`finding`]s |
//! | [`trail`] | the records of who has changed what |
//! | [`signature`] | what members sign, so that a leader cannot forge it (R21) |
//! | [`audit`] | checks that this node's clock runs at the same rate as the others |
//! | [`headroom`] | how close the lease has come to a stop, and why |
//! | [`delegation`] | how the other nodes of a site count the time left (R16) |
//! | [`replay`] | records the inputs of members and replays them |
//! | [`timing`] | lease times and their inequalities |
#![forbid(unsafe_code)]

pub mod audit;
mod bounded;
pub mod command;
pub mod configuration;
pub mod data;
pub mod delegation;
pub mod durable;
pub mod endpoints;
pub mod entry;
pub mod failover;
pub mod finding;
mod generation;
pub mod headroom;
pub mod holder;
pub mod ids;
pub mod keyword;
pub mod ledger;
pub mod limits;
pub mod member;
pub mod message;
pub mod mutants;
pub mod promise;
pub mod quorum;
pub mod registry;
pub mod remote_fencing;
pub mod replay;
pub mod report;
mod rules;
pub mod signature;
pub mod time;
pub mod timing;
pub mod trail;
