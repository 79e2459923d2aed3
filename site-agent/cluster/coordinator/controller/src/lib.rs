//! Executes transition graphs, without I/O.
//!
//! The scheduler computes the jobs and their dependencies. The controller executes them while the
//! cluster keeps changing. It dispatches a job as soon as the job's prerequisites are done, within
//! the limits on parallel jobs, and requests a new plan after a failure or an external change. Its
//! driver transports commands and results between the nodes, and runs the scheduler on request.
//!
//! Stopping the resources of a lost ticket, called the ticket's *release*, never waits for
//! unrelated work. Pacemaker acts on a lost ticket only when all running operations have ended.
//! Here the release starts at once, in parallel to whatever is running
//! (docs/explanation/scheduler.md, "When a ticket is lost").
//!
//! | module | what it does |
//! |---|---|
//! | `graph` | tracks job dependencies and readiness |
//! | `controller` | runs one transition at a time |
//! | `controller::release` | releases lost tickets in parallel to the transitions |
//! | `controller::slow_operations` | lets new plans run alongside slow operations |
//! | `limits` | concurrency limits and timeouts |
//!
//! Invariants:
//! - `in-order`: a job starts only when all its prerequisites have succeeded.
//! - `one-at-a-time`: a node never runs two operations of the same resource at once.
//! - `no-stale-step`: after a failure or a change, no step of the old plan starts, except the clone
//!   notifications that must follow its operations.
//! - `told-when-true`: a ticket is reported as released only when every step of its release has
//!   succeeded and nothing remains active.

#![forbid(unsafe_code)]

mod controller;
mod graph;
pub mod limits;

pub use controller::{CallId, Controller, ControllerEvent, Effect, Input, TransitionPlan};
pub use limits::Limits;
