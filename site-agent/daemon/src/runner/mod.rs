//! The runner executes the holder's commands on this node.
//!
//! The protocol decides which site may run a service, and the runner applies that decision. It
//! starts and stops each ticket's resources, and opens and shuts the service address. It passes
//! each lease renewal to the node guard and the kernel gate, and runs the readiness handlers. It
//! never starts a service without a command (R13), and reports only confirmed stops (R17).
//!
//! | module | purpose |
//! |---|---|
//! | [`tierce_enforcement::runner`] | the state machine of one ticket (no I/O) |
//! | `readiness` | schedules handlers and combines their results (no I/O) |
//! | `crash_loop` | detects cluster resources that fail after every restart (no I/O) |
//! | `event_loop` | feeds commands, task results and time into the state machines |
//! | `effects` | executes their effects: actions and endpoints |
//! | `events` | logs starts and stops, and queues events for the agent |
//! | `periodic` | timers, lease renewals, liveness probes, readiness reports and views |
//! | `protection` | assesses what would terminate each resource if its stop failed |
//! | `guard` | converts settings and ids for the link to the node guard (L2) |
//! | `endpoints` | kernel gate and address (L1), routes (L3, L4) |
//! | `dns` | writes, repairs and tests DNS names (L4) |
//! | `reconcile` | connects the reconciler, which restores gates, drop-ins and egress rules |
//! | `route_sweep` | repairs routes, and withdraws those that outlast their ticket |
//! | `site_monitor` | compares the backend's observations with the desired state |
//! | `adoption` | keeps addresses and followers alive while a restarted agent takes over |
//! | `borrowers` | tells the HTTP API what runs, and notices when borrowers are missing |
//! | `last_lease` | keeps the lease's deadline across a restart |
//! | `removed` | stops resources that were removed from the configuration |
//! | `stop_ticket` | the emergency stop that the guard runs in place of the agent |
//! | `trial` | starts and aborts trials for the drill `rehearse` |
//! | `settings` | resolves a ticket's settings and defaults |
//!
//! A ticket with nothing to run at this site is a *bare* ticket. It costs one map entry and no task
//! or timer, so a site can hold 10,000 of them.

mod address_refresher;
mod address_repair;
mod adoption;
mod borrowers;
mod connection_cleanup;
mod crash_loop;
mod dns;
mod effects;
mod endpoint_reload;
mod endpoints;
mod event_loop;
mod events;
mod guard;
mod kernel_lease;
mod last_lease;
pub mod limits;
mod periodic;
mod placeholders;
mod promotion_timer;
mod protection;
mod readiness;
mod reconcile;
mod removed;
mod root_fs;
mod route_sweep;
mod settings;
mod settings_reload;
mod site_monitor;
mod stop_ticket;
pub mod trial;

pub(crate) use self::endpoints::remove_stale_gates;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub use self::dns::DnsStatus;
use tierce_api::control::{BorrowersView, ResourceView, RouteView};
use tierce_api::finding::Finding;
use tierce_cluster::observation::tickets::UnrecoverableReason;
use tierce_config::{Config, RouteConfig, TicketConfig};
pub use tierce_enforcement::runner::RunPhase;
use tierce_executor::protection::ProtectionAssessment;
use tierce_lender::Lender;
use tierce_ticket::entry::{FailoverMode, RegrantCondition};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{LogIndex, SessionId, Term, TicketId};
use tierce_ticket::message::Readiness;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{Notify, mpsc, oneshot};

pub use crate::processes::executor_settings;
pub(crate) use clock::now;
pub(crate) use endpoints::gate_all_addresses;
pub(crate) use last_lease::LeaseDeadlineFile;
pub use stop_ticket::{StopTicketError, stop_ticket};

use crate::backend::{self, SiteBackend};
use crate::clock;
use crate::data::driver;
use crate::endpoint_report::RemotePrefixes;
use crate::routes::PreloadedBackends;

/// The part of a ticket's policy that decides when another site may take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeoverPolicy {
    pub mode: FailoverMode,
    pub regrant_condition: RegrantCondition,
    pub is_lent: bool,
}

/// A command from the agent. Commands for one ticket run in order, and a newer one supersedes one
/// that is still in progress. A command with a lower term is ignored (R18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerCommand {
    Run {
        ticket: TicketId,
        name: String,
        term: Term,
    },
    Stop {
        ticket: TicketId,
        name: String,
        term: Term,
        reason: StopReason,
        /// The guard intervenes if the stop is not confirmed by this time.
        deadline: HolderTime,
    },
    /// This site no longer holds the ticket under `term`.
    Forget {
        ticket: TicketId,
        name: String,
        term: Term,
    },
    /// This site is the designated successor. The runner repeats its checks, but starts nothing.
    Prepare {
        ticket: TicketId,
        name: String,
    },
    /// Grants up to this index are inherited from the previous agent.
    SetStartupLogIndex(LogIndex),
    /// Retries an abandoned start. Ignored unless a `Run` command is in force.
    RetryStart {
        ticket: TicketId,
    },
    /// Sets the end of the site's lease, which applies to every ticket without a pinned deadline.
    RenewLease {
        deadline: HolderTime,
    },
    /// Gives a ticket under a forced revoke its own deadline, which session renewals do not extend.
    PinTicketDeadline {
        ticket: TicketId,
        name: String,
        deadline: HolderTime,
    },
    /// Sets the session that readiness reports refer to, and triggers a report.
    SetSession(SessionId),
    /// Lists the tickets that other sites hold. A restarted agent does not wait to adopt those.
    SetHeldElsewhere(Vec<TicketId>),
    /// Replaces the list of the ids and names of the ledger's tickets.
    SetKnownTickets(Vec<(TicketId, String)>),
    /// Replaces the policies from the ledger, which override those in the configuration file.
    SetPolicies(BTreeMap<TicketId, TakeoverPolicy>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerEvent {
    /// Replaces `Alive` after the command queue has overflowed. Only a new agent can bring the
    /// runner and the holder into agreement again.
    CommandsDropped,
    /// All of the ticket's resources run, and its endpoints are open.
    Started {
        ticket: TicketId,
        term: Term,
        /// Measured from the `Run` command.
        elapsed: Duration,
    },
    /// The runner has abandoned the start until a new command arrives. The site should release the
    /// ticket.
    StartFailed { ticket: TicketId, term: Term, reason: String },
    /// All of the ticket's resources are confirmed to have stopped (R17).
    Stopped {
        ticket: TicketId,
        term: Term,
        /// Measured from the `Stop` command.
        elapsed: Duration,
    },
    /// A resource may still run. The runner keeps trying, and the guard enforces the deadline.
    StopFailed { ticket: TicketId, term: Term, reason: String },
    /// A stop that the runner began without a command has succeeded after an earlier failure.
    StopRecovered { ticket: TicketId },
    /// Sent whenever the readiness changes, and after each `SetSession` command.
    Readiness(Readiness),
    /// Evidence that the event loop and the executor still respond (R15).
    Alive,
    /// The node guard is unreachable for the given reason. Nothing new starts until it returns.
    GuardLost(String),
    /// The guard has reconnected and knows every ticket again.
    GuardRestored,
    /// A reconciler has made repairs, or its findings have changed. The list of repairs is empty if
    /// only the findings have changed.
    ReconcilerReported(Vec<tierce_cluster::repairs::RepairEvent>),
    HistoryLine {
        ticket_name: String,
        /// Empty if the line concerns the whole ticket.
        resource: String,
        message: String,
    },
}

/// A snapshot of the runner's state, for status and metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunnerView {
    /// Keyed by ticket name. Omits bare tickets, which have nothing to run at this site.
    pub tickets: BTreeMap<String, LocalTicketStatus>,
    /// Counts the held tickets that have nothing to run at this site.
    pub held_bare_ticket_count: u32,
    pub guard_error: Option<String>,
    /// The problems found at this site: faults of its cluster, removed resources that still run,
    /// uncontained resources, and the reconciler's findings.
    pub findings: Vec<Finding>,
    /// Cumulative since the runner started.
    pub repair_counts: tierce_reconciler::RepairCounts,
    /// The names of the cluster's nodes and resources. The redaction of fault messages must not
    /// mistake them for secrets.
    pub cluster_object_names: Vec<String>,
    /// Tickets that no resource of the site's cluster depends on.
    pub tickets_without_dependents: Vec<String>,
    /// Keyed by ticket name.
    pub samba_servers: BTreeMap<String, crate::samba::SambaPaths>,
    /// The resources of the site's CIB that depend on each ticket.
    pub cluster_resources:
        std::sync::Arc<tierce_cluster::observation::definitions::DefinitionsByTicket>,
    /// The tickets under which a resource runs that the cluster would not stop.
    pub tickets_with_unmanaged_resources: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalTicketStatus {
    pub phase: RunPhase,
    /// The current failure, or else the reason that the settings forbid a start.
    pub failure_reason: Option<String>,
    /// Set if the service is allowed to run, but its cluster or its borrowers do not run it.
    pub not_running_finding: Option<Finding>,
    /// The highest term that the runner has received for this ticket.
    pub term: Term,
    /// The longest time that a planned stop can take: the sum of the stop timeouts along the
    /// longest chain of dependent resources.
    pub stop_timeout: Duration,
    /// The ticket's resources, in start order.
    pub resources: Vec<ResourceView>,
    /// One line for the operator about each protection against running without a lease, such as the
    /// gate or the guard. The line for a missing protection starts with "no".
    pub protection_descriptions: Vec<String>,
    /// The service should run, but this node or another online node has no guard that would stop
    /// it.
    pub lacks_guard: bool,
    /// The containment of this site's resources, evaluated under the policy in force.
    pub protection_assessment: ProtectionAssessment,
    /// The lease's expiry is certain to terminate all resources. It is evaluated only after a
    /// failed stop, and while `unrecoverable_reason` is set.
    pub stops_on_lease_expiry: bool,
    /// Set if the site's cluster cannot bring the service back by itself.
    pub unrecoverable_reason: Option<UnrecoverableReason>,
    /// The name of a gate handler whose last run has failed.
    pub failed_handler: Option<String>,
    /// A resource may be running here without a grant: this standby has yet to probe new resources,
    /// or to stop one that it has found running.
    pub may_run_without_grant: bool,
    /// Reloaded resources or endpoints wait for the next stop.
    pub has_pending_settings: bool,
    /// Why the last reload has left the old endpoints in force.
    pub endpoint_reload_error: Option<String>,
    pub routes: Vec<RouteView>,
    /// The settings in force for each of `routes`. They can be older than the last reload.
    pub route_settings: Vec<RouteConfig>,
    pub dns: DnsStatus,
    pub borrowers: Option<BorrowersView>,
}

impl LocalTicketStatus {
    /// Returns true if a resource may be running, which includes starts, stops and failed stops.
    pub fn is_active(&self) -> bool {
        use RunPhase::{Running, Starting, StopFailed, Stopping};
        matches!(self.phase, Starting | Running | Stopping | StopFailed)
    }
}

impl RunnerView {
    /// Describes the protection layers of a locally held ticket. A ticket with nothing to run here
    /// has only the agent's own timer (L0).
    pub fn describe_protections(&self, name: &str) -> Vec<String> {
        match self.tickets.get(name) {
            Some(run) => run.protection_descriptions.clone(),
            None => vec!["L0 agent timer".to_owned()],
        }
    }
}

#[derive(Clone, Debug)]
pub struct RunnerOptions {
    pub config: Config,
    /// Passed to handlers and to the guard's stop command.
    pub config_path: PathBuf,
    pub timing: Timing,
    pub executor_settings: tierce_executor::Settings,
    /// The guard's stop command, to which `--config PATH --ticket NAME` is appended. Defaults to
    /// this executable's `stop-ticket`.
    pub guard_stop_command: Option<Vec<String>>,
    pub lender: Lender,
    backend: Arc<dyn SiteBackend>,
}

impl RunnerOptions {
    pub fn new(config: Config, config_path: PathBuf) -> Self {
        Self::with_backend(backend::select_backend(&config), config, config_path)
    }

    pub(crate) fn with_backend(
        backend: Arc<dyn SiteBackend>,
        config: Config,
        config_path: PathBuf,
    ) -> Self {
        let (timing, executor) = (config.timing(), executor_settings(&config));
        Self {
            config,
            config_path,
            timing,
            executor_settings: executor,
            guard_stop_command: None,
            lender: Lender::default(),
            backend,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RunnerError {
    #[error("{0}; this site can run nothing; correct it and start the agent again")]
    Executor(#[from] tierce_executor::Error),
}

/// The entry point for spawning the runner's task, which a `RunnerHandle` then controls.
#[derive(Debug)]
pub struct Runner;

impl Runner {
    /// Spawns the runner on the current runtime. The runner first probes every resource. A resource
    /// that is found running and gets no `Run` command is stopped after one promise duration
    /// (`Timing::promise`), or in time for the end of the previous agent's lease if that is
    /// earlier.
    ///
    /// # Errors
    ///
    /// Fails if the executor cannot be initialized from `options.executor`.
    pub fn spawn(
        options: RunnerOptions,
    ) -> Result<(RunnerHandle, mpsc::Receiver<RunnerEvent>), RunnerError> {
        let executor = tierce_executor::Executor::resume_after_restart(
            options.executor_settings.clone(),
            Duration::MAX,
        )?;
        let (events, receiver) = mpsc::channel(limits::EVENT_CHANNEL_CAPACITY);
        let handle = RunnerHandle {
            mailbox: Arc::default(),
            backend: options.backend.clone(),
            lender: options.lender.clone(),
        };
        let mailbox = Arc::clone(&handle.mailbox);
        let stale_addresses = options.config.service_addresses_removed_since_save();
        let stop_config = options.config.save_as_in_use_config().unwrap_or_else(|error| {
            tracing::warn!(
                reason = %error,
                "cannot save the active configuration; emergency stops will read the original"
            );
            options.config_path.clone()
        });
        let mut task = event_loop::RunnerTask::new(options, executor, mailbox, events);
        task.emergency_stop_config_path = stop_config;
        for address in stale_addresses {
            task.endpoints.remove_from_gate(address);
        }
        tokio::spawn(task.run());
        Ok((handle, receiver))
    }
}

pub(crate) enum RunnerRequest {
    View(oneshot::Sender<RunnerView>),
    TicketStatus(String, oneshot::Sender<Option<LocalTicketStatus>>),
    CheckEndpoints(String, oneshot::Sender<()>),
    Reconfigure(Vec<TicketConfig>, Timing),
    PreloadRouteBackends(PreloadedBackends),
    SetRemotePrefixes(Option<BTreeMap<String, RemotePrefixes>>),
    SetTicketsWithSiteSpecificNames(BTreeSet<String>),
    Shutdown(oneshot::Sender<()>),
}

#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) commands: VecDeque<RunnerCommand>,
    pub(crate) requests: VecDeque<RunnerRequest>,
    /// Commands were dropped because the loop is stuck. The runner then stops reporting liveness
    /// (R15), so the lease expires and the guard stops everything.
    pub(crate) has_overflowed: bool,
}

#[derive(Default)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    pub(crate) wakeup: Notify,
    pub(crate) copy_tasks: driver::CopyTasks,
}

impl Mailbox {
    pub(crate) fn with_inbox<R>(&self, f: impl FnOnce(&mut Inbox) -> R) -> R {
        f(&mut self.inbox.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[derive(Clone)]
pub struct RunnerHandle {
    mailbox: Arc<Mailbox>,
    backend: Arc<dyn SiteBackend>,
    lender: Lender,
}

impl std::fmt::Debug for RunnerHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunnerHandle").finish_non_exhaustive()
    }
}

impl RunnerHandle {
    /// Queues a command without blocking. If the queue is full, the command is dropped and the
    /// runner stops reporting liveness (R15).
    pub fn send_command(&self, command: RunnerCommand) {
        self.mailbox.with_inbox(|inbox| {
            if matches!(command, RunnerCommand::RenewLease { .. })
                && let Some(last @ RunnerCommand::RenewLease { .. }) = inbox.commands.back_mut()
            {
                *last = command; // a renewal supersedes the previous one
            } else if inbox.commands.len() < limits::MAX_QUEUED_COMMANDS {
                inbox.commands.push_back(command);
            } else {
                inbox.has_overflowed = true;
            }
        });
        self.mailbox.wakeup.notify_one();
    }

    pub(crate) fn backend(&self) -> &dyn SiteBackend {
        &*self.backend
    }

    pub(crate) fn lender(&self) -> &Lender {
        &self.lender
    }

    pub(crate) fn copy_tasks(&self) -> &driver::CopyTasks {
        &self.mailbox.copy_tasks
    }

    /// Returns an empty view if the runner drops the request.
    pub async fn view(&self) -> RunnerView {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send_request(RunnerRequest::View(reply_tx));
        reply_rx.await.unwrap_or_default()
    }

    /// Returns `None` if the ticket has nothing to run at this site.
    pub async fn ticket_status(&self, ticket: &str) -> Option<LocalTicketStatus> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send_request(RunnerRequest::TicketStatus(ticket.to_owned(), reply_tx));
        reply_rx.await.ok()?
    }

    /// Tests the routes and names that a move of `ticket` to this site would need. Returns once the
    /// ticket's status has the results.
    pub(crate) async fn check_endpoints(&self, ticket: &str) {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send_request(RunnerRequest::CheckEndpoints(ticket.to_owned(), reply_tx));
        let _ = reply_rx.await;
    }

    /// Sets new ticket settings and lease times. A running ticket gets its new settings at its next
    /// start, or at once if only its addresses, routes and names change.
    pub fn reconfigure(&self, tickets: Vec<TicketConfig>, timing: Timing) {
        self.send_request(RunnerRequest::Reconfigure(tickets, timing));
    }

    /// Call this before [`Self::reconfigure`], so that the runner need not read a key file.
    pub(crate) fn preload_route_backends(&self, backends: PreloadedBackends) {
        self.send_request(RunnerRequest::PreloadRouteBackends(backends));
    }

    /// The runner announces no standby route before the first call, or after one with `None`.
    pub fn set_remote_prefixes(&self, by_ticket: Option<BTreeMap<String, RemotePrefixes>>) {
        self.send_request(RunnerRequest::SetRemotePrefixes(by_ticket));
    }

    /// A site that cannot read its names learns from this whether clients would need its update.
    pub(crate) fn set_tickets_with_site_specific_names(&self, tickets: BTreeSet<String>) {
        self.send_request(RunnerRequest::SetTicketsWithSiteSpecificNames(tickets));
    }

    /// Stops the runner. Running resources are left to the guard, which stops them when the lease
    /// expires. If the guard watches no ticket, it exits too.
    pub async fn shutdown(&self) {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.send_request(RunnerRequest::Shutdown(reply_tx));
        let _ = reply_rx.await; // an error means that the runner has already exited
    }

    fn send_request(&self, request: RunnerRequest) {
        self.mailbox.with_inbox(|inbox| inbox.requests.push_back(request));
        self.mailbox.wakeup.notify_one();
    }
}
