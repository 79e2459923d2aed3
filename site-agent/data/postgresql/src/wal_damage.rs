//! Finds a standby that cannot replay all the log that it has acknowledged.
//!
//! PostgreSQL takes a damaged record or a missing segment for the end of the log, so a promotion
//! would lose the later commits. The ledger keeps the finding, and applies `max-loss` to it (O4).

use std::cell::Cell;

use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_ticket::data::{CopyRole, Position, StoreObservation};

use crate::lsn::{Lsn, WalLayout};
use crate::server::LocalServer;
use crate::wal_scan::{LogTail, WalScan};

const PROBLEM: &str = "its log is damaged, and only the primary has the rest";

/// The log of a standby that follows nobody, and has found no more to replay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalLog {
    pub(crate) layout: WalLayout,
    /// How far the server has received the log. A restart makes it forget that.
    pub(crate) received: Lsn,
}

/// Keeps the explanation while the standby tries to follow its lost primary again.
#[derive(Debug, Default)]
pub(crate) struct DamageTracker(Cell<Option<Position>>);

impl DamageTracker {
    pub(crate) async fn annotate(
        &self,
        server: &LocalServer,
        observation: &mut StoreObservation,
        final_log: Option<FinalLog>,
    ) -> Result<()> {
        let Some(position) = observation.position else { return Ok(()) };
        if let Some(FinalLog { layout, received }) = final_log {
            let folder = server.directory.join("pg_wal");
            let mut scan =
                WalScan::starting_at(folder, layout, position.timeline, Lsn(position.offset));
            match blocking(move || Ok(scan.classify_tail(received))).await? {
                LogTail::Complete => {}
                // Recovery can sleep once more before it reads what its receiver has just written.
                LogTail::Unreplayed => {
                    *observation =
                        StoreObservation { role: CopyRole::Starting, ..Default::default() };
                    return Ok(());
                }
                LogTail::Damaged { end } => {
                    observation.lost_offset = Some(end.0);
                    self.0.set(Some(position));
                }
            }
        }
        if self.0.get() == Some(position) {
            observation.problem = Some(PROBLEM.to_owned());
        }
        Ok(())
    }
}
