//! Process groups. Every member of a ring has the same view of them.
//!
//! Joining and leaving are messages in the ring's order. When the ring changes, every member
//! announces its own processes again. So a process that is gone cannot stay in a group.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, RingId};
use crate::io::{GroupMember, GroupName, GroupView};
use crate::limits::MAX_LOCAL_GROUP_MEMBERS;

#[derive(Debug, Default)]
pub(crate) struct ProcessGroups {
    members: BTreeMap<GroupName, BTreeSet<GroupMember>>,
    /// This node's processes in each group. Unlike `members`, it already reflects the joins and
    /// leaves that the ring has not delivered yet.
    local_members: BTreeMap<GroupName, BTreeSet<u32>>,
}

impl ProcessGroups {
    /// Returns false if a join would exceed `MAX_LOCAL_GROUP_MEMBERS`.
    pub(crate) fn record_local_join_or_leave(
        &mut self,
        group: &GroupName,
        process: u32,
        is_join: bool,
    ) -> bool {
        if is_join {
            let count: usize = self.local_members.values().map(BTreeSet::len).sum();
            if count >= MAX_LOCAL_GROUP_MEMBERS {
                return false;
            }
            self.local_members.entry(group.clone()).or_default().insert(process);
        } else if let Some(processes) = self.local_members.get_mut(group) {
            processes.remove(&process);
            if processes.is_empty() {
                self.local_members.remove(group);
            }
        }
        true
    }

    /// This node announces these memberships whenever a ring forms.
    pub(crate) fn local_memberships(&self) -> BTreeMap<GroupName, Vec<u32>> {
        self.local_members.iter().map(|(g, p)| (g.clone(), p.iter().copied().collect())).collect()
    }

    pub(crate) fn has_member_on(&self, group: &GroupName, node: NodeId) -> bool {
        self.members.get(group).is_some_and(|s| s.iter().any(|s| s.node == node))
    }

    /// Call this when the ring delivers the change. Returns `None` if the group is unchanged.
    pub(crate) fn apply_join_or_leave(
        &mut self,
        ring: RingId,
        group: GroupName,
        member: GroupMember,
        is_join: bool,
    ) -> Option<GroupView> {
        let mut members = self.members.get(&group).cloned().unwrap_or_default();
        if is_join { members.insert(member) } else { members.remove(&member) }.then_some(())?;
        self.set_members(ring, group, members)
    }

    /// Adopts the memberships announced for a new ring. Returns a view for each group that changed.
    pub(crate) fn replace_all_memberships(
        &mut self,
        ring: RingId,
        announced: &BTreeMap<GroupName, BTreeSet<GroupMember>>,
    ) -> Vec<GroupView> {
        let names: BTreeSet<GroupName> =
            self.members.keys().chain(announced.keys()).cloned().collect();
        let new = |g: GroupName| (announced.get(&g).cloned().unwrap_or_default(), g);
        names.into_iter().map(new).filter_map(|(s, g)| self.set_members(ring, g, s)).collect()
    }

    fn set_members(
        &mut self,
        ring: RingId,
        group: GroupName,
        current: BTreeSet<GroupMember>,
    ) -> Option<GroupView> {
        let before = self.members.remove(&group).unwrap_or_default();
        let (joined, left): (Vec<_>, Vec<_>) = (
            current.difference(&before).copied().collect(),
            before.difference(&current).copied().collect(),
        );
        let members = current.iter().copied().collect();
        if !current.is_empty() {
            self.members.insert(group.clone(), current);
        }
        let changed = !(joined.is_empty() && left.is_empty());
        changed.then_some(GroupView { group, ring, members, joined, left })
    }
}
