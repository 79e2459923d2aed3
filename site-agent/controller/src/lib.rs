//! Carries a transition graph out, without I/O.
//!
//! The scheduler says what is to be done and what waits for what; somebody has to do it while the
//! world changes. This core is that somebody: it tells nodes what to do as soon as all that it
//! waits for is done, keeps within the limits of how much may go on at a time, and begins anew when
//! a step fails or something else has changed. Its driver carries the orders to the nodes and back,
//! and plans when it is asked to.
//!
//! One thing does not wait its turn: the end of what a lost ticket allowed. Pacemaker acts on a
//! lost ticket when every operation in flight has ended, be it of a resource that has nothing to do
//! with it; here the ticket's *release* begins at once, beside whatever is under way
//! (docs/scheduler.md, "When a ticket is lost").
//!
//! | module | what it does |
//! |---|---|
//! | `graph` | jobs, and which of them may begin |
//! | `controller` | one transition after the other |
//! | `controller::release` | the releases of lost tickets, beside the transitions |
//! | `controller::slow` | what waits for a slow operation, and what does not |
//! | `limits` | every bound |
//!
//! Invariants:
//! - `in-order`: a job begins only when all that it waits for has succeeded;
//! - `one-at-a-time`: no two operations of one resource are under way on one node;
//! - `no-stale-step`: after a failure or a change nothing begins that was planned before it;
//! - `told-when-true`: a ticket is told as released only when every step of its release has
//!   succeeded and nothing remains.

#![forbid(unsafe_code)]

mod controller;
mod graph;
pub mod limits;

pub use controller::{CallId, Controller, Effect, Input, Planned, Told};
pub use limits::Limits;
