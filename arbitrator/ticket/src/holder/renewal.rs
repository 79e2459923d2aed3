//! Decides when the holder sends a renewal (S1).
//!
//! A renewal leaves once per period P. While the promises of a majority are overdue, one leaves
//! every retry interval r. A slow link or a dead minority therefore causes no extra traffic. Each
//! retry is a new renewal with its own sequence number and send time, so R12 covers it too.

use super::{Holder, VoterLease};
use crate::ids::{MemberId, RenewalSeq, SessionId};
use crate::message::RenewRequest;
use crate::time::HolderTime;
use crate::timing::Timing;
use crate::{limits, quorum, rules};

impl VoterLease {
    pub(super) fn record_sent(&mut self, seq: RenewalSeq, now: HolderTime) {
        if self.pending_renewals.len() >= limits::MAX_PENDING_RENEWALS {
            self.pending_renewals.pop_front();
        }
        self.pending_renewals.push_back((seq, now));
        self.renewal_counts.sent += 1;
    }

    /// Expects the next promise one period after the one that arrives `now`, and allows r for
    /// jitter. The round trip counts only up to `rtt_max`, because the blip budget assumes that the
    /// retries have begun by then.
    pub(super) fn expect_next_promise(
        &mut self,
        sent_at: HolderTime,
        now: HolderTime,
        timing: &Timing,
    ) {
        let rtt = now.since(sent_at).min(timing.rtt_max);
        self.overdue_at = Some(sent_at + timing.renew_interval + rtt + timing.retry_interval());
    }
}

impl Holder {
    /// Returns an extra renewal for a `voter` that has just connected, or `None` if the holder may
    /// not renew. The caller sends it to that voter alone. So a peer that reconnects all the time
    /// cannot displace the send times that the holder keeps for the other voters.
    pub(crate) fn renew_after_reconnect(
        &mut self,
        now: HolderTime,
        voter: MemberId,
    ) -> Option<RenewRequest> {
        let session = self.session?;
        if !rules::s1_renews_after_reconnect(self.voters.contains(&voter)) || !self.may_renew(now) {
            return None;
        }
        let renew = self.new_renewal(session);
        self.leases_by_voter.entry(voter).or_default().record_sent(renew.seq, now);
        Some(renew)
    }

    /// Returns true if the site holds tickets, and the time to stop has come for all of them (R14).
    pub(crate) fn have_all_tickets_lapsed(&self, now: HolderTime) -> bool {
        let mut stop_times = self
            .held_tickets
            .values()
            .map(|held| self.latest_stop_start(held.stop_budget, self.lease_deadline));
        // A new session has no deadline yet, but may still adopt running services.
        self.lease_deadline.is_some()
            && !self.held_tickets.is_empty()
            && stop_times.all(|stop_at| now >= stop_at)
    }

    pub(super) fn may_renew(&self, now: HolderTime) -> bool {
        rules::r15_may_renew(self.can_stop_services(now)) && self.out_of_service_reason.is_none()
    }

    pub(super) fn new_renewal(&mut self, session: SessionId) -> RenewRequest {
        let seq = self.next_renewal_seq;
        self.next_renewal_seq = RenewalSeq(seq.0 + 1);
        RenewRequest { session, seq }
    }

    pub(super) fn renewal_due_at(&self) -> HolderTime {
        let retry_at = (self.earliest_retry_at < self.retries_end_at()).then(|| {
            let overdue_at = quorum::highest_reached_by_majority(&self.voters, |voter| {
                self.leases_by_voter.get(&voter)?.overdue_at
            });
            overdue_at.unwrap_or_default().max(self.earliest_retry_at)
        });
        rules::s1_renewal_time(self.next_renewal_at, retry_at)
    }

    /// Retries end with the lease that they could save. A new session has no deadline yet, but
    /// services may still run under the lease of its predecessor.
    pub(super) fn retries_end_at(&self) -> HolderTime {
        self.lease_deadline.unwrap_or(self.session_opened_at + self.timing.usable_lease())
    }
}
