//! `tierce cluster`: manages the resources on this site's nodes. Without a subcommand, shows their
//! status.

mod add;
mod parameters;
pub(crate) mod push;
pub(crate) mod resource_ops;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use tierce_api::finding::{Finding, Severity};
use tierce_cluster::NodeState;
use tierce_cluster::commands::{CibEdit, MaintenanceScope, submit_edit};
use tierce_cluster::control::call_node;
use tierce_cluster::overview::{ClusterOverview, ReadOverview};
use tierce_cluster::view::NodeRole;
use tierce_output::args::parse_duration;
use tierce_remedy::Tierce;

use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{
    self, failure_from_control_error, print_success, refused_request_failure, run_pacemaker_command,
};
use crate::table::Tone;
use crate::{CliContext, confirm, local, resource};

/// The arguments of `tierce cluster`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    command: Option<ClusterCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum ClusterCommand {
    /// Adds a service under its ticket, the primary of its data, or fence devices.
    Add(add::AddArgs),
    /// Starts a resource that `tierce cluster stop` has stopped.
    Start {
        /// The id of the resource.
        resource: String,
    },
    /// Stops a resource on all nodes, until `tierce cluster start`. The site keeps its tickets.
    Stop {
        /// The id of the resource.
        resource: String,
    },
    /// Stops a resource and the resources that depend on it, and starts them again.
    Restart {
        /// The id of the resource.
        resource: String,
        /// How long to wait for the stop, and again for the start.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
        wait: Duration,
    },
    /// Moves a resource, or the primary of a promotable clone, to another node of this site.
    Move {
        /// The id of the resource.
        resource: String,
        /// The node to move to. The resource prefers this node until `tierce cluster clear-move`.
        #[arg(long, value_name = "NODE")]
        to: String,
        /// How long to wait for the resource to run on that node.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
        wait: Duration,
    },
    /// Removes a resource's preference for the node of an earlier move.
    ClearMove {
        /// The id of the resource.
        resource: String,
    },
    /// Sets the parameters or the ticket of a resource, or turns maintenance on or off.
    Set(SetArgs),
    /// Clears failures, and probes the resources again.
    Cleanup {
        /// Clear only the failures of this resource.
        resource: Option<String>,
    },
    /// Checks a CIB, compares it with the current one, and applies it on all nodes.
    Push {
        /// The CIB, as `tierce cib show` prints it. Its status section is ignored.
        file: PathBuf,
        #[command(flatten)]
        mode: push::PushOptions,
    },
    /// Runs one action of a resource agent on this machine, without telling the cluster.
    Try(resource::TryArgs),
}

#[derive(Clone, Debug, Args)]
#[command(group(
    ArgGroup::new("what").required(true).args(["parameters", "maintenance", "ticket", "no_ticket"])
))]
#[command(override_usage = "tierce cluster set [OPTIONS] [RESOURCE] [NAME=VALUE]...")]
struct SetArgs {
    /// The resource. Leave it out to set maintenance for a node or for the whole site.
    #[arg(required_unless_present = "maintenance")]
    resource: Option<String>,
    /// Parameters for the agent of a resource or fence device. An empty value removes one.
    #[arg(value_name = "NAME=VALUE", value_parser = tierce_output::args::parse_name_value)]
    parameters: Vec<(String, String)>,
    /// Show what the new parameters would change, but do not apply them.
    #[arg(long, conflicts_with_all = ["maintenance", "ticket", "no_ticket"])]
    dry_run: bool,
    /// Turn maintenance on or off. During maintenance, the cluster starts, stops and monitors
    /// nothing.
    #[arg(long, value_name = "STATE", value_parser = ["on", "off"])]
    maintenance: Option<String>,
    /// Set maintenance for this node only.
    #[arg(long, conflicts_with = "resource")]
    node: Option<String>,
    /// Run the resource only while this site holds this ticket. Set it at each site.
    #[arg(long)]
    ticket: Option<String>,
    /// Replace the resource's ticket. Keep both tickets at one site until each site has this.
    #[arg(long, conflicts_with_all = ["parameters", "maintenance", "no_ticket"])]
    replace: bool,
    /// Let the resource run at every site at once, without a ticket.
    #[arg(long)]
    no_ticket: bool,
}

/// Returns the command to suggest on a site whose nodes Pacemaker manages.
fn pacemaker_equivalent(command: Option<&ClusterCommand>) -> String {
    let Some(command) = command else { return "crm_mon -1, or pcs status".to_owned() };
    match command {
        ClusterCommand::Add(_) => "pcs resource create, or pcs stonith create".to_owned(),
        ClusterCommand::Start { resource } => format!("pcs resource enable {resource}"),
        ClusterCommand::Stop { resource } => format!("pcs resource disable {resource}"),
        ClusterCommand::Restart { resource, .. } => format!("pcs resource restart {resource}"),
        ClusterCommand::Move { resource, to, .. } => {
            format!("pcs resource move {resource} {to}")
        }
        ClusterCommand::ClearMove { resource } => format!("pcs resource clear {resource}"),
        ClusterCommand::Set(args) if !args.parameters.is_empty() => {
            "pcs resource update, or pcs stonith update".to_owned()
        }
        ClusterCommand::Set(SetArgs { resource: Some(resource), maintenance: None, .. }) => {
            format!("pcs constraint ticket add TICKET {resource}")
        }
        ClusterCommand::Set(_) => "pcs node maintenance --help".to_owned(),
        ClusterCommand::Cleanup { resource: None } => "crm_resource --cleanup".to_owned(),
        ClusterCommand::Cleanup { resource: Some(id) } => {
            format!("crm_resource --cleanup --resource {id}")
        }
        ClusterCommand::Push { file, .. } => {
            format!("cibadmin --replace --xml-file {}", file.display())
        }
        ClusterCommand::Try(_) => "pcs resource debug-start --help".to_owned(),
    }
}

pub(crate) fn run(ctx: &CliContext, args: &ClusterArgs) -> Result<Exit, Failure> {
    if let (None, Some(socket)) = (&args.command, local::reader_node_socket(ctx)) {
        let overview = call_node(&socket, ReadOverview);
        return print_status(ctx, &overview.map_err(|e| failure_from_control_error(&e))?);
    }
    let socket = &match &args.command {
        Some(ClusterCommand::Try(_)) => node::socket_path(ctx),
        other => node::require_node_socket(ctx, &pacemaker_equivalent(other.as_ref()))?,
    };
    let Some(command) = &args.command else {
        let overview = ClusterOverview::read(socket, &node::fetch_cib(socket)?);
        return print_status(ctx, &overview.map_err(|e| failure_from_control_error(&e))?);
    };
    let apply_edit =
        |request| submit_edit(socket, request).map_err(|reason| refused_request_failure(&reason));
    let ask_operator = |question: String| confirm::confirm_change(ctx, &escape_controls(&question));
    if let ClusterCommand::Start { resource }
    | ClusterCommand::Stop { resource }
    | ClusterCommand::Restart { resource, .. }
    | ClusterCommand::Move { resource, .. } = command
    {
        resource_ops::require_managed_resource(socket, resource)?;
    }
    let text = match command {
        ClusterCommand::Add(args) => return add::run(ctx, socket, args),
        ClusterCommand::Push { file, mode } => return push::push_file(ctx, socket, file, *mode),
        ClusterCommand::Try(args) => return resource::run(ctx, socket, args),
        ClusterCommand::Set(SetArgs { resource: Some(id), parameters, dry_run, .. })
            if !parameters.is_empty() =>
        {
            return parameters::run(ctx, socket, id, parameters, *dry_run);
        }
        ClusterCommand::Set(args) => set_ticket_or_maintenance(ctx, socket, args)?,
        ClusterCommand::Start { resource } => {
            apply_edit(CibEdit::EnableResource(resource))?;
            format!("{resource} may run; to watch it: {}", Tierce::Cluster)
        }
        ClusterCommand::Stop { resource } => {
            ask_operator(format!("Stop {resource} on all nodes?"))?;
            let tool_args = [
                "-r",
                resource,
                "--meta",
                "-p",
                resource_ops::TARGET_ROLE_ATTRIBUTE,
                "-v",
                "Stopped",
            ];
            run_pacemaker_command(socket, "crm_resource", &tool_args)?;
            format!("{resource} stops; {} starts it again", Tierce::ClusterStart(&resource))
        }
        ClusterCommand::Restart { resource, wait } => {
            ask_operator(format!("Restart {resource} and what depends on it?"))?;
            resource_ops::restart_resource(socket, resource, *wait)?;
            format!("{resource} runs again")
        }
        ClusterCommand::Move { resource, to, wait } => {
            resource_ops::count_active_or_fail(socket, resource)?;
            ask_operator(format!("Move {resource} to {to}?"))?;
            let undo = resource_ops::move_resource(socket, resource, to, *wait)?;
            format!("{resource} runs on {to}, and prefers that node until: {undo}")
        }
        ClusterCommand::ClearMove { resource } => {
            apply_edit(CibEdit::PreferNode(resource, None))?;
            format!("{resource} has no preference from a move")
        }
        ClusterCommand::Cleanup { resource } => {
            let resource_filter = resource.iter().flat_map(|id| ["--resource", id.as_str()]);
            let tool_args: Vec<&str> =
                std::iter::once("--cleanup").chain(resource_filter).collect();
            run_pacemaker_command(socket, "crm_resource", &tool_args)?;
            "failures are cleared, and the failed resources are probed again".to_owned()
        }
    };
    print_success(ctx, &text)
}

fn set_ticket_or_maintenance(
    ctx: &CliContext,
    socket: &Path,
    args: &SetArgs,
) -> Result<String, Failure> {
    let apply_edit =
        |request| submit_edit(socket, request).map_err(|reason| refused_request_failure(&reason));
    match (args.resource.as_deref(), &args.maintenance, &args.ticket) {
        (Some(id), None, Some(ticket)) => {
            add::resolve_ticket(Some(ticket))?;
            let question = if args.replace {
                format!("Switch {id} to {ticket}? Each site needs this before either ticket moves.")
            } else {
                format!("Stop {id} here whenever this site does not hold {ticket}?")
            };
            confirm::confirm_change(ctx, &escape_controls(&question))?;
            if args.replace {
                push::push_ticket_replacement(socket, id, ticket)?;
            } else {
                apply_edit(CibEdit::SetTicketDependency(id, Some(ticket)))?;
            }
            Ok(format!("{id} depends on {ticket}"))
        }
        (Some(id), None, None) => {
            apply_edit(CibEdit::SetTicketDependency(id, None))?;
            Ok(format!("status no longer asks for a ticket for {id}"))
        }
        (resource, state, _) => {
            let (scope, subject) = match (args.node.as_deref(), resource) {
                (Some(node), _) => (MaintenanceScope::Node(node), node),
                (_, Some(id)) => (MaintenanceScope::Resource(id), id),
                _ => (MaintenanceScope::Cluster, "the cluster"),
            };
            let state = state.as_deref().unwrap_or_default();
            Ok(if apply_edit(CibEdit::SetMaintenance(scope, state == "on"))? {
                format!("maintenance of {subject} is {state}")
            } else {
                format!("nothing has changed: maintenance of {subject} was {state} already")
            })
        }
    }
}

/// Exits with `NO_QUORUM` if the node is not quorate.
fn print_status(ctx: &CliContext, overview: &ClusterOverview) -> Result<Exit, Failure> {
    let ClusterOverview { state, text: crm_mon_output, failures, findings } = overview;
    let exit = if state.quorate { Exit::Ok } else { Exit::Unhealthy(codes::NO_QUORUM) };
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(
            &json!({ "state": state, "text": crm_mon_output, "failures": failures }),
        )?;
        return Ok(exit);
    }
    if state.quorate && state.role != NodeRole::Joining {
        ctx.out.print(&format_faults(findings, ctx.out.uses_colour()))?;
    }
    ctx.out.print(&format_status(state, crm_mon_output, failures, ctx.out.uses_colour()))?;
    Ok(exit)
}

/// Each fault takes two lines: its description and its remedy.
fn format_faults(findings: &[Finding], colour: bool) -> String {
    let mut text = String::new();
    for Finding { severity, text: message, remedy: next, .. } in findings {
        let tone = if *severity == Severity::Degraded { Tone::Warn } else { Tone::Bad };
        let label = tone.colourize(severity.word(), colour);
        let _ = writeln!(
            text,
            "{label}: {}\nnext: {}",
            escape_controls(message),
            escape_controls(next)
        );
    }
    text
}

fn format_status(
    state: &NodeState,
    crm_mon_output: &str,
    failures: &[String],
    colour: bool,
) -> String {
    let node = escape_controls(&state.node);
    let members: Vec<String> = state.members.iter().map(|name| escape_controls(name)).collect();
    let mut text = if state.role == NodeRole::Joining {
        format!(
            "{}: {node} has no copy of the CIB yet; it comes from the others\n",
            Tone::Bad.colourize("joining", colour)
        )
    } else if state.quorate {
        format!(
            "{}: the ring has {}\n",
            Tone::Good.colourize("quorate", colour),
            members.join(", ")
        )
    } else {
        format!(
            "{}: the ring has only {}, so nothing starts\nnext: {}\n",
            Tone::Bad.colourize("without quorum", colour),
            members.join(", "),
            Tierce::Nodes
        )
    };
    if let Some(active_node) = state.active_agent_node.as_ref().filter(|_| state.quorate) {
        let _ = writeln!(text, "The agent on {} acts for this site.", escape_controls(active_node));
    }
    for withheld in &state.withheld_fencings {
        let _ = writeln!(
            text,
            "{} {}",
            Tone::Bad.colourize("not fenced:", colour),
            escape_controls(withheld)
        );
    }
    if !failures.is_empty() {
        let failed = Tone::Bad.colourize("failed:", colour);
        let _ = writeln!(
            text,
            "{failed} {} clears the failures and retries",
            Tierce::ClusterCleanupAll
        );
    }
    for failure in failures {
        let _ = writeln!(text, "  {}", escape_controls(failure));
    }
    text += "\n";
    // `crm_mon` output contains tabs, which `escape_controls` would print as escapes.
    let line = |line: &str| escape_controls(&line.replace("\t ", " ").replace('\t', " ")) + "\n";
    text += &crm_mon_output.lines().map(line).collect::<String>();
    if !state.alarms.is_empty() {
        text += "\nAlarms, newest last:\n";
    }
    for alarm in &state.alarms {
        let _ = writeln!(text, "  {}", escape_controls(alarm));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_starts_with_quorum_state_and_next_step() {
        let state = |role, quorate| NodeState {
            node: "n1".to_owned(),
            role,
            coordinator: Some(1),
            quorate,
            ring: None,
            members: vec!["n1".to_owned(), "n2".to_owned()],
            settled: None,
            alarms: vec!["something".to_owned()],
            active_agent_node: Some("n2".to_owned()),
            is_journal_confirmed: true,
            withheld_fencings: vec!["n3 may be booting".to_owned()],
        };
        let output = format_status(
            &state(NodeRole::Member, true),
            "web Started n1",
            &["start of web on n1: no disk".to_owned()],
            false,
        );
        assert!(output.contains("\n  start of web on n1: no disk\n"), "{output}");
        assert!(
            output.starts_with("quorate: the ring has n1, n2\nThe agent on n2 acts"),
            "{output}"
        );
        assert!(output.contains("\nnot fenced: n3 may be booting\n"), "{output}");
        assert!(output.contains("web Started n1") && output.ends_with("  something\n"), "{output}");
        assert!(
            format_status(&state(NodeRole::Member, false), "", &[], false)
                .contains("next: tierce nodes")
        );
        assert!(
            format_status(&state(NodeRole::Joining, true), "", &[], false)
                .starts_with("joining: n1 has no copy")
        );
    }
}
