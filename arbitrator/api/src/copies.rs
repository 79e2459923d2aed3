//! Views of the copies of a ticket's data.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_ticket::data::{
    Certainty, LogAmount, Loss, Maintenance, ReplicationState, StoreHealth, Unit,
};
use tierce_ticket::ids::{CopyName, SessionId};

use crate::states::CopyState;

/// One site's copy of a ticket's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyView {
    /// `SITE`, or `SITE.NODE` at a site with several nodes.
    pub site: String,
    pub state: CopyState,
    pub health: StoreHealth,
    pub maintenance: Maintenance,
    /// The copy is receiving another copy's log.
    pub streaming: bool,
    /// Applies to `lag`, `diverged_amount` and `loss`.
    pub unit: Unit,
    /// The distance to the primary, according to the last reports of both copies.
    #[serde(rename = "behind")]
    pub lag: Option<u64>,
    /// The writes that this copy has and the primary lacks.
    #[serde(rename = "own")]
    pub diverged_amount: Option<u64>,
    /// The amount that a failover to this copy would lose now. In the unit `time`, it is the Unix
    /// time in seconds at which the loss begins, or 0 for no loss.
    pub loss: Option<u64>,
    #[serde(rename = "certainty")]
    pub loss_certainty: Option<Certainty>,
    /// Explains `state` to operators.
    pub detail: String,
}

impl CopyView {
    /// `None` unless both the amount and its certainty are known.
    pub fn failover_loss(&self) -> Option<Loss> {
        let amount = match (self.unit, self.loss?) {
            (Unit::Time, start @ 1..) => LogAmount::since(start),
            (unit, count) => unit.amount(count),
        };
        Some(Loss { amount, certainty: self.loss_certainty? })
    }

    /// Leaves the view unchanged if the loss has no known start.
    pub fn set_failover_loss(&mut self, Loss { amount, certainty }: Loss) {
        let value = match (amount.unit, amount.start_time()) {
            (_, Some(start)) => start.as_second().unsigned_abs().max(1),
            (Unit::Time, None) if amount.count > 0 => return,
            _ => amount.count,
        };
        (self.loss, self.loss_certainty) = (Some(value), Some(certainty));
    }
}

/// A member's view of a ticket's data. Only the agents of the same site read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFacts {
    /// The ledger index at the time of reading.
    pub applied_index: u64,
    /// What the ledger records about the replication of the ticket's data.
    pub data: ReplicationState,
    pub session: SessionId,
    /// The copies at the sites that may hold the ticket.
    pub copies: Vec<CopyName>,
    /// The subset of `copies` whose sites have a session.
    pub live_copies: Vec<CopyName>,
    pub is_moving: bool,
    /// The cluster's promise time (T in docs/explanation/protocol.md).
    pub lease: Duration,
    /// Changes when a copy's task must react at once, for example to a new holder or primary.
    pub state_hash: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_has_the_start_of_a_loss_in_time() {
        for (amount, expected) in [
            (Unit::Time.amount(0), Some(0)),
            (LogAmount::since(1_893_456_000), Some(1_893_456_000)),
            (Unit::Time.amount(u64::MAX), None),
            (Unit::Bytes.amount(7), Some(7)),
        ] {
            let loss = Loss { amount, certainty: Certainty::Bound };
            let mut view = CopyView { unit: amount.unit, ..CopyView::default() };
            view.set_failover_loss(loss);
            assert_eq!((view.loss, view.failover_loss()), (expected, expected.map(|_| loss)));
        }
    }
}
