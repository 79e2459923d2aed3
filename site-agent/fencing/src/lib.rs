//! Fences nodes and reports the evidence that they have stopped.
//!
//! A node that has gone silent may still write. A node that takes over its resources must know that
//! it does not. "The fence agent returned 0" is not enough. The agents that distributions ship
//! ("shipped agents") return 0 for a plug that their device does not have, for the wrong machine,
//! and for a datagram that anybody could have sent. So a fencing has one of three results:
//! [`Verdict::Dead`] with a [`Proof`], [`Verdict::Alive`], or [`Verdict::Unknown`] with the reason
//! and the next step. Only the first lets resources start elsewhere.
//!
//! Data flow: [`Request`] → `core::dispatcher` (queueing, merging, confirmations) → `core::job`
//! (levels and their timeouts) → `core::outlet_task` (command, status check, plug check) →
//! `core::queue` (per-device concurrency) → `agents` (both agent protocols) → `io` (processes,
//! optionally recorded). Responses travel back the same way and end in an [`Outcome`] and a
//! `FencingRecord`.
//!
//! Invariants:
//! - *VERIFIED*: a proof by a device needs a status check of each outlet after its last command.
//!   The exception is [`sbd`], which waits until the node's watchdog must have fired.
//! - *PLUG EXISTS*: if a device can list its plugs, "off" counts only for a listed plug.
//! - *UNAMBIGUOUS*: "off" counts only if the agent distinguishes it from "suspended", or has
//!   switched the machine off itself. If the device's raw "off" state is known, it must match too.
//! - *BOUNDED*: a request gets its verdict by its deadline, whatever devices and agents do. A hung
//!   device cannot use up the next level's share of the timeout.
//! - *PROOF FIRST*: the verdict of a reboot does not wait for power to be restored.
//! - *DUMP FIRST*: a node that has proved its own crash keeps its power until the dump ends.
//! - *ONE AT A TIME*: two fencings of one node never overlap.
//! - No secret appears in an argument, a log or an error.
//!
//! For operators: docs/how-to/fencing.md.

#![warn(clippy::disallowed_methods)]
#![deny(unsafe_code)]

mod agents;
mod core;
mod device;
mod dump;
mod error;
mod failure;
mod fencer;
mod hosts;
mod io;
pub mod ipmi;
pub mod limits;
mod members;
mod metadata;
mod parameter;
mod program;
pub mod record;
pub mod redfish;
mod reliability;
mod request;
pub mod sbd;
mod topology;
mod validate;
mod verdict;

pub use agents::AgentDirs;
pub use core::FenceStep;
pub use core::dispatcher::NodeOffConfirmation;
pub use device::{Agent, Device};
pub use dump::{CrashState, KdumpParameters};
pub use error::FencingError;
pub use failure::{Failure, FailureKind};
pub use fencer::{Fencer, FencerSettings, progress_channel};
pub use io::{Cassette, CassetteError, CassetteKey, IoMode, Recorder, cassette};
pub use members::{BootInfo, NodeRingState, NodeRingStates, SbdWatchdogInfo};
pub use metadata::{AgentMetadata, STATUS_AFTER_PARAMETER};
pub use request::{Action, AgentAction, FencingDelay, Request};
pub use topology::{FencingLevel, FencingPlan, LevelTarget, plan_fencings};
pub use validate::validate_device;
pub use verdict::{
    DeviceAttempt, FencingRecord, Observation, Outcome, PowerRestoration, Proof, ResetEvidence,
    ResetProof, UnknownReason, Verdict,
};
