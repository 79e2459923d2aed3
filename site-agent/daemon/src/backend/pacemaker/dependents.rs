//! Tracks the resources that Pacemaker may start under tickets on this node.
//!
//! Each resource is recorded before it may start, so that it can be stopped even if Pacemaker stops
//! responding. A resource that is a systemd unit also gets a drop-in, which lets it start only with
//! a permit. The permit exists only while this node allows the unit's tickets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{fs, io};

use tierce_api::finding::Finding;
use tierce_cib::duplicates::{ResourceDefinition, primitive_definitions};
use tierce_cib::xml::{Document, Element};
use tierce_cluster::findings::{UNCONTAINED_RESOURCE_ATTR_PREFIX, node_attributes_with_prefix};
use tierce_config::Config;
use tierce_executor::containment::Containment;
use tierce_executor::record::{ResourceRecord, ResourceRecordStore, UnreadableRecord};
use tierce_executor::{Action, ActionContext, Executor, ManagedUnit, Settings, Status};
use tierce_reconciler::{
    DropInRepairTarget, GateRepairTarget, ReconcileReport, Reconciler, RepairTarget,
};
use tierce_remedy::{Tierce, remedy};
use tierce_scheduler::{PreparedCluster, StopOperation, schedule, strip_instance_number};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::{BackendError, current_moment, run_pacemaker_command};
use crate::backend::limits::{CLUSTER_REQUEST_TIMEOUT, SYSTEMD_UNIT_CHECK_INTERVAL};
use crate::processes::executor_settings;

#[derive(Debug)]
pub(super) struct DependentResourceTracker {
    executor_settings: Settings,
    executor: OnceLock<Executor>,
    /// The records of the resources from agent.toml. Pacemaker's units must not reuse their ids,
    /// because both kinds share the guard's registry.
    agent_toml_resource_records: ResourceRecordStore,
    /// Contains an empty file for each ticket whose dependents have been read from the CIB at least
    /// once.
    listed_tickets_dir: PathBuf,
    runtime_dir: PathBuf,
    /// The request time of the last applied CIB, used to discard older ones.
    last_cib_requested_at: Mutex<Option<Instant>>,
    listing: watch::Sender<DependentListing>,
    managed_units: watch::Sender<Option<Vec<ManagedUnit>>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct DependentListing {
    tickets: BTreeSet<String>,
    records: Vec<ResourceRecord>,
    /// The ids of deleted resources that Pacemaker still has to stop on some node.
    orphans_awaiting_stop: BTreeSet<String>,
    /// The agents of the configured resources that have no parameters.
    agents_without_params: BTreeSet<String>,
    /// Why a resource is not contained, by resource id, as this node has published it in the node
    /// attributes that start with [`UNCONTAINED_RESOURCE_ATTR_PREFIX`].
    published_uncontained_reasons: BTreeMap<String, String>,
}

impl DependentResourceTracker {
    pub(super) fn new(config: &Config) -> Self {
        let agent = executor_settings(config);
        let Settings { node_name: node, agent_state_dir: rsctmp, .. } =
            Settings::new(format!("{}-{}", config.tenant, config.site));
        Self {
            agent_toml_resource_records: ResourceRecordStore::new(&agent),
            executor_settings: Settings {
                node_name: node,
                agent_state_dir: rsctmp,
                is_pacemaker_managed: true,
                ..agent
            },
            executor: OnceLock::new(),
            listed_tickets_dir: config.data.join("pacemaker"),
            runtime_dir: config.runtime_dir(),
            last_cib_requested_at: Mutex::default(),
            listing: watch::Sender::default(),
            managed_units: watch::Sender::default(),
        }
    }

    pub(super) fn executor(&self) -> Result<&Executor, BackendError> {
        if let Some(executor) = self.executor.get() {
            return Ok(executor);
        }
        let executor = Executor::new(self.executor_settings.clone())?;
        Ok(self.executor.get_or_init(|| executor))
    }

    pub(super) fn add_reconciler_targets(self: &Arc<Self>, reconciler: &mut Reconciler) {
        reconciler
            .spawn_repair_task(GateRepairTarget::new(&self.executor_settings.agent_state_dir));
        // The error can be ignored here, because each observation reports it.
        if let Ok(executor) = self.executor().cloned() {
            reconciler.spawn_repair_task(DropInRepairTarget {
                executor,
                managed_units: self.managed_units.subscribe(),
            });
            reconciler.spawn_repair_task(UnitSupervisor {
                dependent_tracker: self.clone(),
                listing: self.listing.subscribe(),
            });
        }
    }

    /// Returns `None` before the first update from the CIB.
    pub(super) fn known_tickets_including(&self, ticket: &str) -> Option<Vec<String>> {
        self.managed_units.borrow().as_ref()?;
        let mut tickets = self.listing.borrow().tickets.clone();
        tickets.insert(ticket.to_owned());
        Some(tickets.into_iter().collect())
    }

    /// Records the resources that depend on each ticket, unless a newer CIB has been applied
    /// already. The call blocks on file I/O.
    pub(super) fn update_from_cib(
        &self,
        doc: &mut Document,
        node: &str,
        stops: &BTreeMap<String, Vec<StopOperation>>,
        requested_at: Instant,
    ) -> Result<(), BackendError> {
        let configured = PreparedCluster::from_cib(doc, current_moment()?)
            .map_err(BackendError::invalid_cib)?
            .into_configured_resources();
        let mut updated_at =
            self.last_cib_requested_at.lock().unwrap_or_else(PoisonError::into_inner);
        if *updated_at > Some(requested_at) {
            return Ok(());
        }
        *updated_at = Some(requested_at);
        let (executor, records) = (self.executor()?, to_resource_records(stops));
        let store = executor.record_store();
        for record in &records {
            store.insert(record).map_err(BackendError::ResourceRecordNotWritten)?;
            // Write a new unit's start permit before the drop-in that requires the permit, because
            // Pacemaker may be starting the unit right now.
            if self.may_start(record) {
                executor.permit_unit_start(record)?;
            }
        }
        let mut obsolete = store.list().0;
        obsolete.retain(|old| !records.iter().any(|new| is_same_resource_and_role(new, old)));
        let orphans_awaiting_stop = if obsolete.is_empty() {
            BTreeSet::new()
        } else {
            // A deleted resource stays under its tickets until Pacemaker has stopped it on every
            // node, because the active agent's records tell a release what to wait for.
            let plan = schedule(doc, current_moment()?).map_err(BackendError::invalid_cib)?;
            let (local, anywhere) = (plan.active_orphans_on(node), plan.orphans_awaiting_stop());
            obsolete.retain(|old| !local.contains(&old.id) && !anywhere.contains(&old.id));
            anywhere
        };
        for old in obsolete {
            // A cleanup makes Pacemaker forget a deleted resource that still runs. So keep its
            // record, which `UnitSupervisor` removes after a probe.
            let may_run = executor.is_systemd_unit(&old)
                || (may_run_untracked(&old, &records)
                    && !has_identical_primitive(doc, &old.agent, &old.params));
            if !may_run || configured.contains_key(&old.id) {
                executor.adopt_resource(&ResourceRecord { tickets: Vec::new(), ..old.clone() })?;
                store.remove(&old.id, old.promoted);
            }
        }
        let agents = configured.values().map(|needs| &needs.resource_agent);
        let units = list_managed_units(doc, agents, &records);
        let reports = node_attributes_with_prefix(doc, UNCONTAINED_RESOURCE_ATTR_PREFIX)
            .into_iter()
            .filter(|report| report.node == node);
        let reports = reports
            .map(|report| (report.name_suffix.to_owned(), report.value.to_owned()))
            .collect();
        let listing = DependentListing {
            tickets: stops.keys().cloned().collect(),
            records: records.clone(),
            orphans_awaiting_stop,
            agents_without_params: agents_without_params(doc),
            published_uncontained_reasons: reports,
        };
        self.listing.send_if_modified(|old| std::mem::replace(old, listing) != *old);
        self.managed_units.send_replace(Some(units));
        drop(updated_at);
        let mut missing = stops
            .keys()
            .map(|ticket| self.listed_marker_path(ticket))
            .filter(|path| !path.exists());
        missing
            .try_for_each(|path| {
                fs::create_dir_all(&self.listed_tickets_dir).and_then(|()| fs::write(path, ""))
            })
            .map_err(BackendError::ResourceRecordNotWritten)
    }

    /// Also returns all unreadable records, because they may belong to the ticket.
    pub(super) fn records_for_ticket(
        &self,
        ticket: &str,
    ) -> (Vec<ResourceRecord>, Vec<UnreadableRecord>) {
        let (mut records, unreadable) = ResourceRecordStore::new(&self.executor_settings).list();
        records.retain(|record| record.has_ticket(ticket));
        (records, unreadable)
    }

    /// Returns true if the ticket's dependents have been read from the CIB at least once. Until
    /// then, having no records does not prove that nothing runs, because Pacemaker may have started
    /// resources before Tierce was installed.
    pub(super) fn were_dependents_ever_read(&self, ticket: &str) -> bool {
        self.listed_marker_path(ticket).exists()
    }

    fn listed_marker_path(&self, ticket: &str) -> PathBuf {
        self.listed_tickets_dir.join(ticket.replace('/', "%"))
    }

    /// Markers are files on tmpfs through which the agent and the guard's stop command share state.
    pub(super) fn runtime_marker_path(&self, ticket: &str, suffix: &str) -> PathBuf {
        self.runtime_dir.join(format!("tierce-{}.{suffix}", ticket.replace('/', "%")))
    }

    /// Lets the ticket's systemd units start on this node. The ticket's lease must be published
    /// before this call.
    pub(super) async fn permit_starts(self: &Arc<Self>, ticket: &str) -> Result<(), BackendError> {
        let (records, _) = self.records_for_ticket(ticket);
        let executor = self.executor()?;
        let is_duplicate = |record: &&ResourceRecord| {
            executor.is_systemd_unit(record)
                && self.agent_toml_resource_records.is_under_ticket(&record.id)
        };
        if let Some(record) = records.iter().find(is_duplicate) {
            return Err(BackendError::DuplicateResourceId(record.id.clone()));
        }
        fs::write(self.runtime_marker_path(ticket, "open"), "")
            .map_err(BackendError::ResourceRecordNotWritten)?;
        self.supervise_units(records).await
    }

    /// Stops renewing the start permits of the ticket's units. Each permit is removed when its unit
    /// is stopped.
    pub(super) fn withdraw_start_permission(&self, ticket: &str) {
        if let Err(error) = fs::remove_file(self.runtime_marker_path(ticket, "open"))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(
                ticket,
                %error,
                "cannot revoke the start permit; units can start until the lease expires"
            );
        }
    }

    pub(super) fn are_starts_permitted(&self, ticket: &str) -> bool {
        self.runtime_marker_path(ticket, "open").exists()
    }

    /// Takes deleted scripts for which [`has_detached_twin`] holds, and returns those that still
    /// need a stop. That includes each one whose probes have not ended by `deadline`.
    pub(super) async fn exclude_renamed_scripts(
        &self,
        scripts: Vec<ResourceRecord>,
        deadline: Instant,
    ) -> Vec<ResourceRecord> {
        let Ok(executor) = self.executor() else { return scripts };
        let mut remaining = Vec::new();
        for old in scripts {
            let agents = BTreeSet::from([old.agent.clone()]);
            // One probe that finds it stopped is final, because a later one could find its twin.
            let is_gone = Box::pin(async {
                !own_params(&old.params).is_empty()
                    || executor.probe_finds_stopped(&old).await
                    || is_running_under_new_id(executor, &old, &agents).await
            });
            if !timeout_at(deadline, is_gone).await.unwrap_or(false) {
                remaining.push(old);
            }
        }
        remaining
    }

    fn may_start(&self, record: &ResourceRecord) -> bool {
        record.tickets.iter().all(|ticket| self.are_starts_permitted(ticket))
    }

    async fn supervise_units(
        self: &Arc<Self>,
        records: Vec<ResourceRecord>,
    ) -> Result<(), BackendError> {
        let mut tasks = JoinSet::new();
        for record in records {
            let (this, executor) = (self.clone(), self.executor()?.clone());
            tasks.spawn(async move {
                // Reread the record: a unit that has been detached from its ticket meanwhile must
                // not be put under that ticket's lease again.
                let may_start = || {
                    let current = executor.record_store().get(&record.id, false).ok().flatten();
                    this.may_start(&record) && current.is_some_and(|r| r.tickets == record.tickets)
                };
                Box::pin(executor.observe_and_prepare_unit(&record, may_start)).await
            });
        }
        Ok(tasks.join_all().await.into_iter().collect::<Result<(), _>>()?)
    }
}

fn is_same_resource_and_role(a: &ResourceRecord, b: &ResourceRecord) -> bool {
    (&a.id, a.promoted) == (&b.id, b.promoted)
}

/// True if `old` was last seen running under a ticket, and is not in `current` under another name.
fn may_run_untracked(old: &ResourceRecord, current: &[ResourceRecord]) -> bool {
    let is_renamed = current.iter().any(|new| {
        let mut names = old.params.keys().chain(new.params.keys());
        new.agent == old.agent
            && old.params.keys().any(|name| !is_pacemaker_param(name))
            && names.all(|name| {
                is_pacemaker_param(name) || old.params.get(name) == new.params.get(name)
            })
    });
    old.active && !old.tickets.is_empty() && old.to_spec().is_ok() && !is_renamed
}

/// Recognises a renamed resource that has no record, because it no longer depends on a ticket.
/// Ignores rules, templates and inherited parameters. Without parameters, the id may identify a
/// resource, so nothing matches, and [`is_running_under_new_id`] decides.
fn has_identical_primitive(doc: &Document, agent: &str, params: &BTreeMap<String, String>) -> bool {
    let expected = own_params(params);
    !expected.is_empty()
        && doc.root().descendants().filter(|e| e.name() == "primitive").any(|primitive| {
            let parts = ["class", "provider", "type"].into_iter().filter_map(|a| primitive.attr(a));
            let pairs = primitive.children_named("instance_attributes").flat_map(Element::children);
            let actual: BTreeSet<_> =
                pairs.filter_map(|pair| pair.attr("name").zip(pair.attr("value"))).collect();
            parts.eq(agent.split(':')) && actual == expected
        })
}

fn own_params(params: &BTreeMap<String, String>) -> BTreeSet<(&str, &str)> {
    let own = params.iter().filter(|(name, _)| !is_pacemaker_param(name));
    own.map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// True if `doc` has a resource with the agent and parameters of `old`, and `dependents` has none.
pub(super) fn has_detached_twin(
    doc: &Document,
    old: &ResourceRecord,
    dependents: &[ResourceRecord],
) -> bool {
    let params = own_params(&old.params);
    !dependents.iter().any(|new| new.agent == old.agent && own_params(&new.params) == params)
        && if params.is_empty() {
            agents_without_params(doc).contains(&old.agent)
        } else {
            has_identical_primitive(doc, &old.agent, &old.params)
        }
}

fn agents_without_params(doc: &Document) -> BTreeSet<String> {
    let mut agents = BTreeSet::new();
    for primitive in doc.root().descendants().filter(|e| e.name() == "primitive") {
        let has_params = std::iter::successors(Some(primitive), |e| e.parent())
            .flat_map(|e| e.children_named("instance_attributes"))
            .any(|set| set.attr("id-ref").is_some() || set.child("nvpair").is_some());
        if !has_params {
            let parts = ["class", "provider", "type"].into_iter().filter_map(|a| primitive.attr(a));
            agents.insert(parts.collect::<Vec<_>>().join(":"));
        }
    }
    agents
}

/// Recognises a renamed script without parameters. An agent that finds its service running under an
/// unused id ignores ids, so all its resources without parameters are the same service.
async fn is_running_under_new_id(
    executor: &Executor,
    old: &ResourceRecord,
    agents_without_params: &BTreeSet<String>,
) -> bool {
    let has_params = old.params.keys().any(|name| !is_pacemaker_param(name));
    if has_params || !agents_without_params.contains(&old.agent) {
        return false;
    }
    let unused = ResourceRecord { id: "tierce-unused-id".to_owned(), ..old.clone() };
    let Ok(spec) = unused.to_spec() else { return false };
    let probe = ActionContext { is_probe: true, ..ActionContext::default() };
    let outcome = executor.run(&spec, Action::Monitor, &probe).await;
    executor.record_store().remove(&unused.id, false);
    outcome.status.is_running()
}

/// A failed probe proves nothing, so it suffices only if the script was last known to be stopped.
fn has_deleted_script_stopped(was_active: bool, probe: Status) -> bool {
    probe == Status::NotRunning || !(was_active || probe.is_running())
}

fn is_pacemaker_param(name: &str) -> bool {
    name.starts_with("CRM_meta_") || name == "crm_feature_set"
}

/// The variable that tells a resource agent the name of its node.
pub(super) const NODE_NAME_PARAM: &str = "CRM_meta_on_node";

/// Merges the stop operations of several tickets into one record per resource and role. The
/// operations are in stop order, so `start_sequence` counts down.
pub(super) fn to_resource_records(
    stops: &BTreeMap<String, Vec<StopOperation>>,
) -> Vec<ResourceRecord> {
    let mut records = Vec::<ResourceRecord>::new();
    for (ticket, stops) in stops {
        for StopOperation { active, operation } in stops {
            let mut record = ResourceRecord {
                active: *active,
                start_sequence: u64::MAX - records.len() as u64,
                tickets: vec![ticket.clone()],
                ..tierce_cluster::resource_record_for_operation(operation)
            };
            record.params.insert(NODE_NAME_PARAM.to_owned(), operation.record.node.clone());
            match records.iter_mut().find(|known| is_same_resource_and_role(known, &record)) {
                Some(known) => known.tickets.push(ticket.clone()),
                None => records.push(record),
            }
        }
    }
    records
}

/// Has an entry for each agent, and for each of its devices.
fn list_managed_units<'a>(
    doc: &Document,
    agents: impl Iterator<Item = &'a String>,
    records: &'a [ResourceRecord],
) -> Vec<ManagedUnit> {
    let mut tickets_by_agent: BTreeMap<_, _> = agents.map(|agent| (agent, Vec::new())).collect();
    tickets_by_agent.extend(records.iter().map(|record| (&record.agent, record.tickets.clone())));
    let mut devices_by_agent: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for ResourceDefinition { agent, parameters, .. } in primitive_definitions(doc) {
        let device = parameters.iter().find(|(name, _)| *name == "device");
        devices_by_agent.entry(agent).or_default().insert(device.map(|&(_, value)| value));
    }
    let mut units = Vec::new();
    for (agent, tickets) in tickets_by_agent {
        let devices = devices_by_agent.remove(agent).unwrap_or_else(|| [None].into());
        units.extend(devices.into_iter().filter_map(|device| {
            let device = device.map(str::to_owned);
            Some(ManagedUnit { agent: agent.parse().ok()?, tickets: tickets.clone(), device })
        }));
    }
    units
}

/// Checks Pacemaker's systemd units periodically and after each start or stop. Units that are not
/// contained are published as node attributes, which the active agent reads.
struct UnitSupervisor {
    dependent_tracker: Arc<DependentResourceTracker>,
    listing: watch::Receiver<DependentListing>,
}

impl RepairTarget for UnitSupervisor {
    const KIND: &'static str = "cgroup";

    async fn reconcile(&mut self) -> ReconcileReport {
        let _ = timeout(SYSTEMD_UNIT_CHECK_INTERVAL, self.listing.changed()).await;
        let listing = self.listing.borrow_and_update().clone();
        let unrepaired_faults = self.reconcile_units(listing).await.unwrap_or_else(|error| {
            let text = format!("cannot contain the units of Pacemaker: {error}");
            vec![Finding::site_fault(text, Tierce::Doctor)]
        });
        ReconcileReport { repairs: Vec::new(), unrepaired_faults }
    }
}

impl UnitSupervisor {
    /// Returns a finding for each deleted script whose state is unknown.
    async fn reconcile_units(
        &self,
        listing: DependentListing,
    ) -> Result<Vec<Finding>, BackendError> {
        let DependentListing {
            tickets, records, published_uncontained_reasons: mut reports, ..
        } = listing;
        let mut findings = Vec::new();
        if tickets.is_empty() {
            return Ok(findings);
        }
        let executor = self.dependent_tracker.executor()?;
        self.dependent_tracker.supervise_units(records.clone()).await?;
        for record in &records {
            if executor.is_systemd_unit(record)
                && let Containment::Uncontained(reason) = executor.containment(&record.to_spec()?)
                && let id = strip_instance_number(&record.id)
                && let json = serde_json::to_string(&reason).unwrap_or_default()
                && reports.remove(id).as_ref() != Some(&json)
            {
                update_uncontained_attribute(id, &["--update", &json]).await;
            }
        }
        for id in reports.keys() {
            update_uncontained_attribute(id, &["--delete"]).await;
        }
        for old in executor.record_store().list().0 {
            let is_obsolete = || {
                let latest = self.listing.borrow();
                latest.records.iter().all(|new| new.id != old.id)
                    && !latest.orphans_awaiting_stop.contains(&old.id)
            };
            let is_unit = executor.is_systemd_unit(&old);
            // Pass the tickets, so that a probe that finds the unit stopped also removes it from
            // the guard's registry.
            let probe = ActionContext {
                is_probe: true,
                tickets: if is_unit { old.tickets.clone() } else { Vec::new() },
                ..ActionContext::default()
            };
            if !is_obsolete() {
                continue;
            }
            let outcome = executor.run(&old.to_spec()?, Action::Monitor, &probe).await;
            let may_forget = if is_unit {
                matches!(outcome.status, Status::NotRunning | Status::NotInstalled)
            } else if outcome.status.is_running() {
                let agents = &listing.agents_without_params;
                Box::pin(is_running_under_new_id(executor, &old, agents)).await
            } else {
                !outcome.timed_out && has_deleted_script_stopped(old.active, outcome.status)
            };
            if !is_obsolete() {
                continue;
            }
            if may_forget {
                executor.record_store().remove(&old.id, old.promoted);
            } else if !is_unit && !outcome.status.is_running() {
                let node = old.params.get(NODE_NAME_PARAM).map_or("this node", String::as_str);
                let path = executor.record_store().path(&old.id, old.promoted);
                findings.push(Finding::site_fault(
                    format!("the deleted resource {} may still run: its probe fails", old.id),
                    remedy!("on {node}, stop it by hand, then: rm {}", path.display()),
                ));
            }
        }
        Ok(findings)
    }
}

/// Ignores errors, because the next check repeats a failed update.
async fn update_uncontained_attribute(resource: &str, change: &[&str]) {
    let name = format!("{UNCONTAINED_RESOURCE_ATTR_PREFIX}{resource}");
    let arguments = [&["--name", &name], change].concat();
    let _ = run_pacemaker_command(
        "attrd_updater",
        &arguments,
        Instant::now() + CLUSTER_REQUEST_TIMEOUT,
    )
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_probe_does_not_prove_the_stop_of_a_deleted_script() {
        for status in [Status::Error, Status::NotConfigured, Status::FailedPromoted] {
            assert!(!has_deleted_script_stopped(true, status));
        }
        assert!(has_deleted_script_stopped(true, Status::NotRunning));
        assert!(has_deleted_script_stopped(false, Status::Error));
    }

    #[test]
    fn inherited_parameters_count_as_parameters() {
        let xml = "<cib><primitive id='a' class='ocf' provider='p' type='a'/><group id='g'>\
            <instance_attributes id-ref='i'/><primitive id='b' class='ocf' provider='p' type='b'/>\
            </group></cib>";
        let agents = agents_without_params(&Document::parse(xml).unwrap());
        assert_eq!(agents, BTreeSet::from(["ocf:p:a".to_owned()]));
    }

    #[test]
    fn renamed_script_without_ticket_is_recognised_by_agent_and_parameters() {
        let xml = "<cib><primitive id='new' class='ocf' provider='p' type='t'>\
            <instance_attributes id='i'><nvpair id='n' name='port' value='80'/>\
            </instance_attributes></primitive></cib>";
        let doc = Document::parse(xml.to_owned()).unwrap();
        let is_found = |agent: &str, port: &str| {
            let params = [("port", port), (NODE_NAME_PARAM, "n1")];
            let params = params.map(|(name, value)| (name.to_owned(), value.to_owned()));
            has_identical_primitive(&doc, agent, &BTreeMap::from(params))
        };
        assert!(is_found("ocf:p:t", "80"));
        assert!(!is_found("ocf:p:t", "81"));
        assert!(!is_found("ocf:p:other", "80"));
    }
}
