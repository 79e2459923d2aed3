//! Membership and ordered messages among a site's nodes: the protocol, without I/O.
//!
//! [`Ring`] is the state machine of one node. Its driver repeats these steps:
//!
//! ```text
//! drain the sockets: step(now, Received) for each packet
//! step(now, Tick) when poll_deadline() has come
//! carry out poll_effect() until there is none; sleep until poll_deadline() or a packet
//! ```
//!
//! `Ring` reads no clock and uses no randomness, and the token never waits for a disk write.
#![forbid(unsafe_code)]

mod clique;
mod groups;
mod ids;
mod io;
pub mod limits;
mod outbox;
mod quorum_lease;
mod retransmit;
mod ring;
mod settings;
mod votes;
mod wire;

pub use ids::{NodeId, NodeSet, RingId, Time};
pub use io::{
    AbsenceReason, Alarm, Counters, Delivery, Effect, GroupMember, GroupName, GroupView, Guarantee,
    Input, Member, Phase, Quorum, QuorumReason, Recipients, Status, SubmitRefusal, View,
};
pub use ring::Ring;
pub use settings::{Settings, SettingsError, Timing, VoteRules};
