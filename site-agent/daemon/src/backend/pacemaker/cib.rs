//! Reads the state of tickets from Pacemaker's CIB, and computes what Tierce adds to it.
//!
//! Pacemaker starts the resources that depend on a granted ticket on any node that has room, and
//! knows no leases. Tierce therefore adds a constraint that restricts each such resource to nodes
//! with the attribute `tierce-TICKET`. A node has that attribute only while its own guard watches
//! the lease. As a result, granting the ticket by hand starts nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use tierce_api::finding::{Cause, Finding, Severity};
use tierce_cib::ids::IdIndex;
use tierce_cib::rules::RuleContext;
use tierce_cib::time::Moment;
use tierce_cib::values::is_true;
use tierce_cib::views::options::ClusterOptions;
use tierce_cib::xml::{Document, Element, escaped};
use tierce_cluster::findings::online_nodes_not_in_standby_or_maintenance;
use tierce_cluster::observation::tickets::{
    ServiceState, compute_plan_and_service_states, online_nodes, ticket_dependents,
};
use tierce_remedy::{Remedy, remedy};
use tierce_scheduler::history::{self, StatusChange};
use tierce_scheduler::{StopOperation, schedule};

use crate::backend::{BackendError, ResourceActivity};

const CONSTRAINT_ID_PREFIX: &str = "tierce-guard-";

/// The node attribute that lets dependents of a ticket run.
pub(super) fn allow_attribute_name(ticket: &str) -> String {
    format!("tierce-{}", ticket.replace('/', "."))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConstraintRepair {
    pub(super) cibadmin_option: &'static str,
    pub(super) xml: String,
}

impl ConstraintRepair {
    pub(super) fn is_deletion(&self) -> bool {
        self.cibadmin_option == "--delete"
    }
}

/// Returns the changes that create, restore or delete Tierce's own location constraints, so that
/// each resource that depends on one of `tickets` has one.
pub(super) fn plan_constraint_repairs(doc: &Document, tickets: &[String]) -> Vec<ConstraintRepair> {
    let mut wanted = BTreeMap::new();
    for ticket in tickets {
        for (rsc, role) in ticket_dependents(doc, ticket) {
            let promoted = role.filter(|role| matches!(*role, "Promoted" | "Master"));
            let suffix = if promoted.is_some() { "-promoted" } else { "" };
            let id = format!("{CONSTRAINT_ID_PREFIX}{}-{rsc}{suffix}", ticket.replace('/', "."));
            wanted.insert(id, (rsc, promoted, allow_attribute_name(ticket)));
        }
    }
    let section = doc.root().child("configuration").and_then(|c| c.child("constraints"));
    let existing = section.into_iter().flat_map(|s| s.children_named("rsc_location"));
    let existing = existing
        .filter_map(|c| Some((c.id().filter(|id| id.starts_with(CONSTRAINT_ID_PREFIX))?, c)));
    let existing: BTreeMap<&str, Element<'_>> = existing.collect();
    let mut repairs = Vec::new();
    for id in existing.keys().filter(|id| !wanted.contains_key(**id)) {
        repairs.push(ConstraintRepair {
            cibadmin_option: "--delete",
            xml: format!("<rsc_location id=\"{}\"/>", escaped(id)),
        });
    }
    for (id, (rsc, role, attribute)) in &wanted {
        let option = match existing.get(id.as_str()) {
            Some(existing) if constraint_matches(*existing, rsc, *role, attribute) => continue,
            Some(_) => "--replace",
            None => "--create",
        };
        repairs.push(ConstraintRepair {
            cibadmin_option: option,
            xml: constraint_xml(id, rsc, *role, attribute),
        });
    }
    repairs
}

fn constraint_xml(id: &str, rsc: &str, role: Option<&str>, attribute: &str) -> String {
    let (id, rsc, attribute) = (escaped(id), escaped(rsc), escaped(attribute));
    let mut xml = format!("<rsc_location id=\"{id}\" rsc=\"{rsc}\"");
    if let Some(role) = role {
        let _ = write!(xml, " role=\"{}\"", escaped(role));
    }
    let _ = write!(
        xml,
        "><rule id=\"{id}-rule\" score=\"-INFINITY\"><expression id=\"{id}-expression\" \
         attribute=\"{attribute}\" operation=\"not_defined\"/></rule></rsc_location>"
    );
    xml
}

fn constraint_matches(
    existing: Element<'_>,
    rsc: &str,
    role: Option<&str>,
    attribute: &str,
) -> bool {
    let rule = existing.child("rule").filter(|rule| rule.attr("score") == Some("-INFINITY"));
    let has_single_expression =
        existing.children().count() == 1 && rule.is_some_and(|r| r.children().count() == 1);
    let expression = rule.and_then(|rule| rule.child("expression"));
    let has_attr = |name, value| expression.and_then(|e| e.attr(name)) == Some(value);
    let same_target = existing.attr("rsc") == Some(rsc) && existing.attr("role") == role;
    has_single_expression
        && same_target
        && has_attr("attribute", attribute)
        && has_attr("operation", "not_defined")
}

/// Returns a finding for each ticket that is not granted, if Pacemaker would start nothing.
pub(super) fn takeover_findings(
    doc: &Document,
    states: &BTreeMap<String, ServiceState>,
    now: Moment,
) -> Vec<Finding> {
    let ungranted = states.iter().filter(|(_, state)| state.has_dependents && !state.is_granted);
    let tickets: Vec<String> = ungranted.map(|(ticket, _)| ticket.clone()).collect();
    if tickets.is_empty() {
        return Vec::new();
    }
    let Some((reason, remedy)) = out_of_service_reason(doc) else {
        return simulated_takeover_findings(doc, &tickets, now);
    };
    tickets.iter().map(|ticket| unfit_finding(ticket, reason, remedy.clone())).collect()
}

pub(super) fn out_of_service_reason(doc: &Document) -> Option<(&'static str, Remedy)> {
    let is_in_maintenance = is_true(
        ClusterOptions::from_document(doc, &IdIndex::new(doc), &RuleContext::default())
            .get("maintenance-mode"),
    );
    if is_in_maintenance {
        Some(("Pacemaker is in maintenance", remedy!("pcs property set maintenance-mode=false")))
    } else if online_nodes_not_in_standby_or_maintenance(doc).is_empty() {
        Some((
            "each node is down, on standby or in maintenance",
            remedy!("pcs node unstandby NODE, or: pcs node unmaintenance NODE"),
        ))
    } else {
        None
    }
}

fn unfit_finding(ticket: &str, reason: &str, remedy: Remedy) -> Finding {
    let text = format!("a takeover of {ticket} would start nothing: {reason}");
    let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, remedy);
    Finding { ticket: Some(ticket.to_owned()), ..finding }
}

/// Plans as if `tickets` were granted, and allowed on each node.
///
/// Old failures and missing promotion scores cause no finding, because a grant can change them.
fn simulated_takeover_findings(doc: &Document, tickets: &[String], now: Moment) -> Vec<Finding> {
    let mut granted = doc.clone();
    let locations = granted.root().descendants().filter(|e| e.name() == "rsc_location");
    let own = locations.filter(|e| e.id().is_some_and(|id| id.starts_with(CONSTRAINT_ID_PREFIX)));
    for constraint in own.map(Element::node_id).collect::<Vec<_>>() {
        granted.remove(constraint);
    }
    for ticket in tickets {
        let changes = [("granted", "true"), ("standby", "false")].map(|(attribute, value)| {
            StatusChange::TicketAttribute {
                ticket: ticket.clone(),
                attribute: attribute.to_owned(),
                value: Some(value.to_owned()),
            }
        });
        history::apply_status_changes(&mut granted, &changes);
    }
    let Ok((plan, states)) = compute_plan_and_service_states(&mut granted, tickets, now) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for (ticket, state) in states {
        let may_run = ticket_dependents(doc, &ticket).into_iter().any(|(resource, _)| {
            let ids = plan.primitive_ids(resource);
            let mut primitives = ids.iter().filter_map(|id| plan.explain(id));
            // The plan knows no tag or template by its id.
            ids.is_empty() || primitives.any(|p| p.managed && p.next_role != "Stopped")
        });
        if !may_run
            && state.active_resources.is_empty()
            && state.failed_resources.is_empty()
            && let Some(cause) = state.missing_resource_finding.or(state.idle_finding)
            // Tickets can compete for a node, and a failover may bring only this one.
            && (tickets.len() == 1
                || !simulated_takeover_findings(doc, std::slice::from_ref(&ticket), now).is_empty())
        {
            let remedy = remedy!("pcs status; then: pcs resource enable, manage or clear RESOURCE");
            findings.push(unfit_finding(&ticket, &cause.text, remedy));
        }
    }
    findings
}

/// Returns each ticket's state, and the operations that stop its dependents on `node`.
pub(super) fn ticket_states_and_stops(
    doc: &mut Document,
    tickets: &[String],
    node: &str,
    now: Moment,
) -> Result<BTreeMap<String, (ServiceState, Vec<StopOperation>)>, BackendError> {
    let allowed: Vec<bool> =
        tickets.iter().map(|ticket| node_allows_ticket(doc, ticket, node)).collect();
    let (plan, states) =
        compute_plan_and_service_states(doc, tickets, now).map_err(BackendError::invalid_cib)?;
    let states = states.into_iter().zip(allowed).map(|((ticket, state), allowed)| {
        let stops = plan.stop_operations(&ticket, node);
        (ticket, (ServiceState { may_run_locally: allowed, ..state }, stops))
    });
    Ok(states.collect())
}

/// Returns the cluster-wide state of a ticket's resources, as seen by the agent on `node`. Fails if
/// resources are active although the ticket is revoked or on standby, which makes the runner stop
/// them.
pub(super) fn cluster_resource_activity(
    doc: &mut Document,
    ticket: &str,
    node: &str,
    now: Moment,
) -> Result<ResourceActivity, BackendError> {
    let (is_allowed, nodes) = (node_allows_ticket(doc, ticket, node), online_nodes(doc));
    let is_allowed_somewhere = !nodes_allowing_ticket(doc, ticket).is_empty();
    let (plan, mut states) = compute_plan_and_service_states(doc, &[ticket.to_owned()], now)
        .map_err(BackendError::invalid_cib)?;
    let ServiceState { is_granted: granted, is_standby: standby, active_resources: active, .. } =
        states.pop().unwrap_or_default().1;
    // `active` lists only direct dependents. The stop operations also cover resources that depend
    // on the ticket through other resources.
    let running = !active.is_empty()
        || nodes.iter().flat_map(|node| plan.stop_operations(ticket, node)).any(|end| end.active);
    match granted && !standby {
        true if is_allowed => Ok(ResourceActivity::Allowed),
        false if !active.is_empty() => Err(BackendError::ActiveWithoutTicket(active)),
        // A missing node attribute is not an error, because an error would stop the service on all
        // nodes. After `Lingering`, the next start restores the attribute.
        is_granted if running || is_granted && is_allowed_somewhere => {
            Ok(ResourceActivity::Lingering)
        }
        _ => Ok(ResourceActivity::Stopped),
    }
}

fn node_allows_ticket(doc: &Document, ticket: &str, node: &str) -> bool {
    let (name, status) = (allow_attribute_name(ticket), doc.root().child("status"));
    let mut states = status.into_iter().flat_map(|status| status.children_named("node_state"));
    let attributes = states
        .find(|state| state.attr("uname") == Some(node))
        .and_then(|state| state.child("transient_attributes"));
    let mut pairs = attributes.into_iter().flat_map(Element::descendants);
    pairs.any(|pair| pair.attr("name") == Some(&name))
}

/// Considers only online nodes.
pub(super) fn nodes_allowing_ticket(doc: &Document, ticket: &str) -> BTreeSet<String> {
    online_nodes(doc).into_iter().filter(|node| node_allows_ticket(doc, ticket, node)).collect()
}

/// Makes the scheduler count a resource as active until its pending stop or demotion has ended.
///
/// Pacemaker overwrites the history entry of the start with that of the pending operation, which
/// has no call id. The scheduler would then count the resource as stopped, and its ticket would be
/// released too early. This function gives the pending entry the highest call id, so that the
/// scheduler treats it as the newest.
pub(super) fn treat_pending_stops_as_active(doc: &mut Document) {
    let entries = doc.root().child("status").into_iter().flat_map(Element::descendants);
    let pending = entries.filter(|entry| {
        entry.attr("op-status") == Some("-1")
            && matches!(entry.attr("operation"), Some("stop" | "demote"))
    });
    for entry in pending.map(Element::node_id).collect::<Vec<_>>() {
        doc.set_attr(entry, "call-id", &i32::MAX.to_string());
    }
}

/// Describes the resources that would stay active, or would still have to stop, if `ticket` were
/// revoked. As a side effect, marks the ticket as revoked in `doc`.
///
/// `recorded_ids` names the resources that this node has recorded under the ticket. Pacemaker's CIB
/// does not say which ticket a deleted resource needed.
pub(super) fn describe_unstopped_resources(
    doc: &mut Document,
    ticket: &str,
    recorded_ids: &BTreeSet<String>,
    now: Moment,
) -> Result<Vec<String>, BackendError> {
    // Plan as if the ticket were revoked, so that all dependents have to stop.
    let tickets = doc.root().child("status").and_then(|status| status.child("tickets"));
    let state = tickets.and_then(|t| t.children().find(|t| t.id() == Some(ticket)));
    if let Some(state) = state.map(Element::node_id) {
        doc.set_attr(state, "granted", "false");
    }
    let plan = schedule(doc, now).map_err(BackendError::invalid_cib)?;
    let release = plan.release_plan(ticket);
    let mut remaining: Vec<String> = release
        .remaining_resources
        .iter()
        .map(|r| format!("{} on {}: {}", r.resource, r.node, r.reason))
        .collect();
    let steps = plan.steps();
    remaining.extend(
        release.step_numbers.iter().filter_map(|n| Some(steps.get(n - 1)?.description.clone())),
    );
    let orphans = plan.orphans_awaiting_stop();
    remaining.extend(
        orphans.intersection(recorded_ids).map(|id| format!("{id} (deleted from the CIB)")),
    );
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB_TICKET_CONSTRAINT: &str = r#"<rsc_ticket id="w" rsc="web" ticket="t"/>"#;

    fn build_cib(constraints: &str, status: &str) -> Document {
        let text = format!(
            r#"<cib have-quorum="1" dc-uuid="1" validate-with="pacemaker-3.9" admin_epoch="0"
  epoch="1" num_updates="0">
<configuration><crm_config><cluster_property_set id="o">
<nvpair id="s" name="stonith-enabled" value="false"/></cluster_property_set>
</crm_config><nodes><node id="1" uname="n1"/></nodes><resources>
<primitive id="web" class="ocf" provider="heartbeat" type="Dummy"/></resources>
<constraints>{constraints}</constraints>
</configuration><status>{status}</status></cib>"#
        );
        Document::parse(text).unwrap()
    }

    fn node_status_xml(attributes: &str, rc: i32) -> String {
        let task = if rc == 0 { "start" } else { "monitor" };
        format!(
            r#"<node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member"
  expected="member">
<transient_attributes id="1"><instance_attributes id="a">{attributes}</instance_attributes>
</transient_attributes>
<lrm id="1"><lrm_resources><lrm_resource id="web" class="ocf" provider="heartbeat" type="Dummy">
<lrm_rsc_op id="o" operation_key="web_{task}_0" operation="{task}"
 call-id="1" rc-code="{rc}" op-status="0" interval="0"
 transition-key="1:1:{rc}:x" transition-magic="0:{rc};1:1:{rc}:x"/></lrm_resource></lrm_resources>
</lrm></node_state>
<tickets><ticket_state id="t" granted="true"/></tickets>"#
        )
    }

    fn service_state(doc: &mut Document) -> ServiceState {
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
        ticket_states_and_stops(doc, &["t".to_owned()], "n1", now).unwrap().remove("t").unwrap().0
    }

    #[test]
    fn guard_constraint_is_created_repaired_and_deleted_with_dependent() {
        let tickets = ["t".to_owned()];
        let [create] =
            &plan_constraint_repairs(&build_cib(WEB_TICKET_CONSTRAINT, ""), &tickets)[..]
        else {
            panic!("expected one creation")
        };
        assert_eq!(create.cibadmin_option, "--create");
        assert_eq!(
            plan_constraint_repairs(
                &build_cib(&format!("{WEB_TICKET_CONSTRAINT}{}", create.xml), ""),
                &tickets
            ),
            []
        );
        let changed = create.xml.replace("-INFINITY", "-100");
        let [replace] = &plan_constraint_repairs(
            &build_cib(&format!("{WEB_TICKET_CONSTRAINT}{changed}"), ""),
            &tickets,
        )[..] else {
            panic!()
        };
        assert_eq!((replace.cibadmin_option, &replace.xml), ("--replace", &create.xml));
        let [delete] = &plan_constraint_repairs(&build_cib(&create.xml, ""), &tickets)[..] else {
            panic!("expected one deletion")
        };
        assert_eq!(delete.cibadmin_option, "--delete");

        let sets = r#"<rsc_ticket id="s" ticket="t"><resource_set id="s1"><resource_ref id="a"/>
<resource_ref id="b"/>
</resource_set><resource_set id="s2" role="Promoted"><resource_ref id="db"/></resource_set>
</rsc_ticket>"#;
        let all = plan_constraint_repairs(&build_cib(sets, ""), &tickets);
        assert_eq!(all.len(), 3);
        assert!(all.iter().any(|r| r.xml.contains(r#"rsc="db" role="Promoted""#)), "{all:?}");
    }

    #[test]
    fn manual_grant_starts_nothing_without_node_attribute() {
        let guard_constraint =
            plan_constraint_repairs(&build_cib(WEB_TICKET_CONSTRAINT, ""), &["t".to_owned()])
                .remove(0)
                .xml;
        let constraints = format!("{WEB_TICKET_CONSTRAINT}{guard_constraint}");
        let closed = service_state(&mut build_cib(&constraints, &node_status_xml("", 7)));
        assert!(
            closed.is_granted && closed.active_resources.is_empty() && !closed.in_transition,
            "{closed:?}"
        );
        let attribute = r#"<nvpair id="x" name="tierce-t" value="yes"/>"#;
        assert!(
            service_state(&mut build_cib(&constraints, &node_status_xml(attribute, 7)))
                .in_transition,
            "it is started"
        );
        // A running resource is stopped once the attribute is gone.
        let running = service_state(&mut build_cib(&constraints, &node_status_xml("", 0)));
        assert!(running.in_transition && running.active_resources == ["web on n1"], "{running:?}");
    }

    #[test]
    fn failed_resource_is_distinguished_from_banned_or_standby() {
        let count = r#"<nvpair id="f" name="fail-count-web#start_0" value="INFINITY"/>"#;
        let failed =
            service_state(&mut build_cib(WEB_TICKET_CONSTRAINT, &node_status_xml(count, 7)));
        assert!(failed.failure_reason.is_some(), "{failed:?}");
        let off = r#"<rsc_location id="l" rsc="web" node="n1" score="-INFINITY"/>"#;
        let off = service_state(&mut build_cib(
            &format!("{WEB_TICKET_CONSTRAINT}{off}"),
            &node_status_xml("", 7),
        ));
        assert_eq!(off.failure_reason, None);
        assert_eq!(off.idle_finding.unwrap().text, "web is stopped: location constraint l");
        let standby = service_state(&mut build_cib(
            WEB_TICKET_CONSTRAINT,
            &node_status_xml(r#"<nvpair id="y" name="standby" value="on"/>"#, 7),
        ));
        assert_eq!(standby.idle_finding.unwrap().remedy, "tierce nodes online n1");
        assert_eq!(
            service_state(&mut build_cib(WEB_TICKET_CONSTRAINT, &node_status_xml("", 0)))
                .idle_finding,
            None,
            "it runs"
        );
    }

    #[test]
    fn disabled_resource_is_not_failed_despite_fail_count() {
        let count = r#"<nvpair id="f" name="fail-count-web#monitor_1000" value="1"/>"#;
        let disabled = r#"type="Dummy"><meta_attributes id="m">
<nvpair id="r" name="target-role" value="Stopped"/>
</meta_attributes></primitive></resources>"#;
        let text = build_cib(WEB_TICKET_CONSTRAINT, &node_status_xml(count, 7)).to_xml();
        let text = text.replacen(r#"type="Dummy"/></resources>"#, disabled, 1);
        let disabled = service_state(&mut Document::parse(text).unwrap());
        assert_eq!(disabled.failure_reason, None);
        let idle = disabled.idle_finding.unwrap().remedy;
        assert!(idle.contains("tierce cluster start web"), "{idle}");
    }

    #[test]
    fn service_is_incomplete_while_critical_dependent_is_down() {
        // `web` depends on the ticket directly, and `app` only through its ordering after `web`.
        let state_with = |meta: &str, attributes: &str| {
            let order =
                format!(r#"{WEB_TICKET_CONSTRAINT}<rsc_order id="then" first="web" then="app"/>"#);
            let app = format!(
                r#"<primitive id="app" class="ocf" provider="heartbeat" type="Dummy">
<meta_attributes id="m">{meta}</meta_attributes></primitive></resources>"#
            );
            let text = build_cib(&order, &node_status_xml(attributes, 0)).to_xml().replacen(
                "</resources>",
                &app,
                1,
            );
            service_state(&mut Document::parse(text).unwrap())
        };
        let starts = state_with("", "");
        assert!(
            starts.in_transition
                && starts.missing_resource_finding.is_some()
                && starts.failure_reason.is_none(),
            "{starts:?}"
        );
        let count = r#"<nvpair id="f" name="fail-count-app#start_0" value="INFINITY"/>"#;
        let failed = state_with("", count);
        assert!(
            failed.failure_reason.is_some() && failed.failed_resources.contains("app"),
            "{failed:?}"
        );
        let off = state_with(r#"<nvpair id="r" name="target-role" value="Stopped"/>"#, count);
        assert!(
            off.failure_reason.is_none()
                && off.missing_resource_finding.unwrap().remedy.contains("cluster start app")
        );
        let unmanaged = state_with(r#"<nvpair id="r" name="is-managed" value="false"/>"#, count);
        assert!(unmanaged.failure_reason.is_none() && !unmanaged.is_stuck_down, "{unmanaged:?}");
        let minor = state_with(r#"<nvpair id="r" name="critical" value="false"/>"#, count);
        assert_eq!((minor.failure_reason, minor.missing_resource_finding), (None, None));
        let pending = node_status_xml("", 0).replace(r#"op-status="0""#, r#"op-status="-1""#);
        assert!(
            service_state(&mut build_cib(WEB_TICKET_CONSTRAINT, &pending))
                .missing_resource_finding
                .is_some(),
            "its start is under way"
        );
    }

    #[test]
    fn each_maintenance_setting_marks_running_resource_unmanaged() {
        let pair = |name, value| format!(r#"<nvpair id="x" name="{name}" value="{value}"/>"#);
        let set = |kind, pair| format!(r#"<{kind}_attributes id="m">{pair}</{kind}_attributes>"#);
        let defaults = |pair| format!("<rsc_defaults>{}</rsc_defaults>", set("meta", pair));
        let on_node = set("instance", pair("maintenance", true));
        assert!(
            !service_state(&mut build_cib(WEB_TICKET_CONSTRAINT, &node_status_xml("", 0)))
                .has_unmanaged_resource
        );
        for (old, new) in [
            ("</cluster_p", pair("maintenance-mode", true) + "</cluster_p"),
            ("/></nodes>", format!(">{on_node}</node></nodes>")),
            ("</configuration>", defaults(pair("maintenance", true)) + "</configuration>"),
            ("</configuration>", defaults(pair("is-managed", false)) + "</configuration>"),
        ] {
            let cib_with = |rc| {
                Document::parse(
                    build_cib(WEB_TICKET_CONSTRAINT, &node_status_xml("", rc))
                        .to_xml()
                        .replace(old, &new),
                )
            };
            assert!(service_state(&mut cib_with(0).unwrap()).has_unmanaged_resource, "{new}");
            assert!(
                !service_state(&mut cib_with(7).unwrap()).has_unmanaged_resource,
                "it is stopped: {new}"
            );
        }
    }

    #[test]
    fn maintenance_or_standby_makes_a_target_unfit_but_not_a_holder() {
        let count = |text: &str| {
            let mut doc = Document::parse(text.to_owned()).unwrap();
            let states = BTreeMap::from([("t".to_owned(), service_state(&mut doc))]);
            takeover_findings(&doc, &states, Moment::from_epoch_seconds(9, 0).unwrap()).len()
        };
        for (end, name, expected) in [
            ("</cluster_p", "maintenance-mode", 1),
            ("</instance_a", "standby", 1),
            ("</instance_a", "other", 0),
        ] {
            let status = node_status_xml("<nvpair id='y' name='y' value='y'/>", 7);
            let pair = format!("<nvpair id='x' name='{name}' value='true'/>{end}");
            let held = build_cib(WEB_TICKET_CONSTRAINT, &status).to_xml().replace(end, &pair);
            assert_eq!(count(&held), 0, "{name}");
            assert_eq!(count(&held.replace(r#"granted="true""#, "")), expected, "{name}");
        }
    }

    #[test]
    fn banned_disabled_or_unmanaged_resource_makes_a_target_unfit() {
        let guard = constraint_xml("tierce-guard-t-web", "web", None, "tierce-t");
        let count = |constraint: &str, meta: &str, attributes: &str| {
            let status = node_status_xml(attributes, 7).replace(r#"granted="true""#, "");
            let end = format!("><meta_attributes id='m'>{meta}</meta_attributes></primitive></res");
            let doc = build_cib(&format!("{WEB_TICKET_CONSTRAINT}{guard}{constraint}"), &status);
            let mut doc = Document::parse(doc.to_xml().replace("/></res", &end)).unwrap();
            let states = BTreeMap::from([("t".to_owned(), service_state(&mut doc))]);
            takeover_findings(&doc, &states, Moment::from_epoch_seconds(9, 0).unwrap()).len()
        };
        let pair = |name, value| format!("<nvpair id='x' name='{name}' value='{value}'/>");
        let ban = "<rsc_location id='l' rsc='web' node='n1' score='-INFINITY'/>";
        assert_eq!(count("", "", ""), 0);
        assert_eq!(count("", "", &pair("fail-count-web#start_0", "INFINITY")), 0);
        assert_eq!(count(ban, "", ""), 1);
        assert_eq!(count("", &pair("target-role", "Stopped"), ""), 1);
        assert_eq!(count("", &pair("is-managed", "false"), ""), 1);
    }

    #[test]
    fn resource_with_pending_stop_counts_as_active() {
        let done = r#"call-id="1" rc-code="0" op-status="0""#;
        let pending = r#"call-id="-1" rc-code="193" op-status="-1""#;
        let stopping = node_status_xml("", 0).replace("start", "stop").replace(done, pending);
        let (mut doc, now) = (
            build_cib(WEB_TICKET_CONSTRAINT, &stopping),
            Moment::from_epoch_seconds(1_700_000_000, 0).unwrap(),
        );
        assert!(!schedule(&mut doc.clone(), now).unwrap().stop_operations("t", "n1")[0].active);
        treat_pending_stops_as_active(&mut doc);
        let unstopped = describe_unstopped_resources(&mut doc.clone(), "t", &BTreeSet::new(), now);
        assert!(!unstopped.unwrap().is_empty());
        assert!(schedule(&mut doc, now).unwrap().stop_operations("t", "n1")[0].active);
    }

    #[test]
    fn release_waits_for_deleted_resource_only_if_recorded_under_the_ticket() {
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
        let unstopped = |status: &str, recorded_id: &str| {
            // The configuration has no resource `old`.
            let mut doc = build_cib("", &status.replace("web", "old"));
            treat_pending_stops_as_active(&mut doc);
            let recorded_ids = BTreeSet::from([recorded_id.to_owned()]);
            describe_unstopped_resources(&mut doc, "t", &recorded_ids, now).unwrap()
        };
        let running = node_status_xml("", 0);
        let stopped = running.replace("start", "stop");
        let stopping = stopped.replace(
            r#"call-id="1" rc-code="0" op-status="0""#,
            r#"call-id="-1" rc-code="193" op-status="-1""#,
        );
        assert_eq!(unstopped(&running, "old"), ["old (deleted from the CIB)"]);
        assert_eq!(unstopped(&stopping, "old"), ["old (deleted from the CIB)"]);
        assert!(unstopped(&stopped, "old").is_empty());
        assert!(unstopped(&running, "other").is_empty());
    }

    #[test]
    fn ticket_without_attribute_lingers_until_resources_stop() {
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
        let activity = |status: &str| {
            cluster_resource_activity(&mut build_cib(WEB_TICKET_CONSTRAINT, status), "t", "n1", now)
                .ok()
        };
        let attribute = r#"<nvpair id="x" name="tierce-t" value="yes"/>"#;
        assert_eq!(activity(&node_status_xml(attribute, 0)), Some(ResourceActivity::Allowed));
        assert_eq!(activity(&node_status_xml("", 0)), Some(ResourceActivity::Lingering));
        assert_eq!(activity(&node_status_xml("", 7)), Some(ResourceActivity::Stopped));
        assert_eq!(activity(&node_status_xml("", 0).replace(r#"granted="true""#, "")), None);
    }

    #[test]
    fn resource_on_lost_node_does_not_count_as_running() {
        let lost = node_status_xml("", 0)
            .replace(r#"in_ccm="true" crmd="online""#, r#"in_ccm="false" crmd="offline""#);
        let device = r#"<resources><primitive id="power" class="stonith" type="fence_dummy"/>"#;
        let text =
            build_cib(WEB_TICKET_CONSTRAINT, &lost).to_xml().replacen("<resources>", device, 1);
        let text = text.replacen(r#"value="false""#, r#"value="true""#, 1);
        let idle = service_state(&mut Document::parse(text).unwrap()).idle_finding.unwrap().text;
        assert!(idle.contains("web was on n1, which is lost"), "{idle}");
    }
}
