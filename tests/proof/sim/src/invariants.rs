//! Checks the members' output: a voter never promises a session after sending a fence vote for it,
//! even across restarts (R2, R3), and services start only under the granted term (R18).

use std::collections::BTreeSet;

use tierce_ticket::entry::FenceTarget;
use tierce_ticket::holder::HolderCommand;
use tierce_ticket::ids::StoreId;
use tierce_ticket::message::{Message, RenewVerdict};
use tierce_ticket::registry::Registry;
use tierce_ticket::registry::Ticket;
use tierce_ticket::signature::{SignedStatement, Statement};

/// The fence votes that have been sent. They are keyed by the voter's store, because a vote binds
/// the voter across restarts until that store is replaced.
#[derive(Debug, Default)]
pub struct SentFenceVotes {
    votes: BTreeSet<(StoreId, FenceTarget)>,
}

impl SentFenceVotes {
    /// Panics if `message` promises a session that the voter with this `store` has voted to fence.
    pub fn record_vote_or_verify_promise(&mut self, store: StoreId, message: &Message) {
        match message {
            Message::Signed(SignedStatement { statement: Statement::Vote(vote), .. }) => {
                self.votes.insert((store, vote.target));
            }
            Message::RenewResponse(response) => {
                let target = FenceTarget::Session(response.session);
                let promised = matches!(response.verdict, RenewVerdict::Promised { .. });
                assert!(
                    !promised || !self.votes.contains(&(store, target)),
                    "R3: session {} is promised by a voter that has fenced it",
                    response.session
                );
            }
            _ => {}
        }
    }
}

/// R18: a command to run a ticket must match the holder and term in the member's own registry.
pub fn assert_run_matches_grant(member: &str, command: &HolderCommand, registry: &Registry) {
    let HolderCommand::Run { ticket, term } = command else { return };
    let granted = registry.ticket(*ticket).and_then(Ticket::holder);
    let is_granted =
        granted.is_some_and(|grant| grant.site.as_str() == member && grant.term == *term);
    assert!(
        is_granted,
        "R18: {member} is told to run ticket {ticket} under term {term} without a grant"
    );
}
