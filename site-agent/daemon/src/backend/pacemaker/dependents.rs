//! The resources that Pacemaker may start under tickets on this node.
//!
//! They are recorded before they may start, in case Pacemaker does not answer later. Their units
//! are always bound to the tickets, and have permits while this node has *opened* those tickets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fs, io};

use tierce_api::finding::Finding;
use tierce_cib::xml::Document;
use tierce_cluster::concerns::{UNCONTAINED_FAULT, reported};
use tierce_config::Config;
use tierce_executor::containment::Containment;
use tierce_executor::record::{Records, ResourceRecord, UnreadableRecord};
use tierce_executor::{Action, Context, Executor, ManagedUnit, Settings, Status};
use tierce_reconciler::{DropIns, Gates, Reconciler, Report, Target};
use tierce_remedy::Tierce;
use tierce_scheduler::{End, Prepared};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{BackendError, call, moment};
use crate::backend::limits::{CLUSTER_ANSWER, UNIT_CHECK};
use crate::processes::executor_settings;

#[derive(Debug)]
pub(super) struct Dependents {
    settings: Settings,
    executor: OnceLock<Executor>,
    /// The resources of agent.toml, which share the guard's registry with these.
    file_records: Records,
    /// It has an empty file for each ticket whose dependents were ever listed.
    listed_dir: PathBuf,
    runtime_dir: PathBuf,
    /// When the CIB of the last update was requested.
    updated_at: Mutex<Option<Instant>>,
    listing: watch::Sender<Listing>,
    units: watch::Sender<Option<Vec<ManagedUnit>>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Listing {
    tickets: BTreeSet<String>,
    records: Vec<ResourceRecord>,
    /// The values of this node's attributes [`UNCONTAINED_FAULT`], by resource.
    reports: BTreeMap<String, String>,
}

impl Dependents {
    pub(super) fn new(config: &Config) -> Self {
        let agent = executor_settings(config);
        let Settings { node, rsctmp, .. } =
            Settings::new(format!("{}-{}", config.tenant, config.site));
        Self {
            file_records: Records::new(&agent),
            settings: Settings { node, rsctmp, is_foreign: true, ..agent },
            executor: OnceLock::new(),
            listed_dir: config.data.join("pacemaker"),
            runtime_dir: config.runtime_dir(),
            updated_at: Mutex::default(),
            listing: watch::Sender::default(),
            units: watch::Sender::default(),
        }
    }

    pub(super) fn executor(&self) -> Result<&Executor, BackendError> {
        if let Some(executor) = self.executor.get() {
            return Ok(executor);
        }
        let executor = Executor::new(self.settings.clone())?;
        Ok(self.executor.get_or_init(|| executor))
    }

    pub(super) fn add_targets(self: &Arc<Self>, reconciler: &mut Reconciler) {
        reconciler.add(Gates::new(&self.settings.rsctmp));
        // Each observation reports this error.
        if let Ok(executor) = self.executor().cloned() {
            reconciler.add(DropIns { executor, wanted: self.units.subscribe() });
            reconciler
                .add(Supervisor { dependents: self.clone(), listing: self.listing.subscribe() });
        }
    }

    /// The tickets of the last update and `ticket`. `None` before the first update.
    pub(super) fn tickets_with(&self, ticket: &str) -> Option<Vec<String>> {
        self.units.borrow().as_ref()?;
        let mut tickets = self.listing.borrow().tickets.clone();
        tickets.insert(ticket.to_owned());
        Some(tickets.into_iter().collect())
    }

    /// Records the dependents of all tickets, unless a later CIB has overtaken `doc`. It blocks.
    pub(super) fn update(
        &self,
        doc: &mut Document,
        node: &str,
        ends: &BTreeMap<String, Vec<End>>,
        requested_at: Instant,
    ) -> Result<(), BackendError> {
        let configured = Prepared::read(doc, moment()?).map_err(BackendError::cib)?.needs();
        let mut updated_at = self.updated_at.lock().unwrap_or_else(PoisonError::into_inner);
        if *updated_at > Some(requested_at) {
            return Ok(());
        }
        *updated_at = Some(requested_at);
        let (executor, records) = (self.executor()?, to_records(ends));
        let store = executor.records();
        for record in &records {
            store.insert(record).map_err(BackendError::RecordNotWritten)?;
            // A new unit needs its permit before its drop-in, because Pacemaker may be starting it.
            if self.may_start(record) {
                executor.permit_unit(record)?;
            }
        }
        for old in store.list().0 {
            // The supervisor waits for the stop of a deleted unit.
            let is_deleted = executor.is_unit(&old) && !configured.contains_key(&old.id);
            if !is_deleted && !records.iter().any(|new| is_same_role(new, &old)) {
                executor.adopt(&ResourceRecord { tickets: Vec::new(), ..old.clone() })?;
                store.remove(&old.id, old.promoted);
            }
        }
        // The entries with tickets come last, and replace the others.
        let free = configured.values().map(|needs| (&needs.agent, Vec::new()));
        let units =
            free.chain(records.iter().map(|record| (&record.agent, record.tickets.clone())));
        let units = units.collect::<BTreeMap<_, _>>().into_iter();
        let units = units.filter_map(|(agent, tickets)| {
            Some(ManagedUnit { agent: agent.parse().ok()?, tickets })
        });
        let reports = reported(doc, UNCONTAINED_FAULT).into_iter().filter(|[at, ..]| *at == node);
        let reports = reports.map(|[_, id, json]| (id.to_owned(), json.to_owned())).collect();
        let listing =
            Listing { tickets: ends.keys().cloned().collect(), records: records.clone(), reports };
        self.listing.send_if_modified(|old| std::mem::replace(old, listing) != *old);
        self.units.send_replace(Some(units.collect()));
        drop(updated_at);
        let mut missing =
            ends.keys().map(|ticket| self.listed_path(ticket)).filter(|path| !path.exists());
        missing
            .try_for_each(|path| {
                fs::create_dir_all(&self.listed_dir).and_then(|()| fs::write(path, ""))
            })
            .map_err(BackendError::RecordNotWritten)
    }

    /// The records of a ticket, and those that may belong to it.
    pub(super) fn recorded(&self, ticket: &str) -> (Vec<ResourceRecord>, Vec<UnreadableRecord>) {
        let (mut records, unreadable) = Records::new(&self.settings).list();
        records.retain(|record| record.has_ticket(ticket));
        (records, unreadable)
    }

    /// Otherwise a lack of records proves nothing: Pacemaker may have run resources before Tierce.
    pub(super) fn was_ever_listed(&self, ticket: &str) -> bool {
        self.listed_path(ticket).exists()
    }

    fn listed_path(&self, ticket: &str) -> PathBuf {
        self.listed_dir.join(ticket.replace('/', "%"))
    }

    /// A file on tmpfs through which the agent and the guard's stop command share a fact.
    pub(super) fn marker(&self, ticket: &str, fact: &str) -> PathBuf {
        self.runtime_dir.join(format!("tierce-{}.{fact}", ticket.replace('/', "%")))
    }

    /// Prepares the starts of the ticket's units. Its lease must be published.
    pub(super) async fn open(self: &Arc<Self>, ticket: &str) -> Result<(), BackendError> {
        let (records, _) = self.recorded(ticket);
        let executor = self.executor()?;
        let is_duplicate = |record: &&ResourceRecord| {
            executor.is_unit(record) && self.file_records.is_under_ticket(&record.id)
        };
        if let Some(record) = records.iter().find(is_duplicate) {
            return Err(BackendError::DuplicateId(record.id.clone()));
        }
        fs::write(self.marker(ticket, "open"), "").map_err(BackendError::RecordNotWritten)?;
        self.supervise(records).await
    }

    /// Ends the renewal of the permits. The stop of each unit then removes its permit.
    pub(super) fn close(&self, ticket: &str) {
        if let Err(error) = fs::remove_file(self.marker(ticket, "open"))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(ticket, %error, "its units can start until its lease ends");
        }
    }

    pub(super) fn is_open(&self, ticket: &str) -> bool {
        self.marker(ticket, "open").exists()
    }

    fn may_start(&self, record: &ResourceRecord) -> bool {
        record.tickets.iter().all(|ticket| self.is_open(ticket))
    }

    async fn supervise(self: &Arc<Self>, records: Vec<ResourceRecord>) -> Result<(), BackendError> {
        let mut tasks = JoinSet::new();
        for record in records {
            let (this, executor) = (self.clone(), self.executor()?.clone());
            tasks.spawn(async move {
                // A unit that has left its ticket meanwhile must not get its rule again.
                let may_start = || {
                    let current = executor.records().get(&record.id, false).ok().flatten();
                    this.may_start(&record) && current.is_some_and(|r| r.tickets == record.tickets)
                };
                Box::pin(executor.supervise_unit(&record, may_start)).await
            });
        }
        Ok(tasks.join_all().await.into_iter().collect::<Result<(), _>>()?)
    }
}

fn is_same_role(a: &ResourceRecord, b: &ResourceRecord) -> bool {
    (&a.id, a.promoted) == (&b.id, b.promoted)
}

/// The variable that tells a resource agent the name of its node.
pub(super) const ON_NODE: &str = "CRM_meta_on_node";

/// Merges the lists of several tickets. Each list is in the order of its stops.
pub(super) fn to_records(ends: &BTreeMap<String, Vec<End>>) -> Vec<ResourceRecord> {
    let mut records = Vec::<ResourceRecord>::new();
    for (ticket, ends) in ends {
        for End { active, operation } in ends {
            let mut record = ResourceRecord {
                active: *active,
                sequence: u64::MAX - records.len() as u64,
                tickets: vec![ticket.clone()],
                ..tierce_cluster::resource_record(operation)
            };
            record.params.insert(ON_NODE.to_owned(), operation.record.node.clone());
            match records.iter_mut().find(|known| is_same_role(known, &record)) {
                Some(known) => known.tickets.push(ticket.clone()),
                None => records.push(record),
            }
        }
    }
    records
}

/// Observes the units after each start or stop, and tells the acting agent of uncontained ones.
struct Supervisor {
    dependents: Arc<Dependents>,
    listing: watch::Receiver<Listing>,
}

impl Target for Supervisor {
    const KIND: &'static str = "cgroup";

    async fn reconcile(&mut self) -> Report {
        let _ = timeout(UNIT_CHECK, self.listing.changed()).await;
        let listing = self.listing.borrow_and_update().clone();
        let fault = self.check(listing).await.err().map(|error| {
            Finding::site(format!("cannot contain the units of Pacemaker: {error}"), Tierce::Doctor)
        });
        Report { repairs: Vec::new(), faults: fault.into_iter().collect() }
    }
}

impl Supervisor {
    async fn check(&self, listing: Listing) -> Result<(), BackendError> {
        let Listing { tickets, records, mut reports } = listing;
        if tickets.is_empty() {
            return Ok(());
        }
        let executor = self.dependents.executor()?;
        self.dependents.supervise(records.clone()).await?;
        for record in &records {
            if executor.is_unit(record)
                && let Containment::Uncontained(reason) = executor.containment(&record.spec()?)
                && let id = record.id.split(':').next().unwrap_or_default()
                && let json = serde_json::to_string(&reason).unwrap_or_default()
                && reports.remove(id).as_ref() != Some(&json)
            {
                report(id, &["--update", &json]).await;
            }
        }
        for id in reports.keys() {
            report(id, &["--delete"]).await;
        }
        for old in executor.records().list().0 {
            let is_deleted = || self.listing.borrow().records.iter().all(|new| new.id != old.id);
            // With tickets, a probe that finds nothing ends the membership.
            let probe = Context { probe: true, tickets: old.tickets.clone(), ..Context::default() };
            if executor.is_unit(&old)
                && is_deleted()
                && let outcome = executor.run(&old.spec()?, Action::Monitor, &probe).await
                && matches!(outcome.status, Status::NotRunning | Status::NotInstalled)
                && is_deleted()
            {
                executor.records().remove(&old.id, false);
            }
        }
        Ok(())
    }
}

/// The next check repeats a report that has failed.
async fn report(resource: &str, change: &[&str]) {
    let name = format!("{UNCONTAINED_FAULT}{resource}");
    let arguments = [&["--name", &name], change].concat();
    let _ = call("attrd_updater", &arguments, Instant::now() + CLUSTER_ANSWER).await;
}
