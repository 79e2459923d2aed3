//! The agent's main loop. It connects the member, which decides, to the runner, which acts.
//!
//! The holder's orders go to the runner, and the runner's results go to the member. Decisions go
//! into the history. A failure produces an alarm and a dump of the flight recorder. The loop never
//! waits for anything slow: commands to the ledger run in their own tasks.
//!
//! Reading order:
//! - `start`: starts the parts in order.
//! - This file: the loop.
//! - `orders`: holder → runner → member.
//! - `decided`: what the ledger's entries mean for this site.
//! - `tickets`: the tickets in the file.
//! - `standby`, `uplink`, `report_listener` and `follow`: a site of many nodes.
//! - `power`: switches off other sites' machines.
//! - `copies`: this site's copies of the tickets' data.
//! - `boot`: what a machine with a root ticket waits for.
//! - `failed`: hands over what this site cannot serve.
//! - `publish`: tells the other sites about faults.
//! - `trouble`: alarms and dumps.
//! - `losses`: many tickets lost at once.
//! - `leave`: how the agent ends.

mod boot;
mod certificate;
mod copies;
mod decided;
mod failed;
mod follow;
mod former;
mod freeze;
mod leave;
mod losses;
mod orders;
mod power;
mod publish;
mod report_listener;
mod standby;
mod start;
mod tickets;
mod trouble;
mod uplink;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{
    SigHandler,
    Signal::{SIGHUP, SIGINT, SIGTERM},
};
use tierce_config::Config;
use tierce_member::MemberEvent;
use tierce_ticket::ids::{LogIndex, MemberName, Term, TicketId};
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tierce_trace::Redactor;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, sleep_until, timeout};

use crate::backend::{AgentRole, SiteBackend};
use crate::limits::{FILES_AGAIN, GATHER, LOOK_AROUND, OWN_COMMANDS};
use crate::report::redactor;
use crate::runner::RunnerEvent;
use crate::shared::{InForce, LoopRequest, Shared};
pub(crate) use start::{StartError, lock};

/// The wait before an input is retried after the member's queue was full.
const GIVE_AGAIN: Duration = Duration::from_millis(5);

/// How the loop ends.
enum End {
    /// Everything was given up, or nothing had to be.
    InOrder,
    /// At once: the services are left to the guard.
    AtOnce { asked: bool },
    /// The member cannot go on (R6).
    Fatal(String),
    /// Another node acts for the site, or will.
    Moved(String),
}

/// What comes after the end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum After {
    /// The process ends.
    Exit(ExitCode),
    /// It begins anew, and waits for its next turn.
    Again,
}

/// The agent; see the module.
struct Agent {
    shared: Arc<Shared>,
    member_events: mpsc::Receiver<MemberEvent>,
    runner_events: mpsc::Receiver<RunnerEvent>,
    requests: mpsc::Receiver<LoopRequest>,
    /// Lease times that the runner keeps to.
    timing: Timing,
    /// When to compare the files again, while this file's lease times are not in force.
    files_at: Instant,
    /// Entries up to this index were decided before this agent started.
    known: LogIndex,
    /// Grants that an operator asked for, and whose result must be reported.
    owed: BTreeMap<TicketId, Term>,
    /// The sites from which tickets were moved here, until they run.
    moved_from: BTreeMap<TicketId, MemberName>,
    /// The tickets that the runner would start with loss policy freeze.
    frozen: BTreeSet<String>,
    /// The orders to run that are in force, but that the runner has not got (see `freeze`).
    refused_starts: BTreeMap<TicketId, Term>,
    /// When the runner hears of changed tickets and sessions.
    refresh_at: Option<Instant>,
    /// How long the last refresh took. A slow one delays the next.
    refresh_cost: Duration,
    /// The file's tickets are to be compared with the registry's.
    sync_due: bool,
    syncing: Arc<AtomicBool>,
    sync_again: Arc<AtomicBool>,
    /// Policy differences that were reported.
    differing: Arc<std::sync::Mutex<BTreeSet<String>>>,
    /// Tickets that were lost just now, and when that is told.
    losses: losses::Losses,
    losses_at: Option<Instant>,
    /// Reasons for copies of the recorder.
    dumps: mpsc::Sender<String>,
    /// Inputs that did not fit into the member's queue.
    ungiven: VecDeque<Input>,
    own_commands: Arc<Semaphore>,
    /// D as last told.
    deadline: HolderTime,
    leave_by: Option<Instant>,
    /// A session was open since this agent began.
    has_session: bool,
    certificate_looked: Option<Instant>,
    /// When to fetch the authority's revocation list next.
    revocations_at: Instant,
    /// Fence devices of other sites.
    devices: Vec<power::Devices>,
    /// Removes secrets from reasons that other members read. It holds every ticket's name, so it is
    /// cloned only when there is a reason to redact.
    redactor: Arc<Redactor>,
    /// This agent's turn, at a site of many nodes.
    turn: Option<standby::Acting>,
}

/// The signals that are heard.
struct Signals {
    term: Signal,
    int: Signal,
    hup: Signal,
}

/// How long a signal may take to get from its handler to the listener.
const UNDER_WAY: Duration = Duration::from_millis(20);

enum Heard {
    End,
    Reload,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            hup: signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> Heard {
        tokio::select! {
            _ = self.term.recv() => Heard::End,
            _ = self.int.recv() => Heard::End,
            _ = self.hup.recv() => Heard::Reload,
        }
    }

    /// Call this before the process restarts itself and rereads its file. Returns true if it was
    /// told to end instead. From now on, such a signal ends it at once.
    async fn end_instead(mut self) -> bool {
        for (signal, handler) in [
            (SIGTERM, SigHandler::SigDfl),
            (SIGINT, SigHandler::SigDfl),
            (SIGHUP, SigHandler::SigIgn),
        ] {
            // SAFETY: neither handler runs any code of this process.
            let _ = unsafe { nix::sys::signal::signal(signal, handler) };
        }
        while let Ok(heard) = timeout(UNDER_WAY, self.next()).await {
            if let Heard::End = heard {
                return true;
            }
        }
        false
    }
}

/// Runs the agent until it ends. The caller holds the lock on the data directory.
pub(crate) async fn run(
    backend: Arc<dyn SiteBackend>,
    config: Config,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
) -> Result<After, StartError> {
    let mut signals = Signals::new().map_err(StartError::io("listening for signals"))?;
    if backend.is_clustered() {
        start::certified(&config)?;
    }
    let in_force = InForce::new(config.clone());
    let turn = match backend.agent_role() {
        AgentRole::Elected(socket) => {
            copies::node::start(&in_force, socket)?;
            match standby::wait(&backend, &in_force, &path, socket, &mut signals).await? {
                Some(turn) => {
                    in_force.set(start::newest(Config::clone(&in_force.get()), &path));
                    Some(turn)
                }
                None => return Ok(After::Exit(ExitCode::SUCCESS)),
            }
        }
        AgentRole::Follower => {
            return follow::run(backend, config, path, stop_command, signals).await;
        }
        AgentRole::Permanent if start::room(&config, &mut signals).await => None,
        AgentRole::Permanent => return Ok(After::Exit(ExitCode::SUCCESS)),
    };
    drop(config);
    let mut agent = start::start(backend, in_force, path, stop_command, turn).await?;
    start::notify(&[sd_notify::NotifyState::Ready]);
    let end = agent.work(&mut signals).await;
    start::notify(&[sd_notify::NotifyState::Stopping]);
    match agent.finish(end).await {
        After::Again if signals.end_instead().await => Ok(After::Exit(ExitCode::SUCCESS)),
        after => Ok(after),
    }
}

/// Returns when the turn ends. Never returns if there is no turn.
async fn over(turn: &mut Option<standby::Acting>) -> End {
    let Some(turn) = turn else { return std::future::pending().await };
    let Some(at) = turn.ends_at else {
        return End::Moved((&mut turn.ended).await.unwrap_or_default());
    };
    let _ = tokio::time::timeout_at(at, &mut turn.ended).await;
    End::AtOnce { asked: true }
}

impl Agent {
    fn new(
        shared: Arc<Shared>,
        member_events: mpsc::Receiver<MemberEvent>,
        runner_events: mpsc::Receiver<RunnerEvent>,
        requests: mpsc::Receiver<LoopRequest>,
    ) -> Self {
        let (config, dumps) =
            (shared.config(), trouble::dumper(shared.config().data.join("dumps")));
        Self {
            timing: config.timing(),
            known: LogIndex(0),
            files_at: Instant::now(),
            shared,
            member_events,
            runner_events,
            requests,
            owed: BTreeMap::new(),
            moved_from: BTreeMap::new(),
            frozen: config.freeze_policy_tickets(),
            refused_starts: BTreeMap::new(),
            refresh_at: Some(Instant::now()),
            refresh_cost: Duration::ZERO,
            sync_due: true,
            syncing: Arc::default(),
            sync_again: Arc::default(),
            differing: Arc::default(),
            losses: losses::Losses::default(),
            losses_at: None,
            dumps,
            ungiven: VecDeque::new(),
            own_commands: Arc::new(Semaphore::new(OWN_COMMANDS)),
            deadline: HolderTime::default(),
            leave_by: None,
            has_session: false,
            certificate_looked: None,
            revocations_at: Instant::now(),
            devices: Vec::new(),
            redactor: Arc::new(redactor(&config)),
            turn: None,
        }
    }

    async fn work(&mut self, signals: &mut Signals) -> End {
        let fed = sd_notify::watchdog_enabled().map_or(LOOK_AROUND, |w| (w / 3).min(LOOK_AROUND));
        let mut tick = tokio::time::interval(fed);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let far = Instant::now() + Duration::from_hours(1);
            let again = Instant::now() + GIVE_AGAIN;
            tokio::select! {
                biased;
                heard = signals.next() => match heard {
                    // Another node goes on, with the tickets.
                    Heard::End if self.turn.is_some() => {
                        self.turn.iter_mut().for_each(standby::Acting::end_soon);
                    }
                    Heard::End if self.has_keeper() => return End::AtOnce { asked: true },
                    Heard::End if self.leave_by.is_some() => return End::AtOnce { asked: false },
                    Heard::End => self.begin_leaving(),
                    Heard::Reload => match self.reload().await {
                        Ok(text) => tracing::info!("{text}"),
                        Err(why) => self.shared.alarm(format!("the reload was refused: {why}")),
                    },
                },
                end = over(&mut self.turn) => return end,
                event = self.member_events.recv() => match event {
                    Some(MemberEvent::Fatal(why)) => return End::Fatal(why),
                    Some(event) => self.member_event(event).await,
                    None => return End::Fatal("the member's task has ended".to_owned()),
                },
                event = self.runner_events.recv() => match event {
                    Some(event) => self.runner_event(event),
                    None => return End::Fatal("the runner has ended".to_owned()),
                },
                Some(request) = self.requests.recv() => match request {
                    LoopRequest::Reload(reply) => {
                        let _ = reply.send(self.reload().await);
                    }
                    LoopRequest::Stop { release, reply } => {
                        let _ = reply.send(());
                        if !release || self.has_keeper() {
                            return End::AtOnce { asked: true };
                        }
                        self.begin_leaving();
                    }
                },
                () = sleep_until(again), if !self.ungiven.is_empty() => self.give_again(),
                () = sleep_until(self.losses_at.unwrap_or(far)), if self.losses_at.is_some() => {
                    self.tell_losses();
                }
                () = sleep_until(self.refresh_at.unwrap_or(far)), if self.refresh_at.is_some() => {
                    self.refresh().await;
                }
                _ = tick.tick() => {
                    self.feed_watchdog();
                    if let Some(end) = self.look_around().await {
                        return end;
                    }
                }
            }
        }
    }

    async fn member_event(&mut self, event: MemberEvent) {
        match event {
            MemberEvent::Order(order) => self.order(order).await,
            MemberEvent::Decided { index, wall_ms, events } => {
                self.decided(index, wall_ms, events).await;
                self.shared.tell_changed();
            }
            MemberEvent::Alarm(alarm) => self.member_alarm(&alarm),
            MemberEvent::RegistryReplaced => self.registry_replaced().await,
            MemberEvent::SwitchOff { site, sessions } => self.switch_off(site, sessions),
            MemberEvent::Reconfigured => {
                self.follow_timing().await;
                self.report_readiness(); // a new voter has not heard it yet
                self.note_sites().await;
                self.refresh_soon();
                self.look_at_revocations_soon();
                self.shared.tell_changed();
            }
            MemberEvent::SaidToBeRevoked => self.is_said_to_be_revoked(),
            MemberEvent::Leader(_) => {
                self.sync_due = true;
                self.shared.tell_changed();
            }
            MemberEvent::PeerUp { .. } | MemberEvent::PeerDown { .. } => {
                self.shared.tell_changed();
            }
            MemberEvent::Fatal(why) => tracing::error!("{why}"), // taken by the loop
        }
    }

    /// Passes an input to the member, now or when its queue has room. Never waits.
    fn give(&mut self, input: Input) {
        if !self.ungiven.is_empty() || self.shared.member.input(input.clone()).is_err() {
            // Only the newest readiness counts; results are bounded by the tickets.
            if matches!(input, Input::Readiness(_)) {
                self.ungiven.retain(|i| !matches!(i, Input::Readiness(_)));
            }
            self.ungiven.push_back(input);
        }
    }

    fn give_again(&mut self) {
        while let Some(input) = self.ungiven.pop_front() {
            if self.shared.member.input(input.clone()).is_err() {
                self.ungiven.push_front(input);
                return;
            }
        }
    }

    /// The runner hears of changed tickets and sessions shortly.
    fn refresh_soon(&mut self) {
        let distance = GATHER.max(self.refresh_cost * 10);
        self.refresh_at.get_or_insert(Instant::now() + distance);
    }

    async fn look_around(&mut self) -> Option<End> {
        if let Some(by) = self.leave_by {
            return self.has_left(by).await;
        }
        // The other sites' files may have the same lease times by now.
        if self.timing != self.shared.config().timing() && self.files_at <= Instant::now() {
            self.files_at = Instant::now() + FILES_AGAIN;
            self.sync_due = true;
        }
        if self.sync_due || self.sync_again.swap(false, Ordering::AcqRel) {
            self.sync_tickets();
        }
        self.fail_unreached().await;
        self.retry_failed();
        self.retry_refused_starts().await;
        self.offer_failed();
        self.monitor_devices();
        self.look_at_certificate();
        self.look_at_revocations();
        None
    }
}
