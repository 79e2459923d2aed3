//! The dispatcher: queues requests, merges equal ones, and handles confirmations by an operator.

mod dump;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::job::{FencingJob, MetadataCache, VerdictWaiter};
use super::queue::DeviceQueues;
use super::{DeviceCommand, DeviceResponse, Effect, FenceStep, OperationId};
use crate::device::{Device, Outlet};
use crate::error::FencingError;
use crate::failure::{Failure, FailureKind};
use crate::limits::{
    DEFAULT_ACTION_TIMEOUT, MAX_PENDING_REQUESTS, MAX_TIMEOUT_OR_DELAY, POWER_ON_REPORT_TTL,
};
use crate::members::NodeRingState;
use crate::request::{Action, AgentAction, FencingDelay, Request};
use crate::topology::Topology;
use crate::verdict::{
    FencingRecord, Observation, Outcome, PowerRestoration, Proof, UnknownReason, Verdict,
};

/// An operator's statement that a node is off, like `stonith_admin --confirm`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeOffConfirmation {
    pub node: String,
    pub operator: String,
    /// The operator's evidence, such as "pulled both plugs". Must not be blank.
    pub note: String,
    /// Accepts the confirmation even if a device recently reported that the node has power.
    pub ignore_power_state: bool,
}

#[derive(Debug)]
pub(crate) struct Dispatcher {
    topology: Arc<Topology>,
    local_node: Arc<str>,
    agent_metadata: MetadataCache,
    device_queues: DeviceQueues,
    jobs: BTreeMap<OperationId, FencingJob>,
    /// The first job of each queue is running. The others wait for it, because two fencings of one
    /// node must not overlap.
    job_queue_by_node: BTreeMap<Arc<str>, VecDeque<OperationId>>,
    pending_commands: BTreeMap<OperationId, PendingCommand>,
    /// The latest device report that a node has power, keyed by `node_key`. An operator's
    /// confirmation that the node is off is refused while such a report is recent.
    latest_power_on_reports: BTreeMap<Arc<str>, PowerOnReport>,
    ring_members: BTreeMap<String, NodeRingState>,
    /// Fencings that wait for a crash dump to end. Keyed by `node_key`.
    deferred_fencings: BTreeMap<Arc<str>, dump::DeferredFencing>,
    runnable_jobs: BTreeSet<OperationId>,
    effects: VecDeque<Effect>,
    last_operation_id: u64,
    rng_state: u64,
}

#[derive(Debug)]
struct PowerOnReport {
    recorded_at: Instant,
    observation: Observation,
}

#[derive(Debug)]
struct PendingCommand {
    owner: CommandOwner,
    action: AgentAction,
    outlet: Outlet,
}

#[derive(Clone, Copy, Debug)]
enum CommandOwner {
    Job { job: OperationId, phase_sequence: u32, task_index: usize },
    Query(OperationId),
}

impl Dispatcher {
    /// `seed` initializes the generator for random fencing delays.
    pub(crate) fn new(topology: Arc<Topology>, local_node: &str, seed: u64) -> Self {
        Self {
            topology,
            local_node: local_node.into(),
            agent_metadata: MetadataCache::new(),
            device_queues: DeviceQueues::default(),
            jobs: BTreeMap::new(),
            job_queue_by_node: BTreeMap::new(),
            pending_commands: BTreeMap::new(),
            latest_power_on_reports: BTreeMap::new(),
            ring_members: BTreeMap::new(),
            deferred_fencings: BTreeMap::new(),
            runnable_jobs: BTreeSet::new(),
            effects: VecDeque::new(),
            last_operation_id: 0,
            rng_state: seed,
        }
    }

    fn next_operation_id(&mut self) -> OperationId {
        self.last_operation_id += 1;
        OperationId(self.last_operation_id)
    }

    /// Returns the ID that the request's `ReportProgress` and `ReportOutcome` effects will carry.
    pub(crate) fn submit(&mut self, now: Instant, request: Request) -> OperationId {
        self.admit_request(now, request, false)
    }

    fn admit_request(&mut self, now: Instant, request: Request, after_dump: bool) -> OperationId {
        let id = self.next_operation_id();
        let waiter = VerdictWaiter {
            request_id: id,
            deadline: now + request.timeout.min(MAX_TIMEOUT_OR_DELAY),
        };
        let levels = match request.action {
            Action::Unfence => vec![self.topology.all_outlets_for(&request.node)],
            _ => self.topology.outlets_by_level(&request.node),
        };
        let reason = match levels.first() {
            _ if self.jobs.len() >= MAX_PENDING_REQUESTS => Some(UnknownReason::TooManyRequests),
            Some(level) if !level.is_empty() => None,
            _ => Some(UnknownReason::NoDevice),
        };
        if let Some(reason) = reason {
            let outcome = unknown_outcome(&request, reason);
            self.effects.push_back(Effect::ReportOutcome(id, outcome));
            return id;
        }
        let delay = self.choose_start_delay(&request, &levels[0]);
        if !self.try_attach_to_existing_job(now, &request, waiter, delay) {
            let is_local = self.local_node.eq_ignore_ascii_case(&request.node);
            let key = node_key(&request.node);
            let mut job = FencingJob::new(now, request, waiter, levels, is_local);
            job.is_after_dump = after_dump;
            self.enqueue_job(now, id, &mut job, delay, key);
            self.jobs.insert(id, job);
            self.runnable_jobs.insert(id);
        }
        if delay > Duration::ZERO {
            let step = FenceStep::Delayed { delay_ms: delay.as_millis() as u64 };
            self.effects.push_back(Effect::ReportProgress(id, step));
        }
        self.run_until_blocked(now);
        id
    }

    /// Attaches the request to an undecided job with the same node and action, and returns whether
    /// there was one. Sharing the job's verdict is safe, because that verdict is reached only after
    /// this request has arrived. A status request may also join an off or reboot job.
    fn try_attach_to_existing_job(
        &mut self,
        now: Instant,
        request: &Request,
        waiter: VerdictWaiter,
        delay: Duration,
    ) -> bool {
        let is_status = request.action == Action::Status;
        let matching = self.jobs.iter_mut().find(|(_, job)| {
            let fences = matches!(job.action, Action::Off | Action::Reboot);
            (job.action == request.action || is_status && fences)
                && job.node.eq_ignore_ascii_case(&request.node)
                && job.verdict.is_none()
                && job.waiters.len() < MAX_PENDING_REQUESTS
        });
        let Some((id, job)) = matching else { return false };
        job.add_waiter(waiter, (!is_status).then(|| now + delay));
        self.runnable_jobs.insert(*id);
        true
    }

    fn enqueue_job(
        &mut self,
        now: Instant,
        id: OperationId,
        job: &mut FencingJob,
        delay: Duration,
        node: Arc<str>,
    ) {
        let queue = self.job_queue_by_node.entry(node).or_default();
        queue.push_back(id);
        if queue.len() == 1 {
            return job.start(now, delay);
        }
        // Abandon the power restoration of the running job, because the new request switches the
        // node anyway.
        if job.action != Action::Status
            && let Some(first) = queue.front()
            && let Some(first_job) = self.jobs.get_mut(first)
            && first_job.is_restoring_power()
        {
            first_job.finish_early(now, None);
            self.runnable_jobs.insert(*first);
        }
        self.effects.push_back(Effect::ReportProgress(id, FenceStep::Queued));
    }

    /// Draws a random delay from the configured range of each device in `level`, and returns the
    /// longest one plus the request's own delay. Only off and reboot requests are delayed.
    fn choose_start_delay(&mut self, request: &Request, level: &[Outlet]) -> Duration {
        let cuts_power = matches!(request.action, Action::Off | Action::Reboot);
        let (FencingDelay::ConfiguredPlus(extra), true) = (request.delay, cuts_power) else {
            return Duration::ZERO;
        };
        let mut longest = Duration::ZERO;
        for outlet in level {
            let (min, max) = outlet.device.delay_range(&request.node);
            let spread = max.saturating_sub(min).as_millis() as u64;
            let jitter = if spread == 0 { 0 } else { self.next_random() % (spread + 1) };
            longest = longest.max(min + Duration::from_millis(jitter));
        }
        longest + extra.min(MAX_TIMEOUT_OR_DELAY)
    }

    /// The SplitMix64 generator. It is seeded by the caller, so that tests get repeatable delays.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng_state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn query_device(
        &mut self,
        now: Instant,
        device: &str,
        action: AgentAction,
    ) -> Result<OperationId, FencingError> {
        let found = self.topology.device(device).cloned();
        let device = found.ok_or_else(|| FencingError::NoSuchDevice(device.to_owned()))?;
        let id = self.next_operation_id();
        let deadline = now + device.timeout_for(action);
        let outlet = Outlet { device, plug: String::new(), is_assigned_to_node: true };
        self.issue_command(CommandOwner::Query(id), action, outlet, None, deadline);
        self.run_until_blocked(now);
        Ok(id)
    }

    fn issue_command(
        &mut self,
        owner: CommandOwner,
        action: AgentAction,
        outlet: Outlet,
        node: Option<Arc<str>>,
        deadline: Instant,
    ) {
        let id = self.next_operation_id();
        let metadata = self.agent_metadata.get(&outlet.device.agent).cloned();
        let device = Arc::clone(&outlet.device);
        let plug = outlet.plug.clone();
        let is_query = matches!(owner, CommandOwner::Query(_));
        self.pending_commands.insert(id, PendingCommand { owner, action, outlet });
        let command = DeviceCommand { id, device, action, node, plug, metadata, deadline };
        if action == AgentAction::Metadata {
            // Metadata requests do not contact the device, so they bypass its queue.
            self.effects.push_back(Effect::RunCommand(command));
        } else {
            self.device_queues.push(command, is_query);
        }
    }

    pub(crate) fn handle_response(
        &mut self,
        now: Instant,
        command_id: OperationId,
        response: DeviceResponse,
    ) {
        self.device_queues.release_slot(command_id);
        self.deliver_response_to_owner(now, command_id, response);
        self.run_until_blocked(now);
    }

    fn deliver_response_to_owner(
        &mut self,
        now: Instant,
        command_id: OperationId,
        response: DeviceResponse,
    ) {
        let Some(pending) = self.pending_commands.remove(&command_id) else { return };
        if let DeviceResponse::Metadata(metadata) = &response {
            self.agent_metadata.insert(pending.outlet.device.agent.clone(), Arc::clone(metadata));
        }
        match pending.owner {
            CommandOwner::Query(id) => self.effects.push_back(Effect::RespondToQuery(id, response)),
            CommandOwner::Job { job: id, phase_sequence, task_index } => {
                let Some(job) = self.jobs.get_mut(&id) else { return };
                let attempt = job.handle_response(
                    now,
                    phase_sequence,
                    task_index,
                    pending.action,
                    &pending.outlet,
                    response,
                );
                for waiter in &job.waiters {
                    let step = FenceStep::Attempted(attempt.clone());
                    self.effects.push_back(Effect::ReportProgress(waiter.request_id, step));
                }
                self.runnable_jobs.insert(id);
            }
        }
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        self.runnable_jobs.extend(self.jobs.keys());
        self.run_until_blocked(now);
        self.resume_deferred_fencings(now);
    }

    fn run_until_blocked(&mut self, now: Instant) {
        loop {
            while let Some(id) = self.runnable_jobs.pop_first() {
                if let Some(job) = self.jobs.remove(&id) {
                    self.advance_job(now, id, job);
                }
            }
            let expired = self.device_queues.start_or_expire_commands(now, &mut self.effects);
            if expired.is_empty() {
                return;
            }
            for command_id in expired {
                let message = "timed out in the queue while the device was busy";
                self.deliver_response_to_owner(
                    now,
                    command_id,
                    DeviceResponse::Failed(Failure::new(FailureKind::TimedOut, message)),
                );
            }
        }
    }

    fn advance_job(&mut self, now: Instant, id: OperationId, mut job: FencingJob) {
        let previous_sequence = job.phase_sequence;
        let level = job.running_level_and_total();
        job.victim_ring_state = self.ring_members.get(&*job.node).cloned().unwrap_or_default();
        job.advance(now, &self.agent_metadata);
        if job.running_level_and_total() != level
            && let Some((index, total)) = job.running_level_and_total()
        {
            let step = |waiter: &VerdictWaiter| {
                Effect::ReportProgress(waiter.request_id, FenceStep::Level { index, total })
            };
            self.effects.extend(job.waiters.iter().map(step));
        }
        self.notify_waiters(now, &mut job);
        if job.phase_sequence != previous_sequence {
            self.cancel_stale_commands(id, job.phase_sequence);
        }
        for planned in job.poll_commands(now) {
            let owner = CommandOwner::Job {
                job: id,
                phase_sequence: job.phase_sequence,
                task_index: planned.task_index,
            };
            let node = Some(Arc::clone(&job.node));
            self.issue_command(owner, planned.action, planned.outlet, node, planned.deadline);
        }
        if job.is_finished() {
            self.finish_job(now, id, &job);
        } else {
            self.jobs.insert(id, job);
        }
    }

    /// If the job has its verdict, sends the outcome to all waiters. Otherwise sends a `TimedOut`
    /// outcome to those whose deadline has passed. Notified waiters are removed from the job.
    fn notify_waiters(&mut self, now: Instant, job: &mut FencingJob) {
        let decided = job.verdict.is_some();
        let mut ready = job.waiters.clone();
        ready.retain(|waiter| decided || now >= waiter.deadline);
        job.waiters.retain(|waiter| !decided && now < waiter.deadline);
        for waiter in ready {
            self.effects.push_back(Effect::ReportOutcome(waiter.request_id, job.outcome(now)));
        }
    }

    /// Cancels the commands that the job sent in any phase other than `current_sequence`.
    fn cancel_stale_commands(&mut self, id: OperationId, current_sequence: u32) {
        let stale = self.pending_commands.iter().filter(|(_, pending)| match pending.owner {
            CommandOwner::Job { job, phase_sequence, .. } => {
                job == id && phase_sequence != current_sequence
            }
            CommandOwner::Query(_) => false,
        });
        let stale: Vec<OperationId> = stale.map(|(command_id, _)| *command_id).collect();
        for command_id in stale {
            if self.device_queues.cancel(command_id, &mut self.effects) {
                self.pending_commands.remove(&command_id);
            }
        }
    }

    fn finish_job(&mut self, now: Instant, id: OperationId, job: &FencingJob) {
        self.cancel_stale_commands(id, u32::MAX);
        self.effects.push_back(Effect::AppendHistory(FencingRecord {
            outcome: job.outcome(now),
            reason: job.reason.clone(),
            power_restoration: job.power_restoration(),
            ended_at: 0,
        }));
        let node = node_key(&job.node);
        self.defer_or_cancel_power_off(&node, job);
        match &job.verdict {
            // Unfencing a node says nothing about its power.
            Some(Verdict::Alive(observation)) if job.action != Action::Unfence => {
                let report = PowerOnReport { recorded_at: now, observation: observation.clone() };
                self.latest_power_on_reports.insert(Arc::clone(&node), report);
            }
            Some(Verdict::Dead(_)) => drop(self.latest_power_on_reports.remove(&node)),
            _ => {}
        }
        let Some(queue) = self.job_queue_by_node.get_mut(&node) else { return };
        queue.retain(|waiting| *waiting != id);
        match queue.front().copied() {
            None => drop(self.job_queue_by_node.remove(&node)),
            Some(next) => {
                // The job has already waited in the queue, so its delay is skipped.
                if let Some(next) = self.jobs.get_mut(&next) {
                    next.start(now, Duration::ZERO);
                }
                self.runnable_jobs.insert(next);
            }
        }
    }

    /// Ends the node's undecided off and reboot jobs with the operator's confirmation as their
    /// proof.
    pub(crate) fn confirm_node_off(
        &mut self,
        now: Instant,
        confirmation: &NodeOffConfirmation,
    ) -> Result<Proof, FencingError> {
        let refusal = |reason: String, remedy| FencingError::ConfirmationRefused {
            node: confirmation.node.clone(),
            reason,
            remedy,
        };
        if confirmation.operator.trim().is_empty() || confirmation.note.trim().is_empty() {
            let reason = "the operator's name or the reason is missing".to_owned();
            return Err(refusal(reason, "give your name and how you know that the node is off"));
        }
        let cuts_power = |job: &FencingJob| matches!(job.action, Action::Off | Action::Reboot);
        // Skip jobs that already have a verdict. They are only restoring the power, and the
        // confirmation must not interrupt that.
        let awaits_proof = |job: &FencingJob| {
            job.node.eq_ignore_ascii_case(&confirmation.node)
                && cuts_power(job)
                && job.verdict.is_none()
        };
        let last_report = self.latest_power_on_reports.get(&node_key(&confirmation.node));
        let last_report = last_report.filter(|report| {
            now.saturating_duration_since(report.recorded_at) < POWER_ON_REPORT_TTL
        });
        let powered_on = self
            .jobs
            .values()
            .filter(|job| awaits_proof(job))
            .find_map(FencingJob::power_on_observation);
        let powered_on = powered_on.or_else(|| last_report.map(|report| &report.observation));
        if let (Some(powered_on), false) = (powered_on, confirmation.ignore_power_state) {
            let remedy = "check the machine again; override the device only if you see it off";
            return Err(refusal(format!("{powered_on} says that it has power"), remedy));
        }
        let proof = Proof::Confirmed {
            operator: confirmation.operator.trim().to_owned(),
            note: confirmation.note.trim().to_owned(),
        };
        self.deferred_fencings.remove(&node_key(&confirmation.node));
        let waiting: Vec<OperationId> =
            self.jobs.iter().filter(|(_, job)| awaits_proof(job)).map(|(id, _)| *id).collect();
        if waiting.is_empty() {
            self.effects.push_back(Effect::AppendHistory(history_record_for_confirmation(
                confirmation,
                proof.clone(),
            )));
        }
        for id in waiting {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.finish_early(now, Some(Verdict::Dead(proof.clone())));
                self.runnable_jobs.insert(id);
            }
        }
        self.run_until_blocked(now);
        Ok(proof)
    }

    pub(crate) fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty() && self.deferred_fencings.is_empty()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let jobs = self.jobs.values().filter_map(FencingJob::next_deadline);
        jobs.chain(self.device_queues.next_deadline())
            .chain(self.next_deferred_fencing_due_at())
            .min()
    }

    pub(crate) fn devices(&self) -> &[Arc<Device>] {
        self.topology.devices()
    }
}

/// Lowercases the name for use as a map key, because node names are case-insensitive.
fn node_key(node: &str) -> Arc<str> {
    node.to_lowercase().into()
}

fn unknown_outcome(request: &Request, reason: UnknownReason) -> Outcome {
    Outcome {
        node: request.node.clone(),
        action: request.action,
        verdict: Verdict::Unknown(reason),
        attempts: Vec::new(),
        duration_ms: 0,
    }
}

fn history_record_for_confirmation(
    confirmation: &NodeOffConfirmation,
    proof: Proof,
) -> FencingRecord {
    let request =
        Request::new(&confirmation.node, Action::Off, "confirmed by hand", DEFAULT_ACTION_TIMEOUT);
    let outcome = Outcome {
        verdict: Verdict::Dead(proof),
        ..unknown_outcome(&request, UnknownReason::NoDevice)
    };
    FencingRecord {
        outcome,
        reason: request.reason,
        power_restoration: PowerRestoration::NotRequested,
        ended_at: 0,
    }
}
