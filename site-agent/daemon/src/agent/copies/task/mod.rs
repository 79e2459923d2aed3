//! The task that manages one copy. It polls the data store, and executes the steps that
//! `CopyManager` chooses.
//!
//! A request, such as one for a promotion, interrupts the polling, so that a slow driver action
//! does not delay a takeover. A rewind or a seed is never interrupted.

mod maintenance;
mod preparation;
mod promotion;
mod rejoin;
mod settings;

use std::fmt::Display;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use tierce_config::LossLimit;
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::inventory::{DATA_STORE_RESOURCE_ID, Inventory, Resource};
use tierce_executor::protection::ProtectionAssessment;
use tierce_ticket::data::{
    CopyContext, CopyManager, CopyRole, CopyStep, MaxLoss, NoStandbyPolicy, PromotionRank,
    ServiceIntent, StoreObservation, Unit,
};
use tierce_ticket::ids::{CopyName, TicketName};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use self::rejoin::RejoinFailure;
use self::settings::SettingsReconciler;
use super::host::{CopyHost, CopySnapshot};
use super::progress::WriteProgress;
use crate::data::CopyError;
use crate::data::driver::{CopyRequest, DataDriver};
use crate::format::format_truncated_note;
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, COPY_POLL_INTERVAL, DRIVER_ACTION_TIMEOUT, MAX_COPY_STEPS_PER_POLL,
    UNKNOWN_STORE_LEADER_GRACE,
};
use crate::report::cached_redactor;
use crate::runner::RunPhase;

const OUTSIDE_CGROUP_MESSAGE: &str = "it runs outside its cgroup, and may outlast the lease; \
     move the ticket, stop this server, and let Tierce or a unit start it";

const UNENFORCED_LIMIT_MESSAGE: &str =
    "its driver cannot enforce max-loss; write the word about before the amount";

const LONG_STALL_MESSAGE: &str = "its commits still wait for a lost standby; read its server's log";

/// Runs until the copy is removed from this machine's configuration.
pub(super) async fn run(
    host: CopyHost,
    name: String,
    local_copy: CopyName,
    mut requests: mpsc::Receiver<CopyRequest>,
) {
    let Ok(name) = name.parse() else { return };
    let mut task = CopyTask {
        host,
        ticket: name,
        local_copy,
        manager: CopyManager::default(),
        write_progress: WriteProgress::default(),
        rejoin_failure: None,
        restart_result: None,
        keep_error_until: None,
        last_hash_and_phase: None,
        state_changed_at: Instant::now(),
        last_poll: PollSample { started_at: Instant::now(), log_end: u64::MAX },
        max_poll_interval: COPY_POLL_INTERVAL,
        last_elected_at: None,
        stopping_since: None,
        final_position_due_since: None,
        commit_stall_timer: CommitStallTimer::default(),
        move_preparation: JoinSet::new(),
        is_refreshed_for_move: false,
        owed_move_reports: 0,
        settings: SettingsReconciler::default(),
    };
    while let Some(driver) = task.load_driver() {
        let request = tokio::select! {
            biased;
            Some(request) = requests.recv() => Ok(request),
            rejoin_step = task.reconcile_and_wait(&driver) => Err(rejoin_step),
        };
        match request {
            Ok(CopyRequest::Promote(reply)) => task.handle_promote_request(&driver, reply).await,
            Ok(CopyRequest::Observe) => task.state_changed_at = Instant::now(),
            Ok(CopyRequest::Rejoin(method, reply)) => {
                let _ = reply.send(task.handle_rejoin_request(&driver, method).await);
            }
            Err(Some(step)) => drop(task.execute_rejoin(&driver, &step).await),
            Err(None) => drop(task.apply_maintenance(&driver).await),
        }
    }
}

/// An observation between these two phases may show a primary that has since been demoted.
fn has_stop_ended(before: RunPhase, after: RunPhase) -> bool {
    before != after && (before == RunPhase::Stopping || after == RunPhase::Stopped)
}

fn awaits_lost_standby(observation: &StoreObservation) -> bool {
    observation.role == CopyRole::Primary
        && observation.synchronous.iter().any(|name| !observation.replicas.contains_key(name))
}

struct CopyTask {
    host: CopyHost,
    ticket: TicketName,
    local_copy: CopyName,
    manager: CopyManager,
    write_progress: WriteProgress,
    rejoin_failure: Option<RejoinFailure>,
    /// Whether a restart has succeeded, until the ledger knows it.
    restart_result: Option<bool>,
    /// Until then, a poll without a fault leaves the driver's last error in the report.
    keep_error_until: Option<Instant>,
    /// The hash of the ledger's facts and the run phase, as last seen. When either changes, the
    /// copy is polled at once and then at a shorter interval.
    last_hash_and_phase: Option<(u64, RunPhase)>,
    state_changed_at: Instant,
    last_poll: PollSample,
    max_poll_interval: Duration,
    last_elected_at: Option<Instant>,
    stopping_since: Option<Instant>,
    /// Set from a planned stop of this node's primary until its next report.
    final_position_due_since: Option<Instant>,
    commit_stall_timer: CommitStallTimer,
    /// Has at most one task.
    move_preparation: JoinSet<()>,
    is_refreshed_for_move: bool,
    owed_move_reports: u8,
    settings: SettingsReconciler,
}

/// Status tolerates waiting commits until the copy reports an error. A driver action that succeeds
/// without an effect yields none, so this limits the wait.
#[derive(Default)]
struct CommitStallTimer {
    started_at: Option<Instant>,
}

impl CommitStallTimer {
    /// Returns true if commits have waited for an absent standby longer than its removal may take.
    fn update(&mut self, now: Instant, observation: &StoreObservation) -> bool {
        let is_stalled = awaits_lost_standby(observation);
        self.started_at = is_stalled.then_some(self.started_at.unwrap_or(now));
        self.started_at.is_some_and(|start| now.duration_since(start) > DRIVER_ACTION_TIMEOUT)
    }
}

struct PollSample {
    started_at: Instant,
    log_end: u64,
}

impl CopyTask {
    /// Builds the driver from the current configuration, and updates the manager's settings.
    /// Returns `None` if the copy is no longer configured.
    fn load_driver(&mut self) -> Option<DataDriver> {
        let config = self.host.config();
        let data = config.ticket(self.ticket.as_str())?.data.as_ref();
        let data =
            data.filter(|data| data.local_copy_name(&config).as_ref() == Some(&self.local_copy))?;
        (self.manager.no_standby_policy, self.manager.rejoin_policy) =
            (data.when_alone, data.rejoin);
        Some(DataDriver::new(&config, self.ticket.as_str(), data))
    }

    fn max_loss(&self) -> Option<MaxLoss> {
        Some(self.host.config().ticket(self.ticket.as_str())?.data.as_ref()?.max_loss())
    }

    fn needs_write_limit(&self) -> bool {
        let config = self.host.config();
        let data = config.ticket(self.ticket.as_str()).and_then(|ticket| ticket.data.as_ref());
        data.is_some_and(|data| matches!(data.max_loss, LossLimit::Enforced(_)))
    }

    async fn read_copy_snapshot(&self) -> Option<CopySnapshot> {
        self.host.read_copy_snapshot(&self.ticket).await
    }

    /// Calls `query` with the manager and a context built from `snapshot` and `observation`.
    fn query_manager<T>(
        &mut self,
        snapshot: &CopySnapshot,
        observation: &StoreObservation,
        query: impl FnOnce(&mut CopyManager, &CopyContext<'_>) -> T,
    ) -> T {
        let CopySnapshot { facts: snapshot, phase } = snapshot;
        let others = |all: &[CopyName]| -> Vec<CopyName> {
            all.iter().filter(|copy| **copy != self.local_copy).cloned().collect()
        };
        let context = CopyContext {
            local_copy: &self.local_copy,
            session: snapshot.session,
            intent: match phase {
                RunPhase::Probing => ServiceIntent::Undecided,
                RunPhase::Stopped => ServiceIntent::StandBy,
                // The handover after a failed promotion may need the final position first (D5).
                RunPhase::Failed if observation.role == CopyRole::Standby => ServiceIntent::StandBy,
                _ => ServiceIntent::Serve,
            },
            other_copies: &others(&snapshot.copies),
            live_copies: &others(&snapshot.live_copies),
            replication_state: &snapshot.data,
            observation,
            ceiling_headroom: self.write_progress.ceiling_headroom(
                snapshot.data.max_loss,
                snapshot.lease,
                observation.write_limit.is_some(),
            ),
            min_takeover_offset: self.write_progress.min_standby_offset(
                Instant::now(),
                snapshot.data.max_loss,
                snapshot.lease,
            ),
        };
        query(&mut self.manager, &context)
    }

    /// Reconciles once, then waits for a change or the next poll. If a rewind or a seed is due,
    /// returns that step at once for the caller to run.
    async fn reconcile_and_wait(&mut self, driver: &DataDriver) -> Option<CopyStep> {
        let mut changed = self.host.subscribe_to_changes();
        if let Some(rejoin_step) = self.reconcile(driver).await {
            return Some(rejoin_step);
        }
        let until = Instant::now()
            + self
                .state_changed_at
                .elapsed()
                .clamp(COPY_FAST_POLL_INTERVAL, self.max_poll_interval);
        loop {
            let state = self
                .read_copy_snapshot()
                .await
                .map(|snapshot| (snapshot.facts.state_hash, snapshot.phase));
            if state != self.last_hash_and_phase {
                (self.last_hash_and_phase, self.state_changed_at) = (state, Instant::now());
                return None;
            }
            timeout_at(until, changed.changed()).await.ok()?.ok()?;
        }
    }

    /// Observes the store and executes the manager's steps, each kind of driver action at most
    /// once. A rewind or seed is returned instead, so that the caller can run it without
    /// interruption.
    async fn reconcile(&mut self, driver: &DataDriver) -> Option<CopyStep> {
        let config = self.host.config();
        let snapshot = self.read_copy_snapshot().await?;
        // A server gives no useful response during its demotion. A disk does, and a move cannot
        // unmount it until a lost peer has been dropped (B1).
        let initial_phase = snapshot.phase;
        let is_stopping = initial_phase == RunPhase::Stopping;
        let is_disk = snapshot.facts.data.max_loss.unit() == Unit::Time;
        self.stopping_since =
            is_stopping.then_some(self.stopping_since.unwrap_or_else(Instant::now));
        if is_stopping && !is_disk {
            self.drop_lost_standby_during_stop(driver).await;
        }
        (!is_stopping || is_disk && snapshot.facts.is_moving).then_some(())?;
        self.refresh_if_move_requested(driver, &snapshot).await;
        self.manager.before_observation(&self.local_copy, &snapshot.facts.data);
        self.report_final_position(driver, &snapshot).await;
        let (mut observation, mut failed) = self.observe_store(driver).await;
        self.update_poll_interval(&snapshot, &observation);
        let phase = self.read_copy_snapshot().await?.phase;
        self.host.stamp_primary(&self.ticket, driver, observation.role == CopyRole::Primary);
        let is_running = matches!(observation.role, CopyRole::Primary | CopyRole::Standby);
        let is_paused = snapshot.facts.data.is_paused(&self.local_copy);
        self.settings.record_observation(&observation);
        let settings_fault = self.settings.poll(driver, is_running, is_paused);
        if let Some(problem) =
            self.reconcile_containment(driver, phase, observation.role).or(settings_fault)
            && !failed
        {
            self.record_driver_error(&problem);
            failed = true;
        }
        if self.commit_stall_timer.update(Instant::now(), &observation)
            && self.manager.no_standby_policy == NoStandbyPolicy::GoOn
        {
            self.manager.driver_error.get_or_insert_with(|| LONG_STALL_MESSAGE.to_owned());
            failed = true;
        }
        failed |= self.keep_error_until.is_some_and(|until| Instant::now() < until);
        let mut attempted_steps = Vec::new();
        for _ in 0..MAX_COPY_STEPS_PER_POLL {
            let stays_stopped = self.must_stay_stopped(&snapshot, observation.role).await;
            let snapshot = self.read_copy_snapshot().await?;
            (!has_stop_ended(initial_phase, snapshot.phase)).then_some(())?;
            // After a reload, `driver` may describe a server that must stay down.
            Arc::ptr_eq(&config, &self.host.config()).then_some(())?;
            self.update_promotion_rank(&snapshot, &observation);
            let mut step = self.query_manager(&snapshot, &observation, CopyManager::next_step);
            step.take_if(|step| {
                stays_stopped && matches!(step, CopyStep::Start | CopyStep::Seed(_))
            });
            if let Some(CopyStep::Rewind { .. } | CopyStep::Seed(_)) = step {
                let failure = self.rejoin_failure.as_ref();
                let Some(failure) = failure.filter(|f| f.failed_at.elapsed() < f.retry_delay)
                else {
                    return step;
                };
                (self.manager.driver_error, failed, step) =
                    (Some(failure.reason.clone()), true, None);
            }
            // During a move, do not reconnect to the same upstream: replication has ended because
            // the primary stopped. The `follow` action would wait for that primary, and delay the
            // position report that the move needs.
            let follows = observation.upstream.clone().map(CopyStep::Follow);
            step = step.filter(|step| !snapshot.facts.is_moving || follows.as_ref() != Some(step));
            step = step.filter(|step| !attempted_steps.contains(&discriminant(step)));
            if step.is_none() && observation.role != CopyRole::Primary {
                step = self.query_manager(&snapshot, &observation, |manager, context| {
                    manager.standby_report_step(context)
                });
            }
            match step {
                None if !failed && self.manager.driver_error.take().is_some() => {}
                None => break,
                Some(CopyStep::Commit(_)) if self.must_withhold_report(&observation) => break,
                Some(step @ CopyStep::Commit(_)) => self.execute_step(driver, &step).await.ok()?,
                Some(step) => {
                    attempted_steps.push(discriminant(&step));
                    let result = self.execute_step(driver, &step).await;
                    let observation_failed;
                    (observation, observation_failed) = self.observe_store(driver).await;
                    failed |= observation_failed
                        || result.inspect_err(|error| self.record_driver_error(error)).is_err();
                }
            }
        }
        self.prepare_move_if_requested(driver, &snapshot);
        None
    }

    /// A resource's stop or the demotion may wait for a commit, and that for a lost standby. This
    /// takes only the steps of D6, since others could restart the store or report its end too soon.
    async fn drop_lost_standby_during_stop(&mut self, driver: &DataDriver) -> Option<()> {
        // An observation could delay a quick move.
        let is_due = self.stopping_since?.elapsed() >= COPY_POLL_INTERVAL
            && self.manager.no_standby_policy == NoStandbyPolicy::GoOn
            && self.max_loss()?.is_zero();
        is_due.then_some(())?;
        // `poll_store` could replace the observer in the middle of the demotion.
        let observation =
            driver.observe_store(DRIVER_ACTION_TIMEOUT).await.ok().filter(awaits_lost_standby)?;
        for _ in 0..MAX_COPY_STEPS_PER_POLL {
            let snapshot = self.read_copy_snapshot().await?;
            (snapshot.phase == RunPhase::Stopping).then_some(())?;
            let step = self.query_manager(&snapshot, &observation, CopyManager::next_step)?;
            match step {
                CopyStep::Commit(_) => self.execute_step(driver, &step).await.ok()?,
                CopyStep::SetSynchronous(_) => return self.execute_step(driver, &step).await.ok(),
                _ => break,
            }
        }
        None
    }

    /// Unblocks the outgoing traffic of a former primary that ended without a demotion. Returns a
    /// fault if that fails, or if a primary runs outside its cgroup with no other safeguard.
    fn reconcile_containment(
        &self,
        driver: &DataDriver,
        phase: RunPhase,
        role: CopyRole,
    ) -> Option<String> {
        let replica = driver.containment_replica()?;
        let member = replica.load_enrollment()?;
        if phase == RunPhase::Stopped && !matches!(role, CopyRole::Primary | CopyRole::Unknown) {
            return replica
                .lift_enforcement()
                .err()
                .map(|error| format!("cannot unblock its outgoing traffic: {error}"));
        }
        // A machine without cgroups is reported by `tierce doctor` instead.
        let is_outside = member.cgroup.is_none() && replica.server_cgroup().is_ok();
        (role == CopyRole::Primary && is_outside && !replica.has_socket_rule()).then_some(())?;
        let config = self.host.config();
        let policy = config.protection_policy(config.ticket(self.ticket.as_str())?);
        let resources = vec![Resource::new(
            DATA_STORE_RESOURCE_ID,
            Containment::Uncontained(UncontainedReason::Adopted),
        )];
        let inventory = Inventory { resources, ..Inventory::default() };
        ProtectionAssessment { policy, inventory }
            .missing_safeguard_finding()
            .map(|_| OUTSIDE_CGROUP_MESSAGE.to_owned())
    }

    /// Publishes the copy's promotion rank. A copy that the store's own cluster has elected keeps
    /// its rank for `UNKNOWN_STORE_LEADER_GRACE` while the election state is unknown. The reason is
    /// that a switchover restarts the new leader, and a lower rank then would make the site undo
    /// the switchover.
    fn update_promotion_rank(&mut self, snapshot: &CopySnapshot, observation: &StoreObservation) {
        let (rank, is_unknown) = self.query_manager(snapshot, observation, |_, context| {
            (context.promotion_rank(), context.is_store_election_unknown())
        });
        if rank == PromotionRank::Elected
            || !is_unknown
            || self.last_elected_at.is_none_or(|at| at.elapsed() >= UNKNOWN_STORE_LEADER_GRACE)
        {
            self.set_promotion_rank(rank);
        }
    }

    fn set_promotion_rank(&mut self, rank: PromotionRank) {
        self.last_elected_at = (rank == PromotionRank::Elected).then(Instant::now);
        self.host.set_promotion_rank(&self.ticket, rank);
    }

    /// If the store enforces a write limit, it is polled each time it has written about a quarter
    /// of the headroom below the ceiling. With slower polls, a busy primary would stall at its
    /// limit, and its standby would seem to lag.
    fn update_poll_interval(&mut self, snapshot: &CopySnapshot, observation: &StoreObservation) {
        let sample =
            PollSample { started_at: Instant::now(), log_end: observation.log_end_offset() };
        let previous = std::mem::replace(&mut self.last_poll, sample);
        let written = observation
            .write_limit
            .map_or(0, |_| observation.log_end_offset().saturating_sub(previous.log_end));
        let rate = written as f64 / previous.started_at.elapsed().as_secs_f64();
        let headroom = self.write_progress.ceiling_headroom(
            snapshot.facts.data.max_loss,
            snapshot.facts.lease,
            true,
        );
        let interval = Duration::try_from_secs_f64(headroom as f64 / 4.0 / rate);
        self.max_poll_interval = interval
            .unwrap_or(COPY_POLL_INTERVAL)
            .clamp(COPY_FAST_POLL_INTERVAL, COPY_POLL_INTERVAL);
        // No client can write until the successor has reported the final position.
        if snapshot.facts.is_moving
            && snapshot.facts.data.primary_demoted
            && observation.upstream.is_some()
        {
            self.max_poll_interval = COPY_FAST_POLL_INTERVAL;
        }
    }

    /// The returned flag is true if the driver failed or reported a problem.
    async fn observe_store(&mut self, driver: &DataDriver) -> (StoreObservation, bool) {
        let observation = driver
            .poll_store(DRIVER_ACTION_TIMEOUT)
            .await
            .inspect_err(|error| self.record_driver_error(error));
        let (mut failed, mut observation) = (observation.is_err(), observation.unwrap_or_default());
        for warning in observation.warnings.values_mut() {
            *warning = self.redact_for_ledger(warning);
        }
        if observation.role == CopyRole::Primary
            && observation.write_limit.is_none()
            && self.needs_write_limit()
        {
            observation.problem.get_or_insert_with(|| UNENFORCED_LIMIT_MESSAGE.to_owned());
        }
        if let Some(problem) = &observation.problem {
            self.record_driver_error(problem);
            failed = true;
        }
        match self.max_loss() {
            Some(limit) if observation.role == CopyRole::Primary => {
                self.write_progress.record_sample(
                    Instant::now(),
                    observation.log_end_offset(),
                    limit,
                );
            }
            _ if observation.role == CopyRole::Unknown => {}
            _ => self.write_progress = WriteProgress::default(),
        }
        (observation, failed)
    }

    fn record_driver_error(&mut self, error: &impl Display) {
        let redacted = self.redact_for_ledger(error);
        if self.manager.driver_error.replace(redacted.clone()) != Some(redacted) {
            tracing::warn!(ticket = %self.ticket, "data driver failed: {error}");
        }
    }

    /// Error output can contain passwords. They must stay out of the ledger, because the arbitrator
    /// stores it too and may be shared with other tenants.
    fn redact_for_ledger(&self, text: &impl Display) -> String {
        format_truncated_note(
            "",
            &cached_redactor(&self.host.config()).redact_text(&text.to_string()),
            "",
        )
    }

    async fn execute_step(
        &mut self,
        driver: &DataDriver,
        step: &CopyStep,
    ) -> Result<(), CopyError> {
        self.manager.on_step_started(step);
        match step {
            CopyStep::Commit(op) => self.host.commit_data_op(&self.ticket, op.clone()).await?,
            CopyStep::Demote if self.manager.has_found_unauthorized_primary() => {
                let name = &self.ticket;
                self.host.raise_alarm(format!(
                    "{name} accepts writes here without the ticket: demoting it"
                ));
                driver.run_step(step, DRIVER_ACTION_TIMEOUT).await?;
            }
            _ => {
                tracing::debug!(ticket = %self.ticket, ?step, "the data driver runs");
                let _lock = self.host.lock_if_start_step(&self.ticket, step).await;
                driver.run_step(step, DRIVER_ACTION_TIMEOUT).await?;
            }
        }
        self.manager.on_step_succeeded(step);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_uninterrupted_long_stall_is_an_error() {
        let (mut timer, start) = (CommitStallTimer::default(), Instant::now());
        let alone = StoreObservation { role: CopyRole::Primary, ..StoreObservation::default() };
        let mut stalled = alone.clone();
        stalled.synchronous.insert("rome".parse().unwrap());
        let later = start + DRIVER_ACTION_TIMEOUT * 2;
        assert!(!timer.update(start, &stalled));
        assert!(timer.update(later, &stalled));
        assert!(!timer.update(later, &alone));
        assert!(!timer.update(later, &stalled));
    }

    #[test]
    fn stop_within_an_observation_is_noticed() {
        assert!(has_stop_ended(RunPhase::Running, RunPhase::Stopped));
        assert!(has_stop_ended(RunPhase::Stopping, RunPhase::StopFailed));
        assert!(!has_stop_ended(RunPhase::Stopped, RunPhase::Stopped));
    }
}
