//! Parses what a data directory says about its server: `pg_control` and `postmaster.pid`.

use std::collections::BTreeMap;
use std::str::FromStr;

use tierce_driver_api::{Context as _, Error, Result};

use crate::lsn::{Lsn, WalLayout};

/// The settings that must be at least as high at a hot standby as at its primary. Each has its
/// name, its name in `pg_controldata`, and its default.
pub const LIMITS: [(&str, &str, u32); 5] = [
    ("max_connections", "max_connections", 100),
    ("max_worker_processes", "max_worker_processes", 8),
    ("max_wal_senders", "max_wal_senders", 10),
    ("max_prepared_transactions", "max_prepared_xacts", 0),
    ("max_locks_per_transaction", "max_locks_per_xact", 64),
];

/// The values of `max_connections` and its like, by name.
pub type Limits = BTreeMap<String, u32>;

/// Returns those of `limits` that are greater than in `other`.
pub fn limits_above(limits: &Limits, other: &Limits) -> Limits {
    let mut above = limits.clone();
    above.retain(|name, value| other.get(name).is_some_and(|other| *value > *other));
    above
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    ShutDown,
    ShutDownInRecovery,
    InArchiveRecovery,
    Other,
}

/// The output of `pg_controldata`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlData {
    pub state: ClusterState,
    pub system_identifier: u64,
    pub wal_layout: WalLayout,
    /// The timeline of `checkpoint`.
    pub timeline: u32,
    pub checkpoint: Lsn,
    /// Where a recovery begins.
    pub redo: Lsn,
    /// How far a recovery must get. It is unknown before the end of a base backup.
    pub consistent_at: Option<Lsn>,
    /// The primary's values, as far as this copy has replayed its log.
    pub limits: Limits,
}

impl FromStr for ControlData {
    type Err = Error;

    fn from_str(output: &str) -> Result<Self> {
        let field = |name: &str| {
            let value = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            value.map(str::trim).with_context(|| format!("pg_controldata prints no {name:?}"))
        };
        let mut limits = Limits::new();
        for (name, label, _) in LIMITS {
            limits.insert(name.to_owned(), field(&format!("{label} setting"))?.parse()?);
        }
        Ok(Self {
            state: match field("Database cluster state")? {
                "shut down" => ClusterState::ShutDown,
                "shut down in recovery" => ClusterState::ShutDownInRecovery,
                "in archive recovery" => ClusterState::InArchiveRecovery,
                _ => ClusterState::Other,
            },
            system_identifier: field("Database system identifier")?.parse()?,
            wal_layout: WalLayout {
                alignment: field("Maximum data alignment")?.parse()?,
                page_size: field("WAL block size")?.parse()?,
                segment_size: field("Bytes per WAL segment")?.parse()?,
            },
            timeline: field("Latest checkpoint's TimeLineID")?.parse()?,
            checkpoint: field("Latest checkpoint location")?.parse()?,
            redo: field("Latest checkpoint's REDO location")?.parse()?,
            consistent_at: (field("Backup start location")?.parse::<Lsn>()? == Lsn(0))
                .then_some(field("Minimum recovery ending location")?.parse()?),
            limits,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostmasterStatus {
    Starting,
    Ready,
    /// The server replays its log with `hot_standby = off`, so it admits no client.
    WarmStandby,
    Stopping,
}

/// The content of `postmaster.pid`, which a starting server writes line by line. It can be stale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockFile {
    /// Negative in single-user mode.
    pub pid: i32,
    pub port: u16,
    /// Empty without a Unix socket. It begins with `@` for an abstract one.
    pub socket_dir: String,
    /// The first TCP address, or empty.
    pub listen_address: String,
    pub status: PostmasterStatus,
}

impl LockFile {
    pub fn parse(text: &str) -> Option<Self> {
        let line = |index| text.lines().nth(index).unwrap_or_default().trim();
        Some(Self {
            pid: line(0).parse().ok()?,
            port: line(3).parse().ok()?,
            socket_dir: line(4).to_owned(),
            listen_address: line(5).to_owned(),
            status: match line(7) {
                "ready" => PostmasterStatus::Ready,
                "standby" => PostmasterStatus::WarmStandby,
                "stopping" => PostmasterStatus::Stopping,
                _ => PostmasterStatus::Starting,
            },
        })
    }
}
