//! Pure decision logic that keeps a machine's resources within their lease, without clock or I/O.
//!
//! The agent, the executor, the guard and the simulator all share this code. The rules C3, C4 and
//! C6 are listed in docs/explanation/safety.md.
//!
//! - [`runner`]: the next action for a ticket's resources, and its timeout.
//! - [`lease`]: when a cgroup is killed (C4), and until when a resource may start (C6).
//! - [`stop`]: what follows a stop action (C4), and what proves a stop (C3).

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

pub mod lease;
pub mod limits;
pub mod mutants;
pub mod runner;
pub mod stop;
