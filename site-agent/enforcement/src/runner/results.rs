//! Applies the results of resource actions, and of opening and closing the endpoints.

use tierce_ticket::time::HolderTime;

use super::resource::InFlightAction;
use super::{
    Action, EndpointState, LifecycleEvent, ResourceActionResult, ResourceKind, ResourceRunState,
    RunGoal, TicketStateMachine, TrackedResource,
};
use crate::limits::{OVERDUE_STOP_RETRY_INTERVAL, STOP_RETRY_INTERVAL};
use crate::mutants::{Bug, is_active};

impl TicketStateMachine {
    pub(super) fn handle_action_result(
        &mut self,
        now: HolderTime,
        index: usize,
        operation_id: u64,
        result: ResourceActionResult,
    ) {
        let Some(resource) = self.resources.get_mut(index) else { return };
        let Some(pending) =
            resource.in_flight.take_if(|pending| pending.operation_id == operation_id)
        else {
            return;
        };
        resource.stop_retry_at = None;
        resource.last_result_summary = result.format_summary(pending.action);
        let mut failure = None;
        let is_standby = self.is_goal_reached && matches!(self.goal, RunGoal::Down { .. });
        let known_unfit = is_standby
            && resource.unfit_reason.is_some()
            && resource.state == ResourceRunState::Stopped;
        resource.unfit_reason = match (pending.action, &result) {
            (
                Action::Probe,
                ResourceActionResult::Unusable(reason)
                | ResourceActionResult::Failed { reason, .. },
            ) => Some(format!("the probe of {} failed: {reason}", self.plan.resources[index].name)),
            (Action::Probe, ResourceActionResult::Ok) if is_standby => Some(format!(
                "{} was found running without a ticket",
                self.plan.resources[index].name
            )),
            (Action::Stop, _) => resource.unfit_reason.take(),
            _ => None,
        };
        match (pending.action, result) {
            // The resource was stopped after its first failed probe, so another stop would not
            // help.
            (Action::Probe, ResourceActionResult::Failed { .. }) if known_unfit => {
                resource.observed_at = now;
            }
            (Action::Probe | Action::Monitor, ResourceActionResult::Ok) => {
                resource.mark_running(now);
            }
            (Action::Probe, ResourceActionResult::NotRunning)
            | (_, ResourceActionResult::Unusable(_)) => {
                resource.mark_stopped(now);
            }
            (Action::Start, ResourceActionResult::Ok) => {
                resource.mark_running(now);
                self.emit_resource_message(index, "started");
            }
            (Action::Drain, ResourceActionResult::Ok) => resource.is_drained = true,
            (
                Action::Stop | Action::Drain,
                ResourceActionResult::Ok | ResourceActionResult::NotRunning,
            ) => {
                resource.mark_stopped(now);
                self.emit_resource_message(index, "stopped");
            }
            (Action::Probe, ResourceActionResult::Failed { reason, .. }) => {
                resource.state = ResourceRunState::Failed;
                failure = Some((reason, false));
            }
            (Action::Monitor, ResourceActionResult::NotRunning) => {
                resource.state = ResourceRunState::Failed;
                failure = Some(("it is not running".to_owned(), false));
            }
            (Action::Start, ResourceActionResult::NotRunning) => {
                resource.state = ResourceRunState::Failed;
                failure = Some(("the resource is not running after its start".to_owned(), false));
            }
            (
                Action::Monitor | Action::Start,
                ResourceActionResult::Failed { reason, is_fatal },
            ) => {
                resource.state = ResourceRunState::Failed;
                failure = Some((reason, is_fatal));
            }
            (Action::Stop, ResourceActionResult::Cancelled)
                if pending.is_cancelled && !resource.is_drained =>
            {
                resource.state = ResourceRunState::Failed;
                failure = Some(("the lease expired before the stop finished".to_owned(), true));
            }
            (Action::Stop, ResourceActionResult::Failed { .. })
                if is_active(Bug::FailedStopCounts) =>
            {
                resource.mark_stopped(now);
            }
            (Action::Stop | Action::Drain, ResourceActionResult::Failed { reason, .. }) => {
                resource.state = ResourceRunState::Failed;
                failure = Some((reason, true));
            }
            (_, ResourceActionResult::PartiallyRunning) => {
                resource.state = ResourceRunState::PartiallyRunning;
            }
            (Action::Monitor, ResourceActionResult::Cancelled) => {}
            (_, ResourceActionResult::Cancelled) => resource.state = ResourceRunState::Unknown,
        }
        if let Some((reason, is_fatal)) = failure {
            self.handle_resource_failure(now, index, &pending, &reason, is_fatal);
        }
        let may_be_running = !matches!(
            self.resources[index].state,
            ResourceRunState::Stopped | ResourceRunState::Unknown
        );
        if may_be_running && self.is_goal_reached && matches!(self.goal, RunGoal::Down { .. }) {
            let message = "resource is running without its ticket; stopping it".to_owned();
            self.notify_agent(LifecycleEvent::ResourceMessage {
                resource_index: index,
                message,
                is_probe_fault: true,
            });
            self.begin_urgent_stop(now, now, false);
        }
    }

    fn handle_resource_failure(
        &mut self,
        now: HolderTime,
        index: usize,
        failed: &InFlightAction,
        reason: &str,
        is_fatal: bool,
    ) {
        let action = failed.action;
        let plan = &self.plan.resources[index];
        let (name, max_restarts, kind) = (plan.name.clone(), plan.max_restarts, plan.kind);
        let resource = &mut self.resources[index];
        resource.consecutive_failure_count += 1;
        let message = format!("{action} failed: {reason}");
        self.notify_agent(LifecycleEvent::ResourceMessage {
            resource_index: index,
            message,
            is_probe_fault: action == Action::Probe,
        });
        match (&self.goal, action) {
            (RunGoal::Down { last_resort_at, .. }, Action::Stop | Action::Drain) => {
                let resource = &mut self.resources[index];
                let late_at = if self.is_stop_planned {
                    self.goal_set_at + OVERDUE_STOP_RETRY_INTERVAL
                } else {
                    *last_resort_at
                };
                let is_overdue = resource.has_stop_failed && now >= late_at;
                resource.stop_retry_at = Some(
                    now + if is_overdue {
                        OVERDUE_STOP_RETRY_INTERVAL
                    } else {
                        STOP_RETRY_INTERVAL
                    },
                );
                resource.has_stop_failed = true;
                let error = format!("{name} does not stop: {reason}");
                self.report_first_stop_failure(&error);
                // The status shows the error of only one resource. Alternating errors would flood
                // the ledger, which records each change.
                let is_blocking =
                    |p: &TrackedResource| p.has_stop_failed && p.state != ResourceRunState::Stopped;
                if self.resources.iter().rposition(is_blocking) == Some(index) {
                    self.stop_error = Some(error);
                }
            }
            // A stop from before the grant may have had only the stop budget. The start repeats it,
            // with the resource's full timeout. A cluster would not get that timeout.
            (RunGoal::Up, Action::Stop | Action::Drain)
                if failed.is_part_of_start || kind == ResourceKind::SiteCluster =>
            {
                self.abandon_start(format!("{name} failed and does not stop: {reason}"));
            }
            (RunGoal::Up, Action::Probe | Action::Start | Action::Monitor) => {
                let resource = &mut self.resources[index];
                resource.restart_count += 1;
                resource.last_failed_at = Some(now);
                if is_fatal || resource.restart_count > max_restarts {
                    self.abandon_start(format!("the {action} of {name} failed: {reason}"));
                } else {
                    self.mark_for_restart_from(index);
                }
            }
            _ => {}
        }
    }

    pub(super) fn handle_endpoints_opened(
        &mut self,
        operation_id: u64,
        outcome: Result<(), String>,
    ) {
        let EndpointState::Opening { operation_id: expected_id, term } = self.endpoint_state else {
            return;
        };
        if expected_id != operation_id {
            return;
        }
        match outcome {
            Ok(()) => self.endpoint_state = EndpointState::Open { term },
            Err(reason) => {
                // The endpoints may be partly open, so they still need closing.
                self.endpoint_state = EndpointState::Unknown;
                if self.goal == RunGoal::Up {
                    self.abandon_start(format!("cannot bring up the service address: {reason}"));
                }
            }
        }
    }

    pub(super) fn handle_endpoints_closed(
        &mut self,
        now: HolderTime,
        operation_id: u64,
        outcome: Result<(), String>,
    ) {
        if self.endpoint_state != (EndpointState::Closing { operation_id }) {
            return;
        }
        match outcome {
            Ok(()) => self.endpoint_state = EndpointState::Closed,
            Err(reason) => {
                self.endpoint_state =
                    EndpointState::CloseFailed { retry_at: now + STOP_RETRY_INTERVAL };
                if matches!(self.goal, RunGoal::Down { .. }) {
                    self.report_first_stop_failure(&format!(
                        "the service address may still be up: {reason}"
                    ));
                }
            }
        }
    }
}
