//! The state of the ledger model: nodes, messages in flight, history and remaining budgets.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tierce_ticket::ids::MemberId;
use tierce_ticket::ledger::{DurableLedger, LedgerRole};
use tierce_ticket::time::VoterTime;

use crate::digest::new_deterministic_hasher;

use super::envelope::Envelope;
use super::history::{CommittedEntry, CoverageEvent, GlobalHistory, Violation};
use super::node::Node;
use super::scope::BudgetedAction;

#[derive(Clone)]
pub struct LedgerCluster {
    pub nodes: Vec<Arc<Node>>,
    /// Equal messages are stored only once. Repeated delivery is modelled by the `Duplicate`
    /// action.
    pub messages_in_flight: Vec<Arc<Envelope>>,
    pub history: Arc<GlobalHistory>,
    /// Indexed by `BudgetedAction`.
    pub remaining_budget: [u8; BudgetedAction::COUNT],
    pub voter_change_count: u8,
    /// One bit per `CoverageEvent` of the last step. Not part of the digest.
    pub coverage_bits: u32,
    pub violation: Option<Violation>,
}

impl LedgerCluster {
    /// Starts one node from each journal, with ids from 1.
    pub fn new(disks: Vec<DurableLedger>, committed: Vec<CommittedEntry>) -> Self {
        let clock = VoterTime::from_nanos(1_000_000_000_000);
        let mut cluster = Self {
            nodes: Vec::new(),
            messages_in_flight: Vec::new(),
            history: Arc::new(GlobalHistory { committed, ..GlobalHistory::default() }),
            remaining_budget: [0; BudgetedAction::COUNT],
            voter_change_count: 0,
            coverage_bits: 0,
            violation: None,
        };
        for (disk, id) in disks.into_iter().zip(1..) {
            cluster.nodes.push(Arc::new(Node::new(MemberId(id), clock, Arc::new(disk))));
        }
        for i in 0..cluster.nodes.len() {
            // The outbox can be discarded, because a starting node sends nothing.
            cluster.drain_effects(i, true, None, &mut VecDeque::new());
            cluster.node_mut(i).update_digest();
        }
        cluster
    }

    /// Clones the node if other states share it.
    pub fn node_mut(&mut self, i: usize) -> &mut Node {
        Arc::make_mut(&mut self.nodes[i])
    }
    pub fn mark_coverage(&mut self, event: CoverageEvent) {
        self.coverage_bits |= 1 << event as u32;
    }
    /// Returns whether `event` occurred in the step that led to this state.
    pub fn has_coverage(&self, event: CoverageEvent) -> bool {
        self.coverage_bits & (1 << event as u32) != 0
    }
    /// Saturates at 0, because the `liveness` module applies actions without checking their
    /// budgets.
    pub(super) fn spend_budget(&mut self, action: BudgetedAction) {
        let remaining = &mut self.remaining_budget[action as usize];
        *remaining = remaining.saturating_sub(1);
    }

    pub fn is_leader(&self, i: usize) -> bool {
        self.nodes[i].ledger.role() == LedgerRole::Leader
    }

    /// States with equal digests are treated as identical.
    pub fn digest(&self) -> u64 {
        let mut hasher = new_deterministic_hasher();
        for node in &self.nodes {
            node.digest().hash(&mut hasher);
        }
        self.messages_in_flight
            .iter()
            .fold(0_u64, |s, m| s.wrapping_add(m.digest))
            .hash(&mut hasher);
        self.history
            .committed
            .iter()
            .for_each(|f| (f.prefix_digest, f.commit_term).hash(&mut hasher));
        (&self.history.leaders_by_term, &self.history.min_index_by_pending_read).hash(&mut hasher);
        (self.remaining_budget, self.voter_change_count, self.violation).hash(&mut hasher);
        hasher.finish()
    }
}

impl Hash for LedgerCluster {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest().hash(state);
    }
}
impl PartialEq for LedgerCluster {
    fn eq(&self, other: &Self) -> bool {
        self.digest() == other.digest()
    }
}
impl fmt::Debug for LedgerCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::trace::format_state(self))
    }
}
