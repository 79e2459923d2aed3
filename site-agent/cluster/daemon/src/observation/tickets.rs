//! Derives the state of each ticket's service from a CIB and the scheduler's plan. It does no I/O.

mod down_reason;
mod required_resources;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_api::finding::Finding;
use tierce_cib::time::Moment;
use tierce_cib::values::parse_score;
use tierce_cib::views::teardown::ticket_teardowns;
use tierce_cib::views::ticket_deps::resources_with_meta_attribute;
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::{
    BuiltinScoreRule, Error, Plan, ResourceExplanation, ScoreSource, schedule,
    strip_instance_number,
};

use crate::inventory::planned_stop_timeouts_by_ticket;
use down_reason::DownReason;

/// The state of one ticket and its dependent resources in the local cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceState {
    /// Whether the CIB's status section shows the ticket as granted. The ledger is not consulted.
    pub is_granted: bool,
    /// No resource may run under a ticket on standby, even if it is granted.
    pub is_standby: bool,
    /// The nodes have finished the release of the ticket's current term, and refuse to renew it.
    #[serde(default)]
    pub is_released: bool,
    pub has_dependents: bool,
    /// The resources that depend on the ticket may run on this node.
    pub may_run_locally: bool,
    /// The running resources that depend on the ticket, each with its node, as in `web on n1`.
    pub active_resources: Vec<String>,
    /// A dependent is being started or stopped, or is scheduled to be.
    pub in_transition: bool,
    /// Set if the service has failed and the cluster will not retry.
    pub failure_reason: Option<String>,
    /// Resources that are down because they have failed.
    pub failed_resources: BTreeSet<String>,
    /// The fail count, summed over all nodes, of each required resource that the cluster would
    /// restart indefinitely. Resources with several instances, a `migration-threshold` or ignored
    /// failures are left out.
    pub fail_counts: BTreeMap<String, u32>,
    /// Why the service is down. Set if no dependent resource runs and the cluster plans no change,
    /// or if dependents are active only on lost nodes.
    pub idle_finding: Option<Finding>,
    /// Set if a resource that clients need is not running at the moment.
    pub missing_resource_finding: Option<Finding>,
    /// True if a required resource is down and expected to stay so. False while any required
    /// resource is disabled, on a lost node, awaiting recovery, or being started or stopped.
    pub is_stuck_down: bool,
    /// Set if the ticket is granted, and the site cannot bring its service back by itself.
    pub unrecoverable_reason: Option<UnrecoverableReason>,
    /// A resource is running that the cluster would not stop for a move.
    pub has_unmanaged_resource: bool,
    /// True if the dependent resources are certain to stop by the end of the lease, because on
    /// every node they are contained or the guard resets the machine.
    pub is_stop_guaranteed: bool,
    /// The sum of the timeouts along the longest chain of stops and demotions.
    pub stop_timeout: Duration,
}

/// Why a service stays down at a site, although no operator has stopped it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnrecoverableReason {
    /// A required resource may run on no node, or its address has no carrier.
    NoUsableNode,
    /// A required resource was on a node that is lost, and the fencing of that node has failed.
    FencingFailed,
}

struct TicketDependent {
    resource: String,
    /// If set, only this role of the resource needs the ticket.
    role: Option<String>,
}

struct TicketFlags {
    is_granted: bool,
    is_standby: bool,
    is_released: bool,
}

/// Returns the id of each resource in the ticket's `rsc_ticket` constraints, with its role if one
/// is given.
pub fn ticket_dependents<'a>(doc: &'a Document, ticket: &str) -> Vec<(&'a str, Option<&'a str>)> {
    let section = doc.root().child("configuration").and_then(|c| c.child("constraints"));
    let constraints = section.into_iter().flat_map(|s| s.children_named("rsc_ticket"));
    let mut found = Vec::new();
    for constraint in constraints.filter(|c| c.attr("ticket") == Some(ticket)) {
        found.extend(constraint.attr("rsc").map(|rsc| (rsc, constraint.attr("rsc-role"))));
        for set in constraint.children_named("resource_set") {
            let members = set.children_named("resource_ref").filter_map(Element::id);
            found.extend(members.map(|rsc| (rsc, set.attr("role"))));
        }
    }
    found
}

/// Computes the state of each ticket's service at a site that runs Tierce's own nodes rather than
/// Pacemaker. `may_run_locally` is always true there, because every node runs its own guard.
pub(super) fn service_states_at_tierce_site(
    doc: &mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<BTreeMap<String, ServiceState>, Error> {
    let timeouts = planned_stop_timeouts_by_ticket(doc);
    let (plan, states) = compute_plan_and_service_states(doc, tickets, now)?;
    let states = states.into_iter().map(|(ticket, state)| {
        let stop_timeout =
            timeouts.get(&ticket).copied().unwrap_or_default() + plan.orphan_stop_timeout(&ticket);
        // An orphan's containment is unknown. `observe_site` checks the configured resources.
        let is_stop_guaranteed = !plan.has_active_orphan(&ticket);
        (ticket, ServiceState { may_run_locally: true, is_stop_guaranteed, stop_timeout, ..state })
    });
    Ok(states.collect())
}

/// Runs the scheduler, and returns its plan and the state of each of `tickets`, in order. Leaves
/// `may_run_locally` false.
///
/// # Errors
///
/// Fails if the scheduler cannot compute a plan from the CIB.
pub fn compute_plan_and_service_states<'a>(
    doc: &'a mut Document,
    tickets: &[String],
    now: Moment,
) -> Result<(Plan<'a>, Vec<(String, ServiceState)>), Error> {
    let state = |ticket: &String| {
        (ticket.clone(), ticket_flags(doc, ticket), collect_ticket_dependents(doc, ticket))
    };
    let states: Vec<_> = tickets.iter().map(state).collect();
    let facts = ResourceAndNodeFacts {
        fail_counts: fail_counts_by_resource(doc),
        disabled_resources: disabled_resources(doc).into_iter().map(str::to_owned).collect(),
        resources_with_pending_action: resources_with_pending_action(doc),
        online_nodes: online_nodes(doc).into_iter().collect(),
    };
    let required = required_resources::RequiredResources::from_cib(doc);
    let stop_timeouts: BTreeMap<_, _> = ticket_teardowns(doc)
        .into_iter()
        .map(|(ticket, end)| (ticket.to_owned(), end.max_duration))
        .collect();
    let plan = schedule(doc, now)?;
    let states = states.into_iter().map(|(ticket, flags, resources)| {
        let has_dependents = !resources.is_empty();
        let mut state = ServiceState {
            is_granted: flags.is_granted,
            is_standby: flags.is_standby,
            is_released: flags.is_released,
            has_dependents,
            stop_timeout: stop_timeouts.get(&ticket).copied().unwrap_or_default(),
            ..service_state_from_dependents(&plan, &resources, &facts)
        };
        required.record_outages_and_fail_counts(&ticket, &plan, &facts, &mut state);
        state.has_unmanaged_resource =
            flags.is_granted && plan.has_active_unmanaged_resource(&ticket);
        (ticket, state)
    });
    let states = states.collect();
    Ok((plan, states))
}

/// Returns the names of the nodes that the CIB shows as online, including Pacemaker Remote nodes.
pub fn online_nodes(doc: &Document) -> Vec<String> {
    let status = doc.root().child("status");
    let states = status.into_iter().flat_map(|status| status.children_named("node_state"));
    // The test lists the values that mean offline, because for an online node Pacemaker 3 stores a
    // timestamp instead of "true" or "online".
    let is_set = |state: &Element<'_>, name| {
        state.attr(name).is_some_and(|value| !matches!(value, "false" | "offline" | "0"))
    };
    let up = states.filter(|state| {
        let remote = state.attr("remote_node") == Some("true");
        is_set(state, "in_ccm") && (remote || is_set(state, "crmd"))
    });
    up.filter_map(|state| state.attr("uname")).map(str::to_owned).collect()
}

fn collect_ticket_dependents(doc: &Document, ticket: &str) -> Vec<TicketDependent> {
    let owned = |(rsc, role): (&str, Option<&str>)| TicketDependent {
        resource: rsc.to_owned(),
        role: role.map(str::to_owned),
    };
    ticket_dependents(doc, ticket).into_iter().map(owned).collect()
}

fn ticket_flags(doc: &Document, ticket: &str) -> TicketFlags {
    let tickets = doc.root().child("status").and_then(|status| status.child("tickets"));
    let state = tickets.and_then(|t| t.children().find(|t| t.id() == Some(ticket)));
    let attribute = |name| state?.attr(name);
    let is_set = |name| attribute(name) == Some("true");
    TicketFlags {
        is_granted: is_set("granted"),
        is_standby: is_set("standby"),
        is_released: attribute("released").is_some_and(|term| Some(term) == attribute("term"))
            && !is_set("granted")
            && !is_set("releasing"),
    }
}

/// Sums each resource's fail counts since its last cleanup, over all nodes.
fn fail_counts_by_resource(doc: &Document) -> BTreeMap<String, u32> {
    let status = doc.root().child("status");
    let pairs = status.into_iter().flat_map(Element::descendants).filter(|e| e.name() == "nvpair");
    let counts = pairs.filter_map(|pair| {
        let resource = pair.attr("name")?.strip_prefix("fail-count-")?.split('#').next()?;
        Some((resource, pair.attr("value").and_then(parse_score).map_or(1, i32::unsigned_abs)))
    });
    let mut totals = BTreeMap::<String, u32>::new();
    for (resource, count) in counts.filter(|(_, count)| *count > 0) {
        let total = totals.entry(resource.to_owned()).or_default();
        *total = total.saturating_add(count);
    }
    totals
}

/// Returns the resources with an action in progress. The scheduler's plan cannot tell, because it
/// treats a pending start as finished.
fn resources_with_pending_action(doc: &Document) -> BTreeSet<String> {
    let status = doc.root().child("status");
    let resources =
        status.into_iter().flat_map(Element::descendants).filter(|e| e.name() == "lrm_resource");
    let is_pending = |e: &Element<'_>| e.children().any(|op| op.attr("op-status") == Some("-1"));
    let names = resources.filter(is_pending).filter_map(Element::id);
    names.map(|id| strip_instance_number(id).to_owned()).collect()
}

/// The facts from the CIB that the scheduler's plan does not expose.
struct ResourceAndNodeFacts {
    fail_counts: BTreeMap<String, u32>,
    /// The resources with `target-role=Stopped`. They are read from the CIB, because the plan's
    /// explanation omits `target-role` for a node that is already excluded for another reason.
    disabled_resources: BTreeSet<String>,
    resources_with_pending_action: BTreeSet<String>,
    online_nodes: BTreeSet<String>,
}

fn service_state_from_dependents(
    plan: &Plan<'_>,
    resources: &[TicketDependent],
    facts: &ResourceAndNodeFacts,
) -> ServiceState {
    let mut state = ServiceState::default();
    let (mut down, mut lost) = (BTreeSet::new(), BTreeSet::new());
    let mut is_serving = false;
    for TicketDependent { resource: rsc, role } in resources {
        let promoted = matches!(role.as_deref(), Some("Promoted" | "Master"));
        for primitive in plan.primitive_ids(rsc) {
            let Some(explanation) = plan.explain(&primitive) else { continue };
            let name = strip_instance_number(&primitive);
            if !promoted || explanation.role == "Promoted" {
                state.active_resources.extend(
                    explanation.active_on.iter().map(|node| format!("{primitive} on {node}")),
                );
                let (on_online, on_lost): (Vec<_>, Vec<_>) = explanation
                    .active_on
                    .iter()
                    .partition(|node| facts.online_nodes.contains(*node));
                is_serving |= !on_online.is_empty();
                lost.extend(
                    on_lost
                        .into_iter()
                        .map(|node| (DownReason::NodeLost { node: node.clone() }, name.to_owned())),
                );
            }
            state.in_transition |= explanation.role != explanation.next_role
                || facts.resources_with_pending_action.contains(name);
            if explanation.role != "Stopped" || explanation.next_role != "Stopped" {
                if promoted && explanation.role != "Promoted" {
                    down.insert((DownReason::Unpromoted, name.to_owned()));
                }
            } else if facts.disabled_resources.contains(name)
                || is_disabled_by_target_role(&explanation)
            {
                down.insert((DownReason::Disabled { resource_id: rsc.clone() }, name.to_owned()));
            } else if facts.fail_counts.contains_key(name) && !explanation.managed {
                // An administrator unmanages a resource in order to stop it by hand.
                down.insert((DownReason::Unmanaged, name.to_owned()));
            } else if facts.fail_counts.contains_key(name) {
                down.insert((DownReason::Failed, name.to_owned()));
                state.failed_resources.insert(name.to_owned());
            } else {
                down.insert((DownReason::from_explanation(&explanation), name.to_owned()));
            }
        }
    }
    // The service counts as idle only if nothing at all runs, because a clone still serves while
    // some of its instances are down.
    let is_idle = state.active_resources.is_empty() && !state.in_transition;
    // A service that runs only on lost nodes is reported too. It looks active, but cannot be
    // recovered until those nodes are fenced, which may never happen.
    let awaiting_fencing = lost.first().filter(|_| !is_serving);
    state.idle_finding = awaiting_fencing
        .or(down.first().filter(|_| is_idle))
        .map(|(down, name)| down.to_finding(name));
    state.failure_reason = state
        .failed_resources
        .first()
        .filter(|_| is_idle)
        .map(|name| DownReason::Failed.describe(name));
    state
}

fn disabled_resources(doc: &Document) -> BTreeSet<&str> {
    resources_with_meta_attribute(doc, "target-role", |role| role.eq_ignore_ascii_case("stopped"))
}

fn is_disabled_by_target_role(explanation: &ResourceExplanation) -> bool {
    explanation.nodes.iter().flat_map(|node| &node.contributions).any(|contribution| {
        contribution.source == ScoreSource::Builtin(BuiltinScoreRule::StopRequested)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIB: &str = "<cib><configuration><crm_config/><nodes><node id='1' uname='n1'/>
        <node id='2' uname='n2'/></nodes><resources><primitive id='pdu' class='stonith'
        type='fence_apc'/><primitive id='web' class='ocf' provider='heartbeat' type='Dummy'>
        <meta_attributes id='m'><!--meta--></meta_attributes></primitive></resources><constraints>
        <rsc_ticket id='c' rsc='web' ticket='t'/><!--ban--></constraints></configuration><status>
        <node_state id='1' uname='n1' in_ccm='true' crmd='online' join='member' expected='member'/>
        <node_state id='2' uname='n2' in_ccm='true' crmd='online' join='member' expected='member'>
        <!--lrm--></node_state><tickets><ticket_state id='t' granted='true'/></tickets>
        <fencings><!--fencing--></fencings></status></cib>";

    fn unrecoverable_reason_with(edits: &[(&str, &str)]) -> Option<UnrecoverableReason> {
        let text = edits.iter().fold(CIB.to_owned(), |text, (from, to)| text.replace(from, to));
        let (mut doc, now) = (Document::parse(text).unwrap(), Moment::from_epoch_seconds(9, 0));
        let states = service_states_at_tierce_site(&mut doc, &["t".to_owned()], now.unwrap());
        states.unwrap()["t"].unrecoverable_reason
    }

    #[test]
    fn rule_that_bans_all_nodes_is_unrecoverable_unless_an_operator_has_acted() {
        let ban = (
            "<!--ban-->",
            "<rsc_location id='ping' rsc='web'><rule id='r' score='-INFINITY'>
            <expression id='e' attribute='pingd' operation='not_defined'/></rule></rsc_location>",
        );
        assert_eq!(unrecoverable_reason_with(&[]), None);
        assert_eq!(unrecoverable_reason_with(&[ban]), Some(UnrecoverableReason::NoUsableNode));
        for decision in [
            ("id='ping'", "id='cli-ban-web'"),
            (
                "</constraints>",
                "<rsc_location id='cli-ban' rsc='web' node='n1' score='-INFINITY'/></constraints>",
            ),
            ("<!--meta-->", "<nvpair id='v' name='target-role' value='Stopped'/>"),
            ("<!--meta-->", "<nvpair id='v' name='maintenance' value='true'/>"),
        ] {
            assert_eq!(unrecoverable_reason_with(&[ban, decision]), None, "{decision:?}");
        }
    }

    #[test]
    fn lost_node_is_unrecoverable_only_after_a_failed_fencing() {
        let lost = (
            "uname='n2' in_ccm='true' crmd='online' join='member'",
            "uname='n2' in_ccm='false' crmd='offline' join='down'",
        );
        let started = (
            "<!--lrm-->",
            "<lrm id='2'><lrm_resources><lrm_resource id='web' class='ocf' provider='heartbeat'
            type='Dummy'><lrm_rsc_op id='web_last_0' operation='start' call-id='1' rc-code='0'
            op-status='0' interval='0'/></lrm_resource></lrm_resources></lrm>",
        );
        let failed = ("<!--fencing-->", "<fencing node='n2' dead='false' result='no answer'/>");
        assert_eq!(unrecoverable_reason_with(&[started, lost]), None);
        assert_eq!(unrecoverable_reason_with(&[started, failed]), None);
        assert_eq!(
            unrecoverable_reason_with(&[started, lost, failed]),
            Some(UnrecoverableReason::FencingFailed)
        );
    }
}
