//! Finds a standby that cannot replay all the log that it has acknowledged.
//!
//! PostgreSQL takes a damaged record or a missing segment for the end of the log, so a promotion
//! would lose the later commits. A file keeps the finding, because a restart makes the server
//! forget how much it has received.

use std::io::ErrorKind;
use std::path::PathBuf;

use tierce_driver_api::Result;
use tierce_driver_api::tools::{blocking, write_file};
use tierce_ticket::data::{CopyRole, Position, StoreHealth, StoreObservation};

use crate::lsn::Lsn;
use crate::server::{LocalServer, remove_file};
use crate::wal_scan::{NextRecord, WalScan};

/// The file has the system identifier, the timeline and the end of the received log.
fn marker_file(server: &LocalServer) -> PathBuf {
    server.beside("unreplayed")
}

/// Returns the end of the received log, unless the replay has passed it or left its timeline.
fn parse_marker(text: &str, system_id: &str, replayed: Position) -> Option<Lsn> {
    let (timeline, received) = text.strip_prefix(system_id)?.strip_prefix(' ')?.split_once(' ')?;
    let received: Lsn = received.parse().ok()?;
    (timeline.parse::<u32>().ok()? >= replayed.timeline && received.0 > replayed.offset)
        .then_some(received)
}

/// Marks a standby with such damage as stuck, unless it is already fetching that log again.
/// `final_received` is the end of the received log, once the server has found no more to replay.
pub(crate) async fn annotate(
    server: &LocalServer,
    observation: &mut StoreObservation,
    final_received: Option<Lsn>,
) -> Result<()> {
    let Some(position) = observation.position else { return Ok(()) };
    let (replayed, path) = (Lsn(position.offset), marker_file(server));
    let marker = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        marker => Some(marker?),
    };
    let recorded =
        marker.as_ref().and_then(|text| parse_marker(text, &observation.system_id, position));
    let mut unreplayed_end = recorded.max(final_received).filter(|end| *end > replayed);
    if let Some(end) = unreplayed_end.filter(|_| final_received.is_some()) {
        let (folder, control) = (server.directory.join("pg_wal"), server.control_data().await?);
        let mut scan =
            WalScan::starting_at(folder, control.wal_layout, position.timeline, replayed);
        match blocking(move || scan.classify_next_record(end)).await? {
            NextRecord::Partial => unreplayed_end = None,
            // Recovery can sleep once more before it reads what its receiver has just written.
            NextRecord::Valid => {
                *observation = StoreObservation { role: CopyRole::Starting, ..Default::default() };
                return Ok(());
            }
            NextRecord::Damaged => {}
        }
    }
    let Some(end) = unreplayed_end else {
        return if marker.is_some() { remove_file(&path).await } else { Ok(()) };
    };
    let mut remedy = format!("restart PostgreSQL, then delete {}", path.display());
    if recorded != Some(end) {
        let text = format!("{} {} {end}", observation.system_id, position.timeline);
        if let Err(error) = write_file(&path, text).await {
            remedy = format!("restart PostgreSQL, which forgets the damage ({error:#})");
        }
    }
    if !observation.streaming {
        observation.health = StoreHealth::Stuck;
        observation.problem =
            Some(format!("its log is damaged; start the primary, or accept the loss: {remedy}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_applies_until_the_replay_has_passed_it() {
        for (system_id, timeline, offset, applies) in [
            ("7", 3, 15, true),
            ("7", 2, 15, true),
            ("7", 3, 16, false),
            ("7", 4, 15, false),
            ("8", 3, 15, false),
        ] {
            let received = parse_marker("7 3 0/10", system_id, Position { timeline, offset });
            assert_eq!(received, applies.then_some(Lsn(16)), "{system_id} {timeline} {offset}");
        }
    }
}
