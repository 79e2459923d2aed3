//! Writes the CIB beside the node's task, which must stop resources even if the disk is frozen.
//!
//! Two kinds of effect wait for the write. One acknowledges a change (`kept-first`). The other
//! writes the journal, whose ring number vouches for the CIB on disk after a restart.

use std::collections::BTreeSet;
use std::sync::Arc;

use tierce_coordinator::Effect;
use tokio::task::JoinSet;

use super::Task;
use crate::limits::MAX_WRITES;
use crate::store::{Rule, Store, StoreError};

pub(super) struct CibWriter {
    store: Arc<Store>,
    /// At most one.
    write: JoinSet<Result<(), StoreError>>,
    /// The effects that wait for that write.
    waiting: Vec<Effect>,
    /// The effects that wait for the next write. `None` if the CIB has not changed again.
    next: Option<Vec<Effect>>,
    /// The numbers of the requests whose answers wait. A stop action may wait for any other answer.
    pub(super) durable_requests: BTreeSet<u64>,
}

impl CibWriter {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store: Arc::new(store),
            write: JoinSet::new(),
            waiting: Vec::new(),
            next: None,
            durable_requests: BTreeSet::new(),
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.write.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.next.as_ref().unwrap_or(&self.waiting).len() >= MAX_WRITES / 2
    }

    /// Returns the effect, unless it has to wait for a write.
    pub(super) fn admit(&mut self, effect: Effect) -> Option<Effect> {
        let needs_disk = match &effect {
            Effect::Answer { number, .. } => self.durable_requests.remove(number),
            other => matches!(other, Effect::Keep(..) | Effect::Written { .. }),
        };
        if !needs_disk || !self.is_writing() {
            return Some(effect);
        }
        self.next.as_mut().unwrap_or(&mut self.waiting).push(effect);
        None
    }

    /// Waits for the result of the write. `None` if none is under way. It is safe to cancel.
    pub(super) async fn completion(&mut self) -> Option<Result<(), StoreError>> {
        self.write.join_next().await?.ok()
    }
}

impl Task {
    pub(super) fn write_cib(&mut self) {
        let writer = &mut self.cib_writer;
        if writer.is_writing() {
            writer.next.get_or_insert_default();
        } else {
            let (store, cib) = (Arc::clone(&writer.store), self.node.cib().clone());
            writer.write.spawn_blocking(move || store.write(&cib, Rule::Any).map(drop));
        }
    }

    pub(super) async fn cib_written(&mut self, result: Result<(), StoreError>) {
        if !std::mem::replace(&mut self.unkept, result.is_err())
            && let Err(error) = result
        {
            self.alarm(format!("the CIB is not kept on this node: {error}"));
        }
        for effect in std::mem::take(&mut self.cib_writer.waiting) {
            self.apply(effect).await;
        }
        if let Some(waiting) = self.cib_writer.next.take() {
            self.cib_writer.waiting = waiting;
            self.write_cib();
        }
    }

    /// Waits until the disk has the newest CIB.
    pub(super) async fn flush_cib(&mut self) {
        while let Some(result) = self.cib_writer.completion().await {
            self.cib_written(result).await;
        }
    }
}
