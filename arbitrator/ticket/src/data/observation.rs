//! What a data driver observes of its store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{CopyRole, LogOrigin, Position};
use crate::entry::Note;
use crate::ids::CopyName;

crate::keywords! {
    /// Says whether a store does its work, in either role (O1).
    #[derive(Default)]
    pub enum StoreHealth {
        #[default]
        Serving = "serving",
        /// The server is alive, but refuses clients or answers late.
        Busy = "busy",
        /// A small durable write to its storage does not finish, or its server is silent (O2).
        Stuck = "stuck",
        /// No server runs.
        Down = "down",
        Unknown = "unknown",
    }

    /// Says whether a disk can have missed writes that its position does not show (B3).
    #[derive(Default)]
    pub enum Freshness {
        #[default]
        Confirmed = "confirmed",
        /// The disk claims to be current, but has not met its peer since it was attached.
        Unconfirmed = "unconfirmed",
        /// The disk itself does not claim to be current.
        Stale = "stale",
    }

    /// A condition that needs attention. Tierce still tries a failover to that copy.
    pub enum WarningKind {
        /// Part of the log has not been archived.
        Archive = "archive",
        /// A replication slot retains much log, or would not survive a move.
        Slot = "slot",
        /// A changed setting takes effect at the server's next start.
        PendingRestart = "pending-restart",
        Other = "other",
        /// A promotion would probably fail, so a planned move to this copy is refused.
        Promotion = "promotion",
        /// This standby may lack a failover slot. A planned move waits for that, or is refused.
        UnsyncedSlot = "unsynced-slot",
        /// A demotion would keep clients waiting for long. A planned move waits, or is refused.
        Demotion = "demotion",
    }
}

/// One sentence for each kind. A change of text is a ledger entry, so the text must not contain a
/// number that keeps changing.
pub type StoreWarnings = BTreeMap<WarningKind, Note>;

/// A random number that tells a standby from a restored backup of it (O4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StandbyId(pub u32);

/// The name under which a standby connects to its primary: `rome~0badcafe`, or `rome` in a store
/// without random names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StandbyName {
    pub copy: CopyName,
    pub id: Option<StandbyId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a standby's name is that of a copy, optionally with `~` and 8 hexadecimal digits")]
pub struct ParseStandbyNameError;

impl fmt::Display for StandbyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            Some(StandbyId(id)) => write!(f, "{}~{id:08x}", self.copy),
            None => write!(f, "{}", self.copy),
        }
    }
}

impl FromStr for StandbyName {
    type Err = ParseStandbyNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (copy, id) = text.split_once('~').unwrap_or((text, ""));
        let copy = copy.parse().map_err(|_| ParseStandbyNameError)?;
        let name = Self { copy, id: u32::from_str_radix(id, 16).ok().map(StandbyId) };
        // A store compares names as text, so each name may have only one spelling.
        (name.to_string() == text).then_some(name).ok_or(ParseStandbyNameError)
    }
}

impl TryFrom<String> for StandbyName {
    type Error = ParseStandbyNameError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<StandbyName> for String {
    fn from(name: StandbyName) -> Self {
        name.to_string()
    }
}

impl From<CopyName> for StandbyName {
    fn from(copy: CopyName) -> Self {
        Self { copy, id: None }
    }
}

/// Whether a primary is certain to keep waiting for its synchronous standbys (D6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CommitWait {
    #[default]
    Proven,
    /// It could acknowledge a commit without them, so the ledger counts none as synchronous.
    Unproven,
}

/// The state of a store at one moment. A driver script prints it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreObservation {
    /// `Unknown` if the store has not answered. A remembered answer must never stand in for it.
    pub role: CopyRole,
    pub health: StoreHealth,
    /// Identifies the database, so it is equal for all of its copies.
    #[serde(rename = "system")]
    pub system_id: String,
    /// The durable position, which survives a crash.
    pub position: Option<Position>,
    /// The end of the log that the copy has written or received, if that is beyond `position`.
    #[serde(rename = "written")]
    pub written_offset: u64,
    pub log_origin: LogOrigin,
    /// Primary only: the offset that each connected standby has reached.
    pub replicas: BTreeMap<StandbyName, u64>,
    /// Primary only: the names under which more than one standby is connected (O4).
    pub duplicate_replicas: BTreeSet<StandbyName>,
    /// The standbys that commits wait for.
    pub synchronous: BTreeSet<StandbyName>,
    /// Primary only.
    pub commit_wait: CommitWait,
    /// The offset at which commits wait. Only a store that can enforce a ceiling has one.
    #[serde(rename = "limit")]
    pub write_limit: Option<u64>,
    /// Standby only: the copy that the store is configured to follow.
    pub upstream: Option<CopyName>,
    /// Standby only: the store is receiving the log of `upstream`.
    pub streaming: bool,
    /// Standby only: the random part of the name under which it connects to its upstream (O4).
    pub standby_id: Option<StandbyId>,
    /// Only a seed helps: `upstream` has discarded log that this standby needs, or a stopped or
    /// starting server cannot load its files.
    pub needs_seed: bool,
    /// Standby only: an offset that the copy has acknowledged, but can no longer reach (O4).
    pub lost_offset: Option<u64>,
    /// Standby only.
    pub freshness: Freshness,
    /// Standby only, with `Unit::Time`: the copy has all writes that were acknowledged before this
    /// Unix time in seconds. `None` while it is streaming, because each change is a ledger entry.
    pub complete_until: Option<u64>,
    /// Standby only: a timeline that is taken although the ledger may not know it, such as that of
    /// a test restore in the archive. A promotion chooses a greater one.
    pub max_timeline: u32,
    /// True if the store's own cluster manager has elected this copy as leader. `None` if there is
    /// no such manager or it does not respond.
    pub elected: Option<bool>,
    /// A fault that needs an operator although the store is running.
    pub problem: Option<String>,
    pub warnings: StoreWarnings,
    /// Changes that the driver has made unasked. The agent logs them, and the ledger gets none.
    pub notices: Vec<String>,
}

impl StoreObservation {
    pub fn log_end_offset(&self) -> u64 {
        self.written_offset.max(self.position.unwrap_or_default().offset)
    }
}
