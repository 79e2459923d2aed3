//! Finds a standby that cannot replay all the log that it has acknowledged.
//!
//! PostgreSQL takes a damaged record or a missing segment for the end of the log, so a promotion
//! would lose the later commits. The ledger applies `max-loss` to the finding (O4).

use std::cell::Cell;
use std::time::{Duration, Instant};

use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_ticket::data::{CopyRole, Position, StoreObservation};

use crate::lsn::{Lsn, WalLayout};
use crate::server::LocalServer;
use crate::wal_scan::{LogTail, WalScan};

const PROBLEM: &str = "its log is damaged, and only the primary has the rest";
/// Recovery looks for more log each 5 s by default. It may also reject a page's header, which the
/// scan does not check.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(15);

/// The log of a standby that follows nobody, and has found no more to replay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalLog {
    pub(crate) layout: WalLayout,
    /// How far the server has received the log. A restart makes it forget that.
    pub(crate) received: Lsn,
}

#[derive(Debug, Default)]
pub(crate) struct DamageTracker {
    /// Keeps the explanation while the standby tries to follow its lost primary again.
    damaged_at: Cell<Option<Position>>,
    /// Where and since when the replay has stood before a record that looks intact.
    stall: Cell<Option<(Position, Instant)>>,
}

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
                LogTail::Unreplayed { .. } if self.record_stall(position) < REPLAY_TIMEOUT => {
                    *observation =
                        StoreObservation { role: CopyRole::Starting, ..Default::default() };
                    return Ok(());
                }
                LogTail::Unreplayed { end } | LogTail::Damaged { end } => {
                    observation.lost_offset = Some(end.0);
                    self.damaged_at.set(Some(position));
                }
            }
        }
        if self.damaged_at.get() == Some(position) {
            observation.problem = Some(PROBLEM.to_owned());
        }
        Ok(())
    }

    /// Returns how long the replay has stood at `position`.
    fn record_stall(&self, position: Position) -> Duration {
        let ongoing = self.stall.get().filter(|(stalled_at, _)| *stalled_at == position);
        let since = ongoing.map_or_else(Instant::now, |(_, since)| since);
        self.stall.set(Some((position, since)));
        since.elapsed()
    }
}
