//! Stops a ticket's resources when the process that manages them cannot.
//!
//! That process is dead, frozen or slow, and may have been in the middle of any action. The caller
//! passes each resource to an [`EmergencyStop`], the last one started first, and then calls
//! [`EmergencyStop::confirm`]. Only that result says that nothing runs. At every kind of site:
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

use crate::limits::EMERGENCY_RETRY;
use crate::record::{ResourceRecord, UnreadableRecord};
use crate::{Action, Context, Error, Executor, Outcome, ResourceSpec, Status};

/// The reason why one resource does not count as stopped.
#[derive(Debug, thiserror::Error)]
pub enum StopFailure {
    /// The stop of this resource has failed or timed out.
    #[error("{0}: {1}")]
    Stop(String, Box<Outcome>),
    /// The probe of this resource has not confirmed its stop.
    #[error("{0}: monitor: {1}")]
    Probe(String, Box<Outcome>),
    /// The record of this resource names no usable agent.
    #[error("{0}: {1}")]
    InvalidRecord(String, Box<Error>),
    /// A record cannot be read, and may belong to the ticket.
    #[error(transparent)]
    UnreadableRecord(UnreadableRecord),
}

/// The failures of an emergency stop. The list is never empty.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
pub struct MayStillRun(pub Vec<StopFailure>);

#[derive(Debug)]
enum Progress {
    Failed(StopFailure),
    AwaitsProbe,
    Proven,
}

#[derive(Debug)]
struct Target {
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
    env: BTreeMap<String, String>,
    targets: Vec<(Target, Progress)>,
    /// No retry can mend these.
    bad_records: Vec<StopFailure>,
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
        Self { executor, deadline, probe_budget: None, env, targets: Vec::new(), bad_records }
    }

    /// For monitors that may call the frozen manager. All probes then share `budget`, and one that
    /// fails or times out leaves a successful stop valid.
    pub fn with_probe_budget(self, budget: Duration) -> Self {
        Self { probe_budget: Some(budget), ..self }
    }

    /// Tries once to stop a resource. Each of its actions has the record's `stop_timeout`.
    pub async fn stop(&mut self, record: ResourceRecord) {
        self.stop_all(vec![record], self.deadline).await;
    }

    /// The same for several resources, in their order. Units wait for their turn only until
    /// `ordered_until`, and idle ones not at all, so one slow stop does not starve the others.
    pub async fn stop_all(&mut self, records: Vec<ResourceRecord>, ordered_until: Instant) {
        let mut targets = Vec::new();
        for record in records {
            match record.spec() {
                Ok(spec) => targets.push(Target { record, spec }),
                Err(e) => self.bad_records.push(StopFailure::InvalidRecord(record.id, e.into())),
            }
        }
        let (this, finished) = (&*self, &watch::Sender::new(vec![false; targets.len()]));
        let mut stops = Vec::new();
        for (index, target) in targets.into_iter().enumerate() {
            stops.push(async move {
                let mut receiver = finished.subscribe();
                let turn = async {
                    drop(receiver.wait_for(|all| !all[..index].contains(&false)).await);
                };
                let (is_unit, is_active) =
                    (this.executor.is_unit(&target.record), target.record.active);
                if !is_unit {
                    turn.await;
                } else if is_active {
                    let _ = timeout_at(ordered_until, turn).await;
                }
                // Pacemaker lists all that it could start. A unit's stop also ends its permit.
                let may_be_idle = this.executor.settings().is_foreign && !is_active && !is_unit;
                let progress = if may_be_idle && this.probe(&target).await.is_ok() {
                    Progress::AwaitsProbe // Pacemaker may not have lost its permission yet
                } else {
                    this.attempt(&target).await
                };
                finished.send_modify(|all| all[index] = true);
                (target, progress)
            });
        }
        let results = join_all(stops).await;
        self.targets.extend(results);
    }

    /// Repeats the failed stops, and probes the resources. `Ok` proves that none of them runs, or
    /// holds the role that needs the ticket.
    pub async fn confirm(mut self) -> Result<(), MayStillRun> {
        let mut targets = std::mem::take(&mut self.targets);
        loop {
            for (target, progress) in &mut targets {
                if matches!(progress, Progress::Failed(_)) {
                    *progress = self.attempt(target).await;
                }
            }
            // Pacemaker lists many idle scripts, whose probes in a row would exceed the budget.
            let batch_size = if self.executor.settings().is_foreign { usize::MAX } else { 1 };
            for batch in targets.chunks_mut(batch_size) {
                let (began, mut probes, this) = (Instant::now(), Vec::new(), &self);
                for (target, progress) in batch {
                    if matches!(progress, Progress::AwaitsProbe) {
                        probes.push(async move { *progress = this.verify(target).await });
                    }
                }
                join_all(probes).await;
                self.probe_budget =
                    self.probe_budget.map(|left| left.saturating_sub(began.elapsed()));
            }
            if targets.iter().all(|(_, progress)| matches!(progress, Progress::Proven))
                || Instant::now() + EMERGENCY_RETRY > self.deadline
            {
                break;
            }
            sleep(EMERGENCY_RETRY).await;
        }
        let failures = targets.into_iter().filter_map(|(_, progress)| match progress {
            Progress::Failed(failure) => Some(failure),
            _ => None,
        });
        let failures: Vec<_> = failures.chain(self.bad_records).collect();
        if failures.is_empty() { Ok(()) } else { Err(MayStillRun(failures)) }
    }

    async fn attempt(&self, target: &Target) -> Progress {
        let Target { record, spec } = target;
        if record.active {
            tracing::warn!(resource = spec.id, "its manager has not stopped it in time");
        }
        // Many agents fail to demote an instance that is not promoted. Pacemaker stops it, too.
        if self.demotes(target) && self.run(spec, Action::Demote).await.is_ok() {
            return Progress::AwaitsProbe;
        }
        let outcome = self.run(spec, Action::Stop).await;
        match outcome.status {
            Status::Ok if outcome.killed => Progress::Proven,
            // This stop has read the units' states, and has ended their permit.
            Status::Ok if self.executor.settings().is_foreign && self.executor.is_unit(record) => {
                Progress::Proven
            }
            Status::Ok | Status::NotRunning => Progress::AwaitsProbe,
            _ if !record.active && self.executor.is_unusable(spec, &outcome) => {
                Progress::AwaitsProbe
            }
            _ => Progress::Failed(StopFailure::Stop(spec.id.clone(), outcome.into())),
        }
    }

    /// A demotion calls the cluster manager, so it needs one that is not the frozen process.
    fn demotes(&self, target: &Target) -> bool {
        target.record.promoted && self.executor.settings().is_foreign
    }

    async fn verify(&self, target: &Target) -> Progress {
        let Err(failure) = self.probe(target).await else { return Progress::Proven };
        // The stop has removed the record, and the next attempt needs it.
        if let Err(error) = self.executor.records().assign(&target.record) {
            tracing::error!(%error, "cannot record that a resource still runs");
        }
        Progress::Failed(failure)
    }

    async fn probe(&self, target: &Target) -> Result<(), StopFailure> {
        let mut spec = target.spec.clone();
        // These describe the recorded action, and would hide from the agent that this is a probe.
        spec.params.retain(|name, _| !matches!(&**name, "CRM_meta_interval" | "CRM_meta_name"));
        let limit = self.probe_budget.unwrap_or(spec.timeouts.stop);
        if self.probe_budget == Some(Duration::ZERO) {
            return Ok(());
        }
        // Killing a probe can take seconds. The executor does that in the background.
        let outcome = timeout(limit, self.run(&spec, Action::Monitor)).await;
        let outcome = outcome.unwrap_or_else(|_| Outcome::timed_out(limit));
        let is_stopped = match outcome.status {
            Status::NotRunning => true,
            Status::Ok => self.demotes(target),
            status if self.probe_budget.is_some() => !status.is_running(),
            _ => self.executor.is_unusable(&spec, &outcome),
        };
        if is_stopped { Ok(()) } else { Err(StopFailure::Probe(spec.id, outcome.into())) }
    }

    async fn run(&self, spec: &ResourceSpec, action: Action) -> Outcome {
        let (env, probe) = (self.env.clone(), action == Action::Monitor);
        let context =
            Context { env, probe, timeout: Some(spec.timeouts.stop), ..Context::default() };
        self.executor.run(spec, action, &context).await
    }
}
