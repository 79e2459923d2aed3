//! Site-wide exclusive locks, built on the ring's process groups.
//!
//! A claim joins the lock's group, and wins if it is the only member at that point. It then holds
//! the lock while it keeps renewing a lease, which is derived from the node's quorum lease.
//! [`wire`] defines the protocol between a node and the processes that use its locks.

#![forbid(unsafe_code)]

pub mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tierce_ring::{GroupMember, GroupName, GroupView, Input, NodeId, RingId};

use crate::wire::{LockHolder, LockName};

/// Identifies one attempt to take a lock. It doubles as the process number in the lock's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimId(u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimState {
    AwaitingGroupJoin,
    /// The claim was the only member of the lock's group when it joined in the given ring. It gets
    /// its first lease from `LockTable::renew_claim`.
    Won(RingId),
    /// The lease ends at this instant of `CLOCK_BOOTTIME`.
    Held(Duration),
    Lost,
}

#[derive(Debug)]
pub struct LockTable {
    local_id: NodeId,
    /// The members of each group, in the order in which this node saw them join.
    members_by_group: BTreeMap<GroupName, Vec<GroupMember>>,
    claims: BTreeMap<ClaimId, (GroupName, ClaimState)>,
    last_claim_id: u32,
    pending_ring_inputs: VecDeque<Input>,
}

fn group_name_for_lock(kind: &str, name: &LockName) -> GroupName {
    GroupName::new(&format!("{kind}/{name}")).expect("a lock's name leaves room for the kind")
}

impl LockTable {
    /// After a restart of the node, the caller must first wait until all lock leases granted before
    /// the restart have expired, because the new table does not know of them.
    pub fn new(local_id: NodeId) -> Self {
        let (groups, claims, ring_inputs) = Default::default();
        Self {
            local_id,
            members_by_group: groups,
            claims,
            last_claim_id: 0,
            pending_ring_inputs: ring_inputs,
        }
    }

    pub fn poll_ring_input(&mut self) -> Option<Input> {
        self.pending_ring_inputs.pop_front()
    }

    /// Returns `None`, without involving the ring, if the lock is known to be taken.
    pub fn try_claim(&mut self, name: &LockName) -> Option<ClaimId> {
        let group = group_name_for_lock("lock", name);
        if self.members_by_group.contains_key(&group) {
            return None;
        }
        self.last_claim_id = self.last_claim_id.wrapping_add(1);
        self.claims
            .insert(ClaimId(self.last_claim_id), (group.clone(), ClaimState::AwaitingGroupJoin));
        self.pending_ring_inputs.push_back(Input::JoinGroup { group, process: self.last_claim_id });
        Some(ClaimId(self.last_claim_id))
    }

    /// Ends a claim. Its process must have stopped using the lock.
    pub fn release(&mut self, claim: ClaimId) {
        if let Some((group, _)) = self.claims.remove(&claim) {
            self.pending_ring_inputs.push_back(Input::LeaveGroup { group, process: claim.0 });
        }
    }

    /// Decides pending claims: a claim wins only if it is alone in its group when its join is
    /// delivered. Views must be passed in the order in which the ring emits them.
    pub fn handle_group_view(&mut self, view: &GroupView) {
        let mut members = self.members_by_group.remove(&view.group).unwrap_or_default();
        members.retain(|member| view.members.contains(member));
        for member in &view.members {
            if !members.contains(member) {
                members.push(*member);
            }
        }
        for (claim, (group, state)) in &mut self.claims {
            let member = GroupMember { node: self.local_id, process: claim.0 };
            if *group == view.group
                && *state == ClaimState::AwaitingGroupJoin
                && members.contains(&member)
            {
                *state =
                    if members.len() == 1 { ClaimState::Won(view.ring) } else { ClaimState::Lost };
            }
        }
        if !members.is_empty() {
            self.members_by_group.insert(view.group.clone(), members);
        }
    }

    /// True until the ring has delivered the claim's join.
    pub fn is_pending(&self, claim: ClaimId) -> bool {
        matches!(self.claims.get(&claim), Some((_, ClaimState::AwaitingGroupJoin)))
    }

    /// Returns the end of the claim's lease, or `None` if the claim is lost for good.
    ///
    /// `lent` must be the result of a `Ring::lend_quorum_lease` call made after the ring delivered
    /// the claim's join. `now` must be read after that call.
    pub fn renew_claim(
        &mut self,
        claim: ClaimId,
        now: Duration,
        lent: Option<(RingId, Duration)>,
    ) -> Option<Duration> {
        let (_, state) = self.claims.get_mut(&claim)?;
        let until = match (*state, lent) {
            (ClaimState::Won(won), Some((ring, until))) if ring == won => Some(until),
            (ClaimState::Held(end), _) if now < end => Some(lent.map_or(end, |(_, until)| until)),
            _ => None,
        };
        *state = until.map_or(ClaimState::Lost, ClaimState::Held);
        until
    }

    /// Publishes this node's number in the application that uses the lock, such as its CTDB node
    /// number. If `present` is false, withdraws the number.
    pub fn publish_or_withdraw_app_node_number(
        &mut self,
        name: &LockName,
        number: u32,
        present: bool,
    ) {
        let (group, process) = (group_name_for_lock("user", name), number);
        self.pending_ring_inputs.push_back(if present {
            Input::JoinGroup { group, process }
        } else {
            Input::LeaveGroup { group, process }
        });
    }

    /// Returns the oldest claim on the lock, which counts as the holder because no other claim can
    /// win until it is released. Returns `None` if the lock has no claims.
    pub fn holder(&self, name: &LockName) -> Option<LockHolder> {
        let member = self.members_by_group.get(&group_name_for_lock("lock", name))?.first()?;
        let mut users =
            self.members_by_group.get(&group_name_for_lock("user", name)).into_iter().flatten();
        let number = users.find(|user| user.node == member.node).map(|user| user.process);
        Some(LockHolder { node: member.node.0, claim_id: member.process, published_number: number })
    }
}
