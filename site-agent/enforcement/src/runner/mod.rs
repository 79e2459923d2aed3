//! One ticket on this node, as a state machine without clock, I/O or logging.
//!
//! It takes the holder's orders and the results of actions, and says what to do next. It works
//! towards a *goal* instead of following a script. After every input, it compares the actual state
//! with the desired one (`reconcile`). So a newer order supersedes an older one at any point, and a
//! repeated order has no further effect. This prevents two failures: reporting `Stopped` while
//! something still runs, and a start that slips in after a stop.
//!
//! To go up, it arms the guard, starts the resources in the listed order, opens the endpoints
//! (address, route, names) and reports `Started`. To go down, it first cancels any start under way.
//! Then it shuts the endpoints, stops the resources in reverse order, withdraws the route, disarms
//! the guard and reports `Stopped`.
//!
//! Invariants (the tests check them after every step):
//! - `one-action`: a resource has at most one action at a time (so no monitor beside a stop).
//! - `stopped-means-stopped` (R17): `Stopped` only when every resource was confirmed not running
//!   and the endpoints were confirmed shut. After a failed stop, only a successful stop confirms.
//! - `no-start-without-order` (R13): a start only while the goal is up, and only once the guard
//!   has acknowledged the ticket's term, where there is a guard.
//! - `terms-grow` (R18): an order with a lower term than one seen changes nothing.

mod next;
mod part;
mod retry;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

pub use part::{Action, Part, PartPlan, PartState, Verdict};

use crate::limits::{PROBE_FRESH, STOP_RETRY, STOP_RETRY_LATE};
use crate::mutants::{Bug, is_active};

tierce_ticket::keywords! {
    /// What the resources of a ticket are doing on this node.
    #[derive(Default)]
    pub enum RunPhase {
        /// They are being probed.
        #[default]
        Looking = "looking",
        /// They are being started.
        Starting = "starting",
        /// All of them have started.
        Running = "running",
        /// The runner has given up starting them.
        Failed = "failed",
        /// They are being stopped.
        Stopping = "stopping",
        /// A stop has failed.
        StopFailed = "stop-failed",
        /// All of them are confirmed to be stopped.
        Stopped = "stopped",
    }
}

/// What the machine has to know of the ticket's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Resources in order of start.
    pub parts: Vec<PartPlan>,
    /// The names of the parts whose stop timeout the operator has set.
    pub explicit_stop_timeouts: Vec<String>,
    /// Whether there is an address, a route or a name to open.
    pub endpoints: bool,
    /// Whether the node guard has to know the ticket before anything starts.
    pub guarded: bool,
    /// Why nothing may be started with these settings, if so.
    pub forbidden: Option<String>,
    /// B of this ticket: from `by` until the last resort.
    pub stop_budget: Duration,
}

/// What may happen.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Input {
    /// Dependents may run.
    Run(Term),
    /// Like `Run`, while new settings are pending. If nothing runs, they are applied first.
    RunReconfigured(Term),
    /// Dependents must stop; the guard steps in at `by`.
    Stop { term: Term, by: HolderTime },
    /// Like `Stop`, but each resource has its own timeout for as long as the lease is renewed.
    PlannedStop { term: Term, by: HolderTime },
    /// The ticket is not this site's any more.
    Forget(Term),
    /// This site is named as successor.
    Prepare,
    /// A start that was given up is tried again.
    Retry,
    /// Like `Retry`, with new settings. Everything stops first, so that they can be applied.
    Reconfigure,
    /// An action ended.
    Acted { part: usize, serial: u64, verdict: Verdict },
    /// The endpoints are open, or why not.
    Opened { serial: u64, outcome: Result<(), String> },
    /// The ticket cannot be held here: its endpoints belong to another holder, or the guard refuses
    /// it.
    Hopeless(String),
    /// The endpoints are shut, or why that is not known.
    Shut { serial: u64, outcome: Result<(), String> },
    /// The guard has acknowledged this term.
    Armed(Term),
    /// There is no guard at present.
    GuardLost,
    /// Somebody else has acted on what runs here: the guard, or a person.
    Disturbed,
    /// Time passed.
    Tick,
}

/// What the driver has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Effect {
    /// Begin an action; its end comes back as [`Input::Acted`] with this serial, always.
    Act { part: usize, serial: u64, action: Action, timeout: Duration, term: Term },
    /// Kill the action that is under way; its end still comes back.
    Cancel { part: usize },
    /// Open the endpoints under this term.
    Open { serial: u64, term: Term },
    /// Shut them; an opening under way is cancelled first.
    Shut { serial: u64 },
    /// Withdraw the route.
    Withdraw,
    /// Arm the guard for the ticket under this term.
    Arm(Term),
    /// Disarm the guard.
    Disarm(Term),
    /// Tell the agent.
    Tell(Telling),
}

/// What the agent is told.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Telling {
    /// Everything runs and the endpoints are open.
    Started { term: Term, took: Duration },
    /// It does not, and will not without a new order.
    StartFailed { term: Term, why: String },
    /// Nothing runs, confirmed.
    Stopped { term: Term, took: Duration },
    /// Something may still run; it is being tried further.
    StopFailed { term: Term, why: String },
    /// A stop that nobody had ordered has failed before, and has worked now.
    StopRecovered,
    /// A line for the history.
    Note { part: usize, what: String },
}

/// The desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    /// After the agent starts, running resources are left alone until then, so an order can adopt
    /// them.
    Unknown { until: HolderTime },
    /// Everything runs.
    Up,
    /// Nothing runs. `ordered`: the holder waits to hear it.
    Down { reset_at: HolderTime, ordered: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Unknown,
    Shut,
    Opening { serial: u64, term: Term },
    Open { term: Term },
    Shutting { serial: u64 },
    ShutFailed { retry_at: HolderTime },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watch {
    Off,
    Asked(Term),
    Armed(Term),
}

/// The state machine. See the module text.
#[derive(Debug)]
pub struct Machine {
    plan: Plan,
    parts: Vec<Part>,
    goal: Goal,
    term: Term,
    endpoint: Endpoint,
    watch: Watch,
    /// When the order in force came.
    since: HolderTime,
    /// The goal was reached and told.
    told: bool,
    /// Why the start was abandoned. Only a new order or a retry clears it.
    gave_up: Option<String>,
    /// `Run` is still in force: the goal is down only until the settings are exchanged.
    reconfiguring: bool,
    /// When the lease requires a stop to begin: D − W − B.
    stop_at: HolderTime,
    /// The last stop was planned, and the lease has not run out since it began.
    planned: bool,
    /// Why the stop under way has failed, if it has.
    stop_error: Option<String>,
    /// A failed stop was told; and again when the last resort was due.
    stop_failures_told: u8,
    serial: u64,
    effects: VecDeque<Effect>,
}

impl Machine {
    /// A ticket of which nothing is known; what runs is stopped at `until` unless an order comes.
    pub fn new(plan: Plan, now: HolderTime, until: HolderTime) -> Self {
        let parts = plan.parts.iter().map(|_| Part::default()).collect();
        let endpoint = if plan.endpoints { Endpoint::Unknown } else { Endpoint::Shut };
        let mut machine = Self {
            plan,
            parts,
            goal: Goal::Unknown { until },
            term: Term(0),
            endpoint,
            watch: Watch::Off,
            since: now,
            told: false,
            gave_up: None,
            reconfiguring: false,
            stop_at: HolderTime::default(),
            planned: false,
            stop_error: None,
            stop_failures_told: 0,
            serial: 0,
            effects: VecDeque::new(),
        };
        machine.reconcile(now);
        machine
    }

    /// The newest term seen.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The resources, in order of start.
    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// Whether nothing runs and nothing is under way: settings may be exchanged.
    pub fn at_rest(&self) -> bool {
        let idle = |p: &Part| p.busy.is_none();
        matches!(self.goal, Goal::Down { .. }) && self.told && self.parts.iter().all(idle)
    }

    /// Whether the ticket is wanted up, so that its lease and endpoints are kept.
    pub fn wanted_up(&self) -> bool {
        self.goal == Goal::Up
    }

    /// Whether the guard has acknowledged the term in force.
    pub fn armed(&self) -> bool {
        self.watch == Watch::Armed(self.term)
    }

    /// Whether the endpoints are open.
    pub fn open(&self) -> bool {
        matches!(self.endpoint, Endpoint::Open { .. })
    }

    /// A word for status.
    pub fn phase(&self) -> RunPhase {
        match (&self.goal, self.told, &self.gave_up) {
            (Goal::Unknown { .. }, ..) => RunPhase::Looking,
            (Goal::Up, _, Some(_)) => RunPhase::Failed,
            (Goal::Up, true, None) => RunPhase::Running,
            (Goal::Up, false, None) => RunPhase::Starting,
            (Goal::Down { .. }, true, _) => RunPhase::Stopped,
            (Goal::Down { .. }, false, _) if self.stop_failures_told > 0 => RunPhase::StopFailed,
            (Goal::Down { .. }, false, _) => RunPhase::Stopping,
        }
    }

    /// Why it does not start, does not stop, or would not start, if so.
    pub fn trouble(&self) -> Option<&str> {
        match self.goal {
            Goal::Down { .. } if self.told => self.parts.iter().find_map(|p| p.unfit.as_deref()),
            Goal::Down { .. } => self.stop_error.as_deref(),
            _ => self.gave_up.as_deref(),
        }
    }

    /// Exchanges the settings of a ticket at rest.
    pub fn replace(&mut self, plan: Plan) {
        assert!(self.at_rest(), "settings are exchanged only while nothing runs");
        self.parts = plan.parts.iter().map(|_| Part::default()).collect();
        self.endpoint = if plan.endpoints { Endpoint::Unknown } else { Endpoint::Shut };
        self.plan = plan;
    }

    /// The next thing to do, oldest first.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Input::Tick`] is wanted at the latest.
    pub fn poll_deadline(&self) -> Option<HolderTime> {
        let retries = self.parts.iter().filter(|p| p.busy.is_none()).filter_map(|p| p.retry_at);
        match &self.goal {
            Goal::Unknown { until } => Some(*until),
            Goal::Up if self.gave_up.is_some() => None,
            Goal::Up => {
                let due = |(p, plan): (&Part, &PartPlan)| p.monitor_due(plan);
                self.parts.iter().zip(&self.plan.parts).filter_map(due).chain(retries).min()
            }
            Goal::Down { .. } if self.told => {
                let due = |(p, plan): (&Part, &PartPlan)| p.probe_due(plan);
                self.parts.iter().zip(&self.plan.parts).filter_map(due).min()
            }
            Goal::Down { reset_at, .. } => {
                let endpoint = match self.endpoint {
                    Endpoint::ShutFailed { retry_at } => Some(retry_at),
                    _ => None,
                };
                let late = (self.stop_failures_told < 2).then_some(*reset_at);
                let lapse = self.planned.then_some(self.stop_at);
                retries.chain(endpoint).chain(late).chain(lapse).min()
            }
        }
    }

    /// Hands one input over. Effects are drained by [`Self::poll_effect`] after every step.
    pub fn step(&mut self, now: HolderTime, input: Input) {
        match input {
            Input::Run(term) => self.run(now, term),
            Input::Stop { term, by } => self.stop(now, term, by, false),
            Input::PlannedStop { term, by } => self.stop(now, term, by, now < self.stop_at),
            Input::Forget(term) => {
                if term >= self.term && (self.needs_lease() || self.reconfiguring) {
                    self.go_down(now, now, true); // a ticket that is not ours has no lease
                }
            }
            Input::Prepare => self.prepare(now),
            Input::RunReconfigured(term) => self.run_reconfigured(now, term),
            Input::Retry => self.retry(now),
            Input::Reconfigure => self.reconfigure(now),
            Input::Acted { part, serial, verdict } => self.acted(now, part, serial, verdict),
            Input::Opened { serial, outcome } => self.opened(serial, outcome),
            Input::Hopeless(why) => {
                if self.goal == Goal::Up {
                    self.give_up(why);
                }
            }
            Input::Shut { serial, outcome } => self.shut(now, serial, outcome),
            Input::Armed(term) => {
                if self.watch == Watch::Asked(term) {
                    self.watch = Watch::Armed(term);
                }
            }
            Input::GuardLost => self.watch = Watch::Off,
            Input::Disturbed => {
                self.watch = Watch::Off;
                for part in &mut self.parts {
                    part.forget();
                }
                if self.plan.endpoints
                    && matches!(self.endpoint, Endpoint::Open { .. } | Endpoint::Shut)
                {
                    self.endpoint = Endpoint::Unknown;
                }
                self.told &= !self.wanted_up(); // up has to be reached, and told, again
            }
            Input::Tick => {}
        }
        self.reconcile(now);
    }

    // ---- orders -------------------------------------------------------------------------------

    fn run(&mut self, now: HolderTime, term: Term) {
        let same = term == self.term && self.gave_up.is_none();
        if term < self.term || (same && self.goal == Goal::Up) {
            return;
        }
        if !self.wanted_up() {
            for part in &mut self.parts {
                part.begin(now, PROBE_FRESH);
            }
        }
        self.goal = Goal::Up;
        self.reconfiguring = false;
        self.term = term;
        self.gave_up = None;
        self.told = false;
        self.since = now;
    }

    /// Probes ahead of the grant, so that the start need not.
    fn prepare(&mut self, now: HolderTime) {
        if !self.at_rest() {
            return;
        }
        for index in 0..self.parts.len() {
            self.act(now, index, Action::Probe);
        }
    }

    // ---- results ------------------------------------------------------------------------------

    fn acted(&mut self, now: HolderTime, index: usize, serial: u64, verdict: Verdict) {
        let Some(part) = self.parts.get_mut(index) else { return };
        let Some(busy) = part.busy.take_if(|busy| busy.serial == serial) else { return };
        part.retry_at = None;
        part.last = verdict.words(busy.action);
        let mut failure = None;
        let standby = self.told && matches!(self.goal, Goal::Down { .. });
        let known_unfit = standby && part.unfit.is_some() && part.state == PartState::Stopped;
        part.unfit = match (busy.action, &verdict) {
            (Action::Probe, Verdict::Unusable(why) | Verdict::Failed { why, .. }) => {
                Some(format!("the probe of {} fails: {why}", self.plan.parts[index].name))
            }
            (Action::Probe, Verdict::Ok) if standby => {
                Some(format!("{} ran there without a ticket", self.plan.parts[index].name))
            }
            (Action::Stop, _) => part.unfit.take(),
            _ => None,
        };
        match (busy.action, verdict) {
            // It was stopped after the first failure: another stop would cure nothing.
            (Action::Probe, Verdict::Failed { .. }) if known_unfit => part.seen_at = now,
            (Action::Probe | Action::Monitor, Verdict::Ok) => part.seen_running(now),
            (Action::Probe, Verdict::NotRunning) | (_, Verdict::Unusable(_)) => {
                part.seen_stopped(now);
            }
            (Action::Start, Verdict::Ok) => {
                part.seen_running(now);
                self.note(index, "started");
            }
            (Action::Drain, Verdict::Ok) => part.drained = true,
            (Action::Stop | Action::Drain, Verdict::Ok | Verdict::NotRunning) => {
                part.seen_stopped(now);
                self.note(index, "stopped");
            }
            (Action::Probe, Verdict::Failed { why, .. }) => {
                part.state = PartState::Failed;
                failure = Some((why, false));
            }
            (Action::Monitor, Verdict::NotRunning) => {
                part.state = PartState::Failed;
                failure = Some(("it is not running".to_owned(), false));
            }
            (Action::Start, Verdict::NotRunning) => {
                part.state = PartState::Failed;
                failure = Some(("start ended without it running".to_owned(), false));
            }
            (Action::Monitor | Action::Start, Verdict::Failed { why, fatal }) => {
                part.state = PartState::Failed;
                failure = Some((why, fatal));
            }
            (Action::Stop, Verdict::Cancelled) if busy.cancelled && !part.drained => {
                part.state = PartState::Failed;
                failure = Some(("the lease has ended before the stop".to_owned(), true));
            }
            (Action::Stop, Verdict::Failed { .. }) if is_active(Bug::FailedStopCounts) => {
                part.seen_stopped(now);
            }
            (Action::Stop | Action::Drain, Verdict::Failed { why, .. }) => {
                part.state = PartState::Failed;
                failure = Some((why, true));
            }
            (_, Verdict::Lingering) => part.state = PartState::Lingering,
            (Action::Monitor, Verdict::Cancelled) => {}
            (_, Verdict::Cancelled) => part.state = PartState::Unknown,
        }
        if let Some((why, fatal)) = failure {
            self.part_failed(now, index, busy.action, &why, fatal);
        }
        let runs = !matches!(self.parts[index].state, PartState::Stopped | PartState::Unknown);
        if runs && self.told && matches!(self.goal, Goal::Down { .. }) {
            self.note(index, "runs without a ticket: it is stopped");
            self.go_down(now, now, false);
        }
    }

    fn part_failed(
        &mut self,
        now: HolderTime,
        index: usize,
        action: Action,
        why: &str,
        fatal: bool,
    ) {
        let plan = &self.plan.parts[index];
        let (name, restarts) = (plan.name.clone(), plan.restarts);
        let part = &mut self.parts[index];
        part.failures += 1;
        self.note(index, &format!("{action} failed: {why}"));
        match (&self.goal, action) {
            (Goal::Down { reset_at, .. }, Action::Stop | Action::Drain) => {
                let part = &mut self.parts[index];
                let late_at = if self.planned { self.since + STOP_RETRY_LATE } else { *reset_at };
                let late = part.stop_failed && now >= late_at;
                part.retry_at = Some(now + if late { STOP_RETRY_LATE } else { STOP_RETRY });
                part.stop_failed = true;
                let error = format!("{name} does not stop: {why}");
                self.stop_failed(&error);
                // Status follows one resource only, because the ledger records each change.
                let is_blocking = |p: &Part| p.stop_failed && p.state != PartState::Stopped;
                if self.parts.iter().rposition(is_blocking) == Some(index) {
                    self.stop_error = Some(error);
                }
            }
            (Goal::Up, Action::Stop | Action::Drain) => {
                self.give_up(format!("{name} failed and does not stop: {why}"));
            }
            (Goal::Up, Action::Probe | Action::Start | Action::Monitor) => {
                let part = &mut self.parts[index];
                part.restarts += 1;
                part.failed_at = Some(now);
                if fatal || part.restarts > restarts {
                    self.give_up(format!("the {action} of {name} failed: {why}"));
                } else {
                    // Later resources depend on this one, so stop them all first.
                    for part in &mut self.parts[index..] {
                        part.redo |= part.state != PartState::Stopped;
                    }
                }
            }
            _ => {}
        }
    }

    fn opened(&mut self, serial: u64, outcome: Result<(), String>) {
        let Endpoint::Opening { serial: asked, term } = self.endpoint else { return };
        if asked != serial {
            return;
        }
        match outcome {
            Ok(()) => self.endpoint = Endpoint::Open { term },
            Err(why) => {
                self.endpoint = Endpoint::Unknown; // half open is not shut
                if self.goal == Goal::Up {
                    self.give_up(format!("the service address did not open: {why}"));
                }
            }
        }
    }

    fn shut(&mut self, now: HolderTime, serial: u64, outcome: Result<(), String>) {
        if self.endpoint != (Endpoint::Shutting { serial }) {
            return;
        }
        match outcome {
            Ok(()) => self.endpoint = Endpoint::Shut,
            Err(why) => {
                self.endpoint = Endpoint::ShutFailed { retry_at: now + STOP_RETRY };
                if matches!(self.goal, Goal::Down { .. }) {
                    self.stop_failed(&format!(
                        "the service address is not known to be shut: {why}"
                    ));
                }
            }
        }
    }

    // ---- small steps --------------------------------------------------------------------------

    /// Begins an action, unless one is under way (`one-action`).
    fn act(&mut self, now: HolderTime, index: usize, action: Action) {
        if self.parts[index].busy.is_some() {
            return;
        }
        if action == Action::Start {
            assert_eq!(self.goal, Goal::Up, "no-start-without-order (R13)");
            assert!(!self.plan.guarded || self.armed(), "no-start-without-order: guard");
        }
        let plan = &self.plan.parts[index];
        let (timeout, needs_renewal) = match action {
            Action::Start => (plan.start_timeout, false),
            Action::Stop | Action::Drain => self.stop_timeout(now, index),
            Action::Probe | Action::Monitor => (plan.monitor_timeout, false),
        };
        let serial = self.next_serial();
        let part = &mut self.parts[index];
        part.busy = Some(part::Busy { action, serial, needs_renewal, cancelled: false });
        if action == Action::Start || action.is_stop() {
            part.state = PartState::Unknown; // from here on it may be either
        }
        let term = self.term;
        self.effects.push_back(Effect::Act { part: index, serial, action, timeout, term });
    }

    fn cancel(&mut self, index: usize) {
        if let Some(busy) = &mut self.parts[index].busy
            && !busy.cancelled
        {
            busy.cancelled = true;
            self.effects.push_back(Effect::Cancel { part: index });
        }
    }

    fn give_up(&mut self, why: String) {
        let term = self.term;
        self.gave_up = Some(why.clone());
        self.tell(Telling::StartFailed { term, why });
    }

    fn stop_failed(&mut self, why: &str) {
        if self.stop_failures_told == 0 {
            self.stop_failures_told = 1;
            self.stop_error = Some(why.to_owned());
            self.tell(Telling::StopFailed { term: self.term, why: why.to_owned() });
        }
    }

    fn note(&mut self, part: usize, what: &str) {
        self.tell(Telling::Note { part, what: what.to_owned() });
    }

    fn tell(&mut self, telling: Telling) {
        self.effects.push_back(Effect::Tell(telling));
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}
