//! The messages between ledgers, and the bounds that each must satisfy.
//!
//! Any message may be lost, duplicated, delayed or reordered without harm. The ledger validates a
//! whole message before it changes any state. So a peer cannot cause an overflow or trigger an
//! assertion in the code behind that check.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::configuration::Configuration;
use crate::entry::{Entry, EntryPayload};
use crate::ids::{ConfigIndex, LogIndex, RaftTerm, Term};
use crate::limits::{MAX_APPEND_ENTRIES, MAX_BATCH_OPS, MAX_SNAPSHOT_BYTES, SNAPSHOT_PART_BYTES};

/// Numbers the rounds of heartbeats with which a leader confirms that it still leads. Each read
/// starts a new round.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ReadRound(pub u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerMessage {
    /// Tests if the receiver would grant its vote. Changes no state there.
    PreVote {
        /// The candidate's Raft term plus one.
        raft_term: RaftTerm,
        /// End of the candidate's log.
        last_index: LogIndex,
        last_raft_term: RaftTerm,
    },
    PreVoteReply {
        /// The proposed Raft term if granted, otherwise the voter's current one.
        raft_term: RaftTerm,
        granted: bool,
    },
    RequestVote {
        raft_term: RaftTerm,
        /// End of the candidate's log.
        last_index: LogIndex,
        last_raft_term: RaftTerm,
        /// True if the leader asked for this election. Voters then take part even though they have
        /// heard from that leader recently.
        is_transfer: bool,
    },
    VoteReply {
        /// The voter's Raft term after it handled the request.
        raft_term: RaftTerm,
        granted: bool,
    },
    /// Entries to append. Without entries, it is a heartbeat.
    Append(AppendEntries),
    AppendReply {
        /// The follower's Raft term. A higher one makes the leader step down.
        raft_term: RaftTerm,
        /// Echoed from the request.
        round: ReadRound,
        outcome: AppendOutcome,
    },
    /// Sent to a follower whose next entry has been compacted.
    SnapshotPart(Box<SnapshotPart>),
    /// Acknowledges every part but the last, which gets an `AppendReply`.
    SnapshotReply {
        raft_term: RaftTerm,
        /// Echoed from the request.
        round: ReadRound,
        /// Identifies the snapshot.
        last_index: LogIndex,
        /// The byte offset of the part that the follower needs next.
        offset: u64,
    },
    /// Leadership transfer: the receiver campaigns at once, without a pre-vote.
    TimeoutNow { raft_term: RaftTerm },
    /// A member whose replies wait for its disk asks for the entries after `commit_index` (S3).
    /// The message acknowledges nothing, so it need not wait itself.
    CatchUp { raft_term: RaftTerm, commit_index: LogIndex },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendEntries {
    pub raft_term: RaftTerm,
    /// The index just before `entries`, at which the logs must match. 0 at the start of the log.
    pub prev_index: LogIndex,
    pub prev_raft_term: RaftTerm,
    /// Consecutive, starting at `prev_index + 1`.
    #[serde(deserialize_with = "crate::bounded::entries")]
    pub entries: Vec<Entry>,
    pub commit_index: LogIndex,
    /// Echoed in the reply, to confirm pending reads.
    pub round: ReadRound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// Both logs are equal up to this index, durably.
    Matched(LogIndex),
    /// The follower has no entry at `prev_index`, or one from another Raft term.
    Mismatch {
        /// Echoed from the request, so that the leader can ignore outdated rejections.
        prev_index: LogIndex,
        /// The highest index at which the leader should look for a match.
        hint: LogIndex,
    },
    /// The follower is in a later Raft term than the sender.
    StaleTerm,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    pub raft_term: RaftTerm,
    /// Echoed in the reply, to confirm pending reads.
    pub round: ReadRound,
    /// Last entry that the snapshot covers.
    pub last_index: LogIndex,
    pub last_raft_term: RaftTerm,
    /// The configuration in force at `last_index`.
    pub configuration: Configuration,
    /// The entry that introduced `configuration`.
    pub config_index: ConfigIndex,
    /// The position of `bytes` within the snapshot.
    pub offset: u64,
    pub total_bytes: u64,
    pub bytes: Vec<u8>,
}

/// A `Term` has 48 bits for the log index. Messages may use only half of that range, so that the
/// log still has room to grow.
const MAX_MESSAGE_INDEX: LogIndex = LogIndex(1 << (Term::INDEX_BITS - 1));
/// A message whose Raft term is further ahead of the local one than this counts as corrupt. Even at
/// one election per millisecond, such a gap would take 49 days to build up.
const MAX_RAFT_TERM_STEP: u64 = 1 << 32;
/// The greatest Raft term. It leaves room above, so counting up never overflows.
const MAX_RAFT_TERM: RaftTerm = RaftTerm(1 << 62);

impl LedgerMessage {
    pub fn raft_term(&self) -> RaftTerm {
        match self {
            Self::PreVote { raft_term, .. }
            | Self::PreVoteReply { raft_term, .. }
            | Self::RequestVote { raft_term, .. }
            | Self::VoteReply { raft_term, .. }
            | Self::AppendReply { raft_term, .. }
            | Self::SnapshotReply { raft_term, .. }
            | Self::CatchUp { raft_term, .. }
            | Self::TimeoutNow { raft_term } => *raft_term,
            Self::Append(a) => a.raft_term,
            Self::SnapshotPart(p) => p.raft_term,
        }
    }

    /// The error describes the violation, and completes the sentence "member N sent ...".
    pub(super) fn validate(&self, local_term: RaftTerm) -> Result<(), &'static str> {
        let raft_term = self.raft_term();
        if raft_term > MAX_RAFT_TERM
            || raft_term.0 > local_term.0.saturating_add(MAX_RAFT_TERM_STEP)
        {
            return Err("a Raft term too far ahead");
        }
        match self {
            Self::PreVote { last_index, .. } | Self::RequestVote { last_index, .. } => {
                validate_index(*last_index)
            }
            Self::CatchUp { commit_index, .. } => validate_index(*commit_index),
            Self::Append(a) => a.validate(),
            Self::AppendReply { outcome, .. } => match outcome {
                AppendOutcome::Matched(i) => validate_index(*i),
                AppendOutcome::Mismatch { prev_index, hint } if hint < prev_index => {
                    validate_index(*prev_index)
                }
                AppendOutcome::Mismatch { .. } => {
                    Err("a conflict hint that is not below the rejected index")
                }
                AppendOutcome::StaleTerm => Ok(()),
            },
            Self::SnapshotPart(p) => p.validate(),
            _ => Ok(()),
        }
    }
}

impl AppendEntries {
    fn validate(&self) -> Result<(), &'static str> {
        validate_index(self.prev_index)?;
        if self.entries.len() > MAX_APPEND_ENTRIES {
            return Err("too many entries");
        }
        let mut previous = (self.prev_index, self.prev_raft_term);
        for e in &self.entries {
            if e.index != previous.0.next() {
                return Err("entries with a gap");
            }
            if e.raft_term < previous.1 || e.raft_term > self.raft_term {
                return Err("entries whose Raft terms are out of order");
            }
            if matches!(&e.payload, EntryPayload::Batch(ops) if ops.len() > MAX_BATCH_OPS) {
                return Err("too many operations in an entry");
            }
            previous = (e.index, e.raft_term);
        }
        Ok(())
    }
}

impl SnapshotPart {
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        validate_index(self.last_index)?;
        let end = self.offset.saturating_add(self.bytes.len() as u64);
        if self.last_index == LogIndex(0) || self.last_raft_term > self.raft_term {
            return Err("a snapshot at index 0 or from a later Raft term");
        }
        if self.config_index.0 > self.last_index.0 {
            return Err("a snapshot whose configuration comes after it");
        }
        if self.total_bytes > MAX_SNAPSHOT_BYTES as u64 || end > self.total_bytes {
            return Err("a snapshot with an invalid size or offset");
        }
        if self.bytes.len() > SNAPSHOT_PART_BYTES
            || (self.bytes.is_empty() && end < self.total_bytes)
        {
            return Err("a snapshot part that is too long, or empty");
        }
        Ok(())
    }
}

fn validate_index(index: LogIndex) -> Result<(), &'static str> {
    if index > MAX_MESSAGE_INDEX { Err("an index out of range") } else { Ok(()) }
}

impl fmt::Display for LedgerMessage {
    /// Formats the message as one line, for traces and tests.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let yes_no = |granted: &bool| if *granted { "yes" } else { "no" };
        match self {
            Self::PreVote { raft_term, last_index, last_raft_term } => {
                write!(f, "pre-vote? Raft term {raft_term} log {last_index}@{last_raft_term}")
            }
            Self::PreVoteReply { raft_term, granted } => {
                write!(f, "pre-vote {} Raft term {raft_term}", yes_no(granted))
            }
            Self::RequestVote { raft_term, last_index, last_raft_term, is_transfer } => {
                let suffix = if *is_transfer { " transfer" } else { "" };
                write!(f, "vote? Raft term {raft_term} log {last_index}@{last_raft_term}{suffix}")
            }
            Self::VoteReply { raft_term, granted } => {
                write!(f, "vote {} Raft term {raft_term}", yes_no(granted))
            }
            Self::Append(a) => {
                write!(
                    f,
                    "append Raft term {} after {}@{}",
                    a.raft_term, a.prev_index, a.prev_raft_term
                )?;
                for e in &a.entries {
                    let kind = match &e.payload {
                        EntryPayload::Noop => "noop",
                        EntryPayload::Founding(_) | EntryPayload::Configuration(_) => {
                            "configuration"
                        }
                        EntryPayload::Batch(_) => "batch",
                    };
                    write!(f, " [{}@{} {kind}]", e.index, e.raft_term)?;
                }
                write!(f, " commit {} round {}", a.commit_index, a.round.0)
            }
            Self::AppendReply { raft_term, round, outcome } => {
                let round = round.0;
                match outcome {
                    AppendOutcome::Matched(i) => {
                        write!(f, "matched {i} Raft term {raft_term} round {round}")
                    }
                    AppendOutcome::Mismatch { prev_index, hint } => {
                        write!(
                            f,
                            "missing {prev_index} try {hint} Raft term {raft_term} round {round}"
                        )
                    }
                    AppendOutcome::StaleTerm => write!(f, "stale, Raft term is {raft_term}"),
                }
            }
            Self::SnapshotPart(p) => {
                let end = p.offset + p.bytes.len() as u64;
                let (index, raft_term) = (p.last_index, p.last_raft_term);
                write!(
                    f,
                    "snapshot {index}@{raft_term} bytes {}..{end} of {}",
                    p.offset, p.total_bytes
                )
            }
            Self::SnapshotReply { last_index, offset, .. } => {
                write!(f, "snapshot {last_index} wants byte {offset}")
            }
            Self::CatchUp { commit_index, .. } => write!(f, "entries after {commit_index}?"),
            Self::TimeoutNow { raft_term } => write!(f, "campaign now, Raft term is {raft_term}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{config_with_voters, noop_entry};
    use super::*;

    fn append_request_after(prev: u64, entries: Vec<Entry>) -> AppendEntries {
        AppendEntries {
            raft_term: RaftTerm(5),
            prev_index: LogIndex(prev),
            prev_raft_term: RaftTerm(1),
            entries,
            commit_index: LogIndex(u64::MAX),
            round: ReadRound(u64::MAX),
        }
    }

    #[test]
    fn validate_rejects_malformed_messages() {
        let part = SnapshotPart {
            raft_term: RaftTerm(5),
            round: ReadRound(0),
            last_index: LogIndex(9),
            last_raft_term: RaftTerm(5),
            configuration: config_with_voters(3),
            config_index: ConfigIndex(1),
            offset: 0,
            total_bytes: 4,
            bytes: vec![1; 4],
        };
        let boxed = |p: SnapshotPart| LedgerMessage::SnapshotPart(Box::new(p));
        assert_eq!(boxed(part.clone()).validate(RaftTerm(5)), Ok(()));
        let newest = SnapshotPart { config_index: ConfigIndex(9), ..part.clone() };
        assert_eq!(
            boxed(newest).validate(RaftTerm(5)),
            Ok(()),
            "its last entry brought the voters"
        );
        let longest = SnapshotPart { total_bytes: MAX_SNAPSHOT_BYTES as u64, ..part.clone() };
        assert_eq!(boxed(longest).validate(RaftTerm(5)), Ok(()));
        let sized_part = |bytes: usize, total| SnapshotPart {
            bytes: vec![1; bytes],
            total_bytes: total,
            ..part.clone()
        };
        let max = SNAPSHOT_PART_BYTES;
        assert_eq!(boxed(sized_part(max, 1 << 20)).validate(RaftTerm(5)), Ok(()));
        assert!(boxed(sized_part(max + 1, 1 << 20)).validate(RaftTerm(5)).is_err());
        assert_eq!(boxed(sized_part(0, 0)).validate(RaftTerm(5)), Ok(()), "a state may be empty");
        assert_eq!(
            LedgerMessage::Append(append_request_after(1, vec![noop_entry(2, 1)]))
                .validate(RaftTerm(5)),
            Ok(())
        );
        let reply = |outcome| LedgerMessage::AppendReply {
            raft_term: RaftTerm(5),
            round: ReadRound(1),
            outcome,
        };
        let bad = [
            LedgerMessage::TimeoutNow { raft_term: RaftTerm(u64::MAX) },
            LedgerMessage::Append(append_request_after(u64::MAX, vec![])),
            LedgerMessage::Append(append_request_after(1, vec![noop_entry(3, 1)])),
            LedgerMessage::Append(append_request_after(1, vec![noop_entry(2, 6)])),
            LedgerMessage::Append(append_request_after(
                1,
                vec![noop_entry(2, 3), noop_entry(3, 2)],
            )),
            LedgerMessage::Append(append_request_after(
                0,
                (1..=65).map(|i| noop_entry(i, 1)).collect(),
            )),
            reply(AppendOutcome::Matched(LogIndex(u64::MAX))),
            reply(AppendOutcome::Mismatch { prev_index: LogIndex(3), hint: LogIndex(3) }),
            boxed(SnapshotPart { total_bytes: u64::MAX, ..part.clone() }),
            boxed(SnapshotPart { offset: u64::MAX, ..part.clone() }),
            boxed(SnapshotPart { bytes: vec![], ..part.clone() }),
            boxed(SnapshotPart { last_raft_term: RaftTerm(6), ..part.clone() }),
            boxed(SnapshotPart { config_index: ConfigIndex(10), ..part }),
        ];
        for message in bad {
            assert!(message.validate(RaftTerm(5)).is_err(), "{message} was accepted");
        }
    }

    #[test]
    fn validate_accepts_limits_and_rejects_one_beyond() {
        let vote = |last_index| LedgerMessage::RequestVote {
            raft_term: RaftTerm(5),
            last_index: LogIndex(last_index),
            last_raft_term: RaftTerm(1),
            is_transfer: false,
        };
        // The limit is half of the 48-bit index range of a `Term`
        // (docs/reference/specification.md).
        let max = 1u64 << 47;
        assert_eq!(vote(max).validate(RaftTerm(5)), Ok(()));
        assert!(vote(max + 1).validate(RaftTerm(5)).is_err());
        let timeout_now = |raft_term| LedgerMessage::TimeoutNow { raft_term: RaftTerm(raft_term) };
        let last = 1u64 << 62;
        assert_eq!(timeout_now(last).validate(RaftTerm(last - 1)), Ok(()));
        assert!(timeout_now(last + 1).validate(RaftTerm(last)).is_err(), "above the maximum");
        let step = 1u64 << 32;
        assert_eq!(timeout_now(7 + step).validate(RaftTerm(7)), Ok(()));
        assert!(timeout_now(8 + step).validate(RaftTerm(7)).is_err(), "too large a step");
    }
}
