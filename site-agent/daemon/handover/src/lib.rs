//! Decides when a holder that cannot serve hands its ticket to another site. It does no I/O, so the
//! agent and the simulator run the same code. docs/how-to/probes.md explains the rules to
//! operators.
//!
//! - **G1** In mode `auto`, a holder that cannot serve for a set time hands the ticket to a fit
//!   site. Without a proof of its stop, it lets the lease expire only if that is certain to stop
//!   the service.
//! - **G2** `max-loss`, holds and maintenance always apply. If a move has not helped, the next one
//!   waits longer. With no fit site, the service stays where it is.
//! - **G3** Other sites may probe the service. Their failure alone is a finding, and moves the
//!   ticket only if the operator has asked for that.
//!
//! [`ProbeMonitor`] turns the results of a probe into a failure. [`OutageTracker`] times an outage.
//! [`collect_handover_inputs`] and [`decide_handover`] choose the site, for every cause.

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

mod candidates;
mod decision;
pub mod limits;
mod outage;
mod probe;

pub use candidates::{
    HandoverContext, collect_handover_inputs, has_failed_start, may_move_automatically,
};
pub use decision::{
    HandoverCause, HandoverDecision, HandoverInputs, LastHandover, SiteFitness, decide_handover,
};
pub use outage::{OutageObservation, OutageTracker};
pub use probe::{ProbeMonitor, ProbeOutcome, ProbeTiming, probed_grant};
