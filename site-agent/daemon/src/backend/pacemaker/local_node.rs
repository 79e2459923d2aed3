//! This node of a Pacemaker cluster: what may run here, and how to stop it if the cluster is too
//! slow.
//!
//! Pacemaker starts no new operation while another is under way, even one of another service. A
//! lease does not wait for that. So when half the time has passed, this node stops what is still
//! active, using the same resource agents as Pacemaker. It writes the stop instructions to disk
//! before anything may start, in case Pacemaker does not answer later.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tierce_executor::emergency::{EmergencyStop, StartedBy};
use tierce_executor::record::{self, ResourceRecord};
use tierce_executor::{Executor, Settings};
use tierce_scheduler::End;
use tierce_sys::fs::AtomicWrite;
use tokio::process::Command;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::cib::attribute;
use super::{BackendError, call, ends};
use crate::backend::limits::{CLUSTER_ANSWER, CLUSTER_LOOK};
use crate::processes;

// Pacemaker's exit codes, as `crm_error --exit --list --name` names them.
const CRM_EX_CONFIG: i32 = 78;
const CRM_EX_NOSUCH: i32 = 105;

/// The resources that may run under one ticket on this node, in the order of their stops.
#[derive(Serialize, Deserialize)]
struct Dependents {
    /// This node's name in the cluster. It is empty if there are no resources.
    node: String,
    resources: Vec<ResourceRecord>,
}

impl Dependents {
    fn new(ticket: &str, ends: &[End]) -> Self {
        let node = ends.first().map(|end| end.operation.record.node.clone()).unwrap_or_default();
        let record = |end: &End| ResourceRecord {
            active: end.active,
            tickets: vec![ticket.to_owned()],
            contained: None,
            ..tierce_cluster::resource_record(&end.operation)
        };
        Self { node, resources: ends.iter().map(record).collect() }
    }
}

/// What ends under a ticket here, last known.
fn record_path(data: &Path, ticket: &str) -> PathBuf {
    data.join("pacemaker").join(format!("{}.json", ticket.replace('/', "%")))
}

/// Atomically writes the instructions for stopping a ticket's dependents on this node.
pub(super) fn write_record(data: &Path, ticket: &str, ends: &[End]) -> std::io::Result<()> {
    let place = record_path(data, ticket);
    let text = serde_json::to_vec(&Dependents::new(ticket, ends))?;
    if fs::read(&place).is_ok_and(|old| old == text) {
        return Ok(());
    }
    place.parent().map_or(Ok(()), fs::create_dir_all)?;
    AtomicWrite::volatile().write(&place, text)
}

/// The file that exists if this node has stopped a ticket's dependents without Pacemaker.
fn ended(runtime_dir: &Path, ticket: &str) -> PathBuf {
    runtime_dir.join(format!("tierce-{}.ended", ticket.replace('/', "%")))
}

/// A missing record proves nothing here: Pacemaker may have run resources before Tierce came.
fn read_record(data: &Path, ticket: &str) -> Result<Dependents, BackendError> {
    let parse = |text: &str| Ok(serde_json::from_str(text)?);
    record::read(&record_path(data, ticket), parse)?.ok_or(BackendError::NoRecord)
}

/// Lets dependents of a ticket run on this node.
pub(super) async fn allow(
    data: &Path,
    runtime_dir: &Path,
    ticket: &str,
    until: Instant,
) -> Result<(), BackendError> {
    let ends = ends(ticket, until).await?;
    let (directory, name) = (data.to_owned(), ticket.to_owned());
    let write = move || write_record(&directory, &name, &ends).map(|()| ends);
    let ends = spawn_blocking(write).await?.map_err(BackendError::RecordNotWritten)?;
    // The failures that Pacemaker has recorded since then would keep the service off this node.
    if fs::remove_file(ended(runtime_dir, ticket)).is_ok() {
        forget_failures(&ends).await;
    }
    let name = attribute(ticket);
    call("attrd_updater", &["--name", &name, "--update", "yes"], until).await?;
    Ok(())
}

/// Whether dependents of a ticket may run on this node.
pub(super) async fn is_allowed(ticket: &str, until: Instant) -> Result<bool, BackendError> {
    // Without `--node`, Pacemaker 2.1.5 prints the values of all nodes.
    let query = ["--name", &attribute(ticket), "--query", "--node", "localhost"];
    match call("attrd_updater", &query, until).await {
        Ok(output) => Ok(output.contains("value=\"yes\"")),
        // An attribute that was never set yields either code, depending on Pacemaker's version.
        Err(BackendError::CommandFailed { code: Some(CRM_EX_CONFIG | CRM_EX_NOSUCH), .. }) => {
            Ok(false)
        }
        Err(why) => Err(why),
    }
}

/// How long Pacemaker gets to end something, and what is done then.
#[derive(Clone, Copy, Debug)]
pub(super) struct StopDeadlines {
    /// From then on the lease does not allow to wait for Pacemaker.
    pub(super) by: Instant,
    pub(super) until: Instant,
}

/// Ends it here. Of the time between `by` and `until` Pacemaker gets half.
pub(super) async fn end(
    data: &Path,
    runtime_dir: &Path,
    ticket: &str,
    ocf_root: Option<&Path>,
    StopDeadlines { by, until }: StopDeadlines,
) -> Result<(), BackendError> {
    let closed = call("attrd_updater", &["--name", &attribute(ticket), "--delete"], until).await;
    let force = by < until;
    let gently = if force { by + (until - by) / 2 } else { until };
    let mut left = read_record(data, ticket);
    loop {
        match ends(ticket, gently).await {
            Ok(ends) if !ends.iter().any(|end| end.active) => return closed.map(drop),
            Ok(ends) => left = Ok(Dependents::new(ticket, &ends)),
            Err(why) if !force && pacemaker_is_running() => return Err(why),
            Err(_) => break,
        }
        if Instant::now() + CLUSTER_LOOK > gently {
            break;
        }
        sleep(CLUSTER_LOOK).await;
    }
    let left = left?;
    let active = || left.resources.iter().filter(|record| record.active);
    if !force && pacemaker_is_running() {
        return Err(BackendError::StopPending(active().map(|record| record.id.clone()).collect()));
    }
    stop(&left, ocf_root, until).await?;
    if let Err(e) = fs::write(ended(runtime_dir, ticket), "") {
        tracing::warn!("Pacemaker will count as a failure that {ticket} was ended here: {e}");
    }
    // Otherwise Pacemaker shows it as running until it gets round to it. The lease cannot wait.
    for record in active() {
        let mut cleanup = Command::new("crm_resource");
        cleanup.args(["--cleanup", "--resource", &record.id, "--node", &left.node]);
        cleanup.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        #[expect(clippy::disallowed_methods, reason = "the cleanup may outlive this process")]
        if let Err(e) = cleanup.spawn() {
            tracing::warn!("crm_resource: {e}");
        }
    }
    // If Pacemaker runs and has missed that change, it could start the resources again.
    closed.map(drop).or_else(|why| if pacemaker_is_running() { Err(why) } else { Ok(()) })
}

/// Whether Pacemaker's controller runs on this node. It is true if that is unknown.
pub(super) fn pacemaker_is_running() -> bool {
    // Any user can give a process this name, and a false match would make a stop fail.
    // A lookup through NSS could wait for a directory server that the partition has cut off.
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = passwd.lines().find_map(|line| line.strip_prefix("hacluster:"));
    let cluster_uid = entry.and_then(|entry| entry.split(':').nth(1)?.parse::<u32>().ok());
    let is_trusted = |uid| uid == 0 || cluster_uid.is_none_or(|known| known == uid);
    processes::may_exist("pacemaker-contr", is_trusted)
}

/// Stops the resources without Pacemaker. One that must wait for another (a file system in use) is
/// tried again.
async fn stop(
    Dependents { node, resources }: &Dependents,
    ocf_root: Option<&Path>,
    until: Instant,
) -> Result<(), BackendError> {
    if resources.is_empty() {
        return Ok(());
    }
    let names: BTreeSet<&str> = resources.iter().map(|record| &*record.id).collect();
    for group in processes::starts_of(&names) {
        tracing::warn!(group, "a start under a ticket whose time is over: killed");
        let _ = killpg(Pid::from_raw(group), Signal::SIGKILL); // gone already is as good
    }
    let mut settings = Settings { runtime_unit_dir: None, ..Settings::new(node) };
    if let Some(root) = ocf_root {
        root.clone_into(&mut settings.ocf_root);
    }
    let executor = Executor::new(settings)?;
    let started_by = StartedBy::Pacemaker { deadline: until };
    let mut stop = EmergencyStop::new(&executor, started_by, BTreeMap::new(), Vec::new());
    for record in resources {
        stop.stop_recorded(record).await;
    }
    Ok(stop.confirm().await?)
}

/// Clears the failures that Pacemaker records when a resource stops behind its back. They are the
/// fault of neither the resource nor the node.
async fn forget_failures(ends: &[End]) {
    for end in ends {
        let record = &end.operation.record;
        let words = ["--cleanup", "--resource", &record.rsc, "--node", &record.node];
        if let Err(why) = call("crm_resource", &words, Instant::now() + CLUSTER_ANSWER).await {
            tracing::warn!("{why}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_record_leaves_nothing_to_stop_but_a_missing_one_proves_nothing() {
        let data = tempfile::tempdir().unwrap();
        assert!(matches!(read_record(data.path(), "web"), Err(BackendError::NoRecord)));
        write_record(data.path(), "web", &[]).unwrap();
        stop(&read_record(data.path(), "web").unwrap(), None, Instant::now()).await.unwrap();
    }

    #[tokio::test]
    async fn an_unreadable_note_is_no_proof_of_a_stop_while_pacemaker_is_silent() {
        let data = tempfile::tempdir().unwrap();
        let (data, ticket) = (data.path(), "unreadable-note");
        write_record(data, ticket, &[]).unwrap();
        fs::write(record_path(data, ticket), "[{").unwrap();
        let until = Instant::now();
        let deadlines = StopDeadlines { by: until - CLUSTER_LOOK, until };
        let error = end(data, data, ticket, None, deadlines).await.unwrap_err().to_string();
        assert!(error.contains("unreadable-note.json"), "{error}");
    }
}
