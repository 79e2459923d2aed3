//! Runs one transition after another, and the releases of lost tickets in parallel to them.

mod release;
mod slow;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tierce_scheduler::history::Change;
use tierce_scheduler::{Families, Job, Operation, Release, Remains, Task, Work};

use crate::graph::Graph;
use crate::limits::{LEAVING, Limits, SLACK, SLOW};
use release::Releases;
use slow::{Busy, Tail, is_owed};

/// An order that was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// The controller's inputs. Times count from any fixed moment.
#[derive(Debug)]
pub enum Input {
    /// Something has changed that none of our orders caused.
    Changed {
        /// What, in words.
        why: String,
    },
    /// A ticket is lost. The resources under it are stopped at once.
    TicketLost {
        /// Its name.
        ticket: String,
    },
    /// The answer to [`Effect::Plan`].
    Planned(Planned),
    /// The answer to an order. The operation's result is already in the CIB.
    Ended {
        /// Which order.
        call: CallId,
        /// Whether it was carried out as expected.
        ok: bool,
    },
    /// A node is gone: it answers nothing any more.
    NodeGone {
        /// Its name.
        node: String,
    },
    /// A node has joined. A fencing that was ordered before may prove the end of its last boot,
    /// which says nothing about what it runs now.
    NodeBack {
        /// Its name.
        node: String,
    },
    /// Time has passed.
    Tick,
}

/// A plan, as [`tierce_scheduler`] makes it.
#[derive(Debug, Default)]
pub struct Planned {
    /// What is to be done.
    pub jobs: Vec<Job>,
    /// The release of each ticket that was asked for.
    pub releases: Vec<(String, Release)>,
    /// How much may go on at a time.
    pub limits: Limits,
    /// When to plan again at the latest, from now on.
    pub look_again: Option<Duration>,
    /// Nodes that are not fenced, whatever the jobs say. Jobs that wait for that keep waiting.
    pub spared: BTreeSet<String>,
    /// Which resources can affect each other.
    pub families: Families,
}

/// What the driver has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Plan from the CIB as it is now, and answer with [`Input::Planned`].
    Plan {
        /// Lost tickets whose release is wanted.
        lost: Vec<String>,
        /// Why.
        why: String,
    },
    /// A node is to carry an operation out.
    Execute {
        /// The order's number.
        call: CallId,
        /// Who.
        node: String,
        /// What.
        operation: Box<Operation>,
    },
    /// A node is to end a recurring operation.
    Cancel {
        /// The order's number.
        call: CallId,
        /// Who.
        node: String,
        /// The resource's name in the history.
        rsc: String,
        /// The operation.
        task: String,
        /// Its interval, milliseconds.
        interval: u64,
    },
    /// A running operation blocks a release, so its processes must be killed. It then reports a
    /// failure.
    Interrupt {
        /// The order that is interrupted.
        call: CallId,
        /// Who carries it out.
        node: String,
    },
    /// A node is to be switched off, or let back on.
    Fence {
        /// The order's number.
        call: CallId,
        /// Whom.
        node: String,
        /// `off`, `reboot`, `on`.
        action: String,
    },
    /// A node may leave now.
    Leave {
        /// The order's number.
        call: CallId,
        /// Who.
        node: String,
    },
    /// This belongs into the CIB.
    Write(Change),
    /// Something that others want to know.
    Tell(Told),
}

/// What others want to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Told {
    /// Nothing runs under a lost ticket any more.
    Released {
        /// Its name.
        ticket: String,
    },
    /// Something under a lost ticket is still active, and we cannot stop it.
    Remains {
        /// Its name.
        ticket: String,
        /// What, and why.
        remains: Vec<Remains>,
    },
    /// An order was not answered in time.
    Late {
        /// What it was.
        what: String,
    },
    /// Fencing has failed so often that it waits for a change.
    GaveUp {
        /// Whom.
        node: String,
        /// How often it was tried.
        attempts: u32,
    },
    /// Everything that was planned is done.
    Settled,
}

/// What goes on.
#[derive(Debug)]
enum Run {
    Idle,
    Planning,
    Regular(Graph),
}

/// An order that was not answered yet.
#[derive(Debug)]
struct Call {
    /// Its job in the running graph. `None` if its graph has ended.
    job: Option<usize>,
    /// The job of the running releases.
    step: Option<usize>,
    /// Resources of other families that waited for it in its own plan. Later plans may not know.
    followers: BTreeSet<String>,
    /// The ticket whose share of the limits it uses.
    ticket: Option<String>,
    /// Who carries it out; none: whoever can fence.
    node: Option<String>,
    /// The resource and what is done to it.
    subject: Option<(String, Task)>,
    /// The operation has an interval. Its success says the opposite of a probe's.
    recurs: bool,
    what: String,
    fences: Option<(String, String)>,
    until: Duration,
    /// When it begins to count as slow. `None` if it already does.
    slow_at: Option<Duration>,
    /// A step of a release waits for its end.
    is_awaited: bool,
}

impl Call {
    /// Whether it only notifies clone instances. No plan depends on its result, and it may take as
    /// long as a promotion.
    fn only_tells(&self) -> bool {
        self.subject.as_ref().is_some_and(|(_, task)| *task == Task::Notify)
    }

    /// Whether it takes this node's power.
    fn ends_node(&self, node: &str) -> bool {
        self.fences.as_ref().is_some_and(|(of, action)| of == node && action != "on")
    }

    /// Whether the next plan waits for it. No plan waits for a fencing:
    /// a device may take minutes to fail.
    fn holds_plan(&self) -> bool {
        let fences = self.fences.as_ref().is_some_and(|(_, action)| action != "on");
        let slow = self.subject.is_some() && self.slow_at.is_none();
        !self.only_tells() && !fences && !slow
    }
}

/// See the crate.
#[derive(Debug)]
pub struct Controller {
    run: Run,
    limits: Limits,
    calls: BTreeMap<CallId, Call>,
    last_call: u64,
    /// Why the plan does not hold any more.
    stale: Option<String>,
    /// Lost tickets that are not told as released.
    lost: BTreeSet<String>,
    releases: Option<Releases>,
    /// The releases of the lost tickets have to be planned. Nothing else begins meanwhile.
    releases_due: bool,
    /// Nodes that have gone since the plan was made: nobody waits for them.
    gone: BTreeSet<String>,
    spared: BTreeSet<String>,
    look_again: Option<Duration>,
    /// Fencings that failed, since the last change.
    failed: BTreeMap<String, u32>,
    families: Families,
    /// What the running plan leaves alone.
    held: BTreeSet<Busy>,
    tails: Vec<Tail>,
    effects: VecDeque<Effect>,
}

impl Controller {
    /// A controller that starts by asking for a plan. `first` is the number of its first order, and
    /// must be greater than any earlier one. `lost` has the tickets that have not yet been reported
    /// as released.
    pub fn new(first: u64, lost: BTreeSet<String>) -> Self {
        Self {
            run: Run::Idle,
            limits: Limits::default(),
            calls: BTreeMap::new(),
            last_call: first,
            stale: Some("the controller begins".to_owned()),
            releases: None,
            releases_due: !lost.is_empty(),
            lost,
            gone: BTreeSet::new(),
            spared: BTreeSet::new(),
            look_again: None,
            failed: BTreeMap::new(),
            families: Families::default(),
            held: BTreeSet::new(),
            tails: Vec::new(),
            effects: VecDeque::new(),
        }
    }

    /// Takes an input.
    pub fn step(&mut self, now: Duration, input: Input) {
        match input {
            Input::Changed { why } => {
                self.failed.clear();
                self.all_outdated(why);
            }
            Input::TicketLost { ticket } => {
                self.lost.insert(ticket.clone());
                self.all_outdated(format!("{ticket} is lost"));
            }
            Input::Planned(planned) => self.planned(now, planned),
            Input::Ended { call, ok } => self.ended(call, ok),
            Input::NodeGone { node } => self.gone(&node),
            Input::NodeBack { node } => self.back(&node),
            Input::Tick => {}
        }
        self.expire(now);
        self.follow_releases(now);
        self.follow_slow(now);
        self.advance(now);
    }

    /// What there is to do for the driver.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to call [`Self::step`] at the latest.
    pub fn poll_deadline(&self) -> Option<Duration> {
        let next =
            |call: &Call| call.slow_at.filter(|_| self.stale.is_some()).unwrap_or(call.until);
        self.calls.values().map(next).chain(self.look_again).min()
    }

    /// Whether nothing goes on and nothing is to be planned.
    pub fn is_idle(&self) -> bool {
        matches!(self.run, Run::Idle) && self.stale.is_none() && self.calls.is_empty()
    }

    fn outdated(&mut self, why: String) {
        self.stale.get_or_insert(why);
    }

    /// The plan of the releases does not hold either.
    fn all_outdated(&mut self, why: String) {
        self.outdated(why);
        self.releases = None;
        self.releases_due = !self.lost.is_empty();
        self.calls.values_mut().for_each(|call| call.step = None);
    }

    // ---- answers ------------------------------------------------------------------------------

    fn planned(&mut self, now: Duration, planned: Planned) {
        if !matches!(self.run, Run::Planning) {
            return;
        }
        self.limits = planned.limits;
        self.spared = planned.spared;
        self.families = planned.families;
        self.gone.clear();
        self.look_again = planned.look_again.map(|after| now + after);
        if planned.releases.is_empty() {
            self.run = Run::Regular(self.hold_back(planned.jobs));
            return;
        }
        self.run = Run::Idle;
        self.outdated("a ticket was lost".to_owned());
        if !self.releases_due {
            self.begin_releases(now, planned.jobs, planned.releases);
        }
    }

    fn ended(&mut self, id: CallId, ok: bool) {
        let Some(call) = self.calls.remove(&id) else { return };
        if let Some((node, action)) = &call.fences {
            self.fenced(node, action, ok);
        }
        if !ok {
            let why = format!("{} did not end as planned", call.what);
            let beside_releases =
                call.job.is_some() && call.step.is_none() && call.fences.is_none();
            return if beside_releases { self.outdated(why) } else { self.all_outdated(why) };
        }
        for tail in &mut self.tails {
            tail.succeeded(id);
        }
        if let (Some(at), Run::Regular(graph)) = (call.job, &mut self.run) {
            graph.done(at);
        }
        let Some(releases) = &mut self.releases else { return };
        if let Some(at) = call.step {
            releases.graph.done(at);
        }
        // A plan that does not know of this fencing would repeat it, or wait for the node.
        if call.fences.is_some_and(|(_, action)| action != "on") {
            let why = format!("{} has ended", call.what);
            if call.step.is_none() {
                self.all_outdated(why);
            } else if call.job.is_none() {
                self.outdated(why);
            }
        }
    }

    fn fenced(&mut self, node: &str, action: &str, ok: bool) {
        let node = node.to_owned();
        if !ok {
            *self.failed.entry(node).or_insert(0) += 1;
            return;
        }
        self.failed.remove(&node);
        if action == "on" {
            return self.effects.push_back(Effect::Write(Change::Unfenced { node }));
        }
        // The node's running operations have ended with it.
        self.calls.retain(|_, call| call.node.as_ref() != Some(&node));
        self.effects.push_back(Effect::Write(Change::Fenced { node }));
    }

    fn back(&mut self, node: &str) {
        if self.calls.values().any(|call| call.ends_node(node)) {
            self.calls.retain(|_, call| !call.ends_node(node));
            self.all_outdated(format!("{node} has joined again during its fencing"));
        }
    }

    fn gone(&mut self, node: &str) {
        self.calls.retain(|_, call| call.node.as_deref() != Some(node));
        self.gone.insert(node.to_owned());
        for tail in &mut self.tails {
            tail.gone.insert(node.to_owned());
        }
        self.all_outdated(format!("{node} is gone"));
    }

    fn expire(&mut self, now: Duration) {
        for call in self.calls.values_mut() {
            call.slow_at = call.slow_at.filter(|at| now < *at);
        }
        let late: Vec<CallId> =
            self.calls.iter().filter(|(_, call)| call.until <= now).map(|(id, _)| *id).collect();
        for id in late {
            let what = self.calls[&id].what.clone();
            self.effects.push_back(Effect::Tell(Told::Late { what }));
            self.ended(id, false);
        }
        if self.look_again.is_some_and(|at| at <= now) {
            self.look_again = None;
            self.all_outdated("a date that a rule names has come".to_owned());
        }
    }

    // ---- going on -----------------------------------------------------------------------------

    fn advance(&mut self, now: Duration) {
        loop {
            match std::mem::replace(&mut self.run, Run::Idle) {
                Run::Idle => {
                    // What a lost ticket allowed waits for nobody.
                    let busy = self.calls.values().any(Call::holds_plan);
                    if !self.releases_due && (self.stale.is_none() || busy) {
                        return;
                    }
                    let why = self.stale.take().unwrap_or_default();
                    self.held.clear();
                    let due = std::mem::take(&mut self.releases_due);
                    let lost = self.lost.iter().filter(|_| due).cloned().collect();
                    self.effects.push_back(Effect::Plan { lost, why });
                    self.run = Run::Planning;
                    return;
                }
                Run::Planning => {
                    self.run = Run::Planning;
                    return;
                }
                Run::Regular(graph) => {
                    if self.releases_due {
                        self.keep_tail(graph);
                    } else if !self.regular(now, graph) {
                        return;
                    }
                }
            }
        }
    }

    /// Starts the jobs that are ready, and returns whether the graph has ended. An outdated plan
    /// starts only jobs that follow from completed ones: clone instances are notified of a
    /// promotion, whatever has changed since.
    fn regular(&mut self, now: Duration, mut graph: Graph) -> bool {
        let (holds, gone) = (self.stale.is_none(), self.gone.clone());
        let counts = |job: &Job| holds || is_owed(job, &gone);
        loop {
            graph.settle(counts);
            if holds {
                self.take_fencings_over(&mut graph, |call| &mut call.job);
            }
            let may = |at: &usize| counts(graph.job(*at)) && self.may_begin(graph.job(*at));
            let Some(at) = graph.ready().find(may) else { break };
            graph.begin(at);
            if self.order(now, Some(at), graph.job(at)) {
                graph.done(at);
            }
        }
        if graph.is_done() && holds && self.held.is_empty() && self.lost.is_empty() {
            self.effects.push_back(Effect::Tell(Told::Settled));
            return true;
        }
        // With nothing running, the graph can make no progress. It waits for a change.
        if self.calls.is_empty() || !holds && !self.calls.values().any(Call::holds_plan) {
            self.keep_tail(graph);
            return true;
        }
        self.run = Run::Regular(graph);
        false
    }

    /// This plan adopts a fencing that another plan has started. `slot` holds its job here.
    fn take_fencings_over(&mut self, graph: &mut Graph, slot: fn(&mut Call) -> &mut Option<usize>) {
        for call in self.calls.values_mut().filter(|call| call.fences.is_some()) {
            let same = |at: &usize| match (&graph.job(*at).work, &graph.job(*at).node) {
                (Work::Fence { action }, Some(node)) => action != "on" && call.ends_node(node),
                _ => false,
            };
            let found = graph.ready().find(same);
            if let Some(at) = found
                && slot(call).is_none()
            {
                *slot(call) = Some(at);
                graph.begin(at);
            }
        }
    }

    fn may_begin(&mut self, job: &Job) -> bool {
        if job.node.as_ref().is_some_and(|node| self.calls.values().any(|c| c.ends_node(node))) {
            return false; // it is about to lose its power
        }
        if let (Work::Fence { .. }, Some(node)) = (&job.work, &job.node) {
            return self.may_fence(node);
        }
        let Work::Operation(operation) = &job.work else { return true };
        let (node, rsc) = (&operation.record.node, &operation.record.rsc);
        let on_node = || self.calls.values().filter(|call| call.node.as_ref() == Some(node));
        let migrates = |task| matches!(task, Task::MigrateTo | Task::MigrateFrom);
        let migrating = || {
            let subjects = on_node().filter_map(|call| call.subject.as_ref());
            subjects.filter(|(_, task)| migrates(*task)).count()
        };
        let ticket = self.families.ticket(rsc);
        let shares = if ticket.is_some() { self.limits.shares } else { 1 };
        let own = |call: &&Call| call.ticket.as_deref() == ticket;
        self.calls.len() < self.limits.batch * shares
            && self.calls.values().filter(own).count() < self.limits.batch
            && on_node().count() < self.limits.per_node * shares
            && on_node().filter(own).count() < self.limits.per_node
            && !on_node().any(|call| call.subject.as_ref().is_some_and(|(of, _)| of == rsc))
            && (!migrates(operation.record.task)
                || self.limits.migrations.is_none_or(|most| migrating() < most))
    }

    fn may_fence(&mut self, node: &str) -> bool {
        if self.spared.contains(node) {
            return false;
        }
        let attempts = self.failed.get(node).copied().unwrap_or(0);
        if attempts == self.limits.fencings {
            // Said once; a change begins the count anew.
            self.failed.insert(node.to_owned(), attempts + 1);
            let told = Told::GaveUp { node: node.to_owned(), attempts };
            self.effects.push_back(Effect::Tell(told));
        }
        attempts < self.limits.fencings
    }

    /// Sends the order for a job. Returns whether that already completes the job.
    fn order(&mut self, now: Duration, at: Option<usize>, job: &Job) -> bool {
        let call = CallId(self.last_call + 1);
        let node = job.node.clone().unwrap_or_default();
        let mut order = Call {
            job: at,
            step: None,
            followers: BTreeSet::new(),
            ticket: None,
            slow_at: Some(now + SLOW),
            node: Some(node.clone()),
            subject: None,
            recurs: false,
            what: job.what.clone(),
            fences: None,
            until: now + SLACK,
            is_awaited: false,
        };
        let effect = match &job.work {
            Work::Nothing => return true,
            Work::Note(change) => {
                self.effects.push_back(Effect::Write(change.clone()));
                return true;
            }
            Work::Operation(operation) => {
                let record = &operation.record;
                order.subject = Some((record.rsc.clone(), record.task));
                order.recurs = record.interval > 0;
                order.ticket = self.families.ticket(&record.rsc).map(str::to_owned);
                order.until += Duration::from_millis(operation.timeout);
                let operation = operation.clone();
                Effect::Execute { call, node, operation }
            }
            Work::Cancel { rsc, task, interval } => {
                let (rsc, task, interval) = (rsc.clone(), task.clone(), *interval);
                Effect::Cancel { call, node, rsc, task, interval }
            }
            Work::Fence { action } => {
                order.node = None;
                order.fences = Some((node.clone(), action.clone()));
                order.until += self.limits.fencing;
                Effect::Fence { call, node, action: action.clone() }
            }
            Work::Shutdown => {
                order.until += LEAVING;
                Effect::Leave { call, node }
            }
        };
        self.last_call = call.0;
        self.calls.insert(call, order);
        self.effects.push_back(effect);
        false
    }
}
