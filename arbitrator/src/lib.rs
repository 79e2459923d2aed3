//! The arbitrator daemon: a third voter for many unrelated tenants.
//!
//! Two sites cannot tell a dead peer from a broken link, but a third voter can. That is little
//! work, so one process does it for many tenants. The risk is that one tenant's actions or faults
//! affect another. So a damaged store, an expired certificate, a flood or a full quota stops or
//! slows only the tenant concerned. The operator sees the reason in one line.
//!
//! There is no cluster file. An arbitrator never holds tickets, founds no cluster and dials nobody.
//! It presents each tenant's certificate on one UDP socket, and learns about each cluster from that
//! tenant's sites. Its data directory is its whole configuration:
//!
//! ```text
//! DIR/lock                   held while the daemon runs; says where it listens for commands
//! DIR/control.sock           commands (JSON lines, `tierce_api::control`)
//! DIR/dumps/                 flight recordings kept after alarms
//! DIR/removed/NAME-TIME/     tenants that were removed without --purge
//! DIR/tenants/NAME/pki/      the member's certificate and key
//! DIR/tenants/NAME/store/    the voter's journal
//! DIR/tenants/NAME/quota.json
//! ```
//!
//! Invariants:
//! - *one daemon per directory*: commands edit it themselves only while they hold `lock`;
//! - *whole or absent*: a tenant appears in `tenants/` by one rename, with its certificate in it;
//! - *a stopped voter is a safe voter* (R5a, R6): every failure of a tenant stops its member, and
//!   never leads to an answer that is not on disk;
//! - *nothing but QUIC is open to the world*: commands come over a private unix socket, metrics
//!   are served on a loopback address.
//!
//! Reading order: `cli` (the commands), `data_dir` and `admin` (the directory), `daemon` (start and
//! shutdown), `tenant` and `supervisor` (tenants in service), `maintenance` (certificates, quotas,
//! retries), `control`, `metrics`, `http`, `report` (output), `hardening`, `limits`.

#![warn(clippy::disallowed_methods)]

mod admin;
mod cli;
mod client;
mod control;
mod daemon;
mod data_dir;
mod fault_isolation;
mod hardening;
mod http;
mod limits;
mod listing;
mod maintenance;
mod metrics;
mod notify;
mod report;
mod state;
mod stats;
mod supervisor;
mod tenant;
mod time_format;

pub use cli::{
    ArbitratorCommand, Cli, OutputFormat, QuotaArgs, TenantCommand, execute_command,
    run_command_line,
};
pub use daemon::{RunArgs, run_daemon};
pub use data_dir::Quota;
pub use fault_isolation::{ArbitratorError, FailureExitCode};

/// The data directory of an arbitrator that a package has installed.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/tierce-arbitrator";
