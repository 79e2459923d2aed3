//! Fencing as a state machine without a clock or I/O. It emits `Effect`s and receives their results
//! as `DeviceResponse`s. Every input carries the current time.
//!
//! - `outlet_task`: switches one outlet and verifies its power state.
//! - `job`: runs one fencing, level by level, up to its verdict.
//! - `queue`: limits the concurrent commands of each device.
//! - `dispatcher`: queues and merges requests, and handles operator confirmations.
//!
//! Invariants, which `tests.rs` checks with devices that lie, hang and fail at random:
//! - *VERIFIED*: a proof by devices other than SBD needs a status check of every outlet of a level,
//!   after its last command.
//! - *UNAMBIGUOUS*: an agent that also reports other states as "off" gives a proof only if the
//!   machine was on and this agent switched it off.
//! - *HEURISTICS FIRST*: if a level has heuristic agents, such as `fence_heuristics_ping`, its
//!   other devices get no command until these have succeeded.
//! - *FRESH*: a proof uses only device responses from after its fencing was first requested.
//! - *ONE AT A TIME*: a node's second fencing starts only when the first has ended. So the "on" of
//!   one never overlaps with a status check of the other.
//! - *BOUNDED*: a request gets its verdict by its deadline, whatever the devices do.

pub(crate) mod dispatcher;
pub(crate) mod job;
pub(crate) mod outlet_task;
pub(crate) mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::device::Device;
use crate::failure::Failure;
use crate::metadata::AgentMetadata;
use crate::request::AgentAction;
use crate::verdict::{DeviceAttempt, FencingRecord, Observation, Outcome, ResetProof};

/// Identifies a request, a query or a command. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct OperationId(pub(crate) u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PowerState {
    On,
    Off,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeviceResponse {
    /// The agent succeeded without reporting a power state.
    Success,
    /// The agent found the outlet on and switched it off.
    SwitchedOff,
    /// The outlet appeared to be off, so the agent did not switch it.
    AlreadyOff,
    SelfReset(ResetProof),
    Power(PowerState),
    /// `None` if the device has no plugs to list.
    PlugList(Option<Arc<BTreeSet<String>>>),
    Metadata(Arc<AgentMetadata>),
    Failed(Failure),
}

#[derive(Clone, Debug)]
pub(crate) struct DeviceCommand {
    pub(crate) id: OperationId,
    pub(crate) device: Arc<Device>,
    pub(crate) action: AgentAction,
    /// `None` for a query about the device itself.
    pub(crate) node: Option<Arc<str>>,
    pub(crate) plug: String,
    pub(crate) metadata: Option<Arc<AgentMetadata>>,
    pub(crate) deadline: Instant,
}

/// I/O that the driver must perform for the state machine.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    RunCommand(DeviceCommand),
    /// Kills a running command. The driver must still deliver a response for it, because the
    /// command counts against the device's concurrency limit until then.
    CancelCommand(OperationId),
    ReportProgress(OperationId, FenceStep),
    ReportOutcome(OperationId, Outcome),
    RespondToQuery(OperationId, DeviceResponse),
    /// The driver fills in `ended_at`, because the core has no wall clock.
    AppendHistory(FencingRecord),
}

/// A progress report that is sent to the requester before the verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceStep {
    /// The first command is delayed, so that two nodes that fence each other do not both lose
    /// power.
    Delayed {
        delay_ms: u64,
    },
    /// Another fencing of the same node has to end first.
    Queued,
    /// A level of the topology has started.
    Level {
        /// Counts from 1.
        index: usize,
        total: usize,
    },
    Attempted(DeviceAttempt),
}

impl std::fmt::Display for FenceStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Delayed { delay_ms } => {
                write!(f, "waiting for the configured delay of {delay_ms} ms")
            }
            Self::Queued => f.write_str("waiting for another fencing of the same node"),
            Self::Level { index, total } => write!(f, "level {index} of {total}"),
            Self::Attempted(attempt) => attempt.fmt(f),
        }
    }
}

pub(crate) fn new_outlet_observation(
    device: &Device,
    plug: &str,
    started_at: Instant,
    now: Instant,
) -> Observation {
    let after_ms = now.saturating_duration_since(started_at).as_millis() as u64;
    Observation { device: device.name().to_owned(), plug: plug.to_owned(), elapsed_ms: after_ms }
}
