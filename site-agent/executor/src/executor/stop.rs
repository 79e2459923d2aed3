//! Stops a resource, and proves that (C3) before its lease ends (C4).
//!
//! The stop reads the lease from the registry. So it has its own timeout while the lease is
//! renewed, and it behaves the same in the agent, in a node and in the guard's stop command.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_containment::{Cgroup, Lease, Member, Registry};
use tierce_enforcement::stop::{Attempt, CgroupState, FollowUp, yields_to_kill};
use tierce_sys::clock::boottime;
use tokio::time::{Instant, sleep, timeout};

use super::{Executor, bypass_unit, run_program};
use crate::containment::Escape;
use crate::limits::{
    CGROUP_POLL, DRAIN, KILL_WAIT, LEASE_POLL, MAX_CLEANUP, MIN_CLEANUP, OBSERVATION_BEFORE_STOP,
    SYSTEMD_ANSWER,
};
use crate::membership::Membership;
use crate::outcome::{Outcome, Status};
use crate::spec::{Action, Context, ResourceSpec};

#[derive(Debug, thiserror::Error)]
enum NoProof {
    #[error("processes in {} do not die of SIGKILL; check their storage", .0.path().display())]
    Unkillable(Cgroup),
    #[error("cannot end its cgroup: {0}")]
    Cgroup(#[from] io::Error),
    #[error("cannot release its cgroup: {0}")]
    Registry(#[from] tierce_containment::Error),
}

/// The leases of a member's tickets. The earliest one counts.
#[derive(Clone, Copy)]
struct Leases<'a> {
    registry: Registry,
    tickets: &'a [String],
}

impl Leases<'_> {
    fn time_until(self, instant: fn(&Lease) -> Duration) -> Duration {
        let leases = self.tickets.iter().filter_map(|name| self.registry.ticket(name).lease());
        let earliest = leases.map(|lease| instant(&lease)).min();
        earliest.unwrap_or(Duration::MAX).saturating_sub(boottime())
    }

    /// Waits until the stop actions' part of the budget is over, and kills all that is contained.
    async fn kill_contained_when_due(self) {
        loop {
            match self.time_until(Lease::kill_at) {
                Duration::ZERO => break,
                left => sleep(left.min(LEASE_POLL)).await,
            }
        }
        for ticket in self.tickets.iter().map(|name| self.registry.ticket(name)) {
            if ticket.lease().is_some_and(|lease| lease.kill_at() <= boottime()) {
                ticket.kill_contained();
            }
        }
    }
}

impl Executor {
    pub(super) async fn stop(
        &self,
        spec: &ResourceSpec,
        context: &Context,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Outcome {
        let (began, membership) = (Instant::now(), Membership::new(self.settings(), spec));
        let runs_outside = Box::pin(self.may_run_outside(spec, context)).await;
        // A unit may have reached a container manager since its last monitor.
        let is_recorded =
            self.reclassify(spec, runs_outside, OBSERVATION_BEFORE_STOP).await.is_ok();
        let is_contained =
            is_recorded && !runs_outside && membership.registry.is_contained(&spec.id);
        let Some(member) = membership.member() else {
            if membership.has_kill_proof() {
                return killed("another stop");
            }
            return self.run_agent(spec, Action::Stop, context, interrupted).await;
        };
        let stop = Stop {
            executor: self,
            spec,
            context,
            member: &member,
            leases: Leases { registry: membership.registry, tickets: &member.tickets },
            is_contained,
            began,
        };
        let result = async {
            let outcome = stop.end_processes(interrupted.as_mut()).await?;
            if has_succeeded(&outcome) || self.is_unusable(spec, &outcome) {
                let drain = stop.leases.time_until(|lease| lease.stop_at).min(DRAIN);
                close_connections(&member, drain).await?;
                membership.withdraw(outcome.killed)?;
            }
            Ok::<_, NoProof>(outcome)
        };
        let outcome = result.await.unwrap_or_else(|error| Outcome {
            unkillable: matches!(error, NoProof::Unkillable(_)),
            ..Outcome::told(Status::Error, error.to_string())
        });
        if outcome.killed {
            tracing::warn!(resource = spec.id, "{}", outcome.reason);
        }
        Outcome { duration: began.elapsed(), ..outcome }
    }

    /// Whether somebody may have restarted a contained script's daemon since its last monitor.
    async fn may_run_outside(&self, spec: &ResourceSpec, context: &Context) -> bool {
        let membership = Membership::new(self.settings(), spec);
        let Some(Member { cgroup: Some(cgroup), tickets, contained: true, .. }) =
            membership.member()
        else {
            return false;
        };
        let registry = membership.registry;
        // A kill verifies the member before it empties the cgroup, so the order matters.
        if !cgroup.is_populated().unwrap_or(false) && !registry.is_verified(&spec.id) {
            let share = Leases { registry, tickets: &tickets }.time_until(|lease| lease.cut_at) / 2;
            let limit = share.max(MIN_CLEANUP).min(spec.timeouts.monitor);
            let (settings, context) = bypass_unit(self.settings(), context);
            let (context, never) = (Context { probe: true, ..context }, std::pin::pin!(pending()));
            let probe = run_program(&settings, spec, Action::Monitor, &context, limit, never).await;
            // After a crash, many scripts report an error because of their old pid file.
            if probe.exit_code.is_none() || probe.timed_out || probe.status.is_running() {
                return true;
            }
        } else if registry.needs_probe(&spec.id) {
            return false; // the probe follows the kill
        }
        let _ = registry.set_verified(&spec.id, true); // otherwise the guard lacks one proof
        false
    }

    /// Whether the daemon may have survived a kill that has ended only its helpers. The resource is
    /// then no longer contained.
    async fn recheck_daemon(
        &self,
        spec: &ResourceSpec,
        context: &Context,
    ) -> Result<bool, NoProof> {
        let runs_outside = self.may_run_outside(spec, context).await;
        if runs_outside {
            self.reclassify(spec, true, OBSERVATION_BEFORE_STOP).await?;
        }
        // A stop in another process may have found it first.
        let member = Membership::new(self.settings(), spec).member();
        Ok(runs_outside || member.is_some_and(|member| !member.contained))
    }

    /// Keeps killing a unit that would be contained if Tierce had started it. That proves nothing,
    /// but ends its work. Other units may need their stop commands, so they are spared.
    async fn kill_unit(&self, spec: &ResourceSpec) -> Infallible {
        let earlier = Membership::new(self.settings(), spec).observation().escape;
        match self.observe_unit(spec, SYSTEMD_ANSWER).await {
            Some((Some(cgroup), escape))
                if spec.contained.unwrap_or(escape.or(earlier).is_none()) =>
            {
                keep_killing(&cgroup).await
            }
            _ => pending().await,
        }
    }
}

/// One stop of a member.
struct Stop<'a> {
    executor: &'a Executor,
    spec: &'a ResourceSpec,
    context: &'a Context,
    member: &'a Member,
    leases: Leases<'a>,
    is_contained: bool,
    began: Instant,
}

impl Stop<'_> {
    /// The cgroup is empty if the outcome is a success.
    async fn end_processes(
        &self,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Outcome, NoProof> {
        let membership = Membership::new(self.executor.settings(), self.spec);
        let has_unfinished_start = membership.has_unfinished_start();
        let (attempt, outcome) = tokio::select! {
            biased;
            () = self.enforce_lease() => (Attempt::Overtaken, Outcome::cancelled()),
            outcome = self.run_action(interrupted.as_mut()) => {
                (classify(&outcome, has_unfinished_start), outcome)
            }
        };
        let Some(cgroup) = &self.member.cgroup else { return Ok(outcome) };
        let follow_up = attempt.follow_up(self.is_contained && !self.note_escape(membership)?);
        if matches!(follow_up, FollowUp::Terminate | FollowUp::TerminateAndRepeat) {
            let limit = self.context.timeout.unwrap_or(self.spec.timeouts.stop);
            tokio::select! {
                biased;
                result = terminate(cgroup) => result?,
                () = interrupted.as_mut() => return Ok(Outcome::cancelled()),
                () = self.leases.kill_contained_when_due() => {}
                () = sleep(limit.saturating_sub(self.began.elapsed())) => {}
            }
        }
        let outcome = match follow_up {
            FollowUp::Return => return Ok(outcome),
            FollowUp::Terminate => outcome,
            FollowUp::TerminateAndRepeat | FollowUp::KillAndRepeat => {
                kill_and_wait(cgroup).await?;
                self.run_action(interrupted).await
            }
            FollowUp::Kill => {
                // The cleanup can remove the pid file that the probe needs.
                if membership.registry.needs_probe(&self.spec.id) {
                    kill_and_wait(cgroup).await?;
                    if Box::pin(self.executor.recheck_daemon(self.spec, self.context)).await? {
                        return Ok(self.run_action(interrupted).await);
                    }
                }
                self.kill_and_clean_up(cgroup, interrupted).await?;
                match attempt {
                    Attempt::Overtaken => killed("the end of its lease"),
                    _ => killed(&format!("a failed stop ({})", outcome.summary())),
                }
            }
        };
        kill_and_wait(cgroup).await?;
        Ok(outcome)
    }

    /// Whether the action has found processes outside the cgroup. The guard then learns of them.
    fn note_escape(&self, membership: Membership<'_>) -> Result<bool, NoProof> {
        let unit = self.executor.settings().unit(&self.spec.agent);
        let has_escaped = self.spec.contained.is_none()
            && unit.is_some_and(|unit| crate::systemd::has_scopes(&unit));
        if has_escaped {
            let mut observation = membership.observation();
            observation.escape = Some(Escape::ManagerClient);
            membership.enroll(&Member { contained: false, ..self.member.clone() }, observation)?;
        }
        Ok(has_escaped)
    }

    /// Completes when the action must give way to the kill. That is never for a resource that only
    /// its stop action can end, such as a mount.
    async fn enforce_lease(&self) {
        let is_populated = self.member.cgroup.as_ref().and_then(|own| own.is_populated().ok());
        let is_unit = self.executor.settings().unit(&self.spec.agent).is_some();
        self.leases.kill_contained_when_due().await;
        if !yields_to_kill(CgroupState { is_contained: self.is_contained, is_populated }, is_unit) {
            // This kill can spoil the only proof, so it comes as late as possible.
            while self.leases.time_until(|lease| lease.cut_at) > 2 * LEASE_POLL {
                sleep(LEASE_POLL).await;
            }
            match self.executor.kill_unit(self.spec).await {}
        }
    }

    /// Gives the action a moment to remove pid files, or to stop a unit's sockets and timers.
    async fn kill_and_clean_up(
        &self,
        cgroup: &Cgroup,
        interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), NoProof> {
        if let Some(unit) = self.executor.settings().unit(&self.spec.agent) {
            crate::systemd::revoke_permit(&unit);
        }
        kill_and_wait(cgroup).await?;
        let share = self.leases.time_until(|lease| lease.cut_at) / 4;
        tokio::select! {
            _ = timeout(share.clamp(MIN_CLEANUP, MAX_CLEANUP), self.run_action(interrupted)) => {}
            never = keep_killing(cgroup) => match never {},
        }
        Ok(())
    }

    async fn run_action(&self, interrupted: Pin<&mut impl Future<Output = ()>>) -> Outcome {
        Box::pin(self.executor.run_agent(self.spec, Action::Stop, self.context, interrupted)).await
    }
}

fn has_succeeded(outcome: &Outcome) -> bool {
    matches!(outcome.status, Status::Ok | Status::NotRunning)
}

fn classify(outcome: &Outcome, has_unfinished_start: bool) -> Attempt {
    match outcome {
        _ if has_succeeded(outcome) && has_unfinished_start => Attempt::Premature,
        _ if has_succeeded(outcome) => Attempt::Succeeded,
        Outcome { cancelled: true, .. } => Attempt::Cancelled,
        _ => Attempt::Failed,
    }
}

fn killed(cause: &str) -> Outcome {
    Outcome { killed: true, ..Outcome::told(Status::Ok, format!("{cause} has killed its cgroup")) }
}

/// Asks the processes that a stop action has left to end, and waits for them.
async fn terminate(cgroup: &Cgroup) -> io::Result<()> {
    for pid in cgroup.processes()?.into_iter().map(Pid::from_raw) {
        let _ = kill(pid, Signal::SIGTERM).and_then(|()| kill(pid, Signal::SIGCONT));
    }
    while cgroup.is_populated()? {
        sleep(CGROUP_POLL).await;
    }
    Ok(())
}

async fn kill_and_wait(cgroup: &Cgroup) -> Result<(), NoProof> {
    let deadline = Instant::now() + KILL_WAIT;
    while cgroup.is_populated()? {
        if Instant::now() >= deadline {
            return Err(NoProof::Unkillable(cgroup.clone()));
        }
        cgroup.kill()?;
        sleep(CGROUP_POLL).await;
    }
    Ok(())
}

/// systemd answers each kill with the unit's next stop command.
async fn keep_killing(cgroup: &Cgroup) -> Infallible {
    loop {
        let _ = kill_and_wait(cgroup).await; // the caller needs its own proof
        sleep(CGROUP_POLL).await;
    }
}

/// After `Ok`, no queued write of the member leaves this machine.
pub(super) async fn close_connections(
    member: &Member,
    drain: Duration,
) -> Result<(), tierce_containment::Error> {
    let Some(cgroup) = member.cgroup.clone() else { return Ok(()) };
    let path = cgroup.path().to_owned();
    let closed = tokio::task::spawn_blocking(move || cgroup.close_connections(drain)).await;
    closed.map_err(|error| tierce_containment::Error::File(path, error.into()))?
}
