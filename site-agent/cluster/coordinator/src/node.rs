//! The node's state machine: views, orders and answers, and the coordinator's extra duties.

mod agent;
mod change;
mod plan;
mod tickets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tierce_cib::values::is_true;
use tierce_cib::xml::Document;
use tierce_controller::{self as controller, CallId, Controller, Told};
use tierce_ring::{Delivery, Guarantee, NodeId, Refusal, View, VoteRules};
use tierce_scheduler::Operation;
use tierce_scheduler::history::Change;

use crate::io::{Clock, Effect, Input, Refused, Role};
use crate::journal::{Agency, Journal, Write};
use crate::lease::Leases;
use crate::limits::{DIGEST_EVERY, PIECE, PUSHES, UNTIMELY};
use crate::message::{Card, Message, Order, Stamp};
use crate::node_list::NodeList;
use crate::replica::{Held, Replica};
use agent::Unsure;
use change::Push;
use plan::Fences;

/// What a node starts with, from its disk.
#[derive(Debug)]
pub struct Kept {
    /// Its CIB.
    pub cib: Document,
    /// The journal of the site's agent; whatever it says, it may be an older copy.
    pub journal: Journal,
    /// The nodes of the site.
    pub nodes: NodeList,
    /// When a ring of them is quorate.
    pub votes: VoteRules,
}

/// See the crate.
#[derive(Debug)]
pub struct Node {
    name: String,
    id: NodeId,
    replica: Replica,
    view: Option<View>,
    coordinator: Option<NodeId>,
    controller: Option<Controller>,
    /// Set while a requested plan waits for our own writes. It lists the lost tickets.
    plan: Option<Vec<String>>,
    /// Tags of the controller's own writes that have not come around.
    writes: BTreeSet<u64>,
    /// Tags of changes that a caller waits for, with the caller's number.
    asked: BTreeMap<u64, u64>,
    /// Of these, whole configurations that are on their way.
    pushes: BTreeMap<u64, Push>,
    /// Messages that the ring had no room for.
    again: BTreeMap<u64, (Bytes, Guarantee)>,
    sent: BTreeMap<u64, (Bytes, Guarantee)>,
    /// The members that joined this ring from elsewhere. They take our copy.
    takers: Vec<u32>,
    /// What is left of a copy that this node gives.
    copying: VecDeque<Message>,
    /// What has come of the copy that it takes.
    pieces: Vec<u8>,
    /// Operations under way here.
    orders: BTreeMap<u64, Box<Operation>>,
    /// Tickets that the site has; with a term: for a time.
    granted: BTreeMap<String, Option<u64>>,
    leases: Leases,
    /// Orders that wait until this node knows of time for their tickets, and until when at most.
    untimely: Vec<(Duration, u64, Box<Operation>)>,
    /// Who waits until nothing runs under a ticket any more.
    releases: BTreeMap<String, Vec<u64>>,
    /// An agent of the site is here.
    agent: Option<[u8; 16]>,
    /// Set while it acts: the journal's count of openings when its turn began.
    acts: Option<u64>,
    /// It was told to end, and has not yet.
    ending: bool,
    /// The tag of an undelivered request to start or stop acting.
    seeking: Option<u64>,
    /// Tags of the agent's writes, and its numbers.
    written: BTreeMap<u64, u64>,
    unsure: Vec<Unsure>,
    fences: Fences,
    last_tag: u64,
    changes: u64,
    /// The digest at the last mark.
    marked: Option<String>,
    left: bool,
    effects: VecDeque<Effect>,
}

impl Node {
    /// One that starts with what it has on disk.
    pub fn new(id: NodeId, name: &str, kept: Kept) -> Self {
        let agency = Agency::new(Journal { whole: false, ..kept.journal });
        let mut node = Self {
            name: name.to_owned(),
            id,
            replica: Replica::new(kept.cib, agency),
            view: None,
            coordinator: None,
            controller: None,
            plan: None,
            writes: BTreeSet::new(),
            asked: BTreeMap::new(),
            pushes: BTreeMap::new(),
            again: BTreeMap::new(),
            sent: BTreeMap::new(),
            takers: Vec::new(),
            copying: VecDeque::new(),
            pieces: Vec::new(),
            orders: BTreeMap::new(),
            granted: BTreeMap::new(),
            leases: Leases::default(),
            untimely: Vec::new(),
            releases: BTreeMap::new(),
            agent: None,
            acts: None,
            ending: false,
            seeking: None,
            written: BTreeMap::new(),
            unsure: Vec::new(),
            fences: Fences::new(kept.nodes, kept.votes),
            last_tag: 0,
            changes: 0,
            marked: None,
            left: false,
            effects: VecDeque::new(),
        };
        node.tell_card();
        node
    }

    /// The CIB as this node has it.
    pub fn cib(&self) -> &Document {
        self.replica.doc()
    }

    /// Who coordinates, if anybody is known to.
    pub fn coordinator(&self) -> Option<NodeId> {
        self.coordinator
    }

    /// Its part.
    pub fn role(&self) -> Role {
        match (&self.controller, self.replica.waits()) {
            (_, true) => Role::Joining,
            (Some(_), _) => Role::Coordinator,
            (None, _) => Role::Member,
        }
    }

    /// Whether it coordinates and has nothing left to do.
    pub fn is_settled(&self) -> bool {
        self.plan.is_none() && self.controller.as_ref().is_some_and(Controller::is_idle)
    }

    /// Whether all know that it leaves, and it may.
    pub fn has_left(&self) -> bool {
        self.left
    }

    /// What there is to do for the driver.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to call [`Self::step`] at the latest.
    pub fn poll_deadline(&self) -> Option<Duration> {
        let controller = self.controller.as_ref().and_then(Controller::poll_deadline);
        let timed = self.timed().filter_map(|(ticket, term)| self.leases.ends(ticket, term));
        let pull = self.next_pull();
        let waits = self.untimely.iter().map(|(until, ..)| *until);
        controller.into_iter().chain(timed).chain(pull).chain(waits).min()
    }

    /// Takes an input.
    pub fn step(&mut self, clock: Clock, input: Input) {
        match input {
            Input::View(view) => self.viewed(clock, view),
            Input::Delivered(delivery) => self.delivered(clock, &delivery),
            Input::Refused { tag, why } => self.refused(tag, why),
            Input::Ended { call, ending } => {
                let Some(operation) = self.orders.remove(&call) else { return };
                let (ok, changes) = (operation.succeeded(&ending), operation.ended(&ending));
                self.submit(&Message::Answer { call, ok, changes }, Guarantee::Agreed);
            }
            Input::Done { call, ok } => match self.orders.remove(&call) {
                // It was cancelled before it began. Its history must not show it as pending for
                // ever.
                Some(operation) if !ok => self.let_be(call, &operation),
                _ => {
                    let changes = Vec::new();
                    self.submit(&Message::Answer { call, ok, changes }, Guarantee::Agreed);
                }
            },
            Input::News { operation, ending } => {
                let r = &operation.record;
                let what =
                    format!("{} of {} on {} ended with {}", r.task, r.rsc, r.node, ending.rc);
                let changes = operation.ended(&ending);
                self.submit(&Message::News { what, changes }, Guarantee::Agreed);
            }
            Input::Patch { number, text } => self.patch(number, text),
            Input::Push { number, new, force } => {
                self.push(clock, Push { number, new, force, tries: PUSHES, judged: None });
            }
            Input::Status { number, changes } => self.status(number, changes),
            Input::RequestFencing { number, node } => self.request_fencing(clock, number, node),
            Input::Hold { number, held } => self.hold(number, &held),
            Input::Extend(held) => self.extend(held),
            Input::Release { number, ticket, term } => self.revoke(clock, number, ticket, term),
            Input::Drain { number, ticket, term } => self.drain(clock, number, ticket, term),
            Input::Reopen { number, ticket, at } => self.reopen(number, &ticket, at, clock.since),
            Input::Agent(store) => self.agent(store),
            Input::Write { number, write } => self.write(number, &write),
            Input::Whole => {
                if let Some(opened) = self.acts {
                    self.submit(&Message::Whole { opened }, Guarantee::Safe);
                }
            }
            Input::Forget { number } => self.forget(number),
            Input::Nodes(node_list, votes) => {
                (self.fences.node_list, self.fences.votes) = (node_list, votes);
                self.changed(clock, "the list of nodes was read again".to_owned());
            }
            Input::Leave => {
                let leaves = Message::Leaves { node: self.name.clone() };
                self.submit(&leaves, Guarantee::Agreed);
            }
            Input::Tick => self.control(clock, controller::Input::Tick),
        }
        self.plan_if_due(clock);
        self.watch(clock.since);
        self.seek();
    }

    // ---- sending ------------------------------------------------------------------------------

    fn submit(&mut self, message: &Message, guarantee: Guarantee) -> u64 {
        self.last_tag += 1;
        let tag = self.last_tag;
        match postcard::to_allocvec(message) {
            Ok(bytes) => self.send(tag, bytes.into(), guarantee),
            Err(e) => self.alarm(format!("a message was not sent: {e}")),
        }
        tag
    }

    fn send(&mut self, tag: u64, payload: Bytes, guarantee: Guarantee) {
        self.sent.insert(tag, (payload.clone(), guarantee));
        self.effects.push_back(Effect::Submit { tag, payload, guarantee });
    }

    fn refused(&mut self, tag: u64, why: Refusal) {
        let Some(message) = self.sent.remove(&tag) else { return };
        match why {
            // Retry after the next delivery, which frees room.
            Refusal::Full => drop(self.again.insert(tag, message)),
            why if self.seeking == Some(tag) => {
                self.seeking = None;
                self.alarm(format!("the agent here does not get its turn: {why}"));
            }
            why if self.written.remove(&tag).is_some() => {
                self.rest(&format!("its journal cannot be kept: {why}"));
            }
            why => match self.asked.remove(&tag) {
                Some(number) => self.answer(number, Err(Refused::NotSubmitted(why.to_string()))),
                None => self.alarm(format!("a message was lost: {why}")),
            },
        }
    }

    fn answer(&mut self, number: u64, result: Result<(), Refused>) {
        self.effects.push_back(Effect::Answer { number, result });
    }

    fn alarm(&mut self, what: String) {
        self.effects.push_back(Effect::Alarm(what));
    }

    /// The card that identifies this node to the others in every ring, including the first.
    pub fn card(&self) -> Bytes {
        let (name, stamp) = (self.name.clone(), self.replica.stamp());
        let (coordinates, fresh) = (self.controller.is_some(), self.view.is_none());
        let card = Card { name, stamp, coordinates, fresh };
        postcard::to_allocvec(&card).unwrap_or_default().into()
    }

    fn tell_card(&mut self) {
        let card = self.card();
        self.effects.push_back(Effect::Card(card));
    }

    // ---- views --------------------------------------------------------------------------------

    fn viewed(&mut self, clock: Clock, view: View) {
        let same = self.view.as_ref().is_some_and(|before| before.ring == view.ring);
        let left = view.left.clone();
        let names = self.names();
        self.view = Some(view);
        if self.ring().1 {
            self.fences.begin(clock);
        }
        if !same {
            self.fences.spared.clear();
            // The coordinator that ordered them may have forgotten them.
            for (_, call, operation) in std::mem::take(&mut self.untimely) {
                self.let_be(call, &operation);
            }
            self.meet();
            // A node that came back before a ring formed without it has also lost its orders.
            let gone = left.iter().map(|id| id.0).chain(self.takers.clone());
            for name in gone.filter_map(|id| names.get(&id)) {
                self.control(clock, controller::Input::NodeGone { node: name.clone() });
            }
            let mut back = self.names();
            back.retain(|id, _| self.takers.contains(id));
            for node in back.into_values() {
                self.is_back(clock, node);
            }
        }
        self.resolve(self.ring().1 && !self.replica.waits());
        self.tell_quorum();
        self.changed(clock, "nodes have come or gone".to_owned());
        self.tell_card();
    }

    fn cards(&self) -> Vec<(NodeId, tierce_ring::RingId, Card)> {
        let members = self.view.iter().flat_map(|view| &view.members);
        let card = |bytes: &Bytes| postcard::from_bytes(bytes).unwrap_or_default();
        members.map(|m| (m.node, m.from, card(&m.card))).collect()
    }

    fn names(&self) -> BTreeMap<u32, String> {
        self.cards().into_iter().map(|(id, _, card)| (id.0, card.name)).collect()
    }

    fn ring(&self) -> (u64, bool) {
        self.view.as_ref().map_or((0, false), |view| (view.ring.seq, view.quorum.quorate))
    }

    /// Decides for a new ring whose copy wins (own-lineage), who sends it and who coordinates. All
    /// nodes reach the same result from the same cards.
    fn meet(&mut self) {
        let cards = self.cards();
        let with_copy = cards.iter().filter(|(_, _, card)| card.stamp.is_some());
        let best = with_copy.max_by_key(|(id, _, card)| (card.stamp, std::cmp::Reverse(*id)));
        let Some((best, lineage, first)) = best else { return };
        let belongs = |(id, from, card): &&(NodeId, tierce_ring::RingId, Card)| {
            let together = from == lineage && !card.fresh && !first.fresh;
            id == best || together && card.stamp.is_some()
        };
        let (own, others): (Vec<_>, Vec<_>) = cards.iter().partition(|card| belongs(card));
        let before = own.iter().find(|(_, _, card)| card.coordinates);
        self.coordinator = before.or(own.first()).map(|(id, _, _)| *id);
        self.takers = others.iter().map(|(id, _, _)| id.0).collect();
        self.copying.clear();
        self.pieces.clear();
        if !own.iter().any(|(id, _, _)| *id == self.id) {
            self.rest("this node was not where the site has gone on");
            self.replica.await_copy();
            self.effects.push_back(Effect::Reset);
            self.orders.clear();
            return self.take_part();
        }
        if own.first().is_some_and(|(id, _, _)| *id == self.id) && !others.is_empty() {
            self.give_copy();
        }
        self.present();
        self.take_part();
    }

    fn present(&mut self) {
        let members: Vec<(u32, String)> = self.names().into_iter().collect();
        let ring = self.ring();
        self.replica.presence(&members, &self.takers, ring);
    }

    fn give_copy(&mut self) {
        let Some(stamp) = self.replica.stamp() else { return };
        let bytes = match self.replica.write() {
            Ok(bytes) => bytes,
            Err(e) => return self.alarm(format!("no copy for the others: {e}")),
        };
        let (ring, count) = (self.ring().0, bytes.chunks(PIECE).count());
        let pieces = bytes.chunks(PIECE).enumerate().map(|(n, piece)| {
            let (bytes, last) = (piece.to_vec(), n + 1 == count);
            Message::Copy { ring, bytes, last, stamp }
        });
        self.copying = pieces.collect();
        self.next_piece();
    }

    fn next_piece(&mut self) {
        if let Some(piece) = self.copying.pop_front() {
            self.submit(&piece, Guarantee::Agreed);
        }
    }

    /// Begins to coordinate, or ends it.
    fn take_part(&mut self) {
        let before = self.role();
        let coordinates = self.coordinator == Some(self.id) && !self.replica.waits();
        if !coordinates {
            self.controller = None;
            self.plan = None;
        } else if self.controller.is_none() {
            // Numbers of orders are never used twice: rings only grow.
            self.controller = Some(Controller::new(self.ring().0 << 24, self.releasing()));
        }
        if self.role() != before {
            self.effects.push_back(Effect::Role(self.role()));
        }
    }

    fn tell_quorum(&mut self) {
        let (_, quorate) = self.ring();
        let known = is_true(self.replica.doc().root().attr("have-quorum"));
        if self.controller.is_some() && known != quorate {
            let quorum = Message::Status(vec![Change::Quorum(quorate)]);
            // Do not plan until this is delivered: without quorum, no node may be fenced.
            let tag = self.submit(&quorum, Guarantee::Agreed);
            self.writes.insert(tag);
        }
    }

    // ---- messages -----------------------------------------------------------------------------

    fn delivered(&mut self, clock: Clock, delivery: &Delivery) {
        if let Some(tag) = delivery.own {
            self.sent.remove(&tag);
            self.seeking = self.seeking.filter(|seeking| *seeking != tag);
        }
        for (tag, (payload, guarantee)) in std::mem::take(&mut self.again) {
            self.send(tag, payload, guarantee);
        }
        let message = match postcard::from_bytes::<Message>(&delivery.payload) {
            Ok(message) => message,
            Err(e) => return self.alarm(format!("node {} talks oddly: {e}", delivery.sender)),
        };
        let ring = self.ring();
        let sure = ring.1 && !delivery.transitional;
        let held = Held { message, own: delivery.own, ring, sure };
        // These messages change nothing, so they need not wait for a copy.
        let held = match held.message {
            Message::Copy { ring, bytes, last, stamp } => {
                if ring == held.ring.0 {
                    self.copied(clock, &bytes, last, stamp, held.own.is_some());
                }
                return;
            }
            Message::Pull { node, question } => {
                let left = self.leases.left(clock.since);
                if !left.is_empty() {
                    let answer = Message::Remaining { to: node, question, left };
                    self.submit(&answer, Guarantee::Agreed);
                }
                return;
            }
            Message::Remaining { to, question, left } => {
                if to == self.name {
                    self.leases.answered(question, left);
                }
                return;
            }
            message => Held { message, ..held },
        };
        if !self.replica.waits() {
            self.apply(clock, held);
        } else if !self.replica.hold(held) {
            self.alarm("too much was told before the copy of the CIB had come".to_owned());
        }
        self.tell_card();
    }

    fn copied(&mut self, clock: Clock, bytes: &[u8], last: bool, stamp: Stamp, own: bool) {
        if own {
            return self.next_piece();
        }
        if !self.replica.waits() {
            return;
        }
        self.pieces.extend_from_slice(bytes);
        if !last {
            return;
        }
        let before = self.replica.to_plan();
        match self.replica.replace(&std::mem::take(&mut self.pieces), stamp) {
            Err(e) => self.alarm(format!("the copy of the CIB is damaged: {e}")),
            Ok(waited) => {
                self.remind(&before);
                self.present();
                self.read_tickets();
                self.effects.push_back(Effect::Store);
                let records = self.journal().records.clone();
                self.keep(Write { checkpoint: true, records });
                self.effects.push_back(Effect::Role(self.role()));
                for held in waited {
                    self.apply(clock, held);
                }
                self.tell_card();
            }
        }
    }

    fn apply(&mut self, clock: Clock, held: Held) {
        let Held { message, own, ring, sure } = held;
        let ours = own.is_some_and(|tag| self.writes.remove(&tag));
        self.changes += 1;
        match message {
            Message::Copy { .. } | Message::Pull { .. } | Message::Remaining { .. } => {}
            Message::Nodes(node_list) => {
                self.replica.fit(&node_list, ring);
                self.effects.push_back(Effect::Store);
            }
            Message::Spares(spared) => self.fences.spared = spared,
            Message::Released { ticket, result } => {
                self.released(&ticket, &result.map_err(Refused::StillActive), ring);
            }
            message @ (Message::Acts { .. }
            | Message::Write { .. }
            | Message::Whole { .. }
            | Message::Rests { .. }
            | Message::Forget) => self.told_of_agent(message, own, ring, sure),
            Message::Status(changes) => {
                self.off(&changes);
                for ticket in self.apply_status(&changes, ring) {
                    self.control(clock, controller::Input::TicketLost { ticket });
                }
                // Quorum may have changed back while the message was in flight.
                if changes.iter().any(|change| matches!(change, Change::Quorum(_))) {
                    self.tell_quorum();
                }
                if let Some(number) = own.and_then(|tag| self.asked.remove(&tag)) {
                    self.answer(number, Ok(()));
                }
                // A fencing record is only informational and does not invalidate a plan. So the
                // actions that follow the fencing begin at once.
                let (told, others): (Vec<_>, Vec<_>) =
                    changes.iter().partition(|change| matches!(change, Change::Fencing(_)));
                if !told.is_empty() {
                    self.effects.push_back(Effect::Store);
                }
                if !ours && !others.is_empty() {
                    self.changed(clock, "the status has changed".to_owned());
                }
            }
            Message::Patch(text) => {
                let result = self
                    .replica
                    .patch(&text, ring)
                    .map_err(|e| Refused::PatchRejected(e.to_string()));
                if result.is_ok() {
                    self.effects.push_back(Effect::Store);
                    self.keep(Write::default());
                    self.changed(clock, "the configuration has changed".to_owned());
                }
                self.patched(clock, own, sure, result);
            }
            Message::Order { call, to, order, pending } => {
                self.replica.status(pending.as_deref().map_or(&[][..], std::slice::from_ref), ring);
                match order {
                    _ if to != self.name => {}
                    Order::Operation(operation) => {
                        self.begin(call, operation, clock.since, clock.since + UNTIMELY);
                    }
                    order => self.effects.push_back(Effect::Order { call, order }),
                }
            }
            Message::Answer { call, ok, changes } => {
                self.replica.status(&changes, ring);
                self.control(clock, controller::Input::Ended { call: CallId(call), ok });
            }
            Message::News { what, changes } => {
                self.replica.status(&changes, ring);
                self.changed(clock, what);
            }
            Message::Mark => {
                let digest = self.digest();
                if self.controller.is_some() {
                    self.submit(&Message::Digest(digest.clone()), Guarantee::Agreed);
                }
                self.marked = Some(digest);
            }
            Message::Digest(digest) => {
                if self.marked.take().is_some_and(|ours| ours != digest) {
                    self.alarm(
                        "this node's CIB is not like the others': it takes a copy".to_owned(),
                    );
                    let wants = Message::Wants { node: self.name.clone() };
                    self.submit(&wants, Guarantee::Agreed);
                }
            }
            Message::Wants { node } => {
                if node == self.name {
                    // No node is new in this ring, so the copy's view of the members is correct.
                    self.takers.clear();
                    self.pieces.clear();
                    self.replica.await_copy();
                    self.take_part();
                } else if self.controller.is_some() {
                    self.give_copy();
                }
            }
            Message::Leaves { node } => {
                self.left |= node == self.name;
                let presence = tierce_scheduler::history::Presence::Left;
                self.replica.status(&[Change::Node { node, presence }], ring);
            }
        }
        if self.controller.is_some() && self.changes >= DIGEST_EVERY {
            self.changes = 0;
            self.submit(&Message::Mark, Guarantee::Agreed);
        }
    }

    fn digest(&self) -> String {
        tierce_cib::canonical::patch_digest(self.replica.doc().root())
    }

    // ---- the coordinator ----------------------------------------------------------------------

    fn changed(&mut self, clock: Clock, why: String) {
        self.control(clock, controller::Input::Changed { why });
    }

    fn control(&mut self, clock: Clock, input: controller::Input) {
        let Some(controller) = &mut self.controller else { return };
        controller.step(clock.since, input);
        let effects: Vec<_> = std::iter::from_fn(|| controller.poll_effect()).collect();
        for effect in effects {
            self.carry_out(clock, effect);
        }
    }

    fn carry_out(&mut self, clock: Clock, effect: controller::Effect) {
        use controller::Effect as Wanted;
        let (call, to, order) = match effect {
            Wanted::Plan { lost, .. } => return self.plan = Some(lost),
            Wanted::Write(change) => {
                let tag = self.submit(&Message::Status(vec![change]), Guarantee::Agreed);
                self.writes.insert(tag);
                return;
            }
            Wanted::Tell(told) => {
                if let Told::GaveUp { node, attempts } = &told {
                    self.not_fenced(node, *attempts);
                }
                let ended = match &told {
                    Told::Released { ticket } => Some((ticket.clone(), Ok(()))),
                    Told::Remains { ticket, remains } => {
                        Some((ticket.clone(), Err(remains.clone())))
                    }
                    _ => None,
                };
                if let Some((ticket, result)) = ended {
                    self.submit(&Message::Released { ticket, result }, Guarantee::Agreed);
                }
                return self.effects.push_back(Effect::Tell(told));
            }
            Wanted::Fence { call, node, action } => {
                return self.fence(clock, call.0, node, action);
            }
            Wanted::Execute { call, node, operation } => (call, node, Order::Operation(operation)),
            Wanted::Cancel { call, node, rsc, task, interval } => {
                (call, node, Order::Cancel { rsc, task, interval })
            }
            Wanted::Interrupt { call, node } => (call, node, Order::Interrupt { call: call.0 }),
            Wanted::Leave { call, node } => (call, node, Order::Leave),
        };
        // Remove a cancelled operation from the history, or the next plan would count it as done.
        let pending = match &order {
            Order::Operation(operation) => operation.pending(clock.moment.epoch()),
            Order::Cancel { rsc, task, interval } => {
                let (node, rsc, task) = (to.clone(), rsc.clone(), task.clone());
                Some(Change::Cancelled { node, rsc, task, interval: *interval })
            }
            _ => None,
        };
        let pending = pending.map(Box::new);
        self.submit(&Message::Order { call: call.0, to, order, pending }, Guarantee::Agreed);
    }
}
