//! Chooses the next step after every input, by comparing the actual state with the goal.

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::{
    Action, Effect, EndpointState, GuardState, LifecycleEvent, ResourceKind, ResourceRunState,
    RunGoal, StopFailureLevel, TicketStateMachine, TrackedResource,
};

impl TicketStateMachine {
    pub(super) fn reconcile(&mut self, now: HolderTime) {
        self.begin_deferred_stop_if_due(now);
        self.enforce_stop_deadline(now);
        match self.goal.clone() {
            RunGoal::Unknown { adopt_until, is_held_elsewhere } => {
                self.reconcile_before_first_command(now, adopt_until, is_held_elsewhere);
            }
            RunGoal::Up => self.reconcile_toward_running(now),
            RunGoal::Down { last_resort_at, is_requested_by_agent: is_requested } => {
                self.reconcile_toward_stopped(now, last_resort_at, is_requested);
            }
        }
    }

    fn reconcile_before_first_command(
        &mut self,
        now: HolderTime,
        adopt_until: Option<HolderTime>,
        is_held_elsewhere: bool,
    ) {
        self.probe_unknown_resources(now);
        let is_stopped =
            |p: &TrackedResource| p.state == ResourceRunState::Stopped && p.in_flight.is_none();
        // A stop would cancel the other probes, and spend its budget on stopped resources.
        let have_probes_ended = self.resources.iter().all(|p| p.in_flight.is_none());
        let has_stray = is_held_elsewhere
            && have_probes_ended
            && self.resources.iter().any(|p| {
                matches!(p.state, ResourceRunState::Running | ResourceRunState::PartiallyRunning)
            });
        if adopt_until.map_or(have_probes_ended, |at| now >= at) || has_stray {
            self.begin_urgent_stop(now, now, false);
            self.reconcile(now);
        } else if self.endpoint_state == EndpointState::Closed
            && self.resources.iter().all(is_stopped)
        {
            self.goal = RunGoal::Down { last_resort_at: now, is_requested_by_agent: false };
            self.is_goal_reached = true;
        }
    }

    fn reconcile_toward_running(&mut self, now: HolderTime) {
        if self.start_error.is_some() {
            return;
        }
        if let Some(reason) = self.plan.start_refusal_reason.clone() {
            return self.abandon_start(reason);
        }
        let term = self.term;
        if self.plan.requires_guard
            && self.guard_state != GuardState::ArmRequested(term)
            && !self.is_guard_armed()
        {
            self.guard_state = GuardState::ArmRequested(term);
            self.effects.push_back(Effect::ArmGuard(term));
        }
        self.run_due_monitors(now);
        if !self.advance_resource_starts(now)
            || !self.ensure_endpoints_open(term)
            || self.is_goal_reached
            || self.resources.iter().any(|resource| resource.state != ResourceRunState::Running)
        {
            return;
        }
        self.is_goal_reached = true;
        self.notify_agent(LifecycleEvent::Started { term, elapsed: now.since(self.goal_set_at) });
    }

    /// Starts or restarts the resources one at a time. Returns `true` once the endpoints may be
    /// opened. They wait for all resources, but not for a borrower, which may never come.
    fn advance_resource_starts(&mut self, now: HolderTime) -> bool {
        // Before any start, stop the resources that are marked for a restart, in reverse order.
        if let Some(index) =
            (0..self.resources.len()).rev().find(|i| self.resources[*i].needs_restart)
        {
            match self.resources[index].in_flight.as_ref().map(|pending| pending.action) {
                Some(Action::Stop | Action::Drain) => {}
                Some(_) => self.cancel_action(index),
                None => self.dispatch_action(now, index, Action::Stop),
            }
            return false;
        }
        self.probe_unknown_resources(now);
        let may_start = !self.plan.requires_guard || self.is_guard_armed();
        for index in 0..self.resources.len() {
            let resource = &self.resources[index];
            let is_optional = self.plan.resources[index].kind == ResourceKind::Borrowers;
            match resource.state {
                ResourceRunState::Running => {}
                _ if resource.in_flight.is_some() && is_optional => {}
                _ if resource.in_flight.is_some() => return false,
                ResourceRunState::Stopped | ResourceRunState::PartiallyRunning
                    if may_start && !self.has_lease_expired(now) =>
                {
                    self.dispatch_action(now, index, Action::Start);
                    if !is_optional {
                        return false;
                    }
                }
                ResourceRunState::Failed => {
                    // A resource that failed under an earlier command must be stopped before it is
                    // started.
                    self.mark_for_restart_from(index);
                    return self.advance_resource_starts(now);
                }
                ResourceRunState::Stopped
                | ResourceRunState::PartiallyRunning
                | ResourceRunState::Unknown => return false,
            }
        }
        // While the guard is not armed, open endpoints stay open, but closed ones are not opened.
        may_start || matches!(self.endpoint_state, EndpointState::Open { .. })
    }

    /// Later resources depend on this one, so they stop first.
    pub(super) fn mark_for_restart_from(&mut self, index: usize) {
        for resource in &mut self.resources[index..] {
            resource.needs_restart |= resource.state != ResourceRunState::Stopped;
        }
    }

    fn ensure_endpoints_open(&mut self, term: Term) -> bool {
        match self.endpoint_state {
            _ if !self.plan.has_endpoints => true,
            EndpointState::Open { term: open_term } if open_term == term => true,
            EndpointState::Opening { .. } | EndpointState::Closing { .. } => false,
            EndpointState::Open { .. }
            | EndpointState::Unknown
            | EndpointState::Closed
            | EndpointState::CloseFailed { .. } => {
                let operation_id = self.next_operation_id();
                self.endpoint_state = EndpointState::Opening { operation_id, term };
                self.effects.push_back(Effect::OpenEndpoints { operation_id, term });
                false
            }
        }
    }

    fn reconcile_toward_stopped(
        &mut self,
        now: HolderTime,
        last_resort_at: HolderTime,
        is_requested: bool,
    ) {
        if self.is_goal_reached {
            return self.run_due_standby_probes(now);
        }
        for index in 0..self.resources.len() {
            if self.resources[index]
                .in_flight
                .as_ref()
                .is_some_and(|pending| !pending.action.is_stop_or_drain())
            {
                self.cancel_action(index);
            }
        }
        self.close_endpoints_if_due(now);
        if matches!(self.endpoint_state, EndpointState::Closing { .. })
            && self.reported_stop_failure == StopFailureLevel::None
        {
            // The resources stop only after the endpoints have closed. Once a stop failure has been
            // reported, the resources no longer wait for the endpoints.
            return;
        }
        for index in (0..self.resources.len()).rev() {
            let resource = &self.resources[index];
            if resource.state != ResourceRunState::Stopped
                && resource.stop_retry_at.is_none_or(|at| now >= at)
            {
                self.dispatch_action(now, index, self.next_stop_action(index));
            }
            let resource = &self.resources[index];
            let is_settled =
                resource.state == ResourceRunState::Stopped && resource.in_flight.is_none();
            let is_awaited =
                self.is_stop_planned || self.plan.resources[index].kind != ResourceKind::Borrowers;
            if !is_settled && !resource.has_stop_failed && is_awaited {
                // Earlier resources wait for this one, unless its stop has failed.
                break;
            }
        }
        let is_stopped =
            |p: &TrackedResource| p.state == ResourceRunState::Stopped && p.in_flight.is_none();
        let is_stopped_locally = self.endpoint_state == EndpointState::Closed
            && (self.resources.iter().zip(&self.plan.resources)).all(|(resource, plan)| {
                is_stopped(resource) || plan.kind == ResourceKind::Borrowers
            });
        if is_stopped_locally && self.resources.iter().all(is_stopped) {
            self.complete_stop(now, is_requested);
        } else if is_stopped_locally && !self.is_stop_planned && !self.has_stopped_locally {
            // A silent borrower's seat expires only after the guard's last resort is due.
            self.complete_local_stop();
        } else if now >= last_resort_at && self.reported_stop_failure == StopFailureLevel::Failed {
            self.reported_stop_failure = StopFailureLevel::Overdue;
            let reason = "the last resort is due and a resource may still be running".to_owned();
            self.notify_agent(LifecycleEvent::StopFailed { term: self.term, reason });
        }
    }

    fn complete_local_stop(&mut self) {
        self.has_stopped_locally = true;
        if self.plan.has_endpoints {
            self.effects.push_back(Effect::WithdrawRoute);
        }
        if self.plan.requires_guard {
            self.guard_state = GuardState::Disarmed;
            self.effects.push_back(Effect::DisarmGuard(self.term));
        }
    }

    fn complete_stop(&mut self, now: HolderTime, is_requested: bool) {
        let term = self.term;
        self.is_goal_reached = true;
        self.complete_local_stop();
        if is_requested {
            self.notify_agent(LifecycleEvent::Stopped {
                term,
                elapsed: now.since(self.goal_set_at),
            });
        } else if self.reported_stop_failure != StopFailureLevel::None {
            self.notify_agent(LifecycleEvent::StopRecovered);
        }
    }

    fn close_endpoints_if_due(&mut self, now: HolderTime) {
        let due = match self.endpoint_state {
            EndpointState::Closed | EndpointState::Closing { .. } => false,
            EndpointState::CloseFailed { retry_at } => now >= retry_at,
            EndpointState::Unknown | EndpointState::Opening { .. } | EndpointState::Open { .. } => {
                true
            }
        };
        if due {
            let operation_id = self.next_operation_id();
            self.endpoint_state = EndpointState::Closing { operation_id };
            self.effects.push_back(Effect::CloseEndpoints { operation_id });
        }
    }

    fn probe_unknown_resources(&mut self, now: HolderTime) {
        for index in 0..self.resources.len() {
            if self.resources[index].state == ResourceRunState::Unknown {
                self.dispatch_action(now, index, Action::Probe);
            }
        }
    }

    fn run_due_standby_probes(&mut self, now: HolderTime) {
        for index in 0..self.resources.len() {
            if self.resources[index]
                .next_standby_probe_at(&self.plan.resources[index])
                .is_some_and(|at| now >= at)
            {
                self.dispatch_action(now, index, Action::Probe);
            }
        }
    }

    fn run_due_monitors(&mut self, now: HolderTime) {
        for index in 0..self.resources.len() {
            let due = self.resources[index].next_monitor_at(&self.plan.resources[index]);
            if due.is_some_and(|at| now >= at) {
                self.dispatch_action(now, index, Action::Monitor);
            }
        }
    }
}
