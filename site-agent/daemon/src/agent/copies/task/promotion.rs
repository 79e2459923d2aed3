//! Prepares a copy for its promotion, and gets the ledger's consent (D4, D5).

use tierce_driver_protocol::{DetachOutcome, Response};
use tierce_ticket::data::{
    CopyRole, CopyStep, PromotionRank, StoreHealth, StoreObservation, TicketOwnership,
};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::CopyTask;
use crate::copy_facts::is_store_unresponsive;
use crate::data::driver::{DataDriver, PromotionPermit};
use crate::data::{CopyError, DriverError};
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, DEMOTION_REPORT_TIMEOUT, DRIVER_ACTION_TIMEOUT,
    LAST_WRITES_REPLICATION_TIMEOUT, LONG_DRIVER_ACTION_TIMEOUT, MAX_COPY_COMMIT_RETRIES,
    SUCCESSOR_CATCH_UP_TIMEOUT,
};

struct PreparedPromotion {
    timeline: u32,
    /// The store's own cluster has elected this copy.
    is_elected: bool,
}

impl CopyTask {
    pub(super) async fn handle_promote_request(
        &mut self,
        driver: &DataDriver,
        mut reply: oneshot::Sender<Result<PromotionPermit, CopyError>>,
    ) {
        let prepared = tokio::select! {
            () = reply.closed() => return,
            prepared = self.prepare_promotion(driver) => prepared,
        };
        let (held, released) = oneshot::channel();
        let permit = prepared.map(|PreparedPromotion { timeline, is_elected }| PromotionPermit {
            timeline,
            is_elected,
            _release_on_drop: held,
        });
        let _ = reply.send(permit);
        let _ = released.await; // pauses this task until the requester has promoted
    }

    /// Makes a move between two nodes of this site lossless (D4). If the previous primary's node is
    /// still up, waits a bounded time until this copy has reached that primary's final position.
    async fn catch_up_with_previous_primary(&mut self, driver: &DataDriver) -> Option<()> {
        let (started_at, mut demoted_at) = (Instant::now(), None);
        loop {
            let snapshot = self.read_copy_snapshot().await?;
            let data = &snapshot.facts.data;
            let last = &data.latest_fork()?.copy;
            let node = last
                .node()
                .filter(|_| last.site() == self.local_copy.site() && *last != self.local_copy)?;
            let report = &data.copies.get(last)?.report;
            // Only its first report after the stop tells a planned move from a failure.
            let is_report_pending = !data.primary_demoted
                && !data.primary_stuck
                && (report.role == CopyRole::Primary || is_store_unresponsive(report));
            let deadline = match report.role {
                _ if is_report_pending => started_at + DEMOTION_REPORT_TIMEOUT,
                CopyRole::Unknown if !(data.primary_demoted && is_store_unresponsive(report)) => {
                    return None;
                }
                _ if data.primary_demoted => {
                    *demoted_at.get_or_insert_with(Instant::now) + SUCCESSOR_CATCH_UP_TIMEOUT
                }
                _ => started_at + LAST_WRITES_REPLICATION_TIMEOUT,
            };
            let should_wait =
                !data.has_final_writes_of_primary(&self.local_copy) && Instant::now() < deadline;
            (should_wait && self.host.is_node_up(node).await).then_some(())?;
            let (observation, _) = self.observe_store(driver).await;
            match self.query_manager(&snapshot, &observation, |manager, context| {
                manager.standby_report_step(context)
            }) {
                Some(report) => drop(self.execute_step(driver, &report).await),
                None => sleep(COPY_FAST_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns true if another live copy may replace this former primary. An accepted loss rules
    /// that out, because it may permit this copy's promotion even on timeline 0.
    async fn has_fit_successor(&self) -> bool {
        let Some(snapshot) = self.read_copy_snapshot().await else { return false };
        let data = &snapshot.facts.data;
        let ownership = TicketOwnership { holder: None, is_planned_move: true, allowed_sites: &[] };
        let others = snapshot.facts.live_copies.iter().filter(|copy| **copy != self.local_copy);
        data.was_promoted_last(&self.local_copy)
            && data.accepted_loss.is_none()
            && data.smallest_permitted_takeover_loss(others, ownership).is_ok()
    }

    /// Detaches the copy from the old replication stream, and records in the ledger where its new
    /// timeline forks off (rule D5).
    async fn prepare_promotion(
        &mut self,
        driver: &DataDriver,
    ) -> Result<PreparedPromotion, CopyError> {
        self.require_not_paused(driver).await?;
        self.catch_up_with_previous_primary(driver).await;
        let mut retries = 0;
        loop {
            // Detaching replays the received log, which can take long. In practice the runner's
            // start timeout ends the wait before `LONG_DRIVER_ACTION_TIMEOUT` does.
            let detached = driver.run_step(&CopyStep::Detach, LONG_DRIVER_ACTION_TIMEOUT).await;
            // In a store that elects its own leader, detaching has an effect only on the leader.
            // Take the election state from the output of the detach, because this copy could be
            // elected between the detach and the observation below.
            let had_other_leader =
                matches!(detached, Ok(Response::Detach(DetachOutcome::NotElected)));
            let result = match (driver.poll_store(DRIVER_ACTION_TIMEOUT).await, detached) {
                // The fork would empty the synchronous set, even if the promotion then fails.
                (Ok(observation), _) if observation.health == StoreHealth::Stuck => {
                    return Err(CopyError::CopyStuck);
                }
                (Ok(observation), _) if observation.role == CopyRole::Stopped => {
                    match self.execute_step(driver, &CopyStep::Start).await {
                        Ok(()) => continue,
                        Err(error @ CopyError::Driver(DriverError::Timeout(..))) => Err(error),
                        Err(error) => return Err(error),
                    }
                }
                // The ledger would refuse this copy once it has started, which can take minutes.
                (Ok(_), Ok(Response::Detach(DetachOutcome::HistoryLost))) => {
                    if self.has_fit_successor().await {
                        return Err(CopyError::HistoryLost);
                    }
                    sleep(COPY_FAST_POLL_INTERVAL).await;
                    continue;
                }
                (Ok(observation), _) if observation.role == CopyRole::Starting => {
                    sleep(COPY_FAST_POLL_INTERVAL).await;
                    continue;
                }
                (Ok(observation), _) if observation.role == CopyRole::Empty => {
                    return Err(CopyError::CopyEmpty);
                }
                (Ok(observation), _) if had_other_leader || observation.elected == Some(false) => {
                    match driver.elect_as_leader(LONG_DRIVER_ACTION_TIMEOUT).await {
                        Ok(()) => {
                            self.set_promotion_rank(PromotionRank::Elected);
                            sleep(COPY_FAST_POLL_INTERVAL).await;
                            continue;
                        }
                        Err(error) => Err(error.into()),
                    }
                }
                // Timeline 0 means that the copy's history is unknown. A retry cannot change that
                // and would only delay the failover, so try once.
                (Ok(observation), Ok(_))
                    if observation.position.is_some_and(|position| position.timeline == 0) =>
                {
                    return self.commit_timeline_fork(driver, &observation).await;
                }
                (Ok(observation), Ok(_)) => self.commit_timeline_fork(driver, &observation).await,
                (_, Err(error)) | (Err(error), _) => Err(error.into()),
            };
            if result.is_ok() || retries == MAX_COPY_COMMIT_RETRIES {
                return result;
            }
            // Retry, because the cause may be transient: the store was still starting, an earlier
            // report changed the copy's revision, or the ledger has a new leader.
            sleep(COPY_FAST_POLL_INTERVAL * (1 << retries)).await;
            retries += 1;
        }
    }

    async fn commit_timeline_fork(
        &mut self,
        driver: &DataDriver,
        observation: &StoreObservation,
    ) -> Result<PreparedPromotion, CopyError> {
        let snapshot = self.read_copy_snapshot().await.ok_or(CopyError::NotInLedger)?;
        let steps = self.query_manager(&snapshot, observation, |manager, context| {
            manager.promotion_steps(context)
        });
        for step in steps.unwrap_or_default() {
            if let CopyStep::Promote(timeline) = step {
                self.manager.on_step_started(&step);
                self.manager.driver_error = None; // faults of the standby role no longer apply
                return Ok(PreparedPromotion {
                    timeline,
                    is_elected: observation.elected.is_some(),
                });
            }
            self.execute_step(driver, &step).await?;
        }
        Err(CopyError::NotPromotable(observation.role))
    }
}
