//! Lets the node and the guard's stop command take turns on the resources under tickets.
//!
//! A resource is recorded before it starts. When a ticket's time is over, the node's process
//! stops the resource, and the guard's `stop-ticket` checks that. It waits a while for the action
//! under way, and then stops whatever is left.
//!
//! A resource agent can hang for ever if another process stops its resource, for example while it
//! waits for a stopped database to follow another. So the node ends its own action in that case.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tierce_executor::emergency::EmergencyStop;
use tierce_executor::record::ResourceRecord;
use tierce_executor::turn;
use tierce_scheduler::{Ending, Operation, Task};
use tokio::time::sleep;

use crate::actions::{self, Agents};
use crate::control::call_node_async;
use crate::error::SiteError;
use crate::limits::{GONE_LOOK, TELL_NODE};
use crate::request::ReportStopped;
use crate::settings::File;

/// The record of the resource that `operation` acts on. A promotion or a demotion gives the record
/// of the promoted role.
pub fn resource_record(operation: &Operation) -> ResourceRecord {
    let params = operation.parameters.iter().filter(|(name, _)| name != "OCF_CHECK_LEVEL");
    ResourceRecord {
        id: operation.record.rsc.clone(),
        agent: actions::agent_name(operation),
        params: params.cloned().collect(),
        tickets: operation.tickets.clone(),
        promoted: matches!(operation.record.task, Task::Promote | Task::Demote),
        active: true,
        sequence: 0,
        stop_timeout: Duration::from_millis(operation.timeout),
        contained: operation.contained,
    }
}

async fn alone(folder: &Path, rsc: &str, patience: Duration) -> Option<impl Sized> {
    let turns = folder.join("turns");
    fs::create_dir_all(&turns).ok()?;
    turn(&turns.join(rsc), patience).await
}

/// The guard's stop command holds this lock until it has probed the resource.
async fn lock_emergency_stop(folder: &Path, rsc: &str, patience: Duration) -> Option<impl Sized> {
    let locks = folder.join("emergency-stops");
    fs::create_dir_all(&locks).ok()?;
    turn(&locks.join(rsc), patience).await
}

/// Runs an operation once for the node's process. `None` if it was cancelled before it began.
pub(crate) async fn run(
    folder: &Path,
    agents: &Agents,
    operation: &Operation,
    is_void: impl Fn() -> bool,
) -> Option<Ending> {
    let record = &operation.record;
    let watched =
        record.task != Task::Monitor && agents.executor.records().is_under_ticket(&record.rsc);
    let patience = Duration::from_millis(operation.timeout);
    let own_turn = if watched { alone(folder, &record.rsc, patience).await } else { None };
    // Check after the wait: a later stop has either run already or is waiting for this one.
    if is_void() {
        return None;
    }
    if !watched {
        return Some(actions::run(agents, operation).await);
    }
    let ending = until_gone(agents, operation).await;
    drop(own_turn);
    // The guard's stop command kills a slow stop of the node, and repeats it. Only the result of
    // that attempt counts, because a failed stop gets the node fenced.
    if record.task == Task::Stop && !operation.succeeded(&ending) {
        let took = Duration::from_millis(ending.took);
        drop(lock_emergency_stop(folder, &record.rsc, patience.saturating_sub(took)).await);
        if !agents.executor.records().is_under_ticket(&record.rsc) {
            return Some(actions::ending(0, None, String::new(), took));
        }
    }
    Some(ending)
}

async fn until_gone(agents: &Agents, operation: &Operation) -> Ending {
    let record = &operation.record;
    let gone = async {
        while record.task == Task::Stop || agents.executor.records().is_under_ticket(&record.rsc) {
            sleep(GONE_LOOK).await;
        }
    };
    tokio::select! {
        biased;
        () = gone => {
            let why = "the node's guard has stopped it: its ticket's time was over";
            let ending = actions::ending(7, None, why.to_owned(), Duration::ZERO);
            Ending { blameless: true, ..ending }
        }
        ending = actions::run(agents, operation) => ending,
    }
}

/// Stops all of a ticket's resources on this node, without the node's process. An action of the
/// node that is under way gets `patience` to finish. The error says what may still run.
pub async fn stop_ticket(file: &File, ticket: &str, patience: Duration) -> Result<(), SiteError> {
    let agents = Agents::resume(file, patience)?;
    let folder = file.runtime_dir();
    let records = agents.executor.records();
    let (all, unreadable) = records.list();
    let (until, env) = (tokio::time::Instant::now() + patience, (*agents.env).clone());
    let mut stop = EmergencyStop::new(&agents.executor, until, env, unreadable)
        .with_probe_budget(patience / 4);
    let (mut stopped, mut locks) = (Vec::new(), Vec::new());
    for record in all.iter().filter(|record| record.has_ticket(ticket)) {
        let patience = until.saturating_duration_since(tokio::time::Instant::now());
        locks.push(lock_emergency_stop(&folder, &record.id, Duration::ZERO).await);
        let _turn = alone(&folder, &record.id, patience).await;
        // The node's process may have stopped it meanwhile.
        if records.get(&record.id, record.promoted) != Ok(None) {
            stopped.push(record.id.clone());
            stop.stop(record.clone()).await;
        }
    }
    let result = stop.confirm().await;
    drop(locks);
    stopped.retain(|id| !records.is_under_ticket(id));
    if !stopped.is_empty() {
        // A frozen node reads it when it wakes. A dead one probes everything at its start.
        let _ = call_node_async(&file.control, ReportStopped(stopped), TELL_NODE).await;
    }
    result.map_err(SiteError::NotStopped)
}
