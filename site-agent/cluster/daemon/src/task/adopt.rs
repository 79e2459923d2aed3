//! The guard follows the configuration: it adopts what runs already, and forgets what is untied.
//!
//! The node's own operations tell what runs. The CIB would tell it later, and could bring back a
//! resource that has just stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tierce_containment::Lease;
use tierce_coordinator::Role;
use tierce_executor::ManagedUnit;
use tierce_executor::record::{Records, ResourceRecord};
use tierce_scheduler::{Needs, Operation, Prepared, Task as OperationTask};

use super::{Task, clock};
use crate::guard::{Guard, kernel_lease};
use crate::limits::MEND_AGAIN;
use crate::ticket_resources::resource_record;

/// What may run on this node, under a ticket or not.
#[derive(Default)]
pub(super) struct Running {
    /// By resource, and by whether its promotion is meant. The guard knows their tickets.
    all: BTreeMap<(String, bool), ResourceRecord>,
    /// What the configuration asks for; none: it has changed since it was read.
    pub(super) needs: Option<BTreeMap<String, Needs>>,
    /// The earliest time for another attempt after a failure.
    again: Duration,
    /// The last attempt has failed, so the registry may lack a resource.
    has_failed: bool,
}

impl Running {
    /// Begins with the records of the process before this one. Probes make up for the others.
    pub(super) fn read(records: &Records) -> Self {
        let under_tickets = records.list().0.into_iter().filter(|r| !r.tickets.is_empty());
        let all = under_tickets.map(|r| ((r.id.clone(), r.promoted), r)).collect();
        Self { all, ..Self::default() }
    }

    fn add(&mut self, operation: &Operation, promoted: bool) -> &mut ResourceRecord {
        self.all.entry((operation.record.rsc.clone(), promoted)).or_insert_with(|| ResourceRecord {
            promoted,
            tickets: Vec::new(),
            ..resource_record(operation)
        })
    }

    /// The record of an operation that is ordered, and has not begun.
    pub(super) fn reservation(&self, operation: &Operation) -> ResourceRecord {
        let record = resource_record(operation);
        let sequence =
            self.all.get(&(record.id.clone(), record.promoted)).map_or(0, |r| r.sequence);
        ResourceRecord { active: record.promoted, sequence, ..record }
    }

    /// Whether the resource or its promotion runs under a ticket.
    pub(super) fn has_tickets(&self, rsc: &str) -> bool {
        let mut records = self.all.range((rsc.to_owned(), false)..=(rsc.to_owned(), true));
        records.any(|(_, record)| !record.tickets.is_empty())
    }

    /// An operation is ordered. `noted`: the guard is told of its tickets.
    pub(super) fn ordered(&mut self, operation: &Operation, noted: bool) {
        let task = operation.record.task;
        if matches!(
            task,
            OperationTask::Start | OperationTask::Promote | OperationTask::MigrateFrom
        ) && !operation.reload
        {
            let one = self.add(operation, task == OperationTask::Promote);
            if noted {
                *one = resource_record(operation);
            }
            one.sequence = clock().since.as_nanos().try_into().unwrap_or(u64::MAX);
        }
    }

    /// An operation has ended with this OCF code.
    pub(super) fn ended(&mut self, operation: &Operation, rc: i32) {
        let rsc = &operation.record.rsc;
        match (operation.record.task, rc) {
            (OperationTask::Stop, 0) => self.stopped(rsc),
            (OperationTask::Demote, 0) => drop(self.all.remove(&(rsc.clone(), true))),
            // Not running. A record stays until a stop has succeeded.
            (OperationTask::Monitor, 7) => {
                self.all.retain(|key, one| key.0 != *rsc || !one.tickets.is_empty());
            }
            // Running, or degraded.
            (OperationTask::Monitor, 0 | 190) => _ = self.add(operation, false),
            // Promoted: well, failed or degraded.
            (OperationTask::Monitor, 8 | 9 | 191) => {
                self.add(operation, false);
                self.add(operation, true);
            }
            _ => {}
        }
    }

    /// The record of a resource that may run here, or of one of its instances.
    pub(super) fn record(&self, id: &str) -> Option<&ResourceRecord> {
        self.all.values().find(|record| record.id.split(':').next() == Some(id))
    }

    /// The resources that may run here.
    pub(super) fn resources(&self) -> BTreeSet<String> {
        self.all.keys().map(|(rsc, _)| rsc.clone()).collect()
    }

    pub(super) fn stopped(&mut self, rsc: &str) {
        self.all.retain(|key, _| key.0 != rsc);
    }
}

/// The tickets to guard a resource under. It keeps the old ones until all new ones are held.
fn to_guard(old: &[String], wanted: &[String], held: impl Fn(&String) -> bool) -> Vec<String> {
    if wanted.iter().all(&held) {
        return wanted.to_vec();
    }
    old.iter().chain(wanted.iter().filter(|t| held(t) && !old.contains(t))).cloned().collect()
}

#[derive(Debug, thiserror::Error)]
enum AdoptError {
    #[error("{0}; correct the CIB")]
    Cib(tierce_scheduler::Error),
    #[error("{0}; check that /run has free space")]
    Record(std::io::Error),
    #[error(transparent)]
    Registry(tierce_executor::Error),
}

impl Task {
    /// Tells the kernel the site's leases. The stops of a revoked ticket have its last lease.
    pub(super) fn publish_leases(&mut self) {
        let held = self.node.held();
        let has_non_members = self.has_unknown_resources();
        let timed = held
            .iter()
            .map(|held| (&*held.ticket, kernel_lease(&self.file.guard, held, has_non_members)));
        let untimed = self.node.untimed_tickets().map(|ticket| (ticket, Lease::endless(0)));
        let leases: BTreeMap<_, _> = timed.chain(untimed).collect();
        self.kernel.retain(|ticket| leases.contains_key(ticket));
        for (ticket, lease) in leases {
            self.kernel.publish(ticket, lease);
        }
    }

    /// Whether something may run under a ticket without the guard's knowledge.
    pub(super) fn has_unknown_resources(&self) -> bool {
        self.running.has_failed || self.guard.as_ref().is_some_and(Guard::has_unreadable_record)
    }

    /// Tells the guard what runs under which ticket, and until when.
    pub(super) fn tell_guard(&mut self) {
        self.publish_leases();
        if let Some(guard) = &mut self.guard {
            guard.prolong(self.node.held());
        }
        if let Err(why) = self.adopt() {
            self.running.has_failed = true;
            self.publish_leases();
            self.running.again = clock().since + MEND_AGAIN;
            self.alarm(format!("the guard may not know all that runs under tickets: {why}"));
        }
    }

    /// Tells the reconciler the configured resources. It keeps the old list if the CIB is invalid.
    pub(super) fn update_units(&mut self) {
        let is_member = self.view.is_some() && self.node.role() != Role::Joining;
        if !is_member || !std::mem::take(&mut self.units_changed) {
            return;
        }
        if self.running.needs.is_none() {
            let mut doc = self.node.cib().clone();
            self.running.needs = Prepared::read(&mut doc, clock().moment).ok().map(Prepared::needs);
        }
        let unit = |needs: &Needs| {
            Some(ManagedUnit { agent: needs.agent.parse().ok()?, tickets: needs.start.clone() })
        };
        if let Some(all) = &self.running.needs {
            self.reconciler.set_units(all.values().filter_map(unit).collect());
        }
    }

    /// Writes unreadable records again from memory, and returns the path of one that is left.
    pub(super) fn repair_records(&mut self) -> Option<PathBuf> {
        let (guard, records) = (self.guard.as_mut()?, self.agents.executor.records());
        let (_, mut unreadable) = records.list();
        if unreadable.is_empty() && !guard.has_unreadable_record() {
            return None;
        }
        // The tickets of a resource that a probe has found are unknown until its adoption.
        let needs = |id: &String| self.running.needs.as_ref()?.get(id);
        let is_known = |record: &&ResourceRecord| {
            !record.tickets.is_empty()
                || !record.promoted && needs(&record.id).is_some_and(|needs| needs.start.is_empty())
        };
        for record in self.running.all.values().filter(is_known) {
            let path = records.path(&record.id, record.promoted);
            unreadable.retain(|error| error.path != path || records.insert(record).is_err());
        }
        guard.look();
        unreadable.into_iter().map(|error| error.path).min()
    }

    fn adopt(&mut self) -> Result<(), AdoptError> {
        let (now, records, mut held) = (clock(), self.agents.executor.records(), self.node.held());
        let Running { all, needs, again, has_failed } = &mut self.running;
        held.retain(|held| now.since < held.until);
        if held.is_empty() || now.since < *again || self.node.role() == Role::Joining {
            return Ok(());
        }
        let is_retry = std::mem::take(has_failed);
        let (mut changed, mut tickets, mut result) = (false, BTreeSet::new(), Ok(()));
        for ((rsc, promoted), one) in all {
            if needs.is_none() {
                let mut doc = self.node.cib().clone();
                let read = Prepared::read(&mut doc, now.moment);
                *needs = Some(read.map_err(AdoptError::Cib)?.needs());
            }
            // A resource that was deleted stays guarded until it has stopped.
            let Some(needs) = needs.as_ref().and_then(|all| all.get(rsc)) else { continue };
            let wanted = if *promoted { &needs.promote } else { &needs.start };
            let new = to_guard(&one.tickets, wanted, |t| held.iter().any(|h| h.ticket == *t));
            // An action that loses its tickets believes that the guard has stopped its resource.
            // And a stop may have removed the record a moment ago.
            let must_wait = || {
                self.underway.changes(rsc)
                    && (new.is_empty() || records.get(rsc, false) == Ok(None))
            };
            if new == one.tickets && !is_retry || must_wait() {
                continue;
            }
            // Resources that were found count as started in the order of the configuration.
            let sequence = one.sequence.max(needs.position);
            let record = ResourceRecord { tickets: new, sequence, ..one.clone() };
            if record.tickets != one.tickets
                && let Err(error) = records.assign(&record)
            {
                result = Err(AdoptError::Record(error));
                continue;
            }
            if let Err(error) = self.agents.executor.adopt(&record) {
                result = Err(AdoptError::Registry(error));
            }
            tracing::info!(rsc, promoted, tickets = ?record.tickets, "the guard's tickets change");
            tickets.extend(record.tickets.iter().cloned());
            (*one, changed) = (record, true);
        }
        let Some(guard) = &mut self.guard else { return result };
        for held in held.into_iter().filter(|held| tickets.contains(&held.ticket)) {
            // Nothing waits for the answer. Each renewal tries again to reach a silent guard.
            drop(guard.begin(held));
        }
        if changed {
            guard.look();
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
        let after = |old, new| to_guard(&list(old), &list(new), |t| t != "x").concat();
        assert_eq!([after("", "a"), after("a", ""), after("a", "b")], ["a", "", "b"]);
        assert_eq!([after("", "x"), after("a", "x"), after("a", "bx")], ["", "a", "ab"]);
    }
}
