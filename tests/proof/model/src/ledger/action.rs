//! The actions and state transitions of the ledger model.

use std::sync::Arc;

use tierce_ticket::configuration::Configuration;
use tierce_ticket::entry::EntryPayload;
use tierce_ticket::ids::{LogIndex, MemberId};
use tierce_ticket::ledger::{LedgerMessage, LedgerRole, ReconfigureError};

use super::history::{CoverageEvent, Violation};
use super::node::{HEARTBEAT_INTERVAL, MAX_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT};
use super::scope::{BudgetedAction, MIN_VOTER_CHANGE_INTERVAL, Scope};
use super::state::LedgerCluster;
use crate::mutant::Mutant;
use crate::scope::VoterChange;

/// A `usize` is a node index unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Delivers the in-flight message at `index`. With `after_timeout`, the minimum election
    /// timeout passes first, so the receiver no longer considers its leader alive.
    Deliver {
        index: usize,
        after_timeout: bool,
    },
    /// Delivers the in-flight message with this index, and leaves a copy in flight.
    Duplicate(usize),
    /// The node campaigns if it is a follower, and steps down if it is a leader.
    ElectionTimeout(usize),
    Heartbeat(usize),
    /// The oldest unsynced record becomes durable.
    SyncRecord(usize),
    /// Crashes and restarts a node. The second field is the number of unsynced records that
    /// survive.
    Crash(usize, usize),
    Propose(usize),
    Read(usize),
    Compact(usize),
    /// A node with unsynced records asks for the entries after its commit index (S3).
    CatchUp(usize),
    /// A leader proposes the next step of `Scope::voter_changes`. If the previous change is too
    /// recent (R11), its clock advances first.
    ChangeVoters(usize),
}

/// Appends the actions that are possible in `cluster`. Appends none after a violation, so that the
/// search ends there.
pub fn collect_enabled_actions(scope: &Scope, cluster: &LedgerCluster, actions: &mut Vec<Action>) {
    if cluster.violation.is_some() {
        return;
    }
    let is_allowed = |f: BudgetedAction| cluster.remaining_budget[f as usize] > 0;
    for (index, m) in cluster.messages_in_flight.iter().enumerate() {
        actions.push(Action::Deliver { index, after_timeout: false });
        let to = &cluster.nodes[m.to.0 as usize - 1].ledger;
        let is_vote_request = matches!(
            m.message,
            LedgerMessage::PreVote { .. } | LedgerMessage::RequestVote { is_transfer: false, .. }
        );
        // Only a vote request is also tried after a timeout, because no other message depends on
        // the receiver's recent contact with a leader.
        if is_vote_request && to.role() == LedgerRole::Follower && to.leader().is_some() {
            actions.push(Action::Deliver { index, after_timeout: true });
        }
        if is_allowed(BudgetedAction::Duplicate) {
            actions.push(Action::Duplicate(index));
        }
    }
    for (i, node) in cluster.nodes.iter().enumerate() {
        if !node.unsynced_records.is_empty() {
            actions.push(Action::SyncRecord(i));
            if is_allowed(BudgetedAction::CatchUp) && scope.initiating_nodes.contains(&i) {
                actions.push(Action::CatchUp(i));
            }
        }
        if scope.initiating_nodes.contains(&i) {
            push_node_actions(scope, cluster, i, actions);
        }
    }
}

fn push_node_actions(scope: &Scope, cluster: &LedgerCluster, i: usize, actions: &mut Vec<Action>) {
    let node = &cluster.nodes[i];
    let is_allowed = |f: BudgetedAction| cluster.remaining_budget[f as usize] > 0;
    if is_allowed(BudgetedAction::ElectionTimeout) {
        actions.push(Action::ElectionTimeout(i));
    }
    if is_allowed(BudgetedAction::Crash) {
        actions
            .extend((0..=node.unsynced_records.len()).map(|surviving| Action::Crash(i, surviving)));
    }
    let covered = node.ledger.snapshot().map_or(LogIndex(0), |s| s.last_index);
    if is_allowed(BudgetedAction::Compact) && node.ledger.commit_index() > covered.max(LogIndex(1))
    {
        actions.push(Action::Compact(i));
    }
    if node.ledger.role() != LedgerRole::Leader {
        return;
    }
    if is_allowed(BudgetedAction::Heartbeat) {
        actions.push(Action::Heartbeat(i));
    }
    if is_allowed(BudgetedAction::Propose) {
        actions.push(Action::Propose(i));
    }
    if is_allowed(BudgetedAction::Read) {
        actions.push(Action::Read(i));
    }
    if usize::from(cluster.voter_change_count) <= scope.voter_changes.len()
        && next_planned_configuration(scope, cluster, i).is_some()
    {
        actions.push(Action::ChangeVoters(i));
    }
}

/// Returns the configuration after the step of `Scope::voter_changes` that starts from the voters
/// that node `i` knows. Returns `None` if no step is left.
fn next_planned_configuration(
    scope: &Scope,
    cluster: &LedgerCluster,
    i: usize,
) -> Option<Configuration> {
    let current = cluster.nodes[i].ledger.configuration().0;
    let mut voters: std::collections::BTreeSet<MemberId> = (1..=3).map(MemberId).collect();
    for step in scope.voter_changes {
        let found = current.voter_ids() == voters;
        let mut next = current.clone();
        match *step {
            VoterChange::Add(id) => {
                voters.insert(MemberId(id));
                next.voters.insert(MemberId(id), Scope::member_info(MemberId(id)));
                next.next_member_id = MemberId(next.next_member_id.0.max(id + 1));
            }
            VoterChange::Remove(id) => {
                voters.remove(&MemberId(id));
                next.voters.remove(&MemberId(id));
            }
        }
        if found {
            return Some(next);
        }
    }
    None
}

/// Returns the successor state, or `None` if the action has no effect.
pub fn apply_action(
    scope: &Scope,
    before: &LedgerCluster,
    action: &Action,
    mutant: Option<Mutant>,
) -> Option<LedgerCluster> {
    let mut cluster = before.clone();
    cluster.coverage_bits = 0;
    match *action {
        Action::Deliver { index, after_timeout } => {
            return deliver_message(scope, &cluster, index, after_timeout, mutant);
        }
        Action::Duplicate(index) => {
            cluster.remaining_budget[BudgetedAction::Duplicate as usize] -= 1;
            let envelope = Arc::clone(&cluster.messages_in_flight[index]);
            return deliver_message(scope, &cluster, index, false, mutant).map(|mut cluster| {
                cluster.messages_in_flight.push(envelope);
                cluster
            });
        }
        Action::SyncRecord(i) => {
            // Messages that waited for the record are sent in the same step.
            cluster.sync_oldest_record(i);
            cluster.step_node(scope, i, mutant, |_| {});
        }
        Action::ElectionTimeout(i) => {
            cluster.spend_budget(BudgetedAction::ElectionTimeout);
            cluster.step_node(scope, i, mutant, |node| {
                node.advance_clock(MAX_ELECTION_TIMEOUT * 2);
                node.ledger.tick(node.clock);
            });
        }
        Action::Heartbeat(i) => {
            cluster.spend_budget(BudgetedAction::Heartbeat);
            cluster.step_node(scope, i, mutant, |node| {
                node.advance_clock(HEARTBEAT_INTERVAL);
                node.ledger.tick(node.clock);
            });
        }
        Action::Crash(i, surviving) => crash_and_restart(scope, &mut cluster, i, surviving, mutant),
        Action::Propose(i) => {
            let mark = u64::from(cluster.remaining_budget[BudgetedAction::Propose as usize]);
            cluster.remaining_budget[BudgetedAction::Propose as usize] -= 1;
            let mut accepted = false;
            cluster.step_node(scope, i, mutant, |node| {
                accepted = node.ledger.propose(node.clock, mark, vec![]).is_ok();
            });
            accepted.then_some(())?;
        }
        Action::Read(i) => {
            let context = u64::from(cluster.remaining_budget[BudgetedAction::Read as usize]);
            cluster.remaining_budget[BudgetedAction::Read as usize] -= 1;
            let floor = LogIndex(cluster.history.committed.len() as u64);
            Arc::make_mut(&mut cluster.history).min_index_by_pending_read.insert(context, floor);
            cluster.step_node(scope, i, mutant, |node| {
                node.read_round += 1;
                let result = node.ledger.request_read(node.clock, context);
                debug_assert!(result.is_ok(), "only leaders are asked");
            });
        }
        Action::CatchUp(i) => {
            cluster.spend_budget(BudgetedAction::CatchUp);
            cluster.step_node(scope, i, mutant, |node| node.ledger.request_catch_up());
        }
        Action::Compact(i) => compact_log(scope, &mut cluster, i, mutant)?,
        Action::ChangeVoters(i) => propose_voter_change(scope, &mut cluster, i, mutant)?,
    }
    mark_coverage_if_entry_overwritten(before, &mut cluster);
    if count_committed_configurations(&cluster) >= 3 {
        cluster.mark_coverage(CoverageEvent::VotersChangedTwice);
    }
    Some(cluster)
}

/// Returns `None` if the message has no effect now. Delivering it would equal losing it, which
/// needs no state of its own, because a message may stay in flight for ever.
fn deliver_message(
    scope: &Scope,
    before: &LedgerCluster,
    index: usize,
    after_timeout: bool,
    mutant: Option<Mutant>,
) -> Option<LedgerCluster> {
    let mut cluster = before.clone();
    let envelope = cluster.messages_in_flight.swap_remove(index);
    let to = envelope.to.0 as usize - 1;
    cluster.step_node(scope, to, mutant, |node| {
        if after_timeout {
            node.advance_clock(MIN_ELECTION_TIMEOUT);
        }
        let message = envelope.delivered_message(node, mutant);
        node.ledger.receive(node.clock, envelope.from, message);
    });
    let is_unchanged = cluster.nodes[to].digest() == before.nodes[to].digest()
        && cluster.violation == before.violation
        && cluster.messages_in_flight.len() < before.messages_in_flight.len()
        && cluster
            .messages_in_flight
            .iter()
            .all(|m| before.messages_in_flight.iter().any(|b| Arc::ptr_eq(m, b)));
    if is_unchanged {
        return None;
    }
    mark_coverage_if_entry_overwritten(before, &mut cluster);
    if count_committed_configurations(&cluster) >= 3 {
        cluster.mark_coverage(CoverageEvent::VotersChangedTwice);
    }
    Some(cluster)
}

fn crash_and_restart(
    scope: &Scope,
    cluster: &mut LedgerCluster,
    i: usize,
    surviving: usize,
    mutant: Option<Mutant>,
) {
    cluster.remaining_budget[BudgetedAction::Crash as usize] -= 1;
    if surviving < cluster.nodes[i].unsynced_records.len() {
        cluster.mark_coverage(CoverageEvent::UnsyncedRecordsLost);
    }
    match cluster.nodes[i].recover_from_crash(surviving, mutant) {
        Some(node) => {
            cluster.step_node(scope, i, mutant, |old| *old = node);
            // Nodes that can no longer crash cannot lose records, so sync theirs now.
            for k in 0..cluster.nodes.len() {
                if !cluster.may_crash(scope, k)
                    && !cluster.nodes[k].unsynced_records.is_empty()
                    && cluster.violation.is_none()
                {
                    cluster.step_node(scope, k, mutant, |_| {});
                }
            }
        }
        None => cluster.violation = Some(Violation::JournalReplayFailed),
    }
}

fn compact_log(
    scope: &Scope,
    cluster: &mut LedgerCluster,
    i: usize,
    mutant: Option<Mutant>,
) -> Option<()> {
    cluster.remaining_budget[BudgetedAction::Compact as usize] -= 1;
    let upto = cluster.nodes[i].applied_index;
    let mut state_index = upto;
    if mutant == Some(Mutant::SnapshotMissesLastEntry) {
        state_index = state_index.prev();
    }
    let state = cluster.history.committed.get(state_index.0 as usize - 1)?.snapshot_state();
    cluster.step_node(scope, i, mutant, |node| node.ledger.compact(upto, state));
    cluster.mark_coverage(CoverageEvent::Compacted);
    Some(())
}

fn propose_voter_change(
    scope: &Scope,
    cluster: &mut LedgerCluster,
    i: usize,
    mutant: Option<Mutant>,
) -> Option<()> {
    let next = next_planned_configuration(scope, cluster, i)?;
    cluster.voter_change_count += 1;
    let wall_ms = u64::from(cluster.voter_change_count);
    let (mut accepted, mut was_too_soon) = (false, false);
    cluster.step_node(scope, i, mutant, |node| {
        let first = node.ledger.propose_configuration(node.clock, wall_ms, next.clone());
        was_too_soon = matches!(first, Err(ReconfigureError::TooSoon { .. }));
        accepted = first.is_ok();
        if was_too_soon {
            node.advance_clock(MIN_VOTER_CHANGE_INTERVAL);
            accepted = node.ledger.propose_configuration(node.clock, wall_ms, next).is_ok();
        }
    });
    if was_too_soon {
        cluster.mark_coverage(CoverageEvent::VoterChangeDelayed);
    }
    accepted.then_some(())
}

/// An entry counts as overwritten if the step has replaced it by one of a later Raft term.
fn mark_coverage_if_entry_overwritten(before: &LedgerCluster, cluster: &mut LedgerCluster) {
    let replaced = before.nodes.iter().zip(&cluster.nodes).any(|(b, node)| {
        let (old_ledger, new_ledger) = (&b.ledger, &node.ledger);
        !Arc::ptr_eq(b, node)
            && (1..=old_ledger.last_index().0.min(new_ledger.last_index().0)).map(LogIndex).any(
                |x| {
                    old_ledger
                        .raft_term_at(x)
                        .zip(new_ledger.raft_term_at(x))
                        .is_some_and(|(old, new)| old < new)
                },
            )
    });
    if replaced {
        cluster.mark_coverage(CoverageEvent::EntryOverwritten);
    }
}

fn count_committed_configurations(cluster: &LedgerCluster) -> usize {
    let is_configuration = |p: &EntryPayload| p.configuration().is_some();
    cluster.history.committed.iter().filter(|f| is_configuration(&f.entry.payload)).count()
}
