//! A voter's promises to sessions, and the conditions for its fence votes (R1 to R4).
//!
//! A promise is a timer on the voter's own clock. It starts when a renewal *arrives*, and only this
//! voter reads it. Promises are not written to disk. So after a restart, the voter treats every
//! session as promised for the longest time that it has ever promised. This wait is called the
//! quarantine (R2, R4). A fence vote is different: it is durable before it is sent, and it is never
//! withdrawn (R3).
//!
//! Assertions check that a fenced session is never promised again (R3), and that no vote is cast
//! too early (R2).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::entry::{FenceTarget, FenceVote, Proof};
use crate::ids::{ConfigIndex, MemberId, SessionId, Term, TicketId};
use crate::limits;
use crate::message::{RenewRefusal, RenewVerdict};
use crate::registry::Ticket;
use crate::registry::{Registry, SessionState};
use crate::rules;
use crate::time::{VoterTime, earlier_deadline};

/// A fence request that waits for this voter's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingFenceRequest {
    target: FenceTarget,
    requester: MemberId,
    has_device_proof: bool,
}

/// The voter's side of the lease protocol.
#[derive(Clone, Debug)]
pub struct Promises {
    local_id: MemberId,
    started_at: VoterTime,
    max_promise: Duration,
    promise_deadlines: BTreeMap<SessionId, VoterTime>,
    fence_votes: BTreeMap<FenceTarget, FenceVote>,
    revoke_started_at: BTreeMap<(TicketId, Term), VoterTime>,
    pending_fence_requests: Vec<PendingFenceRequest>,
}

impl Promises {
    /// `max_promise` and `fence_votes` come from the journal. Promises from before `started_at` are
    /// forgotten, so every session counts as promised for `max_promise` from then (R4).
    pub fn new(
        local_id: MemberId,
        started_at: VoterTime,
        max_promise: Duration,
        fence_votes: BTreeMap<FenceTarget, FenceVote>,
    ) -> Self {
        Self {
            local_id,
            started_at,
            max_promise,
            promise_deadlines: BTreeMap::new(),
            fence_votes,
            revoke_started_at: BTreeMap::new(),
            pending_fence_requests: Vec::new(),
        }
    }

    /// Promises or refuses (R1). The caller must have checked that this voter may participate.
    pub fn handle_renewal(
        &mut self,
        now: VoterTime,
        session: SessionId,
        registry: &Registry,
        config_index: ConfigIndex,
        promise: Duration,
    ) -> RenewVerdict {
        let fenced = self.fence_votes.contains_key(&FenceTarget::Session(session));
        if rules::r3_refuses_renewal(fenced) {
            return RenewVerdict::Refused(RenewRefusal::Fenced); // R3
        }
        match registry.session(session).map(|s| s.state) {
            Some(SessionState::Open) => {}
            Some(_) => return RenewVerdict::Refused(RenewRefusal::SessionEnded),
            // Session numbers are ledger indexes. A missing session at or below the applied index
            // has ended. One above it is not known here yet.
            None if session.0 <= registry.last_applied().0 => {
                return RenewVerdict::Refused(RenewRefusal::SessionEnded);
            }
            None => return RenewVerdict::Refused(RenewRefusal::UnknownSession),
        }
        // R1: a longer promise time must be on disk before it is promised. Until then the previous
        // one keeps the lease alive (S3).
        let promise = rules::r1_promise_time(promise, self.max_promise);
        if promise.is_zero() {
            return RenewVerdict::Refused(RenewRefusal::NotReady);
        }
        let deadline = self.promise_deadlines.entry(session).or_default();
        *deadline = rules::r1_promise_deadline(*deadline, now, promise);
        self.pending_fence_requests
            .retain(|request| request.target != FenceTarget::Session(session));
        let revoking = rules::forced_revoke_unrenewed_grants(registry.unrenewable_grants(session));
        assert!(
            !rules::r3_refuses_renewal(
                self.fence_votes.contains_key(&FenceTarget::Session(session))
            ),
            "never_promise_fenced (R3)"
        );
        RenewVerdict::Promised { promise, config_index, revoking }
    }

    /// Treats the new session as promised, so that it cannot be fenced before its first renewal.
    pub fn on_session_opened(&mut self, now: VoterTime, session: SessionId, promise: Duration) {
        if let Some(deadline) =
            rules::supersession_promise_deadline(now, promise.max(self.max_promise))
        {
            self.promise_deadlines.insert(session, deadline);
        }
    }

    /// Starts the wait after which this voter may fence the grant. Repeated calls do not restart
    /// it.
    pub fn on_forced_revoke_started(&mut self, now: VoterTime, ticket: TicketId, term: Term) {
        self.revoke_started_at.entry((ticket, term)).or_insert(now);
    }

    pub fn on_max_promise_persisted(&mut self, promise: Duration) {
        self.max_promise = self.max_promise.max(promise);
    }

    /// The longest promise time that is recorded on disk. This voter must not promise more than
    /// that (R1).
    pub fn max_promise(&self) -> Duration {
        self.max_promise
    }

    /// Returns when this voter's promise for `target` ends (R2), but no earlier than the end of the
    /// wait after its last restart (R4).
    pub fn earliest_fence_time(&self, target: FenceTarget) -> VoterTime {
        let quarantine = rules::r4_quarantine_end(self.started_at, self.max_promise);
        let timer = match target {
            FenceTarget::Session(s) => self.promise_deadlines.get(&s).copied(),
            FenceTarget::Ticket(id, term) => {
                let revoke_started_at =
                    self.revoke_started_at.get(&(id, term)).copied().unwrap_or(self.started_at);
                rules::forced_revoke_earliest_vote_time(revoke_started_at, self.max_promise)
            }
        };
        rules::r2_earliest_vote_time(quarantine, timer)
    }

    /// When all promises that any voter has made before `time` have ended.
    pub(crate) fn end_of_promises_before(&self, time: VoterTime) -> VoterTime {
        time + self.max_promise
    }

    /// False once this voter has fenced the session, even if the timer still runs.
    pub fn has_active_promise(&self, now: VoterTime, session: SessionId) -> bool {
        self.promise_deadlines.get(&session).is_some_and(|t| *t > now)
            && !self.fence_votes.contains_key(&FenceTarget::Session(session))
    }

    /// Zero for an unknown session.
    pub fn remaining_promise_time(&self, now: VoterTime, session: SessionId) -> Duration {
        self.promise_deadlines.get(&session).map_or(Duration::ZERO, |t| t.since(now))
    }

    pub fn fence_vote_for(&self, target: FenceTarget) -> Option<FenceVote> {
        self.fence_votes.get(&target).copied()
    }

    /// Returns true if this voter may vote to fence `target` now. A fence device's proof skips the
    /// timer of a session without borrowers (L5), but not that of a ticket. A ticket also needs its
    /// forced revoke in the local registry, because until then this voter still extends its lease.
    pub fn may_fence(
        &self,
        now: VoterTime,
        target: FenceTarget,
        has_device_proof: bool,
        registry: &Registry,
    ) -> bool {
        match target {
            FenceTarget::Session(s) => {
                let is_open = registry.session(s).is_some_and(|s| s.state == SessionState::Open);
                let skips_timer = has_device_proof && !registry.may_have_borrowers(s);
                is_open && (skips_timer || self.earliest_fence_time(target) <= now)
            }
            FenceTarget::Ticket(id, term) => {
                let is_revoking =
                    registry.ticket(id).and_then(Ticket::holder).is_some_and(|grant| {
                        grant.term == term
                            && registry.grants_in_forced_revoke(grant.session).contains(&(id, term))
                    });
                is_revoking && self.earliest_fence_time(target) <= now
            }
        }
    }

    /// R2: casts a vote. The caller must make it durable before sending it.
    ///
    /// # Panics
    /// Panics unless `may_fence` is true (`fence_only_after_timer`).
    pub fn cast_fence_vote(
        &mut self,
        now: VoterTime,
        target: FenceTarget,
        has_device_proof: bool,
        registry: &Registry,
    ) -> FenceVote {
        assert!(
            self.may_fence(now, target, has_device_proof, registry),
            "fence_only_after_timer (R2)"
        );
        let lapsed = self.earliest_fence_time(target) <= now;
        let basis = if lapsed { Proof::Lapsed } else { Proof::Fenced };
        let vote = FenceVote { voter: self.local_id, target, basis };
        self.fence_votes.insert(target, vote);
        vote
    }

    /// Queues a request until the timers allow the vote. A renewal in between drops the request.
    pub fn defer_fence_request(
        &mut self,
        target: FenceTarget,
        requester: MemberId,
        has_device_proof: bool,
    ) {
        let request = PendingFenceRequest { target, requester, has_device_proof };
        if !self.pending_fence_requests.contains(&request)
            && self.pending_fence_requests.len() < limits::MAX_PENDING_FENCE_REQUESTS
        {
            self.pending_fence_requests.push(request);
        }
    }

    /// Returns each requester with its vote. The caller must make the votes durable before sending
    /// them.
    pub fn cast_due_votes(
        &mut self,
        now: VoterTime,
        registry: &Registry,
    ) -> Vec<(MemberId, FenceVote)> {
        let pending = std::mem::take(&mut self.pending_fence_requests);
        let mut due = Vec::new();
        for request in pending {
            if let Some(vote) = self.fence_vote_for(request.target) {
                due.push((request.requester, vote));
            } else if self.may_fence(now, request.target, request.has_device_proof, registry) {
                due.push((
                    request.requester,
                    self.cast_fence_vote(now, request.target, request.has_device_proof, registry),
                ));
            } else if self.earliest_fence_time(request.target) > now {
                self.pending_fence_requests.push(request);
            }
        }
        due
    }

    /// `None` if no fence request is pending.
    pub fn next_fence_vote_at(&self) -> Option<VoterTime> {
        self.pending_fence_requests.iter().fold(None, |d, request| {
            earlier_deadline(d, Some(self.earliest_fence_time(request.target)))
        })
    }

    /// Starts timers from `now` for the sessions and forced revokes that are new in the snapshot.
    pub fn on_snapshot_installed(
        &mut self,
        now: VoterTime,
        registry: &Registry,
        promise: Duration,
    ) {
        for (session, _) in registry.open_sessions() {
            let deadline = now + promise.max(self.max_promise);
            self.promise_deadlines.entry(session).or_insert(deadline);
            for (ticket, term) in registry.grants_in_forced_revoke(session) {
                self.on_forced_revoke_started(now, ticket, term);
            }
        }
    }

    /// Drops the timers and votes for sessions and grants that have ended in `registry`. Call this
    /// only when `registry` is being saved as a snapshot. A restart begins from the last snapshot,
    /// so the voter must keep its vote on any session that is still open there (R3).
    pub fn forget_ended_sessions_and_grants(&mut self, registry: &Registry) {
        let is_open = |s: SessionId| {
            s.0 > registry.last_applied().0
                || registry.session(s).is_some_and(|s| s.state == SessionState::Open)
        };
        let is_held = |id: TicketId, term: Term| {
            term.index() > registry.last_applied()
                || registry
                    .ticket(id)
                    .and_then(Ticket::holder)
                    .is_some_and(|grant| grant.term == term)
        };
        self.promise_deadlines.retain(|s, _| is_open(*s));
        self.revoke_started_at.retain(|(id, term), _| is_held(*id, *term));
        self.fence_votes.retain(|t, _| match t {
            FenceTarget::Session(s) => is_open(*s),
            FenceTarget::Ticket(id, term) => is_held(*id, *term),
        });
    }

    /// Returns the votes that this voter has cast and must still remember, for a checkpoint of the
    /// journal.
    pub fn fence_votes(&self) -> impl Iterator<Item = FenceVote> + '_ {
        self.fence_votes.values().copied()
    }
}

#[cfg(test)]
mod tests;
