//! Has the driver restore Tierce's settings of the server (O6), beside the polls.

use tierce_ticket::data::StoreObservation;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::data::DriverError;
use crate::data::driver::DataDriver;
use crate::limits::{COPY_POLL_INTERVAL, STORE_RECONCILE_INTERVAL, STORE_RECONCILE_TIMEOUT};

#[derive(Default)]
pub(super) struct SettingsReconciler {
    /// Has at most one task.
    pending: JoinSet<Result<(), DriverError>>,
    last_started_at: Option<Instant>,
    /// Since when a standby has received no log from its upstream.
    disconnected_at: Option<Instant>,
    has_failed_once: bool,
    was_paused: bool,
    fault: Option<String>,
}

impl SettingsReconciler {
    /// Repairs a disconnected standby more often, because a move may wait for the rest of its log.
    /// The delay keeps that out of an ordinary move, whose stream ends too.
    pub(super) fn record_observation(&mut self, observation: &StoreObservation) {
        if observation.upstream.is_none() || observation.streaming {
            self.disconnected_at = None;
        } else if self.disconnected_at.get_or_insert_with(Instant::now).elapsed()
            >= COPY_POLL_INTERVAL
        {
            (self.disconnected_at, self.last_started_at) = (Some(Instant::now()), None);
        }
    }

    /// Starts a repair if one is due. Returns the error if the last two have failed: a single
    /// failure is normal when the server changes its role.
    pub(super) fn poll(
        &mut self,
        driver: &DataDriver,
        is_running: bool,
        is_paused: bool,
    ) -> Option<String> {
        if !is_running {
            *self = Self::default();
            return None;
        }
        if let Some(Ok(result)) = self.pending.try_join_next() {
            self.record_result(result);
        }
        if std::mem::replace(&mut self.was_paused, is_paused) != is_paused {
            self.last_started_at = None;
        }
        let is_due = self.last_started_at.is_none_or(|at| at.elapsed() >= STORE_RECONCILE_INTERVAL);
        if is_due && self.pending.is_empty() {
            let driver = driver.clone();
            self.last_started_at = Some(Instant::now());
            self.pending
                .spawn(async move { driver.reconcile(is_paused, STORE_RECONCILE_TIMEOUT).await });
        }
        self.fault.clone()
    }

    /// Waits for a new repair of a running server, which also renews the driver's slow checks. The
    /// repair goes on if the caller stops waiting.
    pub(super) async fn repair_now(&mut self, driver: &DataDriver, is_paused: bool) {
        self.last_started_at = None;
        self.wait_for_pending().await;
        self.poll(driver, true, is_paused);
        self.wait_for_pending().await;
    }

    async fn wait_for_pending(&mut self) {
        if let Some(Ok(result)) = self.pending.join_next().await {
            self.record_result(result);
        }
    }

    fn record_result(&mut self, result: Result<(), DriverError>) {
        let had_failed = std::mem::replace(&mut self.has_failed_once, result.is_err());
        self.fault = result.err().filter(|_| had_failed).map(|error| error.to_string());
    }
}
