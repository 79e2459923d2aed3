//! Fencing as a state machine, without a clock or I/O. It returns [`Effect`]s, and gets their
//! results as [`Answer`]s. Every input carries the current time.
//!
//! * [`work`]: one outlet, from the command to the power state that is read afterwards.
//! * [`job`]: one fencing, level by level, up to its verdict.
//! * [`slots`]: which command a device gets next.
//! * [`dispatcher`]: queues and merges requests, and handles confirmations by an operator.
//!
//! Invariants, which `tests.rs` checks with devices that lie, hang and fail at random:
//! * *LOOKED*: a proof needs a status check of every outlet of a level, after its last command.
//! * *WHO CAN KNOW*: an agent that also reports other states as "off" gives a proof only if the
//!   machine was on and this agent switched it off.
//! * *GATES FIRST*: no command is sent in a level before its gates have allowed it.
//! * *FRESH*: a proof uses only observations from after the request.
//! * *ONE AT A TIME*: a node's second fencing starts only when the first has ended. So the "on" of
//!   one never overlaps with a status check of the other.
//! * *BOUNDED*: a request has its verdict by its deadline, whatever the devices do.

pub(crate) mod dispatcher;
pub(crate) mod job;
pub(crate) mod slots;
#[cfg(test)]
mod tests;
pub(crate) mod work;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use crate::description::Description;
use crate::device::Device;
use crate::failure::Failure;
use crate::request::Verb;
use crate::verdict::{Outcome, Record, Reset, Seen, Try};

/// Number of a request, a question or an order; none is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Id(pub(crate) u64);

/// Power of an outlet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Power {
    On,
    Off,
}

/// What a device says to an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It has done it, and says no more.
    Done,
    /// It was on, and the agent has switched it off.
    WentOff,
    /// It seemed to be off already, and nothing was done.
    WasOff,
    /// The node has reset itself.
    Reset(Reset),
    /// It has looked.
    Power(Power),
    /// Names of its plugs; nothing where it has none to name.
    Plugs(Option<Arc<BTreeSet<String>>>),
    Described(Arc<Description>),
    Failed(Failure),
}

/// Something that a device shall do.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) id: Id,
    pub(crate) device: Arc<Device>,
    pub(crate) verb: Verb,
    /// For which node; nothing when it is about the device itself.
    pub(crate) node: Option<Arc<str>>,
    pub(crate) plug: String,
    pub(crate) description: Option<Arc<Description>>,
    /// It has to be over by then.
    pub(crate) until: Instant,
}

/// What shall be done outside.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    Run(Order),
    /// The answer is no longer wanted, but one must still be sent.
    Stop(Id),
    /// Something that whoever asked may want to see.
    Step(Id, FenceStep),
    /// The answer to a request.
    Verdict(Id, Outcome),
    /// The answer to a question about a device.
    Told(Id, Answer),
    /// A fencing is over; `ended_at` is still to be filled in.
    Over(Record),
}

/// Progress of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceStep {
    /// The first command is delayed, so that one of two nodes that fence each other wins.
    Delayed {
        /// For how long.
        ms: u64,
    },
    /// Another fencing of the same node has to end first.
    Queued,
    /// A level of the topology has its turn.
    Level {
        /// First, second, …
        index: usize,
        /// Of so many.
        of: usize,
    },
    /// A device was asked and has answered.
    Tried(Try),
}

impl std::fmt::Display for FenceStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Delayed { ms } => write!(f, "waits {ms} ms, as configured"),
            Self::Queued => f.write_str("waits for another fencing of the same node"),
            Self::Level { index, of } => write!(f, "level {index} of {of}"),
            Self::Tried(tried) => tried.fmt(f),
        }
    }
}

/// What was seen where, put together by those who know the request's beginning.
pub(crate) fn seen(device: &Device, plug: &str, begun: Instant, now: Instant) -> Seen {
    let after_ms = now.saturating_duration_since(begun).as_millis() as u64;
    Seen { device: device.name().to_owned(), plug: plug.to_owned(), after_ms }
}
