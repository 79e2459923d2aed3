//! Formats counterexamples of the ledger model, with one line per action.

use std::fmt::Write as _;

use tierce_ticket::ids::LogIndex;
use tierce_ticket::ledger::LedgerRole;

use super::action::Action;
use super::state::LedgerCluster;

/// Shows each node's role, Raft term, log, commit index and unsynced records on one line.
pub fn format_state(cluster: &LedgerCluster) -> String {
    let mut line = String::new();
    for node in &cluster.nodes {
        let ledger = &node.ledger;
        let role = match ledger.role() {
            LedgerRole::Follower => "follows",
            LedgerRole::PreCandidate => "pre-candidate",
            LedgerRole::Candidate => "campaigns",
            LedgerRole::Leader => "LEADS",
        };
        let _ = write!(line, "{}{{{role} b{} ", node.id, ledger.raft_term());
        if let Some(snapshot) = ledger.snapshot() {
            let _ = write!(line, "[..{}] ", snapshot.last_index);
        }
        for e in ledger.entries_between(LogIndex(2), ledger.last_index()) {
            let _ = write!(line, "{}@{} ", e.index, e.raft_term);
        }
        let _ = write!(line, "c{}", ledger.commit_index());
        if !node.unsynced_records.is_empty() {
            let _ = write!(line, " unsynced {}", node.unsynced_records.len());
        }
        line.push_str("} ");
    }
    line.trim_end().to_owned()
}

/// `cluster` is the state before the action.
pub fn format_action(cluster: &LedgerCluster, action: &Action) -> String {
    match action {
        Action::Deliver { index, after_timeout } => {
            let late = if *after_timeout { ", after a timeout" } else { "" };
            let envelope = &cluster.messages_in_flight[*index];
            format!("{} to {}: {}{late}", envelope.from, envelope.to, envelope.message)
        }
        Action::Duplicate(index) => {
            let envelope = &cluster.messages_in_flight[*index];
            format!("{} to {}, duplicated: {}", envelope.from, envelope.to, envelope.message)
        }
        Action::Crash(i, surviving) => {
            format!("{} crashes, {surviving} unsynced records survive", cluster.nodes[*i].id)
        }
        Action::ElectionTimeout(i) => format!("election timeout at {}", cluster.nodes[*i].id),
        Action::Heartbeat(i) => format!("heartbeat of {}", cluster.nodes[*i].id),
        Action::SyncRecord(i) => format!("a record of {} becomes durable", cluster.nodes[*i].id),
        Action::Propose(i) => format!("{} proposes", cluster.nodes[*i].id),
        Action::Read(i) => format!("a read is asked of {}", cluster.nodes[*i].id),
        Action::CatchUp(i) => format!("{} asks for entries", cluster.nodes[*i].id),
        Action::Compact(i) => format!("{} takes a snapshot", cluster.nodes[*i].id),
        Action::ChangeVoters(i) => format!("{} changes the voters", cluster.nodes[*i].id),
    }
}

pub fn format_trace(path: &[(LedgerCluster, Option<Action>)]) -> String {
    let mut out = String::new();
    for (cluster, action) in path {
        let description =
            action.as_ref().map_or_else(|| "END".to_owned(), |a| format_action(cluster, a));
        let _ = writeln!(out, "{description:<64}  {}", format_state(cluster));
    }
    out
}
