//! Retries of an abandoned start, and restarts with new settings. Nothing here starts a resource
//! unless the agent's latest command was to run the ticket (rule R13).

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::{Action, EndpointState, ResourceKind, ResourceRunState, RunGoal, TicketStateMachine};
use crate::limits::MAX_PROBE_AGE_AT_START;
use crate::runner::RunPhase;

impl TicketStateMachine {
    /// Restarts the first failed resource and all later ones, which depend on it.
    pub(super) fn retry_start(&mut self, now: HolderTime) {
        if self.goal != RunGoal::Up || self.start_error.take().is_none() {
            return;
        }
        (self.is_goal_reached, self.goal_set_at) = (false, now);
        if matches!(self.endpoint_state, EndpointState::Open { .. }) {
            // Open the endpoints again, because a DNS server may have refused this term's update.
            self.endpoint_state = EndpointState::Unknown;
        }
        let mut has_reached_failed_resource = false;
        for resource in &mut self.resources {
            resource.reset_for_start(now, MAX_PROBE_AGE_AT_START);
            has_reached_failed_resource |= resource.state == ResourceRunState::Failed;
            resource.needs_restart =
                has_reached_failed_resource && resource.state != ResourceRunState::Stopped;
        }
        let mut resources = &mut self.resources[..];
        if self.plan.resources.last().is_some_and(|last| last.kind == ResourceKind::Borrowers)
            && let [others @ .., borrowers] = resources
        {
            if borrowers.state == ResourceRunState::Running {
                // Only another start waits for a borrower.
                borrowers.state = ResourceRunState::PartiallyRunning;
            }
            resources = others;
        }
        // If all resources seem to run, start the last one again. It may represent the site's
        // cluster, which can fail without a failed action, and only a start shows whether the
        // cluster has recovered. For any other running resource, a start is a no-op.
        let are_all_running =
            resources.iter().all(|resource| resource.state == ResourceRunState::Running);
        if let Some(last) = resources.len().checked_sub(1)
            && are_all_running
            && !self.has_lease_expired(now)
            && (!self.plan.requires_guard || self.is_guard_armed())
        {
            self.dispatch_action(now, last, Action::Start);
        }
    }

    /// Does nothing unless the start was abandoned. Once the resources have stopped, the caller
    /// replaces the plan and calls `resume_after_reconfigure`.
    pub(super) fn stop_for_reconfigure(&mut self, now: HolderTime) {
        if self.goal == RunGoal::Up && self.start_error.is_some() {
            self.begin_urgent_stop(now, now + self.plan.stop_budget, false);
            (self.is_reconfiguring, self.is_stop_planned) = (true, now < self.lease_stop_at);
        }
    }

    /// Resources that are already running are adopted with their old settings.
    pub(super) fn handle_run_with_new_settings(&mut self, now: HolderTime, term: Term) {
        // Check the phase too: right after `replace_plan`, the resources of a stopped ticket are in
        // the state `Unknown`.
        let stopped = self.phase() == RunPhase::Stopped
            || self.resources.iter().all(|resource| resource.state == ResourceRunState::Stopped);
        if term < self.term || self.goal == RunGoal::Up || !stopped {
            return self.handle_run_command(now, term);
        }
        self.begin_urgent_stop(now, now + self.plan.stop_budget, false);
        (self.term, self.is_reconfiguring) = (term, true);
    }

    /// Does nothing unless the resources were stopped only to apply new settings.
    pub fn resume_after_reconfigure(&mut self, now: HolderTime) {
        if self.is_reconfiguring && self.is_stopped_and_idle() {
            self.handle_run_command(now, self.term);
            self.reconcile(now);
        }
    }
}
