//! This node of a Pacemaker cluster: what may run here, and how to stop it if the cluster is too
//! slow.
//!
//! Pacemaker starts no new operation while another is under way, even one of another service. A
//! lease does not wait for that. So when half the time has passed, this node stops what is still
//! active, using the same resource agents as Pacemaker.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tierce_executor::emergency::EmergencyStop;
use tierce_executor::inventory::is_foreign_unit;
use tierce_executor::record::{ResourceRecord, UnreadableRecord};
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cib::attribute;
use super::dependents::{Dependents, ON_NODE, to_records};
use super::{BackendError, call, ends, read_cluster};
use crate::backend::limits::{CLUSTER_ANSWER, CLUSTER_LOOK};
use crate::processes;

// Pacemaker's exit codes, as `crm_error --exit --list --name` names them.
const CRM_EX_CONFIG: i32 = 78;
const CRM_EX_NOSUCH: i32 = 105;

/// This node has stopped the ticket's dependents without Pacemaker.
const ENDED: &str = "ended";

/// Lets dependents of a ticket run on this node. Pacemaker learns it last, so systemd skips none
/// of its starts.
pub(super) async fn allow(
    dependents: &Arc<Dependents>,
    ticket: &str,
    until: Instant,
) -> Result<(), BackendError> {
    let tickets = loop {
        match dependents.tickets_with(ticket) {
            Some(tickets) => break tickets,
            None if Instant::now() >= until => return Err(BackendError::NotObserved),
            // This fails at once if Pacemaker is down.
            None => drop(super::node(until).await?),
        }
        sleep(CLUSTER_LOOK).await;
    };
    read_cluster(dependents, tickets, until).await?;
    dependents.open(ticket).await?;
    // The failures that Pacemaker has recorded since then would keep the service off this node.
    if fs::remove_file(dependents.marker(ticket, ENDED)).is_ok() {
        for record in dependents.recorded(ticket).0 {
            let until = Instant::now() + CLUSTER_ANSWER;
            if let Err(error) = call("crm_resource", &cleanup_arguments(&record), until).await {
                tracing::warn!("{error}");
            }
        }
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

/// Ends the ticket's dependents on this node. `Ok` proves that none runs or can start.
pub(super) async fn end(
    dependents: &Dependents,
    ticket: &str,
    StopDeadlines { by, until }: StopDeadlines,
) -> Result<(), BackendError> {
    let share = |divisor: u32| by.min(until) + until.saturating_duration_since(by) / divisor;
    dependents.close(ticket);
    let (mut records, mut unreadable) = dependents.recorded(ticket);
    let is_unit = |record: &ResourceRecord| is_foreign_unit(&record.agent);
    // Units are killed halfway, so their stops cannot wait until then.
    let patience = if records.iter().any(is_unit) { by.min(until) } else { share(2) };

    let name = attribute(ticket);
    let arguments = ["--name", &name, "--delete"];
    let mut withdrawal = pin!(call("attrd_updater", &arguments, until));
    let mut withdrawn = timeout_at(share(8), &mut withdrawal).await.ok();
    let (mut is_listed, mut is_idle) = (!records.is_empty(), false);
    let may_wait = || by >= until && pacemaker_is_running();
    while withdrawn.is_some() && Instant::now() < patience {
        let ends = match ends(ticket, patience).await {
            Ok(ends) => ends,
            Err(error) if may_wait() => return Err(error),
            Err(_) => break,
        };
        (is_listed, is_idle) = (true, !ends.iter().any(|end| end.active));
        // The CIB does not list a deleted unit.
        let listed = to_records(&BTreeMap::from([(ticket.to_owned(), ends)]));
        records.retain(|old| is_unit(old) && listed.iter().all(|new| new.id != old.id));
        records.extend(listed);
        unreadable.clear();
        if is_idle || Instant::now() + CLUSTER_LOOK > patience {
            break;
        }
        sleep(CLUSTER_LOOK).await;
    }
    let active: Vec<_> = records.iter().filter(|record| record.active).cloned().collect();
    let still_active = || active.iter().map(|record| record.id.clone()).collect();
    if is_idle {
        // Pacemaker's word does not cover a unit's sockets, its leftovers or a start by hand.
        records.retain(is_unit);
    } else if may_wait() {
        return Err(BackendError::StopPending(still_active()));
    } else if !is_listed && !dependents.was_ever_listed(ticket) {
        return Err(BackendError::NoRecord);
    } else if let Err(e) = fs::write(dependents.marker(ticket, ENDED), "") {
        tracing::warn!("Pacemaker will count as a failure that {ticket} was ended here: {e}");
    }
    let late_withdrawal = async {
        if withdrawn.is_none() {
            tokio::select! {
                biased;
                result = withdrawal => withdrawn = Some(result),
                () = sleep_until(share(2).max(Instant::now() + CLUSTER_LOOK)) => {}
            }
        }
    };
    let stop = Box::pin(stop(dependents, records, unreadable, late_withdrawal, until));
    timeout_at(until, stop).await.map_err(|_| BackendError::StillActive(still_active()))??;
    // Otherwise Pacemaker shows it as running until it gets round to it. The lease cannot wait.
    for record in &active {
        let mut cleanup = Command::new("crm_resource");
        cleanup.args(cleanup_arguments(record));
        cleanup.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        #[expect(clippy::disallowed_methods, reason = "the cleanup may outlive this process")]
        if let Err(e) = cleanup.spawn() {
            tracing::warn!("crm_resource: {e}");
        }
    }
    // If Pacemaker runs and has missed the withdrawal, it could start the resources again.
    match withdrawn.unwrap_or(Err(BackendError::CommandTimeout("attrd_updater"))) {
        Err(error) if is_idle || pacemaker_is_running() => Err(error),
        _ => Ok(()),
    }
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

/// Stops the resources without Pacemaker. Their probes wait for the attribute's `withdrawal`.
async fn stop(
    dependents: &Dependents,
    records: Vec<ResourceRecord>,
    unreadable: Vec<UnreadableRecord>,
    withdrawal: impl Future<Output = ()>,
    until: Instant,
) -> Result<(), BackendError> {
    if records.is_empty() && unreadable.is_empty() {
        withdrawal.await;
        return Ok(());
    }
    kill_starts(&records);
    let left = until.saturating_duration_since(Instant::now());
    // The last attempt must end in time to give its reason.
    let deadline = until - left / 8;
    let mut stop =
        EmergencyStop::new(dependents.executor()?, deadline, BTreeMap::new(), unreadable);
    stop.stop_all(records.clone(), until - left / 2).await;
    withdrawal.await;
    // Pacemaker could begin another start until the withdrawal.
    kill_starts(&records);
    Ok(stop.confirm().await?)
}

fn kill_starts(records: &[ResourceRecord]) {
    let scripts = records.iter().filter(|record| !is_foreign_unit(&record.agent));
    let names: BTreeSet<&str> = scripts.map(|record| &*record.id).collect();
    if !names.is_empty() {
        for group in processes::starts_of(&names) {
            tracing::warn!(group, "a start under a ticket whose time is over: killed");
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL); // gone already is as good
        }
    }
}

/// Clears the failures that Pacemaker records when a resource stops behind its back. They are the
/// fault of neither the resource nor the node.
fn cleanup_arguments(record: &ResourceRecord) -> [&str; 5] {
    let node = record.params.get(ON_NODE).map_or("", String::as_str);
    ["--cleanup", "--resource", &record.id, "--node", node]
}
