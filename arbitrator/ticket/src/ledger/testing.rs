//! Fixtures and message builders for the ledger's unit tests.

use super::{AppendEntries, AppendOutcome, Ledger, ReadRound};
use super::{DurableLedger, LedgerEffect, LedgerMessage, LedgerSettings};
use crate::configuration::{Configuration, MemberInfo, Role};
use crate::entry::{Entry, EntryPayload};
use crate::ids::{ClusterId, Generation, LogIndex, MemberId, RaftTerm, StoreId};
use crate::time::VoterTime;
use crate::timing::Profile;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) fn for_each<T, const N: usize>(items: [T; N], f: impl FnMut(T)) {
    items.into_iter().for_each(f);
}

pub(super) fn millis(t: u64) -> Duration {
    Duration::from_millis(t)
}

pub(super) fn at_ms(t: u64) -> VoterTime {
    VoterTime::from_nanos(t * 1_000_000)
}

pub(super) fn config_with_voters(voters: u32) -> Configuration {
    let info = |id: u32| MemberInfo {
        name: format!("m{id}").parse().unwrap(),
        role: Role::Site,
        store: StoreId([id as u8; 16]),
        addresses: vec![],
    };
    Configuration {
        cluster: ClusterId([1; 16]),
        generation: Generation(1),
        voters: (1..=voters).map(|id| (MemberId(id), info(id))).collect(),
        learners: BTreeMap::new(),
        next_member_id: MemberId(voters + 1),
        timing: Profile::Lan.timing(),
        digest: [0; 16],
    }
}

pub(super) fn noop_entry(index: u64, raft_term: u64) -> Entry {
    let payload = EntryPayload::Noop;
    Entry { index: LogIndex(index), raft_term: RaftTerm(raft_term), wall_ms: 0, payload }
}

pub(super) fn settings_for(member_id: u32) -> LedgerSettings {
    LedgerSettings {
        local_id: MemberId(member_id),
        min_election_timeout: millis(100),
        max_election_timeout: millis(200),
        heartbeat_interval: millis(30),
        seed: 1,
        voter_change_delay: millis(500),
        may_lead: true,
    }
}

/// Member 1 of a cluster of `voters`, at time 0.
pub(super) fn founding_ledger(voters: u32) -> Ledger {
    Ledger::new(
        settings_for(1),
        DurableLedger::from_founding(config_with_voters(voters).with_simulated_keys()),
        at_ms(0),
    )
}

pub(super) fn drain_effects(node: &mut Ledger) -> Vec<LedgerEffect> {
    node.assert_invariants();
    std::iter::from_fn(|| node.poll_effect()).collect()
}

/// Reports all emitted records as durable.
pub(super) fn persist_all(node: &mut Ledger, now_ms: u64) {
    let records = node.persist_progress.emitted_record_count;
    node.on_persisted(at_ms(now_ms), records);
}

pub(super) fn format_sent_messages(effects: &[LedgerEffect]) -> Vec<String> {
    let line = |e: &LedgerEffect| match e {
        LedgerEffect::Send { to, message, .. } => Some(format!("{to}: {message}")),
        _ => None,
    };
    effects.iter().filter_map(line).collect()
}

/// Member 1 as leader of Raft term 1. Its no-op is appended but not acknowledged yet.
pub(super) fn leader_of_three() -> Ledger {
    let mut node = founding_ledger(3);
    node.tick(at_ms(200));
    for from in [2, 3] {
        let reply = LedgerMessage::PreVoteReply { raft_term: RaftTerm(1), granted: true };
        node.receive(at_ms(200), MemberId(from), reply);
    }
    persist_all(&mut node, 200);
    for from in [2, 3] {
        let reply = LedgerMessage::VoteReply { raft_term: RaftTerm(1), granted: true };
        node.receive(at_ms(200), MemberId(from), reply);
    }
    node
}

pub(super) fn matched_reply(raft_term: u64, index: u64, round: u64) -> LedgerMessage {
    LedgerMessage::AppendReply {
        raft_term: RaftTerm(raft_term),
        round: ReadRound(round),
        outcome: AppendOutcome::Matched(LogIndex(index)),
    }
}

/// `prev` and each of `positions` are pairs of index and Raft term.
pub(super) fn append_request(
    raft_term: u64,
    prev: (u64, u64),
    positions: &[(u64, u64)],
    commit: u64,
) -> LedgerMessage {
    LedgerMessage::Append(AppendEntries {
        raft_term: RaftTerm(raft_term),
        prev_index: LogIndex(prev.0),
        prev_raft_term: RaftTerm(prev.1),
        entries: positions.iter().map(|(i, b)| noop_entry(*i, *b)).collect(),
        commit_index: LogIndex(commit),
        round: ReadRound(1),
    })
}
