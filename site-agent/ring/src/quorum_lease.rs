//! Why two rings are never quorate at one time.
//!
//! A node that is cut off does not know it at once: it goes on believing in its ring. So a belief
//! has an end, and the others wait for it:
//!
//! - **BELIEF** A node takes its ring for quorate until `belief` after it passed the token on the
//!   visit before last. That the token came back proves that all members were there since.
//! - **BOUND** A vote counts in one ring at a time. Whoever has the token visit it is bound to all
//!   members of that ring for `bound`, which is longer. Its vote counts in a ring without some of
//!   them only when that time is over, or they have said that they no longer believe.
//!
//! Two quorate rings share a member, by the rules of votes; its vote is free in the second one only
//! when nobody outside believes in the first. No clock is compared with another, only their pace.
//! (`two_node`, `last_man_standing` and lists of tie breakers give this up; they are for sites with
//! fencing.)
//!
//! A node may lend its belief (`Ring::lend`) to a process that would not hear of its end in time;
//! then it says that it no longer believes only when that time is over.
//!
//! While the next ring is being formed the belief in the last one goes on, as long as the members
//! of the new one would be quorate themselves: the same argument holds, for the token of a ring
//! that is being formed binds votes too. So a change that leaves a majority in place is one event.

use std::collections::BTreeMap;

use crate::ids::{NodeId, NodeSet, Time};
use crate::settings::Timing;
use crate::wire::Row;

/// What this node believes, and to whom its vote is bound.
#[derive(Debug, Default)]
pub(crate) struct QuorumLease {
    /// The last view said that its ring is quorate, and nothing has ended that yet.
    belief: Option<Time>,
    /// To whom the vote is bound: by a ring of which number at most, and until when.
    bound: BTreeMap<NodeId, (u64, Time)>,
}

impl QuorumLease {
    /// A node that starts does not know what it did before.
    pub(crate) fn new(nodes: &NodeSet, kept: u64, now: Time, timing: Timing) -> Self {
        let until = now + timing.bound();
        let bound = if kept == 0 { NodeSet::new() } else { nodes.clone() };
        Self { belief: None, bound: bound.into_iter().map(|n| (n, (kept, until))).collect() }
    }

    pub(crate) fn until(&self) -> Option<Time> {
        self.belief
    }

    /// The token is here. `passed` is when it was passed on the last time, in the same ring.
    pub(crate) fn visit(
        &mut self,
        now: Time,
        (ring, members): (u64, &[NodeId]),
        passed: Option<Time>,
        quorate: bool,
        timing: Timing,
    ) {
        for m in members {
            self.bound.insert(*m, (ring, now + timing.bound()));
        }
        if let (Some(belief), Some(passed)) = (&mut self.belief, passed)
            && quorate
        {
            *belief = (*belief).max(passed + timing.belief());
        }
    }

    /// The ring is quorate, and all members were there at `proven`.
    /// False when that is too long ago.
    pub(crate) fn believe(&mut self, now: Time, proven: Time, timing: Timing) -> bool {
        let until = proven + timing.belief();
        self.belief = Some(self.belief.map_or(until, |b| b.max(until))).filter(|b| *b > now);
        self.belief.is_some()
    }

    /// Whether there was a belief to end.
    pub(crate) fn disbelieve(&mut self) -> bool {
        self.belief.take().is_some()
    }

    /// Whether the vote may count in a ring of these members.
    pub(crate) fn free(
        &mut self,
        now: Time,
        members: &[NodeId],
        rows: &BTreeMap<NodeId, Row>,
    ) -> bool {
        self.bound.retain(|_, (_, until)| *until > now);
        self.bound.iter().all(|(n, (ring, _))| {
            members.contains(n) || rows.get(n).is_some_and(|r| r.free >= *ring)
        })
    }
}
