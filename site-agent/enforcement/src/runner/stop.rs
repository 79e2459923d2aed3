//! Stop commands and their timeouts.
//!
//! A *planned* stop gives each resource its own timeout, and the lease is renewed meanwhile. Any
//! other stop is *urgent*: all resources share the stop budget. A planned stop becomes urgent when
//! the lease runs out. It stays urgent even if the lease returns, because the guard has stepped in.

use std::time::Duration;

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::{
    Action, Effect, EndpointState, GuardState, LifecycleEvent, ResourceKind, ResourceRunState,
    RunGoal, RunPhase, StopFailureLevel, TicketStateMachine,
};
use crate::limits::{
    DEFAULT_STOP_TIMEOUT, MAX_STOP_RETRY_TIMEOUT, MAX_UNIT_STOP_TIMEOUT, MIN_URGENT_STOP_TIMEOUT,
    UNIT_STOP_TIMEOUT_MARGIN,
};
use crate::mutants::{Bug, is_active};

impl TicketStateMachine {
    /// Must be called before each input, so that the state machine sees lease renewals.
    pub fn set_lease_stop_at(&mut self, stop_at: HolderTime) {
        self.lease_stop_at = stop_at;
    }

    /// Returns `true` if an expired lease may be blocking a start. The caller must then send a
    /// `Tick` after the next renewal.
    pub fn start_awaits_lease_renewal(&self, now: HolderTime) -> bool {
        self.should_run()
            && self.has_lease_expired(now)
            && self.resources.iter().any(|resource| resource.state != ResourceRunState::Running)
    }

    /// Checked before each start (rule C6). If this process was frozen past the lease, an action's
    /// result can arrive before the stop command, and would trigger the next start.
    pub(super) fn has_lease_expired(&self, now: HolderTime) -> bool {
        self.lease_stop_at != HolderTime::default() && now >= self.lease_stop_at
    }

    /// Derives the resource's stop timeout from its unit's `timeout`, so that a planned stop kills
    /// nothing that systemd would wait for. An explicitly configured stop timeout is kept.
    pub fn derive_stop_timeout_from_unit(&mut self, index: usize, timeout: Duration) {
        let resource = &mut self.plan.resources[index];
        if !self.plan.resources_with_explicit_stop_timeout.contains(&resource.name) {
            resource.stop_timeout = (timeout + UNIT_STOP_TIMEOUT_MARGIN)
                .clamp(DEFAULT_STOP_TIMEOUT, MAX_UNIT_STOP_TIMEOUT);
        }
    }

    /// Sums the planned-stop timeouts, using `cluster_timeout` for the site's cluster.
    pub fn total_stop_timeout(&self, cluster_timeout: Duration) -> Duration {
        let local = self.plan.resources.iter().filter(|r| r.kind != ResourceKind::SiteCluster);
        local.map(|resource| resource.stop_timeout).fold(cluster_timeout, Duration::saturating_add)
    }

    /// While this is `true`, the caller must forward renewals to everything that enforces the
    /// lease.
    pub fn needs_lease_renewals(&self) -> bool {
        self.should_run() || (self.is_in_planned_stop() && !is_active(Bug::PlannedStopUnrenewed))
    }

    /// Returns `true` while a planned stop waits for the site's cluster to stop its resources. The
    /// cluster's nodes need lease renewals during that time.
    pub fn is_draining_cluster(&self) -> bool {
        (0..self.resources.len()).any(|index| {
            self.resources[index].state != ResourceRunState::Stopped
                && self.next_stop_action(index) == Action::Drain
        })
    }

    /// Returns `true` while a standby probes new resources, or stops ones that it found running.
    pub fn may_be_running_without_ticket(&self) -> bool {
        let RunGoal::Down { is_requested_by_agent: is_requested, .. } = self.goal else {
            return matches!(self.goal, RunGoal::Unknown { adopt_until: None, .. });
        };
        if self.is_goal_reached {
            return self
                .resources
                .iter()
                .any(|p| p.state == ResourceRunState::Unknown && p.in_flight.is_some());
        }
        !is_requested && !self.is_reconfiguring
    }

    fn is_in_planned_stop(&self) -> bool {
        self.is_stop_planned && !self.is_goal_reached && matches!(self.goal, RunGoal::Down { .. })
    }

    /// A stop that began now would only make the outage longer.
    pub(super) fn must_defer_stop(&self, now: HolderTime) -> bool {
        self.may_have_inherited_borrowers
            && matches!(self.phase(), RunPhase::Starting | RunPhase::Running)
            && now < self.lease_stop_at
    }

    pub(super) fn begin_deferred_stop_if_due(&mut self, now: HolderTime) {
        if self.has_deferred_stop && !self.must_defer_stop(now) {
            self.has_deferred_stop = false;
            self.handle_stop_command(now, self.term, self.lease_stop_at, now < self.lease_stop_at);
        }
    }

    pub(super) fn handle_stop_command(
        &mut self,
        now: HolderTime,
        term: Term,
        stop_at: HolderTime,
        is_planned: bool,
    ) {
        if term < self.term {
            return;
        }
        self.term = term;
        self.is_reconfiguring = false;
        let last_resort_at = stop_at + self.plan.stop_budget;
        let all_stopped = self.resources.iter().all(|p| p.state == ResourceRunState::Stopped);
        let (is_idle, is_closed) =
            (self.is_stopped_and_idle(), self.endpoint_state == EndpointState::Closed);
        match &mut self.goal {
            RunGoal::Down {
                last_resort_at: current_last_resort_at,
                is_requested_by_agent: is_requested,
            } if !self.is_goal_reached => {
                (*current_last_resort_at, *is_requested) = (last_resort_at, true);
                self.is_stop_planned &= is_planned;
            }
            RunGoal::Down { .. } if is_idle && all_stopped && is_closed => {
                self.notify_agent(LifecycleEvent::Stopped { term, elapsed: Duration::ZERO });
            }
            goal => {
                // After an agent restart, arm the guard again. Otherwise it would enforce the
                // previous agent's deadline and cut the planned stop short.
                if is_planned
                    && self.plan.requires_guard
                    && !all_stopped
                    && matches!(goal, RunGoal::Unknown { .. })
                {
                    self.guard_state = GuardState::ArmRequested(term);
                    self.effects.push_back(Effect::ArmGuard(term));
                }
                self.begin_urgent_stop(now, last_resort_at, true);
                self.is_stop_planned = is_planned;
            }
        }
    }

    pub(super) fn begin_urgent_stop(
        &mut self,
        now: HolderTime,
        last_resort_at: HolderTime,
        is_requested: bool,
    ) {
        self.goal = RunGoal::Down { last_resort_at, is_requested_by_agent: is_requested };
        self.goal_set_at = now;
        self.is_goal_reached = false;
        self.is_stop_planned = false;
        self.has_deferred_stop &= !is_requested;
        self.has_stopped_locally = false;
        self.start_error = None;
        self.is_reconfiguring = false;
        self.stop_error = None;
        self.reported_stop_failure = StopFailureLevel::None;
        for resource in &mut self.resources {
            resource.stop_retry_at = None;
            resource.has_stop_failed = false;
            resource.is_drained = false;
            resource.needs_restart = false;
        }
    }

    /// Moves a planned stop's deadline with each renewal, and cancels actions that outlast the
    /// lease.
    pub(super) fn enforce_stop_deadline(&mut self, now: HolderTime) {
        let (RunGoal::Down { last_resort_at, .. }, false) = (&mut self.goal, self.is_goal_reached)
        else {
            return;
        };
        if self.is_stop_planned {
            *last_resort_at = self.lease_stop_at + self.plan.stop_budget;
            if now < self.lease_stop_at {
                return;
            }
            self.is_stop_planned = false;
            for resource in &mut self.resources {
                resource.stop_retry_at = None;
            }
        }
        // An ordinary stop action continues until the stop budget is used up, because it may still
        // succeed. A cluster's action is cancelled at once, because an urgent stop of a cluster
        // takes different steps than a planned one.
        let is_overdue = now >= *last_resort_at;
        for index in 0..self.resources.len() {
            if self.resources[index]
                .in_flight
                .as_ref()
                .is_some_and(|pending| pending.relies_on_lease_renewal)
                && (is_overdue || self.plan.resources[index].kind == ResourceKind::SiteCluster)
            {
                self.cancel_action(index);
            }
        }
    }

    pub(super) fn next_stop_action(&self, index: usize) -> Action {
        let must_drain = self.plan.resources[index].kind == ResourceKind::SiteCluster
            && !self.resources[index].is_drained;
        if must_drain && self.is_in_planned_stop() { Action::Drain } else { Action::Stop }
    }

    /// Returns the timeout, and whether that timeout relies on further renewals of the lease.
    pub(super) fn stop_action_timeout(&self, now: HolderTime, index: usize) -> (Duration, bool) {
        let (plan, budget) = (&self.plan.resources[index], self.plan.stop_budget);
        let urgent_timeout = plan.stop_timeout.min(budget);
        // Retries get ever more time, because a slow stop that is always killed after the same
        // timeout would never succeed.
        let retry_timeout = if self.resources[index].has_stop_failed {
            now.since(self.goal_set_at).min(MAX_STOP_RETRY_TIMEOUT)
        } else {
            Duration::ZERO
        };
        match self.goal {
            _ if plan.kind == ResourceKind::Borrowers => (plan.stop_timeout, false),
            RunGoal::Down { .. } if self.is_stop_planned && !is_active(Bug::PlannedStopHurried) => {
                (plan.stop_timeout.max(retry_timeout), true)
            }
            RunGoal::Down { last_resort_at, .. } if now < last_resort_at => {
                (urgent_timeout.min(last_resort_at.since(now)).max(MIN_URGENT_STOP_TIMEOUT), false)
            }
            // A stop during a restart gets the resource's full timeout. A cluster does not, because
            // it receives no lease renewals while it restarts.
            RunGoal::Up if plan.kind != ResourceKind::SiteCluster => {
                (plan.stop_timeout, plan.stop_timeout > budget)
            }
            _ => (urgent_timeout.max(retry_timeout), false),
        }
    }
}
