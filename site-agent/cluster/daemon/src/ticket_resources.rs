//! Keeps the node process and the guard's stop command from acting on the same resource at once.
//!
//! The node writes a record of each resource under a ticket before starting it. When the ticket's
//! lease expires, the node process stops the resource, and the guard runs `stop-ticket` to verify
//! the stop. That command waits a limited time for the action in progress, and then stops whatever
//! still runs.
//!
//! If the guard stops a resource during one of the node's actions, the node abandons that action.
//! The resource agent could otherwise hang, for example while it waits for the stopped database to
//! begin replicating.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tierce_executor::emergency::EmergencyStop;
use tierce_executor::lock_with_timeout;
use tierce_executor::record::ResourceRecord;
use tierce_scheduler::{Operation, OperationResult, Task};
use tokio::time::sleep;

use crate::actions::{self, ActionExecutor, lock_resource};
use crate::control::call_node_async;
use crate::error::NodeRuntimeError;
use crate::limits::{GUARD_STOP_NOTIFICATION_TIMEOUT, GUARD_STOP_POLL_INTERVAL};
use crate::request::ReportStopped;
use crate::settings::NodeSettings;

/// Builds the record from which the guard can stop the resource that `operation` acts on. The
/// promoted role has a separate record, which is the one returned for a promotion or a demotion.
pub fn resource_record_for_operation(operation: &Operation) -> ResourceRecord {
    let params = operation.parameters.iter().filter(|(name, _)| name != "OCF_CHECK_LEVEL");
    ResourceRecord {
        id: operation.record.rsc.clone(),
        agent: actions::qualified_resource_agent_name(operation),
        params: params.cloned().collect(),
        tickets: operation.required_tickets.clone(),
        promoted: matches!(operation.record.task, Task::Promote | Task::Demote),
        active: true,
        start_sequence: 0,
        stop_timeout: Duration::from_millis(operation.timeout),
        contained: operation.contained,
    }
}

/// Takes the lock that the guard's stop command holds from before it stops `rsc` until it has
/// verified the stop. The node takes it to wait for that result.
async fn acquire_emergency_stop_lock(
    runtime_dir: &Path,
    rsc: &str,
    timeout: Duration,
) -> Option<impl Sized> {
    let locks = runtime_dir.join("emergency-stops");
    fs::create_dir_all(&locks).ok()?;
    lock_with_timeout(&locks.join(rsc), timeout).await
}

/// Runs the operation, or returns `None` if it was cancelled before it began.
///
/// If the resource is under a ticket, every operation but a monitor takes the resource's lock, so
/// that the guard's stop command waits for the operation.
pub(crate) async fn run_operation_unless_cancelled(
    runtime_dir: &Path,
    agents: &ActionExecutor,
    operation: &Operation,
    is_cancelled: impl Fn() -> bool,
) -> Option<OperationResult> {
    let record = &operation.record;
    let is_guarded =
        record.task != Task::Monitor && agents.executor.record_store().is_under_ticket(&record.rsc);
    let timeout = Duration::from_millis(operation.timeout);
    let lock =
        if is_guarded { lock_resource(runtime_dir, &record.rsc, timeout).await } else { None };
    // Cancellation is checked only now, after waiting for the lock, because a stop may have
    // overtaken this operation meanwhile. A stop that comes later waits for the lock.
    if is_cancelled() {
        return None;
    }
    if !is_guarded {
        return Some(actions::run_operation(agents, operation).await);
    }
    let result = run_unless_guard_stops_resource(agents, operation).await;
    drop(lock);
    // The guard's stop command kills a stop that takes too long, and then repeats it. That may be
    // why this stop failed. Wait for the guard's attempt and report success if it worked, because
    // reporting a failed stop would get the node fenced.
    if record.task == Task::Stop && !operation.succeeded(&result) {
        let elapsed = Duration::from_millis(result.duration_ms);
        drop(
            acquire_emergency_stop_lock(runtime_dir, &record.rsc, timeout.saturating_sub(elapsed))
                .await,
        );
        if !agents.executor.record_store().is_under_ticket(&record.rsc) {
            return Some(actions::build_operation_result(0, None, String::new(), elapsed));
        }
    }
    Some(result)
}

async fn run_unless_guard_stops_resource(
    agents: &ActionExecutor,
    operation: &Operation,
) -> OperationResult {
    let record = &operation.record;
    let record_removed = async {
        while record.task == Task::Stop
            || agents.executor.record_store().is_under_ticket(&record.rsc)
        {
            sleep(GUARD_STOP_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = record_removed => {
            let reason = "stopped by the node's guard: the ticket's lease expired";
            let result =
                actions::build_operation_result(7, None, reason.to_owned(), Duration::ZERO);
            OperationResult { exempt_from_fail_count: true, ..result }
        }
        result = actions::run_operation(agents, operation) => result,
    }
}

/// Stops all of a ticket's resources on this node, independently of the node process. An action
/// that the node has in progress gets `timeout` to finish.
///
/// # Errors
///
/// Fails if the executor cannot be set up, or a stop cannot be confirmed. The error then names what
/// may still be running.
pub async fn stop_ticket_resources(
    settings: &NodeSettings,
    ticket: &str,
    timeout: Duration,
) -> Result<(), NodeRuntimeError> {
    let agents = ActionExecutor::resume_after_restart(settings, timeout)?;
    let runtime_dir = settings.runtime_dir();
    let records = agents.executor.record_store();
    let (readable, unreadable) = records.list();
    let (deadline, env) =
        (tokio::time::Instant::now() + timeout, (*agents.resource_agent_env).clone());
    let mut stop = EmergencyStop::new(&agents.executor, deadline, env, unreadable)
        .with_probe_budget(timeout / 4);
    let (mut stopped, mut locks) = (Vec::new(), Vec::new());
    for record in readable.iter().filter(|record| record.has_ticket(ticket)) {
        let timeout = deadline.saturating_duration_since(tokio::time::Instant::now());
        locks.push(acquire_emergency_stop_lock(&runtime_dir, &record.id, Duration::ZERO).await);
        let _lock = lock_resource(&runtime_dir, &record.id, timeout).await;
        // The node process may have stopped the resource while this command waited for the lock.
        if records.get(&record.id, record.promoted) != Ok(None) {
            stopped.push(record.id.clone());
            stop.attempt_first_stop(record.clone()).await;
        }
    }
    let result = stop.confirm().await;
    drop(locks);
    stopped.retain(|id| !records.is_under_ticket(id));
    if !stopped.is_empty() {
        // Failing to notify the node process is harmless: a frozen one reads the report when it
        // resumes, and a dead one probes every resource when it restarts.
        let _ = call_node_async(
            &settings.control_socket,
            ReportStopped(stopped),
            GUARD_STOP_NOTIFICATION_TIMEOUT,
        )
        .await;
    }
    result.map_err(NodeRuntimeError::ResourcesNotStopped)
}
