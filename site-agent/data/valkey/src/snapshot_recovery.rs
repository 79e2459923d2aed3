//! Gives a primary its position back after a restart without a demotion.
//!
//! Its snapshot has a true offset, and the ledger applies `max-loss` to that. But the holder would
//! prefer the snapshot to a standby with more data. In that case, the position stays unknown.

use std::time::Duration;

use tierce_driver_api::Result;
use tierce_ticket::data::Position;
use tokio::time::timeout;

use crate::Valkey;
use crate::session::{Session, is_busy};
use crate::status::ServerStatus;

/// The first observation of the restarted server waits for each unreachable copy.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

impl Valkey {
    /// Decides once for each server process.
    pub(crate) async fn recover_snapshot_position(&self, status: &ServerStatus) -> Result<()> {
        if *self.checked_run_id.borrow() == status.run_id {
            return Ok(());
        }
        let record = self.read_record().await?;
        let Some(position) = record.and_then(|record| record.snapshot_position(status)) else {
            return Ok(());
        };
        if !self.has_newer_peer(position).await? {
            self.append_final_offset(position.offset).await?;
        }
        self.checked_run_id.replace(status.run_id.clone());
        Ok(())
    }

    /// A busy server may be newer. For one that is down, the ledger has the last reported offset.
    async fn has_newer_peer(&self, position: Position) -> Result<bool> {
        let password = self.password().await?;
        for address in self.spec.other_copies().filter_map(|copy| self.spec.addresses.get(copy)) {
            let query = async { Session::connect(address, Some(&password)).await?.status().await };
            let is_newer = match timeout(PEER_QUERY_TIMEOUT, query).await {
                Ok(Ok(peer)) => peer.marker.is_some_and(|marker| {
                    (marker.timeline, peer.offset) > (position.timeline, position.offset)
                }),
                Ok(Err(error)) => is_busy(&error),
                Err(_) => false,
            };
            if is_newer {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
