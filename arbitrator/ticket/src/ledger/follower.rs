//! The follower's side of log replication.
//!
//! A follower accepts an append only if the preceding entry matches the leader's. It then replaces
//! any later entries that differ. Working members never replace a committed entry. If a message
//! asks for that, one of the two members is broken: the follower refuses it and raises an alarm.

use std::sync::Arc;

use super::durable::{LedgerRecord, Snapshot};
use super::message::{Append, AppendOutcome, LedgerMessage, Round, SnapshotPart};
use super::{Ledger, LedgerEffect, State};
use crate::entry::Entry;
use crate::ids::{ConfigIndex, LogIndex, MemberId, RaftTerm};
use crate::limits::MAX_UNSETTLED_OPS;
use crate::rules;

/// A partly received snapshot. The check of each part bounds its size.
#[derive(Clone, Debug)]
pub(super) struct Incoming {
    pub(super) identity: (MemberId, RaftTerm, LogIndex, RaftTerm, u64),
    pub(super) bytes: Vec<u8>,
}

impl Incoming {
    /// Last entry that it will cover.
    pub(super) fn last_index(&self) -> LogIndex {
        self.identity.2
    }
}

/// Why entries were not taken.
enum Refusal {
    /// The logs meet further back, at the hint or before.
    Missing(LogIndex),
    /// The leader has another entry at this index, which is committed here.
    Contradiction(LogIndex),
    /// The leader keeps sending entries without committing any.
    TooMuch,
}

impl Ledger {
    /// Whether to accept a leader's message. If so, records the sender as the leader.
    fn hear_leader(&mut self, from: MemberId, raft_term: RaftTerm, round: Round) -> bool {
        if raft_term < self.hard.raft_term {
            let raft_term = self.hard.raft_term;
            let outcome = AppendOutcome::Stale;
            self.send_sworn(from, LedgerMessage::AppendReply { raft_term, round, outcome });
            return false;
        }
        if raft_term > self.hard.raft_term {
            self.adopt(raft_term);
        }
        if let Some(other) = self.leader.filter(|l| *l != from) {
            self.alarm(format!(
                "members {other} and {from} both lead in Raft term {raft_term}; the second is \
                 refused"
            ));
            return false;
        }
        self.state = State::Follower;
        self.leader = Some(from);
        self.leader_heard = Some(self.now);
        self.restart_election_timer();
        true
    }

    pub(super) fn on_append(&mut self, from: MemberId, append: Append) {
        let Append { prev_index, prev_raft_term, entries, commit, round, .. } = append;
        if !self.hear_leader(from, append.raft_term, round) {
            return;
        }
        let outcome = match self.take_entries((prev_index, prev_raft_term), entries) {
            Ok(upto) => {
                self.commit_to(commit.min(upto).max(self.commit));
                AppendOutcome::Matched(upto)
            }
            Err(Refusal::Missing(hint)) => AppendOutcome::Missing { prev_index, hint },
            Err(Refusal::TooMuch) => {
                return self.alarm(format!(
                    "leader {from} has sent more than {MAX_UNSETTLED_OPS} decisions and made none \
                     of them final; no more are taken"
                ));
            }
            Err(Refusal::Contradiction(index)) => {
                return self.alarm(format!(
                    "leader {from} has another entry {index} than the one committed here; \
                     its append was refused"
                ));
            }
        };
        let raft_term = self.hard.raft_term;
        self.send_sworn(from, LedgerMessage::AppendReply { raft_term, round, outcome });
    }

    /// Makes the log match the leader's. Returns the index up to which it now matches.
    fn take_entries(
        &mut self,
        prev: (LogIndex, RaftTerm),
        mut entries: Vec<Entry>,
    ) -> Result<LogIndex, Refusal> {
        let last = self.log.last_index();
        if prev.0 > last {
            return Err(Refusal::Missing(last));
        }
        // Entries before the base are committed, so they match. Later ones can be compared.
        if rules::r7_logs_differ(self.log.raft_term_at(prev.0), prev.1) {
            return Err(if prev.0 <= self.commit {
                Refusal::Contradiction(prev.0)
            } else {
                Refusal::Missing(self.log.hint(prev.0, self.commit))
            });
        }
        let upto = entries.last().map_or(prev.0, |e| e.index);
        let known = |e: &Entry| {
            e.index < self.log.base() || self.log.raft_term_at(e.index) == Some(e.raft_term)
        };
        let Some(first_new) = entries.iter().position(|e| !known(e)) else { return Ok(upto) };
        let fresh = entries.split_off(first_new);
        let from = fresh[0].index;
        if from <= self.commit {
            return Err(Refusal::Contradiction(from));
        }
        let kept = self.log.between(self.commit.next(), from.prev());
        if kept.chain(&fresh).map(Entry::weight).sum::<usize>() > MAX_UNSETTLED_OPS {
            return Err(Refusal::TooMuch);
        }
        if from <= last {
            self.truncate(from);
        }
        for e in &fresh {
            self.wall_ms = self.wall_ms.max(e.wall_ms);
            self.log.append(e.clone());
        }
        self.save_hard();
        self.persist(LedgerRecord::Entries(fresh), upto);
        Ok(upto)
    }

    fn truncate(&mut self, from: LogIndex) {
        assert!(from > self.commit, "a committed entry is never truncated");
        self.log.truncate(from);
        self.durable_at_most(from.prev());
    }

    /// Notes that the log after `index` has changed, so earlier journal records do not cover it.
    fn durable_at_most(&mut self, index: LogIndex) {
        self.durability.index = self.durability.index.min(index);
        self.durability.pending.iter_mut().for_each(|(_, covers)| *covers = (*covers).min(index));
    }

    pub(super) fn on_snapshot_part(&mut self, from: MemberId, part: SnapshotPart) {
        let (raft_term, round, last_index) = (part.raft_term, part.round, part.last_index);
        if !self.hear_leader(from, raft_term, round) {
            return;
        }
        let here = self.log.raft_term_at(last_index);
        if here.is_some_and(|b| b != part.last_raft_term) && last_index <= self.commit {
            return self.alarm(format!(
                "leader {from} has another entry {last_index} than the one committed here; \
                 its snapshot was refused"
            ));
        }
        // The log already has the snapshot's entries. Commit them; the state is not needed.
        if last_index <= self.commit || here == Some(part.last_raft_term) {
            self.commit_to(last_index.max(self.commit));
            return self.answer_matched(from, round, last_index);
        }
        let identity = (from, raft_term, last_index, part.last_raft_term, part.total);
        let mut incoming = match self.incoming.take() {
            Some(i) if i.identity == identity => i,
            _ => Incoming { identity, bytes: Vec::new() },
        };
        let offset = incoming.bytes.len() as u64;
        if part.offset == offset {
            incoming.bytes.extend_from_slice(&part.bytes);
        }
        let offset = incoming.bytes.len() as u64;
        if offset < part.total {
            self.incoming = Some(incoming);
            let reply = LedgerMessage::SnapshotReply { raft_term, round, last_index, offset };
            return self.send_sworn(from, reply);
        }
        self.install(Snapshot {
            last_index,
            last_raft_term: part.last_raft_term,
            configuration: part.configuration,
            config_index: part.config_index,
            state: incoming.bytes,
        });
        self.answer_matched(from, round, last_index);
    }

    fn answer_matched(&mut self, to: MemberId, round: Round, index: LogIndex) {
        let (raft_term, outcome) = (self.hard.raft_term, AppendOutcome::Matched(index));
        self.send_sworn(to, LedgerMessage::AppendReply { raft_term, round, outcome });
    }

    fn install(&mut self, snapshot: Snapshot) {
        assert!(snapshot.last_index > self.commit, "a snapshot takes nothing back");
        self.save_hard();
        let covers = snapshot.last_index;
        self.log.install(Arc::new(snapshot.clone()));
        self.durable_at_most(LogIndex(0));
        self.persist(LedgerRecord::Snapshot(snapshot.clone()), covers);
        self.commit = covers;
        if snapshot.config_index > ConfigIndex(1) {
            self.voters_changed_at = Some(self.now);
        }
        self.effects.push_back(LedgerEffect::InstallSnapshot(snapshot));
    }
}

#[cfg(test)]
mod tests {
    use super::super::LedgerDurable;
    use super::super::testing::*;
    use super::*;
    use crate::entry::{Op, Payload};
    use crate::ids::SessionId;
    use crate::limits::MAX_BATCH_OPS;

    fn shape(l: &Ledger) -> Vec<(u64, u64)> {
        l.entries_between(LogIndex(1), l.last_index()).map(|e| (e.index.0, e.raft_term.0)).collect()
    }

    #[test]
    fn what_differs_is_replaced_and_what_agrees_stays() {
        let mut l = ledger(3);
        l.receive(at(1), MemberId(2), append(1, (1, 0), &[(2, 1), (3, 1), (4, 1)], 2));
        l.receive(at(2), MemberId(3), append(2, (2, 1), &[(3, 2)], 2));
        assert_eq!(shape(&l), [(1, 0), (2, 1), (3, 2)]);
        // The same and an older message once more: nothing changes, nothing is written.
        drain(&mut l);
        l.receive(at(3), MemberId(3), append(2, (2, 1), &[(3, 2)], 2));
        l.receive(at(3), MemberId(3), append(2, (1, 0), &[(2, 1)], 2));
        let effects = drain(&mut l);
        assert!(!effects.iter().any(|e| matches!(e, LedgerEffect::Persist(_))), "{effects:?}");
        assert_eq!(shape(&l), [(1, 0), (2, 1), (3, 2)]);
        let answers = ["3: matched 3 Raft term 2 round 1", "3: matched 2 Raft term 2 round 1"];
        assert_eq!(sent(&effects), answers);
    }

    #[test]
    fn entries_that_were_truncated_before_their_write_do_not_count_as_durable() {
        let mut l = ledger(3);
        l.receive(at(1), MemberId(2), append(1, (1, 0), &[(2, 1), (3, 1), (4, 1)], 1));
        let first = l.durability.emitted;
        l.receive(at(2), MemberId(3), append(2, (2, 1), &[(3, 2), (4, 2)], 1));
        l.persisted(at(3), first);
        assert_eq!(l.durability.index, LogIndex(2));
        sync(&mut l, 4);
        assert_eq!(l.durability.index, LogIndex(4));
        drain(&mut l);
    }

    #[test]
    fn a_leader_that_makes_nothing_final_cannot_fill_a_follower() {
        let mut l = ledger(3);
        let mut last = 1;
        while last < 10 * 64 {
            let heavy = |index| {
                let op = Op::CloseSession { session: SessionId(1) };
                let payload = Payload::Batch(vec![op; MAX_BATCH_OPS / 64]);
                Entry { payload, ..entry(index, 1) }
            };
            let entries: Vec<_> = (last + 1..=last + 64).map(heavy).collect();
            let raft_terms: Vec<_> = entries.iter().map(|e| (e.index.0, 1)).collect();
            let LedgerMessage::Append(mut a) =
                append(1, (last, u64::from(last > 1)), &raft_terms, 1)
            else {
                unreachable!("it is an append")
            };
            a.entries = entries;
            l.receive(at(1), MemberId(2), LedgerMessage::Append(a));
            drain(&mut l);
            last += 64;
        }
        let held: usize = l.log.between(l.commit().next(), l.last_index()).map(Entry::weight).sum();
        assert!(held > MAX_UNSETTLED_OPS / 2 && held <= MAX_UNSETTLED_OPS, "{held}");
        l.invariants();
    }

    #[test]
    fn a_gap_is_refused_with_a_hint() {
        let mut l = ledger(3);
        l.receive(at(1), MemberId(2), append(1, (7, 1), &[(8, 1)], 8));
        assert_eq!(sent(&drain(&mut l)), ["2: missing 7 try 1 Raft term 1 round 1"]);
        assert_eq!(l.commit(), LogIndex(1), "a commit index beyond what agrees is not taken");
    }

    #[test]
    fn only_what_agrees_with_the_leader_is_committed() {
        let mut l = ledger(3);
        l.receive(at(1), MemberId(2), append(1, (1, 0), &[(2, 1), (3, 1)], 1));
        l.receive(at(2), MemberId(3), append(2, (2, 1), &[], 3));
        assert_eq!(l.commit(), LogIndex(2), "entry 3 here is not the leader's entry 3");
        drain(&mut l);
    }

    #[test]
    fn a_message_that_would_replace_a_committed_entry_is_an_alarm() {
        for bad in [
            append(2, (1, 0), &[(2, 2)], 1),
            append(2, (2, 2), &[], 1),
            append(2, (0, 0), &[(1, 1), (2, 2)], 1),
        ] {
            let mut l = ledger(3);
            l.receive(at(1), MemberId(2), append(1, (1, 0), &[(2, 1)], 2));
            drain(&mut l);
            l.receive(at(2), MemberId(3), bad);
            let effects = drain(&mut l);
            assert!(effects.iter().any(|e| matches!(e, LedgerEffect::Alarm(_))), "{effects:?}");
            assert!(sent(&effects).is_empty());
            assert_eq!(shape(&l), [(1, 0), (2, 1)]);
        }
    }

    #[test]
    fn two_leaders_of_one_raft_term_are_an_alarm() {
        let mut l = ledger(3);
        l.receive(at(1), MemberId(2), append(1, (1, 0), &[(2, 1)], 1));
        drain(&mut l);
        l.receive(at(2), MemberId(3), append(1, (1, 0), &[], 1));
        assert!(matches!(drain(&mut l)[..], [LedgerEffect::Alarm(_)]));
        let mut l = leader_of_three();
        drain(&mut l);
        l.receive(at(201), MemberId(3), append(1, (1, 0), &[], 1));
        assert!(matches!(drain(&mut l)[..], [LedgerEffect::Alarm(_)]));
    }

    #[test]
    fn a_configuration_is_in_force_when_appended_and_gone_when_truncated() {
        let mut l = ledger(3);
        let LedgerMessage::Append(mut a) = append(1, (1, 0), &[(2, 1)], 1) else { unreachable!() };
        a.entries[0].payload = crate::entry::Payload::Configuration(Box::new(configuration(4)));
        l.receive(at(1), MemberId(2), LedgerMessage::Append(a));
        assert_eq!(l.configuration().1, ConfigIndex(2));
        assert_eq!(l.committed_configuration().1, ConfigIndex(1));
        l.receive(at(2), MemberId(3), append(2, (1, 0), &[(2, 2)], 1));
        assert_eq!(l.configuration(), (&configuration(3), ConfigIndex(1)));
        drain(&mut l);
    }

    fn part(offset: u64, bytes: &[u8]) -> LedgerMessage {
        LedgerMessage::SnapshotPart(Box::new(SnapshotPart {
            raft_term: RaftTerm(4),
            round: Round(9),
            last_index: LogIndex(50),
            last_raft_term: RaftTerm(3),
            configuration: configuration(5),
            config_index: ConfigIndex(20),
            offset,
            total: 6,
            bytes: bytes.to_vec(),
        }))
    }

    #[test]
    fn a_snapshot_is_put_together_from_parts_in_any_order_of_arrival() {
        let mut l = Ledger::new(settings(1), LedgerDurable::default(), at(0));
        assert!(l.configuration().0.voters.is_empty());
        l.receive(at(1), MemberId(2), part(3, &[3, 4, 5]));
        l.receive(at(1), MemberId(2), part(0, &[0, 1, 2]));
        l.receive(at(1), MemberId(2), part(0, &[0, 1, 2]));
        let wants = ["2: snapshot 50 wants byte 0", "2: snapshot 50 wants byte 3"];
        let effects = drain(&mut l);
        assert_eq!(sent(&effects), [wants[0], wants[1], wants[1]]);
        l.receive(at(2), MemberId(2), part(3, &[3, 4, 5]));
        let effects = drain(&mut l);
        assert_eq!(sent(&effects), ["2: matched 50 Raft term 4 round 9"]);
        let installed = effects.iter().find_map(|e| match e {
            LedgerEffect::InstallSnapshot(s) => Some(s.state.clone()),
            _ => None,
        });
        assert_eq!(installed, Some(vec![0, 1, 2, 3, 4, 5]));
        assert_eq!((l.commit(), l.configuration().1), (LogIndex(50), ConfigIndex(20)));
        l.receive(at(3), MemberId(2), part(0, &[0, 1, 2]));
        assert_eq!(sent(&drain(&mut l)), ["2: matched 50 Raft term 4 round 9"], "already there");
    }

    #[test]
    fn a_snapshot_that_the_log_has_overtaken_is_not_waited_for() {
        let mut l = ledger(3);
        let of: Vec<_> = (2..=60).map(|i| (i, 1)).collect();
        l.receive(at(1), MemberId(2), append(1, (1, 0), &of, 1));
        l.receive(at(2), MemberId(2), part(0, &[0, 1, 2]));
        assert!(l.incoming.is_some());
        l.receive(at(3), MemberId(2), append(4, (60, 1), &[], 49));
        assert!(l.incoming.is_some(), "it ends at 50");
        l.receive(at(4), MemberId(2), append(4, (60, 1), &[], 50));
        assert!(l.incoming.is_none());
        drain(&mut l);
    }

    /// A follower whose log begins behind a snapshot up to 50, of Raft term 3.
    fn from_a_snapshot() -> Ledger {
        let mut l = Ledger::new(settings(1), LedgerDurable::default(), at(0));
        l.receive(at(1), MemberId(2), part(0, &[0, 1, 2]));
        l.receive(at(1), MemberId(2), part(3, &[3, 4, 5]));
        drain(&mut l);
        l
    }

    #[test]
    fn entries_from_before_a_snapshot_agree_and_its_last_must() {
        let mut l = from_a_snapshot();
        l.receive(at(2), MemberId(2), append(4, (48, 3), &[(49, 3), (50, 3), (51, 4)], 50));
        assert_eq!(sent(&drain(&mut l)), ["2: matched 51 Raft term 4 round 1"]);
        let mut l = from_a_snapshot();
        l.receive(at(2), MemberId(2), append(4, (49, 3), &[(50, 4), (51, 4)], 50));
        assert!(matches!(drain(&mut l)[..], [LedgerEffect::Alarm(_)]));
    }

    #[test]
    fn what_a_snapshot_covers_and_the_log_has_is_final_without_it() {
        let mut l = ledger(3);
        let of: Vec<_> = (2..=60).map(|i| (i, 3)).collect();
        l.receive(at(1), MemberId(2), append(3, (1, 0), &of, 1));
        drain(&mut l);
        l.receive(at(2), MemberId(2), part(0, &[0, 1, 2]));
        let effects = drain(&mut l);
        assert_eq!(sent(&effects), ["2: matched 50 Raft term 4 round 9"]);
        assert!(!effects.iter().any(|e| matches!(e, LedgerEffect::InstallSnapshot(_))));
        assert_eq!(l.commit(), LogIndex(50));
    }

    #[test]
    fn parts_of_another_snapshot_are_not_put_to_those_of_the_first() {
        let mut l = Ledger::new(settings(1), LedgerDurable::default(), at(0));
        l.receive(at(1), MemberId(2), part(0, &[0, 1, 2]));
        drain(&mut l);
        let LedgerMessage::SnapshotPart(mut other) = part(3, &[9, 9, 9]) else { unreachable!() };
        other.last_index = LogIndex(51);
        l.receive(at(2), MemberId(2), LedgerMessage::SnapshotPart(other));
        assert_eq!(sent(&drain(&mut l)), ["2: snapshot 51 wants byte 0"]);
    }

    #[test]
    fn the_next_change_waits_after_a_snapshot_that_brought_other_voters() {
        assert_eq!(from_a_snapshot().voters_changed_at, Some(at(1)));
        let mut l = Ledger::new(settings(1), LedgerDurable::default(), at(0));
        let LedgerMessage::SnapshotPart(mut founders) = part(0, &[0; 6]) else { unreachable!() };
        founders.config_index = ConfigIndex(1);
        l.receive(at(1), MemberId(2), LedgerMessage::SnapshotPart(founders));
        assert_eq!((l.commit(), l.voters_changed_at), (LogIndex(50), None));
        drain(&mut l);
    }
}
