//! Gives a resource its cgroup before it starts (C1), and checks that it stays there (C2).

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::pin::Pin;
use std::process::Stdio;
use std::time::Duration;

use tierce_containment::{Cgroup, Entrance, Replica, hierarchy};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Executor, run_program_in};
use crate::containment::{Escape, Observation, Reason, is_self_protected};
use crate::limits::{DEFAULT_TIMEOUT, SYSTEMD_ANSWER};
use crate::membership::Membership;
use crate::outcome::{Outcome, Status};
use crate::spec::{Action, Context, ResourceSpec};
use crate::systemd::{UnitObservation, permitted_tickets, slice_leaf};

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

/// The way of one action into its resource's cgroup.
#[derive(Debug, Default)]
pub struct Admission {
    entrance: Option<Entrance>,
    /// systemd creates a scope only for an existing process. This one ends with its input.
    placeholder: Option<Child>,
}

impl Admission {
    /// Admits an action to a cgroup that systemd does not manage.
    pub fn direct(cgroup: &Cgroup) -> io::Result<Self> {
        Ok(Self { entrance: Some(cgroup.entrance()?), placeholder: None })
    }

    /// Makes `command` start in the cgroup. `self` must live until it has started.
    pub fn apply(&mut self, command: &mut std::process::Command) {
        let Some(entrance) = self.entrance.take() else { return };
        // SAFETY: `enter` makes one system call, and neither allocates nor locks.
        unsafe { command.pre_exec(move || entrance.enter()) };
    }
}

impl Executor {
    /// Makes `command` start in a replica's cgroup, with ordinary priority, umask and OOM score.
    /// The result must live until it has started. `None`: it gets no cgroup, and the log says why.
    pub async fn confine_replica(
        &self,
        replica: &Replica,
        command: &mut std::process::Command,
    ) -> Option<Admission> {
        let mut admission = self.admit_replica(replica).await?;
        admission.apply(command);
        crate::command::reset_attributes(command, Action::Start);
        Some(admission)
    }

    async fn admit_replica(&self, replica: &Replica) -> Option<Admission> {
        let (settings, id) = (self.settings(), replica.id());
        let open = Box::pin(async {
            if settings.drop_in_dir().is_some() {
                self.0.systemd.start_own_slice(settings, id).await?;
            }
            self.open(id, &replica.create_cgroup()?).await
        });
        let result = timeout(SYSTEMD_ANSWER, open).await.unwrap_or_else(|late| Err(late.into()));
        result.inspect_err(|error| tracing::info!(resource = id, %error, "it gets no cgroup")).ok()
    }

    /// Runs an action, in the resource's cgroup if it can leave a daemon.
    pub(super) async fn run_confined(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
        has_run: bool,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let settings = self.settings();
        let membership = Membership::new(settings, spec);
        if !membership.is_eligible() {
            return self.run_agent(spec, action, context, interrupted).await;
        } else if action == Action::Stop {
            if settings.is_foreign && !has_run && self.release_idle_unit(spec).await {
                return Outcome::told(Status::Ok, "it has not started");
            }
            return self.stop(spec, context, interrupted).await;
        }
        let admission = tokio::select! {
            () = &mut interrupted => return Outcome::cancelled(),
            admission = self.admit(spec, action, &context.tickets, has_run) => admission,
        };
        let has_lease = |ticket: &String| membership.registry.ticket(ticket).lease().is_some();
        let Admission { entrance, placeholder } = match admission {
            Err(error) if context.tickets.iter().any(has_lease) => {
                return Outcome::told(Status::Error, format!("cannot tell the guard: {error}"));
            }
            // The guard does not rely on a registry that has no lease.
            admission => admission.unwrap_or_default(),
        };
        let cgroup =
            (action == Action::Start && entrance.is_some()).then(|| membership.member()?.cgroup);
        let starting = cgroup.flatten().inspect(|_| membership.begin_start());
        let outcome = if entrance.is_some() {
            let timeout = context.timeout.unwrap_or_else(|| spec.timeout(action));
            run_program_in(entrance, settings, spec, action, context, timeout, interrupted).await
        } else {
            self.run_agent(spec, action, context, interrupted).await
        };
        if let Some(mut placeholder) = placeholder {
            let _ = placeholder.kill().await; // the guard may have killed it
        }
        // A killed `mount` can outlive its script, and still succeed.
        let is_aborted = outcome.cancelled || outcome.timed_out;
        if starting.is_some_and(|cgroup| !is_aborted || matches!(cgroup.is_populated(), Ok(false)))
        {
            membership.finish_start();
        }
        if action == Action::Start
            && outcome.is_ok()
            && membership.is_contained_script()
            && let Some(cgroup) = membership.member().and_then(|member| member.cgroup)
        {
            membership.record_daemons(&cgroup);
        }
        if context.probe
            && outcome.status == Status::NotRunning
            && let Some(cgroup) = membership.member().and_then(|member| member.cgroup)
            && cgroup.is_populated().unwrap_or(true)
        {
            let reason = format!("it has left processes in {}", cgroup.path().display());
            return Outcome { status: Status::Error, reason, ..outcome };
        }
        outcome
    }

    /// A missing cgroup makes the resource uncontained. Only a failed enrollment is an error.
    async fn admit(
        &self,
        spec: &ResourceSpec,
        action: Action,
        tickets: &[String],
        has_run: bool,
    ) -> Result<Admission, tierce_containment::Error> {
        let membership = Membership::new(self.settings(), spec);
        match action {
            Action::Start | Action::MigrateFrom if tickets.is_empty() => {
                membership.forget();
                if !has_run {
                    membership.set_promotion_tickets(&[])?;
                }
                if !membership.is_replica() {
                    return Ok(Admission::default());
                }
            }
            Action::Start | Action::MigrateFrom => self.enroll(spec, tickets, has_run).await?,
            Action::Promote => membership.set_promotion_tickets(tickets)?,
            _ => {}
        }
        // A demotion must not wait for systemd.
        if matches!(action, Action::Start | Action::Promote) && membership.is_replica() {
            return Ok(self.admit_replica(&membership.replica()).await.unwrap_or_default());
        }
        if action.may_leave_daemon()
            && self.settings().unit(&spec.agent).is_none()
            && let Some(member) = membership.member()
            && let Some(cgroup) = &member.cgroup
        {
            match self.open(&spec.id, cgroup).await {
                Ok(admission) => return Ok(admission),
                Err(error) => tracing::warn!(resource = spec.id, %error, "cannot enter its cgroup"),
            }
            let observation =
                Observation { obstacle: Some(Reason::NoCgroups), ..membership.observation() };
            let member = membership.describe(&member.tickets, member.cgroup, observation);
            membership.enroll(&member, observation)?;
        }
        Ok(Admission::default())
    }

    async fn enroll(
        &self,
        spec: &ResourceSpec,
        tickets: &[String],
        has_run: bool,
    ) -> Result<(), tierce_containment::Error> {
        let membership = Membership::new(self.settings(), spec);
        // A start does not move what runs already.
        let mut observation =
            if has_run { membership.observation() } else { membership.blank_observation() };
        // Such a script may start a daemon that others share, which a stop must not kill.
        let has_opted_out = spec.contained == Some(false) && !observation.is_unit;
        if !is_self_protected(&spec.agent) && !has_opted_out {
            let enrolled = self.parent_cgroup(spec, tickets).await.and_then(|cgroup| {
                let mut member = membership.describe(tickets, Some(cgroup), observation);
                // The lease can end before the start shows whether it leaves a daemon.
                member.confined |= membership.tolerates_rule(observation);
                // Tierce assumes nothing of a unit that it has not observed yet.
                member.contained &= spec.contained.is_some();
                let is_script = membership.is_contained_script();
                membership.registry.set_verified(&spec.id, !(is_script && member.contained))?;
                Ok(membership.enroll(&member, observation)?)
            });
            match enrolled {
                Ok(()) => return Ok(()),
                Err(error) => tracing::info!(resource = spec.id, %error, "it gets no cgroup"),
            }
        }
        observation.obstacle = Some(Reason::NoCgroups);
        let earlier = membership.member().and_then(|member| member.cgroup);
        membership.enroll(&membership.describe(tickets, earlier, observation), observation)
    }

    pub(super) async fn parent_cgroup(
        &self,
        spec: &ResourceSpec,
        tickets: &[String],
    ) -> Result<Cgroup, CgroupError> {
        let settings = self.settings();
        if settings.drop_in_dir().is_none() {
            return Ok(Membership::new(settings, spec).registry.cgroup(&spec.id)?);
        }
        // This may wait for a reload of systemd.
        let slice = Box::pin(self.0.systemd.start_slice(settings, spec, tickets));
        locate(&timeout(DEFAULT_TIMEOUT, slice).await??)
    }

    async fn open(&self, id: &str, parent: &Cgroup) -> Result<Admission, CgroupError> {
        let settings = self.settings();
        if settings.drop_in_dir().is_none() {
            return Ok(Admission::direct(parent)?);
        }
        let mut command = Command::new("cat");
        command.env_clear().env("PATH", &settings.path).current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        #[expect(clippy::disallowed_methods, reason = "systemd needs the id of the live process")]
        let placeholder = command.spawn()?;
        let pid = placeholder.id().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        self.0.systemd.start_scope(settings, id, pid).await?;
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
        let path = cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
        let scope = locate(Path::new(path))?;
        if !scope.path().starts_with(parent.path()) {
            return Err(io::Error::other(format!("its scope {path} is in another slice")).into());
        }
        Ok(Admission { entrance: Some(scope.entrance()?), placeholder: Some(placeholder) })
    }

    /// Brings the membership in line with the final `outcome` of an action.
    pub(super) async fn review(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
        outcome: &Outcome,
    ) -> Result<(), tierce_containment::Error> {
        let membership = Membership::new(self.settings(), spec);
        match (action, outcome.status) {
            _ if outcome.cancelled || !membership.is_eligible() => {}
            (Action::Stop | Action::Demote, Status::Ok | Status::NotRunning) => {
                membership.set_promotion_tickets(&[])?;
                if action == Action::Stop && membership.is_replica() {
                    membership.replica().remove_cgroups();
                }
            }
            // An unfinished start may have mounted, and the next stop then needs the network.
            (Action::Stop, _)
                if !membership.blank_observation().is_unit && spec.contained.is_none() =>
            {
                self.reclassify(spec, true, SYSTEMD_ANSWER).await?;
            }
            // An operator's start names no tickets, but the guard must know of it.
            (Action::Start, _) if context.tickets.is_empty() && membership.member().is_none() => {
                let Some(unit) = self.settings().unit(&spec.agent) else { return Ok(()) };
                let Some(tickets) = permitted_tickets(&unit) else { return Ok(()) };
                // Its slice still has the rule, which must follow a change of its tickets.
                let own = self.observe_unit(spec, SYSTEMD_ANSWER).await.and_then(|(own, _)| own);
                let slice = own.as_ref().and_then(|own| own.path().parent());
                let slice =
                    slice.filter(|path| path.to_string_lossy().ends_with(&slice_leaf(&unit)));
                let observation = membership.observation();
                let member = membership.describe(&tickets, slice.map(Cgroup::at), observation);
                membership.enroll(&member, observation)?;
            }
            (Action::Monitor, Status::NotRunning) if context.probe => {
                // Only the resource's manager passes tickets. It has no start under way.
                if let Some(member) = membership.member().filter(|_| !context.tickets.is_empty()) {
                    super::stop::close_connections(&member, Duration::ZERO).await?;
                    membership.withdraw(false)?;
                }
                if let Some((_, escape)) = self.observe_unit(spec, SYSTEMD_ANSWER).await
                    && membership.member().is_none()
                    && !membership.has_kill_proof()
                {
                    membership.remember(Observation { escape, ..membership.blank_observation() });
                }
            }
            (Action::Monitor, status) if membership.member().is_none() => {
                let is_unknown = context.probe && !self.is_unusable(spec, outcome);
                if status.is_running() || is_unknown {
                    membership.forget();
                    membership.set_tickets(&context.tickets)?;
                }
            }
            (Action::Start | Action::MigrateFrom | Action::Monitor, status) => {
                if action == Action::Monitor && !context.probe && status.is_running() {
                    Box::pin(self.confine_idle_trigger(spec)).await?;
                }
                self.reclassify(spec, status.is_running(), SYSTEMD_ANSWER).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Gives an adopted timer or path its cgroup between two jobs. The next job starts in there.
    async fn confine_idle_trigger(
        &self,
        spec: &ResourceSpec,
    ) -> Result<(), tierce_containment::Error> {
        let settings = self.settings();
        let membership = Membership::new(settings, spec);
        let is_trigger = |unit: &String| matches!(unit.rsplit('.').next(), Some("timer" | "path"));
        // The drop-ins must be in force before the observation.
        if let Some(unit) = settings.unit(&spec.agent).filter(is_trigger)
            && settings.drop_in_dir().is_some()
            && let Some(old) = membership.member().filter(|member| member.cgroup.is_none())
            && let Ok(cgroup) = self.parent_cgroup(spec, &old.tickets).await
            && let Ok(Ok(UnitObservation { is_idle: true, escape, .. })) =
                timeout(SYSTEMD_ANSWER, self.0.systemd.observe(settings, &unit)).await
            // Another process may have stopped the resource meanwhile.
            && membership.member().as_ref() == Some(&old)
        {
            let observation = Observation { escape, ..membership.blank_observation() };
            let member = membership.describe(&old.tickets, Some(cgroup), observation);
            membership.enroll(&member, observation)?;
        }
        Ok(())
    }

    /// Observes a member again. Whatever speaks against its containment stays until its stop.
    pub(super) async fn reclassify(
        &self,
        spec: &ResourceSpec,
        is_running: bool,
        patience: Duration,
    ) -> Result<(), tierce_containment::Error> {
        let membership = Membership::new(self.settings(), spec);
        let Some(cgroup) = membership.member().and_then(|member| member.cgroup) else {
            return Ok(());
        };
        membership.check_daemons(&cgroup)?;
        let name = self.settings().unit(&spec.agent);
        let has_seen_start = name.is_some_and(|name| self.0.systemd.has_baseline(&name));
        let unit = self.observe_unit(spec, patience).await;
        let mut observation = membership.observation();
        // Another process may have stopped the resource meanwhile.
        let Some(old) = membership.member().filter(|_| !membership.has_kill_proof()) else {
            return Ok(());
        };
        let runs_without_process = is_running && !cgroup.is_populated().unwrap_or(false);
        let is_outside = match unit {
            None if observation.is_unit => return Ok(()),
            None => runs_without_process,
            Some((own, escape)) => {
                observation.escape = observation.escape.or(escape);
                // Only the process that has started the unit can see what its start has added.
                let is_unverified = !old.contained && !has_seen_start && spec.contained.is_none();
                // A socket or a timer may wait without a process.
                is_unverified
                    || own.is_some_and(|own| !own.path().starts_with(cgroup.path()))
                    || runs_without_process && escape.is_some()
            }
        };
        let describe =
            |observation| membership.describe(&old.tickets, Some(cgroup.clone()), observation);
        if is_outside && describe(observation).contained {
            observation.obstacle = Some(Reason::Adopted);
        }
        let mut member = describe(observation);
        // The connections of a daemon that has crashed still need their rule.
        member.confined |= old.confined && !is_running;
        membership.remember(observation);
        if member == old { Ok(()) } else { membership.enroll(&member, observation) }
    }

    /// The unit's own cgroup, and what leaves it. `None` for a program, or without an answer.
    pub(super) async fn observe_unit(
        &self,
        spec: &ResourceSpec,
        patience: Duration,
    ) -> Option<(Option<Cgroup>, Option<Escape>)> {
        let unit = self.settings().unit(&spec.agent)?;
        let request = Box::pin(self.0.systemd.observe(self.settings(), &unit));
        let observation = timeout(patience, request).await.ok()?.ok()?;
        Some((observation.cgroup.as_deref().map(locate).transpose().ok()?, observation.escape))
    }
}

/// The cgroup with a path as systemd and `/proc` give it.
fn locate(path: &Path) -> Result<Cgroup, CgroupError> {
    // The root would stand for the whole machine.
    let below_root = path.strip_prefix("/").ok().filter(|path| path.file_name().is_some());
    Ok(Cgroup::at(hierarchy()?.join(below_root.ok_or(io::Error::from(io::ErrorKind::NotFound))?)))
}
