//! Assigns a group's members in order. The group gets the node of its first assigned member.

use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;

impl Placer<'_, '_> {
    pub(super) fn assign_group(
        &mut self,
        group: RscIx,
        prefer: Option<NodeIx>,
        stop_if_fail: bool,
    ) -> Option<NodeIx> {
        if let Some(parent) = self.rscs[group].parent
            && !self.placement[parent].is_being_assigned
        {
            self.assign_resource(parent, prefer, stop_if_fail);
        }
        if !self.placement[group].is_undecided {
            return self.placement[group].assigned_node;
        }
        if self.placement[group].is_being_assigned {
            return None;
        }
        self.placement[group].is_being_assigned = true;
        let members = self.rscs[group].children.clone();
        let mut first_node = None;
        for member in &members {
            let node = self.assign_resource(*member, prefer, stop_if_fail);
            if first_node.is_none() {
                first_node = node;
            }
            if let Some(node) = node
                && !self.placement[group].member_nodes.contains(&node)
            {
                self.placement[group].member_nodes.push(node);
            }
        }
        let next_role = members.first().map(|m| self.placement[*m].next_role);
        let placement = &mut self.placement[group];
        placement.next_role = next_role.unwrap_or(placement.next_role);
        placement.assigned_node = first_node;
        placement.is_being_assigned = false;
        placement.is_undecided = false;
        first_node
    }
}
