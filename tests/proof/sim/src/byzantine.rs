//! Simulates one malicious member, which sends messages on behalf of others (R20) and forges
//! entries while it leads (R21). All invariants must still hold.

use tierce_tests::random::Random;
use tierce_ticket::command::Command;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{FenceTarget, FenceVote, Proof};
use tierce_ticket::ids::{
    ClusterId, Incarnation, MemberId, RenewalSeq, RequestId, SessionId, TicketId,
};
use tierce_ticket::member::{Input, Member};
use tierce_ticket::message::{Envelope, Message, Readiness, RenewRequest};
use tierce_ticket::registry::ActiveGrant;
use tierce_ticket::registry::Ticket;
use tierce_ticket::signature::{Signature, Statement};

use crate::World;
use crate::plan::{Fault, FaultPlan, SimConfig, TICKET_NAMES};

const FORGERIES_PER_PLAN_ENTRY: usize = 4;

/// Picks one malicious node from the seed, and adds its forgeries at random times in `plan`.
pub fn add_byzantine_faults(seed: u64, config: &SimConfig, mut plan: FaultPlan) -> FaultPlan {
    let node_count = (config.site_count + config.arbitrator_count) as u64;
    let mut rng = Random::new(seed ^ 0x11E5);
    let (liar, end) = (rng.below(node_count) as usize, plan.last().map_or(0, |(at, _)| *at));
    for _ in 0..FORGERIES_PER_PLAN_ENTRY * plan.len() {
        let to = (liar + 1 + rng.below(node_count - 1) as usize) % node_count as usize;
        plan.push((rng.below(end + 1), Fault::ForgeMessageOrEntry { liar, to }));
    }
    plan.sort_by_key(|(at, _)| *at);
    plan
}

impl World {
    /// Makes node `liar` send a forged message to node `to`. If `liar` is the leader, it usually
    /// appends a forged entry instead. Returns `false` if nothing was forged.
    pub(crate) fn inject_forgery(&mut self, liar: usize, to: usize) -> bool {
        let Some((cluster, liar_id)) =
            self.nodes[liar].member.as_ref().and_then(Member::cluster_and_member_id)
        else {
            return false;
        };
        if self.nodes[liar].member.as_ref().is_some_and(Member::is_ready_leader)
            && self.rng.chance_percent(70)
        {
            let ticket = TicketId(1 + self.rng.below(TICKET_NAMES.len() as u64) as u32);
            if let Some(mut entries) = self.forged_takeover_entries(liar, ticket) {
                let ops = entries.swap_remove(self.rng.below(entries.len() as u64) as usize);
                return self.append_forged_entry(liar, ops);
            }
        }
        let Some(message) = self.random_forged_message(liar, liar_id) else { return false };
        let claimed_id = if self.rng.chance_percent(20) {
            MemberId(1 + self.rng.below(9) as u32)
        } else {
            liar_id
        };
        let cluster = if self.rng.chance_percent(5) { ClusterId::default() } else { cluster };
        let from = self.nodes[liar].name.clone();
        // The forged message carries store counters of zero. If it carried inflated ones, the
        // liar's real store would later look rolled back (R5b), and the liar would only exclude
        // itself.
        let age = StoreProgress { open_count: 0, record_count: 0 };
        self.step_member(
            to,
            Input::Received {
                from,
                envelope: Envelope {
                    cluster,
                    from: claimed_id,
                    age,
                    age_signature: Signature::default(),
                    message,
                },
            },
        );
        true
    }

    /// Builds a message that attacks another site's ticket or session. The liar never casts a fence
    /// vote under its own ID. With three voters, one premature vote can complete a majority against
    /// a live session, and the protocol does not defend against that.
    fn random_forged_message(&mut self, liar: usize, liar_id: MemberId) -> Option<Message> {
        let ticket = TicketId(1 + self.rng.below(TICKET_NAMES.len() as u64) as u32);
        let liar_name = self.nodes[liar].name.clone();
        let registry =
            self.nodes.iter().find_map(|n| n.member.as_ref().and_then(Member::registry))?;
        let ActiveGrant { session, site, term } =
            registry.ticket(ticket).and_then(Ticket::holder)?;
        if *site == liar_name {
            return None;
        }
        let victim = registry.configuration().member_id(site)?;
        let voter = MemberId(1 + self.rng.below(5) as u32);
        let (signer, kind) =
            (if self.rng.chance_percent(50) { liar_id } else { victim }, self.rng.below(7));
        let command = |claimed_signer, statement| {
            let statements = vec![self.sign_as(liar, claimed_signer, statement)];
            let command = Command::Signed { statements, note: String::new() };
            Message::Command { request: RequestId(1), command }
        };
        let target = FenceTarget::Session(session);
        Some(match kind {
            0 => command(signer, Statement::Release { session, tickets: vec![(ticket, term)] }),
            1 => command(signer, Statement::Close(session)),
            2 => {
                let incarnation = Incarnation([7; 16]);
                let previous = registry.last_session_opened_by(victim);
                command(
                    victim,
                    Statement::Open { incarnation, supersedes: Some(session), previous },
                )
            }
            3 => Message::Renew(RenewRequest { session, seq: RenewalSeq(1) }),
            4 if voter == liar_id => return None,
            4 => {
                let vote = FenceVote { voter, target, basis: Proof::Lapsed };
                Message::Signed(self.sign_as(liar, voter, Statement::Vote(vote)))
            }
            5 => Message::Renew(RenewRequest {
                session: SessionId(session.0 + 1),
                seq: RenewalSeq(1),
            }),
            _ => Message::Readiness(Readiness { session, ..Readiness::default() }),
        })
    }
}
