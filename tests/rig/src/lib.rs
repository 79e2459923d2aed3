//! A test rig that runs real processes on isolated machines, joined by a network with fault
//! injection.
//!
//! Benchmarks, the nemesis and the lab run the unmodified programs, each member on a *machine* with
//! its own network, PID and mount namespaces and its own `/run`. A user-space *switch* connects the
//! machines. It delays, drops, duplicates, reorders, blocks and counts packets per direction, and
//! can be reconfigured at run time. Competing products run on the same rig, so that comparisons
//! share the network, the faults and the clock.
//!
//! Measurements do not trust a daemon's claim that it has stopped a service. The resource under
//! test is a *witness*, which records when it really started and when it was last alive.
//!
//! Invariants:
//! - *No leftovers.* Namespaces are anonymous and vanish with their last process. The kernel kills
//!   each machine's init process when the rig exits for any reason, and all other processes with
//!   it.
//! - *One clock.* Every timestamp is a `MonoTime`: `CLOCK_MONOTONIC` in nanoseconds.
//! - *Fairness.* Switch rules do not depend on the product. Only `PayloadPattern` inspects
//!   payloads, for a product whose datagrams are not encrypted.
//!
//! Start with [`net`] and [`Machine`], then read [`Witness`]. [`tierce`], [`booth`] and
//! [`pacemaker`] run the products, and [`redis`], `data_store` and [`samba`] run services.
//! [`builder`] renders and provisions the clusters of all fixtures. [`lab`] builds routers, name
//! servers and sites from one file. [`guest`] runs machines with their own kernel.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]

pub mod bmc;
pub mod booth;
pub mod builder;
pub mod client_lan;
mod clock;
pub mod cluster;
pub mod data_store;
mod disk;
mod error;
mod fenced_store;
mod files;
mod freezer;
pub mod guest;
pub mod keepalived;
pub mod lab;
pub mod lending;
pub mod limits;
mod machine;
mod multicall;
pub mod net;
pub mod pacemaker;
mod proc;
mod programs;
pub mod redis;
pub mod samba;
mod shared_disk;
pub mod sites;
pub mod tierce;
mod wall_clock;
mod witness;

pub use clock::{MonoTime, monotonic_from_rfc3339};
pub use disk::{Disk, unshare_mounts};
pub use error::{Result, RigError};
pub use fenced_store::{TermFencedStore, WriteAttempt, send_write};
pub use files::{LineFollower, create_temp_dir, create_temp_dir_in, install_signal_cleanup};
pub use freezer::FrozenMachine;
pub use machine::Machine;
pub use multicall::dispatch_multicall;
pub use proc::{ChildProcess, CpuTime, read_cpu_time, read_rss_kib, shield_from_load};
pub use programs::Programs;
pub use shared_disk::SharedDisk;
pub use tierce_tests::{random::Random, skip::has_root_and_programs, wait::poll_until};
pub use wall_clock::FakeWallClock;
pub use witness::{StopBehavior, Witness, WitnessRun, runs_from_heartbeats, total_overlap};
