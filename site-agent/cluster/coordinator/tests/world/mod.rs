//! A site on virtual time: real rings, real copies, real plans; only machines, wires and agents are
//! made up. A resource that runs on two machines at one moment ends the test; so do two agents that
//! may act for the site, and one that begins without what an earlier one was told of as durable.
#![allow(clippy::unwrap_used, unreachable_pub, dead_code)] // all of it is test code

mod agent;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::Told;
use tierce_coordinator::{Clock, Effect, Input, Journal, Kept, Node, Order, Role, to_keep};
use tierce_ring::{self as ring, NodeId, Ring, Settings, Time, To, VoteRules};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Task};

const MS: u64 = 1_000_000;
/// One way between two machines.
const WAY: u64 = MS / 4;
/// After so long without an answer the links say so.
const SILENCE: u64 = 250 * MS;
/// An agent's action.
const ACTION: u64 = 20 * MS;
const FENCING: u64 = 300 * MS;
/// A machine that was switched off is up again.
const BOOT: u64 = 3_000 * MS;
/// An agent's process is there, or there again.
const AGENT_START: u64 = 50 * MS;
/// It looks around so often.
const AGENT_TURN: u64 = 60 * MS;
/// Number of a change whose answer nobody waits for.
const NOBODY: u64 = u64::MAX;
const EPOCH: i64 = 1_700_000_000;

#[derive(Debug)]
enum Event {
    Wake,
    Packet { from: usize, bytes: Bytes },
    Reach { other: usize, both_ways: bool },
    Persisted { seq: u64 },
    Ended { call: u64 },
    Fenced { call: u64, target: usize },
    Proved { call: u64 },
    PowerOn,
    AgentUp,
    AgentTurn,
    AgentEnds,
}

/// The site's agent on a machine: a process of its own.
#[derive(Debug, Default)]
struct Agent {
    up: bool,
    /// Until when it may act, as its node told it.
    until: u64,
    /// What it has read and written.
    knows: BTreeSet<u64>,
    acts: bool,
}

struct Machine {
    on: bool,
    /// How often it was started: events of an earlier life are void.
    life: u32,
    ring: Ring,
    node: Node,
    kept: u64,
    disk: String,
    journal: Journal,
    agent: Agent,
    orders: BTreeMap<u64, Order>,
    /// Resources that run here.
    runs: BTreeSet<String>,
    wake: u64,
}

pub struct World {
    pub now: u64,
    /// By so much the nodes' clocks are ahead of the rings'.
    ahead: u64,
    machines: Vec<Machine>,
    queue: BTreeMap<(u64, u64), (usize, u32, Event)>,
    serial: u64,
    cut: BTreeSet<(usize, usize)>,
    pub answers: BTreeMap<u64, Result<(), tierce_coordinator::Refused>>,
    pub told: Vec<(u64, Told)>,
    pub log: Vec<String>,
    pub alarms: Vec<String>,
    last: Vec<ring::Delivery>,
    /// Writes that an agent was told of as durable.
    durable: BTreeSet<u64>,
    /// How often an agent began to act, and when the last one did.
    pub turns: (u32, u64),
    /// Machines that no fence device can switch off.
    pub beyond_reach: BTreeSet<usize>,
    /// The next fencing resets its machine, which boots at once. The proof takes so many ms.
    pub late_proof: Option<u64>,
    /// Each order takes so many ms longer than usual.
    pub action_delay: u64,
    writes: u64,
}

/// A CIB with so many nodes and resources.
pub fn cib(nodes: usize, resources: usize) -> String {
    let mut text = String::from(
        r#"<cib validate-with="pacemaker-3.9" admin_epoch="0" epoch="1" num_updates="0">
<configuration>
<crm_config><cluster_property_set id="o"><nvpair id="o1" name="stonith-enabled" value="true"/>
</cluster_property_set></crm_config><nodes>"#,
    );
    for n in 1..=nodes {
        let _ = write!(text, r#"<node id="{n}" uname="n{n}"/>"#);
    }
    text += r#"</nodes><resources><primitive id="power" class="stonith" type="fence_dummy"/>"#;
    for r in 1..=resources {
        let _ =
            write!(text, r#"<primitive id="r{r}" class="ocf" provider="pacemaker" type="Dummy"/>"#);
    }
    text + "</resources><constraints/></configuration><status/></cib>"
}

impl World {
    pub fn new(nodes: usize, resources: usize) -> Self {
        Self::with(nodes, &cib(nodes, resources))
    }

    /// All have this CIB on their disks.
    pub fn with(nodes: usize, disk: &str) -> Self {
        let machine = |i: usize| Machine {
            on: false,
            life: 0,
            ring: Ring::new(settings(i, nodes), 0, Time::from_nanos(MS)).unwrap(),
            node: Node::new(id(i), &name(i), kept(disk, Journal::default(), nodes)),
            journal: Journal::default(),
            agent: Agent::default(),
            kept: 0,
            disk: disk.to_owned(),
            orders: BTreeMap::new(),
            runs: BTreeSet::new(),
            wake: 0,
        };
        let mut world = Self {
            now: MS,
            ahead: 0,
            machines: (0..nodes).map(machine).collect(),
            queue: BTreeMap::new(),
            serial: 0,
            cut: BTreeSet::new(),
            answers: BTreeMap::new(),
            told: Vec::new(),
            log: Vec::new(),
            alarms: Vec::new(),
            last: Vec::new(),
            durable: BTreeSet::new(),
            turns: (0, 0),
            beyond_reach: BTreeSet::new(),
            late_proof: None,
            action_delay: 0,
            writes: 0,
        };
        (0..nodes).for_each(|i| world.power_on(i));
        world
    }

    fn at(&mut self, after: u64, machine: usize, event: Event) {
        self.serial += 1;
        let life = self.machines[machine].life;
        self.queue.insert((self.now + after, self.serial), (machine, life, event));
    }

    fn clock(&self) -> Clock {
        let since = Duration::from_nanos(self.now + self.ahead);
        Clock { since, moment: moment(since) }
    }

    fn connected(&self, a: usize, b: usize) -> bool {
        self.machines[a].on && self.machines[b].on && !self.cut.contains(&(a.min(b), a.max(b)))
    }

    // ---- what is done to it -------------------------------------------------------------------

    pub fn power_on(&mut self, i: usize) {
        if self.machines[i].on {
            return;
        }
        let (count, now) = (self.machines.len(), Time::from_nanos(self.now));
        let m = &mut self.machines[i];
        (m.on, m.life) = (true, m.life + 1);
        m.ring = Ring::new(settings(i, count), m.kept, now).unwrap();
        m.node = Node::new(id(i), &name(i), kept(&m.disk, m.journal.clone(), count));
        m.agent = Agent::default();
        self.log.push(format!("{} ms: {} is on", self.now / MS, name(i)));
        self.links(i);
        self.at(0, i, Event::Wake);
        self.at(AGENT_START, i, Event::AgentUp);
    }

    pub fn power_off(&mut self, i: usize) {
        let m = &mut self.machines[i];
        m.on = false;
        m.life += 1;
        m.runs.clear();
        m.orders.clear();
        self.log.push(format!("{} ms: {} is off", self.now / MS, name(i)));
        self.links(i);
    }

    /// A node's programs end in order, and begin again after a while.
    pub fn restart(&mut self, i: usize) {
        self.attribute(i, "shutdown", "1");
        let until = self.now + 10_000 * MS;
        while !self.machines[i].node.has_left() {
            assert!(self.now < until, "{} does not leave: {:#?}", name(i), self.log);
            self.run_for(10);
        }
        self.power_off(i);
        self.run_for(300);
        self.power_on(i);
    }

    /// One machine alone takes its last status message in once more: its copy is another one then.
    pub fn damage(&mut self, i: usize) {
        let (clock, before) = (self.clock(), self.text(i));
        for delivery in self.last.clone() {
            self.machines[i].node.step(clock, Input::Delivered(delivery));
            if self.text(i) != before {
                return;
            }
        }
        panic!("nobody has told anything that changes a CIB");
    }

    /// Nothing passes between these and all others, or it does again.
    pub fn cut(&mut self, some: &[usize], cut: bool) {
        for a in some {
            for b in (0..self.machines.len()).filter(|b| !some.contains(b)) {
                let pair = (*a.min(&b), *a.max(&b));
                if cut {
                    self.cut.insert(pair)
                } else {
                    self.cut.remove(&pair)
                };
            }
        }
        self.log.push(format!(
            "{} ms: {some:?} {}",
            self.now / MS,
            if cut { "cut" } else { "healed" }
        ));
        for machine in some {
            self.links(*machine);
        }
    }

    /// What the links of a machine and those of the others will find out.
    fn links(&mut self, i: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != i) {
            let both_ways = self.connected(i, other);
            let after = if both_ways { 5 * MS } else { SILENCE };
            self.at(after, i, Event::Reach { other, both_ways });
            self.at(after, other, Event::Reach { other: i, both_ways });
        }
    }

    pub fn input(&mut self, i: usize, input: Input) {
        let clock = self.clock();
        self.machines[i].node.step(clock, input);
        self.pump(i);
    }

    /// Time passes in which nodes only wait: rings turn thousands of times a second, which nobody
    /// wants to watch for minutes.
    pub fn wait(&mut self, ms: u64) {
        self.ahead += ms * MS;
        for i in 0..self.machines.len() {
            if self.machines[i].on {
                self.input(i, Input::Tick);
            }
        }
        self.run_for(500);
    }

    /// Somebody gives the site a ticket by hand, or takes it.
    pub fn grant(&mut self, ticket: &str, granted: bool) {
        let (ticket, attribute) = (ticket.to_owned(), "granted".to_owned());
        let change = Change::Ticket { ticket, attribute, value: Some(granted.to_string()) };
        let machine = self.coordinator().unwrap();
        self.input(machine, Input::Status { number: NOBODY, changes: vec![change] });
    }

    /// A machine's node tells something of itself.
    pub fn attribute(&mut self, i: usize, name: &str, value: &str) {
        let (node, value) = (self::name(i), Some(value.to_owned()));
        let change = Change::Attribute { node, name: name.to_owned(), value };
        self.input(i, Input::Status { number: NOBODY, changes: vec![change] });
    }

    // ---- how it goes on -----------------------------------------------------------------------

    pub fn run_for(&mut self, ms: u64) {
        let end = self.now + ms * MS;
        while let Some(((at, _), (i, life, event))) = self.queue.pop_first() {
            if at > end {
                self.serial += 1;
                self.queue.insert((at, self.serial), (i, life, event));
                break;
            }
            self.now = at;
            let alive = self.machines[i].life == life;
            if alive && (self.machines[i].on || matches!(event, Event::PowerOn)) {
                self.event(i, event);
            }
            self.check();
        }
        self.now = end;
    }

    fn event(&mut self, i: usize, event: Event) {
        let now = Time::from_nanos(self.now);
        match event {
            Event::Wake => {
                self.machines[i].wake = 0;
                self.machines[i].ring.step(now, ring::Input::Tick);
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::Tick);
            }
            Event::Packet { from, bytes } => {
                if self.connected(i, from) {
                    let from = id(from);
                    self.machines[i].ring.step(now, ring::Input::Received { from, bytes });
                }
            }
            Event::Reach { other, both_ways } => {
                if self.connected(i, other) == both_ways {
                    let node = id(other);
                    self.machines[i].ring.step(now, ring::Input::Reach { node, both_ways });
                }
            }
            Event::Persisted { seq } => {
                self.machines[i].kept = seq;
                self.machines[i].ring.step(now, ring::Input::Persisted { seq });
            }
            Event::Ended { call } => self.ended(i, call),
            Event::Fenced { call, target } if self.beyond_reach.contains(&target) => {
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::Done { call, ok: false });
            }
            Event::Fenced { call, target } if let Some(ms) = self.late_proof.take() => {
                self.power_off(target);
                self.power_on(target);
                self.at(ms * MS, i, Event::Proved { call });
            }
            Event::Proved { call } => {
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::Done { call, ok: true });
            }
            Event::Fenced { call, target } => {
                self.power_off(target);
                self.at(BOOT, target, Event::PowerOn);
                let clock = self.clock();
                // As a site's driver does it: what is known of a fencing is told first.
                let said = Change::Fencing(vec![("node".to_owned(), name(target))]);
                let told = Input::Status { number: NOBODY, changes: vec![said] };
                self.machines[i].node.step(clock, told);
                self.machines[i].node.step(clock, Input::Done { call, ok: true });
            }
            Event::PowerOn => self.power_on(i),
            Event::AgentUp => {
                self.machines[i].agent.up = true;
                let store = [i as u8 + 1; 16];
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::Agent(Some(store)));
                self.at(AGENT_TURN, i, Event::AgentTurn);
            }
            Event::AgentTurn => self.agent_turn(i),
            Event::AgentEnds => self.end_agent(i),
        }
        self.pump(i);
    }

    fn ended(&mut self, i: usize, call: u64) {
        let Some(order) = self.machines[i].orders.remove(&call) else { return };
        let clock = self.clock();
        let m = &mut self.machines[i];
        let Order::Operation(operation) = order else {
            m.node.step(clock, Input::Done { call, ok: true });
            if matches!(order, Order::Leave) {
                m.node.step(clock, Input::Leave);
            }
            return;
        };
        let (rsc, task) = (operation.record.rsc.clone(), operation.record.task);
        let rc = match task {
            Task::Start => {
                m.runs.insert(rsc.clone());
                0
            }
            Task::Stop => {
                m.runs.remove(&rsc);
                0
            }
            _ if m.runs.contains(&rsc) => 0,
            _ => 7,
        };
        self.log.push(format!("{} ms: {task} {rsc} on {} = {rc}", self.now / MS, name(i)));
        let ending = Ending {
            rc,
            ended: None,
            reason: String::new(),
            took: 20,
            now: clock.moment.epoch(),
            noted: Vec::new(),
            blameless: false,
        };
        self.machines[i].node.step(clock, Input::Ended { call, ending });
    }

    /// Carries the effects of a machine's ring and node out until there are none.
    fn pump(&mut self, i: usize) {
        loop {
            let now = Time::from_nanos(self.now);
            let clock = self.clock();
            if let Some(effect) = self.machines[i].ring.poll_effect() {
                match effect {
                    ring::Effect::Send { to, bytes } => self.send(i, &to, &bytes),
                    ring::Effect::Persist { seq } => self.at(2 * MS, i, Event::Persisted { seq }),
                    ring::Effect::Deliver(d) => {
                        if d.own.is_none() {
                            self.last.truncate(100);
                            self.last.insert(0, d.clone());
                        }
                        self.machines[i].node.step(clock, Input::Delivered(d));
                    }
                    ring::Effect::View(view) => {
                        let from = |m: &ring::Member| format!("{} of {}", m.node, m.from);
                        let members: Vec<String> = view.members.iter().map(from).collect();
                        let root = self.machines[i].node.cib().root();
                        let version = tierce_cib::version::Version::of(root).unwrap();
                        let role = self.machines[i].node.role();
                        let what = format!("{} {members:?} with {version}, {role:?}", view.ring);
                        self.log.push(format!("{} ms: {} sees {what}", self.now / MS, name(i)));
                        self.machines[i].node.step(clock, Input::View(view));
                    }
                    ring::Effect::Refused { tag, why } => {
                        self.machines[i].node.step(clock, Input::Refused { tag, why });
                    }
                    _ => {}
                }
            } else if let Some(effect) = self.machines[i].node.poll_effect() {
                match effect {
                    Effect::Submit { tag, payload, guarantee } => {
                        let submit = ring::Input::Submit { tag, group: None, payload, guarantee };
                        self.machines[i].ring.step(now, submit);
                    }
                    Effect::Card(card) => self.machines[i].ring.step(now, ring::Input::Card(card)),
                    Effect::Order { call, order } => {
                        self.machines[i].orders.insert(call, order);
                        self.at(ACTION + self.action_delay * MS, i, Event::Ended { call });
                    }
                    Effect::Fence { call, node, why, .. } => {
                        let what = format!("{} fences {node}, because: {why}", name(i));
                        self.log.push(format!("{} ms: {what}", self.now / MS));
                        let target = (0..self.machines.len()).find(|t| name(*t) == node).unwrap();
                        self.at(FENCING, i, Event::Fenced { call, target });
                    }
                    Effect::Store => {
                        self.machines[i].disk = to_keep(self.machines[i].node.cib()).write();
                    }
                    Effect::Answer { number: NOBODY, .. } | Effect::Reset | Effect::Role(_) => {}
                    Effect::Answer { number, result } => {
                        let what = format!("change {number} by {}: {result:?}", name(i));
                        self.log.push(format!("{} ms: {what}", self.now / MS));
                        self.answers.insert(number, result);
                    }
                    Effect::Tell(told) => self.told.push((self.now / MS, told)),
                    Effect::Alarm(what) => self.alarms.push(format!("{}: {what}", name(i))),
                    Effect::Act(journal) => self.agent_acts(i, &journal),
                    Effect::Rest(why) => {
                        self.log.push(format!(
                            "{} ms: {}'s agent ends: {why}",
                            self.now / MS,
                            name(i)
                        ));
                        self.at(5 * MS, i, Event::AgentEnds);
                    }
                    Effect::Keep(head, write) => {
                        let disk = &mut self.machines[i].journal;
                        disk.head = head;
                        if write.checkpoint {
                            disk.records.clear();
                        }
                        disk.records.extend(write.records);
                    }
                    Effect::Written { write, .. } => drop(self.durable.insert(write)),
                }
            } else {
                break;
            }
        }
        let ring = self.machines[i].ring.poll_deadline().map(Time::as_nanos);
        let node = self.machines[i].node.poll_deadline();
        let node = node.map(|d| (d.as_nanos() as u64).saturating_sub(self.ahead));
        if let Some(at) = ring.into_iter().chain(node).min()
            && (self.machines[i].wake == 0 || at < self.machines[i].wake)
        {
            self.machines[i].wake = at;
            self.at(at.saturating_sub(self.now).max(1), i, Event::Wake);
        }
    }

    fn send(&mut self, i: usize, to: &To, bytes: &Bytes) {
        let to: Vec<NodeId> = match to {
            To::One(node) => vec![*node],
            To::Many(nodes) => nodes.to_vec(),
        };
        for node in to {
            let other = node.0 as usize - 1;
            if self.connected(i, other) {
                self.at(WAY, other, Event::Packet { from: i, bytes: bytes.clone() });
            }
        }
    }

    fn last_lines(&self) -> String {
        self.log.iter().rev().take(60).rev().cloned().collect::<Vec<_>>().join("\n")
    }

    // ---- what must hold -----------------------------------------------------------------------

    fn check(&self) {
        let acting = self.acting();
        assert!(acting.len() < 2, "{acting:?} act for the site\n{}", self.last_lines());
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        for (i, m) in self.machines.iter().enumerate().filter(|(_, m)| m.on) {
            // A fencing device may be in use at several places.
            for rsc in m.runs.iter().filter(|rsc| *rsc != "power") {
                if let Some(other) = seen.insert(rsc, i) {
                    panic!("{rsc} runs on {} and {}\n{}", name(other), name(i), self.last_lines());
                }
            }
        }
    }

    /// On which machine a resource runs.
    pub fn place(&self, rsc: &str) -> Option<usize> {
        self.machines.iter().position(|m| m.on && m.runs.contains(rsc))
    }

    /// The ring as this machine sees it.
    pub fn view(&self, i: usize) -> ring::View {
        self.machines[i].ring.view().cloned().unwrap()
    }

    pub fn coordinator(&self) -> Option<usize> {
        let coordinates = |m: &Machine| m.on && m.node.role() == Role::Coordinator;
        self.machines.iter().position(coordinates)
    }

    /// Whether all machines that are on have the same copy,
    /// and one coordinator has nothing left to do.
    pub fn is_settled(&self) -> bool {
        let on: Vec<&Machine> = self.machines.iter().filter(|m| m.on).collect();
        let text = |m: &Machine| tierce_cib::canonical::text(m.node.cib().root());
        let same = |m: &&Machine| text(m) == text(on[0]);
        on.iter().filter(|m| m.node.role() == Role::Coordinator).count() == 1
            && on.iter().any(|m| m.node.is_settled())
            && on.iter().all(same)
    }

    /// Goes on until it is settled; returns the time that it took, ms.
    pub fn settle(&mut self, within: u64) -> u64 {
        let from = self.now;
        while (self.now - from) / MS < within {
            self.run_for(50);
            if self.is_settled() {
                return (self.now - from) / MS;
            }
        }
        let roles: Vec<_> =
            self.machines.iter().map(|m| (m.on, m.node.role(), m.node.is_settled())).collect();
        let log = self.log.iter().rev().take(400).rev().cloned().collect::<Vec<_>>();
        let texts: BTreeSet<String> =
            self.machines.iter().filter(|m| m.on).map(|m| m.node.cib().write()).collect();
        for m in self.machines.iter().filter(|m| m.on) {
            let version = tierce_cib::version::Version::of(m.node.cib().root()).unwrap();
            eprintln!("{} {version}", m.node.cib().write().len());
        }
        let texts: Vec<&String> = texts.iter().collect();
        if let [a, b, ..] = texts[..] {
            let at = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
            let near =
                |t: &str| t.get(at.saturating_sub(200)..(at + 200).min(t.len())).map(str::to_owned);
            eprintln!("copies differ:\n{:?}\n{:?}", near(a), near(b));
        }
        panic!("not settled within {within} ms: {roles:?} {:?}\n{}", self.alarms, log.join("\n"));
    }

    pub fn text(&self, i: usize) -> String {
        self.machines[i].node.cib().write()
    }

    /// What this machine's node says of nodes that are not switched off.
    pub fn spared(&self, i: usize) -> Vec<String> {
        self.machines[i].node.spared().iter().map(ToString::to_string).collect()
    }

    /// Who was switched off by the others since a line of the log.
    pub fn fenced(&self, since: usize) -> Vec<&str> {
        let fences = |line: &&String| line.contains(" fences ");
        self.log[since..].iter().filter(fences).map(String::as_str).collect()
    }
}

fn kept(cib: &str, journal: Journal, count: usize) -> Kept {
    let nodes = (0..count).map(|i| (id(i).0, name(i))).collect();
    let cib = Document::parse(cib.to_owned()).unwrap();
    Kept { cib, journal, nodes, votes: VoteRules::default() }
}

fn id(i: usize) -> NodeId {
    NodeId(u32::try_from(i + 1).unwrap())
}

fn name(i: usize) -> String {
    format!("n{}", i + 1)
}

fn settings(i: usize, count: usize) -> Settings {
    Settings::new(id(i), (0..count).map(id))
}

/// What the calendar says so long after the beginning.
pub fn moment(since: Duration) -> Moment {
    Moment::from_epoch(EPOCH + i64::try_from(since.as_secs()).unwrap(), 0).unwrap()
}

/// A patchset that writes something else in a configuration.
pub fn replacing(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "{text}");
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = Document::parse(text.replace(from, to)).unwrap();
    let version = tierce_cib::version::Version::of(old.root()).unwrap();
    version.bumped(tierce_cib::version::Change::Configuration).set(&mut new);
    tierce_cib::patch::make(&old, &new).unwrap().write()
}

/// A patchset that makes another configuration of a CIB's text, up to its status.
pub fn editing(text: &str, edit: impl FnOnce(String) -> String) -> String {
    let (configuration, status) = text.split_once("<status").unwrap();
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = Document::parse(edit(configuration.to_owned()) + "<status" + status).unwrap();
    let version = tierce_cib::version::Version::of(old.root()).unwrap();
    version.bumped(tierce_cib::version::Change::Configuration).set(&mut new);
    tierce_cib::patch::make(&old, &new).unwrap().write()
}

/// A patchset that adds a resource to a CIB.
pub fn adding(text: &str, rsc: &str) -> String {
    let old = Document::parse(text.to_owned()).unwrap();
    let mut new = old.clone();
    let resources =
        new.root().child("configuration").unwrap().child("resources").unwrap().node_id();
    let primitive = new.create(resources, "primitive");
    for (key, value) in
        [("id", rsc), ("class", "ocf"), ("provider", "pacemaker"), ("type", "Dummy")]
    {
        new.set(primitive, key, value);
    }
    let version = tierce_cib::version::Version::of(old.root()).unwrap();
    version.bumped(tierce_cib::version::Change::Configuration).set(&mut new);
    tierce_cib::patch::make(&old, &new).unwrap().write()
}
