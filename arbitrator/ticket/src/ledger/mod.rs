//! The ledger: a small Raft-style log among the voters, for decisions only (R7, R11).
//!
//! Decisions about who holds a ticket are rare, but all members must always see the same decisions
//! in the same order. The ledger prevents two members from acting on different histories. That does
//! not depend on time. Clocks only say when to campaign, so a wrong clock can cause a needless
//! election but never a wrong decision. There is no leader lease.
//!
//! The ledger is a state machine without I/O. Each call takes the time and queues effects, which
//! [`Ledger::poll_effect`] returns in order. The driver must:
//! - drain all effects after every call;
//! - write [`LedgerEffect::Persist`] records to the journal in order, and report with
//!   [`Ledger::on_persisted`] how many records since the start are durable;
//! - hold back a `Send` with `needs_persist` until every earlier record is durable (other messages
//!   may leave at once, and any message may be lost);
//! - call [`Ledger::tick`] when [`Ledger::next_tick_at`] is reached.
//!
//! The modules, in the order in which a decision passes through them: `message` (messages and their
//! bounds), `election` (who leads), `propose` (new entries and changes of voters), `leader` and
//! `progress` (sending the log), `follower` (receiving it), `commit` (commits and snapshots),
//! `read` and `transfer`. They build on `log` (the log in memory) and `durable` (replay of the
//! journal).
//!
//! Differences from textbook Raft:
//! - Raft's term is called *Raft term*, because *term* is the fencing token here.
//! - Entry 1 is the founding configuration, and is the same at all founders.
//! - **Founding rule**: a candidate whose log has only entry 1 needs the votes of *all* voters. So
//!   a cluster starts only after every founding voter has taken part once.
//!
//! The ledger keeps these invariants:
//! - *one vote*: no two votes in one Raft term, even across restarts (a vote is durable before it
//!   is sent);
//! - *own durability*: a leader counts itself only for entries that its journal holds;
//! - *commit forward*: the commit index never decreases, and a committed entry is never truncated.
//!   A message that asks for either is refused with an alarm, because one of the two members is
//!   broken;
//! - *newest configuration*: every majority is counted in the newest configuration in the log.
//!
//! Further reading: Ongaro's dissertation on Raft (2014), chapters 3, 4, 6 and 9. His note of 2015
//! on single-server changes explains why a change waits for an entry of the leader's own Raft term.

mod catch_up;
mod commit;
mod digest;
mod durable;
mod election;
mod follower;
mod leader;
mod log;
mod message;
mod progress;
mod propose;
mod read;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::VecDeque;
use std::time::Duration;

use self::follower::IncomingSnapshot;
use self::leader::LeaderState;
use self::log::RaftLog;
use crate::configuration::Configuration;
use crate::entry::Entry;
use crate::ids::{ConfigIndex, LogIndex, MemberId, RaftTerm};
use crate::time::VoterTime;

pub use self::durable::{DurableLedger, HardState, LedgerRecord, ReplayError, Snapshot};
pub use self::message::{AppendEntries, AppendOutcome, LedgerMessage, ReadRound, SnapshotPart};
pub use self::propose::{NotLeader, ReconfigureError};

/// The commit index on disk is only a hint, so it gets a write of its own only once it is this many
/// entries behind.
const MAX_COMMIT_HINT_LAG: u64 = 64;

#[derive(Clone, Debug)]
pub struct LedgerSettings {
    pub local_id: MemberId,
    /// A leader counts as alive for this long after its last message.
    pub min_election_timeout: Duration,
    /// A leader steps down after this long without contact with a majority.
    pub max_election_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// Seeds the election timeouts, so they differ between members and are repeatable in tests.
    pub seed: u64,
    /// The minimum time between the commit of one change of voters and the next change (R11). It
    /// must cover the promise time T, so that leases from the former voters end first.
    pub voter_change_delay: Duration,
    /// If false, the member votes but never campaigns.
    pub may_lead: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerRole {
    /// Follows a leader, or waits for one to be elected.
    Follower,
    /// Collects pre-votes, without raising its Raft term.
    PreCandidate,
    Candidate,
    Leader,
}

/// Work for the driver, which must perform effects in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LedgerEffect {
    /// Append to the journal.
    Persist(LedgerRecord),
    Send {
        to: MemberId,
        message: LedgerMessage,
        /// The message must be held until all earlier records are durable.
        needs_persist: bool,
    },
    /// The entries through `up_to` are committed and must be applied in order.
    Commit {
        up_to: LogIndex,
    },
    /// The driver must replace its registry by the state in this snapshot.
    InstallSnapshot(Snapshot),
    BecameLeader {
        raft_term: RaftTerm,
    },
    /// The leader or the Raft term has changed. `leader` is `None` if no leader is known.
    BecameFollower {
        leader: Option<MemberId>,
        raft_term: RaftTerm,
    },
    /// A read may be answered once entries up to `index` are applied.
    ReadReady {
        /// The caller's token from the read request.
        context: u64,
        /// Covers every entry that was committed before the read was requested.
        index: LogIndex,
    },
    /// The read was not confirmed, because this member lost its leadership or has too many pending
    /// reads. The caller may retry.
    ReadFailed {
        /// The caller's token from the read request.
        context: u64,
    },
    /// A message violated an invariant and was refused. An operator must investigate.
    Alarm(String),
}

#[derive(Clone, Debug)]
enum RoleState {
    Follower,
    PreCandidate(election::VoteTally),
    Candidate(election::VoteTally),
    Leader(Box<LeaderState>),
}

/// Tracks how much of the log the journal has made durable.
#[derive(Clone, Debug)]
struct PersistProgress {
    /// The number of `Persist` effects since this `Ledger` value was created.
    emitted_record_count: u64,
    durable_record_count: u64,
    /// The log is on disk through this index. The index decreases when the log is truncated.
    durable_index: LogIndex,
    /// For each record that is not durable yet: its number, and the log index that it makes
    /// durable.
    pending_records: VecDeque<(u64, LogIndex)>,
}

/// One member's Raft state machine. The module documentation has the driver's contract.
#[derive(Clone, Debug)]
pub struct Ledger {
    settings: LedgerSettings,
    now: VoterTime,
    hard_state: HardState,
    hard_state_dirty: bool,
    log: RaftLog,
    commit_index: LogIndex,
    persist_progress: PersistProgress,
    role_state: RoleState,
    leader: Option<MemberId>,
    announced_leader: (Option<MemberId>, RaftTerm),
    last_leader_contact: Option<VoterTime>,
    election_deadline: Option<VoterTime>,
    election_timer_resets: u64,
    incoming_snapshot: Option<IncomingSnapshot>,
    /// When this member learned that the last change of voters was committed. The commit itself may
    /// have been earlier, so it is safe to count the delay of R11 from here.
    voters_changed_at: Option<VoterTime>,
    /// The latest wall-clock time of any entry so far, in Unix milliseconds. A new leader stamps
    /// its no-op entry with it.
    latest_entry_wall_ms: u64,
    effects: VecDeque<LedgerEffect>,
}

impl Ledger {
    /// Creates a follower from the state in its journal. Its first effects install the snapshot, if
    /// there is one, and commit the entries that are known to be committed.
    pub fn new(settings: LedgerSettings, durable: DurableLedger, now: VoterTime) -> Self {
        let timeouts_are_ordered = settings.heartbeat_interval < settings.min_election_timeout
            && settings.min_election_timeout <= settings.max_election_timeout;
        assert!(
            timeouts_are_ordered,
            "expected heartbeat < min <= max election timeout: {settings:?}"
        );
        assert_eq!(
            durable.validate_after_replay(),
            Ok(()),
            "the driver must validate the replayed state"
        );
        let mut hard_state = durable.hard_state;
        let wall_ms = durable.entries.last().map_or(0, |e| e.wall_ms);
        let log = RaftLog::new(durable);
        let last = log.last_index();
        // A joining member may have entries from a later Raft term than its hard state. It adopts
        // that Raft term, because the log must never be ahead of the hard state.
        if log.last_raft_term() > hard_state.raft_term {
            hard_state =
                HardState { raft_term: log.last_raft_term(), voted_for: None, ..hard_state };
        }
        // Entry 1 is the founding configuration: all founders have it, so it is committed.
        let commit = hard_state.commit_hint.max(log.snapshot_index()).max(last.min(LogIndex(1)));
        let was_reconfigured = log.configuration_at(commit).1 > ConfigIndex(1);
        let mut ledger = Self {
            now,
            hard_state,
            hard_state_dirty: false,
            commit_index: commit,
            persist_progress: PersistProgress {
                emitted_record_count: 0,
                durable_record_count: 0,
                durable_index: last,
                pending_records: VecDeque::new(),
            },
            role_state: RoleState::Follower,
            leader: None,
            announced_leader: (None, hard_state.raft_term),
            last_leader_contact: None,
            election_deadline: None,
            election_timer_resets: 0,
            incoming_snapshot: None,
            // The journal does not record when the voters last changed, so the delay of R11 starts
            // again from now.
            voters_changed_at: was_reconfigured.then_some(now),
            latest_entry_wall_ms: wall_ms,
            effects: VecDeque::new(),
            log,
            settings,
        };
        if let Some(s) = ledger.log.snapshot() {
            ledger.effects.push_back(LedgerEffect::InstallSnapshot((**s).clone()));
        }
        if commit > ledger.log.snapshot_index() {
            ledger.effects.push_back(LedgerEffect::Commit { up_to: commit });
        }
        ledger.restart_election_timer();
        ledger
    }

    pub fn receive(&mut self, now: VoterTime, from: MemberId, message: LedgerMessage) {
        self.advance_clock(now);
        if from == self.settings.local_id {
            return;
        }
        if let Err(reason) = message.validate(self.hard_state.raft_term) {
            self.raise_alarm(format!("member {from} sent {reason}; the message was refused"));
            return;
        }
        let newest = self.configuration().0.member(from);
        let is_member = newest.or_else(|| self.committed_configuration().0.member(from)).is_some();
        match message {
            LedgerMessage::PreVote { raft_term, last_index, last_raft_term } => {
                self.on_pre_vote(from, raft_term, (last_raft_term, last_index));
            }
            LedgerMessage::RequestVote {
                raft_term,
                last_index,
                last_raft_term,
                is_transfer: transfer,
            } => {
                self.on_vote_request(from, raft_term, (last_raft_term, last_index), transfer);
            }
            LedgerMessage::Append(append) => self.on_append(from, append),
            LedgerMessage::SnapshotPart(part) => self.on_snapshot_part(from, *part),
            LedgerMessage::TimeoutNow { raft_term } => self.on_timeout_now(from, raft_term),
            // The remaining kinds of message are replies, which count only if they come from a
            // member.
            _ if !is_member => {}
            LedgerMessage::CatchUp { raft_term, commit_index } => {
                self.on_catch_up(from, raft_term, commit_index);
            }
            LedgerMessage::PreVoteReply { raft_term, granted } => {
                self.on_pre_vote_reply(from, raft_term, granted);
            }
            LedgerMessage::VoteReply { raft_term, granted } => {
                self.on_vote_reply(from, raft_term, granted);
            }
            LedgerMessage::AppendReply { raft_term, round, outcome } => {
                self.on_append_reply(from, raft_term, round, outcome);
            }
            LedgerMessage::SnapshotReply { raft_term, round, last_index, offset } => {
                self.on_snapshot_reply(from, raft_term, round, last_index, offset);
            }
        }
        self.flush_state_changes();
    }

    /// Runs the election timer, or the leader's heartbeat and quorum timers.
    pub fn tick(&mut self, now: VoterTime) {
        self.advance_clock(now);
        if matches!(self.role_state, RoleState::Leader(_)) {
            self.tick_leader();
        } else if self.election_deadline.is_some_and(|t| t <= self.now) {
            self.on_election_timeout();
        }
        self.flush_state_changes();
    }

    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Call this when another message goes to all members. If a heartbeat is due soon, the leader
    /// sends it now, so that both share the same packets.
    pub fn piggyback_heartbeat(&mut self, now: VoterTime) {
        self.advance_clock(now);
        self.heartbeat_if_due_soon();
        self.flush_state_changes();
    }

    /// Returns `None` if no timer runs until the next message arrives.
    pub fn next_tick_at(&self) -> Option<VoterTime> {
        match &self.role_state {
            RoleState::Leader(leader_state) => Some(self.next_leader_tick_at(leader_state)),
            _ => self.election_deadline,
        }
    }

    /// Tells the ledger that its first `records` `Persist` effects, counted from its creation, are
    /// now durable.
    pub fn on_persisted(&mut self, now: VoterTime, records: u64) {
        self.advance_clock(now);
        assert!(
            records <= self.persist_progress.emitted_record_count,
            "durable without having been written"
        );
        self.persist_progress.durable_record_count =
            self.persist_progress.durable_record_count.max(records);
        while let Some((_, index)) = self
            .persist_progress
            .pending_records
            .pop_front_if(|(n, _)| *n <= self.persist_progress.durable_record_count)
        {
            self.persist_progress.durable_index = self.persist_progress.durable_index.max(index);
        }
        match &self.role_state {
            RoleState::Leader(_) => self.advance_commit(),
            RoleState::Candidate(_) => self.count_self_vote_if_durable(),
            RoleState::Follower | RoleState::PreCandidate(_) => {}
        }
        self.flush_state_changes();
    }

    pub fn poll_effect(&mut self) -> Option<LedgerEffect> {
        self.effects.pop_front()
    }

    /// Returns `None` if the entry has been compacted or does not exist yet.
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// Both bounds are inclusive. Compacted entries are skipped.
    pub fn entries_between(&self, from: LogIndex, to: LogIndex) -> impl Iterator<Item = &Entry> {
        self.log.entries_between(from, to)
    }

    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    pub fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.log.snapshot().map(|s| &**s)
    }

    pub fn role(&self) -> LedgerRole {
        match self.role_state {
            RoleState::Follower => LedgerRole::Follower,
            RoleState::PreCandidate(_) => LedgerRole::PreCandidate,
            RoleState::Candidate(_) => LedgerRole::Candidate,
            RoleState::Leader(_) => LedgerRole::Leader,
        }
    }

    /// The last known leader, which may have been deposed since.
    pub fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    pub fn raft_term(&self) -> RaftTerm {
        self.hard_state.raft_term
    }

    /// The newest configuration in the log, which is in force even if uncommitted (R11). With an
    /// empty log, it has no voters and index 0.
    pub fn configuration(&self) -> (&Configuration, ConfigIndex) {
        self.log.configuration()
    }

    pub fn committed_configuration(&self) -> (&Configuration, ConfigIndex) {
        self.log.configuration_at(self.commit_index)
    }

    /// Returns a member's match index and the time of its last response. `None` unless this member
    /// leads.
    pub fn follower_progress(&self, member: MemberId) -> Option<(LogIndex, VoterTime)> {
        let RoleState::Leader(leader_state) = &self.role_state else { return None };
        leader_state.follower_progress.get(&member).map(|p| (p.match_index, p.last_reply_at))
    }

    /// Returns `None` beyond the end of the log, and for all compacted entries except the last one.
    pub fn raft_term_at(&self, index: LogIndex) -> Option<RaftTerm> {
        self.log.raft_term_at(index)
    }

    /// Returns the state with which to start a fresh journal, as if all effects had been written.
    /// Entries that the snapshot covers are omitted: they are retained only so that slow followers
    /// can catch up without a snapshot.
    pub fn checkpoint_state(&self) -> DurableLedger {
        let after = self.log.snapshot_index().next();
        DurableLedger {
            hard_state: self.hard_state,
            snapshot: self.snapshot().cloned(),
            entries: self.log.entries_between(after, self.last_index()).cloned().collect(),
        }
    }

    /// Call this when the promise time T changes (R11).
    pub fn set_voter_change_delay(&mut self, wait: Duration) {
        self.settings.voter_change_delay = wait;
    }

    pub fn assert_invariants(&self) {
        self.log.assert_invariants();
        let last = self.last_index();
        assert!(self.commit_index <= last, "the commit index is within the log");
        assert!(
            self.log.snapshot_index() <= self.commit_index,
            "snapshots cover committed entries only"
        );
        assert!(
            self.persist_progress.durable_index <= last,
            "the journal holds no more than the log"
        );
        assert!(
            self.persist_progress.durable_record_count
                <= self.persist_progress.emitted_record_count
        );
        assert!(
            self.log.last_raft_term() <= self.hard_state.raft_term,
            "no entry is from a later Raft term"
        );
        assert!(self.hard_state.commit_hint <= self.commit_index, "the durable commit index lags");
        assert!(!self.hard_state_dirty, "no call leaves a vote unwritten");
        let local_id = self.settings.local_id;
        match &self.role_state {
            RoleState::Follower => assert_ne!(self.leader, Some(local_id)),
            RoleState::PreCandidate(_) => assert_eq!(self.leader, None),
            RoleState::Candidate(_) => {
                assert_eq!((self.leader, self.hard_state.voted_for), (None, Some(local_id)));
            }
            RoleState::Leader(leader_state) => {
                assert_eq!(
                    (self.leader, self.hard_state.voted_for),
                    (Some(local_id), Some(local_id))
                );
                let raft_term = self.log.raft_term_at(leader_state.noop_index);
                assert!(
                    raft_term.is_none_or(|b| b == self.hard_state.raft_term),
                    "the leader's no-op has its Raft term"
                );
                assert!(
                    leader_state.follower_progress.keys().eq(&self.peer_ids()),
                    "every peer is tracked"
                );
                leader_state.follower_progress.values().for_each(|p| p.assert_invariants(last));
                assert!(
                    leader_state.pending_reads.iter().is_sorted_by(|a, b| a.round < b.round
                        && a.required_commit_index <= b.required_commit_index)
                );
            }
        }
    }

    fn advance_clock(&mut self, now: VoterTime) {
        self.now = self.now.max(now);
    }

    /// Persists the hard state if it has changed, and announces a new leader or Raft term. Public
    /// methods call this last.
    fn flush_state_changes(&mut self) {
        self.persist_hard_state_if_needed();
        let view = (self.leader, self.hard_state.raft_term);
        if view != self.announced_leader {
            self.announced_leader = view;
            let (leader, raft_term) = view;
            self.effects.push_back(LedgerEffect::BecameFollower { leader, raft_term });
        }
    }

    fn persist_hard_state_if_needed(&mut self) {
        let lag = self.commit_index.0.saturating_sub(self.hard_state.commit_hint.0);
        if self.hard_state_dirty || lag >= MAX_COMMIT_HINT_LAG {
            self.hard_state_dirty = false;
            self.hard_state.commit_hint = self.commit_index;
            self.persist_record(LedgerRecord::HardState(self.hard_state), LogIndex(0));
        }
    }

    /// Emits a record. Once it is durable, the log is durable up to `covers`.
    fn persist_record(&mut self, record: LedgerRecord, covers: LogIndex) {
        self.persist_progress.emitted_record_count += 1;
        self.persist_progress
            .pending_records
            .push_back((self.persist_progress.emitted_record_count, covers));
        self.effects.push_back(LedgerEffect::Persist(record));
    }

    /// Sends a message that need not wait for the disk.
    fn send(&mut self, to: MemberId, message: LedgerMessage) {
        self.effects.push_back(LedgerEffect::Send { to, message, needs_persist: false });
    }

    /// Sends a message that depends on the journal. It waits until all earlier records are durable.
    fn send_after_persist(&mut self, to: MemberId, message: LedgerMessage) {
        self.persist_hard_state_if_needed();
        self.effects.push_back(LedgerEffect::Send { to, message, needs_persist: true });
    }

    fn raise_alarm(&mut self, message: String) {
        self.effects.push_back(LedgerEffect::Alarm(message));
    }
}
