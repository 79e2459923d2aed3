//! The agent's main loop. It connects the member, which decides, to the runner, which acts.
//!
//! The holder's commands go to the runner, and the runner's results go to the member. Decisions go
//! into the history. A failure produces an alarm and a dump of the flight recorder. The loop never
//! waits for anything slow: commands to the ledger run in their own tasks.
//!
//! Reading order:
//! - `startup`: starts the components in order.
//! - This file: the loop.
//! - `signals`: requests to stop, reload or restart.
//! - `runner_bridge`: holder → runner → member.
//! - `addresses`: claims service addresses before a start or a reload opens them.
//! - `shared_services`: withholds a start while another site runs the service under another ticket.
//! - `crash_recovery`: keeps the tickets' previous settings after a crash.
//! - `ledger_events`: reacts to applied ledger entries.
//! - `config_sync`: reloads the configuration and writes its tickets to the ledger.
//! - `standby`, `uplink`, `report_listener` and `follower`: a multi-node site.
//! - `site_file`: keeps agent.toml the same on all nodes of the site.
//! - `site_stop`: hands the tickets over before a node's stop ends the site.
//! - `site_fencing`: powers off other sites' machines.
//! - `copies`: this site's copies of the tickets' data.
//! - `boot_status`: reports why the boot waits for the root ticket.
//! - `start_failure`, `outages` and `disk_stall`: hand over tickets that this site cannot serve.
//! - `bulk_handover`: moves several tickets, for a stalled disk or a stopping site.
//! - `probes`: asks the services as a client would.
//! - `headroom`: measures late renewals, stalls and lapses.
//! - `health_publisher`: publishes faults to the other sites.
//! - `alarms`: alarms and dumps.
//! - `ticket_losses`: combines the alarms for tickets lost together.
//! - `shutdown`: stops the components in order.

mod addresses;
mod alarms;
mod boot_status;
mod bulk_handover;
mod certificate;
mod config_loader;
mod config_sync;
mod copies;
mod crash_recovery;
mod decision_log;
mod disk_stall;
mod event_queue;
mod follower;
mod freeze;
mod headroom;
mod health_publisher;
mod known_sites;
mod ledger_events;
mod move_checks;
mod outages;
mod probes;
mod report_listener;
mod runner_bridge;
mod shared_services;
mod shutdown;
mod signals;
mod site_fencing;
mod site_file;
mod site_stop;
mod standby;
mod standby_routes;
mod start_failure;
mod startup;
mod ticket_losses;
mod uplink;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tierce_config::Config;
use tierce_member::MemberEvent;
use tierce_remedy::Tierce;
use tierce_ticket::holder::HolderCommand;
use tierce_ticket::ids::{LogIndex, MemberName, Term, TicketId};
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tierce_trace::Redactor;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

use self::event_queue::EventQueue;
use self::signals::{SignalAction, SignalListener};
use crate::address_claims::ClaimSnapshot;
use crate::backend::{AgentRole, SiteBackend};
use crate::limits::{
    HOUSEKEEPING_INTERVAL, LEASE_TIMING_SYNC_INTERVAL, MAX_LEDGER_COMMANDS_IN_FLIGHT,
    TICKET_CHANGE_BATCH_DELAY,
};
use crate::report::build_redactor;
use crate::runner::RunnerEvent;
use crate::shared::{AgentContext, MainLoopRequest, SharedConfig};
use crate::trail::signal_caller;
pub(crate) use startup::{StartError, lock_data_dir};

/// The wait before an input is retried after the member's queue was full.
const MEMBER_INPUT_RETRY_DELAY: Duration = Duration::from_millis(5);

enum ShutdownKind {
    /// All tickets were released, or none was held.
    Graceful,
    /// Running services are left to the guard. `is_success` selects the exit code.
    Immediate { is_success: bool },
    /// The member or the runner cannot continue, for example after a failed journal write (R6).
    Fatal(String),
    /// The agent of another node is, or will become, the site's active agent.
    Deactivated(String),
    /// The next agent adopts the running services (S6).
    Restart(ExitAction),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ExitAction {
    Exit(ExitCode),
    /// The process executes the installed program.
    Restart,
    /// The service manager starts the next agent. Unlike with `Exit`, the node process stays.
    ExitForRestart,
}

struct Agent {
    shared: Arc<AgentContext>,
    member_events: EventQueue<MemberEvent>,
    runner_events: EventQueue<RunnerEvent>,
    loop_requests: mpsc::Receiver<MainLoopRequest>,
    /// The lease timing that the runner uses. It follows the ledger and may differ from agent.toml.
    lease_timing: Timing,
    /// The time of the next attempt to write the configured lease timing to the ledger. Used only
    /// while the two timings differ.
    next_timing_sync_at: Instant,
    /// Entries up to this index were decided before this agent started.
    startup_log_index: LogIndex,
    /// Grants to this site that an operator requested. The operator's command may be waiting for
    /// the result of the start, so that result must be written to the ledger.
    grants_awaiting_start_report: BTreeMap<TicketId, Term>,
    /// The previous holder of each ticket that was moved here and is not running yet.
    move_source_sites: BTreeMap<TicketId, MemberName>,
    /// The tickets that the runner would start with loss policy freeze.
    freeze_policy_tickets: BTreeSet<String>,
    /// The tickets whose endpoints from before a reload are still in the guard's copy of the file.
    tickets_with_old_settings: Vec<String>,
    /// Run commands that were withheld from the runner, because agent.toml has loss policy freeze
    /// and the ledger does not, or because another site may have an address or a service of the
    /// ticket. They are retried later.
    refused_starts: BTreeMap<TicketId, Term>,
    /// The times at which starts fail, unless the ledger has recorded their addresses by then.
    claim_deadlines: BTreeMap<TicketId, Instant>,
    /// Since when each start has waited because of a service that tickets may share.
    shared_service_waits: BTreeMap<TicketId, Instant>,
    /// A reload and each round of retries discard it.
    claim_snapshot: Option<ClaimSnapshot>,
    tickets_with_addresses: BTreeSet<String>,
    /// The time at which the runner is next sent the ledger's tickets and the session.
    next_runner_sync_at: Option<Instant>,
    /// All time that earlier agents have lent to borrowers has run out by then.
    previous_lease_end: HolderTime,
    /// How long `sync_runner_with_ledger` last took. A slow sync delays the next one in proportion.
    last_runner_sync_duration: Duration,
    is_config_sync_due: bool,
    is_config_sync_running: Arc<AtomicBool>,
    needs_config_sync_retry: Arc<AtomicBool>,
    /// The tickets whose policy differs between agent.toml and the ledger, and for which an alarm
    /// has been raised already.
    reported_policy_mismatches: Arc<std::sync::Mutex<BTreeSet<String>>>,
    unreported_ticket_losses: ticket_losses::UnreportedTicketLosses,
    next_loss_alarm_at: Option<Instant>,
    /// Each string is the reason for one dump of the flight recorder.
    recorder_dump_requests: mpsc::Sender<String>,
    /// Inputs that did not fit into the member's queue.
    pending_member_inputs: VecDeque<Input>,
    ledger_command_permits: Arc<Semaphore>,
    /// The end of this site's lease, as last sent to the runner.
    lease_deadline: HolderTime,
    headroom: headroom::HeadroomMonitor,
    shutdown_deadline: Option<Instant>,
    /// Stays true after the session has ended.
    has_opened_session: bool,
    bulk_handovers: Option<tokio::task::JoinHandle<()>>,
    next_revocation_fetch: Instant,
    site_fencers: Vec<site_fencing::SiteFencer>,
    /// Removes secrets from error texts that other members will read. The redactor holds every
    /// ticket's name and can be large, so it is cloned only when there is a text to redact.
    redactor: Arc<Redactor>,
    /// Set only at a multi-node site that runs Tierce's own cluster, where the nodes choose one
    /// active agent.
    active_role: Option<standby::ActiveRole>,
}

/// Runs the agent until it ends. The caller holds the lock on the data directory.
pub(crate) async fn run(
    backend: Arc<dyn SiteBackend>,
    config: Config,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
) -> Result<ExitAction, StartError> {
    let mut signals = SignalListener::new().map_err(StartError::io("listening for signals"))?;
    let mut exit_action =
        Box::pin(run_in_role(backend, config, path, stop_command, &mut signals)).await?;
    if matches!(exit_action, ExitAction::Restart) && signals.uninstall_and_poll_termination().await
    {
        exit_action = ExitAction::Exit(ExitCode::SUCCESS);
    }
    if matches!(exit_action, ExitAction::Exit(code) if code == ExitCode::SUCCESS) {
        startup::notify_systemd_of_stop();
    }
    Ok(exit_action)
}

async fn run_in_role(
    backend: Arc<dyn SiteBackend>,
    config: Config,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
    signals: &mut SignalListener,
) -> Result<ExitAction, StartError> {
    if backend.is_clustered() {
        startup::require_site_certificate(&config)?;
        tokio::spawn(crate::clones::update_machine_record(config.clone()));
    }
    let active_config = SharedConfig::new(config.clone());
    signals.config = Some(active_config.clone());
    crate::trail::spawn_delivery(active_config.clone())
        .and_then(|()| crate::control::readers::spawn(active_config.clone()))
        .map_err(StartError::io("cannot start a thread"))?;
    let activation = match backend.agent_role() {
        AgentRole::Elected(socket) => {
            crate::runner::remove_stale_gates(&config);
            copies::node::start_copy_host(&active_config, socket)?;
            let shares_file = !config.local_site_nodes().is_empty();
            if shares_file {
                signals.site_files = site_file::spawn(&active_config, &path, socket);
                signals.site_stop = site_stop::SiteStop::spawn(&active_config, socket);
            }
            match standby::stand_by_until_activated(
                &backend,
                &active_config,
                &path,
                socket,
                signals,
            )
            .await?
            {
                // The file on disk may hold an edit that no reload has checked.
                ControlFlow::Continue(activation) if shares_file => Some(activation),
                ControlFlow::Continue(activation) => {
                    active_config.set(startup::reload_or_keep_config(
                        Config::clone(&active_config.get()),
                        &path,
                    ));
                    Some(activation)
                }
                ControlFlow::Break(exit_action) => return Ok(exit_action),
            }
        }
        AgentRole::Follower => {
            return follower::run(backend, config, path, stop_command, signals).await;
        }
        AgentRole::Permanent if startup::wait_for_disk_space(&config, signals).await => None,
        AgentRole::Permanent => return Ok(ExitAction::Exit(ExitCode::SUCCESS)),
    };
    let crash_marker = crash_recovery::CrashMarker::new(&config.runtime_dir());
    let needs_reload = crash_recovery::restore_previous_tickets(&config, &config.runtime_dir())
        .inspect(|restored| active_config.set(restored.clone()))
        .is_some();
    drop(config);
    signals.site_stop.mark_agent_active();
    let mut agent =
        startup::start_agent(backend, active_config, path, stop_command, activation).await?;
    crash_marker.set();
    if needs_reload {
        agent.shared.raise_alarm(format!(
            "the agent has crashed, and keeps the previous settings of its tickets because \
             agent.toml adds an address or removes a resource; to apply the file: {}",
            Tierce::ConfigReload
        ));
    }
    startup::notify_systemd(&[sd_notify::NotifyState::Ready]);
    let shutdown = agent.run_event_loop(signals).await;
    // After this message, systemd would wait for the exit of a process that only restarts itself.
    if !matches!(shutdown, ShutdownKind::Restart(_) | ShutdownKind::Deactivated(_)) {
        startup::notify_systemd_of_stop();
    }
    let exit_action = agent.shut_down(shutdown).await;
    if !matches!(exit_action, ExitAction::Exit(code) if code != ExitCode::SUCCESS) {
        crash_marker.clear();
    }
    Ok(exit_action)
}

/// Never completes if `role` is `None`.
async fn wait_for_deactivation(role: &mut Option<standby::ActiveRole>) -> ShutdownKind {
    let Some(role) = role else { return std::future::pending().await };
    let Some(deadline) = role.resign_at else {
        return ShutdownKind::Deactivated(
            (&mut role.deactivation_reason).await.unwrap_or_default(),
        );
    };
    let _ = tokio::time::timeout_at(deadline, &mut role.deactivation_reason).await;
    ShutdownKind::Immediate { is_success: true }
}

impl Agent {
    fn new(
        shared: Arc<AgentContext>,
        member_events: mpsc::Receiver<MemberEvent>,
        runner_events: mpsc::Receiver<RunnerEvent>,
        requests: mpsc::Receiver<MainLoopRequest>,
    ) -> Self {
        let (config, dumps) =
            (shared.config(), alarms::spawn_recorder_dump_task(shared.config().data.join("dumps")));
        Self {
            lease_timing: config.timing(),
            startup_log_index: LogIndex(0),
            next_timing_sync_at: Instant::now(),
            shared,
            member_events: EventQueue::new(member_events),
            runner_events: EventQueue::new(runner_events),
            loop_requests: requests,
            grants_awaiting_start_report: BTreeMap::new(),
            move_source_sites: BTreeMap::new(),
            freeze_policy_tickets: config.tickets_with_freeze_policy(),
            tickets_with_old_settings: Vec::new(),
            refused_starts: BTreeMap::new(),
            shared_service_waits: BTreeMap::new(),
            claim_deadlines: BTreeMap::new(),
            claim_snapshot: None,
            tickets_with_addresses: addresses::tickets_with_addresses(&config),
            next_runner_sync_at: Some(Instant::now()),
            previous_lease_end: HolderTime::default(),
            last_runner_sync_duration: Duration::ZERO,
            is_config_sync_due: true,
            is_config_sync_running: Arc::default(),
            needs_config_sync_retry: Arc::default(),
            reported_policy_mismatches: Arc::default(),
            unreported_ticket_losses: ticket_losses::UnreportedTicketLosses::default(),
            next_loss_alarm_at: None,
            recorder_dump_requests: dumps,
            pending_member_inputs: VecDeque::new(),
            ledger_command_permits: Arc::new(Semaphore::new(MAX_LEDGER_COMMANDS_IN_FLIGHT)),
            lease_deadline: HolderTime::default(),
            headroom: headroom::HeadroomMonitor::default(),
            shutdown_deadline: None,
            has_opened_session: false,
            bulk_handovers: None,
            next_revocation_fetch: Instant::now(),
            site_fencers: Vec::new(),
            redactor: Arc::new(build_redactor(&config)),
            active_role: None,
        }
    }

    async fn run_event_loop(&mut self, signals: &mut SignalListener) -> ShutdownKind {
        let tick_interval = sd_notify::watchdog_enabled()
            .map_or(HOUSEKEEPING_INTERVAL, |w| (w / 3).min(HOUSEKEEPING_INTERVAL));
        let mut tick = tokio::time::interval(tick_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let far_future = Instant::now() + Duration::from_hours(1);
            let retry_at = Instant::now() + MEMBER_INPUT_RETRY_DELAY;
            tokio::select! {
                biased;
                action = signals.recv() => match action {
                    // Another node's agent takes over, unless this one is releasing the tickets.
                    SignalAction::Terminate if self.active_role.is_some() => {
                        self.active_role
                            .iter_mut()
                            .filter(|_| self.shutdown_deadline.is_none())
                            .for_each(standby::ActiveRole::resign_after_renewal);
                    }
                    SignalAction::Terminate if self.has_root_filesystem_ticket() => {
                        return ShutdownKind::Immediate { is_success: true };
                    }
                    SignalAction::Terminate if self.shutdown_deadline.is_some() => {
                        return ShutdownKind::Immediate { is_success: false };
                    }
                    SignalAction::Terminate => self.start_graceful_shutdown(),
                    SignalAction::Restart(action) => return ShutdownKind::Restart(action),
                    SignalAction::Reload => {
                        match self.reload_and_record(signal_caller(), None).await {
                            Ok(text) => tracing::info!("{text}"),
                            Err(reason) => {
                                let text = format!("the reload was refused: {reason}");
                                self.shared.raise_alarm(text);
                            }
                        }
                    }
                    SignalAction::ApplySiteFile(request) => {
                        let site_file::ApplyRequest { config, author, reply } = *request;
                        let result = self.reload_and_record(author, Some(config)).await;
                        let _ = reply.send(result.map(drop));
                    }
                },
                shutdown = wait_for_deactivation(&mut self.active_role) => return shutdown,
                event = self.member_events.recv() => match event {
                    Some(MemberEvent::Fatal(reason)) => return ShutdownKind::Fatal(reason),
                    Some(event) => self.handle_member_event(event).await,
                    None => return ShutdownKind::Fatal("the member's task has ended".to_owned()),
                },
                event = self.runner_events.recv() => match event {
                    Some(RunnerEvent::CommandsDropped) => {
                        return ShutdownKind::Fatal("the runner has dropped commands".to_owned());
                    }
                    Some(event) => self.handle_runner_event(event),
                    None => return ShutdownKind::Fatal("the runner has ended".to_owned()),
                },
                Some(request) = self.loop_requests.recv() => match request {
                    MainLoopRequest::ReloadConfig(caller, reply) => {
                        let caller = caller.unwrap_or_default();
                        let _ = reply.send(self.reload_and_record(caller, None).await);
                    }
                    MainLoopRequest::Shutdown { release_tickets: release, reply } => {
                        let _ = reply.send(());
                        if !release || self.has_root_filesystem_ticket() {
                            return ShutdownKind::Immediate { is_success: true };
                        }
                        // The end of the preparation would otherwise count as a second signal.
                        if !signals.is_preparing() {
                            self.start_graceful_shutdown();
                        }
                    }
                },
                () = sleep_until(retry_at), if !self.pending_member_inputs.is_empty() => {
                    self.flush_member_inputs();
                }
                () = sleep_until(self.next_loss_alarm_at.unwrap_or(far_future)),
                    if self.next_loss_alarm_at.is_some() => self.raise_ticket_loss_alarms(),
                () = sleep_until(self.next_runner_sync_at.unwrap_or(far_future)),
                    if self.next_runner_sync_at.is_some() => self.sync_and_retry_starts().await,
                _ = tick.tick() => {
                    self.feed_systemd_watchdog();
                    self.refresh_runtime_copy().await;
                    if let Some(shutdown) = self.handle_tick(&signals.site_stop).await {
                        return shutdown;
                    }
                }
            }
        }
    }

    /// Awaits a slow step of a reload, and keeps renewing the lease meanwhile (S2). No ticket
    /// starts until the reload has ended, because the reload has checked which tickets run.
    async fn renew_while<T>(&mut self, step: impl Future<Output = T>) -> T {
        let is_start_or_fatal = |event: &MemberEvent| {
            matches!(
                event,
                MemberEvent::HolderCommand(HolderCommand::Run { .. }) | MemberEvent::Fatal(_)
            )
        };
        let is_fatal = |event: &RunnerEvent| matches!(event, RunnerEvent::CommandsDropped);
        let mut step = std::pin::pin!(step);
        loop {
            tokio::select! {
                biased;
                output = &mut step => return output,
                event = self.member_events.recv_unless(is_start_or_fatal) => {
                    Box::pin(self.handle_member_event(event)).await;
                }
                event = self.runner_events.recv_unless(is_fatal) => self.handle_runner_event(event),
            }
        }
    }

    async fn handle_member_event(&mut self, event: MemberEvent) {
        match event {
            MemberEvent::HolderCommand(command) => self.handle_holder_command(command).await,
            MemberEvent::EntryApplied { index, wall_ms, events } => {
                self.handle_applied_entry(index, wall_ms, events).await;
                self.shared.notify_changed();
            }
            MemberEvent::Alarm(alarm) => self.handle_member_alarm(&alarm),
            MemberEvent::RegistryReplaced => self.handle_registry_replaced().await,
            MemberEvent::PowerOffSite { site, sessions } => self.start_site_fencing(site, sessions),
            MemberEvent::Reconfigured => {
                self.apply_ledger_timing().await;
                // A new voter does not know this site's readiness yet.
                self.send_readiness_to_member();
                self.persist_known_sites().await;
                self.schedule_runner_sync();
                self.schedule_revocation_fetch();
                self.shared.notify_changed();
            }
            MemberEvent::OwnCertificateReportedRevoked => self.handle_revocation_notice(),
            MemberEvent::LeaderChanged(_) => {
                self.is_config_sync_due = true;
                self.shared.notify_changed();
            }
            MemberEvent::PeerUp { .. } | MemberEvent::PeerDown { .. } => {
                self.shared.notify_changed();
            }
            MemberEvent::Fatal(reason) => tracing::debug!("{reason}"), // handled by the event loop
        }
    }

    /// Passes an input to the member, now or when its queue has room. Never waits.
    fn send_to_member(&mut self, input: Input) {
        if !self.pending_member_inputs.is_empty()
            || self.shared.member.try_send_core_input(input.clone()).is_err()
        {
            // `pending_member_inputs` stays bounded: only the newest readiness report is kept, and
            // the number of stop results is limited by the number of tickets.
            if matches!(input, Input::Readiness(_)) {
                self.pending_member_inputs.retain(|i| !matches!(i, Input::Readiness(_)));
            }
            self.pending_member_inputs.push_back(input);
        }
    }

    fn flush_member_inputs(&mut self) {
        while let Some(input) = self.pending_member_inputs.pop_front() {
            if self.shared.member.try_send_core_input(input.clone()).is_err() {
                self.pending_member_inputs.push_front(input);
                return;
            }
        }
    }

    /// The sync is delayed, so that it covers several changes, and so that syncs use at most about
    /// a tenth of the main loop's time.
    fn schedule_runner_sync(&mut self) {
        // A sync may have been slow only because of a pause, and a new session waits for the next.
        let backoff = (self.last_runner_sync_duration * 10).min(self.lease_timing.promise / 2);
        let delay = TICKET_CHANGE_BATCH_DELAY.max(backoff);
        self.next_runner_sync_at.get_or_insert(Instant::now() + delay);
    }

    async fn handle_tick(&mut self, site_stop: &site_stop::SiteStop) -> Option<ShutdownKind> {
        self.release_if_site_stops(site_stop);
        if let Some(deadline) = self.shutdown_deadline {
            let kind = self.poll_graceful_shutdown(deadline).await?;
            return self.shutdown_after_release(kind, site_stop);
        }
        // New lease timing enters the ledger only when all sites are configured with it. Check
        // again periodically, because the other sites may have reloaded by now.
        if self.lease_timing != self.shared.config().timing()
            && self.next_timing_sync_at <= Instant::now()
        {
            self.next_timing_sync_at = Instant::now() + LEASE_TIMING_SYNC_INTERVAL;
            self.is_config_sync_due = true;
        }
        if self.is_config_sync_due || self.needs_config_sync_retry.swap(false, Ordering::AcqRel) {
            self.sync_config_to_ledger();
        }
        self.retry_due_failed_starts();
        self.retry_refused_starts().await;
        self.hand_over_blocked_tickets();
        self.move_tickets_if_site_stops(site_stop);
        self.handle_disk_stall().await;
        self.monitor_fence_devices();
        self.fetch_revocations_if_due();
        None
    }
}
