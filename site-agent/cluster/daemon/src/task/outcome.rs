//! Handles the results of the node's background tasks.

use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::Input;
use tierce_executor::{ActionLogEntry, Status};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Operation, OperationResult, Task as OperationTask};
use tokio::sync::oneshot;

use super::address_repair::AddressLoss;
use super::{NodeTask, RecurringOperationKey, read_clock};
use crate::error::NodeError;
use crate::guard::GuardHandle;
use crate::handle::AckSender;
use crate::view::{FenceTestResult, FencingView};

pub(super) enum BackgroundTaskOutcome {
    ResourceAgentRan {
        call: u64,
        operation: Arc<Operation>,
        result: OperationResult,
    },
    OperationFinished {
        call: u64,
        result: OperationResult,
    },
    CommandFinished {
        call: u64,
        succeeded: bool,
    },
    FencingFinished {
        call: u64,
        succeeded: bool,
        history_entry: FencingView,
    },
    /// The fencing has ended while it waited for its turn.
    FencingNotBegun {
        call: u64,
        history_entry: FencingView,
    },
    MonitorResultChanged {
        key: RecurringOperationKey,
        operation: Arc<Operation>,
        result: OperationResult,
        monitor_task_id: tokio::task::Id,
    },
    AddressLost(AddressLoss),
    AddressRepairFinished {
        call: u64,
        loss: AddressLoss,
        succeeded: bool,
    },
    FenceDeviceMonitored {
        device: String,
        interval: Duration,
        failure_kind: Option<&'static str>,
    },
    FenceDevicesTested {
        results: Vec<FenceTestResult>,
        reply: oneshot::Sender<Vec<FenceTestResult>>,
    },
    /// The search for manually started resources has ended. `probe_results` pairs each probe's OCF
    /// exit code with the probe.
    StraySearchFinished {
        probe_results: Vec<(i32, Operation)>,
        elapsed: Duration,
    },
    AgentExited {
        connection_id: u64,
    },
    /// The fence devices have had their chance to contradict an operator's confirmation that a node
    /// is down.
    NodeDownConfirmationChecked {
        history_entry: FencingView,
        verdict: Result<(), NodeError>,
        reply: AckSender,
    },
}

impl NodeTask {
    fn action_log_entry<'a>(
        &'a self,
        resource: &'a str,
        action: &'a str,
        result: &OperationResult,
    ) -> ActionLogEntry<'a> {
        let node = &self.settings.node;
        ActionLogEntry { action, resource, node, ticket: None, duration_ms: result.duration_ms }
    }

    fn log_changed_monitor_result(&self, operation: &Operation, result: &OperationResult) {
        let (record, status) = (&operation.record, Status::from_ocf_code(result.rc));
        let is_probe = record.interval_ms == 0;
        let action = if is_probe { "probe" } else { "monitor" };
        let entry = self.action_log_entry(&record.rsc, action, result);
        // A probe only discovers the state, so any definite answer is a success.
        let is_definite =
            status.is_running() || matches!(status, Status::NotRunning | Status::NotInstalled);
        if result.rc == record.target_rc || (is_probe && is_definite) {
            let ActionLogEntry { resource, node, .. } = entry;
            tracing::info!(resource, node, %status, "resource {action} found a new state");
        } else {
            entry.log_failure_with_exit_code(result.rc, &result.exit_reason);
        }
    }

    pub(super) fn handle_task_outcome(&mut self, outcome: BackgroundTaskOutcome) {
        let input = match outcome {
            BackgroundTaskOutcome::ResourceAgentRan { call, operation, result } => {
                let (rsc, task) = (&operation.record.rsc, operation.record.task);
                if task == OperationTask::Monitor && result.rc != operation.record.target_rc {
                    self.log_changed_monitor_result(&operation, &result);
                }
                let has_tickets = self.running_resources.is_guarded_under_ticket(rsc);
                self.running_resources.note_operation_result(&operation, result.rc);
                if has_tickets && result.rc == 0 {
                    if matches!(task, OperationTask::Stop | OperationTask::Demote) {
                        self.action_executor.executor.record_store().remove(rsc, true);
                    }
                    self.guard.iter_mut().for_each(GuardHandle::disarm_unused_tickets);
                }
                if task == OperationTask::Stop && result.rc == 0 {
                    self.reprobe_renamed_resources(rsc);
                }
                return self.handle_task_outcome(BackgroundTaskOutcome::OperationFinished {
                    call,
                    result,
                });
            }
            BackgroundTaskOutcome::OperationFinished { call, result } => {
                self.alerts.alert_on_finished_operation(call, Some(&result));
                let ended = self.in_flight_operations.remove(call);
                if let Some((rsc, task)) = &ended {
                    let entry = self.action_log_entry(rsc, task.as_str(), &result);
                    if result.rc == 0 {
                        entry.log_success("scheduled by the coordinator");
                    } else if *task != OperationTask::Monitor {
                        entry.log_failure_with_exit_code(result.rc, &result.exit_reason);
                    }
                }
                Input::OperationFinished { call, result }
            }
            BackgroundTaskOutcome::CommandFinished { call, succeeded: ok } => {
                self.alerts.alert_on_finished_operation(call, None);
                self.in_flight_operations.remove(call);
                Input::CommandFinished { call, succeeded: ok }
            }
            BackgroundTaskOutcome::FencingFinished {
                call,
                succeeded: ok,
                history_entry: record,
            } => {
                self.nodes_being_fenced.remove(&call);
                self.fencing_counts.count_fencing(ok);
                self.submit_status_changes(vec![record.to_status_change(Some(call))]);
                match self.take_tie_fencing(call) {
                    Some(node) if ok => Input::FencedToBreakTie(node),
                    Some(_) => return self.record_failed_tie_fencing(),
                    None => Input::CommandFinished { call, succeeded: ok },
                }
            }
            BackgroundTaskOutcome::FencingNotBegun { call, history_entry } => {
                self.nodes_being_fenced.remove(&call);
                if self.take_tie_fencing(call).is_some() {
                    return;
                }
                self.submit_status_changes(vec![history_entry.to_status_change(Some(call))]);
                Input::CommandFinished { call, succeeded: false }
            }
            BackgroundTaskOutcome::FenceDeviceMonitored {
                device,
                interval,
                failure_kind: failure,
            } => {
                return self.record_and_reschedule_fence_device_monitor(device, interval, failure);
            }
            BackgroundTaskOutcome::FenceDevicesTested { results, reply } => {
                self.record_fence_device_tests(&results);
                return drop(reply.send(results));
            }
            BackgroundTaskOutcome::StraySearchFinished { probe_results, elapsed: took } => {
                return self.report_and_reprobe_strays(probe_results, took);
            }
            BackgroundTaskOutcome::AgentExited { .. } => return, // handled by the event loop
            BackgroundTaskOutcome::NodeDownConfirmationChecked {
                history_entry: confirmation,
                verdict,
                reply,
            } => {
                if let Err(error) = verdict {
                    return drop(reply.send(Err(error)));
                }
                let request_id = self.allocate_request_id(Some(reply));
                self.cib_writer.requests_awaiting_disk.insert(request_id);
                let changes = vec![
                    confirmation.to_status_change(None),
                    StatusChange::Fenced { node: confirmation.target },
                ];
                Input::UpdateStatus { request_id, changes }
            }
            BackgroundTaskOutcome::AddressLost(loss) => return self.start_address_repair(loss),
            BackgroundTaskOutcome::AddressRepairFinished { call, loss, succeeded } => {
                self.in_flight_operations.remove(call);
                return self.finish_address_repair(loss, succeeded);
            }
            BackgroundTaskOutcome::MonitorResultChanged {
                key,
                operation,
                result,
                monitor_task_id,
            } => {
                if !self.is_monitor_registered(&key, monitor_task_id) {
                    return;
                }
                self.log_changed_monitor_result(&operation, &result);
                self.running_resources.note_operation_result(&operation, result.rc);
                self.alerts.alert_on_operation_result(&operation, &result);
                // Keep monitoring, because the result may change again.
                self.spawn_recurring_operation(key, &operation, result.rc, None);
                Input::MonitorChanged { operation: Box::new((*operation).clone()), result }
            }
        };
        self.node.step(read_clock(), input);
    }
}
