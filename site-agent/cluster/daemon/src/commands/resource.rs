//! `crm_resource`: locates and bans resources, edits their parameters and clears their failures.

use std::path::Path;

use clap::{ArgGroup, Parser};
use tierce_cib::views::orphans::is_ticket_orphan;
use tierce_cib::views::ticket_deps::ticket_dependencies;
use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::simulate::crm_mon_xml;
use tierce_scheduler::{JobKind, Task, strip_instance_number};

use super::edit::{ban_from_node, top_level_resource};
use super::nvpairs::NvPairSets;
use super::{
    CommandContext, CommandError, CommandOutput, join_lines, parse_args, parse_duration_option,
};
use crate::findings::is_failed_stop;

/// Locates a resource, reads and changes its parameters, or clears its failures.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["locate", "get_parameter", "set_parameter", "delete_parameter", "list_raw"])
    .args(["cleanup", "refresh", "ban", "list_operations"]))]
#[command(group = ArgGroup::new("per_node").args(["cleanup", "refresh", "ban", "list_operations"]))]
#[command(group = ArgGroup::new("forget").args(["cleanup", "refresh"]))]
struct CrmResourceArgs {
    /// The resource's id.
    #[arg(short, long)]
    resource: Option<String>,
    /// Print the nodes on which the resource runs.
    #[arg(short = 'W', long)]
    locate: bool,
    /// Print the value of this parameter.
    #[arg(short, long)]
    get_parameter: Option<String>,
    /// Set this parameter to --parameter-value.
    #[arg(short = 'p', long, requires = "parameter_value")]
    set_parameter: Option<String>,
    /// Delete this parameter.
    #[arg(short, long)]
    delete_parameter: Option<String>,
    /// Clear the resource's failures and probe it again. Without --resource, applies to all
    /// resources.
    #[arg(short = 'C', long)]
    cleanup: bool,
    /// Like --cleanup, but also where nothing has failed.
    #[arg(short = 'R', long)]
    refresh: bool,
    /// Do not extend a cleanup to the group or clone of the resource.
    #[arg(short, long, requires = "forget")]
    force: bool,
    /// Clear only the failures of this operation (with --cleanup).
    #[arg(short = 'n', long, requires = "forget", conflicts_with = "refresh")]
    operation: Option<String>,
    /// The interval of --operation. Default: 0.
    #[arg(short = 'I', long, requires = "operation", value_parser = parse_duration_option)]
    interval: Option<u64>,
    /// Keep the resource away from --node, until `tierce cluster clear-move`.
    #[arg(short = 'B', long, requires = "node")]
    ban: bool,
    /// List the recorded operations, and whether each is pending or complete.
    #[arg(short = 'O', long, conflicts_with = "resource")]
    list_operations: bool,
    /// Show the ids of all primitives.
    #[arg(short, long)]
    list_raw: bool,
    /// The value for --set-parameter.
    #[arg(short = 'v', long, allow_hyphen_values = true)]
    parameter_value: Option<String>,
    /// Use a meta-attribute instead of a parameter.
    #[arg(short, long, conflicts_with = "utilization")]
    meta: bool,
    /// Use a utilization attribute instead of a parameter.
    #[arg(short = 'z', long)]
    utilization: bool,
    /// Only on this node (with --cleanup, --refresh, --ban or --list-operations).
    #[arg(short = 'N', long, requires = "per_node")]
    node: Option<String>,
    /// Print only the value.
    #[arg(short = 'Q', long)]
    quiet: bool,
}

pub(super) fn crm_resource(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CrmResourceArgs = parse_args("crm_resource", argv)?;
    if args.list_raw {
        let ids =
            all_resources(&context.cib).filter(|e| e.name() == "primitive").filter_map(Element::id);
        return Ok(CommandOutput::from_stdout(join_lines(ids)));
    }
    if args.cleanup || args.refresh {
        if let Some(id) = args.resource.as_deref()
            && let Some(output) = confirm_orphan_stop(&context.cib, id, args.node.as_deref())
        {
            return Ok(output);
        }
        let resource = match args.resource.as_deref() {
            Some(id) if !args.force => top_level_resource(&context.cib, id)?.id(),
            id => id,
        };
        let operation = args.operation.map(|name| format!("{name}_{}", args.interval.unwrap_or(0)));
        let (node, include_healthy) = (args.node.as_deref(), args.refresh);
        return build_cleanup_changes(
            context,
            resource,
            node,
            operation.as_deref(),
            include_healthy,
        );
    }
    if args.list_operations {
        return Ok(list_operations(&context.cib, args.node.as_deref()));
    }
    let Some(id) = args.resource else {
        return Err(CommandError::Failed(Diagnosis::nothing_changed("--resource ID is required")));
    };
    if args.locate {
        return format_resource_locations(context, &id, args.quiet);
    }
    let mut doc = context.cib.clone();
    if let Some(node) = args.node.filter(|_| args.ban) {
        let is_new = ban_from_node(&mut doc, &id, &node)?;
        return Ok(if is_new {
            CommandOutput::from_new_cib(doc)
        } else {
            CommandOutput::default()
        });
    }
    let element = match (args.meta, args.utilization) {
        (true, _) => "meta_attributes",
        (_, true) => "utilization",
        _ => "instance_attributes",
    };
    let parent = find_resource(&doc, &id)?.node_id();
    let pair_set = NvPairSets {
        parent,
        set_tag: element,
        default_set_id: format!("{id}-{element}"),
        set_id_filter: None,
    };
    if let Some(name) = args.get_parameter {
        let value = pair_set.get(&doc, &name).map(|value| format!("{value}\n"));
        let not_found =
            || CommandError::NotFound(format!("{id} has no {name:?} among its {element}"));
        return value.map(CommandOutput::from_stdout).ok_or_else(not_found);
    }
    let changed = match (args.set_parameter, args.parameter_value, args.delete_parameter) {
        (Some(name), Some(value), _) if pair_set.get(&doc, &name) != Some(&value) => {
            pair_set.set(&mut doc, &name, &value);
            true
        }
        (_, _, Some(name)) => pair_set.unset(&mut doc, &name),
        _ => false,
    };
    Ok(if changed { CommandOutput::from_new_cib(doc) } else { CommandOutput::default() })
}

/// Agents read only the last word of each line, so the lines omit Pacemaker's other details.
fn list_operations(doc: &Document, node: Option<&str>) -> CommandOutput {
    let states = doc.root().children_named("status").flat_map(|s| s.children_named("node_state"));
    let states = states.filter(|state| node.is_none_or(|node| state.attr("uname") == Some(node)));
    let lines = states.flat_map(|state| {
        state.descendants().filter(|e| e.name() == "lrm_rsc_op").filter_map(move |op| {
            let progress = if op.attr("op-status") == Some("-1") { "pending" } else { "complete" };
            let (key, node, rc) =
                (op.attr("operation_key")?, state.attr("uname")?, op.attr("rc-code")?);
            Some(format!("{}: {key} (node={node}, rc={rc}): {progress}", op.parent()?.id()?))
        })
    });
    CommandOutput::from_stdout(join_lines(lines))
}

fn all_resources(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    let resources = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let kinds = ["primitive", "group", "clone", "master", "bundle", "template"];
    let elements = resources.into_iter().flat_map(Element::descendants);
    elements.filter(move |e| kinds.contains(&e.name()))
}

pub(super) fn self_and_descendants(element: Element<'_>) -> impl Iterator<Item = Element<'_>> {
    std::iter::once(element).chain(element.descendants())
}

pub(super) fn find_resource<'a>(doc: &'a Document, id: &str) -> Result<Element<'a>, CommandError> {
    let missing = || CommandError::NotFound(format!("there is no resource {id:?}"));
    all_resources(doc).find(|e| e.id() == Some(id)).ok_or_else(missing)
}

fn format_resource_locations(
    context: &CommandContext,
    id: &str,
    quiet: bool,
) -> Result<CommandOutput, CommandError> {
    find_resource(&context.cib, id)?;
    let now = context.current_moment()?;
    let report =
        crm_mon_xml(context.cib.clone(), now).map_err(|e| CommandError::Failed(e.diagnose()))?;
    let is_target = |e: &Element<'_>| e.id() == Some(id) && e.name() != "node";
    let found = { report.root().descendants() }.filter(is_target).flat_map(self_and_descendants);
    let mut locations = Vec::new();
    for resource in found.filter(|e| e.name() == "resource") {
        let promoted = if resource.attr("role") == Some("Promoted") { " Promoted" } else { "" };
        for node in resource.children_named("node").filter_map(|n| n.attr("name")) {
            locations.push(if quiet {
                node.to_owned()
            } else {
                format!("resource {id} is running on: {node}{promoted}")
            });
        }
    }
    if locations.is_empty() && !quiet {
        locations.push(format!("resource {id} is NOT running"));
    }
    Ok(CommandOutput::from_stdout(join_lines(locations)))
}

/// Clears a resource's failures on all nodes, so that the cluster tries it again. Blocks until the
/// node at `socket` has the change.
///
/// # Errors
///
/// Fails if the resource does not exist, the scheduler rejects the CIB, or the node is unreachable
/// or refuses the change.
pub fn clean_up_resource(socket: &Path, resource: &str) -> Result<(), CommandError> {
    super::run_and_submit_changes(socket, |context| {
        build_cleanup_changes(context, Some(resource), None, None, false)
    })
    .map(drop)
}

/// Raises the resource's fail count to `INFINITY` on the node of its latest failure, as a failed
/// start does. Does nothing if it has no failure.
///
/// # Errors
///
/// Fails if the node is unreachable or refuses the change.
pub fn ban_from_last_failed_node(socket: &Path, resource: &str) -> Result<(), CommandError> {
    super::run_and_submit_changes(socket, |context| {
        let change = escalate_last_failure(&context.cib, resource);
        Ok(CommandOutput::from_status_changes(change.into_iter().collect()))
    })
    .map(drop)
}

fn escalate_last_failure(cib: &Document, resource: &str) -> Option<StatusChange> {
    let prefix = format!("last-failure-{resource}#");
    let failures = cib.root().child("status")?.descendants().filter_map(|pair| {
        let op = pair.attr("name")?.strip_prefix(prefix.as_str())?;
        let node =
            std::iter::successors(Some(pair), |e| e.parent()).find_map(|e| e.attr("uname"))?;
        Some((pair.attr("value")?.parse::<i64>().ok()?, node, op))
    });
    let (timestamp, node, op) = failures.max()?;
    Some(StatusChange::CountFailure {
        node: node.to_owned(),
        rsc: resource.to_owned(),
        op: op.to_owned(),
        timestamp,
        increment: Some(tierce_cib::values::INFINITY),
    })
}

/// No probe can check a deleted resource. So if its stop has failed, a cleanup that names it counts
/// as the operator's word that it has stopped. Returns `None` for any other resource.
fn confirm_orphan_stop(cib: &Document, id: &str, node: Option<&str>) -> Option<CommandOutput> {
    if find_resource(cib, id).is_ok() {
        return None;
    }
    let states = cib.root().child("status")?.children_named("node_state");
    let mut changes = Vec::new();
    for state in states.filter(|s| node.is_none_or(|node| s.attr("uname") == Some(node))) {
        let name = state.attr("uname").unwrap_or_default();
        let failed = state.descendants().filter(|history| history.children().any(is_failed_stop));
        for rsc in failed.filter_map(Element::id).filter(|rsc| strip_instance_number(rsc) == id) {
            let (node, rsc) = (name.to_owned(), rsc.to_owned());
            changes.extend([
                StatusChange::ClearFailures { node: node.clone(), rsc: rsc.clone(), op: None },
                StatusChange::ConfirmOrphanStop { node, rsc },
            ]);
        }
    }
    (!changes.is_empty()).then(|| CommandOutput::from_status_changes(changes))
}

/// Builds the changes that clear failures and history, so that the cluster probes the resources
/// again. `operation` has the form `monitor_10000`, and selects the failures of that operation.
fn build_cleanup_changes(
    context: &CommandContext,
    id: Option<&str>,
    node: Option<&str>,
    operation: Option<&str>,
    include_healthy: bool,
) -> Result<CommandOutput, CommandError> {
    let target = id.map(|id| find_resource(&context.cib, id)).transpose()?;
    let mut names = context.cib.root().descendants().filter_map(|e| e.attr("uname"));
    if let Some(node) = node.filter(|node| names.all(|name| name != *node)) {
        return Err(CommandError::NotFound(format!("there is no node {node:?}")));
    }
    let is_selected = |rsc: &str| {
        let base = rsc.rsplit_once(':').map_or(rsc, |(base, _)| base);
        let mut parts = target.into_iter().flat_map(self_and_descendants);
        target.is_none() || parts.any(|e| e.id().is_some_and(|id| id == rsc || id == base))
    };
    let status = context.cib.root().child("status");
    let states = status.into_iter().flat_map(|s| s.children_named("node_state"));
    let mut changes = Vec::new();
    for state in states.filter(|s| node.is_none_or(|node| s.attr("uname") == Some(node))) {
        let name = state.attr("uname").unwrap_or_default();
        let histories = state.descendants().filter(|e| e.name() == "lrm_resource");
        let histories = histories.filter(|history| !is_ticket_orphan(*history));
        for rsc in histories.filter_map(Element::id).filter(|rsc| is_selected(rsc)) {
            if !include_healthy && !resource_has_failed_on_node(state, rsc, operation) {
                continue;
            }
            let (node, rsc) = (name.to_owned(), rsc.to_owned());
            let op = operation.map(str::to_owned);
            let failures = StatusChange::ClearFailures { node: node.clone(), rsc: rsc.clone(), op };
            changes.extend([
                failures,
                StatusChange::DeleteHistory { node, instance: rsc.clone(), rsc },
            ]);
        }
    }
    drop_unsafe_history_deletions(context, &mut changes)?;
    let cleaned = changes.iter().filter_map(|change| match change {
        StatusChange::DeleteHistory { node, rsc, .. } => {
            Some(format!("Cleaned up {rsc} on {node}"))
        }
        _ => None,
    });
    Ok(CommandOutput { stdout: join_lines(cleaned), ..CommandOutput::from_status_changes(changes) })
}

/// Removes from `changes` the history deletions of ticket-dependent resources that would not be
/// probed again, as with `resource-discovery="never"`. Without a history such a resource looks
/// stopped, so its ticket could be released while it still runs.
fn drop_unsafe_history_deletions(
    context: &CommandContext,
    changes: &mut Vec<StatusChange>,
) -> Result<(), CommandError> {
    let mut doc = context.cib.clone();
    tierce_scheduler::history::apply_status_changes(&mut doc, changes);
    let probes =
        context.preview_scheduler_jobs(doc)?.into_iter().filter_map(|job| match job.kind {
            JobKind::Operation(operation) => Some(operation.record),
            _ => None,
        });
    let probes: Vec<_> = probes.filter(|r| r.task == Task::Monitor && r.interval_ms == 0).collect();
    let dependencies = ticket_dependencies(&context.cib);
    changes.retain(|change| {
        let StatusChange::DeleteHistory { node, rsc, .. } = change else { return true };
        let dependency = dependencies.get(strip_instance_number(rsc));
        dependency.is_none_or(|dependency| dependency.loss_effect_by_ticket.is_empty())
            || probes.iter().any(|probe| probe.node == *node && probe.rsc == *rsc)
    });
    Ok(())
}

/// Looks for a fail count or a last-failure entry of `rsc` in a `node_state` element.
fn resource_has_failed_on_node(state: Element<'_>, rsc: &str, operation: Option<&str>) -> bool {
    let is_fail_count = |e: Element<'_>| {
        let count = e.attr("name").and_then(|name| name.strip_prefix("fail-count-"));
        count.is_some_and(|suffix| {
            let (failed_rsc, failed_operation) = suffix.split_once('#').unwrap_or((suffix, ""));
            failed_rsc == rsc && operation.is_none_or(|operation| operation == failed_operation)
        })
    };
    let last_failure_id = format!("{rsc}_last_failure_0");
    let key = operation.map(|operation| format!("{rsc}_{operation}"));
    let is_last_failure = |e: Element<'_>| {
        e.id() == Some(&last_failure_id)
            && key.as_deref().is_none_or(|key| e.attr("operation_key") == Some(key))
    };
    state.descendants().any(|e| is_fail_count(e) || is_last_failure(e))
}
