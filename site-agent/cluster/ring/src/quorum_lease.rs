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
//! requires clocks that run at similar rates, but not synchronized ones. `two_node` gives up this
//! guarantee, so it is for sites with fencing.
//!
//! Members have different token timeouts while a change of the profile rolls through a site. Each
//! binds its vote by its own timeout, and counts its lease by the shortest one in the ring.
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

    /// `timing` is this node's own, which is at least as long as that of any ring that it was in.
    pub(crate) fn bind_vote(
        &mut self,
        now: Time,
        ring_seq: u64,
        members: &[NodeId],
        timing: Timing,
    ) {
        let binding = VoteBinding { ring_seq, expires_at: now + timing.vote_binding_duration() };
        self.vote_bindings.extend(members.iter().map(|member| (*member, binding)));
    }

    /// Extends an existing lease from `confirmed_at`, if given. Shortens a lease that began before
    /// a member with a shorter token timeout joined.
    pub(crate) fn renew(&mut self, now: Time, confirmed_at: Option<Time>, timing: Timing) {
        let duration = timing.quorum_lease_duration();
        self.deadline = self.deadline.map(|deadline| {
            confirmed_at.map_or(deadline, |at| deadline.max(at + duration)).min(now + duration)
        });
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
