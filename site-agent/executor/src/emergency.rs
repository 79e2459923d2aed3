//! Stops a ticket's resources when the process that manages them cannot.
//!
//! The managing process is dead, frozen or slow, and may have been in the middle of any action. The
//! caller passes the resources to an [`EmergencyStop`] in reverse start order, and then calls
//! [`EmergencyStop::confirm`]. Only an `Ok` from that call proves that nothing runs. These rules
//! hold at every kind of site:
//!
//! - A failure does not keep the other resources from being stopped.
//! - A failed stop is repeated at least once, and until the deadline.
//! - A probe never replaces the stop of a resource that has run.
//! - A probe that finds the resource running refutes a successful stop.
//! - The kill of a contained resource needs no probe.
//! - An unreadable record means that something may run.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::limits::EMERGENCY_STOP_RETRY_INTERVAL;
use crate::record::{ResourceRecord, UnreadableRecord};
use crate::{Action, ActionContext, Error, Executor, Outcome, ResourceSpec, Status};

#[derive(Debug, thiserror::Error)]
pub enum StopFailure {
    #[error("{0}: {1}")]
    Stop(String, Box<Outcome>),
    #[error("{0}: monitor: {1}")]
    Probe(String, Box<Outcome>),
    /// The record has an invalid resource id or agent name.
    #[error("{0}: {1}")]
    InvalidRecord(String, Box<Error>),
    /// A record cannot be read, and may belong to the ticket.
    #[error(transparent)]
    UnreadableRecord(UnreadableRecord),
}

/// Always holds at least one failure.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
pub struct UnconfirmedStopError(pub Vec<StopFailure>);

#[derive(Debug)]
enum StopProgress {
    Failed(StopFailure),
    AwaitsProbe,
    Proven,
}

#[derive(Debug)]
struct ResourceToStop {
    record: ResourceRecord,
    spec: ResourceSpec,
}

/// The stop of one ticket's resources on this machine.
#[derive(Debug)]
#[must_use = "only `confirm` says whether the resources have stopped"]
pub struct EmergencyStop<'a> {
    executor: &'a Executor,
    deadline: Instant,
    probe_budget: Option<Duration>,
    action_env: BTreeMap<String, String>,
    targets: Vec<(ResourceToStop, StopProgress)>,
    /// Permanent failures, which are never retried.
    unusable_record_failures: Vec<StopFailure>,
}

impl<'a> EmergencyStop<'a> {
    /// Each action gets the variables in `env`. `unreadable` lists the records that may belong to
    /// the ticket and that the caller could not read.
    pub fn new(
        executor: &'a Executor,
        deadline: Instant,
        env: BTreeMap<String, String>,
        unreadable: Vec<UnreadableRecord>,
    ) -> Self {
        let bad_records = unreadable.into_iter().map(StopFailure::UnreadableRecord).collect();
        Self {
            executor,
            deadline,
            probe_budget: None,
            action_env: env,
            targets: Vec::new(),
            unusable_record_failures: bad_records,
        }
    }

    /// Limits all probes together to `budget`. Use this if monitors may call the frozen resource
    /// manager and hang. A probe that fails or times out then does not refute a successful stop.
    pub fn with_probe_budget(self, budget: Duration) -> Self {
        Self { probe_budget: Some(budget), ..self }
    }

    /// Tries once to stop the resource, with the record's `stop_timeout`. `confirm` retries it.
    pub async fn attempt_first_stop(&mut self, record: ResourceRecord) {
        self.attempt_first_stops(vec![record], self.deadline).await;
    }

    /// Tries once to stop each resource, in order. So that one slow stop does not starve the
    /// others, an active systemd unit waits for earlier stops only until `ordered_until`, and an
    /// inactive unit does not wait at all.
    pub async fn attempt_first_stops(
        &mut self,
        records: Vec<ResourceRecord>,
        ordered_until: Instant,
    ) {
        let mut targets = Vec::new();
        for record in records {
            match record.to_spec() {
                Ok(spec) => targets.push(ResourceToStop { record, spec }),
                Err(e) => self
                    .unusable_record_failures
                    .push(StopFailure::InvalidRecord(record.id, e.into())),
            }
        }
        let (this, finished) = (&*self, &watch::Sender::new(vec![false; targets.len()]));
        let mut stops = Vec::new();
        for (index, target) in targets.into_iter().enumerate() {
            stops.push(async move {
                let mut receiver = finished.subscribe();
                let predecessors = async {
                    drop(receiver.wait_for(|done| !done[..index].contains(&false)).await);
                };
                let (is_unit, is_active) =
                    (this.executor.is_systemd_unit(&target.record), target.record.active);
                if !is_unit {
                    predecessors.await;
                } else if is_active {
                    let _ = timeout_at(ordered_until, predecessors).await;
                }
                // With Pacemaker, resources that never started have records too, so an inactive
                // script is probed first. An inactive unit always needs its stop, which revokes its
                // start permit.
                let may_be_idle =
                    this.executor.settings().is_pacemaker_managed && !is_active && !is_unit;
                let progress = if may_be_idle && this.probe_expecting_stopped(&target).await.is_ok()
                {
                    // Probe again later, because Pacemaker may still be able to start the script.
                    StopProgress::AwaitsProbe
                } else {
                    this.attempt_stop(&target).await
                };
                finished.send_modify(|done| done[index] = true);
                (target, progress)
            });
        }
        let results = join_all(stops).await;
        self.targets.extend(results);
    }

    /// Retries failed stops and probes the resources. `Ok` proves that none is running or holds the
    /// role that needs the ticket.
    ///
    /// # Errors
    ///
    /// Lists each resource that is not confirmed stopped by the deadline, and each unusable record.
    pub async fn confirm(mut self) -> Result<(), UnconfirmedStopError> {
        let mut targets = std::mem::take(&mut self.targets);
        loop {
            for (target, progress) in &mut targets {
                if matches!(progress, StopProgress::Failed(_)) {
                    *progress = self.attempt_stop(target).await;
                }
            }
            // With Pacemaker, probe in parallel: many idle scripts have records, and sequential
            // probes would exceed the budget.
            let batch_size =
                if self.executor.settings().is_pacemaker_managed { usize::MAX } else { 1 };
            for batch in targets.chunks_mut(batch_size) {
                let (started_at, mut probes, this) = (Instant::now(), Vec::new(), &self);
                for (target, progress) in batch {
                    if matches!(progress, StopProgress::AwaitsProbe) {
                        probes.push(async move {
                            *progress = this.prove_stop_or_restore_record(target).await;
                        });
                    }
                }
                join_all(probes).await;
                self.probe_budget = self
                    .probe_budget
                    .map(|remaining| remaining.saturating_sub(started_at.elapsed()));
            }
            if targets.iter().all(|(_, progress)| matches!(progress, StopProgress::Proven))
                || Instant::now() + EMERGENCY_STOP_RETRY_INTERVAL > self.deadline
            {
                break;
            }
            sleep(EMERGENCY_STOP_RETRY_INTERVAL).await;
        }
        let failures = targets.into_iter().filter_map(|(_, progress)| match progress {
            StopProgress::Failed(failure) => Some(failure),
            _ => None,
        });
        let failures: Vec<_> = failures.chain(self.unusable_record_failures).collect();
        if failures.is_empty() { Ok(()) } else { Err(UnconfirmedStopError(failures)) }
    }

    async fn attempt_stop(&self, target: &ResourceToStop) -> StopProgress {
        let ResourceToStop { record, spec } = target;
        if record.active {
            tracing::warn!(
                resource = spec.id,
                "resource not stopped in time; running an emergency stop"
            );
        }
        // Many agents fail to demote an instance that is not promoted. So a failed demotion falls
        // through to a stop, as it does in Pacemaker.
        if self.should_demote(target) && self.run_action(spec, Action::Demote).await.is_ok() {
            return StopProgress::AwaitsProbe;
        }
        let outcome = self.run_action(spec, Action::Stop).await;
        match outcome.status {
            Status::Ok if outcome.stopped_by_kill => StopProgress::Proven,
            // No probe is needed, because the stop has checked the unit's state and revoked its
            // permit.
            Status::Ok
                if self.executor.settings().is_pacemaker_managed
                    && self.executor.is_systemd_unit(record) =>
            {
                StopProgress::Proven
            }
            Status::Ok | Status::NotRunning => StopProgress::AwaitsProbe,
            _ if !record.active && self.executor.outcome_proves_unusable(spec, &outcome) => {
                StopProgress::AwaitsProbe
            }
            _ => StopProgress::Failed(StopFailure::Stop(spec.id.clone(), outcome.into())),
        }
    }

    /// Demotes only under Pacemaker. A resource agent calls the cluster manager during a demotion,
    /// and without Pacemaker that manager is the Tierce process that is dead or frozen.
    fn should_demote(&self, target: &ResourceToStop) -> bool {
        target.record.promoted && self.executor.settings().is_pacemaker_managed
    }

    async fn prove_stop_or_restore_record(&self, target: &ResourceToStop) -> StopProgress {
        let Err(failure) = self.probe_expecting_stopped(target).await else {
            return StopProgress::Proven;
        };
        // Restore the record: the successful stop has removed it, and the next attempt needs it.
        if let Err(error) = self.executor.record_store().assign_tickets(&target.record) {
            tracing::error!(%error, "cannot record that a resource still runs");
        }
        StopProgress::Failed(failure)
    }

    async fn probe_expecting_stopped(&self, target: &ResourceToStop) -> Result<(), StopFailure> {
        let mut spec = target.spec.clone();
        // These parameters describe the recorded action, and would hide from the agent that this is
        // a probe.
        spec.params.retain(|name, _| !matches!(&**name, "CRM_meta_interval" | "CRM_meta_name"));
        let limit = self.probe_budget.unwrap_or(spec.timeouts.stop);
        if self.probe_budget == Some(Duration::ZERO) {
            return Ok(());
        }
        // The outer timeout avoids waiting while a hung probe is killed, which can take seconds.
        // The executor finishes the kill in the background.
        let outcome = timeout(limit, self.run_action(&spec, Action::Monitor)).await;
        let outcome = outcome.unwrap_or_else(|_| Outcome::timed_out(limit));
        let is_stopped = match outcome.status {
            Status::NotRunning => true,
            Status::Ok => self.should_demote(target),
            status if self.probe_budget.is_some() => !status.is_running(),
            _ => self.executor.outcome_proves_unusable(&spec, &outcome),
        };
        if is_stopped { Ok(()) } else { Err(StopFailure::Probe(spec.id, outcome.into())) }
    }

    async fn run_action(&self, spec: &ResourceSpec, action: Action) -> Outcome {
        let (env, probe) = (self.action_env.clone(), action == Action::Monitor);
        let context = ActionContext {
            env,
            is_probe: probe,
            timeout: Some(spec.timeouts.stop),
            ..ActionContext::default()
        };
        self.executor.run(spec, action, &context).await
    }
}
