//! Keeps the slow parts of a planned move out of the time in which clients cannot write (O5).

use tierce_ticket::data::{CopyStep, DataOp};
use tierce_ticket::ids::MemberName;
use tokio::time::{Instant, sleep, timeout};

use super::{CopySnapshot, CopyTask};
use crate::data::driver::DataDriver;
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, COPY_POLL_INTERVAL, DRIVER_ACTION_TIMEOUT, MOVE_PREPARATION_TIMEOUT,
};
use crate::runner::RunPhase;

impl CopyTask {
    /// Lets the successor go ahead while the old primary starts again. If this fails, the started
    /// standby reports the same position (D4).
    pub(super) async fn report_final_position(
        &mut self,
        driver: &DataDriver,
        snapshot: &CopySnapshot,
    ) -> Option<()> {
        let data = &snapshot.facts.data;
        // A demotion can still add to the log after the shutdown, so it must have ended.
        let is_due = snapshot.phase == RunPhase::Stopped
            && snapshot.facts.is_moving
            && data.was_promoted_last(&self.local_copy)
            && !data.primary_demoted
            && !data.primary_stuck
            && data.copies.get(&self.local_copy)?.report.primary.is_some();
        is_due.then_some(())?;
        let observation = driver.observe_final_position(DRIVER_ACTION_TIMEOUT).await?;
        let snapshot = self.read_copy_snapshot().await?;
        let report = self.query_manager(&snapshot, &observation, |manager, context| {
            manager.standby_report_step(context)
        })?;
        self.execute_step(driver, &report).await.ok()
    }

    /// The preparation runs beside the polls, because the primary must still drop a lost standby.
    pub(super) fn prepare_move_if_requested(
        &mut self,
        driver: &DataDriver,
        snapshot: &CopySnapshot,
    ) {
        let data = &snapshot.facts.data;
        let is_serving = data.was_promoted_last(&self.local_copy)
            && !data.primary_demoted
            && !snapshot.facts.is_moving;
        let Some(to) = data.preparing_move_to.clone().filter(|_| is_serving) else {
            return self.move_preparation.abort_all();
        };
        self.move_preparation.try_join_next();
        if !self.move_preparation.is_empty() {
            return;
        }
        let (driver, host) = (driver.clone(), self.host.clone());
        let (ticket, copy) = (self.ticket.clone(), self.local_copy.clone());
        self.move_preparation.spawn(async move {
            let preparation = async {
                // The checkpoint comes last, since clients dirty the buffers again.
                wait_for_catch_up(&driver, &to).await;
                if let Err(error) =
                    driver.run_step(&CopyStep::Prepare, MOVE_PREPARATION_TIMEOUT).await
                {
                    tracing::info!(%ticket, %error, "the move goes on without its preparation");
                }
            };
            let _ = timeout(MOVE_PREPARATION_TIMEOUT, preparation).await;
            // If this fails, the next poll prepares again.
            let _ = host.commit_data_op(&ticket, DataOp::MovePrepared { copy }).await;
        });
    }
}

/// Waits until a standby at `site` lags by less than one poll interval. Gives up if it makes no
/// progress for that long. D4 then decides on the move.
async fn wait_for_catch_up(driver: &DataDriver, site: &MemberName) -> Option<()> {
    let mut round: Option<CatchUpRound> = None;
    loop {
        let observation = driver.observe_store(DRIVER_ACTION_TIMEOUT).await.ok()?;
        let at_site = observation.replicas.iter().filter(|(name, _)| name.copy.is_at_site(site));
        let offset = at_site.map(|(_, offset)| *offset).max()?;
        let expired = round.take_if(|round| round.started_at.elapsed() >= COPY_POLL_INTERVAL);
        let round = round.get_or_insert(CatchUpRound {
            started_at: Instant::now(),
            start_offset: offset,
            target_offset: observation.position?.offset,
        });
        if offset >= round.target_offset || expired.is_some_and(|last| last.start_offset == offset)
        {
            return Some(());
        }
        sleep(COPY_FAST_POLL_INTERVAL).await;
    }
}

struct CatchUpRound {
    started_at: Instant,
    start_offset: u64,
    target_offset: u64,
}
