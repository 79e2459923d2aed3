//! Resources that an earlier agent has started, and that are no longer in the file.
//!
//! The agent stops them at its start. One that is slow or fails becomes a part of its ticket. So
//! the site keeps that ticket until the stop succeeds, and a standby repeats the stop.

use std::collections::BTreeSet;

use tierce_api::finding::Finding;
use tierce_enforcement::limits::STOP_TIMEOUT;
use tierce_enforcement::runner::{Action, Machine, PartPlan, Verdict};
use tierce_executor::record::UnreadableRecord;
use tierce_executor::{self as executor, Context, Executor, ResourceSpec, Started, Status};
use tierce_remedy::remedy;
use tokio::time::{Instant, timeout_at};

use super::service::Service;
use super::settings::{Loss, Setting, Work};
use super::{clock, limits};
use crate::processes::Owner;

/// Something that may run, and that only the executor's record knows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Removed {
    Resource(ResourceSpec),
    /// It may belong to any ticket.
    Unreadable(UnreadableRecord),
}

impl Removed {
    pub(super) fn id(&self) -> &str {
        match self {
            Self::Resource(spec) => &spec.id,
            Self::Unreadable(_) => "an unknown resource",
        }
    }

    fn may_run(&self, executor: &Executor) -> bool {
        match self {
            Self::Resource(spec) => executor.has_run(&spec.id),
            Self::Unreadable(record) => record.path.try_exists().unwrap_or(true),
        }
    }

    /// Only a stop has an effect, so the ticket's other resources keep running.
    pub(super) async fn act(
        &self,
        executor: &Executor,
        action: Action,
        context: &Context,
    ) -> Verdict {
        let why = match (action, self) {
            (Action::Start, Self::Resource(spec)) if self.may_run(executor) => {
                // This queues behind its stop, so a renamed service does not start beside itself.
                executor.run(spec, executor::Action::Monitor, context).await;
                return Verdict::Ok;
            }
            (Action::Start, _) => return Verdict::Ok,
            _ if !self.may_run(executor) => return Verdict::NotRunning,
            (Action::Probe | Action::Monitor | Action::Drain, _) => return Verdict::Lingering,
            (Action::Stop, Self::Unreadable(record)) => record.to_string(),
            (Action::Stop, Self::Resource(spec)) => {
                let outcome = executor.run(spec, executor::Action::Stop, context).await;
                if matches!(outcome.status, Status::Ok | Status::NotRunning) {
                    return Verdict::Ok;
                }
                outcome.summary()
            }
        };
        Verdict::Failed { why, fatal: false }
    }

    fn finding(&self, executor: &Executor) -> Finding {
        let (text, record) = match self {
            Self::Resource(ResourceSpec { id, agent, .. }) => (
                format!("{id} ({agent}) has left the file, and has not stopped"),
                executor.records().path(id, false),
            ),
            Self::Unreadable(UnreadableRecord { path, reason }) => {
                (format!("the record of a resource is unreadable ({reason})"), path.clone())
            }
        };
        Finding::site(
            format!("{text}; it may still run, so this site can confirm no stop"),
            remedy!("stop that resource by hand, then: rm {}", record.display()),
        )
    }
}

/// The resources that were started under a ticket but are not in `known`.
pub(super) fn resources(started: &[Started], ticket: &str, known: &[Work]) -> Vec<ResourceSpec> {
    let of_ticket = started.iter().filter(|one| one.ticket.as_deref() == Some(ticket));
    let specs = of_ticket.map(|one| one.spec.clone());
    specs.filter(|spec| known.iter().all(|work| work.id() != spec.id)).collect()
}

impl Service {
    /// Must run before the machines' first effects are carried out, because it replaces machines.
    pub(super) async fn stop_removed(&mut self) {
        let (started, mut unreadable) = self.executor.started();
        // The probe of a configured resource reports its own unreadable record.
        let configured = self.full.iter().flat_map(|full| &full.setting.specs);
        unreadable.retain(|record| !configured.clone().any(|w| record.path.ends_with(w.id())));
        let tickets: BTreeSet<_> = started.iter().filter_map(|one| one.ticket.clone()).collect();
        // No renewal reaches the guard during this wait.
        let deadline = Instant::now() + self.timing.stop_budget / 2;
        for ticket in tickets {
            let known = self.names.get(&ticket).map(|index| &self.full[*index].setting.specs[..]);
            for spec in resources(&started, &ticket, known.unwrap_or_default()) {
                tracing::warn!(
                    ticket, resource = spec.id, agent = %spec.agent,
                    "it was started here and is not in the file any more: it is stopped"
                );
                let env = Owner::of(&self.options.config).marks(&ticket);
                let timeout = Some(STOP_TIMEOUT);
                let context = Context { env, timeout, ..Context::default() };
                let (removed, executor) = (Removed::Resource(spec), self.executor.clone());
                let target = removed.clone();
                let stop = tokio::spawn(async move {
                    let verdict = target.act(&executor, Action::Stop, &context).await;
                    if let Verdict::Failed { why, .. } = verdict {
                        tracing::error!(resource = target.id(), "it may still run: {why}");
                    }
                });
                let _ = timeout_at(deadline, stop).await; // a slow stop goes on
                if removed.may_run(&self.executor) {
                    self.add_removed(&ticket, removed);
                }
            }
        }
        for record in unreadable {
            tracing::error!("{record}");
            for ticket in self.names.keys().cloned().collect::<Vec<_>>() {
                self.add_removed(&ticket, Removed::Unreadable(record.clone()));
            }
        }
    }

    fn add_removed(&mut self, ticket: &str, removed: Removed) {
        let (now, stop_budget) = (clock::now(), self.timing.stop_budget);
        if !self.names.contains_key(ticket) {
            let mut setting = Setting::nothing(ticket);
            setting.plan.stop_budget = stop_budget;
            self.add(now, setting);
        }
        let full = &mut self.full[self.names[ticket]];
        let plan = PartPlan {
            name: removed.id().to_owned(),
            start_timeout: limits::START_TIMEOUT,
            stop_timeout: STOP_TIMEOUT,
            monitor_timeout: limits::MONITOR_TIMEOUT,
            monitor_interval: None,
            restarts: 0,
            is_cluster: false,
        };
        full.setting.plan.parts.insert(0, plan);
        full.setting.plan.guarded |= self.guard.is_on() && full.setting.loss != Loss::Freeze;
        full.setting.specs.insert(0, Work::Removed(removed));
        full.cancels.push(None);
        full.machine = Machine::new(full.setting.plan.clone(), now, self.grace.max(now));
        // The file's own settings return once everything has stopped.
        full.next = Some(full.read.clone());
    }

    pub(super) fn removed_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for work in self.full.iter().flat_map(|full| &full.setting.specs) {
            if let Work::Removed(removed) = work
                && removed.may_run(&self.executor)
                && let finding = removed.finding(&self.executor)
                && !findings.contains(&finding)
            {
                findings.push(finding);
            }
        }
        findings
    }
}
