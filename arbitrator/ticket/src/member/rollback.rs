//! Detects stores that were rolled back to an older copy, for example from a backup (R5b).
//!
//! A hello says how often the sender's store was opened, and every message says how many records it
//! has. This member remembers both numbers. It writes them to disk no later than anything that
//! depends on them. A store that comes back with smaller numbers is an older copy.
//!
//! The sender signs the numbers. A member believes that its store is an older copy only if the
//! accuser shows that signature, so a lying peer cannot exclude it.
//!
//! After a start, this member asks the others to check its own store before it takes part. It
//! writes nothing until then. Otherwise an older copy would grow with every start, until it passed
//! for the newer one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Alarm, Effect, Member, MemberSettings, Participation};
use crate::configuration::{Configuration, MemberInfo};
use crate::durable::{DurableState, MemberRecord, RollbackReport, StoreProgress};
use crate::ids::{ClusterId, Incarnation, MemberId, MemberName, StoreId};
use crate::message::{Hello, StoreVerdict};
use crate::rules;
use crate::signature::{Signature, SignedProgress};
use crate::time::{ClockReadings, VoterTime};

#[derive(Clone, Copy, Debug)]
struct ObservedStore {
    counters: StoreProgress,
    /// The peer's process that reported `counters`.
    incarnation: Incarnation,
    signature: Signature,
    /// The value last written to the local journal. If `counters` differs, a new record is due.
    journaled_counters: StoreProgress,
}

/// The last known counters of the peers' stores, and the peers' confirmations of the local store.
#[derive(Debug)]
pub(super) struct StoreRollbackDetector {
    observed_stores: BTreeMap<StoreId, ObservedStore>,
    /// When to write the changed counters of other stores, even if there is nothing else to write.
    pub(super) persist_counters_at: Option<VoterTime>,
    /// The peers that have seen no newer copy of the local store. Cleared when this member becomes
    /// active.
    local_store_confirmed_by: BTreeSet<MemberName>,
    /// When all promises from before the restart have run out. From then on, one voter's
    /// confirmation of the local store is enough (R5c).
    old_promises_expire_at: VoterTime,
    /// The local counters that were signed last. There are at most two.
    signed_counters: Vec<SignedProgress>,
}

impl StoreRollbackDetector {
    pub(super) fn new(durable: &DurableState, now: VoterTime) -> Self {
        let restore = |(store, progress): (&StoreId, &SignedProgress)| {
            let SignedProgress { counters, incarnation, signature } = *progress;
            let journaled_counters = counters;
            (*store, ObservedStore { counters, incarnation, signature, journaled_counters })
        };
        Self {
            observed_stores: durable.observed_stores.iter().map(restore).collect(),
            persist_counters_at: None,
            local_store_confirmed_by: BTreeSet::new(),
            old_promises_expire_at: now + durable.longest_promise_duration,
            signed_counters: Vec::new(),
        }
    }

    /// Returns false if the hello comes from an earlier opening of its store than the latest known
    /// one.
    pub(super) fn is_from_latest_store_opening(&self, hello: &Hello) -> bool {
        self.observed_stores
            .get(&hello.store)
            .is_none_or(|s| s.counters.open_count <= hello.store_open_count)
    }

    /// Forgets the stores of removed members. Such a store is refused anyway, as an unknown one.
    pub(super) fn retain_member_stores(&mut self, configurations: [&Configuration; 2]) {
        self.observed_stores.retain(|store, _| {
            configurations.iter().any(|c| c.members().any(|(_, member)| member.store == *store))
        });
    }

    /// Returns a journal record for each observed store, and marks it as recorded.
    pub(super) fn take_all_journal_records(&mut self) -> impl Iterator<Item = MemberRecord> {
        self.persist_counters_at = None;
        self.observed_stores.iter_mut().map(|(store, s)| s.take_journal_record(*store))
    }

    /// Like `take_all_journal_records`, but only for stores whose counters have changed since their
    /// last record.
    fn take_changed_journal_records(&mut self) -> impl Iterator<Item = MemberRecord> {
        self.persist_counters_at = None;
        self.observed_stores
            .iter_mut()
            .filter(|(_, s)| s.counters != s.journaled_counters)
            .map(|(store, s)| s.take_journal_record(*store))
    }
}

impl ObservedStore {
    fn take_journal_record(&mut self, store: StoreId) -> MemberRecord {
        self.journaled_counters = self.counters;
        MemberRecord::ObservedStore { store, progress: self.signed_progress() }
    }

    fn signed_progress(&self) -> SignedProgress {
        let Self { counters, incarnation, signature, .. } = *self;
        SignedProgress { counters, incarnation, signature }
    }
}

impl Member {
    /// Records a voter's confirmation that it has seen no newer copy of this store.
    pub(super) fn on_store_confirmed(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        remaining_promise: Duration,
    ) {
        if self.participation == Participation::ConfirmingStore {
            self.record_remaining_promise(now, from, remaining_promise);
            self.rollback_check.local_store_confirmed_by.insert(from.clone());
            self.activate_if_confirmed(now);
        }
    }

    /// Asks again each peer that has not confirmed this store. Its answer may have been lost with a
    /// connection, or ignored while another node could have been running this member (R19).
    pub(super) fn retry_store_confirmation(&mut self, now: ClockReadings) {
        let (Some(joined), Participation::ConfirmingStore) = (&self.joined, &self.participation)
        else {
            return;
        };
        let interval = joined.active_config.timing.election_timeout / 4;
        let is_inactive = self.active_until.is_some_and(|until| now.holder >= until);
        let mut due = Vec::new();
        for (name, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_connected) {
            let has_confirmed = self.rollback_check.local_store_confirmed_by.contains(name);
            if !has_confirmed && peer.hello_requested_at.is_none_or(|at| now.voter >= at + interval)
            {
                // The first round only starts the timer, because a hello was already sent when the
                // peer connected.
                if peer.hello_requested_at.replace(now.voter).is_some() && !is_inactive {
                    due.push(name.clone());
                }
            }
        }
        for name in due {
            self.send_hello(&name);
        }
    }

    /// Returns when this member may become active without further confirmations (R5c, R5e).
    pub(super) fn next_activation_at(&self) -> Option<VoterTime> {
        let check = &self.rollback_check;
        let is_timed = !check.local_store_confirmed_by.is_empty() && !self.clone_check.is_overdue;
        let timeout = is_timed.then_some(check.old_promises_expire_at);
        self.clone_check.moved_store_ready_at.or(timeout)
    }

    pub(super) fn next_confirmation_retry_at(&self) -> Option<VoterTime> {
        let interval = self.joined.as_ref()?.active_config.timing.election_timeout / 4;
        let unconfirmed = self.peers.iter().filter(|(name, p)| {
            p.is_connected && !self.rollback_check.local_store_confirmed_by.contains(*name)
        });
        unconfirmed.filter_map(|(_, peer)| peer.hello_requested_at).min().map(|at| at + interval)
    }

    /// Lets this member take part once it is sure that its store has lost nothing (R5c). Any other
    /// voter could know of a loss, so normally all must confirm the store. One confirmation is
    /// enough if the boot marker shows that no record is missing. One is also enough after the
    /// promise time T, when all promises of a newer copy have run out. So a voter that stays down
    /// does not keep the others from starting.
    pub(super) fn activate_if_confirmed(&mut self, now: ClockReadings) {
        let Some(joined) = &self.joined else { return };
        if self.participation != Participation::ConfirmingStore
            || self.rollback_check.local_store_confirmed_by.is_empty()
        {
            return;
        }
        let voters = joined.ledger.configuration().0.voters.values().map(|m| &m.name);
        let mut others = voters.filter(|n| **n != self.settings.name);
        let waited = now.voter >= self.rollback_check.old_promises_expire_at;
        let enough =
            rules::r5c_one_confirmation_is_enough(self.settings.store_known_intact, waited);
        let is_confirmed =
            enough || others.all(|n| self.rollback_check.local_store_confirmed_by.contains(n));
        if !self.holds_back_moved_store(now, waited) && is_confirmed {
            self.participation = Participation::Active;
            self.await_previous_lease();
            self.rollback_check.local_store_confirmed_by.clear();
            self.queue_changed_store_counters();
        }
    }

    /// Signs the counters that a message reports. They change only with a write, so the last
    /// signatures are reused.
    pub(super) fn sign_store_counters(&mut self, counters: StoreProgress) -> Signature {
        let cache = &mut self.rollback_check.signed_counters;
        if let Some(signed) = cache.iter().find(|signed| signed.counters == counters) {
            return signed.signature;
        }
        let signed =
            SignedProgress::new(&*self.signing.scheme, counters, self.settings.incarnation);
        // Messages report either the durable count or the issued one.
        cache.retain(|old| {
            old.counters.record_count == self.journal_progress.announced_durable_count
                || old.counters.record_count == self.journal_progress.announced_issued_count
        });
        cache.push(signed);
        signed.signature
    }

    /// Takes this member out of service if `evidence` proves that a newer copy of its store has
    /// existed. The finding is also written to the store (R5d), because that peer may be
    /// unreachable after the next start. A false accusation counts like silence.
    pub(super) fn handle_rollback_accusation(
        &mut self,
        evidence: &SignedProgress,
        reported_by: MemberName,
    ) {
        let MemberSettings { store_age, incarnation, .. } = self.settings;
        let is_proven = evidence.proves_rollback(&*self.signing.scheme, store_age, incarnation);
        if !rules::r5d_believes_accusation(is_proven) {
            let key = format!("accusation {reported_by}");
            return self.raise_alarm_once(&key, Alarm::FalseAccusation { reported_by });
        }
        if matches!(self.participation, Participation::OutOfService(Alarm::StoreRolledBack { .. }))
        {
            return;
        }
        let observed_counters = evidence.counters;
        let local_counters = StoreProgress {
            record_count: self.journal_progress.announced_durable_count,
            ..self.settings.store_age
        };
        self.take_out_of_service(Alarm::StoreRolledBack {
            local_counters,
            observed_counters,
            reported_by: reported_by.clone(),
        });
        if self.joined.is_some() && rules::r5d_persists_detected_rollback() {
            let report = RollbackReport { observed_counters, reported_by };
            let records = vec![MemberRecord::RolledBack(report)];
            let id = self.track_pending_write(&records);
            self.effects.push_back(Effect::Persist { id, records });
        }
    }

    /// Records the open count and record count of a peer's store, which each message carries. They
    /// are written to disk with the next record, or after a short delay. There are three special
    /// cases:
    /// - A late message from before its sender lost its store has the old member id, and is
    ///   ignored.
    /// - A late message from the peer's previous process is ignored too.
    /// - A store that was admitted over an existing connection is first tracked here, because it
    ///   was unknown when its hello arrived.
    pub(super) fn observe_store_counters(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        id: MemberId,
        (claimed_counters, signature): (StoreProgress, Signature),
    ) {
        let Some(joined) = &self.joined else { return };
        let Some(hello) = self.peers.get(from).and_then(|p| p.last_hello.as_ref()) else { return };
        let is_sender = |m: &&MemberInfo| rules::r20_may_report_store_counters(from, &m.name);
        let configured_store =
            joined.ledger.configuration().0.member(id).filter(is_sender).map(|m| m.store);
        if !rules::r5b_is_current_store(configured_store, hello.store) {
            return;
        }
        if claimed_counters != StoreProgress::default()
            && claimed_counters.open_count != hello.store_open_count
        {
            return;
        }
        let record_count = claimed_counters.record_count;
        let is_new = match self.rollback_check.observed_stores.entry(hello.store) {
            Entry::Occupied(mut known) => {
                let s = known.get_mut();
                let same_process = s.counters.open_count == hello.store_open_count
                    && s.incarnation == hello.incarnation;
                let has_grown = same_process && s.counters.record_count < record_count;
                if has_grown {
                    (s.counters.record_count, s.signature) = (record_count, signature);
                }
                has_grown
            }
            Entry::Vacant(entry) if rules::r5b_tracks_newly_admitted_store() => {
                let counters = StoreProgress { open_count: hello.store_open_count, record_count };
                entry.insert(ObservedStore {
                    counters,
                    incarnation: hello.incarnation,
                    signature,
                    journaled_counters: StoreProgress::default(),
                });
                true
            }
            Entry::Vacant(_) => false,
        };
        if is_new {
            let soon = now.voter + joined.active_config.timing.election_timeout / 4;
            self.rollback_check.persist_counters_at.get_or_insert(soon);
        }
    }

    /// Queues the changed counters of other stores for the next write. That write may depend on a
    /// peer's state, as an expiry depends on its vote. The counters must then be on disk too, so
    /// that a rollback of that peer is still detected after a restart.
    pub(super) fn queue_changed_store_counters(&mut self) {
        if self.participation != Participation::Active {
            // An unconfirmed store must not be written.
            self.rollback_check.persist_counters_at = None;
            return;
        }
        let changed = self.rollback_check.take_changed_journal_records();
        self.queued_records.extend(changed);
    }

    /// Decides whether the store in a peer's hello is known, unknown or rolled back. Also records
    /// its counters if the peer is a member that has restarted.
    pub(super) fn evaluate_peer_store(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        cluster: ClusterId,
        id: MemberId,
        (record_count, signature): (u64, Signature),
        hello: &Hello,
    ) -> StoreVerdict {
        let claimed_counters = StoreProgress { open_count: hello.store_open_count, record_count };
        let known = self.rollback_check.observed_stores.get(&hello.store).copied();
        let same_process = known.is_some_and(|s| {
            s.counters.open_count == claimed_counters.open_count
                && s.incarnation == hello.incarnation
        });
        if let Some(s) = known
            && !same_process
            && !rules::r5c_confirms_store(s.counters.can_precede(claimed_counters))
        {
            let alarm = Alarm::PeerStoreRolledBack {
                member: from.clone(),
                claimed_counters,
                observed_counters: s.counters,
            };
            self.raise_alarm_once(&format!("older {from} {}", hello.incarnation), alarm);
            return StoreVerdict::Outdated { evidence: s.signed_progress() };
        }
        let Some(joined) = &self.joined else { return StoreVerdict::Unknown };
        // A member stays known until its removal is committed.
        let configured =
            [joined.ledger.configuration().0, joined.ledger.committed_configuration().0];
        let is_sender = |m: &MemberInfo| m.name == *from && m.store == hello.store;
        let is_member = configured.iter().any(|c| c.members().any(|(_, m)| is_sender(m)));
        let configured = configured.iter().filter_map(|c| c.member(id));
        let id_matches =
            joined.cluster == cluster && configured.map(|m| m.store).any(|s| s == hello.store);
        if is_member && !same_process {
            let (store, incarnation) = (hello.store, hello.incarnation);
            // A store that reports no count has at least the records that it had before.
            let min_records = known.map_or(0, |s| s.counters.record_count);
            let counters = StoreProgress {
                record_count: claimed_counters.record_count.max(min_records),
                ..claimed_counters
            };
            let recorded_counters = StoreProgress::default();
            self.rollback_check.observed_stores.insert(
                store,
                ObservedStore {
                    counters,
                    incarnation,
                    signature,
                    journaled_counters: recorded_counters,
                },
            );
            self.queue_changed_store_counters();
        }
        // A member that is still waiting for the founding entry or its initial state does not know
        // its id yet. Any other member must send the id that belongs to its store.
        let is_joining = is_member && cluster == ClusterId::default();
        if id_matches || is_joining {
            StoreVerdict::Known { remaining_promise: self.remaining_promise_to(now, from) }
        } else {
            StoreVerdict::Unknown
        }
    }
}
