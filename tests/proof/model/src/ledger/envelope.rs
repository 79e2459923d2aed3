//! Ledger messages in flight, their digests, and the rules for dropping obsolete ones.

use std::hash::{Hash, Hasher};

use tierce_ticket::entry::{Entry, EntryPayload};
use tierce_ticket::ids::MemberId;
use tierce_ticket::ledger::{AppendOutcome, LedgerMessage, LedgerRole, ReadRound};

use super::node::Node;
use crate::digest::new_deterministic_hasher;
use crate::mutant::Mutant;

/// A message in flight, which may arrive at any later time or never.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub from: MemberId,
    pub to: MemberId,
    pub message: LedgerMessage,
    pub(super) digest: u64,
}

/// True if the message could still change its receiver, or the response could change the sender.
/// Requests are compared with the Raft term on the receiver's disk, because a crash could take the
/// receiver back to that term.
pub(super) fn can_have_effect(envelope: &Envelope, from: &Node, to: &Node) -> bool {
    let (durable_term, receiver_term) =
        (to.durable_state.hard_state.raft_term, to.ledger.raft_term());
    let sender_is_behind = from.ledger.raft_term() < receiver_term;
    let (message_term, role) = (envelope.message.raft_term(), to.ledger.role());
    match &envelope.message {
        LedgerMessage::PreVote { raft_term, .. } => {
            let sender_is_pre_candidate = from.ledger.role() == LedgerRole::PreCandidate;
            sender_is_pre_candidate
                && (from.ledger.raft_term().0 + 1 == raft_term.0 || sender_is_behind)
        }
        LedgerMessage::PreVoteReply { raft_term, granted } => {
            let is_pre_candidate = role == LedgerRole::PreCandidate;
            is_pre_candidate
                && if *granted {
                    raft_term.0 == receiver_term.0 + 1
                } else {
                    *raft_term > receiver_term
                }
        }
        LedgerMessage::VoteReply { raft_term, granted } => {
            *raft_term > receiver_term
                || (*granted && message_term == receiver_term && role == LedgerRole::Candidate)
        }
        LedgerMessage::AppendReply { .. }
        | LedgerMessage::SnapshotReply { .. }
        | LedgerMessage::CatchUp { .. } => {
            message_term > receiver_term
                || (message_term == receiver_term && role == LedgerRole::Leader)
        }
        LedgerMessage::RequestVote { .. }
        | LedgerMessage::Append(_)
        | LedgerMessage::SnapshotPart(_)
        | LedgerMessage::TimeoutNow { .. } => message_term >= durable_term || sender_is_behind,
    }
}

/// Keeps one byte per part, so that the model's tiny snapshots need several parts.
pub(super) fn truncate_snapshot_part(message: LedgerMessage) -> LedgerMessage {
    match message {
        LedgerMessage::SnapshotPart(mut part) => {
            part.bytes.truncate(1);
            LedgerMessage::SnapshotPart(part)
        }
        other => other,
    }
}

impl Envelope {
    pub(super) fn new(from: MemberId, to: MemberId, message: LedgerMessage) -> Self {
        let mut hasher = new_deterministic_hasher();
        (from, to, message_digest(&message)).hash(&mut hasher);
        Self { from, to, message, digest: hasher.finish() }
    }

    /// True if `old` is a heartbeat or acknowledgement on the same link that adds no information.
    pub(super) fn supersedes(&self, old: &Envelope) -> bool {
        if (self.from, self.to) != (old.from, old.to) {
            return false;
        }
        match (&self.message, &old.message) {
            (LedgerMessage::Append(new), LedgerMessage::Append(old)) => {
                let known =
                    old.prev_index <= new.prev_index && old.commit_index <= new.commit_index;
                old.entries.is_empty() && new.raft_term == old.raft_term && known
            }
            (
                LedgerMessage::AppendReply {
                    raft_term, outcome: AppendOutcome::Matched(new), ..
                },
                LedgerMessage::AppendReply {
                    raft_term: old_term,
                    outcome: AppendOutcome::Matched(old),
                    ..
                },
            ) => raft_term == old_term && old <= new,
            _ => false,
        }
    }

    /// Returns the message as the receiver gets it, which a mutant may alter.
    pub fn delivered_message(&self, to: &Node, mutant: Option<Mutant>) -> LedgerMessage {
        let mut message = self.message.clone();
        if mutant == Some(Mutant::StaleRoundAccepted)
            && let LedgerMessage::AppendReply { round, .. } = &mut message
        {
            *round = ReadRound(to.read_round);
        }
        message
    }
}

pub(super) fn message_digest(message: &LedgerMessage) -> u64 {
    let mut hasher = new_deterministic_hasher();
    std::mem::discriminant(message).hash(&mut hasher);
    message.raft_term().hash(&mut hasher);
    match message {
        LedgerMessage::PreVote { last_index, last_raft_term, .. } => {
            (last_index, last_raft_term).hash(&mut hasher);
        }
        LedgerMessage::RequestVote {
            last_index, last_raft_term, is_transfer: transfer, ..
        } => {
            (last_index, last_raft_term, transfer).hash(&mut hasher);
        }
        LedgerMessage::PreVoteReply { granted, .. } | LedgerMessage::VoteReply { granted, .. } => {
            granted.hash(&mut hasher);
        }
        LedgerMessage::Append(a) => {
            (a.prev_index, a.prev_raft_term, a.commit_index, a.round).hash(&mut hasher);
            a.entries.iter().for_each(|e| hash_entry(e, &mut hasher));
        }
        LedgerMessage::AppendReply { round, outcome, .. } => {
            round.hash(&mut hasher);
            match outcome {
                AppendOutcome::Matched(i) => (0_u8, i).hash(&mut hasher),
                AppendOutcome::Mismatch { prev_index, hint } => {
                    (1_u8, prev_index, hint).hash(&mut hasher);
                }
                AppendOutcome::StaleTerm => 2_u8.hash(&mut hasher),
            }
        }
        LedgerMessage::SnapshotPart(p) => {
            (p.round, p.last_index, p.last_raft_term, p.offset, &p.bytes).hash(&mut hasher);
        }
        LedgerMessage::SnapshotReply { round, last_index, offset, .. } => {
            (round, last_index, offset).hash(&mut hasher);
        }
        LedgerMessage::CatchUp { commit_index, .. } => commit_index.hash(&mut hasher),
        LedgerMessage::TimeoutNow { .. } => {}
    }
    hasher.finish()
}

pub(super) fn hash_entry(entry: &Entry, hasher: &mut impl Hasher) {
    (entry.index, entry.raft_term, entry.wall_ms).hash(hasher);
    match &entry.payload {
        EntryPayload::Noop => 0_u8.hash(hasher),
        EntryPayload::Founding(founding) => founding.keys.keys().for_each(|v| v.hash(hasher)),
        EntryPayload::Configuration(c) => c.voters.keys().for_each(|v| v.hash(hasher)),
        EntryPayload::Batch(ops) => ops.hash(hasher),
    }
}
