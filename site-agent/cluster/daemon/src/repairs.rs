//! Publishes the machine settings that a node's reconciler has repaired, such as a deleted gate.
//! They go into a node attribute, from which the site's agent copies them into its history.

use serde::{Deserialize, Serialize};
use tierce_cib::views::ticket_deps::ticket_dependencies;
use tierce_cib::xml::{Document, Element};
use tierce_reconciler::{Repair, RepairSubject};

use crate::findings::{PrefixedNodeAttribute, node_attributes_with_prefix};

/// The name of the node attribute that holds the node's newest [`RepairEvent`]s as a JSON list.
pub(crate) const REPAIRS_ATTRIBUTE: &str = "tierce-repairs";
/// The most events that `REPAIRS_ATTRIBUTE` holds. Beyond this number, the oldest are dropped.
pub(crate) const MAX_REPAIR_EVENTS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairEvent {
    /// Milliseconds since 1970, on the clock of the repaired machine.
    pub unix_ms: u64,
    /// The ticket whose protection depends on the repaired setting, if known.
    pub ticket: Option<String>,
    /// A sentence that names the machine and the setting.
    pub description: String,
}

impl RepairEvent {
    /// Stamps the event with the current wall-clock time.
    pub fn new(machine: &str, repair: &Repair) -> Self {
        Self {
            unix_ms: tierce_sys::clock::unix_time().as_millis() as u64,
            ticket: repair.tickets.first().cloned(),
            description: format!("at {machine}, {repair}"),
        }
    }
}

/// Finds the resource that has the repaired address as a parameter, and returns its first ticket.
/// `None` if the repair concerns neither an address nor its gate.
pub(crate) fn ticket_for_repaired_address(doc: &Document, repair: &Repair) -> Option<String> {
    let (RepairSubject::Gate(address) | RepairSubject::Address(address)) = repair.subject else {
        return None;
    };
    let is_address =
        |pair: &Element<'_>| pair.attr("value").is_some_and(|value| value.parse() == Ok(address));
    let pairs = doc.root().descendants().filter(is_address);
    let owners: Vec<_> = pairs.filter_map(|pair| pair.parent()?.parent()?.id()).collect();
    let dependency = ticket_dependencies(doc).into_iter().filter(|(id, _)| owners.contains(id));
    dependency
        .flat_map(|(_, dependency)| dependency.loss_effect_by_ticket)
        .next()
        .map(|(ticket, _)| ticket.to_owned())
}

/// The newest repairs of all nodes that are up.
pub(crate) fn read_repair_events(doc: &Document) -> Vec<RepairEvent> {
    let parse =
        |report: PrefixedNodeAttribute<'_>| serde_json::from_str::<Vec<RepairEvent>>(report.value);
    node_attributes_with_prefix(doc, REPAIRS_ATTRIBUTE)
        .into_iter()
        .flat_map(parse)
        .flatten()
        .collect()
}
