//! A member of the ledger model: the real ledger and a simulated journal.
//!
//! A record is first written and later synced. Messages that depend on it wait for the sync. A
//! crash keeps an arbitrary prefix of the unsynced records.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use tierce_ticket::ids::{LogIndex, MemberId};
use tierce_ticket::ledger::{DurableLedger, Ledger, LedgerMessage, LedgerRecord, LedgerSettings};
use tierce_ticket::time::VoterTime;

use super::envelope::message_digest;
use super::scope::MIN_VOTER_CHANGE_INTERVAL;
use crate::digest::new_deterministic_hasher;
use crate::mutant::Mutant;

/// A leader counts as alive for this long after its last message.
pub const MIN_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// This is so large that the clock advances of other actions never add up to it. An election
/// timeout thus fires only when the model chooses.
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(100_000);
/// So short that heartbeats never add up to an election timeout.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_micros(1);

#[derive(Clone, Debug)]
pub struct MessageAwaitingSync {
    /// The message is sent once the node has synced this many records.
    pub required_synced_records: u64,
    pub to: MemberId,
    pub message: LedgerMessage,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub id: MemberId,
    pub clock: VoterTime,
    pub ledger: Ledger,
    pub durable_state: Arc<DurableLedger>,
    /// Oldest first.
    pub unsynced_records: VecDeque<LedgerRecord>,
    /// The number of records that have been synced since the last restart.
    pub synced_record_count: u64,
    pub messages_awaiting_sync: VecDeque<MessageAwaitingSync>,
    pub applied_index: LogIndex,
    /// The number of reads requested since this node became leader. Each read starts a `ReadRound`,
    /// so this is also the ledger's newest round.
    pub read_round: u64,
    cached_digest: u64,
}

fn ledger_settings(id: MemberId) -> LedgerSettings {
    LedgerSettings {
        local_id: id,
        min_election_timeout: MIN_ELECTION_TIMEOUT,
        max_election_timeout: MAX_ELECTION_TIMEOUT,
        heartbeat_interval: HEARTBEAT_INTERVAL,
        seed: 1,
        voter_change_delay: MIN_VOTER_CHANGE_INTERVAL,
        may_lead: true,
    }
}

impl Node {
    /// The caller must drain the ledger's initial effects.
    pub fn new(id: MemberId, clock: VoterTime, disk: Arc<DurableLedger>) -> Self {
        Self {
            id,
            clock,
            ledger: Ledger::new(ledger_settings(id), (*disk).clone(), clock),
            durable_state: disk,
            unsynced_records: VecDeque::new(),
            synced_record_count: 0,
            messages_awaiting_sync: VecDeque::new(),
            applied_index: LogIndex(0),
            read_round: 0,
            cached_digest: 0,
        }
    }

    pub fn advance_clock(&mut self, elapsed: Duration) {
        self.clock = self.clock + elapsed;
    }

    /// Counts synced and unsynced records since the last restart.
    pub fn written_record_count(&self) -> u64 {
        self.synced_record_count + self.unsynced_records.len() as u64
    }

    /// Returns `false` if the record does not replay.
    pub fn sync_oldest_record(&mut self) -> bool {
        let Some(record) = self.unsynced_records.pop_front() else { return true };
        self.synced_record_count += 1;
        persist_record(&mut self.durable_state, record)
    }

    /// Returns the node as it restarts after a crash in which only the first `surviving` unsynced
    /// records have reached the disk. Returns `None` if the journal does not replay.
    #[must_use]
    pub fn recover_from_crash(&self, surviving: usize, mutant: Option<Mutant>) -> Option<Self> {
        let mut disk = Arc::clone(&self.durable_state);
        let records: Vec<&LedgerRecord> = match mutant {
            Some(Mutant::JournalReordered) => {
                self.unsynced_records.iter().rev().take(surviving).collect()
            }
            _ => self.unsynced_records.iter().take(surviving).collect(),
        };
        if !records.into_iter().all(|r| persist_record(&mut disk, r.clone()))
            || disk.validate_after_replay().is_err()
        {
            return None;
        }
        if mutant == Some(Mutant::RaftTermVoteForgotten) {
            Arc::make_mut(&mut disk).hard_state.voted_for = None;
        }
        Some(Self::new(self.id, self.clock, disk))
    }

    /// Must be called after every change to the node.
    pub fn update_digest(&mut self) {
        let mut hasher = new_deterministic_hasher();
        self.ledger.hash_state(self.clock, &mut hasher);
        (self.applied_index, self.unsynced_records.len(), self.read_round).hash(&mut hasher);
        for r in &self.unsynced_records {
            hash_record(r, &mut hasher);
        }
        for MessageAwaitingSync { required_synced_records: required_records, to, message } in
            &self.messages_awaiting_sync
        {
            (required_records - self.synced_record_count, to, message_digest(message))
                .hash(&mut hasher);
        }
        if !self.unsynced_records.is_empty() {
            // The disk needs hashing only while it lags behind the ledger. Otherwise the ledger's
            // own hash covers it.
            let hard = self.durable_state.hard_state;
            (hard.raft_term, hard.voted_for, hard.commit_hint).hash(&mut hasher);
            self.durable_state.snapshot.as_ref().map(|s| s.last_index).hash(&mut hasher);
            self.durable_state
                .entries
                .iter()
                .for_each(|e| (e.index, e.raft_term, e.wall_ms).hash(&mut hasher));
        }
        // The disk's first entry and commit hint are always hashed, because they determine the
        // state after a restart, and can differ from the ledger's: a rewritten journal has no
        // entries before the snapshot.
        self.durable_state.entries.first().map(|e| e.index).hash(&mut hasher);
        self.durable_state.hard_state.commit_hint.hash(&mut hasher);
        self.cached_digest = hasher.finish();
    }

    /// Covers everything that affects future behaviour, as of the last `update_digest`.
    pub fn digest(&self) -> u64 {
        self.cached_digest
    }
}

fn persist_record(disk: &mut Arc<DurableLedger>, record: LedgerRecord) -> bool {
    let is_snapshot = matches!(record, LedgerRecord::Snapshot(_));
    let durable = Arc::make_mut(disk);
    if durable.replay(record).is_err() {
        return false;
    }
    if is_snapshot {
        // A snapshot rewrites the journal.
        let records = durable.to_records();
        *durable = DurableLedger::default();
        return records.into_iter().all(|r| durable.replay(r).is_ok());
    }
    true
}

fn hash_record(record: &LedgerRecord, hasher: &mut impl Hasher) {
    match record {
        LedgerRecord::HardState(s) => (0_u8, s.raft_term, s.voted_for, s.commit_hint).hash(hasher),
        LedgerRecord::Entries(entries) => {
            for e in entries {
                (1_u8, e.index, e.raft_term, e.wall_ms).hash(hasher);
            }
        }
        LedgerRecord::Snapshot(s) => (2_u8, s.last_index, s.last_raft_term).hash(hasher),
    }
}
