//! Carries the node's effects out, and brings it the answers.

mod acting;
mod adopt;
mod fencing;
mod health;
mod leaving;
mod orders;
mod strays;
mod underway;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tierce_cib::time::Moment;
use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_fencing::{Action as Power, Confirmation, Device, Fencer, Level};
use tierce_membership::{Event, Events, Membership, Message};
use tierce_node::{Clock, Effect, Finding, Held, Input, Kept, Node, Role};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Operation};
use tierce_store::Completion;
use time::OffsetDateTime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::actions::Agents;
use crate::agent::{self, FromNode, ToNode};
use crate::arbitrator::Arbitrator;
use crate::error::SiteError;
use crate::guard::Guard;
use crate::journal::Disk;
use crate::limits::{AGENT_NEWS, ASKS, HEALTH, IDLE, MAX_WRITES};
use crate::metrics::Fencings;
use crate::settings::File;
use crate::store::{Rule, Store};
use crate::ticket_resources;
use crate::view::{FencingView, MembershipView, NodeRole, Trial};
use adopt::Running;
use health::Health;
use leaving::Leaving;
use strays::Strays;
use underway::Underway;

pub(crate) use underway::Place;

/// How a node is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Its name.
    pub node: String,
    /// Its part in the site.
    pub role: NodeRole,
    /// Number of the node that coordinates.
    pub coordinator: Option<u32>,
    /// Whether it may take itself for a part of a site with quorum.
    pub quorate: bool,
    /// The ring, as corosync's tools write it.
    pub ring: Option<String>,
    /// Names of its members.
    pub members: Vec<String>,
    /// Whether nothing is left to do; known to the coordinator alone.
    pub settled: Option<bool>,
    /// What somebody should look at, the newest last.
    pub alarms: Vec<String>,
    /// The node whose agent acts for the site.
    pub acting: Option<String>,
    /// Nodes that are not switched off, although that was asked for, and why.
    #[serde(default)]
    pub spared: Vec<String>,
}

/// Questions and wishes.
#[derive(Debug)]
pub enum Ask {
    /// The CIB as it is here, status included.
    Cib(oneshot::Sender<String>),
    /// The same, unless it still has this version; then nothing.
    NewCib(String, oneshot::Sender<String>),
    /// How the node is.
    State(oneshot::Sender<State>),
    /// Who is in the ring, who is not, and why.
    Membership(oneshot::Sender<MembershipView>),
    /// For a scraper: the CIB, and the fencings of this node.
    Scraped(oneshot::Sender<(Document, Fencings)>),
    /// Another configuration, as a v2 patchset; answered when every member has it.
    Patch(String, oneshot::Sender<Result<(), String>>),
    /// What speaks against another configuration.
    Compare(Box<Document>, oneshot::Sender<Vec<Finding>>),
    /// Another configuration as a whole, forced or not; answered when every member has it.
    Push(Box<Document>, bool, oneshot::Sender<Result<(), String>>),
    /// Something that belongs into the status: tickets, attributes; answered when it is there.
    Status(Vec<Change>, oneshot::Sender<Result<(), String>>),
    /// Somebody requests the fencing of a node. Answered when the site knows it,
    /// or with the reason why not.
    Fence(String, oneshot::Sender<Result<(), String>>),
    /// Switch a node on. Answered when a device has done it.
    PowerOn(String, oneshot::Sender<Result<(), String>>),
    /// Try all fence devices. Nothing is switched.
    TryDevices(oneshot::Sender<Vec<Trial>>),
    /// The guard has stopped these resources on this node.
    Stopped(Vec<String>),
    /// A process here holds a ticket for the site. Answered when the site has it.
    Hold(Held, oneshot::Sender<Result<(), String>>),
    /// Whether anything may run under a ticket, or still does.
    Uses(String, oneshot::Sender<bool>),
    /// The site gives a ticket back. Answered when nothing runs under it any more.
    Release(String, Option<u64>, oneshot::Sender<Result<(), String>>),
    /// The agent asked at this time to use a released term again.
    Reopen(String, Duration, oneshot::Sender<Result<(), String>>),
    /// The site's agent is here, and hears this way; answered with a number for its connection.
    Agent(mpsc::Sender<FromNode>, oneshot::Sender<u64>),
    /// It has said something.
    Said(u64, ToNode),
    /// That connection has ended.
    Gone(u64),
    /// Which nodes this one has switched off.
    Fencings(oneshot::Sender<Vec<FencingView>>),
    /// A person has looked at a machine: it is off. Answered when the site knows it.
    Down(Confirmation, oneshot::Sender<Result<(), String>>),
    /// The journal of the site's agent is given up.
    Forget(oneshot::Sender<Result<(), String>>),
    /// Its file has changed: other nodes, other keys.
    Reload(Box<File>, oneshot::Sender<Result<(), SiteError>>),
    /// Everything stops here, and the node leaves the site; it has when the sender is dropped.
    Leave(oneshot::Sender<()>),
}

/// A running node. It leaves the ring when all handles of it are dropped; what it runs is left to
/// the others to fence or find.
#[derive(Clone, Debug)]
pub struct Site {
    asks: mpsc::Sender<Ask>,
}

impl Site {
    /// Joins the site. Needs a tokio runtime. A node without a CIB begins with an empty one, and
    /// takes that of the others. `path`: where the file is, for the node's guard.
    pub async fn start(file: &File, path: &Path) -> Result<Self, SiteError> {
        let store = Store::open(&file.folder)?;
        let doc = match store.read()? {
            Some(doc) => doc,
            None => empty(),
        };
        let agents = Agents::new(file, Duration::MAX)?;
        let guard = match &file.guard {
            settings if settings.last_resort == "off" => None,
            settings => Some(
                Guard::new(settings.clone(), file, path, agents.executor.settings().clone())
                    .map_err(SiteError::Guard)?,
            ),
        };
        let (written, writes) = mpsc::channel(MAX_WRITES);
        let (disk, journal) =
            Disk::open(&file.folder, &file.node, written).map_err(SiteError::Journal)?;
        let settings = file.membership()?;
        agent::wait_for_end(&file.control, settings.ring.timing.bound()).await;
        let belief = settings.ring.timing.bound();
        let (nodes, votes) = (file.node_list(), settings.ring.votes.clone());
        let kept = Kept { cib: doc, journal, nodes, votes };
        let node = Node::new(file.id()?, &file.node, kept);
        let membership = Membership::start(settings, node.card())?;
        let events = membership.subscribe().await?;
        let (asks, asked) = mpsc::channel(ASKS);
        let task = Task {
            node,
            disk,
            agent: None,
            guard,
            arbitrator: Arbitrator::new(file.arbitrator.clone()),
            file: file.clone(),
            belief,
            membership,
            store,
            agents,
            fencer: None,
            devices_due: true,
            started: BTreeSet::new(),
            work: JoinSet::new(),
            recurring: BTreeMap::new(),
            underway: Underway::default(),
            running: Running::read(&file.folder),
            strays: Strays::default(),
            tags: BTreeMap::new(),
            changes: BTreeMap::new(),
            last_change: 0,
            view: None,
            alarms: Vec::new(),
            fencings: Fencings::default(),
            unkept: false,
            mend_at: Duration::ZERO,
            leaving: None,
            health: Health::default(),
            fencing: BTreeMap::new(),
        };
        tokio::spawn(task.run(events, asked, writes));
        Ok(Self { asks })
    }

    /// Asks something; the answer comes by the question's own way.
    pub async fn ask(&self, ask: Ask) -> Result<(), SiteError> {
        self.asks.send(ask).await.map_err(|_| SiteError::Ended)
    }

    /// Asks and waits.
    pub async fn answer<T>(
        &self,
        ask: impl FnOnce(oneshot::Sender<T>) -> Ask,
    ) -> Result<T, SiteError> {
        let (tell, told) = oneshot::channel();
        self.ask(ask(tell)).await?;
        told.await.map_err(|_| SiteError::Ended)
    }
}

/// A CIB in which nothing is configured: older than every other. As in clusters that pcs sets up,
/// what runs does not move for balance alone.
fn empty() -> Document {
    let mut doc = Document::new("cib");
    let root = doc.root().node_id();
    for (name, value) in [
        ("validate-with", "pacemaker-3.9"),
        ("admin_epoch", "0"),
        ("epoch", "0"),
        ("num_updates", "0"),
    ] {
        doc.set(root, name, value);
    }
    let configuration = doc.create(root, "configuration");
    for part in ["crm_config", "nodes", "resources", "constraints"] {
        doc.create(configuration, part);
    }
    let defaults = doc.create(configuration, "rsc_defaults");
    let set = doc.create(defaults, "meta_attributes");
    doc.set(set, "id", "build-resource-defaults");
    let stickiness = doc.create(set, "nvpair");
    for (name, value) in
        [("id", "build-resource-stickiness"), ("name", "resource-stickiness"), ("value", "1")]
    {
        doc.set(stickiness, name, value);
    }
    doc.create(root, "status");
    doc
}

/// Something that has ended.
enum Done {
    /// A resource agent has run.
    Ran {
        call: u64,
        operation: Arc<Operation>,
        ending: Ending,
    },
    Ended {
        call: u64,
        ending: Ending,
    },
    Answered {
        call: u64,
        ok: bool,
    },
    Fenced {
        call: u64,
        ok: bool,
        said: FencingView,
    },
    News {
        key: Key,
        operation: Arc<Operation>,
        ending: Ending,
    },
    /// A fence device was checked.
    Checked {
        device: String,
        every: Duration,
        failure: Option<&'static str>,
    },
    /// All fence devices were tried.
    Tried {
        trials: Vec<Trial>,
        tell: oneshot::Sender<Vec<Trial>>,
    },
    /// Probes that nobody has ordered have ended, with these OCF codes.
    Searched {
        probed: Vec<(i32, Operation)>,
        took: Duration,
    },
    AgentEnded {
        number: u64,
    },
    /// Whether a person may say that a node is down.
    Looked {
        word: FencingView,
        proved: Result<(), String>,
        tell: oneshot::Sender<Result<(), String>>,
    },
}

/// A recurring operation: resource, task, interval.
type Key = (String, String, u64);

/// Fence devices and topology.
type Devices = (Vec<Device>, Vec<Level>);

/// The site's agent on this node.
struct Agent {
    tell: mpsc::Sender<FromNode>,
    /// Number of its connection.
    number: u64,
}

struct Task {
    node: Node,
    disk: Disk,
    agent: Option<Agent>,
    guard: Option<Guard>,
    arbitrator: Arbitrator,
    file: File,
    /// How long the agent here may act without news at the most.
    belief: Duration,
    membership: Membership,
    store: Store,
    agents: Agents,
    /// With the devices and levels that it was made of, for it is made anew when these change.
    fencer: Option<(Fencer, Devices)>,
    /// The configuration has changed since they were read.
    devices_due: bool,
    /// Fence devices that are started here: watched, not owned.
    started: BTreeSet<String>,
    work: JoinSet<Done>,
    recurring: BTreeMap<Key, AbortHandle>,
    underway: Underway,
    running: Running,
    strays: Strays,
    /// The membership's numbers of messages, and the node's.
    tags: BTreeMap<u64, u64>,
    /// Who waits for a change.
    changes: BTreeMap<u64, oneshot::Sender<Result<(), String>>>,
    last_change: u64,
    view: Option<tierce_ring::View>,
    alarms: Vec<String>,
    fencings: Fencings,
    /// The disk does not have the newest CIB.
    unkept: bool,
    /// When a disk that took something not is tried again.
    mend_at: Duration,
    leaving: Option<Leaving>,
    health: Health,
    /// The nodes that this one is fencing, by the number of the order.
    fencing: BTreeMap<u64, String>,
}

fn clock() -> Clock {
    // Through sleep as well: a deadline does not wait for the machine to wake.
    let since = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from);
    let now = OffsetDateTime::now_utc().unix_timestamp();
    let moment = Moment::from_epoch(now, 0).expect("the calendar's own seconds are a date");
    Clock { since, moment }
}

impl Task {
    async fn run(
        mut self,
        mut events: Events,
        mut asked: mpsc::Receiver<Ask>,
        mut writes: mpsc::Receiver<Completion>,
    ) {
        let mut news = interval(AGENT_NEWS);
        news.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut health = interval(HEALTH);
        health.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.go_on_leaving();
            self.carry_out().await;
            self.mend_disk();
            let now = clock().since;
            let until =
                self.node.poll_deadline().map_or(IDLE, |at| at.saturating_sub(now)).min(IDLE);
            tokio::select! {
                event = events.next() => match event {
                    Some(event) => self.event(event),
                    None => return tracing::error!("the ring has ended, or this node was too slow for it"),
                },
                Some(done) = self.work.join_next() => match done {
                    Ok(Done::AgentEnded { number }) => self.agent_has_ended(number).await,
                    Ok(done) => self.done(done),
                    Err(_) => {} // it was ended
                },
                ask = asked.recv() => match ask {
                    Some(Ask::Membership(tell)) => {
                        // Its thread waits for nobody.
                        if let Ok(status) = self.membership.status().await {
                            let _ = tell.send(MembershipView::new(&self.file.node, &self.file.nodes, &status));
                        }
                    }
                    Some(Ask::Agent(tell, number)) => self.agent_is_here(tell, number).await,
                    Some(Ask::Reload(file, tell)) => drop(tell.send(self.reload(*file).await)),
                    Some(ask) => self.ask(ask),
                    None => return self.membership.leave().await,
                },
                Some(write) = writes.recv() => self.written(&write),
                verdict = self.arbitrator.next() => drop(self.membership.tell(verdict).await),
                _ = news.tick(), if self.node.acts() => self.prolong().await,
                _ = health.tick() => {
                    self.tell_health().await;
                    self.search_strays();
                }
                () = sleep(until) => self.node.step(clock(), Input::Tick),
            }
            if self.node.has_left() {
                self.carry_out().await;
                tracing::info!("nothing runs here any more: this node leaves the site");
                return self.membership.leave().await;
            }
        }
    }

    // ---- what comes in ------------------------------------------------------------------------

    fn event(&mut self, event: Event) {
        let input = match event {
            Event::Delivery(mut delivery) => {
                delivery.own = delivery.own.and_then(|tag| self.tags.remove(&tag));
                Input::Delivered(delivery)
            }
            Event::View(view) => {
                tracing::info!(ring = %view.ring, members = view.members.len(), quorate = view.quorum.quorate, why = %view.quorum.why, "view");
                self.arbitrator.viewed(&view);
                self.view = Some(view.clone());
                Input::View(view)
            }
            Event::Refused { tag, why } => match self.tags.remove(&tag) {
                Some(tag) => Input::Refused { tag, why },
                None => return,
            },
            Event::GroupView(_) => return,
        };
        self.node.step(clock(), input);
    }

    fn done(&mut self, done: Done) {
        let input = match done {
            Done::Ran { call, operation, ending } => {
                self.running.ended(&operation, ending.rc);
                return self.done(Done::Ended { call, ending });
            }
            Done::Ended { call, ending } => {
                let ended = self.underway.ended(call);
                if let Some((rsc, task)) = &ended {
                    let Ending { rc, took, reason, .. } = &ending;
                    tracing::debug!(rsc, task, rc, took, reason, "an action has ended");
                }
                if let Some((rsc, task)) = ended.filter(|_| ending.rc == 0) {
                    ticket_resources::ended(&self.file.folder, &rsc, &task);
                    self.guard.iter_mut().for_each(|guard| guard.look(&self.file.folder));
                }
                Input::Ended { call, ending }
            }
            Done::Answered { call, ok } => {
                self.underway.ended(call);
                Input::Done { call, ok }
            }
            Done::Fenced { call, ok, said } => {
                self.fencing.remove(&call);
                self.fencings.count(ok);
                let (number, changes) = (self.awaited(None), vec![said.change(Some(call))]);
                self.node.step(clock(), Input::Status { number, changes });
                Input::Done { call, ok }
            }
            Done::Checked { device, every, failure } => {
                return self.checked(device, every, failure);
            }
            Done::Tried { trials, tell } => {
                self.tried(&trials);
                return drop(tell.send(trials));
            }
            Done::Searched { probed, took } => return self.searched(probed, took),
            Done::AgentEnded { .. } => return, // taken by the loop
            Done::Looked { word, proved, tell } => {
                if let Err(why) = proved {
                    return drop(tell.send(Err(why)));
                }
                let number = self.awaited(Some(tell));
                let changes = vec![word.change(None), Change::Fenced { node: word.node }];
                Input::Status { number, changes }
            }
            Done::News { key, operation, ending } => {
                let ((rsc, task, _), Ending { rc, reason, .. }) = (&key, &ending);
                tracing::info!(rsc, task, rc, reason, "it is not as it was");
                self.running.ended(&operation, ending.rc);
                // It goes on: the next result may be another one again.
                self.watch(key, &operation, ending.rc);
                Input::News { operation: Box::new((*operation).clone()), ending }
            }
        };
        self.node.step(clock(), input);
    }

    fn ask(&mut self, ask: Ask) {
        // Who does not wait for the answer any more does not need it.
        match ask {
            Ask::Membership(_) | Ask::Agent(..) | Ask::Reload(..) => {} // answered where it can be waited for
            Ask::Cib(tell) => drop(tell.send(self.node.cib().write())),
            Ask::NewCib(known, tell) => {
                let cib = self.node.cib();
                let same = Version::of(cib.root()).is_ok_and(|now| now.to_string() == known);
                let _ = tell.send(if same { String::new() } else { cib.write() });
            }
            Ask::State(tell) => drop(tell.send(self.state())),
            Ask::Scraped(tell) => drop(tell.send((self.node.cib().clone(), self.fencings))),
            Ask::Patch(text, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Patch { number, text });
            }
            Ask::Compare(new, tell) => {
                let _ = tell.send(self.node.compare(&new, clock().moment));
            }
            Ask::Push(new, force, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Push { number, new, force });
            }
            Ask::Status(changes, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Status { number, changes });
            }
            Ask::Hold(held, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Hold { number, held });
            }
            Ask::Uses(ticket, tell) => drop(tell.send(self.node.uses(&ticket))),
            Ask::Release(ticket, term, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Release { number, ticket, term });
            }
            Ask::Reopen(ticket, at, tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Reopen { number, ticket, at });
            }
            Ask::Said(number, said) => {
                if self.agent.as_ref().is_some_and(|agent| agent.number == number) {
                    let input = match said {
                        ToNode::Write { number, write } => Input::Write { number, write },
                        ToNode::Whole => Input::Whole,
                    };
                    self.node.step(clock(), input);
                }
            }
            Ask::Gone(number) => {
                // The next one is here already, which proves that it is dead.
                if self.agent.as_ref().is_some_and(|agent| agent.number != number) {
                    return;
                }
                self.agent = None;
                let (control, belief) = (self.file.control.clone(), self.belief);
                self.work.spawn(async move {
                    agent::wait_for_end(&control, belief).await;
                    Done::AgentEnded { number }
                });
            }
            Ask::Fence(node, tell) => {
                if let Err(why) = self.may_prove(&node) {
                    return drop(tell.send(Err(why)));
                }
                // No plan fences a node that is down already.
                if crate::concerns::is_down(self.node.cib(), &node) {
                    return self.switch(&node, Power::Reboot, tell);
                }
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::RequestFencing { number, node });
            }
            Ask::Fencings(tell) => {
                let _ = tell.send(FencingView::all(self.node.cib()));
            }
            Ask::Down(said, tell) => self.is_down(said, tell),
            Ask::Forget(tell) => {
                let number = self.awaited(Some(tell));
                self.node.step(clock(), Input::Forget { number });
            }
            Ask::Leave(tell) => self.begin_leaving(tell),
            Ask::PowerOn(node, tell) => self.switch(&node, Power::On, tell),
            Ask::TryDevices(tell) => self.try_devices(tell),
            Ask::Stopped(resources) => self.stopped_by_guard(resources),
        }
    }

    async fn reload(&mut self, file: File) -> Result<(), SiteError> {
        self.file.may_become(&file)?;
        let settings = file.membership()?;
        // What the agent was told last may rest on the older times.
        self.belief = self.belief.max(settings.ring.timing.bound());
        let votes = settings.ring.votes.clone();
        self.membership.change(settings).await?;
        self.node.step(clock(), Input::Nodes(file.node_list(), votes));
        self.file = file;
        Ok(())
    }

    /// A new number for a change, and who waits for it.
    fn awaited(&mut self, tell: Option<oneshot::Sender<Result<(), String>>>) -> u64 {
        self.last_change += 1;
        if let Some(tell) = tell {
            self.changes.insert(self.last_change, tell);
        }
        self.last_change
    }

    fn state(&self) -> State {
        let name = |id: u32| {
            let node = self.file.nodes.iter().find(|node| node.id == id);
            node.map_or_else(|| id.to_string(), |node| node.name.clone())
        };
        let view = self.view.as_ref();
        let role = self.node.role();
        State {
            node: self.file.node.clone(),
            role: match role {
                Role::Joining => NodeRole::Joining,
                Role::Member => NodeRole::Member,
                Role::Coordinator => NodeRole::Coordinator,
            },
            coordinator: self.node.coordinator().map(|id| id.0),
            quorate: view.is_some_and(|view| view.quorum.quorate),
            ring: view.map(|view| view.ring.to_string()),
            members: view
                .map_or_else(Vec::new, |v| v.members.iter().map(|m| name(m.node.0)).collect()),
            settled: (role == Role::Coordinator).then(|| self.node.is_settled()),
            alarms: self.alarms.clone(),
            acting: self.node.acting().map(str::to_owned),
            spared: self.node.spared().iter().map(ToString::to_string).collect(),
        }
    }

    // ---- what goes out ------------------------------------------------------------------------

    async fn carry_out(&mut self) {
        while let Some(effect) = self.node.poll_effect() {
            match effect {
                Effect::Submit { tag, payload, guarantee } => {
                    let message = Message { group: None, payload, guarantee };
                    if let Ok(number) = self.membership.submit(message).await {
                        self.tags.insert(number, tag);
                    }
                }
                Effect::Card(card) => {
                    let _ = self.membership.tell(tierce_ring::Input::Card(card)).await;
                }
                Effect::Order { call, order } => self.order(call, order),
                Effect::Fence { call, node, action, why } => self.fence(call, node, &action, why),
                Effect::Store => self.keep(),
                Effect::Answer { number, result } => {
                    if let Some(tell) = self.changes.remove(&number) {
                        let _ = tell.send(result);
                    }
                }
                Effect::Tell(told) => tracing::info!(?told, "controller"),
                Effect::Act(journal) => self.begin_agent(journal),
                Effect::Rest(why) => self.end_agent(&why),
                Effect::Keep(head, write) => {
                    if let Err(why) = self.disk.write(head, write) {
                        self.journal_fails(&why);
                    }
                }
                Effect::Written { write, last } => {
                    self.disk.owe((write, last));
                    self.tell_written();
                }
                Effect::Reset => self.reset(),
                Effect::Role(role) => tracing::info!(?role, "this node's part"),
                Effect::Alarm(what) => self.alarm(what),
            }
        }
        self.tell_guard();
    }

    fn alarm(&mut self, what: String) {
        const KEPT: usize = 20;
        tracing::warn!(alarm = %what, "alarm");
        self.alarms.retain(|said| *said != what);
        self.alarms.push(what);
        let old = self.alarms.len().saturating_sub(KEPT);
        self.alarms.drain(..old);
    }

    /// kept-first: answers come after this effect.
    fn keep(&mut self) {
        self.end_needless_fencings();
        self.devices_due = true;
        self.running.needs = None;
        self.strays.search_soon();
        let written = self.store.write(self.node.cib(), Rule::Any);
        let before = std::mem::replace(&mut self.unkept, written.is_err());
        match written {
            Err(e) if !before => self.alarm(format!("the CIB is not kept on this node: {e}")),
            _ => {}
        }
    }

    fn reset(&mut self) {
        for (_, task) in std::mem::take(&mut self.recurring) {
            task.abort();
        }
        self.underway.take_all_back();
    }
}
