//! Delegation of the lease within a site (R16). Each node asks the coordinator how much lease time
//! remains.
//!
//! The node shortens the answer by the factor (1−ρ)/(1+ρ), where ρ is the bound on clock drift, and
//! counts on its own clock from when it *sent* the request. Its lease therefore ends before the
//! coordinator's, whatever the network delay. The coordinator never sends lease time unasked, so a
//! message that waited in a queue cannot extend a lease.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Term, TicketId};
use crate::rules;
use crate::time::HolderTime;
use crate::timing::Timing;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationRequest {
    /// Matches a response to its request. Counted by the requesting node.
    pub seq: u64,
    pub ticket: TicketId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationResponse {
    /// Echoes the request's sequence number.
    pub seq: u64,
    /// The term under which the ticket's resources may run.
    pub term: Term,
    /// Time until the ticket's lease deadline, on the coordinator's clock. Zero if there is no
    /// lease.
    pub remaining: Duration,
}

/// Shortens `remaining` so that it ends in time on any clock that drifts by at most `rho_ppm`.
pub fn delegated_time(remaining: Duration, rho_ppm: u32) -> Duration {
    rules::r16_delegated_lease_time(remaining, rho_ppm)
}

/// One ticket's lease, measured on the clock of a node that is not the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DelegatedLease {
    pending_request: Option<(u64, HolderTime)>,
    last_request_seq: u64,
    latest_grant: Option<(Term, HolderTime)>,
}

impl DelegatedLease {
    /// Responses to earlier requests are ignored from now on.
    pub fn start_request(&mut self, now: HolderTime, ticket: TicketId) -> DelegationRequest {
        self.last_request_seq += 1;
        self.pending_request = Some((self.last_request_seq, now));
        DelegationRequest { seq: self.last_request_seq, ticket }
    }

    /// Ignores a response that does not match the pending request or grants no time.
    pub fn handle_response(&mut self, timing: &Timing, response: DelegationResponse) {
        let Some((seq, sent_at)) = self.pending_request else { return };
        if seq != response.seq || response.remaining.is_zero() {
            return;
        }
        self.pending_request = None;
        self.extend(sent_at, response.term, response.remaining, timing.rho_ppm);
    }

    /// Extends the lease, for callers that match responses to requests themselves. `sent_at` is
    /// when the node sent the request, and `remaining` is the lease time that the coordinator
    /// reported.
    ///
    /// An older term never replaces a newer one, and the deadline of a term never moves back.
    pub fn extend(&mut self, sent_at: HolderTime, term: Term, remaining: Duration, rho_ppm: u32) {
        let deadline = sent_at + delegated_time(remaining, rho_ppm);
        self.latest_grant = self.latest_grant.max(Some((term, deadline)));
    }

    /// The newest term and its lease deadline, even if that has passed.
    pub fn latest_grant(&self) -> Option<(Term, HolderTime)> {
        self.latest_grant
    }

    /// Returns the term and its lease deadline, or `None` once the deadline has passed.
    pub fn unexpired_grant(&self, now: HolderTime) -> Option<(Term, HolderTime)> {
        self.latest_grant.filter(|(_, deadline)| now < *deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::Profile;

    fn holder_time(ms: u64) -> HolderTime {
        HolderTime::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn delayed_response_does_not_extend_deadline() {
        let timing = Profile::MetroFast.timing();
        let mut lease = DelegatedLease::default();
        let request = lease.start_request(holder_time(0), TicketId(1));
        // The coordinator had 500 ms remaining, and its response was queued for 400 ms.
        lease.handle_response(
            &timing,
            DelegationResponse {
                seq: request.seq,
                term: Term(7),
                remaining: Duration::from_millis(500),
            },
        );
        let (term, deadline) = lease.unexpired_grant(holder_time(400)).expect("time is left");
        assert_eq!(term, Term(7));
        assert!(deadline < holder_time(500), "{deadline:?}");
        assert!(lease.unexpired_grant(holder_time(500)).is_none());
    }

    #[test]
    fn response_with_stale_sequence_or_term_is_ignored() {
        let timing = Profile::MetroFast.timing();
        let mut lease = DelegatedLease::default();
        let old = lease.start_request(holder_time(0), TicketId(1));
        let new = lease.start_request(holder_time(100), TicketId(1));
        let second = Duration::from_secs(1);
        lease.handle_response(
            &timing,
            DelegationResponse { seq: old.seq, term: Term(7), remaining: second },
        );
        assert!(lease.unexpired_grant(holder_time(101)).is_none());
        lease.handle_response(
            &timing,
            DelegationResponse { seq: new.seq, term: Term(8), remaining: second },
        );
        let late = lease.start_request(holder_time(200), TicketId(1));
        lease.handle_response(
            &timing,
            DelegationResponse { seq: late.seq, term: Term(7), remaining: second },
        );
        assert_eq!(lease.unexpired_grant(holder_time(201)).map(|(t, _)| t), Some(Term(8)));
    }
}
