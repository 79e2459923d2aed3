//! A member's part in R21: it registers its key in the ledger, signs its statements and verifies
//! those of its peers. `registry/keys.rs` checks the entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tierce_remedy::{Tierce, remedy};

use super::commands::build_refusal;
use super::{Alarm, Effect, Member, Participation};
use crate::command::{Command, Refusal, RefusalCode};
use crate::durable::MemberRecord;
use crate::entry::{FenceTarget, FenceVote, Op, Proof};
use crate::ids::{MemberId, MemberName, SessionId, Term, TicketId};
use crate::limits;
use crate::message::{Lane, Message};
use crate::registry::{AuthorizationError, SessionState};
use crate::rules;
use crate::signature::{
    KeyReplacement, MemberKey, PublicKey, SignatureScheme, SignedStatement, Statement,
};
use crate::time::{ClockReadings, VoterTime};

#[derive(Debug)]
pub(super) struct SigningState {
    pub(super) scheme: Arc<dyn SignatureScheme>,
    pub(super) next_key_offer_at: VoterTime,
    unsigned_releases: BTreeMap<(SessionId, TicketId), Term>,
    rate_window: SigningRateWindow,
}

/// Limits the rate at which releases are signed.
#[derive(Debug, Default)]
struct SigningRateWindow {
    ends_at: VoterTime,
    signature_count: usize,
}

impl SigningState {
    pub(super) fn new(scheme: Arc<dyn SignatureScheme>) -> Self {
        Self {
            scheme,
            next_key_offer_at: VoterTime::default(),
            unsigned_releases: BTreeMap::new(),
            rate_window: SigningRateWindow::default(),
        }
    }

    pub(super) fn next_release_signing_at(&self) -> Option<VoterTime> {
        (!self.unsigned_releases.is_empty()).then_some(self.rate_window.ends_at)
    }
}

impl Member {
    /// `None` while this member has no cluster.
    pub fn sign(&self, statement: Statement) -> Option<SignedStatement> {
        let (cluster, local_id) = self.cluster_and_member_id()?;
        Some(SignedStatement::new(&*self.current_scheme(), cluster, local_id, statement))
    }

    /// Signs the change to `key`, after `Input::SigningKeyCreated`. Returns `None` while a write is
    /// pending, because the member must not lose a key that the ledger has.
    pub fn sign_key_replacement(
        &self,
        key: PublicKey,
        removal_version: u64,
    ) -> Option<SignedStatement> {
        if self.has_unissued_records() || !self.journal_progress.pending_writes.is_empty() {
            return None;
        }
        let previous = self.current_scheme().public_key();
        self.sign(Statement::ReplaceKey(KeyReplacement { previous, key, removal_version }))
    }

    /// The scheme for this member's key in the ledger, or else for the store's first key.
    fn current_scheme(&self) -> Arc<dyn SignatureScheme> {
        let listed = self.joined.as_ref().and_then(|j| j.registry.member_key(j.local_id));
        let replacement = listed.and_then(|listed| self.signing.scheme.replacement(&listed.key));
        replacement.unwrap_or_else(|| self.signing.scheme.clone())
    }

    /// Writes the private key of a new store. Only that key can replace itself, so the public key
    /// must not be sent before this write is durable.
    pub(super) fn persist_signing_key(&mut self) {
        let records = vec![MemberRecord::SigningKey];
        let id = self.track_pending_write(&records);
        self.effects.push_back(Effect::Persist { id, records });
    }

    /// Takes this member out of service if the ledger has a wrong key for it. If the ledger has
    /// none yet, periodically sends the key to the sites, which can vouch for it.
    pub(super) fn verify_or_offer_public_key(&mut self, now: ClockReadings) {
        let Some(joined) = &self.joined else { return };
        if self.participation != Participation::Active {
            return;
        }
        let key = self.current_scheme().public_key();
        if let Some(known) = joined.registry.member_key(joined.local_id) {
            if !rules::r21_may_participate(known.key == key) {
                self.take_out_of_service(Alarm::WrongSigningKey);
            }
            return;
        }
        if now.voter >= self.signing.next_key_offer_at {
            self.signing.next_key_offer_at = now.voter + joined.active_config.timing.promise / 4;
            // Only a site can vouch for a key.
            for to in joined.registry.voting_site_names() {
                if to != self.settings.name {
                    self.queue_message(&to, Lane::Stream, Message::Key(key), true);
                }
            }
        }
    }

    pub(super) fn handle_key_offer(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        id: MemberId,
        key: PublicKey,
    ) {
        let (Some(joined), Some(peer)) = (&self.joined, self.peers.get(from)) else { return };
        let role = peer.last_hello.as_ref().map(|h| h.role);
        if joined.registry.is_voting_site_with_key(joined.local_id)
            && joined.registry.member_key(id).is_none()
            && let Some(role) = role
        {
            let key = MemberKey { member: id, name: from.clone(), role, key };
            self.sign_and_submit(now, Statement::Vouch(key));
        }
    }

    pub(super) fn sign_and_submit(&mut self, now: ClockReadings, statement: Statement) {
        if let Some(signed) = self.sign(statement) {
            let command = Command::Signed { statements: vec![signed], note: String::new() };
            self.submit_internal_command(now, command);
        }
    }

    pub(super) fn queue_release(&mut self, session: SessionId, ticket: TicketId, term: Term) {
        self.signing.unsigned_releases.insert((session, ticket), term);
    }

    /// Signs and submits the queued releases, with a limited number of signatures per time window.
    /// The rest wait for the next window and share signatures, so that thousands of releases do not
    /// delay renewals.
    pub(super) fn submit_queued_releases(&mut self, now: ClockReadings) {
        while let Some(&(session, _)) = self.signing.unsigned_releases.keys().next() {
            let SigningState { rate_window: window, unsigned_releases: releases, .. } =
                &mut self.signing;
            if now.voter >= window.ends_at {
                *window = SigningRateWindow {
                    ends_at: now.voter + limits::RELEASE_SIGNING_WINDOW,
                    signature_count: 0,
                };
            }
            if window.signature_count == limits::SIGNATURES_PER_WINDOW {
                return;
            }
            window.signature_count += 1;
            let next = || {
                releases
                    .first_entry()
                    .filter(|e| e.key().0 == session)
                    .map(|e| (e.key().1, e.remove()))
            };
            let tickets =
                std::iter::from_fn(next).take(limits::MAX_RELEASES_PER_SIGNATURE).collect();
            self.sign_and_submit(now, Statement::Release { session, tickets });
        }
    }

    /// Turns an operator's `ConfirmDown` into signed statements, one for each ended session of that
    /// site whose lost tickets are still free. Returns other commands unchanged.
    pub(super) fn sign_if_confirm_down(&self, command: Command) -> Command {
        let Command::ConfirmDown { site, proof, note } = &command else { return command };
        let open =
            |s: &SessionId| self.registry().is_some_and(|d| d.open_sessions().any(|o| o.0 == *s));
        let ended = self.sessions_with_lost_tickets(site).into_iter().filter(|s| !open(s));
        // Sessions that still lack the proof come first, in case not all fit into one command.
        let mut ended: Vec<SessionId> = ended.collect();
        let state = |s: &SessionId| Some(self.registry()?.session(*s)?.state);
        ended.sort_by_key(|s| state(s) == Some(SessionState::Expired(*proof)));
        ended.truncate(limits::MAX_STATEMENTS_PER_COMMAND);
        let down = |session| self.sign(Statement::ConfirmDown { session, proof: *proof });
        let statements: Vec<SignedStatement> = ended.into_iter().filter_map(down).collect();
        if statements.is_empty() {
            return command;
        }
        Command::Signed { statements, note: note.clone() }
    }

    pub(super) fn send_fence_vote(&mut self, to: &MemberName, vote: FenceVote) {
        if let Some(signed) = self.sign(Statement::Vote(vote)) {
            self.queue_message(
                to,
                Lane::Stream,
                Message::Signed(signed),
                rules::r2_vote_waits_for_disk(),
            );
        }
    }

    /// Signs a power-off that a local fence device has confirmed, for the failover controller.
    pub(super) fn record_local_device_proof(&mut self, session: SessionId) {
        let signed = self.sign(Statement::ConfirmDown { session, proof: Proof::Fenced });
        if let (Some(joined), Some(signed)) = (&mut self.joined, signed) {
            joined.failover.record_signed_evidence(signed, &joined.registry);
        }
    }

    /// Asks `voter` for a fence vote. If there is a signed proof of power-off, sends that as the
    /// request, so that the voter may skip its timer.
    pub(super) fn request_fence_vote(
        &mut self,
        voter: MemberId,
        target: FenceTarget,
        has_device_proof: bool,
    ) {
        let Some(name) = self.member_name(voter) else { return };
        let signed = self
            .failover_controller()
            .filter(|_| has_device_proof)
            .and_then(|s| s.signed_power_off_proof(target));
        let plain = Message::FenceRequest { target };
        self.queue_message(
            &name,
            Lane::Stream,
            signed.cloned().map_or(plain, Message::Signed),
            false,
        );
    }

    /// Accepts a fence vote, or a proof of power-off, which also serves as a request for a vote.
    pub(super) fn handle_signed_message(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        id: MemberId,
        signed: SignedStatement,
    ) {
        let Some(joined) = &mut self.joined else { return };
        if !joined.registry.is_signature_valid(&*self.signing.scheme, &signed) {
            return;
        }
        match signed.statement {
            Statement::Vote(vote) => {
                joined.failover.record_signed_evidence(signed, &joined.registry);
                joined.failover.record_fence_vote(id, vote);
                self.record_fence_vote_delay(now, id, vote.target, Duration::ZERO);
            }
            Statement::ConfirmDown { session, .. } => {
                joined.failover.record_signed_evidence(signed, &joined.registry);
                self.handle_fence_request(now, from, id, FenceTarget::Session(session), true);
            }
            _ => {}
        }
    }

    /// At the leader: adds the signatures that the failover controller's operations rest on.
    pub(super) fn attach_signatures(&self, mut ops: Vec<Op>) -> Vec<Op> {
        let Some(joined) = &self.joined else { return ops };
        let mut signed = Vec::new();
        for op in &ops {
            match op {
                Op::Expire { votes, .. } | Op::ExpireTicket { votes, .. } => {
                    signed.extend(votes.iter().filter_map(|vote| {
                        if vote.voter == joined.local_id {
                            self.sign(Statement::Vote(*vote))
                        } else {
                            joined.failover.signed_vote(vote).cloned()
                        }
                    }));
                }
                Op::ConfirmDown { session, .. } => {
                    signed.extend(
                        joined
                            .failover
                            .signed_power_off_proof(FenceTarget::Session(*session))
                            .cloned(),
                    );
                }
                _ => {}
            }
        }
        ops.extend(signed.into_iter().map(Box::new).map(Op::Signed));
        ops
    }

    /// Returns the operations that the statements request, followed by the statements as evidence.
    pub(super) fn build_signed_ops(
        &self,
        now: ClockReadings,
        statements: Vec<SignedStatement>,
        note: &str,
    ) -> Result<Vec<Op>, Refusal> {
        let mut ops = Vec::new();
        for signed in &statements {
            let registry =
                self.registry().filter(|d| d.is_signature_valid(&*self.signing.scheme, signed));
            let Some(signer) = registry.and_then(|d| d.member_key(signed.signer)) else {
                let remedy = remedy!("{} at that site shows its alarms", Tierce::Status);
                return Err(build_refusal(
                    RefusalCode::Invalid,
                    "the signature is not valid",
                    remedy,
                ));
            };
            match signed.statement {
                Statement::Open { incarnation, supersedes, .. } => {
                    ops.push(Op::OpenSession {
                        site: signer.name.clone(),
                        incarnation,
                        supersedes,
                    });
                }
                Statement::Close(session) => ops.push(Op::CloseSession { session }),
                Statement::Release { session, ref tickets } => {
                    for &(ticket, term) in tickets {
                        ops.push(Op::Release { ticket, session, term });
                        ops.extend(self.build_successor_grant(now, ticket, term));
                    }
                }
                Statement::ConfirmDown { session, proof } => {
                    ops.push(Op::ConfirmDown { session, proof, note: note.to_owned() });
                }
                Statement::Vouch(ref key) => ops.push(Op::AddKey(key.clone())),
                Statement::SetKeyList(ref update) => ops.push(Op::SetKeyList(update.clone())),
                Statement::ReplaceKey(_) => ops.push(Op::ReplaceKey(Box::new(signed.clone()))),
                Statement::Vote(_) => {}
            }
        }
        ops.extend(statements.into_iter().map(Box::new).map(Op::Signed));
        Ok(ops)
    }

    /// Refuses operations that lack a required signature. The other members would report such an
    /// entry as forged, so a client could otherwise make an honest leader look compromised.
    /// `build_signed_ops` has already verified the signatures that are present.
    pub(super) fn require_signatures_for_ops(&self, ops: Vec<Op>) -> Result<Vec<Op>, Refusal> {
        let signed: Vec<&SignedStatement> = ops.iter().filter_map(Op::as_signed).collect();
        let reason =
            match ops.iter().find_map(|op| self.registry()?.authorize_op(op, &signed).err()) {
                None => return Ok(ops),
                Some(AuthorizationError::Stale(cause)) => cause.to_string(),
                Some(AuthorizationError::Forged(reason)) => {
                    format!("{reason} needs a site's signature")
                }
            };
        let remedy = remedy!(
            "try again at a site when {} there shows that the session has ended",
            Tierce::Status
        );
        Err(build_refusal(RefusalCode::WrongState, reason, remedy))
    }
}
