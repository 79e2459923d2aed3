//! Finds a standby that cannot replay all the log that it has acknowledged.
//!
//! PostgreSQL takes a damaged record or a missing segment for the end of the log, so a promotion
//! would lose the later commits. A file keeps the finding, because a restart makes the server
//! forget how much it has received.

use std::io::ErrorKind;

use tierce_driver_api::Result;
use tierce_driver_api::tools::{blocking, write_file};

use crate::lsn::Lsn;
use crate::observe::ServerStatus;
use crate::server::{LocalServer, remove_file};
use crate::wal_scan::WalScan;

/// Describes the damage, unless the standby is already fetching that log again.
pub(crate) async fn find_problem(
    server: &LocalServer,
    status: &ServerStatus,
    timeline: u32,
) -> Result<Option<String>> {
    let (replayed, path) = (Lsn(status.durable_offset), server.beside("unreplayed"));
    let history = format!("{} {timeline} ", status.system_identifier);
    let record = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        record => Some(record?),
    };
    let recorded = record.as_ref().and_then(|text| text.strip_prefix(&history)?.parse().ok());
    let received = match recorded.filter(|received: &Lsn| *received > replayed) {
        Some(received) => received,
        None if is_replay_incomplete(server, status, timeline).await? => {
            let received = Lsn(status.received_offset);
            write_file(&path, format!("{history}{received}")).await?;
            received
        }
        None if record.is_some() => return remove_file(&path).await.map(|()| None),
        None => return Ok(None),
    };
    Ok((!status.is_streaming).then(|| {
        format!(
            "its log is damaged at {replayed}, before {received}; start the primary, or accept \
             the loss: restart PostgreSQL, then delete {}",
            path.display()
        )
    }))
}

/// A stream may also end inside a record, which then belongs to no acknowledged commit.
async fn is_replay_incomplete(
    server: &LocalServer,
    status: &ServerStatus,
    timeline: u32,
) -> Result<bool> {
    let (replayed, received) = (Lsn(status.durable_offset), Lsn(status.received_offset));
    if !status.is_replay_complete || received <= replayed {
        return Ok(false);
    }
    let (folder, layout) =
        (server.directory.join("pg_wal"), server.control_data().await?.wal_layout);
    let mut scan = WalScan::starting_at(folder, layout, timeline, replayed);
    blocking(move || Ok(!scan.is_next_record_cut_at(received).unwrap_or(false))).await
}
