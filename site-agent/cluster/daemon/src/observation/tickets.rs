//! Derives the state of each ticket's service from a CIB and the scheduler's plan. It does no I/O.

mod down;
mod whole;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_api::finding::Finding;
use tierce_cib::time::Moment;
use tierce_cib::values::score;
use tierce_cib::views::endings::endings;
use tierce_cib::views::ties::marked;
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::{Error, Explanation, Own, Plan, Why, schedule};

use down::Down;

/// The state of a ticket in this cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceState {
    /// The cluster says that it is granted.
    pub granted: bool,
    /// It is on standby: nothing may run under it, although it is granted.
    pub standby: bool,
    /// Some resource of the cluster depends on it.
    pub has_dependents: bool,
    /// Dependents may run on this node.
    pub allowed: bool,
    /// What runs under it: `web on n1`.
    pub active: Vec<String>,
    /// The cluster is starting or stopping some of it, or will.
    pub in_transition: bool,
    /// It has failed, and the cluster does not try again.
    pub failed: Option<String>,
    /// Resources that are down because they have failed.
    pub failed_resources: BTreeSet<String>,
    /// The fail counts of the parts that the cluster would restart for ever, summed over all nodes.
    pub fail_counts: BTreeMap<String, u32>,
    /// Nothing of it runs, and the cluster does not mean to change that.
    pub idle: Option<Finding>,
    /// A part that clients need does not run at this moment.
    pub missing: Option<Finding>,
    /// That part stays down, although nobody has stopped it and no node is lost.
    pub stranded: bool,
    /// A part runs that the cluster would not stop for a move.
    pub unmanaged: bool,
    /// On each node, its parts are contained or the guard resets the machine.
    pub ends_with_lease: bool,
    /// The sum of the timeouts along its longest chain of stops and demotions.
    pub stop_timeout: Duration,
}

/// A resource that depends on a ticket; with a role, only in that role.
type Dependent = (String, Option<String>);

/// Resources that depend on a ticket, with the role that does.
pub fn dependents<'a>(doc: &'a Document, ticket: &str) -> Vec<(&'a str, Option<&'a str>)> {
    let section = doc.root().child("configuration").and_then(|c| c.child("constraints"));
    let all = section.into_iter().flat_map(|s| s.children_named("rsc_ticket"));
    let mut found = Vec::new();
    for constraint in all.filter(|c| c.attr("ticket") == Some(ticket)) {
        found.extend(constraint.attr("rsc").map(|rsc| (rsc, constraint.attr("rsc-role"))));
        for set in constraint.children_named("resource_set") {
            let members = set.children_named("resource_ref").filter_map(Element::id);
            found.extend(members.map(|rsc| (rsc, set.attr("role"))));
        }
    }
    found
}

/// The state of these tickets in a cluster of Tierce's own nodes, which are all guarded.
pub(super) fn runs(
    doc: &mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<BTreeMap<String, ServiceState>, Error> {
    let (_, states) = planned(doc, tickets, now)?;
    Ok(states
        .into_iter()
        .map(|(ticket, state)| (ticket, ServiceState { allowed: true, ..state }))
        .collect())
}

/// Runs the scheduler, and returns its plan and the state of each of `tickets`, in their order.
/// It leaves `allowed` false.
pub fn planned<'a>(
    doc: &'a mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<(Plan<'a>, Vec<(String, ServiceState)>), Error> {
    let state = |ticket: &String| (ticket.clone(), granted(doc, ticket), names(doc, ticket));
    let states: Vec<_> = tickets.iter().map(state).collect();
    let known = Known {
        failures: failures(doc),
        disabled: disabled(doc).into_iter().map(str::to_owned).collect(),
        pending: pending(doc),
        online: online(doc).into_iter().collect(),
    };
    let needs = whole::Needs::of(doc);
    let stop_timeouts: BTreeMap<_, _> =
        endings(doc).into_iter().map(|(ticket, end)| (ticket.to_owned(), end.time)).collect();
    let plan = schedule(doc, now)?;
    let states = states.into_iter().map(|(ticket, (granted, standby), resources)| {
        let has_dependents = !resources.is_empty();
        let mut state = ServiceState {
            granted,
            standby,
            has_dependents,
            stop_timeout: stop_timeouts.get(&ticket).copied().unwrap_or_default(),
            ..service_state(&plan, &resources, &known)
        };
        needs.judge(&ticket, &plan, &known, &mut state);
        state.unmanaged = granted && plan.runs_unmanaged(&ticket);
        (ticket, state)
    });
    let states = states.collect();
    Ok((plan, states))
}

/// Nodes that are up, remote ones too.
pub fn online(doc: &Document) -> Vec<String> {
    let status = doc.root().child("status");
    let states = status.into_iter().flat_map(|status| status.children_named("node_state"));
    // Pacemaker 3 has a timestamp here instead of a word.
    let yes = |state: &Element<'_>, name| {
        state.attr(name).is_some_and(|said| !matches!(said, "false" | "offline" | "0"))
    };
    let up = states.filter(|state| {
        let remote = state.attr("remote_node") == Some("true");
        yes(state, "in_ccm") && (remote || yes(state, "crmd"))
    });
    up.filter_map(|state| state.attr("uname")).map(str::to_owned).collect()
}

fn names(doc: &Document, ticket: &str) -> Vec<Dependent> {
    let owned = |(rsc, role): (&str, Option<&str>)| (rsc.to_owned(), role.map(str::to_owned));
    dependents(doc, ticket).into_iter().map(owned).collect()
}

/// Whether a ticket is granted, and whether it is on standby.
fn granted(doc: &Document, ticket: &str) -> (bool, bool) {
    let tickets = doc.root().child("status").and_then(|status| status.child("tickets"));
    let state = tickets.and_then(|t| t.children().find(|t| t.id() == Some(ticket)));
    let is = |name| state.and_then(|state| state.attr(name)) == Some("true");
    (is("granted"), is("standby"))
}

/// The fail counts of the resources that have failed since somebody cleaned up, over all nodes.
fn failures(doc: &Document) -> BTreeMap<String, u32> {
    let status = doc.root().child("status");
    let pairs = status.into_iter().flat_map(Element::descendants).filter(|e| e.name() == "nvpair");
    let counts = pairs.filter_map(|pair| {
        let resource = pair.attr("name")?.strip_prefix("fail-count-")?.split('#').next()?;
        Some((resource, pair.attr("value").and_then(score).map_or(1, i32::unsigned_abs)))
    });
    let mut totals = BTreeMap::<String, u32>::new();
    for (resource, count) in counts.filter(|(_, count)| *count > 0) {
        let total = totals.entry(resource.to_owned()).or_default();
        *total = total.saturating_add(count);
    }
    totals
}

/// Resources with a pending action. The plan treats a pending start as done.
fn pending(doc: &Document) -> BTreeSet<String> {
    let status = doc.root().child("status");
    let resources =
        status.into_iter().flat_map(Element::descendants).filter(|e| e.name() == "lrm_resource");
    let waits = |e: &Element<'_>| e.children().any(|op| op.attr("op-status") == Some("-1"));
    let names = resources.filter(waits).filter_map(Element::id);
    names.map(|id| id.split(':').next().unwrap_or(id).to_owned()).collect()
}

/// What the status says, beside the plan.
struct Known {
    failures: BTreeMap<String, u32>,
    /// The plan does not name this reason on a node that has another one already.
    disabled: BTreeSet<String>,
    pending: BTreeSet<String>,
    online: BTreeSet<String>,
}

fn service_state(plan: &Plan<'_>, resources: &[Dependent], known: &Known) -> ServiceState {
    let mut state = ServiceState::default();
    let (mut down, mut lost) = (BTreeSet::new(), BTreeSet::new());
    let mut serves = false;
    for (rsc, role) in resources {
        let promoted = matches!(role.as_deref(), Some("Promoted" | "Master"));
        for part in plan.parts(rsc) {
            let Some(why) = plan.explain(&part) else { continue };
            let name = part.split(':').next().unwrap_or(&part);
            if !promoted || why.role == "Promoted" {
                state.active.extend(why.active_on.iter().map(|node| format!("{part} on {node}")));
                let (here, away): (Vec<_>, Vec<_>) =
                    why.active_on.iter().partition(|node| known.online.contains(*node));
                serves |= !here.is_empty();
                lost.extend(
                    away.into_iter()
                        .map(|node| (Down::Lost { node: node.clone() }, name.to_owned())),
                );
            }
            state.in_transition |= why.role != why.next_role || known.pending.contains(name);
            if why.role != "Stopped" || why.next_role != "Stopped" {
                if promoted && why.role != "Promoted" {
                    down.insert((Down::Unpromoted, name.to_owned()));
                }
            } else if known.disabled.contains(name) || is_disabled(&why) {
                down.insert((Down::Disabled { whole: rsc.clone() }, name.to_owned()));
            } else if known.failures.contains_key(name) {
                down.insert((Down::Failed, name.to_owned()));
                state.failed_resources.insert(name.to_owned());
            } else {
                down.insert((Down::stopped(&why), name.to_owned()));
            }
        }
    }
    // Of a clone some instances may be down while the service is there.
    let quiet = state.active.is_empty() && !state.in_transition;
    // What was on a lost node waits for its fencing, perhaps for ever.
    let waits = lost.first().filter(|_| !serves);
    state.idle = waits.or(down.first().filter(|_| quiet)).map(|(down, name)| down.told(name));
    state.failed =
        state.failed_resources.first().filter(|_| quiet).map(|name| Down::Failed.why(name));
    state
}

fn disabled(doc: &Document) -> BTreeSet<&str> {
    marked(doc, "target-role", |role| role.eq_ignore_ascii_case("stopped"))
}

fn is_disabled(why: &Explanation) -> bool {
    why.nodes.iter().flat_map(|node| &node.parts).any(|part| part.why == Why::Own(Own::Stopped))
}
