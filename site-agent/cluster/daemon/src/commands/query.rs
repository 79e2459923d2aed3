//! `crm_mon`, `crm_node`, `crm_simulate`, `cibadmin --query`: read-only views of the cluster.

use std::path::PathBuf;

use clap::{ArgAction, ArgGroup, Parser, ValueEnum};
use tierce_cib::xml::Element;
use tierce_cib::xpath::{Query, QueryMatch};
use tierce_remedy::Diagnose;
use tierce_scheduler::simulate::{SimulationRequest, crm_mon_xml, simulate_document};

use super::{
    CommandContext, CommandError, CommandOutput, join_lines, parse_args, parse_duration_option,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Text,
    Xml,
    Html,
}

/// Shows the current state of nodes and resources.
#[derive(Debug, Parser)]
#[command(disable_help_flag = true, group = ArgGroup::new("file").args(["as_html", "output_to"]))]
pub(super) struct CrmMonArgs {
    /// Ignored: without --daemonize, the status is always printed once.
    #[arg(short = '1', long)]
    one_shot: bool,
    /// Ignored: stopped resources are always shown.
    #[arg(short = 'r', long)]
    inactive: bool,
    /// Print XML without the `pacemaker-result` wrapper.
    #[arg(short = 'X', long)]
    as_xml: bool,
    /// The output format. XML is wrapped in a `pacemaker-result` element.
    #[arg(long, value_enum, default_value_t = OutputFormat::Text)]
    output_as: OutputFormat,
    /// Write to this file instead of the standard output.
    #[arg(long)]
    pub(super) output_to: Option<PathBuf>,
    /// Write HTML to this file.
    #[arg(short = 'h', long)]
    pub(super) as_html: Option<PathBuf>,
    /// Keep the file up to date in the background.
    #[arg(short, long, requires = "file")]
    pub(super) daemonize: bool,
    /// The time between two updates of the file.
    #[arg(short, long = "interval", default_value = "5", value_parser = parse_duration_option)]
    pub(super) interval_ms: u64,
    /// Write the id of the background process to this file.
    #[arg(short, long, requires = "daemonize")]
    pub(super) pid_file: Option<PathBuf>,
    /// Print this help.
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

pub(super) fn crm_mon(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CrmMonArgs = parse_args("crm_mon", argv)?;
    let failed = |e: tierce_scheduler::Error| CommandError::Failed(e.diagnose());
    let now = context.current_moment()?;
    let mut doc = context.cib.clone();
    if let Some(coordinator) = context.node_state.coordinator {
        let root = doc.root().node_id();
        doc.set_attr(root, "dc-uuid", &coordinator.to_string());
    }
    if !args.as_xml && args.output_as != OutputFormat::Xml {
        let text =
            simulate_document(doc, &SimulationRequest::default(), now).map_err(failed)?.stdout;
        if args.as_html.is_none() && args.output_as == OutputFormat::Text {
            return Ok(CommandOutput::from_stdout(text));
        }
        let page = maud::html! {
            (maud::DOCTYPE)
            meta charset="utf-8";
            meta http-equiv="refresh" content=(args.interval_ms.div_ceil(1000).max(1));
            title { "Cluster status" }
            p { "Last updated: " (now.to_utc().to_string()) }
            pre { (text) }
        };
        return Ok(CommandOutput::from_stdout(page.into_string()));
    }
    let report = crm_mon_xml(doc, now).map_err(failed)?;
    if args.as_xml {
        return Ok(CommandOutput::from_stdout(format!(
            "<?xml version=\"1.0\"?>\n{}",
            report.to_xml()
        )));
    }
    let mut wrapped = tierce_cib::xml::Document::new("pacemaker-result");
    let root = wrapped.root().node_id();
    wrapped.set_attr(root, "api-version", "2.25");
    wrapped.set_attr(root, "request", "crm_mon --output-as=xml");
    for part in report.root().children() {
        wrapped.insert_copy(root, None, part);
    }
    let status = wrapped.append_element(root, "status");
    wrapped.set_attr(status, "code", "0");
    wrapped.set_attr(status, "message", "OK");
    Ok(CommandOutput::from_stdout(format!("<?xml version=\"1.0\"?>\n{}", wrapped.to_xml())))
}

/// Shows what the cluster is about to do. `tierce plan` can also simulate events.
#[derive(Debug, Parser)]
struct CrmSimulateArgs {
    /// Use the running cluster. This is the only supported input.
    #[arg(short = 'L', long, required = true)]
    live_check: bool,
    /// Show the placement scores.
    #[arg(short, long)]
    show_scores: bool,
}

pub(super) fn crm_simulate(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let CrmSimulateArgs { show_scores, .. } = parse_args("crm_simulate", argv)?;
    let request =
        SimulationRequest { show_transition: true, show_scores, ..SimulationRequest::default() };
    let output = simulate_document(context.cib.clone(), &request, context.current_moment()?);
    Ok(CommandOutput::from_stdout(output.map_err(|e| CommandError::Failed(e.diagnose()))?.stdout))
}

/// Shows node names, ids and membership.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["cluster_id", "list", "name", "partition", "quorum", "name_for_id"]))]
struct CrmNodeArgs {
    /// Print the local node's id.
    #[arg(short = 'i', long)]
    cluster_id: bool,
    /// List all nodes with id, name, and `member` or `lost`.
    #[arg(short, long)]
    list: bool,
    /// Print the local node's name.
    #[arg(short, long)]
    name: bool,
    /// Print the members of the local partition. Of --list and --partition, the last one counts.
    #[arg(short, long, overrides_with = "list")]
    partition: bool,
    /// Print 1 if the local partition has quorum, and 0 otherwise.
    #[arg(short, long)]
    quorum: bool,
    /// Print the name of the node with this id.
    #[arg(short = 'N', long)]
    name_for_id: Option<String>,
}

pub(super) fn crm_node(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CrmNodeArgs = parse_args("crm_node", argv)?;
    let state = &context.node_state;
    let nodes = context.cib.root().child("configuration").and_then(|c| c.child("nodes"));
    let nodes = || nodes.into_iter().flat_map(|n| n.children_named("node"));
    let id_and_name = |e: Element<'_>| {
        let name = e.attr("uname").unwrap_or_default().to_owned();
        (e.id().unwrap_or_default().to_owned(), name)
    };
    let missing = |node: String| CommandError::NotFound(format!("there is no node {node}"));
    Ok(CommandOutput::from_stdout(if args.name {
        format!("{}\n", state.node)
    } else if args.quorum {
        format!("{}\n", u8::from(state.quorate))
    } else if args.partition {
        format!("{}\n", state.members.join(" "))
    } else if args.cluster_id {
        let local = nodes().map(id_and_name).find(|(_, name)| *name == state.node);
        format!("{}\n", local.ok_or_else(|| missing(state.node.clone()))?.0)
    } else if let Some(id) = args.name_for_id {
        let named = nodes().map(id_and_name).find(|(node_id, _)| *node_id == id);
        format!("{}\n", named.ok_or_else(|| missing(id))?.1)
    } else {
        let line = |(id, name): (String, String)| {
            let membership = if state.members.contains(&name) { "member" } else { "lost" };
            format!("{id} {name} {membership}")
        };
        join_lines(nodes().map(id_and_name).map(line))
    }))
}

/// Prints the CIB or a part of it. Use `tierce cib` for changes.
#[derive(Debug, Parser)]
struct CibadminArgs {
    /// Print the CIB. This is the only supported action.
    #[arg(short = 'Q', long, required = true)]
    query: bool,
    /// Print only the matches of this XPath expression.
    #[arg(short = 'A', long, conflicts_with = "scope")]
    xpath: Option<String>,
    /// Print only this section, such as `resources` or `status`.
    #[arg(short = 'o', long)]
    scope: Option<String>,
    /// Ignored: the local copy is always used.
    #[arg(short, long)]
    local: bool,
}

pub(super) fn cibadmin(
    context: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let args: CibadminArgs = parse_args("cibadmin", argv)?;
    let root = context.cib.root();
    if let Some(scope) = args.scope {
        let section = root.descendants().find(|e| e.name() == scope);
        let not_found = || CommandError::NotFound(format!("the CIB has no section {scope:?}"));
        return Ok(CommandOutput::from_stdout(format!(
            "{}\n",
            section.ok_or_else(not_found)?.to_xml()
        )));
    }
    let Some(path) = args.xpath else {
        return Ok(CommandOutput::from_stdout(format!("{}\n", root.to_xml())));
    };
    let query = Query::parse(&path).map_err(|e| CommandError::failed(e.to_string()))?;
    let found: Vec<String> = { query.evaluate(root) }
        .into_iter()
        .map(|found| match found {
            QueryMatch::Element(element) => element.to_xml(),
            QueryMatch::AttributeValue(value) => value.to_owned(),
        })
        .collect();
    Ok(CommandOutput::from_stdout(match &found[..] {
        [] => return Err(CommandError::NotFound(format!("the CIB has nothing at {path}"))),
        [single] => format!("{single}\n"),
        many => format!("<xpath-query>\n{}\n</xpath-query>\n", many.join("\n")),
    }))
}

/// Prints the emulated Pacemaker version, which resource agents check before they use other
/// commands.
#[derive(Debug, Parser)]
struct PacemakerdArgs {
    /// Print the version.
    #[arg(short = '$', long, required = true)]
    version: bool,
}

pub(super) fn pacemakerd(
    _: &CommandContext,
    argv: Vec<String>,
) -> Result<CommandOutput, CommandError> {
    let _: PacemakerdArgs = parse_args("pacemakerd", argv)?;
    Ok(CommandOutput::from_stdout(format!(
        "Pacemaker 2.1.5 (Tierce {})\n",
        env!("CARGO_PKG_VERSION")
    )))
}
