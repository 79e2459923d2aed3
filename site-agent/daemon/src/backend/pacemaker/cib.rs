//! Reads the state of tickets from Pacemaker's CIB, and computes what Tierce adds to it.
//!
//! Pacemaker starts the dependents of a granted ticket on any node that has room, and knows no
//! leases. So Tierce adds a constraint to each dependent: it runs only on nodes with the attribute
//! `tierce-TICKET`. A node has that attribute only while its own guard watches the lease. So
//! granting the ticket by hand starts nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use tierce_cib::time::Moment;
use tierce_cib::xml::{Document, Element, escaped};
use tierce_cluster::observation::tickets::{ServiceState, dependents, online, planned};
use tierce_scheduler::{End, schedule};

use crate::backend::{Activity, BackendError};

/// Begins the id of every constraint that is Tierce's.
const OURS: &str = "tierce-guard-";

/// The node attribute that lets dependents of a ticket run.
pub(super) fn attribute(ticket: &str) -> String {
    format!("tierce-{}", ticket.replace('/', "."))
}

/// What is to be done to the constraints, as options of `cibadmin` with an XML text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repair {
    pub(super) option: &'static str,
    pub(super) xml: String,
}

impl Repair {
    pub(super) fn is_deletion(&self) -> bool {
        self.option == "--delete"
    }
}

/// Which of Tierce's constraints are missing, changed, or left over.
pub(super) fn repairs(doc: &Document, tickets: &[String]) -> Vec<Repair> {
    let mut wanted = BTreeMap::new();
    for ticket in tickets {
        for (rsc, role) in dependents(doc, ticket) {
            let promoted = role.filter(|role| matches!(*role, "Promoted" | "Master"));
            let end = if promoted.is_some() { "-promoted" } else { "" };
            let id = format!("{OURS}{}-{rsc}{end}", ticket.replace('/', "."));
            wanted.insert(id, (rsc, promoted, attribute(ticket)));
        }
    }
    let section = doc.root().child("configuration").and_then(|c| c.child("constraints"));
    let there = section.into_iter().flat_map(|s| s.children_named("rsc_location"));
    let there = there.filter_map(|c| Some((c.id().filter(|id| id.starts_with(OURS))?, c)));
    let there: BTreeMap<&str, Element<'_>> = there.collect();
    let mut repairs = Vec::new();
    for id in there.keys().filter(|id| !wanted.contains_key(**id)) {
        repairs.push(Repair {
            option: "--delete",
            xml: format!("<rsc_location id=\"{}\"/>", escaped(id)),
        });
    }
    for (id, (rsc, role, attribute)) in &wanted {
        let option = match there.get(id.as_str()) {
            Some(there) if holds(*there, rsc, *role, attribute) => continue,
            Some(_) => "--replace",
            None => "--create",
        };
        repairs.push(Repair { option, xml: constraint(id, rsc, *role, attribute) });
    }
    repairs
}

fn constraint(id: &str, rsc: &str, role: Option<&str>, attribute: &str) -> String {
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

fn holds(there: Element<'_>, rsc: &str, role: Option<&str>, attribute: &str) -> bool {
    let rule = there.child("rule").filter(|rule| rule.attr("score") == Some("-INFINITY"));
    let only = there.children().count() == 1 && rule.is_some_and(|r| r.children().count() == 1);
    let expression = rule.and_then(|rule| rule.child("expression"));
    let says = |name, value| expression.and_then(|e| e.attr(name)) == Some(value);
    let place = there.attr("rsc") == Some(rsc) && there.attr("role") == role;
    only && place && says("attribute", attribute) && says("operation", "not_defined")
}

/// The state of these tickets, and how to stop the dependents of each on a node.
pub(super) fn look(
    doc: &mut Document,
    tickets: &[String],
    node: &str,
    now: Moment,
) -> Result<BTreeMap<String, (ServiceState, Vec<End>)>, BackendError> {
    let allowed: Vec<bool> = tickets.iter().map(|ticket| allowed(doc, ticket, node)).collect();
    let (plan, states) = planned(doc, tickets, now).map_err(BackendError::cib)?;
    let states = states.into_iter().zip(allowed).map(|((ticket, state), allowed)| {
        let ends = plan.ends(&ticket, node);
        (ticket, (ServiceState { allowed, ..state }, ends))
    });
    Ok(states.collect())
}

/// A ticket's activity in the whole cluster, for the agent on `node`. It is an error if dependents
/// run without the ticket: they must stop first.
pub(super) fn site_activity(
    doc: &mut Document,
    ticket: &str,
    node: &str,
    now: Moment,
) -> Result<Activity, BackendError> {
    let (is_allowed, nodes) = (allowed(doc, ticket, node), online(doc));
    let is_allowed_somewhere = !allowing(doc, ticket).is_empty();
    let (plan, mut states) = planned(doc, &[ticket.to_owned()], now).map_err(BackendError::cib)?;
    let ServiceState { granted, standby, active, .. } = states.pop().unwrap_or_default().1;
    // `active` lacks the resources that depend on the ticket through others.
    let runs = !active.is_empty()
        || nodes.iter().flat_map(|node| plan.ends(ticket, node)).any(|end| end.active);
    match granted && !standby {
        true if is_allowed => Ok(Activity::Allowed),
        false if !active.is_empty() => Err(BackendError::ActiveWithoutTicket(active)),
        // A start restores a missing attribute. An error would stop the service on all nodes.
        is_granted if runs || is_granted && is_allowed_somewhere => Ok(Activity::Lingering),
        _ => Ok(Activity::Stopped),
    }
}

/// Whether a node has the attribute that lets dependents of a ticket run.
fn allowed(doc: &Document, ticket: &str, node: &str) -> bool {
    let (name, status) = (attribute(ticket), doc.root().child("status"));
    let mut states = status.into_iter().flat_map(|status| status.children_named("node_state"));
    let attributes = states
        .find(|state| state.attr("uname") == Some(node))
        .and_then(|state| state.child("transient_attributes"));
    let mut pairs = attributes.into_iter().flat_map(Element::descendants);
    pairs.any(|pair| pair.attr("name") == Some(&name))
}

/// Nodes that let dependents of a ticket run.
pub(super) fn allowing(doc: &Document, ticket: &str) -> BTreeSet<String> {
    online(doc).into_iter().filter(|node| allowed(doc, ticket, node)).collect()
}

/// Makes the scheduler count a resource as active until its pending stop or demotion has ended.
///
/// Pacemaker writes the pending entry over that of the start, without a call number. Read as
/// Pacemaker reads it, the resource would count as stopped, and its ticket would be released.
pub(super) fn await_pending_ends(doc: &mut Document) {
    let entries = doc.root().child("status").into_iter().flat_map(Element::descendants);
    let pending = entries.filter(|entry| {
        entry.attr("op-status") == Some("-1")
            && matches!(entry.attr("operation"), Some("stop" | "demote"))
    });
    for entry in pending.map(Element::node_id).collect::<Vec<_>>() {
        doc.set(entry, "call-id", &i32::MAX.to_string());
    }
}

/// What stays active, or has still to stop, once a ticket is revoked.
pub(super) fn remains(
    doc: &mut Document,
    ticket: &str,
    now: Moment,
) -> Result<Vec<String>, BackendError> {
    // As if it were revoked: then everything under it has to end.
    let tickets = doc.root().child("status").and_then(|status| status.child("tickets"));
    let state = tickets.and_then(|t| t.children().find(|t| t.id() == Some(ticket)));
    if let Some(state) = state.map(Element::node_id) {
        doc.set(state, "granted", "false");
    }
    let plan = schedule(doc, now).map_err(BackendError::cib)?;
    let release = plan.release(ticket);
    let mut remains: Vec<String> = release
        .remains
        .iter()
        .map(|r| format!("{} on {}: {}", r.resource, r.node, r.why))
        .collect();
    let steps = plan.steps();
    remains.extend(release.steps.iter().filter_map(|n| Some(steps.get(n - 1)?.what.clone())));
    Ok(remains)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = r#"<rsc_ticket id="w" rsc="web" ticket="t"/>"#;

    fn cib(constraints: &str, status: &str) -> Document {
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

    fn node(attributes: &str, rc: i32) -> String {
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

    fn state(doc: &mut Document) -> ServiceState {
        let now = Moment::from_epoch(1_700_000_000, 0).unwrap();
        look(doc, &["t".to_owned()], "n1", now).unwrap().remove("t").unwrap().0
    }

    #[test]
    fn each_dependent_gets_a_constraint_that_is_repaired_and_goes_with_it() {
        let tickets = ["t".to_owned()];
        let [only] = &repairs(&cib(WEB, ""), &tickets)[..] else { panic!("one is missing") };
        assert_eq!(only.option, "--create");
        assert_eq!(repairs(&cib(&format!("{WEB}{}", only.xml), ""), &tickets), []);
        let changed = only.xml.replace("-INFINITY", "-100");
        let [back] = &repairs(&cib(&format!("{WEB}{changed}"), ""), &tickets)[..] else { panic!() };
        assert_eq!((back.option, &back.xml), ("--replace", &only.xml));
        let [over] = &repairs(&cib(&only.xml, ""), &tickets)[..] else { panic!("it is left over") };
        assert_eq!(over.option, "--delete");

        let sets = r#"<rsc_ticket id="s" ticket="t"><resource_set id="s1"><resource_ref id="a"/>
<resource_ref id="b"/>
</resource_set><resource_set id="s2" role="Promoted"><resource_ref id="db"/></resource_set>
</rsc_ticket>"#;
        let all = repairs(&cib(sets, ""), &tickets);
        assert_eq!(all.len(), 3);
        assert!(all.iter().any(|r| r.xml.contains(r#"rsc="db" role="Promoted""#)), "{all:?}");
    }

    #[test]
    fn a_ticket_that_is_granted_by_hand_starts_nothing_on_a_node_without_the_attribute() {
        let ours = repairs(&cib(WEB, ""), &["t".to_owned()]).remove(0).xml;
        let constraints = format!("{WEB}{ours}");
        let closed = state(&mut cib(&constraints, &node("", 7)));
        assert!(closed.granted && closed.active.is_empty() && !closed.in_transition, "{closed:?}");
        let attribute = r#"<nvpair id="x" name="tierce-t" value="yes"/>"#;
        assert!(state(&mut cib(&constraints, &node(attribute, 7))).in_transition, "it is started");
        // And it does not run on where the attribute has gone.
        let runs = state(&mut cib(&constraints, &node("", 0)));
        assert!(runs.in_transition && runs.active == ["web on n1"], "{runs:?}");
    }

    #[test]
    fn what_failed_everywhere_is_told_from_what_nobody_wants() {
        let count = r#"<nvpair id="f" name="fail-count-web#start_0" value="INFINITY"/>"#;
        let failed = state(&mut cib(WEB, &node(count, 7)));
        assert!(failed.failed.is_some(), "{failed:?}");
        let off = r#"<rsc_location id="l" rsc="web" node="n1" score="-INFINITY"/>"#;
        let off = state(&mut cib(&format!("{WEB}{off}"), &node("", 7)));
        assert_eq!(off.failed, None);
        assert_eq!(off.idle.unwrap().text, "web is stopped: location constraint l");
        let standby =
            state(&mut cib(WEB, &node(r#"<nvpair id="y" name="standby" value="on"/>"#, 7)));
        assert_eq!(standby.idle.unwrap().next, "tierce nodes online n1");
        assert_eq!(state(&mut cib(WEB, &node("", 0))).idle, None, "it runs");
    }

    #[test]
    fn what_a_person_has_stopped_has_not_failed_whatever_failed_before() {
        let count = r#"<nvpair id="f" name="fail-count-web#monitor_1000" value="1"/>"#;
        let disabled = r#"type="Dummy"><meta_attributes id="m">
<nvpair id="r" name="target-role" value="Stopped"/>
</meta_attributes></primitive></resources>"#;
        let text = cib(WEB, &node(count, 7)).write();
        let text = text.replacen(r#"type="Dummy"/></resources>"#, disabled, 1);
        let disabled = state(&mut Document::parse(text).unwrap());
        assert_eq!(disabled.failed, None);
        let idle = disabled.idle.unwrap().next;
        assert!(idle.contains("tierce cluster start web"), "{idle}");
    }

    #[test]
    fn a_service_of_which_one_part_is_down_is_not_served() {
        // `web` runs under the ticket, and `app` needs it.
        let with = |meta: &str, attributes: &str| {
            let order = format!(r#"{WEB}<rsc_order id="then" first="web" then="app"/>"#);
            let app = format!(
                r#"<primitive id="app" class="ocf" provider="heartbeat" type="Dummy">
<meta_attributes id="m">{meta}</meta_attributes></primitive></resources>"#
            );
            let text = cib(&order, &node(attributes, 0)).write().replacen("</resources>", &app, 1);
            state(&mut Document::parse(text).unwrap())
        };
        let starts = with("", "");
        assert!(
            starts.in_transition && starts.missing.is_some() && starts.failed.is_none(),
            "{starts:?}"
        );
        let count = r#"<nvpair id="f" name="fail-count-app#start_0" value="INFINITY"/>"#;
        let failed = with("", count);
        assert!(failed.failed.is_some() && failed.failed_resources.contains("app"), "{failed:?}");
        let off = with(r#"<nvpair id="r" name="target-role" value="Stopped"/>"#, count);
        assert!(off.failed.is_none() && off.missing.unwrap().next.contains("cluster start app"));
        let minor = with(r#"<nvpair id="r" name="critical" value="false"/>"#, count);
        assert_eq!((minor.failed, minor.missing), (None, None));
        let pending = node("", 0).replace(r#"op-status="0""#, r#"op-status="-1""#);
        assert!(state(&mut cib(WEB, &pending)).missing.is_some(), "its start is under way");
    }

    #[test]
    fn each_kind_of_maintenance_keeps_a_running_resource_from_stopping() {
        let pair = |name, value| format!(r#"<nvpair id="x" name="{name}" value="{value}"/>"#);
        let set = |kind, pair| format!(r#"<{kind}_attributes id="m">{pair}</{kind}_attributes>"#);
        let defaults = |pair| format!("<rsc_defaults>{}</rsc_defaults>", set("meta", pair));
        let on_node = set("instance", pair("maintenance", true));
        assert!(!state(&mut cib(WEB, &node("", 0))).unmanaged);
        for (old, new) in [
            ("</cluster_p", pair("maintenance-mode", true) + "</cluster_p"),
            ("/></nodes>", format!(">{on_node}</node></nodes>")),
            ("</configuration>", defaults(pair("maintenance", true)) + "</configuration>"),
            ("</configuration>", defaults(pair("is-managed", false)) + "</configuration>"),
        ] {
            let with = |rc| Document::parse(cib(WEB, &node("", rc)).write().replace(old, &new));
            assert!(state(&mut with(0).unwrap()).unmanaged, "{new}");
            assert!(!state(&mut with(7).unwrap()).unmanaged, "it is stopped: {new}");
        }
    }

    #[test]
    fn a_resource_is_active_while_pacemaker_stops_it() {
        let done = r#"call-id="1" rc-code="0" op-status="0""#;
        let pending = r#"call-id="-1" rc-code="193" op-status="-1""#;
        let stopping = node("", 0).replace("start", "stop").replace(done, pending);
        let (mut doc, now) = (cib(WEB, &stopping), Moment::from_epoch(1_700_000_000, 0).unwrap());
        assert!(!schedule(&mut doc.clone(), now).unwrap().ends("t", "n1")[0].active);
        await_pending_ends(&mut doc);
        assert!(!remains(&mut doc.clone(), "t", now).unwrap().is_empty());
        assert!(schedule(&mut doc, now).unwrap().ends("t", "n1")[0].active);
    }

    #[test]
    fn a_ticket_whose_attribute_has_gone_is_not_stopped_before_its_resources_are() {
        let now = Moment::from_epoch(1_700_000_000, 0).unwrap();
        let activity = |status: &str| site_activity(&mut cib(WEB, status), "t", "n1", now).ok();
        let attribute = r#"<nvpair id="x" name="tierce-t" value="yes"/>"#;
        assert_eq!(activity(&node(attribute, 0)), Some(Activity::Allowed));
        assert_eq!(activity(&node("", 0)), Some(Activity::Lingering));
        assert_eq!(activity(&node("", 7)), Some(Activity::Stopped));
        assert_eq!(activity(&node("", 0).replace(r#"granted="true""#, "")), None);
    }

    #[test]
    fn what_was_on_a_lost_node_does_not_count_as_served() {
        let lost = node("", 0)
            .replace(r#"in_ccm="true" crmd="online""#, r#"in_ccm="false" crmd="offline""#);
        let device = r#"<resources><primitive id="power" class="stonith" type="fence_dummy"/>"#;
        let text = cib(WEB, &lost).write().replacen("<resources>", device, 1);
        let text = text.replacen(r#"value="false""#, r#"value="true""#, 1);
        let idle = state(&mut Document::parse(text).unwrap()).idle.unwrap().text;
        assert!(idle.contains("web was on n1, which is lost"), "{idle}");
    }
}
