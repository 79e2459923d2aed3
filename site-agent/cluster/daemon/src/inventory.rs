//! Derives from a CIB the resources that depend on each ticket, and their containment.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::{RuleAgent, RuleContext};
use tierce_cib::values::{parse_bool, parse_duration_ms};
use tierce_cib::views::resources::Resource as CibResource;
use tierce_cib::views::teardown::{
    DEFAULT_OPERATION_TIMEOUT, DEFAULT_SERVICE_TIMEOUT, TIMEOUT_NODE_ATTRIBUTE_PREFIX,
    defaults_to_service_timeout, ticket_teardowns_with_step_times,
};
use tierce_cib::views::ticket_deps::{
    CONTAINED_META_ATTRIBUTE, SITE_LOCAL_META_ATTRIBUTE, TicketLossEffect, ticket_dependencies,
};
use tierce_cib::xml::Document;
use tierce_executor::ResourceSpec;
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::inventory::{
    Inventory, Resource, expected_containment, is_drbd_agent, is_systemd_unit,
    is_unit_under_pacemaker,
};
use tierce_executor::protection::{ProtectionAssessment, ProtectionPolicy, needs_stop_action};
use tierce_guard_client::GuardMode;

use crate::findings::{
    BPF_UNAVAILABLE_ATTR, ClusterManager, LAST_RESORT_ATTR, UNCONTAINED_RESOURCE_ATTR_PREFIX,
    configured_cluster_node_names, is_confirmed_down, is_node_online, node_attributes_with_prefix,
    transient_attributes,
};

/// Maps each ticket to the resources that depend on it, taking into account the containment faults
/// that nodes have reported. Tickets without dependents have no entry.
pub fn resource_inventories_by_ticket(
    doc: &Document,
    manager: ClusterManager,
) -> BTreeMap<String, Inventory> {
    let reports = node_attributes_with_prefix(doc, UNCONTAINED_RESOURCE_ATTR_PREFIX).into_iter();
    let observed = reports
        .filter_map(|report| Some((report.name_suffix, serde_json::from_str(report.value).ok()?)));
    let mut by_ticket = build_resource_inventories(doc, manager, &observed.collect());
    let lacks_bpf = !node_attributes_with_prefix(doc, BPF_UNAVAILABLE_ATTR).is_empty();
    for inventory in by_ticket.values_mut() {
        inventory.lacks_bpf = lacks_bpf;
    }
    by_ticket
}

/// Returns true if the resources in `inventory` cannot outlive their lease on any node. Every
/// node that is not known to be down needs a guard, and that guard must reset the machine unless
/// all the resources are contained.
pub(crate) fn is_stop_by_lease_end_guaranteed(doc: &Document, inventory: &Inventory) -> bool {
    let resources = || inventory.resources.iter();
    let is_contained = resources().all(|resource| !resource.containment.needs_safeguard());
    let is_guarded = resources()
        .all(|r| r.containment != Containment::Uncontained(UncontainedReason::FreezePolicy));
    let is_covered = |node: &str| {
        let mode = transient_attributes(doc, node)
            .get(LAST_RESORT_ATTR)
            .and_then(|text| text.parse().map(GuardMode::On).ok());
        // Containment counts only for an online node, because the inventory omits any containment
        // faults that a lost node has reported.
        mode.is_some_and(|mode| mode.resets_machine() || is_contained && is_node_online(doc, node))
    };
    is_guarded
        && configured_cluster_node_names(doc)
            .into_iter()
            .all(|node| is_confirmed_down(doc, node) || is_covered(node))
}

/// Returns one assessment per policy, in order. Uses only the configuration, and no reports from
/// nodes.
pub fn assess_protection_policies(
    doc: &Document,
    manager: ClusterManager,
    policies: &[ProtectionPolicy],
) -> Vec<ProtectionAssessment> {
    if policies.is_empty() {
        return Vec::new();
    }
    let mut inventories = build_resource_inventories(doc, manager, &BTreeMap::new());
    let assess = |policy: &ProtectionPolicy| ProtectionAssessment {
        policy: policy.clone(),
        inventory: inventories.remove(&policy.ticket).unwrap_or_default(),
    };
    policies.iter().map(assess).collect()
}

/// Returns the resources that depend on a ticket and should be contained. The returned specs have
/// no parameters.
pub(crate) fn resources_expected_to_be_contained(doc: &Document) -> Vec<ResourceSpec> {
    let ids = IdIndex::new(doc);
    let dependency = ticket_dependencies(doc)
        .into_iter()
        .filter(|(_, dependency)| !dependency.loss_effect_by_ticket.is_empty());
    dependency
        .filter_map(|(id, _)| {
            let (agent, contained) = agent_name_and_declared_containment(doc, &ids, id)?;
            let mut spec = ResourceSpec::new(id, &agent).ok()?;
            spec.declared_contained = contained;
            expected_containment(&agent, contained).is_contained().then_some(spec)
        })
        .collect()
}

/// Returns the CIB's primitives that are systemd units, whether or not they are running. The
/// returned specs have no parameters.
pub(crate) fn systemd_resources(doc: &Document) -> Vec<ResourceSpec> {
    let ids = IdIndex::new(doc);
    let primitives = doc.root().descendants().filter(|element| element.name() == "primitive");
    let units = primitives.filter_map(|element| {
        let (agent, _) = agent_name_and_declared_containment(doc, &ids, element.id()?)?;
        ResourceSpec::new(element.id()?, &agent).ok().filter(|_| is_systemd_unit(&agent))
    });
    units.collect()
}

/// Returns, for each ticket, how long a planned stop of all its resources may take. A resource
/// without an explicit timeout counts with its default timeout.
pub(crate) fn planned_stop_timeouts_by_ticket(doc: &Document) -> BTreeMap<String, Duration> {
    let (ids, reports) = (
        IdIndex::new(doc),
        node_attributes_with_prefix(doc, &format!("{TIMEOUT_NODE_ATTRIBUTE_PREFIX}stop-")),
    );
    let default = |id: &str| {
        let (agent, contained) = agent_name_and_declared_containment(doc, &ids, id)?;
        let matching = reports.iter().filter(|report| report.name_suffix == id);
        let longest =
            matching.flat_map(|report| report.value.parse()).map(Duration::from_millis).max();
        defaults_to_service_timeout(agent.split(':').next()?, contained)
            .then_some(longest.unwrap_or(DEFAULT_SERVICE_TIMEOUT))
    };
    let teardowns = ticket_teardowns_with_step_times(doc, |_, id, timeout| {
        timeout.or_else(|| default(id)).unwrap_or(DEFAULT_OPERATION_TIMEOUT)
    });
    teardowns
        .into_iter()
        .map(|(ticket, teardown)| (ticket.to_owned(), teardown.max_duration))
        .collect()
}

fn build_resource_inventories(
    doc: &Document,
    manager: ClusterManager,
    reported_containment_faults: &BTreeMap<&str, UncontainedReason>,
) -> BTreeMap<String, Inventory> {
    let (ids, mut by_ticket) = (IdIndex::new(doc), BTreeMap::<String, Inventory>::new());
    for (id, dependency) in ticket_dependencies(doc) {
        for (ticket, loss_effect) in dependency.loss_effect_by_ticket {
            let (agent, declared) =
                agent_name_and_declared_containment(doc, &ids, id).unwrap_or_default();
            let containment = match (expected_containment(&agent, declared), loss_effect) {
                (_, TicketLossEffect::Freeze) => {
                    Containment::Uncontained(UncontainedReason::FreezePolicy)
                }
                (Containment::SelfProtected, _) => Containment::SelfProtected,
                _ if manager == ClusterManager::Pacemaker && !is_unit_under_pacemaker(&agent) => {
                    Containment::Uncontained(UncontainedReason::StartedByPacemaker)
                }
                (_, TicketLossEffect::Demote) => {
                    Containment::Uncontained(UncontainedReason::PromotionOnly)
                }
                (expected, TicketLossEffect::Stop) => expected,
            };
            let mut resource = Resource {
                top_level_id: Some(dependency.top_level_id.to_owned()),
                ..Resource::new(id, containment)
            };
            if let Some(reason) = reported_containment_faults.get(id) {
                resource.downgrade_containment(Containment::Uncontained(*reason));
            }
            let inventory = by_ticket.entry(ticket.to_owned()).or_default();
            inventory.resources.push(resource);
            if is_drbd_agent(&agent)
                && agent_name_and_meta_flag(doc, &ids, id, SITE_LOCAL_META_ATTRIBUTE)
                    .is_none_or(|(_, is_site_local)| is_site_local != Some(true))
            {
                inventory.drbd_resources.push(id.to_owned());
            }
            if manager == ClusterManager::Tierce
                && is_systemd_unit(&agent)
                && !has_recurring_monitor(&ids, id)
            {
                inventory.unmonitored_units.push(id.to_owned());
            }
        }
    }
    // The total stop time of a ticket adds up only explicit timeouts, because a default timeout
    // says nothing about how long a stop takes.
    let chains = ticket_teardowns_with_step_times(doc, |ticket, id, timeout| {
        let is_counted =
            || by_ticket[ticket].resources.iter().any(|r| r.id == id && needs_stop_action(r));
        timeout.filter(|_| is_counted()).unwrap_or_default()
    });
    for (ticket, teardown) in chains {
        by_ticket.entry(ticket.to_owned()).or_default().stop_chain_duration = teardown.max_duration;
    }
    by_ticket
}

fn has_recurring_monitor(ids: &IdIndex<'_>, id: &str) -> bool {
    let resource = ids
        .get_by_element_name_and_id("primitive", id)
        .and_then(|element| CibResource::from_element(element, ids));
    resource.iter().flat_map(CibResource::operations).any(|op| {
        op.attr("name") == Some("monitor")
            && op.attr("interval").and_then(parse_duration_ms).is_some_and(|ms| ms > 0)
            && op.attr("enabled").and_then(parse_bool) != Some(false)
    })
}

fn agent_name_and_declared_containment<'a>(
    doc: &'a Document,
    ids: &IdIndex<'a>,
    id: &str,
) -> Option<(String, Option<bool>)> {
    agent_name_and_meta_flag(doc, ids, id, CONTAINED_META_ATTRIBUTE)
}

/// Returns a primitive's resource agent and its boolean meta attribute `flag`. As in the scheduler,
/// the attribute is inherited from the parents and then from `rsc_defaults`. Returns `None` if `id`
/// is not a primitive, such as a bundle.
fn agent_name_and_meta_flag<'a>(
    doc: &'a Document,
    ids: &IdIndex<'a>,
    id: &str,
    flag: &str,
) -> Option<(String, Option<bool>)> {
    let resource =
        CibResource::from_element(ids.get_by_element_name_and_id("primitive", id)?, ids)?;
    let (class, kind) = (resource.attr("class")?, resource.attr("type")?);
    let agent = Some(RuleAgent { class, provider: resource.attr("provider"), agent_type: kind });
    let (rule_context, mut meta) =
        (RuleContext { agent, ..RuleContext::default() }, NvPairs::default());
    meta.merge_sets(resource.attribute_sets("meta_attributes"), ids, &rule_context);
    let parents = std::iter::successors(resource.element.parent(), |element| element.parent());
    for ancestor in parents.chain(doc.root().child("configuration")?.child("rsc_defaults")) {
        meta.merge_sets(ancestor.children_named("meta_attributes"), ids, &rule_context);
    }
    Some((resource.full_agent_name()?, meta.get(flag).and_then(parse_bool)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_CIB: &str = "<cib><configuration><resources><group id='app'>
        <meta_attributes id='m'><nvpair id='n' name='tierce-contained' value='true'/>
        </meta_attributes>
        <primitive id='fs' class='ocf' provider='heartbeat' type='Filesystem'>
          <meta_attributes id='o'><nvpair id='p' name='tierce-contained' value='false'/>
          </meta_attributes>
          <operations><op id='q' name='stop' interval='0' timeout='7s'/></operations></primitive>
        <primitive id='db' class='ocf' provider='heartbeat' type='anything'>
          <operations><op id='r' name='stop' interval='0' timeout='60s'/></operations></primitive>
        <primitive id='vip' class='ocf' provider='tierce' type='vip'/>
        </group></resources><constraints><rsc_ticket id='t' rsc='app' ticket='web'/></constraints>
        </configuration></cib>";

    #[test]
    fn stop_is_guaranteed_only_if_every_node_enforces_the_lease() {
        let up = "in_ccm='true' crmd='online'";
        for (contained, state, last_resort, expected) in [
            (false, up, "sysrq", true),
            (false, up, "kill", false),
            (true, up, "kill", true),
            (true, up, "", false),
            (true, "expected='member'", "kill", false),
            (false, "expected='down'", "", true),
        ] {
            let end = format!(
                "<nodes><node id='1' uname='n1'/></nodes></configuration><status>
                <node_state uname='n1' {state}><transient_attributes>
                <nvpair name='{LAST_RESORT_ATTR}' value='{last_resort}'/>
                </transient_attributes></node_state></status>"
            );
            let cib = SAMPLE_CIB.replace("false", &contained.to_string());
            let doc = Document::parse(cib.replace("</configuration>", &end)).unwrap();
            let inventory = &resource_inventories_by_ticket(&doc, ClusterManager::Tierce)["web"];
            assert_eq!(
                is_stop_by_lease_end_guaranteed(&doc, inventory),
                expected,
                "{contained} {end}"
            );
        }
    }

    #[test]
    fn drbd_under_a_ticket_is_flagged() {
        for manager in [ClusterManager::Tierce, ClusterManager::Pacemaker] {
            let drbd = SAMPLE_CIB.replace("'anything'", "'drbd'");
            let local = drbd.replace(CONTAINED_META_ATTRIBUTE, SITE_LOCAL_META_ATTRIBUTE);
            for (cib, is_flagged) in [(drbd, true), (local, false), (SAMPLE_CIB.into(), false)] {
                let doc = Document::parse(cib).unwrap();
                let inventory = resource_inventories_by_ticket(&doc, manager)["web"].clone();
                let assessment = ProtectionAssessment { inventory, ..Default::default() };
                let text = assessment.most_severe_warning().unwrap().text;
                assert_eq!(text.contains("if db replicates to another site"), is_flagged, "{text}");
            }
        }
    }

    #[test]
    fn only_uncontained_resources_count_towards_total_stop_time() {
        let doc = Document::parse(SAMPLE_CIB).unwrap();
        for (manager, expected, seconds) in [
            (ClusterManager::Tierce, &["fs"][..], 7),
            (ClusterManager::Pacemaker, &["db", "fs"][..], 67),
        ] {
            let inventory = &resource_inventories_by_ticket(&doc, manager)["web"];
            let uncontained =
                inventory.resources.iter().filter(|r| r.containment.needs_safeguard());
            assert_eq!(uncontained.map(|r| r.id.as_str()).collect::<Vec<_>>(), expected);
            assert_eq!(inventory.stop_chain_duration.as_secs(), seconds);
        }
    }
}
