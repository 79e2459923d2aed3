//! Records what runs under tickets on this node, so that another process can stop it.
//!
//! A resource is noted in /run before it starts. When a ticket's time is over, the node's process
//! stops the resource, and the guard's `stop-ticket` checks that. It waits a while for the action
//! under way, and then stops whatever is left.
//!
//! A resource agent can hang for ever if another process stops its resource, for example while it
//! waits for a stopped database to follow another. So the node ends its own action in that case.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tierce_executor::emergency::{EmergencyStop, StartedBy};
use tierce_executor::record::{self, ResourceRecord, UnreadableRecord};
use tierce_executor::turn;
use tierce_scheduler::{Ending, Operation, Task};
use tierce_sys::fs::AtomicWrite;
use tokio::time::sleep;

use crate::actions::{self, Agents};
use crate::control::call_node_async;
use crate::error::SiteError;
use crate::limits::{GONE_LOOK, TELL_NODE};
use crate::request::ReportStopped;
use crate::settings::File;

/// The folder of notes, and that of locks.
fn places(folder: &Path) -> (PathBuf, PathBuf) {
    (folder.join("under-tickets"), folder.join("turns"))
}

/// The name of a note. A start and a promotion have separate notes, because a promotion can end on
/// its own. No ID contains a colon followed by a letter.
fn name(rsc: &str, promoted: bool) -> String {
    format!("{rsc}{}", if promoted { ":promoted" } else { "" })
}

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
        stop_timeout: Duration::from_millis(operation.timeout),
        contained: operation.contained,
    }
}

/// Notes that something starts under tickets. The note survives this process.
pub(crate) fn note(folder: &Path, operation: &Operation) -> std::io::Result<()> {
    note_since(folder, &resource_record(operation), SystemTime::now())
}

/// The same for what began at this time, which sets the order of stops. Without tickets, the note
/// is removed.
pub(crate) fn note_since(
    folder: &Path,
    record: &ResourceRecord,
    since: SystemTime,
) -> std::io::Result<()> {
    let (notes, _) = places(folder);
    fs::create_dir_all(&notes)?;
    let place = notes.join(name(&record.id, record.promoted));
    if record.tickets.is_empty() {
        return if place.exists() { fs::remove_file(place) } else { Ok(()) };
    }
    AtomicWrite::volatile().modified(since).write(&place, serde_json::to_vec(record)?)
}

/// An action has succeeded; what it ended is forgotten.
pub(crate) fn ended(folder: &Path, rsc: &str, task: Task) {
    let (notes, _) = places(folder);
    // Most run under no ticket.
    if matches!(task, Task::Stop | Task::Demote) {
        let _ = fs::remove_file(notes.join(name(rsc, true)));
    }
    if task == Task::Stop {
        let _ = fs::remove_file(notes.join(name(rsc, false)));
    }
}

/// Whether any of it may run under a ticket.
pub(crate) fn noted(folder: &Path, rsc: &str) -> bool {
    [true, false].iter().any(|promoted| may_exist(&path(folder, rsc, *promoted)))
}

/// The file of the note for a start or a promotion.
pub(crate) fn path(folder: &Path, rsc: &str, promoted: bool) -> PathBuf {
    places(folder).0.join(name(rsc, promoted))
}

fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

fn read(path: &Path) -> Result<Option<(SystemTime, ResourceRecord)>, UnreadableRecord> {
    record::read(path, |text| Ok((fs::metadata(path)?.modified()?, serde_json::from_str(text)?)))
}

/// Removes the unreadable notes of a resource that a probe has found stopped. No stop would
/// follow to remove them.
pub(crate) fn discard_unreadable(folder: &Path, rsc: &str) {
    for path in [true, false].map(|promoted| path(folder, rsc, promoted)) {
        if read(&path).is_err() {
            let _ = fs::remove_file(path); // status reports a note that stays
        }
    }
}

/// The tickets under which a resource runs here.
pub(crate) fn needed(folder: &Path, rsc: &str) -> Result<Vec<String>, UnreadableRecord> {
    Ok(read(&path(folder, rsc, false))?.map(|(_, note)| note.tickets).unwrap_or_default())
}

/// What may run under tickets here and since when, the last one first. An unreadable note may
/// belong to any ticket.
pub(crate) fn dated(folder: &Path) -> (Vec<(SystemTime, ResourceRecord)>, Vec<UnreadableRecord>) {
    let (mut notes, unreadable) = record::read_all(&places(folder).0, read);
    notes.sort_by_key(|(since, _)| std::cmp::Reverse(*since));
    (notes, unreadable)
}

/// Tickets under which something may run here. `None` if that may be any ticket.
pub(crate) fn tickets(folder: &Path) -> Option<BTreeSet<String>> {
    let (notes, unreadable) = dated(folder);
    unreadable.is_empty().then(|| notes.into_iter().flat_map(|(_, note)| note.tickets).collect())
}

async fn alone(folder: &Path, rsc: &str, patience: Duration) -> Option<impl Sized> {
    let (_, turns) = places(folder);
    fs::create_dir_all(&turns).ok()?;
    turn(&turns.join(rsc), patience).await
}

/// The guard's stop command holds this lock while it deals with the resource.
async fn lock_takeover(folder: &Path, rsc: &str, patience: Duration) -> Option<impl Sized> {
    let locks = folder.join("takeovers");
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
    let watched = record.task != Task::Monitor && noted(folder, &record.rsc);
    let patience = Duration::from_millis(operation.timeout);
    let own_turn = if watched { alone(folder, &record.rsc, patience).await } else { None };
    // Check after the wait: a later stop has either run already or is waiting for this one.
    if is_void() {
        return None;
    }
    if !watched {
        return Some(actions::run(agents, operation).await);
    }
    let ending = until_gone(folder, agents, operation).await;
    drop(own_turn);
    // The guard's stop command kills a slow stop of the node, and repeats it. Only the result of
    // that attempt counts, because a failed stop gets the node fenced.
    if record.task == Task::Stop && !operation.succeeded(&ending) {
        let took = Duration::from_millis(ending.took);
        drop(lock_takeover(folder, &record.rsc, patience.saturating_sub(took)).await);
        if !noted(folder, &record.rsc) {
            return Some(actions::ending(0, None, String::new(), took));
        }
    }
    Some(ending)
}

async fn until_gone(folder: &Path, agents: &Agents, operation: &Operation) -> Ending {
    let record = &operation.record;
    let gone = async {
        while record.task == Task::Stop || noted(folder, &record.rsc) {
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
    let (notes, unreadable) = dated(&folder);
    let started_by = StartedBy::Node { probe_budget: patience / 4 };
    let env = (*agents.env).clone();
    let mut stop = EmergencyStop::new(&agents.executor, started_by, env, unreadable);
    let mut stopped = Vec::new();
    let until = tokio::time::Instant::now() + patience;
    for (_, note) in notes.iter().filter(|(_, note)| note.tickets.iter().any(|t| t == ticket)) {
        let patience = until.saturating_duration_since(tokio::time::Instant::now());
        let _takeover = lock_takeover(&folder, &note.id, Duration::ZERO).await;
        let _turn = alone(&folder, &note.id, patience).await;
        if !may_exist(&path(&folder, &note.id, note.promoted)) {
            continue; // the node's process has done it
        }
        if stop.stop_recorded(note).await {
            ended(&folder, &note.id, Task::Stop);
            stopped.push(note.id.clone());
        }
    }
    if !stopped.is_empty() {
        // A frozen node reads it when it wakes. A dead one probes everything at its start.
        let _ = call_node_async(&file.control, ReportStopped(stopped), TELL_NODE).await;
    }
    stop.confirm().await.map_err(SiteError::NotStopped)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(rsc: &str, task: Task, ticket: &str) -> Operation {
        let record = serde_json::json!({
            "node": "a", "node_id": "1", "remote": false, "rsc": rsc, "instance": rsc,
            "class": "ocf",
            "provider": "heartbeat", "agent": "redis", "container": null, "task": task,
            "interval": 0,
            "rc": 0, "target_rc": 0, "ended": null, "extra": [], "digest": null, "now": 0,
        });
        let operation = serde_json::json!({
            "record": record, "parameters": [], "reload": false, "timeout": 20_000, "failure": null,
            "tickets": [ticket],
        });
        serde_json::from_value(operation).unwrap()
    }

    #[test]
    fn what_was_demoted_runs_on_under_no_ticket_or_under_that_of_its_start() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let tickets = |folder| tickets(folder).unwrap();
        note(folder, &operation("db", Task::Promote, "writes")).unwrap();
        assert_eq!(tickets(folder), BTreeSet::from(["writes".to_owned()]));
        ended(folder, "db", Task::Demote);
        assert!(tickets(folder).is_empty() && !noted(folder, "db"));

        note(folder, &operation("db", Task::Start, "site")).unwrap();
        note(folder, &operation("db", Task::Promote, "writes")).unwrap();
        assert_eq!(tickets(folder).len(), 2);
        ended(folder, "db", Task::Demote);
        assert_eq!(tickets(folder), BTreeSet::from(["site".to_owned()]));
        ended(folder, "db", Task::Stop);
        assert!(tickets(folder).is_empty());
    }
}
