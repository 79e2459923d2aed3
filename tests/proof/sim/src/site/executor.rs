//! Models the executor's resource actions, as run by the agent and by the guard's stop command.

use std::time::Duration;

use tierce_enforcement::lease::permits_start;
use tierce_enforcement::runner::{Action, ResourceActionResult};
use tierce_enforcement::stop::{
    StopAttemptResult, StopEscalation, is_preempted_by_kill, is_probe_trustworthy,
};

use super::host::{ExecutorFlags, Host, ServiceKind, ServicePhase, StopBehavior};
use super::{CoveragePoint, ms};

const KILL_TIMEOUT: Duration = ms(5_000);
const SIGTERM_LATENCY: Duration = ms(50);

#[derive(Clone, Copy, Debug)]
enum JobStage {
    Queued,
    Starting,
    Stopping { is_preemptible_by_kill: bool, races_with_start: bool },
    Terminating { repeats_stop_afterwards: bool },
    Killing { repeats_stop_afterwards: bool },
    RepeatingStop,
}

/// One action on one resource. It advances only when polled, so a frozen agent's jobs stand still.
#[derive(Debug)]
pub(super) struct ResourceActionJob {
    pub(super) resource_index: usize,
    pub(super) action: Action,
    timeout: Duration,
    stage: JobStage,
    expires_at: Duration,
}

fn failed_result(reason: &str) -> ResourceActionResult {
    ResourceActionResult::Failed { reason: reason.to_owned(), is_fatal: false }
}

impl ResourceActionJob {
    pub(super) fn new(index: usize, action: Action, timeout: Duration) -> Self {
        Self {
            resource_index: index,
            action,
            timeout,
            stage: JobStage::Queued,
            expires_at: Duration::MAX,
        }
    }

    /// Returns the result once the action has ended.
    pub(super) fn poll(&mut self, host: &mut Host) -> Option<ResourceActionResult> {
        let (index, now) = (self.resource_index, host.now);
        let is_kill_due = host.lease_file.is_some_and(|lease| now >= lease.kill_at());
        if is_kill_due
            && matches!(self.stage, JobStage::Stopping { .. } | JobStage::Terminating { .. })
        {
            host.kill_contained_resources(CoveragePoint::KillByExecutor);
        }
        let resource = &mut host.resources[index];
        match self.stage {
            JobStage::Queued => return self.begin_action(host),
            JobStage::Starting if resource.phase == ServicePhase::Up => {
                resource.executor_flags.has_pending_stop = false;
                resource.executor_flags.has_unfinished_start = false;
                return Some(ResourceActionResult::Ok);
            }
            JobStage::Starting if resource.is_starting() && now < self.expires_at => {}
            JobStage::Starting => return Some(failed_result("start failed")),
            JobStage::Stopping { is_preemptible_by_kill, races_with_start } => {
                let is_contained = resource.cgroup_state().is_contained;
                let attempt = if is_preemptible_by_kill && is_kill_due {
                    StopAttemptResult::PreemptedByKill
                } else {
                    match self.poll_stop_action(host)? {
                        StopAttemptResult::Succeeded if races_with_start => {
                            StopAttemptResult::RacedWithStart
                        }
                        attempt => attempt,
                    }
                };
                match attempt.escalation(is_contained) {
                    StopEscalation::ReturnResult if attempt == StopAttemptResult::Succeeded => {
                        return Some(self.finish_stop(host));
                    }
                    StopEscalation::ReturnResult => {
                        return Some(failed_result("the action has failed"));
                    }
                    StopEscalation::Terminate => self.terminate(host, false),
                    StopEscalation::TerminateAndRepeat => self.terminate(host, true),
                    StopEscalation::KillAndRepeat => self.kill(host, true),
                    StopEscalation::Kill => self.kill(host, false),
                }
            }
            JobStage::Terminating { repeats_stop_afterwards } => {
                if !resource.has_processes || is_kill_due || now >= self.expires_at {
                    self.kill(host, repeats_stop_afterwards);
                }
            }
            JobStage::Killing { .. } if resource.has_processes => {
                return (now >= self.expires_at).then(|| failed_result("a process survives"));
            }
            JobStage::Killing { repeats_stop_afterwards: true } => {
                (self.stage, self.expires_at) = (JobStage::RepeatingStop, now + self.timeout);
            }
            JobStage::Killing { .. } => return Some(self.finish_stop(host)),
            JobStage::RepeatingStop => match self.poll_stop_action(host)? {
                StopAttemptResult::Succeeded => self.kill(host, false),
                _ => return Some(failed_result("the action has failed again")),
            },
        }
        None
    }

    fn begin_action(&mut self, host: &mut Host) -> Option<ResourceActionResult> {
        self.expires_at = host.now + self.timeout;
        let resource = &mut host.resources[self.resource_index];
        match self.action {
            Action::Probe | Action::Monitor => Some(self.probe(host)),
            Action::Start => {
                (
                    resource.executor_flags.is_under_lease,
                    resource.executor_flags.has_start_permit,
                ) = (true, true);
                self.stage = JobStage::Starting;
                resource.executor_flags.has_unfinished_start = true;
                let has_started = permits_start(host.lease_file, host.now)
                    && host.start_resource(self.resource_index);
                (!has_started).then(|| failed_result("no lease"))
            }
            Action::Stop | Action::Drain => {
                (
                    resource.executor_flags.has_start_permit,
                    resource.executor_flags.has_pending_stop,
                ) = (false, true);
                let is_preemptible_by_kill = is_preempted_by_kill(
                    resource.cgroup_state(),
                    resource.service.kind == ServiceKind::SystemdUnit,
                );
                let races_with_start = resource.executor_flags.has_unfinished_start;
                self.stage = JobStage::Stopping { is_preemptible_by_kill, races_with_start };
                None
            }
        }
    }

    fn probe(&self, host: &mut Host) -> ResourceActionResult {
        let resource = &host.resources[self.resource_index];
        match resource.phase {
            ServicePhase::Stopping { .. } if resource.service.lies_in_probes => {
                host.record_coverage(CoveragePoint::ProbeLies);
            }
            ServicePhase::Up | ServicePhase::Stopping { .. } => return ResourceActionResult::Ok,
            ServicePhase::Down | ServicePhase::Starting { .. } => {}
        }
        let resource = &host.resources[self.resource_index];
        if resource.has_processes
            || !is_probe_trustworthy(Some(resource.executor_flags.has_pending_stop))
        {
            return failed_result("the service may still be running");
        }
        ResourceActionResult::NotRunning
    }

    /// Models the service's own stop script. It wrongly reports success for a service that is still
    /// starting. Returns `None` until the script ends or times out.
    fn poll_stop_action(&self, host: &mut Host) -> Option<StopAttemptResult> {
        let resource = &mut host.resources[self.resource_index];
        match (resource.phase, resource.service.stop_behavior) {
            (ServicePhase::Down | ServicePhase::Starting { .. }, _) => {
                return Some(StopAttemptResult::Succeeded);
            }
            (ServicePhase::Up, StopBehavior::LeavesProcess) => resource.phase = ServicePhase::Down,
            (ServicePhase::Up, StopBehavior::Takes(time)) => {
                resource.phase = ServicePhase::Stopping { until: host.now + time };
            }
            (ServicePhase::Up, _) => {
                resource.phase = ServicePhase::Stopping { until: Duration::MAX }
            }
            (ServicePhase::Stopping { .. }, StopBehavior::Fails) => {
                return Some(StopAttemptResult::Failed);
            }
            (ServicePhase::Stopping { .. }, _) => {}
        }
        (host.now >= self.expires_at).then_some(StopAttemptResult::Failed)
    }

    fn terminate(&mut self, host: &mut Host, repeats_stop_afterwards: bool) {
        self.stage = JobStage::Terminating { repeats_stop_afterwards };
        let resource = &mut host.resources[self.resource_index];
        if resource.is_starting() {
            resource.dies_at.get_or_insert(host.now + SIGTERM_LATENCY);
        } else if resource.has_processes {
            host.record_coverage(CoveragePoint::Leftover);
        }
    }

    fn kill(&mut self, host: &mut Host, repeats_stop_afterwards: bool) {
        host.kill_resource(self.resource_index, CoveragePoint::KillByExecutor);
        (self.stage, self.expires_at) =
            (JobStage::Killing { repeats_stop_afterwards }, host.now + KILL_TIMEOUT);
    }

    fn finish_stop(&self, host: &mut Host) -> ResourceActionResult {
        host.resources[self.resource_index].executor_flags = ExecutorFlags::default();
        ResourceActionResult::Ok
    }
}

/// The guard's stop command. It stops the resources in reverse order, and then probes each one.
#[derive(Debug)]
pub(super) struct GuardStopCommand {
    starts_at: Duration,
    /// A stack: the last job runs first.
    jobs: Vec<ResourceActionJob>,
    has_failed: bool,
}

impl GuardStopCommand {
    pub(super) fn new(host: &Host, delay: Duration) -> Self {
        let (count, budget) = (host.resources.len(), host.timing.stop_budget);
        let jobs_for =
            |action| (0..count).map(move |index| ResourceActionJob::new(index, action, budget));
        let jobs = jobs_for(Action::Probe).chain(jobs_for(Action::Stop)).collect();
        Self { starts_at: host.now + delay, jobs, has_failed: false }
    }

    pub(super) fn advance(&mut self, host: &mut Host) {
        if host.now >= self.starts_at
            && let Some(job) = self.jobs.last_mut()
            && let Some(result) = job.poll(host)
        {
            host.log(format_args!("command: {} of {}: {result:?}", job.action, job.resource_index));
            let expected = if job.action == Action::Stop {
                ResourceActionResult::Ok
            } else {
                ResourceActionResult::NotRunning
            };
            self.has_failed |= result != expected;
            self.jobs.pop();
        }
    }

    pub(super) fn abort(&mut self) {
        self.jobs.clear();
        self.has_failed = true;
    }

    /// Returns `None` while the command is still running.
    pub(super) fn succeeded(&self) -> Option<bool> {
        self.jobs.is_empty().then_some(!self.has_failed)
    }
}
