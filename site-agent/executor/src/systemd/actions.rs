//! Starts, stops and monitors a group of units.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use nix::libc::{CLD_EXITED, CLD_KILLED, SIGKILL};
use tokio::time::sleep;

use super::cleanup::{
    PendingStopCommands, defer_stop_commands, failed_stop_reason, has_cleanup_unit,
    may_have_failed_unrepeatable_stop,
};
use super::group::{MemberRole, UnitGroup, UnitGroupMember};
use super::manager::{ManagerProxy, ProcessInfo, is_transport_error};
use super::unclean_stop::{UncleanStopMarker, restore_failed_state, stop_failure_target};
use super::unit::{ExecCommand, Unit, mount_point};
use super::{UnitError, escape, mounts, permit, scopes, superblock};
use crate::containment::{CgroupEscape, Containment, UncontainedReason};
use crate::limits::{LEFTOVER_PROCESS_GRACE_PERIOD, MAX_UNIT_ACTION_TIMEOUT, UNIT_POLL_INTERVAL};
use crate::membership::RegistryMembership;
use crate::outcome::{Outcome, Status};
use crate::spec::Action;

/// Returns `None` if the action should go ahead. Stopping a missing unit succeeds unless the unit
/// has left processes.
pub(super) async fn missing_unit_outcome(
    manager: &ManagerProxy,
    cleanup: PendingStopCommands<'_>,
    unit: &Unit,
    action: Action,
) -> zbus::Result<Option<Outcome>> {
    if action == Action::Stop
        && let Err(error) = cleanup.defer_if_masked(unit)
    {
        let reason = format!("cannot record that {} needs its stop commands: {error}", unit.name);
        return Ok(Some(Outcome::with_reason(Status::Error, reason)));
    }
    let settings = cleanup.settings;
    let has_unproven_stop =
        || has_cleanup_unit(&unit.name) || UncleanStopMarker::new(settings, &unit.name).is_set();
    let status = match action {
        _ if unit.is_loaded() => return Ok(None),
        // A service can outlive its unit file, and can still be stopped.
        Action::Stop | Action::Monitor if unit.active_state() != "inactive" => return Ok(None),
        Action::Stop | Action::Monitor if has_unproven_stop() => return Ok(None),
        Action::Stop | Action::Monitor if manager.has_processes(&unit.name).await? => {
            return Ok(Some(Outcome::with_reason(
                Status::Error,
                leftover_processes_reason(&unit.name),
            )));
        }
        Action::Stop => Status::Ok,
        _ => Status::NotInstalled,
    };
    Ok(Some(Outcome::with_reason(
        status,
        format!("{} is {}", unit.name, unit.properties.load_state),
    )))
}

/// Starts the group's root unit. Also starts the enabled members, which systemd skipped at boot for
/// lack of a start permit.
pub(super) async fn start_group(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Outcome> {
    let root = group.root();
    if permit::path_required_by(root).is_some()
        && let Err(error) = mounts::record_mounts_pulled_in_by_start(
            &Box::pin(mounts::list_on_demand_mounts(manager, group)).await?,
        )
    {
        return Ok(Outcome::with_reason(
            Status::Error,
            format!("cannot record the unit's mounts: {error}"),
        ));
    }
    if permit::path_required_by(root).is_some() {
        match Box::pin(superblock::track_free_devices(manager, group)).await {
            Ok(()) => {}
            Err(UnitError::Bus(error)) => return Err(*error),
            Err(error) => {
                let reason = format!("cannot track the unit's block device: {error}");
                return Ok(Outcome::with_reason(Status::Error, reason));
            }
        }
    }
    let (mut sockets, mut others) = (Vec::new(), Vec::new());
    for unit in group.units() {
        if unit.active_state() == "failed" {
            manager.reset_failed(&unit.name).await?;
            stop_failure_target(manager, unit).await?;
        }
        // Explicitly start the helper unit that writes a timer's last-run stamp. As a mere
        // dependency it could fail unnoticed, and keep the timer down.
        if let Some(stamp) = unit.dependencies().find(|name| name.starts_with("tierce-stamp@"))
            && (unit.name == root.name || unit.reverse_dependencies().next().is_some())
            && manager.start_unit(stamp).await? != "done"
        {
            let reason = format!("cannot write a timer's stamp; see: journalctl -u {stamp}");
            return Ok(Outcome::with_reason(Status::Error, reason));
        }
        if unit.name != root.name && group.is_started_at_boot(unit) {
            let list = if matches!(unit.unit_type(), "socket" | "automount") {
                &mut sockets
            } else {
                &mut others
            };
            list.push(&unit.name);
        }
    }
    for RecordedUnitFailure { failure_marker_unit: marker, .. } in
        recorded_failures(manager, group).await?
    {
        manager.stop_unit(&marker).await?;
    }
    // Sockets come first, because systemd refuses to start a socket whose service already runs.
    for name in sockets {
        ignore_job_refusal(name, manager.start_unit(name).await)?;
    }
    let job = manager.start_unit(&root.name).await?;
    // `Type=idle` delays its program on purpose, by up to five seconds.
    if root.exec.service_type == "simple" {
        Box::pin(manager.wait_for_exec(&root.name)).await?;
    }
    // The job result is also "done" if the service exited at once or a condition failed, so check
    // the state.
    let state = manager.wait_for_stable_state(&root.name).await?;
    if state == "active" {
        for name in others {
            ignore_job_refusal(name, manager.queue_start(name).await)?;
        }
    } else if permit::path_required_by(root).is_some_and(|permit| !permit.exists()) {
        let reason = format!("{} may start only under the lease of its ticket", root.name);
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    Ok(job_outcome(state == "active", &root.name, &job, &state))
}

pub(super) async fn stop_group(
    manager: &ManagerProxy,
    group: &UnitGroup,
    cleanup: PendingStopCommands<'_>,
    membership: RegistryMembership<'_>,
    wait_deadline: Instant,
) -> zbus::Result<Outcome> {
    let update = Box::pin(cleanup.update_cleanup_units(manager, group, membership, wait_deadline));
    if let Err(error) = update.await {
        return Ok(Outcome::with_reason(
            Status::Error,
            format!("cannot save the stop commands: {error}"),
        ));
    }
    // systemd refuses to stop a frozen unit, and cannot start it again after a kill.
    for unit in group.units().filter(|unit| unit.properties.freezer_state == "frozen") {
        ignore_job_refusal(&unit.name, manager.thaw_unit(&unit.name).await)?;
    }
    // The observation before the stop gives up on a slow systemd, and the stop ends the parents.
    if permit::path_required_by(group.root()).is_some()
        && let Err(error) =
            Box::pin(scopes::record_child_scopes(manager, cleanup.root, group)).await
    {
        tracing::warn!(unit = cleanup.root, %error, "cannot record the scopes of child processes");
    }
    let (root, mut job) = (&group.root().name, "done".to_owned());
    for mut batch in group.stop_batches() {
        // A masked unit waits for the return of its stop commands, but only under a lease.
        batch.retain(|unit| {
            cleanup.missing_commands_reason(unit).is_none()
                || (membership.is_lease_ending() || !membership.has_leases())
                    && defer_stop_commands(&unit.name).is_ok()
        });
        let jobs: Vec<_> = batch.iter().map(|unit| manager.stop_unit(&unit.name)).collect();
        for (result, unit) in join_all(jobs).await.into_iter().zip(batch) {
            if unit.name == *root && (result.is_ok() || !unit.is_down() || unit.has_job()) {
                job = result?;
            } else {
                ignore_job_refusal(&unit.name, result)?;
            }
        }
    }
    if let Some(reason) = group.units().find_map(|unit| cleanup.missing_commands_reason(unit)) {
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    let state = manager.wait_for_stable_state(root).await?;
    let has_stopped =
        job == "canceled" || job == "done" && matches!(state.as_str(), "inactive" | "failed");
    if has_stopped && let Some(reason) = clean_up_after_stop_jobs(manager, group, cleanup).await? {
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    if has_stopped
        && let Some(reason) =
            Box::pin(superblock::wait_for_release(manager, group, cleanup, wait_deadline)).await?
    {
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    if !has_stopped && mount_point(root).is_some() {
        return Ok(Outcome::with_reason(Status::Error, mounts::busy_mount_reason(root)));
    }
    Ok(job_outcome(has_stopped, root, &job, &state))
}

/// Ends what outlives the stop jobs: processes that `KillMode=process` spares, units that are
/// `PartOf=` a member, scopes and mounts. Also runs skipped stop commands. Returns the reason if
/// the stop is incomplete.
async fn clean_up_after_stop_jobs(
    manager: &ManagerProxy,
    group: &UnitGroup,
    cleanup: PendingStopCommands<'_>,
) -> zbus::Result<Option<String>> {
    let mut pending: Vec<_> = group.units().cloned().collect();
    let mut visited: BTreeSet<_> = pending.iter().map(|unit| unit.name.clone()).collect();
    let mut first_failure = None;
    while let Some(unit) = pending.pop() {
        // Go on after a failure, so that each failure gets a record.
        first_failure = first_failure.or(Box::pin(complete_stop(manager, &unit, cleanup)).await?);
        for part in unit.properties.consists_of {
            if visited.insert(part.clone()) {
                // systemd has queued this stop already. Request it again, because at shutdown the
                // job may wait for the agent's unit, and `ManagerProxy::stop_unit` lifts that
                // ordering.
                ignore_job_refusal(&part, manager.stop_unit(&part).await)?;
                pending.push(manager.load_unit(&part).await?);
            }
        }
    }
    if first_failure.is_some() {
        return Ok(first_failure);
    }
    // Record `systemd-run` units only if the root was still up, so that a repeated stop does not
    // restore a record that the operator has removed.
    if !group.root().is_down() && permit::path_required_by(group.root()).is_some() {
        let detached = Box::pin(scopes::find_systemd_run_units(manager, group)).await?;
        let record =
            scopes::record_scopes(manager, cleanup.root, detached, scopes::ScopeOwnership::Likely);
        if let Err(error) = Box::pin(record).await {
            return Ok(Some(error.to_string()));
        }
    }
    Box::pin(scopes::stop_owned_scopes(manager, cleanup.root)).await?;
    let mount = Box::pin(mounts::unmount_unneeded(manager, group)).await?;
    Ok(scopes::leftover_scopes_reason(manager, cleanup.root).await?.or(mount))
}

/// Waits for the end of one unit, and runs the stop commands that it still needs. Returns the
/// reason if it may still have effects.
async fn complete_stop(
    manager: &ManagerProxy,
    unit: &Unit,
    cleanup: PendingStopCommands<'_>,
) -> zbus::Result<Option<String>> {
    wait_until_down(manager, unit).await?;
    let mut unit = manager.load_unit(&unit.name).await?;
    restore_failed_state(manager, &mut unit).await?;
    if unit.active_state() != "failed"
        && !has_cleanup_unit(&unit.name)
        && !UncleanStopMarker::new(cleanup.settings, &unit.name).is_set()
    {
        return Ok(None);
    }
    let reason = Box::pin(clean_up_failed_unit(manager, &unit, cleanup)).await?;
    stop_failure_target(manager, &unit).await?;
    Ok(reason)
}

/// Returns the reason if the unit may still have effects, and records that for the next stop.
async fn clean_up_failed_unit(
    manager: &ManagerProxy,
    unit: &Unit,
    cleanup: PendingStopCommands<'_>,
) -> zbus::Result<Option<String>> {
    let name = &unit.name;
    let unclean_stop = UncleanStopMarker::new(cleanup.settings, name);
    let is_unclean = |unit: &Unit| {
        unit.active_state() == "failed" && lacks_clean_stop(unit, cleanup.containment)
    };
    // Both checks need the same snapshot. A reload between two snapshots turns a failed stop
    // command into a skipped one, and each check would leave it to the other.
    let mut unit = unit.clone();
    if cleanup.are_due(&unit).await {
        if !has_cleanup_unit(name) && may_have_failed_unrepeatable_stop(&unit) {
            unclean_stop.set();
            return Ok(Some(unclean_stop.reason()));
        }
        let failure = Box::pin(cleanup.run(manager, &unit)).await?;
        // The cleanup unit replaces the marker, so that one remedy is enough.
        if failure.is_none() || has_cleanup_unit(name) {
            unclean_stop.clear();
        }
        if failure.is_some() {
            return Ok(failure);
        }
        unit = manager.load_unit(name).await?;
    } else if is_unclean(&unit)
        && let Some(reason) = Box::pin(cleanup.record_failed_stop(&unit)).await
    {
        return Ok(Some(reason));
    }
    if is_unclean(&unit) {
        unclean_stop.set();
    }
    leftover_effects_reason(manager, &unit, cleanup).await
}

/// Waits until the unit has failed, or is inactive without a process.
async fn wait_until_down(manager: &ManagerProxy, unit: &Unit) -> zbus::Result<()> {
    let name = &unit.name;
    let mut terminate_at =
        permit::path_required_by(unit).map(|_| Instant::now() + LEFTOVER_PROCESS_GRACE_PERIOD);
    loop {
        let state = manager.wait_for_stable_state(name).await?;
        if state == "active" {
            // Another unit's start has replaced the stop job.
            ignore_job_refusal(name, manager.stop_unit_irreversibly(name).await)?;
        } else if state == "failed" {
            if terminate_at.is_some() && manager.has_processes(name).await? {
                ignore_job_refusal(name, manager.send_sigterm(name).await)?;
                let deadline = Instant::now() + LEFTOVER_PROCESS_GRACE_PERIOD;
                while manager.has_processes(name).await? && Instant::now() < deadline {
                    sleep(UNIT_POLL_INTERVAL).await;
                }
            }
            return Ok(());
        } else if let Some(ProcessInfo { pid, .. }) = manager.list_processes(name).await?.first() {
            if terminate_at.take_if(|due_at| *due_at <= Instant::now()).is_some() {
                tracing::warn!(
                    unit = name,
                    pid,
                    "sending SIGTERM to processes left after the stop"
                );
                ignore_job_refusal(name, manager.send_sigterm(name).await)?;
            }
        } else {
            return Ok(());
        }
        sleep(UNIT_POLL_INTERVAL).await;
    }
}

/// Returns `true` while a unit that has a start permit has a job, such as a restart by an
/// administrator or a package script, and that job has not exceeded the unit's timeouts.
pub(super) fn is_restarting(unit: &Unit) -> bool {
    let changed_at = Duration::from_micros(unit.properties.state_change_timestamp_monotonic);
    let limit = unit.exec.timeout_start_usec.max(unit.exec.timeout_stop_usec);
    unit.has_job()
        && permit::path_required_by(unit).is_some_and(std::path::Path::exists)
        && tierce_sys::clock::monotonic()
            < changed_at + Duration::from_micros(limit).min(MAX_UNIT_ACTION_TIMEOUT)
}

/// A monitor waits while this holds. A manual restart passes through `inactive`, so a queued job
/// counts too.
pub(super) fn is_in_transition(unit: &Unit) -> bool {
    if unit.is_down() {
        return unit.has_job()
            && permit::path_required_by(unit).is_some_and(std::path::Path::exists);
    }
    !unit.is_active() && !unit.awaits_restart_after_crash()
}

pub(super) async fn monitor_group(
    manager: &ManagerProxy,
    group: &UnitGroup,
    cleanup: PendingStopCommands<'_>,
) -> zbus::Result<Outcome> {
    let root = group.root();
    let summary = format!("{} is {}", root.name, root.active_state());
    if root.awaits_restart_after_crash() {
        let reason = format!("{0} has crashed; see: systemctl status {0}", root.name);
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    if root.is_active() {
        Box::pin(unload_failed_connections(manager, group, cleanup)).await?;
        let recorded_failure = recorded_failures(manager, group).await?.pop();
        // Ignore the failure markers under Pacemaker, because only a start by Tierce clears them.
        let recorded_failure = recorded_failure.filter(|_| !cleanup.settings.is_pacemaker_managed);
        let recorded_failure = recorded_failure.map(|RecordedUnitFailure { unit, .. }| {
            format!("{unit} has failed; see: journalctl -u {unit}")
        });
        return Ok(match group.failure_reason().or(recorded_failure) {
            Some(reason) => Outcome::with_reason(Status::Error, reason),
            None => Outcome::with_reason(Status::Ok, summary),
        });
    }
    for mut unit in group.units().cloned() {
        restore_failed_state(manager, &mut unit).await?;
        if !unit.is_down() {
            let reason = format!("{summary}, but {} is {}", unit.name, unit.active_state());
            return Ok(Outcome::with_reason(Status::Error, reason));
        }
        if has_cleanup_unit(&unit.name) {
            return Ok(Outcome::with_reason(Status::Error, failed_stop_reason(&unit.name)));
        }
        if cleanup.are_due(&unit).await {
            let reason = format!("{0} has failed; see: systemctl status {0}", unit.name);
            return Ok(Outcome::with_reason(Status::Error, reason));
        }
        if let Some(reason) = leftover_effects_reason(manager, &unit, cleanup).await? {
            return Ok(Outcome::with_reason(Status::Error, reason));
        }
    }
    let (name, status) = (&root.name, root.exec.exec_main_status);
    let summary = match (root.active_state(), root.exec.exec_main_code) {
        ("failed", CLD_EXITED) => {
            format!("{name} exited with status {status}; see: journalctl -u {name}")
        }
        ("failed", _) => format!("{name} has failed; see: journalctl -u {name}"),
        _ => summary,
    };
    if let Some(reason) =
        Box::pin(superblock::mounted_elsewhere_reason(manager, group, cleanup)).await?
    {
        return Ok(Outcome::with_reason(Status::Error, reason));
    }
    if let Some(mount) = Box::pin(mounts::find_leftover_mount(manager, group)).await? {
        return Ok(Outcome::with_reason(
            Status::Error,
            format!("{mount} is still mounted, but {summary}"),
        ));
    }
    Ok(match scopes::leftover_scopes_reason(manager, cleanup.root).await? {
        Some(reason) => Outcome::with_reason(Status::Error, reason),
        None => Outcome::with_reason(Status::NotRunning, summary),
    })
}

/// Lets systemd unload the `Accept=yes` instances whose failure has left nothing to undo. Clients
/// could otherwise pile them up until the next stop.
async fn unload_failed_connections(
    manager: &ManagerProxy,
    group: &UnitGroup,
    cleanup: PendingStopCommands<'_>,
) -> zbus::Result<()> {
    // A backlog must not make the monitor time out.
    const MAX_UNLOADS: usize = 100;
    let mut unload_count = 0;
    for member in &group.members {
        if member.role != MemberRole::Connection || unload_count == MAX_UNLOADS {
            continue;
        }
        let (mut unit, mut cleanup) = (member.unit.clone(), cleanup);
        // Until somebody resets the failure, allow for an escape that a later instance reveals.
        if unit.active_state() == "failed" && matches!(cleanup.containment, Containment::Assumed) {
            cleanup.containment = Containment::Uncontained(UncontainedReason::Declared);
        }
        restore_failed_state(manager, &mut unit).await?;
        if unit.active_state() == "failed"
            && !cleanup.are_due(&unit).await
            && leftover_effects_reason(manager, &unit, cleanup).await?.is_none()
        {
            manager.reset_failed(&unit.name).await?;
            stop_failure_target(manager, &unit).await?;
            unload_count += 1;
        }
    }
    Ok(())
}

struct RecordedUnitFailure {
    unit: String,
    /// The `tierce-failed@` target that the unit's `OnFailure=` has activated.
    failure_marker_unit: String,
}

/// Lists the members that have failed since the resource's start, even if they run again now.
async fn recorded_failures(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Vec<RecordedUnitFailure>> {
    let mut failures = Vec::new();
    for member in &group.members {
        if let Some(marker) = member.failure_marker_unit()
            && member.unit.properties.on_failure.contains(&marker)
            && manager.wait_for_stable_state(&marker).await? == "active"
        {
            failures.push(RecordedUnitFailure {
                unit: member.unit.name.clone(),
                failure_marker_unit: marker,
            });
        }
    }
    Ok(failures)
}

/// Explains why a unit that is down may still have effects. The message includes the command that
/// fixes the problem.
async fn leftover_effects_reason(
    manager: &ManagerProxy,
    unit: &Unit,
    PendingStopCommands { settings, containment, .. }: PendingStopCommands<'_>,
) -> zbus::Result<Option<String>> {
    let name = &unit.name;
    if manager.has_processes(name).await? {
        return Ok(Some(leftover_processes_reason(name)));
    }
    let unclean_stop = UncleanStopMarker::new(settings, name);
    let can_leave_effects = match containment {
        Containment::Declared => false,
        Containment::Assumed | Containment::SelfProtected => unit.exec.remain_after_exit,
        Containment::Uncontained(_) => true,
    };
    let is_unclean = can_leave_effects && unclean_stop.is_set()
        || unit.active_state() == "failed" && lacks_clean_stop(unit, containment);
    Ok(is_unclean.then(|| unclean_stop.reason()))
}

/// Returns `true` if the failed unit has effects that only its stop commands undo, and those
/// commands have not succeeded.
fn lacks_clean_stop(unit: &Unit, containment: Containment) -> bool {
    let exec = &unit.exec;
    let has_failed = |c: &ExecCommand| c.status != 0 && !(c.may_fail && c.code == CLD_EXITED);
    // A main process that got SIGKILL could neither clean up nor stop what it has launched.
    let was_killed = (exec.exec_main_code, exec.exec_main_status) == (CLD_KILLED, SIGKILL)
        && unit.stop_commands().all(|command| command.code != CLD_EXITED);
    let reason = match containment {
        Containment::Declared => return false,
        _ if exec.remain_after_exit => {
            return unit.stop_commands().any(has_failed) || is_half_started(unit);
        }
        Containment::Assumed | Containment::SelfProtected => return false,
        // Prefer an escape found in the unit's settings, which a reason like `Adopted` would mask.
        Containment::Uncontained(reason) => {
            escape::find_escape_in_unit(unit).map_or(reason, UncontainedReason::UnitEscape)
        }
    };
    match reason {
        UncontainedReason::UnitEscape(
            CgroupEscape::ManagerClient | CgroupEscape::LoginSession | CgroupEscape::NewSession,
        ) => {
            // Ignore a stop command that failed after the main process had exited: `docker run`
            // exits when its container crashes, and `docker stop` then has nothing to stop.
            let is_needless = |c: &ExecCommand| {
                (exec.exec_main_code, c.code) == (CLD_EXITED, CLD_EXITED)
                    && exec.exec_main_exit_timestamp_monotonic <= c.start_monotonic
            };
            was_killed || unit.stop_commands().any(|c| has_failed(c) && !is_needless(c))
        }
        UncontainedReason::UnitEscape(CgroupEscape::Mount | CgroupEscape::Address)
        | UncontainedReason::Declared => was_killed || unit.stop_commands().any(has_failed),
        // The unit shows no outside effects, so a crash counts as a stop. Tierce's own SIGKILL at
        // the end of a lease does not.
        _ => {
            let stop_started_at = unit.properties.active_exit_timestamp_monotonic;
            let was_stopping =
                (1..exec.exec_main_exit_timestamp_monotonic).contains(&stop_started_at);
            was_killed && was_stopping && exec.result == "signal"
                || unit.stop_commands().any(|c| (c.code, c.status) == (CLD_KILLED, SIGKILL))
        }
    }
}

/// Returns `true` if a oneshot's failed start may have had an effect that nothing has undone.
/// systemd skips `ExecStop` after a failed start, even if some start commands have run.
fn is_half_started(Unit { exec, .. }: &Unit) -> bool {
    let had_effect =
        |c: &ExecCommand| c.code == CLD_KILLED || (c.code, c.status) == (CLD_EXITED, 0);
    exec.service_type == "oneshot"
        && exec.exec_stop.first().is_some_and(|command| command.code == 0)
        && exec.exec_start.iter().any(had_effect)
}

/// Applies each member's original `Restart=` policy, and returns `true` if a start was queued.
/// systemd cannot do this itself, because its automatic restarts skip the permit condition.
pub(super) async fn restart_members_by_policy(
    manager: &ManagerProxy,
    group: &UnitGroup,
    policies: &BTreeMap<String, String>,
    is_pacemaker_managed: bool,
) -> zbus::Result<bool> {
    let mut has_queued = false;
    for UnitGroupMember { unit, role } in &group.members {
        let is_due = match (role, unit.active_state(), policies.get(&unit.name).map(String::as_str))
        {
            (
                MemberRole::Essential | MemberRole::Auxiliary,
                "inactive",
                Some("always" | "on-success"),
            ) => unit.exec.exec_main_code != 0,
            (MemberRole::Auxiliary, "failed", Some(policy)) => {
                !matches!(policy, "no" | "on-success")
            }
            // Pacemaker watches only the root, so it would not notice this failure.
            (MemberRole::Essential, "failed", Some(policy)) if is_pacemaker_managed => {
                !matches!(policy, "no" | "on-success")
            }
            _ => false,
        };
        if is_due && !unit.has_job() {
            ignore_job_refusal(&unit.name, manager.queue_start(&unit.name).await)?;
            has_queued = true;
        }
    }
    Ok(has_queued)
}

/// Passes on only transport errors. A member may refuse manual jobs, so callers rely on its state
/// instead.
pub(super) fn ignore_job_refusal<T>(unit: &str, result: zbus::Result<T>) -> zbus::Result<()> {
    match result {
        Err(error) if is_transport_error(&error) => return Err(error),
        Err(error) => tracing::debug!(unit, %error, "systemd has refused a job"),
        Ok(_) => {}
    }
    Ok(())
}

fn leftover_processes_reason(unit: &str) -> String {
    format!("{unit} has ended and left processes: systemctl kill {unit}")
}

fn job_outcome(has_succeeded: bool, unit: &str, job: &str, state: &str) -> Outcome {
    let status = if has_succeeded { Status::Ok } else { Status::Error };
    Outcome::with_reason(status, format!("job {job}, {unit} is {state}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_client_exit_does_not_prove_clean_stop() {
        let client =
            Containment::Uncontained(UncontainedReason::UnitEscape(CgroupEscape::ManagerClient));
        let (killed, success, failure) = ((CLD_KILLED, SIGKILL), (CLD_EXITED, 0), (CLD_EXITED, 1));
        for (main, stop, may_run) in [
            (killed, (0, 0), true),
            (killed, failure, true),
            (killed, success, false),
            (failure, failure, false),
            (failure, killed, true),
        ] {
            let (mut unit, mut command) = (Unit::default(), ExecCommand::default());
            unit.name = "web.service".to_owned();
            (unit.exec.exec_main_code, unit.exec.exec_main_status) = main;
            (command.code, command.status) = stop;
            unit.exec.exec_stop.push(command);
            assert_eq!(lacks_clean_stop(&unit, client), may_run, "{main:?} {stop:?}");
            assert!(!lacks_clean_stop(&unit, Containment::Assumed));
            unit.properties.requires = vec!["docker.service".to_owned()];
            assert_eq!(
                lacks_clean_stop(&unit, Containment::Uncontained(UncontainedReason::NoEgressRule)),
                may_run
            );
        }
    }

    #[test]
    fn crash_counts_as_stop_but_sigkill_during_stop_does_not() {
        let mut unit = Unit { name: "web.service".to_owned(), ..Unit::default() };
        (unit.exec.exec_main_code, unit.exec.exec_main_status) = (CLD_KILLED, SIGKILL);
        (unit.exec.result, unit.exec.exec_main_exit_timestamp_monotonic) = ("signal".into(), 5);
        for (stop_started_at, reason, may_run) in [
            (4, UncontainedReason::Adopted, true),
            (6, UncontainedReason::Adopted, false),
            (6, UncontainedReason::UnitEscape(CgroupEscape::Address), true),
        ] {
            unit.properties.active_exit_timestamp_monotonic = stop_started_at;
            assert_eq!(lacks_clean_stop(&unit, Containment::Uncontained(reason)), may_run);
        }
    }

    #[test]
    fn interrupted_oneshot_is_half_started() {
        for (code, status, expected) in [(CLD_KILLED, 15, true), (CLD_EXITED, 1, false)] {
            let (mut unit, mut start) = (Unit::default(), ExecCommand::default());
            (start.code, start.status, unit.exec.service_type) = (code, status, "oneshot".into());
            unit.exec.exec_start.push(start);
            unit.exec.exec_stop.push(ExecCommand::default());
            assert_eq!(is_half_started(&unit), expected);
        }
    }
}
