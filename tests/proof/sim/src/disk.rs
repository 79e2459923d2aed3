//! A simulated disk with pending writes, write failures and corruption.
//!
//! A simulated crash keeps a prefix of the pending writes, and never part of one. This matches the
//! real journal, which truncates a partly written tail and is tested for that on real disks.
//! Corruption is noticed only when the store is opened, and the store is then refused (R5a).

use std::collections::VecDeque;

use tierce_tests::random::Random;
use tierce_ticket::durable::{MemberRecord, StoreProgress};
use tierce_ticket::ids::{PersistId, StoreId};

#[derive(Clone, Debug)]
struct PendingWrite {
    id: PersistId,
    records: Vec<MemberRecord>,
    is_checkpoint: bool,
}

#[derive(Clone, Debug)]
pub struct StoreBackup {
    store_id: StoreId,
    records: Vec<MemberRecord>,
    store_counters: StoreProgress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskHealth {
    Healthy,
    /// Models a full disk or a failing fsync. The first failed write terminates the member (R6).
    Failing,
}

#[derive(Clone, Debug)]
pub struct Disk {
    pub store_id: StoreId,
    /// How often the store was opened, and how many records were written to it. Restoring a backup
    /// rolls both counters back.
    pub store_counters: StoreProgress,
    /// Models the boot marker (R5c), a file on a tmpfs that records how many records are durable. A
    /// store with fewer records has been rolled back. The marker survives a crash of the process,
    /// but a power-off resets it to `None`.
    pub boot_marker_record_count: Option<u64>,
    /// The machine differs from the one that has last verified the store (R5e).
    pub is_from_other_machine: bool,
    durable_records: Vec<MemberRecord>,
    pending_writes: VecDeque<PendingWrite>,
    /// The last write that the process knows to be durable.
    pub last_acked_write: PersistId,
    /// Simulation time at which the last queued write completes. Writes are sequential.
    pub busy_until: u64,
    pub health: DiskHealth,
    pub max_latency_ns: u64,
    /// The member notices the corruption only when it next opens the store.
    pub is_corrupt: bool,
}

impl Disk {
    pub fn new(store: StoreId) -> Self {
        Self {
            store_id: store,
            store_counters: StoreProgress::default(),
            boot_marker_record_count: None,
            is_from_other_machine: false,
            durable_records: Vec::new(),
            pending_writes: VecDeque::new(),
            last_acked_write: PersistId(0),
            busy_until: 0,
            health: DiskHealth::Healthy,
            max_latency_ns: crate::NANOS_PER_MS,
            is_corrupt: false,
        }
    }

    pub fn queue_write(&mut self, id: PersistId, records: Vec<MemberRecord>, is_checkpoint: bool) {
        self.pending_writes.push_back(PendingWrite { id, records, is_checkpoint });
    }

    pub fn complete_writes_through(&mut self, id: PersistId) {
        while self.pending_writes.front().is_some_and(|w| w.id <= id) {
            self.persist_oldest_write();
        }
        self.last_acked_write = id;
    }

    fn persist_oldest_write(&mut self) {
        if let Some(w) = self.pending_writes.pop_front() {
            if w.is_checkpoint {
                self.durable_records.clear();
            }
            self.store_counters.record_count += w.records.len() as u64;
            self.durable_records.extend(w.records);
        }
    }

    /// Persists a random prefix of the pending writes without acknowledging them, and drops the
    /// rest.
    pub fn crash(&mut self, rng: &mut Random) {
        let persisted_count = rng.below(self.pending_writes.len() as u64 + 1);
        for _ in 0..persisted_count {
            self.persist_oldest_write();
        }
        self.pending_writes.clear();
        self.last_acked_write = PersistId(0);
    }

    pub fn durable_records(&self) -> &[MemberRecord] {
        &self.durable_records
    }

    /// Replaces the store with an empty one that has a different ID.
    pub fn wipe(&mut self, new_id: u64) {
        let mut store = self.store_id;
        store.0[..8].copy_from_slice(&new_id.to_le_bytes());
        *self = Self::new(store);
    }

    /// Pending writes are not included.
    pub fn backup(&self) -> StoreBackup {
        StoreBackup {
            store_id: self.store_id,
            records: self.durable_records.clone(),
            store_counters: self.store_counters,
        }
    }

    /// Does nothing if the disk was wiped after the backup was taken.
    pub fn restore(&mut self, backup: StoreBackup) {
        if backup.store_id == self.store_id {
            (self.durable_records, self.store_counters) = (backup.records, backup.store_counters);
            self.pending_writes.clear();
        }
    }
}
