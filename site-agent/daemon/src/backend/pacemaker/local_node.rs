//! Allows and stops a ticket's dependents on the local node of a Pacemaker cluster.
//!
//! Pacemaker starts no new operation while another is under way, even one of another service, but
//! the lease ends regardless. If Pacemaker has not finished after half of the stop time, this node
//! therefore stops the remaining resources directly, with the same resource agents.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tierce_cib::views::orphans::configured_primitive_ids;
use tierce_executor::emergency::EmergencyStop;
use tierce_executor::inventory::is_unit_under_pacemaker;
use tierce_executor::record::{ResourceRecord, UnreadableRecord};
use tierce_scheduler::strip_instance_number;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cib::allow_attribute_name;
use super::dependents::{
    DependentResourceTracker, NODE_NAME_PARAM, has_detached_twin, to_resource_records,
};
use super::observation::read_cluster_and_record_dependents;
use super::{
    BackendError, LocalStopListing, SiteObservation, local_stop_operations, run_pacemaker_command,
};
use crate::backend::limits::{CLUSTER_POLL_INTERVAL, CLUSTER_REQUEST_TIMEOUT};
use crate::processes;

// Pacemaker's exit codes, as `crm_error --exit --list --name` names them.
const CRM_EX_CONFIG: i32 = 78;
const CRM_EX_NOSUCH: i32 = 105;

/// The suffix of the marker file that records that this node has stopped a ticket's resources
/// without Pacemaker.
const STOPPED_DIRECTLY_MARKER: &str = "ended";

/// Lets Pacemaker run the ticket's dependents on this node. The node attribute triggers the starts,
/// so it is set last: systemd would skip a unit that has no start permit yet.
pub(super) async fn allow_dependents(
    dependents: &Arc<DependentResourceTracker>,
    ticket: &str,
    deadline: Instant,
) -> Result<(), BackendError> {
    let tickets = loop {
        match dependents.known_tickets_including(ticket) {
            Some(tickets) => break tickets,
            None if Instant::now() >= deadline => return Err(BackendError::ClusterNotYetObserved),
            // Query Pacemaker only to fail at once if it is down, instead of at the deadline.
            None => drop(super::local_node_name(deadline).await?),
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    };
    read_cluster_and_record_dependents(dependents, tickets, deadline).await?;
    dependents.permit_starts(ticket).await?;
    // After a stop that bypassed Pacemaker, clear the failures that Pacemaker recorded for it. They
    // would keep the service off this node.
    if fs::remove_file(dependents.runtime_marker_path(ticket, STOPPED_DIRECTLY_MARKER)).is_ok() {
        for record in dependents.records_for_ticket(ticket).0 {
            let deadline = Instant::now() + CLUSTER_REQUEST_TIMEOUT;
            if let Err(error) =
                run_pacemaker_command("crm_resource", &crm_resource_cleanup_args(&record), deadline)
                    .await
            {
                tracing::warn!("resource cleanup failed: {error}");
            }
        }
    }
    let name = allow_attribute_name(ticket);
    run_pacemaker_command("attrd_updater", &["--name", &name, "--update", "yes"], deadline).await?;
    Ok(())
}

pub(super) async fn are_dependents_allowed(
    ticket: &str,
    deadline: Instant,
) -> Result<bool, BackendError> {
    // Without `--node`, Pacemaker 2.1.5 prints the values of all nodes.
    let query = ["--name", &allow_attribute_name(ticket), "--query", "--node", "localhost"];
    match run_pacemaker_command("attrd_updater", &query, deadline).await {
        Ok(output) => Ok(output.contains("value=\"yes\"")),
        // An attribute that was never set yields either code, depending on Pacemaker's version.
        Err(BackendError::CommandFailed { code: Some(CRM_EX_CONFIG | CRM_EX_NOSUCH), .. }) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StopDeadlines {
    /// The time at which the lease requires the stop to begin. If it is before `give_up_at`,
    /// resources that Pacemaker does not stop in time are stopped directly.
    pub(super) lease_stop_at: Instant,
    pub(super) give_up_at: Instant,
}

/// `Ok` proves that no dependent of the ticket runs or can start on this node.
pub(super) async fn stop_dependents(
    dependents: &DependentResourceTracker,
    ticket: &str,
    StopDeadlines { lease_stop_at, give_up_at }: StopDeadlines,
) -> Result<(), BackendError> {
    let after_fraction = |divisor: u32| {
        lease_stop_at.min(give_up_at)
            + give_up_at.saturating_duration_since(lease_stop_at) / divisor
    };
    dependents.withdraw_start_permission(ticket);
    let (mut records, mut unreadable) = dependents.records_for_ticket(ticket);
    let is_unit = |record: &ResourceRecord| is_unit_under_pacemaker(&record.agent);
    // Pacemaker normally gets the first half of the interval from `lease_stop_at` to `give_up_at`
    // to stop the resources. After that, this agent stops them itself. If any resource is a systemd
    // unit, Pacemaker gets none of that interval, because units that still run at its halfway point
    // are killed, and they need time to stop cleanly first.
    let pacemaker_deadline =
        if records.iter().any(is_unit) { lease_stop_at.min(give_up_at) } else { after_fraction(2) };

    let name = allow_attribute_name(ticket);
    let arguments = ["--name", &name, "--delete"];
    let mut withdrawal = pin!(run_pacemaker_command("attrd_updater", &arguments, give_up_at));
    let mut withdrawn = timeout_at(after_fraction(8), &mut withdrawal).await.ok();
    let (mut is_listed, mut is_idle) = (!records.is_empty(), false);
    let may_wait = || lease_stop_at >= give_up_at && is_pacemaker_running();
    let (mut forgotten, mut twinned) = (Vec::new(), Vec::new());
    while withdrawn.is_some() && Instant::now() < pacemaker_deadline {
        let LocalStopListing { stops, orphans, cib } =
            match local_stop_operations(ticket, pacemaker_deadline).await {
                Ok(listing) => listing,
                Err(error) if may_wait() => return Err(error),
                Err(_) => break,
            };
        (is_listed, is_idle) = (true, !stops.iter().any(|operation| operation.active));
        // Keep the records of resources that were deleted from the CIB and may still run.
        let listed = to_resource_records(&BTreeMap::from([(ticket.to_owned(), stops)]));
        // A cleanup also makes Pacemaker forget a deleted script, so that proves no stop. With an
        // inactive record, the script is probed below, and stopped only if it still runs.
        for old in records.iter().filter(|old| old.active && !is_unit(old)) {
            let is_known = orphans.contains(&old.id)
                || listed.iter().any(|new| new.id == old.id)
                || configured_primitive_ids(&cib).contains(strip_instance_number(&old.id));
            if !is_known {
                let has_twin = has_detached_twin(&cib, old, &listed);
                let scripts = if has_twin { &mut twinned } else { &mut forgotten };
                // A promotion stays active, or a missing agent would count as proof of its end.
                scripts.push(ResourceRecord { active: old.promoted, ..old.clone() });
            }
        }
        records.retain(|old| {
            (is_unit(old) || orphans.contains(&old.id)) && listed.iter().all(|new| new.id != old.id)
        });
        // A deleted unit needs no wait, because it is always stopped directly below.
        for orphan in records.iter_mut().filter(|old| !is_unit(old)) {
            (orphan.active, is_idle) = (true, false);
        }
        records.extend(listed);
        unreadable.clear();
        if is_idle || Instant::now() + CLUSTER_POLL_INTERVAL > pacemaker_deadline {
            break;
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
    let active: Vec<_> = records.iter().filter(|record| record.active).cloned().collect();
    let still_active = || active.iter().map(|record| record.id.clone()).collect();
    if is_idle {
        // Pacemaker has stopped everything, but stop the units directly too. Pacemaker's status
        // does not cover a unit's sockets, leftover processes or a manual start.
        records.retain(is_unit);
    } else if may_wait() {
        return Err(BackendError::StopPending(still_active()));
    } else if !is_listed && !dependents.were_dependents_ever_read(ticket) {
        return Err(BackendError::ResourcesNeverListed);
    } else if let Err(e) =
        fs::write(dependents.runtime_marker_path(ticket, STOPPED_DIRECTLY_MARKER), "")
    {
        tracing::warn!("cannot record the stop of {ticket}; Pacemaker will count a failure: {e}");
    }
    records.extend(forgotten);
    let probe_until = Instant::now() + (pacemaker_deadline - Instant::now()) / 2;
    records.extend(dependents.exclude_renamed_scripts(twinned, probe_until).await);
    let late_withdrawal = async {
        if withdrawn.is_none() {
            tokio::select! {
                biased;
                result = withdrawal => withdrawn = Some(result),
                () = sleep_until(
                    after_fraction(2).max(Instant::now() + CLUSTER_POLL_INTERVAL)
                ) => {}
            }
        }
    };
    let stop = Box::pin(stop_without_pacemaker(
        dependents,
        records,
        unreadable,
        late_withdrawal,
        give_up_at,
    ));
    timeout_at(give_up_at, stop).await.map_err(|_| BackendError::StillActive(still_active()))??;
    // Without a cleanup, Pacemaker shows the resources as running until it next checks them. The
    // lease leaves no time to wait for the cleanup.
    for record in &active {
        let mut cleanup = Command::new("crm_resource");
        cleanup.args(crm_resource_cleanup_args(record));
        cleanup.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        #[expect(clippy::disallowed_methods, reason = "the cleanup may outlive this process")]
        if let Err(e) = cleanup.spawn() {
            tracing::warn!("cannot run crm_resource: {e}");
        }
    }
    // Fail if a running Pacemaker has not deleted the node attribute, because it could start the
    // resources again.
    match withdrawn.unwrap_or(Err(BackendError::CommandTimeout("attrd_updater"))) {
        Err(error) if is_idle || is_pacemaker_running() => Err(error),
        _ => Ok(()),
    }
}

/// Returns the tickets whose dependents neither run nor can start on this node. Without an
/// `observation` it probes them, because Pacemaker leaves them running if it ends in maintenance.
pub(super) async fn find_idle_tickets(
    dependents: &DependentResourceTracker,
    tickets: &[String],
    observation: Option<&SiteObservation>,
) -> Vec<String> {
    let mut idle = Vec::new();
    let Ok(executor) = dependents.executor() else { return idle };
    for ticket in tickets {
        let may_start = observation.map_or_else(is_pacemaker_running, |observation| {
            observation.tickets.get(ticket).is_none_or(|state| state.may_run_locally)
        });
        if may_start {
            continue;
        }
        let (records, unreadable) = dependents.records_for_ticket(ticket);
        let mut is_idle = unreadable.is_empty();
        for record in &records {
            is_idle = is_idle
                && if observation.is_some() {
                    !record.active
                } else {
                    executor.probe_finds_stopped(record).await
                };
        }
        if is_idle {
            idle.push(ticket.clone());
        }
    }
    idle
}

/// Checks for Pacemaker's controller on this node. Returns true if in doubt.
pub(super) fn is_pacemaker_running() -> bool {
    // Count only processes of root or hacluster, because any user can give a process the
    // controller's name, and a false match would make a stop fail. Read /etc/passwd directly,
    // because NSS could wait for a directory server that a partition has cut off.
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let entry = passwd.lines().find_map(|line| line.strip_prefix("hacluster:"));
    let cluster_uid = entry.and_then(|entry| entry.split(':').nth(1)?.parse::<u32>().ok());
    let is_trusted = |uid| uid == 0 || cluster_uid.is_none_or(|known| known == uid);
    processes::may_program_be_running("pacemaker-contr", is_trusted)
}

/// Stops the resources with their resource agents, and confirms the stop with probes. The probes
/// first wait for `withdrawal`, the deletion of the node attribute that allows starts.
async fn stop_without_pacemaker(
    dependents: &DependentResourceTracker,
    records: Vec<ResourceRecord>,
    unreadable: Vec<UnreadableRecord>,
    withdrawal: impl Future<Output = ()>,
    give_up_at: Instant,
) -> Result<(), BackendError> {
    if records.is_empty() && unreadable.is_empty() {
        withdrawal.await;
        return Ok(());
    }
    kill_running_starts(&records);
    let remaining = give_up_at.saturating_duration_since(Instant::now());
    // End before the caller's timeout, so that the caller gets the real cause of a failure.
    let deadline = give_up_at - remaining / 8;
    let mut stop =
        EmergencyStop::new(dependents.executor()?, deadline, BTreeMap::new(), unreadable);
    stop.attempt_first_stops(records.clone(), give_up_at - remaining / 2).await;
    withdrawal.await;
    // Kill again, because Pacemaker may have begun another start before the node attribute was
    // deleted.
    kill_running_starts(&records);
    Ok(stop.confirm().await?)
}

fn kill_running_starts(records: &[ResourceRecord]) {
    let scripts = records.iter().filter(|record| !is_unit_under_pacemaker(&record.agent));
    let names: BTreeSet<&str> = scripts.map(|record| &*record.id).collect();
    if !names.is_empty() {
        for group in processes::find_start_action_pgids(&names) {
            tracing::warn!(process_group = group, "killing a start action: its lease has expired");
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL); // the group may have exited
        }
    }
}

/// Returns the `crm_resource` arguments that clear a resource's failures. Pacemaker records a
/// failure when Tierce stops a resource directly, although nothing is broken.
fn crm_resource_cleanup_args(record: &ResourceRecord) -> [&str; 5] {
    let node = record.params.get(NODE_NAME_PARAM).map_or("", String::as_str);
    ["--cleanup", "--resource", &record.id, "--node", node]
}
