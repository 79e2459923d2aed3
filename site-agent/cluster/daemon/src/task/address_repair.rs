//! Restores the address of an `IPaddr2` resource after another program has removed it.
//!
//! Network managers delete the addresses that they do not know when they restart. A failed monitor
//! would then restart everything that depends on the address. So the node first repeats the
//! resource's `start`, and reports a failure only if that does not help.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::Role;
use tierce_executor::Status;
use tierce_reconciler::{Repair, RepairSubject};
use tierce_scheduler::{Operation, OperationResult, PreparedCluster, Task};

use super::{BackgroundTaskOutcome, NodeTask, RecurringOperationKey, read_clock};
use crate::findings::ADDRESS_AGENT_TYPES;
use crate::ticket_resources::run_operation_unless_cancelled;

/// An address that vanishes more often within as many monitor intervals is left to the scheduler.
const MAX_REPAIR_ATTEMPTS: u32 = 3;

/// Ends a recurring monitor. The monitor stays registered, and resumes after the repair.
pub(super) struct AddressLoss {
    pub(super) address: IpAddr,
    pub(super) key: RecurringOperationKey,
    pub(super) monitor: Arc<Operation>,
    /// Set if the monitor has noticed the loss, and not the kernel's notification.
    pub(super) monitor_result: Option<OperationResult>,
    pub(super) monitor_task_id: tokio::task::Id,
}

/// Returns the address that `monitor` expects on this node.
pub(super) fn monitored_address(monitor: &Operation) -> Option<IpAddr> {
    let record = &monitor.record;
    if record.target_rc != 0 || !ADDRESS_AGENT_TYPES.contains(&record.agent.as_str()) {
        return None;
    }
    monitor.parameters.iter().find(|(name, _)| name == "ip")?.1.parse().ok()
}

pub(super) fn reports_missing_address(result: &OperationResult) -> bool {
    result.execution_status.is_none() && result.rc == Status::NotRunning.ocf_code()
}

impl NodeTask {
    pub(super) fn start_address_repair(&mut self, loss: AddressLoss) {
        let Some(start) = self.plan_address_repair(&loss) else {
            return self.resume_monitor(loss, Some(Duration::ZERO));
        };
        let window = Duration::from_millis(loss.key.interval_ms) * MAX_REPAIR_ATTEMPTS;
        self.address_repair_attempts.push((loss.address, read_clock().monotonic + window));
        let mut leases = self.node.held_leases();
        leases.retain(|lease| start.required_tickets.contains(&lease.ticket));
        let call = self.allocate_local_call_id();
        let slot = self.in_flight_operations.register(call, &start.record.rsc, Task::Start);
        self.resources_under_repair.insert(loss.key.rsc.clone());
        let executor = self.action_executor.with_held_leases(&leases);
        let needs_record = self.guard.is_some() && !leases.is_empty();
        let runtime_dir = self.settings.runtime_dir();
        self.background_tasks.spawn(async move {
            // The guard removes the record when it stops the resource.
            let has_record = || executor.executor.record_store().is_under_ticket(&start.record.rsc);
            let is_cancelled = || {
                slot.is_cancelled()
                    || leases.iter().any(|lease| lease.stop_at <= read_clock().monotonic)
                    || needs_record && !has_record()
            };
            let result =
                run_operation_unless_cancelled(&runtime_dir, &executor, &start, is_cancelled).await;
            let succeeded = result.is_some_and(|result| start.succeeded(&result));
            BackgroundTaskOutcome::AddressRepairFinished { call, loss, succeeded }
        });
    }

    /// Returns the `start` to repeat, if the cluster still wants the resource on this node.
    fn plan_address_repair(&mut self, loss: &AddressLoss) -> Option<Operation> {
        let (rsc, now) = (&loss.key.rsc, read_clock());
        self.address_repair_attempts.retain(|(_, expiry)| now.monotonic < *expiry);
        let attempts = self.address_repair_attempts.iter().filter(|(ip, _)| *ip == loss.address);
        if attempts.count() >= MAX_REPAIR_ATTEMPTS as usize
            || !self.is_monitor_registered(&loss.key, loss.monitor_task_id)
            || self.node.role() == Role::Joining
            || !self.ring_view.as_ref()?.quorum.quorate
            || self.in_flight_operations.has_non_monitor_operation(rsc)
        {
            return None;
        }
        // A monitor outlives a deleted history, after which the resource may start elsewhere.
        let mut doc = self.node.cib().clone();
        let cluster = PreparedCluster::from_cib(&mut doc, now.wall).ok()?;
        if !cluster.allows_local_repair(&loss.monitor.record) {
            return None;
        }
        let mut start = (*loss.monitor).clone();
        (start.record.task, start.record.interval_ms) = (Task::Start, 0);
        start.required_tickets = cluster.into_configured_resources().remove(rsc)?.start_tickets;
        self.node.tickets_allow_operation(&start, now.monotonic)?.then_some(start)
    }

    pub(super) fn finish_address_repair(&mut self, loss: AddressLoss, succeeded: bool) {
        self.resources_under_repair.remove(&loss.key.rsc);
        if !succeeded {
            // The interface may be back before the next monitor, which tries again.
            return self.resume_monitor(loss, None);
        }
        let repair = Repair { subject: RepairSubject::Address(loss.address), tickets: Vec::new() };
        self.raise_alarm(repair.to_string());
        self.record_repair(repair);
        self.resume_monitor(AddressLoss { monitor_result: None, ..loss }, Some(Duration::ZERO));
    }

    /// Reports the failure that the monitor has found, or else runs it again after `first_delay`.
    fn resume_monitor(&mut self, loss: AddressLoss, first_delay: Option<Duration>) {
        let AddressLoss { key, monitor: operation, monitor_result, monitor_task_id, .. } = loss;
        if let Some(result) = monitor_result {
            self.handle_task_outcome(BackgroundTaskOutcome::MonitorResultChanged {
                key,
                operation,
                result,
                monitor_task_id,
            });
        } else if self.is_monitor_registered(&key, monitor_task_id) {
            self.spawn_recurring_operation(key, &operation, 0, first_delay);
        }
    }
}
