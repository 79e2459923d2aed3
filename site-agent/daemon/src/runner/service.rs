//! The runner's loop. It feeds orders, results and time to the machines, and runs their effects.
//!
//! The loop is one task. Slow work (actions, handlers, name servers, process scans) runs in other
//! tasks and returns as a [`Done`]. System calls that take microseconds (gate, address, guard) run
//! inline. The loop reads all waiting orders before it acts, so a `Stop` that is immediately
//! followed by a `Run` stops nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;

use tierce_config::TicketConfig;
use tierce_dns::{Prepared, Sight};
use tierce_enforcement::runner::{Input, Machine, Verdict};
use tierce_executor::Executor;
use tierce_guard_client::{GuardLink, KernelLeases, News};
use tierce_reconciler::{Reconciler, Repair};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{SessionId, Term, TicketId};
use tierce_ticket::message::Readiness;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

use super::clock;
use super::endpoints::{EndpointError, Endpoints};
use super::guard;
use super::last_lease::{Memory, grace};
use super::limits::{MAX_HANDLERS, MAX_STOPS};
use super::protection::ProtectionInputs;
use super::readiness::Checks;
use super::settings::{Setting, Work};
use super::site_monitor::SiteMonitor;
use super::{Ask, Mailbox, RunnerEvent, RunnerOptions, RunnerOrder};
use crate::backend::{BackendError, SiteBackend, SiteObservation};
use crate::early;
use crate::handler::HandlerError;
use crate::processes::Process;

/// A ticket that has something to run here.
pub(super) struct Full {
    pub(super) setting: Setting,
    /// The same as it was read, before the node's own findings were added.
    pub(super) read: Setting,
    /// New settings, for when nothing runs.
    pub(super) next: Option<Setting>,
    pub(super) id: Option<TicketId>,
    pub(super) machine: Machine,
    /// Its own D, while it is being revoked by force.
    pub(super) own_deadline: Option<HolderTime>,
    pub(super) checks: Checks,
    /// Ends the action of each resource when dropped.
    pub(super) cancels: Vec<Option<oneshot::Sender<()>>>,
    /// When the address is announced again.
    pub(super) announce: Vec<HolderTime>,
    pub(super) dns: Names,
    /// As in the timer queue.
    pub(super) due: Option<HolderTime>,
    /// When an action of it ended last.
    pub(super) acted_at: HolderTime,
}

impl Full {
    /// Whether root may be mounted under this ticket, and the site's lease still covers it.
    fn keeps_root(&self) -> bool {
        self.setting.specs.contains(&Work::Root)
            && self.own_deadline.is_none()
            && early::may_be_mounted()
    }
}

/// Where the update of a ticket's names stands.
#[derive(Default)]
pub(super) struct Names {
    /// Connects to the name server while the resources start.
    pub(super) ready: Option<JoinHandle<Prepared>>,
    pub(super) task: Option<AbortHandle>,
    pub(super) term: Term,
    /// The opening that waits for the first attempt.
    pub(super) opening: Option<u64>,
    pub(super) retry_at: Option<HolderTime>,
    pub(super) trouble: Option<String>,
    /// Name servers, and whether they had this site's records when they were last asked.
    pub(super) seen: BTreeMap<tierce_dns::Peer, bool>,
}

/// A ticket with nothing to run: held or not.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bare {
    pub(super) term: Term,
    pub(super) up: bool,
}

/// The result of a background task.
pub(super) enum Done {
    Acted {
        ticket: usize,
        part: usize,
        serial: u64,
        verdict: Verdict,
    },
    Asked {
        ticket: usize,
        check: usize,
        said: Result<String, HandlerError>,
    },
    Named {
        ticket: usize,
        term: Term,
        outcome: Result<(), EndpointError>,
    },
    /// Which authorities serve the new records.
    Followed {
        ticket: usize,
        term: Term,
        seen: Vec<Sight>,
    },
    /// Daemons have had the time to make groups of their own.
    Settled {
        ticket: usize,
    },
    Processes(BTreeMap<String, Vec<Process>>),
    Pong,
    Prolonged(Result<(), BackendError>),
    /// The backend has observed the site.
    Looked(Box<Result<SiteObservation, BackendError>>),
    /// A ticket that somebody had granted there by hand was revoked.
    TakenBack {
        ticket: usize,
        done: Result<(), BackendError>,
    },
}

/// What ended a wait.
enum Woken {
    /// A task; none: it was aborted.
    Done(Option<Done>),
    Guard,
    Reconciled(Vec<Repair>),
    /// The agent takes events; false: it never will again.
    Room(bool),
    Other,
}

/// The runner's task.
pub(super) struct Service {
    pub(super) timing: Timing,
    pub(super) site: String,
    pub(super) options: RunnerOptions,
    /// The settings for the guard's stop command ([`tierce_config::Config::keep`]).
    pub(super) stop_config: PathBuf,
    pub(super) executor: Executor,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) events: mpsc::Sender<RunnerEvent>,
    pub(super) outbox: VecDeque<RunnerEvent>,
    /// History lines in it.
    pub(super) notes: usize,
    pub(super) tasks: JoinSet<Done>,
    pub(super) stops: Arc<Semaphore>,
    pub(super) handlers: Arc<Semaphore>,
    pub(super) full: Vec<Full>,
    pub(super) names: HashMap<String, usize>,
    pub(super) ids: HashMap<TicketId, usize>,
    pub(super) bare: BTreeMap<TicketId, Bare>,
    pub(super) timers: BTreeSet<(HolderTime, usize)>,
    /// Effects wait to be carried out.
    pub(super) touched: BTreeSet<usize>,
    pub(super) guard: GuardLink,
    pub(super) kernel: KernelLeases,
    pub(super) endpoints: Endpoints,
    pub(super) reconciler: Reconciler,
    /// The reconciler does not have the settings in force yet.
    pub(super) units_changed: bool,
    pub(super) memory: Memory,
    pub(super) lease: Option<HolderTime>,
    pub(super) session: SessionId,
    pub(super) told: Option<Readiness>,
    pub(super) next_pulse: HolderTime,
    pub(super) pulsing: bool,
    pub(super) prolonging: bool,
    pub(super) scanning: bool,
    pub(super) scan_wanted: BTreeSet<String>,
    /// Until then what runs is left alone.
    pub(super) grace: HolderTime,
    pub(super) backend: Arc<dyn SiteBackend>,
    pub(super) monitor: SiteMonitor,
    pub(super) protection: ProtectionInputs,
}

impl Service {
    pub(super) fn new(
        options: RunnerOptions,
        executor: Executor,
        mailbox: Arc<Mailbox>,
        events: mpsc::Sender<RunnerEvent>,
    ) -> Self {
        let (config, timing) = (&options.config, options.timing);
        let (memory, before) = Memory::open(&config.runtime_dir());
        let now = clock::now();
        let backend = options.backend.clone();
        let grace = grace(backend.agent_role(), &timing, now, before);
        let monitor = SiteMonitor::new(config, backend.clone());
        Self {
            reconciler: super::reconcile::start(&executor, &*backend),
            units_changed: true,
            backend,
            monitor,
            protection: ProtectionInputs::default(),
            timing,
            site: config.site.clone(),
            stop_config: options.config_path.clone(),
            guard: guard::link(config, &timing),
            kernel: KernelLeases::new(&executor.settings().owner),
            endpoints: Endpoints::new(config),
            executor,
            mailbox,
            events,
            outbox: VecDeque::new(),
            notes: 0,
            tasks: JoinSet::new(),
            stops: Arc::new(Semaphore::new(MAX_STOPS)),
            handlers: Arc::new(Semaphore::new(MAX_HANDLERS)),
            full: Vec::new(),
            names: HashMap::new(),
            ids: HashMap::new(),
            bare: BTreeMap::new(),
            timers: BTreeSet::new(),
            touched: BTreeSet::new(),
            memory,
            lease: None,
            session: SessionId(0),
            told: None,
            next_pulse: now,
            pulsing: false,
            prolonging: false,
            scanning: false,
            scan_wanted: BTreeSet::new(),
            grace,
            options,
        }
    }

    pub(super) async fn run(mut self) {
        // What a machine needs of them is in its setting; the rest is not kept.
        let tickets = std::mem::take(&mut self.options.config.tickets);
        self.settle(&tickets);
        drop(tickets);
        self.stop_removed().await;
        loop {
            let now = clock::now();
            let left = self.orders(now);
            self.guard.tick(guard::at(now));
            self.tick(now);
            self.carry_out(now);
            self.update_units();
            if let Some(answer) = left {
                self.end().await;
                let _ = answer.send(());
                return;
            }
            self.wait().await;
        }
    }

    /// Waits for the next event. Stops have priority over renewals, and renewals over reports.
    async fn wait(&mut self) {
        let pause = self.pause();
        let woken = tokio::select! {
            biased;
            () = self.mailbox.bell.notified() => Woken::Other,
            Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => {
                Woken::Done(done.ok())
            }
            () = self.guard.readable() => Woken::Guard,
            room = self.events.reserve(), if !self.outbox.is_empty() => Woken::Room(room.is_ok()),
            repairs = self.reconciler.changed() => Woken::Reconciled(repairs),
            () = tokio::time::sleep(pause) => Woken::Other,
        };
        match woken {
            Woken::Done(done) => {
                let mut next = done;
                // Others that are ready too are taken in the same turn.
                loop {
                    if let Some(done) = next {
                        self.done(done);
                    }
                    match self.tasks.try_join_next() {
                        Some(done) => next = done.ok(),
                        None => break,
                    }
                }
            }
            Woken::Guard => self.guard.read(guard::at(clock::now())),
            Woken::Room(listened) => self.hand_over(listened),
            Woken::Reconciled(repairs) => self.reconciled(repairs),
            Woken::Other => {}
        }
        while let Some(news) = self.guard.poll_news() {
            self.guard_news(news);
        }
    }

    /// Hands as many events over as there is room for.
    fn hand_over(&mut self, listened: bool) {
        while self.events.capacity() > 0
            && let Some(event) = self.take_event()
        {
            let _ = self.events.try_send(event); // nobody else fills the channel
        }
        if !listened {
            self.outbox.clear();
            self.notes = 0;
        }
    }

    /// The time until the next timer. It is at most one renewal period, because the sleep uses a
    /// different clock than the deadlines.
    fn pause(&self) -> std::time::Duration {
        let now = clock::now();
        let timer = self.timers.first().map(|(at, _)| *at);
        let guard = self.guard.poll_deadline().map(|at| HolderTime::from_nanos(at.0));
        let next = [timer, guard, Some(self.next_pulse)];
        let next = next.into_iter().flatten().min().unwrap_or(self.next_pulse);
        next.since(now).min(self.timing.renew_every)
    }

    // ---- orders -------------------------------------------------------------------------------

    fn orders(&mut self, now: HolderTime) -> Option<oneshot::Sender<()>> {
        let (orders, asks) = self
            .mailbox
            .with(|inbox| (std::mem::take(&mut inbox.orders), std::mem::take(&mut inbox.asks)));
        // A ticket under a forced revoke must get its own deadline before the common one moves.
        let (own, rest): (Vec<_>, Vec<_>) =
            orders.into_iter().partition(|o| matches!(o, RunnerOrder::TicketLease { .. }));
        for order in own.into_iter().chain(rest) {
            self.order(now, order);
        }
        let mut end = None;
        for ask in asks {
            match ask {
                Ask::View(answer) => {
                    let _ = answer.send(self.view()); // a client that left needs none
                }
                Ask::ViewOf(name, answer) => {
                    let _ = answer.send(self.names.get(&name).map(|index| self.view_of(*index)));
                }
                Ask::Reconfigure(tickets, timing) => {
                    self.timing = timing;
                    self.guard.follow(guard::times(&timing));
                    self.settle(&tickets);
                    self.retell_readiness();
                }
                Ask::Shutdown(answer) => end = Some(answer),
            }
        }
        end
    }

    fn order(&mut self, now: HolderTime, order: RunnerOrder) {
        match order {
            RunnerOrder::Run { ticket, name, term } => match self.find(ticket, &name) {
                Some(index) if self.full[index].next.is_some() => {
                    self.step(now, index, Input::RunReconfigured(term));
                }
                Some(index) => self.step(now, index, Input::Run(term)),
                None => self.run_bare(ticket, term),
            },
            RunnerOrder::Stop { ticket, name, term, by, why } => match self.find(ticket, &name) {
                // The guard must get renewals until the reboot, also from an agent that is new.
                Some(index) if why == StopReason::Handover && self.full[index].keeps_root() => {
                    early::request_reboot();
                    self.step(now, index, Input::Run(term));
                }
                // A cluster would never stop what is in maintenance. Only the lease's end does.
                Some(index)
                    if matches!(why, StopReason::Handover | StopReason::Leaving)
                        && !self.monitor.is_unmanaged(&name) =>
                {
                    self.step(now, index, Input::PlannedStop { term, by });
                }
                Some(index) => self.step(now, index, Input::Stop { term, by }),
                None => self.stop_bare(ticket, term),
            },
            RunnerOrder::Forget { ticket, name, term } => match self.find(ticket, &name) {
                Some(index) => {
                    self.full[index].own_deadline = None;
                    self.step(now, index, Input::Forget(term));
                }
                None => {
                    self.bare.remove(&ticket);
                }
            },
            RunnerOrder::Prepare { ticket, name } => {
                if let Some(index) = self.find(ticket, &name) {
                    self.full[index].checks.hurry(now);
                    self.step(now, index, Input::Prepare);
                }
            }
            RunnerOrder::Retry { ticket } => {
                if let Some(index) = self.ids.get(&ticket).copied() {
                    let input = match self.full[index].next {
                        Some(_) => Input::Reconfigure,
                        None => Input::Retry,
                    };
                    self.step(now, index, input);
                }
            }
            RunnerOrder::Lease { deadline } => self.renewed(deadline),
            RunnerOrder::TicketLease { ticket, name, deadline } => {
                if let Some(index) = self.find(ticket, &name) {
                    self.full[index].own_deadline = Some(deadline);
                    self.publish_lease(index);
                    self.guard.pin(guard::ticket(ticket), guard::at(deadline));
                    self.renew_endpoints();
                }
            }
            RunnerOrder::Session(session) => {
                self.session = session;
                self.told = None;
                self.tell_readiness();
            }
            RunnerOrder::Policies(policies) => {
                self.protection.ledger = policies;
                self.retell_readiness();
            }
            RunnerOrder::KnownTickets(tickets) => {
                for (ticket, name) in &tickets {
                    self.find(*ticket, name);
                }
                let known: BTreeSet<TicketId> = tickets.into_iter().map(|(id, _)| id).collect();
                self.bare.retain(|id, b| b.up || known.contains(id));
                self.tell_readiness();
            }
        }
    }

    /// The ticket of this name, which from now on has this number.
    fn find(&mut self, id: TicketId, name: &str) -> Option<usize> {
        if let Some(index) = self.ids.get(&id) {
            return Some(*index);
        }
        let index = *self.names.get(name)?;
        if let Some(old) = self.full[index].id.replace(id) {
            self.ids.remove(&old); // made anew under the same name
        }
        self.ids.insert(id, index);
        Some(index)
    }

    fn run_bare(&mut self, ticket: TicketId, term: Term) {
        let bare = self.bare.entry(ticket).or_default();
        if term < bare.term || (bare.up && term == bare.term) {
            return;
        }
        *bare = Bare { term, up: true };
        self.tell(RunnerEvent::Started { ticket, term, took: std::time::Duration::ZERO });
    }

    fn stop_bare(&mut self, ticket: TicketId, term: Term) {
        let bare = self.bare.entry(ticket).or_default();
        if term < bare.term {
            return;
        }
        *bare = Bare { term, up: false };
        self.tell(RunnerEvent::Stopped { ticket, term, took: std::time::Duration::ZERO });
    }

    // ---- machines -----------------------------------------------------------------------------

    pub(super) fn step(&mut self, now: HolderTime, index: usize, input: Input) {
        let stop_at = self.stop_at(index);
        self.full[index].machine.set_lease(stop_at);
        self.full[index].machine.step(now, input);
        self.touched.insert(index);
    }

    fn done(&mut self, done: Done) {
        let now = clock::now();
        match done {
            Done::Acted { ticket, part, serial, verdict } => {
                self.acted(now, ticket, part, serial, verdict);
                if self.classify_resources(ticket) {
                    self.retell_readiness();
                }
            }
            Done::Asked { ticket, check, said } => {
                self.full[ticket].checks.answered(now, check, said);
                self.touched.insert(ticket);
                self.tell_readiness();
            }
            Done::Named { ticket, term, outcome } => self.named(now, ticket, term, outcome),
            Done::Followed { ticket, term, seen } => self.followed(ticket, term, &seen),
            Done::Settled { ticket } => {
                self.scan_wanted.insert(self.full[ticket].setting.name.clone());
            }
            Done::Processes(found) => self.processes(&found),
            Done::Pong => self.pong(),
            Done::Prolonged(said) => self.prolonged(said),
            Done::Looked(found) => self.looked(now, *found),
            Done::TakenBack { ticket, done } => self.taken_back(ticket, done),
        }
    }

    fn guard_news(&mut self, news: News) {
        let now = clock::now();
        match news {
            News::Armed { ticket, term } => {
                if let Some(index) = self.ids.get(&TicketId(ticket.0)) {
                    self.step(now, *index, Input::Armed(Term(term.0)));
                }
            }
            News::Refused { ticket, why } => {
                if let Some(index) = self.ids.get(&TicketId(ticket.0)) {
                    self.step(now, *index, Input::Hopeless(why));
                }
            }
            News::Acted { ticket, what } => {
                if let Some(index) = self.ids.get(&TicketId(ticket.0)).copied() {
                    self.note(index, None, what);
                    self.step(now, index, Input::Disturbed);
                }
            }
            News::Lost(why) => {
                self.tell(RunnerEvent::GuardLost(why));
                for index in 0..self.full.len() {
                    self.step(now, index, Input::GuardLost);
                }
                self.tell_readiness();
            }
            News::Back => {
                self.tell(RunnerEvent::GuardBack);
                self.tell_readiness();
            }
        }
    }

    // ---- settings -----------------------------------------------------------------------------

    /// Applies settings. New tickets are probed, and existing ones change once nothing of them
    /// runs.
    fn settle(&mut self, tickets: &[TicketConfig]) {
        let now = clock::now();
        let guard = self.guard.is_on();
        let mut seen = BTreeSet::new();
        let is_clustered = self.backend.is_clustered();
        let has_work = |t: &&TicketConfig| is_clustered || Setting::has_work(t);
        self.protection.file.clear();
        for ticket in tickets.iter().filter(has_work) {
            self.protection.file.insert(ticket.name.clone(), ticket.clone());
            let setting = Setting::new(ticket, &self.timing, guard, &*self.backend);
            seen.insert(setting.name.clone());
            match self.names.get(&setting.name).copied() {
                Some(index) => {
                    let same = setting == self.full[index].read;
                    self.full[index].next = (!same).then_some(setting);
                    self.touched.insert(index);
                }
                None => self.add(now, setting),
            }
        }
        for index in 0..self.full.len() {
            if !seen.contains(&self.full[index].setting.name) {
                let nothing = Setting::nothing(&self.full[index].setting.name);
                self.full[index].next = Some(nothing); // it left the file
                self.touched.insert(index);
            }
        }
        // Only at this level, because it allows guesses at the passwords among the parameters.
        tracing::trace!("the settings have the fingerprint {:016x}", self.fingerprint(&seen));
    }

    /// A hash of all settings with which these tickets would start next.
    fn fingerprint(&self, tickets: &BTreeSet<String>) -> u64 {
        let tickets = tickets.iter().map(|name| &self.full[self.names[name]]);
        let settings: Vec<_> = tickets.map(|t| t.next.as_ref().unwrap_or(&t.read)).collect();
        let mut hasher = DefaultHasher::new();
        format!("{:?}", (settings, self.executor.settings(), self.timing)).hash(&mut hasher);
        hasher.finish()
    }

    pub(super) fn add(&mut self, now: HolderTime, mut setting: Setting) {
        let read = setting.clone();
        let forbidden = self.endpoints.prepare(&setting);
        setting.plan.forbidden = setting.plan.forbidden.take().or(forbidden);
        self.units_changed = true;
        let index = self.full.len();
        let grace = self.grace.max(now);
        self.full.push(Full {
            machine: Machine::new(setting.plan.clone(), now, grace),
            checks: Checks::new(&setting, now),
            cancels: setting.specs.iter().map(|_| None).collect(),
            next: None,
            id: None,
            own_deadline: None,
            announce: Vec::new(),
            dns: Names::default(),
            due: None,
            acted_at: now,
            setting,
            read,
        });
        self.names.insert(self.full[index].setting.name.clone(), index);
        self.classify_resources(index);
        self.touched.insert(index);
    }

    /// New settings come into force where nothing runs.
    pub(super) fn exchange(&mut self, now: HolderTime, index: usize) {
        let full = &mut self.full[index];
        if !full.machine.at_rest() {
            return;
        }
        let Some(mut setting) = full.next.take() else {
            return full.machine.resume(now);
        };
        full.read = setting.clone();
        let gone = std::mem::take(&mut full.setting.routes);
        let address = full.setting.address.take().map(|address| address.ip);
        self.forget_names(index); // what is ready writes what the old settings say
        let others = self.full.iter().flat_map(|full| &full.setting.routes);
        self.endpoints.leave(&gone, &others.chain(&setting.routes).collect::<Vec<_>>());
        let others = self.full.iter().filter_map(|full| full.setting.address.as_ref());
        let used = others.chain(&setting.address).any(|used| Some(used.ip) == address);
        if let Some(address) = address.filter(|_| !used) {
            self.endpoints.unguard(address);
        }
        let forbidden = self.endpoints.prepare(&setting);
        setting.plan.forbidden = setting.plan.forbidden.take().or(forbidden);
        let full = &mut self.full[index];
        full.machine.replace(setting.plan.clone());
        full.checks = Checks::new(&setting, now);
        full.cancels = setting.specs.iter().map(|_| None).collect();
        full.setting = setting;
        full.machine.resume(now);
        // A new resource may run already, and a standby never probes one that has no monitor.
        self.step(now, index, Input::Prepare);
        self.classify_resources(index);
        self.units_changed = true;
        self.note(index, None, "new settings are in force");
        self.tell_readiness();
    }
}
