//! Rule tests that feed scripted Raft messages to a single ledger. A whole cluster would need two
//! precisely timed leader changes to reach these states.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{Entry, EntryPayload};
use tierce_ticket::ids::{ClusterId, Generation, LogIndex, MemberId, RaftTerm, StoreId};
use tierce_ticket::ledger::{
    AppendEntries, AppendOutcome, DurableLedger, Ledger, LedgerEffect, LedgerMessage, LedgerRole,
    LedgerSettings, ReadRound,
};
use tierce_ticket::time::VoterTime;
use tierce_ticket::timing::Profile;

use crate::{NANOS_PER_MS, member_name};

fn voter_time(ms: u64) -> VoterTime {
    VoterTime::from_nanos(ms * NANOS_PER_MS)
}

fn configuration_with_voters(voters: u32) -> Configuration {
    let info = |id: u32| MemberInfo {
        name: member_name(&format!("m{id}")),
        role: Role::Site,
        store: StoreId([id as u8; 16]),
        addresses: vec![],
    };
    Configuration {
        cluster: ClusterId([1; 16]),
        generation: Generation(1),
        voters: (1..=voters).map(|id| (MemberId(id), info(id))).collect(),
        learners: (voters + 1..=voters + 2).map(|id| (MemberId(id), info(id))).collect(),
        next_member_id: MemberId(voters + 3),
        timing: Profile::Lan.timing(),
        digest: [0; 16],
    }
}

/// The ledger of member 1. The test plays the other two voters and the disk.
struct LedgerFixture {
    ledger: Ledger,
    completed_write_count: u64,
}

impl LedgerFixture {
    fn complete_writes(&mut self, ms: u64) {
        while let Some(e) = self.ledger.poll_effect() {
            self.completed_write_count += u64::from(matches!(e, LedgerEffect::Persist(_)));
        }
        self.ledger.on_persisted(voter_time(ms), self.completed_write_count);
    }

    fn receive(&mut self, ms: u64, from: u32, message: LedgerMessage) {
        self.ledger.receive(voter_time(ms), MemberId(from), message);
    }

    fn receive_append_ack(&mut self, index: u64) {
        let (raft_term, round) = (RaftTerm(2), ReadRound(0));
        let outcome = AppendOutcome::Matched(LogIndex(index));
        self.receive(402, 3, LedgerMessage::AppendReply { raft_term, round, outcome });
    }
}

/// Returns a follower with the uncommitted entries 2 and 3 of Raft term 1, received from member 2.
fn new_follower() -> LedgerFixture {
    let settings = LedgerSettings {
        local_id: MemberId(1),
        min_election_timeout: Duration::from_millis(100),
        max_election_timeout: Duration::from_millis(200),
        heartbeat_interval: Duration::from_millis(30),
        seed: 1,
        voter_change_delay: Duration::from_millis(500),
        may_lead: true,
    };
    let ledger = Ledger::new(
        settings,
        DurableLedger::from_founding(configuration_with_voters(3).with_simulated_keys()),
        voter_time(0),
    );
    let mut member = LedgerFixture { ledger, completed_write_count: 0 };
    let entry = |index| Entry {
        index: LogIndex(index),
        raft_term: RaftTerm(1),
        wall_ms: 0,
        payload: EntryPayload::Noop,
    };
    let append = AppendEntries {
        raft_term: RaftTerm(1),
        prev_index: LogIndex(1),
        prev_raft_term: RaftTerm(0),
        entries: vec![entry(2), entry(3)],
        commit_index: LogIndex(1),
        round: ReadRound(0),
    };
    member.receive(1, 2, LedgerMessage::Append(append));
    member.complete_writes(1);
    member
}

/// Returns a leader that won Raft term 2 with the vote of member 3, and appended its no-op as entry
/// 4.
fn new_leader() -> LedgerFixture {
    let mut member = new_follower();
    member.ledger.tick(voter_time(400));
    let raft_term = RaftTerm(2);
    member.receive(400, 3, LedgerMessage::PreVoteReply { raft_term, granted: true });
    member.complete_writes(400);
    member.receive(400, 3, LedgerMessage::VoteReply { raft_term, granted: true });
    let (role, last) = (member.ledger.role(), member.ledger.last_index());
    assert_eq!((role, last), (LedgerRole::Leader, LogIndex(4)));
    member.complete_writes(401);
    member
}

/// Ongaro 2014, figure 3.7: a majority has entry 3, which is from an older Raft term. Another
/// leader could overwrite it until a majority also has an entry of the current term.
pub(super) fn old_term_entry_is_not_committed_by_replica_count() {
    let mut member = new_leader();
    member.receive_append_ack(3);
    let commit = member.ledger.commit_index();
    assert_eq!(
        commit,
        LogIndex(1),
        "an entry of an older Raft term was committed by replica count"
    );
    member.receive_append_ack(4);
    assert_eq!(member.ledger.commit_index(), LogIndex(4));
}

/// Two concurrent voter changes could have disjoint majorities.
pub(super) fn concurrent_voter_change_is_rejected() {
    let mut member = new_leader();
    member.receive_append_ack(4);
    let with_voters = |voters: u32| {
        let mut config = configuration_with_voters(3);
        let learners = std::mem::take(&mut config.learners);
        let (promoted, rest): (BTreeMap<_, _>, BTreeMap<_, _>) =
            learners.into_iter().partition(|(id, _)| id.0 <= voters);
        config.voters.extend(promoted);
        config.learners = rest;
        config
    };
    let ledger = &mut member.ledger;
    assert!(ledger.propose_configuration(voter_time(1_000), 0, with_voters(4)).is_ok());
    let second = ledger.propose_configuration(voter_time(2_000), 0, with_voters(5));
    assert!(second.is_err(), "the first change is not committed yet");
}
