//! The scheduler: a pure function from a CIB to a plan.
//!
//! [`schedule`] takes a document and the current time. It returns a [`Plan`]: the transition graph
//! and the reason for every decision. It does no I/O and reads no clock. The same input therefore
//! gives the same plan on every node, and a recorded CIB can be replayed later.
//!
//! # Stages
//!
//! First `implied` writes into the document what the configuration only implies, such as the parts
//! of a bundle. Then `plan.rs` runs four stages:
//!
//! | stage | working type | result | decides |
//! |---|---|---|---|
//! | `unpack` | `UnpackedCluster` | `Facts`, `Status` | what is configured, and what runs where |
//! | `constraints` | `ConstraintBuilder` | `Constraints` | node scores and dependencies |
//! | `assign` | `Placer` | `Placement` | the node and next role of each resource |
//! | `actions`, `order` | `Transition` | `Transition` | which actions run, and in which order |
//!
//! A stage writes only its own result, so the name of a table shows which stage decided a value:
//! `rscs[rsc].requested_role` comes from the CIB, and `placement[rsc].next_role` from `assign`.
//! Each working type dereferences to `Facts`. `bundle` holds the bundles' part of every stage.
//!
//! # Feedback loops
//!
//! The facts are frozen after unpacking. The other results are sealed: only `feedback.rs` can
//! revise them, and it does so where Pacemaker's rules require it:
//!
//! - Constraints revise the status. A lost ticket fences a node or freezes a resource, and a
//!   cluster without a fence device leaves its resources where they are.
//! - Placement revises the status. A remote node follows its connection, and scores decide which
//!   instances are beyond `clone-max`.
//! - Placement adds a colocation when it puts a container of a bundle on a remote node.
//! - Actions revise the status. An action on an unreachable node makes it unclean, and a resource
//!   that must stop does not migrate.
//! - Actions revise the placement. An interleaved instance without a partner loses its node, and
//!   exclusive discovery removes a node from the scores of a clone's instances.
//!
//! The last stage also begins before placement, because a changed definition can require a stop
//! that makes a node unclean. "Feedback loops" in docs/explanation/scheduler.md has the details.
//!
//! # Reading a plan
//!
//! `graph` turns the actions into synapses and writes them as XML, dot and SVG. `jobs` is the
//! graph for the controller, and [`history`] writes results into the status. `reasons` explains
//! decisions. [`simulate`] plays a graph and prints what Pacemaker's `crm_simulate` prints.
//!
//! Start reading at `plan.rs`. `action.rs` lists the flags of orderings, and `order/update.rs`
//! gives them their meaning.
//!
//! # Invariants
//!
//! - The same document and time give the same bytes on every machine.
//! - A graph has no cycle. Orderings that only spread load are dropped to break one, and any other
//!   cycle is an error.
//! - A stop on a fenced node comes after the fencing. So does a start that requires fencing.
//! - No configuration or status causes a panic or an endless loop.
//! - An unsupported feature is refused by name ([`Error::Unsupported`]). The scheduler never
//!   guesses.

#![forbid(unsafe_code)]

mod action;
mod actions;
mod arena;
mod assign;
mod bundle;
mod constraints;
pub mod dampening;
mod error;
mod facts;
mod families;
mod feedback;
mod graph;
pub mod history;
mod implied;
mod jobs;
mod model;
mod options;
mod order;
mod params;
mod placement;
mod plan;
mod prepared;
mod reasons;
mod release;
mod score_row;
pub mod simulate;
mod status;
mod steps;
mod unpack;
mod upgrade;

pub use action::Task;
pub use error::Error;
pub use families::{FamilyId, ResourceFamilies, strip_instance_number};
pub use jobs::{Job, JobKind, Operation, OperationResult};
pub use model::UnusableReason;
pub use plan::{Plan, schedule};
pub use prepared::{ConfiguredResourceInfo, PreparedCluster};
pub use reasons::{
    ActionExplanation, NodeExplanation, NodeOutcome, ResourceExplanation, ScoreContribution,
    ScoreSource,
};
pub use release::{ReleasePlan, RemainingResource, StopOperation};
pub use score_row::BuiltinScoreRule;
pub use steps::Step;
