//! The input and the output of `tierce-driver setup DRIVER` and `tierce-driver upgrade DRIVER`.
//!
//! An operator's command runs each twice: first for the plan, then with `apply`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tierce_ticket::data::RejoinPolicy;

/// Prepares this machine's server for management by the agent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SetupRequest {
    /// The operator's parameters. A standby also gets those of the source's plan.
    pub params: BTreeMap<String, String>,
    pub local_copy: String,
    /// The host name or IP address of each copy, without a port.
    pub hosts: BTreeMap<String, String>,
    /// The `sites` of the source's plan. Empty while the source makes that plan.
    pub source_sites: BTreeMap<String, String>,
    /// This machine has the data, and the others copy it.
    pub is_source: bool,
    /// Hexadecimal, and equal on all machines.
    pub password: String,
    /// If false, nothing changes.
    pub apply: bool,
}

/// Replaces this machine's server by one of a newer major version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UpgradeRequest {
    pub old_params: BTreeMap<String, String>,
    pub new_params: BTreeMap<String, String>,
    /// This machine converts its data. The others are seeded afterwards.
    pub is_source: bool,
    /// If false, nothing changes. If true, the copy must be paused, and not the primary.
    pub apply: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SetupPlan {
    /// Names the server, such as `PostgreSQL 17 in /var/lib/postgresql/17/main`.
    pub server: String,
    /// One imperative for each change.
    pub changes: Vec<String>,
    /// The value of `params` in `[ticket.data]`.
    pub params: BTreeMap<String, String>,
    /// The value of `sites` in `[ticket.data]`.
    pub sites: BTreeMap<String, String>,
    /// The default of `max-loss`, if the store cannot honour "0".
    pub max_loss: Option<String>,
    /// The value of `rejoin`, if the store cannot rewind.
    pub rejoin: Option<RejoinPolicy>,
    /// The server stays down until the agent starts it.
    #[serde(default)]
    pub leaves_server_stopped: bool,
    /// The size of this machine's data, or 0 if that is unknown.
    pub size_bytes: u64,
    /// The files and directories that grow during a seed.
    pub seed_paths: Vec<PathBuf>,
}
