//! The quorum lease, which ensures that two rings are never quorate at the same time.
//!
//! A node that is cut off does not notice at once, and still believes that its ring is quorate. So
//! that belief is a lease, and the other nodes wait until it has ended:
//!
//! - **BELIEF** When the token returns, a node treats its ring as quorate for
//!   `Timing::quorum_lease_duration`, counted from when it last passed the token on. The token's
//!   return proves that all members were still present after that moment.
//! - **BOUND** A vote counts in one ring at a time. Each visit of the token binds a node to all
//!   members of that ring for `Timing::vote_binding_duration`, which is longer than the lease. Its
//!   vote counts in a ring without some of them only after that time, or after they have given up
//!   their lease.
//!
//! Two quorate rings always share a member, because both need a majority. That member's vote counts
//! in the second ring only when no node outside that ring still has a lease on the first. This
//! requires clocks that run at similar rates, but not synchronized ones. `two_node`,
//! `last_man_standing` and lists of tie breakers give up this guarantee, so they are for sites with
//! fencing.
//!
//! A node may lend its lease (`Ring::lend_quorum_lease`) to another process. That process might not
//! learn of an early release in time, so the node then keeps the lease until it expires.
//!
//! While the next ring is forming, the lease on the previous one continues, provided that the
//! members of the new ring would be quorate by themselves. That is safe because the token of a
//! forming ring also binds votes. So if a majority remains, the application sees one new view and
//! no loss of quorum in between.

use std::collections::BTreeMap;

use crate::ids::{NodeId, NodeSet, Time};
use crate::settings::Timing;
use crate::wire::NodeReport;

/// This node's quorum lease, and the nodes to which its vote is bound.
#[derive(Debug, Default)]
pub(crate) struct QuorumLease {
    /// `None` while this node does not consider its ring quorate.
    deadline: Option<Time>,
    vote_bindings: BTreeMap<NodeId, VoteBinding>,
}

/// While a binding lasts, the peer may count this node's vote in the ring `ring_seq`.
#[derive(Clone, Copy, Debug)]
struct VoteBinding {
    ring_seq: u64,
    expires_at: Time,
}

impl QuorumLease {
    /// A restarted node has forgotten its bindings, so its vote starts out bound to all `nodes`. On
    /// the very first start (`persisted_seq` is zero), the vote is free.
    pub(crate) fn new(nodes: &NodeSet, persisted_seq: u64, now: Time, timing: Timing) -> Self {
        let binding = VoteBinding {
            ring_seq: persisted_seq,
            expires_at: now + timing.vote_binding_duration(),
        };
        let bound = if persisted_seq == 0 { NodeSet::new() } else { nodes.clone() };
        Self { deadline: None, vote_bindings: bound.into_iter().map(|n| (n, binding)).collect() }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Binds the vote to `members` and, if `quorate`, extends an existing lease. `forwarded_at` is
    /// when this node last forwarded the token of the same ring.
    pub(crate) fn bind_vote_and_extend_lease(
        &mut self,
        now: Time,
        (ring, members): (u64, &[NodeId]),
        forwarded_at: Option<Time>,
        quorate: bool,
        timing: Timing,
    ) {
        for m in members {
            self.vote_bindings.insert(
                *m,
                VoteBinding { ring_seq: ring, expires_at: now + timing.vote_binding_duration() },
            );
        }
        if let (Some(deadline), Some(forwarded_at)) = (&mut self.deadline, forwarded_at)
            && quorate
        {
            *deadline = (*deadline).max(forwarded_at + timing.quorum_lease_duration());
        }
    }

    /// Counts the lease from `confirmed_at`, a time at which all members of the quorate ring were
    /// known to be present. Returns false if the resulting lease has already expired at `now`.
    pub(crate) fn start_or_extend(
        &mut self,
        now: Time,
        confirmed_at: Time,
        timing: Timing,
    ) -> bool {
        let until = confirmed_at + timing.quorum_lease_duration();
        self.deadline = Some(self.deadline.map_or(until, |b| b.max(until))).filter(|b| *b > now);
        self.deadline.is_some()
    }

    /// Returns whether a lease was held.
    pub(crate) fn release(&mut self) -> bool {
        self.deadline.take().is_some()
    }

    /// True if every node to which the vote is bound is among `members` or has released its lease.
    /// Also drops expired bindings.
    pub(crate) fn may_vote_count_in_ring(
        &mut self,
        now: Time,
        members: &[NodeId],
        reports: &BTreeMap<NodeId, NodeReport>,
    ) -> bool {
        self.vote_bindings.retain(|_, binding| binding.expires_at > now);
        self.vote_bindings.iter().all(|(n, binding)| {
            members.contains(n)
                || reports
                    .get(n)
                    .is_some_and(|r| r.lease_released_up_to_ring_seq >= binding.ring_seq)
        })
    }
}
