//! Runs resource actions: OCF, LSB, systemd, service.
//!
//! A resource agent is a third-party program. It may hang, flood its output, leave children
//! behind, start a daemon that holds its pipes, or not exist. Whatever it does, the caller gets one
//! [`Outcome`] in bounded time. A site that must stop before its lease ends cannot wait for a
//! script. This prevents three failures: a stop that waits for ever on a pipe, a killed script
//! whose children keep the service running, and two actions of one resource that overlap.
//!
//! Invariants:
//! * A resource runs one action at a time. The next starts only when the previous one's process
//!   group is gone, or has been reported as unkillable.
//! * An action ends at its timeout. Its whole process group gets TERM, and KILL after a grace time.
//! * No zombie is left, however an action ends. That includes dropping its future.
//! * The agent's environment is built, not inherited.
//! * A resource under a ticket starts in its own cgroup, and a successful stop leaves that empty.
//! * A stop never waits for a monitor or for other resources.
//! * A probe says "not installed" only if the resource has not run since the node booted.
//! * Once a stop has begun, no monitor says "not running" until a stop has succeeded.
//!
//! If this process dies, its actions keep running, because one may be in the middle of a stop. The
//! next process waits for them before it touches their resources
//! ([`Executor::resume_after_restart`]).
//!
//! Data flow: [`ResourceSpec`] → [`Executor::run`] (queues, limits) → `command` (program and
//! environment) → `process` (run, watch, kill, capture) or `systemd` (D-Bus) → [`Outcome`].

#![warn(clippy::disallowed_methods)]

pub mod containment;
pub mod emergency;
pub mod inventory;
pub mod limits;
pub mod primary_stamp;
pub mod protection;
pub mod tag;
pub mod unit_names;

mod action_log;
mod action_recorder;
mod command;
mod error;
mod executor;
mod file_lock;
mod membership;
mod metadata;
mod orphan;
mod outcome;
mod output_drain;
mod pending_stop;
mod process;
pub mod record;
mod settings;
mod spec;
mod systemd;

pub use action_log::ActionLogEntry;
pub use action_recorder::StartedResource;
pub use error::Error;
pub use executor::{CgroupPlacement, Executor};
pub use file_lock::lock_with_timeout;
pub use metadata::{ActionDefaults, AgentMetadata, AgentParameter, MetadataError, ReloadSupport};
pub use outcome::{Outcome, Status};
pub use process::run_program;
pub use settings::{Settings, SystemdBus};
pub use spec::{Action, ActionContext, ActionTimeouts, AgentClass, AgentName, ResourceSpec};
pub use systemd::{
    AGENT_UNIT, DropInRepair, DropInReport, ManagedUnit, UnitError, full_unit_name, release_units,
    revoke_expired_permits,
};

pub type Result<T> = std::result::Result<T, Error>;
