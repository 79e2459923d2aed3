//! Starts, stops and monitors a group of units.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use nix::libc::{CLD_EXITED, CLD_KILLED, SIGKILL};
use tokio::time::sleep;

use super::cleanup::{Cleanup, is_prepared};
use super::group::{Group, Member, Role};
use super::manager::{Manager, is_transient};
use super::unit::{ExecCommand, Unit, mount_point};
use super::{escape, mounts, permit, scopes};
use crate::containment::{Containment, Escape, Reason};
use crate::limits::{LEFTOVER_GRACE, MAX_UNIT_TIMEOUT, UNIT_POLL};
use crate::outcome::{Outcome, Status};
use crate::spec::Action;

/// The outcome if there is no such unit. Its stop succeeds unless it has left processes.
pub(super) async fn check_loaded(
    manager: &Manager,
    unit: &Unit,
    action: Action,
) -> zbus::Result<Option<Outcome>> {
    let status = match action {
        _ if unit.is_loaded() => return Ok(None),
        // The file may be gone while the service runs on; then it can still be stopped.
        Action::Stop | Action::Monitor if unit.state() != "inactive" => return Ok(None),
        Action::Stop | Action::Monitor if manager.has_processes(&unit.name).await? => {
            return Ok(Some(Outcome::told(Status::Error, leftover_reason(&unit.name))));
        }
        Action::Stop => Status::Ok,
        _ => Status::NotInstalled,
    };
    Ok(Some(Outcome::told(status, format!("{} is {}", unit.name, unit.properties.load_state))))
}

/// Starts the root, and the enabled members whose start systemd has skipped at boot.
pub(super) async fn start(manager: &Manager, group: &Group) -> zbus::Result<Outcome> {
    let root = group.root();
    if permit::required_by(root).is_some()
        && let Err(error) = mounts::record(&Box::pin(mounts::on_demand(manager, group)).await?)
    {
        return Ok(Outcome::told(Status::Error, format!("cannot record its mounts: {error}")));
    }
    let (mut sockets, mut others) = (Vec::new(), Vec::new());
    for unit in group.units() {
        if unit.state() == "failed" {
            manager.reset_failed(&unit.name).await?;
        }
        // Otherwise a timer that is only a member would stay down unnoticed.
        if let Some(stamp) = unit.dependencies().find(|name| name.starts_with("tierce-stamp@"))
            && (unit.name == root.name || unit.users().next().is_some())
            && manager.start(stamp).await? != "done"
        {
            let reason = format!("cannot write a timer's stamp; see: journalctl -u {stamp}");
            return Ok(Outcome::told(Status::Error, reason));
        }
        if unit.name != root.name && group.is_enabled(unit) {
            let list = if matches!(unit.kind(), "socket" | "automount") {
                &mut sockets
            } else {
                &mut others
            };
            list.push(&unit.name);
        }
    }
    for (_, marker) in recorded_failures(manager, group).await? {
        manager.stop(&marker).await?;
    }
    // systemd refuses to start a socket after its service.
    for name in sockets {
        tolerate_refusal(name, manager.start(name).await)?;
    }
    let job = manager.start(&root.name).await?;
    // A job is also done if its service has ended at once, or if a condition has failed.
    let state = manager.settled_state(&root.name).await?;
    if state == "active" {
        for name in others {
            tolerate_refusal(name, manager.queue_start(name).await)?;
        }
    } else if permit::required_by(root).is_some_and(|permit| !permit.exists()) {
        let reason = format!("{} may start only under the lease of its ticket", root.name);
        return Ok(Outcome::told(Status::Error, reason));
    }
    Ok(job_outcome(state == "active", &root.name, &job, &state))
}

pub(super) async fn stop(
    manager: &Manager,
    group: &Group,
    cleanup: Cleanup<'_>,
) -> zbus::Result<Outcome> {
    if let Err(error) = cleanup.prepare(group).await {
        return Ok(Outcome::told(Status::Error, format!("cannot keep the stop commands: {error}")));
    }
    let (root, mut job) = (&group.root().name, "done".to_owned());
    for batch in group.stop_order() {
        let jobs: Vec<_> = batch.iter().map(|unit| manager.stop(&unit.name)).collect();
        for (result, unit) in join_all(jobs).await.into_iter().zip(batch) {
            if unit.name == *root && (result.is_ok() || !unit.is_down() || unit.has_job()) {
                job = result?;
            } else {
                tolerate_refusal(&unit.name, result)?;
            }
        }
    }
    let state = manager.settled_state(root).await?;
    let has_stopped =
        job == "canceled" || job == "done" && matches!(state.as_str(), "inactive" | "failed");
    if has_stopped && let Some(reason) = complete_stop(manager, group, cleanup).await? {
        return Ok(Outcome::told(Status::Error, reason));
    }
    if !has_stopped && mount_point(root).is_some() {
        return Ok(Outcome::told(Status::Error, mounts::busy_reason(root)));
    }
    Ok(job_outcome(has_stopped, root, &job, &state))
}

/// Waits for what outlives a stop job: the processes that `KillMode=process` spares, and the units
/// that are `PartOf=` a member. Returns the reason if a unit has failed to stop.
async fn complete_stop(
    manager: &Manager,
    group: &Group,
    cleanup: Cleanup<'_>,
) -> zbus::Result<Option<String>> {
    let mut pending: Vec<_> = group.units().cloned().collect();
    let mut visited: BTreeSet<_> = pending.iter().map(|unit| unit.name.clone()).collect();
    while let Some(unit) = pending.pop() {
        let name = &unit.name;
        if await_end(manager, &unit).await? == "failed" || is_prepared(name) {
            let failure = Box::pin(cleanup.run(manager, &manager.load(name).await?)).await?;
            let unit = manager.load(name).await?;
            if let Some(reason) = failure.or(remains(manager, &unit, cleanup.containment).await?) {
                return Ok(Some(reason));
            }
        }
        for part in unit.properties.consists_of {
            if visited.insert(part.clone()) {
                // systemd has queued this job already, but at shutdown it may wait for the agent.
                tolerate_refusal(&part, manager.stop(&part).await)?;
                pending.push(manager.load(&part).await?);
            }
        }
    }
    // A repeated stop must not restore a record that the operator has removed.
    if !group.root().is_down() && permit::required_by(group.root()).is_some() {
        let detached = Box::pin(scopes::detached_units(manager, group)).await?;
        let record = scopes::record(manager, cleanup.root, detached, scopes::Ownership::Likely);
        if let Err(error) = Box::pin(record).await {
            return Ok(Some(error.to_string()));
        }
    }
    Box::pin(scopes::stop(manager, cleanup.root)).await?;
    let mount = Box::pin(mounts::release(manager, group)).await?;
    Ok(scopes::remains(manager, cleanup.root).await?.or(mount))
}

/// Waits until the unit has failed, or is inactive without a process. Returns that state.
async fn await_end(manager: &Manager, unit: &Unit) -> zbus::Result<String> {
    let name = &unit.name;
    let mut terminate_at = permit::required_by(unit).map(|_| Instant::now() + LEFTOVER_GRACE);
    loop {
        let state = manager.settled_state(name).await?;
        if state == "active" {
            // Another unit's start has replaced the stop job.
            tolerate_refusal(name, manager.stop(name).await)?;
        } else if state == "failed" {
            if terminate_at.is_some() && manager.has_processes(name).await? {
                tolerate_refusal(name, manager.terminate(name).await)?;
                let deadline = Instant::now() + LEFTOVER_GRACE;
                while manager.has_processes(name).await? && Instant::now() < deadline {
                    sleep(UNIT_POLL).await;
                }
            }
            return Ok(state);
        } else if let Some((_, pid, _)) = manager.processes(name).await?.first() {
            if terminate_at.take_if(|at| *at <= Instant::now()).is_some() {
                tracing::warn!(unit = name, pid, "its stop has left processes; they get SIGTERM");
                tolerate_refusal(name, manager.terminate(name).await)?;
            }
        } else {
            return Ok(state);
        }
        sleep(UNIT_POLL).await;
    }
}

/// Whether a job of an administrator or a package is under way, and within the unit's timeouts.
pub(super) fn is_restarting(unit: &Unit) -> bool {
    let since = Duration::from_micros(unit.properties.state_change_timestamp_monotonic);
    let limit = unit.exec.timeout_start_usec.max(unit.exec.timeout_stop_usec);
    unit.has_job()
        && permit::required_by(unit).is_some_and(std::path::Path::exists)
        && tierce_sys::clock::monotonic()
            < since + Duration::from_micros(limit).min(MAX_UNIT_TIMEOUT)
}

/// Whether a monitor must wait. A restart by hand passes through `inactive`.
pub(super) fn is_in_transition(unit: &Unit) -> bool {
    if unit.is_down() {
        return unit.has_job() && permit::required_by(unit).is_some_and(std::path::Path::exists);
    }
    !unit.is_active() && !unit.awaits_restart()
}

pub(super) async fn monitor(
    manager: &Manager,
    group: &Group,
    cleanup: Cleanup<'_>,
) -> zbus::Result<Outcome> {
    let root = group.root();
    let summary = format!("{} is {}", root.name, root.state());
    if root.awaits_restart() {
        let reason = format!("{0} has crashed; see: systemctl status {0}", root.name);
        return Ok(Outcome::told(Status::Error, reason));
    }
    if root.is_active() {
        let hidden = recorded_failures(manager, group).await?.pop();
        // Only Tierce's own start clears a marker.
        let hidden = hidden.filter(|_| !cleanup.settings.is_foreign);
        let hidden =
            hidden.map(|(unit, _)| format!("{unit} has failed; see: journalctl -u {unit}"));
        return Ok(match group.failure().or(hidden) {
            Some(reason) => Outcome::told(Status::Error, reason),
            None => Outcome::told(Status::Ok, summary),
        });
    }
    for unit in group.units() {
        if !unit.is_down() {
            let reason = format!("{summary}, but {} is {}", unit.name, unit.state());
            return Ok(Outcome::told(Status::Error, reason));
        }
        if cleanup.is_due(unit).await {
            let reason = format!("{0} has failed; see: systemctl status {0}", unit.name);
            return Ok(Outcome::told(Status::Error, reason));
        }
        if let Some(reason) = remains(manager, unit, cleanup.containment).await? {
            return Ok(Outcome::told(Status::Error, reason));
        }
    }
    let (name, status) = (&root.name, root.exec.exec_main_status);
    let summary = match (root.state(), root.exec.exec_main_code) {
        ("failed", CLD_EXITED) => {
            format!("{name} exited with status {status}; see: journalctl -u {name}")
        }
        ("failed", _) => format!("{name} has failed; see: journalctl -u {name}"),
        _ => summary,
    };
    if let Some(mount) = Box::pin(mounts::leftover(manager, group)).await? {
        return Ok(Outcome::told(
            Status::Error,
            format!("{mount} is still mounted, but {summary}"),
        ));
    }
    Ok(match scopes::remains(manager, cleanup.root).await? {
        Some(reason) => Outcome::told(Status::Error, reason),
        None => Outcome::told(Status::NotRunning, summary),
    })
}

/// The name and the marker of each member that has failed since the resource's start.
async fn recorded_failures(
    manager: &Manager,
    group: &Group,
) -> zbus::Result<Vec<(String, String)>> {
    let mut failures = Vec::new();
    for member in &group.members {
        if let Some(marker) = member.failure_marker()
            && member.unit.properties.on_failure.contains(&marker)
            && manager.settled_state(&marker).await? == "active"
        {
            failures.push((member.unit.name.clone(), marker));
        }
    }
    Ok(failures)
}

/// Why a unit that is down may still have effects, with the command that helps.
async fn remains(
    manager: &Manager,
    unit: &Unit,
    containment: Containment,
) -> zbus::Result<Option<String>> {
    let name = &unit.name;
    if manager.has_processes(name).await? {
        return Ok(Some(leftover_reason(name)));
    }
    Ok((unit.state() == "failed" && lacks_clean_stop(unit, containment)).then(|| {
        format!(
            "no stop command has ended {name}; stop the service by hand, then: systemctl \
             reset-failed {name}"
        )
    }))
}

/// Whether a failed unit has effects that only its stop commands end, and these have not succeeded.
fn lacks_clean_stop(unit: &Unit, containment: Containment) -> bool {
    let exec = &unit.exec;
    let has_failed = |c: &ExecCommand| c.status != 0 && !(c.may_fail && c.code == CLD_EXITED);
    // A killed process cannot clean up, or pass the signal on.
    let was_killed = (exec.exec_main_code, exec.exec_main_status) == (CLD_KILLED, SIGKILL)
        && unit.stop_commands().all(|command| command.code != CLD_EXITED);
    let reason = match containment {
        Containment::Declared => return false,
        _ if exec.remain_after_exit => {
            return unit.stop_commands().any(has_failed) || is_half_started(unit);
        }
        Containment::Assumed | Containment::SelfProtected => return false,
        // Any other reason would hide what the unit's settings show.
        Containment::Uncontained(reason) => escape::from_unit(unit).map_or(reason, Reason::Unit),
    };
    match reason {
        Reason::Unit(Escape::ManagerClient | Escape::LoginSession | Escape::NewSession) => {
            // A client exits when its container has crashed, and `docker stop` then fails.
            let is_needless = |c: &ExecCommand| {
                (exec.exec_main_code, c.code) == (CLD_EXITED, CLD_EXITED)
                    && exec.exec_main_exit_timestamp_monotonic <= c.start_monotonic
            };
            was_killed || unit.stop_commands().any(|c| has_failed(c) && !is_needless(c))
        }
        Reason::Unit(Escape::Mount | Escape::Address) | Reason::Declared => {
            was_killed || unit.stop_commands().any(has_failed)
        }
        // The unit shows no other effects, so it may crash. But Tierce's own kill at the end of a
        // lease must not pass for its stop.
        _ => {
            let stop_began = unit.properties.active_exit_timestamp_monotonic;
            let was_stopping = (1..exec.exec_main_exit_timestamp_monotonic).contains(&stop_began);
            was_killed && was_stopping && exec.result == "signal"
                || unit.stop_commands().any(|c| (c.code, c.status) == (CLD_KILLED, SIGKILL))
        }
    }
}

/// systemd skips `ExecStop` after a failed start, also if a step has succeeded or was interrupted.
fn is_half_started(Unit { exec, .. }: &Unit) -> bool {
    let had_effect =
        |c: &ExecCommand| c.code == CLD_KILLED || (c.code, c.status) == (CLD_EXITED, 0);
    exec.service_type == "oneshot"
        && exec.exec_stop.first().is_some_and(|command| command.code == 0)
        && exec.exec_start.iter().any(had_effect)
}

/// Applies the members' own `Restart=`, and returns whether it has queued a start. systemd cannot
/// do that, because its automatic restarts test no condition.
pub(super) async fn restart_members(
    manager: &Manager,
    group: &Group,
    policies: &BTreeMap<String, String>,
    is_foreign: bool,
) -> zbus::Result<bool> {
    let mut has_queued = false;
    for Member { unit, role } in &group.members {
        let is_due = match (role, unit.state(), policies.get(&unit.name).map(String::as_str)) {
            (Role::Essential | Role::Auxiliary, "inactive", Some("always" | "on-success")) => {
                unit.exec.exec_main_code != 0
            }
            (Role::Auxiliary, "failed", Some(policy)) => !matches!(policy, "no" | "on-success"),
            // Pacemaker watches only the root, so it would not notice this failure.
            (Role::Essential, "failed", Some(policy)) if is_foreign => {
                !matches!(policy, "no" | "on-success")
            }
            _ => false,
        };
        if is_due && !unit.has_job() {
            tolerate_refusal(&unit.name, manager.queue_start(&unit.name).await)?;
            has_queued = true;
        }
    }
    Ok(has_queued)
}

/// A member may refuse manual jobs, so only its state counts.
pub(super) fn tolerate_refusal<T>(unit: &str, result: zbus::Result<T>) -> zbus::Result<()> {
    match result {
        Err(error) if is_transient(&error) => return Err(error),
        Err(error) => tracing::debug!(unit, %error, "systemd has refused a job"),
        Ok(_) => {}
    }
    Ok(())
}

fn leftover_reason(unit: &str) -> String {
    format!("{unit} has ended and left processes: systemctl kill {unit}")
}

fn job_outcome(has_succeeded: bool, unit: &str, job: &str, state: &str) -> Outcome {
    let status = if has_succeeded { Status::Ok } else { Status::Error };
    Outcome::told(status, format!("job {job}, {unit} is {state}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_client_is_not_the_end_of_its_container() {
        let client = Containment::Uncontained(Reason::Unit(Escape::ManagerClient));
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
            assert_eq!(lacks_clean_stop(&unit, Containment::Uncontained(Reason::NoRule)), may_run);
        }
    }

    #[test]
    fn a_plain_unit_may_crash_but_a_kill_during_its_stop_proves_nothing() {
        let mut unit = Unit { name: "web.service".to_owned(), ..Unit::default() };
        (unit.exec.exec_main_code, unit.exec.exec_main_status) = (CLD_KILLED, SIGKILL);
        (unit.exec.result, unit.exec.exec_main_exit_timestamp_monotonic) = ("signal".into(), 5);
        for (stop_began, reason, may_run) in [
            (4, Reason::Adopted, true),
            (6, Reason::Adopted, false),
            (6, Reason::Unit(Escape::Address), true),
        ] {
            unit.properties.active_exit_timestamp_monotonic = stop_began;
            assert_eq!(lacks_clean_stop(&unit, Containment::Uncontained(reason)), may_run);
        }
    }

    #[test]
    fn an_interrupted_start_needs_the_stop_command_that_systemd_has_skipped() {
        for (code, status, expected) in [(CLD_KILLED, 15, true), (CLD_EXITED, 1, false)] {
            let (mut unit, mut start) = (Unit::default(), ExecCommand::default());
            (start.code, start.status, unit.exec.service_type) = (code, status, "oneshot".into());
            unit.exec.exec_start.push(start);
            unit.exec.exec_stop.push(ExecCommand::default());
            assert_eq!(is_half_started(&unit), expected);
        }
    }
}
