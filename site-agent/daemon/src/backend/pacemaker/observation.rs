//! Polls the CIB, and repairs Tierce's constraints in it.

use std::fs;
use std::sync::Arc;

use jiff::Timestamp;
use tierce_api::finding::Cause;
use tierce_cib::xml::Document;
use tierce_cluster::findings::{self, ClusterManager};
use tierce_cluster::inventory::resource_inventories_by_ticket;
use tierce_cluster::observation::operations::{
    keep_results_of_nodes_without_history, read_operation_results,
};
use tierce_cluster::observation::tickets::online_nodes;
use tierce_executor::record::ResourceRecord;
use tierce_scheduler::{history, schedule};
use tierce_sys::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::dependents::{DependentResourceTracker, NODE_NAME_PARAM, to_resource_records};
use super::{
    BackendError, SiteObservation, cib, current_moment, local_node_name, run_pacemaker_command,
    with_cib,
};
use crate::backend::limits::{CLUSTER_POLL_INTERVAL, CLUSTER_REQUEST_TIMEOUT, UNIT_UNBIND_DELAY};

const SAVED_CIB_PATH: &str = "/var/lib/pacemaker/cib/cib.xml";

/// A ban can expire without a change of the CIB, so an unfit site is evaluated again this often.
const UNFIT_SITE_RECHECK_SECONDS: i64 = 5;

/// Adds the constraints that keep these tickets' dependents on guarded nodes. Returns true if
/// obsolete Tierce constraints were found, and deletes them if `prune` is set.
///
/// Retries, because a start and the periodic check may race to create the same constraint.
pub(super) async fn repair_constraints(
    tickets: &[String],
    prune: bool,
    deadline: Instant,
) -> Result<bool, BackendError> {
    let mut last = Ok(false);
    for _ in 0..3 {
        last = try_repair_constraints(tickets, prune, deadline).await;
        if last.is_ok() {
            break;
        }
    }
    last
}

/// Gives the poll time to delete the constraint of a resource that was just detached from its
/// ticket. That constraint would stop the resource together with the ticket.
pub(super) async fn wait_for_constraint_pruning(tickets: Vec<String>, deadline: Instant) {
    let deadline = deadline.min(Instant::now() + UNIT_UNBIND_DELAY * 2);
    while Instant::now() < deadline {
        let tickets = tickets.clone();
        let repairs =
            with_cib(deadline, move |doc| Ok(cib::plan_constraint_repairs(doc, &tickets))).await;
        if !repairs.unwrap_or_default().iter().any(cib::ConstraintRepair::is_deletion) {
            return;
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

async fn try_repair_constraints(
    tickets: &[String],
    prune: bool,
    deadline: Instant,
) -> Result<bool, BackendError> {
    let tickets = tickets.to_vec();
    let repairs =
        with_cib(deadline, move |doc| Ok(cib::plan_constraint_repairs(doc, &tickets))).await?;
    for repair in &repairs {
        if prune || !repair.is_deletion() {
            let args =
                [repair.cibadmin_option, "--scope", "constraints", "--xml-text", &repair.xml];
            run_pacemaker_command("cibadmin", &args, deadline).await?;
        }
    }
    Ok(repairs.iter().any(cib::ConstraintRepair::is_deletion))
}

/// Returns `last` without any repair if the CIB version has not changed.
pub(super) async fn observe_and_repair_constraints(
    dependents: &Arc<DependentResourceTracker>,
    tickets: &[String],
    is_active_agent: bool,
    last: SiteObservation,
) -> Result<SiteObservation, BackendError> {
    let deadline = Instant::now() + CLUSTER_REQUEST_TIMEOUT * 5;
    let header = run_pacemaker_command("cibadmin", &["--query", "--no-children"], deadline).await?;
    let is_unfit = last.findings.iter().any(|finding| finding.cause == Cause::StandbyUnfit);
    let period =
        if is_unfit { Timestamp::now().as_second() / UNFIT_SITE_RECHECK_SECONDS } else { 0 };
    let pacemaker_cache_key = Some((header, period));
    if pacemaker_cache_key == last.pacemaker_cache_key {
        return Ok(last);
    }
    let has_leftovers = is_active_agent && repair_constraints(tickets, false, deadline).await?;
    let mut observation =
        read_cluster_and_record_dependents(dependents, tickets.to_vec(), deadline).await?;
    if has_leftovers {
        // Give the nodes time to unbind their units before the obsolete constraints are deleted.
        // Pacemaker then starts those resources at once, and systemd would skip the start of a unit
        // that is still bound to a ticket.
        sleep(UNIT_UNBIND_DELAY).await;
        repair_constraints(tickets, true, deadline + UNIT_UNBIND_DELAY).await?;
    }
    // The first observation is not logged, because its operations predate this agent.
    if is_active_agent && last.local_node.is_some() {
        log_cluster_changes(&last, &observation);
    }
    keep_results_of_nodes_without_history(
        last.operation_results,
        &mut observation.operation_results,
    );
    Ok(SiteObservation { pacemaker_cache_key, ..observation })
}

fn log_cluster_changes(previous: &SiteObservation, current: &SiteObservation) {
    for node in previous.online_nodes.iter().filter(|node| !current.online_nodes.contains(node)) {
        tracing::warn!(node, "node left the Pacemaker cluster");
    }
    for node in current.online_nodes.iter().filter(|node| !previous.online_nodes.contains(node)) {
        tracing::info!(node, "node joined the Pacemaker cluster");
    }
    for result in current.operation_results.difference(&previous.operation_results) {
        result.log();
    }
}

pub(super) async fn read_cluster_and_record_dependents(
    dependents: &Arc<DependentResourceTracker>,
    tickets: Vec<String>,
    deadline: Instant,
) -> Result<SiteObservation, BackendError> {
    let (node, dependents) = (local_node_name(deadline).await?, dependents.clone());
    let requested_at = Instant::now();
    with_cib(deadline, move |doc| {
        let online = online_nodes(doc);
        let operation_results = read_operation_results(doc);
        let mut cluster_findings =
            findings::collect_findings(doc, ClusterManager::Pacemaker, &tickets);
        let (states, stops) =
            cib::ticket_states_and_stops(doc, &tickets, &node, current_moment()?)?
                .into_iter()
                .map(|(ticket, (state, stops))| ((ticket.clone(), state), (ticket, stops)))
                .unzip();
        cluster_findings.extend(cib::takeover_findings(doc, &states, current_moment()?));
        dependents.update_from_cib(doc, &node, &stops, requested_at)?;
        Ok(SiteObservation {
            tickets: states,
            inventories: resource_inventories_by_ticket(doc, ClusterManager::Pacemaker),
            findings: cluster_findings,
            identifiers: findings::non_secret_identifiers(doc),
            dns_resources: tierce_cluster::observation::dns::dns_resources_by_ticket(doc),
            definitions: tierce_cluster::observation::definitions::resource_definitions_by_ticket(
                doc,
            )
            .into(),
            online_nodes: online,
            operation_results,
            local_node: Some(node),
            is_out_of_service: cib::out_of_service_reason(doc).is_some(),
            ..SiteObservation::default()
        })
    })
    .await
}

/// What a stopped Pacemaker has left on this node's disk.
pub(super) struct SavedConfiguration {
    pub(super) local_node: String,
    pub(super) other_nodes: Vec<String>,
    dependents: Vec<ResourceRecord>,
}

impl SavedConfiguration {
    /// Returns `None` if the file is unusable, or if a dependent without a record may run here.
    pub(super) async fn read_if_records_suffice(
        tracker: &DependentResourceTracker,
        tickets: &[String],
    ) -> Option<Self> {
        let executor = tracker.executor().ok()?;
        let records = executor.record_store().list().0;
        let recorded_name = records.iter().find_map(|r| r.params.get(NODE_NAME_PARAM).cloned());
        let node = recorded_name.or_else(|| nix::unistd::gethostname().ok()?.into_string().ok())?;
        let tickets = tickets.to_vec();
        let read = move || Self::parse(&fs::read_to_string(SAVED_CIB_PATH).ok()?, node, &tickets);
        let saved = spawn_blocking(read).await.ok()??;
        for new in &saved.dependents {
            let is_recorded = records.iter().any(|old| {
                (&old.id, &old.agent, &old.params, &old.tickets)
                    == (&new.id, &new.agent, &new.params, &new.tickets)
            });
            if !is_recorded && !executor.probe_finds_stopped(new).await {
                return None;
            }
        }
        Some(saved)
    }

    fn parse(xml: &str, local_node: String, tickets: &[String]) -> Option<Self> {
        let mut doc = Document::parse(xml).ok()?;
        let nodes = doc.root().child("configuration")?.child("nodes")?.children();
        let mut other_nodes: Vec<String> =
            nodes.filter_map(|node| node.attr("uname")).map(str::to_owned).collect();
        let position = other_nodes.iter().position(|node| *node == local_node)?;
        other_nodes.remove(position);
        // Pacemaker saves no status section, and this call adds an empty one.
        history::apply_status_changes(&mut doc, &[]);
        let plan = schedule(&mut doc, current_moment().ok()?).ok()?;
        let stops = tickets.iter().map(|t| (t.clone(), plan.stop_operations(t, &local_node)));
        let dependents = to_resource_records(&stops.collect());
        Some(Self { local_node, other_nodes, dependents })
    }
}

#[cfg(test)]
mod tests {
    use super::super::dependents::has_detached_twin;
    use super::*;

    #[test]
    fn twin_of_a_deleted_script_counts_only_outside_the_ticket() {
        let xml = "<cib><configuration><crm_config/><nodes><node id='1' uname='n1'/></nodes>
            <resources><primitive id='new' class='ocf' provider='p' type='flag'/></resources>
            <constraints><rsc_ticket id='c' rsc='new' ticket='t'/></constraints>
            </configuration></cib>";
        let saved = SavedConfiguration::parse(xml, "n1".to_owned(), &["t".to_owned()]).unwrap();
        let old = ResourceRecord { id: "old".to_owned(), ..saved.dependents[0].clone() };
        let doc = Document::parse(xml).unwrap();
        assert!(has_detached_twin(&doc, &old, &[]));
        assert!(!has_detached_twin(&doc, &old, &saved.dependents));
        assert!(!has_detached_twin(&Document::new("cib"), &old, &[]));
    }

    #[test]
    fn saved_configuration_lists_other_nodes_and_dependents_only_for_a_known_node() {
        let xml = "<cib><configuration><crm_config/><nodes><node id='1' uname='n1'/>
            <node id='2' uname='n2'/></nodes><resources>
            <primitive id='web' class='ocf' provider='heartbeat' type='Dummy'/></resources>
            <constraints><rsc_ticket id='c' rsc='web' ticket='t'/></constraints>
            </configuration></cib>";
        let parse = |node: &str| SavedConfiguration::parse(xml, node.to_owned(), &["t".to_owned()]);
        let saved = parse("n1").unwrap();
        assert_eq!(saved.other_nodes, ["n2"]);
        assert_eq!(saved.dependents[0].id, "web");
        assert!(parse("n3").is_none());
    }
}
