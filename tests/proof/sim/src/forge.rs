//! Simulates a leader that forges entries, using only its own key (R21).
//!
//! The real `Member` code cannot be made to forge anything. So the leader appends a placeholder
//! entry without effect, and the simulated network replaces it with the forgery on the way to the
//! followers. If they accept the forgery, their registries differ from the leader's. That violates
//! the invariant that all members apply the same entries (HIST), and the run fails.

use tierce_ticket::command::Command;
use tierce_ticket::entry::{EntryPayload, FenceTarget, FenceVote, Op, Proof, SiteState};
use tierce_ticket::ids::{Incarnation, MemberId, TicketId};
use tierce_ticket::ledger::LedgerMessage;
use tierce_ticket::member::Member;
use tierce_ticket::message::{Envelope, Message};
use tierce_ticket::registry::ActiveGrant;
use tierce_ticket::signature::{
    MemberKey, SignatureScheme as _, SignedStatement, SimulatedSignatureScheme, Statement,
};

use crate::{World, member_name};

const FORGERY_PLACEHOLDER_SITE: &str = "nobody";

impl World {
    /// The signature is valid only if `claimed_signer` is the member on `key_node`.
    pub(crate) fn sign_as(
        &self,
        key_node: usize,
        claimed_signer: MemberId,
        statement: Statement,
    ) -> SignedStatement {
        let node = &self.nodes[key_node];
        let (cluster, _) = node
            .member
            .as_ref()
            .and_then(Member::cluster_and_member_id)
            .expect("the cluster is founded");
        SignedStatement::new(
            &SimulatedSignatureScheme(node.disk.store_id),
            cluster,
            claimed_signer,
            statement,
        )
    }

    pub(crate) fn signed_op(
        &self,
        key_node: usize,
        claimed_signer: MemberId,
        statement: Statement,
    ) -> Op {
        Op::Signed(Box::new(self.sign_as(key_node, claimed_signer, statement)))
    }

    /// Builds alternative forged entries, each of which tries to take `ticket` from its holder.
    /// Returns `None` unless a member other than `forger` holds the ticket, and another session
    /// could receive it.
    pub(crate) fn forged_takeover_entries(
        &self,
        forger: usize,
        ticket: TicketId,
    ) -> Option<Vec<Vec<Op>>> {
        let member = self.nodes[forger].member.as_ref()?;
        let (registry, (_, forger_id)) = (member.registry()?, member.cluster_and_member_id()?);
        let ActiveGrant { session, site, term } = registry.ticket(ticket)?.holder()?;
        let victim = registry.configuration().member_id(site).filter(|id| *id != forger_id)?;
        let (to, _) = registry.open_sessions().find(|(id, _)| *id != session)?;
        let voters = registry.configuration().voter_ids();
        let target = FenceTarget::Session(session);
        let vote = |voter| FenceVote { voter, target, basis: Proof::Lapsed };
        let votes: Vec<FenceVote> = voters.iter().copied().map(vote).collect();
        let key = SimulatedSignatureScheme(self.nodes[forger].disk.store_id).public_key();
        let replaced_key = |id| Some(MemberKey { key, ..registry.member_key(id)?.clone() });
        let (incarnation, supersedes) = (Incarnation([7; 16]), Some(session));
        let open = Statement::Open {
            incarnation,
            supersedes,
            previous: registry.last_session_opened_by(victim),
        };
        let release = Statement::Release { session, tickets: vec![(ticket, term)] };
        let vote_statements = votes.iter().map(|v| (v.voter, Statement::Vote(*v))).collect();
        let attacks = [
            (Op::Release { ticket, session, term }, vec![(victim, release)]),
            (Op::CloseSession { session }, vec![(victim, Statement::Close(session))]),
            (Op::OpenSession { site: site.clone(), incarnation, supersedes }, vec![(victim, open)]),
            (Op::Expire { session, votes }, vote_statements),
            (
                Op::AddKey(replaced_key(victim)?),
                vec![(victim, Statement::Vouch(replaced_key(victim)?))],
            ),
        ];
        let mut entries = Vec::new();
        for (op, statements) in attacks {
            let ops = vec![op, Op::Grant { ticket, to, automatic: false }];
            // Try each attack in three forms: signed in the name of the required signers, signed in
            // the forger's own name, and unsigned.
            for signer_override in [None, Some(forger_id)] {
                let signed = statements.iter().map(|(signer, s)| {
                    self.signed_op(forger, signer_override.unwrap_or(*signer), s.clone())
                });
                entries.push(ops.iter().cloned().chain(signed).collect());
            }
            entries.push(ops);
        }
        Some(entries)
    }

    /// Returns `false` unless `forger` is a running leader that has applied its whole log.
    pub(crate) fn append_forged_entry(&mut self, forger: usize, ops: Vec<Op>) -> bool {
        let is_idle_leader = |m: &Member| {
            let ledger_and_registry = m.ledger().zip(m.registry());
            m.is_ready_leader()
                && ledger_and_registry.is_some_and(|(l, registry)| {
                    !l.is_transferring_leadership() && l.last_index() == registry.last_applied()
                })
        };
        let can_forge = self.nodes[forger].is_responsive()
            && self.nodes[forger].member.as_ref().is_some_and(is_idle_leader);
        if can_forge {
            let ledger = self.nodes[forger].member.as_ref().and_then(Member::ledger);
            let index = ledger.expect("the leader has a ledger").last_index().next();
            let note = self.forged_entries.len().to_string();
            self.forged_entries.push((index, ops));
            self.submit_command(
                forger,
                Command::DeclareSite {
                    site: member_name(FORGERY_PLACEHOLDER_SITE),
                    state: SiteState::Normal,
                    note,
                },
            );
        }
        can_forge
    }

    /// Returns a copy of `envelope` in which forged entries replace their placeholders. `None`
    /// means that the original can be sent.
    pub(crate) fn substitute_forgeries(&self, envelope: &Envelope) -> Option<Envelope> {
        let mut envelope = (!self.forged_entries.is_empty()).then(|| envelope.clone())?;
        let Message::Ledger(LedgerMessage::Append(append)) = &mut envelope.message else {
            return None;
        };
        for entry in &mut append.entries {
            if let EntryPayload::Batch(ops) = &mut entry.payload
                && let [Op::DeclareSite { site, note, .. }] = ops.as_slice()
                && site.as_str() == FORGERY_PLACEHOLDER_SITE
                && let Some((index, forged)) = self.forged_entries.get(note.parse::<usize>().ok()?)
                && *index == entry.index
            {
                ops.clone_from(forged);
            }
        }
        Some(envelope)
    }
}
