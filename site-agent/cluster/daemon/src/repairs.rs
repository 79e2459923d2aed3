//! Carries a node's repairs to the history of the site's agent, in a node attribute.

use serde::{Deserialize, Serialize};
use tierce_cib::views::ties::ties;
use tierce_cib::xml::{Document, Element};
use tierce_reconciler::{Repair, Subject};

use crate::concerns::reported;

/// The value is a JSON list of the node's newest [`RepairEvent`]s.
pub(crate) const ATTRIBUTE: &str = "tierce-repairs";
/// The greatest length of that list.
pub(crate) const MAX_EVENTS: usize = 8;

/// A repair as the history shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairEvent {
    /// Milliseconds since 1970, on the clock of the repaired machine.
    pub wall_ms: u64,
    /// The ticket that the setting protects, if that is known.
    pub ticket: Option<String>,
    /// A sentence that names the machine and the setting.
    pub text: String,
}

impl RepairEvent {
    /// Describes a repair that `machine` has just made.
    pub fn new(machine: &str, repair: &Repair) -> Self {
        Self {
            wall_ms: tierce_sys::clock::unix_time().as_millis() as u64,
            ticket: repair.tickets.first().cloned(),
            text: format!("at {machine}, {repair}"),
        }
    }
}

/// A ticket of the resource that has the address of a repaired gate.
pub(crate) fn gate_ticket(doc: &Document, repair: &Repair) -> Option<String> {
    let Subject::Gate(address) = repair.subject else { return None };
    let is_address =
        |pair: &Element<'_>| pair.attr("value").is_some_and(|value| value.parse() == Ok(address));
    let pairs = doc.root().descendants().filter(is_address);
    let owners: Vec<_> = pairs.filter_map(|pair| pair.parent()?.parent()?.id()).collect();
    let tied = ties(doc).into_iter().filter(|(id, _)| owners.contains(id));
    tied.flat_map(|(_, tied)| tied.tickets).next().map(|(ticket, _)| ticket.to_owned())
}

/// The newest repairs of all nodes that are up.
pub(crate) fn events(doc: &Document) -> Vec<RepairEvent> {
    let parse = |[_, _, json]: [&str; 3]| serde_json::from_str::<Vec<RepairEvent>>(json);
    reported(doc, ATTRIBUTE).into_iter().flat_map(parse).flatten().collect()
}
