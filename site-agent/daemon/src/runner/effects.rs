//! Executes the effects of the ticket state machines: resource actions and endpoint changes.

use std::path::Path;
use std::time::Duration;

use tierce_cluster::control::HeldLease;
use tierce_enforcement::runner::{Action, Effect, Input, ResourceActionResult};
use tierce_executor::{
    self as executor, ActionContext, ActionLogEntry, Outcome, Status, lock_with_timeout,
};
use tierce_guard_client::TicketGuardSpec;
use tierce_ticket::data::CopyRole;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::endpoints::Endpoints;
use super::event_loop::{RunnerTask, TaskResult};
use super::limits::TICKET_LOCK_TIMEOUT;
use super::settings::{ServiceComponent, emergency_stop_lock_path, ticket_lock_path};
use super::{RunPhase, clock, guard};
use crate::backend::{BackendError, DrainOutcome, ResourceActivity, SiteBackend};
use crate::data::CopyError;
use crate::data::driver::{CopyRequest, DataDriver, PromotionPermit};
use crate::processes::ProcessOwner;

impl RunnerTask {
    /// Continues until no ticket has effects left, because executing one effect can produce more.
    pub(super) fn execute_pending_effects(&mut self, now: HolderTime) {
        while let Some(index) = self.tickets_with_pending_effects.pop_first() {
            self.apply_pending_settings(now, index);
            self.monitor_borrowers(now, index);
            self.publish_run(index);
            self.publish_kernel_lease(index);
            self.sync_dns_names(index);
            while let Some(effect) = self.tickets[index].state_machine.poll_effect() {
                self.execute_effect(now, index, effect);
            }
            self.remove_unneeded_placeholders(index);
            self.reschedule_timer(index);
        }
    }

    fn execute_effect(&mut self, now: HolderTime, index: usize, effect: Effect) {
        match effect {
            Effect::RunAction { resource_index, operation_id, action, timeout, term } => {
                self.spawn_resource_action(
                    index,
                    resource_index,
                    operation_id,
                    action,
                    timeout,
                    term,
                );
            }
            Effect::CancelAction { resource_index } => {
                if let Some(cancel) =
                    self.tickets[index].action_cancel_senders.get_mut(resource_index)
                {
                    *cancel = None; // dropping the sender cancels the action
                }
            }
            Effect::OpenEndpoints { operation_id, term } => {
                self.open_endpoints(now, index, operation_id, term);
            }
            Effect::CloseEndpoints { operation_id } => {
                self.cancel_dns_update(index);
                self.tickets[index].address_reannounce_times.clear();
                let outcome = self.endpoints.shut(&self.tickets[index].settings);
                let outcome = outcome.map_err(|error| error.to_string());
                self.step_state_machine(
                    now,
                    index,
                    Input::EndpointsClosed { operation_id, outcome },
                );
            }
            Effect::WithdrawRoute => self.endpoints.withdraw_routes(&self.tickets[index].settings),
            Effect::ArmGuard(term) => {
                let entry = &self.tickets[index];
                if let Some(id) = entry.id {
                    let watch = TicketGuardSpec {
                        term: guard::to_guard_term(term),
                        stop_command: self.build_guard_stop_command(&entry.settings.name),
                        stop_budget: entry.settings.plan.stop_budget,
                        own_deadline: None,
                        ticket_dir: self.containment_directory(index),
                    };
                    self.guard.arm(guard::to_guard_ticket(id), watch);
                }
            }
            Effect::DisarmGuard(term) => {
                self.tickets[index].pinned_deadline = None;
                self.publish_run(index);
                if let Some(id) = self.tickets[index].id {
                    self.guard.disarm(guard::to_guard_ticket(id), guard::to_guard_term(term));
                }
            }
            Effect::NotifyAgent(notification) => self.report_lifecycle_event(index, notification),
        }
    }

    /// Returns `timeout`, except for the start of a systemd unit without a configured start
    /// timeout. That start gets at least the unit's own timeout. A promotion gets its limit from
    /// the promotion timer, which this call starts.
    fn assign_action_timeout(
        &mut self,
        index: usize,
        resource_index: usize,
        operation_id: u64,
        action: Action,
        timeout: Duration,
    ) -> Duration {
        let ticket = &mut self.tickets[index];
        let settings = &ticket.settings;
        match (settings.components.get(resource_index), action) {
            (Some(ServiceComponent::DataPrimary(_)), Action::Start) => {
                ticket.promotion_timer.start(operation_id, timeout)
            }
            (Some(ServiceComponent::Resource(spec)), Action::Start)
                if !settings.ids_with_explicit_start_timeout.contains(&spec.id) =>
            {
                let unit_timeout = self.executor.unit_action_timeout(spec, executor::Action::Start);
                timeout.max(unit_timeout.unwrap_or_default())
            }
            _ => timeout,
        }
    }

    fn spawn_resource_action(
        &mut self,
        index: usize,
        resource_index: usize,
        operation_id: u64,
        action: Action,
        timeout: Duration,
        term: Term,
    ) {
        if matches!(action, Action::Start | Action::Stop) {
            super::trial::abort_running_trial(&self.options.config);
        }
        if action == Action::Start {
            self.preconnect_dns(index);
        }
        let timeout =
            self.assign_action_timeout(index, resource_index, operation_id, action, timeout);
        if action == Action::Start {
            self.add_placeholders(index);
        }
        let managed = &mut self.tickets[index];
        let Some(component) = managed.settings.components.get(resource_index).cloned() else {
            return;
        };
        if matches!(component, ServiceComponent::Borrowers(_)) {
            return self.spawn_borrower_action(index, resource_index, operation_id, action);
        }
        let name = managed.settings.name.clone();
        let mut env = ProcessOwner::from_config(&self.options.config).ticket_marker_env(&name);
        if term > Term(0) {
            // The term lets a resource agent fence off an older holder (R18).
            env.insert("TIERCE_TERM".to_owned(), term.to_string());
        }
        let (is_probe, behind_mount) =
            (action == Action::Probe, managed.settings.starts_after_mount(resource_index));
        let tickets = vec![name.clone()];
        let context = ActionContext {
            env,
            tickets,
            is_probe,
            timeout: Some(timeout),
            ..ActionContext::default()
        };
        let (cancel, cancelled) = oneshot::channel::<()>();
        managed.action_cancel_senders[resource_index] = Some(cancel);
        let executor = self.executor.clone();
        let stop_permits = self.stop_permits.clone();
        let lock_path = ticket_lock_path(executor.settings(), &name);
        let emergency_lock = emergency_stop_lock_path(executor.settings(), &name);
        let (backend, lease) = (self.backend.clone(), self.lease_for_site_nodes(index, term));
        let budget = self.tickets[index].settings.plan.stop_budget;
        let is_restart = self.tickets[index].state_machine.should_run();
        // A drain gets the stop timeouts of the cluster's resources in addition to `timeout`, which
        // allows for other work that the cluster may have to finish first.
        let timeout = match action {
            Action::Drain => timeout + self.site_monitor.stop_timeout(&name),
            // This stop precedes the restart of a failed primary. Limit it to the stop budget,
            // because a slow demotion would only prolong the outage.
            Action::Stop if is_restart && matches!(component, ServiceComponent::DataPrimary(_)) => {
                timeout.min(budget)
            }
            _ => timeout,
        };
        let (copies, phase) =
            (self.mailbox.copy_tasks.clone(), self.tickets[index].state_machine.phase());
        let driver = match &component {
            ServiceComponent::DataPrimary(data) => {
                Some(DataDriver::new(&self.options.config, &name, data))
            }
            _ => None,
        };
        let (resource, is_cluster) =
            (component.id().to_owned(), matches!(component, ServiceComponent::ClusterResources(_)));
        self.tasks.spawn(async move {
            let started_at = Instant::now();
            let execution = async {
                let _permit = match action {
                    Action::Stop => stop_permits.acquire().await.ok(),
                    _ => None,
                };
                // Serialize with the guard's stop command for this ticket, but wait at most
                // `TICKET_LOCK_TIMEOUT`.
                let _lock = match action {
                    Action::Start | Action::Stop => {
                        lock_with_timeout(&lock_path, TICKET_LOCK_TIMEOUT).await
                    }
                    Action::Probe | Action::Monitor | Action::Drain => None,
                };
                let spec = match (component, driver) {
                    (ServiceComponent::Resource(spec), _) => spec,
                    // The probe of a stopped ticket skips the driver (see the next arm), because
                    // the copy's task already monitors a standby.
                    (ServiceComponent::DataPrimary(_), Some(driver))
                        if !is_probe || phase != RunPhase::Stopped =>
                    {
                        let permit = copies.send_request(&name, CopyRequest::Promote);
                        let driver = driver.with_env(context.env);
                        return Box::pin(run_data_primary_action(
                            driver, action, permit, timeout, budget,
                        ))
                        .await;
                    }
                    (ServiceComponent::DataPrimary(_), _) => {
                        return ResourceActionResult::NotRunning;
                    }
                    (ServiceComponent::Borrowers(_), _) => unreachable!("the API has the action"),
                    (ServiceComponent::RootFs, _) => return super::root_fs::run_action(action),
                    (ServiceComponent::Removed(removed), _) => {
                        return removed.run_action(&executor, action, &context).await;
                    }
                    (ServiceComponent::ClusterResources(_), _) => {
                        return run_cluster_action(&*backend, action, &lease, timeout).await;
                    }
                };
                let outcome =
                    run_resource_action(&executor, &spec, action, &context, &emergency_lock).await;
                match (is_probe || action == Action::Stop)
                    && executor.outcome_proves_unusable(&spec, &outcome)
                {
                    true if behind_mount => ResourceActionResult::NotRunning,
                    true => ResourceActionResult::Unusable(outcome.summary()),
                    false => outcome_to_action_result(action, &outcome),
                }
            };
            let action_result = tokio::select! {
                biased;
                // Dropping the future aborts the action. The resource's next action waits for the
                // abort.
                _ = cancelled => ResourceActionResult::Cancelled,
                action_result = execution => action_result,
            };
            // A cluster action is logged only if it fails, because the actions of the cluster's
            // resources are logged individually.
            if !is_cluster || matches!(action_result, ResourceActionResult::Failed { .. }) {
                let entry = ActionLogEntry {
                    action: &action.to_string(),
                    resource: &resource,
                    node: &executor.settings().node_name,
                    ticket: Some(&name),
                    duration_ms: started_at.elapsed().as_millis() as u64,
                };
                log_action_result(entry, action, &action_result, is_restart);
            }
            TaskResult::ActionFinished {
                ticket_index: index,
                resource_index,
                operation_id,
                outcome: action_result,
            }
        });
    }

    pub(super) fn handle_action_result(
        &mut self,
        now: HolderTime,
        index: usize,
        resource_index: usize,
        operation_id: u64,
        mut action_result: ResourceActionResult,
    ) {
        self.tickets[index].promotion_timer.finish(operation_id, &mut action_result);
        let should_run = self.tickets[index].state_machine.should_run();
        self.tickets[index].last_action_at = now;
        if action_result == ResourceActionResult::Ok
            && should_run
            && self.guard.needs_process_groups()
        {
            self.tickets_awaiting_process_scan.insert(self.tickets[index].settings.name.clone());
        }
        if let Some(ServiceComponent::Resource(spec)) =
            self.tickets[index].settings.components.get(resource_index)
            && let Some(timeout) = self.executor.unit_stop_timeout(spec)
        {
            self.tickets[index]
                .state_machine
                .derive_stop_timeout_from_unit(resource_index, timeout);
            if action_result == ResourceActionResult::Ok {
                self.watch_for_crash_after_monitor(index, resource_index);
            }
        }
        self.step_state_machine(
            now,
            index,
            Input::ActionFinished { resource_index, operation_id, result: action_result },
        );
    }

    /// The resource's next action ends the watch, because it replaces the sender.
    fn watch_for_crash_after_monitor(&mut self, ticket_index: usize, resource_index: usize) {
        let ticket = &mut self.tickets[ticket_index];
        if let ServiceComponent::Resource(spec) = &ticket.settings.components[resource_index]
            && ticket.state_machine.resources()[resource_index].current_action()
                == Some(Action::Monitor)
        {
            let (executor, spec) = (self.executor.clone(), spec.clone());
            let (cancel_tx, cancel_rx) = oneshot::channel();
            ticket.action_cancel_senders[resource_index] = Some(cancel_tx);
            self.tasks.spawn(async move {
                let has_crashed = tokio::select! {
                    _ = cancel_rx => false,
                    has_crashed = executor.wait_for_crash(&spec) => has_crashed,
                };
                TaskResult::CrashWatchEnded { ticket_index, resource_index, has_crashed }
            });
        }
    }

    fn build_guard_stop_command(&self, name: &str) -> Vec<String> {
        let mut argv = self.options.guard_stop_command.clone().unwrap_or_else(default_stop_command);
        let config = self.emergency_stop_config_path.to_string_lossy().into_owned();
        argv.extend(["--config".to_owned(), config, "--ticket".to_owned(), name.to_owned()]);
        argv
    }

    fn open_endpoints(&mut self, now: HolderTime, index: usize, operation_id: u64, term: Term) {
        let deadline = self.endpoints_shut_at(index);
        let settings = &self.tickets[index].settings;
        match self.endpoints.open(settings, term, deadline).map(drop) {
            Ok(()) if !settings.dns.is_empty() => {
                self.tickets[index].address_reannounce_times =
                    Endpoints::reannounce_times(&self.tickets[index].settings, now);
                self.spawn_dns_updates(index, operation_id, term);
            }
            Ok(()) => {
                self.tickets[index].address_reannounce_times =
                    Endpoints::reannounce_times(&self.tickets[index].settings, now);
                self.step_state_machine(
                    now,
                    index,
                    Input::EndpointsOpened { operation_id, outcome: Ok(()) },
                );
            }
            Err(e) => self.step_state_machine(
                now,
                index,
                Input::EndpointsOpened { operation_id, outcome: Err(e.to_string()) },
            ),
        }
    }

    /// Waits briefly for the guard to acknowledge all messages, and closes the router sessions.
    /// Running resources are not stopped; the guard stops them when the lease expires.
    pub(super) async fn shutdown(&mut self) {
        let deadline =
            tokio::time::Instant::now() + tierce_guard_client::limits::MIN_GUARD_RESPONSE_TIMEOUT;
        while !self.guard.is_idle() {
            tokio::select! {
                () = self.guard.readable() => {
                    self.guard.receive_replies(guard::to_boot_time(clock::now()));
                }
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        self.tasks.abort_all();
        self.options.lender.update(tierce_lender::Update::Shutdown);
        // The site's nodes keep running without this agent, so send them the newest lease before
        // exiting.
        self.is_extending_leases = false;
        self.extend_cluster_leases();
        while self.tasks.join_next().await.is_some() {}
        while let Some(event) = self.pop_event() {
            if self.event_tx.try_send(event).is_err() {
                break;
            }
        }
        self.endpoints.close_router_sessions().await;
        self.guard.shut_down_guard();
    }
}

async fn run_resource_action(
    executor: &executor::Executor,
    spec: &executor::ResourceSpec,
    action: Action,
    context: &ActionContext,
    emergency_lock: &Path,
) -> Outcome {
    let agent_action = match action {
        Action::Probe | Action::Monitor => executor::Action::Monitor,
        Action::Start => executor::Action::Start,
        Action::Stop | Action::Drain => executor::Action::Stop,
    };
    let mut outcome = executor.run(spec, agent_action, context).await;
    // Retry a failed stop if the guard's stop command is running too. Concurrent stops can make
    // each other fail, as two unmounts of one file system do.
    if action == Action::Stop
        && outcome.status == Status::Error
        && lock_with_timeout(emergency_lock, Duration::ZERO).await.is_none()
    {
        outcome = executor.run(spec, agent_action, context).await;
    }
    outcome
}

/// Maps a start to a promotion and a stop to a demotion. A copy "runs" while it is the primary.
async fn run_data_primary_action(
    driver: DataDriver,
    action: Action,
    permit_request: impl Future<Output = Result<PromotionPermit, CopyError>>,
    timeout: Duration,
    stop_budget: Duration,
) -> ResourceActionResult {
    let result = match action {
        Action::Probe | Action::Monitor => {
            let enrollment = driver.containment_replica().and_then(|r| r.load_enrollment());
            let observation = if action == Action::Monitor || enrollment.is_some() {
                driver.monitor_store(timeout).await
            } else {
                driver.observe_store(timeout).await
            };
            observation.map(|observation| {
                if matches!(observation.role, CopyRole::Primary | CopyRole::Unknown) {
                    ResourceActionResult::Ok
                } else {
                    ResourceActionResult::NotRunning
                }
            })
        }
        Action::Stop | Action::Drain => {
            driver.demote(timeout, stop_budget).await.map(|()| ResourceActionResult::Ok)
        }
        Action::Start => {
            let deadline = Instant::now() + timeout;
            let permit = tokio::time::timeout(timeout, permit_request).await;
            let permit = match permit.unwrap_or(Err(CopyError::NotReady(timeout))) {
                Ok(permit) => permit,
                Err(error) => {
                    return ResourceActionResult::Failed {
                        reason: error.into_start_failure(),
                        is_fatal: true,
                    };
                }
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            driver.promote(permit.timeline, remaining).await.map(|()| ResourceActionResult::Ok)
        }
    };
    if action == Action::Monitor && matches!(result, Ok(ResourceActionResult::Ok)) {
        driver.rearm_egress_rule(timeout).await;
    }
    result.unwrap_or_else(|error| ResourceActionResult::Failed {
        reason: error.to_string(),
        is_fatal: false,
    })
}

/// Applies an action to all resources that the site's cluster runs under a ticket.
async fn run_cluster_action(
    backend: &dyn SiteBackend,
    action: Action,
    lease: &HeldLease,
    timeout: Duration,
) -> ResourceActionResult {
    let result = match action {
        Action::Start => {
            backend.start_ticket(lease, timeout).await.map(|()| ResourceActionResult::Ok)
        }
        Action::Drain => backend.drain_ticket(lease, timeout).await.map(|drained| match drained {
            DrainOutcome::Released => ResourceActionResult::NotRunning,
            DrainOutcome::NeedsStop => ResourceActionResult::Ok,
        }),
        Action::Stop => {
            backend.stop_ticket(lease, timeout).await.map(|()| ResourceActionResult::Ok)
        }
        Action::Probe | Action::Monitor => backend
            .probe_resource_activity(&lease.ticket, timeout)
            .await
            .map(|activity| match activity {
                ResourceActivity::Allowed => ResourceActionResult::Ok,
                ResourceActivity::Lingering => ResourceActionResult::PartiallyRunning,
                ResourceActivity::Stopped => ResourceActionResult::NotRunning,
            }),
    };
    result.unwrap_or_else(|error| ResourceActionResult::Failed {
        reason: error.to_string(),
        is_fatal: matches!(error, BackendError::Unstartable(_)),
    })
}

fn outcome_to_action_result(action: Action, outcome: &Outcome) -> ResourceActionResult {
    let failed =
        |fatal| ResourceActionResult::Failed { reason: outcome.summary(), is_fatal: fatal };
    let is_monitor = matches!(action, Action::Probe | Action::Monitor);
    match outcome.status {
        _ if outcome.cancelled => ResourceActionResult::Cancelled,
        // A start that timed out is not retried. Each retry could cost the whole timeout again,
        // while another site could already be serving.
        _ if outcome.timed_out && action == Action::Start => {
            let reason =
                format!("{}; a slow start needs a longer start-timeout", outcome.summary());
            ResourceActionResult::Failed { reason, is_fatal: true }
        }
        status if is_monitor && status.is_running() => ResourceActionResult::Ok,
        Status::Ok => ResourceActionResult::Ok,
        Status::NotRunning if action == Action::Monitor && !outcome.reason.is_empty() => {
            failed(false)
        }
        Status::NotRunning => ResourceActionResult::NotRunning,
        Status::BadArguments
        | Status::Unimplemented
        | Status::InsufficientPermissions
        | Status::NotInstalled
        | Status::NotConfigured => failed(true),
        _ => failed(false),
    }
}

/// Returns the command line for this executable's `stop-ticket`. The multi-call binaries need the
/// subcommand `agent` first.
fn default_stop_command() -> Vec<String> {
    let exe = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/tierce-agent".into());
    let multi_call = exe.file_name().is_some_and(|name| name == "tierce" || name == "tierce-lab");
    let mut argv = vec![exe.to_string_lossy().into_owned()];
    if multi_call {
        argv.push("agent".to_owned());
    }
    argv.push("stop-ticket".to_owned());
    argv
}

/// Logs the result of an action, except for probes. A standby probes repeatedly and would flood the
/// log, so the state machine reports a probe's result instead, and only when it changes.
fn log_action_result(
    entry: ActionLogEntry<'_>,
    action: Action,
    action_result: &ResourceActionResult,
    should_run: bool,
) {
    if action == Action::Probe {
        return;
    }
    match (action, action_result) {
        (_, ResourceActionResult::Failed { reason: failure_reason, .. }) => {
            entry.log_failure(failure_reason);
        }
        (Action::Start | Action::Monitor, ResourceActionResult::NotRunning) => {
            entry.log_failure("not running");
        }
        (Action::Start, ResourceActionResult::Ok) => {
            entry.log_success("this site holds the ticket");
        }
        (Action::Stop, ResourceActionResult::Ok | ResourceActionResult::NotRunning) => {
            entry.log_success(if should_run { "recovery" } else { "the service is stopping" });
        }
        (Action::Start | Action::Stop, ResourceActionResult::Cancelled) => entry.log_cancellation(),
        _ => {}
    }
}
