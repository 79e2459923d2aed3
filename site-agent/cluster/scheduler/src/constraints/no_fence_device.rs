//! Keeps every resource where it is if fencing is enabled but there is no fence device.
//!
//! The cluster could not prove that a lost resource has stopped, so it starts, promotes and moves
//! nothing. It stops nothing either, because it could not start it again. Pacemaker calls this
//! "resource start-up disabled". Probes and recurring monitors continue.
//!
//! A resource that has lost its ticket is the exception. It stops, along with every resource that
//! must stop before it. None of them starts elsewhere.

use crate::action::{OrderEndpoint, Task, flag};
use crate::arena::RscIx;
use crate::constraints::ConstraintBuilder;
use crate::model::{ResourceKind, Role};

impl ConstraintBuilder<'_, '_> {
    /// Makes all primitives unmanaged, except those that must stop for a lost ticket.
    pub(crate) fn unmanage_resources_if_no_fence_device(&mut self) {
        if !self.are_starts_disabled() {
            return;
        }
        let must_stop = self.resources_stopped_by_ticket_loss();
        for rsc in self.rscs.keys() {
            if self.rscs[rsc].kind != ResourceKind::Primitive || !self.status[rsc].managed {
                continue;
            }
            if !must_stop[rsc.0 as usize] {
                self.unmanage_for_missing_fence_device(rsc);
                continue;
            }
            let current_nodes = self.rscs[rsc].running_on.clone();
            for node in self.nodes.keys().filter(|node| !current_nodes.contains(node)) {
                self.ban_from_node(rsc, node, "__no_fencing__");
            }
        }
    }

    /// Indexed by resource position. Includes resources that must stop before one that lost its
    /// ticket.
    fn resources_stopped_by_ticket_loss(&self) -> Vec<bool> {
        let mut must_stop: Vec<bool> =
            self.rscs.keys().map(|rsc| self.runs_without_ticket(rsc)).collect();
        loop {
            let mut added = Vec::new();
            for order in &self.constraints.orders {
                let (
                    OrderEndpoint::Operation(first, Task::Stop, _),
                    OrderEndpoint::Operation(then, Task::Stop, _),
                ) = (order.first, order.then)
                else {
                    continue;
                };
                let mandatory =
                    order.flags & (flag::THEN_IMPLIES_FIRST | flag::FIRST_IMPLIES_THEN) != 0;
                if mandatory
                    && self.primitives_in(then).iter().any(|part| must_stop[part.0 as usize])
                {
                    added.extend(self.primitives_in(first));
                }
            }
            for rsc in self.rscs.keys().filter(|rsc| self.rscs[*rsc].kind == ResourceKind::Group) {
                // All later group members must stop first.
                let members = &self.rscs[rsc].children;
                if let Some(index) = members.iter().position(|m| must_stop[m.0 as usize]) {
                    added.extend(&members[index..]);
                }
            }
            added.retain(|part| !must_stop[part.0 as usize]);
            if added.is_empty() {
                return must_stop;
            }
            for part in added {
                must_stop[part.0 as usize] = true;
            }
        }
    }

    /// A ticket on standby counts as missing. A promoted-role ticket matters only while promoted.
    fn runs_without_ticket(&self, rsc: RscIx) -> bool {
        let resource = &self.rscs[rsc];
        if resource.kind != ResourceKind::Primitive || resource.running_on.is_empty() {
            return false;
        }
        std::iter::successors(Some(rsc), |ancestor| self.rscs[*ancestor].parent).any(|ancestor| {
            self.constraints[ancestor]
                .ticket_constraint_indexes
                .iter()
                .map(|position| &self.constraints.ticket_constraints[*position])
                .any(|constraint| {
                    let usable = self
                        .tickets
                        .get(constraint.ticket)
                        .is_some_and(|t| t.granted && !t.standby);
                    !usable
                        && (constraint.role != Some(Role::Promoted)
                            || resource.role == Role::Promoted)
                })
        })
    }
}
