//! Checks that all required resources of a ticket are running.
//!
//! A resource is required if it cannot run without the ticket, unless it has `critical=false`. For
//! a clone, one instance is enough.

use std::collections::{BTreeMap, BTreeSet};

use tierce_cib::values::is_true;
use tierce_cib::views::ticket_deps::{
    TicketLossEffect, resources_with_meta_attribute, ticket_dependencies,
};
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::{Plan, ResourceExplanation, strip_instance_number};

use super::down_reason::is_stranded_by_fault;
use super::{
    DownReason, ResourceAndNodeFacts, ServiceState, UnrecoverableReason,
    is_disabled_by_target_role, ticket_flags,
};
use crate::findings;
use crate::view::FencingView;

#[derive(Clone)]
struct AddressWithoutCarrier {
    node: String,
    resource: String,
    interface: String,
}

pub(super) struct RequiredResources {
    by_ticket: BTreeMap<String, Vec<(String, TicketLossEffect)>>,
    /// Resource and node of each pending start, stop, promotion or demotion.
    pending_role_changes: BTreeSet<(String, String)>,
    addresses_without_carrier: Vec<AddressWithoutCarrier>,
    /// The resources with a `migration-threshold` or `on-fail=ignore`. Their fail counts are not
    /// reported, because the operator has already decided how their failures are handled.
    resources_with_failure_policy: BTreeSet<String>,
    /// The nodes whose last finished fencing has failed.
    unfenceable_nodes: BTreeSet<String>,
}

/// The resources with a `migration-threshold`, or with an operation whose failures are ignored.
fn resources_with_failure_policy(doc: &Document) -> BTreeSet<String> {
    let is_policy = |e: &Element<'_>| match e.attr("name") {
        Some("migration-threshold") => true,
        Some("on-fail") => e.attr("value") == Some("ignore"),
        _ => e.attr("on-fail") == Some("ignore"),
    };
    let Some(configuration) = doc.root().child("configuration") else { return BTreeSet::new() };
    // A policy outside any resource, as in a template or the defaults, is taken to apply to all
    // resources.
    let scopes = configuration.descendants().filter(is_policy).map(|rule| {
        std::iter::successors(Some(rule), |e| e.parent())
            .find(|e| matches!(e.name(), "primitive" | "group" | "clone" | "bundle"))
            .unwrap_or(configuration)
    });
    let elements = scopes.flat_map(|scope| scope.descendants().chain([scope]));
    elements
        .filter(|e| e.name() == "primitive")
        .filter_map(Element::id)
        .map(str::to_owned)
        .collect()
}

impl RequiredResources {
    pub(super) fn from_cib(doc: &Document) -> Self {
        let non_critical =
            resources_with_meta_attribute(doc, "critical", |value| !is_true(Some(value)));
        let mut by_ticket: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (id, dependency) in ticket_dependencies(doc) {
            // A resource that also needs a ticket that this site lacks is not expected to run here.
            if !non_critical.contains(id)
                && dependency
                    .loss_effect_by_ticket
                    .keys()
                    .all(|ticket| ticket_flags(doc, ticket).is_granted)
            {
                for (ticket, loss_effect) in dependency.loss_effect_by_ticket {
                    by_ticket
                        .entry(ticket.to_owned())
                        .or_default()
                        .push((id.to_owned(), loss_effect));
                }
            }
        }
        let is_role_change = |op: &Element<'_>| {
            op.attr("op-status") == Some("-1")
                && matches!(op.attr("operation"), Some("start" | "stop" | "promote" | "demote"))
        };
        let pending = doc.root().descendants().filter(is_role_change).filter_map(|op| {
            let rsc = strip_instance_number(op.parent()?.id()?);
            let node =
                std::iter::successors(Some(op), |e| e.parent()).find_map(|e| e.attr("uname"))?;
            Some((rsc.to_owned(), node.to_owned()))
        });
        let unplugged = findings::addresses_without_carrier(doc).into_iter().map(|report| {
            AddressWithoutCarrier {
                node: report.node.to_owned(),
                resource: report.name_suffix.to_owned(),
                interface: report.value.to_owned(),
            }
        });
        let mut unfenceable_nodes = BTreeSet::new();
        for fencing in FencingView::read_history(doc).into_iter().filter(FencingView::has_ended) {
            if fencing.is_proven_dead {
                unfenceable_nodes.remove(&fencing.target);
            } else {
                unfenceable_nodes.insert(fencing.target);
            }
        }
        Self {
            by_ticket,
            unfenceable_nodes,
            pending_role_changes: pending.collect(),
            addresses_without_carrier: unplugged.collect(),
            resources_with_failure_policy: resources_with_failure_policy(doc),
        }
    }

    /// Records in `state` whether any required resource of the ticket is down, and why. Also fills
    /// `state.fail_counts`.
    pub(super) fn record_outages_and_fail_counts(
        &self,
        ticket: &str,
        plan: &Plan<'_>,
        facts: &ResourceAndNodeFacts,
        state: &mut ServiceState,
    ) {
        let (mut missing, mut failed_resources, mut is_explained) = (Vec::new(), Vec::new(), false);
        let (mut is_stranded, mut is_unmanaged) = (false, false);
        for (name, loss_effect) in self.by_ticket.get(ticket).into_iter().flatten() {
            let instances: Vec<_> =
                plan.primitive_ids(name).iter().filter_map(|p| plan.explain(p)).collect();
            is_unmanaged |= instances.iter().any(|instance| !instance.managed);
            // The fail count of a clone is not reported, because its other instances keep serving
            // while one fails.
            if instances.len() == 1 && !self.resources_with_failure_policy.contains(name) {
                let count = facts.fail_counts.get(name).copied().unwrap_or(0);
                state.fail_counts.insert(name.clone(), count);
            }
            let has_required_role = |role| {
                if *loss_effect == TicketLossEffect::Demote {
                    role == "Promoted"
                } else {
                    role != "Stopped"
                }
            };
            let is_stable = |node: &String| {
                facts.online_nodes.contains(node)
                    && !self.pending_role_changes.contains(&(name.clone(), node.clone()))
            };
            let is_serving = |c: &ResourceExplanation| {
                has_required_role(c.role) && !c.failed && c.active_on.iter().any(is_stable)
            };
            let unplugged = |node: &String| {
                self.addresses_without_carrier
                    .iter()
                    .find(|a| a.node == *node && a.resource == *name)
            };
            let dead_addresses: Option<Vec<_>> =
                instances.iter().flat_map(|c| &c.active_on).map(unplugged).collect();
            if let Some(AddressWithoutCarrier { node, interface, .. }) =
                dead_addresses.and_then(|mut all| all.pop()).cloned()
            {
                is_stranded = true;
                missing.push((DownReason::NoCarrier { node, interface }, name));
            }
            let Some(first) = instances.first().filter(|_| !instances.iter().any(is_serving))
            else {
                continue;
            };
            let mut active_nodes = instances.iter().flat_map(|instance| &instance.active_on);
            let reason =
                if let Some(node) = active_nodes.find(|node| !facts.online_nodes.contains(*node)) {
                    is_explained = true;
                    DownReason::NodeLost { node: node.clone() }
                } else if facts.disabled_resources.contains(name)
                    || instances.iter().any(is_disabled_by_target_role)
                {
                    is_explained = true;
                    DownReason::Disabled { resource_id: name.clone() }
                } else if facts.resources_with_pending_action.contains(name)
                    || instances.iter().any(|c| c.role != c.next_role)
                {
                    state.in_transition = true;
                    DownReason::InTransition
                } else if instances.iter().any(|instance| instance.failed) {
                    is_explained = true;
                    DownReason::AwaitingRecovery
                } else if instances.iter().any(|instance| instance.role != "Stopped") {
                    DownReason::Unpromoted
                } else if state.is_granted && !first.managed {
                    is_explained = true;
                    DownReason::Unmanaged
                } else if facts.fail_counts.contains_key(name) {
                    failed_resources.push(name.clone());
                    DownReason::Failed
                } else {
                    is_stranded |= is_stranded_by_fault(first);
                    DownReason::from_explanation(first)
                };
            missing.push((reason, name));
        }
        state.missing_resource_finding =
            missing.iter().min().map(|(down, name)| down.to_finding(name));
        state.is_stuck_down = !missing.is_empty() && !is_explained && !state.in_transition;
        let reasons = || missing.iter().map(|(reason, _)| reason);
        let is_unfenceable = |reason: &DownReason| match reason {
            DownReason::NodeLost { node } => self.unfenceable_nodes.contains(node),
            _ => false,
        };
        let is_disabled = reasons().any(|reason| matches!(reason, DownReason::Disabled { .. }));
        state.unrecoverable_reason = if is_disabled || is_unmanaged {
            None
        } else if reasons().any(is_unfenceable) {
            Some(UnrecoverableReason::FencingFailed)
        } else {
            (is_stranded && state.is_stuck_down).then_some(UnrecoverableReason::NoUsableNode)
        };
        if !failed_resources.is_empty() && state.is_stuck_down {
            state.failure_reason = state
                .failure_reason
                .take()
                .or_else(|| failed_resources.first().map(|name| DownReason::Failed.describe(name)));
            state.failed_resources.extend(failed_resources);
        }
    }
}
