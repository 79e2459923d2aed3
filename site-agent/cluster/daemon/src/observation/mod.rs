//! Derives the state of each ticket's service from a site's CIB, as input for the site's agent.

pub mod definitions;
pub mod dns;
pub mod operations;
pub mod primary;
pub mod samba;
pub mod tickets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_cib::time::Moment;
use tierce_cib::version::{InvalidVersion, Version};
use tierce_cib::xml::Document;
use tierce_executor::inventory::Inventory;
use tierce_remedy::{Remedy, remedy};
use tierce_scheduler::history::{self, StatusChange};

use self::tickets::ServiceState;
use crate::findings::{self, ClusterManager};
use crate::inventory::{is_stop_by_lease_end_guaranteed, resource_inventories_by_ticket};
use crate::repairs::{self, RepairEvent};

/// The state of a site's cluster at one moment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SiteObservation {
    /// The version of the CIB that was observed. The agent needs no new observation while this
    /// version stays the same. `None` at a Pacemaker site.
    pub cib_version: Option<String>,
    /// The root element of Pacemaker's CIB, and the number of the period in which it was evaluated.
    #[serde(skip)]
    pub pacemaker_cache_key: Option<(String, i64)>,
    /// The state of each requested ticket, by name.
    pub tickets: BTreeMap<String, ServiceState>,
    /// The resources that depend on each ticket, keyed by ticket name. A ticket without resources
    /// has no entry.
    pub inventories: BTreeMap<String, Inventory>,
    pub findings: Vec<Finding>,
    /// The machine settings that the nodes have repaired most recently. Empty at a Pacemaker site.
    pub repairs: Vec<RepairEvent>,
    /// The names that findings may mention, such as those of nodes, resources and constraints. None
    /// of them is secret.
    pub identifiers: Vec<String>,
    /// The number of `ocf:tierce:primary` resources for each ticket.
    pub primary_counts: BTreeMap<String, usize>,
    /// The Samba server of each ticket that has one.
    pub samba_servers: BTreeMap<String, samba::SambaPaths>,
    /// The `ocf:tierce:dns` resources of each ticket that has any.
    #[serde(default)]
    pub dns_resources: BTreeMap<String, Vec<dns::DnsParameters>>,
    /// The resources that depend on each ticket.
    #[serde(default)]
    pub definitions: Arc<definitions::DefinitionsByTicket>,
    /// The nodes that are up and not on standby. Empty at a Pacemaker site.
    pub nodes_in_service: Vec<String>,
    /// The nodes that are up. Filled only at a Pacemaker site.
    pub online_nodes: Vec<String>,
    /// The actions that Pacemaker has finished, for the agent to log. Empty for Tierce's own nodes,
    /// which log their actions themselves.
    #[serde(skip)]
    pub operation_results: BTreeSet<operations::FinishedOperation>,
    /// Pacemaker's name for this node.
    pub local_node: Option<String>,
    /// Pacemaker starts nothing at all, whatever the resources and constraints say.
    #[serde(skip)]
    pub is_out_of_service: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ObserveError {
    #[error(transparent)]
    Version(#[from] InvalidVersion),
    #[error(transparent)]
    Scheduler(#[from] tierce_scheduler::Error),
    #[error("this node's clock is out of range")]
    ClockOutOfRange,
}

/// Returns the advice to read the node's log, which is the fallback for findings without a specific
/// remedy.
pub fn node_log_remedy() -> Remedy {
    remedy!("journalctl -u tierce-agent -n 50")
}

/// Derives the state of `tickets` from the CIB of a site that runs Tierce's own nodes rather than
/// Pacemaker. Blocks while the scheduler runs.
pub(crate) fn observe_site(
    mut doc: Document,
    tickets: &[String],
) -> Result<SiteObservation, ObserveError> {
    let now = Moment::from_epoch_seconds(Timestamp::now().as_second(), 0)
        .ok_or(ObserveError::ClockOutOfRange)?;
    let version = Some(Version::from_element(doc.root())?.to_string());
    let mut findings = findings::collect_findings(&doc, ClusterManager::Tierce, tickets);
    let mut tickets = tickets::service_states_at_tierce_site(&mut doc.clone(), tickets, now)?;
    let inventories = resource_inventories_by_ticket(&doc, ClusterManager::Tierce);
    for (name, state) in &mut tickets {
        state.is_stop_guaranteed &= inventories
            .get(name)
            .is_some_and(|inventory| is_stop_by_lease_end_guaranteed(&doc, inventory));
    }
    let ungranted = tickets.iter().filter(|(_, state)| state.has_dependents && !state.is_granted);
    let ungranted: Vec<String> = ungranted.map(|(name, _)| name.clone()).collect();
    findings.extend(simulated_takeover_findings(&mut doc, &ungranted, now)?);
    let (names, primaries) =
        (findings::non_secret_identifiers(&doc), primary::count_primary_resources_by_ticket(&doc));
    let in_service =
        findings::online_nodes_not_in_standby(&doc).into_iter().map(str::to_owned).collect();
    let samba = samba::samba_paths_by_ticket(&doc);
    Ok(SiteObservation {
        cib_version: version,
        tickets,
        findings,
        identifiers: names,
        primary_counts: primaries,
        samba_servers: samba,
        dns_resources: dns::dns_resources_by_ticket(&doc),
        definitions: definitions::resource_definitions_by_ticket(&doc).into(),
        nodes_in_service: in_service,
        repairs: repairs::read_repair_events(&doc),
        inventories,
        ..SiteObservation::default()
    })
}

/// Lists the problems that `doc` shows, starting with the granted tickets whose service is down.
/// `doc` must be the CIB of a site that runs Tierce's own nodes rather than Pacemaker.
pub fn findings_from_cib(doc: &Document) -> Vec<Finding> {
    let ticket_constraints = doc.root().descendants().filter(|e| e.name() == "rsc_ticket");
    let tickets: BTreeSet<_> = ticket_constraints.filter_map(|e| e.attr("ticket")).collect();
    let tickets: Vec<_> = tickets.into_iter().map(str::to_owned).collect();
    let observation = match observe_site(doc.clone(), &tickets) {
        Ok(observation) => observation,
        Err(e) => {
            return vec![Finding::new(
                Severity::Unknown,
                Cause::Site,
                e.to_string(),
                node_log_remedy(),
            )];
        }
    };
    let down = observation.tickets.iter().filter(|(_, state)| state.is_granted).filter_map(
        |(name, state)| {
            let Finding { text, remedy, .. } =
                state.idle_finding.clone().or_else(|| state.missing_resource_finding.clone())?;
            Some(Finding::not_running(format!("{name} does not run: {text}"), remedy))
        },
    );
    down.chain(observation.findings).collect()
}

/// Marks `tickets` as granted in `doc`, and returns a finding for each ticket under which no
/// resource would start.
fn simulated_takeover_findings(
    doc: &mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<Vec<Finding>, ObserveError> {
    if tickets.is_empty() {
        return Ok(Vec::new());
    }
    let grant = |ticket: &String| StatusChange::TicketAttribute {
        ticket: ticket.clone(),
        attribute: "granted".to_owned(),
        value: Some("true".to_owned()),
    };
    history::apply_status_changes(doc, &tickets.iter().map(grant).collect::<Vec<_>>());
    let states = tickets::service_states_at_tierce_site(doc, tickets, now)?.into_iter();
    // A ticket that is idle because of an old failure is not reported, because a real grant would
    // clear that failure.
    let idle =
        states.filter(|(_, state)| state.failure_reason.is_none()).filter_map(|(ticket, state)| {
            let Finding { text, remedy, .. } = state.idle_finding?;
            let text = format!("a takeover of {ticket} would start nothing: {text}");
            // The finding must have the cause `StandbyUnfit` and name its ticket, because the code
            // that plans a ticket's move recognizes an unfit target site by these two fields.
            let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, remedy);
            Some(Finding { ticket: Some(ticket), ..finding })
        });
    Ok(idle.collect())
}
