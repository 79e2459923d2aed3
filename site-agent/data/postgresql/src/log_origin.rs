//! Finds out whether a standby has written the end of its log itself (D10).
//!
//! A server that runs without `standby.signal` ends its recovery with a shutdown checkpoint, and
//! keeps its timeline. Patroni does that to a base backup, in single-user mode.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use serde::Deserialize;
use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_ticket::data::LogOrigin;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::archive::status_file;
use crate::lsn::{Lsn, WalLayout};
use crate::observe::ServerStatus;
use crate::remote::RemoteServer;
use crate::server::LocalServer;
use crate::wal_scan::WalScan;

/// The first observation of a server waits for this query.
const PRIMARY_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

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
                if checkpoint.has_local_traces(server, layout)
                    || checkpoint.is_unknown_to_primary(server, status, peers()).await
                {
                    read_local_origin(server, layout, timeline, offset).await?
                } else {
                    LogOrigin::Replicated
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
        peers: Vec<RemoteServer>,
    ) -> bool {
        let (Self { timeline, offset, .. }, system_id) = (self, status.system_identifier);
        let sql = format!(
            "select case when not pg_is_in_recovery()
                then starts_with(pg_walfile_name(pg_current_wal_lsn()), '{timeline:08X}')
                and pg_last_wal_replay_lsn() - '0/0' < {offset}
                and (pg_control_system()).system_identifier = {system_id} end"
        );
        let mut queries = JoinSet::new();
        for peer in peers {
            let (server, sql) = (server.clone(), sql.clone());
            queries.spawn_local(async move {
                timeout(PRIMARY_QUERY_TIMEOUT, peer.query(&server, &sql)).await
            });
        }
        while let Some(answer) = queries.join_next().await {
            if matches!(answer, Ok(Ok(Ok(text))) if text == "t") {
                return true;
            }
        }
        false
    }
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
