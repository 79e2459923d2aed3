//! `crm_resource`: where resources run, and what they are told.

use std::path::Path;

use clap::{ArgGroup, Parser};
use tierce_cib::views::ties::ties;
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_scheduler::history::Change;
use tierce_scheduler::simulate::monitor;
use tierce_scheduler::{Task, Work};

use super::pairs::PairSet;
use super::{CommandError, Said, World, lines, words};

/// Shows where a resource runs, reads and changes its parameters, forgets its failures.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["locate", "get_parameter", "set_parameter", "delete_parameter", "list_raw"])
    .args(["cleanup", "refresh"]))]
#[command(group = ArgGroup::new("forget").args(["cleanup", "refresh"]))]
struct Arguments {
    /// Its id.
    #[arg(short, long)]
    resource: Option<String>,
    /// Show the nodes on which it runs.
    #[arg(short = 'W', long)]
    locate: bool,
    /// Show a parameter.
    #[arg(short, long)]
    get_parameter: Option<String>,
    /// Set a parameter to what --parameter-value says.
    #[arg(short = 'p', long, requires = "parameter_value")]
    set_parameter: Option<String>,
    /// Take a parameter away.
    #[arg(short, long)]
    delete_parameter: Option<String>,
    /// Forget its failures, and look anew how it is; without --resource, of all.
    #[arg(short = 'C', long)]
    cleanup: bool,
    /// Like --cleanup, but also where nothing has failed.
    #[arg(short = 'R', long)]
    refresh: bool,
    /// Has no effect: a cleanup never extends to the group or clone of the resource.
    #[arg(short, long, requires = "forget")]
    force: bool,
    /// Show the ids of all primitives.
    #[arg(short, long)]
    list_raw: bool,
    /// The new value.
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    parameter_value: Option<String>,
    /// A meta-attribute instead of a parameter.
    #[arg(short, long, conflicts_with = "utilization")]
    meta: bool,
    /// What it needs of a node, instead of a parameter.
    #[arg(short = 'z', long)]
    utilization: bool,
    /// Only on this node (with --cleanup or --refresh).
    #[arg(short = 'N', long, requires = "forget")]
    node: Option<String>,
    /// Show the value alone.
    #[arg(short = 'Q', long)]
    quiet: bool,
}

pub(super) fn crm_resource(world: &World, line: Vec<String>) -> Result<Said, CommandError> {
    let args: Arguments = words("crm_resource", line)?;
    if args.list_raw {
        let ids = all(&world.cib).filter(|e| e.name() == "primitive").filter_map(Element::id);
        return Ok(Said::out(lines(ids)));
    }
    if args.cleanup || args.refresh {
        return cleaned(world, args.resource.as_deref(), args.node.as_deref(), args.refresh);
    }
    let Some(id) = args.resource else {
        return Err(CommandError::Failed(Diagnosis::unchanged("say which: --resource ID")));
    };
    if args.locate {
        return located(world, &id, args.quiet);
    }
    let mut doc = world.cib.clone();
    let element = match (args.meta, args.utilization) {
        (true, _) => "meta_attributes",
        (_, true) => "utilization",
        _ => "instance_attributes",
    };
    let holder = known(&doc, &id)?.node_id();
    let place = PairSet { holder, element, set: format!("{id}-{element}"), only: None };
    if let Some(name) = args.get_parameter {
        let value = place.get(&doc, &name).map(|value| format!("{value}\n"));
        let none = || CommandError::Missing(format!("{id} has no {name:?} among its {element}"));
        return value.map(Said::out).ok_or_else(none);
    }
    let changed = match (args.set_parameter, args.parameter_value, args.delete_parameter) {
        (Some(name), Some(value), _) if place.get(&doc, &name) != Some(&value) => {
            place.set(&mut doc, &name, &value);
            true
        }
        (_, _, Some(name)) => place.unset(&mut doc, &name),
        _ => false,
    };
    Ok(if changed { Said::configuration(doc) } else { Said::default() })
}

fn all(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    let resources = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let kinds = ["primitive", "group", "clone", "master", "bundle", "template"];
    let all = resources.into_iter().flat_map(Element::descendants);
    all.filter(move |e| kinds.contains(&e.name()))
}

/// An element and all that is in it.
pub(super) fn whole(element: Element<'_>) -> impl Iterator<Item = Element<'_>> {
    std::iter::once(element).chain(element.descendants())
}

pub(super) fn known<'a>(doc: &'a Document, id: &str) -> Result<Element<'a>, CommandError> {
    let missing = || CommandError::Missing(format!("there is no resource {id:?}"));
    all(doc).find(|e| e.id() == Some(id)).ok_or_else(missing)
}

fn located(world: &World, id: &str, quiet: bool) -> Result<Said, CommandError> {
    known(&world.cib, id)?;
    let now = world.moment()?;
    let shown = monitor(world.cib.clone(), now).map_err(|e| CommandError::Failed(e.diagnose()))?;
    let of = |e: &Element<'_>| e.id() == Some(id) && e.name() != "node";
    let found = { shown.root().descendants() }.filter(of).flat_map(whole);
    let mut places = Vec::new();
    for resource in found.filter(|e| e.name() == "resource") {
        let promoted = if resource.attr("role") == Some("Promoted") { " Promoted" } else { "" };
        for node in resource.children_named("node").filter_map(|n| n.attr("name")) {
            places.push(if quiet {
                node.to_owned()
            } else {
                format!("resource {id} is running on: {node}{promoted}")
            });
        }
    }
    if places.is_empty() && !quiet {
        places.push(format!("resource {id} is NOT running"));
    }
    Ok(Said::out(lines(places)))
}

/// Clears a resource's failures on all nodes, so that the cluster tries it again. Blocks until the
/// node at `socket` has the change.
pub fn clean_up(socket: &Path, resource: &str) -> Result<(), CommandError> {
    super::changed(socket, |world| cleaned(world, Some(resource), None, false)).map(drop)
}

/// Deletes the resource's history, so that the cluster probes it again.
fn cleaned(
    world: &World,
    id: Option<&str>,
    node: Option<&str>,
    all: bool,
) -> Result<Said, CommandError> {
    let of = id.map(|id| known(&world.cib, id)).transpose()?;
    let mut names = world.cib.root().descendants().filter_map(|e| e.attr("uname"));
    if let Some(node) = node.filter(|node| names.all(|name| name != *node)) {
        return Err(CommandError::Missing(format!("there is no node {node:?}")));
    }
    let within = |rsc: &str| {
        let base = rsc.rsplit_once(':').map_or(rsc, |(base, _)| base);
        let mut parts = of.into_iter().flat_map(whole);
        of.is_none() || parts.any(|e| e.id().is_some_and(|id| id == rsc || id == base))
    };
    let status = world.cib.root().child("status");
    let states = status.into_iter().flat_map(|s| s.children_named("node_state"));
    let mut changes = Vec::new();
    for state in states.filter(|s| node.is_none_or(|node| s.attr("uname") == Some(node))) {
        let name = state.attr("uname").unwrap_or_default();
        let histories = state.descendants().filter(|e| e.name() == "lrm_resource");
        for rsc in histories.filter_map(Element::id).filter(|rsc| within(rsc)) {
            if !all && !failed(state, rsc) {
                continue;
            }
            let (node, rsc) = (name.to_owned(), rsc.to_owned());
            let failures = Change::ClearFailures { node: node.clone(), rsc: rsc.clone(), op: None };
            changes.extend([failures, Change::Forget { node, instance: rsc.clone(), rsc }]);
        }
    }
    keep_unprobed(world, &mut changes)?;
    let cleaned = changes.iter().filter_map(|change| match change {
        Change::Forget { node, rsc, .. } => Some(format!("Cleaned up {rsc} on {node}")),
        _ => None,
    });
    Ok(Said { out: lines(cleaned), ..Said::status(changes) })
}

/// Keeps the history of a resource under a ticket where no probe would restore it, as with
/// `resource-discovery="never"`. A release would otherwise take that resource for stopped.
fn keep_unprobed(world: &World, changes: &mut Vec<Change>) -> Result<(), CommandError> {
    let mut doc = world.cib.clone();
    tierce_scheduler::history::write(&mut doc, changes);
    let probes = world.jobs(doc)?.into_iter().filter_map(|job| match job.work {
        Work::Operation(operation) => Some(operation.record),
        _ => None,
    });
    let probes: Vec<_> = probes.filter(|r| r.task == Task::Monitor && r.interval == 0).collect();
    let ties = ties(&world.cib);
    changes.retain(|change| {
        let Change::Forget { node, rsc, .. } = change else { return true };
        let tied = rsc.split(':').next().and_then(|id| ties.get(id));
        tied.is_none_or(|tied| tied.tickets.is_empty())
            || probes.iter().any(|probe| probe.node == *node && probe.rsc == *rsc)
    });
    Ok(())
}

/// Whether something of a resource has failed on a node.
fn failed(state: Element<'_>, rsc: &str) -> bool {
    let counts = |e: Element<'_>| {
        let count = e.attr("name").and_then(|name| name.strip_prefix("fail-count-"));
        count.is_some_and(|of| of.split('#').next() == Some(rsc))
    };
    let last = format!("{rsc}_last_failure_0");
    state.descendants().any(|e| counts(e) || e.id() == Some(&last))
}
