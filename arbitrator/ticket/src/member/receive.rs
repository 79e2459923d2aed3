//! Incoming messages. Each is checked against its sender's certificate and membership, then passed
//! to the part that handles it.

use std::time::Duration;

use super::authorization::MessageAuthorization;
use super::commands::CommandOrigin;
use super::{Member, OutgoingMessage, Participation};
use crate::command::CommandOutcome;
use crate::durable::MemberRecord;
use crate::entry::{FenceTarget, FenceVote};
use crate::holder::Holder;
use crate::ids::{ClusterId, MemberId, MemberName};
use crate::ledger::LedgerMessage;
use crate::limits;
use crate::message::{
    Envelope, Lane, Message, RenewRefusal, RenewRequest, RenewResponse, RenewVerdict,
};
use crate::rules;
use crate::time::ClockReadings;

impl Member {
    pub(super) fn handle_envelope(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        envelope: Envelope,
    ) {
        // Another node may be running this member by now, and only that node may answer (R19).
        if !rules::r19_may_respond(now.holder, self.active_until) {
            return;
        }
        let Envelope { cluster, from: id, age, age_signature, message } = envelope;
        // If the sender has reopened its store since its last hello, drop its messages until a new
        // hello arrives (R5b). Their record counts cannot be tracked yet, so a later rollback of
        // that store would go unnoticed.
        let hello = self.peers.get(from).and_then(|p| p.last_hello.as_ref());
        let is_unannounced =
            hello.is_some_and(|last_hello| age.open_count > last_hello.store_open_count);
        if is_unannounced && !matches!(message, Message::Hello(_)) {
            return;
        }
        self.observe_store_counters(now, from, id, (age, age_signature));
        match message {
            Message::Hello(hello) => {
                self.handle_hello(
                    now,
                    from,
                    cluster,
                    id,
                    (age.record_count, age_signature),
                    &hello,
                );
                return self.renew_after_hello(now, from);
            }
            Message::Founding(founding) => return self.handle_founding(now, from, &founding),
            Message::Admitted { assigned_id: member_id, snapshot } => {
                return self.handle_admitted(now, cluster, member_id, snapshot);
            }
            Message::Ledger(LedgerMessage::SnapshotPart(part)) if self.joined.is_none() => {
                return self.handle_initial_state_part(now, from, cluster, *part);
            }
            Message::Ledger(LedgerMessage::SnapshotReply { last_index, offset, .. })
                if cluster == ClusterId::default() =>
            {
                return self.handle_initial_state_request(now, from, last_index, offset);
            }
            _ => {}
        }
        let Some(joined) = &self.joined else { return };
        if cluster != joined.cluster || self.participation != Participation::Active {
            match message {
                Message::Renew(renew) => self.refuse_renewal_as_not_ready(now, from, renew),
                // Keep the report although this member is not active yet, because a site repeats it
                // only to the leader or on a new connection.
                Message::Readiness(report)
                    if cluster == joined.cluster
                        && self.participation == Participation::ConfirmingStore =>
                {
                    if let Some(joined) = &mut self.joined {
                        joined.failover.record_readiness(from.clone(), report);
                    }
                }
                _ => {}
            }
            return;
        }
        let authorization = self.authorize_message(from, id, &message);
        match authorization {
            MessageAuthorization::Dropped => return,
            MessageAuthorization::UnknownSender => return self.request_all_hellos(now),
            MessageAuthorization::Allowed | MessageAuthorization::Refused(_) => {}
        }
        // Also drop a message that arrives before the connection's first hello (R5b).
        if rules::r5b_drops_message_before_hello(self.is_hello_missing(from)) {
            return self.request_hello(now, from);
        }
        if let (MessageAuthorization::Refused(refusal), Message::Command { request, .. }) =
            (authorization, &message)
        {
            let origin = CommandOrigin::Peer(from.clone(), *request);
            return self.finish_command(origin, CommandOutcome::Refused(refusal));
        }
        if self.peer_names.len() < 4 * limits::MAX_VOTERS {
            self.peer_names.insert(id, from.clone());
        }
        let Some(joined) = &mut self.joined else { return };
        match message {
            Message::Ledger(m) => {
                let leader_commit = if let LedgerMessage::Append(a) = &m {
                    Some((id, a.commit_index))
                } else {
                    None
                };
                joined.ledger.receive(now.voter, id, m);
                if leader_commit.is_some() && joined.ledger.leader() == Some(id) {
                    self.leader_commit = leader_commit;
                }
            }
            Message::Renew(renew) => {
                let response = self.promise_or_refuse_renewal(now, renew);
                self.queue_message(from, Lane::Datagram, Message::RenewResponse(response), false);
            }
            Message::RenewResponse(response) => {
                if let Some(holder) = &mut joined.holder {
                    holder.handle_renewal_response(now.holder, id, &response);
                }
            }
            Message::FenceRequest { target } => {
                self.handle_fence_request(now, from, id, target, false);
            }
            Message::FencePending { target, remaining: wait } => {
                self.record_fence_vote_delay(now, id, target, wait);
            }
            Message::DiskStalled => self.record_peer_disk_stall(now, from),
            Message::Progress { ticket, copy, mark } => {
                self.handle_progress(from, ticket, copy, mark);
            }
            Message::RememberedProgress { ticket, copy, mark } => {
                self.handle_remembered_progress(from, ticket, &copy, mark);
            }
            Message::Key(key) => self.handle_key_offer(now, from, id, key),
            Message::Signed(signed) => self.handle_signed_message(now, from, id, signed),
            Message::Command { request, command } => {
                self.handle_peer_command(now, from, request, command);
            }
            Message::CommandResult { request, outcome } => {
                self.handle_command_outcome(now, request, outcome);
            }
            Message::Readiness(report) => joined.failover.record_readiness(from.clone(), report),
            Message::Hello(_) | Message::Founding(_) | Message::Admitted { .. } => {}
        }
    }

    /// Sends a renewal over a new connection (S1). The hello triggers it, because members drop what
    /// arrives before a hello (R5b).
    fn renew_after_hello(&mut self, now: ClockReadings, from: &MemberName) {
        if self.participation == Participation::Active
            && let Some(joined) = &mut self.joined
            && let Some(voter) = joined.active_config.member_id(from)
            && let Some(holder) = &mut joined.holder
            && let Some(renew) = holder.renew_after_reconnect(now.holder, voter)
        {
            self.queue_message(from, Lane::Datagram, Message::Renew(renew), false);
        }
    }

    /// Tells remote fencing how much longer `voter` must wait before it may vote to fence `target`.
    pub(super) fn record_fence_vote_delay(
        &mut self,
        now: ClockReadings,
        voter: MemberId,
        target: FenceTarget,
        remaining: Duration,
    ) {
        let Some(joined) = &self.joined else { return };
        self.remote_fencing.record_voter_remaining_promise(
            now.voter,
            voter,
            target,
            remaining,
            &joined.active_config.timing,
        );
    }

    /// Promises or refuses a lease (R1). Serves the local holder as well as peers.
    pub(super) fn promise_or_refuse_renewal(
        &mut self,
        now: ClockReadings,
        renew: RenewRequest,
    ) -> RenewResponse {
        let clock_id = self.settings.incarnation.into();
        let respond = |verdict| RenewResponse {
            session: renew.session,
            seq: renew.seq,
            voter_time: now.voter,
            clock_id,
            verdict,
        };
        let refuse = |reason| respond(RenewVerdict::Refused(reason));
        let Some(joined) = &mut self.joined else { return refuse(RenewRefusal::NotReady) };
        // After a forced grant, this site promises leases only while it is a ready leader. If it is
        // not leading yet, the grant may not be on disk. If it has stopped leading, a higher
        // generation has overruled the grant.
        if joined.is_alone_after_forced_grant() && !joined.is_ready_leader() {
            return refuse(RenewRefusal::NotReady);
        }
        let (configuration, index) = joined.ledger.configuration();
        let promise = configuration.timing.promise;
        let registry = &joined.registry;
        respond(joined.promises.handle_renewal(now.voter, renew.session, registry, index, promise))
    }

    pub(super) fn refuse_renewal_as_not_ready(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        renew: RenewRequest,
    ) {
        let response = RenewResponse {
            session: renew.session,
            seq: renew.seq,
            voter_time: now.voter,
            clock_id: self.settings.incarnation.into(),
            verdict: RenewVerdict::Refused(RenewRefusal::NotReady),
        };
        self.queue_message(from, Lane::Datagram, Message::RenewResponse(response), false);
    }

    pub(super) fn handle_fence_request(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        id: MemberId,
        target: FenceTarget,
        has_device_proof: bool,
    ) {
        let Some(joined) = &mut self.joined else { return };
        let vote = match joined.promises.fence_vote_for(target) {
            Some(vote) => vote,
            None if joined.promises.may_fence(
                now.voter,
                target,
                has_device_proof,
                &joined.registry,
            ) =>
            {
                let vote = joined.promises.cast_fence_vote(
                    now.voter,
                    target,
                    has_device_proof,
                    &joined.registry,
                );
                self.persist_fence_vote(now, vote);
                vote
            }
            None => {
                joined.promises.defer_fence_request(target, id, has_device_proof);
                let wait = joined.promises.earliest_fence_time(target).since(now.voter);
                return self.queue_message(
                    from,
                    Lane::Stream,
                    Message::FencePending { target, remaining: wait },
                    true,
                );
            }
        };
        self.send_fence_vote(from, vote);
    }

    /// Writes a vote together with the commit index at which it was cast. Otherwise a restart could
    /// take this member back to an earlier registry, in which the predecessor of the fenced session
    /// is still open. The member would then promise that predecessor, which breaks R3. The model
    /// checker found this in its `restart-on-ledger` scope.
    pub(super) fn persist_fence_vote(&mut self, now: ClockReadings, vote: FenceVote) {
        if rules::r3_persists_commit_index_with_vote() {
            if let Some(joined) = &mut self.joined {
                joined.ledger.persist_commit_index(now.voter);
            }
            self.drain_ledger_effects(now);
        }
        self.queued_records.push(MemberRecord::Fence(vote));
    }

    /// With `needs_persist`, the message waits until all earlier writes are durable.
    pub(super) fn queue_message(
        &mut self,
        to: &MemberName,
        lane: Lane,
        message: Message,
        needs_persist: bool,
    ) {
        self.outbox.push(OutgoingMessage { to: to.clone(), lane, message, needs_persist });
    }

    pub(super) fn member_name(&self, id: MemberId) -> Option<MemberName> {
        let joined = self.joined.as_ref()?;
        let known = joined.ledger.configuration().0.member(id).map(|m| m.name.clone());
        known.or_else(|| self.peer_names.get(&id).cloned())
    }

    /// Sends this site's readiness report to all other voters, or only to the one in `only`.
    pub(super) fn send_readiness(&mut self, only: Option<&MemberName>) {
        let Some(mut report) = self.readiness.clone() else { return };
        if self.holder().is_some_and(Holder::distrusts_clock) {
            report.not_ready_reason = Some("its clock runs too slowly".to_owned());
        }
        let Some(joined) = &mut self.joined else { return };
        joined.failover.record_readiness(self.settings.name.clone(), report.clone());
        let others: Vec<MemberName> = joined
            .ledger
            .configuration()
            .0
            .voters
            .values()
            .map(|m| m.name.clone())
            .filter(|n| *n != self.settings.name && only.is_none_or(|o| o == n))
            .collect();
        for to in others {
            self.queue_message(&to, Lane::Stream, Message::Readiness(report.clone()), false);
        }
    }
}
