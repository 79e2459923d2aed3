//! How a member carries on while its disk is slow (S3).
//!
//! It still renews and promises leases, because neither needs a write. It cannot acknowledge
//! entries, vote or lead well. So it tells its peers, passes the leadership on, and follows the
//! ledger in memory.

use std::time::Duration;

use super::{Member, Participation};
use crate::ids::{MemberName, PersistId};
use crate::limits::{DISK_STALL_REPORT_INTERVAL, DISK_STALL_REPORT_LIFETIME};
use crate::message::{Lane, Message};
use crate::rules;
use crate::time::{ClockReadings, VoterTime, earlier_deadline};

#[derive(Debug, Default)]
pub(super) struct SlowDiskState {
    stalled_since: Option<VoterTime>,
    next_report_at: Option<VoterTime>,
    /// A pending write, and when to ask the leader for entries if it is still pending then.
    catch_up_timer: Option<(PersistId, VoterTime)>,
}

impl SlowDiskState {
    pub(super) fn next_tick_at(&self) -> Option<VoterTime> {
        earlier_deadline(self.next_report_at, self.catch_up_timer.map(|(_, at)| at))
    }
}

impl Member {
    /// Returns the time since the driver reported the local disk as stalled, or `None` if the disk
    /// works.
    pub fn disk_stall(&self, now: ClockReadings) -> Option<Duration> {
        self.slow_disk.stalled_since.map(|since| now.voter.since(since))
    }

    /// Returns the members whose disks are known to be stalled, including this one.
    pub fn stalled_disks(&self, now: ClockReadings) -> Vec<MemberName> {
        let names = self.peers.keys().chain([&self.settings.name]);
        names.filter(|name| self.is_disk_stalled_at(now, name)).cloned().collect()
    }

    /// Returns true if the connected voters with working disks can commit an entry.
    pub fn has_writable_majority(&self, now: ClockReadings) -> bool {
        let can_write = |name: &MemberName| {
            (*name == self.settings.name || self.peer_hello(name).is_some())
                && !self.is_disk_stalled_at(now, name)
        };
        self.ledger().is_some_and(|l| l.configuration().0.has_reachable_majority(can_write))
    }

    pub(super) fn is_disk_stalled_at(&self, now: ClockReadings, name: &MemberName) -> bool {
        if *name == self.settings.name {
            return self.slow_disk.stalled_since.is_some();
        }
        self.peers.get(name).is_some_and(|peer| now.voter < peer.disk_stalled_until)
    }

    pub(super) fn set_disk_stalled(&mut self, now: ClockReadings, is_stalled: bool) {
        let state = &mut self.slow_disk;
        state.stalled_since = is_stalled.then(|| state.stalled_since.unwrap_or(now.voter));
        state.next_report_at = is_stalled.then_some(now.voter);
    }

    pub(super) fn record_peer_disk_stall(&mut self, now: ClockReadings, from: &MemberName) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.disk_stalled_until = now.voter + DISK_STALL_REPORT_LIFETIME;
        }
    }

    pub(super) fn handle_slow_disk(&mut self, now: ClockReadings) {
        if self.participation != Participation::Active {
            return;
        }
        self.request_catch_up_if_due(now);
        let is_blocked = self.slow_disk.stalled_since.is_some()
            && !self.journal_progress.pending_writes.is_empty();
        // A campaign would only add a write to the backlog, and depose a working leader.
        if let Some(joined) = &mut self.joined {
            joined.ledger.set_may_lead(now.voter, !is_blocked);
        }
        if self.slow_disk.next_report_at.is_none_or(|at| now.voter < at) {
            return;
        }
        self.slow_disk.next_report_at = Some(now.voter + DISK_STALL_REPORT_INTERVAL);
        for peer in &self.connected_peers() {
            self.queue_message(peer, Lane::Stream, Message::DiskStalled, false);
        }
        if rules::s3_yields_leadership(self.has_writable_majority(now)) {
            self.transfer_leadership(now);
        }
    }

    /// The leader stops sending entries to a member that acknowledges none. A holder would then
    /// miss its handover, or lose its lease over a configuration that it lacks (R12).
    fn request_catch_up_if_due(&mut self, now: ClockReadings) {
        let Some(joined) = &mut self.joined else { return };
        let (journal, timer) = (&self.journal_progress, &mut self.slow_disk.catch_up_timer);
        timer.take_if(|(write, _)| *write <= journal.last_durable_write);
        if timer.take_if(|(_, at)| *at <= now.voter).is_some()
            && rules::s3_follows_ledger_in_memory()
        {
            joined.ledger.request_catch_up();
        }
        if !journal.pending_writes.is_empty() {
            let due_at = now.voter + joined.active_config.timing.renew_interval;
            timer.get_or_insert((journal.last_issued_write, due_at));
        }
    }
}
