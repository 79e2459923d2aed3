//! Carries out the coordinator's orders to this node: single and recurring resource operations.

use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::{Held, Input, Order};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Operation, Task as OperationTask};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::{Done, Key, Task, clock};
use crate::guard::{Armed, Guard, Unguarded};
use crate::{actions, ticket_resources};

impl Task {
    pub(super) fn order(&mut self, call: u64, order: Order) {
        match order {
            Order::Operation(operation) => self.operate(call, Arc::new(*operation)),
            Order::Cancel { rsc, task, interval } => {
                if let Some(task) = self.recurring.remove(&(rsc, task, interval)) {
                    task.abort();
                }
                self.answer(call, true);
            }
            Order::Interrupt { call } => {
                if let Some(rsc) = self.underway.take_back(call) {
                    self.agents.executor.cancel(rsc);
                }
            }
            Order::Leave => {
                self.answer(call, true);
                self.node.step(clock(), Input::Leave);
            }
        }
    }

    pub(super) fn answer(&mut self, call: u64, ok: bool) {
        self.work.spawn(async move { Done::Answered { call, ok } });
    }

    fn operate(&mut self, call: u64, operation: Arc<Operation>) {
        let record = &operation.record;
        tracing::debug!(
            call,
            rsc = record.rsc,
            task = record.task.word(),
            record.interval,
            "ordered"
        );
        self.strays.give_way();
        self.alerts.ordered(call, &operation);
        if record.task == OperationTask::Stop {
            self.end_watching(&record.rsc);
        }
        let mut place = self.underway.begin(call, &record.rsc, record.task);
        if record.class == "stonith" {
            return self.device(call, &operation);
        }
        let key = (record.rsc.clone(), record.task.to_string(), record.interval);
        if record.interval > 0 {
            self.watch(key, &operation, record.target_rc);
        }
        self.publish_leases();
        let held = self.node.held().into_iter();
        let held: Vec<Held> = held.filter(|h| operation.tickets.contains(&h.ticket)).collect();
        self.running.ordered(&operation, !held.is_empty());
        let until = held.iter().map(|h| h.until).min();
        let (agents, guarded) = (self.agents.under(&held), self.guarded(&operation, held));
        let folder = self.file.runtime_dir();
        self.work.spawn(async move {
            let not_begun = |why: String| actions::ending(1, None, why, Duration::ZERO);
            let is_over = || until.is_some_and(|until| until <= clock().since);
            place.comes().await;
            let (was_recorded, mut disarmed) = (!guarded.is_empty(), false);
            for guarded in guarded {
                let guarded = tokio::select! {
                    () = place.voided() => return Done::Answered { call, ok: false },
                    guarded = guarded => guarded,
                };
                let ended = |_| Err(Unguarded::Missing("it has ended".to_owned()));
                match guarded.unwrap_or_else(ended) {
                    Err(Unguarded::Disarmed) => disarmed = true,
                    Err(why) if !is_over() => {
                        let why = format!("it would run without the node's guard: {why}");
                        return Done::Ended { call, ending: not_begun(why) };
                    }
                    _ => {}
                }
            }
            // A stop that has ended since the order has removed the record. Without the record,
            // the guard would not find the resource. The coordinator orders the start again.
            disarmed |=
                was_recorded && !agents.executor.records().is_under_ticket(&operation.record.rsc);
            if is_over() || disarmed {
                let why = "its ticket's use here had ended before it began".to_owned();
                let ending = Ending { blameless: true, ..not_begun(why) };
                return Done::Ended { call, ending };
            }
            match ticket_resources::run(&folder, &agents, &operation, || place.is_void()).await {
                Some(ending) => Done::Ran { call, operation, ending },
                None => Done::Answered { call, ok: false },
            }
        });
    }

    fn end_watching(&mut self, rsc: &str) {
        let ended: Vec<Key> = self.recurring.keys().filter(|key| key.0 == rsc).cloned().collect();
        for key in ended {
            self.recurring.remove(&key).iter().for_each(AbortHandle::abort);
        }
    }

    /// The cluster forgets that these resources ran here, and probes them. That is no failure.
    pub(super) fn stopped_by_guard(&mut self, mut resources: Vec<String>) {
        // What is recorded has been started again since.
        resources.retain(|rsc| !self.agents.executor.records().is_under_ticket(rsc));
        let mut changes = Vec::new();
        for rsc in resources {
            self.alarm(format!("the guard has stopped {rsc}: its lease ran out"));
            self.end_watching(&rsc);
            self.running.stopped(&rsc);
            changes.push(Change::Forget {
                node: self.file.node.clone(),
                instance: rsc.clone(),
                rsc,
            });
        }
        self.guard.iter_mut().for_each(Guard::look);
        self.submit_status(changes);
    }

    /// Records an operation that starts under tickets, and arms the guard before it begins.
    fn guarded(&mut self, operation: &Operation, held: Vec<Held>) -> Vec<Armed> {
        let Some(guard) = &mut self.guard else { return Vec::new() };
        if held.is_empty() {
            return Vec::new();
        }
        if let Err(e) = self.agents.executor.records().assign(&self.running.reservation(operation))
        {
            let (tell, told) = oneshot::channel();
            let _ = tell.send(Err(Unguarded::NotRecorded(e)));
            return vec![told];
        }
        held.into_iter().map(|held| guard.begin(held)).collect()
    }

    pub(super) fn watch(&mut self, key: Key, operation: &Arc<Operation>, last: i32) {
        let (agents, operation) = (self.agents.clone(), Arc::clone(operation));
        let known = key.clone();
        let task = self.work.spawn(async move {
            let ending = actions::watch(agents, Arc::clone(&operation), last).await;
            Done::News { key: known, operation, ending }
        });
        if let Some(before) = self.recurring.insert(key, task) {
            before.abort();
        }
    }
}
