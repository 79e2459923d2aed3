//! Runs alert programs: the hooks in the agent's configuration file and the alert agents of a CIB.
//!
//! Each hook has a thread and a bounded queue. A daemon only puts events into queues.
//!
//! Invariants:
//! - `never-waits`: a hook delays neither its caller nor another hook.
//! - `in-order`: a hook gets one event at a time, in the order in which they were sent.
//! - `never-silent`: each event is counted as sent, lost or waiting.

#![warn(clippy::disallowed_methods)]

mod event;
mod program;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use event::Event;
pub use program::{Hook, RunAs};
pub use tierce_api::control::AlertHookView;

/// Applies to each attempt to deliver one event.
pub const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(30);
pub const MAX_HOOKS: usize = 64;
/// Per hook. When the queue is full, the oldest event is dropped.
pub const MAX_QUEUED_EVENTS: usize = 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const DELIVERY_RETRY_DELAY: Duration = Duration::from_secs(2);

pub type EnvVars = Vec<(String, String)>;

/// The hooks of one daemon, by name. Clones share the queues.
#[derive(Clone, Default)]
pub struct HookDispatcher(Arc<Mutex<BTreeMap<String, Arc<Mutex<HookQueue>>>>>);

struct HookQueue {
    hook: Hook,
    events: VecDeque<Arc<EnvVars>>,
    /// The worker thread exits when the queue is empty.
    has_worker_thread: bool,
    status: AlertHookView,
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HookDispatcher {
    /// Replaces all hooks. A hook that keeps its name keeps its counters and queued events.
    pub fn replace_hooks(&self, hooks: impl IntoIterator<Item = Hook>) {
        let mut queues = lock_ignoring_poison(&self.0);
        let mut old_queues = std::mem::take(&mut *queues);
        for hook in hooks {
            let name = hook.name.clone();
            let queue = old_queues.remove(&name).unwrap_or_else(|| {
                let status = AlertHookView { name: name.clone(), ..AlertHookView::default() };
                let (hook, events) = (hook.clone(), VecDeque::new());
                Arc::new(Mutex::new(HookQueue { hook, events, has_worker_thread: false, status }))
            });
            lock_ignoring_poison(&queue).hook = hook;
            queues.insert(name, queue);
        }
        for removed in old_queues.values() {
            lock_ignoring_poison(removed).events.clear();
        }
    }

    /// Never blocks. An unknown hook name is ignored.
    pub fn enqueue_event(&self, name: &str, event: Arc<EnvVars>) {
        let Some(shared) = lock_ignoring_poison(&self.0).get(name).cloned() else { return };
        let mut queue = lock_ignoring_poison(&shared);
        queue.events.push_back(event);
        if queue.events.len() > MAX_QUEUED_EVENTS {
            queue.events.pop_front();
            queue.status.lost += 1;
            queue.status.last_failure.get_or_insert_with(|| "its queue is full".to_owned());
        } else {
            queue.status.waiting += 1;
        }
        if !queue.has_worker_thread {
            let shared = shared.clone();
            match std::thread::Builder::new()
                .name("hook".into())
                .spawn(move || deliver_queued_events(&shared))
            {
                Ok(_) => queue.has_worker_thread = true,
                Err(e) => {
                    queue.status.last_failure = Some(format!("cannot start a worker thread: {e}"));
                }
            }
        }
    }

    pub fn hook_statuses(&self) -> Vec<AlertHookView> {
        lock_ignoring_poison(&self.0)
            .values()
            .map(|queue| lock_ignoring_poison(queue).status.clone())
            .collect()
    }

    /// Waits up to `FLUSH_TIMEOUT` until the queued events are delivered, for use at shutdown. A
    /// hook whose last delivery failed is not awaited.
    pub async fn flush(&self) {
        let started_at = Instant::now();
        let is_busy = |status: &AlertHookView| status.waiting > 0 && status.last_failure.is_none();
        while started_at.elapsed() < FLUSH_TIMEOUT && self.hook_statuses().iter().any(is_busy) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn deliver_queued_events(queue: &Mutex<HookQueue>) {
    let next = || {
        let mut queue = lock_ignoring_poison(queue);
        queue.has_worker_thread = !queue.events.is_empty();
        queue.events.pop_front()
    };
    while let Some(event) = next() {
        let sent = deliver_with_retries(queue, &event);
        let status = &mut lock_ignoring_poison(queue).status;
        status.waiting -= 1;
        status.sent += u64::from(sent);
        status.lost += u64::from(!sent);
    }
}

/// Each attempt rereads the hook's settings, so a corrected configuration also applies to queued
/// events.
fn deliver_with_retries(queue: &Mutex<HookQueue>, event: &EnvVars) -> bool {
    let attempts = lock_ignoring_poison(queue).hook.max_attempts;
    (0..attempts).any(|attempt| {
        if attempt > 0 {
            std::thread::sleep(DELIVERY_RETRY_DELAY);
        }
        let hook = lock_ignoring_poison(queue).hook.clone();
        let program::HookResult { failure, last_output_line: output } = hook.run(event);
        if let Some(failure) = &failure {
            tracing::warn!(name = hook.name, failure, output, "alert delivery failed");
        }
        let status = &mut lock_ignoring_poison(queue).status;
        (status.last_failure, status.last_output) = (failure, output);
        status.last_failure.is_none()
    })
}
