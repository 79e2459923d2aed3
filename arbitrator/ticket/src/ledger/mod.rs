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
//!   [`Ledger::persisted`] how many records since the start are durable;
//! - hold back a `Send` with `needs_persist` until every earlier record is durable (other messages
//!   may leave at once, and any message may be lost);
//! - call [`Ledger::tick`] when [`Ledger::deadline`] is reached.
//!
//! The modules, in the order in which a decision passes through them: `message` (messages and their
//! bounds), `election` (who leads), `change` (proposals, and who votes), `leader` and `progress`
//! (sending the log), `follower` (receiving it), `commit` (commits and snapshots), `read` and
//! `transfer`. They build on `log` (the log in memory) and `durable` (replay of the journal).
//!
//! Differences from textbook Raft:
//! - Raft's term is called *Raft term*, because *term* is the fencing token here.
//! - Entry 1 is the founding configuration, and is the same at all founders.
//! - **Founding rule**: a candidate whose log has only entry 1 needs the votes of *all* voters. So
//!   a cluster starts only after every founding voter has taken part once.
//!
//! Invariants, asserted in release builds and by [`Ledger::invariants`]:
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

mod change;
mod commit;
mod digest;
mod durable;
mod election;
mod follower;
mod leader;
mod log;
mod message;
mod progress;
mod read;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::VecDeque;
use std::time::Duration;

use self::follower::Incoming;
use self::leader::Leading;
use self::log::Log;
use crate::configuration::Configuration;
use crate::entry::Entry;
use crate::ids::{ConfigIndex, LogIndex, MemberId, RaftTerm};
use crate::time::VoterTime;

pub use self::change::{ChangeRefused, NotLeader};
pub use self::durable::{HardState, LedgerDurable, LedgerRecord, ReplayError, Snapshot};
pub use self::message::{Append, AppendOutcome, LedgerMessage, Round, SnapshotPart};

/// How far the commit index may advance before it is written again. On disk it is only a hint.
const COMMIT_HINT_EVERY: u64 = 64;

/// The settings that a ledger starts with.
#[derive(Clone, Debug)]
pub struct LedgerSettings {
    /// This member.
    pub me: MemberId,
    /// The minimum election timeout. A leader that was heard within this time counts as alive.
    pub election_min: Duration,
    /// The maximum election timeout. A leader steps down after this long without a majority.
    pub election_max: Duration,
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// Seeds the election timeouts, so they differ between members and are repeatable in tests.
    pub seed: u64,
    /// R11: time between the commit of a change of voters and the next change (T).
    pub change_wait: Duration,
    /// Whether this member campaigns at all.
    pub may_lead: bool,
}

/// What a ledger is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerRole {
    /// Follows, or waits for a leader.
    Follower,
    /// Asks whether a campaign would succeed.
    PreCandidate,
    /// Campaigns.
    Candidate,
    /// Leads.
    Leader,
}

/// What a ledger wants done, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LedgerEffect {
    /// Append to the journal.
    Persist(LedgerRecord),
    /// Send to another member.
    Send {
        /// To whom.
        to: MemberId,
        /// What.
        message: LedgerMessage,
        /// Not before every record that came earlier is durable.
        needs_persist: bool,
    },
    /// Entries up to here are final: apply them in order.
    Commit {
        /// The last of them.
        upto: LogIndex,
    },
    /// Replace the applied state by this one.
    InstallSnapshot(Snapshot),
    /// This member leads now.
    Led {
        /// The Raft term that it won.
        raft_term: RaftTerm,
    },
    /// This member follows, or knows no leader.
    Followed {
        /// Whom.
        leader: Option<MemberId>,
        /// In which Raft term.
        raft_term: RaftTerm,
    },
    /// A read may be answered once entries up to `index` are applied.
    ReadReady {
        /// From the call.
        context: u64,
        /// Everything decided before the call is at or below it.
        index: LogIndex,
    },
    /// A read was lost with the leadership; ask again.
    ReadFailed {
        /// From the call.
        context: u64,
    },
    /// A message violated an invariant and was refused. An operator must investigate.
    Alarm(String),
}

#[derive(Clone, Debug)]
enum State {
    Follower,
    PreCandidate(election::RaftTerms),
    Candidate(election::RaftTerms),
    Leader(Box<Leading>),
}

/// Which part of the log the journal holds.
#[derive(Clone, Debug)]
struct Durability {
    /// Records handed out since the start.
    emitted: u64,
    /// Records known to be durable.
    durable: u64,
    /// The log as it is now is durable up to here.
    index: LogIndex,
    /// Records not yet durable, each with the index up to which it makes the log durable.
    pending: VecDeque<(u64, LogIndex)>,
}

/// A ledger. See the top of the module.
#[derive(Clone, Debug)]
pub struct Ledger {
    settings: LedgerSettings,
    now: VoterTime,
    hard: HardState,
    hard_dirty: bool,
    log: Log,
    commit: LogIndex,
    durability: Durability,
    state: State,
    leader: Option<MemberId>,
    announced: (Option<MemberId>, RaftTerm),
    leader_heard: Option<VoterTime>,
    election_at: Option<VoterTime>,
    attempt: u64,
    incoming: Option<Incoming>,
    /// The latest time at which the newest committed change of voters can have been committed.
    voters_changed_at: Option<VoterTime>,
    /// Newest wall clock seen; a new leader's first entry carries it.
    wall_ms: u64,
    effects: VecDeque<LedgerEffect>,
}

impl Ledger {
    /// A ledger that begins as follower with what its journal holds. Its first effects install the
    /// snapshot, if there is one, and commit what is known to be committed.
    pub fn new(settings: LedgerSettings, durable: LedgerDurable, now: VoterTime) -> Self {
        let times = settings.heartbeat < settings.election_min
            && settings.election_min <= settings.election_max;
        assert!(times, "heartbeat, shortest and longest silence in this order: {settings:?}");
        assert_eq!(durable.check(), Ok(()), "the driver checks what it has replayed");
        let mut hard = durable.hard;
        let wall_ms = durable.entries.last().map_or(0, |e| e.wall_ms);
        let log = Log::new(durable);
        let last = log.last_index();
        // A joining member may have received entries of Raft terms that it took no part in.
        if log.last_raft_term() > hard.raft_term {
            hard = HardState { raft_term: log.last_raft_term(), voted_for: None, ..hard };
        }
        // Entry 1 is the founding configuration: all founders have it, so it is committed.
        let commit = hard.commit.max(log.covered()).max(last.min(LogIndex(1)));
        let known = log.configuration_at(commit).1 > ConfigIndex(1);
        let mut ledger = Self {
            now,
            hard,
            hard_dirty: false,
            commit,
            durability: Durability {
                emitted: 0,
                durable: 0,
                index: last,
                pending: VecDeque::new(),
            },
            state: State::Follower,
            leader: None,
            announced: (None, hard.raft_term),
            leader_heard: None,
            election_at: None,
            attempt: 0,
            incoming: None,
            // The time of the commit was not stored. We only know that it was before now.
            voters_changed_at: known.then_some(now),
            wall_ms,
            effects: VecDeque::new(),
            log,
            settings,
        };
        if let Some(s) = ledger.log.snapshot() {
            ledger.effects.push_back(LedgerEffect::InstallSnapshot((**s).clone()));
        }
        if commit > ledger.log.covered() {
            ledger.effects.push_back(LedgerEffect::Commit { upto: commit });
        }
        ledger.restart_election_timer();
        ledger
    }

    /// Handles a message.
    pub fn receive(&mut self, now: VoterTime, from: MemberId, message: LedgerMessage) {
        self.begin(now);
        if from == self.settings.me {
            return;
        }
        if let Err(why) = message.check(self.hard.raft_term) {
            self.alarm(format!("member {from} sent {why}; the message was refused"));
            return;
        }
        let newest = self.configuration().0.member(from);
        let known = newest.or_else(|| self.committed_configuration().0.member(from)).is_some();
        match message {
            LedgerMessage::PreVote { raft_term, last_index, last_raft_term } => {
                self.on_pre_vote(from, raft_term, (last_raft_term, last_index));
            }
            LedgerMessage::Vote { raft_term, last_index, last_raft_term, transfer } => {
                self.on_vote(from, raft_term, (last_raft_term, last_index), transfer);
            }
            LedgerMessage::Append(append) => self.on_append(from, append),
            LedgerMessage::SnapshotPart(part) => self.on_snapshot_part(from, *part),
            LedgerMessage::TimeoutNow { raft_term } => self.on_timeout_now(from, raft_term),
            // Answers count only from members: one that was removed is not listened to any more.
            _ if !known => {}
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
        self.finish();
    }

    /// Does what is due.
    pub fn tick(&mut self, now: VoterTime) {
        self.begin(now);
        if matches!(self.state, State::Leader(_)) {
            self.tick_leader();
        } else if self.election_at.is_some_and(|t| t <= self.now) {
            self.leader_lost();
        }
        self.finish();
    }

    /// Whether `poll_effect` has something.
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Call this when another message goes to all members. If a heartbeat is due soon, the leader
    /// sends it now, so that both share the same packets.
    pub fn beat_along(&mut self, now: VoterTime) {
        self.begin(now);
        self.ride();
        self.finish();
    }

    /// When `tick` wants to be called; `None`: not before the next message.
    pub fn deadline(&self) -> Option<VoterTime> {
        match &self.state {
            State::Leader(l) => Some(self.leader_deadline(l)),
            _ => self.election_at,
        }
    }

    /// The first `records` of all `Persist` effects since the start are durable now.
    pub fn persisted(&mut self, now: VoterTime, records: u64) {
        self.begin(now);
        assert!(records <= self.durability.emitted, "durable without having been written");
        self.durability.durable = self.durability.durable.max(records);
        while let Some((_, index)) =
            self.durability.pending.pop_front_if(|(n, _)| *n <= self.durability.durable)
        {
            self.durability.index = self.durability.index.max(index);
        }
        match &self.state {
            State::Leader(_) => self.advance_commit(),
            State::Candidate(_) => self.count_own_vote(),
            State::Follower | State::PreCandidate(_) => {}
        }
        self.finish();
    }

    /// The next effect.
    pub fn poll_effect(&mut self) -> Option<LedgerEffect> {
        self.effects.pop_front()
    }

    // ---- looking at it ----

    /// The entry of this index, if it is kept.
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The kept entries of `from ..= to`.
    pub fn entries_between(&self, from: LogIndex, to: LogIndex) -> impl Iterator<Item = &Entry> {
        self.log.between(from, to)
    }

    /// End of the log.
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// Last entry that is known to be final.
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.log.snapshot().map(|s| &**s)
    }

    /// What this member is doing.
    pub fn role(&self) -> LedgerRole {
        match self.state {
            State::Follower => LedgerRole::Follower,
            State::PreCandidate(_) => LedgerRole::PreCandidate,
            State::Candidate(_) => LedgerRole::Candidate,
            State::Leader(_) => LedgerRole::Leader,
        }
    }

    /// Who leads, as far as this member knows.
    pub fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    /// Newest Raft term.
    pub fn raft_term(&self) -> RaftTerm {
        self.hard.raft_term
    }

    /// The newest configuration in the log, committed or not: the one that counts (R11). A member
    /// that knows nothing yet has one without voters, of index 0.
    pub fn configuration(&self) -> (&Configuration, ConfigIndex) {
        self.log.configuration()
    }

    /// The newest configuration that is final.
    pub fn committed_configuration(&self) -> (&Configuration, ConfigIndex) {
        self.log.configuration_at(self.commit)
    }

    /// At the leader: how far a member's log is known to match, and when it last answered.
    pub fn follower_progress(&self, member: MemberId) -> Option<(LogIndex, VoterTime)> {
        let State::Leader(l) = &self.state else { return None };
        l.progress.get(&member).map(|p| (p.matched, p.last_heard))
    }

    /// The Raft term of a kept entry, or of the entry just before the first kept one.
    pub fn raft_term_at(&self, index: LogIndex) -> Option<RaftTerm> {
        self.log.raft_term_at(index)
    }

    /// The durable state after all effects are drained and written, for a fresh journal. It omits
    /// the tail before the snapshot's end, which only saves slow followers a snapshot.
    pub fn durable(&self) -> LedgerDurable {
        let after = self.log.covered().next();
        LedgerDurable {
            hard: self.hard,
            snapshot: self.snapshot().cloned(),
            entries: self.log.between(after, self.last_index()).cloned().collect(),
        }
    }

    /// R11: takes the newest T.
    pub fn set_change_wait(&mut self, wait: Duration) {
        self.settings.change_wait = wait;
    }

    /// Asserts the invariants of the whole.
    pub fn invariants(&self) {
        self.log.invariants();
        let last = self.last_index();
        assert!(self.commit <= last, "committed entries are there");
        assert!(self.log.covered() <= self.commit, "snapshots cover committed entries only");
        assert!(self.durability.index <= last, "the journal holds no more than the log");
        assert!(self.durability.durable <= self.durability.emitted);
        assert!(
            self.log.last_raft_term() <= self.hard.raft_term,
            "no entry is from a later Raft term"
        );
        assert!(self.hard.commit <= self.commit, "the durable commit index lags");
        assert!(!self.hard_dirty, "no call leaves a vote unwritten");
        let me = self.settings.me;
        match &self.state {
            State::Follower => assert_ne!(self.leader, Some(me)),
            State::PreCandidate(_) => assert_eq!(self.leader, None),
            State::Candidate(_) => {
                assert_eq!((self.leader, self.hard.voted_for), (None, Some(me)));
            }
            State::Leader(l) => {
                assert_eq!((self.leader, self.hard.voted_for), (Some(me), Some(me)));
                let raft_term = self.log.raft_term_at(l.noop);
                assert!(
                    raft_term.is_none_or(|b| b == self.hard.raft_term),
                    "its first entry is its own"
                );
                assert!(l.progress.keys().eq(&self.others()), "all members are attended to");
                l.progress.values().for_each(|p| p.invariants(last));
                assert!(
                    l.reads.iter().is_sorted_by(|a, b| a.round < b.round && a.index <= b.index)
                );
            }
        }
    }

    // ---- what every part uses ----

    fn begin(&mut self, now: VoterTime) {
        self.now = self.now.max(now);
    }

    /// Ends a call: writes a changed hard state, and announces a new leader or Raft term.
    fn finish(&mut self) {
        self.save_hard();
        let view = (self.leader, self.hard.raft_term);
        if view != self.announced {
            self.announced = view;
            let (leader, raft_term) = view;
            self.effects.push_back(LedgerEffect::Followed { leader, raft_term });
        }
    }

    fn save_hard(&mut self) {
        let lag = self.commit.0.saturating_sub(self.hard.commit.0);
        if self.hard_dirty || lag >= COMMIT_HINT_EVERY {
            self.hard_dirty = false;
            self.hard.commit = self.commit;
            self.persist(LedgerRecord::HardState(self.hard), LogIndex(0));
        }
    }

    /// Emits a record. Once it is durable, the log is durable up to `covers`.
    fn persist(&mut self, record: LedgerRecord, covers: LogIndex) {
        self.durability.emitted += 1;
        self.durability.pending.push_back((self.durability.emitted, covers));
        self.effects.push_back(LedgerEffect::Persist(record));
    }

    /// Sends a message that need not wait for the disk.
    fn send(&mut self, to: MemberId, message: LedgerMessage) {
        self.effects.push_back(LedgerEffect::Send { to, message, needs_persist: false });
    }

    /// Sends a message that depends on the journal. It waits until all earlier records are durable.
    fn send_sworn(&mut self, to: MemberId, message: LedgerMessage) {
        self.save_hard();
        self.effects.push_back(LedgerEffect::Send { to, message, needs_persist: true });
    }

    fn alarm(&mut self, what: String) {
        self.effects.push_back(LedgerEffect::Alarm(what));
    }
}
