//! Makes the status and the guard's records agree about deleted resources.

use tierce_cib::views::orphans::configured_primitive_ids;
use tierce_cib::xml::Element;
use tierce_coordinator::Role;
use tierce_scheduler::history::{GuardedOrphan, StatusChange};
use tierce_scheduler::strip_instance_number;

use super::{NodeTask, read_clock};
use crate::findings::find_node_state;
use crate::guard::GuardHandle;

impl NodeTask {
    /// A release finds a deleted resource only by its history. A crash of all node processes erases
    /// that, but not the guard's records.
    pub(super) fn restore_orphan_histories(&mut self) {
        // Without quorum, the CIB may be too old to know the resource.
        let is_quorate = self.ring_view.as_ref().is_some_and(|view| view.quorum.quorate);
        if !is_quorate || self.node.role() == Role::Joining {
            return;
        }
        let (cib, node) = (self.node.cib(), &self.settings.node);
        let (configured, mut changes) = (configured_primitive_ids(cib), Vec::new());
        let store = self.action_executor.executor.record_store();
        for rsc in self.running_resources.resource_ids() {
            let mut elements =
                find_node_state(cib, node).into_iter().flat_map(Element::descendants);
            if configured.contains(strip_instance_number(&rsc))
                || elements.any(|e| e.name() == "lrm_resource" && e.id() == Some(rsc.as_str()))
            {
                continue;
            }
            let records = [false, true].map(|promoted| store.get(&rsc, promoted).ok().flatten());
            let tickets: Vec<String> =
                records.iter().flatten().flat_map(|record| &record.tickets).cloned().collect();
            if !tickets.is_empty()
                && let Some(record) = records.into_iter().flatten().next()
            {
                changes.push(StatusChange::RestoreOrphan(Box::new(GuardedOrphan {
                    node: node.clone(),
                    rsc,
                    agent: record.agent,
                    tickets,
                    stop_timeout: record.stop_timeout,
                    timestamp: read_clock().wall.epoch_seconds(),
                })));
            }
        }
        if !changes.is_empty() {
            self.submit_status_changes(changes);
        }
    }

    /// Otherwise the guard would repeat the failed stop at the end of the lease, and then take its
    /// last resort.
    pub(super) fn forget_stopped_orphan(&mut self, rsc: &str) {
        let id = strip_instance_number(rsc);
        if configured_primitive_ids(self.node.cib()).contains(id) {
            return;
        }
        let reason = match self.action_executor.executor.forget_stopped_resource(rsc) {
            Ok(true) => {
                self.running_resources.remove(rsc);
                self.guard.iter_mut().for_each(GuardHandle::disarm_unused_tickets);
                return;
            }
            Ok(false) => "its cgroup still has processes, or its record is unreadable".to_owned(),
            Err(error) => error.to_string(),
        };
        self.raise_alarm(format!("{rsc} stays under the guard despite its cleanup: {reason}"));
        self.restore_orphan_histories();
    }
}
