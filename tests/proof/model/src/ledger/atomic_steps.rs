//! Coarse ledger steps for the scopes that run the ticket protocol on real ledgers.
//!
//! A whole election is one step. So is a leader's exchange with one follower, including the sync,
//! the response and the new commit index. Either may happen between any members at any time. The
//! ledger's own scopes cover messages in flight, partial exchanges and unsynced journals.

use std::sync::Arc;

use tierce_ticket::entry::{Entry, Op};
use tierce_ticket::ids::{LogIndex, MemberId, RaftTerm};
use tierce_ticket::ledger::{DurableLedger, HardState, LedgerMessage};

use super::envelope::Envelope;
use super::history::CommittedEntry;
use super::node::{HEARTBEAT_INTERVAL, MAX_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT};
use super::scope::Scope;
use super::state::LedgerCluster;
use crate::mutant::Mutant;

/// Guards against an endless exchange of messages. A correct step needs far fewer.
const MAX_MESSAGES_PER_STEP: usize = 100;

/// Writes are durable at once, and all messages are queued so that `deliver_between` can filter
/// them.
const ATOMIC_STEP_SCOPE: Scope =
    Scope { syncs_immediately: true, delivers_pre_votes_separately: true, ..Scope::EMPTY };

impl LedgerCluster {
    /// Builds a cluster in which all members have committed `entries`, and node `leader` has been
    /// elected.
    pub fn with_leader(entries: &[Entry], members: usize, leader: usize) -> Self {
        let mut committed: Vec<CommittedEntry> = Vec::new();
        for e in entries {
            committed.push(CommittedEntry::new(committed.last(), e, e.raft_term));
        }
        let hard = HardState {
            raft_term: RaftTerm(1),
            voted_for: Some(MemberId(1)),
            commit_hint: LogIndex(entries.len() as u64),
        };
        let disk = DurableLedger {
            hard_state: hard,
            entries: entries.to_vec(),
            ..DurableLedger::default()
        };
        let mut cluster = Self::new(vec![disk; members], committed);
        let others: Vec<usize> = (0..members).filter(|i| *i != leader).collect();
        cluster.run_election(leader, &others, None);
        // The first pass commits the leader's entry, and the second announces the commit.
        for to in others.iter().chain(&others) {
            cluster.replicate_to(leader, *to, None);
        }
        cluster.coverage_bits = 0;
        cluster
    }

    /// True once the leader has committed an entry of its own Raft term, and so all earlier ones.
    pub fn is_established_leader(&self, i: usize) -> bool {
        let ledger = &self.nodes[i].ledger;
        self.is_leader(i) && ledger.raft_term_at(ledger.commit_index()) == Some(ledger.raft_term())
    }

    pub fn has_uncommitted_entries(&self, i: usize) -> bool {
        let ledger = &self.nodes[i].ledger;
        ledger.last_index() > ledger.commit_index()
    }

    /// Node `i` campaigns, and reaches only `voters`, whose minimum election timeout has passed.
    pub fn run_election(&mut self, i: usize, voters: &[usize], mutant: Option<Mutant>) {
        self.step_node(&ATOMIC_STEP_SCOPE, i, mutant, |node| {
            node.advance_clock(MAX_ELECTION_TIMEOUT * 2);
            node.ledger.tick(node.clock);
        });
        self.deliver_between(i, voters, mutant, |m| !matches!(m, LedgerMessage::Append(_)));
    }

    /// Sends a heartbeat, then delivers messages between the two nodes until none is left.
    pub fn replicate_to(&mut self, leader: usize, follower: usize, mutant: Option<Mutant>) {
        self.step_node(&ATOMIC_STEP_SCOPE, leader, mutant, |node| {
            node.advance_clock(HEARTBEAT_INTERVAL);
            node.ledger.tick(node.clock);
        });
        self.deliver_between(leader, &[follower], mutant, |_| true);
    }

    /// Returns `None` if the ledger refuses the proposal. The resulting messages are dropped.
    pub fn propose(&mut self, i: usize, ops: Vec<Op>, mutant: Option<Mutant>) -> Option<()> {
        let mut accepted = false;
        self.step_node(&ATOMIC_STEP_SCOPE, i, mutant, |node| {
            accepted = node.ledger.propose(node.clock, 0, ops).is_ok();
        });
        self.messages_in_flight.clear();
        accepted.then_some(())
    }

    pub fn restart_node(&mut self, i: usize, mutant: Option<Mutant>) {
        if let Some(node) = self.nodes[i].recover_from_crash(0, mutant) {
            self.step_node(&ATOMIC_STEP_SCOPE, i, mutant, |old| *old = node);
        }
    }

    /// Delivers messages between `initiator` and `others` until none is left. Drops the messages on
    /// all other links, and those that `is_allowed` rejects.
    fn deliver_between(
        &mut self,
        initiator: usize,
        others: &[usize],
        mutant: Option<Mutant>,
        is_allowed: impl Fn(&LedgerMessage) -> bool,
    ) {
        let is_initiator = |id: MemberId| id.0 as usize - 1 == initiator;
        let is_other = |id: MemberId| others.contains(&(id.0 as usize - 1));
        for _ in 0..MAX_MESSAGES_PER_STEP {
            let is_between = |m: &Envelope| {
                (is_initiator(m.from) && is_other(m.to)) || (is_other(m.from) && is_initiator(m.to))
            };
            self.messages_in_flight.retain(|m| is_between(m) && is_allowed(&m.message));
            if self.messages_in_flight.is_empty() || self.violation.is_some() {
                break;
            }
            let envelope = Arc::clone(&self.messages_in_flight.remove(0));
            let is_vote_request = matches!(
                envelope.message,
                LedgerMessage::PreVote { .. } | LedgerMessage::RequestVote { .. }
            );
            self.step_node(&ATOMIC_STEP_SCOPE, envelope.to.0 as usize - 1, mutant, |node| {
                if is_vote_request {
                    node.advance_clock(MIN_ELECTION_TIMEOUT);
                }
                node.ledger.receive(node.clock, envelope.from, envelope.message.clone());
            });
        }
        self.messages_in_flight.clear();
    }
}
