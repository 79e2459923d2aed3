//! Finds out whether a standby has written the end of its log itself (D10).
//!
//! A server that runs without `standby.signal` ends its recovery with a shutdown checkpoint, and
//! keeps its timeline. Patroni does that to a base backup, in single-user mode.

use std::cell::{Cell, RefCell};

use serde::Deserialize;
use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_ticket::data::LogOrigin;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::archive::status_file;
use crate::log_comparison::LogComparison;
use crate::lsn::{Lsn, WalLayout};
use crate::observe::ServerStatus;
use crate::remote::{PEER_QUERY_TIMEOUT, RemoteServer};
use crate::server::LocalServer;
use crate::wal_scan::WalScan;

/// A standby's latest checkpoint, if that marks a shutdown or the end of a crash recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ShutdownCheckpoint {
    timeline: u32,
    offset: u64,
    /// `pg_control` had the checkpoint before any replay of it. The first restartpoint hides that.
    precedes_replay: bool,
    /// With `archive_mode = always`, a standby also marks the segments that it has received.
    archives_received_log: bool,
}

#[derive(Debug)]
struct CachedOrigin {
    server_started_at: String,
    origin: LogOrigin,
}

/// Checks each server once, because a running standby writes no log.
#[derive(Debug, Default)]
pub(crate) struct OriginCheck {
    cached: RefCell<Option<CachedOrigin>>,
    was_streaming: Cell<bool>,
}

impl OriginCheck {
    /// `timeline` is the one that the standby replays.
    pub(crate) async fn classify(
        &self,
        server: &LocalServer,
        status: &ServerStatus,
        timeline: u32,
        peers: impl FnOnce() -> Vec<RemoteServer>,
    ) -> Result<LogOrigin> {
        if !self.was_streaming.replace(status.is_streaming) && status.is_streaming {
            self.invalidate();
        }
        let checkpoint = status.shutdown_checkpoint.filter(|found| found.timeline == timeline);
        let cached = (self.cached.borrow().as_ref())
            .filter(|cached| cached.server_started_at == status.started_at)
            .map(|cached| cached.origin.clone());
        let origin = match (checkpoint, cached) {
            (None, _) => LogOrigin::Replicated,
            (Some(_), Some(origin)) => origin,
            (Some(checkpoint), None) => {
                let (layout, offset) = (status.wal_layout, Lsn(checkpoint.offset));
                let peers = peers();
                if !checkpoint.has_local_traces(server, layout)
                    && !checkpoint.is_unknown_to_primary(server, status, &peers).await
                {
                    LogOrigin::Replicated
                } else if is_contradicted_by_standby(server, status, timeline, &peers).await {
                    LogOrigin::Restored
                } else {
                    read_local_origin(server, layout, timeline, offset).await?
                }
            }
        };
        let server_started_at = status.started_at.clone();
        self.cached.replace(Some(CachedOrigin { server_started_at, origin: origin.clone() }));
        Ok(origin)
    }

    /// Repeats a check that has found nothing, because the primary may have been unreachable.
    pub(crate) fn invalidate(&self) {
        self.cached.borrow_mut().take_if(|cached| cached.origin == LogOrigin::Replicated);
    }
}

impl ShutdownCheckpoint {
    fn has_local_traces(&self, server: &LocalServer, layout: WalLayout) -> bool {
        let size = layout.segment_size.get();
        let previous = Lsn(self.offset.saturating_sub(size)).segment_file(self.timeline, size);
        self.precedes_replay
            || !self.archives_received_log
                && status_file(&server.directory.join("pg_wal"), &previous, "ready").exists()
    }

    /// A primary that has run since an earlier offset of this timeline has logged no shutdown. The
    /// rewind role may call all of these functions.
    async fn is_unknown_to_primary(
        &self,
        server: &LocalServer,
        status: &ServerStatus,
        peers: &[RemoteServer],
    ) -> bool {
        let (Self { timeline, offset, .. }, system_id) = (self, status.system_identifier);
        let sql = format!(
            "select case when not pg_is_in_recovery()
                then starts_with(pg_walfile_name(pg_current_wal_lsn()), '{timeline:08X}')
                and pg_last_wal_replay_lsn() - '0/0' < {offset}
                and (pg_control_system()).system_identifier = {system_id} end"
        );
        any_peer_confirms(peers, |peer| {
            let (server, sql) = (server.clone(), sql.clone());
            async move { Ok(peer.query(&server, &sql).await? == "t") }
        })
        .await
    }
}

/// A file system's snapshot of the primary looks like a crashed one, and its recovery can write
/// past all reported offsets. Only a standby knows which records the original had there.
async fn is_contradicted_by_standby(
    server: &LocalServer,
    status: &ServerStatus,
    timeline: u32,
    peers: &[RemoteServer],
) -> bool {
    any_peer_confirms(peers, |peer| {
        let (server, status) = (server.clone(), status.clone());
        async move {
            let comparison = LogComparison::query(&server, &status, timeline, &peer).await?;
            Ok(comparison.remote_contradicts_local())
        }
    })
    .await
}

/// Asks all peers at once. One that fails or is late confirms nothing.
async fn any_peer_confirms<F>(peers: &[RemoteServer], query: impl Fn(RemoteServer) -> F) -> bool
where
    F: Future<Output = Result<bool>> + 'static,
{
    let mut queries = JoinSet::new();
    for peer in peers {
        queries.spawn_local(timeout(PEER_QUERY_TIMEOUT, query(peer.clone())));
    }
    while let Some(answer) = queries.join_next().await {
        if matches!(answer, Ok(Ok(Ok(true)))) {
            return true;
        }
    }
    false
}

/// Describes a log that this copy has ended with the shutdown checkpoint at `checkpoint`.
pub(crate) async fn read_local_origin(
    server: &LocalServer,
    layout: WalLayout,
    timeline: u32,
    checkpoint: Lsn,
) -> Result<LogOrigin> {
    if server.backup_timeline() == Some(timeline) {
        return Ok(LogOrigin::Restored);
    }
    let folder = server.directory.join("pg_wal");
    let mut scan = WalScan::starting_at(folder, layout, timeline, checkpoint);
    let padding = blocking(move || Ok(scan.find_preceding_padding())).await?;
    Ok(LogOrigin::Local { padding: padding.unwrap_or_default() })
}
