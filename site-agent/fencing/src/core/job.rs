//! Runs one fencing: tries the node's topology levels in order until one proves that the node is
//! off. For a reboot, it then restores the power.
//!
//! Each level gets a share of the remaining time, so a device that hangs cannot use up the time of
//! the next level. The verdict is reported as soon as it is known. Restoring the power comes
//! afterwards, and has its own timeout.

mod dump;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::outlet_task::{OutletGoal, OutletTask, OutletTaskResult};
use super::{DeviceResponse, OperationId, PowerState, new_outlet_observation};
use crate::device::{Agent, Outlet};
use crate::failure::{Failure, FailureKind};
use crate::limits::{MAX_RECORDED_ATTEMPTS, STATUS_CHECK_TIME_DIVISOR};
use crate::members::NodeRingState;
use crate::metadata::AgentMetadata;
use crate::request::{Action, AgentAction, Request};
use crate::verdict::{
    DeviceAttempt, Observation, Outcome, PowerRestoration, Proof, UnknownReason, Verdict,
};

pub(crate) type MetadataCache = BTreeMap<Agent, Arc<AgentMetadata>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobPhase {
    /// An earlier job for the same node is still running.
    Queued,
    Delayed(Instant),
    AwaitingCrashKernel(dump::CrashKernelWait),
    RunningLevel(usize),
    RestoringPower,
    Finished,
}

/// A request that waits for the job's verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VerdictWaiter {
    pub(crate) request_id: OperationId,
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
pub(crate) struct PlannedCommand {
    pub(crate) task_index: usize,
    pub(crate) action: AgentAction,
    pub(crate) outlet: Outlet,
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
pub(crate) struct FencingJob {
    pub(crate) node: Arc<str>,
    pub(crate) action: Action,
    pub(crate) reason: String,
    pub(crate) waiters: Vec<VerdictWaiter>,
    /// The ring's view of the node. The dispatcher refreshes it before each `advance`.
    pub(crate) victim_ring_state: NodeRingState,
    /// This job is the power-off that was deferred for a crash dump, so it must not wait for the
    /// dump again.
    pub(crate) is_after_dump: bool,
    outlets_by_level: Vec<Vec<Outlet>>,
    targets_local_node: bool,
    phase: JobPhase,
    requested_at: Instant,
    /// The latest deadline of any waiter.
    deadline: Instant,
    phase_deadline: Instant,
    outlet_tasks: Vec<OutletTask>,
    /// Incremented with each new phase that replaces `outlet_tasks`. Each command carries the value
    /// from when it was sent, so a late response is recorded in `attempts` but never reaches a new
    /// task.
    pub(crate) phase_sequence: u32,
    /// The outlets that were sent an "off" in any level, except those of heuristic and auxiliary
    /// agents. A successful reboot switches the power outlets among them on again.
    outlets_sent_off: Vec<Outlet>,
    /// The latest device report that the node has power. It is cleared when a command that cuts the
    /// power is sent, because it is then out of date.
    power_on_observation: Option<Observation>,
    attempts: Vec<DeviceAttempt>,
    pub(crate) verdict: Option<Verdict>,
    decided_at: Option<Instant>,
    power_restoration: PowerRestoration,
}

impl FencingJob {
    pub(crate) fn new(
        now: Instant,
        request: Request,
        waiter: VerdictWaiter,
        levels: Vec<Vec<Outlet>>,
        targets_local_node: bool,
    ) -> Self {
        assert!(!levels.is_empty(), "a job needs at least one level");
        Self {
            node: request.node.into(),
            action: request.action,
            reason: request.reason,
            waiters: vec![waiter],
            victim_ring_state: NodeRingState::default(),
            is_after_dump: false,
            outlets_by_level: levels,
            targets_local_node,
            phase: JobPhase::Queued,
            requested_at: now,
            deadline: waiter.deadline,
            phase_deadline: waiter.deadline,
            outlet_tasks: Vec::new(),
            phase_sequence: 0,
            outlets_sent_off: Vec::new(),
            power_on_observation: None,
            attempts: Vec::new(),
            verdict: None,
            decided_at: None,
            power_restoration: PowerRestoration::NotRequested,
        }
    }

    /// Has no effect unless the job is queued.
    pub(crate) fn start(&mut self, now: Instant, delay: Duration) {
        if self.phase == JobPhase::Queued {
            self.phase = JobPhase::Delayed(now + delay);
        }
    }

    /// Extends the job's deadline if the waiter's is later. If the job is still in its initial
    /// delay, that delay now ends at `start` at the latest.
    pub(crate) fn add_waiter(&mut self, waiter: VerdictWaiter, start: Option<Instant>) {
        self.waiters.push(waiter);
        self.deadline = self.deadline.max(waiter.deadline);
        if let (JobPhase::Delayed(until), Some(start)) = (&mut self.phase, start) {
            *until = (*until).min(start);
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.phase == JobPhase::Finished
    }

    pub(crate) fn is_restoring_power(&self) -> bool {
        self.phase == JobPhase::RestoringPower
    }

    /// Returns the running level, counted from 1, and the number of levels.
    pub(crate) fn running_level_and_total(&self) -> Option<(usize, usize)> {
        match self.phase {
            JobPhase::RunningLevel(index) => Some((index + 1, self.outlets_by_level.len())),
            _ => None,
        }
    }

    pub(crate) fn power_on_observation(&self) -> Option<&Observation> {
        self.power_on_observation.as_ref()
    }

    /// Ends the job because an operator has confirmed that the node is off, or because a newer
    /// request preempts it. An existing verdict is kept.
    pub(crate) fn finish_early(&mut self, now: Instant, verdict: Option<Verdict>) {
        if self.verdict.is_none() {
            (self.verdict, self.decided_at) = (verdict, Some(now));
        }
        if self.phase == JobPhase::RestoringPower {
            self.power_restoration = PowerRestoration::Failed;
        }
        self.enter_phase(JobPhase::Finished);
    }

    fn enter_phase(&mut self, next: JobPhase) {
        self.phase = next;
        self.outlet_tasks.clear();
        self.phase_sequence += 1;
    }

    /// Makes all phase transitions that need no further response.
    pub(crate) fn advance(&mut self, now: Instant, metadata: &MetadataCache) {
        loop {
            match self.phase {
                JobPhase::Delayed(_) | JobPhase::AwaitingCrashKernel(_)
                    if self.has_crash_proof() =>
                {
                    return self.conclude_crashed(now, metadata);
                }
                JobPhase::Queued | JobPhase::Delayed(_) if now >= self.deadline => {
                    return self.conclude_with_verdict(
                        Verdict::Unknown(UnknownReason::TimedOut),
                        metadata,
                        now,
                    );
                }
                JobPhase::Delayed(until) if now >= until => {
                    self.start_crash_wait_or_first_level(now, metadata);
                }
                JobPhase::AwaitingCrashKernel(wait) => {
                    if !self.try_end_crash_wait(now, wait, metadata) {
                        return;
                    }
                }
                JobPhase::RunningLevel(index) => match self.evaluate_level(now) {
                    None => return,
                    Some(Ok(verdict)) => return self.conclude_with_verdict(verdict, metadata, now),
                    Some(Err(_))
                        if index + 1 < self.outlets_by_level.len() && now < self.deadline =>
                    {
                        self.start_level(now, index + 1, metadata);
                    }
                    Some(Err(reason)) => {
                        let reason =
                            if now >= self.deadline { UnknownReason::TimedOut } else { reason };
                        let alive = self.power_on_observation.take().map(Verdict::Alive);
                        let verdict = alive.unwrap_or(Verdict::Unknown(reason));
                        return self.conclude_with_verdict(verdict, metadata, now);
                    }
                },
                JobPhase::RestoringPower
                    if self.outlet_tasks.iter().all(|task| task.result.is_some()) =>
                {
                    let done = |task: &OutletTask| task.result == Some(OutletTaskResult::Completed);
                    let all_done = self.outlet_tasks.iter().all(done);
                    self.power_restoration = if all_done {
                        PowerRestoration::Restored
                    } else {
                        PowerRestoration::Failed
                    };
                    return self.enter_phase(JobPhase::Finished);
                }
                JobPhase::RestoringPower if now >= self.phase_deadline => {
                    self.power_restoration = PowerRestoration::Failed;
                    return self.enter_phase(JobPhase::Finished);
                }
                JobPhase::Queued
                | JobPhase::Delayed(_)
                | JobPhase::RestoringPower
                | JobPhase::Finished => {
                    return;
                }
            }
        }
    }

    fn start_level(&mut self, now: Instant, level: usize, metadata: &MetadataCache) {
        let goal = match self.action {
            Action::Off => OutletGoal::Off,
            Action::Reboot => OutletGoal::Reboot,
            Action::On => OutletGoal::On,
            Action::Unfence => OutletGoal::Unfence { is_local_node: self.targets_local_node },
            Action::Status => OutletGoal::ReadStatus,
        };
        self.enter_phase(JobPhase::RunningLevel(level));
        let remaining = self.deadline.saturating_duration_since(now);
        // Each remaining level gets an equal share of the remaining time, so that a hung device
        // leaves time for the later levels.
        let remaining_levels =
            u32::try_from(self.outlets_by_level.len() - level).unwrap_or(u32::MAX);
        self.phase_deadline = now + remaining / remaining_levels;
        let outlets = self.outlets_by_level[level].clone();
        self.outlet_tasks = create_outlet_tasks(outlets, goal, metadata);
    }

    /// Returns `None` while the level is still running, and `Err` if it ended without a verdict.
    fn evaluate_level(&self, now: Instant) -> Option<Result<Verdict, UnknownReason>> {
        let results = || self.outlet_tasks.iter().filter_map(|task| task.result.as_ref());
        let expected = match self.action {
            Action::On | Action::Unfence => OutletTaskResult::Completed,
            Action::Off | Action::Reboot | Action::Status => OutletTaskResult::ConfirmedOff,
        };
        let succeeded = |task: &OutletTask| match &task.result {
            Some(OutletTaskResult::Completed) => {
                expected == OutletTaskResult::Completed || !task.can_prove_off()
            }
            result => result.as_ref() == Some(&expected),
        };
        // Heuristic and auxiliary agents do not switch the machine, so a level that has only such
        // agents cannot prove that the node is off.
        let can_prove = expected == OutletTaskResult::Completed
            || self.outlet_tasks.iter().any(OutletTask::can_prove_off);
        if can_prove && self.outlet_tasks.iter().all(succeeded) {
            return Some(Ok(self.success_verdict(now)));
        }
        if results().any(|result| *result == OutletTaskResult::ObservedOn)
            && self.action == Action::Status
        {
            return self
                .power_on_observation
                .clone()
                .map(|observation| Ok(Verdict::Alive(observation)));
        }
        let settled = results().count() == self.outlet_tasks.len();
        let failed = |result: &OutletTaskResult| {
            matches!(result, OutletTaskResult::Failed(_) | OutletTaskResult::ObservedOn)
        };
        if results().any(failed) || now >= self.phase_deadline {
            Some(Err(UnknownReason::DevicesFailed))
        } else if settled {
            Some(Err(UnknownReason::Unproven))
        } else {
            None
        }
    }

    /// Requires that every task of the level has reached its goal.
    fn success_verdict(&self, now: Instant) -> Verdict {
        let alive = matches!(self.action, Action::On | Action::Unfence);
        let observed =
            self.outlet_tasks.iter().filter(|task| alive || task.can_prove_off()).map(|task| {
                new_outlet_observation(
                    &task.outlet.device,
                    &task.outlet.plug,
                    self.requested_at,
                    now,
                )
            });
        let mut observations: Vec<Observation> = observed.collect();
        if alive {
            return Verdict::Alive(observations.swap_remove(0));
        }
        let mut proving = self.outlet_tasks.iter().filter(|task| task.can_prove_off()).enumerate();
        if let Some((index, reset)) =
            proving.find_map(|(index, task)| Some((index, task.reset_proof?)))
        {
            return Verdict::Dead(Proof::SelfReset {
                reset,
                observation: observations.swap_remove(index),
            });
        }
        let is_fabric =
            |task: &OutletTask| task.metadata.as_ref().is_none_or(|d| d.is_fabric_fencing);
        Verdict::Dead(
            if self.outlet_tasks.iter().filter(|task| task.can_prove_off()).any(is_fabric) {
                Proof::CutOff { observations }
            } else {
                Proof::PowerOff { observations }
            },
        )
    }

    fn conclude_with_verdict(&mut self, verdict: Verdict, metadata: &MetadataCache, now: Instant) {
        let dead = verdict.proof().is_some();
        (self.verdict, self.decided_at) = (Some(verdict), Some(now));
        let mut to_restore = std::mem::take(&mut self.outlets_sent_off);
        to_restore.retain(|outlet| {
            let agent = metadata.get(&outlet.device.agent);
            outlet.device.reboot_restores_power && agent.is_some_and(|a| !a.is_fabric_fencing)
        });
        if self.action != Action::Reboot || !dead || to_restore.is_empty() {
            return self.enter_phase(JobPhase::Finished);
        }
        self.enter_phase(JobPhase::RestoringPower);
        let longest =
            to_restore.iter().map(|outlet| outlet.device.timeout_for(AgentAction::On)).max();
        self.phase_deadline = now + longest.unwrap_or_default();
        self.outlet_tasks = create_outlet_tasks(to_restore, OutletGoal::On, metadata);
    }

    pub(crate) fn poll_commands(&mut self, now: Instant) -> Vec<PlannedCommand> {
        let mut commands = Vec::new();
        let is_heuristic_pending = self.outlet_tasks.iter().any(OutletTask::is_blocking_heuristic);
        for (index, task) in self.outlet_tasks.iter_mut().enumerate() {
            if is_heuristic_pending && !task.is_blocking_heuristic() {
                continue;
            }
            let Some(action) = task.poll_action(now) else { continue };
            if action.cuts_power() && task.can_prove_off() {
                self.power_on_observation = None;
                if action == AgentAction::Off && !self.outlets_sent_off.contains(&task.outlet) {
                    self.outlets_sent_off.push(task.outlet.clone());
                }
            }
            commands.push(PlannedCommand {
                task_index: index,
                action,
                outlet: task.outlet.clone(),
                deadline: command_deadline(self.phase_deadline, now, task, action),
            });
        }
        commands
    }

    /// Passes the response to its task, unless that task's phase has ended. Returns the attempt to
    /// report to the waiters.
    pub(crate) fn handle_response(
        &mut self,
        now: Instant,
        phase_sequence: u32,
        task: usize,
        action: AgentAction,
        outlet: &Outlet,
        response: DeviceResponse,
    ) -> DeviceAttempt {
        let response = match self.outlet_tasks.get(task) {
            Some(current) if phase_sequence == self.phase_sequence => {
                current.classify_heuristic_failure(response)
            }
            _ => response,
        };
        let mut result = match &response {
            DeviceResponse::Success | DeviceResponse::SwitchedOff => Ok("done"),
            DeviceResponse::SelfReset(_) => Ok("reset"),
            DeviceResponse::AlreadyOff => Ok("off already"),
            DeviceResponse::Power(PowerState::On) => Ok("on"),
            DeviceResponse::Power(PowerState::Off) => Ok("off"),
            DeviceResponse::PlugList(_) => Ok("listed"),
            DeviceResponse::Metadata(_) => Ok("described"),
            DeviceResponse::Failed(failure) => Err(failure.clone()),
        };
        let observation =
            new_outlet_observation(&outlet.device, &outlet.plug, self.requested_at, now);
        let awaits_crash_kernel = matches!(self.phase, JobPhase::AwaitingCrashKernel(_));
        if phase_sequence == self.phase_sequence
            && let Some(task) = self.outlet_tasks.get_mut(task)
        {
            let on = response == DeviceResponse::Power(PowerState::On);
            task.handle_response(now, response);
            if on {
                self.power_on_observation = Some(observation.clone());
            }
            match &task.result {
                Some(OutletTaskResult::Failed(failure)) if result.is_ok() => {
                    result = Err(failure.clone());
                }
                Some(OutletTaskResult::Unproven(reason)) => {
                    result = Err(Failure::new(FailureKind::Unproven, reason));
                }
                Some(OutletTaskResult::ObservedOn)
                    if self.action != Action::Status && !awaits_crash_kernel =>
                {
                    result = Err(Failure::new(FailureKind::VerifyFailed, "the power is still on"));
                }
                _ => {}
            }
        }
        let attempt = DeviceAttempt {
            device: observation.device,
            plug: observation.plug,
            action,
            elapsed_ms: observation.elapsed_ms,
            result,
        };
        if self.attempts.len() < MAX_RECORDED_ATTEMPTS {
            self.attempts.push(attempt.clone());
        }
        attempt
    }

    /// An undecided job reports `TimedOut`.
    pub(crate) fn outcome(&self, now: Instant) -> Outcome {
        let verdict = self.verdict.clone().unwrap_or(Verdict::Unknown(UnknownReason::TimedOut));
        Outcome {
            node: self.node.to_string(),
            action: self.action,
            verdict,
            attempts: self.attempts.clone(),
            duration_ms: (self.decided_at.unwrap_or(now) - self.requested_at).as_millis() as u64,
        }
    }

    pub(crate) fn power_restoration(&self) -> PowerRestoration {
        self.power_restoration
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let phase = match self.phase {
            JobPhase::Queued => Some(self.deadline),
            JobPhase::Delayed(until) => Some(until.min(self.deadline)),
            JobPhase::AwaitingCrashKernel(_)
            | JobPhase::RunningLevel(_)
            | JobPhase::RestoringPower => Some(self.phase_deadline),
            JobPhase::Finished => None,
        };
        let tasks = self.outlet_tasks.iter().filter_map(OutletTask::backoff_deadline);
        tasks.chain(phase).chain(self.waiters.iter().map(|waiter| waiter.deadline)).min()
    }
}

fn create_outlet_tasks(
    outlets: Vec<Outlet>,
    goal: OutletGoal,
    metadata: &MetadataCache,
) -> Vec<OutletTask> {
    let task = |outlet: Outlet| {
        let cached = metadata.get(&outlet.device.agent).cloned();
        OutletTask::new(outlet, goal, cached)
    };
    outlets.into_iter().map(task).collect()
}

/// A command must end within the current phase, and within the device's timeout for the action. A
/// command that cuts the power must also leave time for the status check that follows it.
fn command_deadline(
    phase_deadline: Instant,
    now: Instant,
    task: &OutletTask,
    action: AgentAction,
) -> Instant {
    let remaining = phase_deadline.saturating_duration_since(now);
    let remaining = match action {
        _ if action.cuts_power() => remaining.saturating_sub(remaining / STATUS_CHECK_TIME_DIVISOR),
        _ if task.is_preparing_power_off() => remaining / STATUS_CHECK_TIME_DIVISOR,
        _ => remaining,
    };
    let switches = action.cuts_power() || action == AgentAction::On;
    let first_command_at = task.first_command_at.filter(|_| switches).unwrap_or(now);
    (now + remaining).min(first_command_at + task.outlet.device.timeout_for(action))
}
