//! Decides which command a device gets next.
//!
//! Most devices serve one client at a time. A command of a fencing goes before the queries of
//! people and monitors. If the device has no free slot, it cancels one of those queries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::{Effect, Id, Order};

#[derive(Debug, Default)]
pub(crate) struct Slots {
    devices: BTreeMap<Arc<str>, Line>,
}

#[derive(Debug, Default)]
struct Line {
    running: Vec<Running>,
    /// The commands of fencings, then queries. Each queue is in the order of arrival.
    waiting: [VecDeque<Order>; 2],
}

#[derive(Debug)]
struct Running {
    id: Id,
    question: bool,
    stopped: bool,
}

impl Slots {
    pub(crate) fn push(&mut self, order: Order, question: bool) {
        let line = self.devices.entry(Arc::clone(&order.device.name)).or_default();
        line.waiting[usize::from(question)].push_back(order);
    }

    /// Sends devices as many commands as they can take. Returns those that timed out in the queue.
    pub(crate) fn pump(&mut self, now: Instant, effects: &mut VecDeque<Effect>) -> Vec<Id> {
        let mut late = Vec::new();
        for line in self.devices.values_mut() {
            for waiting in &mut line.waiting {
                waiting.retain(|order| {
                    let in_time = now < order.until;
                    if !in_time {
                        late.push(order.id);
                    }
                    in_time
                });
            }
            line.fill(effects);
        }
        late
    }

    /// An order has ended, and its place is free.
    pub(crate) fn ended(&mut self, id: Id) {
        for line in self.devices.values_mut() {
            line.running.retain(|running| running.id != id);
        }
        self.devices.retain(|_, line| !line.is_idle());
    }

    /// Cancels a command. Returns whether it was still queued, in which case no answer will come.
    pub(crate) fn withdraw(&mut self, id: Id, effects: &mut VecDeque<Effect>) -> bool {
        for line in self.devices.values_mut() {
            if let Some(running) = line.running.iter_mut().find(|running| running.id == id) {
                running.stop(effects);
                return false;
            }
            for waiting in &mut line.waiting {
                waiting.retain(|order| order.id != id);
            }
        }
        true
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let waiting = self.devices.values().flat_map(|line| line.waiting.iter().flatten());
        waiting.map(|order| order.until).min()
    }
}

impl Line {
    fn fill(&mut self, effects: &mut VecDeque<Effect>) {
        for question in [false, true] {
            while let Some(next) = self.waiting[usize::from(question)].front() {
                if next.device.at_once.is_some_and(|most| self.running.len() >= most) {
                    if !question {
                        self.interrupt_a_question(effects);
                    }
                    return;
                }
                let Some(order) = self.waiting[usize::from(question)].pop_front() else { return };
                self.running.push(Running { id: order.id, question, stopped: false });
                effects.push_back(Effect::Run(order));
            }
        }
    }

    fn interrupt_a_question(&mut self, effects: &mut VecDeque<Effect>) {
        let on_its_way = self.running.iter().any(|running| running.question && running.stopped);
        let question = self.running.iter_mut().find(|running| running.question);
        if let (Some(question), false) = (question, on_its_way) {
            question.stop(effects);
        }
    }

    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.iter().all(VecDeque::is_empty)
    }
}

impl Running {
    fn stop(&mut self, effects: &mut VecDeque<Effect>) {
        if !self.stopped {
            self.stopped = true;
            effects.push_back(Effect::Stop(self.id));
        }
    }
}
