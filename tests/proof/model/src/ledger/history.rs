//! The global history of commits, leaders and reads, and the safety checks against it.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tierce_ticket::entry::Entry;
use tierce_ticket::ids::{LogIndex, MemberId, RaftTerm};
use tierce_ticket::ledger::Snapshot;

use crate::digest::new_deterministic_hasher;

use super::envelope::hash_entry;
use super::state::LedgerCluster;

/// A scope lists the events that it must reach, to show that its run is not vacuous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CoverageEvent {
    SecondLeaderElected,
    ConcurrentLeaders,
    EntryOverwritten,
    UnsyncedRecordsLost,
    ReadAnswered,
    ReadFailed,
    Compacted,
    SnapshotInstalled,
    VotersChangedTwice,
    VoterChangeDelayed,
}

impl CoverageEvent {
    pub fn property_name(self) -> &'static str {
        match self {
            CoverageEvent::SecondLeaderElected => "sometimes: a second leader is elected",
            CoverageEvent::ConcurrentLeaders => {
                "sometimes: a leader does not know yet that another leads"
            }
            CoverageEvent::EntryOverwritten => {
                "sometimes: an entry of an older leader is overwritten"
            }
            CoverageEvent::UnsyncedRecordsLost => {
                "sometimes: a crash loses records that were not durable"
            }
            CoverageEvent::ReadAnswered => "sometimes: a read is answered",
            CoverageEvent::ReadFailed => "sometimes: a read fails with its leader",
            CoverageEvent::Compacted => "sometimes: a log with entries is compacted",
            CoverageEvent::SnapshotInstalled => "sometimes: a snapshot is installed",
            CoverageEvent::VotersChangedTwice => "sometimes: the voters change twice, both final",
            CoverageEvent::VoterChangeDelayed => "sometimes: only R11's wait holds a change back",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    DivergentHistory,
    TwoLeadersInTerm,
    LeaderLacksCommittedEntry,
    CommitIndexRegressed,
    StaleRead,
    AlarmRaised,
    JournalReplayFailed,
}

impl Violation {
    pub const ALL: [Violation; 7] = [
        Violation::DivergentHistory,
        Violation::TwoLeadersInTerm,
        Violation::LeaderLacksCommittedEntry,
        Violation::CommitIndexRegressed,
        Violation::StaleRead,
        Violation::AlarmRaised,
        Violation::JournalReplayFailed,
    ];

    pub fn property_name(self) -> &'static str {
        match self {
            Violation::DivergentHistory => "HIST: what is final is final, and the same everywhere",
            Violation::TwoLeadersInTerm => "ONE LEADER: at most one leader in each Raft term",
            Violation::LeaderLacksCommittedEntry => {
                "COMPLETE: a leader has all that earlier Raft terms made final"
            }
            Violation::CommitIndexRegressed => "FORWARD: no commit index falls between restarts",
            Violation::StaleRead => "READ: a read sees all entries committed before its request",
            Violation::AlarmRaised => "ALARM: none is raised",
            Violation::JournalReplayFailed => "R6: every journal replays",
        }
    }
}

#[derive(Clone, Debug)]
pub struct CommittedEntry {
    pub entry: Entry,
    /// The Raft term in which the entry was committed, which may be later than the one in which it
    /// was proposed.
    pub commit_term: RaftTerm,
    /// A hash of this entry and all earlier ones.
    pub prefix_digest: u64,
}

impl CommittedEntry {
    /// Chains the digest to `previous`, which is `None` for the first entry.
    pub fn new(previous: Option<&CommittedEntry>, entry: &Entry, raft_term: RaftTerm) -> Self {
        let mut hasher = new_deterministic_hasher();
        previous.map(|committed| committed.prefix_digest).hash(&mut hasher);
        hash_entry(entry, &mut hasher);
        Self { entry: entry.clone(), commit_term: raft_term, prefix_digest: hasher.finish() }
    }
    /// Returns a stand-in for the state machine's snapshot after this entry. It has two bytes, and
    /// the model sends one byte per part, so that a transfer needs two parts.
    pub fn snapshot_state(&self) -> Vec<u8> {
        (self.prefix_digest as u16).to_le_bytes().to_vec()
    }
}

/// What has happened across the whole cluster. The model keeps it for its checks, and the ledgers
/// never see it.
#[derive(Clone, Debug, Default)]
pub struct GlobalHistory {
    /// Starts at log index 1.
    pub committed: Vec<CommittedEntry>,
    pub leaders_by_term: BTreeMap<RaftTerm, MemberId>,
    /// Maps each read's context to the global commit index at the time of the request.
    pub min_index_by_pending_read: BTreeMap<u64, LogIndex>,
}

impl LedgerCluster {
    /// Checks that the entries that node `i` has newly committed match the global history (property
    /// HIST). Appends those that it is the first to commit.
    pub(super) fn verify_and_record_commit(&mut self, i: usize, upto: LogIndex) {
        if upto < self.nodes[i].applied_index {
            self.violation = Some(Violation::CommitIndexRegressed);
            return;
        }
        for index in self.nodes[i].applied_index.0 + 1..=upto.0 {
            let (node, history) = (Arc::clone(&self.nodes[i]), Arc::make_mut(&mut self.history));
            let Some(entry) = node.ledger.entry(LogIndex(index)) else {
                self.violation = Some(Violation::DivergentHistory);
                return;
            };
            match history.committed.get(index as usize - 1) {
                Some(committed) if committed.entry == *entry => {}
                None if history.committed.len() as u64 + 1 == index => {
                    let next = CommittedEntry::new(
                        history.committed.last(),
                        entry,
                        node.ledger.raft_term(),
                    );
                    history.committed.push(next);
                }
                _ => {
                    self.violation = Some(Violation::DivergentHistory);
                    return;
                }
            }
        }
        self.node_mut(i).applied_index = upto;
    }

    pub(super) fn verify_and_apply_snapshot(&mut self, i: usize, snapshot: &Snapshot) {
        let index = snapshot.last_index;
        let known = self.history.committed.get(index.0 as usize - 1);
        let matches_history = known.is_some_and(|committed| {
            committed.entry.raft_term == snapshot.last_raft_term
                && committed.snapshot_state() == snapshot.state
        });
        if !matches_history {
            self.violation = Some(Violation::DivergentHistory);
        }
        if index < self.nodes[i].applied_index {
            self.violation = Some(Violation::CommitIndexRegressed);
        }
        if self.nodes[i].applied_index > LogIndex(0) {
            self.mark_coverage(CoverageEvent::SnapshotInstalled);
        }
        self.node_mut(i).applied_index = index;
    }

    /// Checks that every leader has all entries that were committed in earlier Raft terms (property
    /// COMPLETE).
    pub(super) fn check_leader_completeness(&mut self) {
        let leading: Vec<usize> = (0..self.nodes.len()).filter(|i| self.is_leader(*i)).collect();
        for i in &leading {
            let ledger = &self.nodes[*i].ledger;
            let lacks = |committed: &&CommittedEntry| {
                let local_term = ledger.raft_term_at(committed.entry.index);
                let compacted =
                    ledger.snapshot().is_some_and(|s| s.last_index >= committed.entry.index);
                committed.commit_term < ledger.raft_term()
                    && !compacted
                    && local_term != Some(committed.entry.raft_term)
            };
            if self.history.committed.iter().any(|committed| lacks(&committed)) {
                self.violation.get_or_insert(Violation::LeaderLacksCommittedEntry);
            }
        }
        if leading.len() > 1 {
            self.mark_coverage(CoverageEvent::ConcurrentLeaders);
        }
    }
}
