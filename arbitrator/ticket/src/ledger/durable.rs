//! The ledger's persistent state, and its replay from the journal.
//!
//! The journal holds [`LedgerRecord`]s in the order in which the ledger emitted them. Replaying
//! them in that order gives [`DurableLedger`], from which a ledger starts. A journal that this code
//! wrote always replays without an error, so a failure means that the journal is damaged. A voter
//! must not use a damaged store (R5a), so replay returns an error and never attempts a repair.
//!
//! Invariants of the result:
//! - Entries have no gaps, and begin at most [`MAX_RETAINED_ENTRIES`] before the snapshot's end.
//! - Raft terms never decrease along the log.
//! - The hard state never goes back.
//! - An entry that was known to be committed is never replaced.

use serde::{Deserialize, Serialize};

use crate::configuration::{Configuration, FoundingConfiguration};
use crate::entry::{Entry, EntryPayload};
use crate::ids::{ConfigIndex, LogIndex, MemberId, RaftTerm};
use crate::limits::MAX_RETAINED_ENTRIES;

/// The state that must survive a restart, so that a voter votes only once per Raft term and never
/// returns to an older Raft term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    pub raft_term: RaftTerm,
    /// The candidate that got this member's vote in `raft_term`. Reset when the Raft term rises.
    pub voted_for: Option<MemberId>,
    /// The commit index at the time of this write, so it may lag behind the real one. It lets a
    /// restarted member apply old entries without waiting for a leader.
    pub commit_hint: LogIndex,
}

/// Replaces a prefix of the log with the state that results from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The last entry included in `state`.
    pub last_index: LogIndex,
    pub last_raft_term: RaftTerm,
    /// The configuration in force at `last_index`.
    pub configuration: Configuration,
    /// The entry that introduced `configuration`.
    pub config_index: ConfigIndex,
    /// The serialized registry, opaque to the ledger.
    pub state: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "records are moved once, into the journal")]
pub enum LedgerRecord {
    HardState(HardState),
    /// Consecutive entries. If the first one is inside the log, they replace the log from there.
    Entries(Vec<Entry>),
    /// Replaces the entries that it covers, except for a tail that is kept for followers. If the
    /// log does not contain the snapshot's last entry, it replaces all entries.
    Snapshot(Snapshot),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The Raft term or commit index decreased, or a vote changed within its Raft term.
    #[error(
        "hard state goes back from {old:?} to {new:?}; the journal is damaged; \
         re-admit the member under a new store (R5a)"
    )]
    HardStateRegressed { old: HardState, new: HardState },
    /// A record of entries is empty, leaves a gap, overlaps the snapshot or has decreasing Raft
    /// terms. Also used if committed entries are replaced or missing.
    #[error(
        "entries from {first} do not follow a log that ends at {last} ({reason}); the journal is \
         damaged; re-admit the member under a new store (R5a)"
    )]
    InvalidEntries {
        /// First index in the record; 0 for an empty record.
        first: LogIndex,
        /// The last index of the log before the record.
        last: LogIndex,
        reason: &'static str,
    },
    /// A snapshot is older than the current one, or contradicts it or a committed entry.
    #[error(
        "a snapshot at {index} does not fit the log ({reason}); the journal is damaged; \
         re-admit the member under a new store (R5a)"
    )]
    InvalidSnapshot {
        /// The last entry that the snapshot covers.
        index: LogIndex,
        reason: &'static str,
    },
}

/// A ledger's durable state, as read from the journal. The default is the state of a joining
/// member, which learns everything from a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableLedger {
    pub hard_state: HardState,
    pub snapshot: Option<Snapshot>,
    /// The entries after the snapshot, preceded by a retained tail of those that it covers.
    pub entries: Vec<Entry>,
}

impl DurableLedger {
    /// The state of a founding voter: entry 1, which is the same at all founders.
    pub fn from_founding(founding: FoundingConfiguration) -> Self {
        let payload = EntryPayload::Founding(Box::new(founding));
        let entry = Entry { index: LogIndex(1), raft_term: RaftTerm(0), wall_ms: 0, payload };
        Self { entries: vec![entry], ..Self::default() }
    }

    /// Returns the index of the last entry. Without entries, returns the last index that the
    /// snapshot covers, or 0.
    pub fn last_index(&self) -> LogIndex {
        self.last_index_and_term().0
    }

    fn last_index_and_term(&self) -> (LogIndex, RaftTerm) {
        let snapshot_end = self.snapshot.as_ref().map(|s| (s.last_index, s.last_raft_term));
        self.entries.last().map(|e| (e.index, e.raft_term)).or(snapshot_end).unwrap_or_default()
    }

    fn entry(&self, index: LogIndex) -> Option<&Entry> {
        let first = self.entries.first()?.index;
        self.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    /// Returns the records that rebuild this state, for the start of a fresh journal. Entries that
    /// the snapshot covers are omitted: they are retained only so that slow followers can catch up
    /// without a snapshot.
    pub fn to_records(&self) -> Vec<LedgerRecord> {
        let mut records = vec![LedgerRecord::HardState(self.hard_state)];
        let snapshot_index = self.snapshot.as_ref().map_or(LogIndex(0), |s| s.last_index);
        records.extend(self.snapshot.clone().map(LedgerRecord::Snapshot));
        let rest: Vec<_> =
            self.entries.iter().filter(|e| e.index > snapshot_index).cloned().collect();
        if !rest.is_empty() {
            records.push(LedgerRecord::Entries(rest));
        }
        records
    }

    /// Applies the next record of the journal. An error leaves the state unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the record would break one of the invariants in the module documentation.
    pub fn replay(&mut self, record: LedgerRecord) -> Result<(), ReplayError> {
        match record {
            LedgerRecord::HardState(new) => self.replay_hard_state(new),
            LedgerRecord::Entries(new) => self.replay_entries(new),
            LedgerRecord::Snapshot(new) => self.replay_snapshot(new),
        }
    }

    /// Runs the checks that are possible only after the last record.
    ///
    /// # Errors
    ///
    /// Fails if the log ends before the recorded commit index.
    pub fn validate_after_replay(&self) -> Result<(), ReplayError> {
        let last = self.last_index();
        if self.hard_state.commit_hint > last {
            let reason = "entries known to be committed are missing";
            return Err(ReplayError::InvalidEntries {
                first: self.hard_state.commit_hint,
                last,
                reason,
            });
        }
        Ok(())
    }

    fn replay_hard_state(&mut self, new: HardState) -> Result<(), ReplayError> {
        let old = self.hard_state;
        let vote_kept = old.voted_for.is_none() || old.voted_for == new.voted_for;
        let forward =
            new.raft_term > old.raft_term || (new.raft_term == old.raft_term && vote_kept);
        if !forward || new.commit_hint < old.commit_hint {
            return Err(ReplayError::HardStateRegressed { old, new });
        }
        self.hard_state = new;
        Ok(())
    }

    fn replay_entries(&mut self, new: Vec<Entry>) -> Result<(), ReplayError> {
        let last = self.last_index();
        let first = new.first().map_or(LogIndex(0), |e| e.index);
        let refuse = |reason| Err(ReplayError::InvalidEntries { first, last, reason });
        let snapshot_index = self.snapshot.as_ref().map_or(LogIndex(0), |s| s.last_index);
        if first == LogIndex(0) {
            return refuse("there is no first entry");
        }
        if first.prev() > last {
            return refuse("there is a gap");
        }
        if first <= snapshot_index {
            return refuse("a snapshot covers them");
        }
        let prev_term = match self.entry(first.prev()) {
            Some(e) => e.raft_term,
            // The snapshot ends right before the new entries.
            None => self.snapshot.as_ref().map_or(RaftTerm(0), |s| s.last_raft_term),
        };
        let mut previous = (first.prev(), prev_term);
        for e in &new {
            if e.index.prev() != previous.0 || e.index == LogIndex(0) {
                return refuse("they are not consecutive");
            }
            if e.raft_term < previous.1 {
                return refuse("their Raft terms are out of order");
            }
            previous = (e.index, e.raft_term);
        }
        let committed = self.entries.iter().filter(|e| e.index >= first);
        let mut committed =
            committed.take_while(|e| e.index <= self.hard_state.commit_hint).zip(0..);
        let same = committed.all(|(e, i): (_, usize)| new.get(i) == Some(e));
        if !same {
            return refuse("they replace committed entries");
        }
        self.entries.retain(|e| e.index < first);
        self.entries.extend(new);
        Ok(())
    }

    fn replay_snapshot(&mut self, new: Snapshot) -> Result<(), ReplayError> {
        let index = new.last_index;
        let refuse = |reason| Err(ReplayError::InvalidSnapshot { index, reason });
        if let Some(old) = &self.snapshot {
            if index < old.last_index {
                return refuse("a newer snapshot exists");
            }
            if index == old.last_index && new != *old {
                return refuse("a different snapshot has the same index");
            }
        }
        let local_term = self.entry(index).map(|e| e.raft_term).or_else(|| {
            let s = self.snapshot.as_ref().filter(|s| s.last_index == index);
            s.map(|s| s.last_raft_term)
        });
        if local_term == Some(new.last_raft_term) {
            let keep = first_retained_index(index);
            self.entries.retain(|e| e.index >= keep);
        } else {
            if local_term.is_some() && index <= self.hard_state.commit_hint {
                return refuse("it contradicts committed entries");
            }
            self.entries.clear();
        }
        self.snapshot = Some(new);
        Ok(())
    }
}

/// The last `MAX_RETAINED_ENTRIES` entries before `snapshot_index` are kept, so that a slightly
/// lagging follower needs no snapshot.
pub(super) fn first_retained_index(snapshot_index: LogIndex) -> LogIndex {
    LogIndex(snapshot_index.0.saturating_sub(MAX_RETAINED_ENTRIES))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{config_with_voters, noop_entry};
    use super::*;

    fn hard_state_record(raft_term: u64, vote: Option<u32>, commit: u64) -> LedgerRecord {
        LedgerRecord::HardState(HardState {
            raft_term: RaftTerm(raft_term),
            voted_for: vote.map(MemberId),
            commit_hint: LogIndex(commit),
        })
    }

    fn entries_record(positions: &[(u64, u64)]) -> LedgerRecord {
        LedgerRecord::Entries(positions.iter().map(|(i, b)| noop_entry(*i, *b)).collect())
    }

    fn snapshot_record(index: u64, raft_term: u64) -> LedgerRecord {
        LedgerRecord::Snapshot(Snapshot {
            last_index: LogIndex(index),
            last_raft_term: RaftTerm(raft_term),
            configuration: config_with_voters(3),
            config_index: ConfigIndex(1),
            state: vec![7],
        })
    }

    fn replay_all(records: &[LedgerRecord]) -> Result<DurableLedger, ReplayError> {
        let mut state = DurableLedger::from_founding(config_with_voters(3).with_simulated_keys());
        records.iter().try_for_each(|r| state.replay(r.clone()))?;
        state.validate_after_replay().map(|()| state)
    }

    #[test]
    fn later_records_override_earlier_ones() {
        let state = replay_all(&[
            hard_state_record(1, Some(1), 1),
            entries_record(&[(2, 1), (3, 1), (4, 1)]),
            hard_state_record(2, None, 2),
            entries_record(&[(3, 2)]),
        ])
        .unwrap();
        let shape: Vec<_> = state.entries.iter().map(|e| (e.index.0, e.raft_term.0)).collect();
        assert_eq!(shape, [(1, 0), (2, 1), (3, 2)]);
        assert_eq!(state.hard_state.raft_term, RaftTerm(2));
    }

    #[test]
    fn exported_records_rebuild_state_idempotently() {
        let state = replay_all(&[
            hard_state_record(3, Some(2), 3),
            entries_record(&[(2, 1), (3, 1), (4, 3)]),
            snapshot_record(3, 1),
        ])
        .unwrap();
        let mut fresh = DurableLedger::default();
        state.to_records().into_iter().for_each(|r| fresh.replay(r).unwrap());
        assert_eq!(fresh.last_index(), LogIndex(4));
        assert_eq!(fresh.hard_state, state.hard_state);
        let mut repeated = state.clone();
        state.to_records().into_iter().for_each(|r| repeated.replay(r).unwrap());
        assert_eq!(repeated, state);
    }

    #[test]
    fn conflicting_snapshot_replaces_log() {
        let state = replay_all(&[
            hard_state_record(3, None, 1),
            entries_record(&[(2, 1), (3, 1)]),
            snapshot_record(3, 2),
        ])
        .unwrap();
        assert_eq!((state.entries.len(), state.last_index()), (0, LogIndex(3)));
    }

    fn indexes_and_terms(state: &DurableLedger) -> Vec<(u64, u64)> {
        state.entries.iter().map(|e| (e.index.0, e.raft_term.0)).collect()
    }

    #[test]
    fn entries_after_snapshot_can_be_replaced_by_lower_term() {
        let prefix =
            [hard_state_record(7, None, 1), snapshot_record(3, 2), entries_record(&[(4, 5)])];
        let state =
            replay_all(&[&prefix[..], &[entries_record(&[(4, 3), (5, 7)])]].concat()).unwrap();
        assert_eq!(indexes_and_terms(&state), [(4, 3), (5, 7)]);
        let older = replay_all(&[&prefix[..], &[entries_record(&[(4, 1)])]].concat());
        assert!(older.is_err(), "the Raft term is below the snapshot's");
    }

    #[test]
    fn repeated_snapshot_is_ignored_and_newer_one_replaces_log() {
        let prefix =
            [hard_state_record(2, None, 1), snapshot_record(3, 2), entries_record(&[(4, 2)])];
        let repeated = replay_all(&[&prefix[..], &[snapshot_record(3, 2)]].concat()).unwrap();
        assert_eq!(indexes_and_terms(&repeated), [(4, 2)]);
        let later = replay_all(&[&prefix[..], &[snapshot_record(6, 2)]].concat()).unwrap();
        assert_eq!((indexes_and_terms(&later), later.last_index()), (vec![], LogIndex(6)));
        let LedgerRecord::Snapshot(mut other) = snapshot_record(3, 2) else { unreachable!() };
        other.state = vec![8];
        let other = LedgerRecord::Snapshot(other);
        assert!(replay_all(&[&prefix[..], &[other]].concat()).is_err(), "conflicting snapshots");
    }

    #[test]
    fn replay_rejects_inconsistent_record_sequences() {
        let bad: [(&str, Vec<LedgerRecord>); 11] = [
            ("Raft term back", vec![hard_state_record(2, None, 1), hard_state_record(1, None, 1)]),
            (
                "second vote",
                vec![hard_state_record(2, Some(1), 1), hard_state_record(2, Some(2), 1)],
            ),
            (
                "vote withdrawn",
                vec![hard_state_record(2, Some(1), 1), hard_state_record(2, None, 1)],
            ),
            ("commit back", vec![hard_state_record(2, None, 1), hard_state_record(2, None, 0)]),
            ("commit beyond the end", vec![hard_state_record(2, None, 9)]),
            ("no entries", vec![LedgerRecord::Entries(vec![])]),
            ("gap", vec![hard_state_record(1, None, 1), entries_record(&[(3, 1)])]),
            ("gap within", vec![hard_state_record(1, None, 1), entries_record(&[(2, 1), (4, 1)])]),
            (
                "Raft term falls",
                vec![hard_state_record(2, None, 1), entries_record(&[(2, 2), (3, 1)])],
            ),
            (
                "committed replaced",
                vec![
                    hard_state_record(2, None, 2),
                    entries_record(&[(2, 1)]),
                    entries_record(&[(2, 2)]),
                ],
            ),
            (
                "snapshot back",
                vec![hard_state_record(1, None, 1), snapshot_record(5, 1), snapshot_record(4, 1)],
            ),
        ];
        for (case, records) in bad {
            assert!(replay_all(&records).is_err(), "{case} was accepted");
        }
    }
}
