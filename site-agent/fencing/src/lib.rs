//! Switches nodes off and says what proves it.
//!
//! A node that went silent may still write. Whoever takes over its resources has to know that it
//! does not, and "the fence agent returned 0" is no such knowledge: shipped agents return 0 for a
//! plug that their device does not have, for a machine that nobody asked about, and for a datagram
//! that anybody could have sent. So a fencing here ends in one of three values: [`Verdict::Dead`]
//! with a [`Proof`], [`Verdict::Alive`], or [`Verdict::Unknown`] with the reason and the next step.
//! Only the first releases anything.
//!
//! Data flow: [`Request`] → `core::dispatcher` (whose turn, who waits for the same, what a person
//! says) → `core::job` (levels and their time) → `core::work` (order, look, is there such a plug) →
//! `core::slots` (what a device can take) → `agents` (either family's words) → `io` (programs and
//! datagrams, live, recorded or played) → answers all the way back → [`Outcome`], [`Record`].
//!
//! Invariants:
//! * *LOOKED*: there is no proof without a look at each outlet after the last order to it.
//! * *A PLUG THAT EXISTS*: "off" counts only for a plug that the device lists, where it can list.
//! * *WHO CAN KNOW*: "off" counts only from an agent that knows it from "suspended", or that has
//!   itself switched the machine off.
//! * *BOUNDED*: a request has its verdict in its time, whatever devices and agents do; a device
//!   that hangs leaves the next level its share.
//! * *PROOF FIRST*: the verdict of a reboot does not wait for the power to come back.
//! * *ONE AT A TIME*: two fencings of one node never overlap.
//! * No secret is in an argument, a log or an error.
//!
//! For operators: docs/fencing.md.

#![forbid(unsafe_code)]

mod agents;
mod core;
mod description;
mod device;
mod error;
mod failure;
mod fencer;
mod hosts;
mod io;
pub mod ipmi;
pub mod limits;
mod program;
pub mod redfish;
mod request;
mod text;
mod topology;
mod verdict;
mod worth;

pub use agents::Folders;
pub use core::Step;
pub use core::dispatcher::Confirmation;
pub use description::{Description, STATUS_AFTER};
pub use device::{Agent, Device};
pub use error::FencingError;
pub use failure::{Failure, FailureKind};
pub use fencer::{Fencer, Settings, steps};
pub use io::{Cassette, CassetteError, Fault, Player, Recorder, World};
pub use request::{Action, Delay, Request, Verb};
pub use topology::{Level, Plan, Target, plans};
pub use verdict::{Outcome, PowerBack, Proof, Record, Seen, Try, Verdict, Why};
