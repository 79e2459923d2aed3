//! Carries out the node's effects, and returns the results to it.

mod acting;
mod adopt;
mod asks;
mod cib_writer;
mod done;
mod dump;
mod fencing;
mod health;
mod leaving;
mod members;
mod orders;
mod protection;
mod sbd;
mod start;
mod strays;
mod underway;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tierce_cib::time::Moment;
use tierce_coordinator::{Clock, Effect, Input, Node};
use tierce_fencing::{Boot, Device, Fencer, Level, Members};
use tierce_scheduler::history::Change;
use tierce_store::Completion;
use tierce_sys::clock::boottime;
use tierce_transport::{Event, Events, Membership, Message};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::actions::Agents;
use crate::agent::FromNode;
use crate::alerts::Alerts;
use crate::arbitrator::Arbitrator;
use crate::error::SiteError;
use crate::guard::Guard;
use crate::handle::{Ack, Ask};
use crate::journal::Disk;
use crate::limits::{AGENT_NEWS, HEALTH, IDLE};
use crate::locks::Lender;
use crate::settings::File;
use crate::view::{Fencings, MembershipView};
use adopt::Running;
use cib_writer::CibWriter;
use done::Done;
use dump::Dumps;
use health::Health;
use leaving::Leaving;
use strays::Strays;
use underway::Underway;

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
    kernel: tierce_guard_client::KernelLeases,
    arbitrator: Arbitrator,
    file: File,
    /// How long the agent here may act without news at the most.
    belief: Duration,
    membership: Arc<Membership>,
    lender: Lender,
    cib_writer: CibWriter,
    agents: Agents,
    reconciler: tierce_reconciler::Reconciler,
    /// The reconciler does not have the present configuration yet.
    units_changed: bool,
    /// The fencer with its devices and levels. It is rebuilt when these change.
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
    changes: BTreeMap<u64, Ack>,
    last_change: u64,
    view: Option<tierce_ring::View>,
    alarms: Vec<String>,
    alerts: Alerts,
    fencings: Fencings,
    /// The disk does not have the newest CIB.
    unkept: bool,
    /// When a disk that took something not is tried again.
    mend_at: Duration,
    leaving: Option<Leaving>,
    health: Health,
    dumps: Dumps,
    /// The nodes that this one is fencing, by the number of the order.
    fencing: BTreeMap<u64, String>,
    /// What this node promises for its present boot.
    boot: Boot,
    /// What the fencer knows of all nodes.
    members: Members,
    watchers: tierce_fencing::sbd::Watchers,
}

fn clock() -> Clock {
    // This clock counts through suspend, because a deadline does not wait for the machine.
    let since = boottime();
    let now = Timestamp::now().as_second();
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
        let mut quorum = interval(tierce_sbd::core::times::LOOP);
        quorum.set_missed_tick_behavior(MissedTickBehavior::Delay);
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
                    None => return tracing::error!(
                        "the ring has ended, or this node was too slow for it"
                    ),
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
                            let _ = tell.send(
                                MembershipView::new(&self.file.node, &self.file.nodes, &status),
                            );
                        }
                    }
                    Some(Ask::Agent(tell, number)) => self.agent_is_here(tell, number).await,
                    Some(Ask::Reload(file, tell)) => drop(tell.send(self.reload(*file).await)),
                    Some(ask) => self.ask(ask),
                    None => return self.membership.leave().await,
                },
                Some(write) = writes.recv() => self.written(&write),
                Some(result) = self.cib_writer.completion() => self.cib_written(result).await,
                repairs = self.reconciler.changed() => for repair in repairs {
                    self.keep_alarm(repair.to_string());
                    self.record_repair(repair);
                },
                verdict = self.arbitrator.next() => drop(self.membership.tell(verdict).await),
                _ = news.tick(), if self.node.acts() => self.prolong().await,
                _ = quorum.tick(), if self.file.guard.sbd.is_some() => self.tell_quorum().await,
                _ = health.tick() => {
                    self.pass_resets_on();
                    self.read_boots();
                    self.tell_health().await;
                    self.search_strays();
                    self.update_units();
                }
                () = sleep(until) => self.node.step(clock(), Input::Tick),
            }
            if self.node.has_left() {
                self.carry_out().await;
                tracing::info!("nothing runs here any more: this node leaves the site");
                if let Some(guard) = self.guard.take() {
                    guard.left().await;
                }
                self.membership.leave().await;
                self.flush_cib().await;
                return self.alerts.hooks.finish().await;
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
                tracing::info!(
                    ring = %view.ring,
                    members = view.members.len(),
                    quorate = view.quorum.quorate,
                    why = %view.quorum.why,
                    "view"
                );
                self.arbitrator.viewed(&view);
                self.members_viewed(&view);
                self.alerts
                    .viewed(view.members.iter().map(|m| m.node.0).collect(), &self.file.nodes);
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

    async fn reload(&mut self, file: File) -> Result<(), SiteError> {
        let ring = self.view.iter().flat_map(|view| &view.members).map(|member| member.node);
        self.file.may_become(&file, &ring.collect::<Vec<_>>())?;
        let settings = file.membership()?;
        let votes = settings.ring.votes.clone();
        self.membership.change(settings).await?;
        self.node.step(clock(), Input::Nodes(file.node_list(), votes));
        self.file = file;
        self.health.protection = protection::ProtectionCache::default();
        Ok(())
    }

    /// A new number for a change, and who waits for it.
    fn awaited(&mut self, tell: Option<Ack>) -> u64 {
        self.last_change += 1;
        if let Some(tell) = tell {
            self.changes.insert(self.last_change, tell);
        }
        self.last_change
    }

    /// Submits changes of the CIB's status. Nobody waits for them.
    fn submit_status(&mut self, changes: Vec<Change>) {
        let number = self.awaited(None);
        self.node.step(clock(), Input::Status { number, changes });
    }

    // ---- what goes out ------------------------------------------------------------------------

    async fn carry_out(&mut self) {
        while let Some(effect) = self.node.poll_effect() {
            if let Some(effect) = self.cib_writer.admit(effect) {
                self.apply(effect).await;
            }
            if self.cib_writer.is_full() {
                self.flush_cib().await;
            }
        }
        self.lender.tell(self.node.held(), self.file.timing().token);
        self.tell_guard();
        self.alerts.look_at_attributes(self.node.cib());
    }

    async fn apply(&mut self, effect: Effect) {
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
                    let _ = tell.send(result.map_err(Into::into));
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

    fn alarm(&mut self, what: String) {
        tracing::warn!(alarm = %what, "alarm");
        self.keep_alarm(what);
    }

    fn keep_alarm(&mut self, what: String) {
        const KEPT: usize = 20;
        self.alarms.retain(|said| *said != what);
        self.alarms.push(what);
        let old = self.alarms.len().saturating_sub(KEPT);
        self.alarms.drain(..old);
    }

    fn keep(&mut self) {
        self.end_needless_fencings();
        self.alerts.stored(self.node.cib());
        self.devices_due = true;
        self.running.needs = None;
        self.units_changed = true;
        self.strays.search_soon();
        self.write_cib();
    }

    fn reset(&mut self) {
        self.alerts.reset();
        for (_, task) in std::mem::take(&mut self.recurring) {
            task.abort();
        }
        self.underway.take_all_back();
    }
}
