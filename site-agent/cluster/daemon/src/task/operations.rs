//! Executes the coordinator's commands on this node: single and recurring resource operations.

use std::sync::Arc;
use std::time::Duration;

use tierce_cib::views::orphans::is_ticket_orphan;
use tierce_coordinator::{HeldLease, Input, NodeCommand};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Operation, OperationResult, Task as OperationTask};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::address_repair::{AddressLoss, monitored_address, reports_missing_address};
use super::{BackgroundTaskOutcome, NodeTask, RecurringOperationKey, read_clock};
use crate::findings::find_node_state;
use crate::guard::{ArmError, ArmResultReceiver, GuardHandle};
use crate::interfaces::wait_for_address_removal;
use crate::{actions, ticket_resources};

impl NodeTask {
    pub(super) fn execute_coordinator_command(&mut self, call: u64, command: NodeCommand) {
        match command {
            NodeCommand::Operation(operation) => self.start_operation(call, Arc::new(*operation)),
            NodeCommand::CancelRecurring { rsc, task, interval_ms: interval } => {
                if let Some(task) = self.recurring_operation_tasks.remove(&RecurringOperationKey {
                    rsc,
                    task,
                    interval_ms: interval,
                }) {
                    task.abort();
                }
                self.queue_command_result(call, true);
            }
            NodeCommand::Interrupt { call } => {
                if let Some(rsc) = self.in_flight_operations.cancel(call) {
                    self.action_executor.executor.cancel_actions(rsc);
                }
            }
            NodeCommand::Leave => {
                self.queue_command_result(call, true);
                self.publish_resources_left_running();
                self.node.step(read_clock(), Input::Leave);
            }
        }
    }

    pub(super) fn queue_command_result(&mut self, call: u64, ok: bool) {
        self.background_tasks
            .spawn(async move { BackgroundTaskOutcome::CommandFinished { call, succeeded: ok } });
    }

    fn start_operation(&mut self, call: u64, operation: Arc<Operation>) {
        let record = &operation.record;
        tracing::debug!(
            call,
            rsc = record.rsc,
            task = record.task.as_str(),
            record.interval_ms,
            "ordered"
        );
        self.stray_search.abort();
        self.alerts.track_pending_operation(call, &operation);
        if record.task == OperationTask::Stop {
            self.cancel_recurring_operations(&record.rsc);
            // The coordinator knows nothing of a repair, so it would not interrupt one.
            if self.resources_under_repair.remove(&record.rsc) {
                self.action_executor.executor.cancel_actions(&record.rsc);
            }
        }
        let mut slot = self.in_flight_operations.register(call, &record.rsc, record.task);
        if record.class == "stonith" {
            return self.run_fence_device_operation(call, &operation);
        }
        let key = RecurringOperationKey {
            rsc: record.rsc.clone(),
            task: record.task.to_string(),
            interval_ms: record.interval_ms,
        };
        if operation.start_delay_ms > 0 {
            // The plan does not wait for a delayed monitor. It counts as passed until it has run.
            let (rc, delay) = (record.target_rc, Duration::from_millis(operation.start_delay_ms));
            self.spawn_recurring_operation(key, &operation, rc, Some(delay));
            let result = actions::build_operation_result(rc, None, String::new(), Duration::ZERO);
            self.background_tasks
                .spawn(async move { BackgroundTaskOutcome::OperationFinished { call, result } });
            return;
        }
        if record.interval_ms > 0 {
            self.spawn_recurring_operation(key, &operation, record.target_rc, None);
        }
        self.publish_leases_to_kernel();
        let leases = self.node.held_leases().into_iter();
        let leases: Vec<HeldLease> =
            leases.filter(|h| operation.required_tickets.contains(&h.ticket)).collect();
        self.running_resources.note_scheduled_operation(&operation, !leases.is_empty());
        let deadline = leases.iter().map(|h| h.stop_at).min();
        let (action_executor, arming) = (
            self.action_executor.with_held_leases(&leases),
            self.arm_guard_for_operation(&operation, leases),
        );
        let runtime_dir = self.settings.runtime_dir();
        let is_ocf_orphan_stop = record.task == OperationTask::Stop
            && record.class == "ocf"
            && find_node_state(self.node.cib(), &record.node).is_some_and(|state| {
                state
                    .descendants()
                    .any(|e| e.id() == Some(record.rsc.as_str()) && is_ticket_orphan(e))
            });
        self.background_tasks.spawn(async move {
            let not_started =
                |reason: String| actions::build_operation_result(1, None, reason, Duration::ZERO);
            let has_expired =
                || deadline.is_some_and(|deadline| deadline <= read_clock().monotonic);
            slot.wait_for_earlier_activations().await;
            // An orphan's history can outlast a reboot, or a stop by the guard. Its parameters have
            // then gone with its record, so the agent's stop could fail and get this node fenced.
            if is_ocf_orphan_stop
                && action_executor.executor.record_store().get(&operation.record.rsc, false)
                    == Ok(None)
                && !action_executor.executor.record_store().is_under_ticket(&operation.record.rsc)
            {
                let result =
                    actions::build_operation_result(0, None, String::new(), Duration::ZERO);
                return BackgroundTaskOutcome::ResourceAgentRan { call, operation, result };
            }
            let (was_recorded, mut disarmed) = (!arming.is_empty(), false);
            for arming in arming {
                let arming = tokio::select! {
                    () = slot.wait_until_cancelled() => {
                        return BackgroundTaskOutcome::CommandFinished { call, succeeded: false };
                    }
                    arming = arming => arming,
                };
                let guard_exited =
                    |_| Err(ArmError::GuardUnavailable("the guard has exited".to_owned()));
                match arming.unwrap_or_else(guard_exited) {
                    Err(ArmError::Disarmed) => disarmed = true,
                    Err(reason) if !has_expired() => {
                        let reason =
                            format!("the resource would run without the node's guard: {reason}");
                        return BackgroundTaskOutcome::OperationFinished {
                            call,
                            result: not_started(reason),
                        };
                    }
                    _ => {}
                }
            }
            // A stop that finished in the meantime may have removed the resource's record. The
            // operation must not run then, because the guard would not find the resource. The
            // coordinator will schedule it again.
            disarmed |= was_recorded
                && !action_executor.executor.record_store().is_under_ticket(&operation.record.rsc);
            if has_expired() || disarmed {
                let reason =
                    "the ticket expired or was released before the operation started".to_owned();
                let result =
                    OperationResult { exempt_from_fail_count: true, ..not_started(reason) };
                return BackgroundTaskOutcome::OperationFinished { call, result };
            }
            match ticket_resources::run_operation_unless_cancelled(
                &runtime_dir,
                &action_executor,
                &operation,
                || slot.is_cancelled(),
            )
            .await
            {
                Some(result) => BackgroundTaskOutcome::ResourceAgentRan { call, operation, result },
                None => BackgroundTaskOutcome::CommandFinished { call, succeeded: false },
            }
        });
    }

    fn cancel_recurring_operations(&mut self, rsc: &str) {
        let keys: Vec<_> =
            self.recurring_operation_tasks.keys().filter(|key| key.rsc == rsc).cloned().collect();
        for key in keys {
            self.recurring_operation_tasks.remove(&key).iter().for_each(AbortHandle::abort);
        }
    }

    pub(super) fn reprobe_resources_stopped_by_guard(&mut self, mut resources: Vec<String>) {
        // Skip a resource that is recorded under a ticket again, because it has been restarted
        // since the guard stopped it.
        resources.retain(|rsc| !self.action_executor.executor.record_store().is_under_ticket(rsc));
        let mut changes = Vec::new();
        for rsc in resources {
            self.raise_alarm(format!("the guard has stopped {rsc}: its lease ran out"));
            self.running_resources.remove(&rsc);
            self.cancel_recurring_operations(&rsc);
            let (node, instance) = (self.settings.node.clone(), rsc.clone());
            changes.push(StatusChange::DeleteHistoryAfterStop { node, rsc, instance });
        }
        self.guard.iter_mut().for_each(GuardHandle::disarm_unused_tickets);
        self.submit_status_changes(changes);
    }

    /// Clears the history of these resources on this node, so that they are reprobed and no failure
    /// is counted.
    pub(super) fn reprobe_resources(&mut self, resources: Vec<String>) {
        let mut changes = Vec::new();
        for rsc in resources {
            self.cancel_recurring_operations(&rsc);
            changes.push(StatusChange::DeleteHistory {
                node: self.settings.node.clone(),
                instance: rsc.clone(),
                rsc,
            });
        }
        self.submit_status_changes(changes);
    }

    /// Writes the resource's record with its tickets, and asks the guard to enforce each lease. The
    /// operation must not begin until all returned receivers report success.
    fn arm_guard_for_operation(
        &mut self,
        operation: &Operation,
        leases: Vec<HeldLease>,
    ) -> Vec<ArmResultReceiver> {
        let Some(guard) = &mut self.guard else { return Vec::new() };
        if leases.is_empty() {
            return Vec::new();
        }
        if let Err(e) = self
            .action_executor
            .executor
            .record_store()
            .assign_tickets(&self.running_resources.resource_record_before_operation(operation))
        {
            let (sender, receiver) = oneshot::channel();
            let _ = sender.send(Err(ArmError::RecordWriteFailed(e)));
            return vec![receiver];
        }
        leases.into_iter().map(|leases| guard.arm_ticket(leases)).collect()
    }

    /// False if the monitor has been cancelled or replaced. Its task may have ended just before.
    pub(super) fn is_monitor_registered(
        &self,
        key: &RecurringOperationKey,
        task: tokio::task::Id,
    ) -> bool {
        self.recurring_operation_tasks.get(key).is_some_and(|current| current.id() == task)
    }

    pub(super) fn spawn_recurring_operation(
        &mut self,
        key: RecurringOperationKey,
        operation: &Arc<Operation>,
        last_rc: i32,
        first_delay: Option<Duration>,
    ) {
        let (action_executor, operation) = (self.action_executor.clone(), Arc::clone(operation));
        let task_key = key.clone();
        let task = self.background_tasks.spawn(async move {
            let (key, monitor_task_id) = (task_key, tokio::task::id());
            let change = actions::repeat_until_result_changes(
                action_executor,
                Arc::clone(&operation),
                last_rc,
                first_delay,
            );
            let result =
                if let Some(address) = monitored_address(&operation).filter(|_| last_rc == 0) {
                    let monitor_result = tokio::select! {
                        result = change => Some(result),
                        Ok(()) = wait_for_address_removal(address) => None,
                    };
                    match monitor_result {
                        Some(result) if !reports_missing_address(&result) => result,
                        monitor_result => {
                            return BackgroundTaskOutcome::AddressLost(AddressLoss {
                                address,
                                key,
                                monitor: operation,
                                monitor_result,
                                monitor_task_id,
                            });
                        }
                    }
                } else {
                    change.await
                };
            BackgroundTaskOutcome::MonitorResultChanged { key, operation, result, monitor_task_id }
        });
        if let Some(previous) = self.recurring_operation_tasks.insert(key, task) {
            previous.abort();
        }
    }
}
