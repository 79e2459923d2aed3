//! Emits the output of a step: alarms, one journal write, and the messages that are sent before or
//! after that write.

use super::{Alarm, Effect, Member, Participation, PendingWrite};
use crate::durable::{MemberRecord, StoreProgress};
use crate::ids::{ClusterId, MemberId, PersistId};
use crate::ledger::LedgerRecord;
use crate::message::Envelope;
use crate::time::ClockReadings;

impl Member {
    pub(super) fn raise_alarm(&mut self, alarm: Alarm) {
        self.effects.push_back(Effect::Alarm(alarm));
    }

    pub(super) fn raise_alarm_once(&mut self, key: &str, alarm: Alarm) {
        if self.raised_alarm_keys.len() < 1_000 && self.raised_alarm_keys.insert(key.to_owned()) {
            self.raise_alarm(alarm);
        }
    }

    /// Stops this member from voting and raises `alarm`. The services that depend on its tickets
    /// are stopped too.
    pub(super) fn take_out_of_service(&mut self, alarm: Alarm) {
        if self.participation != Participation::OutOfService(alarm.clone()) {
            self.participation = Participation::OutOfService(alarm.clone());
            if let Some(holder) = self.holder_mut() {
                holder.mark_distrusted(&alarm.to_string());
            }
            self.raise_alarm(alarm);
            self.set_leader(None);
        }
    }

    /// Emits the queued records as one write, followed by the queued messages.
    pub(super) fn flush_records_and_messages(&mut self) {
        // R5c: do not write to an unconfirmed store. If it was rolled back, new records could raise
        // its record count to what the peers last saw, which would hide the rollback.
        let confirmed = self.participation == Participation::Active;
        if confirmed && self.checkpoint_due {
            self.checkpoint_due = false;
            self.flush_checkpoint();
        } else if confirmed && !self.queued_records.is_empty() {
            self.queue_changed_store_counters();
            let records = std::mem::take(&mut self.queued_records);
            let id = self.track_pending_write(&records);
            self.effects.push_back(Effect::Persist { id, records });
        }
        let Some((cluster, local_id)) =
            self.cluster_and_member_id().or(Some((ClusterId::default(), MemberId(0))))
        else {
            return;
        };
        let pending = (self.journal_progress.last_issued_write
            > self.journal_progress.last_durable_write)
            .then_some(self.journal_progress.last_issued_write);
        for outgoing in std::mem::take(&mut self.outbox) {
            let after_persist = pending.filter(|_| outgoing.needs_persist);
            let record_count = if after_persist.is_some() {
                self.journal_progress.announced_issued_count
            } else {
                self.journal_progress.announced_durable_count
            };
            let age = StoreProgress { record_count, ..self.settings.store_age };
            let envelope = Envelope { cluster, from: local_id, age, message: outgoing.message };
            self.effects.push_back(Effect::Send {
                to: outgoing.to,
                lane: outgoing.lane,
                envelope,
                after_persist,
            });
        }
    }

    pub(super) fn track_pending_write(&mut self, records: &[MemberRecord]) -> PersistId {
        self.journal_progress.last_issued_write =
            PersistId(self.journal_progress.last_issued_write.0 + 1);
        let fences = records.iter().filter_map(|record| match record {
            MemberRecord::Fence(v) => Some(v.target),
            _ => None,
        });
        let max_promise = records.iter().filter_map(|record| match record {
            MemberRecord::MaxPromise(p) => Some(*p),
            _ => None,
        });
        self.journal_progress.issued_record_count += records.len() as u64;
        // A write that only records the counters of other stores does not raise the announced
        // count. Otherwise the peers would record the new count in turn, and so on forever.
        if records.iter().any(|record| !matches!(record, MemberRecord::ObservedStore { .. })) {
            self.journal_progress.announced_issued_count =
                self.journal_progress.issued_record_count;
        }
        self.journal_progress.pending_writes.push_back(PendingWrite {
            id: self.journal_progress.last_issued_write,
            store_record_count: self.journal_progress.issued_record_count,
            announced_record_count: self.journal_progress.announced_issued_count,
            ledger_record_count: self.journal_progress.ledger_record_count,
            fence_vote_targets: fences.collect(),
            max_promise: max_promise.max(),
        });
        self.journal_progress.last_issued_write
    }

    /// Emits the whole durable state as one write, from which recovery can start.
    pub(super) fn flush_checkpoint(&mut self) {
        let pending = std::mem::take(&mut self.queued_records);
        let Some(joined) = &self.joined else { return };
        // The checkpoint supersedes the unfinished writes too. The voter may use their promise time
        // as soon as they finish, so it must still wait that long after a restart (R4).
        let in_flight =
            self.journal_progress.pending_writes.iter().filter_map(|write| write.max_promise);
        let mut max_promise = in_flight.fold(joined.promises.max_promise(), Ord::max);
        for record in &pending {
            if let MemberRecord::MaxPromise(p) = record {
                max_promise = max_promise.max(*p);
            }
        }
        let mut records = vec![
            MemberRecord::SigningKey,
            MemberRecord::Identity { cluster: joined.cluster, member_id: joined.local_id },
            MemberRecord::MaxPromise(max_promise),
        ];
        records.extend(self.rollback_check.take_all_journal_records());
        records.extend(joined.promises.fence_votes().map(MemberRecord::Fence));
        let durable = joined.ledger.checkpoint_state();
        records.extend(durable.snapshot.map(LedgerRecord::Snapshot).map(MemberRecord::Ledger));
        if !durable.entries.is_empty() {
            records.push(MemberRecord::Ledger(LedgerRecord::Entries(durable.entries)));
        }
        records.push(MemberRecord::Ledger(LedgerRecord::HardState(durable.hard_state)));
        let id = self.track_pending_write(&records);
        self.effects.push_back(Effect::Checkpoint { id, records });
    }

    /// Asserts what must hold between steps.
    ///
    /// # Panics
    /// Panics if an invariant of the ledger, the registry or the holder is broken.
    pub fn assert_invariants(&self, now: ClockReadings) {
        if let Some(joined) = &self.joined {
            joined.ledger.assert_invariants();
            joined.registry.assert_invariants();
            if let Some(holder) = &joined.holder
                && self.participation == Participation::Active
            {
                holder.assert_invariants(now.holder, &joined.registry);
            }
            assert!(
                joined.registry.last_applied() <= joined.ledger.commit_index(),
                "applied_is_committed (R7)"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::configuration::Role;
    use crate::durable::DurableState;
    use crate::ids::{Incarnation, MemberName, StoreId};
    use crate::member::{FoundingPlan, MemberSettings, PlannedMember};
    use crate::signature::SimulatedSignatureScheme;
    use crate::time::{HolderTime, VoterTime};
    use crate::timing::Profile;

    fn found_single_member_cluster() -> Member {
        let name: MemberName = "paris".parse().unwrap();
        let (role, store) = (Role::Site, StoreId([1; 16]));
        let members = vec![PlannedMember { name: name.clone(), role, addresses: vec![] }];
        let settings = MemberSettings {
            name,
            role,
            store,
            store_age: StoreProgress::default(),
            store_known_intact: false,
            incarnation: Incarnation([1; 16]),
            seed: 1,
            config_digest: [1; 16],
            founding_plan: Some(FoundingPlan { members, timing: Profile::MetroFast.timing() }),
            new_cluster_id: ClusterId([1; 16]),
        };
        let now = ClockReadings {
            voter: VoterTime::default(),
            holder: HolderTime::default(),
            wall_ms: 0,
        };
        Member::new(
            settings,
            Arc::new(SimulatedSignatureScheme(store)),
            DurableState::default(),
            now,
        )
        .unwrap()
    }

    #[test]
    fn checkpoint_keeps_max_promise_of_unfinished_write() {
        let mut member = found_single_member_cluster();
        let longer_promise = Duration::from_mins(1);
        member.queue_max_promise_if_longer(longer_promise);
        member.flush_records_and_messages();
        member.flush_checkpoint();
        let Some(Effect::Checkpoint { records, .. }) = member.effects.pop_back() else {
            panic!("the member wrote no checkpoint");
        };
        assert!(records.contains(&MemberRecord::MaxPromise(longer_promise)));
    }
}
