//! Keeps the guard in sync with the configuration. A running resource that gains a ticket
//! constraint is *adopted*, which means that the guard starts to watch it. One that loses its
//! constraint is no longer watched.
//!
//! The set of running resources comes from this node's own operation results, because the CIB lags
//! behind and may still list a resource that has just stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tierce_containment::Lease;
use tierce_coordinator::Role;
use tierce_executor::ManagedUnit;
use tierce_executor::record::{ResourceRecord, ResourceRecordStore};
use tierce_scheduler::{
    ConfiguredResourceInfo, Operation, PreparedCluster, Task as OperationTask,
    strip_instance_number,
};

use super::{NodeTask, read_clock};
use crate::guard::{GuardHandle, kernel_enforced_lease};
use crate::limits::DISK_WRITE_RETRY_DELAY;
use crate::ticket_resources::resource_record_for_operation;

/// The resources that may be running on this node, with or without a ticket.
#[derive(Default)]
pub(super) struct RunningResources {
    /// The key is the resource id and whether the record is for the promoted role, which is
    /// recorded separately. Each record lists the tickets under which the guard watches the
    /// resource.
    records: BTreeMap<(String, bool), ResourceRecord>,
    /// The tickets that each resource needs, cached from the CIB. A configuration change resets
    /// this to `None`.
    pub(super) ticket_requirements: Option<BTreeMap<String, ConfiguredResourceInfo>>,
    /// When a failed attempt to put running resources under the guard may be repeated, on
    /// `CLOCK_BOOTTIME`.
    guard_sync_retry_at: Duration,
    /// The last attempt to put running resources under the guard failed, so the guard may not know
    /// all of them.
    guard_sync_failed: bool,
}

impl RunningResources {
    /// Restores the records that the previous node process wrote for resources under tickets. Other
    /// running resources are added later, when probes find them.
    pub(super) fn from_records(records: &ResourceRecordStore) -> Self {
        let under_tickets = records.list().0.into_iter().filter(|r| !r.tickets.is_empty());
        let all = under_tickets.map(|r| ((r.id.clone(), r.promoted), r)).collect();
        Self { records: all, ..Self::default() }
    }

    fn get_or_insert_record(
        &mut self,
        operation: &Operation,
        promoted: bool,
    ) -> &mut ResourceRecord {
        self.records.entry((operation.record.rsc.clone(), promoted)).or_insert_with(|| {
            ResourceRecord {
                promoted,
                tickets: Vec::new(),
                ..resource_record_for_operation(operation)
            }
        })
    }

    pub(super) fn resource_record_before_operation(&self, operation: &Operation) -> ResourceRecord {
        let record = resource_record_for_operation(operation);
        let sequence =
            self.records.get(&(record.id.clone(), record.promoted)).map_or(0, |r| r.start_sequence);
        ResourceRecord { active: record.promoted, start_sequence: sequence, ..record }
    }

    /// True if either the resource or its promoted role is recorded under a ticket.
    pub(super) fn is_guarded_under_ticket(&self, rsc: &str) -> bool {
        let mut records = self.records.range((rsc.to_owned(), false)..=(rsc.to_owned(), true));
        records.any(|(_, record)| !record.tickets.is_empty())
    }

    pub(super) fn is_promoted_without_ticket(&self, rsc: &str) -> bool {
        self.records.get(&(rsc.to_owned(), true)).is_some_and(|record| record.tickets.is_empty())
    }

    /// Counts a resource as running as soon as its start or promotion is scheduled. Its tickets are
    /// recorded only if `is_guarded`.
    pub(super) fn note_scheduled_operation(&mut self, operation: &Operation, is_guarded: bool) {
        let task = operation.record.task;
        if matches!(
            task,
            OperationTask::Start | OperationTask::Promote | OperationTask::MigrateFrom
        ) && !operation.reload
        {
            let entry = self.get_or_insert_record(operation, task == OperationTask::Promote);
            if is_guarded {
                *entry = resource_record_for_operation(operation);
            }
            entry.start_sequence = read_clock().monotonic.as_nanos().try_into().unwrap_or(u64::MAX);
        }
    }

    /// Updates the set of running resources from a finished operation, whose OCF exit code is `rc`.
    pub(super) fn note_operation_result(&mut self, operation: &Operation, rc: i32) {
        let rsc = &operation.record.rsc;
        match (operation.record.task, rc) {
            (OperationTask::Stop, 0) => self.remove(rsc),
            (OperationTask::Demote, 0) => drop(self.records.remove(&(rsc.clone(), true))),
            // OCF code 7 means "not running". A record with tickets is kept nevertheless, because
            // only a successful stop proves that the resource has ended.
            (OperationTask::Monitor, 7) => {
                self.records.retain(|key, entry| key.0 != *rsc || !entry.tickets.is_empty());
            }
            // These OCF codes mean "running" and "running, but degraded".
            (OperationTask::Monitor, 0 | 190) => _ = self.get_or_insert_record(operation, false),
            // These OCF codes mean "promoted", "promoted, but failed" and "promoted, but degraded".
            (OperationTask::Monitor, 8 | 9 | 191) => {
                self.get_or_insert_record(operation, false);
                self.get_or_insert_record(operation, true);
            }
            _ => {}
        }
    }

    /// Returns a record of the resource `id`, or of one of its clone instances (`id:N`).
    pub(super) fn find_record(&self, id: &str) -> Option<&ResourceRecord> {
        self.records.values().find(|record| strip_instance_number(&record.id) == id)
    }

    pub(super) fn resource_ids(&self) -> BTreeSet<String> {
        self.records.keys().map(|(rsc, _)| rsc.clone()).collect()
    }

    pub(super) fn remove(&mut self, rsc: &str) {
        self.records.retain(|key, _| key.0 != rsc);
    }
}

/// Returns the tickets under which the guard should watch a running resource. That is `wanted` once
/// the site holds all of those tickets. Until then, it is `old` plus the wanted tickets that are
/// already held.
fn tickets_to_guard(
    old: &[String],
    wanted: &[String],
    is_held: impl Fn(&String) -> bool,
) -> Vec<String> {
    if wanted.iter().all(&is_held) {
        return wanted.to_vec();
    }
    old.iter().chain(wanted.iter().filter(|t| is_held(t) && !old.contains(t))).cloned().collect()
}

#[derive(Debug, thiserror::Error)]
enum GuardSyncError {
    #[error("{0}; correct the CIB")]
    InvalidCib(tierce_scheduler::Error),
    #[error("{0}; check that /run has free space")]
    WriteRecord(std::io::Error),
    #[error(transparent)]
    ContainmentRegistry(tierce_executor::Error),
}

impl NodeTask {
    /// Publishes the site's leases to the kernel. A revoked ticket keeps its last lease while its
    /// resources stop.
    pub(super) fn publish_leases_to_kernel(&mut self) {
        let held = self.node.held_leases();
        let has_unknown_resources = self.may_have_unguarded_resources();
        let timed = held.iter().map(|held| {
            (
                &*held.ticket,
                kernel_enforced_lease(&self.settings.guard, held, has_unknown_resources),
            )
        });
        let untimed =
            self.node.tickets_granted_without_lease().map(|ticket| (ticket, Lease::endless(0)));
        let leases: BTreeMap<_, _> = timed.chain(untimed).collect();
        self.kernel_leases.retain_held_tickets(|ticket| leases.contains_key(ticket));
        for (ticket, lease) in leases {
            self.kernel_leases.publish(ticket, lease);
        }
    }

    /// True if a resource may be running under a ticket without the guard's knowledge.
    pub(super) fn may_have_unguarded_resources(&self) -> bool {
        self.running_resources.guard_sync_failed
            || self.guard.as_ref().is_some_and(GuardHandle::has_unreadable_resource_record)
    }

    /// Sends the current leases to the guard and the kernel. Also updates the guard's record of
    /// each running resource whose ticket constraints have changed.
    pub(super) fn sync_guard_leases_and_resources(&mut self) {
        self.publish_leases_to_kernel();
        if let Some(guard) = &mut self.guard {
            guard.renew_leases(self.node.held_leases());
        }
        if let Err(error) = self.update_tickets_of_running_resources() {
            self.running_resources.guard_sync_failed = true;
            self.publish_leases_to_kernel();
            self.running_resources.guard_sync_retry_at =
                read_clock().monotonic + DISK_WRITE_RETRY_DELAY;
            self.raise_alarm(format!(
                "the guard may not know all resources that run under tickets: {error}"
            ));
        }
    }

    /// After a CIB change, gives the reconciler the new list of systemd units and their tickets.
    /// The reconciler keeps its old list if the CIB is invalid.
    pub(super) fn update_reconciler_units(&mut self) {
        let is_member = self.ring_view.is_some() && self.node.role() != Role::Joining;
        if !is_member || !std::mem::take(&mut self.reconciler_units_stale) {
            return;
        }
        if self.running_resources.ticket_requirements.is_none() {
            let mut doc = self.node.cib().clone();
            self.running_resources.ticket_requirements =
                PreparedCluster::from_cib(&mut doc, read_clock().wall)
                    .ok()
                    .map(PreparedCluster::into_configured_resources);
        }
        let unit = |needs: &ConfiguredResourceInfo| {
            Some(ManagedUnit {
                agent: needs.resource_agent.parse().ok()?,
                tickets: needs.start_tickets.clone(),
                device: None,
            })
        };
        if let Some(all) = &self.running_resources.ticket_requirements {
            self.reconciler.set_managed_units(all.values().filter_map(unit).collect());
        }
    }

    /// Rewrites unreadable records from memory. Returns the path of one that is still unreadable,
    /// if any.
    pub(super) fn repair_resource_records(&mut self) -> Option<PathBuf> {
        let (guard, records) = (self.guard.as_mut()?, self.action_executor.executor.record_store());
        let (_, mut unreadable) = records.list();
        if unreadable.is_empty() && !guard.has_unreadable_resource_record() {
            return None;
        }
        // A record may be rewritten only if its ticket list is known to be right. A resource that a
        // probe has found has an empty list until it is put under the guard, even if it needs a
        // ticket.
        let needs = |id: &String| self.running_resources.ticket_requirements.as_ref()?.get(id);
        let is_known = |record: &&ResourceRecord| {
            !record.tickets.is_empty()
                || !record.promoted
                    && needs(&record.id).is_some_and(|needs| needs.start_tickets.is_empty())
        };
        for record in self.running_resources.records.values().filter(is_known) {
            let path = records.path(&record.id, record.promoted);
            unreadable.retain(|error| error.path != path || records.insert(record).is_err());
        }
        guard.disarm_unused_tickets();
        unreadable.into_iter().map(|error| error.path).min()
    }

    fn update_tickets_of_running_resources(&mut self) -> Result<(), GuardSyncError> {
        let (now, records, mut held) =
            (read_clock(), self.action_executor.executor.record_store(), self.node.held_leases());
        let RunningResources {
            records: entries,
            ticket_requirements: needs,
            guard_sync_retry_at: retry_at,
            guard_sync_failed: has_failed,
        } = &mut self.running_resources;
        held.retain(|held| now.monotonic < held.stop_at);
        if held.is_empty() || now.monotonic < *retry_at || self.node.role() == Role::Joining {
            return Ok(());
        }
        let is_retry = std::mem::take(has_failed);
        let (mut changed, mut tickets, mut result) = (false, BTreeSet::new(), Ok(()));
        for ((rsc, promoted), entry) in entries {
            if needs.is_none() {
                let mut doc = self.node.cib().clone();
                let prepared = PreparedCluster::from_cib(&mut doc, now.wall);
                *needs =
                    Some(prepared.map_err(GuardSyncError::InvalidCib)?.into_configured_resources());
            }
            // A resource that was deleted from the configuration keeps its record unchanged, so
            // that it stays guarded until it has stopped.
            let Some(needs) = needs.as_ref().and_then(|entries| entries.get(rsc)) else { continue };
            let wanted = if *promoted { &needs.promote_tickets } else { &needs.start_tickets };
            let new_tickets =
                tickets_to_guard(&entry.tickets, wanted, |t| held.iter().any(|h| h.ticket == *t));
            // Two changes must wait while an operation on the resource is in flight. Removing all
            // tickets would make the operation conclude that the guard has stopped the resource.
            // Writing a missing record could undo its removal by a stop that has just succeeded.
            let must_wait = || {
                self.in_flight_operations.has_non_monitor_operation(rsc)
                    && (new_tickets.is_empty() || records.get(rsc, false) == Ok(None))
            };
            if new_tickets == entry.tickets && !is_retry || must_wait() {
                continue;
            }
            // A resource that a probe has found has no known start time, so its position in the
            // configuration stands in for its start order.
            let sequence = entry.start_sequence.max(needs.config_position);
            let record =
                ResourceRecord { tickets: new_tickets, start_sequence: sequence, ..entry.clone() };
            if record.tickets != entry.tickets
                && let Err(error) = records.assign_tickets(&record)
            {
                result = Err(GuardSyncError::WriteRecord(error));
                continue;
            }
            if let Err(error) = self.action_executor.executor.adopt_resource(&record) {
                result = Err(GuardSyncError::ContainmentRegistry(error));
            }
            tracing::info!(
                resource = rsc,
                promoted,
                tickets = record.tickets.join(","),
                "ticket dependencies of a running resource changed"
            );
            tickets.extend(record.tickets.iter().cloned());
            (*entry, changed) = (record, true);
        }
        let Some(guard) = &mut self.guard else { return result };
        for held in held.into_iter().filter(|held| tickets.contains(&held.ticket)) {
            // The result is not awaited. If the guard does not respond now, later lease renewals
            // try again.
            drop(guard.arm_ticket(held));
        }
        if changed {
            guard.disarm_unused_tickets();
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_keeps_its_old_ticket_until_the_new_one_is_held() {
        let list = |names: &str| names.chars().map(String::from).collect::<Vec<_>>();
        let after = |old, new| tickets_to_guard(&list(old), &list(new), |t| t != "x").concat();
        assert_eq!([after("", "a"), after("a", ""), after("a", "b")], ["a", "", "b"]);
        assert_eq!([after("", "x"), after("a", "x"), after("a", "bx")], ["", "a", "ab"]);
    }
}
