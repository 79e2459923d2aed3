//! Keeps a copy of a member's disk from acting beside the original (R5e).
//!
//! A voter that confirms a store ignores all earlier openings of it. So once every majority has a
//! voter that has confirmed this process, an original that still runs elsewhere can neither renew
//! its lease nor complete a majority. What it was promised before must still run out.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Alarm, Member, Participation};
use crate::entry::FenceTarget;
use crate::holder::{Holder, PreviousLease};
use crate::ids::MemberName;
use crate::rules;
use crate::time::{ClockReadings, HolderTime, VoterTime};

/// Where the process that last used the store has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreOrigin {
    /// On this machine since its boot, or on a node of the same ring. That process has ended.
    #[default]
    SameBoot,
    /// Before this machine's boot. A copy of the disk looks the same, so that process may live.
    EarlierBoot,
    /// On a machine with other hardware or other addresses.
    OtherMachine,
}

/// What a member learns about its store's previous process while it waits for confirmations.
#[derive(Debug, Default)]
pub(super) struct CloneCheck {
    /// When each confirming peer's promises to this site end.
    promise_ends: BTreeMap<MemberName, HolderTime>,
    /// When a store from another machine may take part. `None` until enough voters have answered.
    pub(super) moved_store_ready_at: Option<VoterTime>,
    /// A store from another machine has waited for T, and still lacks confirmations.
    pub(super) is_overdue: bool,
}

impl Member {
    /// Returns true once a later process may rely on this one's checks: the store has lost no
    /// record, and no other machine runs services under this site's tickets. Only then may the
    /// driver write the boot marker.
    pub fn is_store_verified(&self) -> bool {
        self.participation == Participation::Active
            && !self.holder().is_some_and(Holder::awaits_previous_lease)
    }

    /// Returns true while this store comes from another machine, and too few voters confirm it.
    pub fn lacks_confirmations_after_move(&self) -> bool {
        self.participation == Participation::ConfirmingStore
            && self.settings.store_origin == StoreOrigin::OtherMachine
            && !self.has_displaced_previous_process()
    }

    /// How long this voter's promises to the sessions of `site` still last.
    pub(super) fn remaining_promise_to(&self, now: ClockReadings, site: &MemberName) -> Duration {
        let Some(joined) = &self.joined else { return Duration::ZERO };
        let sessions = joined.registry.open_sessions().filter(|(_, session)| session.site == *site);
        let ends =
            sessions.map(|(id, _)| joined.promises.earliest_fence_time(FenceTarget::Session(id)));
        ends.max().map_or(Duration::ZERO, |end| end.since(now.voter))
    }

    /// The limit keeps a lying peer from delaying this site for more than one promise.
    pub(super) fn record_remaining_promise(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        remaining: Duration,
    ) {
        let end = now.holder + remaining.min(self.longest_promise());
        self.clone_check.promise_ends.entry(from.clone()).or_insert(end);
    }

    fn longest_promise(&self) -> Duration {
        self.joined.as_ref().map_or(Duration::ZERO, |joined| {
            joined.promises.max_promise().max(joined.ledger.configuration().0.timing.promise)
        })
    }

    /// Returns true if the voters that have not confirmed this process are no majority, even
    /// together with a copy of this member.
    fn has_displaced_previous_process(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| {
            let voters = &joined.ledger.configuration().0.voters;
            let confirmations = &self.clone_check.promise_ends;
            let unaware = voters.values().filter(|m| !confirmations.contains_key(&m.name));
            unaware.count() * 2 <= voters.len()
        })
    }

    /// Returns true while a store from another machine must not take part. The promises that its
    /// old machine has made as a voter last for up to T after the confirmations.
    pub(super) fn holds_back_moved_store(&mut self, now: ClockReadings, is_overdue: bool) -> bool {
        if !rules::r5e_holds_back_store(self.settings.store_origin == StoreOrigin::OtherMachine) {
            return false;
        }
        if !self.has_displaced_previous_process() {
            if is_overdue && !self.clone_check.is_overdue {
                self.clone_check.is_overdue = true;
                self.raise_alarm(Alarm::StoreOnOtherMachine);
            }
            return true;
        }
        let ready_at = now.voter + self.longest_promise();
        now.voter < *self.clone_check.moved_store_ready_at.get_or_insert(ready_at)
    }

    /// Tells the holder how long another machine may still run this site's services.
    pub(super) fn await_previous_lease(&mut self) {
        if !rules::r5e_awaits_previous_lease(self.settings.store_origin != StoreOrigin::SameBoot) {
            return;
        }
        let lease = match self.clone_check.promise_ends.values().max() {
            Some(end) if self.has_displaced_previous_process() => PreviousLease::EndsAt(*end),
            _ => PreviousLease::EndsAfterSupersession(self.longest_promise()),
        };
        if let Some(holder) = self.holder_mut() {
            holder.set_previous_lease(lease);
        }
    }
}
