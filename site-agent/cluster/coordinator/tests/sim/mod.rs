//! Simulates a site on virtual time. Rings, CIB replicas and the scheduler are real; machines, the
//! network and agents are fake. Times are in nanoseconds unless a name says otherwise.
//!
//! The simulation panics if a resource runs on two machines at once, if two site agents are active
//! at once, or if a site agent is activated with a supposedly complete journal that lacks a durable
//! write.
#![allow(clippy::unwrap_used, unreachable_pub, dead_code)] // all of it is test code

mod agent;
mod inspection;
mod patches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::ControllerEvent;
use tierce_coordinator::{
    ClockReading, Effect, Input, Journal, Node, NodeCommand, NodeStartupState,
    strip_transient_status,
};
use tierce_ring::{self as ring, NodeId, Recipients, Ring, Settings, Time, Timing, VoteRules};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{OperationResult, Task};

pub use patches::{patch_adding_resource, patch_editing_config, patch_replacing_text};

const NANOS_PER_MS: u64 = 1_000_000;
const ONE_WAY_LATENCY: u64 = NANOS_PER_MS / 4;
/// Time from a link cut or power loss until the peer is reported as unreachable.
const LINK_DOWN_DELAY: u64 = 250 * NANOS_PER_MS;
const ACTION_DURATION: u64 = 20 * NANOS_PER_MS;
const FENCING_DURATION: u64 = 300 * NANOS_PER_MS;
/// Time from fencing until the machine is powered on again.
const REBOOT_DELAY: u64 = 3_000 * NANOS_PER_MS;
const AGENT_START_DELAY: u64 = 50 * NANOS_PER_MS;
const AGENT_TICK_INTERVAL: u64 = 60 * NANOS_PER_MS;
/// Responses to requests with this id are not recorded.
const IGNORED_REQUEST_ID: u64 = u64::MAX;
const START_UNIX_SECS: i64 = 1_700_000_000;

#[derive(Debug)]
enum Event {
    Tick,
    Packet { from: usize, bytes: Bytes },
    Reachability { peer: usize, is_reachable: bool },
    RingSeqPersisted { seq: u64 },
    ActionFinished { call_id: u64 },
    ExecuteFencing { call_id: u64, target: usize },
    FencingConfirmed { call_id: u64 },
    PowerOn,
    AgentStarted,
    AgentTick,
    AgentExit,
}

#[derive(Debug, Default)]
struct FakeSiteAgent {
    is_running: bool,
    /// The end of the quorum lease that the node has lent to the agent.
    lease_deadline: u64,
    /// Ids of the journal writes that the agent has replayed or issued.
    known_write_ids: BTreeSet<u64>,
    is_active: bool,
}

struct Machine {
    is_powered_on: bool,
    /// Incremented at every power change. Events queued for an earlier incarnation are dropped.
    incarnation: u32,
    ring: Ring,
    node: Node,
    persisted_ring_seq: u64,
    stored_cib: String,
    stored_journal: Journal,
    agent: FakeSiteAgent,
    pending_actions: BTreeMap<u64, NodeCommand>,
    running_resources: BTreeSet<String>,
    next_tick_at: u64,
    paused_until: u64,
}

pub struct SimSite {
    pub now_ns: u64,
    /// How far the clocks of the `Node`s are ahead of those of the `Ring`s; see `jump_node_clocks`.
    node_clock_offset: u64,
    machines: Vec<Machine>,
    ring_timing: Timing,
    event_queue: BTreeMap<(u64, u64), (usize, u32, Event)>,
    last_event_id: u64,
    cut_links: BTreeSet<(usize, usize)>,
    pub responses_by_request_id: BTreeMap<u64, Result<(), tierce_coordinator::ChangeError>>,
    pub controller_events: Vec<(u64, ControllerEvent)>,
    pub log: Vec<String>,
    pub alarms: Vec<String>,
    recent_deliveries: Vec<ring::Delivery>,
    /// Ids of the journal writes that were acknowledged to an agent.
    durable_write_ids: BTreeSet<u64>,
    pub agent_activation_count: u32,
    /// Machines that no fence device can switch off.
    pub unfenceable_machines: BTreeSet<usize>,
    /// If set, the next fenced machine reboots at once, and the confirmation arrives this much
    /// later.
    pub fence_confirmation_delay_ms: Option<u64>,
    pub extra_action_delay_ms: u64,
    pub extra_fencing_delay_ms: u64,
    last_write_id: u64,
}

/// Nodes are named `n1`, `n2`, ... and resources `r1`, `r2`, ... The fence device is `power`.
pub fn cib_xml(nodes: usize, resources: usize) -> String {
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

impl SimSite {
    pub fn new(nodes: usize, resources: usize) -> Self {
        Self::with_cib(nodes, &cib_xml(nodes, resources))
    }

    /// Powers on all machines, each with the given CIB on its disk.
    pub fn with_cib(nodes: usize, stored_cib: &str) -> Self {
        Self::with_ring_timing(nodes, stored_cib, Timing::default())
    }

    pub fn with_ring_timing(nodes: usize, stored_cib: &str, ring_timing: Timing) -> Self {
        let machine = |i: usize| Machine {
            is_powered_on: false,
            incarnation: 0,
            ring: Ring::new(
                ring_settings(i, nodes, ring_timing),
                0,
                Time::from_nanos(NANOS_PER_MS),
            )
            .unwrap(),
            node: Node::new(
                node_id(i),
                &node_name(i),
                node_startup_state(stored_cib, Journal::default(), nodes, ring_timing),
            ),
            stored_journal: Journal::default(),
            agent: FakeSiteAgent::default(),
            persisted_ring_seq: 0,
            stored_cib: stored_cib.to_owned(),
            pending_actions: BTreeMap::new(),
            running_resources: BTreeSet::new(),
            next_tick_at: 0,
            paused_until: 0,
        };
        let mut site = Self {
            now_ns: NANOS_PER_MS,
            node_clock_offset: 0,
            ring_timing,
            machines: (0..nodes).map(machine).collect(),
            event_queue: BTreeMap::new(),
            last_event_id: 0,
            cut_links: BTreeSet::new(),
            responses_by_request_id: BTreeMap::new(),
            controller_events: Vec::new(),
            log: Vec::new(),
            alarms: Vec::new(),
            recent_deliveries: Vec::new(),
            durable_write_ids: BTreeSet::new(),
            agent_activation_count: 0,
            unfenceable_machines: BTreeSet::new(),
            fence_confirmation_delay_ms: None,
            extra_action_delay_ms: 0,
            extra_fencing_delay_ms: 0,
            last_write_id: 0,
        };
        (0..nodes).for_each(|i| site.power_on(i));
        site
    }

    fn schedule_event(&mut self, delay: u64, machine: usize, event: Event) {
        self.last_event_id += 1;
        let incarnation = self.machines[machine].incarnation;
        self.event_queue
            .insert((self.now_ns + delay, self.last_event_id), (machine, incarnation, event));
    }

    fn clock(&self) -> ClockReading {
        let since = Duration::from_nanos(self.now_ns + self.node_clock_offset);
        ClockReading { monotonic: since, wall: wall_time_after_start(since) }
    }

    fn is_connected(&self, a: usize, b: usize) -> bool {
        self.machines[a].is_powered_on
            && self.machines[b].is_powered_on
            && !self.cut_links.contains(&(a.min(b), a.max(b)))
    }

    pub fn power_on(&mut self, i: usize) {
        if self.machines[i].is_powered_on {
            return;
        }
        let (count, now) = (self.machines.len(), Time::from_nanos(self.now_ns));
        let m = &mut self.machines[i];
        (m.is_powered_on, m.incarnation) = (true, m.incarnation + 1);
        m.ring = Ring::new(ring_settings(i, count, self.ring_timing), m.persisted_ring_seq, now)
            .unwrap();
        m.node = Node::new(
            node_id(i),
            &node_name(i),
            node_startup_state(&m.stored_cib, m.stored_journal.clone(), count, self.ring_timing),
        );
        m.agent = FakeSiteAgent::default();
        m.next_tick_at = 0;
        self.log.push(format!("{} ms: {} is on", self.now_ns / NANOS_PER_MS, node_name(i)));
        self.schedule_link_updates(i);
        self.schedule_event(0, i, Event::Tick);
        self.schedule_event(AGENT_START_DELAY, i, Event::AgentStarted);
    }

    pub fn power_off(&mut self, i: usize) {
        let m = &mut self.machines[i];
        m.is_powered_on = false;
        m.incarnation += 1;
        m.running_resources.clear();
        m.pending_actions.clear();
        self.log.push(format!("{} ms: {} is off", self.now_ns / NANOS_PER_MS, node_name(i)));
        self.schedule_link_updates(i);
    }

    /// Delays all events of machine `i`. Its links count as down until the pause ends.
    pub fn pause(&mut self, i: usize, duration: Duration) {
        let duration = duration.as_nanos() as u64;
        self.machines[i].paused_until = self.now_ns + duration;
        for other in (0..self.machines.len()).filter(|other| *other != i) {
            for (delay, is_reachable) in [(LINK_DOWN_DELAY, false), (duration, true)] {
                self.schedule_event(delay, other, Event::Reachability { peer: i, is_reachable });
            }
        }
    }

    pub fn is_paused(&self, i: usize) -> bool {
        self.now_ns < self.machines[i].paused_until
    }

    /// Requests a shutdown, waits until the node has left, and boots it again 300 ms later.
    pub fn restart_gracefully(&mut self, i: usize) {
        self.set_node_attribute(i, "shutdown", "1");
        let until = self.now_ns + 10_000 * NANOS_PER_MS;
        while !self.machines[i].node.has_left() {
            assert!(self.now_ns < until, "{} does not leave: {:#?}", node_name(i), self.log);
            self.run_for(10);
        }
        self.power_off(i);
        self.run_for(300);
        self.power_on(i);
    }

    /// Replays recent deliveries on machine `i` alone, until its CIB differs from the others.
    pub fn make_cib_diverge(&mut self, i: usize) {
        let (clock, before) = (self.clock(), self.cib_text(i));
        for delivery in self.recent_deliveries.clone() {
            self.machines[i].node.step(clock, Input::Delivered(delivery));
            if self.cib_text(i) != before {
                return;
            }
        }
        panic!("no recent delivery changes the CIB");
    }

    /// Cuts or restores all links between `side` and the other machines.
    pub fn set_partitioned(&mut self, side: &[usize], is_cut: bool) {
        for a in side {
            for b in (0..self.machines.len()).filter(|b| !side.contains(b)) {
                let pair = (*a.min(&b), *a.max(&b));
                if is_cut {
                    self.cut_links.insert(pair)
                } else {
                    self.cut_links.remove(&pair)
                };
            }
        }
        self.log.push(format!(
            "{} ms: {side:?} {}",
            self.now_ns / NANOS_PER_MS,
            if is_cut { "cut" } else { "healed" }
        ));
        for machine in side {
            self.schedule_link_updates(*machine);
        }
    }

    /// Schedules a `Reachability` event at both ends of each link of machine `i`. A working link is
    /// reported after 5 ms, and a broken one after `LINK_DOWN_DELAY`.
    fn schedule_link_updates(&mut self, i: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != i) {
            let is_reachable = self.is_connected(i, other);
            let delay = if is_reachable { 5 * NANOS_PER_MS } else { LINK_DOWN_DELAY };
            self.schedule_event(delay, i, Event::Reachability { peer: other, is_reachable });
            self.schedule_event(delay, other, Event::Reachability { peer: i, is_reachable });
        }
    }

    pub fn send_node_input(&mut self, i: usize, input: Input) {
        let clock = self.clock();
        self.machines[i].node.step(clock, input);
        self.execute_pending_effects(i);
    }

    /// Advances the clocks of the `Node`s, but not of the `Ring`s, by `ms`, and then runs for 500
    /// ms. This triggers long timeouts without simulating minutes of token rotation, which would be
    /// too slow.
    pub fn jump_node_clocks(&mut self, ms: u64) {
        self.node_clock_offset += ms * NANOS_PER_MS;
        for i in 0..self.machines.len() {
            if self.machines[i].is_powered_on {
                self.send_node_input(i, Input::Tick);
            }
        }
        self.run_for(500);
    }

    /// Sets the ticket's `granted` attribute directly, as an administrator would. Such a grant has
    /// no lease, so it does not expire.
    pub fn set_ticket_granted(&mut self, ticket: &str, granted: bool) {
        let (ticket, attribute) = (ticket.to_owned(), "granted".to_owned());
        let change =
            StatusChange::TicketAttribute { ticket, attribute, value: Some(granted.to_string()) };
        let machine = self.coordinator().unwrap();
        self.send_node_input(
            machine,
            Input::UpdateStatus { request_id: IGNORED_REQUEST_ID, changes: vec![change] },
        );
    }

    pub fn set_node_attribute(&mut self, i: usize, name: &str, value: &str) {
        let (node, value) = (self::node_name(i), Some(value.to_owned()));
        let change = StatusChange::TransientAttribute { node, name: name.to_owned(), value };
        self.send_node_input(
            i,
            Input::UpdateStatus { request_id: IGNORED_REQUEST_ID, changes: vec![change] },
        );
    }

    pub fn run_for(&mut self, ms: u64) {
        let end = self.now_ns + ms * NANOS_PER_MS;
        while let Some(((at, _), (i, incarnation, event))) = self.event_queue.pop_first() {
            if at > end {
                self.last_event_id += 1;
                self.event_queue.insert((at, self.last_event_id), (i, incarnation, event));
                break;
            }
            self.now_ns = at;
            let alive = self.machines[i].incarnation == incarnation;
            if alive && self.is_paused(i) {
                self.schedule_event(self.machines[i].paused_until - at, i, event);
            } else if alive && (self.machines[i].is_powered_on || matches!(event, Event::PowerOn)) {
                self.handle_event(i, event);
            }
            self.assert_nothing_runs_twice();
        }
        self.now_ns = end;
    }

    fn handle_event(&mut self, i: usize, event: Event) {
        let now = Time::from_nanos(self.now_ns);
        match event {
            // A superseded tick would schedule another one, so their number would only grow.
            Event::Tick if self.machines[i].next_tick_at > self.now_ns => return,
            Event::Tick => {
                self.machines[i].next_tick_at = 0;
                self.machines[i].ring.step(now, ring::Input::Tick);
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::Tick);
            }
            Event::Packet { from, bytes } => {
                if self.is_connected(i, from) {
                    let from = node_id(from);
                    self.machines[i].ring.step(now, ring::Input::Received { from, bytes });
                }
            }
            Event::Reachability { peer: other, is_reachable } => {
                if (self.is_connected(i, other) && !self.is_paused(other)) == is_reachable {
                    let node = node_id(other);
                    self.machines[i]
                        .ring
                        .step(now, ring::Input::Reachability { node, is_reachable });
                }
            }
            Event::RingSeqPersisted { seq } => {
                self.machines[i].persisted_ring_seq = seq;
                self.machines[i].ring.step(now, ring::Input::Persisted { seq });
            }
            Event::ActionFinished { call_id } => self.finish_action(i, call_id),
            Event::ExecuteFencing { call_id, target }
                if self.unfenceable_machines.contains(&target) =>
            {
                let clock = self.clock();
                self.machines[i]
                    .node
                    .step(clock, Input::CommandFinished { call: call_id, succeeded: false });
            }
            Event::ExecuteFencing { call_id, target }
                if let Some(ms) = self.fence_confirmation_delay_ms.take() =>
            {
                self.power_off(target);
                self.power_on(target);
                self.schedule_event(ms * NANOS_PER_MS, i, Event::FencingConfirmed { call_id });
            }
            Event::FencingConfirmed { call_id } => {
                let clock = self.clock();
                self.machines[i]
                    .node
                    .step(clock, Input::CommandFinished { call: call_id, succeeded: true });
            }
            Event::ExecuteFencing { call_id, target } => {
                self.power_off(target);
                self.schedule_event(REBOOT_DELAY, target, Event::PowerOn);
                let clock = self.clock();
                // Like the real driver, record the fencing in the status before reporting
                // completion.
                let change =
                    StatusChange::FencingHistoryEntry(vec![("node".to_owned(), node_name(target))]);
                let report =
                    Input::UpdateStatus { request_id: IGNORED_REQUEST_ID, changes: vec![change] };
                self.machines[i].node.step(clock, report);
                self.machines[i]
                    .node
                    .step(clock, Input::CommandFinished { call: call_id, succeeded: true });
            }
            Event::PowerOn => self.power_on(i),
            Event::AgentStarted => {
                self.machines[i].agent.is_running = true;
                let store = [i as u8 + 1; 16];
                let clock = self.clock();
                self.machines[i].node.step(clock, Input::AgentPresence(Some(store)));
                self.schedule_event(AGENT_TICK_INTERVAL, i, Event::AgentTick);
            }
            Event::AgentTick => self.tick_agent(i),
            Event::AgentExit => self.restart_agent(i),
        }
        self.execute_pending_effects(i);
    }

    fn finish_action(&mut self, i: usize, call_id: u64) {
        let Some(command) = self.machines[i].pending_actions.remove(&call_id) else { return };
        let clock = self.clock();
        let m = &mut self.machines[i];
        let NodeCommand::Operation(operation) = command else {
            m.node.step(clock, Input::CommandFinished { call: call_id, succeeded: true });
            if matches!(command, NodeCommand::Leave) {
                m.node.step(clock, Input::Leave);
            }
            return;
        };
        let (rsc, task) = (operation.record.rsc.clone(), operation.record.task);
        let rc = match task {
            Task::Start => {
                m.running_resources.insert(rsc.clone());
                0
            }
            Task::Stop => {
                m.running_resources.remove(&rsc);
                0
            }
            _ if m.running_resources.contains(&rsc) => 0,
            _ => 7,
        };
        self.log.push(format!(
            "{} ms: {task} {rsc} on {} = {rc}",
            self.now_ns / NANOS_PER_MS,
            node_name(i)
        ));
        let result = OperationResult {
            rc,
            execution_status: None,
            exit_reason: String::new(),
            duration_ms: 20,
            finished_at: clock.wall.epoch_seconds(),
            extra_attributes: Vec::new(),
            exempt_from_fail_count: false,
        };
        self.machines[i].node.step(clock, Input::OperationFinished { call: call_id, result });
    }

    /// Executes the effects of the machine's ring and node, and schedules their next tick.
    fn execute_pending_effects(&mut self, i: usize) {
        loop {
            let now = Time::from_nanos(self.now_ns);
            let clock = self.clock();
            if let Some(effect) = self.machines[i].ring.poll_effect() {
                match effect {
                    ring::Effect::Send { to, bytes } => self.send_packet(i, &to, &bytes),
                    ring::Effect::Persist { seq } => {
                        self.schedule_event(2 * NANOS_PER_MS, i, Event::RingSeqPersisted { seq });
                    }
                    ring::Effect::Deliver(next) => {
                        if next.local_tag.is_none() {
                            self.recent_deliveries.truncate(100);
                            self.recent_deliveries.insert(0, next.clone());
                        }
                        self.machines[i].node.step(clock, Input::Delivered(next));
                    }
                    ring::Effect::View(view) => {
                        let from = |m: &ring::Member| format!("{} of {}", m.node, m.previous_ring);
                        let members: Vec<String> = view.members.iter().map(from).collect();
                        let root = self.machines[i].node.cib().root();
                        let version = tierce_cib::version::Version::from_element(root).unwrap();
                        let role = self.machines[i].node.role();
                        let message = format!("{} {members:?} with {version}, {role:?}", view.ring);
                        self.log.push(format!(
                            "{} ms: {} sees {message}",
                            self.now_ns / NANOS_PER_MS,
                            node_name(i)
                        ));
                        self.machines[i].node.step(clock, Input::ViewChanged(view));
                    }
                    ring::Effect::Refused { tag, reason } => {
                        self.machines[i].node.step(clock, Input::SubmitRefused { tag, reason });
                    }
                    _ => {}
                }
            } else if let Some(effect) = self.machines[i].node.poll_effect() {
                match effect {
                    Effect::Submit { tag, payload, guarantee } => {
                        let submit = ring::Input::Submit { tag, group: None, payload, guarantee };
                        self.machines[i].ring.step(now, submit);
                    }
                    Effect::SetNodeAnnouncement(announcement) => {
                        self.machines[i].ring.step(now, ring::Input::SetAppState(announcement));
                    }
                    Effect::Execute { call: call_id, command } => {
                        self.machines[i].pending_actions.insert(call_id, command);
                        self.schedule_event(
                            ACTION_DURATION + self.extra_action_delay_ms * NANOS_PER_MS,
                            i,
                            Event::ActionFinished { call_id },
                        );
                    }
                    Effect::Fence { call: call_id, node, reason, .. } => {
                        let message = format!("{} fences {node}, because: {reason}", node_name(i));
                        self.log.push(format!("{} ms: {message}", self.now_ns / NANOS_PER_MS));
                        let target =
                            (0..self.machines.len()).find(|t| node_name(*t) == node).unwrap();
                        self.schedule_event(
                            FENCING_DURATION + self.extra_fencing_delay_ms * NANOS_PER_MS,
                            i,
                            Event::ExecuteFencing { call_id, target },
                        );
                    }
                    Effect::PersistCib => {
                        self.machines[i].stored_cib =
                            strip_transient_status(self.machines[i].node.cib()).to_xml();
                    }
                    Effect::Respond { request_id: IGNORED_REQUEST_ID, .. }
                    | Effect::CancelOperations
                    | Effect::ForgetResource(_)
                    | Effect::RoleChanged(_) => {}
                    Effect::Respond { request_id: number, result } => {
                        let message = format!("change {number} by {}: {result:?}", node_name(i));
                        self.log.push(format!("{} ms: {message}", self.now_ns / NANOS_PER_MS));
                        self.responses_by_request_id.insert(number, result);
                    }
                    Effect::ControllerEvent(report) => {
                        self.controller_events.push((self.now_ns / NANOS_PER_MS, report));
                    }
                    Effect::Alarm(message) => {
                        self.alarms.push(format!("{}: {message}", node_name(i)));
                    }
                    Effect::ActivateAgent(journal) => self.activate_agent(i, &journal),
                    Effect::StopAgent(reason) => {
                        self.log.push(format!(
                            "{} ms: {}'s agent ends: {reason}",
                            self.now_ns / NANOS_PER_MS,
                            node_name(i)
                        ));
                        self.schedule_event(5 * NANOS_PER_MS, i, Event::AgentExit);
                    }
                    Effect::PersistJournal(head, write) => {
                        let disk = &mut self.machines[i].stored_journal;
                        disk.head = head;
                        if write.is_checkpoint {
                            disk.records.clear();
                        }
                        disk.records.extend(write.records);
                    }
                    Effect::JournalReplicated { write_id: write, .. } => {
                        self.durable_write_ids.insert(write);
                    }
                }
            } else {
                break;
            }
        }
        let ring = self.machines[i].ring.poll_deadline().map(Time::as_nanos);
        let node = self.machines[i].node.poll_deadline();
        let node = node.map(|next| (next.as_nanos() as u64).saturating_sub(self.node_clock_offset));
        if let Some(at) = ring.into_iter().chain(node).min()
            && (self.machines[i].next_tick_at == 0 || at < self.machines[i].next_tick_at)
        {
            self.machines[i].next_tick_at = at;
            self.schedule_event(at.saturating_sub(self.now_ns).max(1), i, Event::Tick);
        }
    }

    fn send_packet(&mut self, i: usize, to: &Recipients, bytes: &Bytes) {
        let to: Vec<NodeId> = match to {
            Recipients::One(node) => vec![*node],
            Recipients::Many(nodes) => nodes.to_vec(),
        };
        for node in to {
            let other = node.0 as usize - 1;
            if self.is_connected(i, other) {
                self.schedule_event(
                    ONE_WAY_LATENCY,
                    other,
                    Event::Packet { from: i, bytes: bytes.clone() },
                );
            }
        }
    }
}

fn node_startup_state(
    cib: &str,
    journal: Journal,
    count: usize,
    ring_timing: Timing,
) -> NodeStartupState {
    let nodes = (0..count).map(|i| (node_id(i).0, node_name(i))).collect();
    let cluster_name = cib.contains("#cluster-name").then(|| "paris".to_owned());
    let cib = Document::parse(cib.to_owned()).unwrap();
    NodeStartupState {
        cib,
        cluster_name,
        journal,
        node_list: nodes,
        ring_timing,
        vote_rules: VoteRules::default(),
    }
}

fn node_id(i: usize) -> NodeId {
    NodeId(u32::try_from(i + 1).unwrap())
}

fn node_name(i: usize) -> String {
    format!("n{}", i + 1)
}

fn ring_settings(i: usize, count: usize, timing: Timing) -> Settings {
    Settings { timing, ..Settings::new(node_id(i), (0..count).map(node_id)) }
}

pub fn wall_time_after_start(since: Duration) -> Moment {
    Moment::from_epoch_seconds(START_UNIX_SECS + i64::try_from(since.as_secs()).unwrap(), 0)
        .unwrap()
}
