//! What a site's CIB says about the services of its tickets. The site's agent acts on this.

pub mod primary;
pub mod samba;
pub mod tickets;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_cib::time::Moment;
use tierce_cib::version::{NoVersion, Version};
use tierce_cib::xml::Document;
use tierce_executor::inventory::Inventory;
use tierce_remedy::{Remedy, remedy};
use tierce_scheduler::history::{self, Change};

use self::tickets::ServiceState;
use crate::concerns::{self, Manager};
use crate::inventory::{ends_with_lease, inventories, stop_timeouts};
use crate::repairs::{self, RepairEvent};

/// The state of a site's cluster at one moment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SiteObservation {
    /// The CIB's version; while it is the same nothing else has changed.
    pub version: Option<String>,
    /// The state of each requested ticket, by name.
    pub tickets: BTreeMap<String, ServiceState>,
    /// The resources of each ticket that has some.
    pub inventories: BTreeMap<String, Inventory>,
    /// What is wrong in the cluster, and what helps.
    pub concerns: Vec<Finding>,
    /// The newest repairs on Tierce's own nodes.
    pub repairs: Vec<RepairEvent>,
    /// The names of all nodes and resources.
    pub names: Vec<String>,
    /// How many resources the primary of each ticket has.
    pub primaries: BTreeMap<String, usize>,
    /// The Samba server of each ticket that has one.
    pub samba: BTreeMap<String, samba::Server>,
    /// Tierce's own nodes that are up, and not on standby.
    pub in_service: Vec<String>,
    /// Pacemaker's nodes that are up.
    pub online: Vec<String>,
    /// Pacemaker's name for this node.
    pub node: Option<String>,
}

/// Why a CIB cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ObserveError {
    #[error(transparent)]
    Version(#[from] NoVersion),
    #[error(transparent)]
    Scheduler(#[from] tierce_scheduler::Error),
    #[error("this node's clock is out of range")]
    Clock,
}

/// Where to look if no cure is known.
pub fn read_node_log() -> Remedy {
    remedy!("journalctl -u tierce-agent -n 50")
}

/// Evaluates the CIB of Tierce's own nodes. It blocks while the scheduler runs.
pub(crate) fn observe(
    mut doc: Document,
    tickets: &[String],
) -> Result<SiteObservation, ObserveError> {
    let now = Moment::from_epoch(Timestamp::now().as_second(), 0).ok_or(ObserveError::Clock)?;
    let version = Some(Version::of(doc.root())?.to_string());
    let mut concerns = concerns::of(&doc, Manager::Tierce, tickets);
    let mut tickets = tickets::runs(&mut doc.clone(), tickets, now)?;
    let inventories = inventories(&doc, Manager::Tierce);
    for (name, state) in &mut tickets {
        state.ends_with_lease = inventories.get(name).is_some_and(|all| ends_with_lease(&doc, all));
    }
    for (ticket, timeout) in stop_timeouts(&doc) {
        tickets.entry(ticket).and_modify(|state| state.stop_timeout = timeout);
    }
    let elsewhere = tickets.iter().filter(|(_, state)| state.has_dependents && !state.granted);
    let elsewhere: Vec<String> = elsewhere.map(|(name, _)| name.clone()).collect();
    concerns.extend(could_not_start(&mut doc, &elsewhere, now)?);
    let (names, primaries) = (concerns::names(&doc), primary::resources(&doc));
    let in_service = concerns::in_service(&doc).into_iter().map(str::to_owned).collect();
    let samba = samba::servers(&doc);
    Ok(SiteObservation {
        version,
        tickets,
        concerns,
        names,
        primaries,
        samba,
        in_service,
        repairs: repairs::events(&doc),
        inventories,
        ..SiteObservation::default()
    })
}

/// What is wrong in a cluster of Tierce's own nodes, by its CIB alone.
/// Services that are down come first.
pub fn cluster_faults(doc: &Document) -> Vec<Finding> {
    let ties = doc.root().descendants().filter(|e| e.name() == "rsc_ticket");
    let tickets: BTreeSet<_> = ties.filter_map(|e| e.attr("ticket")).collect();
    let tickets: Vec<_> = tickets.into_iter().map(str::to_owned).collect();
    let look = match observe(doc.clone(), &tickets) {
        Ok(look) => look,
        Err(e) => {
            return vec![Finding::new(
                Severity::Unknown,
                Cause::Site,
                e.to_string(),
                read_node_log(),
            )];
        }
    };
    let down =
        look.tickets.iter().filter(|(_, state)| state.granted).filter_map(|(name, state)| {
            let Finding { text, next, .. } =
                state.idle.clone().or_else(|| state.missing.clone())?;
            Some(Finding::not_running(format!("{name} does not run: {text}"), next))
        });
    down.chain(look.concerns).collect()
}

/// The tickets under which nothing would start if this site got them.
fn could_not_start(
    doc: &mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<Vec<Finding>, ObserveError> {
    if tickets.is_empty() {
        return Ok(Vec::new());
    }
    let grant = |ticket: &String| Change::Ticket {
        ticket: ticket.clone(),
        attribute: "granted".to_owned(),
        value: Some("true".to_owned()),
    };
    history::write(doc, &tickets.iter().map(grant).collect::<Vec<_>>());
    let states = tickets::runs(doc, tickets, now)?.into_iter();
    // A grant clears old failures.
    let idle = states.filter(|(_, state)| state.failed.is_none()).filter_map(|(ticket, state)| {
        let Finding { text, next, .. } = state.idle?;
        let text = format!("a takeover of {ticket} would start nothing: {text}");
        // The plan of a move looks for this cause and ticket.
        let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, next);
        Some(Finding { ticket: Some(ticket), ..finding })
    });
    Ok(idle.collect())
}
