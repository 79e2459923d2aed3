//! Sends renewals, handles the responses and computes the lease deadlines (R12, R15).

use std::time::Duration;

use super::{HeldTicket, Holder, HolderRequest};
use crate::ids::{ConfigIndex, MemberId};
use crate::limits;
use crate::message::{RenewRefusal, RenewResponse, RenewVerdict};
use crate::quorum;
use crate::registry::Registry;
use crate::rules;
use crate::time::HolderTime;

impl Holder {
    /// Ignores responses for another session or for a renewal that is no longer pending.
    pub fn handle_renewal_response(
        &mut self,
        now: HolderTime,
        voter: MemberId,
        response: &RenewResponse,
    ) {
        if Some(response.session) != self.session || !self.voters.contains(&voter) {
            return;
        }
        let Some(lease) = self.leases_by_voter.get_mut(&voter) else { return };
        let Some(index) = lease.pending_renewals.iter().position(|(seq, _)| *seq == response.seq)
        else {
            return;
        };
        let sent_at = rules::s1_send_time(&lease.pending_renewals, index);
        lease.pending_renewals.drain(..=index);
        lease.rtt = Some(now.since(sent_at));
        let mut revoked_tickets = Vec::new();
        match &response.verdict {
            RenewVerdict::Promised { promise, revoking, .. } => {
                let from = rules::r12_lease_start(sent_at, now);
                let end = from + self.timing.usable_lease_for_promise(*promise);
                for (ticket, term) in revoking.iter().take(limits::MAX_FORCED_REVOKES) {
                    if let Some(held) = self.held_tickets.get_mut(ticket)
                        && held.term == *term
                    {
                        held.lease_ends_before_revoke.entry(voter).or_insert(lease.expires_at);
                        revoked_tickets.push(*ticket);
                    }
                }
                lease.expires_at = lease.expires_at.max(Some(end));
                lease.expect_next_promise(sent_at, now, &self.timing);
                lease.last_refusal = None;
                lease.renewal_counts.promised += 1;
            }
            RenewVerdict::Refused(reason) => {
                lease.last_refusal = Some(*reason);
                lease.renewal_counts.refused += 1;
            }
        }
        if let RenewVerdict::Promised { config_index, .. } = &response.verdict {
            self.note_config_index_seen(*config_index);
        }
        self.audit_response(now, voter, sent_at, response);
        for ticket in revoked_tickets {
            self.wake_ticket(ticket);
        }
        self.recompute_lease_deadline();
    }

    /// Called when this site founds a new generation. That generation may not be on disk yet, so
    /// promises from the earlier one must not let services start under it.
    pub(crate) fn forget_promises(&mut self) {
        self.leases_by_voter.clear();
        (self.carried_over_deadline, self.lease_deadline) = (None, None);
    }

    /// Notes that some member's log has a configuration at `index`. An index that this member has
    /// already applied is ignored: that configuration is either known here, or was replaced by
    /// another entry and can never be committed.
    pub(super) fn note_config_index_seen(&mut self, index: ConfigIndex) {
        if !rules::r12_is_covered_by_local_commit(index, self.applied_index) {
            self.newest_known_config_index = self.newest_known_config_index.max(index);
        }
    }

    /// Copies the commit progress from the registry. The lease deadline is not extended while a
    /// voter knows a newer configuration than the local log. That wait ends here if another entry
    /// has been committed at the index of that configuration.
    pub(super) fn update_committed_config(&mut self, registry: &Registry) {
        self.applied_index = registry.last_applied();
        self.committed_config_index = registry.config_index();
        let overtaken = rules::r12_is_covered_by_local_commit(
            self.newest_known_config_index,
            self.applied_index,
        ) && self.newest_known_config_index > self.committed_config_index;
        if overtaken {
            self.newest_known_config_index = self.committed_config_index;
            self.recompute_lease_deadline();
        }
    }

    /// Computes the lease deadline from the voters' leases (R12). If a voter has reported a newer
    /// configuration than the local log has, the current set of voters is unknown, so the deadline
    /// stays unchanged until the log catches up.
    pub(super) fn recompute_lease_deadline(&mut self) {
        let newest = self.newest_known_config_index.max(self.committed_config_index);
        if rules::r12_awaits_configuration(newest, self.local_config_index) {
            return;
        }
        let majority = quorum::highest_reached_by_majority(&self.voters, |voter| {
            self.leases_by_voter.get(&voter).and_then(|l| l.expires_at)
        });
        let quorum_deadline = rules::r12_lease_deadline(
            majority,
            self.leases_by_voter.values().filter_map(|l| l.expires_at),
        );
        self.lease_deadline = quorum_deadline.max(self.carried_over_deadline);
    }

    pub(super) fn ticket_deadline(&self, held: &HeldTicket) -> Option<HolderTime> {
        if held.lease_ends_before_revoke.is_empty() {
            return self.lease_deadline;
        }
        if held.fixed_revoke_deadline.is_some() {
            return held.fixed_revoke_deadline;
        }
        let quorum_deadline = quorum::highest_reached_by_majority(&self.voters, |voter| match held
            .lease_ends_before_revoke
            .get(&voter)
        {
            Some(frozen) => *frozen,
            None => self.leases_by_voter.get(&voter).and_then(|l| l.expires_at),
        });
        quorum_deadline.max(self.carried_over_deadline).min(self.lease_deadline)
    }

    /// The latest time to begin a stop: the lease deadline minus the watchdog time and the stop
    /// budget (R14). Without a deadline, the result lies in the past.
    pub(super) fn latest_stop_start(
        &self,
        budget: Duration,
        deadline: Option<HolderTime>,
    ) -> HolderTime {
        let budget = budget.min(self.timing.stop_budget);
        deadline.map_or(HolderTime::default(), |d| {
            self.advance_stop_for_pause(d.minus(self.timing.watchdog_with_drift()).minus(budget))
        })
    }

    pub(super) fn renew_or_open_session(&mut self, now: HolderTime, registry: &Registry) {
        let Some(session) = self.session else {
            if now >= self.next_session_request_at {
                self.next_session_request_at = now + self.timing.renew_interval;
                if !self.is_leaving
                    && self.can_stop_services(now)
                    && self.out_of_service_reason.is_none()
                {
                    // Supersede any open session of this site. A site guarantees that only one
                    // agent runs at a time, on a single node by locking the data directory. R5e
                    // covers a copy of that directory.
                    self.queued_requests.push_back(HolderRequest::OpenSession(
                        registry.newest_open_session(&self.site),
                    ));
                }
            }
            return;
        };
        if now < self.renewal_due_at() {
            return;
        }
        self.next_renewal_at = now + self.timing.renew_interval;
        self.earliest_retry_at = now + self.timing.retry_interval();
        if !self.may_renew(now) {
            return; // Let the lease expire, because a timely stop is not assured (R15).
        }
        let fenced =
            self.leases_by_voter.values().any(|l| l.last_refusal == Some(RenewRefusal::Fenced));
        let revoked_count = registry.session(session).map_or(0, |s| s.revoked_grants.len());
        let too_many_revoked = revoked_count >= limits::REVOKES_BEFORE_NEW_SESSION;
        if (fenced || too_many_revoked) && now >= self.next_session_request_at && !self.is_leaving {
            // A new session is needed if a minority has fenced this one and refuses it permanently,
            // or if it has lost so many tickets to forced revokes that listing them fills every
            // response.
            self.next_session_request_at = now + self.timing.response_timeout();
            self.session_to_supersede = Some(session);
            self.queued_requests.push_back(HolderRequest::OpenSession(Some(session)));
        }
        let renew = self.new_renewal(session);
        for voter in &self.voters {
            self.leases_by_voter.entry(*voter).or_default().record_sent(renew.seq, now);
        }
        self.queued_requests.push_back(HolderRequest::Renew(renew));
    }
}
