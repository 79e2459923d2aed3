//! The requests to `tierce-driver`, and their responses.
//!
//! A store's observer answers requests on a Unix socket. `tierce-driver run` reads one request from
//! standard input, and prints the reply. Both replies come from the store's user, so a caller
//! bounds their size and time, and validates them.

#![warn(clippy::disallowed_methods)]

mod account;
pub mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_rpc::{Call, Outcome};
use tierce_sys::clock::boottime;
use tierce_ticket::data::{StandbyName, StoreObservation};
use tierce_ticket::ids::CopyName;

pub use self::account::Account;

/// Names the owner of the containment registry in which the store has its cgroup.
pub const OWNER_ENV_VAR: &str = "TIERCE_OWNER";
/// A process with this environment variable is not counted as running under a ticket. Handlers and
/// observers have it, and so do data stores that run in a cgroup.
pub const SCAN_EXEMPTION_ENV_VAR: &str = "TIERCE_HANDLER";
/// The limit for one encoded request or reply.
pub const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// Returns the path of `tierce-driver`, which is installed beside the calling program.
pub fn program_path() -> PathBuf {
    tierce_sys::program::installed_path().with_file_name("tierce-driver")
}

/// Returns the socket of an observer's root process, which lies beside that of its worker.
pub fn helper_socket(observer_socket: &Path) -> PathBuf {
    observer_socket.with_extension("root")
}

/// One machine's view of a `[ticket.data]` table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSpec {
    /// The name of a shipped driver, or the absolute path of a script.
    pub driver: String,
    pub params: BTreeMap<String, String>,
    pub local_copy: CopyName,
    /// The table `sites`, which may lack the local copy. An address may contain a password.
    pub addresses: BTreeMap<CopyName, String>,
    /// The time after which an unfinished write makes the store stuck (O2).
    pub stuck_timeout: Duration,
    /// The store is a snapshot in a trial's sandbox, so it has no unit and no peers.
    pub is_trial: bool,
}

impl StoreSpec {
    pub fn param(&self, name: &str) -> Option<&str> {
        self.params.get(name).map(String::as_str)
    }

    pub fn other_copies(&self) -> impl Iterator<Item = &CopyName> {
        self.addresses.keys().filter(|copy| **copy != self.local_copy)
    }

    /// Returns the values of the other copies in the table `sites`.
    pub fn other_addresses(&self) -> impl Iterator<Item = &str> {
        self.other_copies().map(|copy| self.addresses[copy].as_str())
    }
}

/// Another copy, with its value in the table `sites`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: CopyName,
    pub address: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Urgency {
    /// The lease holds, so the demotion fails rather than lose data (O3).
    Planned,
    /// The lease is ending or absent. Root kills the server if the demotion fails.
    Emergency,
}

/// docs/how-to/data-drivers.md says what each action achieves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Observe,
    ListProcesses,
    Check,
    Reconcile,
    ReconcilePaused,
    CheckPromotion,
    Start,
    Restart,
    Follow(Peer),
    Rename,
    Detach,
    Elect,
    Prepare,
    AbortTransactions,
    Promote {
        timeline: u32,
    },
    Demote(Urgency),
    /// Root kills the server's processes, without asking the driver.
    Kill,
    Synchronize(BTreeSet<StandbyName>),
    Limit {
        offset: u64,
    },
    Rewind {
        source: Peer,
        shared_offset: u64,
    },
    Seed(Peer),
    Snapshot(PathBuf),
}

impl Action {
    pub fn needs_root(&self) -> bool {
        matches!(self, Self::ListProcesses | Self::Kill)
    }

    /// The action's name in the script contract and in errors.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Observe => "position",
            Self::ListProcesses => "processes",
            Self::Check => "check",
            Self::Reconcile => "reconcile",
            Self::ReconcilePaused => "reconcile-paused",
            Self::CheckPromotion => "check-promotion",
            Self::Start => "start",
            Self::Restart => "restart",
            Self::Follow(_) => "follow",
            Self::Rename => "rename",
            Self::Detach => "detach",
            Self::Elect => "elect",
            Self::Prepare => "prepare",
            Self::AbortTransactions => "abort-transactions",
            Self::Promote { .. } => "promote",
            Self::Demote(_) => "demote",
            Self::Kill => "kill",
            Self::Synchronize(_) => "synchronize",
            Self::Limit { .. } => "limit",
            Self::Rewind { .. } => "rewind",
            Self::Seed(_) => "seed",
            Self::Snapshot(_) => "snapshot",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub store: StoreSpec,
    pub action: Action,
    /// The time since boot at which the action is cancelled.
    pub deadline: Duration,
    /// The time since boot at which the caller has decided on the action.
    pub issued_at: Duration,
    /// The agent's own poll of the copy. Only that replaces an observer that is missing, hangs or
    /// is outdated, and only that logs the driver's notices.
    pub is_poll: bool,
    /// No other copy has the data, so a planned demotion waits even for a stuck server (O3).
    pub is_last_good_copy: bool,
}

impl Request {
    pub fn new(store: StoreSpec, action: Action, time_limit: Duration) -> Self {
        let issued_at = boottime();
        let deadline = issued_at.saturating_add(time_limit);
        Self { store, action, deadline, issued_at, is_poll: false, is_last_good_copy: false }
    }

    pub fn remaining_time(&self) -> Duration {
        self.deadline.saturating_sub(boottime())
    }
}

/// What a rewind or a seed has kept of the old copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedData {
    #[serde(rename = "saved")]
    pub path: Option<PathBuf>,
    pub transactions: Option<u64>,
    /// The driver has saved and replaced the whole copy, even if the request was for a rewind.
    #[serde(rename = "seeded")]
    pub is_seeded: bool,
    /// Describes a failure that did not stop the action.
    pub warning: Option<String>,
}

impl SavedData {
    /// `path` holds the old copy, if there was one.
    pub fn after_seed(path: Option<PathBuf>) -> Self {
        Self { path, is_seeded: true, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DetachOutcome {
    Detached,
    /// The copy must go on following the leader of the store's own cluster.
    NotElected,
    /// The copy is still starting, and will then be on timeline 0. It may not be detached yet.
    HistoryLost,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Done,
    Observation(Box<StoreObservation>),
    Processes(Vec<i32>),
    /// Sentences that say what cannot work in this set-up.
    Problems(Vec<String>),
    Detach(DetachOutcome),
    Saved(SavedData),
    /// The original paths of what a snapshot has copied.
    Paths(Vec<PathBuf>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The observer has done nothing, because it runs with other settings or an old program.
    #[error("the observer is outdated")]
    Outdated,
    /// A planned demotion would hang, so only a kill can end the primary (O2).
    #[error("the store is stuck")]
    Stuck,
    #[error("it was still running at its time limit")]
    TimedOut,
    #[error("{0}")]
    Failed(String),
}

pub type Reply = Result<Response, Failure>;

impl Call for Request {
    type Request = Self;
    type Reply = Reply;
    type Response = Response;
    type Error = Failure;
    const MAX_REPLY_BYTES: usize = MAX_MESSAGE_BYTES;

    fn into_request(self) -> Self {
        self
    }

    fn interpret(reply: Reply) -> Outcome<Response, Failure> {
        reply.map_or_else(Outcome::Refused, Outcome::Done)
    }
}
