//! Does the slow parts of a planned move while clients still write (O5).

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_driver_api::Result;
use tierce_driver_api::tools::wait_until;
use tierce_ticket::ids::CopyName;
use tokio::time::{Instant, sleep, timeout};

use crate::Postgresql;
use crate::session::Session;
use crate::slots::{Slot, slot_name};

const MAX_CHECKPOINTS: usize = 4;
const SHORT_CHECKPOINT: Duration = Duration::from_millis(200);
/// An archiver that finishes no file in this time is not worth waiting for.
const ARCHIVE_STALL_TIME: Duration = Duration::from_secs(2);
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Makes checkpoints until one is short, because clients change more pages during a long one.
/// `session` must not be the observer's.
///
/// # Errors
///
/// Fails if a checkpoint does.
pub async fn checkpoint(session: &Session) -> Result<()> {
    for _ in 0..MAX_CHECKPOINTS {
        let start = Instant::now();
        session.execute("checkpoint").await?;
        if start.elapsed() < SHORT_CHECKPOINT {
            break;
        }
    }
    Ok(())
}

impl Postgresql {
    pub(crate) async fn prepare_move(&self, deadline: Instant) -> Result<()> {
        let session = self.server.connect().await?;
        self.has_limits_to_log.set(!self.lowered_limits(&session).await?.is_empty());
        // The checkpoints come last, so that few pages change after them.
        let waits = async { tokio::join!(self.wait_for_archiver(), self.wait_for_slots(&session)) };
        let _ = timeout(deadline.saturating_duration_since(Instant::now()) / 2, waits).await;
        checkpoint(&session).await
    }

    async fn wait_for_archiver(&self) -> Result<()> {
        let archive = self.archive()?;
        for file in archive.server_backlog()? {
            let is_archived = async || Ok(!archive.server_backlog()?.contains(&file));
            if !wait_until(ARCHIVE_STALL_TIME, is_archived).await? {
                break;
            }
        }
        Ok(())
    }

    /// Waits until each connected standby has a lasting copy of each failover slot.
    async fn wait_for_slots(&self, session: &Session) -> Result<()> {
        for (copy, address) in &self.spec.addresses {
            while self.lacks_failover_slot(session, copy, address).await? {
                // A slot advances only at such a record.
                session.execute("select pg_log_standby_snapshot()").await?;
                sleep(SLOT_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Lists the primary's slots each time, because an operator may drop the one that is stuck.
    async fn lacks_failover_slot(
        &self,
        session: &Session,
        copy: &CopyName,
        address: &str,
    ) -> Result<bool> {
        let slots = Slot::query_all(session).await?;
        let usable = slots.iter().filter(|slot| slot.is_failover && slot.retained_bytes.is_some());
        let failover: BTreeSet<_> = usable.map(|slot| slot.name.clone()).collect();
        Ok(!failover.is_empty()
            && slots.iter().any(|slot| slot.is_active && slot.name == slot_name(copy))
            && !failover.is_subset(&self.peer_slots(address, "synced").await?))
    }
}
