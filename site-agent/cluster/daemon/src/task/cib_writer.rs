//! Writes the CIB in the background, because the event loop must stop resources even if the disk
//! hangs.
//!
//! Two kinds of effect are deferred until the write completes:
//! - Acknowledgements of changes, which must be on disk first (invariant `kept-first`).
//! - Journal writes. After a restart, the ring number in the journal is taken as the age of the
//!   stored CIB, so the journal must not get ahead of the CIB.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use tierce_coordinator::Effect;
use tokio::task::JoinSet;

use super::NodeTask;
use crate::store::{CibStore, StoreError, VersionPolicy};

pub(super) struct CibWriter {
    store: Arc<CibStore>,
    /// The task that is writing the CIB, if any. The set never holds more than one task.
    current_write: JoinSet<Result<(), StoreError>>,
    effects_after_current_write: Vec<Effect>,
    write_started_at: Instant,
    /// `Some` if the CIB has changed during the current write, so that another write must follow.
    effects_after_next_write: Option<Vec<Effect>>,
    /// The ids of the requests that are answered only once the write of the CIB has ended, even if
    /// it failed. Other requests must not wait for the disk, because a resource agent may send them
    /// during a stop.
    pub(super) requests_awaiting_disk: BTreeSet<u64>,
}

impl CibWriter {
    pub(super) fn new(store: CibStore) -> Self {
        Self {
            store: Arc::new(store),
            current_write: JoinSet::new(),
            write_started_at: Instant::now(),
            effects_after_current_write: Vec::new(),
            effects_after_next_write: None,
            requests_awaiting_disk: BTreeSet::new(),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.current_write.is_empty()
    }

    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.is_writing().then_some(self.write_started_at)
    }

    /// Queues the effect and returns `None` if it must wait until the CIB is on disk. Otherwise
    /// returns it for immediate execution.
    pub(super) fn defer_if_awaiting_write(&mut self, effect: Effect) -> Option<Effect> {
        let needs_disk = match &effect {
            Effect::Respond { request_id, .. } => self.requests_awaiting_disk.remove(request_id),
            other => matches!(other, Effect::PersistJournal(..) | Effect::JournalReplicated { .. }),
        };
        if !needs_disk || !self.is_writing() {
            return Some(effect);
        }
        let deferred =
            self.effects_after_next_write.as_mut().unwrap_or(&mut self.effects_after_current_write);
        // Journal writes are merged, so that a stalled disk cannot make the queue grow without end.
        match (deferred.iter_mut().find(|e| matches!(e, Effect::PersistJournal(..))), effect) {
            (
                Some(Effect::PersistJournal(head, write)),
                Effect::PersistJournal(new_head, later),
            ) => {
                *head = new_head;
                write.merge(later);
            }
            (_, effect) => deferred.push(effect),
        }
        None
    }

    /// Waits for the current write of the CIB and returns its result, or `None` if no write is in
    /// progress. This method is cancel safe.
    pub(super) async fn wait_for_write(&mut self) -> Option<Result<(), StoreError>> {
        self.current_write.join_next().await?.ok()
    }
}

impl NodeTask {
    pub(super) fn schedule_cib_write(&mut self) {
        let writer = &mut self.cib_writer;
        if writer.is_writing() {
            writer.effects_after_next_write.get_or_insert_default();
        } else {
            writer.write_started_at = Instant::now();
            let (store, cib) = (Arc::clone(&writer.store), self.node.cib().clone());
            let write = move || store.write(&cib, VersionPolicy::AllowAny).map(drop);
            writer.current_write.spawn(tierce_sys::task::run_blocking(write));
        }
    }

    pub(super) async fn handle_cib_written(&mut self, result: Result<(), StoreError>) {
        if !std::mem::replace(&mut self.cib_write_failed, result.is_err())
            && let Err(error) = result
        {
            self.raise_alarm(format!("the CIB cannot be saved on this node: {error}"));
        }
        for effect in std::mem::take(&mut self.cib_writer.effects_after_current_write) {
            self.apply_effect(effect).await;
        }
        if let Some(waiting) = self.cib_writer.effects_after_next_write.take() {
            self.cib_writer.effects_after_current_write = waiting;
            self.schedule_cib_write();
        }
    }

    /// Waits until all scheduled writes of the CIB have ended. A failure raises an alarm and is not
    /// returned.
    pub(super) async fn flush_cib(&mut self) {
        while let Some(result) = self.cib_writer.wait_for_write().await {
            self.handle_cib_written(result).await;
        }
    }
}
