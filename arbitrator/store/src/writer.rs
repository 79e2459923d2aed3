//! One thread that owns many stores and commits in groups.
//!
//! A sync takes a fraction of a millisecond, and an arbitrator can have a thousand tenants. So a
//! tenant that waits for a sync must not block the others. Callers submit batches without blocking,
//! and get the result through a callback on this thread. Batches that arrive during a sync share
//! the next one.
//!
//! - The batches of one store complete in the order of submission.
//! - Consecutive batches for one store can share one write and one sync. They then succeed or fail
//!   together.
//! - If the queue is full, the submission fails, and the error hands the records back.
//! - Once a store has failed, all its batches fail (R6). Other stores are not affected.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::TrySendError;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::error::StoreError;
use crate::ids::Seq;
use crate::limits::{BATCH_MAX_BYTES, GROUP_COMMIT_MAX_BYTES, GROUP_COMMIT_MAX_COMMANDS};
use crate::record::{OwnedRecord, RecordRef, checked_batch_size};
use crate::store::Store;
use crate::sync::{AtomicU64, Builder, JoinHandle, Mutex, MutexGuard};
use crate::sync::{Receiver, SyncSender, sync_channel};

const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Valid only for the `Writer` that issued it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StoreKey(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    Append,
    Checkpoint,
    /// A test write that verifies that the disk still works.
    Pulse,
    Close,
}

/// Passed to the writer's callback exactly once for each accepted submission.
#[derive(Clone, Debug)]
pub struct WriteCompletion {
    pub store: StoreKey,
    /// Chosen by the caller and returned unchanged.
    pub batch_id: u64,
    pub kind: WriteKind,
    /// On success, the sequence number of the submission's last record, which is now durable.
    pub result: Result<Seq, StoreError>,
}

/// Returns the rejected records to the caller.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// The disk cannot keep up.
    #[error("the journal's queue is full; nothing was queued, so wait for completions")]
    QueueFull(Vec<OwnedRecord>),
    #[error("the journal's thread has exited; nothing was queued, so stop the process")]
    Stopped(Vec<OwnedRecord>),
}

/// The handle to the thread. Dropping it drains the queue and waits for the thread.
#[derive(Debug)]
pub struct Writer {
    queue: Option<SyncSender<WriteCommand>>,
    newly_registered_stores: Arc<Mutex<BTreeMap<StoreKey, Store>>>,
    next_key: AtomicU64,
    waits_for_space: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct WriteCommand {
    store: StoreKey,
    batch_id: u64,
    kind: WriteKind,
    records: Vec<OwnedRecord>,
}

impl Writer {
    /// `on_completion` runs on the writer thread once per submission. It must not block, because
    /// that would stall all stores.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub fn spawn(
        queue_capacity: usize,
        on_completion: impl FnMut(WriteCompletion) + Send + 'static,
    ) -> std::io::Result<Writer> {
        let (queue, commands) = sync_channel(queue_capacity.max(1));
        let (new_stores, waits_for_space) = (Arc::default(), Arc::default());
        let worker = WriterThread {
            stores: BTreeMap::new(),
            newly_registered_stores: Arc::clone(&new_stores),
            waits_for_space: Arc::clone(&waits_for_space),
            on_completion: Box::new(on_completion),
        };
        let thread = Builder::new().name("tierce-journal".to_owned()).spawn(move || {
            // A takeover waits for this thread's writes.
            tierce_sys::priority::prefer_current_thread();
            worker.run(&commands);
        })?;
        let next_key = AtomicU64::new(1);
        Ok(Writer {
            queue: Some(queue),
            newly_registered_stores: new_stores,
            next_key,
            waits_for_space,
            thread: Some(thread),
        })
    }

    /// From now on, a write that needs more space on a full disk waits for it, and does not fail.
    /// All stores wait behind that write, as on a stalled disk (S3). Dropping the writer ends the
    /// wait.
    pub fn enable_waiting_for_space(&self) {
        self.waits_for_space.store(true, Ordering::Relaxed);
    }

    /// Bypasses the queue, so registration succeeds even when the queue is full.
    pub fn register(&self, store: Store) -> StoreKey {
        let key = StoreKey(self.next_key.fetch_add(1, Ordering::Relaxed));
        lock_ignoring_poison(&self.newly_registered_stores).insert(key, store);
        key
    }

    /// Queues the records as one atomic batch, without blocking.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the writer thread has exited.
    pub fn submit_append(
        &self,
        store: StoreKey,
        batch_id: u64,
        records: Vec<OwnedRecord>,
    ) -> Result<(), SubmitError> {
        self.enqueue(WriteCommand { store, batch_id, kind: WriteKind::Append, records })
    }

    /// Queues a checkpoint. The records must contain all the state that recovery needs.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the writer thread has exited.
    pub fn submit_checkpoint(
        &self,
        store: StoreKey,
        batch_id: u64,
        records: Vec<OwnedRecord>,
    ) -> Result<(), SubmitError> {
        self.enqueue(WriteCommand { store, batch_id, kind: WriteKind::Checkpoint, records })
    }

    /// Queues a test write that verifies that the disk still accepts durable writes.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the writer thread has exited.
    pub fn submit_pulse(&self, store: StoreKey, batch_id: u64) -> Result<(), SubmitError> {
        self.enqueue(WriteCommand { store, batch_id, kind: WriteKind::Pulse, records: Vec::new() })
    }

    /// Queues the closing of a store behind its earlier submissions. By the time the completion is
    /// reported, the store's lock has been released.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full or the writer thread has exited.
    pub fn submit_close(&self, store: StoreKey, batch_id: u64) -> Result<(), SubmitError> {
        self.enqueue(WriteCommand { store, batch_id, kind: WriteKind::Close, records: Vec::new() })
    }

    /// Commits and completes everything that was submitted, closes all stores and ends the thread.
    pub fn shutdown(mut self) {
        self.close_and_join();
    }

    fn enqueue(&self, command: WriteCommand) -> Result<(), SubmitError> {
        let Some(queue) = &self.queue else { return Err(SubmitError::Stopped(command.records)) };
        queue.try_send(command).map_err(|error| match error {
            TrySendError::Full(command) => SubmitError::QueueFull(command.records),
            TrySendError::Disconnected(command) => SubmitError::Stopped(command.records),
        })
    }

    fn close_and_join(&mut self) {
        self.queue = None;
        self.waits_for_space.store(false, Ordering::Relaxed);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the journal's thread died; what it had not completed is lost");
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close_and_join();
    }
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The mutex guards only `newly_registered_stores`. A panic cannot leave that map half changed,
    // because each access is a single insert or remove.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct WriterThread {
    stores: BTreeMap<StoreKey, Store>,
    newly_registered_stores: Arc<Mutex<BTreeMap<StoreKey, Store>>>,
    waits_for_space: Arc<AtomicBool>,
    on_completion: Box<dyn FnMut(WriteCompletion) + Send>,
}

impl WriterThread {
    fn run(mut self, commands: &Receiver<WriteCommand>) {
        while let Ok(first) = commands.recv() {
            let mut groups: BTreeMap<StoreKey, VecDeque<WriteCommand>> = BTreeMap::new();
            groups.entry(first.store).or_default().push_back(first);
            for command in commands.try_iter().take(GROUP_COMMIT_MAX_COMMANDS - 1) {
                groups.entry(command.store).or_default().push_back(command);
            }
            for (key, mut group) in groups {
                while !group.is_empty() {
                    self.commit_next_group(key, &mut group);
                }
            }
        }
    }

    /// Removes the leading commands that can share one write, executes them and reports each
    /// completion.
    fn commit_next_group(&mut self, key: StoreKey, group: &mut VecDeque<WriteCommand>) {
        let count = mergeable_prefix_len(group);
        let commands: Vec<WriteCommand> = group.drain(..count).collect();
        let Some(kind) = commands.first().map(|command| command.kind) else { return };
        let records = commands.iter().flat_map(|c| &c.records).map(OwnedRecord::as_record_ref);
        let records: Vec<RecordRef<'_>> = records.collect();

        self.wait_for_space(key, kind, &records);
        let result = match (self.store_mut(key), kind) {
            (None, _) => Err(StoreError::Poisoned { cause: Arc::from("it is closed") }),
            (Some(_), WriteKind::Close) => Ok(self.close_store(key)),
            (Some(store), WriteKind::Append) => store.append(&records),
            (Some(store), WriteKind::Checkpoint) => store.checkpoint(&records),
            (Some(store), WriteKind::Pulse) => store.write_pulse().map(|()| store.last_seq()),
        };

        // `result` has the sequence number of the whole write's last record. To get the number of a
        // command's own last record, subtract the records that follow it.
        let mut later_records = records.len() as u64;
        drop(records);
        for command in commands {
            later_records -= command.records.len() as u64;
            let result = result.clone().map(|last| Seq(last.0 - later_records));
            let WriteCommand { store, batch_id, kind, .. } = command;
            (self.on_completion)(WriteCompletion { store, batch_id, kind, result });
        }
    }

    /// Waits before the write, because a write that has failed must not be repeated (R6).
    fn wait_for_space(&mut self, key: StoreKey, kind: WriteKind, records: &[RecordRef<'_>]) {
        let mut is_logged = false;
        while self.waits_for_space.load(Ordering::Relaxed) {
            let check = match (self.store_mut(key), kind) {
                (Some(store), WriteKind::Append) => store.check_space_for_append(records),
                (Some(store), WriteKind::Checkpoint) => store.check_free_space(),
                _ => Ok(()),
            };
            let Err(reason) = check else { return };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(%reason, "the journal waits for disk space");
            }
            std::thread::sleep(FREE_SPACE_POLL_INTERVAL);
        }
    }

    fn store_mut(&mut self, key: StoreKey) -> Option<&mut Store> {
        if !self.stores.contains_key(&key) {
            let registered = lock_ignoring_poison(&self.newly_registered_stores).remove(&key)?;
            self.stores.insert(key, registered);
        }
        self.stores.get_mut(&key)
    }

    fn close_store(&mut self, key: StoreKey) -> Seq {
        let closed = self.stores.remove(&key);
        closed.map_or(Seq(0), |store| store.last_seq())
    }
}

/// Returns how many leading commands can share one write. Consecutive pulses can, and so can
/// consecutive appends of up to `GROUP_COMMIT_MAX_BYTES` in total. An oversized batch stays alone,
/// so that its error does not fail other batches.
fn mergeable_prefix_len(group: &VecDeque<WriteCommand>) -> usize {
    let Some(first) = group.front() else { return 0 };
    match first.kind {
        WriteKind::Checkpoint | WriteKind::Close => 1,
        WriteKind::Pulse => {
            group.iter().take_while(|command| command.kind == WriteKind::Pulse).count()
        }
        WriteKind::Append => {
            let mut total = 0_usize;
            let fits = |command: &&WriteCommand| {
                let refs: Vec<_> = command.records.iter().map(OwnedRecord::as_record_ref).collect();
                let size = checked_batch_size(&refs).unwrap_or(BATCH_MAX_BYTES);
                total = total.saturating_add(size);
                command.kind == WriteKind::Append && total <= GROUP_COMMIT_MAX_BYTES
            };
            group.iter().take_while(fits).count().max(1)
        }
    }
}

#[cfg(test)]
mod interleaving_tests;
