//! Checks liveness as reachability: without further faults, a leader emerges and commits its whole
//! log everywhere. One schedule is enough to prove reachability.

use tierce_ticket::ids::MemberId;
use tierce_ticket::ledger::LedgerMessage;

use super::action::{Action, apply_action};
use super::scope::{BudgetedAction, Scope};
use super::state::LedgerCluster;

/// Guards against an endless exchange of messages. A change of leader needs far fewer.
const MAX_DELIVERIES_PER_ROUND: usize = 400;

/// True if a fault-free schedule makes all voters commit the whole log of one leader.
pub fn can_regain_leader(scope: &Scope, start: &LedgerCluster) -> bool {
    let scope = synchronous_scope(scope);
    let mut cluster =
        LedgerCluster { remaining_budget: [u8::MAX; BudgetedAction::COUNT], ..start.clone() };
    cluster = run_until_quiescent(&scope, cluster);
    for i in (0..cluster.nodes.len()).cycle().take(2 * cluster.nodes.len()) {
        if has_converged(&cluster) {
            return true;
        }
        if let Some(next) = apply_action(&scope, &cluster, &Action::ElectionTimeout(i), None) {
            cluster = run_until_quiescent(&scope, next);
        }
    }
    has_converged(&cluster)
}

pub fn elect_first_node(scope: &Scope, cluster: LedgerCluster) -> LedgerCluster {
    let scope = synchronous_scope(scope);
    let cluster = LedgerCluster { remaining_budget: [1; BudgetedAction::COUNT], ..cluster };
    let campaigning =
        apply_action(&scope, &cluster, &Action::ElectionTimeout(0), None).unwrap_or(cluster);
    LedgerCluster { coverage_bits: 0, ..run_until_quiescent(&scope, campaigning) }
}

fn synchronous_scope(scope: &Scope) -> Scope {
    Scope { syncs_immediately: true, delivers_pre_votes_separately: false, ..scope.clone() }
}

fn has_converged(cluster: &LedgerCluster) -> bool {
    let leaders = cluster.nodes.iter().filter(|n| n.ledger.leader() == Some(n.id));
    let Some(leader) = leaders.max_by_key(|n| n.ledger.raft_term()) else { return false };
    let last = leader.ledger.last_index();
    let voters = leader.ledger.configuration().0.voter_ids();
    let is_caught_up = |id: &MemberId| {
        let ledger = &cluster.nodes[id.0 as usize - 1].ledger;
        ledger.commit_index() == last && ledger.raft_term() == leader.ledger.raft_term()
    };
    leader.ledger.commit_index() == last && voters.iter().all(is_caught_up)
}

/// Syncs all records and delivers all messages, including two rounds of heartbeats.
fn run_until_quiescent(scope: &Scope, mut cluster: LedgerCluster) -> LedgerCluster {
    for send_heartbeat in [false, true, true] {
        for i in 0..cluster.nodes.len() {
            while !cluster.nodes[i].unsynced_records.is_empty() && cluster.violation.is_none() {
                cluster =
                    apply_action(scope, &cluster, &Action::SyncRecord(i), None).unwrap_or(cluster);
            }
            if send_heartbeat && cluster.is_leader(i) {
                cluster =
                    apply_action(scope, &cluster, &Action::Heartbeat(i), None).unwrap_or(cluster);
            }
        }
        for _ in 0..MAX_DELIVERIES_PER_ROUND {
            let Some(first) = cluster.messages_in_flight.first() else { break };
            let is_vote_request = matches!(first.message, LedgerMessage::RequestVote { .. });
            match apply_action(
                scope,
                &cluster,
                &Action::Deliver { index: 0, after_timeout: is_vote_request },
                None,
            ) {
                Some(next) => cluster = next,
                None => {
                    cluster.messages_in_flight.remove(0);
                }
            }
        }
    }
    cluster
}
