//! Commits decisions, either instantly to one global log or through the members' real ledgers.
//!
//! With real ledgers, each member applies the entries that its own ledger has committed. The global
//! log then only caches the resulting registries. The property HIST checks that all members commit
//! the same entries.

use std::sync::Arc;

use tierce_ticket::entry::EntryPayload;
use tierce_ticket::ledger::LedgerRole;

use crate::action::Action;
use crate::ledger::state::LedgerCluster;
use crate::mutant::Mutant;
use crate::scope::{BudgetedAction, Scope};
use crate::world::World;

impl World {
    /// Counts the entries that member `i` knows to be committed. The member may have applied fewer.
    pub fn committed_entries_known_to(&self, i: usize) -> usize {
        let known = self.ledgers.as_ref().map(|cluster| cluster.nodes[i].applied_index.0 as usize);
        known.map_or(self.log.len(), |n| n.min(self.log.len()))
    }

    /// True if member `i` may append an entry without exceeding `max_log` entries. With real
    /// ledgers, it must be a leader whose entries are all committed. Allowing several uncommitted
    /// decisions would add no new order of decisions.
    pub fn may_append_decision(&self, i: usize, max_log: usize) -> bool {
        match &self.ledgers {
            None => self.log.len() < max_log,
            Some(cluster) => {
                let end = cluster.nodes[i].ledger.last_index().0 as usize;
                cluster.is_established_leader(i)
                    && !cluster.has_uncommitted_entries(i)
                    && end < max_log
            }
        }
    }

    /// Returns `None` if the ledger of member `i` does not accept the proposal.
    pub fn propose_at_member(
        &mut self,
        scope: &Scope,
        i: usize,
        payload: EntryPayload,
        mutant: Option<Mutant>,
    ) -> Option<()> {
        let Some(cluster) = &mut self.ledgers else {
            self.commit_entry(scope, payload, mutant);
            return Some(());
        };
        let EntryPayload::Batch(ops) = payload else { return None };
        Arc::make_mut(cluster).propose(i, ops, mutant)?;
        self.apply_committed_entries(scope, mutant);
        Some(())
    }

    /// Copies newly committed entries to the global log, and lets each member apply those it knows.
    pub fn apply_committed_entries(&mut self, scope: &Scope, mutant: Option<Mutant>) {
        let Some(cluster) = &self.ledgers else { return };
        let history = Arc::clone(&cluster.history);
        for committed in history.committed.iter().skip(self.log.len()) {
            self.commit_entry(scope, committed.entry.payload.clone(), mutant);
        }
        for i in 0..self.members.len() {
            self.apply_known_commits_at(scope, i, mutant);
        }
    }

    /// Returns `None` if the election fails or the exchange changes nothing.
    pub fn apply_ledger_action(
        &mut self,
        scope: &Scope,
        action: &Action,
        mutant: Option<Mutant>,
    ) -> Option<()> {
        let cluster = Arc::make_mut(self.ledgers.as_mut()?);
        cluster.coverage_bits = 0;
        match *action {
            Action::Elect(i, voter) => {
                self.remaining_budget[BudgetedAction::Elect as usize] -= 1;
                cluster.run_election(i, &[voter], mutant);
                if cluster.nodes[i].ledger.role() != LedgerRole::Leader
                    && cluster.violation.is_none()
                {
                    return None;
                }
            }
            Action::Replicate(leader, follower) => {
                let before = [cluster.nodes[leader].digest(), cluster.nodes[follower].digest()];
                cluster.replicate_to(leader, follower, mutant);
                if before == [cluster.nodes[leader].digest(), cluster.nodes[follower].digest()] {
                    return None;
                }
            }
            _ => return None,
        }
        self.apply_committed_entries(scope, mutant);
        Some(())
    }

    /// The member's applied index falls back to the commit index in its journal.
    pub fn restart_ledger(&mut self, i: usize, mutant: Option<Mutant>) {
        if let Some(cluster) = &mut self.ledgers {
            let cluster = Arc::make_mut(cluster);
            cluster.restart_node(i, mutant);
            let applied = cluster.nodes[i].applied_index.0 as usize;
            self.member_mut(i).applied_entry_count = applied;
        }
    }

    /// Called with each fence vote (R3). Without a durable commit index, a restarted voter could
    /// fall back to a registry from before the fenced session was opened, and promise that
    /// session's predecessor again.
    pub fn persist_commit_index(&mut self, i: usize) {
        if let Some(cluster) = &mut self.ledgers {
            let n = Arc::make_mut(cluster).node_mut(i);
            let commit = n.ledger.commit_index();
            Arc::make_mut(&mut n.durable_state).hard_state.commit_hint = commit;
            n.update_digest();
        }
    }

    /// True if no leader is active and the election budget is spent.
    pub fn is_permanently_leaderless(&self) -> bool {
        let leads =
            |cluster: &LedgerCluster, i: usize| cluster.is_leader(i) && self.members[i].is_active();
        self.ledgers.as_ref().is_some_and(|cluster| {
            let has_no_leader = !(0..self.members.len()).any(|i| leads(cluster, i));
            has_no_leader && self.remaining_budget[BudgetedAction::Elect as usize] == 0
        })
    }

    pub fn push_ledger_actions(&self, scope: &Scope, actions: &mut Vec<Action>) {
        let Some(cluster) = &self.ledgers else { return };
        let is_active = |i: &usize| self.members[*i].is_active();
        for i in (0..self.members.len()).filter(is_active) {
            let may_lead = self.remaining_budget[BudgetedAction::Elect as usize] > 0
                && scope.electable_members.contains(&i);
            for k in (0..self.members.len()).filter(|k| *k != i && is_active(k)) {
                if cluster.is_leader(i) && is_out_of_sync(cluster, i, k) {
                    actions.push(Action::Replicate(i, k));
                } else if may_lead && !cluster.is_leader(i) && !cluster.is_leader(k) {
                    actions.push(Action::Elect(i, k));
                }
            }
        }
    }
}

fn is_out_of_sync(cluster: &LedgerCluster, leader: usize, other: usize) -> bool {
    let (leader_ledger, other_ledger) =
        (&cluster.nodes[leader].ledger, &cluster.nodes[other].ledger);
    (leader_ledger.raft_term(), leader_ledger.last_index(), leader_ledger.commit_index())
        != (other_ledger.raft_term(), other_ledger.last_index(), other_ledger.commit_index())
        || other_ledger.leader() != Some(cluster.nodes[leader].id)
}
