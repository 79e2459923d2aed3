//! Tracks the time left on the tickets that this site shares with other sites.
//!
//! A site holds such a ticket under a lease. A process on one node, the holder, renews the lease
//! and tells its own node the deadline. The other nodes *pull* the remaining time from that node.
//! They count it from when they sent the pull, and subtract a margin for clock drift. So their
//! deadline is never later than the holder's, however long the messages took (rule R16 of the
//! ticket protocol). The time is never sent unasked, because a delayed message could then extend a
//! lease.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_ticket::delegation::DelegatedLease;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use crate::io::HeldLease;
use crate::limits::{LEASE_ANNOUNCEMENT_DELAY, MAX_PENDING_LEASE_PULLS, REVOKE_LEAD_TIME};

/// All times are on this node's monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct LeaseTracker {
    /// Leases that a process on this node holds, by ticket.
    local_leases: BTreeMap<String, HeldLease>,
    /// Leases pulled from the holder, by ticket. Each value has the deadline on this node's clock,
    /// and the holder's latest response for the newest term.
    pulled_leases: BTreeMap<String, (DelegatedLease, RemainingLease)>,
    /// The send time of each recent pull, by pull id.
    pull_send_times: BTreeMap<u64, Duration>,
    last_pull_id: u64,
    /// The end of the lease that was extended last. It is kept after that lease has ended.
    pub(crate) last_deadline: Option<HolderTime>,
    /// The current replica's journal has been complete, so its status knows of all leases.
    pub(crate) was_journal_complete: bool,
    has_unannounced_extension: bool,
    pub(crate) announce_at: Option<Duration>,
    /// When a local process last asked to release each ticket, by ticket name. An older request to
    /// reopen the ticket is refused.
    pub(crate) last_release_request_times: BTreeMap<String, Duration>,
}

/// The holder's response to a pull, for one ticket. `HeldLease` documents the shared fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingLease {
    ticket: String,
    term: u64,
    /// The time until the lease expires. It includes `stop_window`, so that the receiver's margin
    /// for clock drift also covers the time in which resources stop.
    remaining: Duration,
    stop_window: Duration,
    max_drift_ppm: u32,
}

impl LeaseTracker {
    pub(crate) fn insert_local_lease(&mut self, lease: HeldLease) {
        self.last_deadline = Some(HolderTime::default() + lease.stop_at + lease.stop_window);
        self.local_leases.insert(lease.ticket.clone(), lease);
        self.has_unannounced_extension = true;
    }

    /// Returns true if it is time to tell the other nodes that local leases were extended.
    pub(crate) fn poll_announcement(&mut self, now: Duration) -> bool {
        if std::mem::take(&mut self.has_unannounced_extension) {
            self.announce_at.get_or_insert(now + LEASE_ANNOUNCEMENT_DELAY);
        }
        self.announce_at.take_if(|at| *at <= now).is_some()
    }

    pub(crate) fn forget_lease(&mut self, ticket: &str) {
        self.local_leases.remove(ticket);
        self.pulled_leases.remove(ticket);
        // Forget the earlier pulls, so that late responses to them are ignored. The latest pull is
        // kept, because pulls are shared by all tickets and its send time schedules the next one. A
        // response to that pull can therefore still add this lease again.
        self.pull_send_times = self.pull_send_times.split_off(&self.last_pull_id);
    }

    /// Records that this node asks the holder for the remaining lease time, and returns the id of
    /// that pull. Responses to earlier pulls still count, because a busy ring delivers them late.
    pub(crate) fn start_pull(&mut self, now: Duration) -> u64 {
        self.last_pull_id += 1;
        self.pull_send_times.insert(self.last_pull_id, now);
        if self.pull_send_times.len() > MAX_PENDING_LEASE_PULLS {
            self.pull_send_times.pop_first();
        }
        self.last_pull_id
    }

    pub(crate) fn last_pull_at(&self) -> Option<Duration> {
        self.pull_send_times.last_key_value().map(|(_, sent_at)| *sent_at)
    }

    /// Builds the response to a pull. Omits leases whose `stop_at` has passed.
    pub(crate) fn remaining_local_leases(&self, now: Duration) -> Vec<RemainingLease> {
        let response = |HeldLease { ticket, term, stop_at, stop_window, max_drift_ppm }| {
            let remaining = stop_at.saturating_sub(now).saturating_add(stop_window);
            RemainingLease { ticket, term, remaining, stop_window, max_drift_ppm }
        };
        self.local_leases
            .values()
            .filter(|lease| now < lease.stop_at)
            .cloned()
            .map(response)
            .collect()
    }

    /// Counts the remaining time from when the pull was sent. A response never shortens a deadline
    /// of the same term.
    pub(crate) fn handle_pull_response(&mut self, pull_id: u64, leases: Vec<RemainingLease>) {
        let Some(sent_at) = self.pull_send_times.get(&pull_id).copied() else { return };
        let sent = HolderTime::default() + sent_at;
        for response in leases {
            let (delegated, last) = self.pulled_leases.entry(response.ticket.clone()).or_default();
            delegated.extend(sent, Term(response.term), response.remaining, response.max_drift_ppm);
            self.last_deadline = delegated.latest_grant().map(|(_, deadline)| deadline);
            if response.term >= last.term {
                *last = response;
            }
        }
    }

    /// The lease of a ticket under this term, on this node's clock. `None` if it is not known yet.
    pub(crate) fn lease_for_term(&self, ticket: &str, term: u64) -> Option<HeldLease> {
        let pulled = self.pulled_leases.get(ticket).and_then(|(delegated, last)| {
            let (Term(term), deadline) = delegated.latest_grant()?;
            let RemainingLease { ticket, stop_window, max_drift_ppm, .. } = last.clone();
            let stop_at = Duration::from_nanos(deadline.minus(stop_window).as_nanos());
            Some(HeldLease { ticket, term, stop_at, stop_window, max_drift_ppm })
        });
        let known = self.local_leases.get(ticket).cloned().into_iter().chain(pulled);
        known.filter(|lease| lease.term == term).max_by_key(|lease| lease.stop_at)
    }

    fn resource_stop_time(&self, ticket: &str, term: u64) -> Option<Duration> {
        self.lease_for_term(ticket, term).map(|lease| lease.stop_at)
    }

    /// Returns when this node revokes the ticket unless the lease is renewed. That is
    /// `REVOKE_LEAD_TIME` before `HeldLease::stop_at`, so that orderly stops begin before the guard
    /// enforces the deadline.
    pub(crate) fn revocation_time(&self, ticket: &str, term: u64) -> Option<Duration> {
        self.resource_stop_time(ticket, term)
            .map(|stop_at| stop_at.saturating_sub(REVOKE_LEAD_TIME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn lease_until(stop_at: Duration) -> HeldLease {
        HeldLease {
            ticket: "t".to_owned(),
            term: 7,
            stop_at,
            stop_window: ms(0),
            max_drift_ppm: 10_000,
        }
    }

    fn pull_response(term: u64, remaining: Duration) -> Vec<RemainingLease> {
        vec![RemainingLease {
            ticket: "t".to_owned(),
            term,
            remaining,
            stop_window: ms(0),
            max_drift_ppm: 10_000,
        }]
    }

    #[test]
    fn delayed_response_does_not_extend_lease() {
        let (mut holder, mut peer) = (LeaseTracker::default(), LeaseTracker::default());
        holder.insert_local_lease(lease_until(ms(1_000)));
        let pull_id = peer.start_pull(ms(0));
        let leases = holder.remaining_local_leases(ms(500));
        assert_eq!(leases, pull_response(7, ms(500)));
        // The 500 ms count from when the pull was sent, at time 0.
        peer.handle_pull_response(pull_id, leases);
        assert!(peer.resource_stop_time("t", 7).unwrap() < ms(500));
        assert_eq!(holder.remaining_local_leases(ms(1_000)), []);
    }

    #[test]
    fn lease_time_counts_from_pull_send_time_and_older_term_is_ignored() {
        let mut peer = LeaseTracker::default();
        let leases = |term| pull_response(term, ms(1_010));
        let old = peer.start_pull(ms(0));
        let new = peer.start_pull(ms(100));
        peer.handle_pull_response(old, leases(7));
        assert_eq!(peer.resource_stop_time("t", 7), Some(ms(990)));
        peer.handle_pull_response(new, leases(8));
        let stop_at = peer.resource_stop_time("t", 8);
        let late = peer.start_pull(ms(900));
        peer.handle_pull_response(late, leases(7));
        assert!(stop_at.is_some() && peer.resource_stop_time("t", 8) == stop_at);
    }

    #[test]
    fn drift_allowance_also_covers_stop_window() {
        let (mut holder, mut peer) = (LeaseTracker::default(), LeaseTracker::default());
        holder.insert_local_lease(HeldLease {
            stop_window: ms(2_000),
            max_drift_ppm: 100_000,
            ..lease_until(ms(9_000))
        });
        let pull_id = peer.start_pull(ms(0));
        peer.handle_pull_response(pull_id, holder.remaining_local_leases(ms(0)));
        assert_eq!(peer.resource_stop_time("t", 7), Some(ms(7_000)));
    }
}
