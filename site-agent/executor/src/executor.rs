//! Queues and runs resource actions.
//!
//! Each resource runs one action at a time, in the order of the requests. At most
//! `max_parallel_actions` actions run in total. Stops are exempt, because a site that must be down
//! by a deadline cannot wait for the monitors of other resources. For the same reason, a stop
//! interrupts an action that only queries its resource.

mod confine;
mod pacemaker_units;
mod stop;

pub use confine::CgroupPlacement;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures::FutureExt as _;
use tierce_containment::{CgroupProcsFile, Registry};
use tierce_sys::process::{CaptureLimit, ProcessGroup, ProgramRunner};
use tokio::sync::{Mutex as AsyncMutex, OnceCell, Semaphore, oneshot, watch};

use crate::action_recorder::{ActionRecorder, StartedResource};
use crate::containment::{Containment, is_self_protected};
use crate::limits::{
    MAX_ACTION_OUTPUT_BYTES, MAX_METADATA_BYTES, MAX_UNIT_ACTION_TIMEOUT,
    MISSING_SCRIPT_RETRY_INTERVAL, SIGKILL_TIMEOUT, UNIT_POLL_INTERVAL, UNIT_TIMEOUT_MARGIN,
};
use crate::membership::RegistryMembership;
use crate::metadata::AgentMetadata;
use crate::orphan::{OrphanedAction, RunningActionMarker};
use crate::outcome::{Outcome, Status};
use crate::pending_stop::PendingStopMarker;
use crate::primary_stamp::PrimaryStamp;
use crate::process;
use crate::record::{ResourceRecord, ResourceRecordStore, UnreadableRecord};
use crate::settings::Settings;
use crate::spec::{Action, ActionContext, AgentClass, ResourceSpec};
use crate::systemd::{DropInReport, ManagedUnit, SystemdClient, UnitActionRequest};
use crate::{Error, Result, command};

/// Clones share the per-resource queues and the concurrency limit.
#[derive(Clone)]
pub struct Executor(Arc<ExecutorState>);

struct ExecutorState {
    settings: Settings,
    concurrency_permits: Semaphore,
    action_queues: Mutex<HashMap<String, Arc<ResourceActionQueue>>>,
    metadata_cache: Mutex<HashMap<String, MetadataCacheEntry>>,
    /// Actions that the previous process left running.
    orphaned_actions: Mutex<Vec<OrphanedAction>>,
    systemd: SystemdClient,
}

struct MetadataCacheEntry {
    /// The entry is discarded when the agent's file gets a different modification time.
    agent_mtime: Option<SystemTime>,
    metadata: Arc<OnceCell<Arc<AgentMetadata>>>,
}

struct ResourceActionQueue {
    action_lock: AsyncMutex<()>,
    interrupts: watch::Sender<InterruptCounts>,
}

/// One action's handle on its resource's queue. Only interrupts issued after enqueueing affect the
/// action.
struct QueueEntry {
    queue: Arc<ResourceActionQueue>,
    interrupts: watch::Receiver<InterruptCounts>,
    interrupts_at_enqueue: InterruptCounts,
}

/// A new cancel request interrupts all queued and running actions of the resource. A new stop
/// request interrupts only the read-only ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct InterruptCounts {
    cancel_requests: u64,
    stop_requests: u64,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}

impl Executor {
    /// Also creates the state directory of the resource agents.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid or the directory cannot be created.
    pub fn new(settings: Settings) -> Result<Self> {
        settings.validate()?;
        std::fs::create_dir_all(&settings.agent_state_dir).map_err(|source| Error::CreateDir {
            path: settings.agent_state_dir.clone(),
            source,
        })?;
        Ok(Self(Arc::new(ExecutorState {
            concurrency_permits: Semaphore::new(settings.max_parallel_actions),
            action_queues: Mutex::new(HashMap::new()),
            metadata_cache: Mutex::new(HashMap::new()),
            orphaned_actions: Mutex::default(),
            systemd: SystemdClient::new(settings.systemd_bus.clone()),
            settings,
        })))
    }

    /// Like `new`, for a restarted daemon. Each action that the previous process left running
    /// blocks its resource until it ends, for at most its timeout or `max_wait`. Interrupting an
    /// action that waits for such an orphan also kills the orphan.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid or the state directory cannot be created.
    pub fn resume_after_restart(settings: Settings, max_wait: Duration) -> Result<Self> {
        let orphans =
            OrphanedAction::load_all(&settings.agent_state_dir, &settings.node_name, max_wait);
        let executor = Self::new(settings)?;
        *executor.0.orphaned_actions.lock().unwrap_or_else(PoisonError::into_inner) = orphans;
        Ok(executor)
    }

    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Queues an action and runs it in a separate task. The timeout excludes the time in the queue.
    /// Dropping the future cancels the action, and the resource's next action waits until the
    /// cancelled one has ended.
    pub async fn run(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
    ) -> Outcome {
        if let Err(e) = spec.validate().and_then(|()| context.validate()) {
            return Outcome::with_reason(Status::NotConfigured, e.to_string());
        }
        // The sender is dropped with this future, which cancels the task's action.
        let (_caller, caller_gone) = oneshot::channel::<()>();
        let (this, spec, context) = (self.clone(), spec.clone(), context.clone());
        // Enqueue now rather than when the task first runs, so that no interrupt is missed.
        let entry = this.enqueue(&spec.id, action);
        let task = tokio::spawn(async move {
            let mut outcome =
                this.wait_for_turn_and_run(&entry, caller_gone, &spec, action, &context).await;
            outcome.mask_secret_params(&spec.params);
            drop(entry);
            this.remove_queue_if_idle(&spec.id);
            log_outcome(&spec, action, &outcome);
            outcome
        });
        // The task fails only on runtime shutdown or a panic. The resource's state is then unknown,
        // which `Error` expresses.
        task.await.unwrap_or_else(|e| Outcome::with_reason(Status::Error, format!("not run: {e}")))
    }

    /// Returns `true` as soon as the resource's unit has crashed, so that its monitor can run
    /// early. Returns `false` if only a monitor can tell, as for a script.
    ///
    /// Call it only after a whole monitor interval has passed since the start. That interval then
    /// paces the restarts of a service that crashes at once.
    pub async fn wait_for_crash(&self, spec: &ResourceSpec) -> bool {
        let Some(unit) = self.settings().agent_unit_name(&spec.agent) else { return false };
        Box::pin(self.0.systemd.wait_for_crash(&unit)).await
    }

    /// Returns `true` if the resource has run since boot and has not been observed stopped.
    pub fn may_be_running(&self, resource: &str) -> bool {
        ActionRecorder::load(&self.0.settings, resource).was_active
    }

    /// Returns `true` if a monitor has failed only for lack of its script, and nothing shows that
    /// the started resource has ended, or if only the unit of a missing init script has answered.
    /// Never true of Tierce's own agents.
    pub fn is_running_without_script(&self, spec: &ResourceSpec, monitor: &Outcome) -> bool {
        if monitor.is_ok() {
            return self.settings().is_init_script_missing(&spec.agent);
        }
        monitor.status == Status::NotInstalled
            && monitor.exit_code.is_none()
            && self.settings().agent_path(&spec.agent).is_some()
            && !is_self_protected(&spec.agent)
            && self.may_be_running(&spec.id)
            && !RegistryMembership::new(self.settings(), spec).have_daemons_exited()
    }

    pub fn record_store(&self) -> ResourceRecordStore {
        ResourceRecordStore::new(&self.0.settings)
    }

    /// Returns `true` if the `outcome` of a probe or stop shows that the resource cannot be
    /// running: its agent lacks a program or a parameter, and the resource has not run since boot.
    /// The same holds if systemd delays the probe of a stopped unit that has no start permit.
    pub fn outcome_proves_unusable(&self, spec: &ResourceSpec, outcome: &Outcome) -> bool {
        match outcome.status {
            _ if outcome.cancelled => false,
            // A slow systemd makes a standby unfit, but starts nothing there.
            _ if outcome.timed_out => {
                self.0.settings.agent_unit_name(&spec.agent).is_some_and(|unit| {
                    self.0.systemd.is_still_stopped(&unit) && !self.may_be_running(&spec.id)
                })
            }
            Status::NotInstalled | Status::NotConfigured => !self.may_be_running(&spec.id),
            _ => false,
        }
    }

    /// Lists the resources that have run since boot and were not observed stopped. An unreadable
    /// record may belong to any ticket.
    pub fn list_started_resources(&self) -> (Vec<StartedResource>, Vec<UnreadableRecord>) {
        ActionRecorder::list_started_resources(&self.0.settings)
    }

    pub fn containment(&self, spec: &ResourceSpec) -> Containment {
        RegistryMembership::new(&self.0.settings, spec).containment()
    }

    /// Puts an already running resource under the tickets of `record`. The resource is contained
    /// only if it was started in a cgroup.
    ///
    /// # Errors
    ///
    /// Fails if the record is invalid or the registry cannot be updated. The guard may then be
    /// unaware of the resource.
    pub fn adopt_resource(&self, record: &ResourceRecord) -> Result<()> {
        let spec = record.to_spec()?;
        let membership = RegistryMembership::new(&self.0.settings, &spec);
        match record.promoted {
            _ if !membership.can_enroll() => Ok(()),
            true => Ok(membership.set_promotion_tickets(&record.tickets)?),
            false => Ok(membership.set_tickets(&record.tickets)?),
        }
    }

    /// Returns the guard's view, as stored in the containment registry. Unlike `containment`, this
    /// does not yet assume that a unit is contained while it is starting.
    pub fn is_contained_in_registry(&self, resource: &str) -> bool {
        Registry::new(&self.0.settings.process_owner_id).is_contained(resource)
    }

    /// The total `TimeoutStopSec` of the resource's units, where `infinity` counts as many
    /// centuries. Returns `None` for a script, and before the first action on a unit.
    pub fn unit_stop_timeout(&self, spec: &ResourceSpec) -> Option<Duration> {
        self.0
            .systemd
            .lock_unit_timeouts()
            .get(&self.settings().agent_unit_name(&spec.agent)?)
            .map(|timeouts| timeouts.stop)
    }

    /// Returns the unit's own start or stop timeout plus a margin, so that systemd times out first,
    /// but at most an hour. Returns `None` for a script, and before the first action on
    /// a unit.
    pub fn unit_action_timeout(&self, spec: &ResourceSpec, action: Action) -> Option<Duration> {
        let timeouts = *self
            .0
            .systemd
            .lock_unit_timeouts()
            .get(&self.settings().agent_unit_name(&spec.agent)?)?;
        let unit_timeout = if action == Action::Start { timeouts.start } else { timeouts.stop };
        Some((unit_timeout + UNIT_TIMEOUT_MARGIN).min(MAX_UNIT_ACTION_TIMEOUT))
    }

    /// Cancels both running and queued actions. Their outcomes are marked as cancelled.
    pub fn cancel_actions(&self, resource: &str) {
        let queues = self.0.action_queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(resource) {
            queue.interrupts.send_modify(|i| i.cancel_requests += 1);
        }
    }

    /// Installs or repairs the drop-ins that keep the units from starting without their tickets. A
    /// unit that has left the list is released once it has stopped, so the list must be complete.
    ///
    /// A call usually reads one small file for each unit. A change can take seconds.
    pub async fn reconcile_unit_drop_ins(&self, resources: &[ManagedUnit]) -> DropInReport {
        Box::pin(self.0.systemd.reconcile_drop_ins(&self.0.settings, resources)).await
    }

    /// Runs the `meta-data` action, which only OCF agents support.
    ///
    /// # Errors
    ///
    /// Fails if the action fails or its output cannot be parsed.
    pub async fn fetch_metadata(&self, spec: &ResourceSpec) -> Result<AgentMetadata> {
        let metadata_error =
            |error: String| Error::Metadata { agent: spec.agent.to_string(), reason: error };
        let outcome = self.run(spec, Action::MetaData, &ActionContext::default()).await;
        if !outcome.is_ok() {
            return Err(metadata_error(outcome.to_string()));
        }
        AgentMetadata::parse(&outcome.stdout).map_err(|e| metadata_error(e.to_string()))
    }

    /// The cache is valid while the agent's file is unchanged. Returns `None` for a non-OCF agent
    /// or on error.
    pub async fn cached_metadata(&self, spec: &ResourceSpec) -> Option<Arc<AgentMetadata>> {
        let AgentClass::Ocf { provider } = &spec.agent.class else { return None };
        let kind = &spec.agent.agent_type;
        let path = self.0.settings.ocf_root.join("resource.d").join(provider).join(kind);
        let agent_mtime = std::fs::metadata(path).and_then(|file| file.modified()).ok();
        let cell = {
            let mut cache = self.0.metadata_cache.lock().unwrap_or_else(PoisonError::into_inner);
            let new = || MetadataCacheEntry { agent_mtime, metadata: Arc::default() };
            let entry = cache.entry(spec.agent.to_string()).or_insert_with(new);
            if entry.agent_mtime != agent_mtime {
                *entry = new();
            }
            entry.metadata.clone()
        };
        // Use a separate queue, so that this does not wait for the resource's actions.
        let metadata_spec = ResourceSpec { id: format!("meta-data-of-{kind}"), ..spec.clone() };
        let fetch = async || self.fetch_metadata(&metadata_spec).await.map(Arc::new);
        cell.get_or_try_init(fetch).await.ok().cloned()
    }

    fn enqueue(&self, resource: &str, action: Action) -> QueueEntry {
        let queue = self.get_or_create_queue(resource);
        if action == Action::Stop {
            queue.interrupts.send_modify(|i| i.stop_requests += 1);
        }
        let mut interrupts = queue.interrupts.subscribe();
        let baseline = *interrupts.borrow_and_update();
        QueueEntry { queue, interrupts, interrupts_at_enqueue: baseline }
    }

    async fn wait_for_turn_and_run(
        &self,
        entry: &QueueEntry,
        caller_gone: oneshot::Receiver<()>,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
    ) -> Outcome {
        let queue = &entry.queue;
        let mut interrupts = entry.interrupts.clone();
        let baseline = entry.interrupts_at_enqueue;
        let is_interrupted = move |i: &InterruptCounts| {
            i.cancel_requests != baseline.cancel_requests
                || (action.is_read_only() && i.stop_requests != baseline.stop_requests)
        };
        let interrupted = async move {
            tokio::select! {
                _ = interrupts.wait_for(is_interrupted) => {}
                _ = caller_gone => {}
            }
        };
        // Fused, because later steps of the action may poll the future after it has completed.
        let mut interrupted = std::pin::pin!(interrupted.fuse());
        let inner = &self.0;
        let acquire = async {
            let queue = queue.action_lock.lock().await;
            let permit = match action {
                Action::Stop => None,
                _ => inner.concurrency_permits.acquire().await.ok(),
            };
            (queue, permit)
        };
        tokio::select! {
            biased;
            () = &mut interrupted => Outcome::cancelled(),
            _held = acquire => self.run_and_record(spec, action, context, interrupted).await,
        }
    }

    async fn run_and_record(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = &self.0.settings;
        while let Some(orphan) = self.take_orphaned_action(&spec.id) {
            if orphan.wait_or_kill(settings.sigterm_grace, &mut interrupted).await {
                return Outcome::cancelled();
            }
        }
        let recorder = ActionRecorder::load(settings, &spec.id);
        let recorded = recorder.record_start_in_advance(spec, action, context);
        if context.is_run_by_operator {
            // A manual action's outcome does not update the record, because the operator's
            // parameters may describe a different instance than the recorded one.
            return self.run_script_or_unit_action(spec, action, context, interrupted).await;
        }
        // Refuse an unrecorded start, because the running resource could later count as stopped.
        if let Err(error) = recorded {
            let reason = format!("cannot record the start: {error}; make its directory writable");
            return Outcome::with_reason(Status::Error, reason);
        }
        let effective_spec = recorder.spec_for_action(settings, spec, action, context.is_probe);
        let pending_stop =
            PendingStopMarker::set_if_stop_begins(settings, &spec.id, action, recorder.was_active);
        let run = self.run_confined(
            &effective_spec,
            action,
            context,
            recorder.was_active,
            interrupted.as_mut(),
        );
        let outcome = Box::pin(run).await;
        let outcome = recorder.record_and_vet_outcome(
            spec,
            action,
            context,
            pending_stop.update_and_vet_outcome(outcome),
        );
        tokio::select! {
            biased;
            result = Box::pin(
                self.update_enrollment_from_outcome(&effective_spec, action, context, &outcome),
            ) => {
                if let Err(error) = result {
                    tracing::warn!(resource = spec.id, %error, "cannot update the guard's entry");
                }
            }
            () = interrupted => {}
        }
        outcome
    }

    async fn run_script_or_unit_action(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = &self.0.settings;
        let timeout = context.timeout.unwrap_or_else(|| spec.timeout_for(action));
        if action == Action::Monitor
            && !context.is_probe
            && PrimaryStamp::for_resource(settings, spec).is_some_and(|stamp| stamp.is_valid())
        {
            return Outcome::with_reason(Status::Ok, "");
        }
        let Some(unit) = settings.agent_unit_name(&spec.agent) else {
            return run_script(settings, spec, action, context, timeout, interrupted).await;
        };
        let containment = self.containment(spec);
        let membership = RegistryMembership::new(settings, spec);
        let request =
            UnitActionRequest { settings, unit: &unit, action, context, containment, membership };
        let outcome = self.0.systemd.run_action(request, timeout, interrupted.as_mut()).await;
        if settings.wraps_init_script(&spec.agent, &unit) {
            // A slow systemd can use up the timeout, which must not fail a healthy service.
            let is_recurring_monitor = action == Action::Monitor && !context.is_probe;
            let minimum = if is_recurring_monitor { timeout / 4 } else { Duration::ZERO };
            let remaining = timeout.saturating_sub(outcome.duration).max(minimum);
            let outcome = verify_with_init_script(
                settings,
                spec,
                (action, outcome),
                context,
                remaining,
                interrupted.as_mut(),
            )
            .await;
            // An init script can run without systemd, so only its status excuses a late probe.
            let is_late_probe = context.is_probe && outcome.timed_out && !outcome.cancelled;
            let is_stopped = if is_late_probe && self.0.systemd.is_still_stopped(&unit) {
                let (direct, context) = without_systemd_redirect(settings, context);
                let status =
                    run_script(&direct, spec, Action::Monitor, &context, timeout / 4, interrupted);
                Box::pin(status).await.status == Status::NotRunning
            } else {
                outcome.status == Status::NotRunning || action == Action::Stop && outcome.is_ok()
            };
            if !is_stopped {
                self.0.systemd.lock_stopped_roots().remove(&unit);
            }
            return outcome;
        }
        outcome
    }

    fn take_orphaned_action(&self, resource: &str) -> Option<OrphanedAction> {
        let mut orphans = self.0.orphaned_actions.lock().unwrap_or_else(PoisonError::into_inner);
        let index = orphans.iter().position(|orphan| orphan.resource == resource)?;
        Some(orphans.swap_remove(index))
    }

    fn get_or_create_queue(&self, resource: &str) -> Arc<ResourceActionQueue> {
        let mut queues = self.0.action_queues.lock().unwrap_or_else(PoisonError::into_inner);
        let new_queue = || {
            Arc::new(ResourceActionQueue {
                action_lock: AsyncMutex::new(()),
                interrupts: watch::Sender::new(InterruptCounts::default()),
            })
        };
        queues.entry(resource.to_owned()).or_insert_with(new_queue).clone()
    }

    /// Keeps the map from growing with resources that have no running or queued action.
    fn remove_queue_if_idle(&self, resource: &str) {
        let mut queues = self.0.action_queues.lock().unwrap_or_else(PoisonError::into_inner);
        if queues.get(resource).is_some_and(|t| Arc::strong_count(t) == 1) {
            queues.remove(resource);
        }
    }
}

/// A package upgrade can remove a script for a while, and a failed stop gets a node fenced. So the
/// monitors and stops of a started resource may wait for it, but leave it a quarter of `timeout`.
async fn run_script(
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
    context: &ActionContext,
    timeout: Duration,
    mut interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    let may_wait = settings.waits_for_missing_scripts
        && matches!(action, Action::Monitor | Action::Stop)
        && !context.is_probe
        && !context.is_run_by_operator;
    let (started_at, mut remaining) = (Instant::now(), timeout);
    loop {
        let cancel = interrupted.as_mut();
        let outcome =
            run_script_in_cgroup(None, settings, spec, action, context, remaining, cancel).await;
        let is_first_attempt = remaining == timeout;
        remaining = timeout.saturating_sub(started_at.elapsed() + MISSING_SCRIPT_RETRY_INTERVAL);
        let should_retry = may_wait
            && outcome.status == Status::NotInstalled
            && outcome.exit_code.is_none()
            && remaining > timeout / 4
            && ActionRecorder::load(settings, &spec.id).was_active;
        if !should_retry {
            return Outcome { duration: started_at.elapsed(), ..outcome };
        }
        if is_first_attempt {
            tracing::warn!(
                resource = %spec.id,
                reason = %outcome.reason,
                "waiting for a missing script; install it again"
            );
        }
        if tokio::time::timeout(MISSING_SCRIPT_RETRY_INTERVAL, interrupted.as_mut()).await.is_ok() {
            return Outcome::cancelled();
        }
    }
}

async fn run_script_in_cgroup(
    cgroup: Option<CgroupProcsFile>,
    settings: &Settings,
    spec: &ResourceSpec,
    action: Action,
    context: &ActionContext,
    timeout: Duration,
    interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    let needs_drain = action.may_leave_daemon() && !is_self_protected(&spec.agent);
    // The write end stays open until the output has been captured.
    let (drain_trigger, _trigger_writer) = match needs_drain.then(std::io::pipe).transpose() {
        Ok(pipe) => pipe.unzip(),
        Err(e) => return Outcome::with_reason(Status::Error, format!("cannot create a pipe: {e}")),
    };
    let (mut command, map_exit_code) =
        match command::build_action_command(settings, spec, action, context, cgroup, drain_trigger)
        {
            Ok(built) => built,
            Err(outcome) => return *outcome,
        };
    let is_metadata = action == Action::MetaData;
    let tail =
        CaptureLimit::Tail(if is_metadata { MAX_METADATA_BYTES } else { MAX_ACTION_OUTPUT_BYTES });
    let runner = ProgramRunner {
        sigterm_grace: Some(settings.sigterm_grace),
        wait_after_sigkill: SIGKILL_TIMEOUT,
        group: ProcessGroup::FromSetsid,
        kills_group_on_exit: action.is_read_only(),
        stdout_limit: tail,
        stderr_limit: tail,
        ..ProgramRunner::new(timeout)
    };
    let _marker = (!action.is_read_only()).then(|| {
        RunningActionMarker::create(
            &mut command,
            &settings.agent_state_dir,
            &settings.node_name,
            &spec.id,
            timeout,
        )
        .inspect_err(|error| tracing::warn!(reason = %error, "cannot record the running action"))
    });
    let outcome =
        process::run_command_until_cancelled(command, runner, map_exit_code, interrupted).await;
    if needs_drain && outcome.output_left_open {
        crate::output_drain::warn_if_drain_is_unavailable(spec.id.clone());
    }
    outcome
}

/// Returns settings and a context under which an init script runs directly, without systemd.
fn without_systemd_redirect(
    settings: &Settings,
    context: &ActionContext,
) -> (Settings, ActionContext) {
    let mut context = context.clone();
    context.env.insert("SYSTEMCTL_SKIP_REDIRECT".to_owned(), "true".to_owned());
    (Settings { runtime_unit_dir: None, ..settings.clone() }, context)
}

/// Checks the outcome of a unit that systemd generated from an init script against the script's
/// `status` action. The unit's state is unreliable: it stays active after the daemon crashes, and
/// inactive if somebody has run the script directly.
async fn verify_with_init_script(
    settings: &Settings,
    spec: &ResourceSpec,
    (action, unit_outcome): (Action, Outcome),
    context: &ActionContext,
    timeout: Duration,
    mut interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Outcome {
    let expected = match (action, unit_outcome.status) {
        (Action::Monitor, Status::Ok) => Status::Ok,
        (Action::Monitor, Status::NotRunning) | (Action::Stop, Status::Ok) => Status::NotRunning,
        _ => return unit_outcome,
    };
    let (direct, context) = without_systemd_redirect(settings, context);
    let (started, mut has_stopped) = (Instant::now(), false);
    let remaining = || timeout.saturating_sub(started.elapsed());
    loop {
        let status =
            run_script(&direct, spec, Action::Monitor, &context, remaining(), interrupted.as_mut())
                .await;
        if status.cancelled || status.timed_out {
            return status;
        } else if status.status == expected {
            return unit_outcome;
        } else if action == Action::Monitor || remaining() < UNIT_POLL_INTERVAL {
            let reason = format!("{}, but its script's status is: {status}", unit_outcome.reason);
            return Outcome::with_reason(Status::Error, reason);
        } else if std::mem::replace(&mut has_stopped, true) {
            tokio::time::sleep(UNIT_POLL_INTERVAL).await;
        } else {
            let stop =
                run_script(&direct, spec, action, &context, remaining(), interrupted.as_mut())
                    .await;
            if !stop.is_ok() {
                return stop;
            }
        }
    }
}

fn log_outcome(spec: &ResourceSpec, action: Action, outcome: &Outcome) {
    tracing::debug!(
        resource = %spec.id,
        agent = %spec.agent,
        %action,
        status = %outcome.status,
        timed_out = outcome.timed_out,
        cancelled = outcome.cancelled,
        duration_ms = outcome.duration.as_millis() as u64,
        reason = %outcome.reason,
        "action ended"
    );
}
