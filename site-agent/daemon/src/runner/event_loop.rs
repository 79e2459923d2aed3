//! The runner's event loop. It feeds commands, task results and time into each ticket's state
//! machine, and executes the effects.
//!
//! The loop is one task. Slow work (actions, handlers, name servers, process scans) runs in other
//! tasks and returns a `TaskResult`. System calls that take microseconds (gate, address, guard) run
//! inline. The loop reads all queued commands before it acts, so a `Stop` that is immediately
//! followed by a `Run` stops nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use tierce_dns::PropagationResult;
use tierce_enforcement::runner::{Input, ResourceActionResult, TicketStateMachine};
use tierce_executor::Executor;
use tierce_guard_client::{GuardLink, GuardLinkEvent, KernelLeases};
use tierce_lender::SeatUsage;
use tierce_reconciler::{Reconciler, Repair};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{LogIndex, SessionId, Term, TicketId};
use tierce_ticket::message::Readiness;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

use super::borrowers::BorrowerMonitor;
use super::clock;
use super::dns::{DnsNames, DnsUpdateState, NameRepairTarget, NameSpec, UpdateResult};
use super::endpoint_reload::EndpointReload;
use super::endpoints::Endpoints;
use super::guard;
use super::last_lease::{self, LeaseDeadlineFile, startup_grace_deadline};
use super::limits::{MAX_CONCURRENT_HANDLERS, MAX_CONCURRENT_STOPS};
use super::promotion_timer::PromotionTimer;
use super::protection::ProtectionInputs;
use super::readiness::ReadinessChecks;
use super::settings::{ServiceComponent, TicketSettings};
use super::site_monitor::SiteMonitor;
use super::{Mailbox, RunnerCommand, RunnerEvent, RunnerOptions, RunnerRequest};
use crate::backend::{BackendError, SiteBackend, SiteObservation};
use crate::early;
use crate::handler::HandlerError;
use crate::processes::ScannedProcess;

/// A ticket with resources, handlers or endpoints at this site, in contrast to a `BareTicket`.
pub(super) struct ManagedTicket {
    pub(super) settings: TicketSettings,
    /// The settings as configured, before the runner adds endpoint errors or removed resources. A
    /// reload compares against these to detect a change.
    pub(super) configured_settings: TicketSettings,
    /// Reloaded settings, which take effect once the ticket's resources have stopped.
    pub(super) pending_settings: Option<TicketSettings>,
    pub(super) endpoint_reload: EndpointReload,
    pub(super) id: Option<TicketId>,
    pub(super) state_machine: TicketStateMachine,
    /// Overrides the site's lease deadline during a forced revoke.
    pub(super) pinned_deadline: Option<HolderTime>,
    /// The previous agent's service is being probed. Its address must not lapse meanwhile.
    pub(super) is_adopting: bool,
    pub(super) readiness_checks: ReadinessChecks,
    /// One slot for each entry of `settings.components`. Dropping a sender cancels that entry's
    /// running action.
    pub(super) action_cancel_senders: Vec<Option<oneshot::Sender<()>>>,
    pub(super) address_reannounce_times: Vec<HolderTime>,
    /// The addresses that are on `lo` for the current start.
    pub(super) placeholders: Vec<tierce_config::AddressConfig>,
    pub(super) dns_update: DnsUpdateState,
    /// The key of this ticket's entry in `RunnerTask::timers`.
    pub(super) next_timer_at: Option<HolderTime>,
    /// The completion time of the last action. Cluster observations that began earlier are stale.
    pub(super) last_action_at: HolderTime,
    pub(super) promotion_timer: PromotionTimer,
    pub(super) borrowers: BorrowerMonitor,
}

impl ManagedTicket {
    /// Returns true if the root file system may be mounted under this ticket, and no forced revoke
    /// is in progress.
    fn has_leased_root_mount(&self) -> bool {
        self.settings.components.contains(&ServiceComponent::RootFs)
            && self.pinned_deadline.is_none()
            && early::is_root_mount_allowed()
    }
}

/// A ticket with nothing to run at this site. It needs no state machine, and starts and stops
/// instantly.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BareTicket {
    pub(super) term: Term,
    pub(super) is_held: bool,
}

pub(super) enum TaskResult {
    ActionFinished {
        ticket_index: usize,
        resource_index: usize,
        operation_id: u64,
        outcome: ResourceActionResult,
    },
    CrashWatchEnded {
        ticket_index: usize,
        resource_index: usize,
        has_crashed: bool,
    },
    HandlerFinished {
        ticket_index: usize,
        check_id: u64,
        result: Result<String, HandlerError>,
    },
    DnsUpdated {
        ticket_index: usize,
        operation_id: u64,
        term: Term,
        results: Vec<(NameSpec, UpdateResult)>,
    },
    DnsVerified {
        ticket_index: usize,
        observations: Vec<PropagationResult>,
    },
    /// Newly started daemons have had time to move to their own process groups.
    ProcessRescanDue {
        ticket_index: usize,
    },
    ProcessesScanned(BTreeMap<String, Vec<ScannedProcess>>),
    LivenessProbed,
    LeasesExtended(Result<(), BackendError>),
    SiteObserved(Box<Result<SiteObservation, BackendError>>),
    ManualGrantRevoked {
        ticket_index: usize,
        result: Result<(), BackendError>,
    },
}

type SeatReport = (String, SeatUsage);

enum Wakeup {
    SeatsReported(SeatReport),
    /// `None` if the task was aborted.
    TaskFinished(Option<TaskResult>),
    GuardReadable,
    ReconcilerReported(Vec<Repair>),
    /// Carries false if the agent has closed the channel.
    EventChannelReady(bool),
    MailboxOrTimer,
}

pub(super) struct RunnerTask {
    pub(super) timing: Timing,
    pub(super) site: String,
    pub(super) options: RunnerOptions,
    /// A saved copy of the configuration for the guard's stop command, which must work even if the
    /// original has been edited.
    pub(super) emergency_stop_config_path: PathBuf,
    pub(super) executor: Executor,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) event_tx: mpsc::Sender<RunnerEvent>,
    pub(super) event_outbox: VecDeque<RunnerEvent>,
    pub(super) queued_history_lines: usize,
    pub(super) tasks: JoinSet<TaskResult>,
    pub(super) stop_permits: Arc<Semaphore>,
    pub(super) handler_permits: Arc<Semaphore>,
    /// Entries are never removed, so the indices in timers and task results stay valid.
    pub(super) tickets: Vec<ManagedTicket>,
    pub(super) index_by_name: HashMap<String, usize>,
    pub(super) index_by_id: HashMap<TicketId, usize>,
    pub(super) bare_tickets: BTreeMap<TicketId, BareTicket>,
    pub(super) timers: BTreeSet<(HolderTime, usize)>,
    /// Indices into `tickets`. A ticket is added whenever its state machine may have produced
    /// effects.
    pub(super) tickets_with_pending_effects: BTreeSet<usize>,
    pub(super) guard: GuardLink,
    pub(super) kernel_leases: KernelLeases,
    pub(super) endpoints: Endpoints,
    pub(super) reconciler: Reconciler,
    pub(super) dns_names: DnsNames,
    /// True while the reconciler has yet to receive the systemd units of the current settings.
    pub(super) are_reconciler_units_stale: bool,
    pub(super) lease_file: LeaseDeadlineFile,
    pub(super) lease_deadline: Option<HolderTime>,
    pub(super) first_lease_deadline: Option<HolderTime>,
    pub(super) session: SessionId,
    pub(super) reported_readiness: Option<Readiness>,
    pub(super) is_readiness_report_deferred: bool,
    pub(super) next_liveness_probe_at: HolderTime,
    pub(super) next_route_sweep_at: HolderTime,
    pub(super) is_probing_liveness: bool,
    pub(super) is_extending_leases: bool,
    pub(super) is_extension_outdated: bool,
    pub(super) is_scanning_processes: bool,
    pub(super) tickets_awaiting_process_scan: BTreeSet<String>,
    /// Resources found running at startup may continue without a command until this time.
    pub(super) startup_grace_deadline: HolderTime,
    /// Grants up to this index are inherited from the previous agent.
    pub(super) startup_log_index: LogIndex,
    pub(super) backend: Arc<dyn SiteBackend>,
    pub(super) site_monitor: SiteMonitor,
    pub(super) protection_inputs: ProtectionInputs,
    pub(super) seat_reports:
        (mpsc::UnboundedSender<SeatReport>, mpsc::UnboundedReceiver<SeatReport>),
}

impl RunnerTask {
    pub(super) fn new(
        options: RunnerOptions,
        executor: Executor,
        mailbox: Arc<Mailbox>,
        events: mpsc::Sender<RunnerEvent>,
    ) -> Self {
        let (config, timing) = (&options.config, options.timing);
        let (lease_file, previous_deadline) = LeaseDeadlineFile::open(&config.runtime_dir());
        let now = clock::now();
        let backend = options.backend.clone();
        let grace = startup_grace_deadline(backend.agent_role(), &timing, now, previous_deadline);
        let grace =
            last_lease::extend_grace_after_clean_shutdown(&config.runtime_dir(), now, grace);
        let monitor = SiteMonitor::new(config, backend.clone());
        let endpoints = Endpoints::new(config);
        let mut reconciler = super::reconcile::build_reconciler(&executor, &*backend);
        reconciler.spawn_repair_task(endpoints.address_repair.clone());
        reconciler.spawn_repair_task(endpoints.route_announcers.repair_target());
        let dns_names = DnsNames::default();
        reconciler.spawn_repair_task(NameRepairTarget::new(dns_names.clone()));
        Self {
            reconciler,
            dns_names,
            next_route_sweep_at: now,
            are_reconciler_units_stale: true,
            backend,
            site_monitor: monitor,
            protection_inputs: ProtectionInputs::default(),
            seat_reports: mpsc::unbounded_channel(),
            timing,
            site: config.site.clone(),
            emergency_stop_config_path: options.config_path.clone(),
            guard: guard::build_guard_link(config, &timing),
            kernel_leases: KernelLeases::new(&executor.settings().process_owner_id),
            endpoints,
            executor,
            mailbox,
            event_tx: events,
            event_outbox: VecDeque::new(),
            queued_history_lines: 0,
            tasks: JoinSet::new(),
            stop_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_STOPS)),
            handler_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_HANDLERS)),
            tickets: Vec::new(),
            index_by_name: HashMap::new(),
            index_by_id: HashMap::new(),
            bare_tickets: BTreeMap::new(),
            timers: BTreeSet::new(),
            tickets_with_pending_effects: BTreeSet::new(),
            lease_file,
            lease_deadline: None,
            first_lease_deadline: None,
            session: SessionId(0),
            reported_readiness: None,
            is_readiness_report_deferred: false,
            next_liveness_probe_at: now,
            is_probing_liveness: false,
            is_extending_leases: false,
            is_extension_outdated: false,
            is_scanning_processes: false,
            tickets_awaiting_process_scan: BTreeSet::new(),
            startup_grace_deadline: grace,
            startup_log_index: LogIndex(0),
            options,
        }
    }

    pub(super) async fn run(mut self) {
        // Free the ticket configurations after use, because each ticket keeps its own settings.
        let tickets = std::mem::take(&mut self.options.config.tickets);
        self.load_ticket_settings(&tickets, Some(self.startup_grace_deadline));
        drop(tickets);
        self.stop_removed_resources().await;
        loop {
            let now = clock::now();
            let shutdown_reply = self.process_mailbox(now);
            self.guard.tick(guard::to_boot_time(now));
            self.run_due_work(now);
            self.execute_pending_effects(now);
            if self.is_readiness_report_deferred {
                self.report_readiness();
            }
            self.sync_reconciler_units();
            if let Some(reply) = shutdown_reply {
                self.shutdown().await;
                // A cluster can start resources while this agent is away.
                if !self.backend.is_clustered()
                    && self.tickets.iter().all(|entry| entry.state_machine.is_stopped_and_idle())
                {
                    last_lease::mark_clean_shutdown(&self.options.config.runtime_dir());
                }
                let _ = reply.send(());
                return;
            }
            self.wait_for_event().await;
        }
    }

    /// Waits for the next event. Commands, such as stops and renewals, have priority over task
    /// results, and those over reports to the agent.
    async fn wait_for_event(&mut self) {
        let timeout = self.time_until_next_wakeup();
        let wakeup = tokio::select! {
            biased;
            () = self.mailbox.wakeup.notified() => Wakeup::MailboxOrTimer,
            Some(report) = self.seat_reports.1.recv() => Wakeup::SeatsReported(report),
            Some(result) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                Wakeup::TaskFinished(result.ok())
            }
            () = self.guard.readable() => Wakeup::GuardReadable,
            permit = self.event_tx.reserve(), if !self.event_outbox.is_empty() => {
                Wakeup::EventChannelReady(permit.is_ok())
            }
            repairs = self.reconciler.wait_for_repairs_or_fault_change() => {
                Wakeup::ReconcilerReported(repairs)
            }
            () = tokio::time::sleep(timeout) => Wakeup::MailboxOrTimer,
        };
        match wakeup {
            Wakeup::TaskFinished(result) => {
                let mut next = result;
                // Handle all other finished tasks in the same iteration.
                loop {
                    if let Some(result) = next {
                        self.handle_task_result(result);
                    }
                    match self.tasks.try_join_next() {
                        Some(result) => next = result.ok(),
                        None => break,
                    }
                }
            }
            Wakeup::SeatsReported((ticket, usage)) => self.handle_seat_usage(&ticket, usage),
            Wakeup::GuardReadable => self.guard.receive_replies(guard::to_boot_time(clock::now())),
            Wakeup::EventChannelReady(is_open) => self.flush_outbox(is_open),
            Wakeup::ReconcilerReported(repairs) => self.report_repairs(repairs),
            Wakeup::MailboxOrTimer => {}
        }
        while let Some(event) = self.guard.poll_event() {
            self.handle_guard_event(event);
        }
    }

    /// Sends as many events as the channel can take. Discards the rest if the channel is closed.
    fn flush_outbox(&mut self, is_open: bool) {
        while self.event_tx.capacity() > 0
            && let Some(event) = self.pop_event()
        {
            let _ = self.event_tx.try_send(event); // cannot be full: this is the only sender
        }
        if !is_open {
            self.event_outbox.clear();
            self.queued_history_lines = 0;
        }
    }

    /// Returns the time until the next timer, but at most one renewal period. The limit is needed
    /// because tokio's clock stops during a suspend, while the deadlines' clock does not.
    fn time_until_next_wakeup(&self) -> std::time::Duration {
        let now = clock::now();
        let timer = self.timers.first().map(|(at, _)| *at);
        let guard = self.guard.poll_deadline().map(|at| HolderTime::from_nanos(at.0));
        let next = [timer, guard, Some(self.next_liveness_probe_at)];
        let next = next.into_iter().flatten().min().unwrap_or(self.next_liveness_probe_at);
        next.since(now).min(self.timing.renew_interval)
    }

    /// Handles all queued commands and requests. Returns the reply channel of a shutdown request,
    /// if there is one.
    fn process_mailbox(&mut self, now: HolderTime) -> Option<oneshot::Sender<()>> {
        let (commands, requests) = self.mailbox.with_inbox(|inbox| {
            (std::mem::take(&mut inbox.commands), std::mem::take(&mut inbox.requests))
        });
        // Pin deadlines first, so that a renewal in the same batch cannot extend the lease of a
        // ticket under a forced revoke.
        let (pins, rest): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .partition(|o| matches!(o, RunnerCommand::PinTicketDeadline { .. }));
        for command in pins.into_iter().chain(rest) {
            self.handle_command(now, command);
        }
        let mut shutdown_reply = None;
        for request in requests {
            match request {
                RunnerRequest::View(reply) => {
                    let _ = reply.send(self.build_view()); // the client may be gone
                }
                RunnerRequest::TicketStatus(name, reply) => {
                    let _ = reply.send(
                        self.index_by_name.get(&name).map(|index| self.ticket_status(*index)),
                    );
                }
                RunnerRequest::CheckEndpoints(name, reply) => {
                    self.spawn_move_checks(&name, reply);
                }
                RunnerRequest::Reconfigure(tickets, timing) => {
                    self.set_timing(now, timing);
                    let grace = self.startup_grace_deadline;
                    self.load_ticket_settings(&tickets, (now < grace).then_some(grace));
                    self.publish_all_runs();
                    self.update_reported_readiness();
                }
                RunnerRequest::PreloadRouteBackends(backends) => {
                    self.endpoints.route_announcers.preloaded_backends = backends;
                }
                RunnerRequest::SetRemotePrefixes(remote) => self.apply_remote_prefixes(remote),
                RunnerRequest::SetTicketsWithSiteSpecificNames(tickets) => {
                    self.dns_names.set_tickets_with_site_specific_names(tickets);
                }
                RunnerRequest::Shutdown(reply) => shutdown_reply = Some(reply),
            }
        }
        shutdown_reply
    }

    fn handle_command(&mut self, now: HolderTime, command: RunnerCommand) {
        match command {
            RunnerCommand::Run { ticket, name, term } => match self.bind_ticket_id(ticket, &name) {
                Some(index) if self.tickets[index].pending_settings.is_some() => {
                    self.step_state_machine(now, index, Input::RunReconfigured(term));
                }
                Some(index) => self.run_or_adopt(now, index, term),
                None => self.start_bare_ticket(ticket, term),
            },
            RunnerCommand::Stop { ticket, name, term, deadline: stop_deadline, reason } => {
                match self.bind_ticket_id(ticket, &name) {
                    // Only a reboot can unmount the root file system. Keep the ticket running until
                    // then, even in a restarted agent, because the guard would reset the machine
                    // without renewals.
                    Some(index)
                        if reason == StopReason::Handover
                            && self.tickets[index].has_leased_root_mount() =>
                    {
                        early::request_reboot();
                        self.step_state_machine(now, index, Input::Run(term));
                    }
                    // A handover or a shutdown is a planned stop, during which the lease is still
                    // renewed. A ticket with unmanaged resources gets an ordinary stop instead,
                    // because the cluster would never stop them; only the lease's expiry does.
                    Some(index)
                        if matches!(reason, StopReason::Handover | StopReason::Leaving)
                            && !self.site_monitor.has_unmanaged_resource(&name) =>
                    {
                        self.step_state_machine(
                            now,
                            index,
                            Input::PlannedStop { term, stop_at: stop_deadline },
                        );
                    }
                    Some(index) => {
                        self.step_state_machine(
                            now,
                            index,
                            Input::Stop { term, stop_at: stop_deadline },
                        );
                    }
                    None => self.stop_bare_ticket(ticket, term),
                }
            }
            RunnerCommand::Forget { ticket, name, term } => {
                if let Some(index) = self.bind_ticket_id(ticket, &name) {
                    self.tickets[index].pinned_deadline = None;
                    self.step_state_machine(now, index, Input::TicketLost(term));
                } else {
                    self.bare_tickets.remove(&ticket);
                    self.publish_bare_run(ticket);
                }
            }
            RunnerCommand::Prepare { ticket, name } => {
                if let Some(index) = self.bind_ticket_id(ticket, &name) {
                    self.tickets[index].readiness_checks.schedule_all_now(now);
                    self.step_state_machine(now, index, Input::PrepareTakeover);
                }
            }
            RunnerCommand::RetryStart { ticket } => {
                if let Some(index) = self.index_by_id.get(&ticket).copied() {
                    let input = match self.tickets[index].pending_settings {
                        Some(_) => Input::Reconfigure,
                        None => Input::Retry,
                    };
                    self.step_state_machine(now, index, input);
                }
            }
            RunnerCommand::RenewLease { deadline } => self.handle_lease_renewal(deadline),
            RunnerCommand::SetStartupLogIndex(index) => self.startup_log_index = index,
            RunnerCommand::PinTicketDeadline { ticket, name, deadline } => {
                if let Some(index) = self.bind_ticket_id(ticket, &name) {
                    self.tickets[index].pinned_deadline = Some(deadline);
                    self.publish_run(index);
                    self.publish_kernel_lease(index);
                    self.guard.pin_deadline(
                        guard::to_guard_ticket(ticket),
                        guard::to_boot_time(deadline),
                    );
                    self.renew_endpoints();
                }
            }
            RunnerCommand::SetSession(session) => {
                self.session = session;
                self.reported_readiness = None;
                self.report_readiness();
            }
            RunnerCommand::SetPolicies(policies) => {
                self.protection_inputs.ledger_policies = policies;
                self.update_reported_readiness();
            }
            RunnerCommand::SetHeldElsewhere(tickets) => self.rule_out_adoption(now, &tickets),
            RunnerCommand::SetKnownTickets(tickets) => {
                for (ticket, name) in &tickets {
                    self.bind_ticket_id(*ticket, name);
                }
                let known: BTreeSet<TicketId> = tickets.into_iter().map(|(id, _)| id).collect();
                self.bare_tickets.retain(|id, b| b.is_held || known.contains(id));
                self.report_readiness();
            }
        }
    }

    /// Associates `id` with the ticket called `name`, and returns its index. Returns `None` if the
    /// ticket has nothing to run at this site.
    fn bind_ticket_id(&mut self, id: TicketId, name: &str) -> Option<usize> {
        if let Some(index) = self.index_by_id.get(&id) {
            return Some(*index);
        }
        let index = *self.index_by_name.get(name)?;
        if let Some(old) = self.tickets[index].id.replace(id) {
            self.index_by_id.remove(&old); // the ticket was recreated under the same name
        }
        self.index_by_id.insert(id, index);
        self.publish_run(index);
        Some(index)
    }

    fn start_bare_ticket(&mut self, ticket: TicketId, term: Term) {
        let bare = self.bare_tickets.entry(ticket).or_default();
        if term < bare.term || (bare.is_held && term == bare.term) {
            return;
        }
        *bare = BareTicket { term, is_held: true };
        self.publish_bare_run(ticket);
        self.queue_event(RunnerEvent::Started { ticket, term, elapsed: std::time::Duration::ZERO });
    }

    fn stop_bare_ticket(&mut self, ticket: TicketId, term: Term) {
        let bare = self.bare_tickets.entry(ticket).or_default();
        if term < bare.term {
            return;
        }
        *bare = BareTicket { term, is_held: false };
        self.publish_bare_run(ticket);
        self.queue_event(RunnerEvent::Stopped { ticket, term, elapsed: std::time::Duration::ZERO });
    }

    pub(super) fn step_state_machine(&mut self, now: HolderTime, index: usize, input: Input) {
        let stop_at = self.lease_stop_due_at(index);
        self.tickets[index].state_machine.set_lease_stop_at(stop_at);
        self.tickets[index].state_machine.handle_input(now, input);
        self.tickets[index].end_adoption_if_probed();
        self.publish_run(index);
        self.tickets_with_pending_effects.insert(index);
    }

    fn handle_task_result(&mut self, result: TaskResult) {
        let now = clock::now();
        match result {
            TaskResult::ActionFinished {
                ticket_index,
                resource_index: part_index,
                operation_id,
                outcome: verdict,
            } => {
                self.handle_action_result(now, ticket_index, part_index, operation_id, verdict);
                if self.refresh_containment(ticket_index) {
                    self.update_reported_readiness();
                }
            }
            TaskResult::CrashWatchEnded { ticket_index, resource_index, has_crashed } => {
                if has_crashed {
                    let input = Input::CrashSuspected { resource_index };
                    self.step_state_machine(now, ticket_index, input);
                }
            }
            TaskResult::HandlerFinished { ticket_index, check_id, result: response } => {
                self.tickets[ticket_index].readiness_checks.record_result(now, check_id, response);
                self.tickets_with_pending_effects.insert(ticket_index);
                self.report_readiness();
            }
            TaskResult::DnsUpdated { ticket_index, operation_id, term, results } => {
                self.handle_dns_updates(now, ticket_index, operation_id, term, results);
            }
            TaskResult::DnsVerified { ticket_index, observations } => {
                self.report_dns_propagation(ticket_index, &observations);
            }
            TaskResult::ProcessRescanDue { ticket_index } => {
                self.tickets_awaiting_process_scan
                    .insert(self.tickets[ticket_index].settings.name.clone());
            }
            TaskResult::ProcessesScanned(found) => self.send_scanned_groups_to_guard(&found),
            TaskResult::LivenessProbed => self.report_alive(),
            TaskResult::LeasesExtended(response) => self.handle_lease_extension_result(response),
            TaskResult::SiteObserved(found) => self.handle_cluster_poll_result(now, *found),
            TaskResult::ManualGrantRevoked { ticket_index, result } => {
                self.handle_manual_grant_revoked(ticket_index, result);
            }
        }
    }

    fn handle_guard_event(&mut self, event: GuardLinkEvent) {
        let now = clock::now();
        match event {
            GuardLinkEvent::Armed { ticket, term } => {
                if let Some(index) = self.index_by_id.get(&TicketId(ticket.0)) {
                    self.step_state_machine(now, *index, Input::GuardArmed(Term(term.0)));
                }
            }
            GuardLinkEvent::ArmRefused { ticket, reason } => {
                if let Some(index) = self.index_by_id.get(&TicketId(ticket.0)) {
                    self.step_state_machine(now, *index, Input::AbandonStart(reason));
                }
            }
            GuardLinkEvent::Intervened { ticket, description: message } => {
                if let Some(index) = self.index_by_id.get(&TicketId(ticket.0)).copied() {
                    self.log_and_record_warning(index, message);
                    self.step_state_machine(now, index, Input::ExternalChange);
                }
            }
            GuardLinkEvent::GuardLost(reason) => {
                self.queue_event(RunnerEvent::GuardLost(reason));
                for index in 0..self.tickets.len() {
                    self.step_state_machine(now, index, Input::GuardLost);
                }
                self.report_readiness();
            }
            GuardLinkEvent::GuardRestored => {
                self.queue_event(RunnerEvent::GuardRestored);
                self.report_readiness();
            }
        }
    }
}
