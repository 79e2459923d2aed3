//! The executor's actions, in the agent and in the guard's command.

use std::time::Duration;

use tierce_enforcement::lease::permits_start;
use tierce_enforcement::runner::{Action, Verdict};
use tierce_enforcement::stop::{Attempt, FollowUp, trusts_probe, yields_to_kill};

use super::host::{Host, Kind, Phase, Records, StopBehavior};
use super::{Case, ms};

const KILL_WAIT: Duration = ms(5_000);
const SIGTERM_LATENCY: Duration = ms(50);

#[derive(Clone, Copy, Debug)]
enum Stage {
    Queued,
    Starting,
    Stopping { yields: bool, is_premature: bool },
    Terminating { repeats_action: bool },
    Killing { repeats_action: bool },
    Repeating,
}

/// One action on one resource. It makes progress only while its process runs.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) index: usize,
    pub(super) action: Action,
    timeout: Duration,
    stage: Stage,
    expires_at: Duration,
}

fn failure(reason: &str) -> Verdict {
    Verdict::Failed { why: reason.to_owned(), fatal: false }
}

impl Job {
    pub(super) fn new(index: usize, action: Action, timeout: Duration) -> Self {
        Self { index, action, timeout, stage: Stage::Queued, expires_at: Duration::MAX }
    }

    /// Returns the result once the action has ended.
    pub(super) fn poll(&mut self, host: &mut Host) -> Option<Verdict> {
        let (index, now) = (self.index, host.now);
        let is_kill_due = host.lease_file.is_some_and(|lease| now >= lease.kill_at());
        if is_kill_due && matches!(self.stage, Stage::Stopping { .. } | Stage::Terminating { .. }) {
            host.kill_contained(Case::KillByExecutor);
        }
        let resource = &mut host.resources[index];
        match self.stage {
            Stage::Queued => return self.begin(host),
            Stage::Starting if resource.phase == Phase::Up => {
                resource.records.has_pending_stop = false;
                resource.records.has_unfinished_start = false;
                return Some(Verdict::Ok);
            }
            Stage::Starting if resource.is_starting() && now < self.expires_at => {}
            Stage::Starting => return Some(failure("it has not come up")),
            Stage::Stopping { yields, is_premature } => {
                let is_contained = resource.cgroup().is_contained;
                let attempt = if yields && is_kill_due {
                    Attempt::Overtaken
                } else {
                    match self.stop_action(host)? {
                        Attempt::Succeeded if is_premature => Attempt::Premature,
                        attempt => attempt,
                    }
                };
                match attempt.follow_up(is_contained) {
                    FollowUp::Return if attempt == Attempt::Succeeded => {
                        return Some(self.withdraw(host));
                    }
                    FollowUp::Return => return Some(failure("the action has failed")),
                    FollowUp::Terminate => self.terminate(host, false),
                    FollowUp::TerminateAndRepeat => self.terminate(host, true),
                    FollowUp::KillAndRepeat => self.kill(host, true),
                    FollowUp::Kill => self.kill(host, false),
                }
            }
            Stage::Terminating { repeats_action } => {
                if !resource.has_processes || is_kill_due || now >= self.expires_at {
                    self.kill(host, repeats_action);
                }
            }
            Stage::Killing { .. } if resource.has_processes => {
                return (now >= self.expires_at).then(|| failure("a process survives"));
            }
            Stage::Killing { repeats_action: true } => {
                (self.stage, self.expires_at) = (Stage::Repeating, now + self.timeout);
            }
            Stage::Killing { .. } => return Some(self.withdraw(host)),
            Stage::Repeating => match self.stop_action(host)? {
                Attempt::Succeeded => self.kill(host, false),
                _ => return Some(failure("the action has failed again")),
            },
        }
        None
    }

    fn begin(&mut self, host: &mut Host) -> Option<Verdict> {
        self.expires_at = host.now + self.timeout;
        let resource = &mut host.resources[self.index];
        match self.action {
            Action::Probe | Action::Monitor => Some(self.probe(host)),
            Action::Start => {
                (resource.records.is_member, resource.records.has_permit) = (true, true);
                self.stage = Stage::Starting;
                resource.records.has_unfinished_start = true;
                let has_begun = permits_start(host.lease_file, host.now) && host.start(self.index);
                (!has_begun).then(|| failure("it has no lease"))
            }
            Action::Stop | Action::Drain => {
                (resource.records.has_permit, resource.records.has_pending_stop) = (false, true);
                let yields = yields_to_kill(resource.cgroup(), resource.service.kind == Kind::Unit);
                let is_premature = resource.records.has_unfinished_start;
                self.stage = Stage::Stopping { yields, is_premature };
                None
            }
        }
    }

    fn probe(&self, host: &mut Host) -> Verdict {
        let resource = &host.resources[self.index];
        match resource.phase {
            Phase::Stopping { .. } if resource.service.lies_in_probes => {
                host.cover(Case::ProbeLies);
            }
            Phase::Up | Phase::Stopping { .. } => return Verdict::Ok,
            Phase::Down | Phase::Starting { .. } => {}
        }
        let resource = &host.resources[self.index];
        if resource.has_processes || !trusts_probe(Some(resource.records.has_pending_stop)) {
            return failure("it may still run");
        }
        Verdict::NotRunning
    }

    /// The service's own stop action. It does not notice a start that is under way.
    fn stop_action(&self, host: &mut Host) -> Option<Attempt> {
        let resource = &mut host.resources[self.index];
        match (resource.phase, resource.service.stop) {
            (Phase::Down | Phase::Starting { .. }, _) => return Some(Attempt::Succeeded),
            (Phase::Up, StopBehavior::LeavesProcess) => resource.phase = Phase::Down,
            (Phase::Up, StopBehavior::Takes(time)) => {
                resource.phase = Phase::Stopping { until: host.now + time };
            }
            (Phase::Up, _) => resource.phase = Phase::Stopping { until: Duration::MAX },
            (Phase::Stopping { .. }, StopBehavior::Fails) => return Some(Attempt::Failed),
            (Phase::Stopping { .. }, _) => {}
        }
        (host.now >= self.expires_at).then_some(Attempt::Failed)
    }

    fn terminate(&mut self, host: &mut Host, repeats_action: bool) {
        self.stage = Stage::Terminating { repeats_action };
        let resource = &mut host.resources[self.index];
        if resource.is_starting() {
            resource.dies_at.get_or_insert(host.now + SIGTERM_LATENCY);
        } else if resource.has_processes {
            host.cover(Case::Leftover);
        }
    }

    fn kill(&mut self, host: &mut Host, repeats_action: bool) {
        host.kill(self.index, Case::KillByExecutor);
        (self.stage, self.expires_at) = (Stage::Killing { repeats_action }, host.now + KILL_WAIT);
    }

    fn withdraw(&self, host: &mut Host) -> Verdict {
        host.resources[self.index].records = Records::default();
        Verdict::Ok
    }
}

/// The guard's stop command: all stops in reverse order, and then all probes.
#[derive(Debug)]
pub(super) struct StopCommand {
    begins_at: Duration,
    /// The last one runs first.
    jobs: Vec<Job>,
    has_failed: bool,
}

impl StopCommand {
    pub(super) fn new(host: &Host, delay: Duration) -> Self {
        let (count, budget) = (host.resources.len(), host.timing.stop_budget);
        let all = |action| (0..count).map(move |index| Job::new(index, action, budget));
        let jobs = all(Action::Probe).chain(all(Action::Stop)).collect();
        Self { begins_at: host.now + delay, jobs, has_failed: false }
    }

    pub(super) fn advance(&mut self, host: &mut Host) {
        if host.now >= self.begins_at
            && let Some(job) = self.jobs.last_mut()
            && let Some(verdict) = job.poll(host)
        {
            host.log(format_args!("command: {} of {}: {verdict:?}", job.action, job.index));
            let expected =
                if job.action == Action::Stop { Verdict::Ok } else { Verdict::NotRunning };
            self.has_failed |= verdict != expected;
            self.jobs.pop();
        }
    }

    pub(super) fn abort(&mut self) {
        self.jobs.clear();
        self.has_failed = true;
    }

    /// Whether it has confirmed the stop, once it has ended.
    pub(super) fn result(&self) -> Option<bool> {
        self.jobs.is_empty().then_some(!self.has_failed)
    }
}
