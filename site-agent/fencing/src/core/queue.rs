//! Per-device command queues, which enforce `pcmk_action_limit`.
//!
//! Most devices serve one client at a time. Fencing commands take priority over queries from
//! operators and monitors, and cancel a running query if the device has no free slot.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::{DeviceCommand, Effect, OperationId};

#[derive(Debug, Default)]
pub(crate) struct DeviceQueues {
    by_device: BTreeMap<Arc<str>, DeviceQueue>,
}

#[derive(Debug, Default)]
struct DeviceQueue {
    running: Vec<RunningCommand>,
    /// Index 0 holds fencing commands and index 1 queries, each in order of arrival.
    waiting: [VecDeque<DeviceCommand>; 2],
}

#[derive(Debug)]
struct RunningCommand {
    id: OperationId,
    is_query: bool,
    is_cancelled: bool,
}

impl DeviceQueues {
    pub(crate) fn push(&mut self, command: DeviceCommand, is_query: bool) {
        let queue = self.by_device.entry(Arc::clone(&command.device.name)).or_default();
        queue.waiting[usize::from(is_query)].push_back(command);
    }

    /// Starts as many queued commands as each device allows. Removes the commands that timed out
    /// while queued, and returns their IDs.
    pub(crate) fn start_or_expire_commands(
        &mut self,
        now: Instant,
        effects: &mut VecDeque<Effect>,
    ) -> Vec<OperationId> {
        let mut expired = Vec::new();
        for queue in self.by_device.values_mut() {
            for waiting in &mut queue.waiting {
                waiting.retain(|command| {
                    let in_time = now < command.deadline;
                    if !in_time {
                        expired.push(command.id);
                    }
                    in_time
                });
            }
            queue.start_waiting_commands(effects);
        }
        expired
    }

    pub(crate) fn release_slot(&mut self, id: OperationId) {
        for queue in self.by_device.values_mut() {
            queue.running.retain(|running| running.id != id);
        }
        self.by_device.retain(|_, queue| !queue.is_idle());
    }

    /// Cancels a running command, or removes a waiting one. Returns `false` if the command is
    /// running on its device, because the caller must then still await its response.
    pub(crate) fn cancel(&mut self, id: OperationId, effects: &mut VecDeque<Effect>) -> bool {
        for queue in self.by_device.values_mut() {
            if let Some(running) = queue.running.iter_mut().find(|running| running.id == id) {
                running.cancel(effects);
                return false;
            }
            for waiting in &mut queue.waiting {
                waiting.retain(|command| command.id != id);
            }
        }
        true
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.by_device.values().flat_map(|queue| queue.waiting.iter().flatten());
        waiting.map(|command| command.deadline).min()
    }
}

impl DeviceQueue {
    fn start_waiting_commands(&mut self, effects: &mut VecDeque<Effect>) {
        for is_query in [false, true] {
            while let Some(next) = self.waiting[usize::from(is_query)].front() {
                if next.device.max_concurrent_commands.is_some_and(|max| self.running.len() >= max)
                {
                    if !is_query {
                        self.preempt_query(effects);
                    }
                    return;
                }
                let Some(command) = self.waiting[usize::from(is_query)].pop_front() else { return };
                self.running.push(RunningCommand { id: command.id, is_query, is_cancelled: false });
                effects.push_back(Effect::RunCommand(command));
            }
        }
    }

    fn preempt_query(&mut self, effects: &mut VecDeque<Effect>) {
        let already_preempting =
            self.running.iter().any(|running| running.is_query && running.is_cancelled);
        let query = self.running.iter_mut().find(|running| running.is_query);
        if let (Some(query), false) = (query, already_preempting) {
            query.cancel(effects);
        }
    }

    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.waiting.iter().all(VecDeque::is_empty)
    }
}

impl RunningCommand {
    fn cancel(&mut self, effects: &mut VecDeque<Effect>) {
        if !self.is_cancelled {
            self.is_cancelled = true;
            effects.push_back(Effect::CancelCommand(self.id));
        }
    }
}
