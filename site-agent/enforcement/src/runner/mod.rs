//! Starts, monitors and stops one ticket's resources: a state machine without clock, I/O or
//! logging.
//!
//! Inputs are the holder's commands and the results of actions. After every input, `reconcile`
//! compares the actual state with a *goal*. A newer command therefore supersedes an older one at
//! any point, and commands are idempotent. This prevents two failures: reporting `Stopped` while
//! something still runs, and a start that slips in after a stop.
//!
//! To start, the machine arms the guard, starts the resources in order, opens the endpoints
//! (address, route, names) and reports `Started`. To stop, the machine cancels any start in flight,
//! closes the endpoints, stops the resources in reverse order, withdraws the route, disarms the
//! guard and reports `Stopped`.
//!
//! Invariants (the tests check them after every step):
//! - `one-action`: a resource has at most one action at a time, so no monitor overlaps a stop.
//! - `stopped-means-stopped` (R17): `Stopped` requires every resource to be confirmed stopped and
//!   the endpoints confirmed closed. After a failed stop, only a successful stop confirms.
//! - `no-start-without-order` (R13): a start requires that the goal is up and that the guard, if
//!   any, has acknowledged the ticket's term.
//! - `terms-grow` (R18): a command with a stale term changes nothing.

mod reconcile;
mod resource;
mod results;
mod retry;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

pub use resource::{
    Action, ResourceActionResult, ResourceKind, ResourceRunPlan, ResourceRunState, TrackedResource,
};

use crate::limits::MAX_PROBE_AGE_AT_START;

tierce_ticket::keywords! {
    /// The combined state of a ticket's resources on this node, as shown in the status.
    #[derive(Default)]
    pub enum RunPhase {
        /// The agent has just started, and has received no command for the ticket yet.
        #[default]
        Probing = "looking",
        Starting = "starting",
        Running = "running",
        /// The runner has abandoned the start.
        Failed = "failed",
        Stopping = "stopping",
        /// A resource may still be running. The stop is being retried.
        StopFailed = "stop-failed",
        Stopped = "stopped",
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketRunPlan {
    /// In start order. Stops use the reverse order.
    pub resources: Vec<ResourceRunPlan>,
    /// These resources, by name, keep their configured stop timeout. Other resources derive the
    /// timeout from their systemd unit.
    pub resources_with_explicit_stop_timeout: Vec<String>,
    /// Endpoints are service addresses, routes and DNS names.
    pub has_endpoints: bool,
    /// If set, nothing starts until the guard has acknowledged the ticket.
    pub requires_guard: bool,
    /// If set, every start fails at once with this reason.
    pub start_refusal_reason: Option<String>,
    /// The time from when the guard begins its own stop until it takes its last resort (B in
    /// docs/explanation/protocol.md).
    pub stop_budget: Duration,
}

#[derive(Debug)]
pub enum Input {
    /// Starts the resources, or adopts those that are already running.
    Run(Term),
    /// Like `Run`, but if no resource is running, the start waits until the caller has replaced the
    /// plan and called `resume_after_reconfigure`.
    RunReconfigured(Term),
    /// An urgent stop, in which all resources share the stop budget. If the stop is unfinished at
    /// `stop_at`, the guard intervenes.
    Stop {
        term: Term,
        stop_at: HolderTime,
    },
    /// Like `Stop`, but each resource has its own timeout for as long as the lease is renewed.
    PlannedStop {
        term: Term,
        stop_at: HolderTime,
    },
    /// Stops at once, because the site no longer holds the ticket and has no lease.
    TicketLost(Term),
    /// Another site holds the ticket, so a restarted agent has nothing to adopt.
    HeldElsewhere,
    /// This site has been named as successor, so the resources are probed ahead of the grant.
    PrepareTakeover,
    /// Retries an abandoned start.
    Retry,
    /// Like `Retry`, but stops all resources first, so that new settings can be applied.
    Reconfigure,
    ActionFinished {
        resource_index: usize,
        operation_id: u64,
        result: ResourceActionResult,
    },
    EndpointsOpened {
        operation_id: u64,
        outcome: Result<(), String>,
    },
    /// The ticket cannot be held here: its endpoints belong to another holder, or the guard refuses
    /// the ticket.
    AbandonStart(String),
    /// Says whether borrowers that only a previous agent knew may still run.
    InheritedBorrowers(bool),
    /// After an error, the endpoints may still be open.
    EndpointsClosed {
        operation_id: u64,
        outcome: Result<(), String>,
    },
    GuardArmed(Term),
    /// Running resources continue, but nothing starts until the guard is armed again.
    GuardLost,
    /// The guard or an operator has acted on the resources, so their known state is stale.
    ExternalChange,
    /// Runs the resource's monitor ahead of its interval.
    CrashSuspected {
        resource_index: usize,
    },
    Tick,
}

/// An action that the state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The caller must always respond with an `ActionFinished` that has the same `operation_id`.
    RunAction {
        resource_index: usize,
        operation_id: u64,
        action: Action,
        timeout: Duration,
        term: Term,
    },
    /// Kills the action in flight. Its `ActionFinished` must still follow.
    CancelAction {
        resource_index: usize,
    },
    OpenEndpoints {
        operation_id: u64,
        term: Term,
    },
    /// If an `OpenEndpoints` is still in progress, the caller must cancel it first.
    CloseEndpoints {
        operation_id: u64,
    },
    WithdrawRoute,
    ArmGuard(Term),
    DisarmGuard(Term),
    NotifyAgent(LifecycleEvent),
}

/// A notification from the state machine to the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LifecycleEvent {
    /// Everything runs and the endpoints are open.
    Started { term: Term, elapsed: Duration },
    /// The start is abandoned until a new command or a retry.
    StartFailed { term: Term, reason: String },
    /// All resources are confirmed stopped, and the endpoints closed.
    Stopped { term: Term, elapsed: Duration },
    /// A resource may still be running. The stop is being retried.
    StopFailed { term: Term, reason: String },
    /// A stop that was reported as failed has now succeeded. Replaces `Stopped` if the state
    /// machine began the stop on its own, without a command.
    StopRecovered,
    /// A message about one resource. `is_probe_fault` marks a failed probe, or a resource that was
    /// found running without its ticket.
    ResourceMessage { resource_index: usize, message: String, is_probe_fault: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RunGoal {
    /// After an agent restart, running resources are left alone until `adopt_until`, so that a
    /// `Run` can adopt them. Without that time, or with `is_held_elsewhere`, they stop as soon as
    /// the probes have ended.
    Unknown {
        adopt_until: Option<HolderTime>,
        is_held_elsewhere: bool,
    },
    Up,
    /// `last_resort_at` is when the guard's last resort is due. `is_requested_by_agent` means that
    /// the agent is waiting for a `Stopped` event.
    Down {
        last_resort_at: HolderTime,
        is_requested_by_agent: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointState {
    Unknown,
    Closed,
    Opening { operation_id: u64, term: Term },
    Open { term: Term },
    Closing { operation_id: u64 },
    CloseFailed { retry_at: HolderTime },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuardState {
    Disarmed,
    ArmRequested(Term),
    Armed(Term),
}

/// A failing stop is reported twice: at the first failure, and when the last resort is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopFailureLevel {
    None,
    Failed,
    Overdue,
}

#[derive(Debug)]
pub struct TicketStateMachine {
    plan: TicketRunPlan,
    resources: Vec<TrackedResource>,
    goal: RunGoal,
    term: Term,
    endpoint_state: EndpointState,
    guard_state: GuardState,
    goal_set_at: HolderTime,
    /// Keeps `Started` or `Stopped` from being emitted again for the same goal.
    is_goal_reached: bool,
    /// Set while the start is abandoned. Only a new command or a retry clears the error.
    start_error: Option<String>,
    /// Set while the resources are stopped only to apply new settings. The `Run` command still
    /// holds, so they start again afterwards.
    is_reconfiguring: bool,
    /// The lease requires the stop to start by this time: the lease deadline minus the watchdog
    /// margin and the stop budget (D − W − B).
    lease_stop_at: HolderTime,
    /// Cleared if the lease expires during the stop, which then becomes urgent.
    is_stop_planned: bool,
    /// A previous agent's borrowers may still run, so no stop can be confirmed yet (L3).
    may_have_inherited_borrowers: bool,
    /// A planned stop waits for that, and the service runs meanwhile.
    has_deferred_stop: bool,
    /// The current stop has ended everything but the borrowers.
    has_stopped_locally: bool,
    stop_error: Option<String>,
    reported_stop_failure: StopFailureLevel,
    last_operation_id: u64,
    effects: VecDeque<Effect>,
}

impl TicketStateMachine {
    /// Probes all resources. Those found running are stopped at `adopt_until`, unless a command
    /// arrives first. A stop at that time also covers those whose probe has not ended. `None` is
    /// for a ticket that is added after that time: its stop follows the probes.
    pub fn new(plan: TicketRunPlan, now: HolderTime, adopt_until: Option<HolderTime>) -> Self {
        let resources = plan.resources.iter().map(|_| TrackedResource::default()).collect();
        let endpoint =
            if plan.has_endpoints { EndpointState::Unknown } else { EndpointState::Closed };
        let mut machine = Self {
            plan,
            resources,
            goal: RunGoal::Unknown { adopt_until, is_held_elsewhere: false },
            term: Term(0),
            endpoint_state: endpoint,
            guard_state: GuardState::Disarmed,
            goal_set_at: now,
            is_goal_reached: false,
            start_error: None,
            is_reconfiguring: false,
            lease_stop_at: HolderTime::default(),
            is_stop_planned: false,
            may_have_inherited_borrowers: false,
            has_deferred_stop: false,
            has_stopped_locally: false,
            stop_error: None,
            reported_stop_failure: StopFailureLevel::None,
            last_operation_id: 0,
            effects: VecDeque::new(),
        };
        machine.reconcile(now);
        machine
    }

    /// The highest term seen. Commands with a lower term are ignored.
    pub fn term(&self) -> Term {
        self.term
    }

    /// In start order, with the same indices as in the plan.
    pub fn resources(&self) -> &[TrackedResource] {
        &self.resources
    }

    /// `replace_plan` may only be called while this is `true`.
    pub fn is_stopped_and_idle(&self) -> bool {
        let idle = |p: &TrackedResource| p.in_flight.is_none();
        matches!(self.goal, RunGoal::Down { .. })
            && self.is_goal_reached
            && self.resources.iter().all(idle)
    }

    /// While this is `true`, the caller must maintain the ticket's lease and endpoints.
    pub fn should_run(&self) -> bool {
        self.goal == RunGoal::Up
    }

    /// Returns `true` only if the guard has acknowledged the current term, not merely an older one.
    pub fn is_guard_armed(&self) -> bool {
        self.guard_state == GuardState::Armed(self.term)
    }

    pub fn are_endpoints_open(&self) -> bool {
        matches!(self.endpoint_state, EndpointState::Open { .. })
    }

    /// Includes endpoints that are still opening. Their gates are open already, and must not shut
    /// while a name server is slow to answer.
    pub fn needs_endpoint_renewals(&self) -> bool {
        self.are_endpoints_open()
            || self.should_run() && matches!(self.endpoint_state, EndpointState::Opening { .. })
    }

    pub fn phase(&self) -> RunPhase {
        match (&self.goal, self.is_goal_reached, &self.start_error) {
            (RunGoal::Unknown { .. }, ..) => RunPhase::Probing,
            (RunGoal::Up, _, Some(_)) => RunPhase::Failed,
            (RunGoal::Up, true, None) => RunPhase::Running,
            (RunGoal::Up, false, None) => RunPhase::Starting,
            (RunGoal::Down { .. }, true, _) => RunPhase::Stopped,
            (RunGoal::Down { .. }, false, _)
                if self.reported_stop_failure != StopFailureLevel::None =>
            {
                RunPhase::StopFailed
            }
            (RunGoal::Down { .. }, false, _) => RunPhase::Stopping,
        }
    }

    /// Returns the reason for a failed start or stop or, at a standby, why a start would fail.
    pub fn failure_reason(&self) -> Option<&str> {
        match self.goal {
            RunGoal::Down { .. } if self.is_goal_reached => {
                self.resources.iter().find_map(|p| p.unfit_reason.as_deref())
            }
            RunGoal::Down { .. } => self.stop_error.as_deref(),
            _ => self.start_error.as_deref(),
        }
    }

    /// Discards the known state of all resources. Panics unless `is_stopped_and_idle`.
    pub fn replace_plan(&mut self, plan: TicketRunPlan) {
        assert!(self.is_stopped_and_idle(), "the plan may only be replaced while nothing runs");
        self.resources = plan.resources.iter().map(|_| TrackedResource::default()).collect();
        self.endpoint_state =
            if plan.has_endpoints { EndpointState::Unknown } else { EndpointState::Closed };
        self.plan = plan;
    }

    /// Adapts the plan to a reload that has opened endpoints for the running ticket. The next input
    /// arms the guard if `requires_guard`.
    pub fn add_endpoints(&mut self, requires_guard: bool) {
        if !std::mem::replace(&mut self.plan.has_endpoints, true) {
            self.endpoint_state = EndpointState::Open { term: self.term };
        }
        self.plan.requires_guard |= requires_guard;
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Returns the latest time at which the next `Tick` is needed.
    pub fn poll_deadline(&self) -> Option<HolderTime> {
        let retries =
            self.resources.iter().filter(|p| p.in_flight.is_none()).filter_map(|p| p.stop_retry_at);
        match &self.goal {
            RunGoal::Unknown { adopt_until, .. } => *adopt_until,
            RunGoal::Up if self.start_error.is_some() => None,
            RunGoal::Up => {
                let due = |(p, plan): (&TrackedResource, &ResourceRunPlan)| p.next_monitor_at(plan);
                let monitors = self.resources.iter().zip(&self.plan.resources).filter_map(due);
                let lease_expires_at = self.has_deferred_stop.then_some(self.lease_stop_at);
                monitors.chain(retries).chain(lease_expires_at).min()
            }
            RunGoal::Down { .. } if self.is_goal_reached => {
                let due =
                    |(p, plan): (&TrackedResource, &ResourceRunPlan)| p.next_standby_probe_at(plan);
                self.resources.iter().zip(&self.plan.resources).filter_map(due).min()
            }
            RunGoal::Down { last_resort_at: reset_at, .. } => {
                let endpoint = match self.endpoint_state {
                    EndpointState::CloseFailed { retry_at } => Some(retry_at),
                    _ => None,
                };
                let last_resort_at =
                    (self.reported_stop_failure != StopFailureLevel::Overdue).then_some(*reset_at);
                let lease_expires_at = self.is_stop_planned.then_some(self.lease_stop_at);
                retries.chain(endpoint).chain(last_resort_at).chain(lease_expires_at).min()
            }
        }
    }

    /// The caller must drain `poll_effect` after every call.
    pub fn handle_input(&mut self, now: HolderTime, input: Input) {
        match input {
            Input::Run(term) => self.handle_run_command(now, term),
            Input::Stop { term, stop_at } => self.handle_stop_command(now, term, stop_at, false),
            Input::PlannedStop { term, .. } if term == self.term && self.must_defer_stop(now) => {
                self.has_deferred_stop = true;
            }
            Input::PlannedStop { term, stop_at } => {
                self.handle_stop_command(now, term, stop_at, now < self.lease_stop_at);
            }
            Input::TicketLost(term) => {
                if term >= self.term && (self.needs_lease_renewals() || self.is_reconfiguring) {
                    // A lost ticket has no lease left, so the stop is due at once.
                    self.begin_urgent_stop(now, now, true);
                }
            }
            Input::HeldElsewhere => {
                if let RunGoal::Unknown { is_held_elsewhere, .. } = &mut self.goal {
                    *is_held_elsewhere = true;
                }
            }
            Input::PrepareTakeover => self.probe_before_takeover(now),
            Input::RunReconfigured(term) => self.handle_run_with_new_settings(now, term),
            Input::Retry => self.retry_start(now),
            Input::Reconfigure => self.stop_for_reconfigure(now),
            Input::ActionFinished { resource_index: resource, operation_id, result } => {
                self.handle_action_result(now, resource, operation_id, result);
            }
            Input::EndpointsOpened { operation_id, outcome } => {
                self.handle_endpoints_opened(operation_id, outcome);
            }
            Input::AbandonStart(reason) => {
                if self.goal == RunGoal::Up {
                    self.abandon_start(reason);
                }
            }
            Input::EndpointsClosed { operation_id, outcome } => {
                self.handle_endpoints_closed(now, operation_id, outcome);
            }
            Input::GuardArmed(term) => {
                if self.guard_state == GuardState::ArmRequested(term) {
                    self.guard_state = GuardState::Armed(term);
                }
            }
            Input::GuardLost => self.guard_state = GuardState::Disarmed,
            Input::CrashSuspected { resource_index } => {
                if let Some(resource) = self.resources.get_mut(resource_index) {
                    resource.is_crash_suspected = true;
                }
            }
            Input::ExternalChange => {
                self.guard_state = GuardState::Disarmed;
                for resource in &mut self.resources {
                    resource.invalidate_state();
                }
                if self.plan.has_endpoints
                    && matches!(
                        self.endpoint_state,
                        EndpointState::Open { .. } | EndpointState::Closed
                    )
                {
                    self.endpoint_state = EndpointState::Unknown;
                }
                self.is_goal_reached &= !self.should_run(); // `Started` must be reported again
            }
            Input::InheritedBorrowers(may_run) => self.may_have_inherited_borrowers = may_run,
            Input::Tick => {}
        }
        self.reconcile(now);
    }

    fn handle_run_command(&mut self, now: HolderTime, term: Term) {
        let cancels_stop = term >= self.term && std::mem::take(&mut self.has_deferred_stop);
        let is_repeated = term == self.term && self.start_error.is_none() && !cancels_stop;
        if term < self.term || (is_repeated && self.goal == RunGoal::Up) {
            return;
        }
        if !self.should_run() {
            for resource in &mut self.resources {
                resource.reset_for_start(now, MAX_PROBE_AGE_AT_START);
            }
        }
        self.goal = RunGoal::Up;
        self.is_reconfiguring = false;
        self.term = term;
        self.start_error = None;
        self.is_goal_reached = false;
        self.goal_set_at = now;
    }

    /// Probing before the grant saves time during the start.
    fn probe_before_takeover(&mut self, now: HolderTime) {
        if !self.is_stopped_and_idle() {
            return;
        }
        for index in 0..self.resources.len() {
            self.dispatch_action(now, index, Action::Probe);
        }
    }

    /// Does nothing if the resource already has an action in flight (invariant `one-action`).
    fn dispatch_action(&mut self, now: HolderTime, index: usize, action: Action) {
        if self.resources[index].in_flight.is_some() {
            return;
        }
        self.resources[index].is_crash_suspected = false;
        if action == Action::Start {
            assert_eq!(self.goal, RunGoal::Up, "no-start-without-order (R13)");
            assert!(
                !self.plan.requires_guard || self.is_guard_armed(),
                "no-start-without-order: guard"
            );
        }
        let plan = &self.plan.resources[index];
        let (timeout, needs_renewal) = match action {
            Action::Start => (plan.start_timeout, false),
            Action::Stop | Action::Drain => self.stop_action_timeout(now, index),
            Action::Probe | Action::Monitor => (plan.monitor_timeout, false),
        };
        let operation_id = self.next_operation_id();
        let resource = &mut self.resources[index];
        resource.in_flight = Some(resource::InFlightAction {
            action,
            operation_id,
            relies_on_lease_renewal: needs_renewal,
            is_part_of_start: self.goal == RunGoal::Up,
            is_cancelled: false,
        });
        if action == Action::Start || action.is_stop_or_drain() {
            resource.state = ResourceRunState::Unknown; // may be running or stopped from now on
        }
        let term = self.term;
        self.effects.push_back(Effect::RunAction {
            resource_index: index,
            operation_id,
            action,
            timeout,
            term,
        });
    }

    fn cancel_action(&mut self, index: usize) {
        if let Some(pending) = &mut self.resources[index].in_flight
            && !pending.is_cancelled
        {
            pending.is_cancelled = true;
            self.effects.push_back(Effect::CancelAction { resource_index: index });
        }
    }

    fn abandon_start(&mut self, reason: String) {
        let term = self.term;
        self.start_error = Some(reason.clone());
        self.notify_agent(LifecycleEvent::StartFailed { term, reason });
    }

    fn report_first_stop_failure(&mut self, reason: &str) {
        if self.reported_stop_failure == StopFailureLevel::None {
            self.reported_stop_failure = StopFailureLevel::Failed;
            self.stop_error = Some(reason.to_owned());
            self.notify_agent(LifecycleEvent::StopFailed {
                term: self.term,
                reason: reason.to_owned(),
            });
        }
    }

    fn emit_resource_message(&mut self, resource_index: usize, message: &str) {
        self.notify_agent(LifecycleEvent::ResourceMessage {
            resource_index,
            message: message.to_owned(),
            is_probe_fault: false,
        });
    }

    fn notify_agent(&mut self, event: LifecycleEvent) {
        self.effects.push_back(Effect::NotifyAgent(event));
    }

    fn next_operation_id(&mut self) -> u64 {
        self.last_operation_id += 1;
        self.last_operation_id
    }
}
