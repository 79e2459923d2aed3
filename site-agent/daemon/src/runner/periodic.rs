//! The runner's recurring work: timers, lease renewals, liveness probes, process scans, readiness
//! reports and views.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::{ResourceState, ResourceView};
use tierce_api::finding::Cause;
use tierce_cluster::control::HeldLease;
use tierce_enforcement::runner::{Action, Input, ResourceRunState, TrackedResource};
use tierce_executor::tag;
use tierce_ticket::ids::Term;
use tierce_ticket::message::{Readiness, TicketReadiness};
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use super::event_loop::{ManagedTicket, RunnerTask, TaskResult};
use super::settings::{LeaseLossAction, ServiceComponent};
use super::{LocalTicketStatus, RunnerEvent, RunnerView, clock, guard};
use crate::backend::BackendError;
use crate::handler;
use crate::processes::{self, ProcessOwner, SCAN_EXEMPTION_ENV_VAR, ScannedProcess};
use crate::runner::RunPhase;

impl RunnerTask {
    pub(super) fn run_due_work(&mut self, now: HolderTime) {
        while let Some((at, index)) = self.timers.first().copied()
            && now >= at
        {
            self.timers.pop_first();
            self.tickets[index].next_timer_at = None;
            self.handle_ticket_timer(now, index);
        }
        if now >= self.next_liveness_probe_at {
            self.next_liveness_probe_at = now + self.timing.renew_interval / 2;
            self.spawn_liveness_probe();
        }
        self.sweep_routes(now);
        self.spawn_process_scan();
        self.handle_late_dns_updates(now);
        self.poll_cluster(now);
    }

    fn handle_ticket_timer(&mut self, now: HolderTime, index: usize) {
        let due_checks = self.tickets[index].readiness_checks.take_due(now);
        for check in due_checks {
            let env = self.handler_env(index);
            let permits = self.handler_permits.clone();
            self.tasks.spawn(async move {
                let _permit = permits.acquire().await;
                let result = handler::run_handler(check.argv, env, check.timeout).await;
                TaskResult::HandlerFinished { ticket_index: index, check_id: check.id, result }
            });
        }
        let entry = &mut self.tickets[index];
        let pending_count = entry.address_reannounce_times.len();
        entry.address_reannounce_times.retain(|at| now < *at);
        if entry.address_reannounce_times.len() < pending_count
            && entry.state_machine.are_endpoints_open()
        {
            self.endpoints.announce_address(&self.tickets[index].settings);
        }
        self.step_state_machine(now, index, Input::Tick);
    }

    pub(super) fn reschedule_timer(&mut self, index: usize) {
        let entry = &mut self.tickets[index];
        let deadlines = [
            entry.state_machine.poll_deadline(),
            entry.readiness_checks.poll_deadline(),
            entry.borrowers.start_deadline,
        ];
        let next = deadlines
            .into_iter()
            .flatten()
            .chain(entry.address_reannounce_times.iter().copied())
            .min();
        if next != entry.next_timer_at {
            if let Some(old) = entry.next_timer_at {
                self.timers.remove(&(old, index));
            }
            entry.next_timer_at = next;
            self.timers.extend(next.map(|at| (at, index)));
        }
    }

    /// Passes a new deadline to the guard, the kernel, the endpoints, the cluster and the lease
    /// file.
    pub(super) fn handle_lease_renewal(&mut self, deadline: HolderTime) {
        if self.lease_deadline == Some(deadline) {
            return;
        }
        self.lease_deadline = Some(deadline);
        self.first_lease_deadline.get_or_insert(deadline);
        self.guard.renew_site_lease(guard::to_boot_time(deadline));
        self.publish_site_lease();
        let now = clock::now();
        for index in 0..self.tickets.len() {
            if self.tickets[index].state_machine.start_awaits_lease_renewal(now) {
                self.step_state_machine(now, index, Input::Tick);
            }
            if self.tickets[index].state_machine.needs_lease_renewals() {
                self.publish_kernel_lease(index);
            }
        }
        self.renew_endpoints();
        self.extend_cluster_leases();
        self.lease_file.write_deadline(deadline);
    }

    /// Passes the new margins on at once. Under shorter times, no renewal moves the deadline until
    /// the last long lease has almost ended, and by then the old margins would cut the service.
    pub(super) fn set_timing(&mut self, now: HolderTime, timing: Timing) {
        if std::mem::replace(&mut self.timing, timing) == timing {
            return;
        }
        self.guard.set_timing(guard::to_guard_timing(&timing));
        self.next_liveness_probe_at = now;
        if self.lease_deadline.is_some_and(|end| now + timing.watchdog_with_drift() < end) {
            self.renew_endpoints();
            self.is_extension_outdated = self.is_extending_leases;
            self.extend_cluster_leases();
        }
    }

    pub(super) fn renew_endpoints(&mut self) {
        self.renew_dns_write_deadlines();
        let open: Vec<(usize, HolderTime)> = (0..self.tickets.len())
            .filter(|index| !self.tickets[*index].settings.addresses.is_empty())
            .filter(|index| {
                let entry = &self.tickets[*index];
                entry.state_machine.needs_endpoint_renewals() || entry.is_adopting
            })
            .filter_map(|index| Some((index, self.endpoints_shut_at(index)?)))
            .collect();
        let placeholders = self.placeholder_refreshes();
        if open.is_empty() && placeholders.is_empty() {
            return;
        }
        let list: Vec<_> = open.iter().map(|(i, at)| (&self.tickets[*i].settings, *at)).collect();
        self.endpoints.renew_gates_and_addresses(&list, placeholders);
    }

    /// Sends the leases of running and draining tickets to the site's nodes. Does nothing if the
    /// backend's nodes do not enforce leases.
    pub(super) fn extend_cluster_leases(&mut self) {
        if !self.backend.enforces_leases() {
            return;
        }
        let is_running = |position: &&usize| {
            let machine = &self.tickets[**position].state_machine;
            let is_up = |tracked: &TrackedResource| {
                matches!(resource_state(tracked), ResourceState::Starting | ResourceState::Running)
            };
            machine.should_run() && machine.resources().iter().any(is_up)
        };
        let indices: Vec<usize> = (0..self.tickets.len()).collect();
        let lease = |index: &usize| {
            self.lease_for_site_nodes(*index, self.tickets[*index].state_machine.term())
        };
        let held: Vec<_> = indices.iter().filter(is_running).map(lease).collect();
        let is_draining =
            |index: &&usize| self.tickets[**index].state_machine.is_draining_cluster();
        let draining: Vec<_> = indices.iter().filter(is_draining).map(lease).collect();
        // Only one request is in flight at a time. Skipping this one loses nothing, because the
        // next renewal sends newer leases.
        if (held.is_empty() && draining.is_empty())
            || std::mem::replace(&mut self.is_extending_leases, true)
        {
            return;
        }
        let backend = self.backend.clone();
        self.tasks.spawn(async move {
            TaskResult::LeasesExtended(backend.extend_leases(held, draining).await)
        });
    }

    pub(super) fn handle_lease_extension_result(&mut self, result: Result<(), BackendError>) {
        self.is_extending_leases = false;
        if let Err(reason) = result {
            tracing::warn!("cannot pass the renewed lease to the local cluster: {reason}");
        }
        if std::mem::take(&mut self.is_extension_outdated) {
            self.extend_cluster_leases();
        }
    }

    /// Builds the lease that the site's nodes enforce. The ticket's resources begin to stop at
    /// `lease_stop_due_at` (R14), and the lease expires after a further stop budget and watchdog
    /// margin.
    pub(super) fn lease_for_site_nodes(&self, index: usize, term: Term) -> HeldLease {
        let settings = &self.tickets[index].settings;
        let budget = settings.plan.stop_budget;
        let until = self.lease_stop_due_at(index);
        HeldLease {
            ticket: settings.name.clone(),
            term: term.0,
            stop_at: Duration::from_nanos(until.as_nanos()),
            stop_window: budget + self.timing.watchdog_with_drift(),
            max_drift_ppm: self.timing.rho_ppm,
        }
    }

    /// Returns the time at which a ticket's resources must begin to stop, unless the lease is
    /// renewed (R14).
    pub(super) fn lease_stop_due_at(&self, index: usize) -> HolderTime {
        let settings = &self.tickets[index].settings;
        if settings.lease_loss_action == LeaseLossAction::Freeze {
            return HolderTime::from_nanos(u64::MAX);
        }
        self.endpoints_shut_at(index).unwrap_or_default().minus(settings.plan.stop_budget)
    }

    /// Returns the time at which the kernel shuts a ticket's endpoints. Like the guard's last
    /// resort, that is one watchdog timeout (plus clock drift) before the lease ends.
    pub(super) fn endpoints_shut_at(&self, index: usize) -> Option<HolderTime> {
        let deadline = self.tickets[index].pinned_deadline.or(self.lease_deadline)?;
        Some(deadline.minus(self.timing.watchdog_with_drift()))
    }

    /// Spawns a trivial task that calls the executor. The runner reports itself alive only when
    /// that task has returned, so a stuck runner stops the lease renewals (R15).
    fn spawn_liveness_probe(&mut self) {
        if self.mailbox.with_inbox(|inbox| inbox.has_overflowed) {
            let _ = self.event_tx.try_send(RunnerEvent::CommandsDropped); // repeated at each probe
            return;
        }
        if self.is_probing_liveness {
            return;
        }
        self.is_probing_liveness = true;
        let executor = self.executor.clone();
        self.tasks.spawn(async move {
            executor.cancel_actions(""); // cancels nothing, but shows that the executor responds
            TaskResult::LivenessProbed
        });
    }

    pub(super) fn report_alive(&mut self) {
        self.is_probing_liveness = false;
        self.endpoints.route_announcers.keep_alive(self.timing.usable_lease());
        // Drop the event if the channel is full. An agent that does not read its events could not
        // stop services either, so it must not count as alive.
        let _ = self.event_tx.try_send(RunnerEvent::Alive);
    }

    fn spawn_process_scan(&mut self) {
        if self.is_scanning_processes || self.tickets_awaiting_process_scan.is_empty() {
            return;
        }
        self.is_scanning_processes = true;
        let mut names = std::mem::take(&mut self.tickets_awaiting_process_scan);
        let (config, executor) = (self.options.config.clone(), self.executor.clone());
        self.tasks.spawn(tierce_sys::task::run_blocking(move || {
            names.retain(|name| tag::needs_process_scan(executor.settings(), name));
            TaskResult::ProcessesScanned(processes::find_by_ticket(&config, &names))
        }));
    }

    pub(super) fn send_scanned_groups_to_guard(
        &mut self,
        found: &BTreeMap<String, Vec<ScannedProcess>>,
    ) {
        self.is_scanning_processes = false;
        for (name, list) in found {
            let id = self.index_by_name.get(name).and_then(|index| self.tickets[*index].id);
            if let Some(id) = id {
                self.guard.set_process_groups(
                    guard::to_guard_ticket(id),
                    processes::process_group_ids(list),
                );
            }
        }
    }

    /// Includes the `BOOTH_*` variables, so that booth's handlers run unchanged.
    fn handler_env(&self, index: usize) -> BTreeMap<String, String> {
        let entry = &self.tickets[index];
        let is_held = entry.state_machine.should_run();
        let deadline = entry.pinned_deadline.or(self.lease_deadline).filter(|_| is_held);
        let expires = deadline.map_or(0, clock::to_unix_seconds);
        let config = self.options.config_path.to_string_lossy().into_owned();
        [
            ("PATH", self.options.executor_settings.search_path.clone()),
            ("BOOTH_TICKET", entry.settings.name.clone()),
            ("BOOTH_LOCAL", self.site.clone()),
            ("BOOTH_CONF_PATH", config),
            ("BOOTH_CONF_NAME", self.options.config.tenant.clone()),
            ("BOOTH_TICKET_EXPIRES", expires.to_string()),
            ("TIERCE_TERM", entry.state_machine.term().to_string()),
            (SCAN_EXEMPTION_ENV_VAR, "1".to_owned()),
        ]
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .chain(
            ProcessOwner::from_config(&self.options.config).ticket_marker_env(&entry.settings.name),
        )
        .collect()
    }

    /// Sends nothing if the readiness equals the last report.
    pub(super) fn report_readiness(&mut self) {
        let guarded = self.tickets.iter().any(|f| f.settings.plan.requires_guard);
        // A grant waits for a session's first report, but "not ready" would refuse it.
        self.is_readiness_report_deferred = guarded && self.guard.is_connecting();
        if self.is_readiness_report_deferred {
            return;
        }
        let mut tickets = Vec::new();
        for entry in &self.tickets {
            let Some(id) = entry.id else { continue };
            let mut readiness = entry.readiness_checks.readiness();
            let obstacle = self
                .site_monitor
                .grant_refusal_reason(&entry.settings)
                .or_else(|| self.assess_protection(entry).grant_refusal_reason())
                .or_else(|| self.lending_blocker(entry));
            if let Some(reason) =
                entry.settings.plan.start_refusal_reason.as_ref().or(obstacle.as_ref())
            {
                readiness.get_or_insert_with(TicketReadiness::default).blocked_reason =
                    Some(reason.clone());
            }
            tickets.extend(readiness.map(|readiness| (id, readiness)));
        }
        tickets.sort_by_key(|(id, _)| *id);
        let missing =
            self.guard.unavailable_reason().filter(|_| guarded && self.guard.is_enabled());
        let not_ready = missing.map(|reason| format!("no node guard: {reason}"));
        let not_ready = not_ready.or_else(|| self.site_monitor.not_ready_reason());
        let session = self.session;
        let current = Readiness { session, not_ready_reason: not_ready, tickets };
        if self
            .reported_readiness
            .as_ref()
            .is_none_or(|previous| has_readiness_changed(previous, &current))
        {
            self.reported_readiness = Some(current.clone());
            self.queue_event(RunnerEvent::Readiness(current));
        }
    }

    pub(super) fn build_view(&self) -> RunnerView {
        let mut all_findings =
            self.site_monitor.findings(self.tickets.iter().map(|entry| &entry.settings));
        all_findings.extend(self.removed_resource_findings());
        all_findings.extend(self.tickets.iter().filter_map(ManagedTicket::endpoint_reload_finding));
        all_findings.extend(self.tickets.iter().filter_map(|entry| {
            entry.readiness_checks.unproven_handler_finding(&entry.settings.name)
        }));
        self.add_uncontained_findings(&mut all_findings);
        all_findings.extend(self.dns_names.findings());
        all_findings.extend(self.reconciler.failed_repair_findings().cloned());
        all_findings
            .extend(super::guard::replaced_program_finding(self.guard.runs_replaced_program()));
        RunnerView {
            tickets: self
                .index_by_name
                .iter()
                .map(|(name, i)| (name.clone(), self.ticket_status(*i)))
                .collect(),
            held_bare_ticket_count: self.bare_tickets.values().filter(|b| b.is_held).count() as u32,
            // A missing local guard is no error if the site's nodes enforce the leases with their
            // own guards.
            guard_error: self
                .guard
                .unavailable_reason()
                .filter(|_| !self.backend.enforces_leases())
                .map(str::to_owned),
            cluster_object_names: self.site_monitor.cluster_object_names().to_vec(),
            cluster_resources: self.site_monitor.resource_definitions(),
            samba_servers: self.site_monitor.samba_servers().clone(),
            findings: all_findings,
            repair_counts: self.reconciler.repair_counts(),
            tickets_without_dependents: self
                .site_monitor
                .tickets_matching(|state| !state.has_dependents),
            tickets_with_unmanaged_resources: self
                .site_monitor
                .tickets_matching(|service| service.has_unmanaged_resource),
        }
    }

    pub(super) fn ticket_status(&self, index: usize) -> LocalTicketStatus {
        let entry = &self.tickets[index];
        let idle = self.site_monitor.not_running_finding(&entry.settings, entry.last_action_at);
        let is_running = entry.state_machine.phase() == RunPhase::Running;
        let idle = idle.filter(|_| is_running);
        let no_borrower = self.no_borrower_finding(entry).filter(|_| is_running);
        let resource = |(tracked, component): (&TrackedResource, &ServiceComponent)| {
            let idle = match component {
                ServiceComponent::ClusterResources(_) => idle.as_ref(),
                ServiceComponent::Borrowers(_) => no_borrower.as_ref(),
                _ => None,
            };
            ResourceView {
                id: component.id().to_owned(),
                agent: component.agent_name(),
                state: if idle.is_some() {
                    ResourceState::Stopped
                } else {
                    resource_state(tracked)
                },
                last_result: idle
                    .map_or_else(|| tracked.last_result_summary.clone(), ToString::to_string),
                failures: tracked.consecutive_failure_count,
            }
        };
        let reason = entry.state_machine.failure_reason().or(entry
            .settings
            .plan
            .start_refusal_reason
            .as_deref());
        let unrecoverable_reason = self.site_monitor.unrecoverable_reason(&entry.settings.name);
        LocalTicketStatus {
            phase: entry.state_machine.phase(),
            failure_reason: reason
                .map(str::to_owned)
                .or_else(|| entry.promotion_timer.describe_retry()),
            not_running_finding: idle.clone().or_else(|| no_borrower.clone()),
            term: entry.state_machine.term(),
            stop_timeout: entry
                .state_machine
                .total_stop_timeout(self.site_monitor.stop_timeout(&entry.settings.name)),
            resources: entry
                .state_machine
                .resources()
                .iter()
                .zip(&entry.settings.components)
                .map(resource)
                .collect(),
            protection_descriptions: self.describe_protections(index),
            lacks_guard: self.lacks_guard(index),
            protection_assessment: self.assess_protection(entry),
            stops_on_lease_expiry: (entry.state_machine.phase() == RunPhase::StopFailed
                || unrecoverable_reason.is_some())
                && self.stops_on_lease_expiry(index),
            unrecoverable_reason,
            failed_handler: entry.readiness_checks.failed_handler().map(str::to_owned),
            may_run_without_grant: entry.state_machine.may_be_running_without_ticket()
                || entry.pending_settings.is_some()
                    && entry.state_machine.phase() == RunPhase::Stopped,
            has_pending_settings: entry.pending_settings.as_ref().is_some_and(|new| {
                !new.has_same_components_and_endpoints(&entry.configured_settings)
            }),
            endpoint_reload_error: entry.endpoint_reload_finding().map(|finding| finding.text),
            routes: self.endpoints.route_views(&entry.settings),
            route_settings: entry.settings.routes.clone(),
            dns: self.dns_names.status(index),
            borrowers: entry.borrowers_view(),
        }
    }

    fn stops_on_lease_expiry(&self, index: usize) -> bool {
        let entry = &self.tickets[index];
        let resets = self.guard.last_resort().resets_machine();
        let ends = |(tracked, component): (&TrackedResource, &ServiceComponent)| match component {
            _ if resource_state(tracked) == ResourceState::Stopped => true,
            ServiceComponent::Borrowers(_) => true,
            // Cluster resources depend on the nodes' guards, not on this agent's.
            ServiceComponent::ClusterResources(_) => {
                self.site_monitor.stops_on_lease_expiry(&entry.settings.name)
            }
            _ if !entry.state_machine.is_guard_armed() => false,
            ServiceComponent::Resource(spec) => {
                resets || self.executor.is_contained_in_registry(&spec.id)
            }
            _ => resets,
        };
        (entry.state_machine.is_guard_armed() || self.backend.enforces_leases())
            && entry.state_machine.resources().iter().zip(&entry.settings.components).all(ends)
    }

    fn lacks_guard(&self, index: usize) -> bool {
        let entry = &self.tickets[index];
        let lacks = if entry.settings.plan.requires_guard {
            !entry.state_machine.is_guard_armed()
        } else {
            !self.guard.is_enabled() && !self.backend.enforces_leases()
        };
        entry.state_machine.should_run() && (lacks || self.site_monitor.has_unguarded_node())
    }

    /// Describes the active and the missing protection layers. Empty unless the service should run
    /// here.
    fn describe_protections(&self, index: usize) -> Vec<String> {
        let entry = &self.tickets[index];
        if !entry.state_machine.should_run() {
            return Vec::new();
        }
        let mut lines = Vec::new();
        if entry.settings.lease_loss_action == LeaseLossAction::Freeze {
            let line = "FREEZE: when the lease ends it keeps running without a ticket";
            lines.push(line.to_owned());
        } else {
            lines.push("L0 agent timer".to_owned());
        }
        lines.extend(
            self.endpoints
                .describe_protections(&entry.settings, entry.state_machine.are_endpoints_open()),
        );
        let last_resort = self.guard.last_resort().name();
        if entry.settings.plan.requires_guard {
            match self.guard.unavailable_reason() {
                _ if entry.state_machine.is_guard_armed() => {
                    lines.push(format!("L2 guard ({last_resort})"));
                }
                Some(reason) => lines.push(format!("no L2 guard: {reason}")),
                None => lines.push("no L2 guard: not armed yet".to_owned()),
            }
        } else if self.backend.enforces_leases() {
            lines.push("L2 guards of the site's nodes".to_owned());
        } else if !self.guard.is_enabled() {
            lines.push("no L2 guard: it is off".to_owned());
        }
        lines.extend(entry.settings.lend().map(|_| "the borrowers' kernel timers".to_owned()));
        lines.extend(self.site_monitor.describe_follower_guards());
        let unwritten = self.dns_names.status(index).fault;
        let unwritten = unwritten.filter(|fault| fault.cause == Cause::NameNotWritten);
        lines.extend(unwritten.map(|fault| format!("no L4 (DNS): {}", fault.reason)));
        lines
    }
}

fn resource_state(tracked: &TrackedResource) -> ResourceState {
    match (tracked.current_action(), tracked.state) {
        (Some(Action::Start), _) => ResourceState::Starting,
        (Some(Action::Stop | Action::Drain), _) => ResourceState::Stopping,
        (_, ResourceRunState::Running) => ResourceState::Running,
        (_, ResourceRunState::Stopped) => ResourceState::Stopped,
        (_, ResourceRunState::Failed) => ResourceState::Failed,
        (_, ResourceRunState::Unknown | ResourceRunState::PartiallyRunning) => {
            ResourceState::Unknown
        }
    }
}

fn has_readiness_changed(previous: &Readiness, current: &Readiness) -> bool {
    previous.session != current.session
        || previous.not_ready_reason != current.not_ready_reason
        || previous.tickets != current.tickets
}
