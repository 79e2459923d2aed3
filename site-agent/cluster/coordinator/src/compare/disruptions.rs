//! Compares the plans under two configurations, and judges whether each new stop is intended.

use std::collections::{BTreeMap, BTreeSet};

use tierce_cib::canonical;
use tierce_cib::time::Moment;
use tierce_cib::views::ticket_deps::{
    resolve_to_primitives, resources_with_meta_attribute, ticket_dependencies, with_dependents,
};
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::simulate::{ChangeKind, crm_mon_xml};
use tierce_scheduler::{Error, schedule};

use super::{Consequence, SiteSafeguard, StopCause};

#[derive(Debug, Default)]
struct PlannedDisruptions {
    fencing_reasons_by_node: BTreeMap<String, String>,
    /// For each resource, the node of each instance that stops.
    stop_nodes_by_resource: BTreeMap<String, Vec<String>>,
    moved_restarted_or_demoted_resources: BTreeSet<String>,
}

/// Maps the id of a clone instance, such as `db:1`, to `db`.
fn strip_instance_suffix(id: &str) -> String {
    let number = id.rsplit_once(':').filter(|(_, n)| n.bytes().all(|b| b.is_ascii_digit()));
    number.map_or(id, |(base, _)| base).to_owned()
}

fn predict_disruptions(mut doc: Document, now: Moment) -> Result<PlannedDisruptions, Error> {
    let plan = schedule(&mut doc, now)?;
    let mut disruptions = PlannedDisruptions::default();
    for change in plan.changes() {
        match change.kind {
            ChangeKind::Fence(_) => {
                disruptions.fencing_reasons_by_node.insert(change.resource_or_node, change.reason);
            }
            ChangeKind::Stop => {
                let node = change.current_node.unwrap_or_default();
                disruptions
                    .stop_nodes_by_resource
                    .entry(strip_instance_suffix(&change.resource_or_node))
                    .or_default()
                    .push(node);
            }
            ChangeKind::Move
            | ChangeKind::Restart
            | ChangeKind::Recover
            | ChangeKind::Demote
            | ChangeKind::Repromote => {
                disruptions
                    .moved_restarted_or_demoted_resources
                    .insert(strip_instance_suffix(&change.resource_or_node));
            }
            _ => {}
        }
    }
    Ok(disruptions)
}

fn count_active_instances(doc: &Document, now: Moment) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let Ok(status) = crm_mon_xml(doc.clone(), now) else { return counts };
    let resources = status.root().descendants().filter(|e| e.name() == "resource");
    for resource in resources.filter(|e| e.attr("active") == Some("true")) {
        let is_fence_device =
            resource.attr("resource_agent").is_some_and(|a| a.starts_with("stonith"));
        if let Some(id) = resource.id().filter(|_| !is_fence_device) {
            *counts.entry(strip_instance_suffix(id)).or_default() += 1;
        }
    }
    counts
}

/// Returns the entries of a section that only one of the configurations has in this form, and all
/// elements inside them.
fn changed_elements<'a>(
    live: &'a Document,
    after: &'a Document,
    section: &str,
) -> Vec<Element<'a>> {
    let [old, new] = [live, after].map(|doc| {
        let sections = doc.root().child("configuration").into_iter().flat_map(Element::children);
        let entries = sections.filter(|e| e.name() == section).flat_map(Element::children);
        entries.map(|entry| (canonical::serialize(entry), entry)).collect::<BTreeMap<_, _>>()
    });
    let removed = old.iter().filter(|(text, _)| !new.contains_key(*text));
    let added = new.iter().filter(|(text, _)| !old.contains_key(*text));
    removed.chain(added).flat_map(|(_, entry)| entry.descendants().chain([*entry])).collect()
}

/// Returns the primitives that the change edits, or names in a constraint or a tag. A member stands
/// for its whole group.
fn find_named_resources<'a>(live: &'a Document, after: &'a Document) -> BTreeSet<&'a str> {
    let sections = ["resources", "constraints", "tags"];
    let elements = sections.into_iter().flat_map(|name| changed_elements(live, after, name));
    let names = elements.flat_map(|element| {
        let attributes: &[&str] = match element.name() {
            "primitive" | "template" | "bundle" | "resource_ref" | "obj_ref" => &["id"],
            _ => &["rsc", "with-rsc", "first", "then"],
        };
        attributes.iter().filter_map(move |name| element.attr(name))
    });
    let configured = ticket_dependencies(after);
    let primitives = resolve_to_primitives(after, names).into_iter();
    resolve_to_primitives(after, primitives.filter_map(|id| Some(configured.get(id)?.top_level_id)))
}

/// Returns the primitives that the operator can expect to stop under `plan`, the plan for `after`.
/// Those that merely lose their room to another resource are not among them.
fn find_intended_stops<'a>(
    live: &'a Document,
    after: &'a Document,
    plan: &'a PlannedDisruptions,
) -> BTreeSet<&'a str> {
    let mut targets = find_named_resources(live, after);
    targets.extend(resources_with_meta_attribute(after, "target-role", |role| {
        role.eq_ignore_ascii_case("stopped")
    }));
    let edited_nodes: BTreeSet<&str> =
        changed_elements(live, after, "nodes").iter().filter_map(|e| e.attr("uname")).collect();
    for (id, hosts) in &plan.stop_nodes_by_resource {
        if hosts.iter().any(|host| edited_nodes.contains(host.as_str())) {
            targets.insert(id);
        }
    }
    // A resource that stays as it is does not explain the stop of one that depends on it.
    targets.retain(|id| {
        plan.stop_nodes_by_resource.contains_key(*id)
            || plan.moved_restarted_or_demoted_resources.contains(*id)
    });
    with_dependents(after, targets)
}

fn without_maintenance(live: &Document) -> Document {
    let mut doc = live.clone();
    let pairs = live.root().descendants().filter(|e| e.attr("name") == Some("maintenance-mode"));
    for pair in pairs {
        doc.set_attr(pair.node_id(), "value", "false");
    }
    doc
}

pub(super) fn find_newly_planned_disruptions(
    live: &Document,
    after: &Document,
    now: Moment,
) -> Vec<Consequence> {
    // Do not blame the new configuration for what the live one already plans.
    let live_plan = predict_disruptions(live.clone(), now);
    let new_plan = match predict_disruptions(after.clone(), now) {
        Ok(new_plan) => new_plan,
        Err(_) if live_plan.is_err() => return Vec::new(),
        Err(reason) => return vec![Consequence::Unplannable { reason: reason.to_string() }],
    };
    let (live_plan, active) = (live_plan.unwrap_or_default(), count_active_instances(live, now));
    let configured = ticket_dependencies(after);
    let mut consequences: Vec<Consequence> = { new_plan.fencing_reasons_by_node.iter() }
        .filter(|(node, _)| !live_plan.fencing_reasons_by_node.contains_key(*node))
        .map(|(node, reason)| Consequence::FencesNode {
            node: node.clone(),
            reason: reason.clone(),
        })
        .collect();
    let is_removed = |id: &String| !configured.contains_key(id.as_str());
    let stops_entirely = |id: &String, instances: usize| {
        let stops_all = |plan: &PlannedDisruptions| {
            plan.stop_nodes_by_resource.get(id).is_some_and(|hosts| hosts.len() >= instances)
        };
        (is_removed(id) || stops_all(&new_plan)) && !stops_all(&live_plan)
    };
    let is_in_maintenance = |doc| SiteSafeguard::Recovery.is_disabled_in(doc, now);
    let held_back_plan = (is_in_maintenance(live) && !is_in_maintenance(after))
        .then(|| predict_disruptions(without_maintenance(live), now).unwrap_or_default());
    let intended_stops = find_intended_stops(live, after, &new_plan);
    let is_intended = |id: &String| {
        held_back_plan.as_ref().is_some_and(|plan| plan.stop_nodes_by_resource.contains_key(id))
            || intended_stops.contains(id.as_str())
    };
    let mut stops: BTreeMap<u8, (StopCause, Vec<String>)> = BTreeMap::new();
    let stopped: Vec<&String> = active
        .iter()
        .filter(|(id, instances)| stops_entirely(id, **instances))
        .map(|(id, _)| id)
        .collect();
    let is_mass_removal = stopped.iter().filter(|id| is_removed(id)).count() * 2 > active.len();
    for id in stopped {
        let cause = match () {
            () if is_removed(id) && is_mass_removal => StopCause::MassRemoval,
            () if is_removed(id) || is_intended(id) => StopCause::DirectChange,
            () => StopCause::SideEffect,
        };
        stops.entry(cause as u8).or_insert((cause, Vec::new())).1.push(id.clone());
    }
    consequences.extend(
        stops
            .into_values()
            .map(|(cause, resources)| Consequence::StopsResources { resources, cause }),
    );
    let interrupted =
        new_plan.moved_restarted_or_demoted_resources.iter().filter(|id| active.contains_key(*id));
    let interrupted: Vec<String> = interrupted
        .filter(|id| !live_plan.moved_restarted_or_demoted_resources.contains(*id))
        .cloned()
        .collect();
    if !interrupted.is_empty() {
        consequences.push(Consequence::InterruptsResources { resources: interrupted });
    }
    consequences
}
