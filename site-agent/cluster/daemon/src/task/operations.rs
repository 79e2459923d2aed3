//! Executes the coordinator's commands on this node: single and recurring resource operations.

use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::{HeldLease, Input, NodeCommand};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Operation, OperationResult, Task as OperationTask};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::{NodeTask, RecurringKey, TaskOutcome, read_clock};
use crate::guard::{ArmError, ArmReceiver, GuardHandle};
use crate::{actions, ticket_resources};

impl NodeTask {
    pub(super) fn execute_command(&mut self, call: u64, command: NodeCommand) {
        match command {
            NodeCommand::Operation(operation) => self.start_operation(call, Arc::new(*operation)),
            NodeCommand::CancelRecurring { rsc, task, interval_ms: interval } => {
                if let Some(task) =
                    self.recurring_tasks.remove(&RecurringKey { rsc, task, interval_ms: interval })
                {
                    task.abort();
                }
                self.complete_command(call, true);
            }
            NodeCommand::Interrupt { call } => {
                if let Some(rsc) = self.in_flight.cancel(call) {
                    self.resource_agents.executor.cancel_actions(rsc);
                }
            }
            NodeCommand::Leave => {
                self.complete_command(call, true);
                self.node.step(read_clock(), Input::Leave);
            }
        }
    }

    pub(super) fn complete_command(&mut self, call: u64, ok: bool) {
        self.background_tasks.spawn(async move { TaskOutcome::CommandFinished { call, ok } });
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
        self.alerts.track_operation(call, &operation);
        if record.task == OperationTask::Stop {
            self.cancel_recurring(&record.rsc);
        }
        let mut slot = self.in_flight.register(call, &record.rsc, record.task);
        if record.class == "stonith" {
            return self.run_device_operation(call, &operation);
        }
        let key = RecurringKey {
            rsc: record.rsc.clone(),
            task: record.task.to_string(),
            interval_ms: record.interval_ms,
        };
        if record.interval_ms > 0 {
            self.spawn_recurring(key, &operation, record.target_rc);
        }
        self.publish_leases();
        let leases = self.node.held_leases().into_iter();
        let leases: Vec<HeldLease> =
            leases.filter(|h| operation.required_tickets.contains(&h.ticket)).collect();
        self.running.record_scheduled(&operation, !leases.is_empty());
        let deadline = leases.iter().map(|h| h.stop_at).min();
        let (agents, arming) =
            (self.resource_agents.with_tickets(&leases), self.arm_guard(&operation, leases));
        let runtime_dir = self.settings.runtime_dir();
        self.background_tasks.spawn(async move {
            let not_started = |reason: String| actions::build_result(1, None, reason, Duration::ZERO);
            let has_expired = || deadline.is_some_and(|deadline| deadline <= read_clock().monotonic);
            slot.wait_for_predecessors().await;
            let (was_recorded, mut disarmed) = (!arming.is_empty(), false);
            for arming in arming {
                let arming = tokio::select! {
                    () = slot.cancelled() => return TaskOutcome::CommandFinished { call, ok: false },
                    arming = arming => arming,
                };
                let guard_exited = |_| Err(ArmError::GuardUnavailable("the guard has \
                     exited".to_owned()));
                match arming.unwrap_or_else(guard_exited) {
                    Err(ArmError::Disarmed) => disarmed = true,
                    Err(reason) if !has_expired() => {
                        let reason = format!("the resource would run without the node's guard: \
                             {reason}");
                        return TaskOutcome::OperationFinished { call, result: not_started(reason) };
                    }
                    _ => {}
                }
            }
            // A stop that finished after this command arrived has removed the record. Without the
            // record, the guard would not find the resource. The coordinator schedules the start
            // again.
            disarmed |=
                was_recorded && !agents.executor.records().is_under_ticket(&operation.record.rsc);
            if has_expired() || disarmed {
                let reason = "the ticket expired or was released before the operation \
                     started".to_owned();
                let result = OperationResult { exempt_from_fail_count: true, ..not_started(reason) };
                return TaskOutcome::OperationFinished { call, result };
            }
            match ticket_resources::run_operation(&runtime_dir, &agents, &operation, || slot.is_cancelled()).await {
                Some(result) => TaskOutcome::ResourceAgentRan { call, operation, result },
                None => TaskOutcome::CommandFinished { call, ok: false },
            }
        });
    }

    fn cancel_recurring(&mut self, rsc: &str) {
        let keys: Vec<_> =
            self.recurring_tasks.keys().filter(|key| key.rsc == rsc).cloned().collect();
        for key in keys {
            self.recurring_tasks.remove(&key).iter().for_each(AbortHandle::abort);
        }
    }

    /// Clears the history of these resources on this node, so that they are reprobed and no failure
    /// is counted.
    pub(super) fn handle_stopped_by_guard(&mut self, mut resources: Vec<String>) {
        // A resource that has a record again was restarted after the guard stopped it.
        resources.retain(|rsc| !self.resource_agents.executor.records().is_under_ticket(rsc));
        let mut changes = Vec::new();
        for rsc in resources {
            self.raise_alarm(format!("the guard has stopped {rsc}: its lease ran out"));
            self.cancel_recurring(&rsc);
            self.running.remove(&rsc);
            changes.push(StatusChange::DeleteHistory {
                node: self.settings.node.clone(),
                instance: rsc.clone(),
                rsc,
            });
        }
        self.guard.iter_mut().for_each(GuardHandle::disarm_unused_tickets);
        self.submit_status(changes);
    }

    /// Records an operation that starts under tickets, and arms the guard before it begins.
    fn arm_guard(&mut self, operation: &Operation, leases: Vec<HeldLease>) -> Vec<ArmReceiver> {
        let Some(guard) = &mut self.guard else { return Vec::new() };
        if leases.is_empty() {
            return Vec::new();
        }
        if let Err(e) = self
            .resource_agents
            .executor
            .records()
            .assign_tickets(&self.running.pending_record(operation))
        {
            let (sender, receiver) = oneshot::channel();
            let _ = sender.send(Err(ArmError::RecordWriteFailed(e)));
            return vec![receiver];
        }
        leases.into_iter().map(|leases| guard.arm_ticket(leases)).collect()
    }

    pub(super) fn spawn_recurring(
        &mut self,
        key: RecurringKey,
        operation: &Arc<Operation>,
        last_rc: i32,
    ) {
        let (agents, operation) = (self.resource_agents.clone(), Arc::clone(operation));
        let task_key = key.clone();
        let task = self.background_tasks.spawn(async move {
            let result =
                actions::repeat_until_changed(agents, Arc::clone(&operation), last_rc).await;
            TaskOutcome::MonitorChanged { key: task_key, operation, result }
        });
        if let Some(previous) = self.recurring_tasks.insert(key, task) {
            previous.abort();
        }
    }
}
