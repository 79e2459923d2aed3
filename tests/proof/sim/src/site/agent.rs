//! A simulated agent: the real state machine that starts and stops services, with models of lease
//! renewal and of the connection to the guard.

use std::collections::VecDeque;
use std::time::Duration;

use tierce_enforcement::lease::Lease;
use tierce_enforcement::limits::DEFAULT_STOP_TIMEOUT;
use tierce_enforcement::runner::{
    Effect, Input, LifecycleEvent, ResourceActionResult, ResourceKind, ResourceRunPlan, RunPhase,
    TicketRunPlan, TicketStateMachine,
};
use tierce_guard::core as guard;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::executor::ResourceActionJob;
use super::guard::{GuardReply, GuardSocket, TICKET, boot_time};
use super::host::Host;
use super::{CoveragePoint, LedgerModel, TICK_INTERVAL, ms};

const GUARD_ARM_RETRY_INTERVAL: Duration = ms(100);

fn holder_time(instant: Duration) -> HolderTime {
    HolderTime::from_nanos(instant.as_nanos() as u64)
}

/// What the agent believes about the ticket's services, based on its last command to the runner or
/// the runner's last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HolderPhase {
    Inherited,
    Running,
    Stopping,
    Stopped,
}

#[derive(Debug, Default)]
struct GuardLink {
    /// Identifies the connected guard process. A change means that the guard died or restarted.
    guard_socket_opened_at: Option<Duration>,
    term_to_arm: Option<guard::Term>,
    is_armed: bool,
    next_arm_request_at: Option<Duration>,
    outbox: VecDeque<guard::Input>,
}

pub(super) struct Agent {
    runner: TicketStateMachine,
    /// The resource actions in progress, each with the operation ID that the runner assigned to it.
    jobs: Vec<(u64, ResourceActionJob)>,
    guard_link: GuardLink,
    held_term_and_phase: Option<(Term, HolderPhase)>,
    lease_deadline: Option<Duration>,
    next_renewal_at: Duration,
    last_tick_at: Duration,
}

impl Agent {
    pub(super) fn new(host: &Host) -> Self {
        let resource_plan = |index: usize| ResourceRunPlan {
            name: index.to_string(),
            start_timeout: ms(20_000),
            stop_timeout: DEFAULT_STOP_TIMEOUT,
            monitor_timeout: ms(20_000),
            monitor_interval: Some(ms(2_000)),
            max_restarts: 3,
            kind: ResourceKind::Local,
        };
        let plan = TicketRunPlan {
            resources: (0..host.resources.len()).map(resource_plan).collect(),
            requires_guard: true,
            stop_budget: host.timing.stop_budget,
            ..TicketRunPlan::default()
        };
        let grace = host.services_stop_at.unwrap_or(host.now + host.timing.promise).max(host.now);
        Self {
            runner: TicketStateMachine::new(plan, holder_time(host.now), Some(holder_time(grace))),
            jobs: Vec::new(),
            guard_link: GuardLink::default(),
            held_term_and_phase: None,
            lease_deadline: None,
            next_renewal_at: host.now + ms(200),
            last_tick_at: host.now,
        }
    }

    pub(super) fn has_started_services(&self) -> bool {
        self.runner.phase() == RunPhase::Running
    }

    pub(super) fn has_running_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// `ledger` is `None` during a network partition. `socket` is `None` while the guard is dead.
    pub(super) fn tick(
        &mut self,
        host: &mut Host,
        ledger: Option<&mut LedgerModel>,
        socket: Option<&mut GuardSocket>,
    ) {
        if host.now > std::mem::replace(&mut self.last_tick_at, host.now) + TICK_INTERVAL {
            if self.runner.phase() == RunPhase::Starting && Some(host.now) > self.lease_deadline {
                host.record_coverage(CoveragePoint::ThawDuringStart);
            }
            // Advance the jobs one extra step before the lease is checked. When a real agent
            // resumes from a freeze, its resource actions may also run first.
            self.poll_jobs(host);
        }
        self.poll_jobs(host);
        if let Some(ledger) = ledger.filter(|_| host.now >= self.next_renewal_at) {
            self.renew_lease(host, ledger);
        }
        if let Some((term, HolderPhase::Running)) = self.held_term_and_phase
            && host.now >= self.services_stop_at(host)
        {
            self.held_term_and_phase = Some((term, HolderPhase::Stopping));
            self.step_runner(
                host,
                Input::Stop { term, stop_at: holder_time(self.services_stop_at(host)) },
            );
        }
        if self.runner.poll_deadline().is_some_and(|at| at <= holder_time(host.now)) {
            let was_planned = self.runner.needs_lease_renewals();
            self.step_runner(host, Input::Tick);
            if was_planned && !self.runner.needs_lease_renewals() {
                host.record_coverage(CoveragePoint::LapseDuringMove);
            }
        }
        self.exchange_guard_messages(host, socket);
    }

    fn services_stop_at(&self, host: &Host) -> Duration {
        let reserve = host.timing.watchdog_with_drift() + host.timing.stop_budget;
        self.lease_deadline.unwrap_or_default().saturating_sub(reserve)
    }

    fn guard_lease(&self, host: &Host) -> Option<guard::Lease> {
        let (stop_at, deadline) =
            (boot_time(self.services_stop_at(host)), boot_time(self.lease_deadline?));
        Some(guard::Lease { stop_at, deadline })
    }

    fn poll_jobs(&mut self, host: &mut Host) {
        let mut results = Vec::new();
        self.jobs.retain_mut(|(operation_id, job)| {
            let Some(action_result) = job.poll(host) else { return true };
            results.push(Input::ActionFinished {
                resource_index: job.resource_index,
                operation_id: *operation_id,
                result: action_result,
            });
            false
        });
        for result in results {
            self.step_runner(host, result);
        }
        self.execute_effects(host);
    }

    fn renew_lease(&mut self, host: &mut Host, ledger: &mut LedgerModel) {
        self.next_renewal_at = host.now + host.timing.renew_interval;
        let is_lost = |(term, _): &mut (Term, _)| !ledger.is_held_locally || term.0 != ledger.term;
        if let Some((term, phase)) = self.held_term_and_phase.take_if(is_lost) {
            if phase != HolderPhase::Stopped {
                self.step_runner(
                    host,
                    Input::Stop { term, stop_at: holder_time(self.services_stop_at(host)) },
                );
            }
            self.step_runner(host, Input::TicketLost(term));
        }
        if !ledger.is_held_locally {
            return;
        }
        ledger.lease_deadline = host.now + host.timing.usable_lease();
        self.lease_deadline = Some(ledger.lease_deadline);
        host.services_stop_at = Some(self.services_stop_at(host));
        if let (Some(_), Some(lease)) = (self.guard_link.term_to_arm, self.guard_lease(host)) {
            self.guard_link.outbox.push_back(guard::Input::RenewAll { lease });
            self.guard_link.next_arm_request_at = (!self.guard_link.is_armed).then_some(host.now);
        }
        if self.runner.start_awaits_lease_renewal(holder_time(host.now)) {
            self.step_runner(host, Input::Tick);
        }
        self.publish_lease(host);

        let (term, phase) =
            self.held_term_and_phase.unwrap_or((Term(ledger.term), HolderPhase::Inherited));
        match (phase, ledger.is_moving) {
            (HolderPhase::Inherited | HolderPhase::Stopped, false) => {
                self.held_term_and_phase = Some((term, HolderPhase::Running));
                self.step_runner(host, Input::Run(term));
            }
            (HolderPhase::Inherited | HolderPhase::Running, true) => {
                self.held_term_and_phase = Some((term, HolderPhase::Stopping));
                self.step_runner(
                    host,
                    Input::PlannedStop { term, stop_at: holder_time(self.services_stop_at(host)) },
                );
            }
            (HolderPhase::Stopped, true) => {
                host.log(format_args!("released"));
                ledger.is_held_locally = false;
            }
            (HolderPhase::Running, false) => {
                ledger.is_moving = self.runner.phase() == RunPhase::Failed;
            }
            (HolderPhase::Stopping, _) => {}
        }
    }

    fn exchange_guard_messages(&mut self, host: &mut Host, mut socket: Option<&mut GuardSocket>) {
        let peer = socket.as_ref().map(|socket| socket.opened_at);
        if peer != self.guard_link.guard_socket_opened_at {
            if let Some(socket) = &mut socket {
                socket.replies.clear();
            }
            if std::mem::replace(&mut self.guard_link.guard_socket_opened_at, peer).is_some() {
                self.step_runner(host, Input::GuardLost);
            }
            (self.guard_link.is_armed, self.guard_link.next_arm_request_at) =
                (false, Some(host.now));
        }
        let Some(socket) = socket else { return };
        while let Some(reply) = socket.replies.pop_front() {
            match reply {
                GuardReply::StopEvent => {
                    self.guard_link.is_armed = false;
                    self.step_runner(host, Input::ExternalChange);
                }
                GuardReply::ArmResult(term, guard::InputOutcome::Accepted)
                    if self.guard_link.term_to_arm == Some(term) =>
                {
                    self.guard_link.is_armed = true;
                    self.step_runner(host, Input::GuardArmed(Term(term.0)));
                }
                GuardReply::ArmResult(
                    _,
                    guard::InputOutcome::Accepted | guard::InputOutcome::InvalidLease,
                ) => {}
                GuardReply::ArmResult(..) => {
                    self.guard_link.next_arm_request_at = Some(host.now + GUARD_ARM_RETRY_INTERVAL);
                }
            }
        }
        socket.requests.append(&mut self.guard_link.outbox);
        if self.guard_link.next_arm_request_at.take_if(|at| host.now >= *at).is_some()
            && let (Some(term), Some(lease)) = (self.guard_link.term_to_arm, self.guard_lease(host))
        {
            socket.requests.push_back(guard::Input::Arm { ticket: TICKET, term, lease });
        }
    }

    fn step_runner(&mut self, host: &mut Host, input: Input) {
        if !matches!(input, Input::Tick) {
            host.log(format_args!("runner: {input:?}"));
        }
        self.runner.set_lease_stop_at(holder_time(self.services_stop_at(host)));
        self.runner.handle_input(holder_time(host.now), input);
        self.publish_lease(host);
        self.execute_effects(host);
    }

    fn publish_lease(&self, host: &mut Host) {
        let (now, stop_at) = (host.now, self.services_stop_at(host));
        if self.runner.needs_lease_renewals() {
            let (term, egress_cutoff_at) =
                (self.runner.term().0, stop_at + host.timing.stop_budget);
            host.publish_lease(Lease {
                term,
                stop_at,
                egress_cutoff_at,
                has_unenrolled_dependents: false,
            });
        } else if self.runner.phase() == RunPhase::Stopped {
            host.guarded_term = None;
            if let Some(lease) = host.lease_file.filter(|lease| lease.egress_cutoff_at > now) {
                host.publish_lease(Lease { stop_at: now, egress_cutoff_at: now, ..lease });
            }
        }
    }

    fn execute_effects(&mut self, host: &mut Host) {
        while let Some(effect) = self.runner.poll_effect() {
            host.log(format_args!("runner: {effect:?}"));
            match effect {
                Effect::RunAction { resource_index, operation_id, action, timeout, .. } => {
                    self.jobs.push((
                        operation_id,
                        ResourceActionJob::new(resource_index, action, timeout),
                    ));
                }
                Effect::CancelAction { resource_index } => {
                    if let Some(position) =
                        self.jobs.iter().position(|(_, job)| job.resource_index == resource_index)
                    {
                        let (operation_id, _) = self.jobs.remove(position);
                        self.step_runner(
                            host,
                            Input::ActionFinished {
                                resource_index,
                                operation_id,
                                result: ResourceActionResult::Cancelled,
                            },
                        );
                    }
                }
                Effect::ArmGuard(term) => {
                    host.guarded_term = Some(term.0);
                    self.guard_link.term_to_arm = Some(guard::Term(term.0));
                    (self.guard_link.is_armed, self.guard_link.next_arm_request_at) =
                        (false, Some(host.now));
                }
                Effect::DisarmGuard(term) if self.guard_link.term_to_arm.take().is_some() => {
                    let term = guard::Term(term.0);
                    self.guard_link.outbox.push_back(guard::Input::Disarm { ticket: TICKET, term });
                }
                Effect::NotifyAgent(LifecycleEvent::Started { .. })
                    if host.now < self.services_stop_at(host) =>
                {
                    host.lease_lapsed_at = None;
                }
                Effect::NotifyAgent(LifecycleEvent::Stopped { term, elapsed })
                    if self.held_term_and_phase == Some((term, HolderPhase::Stopping)) =>
                {
                    self.held_term_and_phase = Some((term, HolderPhase::Stopped));
                    if elapsed > host.timing.promise && host.lease_lapsed_at.is_none() {
                        host.record_coverage(CoveragePoint::SlowMove);
                    }
                }
                _ => {}
            }
        }
    }
}
