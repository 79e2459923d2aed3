//! Writes the CIB in the background, because the event loop must stop resources even if the disk
//! hangs.
//!
//! Two kinds of effect are deferred until the write completes:
//! - Acknowledgements of changes, which must be on disk first (invariant `kept-first`).
//! - Journal writes. After a restart, the ring number in the journal is taken as the age of the
//!   stored CIB, so the journal must not get ahead of the CIB.

use std::collections::BTreeSet;
use std::sync::Arc;

use tierce_coordinator::Effect;
use tokio::task::JoinSet;

use super::NodeTask;
use crate::limits::MAX_PENDING_WRITES;
use crate::store::{CibStore, StoreError, VersionPolicy};

pub(super) struct CibWriter {
    store: Arc<CibStore>,
    /// Contains at most one task.
    current_write: JoinSet<Result<(), StoreError>>,
    /// Deferred until `current_write` completes.
    after_current_write: Vec<Effect>,
    /// `Some` if the CIB has changed during the current write, so that another write must follow.
    after_next_write: Option<Vec<Effect>>,
    /// The ids of the requests that are answered only once the CIB is on disk. Other requests must
    /// not wait for the disk, because a resource agent may send them during a stop.
    pub(super) durable_requests: BTreeSet<u64>,
}

impl CibWriter {
    pub(super) fn new(store: CibStore) -> Self {
        Self {
            store: Arc::new(store),
            current_write: JoinSet::new(),
            after_current_write: Vec::new(),
            after_next_write: None,
            durable_requests: BTreeSet::new(),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.current_write.is_empty()
    }

    pub(super) fn is_backlog_full(&self) -> bool {
        self.after_next_write.as_ref().unwrap_or(&self.after_current_write).len()
            >= MAX_PENDING_WRITES / 2
    }

    /// Returns the effect, unless it has to wait for a write.
    pub(super) fn pass_or_defer(&mut self, effect: Effect) -> Option<Effect> {
        let needs_disk = match &effect {
            Effect::Respond { request_id, .. } => self.durable_requests.remove(request_id),
            other => matches!(other, Effect::PersistJournal(..) | Effect::JournalReplicated { .. }),
        };
        if !needs_disk || !self.is_writing() {
            return Some(effect);
        }
        self.after_next_write.as_mut().unwrap_or(&mut self.after_current_write).push(effect);
        None
    }

    /// Returns `None` if no write is in progress. Cancel safe.
    pub(super) async fn wait_for_write(&mut self) -> Option<Result<(), StoreError>> {
        self.current_write.join_next().await?.ok()
    }
}

impl NodeTask {
    pub(super) fn schedule_cib_write(&mut self) {
        let writer = &mut self.cib_writer;
        if writer.is_writing() {
            writer.after_next_write.get_or_insert_default();
        } else {
            let (store, cib) = (Arc::clone(&writer.store), self.node.cib().clone());
            writer
                .current_write
                .spawn_blocking(move || store.write(&cib, VersionPolicy::AllowAny).map(drop));
        }
    }

    pub(super) async fn handle_cib_written(&mut self, result: Result<(), StoreError>) {
        if !std::mem::replace(&mut self.cib_write_failed, result.is_err())
            && let Err(error) = result
        {
            self.raise_alarm(format!("the CIB cannot be saved on this node: {error}"));
        }
        for effect in std::mem::take(&mut self.cib_writer.after_current_write) {
            self.apply_effect(effect).await;
        }
        if let Some(waiting) = self.cib_writer.after_next_write.take() {
            self.cib_writer.after_current_write = waiting;
            self.schedule_cib_write();
        }
    }

    /// Waits until the disk has the newest CIB.
    pub(super) async fn flush_cib(&mut self) {
        while let Some(result) = self.cib_writer.wait_for_write().await {
            self.handle_cib_written(result).await;
        }
    }
}
