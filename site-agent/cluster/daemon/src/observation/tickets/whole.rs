//! Whether the whole service of a ticket runs.
//!
//! The service is every resource that cannot run without the ticket, unless it has
//! `critical=false`. Of a clone, one instance is enough.

use std::collections::{BTreeMap, BTreeSet};

use tierce_cib::values::is_true;
use tierce_cib::views::ties::{Hold, marked, ties};
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::{Explanation, Plan};

use super::{Down, Known, ServiceState, granted, is_disabled};
use crate::concerns;

pub(super) struct Needs {
    /// The resources of each ticket.
    parts: BTreeMap<String, Vec<(String, Hold)>>,
    /// Resources that are changing their role, and on which node.
    between: BTreeSet<(String, String)>,
    /// Node, resource and interface of the addresses without a carrier.
    unplugged: Vec<[String; 3]>,
    /// The resources for whose failures the operator has set a rule.
    has_failure_policy: BTreeSet<String>,
}

/// The resources with a `migration-threshold`, or with an operation whose failures are ignored.
fn with_failure_policy(doc: &Document) -> BTreeSet<String> {
    let is_policy = |e: &Element<'_>| match e.attr("name") {
        Some("migration-threshold") => true,
        Some("on-fail") => e.attr("value") == Some("ignore"),
        _ => e.attr("on-fail") == Some("ignore"),
    };
    let Some(configuration) = doc.root().child("configuration") else { return BTreeSet::new() };
    // A rule in a template or among the defaults counts for all resources.
    let scopes = configuration.descendants().filter(is_policy).map(|rule| {
        std::iter::successors(Some(rule), |e| e.parent())
            .find(|e| matches!(e.name(), "primitive" | "group" | "clone" | "bundle"))
            .unwrap_or(configuration)
    });
    let all = scopes.flat_map(|scope| scope.descendants().chain([scope]));
    all.filter(|e| e.name() == "primitive").filter_map(Element::id).map(str::to_owned).collect()
}

impl Needs {
    pub(super) fn of(doc: &Document) -> Self {
        let minor = marked(doc, "critical", |value| !is_true(Some(value)));
        let mut parts: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (id, tied) in ties(doc) {
            // What also needs a ticket of another site is not expected here.
            if !minor.contains(id) && tied.tickets.keys().all(|ticket| granted(doc, ticket).0) {
                for (ticket, hold) in tied.tickets {
                    parts.entry(ticket.to_owned()).or_default().push((id.to_owned(), hold));
                }
            }
        }
        let changes = |op: &Element<'_>| {
            op.attr("op-status") == Some("-1")
                && matches!(op.attr("operation"), Some("start" | "stop" | "promote" | "demote"))
        };
        let between = doc.root().descendants().filter(changes).filter_map(|op| {
            let rsc = op.parent()?.id()?.split(':').next()?;
            let node =
                std::iter::successors(Some(op), |e| e.parent()).find_map(|e| e.attr("uname"))?;
            Some((rsc.to_owned(), node.to_owned()))
        });
        let unplugged = concerns::unplugged(doc).into_iter().map(|one| one.map(str::to_owned));
        Self {
            parts,
            between: between.collect(),
            unplugged: unplugged.collect(),
            has_failure_policy: with_failure_policy(doc),
        }
    }

    /// Adds the parts that are down to what is known of a ticket.
    pub(super) fn judge(
        &self,
        ticket: &str,
        plan: &Plan<'_>,
        known: &Known,
        state: &mut ServiceState,
    ) {
        let (mut missing, mut failed_resources, mut excused) = (Vec::new(), Vec::new(), false);
        for (name, hold) in self.parts.get(ticket).into_iter().flatten() {
            let copies: Vec<_> = plan.parts(name).iter().filter_map(|p| plan.explain(p)).collect();
            // The other instances of a clone serve while one of them fails.
            if copies.len() == 1 && !self.has_failure_policy.contains(name) {
                let count = known.failures.get(name).copied().unwrap_or(0);
                state.fail_counts.insert(name.clone(), count);
            }
            let fits =
                |role| if *hold == Hold::Promoted { role == "Promoted" } else { role != "Stopped" };
            let steady = |node: &String| {
                known.online.contains(node) && !self.between.contains(&(name.clone(), node.clone()))
            };
            let serves =
                |c: &Explanation| fits(c.role) && !c.failed && c.active_on.iter().any(steady);
            let unplugged =
                |node: &String| self.unplugged.iter().find(|[n, id, _]| n == node && id == name);
            let ways: Option<Vec<_>> =
                copies.iter().flat_map(|c| &c.active_on).map(unplugged).collect();
            if let Some([node, _, interface]) = ways.and_then(|mut all| all.pop()).cloned() {
                missing.push((Down::Unplugged { node, interface }, name));
            }
            let Some(first) = copies.first().filter(|_| !copies.iter().any(serves)) else {
                continue;
            };
            let mut places = copies.iter().flat_map(|copy| &copy.active_on);
            let why = if let Some(node) = places.find(|node| !known.online.contains(*node)) {
                excused = true;
                Down::Lost { node: node.clone() }
            } else if known.disabled.contains(name) || copies.iter().any(is_disabled) {
                excused = true;
                Down::Disabled { whole: name.clone() }
            } else if known.pending.contains(name) || copies.iter().any(|c| c.role != c.next_role) {
                state.in_transition = true;
                Down::Changing
            } else if copies.iter().any(|copy| copy.failed) {
                excused = true;
                Down::Unrecovered
            } else if copies.iter().any(|copy| copy.role != "Stopped") {
                Down::Unpromoted
            } else if known.failures.contains_key(name) {
                failed_resources.push(name.clone());
                Down::Failed
            } else {
                Down::stopped(first)
            };
            missing.push((why, name));
        }
        state.missing = missing.iter().min().map(|(down, name)| down.told(name));
        state.stranded = !missing.is_empty() && !excused && !state.in_transition;
        if !failed_resources.is_empty() && state.stranded {
            state.failed = state
                .failed
                .take()
                .or_else(|| failed_resources.first().map(|name| Down::Failed.why(name)));
            state.failed_resources.extend(failed_resources);
        }
    }
}
