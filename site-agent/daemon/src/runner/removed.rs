//! Stops resources that an earlier agent started and that are no longer configured.
//!
//! The agent stops them at startup. If such a stop is slow or fails, the resource is added to its
//! ticket's state machine. A holder then cannot release the ticket until the stop succeeds, and a
//! standby repeats the stop.

use std::collections::BTreeSet;

use tierce_api::finding::Finding;
use tierce_enforcement::limits::DEFAULT_STOP_TIMEOUT;
use tierce_enforcement::runner::{
    Action, ResourceActionResult, ResourceKind, ResourceRunPlan, TicketStateMachine,
};
use tierce_executor::record::UnreadableRecord;
use tierce_executor::{
    self as executor, ActionContext, Executor, ResourceSpec, StartedResource, Status,
};
use tierce_remedy::remedy;
use tokio::time::{Instant, timeout_at};

use super::event_loop::RunnerTask;
use super::settings::{LeaseLossAction, ServiceComponent, TicketSettings};
use super::{clock, limits};
use crate::processes::ProcessOwner;

/// A resource that may still run, and is known only from the executor's records.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum RemovedResource {
    Recorded(ResourceSpec),
    /// An unreadable record could belong to any ticket, so it is added to all of them.
    Unreadable(UnreadableRecord),
}

impl RemovedResource {
    pub(super) fn id(&self) -> &str {
        match self {
            Self::Recorded(spec) => &spec.id,
            Self::Unreadable(_) => "an unknown resource",
        }
    }

    fn may_be_running(&self, executor: &Executor) -> bool {
        match self {
            Self::Recorded(spec) => executor.may_be_running(&spec.id),
            Self::Unreadable(record) => record.path.try_exists().unwrap_or(true),
        }
    }

    /// Only a stop acts on the removed resource. A start reports success without starting anything,
    /// so that the ticket's other resources can run.
    pub(super) async fn run_action(
        &self,
        executor: &Executor,
        action: Action,
        context: &ActionContext,
    ) -> ResourceActionResult {
        let reason = match (action, self) {
            (Action::Start, Self::Recorded(spec)) if self.may_be_running(executor) => {
                // The monitor serves only to wait for the stop that is still in progress. A renamed
                // resource would otherwise start while it still runs under its old name.
                executor.run(spec, executor::Action::Monitor, context).await;
                return ResourceActionResult::Ok;
            }
            (Action::Start, _) => return ResourceActionResult::Ok,
            _ if !self.may_be_running(executor) => return ResourceActionResult::NotRunning,
            (Action::Probe | Action::Monitor | Action::Drain, _) => {
                return ResourceActionResult::PartiallyRunning;
            }
            (Action::Stop, Self::Unreadable(record)) => record.to_string(),
            (Action::Stop, Self::Recorded(spec)) => {
                let outcome = executor.run(spec, executor::Action::Stop, context).await;
                if matches!(outcome.status, Status::Ok | Status::NotRunning) {
                    return ResourceActionResult::Ok;
                }
                outcome.summary()
            }
        };
        ResourceActionResult::Failed { reason, is_fatal: false }
    }

    fn to_finding(&self, executor: &Executor) -> Finding {
        let (text, record) = match self {
            Self::Recorded(ResourceSpec { id, agent, .. }) => (
                format!("{id} ({agent}) was removed from the configuration, but has not stopped"),
                executor.record_store().path(id, false),
            ),
            Self::Unreadable(UnreadableRecord { path, reason }) => {
                (format!("the record of a resource is unreadable ({reason})"), path.clone())
            }
        };
        Finding::site_fault(
            format!("{text}; it may still run, so this site cannot confirm a stop"),
            remedy!("stop that resource by hand, then: rm {}", record.display()),
        )
    }
}

/// The resources that were started under a ticket but are not in `known`.
pub(super) fn find_removed_resources(
    started: &[StartedResource],
    ticket: &str,
    known: &[ServiceComponent],
) -> Vec<ResourceSpec> {
    let under_ticket = started.iter().filter(|resource| resource.ticket.as_deref() == Some(ticket));
    let specs = under_ticket.map(|resource| resource.spec.clone());
    specs.filter(|spec| known.iter().all(|component| component.id() != spec.id)).collect()
}

impl RunnerTask {
    /// Call this before any effect of the tickets' state machines is executed, because it may
    /// replace those state machines.
    pub(super) async fn stop_removed_resources(&mut self) {
        let (started, mut unreadable) = self.executor.list_started_resources();
        // Skip the unreadable records of configured resources, because their probes report them.
        let configured = self.tickets.iter().flat_map(|entry| &entry.settings.components);
        unreadable.retain(|record| !configured.clone().any(|w| record.path.ends_with(w.id())));
        let tickets: BTreeSet<_> =
            started.iter().filter_map(|resource| resource.ticket.clone()).collect();
        // Wait only briefly for the stops, because the event loop has not started yet, so no lease
        // renewal reaches the guard meanwhile.
        let deadline = Instant::now() + self.timing.stop_budget / 2;
        for ticket in tickets {
            let known = self
                .index_by_name
                .get(&ticket)
                .map(|index| &self.tickets[*index].settings.components[..]);
            for spec in find_removed_resources(&started, &ticket, known.unwrap_or_default()) {
                tracing::warn!(
                    ticket,
                    resource = spec.id,
                    agent = %spec.agent,
                    "stopping a resource that is no longer configured"
                );
                let env =
                    ProcessOwner::from_config(&self.options.config).ticket_marker_env(&ticket);
                let timeout = Some(DEFAULT_STOP_TIMEOUT);
                let context = ActionContext { env, timeout, ..ActionContext::default() };
                let (removed, executor) = (RemovedResource::Recorded(spec), self.executor.clone());
                let target = removed.clone();
                let stop = tokio::spawn(async move {
                    let result = target.run_action(&executor, Action::Stop, &context).await;
                    if let ResourceActionResult::Failed { reason, .. } = result {
                        tracing::error!(
                            resource = target.id(),
                            reason = reason,
                            "resource stop failed"
                        );
                    }
                });
                let _ = timeout_at(deadline, stop).await; // a slow stop continues in the background
                if removed.may_be_running(&self.executor) {
                    self.add_removed_resource_to_ticket(&ticket, removed);
                }
            }
        }
        for record in unreadable {
            tracing::error!("{record}");
            for ticket in self.index_by_name.keys().cloned().collect::<Vec<_>>() {
                self.add_removed_resource_to_ticket(
                    &ticket,
                    RemovedResource::Unreadable(record.clone()),
                );
            }
        }
    }

    fn add_removed_resource_to_ticket(&mut self, ticket: &str, removed: RemovedResource) {
        let (now, stop_budget) = (clock::now(), self.timing.stop_budget);
        if !self.index_by_name.contains_key(ticket) {
            let mut settings = TicketSettings::empty(ticket);
            settings.plan.stop_budget = stop_budget;
            self.add_ticket(now, settings, Some(self.startup_grace_deadline));
        }
        let entry = &mut self.tickets[self.index_by_name[ticket]];
        let plan = ResourceRunPlan {
            name: removed.id().to_owned(),
            start_timeout: limits::DEFAULT_START_TIMEOUT,
            stop_timeout: DEFAULT_STOP_TIMEOUT,
            monitor_timeout: limits::DEFAULT_MONITOR_TIMEOUT,
            monitor_interval: None,
            max_restarts: 0,
            kind: ResourceKind::Local,
        };
        entry.settings.plan.resources.insert(0, plan);
        entry.settings.plan.requires_guard |=
            self.guard.is_enabled() && entry.settings.lease_loss_action != LeaseLossAction::Freeze;
        entry.settings.components.insert(0, ServiceComponent::Removed(removed));
        entry.action_cancel_senders.push(None);
        entry.state_machine = TicketStateMachine::new(
            entry.settings.plan.clone(),
            now,
            Some(self.startup_grace_deadline),
        );
        // Restore the configured settings once everything has stopped.
        entry.pending_settings = Some(entry.configured_settings.clone());
    }

    pub(super) fn removed_resource_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for component in self.tickets.iter().flat_map(|entry| &entry.settings.components) {
            if let ServiceComponent::Removed(removed) = component
                && removed.may_be_running(&self.executor)
                && let finding = removed.to_finding(&self.executor)
                && !findings.contains(&finding)
            {
                findings.push(finding);
            }
        }
        findings
    }
}
