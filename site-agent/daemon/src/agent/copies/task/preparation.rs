//! Keeps the slow parts of a planned move out of the time in which clients cannot write (O5).

use tierce_ticket::data::{
    CopyRole, CopyStep, DataOp, ReplicationState, StoreHealth, StoreObservation,
};
use tierce_ticket::ids::MemberName;
use tokio::time::{Instant, sleep, timeout};

use super::{CopySnapshot, CopyTask};
use crate::agent::copies::host::NodeStopReason;
use crate::agent::copies::shutdown;
use crate::copy_facts::{is_standby_report_stale, is_store_unresponsive};
use crate::data::driver::DataDriver;
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, COPY_POLL_INTERVAL, DEMOTION_REPORT_TIMEOUT, DRIVER_ACTION_TIMEOUT,
    MOVE_PREPARATION_TIMEOUT, PROMOTION_CHECK_TIMEOUT, SUCCESSOR_REPORT_TIMEOUT,
};
use crate::runner::RunPhase;

impl CopyTask {
    /// Lets the successor go ahead while the old primary starts again. If this fails, the started
    /// standby reports the same position (D4). In a reboot, systemd refuses that start. After a
    /// failure on a node, this reports only that the server has stopped.
    pub(super) async fn report_final_position(
        &mut self,
        driver: &DataDriver,
        snapshot: &CopySnapshot,
    ) -> Option<()> {
        let data = &snapshot.facts.data;
        let last_report = &data.copies.get(&self.local_copy)?.report;
        // A demotion can still add to the log after the shutdown, so it must have ended.
        let is_due = snapshot.phase == RunPhase::Stopped
            && data.was_promoted_last(&self.local_copy)
            && !data.primary_demoted
            && !data.primary_stuck
            && (last_report.primary.is_some() || is_store_unresponsive(last_report));
        let due_since = self.final_position_due_since.take();
        is_due.then_some(())?;
        let stop_reason = self.host.node_stop_reason(&self.ticket);
        if stop_reason == Some(NodeStopReason::Planned) {
            self.final_position_due_since = due_since.or_else(|| Some(Instant::now()));
        }
        let is_planned = snapshot.facts.is_moving
            || shutdown::has_begun()
            || stop_reason == Some(NodeStopReason::Planned);
        let observation = if is_planned {
            driver.observe_final_position(DRIVER_ACTION_TIMEOUT).await?
        } else {
            // The next node waits for a report. A final position would forbid any loss, although
            // this server may never start again to send the rest of its log.
            stop_reason?;
            let observation = driver.observe_store(DRIVER_ACTION_TIMEOUT).await.ok();
            observation.filter(|observation| observation.role == CopyRole::Stopped)?
        };
        let snapshot = self.read_copy_snapshot().await?;
        let report = self.query_manager(&snapshot, &observation, |manager, context| {
            manager.standby_report_step(context)
        })?;
        self.execute_step(driver, &report).await.ok()
    }

    /// Returns true if a report would end the next node's wait for a final position that this
    /// server is about to have. Patroni or a crash recovery can hide the position until then.
    pub(super) fn must_withhold_report(&self, observation: &StoreObservation) -> bool {
        observation.role == CopyRole::Starting
            && observation.health != StoreHealth::Stuck
            && self
                .final_position_due_since
                .is_some_and(|at| at.elapsed() < DEMOTION_REPORT_TIMEOUT)
    }

    /// Has the next observation reach the ledger, so that a move does not rest on one from before
    /// its request.
    pub(super) async fn refresh_if_move_requested(
        &mut self,
        driver: &DataDriver,
        snapshot: &CopySnapshot,
    ) {
        let Some(to) = requested_move_target(snapshot) else {
            self.is_refreshed_for_move = false;
            // A move needs two reports after its request, and the preparation may end before them.
            if snapshot.facts.is_moving {
                self.owed_move_reports = 0;
            } else if self.owed_move_reports > 0 {
                self.owed_move_reports -= 1;
                self.manager.force_report();
            }
            return self.move_preparation.abort_all();
        };
        self.move_preparation.try_join_next();
        let (data, copy) = (&snapshot.facts.data, &self.local_copy);
        let is_successor = copy.is_at_site(to)
            && data.copies.get(copy).is_some_and(|record| record.report.role == CopyRole::Standby);
        if is_successor && !self.is_refreshed_for_move {
            let repair = self.settings.repair_now(driver, data.is_paused(copy));
            let _ = timeout(COPY_POLL_INTERVAL, repair).await;
            driver.check_promotion(PROMOTION_CHECK_TIMEOUT).await;
        }
        self.owed_move_reports = if is_successor { 2 } else { 0 };
        // A successor reports at each poll, because the primary may begin to count late.
        if is_successor || data.was_promoted_last(copy) && self.move_preparation.is_empty() {
            self.manager.force_report();
        }
        self.is_refreshed_for_move = true;
    }

    /// Call this after a poll's report, with the snapshot from before its observation. The
    /// preparation runs beside the polls, because the primary must still drop a lost standby.
    pub(super) fn prepare_move_if_requested(
        &mut self,
        driver: &DataDriver,
        snapshot: &CopySnapshot,
    ) {
        let data = &snapshot.facts.data;
        let is_due = data.was_promoted_last(&self.local_copy) && self.move_preparation.is_empty();
        let Some(to) = requested_move_target(snapshot).filter(|_| is_due).cloned() else { return };
        let before = data.clone();
        let (driver, host) = (driver.clone(), self.host.clone());
        let (ticket, copy) = (self.ticket.clone(), self.local_copy.clone());
        self.move_preparation.spawn(async move {
            let reports = async {
                while host
                    .read_copy_snapshot(&ticket)
                    .await
                    .is_some_and(|latest| !has_fresh_reports(&before, &latest.facts.data, &to))
                {
                    sleep(COPY_FAST_POLL_INTERVAL / 4).await;
                }
            };
            let _ = timeout(SUCCESSOR_REPORT_TIMEOUT, reports).await;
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

/// Returns `None` unless a primary can prepare the move, since nothing else ends the request.
fn requested_move_target(snapshot: &CopySnapshot) -> Option<&MemberName> {
    let (facts, data) = (&snapshot.facts, &snapshot.facts.data);
    let is_serving = facts.live_copies.contains(&data.latest_fork()?.copy)
        && !data.primary_demoted
        && !facts.is_moving;
    data.preparing_move_to.as_ref().filter(|_| is_serving)
}

fn has_fresh_reports(before: &ReplicationState, now: &ReplicationState, site: &MemberName) -> bool {
    !now.copies
        .keys()
        .any(|copy| copy.is_at_site(site) && is_standby_report_stale(before, now, copy))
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
