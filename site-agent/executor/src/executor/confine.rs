//! Gives a resource its cgroup before it starts, and checks that it stays there (rules C1 and C2 in
//! docs/explanation/safety.md).

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;

use tierce_containment::{Cgroup, CgroupProcsFile, ReplicaContainment, find_cgroup_root};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Executor, run_script_in_cgroup};
use crate::containment::{
    CgroupEscape, ContainmentObservation, UncontainedReason, is_self_protected,
};
use crate::limits::{DEFAULT_ACTION_TIMEOUT, SYSTEMD_RESPONSE_TIMEOUT};
use crate::membership::RegistryMembership;
use crate::outcome::{Outcome, Status};
use crate::spec::{Action, ActionContext, ResourceSpec};
use crate::systemd::{UnitObservation, permitted_tickets, slice_name_suffix};

#[derive(Debug, thiserror::Error)]
pub(super) enum CgroupError {
    #[error(transparent)]
    Kernel(#[from] tierce_containment::Error),
    #[error(transparent)]
    Systemd(#[from] crate::UnitError),
    #[error("systemd does not answer")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An open cgroup that one action's process joins between `fork` and `exec`.
#[derive(Debug, Default)]
pub struct CgroupPlacement {
    procs_file: Option<CgroupProcsFile>,
    /// systemd creates a scope only for an existing process. This placeholder exits when its stdin
    /// closes.
    placeholder_process: Option<Child>,
}

impl CgroupPlacement {
    /// For a cgroup that systemd does not manage, and that therefore needs no scope.
    ///
    /// # Errors
    ///
    /// Fails if `cgroup.procs` cannot be opened for writing.
    pub fn without_scope(cgroup: &Cgroup) -> io::Result<Self> {
        Ok(Self { procs_file: Some(cgroup.open_procs_file()?), placeholder_process: None })
    }

    /// Makes `command` start in the cgroup. `self` must stay alive until the command has started.
    pub fn apply_to_command(&mut self, command: &mut std::process::Command) {
        let Some(procs_file) = self.procs_file.take() else { return };
        // SAFETY: `add_current_process` makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(move || procs_file.add_current_process()) };
    }
}

pub(super) struct ObservedUnitCgroup {
    pub(super) cgroup: Option<Cgroup>,
    pub(super) escape: Option<CgroupEscape>,
}

impl Executor {
    /// Makes `command` start in a replica's cgroup, with normal priority, umask and OOM score. The
    /// result must stay alive until the command has started. Logs the reason and returns `None` if
    /// no cgroup is available.
    pub async fn confine_replica(
        &self,
        replica: &ReplicaContainment,
        command: &mut std::process::Command,
    ) -> Option<CgroupPlacement> {
        let mut placement = self.open_replica_cgroup(replica).await?;
        placement.apply_to_command(command);
        crate::command::reset_umask_and_priorities(command, Action::Start);
        Some(placement)
    }

    async fn open_replica_cgroup(&self, replica: &ReplicaContainment) -> Option<CgroupPlacement> {
        let (settings, id) = (self.settings(), replica.id());
        let open = Box::pin(async {
            if settings.drop_in_dir().is_some() {
                self.0.systemd.start_script_slice(settings, id).await?;
            }
            self.open_cgroup_placement(id, &replica.create_cgroup()?).await
        });
        let result = timeout(SYSTEMD_RESPONSE_TIMEOUT, open)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        result
            .inspect_err(|error| {
                tracing::info!(
                    resource = id,
                    %error,
                    "resource runs without a cgroup"
                );
            })
            .ok()
    }

    /// An action that may leave a daemon behind runs in the resource's cgroup.
    pub(super) async fn run_confined(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
        may_be_running: bool,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = self.settings();
        let membership = RegistryMembership::new(settings, spec);
        if !membership.can_enroll() {
            return self.run_script_or_unit_action(spec, action, context, interrupted).await;
        } else if action == Action::Stop {
            if settings.is_pacemaker_managed
                && !may_be_running
                && self.revoke_permit_and_withdraw_if_idle(spec).await
            {
                return Outcome::with_reason(Status::Ok, "it has not started");
            }
            return self.stop_with_proof(spec, context, interrupted).await;
        }
        let placement = tokio::select! {
            () = &mut interrupted => return Outcome::cancelled(),
            placement = self.enroll_and_open_cgroup(
                spec, action, &context.tickets, may_be_running,
            ) => placement,
        };
        let has_lease =
            |ticket: &String| membership.registry.ticket_dir(ticket).read_lease().is_some();
        let CgroupPlacement { procs_file, placeholder_process: placeholder } = match placement {
            Err(error) if context.tickets.iter().any(has_lease) => {
                return Outcome::with_reason(
                    Status::Error,
                    format!("cannot register the resource with the guard: {error}"),
                );
            }
            // Without a published lease the guard does not rely on the registry, so a failed
            // enrollment is harmless.
            placement => placement.unwrap_or_default(),
        };
        let cgroup = (action == Action::Start && procs_file.is_some())
            .then(|| membership.load_registry_entry()?.cgroup);
        let starting = cgroup.flatten().inspect(|_| membership.mark_start_unfinished());
        let outcome = if procs_file.is_some() {
            let timeout = context.timeout.unwrap_or_else(|| spec.timeout_for(action));
            run_script_in_cgroup(procs_file, settings, spec, action, context, timeout, interrupted)
                .await
        } else {
            self.run_script_or_unit_action(spec, action, context, interrupted).await
        };
        if let Some(mut placeholder) = placeholder {
            let _ = placeholder.kill().await; // the guard may have killed it
        }
        // Keep the start marker while an aborted start still has processes, because a killed
        // `mount` can outlive its script and still succeed.
        let is_aborted = outcome.cancelled || outcome.timed_out;
        if starting.is_some_and(|cgroup| !is_aborted || matches!(cgroup.is_populated(), Ok(false)))
        {
            membership.mark_start_finished();
        }
        if action == Action::Start
            && outcome.is_ok()
            && (membership.is_contained_script()
                || self.settings().agent_path(&spec.agent).is_some())
            && let Some(cgroup) = membership.load_registry_entry().and_then(|member| member.cgroup)
        {
            membership.record_daemon_pids(&cgroup);
        }
        if context.is_probe
            && outcome.status == Status::NotRunning
            && let Some(cgroup) = membership.load_registry_entry().and_then(|member| member.cgroup)
            && cgroup.is_populated().unwrap_or(true)
        {
            let reason = format!("it has left processes in {}", cgroup.path().display());
            return Outcome { status: Status::Error, reason, ..outcome };
        }
        outcome
    }

    /// Enrolls the resource with the guard if the action requires it, and opens the cgroup in which
    /// the action runs, if any. If no cgroup is available, the resource becomes uncontained. Only a
    /// failed enrollment is an error.
    async fn enroll_and_open_cgroup(
        &self,
        spec: &ResourceSpec,
        action: Action,
        tickets: &[String],
        may_be_running: bool,
    ) -> Result<CgroupPlacement, tierce_containment::Error> {
        let membership = RegistryMembership::new(self.settings(), spec);
        match action {
            Action::Start | Action::MigrateFrom if tickets.is_empty() => {
                membership.clear_containment_evidence();
                if !may_be_running {
                    membership.set_promotion_tickets(&[])?;
                }
                if !membership.needs_replica_cgroup() {
                    return Ok(CgroupPlacement::default());
                }
            }
            Action::Start | Action::MigrateFrom => {
                self.enroll_for_start(spec, tickets, may_be_running).await?;
            }
            Action::Promote => membership.set_promotion_tickets(tickets)?,
            _ => {}
        }
        // A demotion is not placed in the replica's cgroup, because it must not wait for systemd.
        if matches!(action, Action::Start | Action::Promote) && membership.needs_replica_cgroup() {
            return Ok(self.open_replica_cgroup(&membership.replica()).await.unwrap_or_default());
        }
        if action.may_leave_daemon()
            && self.settings().agent_unit_name(&spec.agent).is_none()
            && let Some(member) = membership.load_registry_entry()
            && let Some(cgroup) = &member.cgroup
        {
            match self.open_cgroup_placement(&spec.id, cgroup).await {
                Ok(placement) => return Ok(placement),
                Err(error) => tracing::warn!(
                    resource = spec.id,
                    %error,
                    "cannot enter the resource's cgroup"
                ),
            }
            let observation = ContainmentObservation {
                obstacle: Some(UncontainedReason::NoCgroups),
                ..membership.load_observation()
            };
            let member =
                membership.build_registry_entry(&member.tickets, member.cgroup, observation);
            membership.enroll(&member, observation)?;
        }
        Ok(CgroupPlacement::default())
    }

    async fn enroll_for_start(
        &self,
        spec: &ResourceSpec,
        tickets: &[String],
        may_be_running: bool,
    ) -> Result<(), tierce_containment::Error> {
        let membership = RegistryMembership::new(self.settings(), spec);
        // A resource that may already run keeps its earlier observation, because a start does not
        // move existing processes into the cgroup.
        let mut observation = if may_be_running {
            membership.load_observation()
        } else {
            membership.default_observation()
        };
        // A script with `contained = false` gets no cgroup. It may start a daemon that other
        // resources share, which a stop must not kill.
        let has_opted_out = spec.declared_contained == Some(false) && !observation.is_unit;
        if !is_self_protected(&spec.agent) && !has_opted_out {
            let enrolled = self.prepare_parent_cgroup(spec, tickets).await.and_then(|cgroup| {
                let mut member =
                    membership.build_registry_entry(tickets, Some(cgroup), observation);
                // Attach the egress rule in advance, because the lease can end before it is known
                // whether the start leaves a daemon.
                member.needs_egress_rule |= membership.tolerates_egress_rule(observation);
                // Until a unit has been observed running, only a declaration makes it contained.
                member.is_contained &= spec.declared_contained.is_some();
                let is_script = membership.is_contained_script();
                membership
                    .registry
                    .set_verified_in_cgroup(&spec.id, !(is_script && member.is_contained))?;
                Ok(membership.enroll(&member, observation)?)
            });
            match enrolled {
                Ok(()) => return Ok(()),
                Err(error) => tracing::info!(
                    resource = spec.id,
                    %error,
                    "resource runs without a cgroup"
                ),
            }
        }
        observation.obstacle = Some(UncontainedReason::NoCgroups);
        let previous_cgroup = membership.load_registry_entry().and_then(|member| member.cgroup);
        membership.enroll(
            &membership.build_registry_entry(tickets, previous_cgroup, observation),
            observation,
        )
    }

    pub(super) async fn prepare_parent_cgroup(
        &self,
        spec: &ResourceSpec,
        tickets: &[String],
    ) -> Result<Cgroup, CgroupError> {
        let settings = self.settings();
        if settings.drop_in_dir().is_none() {
            return Ok(RegistryMembership::new(settings, spec)
                .registry
                .resource_cgroup(&spec.id)?);
        }
        // The timeout is long, because starting the slice may have to wait for a reload of systemd.
        let slice = Box::pin(self.0.systemd.start_resource_slice(settings, spec, tickets));
        resolve_cgroup_path(&timeout(DEFAULT_ACTION_TIMEOUT, slice).await??)
    }

    async fn open_cgroup_placement(
        &self,
        id: &str,
        parent: &Cgroup,
    ) -> Result<CgroupPlacement, CgroupError> {
        let settings = self.settings();
        if settings.drop_in_dir().is_none() {
            return Ok(CgroupPlacement::without_scope(parent)?);
        }
        let mut command = Command::new("cat");
        command.env_clear().env("PATH", &settings.search_path).current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        #[expect(clippy::disallowed_methods, reason = "systemd needs the id of the live process")]
        let spawn = move || command.spawn();
        // A spawn waits until the child has read its program from disk.
        let placeholder =
            tierce_sys::task::spawn_blocking(spawn).await.map_err(io::Error::other)??;
        let pid = placeholder.id().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        self.0.systemd.move_process_to_new_scope(settings, id, pid).await?;
        // This file waits for the kernel's global lock on cgroups.
        let read = move || std::fs::read_to_string(format!("/proc/{pid}/cgroup"));
        let cgroups = tierce_sys::task::spawn_blocking(read).await.map_err(io::Error::other)??;
        let path = cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
        let scope = resolve_cgroup_path(Path::new(path))?;
        if !scope.path().starts_with(parent.path()) {
            return Err(io::Error::other(format!("its scope {path} is in another slice")).into());
        }
        Ok(CgroupPlacement {
            procs_file: Some(scope.open_procs_file()?),
            placeholder_process: Some(placeholder),
        })
    }

    /// Updates the resource's entry in the guard's registry from the final `outcome` of an action.
    pub(super) async fn update_enrollment_from_outcome(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
        outcome: &Outcome,
    ) -> Result<(), tierce_containment::Error> {
        let membership = RegistryMembership::new(self.settings(), spec);
        match (action, outcome.status) {
            _ if outcome.cancelled || !membership.can_enroll() => {}
            (Action::Stop | Action::Demote, Status::Ok | Status::NotRunning) => {
                membership.set_promotion_tickets(&[])?;
                if action == Action::Stop && membership.needs_replica_cgroup() {
                    membership.replica().remove_cgroups();
                }
            }
            // After a failed stop of a script, check whether its egress rule must be removed. An
            // unfinished start may have mounted a network file system, which the next stop must be
            // able to reach.
            (Action::Stop, _)
                if !membership.default_observation().is_unit
                    && spec.declared_contained.is_none() =>
            {
                self.reclassify_containment(spec, true, SYSTEMD_RESPONSE_TIMEOUT).await?;
            }
            // A start that an operator has requested names no tickets. The guard must still know of
            // the unit, so take the tickets from the unit's start permit.
            (Action::Start, _)
                if context.tickets.is_empty() && membership.load_registry_entry().is_none() =>
            {
                let Some(unit) = self.settings().agent_unit_name(&spec.agent) else {
                    return Ok(());
                };
                let Some(tickets) = permitted_tickets(&unit) else { return Ok(()) };
                // Enroll the unit with its slice. The slice still has an egress rule, which must be
                // updated if the tickets change.
                let unit_cgroup = self
                    .observe_unit_cgroup(spec, SYSTEMD_RESPONSE_TIMEOUT)
                    .await
                    .and_then(|observed| observed.cgroup);
                let slice =
                    unit_cgroup.as_ref().and_then(|unit_cgroup| unit_cgroup.path().parent());
                let slice = slice
                    .filter(|path| path.to_string_lossy().ends_with(&slice_name_suffix(&unit)));
                // The unit counts as `Adopted` even inside its slice. A manual start takes no
                // baseline, so the mounts, addresses and sessions that it adds are unknown.
                let observation = membership.load_observation();
                let member =
                    membership.build_registry_entry(&tickets, slice.map(Cgroup::new), observation);
                membership.enroll(&member, observation)?;
            }
            (Action::Monitor, Status::NotRunning) if context.is_probe => {
                // Withdraw the entry only if the probe names tickets. Such a probe comes from the
                // resource's manager, which therefore has no start in flight.
                if let Some(member) =
                    membership.load_registry_entry().filter(|_| !context.tickets.is_empty())
                {
                    super::stop::close_connections(&member, Duration::ZERO).await?;
                    membership.withdraw(false)?;
                }
                if let Some(ObservedUnitCgroup { escape, .. }) =
                    self.observe_unit_cgroup(spec, SYSTEMD_RESPONSE_TIMEOUT).await
                    && membership.load_registry_entry().is_none()
                    && !membership.has_kill_proof()
                {
                    membership.save_observation(ContainmentObservation {
                        escape,
                        ..membership.default_observation()
                    });
                }
            }
            (Action::Monitor, status) if membership.load_registry_entry().is_none() => {
                let is_unknown = context.is_probe && !self.outcome_proves_unusable(spec, outcome);
                if status.is_running() || is_unknown {
                    membership.clear_containment_evidence();
                    membership.set_tickets(&context.tickets)?;
                }
            }
            (Action::Start | Action::MigrateFrom | Action::Monitor, status) => {
                if action == Action::Monitor && !context.is_probe && status.is_running() {
                    Box::pin(self.confine_idle_timer_or_path_unit(spec)).await?;
                }
                self.reclassify_containment(spec, status.is_running(), SYSTEMD_RESPONSE_TIMEOUT)
                    .await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Assigns a cgroup to a timer or path unit that was found running without one. This is done
    /// while the triggered service is idle, so that the service's next run starts in the cgroup.
    async fn confine_idle_timer_or_path_unit(
        &self,
        spec: &ResourceSpec,
    ) -> Result<(), tierce_containment::Error> {
        let settings = self.settings();
        let membership = RegistryMembership::new(settings, spec);
        let is_trigger = |unit: &String| matches!(unit.rsplit('.').next(), Some("timer" | "path"));
        // `prepare_parent_cgroup` installs the drop-ins before the unit is checked for idleness, so
        // that no run can start outside the cgroup in between.
        if let Some(unit) = settings.agent_unit_name(&spec.agent).filter(is_trigger)
            && settings.drop_in_dir().is_some()
            && let Some(old) =
                membership.load_registry_entry().filter(|member| member.cgroup.is_none())
            && let Ok(cgroup) = self.prepare_parent_cgroup(spec, &old.tickets).await
            && let Ok(Ok(UnitObservation { is_idle: true, escape, .. })) = timeout(
                SYSTEMD_RESPONSE_TIMEOUT,
                self.0.systemd.observe_containment(settings, &unit),
            )
            .await
            // Another process may have stopped the resource meanwhile.
            && membership.load_registry_entry().as_ref() == Some(&old)
        {
            let observation = ContainmentObservation { escape, ..membership.default_observation() };
            let member = membership.build_registry_entry(&old.tickets, Some(cgroup), observation);
            membership.enroll(&member, observation)?;
        }
        Ok(())
    }

    /// Observes the resource again, and updates its entry in the guard's registry. Evidence of
    /// effects outside the cgroup is kept until the resource stops.
    pub(super) async fn reclassify_containment(
        &self,
        spec: &ResourceSpec,
        is_running: bool,
        max_wait: Duration,
    ) -> Result<(), tierce_containment::Error> {
        let membership = RegistryMembership::new(self.settings(), spec);
        let Some(cgroup) = membership.load_registry_entry().and_then(|member| member.cgroup) else {
            return Ok(());
        };
        membership.require_probe_if_daemon_exited(&cgroup)?;
        let name = self.settings().agent_unit_name(&spec.agent);
        let has_seen_start = name.is_some_and(|name| self.0.systemd.has_recent_baseline(&name));
        let unit = self.observe_unit_cgroup(spec, max_wait).await;
        let mut observation = membership.load_observation();
        // Another process may have stopped the resource meanwhile.
        let Some(old) = membership.load_registry_entry().filter(|_| !membership.has_kill_proof())
        else {
            return Ok(());
        };
        let runs_without_process = is_running && !cgroup.is_populated().unwrap_or(false);
        let is_outside = match unit {
            None if observation.is_unit => return Ok(()),
            None => runs_without_process,
            Some(ObservedUnitCgroup { cgroup: unit_cgroup, escape }) => {
                observation.escape = observation.escape.or(escape);
                // A unit whose start this process did not witness is not assumed contained, because
                // the mounts and addresses that the start added are unknown.
                let is_unverified =
                    !old.is_contained && !has_seen_start && spec.declared_contained.is_none();
                // An empty cgroup alone is no evidence, because sockets and timers have no process.
                is_unverified
                    || unit_cgroup
                        .is_some_and(|unit_cgroup| !unit_cgroup.path().starts_with(cgroup.path()))
                    || runs_without_process && escape.is_some()
            }
        };
        let build_member = |observation| {
            membership.build_registry_entry(&old.tickets, Some(cgroup.clone()), observation)
        };
        if is_outside && build_member(observation).is_contained {
            observation.obstacle = Some(UncontainedReason::Adopted);
        }
        let mut member = build_member(observation);
        // Keep the egress rule after a crash, because the daemon's connections may still send data.
        member.needs_egress_rule |= old.needs_egress_rule && !is_running;
        membership.save_observation(observation);
        if member == old { Ok(()) } else { membership.enroll(&member, observation) }
    }

    /// Returns `None` for a script, or if systemd fails to respond within `max_wait`.
    pub(super) async fn observe_unit_cgroup(
        &self,
        spec: &ResourceSpec,
        max_wait: Duration,
    ) -> Option<ObservedUnitCgroup> {
        let unit = self.settings().agent_unit_name(&spec.agent)?;
        let request = Box::pin(self.0.systemd.observe_containment(self.settings(), &unit));
        let observation = timeout(max_wait, request).await.ok()?.ok()?;
        let cgroup = observation.cgroup.as_deref().map(resolve_cgroup_path).transpose().ok()?;
        Some(ObservedUnitCgroup { cgroup, escape: observation.escape })
    }
}

/// Resolves a path relative to the cgroup root, as reported by systemd and `/proc`.
fn resolve_cgroup_path(path: &Path) -> Result<Cgroup, CgroupError> {
    // Reject the root cgroup, which covers the whole machine.
    let below_root = path.strip_prefix("/").ok().filter(|path| path.file_name().is_some());
    Ok(Cgroup::new(
        find_cgroup_root()?.join(below_root.ok_or(io::Error::from(io::ErrorKind::NotFound))?),
    ))
}
