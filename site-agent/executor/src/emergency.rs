//! Stops a ticket's resources when the process that manages them cannot.
//!
//! That process is dead, frozen or slow, and may have been in the middle of any action. The caller
//! passes each resource to an [`EmergencyStop`], the last one started first, and then calls
//! [`EmergencyStop::confirm`]. Only that result says that nothing runs. At every kind of site:
//!
//! - A failure does not keep the other resources from being stopped.
//! - A probe never replaces the stop of a resource that has run.
//! - A probe that finds the resource running refutes a successful stop.
//! - The kill of a contained resource needs no probe.
//! - An unreadable record means that something may run.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::limits::{DEFAULT_TIMEOUT, EMERGENCY_RETRY};
use crate::record::{ResourceRecord, UnreadableRecord};
use crate::{Action, Context, Error, Executor, Outcome, ResourceSpec, Status};

/// The process that has started the resources. It determines what proves a stop.
#[derive(Clone, Copy, Debug)]
pub enum StartedBy {
    /// The agent. The caller kills the ticket's remaining processes before it confirms. Failed
    /// stops are then repeated once, and a probe must find each resource stopped.
    Agent,
    /// A node of Tierce's own cluster. A resource agent may call the frozen node from its monitor,
    /// so a probe that fails or times out leaves a successful stop valid. Only a probe that finds
    /// the resource running refutes it.
    Node {
        /// The time for all probes together. They must not use up the time of the stops.
        probe_budget: Duration,
    },
    /// Pacemaker. A probe must confirm each stop. A resource that needs the ticket only for its
    /// promotion is demoted. A service unit is killed shortly before the deadline.
    Pacemaker {
        /// Failed stops are repeated until then, and no action lasts longer.
        deadline: Instant,
    },
}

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
struct Target {
    spec: ResourceSpec,
    demote: bool,
    active: bool,
    /// Its empty cgroup has proved its stop.
    killed: bool,
}

/// The stop of one ticket's resources on this machine.
#[derive(Debug)]
#[must_use = "only `confirm` says whether the resources have stopped"]
pub struct EmergencyStop<'a> {
    executor: &'a Executor,
    started_by: StartedBy,
    env: BTreeMap<String, String>,
    attempts: Vec<(Target, Result<(), StopFailure>)>,
    /// No retry can mend these.
    bad_records: Vec<StopFailure>,
}

impl<'a> EmergencyStop<'a> {
    /// Each action gets the variables in `env`. `unreadable` lists the records that may belong to
    /// the ticket and that the caller could not read.
    pub fn new(
        executor: &'a Executor,
        started_by: StartedBy,
        env: BTreeMap<String, String>,
        unreadable: Vec<UnreadableRecord>,
    ) -> Self {
        let bad_records = unreadable.into_iter().map(StopFailure::UnreadableRecord).collect();
        Self { executor, started_by, env, attempts: Vec::new(), bad_records }
    }

    /// Tries once to stop a configured resource, within the timeouts of `spec`.
    pub async fn stop(&mut self, spec: ResourceSpec) {
        self.attempt(Target { spec, demote: false, active: true, killed: false }).await;
    }

    /// Tries once to stop a recorded resource, and returns whether this attempt has succeeded.
    pub async fn stop_recorded(&mut self, record: &ResourceRecord) -> bool {
        let demote = record.promoted && matches!(self.started_by, StartedBy::Pacemaker { .. });
        match record.spec() {
            Ok(spec) => {
                self.attempt(Target { spec, demote, active: record.active, killed: false }).await
            }
            Err(error) => {
                self.bad_records.push(StopFailure::InvalidRecord(record.id.clone(), error.into()));
                false
            }
        }
    }

    /// Repeats failed stops as [`StartedBy`] describes. `Ok` proves that none of the resources
    /// runs, or holds the role that needs the ticket.
    pub async fn confirm(mut self) -> Result<(), MayStillRun> {
        match self.started_by {
            StartedBy::Agent => {
                self.retry_failed().await;
                for (target, result) in std::mem::take(&mut self.attempts) {
                    let result = if result.is_ok() { self.verify(&target).await } else { result };
                    self.attempts.push((target, result));
                }
            }
            // The caller has released the resources' locks. The guard repeats the whole command.
            StartedBy::Node { .. } => {}
            StartedBy::Pacemaker { deadline } => {
                while self.attempts.iter().any(|(_, result)| result.is_err())
                    && Instant::now() + EMERGENCY_RETRY <= deadline
                {
                    sleep(EMERGENCY_RETRY).await;
                    self.retry_failed().await;
                }
            }
        }
        let failures = self.attempts.into_iter().filter_map(|(_, result)| result.err());
        let failures: Vec<_> = failures.chain(self.bad_records).collect();
        if failures.is_empty() { Ok(()) } else { Err(MayStillRun(failures)) }
    }

    async fn retry_failed(&mut self) {
        for (target, result) in std::mem::take(&mut self.attempts) {
            if result.is_ok() {
                self.attempts.push((target, result));
            } else {
                self.attempt(target).await;
            }
        }
    }

    async fn attempt(&mut self, mut target: Target) -> bool {
        let result = self.try_stop(&mut target).await;
        let has_succeeded = result.is_ok();
        self.attempts.push((target, result));
        has_succeeded
    }

    async fn try_stop(&mut self, target: &mut Target) -> Result<(), StopFailure> {
        let (spec, started_by) = (&target.spec, self.started_by);
        // An active resource may be stopping already, and a probe proves nothing during a stop.
        if matches!(started_by, StartedBy::Pacemaker { .. })
            && !target.active
            && self.verify(target).await.is_ok()
        {
            return Ok(());
        }
        tracing::warn!(resource = spec.id, "its manager has not stopped it in time");
        // Many agents fail to demote an instance that is not promoted. Pacemaker stops it, too.
        if !target.demote || !self.run(spec, Action::Demote).await.is_ok() {
            let outcome = self.run(spec, Action::Stop).await;
            target.killed = outcome.killed;
            match (outcome.status, started_by) {
                (Status::Ok, _)
                | (Status::NotRunning, StartedBy::Agent | StartedBy::Pacemaker { .. }) => {}
                (_, StartedBy::Agent) if self.executor.is_unusable(spec, &outcome) => {}
                _ => return Err(StopFailure::Stop(spec.id.clone(), outcome.into())),
            }
        }
        match started_by {
            // The agent's resources are probed after the caller has killed the starts under way.
            StartedBy::Agent | StartedBy::Node { probe_budget: Duration::ZERO } => Ok(()),
            _ => self.verify(target).await,
        }
    }

    async fn verify(&mut self, target: &Target) -> Result<(), StopFailure> {
        if target.killed {
            return Ok(());
        }
        let mut spec = target.spec.clone();
        // These describe the recorded action, and would hide from the agent that this is a probe.
        spec.params.retain(|name, _| !matches!(&**name, "CRM_meta_interval" | "CRM_meta_name"));
        let began = Instant::now();
        let outcome = self.run(&spec, Action::Monitor).await;
        let is_stopped = match (&mut self.started_by, outcome.status) {
            (StartedBy::Node { probe_budget }, status) => {
                *probe_budget = probe_budget.saturating_sub(began.elapsed());
                !status.is_running()
            }
            (_, Status::NotRunning) => true,
            (StartedBy::Agent, _) => self.executor.is_unusable(&spec, &outcome),
            // This status proves nothing about a resource that Pacemaker has seen running.
            (StartedBy::Pacemaker { .. }, Status::NotInstalled) => !target.active,
            (StartedBy::Pacemaker { .. }, status) => target.demote && status == Status::Ok,
        };
        if is_stopped { Ok(()) } else { Err(StopFailure::Probe(spec.id, outcome.into())) }
    }

    async fn run(&self, spec: &ResourceSpec, action: Action) -> Outcome {
        let probe = action == Action::Monitor;
        let timeout = match self.started_by {
            StartedBy::Pacemaker { deadline } => {
                deadline.saturating_duration_since(Instant::now()).min(DEFAULT_TIMEOUT)
            }
            StartedBy::Node { probe_budget } if probe => probe_budget,
            _ => spec.timeout(action),
        };
        let env = self.env.clone();
        let context = Context { env, probe, timeout: Some(timeout), ..Context::default() };
        let run = self.executor.run(spec, action, &context);
        if probe && matches!(self.started_by, StartedBy::Node { .. }) {
            // Killing a probe can take seconds. The executor does that while the next stop runs.
            let outcome = tokio::time::timeout(timeout, run).await;
            return outcome.unwrap_or_else(|_| Outcome::timed_out(timeout));
        }
        let (StartedBy::Pacemaker { deadline }, Action::Stop) = (self.started_by, action) else {
            return run.await;
        };
        let kill = async {
            sleep(deadline.saturating_duration_since(Instant::now()) * 3 / 4).await;
            Box::pin(self.executor.kill_unit(spec)).await
        };
        tokio::select! {
            outcome = run => outcome,
            never = kill => match never {},
        }
    }
}
