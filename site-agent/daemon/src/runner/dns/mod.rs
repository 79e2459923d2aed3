//! Makes a ticket's DNS names follow it (L4).
//!
//! A start writes each name once, over a connection that was opened while the resources started.
//! From then on the reconciler repeats failed writes, reads the records back and repairs them
//! (`repair`). At a standby it tests that a takeover could write. `state` judges the results.

mod repair;
mod resources;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tierce_api::finding::Finding;
use tierce_config::DnsConfig;
use tierce_dns::{DnsError, DnsTerm, PreparedUpdate, PropagationResult, Settings};
use tierce_enforcement::runner::Input;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::{Instant, timeout_at};

pub(super) use self::repair::NameRepairTarget;
use self::repair::prepare_update;
pub use self::state::DnsStatus;
pub(super) use self::state::NameSpec;
use self::state::{CheckKind, CheckOutcome, NameWriter, Role, TicketNames};
use super::RunPhase;
use super::event_loop::{RunnerTask, TaskResult};
use super::limits::{DNS_PROPAGATION_TIMEOUT, DNS_START_CONFIRMATION_TIME, DNS_UPDATE_TIMEOUT};

/// On success, the settings with which the name was written.
pub(super) type UpdateResult = Result<Box<Settings>, DnsError>;

/// The names of all tickets, shared between the runner and the reconciler. Nobody does I/O under
/// the lock.
#[derive(Clone, Default)]
pub(super) struct DnsNames(Arc<Mutex<NameTable>>);

#[derive(Default)]
struct NameTable {
    /// Keyed by the runner's ticket index. A ticket without names has no entry.
    tickets: BTreeMap<usize, TicketNames>,
    late_updates: Vec<LateUpdate>,
    tickets_with_site_specific_names: BTreeSet<String>,
}

/// A name's first write under a term, done by the reconciler after a failure or a reload.
struct LateUpdate {
    ticket_index: usize,
    term: Term,
    result: UpdateResult,
    is_part_of_start: bool,
}

impl DnsNames {
    fn lock(&self) -> MutexGuard<'_, NameTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_tickets_with_site_specific_names(&self, tickets: BTreeSet<String>) {
        let mut table = self.lock();
        for names in table.tickets.values_mut() {
            names.has_site_specific_addresses = tickets.contains(&names.ticket);
        }
        table.tickets_with_site_specific_names = tickets;
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        self.lock().tickets.values().filter_map(|names| names.status().finding).collect()
    }

    pub(super) fn status(&self, ticket_index: usize) -> DnsStatus {
        self.lock().tickets.get(&ticket_index).map_or_default(TicketNames::status)
    }
}

/// The updates of a start.
#[derive(Default)]
pub(super) struct DnsUpdateState {
    /// Each task connects to one name server while the resources start.
    preconnections: Vec<(NameSpec, JoinHandle<Option<PreparedUpdate>>)>,
    /// The running updates, and the id of the `Effect::OpenEndpoints` that waits for them.
    pending: Option<(AbortHandle, u64)>,
}

impl RunnerTask {
    /// Returns the names from agent.toml, once for each of their primaries.
    fn configured_names(&self, index: usize) -> Vec<NameSpec> {
        let settings = &self.tickets[index].settings;
        let spec = |dns: DnsConfig| {
            let is_service_address = |ip| settings.addresses.iter().any(|a| a.ip == ip);
            let has_only_service_addresses = dns.addresses.iter().copied().all(is_service_address);
            let writer = NameWriter::Agent { has_only_service_addresses };
            NameSpec { dns, site: self.site.clone(), writer }
        };
        settings.dns.iter().flat_map(DnsConfig::split_by_primary).map(spec).collect()
    }

    /// Passes a ticket's current settings and phase on to the reconciler.
    pub(super) fn sync_dns_names(&self, index: usize) {
        let entry = &self.tickets[index];
        let mut specs = self.configured_names(index);
        let resources = self.site_monitor.dns_resources(&entry.settings.name);
        specs.extend(resources.iter().filter_map(resources::names_of_resource).flatten());
        let mut table = self.dns_names.lock();
        if specs.is_empty() {
            table.tickets.remove(&index);
            return;
        }
        let is_site_specific =
            table.tickets_with_site_specific_names.contains(&entry.settings.name);
        let (names, machine) = (table.tickets.entry(index).or_default(), &entry.state_machine);
        names.ticket.clone_from(&entry.settings.name);
        names.has_site_specific_addresses = is_site_specific;
        names.set_specs(specs);
        let role = if machine.should_run() { Role::Holder(machine.term()) } else { Role::Standby };
        names.set_role(role);
        names.is_paused = !matches!(machine.phase(), RunPhase::Running | RunPhase::Stopped);
        names.write_deadline = self.endpoints_shut_at(index).unwrap_or_default();
    }

    pub(super) fn renew_dns_write_deadlines(&self) {
        for (index, names) in &mut self.dns_names.lock().tickets {
            names.write_deadline = self.endpoints_shut_at(*index).unwrap_or_default();
        }
    }

    /// While the resources start, connects to the name servers and reads the fence records.
    /// Updating the records afterwards then takes only one round trip.
    pub(super) fn preconnect_dns(&mut self, index: usize) {
        let entry = &self.tickets[index];
        if !entry.dns_update.preconnections.is_empty() || entry.state_machine.are_endpoints_open() {
            return;
        }
        let preconnect = |spec: NameSpec| {
            let key = spec.clone();
            // Errors are ignored, because the update itself tries again and reports them.
            let task = tokio::spawn(async move {
                let mut update = prepare_update(&spec).await.ok()?;
                let _ = update.connect_and_read_fence(Instant::now() + DNS_UPDATE_TIMEOUT).await;
                Some(update)
            });
            (key, task)
        };
        self.tickets[index].dns_update.preconnections =
            self.configured_names(index).into_iter().map(preconnect).collect();
    }

    /// Writes all names concurrently, and then completes the operation `operation_id`.
    pub(super) fn spawn_dns_updates(&mut self, index: usize, operation_id: u64, term: Term) {
        let mut preconnections = std::mem::take(&mut self.tickets[index].dns_update.preconnections);
        self.cancel_dns_update(index);
        let mut updates = JoinSet::new();
        for spec in self.configured_names(index) {
            let position = preconnections.iter().position(|(key, _)| *key == spec);
            let preconnection = position.map(|position| preconnections.swap_remove(position).1);
            updates.spawn(async move {
                let result = write_name(&spec, preconnection, term).await;
                (spec, result)
            });
        }
        let task = self.tasks.spawn(async move {
            let results = updates.join_all().await;
            TaskResult::DnsUpdated { ticket_index: index, operation_id, term, results }
        });
        self.tickets[index].dns_update.pending = Some((task, operation_id));
    }

    pub(super) fn cancel_dns_update(&mut self, index: usize) {
        if let Some((task, _)) = std::mem::take(&mut self.tickets[index].dns_update).pending {
            task.abort();
        }
    }

    /// Only a newer term fails the start. An unreachable name server must not keep the service
    /// down, so the reconciler repeats the other failed updates. Under an inherited grant no
    /// failure counts, because a restart of the agent must not stop a service that has its lease.
    pub(super) fn handle_dns_updates(
        &mut self,
        now: HolderTime,
        index: usize,
        operation_id: u64,
        term: Term,
        results: Vec<(NameSpec, UpdateResult)>,
    ) {
        if self.tickets[index].dns_update.pending.take_if(|(_, id)| *id == operation_id).is_none() {
            return; // the result of a cancelled update
        }
        let errors = || results.iter().filter_map(|(_, result)| result.as_ref().err());
        let is_new_grant = term.index() > self.startup_log_index;
        let refusal = errors().find(|e| is_new_grant && e.is_superseded());
        let outcome = refusal.map_or(Ok(()), |e| Err(e.to_string()));
        if let Some(names) = self.dns_names.lock().tickets.get_mut(&index)
            && names.role == Role::Holder(term)
        {
            for state in &mut names.names {
                let Some((_, result)) = results.iter().find(|(spec, _)| *spec == state.spec) else {
                    continue;
                };
                let (has_written, error) = (result.is_ok(), result.as_ref().err().cloned());
                state.start_unconfirmed_until =
                    is_new_grant.then_some(now + DNS_START_CONFIRMATION_TIME);
                let outcome = CheckOutcome { has_written, error, ..CheckOutcome::default() };
                state.record(now, CheckKind::FirstWrite(term), outcome);
            }
        }
        self.report_dns_updates(index, term, results.into_iter().map(|(_, result)| result));
        self.step_state_machine(now, index, Input::EndpointsOpened { operation_id, outcome });
    }

    pub(super) fn handle_late_dns_updates(&mut self, now: HolderTime) {
        let updates = std::mem::take(&mut self.dns_names.lock().late_updates);
        for LateUpdate { ticket_index: index, term, result, is_part_of_start } in updates {
            if let Err(error) = &result
                && error.is_superseded()
                && is_part_of_start
                && self.tickets[index].state_machine.term() == term
            {
                self.step_state_machine(now, index, Input::AbandonStart(error.to_string()));
            }
            self.report_dns_updates(index, term, [result]);
        }
    }

    /// Writes the log and the history, and begins to measure the delay of the secondaries.
    fn report_dns_updates(
        &mut self,
        index: usize,
        term: Term,
        results: impl IntoIterator<Item = UpdateResult>,
    ) {
        let (ticket, mut is_complete) = (self.tickets[index].settings.name.clone(), true);
        for result in results {
            match result {
                Ok(settings) => {
                    tracing::info!(ticket, name = %settings.name, "DNS records updated");
                    self.spawn_dns_verification(index, term, settings);
                }
                Err(error) => {
                    is_complete = false;
                    tracing::warn!(ticket, reason = %error, "DNS update failed");
                    self.queue_history_line(index, None, &format!("DNS update failed: {error}"));
                }
            }
        }
        if is_complete {
            self.queue_history_line(index, None, "DNS updated");
        }
    }

    fn spawn_dns_verification(&mut self, index: usize, term: Term, settings: Box<Settings>) {
        if settings.verify_servers.is_empty() {
            return;
        }
        self.tasks.spawn(async move {
            let deadline =
                Instant::now() + DNS_PROPAGATION_TIMEOUT + settings.primary.propagation_delay();
            let observations =
                tierce_dns::verify_propagation(&settings, DnsTerm(term.0), deadline).await;
            TaskResult::DnsVerified { ticket_index: index, observations }
        });
    }

    pub(super) fn report_dns_propagation(&mut self, index: usize, results: &[PropagationResult]) {
        let lines: Vec<String> = results.iter().map(ToString::to_string).collect();
        let ticket = &self.tickets[index].settings.name;
        tracing::info!(ticket, result = lines.join(", "), "DNS propagation checked");
        self.queue_history_line(index, None, &format!("DNS propagation: {}", lines.join(", ")));
    }
}

async fn write_name(
    spec: &NameSpec,
    preconnection: Option<JoinHandle<Option<PreparedUpdate>>>,
    term: Term,
) -> UpdateResult {
    let deadline = Instant::now() + DNS_UPDATE_TIMEOUT;
    let prepared = timeout_at(deadline, async {
        if let Some(task) = preconnection
            && let Ok(Some(update)) = task.await
        {
            return Ok(update);
        }
        prepare_update(spec).await
    });
    let timed_out = |_| DnsError::NoResponse { server: spec.dns.update_server() };
    let mut update = prepared.await.map_err(timed_out)??;
    update.write(DnsTerm(term.0), deadline).await?;
    Ok(Box::new(update.settings().clone()))
}
