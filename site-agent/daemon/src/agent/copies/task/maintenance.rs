//! Carries out the pauses and restarts that an operator has entered into the ledger.

use tierce_ticket::data::{CopyRole, CopyStep, DataOp, Maintenance, NoStandbyPolicy};
use tokio::time::Instant;

use super::{CopySnapshot, CopyTask};
use crate::data::CopyError;
use crate::data::driver::DataDriver;
use crate::limits::{
    COPY_POLL_INTERVAL, DRIVER_ACTION_TIMEOUT, RESTART_ERROR_HOLD_TIME, STANDBY_RESTART_TIMEOUT,
};
use crate::runner::RunPhase;
use crate::unit_job::agent_has_stop_job;

impl CopyTask {
    pub(super) async fn apply_maintenance(&mut self, driver: &DataDriver) -> Option<()> {
        let snapshot = self.read_copy_snapshot().await?;
        let (data, copy) = (&snapshot.facts.data, self.local_copy.clone());
        let is_standing_by = snapshot.phase == RunPhase::Stopped;
        if !data.is_paused(&copy) {
            driver.take_restart_marker(); // it must not count for a later pause
        }
        if snapshot.phase != RunPhase::Probing {
            driver.set_primary_paused(data.is_paused(&copy) && !is_standing_by);
            let has_good_standby = snapshot.facts.live_copies.iter().any(|other| {
                *other != copy
                    && data.reported_lineage(other).is_some_and(|lineage| !lineage.is_diverged())
            });
            driver.set_last_good_copy(!has_good_standby && !is_standing_by);
        }
        if data.maintenance(&copy) != Maintenance::Restarting {
            self.restart_result = None;
            return None;
        }
        if self.restart_result.is_none() {
            // A synchronous standby first leaves the set. If the primary is lost before that, this
            // copy is needed for the takeover.
            let is_needed = data.synchronous.contains_key(&copy)
                && !data.primary_demoted
                && self.manager.no_standby_policy == NoStandbyPolicy::GoOn;
            if is_needed || snapshot.facts.is_moving || snapshot.phase == RunPhase::Probing {
                return None;
            }
            self.restart_result = Some(is_standing_by && self.restart_standby(driver).await);
        }
        let op = DataOp::Restarted { copy, succeeded: self.restart_result? };
        self.execute_step(driver, &CopyStep::Commit(op)).await.ok()?;
        self.restart_result = None;
        Some(())
    }

    /// systemd stops the agent and a server in parallel if one command names both, so a start would
    /// undo that command. The last primary is exempt, because the hand-over may need its log (D4).
    pub(super) async fn must_stay_stopped(&self, snapshot: &CopySnapshot, role: CopyRole) -> bool {
        let (data, copy) = (&snapshot.facts.data, &self.local_copy);
        role == CopyRole::Stopped
            && (data.is_paused(copy)
                || !data.was_promoted_last(copy) && agent_has_stop_job(COPY_POLL_INTERVAL).await)
    }

    async fn restart_standby(&mut self, driver: &DataDriver) -> bool {
        self.manager.driver_error = None;
        let restart = async {
            self.report_role(driver, CopyRole::Starting).await?;
            Ok::<_, CopyError>(driver.restart(STANDBY_RESTART_TIMEOUT).await?)
        };
        let Err(error) = restart.await else { return true };
        self.record_driver_error(&error);
        // The requester reads the cause from the reports.
        self.keep_error_until = Some(Instant::now() + RESTART_ERROR_HOLD_TIME);
        let _ = self.report_role(driver, CopyRole::Unknown).await;
        false
    }

    /// Keeps a promotion from starting a paused server while the operator works on its files. The
    /// last primary may go on if it runs, or if the agent itself has stopped it after a restart.
    pub(super) async fn require_not_paused(&self, driver: &DataDriver) -> Result<(), CopyError> {
        let was_restarted = driver.take_restart_marker();
        let Some(snapshot) = self.read_copy_snapshot().await else { return Ok(()) };
        let (data, copy) = (&snapshot.facts.data, &self.local_copy);
        let is_running = async || {
            let observation = driver.observe_store(DRIVER_ACTION_TIMEOUT).await;
            observation.is_ok_and(|observation| observation.position.is_some())
        };
        let is_allowed = !data.is_paused(copy)
            || data.was_promoted_last(copy) && (was_restarted || is_running().await);
        if is_allowed { Ok(()) } else { Err(CopyError::Paused) }
    }
}
