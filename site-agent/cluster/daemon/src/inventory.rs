//! Reads from a CIB which resources end with each ticket, and whether they are contained.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_cib::ids::Ids;
use tierce_cib::nvset::Pairs;
use tierce_cib::rules::{Agent, Situation};
use tierce_cib::values::{boolean, duration_ms};
use tierce_cib::views::endings::{
    DEFAULT_TIMEOUT, SERVICE_TIMEOUT, TIMEOUT_ATTRIBUTE, has_service_timeout, weighted_endings,
};
use tierce_cib::views::resources::Resource as CibResource;
use tierce_cib::views::ties::{CONTAINED, Hold, ties};
use tierce_cib::xml::Document;
use tierce_executor::ResourceSpec;
use tierce_executor::containment::{Containment, Reason};
use tierce_executor::inventory::{
    Inventory, Resource, expected_containment, is_foreign_unit, is_unit,
};
use tierce_executor::protection::{Assessment, ProtectionPolicy, needs_stop_action};
use tierce_guard_client::GuardMode;

use crate::concerns::{
    BPF_FAULT, LAST_RESORT, Manager, UNCONTAINED_FAULT, attributes, is_down, is_up, nodes, reported,
};

/// The inventory of each ticket on which a resource depends, with what the nodes have observed.
pub fn inventories(doc: &Document, manager: Manager) -> BTreeMap<String, Inventory> {
    let reports = reported(doc, UNCONTAINED_FAULT).into_iter();
    let observed = reports.filter_map(|[_, id, json]| Some((id, serde_json::from_str(json).ok()?)));
    let mut all = build_inventories(doc, manager, &observed.collect());
    let lacks_bpf = !reported(doc, BPF_FAULT).is_empty();
    for inventory in all.values_mut() {
        inventory.lacks_bpf = lacks_bpf;
    }
    all
}

/// Whether the end of the lease is certain to end these resources on each of Tierce's nodes (G1).
pub(crate) fn ends_with_lease(doc: &Document, inventory: &Inventory) -> bool {
    let resources = || inventory.resources.iter();
    let is_contained = resources().all(|resource| !resource.containment.needs_choice());
    let is_guarded =
        resources().all(|r| r.containment != Containment::Uncontained(Reason::FreezePolicy));
    let is_covered = |node: &str| {
        let mode = attributes(doc, node)
            .get(LAST_RESORT)
            .and_then(|text| text.parse().map(GuardMode::On).ok());
        // The inventory lacks the observations of a lost node.
        mode.is_some_and(|mode| mode.resets_machine() || is_contained && is_up(doc, node))
    };
    is_guarded && nodes(doc).into_iter().all(|node| is_down(doc, node) || is_covered(node))
}

/// Judges the configuration of a CIB under each of `policies`, in their order.
pub fn assess(doc: &Document, manager: Manager, policies: &[ProtectionPolicy]) -> Vec<Assessment> {
    if policies.is_empty() {
        return Vec::new();
    }
    let mut inventories = build_inventories(doc, manager, &BTreeMap::new());
    let assess = |policy: &ProtectionPolicy| Assessment {
        policy: policy.clone(),
        inventory: inventories.remove(&policy.ticket).unwrap_or_default(),
    };
    policies.iter().map(assess).collect()
}

/// The resources under tickets that should be contained, without their parameters.
pub(crate) fn contained_resources(doc: &Document) -> Vec<ResourceSpec> {
    let ids = Ids::of(doc);
    let tied = ties(doc).into_iter().filter(|(_, tied)| !tied.tickets.is_empty());
    tied.filter_map(|(id, _)| {
        let (agent, contained) = declaration(doc, &ids, id)?;
        let mut spec = ResourceSpec::new(id, &agent).ok()?;
        spec.contained = contained;
        expected_containment(&agent, contained).is_contained().then_some(spec)
    })
    .collect()
}

/// The resources that systemd runs on this machine, without their parameters.
pub(crate) fn units(doc: &Document) -> Vec<ResourceSpec> {
    let ids = Ids::of(doc);
    let primitives = doc.root().descendants().filter(|element| element.name() == "primitive");
    let units = primitives.filter_map(|element| {
        let (agent, _) = declaration(doc, &ids, element.id()?)?;
        ResourceSpec::new(element.id()?, &agent).ok().filter(|_| is_unit(&agent))
    });
    units.collect()
}

/// How long Tierce's nodes may take for the planned stop of each ticket.
pub(crate) fn stop_timeouts(doc: &Document) -> BTreeMap<String, Duration> {
    let (ids, reports) = (Ids::of(doc), reported(doc, &format!("{TIMEOUT_ATTRIBUTE}stop-")));
    let default = |id: &str| {
        let (agent, contained) = declaration(doc, &ids, id)?;
        let own = reports.iter().filter(|[_, resource, _]| *resource == id);
        let longest = own.flat_map(|[_, _, value]| value.parse()).map(Duration::from_millis).max();
        has_service_timeout(agent.split(':').next()?, contained)
            .then_some(longest.unwrap_or(SERVICE_TIMEOUT))
    };
    let endings = weighted_endings(doc, |_, id, timeout| {
        timeout.or_else(|| default(id)).unwrap_or(DEFAULT_TIMEOUT)
    });
    endings.into_iter().map(|(ticket, ending)| (ticket.to_owned(), ending.time)).collect()
}

fn build_inventories(
    doc: &Document,
    manager: Manager,
    observed: &BTreeMap<&str, Reason>,
) -> BTreeMap<String, Inventory> {
    let (ids, mut all) = (Ids::of(doc), BTreeMap::<String, Inventory>::new());
    for (id, tied) in ties(doc) {
        for (ticket, hold) in tied.tickets {
            let (agent, declared) = declaration(doc, &ids, id).unwrap_or_default();
            let containment = match (expected_containment(&agent, declared), hold) {
                (_, Hold::Frozen) => Containment::Uncontained(Reason::FreezePolicy),
                (Containment::SelfProtected, _) => Containment::SelfProtected,
                _ if manager == Manager::Pacemaker && !is_foreign_unit(&agent) => {
                    Containment::Uncontained(Reason::Foreign)
                }
                (_, Hold::Promoted) => Containment::Uncontained(Reason::Promotion),
                (expected, Hold::Whole) => expected,
            };
            let mut resource =
                Resource { top_level: Some(tied.top.to_owned()), ..Resource::new(id, containment) };
            if let Some(reason) = observed.get(id) {
                resource.observe(Containment::Uncontained(*reason));
            }
            let inventory = all.entry(ticket.to_owned()).or_default();
            inventory.resources.push(resource);
            if manager == Manager::Tierce && is_unit(&agent) && !has_monitor(&ids, id) {
                inventory.unmonitored_units.push(id.to_owned());
            }
        }
    }
    // A default timeout says nothing about the time that a stop needs.
    let chains = weighted_endings(doc, |ticket, id, timeout| {
        let counts = || all[ticket].resources.iter().any(|r| r.id == id && needs_stop_action(r));
        timeout.filter(|_| counts()).unwrap_or_default()
    });
    for (ticket, ending) in chains {
        all.entry(ticket.to_owned()).or_default().stop_chain = ending.time;
    }
    all
}

fn has_monitor(ids: &Ids<'_>, id: &str) -> bool {
    let resource = ids.named("primitive", id).and_then(|element| CibResource::of(element, ids));
    resource.iter().flat_map(CibResource::operations).any(|op| {
        op.attr("name") == Some("monitor")
            && op.attr("interval").and_then(duration_ms).is_some_and(|ms| ms > 0)
            && op.attr("enabled").and_then(boolean) != Some(false)
    })
}

/// A primitive's agent and its [`CONTAINED`], with the scheduler's precedence. `None` for a bundle.
fn declaration<'a>(doc: &'a Document, ids: &Ids<'a>, id: &str) -> Option<(String, Option<bool>)> {
    let resource = CibResource::of(ids.named("primitive", id)?, ids)?;
    let (class, kind) = (resource.attr("class")?, resource.attr("type")?);
    let agent = Some(Agent { class, provider: resource.attr("provider"), kind });
    let (situation, mut meta) = (Situation { agent, ..Situation::default() }, Pairs::default());
    meta.add(resource.sets("meta_attributes"), ids, &situation);
    let parents = std::iter::successors(resource.element.parent(), |element| element.parent());
    for holder in parents.chain(doc.root().child("configuration")?.child("rsc_defaults")) {
        meta.add(holder.children_named("meta_attributes"), ids, &situation);
    }
    Some((resource.agent()?, meta.get(CONTAINED).and_then(boolean)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIB: &str = "<cib><configuration><resources><group id='app'>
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
    fn each_node_must_end_the_resources_with_the_lease() {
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
                <nvpair name='{LAST_RESORT}' value='{last_resort}'/>
                </transient_attributes></node_state></status>"
            );
            let cib = CIB.replace("false", &contained.to_string());
            let doc = Document::parse(cib.replace("</configuration>", &end)).unwrap();
            let inventory = &inventories(&doc, Manager::Tierce)["web"];
            assert_eq!(ends_with_lease(&doc, inventory), expected, "{contained} {end}");
        }
    }

    #[test]
    fn only_uncontained_resources_count_in_the_chain() {
        let doc = Document::parse(CIB).unwrap();
        for (manager, expected, seconds) in
            [(Manager::Tierce, &["fs"][..], 7), (Manager::Pacemaker, &["db", "fs"][..], 67)]
        {
            let inventory = &inventories(&doc, manager)["web"];
            let uncontained = inventory.resources.iter().filter(|r| r.containment.needs_choice());
            assert_eq!(uncontained.map(|r| r.id.as_str()).collect::<Vec<_>>(), expected);
            assert_eq!(inventory.stop_chain.as_secs(), seconds);
        }
    }
}
