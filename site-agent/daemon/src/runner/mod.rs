//! The runner: carries out the holder's orders on this node.
//!
//! The protocol decides who may run a service, and this module applies the decision on this node.
//! It starts and stops each ticket's resources, and opens and shuts the service address. It keeps
//! the node guard and the kernel gate in step with the lease. It asks the handlers whether this
//! site could hold a ticket, and reports all results. It never decides by itself that something may
//! run (R13). It reports `Stopped` only for what it has seen stopped (R17).
//!
//! | part | what it does |
//! |---|---|
//! | [`tierce_enforcement::runner`] | one ticket as a state machine (core, no I/O) |
//! | `readiness` | what handlers add up to (core, no I/O) |
//! | `crash_loop` | notices that a cluster restarts a resource in vain (core, no I/O) |
//! | `service` | the loop: orders, results and time into the machines, their effects outward |
//! | `effects` | carries the machines' effects out: actions, endpoints, names, what is told |
//! | `periodic` | checks, renewals, evidence of life: what is done without an order |
//! | `protection` | what ends each resource if its stop does not |
//! | `guard` | settings and ids for the link to the node guard (L2) |
//! | `endpoints` | kernel gate and address (L1), routes and DNS (L3, L4) |
//! | `reconcile` | connects the reconciler, which restores gates, drop-ins and egress rules |
//! | `site_monitor` | compares the backend's observations with what should run |
//! | `last_lease` | keeps the lease's deadline across a restart |
//! | `removed` | stops resources that have left the file |
//! | `stop_ticket` | what the guard runs when this process cannot |
//! | `trial` | starts a ticket for the drill `rehearse`, and ends such a trial |
//! | `settings` | a ticket's settings with defaults filled in |
//!
//! A ticket with nothing to run at this site is a plain entry. 10,000 of them cost one map, and no
//! task or timer.

mod crash_loop;
mod effects;
mod endpoints;
mod guard;
mod kernel;
mod last_lease;
pub mod limits;
mod periodic;
mod protection;
mod readiness;
mod reconcile;
mod removed;
mod root;
mod service;
mod settings;
mod site_monitor;
mod stop_ticket;
pub mod trial;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tierce_api::control::{ResourceView, RouteView};
use tierce_api::finding::Finding;
use tierce_config::{Config, TicketConfig};
pub use tierce_enforcement::runner::RunPhase;
use tierce_executor::protection::Assessment;
use tierce_ticket::entry::{Mode, Regrant};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{SessionId, Term, TicketId};
use tierce_ticket::message::Readiness;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{Notify, mpsc, oneshot};

pub use crate::processes::executor_settings;
pub(crate) use clock::now;
pub(crate) use endpoints::shut;
pub use stop_ticket::{StopTicketError, stop_ticket};

use crate::backend::{self, SiteBackend};
use crate::clock;
use crate::data::driver;

/// What the agent tells the runner. Orders of one ticket are carried out in the order given; a
/// newer one supersedes an older one that is still under way; a lower term changes nothing (R18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerOrder {
    /// Dependents may run.
    Run {
        /// Which ticket.
        ticket: TicketId,
        /// Its name.
        name: String,
        /// Its term.
        term: Term,
    },
    /// Dependents must stop.
    Stop {
        /// Which ticket.
        ticket: TicketId,
        /// Its name.
        name: String,
        /// Its term.
        term: Term,
        /// Why.
        why: StopReason,
        /// When the guard steps in.
        by: HolderTime,
    },
    /// The ticket is not this site's any more.
    Forget {
        /// Which ticket.
        ticket: TicketId,
        /// Its name.
        name: String,
        /// The term that ended.
        term: Term,
    },
    /// This site is named as successor: prepare, start nothing.
    Prepare {
        /// Which ticket.
        ticket: TicketId,
        /// Its name.
        name: String,
    },
    /// A start that was given up is tried again. It changes nothing unless `Run` is in force.
    Retry {
        /// Which ticket.
        ticket: TicketId,
    },
    /// The session's deadline moved.
    Lease {
        /// D.
        deadline: HolderTime,
    },
    /// A ticket's own deadline: it is being revoked by force.
    TicketLease {
        /// Which ticket.
        ticket: TicketId,
        /// Its name.
        name: String,
        /// Its own D.
        deadline: HolderTime,
    },
    /// The session that readiness is reported for; it is reported at once.
    Session(SessionId),
    /// The tickets of the ledger, by number and name; replaces the list before.
    KnownTickets(Vec<(TicketId, String)>),
    /// The ledger's rules for the takeover of each ticket.
    Policies(BTreeMap<TicketId, (Mode, Regrant)>),
}

/// What the runner tells the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerEvent {
    /// Everything of the ticket runs and its endpoints are open.
    Started {
        /// Which ticket.
        ticket: TicketId,
        /// Under which term.
        term: Term,
        /// Since the order.
        took: Duration,
    },
    /// It does not run, and will not without a new order. The site should give the ticket up.
    StartFailed {
        /// Which ticket.
        ticket: TicketId,
        /// Under which term.
        term: Term,
        /// Why.
        why: String,
    },
    /// Nothing of the ticket runs, confirmed (R17).
    Stopped {
        /// Which ticket.
        ticket: TicketId,
        /// Under which term.
        term: Term,
        /// Since the order.
        took: Duration,
    },
    /// Part of it may still run. The runner keeps trying, and the guard enforces the deadline.
    StopFailed {
        /// Which ticket.
        ticket: TicketId,
        /// Under which term.
        term: Term,
        /// Why.
        why: String,
    },
    /// A stop that nobody had ordered has failed before, and has worked now.
    StopRecovered {
        /// Which ticket.
        ticket: TicketId,
    },
    /// Whether this site could hold tickets; told on change and for each `Session` order.
    Readiness(Readiness),
    /// R15: the loop and the executor answer.
    Alive,
    /// The node guard is lost: nothing new is started.
    GuardLost(String),
    /// It is back, and knows every ticket again.
    GuardBack,
    /// A reconciler has made these repairs, or its findings have changed.
    Reconciled(Vec<tierce_cluster::repairs::RepairEvent>),
    /// A line for the history.
    Resource {
        /// Which ticket, by name.
        name: String,
        /// Which resource; empty: the ticket as a whole.
        resource: String,
        /// What happened.
        what: String,
    },
}

/// What runs on this node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RunnerView {
    /// Tickets that have something to run here, by name.
    pub tickets: BTreeMap<String, TicketRun>,
    /// Tickets held here that have nothing to run.
    pub bare: u32,
    /// Why there is no node guard, if so.
    pub no_guard: Option<String>,
    /// What is wrong in the cluster of the site's nodes.
    pub concerns: Vec<Finding>,
    /// The reconciler's repairs since the start.
    pub repairs: tierce_reconciler::RepairCounts,
    /// The names of that cluster's nodes and resources.
    pub names: Vec<String>,
    /// The tickets that no resource of that cluster depends on.
    pub unused: Vec<String>,
    /// The Samba server of each ticket that has one.
    pub samba: BTreeMap<String, crate::samba::Server>,
    /// The tickets under which a resource runs that the cluster would not stop.
    pub unmanaged: Vec<String>,
}

/// One ticket on this node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TicketRun {
    /// What its resources are doing.
    pub phase: RunPhase,
    /// Why it is so, where there is something to say.
    pub why: Option<String>,
    /// Why nothing runs although it may: the site's cluster does not start it.
    pub idle: Option<Finding>,
    /// Newest term seen.
    pub term: Term,
    /// The sum of the timeouts along the longest chain of a planned stop.
    pub stop_timeout: Duration,
    /// Its resources, in order of start.
    pub resources: Vec<ResourceView>,
    /// The layers that protect it now, and those that are missing ("no L2 …").
    pub protection: Vec<String>,
    /// Whether no guard would end it.
    pub lacks_guard: bool,
    /// Its resources at this site, under the policy in force.
    pub assessment: Assessment,
    /// Its stop has failed, but the end of the lease is certain to end all of its resources.
    pub ends_with_lease: bool,
    /// This standby has yet to probe new resources, or to stop one that it has found running.
    pub may_have_strays: bool,
    /// What became of its routes.
    pub routes: Vec<RouteView>,
    /// Name servers, and whether they had this site's records when they were last asked.
    pub names: BTreeMap<tierce_dns::Peer, bool>,
    /// Why its name was not written, if so.
    pub name_error: Option<String>,
    /// Whether the name has other addresses at each site, so that clients need the update.
    pub name_moves: bool,
}

impl TicketRun {
    /// Whether something may run under it here.
    pub fn is_active(&self) -> bool {
        use RunPhase::{Running, Starting, StopFailed, Stopping};
        matches!(self.phase, Starting | Running | Stopping | StopFailed)
    }
}

impl RunnerView {
    /// The layers that protect a ticket that is held here, also of one with nothing to run.
    pub fn protection(&self, name: &str) -> Vec<String> {
        match self.tickets.get(name) {
            Some(run) => run.protection.clone(),
            None => vec!["L0 agent timer".to_owned()],
        }
    }
}

/// What a runner is made from.
#[derive(Clone, Debug)]
pub struct RunnerOptions {
    /// The whole file.
    pub config: Config,
    /// Its path: handlers and the guard's stop command are told.
    pub config_path: PathBuf,
    /// Lease times in force.
    pub timing: Timing,
    /// How agents are run.
    pub executor: tierce_executor::Settings,
    /// Program and words before `--config PATH --ticket NAME` of the guard's stop command; none:
    /// this program's own `stop-ticket`.
    pub stop_command: Option<Vec<String>>,
    backend: Arc<dyn SiteBackend>,
}

impl RunnerOptions {
    /// As the file says.
    pub fn new(config: Config, config_path: PathBuf) -> Self {
        Self::with_backend(backend::select(&config), config, config_path)
    }

    pub(crate) fn with_backend(
        backend: Arc<dyn SiteBackend>,
        config: Config,
        config_path: PathBuf,
    ) -> Self {
        let (timing, executor) = (config.timing(), executor_settings(&config));
        Self { config, config_path, timing, executor, stop_command: None, backend }
    }
}

/// Why a runner does not start.
#[derive(Debug, thiserror::Error)]
pub enum RunnerError {
    /// The executor cannot be set up.
    #[error("{0}; this site can run nothing; correct it and start the agent again")]
    Executor(#[from] tierce_executor::Error),
}

/// The runner itself is a task; this is how it begins.
#[derive(Debug)]
pub struct Runner;

impl Runner {
    /// Starts the runner on the current runtime. It first probes every resource. A resource that
    /// runs without an order is stopped after the promise time T, or when the previous agent's last
    /// lease ends, whichever comes first.
    pub fn start(
        options: RunnerOptions,
    ) -> Result<(RunnerHandle, mpsc::Receiver<RunnerEvent>), RunnerError> {
        let executor = tierce_executor::Executor::resume(options.executor.clone(), Duration::MAX)?;
        let (events, receiver) = mpsc::channel(limits::EVENT_CHANNEL);
        let handle = RunnerHandle { mailbox: Arc::default(), backend: options.backend.clone() };
        let mailbox = Arc::clone(&handle.mailbox);
        let gone = options.config.addresses_before();
        let stop_config = options.config.keep().unwrap_or_else(|why| {
            tracing::warn!(%why, "the guard reads the agent's file when it stops something");
            options.config_path.clone()
        });
        let mut service = service::Service::new(options, executor, mailbox, events);
        service.stop_config = stop_config;
        for address in gone {
            service.endpoints.unguard(address);
        }
        tokio::spawn(service.run());
        Ok((handle, receiver))
    }
}

/// What a client waits for.
pub(crate) enum Ask {
    View(oneshot::Sender<RunnerView>),
    ViewOf(String, oneshot::Sender<Option<TicketRun>>),
    Reconfigure(Vec<TicketConfig>, Timing),
    Shutdown(oneshot::Sender<()>),
}

#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) orders: VecDeque<RunnerOrder>,
    pub(crate) asks: VecDeque<Ask>,
    /// Orders were dropped because the loop is stuck: it is not alive any more (R15), so that the
    /// lease ends and the guard stops everything.
    pub(crate) overflowed: bool,
}

#[derive(Default)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    pub(crate) bell: Notify,
    pub(crate) copies: driver::Copies,
}

impl Mailbox {
    pub(crate) fn with<R>(&self, f: impl FnOnce(&mut Inbox) -> R) -> R {
        f(&mut self.inbox.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// How the agent speaks to its runner.
#[derive(Clone)]
pub struct RunnerHandle {
    mailbox: Arc<Mailbox>,
    backend: Arc<dyn SiteBackend>,
}

impl std::fmt::Debug for RunnerHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunnerHandle").finish_non_exhaustive()
    }
}

impl RunnerHandle {
    /// Gives an order. Never waits.
    pub fn order(&self, order: RunnerOrder) {
        self.mailbox.with(|inbox| {
            if matches!(order, RunnerOrder::Lease { .. })
                && let Some(last @ RunnerOrder::Lease { .. }) = inbox.orders.back_mut()
            {
                *last = order; // only the newest counts
            } else if inbox.orders.len() < limits::MAX_ORDERS {
                inbox.orders.push_back(order);
            } else {
                inbox.overflowed = true;
            }
        });
        self.mailbox.bell.notify_one();
    }

    /// The backend that the runner was started with.
    pub(crate) fn backend(&self) -> &dyn SiteBackend {
        &*self.backend
    }

    /// The queues of the copies' tasks.
    pub(crate) fn copies(&self) -> &driver::Copies {
        &self.mailbox.copies
    }

    /// What runs here now; empty when the runner has ended.
    pub async fn view(&self) -> RunnerView {
        let (answer, wait) = oneshot::channel();
        self.ask(Ask::View(answer));
        wait.await.unwrap_or_default()
    }

    /// The same of one ticket; none if it has nothing to run here.
    pub async fn view_of(&self, ticket: &str) -> Option<TicketRun> {
        let (answer, wait) = oneshot::channel();
        self.ask(Ask::ViewOf(ticket.to_owned(), answer));
        wait.await.ok()?
    }

    /// Sets new ticket settings and lease times. A running ticket gets its new settings at its next
    /// start.
    pub fn reconfigure(&self, tickets: Vec<TicketConfig>, timing: Timing) {
        self.ask(Ask::Reconfigure(tickets, timing));
    }

    /// Ends the runner. What still runs is left to the guard, which stops it when the lease ends;
    /// a guard with nothing left to guard ends too.
    pub async fn shutdown(&self) {
        let (answer, wait) = oneshot::channel();
        self.ask(Ask::Shutdown(answer));
        let _ = wait.await; // an error says that it has ended already
    }

    fn ask(&self, ask: Ask) {
        self.mailbox.with(|inbox| inbox.asks.push_back(ask));
        self.mailbox.bell.notify_one();
    }
}
