//! A member's part in R21: it gets its key into the ledger, signs what it says, and checks what it
//! receives. `registry/keys.rs` checks the entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::commands::refuse;
use super::{Alarm, Member, Standing};
use crate::command::{Command, Refusal, RefusalCode};
use crate::configuration::MemberInfo;
use crate::durable::Record;
use crate::entry::{FenceTarget, FenceVote, Op, Proof};
use crate::ids::{MemberId, MemberName, PersistId, SessionId, Term, TicketId};
use crate::limits;
use crate::message::{Lane, Message};
use crate::registry::{Denied, Registry, SessionState};
use crate::rules;
use crate::signature::{MemberKey, PublicKey, Scheme, Signed, Statement};
use crate::time::{Now, VoterTime};

#[derive(Debug)]
pub(super) struct Signing {
    pub(super) scheme: Arc<dyn Scheme>,
    /// Every machine that may run this member can read signed entries.
    pub(super) upgraded: bool,
    /// The write that makes the private key durable.
    stored: Option<PersistId>,
    pub(super) next_offer: VoterTime,
    /// Releases that wait for a signature.
    releases: BTreeMap<(SessionId, TicketId), Term>,
    /// The end of the present window for releases, and the signatures made in it.
    window: (VoterTime, usize),
}

impl Signing {
    pub(super) fn new(scheme: Arc<dyn Scheme>) -> Self {
        Self {
            scheme,
            upgraded: false,
            stored: None,
            next_offer: VoterTime::default(),
            releases: BTreeMap::new(),
            window: Default::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<VoterTime> {
        (!self.releases.is_empty()).then_some(self.window.0)
    }
}

fn key_for(member: MemberId, info: &MemberInfo, key: PublicKey) -> MemberKey {
    MemberKey { member, name: info.name.clone(), role: info.role, key }
}

impl Member {
    /// Whether the driver must store the private key with each [`Record::Identity`].
    pub fn uses_key(&self) -> bool {
        self.signing.upgraded || self.signs()
    }

    pub(super) fn signs(&self) -> bool {
        self.registry().is_some_and(Registry::enforces_signatures)
    }

    /// `None` while signatures are not enforced: a peer may not be able to read them.
    pub(super) fn sign(&self, statement: Statement) -> Option<Signed> {
        let (cluster, me) = self.identity().filter(|_| self.signs())?;
        Some(Signed::new(&*self.signing.scheme, cluster, me, statement))
    }

    // ----- keys --------------------------------------------------------------------------

    /// Offers this member's key until the ledger has it.
    pub(super) fn run_keys(&mut self, now: Now) {
        let Some(f) = &self.formed else { return };
        if self.standing != Standing::TakingPart || !self.uses_key() {
            return;
        }
        let key = self.signing.scheme.public_key();
        if let Some(known) = f.registry.key_of(f.me) {
            if !rules::r21_may_take_part(known.key == key) {
                self.out(Alarm::WrongKey);
            }
            return;
        }
        if self.signing.stored.is_none() {
            self.signing.stored = Some(PersistId(self.last_persist.0 + 1));
            self.records.push(Record::Identity { cluster: f.cluster, me: f.me });
        }
        if self.signing.stored > Some(self.acked) {
            return;
        }
        if now.voter >= self.signing.next_offer {
            self.signing.next_offer = now.voter + f.config_seen.timing.promise / 4;
            // The leader collects the first keys. A site vouches for each later one.
            let sites = self.signs().then(|| f.registry.site_names());
            for to in sites.unwrap_or_else(|| self.leader.iter().cloned().collect()) {
                if to != self.settings.name {
                    self.send(&to, Lane::Stream, Message::Key(key), false);
                }
            }
        }
        if self.leads() && !self.signs() && self.commands.is_idle() {
            self.enforce_signatures(now, key);
        }
    }

    /// Begins the rule if every voter has offered a key over its present connection.
    fn enforce_signatures(&mut self, now: Now, own: PublicKey) {
        // After a forced grant the other site will vote again, so its key is needed too.
        let Some(f) = self.formed.as_mut().filter(|f| !f.has_forced()) else { return };
        let keys = f.ledger.configuration().0.voters.iter().map(|(id, info)| {
            let offer = self.peers.get(&info.name).and_then(|p| p.key);
            let (from, key) = if *id == f.me { (f.me, own) } else { offer? };
            (from == *id).then(|| key_for(from, info, key))
        });
        let Some(keys) = keys.collect() else { return };
        let ops = vec![Op::EnforceSignatures(keys)];
        if let Ok(index) = f.ledger.propose(now.voter, now.wall_ms, ops) {
            // Nothing unsigned may follow: decide nothing until it is applied, then ask anew.
            f.led_from = Some(index);
            f.failover.lead(now.voter, Some(f.ledger.raft_term()));
        }
    }

    pub(super) fn key_offered(
        &mut self,
        now: Now,
        from: &MemberName,
        id: MemberId,
        key: PublicKey,
    ) {
        let (Some(f), Some(peer)) = (&self.formed, self.peers.get_mut(from)) else { return };
        peer.key = Some((id, key));
        let role = peer.hello.as_ref().map(|h| h.role);
        if f.registry.may_attest(f.me)
            && f.registry.key_of(id).is_none()
            && let Some(role) = role
        {
            let key = MemberKey { member: id, name: from.clone(), role, key };
            self.submit(now, Statement::Vouch(key));
        }
    }

    // ----- what this member says ---------------------------------------------------------

    /// Sends a signed statement to the leader.
    pub(super) fn submit(&mut self, now: Now, statement: Statement) {
        if let Some(signed) = self.sign(statement) {
            let command = Command::Signed { statements: vec![signed], note: String::new() };
            self.internal_command(now, command);
        }
    }

    pub(super) fn queue_release(&mut self, session: SessionId, ticket: TicketId, term: Term) {
        self.signing.releases.insert((session, ticket), term);
    }

    /// A few releases leave at once. More wait for the next window and share signatures, so that
    /// thousands of them leave time for renewals.
    pub(super) fn run_releases(&mut self, now: Now) {
        while let Some(&(session, _)) = self.signing.releases.keys().next() {
            let Signing { window, releases, .. } = &mut self.signing;
            if now.voter >= window.0 {
                *window = (now.voter + limits::RELEASE_WINDOW, 0);
            }
            if window.1 == limits::SIGNATURES_PER_WINDOW {
                return;
            }
            window.1 += 1;
            let next = || {
                releases
                    .first_entry()
                    .filter(|e| e.key().0 == session)
                    .map(|e| (e.key().1, e.remove()))
            };
            let tickets = std::iter::from_fn(next).take(limits::MAX_RELEASES).collect();
            self.submit(now, Statement::Release { session, tickets });
        }
    }

    /// Signs an operator's confirmation for the ended sessions that wait for it.
    pub(super) fn signed_command(&self, command: Command) -> Command {
        let Command::ConfirmDown { site, proof, note } = &command else { return command };
        let open =
            |s: &SessionId| self.registry().is_some_and(|d| d.open_sessions().any(|o| o.0 == *s));
        let ended = self.lost_sessions(site).into_iter().filter(|s| !open(s));
        // Sessions that still wait come first, in case there are more than one command takes.
        let mut ended: Vec<SessionId> = ended.collect();
        let state = |s: &SessionId| Some(self.registry()?.session(*s)?.state);
        ended.sort_by_key(|s| state(s) == Some(SessionState::Expired(*proof)));
        ended.truncate(limits::MAX_STATEMENTS);
        let down = |session| self.sign(Statement::Down { session, proof: *proof });
        let statements: Vec<Signed> = ended.into_iter().filter_map(down).collect();
        if statements.is_empty() {
            return command;
        }
        Command::Signed { statements, note: note.clone() }
    }

    pub(super) fn vote_message(&self, vote: FenceVote) -> Message {
        let plain = Message::FenceReply { target: vote.target, vote: Some(vote), wait: None };
        self.sign(Statement::Vote(vote)).map_or(plain, Message::Signed)
    }

    /// Signs what a fence device of this site has confirmed,
    /// and gives it to the failover controller.
    pub(super) fn own_device_proof(&mut self, session: SessionId) {
        let signed = self.sign(Statement::Down { session, proof: Proof::Fenced });
        if let Some(f) = &mut self.formed {
            f.failover.device_proof(session);
            if let Some(signed) = signed {
                f.failover.keep(signed, &f.registry);
            }
        }
    }

    /// Asks for a vote. A proof of power-off travels with the signature of the site that got it.
    pub(super) fn ask_for_vote(
        &mut self,
        voter: MemberId,
        target: FenceTarget,
        device_proof: bool,
    ) {
        let Some(name) = self.name_of(voter) else { return };
        let signed = self.failover().filter(|_| device_proof).and_then(|s| s.signed_proof(target));
        let plain = Message::FenceRequest { target, device_proof };
        self.send(&name, Lane::Stream, signed.cloned().map_or(plain, Message::Signed), false);
    }

    // ----- what others say ---------------------------------------------------------------

    /// A signed vote, or a signed proof of power-off, which also asks for a vote.
    pub(super) fn signed_message(
        &mut self,
        now: Now,
        from: &MemberName,
        id: MemberId,
        signed: Signed,
    ) {
        let Some(f) = &mut self.formed else { return };
        if !f.registry.verifies(&*self.signing.scheme, &signed) {
            return;
        }
        match signed.statement {
            Statement::Vote(vote) => {
                f.failover.keep(signed, &f.registry);
                self.fence_reply(now, id, vote.target, Some(vote), None);
            }
            Statement::Down { session, .. } => {
                f.failover.keep(signed, &f.registry);
                self.fence_request(now, from, id, FenceTarget::Session(session), true);
            }
            _ => {}
        }
    }

    /// At the leader: adds the signatures that the failover controller's operations rest on.
    pub(super) fn with_signatures(&self, mut ops: Vec<Op>) -> Vec<Op> {
        let Some(f) = &self.formed else { return ops };
        let mut signed = Vec::new();
        for op in &ops {
            match op {
                Op::Expire { votes, .. } | Op::ExpireTicket { votes, .. } => {
                    signed.extend(votes.iter().filter_map(|vote| {
                        if vote.voter == f.me {
                            self.sign(Statement::Vote(*vote))
                        } else {
                            f.failover.signed_vote(vote).cloned()
                        }
                    }));
                }
                Op::ConfirmDown { session, .. } => {
                    signed.extend(f.failover.signed_proof(FenceTarget::Session(*session)).cloned());
                }
                _ => {}
            }
        }
        ops.extend(signed.into_iter().map(Box::new).map(Op::Signed));
        ops
    }

    /// At the leader: the operations that signed statements ask for, then the statements.
    pub(super) fn signed_ops(
        &self,
        now: Now,
        statements: Vec<Signed>,
        note: &str,
    ) -> Result<Vec<Op>, Refusal> {
        let mut ops = Vec::new();
        for signed in &statements {
            let registry = self.registry().filter(|d| d.verifies(&*self.signing.scheme, signed));
            let Some(signer) = registry.and_then(|d| d.key_of(signed.by)) else {
                let next = "tierce status at that site shows its alarms";
                return Err(refuse(RefusalCode::Invalid, "the signature is not valid", next));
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
                        ops.extend(self.successor(now, ticket, term));
                    }
                }
                Statement::Down { session, proof } => {
                    ops.push(Op::ConfirmDown { session, proof, note: note.to_owned() });
                }
                Statement::Vouch(ref key) => ops.push(Op::AddKey(key.clone())),
                Statement::Vote(_) => {}
            }
        }
        ops.extend(statements.into_iter().map(Box::new).map(Op::Signed));
        Ok(ops)
    }

    /// At the leader: refuses what the members would refuse, so that nobody can make an honest
    /// leader look like a forger. `signed_ops` has verified the statements.
    pub(super) fn authorized(&self, ops: Vec<Op>) -> Result<Vec<Op>, Refusal> {
        let signed: Vec<&Signed> = ops.iter().filter_map(Op::signed).collect();
        let what = match ops.iter().find_map(|op| self.registry()?.authorize(op, &signed).err()) {
            None => return Ok(ops),
            Some(Denied::Stale(why)) => why.to_string(),
            Some(Denied::Forged(what)) => format!("{what} needs a site's signature"),
        };
        let next = "ask again at a site when tierce status there shows that the session has ended";
        Err(refuse(RefusalCode::NotNow, what, next))
    }
}
